//! Decoded SNMP types: values, variable bindings, responses and the three read requests.
//!
//! Invariant: these types cannot express a SET.

use std::net::Ipv4Addr;
use std::sync::Arc;

use bytes::Bytes;
use quire_proto::oid::Oid;

use crate::codec::prepared::PreparedRequest;

/// A value (RFC 3416 section 3), the three exceptions of v2c included.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnmpValue {
    /// INTEGER / Integer32. It is wider than 32 bits because broken devices send such values.
    Integer(i64),
    OctetString(Bytes),
    Null,
    ObjectId(Oid),
    IpAddress(Ipv4Addr),
    Counter32(u32),
    /// Gauge32 and Unsigned32.
    Gauge32(u32),
    /// TimeTicks, hundredths of a second.
    TimeTicks(u32),
    Opaque(Bytes),
    Counter64(u64),
    NoSuchObject,
    NoSuchInstance,
    EndOfMibView,
}

/// A variable binding: the OID of an object instance with its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VarBind {
    pub oid: Oid,
    pub value: SnmpValue,
}

/// A read request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnmpRequest {
    Get(Vec<Oid>),
    GetNext(Vec<Oid>),
    /// GetBulkRequest-PDU (RFC 3416 section 4.2.3); under SNMPv1 the engine sends GetNext instead.
    GetBulk {
        /// How many of the first `oids` are fetched only once.
        non_repeaters: u8,
        /// How often the others are repeated.
        max_repetitions: u8,
        /// The OIDs to continue from.
        oids: Vec<Oid>,
    },
}

/// A plain or a prepared request.
#[derive(Clone, Debug)]
pub enum AnyRequest {
    /// Not encoded yet.
    Plain(SnmpRequest),
    /// Already encoded. SNMPv1 has no GETBULK, so there it fails with
    /// [`crate::SnmpError::Malformed`].
    Prepared(Arc<PreparedRequest>),
}

impl From<SnmpRequest> for AnyRequest {
    fn from(request: SnmpRequest) -> Self {
        AnyRequest::Plain(request)
    }
}

/// The response to an [`SnmpRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnmpResponse {
    /// In the order of the request; there may be fewer than requested.
    pub varbinds: Vec<VarBind>,
    /// error-status (RFC 3416 section 3): 0 noError, 1 tooBig, 2 noSuchName, 5 genErr...
    pub error_status: u32,
    /// error-index: the offending variable binding, counted from 1.
    pub error_index: u32,
}
