//! Identity jobs: resolves the devices, decisions and review cases that a job names, among those that are not hidden.

use quire_cluster::Cluster;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableReadExt as _};
use quire_proto::message;
use quire_proto::store::decide_identity::What as Decision;
use quire_proto::store::{DecisionRow, Merge, ReviewRow, Split};
use quire_proto::upstream::IdentityJob;
use quire_proto::upstream::identity_job::What;

use super::{JobFailure, checked_name, find_device, refusal};
use crate::upstream::report::{are_visible, case_alias, visible_devices_of_decision};

/// Limit on the pieces of evidence in one split.
const MAX_EVIDENCE: usize = 64;
/// Length limit of one piece of evidence. A face joins a vendor, a serial number, a MAC and an engine ID.
const MAX_EVIDENCE_BYTES: usize = 1024;

/// Checks an identity job, and returns the decision to commit.
pub(super) fn resolve(cluster: &Cluster, job: IdentityJob) -> Result<Decision, JobFailure> {
    let tables = cluster.view();
    let meta = rows::meta(&tables)?;

    match job.what.ok_or_else(|| refusal(message::unknown_request("decision")))? {
        What::Merge(merge) => Ok(Decision::Merge(Merge {
            into: find_device(cluster, &merge.into)?,
            from: find_device(cluster, &merge.from)?,
        })),
        What::Split(split) => {
            let is_too_long = |evidence: &String| evidence.len() > MAX_EVIDENCE_BYTES;
            if split.evidence.len() > MAX_EVIDENCE || split.evidence.iter().any(is_too_long) {
                return Err(refusal("no device has so much evidence"));
            }
            Ok(Decision::Split(Split {
                device: find_device(cluster, &split.device)?,
                evidence: split.evidence,
            }))
        }
        What::Undo(number) => {
            let row: Option<DecisionRow> = tables.row(Table::Decisions, &rows::number_key(number))?;
            match row {
                Some(row) if visible_devices_of_decision(&tables, &meta, &row)?.is_some() => {
                    Ok(Decision::Undo(number))
                }
                _ => Err(refusal(
                    message::decision_unknown(number).followed_by(": the site's report lists them"),
                )),
            }
        }
        What::KeepApart(case) => {
            let case = checked_name(&case)?;
            let key = cluster.alias_key()?;
            let cases: Vec<ReviewRow> = tables.all(Table::Review, &[])?;
            match cases.into_iter().find(|row| row.id == case || case_alias(&key, row) == case) {
                Some(row) if are_visible(&tables, &meta, &row.devices)? => Ok(Decision::Settle(row.id)),
                _ => Err(refusal(
                    message::case_unknown(case)
                        .followed_by(" waits for review: the site's report lists them"),
                )),
            }
        }
    }
}
