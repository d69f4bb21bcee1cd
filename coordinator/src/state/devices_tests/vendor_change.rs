//! Tests that a printer keeps its id and history when its vendor is corrected.

use quire_proto::store::Upgrade;
use quire_proto::store::command::Kind;

use super::controllers::{AgentSite, TestAgent, used};

fn ecosys(vendor: &'static str) -> TestAgent {
    TestAgent {
        vendor,
        model: "ECOSYS M3550idn",
        descr: "",
        serial: "LSM5X20381",
        card: None,
        host: 1,
        start: 500,
        per_hour: 10,
    }
}

#[test]
fn printer_without_a_mac_address_keeps_its_id_and_pages_when_its_vendor_is_corrected() {
    let mut site = AgentSite::at_version(15);
    site.read_all(&[(ecosys("HP"), 0), (ecosys("HP"), 1)]);
    let id = site.only_device().id;

    site.state.apply_ok(Kind::Upgrade(Upgrade { version: 16 }));
    site.read_all(&[(ecosys("Kyocera"), 3), (ecosys("Kyocera"), 4)]);

    let device = site.only_device();
    assert_eq!((&device.id, used(&device.meters)), (&id, 40));
}

#[test]
fn upgrade_joins_a_printer_that_is_stored_under_two_vendors() {
    let mut site = AgentSite::at_version(15);
    site.read(ecosys("HP"), 0);
    let id = site.only_device().id;
    site.read(ecosys("Kyocera"), 1);
    assert_eq!(site.state.devices().len(), 2, "the rules of version 15 hold until the upgrade");

    site.state.apply_ok(Kind::Upgrade(Upgrade { version: 16 }));
    assert_eq!(site.only_device().id, id);
}

#[test]
fn two_makers_with_one_serial_number_stay_two_devices() {
    let other = TestAgent { host: 2, model: "LaserJet M402", ..ecosys("HP") };
    let mut site = AgentSite::at_version(16);
    site.read_all(&[(ecosys("Kyocera"), 0), (other, 1)]);

    assert_eq!(site.state.devices().len(), 2);
}
