//! Tests of the alert `search slowed`.

use super::maintenance::WatchedSite;
use crate::health::ProblemKind;
use crate::health::slow_search::{SearchDelay, SlowSearchWatch};
use quire_proto::id::Millis;

const SLOWED: &str = "the search has slowed down";

#[test]
fn slow_search_of_several_nodes_with_pauses_is_one_alert() {
    let mut site = WatchedSite::new("");
    site.set_problem(1, ProblemKind::SlowSearch, SLOWED);
    site.set_problem(site.n2, ProblemKind::SlowSearch, SLOWED);
    assert_eq!(site.run(5), ["2 +search slowed"]);

    let alert = site.state.alerts().remove(0);
    assert!(alert.what.ends_with(": on n1 and 1 more, the search has slowed down"), "{}", alert.what);

    site.set_problem(site.n2, ProblemKind::SlowSearch, "");
    for problem in ["", SLOWED, "", SLOWED] {
        site.set_problem(1, ProblemKind::SlowSearch, problem);
        assert_eq!(site.run(20), [""; 0]);
    }

    site.set_problem(1, ProblemKind::SlowSearch, "");
    assert_eq!(site.run(60), ["30 -search slowed"]);
}

#[test]
fn delay_in_some_ranges_opens_only_a_sites_own_rule() {
    let delay = SearchDelay::InRanges(SLOWED.to_owned());
    let problem = SlowSearchWatch::default().update(Some(delay), false, Millis(0)).unwrap();

    let mut site =
        WatchedSite::new("[[alert]]\nname = 'own'\nwhen = 'node.slow_search != \"\"'\nnotify = []");
    site.set_problem(1, ProblemKind::SlowSearch, &problem);
    assert_eq!(site.run(10), ["0 +own"]);
}

#[test]
fn sites_rule_about_each_node_still_replaces_the_builtin_one() {
    let own = "[[alert]]\nname = 'search slowed'\nwhen = 'node.slow_search != \"\"'\nfor = '5m'\nnotify = []";
    let mut site = WatchedSite::new(own);
    site.set_problem(1, ProblemKind::SlowSearch, SLOWED);
    assert_eq!(site.run(10), ["5 +search slowed"]);
}

#[test]
fn last_problem_of_an_offline_node_is_no_slow_search() {
    let mut site = WatchedSite::new("");
    site.set_problem(site.n2, ProblemKind::SlowSearch, SLOWED);
    site.n2_stall = None;
    assert_eq!(site.run(10), ["1 +node down"]);
}
