//! Tests of blocks: the planner, the state machine and the nodes' searches together. Only owners search here;
//! `search` has the rest.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use quire_proto::id::{Millis, UnitId};
use quire_proto::store::{AddressOutcome, PassMark, Trial, Tried, Upgrade};

use super::*;
use crate::discovery::communities::ranges_lacking_communities;
use crate::discovery::networks::{self, AddressScope};
use crate::discovery::order::StepAction;
use crate::network::block::{self, Block, OctetSet};
use crate::planner::{self, NodeView, PlanChange, PlanView, UnitSpec};
use crate::schedule::block_search::{BlockReport, BlockSearch, BlockStep, SearchRules, StepResult};
use crate::schedule::evidence::UnitEvidence;
use crate::schedule::expected_packets::SearchedSpace;
use crate::schedule::turns::UnitTurns;
use crate::schedule::unit_totals::UnitTotals;
use crate::settings::Settings;
use crate::store::ranges;
use crate::store::unit_view::UnitView;
use crate::version::VERSION_13;

const START: u64 = 1_000 * rows::DAY_MS;
const HOUR: u64 = 3_600_000;
const SLASH_8: &str = "segments = [{ prefix = \"10.0.0.0/8\", confirm_large = true }]";
const SLASH_15: &str = "segments = [\"10.0.0.0/15\"]";
/// Only the blocks of 10.1.64.0/19, for tests that send every probe.
const FEW_BLOCKS: &str = "segments = [\"10.0.0.0/15\"]\n\
    exclude = [\"10.0.0.0/16\", \"10.1.0.0/18\", \"10.1.96.0/19\", \"10.1.128.0/17\"]";

/// Three nodes, and the packets that their searches have sent.
struct Site {
    state: StateFixture,
    settings: Settings,
    now: u64,
    alive: BTreeSet<u64>,
    searches: BTreeMap<u64, BlockSearch>,
    seq: u64,
    printers: BTreeSet<Ipv4Addr>,
    /// Other hosts, which answer by ICMP.
    hosts: BTreeSet<Ipv4Addr>,
    first_probes: BTreeMap<Ipv4Addr, OctetSet>,
    second_passes: BTreeSet<Ipv4Addr>,
    repeats: usize,
}

impl Site {
    fn new(discovery: &str) -> Site {
        let mut site = Site {
            state: StateFixture::new(),
            settings: Settings::default(),
            now: START,
            alive: BTreeSet::from([1, 2, 3]),
            searches: BTreeMap::new(),
            seq: 0,
            printers: BTreeSet::new(),
            hosts: BTreeSet::new(),
            first_probes: BTreeMap::new(),
            second_passes: BTreeSet::new(),
            repeats: 0,
        };
        site.configure(discovery);
        site
    }

    fn configure(&mut self, discovery: &str) {
        self.settings =
            Settings::parse(&format!("[discovery]\nschedule = \"every 7d\"\n{discovery}")).unwrap();
        self.plan();
    }

    fn changes(&self) -> Vec<PlanChange> {
        let node = |id: u64| {
            let member = Member { id, zone: "hq".into(), ..Member::default() };
            NodeView::of(&member, self.alive.contains(&id), Millis(self.now))
        };
        let view =
            PlanView::read(&self.state.tables, &self.settings, [1, 2, 3].map(node).into(), Millis(self.now));
        planner::plan(&view.unwrap())
    }

    fn commit(&mut self, changes: &[PlanChange]) {
        for chunk in changes.chunks(500) {
            self.state.apply_ok_at(self.now, self.state.plan_command(chunk));
        }
    }

    /// Commits a plan, and returns the number of its changes.
    fn plan(&mut self) -> usize {
        let changes = self.changes();
        self.commit(&changes);
        assert_eq!(self.changes(), [], "one plan is enough");
        changes.len()
    }

    fn rows(&self) -> Vec<UnitRow> {
        rows::units(&self.state.tables).unwrap()
    }

