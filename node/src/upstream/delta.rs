//! Sending side of delta batches (`quire_proto::delta`).
//!
//! If the Web Admin cannot restore a delta batch, it asks for the whole batch. Until it has answered, the session
//! sends no further batch, and no message that must follow this batch's entries. That keeps their order.

use prost::Message as _;
use quire_coordinator::store::reading_index;
use quire_coordinator::store::tables::{TableError, TableRead};
use quire_proto::delta;
use quire_proto::store::{Meta, OutboxEntry, ReadingRow};
use quire_proto::upstream::Batch;
use quire_proto::upstream::from_site::What as Up;

use crate::privacy;

/// Chooses the form of each batch of one stream.
#[derive(Default)]
pub(super) struct DeltaSender {
    /// The whole form of the delta batch that has no answer yet.
    unanswered: Option<Batch>,
    /// A message that must follow that batch.
    held: Option<Up>,
}

impl DeltaSender {
    /// Encodes a batch as a delta batch if possible, else whole. Its entries must be masked already.
    pub(super) fn encode(&mut self, tables: &impl TableRead, meta: &Meta, batch: Batch) -> Up {
        // A reading whose base cannot be loaded is sent whole.
        let base = |row: &ReadingRow| sent_base(tables, meta, row, batch.first_seq).ok().flatten();
        let Some(delta) = delta::encode(&batch, base) else { return Up::Batch(batch) };

        self.unanswered = Some(batch);
        Up::DeltaBatch(delta)
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.unanswered.is_some()
    }

    /// Whether the Web Admin can no longer ask for a resend of the entries up to `through`.
    pub(super) fn is_final(&self, through: u64) -> bool {
        self.unanswered.as_ref().is_none_or(|batch| through < batch.first_seq)
    }

    /// Holds a message that must follow all batches sent so far.
    pub(super) fn hold(&mut self, message: Up) {
        self.held = Some(message);
    }

    /// The held message, once it may be sent.
    pub(super) fn release(&mut self) -> Option<Up> {
        self.held.take_if(|_| self.unanswered.is_none())
    }

    pub(super) fn handle_received(&mut self, through: u64) {
        self.unanswered.take_if(|batch| through >= batch.first_seq);
    }

    /// The whole batch that the Web Admin asks for.
    pub(super) fn handle_resend(&mut self, first_seq: u64) -> Option<Batch> {
        self.unanswered.take_if(|batch| batch.first_seq == first_seq)
    }
}

/// The device's previous reading as an earlier batch carried it. A reading of a hidden device has no outbox
/// number and is never a base, because a difference would disclose it.
fn sent_base(
    tables: &impl TableRead,
    meta: &Meta,
    row: &ReadingRow,
    first_seq: u64,
) -> Result<Option<ReadingRow>, TableError> {
    let previous = reading_index::reading_before(tables, &row.device, row.at_ms)?;
    let Some(previous) = previous.filter(|previous| (1..first_seq).contains(&previous.outbox_seq)) else {
        return Ok(None);
    };

    let entry = OutboxEntry { seq: previous.outbox_seq, row: Some(previous), ..OutboxEntry::default() };
    let masked = privacy::mask_entry(tables, meta, entry.encode_to_vec().into())?;
    Ok(OutboxEntry::decode(masked).ok().and_then(|entry| entry.row))
}

#[cfg(test)]
mod tests {
    use quire_proto::upstream::OpenAlerts;

    use super::*;

    #[test]
    fn held_upstream_message_is_released_only_after_the_delta_batch_is_answered() {
        let batch = Batch { first_seq: 8, entries: Vec::new() };
        let waiting = || {
            let mut sender = DeltaSender { unanswered: Some(batch.clone()), ..DeltaSender::default() };
            sender.hold(Up::OpenAlerts(OpenAlerts::default()));
            sender
        };

        let mut sender = waiting();
        sender.handle_received(7);
        assert!(sender.is_waiting() && sender.is_final(7) && !sender.is_final(8));
        assert_eq!((sender.release(), sender.handle_resend(3)), (None, None));
        sender.handle_received(8);
        assert!(sender.is_final(8) && sender.release().is_some() && sender.release().is_none());

        let mut sender = waiting();
        assert_eq!(sender.handle_resend(8), Some(batch.clone()));
        assert!(!sender.is_waiting() && sender.release().is_some());
    }
}
