//! The node's HTTP interfaces: web pages, the API, live events and the control socket for the command line.
//!
//! The control socket speaks HTTP and shares the API's handlers, so a listing means the same in both.
//!
//! Invariant: the console never writes tables. It proposes commands. It contacts a device only when an operator
//! tests a credential.

mod alerts;
mod api;
pub(crate) mod bundle;
mod certificates;
mod control;
mod devices;
mod explain;
mod guard;
pub(crate) mod json;
mod listing;
mod members;
mod pages;
mod proxy;
mod reachability;
mod read_wait;
mod recovery;
mod scripts;
mod segments;
mod settings_control;
mod setup;
mod tokens;

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Context as _;
use axum::{Router, middleware};
use metrics_exporter_prometheus::PrometheusHandle;
use quire_coordinator::store::rows;
use quire_web::{LimitedListener, MAX_CONSOLE_CONNECTIONS};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::cluster::Cluster;
use crate::device::script::ProfileRegistry;
use crate::doctor::CheckContext;
use crate::snmp::Snmp;

pub(crate) use control::{CONTROL_SOCKET, EnrollFn, check_socket_path};
pub(crate) use guard::sessions::ConsoleSessions;
pub(crate) use setup::{SETUP_LINK_FILE, SetupServer, remove_setup_link};

/// The state that all handlers share.
pub(crate) struct ConsoleState {
    pub(crate) cluster: Cluster,
    pub(crate) snmp: Snmp,
    pub(crate) scripts: ProfileRegistry,
    pub(crate) metrics: PrometheusHandle,
    pub(crate) enroll: EnrollFn,
    pub(crate) sessions: ConsoleSessions,
    /// What the doctor's checks inspect.
    pub(crate) doctor: CheckContext,
    /// True where the console listens on loopback only, so that viewing pages needs no login.
    pub(crate) loopback_only: bool,
    pub(crate) stop: CancellationToken,
    /// Cancelled when an operator wants this node to go on alone.
    pub(crate) recover: CancellationToken,
}

/// What `/metrics` says of each metric.
const METRICS: [(&str, &str); 18] = [
    ("quire_quorum", "1 with quorum, else 0"),
    ("quire_term", "Raft's term: it rises with every election"),
    ("quire_applied_index", "Last log entry applied"),
    ("quire_heartbeat_seconds", "Between two heartbeats"),
    ("quire_fsync_p99_seconds", "Synced writes of this node, 99 of 100"),
    ("quire_devices", "Devices in the reports"),
    ("quire_alerts_open", "Open alerts"),
    ("quire_outbox_pending", "Entries that the Web Admin does not have yet"),
    ("quire_upstream_sent_bytes_total", "Bytes that this node sent to the Web Admin"),
    ("quire_snmp_packets_sent_total", "SNMP packets sent"),
    ("quire_snmp_packets_received_total", "SNMP packets received"),
    ("quire_snmp_timeouts_total", "SNMP requests without an answer"),
    ("quire_snmp_ignored_total", "SNMP answers that were not accepted"),
    ("quire_script_failures_total", "Failed runs of profiles"),
    ("quire_alert_notifications_total", "Webhooks and mails"),
    ("quire_browser_failures_total", "Pages that Chromium could not show"),
    ("quire_browser_refused_total", "Requests of pages that were refused"),
    ("quire_pages_handed_over_total", "Pages that another node showed for this one"),
];

/// Describes every metric; call once the recorder is there.
pub(crate) fn describe_metrics() {
    for (name, text) in METRICS {
        match name.ends_with("_total") {
            true => metrics::describe_counter!(name, text),
            false => metrics::describe_gauge!(name, text),
        }
    }
}

impl ConsoleState {
    /// Brings the gauges up to date.
    fn update_metrics(&self) {
        let standing = self.cluster.watch_status().borrow().clone();
        let stats = self.snmp.stats();
        metrics::gauge!("quire_term").set(standing.term as f64);
        metrics::gauge!("quire_applied_index").set(standing.applied as f64);
        let timing = self.cluster.timing();
        metrics::gauge!("quire_heartbeat_seconds").set(timing.heartbeat.beat_ms() as f64 / 1e3);
        metrics::gauge!("quire_fsync_p99_seconds").set(timing.own_measurements().fsync_us as f64 / 1e6);
        metrics::gauge!("quire_quorum").set(f64::from(u8::from(standing.quorum)));
        metrics::counter!("quire_upstream_sent_bytes_total").absolute(crate::net::traffic::sent_by_process());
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
        if let Ok(meta) = rows::meta(&self.cluster.view()) {
            metrics::gauge!("quire_devices").set(rows::active_device_count(&meta) as f64);
            metrics::gauge!("quire_alerts_open").set(meta.alerts_open as f64);
            metrics::gauge!("quire_outbox_pending").set(rows::outbox_pending(&meta) as f64);
        }
    }
}

/// All that the console answers.
fn router(site: Arc<ConsoleState>) -> Router {
    Router::new()
        .merge(api::routes(&site))
        .merge(pages::routes(&site))
        .layer(middleware::from_fn(quire_web::notice::show))
        .layer(middleware::from_fn(quire_web::csrf::reject_cross_site))
        .layer(middleware::map_response(pages::add_security_headers))
        .with_state(site)
}

/// Takes the console's port.
///
/// # Errors
/// When the address cannot be listened on.
pub(crate) async fn listen(address: SocketAddr) -> anyhow::Result<TcpListener> {
    TcpListener::bind(address).await.with_context(|| {
        format!("listen on {address} (`ss -ltnp` shows who has the port; --console names another one)")
    })
}

/// Serves console and API until told to stop, on the set-up page's socket if there is one.
///
/// # Errors
/// When the address cannot be listened on.
pub(crate) async fn serve(
    site: Arc<ConsoleState>,
    address: SocketAddr,
    inherited: Option<TcpListener>,
) -> anyhow::Result<()> {
    let listener = match inherited {
        Some(listener) => listener,
        None => listen(address).await?,
    };
    tracing::info!(%address, "console");
    let stop = site.stop.clone();
    axum::serve(LimitedListener::new(listener, MAX_CONSOLE_CONNECTIONS), router(site))
        .with_graceful_shutdown(async move { stop.cancelled().await })
        .await
        .context("serve the console")
}

/// Serves the control socket in the data directory until told to stop.
///
/// # Errors
/// When the socket cannot be made.
pub(crate) async fn serve_control(
    site: Arc<ConsoleState>,
    data_dir: std::path::PathBuf,
) -> anyhow::Result<()> {
    let listener = control::bind(&data_dir.join(CONTROL_SOCKET))?;
    let router = api::listing_routes().merge(control::routes());
    let stop = site.stop.clone();
    axum::serve(listener, router.with_state(site))
        .with_graceful_shutdown(async move { stop.cancelled().await })
        .await
        .context("serve the control socket")
}

#[cfg(test)]
mod tests;
