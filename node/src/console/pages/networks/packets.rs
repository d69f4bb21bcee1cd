//! The page for a site's security staff: what the nodes send, and when.

use std::sync::Arc;

use askama::Template;
use axum::extract::{Query, State};
use jiff::tz::TimeZone;
use quire_cluster::clock;
use quire_proto::id::Millis;
use quire_web::date;
use serde::Deserialize;

use crate::console::ConsoleState;
use crate::console::packets::{PacketReport, SentByNode, SentOnDay, SentPackets};
use crate::console::pages::{PageHeader, PageResult, render_page};

#[derive(Deserialize)]
pub(super) struct PacketsQuery {
    /// The node whose days are shown. Empty for the whole cluster.
    #[serde(default)]
    node: String,
}

#[derive(Template)]
#[template(path = "packets.html")]
struct PacketsPage<'r> {
    head: PageHeader,
    now: Millis,
    report: &'r PacketReport,
    has_networks: bool,
    chosen: Option<&'r SentByNode>,
}

impl PacketsPage<'_> {
    fn days(&self) -> &[SentOnDay] {
        self.chosen.map_or(&self.report.days, |node| &node.days)
    }

    fn total(&self) -> &SentPackets {
        self.chosen.map_or(&self.report.sent, |node| &node.sent)
    }

    /// The names of the nodes that may have sent more than the page shows.
    fn offline_nodes(&self) -> Vec<&str> {
        let offline = self.report.nodes.iter().filter(|node| node.state == "offline");
        offline.map(|node| node.name.as_str()).collect()
    }

    /// A time as the site's clocks show it, like the schedule.
    fn site_time(&self, at: &str) -> String {
        date::time_and_zone(at, &TimeZone::get(&self.report.time_zone).unwrap_or(TimeZone::UTC))
    }
}

fn day_in_words(day: &str) -> String {
    day.parse::<jiff::civil::Date>()
        .map(|day| format!("{} {}", day.strftime("%a"), date::civil(day)))
        .unwrap_or_default()
}

fn duration_in_words(seconds: &u64) -> String {
    quire_web::format_duration(*seconds)
}

pub(super) async fn show(
    State(state): State<Arc<ConsoleState>>,
    head: PageHeader,
    Query(query): Query<PacketsQuery>,
) -> PageResult {
    let report = &PacketReport::load(&state).await?;
    let chosen = report.nodes.iter().find(|node| node.name == query.node && node.state != "removed");
    let has_networks = super::has_networks(&state);
    Ok(render_page(&PacketsPage { head, now: clock::now(), report, has_networks, chosen }))
}
