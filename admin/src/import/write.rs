//! Writes the plan of an import to the database.

use quire_proto::id::Millis;
use quire_web::counted;
use sqlx::{Any, Transaction};

use crate::billing::calendar::begin_billing;
use crate::billing::manual_devices::put_imported_devices;
use crate::billing::typed_meters::MANUAL_ID_PREFIX;
use crate::billing::typed_meters::opening::{clear_opening, put_openings};
use crate::database::{AdminStoreError, insert_all};
use crate::equipment::{EquipmentLine, write_edits};
use crate::import::plan::{ImportPlan, PlannedMachine};
use crate::model::{ActionError, SiteKey};
use crate::sheet::values::serial_key;
use crate::store::AdminStore;
use crate::store::audit::AuditEvent;
use crate::store::details::write_details;
use crate::store::scope::CustomerScope;
use crate::{secret, sites};

/// The machines of one site are written in batches of this size.
const MACHINES_PER_BATCH: usize = 4_096;
/// The audit log names at most this many opening meters of a batch.
const MAX_AUDITED_METERS: usize = 20;

/// Writes the customers, sites and machines of a plan. The caller holds the billing lock and the locks of the sites.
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
            write_details(tx, key, &customer.details).await?;
            let event = AuditEvent {
                action: "customer.details",
                target: &customer.name,
                detail: "imported",
                concerns: &CustomerScope::one(key),
            };
            store.audit_in(tx, event).await?;
        }
        customers.push((key, customer.name.as_str()));
    }

    plan.machines.sort_unstable_by_key(|machine| machine.site);
    let mut remaining = &plan.machines[..];
    for (index, site) in plan.places.sites.iter().enumerate() {
        let key = match site.key {
            Some(key) => key,
            None => {
                let (customer_key, customer_name) = customers[site.customer];
                sites::add_site_without_code(store, tx, &site.name, customer_key, customer_name, now).await?
            }
        };
        if site.has_new_details {
            write_details(tx, key, &site.details).await?;
            store.audit_site_in(tx, key, "site.details", "imported").await?;
        }

        let (machines, others) =
            remaining.split_at(remaining.partition_point(|machine| machine.site == index));
        remaining = others;
        for batch in machines.chunks(MACHINES_PER_BATCH) {
            begin_billing(store, tx, key, now).await?;
            write_machines(store, tx, key, batch, now).await?;
        }
    }
    Ok(())
}

async fn write_machines(
    store: &AdminStore,
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    machines: &[PlannedMachine],
    now: Millis,
) -> Result<(), AdminStoreError> {
    let mut lines = Vec::new();
    for machine in machines {
        let (site_key, id) = match machine.device.clone() {
            Some(device) => device,
            None => {
                let word = secret::random_word(10).map_err(AdminStoreError::Random)?;
                (site, format!("{MANUAL_ID_PREFIX}{word}"))
            }
        };
        lines.push(EquipmentLine::target(site_key, id, machine.serial.clone()));
    }

    let mut manual = Vec::new();
    let mut edits = Vec::new();
    let mut meters = Vec::new();
    for (machine, line) in machines.iter().zip(&lines) {
        if machine.device.is_none() || machine.title.is_some() {
            manual.push((line, machine.title.as_deref()));
        }
        edits.push((line, machine.edit.clone()));

        let Some(meter) = machine.meter else { continue };
        meters.push((meter, line));
        if machine.device.is_some() {
            clear_opening(tx, line.site_key, &line.device).await?;
        }
    }

    put_imported_devices(tx, &manual).await?;
    write_edits(store, tx, &edits, "equipment.import").await?;
    put_openings(store, tx, &meters, now).await?;

    let into = "imported_machines (site, serial_key, serial, address)";
    let on_conflict = "ON CONFLICT (site, serial_key) DO UPDATE SET address = coalesce(excluded.address, imported_machines.address)";
    insert_all(tx, into, on_conflict, machines, |insert, machine| {
        insert
            .bind(site)
            .bind(serial_key(&machine.serial))
            .bind(machine.serial.clone())
            .bind(machine.address.map(|address| address.to_string()))
    })
    .await?;

    let mut detail = counted(&(machines.len() as u64), "machine");
    for (meter, line) in meters.iter().take(MAX_AUDITED_METERS) {
        detail = format!("{detail}; {}: opening meter {meter}", line.serial.as_deref().unwrap_or_default());
    }
    store.audit_site_in(tx, site, "machine.import", &detail).await
}
