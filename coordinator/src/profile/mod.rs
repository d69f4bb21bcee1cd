//! Versions of device profiles (Rhai scripts) in the replicated state.
//!
//! This module applies the commands that put and remove profiles and report their runs. Every node runs the
//! same source, identified by hash, after a trial on one node. The proposer checks that a source compiles;
//! nothing here knows the language. `rollout` has the rules for when and how a trial ends.
//!
//! Invariant: a trial is decided in `state::apply`, from run counts that the nodes commit. No node's clock or
//! memory decides alone.

pub mod rollout;

use std::collections::BTreeMap;

use quire_proto::id::NodeId;
use quire_proto::message::{self, CodedMessage, SiteMessage};
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{
    Meta, Outcome, ProfileMatches, PutScript, RemoveScript, ReportScripts, ScriptCount, ScriptRow,
    ScriptRuns, ScriptTrial, ScriptVerdict, ScriptVersion,
};

use crate::store::outcome::{audit, changed, refuse, rejected, storable_code};
use crate::store::rows;
use crate::store::tables::{Overlay, Table, TableError, TableReadExt as _};
use crate::version::VERSION_11;
use rollout::{RolloutVerdict, RunCounts};

/// The most profiles in a cluster. With three versions of 64 KB each that is at most 48 MB; in practice a few hundred
/// KB.
pub const MAX_PROFILES: usize = 256;
/// Size limit of a source. A device family's profile has 2 to 5 KB.
pub const MAX_SOURCE_BYTES: usize = 64 * 1024;

/// The version that a node must run: the one on trial if this node hosts the trial, or else the active one.
pub fn version_for_node(row: &ScriptRow, node: NodeId) -> Option<ScriptVersion> {
    let on_trial = row.trial.as_ref().filter(|trial| trial.node == node.0);
    on_trial.and_then(|trial| trial.version.clone()).or_else(|| active_version(row))
}

/// The active version; `None` while the first version is on trial, or after it was rolled back.
pub fn active_version(row: &ScriptRow) -> Option<ScriptVersion> {
    (!row.sha256.is_empty()).then(|| ScriptVersion {
        version: row.version.clone(),
        source: row.source.clone(),
        sha256: row.sha256.clone(),
        put_at_ms: row.put_at_ms,
        by: row.by.clone(),
        index: row.index,
        counts: row.counts.clone(),
    })
}

fn set_active_version(row: &mut ScriptRow, version: Option<ScriptVersion>) {
    let ScriptVersion { version, source, sha256, put_at_ms, by, index, counts } = version.unwrap_or_default();
    row.version = version;
    row.source = source;
    row.sha256 = sha256;
    row.put_at_ms = put_at_ms;
    row.by = by;
    row.index = index;
    row.counts = counts;
}

/// The runs of a version, summed over all nodes.
pub fn total_runs(counts: &[ScriptCount]) -> RunCounts {
    let of_node = |count: &ScriptCount| RunCounts { runs: count.runs, failures: count.failures };
    counts.iter().map(of_node).fold(RunCounts::default(), RunCounts::plus)
}

/// The error of a version's failed run, from the node that reported last. Empty if no run failed.
fn last_error(counts: &[ScriptCount]) -> String {
    let failed = counts.iter().filter(|count| !count.error.is_empty());
    failed.max_by_key(|count| count.serial).map(|count| count.error.clone()).unwrap_or_default()
}

