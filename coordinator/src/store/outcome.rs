//! Helpers that all command handlers share: rejecting a command, and writing its line in the audit log.
//!
//! A rejection is a normal outcome that goes back to the proposer. Only a `TableError` stops the node.

use quire_proto::store::AuditRow;
use quire_proto::store::outcome::Result as Answer;

use super::rows::number_key;
use super::tables::{Overlay, Table};

pub(crate) fn refuse(why: impl Into<String>) -> Answer {
    Answer::Rejected(why.into())
}

pub(crate) fn audit(tables: &mut Overlay<'_>, index: u64, at_ms: u64, by: &str, what: String) {
    tables.put(Table::Audit, &number_key(index), &AuditRow { at_ms, by: by.to_owned(), what });
}
