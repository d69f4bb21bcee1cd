//! Measured cost of units, in milliseconds of reading and sweeping a day.
//!
//! A unit's owner times each read and each complete sweep. It reports the unit's daily cost when that differs
//! clearly from the unit's row. Waiting for a silent device does not count as work. `apply` accepts a cost
//! only from the owner, under the grant in force.
//!
//! This module reads no clock and guesses nothing: a row keeps its first estimate until there are
//! measurements.

use std::collections::BTreeMap;

use ipnet::IpNet;
use quire_proto::id::{NodeId, UnitId};
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{ReportCosts, UnitCost, UnitRow};

use crate::planner;
use crate::store::outcome::refuse;
use crate::store::rows;
use crate::store::tables::{Overlay, Table, TableError};

const DAY_MS: f64 = 86_400_000.0;
/// The weight of the latest read in the moving average; the first 64 reads get a plain mean. It is small, because a
/// host that is busy for a minute is no reason to move units.
const EWMA_WEIGHT: f64 = 1.0 / 64.0;
/// Reads needed before their mean is reported.
const MIN_READS: u32 = 16;
/// A cost is reported when it differs from the row by more than this fraction of the larger one. Balancing
/// reacts to a factor of two and needs no more precision, and noise should not cause log entries.
const REPORT_THRESHOLD: f64 = 0.25;
/// The most units in one report: 30 KB in one log entry. The rest follow in the next report.
const MAX_UNITS_PER_REPORT: usize = 500;

/// One node's measurements of its own units, about 100 bytes per unit.
#[derive(Clone, Debug, Default)]
pub struct CostTracker {
    units: BTreeMap<UnitId, UnitTimings>,
}

#[derive(Clone, Copy, Debug, Default)]
struct UnitTimings {
    /// The moving average of the read times.
    read_ms: f64,
    reads: u32,
    /// The duration of the last complete sweep.
    sweep_ms: Option<f64>,
    /// The duration of the current sweep's first pass.
    first_pass_ms: Option<u64>,
}

/// How often the settings ask for reads and sweeps.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct WorkFrequency {
    /// For each device.
    pub reads_a_day: f64,
    /// For each unit.
    pub sweeps_a_day: f64,
}

impl CostTracker {
    /// Records how long a read of one of the unit's devices took; 0 if all of it was waiting.
    pub fn record_read(&mut self, unit: &UnitId, ms: u64) {
        let timings = self.units.entry(unit.clone()).or_default();
        timings.reads = timings.reads.saturating_add(1);
        let weight = EWMA_WEIGHT.max(1.0 / f64::from(timings.reads));
        timings.read_ms += (ms as f64 - timings.read_ms) * weight;
    }

    /// Records how long a complete sweep of the unit took.
    pub fn record_sweep(&mut self, unit: &UnitId, ms: u64) {
        self.units.entry(unit.clone()).or_default().sweep_ms = Some(ms as f64);
    }

    /// Records how long a complete first pass over the unit took.
    pub fn record_first_pass(&mut self, unit: &UnitId, ms: u64) {
        self.units.entry(unit.clone()).or_default().first_pass_ms = Some(ms);
    }

    /// Records how long the second pass took. It counts only if this node timed the first.
    pub fn record_second_pass(&mut self, unit: &UnitId, ms: u64) {
        if let Some(first_ms) = self.units.get_mut(unit).and_then(|timings| timings.first_pass_ms.take()) {
            self.record_sweep(unit, first_ms + ms);
        }
    }

    /// The measured costs that differ clearly from their rows. For each unit of this node, `owned` returns
    /// the row and the number of devices that the node reads there.
    pub fn changed_costs<'r>(
        &mut self,
        owned: impl Fn(&UnitId) -> Option<(&'r UnitRow, usize)>,
        frequency: WorkFrequency,
    ) -> Vec<UnitCost> {
        self.units.retain(|unit, _| owned(unit).is_some());

        let changed = self.units.iter().filter_map(|(unit, timings)| {
            let (row, devices) = owned(unit)?;
            let cost = timings.daily_cost(unit.prefix()?, devices, frequency)?;
            let differs = cost.abs_diff(row.cost) as f64 > cost.max(row.cost) as f64 * REPORT_THRESHOLD;
            differs.then(|| UnitCost { unit: unit.to_string(), epoch: row.epoch, cost })
        });
        changed.take(MAX_UNITS_PER_REPORT).collect()
    }
}

