//! Simulated network for tests of the engine core: agents, loss, duplication and reordering, from one seed.
//!
//! Tests of other crates use its agents through [`V3TestAgent`] and [`serve`].

use std::collections::{BTreeMap, HashMap};
use std::net::{Ipv4Addr, SocketAddr};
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

// The last arcs of the usmStats counters (RFC 3414 section 5), which a Report names.
const UNSUPPORTED_SEC_LEVELS: u32 = 1;
const NOT_IN_TIME_WINDOWS: u32 = 2;
const UNKNOWN_USER_NAMES: u32 = 3;
const UNKNOWN_ENGINE_IDS: u32 = 4;
const WRONG_DIGESTS: u32 = 5;
const DECRYPTION_ERRORS: u32 = 6;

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
    /// Engine time at the start of the simulation, in seconds.
    pub(crate) time: u32,
    pub(crate) max_size: u32,
    /// Messages whose digest was checked.
    pub(crate) attempts: u32,
    /// Messages whose digest was wrong.
    pub(crate) refused: u32,
    /// Authentic messages that it could not decrypt, and so dropped.
    pub(crate) garbled: u32,
    /// Drops messages with a wrong digest without a Report, as many devices do.
    pub(crate) drops_wrong_digest: bool,
    /// Sends notInTimeWindow Reports without a digest, against RFC 3414 section 3.2 (7a).
    pub(crate) unsigned_time_report: bool,
    /// How many of the next encrypted messages it drops, as if they were lost.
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

    fn reply(&self, parsed: &V3Message<'_>, now: Duration, auth: bool, encrypt: bool, pdu: &[u8]) -> Vec<u8> {
        let keys = self.keys();
        let security = SecurityParams {
            user: std::str::from_utf8(parsed.user).unwrap(),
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
            u32::try_from(parsed.id).unwrap(),
            self.max_size,
            pdu,
        );
        out
    }

    fn report(&self, parsed: &V3Message<'_>, now: Duration, auth: bool, counter: u32) -> Option<Vec<u8>> {
        let stats = varbind(&format!("1.3.6.1.6.3.15.1.1.{counter}.0"), 0x41, &[1]);
        Some(self.reply(parsed, now, auth, false, &pdu(true, parsed.id, 0, &stats)))
    }

    /// Processes a message as RFC 3414 section 3.2 says, and returns the reply.
    fn receive(&mut self, parsed: &V3Message<'_>, now: Duration) -> Option<Vec<u8>> {
        let Credential::V3(user) = &*self.user else { unreachable!() };
        if parsed.encrypted && self.misses > 0 {
            self.misses -= 1;
            return None;
        }

        if parsed.engine_id != self.engine_id {
            return self.report(parsed, now, false, UNKNOWN_ENGINE_IDS);
        }
        if parsed.user != user.name().as_bytes() {
            return self.report(parsed, now, false, UNKNOWN_USER_NAMES);
        }
        if self.rejects_plaintext && !parsed.encrypted {
            return self.report(parsed, now, false, UNSUPPORTED_SEC_LEVELS);
        }

        let keys = self.keys();
        if parsed.authenticated {
            self.attempts += 1;
            if !keys.verify(parsed.message, parsed.digest_at, parsed.digest) {
                self.refused += 1;
                if self.drops_wrong_digest {
                    return None;
                }
                return self.report(parsed, now, false, WRONG_DIGESTS);
            }
            let time = self.time + now.as_secs() as u32;
            if parsed.boots != self.boots || parsed.time.abs_diff(time) > 150 {
                return self.report(parsed, now, !self.unsigned_time_report, NOT_IN_TIME_WINDOWS);
            }
        }

        let mut data = parsed.data.to_vec();
        if parsed.encrypted && !keys.decrypt(parsed.boots, parsed.time, parsed.params, &mut data) {
            return self.report(parsed, now, false, DECRYPTION_ERRORS);
        }

        let answer = self.answer(parsed, now, &data);
        self.garbled += u32::from(parsed.encrypted && answer.is_none());
        answer
    }

    /// The answer to a scopedPDU, which may be followed by padding; `None` if `data` is no scopedPDU or the request is
    /// ignored.
    fn answer(&self, parsed: &V3Message<'_>, now: Duration, data: &[u8]) -> Option<Vec<u8>> {
        let data =
            if parsed.encrypted { AsnReader::from_bytes(data).read_raw(ber::SEQUENCE).ok()? } else { data };
        let mut scoped = AsnReader::from_bytes(data);
        scoped.read_asn_octetstring().ok()?;
        let context = scoped.read_asn_octetstring().ok()?;
        let tag = scoped.peek_byte().ok()?;
        let id = AsnReader::from_bytes(scoped.read_raw(tag).ok()?).read_asn_integer().ok()?;

        // 16 is authorizationError.
        let mut error_status = if self.denies_without_privacy && !parsed.encrypted { 16 } else { 0 };
        match self.context.filter(|(own, _)| own.as_bytes() != context).map(|(_, other)| other) {
            Some(OtherContext::IgnoresEncrypted) if !parsed.encrypted => {}
            Some(OtherContext::IgnoresEncrypted | OtherContext::IgnoresAll) => return None,
            Some(OtherContext::Denies) => error_status = 16,
            Some(OtherContext::HasNoObjects) => {
                let answer = pdu(false, id, 0, &varbind("1.3.6.1.2.1.1.1.0", 0x80, &[]));
                return Some(self.reply(parsed, now, parsed.authenticated, parsed.encrypted, &answer));
            }
            Some(OtherContext::Reports) => {
                let report = pdu(true, id, 0, &varbind("1.3.6.1.6.3.12.1.5.0", 0x41, &[1]));
                return Some(self.reply(parsed, now, parsed.authenticated, parsed.encrypted, &report));
            }
            None => {}
        }

        let answer = pdu(false, id, error_status, &varbind("1.3.6.1.2.1.1.1.0", 4, b"sim"));
        Some(self.reply(parsed, now, parsed.authenticated, parsed.encrypted, &answer))
    }
}

