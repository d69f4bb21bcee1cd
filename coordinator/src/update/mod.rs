//! The update of a site's nodes to a new release.
//!
//! This file has the replicated state. Each node reports its own step, and the leader gives one node at a time the
//! turn to install (`order`). `health` judges a node's trial, and `status` describes the update. A new leader or a
//! restarted node continues from the row.
//!
//! Invariant: a node installs only after its `Installing` report was committed, which needs the turn. So no two nodes
//! are on trial at once, and none begins after a cancellation or a failure. Only a new update may abandon the trial of
//! a node that is offline. That node's updater gets no more health reports, and rolls back.
//!
//! Invariant: the cluster version does not rise while a node is on trial, because the previous release must still be
//! able to open the node's data.

pub mod health;
mod order;
mod status;

use quire_proto::message::{self, SiteMessage};
use quire_proto::store::node_update::Step;
use quire_proto::store::self_update::What;
use quire_proto::store::update_row::Phase;
use quire_proto::store::{
    EndUpdate, Member, Meta, NodeUpdate, Outcome, SelfUpdate, StartUpdate, UpdateRow, UpdateTurn,
};

use crate::store::outcome::{audit, changed, rejected, storable_code};
use crate::store::rows;
use crate::store::tables::{Overlay, Table, TableError, TableRead, TableReadExt as _};
use crate::version::{VERSION_10, VERSION_11};

pub use order::{UpdateDecision, UpdateView};
pub use status::UpdateState;

/// The row's key in [`Table::Meta`].
const KEY: &[u8] = b"update";

/// Whether all members understand [`SelfUpdate`]. The proposer checks this.
pub fn is_supported(meta: &Meta) -> bool {
    meta.cluster_version >= VERSION_10
}

/// The stored state, without the nodes that were removed since.
pub fn row(tables: &(impl TableRead + ?Sized)) -> Result<UpdateRow, TableError> {
    let mut row: UpdateRow = tables.row(Table::Meta, KEY)?.unwrap_or_default();
    if !row.nodes.is_empty() {
        let members = rows::members(tables)?;
        let is_member = |node: u64| members.iter().any(|member| member.id == node);
        row.nodes.retain(|report| is_member(report.node));
        row.turn.take_if(|turn| !is_member(turn.node));
    }
    Ok(row)
}

/// A node's last report; an empty one if it has made none.
pub fn report_of(row: &UpdateRow, node: u64) -> NodeUpdate {
    let found = row.nodes.iter().find(|report| report.node == node);
    found.cloned().unwrap_or_else(|| NodeUpdate { node, attempt: row.attempt, ..NodeUpdate::default() })
}

/// The node whose updater may still put the previous release back.
pub fn node_on_trial(row: &UpdateRow) -> Option<u64> {
    row.nodes.iter().find(|report| is_on_trial(report.step())).map(|report| report.node)
}

/// Whether some node may still return to an earlier release, so that the cluster version must not rise.
pub fn may_roll_back(row: &UpdateRow) -> bool {
    row.nodes.iter().any(|report| is_on_trial(report.step()) || report.has_abandoned_trial)
}

/// The command that ends an update as failed.
pub fn failure(tables: &impl TableRead, attempt: u64, why: SiteMessage) -> Result<What, TableError> {
    Ok(What::End(EndUpdate { attempt, failure: why.text, coded: storable_code(tables, why.coded)? }))
}

/// Abandons the trial of a node that is offline, unless the request for `version` only repeats the running update.
fn abandon_offline_trial(row: &mut UpdateRow, meta: &Meta, version: &str) {
    if meta.cluster_version < VERSION_11 || (row.phase() == Phase::Running && row.version == version) {
        return;
    }

    for report in &mut row.nodes {
        if is_on_trial(report.step()) && rows::node_liveness(meta, report.node).is_none() {
            report.set_step(Step::Failed);
            report.has_abandoned_trial = true;
        }
    }
}

