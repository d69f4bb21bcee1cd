//! Storing the plan of an import.

use quire_proto::id::Millis;
use quire_web::counted;
use sqlx::any::AnyArguments;
use sqlx::query::Query;
use sqlx::{Any, AssertSqlSafe, Transaction};

use crate::billing::calendar::begin_billing;
use crate::billing::machine::sources::mark_stale;
use crate::billing::typed_meters::MANUAL_ID_PREFIX;
use crate::database::{AdminStoreError, fold_case, int, strip_nul, value_rows};
use crate::equipment::{EquipmentLine, write_edits};
use crate::import::plan::{ImportPlan, PlannedMachine};
use crate::model::ActionError;
use crate::sheet::values::serial_key;
use crate::store::AdminStore;
use crate::store::audit::AuditEvent;
use crate::store::details::DetailsOwner;
use crate::store::scope::CustomerScope;
use crate::{secret, sites};

/// Rows that one statement writes.
const ROWS_PER_STATEMENT: usize = 32;
/// Machines of one site that are prepared at a time.
const MACHINES_PER_BATCH: usize = 4_096;

type Insert = Query<'static, Any, AnyArguments>;

/// Inserts rows in batches. `into` is a table with its columns, and `bind` binds those for one row.
async fn insert_all<T: Sync>(
    tx: &mut Transaction<'_, Any>,
    (into, on_conflict): (&str, &str),
    rows: &[T],
    bind: impl Fn(Insert, &T) -> Insert,
) -> Result<(), sqlx::Error> {
    // The rest is written singly, so that the connection caches two statements for a table.
    let (whole, rest) = rows.split_at(rows.len() - rows.len() % ROWS_PER_STATEMENT);
    for rows in whole.chunks(ROWS_PER_STATEMENT).chain(rest.chunks(1)) {
        let sql = format!(
            "INSERT INTO {into} VALUES {} {on_conflict}",
            value_rows(rows.len(), 0, into.split(',').count())
        );
        let insert = rows.iter().fold(sqlx::query(AssertSqlSafe(sql)), &bind);
        insert.execute(&mut **tx).await?;
    }
    Ok(())
}

/// The caller holds the billing lock and those of the sites.
pub(super) async fn write(
    store: &AdminStore,
    tx: &mut Transaction<'_, Any>,
    plan: &mut ImportPlan,
    now: Millis,
) -> Result<(), ActionError> {
    let mut customers = Vec::new();
    for customer in &plan.places.customers {
        let key = match customer.key {
            Some(key) => key,
            None => store.insert_customer(tx, &customer.name, now).await?,
        };
        if customer.has_new_details {
            DetailsOwner::Customer.write(tx, key, &customer.details).await?;
            let concerns = &CustomerScope::one(key);
            store
                .audit_in(
                    tx,
                    AuditEvent {
                        action: "customer.details",
                        target: &customer.name,
                        detail: "imported",
                        concerns,
                    },
                )
                .await?;
        }
        customers.push((key, customer.name.as_str()));
    }
    plan.machines.sort_unstable_by_key(|machine| machine.site);
    let mut left = &plan.machines[..];
    for (index, site) in plan.places.sites.iter().enumerate() {
        let key = match site.key {
            Some(key) => key,
            None => {
                sites::add_site_without_code(store, tx, &site.name, customers[site.customer], now).await?
            }
        };
        if site.has_new_details {
            DetailsOwner::Site.write(tx, key, &site.details).await?;
            store.audit_site_in(tx, key, "site.details", "imported").await?;
        }
        let (machines, others) = left.split_at(left.partition_point(|machine| machine.site == index));
        left = others;
        for machines in machines.chunks(MACHINES_PER_BATCH) {
            begin_billing(store, tx, key, now).await?;
            write_machines(store, tx, key, machines, now).await?;
        }
    }
    Ok(())
}

async fn write_machines(
    store: &AdminStore,
    tx: &mut Transaction<'_, Any>,
    site: i64,
    machines: &[PlannedMachine],
    now: Millis,
) -> Result<(), AdminStoreError> {
    let mut lines = Vec::new();
    for machine in machines {
        let (registration, id) = match machine.device.clone() {
            Some(device) => device,
            None => (
                site,
                format!("{MANUAL_ID_PREFIX}{}", secret::random_word(10).map_err(AdminStoreError::Random)?),
            ),
        };
        lines.push(EquipmentLine::target(registration, id, machine.serial.clone()));
    }
    let (mut manual, mut edits, mut meters) = (Vec::new(), Vec::new(), Vec::new());
    for (machine, line) in machines.iter().zip(&lines) {
        manual.extend((machine.device.is_none() || machine.title.is_some()).then_some((machine, line)));
        edits.push((line, machine.edit.clone()));
        let Some(meter) = machine.meter else { continue };
        meters.push((meter, line));
        if machine.device.is_some() {
            clear_opening(tx, line).await?;
        }
    }
    let into = (
        "manual_devices (site, id, serial, folded, model)",
        "ON CONFLICT (site, id) DO UPDATE SET model = excluded.model",
    );
    insert_all(tx, into, &manual, |insert, (machine, line)| {
        insert
            .bind(line.site_key)
            .bind(line.device.clone())
            .bind(machine.serial.clone())
            .bind(fold_case(&machine.serial))
            .bind(machine.title.as_deref().map(str::to_owned))
    })
    .await?;
    write_edits(store, tx, &edits, "equipment.import").await?;
    let into = (
        "typed_meters (site, device, day, at_ms, total, mono, color, typed_by, typed_at_ms, restarted, opening)",
        "ON CONFLICT (site, device, day) DO UPDATE SET total = excluded.total, mono = excluded.mono, color = excluded.color, opening = 1",
    );
    let (by, now_ms) = (format!("import by {}", strip_nul(store.actor())), int(now.0)?);
    insert_all(tx, into, &meters, |insert, (meter, line)| {
        let insert = insert
            .bind(line.site_key)
            .bind(line.device.clone())
            .bind(meter.day.to_string())
            .bind(meter.at_ms);
        insert
            .bind(meter.total)
            .bind(meter.mono)
            .bind(meter.color)
            .bind(by.clone())
            .bind(now_ms)
            .bind(0_i64)
            .bind(1_i64)
    })
    .await?;
    let into = (
        "imported_machines (site, serial_key, serial, address)",
        "ON CONFLICT (site, serial_key) DO UPDATE SET address = coalesce(excluded.address, imported_machines.address)",
    );
    insert_all(tx, into, machines, |insert, machine| {
        insert
            .bind(site)
            .bind(serial_key(&machine.serial))
            .bind(machine.serial.clone())
            .bind(machine.address.map(|it| it.to_string()))
    })
    .await?;
    let mut detail = counted(&(machines.len() as u64), "machine");
    for (meter, line) in meters.iter().take(20) {
        detail = format!("{detail}; {}: opening meter {meter}", line.serial.as_deref().unwrap_or_default());
    }
    store.audit_site_in(tx, site, "machine.import", &detail).await
}

/// Removes a device's opening meter, and the end of its last bill. The plan has checked that its bills had no pages.
async fn clear_opening(tx: &mut Transaction<'_, Any>, line: &EquipmentLine) -> Result<(), sqlx::Error> {
    for statement in [
        "DELETE FROM typed_meters WHERE site = $1 AND device = $2 AND opening = 1",
        "DELETE FROM billed WHERE site = $1 AND device = $2",
    ] {
        sqlx::query(statement).bind(line.site_key).bind(&line.device).execute(&mut **tx).await?;
    }
    mark_stale(tx, line.site_key, &line.device, 0).await
}
