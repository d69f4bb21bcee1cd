//! When one node probes one printer, and what it makes of the result.

use std::net::SocketAddr;

use ipnet::IpNet;
use quire_proto::id::{Millis, fnv1a};
use quire_proto::store::printer_change::Finding;
use quire_proto::store::{DeviceRow, NodeReach};

use super::{NEVER, URGENT};
use crate::backoff::doubled_ms;
use crate::network::printer_reach;
use crate::store::rows::DAY_MS;

/// The wait before a probe is first repeated, unless reads are more frequent. Each further wait is four times as long.
const FIRST_RETRY_MS: u64 = 60_000;
/// The longest wait at a printer that misses its reads. At others it is a day.
const MAX_MISSED_RETRY_MS: u64 = 4 * 3_600_000;
/// The nodes that probe a printer in one period.
pub(super) const NODES_PER_TURN: u64 = 3;

/// What came of a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProbeResult {
    Answered {
        hops: Option<u32>,
    },
    /// The printer answers, but a source of its meters does not.
    LacksMeters {
        hops: Option<u32>,
    },
    /// The answer is that of another device.
    OtherDevice {
        hops: Option<u32>,
    },
    Silent,
}

impl ProbeResult {
    fn is_answer(self) -> bool {
        matches!(self, ProbeResult::Answered { .. } | ProbeResult::LacksMeters { .. })
    }

    /// The hops, unless nothing has answered.
    pub fn hops_mut(&mut self) -> Option<&mut Option<u32>> {
        match self {
            ProbeResult::Answered { hops }
            | ProbeResult::LacksMeters { hops }
            | ProbeResult::OtherDevice { hops } => Some(hops),
            ProbeResult::Silent => None,
        }
    }
}

/// What a node reports about a printer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ReachNews {
    pub(super) finding: Finding,
    pub(super) hops: Option<u32>,
    pub(super) lacks_meters: bool,
    pub(super) had_meters: bool,
}

impl From<Finding> for ReachNews {
    fn from(finding: Finding) -> ReachNews {
        ReachNews { finding, hops: None, lacks_meters: false, had_meters: false }
    }
}

/// A node's place among those that probe a range.
#[derive(Clone, Copy, Debug)]
pub(super) struct Turn {
    pub(super) nodes: u64,
    pub(super) position: u64,
    pub(super) read_every_ms: u64,
}

impl Turn {
    /// Lengthens a period, so that a printer gets no more probes from a large cluster than from three nodes.
    pub(super) fn scaled(self, period_ms: u64) -> u64 {
        period_ms * self.nodes.div_ceil(NODES_PER_TURN)
    }

    fn first_retry_ms(self) -> u64 {
        self.read_every_ms.min(FIRST_RETRY_MS)
    }
}

/// The backoff at a printer whose result is not settled.
#[derive(Clone, Copy, Debug)]
pub(super) struct Retry {
    pub(super) due_at: Millis,
    probes: u32,
    was_missed: bool,
    /// The latest probe could not be sent.
    was_skipped: bool,
    /// If the latest probe got no answer: the time of the printer's last reading before it.
    silent_after_ms: Option<u64>,
    /// If it got one: the printer's missed reads before it.
    answered_at_misses: Option<u32>,
    /// If the latest probes got the meters: the reads that had lacked them before the first.
    got_meters_at_reads: Option<u32>,
}

/// A printer, with what the tables said before its probe.
#[derive(Clone, Debug)]
pub struct ProbeTarget {
    pub peer: SocketAddr,
    pub device: DeviceRow,
    pub range: IpNet,
    /// Some node finds another device at this address.
    pub(super) is_contested: bool,
    pub(super) turn: Turn,
    /// The range's row lists the printer.
    pub(super) is_stored: bool,
    pub(super) own: Option<NodeReach>,
    pub(super) is_reader: bool,
    pub(super) is_last_reader: bool,
    /// This node has taken the latest reading with all meters.
    pub(super) had_meters: bool,
    pub(super) is_last_reader_alive: bool,
    /// The planner takes it that the printer answers its reader.
    pub(super) is_reader_trusted: bool,
}

