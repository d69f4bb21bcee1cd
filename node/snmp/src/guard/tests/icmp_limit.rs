//! Tests of a gateway whose ICMP limit the search itself uses up, so that it misses path checks.

use super::*;

const OFFICE: &str = "10.2.4.0/24";
const NEIGHBOUR: &str = "10.2.5.0/24";

/// A node that knows the office, and perhaps a plant. The router has Linux's ICMP limit, and reports the neighbouring range.
fn node_behind_icmp_limit(rate: u32, has_plant: bool, error: IcmpError) -> RoutedSite {
    let mut site = RoutedSite::new(rate);
    for prefix in [OFFICE].into_iter().chain(has_plant.then_some("10.2.9.0/24")) {
        site.populate(prefix, 4);
        site.search(prefix, 100);
    }
    site.run(60);
    site.found.clear();
    site.finished = 0;

    let delay = if error == IcmpError::NoHost { secs(3) } else { Duration::ZERO };
    site.errors.push((net(NEIGHBOUR), error, delay));
    site.icmp_limit = Some(TokenBucket::new(1, 6));
    site
}

/// Sweeps the neighbour, and the office after `delay`. Returns the first slowdown that has a limit or blames a firewall.
fn slowdown_without_printers(mut site: RoutedSite, delay: Duration) -> Option<Slowdown> {
    site.printers.retain(|ip, _| !net(OFFICE).contains(ip));
    site.begin("10.2.5.0/25", SweepPass::Both);
    site.run_for(delay);
    site.begin("10.2.4.0/25", SweepPass::Both);

    let is_false =
        |slowdown: &Slowdown| slowdown.limit.is_some() || slowdown.cause == SlowdownCause::SessionLimit;
    for _ in 0..200 {
        site.run(1);
        if let Some(slowdown) = site.core.counters.slowdown().filter(is_false) {
            return Some(slowdown);
        }
        if site.core.sweeps.is_empty() {
            break;
        }
    }

    assert_eq!((site.finished, site.unconfirmed.len()), (256, 0));
    None
}

#[test]
fn gateway_that_is_left_without_printers_does_not_look_like_a_session_limit() {
    let site = node_behind_icmp_limit(170, false, IcmpError::NoNetwork);
    assert_eq!(slowdown_without_printers(site, Duration::ZERO), None);
}

#[test]
#[ignore = "full tier"]
fn printers_that_are_off_or_have_another_community_never_lower_the_rate() {
    for (rate, has_plant) in [(170, false), (170, true), (500, false), (500, true)] {
        for error in [IcmpError::NoNetwork, IcmpError::NoHost] {
            for (step, are_off) in (0..3).flat_map(|step| [(step, false), (step, true)]) {
                let mut site = node_behind_icmp_limit(rate, has_plant, error);
                if are_off {
                    site.errors.push((net(OFFICE), IcmpError::NoHost, secs(3)));
                }

                let slowdown = slowdown_without_printers(site, Duration::from_millis(2_310) * step);
                assert_eq!(slowdown, None, "{rate} a second, {error:?}, {has_plant}, {are_off}, {step}");
            }
        }
    }
}

#[test]
fn outage_of_the_whole_path_lowers_the_rate_although_errors_came_until_it_began() {
    let mut site = node_behind_icmp_limit(500, false, IcmpError::NoNetwork);
    site.printers.clear();
    site.errors.push((net("10.2.16.0/20"), IcmpError::NoNetwork, Duration::ZERO));
    site.icmp_limit = None;

    site.outages.push((net("10.0.0.0/8"), site.now + secs(2)..site.now + secs(20)));
    site.search("10.2.16.0/20", 30);

    let slowdown = site.core.counters.slowdown().unwrap();
    assert_eq!((slowdown.cause, slowdown.limit.is_some()), (SlowdownCause::Outage, true));
}

#[test]
fn printers_stay_canaries_after_an_outage_that_an_icmp_limit_could_explain() {
    for end in (7..11).map(|step| Duration::from_millis(300) * step) {
        let mut site = node_behind_icmp_limit(100, true, IcmpError::NoNetwork);
        site.errors.push((net("10.2.0.0/22"), IcmpError::NoNetwork, Duration::ZERO));
        site.icmp_limit = None;
        site.outages.push((net(OFFICE), site.now + secs(1)..site.now + end));
        site.search("10.2.0.0/22", 60);

        // Another outage makes the search ask the gateway and all three printers of the group.
        site.outages.push((net(OFFICE), site.now..Duration::MAX));
        site.sent.clear();
        site.search("10.2.6.0/23", 15);

        let asked = site.sent.iter().map(|packet| packet.to).filter(|to| net(OFFICE).contains(to));
        assert_eq!(BTreeSet::from_iter(asked).len(), 4, "{end:?}");
    }
}
