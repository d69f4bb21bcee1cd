//! The replicated state machine: applies each log entry to the tables.
//!
//! This module dispatches commands and handles those for claims and enrolment. In this folder:
//!
//! - `plan` grants and drops units, and `blocks` moves ranges between blocks and rows of their own.
//! - `record` applies observations, `record_dedup` skips repeated ones, and `prefetch` batches their reads.
//! - `put_settings` applies new settings, and `recover` a recovery.
//! - `first_answer` repeats a network's silent ranges after its first answer.
//! - `reach` stores which networks each node can reach.
//! - `retire` retires a device, or all replaced ones.
//! - `job_dedup` makes retried jobs idempotent.
//! - `timeline` records changes of the leader and of units' owners.
//! - `tokens` creates API tokens, and revokes tokens. `logins` has the console's links and sessions.
//!
//! Invariant: only [`apply`] writes tables, and only from the log. It is a function of the tables, the log
//! index and the command, which carries the time. A rejected command is a normal outcome; an error means that
//! the underlying store is broken. Clusters from before the first release (`version::MIN_CLUSTER_VERSION`) are
//! refused, so `apply` has no rules for them.
//!
//! Invariant: the leader's time bounds all others. The leader stamps each command that it accepts
//! (`led_at_ms`). Readings are corrected against that time, and requests, join tokens and profile trials
//! count from it.
//!
//! Invariant: a plan or an outbox acknowledgement counts only under the claim in force. In a planned move the
//! grant names the former owner (`UnitRow.from`) until that node releases the unit, so two nodes never work
//! on one unit.
//!
//! If the Web Admin knows a later claim than this log, the cluster was rolled back. The next renewal then raises the
//! claim in force above that one, unless a recovery lies between the two. If the Web Admin refuses the cluster again
//! within a day, a clone is raising its claim too, and this cluster stops doing so. The Web Admin admits it again once
//! the clone is gone.
//!
//! Settings with new credentials, another port or lifted exclusions start a sweep of all units at once: the
//! operator is waiting for the result, and the next scheduled sweep may be days away.

mod blocks;
pub(crate) mod divided_sweeps;
mod first_answer;
pub(crate) mod job_dedup;
pub mod logins;
mod members;
mod plan;
pub(crate) mod prefetch;
mod printer_reach;
pub mod put_settings;
mod reach;
pub(crate) mod record;
mod record_dedup;
pub mod recover;
mod retire;
pub(crate) mod searches;
mod sweep_requests;
pub mod timeline;
pub(crate) mod tokens;
mod twins;

use bytes::Bytes;
use quire_proto::id::NodeId;
use quire_proto::message;
use quire_proto::message::RefusalCode;
use quire_proto::store::ask::What as AskWhat;
use quire_proto::store::command::Kind;
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{
    Ack, Ask, AuditRow, Bootstrap, Claim, Command, CreateToken, DeviceRow, DismissConnectPrompt, Enroll,
    ForgetReaches, Link, Meta, Outcome, PutUpstreamIdentities, SetUpstreamMode, TokenRow,
};
#[cfg(test)]
use quire_proto::store::{Join, Member, Plan, Releases, RemoveMember, UnitRow, UpdateMember};

use crate::discovery::segments;
use crate::identity::{lookup, overrides, review};
use crate::metering::{accepted_loss, expiry, history};
use crate::planner::cost;
use crate::raft::{admission, divergence, rotation, upgrade};
use crate::schedule::{sweep_marks, usm_refusals};
use crate::store::events::{self, IdAllocator};
use crate::store::outcome::{audit, audit_with_subject, changed, refuse, rejected};
use crate::store::rows::{self, number_key};
use crate::store::tables::{Overlay, Table, TableError, TableReadExt};
use crate::store::{address_index, retention};
use crate::upstream::{alert_updates, device_updates, outbox, resume};
use crate::{alert, migrate, profile};

/// How far a claim is raised above the one that the Web Admin prefers. A clone's next claims, one higher at
/// each of its starts, stay below it. If two clones had the same claim, neither would be refused.
const CLAIM_RAISE_STEP: u64 = 1 << 24;

/// A cluster raises its claim only if the Web Admin has not preferred another claim for this long.
const CLAIM_RAISE_COOLDOWN_MS: u64 = rows::DAY_MS;

