//! Tests of printers that lose meters: when `meters lost` opens, which cause it names, and which node reads them.

mod site;

use quire_proto::store::{AcceptLostMeters, Upgrade};

use super::*;
use crate::version::{VERSION_16, VERSION_17};
use site::SourceState::{Closed, Empty, Open};
use site::{DAY, HOUR, MeteredSite, NEAREST, OID, PAGE};

fn accept(site: &mut MeteredSite, device: &str) -> Answer {
    let all_alerted = device.is_empty();
    let accept = AcceptLostMeters { device: device.into(), by: "ann".into(), all_alerted };
    let answer = site.apply(Kind::AcceptLostMeters(accept));
    site.evaluate();
    answer
}

fn assert_no_alert_ever(site: &MeteredSite) {
    assert_eq!(site.state.alerts(), []);
}

#[test]
fn vanished_oid_is_told_at_the_second_reading_as_the_printers_fault_and_moves_nothing() {
    let mut site = MeteredSite::settled(1, OID);
    site.set_all(Empty);
    site.run(HOUR);
    assert_no_alert_ever(&site);

    site.run(HOUR);
    let alert = site.alert();
    assert!(alert.what.contains("the printer no longer reports the meters mono, color"), "{alert:?}");

    site.run(40 * DAY);
    assert_eq!(site.alert(), alert);
    assert_eq!(site.readers, [NEAREST]);

    site.set_all(Open);
    site.run(HOUR);
    assert_eq!(site.open_alerts(), []);
}

#[test]
fn vanished_total_is_told() {
    let mut site = MeteredSite::settled(1, OID);
    site.has_total = false;
    site.run(2 * HOUR);

    assert!(site.alert().what.contains("the printer no longer reports the meter total."));
}

#[test]
fn meter_that_is_lost_on_a_cable_is_blamed_on_the_network_or_ipp_usb_after_three_days() {
    let mut site = MeteredSite::settled(1, OID);
    site.is_on_cable = true;
    site.has_total = false;
    site.run(60 * HOUR);
    assert!(site.open_alerts().is_empty());

    site.run(14 * HOUR);
    let what = site.alert().what;
    assert!(what.contains("over its cable, which does not give the meter total."), "{what}");
    assert!(what.contains("ipp-usb") && !what.contains("SNMP"), "{what}");
}

#[test]
fn single_failed_reads_of_different_meters_raise_nothing() {
    for source in [OID, PAGE] {
        let mut site = MeteredSite::settled(1, source);
        for (access, has_total) in [(Empty, true), (Open, false), (Empty, true), (Open, true)] {
            site.set_all(access);
            site.has_total = has_total;
            site.run(HOUR);
        }

        assert_no_alert_ever(&site);
        assert_eq!(site.readers, [NEAREST]);
    }
}

#[test]
fn web_server_that_sleeps_raises_nothing_and_the_nearest_node_reads_when_it_is_back() {
    for asleep in [Closed, Empty] {
        let mut site = MeteredSite::settled(1, PAGE);
        for hours in [1, 2, 3, 4, 5, 6, 7, 14, 14, 14, 66, 14] {
            site.set_all(asleep);
            site.run(hours * HOUR);
            site.set_all(Open);
            site.run(2 * HOUR);
            assert_eq!(site.reader(), NEAREST, "{asleep:?} for {hours} h: {:?}", site.readers);
            site.run(8 * HOUR);
        }

        assert_no_alert_ever(&site);
        assert!(asleep == Empty || site.readers == [NEAREST], "{:?}", site.readers);
    }
}

#[test]
fn printer_returns_each_morning_to_the_only_node_that_gets_its_pages() {
    for (blocked, asleep) in [(Closed, Closed), (Empty, Empty), (Empty, Closed), (Closed, Empty)] {
        let mut site = MeteredSite::new(1, PAGE, VERSION_17);
        for night in 0..10 {
            site.access = [Open, blocked, blocked];
            site.run(10 * HOUR);
            assert_eq!(site.reader(), 1, "{blocked:?} {asleep:?} {night}: {:?}", site.readers);

            site.access[0] = asleep;
            site.run(14 * HOUR);
        }
        assert_no_alert_ever(&site);
    }
}

