//! The silent printers of a site, each with its habit and its evidence, as the leader reads them for one review.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use quire_proto::address;
use quire_proto::id::Millis;
use quire_proto::store::{
    AddressOutcome, DeviceRow, LossList, LossRow, Meta, PrinterSilence, SilenceProbe, UnitRow,
};

use super::cause::{self, Cause, CauseKind};
use super::chance::DaysOffRecord;
use super::habit::{self, HOUR_MS, Habit, Overdue, SILENT_DAYS, WeekHours};
use super::reads;
use crate::discovery::sweep_result;
use crate::network::ip_set::IpSet;
use crate::settings::builtin_rules::PRINTER_SILENT;
use crate::settings::{AppliedRules, Settings};
use crate::store::silent_count::{self, AnsweringPrinters};
use crate::store::tables::{Table, TableError, TableRead, TableReadExt as _};
use crate::store::{alert_keys, loss_list, rows};

/// A known printer that has missed its latest read.
#[derive(Clone, Debug)]
pub struct SilentPrinter {
    pub id: String,
    pub ip: IpAddr,
    /// Its position in [`SiteSilence::printers`].
    pub(super) position: usize,
    /// Its position in [`SiteSilence::ranges`].
    pub range: usize,
    /// The node that read it last.
    pub node: u64,
    pub last_seen_ms: u64,
    pub misses: u32,
    pub silence: PrinterSilence,
    /// Why it rejects the SNMPv3 login.
    pub rejection: Option<String>,
    pub overdue: Overdue,
    /// As in [`Habit::unexplained_days`].
    pub(super) unexplained_days: f64,
    /// Its first night has passed, so being overdue is more than that.
    pub(super) has_known_nights: bool,
    /// Its cause is a fault, which neither its habit nor its neighbours explain.
    pub(super) shows_fault: bool,
    /// Its own alert has told of it.
    pub(super) is_old: bool,
    /// Replaces the probe's cause if that is outdated, or if another host probably has the printer's address.
    pub(super) likelier_cause: Option<Cause>,
}

/// A range with silent printers, or with a diagnosis that is outdated.
#[derive(Clone, Debug)]
pub struct SilentRange {
    pub row: UnitRow,
    /// The positions of its printers in [`SiteSilence::printers`].
    pub printers: std::ops::Range<usize>,
    pub(super) is_hidden: bool,
    /// A pause or the search hours keep probes out of it.
    pub(super) is_paused: bool,
    /// It is within `metering.hours`.
    pub(super) is_read_time: bool,
    /// The latest read of a printer that still answers.
    pub(super) answered_at_ms: u64,
    /// The packets a second of its network, if that has a limit of its own.
    pub(super) rate: Option<u32>,
}

pub struct SiteSilence<'a> {
    pub settings: &'a Settings,
    pub meta: Meta,
    pub now: Millis,
    pub ranges: Vec<SilentRange>,
    pub printers: Vec<SilentPrinter>,
    pub(super) losses: LossList,
    /// The printers of the site that should answer.
    pub(super) expected: u64,
    /// That of all printers in `ranges`.
    pub(super) days_off: DaysOffRecord,
    /// The ids of the answering printers to read now.
    pub(super) due_reads: Vec<String>,
}

impl SilentRange {
    /// Whether any of its printers has answered its latest read.
    pub(super) fn has_agents(&self) -> bool {
        silent_count::of_unit(&self.row).missed < silent_count::expected_in(&self.row)
    }

    pub(super) fn is_mostly_silent(&self) -> bool {
        2 * silent_count::of_unit(&self.row).missed >= silent_count::expected_in(&self.row)
    }
}

impl SilentPrinter {
    pub fn cause(&self) -> Cause {
        if self.rejection.is_some() {
            return Cause::LoginRejected;
        }
        self.likelier_cause
            .or(self.silence.probe.as_ref().map(SilenceProbe::cause))
            .unwrap_or(Cause::Unprobed)
    }

    pub(super) fn kind(&self) -> CauseKind {
        CauseKind::of(self.cause())
    }

