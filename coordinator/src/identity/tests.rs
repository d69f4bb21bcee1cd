//! Tests of identity resolution, case by case.

use super::*;

/// A face with this evidence, where an empty text means none. `seen` and `total` are ranges, as in [`Face`].
fn face(serial: &str, mac: &str, engine: &str, seen: (u64, u64), total: Option<(u64, u64)>) -> Face {
    let key = |kind: &str, text: &str| (!text.is_empty()).then(|| format!("{kind}:{text}"));
    Face {
        key: format!("{serial}|{mac}|{engine}"),
        serial: key("serial", serial),
        vendor: Some("hp".to_owned()),
        mac: key("mac", mac),
        engine: key("engine", engine),
        model: "laserjet".to_owned(),
        seen,
        total,
        ..Face::default()
    }
}

fn devices_of(faces: &[Face]) -> Vec<Vec<usize>> {
    resolve(faces, &[]).devices
}

const HOUR: u64 = 3_600_000;

#[test]
fn printer_with_a_swapped_board_keeps_its_device_identity() {
    let faces = [
        face("S", "A", "", (0, 5 * HOUR), Some((100, 200))),
        face("S", "B", "", (7 * HOUR, 9 * HOUR), Some((3, 9))),
    ];
    assert_eq!(resolve(&faces, &[]), IdentityResolution { devices: vec![vec![0, 1]], doubts: vec![] });
}

#[test]
fn wired_and_wireless_interfaces_of_a_printer_resolve_to_one_device() {
    let faces = [
        face("S", "A", "", (0, 9 * HOUR), Some((100, 200))),
        face("S", "B", "", (HOUR, 8 * HOUR), Some((110, 190))),
    ];
    assert_eq!(resolve(&faces, &[]), IdentityResolution { devices: vec![vec![0, 1]], doubts: vec![] });
}

#[test]
fn concurrent_machines_with_one_serial_are_separate_devices() {
    let faces = [
        face("S", "A", "", (0, 9 * HOUR), Some((100, 200))),
        face("S", "B", "", (HOUR, 8 * HOUR), Some((90_000, 90_100))),
    ];

    let resolution = resolve(&faces, &[]);
    assert_eq!(resolution.devices, [vec![0], vec![1]]);
    assert_eq!(resolution.doubts[0].id, "shared/serial:S");

    // The first sweep, before the second reading of either.
    let faces = [
        face("S", "A", "", (1_000, 1_000), Some((100, 100))),
        face("S", "B", "", (2_000, 2_000), Some((90_000, 90_000))),
    ];
    assert_eq!(devices_of(&faces), [vec![0], vec![1]]);

    // Three cards at once are separate devices, even without counters.
    let fleet: Vec<Face> = ["A", "B", "C"].iter().map(|mac| face("S", mac, "", (0, HOUR), None)).collect();
    assert_eq!(devices_of(&fleet).len(), 3);
}

#[test]
fn machines_with_one_serial_stay_separate_when_their_counters_cross() {
    const MONTH: u64 = 720 * HOUR;
    let mut faces = [
        face("S", "A", "", (0, 9 * MONTH), Some((1_000, 9_900))),
        face("S", "B", "", (0, 9 * MONTH), Some((5_000, 5_980))),
    ];
    assert_eq!(devices_of(&faces).len(), 1, "only the lifetime ranges are known");

    let month = |n: u64, low: u64, high: u64| CounterRange {
        seen: (n * MONTH, (n + 1) * MONTH - 1),
        total: (low, high),
    };
    faces[0].months = vec![month(4, 5_000, 5_900), month(0, 1_000, 1_900)];
    faces[1].months = vec![month(4, 5_400, 5_480)];
    assert_eq!(devices_of(&faces).len(), 1, "a wireless card that was enabled later");

    faces[1].months.push(month(0, 5_000, 5_080));
    assert_eq!(devices_of(&faces).len(), 2);
}

#[test]
fn two_macs_with_one_serial_and_no_counters_are_one_device_flagged_for_review() {
    let faces = [face("S", "A", "", (0, HOUR), None), face("S", "B", "", (0, HOUR), None)];
    let resolution = resolve(&faces, &[]);
    assert_eq!((resolution.devices.len(), resolution.doubts[0].id.as_str()), (1, "cards/serial:S"));

    let settled = resolve(&faces, &[IdentityDecision::Settled("cards/serial:S".to_owned())]);
    assert_eq!((settled.devices.len(), settled.doubts.len()), (1, 0));

    let parted = resolve(&faces, &[IdentityDecision::Apart(faces[0].key.clone(), vec!["mac:B".to_owned()])]);
    assert_eq!((parted.devices.len(), parted.doubts.len()), (2, 0));
}

#[test]
fn the_same_serial_of_two_makers_is_two_devices() {
    let mut faces = [face("S", "", "", (0, 1), None), face("S", "A", "", (0, 1), None)];
    faces[1].vendor = Some("lexmark".to_owned());
    assert_eq!(devices_of(&faces).len(), 2);

    faces[1].vendor = None;
    assert_eq!(devices_of(&faces).len(), 1, "a face without a vendor joins the only known one");
}

