//! Evaluation of alert rules against the tables, and debouncing of the results into proposed changes.
//!
//! It runs on the leader and writes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ipnet::IpNet;
use quire_proto::convert;
use quire_proto::id::{Millis, NodeId};
use quire_proto::input::same_name;
use quire_proto::message::alert_phrase::SUBJECT_GONE;
use quire_proto::message::severity::AlertSeverity;
use quire_proto::reading::{Reading, Supply};
use quire_proto::store::{AlertChange, AlertRow, AuditRow, DeviceRow, Member, Meta, UnitRow};

use super::lost_meters::{MeterLosses, OpenLossAlerts};
use super::lost_printers::is_about_loss;
use super::maintenance::{self, DrainedNodes};
use super::pending;
use super::subject::{AlertSubject, CLUSTER, DeviceSubject, NetworkSubject, is_about_cluster, supply_index};
use crate::condition::AlertCondition;
use crate::condition::field::{DeviceField, Field, RuleScope};
use crate::discovery::networks::{self, AddressScope};
use crate::health::slow_search;
use crate::metering::{expiry, levels};
use crate::planner::OnlyReaders;
use crate::settings::builtin_rules::PRINTER_SILENT;
use crate::settings::{AlertRule, NotifyTarget, Settings};
use crate::store::alert_keys::{CLEARED, NETWORKS, OPEN, device_subject_name, key};
use crate::store::rows;
use crate::store::tables::{Table, TableError, TableRead, TableReadExt as _, key_after};

/// Limit on running `for` timers: about 2 MB. Further conditions wait for their next evaluation, unless they are
/// about the cluster or a node.
const MAX_TIMERS: usize = 10_000;

/// The leader hears a node that joins within seconds. The node's silence counts only after this time.
const JOIN_GRACE_MS: u64 = 60_000;

/// A new node that has reported its own state is alive, but the claim may not list it yet, because claims are renewed
/// only every second. Its alerts wait at least this long.
const FIRST_CLAIM_GRACE_MS: u64 = 5_000;

/// For this long, a new leader assumes that nodes it has not heard are alive (7.5 s at the slowest
/// heartbeat), and its claims lack the state of the Web Admin link.
const NEW_LEADER_GRACE_MS: u64 = 10_000;

/// The period that `cluster.leader_changes` covers.
const LEADER_CHANGE_WINDOW_MS: u64 = 3_600_000;

/// The result of one rule for one subject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RuleResult {
    /// The change to propose if the alert must be raised or cleared.
    pub(super) change: AlertChange,
    /// Whether the condition holds; `None` if a value that it needs is unknown.
    pub(super) holds: Option<bool>,
    /// Whether the alert is open now.
    pub(super) open: bool,
    /// How long the condition must hold before the alert is raised.
    for_ms: u64,
    /// How long the condition has held so far, if `pending` has a row for it.
    held_ms: Option<u64>,
    /// How long the condition must have ended before the alert is cleared.
    clear_after_ms: u64,
}

/// Evaluates rules against one snapshot of the tables.
pub struct RuleEvaluator<'a, T: TableRead + ?Sized> {
    pub(super) rules: &'a [AlertRule],
    pub(super) settings: Arc<Settings>,
    pub(super) tables: &'a T,
    pub(super) meta: Meta,
    node_names: BTreeMap<u64, String>,
    drained: DrainedNodes,
    loss_alerts: OpenLossAlerts,
}

impl<'a, T: TableRead + ?Sized> RuleEvaluator<'a, T> {
    pub fn new(rules: &'a [AlertRule], tables: &'a T) -> Result<Self, TableError> {
        let members = rows::members(tables)?;
        let drained = DrainedNodes::of(&members);
        let node_names = members.into_iter().map(|member| (member.id, member.name)).collect();
        Ok(RuleEvaluator {
            rules,
            settings: Arc::default(),
            tables,
            meta: rows::meta(tables)?,
            node_names,
            drained,
            loss_alerts: OpenLossAlerts::default(),
        })
    }

    /// Takes the networks, and the working hours that `device.silent_for` counts, from these settings.
    #[must_use]
    pub fn with_settings(self, settings: Arc<Settings>) -> Self {
        RuleEvaluator { settings, ..self }
    }

