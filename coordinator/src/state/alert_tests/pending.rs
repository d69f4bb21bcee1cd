//! Tests of long `for` timers across leader changes.

use quire_proto::store::{Enroll, Link, PutSettings};

use super::*;

const HOUR: u64 = 3_600_000;

fn low_for(hours: u64, percent: u8) -> Vec<AlertRule> {
    let when = format!("when = 'supply.percent < {percent}'\nfor = \"{hours}h\"");
    rules(&format!("[[alert]]\nname = \"low\"\n{when}\nnotify = []"))
}

impl StateFixture {
    /// A majority stood, and somebody led.
    fn serve(&mut self, ms: u64) {
        self.tables.change(|tables| {
            let mut meta = rows::meta(tables).unwrap();
            meta.served_ms += ms;
            rows::put_meta(tables, &meta);
        });
    }

    /// What a leader that is new finds, and then raises.
    fn raised_by_another(&mut self, at_ms: u64, rules: &[AlertRule]) -> bool {
        self.judge(at_ms, rules);
        self.alerts().iter().any(|row| row.open)
    }

    fn waiting(&self) -> u64 {
        rows::meta(&self.tables).unwrap().alerts_waiting
    }
}

#[test]
fn what_must_hold_for_long_does_so_whoever_leads() {
    let (mut world, rules) = (StateFixture::new(), low_for(3, 15));
    world.record(1, &[read(1, 5, &[Some(3)])]);
    for hour in 0..3 {
        assert!(!world.raised_by_another(hour * HOUR, &rules), "{hour}");
        assert_eq!((world.alerts().len(), world.waiting()), (1, 1));
        let open = RuleEvaluator::new(&rules, &world.tables).unwrap().open_subjects(&[], 1).unwrap();
        assert_eq!(open, (Vec::new(), None), "it is no alert yet");
        world.serve(HOUR);
    }
    let mut watch = AlertDebouncer::default();
    assert!(look(&world.tables, &low_for(4, 15), &mut watch, 3 * HOUR).is_empty());
    assert_eq!(watch.due_subjects(Millis(4 * HOUR)).len(), 1, "other settings let it wait for another hour");
    assert!(world.raised_by_another(3 * HOUR, &rules));
    assert_eq!((world.alerts().len(), world.waiting()), (1, 0));
}

#[test]
fn what_did_not_hold_all_the_time_waits_anew() {
    let (mut world, rules) = (StateFixture::new(), low_for(3, 15));
    world.record(1, &[read(1, 5, &[Some(3)])]);
    world.judge(0, &rules);
    assert!(!world.raised_by_another(900 * HOUR, &rules), "nobody led, and nobody looked");
    for (seq, percent) in [(2, Some(90)), (4, None)] {
        world.serve(2 * HOUR);
        world.record(1, &[read(seq, 5, &[percent])]);
        world.judge(901 * HOUR, &rules);
        assert_eq!(world.waiting(), 0, "{percent:?}");
        world.record(1, &[read(seq + 1, 5, &[Some(3)])]);
        world.judge(902 * HOUR, &rules);
        assert_eq!(world.waiting(), 1);
    }
    world.serve(2 * HOUR);
    let other = low_for(3, 20);
    assert!(!world.raised_by_another(904 * HOUR, &other));
    world.serve(2 * HOUR);
    assert!(!world.raised_by_another(906 * HOUR, &other), "another condition under the same name");
    // Nobody asks for it any more. Whatever comes or goes next takes it along.
    world.serve(9 * 24 * HOUR);
    world.propose(2_000 * HOUR, Vec::new());
    assert!(world.alerts().is_empty() && world.waiting() == 0);
}

#[test]
fn a_rule_that_comes_back_waits_anew() {
    let (mut world, rules) = (StateFixture::new(), low_for(3, 15));
    let put = |world: &mut StateFixture, rules: &[AlertRule]| {
        let waits = rules.iter().filter_map(alert::long_rule_hash).collect();
        world.apply_ok(Kind::PutSettings(PutSettings { waits, ..PutSettings::default() }));
    };
    world.record(1, &[read(1, 5, &[Some(3)])]);
    world.judge(0, &rules);
    put(&mut world, &low_for(4, 15));
    assert_eq!(world.waiting(), 1, "it is still watched");
    put(&mut world, &[]);
    world.serve(4 * HOUR);
    put(&mut world, &rules);
    assert!(!world.raised_by_another(4 * HOUR, &rules));
}

#[test]
fn a_new_leader_ends_nothing_of_nodes_and_the_cluster_before_it_has_looked_around() {
    let mut world = StateFixture::new();
    let rules = rules(
        "[[alert]]\nname = \"down\"\nwhen = '!node.alive'\nnotify = []\n\
         [[alert]]\nname = \"away\"\nwhen = 'cluster.upstream == \"refused\"'\nfor = \"1d\"\nnotify = []",
    );
    world.apply_ok(Kind::Enroll(Enroll { site: "acme".into(), ..Enroll::default() }));
    let say = |world: &mut StateFixture, heard: u64, state: &str| {
        let heard = vec![Heard { node: heard, ..Heard::default() }];
        let link = Some(Link { state: state.into(), ..Link::default() });
        world.apply_ok(Kind::Claim(Claim { node: 1, renews: world.claim, heard, link, ..Claim::default() }));
    };
    say(&mut world, 2, "refused");
    assert!(world.raised_by_another(0, &rules) && world.waiting() == 1);
    let mut watch = AlertDebouncer::new(Millis(HOUR));
    say(&mut world, 1, "");
    assert!(look(&world.tables, &rules, &mut watch, HOUR + 9_999).is_empty());
    let ended = look(&world.tables, &rules, &mut watch, HOUR + 10_000);
    world.propose(HOUR + 10_000, ended);
    assert!(world.waiting() == 0 && world.alerts().iter().all(|row| !row.open), "now it means it");
}
