//! The firewall probe: finds segments whose known devices do not answer this node, although it has a route.
//!
//! Two devices of a segment are probed once an hour. That happens only where this node has units or some node
//! gets no answer, and not where this node has read a device meanwhile. If no device is known, the probe goes
//! to agents that need credentials, which a cross-sweep may have found. The planner interprets the result,
//! because it knows which other nodes get answers.
//!
//! `units` is the quick counterpart, for a single unit whose known devices all stop answering.

mod units;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use quire_coordinator::network::topology::FIREWALL_PROBE_INTERVAL_MS;
use quire_coordinator::planner;
use quire_coordinator::schedule::coverage;
use quire_coordinator::settings::DiscoverySettings;
use quire_coordinator::store::tables::{Table, TableError, TableRead, TableReadExt as _};
use quire_proto::id::ANY_ZONE;
use quire_proto::store::{ReachRow, UnitRow};
use quire_snmp::{Snmp, Sweep, SweepEvent};

use crate::collector::shared::credentials::ScopedCredentials;
use crate::collector::shared::devices::is_excluded;
use crate::collector::shared::without_snmp::was_read_without_snmp;

pub(super) use units::probe_silent_units;

/// Devices that are probed in one segment.
const DEVICES_PER_SEGMENT: usize = 2;

/// The addresses to probe, by segment.
pub(super) type ProbeTargets = BTreeMap<String, Vec<SocketAddr>>;

/// Selects the addresses that node `me` in `zone` probes now.
pub(super) fn select_targets(
    tables: &impl TableRead,
    me: u64,
    zone: &str,
    discovery: &DiscoverySettings,
    now_ms: u64,
) -> Result<ProbeTargets, TableError> {
    // Candidates are the segments in which this node has a unit, or some node gets no answer.
    let mut candidates = BTreeSet::new();
    let mut needing_credentials = ProbeTargets::new();
    tables.each(Table::Units, &[], |_, unit: UnitRow| {
        if !unit.refused.is_empty() && [zone, ANY_ZONE].contains(&unit.zone.as_str()) {
            let agents = coverage::refusing_addresses(&unit)
                .into_iter()
                .filter(|ip| !is_excluded(*ip, &discovery.exclude))
                .map(|ip| SocketAddr::new(ip, discovery.port))
                .take(DEVICES_PER_SEGMENT);
            needing_credentials.entry(unit.segment.clone()).or_default().extend(agents);
        }
        if unit.node == me {
            candidates.insert(unit.segment);
        }
        true
    })?;
    tables.each(Table::Reach, &[], |_, row: ReachRow| {
        candidates.extend(row.reach.filter(|reach| reach.silent).map(|reach| reach.segment));
        true
    })?;

    let since_ms = now_ms.saturating_sub(FIREWALL_PROBE_INTERVAL_MS);
    let mut targets = ProbeTargets::new();
    for segment in candidates {
        let Some(mut peers) = last_read_devices(tables, me, zone, &segment, discovery, since_ms)? else {
            continue;
        };
        if peers.is_empty() {
            peers = needing_credentials.remove(&segment).unwrap_or_default();
            peers.truncate(DEVICES_PER_SEGMENT);
        }

        if !peers.is_empty() {
            targets.insert(segment, peers);
        }
    }
    Ok(targets)
}

/// The devices of a segment that any node read most recently. `None` if `me` has read one since `since_ms`, so
/// that no probe is needed.
fn last_read_devices(
    tables: &impl TableRead,
    me: u64,
    zone: &str,
    segment: &str,
    discovery: &DiscoverySettings,
    since_ms: u64,
) -> Result<Option<Vec<SocketAddr>>, TableError> {
    let Ok(prefix) = segment.parse() else { return Ok(None) };

    let mut newest_first = BTreeSet::new();
    let mut was_read_by_me = false;
    planner::known_devices(tables, zone, prefix, discovery, |peer, row| {
        was_read_by_me |= row.node == me && row.metered_at_ms > since_ms;
        // The silence of a device without SNMP says nothing about a firewall.
        if !was_read_without_snmp(&row) {
            newest_first.insert((Reverse(row.metered_at_ms), peer));
        }
        !was_read_by_me
    })?;
    if was_read_by_me {
        return Ok(None);
    }

    Ok(Some(newest_first.into_iter().map(|(_, peer)| peer).take(DEVICES_PER_SEGMENT).collect()))
}

/// Probes the targets, and returns the segments in which none answered.
pub(super) async fn probe(
    snmp: Snmp,
    credentials: ScopedCredentials,
    targets: ProbeTargets,
) -> BTreeSet<String> {
    let replies = probe_peers(&snmp, credentials, targets.values().flatten().copied().collect()).await;

    // A skipped address says nothing about a firewall.
    let not_silent = &replies.answered | &replies.skipped;
    let silent = targets.into_iter().filter(|(_, peers)| !peers.iter().any(|peer| not_silent.contains(peer)));
    silent.map(|(segment, _)| segment).collect()
}

struct ProbeReplies {
    answered: BTreeSet<SocketAddr>,
    /// No credential may be offered to these.
    skipped: BTreeSet<SocketAddr>,
}

