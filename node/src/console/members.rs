//! An operator's actions on nodes: drain, resume, remove, transfer of leadership, and the question whether one may stop.

pub(super) mod only_readers;

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use quire_cluster::{Cluster, ProposeError, RaftStatus, clock};
use quire_coordinator::planner::{NodeView, OnlyReaders};
use quire_coordinator::raft::deadlines::LONG_COMMIT_TIMEOUT;
use quire_coordinator::raft::readiness::StopRefusal;
use quire_coordinator::store::rows;
use quire_proto::id::{Millis, NodeId};
use quire_proto::store::ask::What as AskWhat;
use quire_proto::store::command::Kind;
use quire_proto::store::{Member, Meta, RemoveMember, UpdateMember};

use super::control::messages::{StopCheckOptions, StopCheckReply};
use super::control::{
    ApiError, JsonResult, audit_actor, bad_request, changes_response, propose_ask, wait_applied,
};
use super::{ConsoleState, explain};

/// The advice that `quire remove` prints last.
const REMOVAL_ADVICE: &str = "If someone else may have its disk: check `quire token list`, then `quire rotate key`, then `quire \
    rotate ca`, and make no join token before that; then change the credentials on the devices and in \
    the settings.";

/// The control socket's handler for an action on a node.
pub(super) async fn act(
    State(state): State<Arc<ConsoleState>>,
    Path((name, verb)): Path<(String, String)>,
) -> JsonResult {
    match verb.as_str() {
        "drain" => {
            let only_reader = only_reader_warning(&state.cluster, find_member_id(&state.cluster, &name)?)?;
            let mut warnings = drain(&state, &name, &audit_actor()).await?;
            warnings.extend(only_reader);

            let warnings: String = warnings.iter().map(|warning| format!("\nwarning: {warning}")).collect();
            changes_response(format!("{name} is drained: it gets no work{warnings}"))
        }
        "resume" => {
            resume(&state, &name, &audit_actor()).await?;
            changes_response(format!("{name} gets work again"))
        }
        "remove" => {
            remove(&state, &name, &audit_actor()).await?;
            changes_response(format!("{name} is removed, and shuts down. {REMOVAL_ADVICE}"))
        }
        "lead" => transfer_leader(&state, &name, find_member_id(&state.cluster, &name)?).await,
        other => Err(bad_request(format!(
            "`{other}` cannot be done to a node: choose drain, resume, remove or lead"
        ))),
    }
}

/// Returns the id of the member with this name, if there is exactly one.
fn find_member_id(cluster: &Cluster, name: &str) -> Result<NodeId, ApiError> {
    let members = rows::members(&cluster.view())?;
    let named: Vec<u64> =
        members.iter().filter(|member| member.name == name).map(|member| member.id).collect();

    match named[..] {
        [id] => Ok(NodeId(id)),
        [] => {
            let known: Vec<&str> = members.iter().map(|member| member.name.as_str()).collect();
            Err(bad_request(format!("no node `{name}`: there are {}", known.join(", "))))
        }
        _ => Err(bad_request(format!(
            "several nodes are named `{name}`: start one of them with another --name"
        ))),
    }
}

/// The ids of the printers that only the named node reaches.
pub(super) fn printers_only_of(cluster: &Cluster, name: &str) -> Result<BTreeSet<String>, ApiError> {
    let id = find_member_id(cluster, name)?;
    let settings = cluster.settings().ok().flatten().unwrap_or_default();
    let tables = cluster.view();
    Ok(OnlyReaders::read(&tables, &settings)?.printers_of(&tables, id)?)
}

/// The warning that some printers are not read without a node.
fn only_reader_warning(cluster: &Cluster, id: NodeId) -> Result<Option<String>, ApiError> {
    let settings = cluster.settings().ok().flatten().unwrap_or_default();
    let reader = OnlyReaders::count_for(&cluster.view(), &settings, id)?;
    Ok(reader.map(|reader| {
        format!("{reader}, which no other node can read. {} has the list.", reader.list_command())
    }))
}

