//! One loss, and the rules by which a printer's cause fits it or rules it out.

use std::ops::{Deref, DerefMut};

use quire_proto::store::LossRow;

use super::cause::{self, Cause, CauseKind};
use super::chance;
use super::habit::{HOUR_MS, SILENT_DAYS};
use super::range;
use super::site::{SilentPrinter, SiteSilence};
use crate::store::alert_keys::HIDDEN_SUFFIX;
use crate::store::rows::DAY_MS;

/// The part of their day that printers miss before they are told without a cause. It is longer than any night.
pub(super) const UNEXPLAINED_DAYS: f64 = 0.75;
/// A printer with known nights joins such a loss once it is so late. Its first mail then counts printers of all habits.
const LATE_MS: u64 = 2 * HOUR_MS;
/// The time in which the printers of a site are switched off for the night.
const EVENING_MS: u64 = 3 * HOUR_MS;
/// A member that has looked off for so long leaves. That is more than a weekend, and less than its own alert waits.
const MAX_OFF_MS: u64 = 66 * HOUR_MS;

#[derive(Clone, Debug)]
pub(super) struct Loss(pub(super) LossRow);

impl Deref for Loss {
    type Target = LossRow;

    fn deref(&self) -> &LossRow {
        &self.0
    }
}

impl DerefMut for Loss {
    fn deref_mut(&mut self) -> &mut LossRow {
        &mut self.0
    }
}

impl Loss {
    /// Whether its printers are hidden from the Web Admin.
    pub(super) fn is_hidden(&self) -> bool {
        self.subject.ends_with(HIDDEN_SUFFIX)
    }

    pub(super) fn has_ended(&self) -> bool {
        self.ended_at_ms > 0
    }

    pub(super) fn kind(&self) -> CauseKind {
        CauseKind::of(self.cause())
    }

    /// Whether one fault can have silenced a printer and those of the loss.
    pub(super) fn is_together(&self, site: &SiteSilence<'_>, printer: &SilentPrinter) -> bool {
        self.covers(site, printer) && *printer.onset().end() + site.onset_slack_ms() >= self.onset_from_ms
    }

    /// Whether a printer has not answered since the loss began.
    pub(super) fn covers(&self, site: &SiteSilence<'_>, printer: &SilentPrinter) -> bool {
        self.is_hidden() == site.is_hidden(printer)
            && printer.last_seen_ms <= self.onset_to_ms + site.onset_slack_ms()
    }

    /// Whether a printer has shown the cause at any time of its silence.
    pub(super) fn was_shown_by(&self, printer: &SilentPrinter) -> bool {
        self.kind() == CauseKind::Login || self.kind().is_in(printer.silence.causes)
    }

    /// The probes carry no user, and a rejection is forgotten while a printer is off.
    pub(super) fn is_shown_by(&self, printer: &SilentPrinter) -> bool {
        printer.kind() == self.kind()
            || (self.kind() == CauseKind::Login && printer.cause() == Cause::Credentials)
    }

    /// Whether a printer joins. `is_in_range` says whether its range has members.
    pub(super) fn fits(&self, site: &SiteSilence<'_>, printer: &SilentPrinter, is_in_range: bool) -> bool {
        // To a probe, a printer with SNMPv3 that has just come on looks like one with another community.
        let may_be_back = printer.cause() == Cause::Credentials && !printer.has_missed_since_cause();
        if printer.kind() != self.kind() || may_be_back || (!is_in_range && site.may_be_transient(printer)) {
            return false;
        }

        let is_together = self.is_together(site, printer);
        if printer.kind() == CauseKind::Unknown && !cause::looks_like_fault(printer.cause()) {
            return is_together
                && printer.is_overdue()
                && self.is_likelier_than_off(site, printer, is_in_range);
        }
        if is_together {
            return printer.shows_fault || printer.is_overdue();
        }

        // A fault on the path stops all printers of a range, also those that were off when it began.
        let is_behind_fault = !self.kind().shows_open_path() && printer.is_overdue();
        (is_in_range && is_behind_fault)
            || (site.is_proven(printer) && (is_in_range || self.is_same_evening(site, printer)))
    }

    /// With frequent reads, a first evening would otherwise open a loss for every three printers. A range that stops as a
    /// whole is an incident of its own.
    fn is_same_evening(&self, site: &SiteSilence<'_>, printer: &SilentPrinter) -> bool {
        let range = &site.ranges[printer.range];
        let is_whole_range = range.printers.len() > 1 && range.is_mostly_silent();
        let may_be_habit = !printer.has_known_nights && !cause::is_certain_fault(printer.cause());

        may_be_habit
            && !is_whole_range
            && self.is_hidden() == site.is_hidden(printer)
            && printer.last_seen_ms.abs_diff(self.onset_from_ms) <= EVENING_MS
    }

