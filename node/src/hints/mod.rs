//! The listeners that learn hints from the network, and the delivery of all hints to the owners of their addresses.
//!
//! A hint is a request to probe one address soon, such as the sender of a trap. The owner is the node that has the
//! address's range. `quire_coordinator::hints` has the rules.
//! The collector acts on hints, and reads the routers.
//!
//! Invariant: no port is open unless the settings name its source.

mod board;
mod forward;
pub(crate) mod mdns;
pub(crate) mod nearby;
mod probed_pairs;
mod traps;
pub(crate) mod wsd;

use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quire_cluster::{Cluster, LocalNode, clock};
use quire_coordinator::hints::neighbours::SeenPairs;
use quire_coordinator::hints::{Hint, HintDestination};
use quire_coordinator::settings::Settings;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{TableError, TableRead};
use quire_proto::id::NodeId;
use quire_proto::store::FoundBy;
use quire_snmp::{PacketKind, Snmp};
use tokio_util::sync::CancellationToken;

use crate::routes;
pub use board::HintBoard;
pub(crate) use board::{count_hint, hint_board, send_hints};
use nearby::{Announcement, NearbyProtocol};

/// How often a listener's configuration (settings and interfaces) is checked for changes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before a failed listener starts again.
const RESTART_PAUSE: Duration = Duration::from_secs(10);

/// Announcements can be missed, so each link is also queried at this interval.
const QUERY_INTERVAL: Duration = Duration::from_secs(600);

/// Runs the listeners that the settings turn on, and delivers hints, until `stop` is cancelled.
pub(crate) async fn run(cluster: Cluster, snmp: Snmp, stop: CancellationToken) -> anyhow::Result<()> {
    let trap_port = |settings: &Settings| {
        settings.discovery.hints.has(FoundBy::Trap).then_some(settings.discovery.hints.trap_port)
    };
    let traps = supervise(&cluster, "traps", trap_port, |port| traps::listen(&cluster, &snmp, port));

    let work = async {
        tokio::select! {
            ended = forward::run(&cluster) => ended,
            ended = probed_pairs::run(&cluster) => ended,
            never = traps => match never {},
            never = watch_links(&cluster, &snmp, &mdns::PROTOCOL) => match never {},
            never = watch_links(&cluster, &snmp, &wsd::PROTOCOL) => match never {},
        }
    };
    stop.run_until_cancelled(work).await.unwrap_or(Ok(()))
}

/// The other live nodes that collect in this node's zone.
pub(crate) fn zone_peers(me: &LocalNode, tables: &impl TableRead) -> Result<Vec<NodeId>, TableError> {
    let meta = rows::meta(tables)?;

    let mut members = rows::members(tables)?;
    members.retain(|member| {
        member.zone == me.zone && !member.witness && rows::node_liveness(&meta, member.id).is_some()
    });
    Ok(members.iter().map(|member| NodeId(member.id)).filter(|id| *id != me.id).collect())
}

/// Whether any of the addresses is in a searched network.
fn is_searched(cluster: &Cluster, addresses: &[IpAddr]) -> bool {
    let found = forward::destinations(cluster, addresses.iter().copied()).unwrap_or_default();
    found.iter().any(|destination| matches!(destination, HintDestination::Owners(_)))
}

fn settings_of(cluster: &Cluster) -> Arc<Settings> {
    cluster.settings().ok().flatten().unwrap_or_default()
}

/// Runs a listener while `config_from` returns a configuration for it, and restarts it when that changes. A failure is
/// reported to `doctor`.
async fn supervise<C: Clone + PartialEq, F: Future<Output = io::Result<Infallible>>>(
    cluster: &Cluster,
    name: &'static str,
    config_from: impl Fn(&Settings) -> Option<C>,
    listen: impl Fn(C) -> F,
) -> Infallible {
    loop {
        let config = config_from(&settings_of(cluster));
        let changed = async {
            loop {
                tokio::time::sleep(POLL_INTERVAL).await;
                if config_from(&settings_of(cluster)) != config {
                    break;
                }
                // The listener has run for a whole interval, so an earlier failure is over.
                cluster.health().set_hint_problem(name, None);
            }
        };
        let listening = async {
            match config.clone() {
                Some(config) => listen(config).await,
                None => std::future::pending().await,
            }
        };

        let Err(error) = tokio::select! {
            () = changed => continue,
            ended = listening => ended,
        };
        if cluster.health().set_hint_problem(name, Some(format!("{name}: {error}"))) {
            tracing::warn!(
                source = name, %error,
                "a source of hints does not work, so new printers may be found only by the next sweep; \
                 retrying"
            );
        }
        tokio::time::sleep(RESTART_PAUSE).await;
    }
}

/// Listens for one protocol on this node's own links, and queries them periodically.
async fn watch_links(cluster: &Cluster, snmp: &Snmp, protocol: &'static NearbyProtocol) -> Infallible {
    let answered = Mutex::new(SeenPairs::default());
    let learn = |announcement: Announcement| {
        // Every device answers every query, so a repeated answer is no hint.
        let is_new = |ip: &IpAddr| {
            let mut answered = answered.lock();
            !announcement.is_answer || answered.insert(*ip, None, clock::monotonic_millis())
        };
        // A printer may also name an address that no one reaches, such as that of its Wi-Fi Direct.
        let is_covered = announcement.addresses.len() > 1 && is_searched(cluster, &announcement.addresses);
        for ip in announcement.addresses.iter().copied().filter(is_new) {
            hint_board(cluster)
                .learn(Hint::new(ip, protocol.source), announcement.may_be_printer && !is_covered);
        }
    };

    let config_from = |settings: &Settings| {
        let discovery = &settings.discovery;
        discovery
            .hints
            .has(protocol.source)
            .then(|| (routes::lan_interfaces(), discovery.segments.clone(), discovery.paused))
    };
    let listen = async |(interfaces, _networks, _is_paused): (Vec<_>, _, bool)| {
        // A device that answered before may be in a network that is searched only now.
        *answered.lock() = SeenPairs::default();
        let links = nearby::Links::open(protocol, &interfaces)?;

        let query = async {
            loop {
                let settings = settings_of(cluster);
                let may_send = |ip| {
                    cluster.may_search(ip)
                        && settings.read_hours_at(&cluster.me().zone, ip).contains(clock::now())
                };
                links.query(may_send, || snmp.count_external_packet_as(PacketKind::Search)).await;
                tokio::time::sleep(QUERY_INTERVAL).await;
            }
        };
        tokio::select! {
            ended = links.listen(&learn) => ended,
            never = query => never,
        }
    };
    supervise(cluster, protocol.name, config_from, listen).await
}
