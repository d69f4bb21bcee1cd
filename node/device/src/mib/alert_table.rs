//! Printer conditions from prtAlertTable (RFC 3805 section 2.2.13 and its textual conventions).
//!
//! These conditions are added to those from the bits of hrPrinterDetectedErrorState. A row is interpreted by
//! its code, or by its code and group. Descriptions are meant for people and are never interpreted. A code
//! without a clear meaning gives no condition.
//!
//! In RFC 3805, a row of severity warning(4) reports a single event, and stays in the table after the event. In RFC
//! 1759 it is also the severity of states such as low toner, and many devices still use it that way.
//! `AlertRow::is_ongoing` tells the two apart.

use quire_proto::oid::Oid;
use quire_proto::reading::{Condition, Reading, Supply, SupplyKind, SupplyState};
use quire_snmp::VarBind;

use super::oids;
use crate::read::answers::{SnmpAnswers, has_value, number};

/// Limit on the rows that are interpreted: the newest of those with a known code. A copier with everything open and
/// empty has about a dozen.
const MAX_ROWS: usize = 24;
/// A supply above this percentage counts as refilled, which ends an earlier warning about it.
const REFILLED_PERCENT: u8 = 50;
/// Maximum number of rows watched in the request that also fetches the counters, at about 40 bytes each.
/// A larger table is read again every time.
pub(crate) const MAX_WATCHED_ROWS: usize = 12;

/// The columns that are read for every row, in OID order.
pub(crate) const COLUMNS: [&[u32]; 4] =
    [oids::ALERT_SEVERITY, oids::ALERT_GROUP, oids::ALERT_GROUP_INDEX, oids::ALERT_CODE];

/// The contents of prtAlertTable when it was last read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PrtAlerts {
    /// prtAlertCode of the first rows. An index is never reused (RFC 3805 prtAlertIndex), so if these are unchanged,
    /// so is the table.
    codes: Vec<(Oid, i64)>,
    /// The conditions that the rows report, oldest first.
    conditions: Vec<AlertCondition>,
    supplies: Vec<SupplyAlert>,
}

/// A row that names one supply as low or empty.
#[derive(Clone, Debug, PartialEq, Eq)]
struct SupplyAlert {
    index: u32,
    state: SupplyState,
    /// The row may outlast its cause, so a refill ends it.
    may_be_over: bool,
}

