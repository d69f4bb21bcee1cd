//! The list of searched networks on the Networks page: its search, its order and its download.
//!
//! Summing a network's sweeps is the costly part, so it is done only for the rows that are shown.

use axum::response::Response;
use ipnet::IpNet;
use quire_coordinator::discovery::networks::{self, SearchedNetwork};
use quire_coordinator::doubts::{Doubt, SiteCoverage};
use quire_coordinator::settings::{DiscoverySettings, NetworkLabel};
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{TableError, TableRead};
use quire_proto::store::UnitRow;
use quire_web::columns::Column;
use quire_web::list::{ListAddress, ListTable, SortKey, TableColumn, csv_response, filter_options};
use quire_web::sweep::why::searched_address;
use quire_web::{JsonRow, search};

use crate::console::objects::NetworkObject;

const COLUMNS: &[TableColumn] = &[
    ("network", "Network", ""),
    ("name", "Name", "extra"),
    ("devices", "Printers", "number extra"),
    ("swept", "State", ""),
];

const CSV_COLUMNS: [Column; 10] = [
    ("NETWORK", "network"),
    ("NAME", "name"),
    ("LOCATION", "location"),
    ("ZONE", "zone"),
    ("STATE", "state"),
    ("DEVICES", "devices"),
    ("SWEPT", "swept_at"),
    ("FOUND", "summary"),
    ("SEARCH WINDOW", "search_window.local"),
    ("RATE", "rate"),
];

/// A network with its label, if the settings name it.
pub(super) struct LabelledNetwork<'u> {
    network: SearchedNetwork<'u>,
    label: Option<&'u NetworkLabel>,
    doubt: Option<&'u Doubt>,
}

impl LabelledNetwork<'_> {
    fn location(&self) -> &str {
        self.label.map_or("", |label| &label.location)
    }

    fn prefixes(&self) -> impl Iterator<Item = IpNet> {
        self.network.units.iter().filter_map(|unit| unit.prefix.parse().ok())
    }

    fn search_text(&self) -> String {
        let description = self.label.map(NetworkLabel::description).unwrap_or_default();
        format!("{} {description}", self.network.label()).to_lowercase()
    }

    fn sort_key(&self, column: &str) -> SortKey {
        match column {
            "network" => SortKey::address(self.prefixes().next().map(|prefix| prefix.addr())),
            "name" => SortKey::text(self.label.map_or("", |label| &label.name)),
            "devices" => SortKey::Number(
                self.network.units.iter().map(|unit| i128::from(rows::active_devices_in(unit))).sum(),
            ),
            _ => SortKey::Number(self.network.swept_at_ms().into()),
        }
    }
}

/// The searched networks that match a request's filters, those with doubts first.
#[derive(Default)]
pub(super) struct SearchedList<'u> {
    pub(super) table: ListTable<LabelledNetwork<'u>>,
    /// The rows of this page.
    pub(super) shown: Vec<NetworkObject>,
    /// The options of the filter by location.
    pub(super) locations: Vec<(String, String)>,
    /// Whether any network is searched.
    pub(super) has_any: bool,
}

impl<'u> SearchedList<'u> {
    pub(super) fn new(
        tables: &impl TableRead,
        units: &'u [UnitRow],
        coverage: &'u SiteCoverage,
        discovery: &'u DiscoverySettings,
        address: ListAddress,
    ) -> Result<Self, TableError> {
        let verdicts = coverage.verdicts();
        let labels = discovery.labels.by_network();
        let labelled = |network: SearchedNetwork<'u>| {
            let label = labels.get(&(network.name.as_str(), network.zone)).copied();
            let doubt = verdicts.get(&(network.name.as_str(), network.zone)).copied();
            LabelledNetwork { network, label, doubt }
        };
        let mut rows = Vec::from_iter(networks::searched(units, discovery, &[]).into_iter().map(labelled));
        rows.sort_by_cached_key(|row| NetworkObject::rank(row.doubt));

        let location = address.value("location");
        let locations = filter_options(rows.iter().map(LabelledNetwork::location), location);
        rows.retain(|row| location.is_empty() || row.location() == location);

        let terms = search::terms(address.value("q"));
        match searched_address(address.value("q")) {
            Some(ip) => rows.retain(|row| row.prefixes().any(|prefix| prefix.contains(&ip))),
            None if terms.is_empty() => {}
            None => rows.retain(|row| search::matches(&row.search_text(), &terms)),
        }

        let table = ListTable::sorted(rows, address, COLUMNS, LabelledNetwork::sort_key);
        let rows = if table.address.is_csv() { table.all_rows() } else { table.rows() };
        let shown = rows
            .iter()
            .map(|row| NetworkObject::new(tables, &row.network, row.label, row.doubt, discovery))
            .collect::<Result<_, _>>()?;
        Ok(SearchedList { table, shown, locations, has_any: !units.is_empty() })
    }

    pub(super) fn download(self) -> Response {
        csv_response(
            "networks",
            &CSV_COLUMNS,
            self.shown.into_iter().map(|network| Ok(JsonRow::of(&network).0)),
        )
    }
}
