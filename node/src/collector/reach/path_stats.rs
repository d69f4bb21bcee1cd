//! Round-trip time, loss and hop count of this node's paths to segments, from the SNMP engine's statistics.
//!
//! The hop count is a fallback for when nothing measures it better. To keep jitter out of the log, a reported
//! time or loss stands until it has doubled or halved. Such a change alone is reported at most once per
//! [`REPORT_INTERVAL`].

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use ipnet::IpNet;
use quire_proto::store::Reach;
use quire_snmp::PathStats;

/// How often times and losses are reported if nothing else changed. 10 nodes write at most 60 entries an
/// hour, however many segments there are. An entry with 1,000 changed segments has 50 kB.
pub(super) const REPORT_INTERVAL: Duration = Duration::from_secs(600);
/// Smaller changes are only the jitter of the devices' own response time.
const MIN_RTT_CHANGE_US: u32 = 2_000;
/// Smaller changes are noise: one packet in fifty is lost now and then.
const MIN_LOSS_CHANGE_PER_MILLE: u32 = 20;

/// This node's paths as last reported, by segment.
pub(super) type ReportedPaths = BTreeMap<String, Reach>;

/// The engine's path statistics by network: an IPv4 /24 or an IPv6 /64.
#[derive(Default)]
pub(super) struct NetworkPathStats(BTreeMap<IpNet, PathStats>);

impl NetworkPathStats {
    /// Indexes the statistics that the engine returns.
    pub(super) fn new(stats: Vec<(IpNet, PathStats)>) -> NetworkPathStats {
        NetworkPathStats(stats.into_iter().collect())
    }

    /// The statistics of the networks in a segment, or of the enclosing network if the segment is smaller than one.
    fn within(&self, segment: IpNet) -> impl Iterator<Item = &PathStats> {
        let network_len = if segment.addr().is_ipv4() { 24 } else { 64 };
        let enclosing = IpNet::new(segment.addr(), segment.prefix_len().min(network_len));
        let enclosing = enclosing.map_or(segment, |enclosing| enclosing.trunc());
        self.0.range(enclosing..=IpNet::from(enclosing.broadcast())).map(|(_, stats)| stats)
    }

    /// A segment's round-trip time in microseconds, and its loss per 1,000 packets. Both are medians over its
    /// networks, so that one flooded or distant network does not count for all.
    fn of_segment(&self, segment: IpNet) -> Option<(u32, u32)> {
        let rtts = self.within(segment).map(|stats| u32::try_from(stats.rtt.as_micros()).unwrap_or(u32::MAX));
        let losses = self.within(segment).map(|stats| u32::from(stats.loss_per_mille));
        Some((median(rtts)?, median(losses)?))
    }

    /// The hop count of the furthest of these devices, from the remaining TTL of their answers.
    /// `routes::distance::measure` takes the furthest too.
    pub(super) fn hops_to(&self, devices: &[SocketAddr]) -> Option<u32> {
        let networks = devices.iter().flat_map(|peer| self.within(peer.ip().into()));
        networks.filter_map(|stats| stats.hops).max().map(u32::from)
    }

    /// Adds round-trip time and loss to a path.
    fn with_stats(&self, path: Reach, before: Option<&Reach>) -> Reach {
        if !path.reachable {
            return path;
        }

        let measured = path.segment.parse().ok().and_then(|segment| self.of_segment(segment));
        let (rtt_us, loss_per_mille) = measured.unzip();
        Reach {
            rtt_us: with_hysteresis(before.and_then(|before| before.rtt_us), rtt_us, MIN_RTT_CHANGE_US),
            loss_per_mille: with_hysteresis(
                before.and_then(|before| before.loss_per_mille),
                loss_per_mille,
                MIN_LOSS_CHANGE_PER_MILLE,
            ),
            ..path
        }
    }
}

fn median(values: impl Iterator<Item = u32>) -> Option<u32> {
    let mut values: Vec<u32> = values.collect();
    values.sort_unstable();
    values.get(values.len() / 2).copied()
}

/// Keeps the value reported `before` until the new one is double or half of it and differs by at least
/// `min_change`.
fn with_hysteresis(before: Option<u32>, now: Option<u32>, min_change: u32) -> Option<u32> {
    let Some(old) = before else { return now };
    let Some(new) = now else { return before };

    let is_significant = old.abs_diff(new) >= old.min(new).max(min_change);
    Some(if is_significant { new } else { old })
}

/// The paths that need reporting. Changes of time and loss alone are reported only if `are_stats_due`, or along
/// with another change. `stats` is awaited only if needed.
pub(super) async fn changed_paths(
    paths: Vec<Reach>,
    reported: &ReportedPaths,
    are_stats_due: bool,
    stats: impl Future<Output = NetworkPathStats>,
) -> Vec<Reach> {
    let has_new_route =
        |path: &Reach| reported.get(&path.segment).is_none_or(|before| !is_same_route(before, path));
    if !are_stats_due && !paths.iter().any(has_new_route) {
        return Vec::new();
    }

    let stats = stats.await;
    let mut changed = Vec::new();
    for path in paths {
        let before = reported.get(&path.segment);
        let path = stats.with_stats(path, before);

        let is_unchanged =
            before.is_some_and(|before| is_same_route(before, &path) && has_same_stats(before, &path));
        if !is_unchanged {
            changed.push(path);
        }
    }
    changed
}

fn is_same_route(a: &Reach, b: &Reach) -> bool {
    a.hops == b.hops
        && a.reachable == b.reachable
        && a.partly_routed == b.partly_routed
        && a.silent == b.silent
        && a.links == b.links
}

