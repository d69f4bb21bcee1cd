//! Simulated network for tests of the engine core: agents, loss, duplication and reordering, from one seed.
//!
//! Tests of other crates use its agents through [`V3TestAgent`] and [`serve`].

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ipnet::IpNet;
use snmp2::AsnReader;

use crate::codec::ber;
use crate::codec::message::{self, ParsedMessage, SecurityParams, V3Message};
use crate::codec::prepared::encode;
use crate::codec::usm::LocalizedKeys;
use crate::engine::{Completion, EngineCore, IcmpError};
pub(crate) use crate::fuzz::community_message;
use crate::rate::pacing::SplitMix64;
use crate::stats::SharedStats;
use crate::{Credential, SnmpOptions, SnmpRequest, SnmpResponse, Stats, SweepEvent, fuzz};

/// A Response or Report PDU; `varbinds` are whole, encoded bindings.
pub(crate) fn pdu(report: bool, id: i64, error_status: u32, varbinds: &[u8]) -> Vec<u8> {
    let tag = if report { message::REPORT } else { message::RESPONSE };
    fuzz::pdu(tag, u32::try_from(id).unwrap(), error_status, varbinds)
}

/// One encoded binding: any OID text, any tag, any contents.
pub(crate) fn varbind(oid: &str, tag: u8, contents: &[u8]) -> Vec<u8> {
    fuzz::bindings(&[(oid.parse().unwrap(), tag, contents.to_vec())])
}

/// The SNMP version that an agent accepts.
pub(crate) enum AgentVersion {
    V1,
    V2c,
    /// Both, as most printers do.
    V1AndV2c,
    V3(SimUsmEngine),
}

/// An authoritative engine with one user.
pub(crate) struct SimUsmEngine {
    pub(crate) user: Arc<Credential>,
    pub(crate) engine_id: Vec<u8>,
    pub(crate) boots: u32,
    /// Engine time at the beginning of the world, seconds.
    pub(crate) time: u32,
    pub(crate) max_size: u32,
    /// Messages whose digest was checked.
    pub(crate) attempts: u32,
    pub(crate) refused: u32,
    /// Authentic messages that it could not decipher, and so dropped.
    pub(crate) garbled: u32,
    /// Drops messages with a wrong digest without a Report, as many devices do.
    pub(crate) drops_wrong_digest: bool,
    /// Sends notInTimeWindow Reports without a digest, against RFC 3414 section 3.2 (7a).
    pub(crate) unsigned_time_report: bool,
    /// Encrypted messages that it misses, from the next one on.
    pub(crate) misses: u32,
    /// Authenticates requests without privacy, but answers them with authorizationError.
    pub(crate) denies_without_privacy: bool,
    /// Accepts no unencrypted message from its user.
    pub(crate) rejects_plaintext: bool,
    /// The only context with objects, and what a request in another one gets.
    pub(crate) context: Option<(&'static str, OtherContext)>,
}

/// What an engine does with a request in a context that it lacks.
#[derive(Clone, Copy, Debug)]
pub(crate) enum OtherContext {
    IgnoresEncrypted,
    IgnoresAll,
    Denies,
    HasNoObjects,
    Reports,
}

impl SimUsmEngine {
    pub(crate) fn new(user: &Arc<Credential>) -> SimUsmEngine {
        let engine_id = b"\x80\0\x1f\x88sim".to_vec();
        SimUsmEngine {
            user: user.clone(),
            engine_id,
            boots: 5,
            time: 1000,
            max_size: 65_507,
            attempts: 0,
            refused: 0,
            garbled: 0,
            drops_wrong_digest: false,
            unsigned_time_report: false,
            misses: 0,
            denies_without_privacy: false,
            rejects_plaintext: false,
            context: None,
        }
    }

    fn keys(&self) -> LocalizedKeys {
        let Credential::V3(user) = &*self.user else { unreachable!() };
        LocalizedKeys::localized(user, &self.engine_id)
    }

