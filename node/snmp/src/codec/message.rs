//! SNMP message encoding and decoding. Datagrams are parsed here, at the boundary, into types without BER.
//!
//! Decoding uses `snmp2::AsnReader` and its `Value` type, with these guards, each of which has a test: the
//! SNMPv3 framing is parsed here (`usm` says why), variable bindings are walked one by one so that none is
//! dropped silently, and a received datagram is never written to.

use std::net::Ipv4Addr;

use bytes::Bytes;
use quire_proto::oid::Oid;
use snmp2::AsnReader;

use crate::codec::ber::{self, EncodedPdu};
use crate::codec::prepared::{MatchedVarBinds, PreparedRequest};
use crate::codec::usm::{LocalizedKeys, MAX_ENGINE_ID_BYTES};
use crate::codec::value::{SnmpResponse, SnmpValue, VarBind};
use crate::credential::Credential;

/// The datagram is not an answer: its BER is broken, or it is not a message that an agent sends back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Malformed;

impl From<snmp2::Error> for Malformed {
    fn from(_: snmp2::Error) -> Self {
        Malformed
    }
}

/// The largest response that this engine accepts, announced in every SNMPv3 message (msgMaxSize).
const MAX_MESSAGE_BYTES: u32 = 65_507;

const FLAG_AUTH: u8 = 1;
const FLAG_PRIV: u8 = 2;
const FLAG_REPORTABLE: u8 = 4;
/// The user-based security model (RFC 3411 section 5).
const USM: u32 = 3;

pub(crate) const RESPONSE: u8 = 0xa2;
pub(crate) const REPORT: u8 = 0xa8;

/// Writes a whole SNMPv1 or v2c message. Returns the offset of its request-id, for prebuilt probes.
pub(crate) fn write_community(
    out: &mut Vec<u8>,
    v1: bool,
    community: &[u8],
    pdu: &EncodedPdu,
    id: u32,
) -> usize {
    out.clear();
    ber::element(out, ber::SEQUENCE, |out| {
        ber::unsigned(out, u32::from(!v1));
        ber::octet_string(out, community);
        pdu.write(out, id);
    });
    out.len() - pdu.id_from_end()
}

/// How one SNMPv3 request is to be secured.
pub(crate) struct SecurityParams<'a> {
    pub(crate) user: &'a str,
    pub(crate) context: &'a str,
    pub(crate) engine_id: &'a [u8],
    pub(crate) boots: u32,
    pub(crate) time: u32,
    /// `None` for noAuthNoPriv.
    pub(crate) keys: Option<&'a LocalizedKeys>,
    /// False for a message that is authenticated but not encrypted.
    pub(crate) encrypt: bool,
    /// Never the same twice for one key.
    pub(crate) salt: u64,
}

/// Writes an engine discovery request (RFC 3414 section 4), which asks the agent for its engine ID.
pub(crate) fn write_discovery(out: &mut Vec<u8>, id: u32) {
    let anonymous = SecurityParams {
        user: "",
        context: "",
        engine_id: &[],
        boots: 0,
        time: 0,
        keys: None,
        encrypt: false,
        salt: 0,
    };
    write_v3(out, &anonymous, &EncodedPdu::empty(), id);
}

/// Writes a whole SNMPv3 message (RFC 3412 section 6, RFC 3414 section 2.4).
pub(crate) fn write_v3(out: &mut Vec<u8>, security: &SecurityParams<'_>, pdu: &EncodedPdu, id: u32) {
    write_v3_with(out, security, id, MAX_MESSAGE_BYTES, |out| pdu.write(out, id));
}