    /// Whether a printer from which nothing comes back is lost, rather than off for its first night or its user's day at home.
    fn is_likelier_than_off(
        &self,
        site: &SiteSilence<'_>,
        printer: &SilentPrinter,
        is_in_range: bool,
    ) -> bool {
        let range = &site.ranges[printer.range];
        if is_in_range && !range.has_agents() {
            return printer.cause() != Cause::Unprobed || range.is_paused;
        }

        let members = self.extent.as_ref().map_or(0, |extent| extent.printers);
        let is_late = printer.has_known_nights && printer.overdue.expected_ms >= LATE_MS;
        (is_late || printer.unexplained_days >= UNEXPLAINED_DAYS)
            && printer.overdue.is_expected
            && site.is_settled(printer)
            && (range.is_mostly_silent()
                || printer.overdue.days() >= SILENT_DAYS - 1.0
                || chance::is_site_wide(site, members.into()))
    }

    /// Whether a member leaves.
    pub(super) fn is_ruled_out(&self, site: &SiteSilence<'_>, printer: &SilentPrinter) -> bool {
        if self.is_hidden() != site.is_hidden(printer) {
            return true;
        }
        let says_nothing = matches!(printer.cause(), Cause::Unprobed | Cause::Answers);
        if self.is_shown_by(printer) || says_nothing || self.cause() == Cause::Unprobed {
            return false;
        }

        let kind = self.kind();
        if !self.was_shown_by(printer) {
            return true;
        }
        if !printer.has_missed_since_cause() {
            return false;
        }

        match kind {
            CauseKind::Absent => site.is_proven(printer),
            _ if kind.shows_open_path() => {
                (cause::is_certain_fault(printer.cause()) && site.is_proven(printer))
                    || self.has_outlasted(site, printer)
            }
            _ => {
                printer.kind().shows_open_path()
                    || site.is_proven(printer)
                    || self.has_outlasted(site, printer)
            }
        }
    }

    /// A member looks different while it is off for the night. This says whether it has stayed so while others came back, or
    /// for days.
    fn has_outlasted(&self, site: &SiteSilence<'_>, printer: &SilentPrinter) -> bool {
        let since_ms = printer.silence.cause_since_ms;
        let is_mended = self.recovered > 0 && since_ms < self.changed_at_ms;

        // A fault on the path looks the same by day and by night.
        let max_ms = if self.kind().shows_open_path() { MAX_OFF_MS } else { DAY_MS };
        let is_gone = printer.silence.missed_at_ms.saturating_sub(since_ms) >= max_ms;
        printer.overdue.is_expected && site.is_settled(printer) && (is_mended || is_gone)
    }

    /// Takes the cause that most members show, as long as it is the same incident.
    pub(super) fn follow_cause(&mut self, site: &SiteSilence<'_>, members: &[&SilentPrinter]) {
        let kind = self.kind();
        let is_unprobed = self.cause() == Cause::Unprobed;
        let has_evidence = |printer: &&SilentPrinter| {
            if is_unprobed {
                // The rule of a rejected login is another, and would open a second alert.
                !matches!(printer.cause(), Cause::Unprobed | Cause::LoginRejected)
                    && printer.overdue.is_expected
            } else {
                let are_on_path = !kind.shows_open_path() && !printer.kind().shows_open_path();
                site.is_proven(printer) && (printer.kind() == kind || are_on_path)
            }
        };
        let examined = Vec::from_iter(members.iter().copied().filter(has_evidence));

        let awaits_probe =
            |printer: &&SilentPrinter| printer.overdue.is_expected && printer.cause() == Cause::Unprobed;
        let is_outdated = if is_unprobed {
            !members.iter().any(awaits_probe)
        } else {
            kind == CauseKind::Login || examined.iter().all(|printer| printer.cause() != self.cause())
        };
        if is_outdated && examined.len() * 2 >= members.len() {
            self.take_cause_of(&examined);
        }
    }

    /// Says no more than all members show.
    pub(super) fn limit_claims(&mut self, members: &[&SilentPrinter]) {
        let kind = self.kind();
        for printer in members.iter().filter(|printer| printer.kind() == kind) {
            let shared = match self.cause() {
                _ if printer.cause() == Cause::Unprobed && !self.was_shown_by(printer) => Cause::Unprobed,
                cause if cause == printer.cause() => cause,
                Cause::Credentials => Cause::IgnoresSnmp,
                Cause::CutOff => Cause::Dropped,
                Cause::OffOrUnreachable => Cause::Unexplained,
                cause => cause,
            };
            self.set_cause(shared);
            self.answers_ping &= printer.silence.probe.as_ref().is_none_or(|probe| probe.answers_ping);
        }
    }

    /// Takes the cause of most of these printers. Without any, it keeps its own.
    pub(super) fn take_cause_of(&mut self, printers: &[&SilentPrinter]) {
        let Some(typical) = range::typical(printers) else { return };
        let probe = typical.silence.probe.clone().unwrap_or_default();

        self.set_cause(typical.cause());
        self.router = probe.router;
        self.answers_ping = probe.answers_ping;
        self.reason = typical.rejection.clone().unwrap_or_default();
    }
}