/// Applies the log entry at `index`.
///
/// # Errors
/// Only when the underlying store fails. The node must then stop.
pub fn apply(tables: &mut Overlay<'_>, index: u64, command: &Command) -> Result<Outcome, TableError> {
    if let Some(stored) = job_dedup::stored_outcome(tables, &command.job)? {
        return Ok(Outcome { index, ..stored });
    }

    let outcome = dispatch(tables, index, command)?;
    if !outcome.result.as_ref().is_some_and(rotation::is_transient) {
        job_dedup::store_outcome(tables, index, command.at_ms, &command.job, &outcome)?;
    }

    address_index::update(tables)?;
    crate::store::retention_cursor::update(tables)?;
    Ok(Outcome { index, ..outcome })
}

/// Decodes a log entry and passes it to [`apply`]. An entry that is not a command is rejected.
pub fn apply_encoded(tables: &mut Overlay<'_>, index: u64, encoded: Bytes) -> Result<Outcome, TableError> {
    match <Command as prost::Message>::decode(encoded) {
        Ok(command) => apply(tables, index, &command),
        Err(reason) => Ok(Outcome { index, ..rejected(format!("cannot decode the command: {reason}")) }),
    }
}

fn dispatch(tables: &mut Overlay<'_>, index: u64, command: &Command) -> Result<Outcome, TableError> {
    // The proposer's clock may be wrong. A time that binds other nodes, or that they compare with their last read or
    // sweep, is therefore the leader's.
    let at_ms = command.at_ms;
    let led_at_ms = if command.led_at_ms == 0 { at_ms } else { command.led_at_ms };

    let answer = match &command.kind {
        Some(Kind::Bootstrap(bootstrap)) => apply_bootstrap(tables, bootstrap)?,
        Some(Kind::Record(record)) => {
            Answer::RecordedThrough(record::apply(tables, index, at_ms, led_at_ms, record)?)
        }
        Some(Kind::Plan(plan)) => plan::apply_plan(tables, index, at_ms, plan)?,
        Some(Kind::Claim(claim)) => apply_claim(tables, index, at_ms, claim)?,
        Some(Kind::PutSettings(settings)) => put_settings::put_settings(tables, index, led_at_ms, settings)?,
        Some(Kind::CreateToken(token)) => create_token(tables, index, at_ms, led_at_ms, token),
        Some(Kind::Join(join)) => members::apply_join(tables, index, led_at_ms, join)?,
        Some(Kind::UpdateMember(update)) => members::update_member(tables, index, at_ms, update)?,
        Some(Kind::RemoveMember(remove)) => members::remove_member(tables, index, at_ms, remove)?,
        Some(Kind::JoinWithSecret(join)) => members::join_with_secret(tables, index, led_at_ms, join)?,
        Some(Kind::RemoveOffline(remove)) => members::remove_offline(tables, index, led_at_ms, remove)?,
        Some(Kind::SetClusterSecret(set)) => members::set_secret(tables, index, led_at_ms, set)?,
        Some(Kind::Ack(ack)) => apply_ack(tables, led_at_ms, ack)?,
        Some(Kind::Enroll(enroll)) => apply_enroll(tables, index, at_ms, enroll)?,
        Some(Kind::SetUpstreamProxy(set)) => crate::upstream::proxy::apply(tables, index, at_ms, set)?,
        Some(Kind::UpdateUpstream(update)) => resume::apply(tables, index, at_ms, update)?,
        Some(Kind::SelfUpdate(step)) => return crate::update::apply(tables, index, led_at_ms, step),
        Some(Kind::PutUpstreamIdentities(identities)) => put_upstream_identities(tables, identities)?,
        Some(Kind::ReportReach(report)) => reach::apply_report(tables, index, report)?,
        Some(Kind::ReportProbes(report)) => printer_reach::apply_unit_probes(tables, report)?,
        Some(Kind::ReportPrinterReach(report)) => printer_reach::apply_report(tables, report)?,
        Some(Kind::Ask(ask)) => return apply_ask(tables, index, led_at_ms, ask),
        Some(Kind::CreateApiToken(token)) => tokens::create_api_token(tables, index, at_ms, token),
        Some(Kind::SetUpstreamMode(mode)) => set_upstream_mode(tables, index, at_ms, mode)?,
        Some(Kind::PutScript(script)) => return profile::put(tables, index, led_at_ms, script),
        Some(Kind::RemoveScript(script)) => return profile::remove(tables, index, at_ms, script),
        Some(Kind::ReportScripts(report)) => profile::report(tables, index, led_at_ms, report)?,
        Some(Kind::ChangeApprovals(change)) => profile::approvals::apply(tables, index, led_at_ms, change)?,
        Some(Kind::LoginAttempt(attempt)) => profile::login_attempts::apply(tables, led_at_ms, attempt)?,
        Some(Kind::ReportExploration(report)) => segments::apply_report(tables, index, led_at_ms, report)?,
        Some(Kind::DecideSegment(decide)) => {
            return segments::apply_decision(tables, index, at_ms, led_at_ms, decide);
        }
        Some(Kind::ForgetReaches(forget)) => forget_reaches(tables, forget)?,
        Some(Kind::Recover(recover)) => recover::apply(tables, index, at_ms, recover)?,
        Some(Kind::DecideIdentity(decide)) => return review::apply_decision(tables, index, at_ms, decide),
        Some(Kind::SetDevice(set)) => overrides::set(tables, index, at_ms, set)?,
        Some(Kind::RetireDevice(retire)) => retire::apply(tables, index, led_at_ms, retire)?,
        Some(Kind::AcceptLostMeters(accept)) => accepted_loss::apply(tables, index, led_at_ms, accept)?,
        Some(Kind::NoteExposure(note)) => {
            crate::exposure::apply::note_changes(tables, index, led_at_ms, note)?
        }
        Some(Kind::RecordExposureChecks(checks)) => {
            crate::exposure::apply::record_checks(tables, led_at_ms, checks)?
        }
        Some(Kind::RevokeToken(revoke)) => tokens::revoke(tables, index, at_ms, revoke)?,
        Some(Kind::MergeLogins(changes)) => logins::apply(tables, changes)?,
        Some(Kind::DismissConnectPrompt(dismiss)) => dismiss_connect_prompt(tables, index, at_ms, dismiss)?,
        Some(Kind::MarkNoPrinters(mark)) => crate::doubts::marks::apply(tables, index, led_at_ms, mark)?,
        Some(Kind::RecordDiagnoses(found)) => crate::silence::apply::record(tables, index, at_ms, found)?,
        Some(Kind::Trial(trial)) => {
            plan::ensure_row(tables, &trial.unit, led_at_ms)?;
            sweep_marks::apply_trial(tables, trial)?
        }
        Some(Kind::Release(releases)) => plan::release_units(tables, releases)?,
        Some(Kind::Upgrade(upgrade)) => apply_upgrade(tables, index, at_ms, upgrade)?,
        Some(Kind::Alert(alert)) => alert::apply(tables, index, at_ms, alert)?,
        Some(Kind::AlertsTold(told)) => alert::record_deliveries(tables, at_ms, told)?,
        Some(Kind::Snooze(snooze)) => alert::snooze::begin(tables, index, led_at_ms, snooze)?,
        Some(Kind::EndSnooze(end)) => alert::snooze::end(tables, index, led_at_ms, end)?,
        Some(Kind::MonthlyMail(result)) => alert::monthly_mail::record(tables, led_at_ms, result)?,
        Some(Kind::ReportCosts(report)) => cost::apply(tables, report)?,
        Some(Kind::RouterTrial(trial)) => segments::apply_router_trial(tables, led_at_ms, trial)?,
        Some(Kind::Rotate(rotate)) => rotation::request(tables, index, at_ms, rotate)?,
        Some(Kind::BeginKey(begin)) => rotation::begin_key(tables, at_ms, begin)?,
        Some(Kind::Reseal(reseal)) => rotation::reseal(tables, index, at_ms, reseal)?,
        Some(Kind::BeginCa(begin)) => rotation::begin_ca(tables, begin)?,
        Some(Kind::FinishCa(finish)) => rotation::finish_ca(tables, index, at_ms, finish)?,
        Some(Kind::PutJobKeys(keys)) => rotation::put_job_keys(tables, keys)?,
        Some(Kind::ReportHeard(report)) => crate::hints::proposal::apply(tables, led_at_ms, report)?,
        Some(Kind::MakeRoom(_)) => Answer::Done(history::free_disk_space(tables, led_at_ms)?),
        Some(Kind::EngineRefusal(refusal)) => usm_refusals::record_refusal(tables, led_at_ms, refusal)?,
        None => refuse("this version does not know the command"),
    };
    Ok(Outcome { index, result: Some(answer), coded: None })
}

