//! Storage of one reading, whether it is new, late, repeated or in conflict with another.

use quire_proto::id::Millis;
use quire_proto::store::{ReadingRow, Tally};
use sqlx::{Any, AssertSqlSafe, Transaction};

use crate::database::{int, uint};
use crate::intake::bulk::{self, IntakeTarget, StoredDevice, TalliedReading};
use crate::intake::device::{SiteReading, put_device};
use crate::intake::entry::BatchEntry;
use crate::intake::{history, identity, month_ends, tallies};
use crate::model::packed_reading::unpack;
use crate::model::reading_id::SplitReadingId;
use crate::model::{LinkError, tally};
use crate::privacy::faces;
use crate::store::reading_origins::id_number_sql;

pub(super) enum Inserted {
    New,
    Duplicate,
    Conflict,
}

/// Stores a reading unless it is stored already. Also returns whether one more device is now listed.
pub(super) async fn put_reading(
    tx: &mut Transaction<'_, Any>,
    target: IntakeTarget<'_>,
    entry: &BatchEntry,
    incoming: &SiteReading,
) -> Result<(Inserted, bool), LinkError> {
    let IntakeTarget { site, now, zone, .. } = target;
    let row = &incoming.row;
    if history::is_thinned_out(tx, site, incoming, now, zone).await? {
        return Ok((Inserted::Duplicate, false));
    }

    let known = bulk::find_devices(tx, site, &[row.device.as_str()]).await?.pop();
    let last = known.as_ref().and_then(|known| known.tally.as_deref()).map(tally::decode);
    let latest_ms = known.as_ref().map_or(0, |known| uint(known.metered_at_ms));

    // The reading is ordered and billed by `at_ms`, which is no later than its arrival, whatever the site's clock said.
    let arrived = arrival_time(row.at_ms, last.as_ref(), now);
    let at_ms = row.at_ms.min(arrived.0);
    let is_late = known.as_ref().is_some_and(|known| known.has_newer_reading(row, arrived));
    let is_newly_listed = !is_late && known.as_ref().is_none_or(|known| known.expired_at_ms > 0);

    let (last_meters, last_reading) = known.map(|known| (known.meters, known.reading)).unwrap_or_default();
    let mut meters = tally::decode_meters(&last_meters);
    let tally = match &last {
        _ if is_late => tallies::for_late_reading(tx, site, incoming, at_ms).await?,
        Some(last) => tally::advance(&mut meters, last, &incoming.reading, at_ms),
        None => tallies::advance_from_stored(tx, site, &mut meters, incoming, at_ms).await?,
    };

    let is_new =
        bulk::add_readings(tx, target, &[TalliedReading { seq: entry.seq, row, tally: &tally }]).await?;
    if !is_new {
        let (inserted, same_device) = resolve_id_clash(tx, target, entry, row).await?;
        let is_latest = same_device && latest_ms <= row.at_ms;
        if is_latest {
            // News that was resent before this reading may have unlisted the device. The meters stay as they were,
            // so the reading is not counted twice.
            put_device(tx, site, incoming, &last_meters, last.as_ref()).await?;
        }
        return Ok((inserted, is_latest && is_newly_listed));
    }

    if is_late {
        month_ends::invalidate_at(tx, site, &row.device, at_ms, last.as_ref()).await?;
    } else {
        if latest_ms > at_ms {
            // Earlier readings were dated in the future.
            tallies::backdate(tx, site, &row.device, at_ms).await?;
        }
        if let Some(last) = &last {
            month_ends::record(tx, site, &row.device, last, &tally, zone).await?;
        }
        put_device(tx, site, incoming, &tally::encode_meters(meters), Some(&tally)).await?;
    }

    identity::recount_if_other_agent(tx, site, &last_reading, incoming).await?;
    Ok((Inserted::New, is_newly_listed))
}

/// Classifies a reading whose id is taken. Also returns whether it is a duplicate from the same device.
async fn resolve_id_clash(
    tx: &mut Transaction<'_, Any>,
    target: IntakeTarget<'_>,
    entry: &BatchEntry,
    row: &ReadingRow,
) -> Result<(Inserted, bool), LinkError> {
    let IntakeTarget { site, cluster_id, now, .. } = target;
    let query = sqlx::query_as(AssertSqlSafe(format!(
        "SELECT device, face, at_ms, reading FROM packed_readings WHERE {} AND id = $2 AND cluster_id = $3",
        id_number_sql("$1")
    )));
    let query = query.bind(SplitReadingId::new(cluster_id, &row.id).number).bind(&row.id).bind(cluster_id);
    let (device, face, at_ms, reading): (String, String, i64, Vec<u8>) = query.fetch_one(&mut **tx).await?;

    let reading = unpack(reading);
    let same_device = device == row.device;
    // The stored time may be earlier than the reported one, because it is capped at the time of arrival.
    let same_reading = at_ms <= int(row.at_ms)?
        && ((face == row.face && reading == row.reading)
            || faces::match_remasked(tx, site, &face, &reading, row).await?);
    // The face may have moved to another device since.
    if (same_device || !row.face.is_empty()) && same_reading {
        return Ok((Inserted::Duplicate, same_device));
    }

    sqlx::query("INSERT INTO conflicts (site, seq, id, entry, received_at_ms) VALUES ($1, $2, $3, $4, $5)")
        .bind(site)
        .bind(int(entry.seq)?)
        .bind(&row.id)
        .bind(entry.encoded.as_ref())
        .bind(int(now.0)?)
        .execute(&mut **tx)
        .await?;
    Ok((Inserted::Conflict, false))
}

/// How far a site's wall clock may be ahead of this one. Beyond that, its time was wrong.
const MAX_SKEW_MS: u64 = 60_000;

/// The time at which a reading counts as arrived: normally `now`.
///
/// If both this reading and the stored `last` one are in the future, this server's clock has gone back. Using `now`
/// would then backdate all readings since, including those of billed months.
fn arrival_time(at_ms: u64, last: Option<&Tally>, now: Millis) -> Millis {
    let last_ms = last.map_or(0, |last| last.at_ms);
    let clock_went_back = at_ms.min(last_ms) > now.0.saturating_add(MAX_SKEW_MS);
    if clock_went_back { Millis(at_ms.max(last_ms)) } else { now }
}

impl StoredDevice {
    /// Whether the device has a newer reading than `row`, which then only goes into the history.
    ///
    /// A stored reading that is dated in the future does not count, or a site whose clock was ahead would show no new
    /// readings until that date. It does count against a reading that the site itself marks as late, which may be days
    /// old and would look like a counter reset.
    fn has_newer_reading(&self, row: &ReadingRow, now: Millis) -> bool {
        let metered_at_ms = uint(self.metered_at_ms);
        metered_at_ms > row.at_ms && (row.late || metered_at_ms <= now.0.saturating_add(MAX_SKEW_MS))
    }
}
