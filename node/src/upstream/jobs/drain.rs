//! Node jobs: drain and resume. Unlike the site's own admin, the Web Admin may not leave a network without a node.
//!
//! Jobs run one after the other on the leader, so the check of a second drain sees the first.

use quire_cluster::{Cluster, clock};
use quire_coordinator::planner::{NodeView, OnlyReaders, PlanView};
use quire_coordinator::store::rows;
use quire_proto::id::{Millis, NodeId};
use quire_proto::message;
use quire_proto::store::{Member, UpdateMember};
use quire_proto::upstream::NodeJob;

use super::{JobFailure, checked_name, refusal};

/// Checks a node job, and returns the change to commit.
pub(super) fn resolve(cluster: &Cluster, by: String, job: &NodeJob) -> Result<UpdateMember, JobFailure> {
    let tables = cluster.view();
    let name = checked_name(&job.name)?;
    let meta = rows::meta(&tables)?;
    let members = rows::members(&tables)?;

    let mut named = members.iter().filter(|member| member.name == name);
    let member = named.next().ok_or_else(|| refusal(message::node_unknown(name)))?;
    if named.next().is_some() {
        return Err(refusal(message::node_ambiguous(name)));
    }

    if job.drain && !member.draining && !member.witness {
        let node_view =
            |member: &Member| NodeView::of(member, cluster.is_alive(&meta, NodeId(member.id)), Millis(0));
        let settings = cluster.settings()?.unwrap_or_default();
        let plan = PlanView::read(&tables, &settings, members.iter().map(node_view).collect(), clock::now())?;
        if !plan.has_other_collector(NodeId(member.id)) {
            return Err(refusal(message::last_working_node()));
        }

        let is_only_reader = OnlyReaders::count_for(&tables, &settings, NodeId(member.id))?
            .is_some_and(|reader| reader.is_working);
        if is_only_reader || plan.has_unit_only_for(NodeId(member.id)) {
            return Err(refusal(message::node_irreplaceable()));
        }
    }

    Ok(UpdateMember { id: member.id, draining: Some(job.drain), by, ..UpdateMember::default() })
}
