//! Tests of the built-in alerts while a node is drained, stopped and patched.

use quire_proto::store::heard::Stall;
use quire_proto::store::{MemberCondition, NodeProblem, Overdue};

use super::*;
use crate::health::ProblemKind;

pub(super) const MINUTE: u64 = 60_000;

/// Two nodes, of which the first leads and evaluates the rules once a minute.
pub(super) struct WatchedSite {
    pub(super) state: StateFixture,
    rules: Vec<AlertRule>,
    debouncer: AlertDebouncer,
    now: u64,
    pub(super) n2: u64,
    /// `None` while the second node is offline.
    pub(super) n2_stall: Option<Stall>,
    overdue: &'static str,
}

impl WatchedSite {
    pub(super) fn new(settings: &str) -> WatchedSite {
        let mut state = StateFixture::new();
        let n2 = join_node(&mut state, MINUTE);
        let rules = alert::rules_in_force(&Settings::parse(settings).unwrap());

        let debouncer = AlertDebouncer::default();
        let mut site = WatchedSite {
            state,
            rules,
            debouncer,
            now: MINUTE,
            n2,
            n2_stall: Some(Stall::None),
            overdue: "",
        };
        assert!(site.run(5).is_empty());
        site
    }

    fn set_draining(&mut self, draining: bool) {
        let update = UpdateMember { id: self.n2, draining: Some(draining), ..UpdateMember::default() };
        self.state.apply_at(self.now, Kind::UpdateMember(update));
    }

    /// Replaces a node's problems. An empty text ends them.
    pub(super) fn set_problem(&mut self, id: u64, kind: ProblemKind, what: &str) {
        let problem = (!what.is_empty()).then(|| NodeProblem { kind: kind.into(), what: what.to_owned() });
        let condition = Some(MemberCondition { problems: Vec::from_iter(problem), backup_at_ms: 0 });
        self.state.apply_at(
            self.now,
            Kind::UpdateMember(UpdateMember { id, condition, ..UpdateMember::default() }),
        );
    }

    /// Returns each change of an alert, as `MINUTE +RULE` or `MINUTE -RULE`. The first minute is 0.
    pub(super) fn run(&mut self, minutes: u64) -> Vec<String> {
        let mut log = Vec::new();
        for minute in 0..minutes {
            self.now += MINUTE;
            self.renew_claim();

            let changes = proposed_changes(&self.state.tables, &self.rules, &mut self.debouncer, self.now);
            for change in changes.iter().filter(|change| change.waits == 0) {
                log.push(format!("{minute} {}{}", if change.raised { '+' } else { '-' }, change.rule));
            }
            self.state.propose(self.now, changes);
        }
        log
    }

    fn renew_claim(&mut self) {
        let n2 = self.n2_stall.map(|stall| Heard { node: self.n2, stall: stall.into(), ..Heard::default() });
        let heard = [Heard { node: 1, ..Heard::default() }].into_iter().chain(n2).collect();
        let overdue =
            (!self.overdue.is_empty()).then(|| Overdue { devices: 0, what: self.overdue.to_owned() });

        let claim = Claim { node: 1, renews: self.state.claim, heard, overdue, ..Claim::default() };
        self.state.apply_at(self.now, Kind::Claim(claim));
        self.state.edit_meta(|meta| meta.served_ms = self.now);
    }
}

#[test]
fn drained_node_that_is_patched_for_two_hours_raises_no_alert() {
    let mut site = WatchedSite::new("");
    site.set_draining(true);
    site.overdue = "2 address ranges have no node";
    assert_eq!(site.run(10), [""; 0]);

    site.n2_stall = None;
    site.set_problem(1, ProblemKind::Peer, "--peers lists machines that are no members");
    assert_eq!(site.run(120), [""; 0]);

    // The problems end a moment after their cause.
    site.n2_stall = Some(Stall::Log);
    assert_eq!(site.run(1), [""; 0]);
    site.set_problem(1, ProblemKind::Peer, "");
    assert_eq!(site.run(20), [""; 0]);

    site.n2_stall = Some(Stall::None);
    site.set_draining(false);
    assert_eq!(site.run(1), [""; 0]);
    site.overdue = "";
    assert_eq!(site.run(300), [""; 0]);
}

#[test]
fn drained_node_that_stays_away_is_told_after_four_hours_also_by_a_new_leader() {
    let mut site = WatchedSite::new("");
    site.set_draining(true);
    site.n2_stall = None;
    assert_eq!(site.run(200), [""; 0]);

    site.debouncer = AlertDebouncer::default();
    assert_eq!(site.run(100), ["40 +node down"]);
}

#[test]
fn work_that_waits_for_a_drained_node_is_told_after_four_hours_and_other_stuck_work_after_a_minute() {
    for (overdue, expected) in [
        ("1 address range has no node", "240 +readings overdue"),
        ("3 printers were not read in time; 1 address range has no node", "1 +readings overdue"),
    ] {
        let mut site = WatchedSite::new("");
        site.set_draining(true);
        site.overdue = overdue;
        assert_eq!(site.run(300), [expected]);
    }
}

#[test]
fn dead_node_is_told_after_a_minute_and_draining_it_clears_nothing() {
    let mut site = WatchedSite::new("");
    site.n2_stall = None;
    assert_eq!(site.run(5), ["1 +node down"]);

    site.set_draining(true);
    assert_eq!(site.run(300), [""; 0]);

    site.n2_stall = Some(Stall::None);
    assert_eq!(site.run(5), ["0 -node down"]);
}

#[test]
fn resuming_a_node_that_is_away_ends_its_grace_period() {
    let mut site = WatchedSite::new("");
    site.set_draining(true);
    site.n2_stall = None;
    assert_eq!(site.run(30), [""; 0]);

    site.set_draining(false);
    assert_eq!(site.run(5), ["1 +node down"]);
}

#[test]
fn sites_own_rule_about_offline_nodes_has_no_grace_period() {
    let mut site =
        WatchedSite::new("[[alert]]\nname = 'node down'\nwhen = '!node.alive'\nfor = '2m'\nnotify = []");
    site.set_draining(true);
    site.n2_stall = None;
    assert_eq!(site.run(5), ["2 +node down"]);
}
