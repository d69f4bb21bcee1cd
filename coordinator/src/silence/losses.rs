//! The review that groups silent printers into losses, each of which is one alert.
//!
//! Several printers open a loss in one of three ways:
//!
//! - Two probes, a scheduled read apart, show the same fault.
//! - They have missed most of one of their days, and nothing shows that they are switched off.
//! - They have missed three of their days.
//!
//! Further printers join it if they show its cause, and one fault can have silenced them all. A printer leaves it when it
//! answers, or when a probe rules the loss's cause out.

use std::collections::{BTreeMap, BTreeSet};

use quire_proto::id::Millis;
use quire_proto::store::{DiagnosedRange, LossExtent, LossList, LossMember, LossRow, RecordDiagnoses};

use super::cause::{self, Cause, CauseKind};
use super::chance;
use super::habit::{self, HOUR_MS, SILENT_DAYS};
use super::loss::{Loss, UNEXPLAINED_DAYS};
use super::range;
use super::site::{SilentPrinter, SiteSilence};
use crate::discovery::networks;
use crate::store::alert_keys::{HIDDEN_SUFFIX, NETWORKS};
use crate::store::rows::DAY_MS;
use crate::store::silent_count;
use crate::version::VERSION_18;

/// Beyond this, printers get only their own alerts.
const MAX_LOSSES: usize = 100;
/// The changes in one command, about 200 KB. The next review continues.
pub const MAX_CHANGED_ROWS: usize = 2_000;
/// The ranges that a text names. Others are counted.
const MAX_NAMED_RANGES: usize = 5;
/// An ended loss is kept so that its alert can say how it ended.
const ENDED_RETENTION_MS: u64 = HOUR_MS;
/// Added to the read interval until every printer has had a read.
const READ_MARGIN_MS: u64 = 10_000;

/// Printers that are switched off on one evening differ by less than this.
const COHORT_SPREAD_DAYS: f64 = 0.25;
/// Cohorts are tried this far apart, so a printer is in at most twenty of them.
const COHORT_STEP_DAYS: f64 = 1.0 / 16.0;
/// A loss is notified again once it has grown by this factor.
const GROWTH_FACTOR: u32 = 2;

/// The changes to commit, without the claim; `None` if there are none.
pub fn review(site: &SiteSilence<'_>) -> Option<RecordDiagnoses> {
    let mut review = Review::new(site);
    review.follow_causes();
    review.release_members();
    review.add_members();
    review.open_losses();
    review.update_losses();
    review.into_command()
}

/// The days that the printers of a cohort have missed.
#[derive(Clone, Copy)]
struct CohortDays {
    /// By one of them.
    min: f64,
    /// The others may have missed so much less.
    spread: f64,
}

struct Review<'a> {
    site: &'a SiteSilence<'a>,
    losses: Vec<Loss>,
    /// The highest id so far.
    last_id: u64,
    /// The loss of each of the site's silent printers; 0 for none.
    loss_of: Vec<u64>,
    /// The printers that have just left a loss, whose cause had hidden their habit.
    ruled_out: BTreeSet<usize>,
}

impl<'a> Review<'a> {
    fn new(site: &'a SiteSilence<'a>) -> Review<'a> {
        let mut losses = Vec::from_iter(site.losses.losses.iter().cloned().map(Loss));
        losses.retain(|loss| {
            !loss.has_ended() || !Millis(loss.ended_at_ms).has_lasted(ENDED_RETENTION_MS, site.now)
        });

