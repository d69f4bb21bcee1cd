//! The engine's packet and error counters, readable from any thread at any time.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;

use crate::packet_kind::KindCounters;
use crate::{LearnedLimit, Slowdown};

macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// Counts since the engine started.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct Stats {
            $($(#[$doc])* pub $name: u64,)*
        }

        /// The live counters. Relaxed ordering: each is exact, but they may be read a moment apart.
        #[derive(Debug, Default)]
        pub(crate) struct SharedStats {
            $(pub(crate) $name: StatCounter,)*
            pub(crate) by_kind: KindCounters,
            slowdown: Mutex<Option<Slowdown>>,
            learned_limit: Mutex<Option<LearnedLimit>>,
            pub(crate) lost_ranges: Mutex<std::collections::BTreeSet<ipnet::IpNet>>,
            pub(crate) icmp_history: parking_lot::Mutex<crate::icmp_history::IcmpHistory>,
        }

        impl SharedStats {
            pub(crate) fn read(&self) -> Stats {
                Stats { $($name: self.$name.0.load(Relaxed),)* }
            }
        }
    };
}

counters! {
    /// Packets sent, including those that the kernel then refused.
    packets_sent,
    /// UDP payload sent, in bytes.
    bytes_sent,
    /// Packets received.
    packets_received,
    /// UDP payload received, in bytes.
    bytes_received,
    /// Transmissions after the first.
    retransmissions,
    /// Requests and probes that nothing answered.
    timeouts,
    /// Datagrams ignored: not SNMP, or not an answer.
    malformed,
    /// Datagrams ignored: no request in flight has that id, so they are late, duplicated or forged.
    unmatched,
    /// Datagrams ignored: the version, community, user or engine is not that of the request.
    mismatched,
    /// Datagrams ignored: the digest is wrong.
    wrong_digest,
    /// Datagrams ignored: authentic but outside the time window (RFC 3414 section 3.2 step 7b).
    outside_window,
    /// Datagrams ignored: their security level is lower than that of the request.
    lower_level,
    /// Values that could not be decoded and were taken as NULL.
    undecodable,
    /// Packets that the kernel refused to send.
    send_errors,
    /// The bytes of the packets that the kernel refused to send.
    bytes_unsent,
    /// Echo requests, which `packets_sent` includes.
    pings,
    /// ICMP errors received.
    unreachable,
    /// Packets of other protocols that were charged to the rate limit.
    external_packets,
}

impl SharedStats {
    pub(crate) fn slowdown(&self) -> Option<Slowdown> {
        *self.slowdown.lock()
    }

    pub(crate) fn set_slowdown(&self, slowdown: Option<Slowdown>) {
        *self.slowdown.lock() = slowdown;
    }

    pub(crate) fn learned_limit(&self) -> Option<LearnedLimit> {
        *self.learned_limit.lock()
    }

    pub(crate) fn set_learned_limit(&self, limit: Option<LearnedLimit>) {
        *self.learned_limit.lock() = limit;
    }
}

/// One atomic counter.
#[derive(Debug, Default)]
pub(crate) struct StatCounter(AtomicU64);

impl StatCounter {
    pub(crate) fn add(&self, count: u64) {
        self.0.fetch_add(count, Relaxed);
    }
}