/// A simulated SNMP agent.
pub(crate) struct SimAgent {
    pub(crate) version: AgentVersion,
    /// The agent drops all packets before this time.
    pub(crate) awake_at: Duration,
    /// For an agent that sleeps when it is idle: when it falls asleep. A packet then wakes it within five seconds.
    pub(crate) asleep_at: Option<Duration>,
    /// The source address of its answers, if that is not the address of the request.
    pub(crate) answers_from: Option<SocketAddr>,
    pub(crate) error_status: u32,
    /// The remaining TTL with which its answers arrive.
    pub(crate) ttl: u8,
    /// It ignores every request with sysDescr in it.
    pub(crate) ignores_descr: bool,
    pub(crate) community: String,
    /// The bits of a request id that its SNMPv1 and SNMPv2c answers keep.
    pub(crate) id_mask: i64,
}

impl SimAgent {
    pub(crate) fn new(version: AgentVersion) -> SimAgent {
        SimAgent {
            version,
            awake_at: Duration::ZERO,
            asleep_at: None,
            answers_from: None,
            error_status: 0,
            ttl: 64,
            ignores_descr: false,
            community: "public".to_owned(),
            id_mask: -1,
        }
    }

    pub(crate) fn receive(&mut self, datagram: &[u8], now: Duration) -> Option<Vec<u8>> {
        const SYS_DESCR: [u8; 8] = [0x2b, 6, 1, 2, 1, 1, 1, 0];
        if self.ignores_descr && datagram.windows(SYS_DESCR.len()).any(|bytes| bytes == SYS_DESCR) {
            return None;
        }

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
            AgentVersion::V3(usm_engine) => {
                let Ok(ParsedMessage::V3(parsed)) = message::parse(datagram) else { return None };
                return usm_engine.receive(&parsed, now);
            }
            AgentVersion::V1 if version == 0 => true,
            AgentVersion::V2c if version == 1 => false,
            AgentVersion::V1AndV2c if version < 2 => version == 0,
            AgentVersion::V1 | AgentVersion::V2c | AgentVersion::V1AndV2c => return None,
        };

        let community = message.read_asn_octetstring().unwrap();
        if community != self.community.as_bytes() {
            return None;
        }

        let tag = message.peek_byte().unwrap();
        let id = AsnReader::from_bytes(message.read_raw(tag).unwrap()).read_asn_integer().unwrap();
        let answer =
            pdu(false, id & self.id_mask, self.error_status, &varbind("1.3.6.1.2.1.1.1.0", 4, b"sim"));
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

    /// The number of messages with a digest that the agent has checked.
    pub fn attempts(&self) -> u32 {
        let AgentVersion::V3(usm_engine) = &self.0.version else { unreachable!() };
        usm_engine.attempts
    }

    /// The number of messages whose digest was wrong.
    pub fn refused(&self) -> u32 {
        let AgentVersion::V3(usm_engine) = &self.0.version else { unreachable!() };
        usm_engine.refused
    }
}

/// Answers an SNMPv2c datagram that has the community `public` with what `answer` returns, for tests of other crates.
pub fn serve(datagram: &[u8], answer: impl FnOnce(&SnmpRequest) -> Option<SnmpResponse>) -> Option<Vec<u8>> {
    community_of(datagram).filter(|(is_v1, community)| !is_v1 && *community == "public")?;
    serve_any_community(datagram, answer)
}

