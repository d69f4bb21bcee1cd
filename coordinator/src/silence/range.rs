//! The summary of a range's silent printers, from which the doubts are made without reading any device.

use std::collections::BTreeMap;

use quire_proto::store::{DeviceRow, LossRow, RangeDiagnosis, UnitRow};

use super::cause::{self, Cause};
use super::site::{SilentPrinter, SilentRange, SiteSilence};
use super::wording::{self, Finding};
use crate::store::rows::OFFLINE_AFTER_MISSES;
use crate::store::silent_count;
use crate::version::VERSION_18;

/// A printer with the most common cause. A probe outweighs any number of printers without one.
pub(super) fn typical<'p>(printers: &[&'p SilentPrinter]) -> Option<&'p SilentPrinter> {
    let mut counts: BTreeMap<Cause, usize> = BTreeMap::new();
    for printer in printers {
        *counts.entry(printer.cause()).or_default() += 1;
    }

    let (cause, _) = counts.into_iter().max_by_key(|(cause, count)| (*cause != Cause::Unprobed, *count))?;
    printers.iter().copied().find(|printer| printer.cause() == cause)
}

/// `losses` has the loss of each printer. `None` if only a few are silent, and none is lost.
pub(super) fn summarize(
    site: &SiteSilence<'_>,
    range: &SilentRange,
    losses: &[Option<&LossRow>],
) -> Option<RangeDiagnosis> {
    let printers = &site.printers[range.printers.clone()];
    let unexamined = |cause: Cause| {
        let untold = printers.iter().zip(losses).filter(|(_, loss)| loss.is_none());
        let count = untold.filter(|(printer, _)| printer.cause() == Cause::Unprobed).count() as u32;
        if cause != Cause::Unprobed && site.meta.cluster_version >= VERSION_18 { count } else { 0 }
    };

    let told = printers.iter().zip(losses).filter_map(|(printer, loss)| Some((printer, (*loss)?)));
    let told = told.filter(|(_, loss)| loss.cause() != Cause::LoginRejected);
    if let Some((_, loss)) = told.clone().max_by_key(|(_, loss)| loss.id) {
        let members =
            Vec::from_iter(told.filter(|(_, other)| other.id == loss.id).map(|(printer, _)| printer));
        let mut probes = members.iter().filter_map(|printer| printer.silence.probe.as_ref());
        let router =
            probes.find(|probe| probe.cause == loss.cause).map_or(&loss.router, |probe| &probe.router);

        return Some(RangeDiagnosis {
            cause: loss.cause,
            router: router.clone(),
            answers_ping: loss.answers_ping,
            missed: members.len() as u32,
            lost: members.len() as u32,
            unexamined: unexamined(loss.cause()),
            ..RangeDiagnosis::default()
        });
    }

    let offline = Vec::from_iter(printers.iter().filter(|printer| printer.misses >= OFFLINE_AFTER_MISSES));
    if !silent_count::is_several(&range.row, offline.len() as u32)
        && !silent_count::is_all_offline(&range.row)
    {
        return None;
    }

    let typical = typical(&offline)?;
    let is_alike = |printer: &&&SilentPrinter| match printer.cause() {
        // Routers limit their errors, and the printer's next probe may be many read intervals away.
        Cause::Unexplained if typical.cause() == Cause::SwitchedOff => true,
        // The text of the second holds for the first too.
        Cause::Credentials if typical.cause() == Cause::IgnoresSnmp => true,
        cause => cause == typical.cause(),
    };
    let alike = Vec::from_iter(offline.iter().filter(is_alike));
    Some(RangeDiagnosis {
        cause: typical.cause().into(),
        router: typical.silence.probe.as_ref().map(|probe| probe.router.clone()).unwrap_or_default(),
        answers_ping: alike
            .iter()
            .all(|printer| printer.silence.probe.as_ref().is_some_and(|probe| probe.answers_ping)),
        missed: alike.len() as u32,
        unexamined: unexamined(typical.cause()),
        is_usual: !alike.iter().any(|printer| printer.is_overdue() || printer.shows_fault),
        ..RangeDiagnosis::default()
    })
}

/// Whether several printers of a range are silent, and a probe that may show a fault at this one is yet to come.
pub(crate) fn awaits_probe(row: &UnitRow, device: &DeviceRow) -> bool {
    let Some(silence) = &device.silence else { return false };
    let is_open = silence
        .probe
        .as_ref()
        .is_none_or(|probe| cause::looks_like_fault(probe.cause()) && !probe.is_confirmed);
    is_open && row.node > 0 && silent_count::is_several(row, silent_count::of_unit(row).missed)
}

/// The confirmed fault that a leader of cluster version 16 has found, while several printers are silent for that reason.
pub(crate) fn fault_at_version_16(row: &UnitRow) -> Option<&RangeDiagnosis> {
    let found = row.diagnosis.as_ref().filter(|found| found.at_ms > 0 && !found.is_provisional)?;
    let lost = silent_count::of_unit(row).missed.saturating_sub(found.older);
    (cause::looks_like_fault(found.cause()) && silent_count::is_several(row, lost)).then_some(found)
}

/// The silent printers of a range that are a reason for doubt.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RangeSilence {
    pub finding: Finding,
    pub printers: u64,
    /// Further silent ones that have had no probe.
    unexamined: u32,
    /// They belong to a loss.
    pub is_lost: bool,
    /// Their habits explain it.
    is_usual: bool,
}

impl RangeSilence {
    /// Lost printers, a range that is wholly offline, or several overdue printers that may be on. A few that are switched off
    /// among others are no reason for doubt.
    pub fn of(row: &UnitRow) -> Option<RangeSilence> {
        let counts = silent_count::of_unit(row);
        let unprobed = RangeDiagnosis {
            cause: Cause::Unprobed.into(),
            missed: counts.missed,
            ..RangeDiagnosis::default()
        };
        let found = row.diagnosis.as_ref().unwrap_or(&unprobed);

        let printers = if found.at_ms > 0 { counts.missed.saturating_sub(found.older) } else { found.missed };
        let silence = RangeSilence {
            finding: Finding {
                cause: found.cause(),
                router: found.router.clone(),
                answers_ping: found.answers_ping,
            },
            printers: printers.min(counts.missed.max(counts.offline)).max(1).into(),
            unexamined: found.unexamined,
            is_lost: counts.missed > 0 && (found.lost > 0 || fault_at_version_16(row).is_some()),
            is_usual: found.is_usual,
        };

        let is_suspect =
            row.diagnosis.is_some() && silent_count::is_several(row, counts.offline) && silence.is_problem();
        (silence.is_lost || is_suspect || silent_count::is_all_offline(row)).then_some(silence)
    }

    /// Whether the printers belong to a loss, or several are silent and neither their habits nor a probe show that this is harmless.
    pub fn is_problem(&self) -> bool {
        let is_harmless = self.is_usual || matches!(self.finding.cause, Cause::SwitchedOff | Cause::Answers);
        self.is_lost || (self.printers + u64::from(self.unexamined) > 1 && !is_harmless)
    }

    /// What was seen, and the causes that fit it. `place` names the range.
    pub fn evidence(&self, place: &str) -> String {
        let evidence =
            self.finding.evidence(self.printers, place) + wording::unexamined(self.unexamined).as_str();
        if self.is_usual { format!("{evidence} That is usual at this time.") } else { evidence }
    }

    pub fn remedy(&self) -> &'static str {
        if self.is_usual {
            "Nothing needs to be done, unless they stay silent."
        } else {
            self.finding.remedy()
        }
    }
}
