//! Read plans: what a full read learns so that the next reads of the device take one packet.
//!
//! A plan records which instances to request, how to do so in the fewest bytes, and what each value changes
//! in the reading, so a repeated read decodes only what may have changed. `learn` builds a plan, `template`
//! holds the parts that devices share, `delta` sorts the new values, `counter` computes counts from them,
//! and `lazy_answers` defers their decoding.
//!
//! Every read requests the *frequent* instances: counters, levels, status and one marker of identity. A
//! *thorough* read adds the *occasional* ones: names, capacities and the panel's text. Every sixth read is
//! thorough, and so is one that finds a risen level or a changed status. Every read watches the known rows of
//! prtAlertTable: their OIDs are in its GETBULK, and the successors must be the next rows. An empty table is
//! checked every third read.
//!
//! Invariant: a plan never guesses. A repeated read patches the last reading. What it cannot explain (another
//! serial number or, without one, another MAC address; another cartridge; a missing instance) causes a full
//! read.
//!
//! Invariant: a value that a device hid for a moment is missing once, not for a day. A plan serves no read if
//! its reading lacks something that the previous one had, or a total, a serial number or supplies. If further
//! full reads find no more, it serves one read, then two, then four, up to the usual 24. What a device had
//! before it went silent counts, too, because it may be read while it starts. A read on request is always a
//! full read.

pub(super) mod counter;
pub(super) mod delta;
pub(super) mod lazy_answers;
pub(super) mod learn;
pub(super) mod template;

use std::collections::BTreeSet;
use std::ops::{Deref, DerefMut, Range};
use std::sync::Arc;

use quire_proto::address::Mac;
use quire_proto::convert;
use quire_proto::oid::Oid;
use quire_proto::reading::{Facts, Reading, Supply, SupplyState};
use quire_proto::shared::Shared;
use quire_snmp::{MatchedVarBinds, PreparedRequest, SnmpRequest, ValueRef, VarBind};

use crate::mib::alert_table::PrtAlerts;
use crate::mib::multi_device::MultiDevice;
use crate::mib::{localization, oids, standard};
use crate::prefetch::ModelHints;
use crate::read::answers::SnmpAnswers;
use crate::read_plan::delta::{ReadDelta, hash_markers, is_replaced};
use crate::read_plan::learn::ReadPlanBuilder;
use crate::read_plan::template::{
    DerivedCell, FIXED_VALUES, FixedValues, LearntDevice, PANELS, PlanTemplate, SUBJECTS, TEMPLATES, intern,
    set_source,
};
use crate::script::{MatchSubject, ProfileSet};

/// Reads that a plan serves before the next full read, so that hourly reads see a new finisher within a day.
const MAX_USES: u8 = 24;
/// Every n-th planned read also requests the occasional instances.
const THOROUGH_EVERY: u8 = 6;
/// An empty alert table is checked every n-th read, and whenever the printer's status shows a problem. The
/// check adds about 40 bytes to the same packet.
const ALERT_CHECK_EVERY: u8 = 3;
/// The use count of a plan that was invalidated early.
const INVALIDATED: u8 = u8::MAX;
/// Maximum number of single instances in a GETBULK. Beyond it, the bytes saved do not justify avoiding exact
/// GETs.
const MAX_SINGLES: usize = 40;
/// Maximum number of instances that a plan takes over from profile scripts: two packets.
const MAX_SCRIPT_OIDS: usize = 64;
/// What was learnt of a device, so that the next read of it takes one packet. Cheap to clone; opaque. Behind one pointer,
/// because very many reads carry one about.
#[derive(Clone, Debug, Default)]
pub struct ReadPlan(Box<ReadPlanState>);

impl Deref for ReadPlan {
    type Target = ReadPlanState;

    fn deref(&self) -> &ReadPlanState {
        &self.0
    }
}

impl DerefMut for ReadPlan {
    fn deref_mut(&mut self) -> &mut ReadPlanState {
        &mut self.0
    }
}

