//! The task that reports how many packets this node has sent.
//!
//! A report is a deferred observation, so it usually shares a log entry with readings or marks. A node that sends nothing
//! reports nothing. A crash loses only what was not yet reported.

use std::time::Duration;

use quire_cluster::{Cluster, clock};
use quire_coordinator::schedule::pacing;
use quire_coordinator::store::sent_packets::{self, day_of};
use quire_device::web::connections;
use quire_proto::id::Millis;
use quire_proto::store::observation::What;
use quire_proto::store::{Observation, PacketCounts};
use quire_snmp::{PacketKind, Snmp};
use tokio_util::sync::CancellationToken;

const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// So many packets are reported at the next poll.
const MANY_PACKETS: u64 = 1_000;
/// Fewer wait this long.
const REPORT_INTERVAL: Duration = Duration::from_secs(300);

pub(crate) struct PacketReporter {
    cluster: Cluster,
    snmp: Snmp,
    /// The counters at the last report.
    reported: PacketCounts,
}

impl PacketReporter {
    /// Call it before anything is sent.
    pub(crate) fn new(cluster: Cluster, snmp: Snmp) -> Self {
        // The count of connections is the process's, in which a node may have run before.
        let reported = counters(&snmp);
        PacketReporter { cluster, snmp, reported }
    }

    /// Runs until `stop` is cancelled. It also reports at `stop_collecting`, after which the node still commits its spool.
    pub(crate) async fn run(
        mut self,
        stop_collecting: CancellationToken,
        stop: CancellationToken,
    ) -> anyhow::Result<()> {
        let mut reported_at = clock::monotonic();
        while stop_collecting.run_until_cancelled(clock::sleep(POLL_INTERVAL)).await.is_some() {
            let now = clock::monotonic();
            if is_due(self.unreported(), now - reported_at, clock::now()) {
                self.report(pacing::until_next_batch(u64::MAX, clock::now()))?;
                reported_at = now;
            }
        }

        self.report(Duration::ZERO)?;
        stop.cancelled().await;
        self.report(Duration::ZERO)
    }

    fn unreported(&self) -> PacketCounts {
        sent_packets::combine(counters(&self.snmp), self.reported, u64::saturating_sub)
    }

    /// Puts the new packets into the spool, where they may wait for `delay`.
    fn report(&mut self, delay: Duration) -> anyhow::Result<()> {
        let sent = self.unreported();
        if sent != PacketCounts::default() {
            let what = Some(What::Packets(sent));
            let observation = Observation { at_ms: clock::now().0, what, ..Observation::default() };
            if let Err(error) = self.cluster.spool().append_deferred(vec![observation], delay) {
                tracing::debug!(%error, "the count of sent packets is not stored yet; retrying");
                return Ok(());
            }
        }

        self.reported = sent_packets::combine(self.reported, sent, u64::saturating_add);
        Ok(())
    }
}

fn counters(snmp: &Snmp) -> PacketCounts {
    let sent = snmp.packets_by_kind();
    PacketCounts {
        search: sent[PacketKind::Search],
        between_sweeps: sent[PacketKind::BetweenSweeps],
        reads: sent[PacketKind::Read],
        checks: sent[PacketKind::Check],
        pings: sent[PacketKind::Ping],
        tcp_connections: connections::attempts(),
    }
}

/// Whether a poll reports. A report counts for the day on which it is made, so the last poll of each day does.
fn is_due(unreported: PacketCounts, since_report: Duration, now: Millis) -> bool {
    let next_poll = Millis(now.0 + POLL_INTERVAL.as_millis() as u64);
    sent_packets::total(unreported).saturating_add(unreported.tcp_connections) >= MANY_PACKETS
        || since_report >= REPORT_INTERVAL
        || day_of(next_poll) != day_of(now)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_packets_are_reported_only_after_five_minutes_or_before_midnight() {
        let due = |reads, seconds, now: &str| {
            let unreported = PacketCounts { reads, ..PacketCounts::default() };
            is_due(unreported, Duration::from_secs(seconds), now.parse().unwrap())
        };

        assert!(!due(999, 290, "2027-01-04T23:59:49Z"));
        assert!(due(1_000, 10, "2027-01-04T12:00:00Z"));
        assert!(due(1, 300, "2027-01-04T12:00:00Z"));
        assert!(due(1, 10, "2027-01-04T23:59:51Z"));
    }
}
