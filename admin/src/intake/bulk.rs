//! Storing of a group of readings with four statements, where one reading at a time takes four each.
//!
//! It covers the usual case only: each reading is the first or the next one of a different device. `reading` stores all
//! other readings one at a time, with the same result.

use jiff::tz::TimeZone;
use prost::Message as _;
use quire_proto::id::Millis;
use quire_proto::store::{ReadingRow, Tally};
use sqlx::{Any, AssertSqlSafe, Transaction};

use crate::database::{int, uint, union_all, value_rows};
use crate::intake::device::{DeviceUpdate, SiteReading, put_devices};
use crate::intake::{history, identity, month_ends};
use crate::model::{LinkError, tally};
use crate::store::reading_bases::put_bases;

/// Rows in one statement. More gain nothing, because SQLite looks up each named parameter in a list.
pub(super) const GROUP_SIZE: usize = 16;
/// The size for what is too short for a full group. Each size takes four of a connection's cached statements.
const SMALL_GROUP_SIZE: usize = 4;

/// The site whose readings are stored.
#[derive(Clone, Copy)]
pub(super) struct IntakeTarget<'a> {
    pub(super) site: i64,
    pub(super) cluster_id: &'a [u8],
    pub(super) now: Millis,
    pub(super) zone: &'a TimeZone,
}

/// A reading with its outbox number.
pub(super) type NumberedReading<'a> = (u64, &'a SiteReading);

pub(super) enum GroupOutcome {
    /// All are stored, and so many of their devices are new or had expired.
    Stored { listed: i64 },
    /// The group is empty, or a reading is not the usual case. Nothing was written.
    Unusual,
    /// An id is taken. The transaction must be rolled back.
    IdTaken,
}

/// A device's stored state before a reading is applied.
#[derive(sqlx::FromRow)]
pub(super) struct StoredDevice {
    id: String,
    pub(super) metered_at_ms: i64,
    pub(super) expired_at_ms: i64,
    pub(super) meters: Vec<u8>,
    pub(super) tally: Option<Vec<u8>>,
    pub(super) reading: Vec<u8>,
}

/// Those of these devices that are known, in any order.
pub(super) async fn find_devices(
    tx: &mut Transaction<'_, Any>,
    site: i64,
    devices: &[&str],
) -> Result<Vec<StoredDevice>, sqlx::Error> {
    let sql = union_all(devices.len(), |n| {
        format!(
            "SELECT id, metered_at_ms, expired_at_ms, meters, tally, reading FROM devices WHERE site = $1 AND id = ${}",
            n + 2
        )
    });
    let mut query = sqlx::query_as(sql).bind(site);
    for device in devices {
        query = query.bind(*device);
    }
    query.fetch_all(&mut **tx).await
}

/// Adds readings, each at the time of its tally. False if the id of any is taken.
pub(super) async fn add_readings(
    tx: &mut Transaction<'_, Any>,
    target: IntakeTarget<'_>,
    readings: &[(u64, &ReadingRow, &Tally)],
) -> Result<bool, LinkError> {
    let sql = format!(
        "INSERT INTO readings
             (cluster_id, site, received_at_ms, id, seq, device, unit, address, at_ms, node, epoch, late, reading, base, face, tally)
         VALUES {} ON CONFLICT (cluster_id, id) DO NOTHING",
        value_rows(readings.len(), 3, 13)
    );
    let mut insert =
        sqlx::query(AssertSqlSafe(sql)).bind(target.cluster_id).bind(target.site).bind(int(target.now.0)?);
    let whole: Vec<&[u8]> = readings.iter().map(|(_, row, _)| row.reading.as_ref()).collect();
    for ((seq, row, tally), (values, base)) in readings.iter().zip(put_bases(tx, target.site, &whole).await?)
    {
        insert = insert
            .bind(&row.id)
            .bind(int(*seq)?)
            .bind(&row.device)
            .bind(&row.unit)
            .bind(&row.address)
            .bind(int(tally.at_ms)?)
            .bind(int(row.node)?)
            .bind(int(row.epoch)?)
            .bind(i64::from(row.late))
            .bind(values)
            .bind(base)
            .bind(&row.face)
            .bind(tally.encode_to_vec());
    }
    Ok(insert.execute(&mut **tx).await?.rows_affected() == readings.len() as u64)
}