    fn range_rows(&self) -> Vec<String> {
        self.rows().into_iter().filter(|row| row.block.is_none()).map(|row| row.prefix).collect()
    }

    fn range(&self, prefix: &str) -> UnitRow {
        ranges::unit(&self.state.tables, &UnitId::new("any", prefix.parse().unwrap())).unwrap().unwrap()
    }

    fn totals(&self) -> UnitTotals {
        UnitTotals::new(&self.settings.discovery, &[]).with_units(&self.rows())
    }

    fn record(&mut self, node: u64, observation: Observation) {
        self.seq += 1;
        let observation = Observation { seq: self.seq, at_ms: self.now, ..observation };
        self.state.apply_at(self.now, record_command(node, &[observation]));
    }

    /// Reports a mark of a range's own sweep, as its owner.
    fn mark_range(&mut self, prefix: &str, mark: SweepMark) {
        let UnitRow { unit, epoch, node, .. } = self.range(prefix);
        self.record(
            node,
            Observation { unit, epoch, what: Some(What::Sweep(mark)), ..Observation::default() },
        );
    }

    fn read_printer(&mut self, prefix: &str, address: &str) {
        let UnitRow { unit, epoch, node, .. } = self.range(prefix);
        self.record(node, Observation { unit, epoch, ..observed(0, address, address, "", 100) });
    }

    fn report(&mut self, node: u64, reports: Vec<BlockReport>) {
        for BlockReport { block, epoch, what } in reports {
            let what = Some(what);
            self.record(
                node,
                Observation { unit: block.to_string(), epoch: epoch.0, what, ..Observation::default() },
            );
        }
    }

    fn follow_rows(&self, node: u64, search: &mut BlockSearch) {
        let schedule = self.settings.discovery.schedule.clone();
        let settings_index = rows::meta(&self.state.tables).unwrap().settings_index;
        search.follow(&SearchRules { schedule, settings_index, ..SearchRules::default() }, Millis(self.now));

        for row in self.rows() {
            let id: UnitId = row.unit.parse().unwrap();
            search.learn_from(&row);
            if row.node == node {
                search.set_block(
                    &id,
                    UnitTurns {
                        unit: UnitView::of(&row).unwrap(),
                        nodes: &[],
                        evidence: &UnitEvidence::default(),
                    },
                );
            } else {
                search.remove_block(&id);
            }
        }
    }

    /// Lets a node send about `packets`, and report them if `is_reported`. False if it had nothing to do.
    fn work(&mut self, node: u64, packets: u32, is_reported: bool) -> bool {
        let mut search = self.searches.remove(&node).unwrap_or_else(|| BlockSearch::new(node));
        self.follow_rows(node, &mut search);
        let restarts = search.take_restarts(Millis(self.now));
        if !restarts.is_empty() {
            self.report(node, restarts);
            self.follow_rows(node, &mut search);
        }

        let mut steps = search.likely_steps(packets, 0);
        if steps.is_empty() {
            steps = search.other_steps(packets, packets as usize / 256);
        }
        for step in &steps {
            let result = self.send(step);
            search.finish(step, &result);
        }

        let reports = [search.take_urgent(), search.take_progress()].concat();
        if is_reported {
            self.report(node, reports);
        }
        self.searches.insert(node, search);
        !steps.is_empty()
    }

    fn send(&mut self, step: &BlockStep) -> StepResult {
        let subnet = step.order.range;
        let mut result = StepResult::default();
        if step.order.action() == StepAction::SecondPass {
            self.repeats += usize::from(!self.second_passes.insert(subnet));
            return result;
        }

        let probed = self.first_probes.entry(subnet).or_default();
        for host in step.hosts() {
            self.repeats += usize::from(probed.contains(host));
            probed.insert(host);

            let ip = Ipv4Addr::from_bits(subnet.to_bits() | u32::from(host));
            result.signs.probed += 1;
            result.signs.icmp_hosts += u16::from(self.hosts.contains(&ip));
            if self.printers.contains(&ip) {
                result.answered.insert(host);
            }
        }
        result
    }

