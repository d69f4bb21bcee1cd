//! The known devices of a unit, as its sweep needs them.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use quire_coordinator::planner::unit_index;
use quire_coordinator::store::tables::{TableError, TableRead};
use quire_proto::id::UnitId;
use quire_proto::reading::{Facts, Reading};
use quire_proto::shared::Shared;
use quire_proto::store::Meter;

use crate::collector::shared::context::PreviousRead;
use crate::collector::shared::credential_trial::ExpectedMeters;
use crate::collector::shared::devices::{candidate_devices, last_facts};
use crate::collector::shared::web::CertPin;
use crate::collector::shared::without_snmp;

/// What is known of the device at an address. The default stands for an address without a known device.
#[derive(Clone, Debug, Default)]
pub(super) struct KnownOccupant {
    /// The device was read recently, and in this unit. A row that names another unit needs a read to correct it.
    pub(super) is_fresh: bool,
    pub(super) metered_at_ms: u64,
    /// The number of the credential that the device accepted last.
    pub(super) credential: u32,
    pub(super) pin: CertPin,
    pub(super) meters: Vec<Meter>,
    pub(super) expected: ExpectedMeters,
    /// The facts of its last reading.
    pub(super) facts: Shared<Facts>,
    /// Its last reading came by SNMP.
    pub(super) has_snmp: bool,
    /// It answered its last read.
    pub(super) is_answering: bool,
}

impl KnownOccupant {
    /// Whether a sweep that found the device with this credential can skip its read. With another credential than the
    /// stored one it cannot: scheduled reads would go on using the stored one.
    pub(super) fn needs_no_read(&self, credential: u32) -> bool {
        self.is_fresh && self.credential == credential
    }

    /// Whether a reading by IPP or HTTP may replace this device's. If the device was read by SNMP after
    /// `recent_ms`, that needs the same serial number: a lost SNMP answer must not make a second device of it.
    pub(super) fn may_be_replaced_by(&self, reading: &Reading, recent_ms: u64) -> bool {
        let has_same_serial = self.facts.serial.is_some() && self.facts.serial == reading.facts.serial;
        !self.has_snmp || self.metered_at_ms <= recent_ms || has_same_serial
    }

    pub(super) fn previous_read(&self) -> PreviousRead<'_> {
        PreviousRead { facts: &self.facts, meters: &self.meters, at_ms: self.metered_at_ms }
    }
}

/// The known devices of a unit, by address, for a node in `node_zone`. Those read after `fresh_since_ms` count as
/// fresh.
pub(super) fn known_occupants(
    tables: &impl TableRead,
    node_zone: &str,
    unit: &UnitId,
    fresh_since_ms: u64,
) -> Result<BTreeMap<SocketAddr, KnownOccupant>, TableError> {
    let mut known = BTreeMap::new();
    let Some(prefix) = unit.prefix() else { return Ok(known) };

    for device in candidate_devices(tables, node_zone, unit.zone(), prefix)? {
        // A sweep finds only the first printer of an agent. The addresses of the others have an index, and do not
        // parse.
        let Ok(peer) = device.address.parse() else { continue };
        if !unit_index::is_in_zone(tables, &device, node_zone, unit.zone())? {
            continue;
        }

        let occupant = KnownOccupant {
            is_fresh: device.metered_at_ms > fresh_since_ms && device.unit == unit.as_str(),
            metered_at_ms: device.metered_at_ms,
            credential: device.credential,
            pin: CertPin::from_stored(&device.certificate),
            facts: last_facts(&device),
            has_snmp: !without_snmp::was_read_without_snmp(&device),
            is_answering: device.misses == 0 && device.expired_at_ms == 0 && device.metered_at_ms > 0,
            expected: ExpectedMeters::of(&device),
            meters: device.meters,
        };
        known.insert(peer, occupant);
    }
    Ok(known)
}

#[cfg(test)]
mod tests {
    use quire_coordinator::store::rows;
    use quire_coordinator::store::tables::{MemoryTables, Overlay, Table};
    use quire_proto::store::{DeviceRow, Member};

    use super::*;

    #[test]
    fn sweep_skips_reading_a_device_only_if_recently_read_with_the_same_credential() {
        let with_credential = |credential: u32| KnownOccupant {
            is_fresh: true,
            metered_at_ms: 0,
            credential,
            pin: CertPin::default(),
            meters: Vec::new(),
            expected: ExpectedMeters::default(),
            facts: Shared::default(),
            has_snmp: true,
            is_answering: true,
        };

        assert!(with_credential(7).needs_no_read(7));
        assert!(!with_credential(7).needs_no_read(8), "the same user with another password");
        assert!(!KnownOccupant { is_fresh: false, ..with_credential(7) }.needs_no_read(7));
    }

    #[test]
    fn web_reading_replaces_a_recent_snmp_device_only_with_the_same_serial_number() {
        let reading_with = |serial: Option<&str>| Reading {
            facts: Facts { serial: serial.map(str::to_owned), ..Facts::default() }.into(),
            ..Reading::default()
        };
        let known = KnownOccupant {
            is_fresh: false,
            metered_at_ms: 100,
            credential: 1,
            pin: CertPin::default(),
            meters: Vec::new(),
            expected: ExpectedMeters::default(),
            facts: reading_with(Some("S1")).facts,
            has_snmp: true,
            is_answering: true,
        };

        let replaceable =
            [Some("S1"), Some("S2"), None].map(|serial| known.may_be_replaced_by(&reading_with(serial), 99));
        assert_eq!(replaceable, [true, false, false]);
        assert!(known.may_be_replaced_by(&reading_with(None), 100), "SNMP has been silent for long");
        assert!(KnownOccupant { has_snmp: false, ..known }.may_be_replaced_by(&reading_with(None), 99));
    }

    /// The segment was given a zone after its printers were read. Where two zones have a device at one address, that
    /// of this zone counts.
    #[test]
    fn devices_read_before_their_segment_got_a_zone_are_still_known() {
        let mut tables = MemoryTables::default();
        let mut overlay = Overlay::new(&tables);
        for (id, zone) in [(1, "hq"), (2, "branch")] {
            let member = Member { id, zone: zone.into(), ..Member::default() };
            overlay.put(Table::Members, &rows::number_key(id), &member);
        }

        for (id, zone, node, host, credential) in [
            ("moved", "any", 1, 5, 1),
            ("elsewhere", "any", 2, 6, 2),
            ("old", "any", 1, 7, 3),
            ("new", "hq", 1, 7, 4),
        ] {
            let address = format!("10.0.0.{host}:161");
            overlay.put_bytes(Table::Places, &rows::address_index_key(zone, &address, id), id.into());
            let id = id.to_owned();
            let zone = zone.to_owned();
            let device = DeviceRow { id, zone, credential, node, address, ..DeviceRow::default() };
            overlay.put(Table::Devices, device.id.as_bytes(), &device);
        }
        let writes: Vec<_> = overlay.into_writes().collect();
        tables.commit(writes.into_iter());

        let known = known_occupants(&tables, "hq", &"hq:10.0.0.0/24".parse().unwrap(), 0).unwrap();

        let credentials: Vec<_> = known.values().map(|occupant| occupant.credential).collect();
        assert_eq!(credentials, [1, 4], "moved and new");
    }
}
