//! What the cluster sends into the site's networks: when, how fast and to which ports, and the packets of the last days.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use quire_cluster::{Cluster, clock};
use quire_coordinator::discovery::communities::has_several_communities;
use quire_coordinator::schedule::expected_packets::{self, SearchedSpace};
use quire_coordinator::settings::Settings;
use quire_coordinator::store::rows::{self, DAY_MS};
use quire_coordinator::store::sent_packets::{self, KEPT_DAYS, day_of};
use quire_coordinator::store::tables::{TableError, TableRead};
use quire_proto::id::{ANY_ZONE, Millis, NodeId};
use quire_proto::store::{FoundBy, Member, NodePackets, PacketCounts, UnitRow};
use quire_web::routes;
use serde::Serialize;
use utoipa::ToSchema;

use super::ConsoleState;
use super::api::DocumentedRoutes;
use super::control::{ApiError, JsonResult};
use crate::web_probe::IPP_PORTS;

pub(super) fn listing_routes() -> DocumentedRoutes {
    DocumentedRoutes::new().routes(routes!(get_packets))
}

/// Get when the cluster searches, and the packets that it has sent.
#[utoipa::path(get, path = "/api/v1/packets", tag = "networks",
    responses((status = 200, description = "The rules and the counts", body = PacketReport)))]
async fn get_packets(State(state): State<Arc<ConsoleState>>) -> JsonResult<PacketReport> {
    Ok(Json(PacketReport::load(&state).await?))
}

/// What the cluster sends to printers, routers and unused addresses.
#[serde_with::skip_serializing_none]
#[derive(Serialize, ToSchema)]
pub(super) struct PacketReport {
    /// The schedule's next time. Left out during a pause, and if no network is searched.
    #[schema(format = DateTime)]
    pub(super) next_sweep: Option<String>,
    pub(super) paused: bool,
    /// When sweeps begin, in `time_zone`.
    pub(super) schedule: String,
    pub(super) time_zone: String,
    /// When probes may be sent, in `time_zone`, or `always`.
    pub(super) search_hours: String,
    /// Whether some networks or zones have search hours, a time zone or a rate of their own.
    pub(super) has_own_rules: bool,
    /// Whether networks also get probes between the sweeps, at any hour.
    pub(super) between_sweeps: bool,
    /// The period of the search of silent ranges, which runs all day. Only with a network above a /16.
    pub(super) silent_every_seconds: Option<u64>,
    pub(super) read_every_seconds: u64,
    /// When printers are read, in `time_zone`, or `always`.
    pub(super) read_hours: String,
    /// Packets a second; 0 is unlimited.
    pub(super) rate: u32,
    /// `zone` or `node`.
    pub(super) rate_per: &'static str,
    pub(super) ports: Vec<ContactedPort>,
    /// The calculated probes and pings of a week without a first sweep. Reads and checks come on top.
    pub(super) expected_search_packets_per_week: u64,
    /// Always true. Programs that were written for release 0.10.0 may read it.
    pub(super) counting: bool,
    /// The sum of `days`.
    pub(super) sent: SentPackets,
    /// Today and the seven days before, newest first. Days before the first count are left out.
    pub(super) days: Vec<SentOnDay>,
    /// The nodes by name, with the removed ones that have sent on these days.
    pub(super) nodes: Vec<SentByNode>,
}

/// Where packets go.
#[serde_with::skip_serializing_none]
#[derive(Serialize, ToSchema)]
pub(super) struct ContactedPort {
    /// `udp`, `tcp` or `icmp`.
    pub(super) protocol: &'static str,
    /// Ports and ranges of ports, with commas between them.
    pub(super) ports: Option<String>,
    /// The receivers and the purpose, in words.
    pub(super) what: &'static str,
}

