//! Tests of a /24 that is searched in rounds, in virtual time.

use std::net::IpAddr;
use std::time::Duration;

use super::lab::{RoutedSite, SessionTable, TokenBucket, net, secs};
use crate::engine::IcmpError;
use crate::sim::{AgentVersion, SimAgent};
use crate::{SearchPolicy, SweepPass};

const RANGE: &str = "10.2.0.0/24";

fn host(octet: u8) -> IpAddr {
    IpAddr::from([10, 2, 0, octet])
}

/// A machine with the policy of `quire discover`.
fn empty_site() -> RoutedSite {
    let mut site = RoutedSite::new(500);
    site.core.set_policy(SearchPolicy { needs_proof: true, ..SearchPolicy::default() });
    site
}

fn packets_to(site: &RoutedSite, octet: u8) -> usize {
    site.sent.iter().filter(|packet| packet.to == host(octet) && packet.port == 0).count()
}

/// A range with awake printers of all versions at both ends and in the middle, and so many that sleep.
fn site_with_sleepers(sleepers: usize) -> RoutedSite {
    let mut site = empty_site();
    site.populate(RANGE, 1);

    let kinds = || [AgentVersion::V1AndV2c, AgentVersion::V1, AgentVersion::V2c];
    let mut asleep = Vec::new();
    for first in [2, 90, 170, 248] {
        site.printers.extend((first..=254).map(host).zip(kinds().map(SimAgent::new)));
        asleep.extend((first + 3..=254).map(host).zip(kinds()));
    }

    let sleeping = |(ip, kind)| (ip, SimAgent { asleep_at: Some(Duration::ZERO), ..SimAgent::new(kind) });
    site.printers.extend(asleep.into_iter().take(sleepers).map(sleeping));
    site
}

#[test]
fn range_in_rounds_ends_within_15_seconds_with_old_printers_and_one_that_sleeps() {
    for reports_absent_hosts in [false, true] {
        let mut site = site_with_sleepers(1);
        if reports_absent_hosts {
            site.errors.push((net(RANGE), IcmpError::NoHost, secs(3)));
            site.icmp_limit = Some(TokenBucket::new(1, 6));
        }
        site.search_in(SweepPass::Rounds, RANGE, 14);

        assert_eq!((site.found.len(), site.finished), (site.printers.len(), 256));
        assert_eq!([1, 20, 247].map(|octet| packets_to(&site, octet)), [1, 5, 5]);
        assert!(site.peak_rate(RANGE, 0) <= 115, "{}", site.peak_rate(RANGE, 0));
    }
}

#[test]
fn several_sleeping_printers_add_one_slow_pass_to_the_rounds() {
    let mut site = site_with_sleepers(12);
    site.search_in(SweepPass::Rounds, RANGE, 40);

    assert_eq!((site.found.len(), site.finished), (site.printers.len(), 256));
    assert_eq!([1, 20, 247].map(|octet| packets_to(&site, octet)), [1, 8, 8]);
    assert!(site.peak_rate(RANGE, 0) <= 115, "{}", site.peak_rate(RANGE, 0));
}

#[test]
fn range_without_life_gets_no_more_packets_in_rounds_than_in_two_passes() {
    for (error, packets) in [(None, 3), (Some(IcmpError::NoNetwork), 1), (Some(IcmpError::Prohibited), 1)] {
        let mut site = RoutedSite::new(500);
        site.errors.extend(error.map(|error| (net(RANGE), error, Duration::ZERO)));
        site.icmp_limit = Some(TokenBucket::new(1, 6));
        site.search_in(SweepPass::Rounds, RANGE, 14);

        assert_eq!((site.finished, site.sent.len()), (256, 256 * packets), "{error:?}");
    }
}

#[test]
fn lone_old_printer_that_sleeps_is_found_in_rounds_and_silence_alone_is_unconfirmed() {
    let mut site = empty_site();
    site.search_in(SweepPass::Rounds, RANGE, 14);
    assert_eq!((site.finished, site.unconfirmed.len(), site.core.sweeps.len()), (0, 1, 0));

    for octet in [2, 254] {
        let mut site = empty_site();
        site.printers.insert(
            host(octet),
            SimAgent { asleep_at: Some(Duration::ZERO), ..SimAgent::new(AgentVersion::V1) },
        );
        site.search_in(SweepPass::Rounds, RANGE, 60);
        assert_eq!((site.found.len(), site.core.sweeps.len()), (1, 0), "at .{octet}");
    }
}

#[test]
fn rounds_repeat_the_silence_of_an_outage_or_a_full_session_table() {
    for outage in [Some(secs(1)..secs(40)), Some(secs(4)..secs(30)), None] {
        let mut site = empty_site();
        site.populate(RANGE, 4);
        site.printers.extend([30, 130, 230].map(|octet| (host(octet), SimAgent::new(AgentVersion::V1))));
        site.sessions = outage.is_none().then(|| SessionTable::new(150, 15));
        site.outages.extend(outage.clone().map(|time| (net(RANGE), time)));
        site.search_in(SweepPass::Rounds, RANGE, 600);

        assert_eq!((site.found.len(), site.finished), (site.printers.len(), 256), "{outage:?}");
    }
}

#[test]
fn rounds_miss_no_printer_behind_an_arp_policer_at_the_rate_of_a_link() {
    for third in 0..10 {
        let range = format!("10.2.{third}.0/24");
        let mut site = empty_site();
        site.populate(&range, 5);
        site.arp_policer = Some(TokenBucket::new(100, 20));
        site.search_in(SweepPass::Rounds, &range, 600);
        assert_eq!(site.found.len(), 5, "{range}");
    }
}

#[test]
fn rounds_miss_no_printer_behind_a_slow_arp_policer() {
    let versions = [|| AgentVersion::V1AndV2c, || AgentVersion::V1, || AgentVersion::V2c];
    let mut missed = Vec::new();
    for (third, (rate, printers)) in
        [40, 50, 60].into_iter().flat_map(|rate| [(rate, 80), (rate, 200)]).enumerate()
    {
        for (second, version) in versions.into_iter().enumerate() {
            let range = format!("10.{second}.{third}.0/24");
            let mut site = empty_site();
            site.populate(&range, printers);
            site.printers.values_mut().for_each(|printer| printer.version = version());
            site.arp_policer = Some(TokenBucket::new(rate, 20));
            site.search_in(SweepPass::Rounds, &range, 600);

            assert_eq!(site.finished, 256, "{range}");
            missed.push(printers - site.found.len());
        }
    }

    assert_eq!(missed, [0; 18]);
}
