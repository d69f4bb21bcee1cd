//! Send window of the upstream link: which outbox entries go out, and which may be acknowledged.
//!
//! There is one [`SendWindow`] per stream. The node reports the numbers that the log has assigned (`handle_appended`)
//! and the Web Admin's messages (`handle_welcome` once, then `handle_received`). It fetches the ranges that
//! `next_batch` returns, reports each batch with `handle_sent`, and commits the result of `take_ack` as
//! `Command::Ack`. The window holds only sequence numbers; the entries stay in the table until the ack is applied.
//!
//! The window never sends an entry twice on one stream, acknowledges only what this stream sent and the
//! server confirmed, and never continues with a server that has lost confirmed entries.
//!
//! Invariant: every stream starts after the committed ack, whatever the Web Admin's high-water mark says. A
//! rollback of the only voter, or of all nodes together, is not noticed at startup. The cluster then reuses
//! sequence numbers that the Web Admin has from the lost days. The Web Admin tells readings apart by id, and
//! the ids of readings and devices include a time, so no id from the lost days recurs.

use std::collections::VecDeque;

use quire_proto::id::Millis;

/// Entries in one batch. With rows of about 1 KB, that is [`MAX_BATCH_BYTES`].
pub const MAX_BATCH_ENTRIES: u64 = 500;
/// Bytes in one batch: an eighth of gRPC's usual message limit of 4 MiB.
pub const MAX_BATCH_BYTES: usize = 512 * 1024;
/// Limit on batches without a receipt: at most 4 x 512 KiB = 2 MiB in memory, and with a 100 ms round trip 4 x 500 /
/// 0.1 s = 20,000 entries a second. At the limit, nothing is fetched until a receipt arrives.
pub const MAX_IN_FLIGHT: usize = 4;
/// Time without a receipt after which the link counts as dead. It exceeds both the server's database timeout
/// and the time that a batch waits behind the parts of a bundle on a slow link: an abandoned batch is resent
/// whole and would take as long again. The connection's keep-alive detects a host that is gone.
pub const RECEIPT_TIMEOUT_MS: u64 = 330_000;

/// Identifies [`WindowError::Behind`] in a stored text, also in that of an earlier release.
pub const SERVER_BEHIND: &str = "but confirmed them";

/// The server's answer is impossible. The link must close, and an operator must investigate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WindowError {
    /// The server lost entries that it had confirmed, perhaps in a restore from a backup. The outbox has dropped them.
    #[error("the server has entries through {through} only, {SERVER_BEHIND} through {acked} earlier")]
    Behind {
        /// The last entry that the server has.
        through: u64,
        /// The last entry that it had confirmed.
        acked: u64,
    },
    /// The server confirmed entries that were not sent.
    #[error("the Web Admin confirmed entries up to {through}, but only those up to {sent} were sent")]
    Ahead {
        /// The last entry that the server confirmed.
        through: u64,
        /// The last entry that was sent.
        sent: u64,
    },
    /// The server sent a receipt before its welcome.
    #[error("the Web Admin confirmed entries before it had accepted the link")]
    NoWelcome,
}

/// A range of the outbox to fetch and send as one batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchRange {
    /// The first entry.
    pub from: u64,
    /// The last entry. The batch ends earlier if it reaches [`MAX_BATCH_BYTES`], but has at least one entry.
    pub through: u64,
}

/// The state of one stream.
#[derive(Clone, Debug)]
pub struct SendWindow {
    /// The last entry that exists.
    appended: u64,
    /// The last entry whose ack is committed or was handed out by `take_ack`.
    acked: u64,
    /// The last entry that the server confirmed.
    received: u64,
    /// The next entry to send.
    next: u64,
    /// Whether the server has sent its welcome.
    welcomed: bool,
    /// The batches without a receipt, oldest first; at most [`MAX_IN_FLIGHT`].
    in_flight: VecDeque<InFlightBatch>,
}

#[derive(Clone, Copy, Debug)]
struct InFlightBatch {
    /// The batch's last entry.
    through: u64,
    sent_at: Millis,
}

impl SendWindow {
    /// A window that starts at `next_after_acked`, the first entry without a committed ack. Entries count from 1.
    pub fn new(next_after_acked: u64) -> Self {
        let acked = next_after_acked.saturating_sub(1);
        SendWindow {
            appended: acked,
            acked,
            received: acked,
            next: acked + 1,
            welcomed: false,
            in_flight: VecDeque::new(),
        }
    }

    /// Records that the log has assigned numbers through `last`.
    pub fn handle_appended(&mut self, last: u64) {
        self.appended = self.appended.max(last);
    }

