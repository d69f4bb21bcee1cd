//! Storing of one reading, whether it is new, late, repeated or in conflict with another.

use quire_proto::id::Millis;
use quire_proto::store::{ReadingRow, Tally};
use sqlx::{Any, AssertSqlSafe, Transaction};

use crate::database::{int, uint};
use crate::intake::bulk::{self, IntakeTarget, StoredDevice};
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

/// Stores a reading that is not there yet; answers also whether the reports have one device more.
pub(super) async fn put_reading(
    tx: &mut Transaction<'_, Any>,
    target: IntakeTarget<'_>,
    (entry, fact): (&BatchEntry, &SiteReading),
) -> Result<(Inserted, bool), LinkError> {
    let (row, IntakeTarget { site, now, zone, .. }) = (&fact.row, target);
    if history::is_thinned_out(tx, site, fact, (now, zone)).await? {
        return Ok((Inserted::Duplicate, false));
    }
    let known = bulk::find_devices(tx, site, &[row.device.as_str()]).await?.pop();
    let last = known.as_ref().and_then(|known| known.tally.as_deref()).map(tally::decode);
    let came = arrival(row.at_ms, last.as_ref(), now);
    // By this time it is ordered and billed: no later than it came, whatever the site's calendar said.
    let at_ms = row.at_ms.min(came.0);
    let is_late = known.as_ref().is_some_and(|known| known.is_later(row, came));
    let latest_ms = known.as_ref().map_or(0, |known| uint(known.metered_at_ms));
    let one_more = !is_late && known.as_ref().is_none_or(|known| known.expired_at_ms > 0);
    let (before, last_reading) = known.map(|known| (known.meters, known.reading)).unwrap_or_default();
    let mut meters = tally::decode_meters(&before);
    let tally = match &last {
        _ if is_late => tallies::for_late_reading(tx, site, (fact, at_ms)).await?,
        Some(last) => tally::advance(&mut meters, last, &fact.reading, at_ms),
        None => tallies::advance_from_stored(tx, site, &mut meters, (fact, at_ms)).await?,
    };
    if !bulk::add_readings(tx, target, &[(entry.seq, row, &tally)]).await? {
        let (put, same_device) = resolve_id_clash(tx, target, (entry, row)).await?;
        let is_latest = same_device && latest_ms <= row.at_ms;
        if is_latest {
            // News that came again before it may have taken the device out of the reports. It is not counted twice.
            put_device(tx, site, fact, (&before, last.as_ref())).await?;
        }
        return Ok((put, is_latest && one_more));
    }
    let device = (site, row.device.as_str());
    if is_late {
        month_ends::invalidate_at(tx, device, at_ms, last.as_ref()).await?;
    } else {
        if latest_ms > at_ms {
            // Those before it said a time that had not come.
            tallies::backdate(tx, site, &row.device, at_ms).await?;
        }
        if let Some(last) = &last {
            month_ends::record(tx, device, (last, &tally), zone).await?;
        }
        put_device(tx, site, fact, (&tally::encode_meters(meters), Some(&tally))).await?;
    }
    identity::recount_if_other_agent(tx, site, &last_reading, fact).await?;
    Ok((Inserted::New, one_more))
}

/// Classifies a reading whose id is taken. Also returns whether it is a duplicate from the same device.
async fn resolve_id_clash(
    tx: &mut Transaction<'_, Any>,
    target: IntakeTarget<'_>,
    (entry, row): (&BatchEntry, &ReadingRow),
) -> Result<(Inserted, bool), LinkError> {
    let IntakeTarget { site, cluster_id, now, .. } = target;
    let stored = sqlx::query_as(AssertSqlSafe(format!(
        "SELECT device, face, at_ms, reading FROM packed_readings WHERE {} AND id = $2 AND cluster_id = $3",
        id_number_sql("$1")
    )));
    let stored = stored.bind(SplitReadingId::new(cluster_id, &row.id).number).bind(&row.id).bind(cluster_id);
    let (device, face, at_ms, reading): (String, String, i64, Vec<u8>) = stored.fetch_one(&mut **tx).await?;

    let (same_device, reading) = (device == row.device, unpack(reading));
    // What is stored is no later than it came.
    let same_reading = at_ms <= int(row.at_ms)?
        && ((face == row.face && reading == row.reading)
            || faces::match_remasked(tx, site, (&face, &reading), row).await?);
    // The device of a face may be another one since.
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

/// When a reading came. Where by our clock neither its time has come nor that of the `last` one, which was there already, it is
/// our clock that went back: with it all readings since would be moved back, and the months that were billed with them.
fn arrival(at_ms: u64, last: Option<&Tally>, now: Millis) -> Millis {
    let last_ms = last.map_or(0, |last| last.at_ms);
    let went_back = at_ms.min(last_ms) > now.0.saturating_add(MAX_SKEW_MS);
    if went_back { Millis(at_ms.max(last_ms)) } else { now }
}

impl StoredDevice {
    /// The latest reading wins; one that arrives late is history alone. Of a time that has not come none is the latest: a site
    /// whose calendar was ahead must not stand still here until then. What the site itself calls late shows no such thing: it may
    /// be days old, and would pass for a reset.
    fn is_later(&self, row: &ReadingRow, now: Millis) -> bool {
        let metered_at_ms = uint(self.metered_at_ms);
        metered_at_ms > row.at_ms && (row.late || metered_at_ms <= now.0.saturating_add(MAX_SKEW_MS))
    }
}
