//! Scores of the search order: the live ranges that a step is expected to find for each packet.
//!
//! A score is the chance that the region is in use, times the chance of the range in such a region, times the yield of
//! the range's next hosts. The chances are rough: only their ratios matter. Sites number their ranges in runs, or
//! repeat the same third octets in one region for each branch, and they prefer low and round numbers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;

use super::{RegionKey, split};
use crate::network::search_progress::{LAST_LEVEL, RANGES, RangeLife, RangeProgress, RegionProgress};

/// The shortest prefix of evidence whose ranges all count as live. Shorter ones are mostly summary routes.
const MIN_LIVE_PREFIX: u8 = 22;

/// The chance of a region without a sign of life, and what each live region adds to it, up to [`MAX_SILENT_REGION`].
const SILENT_REGION: f32 = 0.02;
const PER_LIVE_REGION: f32 = 0.003;
const MAX_SILENT_REGION: f32 = 0.25;
/// The factors for a common second octet, and for a live region next to it.
const COMMON_REGION_FACTOR: f32 = 1.5;
const ADJACENT_REGION_FACTOR: f32 = 2.0;

/// The chance of a range in a live region, before any evidence.
const PLAIN_RANGE: f32 = 0.013;
/// What the nearest live range adds at a distance of one, if all live ranges are in runs. It falls with the distance.
const NEIGHBOUR: f32 = 0.4;
/// What a third octet adds that is live in all live regions.
const SHARED_OCTET: f32 = 0.8;
/// The factor for a range that a router reports as unreachable. The report may be about a part of it.
const UNROUTED_FACTOR: f32 = 0.25;

/// For each level, the chance that a packet of the next step finds a live range that was silent so far.
const YIELD_AT_LEVEL: [f32; LAST_LEVEL as usize] = [0.25, 0.005, 0.0045, 0.004, 0.003, 0.0015, 0.0005];

/// The score of a live range's first probes, which is above all others.
const LIVE_SCORE: f32 = 4.0;
/// The score of the samples that tell a gateway from a firewall.
const CONFIRMATION_SCORE: f32 = 2.0;
/// The score of a live range's second pass: below all gateways, and above the samples of unlikely ranges.
pub(super) const SECOND_PASS_SCORE: f32 = 2e-5;

/// The score of probing a live range once more, for a node that may reach other printers there.
const LIVE_REPEAT_SCORE: f32 = 1e-3;
/// From this weight of a repeat on, the other node is unlikely to have seen the sign of life that this one has.
const MIN_NEWS_WEIGHT: f32 = 0.25;

/// A survey goes beyond the gateways of a range with at least this chance.
const SURVEYED_CHANCE: f32 = 0.25;

/// ICMP is trusted in this many ranges, and in [`TRUSTED_PER_PROVEN`] more for each that is proven to be live. A
/// firewall that answers for any address, but limits its rate, would otherwise make every range look live.
const TRUSTED_RANGES: usize = 1024;
const TRUSTED_PER_PROVEN: usize = 8;
/// This many ranges whose ICMP may come from a firewall are plausible, and one more for each that is proven to be
/// live. Beyond that, their chance falls with the square of their number.
const PLAUSIBLE_DOUBTFUL: usize = 64;

/// The most ranges whose ICMP is remembered as evidence.
const MAX_ICMP_EVIDENCE: usize = 8 * TRUSTED_RANGES;

/// Whether each range of a region is live.
type LiveRanges = [bool; RANGES];

/// The evidence from outside the search.
#[derive(Clone, Debug, Default)]
pub(super) struct KnownNetworks {
    live: BTreeMap<RegionKey, LiveRanges>,
    /// Regions that are in use, though it is not known where.
    used_regions: BTreeSet<RegionKey>,
    /// Ranges that have answered by ICMP, at most [`MAX_ICMP_EVIDENCE`].
    with_hosts: BTreeSet<(RegionKey, usize)>,
}

impl KnownNetworks {
    pub(super) fn add_icmp(&mut self, range: Ipv4Addr) {
        let (key, octet) = split(range);
        if self.with_hosts.len() < MAX_ICMP_EVIDENCE {
            self.with_hosts.insert((key, octet.into()));
        }
    }

