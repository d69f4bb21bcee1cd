//! The pages about networks: those that are searched and those that were found, their units, and reachability.

use std::collections::BTreeSet;
use std::sync::Arc;

use askama::Template;
use axum::extract::{Form, Query, State};
use axum::http::Uri;
use axum::http::uri::PathAndQuery;
use axum::response::{IntoResponse as _, Response};
use axum::{Extension, Router};
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableReadExt as _};
use quire_proto::id::{ANY_ZONE, Millis, NodeId};
use quire_proto::store::Member;
use quire_web::JsonRow;
use quire_web::routing::{get, post};
use serde::Deserialize;

use super::searched::SearchedList;
use super::{
    ListQuery, MessagePage, Operator, PAGE_ROWS, PageHeader, PageResult, SearchQuery, cursor, render_page,
    sentence, show_result,
};
use crate::clock;
use crate::console::ConsoleState;
use crate::console::control::messages::SegmentDecisionRequest;
use crate::console::control::{self, bad_request};
use crate::console::guard::Caller;
use crate::console::listing::order;
use crate::console::objects::{self, UnitObject};
use crate::console::reachability::ReachMatrix;
use crate::console::segments;

/// Rows of the reachability page: with 100 nodes they have 10,000 cells.
const MATRIX_ROWS: usize = 100;

pub(super) fn routes() -> Router<Arc<ConsoleState>> {
    Router::new()
        .route("/segments", get(list).merge(post(decide)))
        .route("/segments/sweep", post(sweep))
        .route("/units", get(units))
        .route("/reachability", get(reachability))
}

/// Whether the settings name anything to search.
pub(super) fn has_networks(site: &ConsoleState) -> bool {
    let settings = site.cluster.settings().ok().flatten();
    settings
        .is_some_and(|settings| !settings.discovery.segments.is_empty() || settings.discovery.hops.is_some())
}

impl PageHeader {
    /// Where the caller can edit the SNMP credentials; empty for a viewer.
    pub(super) fn credentials_href(&self) -> &'static str {
        if self.operator { "/settings#snmp" } else { "" }
    }
}

/// Whether rows in these zones need their zone to be told apart.
fn has_several_zones<'z>(zones: impl Iterator<Item = &'z str>) -> bool {
    zones.collect::<BTreeSet<_>>().len() > 1
}

#[derive(Default, Template)]
#[template(path = "segments.html")]
struct NetworksPage<'u> {
    head: PageHeader,
    now: Millis,
    searched: SearchedList<'u>,
    has_networks: bool,
    /// The networks that nodes found.
    segments: Vec<JsonRow>,
    show_zones: bool,
    exploring: bool,
    /// The labels of the sources of hints that are on.
    hint_sources: Vec<&'static str>,
    /// The caller may accept and refuse found networks.
    decides: bool,
    next: String,
    later: bool,
}

fn hint_labels(sources: &[&str]) -> Vec<&'static str> {
    let known = quire_web::settings_form::HINT_SOURCES.iter();
    known.filter(|(source, _)| sources.contains(source)).map(|(_, label)| *label).collect()
}

async fn list(
    State(site): State<Arc<ConsoleState>>,
    head: PageHeader,
    Extension(caller): Extension<Caller>,
    Query(search): Query<SearchQuery>,
    ListQuery(address): ListQuery,
) -> PageResult {
    let settings = site.cluster.settings().ok().flatten().unwrap_or_default();
    let tables = site.cluster.view();
    let units = rows::units(&tables)?;
    let searched = SearchedList::new(&units, &settings.discovery, address);
    if searched.table.address.is_csv() {
        return Ok(searched.download());
    }

    let from = search.from();
    let (segments, next) = segments::page(&tables, Some(&settings), &from, PAGE_ROWS)?;
    let members = rows::members(&tables)?;
    let zones = members.iter().map(|member| member.zone.as_str());
    let zones = zones.chain(units.iter().map(|unit| unit.zone.as_str()).filter(|zone| *zone != ANY_ZONE));
    let show_zones = has_several_zones(zones);
    Ok(render_page(&NetworksPage {
        head,
        now: clock::now(),
        searched,
        has_networks: has_networks(&site),
        segments: segments.iter().map(JsonRow::of).collect(),
        show_zones,
        exploring: settings.discovery.hops.is_some(),
        hint_sources: hint_labels(&settings.discovery.hints.words()),
        decides: caller.may_decide_segments(),
        next: cursor(next),
        later: !from.is_empty(),
    }))
}

async fn decide(
    State(site): State<Arc<ConsoleState>>,
    Extension(caller): Extension<Caller>,
    head: PageHeader,
    uri: Uri,
    Form(decision): Form<SegmentDecisionRequest>,
) -> Response {
    // The query keeps the place in a long list.
    let href = uri.path_and_query().map_or("/segments", PathAndQuery::as_str);
    match segments::commit(&site, decision, &caller.by).await {
        Ok(change) => show_result(href, Ok(sentence(&change))),
        Err(error) => {
            let text = sentence(error.message());
            MessagePage { head, title: "Nothing was changed", text: &text, href, button: "Back to networks" }
                .respond(error.into_response().status())
        }
    }
}

#[derive(Deserialize)]
struct SweepForm {
    /// Empty for all networks.
    #[serde(default)]
    segment: String,
}