    /// Evaluates all rules for a device and its supplies. A device that is gone, expired or replaced has no alerts.
    fn evaluate_device(&self, id: &str) -> Result<Vec<RuleResult>, TableError> {
        let row: Option<DeviceRow> = self.tables.row(Table::Devices, id.as_bytes())?;
        let row = row.filter(|row| row.expired_at_ms == 0);
        let mut open = self.open_with_prefix(&device_subject_name(id))?;
        open.retain(|alert| alert.device == id);

        let Some(row) = row else {
            return Ok(open.iter().map(|alert| forced_clear(alert, "the device left the reports")).collect());
        };
        if row.replaced_at_ms > 0 {
            return Ok(open.iter().map(|alert| forced_clear(alert, "the printer was replaced")).collect());
        }

        let reading = convert::decode(&row.reading).unwrap_or_default();
        // No answer is expected from a printer that was replaced or excluded.
        let is_unread = row.replaced_at_ms > 0 || (row.unasked && !row.address.is_empty());
        let idle_ms = if is_unread { 0 } else { expiry::idle_ms(self.tables, &self.meta, &row)? };
        let network = self.settings.discovery.rules.of_device(self.tables, &row)?;
        let silent_ms = network
            .read_hours(&self.settings.metering.hours)
            .working_ms(idle_ms, Millis(self.meta.claim_renewed_at_ms));
        let node = self.node_names.get(&row.node).map(String::as_str);
        let losses = MeterLosses {
            tables: self.tables,
            meta: &self.meta,
            rules: self.rules,
            read_every_ms: self.settings.metering.every_ms,
            site_alerts: &self.loss_alerts,
        };
        let lost_meters = losses.describe(&row, &open)?;
        let device =
            DeviceSubject { row: &row, reading: &reading, node, silent_ms, lost_meters: &lost_meters };

        let mut results = Vec::new();
        for rule in self.rules {
            match rule.condition.scope() {
                RuleScope::Device => {
                    results.push(self.evaluate_rule(rule, AlertSubject::Device(&device), &open))
                }
                RuleScope::Supply => {
                    let supplies = reading.supplies.iter();
                    results.extend(supplies.map(|supply| {
                        self.evaluate_rule(rule, AlertSubject::Supply(&device, supply), &open)
                    }));
                }
                RuleScope::Unit | RuleScope::Network | RuleScope::Node | RuleScope::Cluster => {}
            }
        }

        for result in &mut results {
            if result.holds == Some(true) && same_name(&result.change.rule, PRINTER_SILENT) {
                self.defer_to_loss_and_habit(&row, result)?;
            }
            result.change.device = id.to_owned();
            result.change.metered_at_ms = row.metered_at_ms;
            result.change.misses = row.misses;
        }

        self.clear_orphans(&mut results, &open, |alert| is_supply_unreported(alert, &reading));
        Ok(results)
    }

    fn evaluate_unit(&self, id: &str) -> Result<Vec<RuleResult>, TableError> {
        let row: Option<UnitRow> = self.tables.row(Table::Units, id.as_bytes())?;
        let open = self.open_of(&format!("unit/{id}"))?;

        let mut results = Vec::new();
        if let Some(row) = &row {
            let rules = self.rules.iter().filter(|rule| rule.condition.scope() == RuleScope::Unit);
            results.extend(rules.map(|rule| self.evaluate_rule(rule, AlertSubject::Unit(row), &open)));
        }

        self.clear_orphans(&mut results, &open, |_| false);
        Ok(results)
    }

