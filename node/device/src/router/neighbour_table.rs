//! The read of a router's whole ARP and ND tables, with their MAC addresses.
//!
//! Routers leave hosts out of the newer table, do not sort their rows, ignore GETBULK, and vary the index. So both tables
//! are walked in the router's own order, until they end or repeat.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use quire_coordinator::hints::neighbours::{MAX_PAIRS, ROWS_PER_REQUEST};
use quire_proto::address::Mac;
use quire_proto::oid::Oid;
use quire_snmp::{Credential, RetryPolicy, Snmp, SnmpError, SnmpRequest, SnmpResponse, SnmpValue};

use super::{IP_NET_TO_MEDIA, IP_NET_TO_PHYSICAL, parse_bytes, parse_inet_address};
use crate::mib::oids;

/// atPhysAddress, which RFC 1213 deprecates.
const AT_TABLE: &[u32] = &[1, 3, 6, 1, 2, 1, 3, 1, 1, 2];
/// error-status noSuchName(2), with which SNMPv1 ends a walk.
const NO_SUCH_NAME: u32 = 2;

#[derive(Debug, Default)]
pub struct NeighbourTable {
    pub pairs: BTreeMap<IpAddr, Mac>,
    /// Why hosts may be missing.
    pub gap: Option<&'static str>,
}

/// Reads up to [`MAX_PAIRS`] rows of each table. Fails if the router answers nothing, or rejects the user.
pub async fn read_neighbour_table(
    snmp: &Snmp,
    peer: SocketAddr,
    credential: &Arc<Credential>,
) -> Result<NeighbourTable, SnmpError> {
    read_with(|request| async move {
        Ok(snmp.request(peer, credential, request, RetryPolicy::Normal).await?.response)
    })
    .await
}

async fn read_with<F>(send: impl Fn(SnmpRequest) -> F) -> Result<NeighbourTable, SnmpError>
where
    F: Future<Output = Result<SnmpResponse, SnmpError>>,
{
    let mut walk =
        TableWalk { table: NeighbourTable::default(), rows_per_request: ROWS_PER_REQUEST, has_answer: false };
    for column in [IP_NET_TO_PHYSICAL, IP_NET_TO_MEDIA, AT_TABLE] {
        if column != AT_TABLE || !walk.table.pairs.keys().any(IpAddr::is_ipv4) {
            let gap = walk.walk(&send, column).await?;
            walk.table.gap = walk.table.gap.or(gap);
        }
    }

    if walk.has_answer { Ok(walk.table) } else { Err(SnmpError::Timeout) }
}

struct TableWalk {
    table: NeighbourTable,
    /// Falls with each failed request. At 1, the requests are GETNEXT.
    rows_per_request: u8,
    has_answer: bool,
}

impl TableWalk {
    /// Walks a column of MAC addresses, and returns why it did not reach the end.
    async fn walk<F>(
        &mut self,
        send: &impl Fn(SnmpRequest) -> F,
        column: &[u32],
    ) -> Result<Option<&'static str>, SnmpError>
    where
        F: Future<Output = Result<SnmpResponse, SnmpError>>,
    {
        let mut cursor = oids::oid(column);
        let mut visited = BTreeSet::new();
        while visited.len() < MAX_PAIRS {
            let response = send(self.request(cursor.clone())).await;
            self.has_answer |= response.is_ok();
            let cells = match response {
                Ok(response) if response.error_status == 0 && !response.varbinds.is_empty() => {
                    response.varbinds
                }
                Err(error) if crate::usm_rejection(&error).is_some() => return Err(error),
                _ if self.rows_per_request > 1 => {
                    self.rows_per_request = self.rows_per_request.div_ceil(8);
                    continue;
                }
                Ok(response) if response.error_status == NO_SUCH_NAME => return Ok(None),
                Ok(_) => return Ok(Some("it answers with an error")),
                Err(_) => return Ok(Some("it stopped answering")),
            };

            let visited_before = visited.len();
            for cell in cells {
                let index =
                    cell.oid.arcs().strip_prefix(column).filter(|_| cell.value != SnmpValue::EndOfMibView);
                let Some(index) = index else { return Ok(None) };

                self.add_row(index, &cell.value);
                visited.insert(index.to_vec());
                cursor = cell.oid;
            }
            if visited.len() == visited_before {
                return Ok(Some("its table repeats rows"));
            }
        }
        Ok(Some("its table is too long"))
    }

