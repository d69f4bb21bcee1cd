//! The observations that follow from one scan of the attached printers.
//!
//! A printer that is also on the network is read there, which gives more data. A reading from the cable stops those reads,
//! so it is reported only once the network has failed. The printer's network address is then probed after each scan.
//!
//! Invariant: a printer keeps its stored device, whichever of its sources named that one.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use ipnet::IpNet;
use quire_cluster::LocalNode;
use quire_coordinator::identity::evidence::{DeviceEvidence, models_agree, normalize_model, serial_key};
use quire_coordinator::settings::Settings;
use quire_coordinator::store::rows::{self, is_from_cable};
use quire_coordinator::store::tables::{Table, TableError, TableRead, TableReadExt as _};
use quire_coordinator::version::VERSION_18;
use quire_device::identity_only;
use quire_device::local::LocalPrinter;
use quire_proto::id::{ANY_ZONE, UnitId};
use quire_proto::input::HostPort;
use quire_proto::reading::{Reading, Status};
use quire_proto::store::observation::What;
use quire_proto::store::{DeviceRow, FaceRow, KeyRow, Observation, Silence};
use quire_proto::{address, convert};

use crate::collector::shared::devices::{candidate_devices, may_contact};

/// A printer that a scan has found.
pub(super) struct CablePrinter {
    pub(super) printer: LocalPrinter,
    /// The first of the scans in a row that have found it.
    pub(super) since_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct LocalScanReport {
    pub(super) observations: Vec<Observation>,
    /// The network addresses that printers had before they fell back to the cable.
    pub(super) former_ips: Vec<IpAddr>,
}

/// What a scan is compared with.
pub(super) struct LocalScan<'a, T> {
    pub(super) tables: &'a T,
    pub(super) me: &'a LocalNode,
    pub(super) settings: &'a Settings,
    pub(super) at_ms: u64,
}

