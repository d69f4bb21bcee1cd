//! The review that groups silent printers into losses, each of which is one alert.
//!
//! Several printers open a loss in one of three ways:
//!
//! - Two probes, a scheduled read apart, show the same fault.
//! - They have missed most of one of their days, and nothing shows that they are switched off.
//! - They have missed three of their days.
//!
//! Further printers join it if their cause fits, and one fault can have silenced them all. A printer leaves it when it answers,
//! or when a probe rules the loss's cause out.

use std::collections::{BTreeMap, BTreeSet};

use quire_proto::id::Millis;
use quire_proto::store::{DiagnosedRange, LossExtent, LossList, LossMember, LossRow, RecordDiagnoses};

use super::cause::{self, Cause, CauseKind};
use super::habit::{self, HOUR_MS, SILENT_DAYS};
use super::loss::Loss;
use super::range;
use super::site::{SilentPrinter, SiteSilence};
use crate::discovery::networks;
use crate::store::alert_keys::{HIDDEN_SUFFIX, NETWORKS};
use crate::store::rows::DAY_MS;
use crate::store::silent_count;

/// Beyond this, printers get only their own alerts.
const MAX_LOSSES: usize = 100;
/// The changes in one command, about 200 KB. The next review continues.
const MAX_CHANGED_ROWS: usize = 2_000;
/// The ranges that a text names. Others are counted.
const MAX_NAMED_RANGES: usize = 5;
/// An ended loss is kept so that its alert can say how it ended.
const ENDED_RETENTION_MS: u64 = HOUR_MS;
/// Added to the read interval until every printer has had a read.
const READ_MARGIN_MS: u64 = 10_000;

/// The part of their day that printers miss before they are told without a cause. It is longer than any night.
const UNEXPLAINED_DAYS: f64 = 0.75;
/// Printers that are switched off on one evening differ by less than this.
const COHORT_SPREAD_DAYS: f64 = 0.25;
/// In a large site, a few printers stay off on any day. One in this many is more than that.
const SITE_SHARE: u64 = 20;
/// A loss is notified again once it has grown by this factor.
const GROWTH_FACTOR: u32 = 2;

/// The changes to commit, without the claim; `None` if there are none.
pub fn review(site: &SiteSilence<'_>) -> Option<RecordDiagnoses> {
    let mut review = Review::new(site);
    review.release_members();
    review.follow_causes();
    review.add_members();
    review.open_losses();
    review.update_losses();
    review.into_command()
}

struct Review<'a> {
    site: &'a SiteSilence<'a>,
    losses: Vec<Loss>,
    /// The highest id so far.
    last_id: u64,
    /// The loss of each of the site's silent printers; 0 for none.
    loss_of: Vec<u64>,
    /// The printers that have just left a loss because the path to them is open again.
    reached_again: BTreeSet<usize>,
}

impl<'a> Review<'a> {
    fn new(site: &'a SiteSilence<'a>) -> Review<'a> {
        let mut losses = Vec::from_iter(site.losses.losses.iter().cloned().map(Loss));
        losses.retain(|loss| {
            !loss.has_ended() || !Millis(loss.ended_at_ms).has_lasted(ENDED_RETENTION_MS, site.now)
        });

