//! Tests of a site's update, through `state::apply` and the leader's decisions.

use quire_proto::id::{Millis, NodeId};
use quire_proto::store::command::Kind;
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{Command, HealthBaseline, Heard, Link, RemoveMember, UpdateManifest, Upgrade};

use super::UpdateDecision::{AwaitDownload, AwaitInstall, Fail, Finish, GiveTurn, Idle, RevokeTurn, Wait};
use super::health::TrialEvidence;
use super::*;
use crate::settings::Settings;
use crate::state;
use crate::store::tables::MemoryTables;

/// A site with the voters `n1`, `n2`, ..., which have opted in to updates and know a later cluster version. `n1`
/// leads.
struct Site {
    tables: MemoryTables,
    settings: Settings,
    index: u64,
    now: Millis,
}

impl Site {
    fn new(size: u64) -> Site {
        let now = "2027-03-01T12:00:00Z".parse().unwrap();
        let mut site =
            Site { tables: MemoryTables::default(), settings: Settings::default(), index: 10, now };

        let nodes: Vec<u64> = (1..=size).collect();
        site.claim(&nodes, "connected");
        for id in nodes {
            site.run_release(id, "1.0.0");
            site.report(id, Step::None).unwrap();
        }
        site
    }

    /// A site whose nodes have all downloaded release 2.0.0.
    fn ready(size: u64) -> Site {
        let mut site = Site::new(size);
        site.start("2.0.0", "linux").unwrap();
        (1..=size).for_each(|id| site.report(id, Step::Ready).unwrap());
        site
    }

    fn run_release(&mut self, id: u64, version: &str) {
        let name = format!("n{id}");
        let version = version.to_owned();
        let member = Member { id, name, version, cluster_version: VERSION_10 + 1, ..Member::default() };
        self.tables.change(|tables| tables.put(Table::Members, &rows::number_key(id), &member));
    }

    /// Stores a claim that lists these nodes as online, with this link state. The first node leads.
    fn claim(&mut self, online: &[u64], link: &str) {
        let meta = Meta {
            cluster_version: VERSION_10,
            claim_node: online[0],
            heard: online.iter().map(|node| Heard { node: *node, ..Heard::default() }).collect(),
            link: Some(Link { state: link.to_owned(), ..Link::default() }),
            ..Meta::default()
        };
        self.tables.change(|tables| rows::put_meta(tables, &meta));
    }

    fn apply(&mut self, kind: Kind) -> Result<(), String> {
        self.index += 1;
        let command = Command { at_ms: self.now.0, kind: Some(kind), ..Command::default() };
        match self.tables.change(|tables| state::apply(tables, self.index, &command)).unwrap().result {
            Some(Answer::Rejected(why)) => Err(why),
            _ => Ok(()),
        }
    }

    fn commit(&mut self, what: What) -> Result<(), String> {
        self.apply(Kind::SelfUpdate(SelfUpdate { by: "test".into(), what: Some(what) }))
    }

    fn start(&mut self, version: &str, platform: &str) -> Result<(), String> {
        let manifests = vec![UpdateManifest { platform: platform.into(), ..UpdateManifest::default() }];
        self.commit(What::Start(StartUpdate { job: "job".into(), version: version.into(), manifests }))
    }

    fn report(&mut self, node: u64, step: Step) -> Result<(), String> {
        let before = report_of(&self.view().row, node);
        self.commit(What::Report(NodeUpdate {
            platform: "linux".into(),
            step: step.into(),
            detail: "why".into(),
            ..before
        }))
    }

    fn give_turn(&mut self, node: u64) -> Result<(), String> {
        self.commit(What::Turn(UpdateTurn {
            attempt: self.view().row.attempt,
            node,
            ..UpdateTurn::default()
        }))
    }

    /// Checks that this node is next, and puts it on trial.
    fn install(&mut self, node: u64) {
        assert_eq!(self.decide(), GiveTurn(NodeId(node)));
        self.give_turn(node).unwrap();
        self.report(node, Step::Installing).unwrap();
        self.report(node, Step::Trial).unwrap();
    }

    fn update(&mut self, node: u64) {
        self.install(node);
        self.run_release(node, "2.0.0");
        self.report(node, Step::Updated).unwrap();
    }

    fn view(&self) -> UpdateView<'_> {
        let voters = rows::members(&self.tables).unwrap().iter().map(|member| NodeId(member.id)).collect();
        UpdateView::read(&self.tables, &self.settings, voters, self.now).unwrap()
    }

    fn decide(&self) -> UpdateDecision {
        self.view().decide()
    }
}