fn apply_bootstrap(tables: &mut Overlay<'_>, bootstrap: &Bootstrap) -> Result<Answer, TableError> {
    let mut meta = rows::meta(tables)?;
    if !meta.cluster_id.is_empty() {
        return Ok(refuse("the cluster exists already"));
    }

    meta.cluster_name.clone_from(&bootstrap.cluster_name);
    meta.cluster_id.clone_from(&bootstrap.cluster_id);
    meta.ca_certificate_der.clone_from(&bootstrap.ca_certificate_der);
    meta.ca_private_key_sealed.clone_from(&bootstrap.ca_private_key_sealed);
    if let Some(first) = &bootstrap.first {
        meta.cluster_version = first.cluster_version;
        tables.put(Table::Members, &number_key(first.id), first);
    }
    rows::put_meta(tables, &meta);

    admission::update(tables, |row| row.secret.clone_from(&bootstrap.secret))?;
    Ok(Answer::Done(true))
}

/// Raises the cluster version, and applies the new version's rules to what is stored.
fn apply_upgrade(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    to: &quire_proto::store::Upgrade,
) -> Result<Answer, TableError> {
    if crate::update::may_roll_back(&crate::update::row(tables)?) {
        return Ok(refuse("a node has a new release on trial, and may go back to the one before"));
    }

    let old_version = rows::meta(tables)?.cluster_version;
    let answer = upgrade::apply(tables, index, at_ms, to)?;
    migrate::run(tables, index, at_ms, old_version)?;
    Ok(answer)
}

