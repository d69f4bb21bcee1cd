//! Tests of searches behind routers and firewalls, in virtual time.

mod branch_outage;
mod icmp_limit;
mod lab;
mod network_limits;
mod rounds;

use std::collections::BTreeSet;

use self::lab::{ROUTER, RoutedSite, SessionTable, TokenBucket, net, secs};
use super::*;
use crate::engine::IcmpError;
use crate::{RangeStep, RetryPolicy, SnmpRequest, Sweep, SweepPass, SweepPasses};

/// A /21 with a gateway and four printers in each /24.
fn office() -> RoutedSite {
    let mut site = RoutedSite::new(500);
    site.populate("10.2.0.0/21", 4);
    site
}

/// A node that has found ten printers in 10.1.0.0/24.
fn node() -> RoutedSite {
    let mut site = RoutedSite::new(500);
    site.populate("10.1.0.0/24", 10);
    site.search("10.1.0.0/24", 60);
    site
}

#[test]
fn held_sweeps_send_no_probe_and_then_find_every_printer_without_a_slowdown() {
    let mut site = office();
    site.begin("10.2.0.0/22", SweepPass::Both);
    site.run(1);

    let held_at = site.now;
    site.core.hold_sweeps(secs(40), site.began + held_at);
    site.begin("10.2.4.0/22", SweepPass::Single);
    site.run(200);

    // A path check has a port of its own.
    let next_probe = site.sent.iter().find(|packet| packet.port == 0 && packet.at > held_at).unwrap();
    assert_eq!((next_probe.at - held_at).as_secs(), 40);
    assert!(site.core.sweeps.is_empty());
    assert_eq!(site.found.len(), 32);
    assert_eq!(site.causes, []);
}

#[test]
#[ignore = "full tier"]
fn search_of_a_working_network_keeps_its_rate_and_spends_little_on_checks() {
    for lost in [0, 80] {
        let mut site = RoutedSite::new(500);
        site.populate("10.2.0.0/19", 2);
        site.lost_per_mille = lost;
        site.search("10.2.0.0/19", 600);

        assert_eq!((site.found.len(), site.finished, &site.causes[..]), (64, 8_192, &[][..]));
        assert!(site.now < secs(150), "{:?}", site.now);
        assert!(site.sent.len() < 6 * 8_192 * 103 / 100, "{}", site.sent.len());
    }
}

#[test]
#[ignore = "full tier"]
fn search_behind_a_session_limit_finds_all_printers() {
    for (size, timeout) in [(600, 15), (300, 10), (400, 20), (1_000, 30), (1_500, 60)] {
        let mut site = office();
        site.sessions = Some(SessionTable::new(size, timeout));
        site.search("10.2.0.0/21", 240);

        assert_eq!(site.found.len(), 32, "{size} sessions");
        assert!(site.causes.contains(&SlowdownCause::SessionLimit), "{size} sessions: {:?}", site.causes);
    }
}

#[test]
#[ignore = "full tier"]
fn search_leaves_sessions_for_reads_and_the_next_sweep_keeps_its_rate() {
    for (size, timeout) in [(1_500, 40), (700, 30), (3_000, 30), (400, 20), (5_000, 180)] {
        let mut site = node();
        site.sessions = Some(SessionTable::new(size, timeout));
        let sweep = site.search("10.16.0.0/14", timeout + 20);
        site.core.end_sweep(sweep);
        site.run(10);

        site.denied = 0;
        site.sent.clear();
        site.search("10.32.0.0/14", 240);
        let bearable = 240 * size / timeout as usize;
        assert_eq!(site.denied, 0, "{size} sessions");
        assert!(site.sent.len() > bearable * 2 / 5, "{} of {bearable}", site.sent.len());
        assert_eq!(site.core.counters.slowdown().unwrap().cause, SlowdownCause::SessionLimit);
    }
}

/// A node whose search has run into a firewall with 1,500 sessions, and has ended.
fn node_behind_session_limit() -> RoutedSite {
    let mut site = node();
    site.sessions = Some(SessionTable::new(1_500, 40));
    let sweep = site.search("10.16.0.0/14", 60);
    site.core.end_sweep(sweep);
    site.run(60);
    site
}

