//! Device rows of a production printer (a press) with two SNMP agents: its print engine and its print controller.
//!
//! Both count pages, but only one is billed. `billed_agent` has the rule, and this module applies it when a reading
//! arrives and when devices merge. A face is one combination of serial number, MAC address and SNMP engine ID, so each
//! agent has its own faces. A group is the set of faces that form one device.
//!
//! The device's row has the address, reading and meters of the billed agent, so only that one is polled. A reading of
//! the other agent updates its face and the device's address list. It is neither kept in the history nor sent to the
//! Web Admin. All of this begins with cluster version 9.

use std::collections::BTreeMap;

use quire_proto::convert;
use quire_proto::reading::Reading;
use quire_proto::store::{DeviceRow, FaceRow, Meta, Meter};

use crate::identity::billed_agent::{self, AgentChoice, AgentSighting};
use crate::identity::merged_meters;
use crate::identity::observation::ParsedObservation;
use crate::metering::meters;
use crate::store::tables::{Overlay, Table, TableError, TableReadExt as _};
use crate::store::{reading_index, rows};
use crate::version::VERSION_9;

/// What a complete reading means for the billed agent of its device.
pub(crate) fn choose(meta: &Meta, device: &DeviceRow, parsed: &ParsedObservation) -> AgentChoice {
    // `face_ms` is still set only if this reading has the same facts as the last (see `fast_path`), and so the same
    // agent.
    let is_on_fast_path = device.face_ms > 0;
    if meta.cluster_version < VERSION_9 || is_on_fast_path || device.reading.is_empty() {
        return AgentChoice::Same;
    }
    let Some(identity) = parsed.identity() else { return AgentChoice::Same };

    let next = AgentSighting {
        facts: &identity.reading.facts,
        address: &parsed.observation.address,
        at_ms: parsed.observation.at_ms,
    };
    choose_after(device, next, identity.reading.counters.total)
}

/// [`billed_agent::choose`], where `row` describes the last billed reading.
fn choose_after(row: &DeviceRow, next: AgentSighting<'_>, next_total: Option<u64>) -> AgentChoice {
    let facts = convert::facts_of(&row.reading).unwrap_or_default();
    let last = AgentSighting { facts: &facts, address: rows::last_address(row), at_ms: row.metered_at_ms };
    billed_agent::choose(last, &row.meters, next, next_total)
}