    /// Handles the server's welcome, after which sending may start. The server has the entries through `through`, from
    /// this or an earlier stream.
    ///
    /// # Errors
    /// When the server has lost entries that were acknowledged.
    pub fn handle_welcome(&mut self, through: u64) -> Result<(), WindowError> {
        if through < self.acked {
            return Err(WindowError::Behind { through, acked: self.acked });
        }
        self.welcomed = true;
        Ok(())
    }

    /// The range to fetch and send now, if any. It starts at the same entry until `handle_sent` is called.
    pub fn next_batch(&self) -> Option<BatchRange> {
        if !self.welcomed || self.in_flight.len() >= MAX_IN_FLIGHT || self.next > self.appended {
            return None;
        }

        let through = self.appended.min(self.next + MAX_BATCH_ENTRIES - 1);
        Some(BatchRange { from: self.next, through })
    }

    /// True when the server was sent the entries through this number.
    pub fn has_sent(&self, through: u64) -> bool {
        self.next > through
    }

    /// True when the server was sent every entry that exists.
    pub fn has_sent_all(&self) -> bool {
        self.welcomed && self.next > self.appended
    }

    /// Records that a batch was sent. It starts where [`SendWindow::next_batch`] said, and ends at `through`.
    pub fn handle_sent(&mut self, through: u64, now: Millis) {
        if through >= self.next {
            self.next = through + 1;
            self.in_flight.push_back(InFlightBatch { through, sent_at: now });
        }
    }

    /// Handles a receipt: the server has stored everything through `through`.
    ///
    /// # Errors
    /// When the receipt precedes the welcome, is lower than an earlier one, or covers entries that were not sent.
    pub fn handle_received(&mut self, through: u64) -> Result<(), WindowError> {
        if !self.welcomed {
            return Err(WindowError::NoWelcome);
        }
        if through < self.received {
            return Err(WindowError::Behind { through, acked: self.received });
        }
        if through >= self.next {
            return Err(WindowError::Ahead { through, sent: self.next - 1 });
        }

        self.received = through;
        while self.in_flight.front().is_some_and(|batch| batch.through <= through) {
            self.in_flight.pop_front();
        }
        Ok(())
    }

    /// The cumulative ack to commit, if the server has confirmed more entries since the last call.
    pub fn take_ack(&mut self) -> Option<u64> {
        if self.received <= self.acked {
            return None;
        }

        self.acked = self.received;
        Some(self.acked)
    }

    /// Whether the next ack covers a whole batch, and so should not wait for more receipts.
    pub fn has_full_ack(&self) -> bool {
        self.received >= self.acked + MAX_BATCH_ENTRIES
    }

    /// Call if the ack from `take_ack` was not committed, so that `take_ack` returns it again. Acks are cumulative, so
    /// it does no harm if it was committed after all.
    pub fn handle_ack_failed(&mut self, acked_so_far: u64) {
        self.acked = self.acked.min(acked_so_far);
    }

    /// The number of entries that the server has not confirmed.
    pub fn pending(&self) -> u64 {
        self.appended.saturating_sub(self.received)
    }

    /// When the link counts as dead if no receipt comes; `None` while nothing is in flight.
    pub fn poll_timeout(&self) -> Option<Millis> {
        self.in_flight.front().map(|batch| Millis(batch.sent_at.0.saturating_add(RECEIPT_TIMEOUT_MS)))
    }