impl SupplyAlert {
    fn apply_to(&self, supply: &mut Supply) {
        let is_refilled = self.may_be_over && supply.percent > Some(REFILLED_PERCENT);
        if is_refilled || supply.state == SupplyState::Empty {
            return;
        }

        // A level above 0 contradicts "empty", but not that the supply needs attention.
        supply.state = if supply.percent.is_some() { SupplyState::Low } else { self.state };
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct AlertCondition {
    condition: Condition,
    /// prtAlertCode of the row.
    source: Oid,
    /// The supply whose refill ends the condition, if the row may outlast its cause.
    ends_with_refill_of: Option<i64>,
}

/// The rows to interpret, oldest first. `device_index` is the hrDeviceIndex if the responder has several printers.
fn newest_rows(answers: &SnmpAnswers, device_index: Option<u32>) -> Vec<(Oid, i64)> {
    let rows = codes(answers, device_index).rev().filter(|(_, code)| is_known_code(*code));
    let mut rows: Vec<(Oid, i64)> = rows.take(MAX_ROWS).collect();
    rows.reverse();
    rows
}

/// The index and code of every row.
fn codes(answers: &SnmpAnswers, device_index: Option<u32>) -> impl DoubleEndedIterator<Item = (Oid, i64)> {
    let rows = answers.rows(oids::ALERT_CODE).filter_map(|(row, code)| Some((row, number(code)?)));
    rows.filter(move |(row, _)| {
        device_index.is_none_or(|device_index| row.arcs().first() == Some(&device_index))
    })
}

/// The cells of the rows to interpret that have not been fetched yet.
pub(crate) fn missing_cells(answers: &SnmpAnswers) -> Vec<Oid> {
    let rows = newest_rows(answers, None).into_iter();
    let cells = rows.flat_map(|(row, _)| COLUMNS.map(|column| oids::oid(column).child(row.arcs())));
    cells.filter(|oid| answers.get(oid).is_none()).collect()
}

/// True for the codes that `AlertRow::conditions` or `AlertRow::cancels` know.
fn is_known_code(code: i64) -> bool {
    let is_generic = matches!(code, 3..=6 | 8..=15 | 18 | 19 | 22 | 30 | 33 | 37 | 38);
    is_generic || matches!(code, 501 | 502 | 801 | 807 | 808 | 901..=903 | 1003 | 1004 | 1101..=1112 | 1115)
}

impl PrtAlerts {
    /// Interprets the rows. `supplies` are those of the same device, which an alert may refer to by index.
    /// `device_index` is the device's hrDeviceIndex if the responder has several printers.
    pub(crate) fn from_answers(
        answers: &SnmpAnswers,
        supplies: &[Supply],
        device_index: Option<u32>,
    ) -> PrtAlerts {
        let mut rows: Vec<AlertRow> = newest_rows(answers, device_index)
            .iter()
            .map(|(index, code)| AlertRow::from_answers(answers, index, *code))
            .collect();
        // A row that was removed during the read has a code and nothing else.
        let has_severities = answers.first(oids::ALERT_SEVERITY).is_some();
        rows.retain(|row| row.severity.is_some() || !has_severities);

        let mut conditions = Vec::new();
        let mut supply_alerts = Vec::new();
        for (position, row) in rows.iter().enumerate() {
            if rows[position + 1..].iter().any(|later| later.cancels(row)) {
                continue;
            }

            if let Some(alert) = row.supply_alert(supplies)
                && row.is_ongoing(Condition::LowToner, &rows)
            {
                supply_alerts.push(alert);
            }

            let may_be_over = row.severity == Some(WARNING) && row.group == Some(MARKER_SUPPLIES);
            let ends_with_refill_of = if may_be_over { row.group_index } else { None };
            for condition in row.conditions(supplies) {
                if row.is_ongoing(condition, &rows) {
                    conditions.push(AlertCondition {
                        condition,
                        source: row.oid.clone(),
                        ends_with_refill_of,
                    });
                }
            }
        }

        // Keeping one row more than the limit marks the table as too large to watch.
        let codes = codes(answers, device_index).take(MAX_WATCHED_ROWS + 1);
        let codes = codes.map(|(row, code)| (oids::oid(oids::ALERT_CODE).child(row.arcs()), code)).collect();
        PrtAlerts { codes, conditions, supplies: supply_alerts }
    }

    /// A table without rows.
    pub(crate) fn empty() -> &'static PrtAlerts {
        static NONE: PrtAlerts =
            PrtAlerts { codes: Vec::new(), conditions: Vec::new(), supplies: Vec::new() };
        &NONE
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.codes.is_empty()
    }

    /// The OIDs whose successors show whether the table is unchanged. Empty if the table has too many rows.
    pub(crate) fn watch_oids(&self) -> impl Iterator<Item = Oid> {
        let rows = self.codes.iter().map(|(oid, _)| oid.clone());
        std::iter::once(oids::oid(oids::ALERT_CODE)).chain(rows).take(self.watch_count())
    }

    /// The number of OIDs that [`PrtAlerts::watch_oids`] yields.
    pub(crate) fn watch_count(&self) -> usize {
        if self.codes.len() <= MAX_WATCHED_ROWS { self.codes.len() + 1 } else { 0 }
    }

    /// True if the successors of [`PrtAlerts::watch_oids`] are the known rows, followed by no further row.
    pub(crate) fn is_unchanged(&self, successors: &[VarBind]) -> bool {
        if successors.len() != self.codes.len() + 1 {
            return false;
        }

        let is_same_row = |((oid, code), successor): (&(Oid, i64), &VarBind)| {
            *oid == successor.oid && number(&successor.value) == Some(*code)
        };
        let after_last = &successors[self.codes.len()];
        let has_new_row = has_value(&after_last.value) && after_last.oid.arcs().starts_with(oids::ALERT_CODE);
        !has_new_row && self.codes.iter().zip(successors).all(is_same_row)
    }

    /// Adds the conditions that the bits of hrPrinterDetectedErrorState did not already give, and the states of supplies.
    pub(crate) fn add_to(&self, reading: &mut Reading) {
        for alert in &self.supplies {
            if let Some(supply) = reading.supplies.iter_mut().find(|supply| supply.index == alert.index) {
                alert.apply_to(supply);
            }
        }

        let mut sources: Vec<String> = reading.sources.get("conditions").cloned().into_iter().collect();
        for AlertCondition { condition, source, ends_with_refill_of } in &self.conditions {
            let is_refilled = |supply: &Supply| {
                Some(i64::from(supply.index)) == *ends_with_refill_of
                    && supply.percent > Some(REFILLED_PERCENT)
            };
            if reading.conditions.contains(condition) || reading.supplies.iter().any(is_refilled) {
                continue;
            }

            reading.conditions.push(*condition);
            let source = source.to_string();
            if !sources.contains(&source) {
                sources.push(source);
            }
        }
        reading.conditions.sort_unstable();

        // The sources are copy-on-write, so a needless write would copy them for this reading.
        if self.conditions.is_empty() || sources.is_empty() {
            return;
        }
        reading.sources.insert("conditions".to_owned(), sources.join("+"));
    }
}

struct AlertRow {
    oid: Oid,
    severity: Option<i64>,
    group: Option<i64>,
    /// prtAlertGroupIndex: the row in that group's table.
    group_index: Option<i64>,
    code: i64,
}

/// PrtAlertSeverityLevelTC critical: the alert has stopped printing.
const CRITICAL: i64 = 3;
/// warning: a single event, or in RFC 1759 a state.
const WARNING: i64 = 4;
/// warningBinaryChangeEvent: a state, whose row is removed when it ends.
const BINARY_WARNING: i64 = 5;

/// PrtAlertGroupTC.
const GENERAL_PRINTER: i64 = 5;
const COVER: i64 = 6;
const INPUT: i64 = 8;
const OUTPUT: i64 = 9;
const MARKER: i64 = 10;
const MARKER_SUPPLIES: i64 = 11;
const MEDIA_PATH: i64 = 13;

impl AlertRow {
    fn from_answers(answers: &SnmpAnswers, index: &Oid, code: i64) -> AlertRow {
        let [severity, group, group_index, _] =
            COLUMNS.map(|column| answers.cell(column, index.arcs()).and_then(number));
        AlertRow { oid: oids::oid(oids::ALERT_CODE).child(index.arcs()), severity, group, group_index, code }
    }

