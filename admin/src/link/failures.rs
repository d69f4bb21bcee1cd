//! The record of a site's failed connection attempts, from which the console explains why its readings do not arrive.

use quire_proto::id::Millis;

use crate::database::{AdminStoreError, int};
use crate::model::SiteKey;
use crate::store::AdminStore;

/// How an attempt failed. The words are those of `LinkRefusal::word`, or `database`.
#[derive(Clone, Copy)]
pub(super) enum FailedAttempt {
    /// A caller that was not admitted may be a former leader or a copy, so its refusal counts only once the site's
    /// check-in is overdue.
    Refused { word: &'static str, was_admitted: bool },
    /// A site of an earlier release closed the stream right after the `Welcome`.
    Empty,
}

/// Records an attempt that ended at `now`, unless the site has another stream, or has had one since.
pub(super) async fn record(
    store: &AdminStore,
    site: SiteKey,
    attempt: FailedAttempt,
    now: Millis,
) -> Result<(), AdminStoreError> {
    let update = match attempt {
        FailedAttempt::Refused { word, was_admitted } => {
            let update = sqlx::query(
                "UPDATE sites SET refusal = $2, refused_since_ms = $3
                 WHERE key = $1 AND coalesce(refusal, '') <> $2 AND NOT EXISTS (SELECT 1 FROM live_links WHERE site = $1)
                     AND coalesce(last_message_ms, 0) <= $3 - $4 * coalesce(check_in_ms, 0)",
            );
            update.bind(site).bind(word).bind(int(now.0)?).bind(i64::from(!was_admitted))
        }
        FailedAttempt::Empty => {
            sqlx::query("UPDATE sites SET empty_streams = empty_streams + 1 WHERE key = $1").bind(site)
        }
    };

    if store.execute(update).await?.rows_affected() > 0 {
        store.notify_changed();
    }
    Ok(())
}
