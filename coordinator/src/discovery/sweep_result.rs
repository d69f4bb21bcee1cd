//! What a unit's last sweep found at each address.
//!
//! Every progress mark carries the outcomes of its node's run. Marks of one sweep are merged here, so the result is
//! complete even after a second pass or a change of owner. The finished sweep replaces the unit's `last_sweep`.
//!
//! Sweeps are days apart. Between them, reads of known devices correct the result: a rejected login is added, and a
//! reading clears a failure. Nothing is sent to a device only to find an outcome.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::Bound;

use ipnet::IpNet;
use quire_proto::address;
use quire_proto::store::{AddressOutcome, Observation, OutcomeGroup, SweepMark, SweepResult, UnitRow};

use crate::network::block::Block;
use crate::store::tables::{Overlay, Table, TableError, TableReadExt as _};

/// The most addresses of one unit that get an outcome. Only a large IPv6 prefix can have more.
const MAX_ADDRESSES: usize = 4_096;

/// The outcome at each address of a unit, with the reason of a rejected login.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UnitOutcomes(BTreeMap<IpAddr, (AddressOutcome, String)>);

/// Consecutive addresses with one outcome.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OutcomeRun<'a> {
    pub(crate) first: IpAddr,
    pub(crate) count: u64,
    pub(crate) outcome: AddressOutcome,
    pub(crate) reason: &'a str,
}

impl OutcomeRun<'_> {
    pub(crate) fn addresses(self) -> impl Iterator<Item = IpAddr> {
        (0..self.count).filter_map(move |offset| address_at(self.first, offset))
    }

    /// The run in parts, of which each but the first begins at one of `bounds`.
    pub(crate) fn split_at(mut self, bounds: &BTreeSet<IpAddr>) -> Vec<Self> {
        let mut parts = Vec::new();
        for bound in bounds.range((Bound::Excluded(self.first), Bound::Unbounded)) {
            let before = u64::try_from(to_number(*bound) - to_number(self.first)).unwrap_or(u64::MAX);
            if before >= self.count {
                break;
            }

            parts.push(OutcomeRun { count: before, ..self });
            self = OutcomeRun { first: *bound, count: self.count - before, ..self };
        }
        parts.push(self);
        parts
    }
}

/// The runs of a unit's last sweep. For a block, they are the silent ranges that it stands for.
pub(crate) fn last_runs(unit: &UnitRow, prefix: IpNet) -> Vec<OutcomeRun<'_>> {
    let Some(block) = Block::of(unit) else {
        return unit.last_sweep.iter().flat_map(|result| runs(result, prefix)).collect();
    };

    let mut silent: Vec<OutcomeRun<'_>> = Vec::new();
    for octet in block.rowless().iter().filter(|octet| block.states.get(*octet).has_result) {
        let (first, count) = block.hosts(octet);
        match silent.last_mut() {
            Some(last) if address_at(last.first, last.count) == Some(first) => last.count += u64::from(count),
            _ => silent.push(OutcomeRun {
                first,
                count: count.into(),
                outcome: AddressOutcome::Silent,
                reason: "",
            }),
        }
    }
    silent
}

/// The address that is `offset` after `base`.
pub(crate) fn address_at(base: IpAddr, offset: u64) -> Option<IpAddr> {
    let number = to_number(base).checked_add(offset.into())?;
    Some(match base {
        IpAddr::V4(_) => Ipv4Addr::from(u32::try_from(number).ok()?).into(),
        IpAddr::V6(_) => Ipv6Addr::from(number).into(),
    })
}

fn to_number(ip: IpAddr) -> u128 {
    match ip {
        IpAddr::V4(ip) => u32::from(ip).into(),
        IpAddr::V6(ip) => ip.into(),
    }
}

/// The runs of a stored result, in no order.
pub(crate) fn runs(result: &SweepResult, prefix: IpNet) -> impl Iterator<Item = OutcomeRun<'_>> {
    result.groups.iter().flat_map(move |group| {
        group.runs.as_chunks().0.iter().filter_map(move |&[offset, count]| {
            let first = address_at(prefix.network(), offset)?;
            let count = count.min(MAX_ADDRESSES as u64);
            Some(OutcomeRun { first, count, outcome: group.outcome(), reason: &group.reason })
        })
    })
}

