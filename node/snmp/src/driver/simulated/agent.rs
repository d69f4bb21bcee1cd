//! The agent of a simulated printer: it serves a list of objects by SNMPv2c, or to one SNMPv3 user without privacy.

use quire_proto::oid::Oid;
use snmp2::AsnReader;

use crate::codec::ber::{self, INTEGER, OCTET_STRING};
use crate::codec::message::{self, ParsedMessage, SecurityParams};
use crate::codec::usm::LocalizedKeys;
use crate::{Credential, UsmUser, fuzz};

const GET: u8 = 0xa0;
const GET_NEXT: u8 = 0xa1;
const COUNTER: u8 = 0x41;
const NO_SUCH_OBJECT: u8 = 0x80;
const END_OF_MIB_VIEW: u8 = 0x82;

const UNKNOWN_USER_NAMES: [u32; 11] = [1, 3, 6, 1, 6, 3, 15, 1, 1, 3, 0];
const UNKNOWN_ENGINE_IDS: [u32; 11] = [1, 3, 6, 1, 6, 3, 15, 1, 1, 4, 0];
const MAX_MESSAGE_BYTES: u32 = 65_507;

/// An OID, with the tag and the contents of its value.
type Binding = (Oid, u8, Vec<u8>);

pub enum MibValue {
    Integer(i8),
    Text(String),
    Counter(u32),
}

pub struct MibAgent<'a> {
    /// Sorted by OID.
    pub objects: &'a [(Oid, MibValue)],
    /// Without an SNMPv3 user, the agent accepts any community.
    pub user: Option<&'a Credential>,
    pub engine_id: &'a [u8],
    pub uptime_seconds: u32,
}

pub struct AgentReply {
    pub datagram: Vec<u8>,
    /// The request named another user, which counts towards a lockout.
    pub is_failed_login: bool,
}

impl MibAgent<'_> {
    /// `None` if the agent ignores the datagram.
    pub fn answer(&self, datagram: &[u8]) -> Option<AgentReply> {
        if let Some(Credential::V3(user)) = self.user {
            return self.answer_user(user, datagram);
        }

        let mut message =
            AsnReader::from_bytes(AsnReader::from_bytes(datagram).read_raw(ber::SEQUENCE).ok()?);
        message.read_asn_integer().ok().filter(|version| *version == 1)?;
        let community = message.read_asn_octetstring().ok()?;

        let datagram = fuzz::community_message(false, community, &self.respond(message)?);
        Some(AgentReply { datagram, is_failed_login: false })
    }

    fn answer_user(&self, user: &UsmUser, datagram: &[u8]) -> Option<AgentReply> {
        let Ok(ParsedMessage::V3(request)) = message::parse(datagram) else { return None };
        let id = u32::try_from(request.id).ok()?;
        let knows_engine = request.engine_id == self.engine_id;
        let is_accepted = knows_engine && request.user == user.name().as_bytes();

        let pdu = if is_accepted {
            let mut scoped = AsnReader::from_bytes(request.data);
            scoped.read_asn_octetstring().ok()?;
            scoped.read_asn_octetstring().ok()?;
            self.respond(scoped)?
        } else {
            let counter = if knows_engine { UNKNOWN_USER_NAMES } else { UNKNOWN_ENGINE_IDS };
            fuzz::pdu(message::REPORT, id, 0, &fuzz::bindings(&[(Oid::new(&counter), COUNTER, vec![1])]))
        };

        let keys = is_accepted.then(|| LocalizedKeys::localized(user, self.engine_id));
        let security = SecurityParams {
            user: std::str::from_utf8(request.user).ok()?,
            context: "",
            engine_id: self.engine_id,
            boots: 1,
            time: self.uptime_seconds,
            keys: keys.as_ref(),
            encrypt: false,
            salt: 0,
        };
        let mut datagram = Vec::new();
        message::write_v3_response(&mut datagram, &security, id, MAX_MESSAGE_BYTES, &pdu);
        Some(AgentReply { datagram, is_failed_login: knows_engine && !is_accepted })
    }

    /// The Response PDU for the request that `reader` has next (RFC 3416 section 4.2).
    fn respond(&self, mut reader: AsnReader<'_>) -> Option<Vec<u8>> {
        let tag = reader.peek_byte().ok()?;
        let mut pdu = AsnReader::from_bytes(reader.read_raw(tag).ok()?);
        let id = u32::try_from(pdu.read_asn_integer().ok()?).ok()?;
        let non_repeaters = usize::try_from(pdu.read_asn_integer().ok()?).ok()?;
        let repetitions = pdu.read_asn_integer().ok()?;
        let (asked, _) = message::decode_varbinds(pdu.read_raw(ber::SEQUENCE).ok()?).ok()?;

        let look_up = |oid| if tag == GET { self.get(oid) } else { self.get_next(oid) };
        let mut bindings: Vec<Binding> = asked.iter().map(|asked| look_up(&asked.oid)).collect();
        if tag != GET && tag != GET_NEXT {
            let repeaters = asked.len().saturating_sub(non_repeaters);
            for _ in 1..repetitions {
                let last_row = &bindings[bindings.len() - repeaters..];
                if last_row.iter().all(|(_, tag, _)| *tag == END_OF_MIB_VIEW) {
                    break;
                }
                let row: Vec<Binding> = last_row.iter().map(|(oid, ..)| self.get_next(oid)).collect();
                bindings.extend(row);
            }
        }
        Some(fuzz::pdu(message::RESPONSE, id, 0, &fuzz::bindings(&bindings)))
    }

    fn get(&self, oid: &Oid) -> Binding {
        let found = self.objects.iter().find(|(other, _)| other == oid);
        found.map_or_else(|| (oid.clone(), NO_SUCH_OBJECT, Vec::new()), encode)
    }

    fn get_next(&self, oid: &Oid) -> Binding {
        let found = self.objects.get(self.objects.partition_point(|(other, _)| other <= oid));
        found.map_or_else(|| (oid.clone(), END_OF_MIB_VIEW, Vec::new()), encode)
    }
}

fn encode((oid, value): &(Oid, MibValue)) -> Binding {
    match value {
        MibValue::Integer(number) => (oid.clone(), INTEGER, number.to_be_bytes().into()),
        MibValue::Text(text) => (oid.clone(), OCTET_STRING, text.as_bytes().into()),
        MibValue::Counter(count) => (oid.clone(), COUNTER, count.to_be_bytes().into()),
    }
}