    /// Evaluates all rules for all networks. Reads every unit.
    fn evaluate_networks(&self) -> Result<Vec<RuleResult>, TableError> {
        let open = self.open_with_prefix(NETWORKS)?;
        let discovery = &self.settings.discovery;
        let rules: Vec<_> =
            self.rules.iter().filter(|rule| rule.condition.scope() == RuleScope::Network).collect();
        let units = if rules.is_empty() { Vec::new() } else { rows::units(self.tables)? };
        let hide: Vec<IpNet> = self.meta.hide.iter().filter_map(|prefix| prefix.parse().ok()).collect();

        let networks = networks::searched(&units, discovery, &hide);
        let mut results = self.evaluate_losses(&rules, &open)?;
        let rules = Vec::from_iter(rules.into_iter().filter(|rule| !is_about_loss(rule)));

        for network in &networks {
            let rejecting = self.rejecting_printers(network)?;
            let skipped = [&discovery.exclude[..], &rejecting.silent].concat();

            // The visible and the hidden addresses of a network are separate subjects. The hidden part of a partly
            // visible network is evaluated only if it has rejections.
            let is_all_hidden = network.is_inside(&hide);
            let parts = [(false, AddressScope::Without(&hide)), (true, AddressScope::Only(&hide))];
            for (is_hidden, scope) in parts {
                let rejected = network.describe_rejections(&skipped, scope);
                if is_hidden == is_all_hidden || !rejected.is_empty() {
                    let subject = NetworkSubject { network, is_hidden, rejected };
                    for rule in &rules {
                        let result = self.evaluate_rule(rule, AlertSubject::Network(&subject), &open);
                        results.push(RuleResult { for_ms: result.for_ms.max(rejecting.wait_ms), ..result });
                    }
                }
            }
        }

        self.clear_orphans(&mut results, &open, |_| false);
        Ok(results)
    }

    /// Evaluates all rules for the nodes and the cluster.
    fn evaluate_cluster(&self) -> Result<Vec<RuleResult>, TableError> {
        let mut open = self.open_with_prefix("node/")?;
        open.extend(self.open_of(CLUSTER)?);

        let mut members = Vec::new();
        if self.rules.iter().any(|rule| rule.condition.scope() == RuleScope::Node) {
            for member in rows::members(self.tables)? {
                members.push((self.is_new(&member)?, member));
            }
        }

        let leader_changes = self.count_leader_changes()?;
        let slow_search = slow_search::describe(&rows::members(self.tables)?, &self.meta);
        let cluster = AlertSubject::Cluster { meta: &self.meta, leader_changes, slow_search: &slow_search };

        let mut results = Vec::new();
        for rule in self.rules {
            match rule.condition.scope() {
                RuleScope::Node => {
                    for (is_new, member) in &members {
                        results.push(self.evaluate_node(rule, member, *is_new, &open));
                    }
                }
                RuleScope::Cluster => results.push(self.evaluate_rule(rule, cluster, &open)),
                RuleScope::Device | RuleScope::Supply | RuleScope::Unit | RuleScope::Network => {}
            }
        }

        self.clear_orphans(&mut results, &open, |_| false);
        Ok(results)
    }

    /// How often a leader took over within [`LEADER_CHANGE_WINDOW_MS`]. The cluster's first leader does not count.
    fn count_leader_changes(&self) -> Result<u64, TableError> {
        let now = Millis(self.meta.claim_renewed_at_ms);
        let entries = rows::timeline(self.tables)?.entries;

        let changes = entries
            .iter()
            .filter(|entry| entry.units == 0 && !entry.is_replacement && !entry.former.is_empty());
        let recent = changes.filter(|entry| !Millis(entry.at_ms).has_lasted(LEADER_CHANGE_WINDOW_MS, now));
        Ok(recent.count() as u64)
    }

    fn evaluate_node(
        &self,
        rule: &AlertRule,
        member: &Member,
        is_new: bool,
        open: &[AlertRow],
    ) -> RuleResult {
        // A node reports its CA right after it starts. The join request does not contain it.
        let has_reported = !member.ca_sha256.is_empty();
        let subject = AlertSubject::Node { member, meta: &self.meta, is_new: is_new && !has_reported };
        let result = self.evaluate_rule(rule, subject, open);

        let min_for_ms = if is_new && has_reported { FIRST_CLAIM_GRACE_MS } else { 0 };
        RuleResult { for_ms: result.for_ms.max(min_for_ms), ..result }
    }

    /// Adds to a new alert about a node that is away how many printers only it reaches. That reads all units, so it is no
    /// part of each evaluation.
    pub fn add_unread_printers(&self, change: &mut AlertChange) -> Result<(), TableError> {
        let node = change.subject.strip_prefix("node/").and_then(|id| id.parse().ok());
        let Some(node) = node.filter(|_| change.raised && change.waits == 0) else { return Ok(()) };
        // An open alert that gets another severity has the sentence already.
        if self.open_of(&change.subject)?.iter().any(|alert| alert.rule == change.rule) {
            return Ok(());
        }

        let reader = OnlyReaders::count_for(self.tables, &self.settings, NodeId(node))?;
        if let Some(reader) = reader.filter(|reader| !reader.is_working) {
            change.what = format!("{}. {reader}; the site's console lists them under Cluster", change.what);
        }
        Ok(())
    }

