//! Storage of a batch in one transaction, deduplicated by reading id.
//!
//! The high-water mark says how far entries arrived without a gap, not that a given entry is stored: a site
//! that was rolled back gives numbers below the mark to new readings.

use quire_proto::id::Millis;
use sqlx::{Any, Transaction};

use crate::database::{int, uint};
use crate::intake::bulk::{self, IntakeTarget};
use crate::intake::entry::{BatchEntry, Payload, decode_batch};
use crate::intake::reading::{Inserted, put_reading};
use crate::intake::{alerts, identity, resume};
use crate::model::error::malformed;
use crate::model::{LinkError, LinkRefusal, SiteKey};
use crate::store::AdminStore;
use crate::store::links::{AdmittedLink, LinkFence};

/// 5,000 entries of about 1 KiB are 5 MiB, within the link's message limit.
pub(crate) const MAX_BATCH_ENTRIES: usize = 5000;

/// The result of storing a batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct BatchReceipt {
    pub(crate) through: u64,
    pub(crate) stored: u64,
    /// Readings at or below the mark that were stored before. The site resent them after a lost acknowledgement.
    pub(crate) skipped: u64,
    /// Readings above the mark that were stored before, with the same id and the same bytes.
    pub(crate) duplicates: u64,
    /// Readings above the mark whose id belongs to a different reading. They are stored apart.
    pub(crate) conflicts: u64,
}

/// Where a site took a batch from.
#[derive(Clone, Copy)]
pub(super) enum BatchSource {
    Outbox {
        first_seq: u64,
    },
    /// A page of a replay. The last page has `completes`: the outbox number through which the replay fills the gap.
    History {
        completes: Option<u64>,
    },
}

/// Stores the new entries of a batch and advances the high-water mark, in one transaction.
pub(crate) async fn store_batch(
    store: &AdminStore,
    link: AdmittedLink,
    first_seq: u64,
    entries: &[bytes::Bytes],
    now: Millis,
) -> Result<BatchReceipt, LinkError> {
    if entries.len() > MAX_BATCH_ENTRIES {
        return Err(malformed(format!("a batch of {} entries is too large", entries.len())));
    }

    let entries = decode_batch(first_seq, entries)?;
    store_decoded(store, link, BatchSource::Outbox { first_seq }, &entries, now).await
}

/// What the entries of a batch have changed.
#[derive(Default)]
struct BatchChanges {
    /// The change in the number of listed devices.
    devices: i64,
    /// The batch held more than further readings and states of listed devices, so the site's sums and machines are outdated.
    is_edit: bool,
}

pub(super) async fn store_decoded(
    store: &AdminStore,
    link: AdmittedLink,
    source: BatchSource,
    entries: &[BatchEntry],
    now: Millis,
) -> Result<BatchReceipt, LinkError> {
    let readings = int(entries.iter().filter_map(BatchEntry::reading).count() as u64)?;
    let (mut tx, fence) = store.begin_batch(link, readings, now).await?;

    let first_seq = if let BatchSource::Outbox { first_seq } = source { first_seq } else { 0 };
    // A cluster that this server has never heard from starts where its outbox starts.
    let expected = fence.through.map_or(first_seq, |through| uint(through).saturating_add(1));
    if first_seq > expected {
        return Err(LinkRefusal::Gap { expected, got: first_seq }.into());
    }

    let mark = uint(fence.through.unwrap_or(0));
    let mut receipt = BatchReceipt { through: mark, ..BatchReceipt::default() };
    let target = IntakeTarget { site: link.site, cluster_id: &fence.cluster_id, now, zone: &store.zone() };
    let changes = put_entries(&mut tx, target, entries, expected, &mut receipt).await?;
    advance_mark(&mut tx, link.site, &fence, source, entries.last()).await?;

    if changes.is_edit {
        // `begin_batch` has counted every reading as stored.
        let update = sqlx::query(
            "UPDATE sites SET device_count = device_count + $1, reading_count = reading_count + $2, revision = revision + 1 WHERE key = $3",
        );
        let update = update.bind(changes.devices).bind(int(receipt.stored)? - readings);
        update.bind(link.site).execute(&mut *tx).await?;
    }
    tx.commit().await?;

    store.notify_readings();
    Ok(receipt)
}

