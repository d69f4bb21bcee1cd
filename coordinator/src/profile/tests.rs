//! Tests of profile trials, activation and rollback, on in-memory tables.

use std::net::Ipv4Addr;
use std::ops::Range;

use proptest::prelude::*;
use quire_proto::store::command::Kind;
use quire_proto::store::{
    Bootstrap, Claim, Command, Heard, Member, Meta, ProfileMatches, TrialMatches, UnitRow, UpdateMember,
};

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
        let mut cluster = ProfileFixture { tables: MemoryTables::default(), index: 0, at_ms: 1_000_000 };
        cluster.apply(Kind::Bootstrap(Bootstrap {
            cluster_id: vec![7; 16].into(),
            first: Some(member(1)),
            ..Bootstrap::default()
        }));
        cluster.tables.change(|tables| {
            for id in [2, 3] {
                tables.put(Table::Members, &rows::number_key(id), &member(id));
            }
        });
        cluster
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
        let error = if failures > 0 { format!("failed on {node}") } else { String::new() };
        let runs =
            vec![ScriptRuns { name: "a".to_owned(), sha256, runs, failures, error, ..ScriptRuns::default() }];
        self.apply(Kind::ReportScripts(ReportScripts { node, serial, runs, trials: Vec::new() }));
    }

    /// Applies a claim, or its renewal, by node 1, which hears from the nodes in `heard`.
    fn claim(&mut self, heard: &[u64]) {
        let renews = rows::meta(&self.tables).unwrap().claim_epoch;
        let heard = heard.iter().map(|node| Heard { node: *node, ..Heard::default() }).collect();
        self.apply(Kind::Claim(Claim { node: 1, renews, heard, ..Claim::default() }));
    }

    fn row(&self) -> ScriptRow {
        self.tables.row(Table::Scripts, b"a").unwrap().unwrap()
    }

    /// The newest version that each of the three nodes runs.
    fn running(&self) -> [String; 3] {
        let newest = |id| trial_version(&self.row(), NodeId(id)).or_else(|| active_version(&self.row()));
        [1, 2, 3].map(|id| newest(id).map(|version| version.version).unwrap_or_default())
    }

    fn at_version_18() -> ProfileFixture {
        let mut cluster = ProfileFixture::new();
        let meta = Meta { cluster_version: VERSION_18, ..rows::meta(&cluster.tables).unwrap() };
        cluster.tables.change(|tables| rows::put_meta(tables, &meta));
        cluster
    }

    /// Reports one run of a version on each of these printers, of which the first `failing` fail.
    fn read(&mut self, node: u64, version: &str, printers: Range<u32>, failing: u32) {
        self.read_as(node, version, printers, failing, false);
    }

    fn read_as(
        &mut self,
        node: u64,
        version: &str,
        printers: Range<u32>,
        failing: u32,
        replaces_built_in: bool,
    ) {
        let mut sample = PrinterSample::default();
        for n in printers.clone() {
            sample.record(Ipv4Addr::from(0x0a00_0001 + n).into(), n < printers.start + failing);
        }

        let runs = vec![ScriptRuns {
            name: "a".to_owned(),
            sha256: script("a", version).sha256,
            runs: printers.len() as u64,
            failures: failing.into(),
            printers: Some(sample.to_results(replaces_built_in)),
            ..ScriptRuns::default()
        }];
        self.apply(Kind::ReportScripts(ReportScripts { node, serial: self.index, runs, trials: Vec::new() }));
    }

    fn active(&self) -> String {
        self.row().version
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
fn new_profile_version_is_tried_on_one_node_and_then_activated_on_all() {
    let mut cluster = ProfileFixture::new();
    assert_eq!(cluster.put("1", true), "put profile `a` version 1");
    assert_eq!(cluster.put("2", false), "put profile `a` version 2 over 1, on trial on node `n1`");
    assert_eq!(cluster.put("2", false), "profile `a` is on trial already");
    assert_eq!(cluster.running(), ["2", "1", "1"]);

    cluster.at_ms += MIN_TRIAL_MS;
    cluster.report(1, 1, "2", 9, 0);
    assert_eq!(cluster.running(), ["2", "1", "1"]);

    // The same report again counts once.
    cluster.report(1, 1, "2", 9, 0);
    assert_eq!(cluster.running(), ["2", "1", "1"]);

    cluster.report(1, 2, "2", 1, 0);
    assert_eq!(cluster.running(), ["2", "2", "2"]);
    assert_eq!(rows::meta(&cluster.tables).unwrap().trials, 0);
    assert_eq!(cluster.put("2", false), "profile `a` is in force already");
}

#[test]
fn profile_trial_runs_on_the_node_with_matching_devices_and_waits_for_a_run() {
    let mut cluster = ProfileFixture::new();
    let mut meta = rows::meta(&cluster.tables).unwrap();
    meta.cluster_version = VERSION_11;
    cluster.tables.change(|tables| {
        rows::put_meta(tables, &meta);
        tables.put(Table::Units, b"large", &UnitRow { node: 1, devices: 90, ..UnitRow::default() });
    });

    let matches_on = |node| vec![ProfileMatches { node, devices: 2 }];
    cluster.apply(Kind::PutScript(PutScript { matches: matches_on(3), ..script("a", "1") }));
    assert_eq!(cluster.running(), ["", "", "1"]);

    // The matching devices have moved to another node.
    let trials =
        vec![TrialMatches { name: "a".into(), sha256: script("a", "1").sha256, matches: matches_on(2) }];
    cluster.apply(Kind::ReportScripts(ReportScripts { node: 3, serial: 1, runs: Vec::new(), trials }));
    assert_eq!(cluster.running(), ["", "1", ""]);

    cluster.at_ms += MAX_TRIAL_MS;
    cluster.claim(&[1, 2, 3]);
    assert_eq!(cluster.running(), ["", "1", ""], "it has never run");

    cluster.at_ms += MAX_UNTESTED_MS;
    cluster.claim(&[1, 2, 3]);
    assert_eq!(cluster.running(), ["1", "1", "1"]);

    cluster.apply(Kind::PutScript(PutScript { matches: matches_on(3), ..script("a", "2") }));
    cluster.at_ms += MAX_TRIAL_MS;
    cluster.report(3, 2, "2", 1, 0);
    assert_eq!(cluster.running(), ["1", "1", "2"], "the trial's time counts from the first run");
}

#[test]
fn profile_trial_message_codes_are_stored_only_from_cluster_version_11() {
    for cluster_version in [VERSION_11 - 1, VERSION_11] {
        let mut cluster = ProfileFixture::new();
        let meta = Meta { cluster_version, ..rows::meta(&cluster.tables).unwrap() };
        cluster.tables.change(|tables| rows::put_meta(tables, &meta));
        cluster.put("1", false);

        let stop = Kind::RemoveScript(RemoveScript { name: "a".into(), by: "Ann".into(), trial_only: true });
        cluster.apply(stop.clone());
        let stored = |what: SiteMessage| what.coded.filter(|_| cluster_version == VERSION_11);
        assert_eq!(cluster.row().refused.unwrap().coded, stored(message::profile_trial_stopped("Ann")));

        let job = Command { job: "j".into(), kind: Some(stop), ..Command::default() };
        let [first, repeated] = [10, 11]
            .map(|index| cluster.tables.change(|tables| state::apply(tables, index, &job)).unwrap().coded);
        assert_eq!(first, message::profile_not_on_trial("a").coded);
        assert_eq!(repeated, stored(message::profile_not_on_trial("a")));
    }
}

#[test]
fn stopping_a_profile_trial_keeps_the_active_version() {
    let mut cluster = ProfileFixture::new();
    cluster.put("1", true);
    cluster.put("2", false);

    let stop = || Kind::RemoveScript(RemoveScript { name: "a".into(), by: "Ann".into(), trial_only: true });
    let stopped = "took back profile `a` version 2: the trial was stopped by Ann";
    assert_eq!(cluster.apply(stop()), Answer::Changes(stopped.into()));
    assert_eq!(cluster.running(), ["1", "1", "1"]);
    assert_eq!(rows::meta(&cluster.tables).unwrap().trials, 0);

    assert_eq!(cluster.apply(stop()), Answer::Rejected("profile `a` is not on trial".into()));
}

#[test]
fn profile_version_that_fails_its_trial_is_rolled_back() {
    let mut cluster = ProfileFixture::new();
    cluster.put("1", true);
    cluster.report(2, 1, "1", 100, 1);

    cluster.put("2", false);
    cluster.report(1, 1, "2", 4, 3);
    assert_eq!(cluster.running(), ["1", "1", "1"]);
    let refused = cluster.row().refused.unwrap();
    assert_eq!((refused.version.as_str(), refused.runs, refused.failures), ("2", 4, 3));
    assert_eq!(refused.why, "3 of 4 runs failed, of the one before 1 of 100");

    // The error stays listed although a successful run followed it.
    cluster.report(2, 2, "1", 1, 0);
    let listed = list_versions(&cluster.row());
    let errors: Vec<_> = listed.iter().map(|listed| (listed.state, listed.error.text.as_str())).collect();
    assert_eq!(errors, [("active", "failed on 2"), ("taken-back", "failed on 1")]);
}

#[test]
fn active_profile_version_that_fails_is_rolled_back_on_all_nodes() {
    let mut cluster = ProfileFixture::new();
    cluster.put("1", true);
    cluster.report(1, 1, "1", 50, 0);

    cluster.put("2", true);
    cluster.report(3, 1, "2", 10, 5);

    assert_eq!(cluster.running(), ["1", "1", "1"]);
    // The restored version keeps its earlier run counts.
    assert_eq!(total_runs(&cluster.row().counts), RunCounts { runs: 50, failures: 0 });
}

#[test]
fn one_failing_printer_withdraws_no_profile_from_the_others_however_often_any_node_reads_it() {
    for has_predecessor in [false, true] {
        let mut cluster = ProfileFixture::at_version_18();
        if has_predecessor {
            cluster.put("1", true);
            cluster.read(1, "1", 0..3, 0);
        }
        cluster.put("2", true);

        // First before the others were read with this version, and then after.
        for _ in 0..2 {
            for node in [1, 2, 3, 1, 2, 3] {
                cluster.read(node, "2", 0..1, 1);
            }
            assert_eq!(cluster.active(), "2", "with a predecessor: {has_predecessor}");
            cluster.read(1, "2", 1..3, 0);
        }
    }
}

#[test]
fn active_version_is_rolled_back_only_if_most_printers_did_better_before() {
    for (printers, failed_before, failing, kept) in [
        (1, 0, 1, "1"),
        (3, 0, 2, "1"),
        (20, 0, 10, "2"),
        (3, 3, 3, "2"),
        (5_000, 0, 1_500, "2"),
        (5_000, 0, 3_500, "1"),
    ] {
        let mut cluster = ProfileFixture::at_version_18();
        cluster.put("1", true);
        cluster.read(1, "1", 0..printers, 0);
        cluster.read(1, "1", 0..printers, failed_before);

        cluster.put("2", true);
        (0..3).for_each(|_| cluster.read(2, "2", 0..printers, failing));
        assert_eq!(cluster.active(), kept, "{failing} of {printers}, and {failed_before} before");
    }
}

#[test]
fn first_version_stays_once_it_has_worked_and_goes_if_it_never_has() {
    let mut cluster = ProfileFixture::at_version_18();
    cluster.put("1", true);
    cluster.read(1, "1", 0..3, 0);
    cluster.read(1, "1", 0..3, 3);
    assert_eq!(cluster.active(), "1");

    let mut cluster = ProfileFixture::at_version_18();
    cluster.put("1", true);
    cluster.read(1, "1", 0..3, 3);
    assert_eq!(cluster.active(), "");
    assert_eq!(cluster.row().refused.unwrap().why, "it failed on 3 of 3 printers");
}

#[test]
fn trial_of_a_first_version_passes_despite_one_failing_printer_unless_it_replaces_a_built_in_one() {
    for (replaces_built_in, active) in [(false, "1"), (true, "")] {
        let mut cluster = ProfileFixture::at_version_18();
        let matches = vec![ProfileMatches { node: 1, devices: 3 }];
        cluster.apply(Kind::PutScript(PutScript { matches, ..script("a", "1") }));

        (0..4).for_each(|_| cluster.read_as(1, "1", 0..1, 1, replaces_built_in));
        cluster.at_ms += MIN_TRIAL_MS;
        (0..2).for_each(|_| cluster.read_as(1, "1", 0..3, 1, replaces_built_in));

        assert_eq!((cluster.active().as_str(), cluster.row().trial), (active, None));
    }
}

#[test]
fn trial_fails_only_for_a_printer_that_the_active_version_reads() {
    for (failed_before, active) in [(0, "1"), (1, "2")] {
        let mut cluster = ProfileFixture::at_version_18();
        cluster.put("1", true);
        cluster.read(1, "1", 0..3, failed_before);

        cluster.put("2", false);
        cluster.at_ms += MIN_TRIAL_MS;
        (0..4).for_each(|_| cluster.read(1, "2", 0..3, 1));

        assert_eq!((cluster.active().as_str(), cluster.row().trial), (active, None));
    }
}

#[test]
fn rolling_back_a_profiles_first_version_leaves_no_version_running() {
    let mut cluster = ProfileFixture::new();
    cluster.put("1", false);
    assert_eq!(cluster.running(), ["1", "", ""]);

    cluster.report(1, 1, "1", 3, 3);
    assert_eq!(cluster.running(), ["", "", ""]);
    assert_eq!(list_versions(&cluster.row()).len(), 1);
}

#[test]
fn profile_trial_moves_off_lost_or_draining_nodes_and_passes_without_devices() {
    let mut cluster = ProfileFixture::new();
    cluster.claim(&[1, 2, 3]);
    cluster.put("1", false);

    cluster.claim(&[2, 3]);
    assert_eq!(cluster.running(), ["", "1", ""]);

    cluster.apply(Kind::UpdateMember(UpdateMember {
        id: 2,
        draining: Some(true),
        ..UpdateMember::default()
    }));
    cluster.claim(&[2, 3]);
    assert_eq!(cluster.running(), ["", "", "1"]);

    cluster.at_ms += MAX_TRIAL_MS;
    cluster.claim(&[2, 3]);
    assert_eq!(cluster.running(), ["1", "1", "1"]);
}

#[test]
fn profile_trial_moves_to_the_node_that_has_devices() {
    let mut cluster = ProfileFixture::new();
    cluster.claim(&[1, 2, 3]);
    cluster.put("1", false);
    assert_eq!(cluster.running(), ["1", "", ""], "without devices, the oldest node is chosen");

    let unit = UnitRow { unit: "u".to_owned(), node: 3, devices: 5, ..UnitRow::default() };
    cluster.tables.change(|tables| tables.put(Table::Units, b"u", &unit));
    cluster.claim(&[1, 2, 3]);
    assert_eq!(cluster.running(), ["", "", "1"]);

    cluster.claim(&[1, 2, 3]);
    assert_eq!(cluster.running(), ["", "", "1"]);
}

#[test]
fn removing_a_profile_also_removes_its_trial() {
    let mut cluster = ProfileFixture::new();
    cluster.put("1", false);
    let remove = || {
        Kind::RemoveScript(RemoveScript {
            name: "a".to_owned(),
            by: "operator".to_owned(),
            trial_only: false,
        })
    };

    assert!(matches!(cluster.apply(remove()), Answer::Changes(_)));
    assert!(matches!(cluster.apply(remove()), Answer::Rejected(_)));
    assert_eq!(rows::meta(&cluster.tables).unwrap().trials, 0);
}

#[test]
fn storing_invalid_oversized_or_too_many_profiles_is_refused() {
    let mut cluster = ProfileFixture::new();
    let long = PutScript { source: "x".repeat(MAX_SOURCE_BYTES + 1), ..script("a", "1") };
    let no_hash = PutScript { sha256: Vec::new().into(), ..script("a", "1") };
    for bad in [long, no_hash, script("", "1")] {
        assert!(matches!(cluster.apply(Kind::PutScript(bad)), Answer::Rejected(_)));
    }

    for n in 0..MAX_PROFILES {
        cluster.apply(Kind::PutScript(script(&n.to_string(), "1")));
    }
    assert!(matches!(cluster.apply(Kind::PutScript(script("more", "1"))), Answer::Rejected(_)));
    assert!(matches!(cluster.apply(Kind::PutScript(script("7", "22"))), Answer::Changes(_)));
}

#[derive(Clone, Debug)]
enum Step {
    Put { version: u8, now: bool },
    Report { node: u64, version: u8, runs: u64, failures: u64 },
    Wait(u64),
    Claim(Vec<u64>),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        (1u8..6, any::<bool>()).prop_map(|(version, now)| Step::Put { version, now }),
        (1u64..4, 1u8..6, 0u64..15, 0u64..15).prop_map(|(node, version, runs, failures)| Step::Report {
            node,
            version,
            runs,
            failures
        }),
        (0u64..2 * MAX_TRIAL_MS).prop_map(Step::Wait),
        prop::collection::vec(1u64..4, 0..4).prop_map(Step::Claim),
    ]
}

