//! Meters that users type in for devices that cannot be read: storing, correcting, removing and listing them.
//!
//! A device has at most one typed meter a day, so typing that day again corrects it. `typed_time` finds the meter's
//! time of day.
//!
//! Invariant: a typed meter never changes once a period that includes it is final.

pub(crate) mod opening;

use jiff::civil::Date;
use quire_proto::id::Millis;
use quire_web::FormError;
use serde::{Deserialize, Serialize};
use sqlx::{Any, AnyConnection, Transaction};
use utoipa::ToSchema;

use crate::billing::calendar::{SiteBilling, site_billing};
use crate::billing::ledger::load::{self, shown_meters};
use crate::billing::ledger::typed_chain::LedgerMeter;
use crate::billing::machine::placement::GapPayer;
pub use crate::billing::typed_input::parse_count;
use crate::billing::typed_input::{DEFAULT_PAGES_PER_DAY, TypedCounts, TypedNeighbours, complete, counts_of};
use crate::billing::typed_time;
use crate::billing::usage::{CounterSnapshot, device_title};
use crate::database::{AdminStoreError, fold_case, int, strip_nul, uint};
use crate::model::period::{self, DAY_MS};
use crate::model::serial::as_labelled;
use crate::model::{ActionError, SiteKey, UnknownName, format_time, tally};
use crate::store::machine_sources::mark_stale;
use crate::store::{AdminStore, tallies};

/// The prefix of a manual device's id. The ids that sites assign have no hyphen.
pub(crate) const MANUAL_ID_PREFIX: &str = "manual-";

pub fn is_manual(id: &str) -> bool {
    id.starts_with(MANUAL_ID_PREFIX)
}

/// Lifetime counters as a user read them at the machine.
#[derive(Clone, Debug, Default, Deserialize, ToSchema, clap::Args)]
#[serde(deny_unknown_fields)]
pub struct NewTypedMeter {
    /// The site's name
    pub site: String,
    /// The device's id or serial number
    pub device: String,
    /// The day of the reading [default: today, or the last day of the open period if that has ended]
    #[arg(long, value_name = "DAY")]
    pub date: Option<String>,
    /// The total meter; two of the three meters are enough
    #[arg(long, value_name = "N", value_parser = parse_count)]
    pub total: Option<u64>,
    /// The monochrome meter
    #[arg(long, value_name = "N", value_parser = parse_count)]
    pub mono: Option<u64>,
    /// The colour meter
    #[arg(long, value_name = "N", value_parser = parse_count)]
    pub color: Option<u64>,
    /// The counters were reset or replaced: count on from these values
    #[arg(long)]
    #[serde(default)]
    pub restarted: bool,
    /// Store it although it looks like a typo
    #[arg(long)]
    #[serde(default)]
    pub confirm: bool,
}

/// A typed meter.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct TypedMeterLine {
    pub customer: String,
    pub site: String,
    pub device: String,
    /// Make and model.
    pub title: String,
    pub serial: Option<String>,
    /// The day of the reading.
    pub date: String,
    pub total: u64,
    pub mono: Option<u64>,
    pub color: Option<u64>,
    pub restarted: bool,
    /// Its period is final, and it cannot be changed.
    #[serde(rename = "final")]
    pub is_final: bool,
    pub by: String,
    #[schema(format = DateTime)]
    pub typed_at: String,
}

#[derive(sqlx::FromRow)]
struct TypedMeterRow {
    customer: String,
    site: String,
    device: String,
    vendor: Option<String>,
    model: Option<String>,
    serial: Option<String>,
    day: String,
    total: i64,
    mono: Option<i64>,
    color: Option<i64>,
    restarted: i64,
    locked: i64,
    typed_by: String,
    typed_at_ms: i64,
}

/// A reported or manual device that matches a lookup.
#[derive(sqlx::FromRow)]
struct DeviceMatchRow {
    id: String,
    vendor: Option<String>,
    model: Option<String>,
    serial: Option<String>,
    first_seen_ms: Option<i64>,
    /// When it expired or, for a manual device, was removed; 0 if it is current.
    expired_at_ms: i64,
    replaced_at_ms: i64,
}

