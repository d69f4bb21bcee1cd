//! The control socket: the HTTP handlers through which the command line changes a running node.
//!
//! The socket is in the data directory and has mode 0600, so only the node's user can open it. Every client
//! counts as an administrator. This module also defines [`ApiError`], the error type of the console's
//! handlers.

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path as FilePath;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use futures::future::BoxFuture;
use quire_coordinator::identity::lookup;
use quire_coordinator::planner::NodeView;
use quire_coordinator::settings;
use quire_coordinator::settings::DiscoverySettings;
use quire_coordinator::store::rows;
use quire_proto::id::{Millis, NodeId};
use quire_proto::store::ask::What as AskWhat;
use quire_proto::store::command::Kind;
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{Ask, Member, RemoveMember, UnitRow, UpdateMember};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::net::UnixListener;

use super::api::error_response;
use super::{
    ConsoleState, bundle, certificates, devices, explain, json, recovery, scripts, segments, tokens,
};
use crate::cluster::{ProposeError, PutSettingsError, RaftStatus};

/// The socket's name in the data directory.
pub(crate) const CONTROL_SOCKET: &str = "control.sock";

/// How long a change may take before the client is told that it failed.
pub(super) const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);

/// The actor that the audit log names for changes made over the control socket.
pub(super) const AUDIT_ACTOR: &str = "operator";

/// The advice that `quire remove` prints last.
const REMOVAL_ADVICE: &str = "Where somebody else may have its disk: look at `quire token list`, then `quire rotate key`, \
    then `quire rotate ca`, and make no join token before that; then other credentials on the devices and in the settings.";

/// Enrolls the cluster at a Web Admin and returns the site's name. The arguments are the address, the code,
/// the pin, and whether to replace a connected Web Admin. A callback, because this module does not import
/// `upstream`.
pub(crate) type EnrollFn =
    Box<dyn Fn(String, String, String, bool) -> BoxFuture<'static, anyhow::Result<String>> + Send + Sync>;

/// The longest path of a Unix socket (unix(7): 108 bytes, including the terminating zero).
const MAX_SOCKET_PATH_BYTES: usize = 107;

/// Refuses a data directory whose path is too long to hold the control socket.
///
/// # Errors
/// When it is too long. The message gives the limit.
pub(crate) fn check_socket_path(data_dir: &FilePath) -> anyhow::Result<()> {
    if data_dir.join(CONTROL_SOCKET).as_os_str().len() <= MAX_SOCKET_PATH_BYTES {
        return Ok(());
    }
    let (length, most) = (data_dir.as_os_str().len(), MAX_SOCKET_PATH_BYTES - 1 - CONTROL_SOCKET.len());
    bail!(
        "the path of the data directory has {length} octets, and may have {most}, because the control socket stands in it: \
         choose a shorter one for --data-dir"
    )
}

/// Listens on the socket, replacing what a dead process left.
pub(super) fn bind(path: &FilePath) -> anyhow::Result<UnixListener> {
    match std::fs::remove_file(path) {
        Ok(()) => {}
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
        Err(error) => return Err(error).with_context(|| format!("remove the old {}", path.display())),
    }
    let listener = UnixListener::bind(path).with_context(|| format!("listen on {}", path.display()))?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600))
        .with_context(|| format!("restrict {}", path.display()))?;
    Ok(listener)
}

pub(super) fn routes() -> Router<Arc<ConsoleState>> {
    Router::new()
        .route("/control/settings", get(show_settings).post(apply_settings))
        .route("/control/settings/validate", post(validate_settings))
        .route("/control/members/{name}/{verb}", post(member_action))
        .route("/control/enroll", post(enroll))
        .route("/control/sweep", post(sweep).get(sweep_progress))
        .route("/control/read", post(read))
        .route("/control/segments", post(segments::decide))
        .route("/control/explore", post(segments::explore))
        .route("/control/explain/{address}", get(explain::explain))
        .route("/control/recover", post(recovery::recover))
        .route("/control/backup", post(recovery::backup))
        .route("/control/doctor", get(doctor))
        .route("/control/bundle", post(bundle::serve))
        .route("/control/scripts", get(scripts::list).post(scripts::put))
        .route("/control/scripts/{name}/remove", post(scripts::remove))
        .merge(devices::control_routes())
        .merge(tokens::routes())
        .merge(certificates::routes())
}