proptest! {
    /// At most one node runs another version than the others, a rolled-back version runs nowhere until it is put
    /// again, and the count of trials is right.
    #[test]
    fn profile_rollout_never_has_two_canary_nodes_or_runs_a_rolled_back_version(steps in prop::collection::vec(step(), 1..60)) {
        let mut cluster = ProfileFixture::new();
        let mut serial = 0;
        for step in steps {
            match step {
                Step::Put { version, now } => drop(cluster.put(&version.to_string(), now)),
                Step::Report { node, version, runs, failures } => {
                    serial += 1;
                    if cluster.tables.row::<ScriptRow>(Table::Scripts, b"a").unwrap().is_some() {
                        cluster.report(node, serial, &version.to_string(), runs, failures);
                    }
                }
                Step::Wait(ms) => cluster.at_ms += ms,
                Step::Claim(heard) => cluster.claim(&heard),
            }

            let Some(row) = cluster.tables.row::<ScriptRow>(Table::Scripts, b"a").unwrap() else { continue };
            let active = active_version(&row).map(|version| version.version).unwrap_or_default();
            let others = cluster.running().iter().filter(|version| **version != active).count();
            prop_assert!(others <= 1);
            prop_assert_eq!(rows::meta(&cluster.tables).unwrap().trials > 0, row.trial.is_some());

            if let Some(refused) = &row.refused {
                let on_trial = row.trial.as_ref().and_then(|trial| trial.version.as_ref());
                let is_on_trial = on_trial.is_some_and(|version| version.sha256 == refused.sha256);
                prop_assert!(!is_on_trial && row.sha256 != refused.sha256);
            }
        }
    }
}