/// The control socket's handler for `quire ok-to-stop`. It fails unless the node may stop.
pub(super) async fn ok_to_stop(
    State(state): State<Arc<ConsoleState>>,
    Json(options): Json<StopCheckOptions>,
) -> JsonResult<StopCheckReply> {
    let cluster = &state.cluster;
    let (id, node) = match options.node {
        Some(name) => (find_member_id(&state.cluster, &name)?, name),
        None => (cluster.me().id, cluster.me().name.clone()),
    };

    let only_reader = only_reader_warning(cluster, id)?;
    if let Err(refusal) = cluster.check_stop(id).await {
        let why = explain_refused_stop(cluster, &refusal)?;
        let cost = only_reader.map(|warning| format!(". {warning}")).unwrap_or_default();
        return Err(ApiError::unavailable(format!("{node} may not stop now: {why}{cost}")));
    }

    let view = cluster.view();
    let warning = is_last_with_certificate(id, &rows::meta(&view)?, &rows::members(&view)?).then(|| {
        format!(
            "only {node} has a certificate for the Web Admin. If it is rebuilt before the Web Admin is reachable, the \
             site must enrol again"
        )
    });
    Ok(Json(StopCheckReply { node, warning, only_reader }))
}

fn is_last_with_certificate(id: NodeId, meta: &Meta, members: &[Member]) -> bool {
    let holders = members.iter().filter(|member| {
        !member.upstream_certificate_der.is_empty() && rows::node_liveness(meta, member.id).is_some()
    });
    meta.upstream.is_some() && holders.map(|member| member.id).eq([id.0])
}

fn explain_refused_stop(cluster: &Cluster, refusal: &StopRefusal) -> Result<String, ApiError> {
    let view = cluster.view();
    let meta = rows::meta(&view)?;
    let members = rows::members(&view)?;
    let own_backlog = cluster.health().own_backlog(clock::monotonic_millis());

    let describe_voter = |id: &NodeId| {
        let Some(member) = members.iter().find(|member| member.id == id.0) else {
            return "the vote of a former member has not moved yet".to_owned();
        };
        match cluster.backlog_of(member, &meta) {
            Some(_) => format!("{} is catching up", member.name),
            None => format!("{} is offline", member.name),
        }
    };

    Ok(match refusal {
        StopRefusal::NoQuorum if own_backlog.is_some() => {
            format!("{} is catching up, and cannot tell yet", cluster.me().name)
        }
        StopRefusal::NoQuorum => format!("{} sees no quorum", cluster.me().name),
        StopRefusal::VotersChanging => "the voters are changing, which takes some seconds".to_owned(),
        StopRefusal::OnlyVoter if members.len() == 1 => "it is the only node".to_owned(),
        StopRefusal::OnlyVoter => {
            "it is the only voter. A drained node gives its vote to another that is online".to_owned()
        }
        StopRefusal::VotersMissing(voters) => {
            let reasons: Vec<String> = voters.iter().map(describe_voter).collect();
            format!("the site would lose its quorum, because {}", reasons.join(" and "))
        }
        StopRefusal::OnlyRelay => {
            "the other voters reach each other only through it; `quire doctor` names the link".to_owned()
        }
    })
}

/// Takes all work from a node. Returns warnings: about work that no node can take, and if the node may not stop.
pub(super) async fn drain(state: &ConsoleState, name: &str, by: &str) -> Result<Vec<String>, ApiError> {
    let id = find_member_id(&state.cluster, name)?;
    let index = set_draining(state, id, true, by).await?;

    let mut warnings = Vec::new();
    if let (unassigned @ 1.., all) = count_unassigned(state)? {
        warnings.push(format!(
            "No node can take {unassigned} of {all} address ranges now, so their devices are not read."
        ));
    }
    if let Err(refusal) = state.cluster.check_stop_after(id, index).await {
        warnings
            .push(format!("Do not stop {name} yet: {}.", explain_refused_stop(&state.cluster, &refusal)?));
    }
    Ok(warnings)
}

/// How many units no node can take now, and the number of all units.
fn count_unassigned(state: &ConsoleState) -> Result<(usize, usize), ApiError> {
    let view = state.cluster.view();
    let settings = state.cluster.settings().ok().flatten().unwrap_or_default();
    let meta = rows::meta(&view)?;
    let is_alive = |member: &Member| state.cluster.is_alive(&meta, NodeId(member.id));
    let node_view = |member: &Member| NodeView::of(member, is_alive(member), Millis(0));
    let nodes = rows::members(&view)?.iter().map(node_view).collect();
    Ok(explain::count_unassigned(&view, &settings, nodes)?)
}

