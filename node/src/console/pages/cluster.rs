//! The start page with the cluster's state, and the actions on its nodes: add, drain, resume and remove.

use std::sync::Arc;
use std::time::Duration;

use askama::Template;
use axum::Router;
use axum::extract::{Form, State};
use axum::http::StatusCode;
use axum::response::Response;
use quire_cluster::{Cluster, clock};
use quire_coordinator::planner::OnlyReader;
use quire_coordinator::settings::UpstreamMode;
use quire_coordinator::state::timeline;
use quire_coordinator::store::alert_keys::NETWORKS;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::TableError;
use quire_coordinator::store::upstream_state::UpstreamState;
use quire_proto::id::{Millis, NodeId};
use quire_proto::message::severity::AlertSeverity;
use quire_proto::store::Member;
use quire_proto::upstream::ReportedTakeover;
use quire_web::list::{SortKey, percent_encode};
use quire_web::routing::{get, post};
use quire_web::topology::{TopologyDiagram, TopologyFacts, UplinkCondition};
use quire_web::{JsonRow, Notice};
use serde::Deserialize;

use super::{MessagePage, Operator, PageHeader, PageResult, render_page, show_result};
use crate::console::control::bad_request;
use crate::console::objects::{AlertObject, StatusObject};
use crate::console::setup::join_line::JoinLine;
use crate::console::{ConsoleState, members};

/// The number of alerts that the cluster page shows.
const MAX_ALERTS: usize = 5;
/// Of printers' alerts that are not critical. Some printer always needs toner, and that must not hide the cluster's state.
const MAX_DEVICE_ALERTS: usize = 2;
/// A longer text of an alert is cut on the cluster page. *Alerts* has all of it.
const MAX_ALERT_BYTES: usize = 600;

const JOIN_LINE_LIFETIME: Duration = Duration::from_secs(24 * 3600);

pub(super) fn routes() -> Router<Arc<ConsoleState>> {
    Router::new()
        .route("/", get(show))
        .route("/nodes/add", get(show_add_node).merge(post(add)))
        .route("/nodes/drain", post(drain))
        .route("/nodes/resume", post(resume))
        .route("/nodes/remove", post(remove))
}

#[derive(Template)]
#[template(path = "cluster.html")]
struct ClusterPage {
    head: PageHeader,
    status: JsonRow,
    /// This node has not replayed the log through its own join, so its tables show a past cluster.
    is_joining: bool,
    diagram: TopologyDiagram,
    /// Some of the open alerts.
    alerts: Vec<JsonRow>,
    takeovers: Vec<ReportedTakeover>,
    only_readers: Vec<OnlyReader>,
    now: Millis,
    is_connect_prompt_dismissed: bool,
    /// What waits on the page *Approvals*, or empty.
    approvals: &'static str,
}

impl ClusterPage {
    /// Whether the table of the nodes says something that the diagram does not, and that an operator should see.
    fn has_node_notes(&self) -> bool {
        let has_note = |member: &JsonRow| {
            member.is("draining")
                || !member.is("alive")
                || ["catching_up", "trouble", "problems"].iter().any(|key| member.known(key))
        };
        !self.only_readers.is_empty() || self.status.list("members").iter().any(has_note)
    }

    /// Whether the alerts come before the nodes. Mere information, such as low toner, follows them.
    fn has_urgent_alerts(&self) -> bool {
        !self.alerts.iter().all(is_information)
    }

    /// The colour of the most urgent alert.
    fn alerts_tone(&self) -> &'static str {
        self.alerts.first().map_or("", severity_tone)
    }

    fn nodes_tone(&self) -> &'static str {
        if !self.status.is("quorum") {
            "bad"
        } else if self.status.count("members", "alive") < self.status.list("members").len() {
            "warn"
        } else {
            "good"
        }
    }
}

fn severity_tone(alert: &JsonRow) -> &'static str {
    alert.text("severity").parse().map_or("", AlertSeverity::tone)
}

fn is_information(alert: &JsonRow) -> bool {
    alert.text("severity") == AlertSeverity::Info.word()
}

