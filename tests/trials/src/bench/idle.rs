//! Idle benchmark: the daily traffic and disk writes of each node of an idle site.

use std::time::Duration;

use anyhow::Result;

use super::{BenchRow, met_or_missed};
use crate::accidents::trials::idle_costs;

/// Each role with its target for traffic, in MB a day.
const ROLES: [(&str, Option<u64>); 3] =
    [("leader", None), ("voting follower", Some(300)), ("other node", Some(50))];

/// The sizes of the measurement.
#[derive(Debug, Clone, clap::Args)]
pub struct IdleBenchSizes {
    /// Nodes of each idle site, of which three vote.
    #[arg(long, value_delimiter = ',', default_value = "4,25", value_parser = clap::value_parser!(u16).range(4..=60))]
    idle_nodes: Vec<u16>,
    /// Seconds for which each is measured.
    #[arg(long, default_value_t = 240)]
    idle_cost_seconds: u64,
}

/// The rows for each size of site.
pub fn rows(sizes: &IdleBenchSizes) -> Result<Vec<BenchRow>> {
    let mut rows = Vec::new();
    for &nodes in &sizes.idle_nodes {
        let Some(costs) = idle_costs(nodes.into(), Duration::from_secs(sizes.idle_cost_seconds))? else {
            return Ok(vec![BenchRow::absent("idle traffic", "quire", "needs root")]);
        };

        let conditions = format!("{nodes} nodes, {} s", sizes.idle_cost_seconds);
        for ((role, target_mb), cost) in ROLES.into_iter().zip(costs) {
            rows.push(row(&format!("idle traffic: {role}"), cost.traffic, target_mb, &conditions));
            rows.push(row(&format!("idle disk writes: {role}"), cost.disk, None, &conditions));
        }
    }
    Ok(rows)
}

fn row(what: &str, bytes: u64, target_mb: Option<u64>, conditions: &str) -> BenchRow {
    let mb = bytes.div_ceil(1_000_000);
    let verdict = |target: u64| format!("within {target} MB: {}", met_or_missed(mb <= target));
    BenchRow::new(what, "quire", format!("{mb} MB a day"), conditions)
        .against(target_mb.map(verdict).unwrap_or_default())
}
