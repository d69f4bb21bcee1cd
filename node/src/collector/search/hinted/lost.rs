//! The search for a printer that has missed a read or lost its address. `quire_coordinator::hints::lost` decides when each
//! step runs. The owner of the last address begins it, and every node of the zone widens it to its own ranges.

use std::net::IpAddr;
use std::time::Duration;

use quire_cluster::clock;
use quire_coordinator::hints::Hint;
use quire_coordinator::hints::lost::{GIVE_UP_AFTER_MS, LostPrinter, host_name};
use quire_coordinator::store::tables::TableError;
use quire_proto::address;
use quire_proto::cluster::HintRequest;
use quire_proto::id::{ANY_ZONE, DeviceId, UnitId};
use quire_proto::store::{DeviceRow, FoundBy};

use super::{HintedResult, HintedWork};
use crate::collector::host::{Host, HostTables};
use crate::collector::search::RunningSweeps;
use crate::collector::search::sweep::RunPurpose;
use crate::collector::shared::devices::{is_excluded, last_facts};
use crate::collector::shared::workload::Workload;
use crate::collector::tasks;
use crate::hints::zone_peers;

const MAX_RANGE_PASSES: usize = 8;
/// Concurrent name lookups. If more printers go silent at once, the network has failed, and the rest are not looked
/// up.
const MAX_NAME_LOOKUPS: usize = 32;
const NAME_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_ADDRESSES_PER_NAME: usize = 4;

impl HintedWork {
    /// Begins, repeats or ends the search for a device from its row.
    pub(in crate::collector) fn follow_lost(
        &mut self,
        work: &Workload,
        tables: &HostTables,
        device: &DeviceRow,
    ) -> Result<(), TableError> {
        let id = DeviceId::from(device.id.clone());
        let Some(last_ip) = lost_at(work, device) else {
            self.lost.forget(&id);
            return Ok(());
        };
        let place = Some(last_ip.into());
        if work.is_paused() || !work.hours.is_open(place) || !work.hours.is_read_time(place) {
            return Ok(());
        }

        let own_unit = work.unit_index.unit_at(last_ip);
        let lost = LostPrinter { id, last_ip, credential: device.credential, own_unit };
        if self.lost.handle_miss(&lost, clock::monotonic_millis()) && lost.own_unit.is_some() {
            self.begin_search(work, tables, device, last_ip)?;
        }
        Ok(())
    }

    fn begin_search(
        &mut self,
        work: &Workload,
        tables: &HostTables,
        device: &DeviceRow,
        last_ip: IpAddr,
    ) -> Result<(), TableError> {
        if !device.address.is_empty() {
            let hint = Hint::new(last_ip, FoundBy::OtherCredential);
            work.host.hints().queue().offer(hint, clock::monotonic_millis());
        }

        // No name server and no neighbour table knows a loopback address.
        if last_ip.is_loopback() || self.running_name_lookups >= MAX_NAME_LOOKUPS {
            return Ok(());
        }

        let facts = last_facts(device);
        let name = facts.name.as_deref().and_then(host_name).map(str::to_owned);
        let sought = facts.mac.map(|mac| Hint { mac: Some(mac), ..Hint::new(last_ip, FoundBy::MacAddress) });
        let mut peers = zone_peers(work.host.me(), tables)?;
        peers.push(work.host.me().id);
        let host = work.host.clone();

        self.running_name_lookups += 1;
        self.tasks.spawn(async move {
            let request =
                sought.map(|lost| HintRequest { sought: vec![lost.encode()], ..HintRequest::default() });
            let sends = peers.iter().filter_map(|peer| Some(host.send_hints(*peer, request.clone()?)));
            tokio::join!(futures::future::join_all(sends), look_up_name(&host, name, last_ip));
            HintedResult::NameLookup
        });
        Ok(())
    }

    /// Starts a pass over an address range for printers that are still lost, if one is due.
    pub(super) fn start_range_pass(
        &mut self,
        work: &Workload,
        sweeps: &RunningSweeps,
    ) -> Result<(), TableError> {
        if self.running_range_passes >= MAX_RANGE_PASSES || work.is_paused() || !work.host.has_quorum() {
            return Ok(());
        }

        // Slow networks leave half of the passes to the others.
        let has_room = |unit: &UnitId| {
            work.network_rate(unit).is_none() || self.running_range_passes < MAX_RANGE_PASSES / 2
        };
        let is_free = |unit: &UnitId| {
            !sweeps.contains_key(unit)
                && work.may_search(unit)
                && work.hours.is_read_time(unit.prefix())
                && has_room(unit)
        };
        let due = self.lost.poll_pass(&work.unit_index, is_free, clock::monotonic_millis());
        let is_ours = |unit: &UnitId| {
            let in_index = unit.prefix().and_then(|prefix| work.unit_index.unit_at(prefix.network()));
            work.units.contains_key(unit) || in_index.as_ref() == Some(unit)
        };
        let Some((unit, credentials)) = due.filter(|(unit, _)| is_ours(unit)) else {
            return Ok(());
        };

        let pass =
            self.hinted_probe(work, &work.host.view(), &unit, RunPurpose::LostPrinters(credentials))?;

        self.running_range_passes += 1;
        self.tasks.spawn(async move {
            pass.await;
            HintedResult::RangePass
        });
        Ok(())
    }
}

/// Resolves a printer's name, and turns its addresses into hints, except the one at which the printer is silent.
async fn look_up_name(host: &Host, name: Option<String>, silent_ip: IpAddr) {
    let Some(name) = name else { return };
    let found = tasks::timeout(NAME_TIMEOUT, host.resolve(name)).await.unwrap_or_default();

    for ip in found.into_iter().filter(|ip| *ip != silent_ip).take(MAX_ADDRESSES_PER_NAME) {
        host.hints().learn(Hint::new(ip, FoundBy::DnsName), false);
    }
}

/// The last address of a device for which this node's zone searches.
fn lost_at(work: &Workload, device: &DeviceRow) -> Option<IpAddr> {
    let settings = &work.context.settings;
    let silent_ms = clock::now().0.saturating_sub(device.metered_at_ms);
    let is_lost = (device.misses > 0 || device.address.is_empty())
        && device.expired_at_ms == 0
        && silent_ms < GIVE_UP_AFTER_MS + settings.metering.every_ms;
    if !is_lost || ![ANY_ZONE, &work.host.me().zone].contains(&device.zone.as_str()) {
        return None;
    }

    // A USB printer has its node's address with another port.
    let peer =
        address::socket(device.addresses.first()?).filter(|peer| peer.port() == settings.discovery.port)?;
    Some(peer.ip()).filter(|ip| !is_excluded(*ip, &settings.discovery.exclude))
}
