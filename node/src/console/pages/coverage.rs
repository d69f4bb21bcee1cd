//! The Coverage page with its downloads, and the list of the networks that are marked as having no printers.

use std::sync::Arc;

use askama::Template;
use axum::Router;
use axum::extract::{Form, State};
use axum::response::Response;
use ipnet::IpNet;
use quire_cluster::clock;
use quire_coordinator::doubts::{Doubt, marks};
use quire_coordinator::settings::DiscoverySettings;
use quire_proto::id::Millis;
use quire_proto::upstream::ReportedDoubt;
use quire_web::columns::Column;
use quire_web::list::{ListTable, TableColumn, csv_response, percent_encode};
use quire_web::routing::{get, post};
use quire_web::sweep::coverage::{DOUBTS, heading, title};
use quire_web::{JsonRow, grouped};
use serde::{Deserialize, Serialize};

use super::{ListQuery, Operator, PageHeader, PageResult, networks, render_page, sentence, show_result};
use crate::console::coverage::marks::{MARKS, MarkedNetwork, NetworkMarkRequest};
use crate::console::coverage::{CoverageView, FIREWALL_RULES};
use crate::console::{ConsoleState, control};

const DOUBT_COLUMNS: &[TableColumn] =
    &[("network", "Network", ""), ("heading", "Doubt", ""), ("", "Remedy", "")];
const MARK_COLUMNS: &[TableColumn] =
    &[("network", "Network", ""), ("by", "Marked by", "extra"), ("at", "When", "")];

pub(super) fn routes() -> Router<Arc<ConsoleState>> {
    Router::new()
        .route("/coverage", get(show).merge(post(mark)))
        .route("/coverage/search", post(search))
        .route("/coverage/firewall-rules.csv", get(download_rules))
        .route("/coverage/marks", get(show_marks).merge(post(mark)))
}

#[derive(Serialize)]
struct DoubtLine {
    #[serde(flatten)]
    doubt: ReportedDoubt,
    /// The heading as the page shows it, for the search and the order.
    heading: String,
    /// What its button marks as having no printers; empty if it has no such button.
    markable: String,
    /// The form for the new prefix of a renumbered network, with the name and location of this one.
    #[serde(skip)]
    add_href: String,
}

impl DoubtLine {
    fn new(doubt: &Doubt, discovery: &DiscoverySettings) -> DoubtLine {
        let reported = doubt.reported(discovery);
        let prefix = reported.network.parse::<IpNet>().ok();
        let label = prefix.and_then(|prefix| discovery.labels.at(&reported.zone, prefix.addr()));
        let name = percent_encode(&reported.name);
        let location = percent_encode(label.map_or("", |label| &label.location));

        DoubtLine {
            add_href: format!("/segments/add?name={name}&location={location}"),
            heading: heading(&reported).to_owned(),
            doubt: reported,
            markable: Vec::from_iter(doubt.markable().iter().map(IpNet::to_string)).join(","),
        }
    }

    /// The filter offers headings. A link may name a `reason` of the API instead.
    fn is_selected_by(&self, filter: &str) -> bool {
        filter.is_empty() || self.heading == filter || self.doubt.reason == filter
    }
}

#[derive(Template)]
#[template(path = "coverage.html")]
struct CoveragePage {
    head: PageHeader,
    status: JsonRow,
    headline: String,
    table: ListTable<DoubtLine>,
    /// The options of the filter by heading.
    reasons: Vec<(String, String)>,
    has_networks: bool,
    has_doubts: bool,
    has_rules: bool,
    mark_count: u64,
}

/// "All", then each heading that occurs, with the number of its doubts. A `chosen` value that is no such heading comes last.
fn heading_options(lines: &[DoubtLine], chosen: &str) -> Vec<(String, String)> {
    let mut values: Vec<&str> = Vec::new();
    for value in lines.iter().map(|line| line.heading.as_str()).chain([chosen]) {
        if !value.is_empty() && !values.contains(&value) {
            values.push(value);
        }
    }

    let option = |value: &str| {
        let count = lines.iter().filter(|line| line.is_selected_by(value)).count() as u64;
        (value.to_owned(), format!("{} ({})", title(value), grouped(&count)))
    };
    std::iter::once((String::new(), "All".to_owned())).chain(values.into_iter().map(option)).collect()
}

