//! The rule for meters, which holds under faults too: once a printer's meter was read, every reading has it, or `meters lost` is due.
//!
//! The only exception is the search for a reader that gets the meter, in which each node may read the printer twice.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use quire_coordinator::alert::{AlertDebouncer, METERS_LOST, RuleEvaluator, rules_in_force};
use quire_proto::id::Millis;
use quire_proto::store::observation::What;
use quire_proto::store::{DeviceRow, Observation};
use quire_proto::{address, convert};

use super::Checks;
use super::readers::{listed, report};
use crate::node::SimNode;
use crate::runtime::sleep_ms;
use crate::scenario::leader;
use crate::world::SimWorld;

/// Less than the shortest read interval.
const CHECK_EVERY_MS: u64 = 5_000;
const MAX_READS_PER_NODE: usize = 2;

/// For each printer whose meter was read: the committed readings in a row that have lacked it.
#[derive(Default)]
pub(super) struct MeterLedger(BTreeMap<IpAddr, usize>);

impl MeterLedger {
    /// The rule holds from cluster version 17 on, so the readings before an upgrade do not count.
    pub(super) fn restart_counts(&mut self) {
        self.0.values_mut().for_each(|lacking| *lacking = 0);
    }

    pub(super) fn record(&mut self, observation: &Observation) {
        let Some(What::Reading(encoded)) = &observation.what else { return };
        let Some(peer) = address::socket(&observation.address) else { return };

        if convert::decode(encoded).is_ok_and(|reading| reading.counters.total.is_some()) {
            self.0.insert(peer.ip(), 0);
        } else if let Some(lacking) = self.0.get_mut(&peer.ip()) {
            *lacking += 1;
        }
    }
}

impl Checks {
    /// Whether a committed reading of the printer has had its meter.
    #[must_use]
    pub fn was_meter_read(&self, ip: Ipv4Addr) -> bool {
        self.0.lock().meters.0.contains_key(&ip.into())
    }

    fn readings_without_meter(&self, ip: Ipv4Addr) -> usize {
        self.0.lock().meters.0.get(&ip.into()).copied().unwrap_or(0)
    }
}

/// Checks the rule throughout a run.
pub async fn monitor(world: SimWorld) {
    loop {
        sleep_ms(CHECK_EVERY_MS).await;
        let Some(node) = leader(&world) else {
            continue;
        };
        // The ledger is ahead of a leader that was cut off.
        if node.applied() < world.checks.highest_applied() {
            continue;
        }

        let max_readings = MAX_READS_PER_NODE * world.in_use().len();
        for (ip, device) in listed(&node) {
            let lacking = world.checks.readings_without_meter(ip);
            if lacking == 0 {
                continue;
            }

            if is_alert_due(&node, &device) {
                world.checks.count("lost meters with an alert");
            } else if lacking > max_readings {
                let problem =
                    format!("{lacking} readings of {ip} lack its meter, and no alert is due: {device:?}");
                return report(&world, &node, problem);
            }
        }
    }
}

/// Whether the built-in rule holds for a device. The simulation does not run the task that would raise the alert.
fn is_alert_due(node: &SimNode, device: &DeviceRow) -> bool {
    let settings = node.settings().1;
    let rules = rules_in_force(&settings);
    let results = node.setup.disk.inspect(|image| {
        let evaluator = RuleEvaluator::new(&rules, &image.tables)?.with_settings(settings);
        evaluator.evaluate(&format!("device/{}", device.id))
    });

    let mut debouncer = AlertDebouncer::default();
    let mut changes =
        results.into_iter().flatten().filter_map(|result| debouncer.handle_result(result, Millis(0)));
    changes.any(|change| change.raised && change.rule == METERS_LOST)
}
