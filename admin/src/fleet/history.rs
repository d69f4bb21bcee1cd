//! One device over time: its pages in each day and month, and the level of each supply.
//!
//! Pages count on the day of the reading that shows them, as in a bill. Only a sample of the readings is decoded: the
//! latest ones, and before them the last of each day.

use jiff::ToSpan as _;
use jiff::civil::Date;
use jiff::tz::TimeZone;
use quire_proto::id::Millis;
use quire_proto::reading::{Reading, Supply};
use quire_proto::store::Tally;
use serde::Serialize;
use utoipa::ToSchema;

use crate::database::{AdminStoreError, int, uint};
use crate::fleet::events::{self, DeviceEvent};
use crate::fleet::silence;
use crate::model::device::{decode_reading, host_and_sort_key};
use crate::model::packed_reading::unpack;
use crate::model::period::local;
use crate::model::{ActionError, DeviceLine, choice, format_time, tally};
use crate::store::AdminStore;
use crate::store::device_query::DeviceQuery;
use crate::store::reading_origins::of_device_sql;
use crate::store::sold_sites::SaleCutoff;
use crate::supplies::{CartridgeLine, device_supplies};

/// The selectable periods, as `(parameter value, (days, label))`. The first is the default.
pub const HISTORY_PERIODS: [(&str, (i32, &str)); 5] = [
    ("30d", (30, "30 days")),
    ("7d", (7, "7 days")),
    ("90d", (90, "90 days")),
    ("1y", (365, "1 year")),
    ("2y", (730, "2 years")),
];
/// At least this many months are shown, if the device has been known for that long.
const MIN_MONTHS: i32 = 12;
/// This many of the latest readings are all decoded: a week of hourly ones.
const RECENT_READINGS: usize = 170;
/// Limit on the readings whose times are loaded. It covers 90 days of one a minute.
const MAX_READING_TIMES: i64 = 150_000;

/// SQL that selects from the readings of device `$1` of site `$2`.
const OF_DEVICE_SQL: &str = concat!("FROM readings WHERE ", of_device_sql!("$2", "$1"));

/// The number of days in the period that `word` names.
pub fn period_days(word: Option<&str>) -> Result<i32, ActionError> {
    let chosen = choice::choose("period", word, HISTORY_PERIODS.into_iter())?;
    let (days, _) = chosen.unwrap_or(HISTORY_PERIODS[0].1);
    Ok(days)
}

/// What a device used in a day or a month. The numbers are absent if it was not read in that time.
#[serde_with::skip_serializing_none]
#[derive(Debug, Serialize, ToSchema)]
pub struct PagesUsed {
    /// `2026-12-24` or `2026-12`.
    pub period: String,
    pub total: Option<u64>,
    pub mono: Option<u64>,
    pub color: Option<u64>,
    /// `total` less `mono` and `color`. It is negative where those count more than the total.
    pub unclassified: Option<i64>,
    #[serde(skip)]
    pub first_day: Date,
}

/// A supply's level at one reading.
#[derive(Debug, Serialize, ToSchema)]
pub struct LevelPoint {
    #[schema(format = DateTime)]
    pub at: String,
    pub percent: u8,
}

/// One supply of the latest reading over time.
#[serde_with::skip_serializing_none]
#[derive(Debug, Serialize, ToSchema)]
pub struct LevelHistory {
    pub index: u32,
    pub name: String,
    pub color: Option<String>,
    /// Oldest first.
    pub levels: Vec<LevelPoint>,
    /// When it was replaced, RFC 3339.
    pub replaced: Vec<String>,
}

/// One device over a period. Days and months are those of the Web Admin's time zone.
#[serde_with::skip_serializing_none]
#[derive(Debug, Serialize, ToSchema)]
pub struct DeviceHistory {
    #[schema(format = DateTime)]
    pub from: String,
    #[schema(format = DateTime)]
    pub to: String,
    /// Why the device does not report; absent if it does.
    pub why_silent: Option<String>,
    /// What the total counts, unless that is impressions.
    pub unit: Option<String>,
    /// Every day of the period, oldest first.
    pub days: Vec<PagesUsed>,
    /// The months of the period and at least twelve, from the first with a reading.
    pub months: Vec<PagesUsed>,
    /// Those that have a percentage.
    pub supplies: Vec<LevelHistory>,
    /// Newest first.
    pub events: Vec<DeviceEvent>,
}

