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
//! Among the frequent instances, the *run* is the longest series of consecutive rows of one column, which one
//! GETBULK repeater fetches. The others are *singles*, and are requested as non-repeaters.
//!
//! Invariant: a plan never guesses. A repeated read patches the last reading. What it cannot explain (another
//! serial number or, without one, another MAC address; another cartridge; a missing instance) causes a full
//! read.
//!
//! Invariant: a value that a device omitted for a moment is missing once, not for a day. A plan serves no read if its
//! reading lacks something that the previous one had, or a total, a serial number or supplies. If further full reads
//! find no more, it serves one read, then two, then four, up to the usual 24. What a device had before it stopped
//! answering counts too, because it may be read while it starts up. A read on request is always a full read.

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
use crate::mib::{localization, oids, standard, supply};
use crate::prefetch::ModelHints;
use crate::read::answers::SnmpAnswers;
use crate::read_plan::delta::{ReadDelta, hash_markers, is_replaced};
use crate::read_plan::learn::{ReadPlanBuilder, RequestOrder};
use crate::read_plan::template::{
    DerivedCell, FIXED_VALUES, FixedValues, LearntDevice, PANELS, PanelText, PlanTemplate, SUBJECTS,
    TEMPLATES, intern, set_source,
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

/// What was learnt about a device, so that its next read takes one packet. Opaque and cheap to clone. Boxed, because
/// very many reads hold one.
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
    /// The decoded facts of `learnt`. `None` after [`ReadPlan::compact`].
    facts: Option<Shared<Facts>>,
    /// The raw levels of the last read, in the order of the supplies.
    levels: Box<[i64]>,
    /// A hash of hrPrinterStatus and hrPrinterDetectedErrorState in the last read.
    state: u64,
    display: Option<Arc<PanelText>>,
    uses: u8,
    /// The number of reads that the plan serves, at most [`MAX_USES`].
    max_uses: u8,
    /// The number of existing instances that profile scripts had requested under the previous plan.
    script_oids_before: u8,
    /// The rows of prtAlertTable, if it has any.
    alerts: Option<Arc<PrtAlerts>>,
    /// Set if the tables have rows of several printers.
    pub(super) multi_device: Option<Arc<MultiDevice>>,
    /// The additional instances that profile scripts requested.
    script_oids: Option<Arc<ScriptOids>>,
    /// The GETBULK of every read, without and with the alert check, if it differs from the template's.
    prepared_bulk: [Option<Arc<PreparedRequest>>; 2],
    /// The values from the probe, for the first read.
    probe_answers: Option<Box<SnmpAnswers>>,
    /// What first reads have learnt of each model, for the first read.
    pub(super) model_hints: Option<ModelHints>,
    /// The plan for the JetDirect card, if this plan's printer is in a separate SNMP context of that card.
    pub(super) card: Option<ReadPlan>,
    /// GETBULK returned nothing.
    pub(super) no_bulk: bool,
    /// GETBULK returned unexpected OIDs, or was never answered. Exact GETs are used until the plan expires.
    pub(super) uses_exact_gets: bool,
    pub(super) alert_policy: AlertPolicy,
    /// The device ignores requests for some objects. The plan's GETBULK might name one of them, so it is not used.
    pub(super) ignores_objects: bool,
    /// The device also ignored objects under the previous plan.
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
    /// The device does not have these.
    absent: BTreeSet<Oid>,
}

static NO_SCRIPT_OIDS: ScriptOids = ScriptOids { present: Vec::new(), absent: BTreeSet::new() };

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct PlannedOid {
    pub(super) oid: Oid,
    pub(super) role: OidRole,
}

impl PlannedOid {
    /// The position of the supply whose level this is.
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
    /// A change marker: a different value means a different device or part.
    Marker,
    /// A part of a counter.
    CounterPart,
    /// The level of the supply at this position.
    Level(u16),
    PrinterStatus,
    DeviceStatus,
    Errors,
    /// A line of the panel, or its whole text if that comes from a vendor's object.
    Display,
}