    /// Whether it has missed a read since its cause was found. Until then, it may merely wait for its next read.
    pub(super) fn has_missed_since_cause(&self) -> bool {
        self.silence.missed_at_ms > self.silence.cause_since_ms
    }

    pub(super) fn is_overdue(&self) -> bool {
        self.overdue.since_ms.is_some()
    }

    /// The time in which a fault must have begun to explain this silence. It may have begun while the printer was off or asleep.
    pub(super) fn onset(&self) -> RangeInclusive<u64> {
        let is_news =
            cause::looks_like_fault(self.cause()) || CauseKind::Community.is_in(self.silence.causes);
        let found_at_ms = if is_news { self.silence.cause_since_ms } else { 0 };
        let latest_ms = self.overdue.since_ms.unwrap_or(self.silence.missed_at_ms).max(found_at_ms);
        self.last_seen_ms.min(latest_ms)..=latest_ms
    }

    /// Whether any host could give this answer, such as a phone that DHCP has given the address.
    fn may_be_other_host(&self) -> bool {
        let answers_other_port = self.silence.probe.as_ref().is_some_and(|probe| probe.answers_other_port);
        self.cause() == Cause::SnmpOff || (self.cause() == Cause::IgnoresSnmp && !answers_other_port)
    }

    /// Whether the printer's own history leaves its cause a fault.
    fn shows_fault_alone(&self, habit: &Habit) -> bool {
        let cause = self.cause();
        if cause::is_certain_fault(cause) {
            return true;
        }
        if !cause::looks_like_fault(cause) || habit.includes(cause) {
            return false;
        }

        let earlier = self.silence.causes & !cause::bit(cause);
        if self.may_be_other_host() {
            return earlier == 0 && self.overdue.is_expected;
        }

        // A route may go with the last printer that is switched off. A printer that comes on with another community is lost.
        let was_off = earlier & (cause::bit(Cause::SwitchedOff) | cause::bit(Cause::OffOrUnreachable)) != 0;
        cause == Cause::IgnoresSnmp || !was_off
    }
}

impl<'a> SiteSilence<'a> {
    /// Reads all units, and the devices of those with silent printers.
    pub fn read(
        tables: &(impl TableRead + ?Sized),
        settings: &'a Settings,
        now: Millis,
    ) -> Result<SiteSilence<'a>, TableError> {
        let mut site = SiteSilence {
            settings,
            meta: rows::meta(tables)?,
            now,
            ranges: Vec::new(),
            printers: Vec::new(),
            losses: loss_list::read(tables)?,
            expected: AnsweringPrinters::read(tables)?.expected,
            days_off: DaysOffRecord::default(),
            due_reads: Vec::new(),
        };

        let mut units = Vec::new();
        tables.each(Table::Units, &[], |_, row: UnitRow| {
            if silent_count::of_unit(&row).missed > 0 || row.diagnosis.is_some() {
                units.push(row);
            }
            true
        })?;

        let mut unread_by_time_zone = BTreeMap::new();
        let hidden = IpSet::of(&settings.discovery.hide);
        for row in units {
            let rules = settings.discovery.rules.of_unit(tables, &row)?;
            let unread = unread_by_time_zone
                .entry(rules.time_zone.name())
                .or_insert_with(|| WeekHours::outside(&rules.read_hours(&settings.metering.hours), now));
            site.add_range(tables, row, rules, unread, &hidden)?;
        }