/// An alert's text for the cluster page.
fn alert_words(alert: &JsonRow) -> String {
    let mut text = quire_web::plain_alert_text(alert.text("what"));
    if let Some(range) = text.strip_prefix("unit ") {
        text = format!("Address range {}", range.strip_prefix("any:").unwrap_or(range));
    }

    if text.len() > MAX_ALERT_BYTES {
        text.truncate(text.floor_char_boundary(MAX_ALERT_BYTES));
        text.push('…');
    }
    text
}

/// The page on which an alert is mended, and the text of the link to it.
fn remedy_link(alert: &JsonRow) -> (String, &'static str) {
    if alert.known("device") {
        return (format!("/devices/{}", percent_encode(&alert.text("device"))), "Open the printer");
    }

    let subject = alert.text("subject");
    let name = alert.text("name");
    let (href, label) = if subject.starts_with(NETWORKS) || subject.starts_with("unit/") {
        ("/coverage", "Show what to do")
    } else if name == "search slowed" {
        ("/settings#search", "Open the search settings")
    } else if name == "node down" {
        ("#members", "Show the nodes")
    } else {
        ("/support", "Run the checks")
    };
    (href.to_owned(), label)
}

async fn show(State(state): State<Arc<ConsoleState>>, head: PageHeader) -> PageResult {
    let is_joining = rows::member(&state.cluster.view(), state.cluster.me().id)?.is_none();
    let mut status = StatusObject::of(&state.cluster)?;
    status.members.sort_by_cached_key(|member| SortKey::text(&member.name));
    let diagram = build_diagram(&state.cluster, &status)?;
    let status = JsonRow::of(&status);
    let alerts = first_alerts(&state.cluster)?;
    let takeovers = timeline::takeovers(&state.cluster.view(), &[])?;
    let is_connect_prompt_dismissed = rows::meta(&state.cluster.view())?.connect_prompt_dismissed;
    let only_readers = state.only_readers.get(&state.cluster)?;

    Ok(render_page(&ClusterPage {
        head,
        status,
        is_joining,
        diagram,
        alerts,
        takeovers,
        only_readers,
        now: clock::now(),
        is_connect_prompt_dismissed,
        approvals: crate::console::scripts::approvals::overview(&state)?.headline(),
    }))
}

fn first_alerts(cluster: &Cluster) -> Result<Vec<JsonRow>, TableError> {
    let mut alerts = Vec::from_iter(AlertObject::most_urgent(cluster, MAX_ALERTS)?.iter().map(JsonRow::of));
    if !alerts.iter().all(is_information) {
        alerts.retain(|alert| !is_information(alert));
    }

    let mut routine = 0;
    alerts.retain(|alert| {
        let is_routine = alert.known("device") && severity_tone(alert) != AlertSeverity::Critical.tone();
        routine += usize::from(is_routine);
        !is_routine || routine <= MAX_DEVICE_ALERTS
    });
    Ok(alerts)
}

fn build_diagram(cluster: &Cluster, status: &StatusObject) -> Result<TopologyDiagram, TableError> {
    let tables = cluster.view();
    let meta = rows::meta(&tables)?;
    let members = rows::members(&tables)?;
    let activity = cluster.with_unit_totals(|totals| cluster.activity(&meta, &members, totals))?;

    let leader = members.iter().find(|member| status.leader.as_ref() == Some(&member.name));
    let leader = leader.map(|member| NodeId(member.id));
    let reported_node = |member: &Member| cluster.reported_node(member, &meta, leader);

    let checks_in = UpstreamMode::parse(&status.upstream.mode) == Some(UpstreamMode::Normal);
    let uplink = match UpstreamState::parse(&status.upstream.state) {
        Some(UpstreamState::Disabled) => None,
        // Until a new leader commits its claim, the state is that of its predecessor's link.
        _ if status.upstream.holder != status.leader => Some(UplinkCondition::Down),
        Some(UpstreamState::Connected) if checks_in => Some(UplinkCondition::ChecksIn),
        Some(UpstreamState::Connected) => Some(UplinkCondition::Connected),
        _ => Some(UplinkCondition::Down),
    };

    Ok(TopologyDiagram::new(TopologyFacts {
        nodes: &members.iter().map(reported_node).collect::<Vec<_>>(),
        activity: &activity,
        uplink,
        is_stale: false,
    }))
}

#[derive(Template)]
#[template(path = "add_node.html")]
struct AddNodePage {
    head: PageHeader,
    /// This node's advertised address.
    address: String,
    /// `None` until the operator asks for it.
    line: Option<JoinLine>,
}