/// The result of patching the last reading.
pub(super) enum PatchOutcome {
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
        let probe_answers = Some(Box::new(SnmpAnswers::from_varbinds(varbinds)));
        ReadPlan(Box::new(ReadPlanState { probe_answers, ..ReadPlanState::default() }))
    }

    /// If this node has learnt nothing about the device, uses the facts from its last read by any node.
    pub fn or_stored_facts(mut self, stored: &Shared<Facts>) -> ReadPlan {
        if self.learnt.is_none() {
            self.facts = Some(stored.clone());
        }
        self
    }

    /// The MAC address that identifies the device, if it has no serial number.
    pub(super) fn identifying_mac(&self) -> Option<Mac> {
        let facts = self.facts.clone().or_else(|| self.learnt.as_ref()?.facts())?;
        facts.mac.filter(|_| facts.serial.is_none())
    }

    pub(super) fn take_probe_answers(&mut self) -> SnmpAnswers {
        self.probe_answers.take().map(|answers| *answers).unwrap_or_default()
    }

    /// Frees what the next read can rebuild within a microsecond, because very many plans wait for an hour each.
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
        let finds_less = self.script_oids().present.len() < usize::from(self.script_oids_before);
        if finds_less || self.ignores_objects && !self.ignored_before { 0 } else { self.max_uses }
    }

    /// Makes the next read a full read.
    pub fn invalidate(&mut self) {
        self.uses = INVALIDATED;
        self.card.iter_mut().for_each(ReadPlan::invalidate);
    }

    /// The plan to keep after the device did not answer. The next read is a full one, and compares what it finds with
    /// this plan, because a device that was off may be read while it starts up.
    pub fn after_silence(mut self) -> ReadPlan {
        // The device at this address by then may have no other context, and may fail on GETBULK.
        if self.card.is_some() {
            return ReadPlan::default();
        }

        // The device has never answered the plan's GETBULK, so it may ignore one of its OIDs.
        self.uses_exact_gets |= self.uses == 0 && !self.is_expired();
        self.invalidate();
        self.no_bulk = true;
        self
    }

    /// Replaces `before` after a full read that gave `reading`. A device that is starting or busy may omit a
    /// counter for seconds, and a plan made then would omit it for a day. So a plan serves no read if it
    /// lacks something that was there before, or that nearly every printer has. Each further full read that
    /// finds no less doubles the allowed uses, so a device that really lacks the value costs little.
    pub(super) fn inherit_from(&mut self, before: &ReadPlan, reading: &Reading) {
        self.alert_policy = before.alert_policy;
        self.ignored_before = before.ignores_objects;
        self.uses_exact_gets = before.uses_exact_gets && before.uses == INVALIDATED;
        self.script_oids_before = u8::try_from(before.script_oids().present.len()).unwrap_or(u8::MAX);

        let facts = &reading.facts;
        let has_usual_values =
            reading.counters.total.is_some() && facts.serial.is_some() && !reading.supplies.is_empty();
        self.max_uses = match &before.learnt {
            None if has_usual_values => MAX_USES,
            None => 0,
            Some(learnt) if learnt.had_more_than(reading) => 0,
            // This read was forced, perhaps a moment after the last one, so it proves nothing.
            Some(_) if before.uses == INVALIDATED => before.allowed_uses(),
            Some(_) => (before.allowed_uses() * 2).clamp(1, MAX_USES),
        };
    }

    /// True if nothing has been learnt about the device.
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
    pub(crate) fn add_script_oids(&mut self, requested: impl IntoIterator<Item = (Oid, bool)>) {
        for (oid, exists) in requested {
            if exists {
                self.add_present_script_oid(oid);
            } else {
                self.add_absent_script_oid(oid);
            }
        }
    }

    fn add_present_script_oid(&mut self, oid: Oid) {
        if self.frequent_oids().any(|known| *known == oid)
            || self.script_oids().present.len() >= MAX_SCRIPT_OIDS
        {
            return;
        }

        Arc::make_mut(self.script_oids.get_or_insert_default()).present.push(oid);
        self.prepared_bulk = [None, None];
    }

    fn add_absent_script_oid(&mut self, oid: Oid) {
        if self.absent().contains(&oid) || self.absent().len() >= MAX_SCRIPT_OIDS {
            return;
        }

        Arc::make_mut(self.script_oids.get_or_insert_default()).absent.insert(oid);
    }

    /// The instances that profile scripts need not request, because the device lacks them.
    pub(crate) fn absent(&self) -> &BTreeSet<Oid> {
        &self.script_oids().absent
    }

    /// The instances of every read, in the order of [`ReadPlan::bulk_request`]: those of scripts precede the
    /// run.
    pub(super) fn frequent_oids(&self) -> impl Iterator<Item = &Oid> {
        let template = self.learnt.as_ref().map(|learnt| &*learnt.template);
        let (singles, run) = template.map_or((&[][..], &[][..]), |template| {
            template.instances[..template.frequent_count].split_at(template.singles_count())
        });
        singles
            .iter()
            .map(|instance| &instance.oid)
            .chain(&self.script_oids().present)
            .chain(run.iter().map(|instance| &instance.oid))
    }

    /// The instances that only thorough reads request.
    pub(super) fn occasional_oids(&self) -> Vec<Oid> {
        let instances = self.learnt.iter().flat_map(|learnt| learnt.template.occasional_instances());
        instances.map(|instance| instance.oid.clone()).collect()
    }

    /// True if one GETBULK serves every read. Otherwise exact GETs are used.
    pub(super) fn has_bulk(&self) -> bool {
        let run_fits =
            self.learnt.as_ref().is_some_and(|learnt| learnt.template.run_length <= usize::from(u8::MAX));
        let needs_gets = self.uses_exact_gets
            || self.no_bulk
            || self.ignores_objects
            || self.singles_count() > MAX_SINGLES;
        run_fits && !needs_gets
    }

    /// The encoded GETBULK of every read, with the OIDs that its response should hold.
    pub(super) fn prepared_request(&mut self) -> Option<Arc<PreparedRequest>> {
        if !self.has_bulk() {
            return None;
        }

        // The template caches the request, unless it includes this device's script OIDs or alert rows.
        let checks_alerts = self.checks_alerts();
        let slot = usize::from(checks_alerts);
        let template = &self.learnt.as_ref()?.template;
        let is_shared = self.script_oids().present.is_empty() && (!checks_alerts || self.alerts.is_none());
        let cached =
            if is_shared { template.prepared_bulk[slot].0.get() } else { self.prepared_bulk[slot].as_ref() };
        if cached.is_some() {
            return cached.cloned();
        }

        let prepared = Arc::new(self.prepare_bulk()?);
        if is_shared {
            return Some(template.prepared_bulk[slot].0.get_or_init(|| prepared).clone());
        }
        self.prepared_bulk[slot] = Some(prepared.clone());
        Some(prepared)
    }

    /// Encodes [`ReadPlan::bulk_request`]. The successors of the watched alert rows may be any OIDs.
    fn prepare_bulk(&self) -> Option<PreparedRequest> {
        let frequent = self.frequent_oids().cloned().map(Some).collect::<Vec<_>>();
        let (singles, run) = frequent.split_at(self.singles_count());
        let watched = std::iter::repeat_n(None, self.watched_count());

        let expected = singles.iter().cloned().chain(watched).chain(run.iter().cloned());
        Some(PreparedRequest::new(&self.bulk_request()?, expected))
    }

    /// The `n`-th encoded GET of the occasional instances, with the OIDs that its response should hold.
    pub(super) fn occasional_request(&self, n: usize, width: usize) -> Option<Arc<PreparedRequest>> {
        self.learnt.as_ref()?.template.occasional_request(n, width)
    }

    /// One GETBULK for the frequent instances: the predecessors of the singles as non-repeaters, and one OID
    /// for all rows of the run. `None` if exact GETs are used instead.
    pub(super) fn bulk_request(&self) -> Option<SnmpRequest> {
        let template = &self.learnt.as_ref()?.template;
        if !self.has_bulk() {
            return None;
        }

        let singles_count = self.singles_count();
        let watched = self.watched_oids();
        let non_repeaters = u8::try_from(singles_count + watched.len()).ok()?;
        let max_repetitions = u8::try_from(template.run_length).ok()?;

        let mut predecessors = self.frequent_oids().map(oids::predecessor);
        let mut cursors: Vec<Oid> = predecessors.by_ref().take(singles_count).collect();
        cursors.extend(watched);
        cursors.extend(predecessors.next());
        Some(SnmpRequest::GetBulk { non_repeaters, max_repetitions, oids: cursors })
    }

    /// The number of frequent instances before the run, including those of scripts.
    fn singles_count(&self) -> usize {
        let in_template = self.learnt.as_ref().map_or(0, |learnt| learnt.template.singles_count());
        in_template + self.script_oids().present.len()
    }

    /// True if this read also checks prtAlertTable. Known rows are watched every time.
    pub(super) fn checks_alerts(&self) -> bool {
        !self.skips_alerts() && (self.alerts.is_some() || (self.uses + 1).is_multiple_of(ALERT_CHECK_EVERY))
    }

    /// The OIDs in the GETBULK of every read whose successors show whether the alerts have changed.
    fn watched_oids(&self) -> Vec<Oid> {
        self.known_alerts().watch_oids().take(self.watched_count()).collect()
    }

    fn watched_count(&self) -> usize {
        let count = if self.checks_alerts() { self.known_alerts().watch_count() } else { 0 };
        if self.singles_count() + count > MAX_SINGLES { 0 } else { count }
    }

    pub(super) fn known_alerts(&self) -> &PrtAlerts {
        self.alerts.as_deref().unwrap_or(PrtAlerts::empty())
    }

    /// The positions in a response of the successors of the watched OIDs.
    pub(super) fn watched_positions(&self) -> Range<usize> {
        self.singles_count()..self.singles_count() + self.watched_count()
    }

    /// Removes the successors of the watched OIDs from a response, and returns whether the alerts are unchanged.
    /// Returns `None` if nothing was watched.
    pub(super) fn take_watched(&self, varbinds: &mut Vec<VarBind>) -> Option<bool> {
        let positions = self.watched_positions();
        if positions.is_empty() || varbinds.len() < positions.end {
            return None;
        }

        let successors: Vec<VarBind> = varbinds.drain(positions).collect();
        Some(self.known_alerts().is_unchanged(&successors))
    }

    /// Like `take_watched`, for a response that holds exactly the expected OIDs.
    pub(super) fn check_watched(&self, answer: &MatchedVarBinds) -> Option<bool> {
        let positions = self.watched_positions();
        (!positions.is_empty()).then(|| self.known_alerts().is_unchanged(&answer.decode_range(positions)))
    }

    /// Replaces the known alerts with the rows of prtAlertTable in `answers`.
    pub(super) fn learn_alerts(&mut self, answers: &SnmpAnswers, supplies: &[Supply]) {
        let device_index = self.multi_device.as_ref().map(|devices| devices.primary);
        let alerts = PrtAlerts::from_answers(answers, supplies, device_index);
        self.alerts = (!alerts.is_empty()).then(|| Arc::new(alerts));
        self.prepared_bulk[1] = None;
    }

    pub(super) fn skips_alerts(&self) -> bool {
        self.alert_policy == AlertPolicy::Skip
    }

    /// Adds the conditions of the known alerts to a reading.
    pub(super) fn add_alert_conditions(&self, reading: &mut Reading) {
        if let Some(alerts) = &self.alerts
            && !self.skips_alerts()
        {
            alerts.add_to(reading);
        }
    }

    pub(super) fn subject(&self) -> Arc<MatchSubject> {
        self.learnt.as_ref().map(|learnt| learnt.subject.clone()).unwrap_or_default()
    }

    /// Patches the last reading with the values of this read. `thorough` says whether they include the occasional
    /// instances.
    pub(super) fn patch(&mut self, answers: &SnmpAnswers, thorough: bool) -> PatchOutcome {
        let Some(learnt) = &self.learnt else { return PatchOutcome::NeedsFullRead };

        let instances = &learnt.template.instances[..learnt.template.requested_count(thorough)];
        let values = instances.iter().map(|instance| answers.get(&instance.oid));
        match values.collect::<Option<Vec<ValueRef<'_>>>>() {
            Some(values) => self.patch_with(&values, thorough),
            None => PatchOutcome::NeedsFullRead,
        }
    }

    /// Like `patch`, for responses that hold exactly the expected OIDs. `occasional` is empty unless the read is
    /// thorough.
    pub(super) fn patch_expected(
        &mut self,
        frequent: &MatchedVarBinds,
        occasional: &[MatchedVarBinds],
    ) -> PatchOutcome {
        let Some(learnt) = &self.learnt else { return PatchOutcome::NeedsFullRead };
        let thorough = !occasional.is_empty();
        let requested_count = learnt.template.requested_count(thorough);

        // The values for scripts and alerts lie between the template's singles and its run.
        let skipped = learnt.template.singles_count()..self.watched_positions().end;
        let mut values = Vec::with_capacity(requested_count);
        values.extend(
            frequent.values().enumerate().filter(|(at, _)| !skipped.contains(at)).map(|(_, value)| value),
        );
        values.extend(occasional.iter().flat_map(MatchedVarBinds::values));
        if values.len() != requested_count {
            return PatchOutcome::NeedsFullRead;
        }

        self.patch_with(&values, thorough)
    }

    /// Patches the last reading with `values`, which are in the order of the template's instances.
    fn patch_with(&mut self, values: &[ValueRef<'_>], thorough: bool) -> PatchOutcome {
        let Some(learnt) = self.learnt.clone() else { return PatchOutcome::NeedsFullRead };
        let template = &*learnt.template;
        let expected_hash = if thorough { learnt.thorough_hash } else { learnt.frequent_hash };
        if hash_markers(&template.instances, values) != expected_hash {
            return PatchOutcome::NeedsFullRead;
        }

        let delta = ReadDelta::from_values(&template.instances, values);
        if !thorough && self.needs_thorough_read(template, &delta) {
            return PatchOutcome::NeedsThorough;
        }
        if thorough
            && standard::status(delta.printer, delta.device) != standard::status(delta.printer, None)
            && !template.is_frequent(OidRole::DeviceStatus)
        {
            // hrDeviceStatus now affects the status. The next plan requests it in every read.
            return PatchOutcome::NeedsFullRead;
        }
        if delta.panel_needs_charset() && !learnt.fixed.knows_charset {
            return PatchOutcome::NeedsFullRead;
        }

        if thorough {
            self.display = learnt.display(&delta).map(|panel| intern(&PANELS, Arc::new(panel)));
        }
        let Some(facts) = self.facts.take().or_else(|| learnt.facts()) else {
            return PatchOutcome::NeedsFullRead;
        };
        self.facts = Some(facts.clone());
        let Some(reading) = learnt.reading(facts, values, &delta, self.display.as_deref()) else {
            return PatchOutcome::NeedsFullRead;
        };

        if self.levels.len() == delta.levels.len() {
            self.levels.copy_from_slice(&delta.levels);
        } else {
            self.levels = delta.levels.into();
        }
        self.state = delta.state;
        self.uses = self.uses.saturating_add(1);
        PatchOutcome::Reading(Box::new(reading))
    }

    /// True if a cartridge seems to have been replaced, the status has changed, or a thorough read is due.
    fn needs_thorough_read(&self, template: &PlanTemplate, delta: &ReadDelta<'_>) -> bool {
        let old_and_new = self.levels.iter().zip(&delta.levels);
        let has_new_cartridge =
            old_and_new.zip(template.capacities()).any(|((old, new), max)| is_replaced(*old, *new, max));
        has_new_cartridge || delta.state != self.state || (self.uses + 1).is_multiple_of(THOROUGH_EVERY)
    }

    /// Makes a plan from a complete full read.
    pub(super) fn learn(answers: &SnmpAnswers, reading: &Reading, subject: Arc<MatchSubject>) -> ReadPlan {
        let builder = ReadPlanBuilder::from_reading(answers, reading);
        let RequestOrder { instances, positions, frequent_count, run_length } = builder.order();
        if frequent_count == 0 {
            return ReadPlan::default();
        }

        // The values of this read, which the next one is compared with.
        let values: Vec<ValueRef<'_>> =
            positions.iter().map(|position| answers.value_at(*position)).collect();
        let frequent_hash = hash_markers(&instances, &values[..frequent_count]);
        let thorough_hash = hash_markers(&instances, &values);
        let delta = ReadDelta::from_values(&instances, &values);
        let charset = localization::console_charset(answers);
        let knows_charset = charset.is_some() || delta.panel_needs_charset();
        let ReadDelta { levels, state, errors, .. } = delta;

        // Alert rows come and go, so the template leaves them out of this source, and every read adds them.
        let mut sources = reading.sources.clone();
        set_source(&mut sources, "conditions", errors.map(|(oid, _)| oid.to_string()).as_ref());
        let supplies_with_level: BTreeSet<u16> = instances.iter().filter_map(PlannedOid::level).collect();
        let template = PlanTemplate {
            instances,
            frequent_count,
            run_length,
            sums: builder.sums(&positions),
            others: builder.outranked(&positions),
            supplies: without_levels(reading.supplies.clone(), &supplies_with_level),
            without_capacity: supply::without_capacity(answers),
            sources,
            prepared_bulk: Default::default(),
            prepared_gets: DerivedCell::default(),
        };

        let fixed = FixedValues::of(reading, &template, charset, knows_charset);
        let learnt = LearntDevice {
            template: intern(&TEMPLATES, Arc::new(template)),
            fixed: intern(&FIXED_VALUES, Arc::new(fixed)),
            facts: convert::encode_facts(&reading.facts).into(),
            subject: intern(&SUBJECTS, subject),
            profiles: answers.profiles().clone(),
            frequent_hash,
            thorough_hash,
        };

        let mut plan = ReadPlan(Box::new(ReadPlanState {
            learnt: Some(Arc::new(learnt)),
            facts: Some(reading.facts.clone()),
            levels: levels.into(),
            state,
            display: PanelText::from_reading(reading).map(|panel| intern(&PANELS, Arc::new(panel))),
            ..ReadPlanState::default()
        }));
        plan.learn_alerts(answers, &reading.supplies);
        plan
    }
}

#[cfg(test)]
mod tests;