#[test]
#[ignore = "full tier"]
fn paced_search_neither_raises_a_session_limit_nor_reports_it() {
    let mut site = node_behind_session_limit();
    let learned = site.core.counters.learned_limit().unwrap();

    for third in 0..80 {
        site.causes.clear();
        site.begin(&format!("10.32.{third}.0/24"), SweepPass::First);
        site.run(20);
    }
    assert_eq!((site.core.counters.learned_limit(), &site.causes[..]), (Some(learned), &[][..]));

    site.search("10.48.0.0/14", 800);
    assert!(site.core.counters.slowdown().unwrap().limit > Some(learned.addresses_per_second));
}

#[test]
#[ignore = "full tier"]
fn restored_limit_spares_the_firewall_until_the_rate_is_raised() {
    let learned = node_behind_session_limit().core.counters.learned_limit().unwrap();
    let mut site = RoutedSite::new(500);
    site.sessions = Some(SessionTable::new(1_500, 40));
    site.core.restore_limit(learned, site.began);
    site.search("10.16.0.0/14", 60);
    assert_eq!((site.denied, &site.causes[..]), (0, &[SlowdownCause::SessionLimit][..]));

    for (rate, expected) in [(500, Some(learned)), (400, Some(learned)), (500, None)] {
        site.core.set_policy(SearchPolicy { rate: Some(rate), ..SearchPolicy::default() });
        assert_eq!(site.core.counters.learned_limit(), expected);
    }
}

#[test]
#[ignore = "full tier"]
fn engine_that_starts_during_an_outage_notices_it_by_its_known_agents() {
    for (known, expected) in [(0, 0), (3, 4)] {
        let mut site = RoutedSite::new(500);
        site.populate("10.1.0.0/23", 4);
        site.outages.push((net("10.0.0.0/8"), secs(0)..secs(100)));

        let public = Arc::new(Credential::v2c("public").unwrap());
        let agent = |ip: &IpAddr| KnownAgent { peer: (*ip, 161).into(), credential: public.clone() };
        site.core.add_known_agents(site.printers.keys().take(known).map(agent).collect(), site.began);
        site.search("10.1.1.0/24", 240);
        assert_eq!((site.found.len(), site.finished), (expected, 256));
    }
}

#[test]
#[ignore = "full tier"]
fn hosts_on_the_own_link_do_not_hide_a_failure_behind_the_router() {
    let mut site = office();
    site.core.set_policy(SearchPolicy { own_links: vec![net("10.2.4.0/24")], ..SearchPolicy::default() });
    site.outages =
        ["10.2.0.0/22", "10.2.5.0/24", "10.2.6.0/23"].map(|it| (net(it), secs(1)..secs(60))).into();
    site.search("10.2.0.0/21", 400);
    assert_eq!((site.found.len(), site.finished), (32, 2_048));
}

#[test]
#[ignore = "full tier"]
fn silent_hosts_on_the_own_link_do_not_stall_the_search_behind_the_router() {
    let mut site = office();
    site.core.set_policy(SearchPolicy { own_links: vec![net("10.2.0.0/24")], ..SearchPolicy::default() });
    site.outages.push((net("10.2.0.0/24"), secs(3)..secs(9_999)));
    site.search("10.2.0.0/21", 100);
    assert!(site.finished >= 7 * 256, "{}", site.finished);
}

#[test]
#[ignore = "full tier"]
fn silence_during_an_outage_is_repeated() {
    for prefix in ["10.0.0.0/8", "10.2.4.0/22"] {
        for (from, until) in [(1, 61), (3, 8), (2, 100), (14, 45)] {
            for error in [None, Some(IcmpError::NoNetwork), Some(IcmpError::Prohibited)] {
                let mut site = office();
                site.outages.push((net(prefix), secs(from)..secs(until)));
                site.outage_error = error;
                site.search("10.2.0.0/21", until + 150);
                assert_eq!(
                    (site.found.len(), site.finished, site.reports.len()),
                    (32, 2_048, 0),
                    "{prefix} from {from}: {error:?}"
                );
            }
        }
    }
}

/// The seconds for a /19 with a printer in each /24, if the path fails for 12 s at each of these times.
fn seconds_with_outages(starts: &[u64]) -> u64 {
    let mut site = RoutedSite::new(500);
    site.populate("10.2.0.0/19", 1);
    site.outages = starts.iter().map(|start| (net("10.0.0.0/8"), secs(*start)..secs(start + 12))).collect();
    site.search("10.2.0.0/19", 1_000);

    assert_eq!((site.found.len(), site.finished), (32, 8_192), "outages at {starts:?}");
    site.now.as_secs()
}

