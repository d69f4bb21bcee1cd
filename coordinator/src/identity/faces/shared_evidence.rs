//! Machines of different models that show the same serial number or MAC address, from cluster version 10 on.
//!
//! A face's key consists of its evidence, so such machines would share one face, and their counters one meter. Another
//! model at another host therefore gets a face of its own. That face still belongs to the same device, because the
//! device may just have been renamed and moved. Only when both models answer at the same time is their evidence marked
//! as common, which separates them and their readings.

use std::net::IpAddr;

use quire_proto::address;
use quire_proto::reading::Reading;
use quire_proto::store::{FaceRow, KeyRow};

use super::{face_at_address, fast_path};
use crate::identity::addresses::ReadingLocation;
use crate::identity::evidence::{DeviceEvidence, models_agree};
use crate::identity::{CONCURRENT_WINDOW_MS, MAX_GAP_INTERLEAVED, controller, gap, periods_overlap};
use crate::store::tables::{Overlay, Table, TableError, TableRead as _, TableReadExt as _};

/// A period in which a face was at one host.
pub(super) struct Stay<'p> {
    host: Host<'p>,
    period: (u64, u64),
}

/// An IP address in its zone, without the port. The agents and printers behind one host may differ in their models.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Host<'z> {
    zone: &'z str,
    ip: Option<IpAddr>,
}

fn host<'z>(zone: &'z str, address: &str) -> Host<'z> {
    Host { zone, ip: address::socket(address).map(|at| at.ip()) }
}

/// The separate face key for a reading whose model differs from that of the face `key`. `None` if the reading belongs
/// to `key`.
pub(super) fn face_of_model(
    tables: &mut Overlay<'_>,
    evidence: &DeviceEvidence,
    key: &str,
    location: &ReadingLocation<'_>,
    reading: &Reading,
) -> Result<Option<String>, TableError> {
    fast_path::flush_by_face(tables, key)?;
    let Some(base) = tables.row::<FaceRow>(Table::Faces, key.as_bytes())? else { return Ok(None) };

    let is_same_host = host(&base.zone, &base.address) == host(location.zone, location.address);
    let is_same_model = models_agree(&base.model, &evidence.model);
    // A press and its controller have their own rules.
    if (is_same_model && is_same_host)
        || base.controller_of.is_some()
        || controller::is_controller(&reading.facts)
    {
        return Ok(None);
    }

    // A reading without a model, or with a shorter name, stays with the machine at its address.
    let prefix = format!("{key}|model:");
    let at_address =
        face_at_address(tables, &evidence.address, reading)?.filter(|face| face.starts_with(&prefix));
    if at_address.is_some() || is_same_model {
        return Ok(at_address);
    }

    // Another model at the same host is the same machine with a new name, unless that model already has a face.
    let model_key = prefix + &evidence.model;
    let is_renamed = is_same_host && tables.get(Table::Faces, model_key.as_bytes())?.is_none();
    Ok((!is_renamed).then_some(model_key))
}

/// The stay that ends with a sighting at `location`. It began with the face's previous sighting, if that was at the
/// same host.
pub(super) fn stay_until<'p>(before: &FaceRow, location: &ReadingLocation<'p>) -> Stay<'p> {
    let here = host(location.zone, location.address);
    let is_same_host = host(&before.zone, &before.address) == here;
    let since_ms = if is_same_host { before.last_ms.min(location.at_ms) } else { location.at_ms };
    Stay { host: here, period: (since_ms, location.at_ms) }
}