/// The contents of a plan.
#[derive(Clone, Debug, Default)]
pub struct ReadPlanState {
    learnt: Option<Arc<LearntDevice>>,
    /// Those that were learnt, unless the plan is packed.
    facts: Option<Shared<Facts>>,
    /// As the last read found them, in the order of the supplies.
    levels: Box<[i64]>,
    /// hrPrinterStatus and hrPrinterDetectedErrorState of the last read, digested.
    state: u64,
    /// The panel's text and where it came from.
    display: Option<Arc<(String, String)>>,
    uses: u8,
    /// The number of reads that the plan serves, at most [`MAX_USES`].
    max_uses: u8,
    /// Instances that profiles found beside while the plan before this one served.
    found_before: u8,
    /// The rows of prtAlertTable, where it has any.
    alerts: Option<Arc<PrtAlerts>>,
    /// Set if the tables have rows of several printers.
    pub(super) multi_device: Option<Arc<MultiDevice>>,
    /// The additional instances that profile scripts requested.
    script_oids: Option<Arc<ScriptOids>>,
    /// The GETBULK of every read, without and with the alert check, if it differs from that of the device's
    /// kind.
    prepared_bulk: [Option<Arc<PreparedRequest>>; 2],
    /// The values from the probe, for the first read.
    probe_answers: Option<Box<SnmpAnswers>>,
    /// What first reads have learnt of each model, for the first read.
    pub(super) model_hints: Option<ModelHints>,
    /// How to read the JetDirect card, where the printer of this plan is behind a context of the card's.
    pub(super) card: Option<ReadPlan>,
    /// GETBULK brought nothing.
    pub(super) no_bulk: bool,
    /// GETBULK brought something else than was expected, or never an answer: exact GETs until the plan has expired.
    pub(super) exact: bool,
    pub(super) alert_policy: AlertPolicy,
    /// The device ignores requests for some objects. The plan's GETBULK might name one of them, so it is not used.
    pub(super) ignores_objects: bool,
    /// It did so under the plan before this one, too.
    ignored_before: bool,
}

/// Whether reads request prtAlertTable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum AlertPolicy {
    #[default]
    Read,
    /// The device did not answer a request for its alerts; they are skipped until the next full read.
    Skip,
    /// Earlier attempts ended in the alerts, so the next read does not request them, even if it is a full one.
    OmitOnce,
}

/// The instances that profile scripts request in addition to those of the reading.
#[derive(Clone, Debug, Default)]
struct ScriptOids {
    /// Requested by every read from now on.
    present: Vec<Oid>,
    /// What the device does not have.
    absent: BTreeSet<Oid>,
}

static NO_SCRIPT_OIDS: ScriptOids = ScriptOids { present: Vec::new(), absent: BTreeSet::new() };

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct PlannedOid {
    pub(super) oid: Oid,
    pub(super) role: OidRole,
}

impl PlannedOid {
    /// The supply whose level it asks for.
    fn level(&self) -> Option<u16> {
        match self.role {
            OidRole::Level(at) => Some(at),
            OidRole::Marker | OidRole::CounterPart | OidRole::PrinterStatus | OidRole::DeviceStatus => None,
            OidRole::Errors | OidRole::Display => None,
        }
    }
}

/// Supplies without the values that every read fetches, so that devices of one kind have equal lists. Whether
/// a supply had a level is kept, because that determines its source.
fn without_levels(mut supplies: Vec<Supply>, levels: &BTreeSet<u16>) -> Vec<Supply> {
    for (at, supply) in (0..).zip(&mut supplies) {
        if levels.contains(&at) {
            supply.level = supply.level.map(|_| 0);
            supply.percent = None;
        }
        supply.state = SupplyState::Unknown;
    }
    supplies
}

