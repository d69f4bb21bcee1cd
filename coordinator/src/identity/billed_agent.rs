//! Choice of the agent whose counters are billed, for a press that answers both as engine and as print controller.
//!
//! Invariant: the engine's counters are billed, and the difference between two agents is never usage. The controller's
//! counters are used only until the engine reports a total, or once the engine is gone: the controller has taken its
//! address, or it has been silent for five weeks. An engine that returns continues from its own last reading.
//!
//! A site applies this rule to each reading. The Web Admin applies it when it recounts ([`AgentHistory`]).

use quire_proto::reading::{Facts, Reading};
use quire_proto::shared::Shared;
use quire_proto::store::Meter;

use crate::identity::controller::{is_controller, is_engine_beside};
use crate::identity::merged_meters::add_offset;
use crate::metering::meters::{self, usage};
use crate::store::rows::DAY_MS;
use crate::version::VERSION_9;

/// Silence after which an engine counts as gone. It is shorter than the default `expire_after`, so the press
/// stays in the reports.
const ENGINE_TIMEOUT_MS: u64 = 35 * DAY_MS;

/// The agent that gave a reading, with the reading's address and time.
#[derive(Clone, Copy)]
pub(crate) struct AgentSighting<'s> {
    pub(crate) facts: &'s Facts,
    pub(crate) address: &'s str,
    pub(crate) at_ms: u64,
}

/// What a reading means for the choice of the billed agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AgentChoice {
    /// It is an ordinary reading of the device.
    Same,
    /// It comes from the agent that is not billed.
    Ignore,
    /// The engine is billed from this reading on.
    ToEngine,
    /// The controller is billed from this reading on.
    ToController,
}

/// Decides what the `next` reading of a device, whose total is `next_total`, means for its billed agent. `meters` are
/// the device's as of `last`, its latest billed reading.
pub(crate) fn choose(
    last: AgentSighting<'_>,
    meters: &[Meter],
    next: AgentSighting<'_>,
    next_total: Option<u64>,
) -> AgentChoice {
    let last_has_total =
        meters.iter().any(|meter| meter.field == "total" && meters::confirmed_state(meter).value > 0);
    let next_has_total = next_total.is_some_and(|total| total > 0);

    let engine_follows_controller = is_controller(last.facts) && is_engine_beside(next.facts, last.facts);
    if engine_follows_controller {
        // An engine without a total would leave the press unbilled.
        return if next_has_total || !last_has_total { AgentChoice::ToEngine } else { AgentChoice::Ignore };
    }

    let controller_follows_engine = is_controller(next.facts) && is_engine_beside(last.facts, next.facts);
    if !controller_follows_engine {
        return AgentChoice::Same;
    }

    // Addresses are empty at the Web Admin if the site masks them.
    let took_engines_address = !next.address.is_empty() && next.address == last.address;
    let silent_ms = next.at_ms.checked_sub(last.at_ms);
    let is_engine_gone = silent_ms.is_some_and(|ms| ms >= ENGINE_TIMEOUT_MS || took_engines_address);
    if is_engine_gone || (next_has_total && !last_has_total) {
        AgentChoice::ToController
    } else {
        AgentChoice::Ignore
    }
}

/// The meters with which another agent continues, ready to be advanced by its `reading`. They continue from `own`,
/// that agent's earlier meters, if any, and get an offset so that their usage is at least that of the `billed` ones.
pub(crate) fn continue_meters(
    billed: &[Meter],
    own: Vec<Meter>,
    reading: &Reading,
    at_ms: u64,
) -> Vec<Meter> {
    let mut advanced = own.clone();
    meters::advance_at_version(&mut advanced, reading, at_ms, VERSION_9);

    let mut continued = Vec::new();
    for after in &advanced {
        let mut meter = own.iter().find(|own| own.field == after.field).unwrap_or(after).clone();
        if let Some(billed) = billed.iter().find(|billed| billed.field == after.field) {
            let epochs = billed.epoch.saturating_sub(after.epoch);
            add_offset(&mut meter, epochs, usage(billed).saturating_sub(usage(after)));
        }
        continued.push(meter);
    }

    // A counter that this agent lacks keeps its usage, and begins an epoch if the agent reports it later.
    let lacking = billed.iter().filter(|billed| !advanced.iter().any(|after| after.field == billed.field));
    continued.extend(lacking.map(|billed| Meter { ended: true, before: None, ..billed.clone() }));
    continued
}

#[derive(Debug)]
struct LastBilled {
    facts: Shared<Facts>,
    address: String,
    at_ms: u64,
}

/// Tracks the billed agent of one device, while its readings are counted in time order.
#[derive(Debug, Default)]
pub struct AgentHistory {
    last: Option<LastBilled>,
    /// The engine's meters, while the controller is billed.
    engine: Vec<Meter>,
}

impl AgentHistory {
    /// Whether the next reading is billed. If so, `meters` are ready to be advanced by it.
    pub fn admit(&mut self, meters: &mut Vec<Meter>, reading: &Reading, address: &str, at_ms: u64) -> bool {
        if let Some(last) = &self.last {
            let last = AgentSighting { facts: &last.facts, address: &last.address, at_ms: last.at_ms };
            let next = AgentSighting { facts: &reading.facts, address, at_ms };
            match choose(last, meters, next, reading.counters.total) {
                AgentChoice::Same => {}
                AgentChoice::Ignore => return false,
                AgentChoice::ToEngine => {
                    *meters = continue_meters(meters, std::mem::take(&mut self.engine), reading, at_ms);
                }
                AgentChoice::ToController => {
                    let continued = continue_meters(meters, Vec::new(), reading, at_ms);
                    self.engine = std::mem::replace(meters, continued);
                }
            }
        }

        self.last = Some(LastBilled { facts: reading.facts.clone(), address: address.to_owned(), at_ms });
        true
    }
}
