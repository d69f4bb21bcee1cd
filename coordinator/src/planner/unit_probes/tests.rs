//! Tests of the fail-over of silent units. Probers, planner and state machine run together in virtual time.

use quire_proto::store::command::Kind;
use quire_proto::store::{Command, Meta};

use super::*;
use crate::planner::{PlanChange, plan, to_command};
use crate::state;
use crate::store::tables::MemoryTables;

const CYCLE_MS: u64 = 600_000;
const HOUR_CYCLES: u64 = 6;
const RANGES: u8 = 6;
const HOSTS: u8 = 8;

/// Three nodes, and six ranges of eight printers.
struct ProbedSite {
    tables: MemoryTables,
    settings: Settings,
    probers: [UnitProber; 3],
    now: Millis,
    /// The pairs of node and range that a firewall separates.
    firewalled: BTreeSet<(u64, u8)>,
    /// The hosts of each range that are switched on.
    hosts_on: BTreeSet<u8>,
    dead: Option<u64>,
    moves: usize,
    /// The node and target of each probe.
    probed: Vec<(u64, SocketAddr)>,
}

fn address(range: u8, host: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, range, host], 161))
}

/// The range and host of an address.
fn range_and_host(at: SocketAddr) -> (u8, u8) {
    let SocketAddr::V4(at) = at else { panic!("{at}") };
    let [_, _, range, host] = at.ip().octets();
    (range, host)
}

impl ProbedSite {
    fn new(more_settings: &str) -> ProbedSite {
        let segments: Vec<String> = (0..RANGES).map(|range| format!("10.0.{range}.0/24")).collect();
        let text = format!("metering.every = \"10m\"\ndiscovery.segments = {segments:?}\n{more_settings}");
        let mut site = ProbedSite {
            tables: MemoryTables::default(),
            settings: Settings::parse(&text).unwrap(),
            probers: Default::default(),
            now: Millis(1_000 * CYCLE_MS),
            firewalled: BTreeSet::new(),
            hosts_on: (1..=HOSTS).collect(),
            dead: None,
            moves: 0,
            probed: Vec::new(),
        };

        site.tables.change(|tables| {
            rows::put_meta(tables, &Meta { cluster_version: VERSION_11, ..Meta::default() });
            for id in 1..=3 {
                let member = Member { id, name: format!("n{id}"), zone: "hq".into(), ..Member::default() };
                tables.put(Table::Members, &rows::number_key(id), &member);
            }
        });
        site.plan();
        site.add_printers();

        site.run(1);
        site.moves = 0;
        site
    }

    fn add_printers(&mut self) {
        let units = rows::units(&self.tables).unwrap();
        self.tables.change(|tables| {
            for (range, unit) in (0..).zip(units) {
                for host in 1..=HOSTS {
                    let id = address(range, host).to_string();
                    let index_key = rows::address_index_key(ANY_ZONE, &id, &id);
                    tables.put_bytes(Table::Places, &index_key, id.clone().into());

                    let row = DeviceRow {
                        id: id.clone(),
                        address: id,
                        unit: unit.unit.clone(),
                        ..DeviceRow::default()
                    };
                    tables.put(Table::Devices, row.id.as_bytes(), &row);
                }

                let unit = UnitRow { devices: HOSTS.into(), ..unit };
                tables.put(Table::Units, unit.unit.as_bytes(), &unit);
            }
        });
    }

    fn apply(&mut self, kind: Kind) {
        let command = Command { at_ms: self.now.0, kind: Some(kind), ..Command::default() };
        self.tables.change(|tables| state::apply(tables, self.now.0, &command)).unwrap();
    }

    fn plan(&mut self) {
        let members = rows::members(&self.tables).unwrap();
        let nodes = members
            .iter()
            .map(|member| NodeView::of(member, self.dead != Some(member.id), Millis(0)))
            .collect();
        let changes: Vec<PlanChange> =
            plan(&PlanView::read(&self.tables, &self.settings, nodes, self.now).unwrap());

        self.moves += changes.len();
        self.apply(Kind::Plan(to_command(quire_proto::id::Epoch(0), &changes)));
    }

    fn owners(&self) -> Vec<u64> {
        rows::units(&self.tables).unwrap().iter().map(|unit| unit.node).collect()
    }

    fn answers(&self, node: u64, at: SocketAddr) -> bool {
        let (range, host) = range_and_host(at);
        self.hosts_on.contains(&host) && !self.firewalled.contains(&(node, range))
    }

    fn read_all(&mut self) {
        for (range, node) in (0..).zip(self.owners()) {
            for at in (1..=HOSTS).map(|host| address(range, host)) {
                let row: DeviceRow =
                    self.tables.row(Table::Devices, at.to_string().as_bytes()).unwrap().unwrap();
                let row = match self.answers(node, at) {
                    true => DeviceRow { node, misses: 0, metered_at_ms: self.now.0, ..row },
                    false => DeviceRow { misses: row.misses + 1, ..row },
                };
                self.tables.change(|tables| tables.put(Table::Devices, row.id.as_bytes(), &row));
            }
        }
    }

    fn run_round(&mut self, node: u64) {
        let me = NodeId(node);
        let context = ProbeContext {
            tables: &self.tables,
            settings: &self.settings,
            me,
            wall_now: self.now,
            uses_snmp: |_| true,
        };
        let round = self.probers[node as usize - 1].next_round(&context, self.now).unwrap();

        self.probed.extend(round.targets().into_iter().map(|at| (node, at)));
        let answered = round.targets().into_iter().filter(|at| self.answers(node, *at)).collect();
        if let Some(report) = round.finish(me, &answered) {
            self.apply(Kind::ReportProbes(report));
        }
    }