/// Makes or renews the leader's claim. Renewals also drive periodic work: expiry, resyncs and profile trials.
fn apply_claim(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    claim: &Claim,
) -> Result<Answer, TableError> {
    let mut meta = rows::meta(tables)?;
    timeline::record_claim(tables, &meta, at_ms, claim)?;

    let is_renewal = claim.renews != 0;
    if !is_renewal {
        // The previous claim may have been raised above this log index.
        meta.claim_epoch = index.max(meta.claim_epoch.saturating_add(1));
        meta.claim_node = claim.node;
    } else if claim.renews != meta.claim_epoch || claim.node != meta.claim_node {
        return Ok(refuse(format!("claim {} is no longer in force: {} is", claim.renews, meta.claim_epoch)));
    }
    divergence::record_claim(tables, index, at_ms, is_renewal.then_some(meta.claim_renewed_at_ms))?;

    let link = claim.link.clone().unwrap_or_default();
    let mut lost_through = link.ahead;
    if raise_claim_if_outbid(&mut meta, index, at_ms, link.epoch) || has_lost_link_to_copy(&meta, &link) {
        // A number above the one of the previous rollback starts a resync of all devices below.
        lost_through = lost_through.max(meta.outbox_next).max(meta.lost_through.saturating_add(1));
    }

    let mut ids = IdAllocator::new(index, at_ms);
    expiry::handle_claim(tables, &mut meta, &mut ids, &claim.heard)?;
    events::count_and_prune(tables, &mut meta, &ids)?;

    if lost_through > meta.lost_through {
        device_updates::handle_rollback(tables, &mut meta, lost_through)?;
    } else {
        device_updates::continue_resync(tables, &mut meta)?;
    }

    retention::record_renewal(&mut meta, at_ms);
    meta.overdue.clone_from(&claim.overdue);
    meta.stopped.clone_from(&claim.stopped);
    // `epoch` and `ahead` serve only the rollback check above, and are not stored.
    meta.link = claim.link.is_some().then_some(Link { epoch: 0, ahead: 0, ..link });
    rows::put_meta(tables, &meta);
    admission::track_offline(tables, &meta)?;

    if meta.trials > 0 {
        profile::evaluate_trials(tables, index, at_ms)?;
    }
    Ok(Answer::Epoch(meta.claim_epoch))
}