    fn request(&self, after: Oid) -> SnmpRequest {
        match self.rows_per_request {
            1 => SnmpRequest::GetNext(vec![after]),
            max_repetitions => SnmpRequest::GetBulk { non_repeaters: 0, max_repetitions, oids: vec![after] },
        }
    }

    fn add_row(&mut self, index: &[u32], value: &SnmpValue) {
        let SnmpValue::OctetString(bytes) = value else { return };
        let Some(mac) = Mac::new(bytes).or_else(|| std::str::from_utf8(bytes).ok()?.parse().ok()) else {
            return;
        };

        match address_in(index) {
            Some(ip) => _ = self.table.pairs.entry(ip).or_insert(mac),
            None => self.table.gap = Some("some rows name no address"),
        }
    }
}

/// The address in a row's index. The interface, the type and the length before it may each be missing, and it may be text.
fn address_in(index: &[u32]) -> Option<IpAddr> {
    let as_text = |start: usize| {
        let text: Option<String> = index.get(start..)?.iter().map(|arc| char::from_u32(*arc)).collect();
        text?.parse::<IpAddr>().ok()
    };
    let at_end = || match index.len() {
        length @ 4..=8 => Some(IpAddr::from(parse_bytes::<4>(&index[length - 4..])?.0)),
        length @ 16..=20 => Some(IpAddr::from(parse_bytes::<16>(&index[length - 16..])?.0)),
        _ => None,
    };

    let standard = || Some(parse_inet_address(index.get(1..)?)?.0);
    (1..=3).find_map(as_text).or_else(standard).or_else(at_end)
}

#[cfg(test)]
mod tests {
    use quire_snmp::VarBind;

    use super::*;

    /// Reads a router that ignores GETBULK, has host 1 in the newer table, and these in the older one. At host 0 it hangs.
    async fn read_hosts(hosts: &[u32]) -> (usize, Option<&'static str>) {
        let mut rows = vec![IP_NET_TO_MEDIA.to_vec()];
        rows.extend(hosts.iter().map(|host| [IP_NET_TO_MEDIA, &[3, 10, 0, 0, *host]].concat()));
        rows.extend([
            IP_NET_TO_PHYSICAL.to_vec(),
            [IP_NET_TO_PHYSICAL, &[3, 1, 4, 10, 0, 0, 1]].concat(),
            vec![1, 3, 9],
        ]);

        let answer = |request| {
            let SnmpRequest::GetNext(after) = request else { return None };
            let next = rows
                .iter()
                .skip_while(|row| *row != after[0].arcs())
                .nth(1)
                .filter(|row| !row.ends_with(&[0]))?;
            let cell = VarBind {
                oid: oids::oid(next),
                value: SnmpValue::OctetString(vec![2, 0, 0, 0, 0, 1].into()),
            };
            Some(SnmpResponse { varbinds: vec![cell], ..SnmpResponse::default() })
        };
        let table =
            read_with(|request| std::future::ready(answer(request).ok_or(SnmpError::Timeout))).await.unwrap();
        (table.pairs.len(), table.gap)
    }

    #[tokio::test]
    async fn unsorted_neighbour_table_is_read_whole_and_one_read_in_part_says_so() {
        assert_eq!(read_hosts(&[54, 7, 1, 80]).await, (4, None));
        assert_eq!(read_hosts(&[54, 7, 54, 80]).await, (3, Some("its table repeats rows")));
        assert_eq!(read_hosts(&[54, 0, 80]).await, (2, Some("it stopped answering")));
    }

    #[test]
    fn neighbours_address_is_found_in_odd_indexes() {
        for before in [&[][..], &[3], &[3, 4], &[3, 1], &[3, 1, 4]] {
            assert_eq!(address_in(&[before, &[1, 4, 2, 7]].concat()), "1.4.2.7".parse().ok(), "{before:?}");
        }

        let text = Vec::from_iter([3, 1, 9].into_iter().chain("10.20.2.7".chars().map(u32::from)));
        assert_eq!(address_in(&text), "10.20.2.7".parse().ok());
        assert_eq!(address_in(&[3, 17]), None);
    }
}