/// What a requested instance is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum OidRole {
    /// A change marker: another value means another device or another part.
    Marker,
    /// A part of a counter.
    CounterPart,
    /// The level of the supply at this position.
    Level(u16),
    PrinterStatus,
    DeviceStatus,
    Errors,
    /// A line of the panel, and its only one where a vendor has an object for it.
    Display,
}

/// The result of patching the last reading.
pub(super) enum PatchOutcome {
    /// The reading.
    Reading(Box<Reading>),
    /// The occasional instances must be requested now.
    NeedsThorough,
    /// The device no longer matches the plan.
    NeedsFullRead,
}

impl ReadPlan {
    /// A plan for the first read of a device that has just answered a probe, whose values need no second
    /// request.
    pub fn from_probe(varbinds: &[VarBind]) -> ReadPlan {
        let seen = Some(Box::new(SnmpAnswers::from_varbinds(varbinds)));
        ReadPlan(Box::new(ReadPlanState { probe_answers: seen, ..ReadPlanState::default() }))
    }

    /// If this node has learnt nothing about the device, uses the facts from its last read by any node.
    pub fn or_stored_facts(mut self, former: &Shared<Facts>) -> ReadPlan {
        if self.learnt.is_none() {
            self.facts = Some(former.clone());
        }
        self
    }

    /// The MAC address that identifies the device, if it has no serial number.
    pub(super) fn identifying_mac(&self) -> Option<Mac> {
        let facts = self.facts.clone().or_else(|| self.learnt.as_ref()?.facts())?;
        facts.mac.filter(|_| facts.serial.is_none())
    }

    pub(super) fn take_probe_answers(&mut self) -> SnmpAnswers {
        self.probe_answers.take().map(|seen| *seen).unwrap_or_default()
    }

    /// Frees what the next read can rebuild within a microsecond: very many plans wait for an hour each.
    pub fn compact(&mut self) {
        self.facts = None;
        self.card.iter_mut().for_each(ReadPlan::compact);
    }

    /// True if nothing was learnt, or the plan has served all its reads.
    pub(super) fn is_expired(&self) -> bool {
        self.learnt.is_none() || self.uses >= self.allowed_uses()
    }

    /// The number of reads that the plan serves: none if profile scripts find less than before, or if only one read
    /// has seen the device ignore an object.
    fn allowed_uses(&self) -> u8 {
        let finds_less = self.script_oids().present.len() < usize::from(self.found_before);
        if finds_less || self.ignores_objects && !self.ignored_before { 0 } else { self.max_uses }
    }

    /// Makes the next read a full read.
    pub fn invalidate(&mut self) {
        self.uses = INVALIDATED;
        self.card.iter_mut().for_each(ReadPlan::invalidate);
    }

    /// What is left of it where nobody answered: the next read is in full, and compares what it finds. A device that was off
    /// may be met while it starts.
    pub fn after_silence(mut self) -> ReadPlan {
        // Whoever lives there by then may have no other context, and may choke on GETBULK.
        if self.card.is_some() {
            return ReadPlan::default();
        }
        // The device may ignore a name in the plan's GETBULK, which it has never answered.
        self.exact |= self.uses == 0 && !self.is_expired();
        self.invalidate();
        self.no_bulk = true;
        self
    }

    /// Replaces `before` after a full read that gave `reading`. A device that is starting or busy may omit a
    /// counter for seconds, and a plan made then would omit it for a day. So a plan serves no read if it
    /// lacks something that was there before, or that nearly every printer has. Each further full read that
    /// finds no less doubles the allowed uses, so a device that really lacks the value costs little.
    pub(super) fn inherit_from(&mut self, before: &ReadPlan, reading: &Reading) {
        (self.alert_policy, self.ignored_before) = (before.alert_policy, before.ignores_objects);
        self.exact = before.exact && before.uses == INVALIDATED;
        self.found_before = u8::try_from(before.script_oids().present.len()).unwrap_or(u8::MAX);
        let facts = &reading.facts;
        let is_whole =
            reading.counters.total.is_some() && facts.serial.is_some() && !reading.supplies.is_empty();
        self.max_uses = match &before.learnt {
            None if is_whole => MAX_USES,
            None => 0,
            Some(learnt) if learnt.had_more_than(reading) => 0,
            // Somebody asked, perhaps a moment after the last read: that proves nothing.
            Some(_) if before.uses == INVALIDATED => before.allowed_uses(),
            Some(_) => (before.allowed_uses() * 2).clamp(1, MAX_USES),
        };
    }

