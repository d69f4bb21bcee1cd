//! Derives one family's placements from stored meters, and moves what follows a machine: its equipment ID, its
//! contract and its credits.

use prost::Message as _;
use quire_proto::id::Millis;
use quire_proto::input::fold_word;
use quire_proto::reading::{Counters, Reading};
use sqlx::{Any, AnyConnection, Transaction};

use crate::billing::ledger::load::{self, PlacementRow};
use crate::billing::ledger::marks;
use crate::billing::machine::placement::{
    GapPayer, MachinePlacement, MachineSource, MeterOrigin, SourceMeter, SourceRole, place,
};
use crate::database::{AdminStoreError, int, uint};
use crate::equipment;
use crate::equipment::terms::{ContractState, ContractTerms, NewTerm, apply_due_terms, put_term};
use crate::model::period::DAY_MS;
use crate::model::{CustomerKey, SiteKey, tally};
use crate::store::machine_sources::{self, CopiedRecord, mark_copied};
use crate::store::reading_origins::of_device_sql;
use crate::store::sites::lock_site;

/// A serial number shared by more devices than this is a placeholder. Further devices stay machines of their own.
const MAX_SOURCES: i64 = 32;
/// How far back a new meter can change placements. It is longer than any silence that `placement` waits for.
const LOOKBACK_MS: u64 = DAY_MS;

/// The SQL condition that source `m` of device `d` has new readings that may change a placement. A holder's do not,
/// once they are the family's latest.
macro_rules! has_news_sql {
    () => {
        "m.placed_ms > 0 AND d.metered_at_ms > m.placed_ms AND (m.role <> 0 OR m.placed_ms = 1
             OR EXISTS (SELECT 1 FROM machine_sources o WHERE o.family = m.family AND o.placed_ms > m.placed_ms))"
    };
}
pub(super) use has_news_sql;

/// When a former holder reads its machine again, its last placement is re-examined if it began within this time. Older
/// readings may be thinned out.
const REVIEW_MS: u64 = 85 * DAY_MS;

/// The sources of family `$1`. `$2` is [`REVIEW_MS`].
const SOURCES_SQL: &str = concat!(
    "SELECT m.key, m.site, m.device, m.own_machine, m.serial_chars, m.placed_ms, m.stale_ms, m.copied_id, m.copied_terms,
            s.customer, s.folded, s.revoked_at_ms, s.machines_from_ms, d.replaced_at_ms, d.vendor, d.model, d.expired_at_ms,
            d.metered_at_ms, CASE WHEN ",
    has_news_sql!(),
    " THEN coalesce((SELECT max(p.from_ms) FROM placements p WHERE m.role = 1 AND p.source = m.key AND p.role = 0
                         AND p.from_ms > d.metered_at_ms - $2), m.placed_ms) END AS news_ms
     FROM machine_sources m JOIN sites s ON s.key = m.site LEFT JOIN devices d ON d.site = m.site AND d.id = m.device
     WHERE m.family = $1 ORDER BY m.key"
);

/// The time of the first meter of device `$2` of site `$1`.
const FIRST_METER_SQL: &str = concat!(
    "SELECT min(at_ms) FROM (SELECT at_ms FROM typed_meters WHERE site = $1 AND device = $2
     UNION ALL SELECT min(at_ms) FROM readings WHERE ",
    of_device_sql!("$1", "$2"),
    ") meters"
);

#[derive(sqlx::FromRow)]
struct SourceRow {
    key: i64,
    site: SiteKey,
    device: String,
    own_machine: String,
    serial_chars: i64,
    placed_ms: i64,
    stale_ms: Option<i64>,
    news_ms: Option<i64>,
    copied_id: i64,
    copied_terms: i64,
    customer: CustomerKey,
    folded: String,
    revoked_at_ms: Option<i64>,
    machines_from_ms: i64,
    replaced_at_ms: Option<i64>,
    vendor: Option<String>,
    model: Option<String>,
    expired_at_ms: Option<i64>,
    metered_at_ms: Option<i64>,
}