    fn finish_sweep(&mut self) {
        for _ in 0..100 {
            let workers = self.alive.clone().into_iter().filter(|node| self.work(*node, 60_000, true));
            if workers.count() == 0 {
                return;
            }
        }
        panic!("the sweep does not end");
    }

    /// Stops a node, which forgets what it has not reported, and lets the others take over.
    fn kill(&mut self, node: u64) -> usize {
        self.alive.remove(&node);
        self.searches.remove(&node);
        self.plan()
    }
}

fn silent_sweep(started_at_ms: u64, finished: bool) -> SweepMark {
    let passes = Some(PassMark { first_done: true, ..PassMark::default() });
    SweepMark { started_at_ms, finished, total: 256, passes, ..SweepMark::default() }
}

#[test]
fn slash_8_has_256_rows_counts_65536_ranges_and_fails_over_with_86_grants() {
    let mut site = Site::new(SLASH_8);
    assert_eq!(site.rows().len(), 256);

    let totals = site.totals();
    assert_eq!((totals.count(), totals.row_count()), (65_536, 256));
    assert_eq!(totals.progress(Millis(site.now)).addresses, (1 << 24) - 2);
    assert_eq!([1, 2, 3].map(|node| totals.of_node(NodeId(node)).units / 256), [86, 85, 85]);

    assert_eq!(site.kill(1), 86);
    assert_eq!(site.totals().of_node(NodeId(1)).units, 0);
    let moved: u64 =
        rows::timeline(&site.state.tables).unwrap().entries.iter().map(|entry| entry.units).sum();
    assert_eq!(moved, 86 * 256);
}

#[test]
fn every_node_gets_a_part_of_a_slash_15_and_a_slash_16_keeps_its_ranges() {
    let site = Site::new(SLASH_15);
    assert_eq!([1, 2, 3].map(|node| site.totals().of_node(NodeId(node)).units), [172, 170, 170]);

    assert_eq!(Site::new("segments = [\"10.0.0.0/16\"]").range_rows().len(), 256);
}

#[test]
fn searched_space_counts_the_ranges_of_blocks_once_and_only_those_with_life_as_live() {
    let mut site = Site::new(FEW_BLOCKS);
    site.hosts.extend([1, 10].map(|host| Ipv4Addr::new(10, 1, 77, host)));
    site.read_printer("10.1.64.0/24", "10.1.64.9");
    site.finish_sweep();

    let [space] = &SearchedSpace::of_units(&site.rows())[..] else { panic!("not one large network") };
    assert_eq!((space.addresses, space.live_addresses, space.is_large), (32 * 256, 2 * 256, true));
}

#[test]
fn reading_or_login_gives_a_range_a_row_under_the_blocks_grant() {
    let mut site = Site::new(SLASH_15);
    let before = site.range("10.1.7.0/24");

    site.read_printer("10.1.7.0/24", "10.1.7.9");
    let after = site.range("10.1.7.0/24");
    assert_eq!(after, UnitRow { devices: 1, search: after.search.clone(), ..before });
    assert_eq!(site.state.devices()[0].unit, "any:10.1.7.0/24");
    assert!(!site.state.devices()[0].is_reading_late);

    let UnitRow { unit, epoch, node, .. } = site.range("10.1.9.0/24");
    let tried = vec![Tried { address: 4, users: 1, accepted: 0 }];
    let trial = Trial { unit, epoch, node, tried, ..Trial::default() };
    site.state.apply_ok(Kind::Trial(trial.clone()));

    assert_eq!(site.plan(), 0);
    assert_eq!(site.range_rows(), ["10.1.7.0/24", "10.1.9.0/24"]);
    assert!(site.state.apply_rejected(Kind::Trial(trial)).contains("tried already"));
    assert_eq!(site.totals().count(), 512);
}