async fn sweep(
    State(site): State<Arc<ConsoleState>>,
    Operator(caller): Operator,
    Form(SweepForm { segment }): Form<SweepForm>,
) -> Response {
    let asked = control::request_sweep(&site, &segment, &caller.by).await;
    let what = if segment.is_empty() { "all networks" } else { &segment };
    show_result("/segments", asked.map(|_| format!("The sweep of {what} has started.")))
}

#[derive(Template)]
#[template(path = "units.html")]
struct UnitsPage {
    head: PageHeader,
    now: Millis,
    units: Vec<JsonRow>,
    show_zones: bool,
    /// Where the next page begins, and whether this is not the first.
    next: String,
    later: bool,
}

async fn units(
    State(site): State<Arc<ConsoleState>>,
    head: PageHeader,
    Query(search): Query<SearchQuery>,
) -> PageResult {
    let (tables, from) = (site.cluster.view(), search.from());
    let (keys, names) = (order::unit_keys(&tables)?, objects::node_names(&tables)?);
    let zones = keys.iter().filter_map(|key| std::str::from_utf8(key).ok()?.split(':').next());
    let rest = &keys[keys.partition_point(|key| order::unit_order(key) < from)..];
    let mut units = Vec::new();
    for key in rest.iter().take(PAGE_ROWS) {
        if let Some(row) = tables.row(Table::Units, key)? {
            units.push(JsonRow::of(&UnitObject::new(row, &names)));
        }
    }
    let next = cursor(rest.get(PAGE_ROWS).map(|key| order::unit_order(key)));
    let (show_zones, later) = (has_several_zones(zones), !from.is_empty());
    Ok(render_page(&UnitsPage { head, now: clock::now(), units, show_zones, next, later }))
}

#[derive(Template)]
#[template(path = "reachability.html")]
struct ReachabilityPage {
    head: PageHeader,
    matrix: ReachMatrix,
    query: String,
    has_networks: bool,
    next: String,
    later: bool,
}

async fn reachability(
    State(site): State<Arc<ConsoleState>>,
    head: PageHeader,
    Query(search): Query<SearchQuery>,
) -> PageResult {
    let (query, from) = (search.q.trim().to_owned(), search.from());
    let (later, cluster, start) = (!from.is_empty(), site.cluster.clone(), query.clone());
    let read = tokio::task::spawn_blocking(move || {
        let view = cluster.view();
        let meta = rows::meta(&view)?;
        let is_alive = |node: &Member| cluster.is_alive(&meta, NodeId(node.id));
        ReachMatrix::read(&view, &start, &from, MATRIX_ROWS, is_alive)
    });
    let (matrix, next) = read.await.map_err(|error| bad_request(error.to_string()))??;
    let has_networks = has_networks(&site);
    Ok(render_page(&ReachabilityPage { head, matrix, query, has_networks, next: cursor(next), later }))
}

/// What a cell of the reachability matrix says.
fn route_in_words(word: &str) -> String {
    match word {
        "0" => "Directly connected",
        "yes" => "Reachable",
        "no" => "No route",
        "silent" => "Has a route, but devices are silent",
        "inside" => "Connected to part of it",
        "own links" => "Reaches only its own part",
        "down" => "Node offline",
        hops => {
            return hops
                .parse::<u64>()
                .map(|hops| quire_web::counted(&hops, "router hop"))
                .unwrap_or_default();
        }
    }
    .to_owned()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::console::reachability::{MatrixCell, MatrixRow};

    #[test]
    fn reachability_has_a_row_for_each_network_or_says_what_to_do() {
        let page = |cells: &[&str], has_networks, query: &str| {
            let node = Member { name: "vm1".into(), ..Member::default() };
            let row = |cell: &&str| {
                let (word, line) = cell.split_once(' ').unwrap_or((*cell, ""));
                let cell = MatrixCell { word: word.to_owned(), line: line.to_owned() };
                MatrixRow { prefix: "10.1.0.0/24".into(), ways: vec![cell] }
            };
            let matrix = ReachMatrix { nodes: vec![node], segments: cells.iter().map(row).collect() };
            let (head, query, next) = (PageHeader::default(), query.to_owned(), String::new());
            ReachabilityPage { head, matrix, query, has_networks, next, later: false }.render().unwrap()
        };
        let html = page(&["3", "no", "1 9 ms"], true, "");
        let (far, none) =
            (">10.1.0.0/24</th><td>3 router hops</td>", r#"<td><span class="bad">No route</span></td>"#);
        for text in [">vm1<", far, none, "<td>1 router hop<small>9 ms</small></td>"] {
            assert!(html.contains(text), "{text} is not in {html}");
        }
        assert!(page(&[], false, "").contains("Add a network"));
        assert!(page(&[], true, "").contains("No node has reported"));
        assert!(page(&[], true, "<10.").contains("begins with “&#60;10.”"));
    }

    #[test]
    fn only_callers_who_may_decide_see_the_buttons() {
        let page = |decides| {
            let segments =
                vec![JsonRow(json!({"segment": "10.1.0.0/24", "zone": "any", "state": "proposed"}))];
            NetworksPage { segments, decides, ..NetworksPage::default() }.render().unwrap()
        };
        assert!(page(true).contains("<button") && !page(false).contains("<button"));
    }
}