/// Stores a new version. It goes on trial, unless `put.now` is set or no node can host a trial.
pub(crate) fn put(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    put: &PutScript,
) -> Result<Outcome, TableError> {
    if put.name.is_empty() || put.sha256.len() != 32 {
        return Ok(rejected("a profile needs a name and the SHA-256 of its source"));
    }
    if put.source.len() > MAX_SOURCE_BYTES {
        return Ok(rejected(format!("a profile has at most {MAX_SOURCE_BYTES} octets")));
    }

    let before: Option<ScriptRow> = tables.row(Table::Scripts, put.name.as_bytes())?;
    if before.is_none() && rows::scripts(tables)?.len() >= MAX_PROFILES {
        return Ok(rejected(message::too_many_profiles(MAX_PROFILES)));
    }

    let mut row = before.unwrap_or_else(|| ScriptRow { name: put.name.clone(), ..ScriptRow::default() });
    let is_same =
        |version: Option<&ScriptVersion>| version.is_some_and(|version| version.sha256 == put.sha256);
    let on_trial = row.trial.take();
    if row.sha256 == put.sha256 {
        save(tables, row)?;
        return Ok(changed(message::profile_already_active(&put.name)));
    }
    if !put.now && is_same(on_trial.as_ref().and_then(|trial| trial.version.as_ref())) {
        return Ok(changed(message::profile_already_on_trial(&put.name)));
    }

    let version = ScriptVersion {
        version: put.version.clone(),
        source: put.source.clone(),
        sha256: put.sha256.clone(),
        put_at_ms: at_ms,
        by: put.by.clone(),
        index,
        counts: Vec::new(),
    };
    row.refused = None;
    let replaced = active_version(&row).map(|old| format!(" over {}", old.version)).unwrap_or_default();
    let number = format!("{}{replaced}", put.version);

    let matches = if supports_matches(tables)? { put.matches.clone() } else { Vec::new() };
    let trial_host = choose_node(tables, &matches, None)?;
    let what = match trial_host {
        Some((node, name)) if !put.now => {
            row.trial = Some(ScriptTrial { version: Some(version), node, since_ms: at_ms, matches });
            message::profile_on_trial(&put.name, number, name)
        }
        Some(_) | None => {
            promote(&mut row, version);
            message::profile_put(&put.name, number)
        }
    };

    save(tables, row)?;
    audit(tables, index, at_ms, &put.by, what.text.clone());
    Ok(changed(what))
}

/// Removes a profile, or only stops its trial if `remove.trial_only` is set.
pub(crate) fn remove(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    remove: &RemoveScript,
) -> Result<Outcome, TableError> {
    let Some(mut row) = tables.row::<ScriptRow>(Table::Scripts, remove.name.as_bytes())? else {
        return Ok(rejected(message::profile_unknown(&remove.name)));
    };

    let what = if remove.trial_only {
        let Some(version) = row.trial.take().and_then(|trial| trial.version) else {
            return Ok(rejected(message::profile_not_on_trial(&remove.name)));
        };
        let what = withdraw(&mut row, &version, message::profile_trial_stopped(&remove.by), at_ms);
        save(tables, row)?;
        what
    } else {
        tables.delete(Table::Scripts, remove.name.as_bytes());
        count_trials(tables)?;
        message::profile_removed(&remove.name)
    };

    audit(tables, index, at_ms, &remove.by, what.text.clone());
    Ok(changed(what))
}

/// Adds a node's run counts to the versions that it ran, and ends trials or rolls back if that is now due.
pub(crate) fn report(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    report: &ReportScripts,
) -> Result<Answer, TableError> {
    if rows::member(tables, NodeId(report.node))?.is_none() {
        return Ok(refuse(format!("node {} is not a member", report.node)));
    }

    let mut changes = Vec::new();
    for runs in &report.runs {
        let Some(mut row) = tables.row::<ScriptRow>(Table::Scripts, runs.name.as_bytes())? else { continue };
        let was_untested = is_waiting_for_run(&row);
        add_runs(&mut row, report, runs);
        if was_untested
            && !is_waiting_for_run(&row)
            && let Some(trial) = &mut row.trial
        {
            // Restart the trial's clock. After a long wait, the first run alone would decide.
            trial.since_ms = at_ms;
        }

        changes.extend(evaluate_rollout(tables, &mut row, at_ms)?);
        save(tables, row)?;
    }

    for found in &report.trials {
        let Some(mut row) = tables.row::<ScriptRow>(Table::Scripts, found.name.as_bytes())? else { continue };
        let is_reported = |trial: &&mut ScriptTrial| {
            trial.version.as_ref().is_some_and(|version| version.sha256 == found.sha256)
        };
        if let Some(trial) = row.trial.as_mut().filter(is_reported)
            && supports_matches(tables)?
        {
            trial.matches.clone_from(&found.matches);
            changes.extend(evaluate_rollout(tables, &mut row, at_ms)?);
            save(tables, row)?;
        }
    }

    audit_changes(tables, index, at_ms, &changes);
    Ok(Answer::Done(true))
}

