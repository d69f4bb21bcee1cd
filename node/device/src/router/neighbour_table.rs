//! The read of a router's whole ARP and ND tables, with their MAC addresses.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use quire_coordinator::hints::neighbours::{MAX_PAIRS, ROWS_PER_REQUEST};
use quire_proto::address::Mac;
use quire_snmp::{Credential, RetryPolicy, Snmp, SnmpError, SnmpRequest, SnmpValue};

use super::{IP_NET_TO_MEDIA, IP_NET_TO_PHYSICAL, parse_inet_address, parse_ipv4};
use crate::mib::oids;

/// error-status tooBig(1).
const TOO_BIG: u32 = 1;

/// Reads up to [`MAX_PAIRS`] neighbours.
pub async fn read_neighbour_table(
    snmp: &Snmp,
    peer: SocketAddr,
    credential: &Arc<Credential>,
) -> Result<Vec<(IpAddr, Mac)>, SnmpError> {
    let any_version = |index: &[u32]| Some(parse_inet_address(index)?.0);
    let mut pairs = walk(snmp, peer, credential, IP_NET_TO_PHYSICAL, any_version).await?;

    // Some routers keep only IPv6 in the newer table.
    if !pairs.iter().any(|(ip, _)| ip.is_ipv4()) {
        pairs.extend(
            walk(snmp, peer, credential, IP_NET_TO_MEDIA, |index| Some(parse_ipv4(index)?.0.into())).await?,
        );
    }
    Ok(pairs)
}

/// Walks a column of MAC addresses. `address` decodes a row's index after its interface.
async fn walk(
    snmp: &Snmp,
    peer: SocketAddr,
    credential: &Arc<Credential>,
    column: &[u32],
    address: fn(&[u32]) -> Option<IpAddr>,
) -> Result<Vec<(IpAddr, Mac)>, SnmpError> {
    let mut pairs = Vec::new();
    let mut cursor = oids::oid(column);
    let mut max_repetitions = ROWS_PER_REQUEST;
    let mut rows = 0;

    while rows < MAX_PAIRS && max_repetitions > 0 {
        let request = SnmpRequest::GetBulk { non_repeaters: 0, max_repetitions, oids: vec![cursor.clone()] };
        let response = snmp.request(peer, credential, request, RetryPolicy::Normal).await?.response;
        if response.error_status == TOO_BIG {
            max_repetitions /= 2;
            continue;
        }
        if response.error_status != 0 || response.varbinds.is_empty() {
            break;
        }

        for cell in response.varbinds {
            // An agent that does not advance would be walked for ever.
            let index = cell.oid.arcs().strip_prefix(column).filter(|_| cell.oid > cursor);
            let Some([_interface, index @ ..]) = index else { return Ok(pairs) };
            if let SnmpValue::OctetString(mac) = &cell.value {
                pairs.extend(address(index).zip(Mac::new(mac)));
            }
            cursor = cell.oid;
            rows += 1;
        }
    }
    Ok(pairs)
}
