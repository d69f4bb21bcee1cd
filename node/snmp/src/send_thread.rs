//! Second sending thread for sweeps without a rate limit.
//!
//! It sends one full batch while the driver fills and sends the next. Nearly all of a packet's cost is in the
//! kernel, so two cores send nearly twice as much. The thread starts with the first full batch of such a
//! sweep and ends with the engine.

use std::io;
use std::net::SocketAddr;
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::time::Duration;

use crate::socket::{SendBatch, Sockets, UnsentPacket};

/// Batches in circulation: one being sent, one waiting for the thread, one on its way back.
const MAX_BATCHES: usize = 3;

/// How long the thread waits when the socket's buffer is full. The buffer holds over a thousand packets and
/// drains at link speed.
const FULL_BUFFER_PAUSE: Duration = Duration::from_millis(1);

/// A batch's buffers after sending, and the packets that were not sent.
type SentBatch = (SendBatch, Vec<UnsentPacket>);

/// Handle of the sending thread.
pub(crate) struct SendThread {
    /// Full batches on their way to the thread.
    full: SyncSender<SendBatch>,
    /// Sent batches on their way back.
    sent: Receiver<SentBatch>,
    /// Empty batches, to swap for full ones.
    spare: Vec<SendBatch>,
}

impl SendThread {
    /// Starts the thread with duplicates of the engine's sockets.
    pub(crate) fn start(sockets: &Sockets) -> io::Result<SendThread> {
        let (v4, v6) = sockets.duplicate()?;
        let (full, batches) = sync_channel::<SendBatch>(1);
        let (done, sent) = sync_channel(MAX_BATCHES);

        let work = move || {
            for mut batch in batches {
                let unsent = drain(&mut batch, &v4, v6.as_ref());
                if done.send((batch, unsent)).is_err() {
                    return;
                }
            }
        };

        std::thread::Builder::new().name("snmp-sender".to_owned()).spawn(work)?;
        Ok(SendThread { full, sent, spare: (0..MAX_BATCHES).map(|_| SendBatch::default()).collect() })
    }

    /// Swaps a full batch for an empty one; `false` if the thread is busy.
    pub(crate) fn try_submit(&mut self, batch: &mut SendBatch) -> bool {
        let Some(spare) = self.spare.pop() else { return false };
        match self.full.try_send(std::mem::replace(batch, spare)) {
            Ok(()) => true,
            Err(TrySendError::Full(returned) | TrySendError::Disconnected(returned)) => {
                self.spare.push(std::mem::replace(batch, returned));
                false
            }
        }
    }

    /// Takes back the sent batches and passes each unsent packet to `on_unsent`.
    pub(crate) fn reclaim(&mut self, on_unsent: &mut impl FnMut(UnsentPacket)) {
        while let Ok((batch, unsent)) = self.sent.try_recv() {
            self.spare.push(batch);
            unsent.into_iter().for_each(&mut *on_unsent);
        }
    }
}

/// Sends a whole batch, waiting whenever the kernel has no room. Returns the packets that could not be sent.
fn drain(batch: &mut SendBatch, v4: &socket2::Socket, v6: Option<&socket2::Socket>) -> Vec<UnsentPacket> {
    let mut unsent = Vec::new();
    let socket_for =
        |peer: SocketAddr| if peer.is_ipv4() { Some(v4) } else { v6 }.map(socket2::SockRef::from);
    while !batch.send(socket_for, |packet| unsent.push(packet)) {
        std::thread::sleep(FULL_BUFFER_PAUSE);
    }
    unsent
}