/// Packets that the operating system has accepted, by kind.
#[derive(Serialize, ToSchema)]
pub(super) struct SentPackets {
    /// Sweeps, and all other probes for unknown or moved printers.
    pub(super) search: u64,
    pub(super) between_sweeps: u64,
    /// SNMP requests to devices that have answered.
    pub(super) reads: u64,
    /// Tests of paths and of known printers.
    pub(super) checks: u64,
    pub(super) pings: u64,
    /// The sum of the kinds above.
    pub(super) packets: u64,
    /// Attempts to connect for web pages and IPP, without those of Chromium.
    pub(super) tcp_connections: u64,
}

#[derive(Serialize, ToSchema)]
pub(super) struct SentOnDay {
    /// In UTC.
    #[schema(format = Date)]
    pub(super) day: String,
    pub(super) sent: SentPackets,
}

#[serde_with::skip_serializing_none]
#[derive(Serialize, ToSchema)]
pub(super) struct SentByNode {
    pub(super) name: String,
    /// `online`, `offline` or `removed`. What an offline node has sent since `reported_at` is added when it returns.
    pub(super) state: &'static str,
    /// A node reports within five minutes after it has sent something.
    #[schema(format = DateTime)]
    pub(super) reported_at: Option<String>,
    /// The sum of `days`.
    pub(super) sent: SentPackets,
    pub(super) days: Vec<SentOnDay>,
}

impl PacketReport {
    /// Reads all units, away from the runtime's threads.
    pub(super) async fn load(state: &ConsoleState) -> Result<PacketReport, ApiError> {
        let cluster = state.cluster.clone();
        let settings = cluster.settings().map_err(ApiError::internal)?.unwrap_or_default();

        let read = tokio::task::spawn_blocking(move || PacketReport::read(&cluster, &settings, clock::now()));
        Ok(read.await.map_err(ApiError::internal)??)
    }

    fn read(cluster: &Cluster, settings: &Settings, now: Millis) -> Result<PacketReport, TableError> {
        let tables = cluster.view();
        let meta = rows::meta(&tables)?;
        let members = rows::members(&tables)?;
        let units = rows::units(&tables)?;
        let counted = sent_packets::list(&tables)?;

        let discovery = &settings.discovery;
        let spaces = SearchedSpace::of_units(&units);
        let has_large_network = spaces.iter().any(|space| space.is_large);

        let shown = ShownDays::of(&counted, now);
        let (sent, days) = shown.sum(&counted);
        let is_alive = |member: &Member| cluster.is_alive(&meta, NodeId(member.id));

        Ok(PacketReport {
            next_sweep: next_sweep(&tables, settings, &units, now)?.map(Millis::rfc3339),
            paused: discovery.paused,
            schedule: discovery.schedule.to_string(),
            time_zone: discovery.schedule.time_zone().name().to_owned(),
            search_hours: discovery.rules.of_zone(ANY_ZONE).search_hours().to_string(),
            has_own_rules: discovery.rules.has_own_keys(),
            between_sweeps: discovery.between_sweeps,
            silent_every_seconds: discovery
                .silent_every_ms
                .filter(|_| has_large_network)
                .map(|ms| ms / 1_000),
            read_every_seconds: settings.metering.every_ms / 1_000,
            read_hours: settings.metering.hours.to_string(),
            rate: discovery.rate,
            rate_per: discovery.rate_per.as_str(),
            ports: contacted_ports(settings),
            expected_search_packets_per_week: expected_per_week(settings, &units, &members),
            counting: true,
            sent,
            days,
            nodes: shown.by_node(&counted, &members, is_alive),
        })
    }
}

/// When the next scheduled sweep of any network begins, in its time zone and its search hours. `None` if none will.
pub(super) fn next_sweep(
    tables: &impl TableRead,
    settings: &Settings,
    units: &[UnitRow],
    now: Millis,
) -> Result<Option<Millis>, TableError> {
    let discovery = &settings.discovery;
    if discovery.paused {
        return Ok(None);
    }

    let networks = BTreeMap::from_iter(units.iter().map(|unit| ((&unit.zone, &unit.segment), unit)));
    let mut starts = Vec::new();
    for unit in networks.into_values() {
        let rules = discovery.rules.of_unit(tables, unit)?;
        starts.push(rules.opens_at(rules.schedule(&discovery.schedule).next_slot(now)));
    }
    Ok(starts.into_iter().min())
}

