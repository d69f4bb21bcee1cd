//! Silent printers and their site, built without tables.

use std::sync::LazyLock;

use quire_proto::id::Millis;
use quire_proto::store::{LossList, LossRow, Meta, PrinterSilence, SilenceProbe, SilentCounts, UnitRow};

use super::super::cause::{self, Cause};
use super::super::chance::DaysOffRecord;
use super::super::habit::{HOUR_MS, Overdue};
use super::super::loss::Loss;
use super::super::site::{SilentPrinter, SilentRange, SiteSilence};
use crate::settings::Settings;
use crate::store::rows::DAY_MS;
use crate::version::VERSION_18;

/// When the printers first missed a read.
pub(super) const ONSET: u64 = 20_822 * DAY_MS + 9 * HOUR_MS;
pub(super) const NOW: u64 = ONSET + 3 * HOUR_MS;

static SETTINGS: LazyLock<Settings> = LazyLock::new(Settings::default);

/// A change to a printer.
pub(super) type Edit = fn(&mut SilentPrinter);

/// An overdue printer in the first range, at which two probes have found this cause.
pub(super) fn showing(cause: Cause) -> SilentPrinter {
    let is_probed = !matches!(cause, Cause::Unprobed | Cause::LoginRejected);
    let probe =
        SilenceProbe { cause: cause.into(), at_ms: NOW - 1, is_confirmed: true, ..SilenceProbe::default() };

    SilentPrinter {
        id: String::new(),
        ip: [10, 0, 0, 10].into(),
        position: 0,
        range: 0,
        node: 1,
        last_seen_ms: ONSET - HOUR_MS,
        misses: 8,
        silence: PrinterSilence {
            since_ms: ONSET,
            missed_at_ms: NOW,
            probe: is_probed.then_some(probe),
            cause_since_ms: if is_probed { ONSET + HOUR_MS } else { 0 },
            causes: if is_probed { cause::bit(cause) } else { 0 },
            ..PrinterSilence::default()
        },
        rejection: (cause == Cause::LoginRejected).then(|| "wrong password".to_owned()),
        overdue: Overdue {
            since_ms: Some(ONSET),
            expected_ms: NOW - ONSET,
            day_ms: DAY_MS,
            latest_since_ms: ONSET,
            is_expected: true,
        },
        unexplained_days: 0.125,
        has_known_nights: false,
        shows_fault: cause::looks_like_fault(cause),
        is_old: false,
        likelier_cause: None,
    }
}

pub(super) fn edited(cause: Cause, edits: &[Edit]) -> SilentPrinter {
    let mut printer = showing(cause);
    edits.iter().for_each(|edit| edit(&mut printer));
    printer
}

pub(super) fn probe_of(printer: &mut SilentPrinter) -> &mut SilenceProbe {
    printer.silence.probe.as_mut().unwrap()
}

pub(super) const UNCONFIRMED: Edit = |printer| probe_of(printer).is_confirmed = false;
pub(super) const NO_FAULT: Edit = |printer| printer.shows_fault = false;
pub(super) const NOT_EXPECTED: Edit = |printer| printer.overdue.is_expected = false;
pub(super) const OFF_BY_HABIT: Edit =
    |printer| printer.overdue = Overdue { day_ms: DAY_MS, ..Overdue::default() };
pub(super) const MISSED_A_DAY: Edit = |printer| printer.unexplained_days = 0.75;
pub(super) const KNOWN_NIGHTS: Edit = |printer| printer.has_known_nights = true;
pub(super) const MEMBER: Edit = |printer| printer.silence.loss = 1;
/// It fell silent a day before the others.
pub(super) const EARLIER: Edit = |printer| {
    printer.last_seen_ms -= DAY_MS;
    printer.silence.since_ms -= DAY_MS;
    printer.silence.cause_since_ms = printer.silence.cause_since_ms.saturating_sub(DAY_MS);
    printer.overdue.since_ms = Some(ONSET - DAY_MS);
};

/// A site with these ranges, each with its number of printers and the silent ones among them.
pub(super) fn site_of(ranges: impl IntoIterator<Item = (u32, Vec<SilentPrinter>)>) -> SiteSilence<'static> {
    let mut site = SiteSilence {
        settings: &SETTINGS,
        meta: Meta { cluster_version: VERSION_18, ..Meta::default() },
        now: Millis(NOW),
        ranges: Vec::new(),
        printers: Vec::new(),
        losses: LossList::default(),
        expected: 0,
        days_off: DaysOffRecord::default(),
        due_reads: Vec::new(),
    };

    for (range, (devices, silent)) in ranges.into_iter().enumerate() {
        let [high, low] = u16::try_from(range).unwrap().to_be_bytes();
        let prefix = format!("10.{high}.{low}.0/24");
        let missed = silent.len() as u32;
        let row = UnitRow {
            unit: format!("hq:{prefix}"),
            zone: "hq".into(),
            segment: prefix.clone(),
            prefix,
            node: 1,
            devices,
            silent: Some(SilentCounts { missed, offline: missed, ..SilentCounts::default() }),
            ..UnitRow::default()
        };

        let first = site.printers.len();
        for (printer, host) in silent.into_iter().zip(10..=250_u8) {
            let position = site.printers.len();
            let ip = [10, high, low, host].into();
            site.printers.push(SilentPrinter { id: position.to_string(), ip, position, range, ..printer });
        }
        site.expected += u64::from(devices);
        site.ranges.push(SilentRange {
            row,
            printers: first..site.printers.len(),
            is_hidden: false,
            is_paused: false,
            is_read_time: true,
            answered_at_ms: 0,
            rate: None,
        });
    }
    site
}

/// A site with one range of 30 printers.
pub(super) fn site() -> SiteSilence<'static> {
    site_of([(30, Vec::new())])
}

pub(super) fn loss(cause: Cause) -> Loss {
    Loss(LossRow {
        id: 1,
        cause: cause.into(),
        onset_from_ms: ONSET - HOUR_MS,
        onset_to_ms: ONSET,
        ..LossRow::default()
    })
}