    fn reply(&self, sealed: &V3Message<'_>, now: Duration, auth: bool, encrypt: bool, pdu: &[u8]) -> Vec<u8> {
        let keys = self.keys();
        let security = SecurityParams {
            user: std::str::from_utf8(sealed.user).unwrap(),
            context: "",
            engine_id: &self.engine_id,
            boots: self.boots,
            time: self.time + now.as_secs() as u32,
            keys: auth.then_some(&keys),
            encrypt,
            salt: now.as_micros() as u64,
        };
        let mut out = Vec::new();
        message::write_v3_response(
            &mut out,
            &security,
            u32::try_from(sealed.id).unwrap(),
            self.max_size,
            pdu,
        );
        out
    }

    fn report(&self, sealed: &V3Message<'_>, now: Duration, auth: bool, counter: u32) -> Option<Vec<u8>> {
        let stats = varbind(&format!("1.3.6.1.6.3.15.1.1.{counter}.0"), 0x41, &[1]);
        Some(self.reply(sealed, now, auth, false, &pdu(true, sealed.id, 0, &stats)))
    }

    /// RFC 3414 section 3.2.
    fn receive(&mut self, sealed: &V3Message<'_>, now: Duration) -> Option<Vec<u8>> {
        let Credential::V3(user) = &*self.user else { unreachable!() };
        if sealed.encrypted && self.misses > 0 {
            self.misses -= 1;
            return None;
        }
        if sealed.engine_id != self.engine_id {
            return self.report(sealed, now, false, 4);
        }
        if sealed.user != user.name().as_bytes() {
            return self.report(sealed, now, false, 3);
        }
        if self.rejects_plaintext && !sealed.encrypted {
            return self.report(sealed, now, false, 1);
        }
        let keys = self.keys();
        if sealed.authenticated {
            self.attempts += 1;
            if !keys.verify(sealed.message, sealed.digest_at, sealed.digest) {
                self.refused += 1;
                if self.drops_wrong_digest {
                    return None;
                }
                return self.report(sealed, now, false, 5);
            }
            let time = self.time + now.as_secs() as u32;
            if sealed.boots != self.boots || sealed.time.abs_diff(time) > 150 {
                return self.report(sealed, now, !self.unsigned_time_report, 2);
            }
        }
        let mut data = sealed.data.to_vec();
        if sealed.encrypted && !keys.decrypt(sealed.boots, sealed.time, sealed.params, &mut data) {
            return self.report(sealed, now, false, 6);
        }
        let answer = self.answer(sealed, now, &data);
        self.garbled += u32::from(sealed.encrypted && answer.is_none());
        answer
    }

    /// The answer to a scopedPDU, which may be followed by padding; `None` to what is none.
    fn answer(&self, sealed: &V3Message<'_>, now: Duration, data: &[u8]) -> Option<Vec<u8>> {
        let data = match sealed.encrypted {
            true => AsnReader::from_bytes(data).read_raw(ber::SEQUENCE).ok()?,
            false => data,
        };
        let mut scoped = AsnReader::from_bytes(data);
        scoped.read_asn_octetstring().ok()?;
        let context = scoped.read_asn_octetstring().ok()?;
        let tag = scoped.peek_byte().ok()?;
        let id = AsnReader::from_bytes(scoped.read_raw(tag).ok()?).read_asn_integer().ok()?;
        // authorizationError.
        let mut error_status = if self.denies_without_privacy && !sealed.encrypted { 16 } else { 0 };
        match self.context.filter(|(own, _)| own.as_bytes() != context).map(|(_, other)| other) {
            Some(OtherContext::IgnoresEncrypted) if !sealed.encrypted => {}
            Some(OtherContext::IgnoresEncrypted | OtherContext::IgnoresAll) => return None,
            Some(OtherContext::Denies) => error_status = 16,
            Some(OtherContext::HasNoObjects) => {
                let answer = pdu(false, id, 0, &varbind("1.3.6.1.2.1.1.1.0", 0x80, &[]));
                return Some(self.reply(sealed, now, sealed.authenticated, sealed.encrypted, &answer));
            }
            Some(OtherContext::Reports) => {
                let report = pdu(true, id, 0, &varbind("1.3.6.1.6.3.12.1.5.0", 0x41, &[1]));
                return Some(self.reply(sealed, now, sealed.authenticated, sealed.encrypted, &report));
            }
            None => {}
        }
        let answer = pdu(false, id, error_status, &varbind("1.3.6.1.2.1.1.1.0", 4, b"sim"));
        Some(self.reply(sealed, now, sealed.authenticated, sealed.encrypted, &answer))
    }
}

/// A simulated SNMP agent.
pub(crate) struct SimAgent {
    pub(crate) version: AgentVersion,
    /// Hears nothing before this.
    pub(crate) awake_at: Duration,
    /// For an agent that sleeps when it is idle: when it falls asleep. A packet then wakes it within five seconds.
    pub(crate) asleep_at: Option<Duration>,
    /// Answers come from there instead.
    pub(crate) answers_from: Option<SocketAddr>,
    pub(crate) error_status: u32,
    /// What is left of the time to live of its answers.
    pub(crate) ttl: u8,
}

impl SimAgent {
    pub(crate) fn new(speaks: AgentVersion) -> SimAgent {
        SimAgent {
            version: speaks,
            awake_at: Duration::ZERO,
            asleep_at: None,
            answers_from: None,
            error_status: 0,
            ttl: 64,
        }
    }