/// Whether the version on trial matches some devices but has never run.
fn is_waiting_for_run(row: &ScriptRow) -> bool {
    let has_run =
        |trial: &ScriptTrial| trial.version.iter().any(|version| total_runs(&version.counts).runs > 0);
    row.trial.as_ref().is_some_and(|trial| !trial.matches.is_empty() && !has_run(trial))
}

/// Whether the cluster version stores how many devices of each node match a profile.
fn supports_matches(tables: &Overlay<'_>) -> Result<bool, TableError> {
    Ok(rows::meta(tables)?.cluster_version >= VERSION_11)
}

/// Adds reported runs to the reporting node's count. A repeated report is recognised by its serial and ignored.
fn add_runs(row: &mut ScriptRow, report: &ReportScripts, runs: &ScriptRuns) {
    let on_trial = row.trial.as_mut().and_then(|trial| trial.version.as_mut());
    let counts = match on_trial.filter(|version| version.sha256 == runs.sha256) {
        Some(version) => &mut version.counts,
        None if row.sha256 == runs.sha256 => &mut row.counts,
        // The runs are of a version that is gone.
        None => return,
    };

    let at = counts.iter().position(|count| count.node == report.node).unwrap_or_else(|| {
        counts.push(ScriptCount { node: report.node, ..ScriptCount::default() });
        counts.len() - 1
    });
    let count = &mut counts[at];

    if report.serial > count.serial {
        count.serial = report.serial;
        count.runs = count.runs.saturating_add(runs.runs);
        count.failures = count.failures.saturating_add(runs.failures.min(runs.runs));
        if !runs.error.is_empty() {
            count.error.clone_from(&runs.error);
        }
    }
}

/// Evaluates every trial, because time passes and nodes disappear without any report.
pub(crate) fn evaluate_trials(tables: &mut Overlay<'_>, index: u64, at_ms: u64) -> Result<(), TableError> {
    let mut changes = Vec::new();
    for mut row in rows::scripts(tables)?.into_iter().filter(|row| row.trial.is_some()) {
        let before = row.clone();
        changes.extend(evaluate_rollout(tables, &mut row, at_ms)?);
        if row != before {
            save(tables, row)?;
        }
    }

    audit_changes(tables, index, at_ms, &changes);
    Ok(())
}

/// Ends or moves a trial, or rolls back the active version, if that is due. Returns the text for the audit.
fn evaluate_rollout(
    tables: &Overlay<'_>,
    row: &mut ScriptRow,
    at_ms: u64,
) -> Result<Option<String>, TableError> {
    let Some(trial) = row.trial.clone() else { return Ok(roll_back_if_failing(row, at_ms)) };
    let version = trial.version.unwrap_or_default();
    let new = total_runs(&version.counts);
    let old = total_runs(&row.counts);
    let age_ms = at_ms.saturating_sub(trial.since_ms);

    let is_untested = is_waiting_for_run(row) && age_ms < rollout::MAX_UNTESTED_MS;
    let verdict = if is_untested { RolloutVerdict::Wait } else { rollout::evaluate_trial(new, old, age_ms) };

    let name = row.name.clone();
    let number = version.version.clone();
    match verdict {
        RolloutVerdict::Keep => {
            row.trial = None;
            promote(row, version);
            let RunCounts { runs, failures } = new;
            Ok(Some(format!("profile `{name}` version {number} is in force: {runs} runs, {failures} failed")))
        }
        RolloutVerdict::RollBack => {
            row.trial = None;
            Ok(Some(record_rollback(row, &version, old, at_ms)))
        }
        RolloutVerdict::Wait => {
            let matches = trial.matches;
            let Some((node, node_name)) = choose_new_host(tables, trial.node, &matches, new.runs > 0)? else {
                return Ok(None);
            };
            row.trial = Some(ScriptTrial { version: Some(version), node, since_ms: at_ms, matches });
            Ok(Some(format!("profile `{name}` version {number} is on trial on node `{node_name}` now")))
        }
    }
}