/// Gives a drained node work again.
pub(super) async fn resume(state: &ConsoleState, name: &str, by: &str) -> Result<(), ApiError> {
    set_draining(state, find_member_id(&state.cluster, name)?, false, by).await.map(drop)
}

/// Removes a node, unless that would cost the quorum.
pub(super) async fn remove(state: &ConsoleState, name: &str, by: &str) -> Result<(), ApiError> {
    let id = find_member_id(&state.cluster, name)?;
    let mut status_watch = state.cluster.watch_status();
    let status = status_watch.borrow().clone();
    let view = state.cluster.view();
    let meta = rows::meta(&view)?;

    // Only current members count as alive. A node that was just removed may still send heartbeats, and it remains a voter
    // until the others have agreed on its removal.
    let mut live_members = rows::members(&view)?;
    if live_members.len() == 1 {
        return Err(bad_request("the last node cannot be removed: to end the cluster, stop this node"));
    }
    live_members.retain(|member| state.cluster.was_heard(&meta, NodeId(member.id)));
    let alive = live_members.iter().map(|member| NodeId(member.id)).collect();
    if !majority_without(id, &status.voters, &alive) {
        return Err(bad_request(explain_refused_removal(name, id, &status, &live_members)));
    }

    let command = RemoveMember { id: id.0, by: by.to_owned() };
    let outcome = state.cluster.propose(Kind::RemoveMember(command), LONG_COMMIT_TIMEOUT).await?;

    // Wait for the new set of voters, so that a script's next removal is checked against it. A node that removes itself
    // does not wait, because it has little time left to respond.
    if id != state.cluster.me().id {
        wait_applied(state, outcome.index).await;
        let lost_vote = status_watch.wait_for(|status| !status.voters.contains(&id));
        let _ = tokio::time::timeout(LONG_COMMIT_TIMEOUT, lost_vote).await;
    }
    Ok(())
}

/// Tells the operator what to do when removing a node would cost the quorum.
fn explain_refused_removal(name: &str, id: NodeId, status: &RaftStatus, live_members: &[Member]) -> String {
    if votes_are_moving(id, status, live_members) {
        format!(
            "without {name} no majority of the voters would be left yet, but votes are moving to other nodes, which \
             takes a minute at the most: wait some seconds, and try again"
        )
    } else if status.voters.len() == 1 {
        format!(
            "{name} is the only voter: `quire drain {name}` gives its vote to another online node, within seconds; then \
             remove it"
        )
    } else {
        format!(
            "without {name} no majority of the voters would be left: first bring others back, or join new ones"
        )
    }
}

async fn transfer_leader(state: &ConsoleState, name: &str, id: NodeId) -> JsonResult {
    let mut status_watch = state.cluster.watch_status();
    let meta = rows::meta(&state.cluster.view())?;
    let is_alive = state.cluster.is_alive(&meta, id);
    if let Some(message) = check_transfer(&status_watch.borrow(), name, id, is_alive)? {
        return changes_response(message);
    }

    drop(propose_ask(state, AskWhat::Lead(id.0)).await?);
    state.cluster.request_leader_transfer(id).await?;

    let became_leader = status_watch.wait_for(|status| status.leader == Some(id));
    if tokio::time::timeout(LONG_COMMIT_TIMEOUT, became_leader).await.is_err() {
        return Err(ApiError::unavailable(format!(
            "{name} was asked to lead, and does not yet: see `quire status`"
        )));
    }
    changes_response(format!("{name} leads now"))
}

/// Returns a message if the node leads already, an error if it cannot lead, and `None` if it may be asked to.
fn check_transfer(
    status: &RaftStatus,
    name: &str,
    id: NodeId,
    is_alive: bool,
) -> Result<Option<String>, ApiError> {
    // Raft names the last leader that it heard, also long after that one died.
    match status.leader.filter(|_| status.quorum) {
        None => Err(ProposeError::NoQuorum.into()),
        Some(leader) if leader == id => Ok(Some(format!("{name} leads already"))),
        Some(_) if !status.voters.contains(&id) => Err(bad_request(format!(
            "{name} does not vote, so it cannot lead: `quire members` shows who does"
        ))),
        // The leader would go silent while it waits for that node, until the others hold an election.
        Some(_) if !is_alive => Err(bad_request(format!("{name} does not answer, so it cannot lead"))),
        Some(_) => Ok(None),
    }
}