#[test]
fn range_of_a_known_device_gets_a_row_when_its_network_is_cut_into_blocks() {
    let mut site = Site::new("segments = [\"10.1.7.0/25\", \"10.1.8.0/25\"]");
    let late = site.range("10.1.8.0/25");
    site.read_printer("10.1.7.0/25", "10.1.7.9");

    site.configure(SLASH_15);
    assert_eq!(site.range_rows(), ["10.1.7.0/24"]);

    site.record(late.node, Observation { unit: late.unit, ..observed(0, "10.1.8.9", "LATE", "", 100) });
    assert_eq!(site.plan(), 0);
    assert_eq!(site.range_rows(), ["10.1.7.0/24", "10.1.8.0/24"]);
}

#[test]
fn placements_links_and_exclusions_apply_to_single_ranges_of_a_block() {
    let mut site = Site::new(SLASH_8);
    let link = Reach {
        segment: "10.0.0.0/8".into(),
        links: vec!["10.9.3.0/24".into()],
        reachable: true,
        ..Reach::default()
    };
    site.state.apply_ok(Kind::ReportReach(ReportReach { node: 1, reaches: vec![link] }));
    let placed = site.range("10.5.2.0/24").node;
    site.state.put_member(&Member { id: placed, name: "old".into(), ..Member::default() });

    site.configure(&format!(
        "{SLASH_8}\nexclude = [\"10.7.0.0/17\", \"10.7.200.0/25\"]\n[[placement]]\nsegment = \"10.5.2.0/23\"\nforbid = [\"old\"]"
    ));
    assert_eq!(site.range_rows(), ["10.5.2.0/24", "10.5.3.0/24", "10.9.3.0/24"]);
    assert_eq!(site.range("10.9.3.0/24").node, 1);
    assert_ne!(site.range("10.5.3.0/24").node, placed);
    assert_eq!(site.range("10.5.4.0/24").node, placed);
    assert_eq!(site.totals().count(), 65_536 - 128);
    assert_eq!(ranges::unit(&site.state.tables, &"any:10.7.1.0/24".parse().unwrap()).unwrap(), None);
}

#[test]
fn empty_range_gives_its_row_back_unless_a_printer_was_found_since_the_plan() {
    let mut site = Site::new(SLASH_15);
    // A network's first answer would repeat its silent ranges.
    site.read_printer("10.1.0.0/24", "10.1.0.9");
    site.finish_sweep();

    site.now += HOUR;
    for prefix in ["10.1.7.0/24", "10.1.8.0/24"] {
        let what = Some(AskWhat::SweepSegment(format!("any:{prefix}")));
        site.state.apply_at(site.now, Kind::Ask(Ask { by: "op".into(), what }));
        assert_eq!(site.plan(), 0, "the request keeps the row");
    }
    for prefix in ["10.1.7.0/24", "10.1.8.0/24"] {
        site.mark_range(prefix, silent_sweep(site.now, true));
    }

    let drops = site.changes();
    site.read_printer("10.1.8.0/24", "10.1.8.9");
    site.commit(&drops);
    assert_eq!(drops.len(), 2);
    assert_eq!(site.range_rows(), ["10.1.0.0/24", "10.1.8.0/24"]);
    assert_eq!(site.state.tables.get(Table::Service, b"any:10.1.7.0/24").unwrap(), None);

    site.finish_sweep();
    assert_eq!(site.repeats, 0);
}

#[test]
fn silent_range_lacks_communities_until_a_person_has_it_swept() {
    let entries =
        ["a", "b"].map(|community| format!("\n[[snmp]]\nversion = '2c'\ncommunity = '{community}'"));
    let mut site = Site::new(&format!("{SLASH_15}{}", entries.concat()));
    site.read_printer("10.1.0.0/24", "10.1.0.9");
    site.finish_sweep();

    let lacking =
        |site: &Site| ranges_lacking_communities(&site.state.tables, &site.settings, &site.rows()).unwrap();
    let before = lacking(&site);

    site.now += HOUR;
    let what = Some(AskWhat::SweepSegment("any:10.1.7.0/24".into()));
    site.state.apply_at(site.now, Kind::Ask(Ask { by: "op".into(), what }));
    site.mark_range("10.1.7.0/24", silent_sweep(site.now, true));
    site.plan();

    assert_eq!(site.range_rows(), ["10.1.0.0/24"], "the block stands for the range again");
    // The printer's range counts too: only the blocks were swept, and it has a row of its own.
    assert_eq!((before, lacking(&site)), (512, 511));
}