    /// True when nothing was ever learnt of the device.
    pub(super) fn is_empty(&self) -> bool {
        self.learnt.is_none()
    }

    /// Discards what was learnt with other profiles than these, but keeps how to query the device.
    pub(super) fn check_profiles(&mut self, profiles: &ProfileSet) {
        if self.learnt.as_ref().is_some_and(|learnt| learnt.profiles != *profiles) {
            self.facts = self.learnt.take().and_then(|learnt| learnt.facts());
            self.script_oids = None;
            self.prepared_bulk = [None, None];
        }
    }

    fn script_oids(&self) -> &ScriptOids {
        self.script_oids.as_deref().unwrap_or(&NO_SCRIPT_OIDS)
    }

    /// Records the instances that profile scripts requested, and whether each existed. Every read requests
    /// the existing ones from now on. The others are not requested again until the plan expires.
    pub(crate) fn add_script_oids(&mut self, asked: impl IntoIterator<Item = (Oid, bool)>) {
        for (oid, there) in asked {
            let beside = self.script_oids();
            let (known, room) = match there {
                true => {
                    (self.frequent_oids().any(|known| *known == oid), beside.present.len() < MAX_SCRIPT_OIDS)
                }
                false => (beside.absent.contains(&oid), beside.absent.len() < MAX_SCRIPT_OIDS),
            };
            if known || !room {
                continue;
            }
            let beside = Arc::make_mut(self.script_oids.get_or_insert_default());
            if there {
                beside.present.push(oid);
                self.prepared_bulk = [None, None];
            } else {
                beside.absent.insert(oid);
            }
        }
    }

    /// What need not be asked for a profile, because it is not there.
    pub(crate) fn absent(&self) -> &BTreeSet<Oid> {
        &self.script_oids().absent
    }

    /// The instances of every read, in the order of [`ReadPlan::bulk_request`]: those of scripts precede the
    /// run.
    pub(super) fn frequent_oids(&self) -> impl Iterator<Item = &Oid> {
        let shape = self.learnt.as_ref().map(|learnt| &*learnt.template);
        let (singles, run) = shape.map_or((&[][..], &[][..]), |shape| {
            shape.asks[..shape.frequent].split_at(shape.frequent - shape.run)
        });
        singles
            .iter()
            .map(|ask| &ask.oid)
            .chain(&self.script_oids().present)
            .chain(run.iter().map(|ask| &ask.oid))
    }

    /// The instances that only thorough reads request.
    pub(super) fn occasional_oids(&self) -> Vec<Oid> {
        let asks = self.learnt.iter().flat_map(|learnt| &learnt.template.asks[learnt.template.frequent..]);
        asks.map(|ask| ask.oid.clone()).collect()
    }

    /// True where one GETBULK serves every read; else exact GETs do better.
    pub(super) fn has_bulk(&self) -> bool {
        let run = self.learnt.as_ref().map(|learnt| learnt.template.run);
        run.is_some_and(|run| run <= usize::from(u8::MAX))
            && !(self.exact || self.no_bulk || self.ignores_objects || self.singles() > MAX_SINGLES)
    }

