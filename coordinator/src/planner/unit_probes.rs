//! Fail-over of a unit whose devices stop answering its owner, as behind a new firewall rule.
//!
//! The nodes exchange probe results through the unit's row:
//!
//! 1. All known devices have missed a read. The owner reports `Silent`.
//! 2. The other nodes that could own the unit probe a few of them in each read cycle. One that gets an answer
//!    reports `Answered`, with the address.
//! 3. The owner probes that address. Without an answer it reports `Blocked`, and the planner moves the unit.
//!
//! Invariant: a unit moves only if a device answered another node, and after that did not answer the owner. So
//! printers that are switched off, or on again, move nothing. The log orders these steps; no clock is involved.
//!
//! A blocked node probes hourly until it gets an answer, which delays the unit's return. Meanwhile it probes the other
//! units too, and ranks last for those that have not answered it: the firewall may cover them as well.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use ipnet::IpNet;
use quire_proto::id::{ANY_ZONE, Millis, NodeId};
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::unit_probe::State;
use quire_proto::store::{DeviceRow, Member, ProbeChange, ReportProbes, UnitProbe, UnitRow};

use super::view::placements;
use super::{NodeView, PlanView, UnitSpec, is_found_by_cross_sweep, known_devices, rank};
use crate::network::topology::FIREWALL_PROBE_INTERVAL_MS;
use crate::settings::Settings;
use crate::store::outcome::refuse;
use crate::store::rows;
use crate::store::tables::{Overlay, Table, TableError, TableRead, TableReadExt as _};
use crate::version::VERSION_11;

/// A probe goes to this many of the most recently read devices, and to as many of the others in rotation.
const DEVICES_PER_PROBE: usize = 2;
/// The most units in one round, which becomes one log entry. The others follow in the next round.
const MAX_UNITS_PER_ROUND: usize = 256;

/// Time between two rounds. A round reads all units, and a fail-over takes three rounds.
pub fn round_interval_ms(read_every_ms: u64) -> u64 {
    (read_every_ms / 10).clamp(2_000, 60_000)
}

/// Whether a unit's devices answer a node, according to the probes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum UnitAccess {
    /// A device answered the node.
    Answered,
    /// No device has answered the node yet, and a firewall blocks this node from another unit, or another node from
    /// this unit.
    Untried,
    /// The devices answer another node, but not this one.
    Blocked,
}

/// The probe results that matter to the plan, by zone and prefix. Empty while no node is blocked.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UnitAccessMap(BTreeMap<String, BTreeMap<IpNet, BTreeMap<NodeId, UnitAccess>>>);

impl UnitAccessMap {
    pub(super) fn of(units: &[UnitRow], members: &[Member]) -> UnitAccessMap {
        let mut map = UnitAccessMap::default();
        let blocked = blocked_nodes(units, members);
        if blocked.is_empty() {
            return map;
        }

        for unit in units.iter().filter(|unit| unit.devices > 0) {
            let Ok(prefix) = unit.prefix.parse() else { continue };
            let access = |member: &Member| match state_of(unit, member.id) {
                State::Blocked => Some(UnitAccess::Blocked),
                State::Answered => Some(UnitAccess::Answered),
                _ if member.id != unit.node && is_in_doubt(unit, member.id, &blocked) => {
                    Some(UnitAccess::Untried)
                }
                State::Silent | State::None => None,
            };

            let nodes = members.iter().filter_map(|member| Some((NodeId(member.id), access(member)?)));
            map.0.entry(unit.zone.clone()).or_default().insert(prefix, nodes.collect());
        }
        map
    }

    pub(super) fn get(&self, spec: &UnitSpec) -> Option<&BTreeMap<NodeId, UnitAccess>> {
        self.0.get(&spec.zone)?.get(&spec.prefix)
    }
}

fn probe_of(unit: &UnitRow, node: u64) -> Option<&UnitProbe> {
    unit.probes.iter().find(|probe| probe.node == node)
}

fn state_of(unit: &UnitRow, node: u64) -> State {
    probe_of(unit, node).map_or(State::None, UnitProbe::state)
}

/// Whether the owner's probe was answered. If so, the misses of the unit's devices may stem from a former owner.
pub(crate) fn answers_owner(unit: &UnitRow) -> bool {
    state_of(unit, unit.node) == State::Answered
}

/// The members that are blocked from some unit.
fn blocked_nodes(units: &[UnitRow], members: &[Member]) -> BTreeSet<u64> {
    let blocked = units.iter().flat_map(|unit| &unit.probes).filter(|probe| probe.state() == State::Blocked);
    blocked.map(|probe| probe.node).filter(|node| members.iter().any(|member| member.id == *node)).collect()
}