    /// Whether `condition` holds for as long as this row is in `table`. False if the row reports a single event.
    fn is_ongoing(&self, condition: Condition, table: &[AlertRow]) -> bool {
        if self.severity != Some(WARNING) {
            return true;
        }
        if condition == Condition::DoorOpen {
            // Without rows for closed covers, this is a single event. A device that logs them (codes 4, 6, 19 and 502)
            // has not closed this cover yet.
            return table.iter().any(|row| matches!(row.code, 4 | 6 | 19 | 502));
        }

        // These stop the printer, so a row would be critical while they last.
        let stops_printer =
            [Condition::Jammed, Condition::Offline, Condition::MarkerSupplyMissing].contains(&condition);
        !stops_printer && !table.iter().any(|row| row.severity == Some(BINARY_WARNING))
    }

    /// True if this row reports that the cover of an earlier row is closed again. Devices that do not remove
    /// a warning when its cause is gone (RFC 3805 section 2.2.13.4, unary alerts) add such a row.
    fn cancels(&self, earlier: &AlertRow) -> bool {
        let closed = matches!((earlier.code, self.code), (3, 4) | (5, 6) | (18, 19) | (501, 502));
        closed && (self.group, self.group_index) == (earlier.group, earlier.group_index)
    }

    /// PrtAlertCodeTC as conditions.
    fn conditions(&self, supplies: &[Supply]) -> Vec<Condition> {
        let critical = self.severity == Some(CRITICAL);
        let empty_input = || {
            if critical {
                vec![Condition::NoPaper, Condition::InputTrayEmpty]
            } else {
                vec![Condition::InputTrayEmpty]
            }
        };

        let condition = match self.code {
            3 | 5 | 501 => Condition::DoorOpen,
            8 => Condition::Jammed,
            9..=18 => return self.subunit_conditions(supplies, &empty_input),
            22 if self.group == Some(GENERAL_PRINTER) => Condition::Offline,
            // Unrecoverable failure of a subunit, or failure of its motor, timing or thermistor; also of the fuser's.
            30 | 33 | 37 | 38 | 1003 | 1004 if critical => Condition::ServiceRequested,
            801 => Condition::InputTrayMissing,
            807 => Condition::LowPaper,
            808 => return empty_input(),
            901 => Condition::OutputTrayMissing,
            902 => Condition::OutputNearFull,
            903 => Condition::OutputFull,
            1101..=1103 => Condition::NoToner,
            1104..=1106 => Condition::LowToner,
            1107 | 1108 => Condition::WasteNearFull,
            1109 | 1110 => Condition::WasteFull,
            1111 => Condition::DrumNearEnd,
            1112 => Condition::DrumEnd,
            1115 => Condition::MarkerSupplyMissing,
            _ => return Vec::new(),
        };
        vec![condition]
    }

