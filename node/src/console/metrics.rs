//! The node's Prometheus metrics: their descriptions, and the gauges that are set at each scrape.

use quire_cluster::{DiskSpace, RaftRole};
use quire_coordinator::store::rows;
use quire_proto::id::NodeId;

use super::ConsoleState;
use super::objects::why_not_ready;

/// The name and help text of each metric.
const METRICS: [(&str, &str); 29] = [
    ("quire_quorum", "1 with quorum, else 0"),
    ("quire_failure_tolerance", "Voters that may fail now without the loss of the quorum"),
    ("quire_ready", "1 while /readyz succeeds, else 0"),
    ("quire_leader", "1 on the leader, else 0"),
    ("quire_disk_low", "1 while this node's disk is nearly full, else 0"),
    ("quire_backup_failed", "1 if this node's latest daily backup failed, else 0"),
    ("quire_backup_time_seconds", "Unix time of this node's latest daily backup"),
    ("quire_enrolled", "1 if the cluster reports to a Web Admin, else 0"),
    ("quire_outbox_acked", "Number of the last entry that the Web Admin confirmed"),
    ("quire_members_down", "Members that do not answer"),
    ("quire_term", "Raft's term: it rises with every election"),
    ("quire_applied_index", "Last log entry applied"),
    ("quire_heartbeat_seconds", "Heartbeat interval; timeouts are multiples of it"),
    ("quire_fsync_p99_seconds", "Duration of this node's synced writes, 99th percentile"),
    ("quire_devices", "Devices, without expired ones"),
    ("quire_alerts_open", "Open alerts"),
    ("quire_alerts_dropped_total", "Times that an alert was not raised, because the site had too many"),
    ("quire_outbox_pending", "Entries that the Web Admin does not have yet"),
    (
        "quire_upstream_sent_bytes_total",
        "Bytes that this node sent to the Web Admin, after compression and TLS",
    ),
    ("quire_snmp_packets_sent_total", "SNMP packets sent"),
    ("quire_snmp_packets_received_total", "SNMP packets received"),
    ("quire_snmp_timeouts_total", "SNMP requests without an answer"),
    ("quire_snmp_ignored_total", "SNMP answers that were not accepted"),
    ("quire_script_failures_total", "Failed runs of profiles"),
    ("quire_hints_total", "Hints that this node took or dropped, by source and outcome"),
    ("quire_alert_notifications_total", "Alert webhooks and mails, by target and outcome"),
    ("quire_browser_failures_total", "Pages that Chromium could not render"),
    ("quire_browser_refused_total", "Requests by rendered pages that were blocked"),
    ("quire_pages_handed_over_total", "Pages that another node rendered for this one"),
];

/// Registers the help text of every metric. Call it after the metrics recorder is installed.
pub(crate) fn describe_metrics() {
    for (name, text) in METRICS {
        match name.ends_with("_total") {
            true => metrics::describe_counter!(name, text),
            false => metrics::describe_gauge!(name, text),
        }
    }

    // Present from the start, so that `increase()` sees the first failure.
    metrics::counter!("quire_browser_failures_total").increment(0);
    metrics::gauge!("quire_backup_failed").set(0);
    for target in ["mail", "webhook"] {
        for outcome in ["told", "failed", "given_up"] {
            metrics::counter!("quire_alert_notifications_total", "target" => target, "outcome" => outcome)
                .increment(0);
        }
    }
}

impl ConsoleState {
    /// Brings the gauges up to date.
    pub(super) fn update_metrics(&self) {
        let status = self.cluster.watch_status().borrow().clone();
        let stats = self.snmp.stats();

        metrics::gauge!("quire_term").set(status.term as f64);
        metrics::gauge!("quire_applied_index").set(status.applied as f64);
        let timing = self.cluster.timing();
        metrics::gauge!("quire_heartbeat_seconds").set(timing.heartbeat.beat_ms() as f64 / 1e3);
        metrics::gauge!("quire_fsync_p99_seconds").set(timing.own_measurements().fsync_us as f64 / 1e6);

        metrics::gauge!("quire_quorum").set(u8::from(status.quorum));
        metrics::gauge!("quire_failure_tolerance").set(self.cluster.failure_tolerance());
        metrics::gauge!("quire_ready").set(u8::from(why_not_ready(&self.cluster).is_none()));
        metrics::gauge!("quire_leader").set(u8::from(status.quorum && status.role == RaftRole::Leader));
        let is_low = *self.cluster.disk_space().borrow() == DiskSpace::Short;
        metrics::gauge!("quire_disk_low").set(u8::from(is_low));

        metrics::counter!("quire_upstream_sent_bytes_total")
            .absolute(quire_cluster::net::traffic::sent_by_process());
        metrics::counter!("quire_snmp_packets_sent_total").absolute(stats.packets_sent);
        metrics::counter!("quire_snmp_packets_received_total").absolute(stats.packets_received);
        metrics::counter!("quire_snmp_timeouts_total").absolute(stats.timeouts);
        let ignored = [
            ("malformed", stats.malformed),
            ("unmatched", stats.unmatched),
            ("mismatched", stats.mismatched),
            ("wrong_digest", stats.wrong_digest),
            ("outside_window", stats.outside_window),
            ("lower_level", stats.lower_level),
        ];
        for (reason, count) in ignored {
            metrics::counter!("quire_snmp_ignored_total", "reason" => reason).absolute(count);
        }

        let tables = self.cluster.view();
        if let Ok(meta) = rows::meta(&tables)
            && let Ok(members) = rows::members(&tables)
        {
            let down = members.iter().filter(|member| !self.cluster.is_alive(&meta, NodeId(member.id)));
            metrics::gauge!("quire_members_down").set(down.count() as f64);
            metrics::gauge!("quire_enrolled").set(u8::from(meta.upstream.is_some()));
            metrics::gauge!("quire_outbox_acked").set(meta.outbox_acked as f64);
            metrics::gauge!("quire_devices").set(rows::active_device_count(&meta) as f64);
            metrics::gauge!("quire_alerts_open").set(meta.alerts_open as f64);
            metrics::counter!("quire_alerts_dropped_total").absolute(meta.alerts_dropped);
            metrics::gauge!("quire_outbox_pending").set(rows::outbox_pending(&meta) as f64);
        }
    }
}