/// Whether a node should get an answer from a unit before it is given the unit.
fn is_in_doubt(unit: &UnitRow, node: u64, blocked: &BTreeSet<u64>) -> bool {
    blocked.contains(&node) || blocked.iter().any(|other| state_of(unit, *other) == State::Blocked)
}

/// Stores a node's probe results. Only a unit's owner can report `Silent` or `Blocked`.
pub(crate) fn apply(tables: &mut Overlay<'_>, report: &ReportProbes) -> Result<Answer, TableError> {
    let members: BTreeSet<u64> = rows::members(tables)?.iter().map(|member| member.id).collect();
    if !members.contains(&report.node) {
        return Ok(refuse(format!("node {} is not a member", report.node)));
    }

    for change in &report.changes {
        let Some(mut unit) = tables.row::<UnitRow>(Table::Units, change.unit.as_bytes())? else { continue };
        let state = change.state();
        let previous_state = state_of(&unit, report.node);
        if matches!(state, State::Silent | State::Blocked) && unit.node != report.node {
            continue;
        }

        if state == State::Silent && previous_state != State::Silent {
            // Earlier answers say nothing about this silence.
            unit.probes.iter_mut().for_each(|probe| probe.address.clear());
        }

        unit.probes.retain(|probe| probe.node != report.node && members.contains(&probe.node));
        if state != State::None {
            unit.probes.push(UnitProbe {
                node: report.node,
                state: state.into(),
                address: change.address.clone(),
            });
        }
        tables.put(Table::Units, change.unit.as_bytes(), &unit);
    }

    Ok(Answer::Done(true))
}

/// The probes that a node sends now, and the state changes that it reports without probing.
#[derive(Clone, Debug, Default)]
pub struct ProbeRound {
    changes: Vec<ProbeChange>,
    probes: Vec<PlannedProbe>,
}

#[derive(Clone, Debug)]
struct PlannedProbe {
    unit: String,
    targets: Vec<SocketAddr>,
    /// What to report if no target answers.
    state_if_unanswered: Option<State>,
    /// The unit's row already has an answer to this node, so another one need not be reported.
    has_answer: bool,
}

impl ProbeRound {
    /// The addresses to probe.
    pub fn targets(&self) -> BTreeSet<SocketAddr> {
        self.probes.iter().flat_map(|probe| &probe.targets).copied().collect()
    }

    /// The command that reports this round, if it changes anything.
    pub fn finish(self, me: NodeId, answered: &BTreeSet<SocketAddr>) -> Option<ReportProbes> {
        let results = self.probes.into_iter().filter_map(|probe| {
            let (state, address) = match probe.targets.iter().find(|at| answered.contains(at)) {
                Some(_) if probe.has_answer => return None,
                Some(at) => (State::Answered, at.to_string()),
                None => (probe.state_if_unanswered?, String::new()),
            };
            Some(ProbeChange { unit: probe.unit, state: state.into(), address })
        });

        let changes: Vec<ProbeChange> = self.changes.into_iter().chain(results).collect();
        (!changes.is_empty()).then_some(ReportProbes { node: me.0, changes })
    }
}

/// What a node does about one unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ProbeDuty {
    /// Report this state without probing.
    Report(State),
    /// Probe once in a read cycle, and report this state if no device answers.
    EachCycle(Option<State>),
    /// Probe once an hour, and report only an answer.
    Hourly,
    /// Probe the devices that answered other nodes.
    Confirm,
}

#[derive(Clone, Copy, Debug)]
struct LastProbe {
    at: Millis,
    was_hourly: bool,
    /// The number of probes so far, which rotates the targets.
    count: usize,
}

/// One node's timers for the units that it probes.
#[derive(Clone, Debug, Default)]
pub struct UnitProber {
    last: BTreeMap<String, LastProbe>,
}

/// The inputs of one round.
pub struct ProbeContext<'a, T> {
    /// This node's tables.
    pub tables: &'a T,
    /// The settings in force.
    pub settings: &'a Settings,
    /// This node.
    pub me: NodeId,
    pub wall_now: Millis,
    /// Whether a device is read by SNMP. Other devices say nothing about SNMP access.
    pub uses_snmp: fn(&DeviceRow) -> bool,
}