/// The id and name of the node that a running trial must move to. `None` if it stays on `host`.
fn choose_new_host(
    tables: &Overlay<'_>,
    host: u64,
    matches: &[ProfileMatches],
    has_run: bool,
) -> Result<Option<(u64, String)>, TableError> {
    let can_host = can_host_trial(tables, host)?;
    // A node that reads no matching device cannot test the version, but another node may.
    let can_test = if has_run {
        true
    } else if matches.is_empty() {
        devices_per_node(tables)?.get(&host).is_some_and(|devices| *devices > 0)
    } else {
        matching_devices(matches, host) > 0
    };
    if can_host && can_test {
        return Ok(None);
    }

    let excluded = if can_host { None } else { Some(host) };
    let best = choose_node(tables, matches, excluded)?;
    Ok(best.filter(|(node, _)| *node != host))
}

/// Rolls back the active version if it fails more often than its predecessor.
fn roll_back_if_failing(row: &mut ScriptRow, at_ms: u64) -> Option<String> {
    let version = active_version(row)?;
    let old = row.before.as_ref().map(|before| total_runs(&before.counts)).unwrap_or_default();

    match rollout::evaluate_active(total_runs(&version.counts), old) {
        RolloutVerdict::RollBack => {
            let before = row.before.take();
            set_active_version(row, before);
            Some(record_rollback(row, &version, old, at_ms))
        }
        RolloutVerdict::Wait | RolloutVerdict::Keep => None,
    }
}

fn promote(row: &mut ScriptRow, version: ScriptVersion) {
    row.before = active_version(row);
    set_active_version(row, Some(version));
}

fn record_rollback(row: &mut ScriptRow, version: &ScriptVersion, old: RunCounts, at_ms: u64) -> String {
    let RunCounts { runs, failures } = total_runs(&version.counts);
    let why = message::profile_failing(failures, runs, old.failures, old.runs);
    withdraw(row, version, why, at_ms).text
}

/// Records that a version is no longer used. Returns the text for the audit.
fn withdraw(row: &mut ScriptRow, version: &ScriptVersion, why: SiteMessage, at_ms: u64) -> SiteMessage {
    let RunCounts { runs, failures } = total_runs(&version.counts);
    let what = message::profile_taken_back(&row.name, &version.version, &why);
    row.refused = Some(ScriptVerdict {
        version: version.version.clone(),
        sha256: version.sha256.clone(),
        why: why.text,
        coded: why.coded,
        at_ms,
        runs,
        failures,
        error: last_error(&version.counts),
    });
    what
}

/// True if the node is alive, and neither a witness nor draining.
fn can_host_trial(tables: &Overlay<'_>, node: u64) -> Result<bool, TableError> {
    let meta = rows::meta(tables)?;
    let member = rows::member(tables, NodeId(node))?;
    Ok(member.is_some_and(|member| !member.witness && !member.draining && is_heard(&meta, node)))
}

/// Whether the leader hears from the node, according to its claim. Until a claim has listed any node, all count as
/// heard.
fn is_heard(meta: &Meta, node: u64) -> bool {
    meta.heard.is_empty() || rows::node_liveness(meta, node).is_some()
}

/// How many devices each node reads.
fn devices_per_node(tables: &Overlay<'_>) -> Result<BTreeMap<u64, u64>, TableError> {
    let mut devices = BTreeMap::new();
    for unit in rows::units(tables)? {
        *devices.entry(unit.node).or_default() += u64::from(unit.devices);
    }
    Ok(devices)
}