/// Brings a family's placements up to date. The caller holds the billing lock.
pub(super) async fn derive(
    tx: &mut Transaction<'_, Any>,
    family: &str,
    now: Millis,
) -> Result<(), AdminStoreError> {
    machine_sources::limit_family(tx, family, MAX_SOURCES).await?;
    let sites =
        sqlx::query_scalar("SELECT DISTINCT site FROM machine_sources WHERE family = $1 ORDER BY site");
    let sites: Vec<SiteKey> = sites.bind(family).fetch_all(&mut **tx).await?;
    for site in sites {
        lock_site(tx, site).await?;
    }

    let rows: Vec<SourceRow> =
        sqlx::query_as(SOURCES_SQL).bind(family).bind(int(REVIEW_MS)?).fetch_all(&mut **tx).await?;
    let since_ms = changed_since(tx, &rows).await?;
    let mut sources: Vec<MachineSource> = Vec::new();
    for row in &rows {
        sources.push(load_source(tx, row, since_ms).await?);
    }

    let old_placements: Vec<_> = sources.iter().map(|source| source.placements.clone()).collect();
    let is_new: Vec<bool> = sources.iter().map(|source| source.terms.0.is_empty()).collect();
    place(&mut sources, since_ms);

    let mut changed: Vec<usize> =
        (0..rows.len()).filter(|n| sources[*n].placements != old_placements[*n]).collect();
    // They are handled in time order, because an equipment ID passes from each placement to the next.
    changed.sort_by_key(|n| sources[*n].placements.first().map(|first| first.meter.at_ms));
    for &n in &changed {
        store_placements(tx, &sources[n]).await?;
        follow_machine(tx, &rows, &rows[n], &sources[n], is_new[n]).await?;
        apply_due_terms(tx, rows[n].site, now).await?;
    }

    // Within a customer, a credit goes to the machine's holder.
    for n in changed {
        let source = &sources[n];
        if source.role() == SourceRole::Holder {
            continue;
        }

        let holder = sources
            .iter()
            .position(|other| other.machine() == source.machine() && other.role() == SourceRole::Holder);
        if let Some(holder) = holder
            && rows[holder].customer == source.customer
        {
            let holder = &rows[holder];
            marks::move_credit(tx, rows[n].site, &rows[n].device, &source.terms, holder.site, &holder.device)
                .await?;
        }
    }

    for (row, source) in rows.iter().zip(&sources) {
        let latest_ms = source.meters.last().map_or(1, |last| last.tally.at_ms);
        let placed_ms = row.metered_at_ms.unwrap_or(int(latest_ms)?).max(1);
        machine_sources::link(tx, row.key, source.machine(), source.role() as i64, placed_ms).await?;
    }
    Ok(())
}

/// The time up to which the family's placements cannot have changed.
async fn changed_since(db: &mut AnyConnection, rows: &[SourceRow]) -> Result<u64, sqlx::Error> {
    let mut first_meters: Vec<Option<i64>> = Vec::new();
    for row in rows {
        first_meters.push(
            sqlx::query_scalar(FIRST_METER_SQL).bind(row.site).bind(&row.device).fetch_one(&mut *db).await?,
        );
    }

    let mut sorted_firsts: Vec<i64> = first_meters.iter().flatten().copied().collect();
    sorted_firsts.sort_unstable();
    let since = |(row, first): (&SourceRow, Option<i64>)| match row.placed_ms {
        // Before the second source's first meter there is nothing to decide.
        0 => Some(first?.max(*sorted_firsts.get(1)?)),
        _ => row.stale_ms.into_iter().chain(row.news_ms).min(),
    };
    let changed_ms = rows.iter().zip(first_meters).filter_map(since).min().unwrap_or(i64::MAX);

    Ok(uint(changed_ms).saturating_sub(LOOKBACK_MS))
}

/// A source's readings from shortly before `since_ms` on, and all its typed meters, in time order.
async fn load_meters(
    db: &mut AnyConnection,
    row: &SourceRow,
    since_ms: u64,
) -> Result<Vec<SourceMeter>, AdminStoreError> {
    let since_ms = int(since_ms)?.max(row.machines_from_ms);
    let read = load::shown_meters(db, row.site, &row.device, since_ms, i64::MAX).await?;
    let unit = read.last().and_then(|last| tally::lifetime_totals(last).unit);
    let mut meters: Vec<_> =
        read.into_iter().map(|tally| SourceMeter { tally, origin: MeterOrigin::Read }).collect();

    let typed = sqlx::query_as::<_, (i64, Option<i64>, Option<i64>, Option<i64>, i64, i64)>(
        "SELECT at_ms, total, mono, color, arrival, is_claim FROM typed_meters WHERE site = $1 AND device = $2",
    );
    let typed = typed.bind(row.site).bind(&row.device).fetch_all(db).await?;
    for (at_ms, total, mono, color, arrival, is_claim) in typed {
        let counters = Counters {
            total: total.map(uint),
            mono: mono.map(uint),
            color: color.map(uint),
            unit: unit.clone(),
            ..Counters::default()
        };
        let origin = match (arrival, is_claim) {
            (1, _) => MeterOrigin::Arrival,
            (_, 1) => MeterOrigin::Claim,
            _ => MeterOrigin::Typed,
        };
        let shown = tally::shown(&Reading { counters, ..Reading::default() }, uint(at_ms));
        meters.push(SourceMeter { tally: shown, origin });
    }

    meters.sort_by_key(|meter| meter.tally.at_ms);
    Ok(meters)
}