fn download<T: Serialize + Send + 'static>(name: &str, columns: &[Column], rows: Vec<T>) -> Response {
    csv_response(name, columns, rows.into_iter().map(|row| Ok(JsonRow::of(&row).0)))
}

async fn show(
    State(state): State<Arc<ConsoleState>>,
    head: PageHeader,
    ListQuery(address): ListQuery,
) -> PageResult {
    let view = CoverageView::load(&state).await?;
    let doubts = &view.coverage.doubts;

    let mut lines =
        Vec::from_iter(doubts.iter().map(|doubt| DoubtLine::new(doubt, &view.settings.discovery)));
    let chosen = address.value("reason");
    let reasons = heading_options(&lines, chosen);
    lines.retain(|line| line.is_selected_by(chosen));

    let table = ListTable::new(lines, address, DOUBT_COLUMNS);
    if table.address.is_csv() {
        return Ok(download("coverage", DOUBTS, table.into_rows()));
    }

    let has_rules = doubts.iter().any(|doubt| doubt.blocked_paths().next().is_some());
    Ok(render_page(&CoveragePage {
        head,
        status: JsonRow::of(&view.status),
        headline: view.summary().summary,
        table,
        reasons,
        has_networks: networks::has_networks(&state),
        has_doubts: !doubts.is_empty(),
        has_rules,
        mark_count: marks::list(&state.cluster.view())?.len() as u64,
    }))
}

async fn download_rules(State(state): State<Arc<ConsoleState>>) -> PageResult {
    let view = CoverageView::load(&state).await?;
    Ok(download("firewall-rules", FIREWALL_RULES, view.firewall_rules()))
}

#[derive(Deserialize)]
struct SearchForm {
    network: String,
}

async fn search(
    State(state): State<Arc<ConsoleState>>,
    Operator(caller): Operator,
    ListQuery(address): ListQuery,
    Form(SearchForm { network }): Form<SearchForm>,
) -> Response {
    let asked = control::request_sweep(&state, &network, &caller.by).await;
    let back = address.at("/coverage").current_href();
    show_result(&back, asked.map(|_| format!("The search of {network} has started.")))
}

async fn mark(
    State(state): State<Arc<ConsoleState>>,
    Operator(caller): Operator,
    ListQuery(address): ListQuery,
    Form(request): Form<NetworkMarkRequest>,
) -> Response {
    let result = request.commit(&state, &caller.by).await;
    show_result(&address.current_href(), result.map(|change| sentence(&change)))
}

#[derive(Template)]
#[template(path = "coverage_marks.html")]
struct MarksPage {
    head: PageHeader,
    now: Millis,
    table: ListTable<MarkedNetwork>,
    /// The rows of this page.
    shown: Vec<JsonRow>,
}

async fn show_marks(
    State(state): State<Arc<ConsoleState>>,
    head: PageHeader,
    ListQuery(address): ListQuery,
) -> PageResult {
    let table = ListTable::new(MarkedNetwork::list(&state.cluster.view())?, address, MARK_COLUMNS);
    if table.address.is_csv() {
        return Ok(download("no-printers", MARKS, table.into_rows()));
    }

    let shown = table.rows().iter().map(JsonRow::of).collect();
    Ok(render_page(&MarksPage { head, now: clock::now(), table, shown }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filter_offers_the_headings_that_the_rows_show() {
        let line = |heading: &str, reason: &str| DoubtLine {
            doubt: ReportedDoubt { reason: reason.to_owned(), ..ReportedDoubt::default() },
            heading: heading.to_owned(),
            markable: String::new(),
            add_href: String::new(),
        };
        let lines = [
            line("Printers lost", "refused"),
            line("Printers lost", "unconfirmed"),
            line("Unconfirmed", "unconfirmed"),
        ];
        let labels =
            |chosen| Vec::from_iter(heading_options(&lines, chosen).into_iter().map(|(_, label)| label));

        assert_eq!(labels("Printers lost"), ["All", "Printers lost (2)", "Unconfirmed (1)"]);
        assert_eq!(labels("refused")[3], "Refused by a router (1)");
    }
}