/// A device for which meters can be typed.
#[derive(Debug)]
pub struct MeteredDevice {
    pub site: SiteBilling,
    pub id: String,
    pub title: String,
    pub serial: Option<String>,
    pub(crate) first_seen_ms: Option<i64>,
    /// When a manual device was removed.
    pub(super) removed_at: Option<Millis>,
}

/// The site in scope with this name: the one that is not revoked, or else the latest.
pub(crate) async fn billed_site(store: &AdminStore, name: &str) -> Result<SiteBilling, ActionError> {
    let sites = site_billing(store, &mut *store.read.acquire().await?, None).await?;
    let folded = fold_case(name);

    sites
        .into_iter()
        .filter(|site| site.folded == folded)
        .max_by_key(|site| site.revoked_at_ms.is_none())
        .ok_or_else(|| ActionError::no_site(name))
}

/// Finds a reported or manual device of a site in scope, by its id or else by its serial number. Among devices with
/// that serial number, a current one is preferred to an expired or removed one.
pub async fn metered_device(
    store: &AdminStore,
    site: &str,
    device: &str,
) -> Result<MeteredDevice, ActionError> {
    let site = billed_site(store, site).await?;
    let mut found = find_metered_device(&mut *store.read.acquire().await?, &site, device).await?;
    if let Some(device) = &found
        && !store.is_unrestricted()
        && !store.sees_device(site.key, &device.id).await?
    {
        found = None;
    }

    found.ok_or_else(|| {
        ActionError::Unknown(
            UnknownName::Device,
            format!("`{}` has no device with the id or serial number `{device}`", site.name),
        )
    })
}

/// Like [`metered_device`], for a site that is already loaded. Among devices of replaced collectors, the latest
/// collector's wins.
pub(super) async fn find_metered_device(
    db: &mut AnyConnection,
    site: &SiteBilling,
    device: &str,
) -> Result<Option<MeteredDevice>, ActionError> {
    let rows = sqlx::query_as(
        "SELECT id, vendor, model, serial, first_seen_ms, expired_at_ms, replaced_at_ms FROM devices
         WHERE site = $1 AND (id = $2 OR lower(serial) IN ($3, $4))
         UNION ALL SELECT id, NULL, model, serial, NULL, retired_at_ms, 0 FROM manual_devices
         WHERE site = $1 AND (id = $2 OR folded IN ($3, $4))",
    );
    let rows = rows.bind(site.key).bind(strip_nul(device)).bind(fold_case(device.trim()));
    let rows = rows.bind(fold_case(as_labelled(device.trim())));
    let mut rows: Vec<DeviceMatchRow> = rows.fetch_all(db).await?;

    if rows.iter().any(|row| row.id == device) {
        rows.retain(|row| row.id == device);
    } else {
        let rank =
            |row: &DeviceMatchRow| (row.expired_at_ms == 0, row.replaced_at_ms == 0, row.replaced_at_ms);
        let best = rows.iter().map(rank).max();
        rows.retain(|row| Some(rank(row)) == best);
    }

    let name = &site.name;
    if rows.len() > 1 {
        let why =
            format!("several devices of `{name}` have the serial number `{device}`: name one by its id");
        return Err(ActionError::invalid_field("serial", why));
    }

    let Some(DeviceMatchRow { id, vendor, model, serial, first_seen_ms, expired_at_ms, .. }) = rows.pop()
    else {
        return Ok(None);
    };
    let title = device_title(vendor.as_deref(), model.as_deref(), serial.as_ref().unwrap_or(&id));
    let removed_at = (expired_at_ms > 0 && is_manual(&id)).then_some(Millis(uint(expired_at_ms)));
    Ok(Some(MeteredDevice { site: site.clone(), id, title, serial, first_seen_ms, removed_at }))
}

/// Today, or the last day of the site's open period if that has ended and will soon be final.
pub fn default_meter_day(site: &SiteBilling, now: Millis) -> Date {
    let today = period::local(now, site.zone()).date();
    let closing = site
        .open_period()
        .filter(|open| open.customer.is_some() && open.final_at.is_some_and(|at| now.0 < at.0 + DAY_MS));
    closing.map_or(today, |open| open.period.last_day(&open.zone).min(today))
}

