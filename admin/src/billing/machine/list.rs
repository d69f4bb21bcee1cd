//! The list of machines, and the placements of one. Both have only the sites in the caller's scope.

use quire_proto::id::Millis;
use serde::Serialize;
use utoipa::ToSchema;

use crate::billing::machine::placement::SourceRole;
use crate::billing::machine::refresh::try_refresh_machines;
use crate::billing::usage::device_title;
use crate::database::{AdminStoreError, uint};
use crate::model::{SiteKey, format_time, tally};
use crate::store::sold_sites::SaleCutoff;
use crate::store::{AdminStore, ListScope};

/// A machine where it stands now.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct MachineLine {
    /// It stays the same when the machine moves or its collector is replaced.
    pub id: String,
    /// Make and model.
    pub title: String,
    pub serial: Option<String>,
    pub equipment_id: Option<String>,
    pub customer: String,
    pub site: String,
    pub managed: bool,
    /// The id of the reported or manual device by whose meters it is billed.
    pub device: String,
}

/// The machines of a list, by site and serial number. Those of archived customers are left out.
pub async fn machines(scope: &ListScope) -> Result<Vec<MachineLine>, AdminStoreError> {
    type Text = Option<String>;
    type Row = (String, Text, Text, Text, Text, String, String, i64, String);

    try_refresh_machines(&scope.store).await;

    let conditions = scope.conditions("m.site", "coalesce(e.managed, 1)");
    let sql = scope.store.scoped(format!(
        "SELECT m.machine, d.vendor, coalesce(d.model, a.model), coalesce(d.serial, a.serial), e.equipment_id, c.name, s.name,
                coalesce(e.managed, 1), m.device
         FROM machine_sources m JOIN sites s ON s.key = m.site JOIN customers c ON c.key = s.customer
         LEFT JOIN devices d ON d.site = m.site AND d.id = m.device
         LEFT JOIN manual_devices a ON a.site = m.site AND a.id = m.device
         LEFT JOIN equipment e ON e.site = m.site AND e.device = m.device
         WHERE m.role = 0 AND c.archived_ms IS NULL AND (d.id IS NOT NULL OR a.retired_at_ms = 0) AND {}
         ORDER BY s.folded, 4, m.key",
        conditions.sql()
    ));
    let rows: Vec<Row> = conditions.query(sql).fetch_all(&scope.store.read).await?;

    let line = |(id, vendor, model, serial, equipment_id, customer, site, managed, device): Row| {
        let title = device_title(vendor.as_deref(), model.as_deref(), serial.as_ref().unwrap_or(&device));
        MachineLine { id, title, serial, equipment_id, customer, site, managed: managed == 1, device }
    };
    Ok(rows.into_iter().map(line).collect())
}

/// Looks up those of `ids` that are devices in scope. Returns each id with the serial number, or else the model.
pub async fn device_names(
    store: &AdminStore,
    ids: &[&str],
) -> Result<Vec<(String, String)>, AdminStoreError> {
    if ids.is_empty() {
        return Ok(Vec::new());
    }

    let mut conditions = crate::database::SqlConditions::new(store.kind);
    let ids: Vec<String> = ids.iter().map(|id| conditions.bind(*id)).collect();
    let wanted = format!("site IN (SELECT key FROM sites) AND id IN ({})", ids.join(", "));
    let sql = store.scoped(format!(
        "SELECT id, coalesce(serial, model, address) FROM devices WHERE {wanted}
         UNION ALL SELECT id, serial FROM manual_devices WHERE {wanted}"
    ));
    Ok(conditions.query(sql).persistent(false).fetch_all(&store.read).await?)
}

/// The ids of up to 10 devices in scope with this serial number.
pub async fn devices_with_serial(store: &AdminStore, serial: &str) -> Result<Vec<String>, AdminStoreError> {
    let sql = store.scoped(
        "SELECT id FROM device_list WHERE site IN (SELECT key FROM sites) AND serial = $1
         UNION SELECT id FROM manual_devices WHERE site IN (SELECT key FROM sites) AND folded = $1 LIMIT 10",
    );
    Ok(sqlx::query_scalar(sql).bind(crate::database::fold_case(serial)).fetch_all(&store.read).await?)
}

