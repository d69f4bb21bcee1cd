//! The pages about networks: those that are searched and those that were found, their units, and reachability.

mod packets;

use std::collections::BTreeSet;
use std::sync::Arc;

use askama::Template;
use axum::extract::{Form, Query, State};
use axum::http::Uri;
use axum::http::uri::PathAndQuery;
use axum::response::{IntoResponse as _, Response};
use axum::{Extension, Router};
use quire_cluster::clock;
use quire_coordinator::store::rows;
use quire_proto::id::{ANY_ZONE, Millis, NodeId};
use quire_proto::store::{Member, UnitRow};
use quire_web::JsonRow;
use quire_web::routing::{get, post};
use serde::Deserialize;

use super::searched::SearchedList;
use super::{
    ListQuery, MessagePage, Operator, PAGE_ROWS, PageHeader, PageResult, SearchQuery, cursor, render_page,
    sentence, show_result,
};
use crate::console::ConsoleState;
use crate::console::control;
use crate::console::control::ApiError;
use crate::console::control::messages::SegmentDecisionRequest;
use crate::console::coverage::CoverageView;
use crate::console::guard::Caller;
use crate::console::listing::order;
use crate::console::objects::{self, StatusObject, UnitObject};
use crate::console::packets::next_sweep;
use crate::console::reachability::ReachMatrix;
use crate::console::{segments, settings_control};

/// Rows of the reachability page: with 100 nodes they have 10,000 cells.
const MATRIX_ROWS: usize = 100;

pub(super) fn routes() -> Router<Arc<ConsoleState>> {
    Router::new()
        .route("/segments", get(list).merge(post(decide)))
        .route("/segments/sweep", post(sweep))
        .route("/segments/pause", post(pause))
        .route("/packets", get(packets::show))
        .route("/units", get(units))
        .route("/reachability", get(reachability))
}

/// Whether the settings name anything to search.
pub(super) fn has_networks(state: &ConsoleState) -> bool {
    let settings = state.cluster.settings().ok().flatten();
    settings
        .is_some_and(|settings| !settings.discovery.segments.is_empty() || settings.discovery.hops.is_some())
}

impl PageHeader {
    /// Returns the link to the SNMP credentials in the settings, or an empty string for a viewer.
    pub(super) fn credentials_href(&self) -> &'static str {
        if self.operator { "/settings#snmp" } else { "" }
    }
}

/// Whether there are several distinct zones, so that rows have to show theirs.
fn has_several_zones<'z>(zones: impl Iterator<Item = &'z str>) -> bool {
    zones.collect::<BTreeSet<_>>().len() > 1
}

/// Whether the site has several zones, apart from that of the networks without one.
pub(super) fn shows_zones(members: &[Member], units: &[UnitRow]) -> bool {
    let of_units = units.iter().map(|unit| unit.zone.as_str()).filter(|zone| *zone != ANY_ZONE);
    has_several_zones(members.iter().map(|member| member.zone.as_str()).chain(of_units))
}

#[derive(Default, Template)]
#[template(path = "segments.html")]
struct NetworksPage<'u> {
    head: PageHeader,
    now: Millis,
    status: JsonRow,
    searched: SearchedList<'u>,
    has_networks: bool,
    /// The networks that nodes found.
    segments: Vec<JsonRow>,
    show_zones: bool,
    exploring: bool,
    /// In the site's time zone; empty if none is scheduled.
    next_sweep: String,
    between_sweeps: bool,
    /// The labels of the enabled sources of hints.
    hint_sources: Vec<&'static str>,
    /// The caller may accept and refuse found networks.
    decides: bool,
    /// The cursor of the next page; empty on the last page.
    next: String,
    /// This is not the first page.
    later: bool,
}

fn hint_labels(sources: &[&str]) -> Vec<&'static str> {
    let known = quire_web::settings_form::HINT_SOURCES.iter();
    known.filter(|(source, _)| sources.contains(source)).map(|(_, label)| *label).collect()
}