/// A device's latest meters, read or typed.
pub async fn latest_meters(
    store: &AdminStore,
    device: &MeteredDevice,
) -> Result<Option<CounterSnapshot>, AdminStoreError> {
    let mut tx = store.read.begin().await?;
    let latest = surrounding_meters(&mut tx, device, i64::MAX).await?.previous;

    Ok(latest.map(snapshot_of))
}

pub(super) fn snapshot_of(meter: LedgerMeter) -> CounterSnapshot {
    CounterSnapshot {
        at: Millis(meter.tally.at_ms).rfc3339(),
        counters: tally::lifetime_totals(&meter.tally),
        typed: meter.is_typed,
    }
}

/// Stores a typed meter, in place of one of the same day.
///
/// # Errors
/// [`ActionError::Conflict`] if it looks like a typo and is not confirmed; [`ActionError::Invalid`] if it is
/// incomplete, or dated in the future, in a final period or after the device's removal.
pub async fn type_meter(
    store: &AdminStore,
    new: &NewTypedMeter,
    now: Millis,
) -> Result<TypedMeterLine, ActionError> {
    type_first_meter(store, new, None, now).await
}

/// Like [`type_meter`], but [`ActionError::Invalid`] if a meter of the device was typed after `asked_at_ms`.
pub async fn type_first_meter(
    store: &AdminStore,
    new: &NewTypedMeter,
    asked_at_ms: Option<i64>,
    now: Millis,
) -> Result<TypedMeterLine, ActionError> {
    let device = metered_device(store, &new.site, &new.device).await?;
    let zone = device.site.zone();
    let day = match new.date.as_deref().map(str::trim).filter(|date| !date.is_empty()) {
        Some(date) => {
            period::parse_day(date, zone, now).map_err(|why| ActionError::invalid_field("date", why))?
        }
        None => default_meter_day(&device.site, now),
    };

    if device.removed_at.is_some_and(|at| period::local(at, zone).date() < day) {
        let why = format!("the device was removed before {day}: add it again, or choose an earlier day");
        return Err(ActionError::invalid_field("date", why));
    }

    let at_ms = typed_time::default_time(day, zone, now)?;
    let mut tx = store.begin().await?;
    if let Some(asked_at_ms) = asked_at_ms {
        lock_billed_site(&mut tx, &device.site).await?;
        let newer =
            sqlx::query("SELECT day FROM typed_meters WHERE site = $1 AND device = $2 AND typed_at_ms > $3");
        let newer = newer.bind(device.site.key).bind(&device.id).bind(asked_at_ms);
        if newer.fetch_optional(&mut *tx).await?.is_some() {
            return Err(ActionError::invalid("the meters of that machine were entered meanwhile"));
        }
    }

    put_meter(store, &mut tx, &device, new, day, at_ms, now).await?;
    tx.commit().await?;
    store.notify_changed();

    let stored = typed_meters(store, Some(&device.site.name), Some(&device.id)).await?;
    let stored = stored.into_iter().find(|line| line.date == day.to_string());
    stored.ok_or_else(|| ActionError::NotFound("the meter was removed meanwhile".to_owned()))
}