    /// The rounds of one read cycle, without its reads.
    fn probe_and_plan(&mut self) {
        let step_ms = round_interval_ms(CYCLE_MS);
        let dead = self.dead;
        for _ in 0..CYCLE_MS / step_ms {
            (1..=3).filter(|node| dead != Some(*node)).for_each(|node| self.run_round(node));
            self.plan();
            self.now.0 += step_ms;
        }
    }

    fn run(&mut self, cycles: u64) {
        for _ in 0..cycles {
            self.read_all();
            self.probe_and_plan();
        }
    }

    fn firewall(&mut self, node: u64) {
        self.firewalled.extend((0..RANGES).map(|range| (node, range)));
    }

    fn has_probes(&self) -> bool {
        rows::units(&self.tables).unwrap().iter().any(|unit| !unit.probes.is_empty())
    }
}

#[test]
fn ranges_leave_a_firewalled_node_in_one_read_cycle_and_return_once_it_gets_answers() {
    let mut site = ProbedSite::new("");
    assert_eq!((site.owners(), site.probed.len()), (vec![1, 2, 3, 1, 2, 3], 0));

    site.firewall(1);
    site.run(1);
    assert_eq!(site.owners(), [2, 2, 3, 3, 2, 3]);

    site.run(3 * HOUR_CYCLES);
    assert_eq!(site.moves, 2, "the idle node gets no other range in their place");

    site.firewalled.clear();
    site.run(HOUR_CYCLES + 1);
    assert!(site.owners().contains(&1) && !site.has_probes(), "{:?}", site.owners());
}

#[test]
fn switching_printers_off_and_on_moves_no_range_to_another_node() {
    let mut site = ProbedSite::new("");
    for _ in 0..2 {
        site.hosts_on.clear();
        site.probed.clear();
        site.run(HOUR_CYCLES);

        // Node 1 owns two ranges, and probes four devices in each of the others.
        let to_other_ranges =
            site.probed.iter().filter(|(node, at)| *node == 1 && ![0, 3].contains(&range_and_host(*at).0));
        assert_eq!(to_other_ranges.count() as u64, HOUR_CYCLES * 4 * 4);

        // The other nodes get an answer before the owner reads again.
        site.hosts_on.extend(1..=HOSTS);
        site.probe_and_plan();
    }

    site.run(1);
    assert_eq!((site.moves, site.has_probes()), (0, false));
}

#[test]
fn switching_printers_off_moves_no_range_while_a_node_is_firewalled() {
    let mut site = ProbedSite::new("");
    site.firewalled.insert((1, 0));
    site.run(2);
    let owners = site.owners();
    assert_ne!(owners[0], 1);

    site.moves = 0;
    site.hosts_on.clear();
    site.run(2 * HOUR_CYCLES);
    site.hosts_on.extend(1..=HOSTS);
    site.probe_and_plan();
    site.run(2);

    assert_eq!((site.moves, site.owners()), (0, owners));
}

#[test]
fn ranges_go_straight_to_the_only_unblocked_node_and_get_new_owners_when_it_dies() {
    let mut site = ProbedSite::new("[[placement]]\nsegment = \"10.0.0.0/24\"\npin = \"n1\"");

    site.firewall(1);
    site.firewall(2);
    site.run(1);
    assert_eq!((site.owners(), site.moves), (vec![3; 6], 4));

    site.dead = Some(3);
    site.run(1);
    assert!(site.owners().iter().all(|owner| [1, 2].contains(owner)), "{:?}", site.owners());
}

#[test]
fn range_moves_back_at_once_if_the_firewall_blocks_the_new_owner_instead() {
    let mut site = ProbedSite::new("");

    site.firewalled.extend([(1, 0), (3, 0)]);
    site.run(2);
    assert_eq!(site.owners()[0], 2);

    site.firewalled = [(2, 0), (3, 0)].into();
    site.run(1);
    assert_eq!(site.owners()[0], 1);
}

#[test]
fn firewall_probes_rotate_targets_until_they_reach_the_only_printer_that_is_on() {
    let mut site = ProbedSite::new("");
    site.hosts_on = [HOSTS].into();
    site.firewall(1);
    site.run(3);

    assert!(!site.owners().contains(&1), "{:?}", site.owners());
}

#[test]
fn firewall_probes_skip_excluded_addresses_and_forbidden_nodes_and_need_version_11() {
    let mut site = ProbedSite::new(
        "discovery.exclude = [\"10.0.0.1/32\"]\n[[placement]]\nsegment = \"10.0.0.0/16\"\nforbid = [\"n3\"]",
    );
    site.hosts_on.clear();
    let set_version = |site: &mut ProbedSite, cluster_version| {
        let meta = Meta { cluster_version, ..rows::meta(&site.tables).unwrap() };
        site.tables.change(|tables| rows::put_meta(tables, &meta));
    };

    set_version(&mut site, VERSION_11 - 1);
    site.run(1);
    assert!(!site.has_probes());

    set_version(&mut site, VERSION_11);
    site.run(4);
    assert!(site.probed.iter().any(|(_, at)| *at == address(0, 2)));
    assert!(site.probed.iter().all(|(node, at)| *node != 3 && *at != address(0, 1)), "{:?}", site.probed);
}