async fn list(
    State(state): State<Arc<ConsoleState>>,
    head: PageHeader,
    Extension(caller): Extension<Caller>,
    Query(search): Query<SearchQuery>,
    ListQuery(address): ListQuery,
) -> PageResult {
    let CoverageView { coverage, settings, .. } = &CoverageView::load(&state).await?;
    let tables = state.cluster.view();
    let units = rows::units(&tables)?;
    let searched = SearchedList::new(&tables, &units, coverage, &settings.discovery, address)?;
    if searched.table.address.is_csv() {
        return Ok(searched.download());
    }

    let from = search.start_key();
    let (segments, next) = segments::page(&tables, Some(settings), &from, PAGE_ROWS)?;

    let show_zones = shows_zones(&rows::members(&tables)?, &units);

    let time_zone = &settings.discovery.schedule.time_zone().0;
    let next_sweep = next_sweep(&tables, settings, &units, clock::now())?;
    let next_sweep = next_sweep.map(|at| quire_web::date::time_and_zone(&at.rfc3339(), time_zone));

    Ok(render_page(&NetworksPage {
        head,
        now: clock::now(),
        status: JsonRow::of(&StatusObject::of(&state.cluster)?),
        searched,
        has_networks: has_networks(&state),
        segments: segments.iter().map(JsonRow::of).collect(),
        show_zones,
        exploring: settings.discovery.hops.is_some(),
        next_sweep: next_sweep.unwrap_or_default(),
        between_sweeps: settings.discovery.between_sweeps,
        hint_sources: hint_labels(&settings.discovery.hints.words()),
        decides: caller.may_decide_segments(),
        next: cursor(next),
        later: !from.is_empty(),
    }))
}