async fn load_source(
    db: &mut AnyConnection,
    row: &SourceRow,
    since_ms: u64,
) -> Result<MachineSource, AdminStoreError> {
    let mut meters = load_meters(db, row, since_ms).await?;
    // Meters up to `machines_from_ms` were billed by device, before there were machines. Only the last of them is kept.
    let billed = meters.partition_point(|meter| meter.tally.at_ms <= uint(row.machines_from_ms));
    meters.drain(..billed.saturating_sub(1));

    let mut terms = ContractTerms::load(db, row.site, &row.device).await?;
    if terms.0.is_empty() && (billed > 0 || row.placed_ms > 1) {
        terms.0.push((0, ContractState::Managed));
    }

    let placements = sqlx::query_as("SELECT * FROM placements WHERE source = $1 ORDER BY from_ms");
    let placements: Vec<PlacementRow> = placements.bind(row.key).fetch_all(db).await?;

    Ok(MachineSource {
        key: row.key,
        own_machine: row.own_machine.clone(),
        customer: row.customer,
        site: row.folded.clone(),
        site_key: row.site,
        replaced_at_ms: row.replaced_at_ms.unwrap_or(0),
        make: row.vendor.as_deref().map(fold_word).unwrap_or_default(),
        model: row.model.as_deref().map(fold_word).unwrap_or_default(),
        has_serial: row.serial_chars > 0,
        expired_ms: row.expired_at_ms.filter(|expired| *expired > 0).map(uint),
        is_revoked: row.revoked_at_ms.is_some() || row.replaced_at_ms > Some(0),
        is_billed: billed > 0,
        terms,
        meters,
        placements: placements.into_iter().map(MachinePlacement::from).collect(),
    })
}

async fn store_placements(db: &mut AnyConnection, source: &MachineSource) -> Result<(), AdminStoreError> {
    sqlx::query("DELETE FROM placements WHERE source = $1").bind(source.key).execute(&mut *db).await?;

    for placement in &source.placements {
        let insert = sqlx::query(
            "INSERT INTO placements (source, from_ms, machine, role, other, meter, previous, payer)
             VALUES ($1, $2, $3, $4, $5, $6, $7, $8)",
        );
        let insert = insert
            .bind(source.key)
            .bind(int(placement.meter.at_ms)?)
            .bind(&placement.machine)
            .bind(placement.role as i64)
            .bind(placement.other);
        insert
            .bind(placement.meter.encode_to_vec())
            .bind(placement.previous.encode_to_vec())
            .bind(placement.payer as i64)
            .execute(&mut *db)
            .await?;
    }
    Ok(())
}

/// The source from which `source` got its present machine, with the placement that records it. An observer has a donor only
/// within its customer.
fn find_donor<'a>(
    rows: &'a [SourceRow],
    source: &'a MachineSource,
) -> Option<(&'a SourceRow, &'a MachinePlacement)> {
    let mut latest_first =
        source.placements.iter().rev().filter(|placement| placement.machine == source.machine());

    latest_first.find_map(|placement| {
        let donor = rows.iter().find(|row| Some(row.key) == placement.other)?;
        let is_entitled = placement.role == SourceRole::Holder
            || (placement.role == SourceRole::Observer && donor.customer == source.customer);
        is_entitled.then_some((donor, placement))
    })
}

/// Gives a source the equipment ID of its machine and, if it `is_new`, the contract. It loses both again if it turns out
/// to be another machine. An equipment ID stays with its customer.
async fn follow_machine(
    db: &mut AnyConnection,
    rows: &[SourceRow],
    row: &SourceRow,
    source: &MachineSource,
    is_new: bool,
) -> Result<(), AdminStoreError> {
    let mut copied_id = false;
    let mut copied_terms = false;
    let mut terms = Vec::new();

    if let Some((donor, placement)) = find_donor(rows, source) {
        let is_copied = donor.customer == row.customer
            && equipment::copy_id(db, (donor.site, &donor.device), (row.site, &row.device)).await?;
        copied_id = is_copied || row.copied_id == 1;
        copied_terms = row.copied_terms == 1;

        let from_ms = placement.meter.at_ms.saturating_sub(1);
        if is_new && source.terms.0.iter().any(|(_, state)| *state != ContractState::Managed) {
            terms.clone_from(&source.terms.0);
            copied_terms = true;
        } else if let [.., (_, state), (removed_ms, ContractState::Removed)] = source.terms.0[..]
            && removed_ms < from_ms
            && placement.role == SourceRole::Holder
            && donor.folded != row.folded
        {
            // The machine is back from another site, and resumes the state that it had before its removal.
            terms.push((from_ms, state));
        }
    } else {
        if row.copied_id == 1 {
            equipment::put_ids(db, &[(row.site, &row.device, "")]).await?;
        }
        if row.copied_terms == 1 {
            terms.push((0, ContractState::Managed));
        }
    }

    for (from_ms, state) in terms {
        put_term(db, row.site, &row.device, NewTerm { from_ms, state, note: "" }).await?;
    }
    mark_copied(db, row.site, &row.device, CopiedRecord::EquipmentId, copied_id).await?;
    mark_copied(db, row.site, &row.device, CopiedRecord::Contract, copied_terms).await?;
    Ok(())
}

/// Stores who pays the pages between the placements that two sources have at `from_ms`.
pub(crate) async fn set_payer(
    db: &mut AnyConnection,
    source: i64,
    other: i64,
    from_ms: i64,
    payer: GapPayer,
) -> Result<(), sqlx::Error> {
    let update = sqlx::query("UPDATE placements SET payer = $1 WHERE from_ms = $2 AND source IN ($3, $4)");
    update.bind(payer as i64).bind(from_ms).bind(source).bind(other).execute(db).await.map(drop)
}