impl<T: TableRead> LocalScan<'_, T> {
    /// A reading of each printer that is read over its cable, and a miss of each other device at this node's cables.
    pub(super) fn report(&self, found: Vec<CablePrinter>) -> Result<LocalScanReport, TableError> {
        let own = own_devices(self.tables, self.me)?;
        let can_link_serials = rows::meta(self.tables)?.cluster_version >= VERSION_18;

        let mut report = LocalScanReport::default();
        for CablePrinter { printer, since_ms } in found {
            let address = synthetic_address(self.me, &printer.key).1.to_string();
            let holder = own.iter().find(|device| device.address == address);
            let observation = if self.is_on_network(&printer, since_ms)? {
                if !can_link_serials || !self.is_stored_under_other_serial(&printer)? {
                    continue;
                }
                // Facts alone join the two devices, and leave the reads to the network.
                let facts = self.reading(address, &identity_only(printer.reading.clone()));
                Observation { facts_only: true, ..facts }
            } else {
                let mut reading = printer.reading.clone();
                if !can_link_serials {
                    self.keep_stored_serial(&mut reading, &printer)?;
                }
                if let Some(holder) = holder {
                    keep_stored_model(&mut reading, &printer, holder);
                    report.former_ips.extend(self.former_ip(holder)?);
                }
                let web_problem = printer.meter_problem.clone().unwrap_or_default();
                Observation { web_problem, ..self.reading(address, &reading) }
            };

            let other_serials = if can_link_serials { printer.other_serials() } else { Vec::new() };
            report.observations.push(Observation { other_serials, ..observation });
        }

        // The misses come last, because one counts only if no reading has moved its device to another address.
        for device in own {
            if report.observations.iter().all(|it| it.facts_only || it.address != device.address) {
                let silence = What::Silence(Silence { device: device.id });
                report.observations.push(self.observation(device.address, silence));
            }
        }
        Ok(report)
    }

    fn reading(&self, address: String, reading: &Reading) -> Observation {
        self.observation(address, What::Reading(convert::encode(reading)))
    }

    fn observation(&self, address: String, what: What) -> Observation {
        Observation {
            unit: synthetic_address(self.me, "").0.as_str().to_owned(),
            address,
            at_ms: self.at_ms,
            hops: Some(0),
            local: true,
            what: Some(what),
            ..Observation::default()
        }
    }

    /// The faces of the printer's vendor that show this evidence.
    fn faces_with(&self, key: &str, evidence: &DeviceEvidence) -> Result<Vec<FaceRow>, TableError> {
        let row: Option<KeyRow> = self.tables.row(Table::Keys, key.as_bytes())?;

        let mut faces: Vec<FaceRow> = Vec::new();
        // A key that many machines share identifies none of them.
        for face in row.filter(|row| !row.common).unwrap_or_default().faces {
            faces.extend(self.tables.row::<FaceRow>(Table::Faces, face.as_bytes())?);
        }
        faces.retain(|face| evidence.may_be_of_vendor(face));
        Ok(faces)
    }

    /// The ids of the devices that have the evidence of this reading.
    fn devices_of(&self, reading: &Reading) -> Result<BTreeSet<String>, TableError> {
        let evidence = DeviceEvidence::new(&reading.facts, &self.me.zone, "");

        let mut ids = BTreeSet::new();
        for key in evidence.strong_keys() {
            ids.extend(self.faces_with(key, &evidence)?.into_iter().map(|face| face.device));
        }
        Ok(ids)
    }

    /// The ids of the devices that have one of the printer's other serial numbers, and no more reliable one.
    fn devices_of_other_serials(&self, printer: &LocalPrinter) -> Result<BTreeSet<String>, TableError> {
        let evidence = DeviceEvidence::new(&printer.reading.facts, &self.me.zone, "");

        let mut ids = BTreeSet::new();
        for serial in printer.other_serials() {
            let Some(key) = serial_key(&serial, evidence.vendor.as_deref()) else { continue };
            for face in self.faces_with(&key, &evidence)? {
                let device: DeviceRow =
                    self.tables.row(Table::Devices, face.device.as_bytes())?.unwrap_or_default();
                if face.attached.is_none() && !rows::is_on_other_cable(&device, self.me.id.0) {
                    ids.insert(face.device);
                }
            }
        }
        Ok(ids)
    }

    fn is_stored_under_other_serial(&self, printer: &LocalPrinter) -> Result<bool, TableError> {
        Ok(!self.devices_of_other_serials(printer)?.is_subset(&self.devices_of(&printer.reading)?))
    }

    fn is_on_network(&self, printer: &LocalPrinter, since_ms: u64) -> Result<bool, TableError> {
        let mut ids = self.devices_of(&printer.reading)?;
        ids.extend(self.devices_of_other_serials(printer)?);

        let meta = rows::meta(self.tables)?;
        for id in ids {
            let device: DeviceRow = self.tables.row(Table::Devices, id.as_bytes())?.unwrap_or_default();
            // At the node's address it would no longer be hidden.
            if rows::is_hidden(&meta, &device) && !is_from_cable(&device) {
                return Ok(true);
            }

            let is_planned = self.tables.get(Table::Units, device.unit.as_bytes())?.is_some();
            let is_read = is_planned
                && device.expired_at_ms == 0
                && may_contact(&device.address, &self.settings.discovery.exclude);

            // The misses of a printer that was switched off say nothing about its network.
            let has_left = rows::status(&device, None) == Some(Status::Offline)
                && device.silence.as_ref().is_some_and(|silence| silence.missed_at_ms > since_ms);
            if is_read && !has_left && !is_from_cable(&device) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Before cluster version 18, another serial number is another device. So the one that is stored stays.
    fn keep_stored_serial(&self, reading: &mut Reading, printer: &LocalPrinter) -> Result<(), TableError> {
        for identity in &printer.identities {
            let mut named = reading.clone();
            named.facts.serial.clone_from(&identity.facts.serial);
            copy_source(&mut named, identity, "serial");

            if named.facts.serial.is_some() && !self.devices_of(&named)?.is_empty() {
                *reading = named;
                break;
            }
        }
        Ok(())
    }

    /// The last network address of a device, unless another one has it now.
    fn former_ip(&self, device: &DeviceRow) -> Result<Option<IpAddr>, TableError> {
        let is_agent = |peer: &SocketAddr| peer.port() == self.settings.discovery.port;
        let Some(peer) = device.addresses.iter().filter_map(|it| address::socket(it)).find(is_agent) else {
            return Ok(None);
        };

        let holders = candidate_devices(self.tables, &self.me.zone, ANY_ZONE, peer.ip().into())?;
        Ok(holders.iter().all(is_from_cable).then_some(peer.ip()))
    }
}

/// For a device without a serial number, another model is another device. So the stored one stays, as long as any source
/// of the printer has it. `holder` is the device at the printer's address.
fn keep_stored_model(reading: &mut Reading, printer: &LocalPrinter, holder: &DeviceRow) {
    let model = |reading: &Reading| normalize_model(reading.facts.model.as_deref().unwrap_or_default());
    let stored = model(&convert::decode(&holder.reading).unwrap_or_default());
    let is_anonymous = holder.faces.iter().all(|face| face.starts_with("address:"));
    if !is_anonymous || models_agree(&model(reading), &stored) {
        return;
    }

    if let Some(identity) = printer.identities.iter().find(|identity| model(identity) == stored) {
        reading.facts.model.clone_from(&identity.facts.model);
        copy_source(reading, identity, "model");
    }
}

fn copy_source(into: &mut Reading, from: &Reading, field: &str) {
    into.sources.extend(from.sources.get(field).map(|source| (field.to_owned(), source.clone())));
}

/// The devices that this node has last read over a cable, and that have not expired.
fn own_devices(tables: &impl TableRead, me: &LocalNode) -> Result<Vec<DeviceRow>, TableError> {
    let mut devices = devices_at_node(tables, me)?;
    devices.retain(|device| device.node == me.id.0 && device.expired_at_ms == 0 && is_from_cable(device));
    Ok(devices)
}

/// The devices that have this node's IP address. Nodes that are known by a host name share theirs.
pub(super) fn devices_at_node(tables: &impl TableRead, me: &LocalNode) -> Result<Vec<DeviceRow>, TableError> {
    let (unit, address) = synthetic_address(me, "");

    let mut devices = Vec::new();
    rows::devices_in(tables, unit.zone(), IpNet::from(address.ip()), |device| {
        devices.push(device);
        true
    })?;
    Ok(devices)
}

/// The unit of a node's local printers, which holds only the node's address, and the address given to the printer with
/// this key.
fn synthetic_address(me: &LocalNode, key: &str) -> (UnitId, SocketAddr) {
    let host = HostPort::split(&me.address).bare_host();

    // All nodes that are known by a host name use the loopback address. So unless the key is a serial number, the
    // node's id is added to tell their printers apart.
    let own_ip: Option<IpAddr> = host.parse().ok();
    let key = match own_ip {
        None if !key.starts_with("serial:") => format!("{key}@{}", me.id.0),
        _ => key.to_owned(),
    };
    let ip = own_ip.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST));

    // FNV-1a, folded to the ports above the well-known ones.
    let hash =
        key.bytes().fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    let port = 1024 + u16::try_from(hash % 64_000).unwrap_or(0);
    (UnitId::new(&me.zone, IpNet::from(ip)), SocketAddr::new(ip, port))
}

#[cfg(test)]
mod tests;
