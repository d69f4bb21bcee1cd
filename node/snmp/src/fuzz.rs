//! Fuzz targets of the SNMP engine: arbitrary datagrams, and arbitrary sequences of events for the core.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use quire_proto::fuzz_input::FuzzInput;
use quire_proto::oid::Oid;
use snmp2::AsnReader;

use crate::codec::ber;
use crate::codec::message::{self, ParsedMessage, REPORT, RESPONSE, ResponsePdu, SecurityParams};
use crate::codec::prepared::PreparedRequest;
use crate::codec::usm::LocalizedKeys;
use crate::codec::value::{AnyRequest, SnmpRequest, SnmpValue};
use crate::credential::{AuthProtocol, Credential, KeyExtension, PrivProtocol, UsmConfig};
use crate::engine::{EngineCore, IcmpError};
use crate::stats::SharedStats;
use crate::{RetryPolicy, SnmpOptions, Sweep, SweepEvent};

const ENGINE_ID: &[u8] = b"\x80\0\x1f\x88fuzz";
/// Steps in one run; more would add nothing new.
const MAX_STEPS: usize = 200;
/// Simulated seconds after the last step by which all work must have ended. A sweep of 8 addresses through
/// all stages with all retries takes about 100.
const DRAIN_TIMEOUT_SECS: u64 = 3600;

fn user(name: &str, auth: AuthProtocol, cipher: Option<PrivProtocol>) -> Option<Arc<Credential>> {
    let config = UsmConfig {
        user: name,
        auth: Some((auth, "maplesyrup")),
        privacy: cipher.map(|cipher| (cipher, "pancakes and more")),
        extension: KeyExtension::Blumenthal,
        context: "",
    };
    Credential::v3(config).ok().map(Arc::new)
}

static USERS: LazyLock<Vec<Arc<Credential>>> = LazyLock::new(|| {
    let users = [
        user("clear", AuthProtocol::Md5, None),
        user("des", AuthProtocol::Md5, Some(PrivProtocol::Des)),
        user("aes", AuthProtocol::Sha256, Some(PrivProtocol::Aes128)),
        user("long", AuthProtocol::Sha512, Some(PrivProtocol::Aes256)),
    ];
    users.into_iter().flatten().collect()
});

static CREDENTIALS: LazyLock<Vec<Arc<Credential>>> = LazyLock::new(|| {
    let communities = [Credential::v1("public").ok(), Credential::v2c("public").ok()];
    communities.into_iter().flatten().map(Arc::new).chain(USERS.iter().cloned()).collect()
});

static KEYS: LazyLock<Vec<LocalizedKeys>> = LazyLock::new(|| {
    let localize = |credential: &Arc<Credential>| match &**credential {
        Credential::V3(user) => Some(LocalizedKeys::localized(user, ENGINE_ID)),
        Credential::V1(_) | Credential::V2c(_) => None,
    };
    USERS.iter().filter_map(localize).collect()
});

/// Fuzz target: decodes arbitrary bytes as a datagram, including its BER, SNMPv3 header, digest, ciphertext and
/// variable bindings.
pub fn message(data: &[u8]) {
    match message::parse(data) {
        Err(message::Malformed) => {}
        Ok(ParsedMessage::Community { pdu, .. }) => check_pdu(&pdu),
        Ok(ParsedMessage::V3(parsed)) => {
            for keys in KEYS.iter() {
                keys.verify(parsed.message, parsed.digest_at, parsed.digest);
                let mut clear = parsed.data.to_vec();
                if keys.decrypt(parsed.boots, parsed.time, parsed.params, &mut clear)
                    && let Ok(pdu) = message::parse_decrypted(&clear)
                {
                    check_pdu(&pdu);
                }
            }
            if let Ok(pdu) = message::parse_scoped(parsed.data) {
                check_pdu(&pdu);
            }
        }
    }

    if let Some(oid) = ber::decode_oid(data) {
        check_oid_round_trip(&oid);
    }
    check_v3_round_trip(data);
}

fn check_pdu(pdu: &ResponsePdu<'_>) {
    pdu.first_oid();
    let Ok((response, undecodable)) = pdu.decode() else { return };
    assert!(undecodable as usize <= response.varbinds.len());
    for varbind in &response.varbinds {
        check_oid_round_trip(&varbind.oid);
        if let SnmpValue::ObjectId(oid) = &varbind.value {
            check_oid_round_trip(oid);
        }
    }
}

