//! State of one sweep: its stages, the next address to probe, and the events for the caller.
//!
//! An address costs one slot in `in_flight`; it has no future or task of its own.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use zeroize::Zeroizing;

use crate::codec::ber::{EncodedPdu, MIN_REQUEST_ID};
use crate::codec::message;
use crate::codec::value::SnmpRequest;
use crate::credential::Credential;
use crate::in_flight::MAX_RETRIES;
use crate::rate::aimd::{Aimd, ProbeLoss};
use crate::rate::pacing::RttEstimator;
use crate::rate::retransmit;
use crate::timer_wheel::SlotRef;
use crate::{SnmpOptions, Sweep, SweepCounts, SweepEvent};

/// Undelivered events at which no new address is probed. Probes in flight may add theirs, so at most this
/// plus `SnmpOptions::window` are pending.
const MAX_PENDING_EVENTS: usize = 1024;

/// Microseconds between progress events.
const PROGRESS_INTERVAL: u64 = 100_000;

/// Round trips needed before the estimate is applied to addresses that have not responded yet.
const MIN_RTT_SAMPLES: u32 = 16;

/// A running sweep.
pub(crate) struct ActiveSweep {
    peers: Box<dyn Iterator<Item = SocketAddr> + Send>,
    /// The iterator ended.
    exhausted: bool,
    /// At least one.
    pub(crate) stages: Vec<SweepStage>,
    /// Slots that are ready to send, with the id that they had. `fresh` holds first probes and what must not
    /// wait behind them, `retries` all others. Together at most `SnmpOptions::window`.
    pub(crate) fresh: VecDeque<SlotRef>,
    pub(crate) retries: VecDeque<SlotRef>,
    pub(crate) pace: Aimd<ProbeLoss>,
    /// Round trips of everyone who answered, and how many those were.
    rtt: RttEstimator,
    samples: u32,
    /// Answers to repetitions, but for those that were held back for sleepers; and how many to the latter were put down to
    /// loss.
    repeated: u32,
    blamed: u32,
    pub(crate) counts: SweepCounts,
    /// Addresses begun and not finished.
    outstanding: usize,
    events: VecDeque<SweepEvent>,
    /// Addresses finished since the last progress event: as many as end in [`PROGRESS_INTERVAL`], or are in
    /// flight.
    finished: Vec<SocketAddr>,
    progress_at: u64,
    over: bool,
}

/// One kind of probe. The next stage is sent to the addresses that did not answer this one.
pub(crate) struct SweepStage {
    pub(crate) probe: ProbeKind,
    /// Transmissions.
    pub(crate) tries: u8,
}

/// What a stage sends.
pub(crate) enum ProbeKind {
    /// A whole message, but for its request-id at `id_at`.
    Community {
        /// Whose community.
        credential: Arc<Credential>,
        /// Holds the community, so it is wiped.
        message: Zeroizing<Box<[u8]>>,
        /// Where the request-id is.
        id_at: usize,
    },
    /// SNMPv3 engine discovery.
    Discover,
}

impl ActiveSweep {
    pub(crate) fn new(sweep: Sweep, options: &SnmpOptions) -> ActiveSweep {
        let request = SnmpRequest::Get(sweep.oids);
        let first = options.retries.min(MAX_RETRIES) + 1;
        let later = 1 + options.retries.min(1);
        let mut stages = Vec::new();
        for wanted_v1 in [false, true] {
            for credential in &sweep.credentials {
                let community = match (&**credential, wanted_v1) {
                    (Credential::V1(community), true) | (Credential::V2c(community), false) => community,
                    _ => continue,
                };
                let mut out = Vec::new();
                let pdu = EncodedPdu::new(&request, wanted_v1);
                let id_at =
                    message::write_community(&mut out, wanted_v1, community.as_bytes(), &pdu, MIN_REQUEST_ID);
                let message = Zeroizing::new(out.into_boxed_slice());
                let tries = if stages.is_empty() { first } else { later };
                stages.push(SweepStage {
                    probe: ProbeKind::Community { credential: credential.clone(), message, id_at },
                    tries,
                });
            }
        }
        let has_users = sweep.credentials.iter().any(|credential| credential.user().is_some());
        let tries = match (stages.is_empty(), has_users) {
            (true, _) => first,
            (false, true) => later,
            (false, false) => u8::from(options.find_engines),
        };
        if tries > 0 {
            stages.push(SweepStage { probe: ProbeKind::Discover, tries });
        }
        ActiveSweep {
            peers: sweep.peers,
            exhausted: false,
            stages,
            fresh: VecDeque::new(),
            retries: VecDeque::new(),
            pace: Aimd::default(),
            rtt: RttEstimator::default(),
            samples: 0,
            repeated: 0,
            blamed: 0,
            counts: SweepCounts::default(),
            outstanding: 0,
            events: VecDeque::new(),
            finished: Vec::new(),
            progress_at: 0,
            over: false,
        }
    }

