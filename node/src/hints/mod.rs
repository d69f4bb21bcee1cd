//! The listeners that learn hints from the network, and the delivery of all hints to the owners of their addresses.
//!
//! `quire_coordinator::hints` has the rules. The collector acts on hints, and reads the routers.
//!
//! Invariant: no port is open unless the settings name its source.

mod forward;
pub(crate) mod mdns;
pub(crate) mod nearby;
mod traps;
pub(crate) mod wsd;

use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use quire_coordinator::hints::Hint;
use quire_coordinator::hints::neighbours::SeenPairs;
use quire_coordinator::settings::Settings;
use quire_proto::store::FoundBy;
use tokio_util::sync::CancellationToken;

use crate::cluster::Cluster;
use crate::snmp::Snmp;
use crate::{clock, routes};
use nearby::{Announcement, NearbyProtocol};

/// How often the settings and the interfaces are compared with those of a listener, and a failed one starts again.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RESTART_PAUSE: Duration = Duration::from_secs(10);

/// Announcements can be missed, so each link is asked at this interval too.
const QUERY_INTERVAL: Duration = Duration::from_secs(600);

/// Runs the listeners that the settings turn on, and delivers hints, until told to stop.
pub(crate) async fn run(cluster: Cluster, snmp: Snmp, stop: CancellationToken) -> anyhow::Result<()> {
    let trap_port = |settings: &Settings| {
        settings.discovery.hints.has(FoundBy::Trap).then_some(settings.discovery.hints.trap_port)
    };
    let traps = supervise(&cluster, "traps", trap_port, |port| traps::listen(&cluster, &snmp, port));

    let work = async {
        tokio::select! {
            ended = forward::run(&cluster) => ended,
            never = traps => match never {},
            never = watch_links(&cluster, &snmp, &mdns::PROTOCOL) => match never {},
            never = watch_links(&cluster, &snmp, &wsd::PROTOCOL) => match never {},
        }
    };
    stop.run_until_cancelled(work).await.unwrap_or(Ok(()))
}

fn settings_of(cluster: &Cluster) -> Arc<Settings> {
    cluster.settings().ok().flatten().unwrap_or_default()
}

/// Runs a listener while `wanted` gives its configuration, and anew when that changes. Its failure goes to `doctor`.
async fn supervise<C: Clone + PartialEq, F: Future<Output = io::Result<Infallible>>>(
    cluster: &Cluster,
    name: &'static str,
    wanted: impl Fn(&Settings) -> Option<C>,
    listen: impl Fn(C) -> F,
) -> Infallible {
    loop {
        let config = wanted(&settings_of(cluster));
        let changed = async {
            loop {
                tokio::time::sleep(POLL_INTERVAL).await;
                if wanted(&settings_of(cluster)) != config {
                    break;
                }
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
            tracing::warn!(source = name, %error, "a source of hints does not work");
        }
        tokio::time::sleep(RESTART_PAUSE).await;
    }
}

/// Listens for one protocol on this node's own links, and asks them now and then.
async fn watch_links(cluster: &Cluster, snmp: &Snmp, protocol: &'static NearbyProtocol) -> Infallible {
    let answered = Mutex::new(SeenPairs::default());
    let learn = |announcement: Announcement| {
        // Every device answers every query, which says nothing new.
        let is_news = |ip: &IpAddr| {
            let mut answered = answered.lock().unwrap_or_else(PoisonError::into_inner);
            !announcement.is_answer || answered.insert(*ip, None, clock::monotonic_millis())
        };
        for ip in announcement.addresses.iter().copied().filter(is_news) {
            cluster.hints().learn(Hint::new(ip, protocol.source), announcement.may_be_printer);
        }
    };

    let wanted = |settings: &Settings| {
        let discovery = &settings.discovery;
        discovery.hints.has(protocol.source).then(|| (routes::lan_interfaces(), discovery.segments.clone()))
    };
    let listen = async |(interfaces, _networks): (Vec<_>, _)| {
        // What answered before may be in a network that is searched now.
        *answered.lock().unwrap_or_else(PoisonError::into_inner) = SeenPairs::default();
        let links = nearby::Links::open(protocol, &interfaces)?;
        let ask = async {
            loop {
                if settings_of(cluster).metering.hours.contains(clock::now()) {
                    links.query(|| snmp.count_external_packet()).await;
                }
                tokio::time::sleep(QUERY_INTERVAL).await;
            }
        };
        tokio::select! {
            ended = links.listen(&learn) => ended,
            never = ask => never,
        }
    };
    supervise(cluster, protocol.name, wanted, listen).await
}
