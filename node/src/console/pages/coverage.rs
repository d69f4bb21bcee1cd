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
use quire_proto::doubt::DoubtReason;
use quire_proto::id::Millis;
use quire_proto::upstream::ReportedDoubt;
use quire_web::columns::Column;
use quire_web::list::{ListTable, TableColumn, csv_response};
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
}

impl DoubtLine {
    fn new(doubt: &Doubt, discovery: &DiscoverySettings) -> DoubtLine {
        let reported = doubt.reported(discovery);
        DoubtLine {
            heading: heading(&reported).to_owned(),
            doubt: reported,
            markable: Vec::from_iter(doubt.markable().iter().map(IpNet::to_string)).join(","),
        }
    }
}

#[derive(Template)]
#[template(path = "coverage.html")]
struct CoveragePage {
    head: PageHeader,
    status: JsonRow,
    headline: String,
    table: ListTable<DoubtLine>,
    /// The options of the filter by reason.
    reasons: Vec<(&'static str, String)>,
    has_networks: bool,
    has_doubts: bool,
    has_rules: bool,
    mark_count: u64,
}

/// "All", then each reason that occurs or is chosen, with the number of its doubts.
fn reason_options(doubts: &[Doubt], chosen: &str) -> Vec<(&'static str, String)> {
    let options = DoubtReason::ALL.into_iter().filter_map(|reason| {
        let count = doubts.iter().filter(|doubt| doubt.reason() == reason).count() as u64;
        let word = reason.as_str();
        (count > 0 || word == chosen).then(|| (word, format!("{} ({})", title(word), grouped(&count))))
    });
    std::iter::once(("", "All".to_owned())).chain(options).collect()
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

    let reason = address.value("reason");
    let reasons = reason_options(doubts, reason);
    let chosen = doubts.iter().filter(|doubt| reason.is_empty() || doubt.reason().as_str() == reason);
    let lines = chosen.map(|doubt| DoubtLine::new(doubt, &view.settings.discovery)).collect();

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