fn expected_per_week(settings: &Settings, units: &[UnitRow], members: &[Member]) -> u64 {
    if settings.discovery.paused {
        return 0;
    }

    let nodes = members.iter().filter(|member| !member.witness).count();
    expected_packets::rounded(expected_packets::weekly_packets_of_units(units, settings, nodes).total())
}

fn contacted_ports(settings: &Settings) -> Vec<ContactedPort> {
    let discovery = &settings.discovery;
    let mut contacted = Vec::new();
    let mut add =
        |protocol, ports: Option<String>, what| contacted.push(ContactedPort { protocol, ports, what });

    let snmp_use = match has_several_communities(settings) {
        true => {
            "SNMP to every searched address, and to routers. It only reads. Communities go in clear: all that apply to a live range or a network up to a /16, but only “public” and one other in each search to a silent range of a larger network."
        }
        false => "SNMP to every searched address, and to routers. It only reads.",
    };
    add("udp", Some(discovery.port.to_string()), snmp_use);

    let mut tcp_ports = [&settings.http.ports[..], &IPP_PORTS].concat();
    tcp_ports.sort_unstable();
    tcp_ports.dedup();
    let tcp_ports: Vec<String> = tcp_ports.iter().map(u16::to_string).collect();
    let tcp_use = match discovery.without_snmp {
        true => "Web pages and IPP of printers, and of every searched address that is silent to SNMP.",
        false => "Web pages and IPP of printers.",
    };
    if discovery.without_snmp || !settings.http.ports.is_empty() {
        add("tcp", Some(tcp_ports.join(", ")), tcp_use);
    }

    let ping_use = match expected_packets::SweepProbes::of(settings).has_ping {
        true => {
            "Ping to every searched address to which several credentials apply, and to likely gateways. A host that answers gets every community that applies to it, in clear."
        }
        false => "Ping to likely gateways, and to addresses whose silence is examined.",
    };
    if discovery.ping {
        add("icmp", None, ping_use);
    }
    let traceroute = "Traceroute to two addresses of each network, and a test of silent addresses. Windows traces by ping.";
    add("udp", Some("33434-33467".to_owned()), traceroute);

    if discovery.hints.has(FoundBy::Mdns) {
        add("udp", Some("5353".to_owned()), "mDNS queries on the nodes’ own links.");
    }
    if discovery.hints.has(FoundBy::Wsd) {
        add("udp", Some("3702".to_owned()), "WS-Discovery queries on the nodes’ own links.");
    }
    contacted
}

/// The numbers of the days in the report.
struct ShownDays(std::ops::RangeInclusive<u64>);

impl ShownDays {
    /// Begins no earlier than the first count, because nothing is known of the time before.
    fn of(counted: &[NodePackets], now: Millis) -> ShownDays {
        let today = day_of(now);
        let first_counted = counted.iter().flat_map(|row| &row.days).map(|day| day.day).min();
        ShownDays(first_counted.unwrap_or(u64::MAX).max((today + 1).saturating_sub(KEPT_DAYS))..=today)
    }

    /// What these nodes have sent in all, and on each day.
    fn sum(&self, counted: &[NodePackets]) -> (SentPackets, Vec<SentOnDay>) {
        let add = |a, b| sent_packets::combine(a, b, u64::saturating_add);

        let mut by_day: BTreeMap<u64, PacketCounts> =
            self.0.clone().map(|day| (day, PacketCounts::default())).collect();
        for stored in counted.iter().flat_map(|row| &row.days) {
            by_day.entry(stored.day).and_modify(|sum| *sum = add(*sum, stored.sent.unwrap_or_default()));
        }

        let total = by_day.values().copied().fold(PacketCounts::default(), add);
        let on_day = |(day, sent): (u64, PacketCounts)| SentOnDay {
            day: Millis(day * DAY_MS).rfc3339().split('T').next().unwrap_or_default().to_owned(),
            sent: sent.into(),
        };
        (total.into(), by_day.into_iter().rev().map(on_day).collect())
    }

