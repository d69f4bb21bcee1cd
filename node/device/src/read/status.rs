//! The one small request that shows whether a printer's status has changed since the last poll.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::net::SocketAddr;
use std::sync::Arc;

use quire_coordinator::hints::status::StatusDigest;
use quire_snmp::{Credential, RetryPolicy, Snmp, SnmpError, SnmpRequest, SnmpValue};

use crate::mib::oids;

/// hrPrinterDetectedErrorState, hrDeviceStatus and prtAlertCriticalEvents. Printing and sleeping change none of them.
const COLUMNS: [&[u32]; 3] = [
    &[1, 3, 6, 1, 2, 1, 25, 3, 5, 1, 2],
    &[1, 3, 6, 1, 2, 1, 25, 3, 2, 1, 5],
    &[1, 3, 6, 1, 2, 1, 43, 5, 1, 1, 18],
];
/// hrDeviceStatus down(5).
const DOWN: i64 = 5;

/// Requests the status of the printer with this hrDeviceIndex. Index 0 means the agent's first printer.
pub async fn read_status(
    snmp: &Snmp,
    peer: SocketAddr,
    index: u32,
    credential: &Arc<Credential>,
) -> Result<StatusDigest, SnmpError> {
    let predecessor = |column: &[u32]| oids::oid(&[column, &[index.saturating_sub(1)]].concat());
    let request = SnmpRequest::GetNext(COLUMNS.map(predecessor).to_vec());
    let answer = snmp.request(peer, credential, request, RetryPolicy::WakeSleeping).await?;

    let mut hasher = DefaultHasher::new();
    let mut has_condition = false;
    let cells = answer
        .response
        .varbinds
        .iter()
        .zip(COLUMNS)
        .filter(|(cell, column)| cell.oid.arcs().starts_with(column));
    for (cell, _) in cells {
        match &cell.value {
            SnmpValue::OctetString(bits) => {
                has_condition |= bits.iter().any(|byte| *byte != 0);
                bits.hash(&mut hasher);
            }
            SnmpValue::Integer(status) => {
                has_condition |= *status == DOWN;
                status.hash(&mut hasher);
            }
            SnmpValue::Counter32(events) => events.hash(&mut hasher),
            _ => {}
        }
    }
    Ok(StatusDigest { hash: hasher.finish(), has_condition })
}
