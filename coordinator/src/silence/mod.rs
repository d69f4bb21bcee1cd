//! Why printers do not answer, and whether that needs a person.
//!
//! `apply` stores the facts in each printer's row: its missed reads, the latest probe, and its earlier absences. The leader
//! derives the rest. `site` reads the silent printers, and `habit` says which are overdue. `probes` chooses those to probe,
//! and `batch` and `address` explain what came back. `losses` groups the printers that need a person, `wording` describes
//! them, and `range` sums each range up for the doubts.
//!
//! Invariant: probes only make an alert open sooner. If none finds a cause, printers that stay overdue still open one.
//!
//! Invariant: a printer belongs to at most one loss, which is stored in its row. A loss thus keeps its alert when the probes
//! change, as they do every night, and when the leader changes.

pub mod address;
pub(crate) mod apply;
pub mod batch;
pub mod cause;
pub mod habit;
mod loss;
pub mod losses;
pub mod probes;
pub mod range;
pub mod site;
pub mod wording;

#[cfg(test)]
mod tests;