    fn by_node(
        &self,
        counted: &[NodePackets],
        members: &[Member],
        is_alive: impl Fn(&Member) -> bool,
    ) -> Vec<SentByNode> {
        let node = |name: &str, state, row: Option<&NodePackets>| {
            let (sent, days) = self.sum(row.map(std::slice::from_ref).unwrap_or_default());
            let reported_at = row.map(|row| Millis(row.reported_at_ms).rfc3339());
            SentByNode { name: name.to_owned(), state, reported_at, sent, days }
        };

        let mut nodes = Vec::new();
        for member in members {
            let state = if is_alive(member) { "online" } else { "offline" };
            nodes.push(node(&member.name, state, counted.iter().find(|row| row.node == member.id)));
        }
        for row in counted {
            let is_member = members.iter().any(|member| member.id == row.node);
            if !is_member && row.days.iter().any(|day| self.0.contains(&day.day)) {
                nodes.push(node(&row.name, "removed", Some(row)));
            }
        }

        nodes.sort_by(|a, b| a.name.cmp(&b.name));
        nodes
    }
}

impl From<PacketCounts> for SentPackets {
    fn from(counts: PacketCounts) -> SentPackets {
        let PacketCounts { search, between_sweeps, reads, checks, pings, tcp_connections } = counts;
        let packets = sent_packets::total(counts);
        SentPackets { search, between_sweeps, reads, checks, pings, packets, tcp_connections }
    }
}

#[cfg(test)]
mod tests {
    use quire_proto::store::PacketDay;

    use super::*;

    fn counted(node: u64, days: &[(u64, u64)]) -> NodePackets {
        let day = |&(day, reads): &(u64, u64)| PacketDay {
            day,
            sent: Some(PacketCounts { reads, tcp_connections: 1, ..PacketCounts::default() }),
        };
        NodePackets {
            node,
            name: format!("n{node}"),
            days: days.iter().map(day).collect(),
            reported_at_ms: 1,
        }
    }

    #[test]
    fn packet_report_has_eight_days_at_most_and_none_before_the_first_count() {
        let days = |counted: &[NodePackets]| {
            let (_, days) = ShownDays::of(counted, Millis(10 * DAY_MS + 5)).sum(counted);
            Vec::from_iter(days.iter().map(|day| format!("{} {}", day.day, day.sent.packets)))
        };

        assert!(days(&[]).is_empty());
        let recent = [counted(1, &[(8, 5), (10, 7), (900, 1)]), counted(2, &[(10, 2)])];
        assert_eq!(days(&recent), ["1970-01-11 9", "1970-01-10 0", "1970-01-09 5"]);
        assert_eq!(days(&[counted(1, &[(2, 5), (3, 6)])]).last().unwrap(), "1970-01-04 6");
    }

    #[test]
    fn packet_report_keeps_the_counts_of_offline_and_removed_nodes() {
        let counted = [counted(1, &[(10, 7)]), counted(2, &[(9, 2)]), counted(4, &[(1, 3)])];
        let members = [1, 3].map(|id| Member { id, name: format!("n{id}"), ..Member::default() });
        let shown = ShownDays::of(&counted, Millis(10 * DAY_MS));

        let nodes = shown.by_node(&counted, &members, |member| member.id == 3);
        let nodes: Vec<_> =
            nodes.iter().map(|node| (node.name.as_str(), node.state, node.sent.packets)).collect();
        assert_eq!(nodes, [("n1", "offline", 7), ("n2", "removed", 2), ("n3", "online", 0)]);
        assert_eq!(shown.sum(&counted).0.packets, 9);
    }
}
