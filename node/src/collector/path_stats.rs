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

use crate::snmp::PathStats;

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
    pub(super) fn new(lines: Vec<(IpNet, PathStats)>) -> NetworkPathStats {
        NetworkPathStats(lines.into_iter().collect())
    }

    /// Those of the networks in a segment; where that is smaller than a network, that of the one around it.
    fn within(&self, segment: IpNet) -> impl Iterator<Item = &PathStats> {
        let network = if segment.addr().is_ipv4() { 24 } else { 64 };
        let around = IpNet::new(segment.addr(), segment.prefix_len().min(network));
        let around = around.map_or(segment, |around| around.trunc());
        self.0.range(around..=IpNet::from(around.broadcast())).map(|(_, line)| line)
    }

    /// Round trip in microseconds, and how many of 1,000 packets are lost. Of a segment's networks the middle one counts:
    /// one that is flooded or far away does not speak for all.
    fn of_segment(&self, segment: IpNet) -> Option<(u32, u32)> {
        let rtts = self.within(segment).map(|line| u32::try_from(line.rtt.as_micros()).unwrap_or(u32::MAX));
        let losses = self.within(segment).map(|line| u32::from(line.loss_per_mille));
        Some((median(rtts)?, median(losses)?))
    }

    /// Routers before the furthest of these devices, by the time to live that their answers have left. The furthest, as in
    /// `routes::distance::measure`.
    pub(super) fn hops_to(&self, devices: &[SocketAddr]) -> Option<u32> {
        let lines = devices.iter().flat_map(|at| self.within(at.ip().into()));
        lines.filter_map(|line| line.hops).max().map(u32::from)
    }

    /// Adds round-trip time and loss to a path.
    fn with_stats(&self, way: Reach, before: Option<&Reach>) -> Reach {
        if !way.reachable {
            return way;
        }
        let heard = way.segment.parse().ok().and_then(|segment| self.of_segment(segment));
        let (rtt_us, loss_per_mille) = heard.unzip();
        Reach {
            rtt_us: with_hysteresis(before.and_then(|before| before.rtt_us), rtt_us, MIN_RTT_CHANGE_US),
            loss_per_mille: with_hysteresis(
                before.and_then(|before| before.loss_per_mille),
                loss_per_mille,
                MIN_LOSS_CHANGE_PER_MILLE,
            ),
            ..way
        }
    }
}

fn median(values: impl Iterator<Item = u32>) -> Option<u32> {
    let mut values: Vec<u32> = values.collect();
    values.sort_unstable();
    values.get(values.len() / 2).copied()
}

/// Keeps the value reported `before` until the new one is double or half of it and differs by at least
/// `least`.
fn with_hysteresis(before: Option<u32>, now: Option<u32>, least: u32) -> Option<u32> {
    let (Some(was), Some(is)) = (before, now) else { return now.or(before) };
    Some(if was.abs_diff(is) >= was.min(is).max(least) { is } else { was })
}