async fn probe_peers(
    snmp: &Snmp,
    credentials: ScopedCredentials,
    peers: BTreeSet<SocketAddr>,
) -> ProbeReplies {
    let mut answered = BTreeSet::new();
    let mut skipped = BTreeSet::new();
    for (peers, credentials) in credentials.partition(peers) {
        if peers.is_empty() || credentials.is_empty() {
            skipped.extend(peers);
            continue;
        }

        let sweep =
            Sweep { peers: Box::new(peers.into_iter()), credentials, oids: quire_device::probe_oids() };
        let mut events = snmp.sweep(sweep);
        while let Some(event) = events.recv().await {
            if let SweepEvent::Answered { peer, .. } | SweepEvent::NeedsCredentials { peer, .. } = event {
                answered.insert(peer);
            }
        }
    }
    ProbeReplies { answered, skipped }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quire_coordinator::settings::Settings;
    use quire_coordinator::store::rows;
    use quire_coordinator::store::tables::MemoryTables;
    use quire_proto::id::NodeId;
    use quire_proto::store::{DeviceRow, Reach};
    use quire_snmp::sim::V3TestAgent;
    use quire_snmp::{AuthProtocol, Credential, SnmpOptions, UsmConfig};
    use tokio::net::UdpSocket;

    use super::*;

    const SEGMENT: &str = "10.9.0.0/16";
    const NOW: u64 = 100 * FIREWALL_PROBE_INTERVAL_MS;

    #[test]
    fn firewall_probe_targets_last_read_devices_in_own_or_silent_segments() {
        let discovery = Settings::default().discovery;
        let mut tables = MemoryTables::default();
        let device = |host: u8, port: u16, hours: u64, expired_at_ms: u64| DeviceRow {
            id: format!("device{host}"),
            address: format!("10.9.0.{host}:{port}"),
            node: 2,
            metered_at_ms: NOW - hours * FIREWALL_PROBE_INTERVAL_MS,
            expired_at_ms,
            ..DeviceRow::default()
        };
        let snmp_port = discovery.port;
        let devices = [
            (5, snmp_port, 3, 0),
            (6, snmp_port, 0, 0),
            (7, snmp_port, 2, 0),
            (8, snmp_port, 0, 1),
            (9, 50_001, 0, 0),
        ];
        tables.change(|tables| {
            for (host, port, hours, expired_at_ms) in devices {
                let row = device(host, port, hours, expired_at_ms);
                let key = rows::address_index_key(ANY_ZONE, &row.address, &row.id);
                tables.put_bytes(Table::Places, &key, row.id.clone().into());
                tables.put(Table::Devices, row.id.as_bytes(), &row);
            }
            for node in [1, 2] {
                let unit = UnitRow { node, segment: SEGMENT.to_owned(), ..UnitRow::default() };
                tables.put(Table::Units, format!("any:10.9.{node}.0/24").as_bytes(), &unit);
            }
        });
        let probed_by = |tables: &MemoryTables, me: u64| -> Vec<String> {
            let targets = select_targets(tables, me, "hq", &discovery, NOW).unwrap();
            targets.values().flatten().map(|peer| peer.ip().to_string()).collect()
        };

        assert_eq!(probed_by(&tables, 1), ["10.9.0.6", "10.9.0.7"]);
        assert!(probed_by(&tables, 2).is_empty(), "node 2 has just read a device");
        assert!(probed_by(&tables, 3).is_empty(), "node 3 has no unit there, and no path is silent");

        let reach = Some(Reach { segment: SEGMENT.to_owned(), silent: true, ..Reach::default() });
        let row = ReachRow { node: 1, reach };
        tables.change(|tables| tables.put(Table::Reach, &rows::reach_key(NodeId(1), SEGMENT), &row));
        assert_eq!(probed_by(&tables, 3), probed_by(&tables, 1));
    }

    #[test]
    fn firewall_probe_targets_agents_that_need_credentials_where_no_device_is_known() {
        let discovery = Settings::default().discovery;
        let mut tables = MemoryTables::default();
        let prefix = "10.9.1.0/24".to_owned();
        let refused = vec![7, 8, 9];
        let segment = SEGMENT.to_owned();
        let unit = UnitRow { node: 1, zone: "hq".into(), segment, prefix, refused, ..UnitRow::default() };
        tables.change(|tables| tables.put(Table::Units, b"hq:10.9.1.0/24", &unit));

        let targets = select_targets(&tables, 1, "hq", &discovery, NOW).unwrap();

        let hosts: Vec<String> = targets[SEGMENT].iter().map(|peer| peer.ip().to_string()).collect();
        assert_eq!(hosts, ["10.9.1.7", "10.9.1.8"]);
    }

    #[tokio::test]
    async fn firewall_probe_reports_a_segment_as_silent_when_none_of_its_devices_answers() {
        let auth = Some((AuthProtocol::Sha256, "password"));
        let user =
            Arc::new(Credential::v3(UsmConfig { user: "meter", auth, ..UsmConfig::default() }).unwrap());
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        // This socket is dropped at once, so nothing answers at its port.
        let closed = UdpSocket::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
        let peers = vec![closed, socket.local_addr().unwrap()];
        let targets = [("10.1.0.0/16".to_owned(), peers), ("10.2.0.0/16".to_owned(), vec![closed])].into();

        let mut device = V3TestAgent::reporting(&user);
        let answering = async {
            let mut datagram = [0; 2048];
            loop {
                let (length, from) = socket.recv_from(&mut datagram).await.unwrap();
                if let Some(answer) = device.answer(&datagram[..length]) {
                    socket.send_to(&answer, from).await.unwrap();
                }
            }
        };

        let snmp = Snmp::bind(SnmpOptions::default()).await.unwrap();
        tokio::select! {
            silent = probe(snmp, ScopedCredentials::everywhere(vec![user]), targets) => assert!(silent.iter().eq(["10.2.0.0/16"])),
            () = answering => (),
        }
    }
}