/// Checks that a decoded OID survives conversion to text and to BER.
fn check_oid_round_trip(oid: &Oid) {
    if oid.arcs().len() < 2 {
        return;
    }

    assert_eq!(oid.to_string().parse::<Oid>().ok().as_ref(), Some(oid));
    let mut out = Vec::new();
    ber::object_identifier(&mut out, oid);
    let contents = AsnReader::from_bytes(&out).read_raw(0x06).unwrap_or_default();
    assert_eq!(ber::decode_oid(contents).as_ref(), Some(oid), "its BER is {contents:?}");
}

/// Checks that a message that we sign and encrypt parses and verifies again.
fn check_v3_round_trip(data: &[u8]) {
    let mut input = FuzzInput::new(data);
    let boots = input.next_u32() >> 1;
    let time = input.next_u32() >> 1;
    let salt = u64::from(input.next_u32());
    let keys = &KEYS[input.below(KEYS.len())];

    let encrypt = keys.has_privacy();
    let security = SecurityParams {
        user: "u",
        context: "",
        engine_id: ENGINE_ID,
        boots,
        time,
        keys: Some(keys),
        encrypt,
        salt,
    };

    let mut out = Vec::new();
    message::write_v3_response(&mut out, &security, ber::MIN_REQUEST_ID, 65_507, input.rest());

    let Ok(ParsedMessage::V3(parsed)) = message::parse(&out) else { panic!("our own message does not open") };
    assert!(keys.verify(parsed.message, parsed.digest_at, parsed.digest));
    assert_eq!((parsed.boots, parsed.time), (boots, time));
}

/// An SNMPv2c response with these variable bindings (OID, tag, contents), as a device would send it.
pub fn datagram(varbinds: &[(Oid, u8, Vec<u8>)]) -> Vec<u8> {
    community_message(false, b"public", &pdu(RESPONSE, ber::MIN_REQUEST_ID, 0, &bindings(varbinds)))
}

/// A whole SNMPv1 or v2c message around a PDU.
pub(crate) fn community_message(v1: bool, community: &[u8], pdu: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    ber::element(&mut out, ber::SEQUENCE, |out| {
        ber::unsigned(out, u32::from(!v1));
        ber::octet_string(out, community);
        out.extend_from_slice(pdu);
    });
    out
}

/// The contents of a VarBindList with these bindings (OID, tag, contents).
pub(crate) fn bindings(varbinds: &[(Oid, u8, Vec<u8>)]) -> Vec<u8> {
    let mut out = Vec::new();
    for (oid, tag, contents) in varbinds {
        ber::element(&mut out, ber::SEQUENCE, |out| {
            ber::object_identifier(out, oid);
            ber::element(out, *tag, |out| out.extend_from_slice(contents));
        });
    }
    out
}

/// A whole PDU around the contents of a VarBindList.
pub(crate) fn pdu(tag: u8, id: u32, error_status: u32, varbinds: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    ber::element(&mut out, tag, |out| {
        ber::unsigned(out, id);
        ber::unsigned(out, error_status);
        ber::unsigned(out, 0);
        ber::element(out, ber::SEQUENCE, |out| out.extend_from_slice(varbinds));
    });
    out
}

/// An engine core that the fuzzer drives with arbitrary events.
struct Harness {
    core: EngineCore,
    now: Instant,
    began: Instant,
    /// The most recent packets that the core sent, each with its peer.
    sent: Vec<(SocketAddr, Vec<u8>)>,
    /// The tickets of the requests that have no result yet.
    open: BTreeSet<u64>,
    last_ticket: u64,
    sweeps: Vec<u32>,
}

fn peer(n: usize) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::new(127, 2, 0, u8::try_from(n).unwrap_or(0)), 161))
}

fn oids(input: &mut FuzzInput<'_>) -> Vec<Oid> {
    let count = 1 + input.below(4);
    (0..count).map(|_| Oid::new(&[1, 3, 6, 1, u32::from(input.byte())])).collect()
}