        site.due_reads = reads::due(tables, &site)?;
        Ok(site)
    }

    fn add_range(
        &mut self,
        tables: &(impl TableRead + ?Sized),
        row: UnitRow,
        rules: AppliedRules<'_>,
        unread: &WeekHours,
        hidden: &IpSet,
    ) -> Result<(), TableError> {
        let Ok(prefix) = row.prefix.parse() else { return Ok(()) };
        let is_paused = self.settings.discovery.paused || !rules.is_open(self.now);
        let mut printers = Vec::new();
        let mut answered_at_ms = 0;
        rows::devices_in(tables, &row.zone, prefix, |device| {
            self.days_off.add_printer(&device.absences, self.now);
            if device.misses == 0 {
                answered_at_ms = device.last_seen_ms.max(answered_at_ms);
            }
            printers.extend(self.silent_printer(device, &row, unread, is_paused));
            true
        })?;

        for printer in printers.iter_mut().filter(|printer| printer.overdue.days() > SILENT_DAYS) {
            let own_alert =
                alert_keys::key(true, &alert_keys::device_subject_name(&printer.id), PRINTER_SILENT);
            printer.is_old = tables.get(Table::Alerts, &own_alert)?.is_some();
        }
        self.discount_other_hosts(&mut printers);

        let first = self.printers.len();
        printers.iter_mut().zip(first..).for_each(|(printer, position)| printer.position = position);
        self.printers.append(&mut printers);
        self.ranges.push(SilentRange {
            row,
            printers: first..self.printers.len(),
            is_hidden: hidden.touches(prefix),
            is_paused,
            is_read_time: rules.read_hours(&self.settings.metering.hours).contains(self.now),
            answered_at_ms,
            rate: rules.rate.map(|rate| rate.packets_per_second),
        });
        Ok(())
    }

    fn silent_printer(
        &self,
        device: DeviceRow,
        row: &UnitRow,
        unread: &WeekHours,
        is_paused: bool,
    ) -> Option<SilentPrinter> {
        let is_silent =
            device.misses > 0 && device.unit == row.unit && device.expired_at_ms == 0 && !device.unasked;
        let since_ms = device.silence.as_ref().filter(|_| is_silent)?.since_ms;
        let ip = address::socket(&device.address)?.ip();

        let habit = Habit::of(&device, since_ms, unread);
        let watched_from_ms = device.first_seen_ms.max(self.losses.upgraded_at_ms);

        let silence = device.silence?;
        let counted_ms = habit::counted_from_ms(&silence)..silence.missed_at_ms;

        let outcome = row.last_sweep_has_failures.then(|| sweep_result::outcome_at(row, ip)).flatten();
        let rejection = outcome.filter(|(outcome, _)| *outcome == AddressOutcome::Rejected);

        let mut printer = SilentPrinter {
            id: device.id,
            ip,
            position: 0,
            range: self.ranges.len(),
            node: device.node,
            last_seen_ms: device.last_seen_ms,
            misses: device.misses,
            rejection: rejection.map(|(_, reason)| reason.to_owned()),
            overdue: habit.overdue(counted_ms.clone()),
            has_known_nights: habit.knows_nights(counted_ms.start, watched_from_ms),
            unexplained_days: habit.unexplained_days(counted_ms, watched_from_ms),
            silence,
            shows_fault: false,
            is_old: false,
            likelier_cause: None,
        };
        // During a pause, a fault may have begun since the latest probe.
        let is_outdated =
            |probe: &SilenceProbe| probe.at_ms + self.onset_slack_ms() < printer.silence.missed_at_ms;
        let was_paused = self.loss_of(&printer).is_some_and(|loss| loss.cause() == Cause::Unprobed);
        if (is_paused || was_paused)
            && printer.is_overdue()
            && printer.silence.probe.as_ref().is_some_and(is_outdated)
        {
            printer.likelier_cause = Some(Cause::Unprobed);
        }

        printer.shows_fault = printer.shows_fault_alone(&habit);
        Some(printer)
    }

    /// Takes the hosts at printers' addresses for phones, or for printers in deep sleep, if many printers of the range that fell
    /// silent with them are off.
    fn discount_other_hosts(&self, printers: &mut [SilentPrinter]) {
        let is_lost_while_on = |printer: &SilentPrinter| {
            self.loss_of(printer).is_some_and(|loss| CauseKind::of(loss.cause()) == printer.kind())
        };
        let is_suspect = |printer: &SilentPrinter| printer.may_be_other_host() && !is_lost_while_on(printer);
        let suspects = Vec::from_iter((0..printers.len()).filter(|at| is_suspect(&printers[*at])));
        let Some(first_ms) = suspects.iter().map(|at| printers[*at].silence.since_ms).min() else { return };

        let is_off = |printer: &&SilentPrinter| {
            printer.cause() == Cause::SwitchedOff
                && printer.is_overdue()
                && printer.silence.since_ms + self.onset_slack_ms() >= first_ms
        };
        if printers.iter().filter(is_off).count() * 2 >= suspects.len() {
            for at in suspects {
                printers[at].shows_fault = false;
                printers[at].likelier_cause = Some(Cause::SwitchedOff);
            }
        }
    }

    fn loss_of(&self, printer: &SilentPrinter) -> Option<&LossRow> {
        self.losses.losses.iter().find(|loss| loss.id == printer.silence.loss)
    }

    pub(super) fn is_hidden(&self, printer: &SilentPrinter) -> bool {
        self.ranges[printer.range].is_hidden
    }

    /// The time after which every printer has had its scheduled read. With rare reads it is an hour, and the count follows.
    pub(super) fn read_round_ms(&self) -> u64 {
        self.settings.metering.every_ms.min(HOUR_MS)
    }

    /// The least time between a finding and its confirmation. The retries of a read come sooner, and confirm nothing.
    pub(super) fn confirmation_ms(&self) -> u64 {
        self.read_round_ms() * 3 / 4
    }

    /// Printers that fall silent within this time of each other may have one cause.
    pub(super) fn onset_slack_ms(&self) -> u64 {
        2 * self.settings.metering.every_ms
    }

    /// Whether a printer's fault has lasted from one scheduled read to the next.
    pub(super) fn is_proven(&self, printer: &SilentPrinter) -> bool {
        if printer.rejection.is_some() {
            return printer.silence.missed_at_ms >= printer.silence.since_ms + self.confirmation_ms();
        }
        printer.shows_fault && printer.silence.probe.as_ref().is_some_and(|probe| probe.is_confirmed)
    }

    /// Whether a cause from late in a silence may say nothing about it. A router's restart looks like a fault on the path, and
    /// a router may hold back its report of a printer that has been off for days.
    pub(super) fn may_be_transient(&self, printer: &SilentPrinter) -> bool {
        let silence = &printer.silence;
        match printer.cause() {
            Cause::NoRoute | Cause::Dropped | Cause::CutOff => {
                silence.probe.as_ref().is_some_and(|probe| !probe.is_confirmed)
                    && silence.cause_since_ms > silence.since_ms + self.onset_slack_ms()
            }
            Cause::Unexplained => {
                CauseKind::Absent.is_in(silence.causes)
                    && printer
                        .overdue
                        .since_ms
                        .is_some_and(|since_ms| silence.cause_since_ms > since_ms + rows::DAY_MS)
            }
            _ => false,
        }
    }

    /// Whether no probe is about to change a printer's cause.
    pub(super) fn is_settled(&self, printer: &SilentPrinter) -> bool {
        let is_current =
            |probe: &SilenceProbe| probe.is_confirmed && probe.at_ms >= printer.overdue.latest_since_ms;
        let is_confirmed = printer.silence.probe.as_ref().is_none_or(is_current);
        let needs_no_probe = printer.cause() == Cause::SwitchedOff || self.ranges[printer.range].is_paused;
        printer.has_missed_since_cause() && (is_confirmed || needs_no_probe)
    }

    /// The number of these printers in each range.
    pub(super) fn count_by_range(printers: &[&SilentPrinter]) -> BTreeMap<usize, u32> {
        let mut counts = BTreeMap::new();
        for printer in printers {
            *counts.entry(printer.range).or_default() += 1;
        }
        counts
    }

    /// Whether these printers are more than chance explains. Two are, if their range or the site has no others.
    pub(super) fn is_several(&self, printers: &[&SilentPrinter]) -> bool {
        let count = printers.len() as u64;
        let fills_range =
            |(range, count): (usize, u32)| silent_count::is_several(&self.ranges[range].row, count);

        count >= u64::from(silent_count::SEVERAL)
            || (count > 1 && count >= self.expected)
            || Self::count_by_range(printers).into_iter().any(fills_range)
    }
}