/// A handler's failure: the HTTP status and the message.
pub(super) struct ApiError(StatusCode, String);

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        error_response(self.0, self.1)
    }
}

impl From<ProposeError> for ApiError {
    fn from(error: ProposeError) -> Self {
        let status = match error {
            ProposeError::Rejected(_) => StatusCode::CONFLICT,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        ApiError(status, error.to_string())
    }
}

impl ApiError {
    /// Responds in plain text, for a browser. Programs get JSON.
    pub(super) fn into_text_response(self) -> Response {
        (self.0, format!("{}\n", self.1)).into_response()
    }

    /// Of what was asked for by its address.
    pub(super) fn not_found(self) -> ApiError {
        ApiError(StatusCode::NOT_FOUND, self.1)
    }
}

impl From<quire_coordinator::store::tables::TableError> for ApiError {
    fn from(fault: quire_coordinator::store::tables::TableError) -> Self {
        ApiError(StatusCode::INTERNAL_SERVER_ERROR, fault.to_string())
    }
}

pub(super) fn bad_request(why: impl Into<String>) -> ApiError {
    ApiError(StatusCode::BAD_REQUEST, why.into())
}

pub(super) type JsonResult = Result<Json<Value>, ApiError>;

async fn show_settings(State(site): State<Arc<ConsoleState>>) -> Result<String, ApiError> {
    let meta = rows::meta(&site.cluster.view())?;
    Ok(redacted_settings(meta.settings_index, &meta.settings_toml))
}

/// The settings without secrets. Empty only if none were applied yet: an empty file in force gets a comment.
fn redacted_settings(index: u64, toml: &str) -> String {
    match index > 0 && toml.trim().is_empty() {
        true => {
            "# empty settings are in force: every value is the default, and nothing is searched\n".to_owned()
        }
        false => settings::redact(toml),
    }
}

async fn validate_settings(State(site): State<Arc<ConsoleState>>, body: String) -> JsonResult {
    let (_, changes) =
        site.cluster.seal_settings(&body, AUDIT_ACTOR).map_err(|error| bad_request(error.to_string()))?;
    changes_response(changes)
}

async fn apply_settings(State(site): State<Arc<ConsoleState>>, body: String) -> JsonResult {
    let changes = site.cluster.put_settings(&body, AUDIT_ACTOR, "", COMMAND_TIMEOUT).await.map_err(
        |error| match error {
            PutSettingsError::Settings(error) => bad_request(error.to_string()),
            PutSettingsError::Propose(error) => error.into(),
        },
    )?;
    changes_response(changes)
}

async fn member_action(
    State(site): State<Arc<ConsoleState>>,
    Path((name, verb)): Path<(String, String)>,
) -> JsonResult {
    let members = rows::members(&site.cluster.view())?;
    let known: Vec<_> = members.iter().map(|member| member.name.clone()).collect();
    let named: Vec<NodeId> =
        members.iter().filter(|member| member.name == name).map(|member| NodeId(member.id)).collect();
    let id = match named[..] {
        [id] => id,
        [] => return Err(bad_request(format!("no node `{name}`: there are {}", known.join(", ")))),
        _ => {
            return Err(bad_request(format!(
                "several nodes are named `{name}`: start one of them with another --name"
            )));
        }
    };
    match verb.as_str() {
        "drain" => drain(&site, &name, id).await,
        "resume" => set_draining(&site, id, false)
            .await
            .and_then(|()| changes_response(format!("{name} gets work again"))),
        "remove" if known.len() == 1 => Err(bad_request("the last node cannot be removed")),
        "remove" => remove(&site, &name, id).await,
        "lead" => transfer_leader(&site, &name, id).await,
        other => Err(bad_request(format!("`{other}` cannot be done to a node"))),
    }
}

async fn drain(site: &ConsoleState, name: &str, id: NodeId) -> JsonResult {
    set_draining(site, id, true).await?;
    let (view, settings) = (site.cluster.view(), site.cluster.settings().ok().flatten().unwrap_or_default());
    let meta = rows::meta(&view)?;
    let lives = |member: &Member| site.cluster.is_alive(&meta, NodeId(member.id));
    let node = |member: &Member| NodeView::of(member, lives(member), Millis(0));
    let nodes = rows::members(&view)?.iter().map(node).collect();
    let unread = match explain::count_unassigned(&view, &settings, nodes)? {
        (0, _) => String::new(),
        (left, all) => format!(
            ". No node can take {left} of {all} units now, so nobody reads their devices: `quire doctor` says why"
        ),
    };
    changes_response(format!("{name} is drained: it gets no work{unread}"))
}

async fn remove(site: &ConsoleState, name: &str, id: NodeId) -> JsonResult {
    let mut standing = site.cluster.watch_status();
    let now = standing.borrow().clone();
    let view = site.cluster.view();
    let meta = rows::meta(&view)?;
    // Who was removed a moment ago may still be heard, and votes until the others have agreed on that.
    let mut living = rows::members(&view)?;
    living.retain(|member| rows::node_liveness(&meta, member.id).is_some());
    let alive = living.iter().map(|member| NodeId(member.id)).collect();
    if !majority_without(id, &now.voters, &alive) {
        return Err(bad_request(match now.voters.len() {
            _ if votes_are_moving(id, &now, &living) => format!(
                "without {name} no majority of the voters would be left yet, but votes are moving to other nodes, which \
                 takes a minute at the most: wait some seconds, and try again"
            ),
            1 => format!(
                "{name} alone votes: `quire drain {name}` gives its vote to another node that lives, within seconds; then \
                 remove it"
            ),
            _ => format!(
                "without {name} no majority of the voters would be left, for ever: first bring others back, or join new ones"
            ),
        }));
    }
    let command = RemoveMember { id: id.0, by: AUDIT_ACTOR.to_owned() };
    site.cluster.propose(Kind::RemoveMember(command), COMMAND_TIMEOUT).await?;
    // So that a script's next removal is judged by those who vote then; this node itself has little time left to answer.
    if id != site.cluster.me().id {
        let _ =
            tokio::time::timeout(COMMAND_TIMEOUT, standing.wait_for(|now| !now.voters.contains(&id))).await;
    }
    changes_response(format!("{name} is removed, and ends by itself. {REMOVAL_ADVICE}"))
}

async fn transfer_leader(site: &ConsoleState, name: &str, id: NodeId) -> JsonResult {
    let (mut standing, meta) = (site.cluster.watch_status(), rows::meta(&site.cluster.view())?);
    let lives = site.cluster.is_alive(&meta, id);
    if let Some(answer) = check_transfer(&standing.borrow(), (name, id), lives)? {
        return changes_response(answer);
    }
    drop(propose_ask(site, AskWhat::Lead(id.0)).await?);
    site.cluster.request_leader_transfer(id).await.map_err(|error| bad_request(error.to_string()))?;
    let led = tokio::time::timeout(COMMAND_TIMEOUT, standing.wait_for(|now| now.leader == Some(id))).await;
    match led.is_ok() {
        true => changes_response(format!("{name} leads now")),
        false => Err(bad_request(format!("{name} was asked to lead, and does not yet: see `quire status`"))),
    }
}

/// Returns a message if the node leads already, an error if it cannot lead, and `None` if it may be asked to.
fn check_transfer(
    now: &RaftStatus,
    (name, id): (&str, NodeId),
    lives: bool,
) -> Result<Option<String>, ApiError> {
    // Raft names the last leader that it heard, also long after that one died.
    match now.leader.filter(|_| now.quorum) {
        None => Err(ProposeError::NoQuorum.into()),
        Some(leader) if leader == id => Ok(Some(format!("{name} leads already"))),
        Some(_) if !now.voters.contains(&id) => Err(bad_request(format!(
            "{name} does not vote, so it cannot lead: `quire members` shows who does"
        ))),
        // The leader would wait for it in silence, until the others vote.
        Some(_) if !lives => Err(bad_request(format!("{name} does not answer, so it cannot lead"))),
        Some(_) => Ok(None),
    }
}

/// Responds with a description of what changed.
pub(super) fn changes_response(changes: impl Serialize) -> JsonResult {
    Ok(Json(json!({ "changes": changes })))
}

/// Whether the voters that live are still a majority once `gone` is shut out. A node that does not vote
/// can always go.
fn majority_without(gone: NodeId, voters: &BTreeSet<NodeId>, alive: &BTreeSet<NodeId>) -> bool {
    let left = voters.intersection(alive).filter(|voter| **voter != gone).count();
    !voters.contains(&gone) || left * 2 > voters.len()
}

/// Whether other nodes get the votes that are missing without `gone`, as `membership::next_change` has it.
fn votes_are_moving(gone: NodeId, now: &RaftStatus, living: &[Member]) -> bool {
    let heirs = living.iter().filter(|member| member.id != gone.0 && !member.draining).count();
    let drained = living.iter().any(|member| member.id == gone.0 && member.draining);
    // Of two nodes one votes, and keeps its vote until it is drained.
    let passes_on = if now.voters.len() == 1 { drained } else { now.changing };
    now.quorum && (heirs > 1 || (heirs == 1 && passes_on))
}

async fn set_draining(site: &ConsoleState, id: NodeId, draining: bool) -> Result<(), ApiError> {
    let (draining, by) = (Some(draining), AUDIT_ACTOR.to_owned());
    let update = UpdateMember { id: id.0, draining, by, ..UpdateMember::default() };
    let outcome = site.cluster.propose(Kind::UpdateMember(update), COMMAND_TIMEOUT).await?;
    wait_applied(site, outcome.index).await;
    Ok(())
}

/// What is wrong here; as many seconds as the slowest of what is looked at.
async fn doctor(State(site): State<Arc<ConsoleState>>) -> Json<Value> {
    Json(json!(site.doctor.run_checks().await))
}

#[derive(Deserialize)]
struct EnrollOptions {
    upstream: String,
    code: String,
    pin: String,
    #[serde(default)]
    replace: bool,
}

async fn enroll(State(site): State<Arc<ConsoleState>>, Json(options): Json<EnrollOptions>) -> JsonResult {
    let registered = (site.enroll)(options.upstream, options.code, options.pin, options.replace).await;
    let name = registered.map_err(|error| bad_request(format!("{error:#}")))?;
    Ok(Json(json!({ "site": name })))
}

#[derive(Deserialize)]
struct SweepOptions {
    segment: Option<String>,
}

async fn sweep(State(site): State<Arc<ConsoleState>>, Json(options): Json<SweepOptions>) -> JsonResult {
    let units = rows::units(&site.cluster.view())?;
    let settings = site.cluster.settings().ok().flatten().unwrap_or_default();
    let exclude = &settings.discovery.exclude;
    let (names, asked) = lookup::sweep_targets(&units, exclude, &options.segment.unwrap_or_default());
    for name in names {
        drop(propose_ask(&site, AskWhat::SweepSegment(name)).await?);
    }
    changes_response(asked)
}

/// How far the sweep is that was asked for last.
async fn sweep_progress(
    State(site): State<Arc<ConsoleState>>,
    Query(options): Query<SweepOptions>,
) -> JsonResult {
    let segment = options.segment.unwrap_or_default();
    let mut units = rows::units(&site.cluster.view())?;
    units.retain(|unit| lookup::unit_matches(unit, &segment));
    let settings = site.cluster.settings().ok().flatten().unwrap_or_default();
    let quorum = site.cluster.watch_status().borrow().quorum;
    Ok(Json(progress(&units, &settings.discovery, quorum)))
}

/// Of these units those that were not swept since that was asked. Nobody sweeps a unit that no node has.
fn progress(units: &[UnitRow], discovery: &DiscoverySettings, quorum: bool) -> Value {
    let finished = |unit: &&UnitRow| quire_coordinator::schedule::progress::is_done(unit);
    let (given, unassigned): (Vec<&UnitRow>, Vec<&UnitRow>) = units.iter().partition(|unit| unit.node > 0);
    let (swept, due): (Vec<&UnitRow>, Vec<&UnitRow>) = given.into_iter().partition(finished);
    let mut progress = json::sweeps(due, discovery, quorum);
    progress["swept"] = json!(swept.len());
    progress["unassigned"] = json!(unassigned.len());
    progress
}

#[derive(Deserialize)]
struct ReadOptions {
    device: String,
}

async fn read(State(site): State<Arc<ConsoleState>>, Json(options): Json<ReadOptions>) -> JsonResult {
    let settings = site.cluster.settings().ok().flatten().unwrap_or_default();
    let device = lookup::find_readable_device(&site.cluster.view(), &settings, &options.device, false)?;
    let device = device.map_err(bad_request)?;
    propose_ask(&site, AskWhat::ReadDevice(device)).await
}

pub(super) async fn propose_ask(site: &ConsoleState, what: AskWhat) -> JsonResult {
    let command = Ask { by: AUDIT_ACTOR.to_owned(), what: Some(what) };
    let (changes, index) = propose(site, Kind::Ask(command)).await?;
    wait_applied(site, index).await;
    changes_response(changes)
}

/// Commits a command and says what changed.
pub(super) async fn propose_change(site: &ConsoleState, kind: Kind) -> JsonResult {
    changes_response(propose(site, kind).await?.0)
}

/// Commits a command; what changed, in words, and the index of its entry.
pub(super) async fn propose(site: &ConsoleState, kind: Kind) -> Result<(String, u64), ApiError> {
    let outcome = site.cluster.propose(kind, COMMAND_TIMEOUT).await?;
    let changes = match outcome.result {
        Some(Answer::Changes(changes)) => changes,
        _ => "done".to_owned(),
    };
    Ok((changes, outcome.index))
}

/// Waits until this node has applied an entry, so that the next request sees it. False on timeout.
pub(super) async fn wait_applied(site: &ConsoleState, index: u64) -> bool {
    let mut standing = site.cluster.watch_status();
    let applied = standing.wait_for(|now| now.applied >= index);
    tokio::time::timeout(COMMAND_TIMEOUT, applied).await.is_ok()
}

#[cfg(test)]
mod tests {
    use quire_proto::store::SweepMark;

