//! The last step of the search for lost printers: passes over a node's other IPv4 ranges, nearest first.
//!
//! A floor that has moved looks like one that is switched off, so the passes have a budget, which is a token bucket.
//! Repeated searches leave half of it to new ones.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use quire_proto::id::{DeviceId, Millis, UnitId};

use super::lost::LostPrinter;
use crate::planner::unit_index::UnitIndex;
use crate::store::rows::DAY_MS;

/// A node earns this many passes a day for each of its ranges, up to the maximum.
const DAILY_PASSES_PER_RANGE: usize = 8;
const MAX_DAILY_PASSES: usize = 256;
/// It saves up the passes of this time.
const BURST_MS: u64 = DAY_MS / 2;

/// How many ranges a printer's first searches cover. The last number repeats.
const REACH: [usize; 3] = [32, 64, 128];
/// The time in which the cheaper steps may find the printer.
const START_DELAY_MS: u64 = 30_000;
const PASS_INTERVAL_MS: u64 = 1_000;
/// A floor's printers miss their reads one by one, and share the passes of this time.
const SHARED_FOR_MS: u64 = 20 * 60_000;

/// The search for the printers of one /24 and one credential.
#[derive(Clone, Debug)]
struct Origin {
    last_ip: Ipv4Addr,
    lost: BTreeSet<DeviceId>,
    began_at: Millis,
    /// The fewest earlier searches for any of its printers.
    repeats: usize,
    covered: usize,
}

#[derive(Clone, Debug, Default)]
pub(super) struct WideSearch {
    origins: BTreeMap<(u32, u32), Origin>,
    /// The latest passes, by range and credential.
    passed_at: BTreeMap<(UnitId, u32), Millis>,
    /// The time until which the budget is spent.
    spent_until: Millis,
    not_before: Millis,
}

impl WideSearch {
    pub(super) fn begin(&mut self, printer: &LostPrinter, repeats: usize, now: Millis) {
        let IpAddr::V4(last_ip) = printer.last_ip else { return };

        let new = || Origin { last_ip, lost: BTreeSet::new(), began_at: now, repeats, covered: 0 };
        let origin = self.origins.entry((last_ip.to_bits() >> 8, printer.credential)).or_insert_with(new);
        if repeats == 0 && now.0 > origin.began_at.0 + SHARED_FOR_MS {
            *origin = Origin { lost: std::mem::take(&mut origin.lost), ..new() };
        }
        origin.repeats = origin.repeats.min(repeats);
        origin.lost.insert(printer.id.clone());
    }

    /// The range and the credential of the next pass.
    pub(super) fn poll(
        &mut self,
        units: &UnitIndex,
        is_lost: impl Fn(&DeviceId) -> bool,
        now: Millis,
    ) -> Option<(UnitId, u32)> {
        if now < self.not_before || self.origins.is_empty() {
            return None;
        }
        self.not_before = Millis(now.0 + PASS_INTERVAL_MS);

        let daily_passes = (units.count() * DAILY_PASSES_PER_RANGE).clamp(1, MAX_DAILY_PASSES);
        let spent_ms = self.spent_until.0.saturating_sub(now.0) + DAY_MS / daily_passes as u64;
        let is_ready = |origin: &Origin| {
            let budget_ms = if origin.repeats == 0 { BURST_MS } else { BURST_MS / 2 };
            spent_ms <= budget_ms && now.0 >= origin.began_at.0 + START_DELAY_MS
        };

        // The more printers a network has lost, the further its search is ahead.
        let ready = self.origins.iter_mut().filter(|(_, origin)| is_ready(origin));
        let (&key, origin) =
            ready.min_by_key(|(_, origin)| (origin.covered + 1) * 256 / origin.lost.len())?;
        origin.lost.retain(is_lost);

        let reach = if origin.lost.is_empty() { 0 } else { REACH[origin.repeats.min(REACH.len() - 1)] };
        for unit in units.nearest(origin.last_ip, reach).into_iter().skip(origin.covered) {
            origin.covered += 1;
            let pass = (unit, key.1);
            if self.passed_at.get(&pass).is_none_or(|at| at.0 + SHARED_FOR_MS < origin.began_at.0) {
                self.spent_until = Millis(now.0 + spent_ms);
                self.passed_at.retain(|_, at| at.0 + DAY_MS > now.0);
                self.passed_at.insert(pass.clone(), now);
                return Some(pass);
            }
        }

        self.origins.remove(&key);
        None
    }
}
