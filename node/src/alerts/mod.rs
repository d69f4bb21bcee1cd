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

mod details;
mod log_line;
mod mail;
mod monthly_mail;
mod no_leader;
mod notifier;
mod test_message;
mod webhook;

use std::collections::BTreeSet;
use std::time::Duration;

use quire_cluster::{ChangeSet, Cluster, DbView, SettingsError, clock, while_claim_held};
use quire_coordinator::alert::{AlertDebouncer, RuleEvaluator, rules_in_force, snooze};
use quire_coordinator::condition::field::RuleScope;
use quire_coordinator::raft::deadlines::COMMIT_TIMEOUT;
use quire_coordinator::schedule::pacing;
use quire_coordinator::schedule::unit_totals::UnitTotals;
use quire_coordinator::settings::AlertRule;
use quire_coordinator::store::alert_keys::NETWORKS;
use quire_coordinator::store::tables::{Table, TableRead as _, key_after};
use quire_coordinator::store::{loss_list, rows};
use quire_proto::id::Epoch;
use quire_proto::store::command::Kind;
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{Alert, AlertChange, LossList, Meta};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::alert_targets::AlertTargets;

pub(crate) use log_line::log_alert_change;
pub(crate) use monthly_mail::run_monthly_mail;
pub(crate) use no_leader::run_no_leader_alert;
use notifier::Notifier;
pub(crate) use test_message::send_test_message;

/// Evaluation interval while the log is idle, for conditions that must last a while or depend on age.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between two steps of the scan for silent devices, if only the built-in rule needs it. A pass over 100,000
/// devices then takes about an hour, while the rule's limit is three days.
const BUILTIN_AGE_SCAN_INTERVAL: Duration = Duration::from_secs(10);
/// The shortest interval between two evaluations of the networks while they change. Each evaluation reads all units.
const NETWORK_INTERVAL: Duration = Duration::from_secs(2);
/// Pause between two evaluations, so that a busy log is evaluated in batches.
const BATCH_PAUSE: Duration = Duration::from_millis(100);
/// Devices per step of a full scan, about 10 ms of work. After a change of leader or settings a million
/// devices take minutes, but those that are read meanwhile are evaluated at once.
const SCAN_PAGE_SIZE: usize = 256;
/// Alert changes in one command: 100 KB at 500 bytes each.
const MAX_CHANGES_PER_COMMAND: usize = 200;

/// Evaluates the rules while `held_claim` has an epoch, until `stop` is cancelled.
pub(crate) async fn run_evaluator(
    cluster: Cluster,
    held_claim: watch::Receiver<Option<Epoch>>,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    while_claim_held(held_claim, &stop, |epoch| EvaluationTask::new(cluster.clone(), epoch).run()).await
}

/// Sends pending notifications while `held_claim` has an epoch, until `stop` is cancelled. `own_console` is the URL
/// of this node's console.
pub(crate) async fn run_notifier(
    cluster: Cluster,
    own_console: String,
    held_claim: watch::Receiver<Option<Epoch>>,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    while_claim_held(held_claim, &stop, |epoch| {
        Notifier::new(cluster.clone(), own_console.clone(), epoch).run()
    })
    .await
}

/// Position of a scan of all subjects.
enum FullScan {
    Devices(Vec<u8>),
    /// The open alerts, to find those whose subject or rule is gone.
    Open(Vec<u8>),
}

/// Position of the continuous scan of devices for rules that depend on age.
struct AgeScan {
    next_key: Vec<u8>,
    advanced_at: std::time::Instant,
}