/// Whether the live voters other than `removed` are a majority of all voters. A node that does not vote can always be
/// removed.
fn majority_without(removed: NodeId, voters: &BTreeSet<NodeId>, alive: &BTreeSet<NodeId>) -> bool {
    let left = voters.intersection(alive).filter(|voter| **voter != removed).count();
    !voters.contains(&removed) || left * 2 > voters.len()
}

/// Whether `membership::next_change` is giving other nodes the votes that are missing without `removed`.
fn votes_are_moving(removed: NodeId, status: &RaftStatus, live_members: &[Member]) -> bool {
    let successors = live_members.iter().filter(|member| member.id != removed.0 && !member.draining).count();
    let drained = live_members.iter().any(|member| member.id == removed.0 && member.draining);
    // In a cluster of two nodes only one votes, and it keeps its vote until it is drained.
    let vote_moves = if status.voters.len() == 1 { drained } else { status.changing };
    status.quorum && (successors > 1 || (successors == 1 && vote_moves))
}

/// Returns the log index of the change.
async fn set_draining(state: &ConsoleState, id: NodeId, draining: bool, by: &str) -> Result<u64, ApiError> {
    let update =
        UpdateMember { id: id.0, draining: Some(draining), by: by.to_owned(), ..UpdateMember::default() };
    let outcome = state.cluster.propose(Kind::UpdateMember(update), LONG_COMMIT_TIMEOUT).await?;
    wait_applied(state, outcome.index).await;
    Ok(outcome.index)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_transfer_needs_a_quorum_and_a_live_voter() {
        let voters = [1, 2, 3].map(NodeId).into();
        let healthy = RaftStatus { leader: Some(NodeId(1)), quorum: true, voters, ..RaftStatus::default() };
        let check = |status: &RaftStatus, id| match check_transfer(status, "n9", NodeId(id), id != 3) {
            Ok(answer) => answer.unwrap_or_default(),
            Err(why) => why.message().to_owned(),
        };

        assert_eq!((check(&healthy, 2).as_str(), check(&healthy, 1).as_str()), ("", "n9 leads already"));
        assert!(check(&healthy, 9).starts_with("n9 does not vote"));
        assert!(check(&healthy, 3).starts_with("n9 does not answer"));

        let lost = RaftStatus { quorum: false, ..healthy };
        assert!(check(&lost, 1).starts_with("no quorum") && check(&lost, 2).starts_with("no quorum"));
    }

    #[test]
    fn voter_change_counts_as_pending_only_with_a_quorum_and_a_node_to_take_the_vote() {
        let moves = |voters: &[u64], changing, live_members: &[(u64, bool)]| {
            let voters = voters.iter().copied().map(NodeId).collect();
            let status = RaftStatus { quorum: true, voters, changing, ..RaftStatus::default() };
            let member =
                |(id, draining): &(u64, bool)| Member { id: *id, draining: *draining, ..Member::default() };
            let live_members: Vec<Member> = live_members.iter().map(member).collect();
            let lost = RaftStatus { quorum: false, ..status.clone() };
            assert!(!votes_are_moving(NodeId(1), &lost, &live_members), "nobody can agree to it");
            votes_are_moving(NodeId(1), &status, &live_members)
        };

        assert!(moves(&[1], false, &[(1, true), (2, false)]), "a sole voter that is drained");
        assert!(!moves(&[1], false, &[(1, false), (2, false)]), "one that is not");
        assert!(moves(&[1, 2], true, &[(1, true), (2, false)]), "halfway");
        assert!(moves(&[1, 2, 3], false, &[(1, true), (2, false), (4, false)]), "3 is dead, 4 gets its vote");
        assert!(!moves(&[1, 2, 3], false, &[(1, true), (2, false)]), "3 is dead, and nobody else is there");
    }

    #[test]
    fn node_removal_is_allowed_only_if_a_live_majority_remains() {
        let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<BTreeSet<_>>();
        let three = ids(&[1, 2, 3]);

        assert!(majority_without(NodeId(2), &three, &three));
        assert!(majority_without(NodeId(3), &three, &ids(&[1, 2])), "a dead one");
        assert!(!majority_without(NodeId(2), &three, &ids(&[1, 2])), "a living one while another is dead");
        assert!(!majority_without(NodeId(1), &ids(&[1]), &ids(&[1, 2])), "the only voter");
        assert!(majority_without(NodeId(2), &ids(&[1]), &ids(&[1, 2])), "a learner");
    }
}