    use super::*;

    #[test]
    fn a_data_directory_is_refused_where_its_socket_would_be() {
        for (length, end, fits) in [(94, "", true), (94, "/", true), (95, "", false)] {
            let dir = format!("/{}{end}", "x".repeat(length - 1));
            let dir = FilePath::new(&dir);
            let address = std::os::unix::net::SocketAddr::from_pathname(dir.join(CONTROL_SOCKET));
            assert_eq!(
                (address.is_ok(), check_socket_path(dir).is_ok()),
                (fits, fits),
                "{length} octets and {end:?}"
            );
        }
    }

    #[test]
    fn an_empty_file_in_force_is_not_the_same_as_no_settings() {
        assert_eq!(redacted_settings(0, ""), "");
        assert!(redacted_settings(7, "\n").contains("empty settings are in force"));
        assert_eq!(redacted_settings(7, "[http]\n"), "[http]\n");
    }

    #[test]
    fn a_sweep_ends_though_some_units_have_no_node() {
        let unit = |node, started_at_ms| UnitRow {
            node,
            asked_at_ms: 5,
            sweep: Some(SweepMark { started_at_ms, finished: true, ..SweepMark::default() }),
            ..UnitRow::default()
        };
        let told = |units: &[UnitRow]| {
            let progress = progress(units, &settings::Settings::default().discovery, true);
            ["units", "swept", "unassigned"].map(|key| progress[key].as_u64().unwrap())
        };
        assert_eq!(told(&[unit(1, 7), unit(2, 3), unit(0, 3)]), [1, 1, 1]);
        assert_eq!(told(&[unit(1, 7), unit(2, 8), unit(0, 3)]), [0, 2, 1]);
    }