    /// The codes 9 to 18, which all groups share: missing, life almost over, life over, almost empty, empty, almost
    /// full, full, near or at a limit, opened.
    fn subunit_conditions(
        &self,
        supplies: &[Supply],
        empty_input: &dyn Fn() -> Vec<Condition>,
    ) -> Vec<Condition> {
        let condition = match (self.group, self.code) {
            (Some(INPUT), 9) => Condition::InputTrayMissing,
            (Some(INPUT), 12) => Condition::LowPaper,
            (Some(INPUT), 13) => return empty_input(),
            (Some(OUTPUT), 9) => Condition::OutputTrayMissing,
            (Some(OUTPUT), 14) => Condition::OutputNearFull,
            (Some(OUTPUT), 15) => Condition::OutputFull,
            (Some(MARKER_SUPPLIES), 9) => Condition::MarkerSupplyMissing,
            (Some(MARKER_SUPPLIES), code) => return self.supply_conditions(supplies, code),
            (Some(GENERAL_PRINTER | COVER | MARKER | MEDIA_PATH), 18) => Condition::DoorOpen,
            (_, _) => return Vec::new(),
        };
        vec![condition]
    }

    /// What the row says about the supply that it names. A code for another kind of supply shows that the index is wrong.
    fn supply_alert(&self, supplies: &[Supply]) -> Option<SupplyAlert> {
        if self.group != Some(MARKER_SUPPLIES) {
            return None;
        }
        let index = u32::try_from(self.group_index?).ok()?;
        let supply = supplies.iter().find(|supply| supply.index == index)?;

        let state = match (supply.kind, self.code) {
            (SupplyKind::Toner | SupplyKind::Ink, 1104..=1106)
            | (SupplyKind::WasteToner, 14 | 1107 | 1108)
            | (SupplyKind::Drum, 1111)
            | (_, 10 | 12) => SupplyState::Low,
            (SupplyKind::Toner | SupplyKind::Ink, 1101..=1103)
            | (SupplyKind::WasteToner, 15 | 1109 | 1110)
            | (SupplyKind::Drum, 1112)
            | (_, 11) => SupplyState::Empty,
            (kind, 13) if kind != SupplyKind::WasteToner => SupplyState::Empty,
            (_, _) => return None,
        };
        Some(SupplyAlert { index, state, may_be_over: self.severity == Some(WARNING) })
    }

