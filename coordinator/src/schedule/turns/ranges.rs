//! The survey that a node owes a range with a row: the first of the rules in [`UnitTurns::range_survey`] that applies.

use std::collections::BTreeSet;

use quire_proto::id::{Millis, fnv1a};
use quire_proto::store::{PrinterGroup, SweepMark};

use super::{DueSurvey, SEARCH_VALID_MS, SearchReason, SurveyDepth, SurveySettings, UnitTurns};
use crate::discovery::router_reports;
use crate::network::printer_reach::{RangeReach, result_of};
use crate::store::unit_view::RangeLog;
use crate::store::{rows, search_log};

/// A network with at most so many host bits is so small that every node searches it at once if it seems to have no printer.
const MAX_TINY_NETWORK_BITS: u8 = 10;

/// The other first searches are spread from the third hour to the twentieth.
const FIRST_SEARCH_DELAY_MS: u64 = 3 * 3_600_000;
const FIRST_SEARCH_SPREAD_MS: u64 = 17 * 3_600_000;

/// One node, in a range with a sweep.
struct RangeRules<'a> {
    turns: UnitTurns<'a>,
    log: RangeLog<'a>,
    me: u64,
    sweep: &'a SweepMark,
    /// When this node last probed all addresses; 0: never.
    searched_at_ms: u64,
}

impl UnitTurns<'_> {
    /// The survey that node `me` owes a range.
    pub fn range_survey(&self, me: u64, settings: SurveySettings) -> Option<DueSurvey> {
        self.node(me)?;
        let log = self.unit.as_range()?;

        // n1 and n2 have both sampled the range, and n1 was first. A printer that has answered n2 may ignore n1.
        let answered = search_log::entry(self.unit.row, me).answered;
        if !answered.is_empty() {
            // Further answers make another survey.
            let round_ms = fnv1a(answered);
            return Some(DueSurvey {
                reason: SearchReason::Answered,
                depth: SurveyDepth::Answers,
                round_ms,
                not_before: None,
            });
        }

        let sweep = search_log::current_sweep(self.unit.row)?;
        let rules = RangeRules { turns: *self, log, me, sweep, searched_at_ms: self.searched_at_ms(me) };
        if search_log::of(self.unit.row).nodes.is_empty() || (!sweep.finished && self.sweeper() == me) {
            return None;
        }

        rules
            .repeat()
            .or_else(|| rules.unconfirmed())
            .or_else(|| rules.nodes_differ())
            .or_else(|| rules.better_owner())
            .or_else(|| rules.turn(settings))
            .or_else(|| rules.no_printers_at_once())
            .or_else(|| rules.sample())
            .or_else(|| {
                rules
                    .first_search()
                    .into_iter()
                    .chain(self.between_sweeps(me, settings))
                    .min_by_key(|due| due.not_before)
            })
    }

    /// The nodes that send to a range now or soon. They share the limit of its link.
    pub fn senders(&self, settings: SurveySettings) -> BTreeSet<u64> {
        let surveys_now = |node: &u64| {
            let due = self.range_survey(*node, settings);
            due.is_some_and(|due| due.not_before.is_none())
        };
        let is_swept = search_log::current_sweep(self.unit.row).is_some_and(|sweep| sweep.finished);

        let surveyors = self.nodes.iter().map(|node| node.id).filter(surveys_now);
        surveyors.chain((!is_swept).then(|| self.sweeper())).collect()
    }
}

