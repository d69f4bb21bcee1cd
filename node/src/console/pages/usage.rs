//! The usage page, which shows the printed pages by month and network.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use askama::Template;
use axum::Router;
use axum::extract::State;
use quire_cluster::Cluster;
use quire_coordinator::alert::monthly_mail;
use quire_coordinator::metering::monthly;
use quire_coordinator::settings::NetworkLabel;
use quire_coordinator::store::tables::TableError;
use quire_proto::store::MonthPages;
use quire_web::columns::{Column, NETWORK_LABELS};
use quire_web::list::{ListAddress, ListTable, SortKey, TableColumn, csv_response, filter_options};
use quire_web::routing::get;
use quire_web::search;
use serde_json::{Value, json};

use super::device_list::{FilterChoice, apply_filters};
use super::{ListQuery, PageHeader, PageResult, render_page};
use crate::console::ConsoleState;
use crate::console::device_index::DeviceSummary;

const COLUMNS: &[TableColumn] = &[
    ("month", "Month", ""),
    ("network", "Network", ""),
    ("location", "Location", "extra"),
    ("devices", "Printers", "number extra"),
    ("mono", "Monochrome", "number extra"),
    ("color", "Colour", "number extra"),
    ("total", "Pages", "number"),
];

const SUM_COLUMNS: [Column; 4] =
    [("DEVICES", "devices"), ("TOTAL", "total"), ("MONO", "mono"), ("COLOR", "color")];

pub(super) fn routes() -> Router<Arc<ConsoleState>> {
    Router::new().route("/usage", get(list))
}

/// The pages of some devices in one month.
#[derive(Clone, Copy, Default)]
struct MonthSum {
    /// 202612 for December 2026.
    month: u32,
    /// The devices that printed.
    devices: u64,
    total: u64,
    mono: u64,
    color: u64,
}

impl MonthSum {
    /// Returns the month in the form `2026-12`.
    fn name(&self) -> String {
        format!("{}-{:02}", self.month / 100, self.month % 100)
    }
}

/// Sums by month, newest first.
#[derive(Default)]
struct MonthSums(BTreeMap<Reverse<u32>, MonthSum>);

impl MonthSums {
    fn add(&mut self, pages: &MonthPages) {
        let sum = self.0.entry(Reverse(pages.month)).or_default();

        sum.month = pages.month;
        sum.devices += 1;
        sum.total = sum.total.saturating_add(pages.total);
        sum.mono = sum.mono.saturating_add(pages.mono);
        sum.color = sum.color.saturating_add(pages.color);
    }
}

/// The pages of one network in one month.
struct UsageRow {
    network: Arc<NetworkLabel>,
    sum: MonthSum,
}

impl UsageRow {
    fn sort_key(&self, column: &str) -> SortKey {
        match column {
            "month" => SortKey::Number(self.sum.month.into()),
            "network" => SortKey::text(self.network.title()),
            "location" => SortKey::text(&self.network.location),
            "devices" => SortKey::Number(self.sum.devices.into()),
            "mono" => SortKey::Number(self.sum.mono.into()),
            "color" => SortKey::Number(self.sum.color.into()),
            _ => SortKey::Number(self.sum.total.into()),
        }
    }

    fn to_json(&self) -> Value {
        json!({
            "month": self.sum.name(),
            "network": self.network.network,
            "network_name": self.network.name,
            "network_location": self.network.location,
            "devices": self.sum.devices,
            "total": self.sum.total,
            "mono": self.sum.mono,
            "color": self.sum.color,
        })
    }
}

/// Returns the totals by month, and the rows by month and network, the busiest network first.
fn sum_up(devices: &[Arc<DeviceSummary>]) -> (Vec<MonthSum>, Vec<UsageRow>) {
    let mut months = MonthSums::default();
    let mut networks: BTreeMap<&Arc<NetworkLabel>, MonthSums> = BTreeMap::new();
    for device in devices {
        for pages in &device.months {
            networks.entry(device.network_in(pages.month)).or_default().add(pages);
            months.add(pages);
        }
    }

    let mut rows = Vec::new();
    for (network, sums) in networks {
        rows.extend(sums.0.into_values().map(|sum| UsageRow { network: Arc::clone(network), sum }));
    }
    rows.sort_by_key(|row| Reverse((row.sum.month, row.sum.total)));

    (months.0.into_values().collect(), rows)
}

/// A mailbox that has asked for the monthly mail.
struct MailboxState {
    address: String,
    tone: &'static str,
    text: String,
}

