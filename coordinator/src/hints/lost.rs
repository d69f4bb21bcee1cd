//! The search for a known printer that has missed a read or lost its address.
//!
//! A search first probes the printer's address with all credentials, resolves its name, and looks for its MAC address.
//! If the printer is still lost after that, its address range gets one pass of probes, and then the nearest ranges do
//! (`wide_search`). Most silent printers are only
//! switched off, so repeated searches become rare, and the printers of one range share a pass.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use quire_proto::address::Mac;
use quire_proto::id::{DeviceId, Millis, UnitId};

use super::Hint;
use super::wide_search::WideSearch;
use crate::backoff::doubled_ms;
use crate::planner::unit_index::UnitIndex;

/// The pauses after a printer's first searches. The last one repeats.
const SEARCH_PAUSES_MS: [u64; 3] = [30 * 60_000, 4 * 3_600_000, 12 * 3_600_000];
/// A printer that has been silent for longer than this plus one read interval is left to the sweeps.
pub const GIVE_UP_AFTER_MS: u64 = 7 * 24 * 3_600_000;

/// The time between the start of a search and the pass, in which the cheaper steps may find the printer.
const PASS_DELAY_MS: u64 = 10_000;
/// The pause between two passes over a range. It doubles with each pass in a row.
const FIRST_PASS_PAUSE_MS: u64 = 30_000;
const MAX_PASS_PAUSE_MS: u64 = 15 * 60_000;

/// How long nodes look for a MAC address.
const SOUGHT_FOR_MS: u64 = 16 * 60_000;
const MAX_SOUGHT: usize = 4_096;

#[derive(Clone, Debug)]
pub struct LostPrinter {
    pub id: DeviceId,
    pub last_ip: IpAddr,
    /// The number of the credential that it answered.
    pub credential: u32,
    /// The range of `last_ip`, if this node has it.
    pub own_unit: Option<UnitId>,
}

/// The backoff between the searches for one printer.
#[derive(Clone, Debug, Default)]
struct SearchBackoff {
    searches: usize,
    not_before: Millis,
}

#[derive(Clone, Debug, Default)]
struct RangeSearch {
    /// The printers that the next pass looks for, with their credentials.
    lost: BTreeMap<DeviceId, u32>,
    /// When the next pass is due.
    due: Millis,
    /// Passes in a row, for the backoff.
    passes: u32,
    not_before: Millis,
}

/// The searches of one node.
#[derive(Clone, Debug, Default)]
pub struct LostPrinters {
    searches: BTreeMap<DeviceId, SearchBackoff>,
    ranges: BTreeMap<UnitId, RangeSearch>,
    wide: WideSearch,
}

impl LostPrinters {
    /// Records a missed read, and returns whether a search begins.
    pub fn handle_miss(&mut self, printer: &LostPrinter, now: Millis) -> bool {
        let backoff = self.searches.entry(printer.id.clone()).or_default();
        if now < backoff.not_before {
            return false;
        }

        let pause_ms = SEARCH_PAUSES_MS[backoff.searches.min(SEARCH_PAUSES_MS.len() - 1)];
        backoff.not_before = Millis(now.0 + pause_ms);
        self.wide.begin(printer, backoff.searches, now);
        backoff.searches += 1;

        let Some(unit) = &printer.own_unit else { return true };
        let range = self.ranges.entry(unit.clone()).or_default();
        if now.0 > range.not_before.0 + MAX_PASS_PAUSE_MS {
            range.passes = 0;
        }
        if range.lost.is_empty() {
            range.due = range.not_before.max(Millis(now.0 + PASS_DELAY_MS));
        }
        range.lost.insert(printer.id.clone(), printer.credential);
        true
    }

    /// Forgets a printer that answers again, or is gone.
    pub fn forget(&mut self, device: &DeviceId) {
        self.searches.remove(device);
    }

    /// Returns a range whose pass is due, with the credentials to send. `units` are this node's ranges, and `is_free` says
    /// whether a pass may start in one now.
    pub fn poll_pass(
        &mut self,
        units: &UnitIndex,
        is_free: impl Fn(&UnitId) -> bool,
        now: Millis,
    ) -> Option<(UnitId, BTreeSet<u32>)> {
        self.poll_own_range(&is_free, now).or_else(|| {
            let (unit, credential) =
                self.wide.poll(units, |device| self.searches.contains_key(device), now)?;
            // A sweep under way does the work of this pass.
            is_free(&unit).then(|| (unit, BTreeSet::from([credential])))
        })
    }

    fn poll_own_range(
        &mut self,
        is_free: impl Fn(&UnitId) -> bool,
        now: Millis,
    ) -> Option<(UnitId, BTreeSet<u32>)> {
        self.ranges
            .retain(|_, range| !range.lost.is_empty() || now.0 <= range.not_before.0 + MAX_PASS_PAUSE_MS);

        self.ranges.iter_mut().find_map(|(unit, range)| {
            if range.lost.is_empty() || now < range.due || !is_free(unit) {
                return None;
            }

            let mut lost = std::mem::take(&mut range.lost);
            lost.retain(|device, _| self.searches.contains_key(device));
            if lost.is_empty() {
                return None;
            }

            let pause_ms = doubled_ms(FIRST_PASS_PAUSE_MS, range.passes, MAX_PASS_PAUSE_MS);
            range.not_before = Millis(now.0 + pause_ms);
            range.passes += 1;
            Some((unit.clone(), lost.into_values().collect()))
        })
    }
}

/// The MAC addresses of lost printers, which a node looks for in neighbour tables.
#[derive(Clone, Debug, Default)]
pub struct SoughtMacs(BTreeMap<Mac, SoughtPrinter>);

#[derive(Clone, Debug)]
struct SoughtPrinter {
    /// The address at which it is silent.
    old_ip: IpAddr,
    until: Millis,
}

impl SoughtMacs {
    /// Adds a printer's MAC address, if there is room.
    pub fn insert(&mut self, lost: Hint, now: Millis) {
        if let Some(mac) = lost.mac
            && self.0.len() < MAX_SOUGHT
        {
            self.0.insert(mac, SoughtPrinter { old_ip: lost.ip, until: Millis(now.0 + SOUGHT_FOR_MS) });
        }
    }

    /// Drops the expired entries, and returns whether any remain.
    pub fn has_any(&mut self, now: Millis) -> bool {
        self.0.retain(|_, printer| now < printer.until);
        !self.0.is_empty()
    }

    /// Returns the new addresses that a neighbour table has for sought MAC addresses, and stops looking for those.
    pub fn find_in(&mut self, table: &[(IpAddr, Mac)]) -> Vec<IpAddr> {
        // A host can have an IPv4 and an IPv6 address at once, so only another one of the same family shows a move.
        let has_moved = |(ip, mac): &&(IpAddr, Mac)| {
            let Some(printer) = self.0.get(mac) else { return false };
            printer.old_ip != *ip && printer.old_ip.is_ipv4() == ip.is_ipv4()
        };
        let found: Vec<(IpAddr, Mac)> = table.iter().filter(has_moved).copied().collect();

        for (_, mac) in &found {
            self.0.remove(mac);
        }
        found.into_iter().map(|(ip, _)| ip).collect()
    }
}

/// A device's name, if it can be a host name.
pub fn host_name(name: &str) -> Option<&str> {
    let name = name.trim();
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };

    let has_letter = name.bytes().any(|byte| byte.is_ascii_alphabetic());
    let is_valid = name.len() <= 253 && name.split('.').all(is_label) && has_letter;
    is_valid.then_some(name)
}