fn is_on_trial(step: Step) -> bool {
    matches!(step, Step::Installing | Step::Trial)
}

fn is_final(step: Step) -> bool {
    matches!(step, Step::Updated | Step::Failed | Step::RolledBack)
}

fn name_of(members: &[Member], node: u64) -> &str {
    members.iter().find(|member| member.id == node).map_or("", |member| &member.name)
}

/// The result of a step: a line for the audit log if it deserves one, or the reason for a refusal.
type StepResult = Result<Option<String>, SiteMessage>;

pub(crate) fn apply(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    command: &SelfUpdate,
) -> Result<Outcome, TableError> {
    let mut row = row(tables)?;
    let members = rows::members(tables)?;

    let result = match &command.what {
        Some(What::Start(release)) => {
            abandon_offline_trial(&mut row, &rows::meta(tables)?, &release.version);
            start(&mut row, &members, index, release)
        }
        Some(What::Cancel(_)) => Ok(cancel(&mut row)),
        Some(What::Report(report)) => record_report(&mut row, &members, report),
        Some(What::Turn(turn)) => give_turn(&mut row, UpdateTurn { since_ms: at_ms, ..turn.clone() }),
        Some(What::RevokeTurn(_)) => Ok(None),
        Some(What::End(outcome)) => end(&mut row, outcome),
        None => Err(message::unknown_request("request")),
    };
    let line = match result {
        Ok(line) => line,
        Err(why) => return Ok(rejected(why)),
    };

    // A node that is on trial keeps its turn until the trial ends.
    let is_revoked = row.phase() != Phase::Running || matches!(command.what, Some(What::RevokeTurn(_)));
    if is_revoked && node_on_trial(&row).is_none() {
        row.turn = None;
    }

    row.coded = storable_code(tables, row.coded)?;
    tables.put(Table::Meta, KEY, &row);

    if let Some(line) = &line {
        audit(tables, index, at_ms, &command.by, line.clone());
    }
    Ok(changed(line.unwrap_or_default().into()))
}

/// Starts the update to a release, or resumes it if a node is still on trial with that release.
fn start(row: &mut UpdateRow, members: &[Member], index: u64, release: &StartUpdate) -> StepResult {
    let StartUpdate { job, version, manifests } = release.clone();

    if let Some(node) = node_on_trial(row) {
        if row.version != version || !matches!(row.phase(), Phase::Running | Phase::Cancelled) {
            let name = name_of(members, node);
            return Err(message::update_busy(name, &row.version));
        }
        row.job = job;
        row.set_phase(Phase::Running);
        return Ok(Some(format!("resumed the update to release {version}")));
    }

    for Member { id, name, .. } in members.iter().filter(|member| member.version != version) {
        let platform = report_of(row, *id).platform;
        if platform.is_empty() {
            return Err(message::update_not_enabled(name));
        }
        if !manifests.iter().any(|manifest| manifest.platform == platform) {
            return Err(message::update_lacks_platform(&version, platform, name));
        }
    }

    let line = format!("started the update to release {version}");
    let reset = |NodeUpdate { node, platform, has_abandoned_trial, .. }| NodeUpdate {
        node,
        platform,
        has_abandoned_trial,
        attempt: index,
        ..NodeUpdate::default()
    };
    let nodes = row.nodes.drain(..).map(reset).collect();
    *row = UpdateRow { attempt: index, job, version, manifests, nodes, ..UpdateRow::default() };
    row.set_phase(Phase::Running);
    Ok(Some(line))
}

fn cancel(row: &mut UpdateRow) -> Option<String> {
    if row.phase() != Phase::Running {
        return None;
    }

    row.set_phase(Phase::Cancelled);
    Some(format!("cancelled the update to release {}", row.version))
}