/// The checks and writes of [`type_meter`], for a meter of this day and time. Returns the completed counts.
pub(super) async fn put_meter(
    store: &AdminStore,
    tx: &mut Transaction<'_, Any>,
    device: &MeteredDevice,
    new: &NewTypedMeter,
    day: Date,
    mut at_ms: u64,
    now: Millis,
) -> Result<TypedCounts, ActionError> {
    let ended_ms = lock_billed_site(tx, &device.site).await?;
    let billed = sqlx::query_scalar("SELECT count(*) FROM billed WHERE site = $1 AND device = $2");
    let billed: i64 = billed.bind(device.site.key).bind(&device.id).fetch_one(&mut **tx).await?;
    if billed > 0 && int(at_ms)? <= ended_ms {
        let first = period::long_day(Millis(uint(ended_ms)), device.site.zone());
        let why =
            format!("the period of {} is final: choose {first} or a later day", quire_web::date::civil(day));
        return Err(ActionError::invalid_field("date", why));
    }

    if new.restarted {
        at_ms = restart_time(tx, device, new, day, at_ms).await?;
    }

    // The correction of an imported meter still opens the first bill.
    let opening = sqlx::query_scalar(
        "SELECT count(*) FROM typed_meters WHERE site = $1 AND device = $2 AND day = $3 AND opening = 1",
    );
    let opening: i64 =
        opening.bind(device.site.key).bind(&device.id).bind(day.to_string()).fetch_one(&mut **tx).await?;
    let replaced_total = delete_meter(tx, device, day).await?;
    let counts = checked_counts(tx, device, new, at_ms).await?;

    let mut insert = sqlx::query(
        "INSERT INTO typed_meters (site, device, day, at_ms, total, mono, color, restarted, typed_by, typed_at_ms, opening, is_claim)
         VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12)",
    );
    insert = insert.bind(device.site.key).bind(&device.id).bind(day.to_string()).bind(int(at_ms)?);
    for count in counts {
        insert = insert.bind(count.map(int).transpose()?);
    }
    let insert = insert.bind(i64::from(new.restarted)).bind(strip_nul(store.actor())).bind(int(now.0)?);
    insert
        .bind(if new.restarted { 0 } else { opening })
        .bind(i64::from(!store.is_unrestricted()))
        .execute(&mut **tx)
        .await?;

    let detail = format!("device {} on {day}: {}", device.id, describe_meter(new, counts, replaced_total));
    store.audit_site_in(tx, device.site.key, "meter.type", &detail).await?;
    mark_stale(tx, device.site.key, &device.id, int(at_ms)?).await?;
    Ok(counts)
}

/// The time of a meter from which the counters start over. It never lies in a period that a customer outside the caller's scope pays.
async fn restart_time(
    db: &mut AnyConnection,
    device: &MeteredDevice,
    new: &NewTypedMeter,
    day: Date,
    default_ms: u64,
) -> Result<u64, ActionError> {
    let day = period::whole_day(day, device.site.zone());
    let [total, _, _] = complete([new.total, new.mono, new.color], [None; 3])?;

    let since_ms = int(day.from.0.saturating_sub(typed_time::RESTART_LOOKBACK_MS))?;
    let read = shown_meters(db, device.site.key, &device.id, since_ms, int(day.to.0)?).await?;

    let at_ms = typed_time::when_restarted(&read, day, total.unwrap_or(0), default_ms);
    Ok(at_ms.max(device.site.foreign_until().0 + 1))
}

/// Describes a typed meter for the audit log.
fn describe_meter(new: &NewTypedMeter, counts: TypedCounts, replaced_total: Option<i64>) -> String {
    let named = ["total", "mono", "colour"].into_iter().zip(counts);
    let mut parts: Vec<String> =
        named.filter_map(|(name, count)| Some(format!("{name} {}", count?))).collect();

    parts.extend(new.restarted.then(|| "counters restarted".to_owned()));
    parts.extend(new.confirm.then(|| "confirmed".to_owned()));
    parts.extend(replaced_total.map(|total| format!("total was {total}")));
    parts.join(", ")
}

/// Removes a typed meter whose period is not final.
///
/// # Errors
/// [`ActionError`] if there is none on that day, or its period is final.
pub async fn remove_typed_meter(
    store: &AdminStore,
    site: &str,
    device: &str,
    date: &str,
    now: Millis,
) -> Result<(), ActionError> {
    let device = metered_device(store, site, device).await?;
    let day = period::parse_day(date, device.site.zone(), now).map_err(ActionError::invalid)?;

    let mut tx = store.begin().await?;
    lock_billed_site(&mut tx, &device.site).await?;
    let total = delete_meter(&mut tx, &device, day).await?;
    let total =
        total.ok_or_else(|| ActionError::NotFound(format!("the device has no typed meter of {day}")))?;

    let detail = format!("device {} on {day}: total was {total}", device.id);
    store.audit_site_in(&mut tx, device.site.key, "meter.remove", &detail).await?;
    tx.commit().await?;
    store.notify_changed();
    Ok(())
}