/// Whether a datagram is of SNMPv1, and its community. `None` for SNMPv3.
pub fn community_of(datagram: &[u8]) -> Option<(bool, &str)> {
    let mut message = AsnReader::from_bytes(AsnReader::from_bytes(datagram).read_raw(ber::SEQUENCE).ok()?);
    let version = message.read_asn_integer().ok().filter(|version| *version < 2)?;
    Some((version == 0, std::str::from_utf8(message.read_asn_octetstring().ok()?).ok()?))
}

/// Like [`serve`], in the version and with the community of the datagram.
pub fn serve_any_community(
    datagram: &[u8],
    answer: impl FnOnce(&SnmpRequest) -> Option<SnmpResponse>,
) -> Option<Vec<u8>> {
    let (is_v1, community) = community_of(datagram)?;
    let community = community.as_bytes();

    // A request has the layout of a response, so it parses as one once its tag is replaced.
    let mut retagged = datagram.to_vec();
    let tag_at = retagged.windows(community.len()).position(|bytes| bytes == community)? + community.len();
    let tag = std::mem::replace(&mut retagged[tag_at], 0xa2);
    let Ok(ParsedMessage::Community { pdu: request_pdu, .. }) = message::parse(&retagged) else {
        return None;
    };
    let (decoded, _) = request_pdu.decode().ok()?;

    let oids = decoded.varbinds.into_iter().map(|varbind| varbind.oid).collect();
    let request = match tag {
        0xa0 => SnmpRequest::Get(oids),
        0xa1 => SnmpRequest::GetNext(oids),
        _ => SnmpRequest::GetBulk {
            non_repeaters: u8::try_from(decoded.error_status).ok()?,
            max_repetitions: u8::try_from(decoded.error_index).ok()?,
            oids,
        },
    };

    let answer = answer(&request)?;
    let pdu = pdu(false, request_pdu.id, answer.error_status, &encode(&answer.varbinds));
    Some(community_message(is_v1, community, &pdu))
}

/// Loss, duplication, delay and capacity of the simulated network.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SimConditions {
    /// Packets lost of 1000, in each direction.
    pub(crate) lost: u64,
    /// Packets duplicated of 1000, in each direction.
    pub(crate) duplicated: u64,
    /// Minimum and maximum one-way delay in microseconds; each packet's is drawn uniformly between them.
    pub(crate) delay: (u64, u64),
    /// Packets a second that the path to the devices carries, behind a queue of 50 ms; 0 means no limit.
    pub(crate) bottleneck: u64,
    /// A router answers each packet to an absent host with ICMP host unreachable.
    pub(crate) routed: bool,
}

/// A datagram on its way through the simulated network.
struct SimDatagram {
    from: SocketAddr,
    /// The receiving device; `None` for the core.
    to: Option<SocketAddr>,
    bytes: Vec<u8>,
}

/// One transmission of the core.
#[derive(Clone, Debug)]
pub(crate) struct SentPacket {
    pub(crate) at: Duration,
    pub(crate) peer: SocketAddr,
    /// As from [`community_of`].
    pub(crate) community: Option<(bool, String)>,
}

/// An engine core, its network, the agents, and a clock that jumps from event to event.
pub(crate) struct SnmpSim {
    pub(crate) core: EngineCore,
    pub(crate) counters: Arc<SharedStats>,
    pub(crate) devices: HashMap<SocketAddr, SimAgent>,
    pub(crate) conditions: SimConditions,
    /// The devices that are behind the bottleneck; `None` for all.
    pub(crate) behind: Option<IpNet>,
    /// Networks that a router reports as unreachable.
    pub(crate) unrouted: Vec<IpNet>,
    /// The ICMP error that each of these addresses without an agent causes.
    pub(crate) errors: HashMap<SocketAddr, IcmpError>,
    /// The hosts that answer an echo request.
    pub(crate) echoing: Vec<Ipv4Addr>,
    /// Every echo request so far, with its time.
    pub(crate) pinged: Vec<(Duration, Ipv4Addr)>,
    pub(crate) now: Duration,
    /// Every transmission so far.
    pub(crate) sent: Vec<SentPacket>,
    pub(crate) last_datagram: Vec<u8>,
    began: Instant,
    rng: SplitMix64,
    /// When the bottleneck's queue will be empty.
    clear_at: Duration,
    /// The datagrams in transit, by arrival time and sequence number.
    wire: BTreeMap<(Duration, u64), SimDatagram>,
    sequence: u64,
}

