//! Tests that a Lexmark keeps its id and history when its serial number loses the firmware's suffix.

use quire_proto::store::Upgrade;
use quire_proto::store::command::Kind;

use super::controllers::{AgentSite, TestAgent, used};

fn lexmark(serial: &'static str, card: Option<u8>) -> TestAgent {
    TestAgent {
        vendor: "Lexmark",
        model: "MX711",
        descr: "",
        serial,
        card,
        host: 1,
        start: 500,
        per_hour: 10,
    }
}

#[test]
fn lexmark_keeps_its_id_whether_the_suffix_goes_before_or_after_the_upgrade() {
    for (card, is_early) in [(None, false), (None, true), (Some(1), false), (Some(1), true)] {
        let long = lexmark("74636C66047RT-130-0", card);
        let short = lexmark("74636C66047RT", card);
        let mut site = AgentSite::at_version(11);
        site.read_all(&[(long, 0), (long, 1)]);
        let id = site.only_device().id;

        if is_early {
            site.read(short, 2);
            assert_eq!(site.state.devices().len(), 2, "the rules of version 11 hold until the upgrade");
        }
        site.state.apply_ok(Kind::Upgrade(Upgrade { version: 12 }));
        site.read_all(&[(short, 3), (short, 4)]);

        let device = site.only_device();
        assert_eq!((&device.id, used(&device.meters)), (&id, if is_early { 30 } else { 40 }));
    }
}

#[test]
fn serials_that_differ_only_in_their_suffix_stay_two_devices() {
    let other = TestAgent { host: 2, ..lexmark("74636C66047RT-130-1", None) };
    let mut site = AgentSite::at_version(12);
    site.read_all(&[(lexmark("74636C66047RT-130-0", None), 0), (other, 1)]);

    assert_eq!(site.state.devices().len(), 2);
}