#[test]
#[ignore = "full tier"]
fn outages_of_12_seconds_delay_a_search_by_a_bounded_time() {
    let undisturbed = seconds_with_outages(&[]);

    // The first outage may be a firewall's scan detection, so the rate falls to a sixth, and each further one halves it.
    // That costs most during the first pass, which would use the whole rate.
    let cases: [(&[u64], u64); 5] =
        [(&[20], 30), (&[65], 30), (&[3], 100), (&[65, 85, 105], 240), (&[3, 25, 47], 420)];
    for (starts, max_delay) in cases {
        let delay = seconds_with_outages(starts).saturating_sub(undisturbed);
        assert!(delay <= max_delay, "outages at {starts:?} delay the search by {delay} s");
    }
}

#[test]
#[ignore = "full tier"]
fn first_passes_wait_for_the_end_of_an_outage_and_the_rate_returns() {
    let mut site = node();
    site.populate("10.1.4.0/22", 3);
    site.outages.push((net("10.0.0.0/8"), site.now..site.now + secs(600)));
    for octet in 4..8 {
        site.begin(&format!("10.1.{octet}.0/24"), SweepPass::First);
    }

    site.run(590);
    assert_eq!((site.core.sweeps.len(), site.core.counters.slowdown().unwrap().limit), (4, None));
    site.run(60);
    assert_eq!((site.found.len(), site.core.sweeps.len()), (22, 0));

    site.search("10.16.0.0/12", 500);
    assert_eq!(site.core.counters.slowdown(), None);
}

#[test]
fn branch_that_stays_down_is_unconfirmed_and_the_rest_is_searched() {
    let mut site = office();
    site.outages.push((net("10.2.0.0/24"), secs(2)..secs(9_999)));
    site.search("10.2.0.0/21", 300);

    assert!(site.core.sweeps.is_empty() && site.found.len() >= 28);
    assert_eq!(site.unconfirmed, [net("10.2.0.0/24")].into());
}

/// A node that has searched these networks, and is told that the printers of `silent` no longer answer.
fn node_with_silent_ranges(known: &[&str], silent: &[&str]) -> RoutedSite {
    let mut site = RoutedSite::new(500);
    for prefix in known {
        site.populate(prefix, 4);
        site.search(prefix, 200);
    }
    site.run(60);
    site.found.clear();

    let silent_ranges = Some(silent.iter().map(|range| net(range)).collect());
    site.core.set_policy(SearchPolicy { silent_ranges, ..SearchPolicy::default() });
    site
}

fn seconds_of_search(site: &mut RoutedSite, prefix: &str) -> u64 {
    let began = site.now;
    site.search(prefix, 900);
    (site.now - began).as_secs()
}

#[test]
fn range_with_a_known_cause_neither_delays_the_search_nor_lowers_its_rate() {
    const FAILED: &str = "10.2.1.0/24";
    let causes: [(_, &[&str]); 3] =
        [(None, &[FAILED]), (Some(IcmpError::Prohibited), &[]), (Some(IcmpError::NoNetwork), &[])];

    // The failed range may have the only hosts that the node knows.
    for (known, printers) in [("10.2.0.0/22", 12), (FAILED, 0)] {
        let undisturbed = seconds_of_search(&mut node_with_silent_ranges(&[known], &[]), "10.2.0.0/22");
        for (error, silent) in causes {
            let mut site = node_with_silent_ranges(&[known], silent);
            site.outages.push((net(FAILED), site.now..secs(9_999)));
            site.outage_error = error;
            site.icmp_limit = Some(TokenBucket::new(1, 6));

            let seconds = seconds_of_search(&mut site, "10.2.0.0/22");
            assert!(seconds <= undisturbed + 15, "{known}, {error:?}: {seconds} s, not {undisturbed} s");
            assert_eq!((site.found.len(), &site.causes[..]), (printers, &[][..]), "{known}, {error:?}");
            assert_eq!(site.core.counters.learned_limit(), None);
            assert_eq!(site.reports.contains_key(&net(FAILED)), error.is_some());
        }
    }
}

#[test]
fn range_with_a_known_cause_does_not_wait_for_a_neighbour_without_one() {
    let mut site = node_with_silent_ranges(&["10.2.0.0/22"], &["10.2.1.0/24"]);
    site.outages.push((net("10.2.0.0/23"), site.now..secs(9_999)));
    site.search("10.2.0.0/22", 400);

    assert_eq!(site.unconfirmed, [net("10.2.0.0/24")].into());
}

