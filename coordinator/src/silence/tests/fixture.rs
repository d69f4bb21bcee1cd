//! Silent printers and their site, built without tables.

use std::sync::LazyLock;

use quire_proto::id::Millis;
use quire_proto::store::{LossList, LossRow, Meta, PrinterSilence, SilenceProbe, UnitRow};

use super::super::cause::{self, Cause};
use super::super::habit::{HOUR_MS, Overdue};
use super::super::loss::Loss;
use super::super::site::{SilentPrinter, SilentRange, SiteSilence};
use crate::settings::Settings;
use crate::store::rows::DAY_MS;

/// When the printers first missed a read.
pub(super) const ONSET: u64 = 20_822 * DAY_MS + 9 * HOUR_MS;
pub(super) const NOW: u64 = ONSET + 3 * HOUR_MS;

static SETTINGS: LazyLock<Settings> = LazyLock::new(Settings::default);

/// An overdue printer in the first range, at which two probes have found this cause.
pub(super) fn showing(cause: Cause) -> SilentPrinter {
    let is_probed = !matches!(cause, Cause::Unprobed | Cause::LoginRejected);
    let probe =
        SilenceProbe { cause: cause.into(), at_ms: NOW, is_confirmed: true, ..SilenceProbe::default() };

    SilentPrinter {
        id: String::new(),
        ip: [10, 0, 0, 10].into(),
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
        shows_fault: cause::looks_like_fault(cause),
        is_old: false,
        likelier_cause: None,
    }
}

/// A site with one range of 30 printers.
pub(super) fn site() -> SiteSilence<'static> {
    let row = UnitRow { devices: 30, ..UnitRow::default() };
    let range = SilentRange { row, printers: 0..0, is_hidden: false, is_paused: false, is_read_time: true };

    SiteSilence {
        settings: &SETTINGS,
        meta: Meta::default(),
        now: Millis(NOW),
        ranges: vec![range],
        printers: Vec::new(),
        losses: LossList::default(),
        expected: 30,
    }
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