impl UnitProber {
    /// Plans the round at the monotonic time `now`.
    pub fn next_round(
        &mut self,
        context: &ProbeContext<'_, impl TableRead>,
        now: Millis,
    ) -> Result<ProbeRound, TableError> {
        let mut round = ProbeRound::default();
        let members = rows::members(context.tables)?;
        let is_active = rows::meta(context.tables)?.cluster_version >= VERSION_11
            && context.settings.metering.hours.contains(context.wall_now);
        if !is_active || members.len() <= 1 {
            return Ok(round);
        }

        let Some(member) = members.iter().find(|member| member.id == context.me.0) else { return Ok(round) };
        let me = NodeView::of(member, true, Millis(0));
        if !me.is_eligible() {
            return Ok(round);
        }

        let units = units_with_devices_or_probes(context.tables)?;
        let blocked = blocked_nodes(&units, &members);
        let last_probes = std::mem::take(&mut self.last);
        let mut plan_view = None;

        for unit in &units {
            let is_owner = unit.node == me.id.0;
            let duty = if is_owner {
                owner_duty(state_of(unit, me.id.0), context.is_silent(&me, unit)?)
            } else {
                non_owner_duty(unit, me.id.0, &blocked)
            };
            let Some(mut duty) = duty else { continue };
            if !is_owner && !context.could_own(&me, unit, &members, &mut plan_view)? {
                duty = ProbeDuty::Report(State::None);
            }

            let mut last = last_probes.get(&unit.unit).copied();
            let is_due = is_due(duty, last, context.cycle_ms(&me, unit, &members), now);
            let has_room = round.changes.len() + round.probes.len() < MAX_UNITS_PER_ROUND;
            if is_due && has_room {
                let count = last.map_or(0, |last| last.count);
                if context.plan_duty(&mut round, &me, unit, duty, count)? {
                    last =
                        Some(LastProbe { at: now, was_hourly: duty == ProbeDuty::Hourly, count: count + 1 });
                }
            }

            if let Some(last) = last {
                self.last.insert(unit.unit.clone(), last);
            }
        }
        Ok(round)
    }
}

fn units_with_devices_or_probes(tables: &impl TableRead) -> Result<Vec<UnitRow>, TableError> {
    let mut units = Vec::new();
    tables.each(Table::Units, &[], |_, unit: UnitRow| {
        if unit.devices > 0 || !unit.probes.is_empty() {
            units.push(unit);
        }
        true
    })?;
    Ok(units)
}

fn owner_duty(own_state: State, is_silent: bool) -> Option<ProbeDuty> {
    match (own_state, is_silent) {
        (State::Blocked, _) => Some(ProbeDuty::EachCycle(None)),
        (State::None, false) => None,
        (State::Silent | State::Answered, false) => Some(ProbeDuty::Report(State::None)),
        (State::None, true) => Some(ProbeDuty::Report(State::Silent)),
        (State::Silent, true) => Some(ProbeDuty::Confirm),
        // The owner has yet to read the devices again, or its reads fail for another reason, such as a changed
        // password.
        (State::Answered, true) => Some(ProbeDuty::EachCycle(Some(State::Silent))),
    }
}

fn non_owner_duty(unit: &UnitRow, me: u64, blocked: &BTreeSet<u64>) -> Option<ProbeDuty> {
    let is_owner_silent = matches!(state_of(unit, unit.node), State::Silent | State::Blocked);
    match state_of(unit, me) {
        State::Silent => Some(ProbeDuty::Report(State::None)),
        _ if is_owner_silent => Some(ProbeDuty::EachCycle(None)),
        State::None | State::Blocked => is_in_doubt(unit, me, blocked).then_some(ProbeDuty::Hourly),
        State::Answered => (!is_in_doubt(unit, me, blocked)).then_some(ProbeDuty::Report(State::None)),
    }
}

fn is_due(duty: ProbeDuty, last: Option<LastProbe>, cycle_ms: u64, now: Millis) -> bool {
    last.is_none_or(|last| match duty {
        ProbeDuty::Report(_) | ProbeDuty::Confirm => true,
        ProbeDuty::EachCycle(_) => last.was_hourly || last.at.has_lasted(cycle_ms, now),
        ProbeDuty::Hourly => last.at.has_lasted(FIREWALL_PROBE_INTERVAL_MS.max(cycle_ms), now),
    })
}