    /// Whether the member joined less than [`JOIN_GRACE_MS`] ago.
    fn is_new(&self, member: &Member) -> Result<bool, TableError> {
        // A member's id is the log index of its join, which is also the key of the join's audit row.
        let joined: Option<AuditRow> = self.tables.row(Table::Audit, &rows::number_key(member.id))?;
        let now = Millis(self.meta.claim_renewed_at_ms);
        Ok(joined.is_some_and(|row| !Millis(row.at_ms).has_lasted(JOIN_GRACE_MS, now)))
    }

    /// Evaluates all rules for the named subject and for those that are evaluated with it, such as a device's
    /// supplies.
    pub fn evaluate(&self, name: &str) -> Result<Vec<RuleResult>, TableError> {
        let mut results = match name.split_once('/') {
            Some(("device", rest)) => {
                self.evaluate_device(rest.split_once("/supply/").map_or(rest, |(id, _)| id))
            }
            Some(("unit", id)) => self.evaluate_unit(id),
            Some(("network", _)) => self.evaluate_networks(),
            Some(_) | None => self.evaluate_cluster(),
        }?;

        for result in results.iter_mut().filter(|result| result.change.waits > 0) {
            result.held_ms = pending::held_ms(self.tables, &self.meta, &result.change)?;
        }
        Ok(results)
    }

    /// One page of the subjects that have open alerts, starting at the key `from`, and the key of the next page.
    pub fn open_subjects(
        &self,
        from: &[u8],
        limit: usize,
    ) -> Result<(Vec<String>, Option<Vec<u8>>), TableError> {
        let from = if from.is_empty() { OPEN } else { from };
        let page = self.tables.between(Table::Alerts, from, CLEARED, limit)?;
        let next = match page.last() {
            Some((key, _)) if page.len() == limit => Some(key_after(key)),
            _ => None,
        };

        let subject_of = |key: &[u8]| {
            let rest = key.strip_prefix(OPEN)?;
            let end = rest.iter().position(|byte| *byte == 0)?;
            Some(String::from_utf8_lossy(&rest[..end]).into_owned())
        };
        let mut subjects: Vec<String> = page.iter().filter_map(|(key, _)| subject_of(key)).collect();
        subjects.dedup();
        Ok((subjects, next))
    }

    /// The open alerts of subjects whose names begin with `start`.
    fn open_with_prefix(&self, start: &str) -> Result<Vec<AlertRow>, TableError> {
        if self.meta.alerts_open == 0 {
            return Ok(Vec::new());
        }
        self.tables.all(Table::Alerts, &[OPEN, start.as_bytes()].concat())
    }

    /// The open alerts of exactly this subject.
    fn open_of(&self, subject: &str) -> Result<Vec<AlertRow>, TableError> {
        let mut open = self.open_with_prefix(subject)?;
        open.retain(|alert| alert.subject == subject);
        Ok(open)
    }