#[test]
fn page_that_is_gone_is_told_after_three_days_and_stays_told_without_a_second_tour() {
    for gone in [Closed, Empty] {
        let mut site = MeteredSite::settled(1, PAGE);
        site.set_all(gone);
        site.run(3 * DAY);
        assert_no_alert_ever(&site);

        site.run(HOUR);
        let alert = site.alert();
        assert!(
            alert.what.contains("its web server no longer gives the meters mono, color to any"),
            "{alert:?}"
        );
        assert_eq!(site.reader(), NEAREST);

        let readers = site.readers.clone();
        site.run(16 * DAY);
        assert_eq!(site.readers, readers);

        // An open port is no reading.
        site.set_all(Empty);
        site.run(2 * DAY);
        assert_eq!(AlertRow { outbox_seq: alert.outbox_seq, ..site.alert() }, alert);

        site.set_all(Open);
        site.run(3 * HOUR);
        assert_eq!(site.open_alerts(), []);
        assert_eq!(site.reader(), NEAREST);
    }
}

#[test]
fn node_that_loses_its_access_gives_the_printer_away_without_an_alert() {
    for blocked in [Closed, Empty] {
        let mut site = MeteredSite::settled(1, PAGE);
        site.access[2] = blocked;
        site.run(8 * HOUR);
        let readers = site.readers.clone();
        site.run(5 * DAY);

        assert_no_alert_ever(&site);
        assert!(site.reader() != NEAREST && site.readers == readers, "{blocked:?}: {:?}", site.readers);
    }
}

#[test]
fn loss_of_the_only_node_with_access_is_told_at_the_second_reading_until_it_has_read_again() {
    let mut site = MeteredSite::settled(1, PAGE);
    site.access = [Closed, Closed, Open];
    site.run(2 * DAY);

    site.dead = Some(NEAREST);
    site.run(3 * HOUR);
    assert!(site.alert().what.contains("no working node gets the meters mono, color"));

    site.dead = None;
    site.run(2 * HOUR);
    assert_eq!(site.open_alerts(), []);
}

#[test]
fn fail_over_while_the_web_server_falls_asleep_waits_and_then_names_both_causes() {
    let mut site = MeteredSite::settled(1, PAGE);
    site.dead = Some(NEAREST);
    site.set_all(Closed);
    site.run(3 * DAY);
    assert_no_alert_ever(&site);

    site.run(3 * HOUR);
    assert!(
        site.alert().what.contains("its web server no longer gives the meters mono, color, or this node")
    );
}

#[test]
fn accepted_loss_ends_the_alert_until_the_meters_have_returned_and_vanished_again() {
    let mut site = MeteredSite::settled(1, OID);
    site.set_all(Empty);
    site.run(2 * HOUR);

    let device = site.alert().device;
    accept(&mut site, &device);
    assert_eq!(site.open_alerts(), []);
    assert!(site.state.alerts()[0].why.ends_with(": the loss of its meters was accepted at the site"));
    let audit: Vec<AuditRow> = site.state.tables.all(Table::Audit, &[]).unwrap();
    let entry = audit.last().unwrap();
    assert_eq!(entry.by, "ann");
    assert_eq!(entry.what, format!("accepted that device {device} lacks the meters mono, color"));

    site.run(5 * DAY);
    assert_eq!(site.open_alerts(), []);
    assert_eq!(accept(&mut site, &device), Answer::Changes(format!("device {device} has no lost meter")));
    assert!(matches!(accept(&mut site, "nobody"), Answer::Rejected(_)));

    site.set_all(Open);
    site.run(HOUR);
    site.set_all(Empty);
    site.run(2 * HOUR);
    site.alert();
}