fn matching_devices(matches: &[ProfileMatches], node: u64) -> u64 {
    matches.iter().find(|matches| matches.node == node).map_or(0, |matches| matches.devices)
}

/// The id and name of the best node for a trial: the one with the most matching devices, then the one with the most
/// devices, then the oldest.
fn choose_node(
    tables: &Overlay<'_>,
    matches: &[ProfileMatches],
    excluded: Option<u64>,
) -> Result<Option<(u64, String)>, TableError> {
    let devices = devices_per_node(tables)?;
    let meta = rows::meta(tables)?;
    let members = rows::members(tables)?;

    let candidates = members.into_iter().filter(|member| {
        !member.witness && !member.draining && Some(member.id) != excluded && is_heard(&meta, member.id)
    });
    let best = candidates.max_by_key(|member| {
        let device_count = devices.get(&member.id).copied().unwrap_or(0);
        (matching_devices(matches, member.id), device_count, std::cmp::Reverse(member.id))
    });

    Ok(best.map(|member| (member.id, member.name)))
}

fn save(tables: &mut Overlay<'_>, mut row: ScriptRow) -> Result<(), TableError> {
    if let Some(refused) = &mut row.refused {
        refused.coded = storable_code(tables, refused.coded.take())?;
    }
    tables.put(Table::Scripts, row.name.as_bytes(), &row);
    count_trials(tables)
}

/// Updates `meta.trials`, so that renewing a claim need not look for trials while there are none.
fn count_trials(tables: &mut Overlay<'_>) -> Result<(), TableError> {
    let trials = rows::scripts(tables)?.iter().filter(|row| row.trial.is_some()).count();
    let trials = u32::try_from(trials).unwrap_or(u32::MAX);

    let mut meta = rows::meta(tables)?;
    if meta.trials != trials {
        meta.trials = trials;
        rows::put_meta(tables, &meta);
    }
    Ok(())
}

/// Joins the changes into one line, because the audit has one line per log entry.
fn audit_changes(tables: &mut Overlay<'_>, index: u64, at_ms: u64, changes: &[String]) {
    if !changes.is_empty() {
        audit(tables, index, at_ms, "cluster", changes.join("; "));
    }
}

/// All versions of a profile, the active one first.
pub fn list_versions(row: &ScriptRow) -> Vec<ListedVersion> {
    let entry = |state: &'static str, node, version: ScriptVersion| ListedVersion {
        state,
        node,
        counts: total_runs(&version.counts),
        why: None,
        coded: None,
        error: last_error(&version.counts),
        version,
    };

    let mut listed = Vec::new();
    listed.extend(active_version(row).map(|version| entry("active", None, version)));
    if let Some(trial) = &row.trial {
        listed.extend(trial.version.clone().map(|version| entry("trial", Some(NodeId(trial.node)), version)));
    }
    if let Some(refused) = &row.refused {
        let ScriptVerdict { version, sha256, why, at_ms, runs, failures, error, coded } = refused.clone();
        let version = ScriptVersion { version, sha256, put_at_ms: at_ms, ..ScriptVersion::default() };
        let counts = RunCounts { runs, failures };
        listed.push(ListedVersion {
            state: "taken-back",
            node: None,
            version,
            counts,
            why: Some(why),
            coded,
            error,
        });
    }
    listed
}

/// One version of a profile, for listings.
#[derive(Clone, Debug, PartialEq)]
pub struct ListedVersion {
    /// `active`, `trial` or `taken-back`.
    pub state: &'static str,
    /// The node that hosts its trial.
    pub node: Option<NodeId>,
    /// Has no source if it was taken back.
    pub version: ScriptVersion,
    /// Its runs on all nodes.
    pub counts: RunCounts,
    /// Why it was taken back.
    pub why: Option<String>,
    /// The code of `why`.
    pub coded: Option<CodedMessage>,
    /// The error of its last failed run; empty if none failed.
    pub error: String,
}

#[cfg(test)]
mod tests;
