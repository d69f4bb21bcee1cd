//! Simulated I/O for the node's own collector.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, ready};
use futures::stream::BoxStream;
use futures::{FutureExt as _, StreamExt as _};
use ipnet::IpNet;
use parking_lot::MutexGuard;
use quire_cluster::sim::{ProposerHost as _, propose};
use quire_cluster::{ChangeSubscriber, KeyError, LocalNode, ProposeError, SettingsError, Spool, VoteOption};
use quire_coordinator::health::NodeHealth;
use quire_coordinator::settings::Settings;
use quire_node::sim::{CollectorHost, HintBoard, HostRouting, HostTables, MeasuredHops, run_collector};
use quire_proto::cluster::HintRequest;
use quire_proto::id::NodeId;
use quire_proto::store::command::Kind;
use quire_proto::store::{Meta, Outcome};
use quire_snmp::Snmp;
use tokio_util::sync::CancellationToken;

use super::{SimNode, member, snmp};
use crate::checks::CLUSTER_ID;
use crate::site::PathFilter;

/// Runs the collector until the world is quiet, and commits its spool until the process ends.
pub async fn run(node: Arc<SimNode>) {
    let row = member(&node.setup);
    let me = LocalNode {
        id: NodeId(node.setup.me),
        name: row.name,
        zone: row.zone,
        address: row.address,
        listen: SocketAddr::from((Ipv4Addr::UNSPECIFIED, quire_cluster::DEFAULT_PORT)),
        witness: false,
        vote: VoteOption::Auto,
        cluster_id: Bytes::from_static(CLUSTER_ID),
        cluster_name: "simulated".to_owned(),
        incarnation: row.incarnation,
    };
    let host = Arc::new(SimCollectorHost { node: Arc::clone(&node), me, hints: HintBoard::default() });

    if let Err(error) = run_collector(host, snmp::start(&node), node.world.quiet.clone()).await {
        node.checks.report_violation(format!("the collector of node {} failed: {error:#}", node.setup.me));
    }
}

struct SimCollectorHost {
    node: Arc<SimNode>,
    me: LocalNode,
    hints: HintBoard,
}

impl CollectorHost for SimCollectorHost {
    fn me(&self) -> &LocalNode {
        &self.me
    }

    fn view(&self) -> HostTables {
        HostTables(Box::new(self.node.setup.disk.clone()))
    }

    fn changes(&self) -> ChangeSubscriber {
        self.node.feed.subscribe()
    }

    fn status_changes(&self) -> BoxStream<'static, ()> {
        let next_change = |mut changes: ChangeSubscriber| async {
            changes.changed().await;
            changes.take();
            Some(((), changes))
        };
        futures::stream::unfold(self.changes(), next_change).boxed()
    }

    fn settings_of(
        &self,
        _tables: &HostTables,
        _meta: &Meta,
    ) -> Result<Option<Arc<Settings>>, SettingsError> {
        if self.node.has_unusable_settings.load(Ordering::Relaxed) {
            return Err(KeyError::Missing(1).into());
        }

        let (index, settings) = self.node.settings();
        Ok((index > 0).then_some(settings))
    }

    fn has_quorum(&self) -> bool {
        self.node.raft_status().quorum
    }

    fn health(&self) -> MutexGuard<'_, NodeHealth> {
        self.node.health.lock()
    }

    /// A node without usable settings starts no work either, like one that never had any.
    fn is_disk_short(&self) -> bool {
        self.node.setup.disk.is_full() || self.node.has_unusable_settings.load(Ordering::Relaxed)
    }

    fn spool(&self) -> Spool {
        self.node.spool.clone()
    }

    fn propose(&self, command: Kind, timeout: Duration) -> BoxFuture<'_, Result<Outcome, ProposeError>> {
        propose(&*self.node, command, timeout).boxed()
    }

    fn commit_delay(&self) -> Duration {
        self.node.commit_delay()
    }

    fn hints(&self) -> &HintBoard {
        &self.hints
    }

    /// All hints get lost.
    fn send_hints(&self, _node: NodeId, _request: HintRequest) -> BoxFuture<'_, ()> {
        ready(()).boxed()
    }

    fn resolve(&self, _name: String) -> BoxFuture<'_, Vec<IpAddr>> {
        ready(Vec::new()).boxed()
    }

    fn links(&self) -> Vec<IpNet> {
        self.node.world.site.links(&self.me.name)
    }

    fn lans(&self) -> Vec<IpNet> {
        self.links()
    }

    fn neighbours(&self) -> BTreeSet<IpAddr> {
        BTreeSet::new()
    }

    fn routing(&self) -> HostRouting {
        HostRouting::default()
    }

    fn route_lookup(&self) -> Box<dyn Fn(IpNet) -> bool + Send + Sync> {
        let node = Arc::clone(&self.node);
        Box::new(move |network| node.world.site.has_route(&node.setup.name, network))
    }

    fn measure_hops(
        &self,
        addresses: Vec<Ipv4Addr>,
        _snmp: Snmp,
        _stop: CancellationToken,
    ) -> BoxFuture<'static, io::Result<Option<MeasuredHops>>> {
        let paths = addresses.into_iter().map(|ip| self.node.world.site.path(&self.me.name, ip));
        let hops = paths.filter(|path| path.filter == PathFilter::Open).map(|path| path.hops).max();
        ready(Ok(hops.map(|hops| MeasuredHops::exact(hops.into())))).boxed()
    }
}
