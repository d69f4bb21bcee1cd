//! Versions of device profiles (Rhai scripts) in the replicated state.
//!
//! This module applies the commands that put and remove profiles and report their runs. Every node runs the
//! same source, identified by hash, after a trial on one node. The proposer checks that a source compiles;
//! nothing here knows the language. `rollout` has the rules for when and how a trial ends, `printers` the results that
//! they use, and `host` the choice of the trial's node. `approvals` and `login_attempts` limit what profiles send to
//! printers' pages.
//!
//! Invariant: a trial is decided in `state::apply`, from run counts that the nodes commit. No node's clock or
//! memory decides alone.

pub mod approvals;
mod host;
pub mod login_attempts;
pub mod printers;
pub mod rollout;

use quire_proto::id::NodeId;
use quire_proto::message::{self, CodedMessage, SiteMessage};
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{
    Outcome, PutScript, RemoveScript, ReportScripts, ScriptCount, ScriptRow, ScriptRuns, ScriptTrial,
    ScriptVerdict, ScriptVersion,
};

use crate::store::outcome::{audit, changed, refuse, rejected, storable_code};
use crate::store::rows;
use crate::store::tables::{Overlay, Table, TableError, TableReadExt as _};
use crate::version::{VERSION_11, VERSION_18};
use host::{choose_new_host, choose_node, matching_devices};
use printers::PrinterSample;
use rollout::{RolloutVerdict, RunCounts, VersionResults};

/// The most profiles in a cluster. With three versions of 64 KB each that is at most 48 MB; in practice a few hundred
/// KB.
pub const MAX_PROFILES: usize = 256;
/// Size limit of a source. A device family's profile has 2 to 5 KB.
pub const MAX_SOURCE_BYTES: usize = 64 * 1024;

/// The version on trial, if this node hosts the trial. The node runs it beside the active one, and stores none of its values.
pub fn trial_version(row: &ScriptRow, node: NodeId) -> Option<ScriptVersion> {
    row.trial.as_ref().filter(|trial| trial.node == node.0)?.version.clone()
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
        printers: row.printers.clone(),
    })
}

fn set_active_version(row: &mut ScriptRow, version: Option<ScriptVersion>) {
    let ScriptVersion { version, source, sha256, put_at_ms, by, index, counts, printers } =
        version.unwrap_or_default();
    row.version = version;
    row.source = source;
    row.sha256 = sha256;
    row.put_at_ms = put_at_ms;
    row.by = by;
    row.index = index;
    row.counts = counts;
    row.printers = printers;
}

/// The runs of a version, summed over all nodes.
pub fn total_runs(counts: &[ScriptCount]) -> RunCounts {
    let of_node = |count: &ScriptCount| RunCounts { runs: count.runs, failures: count.failures };
    counts.iter().map(of_node).fold(RunCounts::default(), RunCounts::plus)
}