    /// The encoded GETBULK of every read, with the OIDs that its response should hold.
    pub(super) fn prepared_request(&mut self) -> Option<Arc<PreparedRequest>> {
        if !self.has_bulk() {
            return None;
        }
        let at = usize::from(self.checks_alerts());
        let learnt = self.learnt.as_ref()?;
        let of_all = self.script_oids().present.is_empty() && (at == 0 || self.alerts.is_none());
        let known =
            if of_all { learnt.template.prepared_bulk[at].0.get() } else { self.prepared_bulk[at].as_ref() };
        if known.is_some() {
            return known.cloned();
        }
        let names = self.frequent_oids().cloned().map(Some).collect::<Vec<_>>();
        let (before, run) = names.split_at(self.singles());
        let any = std::iter::repeat_n(None, self.watched_count());
        let names = before.iter().cloned().chain(any).chain(run.iter().cloned());
        let made = Arc::new(PreparedRequest::new(&self.bulk_request()?, names));
        if of_all {
            return Some(learnt.template.prepared_bulk[at].0.get_or_init(|| made).clone());
        }
        self.prepared_bulk[at] = Some(made.clone());
        Some(made)
    }

    /// The `n`-th encoded GET of the occasional instances, with the OIDs that its response should hold.
    pub(super) fn occasional_request(&self, n: usize, width: usize) -> Option<Arc<PreparedRequest>> {
        self.learnt.as_ref()?.template.occasional_request(n, width)
    }

    /// One GETBULK for the frequent instances: the predecessors of the singles as non-repeaters, and one OID
    /// for all rows of the run. `None` if exact GETs do better.
    pub(super) fn bulk_request(&self) -> Option<SnmpRequest> {
        let shape = &self.learnt.as_ref()?.template;
        let singles = self.singles();
        if !self.has_bulk() {
            return None;
        }
        let (watched, mut often) = (self.watched_oids(), self.frequent_oids().map(oids::predecessor));
        Some(SnmpRequest::GetBulk {
            non_repeaters: u8::try_from(singles + watched.len()).ok()?,
            max_repetitions: u8::try_from(shape.run).ok()?,
            oids: often
                .by_ref()
                .take(singles)
                .collect::<Vec<_>>()
                .into_iter()
                .chain(watched)
                .chain(often.next())
                .collect(),
        })
    }

    /// How many of the instances of every read stand before the run.
    fn singles(&self) -> usize {
        let shape = self.learnt.as_ref().map_or(0, |learnt| learnt.template.frequent - learnt.template.run);
        shape + self.script_oids().present.len()
    }

    /// True if this read also checks prtAlertTable. Known rows are watched every time.
    pub(super) fn checks_alerts(&self) -> bool {
        !self.skips_alerts() && (self.alerts.is_some() || (self.uses + 1).is_multiple_of(ALERT_CHECK_EVERY))
    }

    /// The names in the GETBULK of every read whose successors show whether there are other alerts than before.
    fn watched_oids(&self) -> Vec<Oid> {
        self.known_alerts().watch_oids().take(self.watched_count()).collect()
    }

    fn watched_count(&self) -> usize {
        let count = if self.checks_alerts() { self.known_alerts().watch_count() } else { 0 };
        if self.singles() + count > MAX_SINGLES { 0 } else { count }
    }

    pub(super) fn known_alerts(&self) -> &PrtAlerts {
        self.alerts.as_deref().unwrap_or(PrtAlerts::empty())
    }

    /// The positions in a response of the successors of the watched OIDs.
    pub(super) fn watched_positions(&self) -> Range<usize> {
        self.singles()..self.singles() + self.watched_count()
    }

    /// Takes the successors of what is watched out of an answer; tells whether the alerts are those that are known, and
    /// `None` where nothing was watched.
    pub(super) fn take_watched(&self, varbinds: &mut Vec<VarBind>) -> Option<bool> {
        let places = self.watched_positions();
        if places.is_empty() || varbinds.len() < places.end {
            return None;
        }
        let came: Vec<VarBind> = varbinds.drain(places).collect();
        Some(self.known_alerts().is_unchanged(&came))
    }