    /// The next address to probe, unless too many events are undelivered.
    pub(crate) fn next_address(&mut self) -> Option<SocketAddr> {
        if self.exhausted || self.events.len() >= MAX_PENDING_EVENTS {
            return None;
        }
        let Some(peer) = self.peers.next() else {
            self.exhausted = true;
            self.finish_if_done();
            return None;
        };
        self.counts.addresses += 1;
        self.outstanding += 1;
        Some(peer)
    }

    /// True if `next_address` may return an address.
    pub(crate) fn has_more(&self) -> bool {
        !self.exhausted && self.events.len() < MAX_PENDING_EVENTS
    }

    /// The next slot to be sent. In haste (without a ceiling) new addresses go before repetitions: the sooner the last
    /// one was asked, the sooner all waits are over; `None` asks for a new one then. Under a ceiling a repetition goes
    /// first, or it would come after all the addresses that the window takes. Once slowed down, what was begun at the
    /// present rate goes first, so that its loss shows soon, then what went out too fast, and new addresses at last.
    pub(crate) fn next_queued(&mut self, haste: bool, window_open: bool) -> Option<SlotRef> {
        if self.pace.is_throttled() {
            return self.fresh.pop_front().or_else(|| self.retries.pop_front());
        }
        match haste {
            true => self.fresh.pop_front().or_else(|| {
                let new_first = window_open && self.has_more();
                if new_first { None } else { self.retries.pop_front() }
            }),
            false => self.retries.pop_front().or_else(|| self.fresh.pop_front()),
        }
    }

    /// True when there is something to send, were it not for the rate.
    pub(crate) fn wants_to_send(&self, window_open: bool) -> bool {
        !self.fresh.is_empty() || !self.retries.is_empty() || window_open && self.has_more()
    }

    /// Records a round trip.
    pub(crate) fn record_rtt(&mut self, micros: u64) {
        self.rtt.sample(micros);
        self.samples = self.samples.saturating_add(1);
    }

    /// How many of the `lost` transmissions before a response count as network loss. A peer that answered
    /// only the delayed last one may have been asleep (`slept`). Loss takes all earlier transmissions no more
    /// often than it takes just the first, so any such responses beyond that number are put down to sleep.
    pub(crate) fn network_losses(&mut self, lost: u8, slept: bool) -> u8 {
        match slept {
            true if self.blamed >= self.repeated => return 0,
            true => self.blamed += 1,
            false => self.repeated += u32::from(lost > 0),
        }
        lost
    }

    /// The longest expected response time, in microseconds, once there are enough samples.
    pub(crate) fn rtt_timeout(&self) -> Option<u64> {
        self.rtt.timeout().filter(|_| self.samples >= MIN_RTT_SAMPLES)
    }

    pub(crate) fn push_event(&mut self, event: SweepEvent) {
        self.events.push_back(event);
    }

    /// An address is done with.
    pub(crate) fn finish_one(&mut self, peer: SocketAddr, now: u64) {
        self.outstanding -= 1;
        self.finished.push(peer);
        if now >= self.progress_at {
            self.progress_at = now + PROGRESS_INTERVAL;
            self.push_progress();
        }
        self.finish_if_done();
    }

    fn push_progress(&mut self) {
        let finished = std::mem::take(&mut self.finished);
        self.push_event(SweepEvent::Progress { done: self.done(), finished });
    }

    fn done(&self) -> u64 {
        self.counts.addresses - self.outstanding as u64
    }

    fn finish_if_done(&mut self) {
        if self.exhausted && self.outstanding == 0 && !self.over {
            self.over = true;
            self.push_progress();
            self.push_event(SweepEvent::Done(self.counts));
        }
    }

    pub(crate) fn next_event(&mut self) -> Option<SweepEvent> {
        self.events.pop_front()
    }

    pub(crate) fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    /// True when the sweep is over and all of its events are taken.
    pub(crate) fn is_over(&self) -> bool {
        self.over && self.events.is_empty()
    }
}

impl Sweep {
    /// How many packets an address costs that never answers: what `--explain` multiplies.
    pub fn packets_when_silent(credentials: &[Arc<Credential>], options: &SnmpOptions) -> u32 {
        let sweep = Sweep {
            peers: Box::new(std::iter::empty()),
            credentials: credentials.to_vec(),
            oids: Vec::new(),
        };
        ActiveSweep::new(sweep, options).stages.iter().map(|stage| u32::from(stage.tries)).sum()
    }

    /// The longest time spent on an address that never responds.
    pub fn duration_when_silent(credentials: &[Arc<Credential>], options: &SnmpOptions) -> Duration {
        let packets = Self::packets_when_silent(credentials, options);
        let all = options.timeout * packets;
        let waits_for_sleepers = options.rate > 0 && options.retries >= 2;
        if waits_for_sleepers {
            all + retransmit::WAKE_DELAY.saturating_sub(options.timeout * 2)
        } else {
            all
        }
    }
}