#[test]
fn outage_of_one_range_is_reported_as_local_also_after_its_end() {
    let mut site = node_with_silent_ranges(&["10.2.0.0/22"], &[]);
    site.outages.push((net("10.2.1.0/24"), site.now..site.now + secs(60)));
    site.search("10.2.0.0/22", 400);

    assert_eq!((site.found.len(), &site.causes[..]), (16, &[SlowdownCause::LocalOutage][..]));
}

#[test]
fn scan_detection_slows_the_search_although_it_silences_all_printers() {
    for error in [None, Some(IcmpError::Prohibited)] {
        let mut site = node_with_silent_ranges(&["10.2.0.0/23"], &["10.2.0.0/24", "10.2.1.0/24"]);
        site.populate("10.2.4.0/22", 4);
        site.outages.push((net("10.0.0.0/8"), site.now + secs(3)..site.now + secs(300)));
        site.outage_error = error;
        site.search("10.2.0.0/21", 900);

        assert_eq!(site.found.len(), 24, "{error:?}");
        assert!(site.causes.contains(&SlowdownCause::Outage), "{error:?}: {:?}", site.causes);
    }
}

#[test]
fn only_known_range_that_fails_during_the_search_is_not_reported_and_not_awaited_for_ever() {
    let mut site = node_with_silent_ranges(&["10.2.1.0/24"], &["10.2.1.0/24"]);
    site.outages.push((net("10.2.1.0/24"), site.now + secs(3)..secs(9_999)));
    site.search("10.16.0.0/19", 900);

    assert!(site.core.sweeps.is_empty());
    assert_eq!((site.core.counters.learned_limit(), &site.causes[..]), (None, &[][..]));
}

#[test]
fn silence_without_any_answer_is_unconfirmed_only_if_proof_is_needed() {
    for (needs_proof, finished) in [(true, 0), (false, 512)] {
        let mut site = RoutedSite::new(500);
        site.core.set_policy(SearchPolicy { needs_proof, ..SearchPolicy::default() });
        site.search("10.2.0.0/23", 60);
        assert_eq!((site.finished, site.unconfirmed.len() * 256), (finished, 512 - finished));
    }
}

#[test]
#[ignore = "full tier"]
fn host_that_is_switched_off_does_not_slow_the_search() {
    for others in ["10.2.0.0/24", "10.2.1.0/24", "10.9.0.0/24"] {
        let mut site = RoutedSite::new(500);
        site.populate(others, 2);
        site.add_printer(IpAddr::from([10, 2, 0, 2]));
        site.outages.push((net("10.2.0.2/32"), secs(1)..secs(9_999)));
        site.search("10.2.0.0/22", 120);
        assert_eq!((site.finished, &site.causes[..]), (1_024, &[][..]), "{others}");
    }
}

#[test]
#[ignore = "full tier"]
fn search_stays_below_a_scan_detection_after_it_was_blocked() {
    for threshold in [100, 50] {
        let mut site = office();
        site.scan_detection = Some((TokenBucket::new(threshold, threshold), secs(40)));
        site.search("10.2.0.0/21", 200);
        assert_eq!(site.found.len(), 32, "{threshold} sessions a second");
    }
}

#[test]
#[ignore = "full tier"]
fn search_behind_an_arp_policer_misses_at_most_one_printer() {
    for (rate, prefix) in
        [(100, "10.2.0.0/21"), (150, "10.3.0.0/21"), (60, "10.4.0.0/21"), (100, "10.5.0.0/20")]
    {
        let mut site = RoutedSite::new(500);
        site.populate(prefix, 4);
        site.arp_policer = Some(TokenBucket::new(rate, 20));
        site.search(prefix, 8 * site.printers.len() as u64);
        assert!(
            site.found.len() + 1 >= site.printers.len(),
            "{} in {prefix} after {:?}",
            site.found.len(),
            site.now
        );
    }
}

#[test]
#[ignore = "full tier"]
fn link_gets_a_fifth_of_the_rate_while_the_search_uses_all_of_it() {
    for rate in [500, 1_000] {
        let mut site = RoutedSite::new(rate);
        site.core.set_policy(SearchPolicy { own_links: vec![net("10.2.0.0/20")], ..SearchPolicy::default() });
        site.populate("10.2.20.0/22", 3);
        site.search("10.2.0.0/18", 60);

        for link in ["10.2.0.0/20", "10.2.20.0/22", "10.2.40.0/24"] {
            assert!(site.peak_rate(link, 0) <= rate as usize / 4, "{} to {link}", site.peak_rate(link, 0));
        }
        assert!(site.sent[25 * rate as usize].at < secs(27));
    }
}