/// The typed meters in scope, latest first: all, or those of one site or of one device id.
pub async fn typed_meters(
    store: &AdminStore,
    site: Option<&str>,
    device: Option<&str>,
) -> Result<Vec<TypedMeterLine>, AdminStoreError> {
    let rows = sqlx::query_as(store.scoped(
        "SELECT c.name AS customer, s.name AS site, m.device, d.vendor, coalesce(d.model, a.model) AS model,
                coalesce(d.serial, a.serial) AS serial, m.day, m.total, m.mono, m.color, m.restarted, m.locked,
                m.typed_by, m.typed_at_ms
         FROM typed_meters m JOIN sites s ON s.key = m.site JOIN customers c ON c.key = s.customer
         LEFT JOIN devices d ON d.site = m.site AND d.id = m.device
         LEFT JOIN manual_devices a ON a.site = m.site AND a.id = m.device
         WHERE ($1 IS NULL OR s.folded = $1) AND ($2 IS NULL OR m.device = $2)
         ORDER BY m.at_ms DESC, m.site, m.device",
    ));
    let rows: Vec<TypedMeterRow> =
        rows.bind(site.map(fold_case)).bind(device.map(strip_nul)).fetch_all(&store.read).await?;

    let line = |row: TypedMeterRow| TypedMeterLine {
        title: device_title(
            row.vendor.as_deref(),
            row.model.as_deref(),
            row.serial.as_ref().unwrap_or(&row.device),
        ),
        customer: row.customer,
        site: row.site,
        device: row.device,
        serial: row.serial,
        date: row.day,
        total: uint(row.total),
        mono: row.mono.map(uint),
        color: row.color.map(uint),
        restarted: row.restarted == 1,
        is_final: row.locked == 1,
        by: store.shown_author(row.typed_by),
        typed_at: format_time(row.typed_at_ms),
    };
    Ok(rows.into_iter().map(line).collect())
}

/// Locks out other writers for a site that is not revoked, and returns the end of its last final period.
pub(super) async fn lock_billed_site(
    tx: &mut Transaction<'_, Any>,
    site: &SiteBilling,
) -> Result<i64, ActionError> {
    let lock = sqlx::query_scalar(
        "UPDATE sites SET revision = revision + 1 WHERE key = $1 AND revoked_at_ms IS NULL RETURNING coalesce(ended_ms, 0)",
    );
    let revoked = || ActionError::invalid(format!("the site `{}` is revoked: add it again first", site.name));
    lock.bind(site.key).fetch_optional(&mut **tx).await?.ok_or_else(revoked)
}

/// Deletes a day's typed meter, and returns its total.
async fn delete_meter(
    tx: &mut Transaction<'_, Any>,
    device: &MeteredDevice,
    day: Date,
) -> Result<Option<i64>, ActionError> {
    let whole_day = period::whole_day(day, device.site.zone());
    // Refuses a day in a period that a customer outside the caller's scope pays.
    if whole_day.to <= device.site.foreign_until() {
        device.site.open_midnight(day)?;
    }

    mark_stale(tx, device.site.key, &device.id, int(whole_day.from.0)?).await?;
    let delete = sqlx::query_as(
        "DELETE FROM typed_meters WHERE site = $1 AND device = $2 AND day = $3 RETURNING total, locked",
    );
    let delete = delete.bind(device.site.key).bind(&device.id).bind(day.to_string());
    match delete.fetch_optional(&mut **tx).await? {
        Some((_, 1_i64)) => Err(ActionError::invalid_field(
            "date",
            format!(
                "the meter of {day} is in a final period: type in a later one, and the next bill makes up the difference"
            ),
        )),
        deleted => Ok(deleted.map(|(total, _)| total)),
    }
}

/// A device's meters around a time, read or typed.
pub(super) struct SurroundingMeters {
    pub(super) previous: Option<LedgerMeter>,
    pub(super) next: Option<LedgerMeter>,
    /// When the device was first seen, or its first typed meter if that is earlier; 0 if there is neither.
    first_ms: u64,
}