impl SnmpSim {
    pub(crate) fn new(options: SnmpOptions, conditions: SimConditions) -> SnmpSim {
        let began = Instant::now();
        let counters = Arc::new(SharedStats::default());
        SnmpSim {
            rng: SplitMix64::new(options.seed ^ 0xdead_beef),
            core: EngineCore::new(options, counters.clone(), began),
            counters,
            devices: HashMap::new(),
            conditions,
            behind: None,
            unrouted: Vec::new(),
            errors: HashMap::new(),
            echoing: Vec::new(),
            pinged: Vec::new(),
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
        let copies = if self.rng.below(1000) < self.conditions.duplicated { 2 } else { 1 };
        for _ in 0..copies {
            let Some(queued) = self.queue(to) else { continue };
            if self.rng.below(1000) < self.conditions.lost {
                continue;
            }

            let (min, max) = self.conditions.delay;
            let delay = queued + Duration::from_micros(min + self.rng.below(max - min + 1));
            self.sequence += 1;
            let datagram = SimDatagram { from, to, bytes: datagram.to_vec() };
            self.wire.insert((self.now + delay, self.sequence), datagram);
        }
    }

    /// How long a packet waits in the bottleneck's queue; `None` if the queue is full.
    fn queue(&mut self, to: Option<SocketAddr>) -> Option<Duration> {
        const MAX_QUEUE_DELAY: Duration = Duration::from_millis(50);
        let is_behind = |to: SocketAddr| self.behind.is_none_or(|behind| behind.contains(&to.ip()));
        if self.conditions.bottleneck == 0 || !to.is_some_and(is_behind) {
            return Some(Duration::ZERO);
        }

        let wait = self.clear_at.saturating_sub(self.now);
        if wait > MAX_QUEUE_DELAY {
            return None;
        }

        self.clear_at =
            self.clear_at.max(self.now) + Duration::from_secs(1) / self.conditions.bottleneck as u32;
        Some(wait)
    }

    /// Sends everything that the core may send now.
    fn flush(&mut self) {
        let mut packet = Vec::new();
        loop {
            while let Some(ip) = self.core.poll_ping(self.instant()) {
                self.pinged.push((self.now, ip));
                if self.echoing.contains(&ip) {
                    self.core.handle_echo_reply(ip);
                }
            }

            let Some(peer) = self.core.poll_transmit(self.instant(), |_| true, &mut packet) else { return };
            let community = community_of(&packet).map(|(is_v1, community)| (is_v1, community.to_owned()));
            self.sent.push(SentPacket { at: self.now, peer, community });
            self.last_datagram.clone_from(&packet);
            self.transmit(peer, Some(peer), &packet);
        }
    }

    /// Advances to the next event, but not beyond `until`. Returns false if no event comes before `until`.
    pub(crate) fn step(&mut self, until: Duration) -> bool {
        let ended =
            |core: &EngineCore| core.sweeps.values().filter(|active_sweep| active_sweep.has_ended()).count();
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
            let SimDatagram { from, to, bytes } = first.remove();
            match to {
                None => {
                    let ttl = self.devices.get(&from).map(|device| device.ttl);
                    self.core.handle_datagram(from, ttl, &bytes, self.instant());
                }
                Some(to) => self.deliver_to_device(to, &bytes),
            }
        }
        self.core.handle_timeout(self.instant());
        true
    }

    /// Lets the device at `to` answer a datagram. If there is no device, a router may send an ICMP error.
    fn deliver_to_device(&mut self, to: SocketAddr, datagram: &[u8]) {
        let now = self.now;
        let Some(device) = self.devices.get_mut(&to) else {
            if let Some(error) = self.errors.get(&to).copied() {
                self.core.handle_icmp(to, error, None, self.instant());
            } else if self.unrouted.iter().any(|network| network.contains(&to.ip())) {
                self.core.handle_icmp(to, IcmpError::NoNetwork, None, self.instant());
            } else if self.conditions.routed {
                self.core.handle_icmp(to, IcmpError::NoHost, None, self.instant());
            }
            return;
        };

        let from = device.answers_from.unwrap_or(to);
        if let Some(answer) = device.receive(datagram, now) {
            self.transmit(from, None, &answer);
        }
    }

    /// Runs until one request has its result.
    pub(crate) fn result(&mut self) -> Completion {
        let until = self.now + Duration::from_secs(600);
        loop {
            if let Some(completion) = self.core.poll_event() {
                return completion;
            }
            if !self.step(until) {
                // A request that fails instead of being sent may be the last event, and `step` does not report that
                // one.
                return self.core.poll_event().expect("a result within ten minutes");
            }
        }
    }

    /// Runs a sweep to its end and returns all its events except progress.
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
