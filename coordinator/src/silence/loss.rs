//! One loss, and the rules by which a printer's cause fits it or rules it out.

use std::ops::{Deref, DerefMut};

use quire_proto::store::LossRow;

use super::cause::{self, Cause, CauseKind};
use super::habit::SILENT_DAYS;
use super::range;
use super::site::{SilentPrinter, SiteSilence};
use crate::store::alert_keys::HIDDEN_SUFFIX;
use crate::store::rows::DAY_MS;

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

    /// Whether a printer joins. `is_together` says whether one fault can have silenced it and those of the loss.
    pub(super) fn fits(
        &self,
        site: &SiteSilence<'_>,
        printer: &SilentPrinter,
        is_together: bool,
        is_in_range: bool,
    ) -> bool {
        let kind = self.kind();
        let is_late = is_together && printer.is_overdue();

        if printer.kind() == kind {
            let has_evidence = is_together && printer.shows_fault;
            // A fault on the path stops all printers of a range, also those that were off when it began.
            let is_behind_fault =
                !kind.shows_open_path() && cause::looks_like_fault(printer.cause()) && printer.is_overdue();
            return has_evidence || is_late || (is_in_range && (is_behind_fault || site.is_proven(printer)));
        }

        match printer.cause() {
            // The probes are bounded, so the count must not wait for them.
            Cause::Unprobed => is_late && printer.misses > 1 && (kind != CauseKind::Absent),
            // The probes carry no user, and a rejection is forgotten while a printer is off.
            Cause::Credentials => kind == CauseKind::Login && is_together,
            // Routers limit their errors.
            _ => printer.kind() == CauseKind::Unknown && !kind.shows_open_path() && is_late && is_in_range,
        }
    }

    /// Whether a member leaves.
    pub(super) fn is_ruled_out(&self, site: &SiteSilence<'_>, printer: &SilentPrinter) -> bool {
        if self.is_hidden() != site.is_hidden(printer) {
            return true;
        }
        let kind = self.kind();
        let is_probed_since =
            printer.silence.probe.as_ref().is_some_and(|probe| probe.at_ms > self.onset_to_ms);
        if printer.kind() == kind
            || !is_probed_since
            || !printer.has_missed_since_cause()
            || self.cause() == Cause::Unprobed
        {
            return false;
        }

        if !kind.shows_open_path() {
            return printer.kind().shows_open_path() && printer.kind() != CauseKind::Answers;
        }
        if kind == CauseKind::Absent {
            return site.is_proven(printer);
        }

        let faults: &[Cause] = match kind {
            CauseKind::ClosedPort => &[Cause::SnmpOff],
            _ => &[Cause::Credentials, Cause::IgnoresSnmp],
        };
        let had_fault = faults.iter().any(|fault| printer.silence.causes & cause::bit(*fault) != 0)
            || kind == CauseKind::Login;

        // It has joined before its probe, which has then found the port closed.
        if printer.kind() == CauseKind::ClosedPort {
            return !had_fault;
        }

        // A printer with another community is absent at night. It leaves only if it never had the fault, or is gone for good.
        let absent_ms = printer.silence.missed_at_ms.saturating_sub(printer.silence.cause_since_ms);
        let is_gone = absent_ms as f64 >= SILENT_DAYS * DAY_MS as f64;
        printer.kind() == CauseKind::Absent && printer.overdue.is_expected && (!had_fault || is_gone)
    }

    /// Takes the fault that most members show, as long as it is the same incident.
    pub(super) fn follow_cause(&mut self, site: &SiteSilence<'_>, members: &[&SilentPrinter]) {
        let kind = self.kind();
        let is_unprobed = self.cause() == Cause::Unprobed;
        let is_on_path = |kind: CauseKind| !kind.shows_open_path();
        let fits = |printer: &SilentPrinter| {
            printer.kind() == kind || (is_on_path(kind) && is_on_path(printer.kind()))
        };
        let has_evidence = |printer: &&SilentPrinter| {
            if is_unprobed {
                printer.cause() != Cause::Unprobed && printer.overdue.is_expected
            } else {
                site.is_proven(printer) && fits(printer)
            }
        };

        // The rule of a rejected login is another, and would open a second alert.
        let mut examined = Vec::from_iter(members.iter().copied().filter(has_evidence));
        examined.retain(|printer| (printer.kind() == CauseKind::Login) == (kind == CauseKind::Login));

        let awaits_probes =
            members.iter().any(|printer| printer.overdue.is_expected && printer.cause() == Cause::Unprobed);
        let has_enough = if is_unprobed { !awaits_probes } else { examined.len() * 2 >= members.len() };
        let is_outdated =
            examined.iter().all(|printer| printer.cause() != self.cause() || kind == CauseKind::Login);
        if is_outdated && has_enough {
            self.take_cause_of(&examined);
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
