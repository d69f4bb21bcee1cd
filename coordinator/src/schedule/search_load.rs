//! The precedence between a node's searches.
//!
//! The node describes its work in a [`SearchLoad`]. Its share of the packet rate, the order of its searches and the alert
//! `search slowed` follow from that.

/// The background surveys that run at a time, if the node has no other search. One runs in any case.
const MAX_BACKGROUND_SURVEYS: usize = 4;

/// The searches of one node at one moment, and the other work that needs its packet rate.
#[derive(Clone, Copy, Debug, Default)]
pub struct SearchLoad {
    /// The running sweeps of ranges.
    pub sweeps: usize,
    /// Those that no operator has requested by name.
    pub routine_sweeps: usize,
    /// The running surveys of ranges, without those in the background.
    pub foreground_surveys: usize,
    /// A sweep of a block is open, or a survey that is not in the background.
    pub has_block_search: bool,
    /// Steps of any kind run in blocks.
    pub has_block_steps: bool,
    /// Other ranges wait for a sample of gateways, or for the ranges that it has found live.
    pub has_gateway_sample: bool,
    /// Second passes wait for the first passes of other nodes.
    pub waits_for_peers: bool,
    /// The node searches through a branch's line.
    pub is_in_branch: bool,
    /// The probes that measure the paths to known printers are overdue.
    pub has_probe_backlog: bool,
}

impl SearchLoad {
    /// Whether the node could use the whole rate. In a branch, the line limits its searches.
    pub fn wants_whole_rate(&self) -> bool {
        let is_searching = self.has_foreground_search() || self.has_gateway_sample;
        (is_searching && !self.is_in_branch) || self.has_probe_backlog
    }

    /// Whether a search runs whose delay may open `search slowed`. The search for lost printers and background surveys of ranges
    /// do not count: they wait whenever a range is switched off for the night, and a real fault has the alert `printers lost`.
    pub fn has_expected_search(&self) -> bool {
        self.sweeps > 0 || self.has_block_steps || self.foreground_surveys > 0
    }

    /// The background surveys of ranges that may run at a time.
    pub fn background_survey_limit(&self) -> usize {
        if self.has_foreground_search() { 1 } else { MAX_BACKGROUND_SURVEYS }
    }

    /// Whether a new sweep makes both passes in one run. The engine sends all first probes before any second pass, and
    /// those of a large network take hours. `is_urgent` means that an operator has named the range.
    pub fn rushes_sweep(&self, is_urgent: bool, is_in_small_network: bool) -> bool {
        let has_routine_search = self.has_block_search || self.routine_sweeps > 0 || self.waits_for_peers;
        (is_in_small_network && self.has_block_search) || (is_urgent && has_routine_search)
    }

    /// Whether a new sweep's duration says what its range costs. Behind the probes of blocks, it does not.
    pub fn measures_sweep_cost(&self) -> bool {
        !self.has_block_search
    }

    fn has_foreground_search(&self) -> bool {
        self.sweeps > 0 || self.has_block_search || self.foreground_surveys > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The conditions that hold for a load.
    fn conditions(load: SearchLoad) -> String {
        let all = [
            ("rate", load.wants_whole_rate()),
            ("alert", load.has_expected_search()),
            ("one-survey", load.background_survey_limit() == 1),
            ("rush-urgent", load.rushes_sweep(true, false)),
            ("rush-small", load.rushes_sweep(false, true)),
            ("rush-any", load.rushes_sweep(false, false)),
            ("no-cost", !load.measures_sweep_cost()),
        ];
        Vec::from_iter(all.into_iter().filter(|(_, holds)| *holds).map(|(name, _)| name)).join(" ")
    }

    #[test]
    fn each_kind_of_work_meets_its_own_conditions() {
        let idle = SearchLoad::default();
        let table = [
            (idle, ""),
            (SearchLoad { sweeps: 1, ..idle }, "rate alert one-survey"),
            (SearchLoad { sweeps: 1, routine_sweeps: 1, ..idle }, "rate alert one-survey rush-urgent"),
            (SearchLoad { sweeps: 1, is_in_branch: true, ..idle }, "alert one-survey"),
            (SearchLoad { foreground_surveys: 1, ..idle }, "rate alert one-survey"),
            (SearchLoad { has_block_search: true, ..idle }, "rate one-survey rush-urgent rush-small no-cost"),
            (SearchLoad { has_block_steps: true, ..idle }, "alert"),
            (SearchLoad { has_gateway_sample: true, ..idle }, "rate"),
            (SearchLoad { waits_for_peers: true, ..idle }, "rush-urgent"),
            (SearchLoad { has_probe_backlog: true, is_in_branch: true, ..idle }, "rate"),
        ];

        for (load, expected) in table {
            assert_eq!(conditions(load), expected, "{load:?}");
        }
    }
}
