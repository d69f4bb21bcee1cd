//! Progress of `quire discover`: the pass that runs, the share of the work that is done, and the printers so far.

use std::fmt;
use std::time::Duration;

use crate::snmp::SweepWork;

/// A step of the search.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum SearchStep {
    #[default]
    FirstPass,
    SecondPass,
    WithoutSnmp,
}

/// How far a search is.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DiscoverProgress {
    step: SearchStep,
    /// All addresses, and those that the step has dealt with.
    addresses: u64,
    handled: u64,
    /// Work done and in all, in packets or addresses. The total is an estimate, and changes.
    pub(crate) position: u64,
    pub(crate) length: u64,
    /// Printers read so far. One with several addresses counts for each.
    pub(super) printers: u64,
}

impl DiscoverProgress {
    pub(super) fn new(addresses: u64) -> DiscoverProgress {
        DiscoverProgress { addresses, length: addresses, ..DiscoverProgress::default() }
    }

    /// Takes in the engine's progress. Addresses without a probe yet are expected to cost as much as the others.
    pub(super) fn set_sweep(&mut self, work: SweepWork) {
        self.step = if work.probed < self.addresses { SearchStep::FirstPass } else { SearchStep::SecondPass };
        self.handled = work.probed;
        let of_probed = u128::from(work.packets_begun + work.packets_left);
        let length = of_probed * u128::from(self.addresses.max(work.probed)) / u128::from(work.probed.max(1));
        (self.position, self.length) = (work.packets_begun, u64::try_from(length).unwrap_or(u64::MAX));
    }

    /// How long the SNMP packets that are left take at `rate` a second. `None` without a rate, and after SNMP.
    pub(crate) fn sending_time(&self, rate: u32) -> Option<Duration> {
        let millis =
            self.length.saturating_sub(self.position).saturating_mul(1_000).checked_div(rate.into())?;
        (self.step != SearchStep::WithoutSnmp).then(|| Duration::from_millis(millis))
    }

    /// Takes in how many addresses are done with in the step that asks by IPP and HTTP.
    pub(super) fn set_without_snmp(&mut self, done: u64) {
        (self.step, self.handled) = (SearchStep::WithoutSnmp, done);
        (self.position, self.length) = (done, self.addresses);
    }
}

impl fmt::Display for DiscoverProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let addresses = format!("{}/{} addresses", self.handled, self.addresses);
        let step = match self.step {
            SearchStep::FirstPass => format!("first pass: {addresses}"),
            SearchStep::SecondPass => format!("second pass: {}/{} packets", self.position, self.length),
            SearchStep::WithoutSnmp => format!("IPP and HTTP: {addresses}"),
        };
        let (printers, plural) = (self.printers, if self.printers == 1 { "" } else { "s" });
        write!(f, "{printers} printer{plural} found; {step}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_work_of_both_passes_is_extrapolated_from_the_probed_addresses() {
        let mut progress = DiscoverProgress { printers: 3, ..DiscoverProgress::new(1_000) };
        progress.set_sweep(SweepWork { probed: 250, packets_begun: 250, packets_left: 500 });
        assert_eq!((progress.position, progress.length), (250, 3_000));
        assert_eq!(
            [500, 0].map(|rate| progress.sending_time(rate)),
            [Some(Duration::from_millis(5_500)), None]
        );
        assert_eq!(progress.to_string(), "3 printers found; first pass: 250/1000 addresses");
        progress.set_sweep(SweepWork { probed: 1_000, packets_begun: 2_000, packets_left: 1_300 });
        assert_eq!((progress.position, progress.length), (2_000, 3_300));
        assert_eq!(progress.to_string(), "3 printers found; second pass: 2000/3300 packets");
    }
}