#[test]
fn update_is_installed_on_followers_one_at_a_time_and_on_the_leader_last() {
    let mut site = Site::ready(3);

    site.report(1, Step::Downloading).unwrap();
    assert_eq!(site.decide(), AwaitDownload(NodeId(1)));

    site.report(1, Step::Ready).unwrap();
    site.install(2);
    site.claim(&[3, 1], "connected");
    assert_eq!(site.decide(), AwaitInstall(NodeId(2)));
    assert!(site.give_turn(1).is_err() && site.report(1, Step::Installing).is_err());

    site.claim(&[3, 1, 2], "connected");
    site.report(2, Step::Updated).unwrap();
    assert!(site.report(2, Step::Ready).is_err(), "a delayed report");

    site.update(1);
    site.update(3);
    assert_eq!(site.decide(), Finish);
}

#[test]
fn cluster_version_rises_only_after_the_updates_trial_period() {
    let mut site = Site::ready(1);
    let upgrade = || Kind::Upgrade(Upgrade { version: VERSION_10 + 1 });

    site.install(1);
    assert!(site.apply(upgrade()).unwrap_err().contains("trial"));

    site.commit(What::Cancel(true)).unwrap();
    assert!(site.apply(upgrade()).is_err(), "a cancellation does not end the trial");

    site.run_release(1, "2.0.0");
    assert!(site.report(1, Step::RolledBack).is_err(), "the member row is still that of the new release");

    site.report(1, Step::Updated).unwrap();
    site.apply(upgrade()).unwrap();
}

#[test]
fn node_rollback_ends_the_software_update_until_a_new_job_starts_it() {
    let mut site = Site::ready(3);
    site.install(2);
    site.report(2, Step::RolledBack).unwrap();

    let status = site.view().status().unwrap();
    assert_eq!(
        (&*status.state, &*status.detail),
        ("rolled-back", "node `n2` rolled release 2.0.0 back: why")
    );
    assert!(site.decide() == Idle && site.give_turn(3).is_err());

    site.start("2.0.0", "linux").unwrap();
    assert_eq!(site.decide(), AwaitDownload(NodeId(2)));
}

#[test]
fn rolled_back_node_takes_over_from_an_updated_leader_without_an_upstream_link() {
    let mut site = Site::ready(2);
    site.update(2);
    site.install(1);
    site.claim(&[2, 1], "connecting");
    assert!(!site.view().should_take_over(NodeId(1)));

    site.report(1, Step::RolledBack).unwrap();
    assert!(site.view().should_take_over(NodeId(1)));

    site.claim(&[2, 1], "connected");
    assert!(!site.view().should_take_over(NodeId(1)));
}

#[test]
fn cancelling_an_update_stops_a_node_that_has_not_begun_but_not_one_on_trial() {
    let mut site = Site::ready(2);
    site.give_turn(2).unwrap();
    site.commit(What::Cancel(true)).unwrap();
    assert!(site.report(2, Step::Installing).is_err());

    let mut site = Site::ready(2);
    site.install(2);
    site.commit(What::Cancel(true)).unwrap();
    assert!(site.start("3.0.0", "linux").unwrap_err().contains("`n2` is still installing"));

    site.start("2.0.0", "linux").unwrap();
    site.report(2, Step::Updated).unwrap();
    assert_eq!(site.decide(), GiveTurn(NodeId(1)));
}

#[test]
fn node_update_waits_for_the_maintenance_window_quorum_and_upstream_link() {
    let mut site = Site::ready(3);
    let waits_for = |site: &Site, what: &str| matches!(site.decide(), Wait(why) if why.contains(what));

    let text = "discovery.time_zone = \"Europe/Berlin\"\nupdate.window = \"Mon 14:00-15:00\"";
    site.settings = Settings::parse(text).unwrap();
    assert!(waits_for(&site, "Mon 14:00-15:00"));

    site.now.0 += 3_600_000;
    site.claim(&[1, 2], "connected");
    assert!(waits_for(&site, "`n3` is offline"));

    site.claim(&[1, 2, 3], "connecting");
    assert!(waits_for(&site, "Web Admin"));

    site.claim(&[1, 2, 3], "connected");
    assert_eq!(site.decide(), GiveTurn(NodeId(2)));

    site.give_turn(2).unwrap();
    site.now.0 += 3_600_000;
    assert_eq!(site.decide(), RevokeTurn);
    site.commit(What::RevokeTurn(true)).unwrap();
    assert!(site.report(2, Step::Installing).is_err());
}