        let lasting = BTreeSet::from_iter(losses.iter().filter(|loss| !loss.has_ended()).map(|loss| loss.id));
        let loss_of =
            site.printers.iter().map(|printer| lasting.get(&printer.silence.loss).copied().unwrap_or(0));
        Review {
            site,
            losses,
            last_id: site.losses.last_id,
            loss_of: loss_of.collect(),
            ruled_out: BTreeSet::new(),
        }
    }

    /// The position of each loss that lasts, and its members.
    fn lasting(&self) -> Vec<(usize, Vec<&'a SilentPrinter>)> {
        let mut by_id: BTreeMap<u64, Vec<&SilentPrinter>> = BTreeMap::new();
        for (printer, id) in self.site.printers.iter().zip(&self.loss_of).filter(|(_, id)| **id > 0) {
            by_id.entry(*id).or_default().push(printer);
        }

        let lasting = self.losses.iter().enumerate().filter(|(_, loss)| !loss.has_ended());
        lasting.map(|(position, loss)| (position, by_id.remove(&loss.id).unwrap_or_default())).collect()
    }

    /// The printers that no alert covers. It omits those in `ruled_out`, whose count of days the commit resets.
    fn untold(&self) -> Vec<&'a SilentPrinter> {
        let is_untold = |printer: &&SilentPrinter| {
            self.loss_of[printer.position] == 0
                && !printer.is_old
                && !self.ruled_out.contains(&printer.position)
        };
        self.site.printers.iter().filter(is_untold).collect()
    }

    fn follow_causes(&mut self) {
        for (position, members) in self.lasting() {
            self.losses[position].follow_cause(self.site, &members);
        }
    }

    fn release_members(&mut self) {
        for (position, members) in self.lasting() {
            for printer in
                members.into_iter().filter(|printer| self.losses[position].is_ruled_out(self.site, printer))
            {
                self.loss_of[printer.position] = 0;
                self.ruled_out
                    .extend(self.losses[position].was_shown_by(printer).then_some(printer.position));
            }
        }
    }

    fn add_members(&mut self) {
        let untold = self.untold();
        for (position, members) in self.lasting() {
            self.add_members_to(position, &members, &untold);
        }
    }

    fn add_members_to(&mut self, position: usize, members: &[&SilentPrinter], candidates: &[&SilentPrinter]) {
        let ranges = BTreeSet::from_iter(members.iter().map(|printer| printer.range));
        let loss = &mut self.losses[position];

        for printer in candidates {
            if self.loss_of[printer.position] == 0
                && loss.fits(self.site, printer, ranges.contains(&printer.range))
            {
                self.loss_of[printer.position] = loss.id;
                if loss.is_together(self.site, printer) {
                    loss.onset_to_ms = loss.onset_to_ms.max(printer.last_seen_ms);
                }
            }
        }
    }

    fn open_losses(&mut self) {
        let mut by_kind: BTreeMap<CauseKind, Vec<&SilentPrinter>> = BTreeMap::new();
        for printer in self.untold().into_iter().filter(|printer| printer.kind() != CauseKind::Answers) {
            by_kind.entry(printer.kind()).or_default().push(printer);
        }

        for (kind, mut alike) in by_kind {
            alike.retain(|printer| self.loss_of[printer.position] == 0);
            let Some(founders) = self.proven(&alike, kind).or_else(|| self.overdue_together(&alike, kind))
            else {
                continue;
            };

            let (hidden, shown): (Vec<_>, Vec<_>) =
                founders.into_iter().partition(|printer| self.site.is_hidden(printer));
            self.open_loss(&shown);
            self.open_loss(&hidden);
        }
    }

    /// The printers with a proven fault, if they are several. One rejected login is enough, because it needs a person.
    fn proven(&self, alike: &[&'a SilentPrinter], kind: CauseKind) -> Option<Vec<&'a SilentPrinter>> {
        let proven = Vec::from_iter(alike.iter().copied().filter(|printer| self.site.is_proven(printer)));
        let is_enough = self.site.is_several(&proven) || (kind == CauseKind::Login && !proven.is_empty());
        is_enough.then_some(proven)
    }

    /// Printers that have been overdue for long enough, and for about as long as each other.
    fn overdue_together(
        &self,
        alike: &[&'a SilentPrinter],
        kind: CauseKind,
    ) -> Option<Vec<&'a SilentPrinter>> {
        // The group comes two reads before its printers' own alerts would.
        let lead_ms = 2 * self.site.read_round_ms();
        let with_lead = |printer: &SilentPrinter| {
            let silent_ms = printer.silence.missed_at_ms - habit::counted_from_ms(&printer.silence);
            let own_days = (printer.overdue.expected_ms + lead_ms) as f64 / printer.overdue.day_ms as f64;
            let elapsed_days = (silent_ms + lead_ms) as f64 / DAY_MS as f64;

            // In a closure, printers with different habits miss their third day at different times. They are still one group.
            let least_days = if printer.is_overdue() { SILENT_DAYS - COHORT_SPREAD_DAYS / 2.0 } else { 0.0 };
            own_days.max(least_days).min(elapsed_days)
        };

        let if_several =
            |group: Vec<&'a SilentPrinter>| if self.site.is_several(&group) { group } else { Vec::new() };
        let unexplained_days = |printer: &SilentPrinter| printer.unexplained_days;
        let most_of_a_day = CohortDays { min: UNEXPLAINED_DAYS, spread: COHORT_SPREAD_DAYS };
        let unexplained = match kind {
            CauseKind::Absent => None,
            CauseKind::ReaderOffline => self.cohort(alike, unexplained_days, most_of_a_day, if_several),
            _ => self.cohort(alike, unexplained_days, most_of_a_day, |group| self.unexplained(group)),
        };

        // A silence grows only with a read. With rare ones, each printer would reach its third day alone.
        let read_days = self.site.settings.metering.every_ms.saturating_sub(HOUR_MS) as f64 / DAY_MS as f64;
        let three_days = CohortDays { min: SILENT_DAYS, spread: COHORT_SPREAD_DAYS + read_days };
        unexplained.or_else(|| self.cohort(alike, with_lead, three_days, if_several))
    }

    /// The printers of a cohort that neither chance nor their first night explains. A night is nearly as long as the silence
    /// that opens a loss, so one printer that was switched off at noon must not take all others along.
    fn unexplained(&self, group: Vec<&'a SilentPrinter>) -> Vec<&'a SilentPrinter> {
        let beyond_chance = |min_days: f64| {
            let counts =
                |printer: &&SilentPrinter| printer.has_known_nights || printer.unexplained_days >= min_days;
            chance::beyond_chance(self.site, group.iter().copied().filter(counts).collect())
        };

        if beyond_chance(UNEXPLAINED_DAYS).is_empty() {
            return Vec::new();
        }
        beyond_chance(UNEXPLAINED_DAYS - self.site.onset_slack_ms() as f64 / DAY_MS as f64)
    }

    /// What `select` leaves of the first group of which it leaves anything. One printer of a group has missed the least days, and
    /// is expected now. The others have missed nearly as much, or in another time zone up to a day more.
    fn cohort(
        &self,
        alike: &[&'a SilentPrinter],
        days: impl Fn(&SilentPrinter) -> f64,
        CohortDays { min, spread }: CohortDays,
        select: impl Fn(Vec<&'a SilentPrinter>) -> Vec<&'a SilentPrinter>,
    ) -> Option<Vec<&'a SilentPrinter>> {
        let mut candidates = Vec::from_iter(alike.iter().map(|printer| (days(printer), *printer)));
        candidates.retain(|(missed, printer)| *missed >= min - spread && self.site.is_settled(printer));
        candidates.sort_by(|one, other| one.0.total_cmp(&other.0));

        let mut next_days = min;
        for &(due_days, printer) in &candidates {
            if due_days < next_days || !printer.overdue.is_expected {
                continue;
            }
            next_days = due_days + COHORT_STEP_DAYS;

            let first = candidates.partition_point(|(missed, _)| *missed < due_days - spread);
            let end = candidates.partition_point(|(missed, _)| *missed <= due_days + 1.0);
            let selected = select(candidates[first..end].iter().map(|(_, printer)| *printer).collect());
            if !selected.is_empty() {
                return Some(selected);
            }
        }
        None
    }

    /// Adds the printers to the loss that began with them, or else opens one.
    fn open_loss(&mut self, founders: &[&'a SilentPrinter]) {
        let Some(&first) = founders.first() else { return };
        let is_same = |loss: &&Loss| {
            let together = founders.iter().filter(|printer| loss.covers(self.site, printer));
            !loss.has_ended() && loss.kind() == first.kind() && together.count() * 2 > founders.len()
        };
        if let Some(id) = self.losses.iter().find(is_same).map(|loss| loss.id) {
            return founders.iter().for_each(|printer| self.loss_of[printer.position] = id);
        }
        if self.losses.iter().filter(|loss| !loss.has_ended()).count() >= MAX_LOSSES {
            return;
        }

        // Unless most show a fault, all that have fallen silent by now look like one holiday.
        let proven = Vec::from_iter(founders.iter().filter(|printer| self.site.is_proven(printer)));
        let latest_onset_ms = proven.iter().map(|printer| *printer.onset().end()).max();
        let proven_until_ms = latest_onset_ms.filter(|_| proven.len() * 2 >= founders.len());

        self.last_id += 1;
        let mut loss = Loss(LossRow {
            id: self.last_id,
            subject: if self.site.is_hidden(first) { HIDDEN_SUFFIX.to_owned() } else { String::new() },
            onset_from_ms: founders.iter().map(|printer| *printer.onset().start()).min().unwrap_or(0),
            onset_to_ms: proven_until_ms.unwrap_or(self.site.now.0),
            extent: Some(LossExtent { printers: founders.len() as u32, ..LossExtent::default() }),
            changed_at_ms: self.site.now.0,
            ..LossRow::default()
        });
        loss.take_cause_of(founders);

        founders.iter().for_each(|printer| self.loss_of[printer.position] = loss.id);
        self.losses.push(loss);
        self.add_members_to(self.losses.len() - 1, founders, &self.untold());
        self.name_new_loss();
    }

    /// Completes the subject of the last loss, now that its networks are known.
    fn name_new_loss(&mut self) {
        let Some((position, members)) = self.lasting().pop() else { return };
        let extent = self.extent_of(&members);
        let loss = &self.losses[position];

        let network = match (&extent.network_names[..], members.first()) {
            ([name], Some(printer)) => format!("{}:{name}", self.site.ranges[printer.range].row.zone),
            _ => "*".to_owned(),
        };
        let name = format!("{NETWORKS}{network}/{}", cause::word(loss.cause()));
        let plain = format!("{name}{}", loss.subject);
        let is_taken = self.losses.iter().any(|other| other.subject == plain);
        let subject = if is_taken { format!("{name}/{}{}", loss.id, loss.subject) } else { plain };

        self.losses[position].subject = subject;
        self.losses[position].notified = extent.printers;
    }

    fn update_losses(&mut self) {
        let site = self.site;
        let mut unprobed = self.untold();
        unprobed.retain(|printer| printer.cause() == Cause::Unprobed && printer.is_overdue());

        for (position, members) in self.lasting() {
            let mut extent = self.extent_of(&members);
            let count = extent.printers;
            let loss = &mut self.losses[position];
            loss.limit_claims(&members);

            if loss.extent.as_ref().is_none_or(|before| before.printers != count) {
                loss.changed_at_ms = site.now.0;
            }
            if site.meta.cluster_version >= VERSION_18 {
                let alike = members.iter().filter(|printer| printer.cause() == loss.cause());
                extent.has_other_routers = alike
                    .filter_map(|printer| printer.silence.probe.as_ref())
                    .any(|probe| probe.router != loss.router);
            }
            if loss.peak.as_ref().is_none_or(|peak| peak.printers <= count) {
                loss.peak = Some(extent.clone());
            }
            if site.meta.cluster_version >= VERSION_18 && loss.cause() != Cause::Unprobed {
                extent.unexamined =
                    unprobed.iter().filter(|printer| loss.is_together(site, printer)).count() as u32;
            }
            loss.extent = Some(extent);

            let changed_at = Millis(loss.changed_at_ms);
            let has_lasted = |ms: u64| changed_at.has_lasted(ms + READ_MARGIN_MS, site.now);
            let has_grown =
                count >= (loss.notified * GROWTH_FACTOR).max(loss.notified + silent_count::SEVERAL);
            if has_grown && has_lasted(site.settings.metering.every_ms.max(HOUR_MS)) {
                loss.notified = count;
            }

            if members.is_empty() || (has_lasted(site.read_round_ms()) && is_over(site, loss, &members)) {
                loss.ended_at_ms = site.now.0;
                members.iter().for_each(|printer| self.loss_of[printer.position] = 0);

                let is_past_fault =
                    |printer: &&&SilentPrinter| loss.was_shown_by(printer) && !loss.is_shown_by(printer);
                self.ruled_out.extend(members.iter().filter(is_past_fault).map(|printer| printer.position));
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
        let moved =
            site.printers.iter().filter(|printer| printer.silence.loss != self.loss_of[printer.position]);
        let members = moved.take(MAX_CHANGED_ROWS).map(|printer| LossMember {
            device: printer.id.clone(),
            since_ms: printer.silence.since_ms,
            loss: self.loss_of[printer.position],
            is_path_open: self.ruled_out.contains(&printer.position),
        });

        let losses = BTreeMap::from_iter(self.losses.iter().map(|loss| (loss.id, &loss.0)));
        let ranges = site.ranges.iter().filter_map(|range| {
            let of_printers = self.loss_of[range.printers.clone()].iter().map(|id| losses.get(id).copied());
            let diagnosis = range::summarize(site, range, &Vec::from_iter(of_printers));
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
            reads: site.due_reads.clone(),
            ..RecordDiagnoses::default()
        };
        (command != RecordDiagnoses::default()).then_some(command)
    }
}

/// Whether what is left of a loss that has shrunk is no loss. Its printers then get their own alerts in time.
fn is_over(site: &SiteSilence<'_>, loss: &Loss, members: &[&SilentPrinter]) -> bool {
    let peak = loss.peak.as_ref().map_or(0, |peak| peak.printers);
    let is_proven = |printer: &&SilentPrinter| printer.kind() == loss.kind() && site.is_proven(printer);
    let is_unmended = loss.recovered == 0 && members.iter().any(is_proven);
    if members.len() as u32 >= peak || is_unmended {
        return false;
    }

    // Once the fault is mended, printers that are off by habit must not keep its alert open. One or two that answer again
    // may never have had the fault.
    let is_mended = loss.recovered >= silent_count::SEVERAL.min(peak / 4).max(1);
    let is_missed = |printer: &&SilentPrinter| !is_mended || printer.shows_fault || printer.is_overdue();
    let missed = Vec::from_iter(members.iter().copied().filter(is_missed));
    if loss.cause() == Cause::LoginRejected { missed.is_empty() } else { !site.is_several(&missed) }
}