    pub(super) fn evaluate_rule(
        &self,
        rule: &AlertRule,
        subject: AlertSubject<'_>,
        open: &[AlertRow],
    ) -> RuleResult {
        let name = subject.name();
        let alert = open.iter().find(|alert| alert.rule == rule.name && alert.subject == name);
        let is_open = alert.is_some();

        // A site rule of the same name, removed since, raised the alert without notifying the Web Admin. The next
        // evaluation raises it again, and notifies it.
        if let Some(alert) = alert
            && rule.builtin.is_some()
            && !rule.notify.is_empty()
            && !alert.upstream
        {
            return forced_clear(alert, "the rule is gone");
        }

        // A network's alert whose text is outdated is cleared. The next evaluation raises it with the new reason.
        let mut holds = rule.condition.holds(&|field| subject.value(field));
        if let Some(alert) = alert
            && holds == Some(true)
            && matches!(subject, AlertSubject::Network(_))
            && alert.what != describe(rule, subject)
        {
            return forced_clear(alert, "the reason has changed");
        }

        if !is_open && self.is_in_dip(subject) {
            holds = None;
        }

        let mut is_covered = false;
        if let Some(builtin) = &rule.builtin
            && let AlertSubject::Device(device) = subject
        {
            let covers = |condition: &AlertCondition| holds_for_any_supply(condition, device);
            is_covered = holds == Some(true) && builtin.covered_by.as_ref().is_some_and(covers);
            // Unknown counts as false here: a device that has only an alert table reports no conditions at all
            // once that table is empty.
            holds = Some(holds == Some(true) && !is_covered);
        }

        // The text is stored only with a change.
        let what = match holds {
            Some(_) if is_open && is_covered => "the supply's own alert replaces it".to_owned(),
            Some(holds) if holds != is_open => describe(rule, subject),
            _ => String::new(),
        };
        let new_text = alert
            .filter(|_| holds == Some(true))
            .filter(|_| has_changing_text(rule, subject))
            .and_then(|alert| Some(describe(rule, subject)).filter(|text| *text != alert.what));
        // An open alert follows its rule's severity. A change without a text would not be proposed.
        let severity = rule.severity.map_or(0, AlertSeverity::number);
        let reclassified = alert.filter(|alert| alert.severity != severity && holds != Some(false));
        let what = new_text.or(reclassified.map(|alert| alert.what.clone())).unwrap_or(what);

        let waits = if is_open { 0 } else { pending::timer_hash(rule).unwrap_or(0) };
        let change = AlertChange {
            rule: rule.name.clone(),
            subject: name,
            what,
            upstream: rule.notify.contains(&NotifyTarget::Upstream),
            waits,
            severity,
            ..AlertChange::default()
        };
        let for_ms = self.drained.delay_ms(self.tables, &self.meta, rule, subject);
        let clear_after_ms = rule.builtin.as_ref().map_or(0, |builtin| builtin.clear_after_ms);
        RuleResult { change, holds, open: is_open, for_ms, held_ms: None, clear_after_ms }
    }

    /// Whether the subject is a supply whose level has just dropped sharply, which later readings must confirm.
    fn is_in_dip(&self, subject: AlertSubject<'_>) -> bool {
        let AlertSubject::Supply(device, supply) = subject else { return false };
        let part = device.row.parts.iter().find(|part| part.index == supply.index);
        part.is_some_and(|part| part.level.is_some() && levels::is_in_dip(&part.samples))
    }

    /// Clears the open alerts that have no result, because their rule or their subject is gone. An alert whose rule
    /// still exists stays open if `stays_open` returns true for it.
    fn clear_orphans(
        &self,
        results: &mut Vec<RuleResult>,
        open: &[AlertRow],
        stays_open: impl Fn(&AlertRow) -> bool,
    ) {
        for alert in open {
            let is_about_alert = |result: &RuleResult| {
                result.change.rule == alert.rule && result.change.subject == alert.subject
            };
            if results.iter().any(is_about_alert) {
                continue;
            }

            if !self.rules.iter().any(|rule| rule.name == alert.rule) {
                results.push(forced_clear(alert, "the rule is gone"));
            } else if !stays_open(alert) {
                results.push(forced_clear(alert, SUBJECT_GONE));
            }
        }
    }
}

/// Whether an open alert's text follows its subject. Other texts keep the values that raised the alert.
fn has_changing_text(rule: &AlertRule, subject: AlertSubject<'_>) -> bool {
    matches!(subject, AlertSubject::Loss(_)) || rule.condition.uses(Field::Device(DeviceField::LostMeters))
}

fn holds_for_any_supply(condition: &AlertCondition, device: &DeviceSubject<'_>) -> bool {
    device.reading.supplies.iter().any(|supply| {
        let subject = AlertSubject::Supply(device, supply);
        condition.holds(&|field| subject.value(field)) == Some(true)
    })
}