    pub(super) fn add(&mut self, network: Ipv4Net) {
        let (key, first) = split(network.network());
        let (_, last) = split(network.broadcast());

        if network.prefix_len() >= MIN_LIVE_PREFIX {
            let live = self.live.entry(key).or_insert([false; RANGES]);
            live[usize::from(first)..=usize::from(last)].fill(true);
        } else if network.prefix_len() >= 16 {
            self.used_regions.insert(key);
        }
    }
}

/// All evidence at one moment.
pub(super) struct Likelihood<'a> {
    used_regions: &'a BTreeSet<RegionKey>,
    /// The regions with a live range.
    live: BTreeMap<RegionKey, LiveRanges>,
    /// The chance of each third octet in a live region, without its neighbours.
    octet_chances: [f32; RANGES],
    /// What the nearest live range adds at each distance.
    neighbour_chances: [f32; RANGES],
    trusts_icmp: bool,
    /// The chance of a range whose ICMP may come from a firewall.
    doubtful_chance: f32,
}

impl<'a> Likelihood<'a> {
    pub(super) fn new<'b>(
        known: &'a KnownNetworks,
        regions: impl Iterator<Item = (RegionKey, &'b RegionProgress)>,
    ) -> Likelihood<'a> {
        let mut live = known.live.clone();
        let mut with_hosts = Vec::from_iter(known.with_hosts.iter().copied());
        let mut doubtful = 0;
        for (key, region) in regions {
            let mut crowded = 0;
            let mut hosts_here = Vec::new();
            for (octet, range) in region.ranges().enumerate() {
                match range.life {
                    RangeLife::Silent | RangeLife::Unconfirmed => {}
                    RangeLife::Crowded => crowded += 1,
                    RangeLife::Hosts if known.with_hosts.contains(&(key, octet)) => {}
                    RangeLife::Hosts => hosts_here.push((key, octet)),
                    RangeLife::Agents => live.entry(key).or_insert([false; RANGES])[octet] = true,
                }
            }

            // Behind a firewall that answers for every address, loss makes a few ranges look ordinary.
            doubtful += crowded;
            if crowded > hosts_here.len() {
                doubtful += hosts_here.len();
            } else {
                with_hosts.append(&mut hosts_here);
            }
        }

        let proven = live.values().flatten().filter(|is_live| **is_live).count();
        let trusts_icmp = with_hosts.len() <= TRUSTED_RANGES + TRUSTED_PER_PROVEN * proven;
        if trusts_icmp {
            for (key, octet) in with_hosts {
                live.entry(key).or_insert([false; RANGES])[octet] = true;
            }
        } else {
            doubtful += with_hosts.len();
        }

        let plausible_share = (PLAUSIBLE_DOUBTFUL + proven) as f32 / doubtful.max(1) as f32;
        Likelihood {
            used_regions: &known.used_regions,
            octet_chances: std::array::from_fn(|octet| octet_chance(&live, octet)),
            neighbour_chances: neighbour_chances(&live),
            live,
            trusts_icmp,
            doubtful_chance: (plausible_share * plausible_share).min(1.0),
        }
    }

    pub(super) fn of_region(&self, key: RegionKey) -> RegionRating<'_> {
        let live = self.live.get(&key);
        let mut chances = self.octet_chances;

        if let Some(live) = live {
            for (chance, distance) in chances.iter_mut().zip(distances_to_live(live)) {
                *chance += self.neighbour_chances[usize::from(distance)];
            }
        } else if !self.used_regions.contains(&key) {
            let region_chance = self.silent_region_chance(key);
            chances.iter_mut().for_each(|chance| *chance *= region_chance);
        }

        RegionRating { likelihood: self, live, chances }
    }

    fn silent_region_chance(&self, key: RegionKey) -> f32 {
        let [first, second] = key;
        let is_common = second <= 10 || second.is_multiple_of(10) || matches!(key, [172, 16] | [192, 168]);
        let adjacent = [first, second.saturating_sub(1)]..=[first, second.saturating_add(1)];
        let has_live_neighbour = self.live.range(adjacent).next().is_some();

        let common_factor = if is_common { COMMON_REGION_FACTOR } else { 1.0 };
        let neighbour_factor = if has_live_neighbour { ADJACENT_REGION_FACTOR } else { 1.0 };
        let chance = SILENT_REGION + PER_LIVE_REGION * self.live.len() as f32;
        chance.min(MAX_SILENT_REGION) * common_factor * neighbour_factor
    }
}