/// Writes an SNMPv3 message around the PDU that `write_pdu` produces.
fn write_v3_with(
    out: &mut Vec<u8>,
    security: &SecurityParams<'_>,
    id: u32,
    max_size: u32,
    write_pdu: impl FnOnce(&mut Vec<u8>),
) {
    let keys = security.keys.filter(|keys| keys.digest_len() > 0);
    let encrypt = security.encrypt && keys.is_some_and(LocalizedKeys::has_privacy);

    let mut data = Vec::with_capacity(256);
    ber::element(&mut data, ber::SEQUENCE, |out| {
        ber::octet_string(out, security.engine_id);
        ber::octet_string(out, security.context.as_bytes());
        write_pdu(out);
    });

    let mut priv_params: &[u8] = &[];
    let salt;
    if encrypt && let Some(keys) = keys {
        salt = keys.encrypt(security.boots, security.time, security.salt, &mut data);
        priv_params = &salt;
        let ciphertext = std::mem::take(&mut data);
        ber::octet_string(&mut data, &ciphertext);
    }

    let digest_len = keys.map_or(0, LocalizedKeys::digest_len);
    // Only the privacy parameters and the data follow the digest.
    let digest_from_end = digest_len + 2 + priv_params.len() + data.len();

    out.clear();
    ber::element(out, ber::SEQUENCE, |out| {
        ber::unsigned(out, 3);
        ber::element(out, ber::SEQUENCE, |out| {
            let flags = FLAG_REPORTABLE
                | if keys.is_some() { FLAG_AUTH } else { 0 }
                | if encrypt { FLAG_PRIV } else { 0 };
            ber::unsigned(out, id);
            ber::unsigned(out, max_size);
            ber::octet_string(out, &[flags]);
            ber::unsigned(out, USM);
        });
        ber::element(out, ber::OCTET_STRING, |out| {
            ber::element(out, ber::SEQUENCE, |out| {
                ber::octet_string(out, security.engine_id);
                ber::unsigned(out, security.boots);
                ber::unsigned(out, security.time);
                ber::octet_string(out, security.user.as_bytes());
                ber::octet_string(out, &[0; 48][..digest_len]);
                ber::octet_string(out, priv_params);
            });
        });
        out.extend_from_slice(&data);
    });

    if let Some(keys) = keys {
        let digest_at = out.len() - digest_from_end;
        keys.sign(out, digest_at);
    }
}

/// A received message, parsed as far as is possible without keys.
#[derive(Debug)]
pub(crate) enum ParsedMessage<'a> {
    /// SNMPv1 or v2c.
    Community { v1: bool, community: &'a [u8], pdu: ResponsePdu<'a> },
    /// SNMPv3.
    V3(V3Message<'a>),
}

/// An SNMPv3 message whose digest has not been checked and whose data may be encrypted.
#[derive(Debug)]
pub(crate) struct V3Message<'a> {
    /// The message alone, without trailing bytes of the datagram.
    pub(crate) message: &'a [u8],
    pub(crate) id: i64,
    pub(crate) authenticated: bool,
    pub(crate) encrypted: bool,
    pub(crate) engine_id: &'a [u8],
    pub(crate) boots: u32,
    pub(crate) time: u32,
    pub(crate) user: &'a [u8],
    pub(crate) digest: &'a [u8],
    /// Where the digest begins in `message`.
    pub(crate) digest_at: usize,
    /// msgPrivacyParameters: the salt of the cipher.
    pub(crate) params: &'a [u8],
    /// The scopedPDU, or its ciphertext.
    pub(crate) data: &'a [u8],
}

/// A Response or Report PDU whose variable bindings are not decoded yet.
#[derive(Debug)]
pub(crate) struct ResponsePdu<'a> {
    /// True for a Report-PDU, false for a Response-PDU.
    pub(crate) report: bool,
    pub(crate) id: i64,
    pub(crate) error_status: u32,
    error_index: u32,
    varbinds: &'a [u8],
}

pub(crate) fn parse(datagram: &[u8]) -> Result<ParsedMessage<'_>, Malformed> {
    let mut outer = AsnReader::from_bytes(datagram);
    let mut message = AsnReader::from_bytes(outer.read_raw(ber::SEQUENCE)?);
    let whole = &datagram[..datagram.len() - outer.bytes_left()];

    match message.read_asn_integer()? {
        version @ (0 | 1) => {
            let community = message.read_asn_octetstring()?;
            Ok(ParsedMessage::Community { v1: version == 0, community, pdu: parse_pdu(&mut message)? })
        }
        3 => parse_v3(whole, message).map(ParsedMessage::V3),
        _ => Err(Malformed),
    }
}

