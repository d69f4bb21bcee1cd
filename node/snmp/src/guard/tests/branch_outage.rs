//! Tests of a branch that is down during a cluster's search, while the head office answers.

use super::*;

const HEAD_OFFICE: &str = "10.1.0.0/24";
const BRANCH: &str = "10.2.0.0/22";
const KNOWN: &str = "10.2.0.0/24";

/// A node that knows so many printers in the branch's first range. The other three ranges have two new ones each.
fn node_with_branch(known_printers: u8, silent: &[&str]) -> RoutedSite {
    let mut site = node_with_silent_ranges(&[HEAD_OFFICE], silent);
    (0..known_printers).for_each(|host| site.add_printer([10, 2, 0, 10 + host].into()));
    site.search(KNOWN, 200);
    site.run(60);

    for third in 1..=3 {
        site.add_printer([10, 2, third, 30].into());
        site.add_printer([10, 2, third, 230].into());
    }
    site.found.clear();
    site.icmp_limit = Some(TokenBucket::new(1, 6));
    site
}

/// Asks the lost ranges as the collector does, until none is left or for so many seconds.
fn check_lost_ranges(site: &mut RoutedSite, seconds: u64) -> BTreeSet<IpNet> {
    let lost = |site: &RoutedSite| site.core.counters.lost_ranges.lock().clone();
    let until = site.now + secs(seconds);
    while site.now < until && !lost(site).is_empty() {
        site.core.check_lost_ranges(&lost(site), site.began + site.now);
        site.run(5);
    }
    lost(site)
}

#[test]
#[ignore = "full tier"]
fn every_printer_that_an_outage_hides_is_in_a_range_to_search_again() {
    let causes: [(_, &[&str]); 5] = [
        (Some(IcmpError::NoNetwork), &[]),
        (Some(IcmpError::NoHost), &[]),
        (Some(IcmpError::Prohibited), &[]),
        (None, &[]),
        (None, &[KNOWN]),
    ];
    let mut repeated = 0;

    for (error, silent) in causes {
        for (known_printers, start, seconds) in [(3, 0, 60), (3, 5, 60), (3, 0, 400), (1, 0, 60), (1, 5, 60)]
        {
            let case = format!("{error:?}, {silent:?}, {known_printers} known, {seconds} s from {start} s");
            let mut site = node_with_branch(known_printers, silent);
            let end = site.now + secs(start + seconds);
            site.outages.push((net(BRANCH), site.now + secs(start)..end));
            site.outage_error = error;

            site.search(BRANCH, 300);
            assert!(site.core.sweeps.is_empty(), "{case}");
            let missing =
                site.printers.keys().filter(|ip| net(BRANCH).contains(*ip) && !site.found.contains(ip));
            for range in missing.map(|ip| range_of(*ip)) {
                let is_beside_lost =
                    site.lost_ranges.get(&range).is_some_and(|lost| net(BRANCH).contains(lost));
                assert!(is_beside_lost || site.unconfirmed.contains(&range), "{case}: {range}");
                repeated += usize::from(is_beside_lost);
            }

            let is_lost = !site.core.counters.lost_ranges.lock().is_empty();
            assert!(check_lost_ranges(&mut site, 600).is_empty(), "{case}");
            assert!(!is_lost || site.now > end, "{case}");
        }
    }
    assert!(repeated > 0);
}

#[test]
fn lost_range_concerns_only_its_neighbours_without_hosts_of_their_own() {
    let mut site = node_with_silent_ranges(&[HEAD_OFFICE, KNOWN, "10.2.2.0/24"], &[KNOWN]);
    site.outages.push((net(KNOWN), site.now..secs(9_999)));
    site.search("10.2.0.0/21", 300);
    site.search("10.2.16.0/24", 300);

    assert_eq!(Vec::from_iter(site.lost_ranges.keys().copied()), [net(KNOWN), net("10.2.1.0/24")]);
}

#[test]
fn range_that_stays_lost_is_asked_less_and_less_often() {
    let mut site = node_with_branch(3, &[KNOWN]);
    site.outages.push((net(BRANCH), site.now..secs(99_999)));
    site.search(BRANCH, 300);
    site.sent.clear();

    assert_eq!(check_lost_ranges(&mut site, 3 * 3_600), [net(KNOWN)].into());
    assert!((20..60).contains(&site.sent.len()), "{}", site.sent.len());
}

#[test]
fn node_that_a_firewall_cuts_off_gives_up_a_range_only_once() {
    let mut site = node_with_branch(3, &[]);
    site.outages.push((net(BRANCH), site.now..secs(9_999)));
    site.search("10.2.1.0/24", 300);
    assert_eq!(std::mem::take(&mut site.unconfirmed), [net("10.2.1.0/24")].into());

    site.run(60);
    site.search("10.2.1.0/24", 300);
    assert!(site.core.sweeps.is_empty() && site.unconfirmed.is_empty());
    assert_eq!(site.lost_ranges, [(net("10.2.1.0/24"), net(KNOWN))].into());
}

#[test]
fn route_that_returns_during_the_wait_leaves_no_report() {
    let mut site = node_with_branch(3, &[]);
    site.core.set_policy(SearchPolicy::default());
    site.outages.push((net(BRANCH), site.now..site.now + secs(30)));
    site.outage_error = Some(IcmpError::NoNetwork);
    site.search(BRANCH, 300);

    assert_eq!((site.found.len(), site.reports.len()), (9, 0));
}
