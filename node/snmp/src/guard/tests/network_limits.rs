//! Tests of networks with a rate limit of their own.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use super::lab::{RoutedSite, net, secs};
use crate::rate::networks::LimitTable;
use crate::{AnyRequest, Credential, NetworkLimit, RetryPolicy, SnmpRequest, SweepPass};

const PLANT: &str = "10.8.4.0/23";

fn site_with_plant(rate: u32) -> RoutedSite {
    let mut site = RoutedSite::new(rate);
    site.populate(PLANT, 10);
    site.populate("10.9.0.0/24", 10);

    let limit = NetworkLimit { prefixes: vec![net(PLANT)], interval: secs(1) / 20 };
    site.core.set_network_limits(Arc::new(LimitTable::default().replaced_by(vec![limit])));
    site
}

fn times_of_packets(site: &RoutedSite, prefix: &str) -> Vec<Duration> {
    site.sent.iter().filter(|packet| net(prefix).contains(&packet.to)).map(|packet| packet.at).collect()
}

fn most_in_five_seconds(times: &[Duration]) -> usize {
    let from = |first: usize| times[first..].partition_point(|at| *at < times[first] + secs(5));
    (0..times.len()).map(from).max().unwrap_or(0)
}

#[test]
fn slow_network_gets_its_rate_and_no_more_and_delays_no_other() {
    for rate in [0, 500] {
        let mut alone = site_with_plant(rate);
        alone.search("10.9.0.0/24", 600);

        let mut site = site_with_plant(rate);
        site.begin("10.8.4.0/24", SweepPass::Both);
        site.begin("10.8.5.0/24", SweepPass::Single);
        site.search("10.9.0.0/24", 600);
        assert!(site.now <= alone.now + secs(1), "rate {rate}: {:?} against {:?}", site.now, alone.now);

        site.run(400);
        assert!(site.core.sweeps.is_empty(), "rate {rate}");
        assert_eq!(site.found.len(), 30, "rate {rate}");
        assert_eq!(site.causes, [], "rate {rate}");

        let most = most_in_five_seconds(&times_of_packets(&site, PLANT));
        assert!((95..=105).contains(&most), "rate {rate}: {most} packets");
    }
}

#[test]
fn requests_keep_a_networks_rate_and_go_before_its_probes() {
    let mut site = site_with_plant(500);
    site.begin("10.8.4.0/24", SweepPass::Both);

    let printers = Vec::from_iter(site.printers.keys().copied().filter(|ip| net("10.8.5.0/24").contains(ip)));
    let request = AnyRequest::from(SnmpRequest::Get(vec!["1.3.6.1.2.1.1.2.0".parse().unwrap()]));
    for (ticket, ip) in (0..).zip(printers.iter().cycle().take(200)) {
        let credential = Arc::new(Credential::v2c("public").unwrap());
        site.core.request(ticket, SocketAddr::new(*ip, 161), credential, &request, RetryPolicy::Normal);
    }
    site.run(11);

    // A path check has a port of its own.
    let requests = site.sent.iter().filter(|packet| packet.port == 0 && printers.contains(&packet.to));
    assert_eq!(requests.count(), 200);
    assert!(most_in_five_seconds(&times_of_packets(&site, PLANT)) <= 105);
}