/// The first of these readings as a group of different devices; empty if there are too few.
pub(super) fn next_group<'a>(
    readings: impl Iterator<Item = NumberedReading<'a>>,
) -> Vec<NumberedReading<'a>> {
    let mut group: Vec<NumberedReading<'a>> = Vec::new();
    for (seq, fact) in readings.take(GROUP_SIZE) {
        if group.iter().any(|(_, other)| other.row.device == fact.row.device) {
            break;
        }
        group.push((seq, fact));
    }
    let size = [GROUP_SIZE, SMALL_GROUP_SIZE].into_iter().find(|size| *size <= group.len());
    group.truncate(size.unwrap_or(0));
    group
}

/// What a reading makes of its device.
struct Advanced {
    /// `None` for a new device.
    last: Option<Tally>,
    tally: Tally,
    meters: Vec<u8>,
    was_unlisted: bool,
}

/// `None` unless the reading is its device's first, or simply follows the latest one.
fn advance(known: &[StoredDevice], fact: &SiteReading, now: Millis) -> Option<Advanced> {
    if history::may_be_thinned_out(fact, now) {
        return None;
    }
    // A reading is billed no later than it arrived.
    let at_ms = fact.row.at_ms.min(now.0);
    let (last, mut meters, was_unlisted) = match known.iter().find(|device| device.id == fact.row.device) {
        None => (None, Vec::new(), true),
        Some(device) => {
            let last = tally::decode(device.tally.as_deref()?);
            if at_ms <= uint(device.metered_at_ms).max(last.at_ms)
                || identity::is_other_agent(&device.reading, fact)
            {
                return None;
            }
            (Some(last), tally::decode_meters(&device.meters), device.expired_at_ms > 0)
        }
    };
    let tally = tally::advance(&mut meters, last.as_ref().unwrap_or(&Tally::default()), &fact.reading, at_ms);
    Some(Advanced { last, tally, meters: tally::encode_meters(meters), was_unlisted })
}

/// Stores a group that [`next_group`] made.
pub(super) async fn put_group(
    tx: &mut Transaction<'_, Any>,
    target: IntakeTarget<'_>,
    group: &[NumberedReading<'_>],
) -> Result<GroupOutcome, LinkError> {
    if group.is_empty() {
        return Ok(GroupOutcome::Unusual);
    }
    let ids: Vec<&str> = group.iter().map(|(_, fact)| fact.row.device.as_str()).collect();
    let known = find_devices(tx, target.site, &ids).await?;
    let advanced: Option<Vec<Advanced>> =
        group.iter().map(|(_, fact)| advance(&known, fact, target.now)).collect();
    let Some(advanced) = advanced else { return Ok(GroupOutcome::Unusual) };
    let (mut readings, mut devices, mut listed) = (Vec::new(), Vec::new(), 0);
    for (&(seq, fact), next) in group.iter().zip(&advanced) {
        let device = (target.site, fact.row.device.as_str());
        if let Some(last) = &next.last {
            month_ends::record(tx, device, (last, &next.tally), target.zone).await?;
        }
        readings.push((seq, &fact.row, &next.tally));
        devices.push(DeviceUpdate { fact, meters: &next.meters, tally: Some(&next.tally) });
        listed += i64::from(next.was_unlisted);
    }
    if !add_readings(tx, target, &readings).await? {
        return Ok(GroupOutcome::IdTaken);
    }
    put_devices(tx, target.site, &devices).await?;
    Ok(GroupOutcome::Stored { listed })
}