/// Fuzz target: drives the core with requests, sweeps, ICMP errors, passing time, and answers that are right, late,
/// duplicated, forged or noise. Whatever happens, every request must end once and every sweep must end.
pub fn engine(data: &[u8]) {
    let mut input = FuzzInput::new(data);
    let options = SnmpOptions {
        rate: [0, 0, 50][input.below(3)],
        retries: input.byte(),
        window: 8,
        seed: u64::from(input.next_u32()) + 1,
        find_engines: input.byte() & 1 == 1,
        ..SnmpOptions::default()
    };

    let began = Instant::now();
    let core = EngineCore::new(options, Arc::new(SharedStats::default()), began);
    let mut harness = Harness {
        core,
        now: began,
        began,
        sent: Vec::new(),
        open: BTreeSet::new(),
        last_ticket: 0,
        sweeps: Vec::new(),
    };

    for _ in 0..MAX_STEPS {
        if input.is_empty() {
            break;
        }
        harness.step(&mut input);
        harness.collect();
    }

    harness.drain();
}

impl Harness {
    fn step(&mut self, input: &mut FuzzInput<'_>) {
        match input.byte() % 8 {
            0 => self.start_request(input),
            1 if self.sweeps.len() < 3 => self.start_sweep(input),
            1 | 2 => {
                let from = peer(input.below(8));
                let datagram = input.chunk();
                self.core.handle_datagram(from, None, datagram, self.now);
            }
            3 => {
                self.now += Duration::from_millis(u64::from(input.byte()) * 20);
                self.core.handle_timeout(self.now);
            }
            4 => {
                let errors =
                    [IcmpError::ClosedPort, IcmpError::NoHost, IcmpError::NoNetwork, IcmpError::Prohibited];
                let icmp = errors[input.below(4)];
                self.core.handle_icmp(peer(input.below(8)), icmp, None, self.now);
            }
            5 => self.echo(input),
            _ => self.answer(input),
        }
        self.transmit();
    }

    fn start_request(&mut self, input: &mut FuzzInput<'_>) {
        let credential = CREDENTIALS[input.below(CREDENTIALS.len())].clone();
        let retry_policy = [RetryPolicy::Normal, RetryPolicy::WakeSleeping][input.below(2)];
        let request = match input.byte() % 3 {
            0 => SnmpRequest::Get(oids(input)),
            1 => SnmpRequest::GetNext(oids(input)),
            _ => SnmpRequest::GetBulk {
                non_repeaters: input.byte(),
                max_repetitions: input.byte(),
                oids: oids(input),
            },
        };

        self.last_ticket += 1;
        self.open.insert(self.last_ticket);
        self.core.request(
            self.last_ticket,
            peer(input.below(8)),
            credential,
            &maybe_prepare(request, input),
            retry_policy,
        );
    }

    fn start_sweep(&mut self, input: &mut FuzzInput<'_>) {
        let count = input.below(9);
        let credentials = (0..input.below(4)).map(|_| CREDENTIALS[input.below(CREDENTIALS.len())].clone());
        let credentials = credentials.collect();
        let sweep = Sweep { peers: Box::new((0..count).map(peer)), credentials, oids: oids(input) };

        let second = crate::SweepPass::Second { responders: 0 };
        let choices = [crate::SweepPass::Single, crate::SweepPass::Both, crate::SweepPass::First, second];
        let pass = choices[input.below(4)];
        let passes = crate::SweepPasses { pass, alternate: input.below(2) == 1, ..Default::default() };

        self.sweeps.push(self.core.sweep_in_passes(sweep, &passes));
    }

    fn transmit(&mut self) {
        let mut packet = Vec::new();
        // The window bounds how many packets are sent at once, so this loop ends.
        while let Some(to) = self.core.poll_transmit(self.now, |_| true, &mut packet) {
            self.sent.push((to, packet.clone()));
        }

        let excess = self.sent.len().saturating_sub(32);
        self.sent.drain(..excess);
    }

    /// Reflects a sent packet back to the core, with a few bytes changed.
    fn echo(&mut self, input: &mut FuzzInput<'_>) {
        let Some((to, mut packet)) = self.pick(input) else { return };
        for _ in 0..input.below(4) {
            let at = input.below(256) % packet.len().max(1);
            let mask = input.byte();
            if let Some(byte) = packet.get_mut(at) {
                *byte ^= mask;
            }
        }
        self.core.handle_datagram(to, None, &packet, self.now);
    }

    fn pick(&mut self, input: &mut FuzzInput<'_>) -> Option<(SocketAddr, Vec<u8>)> {
        let at = input.below(self.sent.len().max(1));
        self.sent.get(at).cloned()
    }