/// Evaluates the rules under one claim. Its state is only in memory: a new leader starts with a full scan.
struct EvaluationTask {
    cluster: Cluster,
    claim: Epoch,
    settings_index: u64,
    /// The cluster version under which the rules were loaded; 0 before the first load.
    cluster_version: u32,
    /// `None` if this release cannot read the settings. Nothing is evaluated then.
    rules: Option<Vec<AlertRule>>,
    targets: AlertTargets,
    debouncer: AlertDebouncer,
    scan: Option<FullScan>,
    age_scan: AgeScan,
    /// When the networks are evaluated next; `None` while they have not changed.
    networks_due: Option<std::time::Instant>,
    /// The last [`Cluster::networks_version`].
    networks_version: u64,
    /// The losses as last read. The change feed does not track their row.
    losses: LossList,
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
            debouncer: AlertDebouncer::new(clock::now()),
            scan: None,
            age_scan: AgeScan { next_key: Vec::new(), advanced_at: clock::monotonic() },
            networks_due: None,
            networks_version: 0,
            losses: LossList::default(),
            warned_of_limit: false,
        }
    }

    async fn run(mut self) -> anyhow::Result<()> {
        let mut changes = self.cluster.changes();
        let mut tick = tokio::time::interval(POLL_INTERVAL);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);

        loop {
            self.end_snoozes().await?;

            let changed = changes.take();
            let proposed = self.evaluate(&changed)?;
            if !self.propose(&proposed).await {
                self.debouncer.handle_commit_failed(&proposed, clock::now());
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

    /// Ends the snoozes whose time is over. One whose end is not committed stays due.
    async fn end_snoozes(&mut self) -> anyhow::Result<()> {
        let ends = snooze::due_ends(&self.cluster.view(), clock::now())?;
        for end in ends {
            if let Err(error) = self.cluster.propose_as_leader(Kind::EndSnooze(end), COMMIT_TIMEOUT).await {
                tracing::debug!(%error, "the end of a snooze is not committed yet");
                break;
            }
        }
        Ok(())
    }

    fn restart_scan(&mut self) {
        self.scan = Some(FullScan::Devices(Vec::new()));
        self.networks_due = Some(clock::monotonic());
    }

    /// Evaluates the changed subjects, those that are due, and the next page of a full scan if one is
    /// running.
    fn evaluate(&mut self, changed: &ChangeSet) -> anyhow::Result<Vec<AlertChange>> {
        let version = self.cluster.networks_version()?;
        let losses = loss_list::read(&self.cluster.view())?;
        if self.networks_version != version || self.losses != losses {
            self.networks_version = version;
            self.losses = losses;

            let pause = NETWORK_INTERVAL
                .max(pacing::scan_interval(self.cluster.with_unit_totals(UnitTotals::row_count)?));
            self.networks_due.get_or_insert_with(|| clock::monotonic() + pause);
        }

        let tables = self.cluster.view();
        let meta = rows::meta(&tables)?;
        if meta.settings_index != self.settings_index || meta.cluster_version != self.cluster_version {
            self.reload_rules(&meta);
        }

        let rules = match self.rules.clone() {
            Some(rules) if !rules.is_empty() || meta.alerts_open > 0 => rules,
            Some(_) | None => {
                self.scan = None;
                return Ok(Vec::new());
            }
        };
        if changed.everything {
            self.restart_scan();
        }

        let now = clock::now();
        let settings = self.cluster.settings_of(&tables, &meta).ok().flatten().unwrap_or_default();
        let evaluator = RuleEvaluator::new(&rules, &tables)?.with_settings(settings);

        let mut subjects = self.changed_subjects(changed);
        subjects.extend(self.debouncer.due_subjects(now));
        self.advance_full_scan(&tables, &evaluator, &mut subjects)?;
        self.advance_age_scan(&tables, &rules, &mut subjects)?;

        let mut changes = Vec::new();
        for subject in parent_subjects(subjects) {
            for verdict in evaluator.evaluate(&subject)? {
                changes.extend(self.debouncer.handle_result(verdict, now));
            }
        }
        self.debouncer.drop_due(now);

        if changes.iter().any(|change| change.subject.starts_with(NETWORKS)) {
            self.networks_due = Some(clock::monotonic());
        }
        for change in &mut changes {
            change.targets = self.targets.of_rule(&change.rule).to_vec();
            evaluator.add_unread_printers(change)?;
        }
        Ok(changes)
    }

    /// Returns the cluster, the devices and units whose rows have changed, and the networks if they are due.
    fn changed_subjects(&mut self, changed: &ChangeSet) -> BTreeSet<String> {
        let mut subjects = BTreeSet::from(["cluster".to_owned()]);
        let has_unit_rules = self.has_rules_for(RuleScope::Unit);
        for (table, key) in &changed.rows {
            let name = String::from_utf8_lossy(key);
            match table {
                Table::Devices => subjects.insert(format!("device/{name}")),
                Table::Units if has_unit_rules => subjects.insert(format!("unit/{name}")),
                _ => false,
            };
        }

        if self.networks_due.take_if(|due| *due <= clock::monotonic()).is_some() {
            subjects.insert(NETWORKS.to_owned());
        }
        subjects
    }

    /// Adds the next page of the full scan to `subjects`, if a scan is running.
    fn advance_full_scan(
        &mut self,
        tables: &DbView,
        evaluator: &RuleEvaluator<'_, DbView>,
        subjects: &mut BTreeSet<String>,
    ) -> anyhow::Result<()> {
        self.scan = match self.scan.take() {
            None => None,
            Some(FullScan::Devices(from)) => {
                if from.is_empty() && self.has_rules_for(RuleScope::Unit) {
                    let units = rows::units(tables)?;
                    subjects.extend(units.into_iter().map(|unit| format!("unit/{}", unit.unit)));
                }
                match self.next_device_page(tables, &from, subjects)? {
                    Some(next) => Some(FullScan::Devices(next)),
                    None => Some(FullScan::Open(Vec::new())),
                }
            }
            Some(FullScan::Open(from)) => {
                let (open, next) = evaluator.open_subjects(&from, SCAN_PAGE_SIZE)?;
                subjects.extend(open);
                next.map(FullScan::Open)
            }
        };
        Ok(())
    }

    /// Adds the next page of devices to `subjects`, if a rule depends on age and its scan interval has passed.
    fn advance_age_scan(
        &mut self,
        tables: &DbView,
        rules: &[AlertRule],
        subjects: &mut BTreeSet<String>,
    ) -> anyhow::Result<()> {
        let interval_of =
            |rule: &AlertRule| if rule.builtin.is_some() { BUILTIN_AGE_SCAN_INTERVAL } else { POLL_INTERVAL };
        let age_rules = rules.iter().filter(|rule| rule.condition.depends_on_time());
        let Some(interval) = age_rules.map(interval_of).min() else { return Ok(()) };
        if clock::monotonic().duration_since(self.age_scan.advanced_at) < interval {
            return Ok(());
        }

        let next = self.next_device_page(tables, &self.age_scan.next_key, subjects)?;
        self.age_scan = AgeScan { next_key: next.unwrap_or_default(), advanced_at: clock::monotonic() };
        Ok(())
    }

    fn has_rules_for(&self, scope: RuleScope) -> bool {
        self.rules.iter().flat_map(|rules| rules.iter()).any(|rule| rule.condition.scope() == scope)
    }

    /// Adds the next page of devices to `subjects`, if any rule concerns devices. Returns the key to continue from.
    fn next_device_page(
        &self,
        tables: &DbView,
        from: &[u8],
        subjects: &mut BTreeSet<String>,
    ) -> anyhow::Result<Option<Vec<u8>>> {
        if !self.has_rules_for(RuleScope::Device) && !self.has_rules_for(RuleScope::Supply) {
            return Ok(None);
        }

        let page = tables.range(Table::Devices, from, SCAN_PAGE_SIZE)?;
        let is_full = page.len() == SCAN_PAGE_SIZE;
        let next = if is_full { page.last().map(|(key, _)| key_after(key)) } else { None };
        subjects.extend(page.iter().map(|(key, _)| format!("device/{}", String::from_utf8_lossy(key))));
        Ok(next)
    }

    /// Loads the rules in force and starts a full scan.
    fn reload_rules(&mut self, meta: &Meta) {
        let settings = self.cluster.settings();
        if settings.as_ref().is_err_and(SettingsError::is_transient) {
            return;
        }

        self.settings_index = meta.settings_index;
        self.cluster_version = meta.cluster_version;
        let old_rules = self.rules.take().unwrap_or_default();
        match settings.map(Option::unwrap_or_default) {
            Ok(settings) => {
                self.rules = Some(rules_in_force(&settings));
                self.targets = AlertTargets::from_settings(&settings);
            }
            Err(error) => {
                tracing::error!(
                    %error,
                    "the settings cannot be read: no alert is raised or cleared; upgrade this node, or \
                     apply the settings again"
                );
                self.rules = None;
                self.targets = AlertTargets::default();
            }
        }

        self.debouncer.handle_rules_changed(&old_rules, self.rules.as_deref().unwrap_or_default());
        self.restart_scan();
    }

    /// Proposes the changes. Returns false if a commit fails; the caller then evaluates their subjects again.
    async fn propose(&mut self, changes: &[AlertChange]) -> bool {
        for chunk in changes.chunks(MAX_CHANGES_PER_COMMAND) {
            let alert =
                Alert { claim: self.claim.0, settings_index: self.settings_index, changes: chunk.to_vec() };
            let outcome = match self.cluster.propose_as_leader(Kind::Alert(alert), COMMIT_TIMEOUT).await {
                Ok(outcome) => outcome,
                Err(error) => {
                    tracing::debug!(%error, "alerts not committed yet");
                    return false;
                }
            };

            if let Some(Answer::Changes(why)) = outcome.result
                && !self.warned_of_limit
            {
                self.warned_of_limit = true;
                tracing::warn!(%why, "the site has too many alerts, so some are not raised: narrow the conditions of [[alert]]");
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