/// Stores entries, and counts them in `receipt`. Those numbered below `expected` were acknowledged earlier.
async fn put_entries(
    tx: &mut Transaction<'_, Any>,
    target: IntakeTarget<'_>,
    entries: &[BatchEntry],
    expected: u64,
    receipt: &mut BatchReceipt,
) -> Result<BatchChanges, LinkError> {
    let mut changes = BatchChanges::default();
    // The entries before `group_end` were offered to `bulk` as a group. `is_group_stored` says whether it stored them.
    let mut group_end = 0;
    let mut is_group_stored = false;

    for (index, entry) in entries.iter().enumerate() {
        if index >= group_end {
            let group = bulk::next_group(entries[index..].iter().map_while(BatchEntry::reading));
            let stored = bulk::put_group(tx, target, &group).await?;

            group_end = index + group.len();
            is_group_stored = stored.is_some();
            changes.devices += stored.map_or(0, |stored| stored.listed);
            changes.is_edit |= stored.is_some_and(|stored| stored.listed > 0 || stored.has_new_serial);
        }

        match &entry.payload {
            Payload::Reading(_) if is_group_stored => receipt.stored += 1,
            Payload::Reading(incoming) => {
                let (inserted, is_newly_listed) = put_reading(tx, target, entry, incoming).await?;
                changes.devices += i64::from(is_newly_listed);
                changes.is_edit = true;
                match inserted {
                    Inserted::New => receipt.stored += 1,
                    Inserted::Duplicate if entry.through < expected => receipt.skipped += 1,
                    Inserted::Duplicate => receipt.duplicates += 1,
                    Inserted::Conflict => receipt.conflicts += 1,
                }
            }
            // News and alerts have no ids. When one is resent, so are all later entries, and the last one wins.
            Payload::News(news) => {
                let applied = identity::apply_news(tx, target.site, news, target.now).await?;
                changes.devices += applied.listed;
                changes.is_edit |= applied.is_edit;
            }
            Payload::Alert(alert) => alerts::put(tx, target.site, alert, target.now).await?,
            Payload::Superseded(_) => {}
        }
        receipt.through = entry.through;
    }
    Ok(changes)
}

/// Records how far the site's entries have arrived, after a batch that ends with `last`.
async fn advance_mark(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    fence: &LinkFence,
    source: BatchSource,
    last: Option<&BatchEntry>,
) -> Result<(), LinkError> {
    let through = match (source, last) {
        (BatchSource::Outbox { .. }, Some(last)) => {
            if fence.is_behind == 1 {
                resume::record_progress(tx, site, last.through).await?;
            }
            last.through
        }
        (BatchSource::History { completes: Some(through) }, _) => through,
        (BatchSource::History { .. }, Some(BatchEntry { payload: Payload::Reading(last), .. })) => {
            let update = sqlx::query("UPDATE clusters SET replay_from_ms = $1 WHERE cluster_id = $2");
            update.bind(int(last.row.at_ms)?).bind(&fence.cluster_id).execute(&mut **tx).await?;
            return Ok(());
        }
        _ => return Ok(()),
    };

    let through = int(through)?;
    let mark = through.max(fence.through.unwrap_or(0));
    sqlx::query(
        "UPDATE clusters SET through = $1, last_through = $2, replay_from_ms = NULL WHERE cluster_id = $3",
    )
    .bind(mark)
    .bind(through)
    .bind(&fence.cluster_id)
    .execute(&mut **tx)
    .await?;
    Ok(())
}