/// The latest outcome at an address of a unit, and its reason. A running sweep takes precedence over the last one.
pub fn outcome_at(unit: &UnitRow, ip: IpAddr) -> Option<(AddressOutcome, &str)> {
    let prefix = unit.prefix.parse().ok()?;
    let running = unit.sweep.as_ref().and_then(|mark| mark.result.as_ref());

    let mut all = running.into_iter().chain(&unit.last_sweep).flat_map(|result| runs(result, prefix));
    let run = all.find(|run| run.addresses().any(|address| address == ip))?;
    Some((run.outcome, run.reason))
}

/// Like [`outcome_at`], but only from the sweep that began at `started_at_ms`.
pub fn outcome_in_sweep(unit: &UnitRow, started_at_ms: u64, ip: IpAddr) -> Option<(AddressOutcome, &str)> {
    let prefix = unit.prefix.parse().ok()?;
    let mark = unit.sweep.as_ref().filter(|mark| mark.started_at_ms == started_at_ms)?;
    let result = if mark.finished { &unit.last_sweep } else { &mark.result };

    let run = runs(result.as_ref()?, prefix).find(|run| run.addresses().any(|address| address == ip))?;
    Some((run.outcome, run.reason))
}

/// The latest outcomes of all addresses of a unit, without the reasons.
pub(crate) fn latest_outcomes(unit: &UnitRow) -> BTreeMap<IpAddr, AddressOutcome> {
    let Ok(prefix) = unit.prefix.parse() else { return BTreeMap::new() };
    let running = unit.sweep.as_ref().and_then(|mark| mark.result.as_ref());

    let all = unit.last_sweep.iter().chain(running).flat_map(|result| runs(result, prefix));
    all.flat_map(|run| run.addresses().map(move |ip| (ip, run.outcome))).collect()
}

/// Whether the outcome means that a printer at the address may have been missed.
pub fn is_failure(outcome: AddressOutcome) -> bool {
    matches!(
        outcome,
        AddressOutcome::Rejected | AddressOutcome::NeedsCredentials | AddressOutcome::Incomplete
    )
}

impl UnitOutcomes {
    pub fn set(&mut self, ip: IpAddr, outcome: AddressOutcome, reason: &str) {
        if self.0.len() < MAX_ADDRESSES || self.0.contains_key(&ip) {
            self.0.insert(ip, (outcome, reason.to_owned()));
        }
    }

    pub fn get(&self, ip: IpAddr) -> Option<AddressOutcome> {
        self.0.get(&ip).map(|(outcome, _)| *outcome)
    }

    fn add_stored(&mut self, result: &SweepResult, prefix: IpNet) {
        for run in runs(result, prefix) {
            for ip in run.addresses() {
                // Releases up to 0.9.0 report this when they resume a sweep, and do not try a rejected user again.
                let hides_rejection = self.get(ip) == Some(AddressOutcome::Rejected)
                    && run.outcome == AddressOutcome::NeedsCredentials;
                if !hides_rejection {
                    self.set(ip, run.outcome, run.reason);
                }
            }
        }
    }

    /// The stored form for the unit with this prefix.
    pub fn encode(&self, prefix: IpNet) -> SweepResult {
        let mut groups: BTreeMap<&(AddressOutcome, String), Vec<u64>> = BTreeMap::new();
        for (ip, outcome) in self.0.iter().filter(|(ip, _)| prefix.contains(*ip)) {
            let Ok(offset) = u64::try_from(to_number(*ip) - to_number(prefix.network())) else { continue };
            let runs = groups.entry(outcome).or_default();
            match runs.last_chunk_mut::<2>() {
                Some([first, count]) if offset - *first == *count => *count += 1,
                _ => runs.extend([offset, 1]),
            }
        }

        let group = |((outcome, reason), runs): (&(AddressOutcome, String), Vec<u64>)| OutcomeGroup {
            outcome: (*outcome).into(),
            reason: reason.clone(),
            runs,
        };
        SweepResult { groups: groups.into_iter().map(group).collect() }
    }
}

/// Adds the earlier outcomes of the same sweep to a new mark. Moves those of a finished sweep to the unit.
pub(crate) fn merge_mark(unit: &mut UnitRow, mark: &mut SweepMark) {
    let Some(new) = mark.result.take() else { return };
    let Ok(prefix) = unit.prefix.parse() else { return };

    let is_same_sweep = |before: &&SweepMark| {
        (before.started_at_ms, before.settings_index) == (mark.started_at_ms, mark.settings_index)
    };
    let mut outcomes = UnitOutcomes::default();
    if let Some(before) = unit.sweep.as_ref().filter(is_same_sweep) {
        // A node that has not seen its own last mark commit may finish the sweep again.
        let earlier = if before.finished { &unit.last_sweep } else { &before.result };
        match earlier {
            Some(result) => outcomes.add_stored(result, prefix),
            // The sweep began before cluster version 11 and has no earlier outcomes. A partial result would mislead.
            None if before.covered.iter().any(|byte| *byte != 0) => return,
            None => {}
        }
    }

    outcomes.add_stored(&new, prefix);
    if mark.finished {
        set_last_sweep(unit, outcomes.encode(prefix));
    } else {
        mark.result = Some(outcomes.encode(prefix));
    }
}

