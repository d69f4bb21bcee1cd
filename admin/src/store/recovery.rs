//! The record of a restore of the database, and the hold that it puts on billing.
//!
//! A site is awaited from the moment that a restore is noticed until it has delivered all that it held.
//!
//! The table `recovery` has one row. `number` counts the restores, and a site's `caught_up` is the number of the last one
//! that it has caught up with. `released`: an admin lets bills become final without the awaited sites. `closed`: an admin
//! has also reviewed the restore.

use std::collections::BTreeSet;
use std::time::Duration;

use quire_proto::id::Millis;
use sqlx::{Any, AnyConnection, AssertSqlSafe, Transaction};
use tokio::time::Instant;

use crate::clock;
use crate::database::{AdminStoreError, int, uint};
use crate::model::SiteKey;
use crate::store::AdminStore;
use crate::store::audit::AuditEvent;
use crate::store::scope::CustomerScope;

/// Whether site `s` has yet to catch up after a restore that is not closed.
pub(crate) const AWAITED_SQL: &str = "(s.revoked_at_ms IS NULL AND s.cluster_id IS NOT NULL
    AND s.caught_up < (SELECT number FROM recovery WHERE closed = 0))";

/// A larger jump of the wall clock means that the machine was resumed.
const MAX_CLOCK_STEP: Duration = Duration::from_secs(15 * 60);

/// Evidence that the database was restored to an earlier state.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RestoreSign {
    /// The marker of `quire-admin restore`, with the time of its backup.
    Command(Option<i64>),
    /// The database file is not the one of the last start.
    CopiedFile,
    /// The site with this key holds acknowledgements for entries that are missing here.
    LostEntries(SiteKey),
    /// A site with a valid certificate is missing here.
    UnknownSite,
}