    /// Like `take_watched`, for a response that holds exactly the expected OIDs.
    pub(super) fn check_watched(&self, answer: &MatchedVarBinds) -> Option<bool> {
        let places = self.watched_positions();
        (!places.is_empty()).then(|| self.known_alerts().is_unchanged(&answer.decode_range(places)))
    }

    /// Takes what prtAlertTable says now.
    pub(super) fn learn_alerts(&mut self, answers: &SnmpAnswers, supplies: &[Supply]) {
        let own = self.multi_device.as_ref().map(|several| several.primary);
        let alerts = PrtAlerts::from_answers(answers, supplies, own);
        self.alerts = (!alerts.is_empty()).then(|| Arc::new(alerts));
        self.prepared_bulk[1] = None;
    }

    pub(super) fn skips_alerts(&self) -> bool {
        self.alert_policy == AlertPolicy::Skip
    }

    /// Adds the conditions that the alerts say to a reading.
    pub(super) fn add_alert_conditions(&self, reading: &mut Reading) {
        if let Some(alerts) = self.alerts.as_ref().filter(|_| !self.skips_alerts()) {
            alerts.add_to(reading);
        }
    }

    pub(super) fn subject(&self) -> Arc<MatchSubject> {
        self.learnt.as_ref().map(|learnt| learnt.subject.clone()).unwrap_or_default()
    }