/// Whether the Web Admin has just begun to prefer a copy of this cluster, whose device updates must later be overwritten.
fn has_lost_link_to_copy(meta: &Meta, link: &Link) -> bool {
    let is_outbid = |link: &Link| RefusalCode::of(&link.detail) == Some(RefusalCode::Epoch);
    meta.cluster_version >= crate::version::VERSION_15
        && is_outbid(link)
        && !meta.link.as_ref().is_some_and(is_outbid)
}

/// Raises the claim in force above `preferred_epoch`, the claim for which the Web Admin refuses it. Returns whether it
/// did.
///
/// This log never had that claim, so the cluster was restored to an earlier state.
fn raise_claim_if_outbid(meta: &mut Meta, index: u64, at_ms: u64, preferred_epoch: u64) -> bool {
    // If a recovery lies between the two claims, the other cluster is the newer one.
    if preferred_epoch < meta.claim_epoch || !recover::no_recovery_between(preferred_epoch, index) {
        return false;
    }

    // A cluster that is outbid again soon has a clone that raises its claim too. It gives up, or both would deliver.
    // The Web Admin admits it again once that clone is silent.
    let last_outbid_ms = std::mem::replace(&mut meta.claim_outbid_at_ms, at_ms);
    if last_outbid_ms != 0 && at_ms.saturating_sub(last_outbid_ms) <= CLAIM_RAISE_COOLDOWN_MS {
        return false;
    }

    meta.claim_epoch = preferred_epoch.saturating_add(CLAIM_RAISE_STEP);
    true
}

/// Stores a join token. Its expiry is shifted from the proposer's clock to the leader's, so it keeps its lifetime.
fn create_token(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    led_at_ms: u64,
    token: &CreateToken,
) -> Answer {
    let behind_ms = led_at_ms.saturating_sub(at_ms);
    let ahead_ms = at_ms.saturating_sub(led_at_ms);
    let row = TokenRow {
        id: token.id.clone(),
        secret_sha256: token.secret_sha256.clone(),
        expires_at_ms: token.expires_at_ms.saturating_add(behind_ms).saturating_sub(ahead_ms),
        used_by: 0,
        ca_sha256: token.ca_sha256.clone(),
    };

    tables.put(Table::Tokens, token.id.as_bytes(), &row);
    audit(tables, index, led_at_ms, &token.by, format!("created join token {}", token.id));
    Answer::Done(true)
}

/// Drops the outbox entries that the Web Admin has acknowledged.
fn apply_ack(tables: &mut Overlay<'_>, at_ms: u64, ack: &Ack) -> Result<Answer, TableError> {
    let mut meta = rows::meta(tables)?;
    if ack.claim != meta.claim_epoch {
        return Ok(refuse(format!("the acknowledgement's claim {} is not in force", ack.claim)));
    }

    let through = ack.through.min(meta.outbox_next.saturating_sub(1));
    outbox::trim(tables, &mut meta, through)?;
    crate::privacy::apply::count_sent_bytes(&mut meta, ack.sent_bytes, at_ms);
    rows::put_meta(tables, &meta);
    Ok(Answer::Done(true))
}

fn apply_enroll(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    enroll: &Enroll,
) -> Result<Answer, TableError> {
    let mut meta = rows::meta(tables)?;
    resume::handle_enroll(tables, &meta, enroll)?;

    meta.upstream = Some(Enroll { identities: Vec::new(), ..enroll.clone() });
    // If a restore loses this connection, the console must say so.
    meta.connect_prompt_dismissed = false;
    alert_updates::announce_all_open(tables, &mut meta)?;
    device_updates::start_resync(tables, &mut meta)?;
    rows::put_meta(tables, &meta);

    // Certificates that were issued for the previous site are not valid for this one.
    for mut member in rows::members(tables)? {
        let issued = enroll.identities.iter().find(|identity| identity.node == member.id);
        member.upstream_certificate_der =
            issued.map_or(Bytes::new(), |issued| issued.certificate_der.clone());
        tables.put(Table::Members, &number_key(member.id), &member);
    }

    audit(tables, index, at_ms, &enroll.by, format!("enrolled at {} as site {}", enroll.url, enroll.site));
    Ok(Answer::Done(true))
}

fn put_upstream_identities(
    tables: &mut Overlay<'_>,
    identities: &PutUpstreamIdentities,
) -> Result<Answer, TableError> {
    for identity in &identities.identities {
        if let Some(mut member) = rows::member(tables, NodeId(identity.node))? {
            member.upstream_certificate_der.clone_from(&identity.certificate_der);
            tables.put(Table::Members, &number_key(member.id), &member);
        }
    }
    Ok(Answer::Done(true))
}