fn give_turn(row: &mut UpdateRow, turn: UpdateTurn) -> StepResult {
    let is_free = row.phase() == Phase::Running && row.attempt == turn.attempt && row.turn.is_none();
    if !is_free || report_of(row, turn.node).step() != Step::Ready {
        return Err("the update has changed meanwhile".into());
    }

    row.turn = Some(turn);
    Ok(None)
}

fn end(row: &mut UpdateRow, outcome: &EndUpdate) -> StepResult {
    if row.phase() != Phase::Running || row.attempt != outcome.attempt {
        return Err("the update has ended already".into());
    }

    row.detail.clone_from(&outcome.failure);
    row.coded.clone_from(&outcome.coded);
    let (phase, line) = match outcome.failure.as_str() {
        "" => (Phase::Updated, format!("every node runs release {}", row.version)),
        why => (Phase::Failed, format!("the update to release {} failed: {why}", row.version)),
    };
    row.set_phase(phase);
    Ok(Some(line))
}

/// Stores a node's report of its own step. A step that failed or was rolled back ends the update.
fn record_report(row: &mut UpdateRow, members: &[Member], report: &NodeUpdate) -> StepResult {
    let before = report_of(row, report.node).step();
    let step = report.step();
    check_report(row, members, report, before)?;

    row.nodes.retain(|other| other.node != report.node);
    row.nodes.push(report.clone());
    if step == before {
        return Ok(None);
    }

    row.turn.take_if(|turn| turn.node == report.node && !is_on_trial(step));
    let Some(line) = describe_step(report, name_of(members, report.node), &row.version) else {
        return Ok(None);
    };

    let final_phase = match step {
        Step::Failed if matches!(row.phase(), Phase::Running | Phase::Cancelled) => Some(Phase::Failed),
        Step::RolledBack => Some(Phase::RolledBack),
        _ => None,
    };
    if let Some(phase) = final_phase {
        row.set_phase(phase);
        row.detail.clone_from(&line.text);
        row.coded = line.coded;
    }
    Ok(Some(line.text))
}

/// Refuses a report that is outdated, out of turn or premature. `before` is the node's last stored step.
fn check_report(
    row: &UpdateRow,
    members: &[Member],
    report: &NodeUpdate,
    before: Step,
) -> Result<(), SiteMessage> {
    let step = report.step();

    // A proposal that timed out may be committed after a later one.
    let goes_back = step != before && (is_final(before) || (is_on_trial(before) && step < before));
    if report.attempt != row.attempt || goes_back {
        return Err("the report is out of date".into());
    }

    if is_on_trial(step) && row.turn.as_ref().is_none_or(|turn| turn.node != report.node) {
        return Err("it is not this node's turn".into());
    }

    // After a roll-back, the member's row still names the new release until the previous program corrects it. If the
    // trial ended before that, the row would let the cluster version rise.
    let runs_release = members.iter().any(|member| member.id == report.node && member.version == row.version);
    if is_on_trial(before) && matches!(step, Step::RolledBack | Step::Failed) && runs_release {
        return Err("the node has not reported its version yet".into());
    }
    Ok(())
}

/// The audit line for the step of the node called `name`; `None` for steps that are not logged.
fn describe_step(report: &NodeUpdate, name: &str, version: &str) -> Option<SiteMessage> {
    let why = &report.detail;
    let line: SiteMessage = match report.step() {
        Step::Installing => format!("node `{name}` installs release {version}").into(),
        Step::Updated => format!("node `{name}` runs release {version}").into(),
        Step::Failed if why.contains(health::UPDATER_SILENT) => {
            message::update_without_updater(name, version, why)
        }
        Step::Failed => message::update_not_installed(name, version, why),
        Step::RolledBack if why.contains(health::NOT_REJOINED) => {
            message::update_not_rejoined(name, version, why)
        }
        Step::RolledBack => message::update_rolled_back(name, version, why),
        Step::None | Step::Downloading | Step::Ready | Step::Trial => return None,
    };
    Some(line)
}

#[cfg(test)]
mod tests;
