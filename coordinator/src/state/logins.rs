//! The console's login links and sessions, as hashes.
//!
//! A node collects its changes in a `ConsoleLogins` of its own until it can commit them. [`merge`] is idempotent, and an
//! end wins over a start, so a late or repeated command does not revive a login.

use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{ConsoleLogin, ConsoleLogins};

use crate::store::tables::{Overlay, Table, TableError, TableRead, TableReadExt as _};

/// The row's key in [`Table::Meta`].
const KEY: &[u8] = b"logins";

/// Limit on sessions, and separately on unused links. A new one replaces the oldest.
const MAX_LOGINS: usize = 64;

/// Limit on the remembered ends. The oldest is forgotten.
const MAX_ENDED: usize = 256;

/// The committed logins, including expired ones.
pub fn row(tables: &impl TableRead) -> Result<ConsoleLogins, TableError> {
    Ok(tables.row(Table::Meta, KEY)?.unwrap_or_default())
}

/// Adds `changes` to `logins`.
pub fn merge(logins: &mut ConsoleLogins, changes: &ConsoleLogins) {
    // If two nodes have accepted the same link, the first commit wins.
    let started = changes.sessions.iter().filter(|session| !logins.ended.contains(&session.link_sha256));
    add_missing(&mut logins.sessions, started);
    add_missing(&mut logins.links, &changes.links);
    add_missing(&mut logins.ended, &changes.ended);
    logins.valid_from_ms = logins.valid_from_ms.max(changes.valid_from_ms);

    let is_valid = |login: &ConsoleLogin| {
        login.issued_at_ms >= logins.valid_from_ms && !logins.ended.contains(&login.secret_sha256)
    };
    for list in [&mut logins.sessions, &mut logins.links] {
        list.retain(is_valid);
        keep_newest(list, MAX_LOGINS);
    }
    keep_newest(&mut logins.ended, MAX_ENDED);
}

/// The change that ends all of `logins`, also those from a node whose clock is ahead.
pub fn end_of_all(logins: &ConsoleLogins, now_ms: u64) -> ConsoleLogins {
    let issued = logins.sessions.iter().chain(&logins.links).map(|login| login.issued_at_ms);
    ConsoleLogins {
        valid_from_ms: issued.fold(now_ms, u64::max).saturating_add(1),
        ..ConsoleLogins::default()
    }
}

pub(super) fn apply(tables: &mut Overlay<'_>, changes: &ConsoleLogins) -> Result<Answer, TableError> {
    let mut logins = row(tables)?;
    merge(&mut logins, changes);

    tables.put(Table::Meta, KEY, &logins);
    Ok(Answer::Done(true))
}

/// Ends all committed logins. After log entries were lost, any of them may have been ended.
pub(super) fn end_committed(tables: &mut Overlay<'_>) -> Result<(), TableError> {
    let logins = row(tables)?;
    let ended = logins.sessions.into_iter().chain(logins.links).map(|login| login.secret_sha256);
    let changes = ConsoleLogins { ended: ended.collect(), ..ConsoleLogins::default() };

    if !changes.ended.is_empty() {
        apply(tables, &changes)?;
    }
    Ok(())
}

fn add_missing<'a, T: Clone + PartialEq + 'a>(list: &mut Vec<T>, items: impl IntoIterator<Item = &'a T>) {
    for item in items {
        if !list.contains(item) {
            list.push(item.clone());
        }
    }
}

fn keep_newest<T>(list: &mut Vec<T>, limit: usize) {
    list.drain(..list.len().saturating_sub(limit));
}

#[cfg(test)]
mod tests {
    use quire_proto::store::command::Kind;
    use quire_proto::store::{Member, Recover};

    use super::*;
    use crate::state::recover::next_base;
    use crate::state::tests::StateFixture;

    fn start(session: &str, link: &str, issued_at_ms: u64) -> ConsoleLogins {
        let session = ConsoleLogin {
            secret_sha256: session.into(),
            link_sha256: link.into(),
            issued_at_ms,
            ..ConsoleLogin::default()
        };
        ConsoleLogins { sessions: vec![session], ..end(link) }
    }

    fn end(hash: &str) -> ConsoleLogins {
        ConsoleLogins { ended: vec![hash.into()], ..ConsoleLogins::default() }
    }

    fn merged(changes: impl IntoIterator<Item = ConsoleLogins>) -> ConsoleLogins {
        let mut logins = ConsoleLogins::default();
        changes.into_iter().for_each(|change| merge(&mut logins, &change));
        logins
    }

    fn sessions(logins: &ConsoleLogins) -> Vec<&str> {
        logins.sessions.iter().map(|session| session.secret_sha256.as_str()).collect()
    }

    #[test]
    fn repeated_or_late_start_does_not_revive_an_ended_session() {
        let ann = || start("ann", "a", 5);

        assert_eq!(sessions(&merged([ann(), ann()])), ["ann"]);
        assert!(merged([ann(), end("ann"), ann()]).sessions.is_empty());
        assert!(merged([end("ann"), ann()]).sessions.is_empty());
    }

    #[test]
    fn link_that_two_nodes_accepted_starts_one_session() {
        assert_eq!(sessions(&merged([start("ann", "a", 5), start("bo", "a", 5)])), ["ann"]);
    }

    #[test]
    fn end_of_all_logins_covers_a_fast_clock_and_uncommitted_sessions_but_not_later_ones() {
        let ahead = start("ahead", "a", 90);
        let end = end_of_all(&ahead, 50);

        let changes = [ahead, end.clone(), start("uncommitted", "b", 40), start("later", "c", 91), end];
        assert_eq!(sessions(&merged(changes)), ["later"]);
    }

    #[test]
    fn logins_beyond_the_limits_replace_the_oldest() {
        let logins = merged((0..300).map(|n| start(&format!("s{n}"), &format!("l{n}"), n)));

        assert_eq!((logins.sessions.len(), logins.ended.len()), (MAX_LOGINS, MAX_ENDED));
        assert_eq!(sessions(&logins).last(), Some(&"s299"));
    }

    #[test]
    fn recovery_ends_the_committed_sessions() {
        let mut state = StateFixture::new();
        state.apply_ok(Kind::MergeLogins(start("ann", "a", 5)));
        assert_eq!(sessions(&row(&state.tables).unwrap()), ["ann"]);

        let recover = Recover { base: next_base(0), keep: Some(Member::default()), by: "operator".into() };
        state.apply_ok(Kind::Recover(recover));
        assert!(row(&state.tables).unwrap().sessions.is_empty());
    }
}
