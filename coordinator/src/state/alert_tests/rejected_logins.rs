//! Tests of sweep results in the state machine, and of the alert for rejected logins.

use quire_proto::store::{AddressOutcome, Refusal, SweepMark};

use super::*;
use crate::discovery::networks::{self, AddressScope};
use crate::discovery::sweep_result::UnitOutcomes;
use crate::version::{VERSION_10, VERSION_11};

const WRONG: &str = "user meter: wrong authentication password";

/// A progress mark of the sweep that began at `started_at_ms`, with the outcomes at these hosts.
fn mark(seq: u64, started_at_ms: u64, finished: bool, found: &[(u8, AddressOutcome)]) -> Observation {
    let mut outcomes = UnitOutcomes::default();
    for (host, outcome) in found {
        let reason = if *outcome == AddressOutcome::Rejected { WRONG } else { "" };
        outcomes.set([10, 0, 0, *host].into(), *outcome, reason);
    }

    let result = Some(outcomes.encode("10.0.0.0/24".parse().unwrap()));
    let what = Some(What::Sweep(SweepMark { started_at_ms, finished, result, ..SweepMark::default() }));
    Observation { what, ..read(seq, 0, &[]) }
}

impl StateFixture {
    fn last_sweep(&self) -> Vec<String> {
        let units = [self.unit()];
        let network = networks::searched(&units, &Settings::default().discovery, &[]).remove(0);
        let outcomes = network.outcomes(&[], AddressScope::All).into_iter();
        outcomes.map(|it| format!("{} {}", it.outcome, it.addresses.join(" "))).collect()
    }

    /// Evaluates the built-in rules, and returns the open alerts.
    fn open_alerts(&mut self) -> Vec<AlertRow> {
        let rules = alert::rules_in_force(&Settings::default());
        let evaluator = RuleEvaluator::new(&rules, &self.tables).unwrap();
        let mut debouncer = AlertDebouncer::default();
        let results = evaluator.evaluate(crate::store::alert_keys::NETWORKS).unwrap().into_iter();
        let changes = results.filter_map(|result| debouncer.handle_result(result, Millis(20_000))).collect();

        self.propose(20_000, changes);
        self.alerts().into_iter().filter(|row| row.open).collect()
    }
}

#[test]
fn address_outcomes_accumulate_over_a_sweep_and_the_next_finished_one_replaces_them() {
    let mut state = StateFixture::new();
    state.record(1, &[mark(1, 7, false, &[(5, AddressOutcome::Rejected)])]);
    assert!(state.last_sweep().is_empty() && state.open_alerts().is_empty(), "it has not ended");

    state.record(
        1,
        &[mark(2, 7, true, &[(5, AddressOutcome::NeedsCredentials), (6, AddressOutcome::Printer)])],
    );
    assert_eq!(state.last_sweep(), ["rejected 10.0.0.5", "printer 10.0.0.6"]);
    let open = state.open_alerts();
    assert_eq!((open.len(), open[0].rule.as_str(), open[0].upstream), (1, "login rejected", true));
    let text = format!("network 10.0.0.0/24 in zone hq: {WRONG}. Correct");
    assert!(open[0].what.starts_with(&text), "{}", open[0].what);

    state.record(1, &[mark(3, 8, false, &[(5, AddressOutcome::Printer)])]);
    assert_eq!(state.open_alerts().len(), 1, "the last whole sweep counts");

    state.record(1, &[mark(4, 8, true, &[])]);
    assert_eq!(state.last_sweep(), ["printer 10.0.0.5"]);
    assert!(state.open_alerts().is_empty());
}

#[test]
fn later_device_reads_correct_the_sweep_result_and_the_rejected_login_alert() {
    let mut state = StateFixture::new();
    state.record(1, &[mark(1, 7, true, &[(5, AddressOutcome::Printer), (6, AddressOutcome::Incomplete)])]);

    let refusal = |seq, in_read| {
        let refusal = Refusal { reason: WRONG.into(), in_read, ..Refusal::default() };
        Observation { what: Some(What::Refusal(refusal)), ..read(seq, 5, &[]) }
    };

    state.record(1, &[refusal(2, false), read(3, 6, &[])]);
    assert_eq!(state.last_sweep(), ["printer 10.0.0.5-10.0.0.6"]);

    state.record(1, &[refusal(4, true), read(5, 5, &[])]);
    assert_eq!(state.open_alerts().len(), 1, "a reading without SNMP is no login");

    state.record(1, &[Observation { credential: 1, ..read(6, 5, &[]) }]);
    assert!(state.open_alerts().is_empty());
}

#[test]
fn login_that_a_sweep_finds_rejected_at_a_known_printer_waits_for_its_next_read() {
    let mut state = StateFixture::new();
    state.record(1, &[read(1, 5, &[])]);
    state.record(1, &[mark(2, 15_000, true, &[(5, AddressOutcome::Rejected)])]);
    assert_eq!(state.open_alerts(), []);

    state.record(1, &[Observation { at_ms: 16_000, ..read(3, 5, &[]) }]);
    assert_eq!(state.open_alerts().len(), 1, "it was read without SNMP");
}

#[test]
fn rejected_login_alert_shows_the_latest_reason_even_before_any_sweep() {
    let mut state = StateFixture::new();
    for (seq, reason) in [(1, WRONG), (2, "user meter: wrong privacy password")] {
        let refusal = Refusal { reason: reason.into(), in_read: true, ..Refusal::default() };
        state.record(1, &[Observation { what: Some(What::Refusal(refusal)), ..read(seq, 5, &[]) }]);
        state.open_alerts();
        assert!(state.open_alerts()[0].what.contains(reason), "{reason}");
    }

    state.record(1, &[Observation { credential: 1, ..read(3, 5, &[]) }]);
    assert!(state.last_sweep().is_empty() && state.open_alerts().is_empty());
}

#[test]
fn rejected_login_at_a_hidden_address_is_not_sent_to_the_web_admin() {
    let mut state = StateFixture::new();
    state.edit_meta(|meta| meta.hide = vec!["10.0.0.5/32".into()]);
    state.record(1, &[mark(1, 7, true, &[(5, AddressOutcome::Rejected), (9, AddressOutcome::Rejected)])]);

    let open = state.open_alerts();
    let hidden: Vec<_> = open.iter().map(|row| row.hidden).collect();
    assert_eq!((hidden, state.pending_alert_updates().len()), (vec![false, true], 1));
}

#[test]
fn sweep_begun_before_cluster_version_11_stores_no_result() {
    let mut state = StateFixture::new();
    state.edit_meta(|meta| meta.cluster_version = VERSION_10);
    let mut first = mark(1, 7, false, &[(5, AddressOutcome::Printer)]);
    if let Some(What::Sweep(mark)) = &mut first.what {
        mark.covered = vec![1 << 5].into();
    }

    state.record(1, &[first]);
    assert_eq!(state.unit().sweep.unwrap().result, None);

    state.edit_meta(|meta| meta.cluster_version = VERSION_11);
    state.record(1, &[mark(2, 7, true, &[(6, AddressOutcome::Silent)])]);
    assert_eq!(state.unit().last_sweep, None);
}