fn parse_v3<'a>(whole: &'a [u8], mut message: AsnReader<'a>) -> Result<V3Message<'a>, Malformed> {
    let mut header = AsnReader::from_bytes(message.read_raw(ber::SEQUENCE)?);
    let id = header.read_asn_integer()?;
    // msgMaxSize (RFC 3412 §6: 484 to 2^31-1). The agent's limit does not matter to a manager, so it is not checked.
    let _max_size = header.read_asn_integer()?;
    let flags = *header.read_asn_octetstring()?.first().ok_or(Malformed)?;
    if header.read_asn_integer()? != i64::from(USM) || flags & (FLAG_AUTH | FLAG_PRIV) == FLAG_PRIV {
        return Err(Malformed);
    }

    let mut outer = AsnReader::from_bytes(message.read_asn_octetstring()?);
    let mut params = AsnReader::from_bytes(outer.read_raw(ber::SEQUENCE)?);
    let engine_id = params.read_asn_octetstring()?;
    if engine_id.len() > MAX_ENGINE_ID_BYTES {
        return Err(Malformed);
    }
    let boots = engine_counter(params.read_asn_integer()?)?;
    let time = engine_counter(params.read_asn_integer()?)?;
    let user = params.read_asn_octetstring()?;
    let digest = params.read_asn_octetstring()?;

    let encrypted = flags & FLAG_PRIV != 0;
    Ok(V3Message {
        message: whole,
        id,
        authenticated: flags & FLAG_AUTH != 0,
        encrypted,
        engine_id,
        boots,
        time,
        user,
        digest,
        digest_at: (digest.as_ptr() as usize).wrapping_sub(whole.as_ptr() as usize),
        params: params.read_asn_octetstring()?,
        data: if encrypted { message.read_asn_octetstring()? } else { message.read_raw(ber::SEQUENCE)? },
    })
}

/// engineBoots and engineTime are 0 to 2^31-1 (RFC 3414 section 2.4).
fn engine_counter(value: i64) -> Result<u32, Malformed> {
    i32::try_from(value).ok().and_then(|value| u32::try_from(value).ok()).ok_or(Malformed)
}

/// Parses the PDU in the contents of a scopedPDU.
pub(crate) fn parse_scoped(contents: &[u8]) -> Result<ResponsePdu<'_>, Malformed> {
    let mut reader = AsnReader::from_bytes(contents);
    // Skip contextEngineID and contextName: devices echo them carelessly, and the digest has authenticated the sender.
    reader.read_asn_octetstring()?;
    reader.read_asn_octetstring()?;
    parse_pdu(&mut reader)
}

/// Parses the PDU in a decrypted scopedPDU. What follows the scopedPDU is padding (RFC 3414 section 8.1.1.3).
pub(crate) fn parse_decrypted(data: &[u8]) -> Result<ResponsePdu<'_>, Malformed> {
    parse_scoped(AsnReader::from_bytes(data).read_raw(ber::SEQUENCE)?)
}

fn parse_pdu<'a>(message: &mut AsnReader<'a>) -> Result<ResponsePdu<'a>, Malformed> {
    let tag = message.peek_byte()?;
    if tag != RESPONSE && tag != REPORT {
        return Err(Malformed);
    }

    let mut pdu = AsnReader::from_bytes(message.read_raw(tag)?);
    let id = pdu.read_asn_integer()?;
    let error_status = u32::try_from(pdu.read_asn_integer()?).map_err(|_| Malformed)?;
    // Some devices send -1 here; nothing depends on the value.
    let error_index = u32::try_from(pdu.read_asn_integer()?).unwrap_or(0);

    Ok(ResponsePdu {
        report: tag == REPORT,
        id,
        error_status,
        error_index,
        varbinds: pdu.read_raw(ber::SEQUENCE)?,
    })
}

/// Decodes all variable bindings or fails; their strings share one copy of `contents`. A value that is correctly
/// framed, but broken or of a type that SNMP does not have, becomes NULL and is counted in the second result. The
/// other values are unaffected.
pub(crate) fn decode_varbinds(contents: &[u8]) -> Result<(Vec<VarBind>, u32), Malformed> {
    let owner = &Bytes::copy_from_slice(contents);
    let mut reader = AsnReader::from_bytes(owner);
    let mut varbinds = Vec::with_capacity(count_varbinds(reader.clone())?);
    let mut undecodable = 0;

    while reader.bytes_left() > 0 {
        let mut pair = AsnReader::from_bytes(reader.read_raw(ber::SEQUENCE)?);
        let oid = ber::decode_oid(pair.read_asn_objectidentifier()?.as_bytes()).ok_or(Malformed)?;
        check_framing(pair.clone())?;

        let value = pair.next().and_then(|value| convert(value, owner)).unwrap_or_else(|| {
            undecodable += 1;
            SnmpValue::Null
        });
        varbinds.push(VarBind { oid, value });
    }

    Ok((varbinds, undecodable))
}