    pub(crate) fn receive(&mut self, datagram: &[u8], now: Duration) -> Option<Vec<u8>> {
        if let Some(asleep_at) = &mut self.asleep_at
            && std::mem::replace(asleep_at, now + Duration::from_secs(10)) <= now
        {
            self.awake_at = now + Duration::from_secs(5);
        }
        if now < self.awake_at {
            return None;
        }
        let mut message =
            AsnReader::from_bytes(AsnReader::from_bytes(datagram).read_raw(ber::SEQUENCE).unwrap());
        let version = message.read_asn_integer().unwrap();
        let v1 = match &mut self.version {
            AgentVersion::V3(authority) => {
                let Ok(ParsedMessage::V3(sealed)) = message::parse(datagram) else { return None };
                return authority.receive(&sealed, now);
            }
            AgentVersion::V1 if version == 0 => true,
            AgentVersion::V2c if version == 1 => false,
            AgentVersion::V1AndV2c if version < 2 => version == 0,
            AgentVersion::V1 | AgentVersion::V2c | AgentVersion::V1AndV2c => return None,
        };
        let community = message.read_asn_octetstring().unwrap();
        if community != b"public" {
            return None;
        }
        let tag = message.peek_byte().unwrap();
        let id = AsnReader::from_bytes(message.read_raw(tag).unwrap()).read_asn_integer().unwrap();
        let answer = pdu(false, id, self.error_status, &varbind("1.3.6.1.2.1.1.1.0", 4, b"sim"));
        Some(community_message(v1, community, &answer))
    }
}

/// An SNMPv3 agent with one user, for tests of other crates. By default it ignores wrong digests.
pub struct V3TestAgent(SimAgent);

impl V3TestAgent {
    /// An agent that silently drops messages with a wrong digest.
    pub fn new(user: &Arc<Credential>) -> V3TestAgent {
        V3TestAgent(SimAgent::new(AgentVersion::V3(SimUsmEngine {
            drops_wrong_digest: true,
            ..SimUsmEngine::new(user)
        })))
    }

    /// An agent that answers a wrong digest with a Report.
    pub fn reporting(user: &Arc<Credential>) -> V3TestAgent {
        V3TestAgent(SimAgent::new(AgentVersion::V3(SimUsmEngine::new(user))))
    }

    /// An agent that authenticates requests without privacy, but answers them with authorizationError.
    pub fn denying_without_privacy(user: &Arc<Credential>) -> V3TestAgent {
        V3TestAgent(SimAgent::new(AgentVersion::V3(SimUsmEngine {
            denies_without_privacy: true,
            ..SimUsmEngine::new(user)
        })))
    }

    /// The reply to a datagram, if there is one.
    pub fn answer(&mut self, datagram: &[u8]) -> Option<Vec<u8>> {
        self.0.receive(datagram, Duration::ZERO)
    }

    /// Authenticated messages that came.
    pub fn attempts(&self) -> u32 {
        let AgentVersion::V3(authority) = &self.0.version else { unreachable!() };
        authority.attempts
    }

