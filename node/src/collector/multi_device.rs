//! Further printers behind a responder that speaks for several, as a print server does. Each is a device of its own, and lives
//! at the responder's address with its index behind it (`address::seat`).
//!
//! Each read of the first printer meets those that nobody knows yet. From then on they have their own turns.

use std::net::SocketAddr;
use std::sync::Arc;

use ipnet::IpNet;
use quire_coordinator::identity::evidence::address_key;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Read as _, Table};
use quire_proto::id::{Epoch, UnitId};
use quire_proto::store::observation::What;
use quire_proto::store::{DeviceRow, Observation, Silence};
use quire_proto::{address, convert};

use super::{Ended, Tools};
use crate::device::{self, Miss};
use crate::snmp::{Credential, Patience};

/// The unit of a responder, the epoch of its grant, and how far away the responder is.
pub(super) type Whereabouts<'a> = (&'a str, Epoch, Option<u32>);

/// Reads and reports the `others` behind a responder where nobody is known to live.
pub(super) async fn meet(
    tools: &Tools,
    place: Whereabouts<'_>,
    (peer, credential): (SocketAddr, &Arc<Credential>),
    others: &[u32],
) {
    for index in others {
        let unit = place.0.parse::<UnitId>().ok();
        let zone = unit.as_ref().map_or("", UnitId::zone);
        let home = address_key(zone, &address::seated(peer, *index));
        if !matches!(tools.cluster.view().get(Table::Evidence, home.as_bytes()), Ok(None)) {
            continue;
        }
        let (at, profiles) = ((peer, *index), tools.scripts.profiles());
        let read = device::read_further(&tools.snmp, at, credential, Patience::Normal, profiles).await;
        if let Ok(Some(reading)) = read {
            report(tools, place, (at, credential), What::Reading(convert::encode(&reading)));
        }
    }
}

/// The row of whichever printer behind the responder was read last, where that is not `device`: one responder lets all of them
/// in by the same credential.
pub(super) fn read_last(tools: &Tools, device: &DeviceRow, peer: SocketAddr) -> Option<DeviceRow> {
    let mut last: Option<DeviceRow> = None;
    let looked = rows::devices_in(&tools.cluster.view(), &device.zone, IpNet::from(peer.ip()), |row| {
        let before_ms = last.as_ref().unwrap_or(device).metered_at_ms;
        if address::socket(&row.address) == Some(peer) && row.metered_at_ms > before_ms {
            last = Some(row);
        }
        true
    });
    if let Err(fault) = looked {
        tracing::error!(%peer, %fault, "the printers of a responder cannot be read from the tables");
    }
    last
}

/// Reads one that is known, and reports what it says, or that there is none any more.
pub(super) async fn read(
    tools: &Tools,
    (device, epoch): (&DeviceRow, Epoch),
    (at, credential): ((SocketAddr, u32), &Arc<Credential>),
) -> Result<Ended, Miss> {
    let profiles = tools.scripts.profiles();
    let mut read = device::read_further(&tools.snmp, at, credential, Patience::Patient, profiles).await?;
    let serial = &super::read::facts(device).serial;
    if read.as_ref().is_some_and(|reading| reading.facts.serial != *serial)
        && !is_printer(tools, at, credential).await
    {
        read = None;
    }
    let (what, ended) = match read {
        Some(reading) => (What::Reading(convert::encode(&reading)), Ended::Done),
        None => (What::Silence(Silence { device: device.id.clone() }), Ended::Silent),
    };
    report(tools, (&device.unit, epoch, device.hops), (at, credential), what);
    Ok(ended)
}

/// Whether what has an index now is a printer of its own. The address may be an MFP's by now, and the index that of its fax: only
/// all rows together tell.
async fn is_printer(tools: &Tools, (peer, index): (SocketAddr, u32), credential: &Arc<Credential>) -> bool {
    let first = device::read(&tools.snmp, peer, credential, None, Patience::Normal, tools.scripts.profiles());
    first.await.plan.others().contains(&index)
}

fn report(
    tools: &Tools,
    (unit, epoch, hops): Whereabouts<'_>,
    ((peer, index), credential): ((SocketAddr, u32), &Arc<Credential>),
    what: What,
) {
    let (address, credential) = (address::seated(peer, index), tools.number_of(credential));
    let observation = tools.reporter.observation(unit, epoch, peer, hops, what);
    tools.reporter.report(Observation { address, credential, ..observation });
}
