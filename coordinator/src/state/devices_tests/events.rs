//! Tests of the device resync that keeps the Web Admin's list equal to the site's, and of event pruning.

use super::*;

/// Acknowledges the whole outbox, as the Web Admin would.
fn acknowledge(state: &mut StateFixture) {
    let through = rows::meta(&state.tables).unwrap().outbox_next - 1;
    state.apply_ok(Kind::Ack(Ack { claim: state.claim, through, sent_bytes: 0 }));
    assert!(state.outbox().is_empty());
}

#[test]
fn new_web_admin_gets_every_device_with_its_overrides() {
    let printer = |n: u8| at(n.into(), Some(n), Some(n), 4 + n, 9);
    let mut state = state_after(&[printer(1), printer(2), printer(3), printer(4)]);
    let [first, second, third, fourth] = [5, 6, 7, 8].map(|host| {
        let is_there = |row: &DeviceRow| row.address == format!("10.0.0.{host}:161");
        state.devices().into_iter().find(is_there).unwrap().id
    });

    // The asset tag is set on the younger of two devices that are then merged.
    state.apply_ok(set(&second, "asset", "A-4711"));
    state.apply_ok(set(&third, "name", "Reception"));
    state.apply_ok(decide(Decide::Merge(Merge { into: first.clone(), from: second })));

    // The previous site has received all of it.
    state.apply_ok(Kind::Enroll(Enroll { site: "a".into(), ..Enroll::default() }));
    acknowledge(&mut state);
    state.apply_ok(Kind::Enroll(Enroll { site: "b".into(), ..Enroll::default() }));

    let mut overrides = BTreeMap::new();
    let mut known = BTreeSet::new();
    for entry in state.outbox() {
        known.extend(entry.row.map(|row| row.device));
        if let Some(news) = entry.news {
            assert!(known.contains(&news.device), "the Web Admin drops updates of devices without a reading");
            let typed: Vec<String> = news.typed.into_iter().map(|typed| typed.value).collect();
            overrides.insert(news.device, typed);
        }
    }

    let expected =
        [(first, vec!["A-4711".to_owned()]), (third, vec!["Reception".to_owned()]), (fourth, vec![])];
    assert_eq!(overrides, expected.into());
}

/// The faces of each device that has an update in the outbox.
fn announced_faces(state: &StateFixture) -> BTreeMap<String, Vec<String>> {
    let news = state.outbox().into_iter().filter_map(|entry| entry.news);
    news.map(|news| (news.device, news.faces)).collect()
}

#[test]
fn cluster_rollback_resends_each_devices_identities_to_the_web_admin_once() {
    let mut state = state_after(&[at(1, Some(1), Some(1), 5, 7), at(2, Some(2), Some(2), 6, 9)]);
    state.apply_ok(Kind::Enroll(Enroll::default()));
    acknowledge(&mut state);
    // `ahead` is the last outbox entry that the Web Admin has, if this cluster never got that far.
    let renew = |state: &mut StateFixture, ahead| {
        let link = Some(Link { ahead, ..Link::default() });
        state.apply_ok(Kind::Claim(Claim { node: 1, renews: state.claim, link, ..Claim::default() }));
    };

    renew(&mut state, 0);
    assert!(state.outbox().is_empty());

    renew(&mut state, 900);
    let faces = |row: DeviceRow| (row.id, row.faces);
    assert_eq!(announced_faces(&state), state.devices().into_iter().map(faces).collect());

    acknowledge(&mut state);
    renew(&mut state, 900);
    assert!(state.outbox().is_empty());

    // A device from the lost days is found again, under another id.
    let before = state.devices();
    submit(&mut state, &[observation(3, &at(3, Some(3), Some(3), 7, 9))]);
    let new = state.devices().into_iter().filter(|row| before.iter().all(|known| known.id != row.id));
    assert_eq!(announced_faces(&state), new.map(faces).collect());
    assert_eq!(announced_faces(&state).len(), 1);

    acknowledge(&mut state);
    submit(&mut state, &[observation(4, &at(4, Some(3), Some(3), 7, 10))]);
    assert!(announced_faces(&state).is_empty());

    // A second rollback, which loses fewer entries than the first.
    let link = Some(Link { epoch: state.claim + 1, ..Link::default() });
    state.apply_ok(Kind::Claim(Claim { node: 1, renews: state.claim, link, ..Claim::default() }));
    assert_eq!(announced_faces(&state).len(), 3);
}