#[test]
fn offline_node_that_the_quorum_can_spare_is_updated_later() {
    let mut site = Site::ready(5);
    site.claim(&[1, 3, 4, 5], "connected");
    [3, 4, 5, 1].into_iter().for_each(|node| site.update(node));
    assert_eq!(site.decide(), Wait(message::update_node_offline("n2")));

    site.claim(&[1, 2, 3, 4, 5], "connected");
    site.update(2);
}

#[test]
fn node_lost_during_its_update_trial_fails_the_update_until_it_is_removed() {
    let mut site = Site::ready(3);
    site.install(2);
    site.now.0 += order::TURN_TIMEOUT_MS + 1;
    assert!(matches!(site.decide(), Fail(why) if why.contains("`n2`")));

    site.apply(Kind::RemoveMember(RemoveMember { id: 2, by: "test".into() })).unwrap();
    site.start("3.0.0", "linux").unwrap();
}

#[test]
fn software_update_needs_the_sites_consent_and_a_release_file_for_every_node() {
    let mut site = Site::ready(1);
    assert!(site.view().status().unwrap().enabled);
    assert!(site.start("2.0.0", "windows").unwrap_err().contains("no file for linux"));

    site.run_release(2, "1.0.0");
    assert!(site.start("2.0.0", "linux").unwrap_err().contains("not enabled on node `n2`"));
    assert!(!site.view().status().unwrap().enabled);

    site.settings = Settings::parse("remote.deny = [\"update\"]").unwrap();
    assert!(matches!(site.decide(), Fail(why) if why.contains("denies")));
}

#[test]
fn post_update_health_check_demands_only_what_worked_before_the_install() {
    let witness = HealthBaseline::default();
    let collector = HealthBaseline { reaches_web_admin: true, devices: vec!["d".into()] };
    let mut evidence = TrialEvidence::default();

    assert!(evidence.missing(&witness).unwrap().contains("rejoined"));
    evidence.has_rejoined = true;
    assert!(evidence.missing(&witness).unwrap().contains("not connected"));
    evidence.is_linked = true;
    assert_eq!(evidence.missing(&witness), None);

    assert!(evidence.missing(&collector).unwrap().contains("does not reach"));
    evidence.reaches_web_admin = true;
    assert!(evidence.missing(&collector).unwrap().contains("read a device"));
    evidence.has_read = true;
    assert_eq!(evidence.missing(&collector), None);
}

#[test]
fn web_admin_outage_does_not_fail_the_post_update_health_check() {
    let baseline = HealthBaseline { reaches_web_admin: true, devices: vec!["d1".into()] };
    let outage = TrialEvidence { has_rejoined: true, is_web_admin_down: true, ..TrialEvidence::default() };

    assert_eq!(outage.missing(&baseline), Some("it has not read a device"));
    assert_eq!(TrialEvidence { has_read: true, ..outage }.missing(&baseline), None);
}

#[test]
fn node_that_dies_mid_update_blocks_the_cluster_version_but_no_later_update() {
    let mut site = Site::ready(5);
    let attempt = site.view().row.attempt;
    site.commit(What::Turn(UpdateTurn { attempt, node: 2, ..UpdateTurn::default() })).unwrap();
    site.report(2, Step::Installing).unwrap();

    for (online, starts) in [(&[1, 2, 3, 4, 5][..], false), (&[1, 3, 4, 5], true)] {
        site.claim(online, "connected");
        let meta = Meta { cluster_version: VERSION_11, ..rows::meta(&site.tables).unwrap() };
        site.tables.change(|tables| rows::put_meta(tables, &meta));
        assert_eq!(site.start("3.0.0", "linux").is_ok(), starts);
    }

    [1, 3, 4, 5].into_iter().for_each(|id| site.report(id, Step::Ready).unwrap());
    assert_eq!(site.decide(), GiveTurn(NodeId(3)));

    let upgrade = || Kind::Upgrade(Upgrade { version: VERSION_11 });
    assert!(site.apply(upgrade()).unwrap_err().contains("may go back"));

    let back = NodeUpdate { has_abandoned_trial: false, ..report_of(&site.view().row, 2) };
    site.commit(What::Report(back)).unwrap();
    site.apply(upgrade()).unwrap();
}