#[test]
#[ignore = "full tier"]
fn link_behind_a_router_that_reports_absent_hosts_gets_a_fifth_of_the_rate() {
    for printers in [2, 0] {
        let mut site = RoutedSite::new(500);
        site.populate("10.2.0.0/20", printers);
        site.errors.push((net("10.2.0.0/20"), IcmpError::NoHost, secs(3)));
        site.icmp_limit = Some(TokenBucket::new(1, 6));
        site.search("10.2.0.0/20", 300);

        assert!(site.peak_rate("10.2.0.0/20", 15) <= 130, "{}", site.peak_rate("10.2.0.0/20", 15));
        assert_eq!((site.found.len(), site.finished, site.reports.len()), (16 * printers, 4_096, 0));
    }
}

#[test]
fn nodes_share_the_limit_of_a_link_and_a_branch_sends_a_fifth_to_all_empty_space() {
    let peak = |prefix: &str, sharing: crate::LinkSharing| {
        let mut site = RoutedSite::new(500);
        site.core.set_link_sharing(sharing);
        site.populate("10.2.0.0/22", 3);
        site.search("10.2.0.0/19", 12);
        site.peak_rate(prefix, 4)
    };
    let ranges = [("10.2.0.0", [1]), ("10.2.1.0", [2]), ("10.2.2.0", [3])];
    let three_nodes = crate::LinkSharing::of(ranges.iter().map(|(ip, nodes)| (ip.parse().unwrap(), nodes)));
    let mut in_branch = crate::LinkSharing::default();
    in_branch.line_users = Some(1);

    assert!((90..=125).contains(&peak("10.2.0.0/22", crate::LinkSharing::default())));
    assert!((25..=45).contains(&peak("10.2.0.0/22", three_nodes)));
    assert!(peak("10.2.0.0/19", crate::LinkSharing::default()) > 400);
    assert!(peak("10.2.0.0/19", in_branch) <= 2 * 110, "the live /22, and the line");
}

#[test]
fn routers_report_is_kept_and_saves_the_second_pass_of_its_range_only() {
    let reasons = [
        (IcmpError::Prohibited, "prohibited by"),
        (IcmpError::NoNetwork, "no route at"),
        (IcmpError::TimeExceeded, "routing loop at"),
    ];
    for (error, reason) in reasons {
        for icmp_limit in [None, Some(TokenBucket::new(1, 6))] {
            let mut site = RoutedSite::new(500);
            site.errors.push((net("10.2.1.0/24"), error, Duration::ZERO));
            site.icmp_limit = icmp_limit;
            site.search("10.2.0.0/22", 60);

            assert_eq!((site.sent.len(), site.reports.len()), (256 + 3 * 768, 1), "{reason}");
            assert_eq!(site.reports[&net("10.2.1.0/24")].to_string(), format!("{reason} {ROUTER}"));
        }
    }
}

#[test]
fn closed_port_from_another_address_is_a_refusal_only_for_several_hosts() {
    for (rejected, reports) in
        [(&["10.2.1.1/32", "10.2.1.254/32", "10.2.1.100/32"][..], 0), (&["10.2.1.0/24"], 1)]
    {
        let mut site = RoutedSite::new(500);
        site.errors.extend(rejected.iter().map(|prefix| (net(prefix), IcmpError::Rejected, Duration::ZERO)));
        site.icmp_limit = Some(TokenBucket::new(1, 6));
        site.search("10.2.0.0/22", 60);

        assert_eq!(site.reports.len(), reports, "{rejected:?}");
    }
}

#[test]
fn search_yields_where_nearly_everything_is_prohibited() {
    let mut site = RoutedSite::new(500);
    site.errors.push((net("10.16.0.0/14"), IcmpError::Prohibited, Duration::ZERO));
    site.search("10.16.0.0/14", 60);

    assert!(site.peak_rate("10.16.0.0/14", 15) <= 130);
    assert_eq!(site.causes, [SlowdownCause::Prohibited(ROUTER)]);
}

