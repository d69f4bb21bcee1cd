//! The node's HTTP interfaces: web pages, the API, live events and the control socket for the command line.
//!
//! The control socket speaks HTTP and shares the API's handlers, so a listing means the same in both.
//!
//! A login or logout takes effect on its node at once, and is merged into `state::logins` when the cluster can commit.
//! `why` explains an address, and `compare` a site's list of printers. Both keep their results only in memory.
//!
//! Invariant: the console never writes tables. It proposes commands. It contacts a device only when an operator
//! tests a credential, or asks an address.

mod api;
pub(crate) mod bundle;
mod certificates;
pub(crate) mod compare;
mod control;
mod control_socket;
pub(crate) mod coverage;
mod device_index;
mod device_metrics;
mod devices;
mod explain;
pub(crate) mod guard;
mod listing;
mod members;
mod metrics;
pub(crate) mod objects;
mod packets;
mod pages;
mod proxy;
mod reachability;
mod recovery;
mod scripts;
mod segments;
mod settings_control;
mod setup;
pub(crate) mod snoozes;
pub(crate) mod support;
mod tokens;
mod why;

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Context as _;
use axum::{Router, middleware};
use metrics_exporter_prometheus::PrometheusHandle;
use quire_cluster::Cluster;
use quire_device::script::ProfileRegistry;
use quire_platform::advice::LIST_PORTS;
use quire_snmp::Snmp;
use quire_web::manual::help;
use quire_web::{LimitedListener, MAX_CONSOLE_CONNECTIONS};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use self::control_socket::ControlListener;
use crate::doctor::CheckContext;

pub(crate) use self::metrics::describe_metrics;
pub(crate) use control::{EnrollFn, TestAlertsFn, messages};
pub(crate) use control_socket::{CONTROL_SOCKET, check_socket_path};
pub(crate) use device_index::DeviceIndex;
pub(crate) use guard::TokenRole;
pub(crate) use guard::sessions::{ConsoleSessions, console_url};
pub(crate) use members::only_readers::OnlyReaderCache;
pub(crate) use setup::join_line::JoinLine;
pub(crate) use setup::socket::{ClusterChoice, SETUP_SOCKET, SetupRequest};
pub(crate) use setup::waiting::serve_while_waiting;
pub(crate) use setup::{SETUP_LINK_FILE, SetupServer, remove_setup_link};

/// The state that all handlers share.
pub(crate) struct ConsoleState {
    pub(crate) cluster: Cluster,
    pub(crate) snmp: Snmp,
    pub(crate) scripts: ProfileRegistry,
    pub(crate) metrics: PrometheusHandle,
    pub(crate) enroll: EnrollFn,
    pub(crate) test_alerts: TestAlertsFn,
    pub(crate) sessions: ConsoleSessions,
    pub(crate) devices: DeviceIndex,
    pub(crate) only_readers: OnlyReaderCache,
    /// What the doctor's checks inspect.
    pub(crate) doctor: CheckContext,
    pub(crate) local_viewers: guard::LocalViewers,
    pub(crate) stop: CancellationToken,
    /// Cancelled when an operator asks this node to recover, that is, to continue as the only member.
    pub(crate) recover: CancellationToken,
}

/// Builds the router for the console's port: the API, the pages and their middleware.
fn router(state: Arc<ConsoleState>) -> Router {
    Router::new()
        .merge(api::routes(&state))
        .merge(pages::routes(&state))
        .layer(middleware::from_fn(quire_web::notice::show))
        .layer(middleware::from_fn_with_state(help::NODE_TOPICS, help::link))
        .layer(middleware::from_fn(quire_web::csrf::reject_cross_site))
        .layer(middleware::map_response(pages::add_security_headers))
        .with_state(state)
}

/// Binds the console's port.
pub(crate) async fn listen(address: SocketAddr) -> anyhow::Result<TcpListener> {
    quire_platform::tcp::listen(address).await.with_context(|| {
        format!("listen on {address} ({LIST_PORTS} shows who has the port; --console names another one)")
    })
}

/// Serves the console and the API until `stop` is cancelled. `inherited` is the set-up page's listener, if any.
pub(crate) async fn serve(
    state: Arc<ConsoleState>,
    address: SocketAddr,
    inherited: Option<TcpListener>,
) -> anyhow::Result<()> {
    let listener = match inherited {
        Some(listener) => listener,
        None => listen(address).await?,
    };

    tracing::info!(%address, "console");
    let viewers = match state.local_viewers {
        guard::LocalViewers::Nobody => None,
        guard::LocalViewers::OwnUser => Some("root and the node's own user"),
        guard::LocalViewers::Everybody => Some("local users"),
    };
    if let Some(viewers) = viewers {
        tracing::warn!(
            "the console can be read without a login by {viewers}, and through a reverse proxy of theirs: start with --login"
        );
    }

    let stop = state.stop.clone();
    let listener = LimitedListener::new(listener, MAX_CONSOLE_CONNECTIONS);
    tokio::select! {
        () = quire_web::serve(listener, router(Arc::clone(&state)), stop) => {}
        () = state.sessions.keep_replicating() => {}
    }
    Ok(())
}

fn control_router(state: Arc<ConsoleState>) -> Router {
    api::listing_routes()
        .merge(control::routes())
        .merge(coverage::marks::control_routes())
        .layer(middleware::from_fn(control::identify_user))
        .with_state(state)
}

/// Serves the control socket in the data directory until `stop` is cancelled.
pub(crate) async fn serve_control(
    state: Arc<ConsoleState>,
    data_dir: std::path::PathBuf,
) -> anyhow::Result<()> {
    let listener = ControlListener::bind(&data_dir.join(CONTROL_SOCKET))?;
    let stop = state.stop.clone();

    axum::serve(listener, control_router(state))
        .with_graceful_shutdown(async move { stop.cancelled().await })
        .await
        .context("serve the control socket")
}

#[cfg(test)]
mod tests;