    /// True when a receipt is overdue. The node must then close the link and reconnect.
    pub fn is_stalled(&self, now: Millis) -> bool {
        self.poll_timeout().is_some_and(|at| at <= now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    const NOW: Millis = Millis(1_000);

    fn window(next: u64, appended: u64, server_has: u64) -> SendWindow {
        let mut window = SendWindow::new(next);
        window.handle_appended(appended);
        window.handle_welcome(server_has).unwrap();
        window
    }

    #[test]
    fn new_leader_resends_outbox_entries_whose_ack_was_not_committed() {
        let mut window = window(11, 30, 25);
        assert_eq!(
            (window.next_batch(), window.take_ack()),
            (Some(BatchRange { from: 11, through: 30 }), None)
        );

        window.handle_sent(29, NOW);
        assert!(!window.has_sent_all());
        window.handle_sent(30, NOW);
        assert!(window.has_sent_all());

        window.handle_received(30).unwrap();
        assert_eq!((window.take_ack(), window.pending()), (Some(30), 0));
    }

    /// The server has 1,000 entries, half of them from days that this cluster has lost.
    #[test]
    fn outbox_entries_after_a_rollback_are_sent_although_the_server_has_their_numbers() {
        let mut early = window(501, 500, 1_000);
        assert_eq!((early.next_batch(), early.take_ack()), (None, None));
        early.handle_appended(501);
        assert_eq!(early.next_batch(), Some(BatchRange { from: 501, through: 501 }));

        // This cluster reconnects only after its numbers have passed those of the server.
        let mut late = window(501, 1_200, 1_000);
        assert_eq!(
            (late.next_batch(), late.take_ack()),
            (Some(BatchRange { from: 501, through: 1_000 }), None)
        );

        late.handle_sent(1_000, NOW);
        assert_eq!(late.take_ack(), None);
        late.handle_received(700).unwrap();
        assert_eq!(late.take_ack(), Some(700));
    }

    #[test]
    fn upstream_send_window_allows_at_most_four_unacknowledged_batches() {
        let mut window = window(1, 10_000, 0);
        for _ in 0..MAX_IN_FLIGHT {
            let fetch = window.next_batch().unwrap();
            window.handle_sent(fetch.through, NOW);
        }
        assert_eq!(window.next_batch(), None);

        window.handle_received(500).unwrap();
        assert_eq!(window.next_batch(), Some(BatchRange { from: 2_001, through: 2_500 }));
        window.handle_received(1_750).unwrap();
        assert_eq!(window.take_ack(), Some(1_750), "receipts are coalesced");

        window.handle_ack_failed(0);
        assert_eq!(window.take_ack(), Some(1_750));
    }

    #[test]
    fn upstream_send_window_rejects_an_out_of_range_or_premature_acknowledgement() {
        let mut fresh = SendWindow::new(11);
        fresh.handle_appended(20);
        assert_eq!(fresh.handle_received(10), Err(WindowError::NoWelcome));
        assert_eq!(fresh.next_batch(), None, "nothing goes out before the welcome");
        assert_eq!(fresh.handle_welcome(9), Err(WindowError::Behind { through: 9, acked: 10 }));

        let mut window = window(11, 20, 15);
        assert_eq!(window.handle_received(11), Err(WindowError::Ahead { through: 11, sent: 10 }));
        window.handle_sent(15, NOW);
        window.handle_received(15).unwrap();
        assert_eq!(window.handle_received(16), Err(WindowError::Ahead { through: 16, sent: 15 }));
        assert_eq!(window.handle_received(14), Err(WindowError::Behind { through: 14, acked: 15 }));
    }

    #[test]
    fn upstream_link_is_stalled_when_an_acknowledgement_is_overdue() {
        let mut window = window(1, 10, 0);
        assert_eq!(window.poll_timeout(), None);

        window.handle_sent(10, NOW);
        assert!(!window.is_stalled(NOW));
        assert!(window.is_stalled(Millis(NOW.0 + RECEIPT_TIMEOUT_MS)));

        window.handle_received(10).unwrap();
        assert_eq!(window.poll_timeout(), None);
    }

    proptest! {
        /// Leaders change, streams break and acks get lost. The server, which ignores duplicates, gets each entry in
        /// order, and nothing is acked that it does not have.
        #[test]
        fn outbox_entries_reach_the_web_admin_in_order_and_are_acked_only_once_stored(steps in prop::collection::vec((0..6, 1u64..700), 0..120)) {
            let mut appended = 0u64;
            let mut acked = 0u64;
            let mut stored = BTreeSet::new();
            let mut stream = SendWindow::new(1);
            let mut wire: VecDeque<BatchRange> = VecDeque::new();
            let mut reconnect = true;

            for (step, amount) in steps {
                if std::mem::take(&mut reconnect) {
                    stream = SendWindow::new(acked + 1);
                    stream.handle_appended(appended);
                    wire.clear();
                    prop_assert_eq!(stream.handle_welcome(stored.len() as u64), Ok(()));
                }

                match step {
                    0 => { appended += amount; stream.handle_appended(appended); }
                    1 | 2 => if let Some(fetch) = stream.next_batch() {
                        let sent = BatchRange { through: fetch.through.min(fetch.from + amount), ..fetch };
                        wire.push_back(sent);
                        stream.handle_sent(sent.through, NOW);
                    },
                    3 => if let Some(batch) = wire.pop_front() {
                        for seq in batch.from..=batch.through {
                            prop_assert!(seq <= stored.len() as u64 + 1);
                            stored.insert(seq);
                        }
                        prop_assert_eq!(stream.handle_received(batch.through), Ok(()));
                    },
                    4 => if let Some(through) = stream.take_ack() {
                        if amount % 3 == 0 { stream.handle_ack_failed(acked) } else { acked = through }
                    },
                    _ => reconnect = amount % 4 == 0,
                }

                prop_assert!(acked <= stored.len() as u64 && wire.len() <= MAX_IN_FLIGHT);
            }
        }
    }
}