fn mailbox_states(cluster: &Cluster) -> Result<Vec<MailboxState>, TableError> {
    let settings = cluster.settings().ok().flatten().unwrap_or_default();
    let results = monthly_mail::results(&cluster.view())?;

    let state = |address: &str| {
        let month = |month: u32| quire_web::date::month(monthly::first_day(month));
        let (tone, text) = match results.iter().find(|result| result.mailbox == address) {
            _ if settings.mail.is_none() => {
                ("bad", "Cannot be sent: the settings have no mail server".to_owned())
            }
            None => ("off", "None sent yet".to_owned()),
            Some(result) if result.failed.is_empty() => ("good", format!("Sent for {}", month(result.month))),
            Some(result) => ("bad", format!("Not yet sent for {}: {}", month(result.month), result.failed)),
        };
        MailboxState { address: address.to_owned(), tone, text }
    };
    Ok(settings.monthly_mailboxes().into_iter().map(state).collect())
}

#[derive(Template)]
#[template(path = "usage.html")]
struct UsagePage {
    head: PageHeader,
    months: Vec<MonthSum>,
    table: ListTable<UsageRow>,
    choices: Vec<FilterChoice>,
    mailboxes: Vec<MailboxState>,
}

async fn list(
    State(state): State<Arc<ConsoleState>>,
    head: PageHeader,
    ListQuery(address): ListQuery,
) -> PageResult {
    let mailboxes = mailbox_states(&state.cluster)?;

    // Expired devices are included, because their pages were still printed.
    state.devices.with_all(&state.cluster, |_, devices| respond(devices, head, address, mailboxes)).await
}

fn respond(
    mut devices: Vec<Arc<DeviceSummary>>,
    head: PageHeader,
    address: ListAddress,
    mailboxes: Vec<MailboxState>,
) -> PageResult {
    let mut choices = apply_filters(&mut devices, &address);
    choices.retain(|choice| choice.name != "status");
    let terms = search::device_terms(address.value("q"));
    let matches = search::matcher(&terms);
    devices.retain(|device| terms.is_empty() || matches(device.search_text()));

    let (months, mut rows) = sum_up(&devices);
    let names: Vec<String> = months.iter().map(MonthSum::name).collect();
    let chosen = address.value("month");
    let options = filter_options(names.iter().map(String::as_str), chosen);
    choices.insert(0, FilterChoice { name: "month", label: "Month", options });
    if !chosen.is_empty() {
        let month = months.iter().find(|sum| sum.name() == chosen).map(|sum| sum.month);
        rows.retain(|row| Some(row.sum.month) == month);
    }

    let table = ListTable::sorted(rows, address, COLUMNS, UsageRow::sort_key);
    if table.address.is_csv() {
        let columns = [&[("MONTH", "month")][..], &NETWORK_LABELS, &SUM_COLUMNS].concat();
        return Ok(csv_response(
            "pages",
            &columns,
            table.into_rows().into_iter().map(|row| Ok(row.to_json())),
        ));
    }
    Ok(render_page(&UsagePage { head, months, table, choices, mailboxes }))
}

#[cfg(test)]
mod tests {
    use quire_proto::reading::Reading;
    use quire_proto::store::DeviceRow;

    use super::*;
    use crate::console::device_index::tests::summary;

    #[test]
    fn usage_page_sums_printed_pages_by_month_and_network() {
        let device = |network: &str, months: &[(u32, u64)]| {
            let months =
                months.iter().map(|&(month, total)| MonthPages { month, total, ..MonthPages::default() });
            summary(
                DeviceRow { months: months.collect(), ..DeviceRow::default() },
                &Reading::default(),
                network,
            )
        };
        let mut moved = device("Shop", &[(202_612, 5), (202_701, 10)]);
        let yard = NetworkLabel { name: "Yard".to_owned(), ..NetworkLabel::default() };
        Arc::get_mut(&mut moved).unwrap().former_networks.push((202_701, yard.into()));
        let devices = [moved, device("Depot", &[(202_701, 40)]), device("Shop", &[(202_701, 20)])];

        let (months, rows) = sum_up(&devices);
        let words = |sum: &MonthSum| format!("{} {} {}", sum.name(), sum.devices, sum.total);
        assert_eq!(Vec::from_iter(months.iter().map(words)), ["2027-01 3 70", "2026-12 1 5"]);
        let rows = Vec::from_iter(rows.iter().map(|row| format!("{} {}", row.network.name, words(&row.sum))));
        assert_eq!(rows, ["Depot 2027-01 1 40", "Shop 2027-01 2 30", "Yard 2026-12 1 5"]);
    }
}