/// Prepares a device's row for the first billed reading of its other agent. `face` is the key of that reading's face.
pub(crate) fn switch(
    tables: &Overlay<'_>,
    device: &mut DeviceRow,
    face: &str,
    choice: AgentChoice,
    reading: &Reading,
    at_ms: u64,
) -> Result<(), TableError> {
    let face: FaceRow = tables.row(Table::Faces, face.as_bytes())?.unwrap_or_default();

    // An engine counts every page, so it continues from its own earlier meters. A controller starts anew, because what
    // it counted while the engine was billed is already in the engine's usage.
    let own = match face.latest {
        Some(latest) if choice == AgentChoice::ToEngine => latest.meters,
        _ => Vec::new(),
    };
    let billed = rewind_meters(tables, &device.id, std::mem::take(&mut device.meters), at_ms)?;
    device.meters = billed_agent::continue_meters(&billed, own, reading, at_ms);

    // Each agent has its own web server, and its own table of supplies.
    device.certificate.clear();
    device.parts.clear();
    Ok(())
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Agent {
    Engine,
    Controller,
}

/// The meters of a group's engine faces and of its controller faces, before they become one device.
pub(super) struct AgentMeters {
    engine: Vec<Meter>,
    controller: Vec<Meter>,
}

impl AgentMeters {
    /// `None` unless the group has faces of both kinds. `id` is the device that they will form, `before` has the device
    /// rows from before the merge by id, and `device_of_face` has each face's new device.
    pub(super) fn of(
        group: &[FaceRow],
        id: &str,
        before: &BTreeMap<String, DeviceRow>,
        device_of_face: &BTreeMap<String, String>,
    ) -> Option<Self> {
        let controllers = group.iter().filter(|face| is_of_controller(group, face)).count();
        if controllers == 0 || controllers == group.len() {
            return None;
        }

        let meters_of = |agent: Agent| {
            let faces: Vec<FaceRow> = faces_of(group, agent).cloned().collect();
            merged_meters::combine(&merged_meters::contributions(&faces, id, before, device_of_face))
        };
        Some(AgentMeters { engine: meters_of(Agent::Engine), controller: meters_of(Agent::Controller) })
    }

    /// Returns the billed face, whose latest reading becomes that of the device `id`, and the device's meters. These are
    /// the billed agent's, plus what the other agent counted before the billed one was first seen.
    ///
    /// Call it after all readings have been assigned to the device.
    pub(super) fn combine(
        self,
        tables: &Overlay<'_>,
        id: &str,
        group: &[FaceRow],
    ) -> Result<(Option<String>, Vec<Meter>), TableError> {
        let agent = self.choose_billed(group);
        let (mut billed, other) = match agent {
            Agent::Engine => (self.engine, self.controller),
            Agent::Controller => (self.controller, self.engine),
        };

        let first_ms = faces_of(group, agent).map(|face| face.first_ms).min().unwrap_or(0);
        for earlier in rewind_meters(tables, id, other, first_ms.saturating_sub(1))? {
            if let Some(meter) = billed.iter_mut().find(|meter| meter.field == earlier.field) {
                // Adds only usage, and 0 counter epochs.
                merged_meters::add_offset(meter, 0, meters::usage(&earlier));
            }
        }

        let billed_face = latest_reading_of(group, agent).map(|(face, _)| face.key.clone());
        Ok((billed_face, billed))
    }

    fn choose_billed(&self, group: &[FaceRow]) -> Agent {
        if self.controller.is_empty() {
            return Agent::Engine;
        }
        if self.engine.is_empty() {
            return Agent::Controller;
        }

        match (latest_reading_of(group, Agent::Engine), latest_reading_of(group, Agent::Controller)) {
            (Some((_, engine)), Some((_, controller))) if replaces_engine(controller, engine) => {
                Agent::Controller
            }
            _ => Agent::Engine,
        }
    }
}

/// The agent's face that was read last, and the device row as of that reading.
fn latest_reading_of(group: &[FaceRow], agent: Agent) -> Option<(&FaceRow, &DeviceRow)> {
    let read = faces_of(group, agent).filter_map(|face| Some((face, face.latest.as_ref()?)));
    read.max_by_key(|(_, row)| row.metered_at_ms)
}

/// Whether a controller is billed instead of an engine, by the rows of their latest readings.
fn replaces_engine(controller: &DeviceRow, engine: &DeviceRow) -> bool {
    let reading = convert::decode(&controller.reading).unwrap_or_default();
    let next = AgentSighting {
        facts: &reading.facts,
        address: rows::last_address(controller),
        at_ms: controller.metered_at_ms,
    };

    match choose_after(engine, next, reading.counters.total) {
        AgentChoice::ToController => true,
        // These readings do not show an engine and its controller, so the later one is billed.
        AgentChoice::Same => engine.metered_at_ms < controller.metered_at_ms,
        AgentChoice::Ignore | AgentChoice::ToEngine => false,
    }
}

fn faces_of(group: &[FaceRow], agent: Agent) -> impl Iterator<Item = &FaceRow> {
    let wants_controller = agent == Agent::Controller;
    group.iter().filter(move |face| is_of_controller(group, face) == wants_controller)
}

/// Whether a face is a controller's, or has the MAC address of one.
fn is_of_controller(group: &[FaceRow], face: &FaceRow) -> bool {
    let shares_card = |other: &FaceRow| face.mac.is_some() && face.mac == other.mac;
    face.controller_of.is_some()
        || group.iter().any(|other| other.controller_of.is_some() && shares_card(other))
}

/// Reduces the meters' usage to what it was at the device's last reading at or before `at_ms`. A counter without a
/// value there loses all its usage.
fn rewind_meters(
    tables: &Overlay<'_>,
    id: &str,
    mut meters: Vec<Meter>,
    at_ms: u64,
) -> Result<Vec<Meter>, TableError> {
    let counters = last_reading_until(tables, id, at_ms)?.map(|reading| reading.counters).unwrap_or_default();

    for meter in meters.iter_mut().filter(|meter| at_ms < meter.at_ms) {
        let field = meters::fields(&counters).into_iter().find(|(field, _)| *field == meter.field);
        let value_then = field.and_then(|(_, value)| value);
        let used_since = value_then.map_or(u64::MAX, |value| meter.value.saturating_sub(value));

        // Usage is `used_before` plus the counter's rise since `start`. This sets the rise to 0, and puts all remaining
        // usage into `used_before`.
        meter.used_before = meters::usage(meter).saturating_sub(used_since);
        meter.start = meters::unwrapped_value(meter);
    }
    Ok(meters)
}

fn last_reading_until(tables: &Overlay<'_>, id: &str, at_ms: u64) -> Result<Option<Reading>, TableError> {
    let row = reading_index::reading_before(tables, id, at_ms.saturating_add(1))?;
    Ok(row.and_then(|row| convert::decode(&row.reading).ok()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn face_with_a_controllers_mac_does_not_count_for_the_engine() {
        let face = |mac: &str| FaceRow { mac: Some(mac.into()), ..FaceRow::default() };
        let controller = |face| FaceRow { controller_of: Some(String::new()), ..face };
        let group =
            [controller(face("A")), controller(FaceRow::default()), face("A"), face("B"), FaceRow::default()];

        assert!(faces_of(&group, Agent::Engine).eq(&group[3..]));
    }
}