/// The error of a version's failed run, from the node that reported last. Empty if no run failed.
fn last_error(counts: &[ScriptCount]) -> RunError {
    let failed = counts.iter().filter(|count| !count.error.is_empty());
    let last = failed.max_by_key(|count| count.serial);
    last.map(|count| RunError { text: count.error.clone(), ip: count.error_ip.clone() }).unwrap_or_default()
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
        printers: None,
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
        add_runs(&mut row, report, runs, counts_printers(tables)?);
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

/// Whether the cluster version stores the results of each printer.
fn counts_printers(tables: &Overlay<'_>) -> Result<bool, TableError> {
    Ok(rows::meta(tables)?.cluster_version >= VERSION_18)
}

/// Adds reported runs to the reporting node's count. A repeated report is recognised by its serial and ignored.
fn add_runs(row: &mut ScriptRow, report: &ReportScripts, runs: &ScriptRuns, counts_printers: bool) {
    let on_trial = row.trial.as_mut().and_then(|trial| trial.version.as_mut());
    let (counts, printers) = match on_trial.filter(|version| version.sha256 == runs.sha256) {
        Some(version) => (&mut version.counts, &mut version.printers),
        None if row.sha256 == runs.sha256 => (&mut row.counts, &mut row.printers),
        // The runs are of a version that is gone.
        None => return,
    };

    let at = counts.iter().position(|count| count.node == report.node).unwrap_or_else(|| {
        counts.push(ScriptCount { node: report.node, ..ScriptCount::default() });
        counts.len() - 1
    });
    let count = &mut counts[at];

    if report.serial <= count.serial {
        return;
    }

    count.serial = report.serial;
    count.runs = count.runs.saturating_add(runs.runs);
    count.failures = count.failures.saturating_add(runs.failures.min(runs.runs));
    if !runs.error.is_empty() {
        count.error.clone_from(&runs.error);
        count.error_ip = if counts_printers { runs.error_ip.clone() } else { String::new() };
    }

    if let Some(reported) = runs.printers.as_ref().filter(|_| counts_printers) {
        let mut sample = PrinterSample::of(printers.as_ref());
        sample.add(reported);
        *printers = Some(sample.to_results(reported.replaces_built_in));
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
    let counts_printers = counts_printers(tables)?;
    let Some(trial) = row.trial.clone() else { return Ok(roll_back_if_failing(row, counts_printers, at_ms)) };
    let version = trial.version.unwrap_or_default();
    let active = active_version(row);
    let new = total_runs(&version.counts);
    let age_ms = at_ms.saturating_sub(trial.since_ms);

    let is_untested = is_waiting_for_run(row) && age_ms < rollout::MAX_UNTESTED_MS;
    let verdict = if is_untested {
        RolloutVerdict::Wait
    } else if counts_printers {
        results_of(&version, active.as_ref())
            .judge_trial(matching_devices(&trial.matches, trial.node), age_ms)
    } else {
        rollout::evaluate_trial(new, total_runs(&row.counts), age_ms)
    };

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
            let why = rollback_reason(&version, active.as_ref(), counts_printers);
            Ok(Some(withdraw(row, &version, why, at_ms).text))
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

fn results_of(version: &ScriptVersion, before: Option<&ScriptVersion>) -> VersionResults {
    let replaces_built_in = version.printers.as_ref().is_some_and(|printers| printers.replaces_built_in);
    let uploaded = before.map(|before| PrinterSample::of(before.printers.as_ref()));

    VersionResults {
        runs: total_runs(&version.counts),
        printers: PrinterSample::of(version.printers.as_ref()),
        before: uploaded.or_else(|| replaces_built_in.then(PrinterSample::default)),
    }
}

/// Rolls back the active version if it is worse than its predecessor.
fn roll_back_if_failing(row: &mut ScriptRow, counts_printers: bool, at_ms: u64) -> Option<String> {
    let version = active_version(row)?;
    let is_failing = if counts_printers {
        results_of(&version, row.before.as_ref()).needs_rollback()
    } else {
        rollout::evaluate_active(total_runs(&version.counts), runs_of(row.before.as_ref()))
            == RolloutVerdict::RollBack
    };
    if !is_failing {
        return None;
    }

    let before = row.before.take();
    let why = rollback_reason(&version, before.as_ref(), counts_printers);
    set_active_version(row, before);
    Some(withdraw(row, &version, why, at_ms).text)
}

fn runs_of(version: Option<&ScriptVersion>) -> RunCounts {
    version.map(|version| total_runs(&version.counts)).unwrap_or_default()
}

fn promote(row: &mut ScriptRow, version: ScriptVersion) {
    row.before = active_version(row);
    set_active_version(row, Some(version));
}

fn rollback_reason(
    version: &ScriptVersion,
    before: Option<&ScriptVersion>,
    counts_printers: bool,
) -> SiteMessage {
    let printers = PrinterSample::of(version.printers.as_ref());
    // A trial may have had all its runs before the cluster was upgraded.
    if counts_printers && printers.count() > 0 {
        return message::profile_failing_printers(printers.failing(), printers.count());
    }

    let new = total_runs(&version.counts);
    let old = runs_of(before);
    message::profile_failing(new.failures, new.runs, old.failures, old.runs)
}

/// Records that a version is no longer used. Returns the text for the audit.
fn withdraw(row: &mut ScriptRow, version: &ScriptVersion, why: SiteMessage, at_ms: u64) -> SiteMessage {
    let RunCounts { runs, failures } = total_runs(&version.counts);
    let what = message::profile_taken_back(&row.name, &version.version, &why);
    let error = last_error(&version.counts);
    row.refused = Some(ScriptVerdict {
        version: version.version.clone(),
        sha256: version.sha256.clone(),
        why: why.text,
        coded: why.coded,
        at_ms,
        runs,
        failures,
        error: error.text,
        error_ip: error.ip,
    });
    what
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
        let ScriptVerdict { version, sha256, why, at_ms, runs, failures, error, error_ip, coded } =
            refused.clone();
        let version = ScriptVersion { version, sha256, put_at_ms: at_ms, ..ScriptVersion::default() };
        let counts = RunCounts { runs, failures };
        listed.push(ListedVersion {
            state: "taken-back",
            node: None,
            version,
            counts,
            why: Some(why),
            coded,
            error: RunError { text: error, ip: error_ip },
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
    pub error: RunError,
}

/// The error of a run. Its text may quote any value of the printer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RunError {
    pub text: String,
    /// The printer's address; empty if the error was stored below cluster version 18.
    pub ip: String,
}

#[cfg(test)]
mod tests;