async fn show_add_node(State(state): State<Arc<ConsoleState>>, _: Operator, head: PageHeader) -> Response {
    render_page(&AddNodePage { head, address: state.cluster.me().address.clone(), line: None })
}

async fn add(
    State(state): State<Arc<ConsoleState>>,
    Operator(caller): Operator,
    head: PageHeader,
) -> Response {
    let address = state.cluster.me().address.clone();
    match state.cluster.create_token(JOIN_LINE_LIFETIME, &caller.by).await {
        Ok(token) => {
            let line = Some(JoinLine { member: address.clone(), token: token.into() });
            render_page(&AddNodePage { head, address, line })
        }
        Err(error) => show_result("/", Err(error.into())),
    }
}

#[derive(Deserialize)]
struct NodeForm {
    node: String,
}

async fn drain(
    State(state): State<Arc<ConsoleState>>,
    Operator(caller): Operator,
    Form(NodeForm { node }): Form<NodeForm>,
) -> Response {
    match members::drain(&state, &node, &caller.by).await {
        Ok(warnings) if warnings.is_empty() => {
            Notice::success(format!("Node {node} is drained. Its work goes to other nodes.")).redirect("/")
        }
        Ok(warnings) => {
            Notice::warning(format!("Node {node} is drained. {}", warnings.join(" "))).redirect("/")
        }
        Err(error) => show_result("/", Err(error)),
    }
}

async fn resume(
    State(state): State<Arc<ConsoleState>>,
    Operator(caller): Operator,
    Form(NodeForm { node }): Form<NodeForm>,
) -> Response {
    let resumed = members::resume(&state, &node, &caller.by).await;
    show_result("/", resumed.map(|()| format!("Node {node} gets work again.")))
}

async fn remove(
    State(state): State<Arc<ConsoleState>>,
    Operator(caller): Operator,
    Form(NodeForm { node }): Form<NodeForm>,
) -> Response {
    let removed = members::remove(&state, &node, &caller.by).await;
    let text = format!(
        "Node {node} is removed and stops by itself. If somebody else may get its disk, rotate the cluster key and the \
         CA, and change the device credentials."
    );

    if removed.is_ok() && node == state.cluster.me().name {
        // This console is about to stop, so it could not answer a redirect.
        let text = format!("{text} Use the console of another node from now on.");
        let page = MessagePage {
            head: PageHeader::default(),
            title: "This node is removed",
            text: &text,
            href: "",
            button: "",
        };
        return page.respond(StatusCode::OK);
    }

    // The error is worded for the command line, so name the page's button instead of the command.
    let reword = |message: &str| message.replace(&format!("`quire drain {node}`"), "“Drain”");
    show_result("/", removed.map(|()| text).map_err(|error| bad_request(reword(error.message()))))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn cluster_page_shows_unassigned_ranges_and_links_to_all_alerts() {
        let status =
            JsonRow(json!({"cluster": "hq", "quorum": true, "alerts": 7, "units": 1, "unassigned": 1}));
        let alerts = vec![JsonRow(json!({"what": "toner, 4 % left", "state": "open"}))];
        let diagram = TopologyDiagram::new(TopologyFacts::default());
        let page = ClusterPage {
            approvals: "",
            is_joining: false,
            head: PageHeader::default(),
            status,
            diagram,
            alerts,
            takeovers: Vec::new(),
            only_readers: vec![OnlyReader {
                node: NodeId(3),
                name: "vm3".into(),
                printers: 8,
                is_working: false,
            }],
            now: Millis::default(),
            is_connect_prompt_dismissed: true,
        };
        let html = page.render().unwrap();

        for text in [
            "No node reaches 1 of 1 address range.",
            r#"Only vm3 reaches 8 printers, and it is not collecting. <a href="/devices?only_node=vm3">"#,
            ">Open alerts</h2>",
            r#"<a href="/alerts">All 7</a>"#,
        ] {
            assert!(html.contains(text), "{text} is not in {html}");
        }

        let joining = ClusterPage { is_joining: true, ..page }.render().unwrap();
        assert!(joining.contains(r#"id="joining""#) && !joining.contains("Nodes online"), "{joining}");
    }
}
