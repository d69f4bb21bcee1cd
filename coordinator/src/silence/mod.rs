//! Why printers do not answer, and whether that needs a person.
//!
//! `apply` stores the facts in each printer's row: its missed reads, the latest probe, and its earlier absences. The leader
//! derives the rest. `site` reads the silent printers, and `habit` says which are overdue. `probes` gives each node its
//! printers to probe, `batch` and `address` explain what came back, and `reads` makes other printers due. `losses` groups the
//! printers that need a person, by the rules of `loss` and `chance`. `wording` describes them, and `range` sums each range up
//! for the doubts.
//!
//! Invariant: probes only make an alert open sooner. If none finds a cause, printers that stay overdue still open one.
//!
//! Invariant: a printer belongs to at most one loss, which is stored in its row. A loss thus keeps its alert when the probes
//! change, as they do every night, and when the leader changes.
//!
//! Invariant: a loss with a cause counts only printers that have shown it.

pub mod address;
pub(crate) mod apply;
pub mod batch;
pub mod cause;
mod chance;
pub mod habit;
mod loss;
pub mod losses;
pub mod probes;
pub mod range;
mod reads;
pub mod site;
pub mod wording;

#[cfg(test)]
mod tests;
