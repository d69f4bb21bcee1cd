//! A sweep in steps: the caller chooses the next addresses, a /24 at a time, and learns what answered there.
//!
//! The signs of life are an SNMP answer, an echo reply, and a port unreachable from the probed address itself. With one
//! credential, an echo reply is only reported: it changes nothing that the sweep sends.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};

use super::networks::HostBitmap;

/// Work on one /24. `range` is its first address, with the SNMP port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RangeStep {
    /// One probe to each of `hosts`, which are last octets. With `ping`, each also gets an echo request, if the system
    /// allows that. A /24 may have one such step under way.
    FirstPass { range: SocketAddrV4, hosts: Vec<u8>, ping: bool },
    /// With [`crate::SweepPass::Both`]: the /24 has had all its first probes, and gets its second pass now.
    SecondPass { range: SocketAddrV4 },
}

/// What answered in a [`RangeStep::FirstPass`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StepAnswers {
    pub range: SocketAddrV4,
    /// The step's addresses.
    pub probed: u16,
    /// Those that sent an echo reply, or a port unreachable of their own.
    pub icmp_hosts: u16,
    /// An SNMP agent answered.
    pub has_snmp: bool,
    /// A router reported that it has no route there, or a routing loop.
    pub is_unrouted: bool,
}

/// The steps of a sweep. The engine's task calls it, so it must not block.
pub trait StepSource: Send {
    /// The next step. After `None` the engine asks again when a step ends. If none is under way, the first pass is
    /// over.
    fn next_step(&mut self) -> Option<RangeStep>;

    /// Takes the result of a step at once. [`crate::SweepEvent::Progress`] has it too.
    fn on_answers(&mut self, _answers: &StepAnswers) {}
}

/// A fixed batch.
impl StepSource for std::vec::IntoIter<RangeStep> {
    fn next_step(&mut self) -> Option<RangeStep> {
        self.next()
    }
}

/// What a sweep in steps does next.
pub(super) enum StepWork {
    Probe {
        peer: SocketAddr,
        ping: bool,
    },
    SecondPass(SocketAddr),
    /// Nothing yet.
    Pending,
    /// The first pass is over.
    End,
}

/// A step whose probes have not all ended.
struct RunningStep {
    answers: StepAnswers,
    /// The hosts whose probe has not ended.
    pending: HostBitmap,
    icmp_hosts: HostBitmap,
}

/// The step whose addresses are being started.
struct StartingStep {
    range: SocketAddrV4,
    hosts: std::vec::IntoIter<u8>,
    ping: bool,
}

/// The steps of a running sweep.
pub(super) struct StepQueue {
    source: Box<dyn StepSource>,
    starting: Option<StartingStep>,
    /// All but `starting` have a probe in flight, so there are at most `SnmpOptions::window` and one.
    running: BTreeMap<SocketAddrV4, RunningStep>,
    /// The source has no step until one ends.
    pub(super) is_stalled: bool,
    /// The results since the last progress event.
    pub(super) ended: Vec<StepAnswers>,
}

impl StepQueue {
    pub(super) fn new(source: Box<dyn StepSource>) -> StepQueue {
        StepQueue { source, starting: None, running: BTreeMap::new(), is_stalled: false, ended: Vec::new() }
    }

    pub(super) fn next_work(&mut self) -> StepWork {
        if let Some(step) = &mut self.starting
            && let Some(host) = step.hosts.next()
        {
            let ip = Ipv4Addr::from(step.range.ip().to_bits() | u32::from(host));
            return StepWork::Probe { peer: (ip, step.range.port()).into(), ping: step.ping };
        }

        match self.source.next_step() {
            Some(RangeStep::FirstPass { range, hosts, ping }) => self.begin(range, hosts, ping),
            Some(RangeStep::SecondPass { range }) => return StepWork::SecondPass(range.into()),
            None if self.running.is_empty() => return StepWork::End,
            None => self.is_stalled = true,
        }
        StepWork::Pending
    }

    fn begin(&mut self, range: SocketAddrV4, hosts: Vec<u8>, ping: bool) {
        let mut pending = HostBitmap::default();
        hosts.iter().for_each(|host| pending.insert(*host));
        let probed = pending.len() as u16;
        let answers = StepAnswers { range, probed, icmp_hosts: 0, has_snmp: false, is_unrouted: false };
        if hosts.is_empty() {
            return self.report(answers);
        }

        self.running.insert(range, RunningStep { answers, pending, icmp_hosts: HostBitmap::default() });
        self.starting = Some(StartingStep { range, hosts: hosts.into_iter(), ping });
    }

    pub(super) fn on_snmp(&mut self, peer: SocketAddr) {
        if let Some((step, _)) = self.containing(peer) {
            step.answers.has_snmp = true;
        }
    }

    pub(super) fn on_closed_port(&mut self, peer: SocketAddr) {
        if let Some((step, host)) = self.containing(peer) {
            step.icmp_hosts.insert(host);
        }
    }

    pub(super) fn set_unrouted(&mut self, peer: SocketAddr, is_unrouted: bool) {
        if let Some((step, _)) = self.containing(peer) {
            step.answers.is_unrouted = is_unrouted;
        }
    }

    pub(super) fn on_echo_reply(&mut self, from: Ipv4Addr) {
        let (range, host) = split(from);
        let on_any_port = SocketAddrV4::new(range, 0)..=SocketAddrV4::new(range, u16::MAX);
        for (_, step) in self.running.range_mut(on_any_port) {
            step.icmp_hosts.insert(host);
        }
    }

    /// Lets the running step of an address's /24 wait for a further probe of it.
    pub(super) fn prolong(&mut self, peer: SocketAddr) {
        if let Some((step, host)) = self.containing(peer) {
            step.pending.insert(host);
        }
    }

    /// Records that an address's probe has ended. The last one ends its step.
    pub(super) fn on_probe_end(&mut self, peer: SocketAddr) {
        let Some((step, host)) = self.containing(peer) else { return };
        step.pending.remove(host);
        if step.pending.len() > 0 {
            return;
        }

        let answers = StepAnswers { icmp_hosts: step.icmp_hosts.len() as u16, ..step.answers };
        self.running.remove(&answers.range);
        self.report(answers);
    }

    fn report(&mut self, answers: StepAnswers) {
        self.source.on_answers(&answers);
        self.ended.push(answers);
        self.is_stalled = false;
    }

    /// The running step in an address's /24, and the address's last octet.
    fn containing(&mut self, peer: SocketAddr) -> Option<(&mut RunningStep, u8)> {
        let SocketAddr::V4(peer) = peer else { return None };
        let (range, host) = split(*peer.ip());
        Some((self.running.get_mut(&SocketAddrV4::new(range, peer.port()))?, host))
    }
}

/// The first address of an address's /24, and its last octet.
fn split(ip: Ipv4Addr) -> (Ipv4Addr, u8) {
    let [first, second, third, host] = ip.octets();
    (Ipv4Addr::new(first, second, third, 0), host)
}
