//! Tests of the built-in rules against readings.

use quire_proto::reading::Condition;

use super::*;

/// Reads a device with one supply, evaluates the rules, and returns the open alerts as `RULE` or `RULE/supply`.
fn open_after(
    state: &mut StateFixture,
    rules: &[AlertRule],
    seq: u64,
    kind: SupplyKind,
    supply_state: SupplyState,
    conditions: &[Condition],
) -> Vec<String> {
    let mut observation = read(seq, 5, &[Some(7)]);
    let Some(What::Reading(stored)) = &mut observation.what else { panic!("no reading") };
    let mut reading = convert::decode(stored).unwrap();
    reading.supplies[0].kind = kind;
    reading.supplies[0].state = supply_state;
    reading.conditions = conditions.to_vec();
    *stored = convert::encode(&reading);

    state.record(1, &[observation]);
    state.evaluate_and_apply(20_000 + seq, rules);

    let name = |row: &AlertRow| {
        format!("{}{}", row.rule, if row.subject.contains("/supply/") { "/supply" } else { "" })
    };
    state.alerts().iter().filter(|row| row.open).map(name).collect()
}

#[test]
fn builtin_rules_open_one_alert_per_low_level_or_condition_and_clear_it() {
    use Condition::{LowPaper, LowToner, NoToner, ServiceRequested, WasteFull};
    use SupplyKind::{Drum, Ink, Toner, WasteToner};
    use SupplyState::{Empty, Low, Ok, Unknown};

    let mut state = StateFixture::new();
    let rules = alert::rules_in_force(&Settings::default());
    let steps: [(_, _, &[Condition], &[&str]); 14] = [
        (Toner, Ok, &[LowPaper], &[]),
        (Toner, Unknown, &[LowToner], &["low toner"]),
        // A device that has only an alert table reports no conditions once that is empty.
        (Toner, Unknown, &[], &[]),
        (Toner, Ok, &[LowToner], &["low toner"]),
        (Toner, Low, &[LowToner], &["low toner/supply"]),
        (Ink, Low, &[], &["low toner/supply"]),
        (Toner, Empty, &[LowToner, NoToner], &["toner empty/supply"]),
        (Toner, Empty, &[LowToner], &["toner empty/supply"]),
        (Toner, Ok, &[LowToner, NoToner], &["toner empty"]),
        (Drum, Low, &[], &[]),
        (WasteToner, Empty, &[WasteFull], &["waste box full/supply"]),
        (WasteToner, Ok, &[WasteFull], &["waste box full"]),
        (Toner, Ok, &[ServiceRequested], &["service needed"]),
        (Toner, Ok, &[], &[]),
    ];

    for (seq, (kind, supply_state, conditions, expected)) in (1..).zip(steps) {
        assert_eq!(
            open_after(&mut state, &rules, seq, kind, supply_state, conditions),
            expected,
            "step {seq}"
        );
    }

    let all = state.alerts();
    assert!(all.iter().all(|row| row.upstream));
    assert!(all.iter().any(|row| row.what == "Black of M605 at 10.0.0.5: toner, low, 7 % left"), "{all:?}");
}

#[test]
fn local_alert_reaches_the_web_admin_when_a_builtin_rule_takes_it_over() {
    let own = rules("[[alert]]\nname = \"low toner\"\nwhen = 'supply.percent < 15'\nnotify = []");
    let mut state = StateFixture::new();
    let open_after_low = |state: &mut StateFixture, rules: &[AlertRule], seq: u64| {
        open_after(state, rules, seq, SupplyKind::Toner, SupplyState::Low, &[])
    };

    assert_eq!(open_after_low(&mut state, &own, 1), ["low toner/supply"]);
    assert!(state.pending_alert_updates().is_empty());

    let builtin = alert::rules_in_force(&Settings::default());
    open_after_low(&mut state, &builtin, 2);
    assert_eq!(open_after_low(&mut state, &builtin, 3), ["low toner/supply"]);
    assert!(matches!(state.pending_alert_updates()[..], [(_, true)]));

    assert!(open_after_low(&mut state, &[], 4).is_empty(), "switched off");
    assert_eq!(state.alerts()[0].why, "the rule is gone");
}

#[test]
fn empty_conditions_clear_a_sites_own_alert_only_if_the_printer_reports_them() {
    let own =
        rules("[[alert]]\nname = 'service'\nwhen = 'conditions contains \"service-requested\"'\nnotify = []");
    for is_reported in [true, false] {
        let mut state = StateFixture::new();
        open_after(&mut state, &own, 1, SupplyKind::Toner, SupplyState::Ok, &[Condition::ServiceRequested]);

        let mut observation = read(2, 5, &[]);
        let Some(What::Reading(stored)) = &mut observation.what else { panic!("no reading") };
        let mut reading = convert::decode(stored).unwrap();
        if is_reported {
            reading.sources.insert("conditions".into(), "1.3.6.1.2.1.25.3.5.1.2".into());
        }
        *stored = convert::encode(&reading);
        state.record(1, &[observation]);
        state.evaluate_and_apply(30_000, &own);

        assert_eq!(state.alerts()[0].open, !is_reported);
    }
}