/// Deletes every node's reach rows for networks that are no longer searched.
fn forget_reaches(tables: &mut Overlay<'_>, forget: &ForgetReaches) -> Result<Answer, TableError> {
    let meta = rows::meta(tables)?;
    if forget.claim != meta.claim_epoch {
        return Ok(refuse(format!("the claim {} is not in force", forget.claim)));
    }

    let segments: std::collections::BTreeSet<&String> = forget.segments.iter().collect();
    for row in rows::reaches(tables)? {
        if let Some(reach) = row.reach
            && segments.contains(&reach.segment)
        {
            tables.delete(Table::Reach, &rows::reach_key(NodeId(row.node), &reach.segment));
        }
    }
    Ok(Answer::Done(true))
}

/// Applies a one-time request of an operator or the Web Admin, and records it in the audit log.
fn apply_ask(tables: &mut Overlay<'_>, index: u64, at_ms: u64, ask: &Ask) -> Result<Outcome, TableError> {
    let mut row = AuditRow { at_ms, by: ask.by.clone(), ..AuditRow::default() };

    let what = match &ask.what {
        Some(AskWhat::SweepSegment(segment)) => {
            let is_for_all = segment.is_empty();
            let unit_count = sweep_requests::request_sweeps(tables, at_ms, segment)?;
            if unit_count == 0 {
                let why = if is_for_all {
                    message::nothing_to_sweep()
                } else {
                    message::network_not_searched(segment)
                };
                return Ok(rejected(why));
            }

            if is_for_all {
                segments::explore_again(tables, index, at_ms)?;
            }
            row.network.clone_from(segment);
            lookup::sweep_requested(unit_count)
        }
        Some(AskWhat::ReadDevice(id)) => {
            let Some(mut device) = tables.row::<DeviceRow>(Table::Devices, id.as_bytes())? else {
                return Ok(rejected(message::device_unknown(id)));
            };
            device.asked_at_ms = at_ms;
            tables.put(Table::Devices, id.as_bytes(), &device);
            message::read_requested(id)
        }
        Some(AskWhat::Explore(_)) => {
            segments::explore_again(tables, index, at_ms)?;
            "asked for an exploration of links and routers".into()
        }
        Some(AskWhat::Bundle(_)) => "asked for a support bundle".into(),
        Some(AskWhat::LearnMeters(id)) => format!("asked to learn the meters of device {id}").into(),
        Some(AskWhat::SupportJob(what)) => what.clone().into(),
        Some(AskWhat::RefuseJob(why)) => {
            audit(tables, index, at_ms, &ask.by, format!("refused a job: {why}"));
            return Ok(rejected(why.as_str()));
        }
        Some(AskWhat::Lead(id)) => {
            let Some(member) = rows::member(tables, NodeId(*id))? else {
                return Ok(rejected(format!("node {id} is not a member")));
            };
            format!("asked node `{}` to lead", member.name).into()
        }
        None => return Ok(rejected(message::unknown_request("request"))),
    };

    audit_with_subject(tables, index, AuditRow { what: what.text.clone(), ..row })?;
    Ok(changed(what))
}

fn set_upstream_mode(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    mode: &SetUpstreamMode,
) -> Result<Answer, TableError> {
    let mut meta = rows::meta(tables)?;
    meta.upstream_mode.clone_from(&mode.mode);
    rows::put_meta(tables, &meta);

    audit(tables, index, at_ms, &mode.by, format!("set the upstream mode to `{}`", mode.mode));
    Ok(Answer::Done(true))
}

fn dismiss_connect_prompt(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    dismiss: &DismissConnectPrompt,
) -> Result<Answer, TableError> {
    let mut meta = rows::meta(tables)?;
    meta.connect_prompt_dismissed = true;
    rows::put_meta(tables, &meta);

    audit(tables, index, at_ms, &dismiss.by, "dismissed the advice to connect to a Web Admin".to_owned());
    Ok(Answer::Done(true))
}

#[cfg(test)]
pub(crate) mod tests;

#[cfg(test)]
mod devices_tests;

#[cfg(test)]
mod alert_tests;

#[cfg(test)]
mod rotation_tests;
