//! The search for a printer that has missed a read or lost its address. `quire_coordinator::hints::lost` decides when each
//! step runs. The owner of the last address begins it, and every node of the zone widens it to its own ranges.

mod vacated;

use std::net::IpAddr;
use std::time::Duration;

use quire_cluster::{Cluster, DbView, clock};
use quire_coordinator::hints::Hint;
use quire_coordinator::hints::lost::{GIVE_UP_AFTER_MS, LostPrinter, LostPrinters, host_name};
use quire_coordinator::store::tables::TableError;
use quire_proto::address;
use quire_proto::cluster::HintRequest;
use quire_proto::id::{ANY_ZONE, DeviceId, UnitId};
use quire_proto::store::{DeviceRow, FoundBy};

use super::HintedResult;
use crate::collector::sweep::HintedProbe;
use crate::collector::{Collector, is_excluded, read};
use crate::hints::{hint_board, send_hints, zone_peers};

const MAX_RANGE_PASSES: usize = 8;
/// Concurrent name lookups. If more printers go silent at once, the network has failed, and the rest are not looked
/// up.
const MAX_NAME_LOOKUPS: usize = 32;
const NAME_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_ADDRESSES_PER_NAME: usize = 4;

#[derive(Default)]
pub(in crate::collector) struct LostSearch {
    pub(in crate::collector) printers: LostPrinters,
    pub(in crate::collector) displaced: vacated::DisplacedDevices,
}

impl Collector {
    /// Begins, repeats or ends the search for a device from its row.
    pub(in crate::collector) fn follow_lost(
        &mut self,
        tables: &DbView,
        device: &DeviceRow,
    ) -> Result<(), TableError> {
        let id = DeviceId::from(device.id.clone());
        if device.address.is_empty() {
            self.lost.displaced.insert(id.clone());
        } else {
            self.lost.displaced.remove(&id);
        }

        let Some(last_ip) = self.lost_at(device) else {
            self.lost.printers.forget(&id);
            return Ok(());
        };
        if !self.context.settings.metering.hours.contains(clock::now()) {
            return Ok(());
        }

        let own_unit = self.unit_index.unit_at(last_ip);
        let lost = LostPrinter { id, last_ip, credential: device.credential, own_unit };
        if self.lost.printers.handle_miss(&lost, clock::monotonic_millis()) && lost.own_unit.is_some() {
            self.begin_search(tables, device, last_ip)?;
        }
        Ok(())
    }

    /// The last address of a device for which this node's zone searches.
    fn lost_at(&self, device: &DeviceRow) -> Option<IpAddr> {
        let settings = &self.context.settings;
        let silent_ms = clock::now().0.saturating_sub(device.metered_at_ms);
        let is_lost = (device.misses > 0 || device.address.is_empty())
            && device.expired_at_ms == 0
            && silent_ms < GIVE_UP_AFTER_MS + settings.metering.every_ms;
        if !is_lost || ![ANY_ZONE, &self.cluster.me().zone].contains(&device.zone.as_str()) {
            return None;
        }

        // A USB printer has its node's address with another port.
        let peer = address::socket(device.addresses.first()?)
            .filter(|peer| peer.port() == settings.discovery.port)?;
        Some(peer.ip()).filter(|ip| !is_excluded(*ip, &settings.discovery.exclude))
    }

    fn begin_search(
        &mut self,
        tables: &DbView,
        device: &DeviceRow,
        last_ip: IpAddr,
    ) -> Result<(), TableError> {
        if !device.address.is_empty() {
            let hint = Hint::new(last_ip, FoundBy::OtherCredential);
            hint_board(&self.cluster).queue().offer(hint, clock::monotonic_millis());
        }

        // No name server and no neighbour table knows a loopback address.
        if last_ip.is_loopback() || self.hinted.running_name_lookups >= MAX_NAME_LOOKUPS {
            return Ok(());
        }

        let facts = read::last_facts(device);
        let name = facts.name.as_deref().and_then(host_name).map(str::to_owned);
        let sought = facts.mac.map(|mac| Hint { mac: Some(mac), ..Hint::new(last_ip, FoundBy::MacAddress) });
        let mut peers = zone_peers(&self.cluster, tables)?;
        peers.push(self.cluster.me().id);
        let cluster = self.cluster.clone();

        self.hinted.running_name_lookups += 1;
        self.hinted.tasks.spawn(async move {
            let request =
                sought.map(|lost| HintRequest { sought: vec![lost.encode()], ..HintRequest::default() });
            let sends = peers.iter().filter_map(|peer| Some(send_hints(&cluster, *peer, request.clone()?)));
            tokio::join!(futures::future::join_all(sends), look_up_name(&cluster, name, last_ip));
            HintedResult::NameLookup
        });
        Ok(())
    }

    /// Starts a pass over an address range for printers that are still lost, if one is due.
    pub(super) fn start_range_pass(&mut self) -> Result<(), TableError> {
        if self.hinted.running_range_passes >= MAX_RANGE_PASSES
            || !self.cluster.watch_status().borrow().quorum
        {
            return Ok(());
        }

        let is_free = |unit: &UnitId| !self.sweeps.contains_key(unit);
        let due = self.lost.printers.poll_pass(&self.unit_index, is_free, clock::monotonic_millis());
        let is_ours = |unit: &UnitId| {
            let in_index = unit.prefix().and_then(|prefix| self.unit_index.unit_at(prefix.network()));
            self.units.contains_key(unit) || in_index.as_ref() == Some(unit)
        };
        let Some((unit, mut credentials)) = due.filter(|(unit, _)| is_ours(unit)) else {
            return Ok(());
        };
        // A printer without SNMP has no credential. Its pages are tried after any probe.
        if credentials.remove(&0) {
            credentials.extend(self.context.credential_numbers.first());
        }

        let pass = self.hinted_probe(&self.cluster.view(), &unit, HintedProbe::Range(credentials))?;

        self.hinted.running_range_passes += 1;
        self.hinted.tasks.spawn(async move {
            pass.await;
            HintedResult::RangePass
        });
        Ok(())
    }
}

/// Resolves a printer's name, and turns its addresses into hints, except the one at which the printer is silent.
async fn look_up_name(cluster: &Cluster, name: Option<String>, silent_ip: IpAddr) {
    let Some(name) = name else { return };
    let Ok(Ok(found)) = tokio::time::timeout(NAME_TIMEOUT, tokio::net::lookup_host((name, 0))).await else {
        return;
    };

    for resolved in found.filter(|resolved| resolved.ip() != silent_ip).take(MAX_ADDRESSES_PER_NAME) {
        hint_board(cluster).learn(Hint::new(resolved.ip(), FoundBy::DnsName), false);
    }
}
