//! Tests of profile trials, activation and rollback, on in-memory tables.

use proptest::prelude::*;
use quire_proto::store::command::Kind;
use quire_proto::store::{Bootstrap, Claim, Command, Heard, Member, TrialMatches, UnitRow, UpdateMember};

use super::*;
use crate::profile::rollout::{MAX_TRIAL_MS, MAX_UNTESTED_MS, MIN_TRIAL_MS};
use crate::state;
use crate::store::tables::MemoryTables;

/// A cluster of nodes 1 to 3, with its clock and log index.
struct ProfileFixture {
    tables: MemoryTables,
    index: u64,
    at_ms: u64,
}

impl ProfileFixture {
    fn new() -> ProfileFixture {
        let mut world = ProfileFixture { tables: MemoryTables::default(), index: 0, at_ms: 1_000_000 };
        world.apply(Kind::Bootstrap(Bootstrap {
            cluster_id: vec![7; 16].into(),
            first: Some(member(1)),
            ..Bootstrap::default()
        }));
        world.tables.change(|tables| {
            for id in [2, 3] {
                tables.put(Table::Members, &rows::number_key(id), &member(id));
            }
        });
        world
    }

    fn apply(&mut self, kind: Kind) -> Answer {
        self.index += 1;
        let command = Command { at_ms: self.at_ms, kind: Some(kind), ..Command::default() };
        let outcome = self.tables.change(|tables| state::apply(tables, self.index, &command));
        outcome.unwrap().result.unwrap()
    }

    fn put(&mut self, version: &str, now: bool) -> String {
        match self.apply(Kind::PutScript(PutScript { now, ..script("a", version) })) {
            Answer::Changes(what) => what,
            other => panic!("{other:?}"),
        }
    }

    fn report(&mut self, node: u64, serial: u64, version: &str, runs: u64, failures: u64) {
        let sha256 = script("a", version).sha256;
        let error = if failures > 0 { format!("no, said {node}") } else { String::new() };
        let runs = vec![ScriptRuns { name: "a".to_owned(), sha256, runs, failures, error }];
        self.apply(Kind::ReportScripts(ReportScripts { node, serial, runs, trials: Vec::new() }));
    }

    /// A claim or its renewal by node 1, which hears these.
    fn claim(&mut self, heard: &[u64]) {
        let renews = rows::meta(&self.tables).unwrap().claim_epoch;
        let heard = heard.iter().map(|node| Heard { node: *node, ..Heard::default() }).collect();
        self.apply(Kind::Claim(Claim { node: 1, renews, heard, ..Claim::default() }));
    }

    fn row(&self) -> ScriptRow {
        self.tables.row(Table::Scripts, b"a").unwrap().unwrap()
    }

    /// What each of the three nodes runs.
    fn running(&self) -> [String; 3] {
        [1, 2, 3].map(|id| version_for_node(&self.row(), NodeId(id)).map(|v| v.version).unwrap_or_default())
    }
}

fn member(id: u64) -> Member {
    Member { id, name: format!("n{id}"), address: format!("10.0.0.{id}:7440"), ..Member::default() }
}

fn script(name: &str, version: &str) -> PutScript {
    PutScript {
        name: name.to_owned(),
        version: version.to_owned(),
        source: format!("// {version}"),
        sha256: vec![version.bytes().fold(1, u8::wrapping_add); 32].into(),
        by: "operator".to_owned(),
        ..PutScript::default()
    }
}

#[test]
fn a_version_is_tried_on_one_node_and_then_in_force_on_all() {
    let mut world = ProfileFixture::new();
    assert_eq!(world.put("1", true), "put profile `a` version 1");
    assert_eq!(world.put("2", false), "put profile `a` version 2 over 1, on trial on node `n1`");
    assert_eq!(world.put("2", false), "profile `a` is on trial already");
    assert_eq!(world.running(), ["2", "1", "1"]);
    world.at_ms += MIN_TRIAL_MS;
    world.report(1, 1, "2", 9, 0);
    assert_eq!(world.running(), ["2", "1", "1"]);
    // The same report again counts once.
    world.report(1, 1, "2", 9, 0);
    assert_eq!(world.running(), ["2", "1", "1"]);
    world.report(1, 2, "2", 1, 0);
    assert_eq!(world.running(), ["2", "2", "2"]);
    assert_eq!(rows::meta(&world.tables).unwrap().trials, 0);
    assert_eq!(world.put("2", false), "profile `a` is in force already");
}

