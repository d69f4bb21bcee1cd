//! Fast path that stores a group of readings with four statements.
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
use crate::model::packed_reading::pack;
use crate::model::reading_id::SplitReadingId;
use crate::model::{LinkError, SiteKey, tally};
use crate::store::reading_origins::{OriginKeys, ReadingOrigin, id_number_sql, put_origins};

/// Rows in one statement. More gain nothing, because SQLite looks up each named parameter in a list.
pub(super) const GROUP_SIZE: usize = 16;
/// The allowed group sizes. They are few, because each takes eight of a connection's cached statements.
const GROUP_SIZES: [usize; 3] = [GROUP_SIZE, 4, 1];

/// The site whose readings are stored.
#[derive(Clone, Copy)]
pub(super) struct IntakeTarget<'a> {
    pub(super) site: SiteKey,
    pub(super) cluster_id: &'a [u8],
    pub(super) now: Millis,
    pub(super) zone: &'a TimeZone,
}

/// A reading with its outbox number.
pub(super) type NumberedReading<'a> = (u64, &'a SiteReading);

/// What a group has changed besides meters.
#[derive(Clone, Copy, Default)]
pub(super) struct StoredGroup {
    /// The number of its devices that are new or had expired.
    pub(super) listed: i64,
    pub(super) has_new_serial: bool,
}

/// A device's stored state before a reading is applied.
#[derive(sqlx::FromRow)]
pub(super) struct StoredDevice {
    id: String,
    serial: Option<String>,
    pub(super) metered_at_ms: i64,
    pub(super) expired_at_ms: i64,
    pub(super) meters: Vec<u8>,
    pub(super) tally: Option<Vec<u8>>,
    pub(super) reading: Vec<u8>,
}

/// Loads those of `devices` that exist, in any order.
pub(super) async fn find_devices(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    devices: &[&str],
) -> Result<Vec<StoredDevice>, sqlx::Error> {
    let sql = union_all(devices.len(), |n| {
        format!(
            "SELECT id, serial, metered_at_ms, expired_at_ms, meters, tally, reading FROM devices WHERE site = $1 AND id = ${}",
            n + 2
        )
    });

    let mut query = sqlx::query_as(sql).bind(site);
    for device in devices {
        query = query.bind(*device);
    }
    query.fetch_all(&mut **tx).await
}

/// A reading to insert, at the time of its tally.
#[derive(Clone, Copy)]
pub(super) struct TalliedReading<'a> {
    /// The outbox number.
    pub(super) seq: u64,
    pub(super) row: &'a ReadingRow,
    pub(super) tally: &'a Tally,
}

/// A reading, split into the parts in which it is stored.
struct SplitReading<'a> {
    id: SplitReadingId<'a>,
    origin: ReadingOrigin,
    values: Vec<u8>,
}

impl<'a> SplitReading<'a> {
    fn new(cluster_id: &[u8], row: &'a ReadingRow) -> Result<Self, LinkError> {
        let id = SplitReadingId::new(cluster_id, &row.id);
        let packed = pack(&row.reading);
        let origin = ReadingOrigin {
            device: row.device.clone(),
            cluster_id: cluster_id.to_vec(),
            id_prefix: id.prefix.to_owned(),
            id_offset: id.offset,
            face: row.face.clone(),
            unit: row.unit.clone(),
            address: row.address.clone(),
            node: int(row.node)?,
            epoch: int(row.epoch)?,
            late: i64::from(row.late),
            base: packed.base,
            former_devices: None,
        };

        Ok(SplitReading { id, origin, values: packed.values })
    }
}