async fn decide(
    State(state): State<Arc<ConsoleState>>,
    Extension(caller): Extension<Caller>,
    head: PageHeader,
    uri: Uri,
    Form(decision): Form<SegmentDecisionRequest>,
) -> Response {
    // The query string keeps the position in a long list.
    let href = uri.path_and_query().map_or("/segments", PathAndQuery::as_str);
    match segments::commit(&state, decision, &caller.by).await {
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
    State(state): State<Arc<ConsoleState>>,
    Operator(caller): Operator,
    Form(SweepForm { segment }): Form<SweepForm>,
) -> Response {
    let asked = control::request_sweep(&state, &segment, &caller.by).await;
    let what = if segment.is_empty() { "all networks" } else { &segment };
    let started = |_| match control::closed_networks(&state, &segment)? {
        Some(note) => Ok(format!("The sweep of {what} is requested. {}", sentence(&note))),
        None => Ok(format!("The sweep of {what} has started.")),
    };
    show_result("/segments", asked.and_then(started))
}

#[derive(Deserialize)]
struct PauseForm {
    paused: bool,
}

async fn pause(
    State(state): State<Arc<ConsoleState>>,
    Operator(caller): Operator,
    Form(form): Form<PauseForm>,
) -> Response {
    let result = settings_control::set_paused(&state, form.paused, &caller.by).await;
    show_result("/segments", result.map(sentence))
}

#[derive(Template)]
#[template(path = "units.html")]
struct UnitsPage {
    head: PageHeader,
    now: Millis,
    units: Vec<JsonRow>,
    show_zones: bool,
    /// The cursor of the next page; empty on the last page.
    next: String,
    /// This is not the first page.
    later: bool,
}

async fn units(
    State(state): State<Arc<ConsoleState>>,
    head: PageHeader,
    Query(search): Query<SearchQuery>,
) -> PageResult {
    let tables = state.cluster.view();
    let keys = order::unit_keys(&tables)?;
    let names = objects::node_names(&tables)?;

    let from = search.start_key();
    let rest = &keys[keys.partition_point(|key| order::unit_order(key) < from)..];
    let mut units = Vec::new();
    for key in rest.iter().take(PAGE_ROWS) {
        if let Some(row) = order::unit_row(&tables, key)? {
            units.push(JsonRow::of(&UnitObject::new(row, &names)));
        }
    }

    let zones = keys.iter().filter_map(|key| std::str::from_utf8(key).ok()?.split(':').next());
    let show_zones = has_several_zones(zones);
    let next = cursor(rest.get(PAGE_ROWS).map(|key| order::unit_order(key)));
    let later = !from.is_empty();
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
    State(state): State<Arc<ConsoleState>>,
    head: PageHeader,
    Query(search): Query<SearchQuery>,
) -> PageResult {
    let query = search.q.trim().to_owned();
    let from = search.start_key();
    let later = !from.is_empty();

    let cluster = state.cluster.clone();
    let prefix_start = query.clone();
    let read = tokio::task::spawn_blocking(move || {
        let view = cluster.view();
        let meta = rows::meta(&view)?;
        let is_alive = |node: &Member| cluster.is_alive(&meta, NodeId(node.id));
        ReachMatrix::read(&view, &prefix_start, &from, MATRIX_ROWS, is_alive)
    });
    let (matrix, next) = read.await.map_err(ApiError::internal)??;

    let has_networks = has_networks(&state);
    Ok(render_page(&ReachabilityPage { head, matrix, query, has_networks, next: cursor(next), later }))
}

/// Returns the text that the page shows for a cell of the reachability matrix.
fn route_in_words(label: &str) -> String {
    if let Ok(hops) = label.parse::<u64>()
        && label != "0"
    {
        return quire_web::counted(&hops, "router hop");
    }

    let text = match label {
        "0" => "Directly connected",
        "yes" => "Reachable",
        "no" => "No route",
        "silent" => "Has a route, but devices are silent",
        "inside" => "Connected to part of it",
        "own links" => "Reaches only its own part",
        "part" => "Has a route to part of it",
        "down" => "Node offline",
        _ => "",
    };
    text.to_owned()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::console::reachability::{MatrixCell, MatrixRow};

    #[test]
    fn reachability_page_has_a_row_for_each_network_or_explains_why_it_is_empty() {
        let page = |cells: &[&str], has_networks, query: &str| {
            let node = Member { name: "vm1".into(), ..Member::default() };
            let row = |cell: &&str| {
                let (label, detail) = cell.split_once(' ').unwrap_or((*cell, ""));
                let cell = MatrixCell { label: label.to_owned(), detail: detail.to_owned() };
                MatrixRow { prefix: "10.1.0.0/24".into(), cells: vec![cell] }
            };
            let matrix = ReachMatrix { nodes: vec![node], segments: cells.iter().map(row).collect() };
            let page = ReachabilityPage {
                head: PageHeader::default(),
                matrix,
                query: query.to_owned(),
                has_networks,
                next: String::new(),
                later: false,
            };
            page.render().unwrap()
        };

        let html = page(&["3", "no", "1 9 ms"], true, "");
        let three_hops = ">10.1.0.0/24</th><td>3 router hops</td>";
        let no_route = r#"<td><span class="bad">No route</span></td>"#;
        for text in [">vm1<", three_hops, no_route, "<td>1 router hop<small>9 ms</small></td>"] {
            assert!(html.contains(text), "{text} is not in {html}");
        }

        assert!(page(&[], false, "").contains("Add a network"));
        assert!(page(&[], true, "").contains("No node has reported"));
        assert!(page(&[], true, "<10.").contains("begins with “&#60;10.”"));
    }

    #[test]
    fn segment_accept_and_refuse_buttons_are_shown_only_to_callers_who_may_decide() {
        let page = |decides| {
            let segments =
                vec![JsonRow(json!({"segment": "10.1.0.0/24", "zone": "any", "state": "proposed"}))];
            NetworksPage { segments, decides, ..NetworksPage::default() }.render().unwrap()
        };
        assert!(page(true).contains("<button") && !page(false).contains("<button"));
    }
}