    /// Those of them whose digest was wrong.
    pub fn refused(&self) -> u32 {
        let AgentVersion::V3(authority) = &self.0.version else { unreachable!() };
        authority.refused
    }
}

/// Answers an SNMPv2c datagram with what `answer` returns, for tests of other crates.
pub fn serve(datagram: &[u8], answer: impl FnOnce(&SnmpRequest) -> Option<SnmpResponse>) -> Option<Vec<u8>> {
    const COMMUNITY: &[u8] = b"public";
    // But for its tag a request is built as a response is.
    let mut said = datagram.to_vec();
    let tag = said.windows(COMMUNITY.len()).position(|octets| octets == COMMUNITY)? + COMMUNITY.len();
    let kind = std::mem::replace(&mut said[tag], 0xa2);
    let Ok(ParsedMessage::Community { pdu: asked, .. }) = message::parse(&said) else { return None };
    let (named, _) = asked.decode().ok()?;
    let oids = named.varbinds.into_iter().map(|varbind| varbind.oid).collect();
    let request = match kind {
        0xa0 => SnmpRequest::Get(oids),
        0xa1 => SnmpRequest::GetNext(oids),
        _ => SnmpRequest::GetBulk {
            non_repeaters: u8::try_from(named.error_status).ok()?,
            max_repetitions: u8::try_from(named.error_index).ok()?,
            oids,
        },
    };
    let answer = answer(&request)?;
    let pdu = pdu(false, asked.id, answer.error_status, &encode(&answer.varbinds));
    Some(community_message(false, COMMUNITY, &pdu))
}

/// Loss, duplication, delay and capacity of the simulated network.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SimConditions {
    /// Of 1000 packets each way.
    pub(crate) lost: u64,
    pub(crate) duplicated: u64,
    /// One-way delay, evenly between these, microseconds.
    pub(crate) delay: (u64, u64),
    /// Packets a second that the way to the devices takes, behind a queue of 50 ms; 0: any number.
    pub(crate) bottleneck: u64,
    /// A router says of each packet to an absent host that there is none.
    pub(crate) routed: bool,
}

/// From whom, to which device (`None`: to the core), and what.
type Datagram = (SocketAddr, Option<SocketAddr>, Vec<u8>);

/// An engine core, its network, the agents, and a clock that jumps from event to event.
pub(crate) struct SnmpSim {
    pub(crate) core: EngineCore,
    pub(crate) counters: Arc<SharedStats>,
    pub(crate) devices: HashMap<SocketAddr, SimAgent>,
    pub(crate) conditions: SimConditions,
    /// Who is behind the bottleneck; `None`: all.
    pub(crate) behind: Option<IpNet>,
    /// Networks that a router reports as unreachable.
    pub(crate) unrouted: Vec<IpNet>,
    pub(crate) now: Duration,
    /// Every transmission: when and to whom.
    pub(crate) sent: Vec<(Duration, SocketAddr)>,
    pub(crate) last_datagram: Vec<u8>,
    began: Instant,
    random: SplitMix64,
    /// When the bottleneck will have passed on what waits before it.
    clear_at: Duration,
    /// By when it arrives.
    wire: BTreeMap<(Duration, u64), Datagram>,
    sequence: u64,
}

impl SnmpSim {
    pub(crate) fn new(options: SnmpOptions, weather: SimConditions) -> SnmpSim {
        let began = Instant::now();
        let counters = Arc::new(SharedStats::default());
        SnmpSim {
            random: SplitMix64::new(options.seed ^ 0xdead_beef),
            core: EngineCore::new(options, counters.clone(), began),
            counters,
            devices: HashMap::new(),
            conditions: weather,
            behind: None,
            unrouted: Vec::new(),
            now: Duration::ZERO,
            sent: Vec::new(),
            last_datagram: Vec::new(),
            began,
            clear_at: Duration::ZERO,
            wire: BTreeMap::new(),
            sequence: 0,
        }
    }

    pub(crate) fn instant(&self) -> Instant {
        self.began + self.now
    }

    pub(crate) fn stats(&self) -> Stats {
        self.counters.read()
    }

