//! Creation of HTTP API tokens, and revocation of those and of unused join tokens.
//!
//! A token is identified by its id alone. Its secret is stored only as a hash, which is deleted with its row.

use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{ApiTokenRow, CreateApiToken, RevokeToken, TokenRow};

use crate::store::outcome::{audit, refuse};
use crate::store::tables::{Overlay, Table, TableError, TableReadExt};

pub(super) fn create_api_token(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    token: &CreateApiToken,
) -> Answer {
    let row = ApiTokenRow {
        id: token.id.clone(),
        secret_sha256: token.secret_sha256.clone(),
        role: token.role.clone(),
        name: token.name.clone(),
        expires_at_ms: token.expires_at_ms,
    };
    tables.put(Table::ApiTokens, token.id.as_bytes(), &row);

    let what = format!("created API token {} ({})", label(&token.id, &token.name), token.role);
    audit(tables, index, at_ms, &token.by, what);
    Answer::Done(true)
}

/// A token in the audit log. The name is quoted, so that a support bundle can leave it out.
fn label(id: &str, name: &str) -> String {
    if name.is_empty() { id.to_owned() } else { format!("{id} `{name}`") }
}

pub(crate) fn revoke(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    revoke: &RevokeToken,
) -> Result<Answer, TableError> {
    let id = &revoke.id;
    let key = id.as_bytes();

    let what = if let Some(token) = tables.row::<ApiTokenRow>(Table::ApiTokens, key)? {
        tables.delete(Table::ApiTokens, key);
        format!("took back API token {}", label(id, &token.name))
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
    use quire_proto::store::AuditRow;

    use super::*;
    use crate::store::tables::{MemoryTables, TableRead as _};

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
