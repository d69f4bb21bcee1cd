//! What the dealer records about a device: whether it is managed, and its equipment ID in the accounting system.
//!
//! This file lists and changes these records. `terms` records from when to when a device is managed.
//!
//! Invariant: a device without a row in `equipment` is managed and has no equipment ID.

pub mod duplicates;
pub(crate) mod terms;

use std::collections::{BTreeMap, BTreeSet};

use quire_proto::input::normalize_name;
use serde::Serialize;
use sqlx::{Any, AnyConnection, Transaction};
use utoipa::ToSchema;

use crate::clock;
use crate::database::{AdminStoreError, fold_case, insert_all, uint};
use crate::equipment::terms::{ContractState, NewTerm, put_site_term};
use crate::list::{ListPage, limit_sql};
use crate::model::{ActionError, CustomerKey, SiteKey};
use crate::store::machine_sources::{CopiedRecord, mark_copied};
use crate::store::sites::{CURRENT_SITES_SQL, lock_site};
use crate::store::{AdminStore, ListScope};

/// Length limit of an equipment ID.
const MAX_ID_CHARS: usize = 64;

/// An audit entry names at most this many devices of a site, and only counts the others.
const AUDITED_DEVICES: usize = 20;

/// A device with the dealer's record of it.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct EquipmentLine {
    /// The site's name.
    pub site: String,
    /// The device's id.
    pub device: String,
    /// As the device reports it.
    pub serial: Option<String>,
    /// As the device reports it.
    pub model: Option<String>,
    /// Whether the dealer bills and supplies it.
    pub managed: bool,
    /// Its number in the dealer's accounting system.
    pub equipment_id: Option<String>,
    #[serde(skip)]
    pub site_key: SiteKey,
    /// True if it left the reports, or its machine went to another site.
    #[serde(skip)]
    pub(crate) is_expired: bool,
    /// It is managed only by default: no user or import has set its managed flag.
    #[serde(skip)]
    pub(crate) is_default: bool,
}

impl EquipmentLine {
    /// A minimal line that only identifies a device, for [`write_edits`].
    pub(crate) fn target(site_key: SiteKey, device: String, serial: String) -> Self {
        EquipmentLine {
            site: String::new(),
            device,
            serial: Some(serial),
            model: None,
            managed: true,
            equipment_id: None,
            site_key,
            is_expired: false,
            is_default: false,
        }
    }
}

/// Which devices to list.
#[derive(Clone, Debug, Default)]
pub struct EquipmentQuery {
    /// A device's id.
    pub device: Option<String>,

    /// The site key and the id of the last device on the previous page.
    pub after: Option<(SiteKey, String)>,
    /// All devices if `None`.
    pub limit: Option<u32>,
}

/// New values for a device. `None` keeps a value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EquipmentEdit {
    pub managed: Option<bool>,
    /// An empty text removes the equipment ID.
    pub equipment_id: Option<String>,
}

impl EquipmentEdit {
    /// The same edit without the values that `line` has already. A flag that confirms the default stays, because it answers
    /// whether the printer is the dealer's.
    pub(crate) fn differences(&self, line: &EquipmentLine) -> EquipmentEdit {
        let stored = line.equipment_id.as_deref().unwrap_or_default();
        EquipmentEdit {
            managed: self.managed.filter(|managed| *managed != line.managed || line.is_default),
            equipment_id: self.equipment_id.clone().filter(|id| id != stored),
        }
    }

    fn is_empty(&self) -> bool {
        *self == EquipmentEdit::default()
    }

    /// The edit in the words of the audit log.
    fn describe(&self, line: &EquipmentLine) -> String {
        let managed =
            self.managed.map(|is_managed| if is_managed { "managed" } else { "not managed" }.to_owned());
        let was = line.equipment_id.as_ref().map(|id| format!(" (was {id})")).unwrap_or_default();
        let id = self.equipment_id.as_deref().map(|id| match id {
            "" => format!("no equipment ID{was}"),
            id => format!("equipment ID {id}{was}"),
        });

        let values: Vec<String> = managed.into_iter().chain(id).collect();
        format!("{}: {}", line.serial.as_ref().unwrap_or(&line.device), values.join(", "))
    }
}

/// Normalises an equipment ID that a user typed, and checks its length and characters.
pub(crate) fn checked_id(typed: &str) -> Result<String, String> {
    let id = normalize_name(typed);
    if id.chars().count() > MAX_ID_CHARS || id.contains(char::is_control) {
        return Err(format!("an equipment ID is one line of at most {MAX_ID_CHARS} characters"));
    }
    Ok(id)
}

