//! Counts of the packets that the kernel has accepted, by their purpose.

use std::ops::Index;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Why a packet is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PacketKind {
    /// A probe for unknown devices, unless it is of the next kind.
    Search,
    BetweenSweeps,
    /// A request to a device that has answered.
    Read,
    /// A test of a path, or of whether and how a device answers.
    Check,
    /// An echo request, whatever its purpose.
    Ping,
}

const KINDS: usize = PacketKind::Ping as usize + 1;

/// The packets of each kind since the engine started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PacketsByKind([u64; KINDS]);

impl Index<PacketKind> for PacketsByKind {
    type Output = u64;

    fn index(&self, kind: PacketKind) -> &u64 {
        &self.0[kind as usize]
    }
}

/// The live counters.
#[derive(Debug, Default)]
pub(crate) struct KindCounters([AtomicU64; KINDS]);

impl KindCounters {
    pub(crate) fn add(&self, kind: PacketKind) {
        self.0[kind as usize].fetch_add(1, Relaxed);
    }

    /// Takes back a packet that the kernel has refused. The engine counts a packet before its batch is sent.
    pub(crate) fn remove(&self, kind: PacketKind) {
        let _ = self.0[kind as usize].try_update(Relaxed, Relaxed, |count| count.checked_sub(1));
    }

    pub(crate) fn read(&self) -> PacketsByKind {
        PacketsByKind(self.0.each_ref().map(|count| count.load(Relaxed)))
    }
}