#[test]
fn a_version_is_tried_where_it_matches_and_waits_for_a_run() {
    let mut world = ProfileFixture::new();
    let mut meta = rows::meta(&world.tables).unwrap();
    meta.cluster_version = VERSION_11;
    world.tables.change(|tables| {
        rows::put_meta(tables, &meta);
        tables.put(Table::Units, b"large", &UnitRow { node: 1, devices: 90, ..UnitRow::default() });
    });
    let on = |node| vec![ProfileMatches { node, devices: 2 }];
    world.apply(Kind::PutScript(PutScript { matches: on(3), ..script("a", "1") }));
    assert_eq!(world.running(), ["", "", "1"]);
    // The matching devices have moved to another node.
    let trials = vec![TrialMatches { name: "a".into(), sha256: script("a", "1").sha256, matches: on(2) }];
    world.apply(Kind::ReportScripts(ReportScripts { node: 3, serial: 1, runs: Vec::new(), trials }));
    assert_eq!(world.running(), ["", "1", ""]);
    world.at_ms += MAX_TRIAL_MS;
    world.claim(&[1, 2, 3]);
    assert_eq!(world.running(), ["", "1", ""], "it has never run");
    world.at_ms += MAX_UNTESTED_MS;
    world.claim(&[1, 2, 3]);
    assert_eq!(world.running(), ["1", "1", "1"]);

    world.apply(Kind::PutScript(PutScript { matches: on(3), ..script("a", "2") }));
    world.at_ms += MAX_TRIAL_MS;
    world.report(3, 2, "2", 1, 0);
    assert_eq!(world.running(), ["1", "1", "2"], "its time counts from the first run");
}

#[test]
fn codes_are_stored_only_once_all_members_know_them() {
    for cluster_version in [VERSION_11 - 1, VERSION_11] {
        let mut world = ProfileFixture::new();
        let meta = Meta { cluster_version, ..rows::meta(&world.tables).unwrap() };
        world.tables.change(|tables| rows::put_meta(tables, &meta));
        world.put("1", false);
        let stop = Kind::RemoveScript(RemoveScript { name: "a".into(), by: "Ann".into(), trial_only: true });
        world.apply(stop.clone());
        let stored = |what: SiteMessage| what.coded.filter(|_| cluster_version == VERSION_11);
        assert_eq!(world.row().refused.unwrap().coded, stored(message::profile_trial_stopped("Ann")));

        let job = Command { job: "j".into(), kind: Some(stop), ..Command::default() };
        let [first, repeated] = [10, 11]
            .map(|index| world.tables.change(|tables| state::apply(tables, index, &job)).unwrap().coded);
        assert_eq!(first, message::profile_not_on_trial("a").coded);
        assert_eq!(repeated, stored(message::profile_not_on_trial("a")));
    }
}

#[test]
fn a_stopped_trial_leaves_the_version_in_force() {
    let mut world = ProfileFixture::new();
    world.put("1", true);
    world.put("2", false);
    let stop = || Kind::RemoveScript(RemoveScript { name: "a".into(), by: "Ann".into(), trial_only: true });
    let stopped = "took back profile `a` version 2: the trial was stopped by Ann";
    assert_eq!(world.apply(stop()), Answer::Changes(stopped.into()));
    assert_eq!(world.running(), ["1", "1", "1"]);
    assert_eq!(rows::meta(&world.tables).unwrap().trials, 0);
    assert_eq!(world.apply(stop()), Answer::Rejected("profile `a` is not on trial".into()));
}

#[test]
fn a_version_that_fails_is_taken_back_from_its_trial() {
    let mut world = ProfileFixture::new();
    world.put("1", true);
    world.report(2, 1, "1", 100, 1);
    world.put("2", false);
    world.report(1, 1, "2", 4, 3);
    assert_eq!(world.running(), ["1", "1", "1"]);
    let refused = world.row().refused.unwrap();
    assert_eq!((refused.version.as_str(), refused.runs, refused.failures), ("2", 4, 3));
    assert_eq!(refused.why, "3 of 4 runs failed, of the one before 1 of 100");
    // Its author reads why, though a good run came behind it.
    world.report(2, 2, "1", 1, 0);
    let listed = list_versions(&world.row());
    let said: Vec<_> = listed.iter().map(|listed| (listed.state, listed.error.as_str())).collect();
    assert_eq!(said, [("active", "no, said 2"), ("taken-back", "no, said 1")]);
}

#[test]
fn a_version_that_fails_elsewhere_is_taken_back_from_everywhere() {
    let mut world = ProfileFixture::new();
    world.put("1", true);
    world.report(1, 1, "1", 50, 0);
    world.put("2", true);
    world.report(3, 1, "2", 10, 5);
    assert_eq!(world.running(), ["1", "1", "1"]);
    // Its counts are those from before: it does not start as a beginner.
    assert_eq!(total_runs(&world.row().counts), RunCounts { runs: 50, failures: 0 });
}

#[test]
fn the_first_version_goes_back_to_none() {
    let mut world = ProfileFixture::new();
    world.put("1", false);
    assert_eq!(world.running(), ["1", "", ""]);
    world.report(1, 1, "1", 3, 3);
    assert_eq!(world.running(), ["", "", ""]);
    assert_eq!(list_versions(&world.row()).len(), 1);
}

