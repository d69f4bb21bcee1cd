//! Catch-up of a site after a restore of the database: the request for a replay, its pages, and the end of the
//! catch-up.
//!
//! Invariant: the high-water mark passes the lost numbers only with the last page. An interrupted replay is therefore
//! requested again, from the time of its last reading.

use quire_proto::id::Millis;
use quire_proto::upstream::{HistoryPage, Replay, ResumeState};
use sqlx::{Any, Transaction};

use crate::database::{int, uint};
use crate::intake::batch::{BatchReceipt, BatchSource, MAX_BATCH_ENTRIES, store_decoded};
use crate::intake::entry::decode_history;
use crate::model::error::malformed;
use crate::model::{LinkError, SiteKey};
use crate::store::AdminStore;
use crate::store::links::{AdmittedLink, LinkFence};
use crate::store::recovery::{RestoreSign, notice_restore};

/// The replay that must precede the site's outbox, if the site holds acknowledgements for entries that are missing
/// here.
pub(super) async fn request_replay(
    store: &AdminStore,
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    fence: &LinkFence,
    outbox_base: u64,
    resume: &ResumeState,
    now: Millis,
) -> Result<Option<Replay>, LinkError> {
    let set_target = sqlx::query("UPDATE sites SET catch_up_through = $1 WHERE key = $2");
    set_target.bind(int(resume.last)?).bind(site).execute(&mut **tx).await?;

    let after = fence.last_through.or(fence.through).map(uint).max(resume.enrolled_after);
    let Some(after) = after else { return Ok(None) };
    // A recovered cluster skips the numbers below its base, so they are not missing.
    let has_lost_entries = resume.acked > after && resume.acked >= outbox_base;
    if !has_lost_entries {
        return Ok(None);
    }
    if let Some(from_ms) = fence.replay_from_ms {
        return Ok(Some(Replay { after, from_ms: uint(from_ms) }));
    }

    // If `acked` is at or below the mark, there was no restore: a copy of the site has sent the latest batch.
    if fence.through.is_none_or(|through| uint(through) < resume.acked) {
        notice_restore(store, tx, RestoreSign::LostEntries(site), now).await?;
    }

    // The replay leaves out what the cluster read while it was enrolled for another customer.
    let query = sqlx::query_scalar(
        "UPDATE clusters SET replay_from_ms = (SELECT coalesce(max(o.revoked_at_ms), 0) FROM enrolments o
             JOIN sites s ON s.key = o.site WHERE o.cluster_id = $1 AND s.customer <> (SELECT customer FROM sites WHERE key = $2))
         WHERE cluster_id = $1 RETURNING replay_from_ms",
    );
    let from_ms = query.bind(&fence.cluster_id).bind(site).fetch_one(&mut **tx).await?;
    Ok(Some(Replay { after, from_ms: uint(from_ms) }))
}

/// Stores a page of the replay of the entries through `acked`.
pub(crate) async fn store_history(
    store: &AdminStore,
    link: AdmittedLink,
    page: &HistoryPage,
    acked: u64,
    now: Millis,
) -> Result<BatchReceipt, LinkError> {
    if page.entries.len() > MAX_BATCH_ENTRIES {
        return Err(malformed(format!("a page of {} readings is too large", page.entries.len())));
    }

    let source = BatchSource::History { completes: page.last.then_some(acked) };
    store_decoded(store, link, source, &decode_history(&page.entries)?, now).await
}

/// Marks a site as caught up once its entries have arrived up to where its outbox ended when it connected.
pub(super) async fn record_progress(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    through: u64,
) -> Result<(), LinkError> {
    let caught_up = sqlx::query(
        "UPDATE sites SET caught_up = (SELECT number FROM recovery), catch_up_through = NULL
         WHERE key = $1 AND caught_up < (SELECT number FROM recovery) AND catch_up_through <= $2",
    );
    caught_up.bind(site).bind(int(through)?).execute(&mut **tx).await?;
    Ok(())
}

/// [`record_progress`] for a check-in, which also sets the number to reach if the restore was noticed after the `Hello`.
pub(super) async fn record_pending(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    fence: &LinkFence,
    pending: u64,
) -> Result<(), LinkError> {
    let through = uint(fence.last_through.unwrap_or(0));
    let set_target = sqlx::query(
        "UPDATE sites SET catch_up_through = $2
         WHERE key = $1 AND caught_up < (SELECT number FROM recovery) AND coalesce(catch_up_through, $2) >= $2",
    );
    set_target.bind(site).bind(int(through.saturating_add(pending))?).execute(&mut **tx).await?;

    record_progress(tx, site, through).await
}
