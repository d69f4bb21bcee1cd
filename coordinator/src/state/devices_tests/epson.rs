//! Tests that an Epson device keeps its id and history when its serial number is decoded correctly.

use super::controllers::{AgentSite, TestAgent, used};

fn epson(serial: &'static str, card: Option<u8>, host: u8) -> TestAgent {
    TestAgent {
        vendor: "Epson",
        model: "XP-330 Series",
        descr: "",
        serial,
        card,
        host,
        start: 500,
        per_hour: 10,
    }
}

/// Pairs of the serial number that version 8 stored and the correct one.
const SERIALS: [(&str, &str); 3] =
    [("VZRP3262d", "VZRP326264"), ("VZRP32624", "VZRP326234"), ("565A56503031333488", "VZVP013488")];

#[test]
fn epson_keeps_its_id_whether_the_correct_serial_arrives_before_or_after_the_upgrade() {
    for (wrong, right) in SERIALS {
        for (card, is_early) in [(None, false), (None, true), (Some(1), false), (Some(1), true)] {
            let wrong = epson(wrong, card, 1);
            let right = epson(right, card, 1);
            let mut site = AgentSite::at_version(8);
            site.read_all(&[(wrong, 0), (wrong, 1)]);
            let id = site.only_device().id;

            if is_early {
                site.read(right, 2);
                assert_eq!(site.state.devices().len(), 2, "the rules of version 8 hold until the upgrade");
            }
            site.upgrade();
            assert_eq!(site.only_device().id, id);

            site.read_all(&[(right, 3), (right, 4)]);
            let device = site.only_device();
            // On site, a merge adds the usage of both devices, without the hour between them.
            let pages = if is_early { 30 } else { 40 };
            assert_eq!((&device.id, used(&device.meters)), (&id, pages), "{right:?}");
            assert_eq!(device.address, "10.0.0.1:161");
            assert!(site.state.readings().iter().all(|row| row.device == id));
        }
    }
}

#[test]
fn misdecoded_epson_serial_that_arrives_late_creates_no_second_device() {
    for (wrong, right) in SERIALS {
        let mut site = AgentSite::at_version(9);
        site.read_all(&[(epson(right, None, 1), 2), (epson(wrong, None, 1), 1)]);
        assert_eq!(site.only_device().faces.len(), 2);
    }
}

#[test]
fn two_epsons_whose_serials_were_misdecoded_alike_keep_their_ids() {
    let other = |serial| TestAgent { start: 90_000, ..epson(serial, Some(2), 2) };
    let mut site = AgentSite::at_version(8);
    site.read_all(&[(epson("VZRP3262d", Some(1), 1), 0), (other("VZRP3262D"), 0)]);
    let ids_and_addresses =
        |site: &AgentSite| Vec::from_iter(site.state.devices().into_iter().map(|row| (row.id, row.address)));
    let before = ids_and_addresses(&site);
    assert_eq!(before.len(), 2);

    site.upgrade();
    for agent in [epson("VZRP326264", Some(1), 1), other("VZRP326244")] {
        site.read(agent, 1);
        assert_eq!(ids_and_addresses(&site), before);
    }
}

#[test]
fn epson_serial_correction_does_not_link_other_vendors_devices() {
    let hp = |serial, host| TestAgent { vendor: "HP", ..epson(serial, None, host) };
    let mut site = AgentSite::at_version(9);
    site.read_all(&[(hp("VZRP3262D", 1), 0), (hp("VZRP326264", 2), 1)]);
    assert_eq!(site.state.devices().len(), 2);
}