#[test]
fn same_serial_and_mac_are_one_device_even_under_different_vendor_names() {
    let mut faces = [face("S", "A", "", (0, 1), None), face("S", "A", "", (0, 1), None)];
    faces[0].vendor = Some("kyocera".to_owned());
    faces[1].vendor = Some("utax".to_owned());

    assert_eq!(resolve(&faces, &[]), IdentityResolution { devices: vec![vec![0, 1]], doubts: vec![] });
}

#[test]
fn another_model_under_one_serial_is_another_device_unless_it_was_renamed() {
    let mut faces = [face("S", "A", "", (0, 1), None), face("S", "B", "", (5 * HOUR, 6 * HOUR), None)];
    faces[1].model = "officejet".to_owned();
    assert_eq!(devices_of(&faces).len(), 2);

    faces[1].models = vec!["laserjet".to_owned(), "officejet".to_owned()];
    assert_eq!(devices_of(&faces).len(), 1);
}

#[test]
fn serial_and_its_long_suffix_with_the_same_mac_are_one_device() {
    let count = |one: &str, other: &str| {
        let faces = [face(one, "A", "", (0, 1), None), face(other, "A", "", (0, 1), None)];
        resolve(&faces, &[]).devices.len()
    };
    assert_eq!((count("E71-1234567", "1234567"), count("1234567", "E71-1234567")), (1, 1));
    assert_eq!((count("E71-1234567", "E71-1234568"), count("1234567", "4567")), (2, 2));
}

#[test]
fn identity_without_a_serial_is_merged_by_mac_unless_the_mac_had_several_serials() {
    let mut faces = vec![face("S", "A", "", (0, 1), None), face("", "A", "", (0, 1), None)];
    assert_eq!(devices_of(&faces), [vec![0, 1]]);

    faces.push(face("T", "A", "", (HOUR, HOUR), None));
    let resolution = resolve(&faces, &[]);
    assert_eq!(resolution.devices, [vec![0], vec![1], vec![2]], "a print server, or a card that moved");
    assert_eq!(resolution.doubts[0].id, "moved/mac:A");

    let merged = resolve(&faces, &[IdentityDecision::Same(faces[0].key.clone(), faces[2].key.clone())]);
    assert_eq!(merged.devices, [vec![0, 2], vec![1]]);
}

#[test]
fn snmp_engine_id_merges_only_device_identities_without_a_serial() {
    let mut faces = vec![face("S", "A", "E", (0, 1), None), face("", "", "E", (0, 1), None)];
    assert_eq!(devices_of(&faces), [vec![0, 1]]);

    faces.push(face("T", "B", "E", (0, 1), None));
    assert_eq!(devices_of(&faces), [vec![0], vec![1], vec![2]], "an engine's id that was copied");

    let faces = [face("", "A", "E", (0, 1), Some((5, 6))), face("", "B", "E", (0, 1), Some((5, 6)))];
    assert_eq!(devices_of(&faces), [vec![0, 1]], "wired and wireless card of a device without a serial");
}

#[test]
fn same_snmp_engine_id_alone_means_one_device_unless_at_two_addresses_at_once() {
    let at = |host: u8, seen| {
        let address = format!("address:hq/10.0.0.{host}:161");
        Face { key: address.clone(), address_key: address, ..face("", "", "E", seen, Some((12, 12))) }
    };

    assert_eq!(devices_of(&[at(1, (0, HOUR)), at(2, (2 * HOUR, 3 * HOUR))]), [vec![0, 1]]);
    let concurrent = [at(1, (0, HOUR)), at(2, (HOUR, HOUR))];
    assert_eq!(devices_of(&concurrent), [vec![0], vec![1]], "new devices have similar counts");
}

#[test]
fn devices_with_different_serials_are_never_merged_through_a_third_identity() {
    let faces = [
        face("S", "A", "E", (0, 1), None),
        face("", "B", "E", (0, 1), None),
        face("T", "B", "F", (0, 1), None),
    ];
    assert_eq!(devices_of(&faces), [vec![0], vec![1, 2]], "the MAC address outweighs the engine ID");
}

#[test]
fn serial_known_to_be_shared_by_many_printers_merges_no_devices() {
    let mut faces = [face("S", "", "", (0, 1), None), face("S", "A", "", (0, 1), None)];
    faces.iter_mut().for_each(|face| face.common = vec!["serial:S".to_owned()]);
    assert_eq!(devices_of(&faces).len(), 2);
}

#[test]
fn manual_device_merges_and_splits_apply_oldest_first() {
    let faces = [face("S", "A", "", (0, 1), None), face("T", "B", "", (0, 1), None)];
    let merge = IdentityDecision::Same(faces[0].key.clone(), faces[1].key.clone());
    let split = IdentityDecision::Apart(faces[0].key.clone(), vec!["mac:B".to_owned()]);

    assert_eq!(resolve(&faces, std::slice::from_ref(&merge)).devices.len(), 1);
    assert_eq!(resolve(&faces, &[merge.clone(), split.clone()]).devices.len(), 2);
    assert_eq!(resolve(&faces, &[split, merge]).devices.len(), 1);
}
