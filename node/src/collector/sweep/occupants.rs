//! The known devices of a unit, as its sweep needs them.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use quire_coordinator::planner::unit_index;
use quire_coordinator::store::tables::{TableError, TableRead};
use quire_proto::id::UnitId;
use quire_proto::reading::{Facts, Reading};
use quire_proto::shared::Shared;
use quire_proto::store::{DeviceRow, Meter};

use crate::collector::web::CertPin;
use crate::collector::{follow, read, without_snmp};

/// What is known of the device at an address.
#[derive(Clone, Debug)]
pub(super) struct KnownOccupant {
    /// It was read lately, in this unit: a row that names another one gets right by being read.
    pub(super) fresh: bool,
    pub(super) metered_at_ms: u64,
    /// The number of the credential that it let in last.
    pub(super) credential: u32,
    pub(super) pin: CertPin,
    pub(super) meters: Vec<Meter>,
    /// What it said of itself last.
    pub(super) facts: Shared<Facts>,
    /// Its last reading came by SNMP.
    pub(super) has_snmp: bool,
    /// It answered its last read.
    pub(super) is_answering: bool,
}

impl KnownOccupant {
    /// A device that was read within its period needs no second read because a sweep met it, unless it is met by a
    /// credential that does not read it yet: its next read goes by its last one.
    pub(super) fn needs_no_read(&self, credential: u32) -> bool {
        self.fresh && self.credential == credential
    }

    /// Whether a reading by IPP or HTTP may take the place of this device's. If it was read by SNMP after
    /// `recent_ms`, that needs the same serial number: a lost SNMP answer must not make a second device of it.
    pub(super) fn yields_to(&self, reading: &Reading, recent_ms: u64) -> bool {
        let is_same = self.facts.serial.is_some() && self.facts.serial == reading.facts.serial;
        !self.has_snmp || self.metered_at_ms <= recent_ms || is_same
    }
}

/// The known devices of a unit, by address, for a node in zone `here`. Those read after `fresh` count as
/// fresh.
pub(super) fn known_occupants(
    tables: &impl TableRead,
    here: &str,
    unit: &UnitId,
    fresh: u64,
) -> Result<BTreeMap<SocketAddr, KnownOccupant>, TableError> {
    let mut known = BTreeMap::new();
    let Some(prefix) = unit.prefix() else { return Ok(known) };
    for device in follow::candidate_devices(tables, here, unit.zone(), prefix)? {
        // Of several printers at an address a sweep meets the first: that of the others is no plain one.
        let Ok(at) = device.address.parse() else { continue };
        if unit_index::is_in_zone(tables, &device, here, unit.zone())? {
            let fresh = device.metered_at_ms > fresh && device.unit == unit.as_str();
            let (pin, facts) = (CertPin::from_stored(&device.certificate), read::last_facts(&device));
            let has_snmp = !without_snmp::was_read_without_snmp(&device);
            let is_answering = device.misses == 0 && device.expired_at_ms == 0 && device.metered_at_ms > 0;
            let DeviceRow { metered_at_ms, credential, meters, .. } = device;
            known.insert(
                at,
                KnownOccupant {
                    fresh,
                    metered_at_ms,
                    credential,
                    pin,
                    meters,
                    facts,
                    has_snmp,
                    is_answering,
                },
            );
        }
    }
    Ok(known)
}

#[cfg(test)]
mod tests {
    use quire_coordinator::store::rows;
    use quire_coordinator::store::tables::{MemoryTables, Overlay, Table};
    use quire_proto::store::Member;

    use super::*;

    #[test]
    fn a_device_met_by_a_credential_that_does_not_read_it_yet_is_read() {
        let by = |credential: u32| KnownOccupant {
            fresh: true,
            metered_at_ms: 0,
            credential,
            pin: CertPin::default(),
            meters: Vec::new(),
            facts: Shared::default(),
            has_snmp: true,
            is_answering: true,
        };
        assert!(by(7).needs_no_read(7));
        assert!(!by(7).needs_no_read(8), "the same user with another password");
        assert!(!KnownOccupant { fresh: false, ..by(7) }.needs_no_read(7));
    }

    #[test]
    fn a_device_that_lately_answered_snmp_yields_only_to_its_own_serial_number() {
        let with = |serial: Option<&str>| Reading {
            facts: Facts { serial: serial.map(str::to_owned), ..Facts::default() }.into(),
            ..Reading::default()
        };
        let known = KnownOccupant {
            fresh: false,
            metered_at_ms: 100,
            credential: 1,
            pin: CertPin::default(),
            meters: Vec::new(),
            facts: with(Some("S1")).facts,
            has_snmp: true,
            is_answering: true,
        };
        let yields = [Some("S1"), Some("S2"), None].map(|serial| known.yields_to(&with(serial), 99));
        assert_eq!(yields, [true, false, false]);
        assert!(known.yields_to(&with(None), 100), "SNMP has been silent for long");
        assert!(KnownOccupant { has_snmp: false, ..known }.yields_to(&with(None), 99));
    }

    /// A printer of a segment that was given a zone since; at an address of two zones it is the one of this site.
    #[test]
    fn who_lives_here_is_known_after_a_change_of_zone() {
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
            let (id, zone) = (id.to_owned(), zone.to_owned());
            let device = DeviceRow { id, zone, credential, node, address, ..DeviceRow::default() };
            overlay.put(Table::Devices, device.id.as_bytes(), &device);
        }
        let writes: Vec<_> = overlay.into_writes().collect();
        tables.commit(writes.into_iter());
        let known = known_occupants(&tables, "hq", &"hq:10.0.0.0/24".parse().unwrap(), 0).unwrap();
        let by: Vec<_> = known.values().map(|resident| resident.credential).collect();
        assert_eq!(by, [1, 4], "moved and new");
    }
}