#[test]
fn swept_blocks_show_as_silent_addresses_and_wait_for_the_schedule() {
    let mut site = Site::new(&format!("{SLASH_15}\nexclude = [\"10.1.0.128/25\"]"));
    site.finish_sweep();

    let units = site.rows();
    let network = networks::searched(&units, &site.settings.discovery, &[]).remove(0);
    let outcomes = network.outcomes(&site.settings.discovery.exclude, AddressScope::All);
    assert!(outcomes.len() == 1 && outcomes[0].is(AddressOutcome::Silent));
    assert_eq!(outcomes[0].addresses, ["10.0.0.1-10.1.0.127", "10.1.1.0-10.1.255.254"]);
    assert_eq!(network.swept_at_ms(), site.range("10.1.7.0/24").swept_at_ms);
    assert_eq!(site.totals().progress(Millis(site.now)).units, 0);

    site.kill(1);
    site.now += HOUR;
    assert!(!site.work(2, 100, true), "a new owner repeats nothing");

    site.now += 7 * rows::DAY_MS;
    assert!(site.work(2, 100, true));
}

#[test]
fn upgrade_in_the_middle_of_a_sweep_continues_it() {
    let mut site = Site::new("");
    site.state.edit_meta(|meta| meta.cluster_version = VERSION_13);
    let grant = |(unit, spec): (UnitId, UnitSpec)| Grant {
        unit: unit.to_string(),
        node: 1,
        zone: spec.zone,
        prefix: spec.prefix.to_string(),
        segment: spec.segment.to_string(),
        ..Grant::default()
    };
    let ranges = planner::units(&Settings::parse(&format!("[discovery]\n{SLASH_15}")).unwrap());
    let grants = ranges.into_iter().map(grant).collect();
    site.state.apply_at(site.now, Kind::Plan(Plan { claim: site.state.claim, grants, ..Plan::default() }));
    assert_eq!(site.range_rows().len(), 512);

    site.read_printer("10.0.0.0/24", "10.0.0.9");
    for third in 0..200 {
        site.mark_range(&format!("10.0.{third}.0/24"), silent_sweep(START + third, third < 51));
    }

    site.now += HOUR;
    site.state.apply_at(site.now, Kind::Upgrade(Upgrade { version: quire_proto::CLUSTER_VERSION }));
    site.configure(SLASH_15);
    assert_eq!(site.range_rows(), ["10.0.0.0/24"]);
    assert_eq!(site.totals().count(), 512);

    site.finish_sweep();
    assert_eq!((site.first_probes.len(), site.second_passes.len(), site.repeats), (512 - 200, 512 - 51, 0));
    assert!(site.rows().iter().all(|row| row.swept_at_ms > 0));
}

#[test]
fn new_settings_continue_a_search_unless_they_request_a_sweep() {
    let mut site = Site::new(FEW_BLOCKS);
    site.work(1, 100, true);

    site.state.apply_at(site.now, Kind::PutSettings(PutSettings::default()));
    site.work(1, 100, true);
    assert_eq!(site.repeats, 0);

    site.now += HOUR;
    site.state
        .apply_at(site.now, Kind::PutSettings(PutSettings { sweep_again: true, ..PutSettings::default() }));
    site.work(1, 100, true);
    assert!(site.repeats > 0);
}

#[test]
fn steps_whose_report_was_lost_are_made_again() {
    let mut site = Site::new(FEW_BLOCKS);
    for _ in 0..100 {
        site.work(1, 60_000, false);
    }
    site.finish_sweep();
    assert!(site.rows().iter().any(|row| row.swept_at_ms == 0));

    site.searches.get_mut(&1).unwrap().resume_from_rows();
    site.finish_sweep();
    assert!(site.rows().iter().all(|row| row.swept_at_ms > 0));
}