/// A decoded reading.
pub(super) struct DeviceSample {
    pub(super) at: Millis,
    pub(super) address: Option<String>,
    pub(super) reading: Reading,
    pub(super) tally: Tally,
}

/// The start of a day or a month.
struct Boundary {
    first_day: Date,
    at: Millis,
}

/// The starts of consecutive days or months from `first` to `today`, and of the one after the last.
fn boundaries(first: Date, step: jiff::Span, today: Date, zone: &TimeZone) -> Vec<Boundary> {
    let count = first.series(step).take_while(|date| *date <= today).count();
    let boundary = |first_day: Date| {
        let start = first_day.to_zoned_datetime(zone.clone()).ok()?;
        Some(Boundary { first_day, at: Millis(uint(start.timestamp().as_millisecond())) })
    };
    first.series(step).take(count + 1).filter_map(boundary).collect()
}

/// The pages used between consecutive boundaries. A reading on a boundary belongs to the time before it.
fn pages_used(samples: &[DeviceSample], boundaries: &[Boundary], format: &str) -> Vec<PagesUsed> {
    let samples_until = |at: Millis| samples.partition_point(|sample| sample.at <= at);
    let used_between = |pair: &[Boundary]| {
        let start = samples_until(pair[0].at);
        let end = samples_until(pair[1].at);
        let used = (start < end)
            .then(|| tally::used(&samples[start.saturating_sub(1)].tally, &samples[end - 1].tally));
        let used = used.unwrap_or_default();

        let classified = i128::from(used.mono.unwrap_or(0)) + i128::from(used.color.unwrap_or(0));
        let unclassified = used.total.and_then(|total| i64::try_from(i128::from(total) - classified).ok());

        let first_day = pair[0].first_day;
        let period = first_day.strftime(format).to_string();
        PagesUsed { period, total: used.total, mono: used.mono, color: used.color, unclassified, first_day }
    };
    boundaries.windows(2).map(used_between).collect()
}

/// The levels of one supply over `samples`. `None` if none of them has a percentage for it.
fn supply_levels(supply: &Supply, samples: &[DeviceSample], replaced: Vec<String>) -> Option<LevelHistory> {
    let point = |sample: &DeviceSample| {
        let supplies = &sample.reading.supplies;
        let same = supplies.iter().find(|other| other.index == supply.index && other.kind == supply.kind)?;
        Some(LevelPoint { percent: same.percent?, at: sample.at.rfc3339() })
    };
    let levels: Vec<LevelPoint> = samples.iter().filter_map(point).collect();
    if levels.is_empty() {
        return None;
    }

    Some(LevelHistory {
        index: supply.index,
        name: supply.name.to_string(),
        color: supply.color.as_deref().map(str::to_owned),
        levels,
        replaced,
    })
}

/// The history of a site's device, which is named by its id or its serial number.
pub async fn device_history_by_name(
    store: &AdminStore,
    site: &str,
    name: &str,
    days: i32,
    now: Millis,
) -> Result<DeviceHistory, ActionError> {
    let in_site =
        DeviceQuery { site: Some(site.to_owned()), all: true, limit: 100, ..DeviceQuery::default() };
    let mut found = store.devices(&DeviceQuery { id: Some(name.to_owned()), ..in_site.clone() }).await?;
    if found.is_empty() {
        found = store.devices(&DeviceQuery { text: Some(name.to_owned()), ..in_site }).await?;
        found.retain(|device| device.serial.as_ref().is_some_and(|serial| serial.eq_ignore_ascii_case(name)));
    }
    let [device] = found.as_slice() else {
        let why = format!("the site `{site}` has no single device with the id or serial number `{name}`");
        return Err(ActionError::NotFound(why));
    };

    let (_, cartridges) = device_supplies(store, &device.site, &device.id, now).await?;
    let history = device_history(store, device, days, &cartridges, now).await?;
    let why_silent = silence::why_silent(device, &store.site(site, now).await?, &store.zone());
    Ok(DeviceHistory { why_silent, ..history })
}