/// Records a restore, unless the restore that is already recorded explains the sign.
pub(crate) async fn notice_restore(
    store: &AdminStore,
    tx: &mut Transaction<'_, Any>,
    sign: RestoreSign,
    now: Millis,
) -> Result<(), AdminStoreError> {
    // The condition under which the sign means a further restore; `one = 1` always holds. Lost entries do if the site had
    // already caught up with the recorded restore, or enrolled after a closed one.
    let (is_new_sql, detail) = match sign {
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

    let update = sqlx::query(AssertSqlSafe(format!(
        "UPDATE recovery SET number = number + 1, noticed_at_ms = $1, backup_at_ms = nullif($2, 0), released = 0, closed = 0
         WHERE {is_new_sql}"
    )));
    let backup_at_ms = if let RestoreSign::Command(Some(at_ms)) = sign { at_ms } else { 0 };
    let recorded = update.bind(int(now.0)?).bind(backup_at_ms).execute(&mut **tx).await?;
    if recorded.rows_affected() == 0 {
        return Ok(());
    }

    // The restore command has already ended the links, so those made between it and the server's start stay valid.
    if !matches!(sign, RestoreSign::Command(_)) {
        end_restored_links(tx, now).await?;
    }

    // A session may have been ended after the backup. One that began while this server ran is not from the backup.
    let is_at_start = matches!(sign, RestoreSign::Command(_) | RestoreSign::CopiedFile);
    let began_by_ms = if is_at_start { i64::MAX } else { int(store.opened_at.0)? };
    sqlx::query("DELETE FROM sessions WHERE created_at_ms <= $1")
        .bind(began_by_ms)
        .execute(&mut **tx)
        .await?;

    tracing::warn!(?sign, "the database was restored: billing periods wait until the sites have caught up");
    let server = store.acting_as("Web Admin");
    let action = "recovery.notice";
    if let RestoreSign::LostEntries(site) = sign {
        return server.audit_site_in(tx, site, action, detail).await;
    }
    let event = AuditEvent { action, target: "Web Admin", detail, concerns: &CustomerScope::All };
    server.audit_in(tx, event).await
}

/// Ends invitations, reset links, meter links and enrolment codes: each may have been used or cancelled after the backup.
/// Queued statements wait for a user, likewise. The first admin's link is left alone, because every start of a server replaces it.
pub(crate) async fn end_restored_links(
    tx: &mut Transaction<'_, Any>,
    now: Millis,
) -> Result<(), AdminStoreError> {
    // A minute in the past, because the clocks of several servers differ.
    let past_ms = int(now.0)? - 60_000;
    for statement in [
        "UPDATE password_links SET expires_at_ms = $1 WHERE expires_at_ms > $1 AND owner IS NOT NULL",
        "UPDATE meter_requests SET expires_at_ms = $1, due_ms = NULL, code = NULL WHERE expires_at_ms > $1",
        "UPDATE sites SET code_expires_ms = $1 WHERE code_expires_ms > $1 AND request_sha256 IS NULL",
    ] {
        sqlx::query(statement).bind(past_ms).execute(&mut **tx).await?;
    }

    let hold =
        sqlx::query("UPDATE statement_mails SET state = 'failed', last_error = $1 WHERE state = 'pending'");
    hold.bind("it may have been sent before the restore: ask the customer, or send it again")
        .execute(&mut **tx)
        .await?;
    Ok(())
}

/// The keys of the sites whose periods must not become final now. A customer gets one bill, so all its sites wait
/// for any of them. A site that is not accepted yet may be any customer's.
pub(crate) async fn held_sites(connection: &mut AnyConnection) -> Result<BTreeSet<SiteKey>, sqlx::Error> {
    let query = sqlx::query_scalar(AssertSqlSafe(format!(
        "SELECT key FROM sites WHERE (SELECT released FROM recovery) = 0
             AND (EXISTS (SELECT 1 FROM unknown_sites) OR customer IN (SELECT s.customer FROM sites s WHERE {AWAITED_SQL}))"
    )));
    Ok(query.fetch_all(connection).await?.into_iter().collect())
}

/// When the restore was noticed, if no admin has released billing since.
pub(crate) async fn undecided_since(connection: &mut AnyConnection) -> Result<Option<Millis>, sqlx::Error> {
    let query = sqlx::query_scalar("SELECT noticed_at_ms FROM recovery WHERE released = 0");
    Ok(query.fetch_optional(connection).await?.map(|at_ms| Millis(uint(at_ms))))
}

/// The time for which sites have been able to reach this process. When a VM is resumed from a memory snapshot, the
/// process does not restart and only the wall clock jumps. That counts as a start too.
pub(crate) struct ServerUptime {
    since: Instant,
    /// The monotonic clock and the wall clock at the last call.
    last_monotonic: Instant,
    last_wall: Millis,
}

impl ServerUptime {
    pub(crate) fn start() -> Self {
        ServerUptime { since: Instant::now(), last_monotonic: Instant::now(), last_wall: clock::now() }
    }

    pub(crate) fn elapsed(&mut self) -> Duration {
        self.elapsed_at(Instant::now(), clock::now())
    }

    fn elapsed_at(&mut self, monotonic: Instant, wall: Millis) -> Duration {
        let monotonic_step = monotonic - self.last_monotonic;
        let wall_step = Duration::from_millis(wall.0.saturating_sub(self.last_wall.0));
        self.last_monotonic = monotonic;
        self.last_wall = wall;

        if wall_step > monotonic_step + MAX_CLOCK_STEP {
            self.since = monotonic;
        }
        monotonic - self.since
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_uptime_restarts_from_zero_when_the_wall_clock_jumps() {
        let since = Instant::now();
        let hour = Duration::from_secs(3_600);
        let mut uptime = ServerUptime { since, last_monotonic: since, last_wall: Millis(0) };

        for (monotonic, wall, expected) in [(2, 2, 2), (3, 100, 0), (4, 101, 1)] {
            assert_eq!(
                uptime.elapsed_at(since + hour * monotonic, Millis(wall * 3_600_000)),
                hour * expected
            );
        }
    }
}