#[test]
fn cluster_recovery_resends_each_devices_identities_to_the_web_admin() {
    for certificate in ["", "signed"] {
        let mut state = state_after(&[at(1, Some(1), Some(1), 5, 7)]);
        state.apply_ok(Kind::Enroll(Enroll::default()));
        acknowledge(&mut state);

        let keep = Member { id: 1, upstream_certificate_der: certificate.into(), ..Member::default() };
        let base = crate::state::recover::next_base(state.index);
        let recover = quire_proto::store::Recover { base, keep: Some(keep), by: "operator".into() };
        state.apply_ok(Kind::Recover(recover));
        if certificate.is_empty() {
            assert!(state.outbox().is_empty(), "the cluster is no longer enrolled");
            state.apply_ok(Kind::Enroll(Enroll::default()));
        }
        assert_eq!(announced_faces(&state).len(), 1);

        acknowledge(&mut state);
        // A device that the backup lacks is found again.
        submit(&mut state, &[observation(2, &at(2, Some(2), Some(2), 6, 9))]);
        assert_eq!(announced_faces(&state).len(), 1);
    }
}

/// The only device's usage according to the readings in the outbox, and the number of those readings.
fn billed(state: &StateFixture) -> (u64, usize) {
    let mut meters = Vec::new();
    let mut readings = 0;
    for row in state.outbox().into_iter().filter_map(|entry| entry.row) {
        crate::metering::meters::advance(&mut meters, &convert::decode(&row.reading).unwrap(), row.at_ms);
        readings += 1;
    }
    (crate::metering::meters::usage(&meters[0]), readings)
}

#[test]
fn outbox_compaction_keeps_the_readings_needed_to_bill_across_a_reset() {
    // Hourly totals within one day, and the number of readings that compaction keeps.
    for (totals, kept) in [
        (vec![5_000, 5_010, 5_020, 5_030, 5_040], 2),
        (vec![5_000, 5_010, 5_030, 40, 50, 70, 80, 90], 5),
        // A replacement board with a higher total, and one whose total soon passes the old one.
        (vec![5_000, 5_010, 5_030, 3_000_000, 3_000_010, 3_000_030, 3_000_040], 5),
        (vec![100, 110, 120, 40, 60, 130, 140], 5),
        // The device reported 0 while it was starting.
        (vec![5_000, 5_010, 0, 0, 5_030, 5_040, 5_050], 5),
    ] {
        let sightings = (1..).zip(&totals).map(|(hour, total)| at(hour, Some(1), Some(1), 5, *total));
        let mut state = state_after(&sightings.collect::<Vec<_>>());
        let (used, all) = billed(&state);
        assert_eq!(all, totals.len());

        let mut meta = rows::meta(&state.tables).unwrap();
        state.tables.change(|tables| outbox::compact(tables, &mut meta, all, 0)).unwrap();
        assert_eq!(billed(&state), (used, kept), "{totals:?}");
    }
}

#[test]
fn pruned_event_is_also_removed_from_its_devices_index() {
    use crate::store::events::{EVENT_RETENTION_MS, IdAllocator, MAX_EVENTS, count_and_prune};
    use crate::store::tables::{MemoryTables, TableRead as _};
    use quire_proto::store::Meta;

    let event = |at_ms| EventRow { at_ms, device: "d".into(), ..EventRow::default() };
    // With room for all of them, and with room for one.
    for (before, times) in [
        (0, vec![EVENT_RETENTION_MS, EVENT_RETENTION_MS + 1]),
        (MAX_EVENTS - 1, vec![EVENT_RETENTION_MS + 1]),
    ] {
        let mut tables = MemoryTables::default();
        let mut meta = Meta { events: before, ..Meta::default() };

        let pruned = tables.change(|tables| {
            let mut ids = IdAllocator::new(1, EVENT_RETENTION_MS + 5);
            for at_ms in [1, EVENT_RETENTION_MS, EVENT_RETENTION_MS + 1] {
                ids.put_event(tables, &event(at_ms));
            }
            count_and_prune(tables, &mut meta, &ids)
        });
        pruned.unwrap();

        let left: Vec<EventRow> = rows::events_of(&tables, "d").unwrap().into_values().collect();
        assert_eq!(left.iter().map(|event| event.at_ms).collect::<Vec<_>>(), times);
        assert_eq!(meta.events, before + times.len() as u64);
        assert_eq!(tables.range(Table::DeviceEvents, &[], 9).unwrap().len(), times.len());
    }
}
