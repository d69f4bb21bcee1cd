//! Progress of `quire discover`: the pass that runs, the share of the work that is done, and the printers so far.

use std::fmt;
use std::time::Duration;

use quire_coordinator::discovery::order::OrderTotals;
use quire_snmp::SweepWork;
use quire_web::sweep::progress::{SearchPhase, describe_search};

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
    addresses: u64,
    /// The addresses that the current step has dealt with.
    handled: u64,
    /// The work done, in packets or addresses.
    pub(crate) position: u64,
    /// The total work. It is an estimate, and changes.
    pub(crate) length: u64,
    /// Printers read so far. One with several addresses counts for each.
    pub(super) printers: u64,
    /// As in [`SweepWork`].
    pub(crate) awaits_sleepers: bool,
    /// Set if the search takes likely addresses first.
    pub(super) order: Option<OrderTotals>,
}

impl DiscoverProgress {
    pub(super) fn new(addresses: u64) -> DiscoverProgress {
        DiscoverProgress { addresses, length: addresses, ..DiscoverProgress::default() }
    }

    /// Updates from the engine's progress. Addresses without a probe yet are expected to cost as much as the others.
    pub(super) fn set_sweep(&mut self, work: SweepWork) {
        self.step = if work.probed < self.addresses { SearchStep::FirstPass } else { SearchStep::SecondPass };
        self.handled = work.probed;
        self.awaits_sleepers = work.awaits_sleepers;

        let probed_packets = u128::from(work.packets_begun + work.packets_left);
        let length =
            probed_packets * u128::from(self.addresses.max(work.probed)) / u128::from(work.probed.max(1));
        self.position = work.packets_begun;
        self.length = u64::try_from(length).unwrap_or(u64::MAX);
    }

    /// How long the remaining SNMP packets take at `rate` a second. `None` without a rate limit, and after the SNMP
    /// passes.
    pub(crate) fn sending_time(&self, rate: u32) -> Option<Duration> {
        if self.step == SearchStep::WithoutSnmp {
            return None;
        }

        let packets_left = self.length.saturating_sub(self.position);
        let millis = packets_left.saturating_mul(1_000).checked_div(rate.into())?;
        Some(Duration::from_millis(millis))
    }

    /// Whether every address has had its first probe, and SNMP packets are left to send.
    pub(crate) fn has_only_retries(&self) -> bool {
        self.step == SearchStep::SecondPass && self.position < self.length
    }

    /// Sets how many addresses are finished in the step that queries by IPP and HTTP.
    pub(super) fn set_without_snmp(&mut self, done: u64) {
        self.step = SearchStep::WithoutSnmp;
        self.handled = done;
        self.position = done;
        self.length = self.addresses;
    }

    /// The sentences for a search that takes likely addresses first; `None` for another one, and after its SNMP passes.
    /// `left` is the time until the search ends.
    pub(crate) fn describe_ordered(&self, left: Duration) -> Option<String> {
        let order = self.order?;
        let seconds = left.as_secs_f64();

        let phase = match self.step {
            SearchStep::FirstPass if order.unsampled_ranges > 0 => {
                SearchPhase::Sampling { networks: order.unsampled_ranges.into() }
            }
            SearchStep::FirstPass => {
                // The first pass has one packet for each address.
                let unprobed = self.addresses.saturating_sub(self.handled);
                let packets_left = self.length.saturating_sub(self.position).max(unprobed).max(1);
                SearchPhase::FirstPass { seconds: seconds * unprobed as f64 / packets_left as f64 }
            }
            SearchStep::SecondPass => SearchPhase::SecondPass { seconds },
            SearchStep::WithoutSnmp => return None,
        };
        Some(describe_search(order.searched_live_ranges.into(), self.printers, phase))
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

        let printers = self.printers;
        let plural = if printers == 1 { "" } else { "s" };
        write!(f, "{printers} printer{plural} found; {step}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn discover_progress_extrapolates_the_total_work_from_the_probed_addresses() {
        let mut progress = DiscoverProgress { printers: 3, ..DiscoverProgress::new(1_000) };

        progress.set_sweep(SweepWork {
            probed: 250,
            packets_begun: 250,
            packets_left: 500,
            ..SweepWork::default()
        });
        assert_eq!((progress.position, progress.length), (250, 3_000));
        assert_eq!(
            [500, 0].map(|rate| progress.sending_time(rate)),
            [Some(Duration::from_millis(5_500)), None]
        );
        assert_eq!(progress.to_string(), "3 printers found; first pass: 250/1000 addresses");

        progress.set_sweep(SweepWork {
            probed: 1_000,
            packets_begun: 2_000,
            packets_left: 1_300,
            ..SweepWork::default()
        });
        assert_eq!((progress.position, progress.length), (2_000, 3_300));
        assert_eq!(progress.to_string(), "3 printers found; second pass: 2000/3300 packets");
    }

    #[test]
    fn progress_of_a_large_search_names_the_live_networks_and_the_hours_of_the_current_pass() {
        let sentence = |unsampled_ranges, probed: u64| {
            let order =
                Some(OrderTotals { unsampled_ranges, searched_live_ranges: 212, ..OrderTotals::default() });
            let mut progress = DiscoverProgress { printers: 640, order, ..DiscoverProgress::new(1 << 24) };
            progress.set_sweep(SweepWork {
                probed,
                packets_begun: probed,
                packets_left: 2 * probed,
                ..SweepWork::default()
            });
            let text = progress.describe_ordered(progress.sending_time(500).unwrap()).unwrap();
            text.strip_prefix("212 live networks searched, 640 printers. ").unwrap().to_owned()
        };

        assert_eq!(sentence(900, 100_000), "Sampling 900 more networks.");
        assert_eq!(sentence(0, 400_000), "Checking the remaining addresses: about 9 hours. Retries follow.");
        assert_eq!(sentence(0, 1 << 24), "Retrying the silent addresses: about 19 hours.");
    }
}