    fn transmit(&mut self, from: SocketAddr, to: Option<SocketAddr>, datagram: &[u8]) {
        let copies = if self.random.below(1000) < self.conditions.duplicated { 2 } else { 1 };
        for _ in 0..copies {
            let Some(queued) = self.queue(to) else { continue };
            if self.random.below(1000) < self.conditions.lost {
                continue;
            }
            let (least, most) = self.conditions.delay;
            let delay = queued + Duration::from_micros(least + self.random.below(most - least + 1));
            self.sequence += 1;
            self.wire.insert((self.now + delay, self.sequence), (from, to, datagram.to_vec()));
        }
    }

    /// How long a packet waits before the bottleneck; `None` when its queue is full.
    fn queue(&mut self, to: Option<SocketAddr>) -> Option<Duration> {
        const MAX_QUEUE_DELAY: Duration = Duration::from_millis(50);
        let passes = |to: SocketAddr| self.behind.is_none_or(|behind| behind.contains(&to.ip()));
        if self.conditions.bottleneck == 0 || !to.is_some_and(passes) {
            return Some(Duration::ZERO);
        }
        let waits = self.clear_at.saturating_sub(self.now);
        if waits > MAX_QUEUE_DELAY {
            return None;
        }
        self.clear_at =
            self.clear_at.max(self.now) + Duration::from_secs(1) / self.conditions.bottleneck as u32;
        Some(waits)
    }

    /// Sends all that may be sent now.
    fn flush(&mut self) {
        let mut packet = Vec::new();
        while let Some(peer) = self.core.poll_transmit(self.instant(), |_| true, &mut packet) {
            self.sent.push((self.now, peer));
            self.last_datagram.clone_from(&packet);
            self.transmit(peer, Some(peer), &packet);
        }
    }

    /// Goes to the next moment at which something happens, but not beyond `until`; false when that is reached.
    pub(crate) fn step(&mut self, until: Duration) -> bool {
        let ended = |core: &EngineCore| core.sweeps.values().filter(|run| run.has_ended()).count();
        let before = ended(&self.core);
        self.flush();
        if ended(&self.core) > before {
            return true;
        }
        let arrival = self.wire.keys().next().map(|(at, _)| *at);
        let timeout = self.core.poll_timeout().map(|at| at.saturating_duration_since(self.began));
        let Some(at) = arrival.into_iter().chain(timeout).min().filter(|at| *at <= until) else {
            self.now = until;
            return false;
        };
        self.now = self.now.max(at);
        while let Some(first) = self.wire.first_entry().filter(|first| first.key().0 <= self.now) {
            let (from, to, datagram) = first.remove();
            match to {
                None => {
                    let ttl = self.devices.get(&from).map(|device| device.ttl);
                    self.core.handle_datagram(from, ttl, &datagram, self.instant());
                }
                Some(to) => {
                    let now = self.now;
                    let Some(device) = self.devices.get_mut(&to) else {
                        if self.unrouted.iter().any(|network| network.contains(&to.ip())) {
                            self.core.handle_icmp(to, IcmpError::NoNetwork, self.instant());
                        } else if self.conditions.routed {
                            self.core.handle_icmp(to, IcmpError::NoHost, self.instant());
                        }
                        continue;
                    };
                    let from = device.answers_from.unwrap_or(to);
                    if let Some(answer) = device.receive(&datagram, now) {
                        self.transmit(from, None, &answer);
                    }
                }
            }
        }
        self.core.handle_timeout(self.instant());
        true
    }

    /// Runs until one request has its result.
    pub(crate) fn result(&mut self) -> Completion {
        let until = self.now + Duration::from_secs(600);
        loop {
            if let Some(told) = self.core.poll_event() {
                return told;
            }
            if !self.step(until) {
                // What is given up instead of being sent may be the last thing that happens.
                return self.core.poll_event().expect("a result within ten minutes");
            }
        }
    }

    /// Runs a sweep to its end and gives all of its events but progress.
    pub(crate) fn sweep_events(&mut self, sweep: u32) -> Vec<SweepEvent> {
        let until = self.now + Duration::from_secs(36_000);
        let mut events = Vec::new();
        loop {
            while let Some(event) = self.core.poll_sweep_event(sweep) {
                match event {
                    SweepEvent::Progress { .. } => {}
                    SweepEvent::Done(_) => {
                        events.push(event);
                        return events;
                    }
                    _ => events.push(event),
                }
            }
            assert!(self.step(until), "the sweep did not end");
        }
    }
}
