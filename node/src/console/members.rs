//! An operator's actions on nodes: drain, resume, remove and transfer of leadership.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::extract::{Path, State};
use quire_coordinator::planner::NodeView;
use quire_coordinator::store::rows;
use quire_proto::id::{Millis, NodeId};
use quire_proto::store::ask::What as AskWhat;
use quire_proto::store::command::Kind;
use quire_proto::store::{Member, RemoveMember, UpdateMember};

use super::control::{
    AUDIT_ACTOR, ApiError, COMMAND_TIMEOUT, JsonResult, bad_request, changes_response, propose_ask,
    wait_applied,
};
use super::{ConsoleState, explain};
use crate::cluster::{ProposeError, RaftStatus};

/// The advice that `quire remove` prints last.
const REMOVAL_ADVICE: &str = "If someone else may have its disk: check `quire token list`, then `quire rotate key`, \
    then `quire rotate ca`, and make no join token before that; then other credentials on the devices and in the settings.";

/// The handler of the control socket.
pub(super) async fn act(
    State(site): State<Arc<ConsoleState>>,
    Path((name, verb)): Path<(String, String)>,
) -> JsonResult {
    match verb.as_str() {
        "drain" => {
            let unread = match drain(&site, &name, AUDIT_ACTOR).await? {
                (0, _) => String::new(),
                (left, all) => format!(
                    ". No node can take {left} of {all} address ranges now, so their devices are not read: `quire doctor` says why"
                ),
            };
            changes_response(format!("{name} is drained: it gets no work{unread}"))
        }
        "resume" => {
            resume(&site, &name, AUDIT_ACTOR).await?;
            changes_response(format!("{name} gets work again"))
        }
        "remove" => {
            remove(&site, &name, AUDIT_ACTOR).await?;
            changes_response(format!("{name} is removed, and shuts down. {REMOVAL_ADVICE}"))
        }
        "lead" => transfer_leader(&site, &name, find(&site, &name)?).await,
        other => Err(bad_request(format!("`{other}` cannot be done to a node"))),
    }
}

/// The one member with this name.
fn find(site: &ConsoleState, name: &str) -> Result<NodeId, ApiError> {
    let members = rows::members(&site.cluster.view())?;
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

/// Takes all work from a node. Returns how many units no node can take now, and the number of all units.
pub(super) async fn drain(site: &ConsoleState, name: &str, by: &str) -> Result<(usize, usize), ApiError> {
    set_draining(site, find(site, name)?, true, by).await?;
    let (view, settings) = (site.cluster.view(), site.cluster.settings().ok().flatten().unwrap_or_default());
    let meta = rows::meta(&view)?;
    let lives = |member: &Member| site.cluster.is_alive(&meta, NodeId(member.id));
    let node = |member: &Member| NodeView::of(member, lives(member), Millis(0));
    let nodes = rows::members(&view)?.iter().map(node).collect();
    Ok(explain::count_unassigned(&view, &settings, nodes)?)
}

/// Gives a drained node work again.
pub(super) async fn resume(site: &ConsoleState, name: &str, by: &str) -> Result<(), ApiError> {
    set_draining(site, find(site, name)?, false, by).await
}

/// Removes a node, unless that would cost the quorum.
pub(super) async fn remove(site: &ConsoleState, name: &str, by: &str) -> Result<(), ApiError> {
    let id = find(site, name)?;
    let mut standing = site.cluster.watch_status();
    let now = standing.borrow().clone();
    let view = site.cluster.view();
    let meta = rows::meta(&view)?;
    // Who was removed a moment ago may still be heard, and votes until the others have agreed on that.
    let mut living = rows::members(&view)?;
    if living.len() == 1 {
        return Err(bad_request("the last node cannot be removed"));
    }
    living.retain(|member| rows::node_liveness(&meta, member.id).is_some());
    let alive = living.iter().map(|member| NodeId(member.id)).collect();
    if !majority_without(id, &now.voters, &alive) {
        return Err(bad_request(match now.voters.len() {
            _ if votes_are_moving(id, &now, &living) => format!(
                "without {name} no majority of the voters would be left yet, but votes are moving to other nodes, which \
                 takes a minute at the most: wait some seconds, and try again"
            ),
            1 => format!(
                "{name} is the only voter: `quire drain {name}` gives its vote to another online node, within seconds; then \
                 remove it"
            ),
            _ => format!(
                "without {name} no majority of the voters would be left: first bring others back, or join new ones"
            ),
        }));
    }
    let command = RemoveMember { id: id.0, by: by.to_owned() };
    let outcome = site.cluster.propose(Kind::RemoveMember(command), COMMAND_TIMEOUT).await?;
    // So that a script's next removal is judged by those who vote then; this node itself has little time left to answer.
    if id != site.cluster.me().id {
        wait_applied(site, outcome.index).await;
        let _ =
            tokio::time::timeout(COMMAND_TIMEOUT, standing.wait_for(|now| !now.voters.contains(&id))).await;
    }
    Ok(())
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

async fn set_draining(site: &ConsoleState, id: NodeId, draining: bool, by: &str) -> Result<(), ApiError> {
    let (draining, by) = (Some(draining), by.to_owned());
    let update = UpdateMember { id: id.0, draining, by, ..UpdateMember::default() };
    let outcome = site.cluster.propose(Kind::UpdateMember(update), COMMAND_TIMEOUT).await?;
    wait_applied(site, outcome.index).await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_can_lead_is_said_by_name_and_nobody_dead_leads() {
        let voters = [1, 2, 3].map(NodeId).into();
        let good = RaftStatus { leader: Some(NodeId(1)), quorum: true, voters, ..RaftStatus::default() };
        let asked = |now: &RaftStatus, id| match check_transfer(now, ("n9", NodeId(id)), id != 3) {
            Ok(answer) => answer.unwrap_or_default(),
            Err(why) => why.message().to_owned(),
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