/// The chances of one region's ranges.
pub(super) struct RegionRating<'a> {
    likelihood: &'a Likelihood<'a>,
    live: Option<&'a LiveRanges>,
    chances: [f32; RANGES],
}

impl RegionRating<'_> {
    pub(super) fn is_live(&self, octet: u8) -> bool {
        self.live.is_some_and(|live| live[usize::from(octet)])
    }

    /// The score of a range's next step, which is positive. `None` if it has none, or only the second pass of a silent
    /// range.
    pub(super) fn score(&self, octet: u8, progress: RangeProgress) -> Option<f32> {
        let is_live = self.is_live(octet);
        if progress.is_probed() {
            return (is_live && !progress.is_finished).then_some(SECOND_PASS_SCORE);
        }
        if is_live {
            return Some(LIVE_SCORE);
        }

        let chance = self.chances[usize::from(octet)];
        let chance = match progress.life {
            RangeLife::Unconfirmed if self.likelihood.trusts_icmp => return Some(CONFIRMATION_SCORE),
            RangeLife::Silent if progress.is_unrouted => chance * UNROUTED_FACTOR,
            RangeLife::Silent => chance,
            _ => chance + self.likelihood.doubtful_chance,
        };
        Some(chance * YIELD_AT_LEVEL[usize::from(progress.level)])
    }
}

/// The score that a range's next step must exceed to be part of a survey.
pub(super) fn min_survey_score(progress: RangeProgress) -> f32 {
    match progress.level {
        0 | LAST_LEVEL => 0.0,
        level => SURVEYED_CHANCE * YIELD_AT_LEVEL[usize::from(level)],
    }
}

/// The score of a step that another node makes too. However low that is, the step follows the second passes of live ranges
/// directly: a range that admits only this node would otherwise wait for hours.
pub(super) fn score_of_repeat(score: f32, progress: RangeProgress, weight: f32) -> f32 {
    if progress.life != RangeLife::Silent && weight >= MIN_NEWS_WEIGHT {
        return score;
    }

    let has_life = score >= CONFIRMATION_SCORE;
    let score = weight * if has_life { LIVE_REPEAT_SCORE } else { score };
    score.max((3.0 * SECOND_PASS_SCORE + score) / 4.0)
}

/// The chance of a third octet in a live region: by how common the number is, and by the regions in which it is live.
fn octet_chance(live: &BTreeMap<RegionKey, LiveRanges>, octet: usize) -> f32 {
    // The multiples of 8 and 4 are no likelier than others. They go first so that a run of ranges is hit early.
    let factor = match octet {
        0 | 1 => 6.0,
        2..=10 | 20 | 100 | 254 | 255 => 2.5,
        _ if octet.is_multiple_of(10) => 1.5,
        _ if octet.is_multiple_of(8) => 1.2,
        _ if octet.is_multiple_of(4) => 1.1,
        _ => 1.0,
    };

    // One region is no pattern yet, so it counts less.
    let regions = live.values().filter(|ranges| ranges[octet]).count() as f32;
    let share = (regions - 0.8).max(0.0) / (live.len() + 1) as f32;
    PLAIN_RANGE * factor + SHARED_OCTET * share
}

/// What the nearest live range adds at each distance: less at a site whose ranges seldom adjoin.
fn neighbour_chances(live: &BTreeMap<RegionKey, LiveRanges>) -> [f32; RANGES] {
    // Two ranges of a run are assumed, so that the first finds do not decide.
    let all = 2 + live.values().flatten().filter(|is_live| **is_live).count();
    let pairs = live.values().flat_map(|ranges| ranges.windows(2));
    let in_runs = 2 + pairs.filter(|pair| pair[0] && pair[1]).count();

    let nearest = NEIGHBOUR * in_runs as f32 / all as f32;
    std::array::from_fn(|distance| nearest / distance.max(1) as f32)
}

/// For each range, how far away the nearest live one of its region is.
fn distances_to_live(live: &LiveRanges) -> [u8; RANGES] {
    let mut distances = live.map(|is_live| if is_live { 0 } else { u8::MAX });
    for octet in 1..RANGES {
        distances[octet] = distances[octet].min(distances[octet - 1].saturating_add(1));
    }
    for octet in (1..RANGES).rev() {
        distances[octet - 1] = distances[octet - 1].min(distances[octet].saturating_add(1));
    }
    distances
}
