//! The record of a site's failed connection attempts, from which the console explains why its readings do not arrive.

use quire_proto::id::Millis;

use crate::database::{AdminStoreError, int};
use crate::model::SiteKey;
use crate::store::AdminStore;

/// How an attempt failed.
#[derive(Clone, Copy)]
pub(super) struct FailedAttempt {
    /// That of `LinkRefusal::word`, or `database`.
    pub(super) word: &'static str,
    /// A caller that was not admitted may be a former leader or a copy, so its refusal counts only once the site's
    /// check-in is overdue.
    pub(super) was_admitted: bool,
}

/// Records an attempt that ended at `now`, unless the site has another stream, or has had one since.
pub(super) async fn record(
    store: &AdminStore,
    site: SiteKey,
    attempt: FailedAttempt,
    now: Millis,
) -> Result<(), AdminStoreError> {
    let update = sqlx::query(
        "UPDATE sites SET refusal = $2, refused_since_ms = $3
         WHERE key = $1 AND coalesce(refusal, '') <> $2 AND NOT EXISTS (SELECT 1 FROM live_links WHERE site = $1)
             AND coalesce(last_message_ms, 0) <= $3 - $4 * coalesce(check_in_ms, 0)",
    );
    let update =
        update.bind(site).bind(attempt.word).bind(int(now.0)?).bind(i64::from(!attempt.was_admitted));

    if store.execute(update).await?.rows_affected() > 0 {
        store.notify_changed();
    }
    Ok(())
}
