//! Tests that the identity fast path gives the same result as the general path.

use quire_proto::store::{OutboxEntry, Record, Silence};

use super::*;

/// One random step of the test.
#[derive(Clone, Copy, Debug)]
struct RandomStep {
    /// Which of three devices it concerns.
    device: u8,
    /// What happens: see [`command_for`]. From 9 on, it is an ordinary reading.
    case: u8,
    /// The total after a counter reset.
    reset_total: u64,
}

/// The command for a step at `at_ms`. The previous step was at `last_ms`.
fn command_for(state: &StateFixture, seq: u64, step: RandomStep, at_ms: u64, last_ms: u64) -> Kind {
    let RandomStep { device, case, reset_total } = step;
    let decisions: Vec<DecisionRow> = state.tables.all(Table::Decisions, &[]).unwrap();
    let devices = state.devices();

    // An operator merges two devices, or undoes that.
    match (case, &decisions[..], &devices[..]) {
        (0, [decision, ..], _) => return decide(Decide::Undo(decision.index)),
        (0, [], [one, other, ..]) => {
            return decide(Decide::Merge(Merge { into: one.id.clone(), from: other.id.clone() }));
        }
        _ => {}
    }

    // The device has moved (1, 4), shows another device's MAC address (2), or was reset (3).
    let mac = if case == 2 { 0 } else { device };
    let host = if matches!(case, 1 | 4) { 9 } else { device };
    let total = Some(if case == 3 { reset_total } else { at_ms / HOUR });
    let sighting = TestSighting { serial: Some(device), mac: Some(mac), engine: None, host, total, at_ms };
    let seen = Observation { epoch: state.unit().epoch, ..observation(seq, &sighting) };

    let (node, observation) = match (case, &devices[..]) {
        // An incomplete read, at the same time as the last complete one.
        (4, _) => (1, Observation { facts_only: true, at_ms: last_ms, ..seen }),
        // The node's clock was ahead until now.
        (5, _) => (1, Observation { at_ms: at_ms.saturating_sub(3 * HOUR), ..seen }),
        // In a unit that no plan has. The next unit that misses the device takes it over.
        (6, _) => (1, Observation { unit: "lab:10.0.0.0/24".into(), local: true, ..seen }),
        // A missed read.
        (7, [silent, ..]) if !silent.address.is_empty() => {
            let what = Some(What::Silence(Silence { device: silent.id.clone() }));
            (1, Observation { address: silent.address.clone(), what, ..seen })
        }
        // By a node that does not own the unit.
        (8, _) => (2, seen),
        _ => (1, seen),
    };
    Kind::Record(Record { node, observations: vec![prost::Message::encode_to_vec(&observation).into()] })
}

crate::slow_tests::slow_proptest! {
    cases = 200;

    /// Three optimisations must be invisible: a face's row is not written with each reading, a reading names the one
    /// that it supersedes, and outbox entries refer to the history. `reference` has the first two undone after each
    /// step.
    #[test]
    fn device_identity_fast_path_gives_the_same_state_as_writing_every_row(
        steps in proptest::collection::vec((0u8..3, 0u8..20, 1u64..300, 0u64..50), 1..25),
    ) {
        let mut state = StateFixture::new();
        let mut reference = StateFixture::new();
        let mut at_ms = 1_000_000;
        let mut has_joined_faces = false;
        let mut sent: Vec<OutboxEntry> = Vec::new();

        for (seq, (device, case, hours, reset_total)) in (1..).zip(steps) {
            let last_ms = at_ms;
            // No two readings have the same millisecond.
            at_ms += hours * HOUR + 1;
            let kind = command_for(&state, seq, RandomStep { device, case, reset_total }, at_ms, last_ms);
            for state in [&mut state, &mut reference] {
                state.apply_at(at_ms, kind.clone());
            }

            for mut row in reference.devices() {
                reference.tables.change(|tables| {
                    crate::identity::faces::fast_path::flush(tables, &mut row).unwrap();
                    row.standing = None;
                    tables.put(Table::Devices, row.id.as_bytes(), &row);
                });
            }

            has_joined_faces |= state.devices().iter().any(|row| row.faces.len() > 1);
            let waiting = state.outbox().into_iter().filter(|entry| entry.row.is_some()).collect::<Vec<_>>();
            prop_assert!(waiting.starts_with(&sent), "pending entries never change: {sent:?}, {waiting:?}");
            sent = waiting;
        }

        let faces = |state: &StateFixture| -> Vec<Vec<FaceRow>> {
            let faces_of = |row: &DeviceRow| crate::identity::lookup::faces_of(&state.tables, row).unwrap();
            state.devices().iter().map(faces_of).collect()
        };
        prop_assert_eq!(faces(&state), faces(&reference));
        prop_assert_eq!(identity_state(&state), identity_state(&reference));
        prop_assert_eq!(events(&state), events(&reference));

        // Days pass, and the history is thinned out.
        for state in [&mut state, &mut reference] {
            for _ in 0..10 {
                state.apply_at(at_ms + 4 * rows::DAY_MS, Kind::Record(Record::default()));
            }
        }
        prop_assert_eq!(state.outbox(), reference.outbox());
        let reading_ids = |state: &StateFixture| -> Vec<String> {
            state.readings().into_iter().map(|row| row.id).collect()
        };
        // The history may keep more than one reading of a day on which faces were joined.
        prop_assert!(has_joined_faces || reading_ids(&state) == reading_ids(&reference));
    }
}

#[test]
fn routine_reading_does_not_write_its_face() {
    let sightings = [1, 2, 3].map(|hour| at(hour, Some(1), Some(1), 5, 100 * hour));
    let stored_faces =
        |count| state_after(&sightings[..count]).tables.all::<FaceRow>(Table::Faces, &[]).unwrap();

    assert_eq!(stored_faces(3), stored_faces(1));
}
