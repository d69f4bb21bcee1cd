//! What the collector needs from its cluster and its machine. A node passes its [`Cluster`], and the simulation its own host.
//!
//! The other ways out are the SNMP engine, `quire_cluster::clock` and `tasks`.

pub(super) mod packet_report;
pub(super) mod search_limit;

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt as _, StreamExt as _};
use ipnet::IpNet;
use parking_lot::MutexGuard;
use quire_cluster::{ChangeSubscriber, Cluster, DiskSpace, LocalNode, ProposeError, SettingsError, Spool};
use quire_coordinator::health::NodeHealth;
use quire_coordinator::settings::Settings;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{RawRow, RowKey, Table, TableError, TableRead};
use quire_proto::cluster::HintRequest;
use quire_proto::id::NodeId;
use quire_proto::store::command::Kind;
use quire_proto::store::{Meta, Outcome};
use quire_snmp::{PacketKind, Snmp};
use tokio_util::sync::CancellationToken;

use crate::hints::{self, HintBoard};
use crate::routes::distance::{self, MeasuredHops};
use crate::routes::{self, HostRouting};

pub(crate) type Host = Arc<dyn CollectorHost>;

/// The I/O of the collector, apart from SNMP and HTTP.
pub trait CollectorHost: Send + Sync {
    fn me(&self) -> &LocalNode;
    /// The tables as applied so far. Take a new view after each await.
    fn view(&self) -> HostTables;
    fn changes(&self) -> ChangeSubscriber;
    /// Yields when Raft's status may have changed, which includes the last applied entry.
    fn status_changes(&self) -> BoxStream<'static, ()>;
    /// The settings of a view with this `meta` row.
    fn settings_of(&self, tables: &HostTables, meta: &Meta) -> Result<Option<Arc<Settings>>, SettingsError>;
    fn has_quorum(&self) -> bool;
    fn health(&self) -> MutexGuard<'_, NodeHealth>;
    fn is_disk_short(&self) -> bool;
    fn spool(&self) -> Spool;
    /// Commits a command through the leader.
    fn propose(&self, command: Kind, timeout: Duration) -> BoxFuture<'_, Result<Outcome, ProposeError>>;
    /// What slow disks add to a commit.
    fn commit_delay(&self) -> Duration;
    fn hints(&self) -> &HintBoard;
    /// Sends hints to a member, which may be this node. They may get lost.
    fn send_hints(&self, node: NodeId, request: HintRequest) -> BoxFuture<'_, ()>;
    /// The addresses of a host name; none if the lookup fails.
    fn resolve(&self, name: String) -> BoxFuture<'_, Vec<IpAddr>>;
    /// The prefixes of this machine's links that are up.
    fn links(&self) -> Vec<IpNet>;
    /// The links without tunnels and host-internal ones.
    fn lans(&self) -> Vec<IpNet>;
    /// The addresses that answered ARP or ND.
    fn neighbours(&self) -> BTreeSet<IpAddr>;
    /// A value that changes with this machine's links and routes.
    fn routing(&self) -> HostRouting;
    /// A function that says whether a network has a route over a link that is up now.
    fn route_lookup(&self) -> Box<dyn Fn(IpNet) -> bool + Send + Sync>;
    /// Counts the routers before the furthest of the addresses, with datagrams under the engine's rate limit.
    fn measure_hops(
        &self,
        addresses: Vec<Ipv4Addr>,
        snmp: Snmp,
        stop: CancellationToken,
    ) -> BoxFuture<'static, io::Result<Option<MeasuredHops>>>;

    /// The settings in force.
    fn settings(&self) -> Result<Option<Arc<Settings>>, SettingsError> {
        let tables = self.view();
        self.settings_of(&tables, &rows::meta(&tables)?)
    }
}

/// A view of a host's tables.
pub struct HostTables(pub Box<dyn TableRead + Send + Sync>);

impl TableRead for HostTables {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, TableError> {
        self.0.get(table, key)
    }

    fn between(&self, table: Table, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<RawRow>, TableError> {
        self.0.between(table, from, to, limit)
    }

    fn get_many(&self, keys: &[RowKey]) -> Result<Vec<Option<Bytes>>, TableError> {
        self.0.get_many(keys)
    }
}

impl CollectorHost for Cluster {
    fn me(&self) -> &LocalNode {
        Cluster::me(self)
    }

    fn view(&self) -> HostTables {
        HostTables(Box::new(Cluster::view(self)))
    }

    fn changes(&self) -> ChangeSubscriber {
        Cluster::changes(self)
    }

    fn status_changes(&self) -> BoxStream<'static, ()> {
        futures::stream::unfold(self.watch_status(), |mut status| async {
            status.changed().await.ok().map(|()| ((), status))
        })
        .boxed()
    }

    fn settings_of(&self, tables: &HostTables, meta: &Meta) -> Result<Option<Arc<Settings>>, SettingsError> {
        Cluster::settings_of(self, tables, meta)
    }

    fn has_quorum(&self) -> bool {
        self.watch_status().borrow().quorum
    }

    fn health(&self) -> MutexGuard<'_, NodeHealth> {
        Cluster::health(self)
    }

    fn is_disk_short(&self) -> bool {
        *self.disk_space().borrow() == DiskSpace::Short
    }

    fn spool(&self) -> Spool {
        Cluster::spool(self)
    }

    fn propose(&self, command: Kind, timeout: Duration) -> BoxFuture<'_, Result<Outcome, ProposeError>> {
        Cluster::propose(self, command, timeout).boxed()
    }

    fn commit_delay(&self) -> Duration {
        Duration::from_millis(self.timing().commit_delay_ms())
    }

    fn hints(&self) -> &HintBoard {
        hints::hint_board(self)
    }

    fn send_hints(&self, node: NodeId, request: HintRequest) -> BoxFuture<'_, ()> {
        hints::send_hints(self, node, request).map(drop).boxed()
    }

    fn resolve(&self, name: String) -> BoxFuture<'_, Vec<IpAddr>> {
        let lookup = tokio::net::lookup_host((name, 0));
        lookup.map(|found| found.into_iter().flatten().map(|address| address.ip()).collect()).boxed()
    }

    fn links(&self) -> Vec<IpNet> {
        routes::links()
    }

    fn lans(&self) -> Vec<IpNet> {
        routes::lans()
    }

    fn neighbours(&self) -> BTreeSet<IpAddr> {
        routes::neighbours()
    }

    fn routing(&self) -> HostRouting {
        HostRouting::read()
    }

    fn route_lookup(&self) -> Box<dyn Fn(IpNet) -> bool + Send + Sync> {
        let down_addresses = routes::down_link_addresses();
        Box::new(move |network| routes::is_routed(network, &down_addresses))
    }

    fn measure_hops(
        &self,
        addresses: Vec<Ipv4Addr>,
        snmp: Snmp,
        stop: CancellationToken,
    ) -> BoxFuture<'static, io::Result<Option<MeasuredHops>>> {
        // The addresses are in one segment. The slowest network among them sets the pace.
        let slowest = addresses.iter().map(|ip| (snmp.network_interval((*ip).into()), *ip)).max();
        let on_send = move || {
            let (network_interval, ip) = slowest.unwrap_or((Duration::ZERO, Ipv4Addr::UNSPECIFIED));
            snmp.charge_network(ip.into(), 1);
            snmp.count_external_packet_as(PacketKind::Check).max(network_interval)
        };
        let measure = move || distance::measure(&addresses, || stop.is_cancelled(), on_send);
        async { tokio::task::spawn_blocking(measure).await? }.boxed()
    }
}
