//! The page that lists low supplies.

use std::sync::Arc;

use askama::Template;
use axum::Router;
use axum::extract::State;
use quire_cluster::clock;
use quire_proto::id::Millis;
use quire_proto::reading::{Supply, SupplyState};
use quire_web::columns::{Column, NETWORK_LABELS};
use quire_web::list::{ListAddress, ListTable, SortKey, TableColumn, csv_response};
use quire_web::routing::get;
use quire_web::{JsonRow, search};
use serde_json::{Value, json};

use super::device_list::{FilterChoice, apply_filters, sort_key};
use super::{ListQuery, PageHeader, PageResult, render_page};
use crate::console::ConsoleState;
use crate::console::device_index::DeviceSummary;

/// The default level in percent up to which a supply is listed, whatever state its device reports.
const DEFAULT_LEVEL: u8 = 10;

const LEVELS: [(&str, &str); 4] =
    [("", "10 % or less"), ("20", "20 % or less"), ("30", "30 % or less"), ("50", "50 % or less")];

const COLUMNS: &[TableColumn] = &[
    ("supply", "Supply", ""),
    ("level", "Left", ""),
    ("model", "Device", ""),
    ("address", "Address", "extra"),
    ("location", "Location", "extra"),
    ("read", "Last read", "extra"),
];

const CSV_COLUMNS: [Column; 12] = [
    ("SUPPLY", "supply.name"),
    ("KIND", "supply.kind"),
    ("COLOR", "supply.color"),
    ("PERCENT", "supply.percent"),
    ("STATE", "supply.state"),
    ("DEVICE", "id"),
    ("VENDOR", "vendor"),
    ("MODEL", "model"),
    ("SERIAL", "serial"),
    ("ADDRESS", "address"),
    ("LOCATION", "location"),
    ("METERED", "metered_at"),
];

pub(super) fn routes() -> Router<Arc<ConsoleState>> {
    Router::new().route("/supplies", get(list))
}

/// One supply of a device.
struct LowSupply {
    device: Arc<DeviceSummary>,
    /// The index into the supplies of the device's reading.
    position: usize,
}

impl LowSupply {
    fn supply(&self) -> &Supply {
        &self.device.reading.supplies[self.position]
    }

    /// Returns the level to sort by. For a supply without one, it is derived from the reported state.
    fn level(&self) -> u8 {
        let by_state = if self.supply().state == SupplyState::Empty { 0 } else { DEFAULT_LEVEL };
        self.supply().percent.unwrap_or(by_state)
    }

    fn to_json(&self) -> Value {
        let device = &self.device;
        let facts = &device.reading.facts;

        json!({
            "supply": self.supply(),
            "id": device.id,
            "vendor": facts.vendor,
            "model": facts.model,
            "serial": facts.serial,
            "address": device.ip,
            "location": facts.location,
            "metered_at": (device.metered_at_ms > 0).then(|| Millis(device.metered_at_ms).rfc3339()),
            "network": device.network.network,
            "network_name": device.network.name,
            "network_location": device.network.location,
        })
    }
}

/// Returns the supplies that are reported as low or are at most at the chosen level, the emptiest first.
fn low_supplies(devices: &[Arc<DeviceSummary>], address: &ListAddress) -> Vec<LowSupply> {
    let level = address.value("level").parse().unwrap_or(DEFAULT_LEVEL);
    let is_low = |supply: &Supply| {
        matches!(supply.state, SupplyState::Low | SupplyState::Empty)
            || supply.percent.is_some_and(|left| left <= level)
    };
    let terms = search::terms(address.value("q"));

    let mut rows = Vec::new();
    for device in devices {
        let supplies = &device.reading.supplies;
        // A term that occurs in the name of one of the device's supplies filters those. Any other term filters devices.
        let name_contains = |supply: &Supply, term: &str| search::contains(&supply.name.to_lowercase(), term);
        let matches = |supply: &Supply, term: &str| {
            if supplies.iter().any(|other| name_contains(other, term)) {
                name_contains(supply, term)
            } else {
                search::contains(device.search_text(), term)
            }
        };

        for (position, supply) in supplies.iter().enumerate() {
            if is_low(supply) && terms.iter().all(|term| matches(supply, term)) {
                rows.push(LowSupply { device: Arc::clone(device), position });
            }
        }
    }

    rows.sort_by_cached_key(LowSupply::level);
    rows
}

#[derive(Template)]
#[template(path = "supplies.html")]
struct SuppliesPage {
    head: PageHeader,
    now: Millis,
    table: ListTable<LowSupply>,
    /// The rows of this page, each with its supply.
    rows: Vec<(JsonRow, JsonRow)>,
    choices: Vec<FilterChoice>,
}

async fn list(
    State(state): State<Arc<ConsoleState>>,
    head: PageHeader,
    ListQuery(address): ListQuery,
) -> PageResult {
    state.devices.with_active(&state.cluster, |_, devices| respond(devices, head, address)).await
}

fn respond(mut devices: Vec<Arc<DeviceSummary>>, head: PageHeader, address: ListAddress) -> PageResult {
    let choices = apply_filters(&mut devices, &address);
    let key = |row: &LowSupply, column: &str| match column {
        "supply" => SortKey::text(&row.supply().name),
        "level" => SortKey::Number(row.level().into()),
        _ => sort_key(&row.device, column),
    };
    let table = ListTable::sorted(low_supplies(&devices, &address), address, COLUMNS, key);

    if table.address.is_csv() {
        let columns = [&CSV_COLUMNS[..], &NETWORK_LABELS].concat();
        return Ok(csv_response(
            "low-supplies",
            &columns,
            table.into_rows().into_iter().map(|row| Ok(row.to_json())),
        ));
    }

    let rows = table.rows().iter().map(|row| (JsonRow(row.to_json()), JsonRow::of(row.supply()))).collect();
    Ok(render_page(&SuppliesPage { head, now: clock::now(), table, rows, choices }))
}

#[cfg(test)]
mod tests {
    use quire_proto::reading::{Reading, SupplyKind};
    use quire_proto::store::DeviceRow;

    use super::*;
    use crate::console::device_index::tests::summary;

    #[test]
    fn low_supplies_page_lists_a_supply_if_its_level_or_its_reported_state_is_low() {
        let levels = [
            ("Black", Some(25), SupplyState::Low),
            ("Cyan", Some(4), SupplyState::Ok),
            ("Magenta", Some(15), SupplyState::Ok),
            ("Yellow", None, SupplyState::Empty),
            ("Drum", None, SupplyState::Unknown),
        ];
        let supply = |(index, (name, percent, state)): (u32, (&str, Option<u8>, SupplyState))| Supply {
            index,
            name: name.into(),
            kind: SupplyKind::Toner,
            color: None,
            level: percent.map(u64::from),
            max: percent.map(|_| 100),
            unit: None,
            percent,
            state,
        };
        let reading = Reading { supplies: (1..).zip(levels).map(supply).collect(), ..Reading::default() };
        let devices = [summary(DeviceRow::default(), &reading, "Shop")];
        let listed = |query: &str| {
            let address = ListAddress::of(&format!("/supplies?{query}").parse().unwrap()).unwrap();
            Vec::from_iter(low_supplies(&devices, &address).iter().map(|row| row.supply().name.to_string()))
        };

        assert_eq!(listed(""), ["Yellow", "Cyan", "Black"]);
        assert_eq!(listed("level=20"), ["Yellow", "Cyan", "Magenta", "Black"]);
        assert_eq!(listed("q=shop+cyan"), ["Cyan"]);
    }
}