fn has_same_stats(a: &Reach, b: &Reach) -> bool {
    a.rtt_us == b.rtt_us && a.loss_per_mille == b.loss_per_mille
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    /// Each entry has a network, its round-trip time in milliseconds, its loss and its hop count.
    fn network_stats(entries: &[(&str, u64, u16, Option<u8>)]) -> NetworkPathStats {
        let entry = |(net, ms, loss_per_mille, hops): &(&str, u64, u16, Option<u8>)| {
            let rtt = Duration::from_millis(*ms);
            (net.parse().unwrap(), PathStats { rtt, loss_per_mille: *loss_per_mille, hops: *hops })
        };
        NetworkPathStats::new(entries.iter().map(entry).collect())
    }

    #[test]
    fn segment_rtt_and_loss_are_the_median_of_its_subnets_or_the_enclosing_subnets() {
        let stats = network_stats(&[
            ("10.0.255.0/24", 1, 1, None),
            ("10.1.0.0/24", 5, 0, None),
            ("10.1.7.0/24", 900, 300, None),
            ("10.1.255.0/24", 6, 10, None),
            ("10.2.0.0/24", 2, 2, None),
            ("fd00:1::/64", 30, 0, None),
        ]);
        let of = |segment: &str| stats.of_segment(segment.parse().unwrap());

        assert_eq!(of("10.1.0.0/16"), Some((6_000, 10)));
        assert_eq!(of("10.1.7.0/24"), Some((900_000, 300)));
        assert_eq!(of("10.1.7.128/25"), Some((900_000, 300)));
        assert_eq!((of("10.1.8.0/24"), of("10.3.0.0/16")), (None, None));
        assert_eq!(of("fd00:1::7/128"), Some((30_000, 0)));
        assert_eq!(of("fd00:1:0:1::/64"), None);
    }

    #[test]
    fn segment_hop_count_is_that_of_its_furthest_device() {
        let stats = network_stats(&[
            ("10.1.0.0/24", 5, 0, Some(1)),
            ("10.1.1.0/24", 5, 0, Some(2)),
            ("10.1.2.0/24", 5, 0, None),
            ("10.1.3.0/24", 5, 0, Some(9)),
        ]);
        let hops = |devices: &[&str]| {
            let devices: Vec<SocketAddr> = devices.iter().map(|at| at.parse().unwrap()).collect();
            stats.hops_to(&devices)
        };

        assert_eq!(hops(&["10.1.0.7:161", "10.1.1.7:161"]), Some(2));
        assert_eq!((hops(&["10.1.2.7:161"]), hops(&["10.9.0.7:161"]), hops(&[])), (None, None, None));
    }

    const SEGMENT: &str = "10.1.0.0/24";

    fn path(hops: u32, rtt_and_loss: Option<(u32, u32)>) -> Reach {
        let (rtt_us, loss_per_mille) = rtt_and_loss.unzip();
        let segment = SEGMENT.to_owned();
        Reach { segment, hops: Some(hops), reachable: true, rtt_us, loss_per_mille, ..Reach::default() }
    }

    /// The time and loss that are reported for a path that had 2 hops, 10 ms and a loss of one packet in ten.
    fn report_of(hops: u32, are_stats_due: bool, ms: u64, loss: u16) -> Option<(Option<u32>, Option<u32>)> {
        let reported = ReportedPaths::from([(SEGMENT.to_owned(), path(2, Some((10_000, 100))))]);
        let stats = async { network_stats(&[(SEGMENT, ms, loss, None)]) };

        let changed =
            changed_paths(vec![path(hops, None)], &reported, are_stats_due, stats).now_or_never().unwrap();
        changed.first().map(|path| (path.rtt_us, path.loss_per_mille))
    }

    #[test]
    fn segment_rtt_and_packet_loss_are_reported_only_when_doubled_or_halved() {
        for (ms, loss) in [(10, 100), (19, 190), (6, 51), (12, 60)] {
            assert_eq!(report_of(2, true, ms, loss), None, "{ms} ms, loss {loss}");
        }

        assert_eq!(report_of(2, true, 20, 190), Some((Some(20_000), Some(100))));
        assert_eq!(report_of(2, true, 5, 100), Some((Some(5_000), Some(100))));
        assert_eq!(report_of(2, true, 11, 0), Some((Some(10_000), Some(0))));
        assert_eq!(
            with_hysteresis(Some(300), Some(1_900), MIN_RTT_CHANGE_US),
            Some(300),
            "within the jitter of a device's response time"
        );
    }

    #[test]
    fn changed_segment_rtt_is_reported_only_when_due_or_with_another_path_change() {
        assert_eq!(report_of(2, false, 80, 100), None);
        assert_eq!(report_of(3, false, 80, 100), Some((Some(80_000), Some(100))));
        assert_eq!(report_of(3, false, 11, 100), Some((Some(10_000), Some(100))));
    }

    #[test]
    fn segment_rtt_and_loss_are_kept_without_new_stats_and_cleared_when_unreachable() {
        let reported = ReportedPaths::from([(SEGMENT.to_owned(), path(2, Some((10_000, 100))))]);
        let no_stats = async { NetworkPathStats::default() };
        assert!(
            changed_paths(vec![path(2, None)], &reported, true, no_stats).now_or_never().unwrap().is_empty()
        );

        let unreachable = Reach { reachable: false, ..path(2, None) };
        let stats = async { network_stats(&[(SEGMENT, 10, 100, None)]) };
        let changed = changed_paths(vec![unreachable], &reported, false, stats).now_or_never().unwrap();
        assert_eq!((changed[0].rtt_us, changed[0].loss_per_mille), (None, None));
    }
}