impl ProbeTarget {
    pub(super) fn is_missed(&self) -> bool {
        self.device.misses > 0
    }

    /// The hash of the known device, for a report that bears on twins. Other reports omit it, so that one change covers many
    /// printers. It includes the face, because a device with a new main board has another serial number.
    pub(super) fn compared(&self, finding: Finding) -> Option<u32> {
        let is_answer = matches!(finding, Finding::Answers | Finding::AnswersDespiteMiss);
        let is_needed = finding == Finding::OtherDevice || (is_answer && self.is_contested);

        let face = self.device.faces.first().map_or("", String::as_str);
        is_needed.then(|| fnv1a(self.device.id.bytes().chain(face.bytes())) as u32)
    }

    /// Whether this node's own reads lack meters.
    pub(super) fn reads_lack_meters(&self) -> bool {
        self.is_last_reader && printer_reach::keeps_missing_meters(&self.device)
    }

    /// Whether the stored result says otherwise than this node's reads.
    fn contradicts_reads(&self) -> bool {
        self.reads_lack_meters() && self.own.is_some_and(|own| printer_reach::gets_all_meters(&own))
    }

    /// Whether this node has yet to read a printer that it could give back.
    fn is_new_reader(&self) -> bool {
        self.is_reader && !self.is_last_reader && self.is_last_reader_alive
    }

    /// Whether a new reader has missed a read between two answered probes.
    pub(super) fn refuses_reads(&self, result: Option<ProbeResult>, retry: &Retry) -> bool {
        let has_missed_again =
            retry.answered_at_misses.is_some_and(|misses| (1..self.device.misses).contains(&misses));
        self.is_new_reader() && has_missed_again && result.is_some_and(ProbeResult::is_answer)
    }

    /// Whether the daily probe is enough. The reader need not probe after a miss, because it repeats its reads.
    pub(super) fn is_settled(&self) -> bool {
        let is_complete = |own: &NodeReach| printer_reach::gets_all_meters(own) && !self.contradicts_reads();
        let Some(own) = self.own.filter(|own| is_complete(own) && !own.in_doubt) else { return false };
        if self.is_missed() { self.is_reader && !self.is_new_reader() } else { own.hops.is_some() }
    }

    /// Whether a backoff still applies. It ends when the printer stops or resumes answering its reads.
    pub(super) fn keeps(&self, retry: &Retry) -> bool {
        let awaits_confirmation = retry.silent_after_ms.is_some() && !self.is_reader;
        let has_lost_answer =
            retry.due_at == NEVER && self.own.is_some_and(|own| !printer_reach::gets_all_meters(&own));

        retry.was_missed == self.is_missed()
            && !has_lost_answer
            && (!self.is_settled() || awaits_confirmation)
    }

    pub(super) fn first_retry(&self, now: Millis) -> Retry {
        let earlier_turns = if self.is_missed() { self.turn.position / NODES_PER_TURN } else { 0 };
        Retry {
            due_at: Millis(now.0 + earlier_turns * self.turn.first_retry_ms()),
            probes: 0,
            was_missed: self.is_missed(),
            was_skipped: false,
            silent_after_ms: None,
            answered_at_misses: None,
            got_meters_at_reads: None,
        }
    }

    pub(super) fn due_at(&self, retry: &Retry) -> Millis {
        let is_awaited = self.own.is_none_or(|own| own.in_doubt) || self.contradicts_reads();
        if is_awaited && !retry.was_skipped { URGENT } else { retry.due_at }
    }