    /// Answers a sent packet with the right id, but with arbitrary contents.
    fn answer(&mut self, input: &mut FuzzInput<'_>) {
        let Some((to, packet)) = self.pick(input) else { return };
        let Some((version, id)) = version_and_id(&packet) else { return };

        let from = if input.byte() < 16 { peer(input.below(8)) } else { to };
        let tag = if input.byte() & 3 == 0 { REPORT } else { RESPONSE };
        let error_status = u32::from(input.byte() & 7);
        let varbinds = match input.byte() & 3 {
            0 => input.chunk().to_vec(),
            // A usmStats counter, as a Report names it.
            1 => {
                let stats = Oid::new(&[1, 3, 6, 1, 6, 3, 15, 1, 1, 1 + input.below(7) as u32, 0]);
                bindings(&[(stats, 0x41, vec![1])])
            }
            _ => bindings(&[(Oid::new(&[1, 3, 6, 1, 2, 1, 1, 1, 0]), 4, input.chunk().to_vec())]),
        };
        let pdu = pdu(tag, id, error_status, &varbinds);

        let mut out = Vec::new();
        if version == 3 {
            let keys = &KEYS[input.below(KEYS.len())];
            let secured = input.byte() & 1 == 1;
            let security = SecurityParams {
                user: ["", "clear", "des", "aes", "long"][input.below(5)],
                context: "",
                engine_id: if input.byte() < 240 { ENGINE_ID } else { input.take(40) },
                boots: input.next_u32() >> 1,
                time: input.next_u32() >> 1,
                keys: secured.then_some(keys),
                encrypt: secured && keys.has_privacy() && input.byte() & 1 == 1,
                salt: 7,
            };
            message::write_v3_response(&mut out, &security, id, 65_507, &pdu);
        } else {
            out = community_message(version == 0, b"public", &pdu);
        }

        self.core.handle_datagram(from, Some(64), &out, self.now);
    }

    /// Takes all results and sweep events, and checks that no request ends twice.
    fn collect(&mut self) {
        while let Some((ticket, _)) = self.core.poll_event() {
            assert!(self.open.remove(&ticket), "request {ticket} ended twice");
        }

        let core = &mut self.core;
        self.sweeps.retain(|sweep| {
            while let Some(event) = core.poll_sweep_event(*sweep) {
                if matches!(event, SweepEvent::Done(_)) {
                    return false;
                }
            }
            true
        });
    }

    /// Runs without further input; every request and sweep must end.
    fn drain(&mut self) {
        let limit =
            self.began + Duration::from_secs(DRAIN_TIMEOUT_SECS) + self.now.duration_since(self.began);
        loop {
            self.transmit();
            self.collect();
            if self.open.is_empty() && self.sweeps.is_empty() {
                return;
            }

            let next =
                self.core.poll_timeout().unwrap_or_else(|| panic!("waits for nothing: {:?}", self.open));
            assert!(next < limit, "does not end");
            self.now = self.now.max(next) + Duration::from_millis(1);
            self.core.handle_timeout(self.now);
        }
    }
}

/// Version and request-id or msgID of a packet that the engine sent.
fn version_and_id(packet: &[u8]) -> Option<(u32, u32)> {
    let mut message = AsnReader::from_bytes(AsnReader::from_bytes(packet).read_raw(ber::SEQUENCE).ok()?);
    let version = u32::try_from(message.read_asn_integer().ok()?).ok()?;
    let id = if version == 3 {
        AsnReader::from_bytes(message.read_raw(ber::SEQUENCE).ok()?).read_asn_integer().ok()?
    } else {
        message.read_asn_octetstring().ok()?;
        let tag = message.peek_byte().ok()?;
        AsnReader::from_bytes(message.read_raw(tag).ok()?).read_asn_integer().ok()?
    };
    Some((version, u32::try_from(id).ok()?))
}

/// The request as it is, or prepared to expect either its own OIDs or any.
fn maybe_prepare(request: SnmpRequest, input: &mut FuzzInput<'_>) -> AnyRequest {
    let (SnmpRequest::Get(oids) | SnmpRequest::GetNext(oids) | SnmpRequest::GetBulk { oids, .. }) = &request;
    match input.byte() % 3 {
        0 => AnyRequest::Plain(request),
        1 => {
            let names: Vec<_> = oids.iter().cloned().map(Some).collect();
            AnyRequest::Prepared(Arc::new(PreparedRequest::new(&request, names.into_iter())))
        }
        _ => {
            let names: Vec<_> = oids.iter().map(|_| None).collect();
            AnyRequest::Prepared(Arc::new(PreparedRequest::new(&request, names.into_iter())))
        }
    }
}
