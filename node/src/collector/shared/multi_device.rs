//! Reads of additional printers behind one SNMP agent, such as a print server.
//!
//! Each is a device of its own. Its address is the agent's with its hrDeviceIndex appended (`10.0.0.5:161#2`,
//! see `address::parse_endpoint`), so one address still holds one device. Every read of the first printer
//! discovers those that are not known yet. From then on they are scheduled separately.

use std::net::SocketAddr;
use std::sync::Arc;

use ipnet::IpNet;
use quire_coordinator::store::rows::{self, address_key};
use quire_coordinator::store::tables::{Table, TableRead as _};
use quire_device::RequestMiss;
use quire_proto::id::{Epoch, UnitId};
use quire_proto::store::observation::What;
use quire_proto::store::{DeviceRow, Observation, Silence};
use quire_proto::{address, convert};
use quire_snmp::{Credential, RetryPolicy};

use super::context::TaskContext;
use super::devices::last_facts;
use super::workload::TaskOutcome;

/// Where an agent is, as the observations of its printers state it.
#[derive(Clone, Copy)]
pub(crate) struct AgentLocation<'a> {
    pub(crate) unit: &'a str,
    /// The epoch of the unit's grant.
    pub(crate) epoch: Epoch,
    pub(crate) hops: Option<u32>,
    pub(crate) peer: SocketAddr,
}

/// Reads and reports the printers at these `indices` of an agent, except those at whose address a device is known.
pub(crate) async fn discover(
    context: &TaskContext,
    agent: AgentLocation<'_>,
    credential: &Arc<Credential>,
    indices: &[u32],
) {
    for &index in indices {
        let unit = agent.unit.parse::<UnitId>().ok();
        let zone = unit.as_ref().map_or("", UnitId::zone);
        let key = address_key(zone, &address::format_endpoint(agent.peer, index));
        let is_new = matches!(context.host.view().get(Table::Evidence, key.as_bytes()), Ok(None));
        if !is_new {
            continue;
        }

        let profiles = context.scripts.profiles();
        let result = quire_device::read_additional(
            &context.snmp,
            agent.peer,
            index,
            credential,
            RetryPolicy::Normal,
            profiles,
        )
        .await;
        if let Ok(Some(reading)) = result {
            report(context, agent, index, credential, What::Reading(convert::encode(&reading)));
        }
    }
}

/// The row of the most recently read printer behind the agent, unless that is `device`. All printers of one
/// agent accept the same credential.
pub(crate) fn last_read_sibling(
    context: &TaskContext,
    device: &DeviceRow,
    peer: SocketAddr,
) -> Option<DeviceRow> {
    let mut last: Option<DeviceRow> = None;
    let result = rows::devices_in(&context.host.view(), &device.zone, IpNet::from(peer.ip()), |row| {
        let newest_ms = last.as_ref().unwrap_or(device).metered_at_ms;
        if address::socket(&row.address) == Some(peer) && row.metered_at_ms > newest_ms {
            last = Some(row);
        }
        true
    });

    if let Err(fault) = result {
        tracing::error!(
            %peer, %fault,
            "cannot load the printers at this address from the database: check this node's disk"
        );
    }
    last
}

/// Reads the known printer at `index` of an agent. Reports its reading, or silence if it is no longer there.
pub(crate) async fn read(
    context: &TaskContext,
    device: &DeviceRow,
    agent: AgentLocation<'_>,
    index: u32,
    credential: &Arc<Credential>,
) -> Result<TaskOutcome, RequestMiss> {
    let profiles = context.scripts.profiles();
    let mut reading = quire_device::read_additional(
        &context.snmp,
        agent.peer,
        index,
        credential,
        RetryPolicy::WakeSleeping,
        profiles,
    )
    .await?;

    let last_serial = &last_facts(device).serial;
    let has_other_serial = reading.as_ref().is_some_and(|reading| reading.facts.serial != *last_serial);
    if has_other_serial && !is_separate_printer(context, agent.peer, index, credential).await {
        reading = None;
    }

    let (what, outcome) = match reading {
        Some(reading) => (What::Reading(convert::encode(&reading)), TaskOutcome::Done),
        None => (What::Silence(Silence { device: device.id.clone() }), TaskOutcome::Silent),
    };
    report(context, agent, index, credential, what);
    Ok(outcome)
}

/// Whether the device at `index` is a printer of its own. The address may belong to an MFP by now, and the index to
/// its fax. Only a read of all the agent's rows shows that.
async fn is_separate_printer(
    context: &TaskContext,
    peer: SocketAddr,
    index: u32,
    credential: &Arc<Credential>,
) -> bool {
    let profiles = context.scripts.profiles();
    let outcome =
        quire_device::read(&context.snmp, peer, credential, None, RetryPolicy::Normal, profiles).await;
    outcome.plan.additional_indices().contains(&index)
}

fn report(
    context: &TaskContext,
    agent: AgentLocation<'_>,
    index: u32,
    credential: &Arc<Credential>,
    what: What,
) {
    let address = address::format_endpoint(agent.peer, index);
    let credential = context.credential_number(credential);
    let observation = context.reporter.observation(agent.unit, agent.epoch, agent.peer, agent.hops, what);
    context.reporter.report(Observation { address, credential, ..observation });
}