        let loss_of = site.printers.iter().map(|printer| printer.silence.loss).collect();
        Review { site, losses, last_id: site.losses.last_id, loss_of, reached_again: BTreeSet::new() }
    }

    fn members(&self, id: u64) -> Vec<&'a SilentPrinter> {
        let printers = self.site.printers.iter().zip(&self.loss_of);
        printers.filter(|(_, loss)| **loss == id).map(|(printer, _)| printer).collect()
    }

    /// The positions in the list of the losses that last.
    fn lasting(&self) -> Vec<usize> {
        (0..self.losses.len()).filter(|position| !self.losses[*position].has_ended()).collect()
    }

    /// The positions of the printers that no alert covers. It omits those in `reached_again`, whose count of days the commit resets.
    fn untold(&self) -> Vec<usize> {
        let free =
            (0..self.loss_of.len()).filter(|at| self.loss_of[*at] == 0 && !self.reached_again.contains(at));
        free.filter(|at| !self.site.printers[*at].is_old).collect()
    }

    fn printers_at(&self, positions: &[usize]) -> Vec<&'a SilentPrinter> {
        positions.iter().map(|at| &self.site.printers[*at]).collect()
    }

    fn release_members(&mut self) {
        for (at, printer) in self.site.printers.iter().enumerate() {
            let loss = self.losses.iter().find(|loss| loss.id == self.loss_of[at] && !loss.has_ended());
            if loss.is_none_or(|loss| loss.is_ruled_out(self.site, printer)) {
                let was_behind_fault = loss.is_some_and(|loss| !loss.kind().shows_open_path());
                self.reached_again
                    .extend((was_behind_fault && printer.kind().shows_open_path()).then_some(at));
                self.loss_of[at] = 0;
            }
        }
    }

    /// Gives each loss the fault that most of its printers show, as long as it is the same incident.
    fn follow_causes(&mut self) {
        for position in self.lasting() {
            let members = self.members(self.losses[position].id);
            self.losses[position].follow_cause(self.site, &members);
        }
    }

    fn add_members(&mut self) {
        for position in self.lasting() {
            self.add_members_to(position);
        }
    }

    fn add_members_to(&mut self, position: usize) {
        let ranges = BTreeSet::from_iter(self.members(self.losses[position].id).iter().map(|it| it.range));
        let slack_ms = self.site.onset_slack_ms();

        for at in self.untold() {
            let printer = &self.site.printers[at];
            let loss = &self.losses[position];
            if loss.is_hidden() != self.site.is_hidden(printer) {
                continue;
            }

            let onset = printer.onset();
            let is_together = *onset.start() <= loss.onset_to_ms + slack_ms
                && *onset.end() + slack_ms >= loss.onset_from_ms;
            let is_in_range = ranges.contains(&printer.range);
            if !loss.fits(self.site, printer, is_together, is_in_range) {
                continue;
            }

            self.loss_of[at] = loss.id;
            if is_together {
                self.losses[position].onset_to_ms = loss.onset_to_ms.max(printer.last_seen_ms);
            }
        }
    }

    fn open_losses(&mut self) {
        let kinds =
            BTreeSet::from_iter(self.printers_at(&self.untold()).into_iter().map(SilentPrinter::kind));

        for kind in kinds.into_iter().filter(|kind| *kind != CauseKind::Answers) {
            let mut alike = self.untold();
            alike.retain(|at| self.site.printers[*at].kind() == kind);

            let founders = self.proven(&alike, kind).or_else(|| self.overdue_together(&alike, kind));
            let Some(founders) = founders else { continue };
            for is_hidden in [false, true] {
                let part = founders
                    .iter()
                    .copied()
                    .filter(|at| self.site.is_hidden(&self.site.printers[*at]) == is_hidden);
                self.open_loss(&Vec::from_iter(part), is_hidden);
            }
        }
    }

    /// The printers with a proven fault, if they are several. One rejected login is enough, because it needs a person.
    fn proven(&self, alike: &[usize], kind: CauseKind) -> Option<Vec<usize>> {
        let proven =
            Vec::from_iter(alike.iter().copied().filter(|at| self.site.is_proven(&self.site.printers[*at])));
        let is_enough = self.site.is_several(&self.printers_at(&proven)) || kind == CauseKind::Login;
        (is_enough && !proven.is_empty()).then_some(proven)
    }

    /// Printers that have been overdue for long enough, and for about as long as each other.
    fn overdue_together(&self, alike: &[usize], kind: CauseKind) -> Option<Vec<usize>> {
        // The group comes two reads before its printers' own alerts would.
        let lead_ms = 2 * self.site.read_round_ms();
        let with_lead = |printer: &SilentPrinter| {
            let silent_ms = printer.silence.missed_at_ms - habit::counted_from_ms(&printer.silence);
            let own_days = (printer.overdue.expected_ms + lead_ms) as f64 / printer.overdue.day_ms as f64;
            own_days.min((silent_ms + lead_ms) as f64 / DAY_MS as f64)
        };

        let unexplained = || {
            self.cohort(
                alike,
                |printer| printer.unexplained_days,
                UNEXPLAINED_DAYS,
                |group| self.is_beyond_chance(group),
            )
        };
        (kind != CauseKind::Absent)
            .then(unexplained)
            .flatten()
            .or_else(|| self.cohort(alike, with_lead, SILENT_DAYS, |group| self.site.is_several(group)))
    }

    /// The first group that `is_enough` accepts. One of its printers has missed `min_days`, and is expected now. The others have
    /// missed nearly as much, or in another time zone up to a day more.
    fn cohort(
        &self,
        alike: &[usize],
        days: impl Fn(&SilentPrinter) -> f64,
        min_days: f64,
        is_enough: impl Fn(&[&SilentPrinter]) -> bool,
    ) -> Option<Vec<usize>> {
        let mut candidates = Vec::from_iter(alike.iter().map(|at| (days(&self.site.printers[*at]), *at)));
        candidates.retain(|(missed, at)| {
            *missed >= min_days - COHORT_SPREAD_DAYS && self.site.is_settled(&self.site.printers[*at])
        });

        let is_due =
            |(missed, at): &&(f64, usize)| *missed >= min_days && self.site.printers[*at].overdue.is_expected;
        let due = Vec::from_iter(candidates.iter().filter(is_due).map(|(missed, _)| *missed));

        candidates.sort_by(|one, other| one.0.total_cmp(&other.0));
        let mut tried = BTreeSet::new();
        due.into_iter().find_map(|due_days| {
            let first = candidates.partition_point(|(missed, _)| *missed < due_days - COHORT_SPREAD_DAYS);
            let end = candidates.partition_point(|(missed, _)| *missed <= due_days + 1.0);
            if !tried.insert((first, end)) {
                return None;
            }

            let mut group = Vec::from_iter(candidates[first..end].iter().map(|(_, at)| *at));
            group.sort_unstable();
            is_enough(&self.printers_at(&group)).then_some(group)
        })
    }

    /// Whether printers that are silent without a cause are more than a few whose users stayed at home.
    fn is_beyond_chance(&self, group: &[&SilentPrinter]) -> bool {
        let stopped_while_expected =
            |printer: &&SilentPrinter| printer.overdue.since_ms == Some(printer.silence.since_ms);
        let stopped = Vec::from_iter(group.iter().copied().filter(stopped_while_expected));

        let is_half_of_range = |(range, count): (usize, u32)| {
            let row = &self.site.ranges[range].row;
            silent_count::is_several(row, count) && 2 * count >= silent_count::expected_in(row)
        };
        self.site.is_several(&stopped)
            || SiteSilence::count_by_range(group).into_iter().any(is_half_of_range)
            || (self.site.is_several(group) && group.len() as u64 * SITE_SHARE >= self.site.expected)
    }

    fn open_loss(&mut self, founders: &[usize], is_hidden: bool) {
        if founders.is_empty() || self.lasting().len() >= MAX_LOSSES {
            return;
        }

        let printers = self.printers_at(founders);
        self.last_id += 1;
        let mut loss = Loss(LossRow {
            id: self.last_id,
            subject: if is_hidden { HIDDEN_SUFFIX.to_owned() } else { String::new() },
            onset_from_ms: printers.iter().map(|printer| *printer.onset().start()).min().unwrap_or(0),
            onset_to_ms: printers.iter().map(|printer| *printer.onset().end()).max().unwrap_or(0),
            ..LossRow::default()
        });
        loss.take_cause_of(&printers);

        founders.iter().for_each(|at| self.loss_of[*at] = loss.id);
        self.losses.push(loss);
        self.add_members_to(self.losses.len() - 1);
        self.name_new_loss();
    }

    /// Completes the subject of the last loss, now that its networks are known.
    fn name_new_loss(&mut self) {
        let Some(mut loss) = self.losses.pop() else { return };
        let members = self.members(loss.id);
        let extent = self.extent_of(&members);

        let network = match (&extent.network_names[..], members.first()) {
            ([name], Some(printer)) => format!("{}:{name}", self.site.ranges[printer.range].row.zone),
            _ => "*".to_owned(),
        };
        let plain = format!("{NETWORKS}{network}/{}", cause::word(loss.cause()));
        let numbered = format!("{plain}/{}{}", loss.id, loss.subject);
        let plain = plain + &loss.subject;

        let is_taken = self.losses.iter().any(|other| other.subject == plain);
        loss.subject = if is_taken { numbered } else { plain };
        loss.notified = extent.printers;
        self.losses.push(loss);
    }

    fn update_losses(&mut self) {
        let now = self.site.now;
        for position in self.lasting() {
            let members = self.members(self.losses[position].id);
            let extent = self.extent_of(&members);
            let count = extent.printers;

            let loss = &mut self.losses[position];
            if loss.extent.as_ref().is_none_or(|before| before.printers != count) {
                loss.changed_at_ms = now.0;
            }
            if loss.peak.as_ref().is_none_or(|peak| peak.printers <= count) {
                loss.peak = Some(extent.clone());
            }
            loss.extent = Some(extent);

            let is_settled =
                Millis(loss.changed_at_ms).has_lasted(self.site.read_round_ms() + READ_MARGIN_MS, now);
            if is_settled
                && count >= (loss.notified * GROWTH_FACTOR).max(loss.notified + silent_count::SEVERAL)
            {
                loss.notified = count;
            }

            if members.is_empty() || (is_settled && is_over(self.site, loss, &members)) {
                loss.ended_at_ms = now.0;
                let id = loss.id;
                self.loss_of.iter_mut().filter(|loss| **loss == id).for_each(|loss| *loss = 0);
            }
        }
    }

    fn extent_of(&self, members: &[&SilentPrinter]) -> LossExtent {
        let discovery = &self.site.settings.discovery;
        let ranges = SiteSilence::count_by_range(members).into_keys();
        let rows = Vec::from_iter(ranges.map(|range| self.site.ranges[range].row.clone()));
        let networks = networks::searched(&rows, discovery, &discovery.hide);
        let prefixes = networks.iter().flat_map(|network| &network.units).map(|row| row.prefix.clone());

        let mut extent = LossExtent {
            printers: members.len() as u32,
            ranges: rows.len() as u32,
            networks: networks.len() as u32,
            prefixes: prefixes.take(MAX_NAMED_RANGES).collect(),
            network_names: networks
                .iter()
                .take(MAX_NAMED_RANGES)
                .map(|network| network.name.clone())
                .collect(),
            ..LossExtent::default()
        };
        if let ([network], Some(printer)) = (&networks[..], members.first()) {
            extent.label = network.label();
            extent.name =
                discovery.labels.at(network.zone, printer.ip).map(|it| it.name.clone()).unwrap_or_default();
        }
        extent
    }

    fn into_command(self) -> Option<RecordDiagnoses> {
        let site = self.site;
        let moved = site
            .printers
            .iter()
            .enumerate()
            .filter(|(at, printer)| printer.silence.loss != self.loss_of[*at]);
        let members = moved.take(MAX_CHANGED_ROWS).map(|(at, printer)| LossMember {
            device: printer.id.clone(),
            since_ms: printer.silence.since_ms,
            loss: self.loss_of[at],
            is_path_open: self.reached_again.contains(&at),
        });

        let losses = BTreeMap::from_iter(self.losses.iter().map(|loss| (loss.id, &loss.0)));
        let ranges = site.ranges.iter().filter_map(|range| {
            let of_printers = self.loss_of[range.printers.clone()].iter().map(|id| losses.get(id).copied());
            let diagnosis =
                range::summarize(range, &site.printers[range.printers.clone()], &Vec::from_iter(of_printers));
            (diagnosis != range.row.diagnosis)
                .then(|| DiagnosedRange { unit: range.row.unit.clone(), diagnosis })
        });

        let list = LossList {
            losses: self.losses.iter().map(|loss| loss.0.clone()).collect(),
            last_id: self.last_id,
            upgraded_at_ms: site.losses.upgraded_at_ms,
        };
        let command = RecordDiagnoses {
            members: members.collect(),
            ranges: ranges.take(MAX_CHANGED_ROWS).collect(),
            losses: (list != site.losses).then_some(list),
            ..RecordDiagnoses::default()
        };
        (command != RecordDiagnoses::default()).then_some(command)
    }
}

/// Whether what is left of a loss that has shrunk is no loss. Its printers then get their own alerts in time.
fn is_over(site: &SiteSilence<'_>, loss: &LossRow, members: &[&SilentPrinter]) -> bool {
    let peak = loss.peak.as_ref().map_or(0, |peak| peak.printers);
    if members.len() as u32 >= peak {
        return false;
    }

    // Once the fault is mended, printers that are off by habit must not keep its alert open.
    let is_missed =
        |printer: &&SilentPrinter| loss.recovered == 0 || printer.shows_fault || printer.is_overdue();
    let missed = Vec::from_iter(members.iter().copied().filter(is_missed));
    if loss.cause() == Cause::LoginRejected { missed.is_empty() } else { !site.is_several(&missed) }
}