    /// What the values of this read make of the last reading; `thorough`: all were asked for.
    pub(super) fn patch(&mut self, values: &SnmpAnswers, thorough: bool) -> PatchOutcome {
        let Some(learnt) = &self.learnt else { return PatchOutcome::NeedsFullRead };
        let asks = &learnt.template.asks
            [..if thorough { learnt.template.asks.len() } else { learnt.template.frequent }];
        let found = asks.iter().map(|ask| values.get(&ask.oid));
        match found.collect::<Option<Vec<ValueRef<'_>>>>() {
            Some(found) => self.patch_with(&found, thorough),
            None => PatchOutcome::NeedsFullRead,
        }
    }

    /// The same of answers that are as expected: to the question of every read, and to those of the rest, if they were asked.
    pub(super) fn patch_expected(
        &mut self,
        often: &MatchedVarBinds,
        rest: &[MatchedVarBinds],
    ) -> PatchOutcome {
        let Some(learnt) = &self.learnt else { return PatchOutcome::NeedsFullRead };
        // What profiles ask and the alerts stand between the singles and the run.
        let own = learnt.template.frequent - learnt.template.run;
        let between = own..self.watched_positions().end;
        let thorough = !rest.is_empty();
        let asked = if thorough { learnt.template.asks.len() } else { learnt.template.frequent };
        let mut found = Vec::with_capacity(asked);
        found
            .extend(often.values().enumerate().filter(|(at, _)| !between.contains(at)).map(|(_, seen)| seen));
        found.extend(rest.iter().flat_map(MatchedVarBinds::values));
        if found.len() != asked {
            return PatchOutcome::NeedsFullRead;
        }
        self.patch_with(&found, thorough)
    }

    fn patch_with(&mut self, found: &[ValueRef<'_>], thorough: bool) -> PatchOutcome {
        let Some(learnt) = self.learnt.clone() else { return PatchOutcome::NeedsFullRead };
        let shape = &*learnt.template;
        let marks = if thorough { learnt.thorough_hash } else { learnt.frequent_hash };
        if hash_markers(&shape.asks, found) != marks {
            return PatchOutcome::NeedsFullRead;
        }
        let next = ReadDelta::from_values(&shape.asks, found);
        let old_and_new = self.levels.iter().zip(&next.levels);
        let replaced =
            old_and_new.zip(shape.capacities()).any(|((old, new), max)| is_replaced(*old, *new, max));
        if !thorough
            && (replaced || next.state != self.state || (self.uses + 1).is_multiple_of(THOROUGH_EVERY))
        {
            return PatchOutcome::NeedsThorough;
        }
        let status = standard::status(next.printer, next.device);
        if thorough
            && status != standard::status(next.printer, None)
            && !shape.is_frequent(OidRole::DeviceStatus)
        {
            // From now on hrDeviceStatus is asked for every time.
            return PatchOutcome::NeedsFullRead;
        }
        if next.panel_needs_charset() && !learnt.fixed.knows_charset {
            return PatchOutcome::NeedsFullRead;
        }
        if thorough {
            self.display = learnt.display(&next).map(|panel| intern(&PANELS, Arc::new(panel)));
        }
        let Some(facts) = self.facts.take().or_else(|| learnt.facts()) else {
            return PatchOutcome::NeedsFullRead;
        };
        self.facts = Some(facts.clone());
        let Some(reading) = learnt.reading(facts, found, &next, self.display.as_deref()) else {
            return PatchOutcome::NeedsFullRead;
        };
        match self.levels.len() == next.levels.len() {
            true => self.levels.copy_from_slice(&next.levels),
            false => self.levels = next.levels.into(),
        }
        self.state = next.state;
        self.uses = self.uses.saturating_add(1);
        PatchOutcome::Reading(Box::new(reading))
    }

    /// Learns from a reading that is complete.
    pub(super) fn learn(answers: &SnmpAnswers, reading: &Reading, subject: Arc<MatchSubject>) -> ReadPlan {
        let mut draft = ReadPlanBuilder::new(answers, reading);
        draft.add_counters();
        draft.add_outranked();
        draft.add_levels();
        draft.add_status();
        draft.add_display();
        draft.add_markers();
        let (order, often, run) = draft.order();
        if often == 0 {
            return ReadPlan::default();
        }
        let (sums, others) = (draft.sums(&order), draft.outranked(&order));
        let found: Vec<ValueRef<'_>> = order.iter().map(|(place, _)| answers.value_at(*place)).collect();
        let asks: Vec<PlannedOid> = order.into_iter().map(|(_, ask)| ask).collect();
        let delta = ReadDelta::from_values(&asks, &found);
        let charset = localization::console_charset(answers);
        let knows_charset = charset.is_some() || delta.panel_needs_charset();
        let ReadDelta { levels, state, errors, .. } = delta;
        let mut sources = reading.sources.clone();
        // Rows of alerts, which come and go, are added to it every time.
        set_source(&mut sources, "conditions", errors.map(|(oid, _)| oid.to_string()).as_ref());
        let (often_marks, all_marks) = (hash_markers(&asks, &found[..often]), hash_markers(&asks, &found));
        let asks_of_levels: BTreeSet<u16> = asks.iter().filter_map(PlannedOid::level).collect();
        let shape = PlanTemplate {
            asks,
            frequent: often,
            run,
            sums,
            others,
            supplies: without_levels(reading.supplies.clone(), &asks_of_levels),
            sources,
            prepared_bulk: Default::default(),
            prepared_gets: DerivedCell::default(),
        };
        let panel = reading.display.clone().zip(reading.sources.get("display").cloned());
        let frame = FixedValues::of(reading, &shape, charset, knows_charset);
        let learnt = LearntDevice {
            template: intern(&TEMPLATES, Arc::new(shape)),
            fixed: intern(&FIXED_VALUES, Arc::new(frame)),
            facts: convert::encode_facts(&reading.facts).into(),
            subject: intern(&SUBJECTS, subject),
            profiles: answers.profiles().clone(),
            frequent_hash: often_marks,
            thorough_hash: all_marks,
        };
        let known = ReadPlanState {
            learnt: Some(Arc::new(learnt)),
            facts: Some(reading.facts.clone()),
            levels: levels.into(),
            state,
            display: panel.map(|panel| intern(&PANELS, Arc::new(panel))),
            ..ReadPlanState::default()
        };
        let mut plan = ReadPlan(Box::new(known));
        plan.learn_alerts(answers, &reading.supplies);
        plan
    }
}

#[cfg(test)]
mod tests;
