//! The search for a printer that has missed a read. `quire_coordinator::hints::lost` decides when each step runs.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use quire_coordinator::hints::Hint;
use quire_coordinator::hints::lost::{GIVE_UP_AFTER_MS, host_name};
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::TableError;
use quire_proto::address;
use quire_proto::cluster::HintRequest;
use quire_proto::id::{DeviceId, NodeId, UnitId};
use quire_proto::store::{DeviceRow, FoundBy};

use super::HintedResult;
use crate::clock;
use crate::cluster::{Cluster, DbView};
use crate::collector::sweep::HintedProbe;
use crate::collector::{Collector, read};

const MAX_RANGE_PASSES: usize = 8;
/// Concurrent name lookups. If more printers go silent at once, the network has failed, and the rest are not looked
/// up.
const MAX_NAME_LOOKUPS: usize = 32;
const NAME_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_ADDRESSES_PER_NAME: usize = 4;

impl Collector {
    /// Begins or ends the search for a device from its row. A device is lost after a missed read, or when another
    /// device took its address.
    pub(in crate::collector) fn follow_misses(
        &mut self,
        tables: &DbView,
        device: &DeviceRow,
    ) -> Result<(), TableError> {
        let id = DeviceId::from(device.id.clone());
        let silent_ms = clock::now().0.saturating_sub(device.metered_at_ms);
        let is_lost = (device.misses > 0 || device.address.is_empty())
            && device.expired_at_ms == 0
            && silent_ms < GIVE_UP_AFTER_MS + self.context.settings.metering.every_ms;

        let unit = device.unit.parse::<UnitId>().ok().filter(|unit| is_lost && self.units.contains_key(unit));
        let Some(unit) = unit else {
            self.hinted.lost.forget(&id);
            return Ok(());
        };

        let is_working_time = self.context.settings.metering.hours.contains(clock::now());
        if is_working_time && self.hinted.lost.handle_miss(&id, &unit, clock::monotonic_millis()) {
            self.begin_search(tables, device)?;
        }
        Ok(())
    }

    fn begin_search(&mut self, tables: &DbView, device: &DeviceRow) -> Result<(), TableError> {
        let current_ip = address::socket(&device.address).map(|peer| peer.ip());
        if let Some(ip) = current_ip {
            let hint = Hint::new(ip, FoundBy::OtherCredential);
            self.cluster.hints().queue().offer(hint, clock::monotonic_millis());
        }

        let former_ip = || device.addresses.iter().find_map(|text| Some(address::socket(text)?.ip()));
        let Some(last_ip) = current_ip.or_else(former_ip) else { return Ok(()) };
        // No name server and no neighbour table knows a loopback address.
        if last_ip.is_loopback() || self.hinted.running_name_lookups >= MAX_NAME_LOOKUPS {
            return Ok(());
        }

        let facts = read::last_facts(device);
        let name = facts.name.as_deref().and_then(host_name).map(str::to_owned);
        let sought = facts.mac.map(|mac| Hint { mac: Some(mac), ..Hint::new(last_ip, FoundBy::MacAddress) });
        let mut peers = rows::members(tables)?;
        peers.retain(|member| member.zone == self.cluster.me().zone && !member.witness);
        let cluster = self.cluster.clone();

        self.hinted.running_name_lookups += 1;
        self.hinted.tasks.spawn(async move {
            let request =
                sought.map(|lost| HintRequest { sought: vec![lost.encode()], ..HintRequest::default() });
            let sends =
                peers.iter().filter_map(|peer| Some(cluster.send_hints(NodeId(peer.id), request.clone()?)));
            tokio::join!(futures::future::join_all(sends), look_up_name(&cluster, name, last_ip));
            HintedResult::NameLookup
        });
        Ok(())
    }

    /// Starts a pass over an address range in which printers are still lost, if one is due.
    pub(super) fn start_range_pass(&mut self) -> Result<(), TableError> {
        if self.hinted.running_range_passes >= MAX_RANGE_PASSES
            || !self.cluster.watch_status().borrow().quorum
        {
            return Ok(());
        }

        let is_free = |unit: &UnitId| !self.sweeps.contains_key(unit);
        let Some((unit, lost)) = self.hinted.lost.poll_pass(is_free, clock::monotonic_millis()) else {
            return Ok(());
        };
        if !self.units.contains_key(&unit) {
            lost.iter().for_each(|device| self.hinted.lost.forget(device));
            return Ok(());
        }

        let tables = self.cluster.view();
        let mut credentials = BTreeSet::new();
        for id in &lost {
            credentials.extend(rows::device(&tables, id)?.map(|device| device.credential));
        }
        let pass = self.hinted_probe(&tables, &unit, HintedProbe::Range(credentials))?;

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
        cluster.hints().learn(Hint::new(resolved.ip(), FoundBy::DnsName), false);
    }
}