/// Lists the devices in scope, sorted by site and id. It includes those that left the reports and those that were
/// added for manually entered meters.
pub async fn equipment(
    scope: &ListScope,
    query: &EquipmentQuery,
) -> Result<Vec<EquipmentLine>, AdminStoreError> {
    type Row = (SiteKey, String, String, Option<String>, Option<String>, i64, i64, Option<String>, i64);

    let mut conditions = scope.conditions("d.site", "coalesce(e.managed, 1)");
    conditions.and_if("d.id = ?", query.device.as_deref());
    if let Some((site, id)) = &query.after {
        let site = conditions.bind(*site);
        let id = conditions.bind(id.as_str());
        conditions.and(format!("(d.site, d.id) > ({site}, {id})"));
    }
    let page = limit_sql(query.limit.map_or(ListPage::ALL, ListPage::first), &mut conditions);

    let rows: Vec<Row> = conditions.query(scope.store.scoped(format!(
        "SELECT d.site, s.name, d.id, d.serial, d.model, d.expired_at_ms + (SELECT count(*) FROM machine_sources m
                    WHERE m.site = d.site AND m.device = d.id AND m.role = 1), coalesce(e.managed, 1), e.equipment_id,
                (SELECT count(*) FROM contract_terms t WHERE t.site = d.site AND t.device = d.id) + coalesce(e.flagged_ms, 0)
         FROM (SELECT site, id, serial, model, expired_at_ms FROM devices WHERE replaced_at_ms = 0 OR NOT EXISTS
                   (SELECT 1 FROM machine_sources m WHERE m.site = devices.site AND m.device = devices.id AND m.role = 1)
               UNION ALL SELECT site, id, serial, model, retired_at_ms FROM manual_devices) d
         JOIN sites s ON s.key = d.site
         LEFT JOIN equipment e ON e.site = d.site AND e.device = d.id
         WHERE {} AND {CURRENT_SITES_SQL} ORDER BY d.site, d.id {page}", conditions.sql()))).fetch_all(&scope.store.read)
    .await?;

    let line = |(site_key, site, device, serial, model, expired_ms, managed, equipment_id, flagged): Row| {
        let managed = managed != 0;
        let is_expired = expired_ms != 0;
        let is_default = managed && flagged == 0;
        EquipmentLine { site, device, serial, model, managed, equipment_id, site_key, is_expired, is_default }
    };
    Ok(rows.into_iter().map(line).collect())
}

/// One device in scope, by its site's name and its id.
///
/// # Errors
/// [`ActionError::NotFound`] if there is none.
pub async fn equipment_of(
    store: &AdminStore,
    site: &str,
    device: &str,
) -> Result<EquipmentLine, ActionError> {
    let query = EquipmentQuery { device: Some(device.to_owned()), ..EquipmentQuery::default() };
    let found = equipment(&ListScope::new(store, Some(site)), &query).await?;
    let missing = || format!("the site `{site}` has no device with the id `{device}`");
    found.into_iter().next().ok_or_else(|| ActionError::NotFound(missing()))
}

/// Applies one edit to devices, each given as its site's name and its id. Changes all of them or none, and
/// returns them with their new values.
///
/// # Errors
/// [`ActionError`] for an unknown device or an invalid edit.
pub async fn set_equipment(
    store: &AdminStore,
    devices: &[(String, String)],
    edit: &EquipmentEdit,
) -> Result<Vec<EquipmentLine>, ActionError> {
    let (lines, edit) = checked_edit(store, devices, edit).await?;
    let edits: Vec<_> = lines.iter().map(|line| (line, edit.differences(line))).collect();
    write_equipment(store, &edits, "equipment.set").await?;

    let (updated_lines, _) = checked_edit(store, devices, &edit).await?;
    Ok(updated_lines)
}

/// Looks up the devices of an edit, and validates the edit. Returns the devices and the normalised edit.
pub(crate) async fn checked_edit(
    store: &AdminStore,
    devices: &[(String, String)],
    edit: &EquipmentEdit,
) -> Result<(Vec<EquipmentLine>, EquipmentEdit), ActionError> {
    let mut found = BTreeMap::new();
    for (site, device) in devices {
        let line = equipment_of(store, site, device).await?;
        found.insert((line.site_key, line.device.clone()), line);
    }
    let lines: Vec<EquipmentLine> = found.into_values().collect();

    let id = edit
        .equipment_id
        .as_deref()
        .map(checked_id)
        .transpose()
        .map_err(|why| ActionError::invalid_field("equipment_id", why))?;
    if lines.len() > 1 && id.as_ref().is_some_and(|id| !id.is_empty()) {
        return Err(ActionError::invalid("an equipment ID is for one device: name only one"));
    }
    Ok((lines, EquipmentEdit { managed: edit.managed, equipment_id: id }))
}

/// [`write_edits`] in a transaction of its own.
pub(crate) async fn write_equipment(
    store: &AdminStore,
    edits: &[(&EquipmentLine, EquipmentEdit)],
    action: &str,
) -> Result<(), AdminStoreError> {
    let mut tx = store.begin().await?;
    write_edits(store, &mut tx, edits, action).await?;
    tx.commit().await?;
    store.notify_changed();
    Ok(())
}

/// Writes one edit for each of several devices, with one audit entry for each site. A managed flag applies to the
/// whole open billing period.
pub(crate) async fn write_edits(
    store: &AdminStore,
    tx: &mut Transaction<'_, Any>,
    edits: &[(&EquipmentLine, EquipmentEdit)],
    action: &str,
) -> Result<(), AdminStoreError> {
    let mut sites: BTreeMap<SiteKey, Vec<&(&EquipmentLine, EquipmentEdit)>> = BTreeMap::new();
    for edit in edits.iter().filter(|(_, edit)| !edit.is_empty()) {
        sites.entry(edit.0.site_key).or_default().push(edit);
    }

    for (site, edits) in sites {
        lock_site(tx, site).await?;
        edit_machines(tx, site, &edits).await?;
        upsert(tx, site, &edits).await?;

        let mut detail: Vec<String> =
            edits.iter().take(AUDITED_DEVICES).map(|(line, edit)| edit.describe(line)).collect();
        if edits.len() > AUDITED_DEVICES {
            detail.insert(0, format!("{} devices, of which the first {AUDITED_DEVICES}", edits.len()));
        }
        store.audit_site_in(tx, site, action, &detail.join("; ")).await?;
    }
    Ok(())
}

/// Handles the devices that have a history (contract terms or placements), and all devices of a site that was sold.
/// Their managed flag is stored as a dated term, and their equipment ID is shared with the customer's other devices
/// that are the same machine.
async fn edit_machines(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    edits: &[&(&EquipmentLine, EquipmentEdit)],
) -> Result<(), AdminStoreError> {
    let period_start = sqlx::query_as(
        "SELECT coalesce(ended_ms, 0), (SELECT max(until_ms) FROM site_moves WHERE site = $1)
         FROM sites WHERE key = $1",
    );
    let (ended_ms, moved_ms): (i64, Option<i64>) = period_start.bind(site).fetch_one(&mut **tx).await?;
    let with_history = sqlx::query_scalar(
        "SELECT device FROM contract_terms WHERE site = $1 UNION SELECT device FROM machine_sources WHERE site = $1 AND placed_ms > 0",
    );
    let with_history: BTreeSet<String> =
        with_history.bind(site).fetch_all(&mut **tx).await?.into_iter().collect();

    for (line, edit) in edits.iter().copied() {
        if moved_ms.is_none() && !with_history.contains(&line.device) {
            continue;
        }

        if let Some(managed) = edit.managed {
            let term = NewTerm {
                from_ms: uint(moved_ms.unwrap_or(0).max(ended_ms)),
                state: ContractState::of(managed.into()),
                note: "",
            };
            put_site_term(tx, site, &line.device, term).await?;
        }

        let Some(id) = &edit.equipment_id else { continue };
        let share = sqlx::query(
            "INSERT INTO equipment (site, device, equipment_id, search)
             SELECT o.site, o.device, nullif($3, ''), $4 FROM machine_sources m JOIN machine_sources o ON o.machine = m.machine
             JOIN sites s ON s.key = m.site JOIN sites t ON t.key = o.site AND t.customer = s.customer
             WHERE m.site = $1 AND m.device = $2
             ON CONFLICT (site, device) DO UPDATE SET equipment_id = excluded.equipment_id, search = excluded.search",
        );
        share.bind(site).bind(&line.device).bind(id).bind(fold_case(id)).execute(&mut **tx).await?;
        mark_copied(tx, site, &line.device, CopiedRecord::EquipmentId, false).await?;
    }
    Ok(())
}

/// Writes each value on its own, so that an edit never overwrites a value that it does not name.
async fn upsert(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    edits: &[&(&EquipmentLine, EquipmentEdit)],
) -> Result<(), sqlx::Error> {
    let flags: Vec<_> = edits.iter().filter_map(|(line, edit)| Some((&line.device, edit.managed?))).collect();
    let into = "equipment (site, device, managed, flagged_ms)";
    let on_conflict = "ON CONFLICT (site, device) DO UPDATE SET managed = excluded.managed, flagged_ms = excluded.flagged_ms";
    let now_ms = clock::now().0.cast_signed();
    insert_all(tx, into, on_conflict, &flags, |insert, (device, managed)| {
        insert.bind(site).bind(*device).bind(i64::from(*managed)).bind(now_ms)
    })
    .await?;

    let ids = edits
        .iter()
        .filter_map(|(line, edit)| Some((site, line.device.as_str(), edit.equipment_id.as_deref()?)));
    put_ids(tx, &ids.collect::<Vec<_>>()).await
}

/// Sets equipment IDs, given as `(site key, device id, equipment ID)`. An empty equipment ID removes the stored one.
pub(crate) async fn put_ids(
    db: &mut AnyConnection,
    ids: &[(SiteKey, &str, &str)],
) -> Result<(), sqlx::Error> {
    let into = "equipment (site, device, equipment_id, search)";
    let on_conflict = "ON CONFLICT (site, device) DO UPDATE SET equipment_id = excluded.equipment_id, search = excluded.search";
    insert_all(db, into, on_conflict, ids, |insert, &(site, device, id)| {
        insert.bind(site).bind(device).bind(Some(id).filter(|id| !id.is_empty())).bind(fold_case(id))
    })
    .await
}

/// Copies the equipment ID of `from` to `to`, unless `to` has one. Both are `(site key, device id)`. Returns whether
/// it copied.
pub(crate) async fn copy_id(
    db: &mut AnyConnection,
    from: (SiteKey, &str),
    to: (SiteKey, &str),
) -> Result<bool, sqlx::Error> {
    let copy = sqlx::query(
        "INSERT INTO equipment (site, device, equipment_id, search)
         SELECT $1, $2, equipment_id, search FROM equipment WHERE site = $3 AND device = $4 AND equipment_id IS NOT NULL
         ON CONFLICT (site, device) DO UPDATE SET equipment_id = excluded.equipment_id, search = excluded.search
         WHERE equipment.equipment_id IS NULL",
    );
    Ok(copy.bind(to.0).bind(to.1).bind(from.0).bind(from.1).execute(db).await?.rows_affected() > 0)
}

/// Moves the equipment IDs of a site that is being sold into the seller's records, and clears them at the site.
pub(crate) async fn leave_ids_with_seller(
    db: &mut AnyConnection,
    site: SiteKey,
    seller: CustomerKey,
) -> Result<(), sqlx::Error> {
    let keep = sqlx::query(
        "INSERT INTO former_equipment_ids (site, customer, device, equipment_id, search)
         SELECT site, $2, device, equipment_id, search FROM equipment WHERE site = $1 AND equipment_id IS NOT NULL
         ON CONFLICT (site, customer, device) DO UPDATE SET equipment_id = excluded.equipment_id, search = excluded.search",
    );
    keep.bind(site).bind(seller).execute(&mut *db).await?;

    let clear = sqlx::query(
        "UPDATE equipment SET equipment_id = NULL, search = '' WHERE site = $1 AND equipment_id IS NOT NULL",
    );
    clear.bind(site).execute(db).await.map(drop)
}

/// Restores the equipment IDs that a customer had at a site, when the customer gets the site back.
pub(crate) async fn return_ids(
    db: &mut AnyConnection,
    site: SiteKey,
    customer: CustomerKey,
) -> Result<(), sqlx::Error> {
    for statement in [
        "INSERT INTO equipment (site, device, equipment_id, search)
         SELECT site, device, equipment_id, search FROM former_equipment_ids WHERE site = $1 AND customer = $2
         ON CONFLICT (site, device) DO UPDATE SET equipment_id = excluded.equipment_id, search = excluded.search",
        "DELETE FROM former_equipment_ids WHERE site = $1 AND customer = $2",
    ] {
        sqlx::query(statement).bind(site).bind(customer).execute(&mut *db).await?;
    }
    Ok(())
}

/// The facts about one device that decide whose contract applies after a merge.
#[derive(sqlx::FromRow)]
struct MergedContract {
    /// `None` if the device has no row in `equipment`.
    managed: Option<i64>,
    flagged_ms: Option<i64>,
    /// 1 if any of the device's lines on the last bill was managed, 0 if none was.
    billed: Option<i64>,
}

impl MergedContract {
    async fn load(db: &mut AnyConnection, site: SiteKey, device: &str) -> Result<Self, sqlx::Error> {
        let row = sqlx::query_as(
            "SELECT e.managed, e.flagged_ms, (SELECT CAST(max(CASE WHEN coalesce(b.managed, 1) = 1 THEN 1 ELSE 0 END) AS BIGINT) FROM bills b
                 WHERE b.until_ms = s.ended_ms AND b.site = $1 AND b.device = $2) AS billed
             FROM sites s LEFT JOIN equipment e ON e.site = s.key AND e.device = $2 WHERE s.key = $1",
        );
        row.bind(site).bind(device).fetch_one(db).await
    }

    fn is_managed(&self) -> bool {
        self.managed != Some(0)
    }

    /// Whether this device's contract wins a merge, because it is managed and `other` is a duplicate that a user took
    /// off the bills. That requires that this device was billed, or was already known when the user did so. Otherwise
    /// it is just one more entry of a machine that is not managed.
    fn prevails(&self, first_seen_ms: Option<i64>, other: &Self) -> bool {
        let was_known = first_seen_ms.is_some_and(|first_ms| Some(first_ms) <= other.flagged_ms);
        self.is_managed() && !other.is_managed() && (self.billed == Some(1) || was_known)
    }
}

/// Updates the dealer's records after readings moved from the device `from` to the device `to`, each given with the
/// time of its first reading. Call it after the row of `from` in `devices` is rebuilt, and before that of `to` is.
///
/// In a merge, `to` keeps its own values and takes those that it lacks, unless one contract prevails (see
/// [`MergedContract::prevails`]). The row of `from` stays, for an undo.
///
/// In a split, a new device is unmanaged if `from` is, and an equipment ID that both have stays with `to` alone.
pub(crate) async fn follow_readings(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    from: &str,
    from_seen: Option<i64>,
    to: &str,
    to_seen: Option<i64>,
) -> Result<(), sqlx::Error> {
    let from_row = sqlx::query("SELECT 1 FROM devices WHERE site = $1 AND id = $2").bind(site).bind(from);
    let is_split = from_row.fetch_optional(&mut **tx).await?.is_some();
    if is_split {
        return follow_split(tx, site, from, to).await;
    }

    let gone = MergedContract::load(tx, site, from).await?;
    let kept = MergedContract::load(tx, site, to).await?;
    let kept_has_no_contract = kept.managed.is_none() && kept.billed.is_none();
    let inherits = kept_has_no_contract && gone.managed.is_some() && !kept.prevails(to_seen, &gone);
    if inherits || gone.prevails(from_seen, &kept) {
        let flag = sqlx::query(
            "INSERT INTO equipment (site, device, managed, flagged_ms) VALUES ($1, $2, $3, $4)
             ON CONFLICT (site, device) DO UPDATE SET managed = excluded.managed, flagged_ms = excluded.flagged_ms",
        );
        flag.bind(site)
            .bind(to)
            .bind(i64::from(gone.is_managed()))
            .bind(gone.flagged_ms)
            .execute(&mut **tx)
            .await?;
        terms::replace_terms(tx, site, from, to).await?;
    }

    copy_id(tx, (site, from), (site, to)).await.map(drop)
}

async fn follow_split(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    from: &str,
    to: &str,
) -> Result<(), sqlx::Error> {
    for statement in [
        "INSERT INTO equipment (site, device, managed)
             SELECT site, $3, managed FROM equipment WHERE site = $1 AND device = $2 AND managed = 0
                 AND NOT EXISTS (SELECT 1 FROM devices WHERE site = $1 AND id = $3)
             ON CONFLICT (site, device) DO NOTHING",
        "UPDATE equipment SET equipment_id = NULL, search = '' WHERE site = $1 AND device = $2
                 AND equipment_id = (SELECT equipment_id FROM equipment WHERE site = $1 AND device = $3)",
    ] {
        sqlx::query(statement).bind(site).bind(from).bind(to).execute(&mut **tx).await?;
    }
    Ok(())
}
