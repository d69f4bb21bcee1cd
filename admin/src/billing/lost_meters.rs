//! The finding for a machine that is read, but without a meter that its bill needs: it has lost one, or gives none over its cable.
//!
//! It follows from the readings, so it also covers sites of earlier releases, and those that have turned their alerts off.

use futures::TryStreamExt as _;
use quire_coordinator::metering::lost_meters::{BILLED, OVERDUE_AFTER_MS};
use quire_coordinator::metering::meters;
use quire_proto::convert;
use quire_proto::id::Millis;
use quire_proto::reading::Via;
use quire_proto::store::Meter;

use crate::billing::calendar::SitePeriod;
use crate::billing::missing_meters::MAX_TYPED_AGE_MS;
use crate::billing::usage::device_title;
use crate::database::{AdminStoreError, int, uint};
use crate::model::{period, tally};
use crate::store::AdminStore;

/// The managed devices that are billed at the site `$1`, each with its last typed meter up to `$2`.
const DEVICES_SQL: &str = "SELECT d.id, d.vendor, d.model, d.serial, e.equipment_id, d.first_seen_ms, d.metered_at_ms, d.meters,
        d.reading, a.device AS alerted,
        (SELECT max(t.at_ms) FROM typed_meters t WHERE t.site = d.site AND t.device = d.id AND t.at_ms <= $2) AS typed_ms
    FROM devices d
    LEFT JOIN (SELECT DISTINCT device FROM alerts WHERE site = $1 AND open = 1 AND name = 'meters lost') a ON a.device = d.id
    LEFT JOIN equipment e ON e.site = d.site AND e.device = d.id
    WHERE d.site = $1 AND d.expired_at_ms = 0 AND coalesce(e.managed, 1) = 1
        AND NOT EXISTS (SELECT 1 FROM machine_sources m WHERE m.site = d.site AND m.device = d.id AND m.role <> 0)";

const NO_TOTAL_BY_CABLE: &str = "The machine is attached by a cable, and gives no meter over it. Only meters that are typed in are billed.";

#[derive(sqlx::FromRow)]
struct MeteredRow {
    id: String,
    vendor: Option<String>,
    model: Option<String>,
    serial: Option<String>,
    equipment_id: Option<String>,
    first_seen_ms: i64,
    metered_at_ms: i64,
    meters: Vec<u8>,
    reading: Vec<u8>,
    /// Set if its site has an open alert about its meters.
    alerted: Option<String>,
    typed_ms: Option<i64>,
}

/// A machine that is read without a billed meter.
pub(super) struct LostMeterFinding {
    pub(super) device: String,
    pub(super) title: String,
    pub(super) serial: Option<String>,
    pub(super) equipment_id: Option<String>,
    pub(super) what: String,
}

/// The findings in a site's open period.
pub(super) async fn findings(
    store: &AdminStore,
    open: &SitePeriod,
    now: Millis,
) -> Result<Vec<LostMeterFinding>, AdminStoreError> {
    let cutoff = open.period.to.min(now);
    let query = sqlx::query_as::<_, MeteredRow>(DEVICES_SQL).bind(open.site.key).bind(int(cutoff.0)?);
    let mut rows = query.fetch(&store.read);

    let mut findings = Vec::new();
    while let Some(row) = rows.try_next().await? {
        let lost = lost_meters(&row, open);
        let (last_ms, what) = match lost.iter().map(|meter| meter.at_ms).min() {
            Some(last_ms) => (last_ms, describe(&lost, &period::long_day(Millis(last_ms), &store.zone()))),
            None if has_no_total_by_cable(&row, open) => (0, NO_TOTAL_BY_CABLE.to_owned()),
            None => continue,
        };

        let typed_ms = row.typed_ms.map_or(0, uint);
        if typed_ms > last_ms && typed_ms + MAX_TYPED_AGE_MS >= cutoff.0 {
            continue;
        }

        let fallback = row.serial.as_ref().unwrap_or(&row.id);
        findings.push(LostMeterFinding {
            title: device_title(row.vendor.as_deref(), row.model.as_deref(), fallback),
            what,
            device: row.id,
            serial: row.serial,
            equipment_id: row.equipment_id,
        });
    }
    Ok(findings)
}

/// The billed meters that the latest reading lacks, and whose loss changes this period's bill.
fn lost_meters(row: &MeteredRow, open: &SitePeriod) -> Vec<Meter> {
    let is_alerted = row.alerted.is_some();
    let is_lost = |meter: &Meter| {
        let missing_ms = uint(row.metered_at_ms).saturating_sub(meter.at_ms);
        let is_confirmed = missing_ms >= OVERDUE_AFTER_MS || (is_alerted && missing_ms > 0);

        // A split that the site has given up is shown only on the first bill that it changes.
        let is_recent = meter.at_ms + OVERDUE_AFTER_MS >= open.period.from.0;
        let has_counted = meter.value > 0 && !meter.ended;
        let is_news = is_alerted || (has_counted && (is_recent || meter.field == "total"));
        BILLED.contains(&meter.field.as_str()) && is_confirmed && is_news && meter.at_ms < open.period.to.0
    };

    let mut lost = tally::decode_meters(&row.meters);
    lost.retain(is_lost);
    if lost.is_empty() {
        return lost;
    }

    // A meter also stands still while its new value awaits confirmation.
    let values = meters::fields(&convert::decode(&row.reading).unwrap_or_default().counters);
    lost.retain(|meter| values.iter().any(|(field, value)| *field == meter.field && value.is_none()));
    lost
}

/// Whether the machine is attached to a node, was known in this period, and has never given a total.
fn has_no_total_by_cable(row: &MeteredRow, open: &SitePeriod) -> bool {
    let has_total = || tally::decode_meters(&row.meters).iter().any(|meter| meter.field == "total");
    let is_attached = || convert::decode(&row.reading).is_ok_and(|reading| reading.via.contains(&Via::Usb));
    uint(row.first_seen_ms) < open.period.to.0 && !has_total() && is_attached()
}

fn describe(lost: &[Meter], last_day: &str) -> String {
    let lacks = |field: &str| lost.iter().any(|meter| meter.field == field);
    if lacks("total") {
        return format!(
            "The machine answers, but its total was last read on {last_day}. Pages since then may not be billed."
        );
    }

    let meters = match (lacks("mono"), lacks("color")) {
        (true, true) => "monochrome and colour meters were",
        (true, false) => "monochrome meter was",
        (false, _) => "colour meter was",
    };
    format!(
        "The machine answers, but its {meters} last read on {last_day}. Pages since then may be billed at the wrong price."
    )
}
