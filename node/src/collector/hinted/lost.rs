//! The steps of the search for a printer that has missed a read. `quire_coordinator::hints::lost` says when.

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
/// When more printers than this go silent at once, the network has failed, and the others' names are not looked up.
const MAX_NAME_LOOKUPS: usize = 32;
const NAME_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_ADDRESSES_PER_NAME: usize = 4;

impl Collector {
    /// Follows a device's row: a miss, or the loss of its address to another device, may begin a search.
    pub(in crate::collector) fn follow_misses(
        &mut self,
        tables: &DbView,
        device: &DeviceRow,
    ) -> Result<(), TableError> {
        let id = DeviceId::from(device.id.clone());
        let silent_ms = clock::now().0.saturating_sub(device.metered_at_ms);
        let is_lost = (device.misses > 0 || device.address.is_empty())
            && device.expired_at_ms == 0
            && silent_ms < GIVE_UP_AFTER_MS + self.tools.settings.metering.every_ms;
        let unit = device.unit.parse::<UnitId>().ok().filter(|unit| is_lost && self.units.contains_key(unit));
        let Some(unit) = unit else {
            self.hinted.lost.forget(&id);
            return Ok(());
        };

        let is_working_time = self.tools.settings.metering.hours.contains(clock::now());
        if is_working_time && self.hinted.lost.handle_miss(&id, &unit, clock::monotonic_millis()) {
            self.begin_search(tables, device)?;
        }
        Ok(())
    }

    fn begin_search(&mut self, tables: &DbView, device: &DeviceRow) -> Result<(), TableError> {
        let own = address::socket(&device.address).map(|at| at.ip());
        if let Some(ip) = own {
            self.cluster
                .hints()
                .queue()
                .offer(Hint::new(ip, FoundBy::OtherCredential), clock::monotonic_millis());
        }

        let last = own.or_else(|| device.addresses.iter().find_map(|text| Some(address::socket(text)?.ip())));
        // No name server and no neighbour table knows a loopback address.
        let Some(last) = last.filter(|ip| !ip.is_loopback() && self.hinted.name_lookups < MAX_NAME_LOOKUPS)
        else {
            return Ok(());
        };

        let facts = read::last_facts(device);
        let name = facts.name.as_deref().and_then(host_name).map(str::to_owned);
        let sought = facts.mac.map(|mac| Hint { mac: Some(mac), ..Hint::new(last, FoundBy::MacAddress) });
        let mut peers = rows::members(tables)?;
        peers.retain(|member| member.zone == self.cluster.me().zone && !member.witness);
        let cluster = self.cluster.clone();

        self.hinted.name_lookups += 1;
        self.hinted.tasks.spawn(async move {
            let request =
                sought.map(|lost| HintRequest { sought: vec![lost.encode()], ..HintRequest::default() });
            let asks =
                peers.iter().filter_map(|peer| Some(cluster.send_hints(NodeId(peer.id), request.clone()?)));
            tokio::join!(futures::future::join_all(asks), look_up(&cluster, name, last));
            HintedResult::NameLookup
        });
        Ok(())
    }

    /// Starts a pass over an address range in which printers are still lost, if one is due.
    pub(super) fn start_range_pass(&mut self) -> Result<(), TableError> {
        if self.hinted.range_passes >= MAX_RANGE_PASSES || !self.cluster.watch_status().borrow().quorum {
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

        self.hinted.range_passes += 1;
        self.hinted.tasks.spawn(async move {
            pass.await;
            HintedResult::RangePass
        });
        Ok(())
    }
}

/// Makes hints of a name's addresses, except the one at which its printer is silent.
async fn look_up(cluster: &Cluster, name: Option<String>, silent: IpAddr) {
    let Some(name) = name else { return };
    let Ok(Ok(found)) = tokio::time::timeout(NAME_TIMEOUT, tokio::net::lookup_host((name, 0))).await else {
        return;
    };

    for at in found.filter(|at| at.ip() != silent).take(MAX_ADDRESSES_PER_NAME) {
        cluster.hints().learn(Hint::new(at.ip(), FoundBy::DnsName), false);
    }
}
