//! Second sending thread for sweeps without a rate limit.
//!
//! It sends one full batch while the driver fills and sends the next. Nearly all of a packet's cost is in the
//! kernel, so two cores send nearly twice as much. The thread starts with the first full batch of such a
//! sweep and ends with the engine.

use std::io;
use std::net::SocketAddr;
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, TrySendError, sync_channel};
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
    full: SyncSender<SendBatch>,
    sent: Receiver<SentBatch>,
    spare: Vec<SendBatch>,
}

impl SendThread {
    /// Starts the thread with sockets of its own that are the engine's.
    pub(crate) fn start(sockets: &Sockets) -> io::Result<SendThread> {
        let (v4, v6) = sockets.duplicate()?;
        let (full, batches) = sync_channel::<SendBatch>(1);
        let (done, sent) = sync_channel(MAX_BATCHES);
        let work = move || {
            for mut batch in batches {
                let refused = drain(&mut batch, &v4, v6.as_ref());
                if done.send((batch, refused)).is_err() {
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
            Err(refused) => {
                let (TrySendError::Full(back) | TrySendError::Disconnected(back)) = refused;
                self.spare.push(std::mem::replace(batch, back));
                false
            }
        }
    }

    /// Takes back the sent batches and passes each unsent packet to `refused`.
    pub(crate) fn reclaim(&mut self, refused: &mut impl FnMut(UnsentPacket)) {
        loop {
            match self.sent.try_recv() {
                Ok((batch, unsent)) => {
                    self.spare.push(batch);
                    unsent.into_iter().for_each(&mut *refused);
                }
                Err(TryRecvError::Empty | TryRecvError::Disconnected) => return,
            }
        }
    }
}

/// Sends all of a batch, waiting where the kernel has no room.
fn drain(batch: &mut SendBatch, v4: &socket2::Socket, v6: Option<&socket2::Socket>) -> Vec<UnsentPacket> {
    let mut refused = Vec::new();
    let of = |peer: SocketAddr| if peer.is_ipv4() { Some(v4) } else { v6 }.map(socket2::SockRef::from);
    while !batch.send(of, |unsent| refused.push(unsent)) {
        std::thread::sleep(FULL_BUFFER_PAUSE);
    }
    refused
}