#[test]
fn live_ranges_of_one_node_guide_another_and_the_next_sweep() {
    let mut site = Site::new(FEW_BLOCKS);
    site.hosts.extend([1, 10].map(|host| Ipv4Addr::new(10, 1, 77, host)));
    site.finish_sweep();

    site.now += 8 * rows::DAY_MS;
    let owner = site.range("10.1.77.0/24").node;
    site.kill(owner);
    site.first_probes.clear();
    site.work(site.range("10.1.77.0/24").node, 1, true);
    let probed = Vec::from_iter(site.first_probes.iter().map(|(subnet, hosts)| (*subnet, hosts.len())));
    assert_eq!(probed, [(Ipv4Addr::new(10, 1, 77, 0), 256)]);
}

#[test]
fn round_trip_times_cause_no_new_plan_but_routes_do() {
    let mut state = StateFixture::new();
    let mut report = |reach: Reach| {
        let reaches = vec![Reach { segment: "10.0.0.0/24".into(), ..reach }];
        state.apply_ok(Kind::ReportReach(ReportReach { node: 1, reaches }));
        rows::meta(&state.tables).unwrap().routes_index == state.index
    };

    let route = Reach { reachable: true, hops: Some(2), ..Reach::default() };
    assert!(report(route.clone()));
    assert!(!report(Reach { rtt_us: Some(900), ..route.clone() }));
    assert!(report(Reach { silent: true, ..route.clone() }));
    assert!(report(Reach { silent: true, hops: Some(3), ..route }));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    #[test]
    fn no_address_is_left_out_whatever_answers_and_whenever_the_owner_changes(
        printers in proptest::collection::vec(0u32..1 << 13, 0..10),
        hosts in proptest::collection::vec((0u32..32, 0u32..3), 0..20),
        turns in proptest::collection::vec((1u64..=3, 1u32..2_000, any::<bool>(), any::<bool>()), 0..8),
    ) {
        let mut site = Site::new(FEW_BLOCKS);
        let address = |offset: u32| Ipv4Addr::from_bits(0x0a01_4000 | offset);
        site.printers.extend(printers.into_iter().map(address));
        site.hosts.extend(hosts.into_iter().map(|(range, kind)| address(range << 8 | [1, 254, 77][kind as usize])));

        let is_all_reported = turns.iter().all(|(_, _, is_killed, is_reported)| !is_killed || *is_reported);
        for (node, packets, is_killed, is_reported) in turns {
            site.work(node, packets, is_reported || !is_killed);
            if is_killed {
                site.kill(node);
                site.alive.insert(node);
            }
        }
        site.finish_sweep();

        let populated: BTreeSet<Ipv4Addr> = site.printers.iter().map(|ip| block::range_around(*ip).network()).collect();
        for row in site.rows() {
            if let Some(block) = Block::of(&row) {
                prop_assert!(row.sweep.unwrap().finished);
                for subnet in block.rowless().iter().map(|octet| block.range(octet).network()) {
                    prop_assert_eq!(site.first_probes[&subnet].len(), 256);
                    prop_assert!(site.second_passes.contains(&subnet) && !populated.contains(&subnet));
                }
                continue;
            }

            // The row's own sweep probes all that the search has not, and the printers again.
            let subnet = row.prefix.parse::<ipnet::Ipv4Net>().unwrap().network();
            let sweep = row.sweep.unwrap();
            let sampled = OctetSet::decode(&sweep.sampled);
            prop_assert!(populated.contains(&subnet) && !sweep.finished && !sweep.passes.unwrap().first_done);
            prop_assert!(sampled.without(site.first_probes[&subnet]).is_empty());
            let mut printers = site.printers.iter().filter(|ip| block::range_around(**ip).network() == subnet);
            prop_assert!(printers.all(|ip| !sampled.contains(ip.octets()[3])));
        }
        prop_assert!(!is_all_reported || site.repeats == 0, "{} probes were repeated", site.repeats);
    }
}