/// An alert's text: its subject, and the values that decided.
fn describe(rule: &AlertRule, subject: AlertSubject<'_>) -> String {
    let text =
        format!("{}: {}", subject.label(), rule.condition.describe_values(&|field| subject.value(field)));
    match subject {
        AlertSubject::Loss(loss) => loss.text.what.clone(),
        AlertSubject::Device(device) if has_changing_text(rule, subject) && is_loss_accepted(device) => {
            text.replace("its meters are back", "the loss of its meters was accepted at the site")
        }
        AlertSubject::Supply(_, Supply { percent: Some(percent), .. }) if rule.builtin.is_some() => {
            format!("{text}, {percent} % left")
        }
        _ => text,
    }
}

/// Whether the device's latest loss of meters has ended because they were given up.
fn is_loss_accepted(device: &DeviceSubject<'_>) -> bool {
    device.row.meters_back_at_ms == 0 && !device.row.given_up_meters.is_empty()
}

/// The texts of the alerts that a rule about devices or supplies would raise for a device, whatever its `for`.
pub fn preview_device(rule: &AlertRule, row: &DeviceRow, node: Option<&str>, silent_ms: u64) -> Vec<String> {
    let reading = convert::decode(&row.reading).unwrap_or_default();
    let lost_meters = row.lost_meters.join(", ");
    let device = DeviceSubject { row, reading: &reading, node, silent_ms, lost_meters: &lost_meters };
    let subjects = match rule.condition.scope() {
        RuleScope::Device => vec![AlertSubject::Device(&device)],
        RuleScope::Supply => {
            reading.supplies.iter().map(|supply| AlertSubject::Supply(&device, supply)).collect()
        }
        RuleScope::Unit | RuleScope::Network | RuleScope::Node | RuleScope::Cluster => Vec::new(),
    };

    let holds =
        |subject: &AlertSubject<'_>| rule.condition.holds(&|field| subject.value(field)) == Some(true);
    subjects.into_iter().filter(holds).map(|subject| describe(rule, subject)).collect()
}

/// Whether the alert is about a supply and the reading lists no supplies at all. Such a supply may still be there.
fn is_supply_unreported(alert: &AlertRow, reading: &Reading) -> bool {
    supply_index(&alert.subject).is_some() && reading.supplies.is_empty()
}

/// A result that clears an open alert, whatever its condition says.
pub(super) fn forced_clear(alert: &AlertRow, why: &str) -> RuleResult {
    let change = AlertChange {
        rule: alert.rule.clone(),
        subject: alert.subject.clone(),
        what: why.to_owned(),
        ..AlertChange::default()
    };
    RuleResult { change, holds: Some(false), open: true, for_ms: 0, held_ms: None, clear_after_ms: 0 }
}

/// Turns rule results into changes, and times each rule's `for` duration. The timers run in memory, and a new
/// leader continues them from the start times that `pending` stores.
#[derive(Clone, Debug, Default)]
pub struct AlertDebouncer {
    /// The running timers, by the alert's table key.
    timers: BTreeMap<Vec<u8>, ForTimer>,
    /// Since when the condition of an open alert has ended, if it is not cleared at once. A new leader starts over.
    ended_at: BTreeMap<Vec<u8>, Millis>,
    /// When the leader's claim began; `None` once [`NEW_LEADER_GRACE_MS`] has passed.
    claim_began: Option<Millis>,
}

/// The timer of a condition that holds, but not yet for as long as its rule requires.
#[derive(Clone, Debug)]
struct ForTimer {
    due_at: Millis,
    began_at: Millis,
    /// The delay that `due_at` follows from; `None` once it has run out.
    for_ms: Option<u64>,
    subject: String,
}

impl ForTimer {
    /// Follows the delay, which changes when a node is drained or resumed. Returns when the timer is due.
    fn set_delay(&mut self, for_ms: u64, now: Millis) -> Millis {
        let Some(before) = self.for_ms.filter(|before| *before != for_ms) else { return self.due_at };

        let due_at = Millis(self.began_at.0.saturating_add(for_ms));
        let settled_at = Millis(now.0.saturating_add(maintenance::SETTLE_MS));
        self.due_at = if for_ms > before { due_at } else { due_at.max(settled_at).min(self.due_at) };
        self.for_ms = Some(for_ms);
        self.due_at
    }
}

impl AlertDebouncer {
    /// A debouncer for a claim that begins at `now`. It clears no alert of a node or of the cluster until the new
    /// leader has had time to learn their state.
    pub fn new(now: Millis) -> AlertDebouncer {
        AlertDebouncer { claim_began: Some(now), ..AlertDebouncer::default() }
    }