#[test]
fn a_trial_moves_from_a_node_that_is_gone_and_ends_without_devices() {
    let mut world = ProfileFixture::new();
    world.claim(&[1, 2, 3]);
    world.put("1", false);
    world.claim(&[2, 3]);
    assert_eq!(world.running(), ["", "1", ""]);
    world.apply(Kind::UpdateMember(UpdateMember { id: 2, draining: Some(true), ..UpdateMember::default() }));
    world.claim(&[2, 3]);
    assert_eq!(world.running(), ["", "", "1"]);
    world.at_ms += MAX_TRIAL_MS;
    world.claim(&[2, 3]);
    assert_eq!(world.running(), ["1", "1", "1"]);
}

#[test]
fn a_trial_goes_where_the_devices_are() {
    let mut world = ProfileFixture::new();
    world.claim(&[1, 2, 3]);
    world.put("1", false);
    assert_eq!(world.running(), ["1", "", ""], "nobody has devices: the oldest");
    let unit = UnitRow { unit: "u".to_owned(), node: 3, devices: 5, ..UnitRow::default() };
    world.tables.change(|tables| tables.put(Table::Units, b"u", &unit));
    world.claim(&[1, 2, 3]);
    assert_eq!(world.running(), ["", "", "1"]);
    world.claim(&[1, 2, 3]);
    assert_eq!(world.running(), ["", "", "1"]);
}

#[test]
fn a_script_is_removed_with_its_trial() {
    let mut world = ProfileFixture::new();
    world.put("1", false);
    let gone = || {
        Kind::RemoveScript(RemoveScript {
            name: "a".to_owned(),
            by: "operator".to_owned(),
            trial_only: false,
        })
    };
    assert!(matches!(world.apply(gone()), Answer::Changes(_)));
    assert!(matches!(world.apply(gone()), Answer::Rejected(_)));
    assert_eq!(rows::meta(&world.tables).unwrap().trials, 0);
}

#[test]
fn bounds_are_kept() {
    let mut world = ProfileFixture::new();
    let long = PutScript { source: "x".repeat(MAX_SOURCE_BYTES + 1), ..script("a", "1") };
    let no_hash = PutScript { sha256: Vec::new().into(), ..script("a", "1") };
    for bad in [long, no_hash, script("", "1")] {
        assert!(matches!(world.apply(Kind::PutScript(bad)), Answer::Rejected(_)));
    }
    for n in 0..MAX_PROFILES {
        world.apply(Kind::PutScript(script(&n.to_string(), "1")));
    }
    assert!(matches!(world.apply(Kind::PutScript(script("more", "1"))), Answer::Rejected(_)));
    assert!(matches!(world.apply(Kind::PutScript(script("7", "22"))), Answer::Changes(_)));
}

#[derive(Clone, Debug)]
enum Step {
    Put(u8, bool),
    Report(u64, u8, u64, u64),
    Wait(u64),
    Claim(Vec<u64>),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        (1u8..6, any::<bool>()).prop_map(|(version, now)| Step::Put(version, now)),
        (1u64..4, 1u8..6, 0u64..15, 0u64..15).prop_map(|(n, v, r, f)| Step::Report(n, v, r, f)),
        (0u64..2 * MAX_TRIAL_MS).prop_map(Step::Wait),
        prop::collection::vec(1u64..4, 0..4).prop_map(Step::Claim),
    ]
}

proptest! {
    /// Whatever happens: at most one node runs something else than the others, what was taken back runs nowhere
    /// until it is put again, and the number of trials is right.
    #[test]
    fn any_story_keeps_the_rules(steps in prop::collection::vec(step(), 1..60)) {
        let mut world = ProfileFixture::new();
        let mut serial = 0;
        for step in steps {
            match step {
                Step::Put(version, now) => drop(world.put(&version.to_string(), now)),
                Step::Report(node, version, runs, failures) => {
                    serial += 1;
                    if world.tables.row::<ScriptRow>(Table::Scripts, b"a").unwrap().is_some() {
                        world.report(node, serial, &version.to_string(), runs, failures);
                    }
                }
                Step::Wait(ms) => world.at_ms += ms,
                Step::Claim(heard) => world.claim(&heard),
            }
            let Some(row) = world.tables.row::<ScriptRow>(Table::Scripts, b"a").unwrap() else { continue };
            let active = active_version(&row).map(|version| version.version).unwrap_or_default();
            let others = world.running().iter().filter(|version| **version != active).count();
            prop_assert!(others <= 1);
            prop_assert_eq!(rows::meta(&world.tables).unwrap().trials > 0, row.trial.is_some());
            if let Some(refused) = &row.refused {
                let again = row.trial.iter().filter_map(|t| t.version.as_ref()).any(|v| v.sha256 == refused.sha256);
                prop_assert!(!again && row.sha256 != refused.sha256);
            }
        }
    }
}