/// The history of the last `days` days of a device that the caller found in scope. It leaves `why_silent` empty.
pub async fn device_history(
    store: &AdminStore,
    device: &DeviceLine,
    days: i32,
    cartridges: &[CartridgeLine],
    now: Millis,
) -> Result<DeviceHistory, AdminStoreError> {
    let today = local(now, &store.zone()).date();
    let first_day = today.saturating_sub((days - 1).days());
    let first_month = first_day.min(today.saturating_sub((MIN_MONTHS - 1).months())).first_of_month();
    let days = boundaries(first_day, 1.day(), today, &store.zone());
    let months = boundaries(first_month, 1.month(), today, &store.zone());
    let from = days.first().map_or(now, |day| day.at);

    let samples = device_samples(store, device, &days, &months).await?;
    let start = samples.partition_point(|sample| sample.at <= from);
    let pairs = samples[start.saturating_sub(1)..].windows(2);
    let mut events: Vec<DeviceEvent> = pairs.flat_map(|pair| events::between(&pair[0], &pair[1])).collect();

    let hidden_until = store.hidden_until(device.key, SaleCutoff::Handover).await?;
    if device.first_seen.parse().is_ok_and(|at: Millis| at > from && Some(at) > hidden_until) {
        let at = device.first_seen.clone();
        events.insert(0, DeviceEvent { at, kind: "first-seen", what: "First seen".to_owned() });
    }

    let mut supplies = Vec::new();
    for supply in &device.supplies {
        let replaced_cartridges = cartridges
            .iter()
            .filter(|old| old.place.index == supply.index && uint(old.replaced_at_ms) > from.0);
        let replaced: Vec<String> = replaced_cartridges.map(|old| format_time(old.replaced_at_ms)).collect();
        events.extend(replaced.iter().map(|at| DeviceEvent {
            at: at.clone(),
            kind: "supply-replaced",
            what: format!("{} was replaced", &*supply.name),
        }));
        supplies.extend(supply_levels(supply, &samples[start..], replaced));
    }

    events.sort_by(|one, other| one.at.cmp(&other.at));
    events.reverse();

    Ok(DeviceHistory {
        from: from.rfc3339(),
        to: now.rfc3339(),
        why_silent: None,
        unit: device.counters.unit.clone().filter(|unit| unit != "impressions"),
        days: pages_used(&samples, &days, "%Y-%m-%d"),
        months: pages_used(&samples, &months, "%Y-%m")
            .into_iter()
            .skip_while(|month| month.total.is_none())
            .collect(),
        supplies,
        events,
    })
}

/// Loads and decodes the sample of readings, in time order: the first reading, the last one before each boundary, and
/// the latest ones.
async fn device_samples(
    store: &AdminStore,
    device: &DeviceLine,
    days: &[Boundary],
    months: &[Boundary],
) -> Result<Vec<DeviceSample>, AdminStoreError> {
    let times = sqlx::query_as(store.scoped(format!(
        "SELECT at_ms, key {OF_DEVICE_SQL}
             AND at_ms >= coalesce((SELECT max(at_ms) {OF_DEVICE_SQL} AND at_ms <= $3), 0)
         ORDER BY at_ms DESC, key DESC LIMIT $4"
    )));
    let from = int(months.first().map_or(0, |month| month.at.0))?;
    let times = times.bind(&device.id).bind(device.key).bind(from).bind(MAX_READING_TIMES);
    let times: Vec<(i64, i64)> = times.fetch_all(&store.read).await?;

    let last_before =
        |boundary: &Boundary| times.get(times.partition_point(|(at_ms, _)| uint(*at_ms) > boundary.at.0));
    let chosen = days.iter().chain(months).filter_map(last_before);
    let chosen = chosen.chain(times.iter().take(RECENT_READINGS)).chain(times.last());
    // No reading has key 0. It keeps the list from being empty.
    let keys = chosen.fold("0".to_owned(), |list, (_, key)| list + &format!(",{key}"));

    let sql =
        format!("SELECT at_ms, key, address, reading, tally FROM packed_readings WHERE key IN ({keys})");
    let rows = sqlx::query_as(sqlx::AssertSqlSafe(sql)).persistent(false);
    let mut rows: Vec<SampleRow> = rows.fetch_all(&store.read).await?;
    rows.sort_by_key(|row| (row.at_ms, row.key));

    let sample = |row: SampleRow| DeviceSample {
        at: Millis(uint(row.at_ms)),
        address: Some(host_and_sort_key(&row.address).0).filter(|host| !host.is_empty()),
        reading: decode_reading(&unpack(row.reading)),
        tally: tally::decode(&row.tally),
    };
    Ok(rows.into_iter().map(sample).collect())
}

#[derive(sqlx::FromRow)]
struct SampleRow {
    at_ms: i64,
    key: i64,
    address: String,
    reading: Vec<u8>,
    tally: Vec<u8>,
}