fn set_last_sweep(unit: &mut UnitRow, result: SweepResult) {
    unit.last_sweep_has_failures = result.groups.iter().any(|group| is_failure(group.outcome()));
    unit.last_sweep = Some(result);
}

/// Records that a read at the observation's address was rejected.
pub(crate) fn record_rejection(
    tables: &mut Overlay<'_>,
    observation: &Observation,
    reason: &str,
) -> Result<(), TableError> {
    correct_outcome(tables, observation, |_| true, AddressOutcome::Rejected, reason)
}

/// Records a complete reading at the observation's address. A reading without SNMP does not clear a login failure.
pub(crate) fn record_reading(tables: &mut Overlay<'_>, observation: &Observation) -> Result<(), TableError> {
    let is_cleared = |before: Option<AddressOutcome>| match before {
        Some(AddressOutcome::Incomplete) => true,
        other => other.is_some_and(is_failure) && observation.credential != 0,
    };
    correct_outcome(tables, observation, is_cleared, AddressOutcome::Printer, "")
}

/// Replaces the outcome at the observation's address if `should_replace` accepts the present one.
fn correct_outcome(
    tables: &mut Overlay<'_>,
    observation: &Observation,
    should_replace: impl Fn(Option<AddressOutcome>) -> bool,
    outcome: AddressOutcome,
    reason: &str,
) -> Result<(), TableError> {
    let Some(mut unit) = tables.row::<UnitRow>(Table::Units, observation.unit.as_bytes())? else {
        return Ok(());
    };
    let Some(at) = address::socket(&observation.address) else { return Ok(()) };
    let Ok(prefix) = unit.prefix.parse() else { return Ok(()) };

    let before = unit.last_sweep.take().unwrap_or_default();
    let has_address = |run: &OutcomeRun<'_>| {
        to_number(at.ip()).checked_sub(to_number(run.first)).is_some_and(|offset| offset < run.count.into())
    };
    let present = runs(&before, prefix).find(has_address).map(|run| run.outcome);
    if !should_replace(present) {
        return Ok(());
    }

    let mut outcomes = UnitOutcomes::default();
    outcomes.add_stored(&before, prefix);
    outcomes.set(at.ip(), outcome, reason);
    set_last_sweep(&mut unit, outcomes.encode(prefix));

    // The result held only a read's rejection. Once that is cleared, it must not pass for a sweep's result.
    if outcomes.0.len() == 1 && !is_failure(outcome) && prefix.hosts().nth(1).is_some() {
        unit.last_sweep = None;
    }

    tables.put(Table::Units, unit.unit.as_bytes(), &unit);
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use prost::Message as _;

    use super::*;

    #[test]
    fn sweep_result_of_a_silent_subnet_encodes_to_seven_bytes() {
        let prefix: IpNet = "10.0.0.0/24".parse().unwrap();
        let mut outcomes = UnitOutcomes::default();
        prefix.hosts().for_each(|ip| outcomes.set(ip, AddressOutcome::Silent, ""));

        assert_eq!(outcomes.encode(prefix).encoded_len(), 7);
    }

    proptest! {
        #[test]
        fn per_address_sweep_results_round_trip_through_their_stored_form(
            prefix in prop::sample::select(vec!["10.0.0.0/24", "255.255.255.0/24", "fd00::/64"]),
            found in prop::collection::vec((0u64..256, 0i32..6, "[ab]?"), 0..300),
        ) {
            let prefix: IpNet = prefix.parse().unwrap();
            let mut outcomes = UnitOutcomes::default();
            for (offset, outcome, reason) in found {
                outcomes.set(address_at(prefix.network(), offset).unwrap(), outcome.try_into().unwrap(), &reason);
            }

            let mut decoded = UnitOutcomes::default();
            decoded.add_stored(&outcomes.encode(prefix), prefix);
            prop_assert_eq!(decoded, outcomes);
        }
    }
}
