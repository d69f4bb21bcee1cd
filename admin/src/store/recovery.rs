//! The record of a restore of the database, and the hold that it puts on billing.
//!
//! A site is awaited from the moment that a restore is noticed until it has delivered all that it held.

use std::collections::BTreeSet;
use std::time::Duration;

use quire_proto::id::Millis;
use sqlx::{Any, AnyConnection, AssertSqlSafe, Transaction};
use tokio::time::Instant;

use crate::clock;
use crate::database::{AdminStoreError, int, uint};
use crate::store::AdminStore;
use crate::store::audit::AuditEvent;
use crate::store::scope::CustomerScope;

/// Whether site `s` has yet to catch up after a restore that is not closed.
pub(crate) const AWAITED_SQL: &str = "(s.revoked_at_ms IS NULL AND s.cluster_id IS NOT NULL
    AND s.caught_up < (SELECT number FROM recovery WHERE closed = 0))";

/// A longer step of the wall clock is taken for a machine that was resumed.
const MAX_CLOCK_STEP: Duration = Duration::from_secs(15 * 60);

/// What shows that the database is an earlier one.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RestoreSign {
    /// `quire-admin restore` says so, with the time of its backup.
    Command(Option<i64>),
    /// The database is another file than at the last start.
    CopiedFile,
    /// The site with this key has confirmations of entries that are not here.
    LostEntries(i64),
    UnknownSite,
}

/// Records a restore, unless the one on record explains the sign.
pub(crate) async fn notice_restore(
    store: &AdminStore,
    tx: &mut Transaction<'_, Any>,
    sign: RestoreSign,
    now: Millis,
) -> Result<(), AdminStoreError> {
    let (is_new, detail) = match sign {
        RestoreSign::Command(_) => ("one = 1".to_owned(), "from a backup"),
        RestoreSign::CopiedFile => ("one = 1".to_owned(), "the data directory is a copy"),
        RestoreSign::UnknownSite => ("closed = 1".to_owned(), "a site is enrolled that the database lacks"),
        RestoreSign::LostEntries(site) => (
            format!(
                "EXISTS (SELECT 1 FROM sites s WHERE s.key = {site} AND (s.caught_up >= recovery.number
                     OR (recovery.closed = 1 AND s.enrolled_at_ms > recovery.noticed_at_ms)))"
            ),
            "this site had delivered readings that the database lacks",
        ),
    };
    let notice = sqlx::query(AssertSqlSafe(format!(
        "UPDATE recovery SET number = number + 1, noticed_at_ms = $1, backup_at_ms = nullif($2, 0), released = 0, closed = 0
         WHERE {is_new}"
    )));
    let backup_at_ms = if let RestoreSign::Command(Some(at_ms)) = sign { at_ms } else { 0 };
    if notice.bind(int(now.0)?).bind(backup_at_ms).execute(&mut **tx).await?.rows_affected() == 0 {
        return Ok(());
    }
    // The command has ended them itself, so links that were made between it and the server's start stay valid.
    if !matches!(sign, RestoreSign::Command(_)) {
        end_restored_links(tx, now).await?;
    }
    tracing::warn!(?sign, "the database was restored: billing periods wait until the sites have caught up");
    let (server, action) = (store.acting_as("Web Admin"), "recovery.notice");
    match sign {
        RestoreSign::LostEntries(site) => server.audit_site_in(tx, site, action, detail).await,
        _ => {
            server
                .audit_in(
                    tx,
                    AuditEvent { action, target: "Web Admin", detail, concerns: &CustomerScope::All },
                )
                .await
        }
    }
}

/// Ends invitations, reset links, meter links and enrolment codes: each may have been used or cancelled after the backup.
/// The first admin's link is left alone, because every start of a server replaces it.
pub(crate) async fn end_restored_links(
    tx: &mut Transaction<'_, Any>,
    now: Millis,
) -> Result<(), AdminStoreError> {
    // The clocks of several servers differ.
    let past_ms = int(now.0)? - 60_000;
    for statement in [
        "UPDATE password_links SET expires_at_ms = $1 WHERE expires_at_ms > $1 AND owner IS NOT NULL",
        "UPDATE meter_requests SET expires_at_ms = $1, due_ms = NULL, code = NULL WHERE expires_at_ms > $1",
        "UPDATE sites SET code_expires_ms = $1 WHERE code_expires_ms > $1 AND request_sha256 IS NULL",
    ] {
        sqlx::query(statement).bind(past_ms).execute(&mut **tx).await?;
    }
    Ok(())
}

/// The keys of the sites whose periods must not become final now. A customer gets one bill, so all its sites wait
/// for any of them. A site that is not accepted yet may be any customer's.
pub(crate) async fn held_sites(connection: &mut AnyConnection) -> Result<BTreeSet<i64>, sqlx::Error> {
    let held = sqlx::query_scalar(AssertSqlSafe(format!(
        "SELECT key FROM sites WHERE (SELECT released FROM recovery) = 0
             AND (EXISTS (SELECT 1 FROM unknown_sites) OR customer IN (SELECT s.customer FROM sites s WHERE {AWAITED_SQL}))"
    )));
    Ok(held.fetch_all(connection).await?.into_iter().collect())
}

/// When a restore was noticed on whose billing no admin has decided yet.
pub(crate) async fn undecided_since(connection: &mut AnyConnection) -> Result<Option<Millis>, sqlx::Error> {
    let noticed = sqlx::query_scalar("SELECT noticed_at_ms FROM recovery WHERE released = 0");
    Ok(noticed.fetch_optional(connection).await?.map(|at_ms| Millis(uint(at_ms))))
}

/// The time for which sites have been able to reach this process. A VM that is resumed from a snapshot with its
/// memory starts no process, and only its wall clock jumps: that counts as a start too.
pub(crate) struct ServerUptime {
    since: Instant,
    /// Both clocks at the last call.
    last: (Instant, Millis),
}

impl ServerUptime {
    pub(crate) fn start() -> Self {
        ServerUptime { since: Instant::now(), last: (Instant::now(), clock::now()) }
    }

    pub(crate) fn elapsed(&mut self) -> Duration {
        self.elapsed_at(Instant::now(), clock::now())
    }

    fn elapsed_at(&mut self, steady: Instant, wall: Millis) -> Duration {
        let (last_steady, last_wall) = std::mem::replace(&mut self.last, (steady, wall));
        if Duration::from_millis(wall.0.saturating_sub(last_wall.0)) > steady - last_steady + MAX_CLOCK_STEP {
            self.since = steady;
        }
        steady - self.since
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_resumed_machine_counts_its_uptime_anew() {
        let (since, hour) = (Instant::now(), Duration::from_secs(3_600));
        let mut uptime = ServerUptime { since, last: (since, Millis(0)) };
        for (steady, wall, right) in [(2, 2, 2), (3, 100, 0), (4, 101, 1)] {
            assert_eq!(uptime.elapsed_at(since + hour * steady, Millis(wall * 3_600_000)), hour * right);
        }
    }
}
