//! Alert evaluation and notification on the leader.
//!
//! The leader evaluates the rules as readings arrive, proposes the alerts to raise and clear, and notifies
//! webhooks and mailboxes. `quire_coordinator::alert` decides which conditions hold and which notifications
//! are pending; `state::apply` decides which proposals count. This module follows the change feed, sends, and
//! commits the deliveries. The Web Admin gets alerts through the outbox, not from here.
//!
//! Invariant: without a claim, the node evaluates no rule and sends no rule's notification. It only reports that
//! there is no leader (`no_leader`).
//!
//! Invariant: open alerts follow from the latest readings. A proposed change names the row that it was
//! evaluated against, and counts only while that row, the claim and the settings are unchanged. So neither a
//! stale leader nor a lost proposal leaves a trace. Unknown values neither raise nor clear an alert. Rules
//! are evaluated here and not in `apply`, because another release may evaluate them differently, and `apply`
//! must not differ.
//!
//! Invariant: a secret in a target's address is sent only to that target's host.

mod mail;
mod no_leader;
mod notifier;
mod webhook;

use std::collections::BTreeSet;
use std::time::Duration;

use quire_coordinator::alert::{AlertDebouncer, RuleEvaluator, rules_in_force};
use quire_coordinator::condition::field::RuleScope;
use quire_coordinator::settings::AlertRule;
use quire_coordinator::store::alert_keys::NETWORKS;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableRead as _, key_after};
use quire_proto::id::Epoch;
use quire_proto::store::command::Kind;
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{Alert, AlertChange, Meta};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::clock;
use crate::cluster::{AlertTargets, ChangeSet, Cluster, DbView, SettingsError, while_claim_held};

pub(crate) use no_leader::run_no_leader_alert;
use notifier::Notifier;

/// Interval of evaluation while nothing is applied, for conditions that must last a while or depend on age.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Between two steps of the scan for silent devices, if only the built-in rule needs it. A pass over 100,000
/// devices then takes about an hour, of a limit of three days.
const BUILTIN_AGE_SCAN_INTERVAL: Duration = Duration::from_secs(10);
/// Between two evaluations of the networks while units change. Each reads all units.
const NETWORK_INTERVAL: Duration = Duration::from_secs(2);
/// Pause between two evaluations, so that a busy log is evaluated in batches.
const BATCH_PAUSE: Duration = Duration::from_millis(100);
/// Devices per step of a full scan, about 10 ms of work. After a change of leader or settings a million
/// devices take minutes, but those that are read meanwhile are evaluated at once.
const SCAN_PAGE_SIZE: usize = 256;
/// Alert changes in one command: 100 KB at 500 bytes each.
const MAX_CHANGES_PER_COMMAND: usize = 200;
/// Timeout for one commit.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Evaluates the rules while `held` names a claim, until `stop` is cancelled.
pub(crate) async fn run_evaluator(
    cluster: Cluster,
    held: watch::Receiver<Option<Epoch>>,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    while_claim_held(held, &stop, |epoch| EvaluationTask::new(cluster.clone(), epoch).run()).await
}

/// Sends pending notifications while `held` names a claim, until `stop` is cancelled.
pub(crate) async fn run_notifier(
    cluster: Cluster,
    held: watch::Receiver<Option<Epoch>>,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    while_claim_held(held, &stop, |epoch| Notifier::new(cluster.clone(), epoch).run()).await
}

/// Position of a scan of all subjects.
enum FullScan {
    Devices(Vec<u8>),
    /// For those whose subject or rule is gone.
    Open(Vec<u8>),
}

/// Evaluates the rules under one claim. Its state is only in memory: a new leader starts with a full scan.
struct EvaluationTask {
    cluster: Cluster,
    claim: Epoch,
    settings_index: u64,
    /// The cluster version under which the rules were loaded; 0 before the first load.
    cluster_version: u32,
    /// `None`: this version cannot read them, so nothing is judged.
    rules: Option<Vec<AlertRule>>,
    targets: AlertTargets,
    watch: AlertDebouncer,
    scan: Option<FullScan>,
    /// Position of the continuous scan for age-based rules, and when it last advanced.
    age_scan: (Vec<u8>, std::time::Instant),
    /// When the networks are evaluated next; `None` while no unit has changed.
    networks_due: Option<std::time::Instant>,
    warned_of_limit: bool,
}