pub(super) async fn surrounding_meters(
    tx: &mut Transaction<'_, Any>,
    device: &MeteredDevice,
    at_ms: i64,
) -> Result<SurroundingMeters, sqlx::Error> {
    let (before, after) = tallies::neighbours(tx, device.site.key, &device.id, at_ms).await?;
    let chain = load::history(tx, device.site.key, &device.id).await?.typed;

    let first_typed_ms = chain.tallies.first().map(|first| first.at_ms);
    Ok(SurroundingMeters {
        previous: chain.at(uint(at_ms), before),
        next: chain.after(uint(at_ms), after),
        first_ms: first_typed_ms.into_iter().chain(device.first_seen_ms.map(uint)).min().unwrap_or(0),
    })
}

/// Completes the typed counts, and refuses what looks like a typo unless it is confirmed.
async fn checked_counts(
    tx: &mut Transaction<'_, Any>,
    device: &MeteredDevice,
    new: &NewTypedMeter,
    at_ms: u64,
) -> Result<TypedCounts, ActionError> {
    let SurroundingMeters { previous, next, first_ms } = surrounding_meters(tx, device, int(at_ms)?).await?;
    let previous = if new.restarted { None } else { previous };

    let shown = |meter: &Option<LedgerMeter>| {
        meter.as_ref().map_or([None; 3], |meter| counts_of(&tally::lifetime_totals(&meter.tally)))
    };
    let expected = previous.as_ref().map_or(0, |previous| {
        let days = at_ms.saturating_sub(previous.tally.at_ms).div_ceil(DAY_MS);
        tally::expected_pages(&previous.tally, first_ms, at_ms).unwrap_or(days * DEFAULT_PAGES_PER_DAY)
    });
    let around = TypedNeighbours { previous: shown(&previous), next: shown(&next), expected };

    let counts = complete([new.total, new.mono, new.color], around.previous)?;
    if !new.confirm
        && let Some(typo) = around.find_typo(counts)
    {
        let text = format!("{typo}: correct it, or confirm that it is right");
        return Err(ActionError::Conflict(FormError { text, ..typo }));
    }
    Ok(counts)
}

/// Marks a device's meter of a day as the arrival of a move that a user recorded.
pub(super) async fn mark_arrival(
    db: &mut AnyConnection,
    device: &MeteredDevice,
    day: Date,
) -> Result<(), sqlx::Error> {
    let mark =
        sqlx::query("UPDATE typed_meters SET arrival = 1 WHERE site = $1 AND device = $2 AND day = $3");
    mark.bind(device.site.key).bind(&device.id).bind(day.to_string()).execute(db).await.map(drop)
}

/// Stores whether the implausible pages after a device's meter at `at_ms` are billed.
pub(super) async fn set_next_payer(
    db: &mut AnyConnection,
    device: &MeteredDevice,
    at_ms: i64,
    payer: GapPayer,
) -> Result<(), sqlx::Error> {
    let update =
        sqlx::query("UPDATE typed_meters SET next_payer = $4 WHERE site = $1 AND device = $2 AND at_ms = $3");
    update.bind(device.site.key).bind(&device.id).bind(at_ms).bind(payer as i64).execute(db).await.map(drop)
}

/// Locks a site's meters up to the end of a period that becomes final.
pub(super) async fn lock_through(
    db: &mut AnyConnection,
    site: SiteKey,
    until_ms: i64,
) -> Result<(), sqlx::Error> {
    let lock =
        sqlx::query("UPDATE typed_meters SET locked = 1 WHERE site = $1 AND at_ms <= $2 AND locked = 0");
    lock.bind(site).bind(until_ms).execute(db).await.map(drop)
}

/// Moves the meters of the deleted device `from` to `to`, which took its place. Where both have one for a day, that of
/// `to` stays.
pub(super) async fn hand_over(
    db: &mut AnyConnection,
    site: SiteKey,
    from: &str,
    to: &str,
) -> Result<(), sqlx::Error> {
    for statement in [
        "DELETE FROM typed_meters WHERE site = $1 AND device = $2
             AND day IN (SELECT k.day FROM typed_meters k WHERE k.site = $1 AND k.device = $3)",
        "UPDATE typed_meters SET device = $3 WHERE site = $1 AND device = $2",
    ] {
        sqlx::query(statement).bind(site).bind(from).bind(to).execute(&mut *db).await?;
    }
    Ok(())
}