impl RangeRules<'_> {
    fn due(&self, reason: SearchReason, depth: SurveyDepth) -> DueSurvey {
        DueSurvey { reason, depth, round_ms: self.sweep.started_at_ms, not_before: None }
    }

    fn search(&self, reason: SearchReason) -> DueSurvey {
        self.due(reason, SurveyDepth::Search)
    }

    fn has_searched_in_sweep(&self, node: u64) -> bool {
        self.turns.searched_at_ms(node) >= self.sweep.started_at_ms
    }

    /// Whether this node has waited longest of those that have not searched the range in this sweep.
    fn is_next(&self) -> bool {
        let ids = self.turns.nodes.iter().map(|node| node.id);
        self.turns.longest_waiting(ids.filter(|node| !self.has_searched_in_sweep(*node))) == Some(self.me)
    }

    fn has_printers(&self) -> bool {
        rows::active_devices_in(self.turns.unit.row) > 0
    }

    /// Whether the sweep has had its first pass, and found life. In a large network, its second pass may be far off.
    fn awaits_second_pass(&self) -> bool {
        let has_first_pass = self.sweep.passes.is_some_and(|passes| passes.first_done && passes.populated);
        has_first_pass && !self.sweep.finished && self.turns.unit.is_in_large_network()
    }

    /// The rules of `blind`. They do not wait for the sweep's end, because a blind node's search may be stalled.
    fn repeat(&self) -> Option<DueSurvey> {
        (self.turns.repeating_node() == Some(self.me)).then(|| self.search(SearchReason::UnreliableSilence))
    }

    /// A new firewall rule has stopped n1 in the middle of the range. n2 tries its own path, while n1 keeps retrying.
    fn unconfirmed(&self) -> Option<DueSurvey> {
        let unit = self.turns.unit;
        if self.sweep.finished || !router_reports::is_unconfirmed_at(unit.row, unit.prefix.addr()) {
            return None;
        }

        let searches = self.turns.nodes.iter().filter(|node| self.has_searched_in_sweep(node.id)).count();
        (searches <= 1 && self.is_next()).then(|| self.search(SearchReason::UnreliableSilence))
    }

    /// A known printer answers n1, and not n2. So an unknown one may answer only n2.
    fn nodes_differ(&self) -> Option<DueSurvey> {
        let groups = &self.turns.unit.row.printers;
        let is_silent_for = |group: &PrinterGroup, node: u64| {
            result_of(&group.nodes, node).is_some_and(|result| !result.answers)
        };
        if !groups.iter().flat_map(|group| &group.nodes).any(|result| !result.answers) {
            return None;
        }

        // Where printers have access lists, every node searches in every sweep. A printer that ignores only a few nodes may
        // have been off when they probed it, so only those search, and seldom. If they searched at each request, they would
        // use up the turns of the other nodes. A node that gets no answer at all is probably behind a firewall, and only samples.
        let hearing = RangeReach::of(groups).hearing;
        let mut own_results = groups.iter().filter_map(|group| result_of(&group.nodes, self.me));
        let gets_answers = own_results.any(|result| result.answers || result.other_device);
        let has_access_list = |group: &PrinterGroup| {
            2 * hearing.iter().filter(|node| is_silent_for(group, **node)).count() >= hearing.len().max(1)
        };
        let since_ms = if groups.iter().any(has_access_list) {
            self.sweep.started_at_ms
        } else if gets_answers && groups.iter().any(|group| is_silent_for(group, self.me)) {
            self.sweep.started_at_ms.saturating_sub(SEARCH_VALID_MS).max(1)
        } else {
            return None;
        };

        if self.searched_at_ms >= since_ms {
            return None;
        }
        if self.sweep.finished {
            return Some(self.search(SearchReason::NodesDiffer));
        }
        let has_sampled =
            search_log::entry(self.turns.unit.row, self.me).round_ms == self.sweep.started_at_ms;
        (self.awaits_second_pass() && !has_sampled)
            .then(|| self.due(SearchReason::NodesDiffer, SurveyDepth::Sample))
    }

    /// n4 has joined on the range's own link. No firewall is between it and the printers.
    fn better_owner(&self) -> Option<DueSurvey> {
        let is_due =
            self.sweep.finished && self.me == self.turns.unit.row.node && self.turns.has_better_owner();
        is_due.then(|| self.search(SearchReason::BetterPlaced))
    }

    /// The owner makes all sweeps of a live range. After each later one, a node that owes it probes what was silent, and two
    /// do if a person has named the range.
    fn turn(&self, settings: SurveySettings) -> Option<DueSurvey> {
        if !self.sweep.finished || !self.log.has_turns_due() || !self.turns.stays_with_owner() {
            return None;
        }

        let row = self.turns.unit.row;
        let is_probed_in_turn = settings.between_sweeps && search_log::is_live(row);
        let probers = if is_probed_in_turn { self.turns.probers() } else { Vec::new() };
        let pause_ms = if is_probed_in_turn {
            SEARCH_VALID_MS
        } else {
            settings.silent_every_ms.filter(|_| self.turns.unit.is_in_large_network()).unwrap_or(0)
        };

        // Every node owes one search after a request. Its later turns are the probes between sweeps, if it takes part in those.
        let owes_search = |node: &u64| {
            let searched_at_ms = self.turns.searched_at_ms(*node);
            let is_due = !probers.contains(node) && searched_at_ms + pause_ms <= self.sweep.started_at_ms;
            !self.has_searched_in_sweep(*node) && (searched_at_ms < row.asked_at_ms.max(1) || is_due)
        };
        let next =
            self.turns.longest_waiting(self.turns.nodes.iter().map(|node| node.id).filter(owes_search));

        let reason = if self.log.is_named_alone() { SearchReason::Requested } else { SearchReason::Turn };
        (next == Some(self.me)).then(|| self.search(reason))
    }

    /// Whether this node has yet to search a range of a network without any printer. Somebody has typed that network for its
    /// printers, so it may be closed to the nodes that have.
    fn owes_empty_network(&self) -> bool {
        let is_empty = !self.turns.evidence.has_printers
            && !self.has_printers()
            && !self.turns.unit.is_in_large_network();
        is_empty && self.sweep.finished && self.searched_at_ms == 0
    }

    /// That is cheap in a tiny network. And a node that has joined since the sweep began was probably added for this network.
    fn no_printers_at_once(&self) -> Option<DueSurvey> {
        let is_tiny = self.turns.unit.network_host_bits() <= MAX_TINY_NETWORK_BITS;

        // A node's id is the log index of its join.
        let newest_node = search_log::of(self.turns.unit.row).newest_node;
        let has_joined_since = newest_node > 0 && self.me > newest_node;
        (self.owes_empty_network() && (is_tiny || has_joined_since))
            .then(|| self.search(SearchReason::NoPrinters))
    }

    /// The range has no printer for n1. Four packets to its gateways show whether it is live for n2.
    fn sample(&self) -> Option<DueSurvey> {
        let row = self.turns.unit.row;
        let has_sampled = search_log::entry(row, self.me).round_ms > 0;
        if self.has_printers() {
            // If the gateway answers a node that the printers ignore, they have access lists, and no firewall is in the way.
            let is_ignored = RangeReach::of(&row.printers).silent.contains(&self.me);
            let is_due = is_ignored && self.sweep.finished && !has_sampled;
            return is_due.then(|| self.due(SearchReason::Sample, SurveyDepth::Gateways));
        }

        // Without a difference, the likely ranges of a large network come first.
        let is_early = self.turns.evidence.area.has_difference() && !self.turns.is_blind(self.me);
        if !(self.sweep.finished || (self.awaits_second_pass() && is_early)) {
            return None;
        }

        let is_due = !has_sampled
            || (!self.turns.stays_with_owner()
                && self.turns.samples_again(self.me, self.sweep.started_at_ms));
        is_due.then(|| self.due(SearchReason::Sample, SurveyDepth::Sample))
    }

    /// All known printers answer every node, but one beside them admits only n3. Nothing shows that, so every node searches a
    /// range within a day after it has got a printer. The same goes for a larger network without any.
    fn first_search(&self) -> Option<DueSurvey> {
        let row = self.turns.unit.row;
        let grown_at_ms = self.log.grown_at_ms().unwrap_or(0);
        // If the range moved during this node's sweep, it has not sent all probes itself.
        let was_continued = !search_log::entry(row, self.me).continued_by.is_empty();
        let has_searched = self.searched_at_ms >= grown_at_ms.max(1) + u64::from(was_continued);

        let reason = if self.has_printers() && self.sweep.finished && !has_searched {
            SearchReason::BesidePrinters
        } else if self.owes_empty_network() {
            SearchReason::NoPrinters
        } else {
            return None;
        };

        let since_ms = grown_at_ms.max(rows::planned_at_ms(row)).min(self.sweep.started_at_ms);
        let offset_ms = fnv1a(self.turns.weight(self.me).to_le_bytes()) % FIRST_SEARCH_SPREAD_MS;
        Some(DueSurvey {
            not_before: Some(Millis(since_ms + FIRST_SEARCH_DELAY_MS + offset_ms)),
            ..self.search(reason)
        })
    }
}