impl EvaluationTask {
    fn new(cluster: Cluster, claim: Epoch) -> Self {
        EvaluationTask {
            cluster,
            claim,
            settings_index: 0,
            cluster_version: 0,
            rules: Some(Vec::new()),
            targets: AlertTargets::default(),
            watch: AlertDebouncer::new(clock::now()),
            scan: None,
            age_scan: (Vec::new(), clock::monotonic()),
            networks_due: None,
            warned_of_limit: false,
        }
    }

    async fn run(mut self) -> anyhow::Result<()> {
        let mut changes = self.cluster.changes();
        let mut tick = tokio::time::interval(POLL_INTERVAL);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            let seen = changes.take();
            let found = self.evaluate(&seen)?;
            if !self.propose(&found).await {
                self.watch.handle_commit_failed(&found, clock::now());
                self.restart_scan();
            }
            tokio::time::sleep(BATCH_PAUSE).await;
            if self.scan.is_none() {
                tokio::select! {
                    () = changes.changed() => {}
                    _ = tick.tick() => {}
                }
            }
        }
    }

    fn restart_scan(&mut self) {
        self.scan = Some(FullScan::Devices(Vec::new()));
        self.networks_due = Some(clock::monotonic());
    }

    /// Evaluates the changed subjects, those that are due, and the next page of a full scan if one is
    /// running.
    fn evaluate(&mut self, seen: &ChangeSet) -> anyhow::Result<Vec<AlertChange>> {
        let tables = self.cluster.view();
        let meta = rows::meta(&tables)?;
        if (meta.settings_index, meta.cluster_version) != (self.settings_index, self.cluster_version) {
            self.reload_rules(&meta);
        }
        let rules = match self.rules.clone() {
            Some(rules) if !rules.is_empty() || meta.alerts_open > 0 => rules,
            Some(_) | None => {
                self.scan = None;
                return Ok(Vec::new());
            }
        };
        if seen.everything {
            self.restart_scan();
        }
        let now = clock::now();
        let settings = self.cluster.settings_of(&meta).ok().flatten().unwrap_or_default();
        let judge = RuleEvaluator::new(&rules, &tables)?.with_settings(settings);
        let mut subjects: BTreeSet<String> = BTreeSet::from(["cluster".to_owned()]);
        for (table, key) in &seen.rows {
            let name = String::from_utf8_lossy(key);
            match table {
                Table::Devices => subjects.insert(format!("device/{name}")),
                Table::Units => subjects.insert(format!("unit/{name}")),
                _ => false,
            };
        }
        if seen.rows.iter().any(|(table, _)| *table == Table::Units) {
            self.networks_due.get_or_insert_with(|| clock::monotonic() + NETWORK_INTERVAL);
        }
        if self.networks_due.take_if(|due| *due <= clock::monotonic()).is_some() {
            subjects.insert(NETWORKS.to_owned());
        }
        subjects.extend(self.watch.due_subjects(now));
        self.scan = match self.scan.take() {
            None => None,
            Some(FullScan::Devices(from)) => {
                if from.is_empty() && self.has_rules_for(RuleScope::Unit) {
                    subjects
                        .extend(rows::units(&tables)?.into_iter().map(|unit| format!("unit/{}", unit.unit)));
                }
                match self.next_device_page(&tables, &from, &mut subjects)? {
                    Some(next) => Some(FullScan::Devices(next)),
                    None => Some(FullScan::Open(Vec::new())),
                }
            }
            Some(FullScan::Open(from)) => {
                let (open, next) = judge.open_subjects(&from, SCAN_PAGE_SIZE)?;
                subjects.extend(open);
                next.map(FullScan::Open)
            }
        };
        let interval =
            |rule: &AlertRule| if rule.builtin.is_some() { BUILTIN_AGE_SCAN_INTERVAL } else { POLL_INTERVAL };
        let interval = rules.iter().filter(|rule| rule.condition.depends_on_time()).map(interval).min();
        if interval.is_some_and(|interval| clock::monotonic().duration_since(self.age_scan.1) >= interval) {
            let next = self.next_device_page(&tables, &self.age_scan.0, &mut subjects)?;
            self.age_scan = (next.unwrap_or_default(), clock::monotonic());
        }
        let mut changes = Vec::new();
        for subject in parent_subjects(subjects) {
            for verdict in judge.evaluate(&subject)? {
                changes.extend(self.watch.handle_result(verdict, now));
            }
        }
        self.watch.drop_due(now);
        if changes.iter().any(|change| change.subject.starts_with(NETWORKS)) {
            self.networks_due = Some(clock::monotonic());
        }
        for change in &mut changes {
            change.targets = self.targets.of_rule(&change.rule).to_vec();
        }
        Ok(changes)
    }

    fn has_rules_for(&self, scope: RuleScope) -> bool {
        self.rules.iter().flat_map(|rules| rules.iter()).any(|rule| rule.condition.scope() == scope)
    }

    /// Adds the next page of devices to `into`, if any rule concerns devices. Returns the key to continue
    /// from.
    fn next_device_page(
        &self,
        tables: &DbView,
        from: &[u8],
        into: &mut BTreeSet<String>,
    ) -> anyhow::Result<Option<Vec<u8>>> {
        if !self.has_rules_for(RuleScope::Device) && !self.has_rules_for(RuleScope::Supply) {
            return Ok(None);
        }
        let page = tables.range(Table::Devices, from, SCAN_PAGE_SIZE)?;
        let next = page.last().filter(|_| page.len() == SCAN_PAGE_SIZE).map(|(key, _)| key_after(key));
        into.extend(page.iter().map(|(key, _)| format!("device/{}", String::from_utf8_lossy(key))));
        Ok(next)
    }

    /// Loads the rules in force and starts a full scan.
    fn reload_rules(&mut self, meta: &Meta) {
        let settings = self.cluster.settings();
        if settings.as_ref().is_err_and(SettingsError::is_transient) {
            return;
        }
        (self.settings_index, self.cluster_version) = (meta.settings_index, meta.cluster_version);
        let before = self.rules.take().unwrap_or_default();
        (self.rules, self.targets) = match settings.map(Option::unwrap_or_default) {
            Ok(settings) => (
                Some(rules_in_force(&settings, meta.cluster_version)),
                AlertTargets::from_settings(&settings),
            ),
            Err(error) => {
                tracing::error!(%error, "the settings cannot be read: no alert is raised or cleared");
                (None, AlertTargets::default())
            }
        };
        self.watch.handle_rules_changed(&before, self.rules.as_deref().unwrap_or_default());
        self.restart_scan();
    }

    /// True when all of it was committed; what was not is judged again.
    async fn propose(&mut self, changes: &[AlertChange]) -> bool {
        for some in changes.chunks(MAX_CHANGES_PER_COMMAND) {
            let alert =
                Alert { claim: self.claim.0, settings_index: self.settings_index, changes: some.to_vec() };
            match self.cluster.propose_as_leader(Kind::Alert(alert), COMMIT_TIMEOUT).await {
                Ok(outcome) => match outcome.result {
                    Some(Answer::Changes(why)) if !std::mem::replace(&mut self.warned_of_limit, true) => {
                        tracing::warn!(%why, "alerts are left out: narrow the conditions of [[alert]]");
                    }
                    _ => {}
                },
                Err(error) => {
                    tracing::debug!(%error, "alerts not committed yet");
                    return false;
                }
            }
        }
        true
    }
}

/// Maps supplies to their device, nodes to the cluster and a network to all networks, so that each is evaluated once.
fn parent_subjects(subjects: BTreeSet<String>) -> BTreeSet<String> {
    let device = |name: String| match name.split_once("/supply/") {
        Some((device, _)) if device.starts_with("device/") => device.to_owned(),
        _ => name,
    };
    let nodes = |name: String| if name.starts_with("node/") { "cluster".to_owned() } else { name };
    let networks = |name: String| if name.starts_with(NETWORKS) { NETWORKS.to_owned() } else { name };
    subjects.into_iter().map(device).map(nodes).map(networks).collect()
}

#[cfg(test)]
mod tests;