/// Returns the keys of the readings' origins, and stores the origins that are new. If any reading's id is taken,
/// stores nothing and returns `None`.
async fn origins_unless_taken(
    tx: &mut Transaction<'_, Any>,
    target: IntakeTarget<'_>,
    readings: &[(&ReadingRow, SplitReading<'_>)],
) -> Result<Option<Vec<OriginKeys>>, sqlx::Error> {
    let lookup = union_all(readings.len(), |n| {
        let [hash, number, id] = [3, 4, 5].map(|first| format!("${}", first + 3 * n));
        format!(
            "SELECT CAST({n} AS BIGINT), k.key, k.series, (SELECT count(*) FROM packed_readings WHERE {} AND id = {id} AND cluster_id = $2)
             FROM (SELECT 1) one LEFT JOIN reading_origins k ON k.site = $1 AND k.hash = {hash}",
            id_number_sql(&number)
        )
    });

    let mut lookup = sqlx::query_as(lookup).bind(target.site).bind(target.cluster_id);
    for (row, split) in readings {
        lookup = lookup.bind(split.origin.hash()).bind(split.id.number).bind(&row.id);
    }

    // Per reading: its index, the keys of its origin and series, and the number of readings with its id.
    let mut found: Vec<(i64, Option<i64>, Option<i64>, i64)> = lookup.fetch_all(&mut **tx).await?;
    if found.iter().any(|(.., with_same_id)| *with_same_id > 0) {
        return Ok(None);
    }

    found.sort_unstable();
    let known_keys: Option<Vec<OriginKeys>> = found
        .into_iter()
        .map(|(_, origin, series, _)| Some(OriginKeys { origin: origin?, series: series? }))
        .collect();
    match known_keys {
        Some(keys) => Ok(Some(keys)),
        None => {
            let origins: Vec<&ReadingOrigin> = readings.iter().map(|(_, split)| &split.origin).collect();
            put_origins(tx, target.site, &origins).await.map(Some)
        }
    }
}

/// Inserts readings with different ids. If any id is taken, stores nothing and returns false.
pub(super) async fn add_readings(
    tx: &mut Transaction<'_, Any>,
    target: IntakeTarget<'_>,
    readings: &[TalliedReading<'_>],
) -> Result<bool, LinkError> {
    let mut splits = Vec::new();
    for reading in readings {
        splits.push((reading.row, SplitReading::new(target.cluster_id, reading.row)?));
    }
    let Some(origins) = origins_unless_taken(tx, target, &splits).await? else { return Ok(false) };

    let sql = format!(
        "INSERT INTO readings (site, received_at_ms, at_ms, seq, id_number, origin, series, reading, tally, id) VALUES {}",
        value_rows(readings.len(), 2, 8)
    );
    let mut insert = sqlx::query(AssertSqlSafe(sql)).bind(target.site).bind(int(target.now.0)?);
    for ((reading, (_, split)), keys) in readings.iter().zip(splits).zip(origins) {
        let at_ms = int(reading.tally.at_ms)?;
        for number in [at_ms, int(reading.seq)?, split.id.number, keys.origin, keys.series] {
            insert = insert.bind(number);
        }
        insert = insert
            .bind(split.values)
            .bind(reading.tally.encode_to_vec())
            .bind(split.id.text_at(at_ms).map(str::to_owned));
    }

    insert.execute(&mut **tx).await?;
    Ok(true)
}

/// The leading readings that have different devices and ids, cut to one of the [`GROUP_SIZES`].
pub(super) fn next_group<'a>(
    readings: impl Iterator<Item = NumberedReading<'a>>,
) -> Vec<NumberedReading<'a>> {
    let mut group: Vec<NumberedReading<'a>> = Vec::new();
    for (seq, incoming) in readings.take(GROUP_SIZE) {
        let is_repeat = group
            .iter()
            .any(|(_, other)| other.row.device == incoming.row.device || other.row.id == incoming.row.id);
        if is_repeat {
            break;
        }
        group.push((seq, incoming));
    }

    let size = GROUP_SIZES.into_iter().find(|size| *size <= group.len());
    group.truncate(size.unwrap_or(0));
    group
}

/// A device's state after a reading.
struct NextState {
    /// The tally before the reading. `None` for a new device.
    previous: Option<Tally>,
    tally: Tally,
    meters: Vec<u8>,
    was_unlisted: bool,
}

/// Applies a reading to its device. `None` unless the reading is the device's first, or simply follows its latest one.
fn next_state(known: &[StoredDevice], incoming: &SiteReading, now: Millis) -> Option<NextState> {
    if history::may_be_thinned_out(incoming, now) {
        return None;
    }

    // A reading is billed no later than it arrived.
    let at_ms = incoming.row.at_ms.min(now.0);
    let (previous, mut meters, was_unlisted) =
        match known.iter().find(|device| device.id == incoming.row.device) {
            None => (None, Vec::new(), true),
            Some(device) => {
                let previous = tally::decode(device.tally.as_deref()?);
                let is_out_of_order = at_ms <= uint(device.metered_at_ms).max(previous.at_ms);
                if is_out_of_order || identity::is_other_agent(&device.reading, incoming) {
                    return None;
                }
                (Some(previous), tally::decode_meters(&device.meters), device.expired_at_ms > 0)
            }
        };

    let tally =
        tally::advance(&mut meters, previous.as_ref().unwrap_or(&Tally::default()), &incoming.reading, at_ms);
    Some(NextState { previous, tally, meters: tally::encode_meters(meters), was_unlisted })
}

/// Stores a group from [`next_group`]. If it is empty or any of its readings is not the usual case, stores nothing and
/// returns `None`.
pub(super) async fn put_group(
    tx: &mut Transaction<'_, Any>,
    target: IntakeTarget<'_>,
    group: &[NumberedReading<'_>],
) -> Result<Option<StoredGroup>, LinkError> {
    if group.is_empty() {
        return Ok(None);
    }

    let ids: Vec<&str> = group.iter().map(|(_, incoming)| incoming.row.device.as_str()).collect();
    let known = find_devices(tx, target.site, &ids).await?;
    let next_states: Option<Vec<NextState>> =
        group.iter().map(|(_, incoming)| next_state(&known, incoming, target.now)).collect();
    let Some(next_states) = next_states else { return Ok(None) };

    let readings: Vec<_> = group
        .iter()
        .zip(&next_states)
        .map(|(&(seq, incoming), next)| TalliedReading { seq, row: &incoming.row, tally: &next.tally })
        .collect();
    if !add_readings(tx, target, &readings).await? {
        return Ok(None);
    }

    let mut stored = StoredGroup::default();
    let mut devices = Vec::new();
    for (&(_, incoming), next) in group.iter().zip(&next_states) {
        if let Some(previous) = &next.previous {
            month_ends::record(tx, target.site, &incoming.row.device, previous, &next.tally, target.zone)
                .await?;
        }

        let serial = &incoming.reading.facts.serial;
        let is_serial_known =
            known.iter().any(|device| device.id == incoming.row.device && device.serial == *serial);
        stored.has_new_serial |= serial.is_some() && !is_serial_known;
        stored.listed += i64::from(next.was_unlisted);
        devices.push(DeviceUpdate { incoming, meters: &next.meters, tally: Some(&next.tally) });
    }

    put_devices(tx, target.site, &devices).await?;
    Ok(Some(stored))
}