/// Whether another face with this key was last seen during the stay of `face`, at another host and as another model.
pub(super) fn is_shown_by_another_machine(
    tables: &Overlay<'_>,
    key: &KeyRow,
    face: &FaceRow,
    stay: &Stay<'_>,
) -> Result<bool, TableError> {
    for other in key.faces.iter().filter(|other| **other != face.key) {
        let other: FaceRow = tables.row(Table::Faces, other.as_bytes())?.unwrap_or_default();
        let is_concurrent =
            periods_overlap(stay.period, (other.last_ms, other.last_ms), CONCURRENT_WINDOW_MS);
        let is_elsewhere = host(&other.zone, &other.address) != stay.host;
        if is_concurrent && is_elsewhere && only_models_differ(face, &other) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether two faces belong to two machines of different models, which `identity::resolve` cannot tell apart by
/// evidence.
fn only_models_differ(one: &FaceRow, other: &FaceRow) -> bool {
    let differ =
        |one: &Option<String>, other: &Option<String>| one.is_some() && other.is_some() && one != other;
    let has_own_rules =
        |face: &FaceRow| face.controller_of.is_some() || (face.serial.is_none() && face.mac.is_none());

    if models_agree(&one.model, &other.model)
        || has_own_rules(one)
        || has_own_rules(other)
        || differ(&one.serial, &other.serial)
        || differ(&one.mac, &other.mac)
    {
        return false;
    }
    if one.serial.is_none() || other.serial.is_none() {
        return true;
    }

    // A printer can have one model name on USB or its web pages and another in SNMP. So if both show the serial number,
    // their totals must differ too or, without totals, the serial numbers must come from the same source.
    let totals = |face: &FaceRow| face.low.zip(face.high);
    let is_other_machine = match (totals(one), totals(other)) {
        (Some(one), Some(other)) => gap(one, other) > MAX_GAP_INTERLEAVED,
        _ => serial_source(one) == serial_source(other),
    };

    // Faces of different vendors are already apart, unless a MAC address links them.
    let share_mac = one.mac.is_some() && other.mac.is_some();
    is_other_machine && (share_mac || !differ(&one.vendor, &other.vendor))
}

fn serial_source(face: &FaceRow) -> Option<&str> {
    face.provenance.iter().find(|source| source.field == "serial").map(|source| source.from.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::tables::MemoryTables;

    #[test]
    fn shared_mac_means_two_machines_only_for_another_model_at_another_host_at_the_same_time() {
        const NOW_MS: u64 = 10 * CONCURRENT_WINDOW_MS;
        let face = FaceRow {
            key: "one".into(),
            model: "dcp9020cdw".into(),
            mac: Some("mac:00:80:77:00:00:01".into()),
            address: "10.0.0.1:161".into(),
            last_ms: NOW_MS,
            ..FaceRow::default()
        };
        let key = KeyRow { faces: vec!["one".into(), "other".into()], ..KeyRow::default() };
        let stay = Stay { host: host(&face.zone, &face.address), period: (NOW_MS, NOW_MS) };

        let is_other_machine = |model: &str, address: &str, last_ms: u64| {
            let other = FaceRow {
                key: "other".into(),
                model: model.into(),
                address: address.into(),
                last_ms,
                ..face.clone()
            };
            let shown = MemoryTables::default().change(|tables| {
                tables.put(Table::Faces, other.key.as_bytes(), &other);
                is_shown_by_another_machine(tables, &key, &face, &stay)
            });
            shown.unwrap()
        };

        assert!(is_other_machine("hl2270dw", "10.0.0.2:161", NOW_MS));
        assert!(!is_other_machine("hl2270dw", "10.0.0.1:631", NOW_MS), "another port of one host");
        assert!(!is_other_machine("hl2270dw", "10.0.0.2:161", 1), "renamed and moved");
        assert!(!is_other_machine("dcp9020cdw", "10.0.0.2:161", NOW_MS), "a second address");
    }

    #[test]
    fn two_models_make_evidence_common_only_if_nothing_else_tells_them_apart() {
        let face = |model: &str| FaceRow {
            model: model.into(),
            vendor: Some("brother".into()),
            serial: Some("serial:A".into()),
            mac: Some("mac:A".into()),
            ..FaceRow::default()
        };
        let is_common = |edit: fn(&mut FaceRow)| {
            let one = FaceRow { low: Some(5), high: Some(5), ..face("dcp9020cdw") };
            let mut other = face("hl2270dw");
            edit(&mut other);

            assert_eq!(only_models_differ(&one, &other), only_models_differ(&other, &one));
            only_models_differ(&one, &other)
        };

        assert!(is_common(|face| face.vendor = Some("hp".into())), "the MAC address links them");
        assert!(is_common(|face| (face.serial, face.low, face.high) = (None, Some(5), Some(5))));
        assert!(!is_common(|face| face.serial = Some("serial:B".into())));
        assert!(!is_common(|face| face.mac = Some("mac:B".into())));
        assert!(!is_common(|face| face.controller_of = Some(String::new())));
        assert!(!is_common(|face| (face.serial, face.mac) = (None, None)));
    }
}
