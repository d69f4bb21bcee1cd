//! Revocation of unused join tokens and of HTTP API tokens.
//!
//! A token is named by its id alone. Its secret is stored only as a hash, which is deleted with its row.

use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{RevokeToken, TokenRow};

use crate::store::outcome::{audit, refuse};
use crate::store::tables::{Overlay, Table, TableError, TableRead, TableReadExt};

pub(crate) fn revoke(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    revoke: &RevokeToken,
) -> Result<Answer, TableError> {
    let id = &revoke.id;
    let key = id.as_bytes();

    let what = if tables.get(Table::ApiTokens, key)?.is_some() {
        tables.delete(Table::ApiTokens, key);
        format!("took back API token {id}")
    } else if let Some(token) = tables.row::<TokenRow>(Table::Tokens, key)? {
        if token.used_by != 0 {
            let why = format!("node {} joined with it: `quire remove` shuts that node out", token.used_by);
            return Ok(refuse(why));
        }
        tables.delete(Table::Tokens, key);
        format!("took back join token {id}")
    } else {
        return Ok(refuse(format!(
            "no token `{id}`: `quire token list` and `quire api-token list` name them"
        )));
    };

    audit(tables, index, at_ms, &revoke.by, what.clone());
    Ok(Answer::Changes(what))
}

/// Revokes all unused join tokens. After log entries were lost, any of them may have been used or revoked.
pub(crate) fn revoke_unused_join_tokens(tables: &mut Overlay<'_>) -> Result<(), TableError> {
    let tokens: Vec<TokenRow> = tables.all(Table::Tokens, &[])?;
    for token in tokens.iter().filter(|token| token.used_by == 0) {
        tables.delete(Table::Tokens, token.id.as_bytes());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use quire_proto::store::{ApiTokenRow, AuditRow};

    use super::*;
    use crate::store::tables::MemoryTables;

    #[test]
    fn revoke_deletes_api_tokens_and_unused_join_tokens_only() {
        let tables = MemoryTables::default();
        let mut overlay = Overlay::new(&tables);
        let join = |id: &str, used_by| TokenRow { id: id.into(), used_by, ..TokenRow::default() };
        overlay.put(Table::Tokens, b"open", &join("open", 0));
        overlay.put(Table::Tokens, b"used", &join("used", 3));
        overlay.put(Table::ApiTokens, b"api", &ApiTokenRow::default());

        let mut revoke_token = |id: &str| {
            let revoke = RevokeToken { id: id.into(), by: "operator".into() };
            super::revoke(&mut overlay, 9, 1_000, &revoke).unwrap()
        };

        assert_eq!(revoke_token("open"), Answer::Changes("took back join token open".into()));
        assert_eq!(revoke_token("api"), Answer::Changes("took back API token api".into()));
        for (id, why) in [("used", "node 3 joined"), ("open", "no token `open`"), ("api", "no token")] {
            assert!(matches!(revoke_token(id), Answer::Rejected(reason) if reason.contains(why)), "{id}");
        }

        assert!(overlay.get(Table::Tokens, b"open").unwrap().is_none());
        assert!(overlay.get(Table::Tokens, b"used").unwrap().is_some());
        assert!(overlay.row::<AuditRow>(Table::Audit, &9u64.to_be_bytes()).unwrap().is_some());
    }
}