/// A source of a machine, at a site in scope.
#[derive(Debug, sqlx::FromRow)]
pub struct SourceLine {
    pub site_key: SiteKey,
    pub site: String,
    pub customer: String,
    pub device: String,
    pub equipment_id: Option<String>,
    pub managed: i64,
    pub billing_meters: Option<i64>,
    key: i64,
    role: i64,
    first_ms: Option<i64>,
}

impl SourceLine {
    pub fn is_holder(&self) -> bool {
        self.role == SourceRole::Holder as i64
    }
}

/// The sources of a device's machine, the oldest first.
pub async fn machine_sources(
    store: &AdminStore,
    site: SiteKey,
    device: &str,
) -> Result<Vec<SourceLine>, sqlx::Error> {
    try_refresh_machines(store).await;
    let rows = sqlx::query_as(store.scoped(
        "SELECT m.key, m.role, m.site AS site_key, s.name AS site, c.name AS customer, m.device, e.equipment_id,
                coalesce(e.managed, 1) AS managed, r.billing_meters,
                coalesce((SELECT first_seen_ms FROM device_list l WHERE l.site = m.site AND l.id = m.device),
                         (SELECT min(at_ms) FROM typed_meters t WHERE t.site = m.site AND t.device = m.device)) AS first_ms
         FROM machine_sources m JOIN sites s ON s.key = m.site JOIN customers c ON c.key = s.customer
         LEFT JOIN equipment e ON e.site = m.site AND e.device = m.device
         LEFT JOIN machine_meters r ON r.machine = m.machine AND r.customer = c.key
         WHERE m.machine = (SELECT machine FROM machine_sources WHERE site = $1 AND device = $2) ORDER BY m.key",
    ));
    rows.bind(site).bind(device).fetch_all(&store.read).await
}

/// Something that changed where or whether a machine is billed.
#[derive(Debug)]
pub struct MachineEvent {
    pub at: String,
    pub site: String,
    pub customer: String,
    pub what: String,
    pub total: Option<u64>,
}

/// The placements and contract terms of these sources, latest first, without those from before a sale to the caller.
pub async fn machine_events(
    store: &AdminStore,
    sources: &[SourceLine],
) -> Result<Vec<MachineEvent>, sqlx::Error> {
    let mut events = Vec::new();
    for source in sources {
        let hidden_until = store.hidden_until(source.site_key, SaleCutoff::Handover).await?;
        let mut add = |at_ms: i64, what: &str, total| {
            if Some(Millis(uint(at_ms))) <= hidden_until {
                return;
            }
            events.push(MachineEvent {
                at: format_time(at_ms),
                site: source.site.clone(),
                customer: source.customer.clone(),
                what: what.to_owned(),
                total,
            });
        };

        let rows = sqlx::query_as(
            "SELECT role, CASE WHEN role = 1 THEN previous ELSE meter END FROM placements WHERE source = $1 ORDER BY from_ms",
        );
        let rows: Vec<(i64, Vec<u8>)> = rows.bind(source.key).fetch_all(&store.read).await?;
        // A source held the machine from the start if it has no placement, or if its first one is a departure.
        if let Some(first_ms) = source.first_ms
            && rows.first().is_none_or(|(role, _)| *role == SourceRole::Former as i64)
        {
            add(first_ms, "First seen", None);
        }
        for (role, meter) in rows {
            let what = match role {
                0 => "First meter of this placement",
                1 => "Last meter of this placement",
                _ => "Also read here, and not billed here",
            };
            let meter = tally::decode(&meter);
            add(meter.at_ms.cast_signed(), what, tally::lifetime_totals(&meter).total);
        }

        let terms = sqlx::query_as::<_, (i64, i64, String, Option<i64>)>(
            "SELECT t.from_ms, t.state, t.note, m.total FROM contract_terms t
             LEFT JOIN typed_meters m ON m.site = t.site AND m.device = t.device AND m.at_ms = t.from_ms
             WHERE t.site = $1 AND t.device = $2 AND t.from_ms > 0",
        );
        let terms = terms.bind(source.site_key).bind(&source.device).fetch_all(&store.read).await?;
        for (from_ms, state, note, total) in terms {
            let what = match state {
                _ if !note.is_empty() => note.as_str(),
                0 => "Not managed",
                1 => "Managed",
                _ => "Removed",
            };
            add(from_ms, what, total.map(i64::cast_unsigned));
        }
    }

    events.sort_by(|one, other| other.at.cmp(&one.at));
    Ok(events)
}