    /// The meaning of a code depends on the kind of supply. A supply that the device does not list gives no
    /// condition.
    fn supply_conditions(&self, supplies: &[Supply], code: i64) -> Vec<Condition> {
        let index = self.group_index.and_then(|index| u32::try_from(index).ok());
        let Some(supply) = supplies.iter().find(|supply| Some(supply.index) == index) else {
            return Vec::new();
        };

        let condition = match (supply.kind, code) {
            (SupplyKind::Toner | SupplyKind::Ink, 10 | 12) => Condition::LowToner,
            (SupplyKind::Toner | SupplyKind::Ink, 11 | 13) => Condition::NoToner,
            (SupplyKind::Drum, 10) => Condition::DrumNearEnd,
            (SupplyKind::Drum, 11) => Condition::DrumEnd,
            (SupplyKind::WasteToner, 14) => Condition::WasteNearFull,
            (SupplyKind::WasteToner, 15) => Condition::WasteFull,
            (_, _) => return Vec::new(),
        };
        vec![condition]
    }
}

#[cfg(test)]
mod tests {
    use crate::responder::{MemoryResponder, ResponderQuirk};
    use quire_proto::reading::Via;

    const PRINTER: &str = "\
1.3.6.1.2.1.1.1.0|4|Test Printer
1.3.6.1.2.1.25.3.5.1.1.1|2|3
1.3.6.1.2.1.25.3.5.1.2.1|4x|20
1.3.6.1.2.1.43.10.2.1.4.1.1|65|1000
1.3.6.1.2.1.43.11.1.1.5.1.1|2|3
1.3.6.1.2.1.43.11.1.1.5.1.2|2|4
1.3.6.1.2.1.43.11.1.1.5.1.3|2|9
1.3.6.1.2.1.43.11.1.1.6.1.1|4|Black Toner
1.3.6.1.2.1.43.11.1.1.6.1.2|4|Waste Toner
1.3.6.1.2.1.43.11.1.1.6.1.3|4|Drum
";

    /// An alert row: index, severity, group, group index and code.
    type Row = (u32, i64, i64, i64, i64);

    /// The recording of a printer with these alert rows.
    fn printer_with(rows: &[Row]) -> String {
        let mut text = PRINTER.to_owned();
        for column in [2, 4, 5, 7] {
            for (index, severity, group, group_index, code) in rows {
                let value = [*severity, 0, *group, *group_index, 0, *code][column - 2];
                text += &format!("1.3.6.1.2.1.43.18.1.1.{column}.1.{index}|2|{value}\n");
            }
        }
        text
    }

    /// The conditions of a printer with these alert rows.
    fn conditions(rows: &[Row]) -> Vec<&'static str> {
        let reading = MemoryResponder::parse(&printer_with(rows)).read(Via::SnmpV2c, None).0.reading.unwrap();
        reading.conditions.iter().map(|condition| condition.word()).collect()
    }

    #[test]
    fn printer_alert_rows_add_conditions_to_the_error_bits_without_duplicates() {
        assert_eq!(conditions(&[]), ["low-toner"]);
        assert_eq!(conditions(&[(7, 4, 11, 1, 1104)]), ["low-toner"]);
        assert_eq!(
            conditions(&[(7, 3, 6, 1, 3), (9, 3, 13, 1, 8), (12, 4, 6, 2, 501)]),
            ["low-toner", "door-open", "jammed"]
        );

        let responder =
            MemoryResponder::parse(&printer_with(&[(7, 4, 11, 1, 1104), (8, 3, 13, 1, 8), (9, 3, 13, 2, 8)]));
        let reading = responder.read(Via::SnmpV2c, None).0.reading.unwrap();
        assert_eq!(
            reading.sources["conditions"], "1.3.6.1.2.1.25.3.5.1.2.1+1.3.6.1.2.1.43.18.1.1.7.1.8",
            "a row that adds nothing is no source"
        );
    }

    #[test]
    fn empty_tray_alert_means_no_paper_only_if_critical() {
        assert_eq!(conditions(&[(1, 4, 8, 2, 808)]), ["low-toner", "input-tray-empty"]);
        assert_eq!(conditions(&[(1, 3, 8, 2, 808)]), ["no-paper", "low-toner", "input-tray-empty"]);
        assert_eq!(conditions(&[(1, 5, 8, 2, 12)]), ["low-paper", "low-toner"]);
    }