    /// The change to propose for a result at `now`, if any.
    pub fn handle_result(&mut self, result: RuleResult, now: Millis) -> Option<AlertChange> {
        self.claim_began.take_if(|began| began.has_lasted(NEW_LEADER_GRACE_MS, now));
        if self.delays_clearing(&result, now) {
            return None;
        }

        match (result.holds, result.open) {
            (Some(true), false) => self.raise_when_due(result, now),
            // An open alert has a text only if that or its severity has changed, or it is to be notified again.
            (Some(true) | None, true) if !result.change.what.is_empty() => {
                Some(AlertChange { raised: true, ..result.change })
            }
            (Some(true) | None, true) => None,
            // An unknown value stops the timer, as a false one does.
            (Some(false) | None, _) => self.clear(result),
        }
    }

    /// Whether an alert stays open because its condition has ended only recently.
    fn delays_clearing(&mut self, result: &RuleResult, now: Millis) -> bool {
        if result.clear_after_ms == 0 {
            return false;
        }

        let key = key(true, &result.change.subject, &result.change.rule);
        if !result.open || result.holds != Some(false) {
            self.ended_at.remove(&key);
            return false;
        }
        !self.ended_at.entry(key).or_insert(now).has_lasted(result.clear_after_ms, now)
    }

    /// Raises the alert if its timer has run out, and starts the timer if there is none.
    fn raise_when_due(&mut self, result: RuleResult, now: Millis) -> Option<AlertChange> {
        let RuleResult { change, for_ms, held_ms, .. } = result;
        let key = key(true, &change.subject, &change.rule);

        let running_until = self.timers.get_mut(&key).map(|timer| timer.set_delay(for_ms, now));
        let remaining_ms = for_ms.saturating_sub(held_ms.unwrap_or(0));
        let due_at = running_until.unwrap_or(Millis(now.0.saturating_add(remaining_ms)));
        if due_at <= now {
            self.timers.remove(&key);
            return Some(AlertChange { raised: true, waits: 0, ..change });
        }

        let has_room = self.timers.len() < MAX_TIMERS || is_about_cluster(&change.subject);
        if running_until.is_some() || !has_room {
            return None;
        }
        let began_at = Millis(now.0.saturating_sub(held_ms.unwrap_or(0)));
        let timer = ForTimer { due_at, began_at, for_ms: Some(for_ms), subject: change.subject.clone() };
        self.timers.insert(key, timer);

        // The start of a timer is proposed only once, even if the table has no room to store it.
        let must_store_timer = change.waits > 0 && held_ms.is_none();
        must_store_timer.then_some(AlertChange { raised: true, ..change })
    }

    /// Stops the alert's timer. Returns a change if there is an open alert or a stored timer to clear.
    fn clear(&mut self, result: RuleResult) -> Option<AlertChange> {
        let RuleResult { change, open, held_ms, .. } = result;
        self.timers.remove(&key(true, &change.subject, &change.rule));

        if is_about_cluster(&change.subject) && self.claim_began.is_some() {
            return None;
        }

        let has_row = open || held_ms.is_some();
        has_row.then_some(AlertChange { raised: false, ..change })
    }

    /// Call when the settings change. Timers continue only for rules that are unchanged.
    pub fn handle_rules_changed(&mut self, before: &[AlertRule], after: &[AlertRule]) {
        let is_same = |one: &AlertRule, other: &AlertRule| {
            (&one.name, &one.condition, one.for_ms) == (&other.name, &other.condition, other.for_ms)
        };
        let is_unchanged = |rule: &&AlertRule| before.iter().any(|old| is_same(old, rule));
        let unchanged_names: BTreeSet<&[u8]> =
            after.iter().filter(is_unchanged).map(|rule| rule.name.as_bytes()).collect();

        self.timers.retain(|key, _| {
            let rule_name = key.rsplit(|byte| *byte == 0).next();
            rule_name.is_some_and(|name| unchanged_names.contains(name))
        });
    }