fn count_varbinds(mut reader: AsnReader<'_>) -> Result<usize, Malformed> {
    let mut count = 0;
    while reader.bytes_left() > 0 {
        reader.read_raw(ber::SEQUENCE)?;
        count += 1;
    }
    Ok(count)
}

impl ResponsePdu<'_> {
    /// Decodes the response; the second result is the count of undecodable values from [`decode_varbinds`].
    pub(crate) fn decode(&self) -> Result<(SnmpResponse, u32), Malformed> {
        let (varbinds, undecodable) = decode_varbinds(self.varbinds)?;
        let response =
            SnmpResponse { varbinds, error_status: self.error_status, error_index: self.error_index };
        Ok((response, undecodable))
    }

    /// The undecoded bindings, if they are exactly what the prepared request expects.
    pub(crate) fn match_prepared(&self, request: &PreparedRequest) -> Option<MatchedVarBinds> {
        let as_expected = self.error_status == 0 && request.matches(self.varbinds);
        as_expected.then(|| MatchedVarBinds::from_checked(self.varbinds))
    }

    /// The first OID of a Report: which usmStats counter was raised.
    pub(crate) fn first_oid(&self) -> Option<Oid> {
        let mut reader = AsnReader::from_bytes(self.varbinds);
        let mut pair = AsnReader::from_bytes(reader.read_raw(ber::SEQUENCE).ok()?);
        ber::decode_oid(pair.read_asn_objectidentifier().ok()?.as_bytes())
    }
}

/// Checks that a value's length fits, whatever its type.
fn check_framing(mut pair: AsnReader<'_>) -> Result<(), Malformed> {
    let tag = pair.peek_byte()?;
    pair.read_raw(tag)?;
    Ok(())
}

/// Converts a value of `snmp2`; `None` for a type that a variable binding must not hold.
fn convert(value: snmp2::Value<'_>, owner: &Bytes) -> Option<SnmpValue> {
    use snmp2::Value as V;
    Some(match value {
        V::Integer(value) => SnmpValue::Integer(value),
        V::OctetString(octets) => SnmpValue::OctetString(owner.slice_ref(octets)),
        V::Null => SnmpValue::Null,
        V::ObjectIdentifier(oid) => SnmpValue::ObjectId(ber::decode_oid(oid.as_bytes())?),
        V::IpAddress(octets) => SnmpValue::IpAddress(Ipv4Addr::from(octets)),
        V::Counter32(value) => SnmpValue::Counter32(value),
        V::Unsigned32(value) => SnmpValue::Gauge32(value),
        V::Timeticks(value) => SnmpValue::TimeTicks(value),
        V::Opaque(octets) => SnmpValue::Opaque(owner.slice_ref(octets)),
        V::Counter64(value) => SnmpValue::Counter64(value),
        V::NoSuchObject => SnmpValue::NoSuchObject,
        V::NoSuchInstance => SnmpValue::NoSuchInstance,
        V::EndOfMibView => SnmpValue::EndOfMibView,
        V::Boolean(_) | V::Sequence(_) | V::Set(_) | V::Constructed(..) => return None,
        V::GetRequest(_) | V::GetNextRequest(_) | V::GetBulkRequest(_) | V::Response(_) => return None,
        V::SetRequest(_) | V::InformRequest(_) | V::Trap(_) | V::Report(_) => return None,
    })
}

/// True if a response with this version and community belongs to a request under `credential`.
pub(crate) fn matches_credential(credential: &Credential, v1: bool, community: &[u8]) -> bool {
    match credential {
        Credential::V1(expected) => v1 && expected.as_bytes() == community,
        Credential::V2c(expected) => !v1 && expected.as_bytes() == community,
        Credential::V3(_) => false,
    }
}

/// Writes an SNMPv3 response, for the simulated agents of tests and fuzz targets.
pub(crate) fn write_v3_response(
    out: &mut Vec<u8>,
    security: &SecurityParams<'_>,
    id: u32,
    max_size: u32,
    pdu: &[u8],
) {
    write_v3_with(out, security, id, max_size, |out| out.extend_from_slice(pdu));
}

#[cfg(test)]
mod tests;
