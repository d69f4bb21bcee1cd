//! Tests that the identity fast path gives the same result as the general path.

use quire_proto::store::{OutboxEntry, Record, Silence};

use super::*;

/// What happens next around one of three devices, at `at_ms`; the last thing happened at `last_ms`.
fn next(
    world: &StateFixture,
    seq: u64,
    (device, what, total): (u8, u8, u64),
    (at_ms, last_ms): (u64, u64),
) -> Kind {
    let decisions: Vec<DecisionRow> = world.tables.all(Table::Decisions, &[]).unwrap();
    let devices = world.devices();
    match (what, &decisions[..], &devices[..]) {
        (0, [decision, ..], _) => return decide(Decide::Undo(decision.index)),
        (0, [], [one, other, ..]) => {
            return decide(Decide::Merge(Merge { into: one.id.clone(), from: other.id.clone() }));
        }
        _ => {}
    }
    // Now and then it has moved, shows the card of another one, or was reset.
    let (mac, host) = match what {
        1 | 4 => (device, 9),
        2 => (0, device),
        _ => (device, device),
    };
    let total = Some(if what == 3 { total } else { at_ms / HOUR });
    let sight = TestSighting { serial: Some(device), mac: Some(mac), engine: None, host, total, at_ms };
    let seen = Observation { epoch: world.unit().epoch, ..observation(seq, &sight) };
    let (node, observation) = match (what, &devices[..]) {
        // A read that broke off, in the same moment as the last whole one.
        (4, _) => (1, Observation { facts_only: true, at_ms: last_ms, ..seen }),
        // The node's clock was ahead until now.
        (5, _) => (1, Observation { at_ms: at_ms.saturating_sub(3 * HOUR), ..seen }),
        // In a unit that no plan has: whoever asks there next and hears nothing has the device from then on.
        (6, _) => (1, Observation { unit: "lab:10.0.0.0/24".into(), local: true, ..seen }),
        (7, [silent, ..]) if !silent.address.is_empty() => {
            let (address, silence) = (silent.address.clone(), Silence { device: silent.id.clone() });
            (1, Observation { address, what: Some(What::Silence(silence)), ..seen })
        }
        // By a node that does not own the unit.
        (8, _) => (2, seen),
        _ => (1, seen),
    };
    Kind::Record(Record { node, observations: vec![prost::Message::encode_to_vec(&observation).into()] })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    /// The row of a face is not written with each sighting, readings name those that they stand for, and entries of the outbox
    /// read them in the history. Nobody can tell.
    #[test]
    fn what_is_read_as_ever_is_known_as_if_all_was_written_down(
        steps in proptest::collection::vec((0u8..3, 0u8..20, 1u64..300, 0u64..50), 1..25),
    ) {
        let (mut world, mut written) = (StateFixture::new(), StateFixture::new());
        let (mut at_ms, mut is_joined) = (1_000_000, false);
        let mut sent: Vec<OutboxEntry> = Vec::new();
        for (seq, (device, what, hours, total)) in (1..).zip(steps) {
            let last_ms = at_ms;
            // No two readings are of one millisecond.
            at_ms += hours * HOUR + 1;
            let kind = next(&world, seq, (device, what, total), (at_ms, last_ms));
            for world in [&mut world, &mut written] {
                world.apply_at(at_ms, kind.clone());
            }
            for mut row in written.devices() {
                written.tables.change(|tables| {
                    crate::identity::faces::fast_path::flush(tables, &mut row).unwrap();
                    row.standing = None;
                    tables.put(Table::Devices, row.id.as_bytes(), &row);
                });
            }
            is_joined |= world.devices().iter().any(|row| row.faces.len() > 1);
            let waiting = world.outbox().into_iter().filter(|entry| entry.row.is_some()).collect::<Vec<_>>();
            prop_assert!(waiting.starts_with(&sent), "entries say what they said first: {sent:?}, {waiting:?}");
            sent = waiting;
        }
        let faces = |world: &StateFixture| -> Vec<Vec<FaceRow>> {
            let of = |row: &DeviceRow| crate::identity::lookup::faces_of(&world.tables, row).unwrap();
            world.devices().iter().map(of).collect()
        };
        prop_assert_eq!(faces(&world), faces(&written));
        prop_assert_eq!(everything(&world), everything(&written));
        prop_assert_eq!(events(&world), events(&written));
        // Days pass, and the history is thinned out.
        for world in [&mut world, &mut written] {
            for _ in 0..10 {
                world.apply_at(at_ms + 4 * rows::DAY_MS, Kind::Record(Record::default()));
            }
        }
        prop_assert_eq!(world.outbox(), written.outbox());
        let left = |world: &StateFixture| -> Vec<String> { world.readings().into_iter().map(|row| row.id).collect() };
        // Of a day on which faces came together, more than one may stay.
        prop_assert!(is_joined || left(&world) == left(&written));
    }
}