    #[test]
    fn generic_printer_alert_code_maps_to_a_condition_by_group_and_group_index() {
        assert_eq!(conditions(&[(1, 5, 8, 1, 9)]), ["low-toner", "input-tray-missing"]);
        assert_eq!(conditions(&[(1, 5, 9, 1, 15)]), ["low-toner", "output-full"]);
        assert_eq!(conditions(&[(1, 5, 11, 1, 13)]), ["low-toner", "no-toner"]);
        assert_eq!(conditions(&[(1, 5, 11, 2, 15)]), ["low-toner", "waste-full"]);
        assert_eq!(conditions(&[(1, 5, 11, 3, 10)]), ["low-toner", "drum-near-end"]);

        // An empty drum, an unlisted supply, a full input tray and a warm-up have no `Condition`.
        let without_condition = [(1, 5, 11, 3, 13), (2, 5, 11, 9, 13), (3, 5, 8, 1, 15), (4, 5, 10, 1, 24)];
        assert_eq!(conditions(&without_condition), ["low-toner"]);
        assert_eq!(conditions(&[(1, 1, 1, -1, 1), (2, 4, 5, 1, 503), (3, 0, 0, 0, 0)]), ["low-toner"]);
    }

    #[test]
    fn printer_failure_alert_gives_service_requested_only_if_critical() {
        assert_eq!(conditions(&[(1, 3, 10, 1, 1004)]), ["low-toner", "service-requested"]);
        assert_eq!(conditions(&[(1, 4, 10, 1, 1004)]), ["low-toner"]);
    }

    #[test]
    fn printer_cover_that_was_closed_again_is_not_reported_open() {
        assert_eq!(conditions(&[(1, 4, 6, 1, 3), (2, 4, 6, 1, 4)]), ["low-toner"]);
        assert_eq!(conditions(&[(1, 4, 6, 1, 3), (2, 4, 6, 2, 4)]), ["low-toner", "door-open"]);
        assert_eq!(conditions(&[(1, 4, 6, 1, 4), (2, 4, 6, 1, 3)]), ["low-toner", "door-open"]);
    }

    #[test]
    fn printer_alert_for_a_one_time_event_gives_no_condition() {
        // A jam, an open cover, going offline, a missing cartridge.
        for (group, code, word) in
            [(13, 8, "jammed"), (6, 3, "door-open"), (5, 22, "offline"), (11, 1115, "marker-supply-missing")]
        {
            assert_eq!(conditions(&[(1, 4, group, 1, code)]), ["low-toner"]);
            for severity in [3, 5] {
                assert_eq!(conditions(&[(1, severity, group, 1, code)]), ["low-toner", word]);
            }
        }

        let tray = (1, 4, 8, 2, 808);
        let drum = (2, 5, 11, 3, 1111);
        assert_eq!(
            conditions(&[tray, drum]),
            ["low-toner", "drum-near-end"],
            "this device gives states severity 5"
        );
    }

    #[test]
    fn printer_alert_about_a_supply_ends_with_its_refill() {
        let mut plan = None;
        for (level, expected) in [(3, 2), (100, 1), (99, 1)] {
            let levels =
                format!("1.3.6.1.2.1.43.11.1.1.8.1.2|2|100\n1.3.6.1.2.1.43.11.1.1.9.1.2|2|{level}\n");
            let text = format!(
                "{}{levels}1.3.6.1.2.1.43.5.1.1.17.1|4|SER12345",
                printer_with(&[(1, 4, 11, 2, 1107)])
            );
            let responder = MemoryResponder::parse(&text);

            let finished = responder.read(Via::SnmpV2c, plan).0;
            assert_eq!(finished.reading, responder.read(Via::SnmpV2c, None).0.reading);
            assert_eq!(finished.reading.unwrap().conditions.len(), expected, "{level}");
            plan = Some(finished.plan);
        }
    }

