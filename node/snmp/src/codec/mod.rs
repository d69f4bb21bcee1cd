//! SNMP messages on the wire: BER, values, requests and responses, and the SNMPv3 security model.

pub(crate) mod ber;
pub(crate) mod message;
pub(crate) mod prepared;
pub(crate) mod usm;
pub(crate) mod value;