impl<T: TableRead> ProbeContext<'_, T> {
    /// The time between one node's probes of a unit. After their first probes, all non-owners together send about two
    /// per read cycle.
    fn cycle_ms(&self, me: &NodeView, unit: &UnitRow, members: &[Member]) -> u64 {
        let nodes = members
            .iter()
            .filter(|member| !member.witness && (unit.zone == ANY_ZONE || member.zone == me.zone));
        let cycles = if unit.node == me.id.0 { 1 } else { (nodes.count() as u64 / 2).max(1) };
        self.settings.metering.every_ms.saturating_mul(cycles)
    }

    /// Whether zones, placements and routes allow this node to own the unit. `plan_view` is a cache that the first
    /// call fills.
    fn could_own(
        &self,
        me: &NodeView,
        unit: &UnitRow,
        members: &[Member],
        plan_view: &mut Option<PlanView>,
    ) -> Result<bool, TableError> {
        let Ok(prefix) = unit.prefix.parse() else { return Ok(false) };
        let Ok(segment) = unit.segment.parse() else { return Ok(false) };

        if plan_view.is_none() {
            let (reach, links) = rows::reach_map(self.tables)?;
            let placements = placements(self.settings, members);
            *plan_view =
                Some(PlanView { reach, links, placements, now: self.wall_now, ..PlanView::default() });
        }

        let spec = UnitSpec { zone: unit.zone.clone(), prefix, segment };
        Ok(plan_view.as_ref().is_some_and(|view| rank(view, me, &spec).is_some()))
    }

    /// Visits the unit's known SNMP devices. `visit` returns false to stop.
    fn each_device(
        &self,
        me: &NodeView,
        unit: &UnitRow,
        mut visit: impl FnMut(SocketAddr, DeviceRow) -> bool,
    ) -> Result<(), TableError> {
        let Ok(prefix) = unit.prefix.parse() else { return Ok(()) };
        known_devices(self.tables, &me.zone, prefix, &self.settings.discovery, |at, row| {
            !(self.uses_snmp)(&row) || visit(at, row)
        })
    }

    /// Whether the unit has known devices, and none answers its owner.
    fn is_silent(&self, me: &NodeView, unit: &UnitRow) -> Result<bool, TableError> {
        let mut has_devices = false;
        let mut all_missed = true;
        self.each_device(me, unit, |_, device| {
            has_devices = true;
            // The owner reports no miss of a device that only a cross-sweep has found.
            all_missed &= device.misses > 0 || is_found_by_cross_sweep(unit, &device, self.wall_now);
            all_missed
        })?;
        Ok(has_devices && all_missed)
    }

    /// Adds a duty to the round, and returns whether that added a probe. `count` is the number of earlier probes of
    /// the unit.
    fn plan_duty(
        &self,
        round: &mut ProbeRound,
        me: &NodeView,
        unit: &UnitRow,
        duty: ProbeDuty,
        count: usize,
    ) -> Result<bool, TableError> {
        let mut report = |state: State| {
            if state != state_of(unit, me.id.0) {
                let change =
                    ProbeChange { unit: unit.unit.clone(), state: state.into(), address: String::new() };
                round.changes.push(change);
            }
            Ok(false)
        };
        let state_if_unanswered = match duty {
            ProbeDuty::Report(state) => return report(state),
            ProbeDuty::Confirm if unit.probes.iter().all(|probe| probe.address.is_empty()) => {
                return Ok(false);
            }
            ProbeDuty::Confirm => Some(State::Blocked),
            ProbeDuty::EachCycle(state_if_unanswered) => state_if_unanswered,
            ProbeDuty::Hourly => None,
        };

        let known = self.addresses_by_last_read(me, unit)?;
        if known.is_empty() {
            return report(State::None);
        }

        // An address may have been excluded since it answered.
        let answered_address =
            |probe: &UnitProbe| probe.address.parse::<SocketAddr>().ok().filter(|at| known.contains(at));
        let own_answer = probe_of(unit, me.id.0).and_then(answered_address);
        let targets: Vec<SocketAddr> = match duty {
            ProbeDuty::Confirm => unit.probes.iter().filter_map(answered_address).collect(),
            // This node has reported its answer, so it is the owner's turn.
            _ if own_answer.is_some() && unit.node != me.id.0 => Vec::new(),
            _ => own_answer.into_iter().chain(sample(&known, count)).collect(),
        };
        if targets.is_empty() {
            return Ok(false);
        }

        round.probes.push(PlannedProbe {
            unit: unit.unit.clone(),
            targets,
            state_if_unanswered,
            has_answer: own_answer.is_some(),
        });
        Ok(true)
    }

    /// The addresses of the unit's known devices, the most recently read first.
    fn addresses_by_last_read(&self, me: &NodeView, unit: &UnitRow) -> Result<Vec<SocketAddr>, TableError> {
        let mut devices = BTreeSet::new();
        self.each_device(me, unit, |address, row| {
            devices.insert((Reverse(row.metered_at_ms), address));
            true
        })?;
        Ok(devices.into_iter().map(|(_, address)| address).collect())
    }
}

/// The first few devices, and a few of the rest that rotate with `count`.
fn sample(known: &[SocketAddr], count: usize) -> impl Iterator<Item = SocketAddr> {
    let (first, rest) = known.split_at(known.len().min(DEVICES_PER_PROBE));
    let skipped = (count * DEVICES_PER_PROBE).checked_rem(rest.len()).unwrap_or(0);
    let rotating = rest.iter().cycle().skip(skipped).take(DEVICES_PER_PROBE.min(rest.len()));
    first.iter().chain(rotating).copied()
}

#[cfg(test)]
mod tests;
