//! Helpers that all command handlers share: rejecting a command, and writing its line in the audit log.
//!
//! A rejection is a normal outcome that goes back to the proposer. Only a `TableError` stops the node.
//!
//! The texts of audit lines and rejections may differ between releases, and so between the nodes of a partly upgraded cluster.

use quire_proto::message::{CodedMessage, SiteMessage};
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{AuditRow, Outcome};

use super::rows::{self, number_key};
use super::tables::{Overlay, Table, TableError, TableRead};
use crate::version::{VERSION_11, VERSION_14};

pub(crate) fn refuse(why: impl Into<String>) -> Answer {
    Answer::Rejected(why.into())
}

/// A rejection that may become a job's result. `state::apply` sets the index.
pub(crate) fn rejected(why: impl Into<SiteMessage>) -> Outcome {
    let SiteMessage { text, coded } = why.into();
    Outcome { index: 0, result: Some(Answer::Rejected(text)), coded }
}

/// Like [`rejected`], for a command that took effect.
pub(crate) fn changed(what: SiteMessage) -> Outcome {
    Outcome { index: 0, result: Some(Answer::Changes(what.text)), coded: what.coded }
}

/// A message's code, for storing in a row or a command. `None` until all members can store codes.
pub(crate) fn storable_code(
    tables: &impl TableRead,
    coded: Option<CodedMessage>,
) -> Result<Option<CodedMessage>, TableError> {
    if coded.is_none() || rows::meta(tables)?.cluster_version < VERSION_11 {
        return Ok(None);
    }
    Ok(coded)
}

/// Writes the audit log's line for the log entry at `index`.
pub(crate) fn audit(tables: &mut Overlay<'_>, index: u64, at_ms: u64, by: &str, what: String) {
    tables.put(
        Table::Audit,
        &number_key(index),
        &AuditRow { at_ms, by: by.to_owned(), what, ..AuditRow::default() },
    );
}

/// Like [`audit`], for a row that names its subject. That is left out until all members can store it.
pub(crate) fn audit_with_subject(
    tables: &mut Overlay<'_>,
    index: u64,
    row: AuditRow,
) -> Result<(), TableError> {
    if rows::meta(tables)?.cluster_version < VERSION_14 {
        audit(tables, index, row.at_ms, &row.by, row.what);
    } else {
        tables.put(Table::Audit, &number_key(index), &row);
    }
    Ok(())
}