    /// Call when changes were not committed. An alert that was to be raised stays due, and the start of a
    /// stored timer is proposed again.
    pub fn handle_commit_failed(&mut self, changes: &[AlertChange], now: Millis) {
        for change in changes.iter().filter(|change| change.raised) {
            let key = key(true, &change.subject, &change.rule);
            if change.waits == 0 {
                let timer =
                    ForTimer { due_at: now, began_at: now, for_ms: None, subject: change.subject.clone() };
                self.timers.insert(key, timer);
            } else {
                self.timers.remove(&key);
            }
        }
    }

    /// Call after evaluating the due subjects. A timer that is still due belongs to a subject that is gone.
    pub fn drop_due(&mut self, now: Millis) {
        self.timers.retain(|_, timer| timer.due_at > now);
    }

    /// The subjects to evaluate again because one of their timers has run out.
    pub fn due_subjects(&self, now: Millis) -> Vec<String> {
        let due = self.timers.values().filter(|timer| timer.due_at <= now);
        let mut subjects: Vec<String> = due.map(|timer| timer.subject.clone()).collect();
        subjects.dedup();
        subjects
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alert_debounce_timer_survives_new_settings_only_if_its_rule_is_unchanged() {
        const HOUR: u64 = 3_600_000;
        let rules = |percent: u8| {
            let when = format!("when = 'supply.percent < {percent}'\nfor = \"1h\"");
            Settings::parse(&format!("[[alert]]\nname = \"low\"\n{when}\nnotify = []")).unwrap().alerts
        };
        let holds = || {
            let rule = "low".to_owned();
            let subject = "device/d/supply/1".to_owned();
            let change = AlertChange { rule, subject, ..AlertChange::default() };
            RuleResult {
                change,
                holds: Some(true),
                open: false,
                for_ms: HOUR,
                held_ms: None,
                clear_after_ms: 0,
            }
        };

        let mut debouncer = AlertDebouncer::default();
        assert_eq!(debouncer.handle_result(holds(), Millis(0)), None);

        debouncer.handle_rules_changed(&rules(15), &rules(15));
        assert!(debouncer.clone().handle_result(holds(), Millis(HOUR)).is_some_and(|change| change.raised));

        debouncer.handle_rules_changed(&rules(15), &rules(20));
        assert_eq!(debouncer.handle_result(holds(), Millis(HOUR)), None, "the rule has changed");
    }

    #[test]
    fn uncommitted_alert_change_is_proposed_again() {
        const HOUR: u64 = 3_600_000;
        let holds = || {
            let rule = "low".to_owned();
            let subject = "device/d".to_owned();
            let change = AlertChange { rule, subject, waits: 7, ..AlertChange::default() };
            RuleResult {
                change,
                holds: Some(true),
                open: false,
                for_ms: HOUR,
                held_ms: None,
                clear_after_ms: 0,
            }
        };
        let mut debouncer = AlertDebouncer::default();

        let timer_start = debouncer.handle_result(holds(), Millis(0)).unwrap();
        debouncer.handle_commit_failed(&[timer_start], Millis(0));
        let again = debouncer.handle_result(holds(), Millis(5)).map(|change| change.waits);
        assert_eq!(again, Some(7), "the timer's start is proposed again");

        for now in [HOUR + 5, HOUR + 6] {
            let raised = debouncer.handle_result(holds(), Millis(now)).unwrap();
            assert_eq!((raised.raised, raised.waits), (true, 0), "{now}");
            debouncer.handle_commit_failed(&[raised], Millis(now));
        }
    }

    #[test]
    fn timer_of_a_node_alert_starts_although_printers_use_all_timers() {
        let holds = |subject: String| {
            let change = AlertChange { subject, ..AlertChange::default() };
            RuleResult {
                change,
                holds: Some(true),
                open: false,
                for_ms: 60_000,
                held_ms: None,
                clear_after_ms: 0,
            }
        };
        let mut debouncer = AlertDebouncer::default();
        for subject in (0..MAX_TIMERS).map(|n| format!("device/{n}")).chain(["node/2".to_owned()]) {
            assert_eq!(debouncer.handle_result(holds(subject), Millis(0)), None);
        }

        let change = debouncer.handle_result(holds("node/2".to_owned()), Millis(60_000));
        assert!(change.is_some_and(|change| change.raised));
    }
}
