//! The members' probe results, in the form that the consoles draw.

use quire_proto::cluster::HealthReport;
use quire_proto::id::{Millis, NodeId};
use quire_proto::store::heard::Stall;
use quire_proto::store::{Member, Meta};
use quire_proto::upstream::ReportedLinks;

use super::NodeHealth;
use crate::store::rows;

/// How long the report of a peer that still answers is shown. Followers of a large cluster probe each other every 24 s.
const ANSWERING_REPORT_TTL_MS: u64 = 60_000;

impl NodeHealth {
    /// The links of each of `members`, with peers given by their position in that list. A member without a recent
    /// report has no links.
    pub fn links(&self, members: &[Member], meta: &Meta, now: Millis) -> Vec<ReportedLinks> {
        let gets_only_heartbeats =
            |id| rows::node_liveness(meta, id).is_some_and(|heard| heard.stall() == Stall::NoPath);

        let links_of = |member: &Member| {
            let mut links = ReportedLinks::default();
            let Some(report) = self.recent_report(NodeId(member.id), now) else { return links };

            for (position, peer) in (0..).zip(members) {
                let list = match peer.id {
                    id if report.reachable.contains(&id) => &mut links.direct,
                    id if report.relayed.contains(&id) => &mut links.relayed,
                    id if !report.unreachable.contains(&id) => continue,
                    id if member.id == meta.claim_node && gets_only_heartbeats(id) => &mut links.lossy,
                    _ => &mut links.failed,
                };
                list.push(position);
            }
            links
        };

        members.iter().map(links_of).collect()
    }

    pub(super) fn recent_report(&self, node: NodeId, now: Millis) -> Option<&HealthReport> {
        let known = self.reports.0.get(&node)?;
        if !self.paths.works(node) {
            return self.reports.fresh(node, now);
        }

        let age_ms = now.0.saturating_sub(known.confirmed_at.0);
        (age_ms < ANSWERING_REPORT_TTL_MS).then_some(&known.report)
    }
}
