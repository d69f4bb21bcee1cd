//! Queries for the meter histories of a site's devices, and for the values that one device showed.

use std::collections::BTreeMap;

use futures::TryStreamExt as _;
use quire_proto::store::Tally;
use sqlx::AnyConnection;

use crate::billing::machine::history::MeterHistory;
use crate::billing::machine::placement::{GapPayer, MachinePlacement, SourceRole};
use crate::billing::typed_chain::TypedChain;
use crate::database::uint;
use crate::equipment::terms::ContractState;
use crate::model::device::decode_reading;
use crate::model::packed_reading::unpack;
use crate::model::tally;
use crate::store::tallies::tally_sql;

/// The placements of device `$2` of site `$1`, or of all its devices if that is empty, each with the tallies around it.
const PLACEMENTS_SQL: &str = concat!(
    "SELECT m.device, p.machine, p.role, p.other, p.meter, p.previous, p.payer, ",
    tally_sql!("<= p.from_ms", "DESC", "m.device", "s.cluster_id AND +o.customer = s.customer"),
    " AS earlier, ",
    tally_sql!(">= p.from_ms", "ASC", "m.device", "s.cluster_id AND +o.customer = s.customer"),
    " AS later FROM machine_sources m JOIN placements p ON p.source = m.key JOIN sites s ON s.key = m.site
     WHERE m.site = $1 AND m.device >= $2 AND ($2 = '' OR m.device = $2) ORDER BY p.from_ms"
);

/// The same for contract terms.
const TERMS_SQL: &str = concat!(
    "SELECT t.device, t.from_ms, t.state, ",
    tally_sql!("<= t.from_ms", "DESC", "t.device", "s.cluster_id AND +o.customer = s.customer"),
    " FROM contract_terms t JOIN sites s ON s.key = t.site WHERE t.site = $1 AND ($2 = '' OR t.device = $2) ORDER BY t.from_ms"
);

/// The registrations `o` whose readings are those of site `$1`.
macro_rules! own_registrations_sql {
    () => {
        " FROM sites s JOIN sites o ON o.cluster_id = s.cluster_id AND +o.customer = s.customer WHERE s.key = $1"
    };
}
pub(super) use own_registrations_sql;

/// The readings of device `$2` of site `$1` from its last three up to time `$3`, until time `$4`.
const READINGS_SQL: &str = concat!(
    "SELECT at_ms, reading FROM packed_readings WHERE site IN (SELECT o.key",
    own_registrations_sql!(),
    ") AND device = $2 AND at_ms <= $4 AND at_ms >= (SELECT coalesce(max((SELECT l.at_ms FROM readings l
         WHERE l.site = o.key AND l.device = $2 AND l.at_ms <= $3 ORDER BY l.at_ms DESC LIMIT 1 OFFSET 2)), 0)",
    own_registrations_sql!(),
    ") ORDER BY at_ms, key"
);

/// A row of `placements`.
#[derive(sqlx::FromRow)]
pub(super) struct PlacementRow {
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
            .find(|it| *it as i64 == row.payer);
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
    site: i64,
    device: Option<&str>,
) -> Result<BTreeMap<String, MeterHistory>, sqlx::Error> {
    let mut all = BTreeMap::<String, MeterHistory>::new();
    for (device, typed) in TypedChain::load(db, site, device).await? {
        all.entry(device).or_default().typed = typed;
    }
    let device = device.unwrap_or_default();
    let rows: Vec<PlacementWithTallies> =
        sqlx::query_as(PLACEMENTS_SQL).bind(site).bind(device).fetch_all(&mut *db).await?;
    for row in rows {
        let history = all.entry(row.device).or_default();
        history.read.extend(row.earlier.iter().chain(&row.later).map(|stored| tally::decode(stored)));
        history.placements.push(row.placement.into());
    }
    let terms = sqlx::query_as::<_, (String, i64, i64, Option<Vec<u8>>)>(TERMS_SQL).bind(site).bind(device);
    for (device, from_ms, state, earlier) in terms.fetch_all(db).await? {
        let history = all.entry(device).or_default();
        history.read.extend(earlier.as_deref().map(tally::decode));
        history.terms.0.push((uint(from_ms), ContractState::of(state)));
    }
    Ok(all)
}

/// The values in a device's readings from shortly before one time until another. Unlike stored tallies, they show a reset
/// before a second reading confirms it. A total of 0 is left out, because the device may be starting.
pub(crate) async fn shown_meters(
    db: &mut AnyConnection,
    site: i64,
    device: &str,
    (since_ms, until_ms): (i64, i64),
) -> Result<Vec<Tally>, sqlx::Error> {
    let rows = sqlx::query_as::<_, (i64, Vec<u8>)>(READINGS_SQL)
        .bind(site)
        .bind(device)
        .bind(since_ms)
        .bind(until_ms);
    let (mut rows, mut meters) = (rows.fetch(db), Vec::new());
    while let Some((at_ms, stored)) = rows.try_next().await? {
        let reading = decode_reading(&unpack(stored));
        if reading.counters.total > Some(0) {
            meters.push(tally::shown(&reading, uint(at_ms)));
        }
    }
    Ok(meters)
}