#[test]
fn path_checks_obey_exclusions_working_hours_and_the_filter_and_end_with_the_search() {
    let asked = |policy: SearchPolicy, excluded: &str| {
        let mut site = node();
        site.core.set_policy(policy);
        site.core.exclude(vec![net(excluded)]);
        site.sent.clear();
        site.search("10.2.0.0/24", 60);

        let ended_at = site.now;
        site.run(60);
        assert!(site.sent.iter().all(|packet| packet.at <= ended_at) && site.core.poll_timeout().is_none());
        BTreeSet::from_iter(site.sent.iter().filter(|packet| packet.port > 0).map(|packet| packet.to)).len()
    };

    assert_eq!(asked(SearchPolicy::default(), "10.9.0.0/24"), 1, "the gateway spares the printers");
    assert_eq!(asked(SearchPolicy::default(), "10.1.0.1/32"), 3);
    assert_eq!(asked(SearchPolicy { spares_agents: true, ..SearchPolicy::default() }, "10.1.0.1/32"), 0);
    let may_ask: CanaryFilter = Box::new(|_, community| community.is_none());
    assert_eq!(asked(SearchPolicy { may_ask: Some(may_ask), ..SearchPolicy::default() }, "10.1.0.1/32"), 0);
}

#[test]
fn search_without_a_rate_limit_has_no_link_limits_and_no_checks() {
    let mut site = RoutedSite::new(0);
    site.populate("10.2.0.0/22", 4);
    site.search("10.2.0.0/22", 60);
    assert!(site.sent[1_023].at.is_zero() && site.sent.iter().all(|packet| packet.port == 0));
}

#[test]
fn live_range_of_a_large_search_gets_its_first_probes_twice_if_reads_lose_packets() {
    for (lost, expected) in [(0, [1, 1, 1]), (200, [2, 2, 1])] {
        let mut site = RoutedSite::new(500);
        let printer = IpAddr::from([10, 1, 0, 9]);
        let public = Arc::new(Credential::v2c("public").unwrap());
        site.add_printer(printer);
        site.lost_per_mille = lost;
        for ticket in 0..30 {
            let request = SnmpRequest::Get(Vec::new()).into();
            site.core.request(ticket, (printer, 161).into(), public.clone(), &request, RetryPolicy::Normal);
        }
        site.run(60);

        site.lost_per_mille = 0;
        let step =
            |range: &str| RangeStep::FirstPass { range: range.parse().unwrap(), hosts: vec![7], ping: false };
        let steps = vec![step("10.1.0.0:161"), step("10.1.1.0:161")];
        let sweep =
            Sweep { peers: Box::new(std::iter::empty()), credentials: vec![public], oids: Vec::new() };
        let passes = SweepPasses { pass: SweepPass::First, ..SweepPasses::default() };
        site.core.start_sweep(sweep, Some(Box::new(steps.into_iter())), &passes);
        site.begin("10.1.0.8/32", SweepPass::First);
        site.run(20);

        let packets = |(third, host)| {
            site.sent.iter().filter(|packet| packet.to == IpAddr::from([10, 1, third, host])).count()
        };
        assert_eq!([(0, 7), (0, 8), (1, 7)].map(packets), expected);
    }
}

#[test]
fn path_checks_and_reads_never_ask_a_printer_at_the_same_time() {
    let mut site = RoutedSite::new(500);
    let printer = IpAddr::from([10, 1, 0, 9]);
    let public = Arc::new(Credential::v2c("public").unwrap());
    site.add_printer(printer);
    site.begin("10.2.0.0/24", SweepPass::Both);

    for ticket in 0..600 {
        let request = SnmpRequest::Get(Vec::new()).into();
        site.core.request(ticket, (printer, 161).into(), public.clone(), &request, RetryPolicy::Normal);
        if ticket % 30 == 29 {
            site.run(1);
        }
    }

    let packets = Vec::from_iter(site.sent.iter().filter(|packet| packet.to == printer));
    assert!(packets.len() > 605 && packets.windows(2).all(|pair| pair[1].at >= pair[0].at + lab::ROUND_TRIP));
}

#[test]
fn path_checks_ask_a_printer_one_at_a_time_during_an_outage() {
    let mut site = RoutedSite::new(500);
    let printer = IpAddr::from([10, 1, 0, 9]);
    let public = Arc::new(Credential::v2c("public").unwrap());
    let request = SnmpRequest::Get(Vec::new()).into();
    site.add_printer(printer);
    site.core.request(0, (printer, 161).into(), public, &request, RetryPolicy::Normal);

    site.outages.push((net("10.0.0.0/8"), secs(3)..secs(60)));
    site.begin("10.2.0.0/24", SweepPass::Both);
    site.run(15);

    let checks =
        Vec::from_iter(site.sent.iter().filter(|packet| packet.to == printer && packet.at > secs(3)));
    assert!(checks.windows(2).any(|pair| pair[1].port < pair[0].port), "none used the open session");
    assert!(checks.windows(2).all(|pair| pair[1].at >= pair[0].at + secs(1) / 5));
}
