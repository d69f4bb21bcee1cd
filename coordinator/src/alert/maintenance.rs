//! The grace period for planned maintenance: a built-in alert that a drained node causes waits for hours, not a minute.
//!
//! Only the delay changes, and never the condition. So an open alert stays open when its node is drained, and resuming a
//! node that is still away ends the wait. A site's own rules keep their `for`.

use quire_proto::store::{Member, Meta};

use super::subject::AlertSubject;
use crate::health::overdue;
use crate::metering::lost_meters;
use crate::network::printer_reach::gets_all_meters;
use crate::settings::AlertRule;
use crate::settings::builtin_rules::DrainExcuse;
use crate::store::rows;
use crate::store::tables::TableRead;

/// Longer than it takes to patch and reboot a machine, and short enough to notice a forgotten one on the same day.
const DRAIN_GRACE_MS: u64 = 4 * 3_600_000;
/// An alert still waits this long after its excuse has ended, because a resumed node needs a moment to get its work back.
pub(super) const SETTLE_MS: u64 = 60_000;

/// The ids of the drained nodes.
pub(super) struct DrainedNodes(Vec<u64>);

impl DrainedNodes {
    pub(super) fn of(members: &[Member]) -> DrainedNodes {
        DrainedNodes(members.iter().filter(|member| member.draining).map(|member| member.id).collect())
    }

    /// How long a rule's condition must hold for this subject.
    pub(super) fn delay_ms(
        &self,
        tables: &(impl TableRead + ?Sized),
        meta: &Meta,
        rule: &AlertRule,
        subject: AlertSubject<'_>,
    ) -> u64 {
        let excuse = rule.builtin.as_ref().and_then(|builtin| builtin.drain_excuse);
        let Some(excuse) = excuse.filter(|_| !self.0.is_empty()) else { return rule.for_ms };

        let is_excused = match (excuse, subject) {
            (DrainExcuse::OwnNode, AlertSubject::Node { member, .. }) => member.draining,
            (DrainExcuse::AbsentPeer, _) => {
                self.0.iter().any(|node| rows::node_liveness(meta, *node).is_none())
            }
            (DrainExcuse::UnassignedWork, _) => {
                meta.overdue.as_ref().is_some_and(overdue::is_only_unassigned_work)
            }
            (DrainExcuse::OnlyMeters, AlertSubject::Device(device)) if !device.lost_meters.is_empty() => {
                // A row that cannot be read excuses nothing.
                let results = lost_meters::reach_results(tables, device.row).unwrap_or_default();
                results.iter().any(|result| self.0.contains(&result.node) && gets_all_meters(result))
            }
            (DrainExcuse::OwnNode | DrainExcuse::OnlyMeters, _) => false,
        };
        if is_excused { DRAIN_GRACE_MS } else { rule.for_ms }
    }
}
