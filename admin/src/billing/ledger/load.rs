//! Queries for the meter histories of a site's devices, and for the values that one device showed.

use std::collections::BTreeMap;

use futures::TryStreamExt as _;
use quire_proto::store::Tally;
use sqlx::AnyConnection;

use crate::billing::ledger::history::MeterHistory;
use crate::billing::ledger::typed_chain::TypedMeterFacts;
use crate::billing::machine::placement::{GapPayer, MachinePlacement, SourceRole};
use crate::database::uint;
use crate::equipment::terms::ContractState;
use crate::model::device::decode_reading;
use crate::model::packed_reading::unpack;
use crate::model::{SiteKey, tally};
use crate::store::reading_origins::of_device_sql;
use crate::store::tallies::tally_sql;

/// The placements of device `$2` of site `$1`, or of all its devices if that is empty, each with the tallies around it.
const PLACEMENTS_SQL: &str = concat!(
    "SELECT m.device, p.machine, p.role, p.other, p.meter, p.previous, p.payer, ",
    tally_sql!("<= p.from_ms", "DESC", "m.device", "$1"),
    " AS earlier, ",
    tally_sql!(">= p.from_ms", "ASC", "m.device", "$1"),
    " AS later FROM machine_sources m JOIN placements p ON p.source = m.key
     WHERE m.site = $1 AND m.device >= $2 AND ($2 = '' OR m.device = $2) ORDER BY p.from_ms"
);

/// Like [`PLACEMENTS_SQL`], for contract terms.
const TERMS_SQL: &str = concat!(
    "SELECT t.device, t.from_ms, t.state, ",
    tally_sql!("<= t.from_ms", "DESC", "t.device", "$1"),
    " FROM contract_terms t WHERE t.site = $1 AND ($2 = '' OR t.device = $2) ORDER BY t.from_ms"
);

/// The readings of device `$2` of site `$1` from its last three up to time `$3`, until time `$4`.
const READINGS_SQL: &str = concat!(
    "SELECT at_ms, reading FROM packed_readings WHERE ",
    of_device_sql!("$1", "$2"),
    " AND at_ms <= $4 AND at_ms >= coalesce((SELECT at_ms FROM readings WHERE ",
    of_device_sql!("$1", "$2"),
    " AND at_ms <= $3 ORDER BY at_ms DESC LIMIT 1 OFFSET 2), 0) ORDER BY at_ms, key"
);

/// The typed meters of site `$1`, of device `$2` or of all if that is empty. Each has the tally of the reading
/// before it, and of the two after it: the second one confirms a reset.
const TYPED_SQL: &str = concat!(
    "SELECT m.device, m.day, m.at_ms, m.total, m.mono, m.color, m.restarted, m.opening, m.next_payer, ",
    tally_sql!("<= m.at_ms", "DESC", "m.device", "$1"),
    " AS earlier, ",
    tally_sql!("> m.at_ms", "ASC", "m.device", "$1"),
    " AS later, ",
    tally_sql!(
        concat!(
            "> (SELECT min(n.at_ms) FROM readings n WHERE ",
            of_device_sql!("$1", "m.device"),
            " AND n.at_ms > m.at_ms)"
        ),
        "ASC",
        "m.device",
        "$1"
    ),
    " AS confirming FROM typed_meters m WHERE m.site = $1 AND m.device >= $2 AND ($2 = '' OR m.device = $2) ORDER BY m.device, m.at_ms"
);

/// A row of `placements`.
#[derive(sqlx::FromRow)]
pub(crate) struct PlacementRow {
    machine: String,
    role: i64,
    other: Option<i64>,
    meter: Vec<u8>,
    previous: Vec<u8>,
    payer: i64,
}

impl From<PlacementRow> for MachinePlacement {
    fn from(row: PlacementRow) -> Self {
        let role =
            [SourceRole::Former, SourceRole::Observer].into_iter().find(|role| *role as i64 == row.role);
        let payer = [GapPayer::Earlier, GapPayer::Later, GapPayer::Neither]
            .into_iter()
            .find(|payer| *payer as i64 == row.payer);

        MachinePlacement {
            machine: row.machine,
            role: role.unwrap_or(SourceRole::Holder),
            other: row.other,
            meter: tally::decode(&row.meter),
            previous: tally::decode(&row.previous),
            payer: payer.unwrap_or(GapPayer::Undecided),
        }
    }
}

#[derive(sqlx::FromRow)]
struct PlacementWithTallies {
    device: String,
    #[sqlx(flatten)]
    placement: PlacementRow,
    earlier: Option<Vec<u8>>,
    later: Option<Vec<u8>>,
}

/// The histories of a site's devices that have typed meters, placements or terms: of all, or of one. The caller adds the
/// tallies at the ends of its period.
pub(crate) async fn histories(
    db: &mut AnyConnection,
    site: SiteKey,
    device: Option<&str>,
) -> Result<BTreeMap<String, MeterHistory>, sqlx::Error> {
    let mut by_device = BTreeMap::<String, MeterHistory>::new();
    let device = device.unwrap_or_default();

    let typed: Vec<TypedMeterFacts> =
        sqlx::query_as(TYPED_SQL).bind(site).bind(device).fetch_all(&mut *db).await?;
    for gap in typed.chunk_by(|one, next| one.device == next.device && one.earlier == next.earlier) {
        by_device.entry(gap[0].device.clone()).or_default().typed.add_gap(gap);
    }

    let rows: Vec<PlacementWithTallies> =
        sqlx::query_as(PLACEMENTS_SQL).bind(site).bind(device).fetch_all(&mut *db).await?;
    for row in rows {
        let history = by_device.entry(row.device).or_default();
        history.read.extend(row.earlier.iter().chain(&row.later).map(|stored| tally::decode(stored)));
        history.placements.push(row.placement.into());
    }

    let terms = sqlx::query_as::<_, (String, i64, i64, Option<Vec<u8>>)>(TERMS_SQL).bind(site).bind(device);
    for (device, from_ms, state, earlier) in terms.fetch_all(db).await? {
        let history = by_device.entry(device).or_default();
        history.read.extend(earlier.as_deref().map(tally::decode));
        history.terms.0.push((uint(from_ms), ContractState::of(state)));
    }
    Ok(by_device)
}

/// The history of one device.
pub(crate) async fn history(
    db: &mut AnyConnection,
    site: SiteKey,
    device: &str,
) -> Result<MeterHistory, sqlx::Error> {
    Ok(histories(db, site, Some(device)).await?.remove(device).unwrap_or_default())
}

/// The values in a device's readings from shortly before one time until another. Unlike stored tallies, they show a reset
/// before a second reading confirms it. A total of 0 is left out, because the device may be starting.
pub(crate) async fn shown_meters(
    db: &mut AnyConnection,
    site: SiteKey,
    device: &str,
    since_ms: i64,
    until_ms: i64,
) -> Result<Vec<Tally>, sqlx::Error> {
    let rows = sqlx::query_as::<_, (i64, Vec<u8>)>(READINGS_SQL)
        .bind(site)
        .bind(device)
        .bind(since_ms)
        .bind(until_ms);
    let mut rows = rows.fetch(db);

    let mut meters = Vec::new();
    while let Some((at_ms, stored)) = rows.try_next().await? {
        let reading = decode_reading(&unpack(stored));
        if reading.counters.total > Some(0) {
            meters.push(tally::shown(&reading, uint(at_ms)));
        }
    }
    Ok(meters)
}