#[test]
fn accepting_all_losses_leaves_out_those_that_were_not_told() {
    let mut site = MeteredSite::settled(2, PAGE);
    site.set_all(Closed);
    site.run(DAY);
    assert_eq!(accept(&mut site, ""), Answer::Changes("no lost meter is left to accept".into()));

    site.run(3 * DAY);
    assert_eq!(accept(&mut site, ""), Answer::Changes("accepted the lost meters of 2 printers".into()));
    assert_eq!(site.open_alerts(), []);
}

#[test]
fn meters_that_a_changed_profile_or_setting_removes_cause_only_an_event() {
    for source in [OID, PAGE] {
        let mut site = MeteredSite::settled(1, source);
        site.read_method += 1;
        site.set_all(Empty);
        site.run(4 * DAY);

        assert_no_alert_ever(&site);
        assert_eq!(site.readers, [NEAREST]);
        let events: Vec<EventRow> = site.state.tables.all(Table::Events, &[]).unwrap();
        assert_eq!(events.iter().filter(|event| event.kind == "counter-dropped").count(), 1);
    }
}

#[test]
fn failed_profile_new_firmware_and_a_change_after_the_loss_are_no_excuse() {
    for (read_method, firmware) in [(0, "1.0"), (8, "2.0"), (7, "1.0")] {
        let mut site = MeteredSite::settled(1, OID);
        site.read_method = read_method;
        site.firmware = firmware;
        site.set_all(Empty);
        site.run(HOUR);

        site.read_method = 9;
        site.run(2 * HOUR);
        site.alert();
    }
}

#[test]
fn printers_that_lose_and_regain_a_meter_together_cause_few_messages() {
    let mut site = MeteredSite::settled(60, OID);
    site.set_all(Empty);
    site.run(3 * HOUR);
    assert_eq!(site.open_alerts().len(), 60);
    assert_eq!(site.changed_at.len(), 3, "the first printer, and the ends of two intervals");

    site.set_all(Open);
    site.run(2 * HOUR);
    assert_eq!(site.open_alerts(), []);
    assert_eq!(site.changed_at.len(), 5);
}

#[test]
fn open_alert_of_version_16_keeps_its_id_through_the_upgrade() {
    let mut site = MeteredSite::new(1, PAGE, VERSION_16);
    site.run(3 * HOUR);
    site.set_all(Closed);
    site.run(4 * HOUR);

    // Release 0.9.0 raised it at the second reading.
    let device = site.state.devices().remove(0);
    let change = AlertChange {
        rule: "meters lost".into(),
        subject: format!("device/{}", device.id),
        device: device.id.clone(),
        metered_at_ms: device.metered_at_ms,
        raised: true,
        upstream: true,
        ..AlertChange::default()
    };
    site.state.propose(site.now, vec![change]);
    let id = site.alert().id;
    assert!(matches!(accept(&mut site, &device.id), Answer::Rejected(_)));

    site.run(2 * HOUR);
    assert_eq!(site.state.devices()[0].meter_loss, None);
    upgrade(&mut site);
    site.run(5 * DAY);
    assert_eq!((site.alert().id, site.alert().raises), (id, 1));

    site.set_all(Open);
    site.run(3 * HOUR);
    assert_eq!(site.open_alerts(), []);
}

#[test]
fn billed_oid_that_vanished_at_version_16_is_told_after_the_upgrade() {
    let mut site = MeteredSite::new(1, OID, VERSION_16);
    site.run(3 * HOUR);
    site.set_all(Empty);
    site.run(DAY);
    assert_no_alert_ever(&site);

    upgrade(&mut site);
    site.run(2 * HOUR);
    assert!(site.alert().what.contains("the printer no longer reports the meters mono, color"));
}

fn upgrade(site: &mut MeteredSite) {
    let answer = site.apply(Kind::Upgrade(Upgrade { version: VERSION_17 }));
    assert_eq!(rows::meta(&site.state.tables).unwrap().cluster_version, VERSION_17, "{answer:?}");
    site.evaluate();
}