    #[test]
    fn long_printer_alert_table_yields_its_newest_rows_in_few_requests() {
        for (count, step) in [(4, 1), (17, 1), (30, 1000), (33, 1), (199, 3), (251, 1), (3000, 1)] {
            // An old state, events with an unknown code, a cover that was closed again, and a new jam.
            let mut rows: Vec<Row> = (1..=count).map(|n| (n * step, 4, 5, 1, 23)).collect();
            rows[0] = (step, 5, 8, 1, 807);
            let last = [(4, 6, 1, 3), (4, 6, 1, 4), (3, 13, 1, 8)];
            for (row, (severity, group, group_index, code)) in
                rows.iter_mut().rev().zip(last.into_iter().rev())
            {
                *row = (row.0, severity, group, group_index, code);
            }

            let mut responder = MemoryResponder::parse(&printer_with(&rows));
            for (quirk, via, max_packets) in [
                (ResponderQuirk::Good, Via::SnmpV2c, 25),
                (ResponderQuirk::V1, Via::SnmpV1, 70),
                (ResponderQuirk::Small(9), Via::SnmpV2c, 90),
            ] {
                responder.quirk = quirk;
                let mut plan = None;
                for _ in 0..3 {
                    let (finished, cost) = responder.read(via, plan);
                    assert!(
                        finished.complete && cost.packets <= max_packets,
                        "{count} {quirk:?}: {}",
                        cost.packets
                    );

                    let conditions = finished.reading.unwrap().conditions;
                    let words: Vec<&str> = conditions.iter().map(|condition| condition.word()).collect();
                    assert_eq!(words, ["low-paper", "low-toner", "jammed"], "{count} {quirk:?}");
                    plan = Some(finished.plan);
                }
            }
        }
    }

    #[test]
    fn oldest_printer_alert_rows_beyond_the_limit_are_dropped() {
        let rows = (1..100).map(|n| if n < 50 { (n, 3, 13, 1, 8) } else { (n, 5, 9, 1, 903) });
        assert_eq!(conditions(&rows.collect::<Vec<_>>()), ["low-toner", "output-full"]);
    }

    #[test]
    fn every_printer_alert_code_that_gives_a_condition_is_a_known_code() {
        for (code, group) in (0..2000).flat_map(|code| (5..14).map(move |group| (code, group))) {
            let row = super::AlertRow {
                oid: Default::default(),
                severity: Some(3),
                group: Some(group),
                group_index: None,
                code,
            };
            assert!(row.conditions(&[]).is_empty() || super::is_known_code(code), "{code}");
        }
    }

    /// The states of toner, waste box and drum with these levels and no capacities, in a first and a repeated read.
    fn states(levels: [i64; 3], rows: &[Row]) -> Vec<&'static str> {
        let mut text = printer_with(rows);
        for (row, level) in (1..).zip(levels) {
            text += &format!("1.3.6.1.2.1.43.11.1.1.9.1.{row}|2|{level}\n");
        }

        let responder = MemoryResponder::parse(&text);
        let (first, _) = responder.read(Via::SnmpV2c, None);
        let (again, _) = responder.read(Via::SnmpV2c, Some(first.plan));
        assert_eq!(again.reading, first.reading);

        first.reading.unwrap().supplies.iter().map(|supply| supply.state.word()).collect()
    }

    #[test]
    fn supply_named_by_a_printer_alert_is_reported_low() {
        assert_eq!(states([-3, -3, -3], &[(7, 4, 11, 1, 12)]), ["low", "some", "some"]);
        assert_eq!(states([-3, -3, -3], &[(7, 5, 11, 2, 1107), (8, 5, 11, 3, 10)]), ["some", "low", "low"]);
        assert_eq!(states([-3, -3, -3], &[(7, 4, 11, 3, 1104)]), ["some"; 3], "a drum has no toner");
    }

    #[test]
    fn a_waste_box_at_0_without_a_capacity_is_full_only_with_an_alert() {
        assert_eq!(states([0, 0, -3], &[]), ["empty", "unknown", "some"]);
        assert_eq!(states([0, 0, -3], &[(7, 3, 11, 2, 1109)]), ["empty", "empty", "some"]);
    }
}