    /// What to report.
    pub(super) fn news(&self, result: Option<ProbeResult>, retry: &Retry) -> Option<ReachNews> {
        match result {
            Some(ProbeResult::Answered { hops }) => self.news_of_answer(hops, self.awaits_next_read(retry)),
            Some(ProbeResult::LacksMeters { hops }) => self.news_of_answer(hops, true),
            Some(ProbeResult::OtherDevice { hops }) => {
                let is_known = self.own.is_some_and(|own| own.other_device);
                (!is_known).then(|| ReachNews { hops, ..Finding::OtherDevice.into() })
            }
            Some(ProbeResult::Silent) if self.is_silence_news(retry) => Some(Finding::Silent.into()),
            Some(ProbeResult::Silent) | None => (!self.is_stored).then(|| Finding::Known.into()),
        }
    }

    /// Whether this node keeps to itself that it gets the meters again. A web server that wakes does so for all nodes, so the one
    /// that had the meters keeps the printer unless its next read lacks them too.
    fn awaits_next_read(&self, retry: &Retry) -> bool {
        let is_with_last_reader =
            self.device.meter_loss.as_ref().is_some_and(|loss| loss.last_reader == self.device.node);
        let has_lacked_meters = self.own.is_some_and(|own| own.lacks_meters) && !self.had_meters;

        is_with_last_reader
            && has_lacked_meters
            && self.is_last_reader_alive
            && retry.got_meters_at_reads.is_none_or(|reads| reads == self.device.lost_reads)
    }

    fn news_of_answer(&self, hops: Option<u32>, lacks_meters: bool) -> Option<ReachNews> {
        let hops = hops.or(self.own.and_then(|own| own.hops));
        let had_meters = lacks_meters && self.had_meters;
        let news = ReachNews { finding: Finding::Answers, hops, lacks_meters, had_meters };

        let is_in_doubt = self.own.is_some_and(|own| own.in_doubt);
        if self.is_missed() && self.is_reader_trusted && !self.is_reader && !is_in_doubt {
            return Some(ReachNews { finding: Finding::AnswersDespiteMiss, ..news });
        }

        let is_known = self.own.is_some_and(|own| {
            own.answers
                && own.hops == hops
                && own.lacks_meters == lacks_meters
                && own.had_meters == had_meters
        });
        (is_in_doubt || !is_known).then_some(news)
    }

    fn is_silence_news(&self, retry: &Retry) -> bool {
        // The first report of a printer gives its last reader an answer.
        let Some(own) = self.own else { return self.is_stored || !self.is_last_reader };

        let was_read_between = retry.silent_after_ms.is_some_and(|at_ms| at_ms != self.device.metered_at_ms);
        own.in_doubt || (own.answers && was_read_between && !self.is_missed() && !self.is_last_reader)
    }

    /// Schedules the next probe.
    pub(super) fn back_off(&self, retry: &mut Retry, result: Option<ProbeResult>, now: Millis) {
        let longest_ms = if self.is_missed() { MAX_MISSED_RETRY_MS } else { DAY_MS };
        let wait_ms = doubled_ms(self.turn.first_retry_ms(), retry.probes.saturating_mul(2), longest_ms);
        let is_answered = result.is_some_and(ProbeResult::is_answer);
        let gets_meters = matches!(result, Some(ProbeResult::Answered { .. }));
        let awaits_read = gets_meters && self.awaits_next_read(retry);
        let is_done = gets_meters && !awaits_read && !self.is_missed();
        let wait_ms = if awaits_read { wait_ms.min(self.turn.read_every_ms) } else { wait_ms };

        retry.due_at = if is_done { NEVER } else { Millis(now.0 + self.turn.scaled(wait_ms)) };
        retry.probes = if is_done { 0 } else { retry.probes.saturating_add(1) };
        retry.was_skipped = result.is_none();
        retry.got_meters_at_reads =
            gets_meters.then(|| retry.got_meters_at_reads.unwrap_or(self.device.lost_reads));
        retry.answered_at_misses = (is_answered && self.is_reader).then_some(self.device.misses);
        retry.silent_after_ms = (result == Some(ProbeResult::Silent)).then_some(self.device.metered_at_ms);
    }
}