impl UnitTimings {
    /// Milliseconds a day; `None` while the unit has devices but too few reads were timed.
    fn daily_cost(&self, prefix: IpNet, devices: usize, frequency: WorkFrequency) -> Option<u64> {
        if devices > 0 && self.reads < MIN_READS {
            return None;
        }

        let reads_ms = self.read_ms * devices as f64 * frequency.reads_a_day;
        let estimate_ms = planner::estimate_cost(prefix) as f64;
        let sweeps_ms = self.sweep_ms.map_or(estimate_ms, |ms| ms * frequency.sweeps_a_day);
        // At least 1, because units that cost nothing would pile up on one node without limit.
        Some((reads_ms + sweeps_ms).round().clamp(1.0, DAY_MS * 1e6) as u64)
    }
}

/// Stores the costs that an owner reports. Ignores the units that have been granted again since.
pub(crate) fn apply(tables: &mut Overlay<'_>, report: &ReportCosts) -> Result<Answer, TableError> {
    if rows::member(tables, NodeId(report.node))?.is_none() {
        return Ok(refuse(format!("node {} is not a member", report.node)));
    }

    for reported in &report.costs {
        let Ok(id) = reported.unit.parse() else { continue };
        let Some(unit) = rows::unit(tables, &id)? else { continue };
        if unit.node == report.node && unit.epoch == reported.epoch && reported.cost > 0 {
            tables.put(Table::Units, reported.unit.as_bytes(), &UnitRow { cost: reported.cost, ..unit });
        }
    }

    Ok(Answer::Done(true))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FREQUENCY: WorkFrequency = WorkFrequency { reads_a_day: 24.0, sweeps_a_day: 0.5 };

    fn row(cost: u64) -> UnitRow {
        UnitRow { unit: "any:10.1.0.0/24".into(), node: 1, epoch: 7, cost, ..UnitRow::default() }
    }

    fn reported_cost(costs: &mut CostTracker, row: &UnitRow, devices: usize) -> Option<u64> {
        costs.changed_costs(|_| Some((row, devices)), FREQUENCY).first().map(|changed| changed.cost)
    }

    #[test]
    fn daily_cost_of_an_address_range_is_the_measured_time_of_its_reads_and_sweeps() {
        let unit: UnitId = "any:10.1.0.0/24".parse().unwrap();
        let mut costs = CostTracker::default();

        costs.record_sweep(&unit, 10_000);
        assert_eq!(reported_cost(&mut costs, &row(1), 0), Some(5_000));
        assert_eq!(reported_cost(&mut costs, &row(1), 3), None, "no device was read yet");

        (1..MIN_READS).for_each(|_| costs.record_read(&unit, 500));
        assert_eq!(reported_cost(&mut costs, &row(1), 3), None, "too few reads");

        costs.record_read(&unit, 500);
        assert_eq!(reported_cost(&mut costs, &row(1), 3), Some(5_000 + 3 * 24 * 500));

        for _ in 0..1_000 {
            costs.record_read(&unit, 100);
        }
        assert_eq!(
            reported_cost(&mut costs, &row(1), 3),
            Some(5_000 + 3 * 24 * 100),
            "the latest reads count"
        );
        assert_eq!(reported_cost(&mut costs, &row(11_000), 3), None, "the row is close enough");

        assert!(costs.changed_costs(|_| None, FREQUENCY).is_empty());
        assert!(costs.units.is_empty(), "another node's units are forgotten");
    }

    #[test]
    fn daily_cost_of_an_unswept_address_range_uses_an_estimated_sweep_time() {
        let unit: UnitId = "any:10.1.0.0/24".parse().unwrap();
        let mut costs = CostTracker::default();
        (0..MIN_READS).for_each(|_| costs.record_read(&unit, 100));

        let estimate = planner::estimate_cost(unit.prefix().unwrap());
        assert_eq!(reported_cost(&mut costs, &row(1), 2), Some(estimate + 2 * 24 * 100));
    }
}