    #[test]
    fn who_can_lead_is_said_by_name_and_nobody_dead_leads() {
        let voters = [1, 2, 3].map(NodeId).into();
        let good = RaftStatus { leader: Some(NodeId(1)), quorum: true, voters, ..RaftStatus::default() };
        let asked = |now: &RaftStatus, id| match check_transfer(now, ("n9", NodeId(id)), id != 3) {
            Ok(answer) => answer.unwrap_or_default(),
            Err(why) => why.1,
        };
        assert_eq!((asked(&good, 2).as_str(), asked(&good, 1).as_str()), ("", "n9 leads already"));
        assert!(asked(&good, 9).starts_with("n9 does not vote"));
        assert!(asked(&good, 3).starts_with("n9 does not answer"));
        let lost = RaftStatus { quorum: false, ..good };
        assert!(asked(&lost, 1).starts_with("no quorum") && asked(&lost, 2).starts_with("no quorum"));
    }

    #[test]
    fn whoever_removes_a_node_while_votes_move_is_told_to_wait() {
        let moves = |voters: &[u64], changing, living: &[(u64, bool)]| {
            let voters = voters.iter().copied().map(NodeId).collect();
            let now = RaftStatus { quorum: true, voters, changing, ..RaftStatus::default() };
            let member =
                |(id, draining): &(u64, bool)| Member { id: *id, draining: *draining, ..Member::default() };
            let living: Vec<Member> = living.iter().map(member).collect();
            let lost = RaftStatus { quorum: false, ..now.clone() };
            assert!(!votes_are_moving(NodeId(1), &lost, &living), "nobody can agree to it");
            votes_are_moving(NodeId(1), &now, &living)
        };
        assert!(moves(&[1], false, &[(1, true), (2, false)]), "a sole voter that is drained");
        assert!(!moves(&[1], false, &[(1, false), (2, false)]), "one that is not");
        assert!(moves(&[1, 2], true, &[(1, true), (2, false)]), "halfway");
        assert!(moves(&[1, 2, 3], false, &[(1, true), (2, false), (4, false)]), "3 is dead, 4 gets its vote");
        assert!(!moves(&[1, 2, 3], false, &[(1, true), (2, false)]), "3 is dead, and nobody else is there");
    }

    #[test]
    fn no_removal_may_cost_the_quorum() {
        let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<BTreeSet<_>>();
        let three = ids(&[1, 2, 3]);
        assert!(majority_without(NodeId(2), &three, &three));
        assert!(majority_without(NodeId(3), &three, &ids(&[1, 2])), "a dead one");
        assert!(!majority_without(NodeId(2), &three, &ids(&[1, 2])), "a living one while another is dead");
        assert!(!majority_without(NodeId(1), &ids(&[1]), &ids(&[1, 2])), "the only voter");
        assert!(majority_without(NodeId(2), &ids(&[1]), &ids(&[1, 2])), "a learner");
    }
}