/// The paths that need reporting. Changes of time and loss alone are reported only when `due`, or along with
/// another change. `lines` is awaited only if needed.
pub(super) async fn changed_paths(
    ways: Vec<Reach>,
    known: &ReportedPaths,
    due: bool,
    lines: impl Future<Output = NetworkPathStats>,
) -> Vec<Reach> {
    let way = |way: &Reach| (way.hops, way.reachable, way.silent, way.links.clone());
    let line = |way: &Reach| (way.rtt_us, way.loss_per_mille);
    let is_new = |told: &Reach| {
        known.get(&told.segment).is_none_or(|before| (way(before), line(before)) != (way(told), line(told)))
    };
    let is_urgent = |told: &Reach| known.get(&told.segment).is_none_or(|before| way(before) != way(told));
    if !due && !ways.iter().any(is_urgent) {
        return Vec::new();
    }
    let lines = lines.await;
    let told = ways.into_iter().map(|way| {
        let before = known.get(&way.segment);
        lines.with_stats(way, before)
    });
    told.filter(is_new).collect()
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    fn lines(of: &[(&str, u64, u16, Option<u8>)]) -> NetworkPathStats {
        let line = |(net, ms, loss_per_mille, hops): &(&str, u64, u16, Option<u8>)| {
            let rtt = Duration::from_millis(*ms);
            (net.parse().unwrap(), PathStats { rtt, loss_per_mille: *loss_per_mille, hops: *hops })
        };
        NetworkPathStats::new(of.iter().map(line).collect())
    }

    #[test]
    fn the_middle_network_speaks_for_a_segment_and_a_network_for_what_lies_in_it() {
        let heard = lines(&[
            ("10.0.255.0/24", 1, 1, None),
            ("10.1.0.0/24", 5, 0, None),
            ("10.1.7.0/24", 900, 300, None),
            ("10.1.255.0/24", 6, 10, None),
            ("10.2.0.0/24", 2, 2, None),
            ("fd00:1::/64", 30, 0, None),
        ]);
        let of = |segment: &str| heard.of_segment(segment.parse().unwrap());
        assert_eq!(of("10.1.0.0/16"), Some((6_000, 10)));
        assert_eq!(of("10.1.7.0/24"), Some((900_000, 300)));
        assert_eq!(of("10.1.7.128/25"), Some((900_000, 300)));
        assert_eq!((of("10.1.8.0/24"), of("10.3.0.0/16")), (None, None));
        assert_eq!(of("fd00:1::7/128"), Some((30_000, 0)));
        assert_eq!(of("fd00:1:0:1::/64"), None);
    }

    #[test]
    fn the_furthest_of_the_asked_devices_tells_the_distance() {
        let heard = lines(&[
            ("10.1.0.0/24", 5, 0, Some(1)),
            ("10.1.1.0/24", 5, 0, Some(2)),
            ("10.1.2.0/24", 5, 0, None),
            ("10.1.3.0/24", 5, 0, Some(9)),
        ]);
        let hops = |devices: &[&str]| {
            let devices: Vec<SocketAddr> = devices.iter().map(|at| at.parse().unwrap()).collect();
            heard.hops_to(&devices)
        };
        assert_eq!(hops(&["10.1.0.7:161", "10.1.1.7:161"]), Some(2));
        assert_eq!((hops(&["10.1.2.7:161"]), hops(&["10.9.0.7:161"]), hops(&[])), (None, None, None));
    }

    const SEGMENT: &str = "10.1.0.0/24";

    fn way(hops: u32, line: Option<(u32, u32)>) -> Reach {
        let (rtt_us, loss_per_mille) = line.unzip();
        let segment = SEGMENT.to_owned();
        Reach { segment, hops: Some(hops), reachable: true, rtt_us, loss_per_mille, ..Reach::default() }
    }

    /// What is reported of a way that was 10 ms long, with one packet in ten lost.
    fn told(hops: u32, due: bool, (ms, loss): (u64, u16)) -> Option<(Option<u32>, Option<u32>)> {
        let known = ReportedPaths::from([(SEGMENT.to_owned(), way(2, Some((10_000, 100))))]);
        let heard = async { lines(&[(SEGMENT, ms, loss, None)]) };
        let news = changed_paths(vec![way(hops, None)], &known, due, heard).now_or_never().unwrap();
        news.first().map(|way| (way.rtt_us, way.loss_per_mille))
    }

    #[test]
    fn jitter_is_no_news() {
        for line in [(10, 100), (19, 190), (6, 51), (12, 60)] {
            assert_eq!(told(2, true, line), None, "{line:?}");
        }
        assert_eq!(told(2, true, (20, 190)), Some((Some(20_000), Some(100))));
        assert_eq!(told(2, true, (5, 100)), Some((Some(5_000), Some(100))));
        assert_eq!(told(2, true, (11, 0)), Some((Some(10_000), Some(0))));
        assert_eq!(
            with_hysteresis(Some(300), Some(1_900), MIN_RTT_CHANGE_US),
            Some(300),
            "devices need as long"
        );
    }

    #[test]
    fn times_wait_until_they_are_due_or_something_else_is_reported() {
        assert_eq!(told(2, false, (80, 100)), None);
        assert_eq!(told(3, false, (80, 100)), Some((Some(80_000), Some(100))));
        assert_eq!(told(3, false, (11, 100)), Some((Some(10_000), Some(100))));
    }

    #[test]
    fn what_was_heard_outlives_silence_and_no_lost_way() {
        let known = ReportedPaths::from([(SEGMENT.to_owned(), way(2, Some((10_000, 100))))]);
        let silence = async { NetworkPathStats::default() };
        assert!(changed_paths(vec![way(2, None)], &known, true, silence).now_or_never().unwrap().is_empty());
        let gone = Reach { reachable: false, ..way(2, None) };
        let heard = async { lines(&[(SEGMENT, 10, 100, None)]) };
        let told = changed_paths(vec![gone], &known, false, heard).now_or_never().unwrap();
        assert_eq!((told[0].rtt_us, told[0].loss_per_mille), (None, None));
    }
}
