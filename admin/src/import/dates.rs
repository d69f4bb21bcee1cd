//! Parsing of meter dates. The order of day and month is the user's choice, or else what the column's other dates show. No I/O.

use std::collections::BTreeMap;

use jiff::SignedDuration;
use jiff::civil::{Date, DateTime, Time, date};
use jiff::tz::TimeZone;
use quire_proto::id::Millis;
use quire_proto::input::{DateInput, parse_date};

use crate::import::ImportDateOrder::{self, DayFirst, MonthFirst};
use crate::model::period::{self, DAY_MS};
use crate::sheet::values::english_month;
use crate::sheet::{SheetColumn, SheetRow};

/// Tools write an earlier date, such as 1970, for a machine that they never read.
const FIRST_YEAR: i16 = 2000;

/// A date that consists of three numbers and ends with its year, such as `03/11/2026 14:00`.
struct NumericDate<'a> {
    numbers: [i16; 3],
    separator: char,
    time: &'a str,
}

impl<'a> NumericDate<'a> {
    fn parse(text: &'a str) -> Option<Self> {
        let (day, time) = text.split_once(' ').unwrap_or((text, ""));
        let separator = day.chars().find(|c| ['/', '-', '.'].contains(c))?;
        let parts = day.trim_end_matches(',').split(['/', '-', '.']).map(|part| part.parse().ok());
        let numbers: [i16; 3] = parts.collect::<Option<Vec<_>>>()?.try_into().ok()?;
        (numbers[0] <= 31).then_some(NumericDate { numbers, separator, time })
    }

    fn day(&self, order: ImportDateOrder) -> Option<Date> {
        let [first, second, year] = self.numbers;
        let (month, day) = if order == MonthFirst { (first, second) } else { (second, first) };
        let year = if year < 100 { year + 2000 } else { year };
        Date::new(year, month.try_into().ok()?, day.try_into().ok()?).ok()
    }

    /// The order of day and month, if only one order gives a valid date. A short year may also come first, as in
    /// `26/11/03`.
    fn only_order(&self, this_year: i16) -> Option<ImportDateOrder> {
        let may_begin_with_year = self.numbers[2] < 100 && 2000 + self.numbers[0] <= this_year;
        match (self.day(DayFirst), self.day(MonthFirst)) {
            (Some(_), None) if !may_begin_with_year => Some(DayFirst),
            (None, Some(_)) => Some(MonthFirst),
            _ => None,
        }
    }

    /// Whether both orders give valid dates, and those differ.
    fn is_ambiguous(&self) -> bool {
        self.day(DayFirst).zip(self.day(MonthFirst)).is_some_and(|(one, other)| one != other)
    }
}

/// Rewrites a date that has a month's name and ends with its year, such as `31-May-26`, `31. Mai 26 14:00` or
/// `31MAY26`, in the form that [`parse_date`] reads.
fn named_month_date(text: &str) -> Option<String> {
    // Splits off three runs of digits or letters.
    let mut rest = text;
    let mut parts = [""; 3];
    for part in &mut parts {
        rest = rest.trim_start_matches([' ', '-', '/', '.', ',']);
        let is_number = rest.starts_with(|c: char| c.is_ascii_digit());
        let end = rest.find(|c: char| if is_number { !c.is_ascii_digit() } else { !c.is_alphabetic() });
        (*part, rest) = rest.split_at(end.unwrap_or(rest.len()));
    }

    let [first, second, year] = parts;
    let (day, month) = if first.starts_with(char::is_alphabetic) { (second, first) } else { (first, second) };
    // In `31 May 14:00`, the third part is the hour.
    let is_whole = rest.is_empty() || rest.starts_with([' ', ',']);
    if !is_whole || day.len() > 2 || !month.starts_with(char::is_alphabetic) {
        return None;
    }

    let century = if year.len() == 2 { "20" } else { "" };
    Some(format!("{day} {} {century}{year}{rest}", english_month(month).unwrap_or(month)))
}

/// What the dates of one column show about the order of day and month.
#[derive(Default)]
struct OrderEvidence {
    /// The first date that can only have the day first, with its row.
    day_first: Option<String>,
    /// The first date that can only have the month first, with its row.
    month_first: Option<String>,
    has_ambiguous: bool,
    /// Whether some date ends with a four-digit year. If so, a short year comes last too.
    has_long_year: bool,
}

/// How the dates of a file are written.
pub(super) struct DateFormats {
    chosen: Option<ImportDateOrder>,
    /// By sheet and separator: `30.11.2026` says nothing about `03/11/2026`.
    evidence: BTreeMap<(String, char), OrderEvidence>,
    /// The day that has the serial number 0.
    epoch: Date,
    this_year: i16,
}

impl DateFormats {
    pub(super) fn infer(
        rows: &[SheetRow],
        chosen: Option<ImportDateOrder>,
        has_1904_epoch: bool,
        now: Millis,
    ) -> Self {
        let this_year = period::local(now, &TimeZone::UTC).year();

        let mut evidence = BTreeMap::<_, OrderEvidence>::new();
        for row in rows.iter().filter(|row| chosen.is_none() && row.problem.is_none()) {
            let text = row.shown(SheetColumn::MeterDate);
            let Some(numeric) = NumericDate::parse(text) else { continue };

            let column = evidence.entry((row.sheet().to_owned(), numeric.separator)).or_default();
            column.has_ambiguous |= numeric.is_ambiguous();
            column.has_long_year |= numeric.numbers[2] >= FIRST_YEAR;
            let example = match numeric.only_order(this_year) {
                Some(DayFirst) => &mut column.day_first,
                Some(MonthFirst) => &mut column.month_first,
                None => continue,
            };
            example.get_or_insert_with(|| format!("`{text}` in {}", row.place()));
        }

        let epoch = if has_1904_epoch { date(1904, 1, 1) } else { date(1899, 12, 30) };
        DateFormats { chosen, evidence, epoch, this_year }
    }

    /// A note for each column whose order was inferred.
    pub(super) fn notes(&self) -> impl Iterator<Item = String> {
        self.evidence.values().filter(|column| column.has_ambiguous).filter_map(|column| {
            let (first, example) = match (&column.day_first, &column.month_first) {
                (Some(example), None) => ("day", example),
                (None, Some(example)) => ("month", example),
                _ => return None,
            };
            Some(format!("the meter dates are read with the {first} first, because of {example}"))
        })
    }

    /// Decides the order of day and month in a date. The error names two dates of its column that contradict each other.
    fn order(&self, sheet: &str, numeric: &NumericDate<'_>) -> Result<Option<ImportDateOrder>, String> {
        if let Some(known) = self.chosen.or(numeric.only_order(self.this_year)) {
            return Ok(Some(known));
        }

        let column = self.evidence.get(&(sheet.to_owned(), numeric.separator));
        match column.map(|column| (&column.day_first, &column.month_first)) {
            Some((Some(one), Some(other))) if numeric.is_ambiguous() => {
                return Err(format!("its column has both {one} and {other}"));
            }
            Some((Some(_), None)) => return Ok(Some(DayFirst)),
            Some((None, Some(_))) => return Ok(Some(MonthFirst)),
            _ => {}
        }

        // The column does not decide. Where dots are used, the day comes first.
        let has_dots = numeric.separator == '.';
        let is_recent = numeric.day(DayFirst).is_some_and(|day| day.year() >= self.this_year - 1);
        let is_year_last = column.is_some_and(|column| column.has_long_year) || (has_dots && is_recent);
        let is_day_first = is_year_last && (has_dots || !numeric.is_ambiguous());
        Ok(is_day_first.then_some(DayFirst))
    }

    /// Parses a time that a spreadsheet stores as a number of days, such as `46356` or `46356.75`.
    fn serial_time(&self, text: &str) -> Option<DateTime> {
        let (days, fraction) = text.split_once(['.', ',']).unwrap_or((text, "0"));
        if days.len() != 5 || !days.bytes().chain(fraction.bytes()).all(|byte| byte.is_ascii_digit()) {
            return None;
        }

        let seconds = (format!("0.{fraction}").parse::<f64>().ok()? * 86_400.0).round().min(86_399.0);
        let since_epoch = SignedDuration::from_hours(24 * days.parse::<i64>().ok()?)
            + SignedDuration::from_secs_f64(seconds);
        DateTime::from(self.epoch).checked_add(since_epoch).ok()
    }
}

/// The context in which meter dates are parsed.
pub(super) struct MeterDates<'a> {
    pub(super) formats: &'a DateFormats,
    pub(super) zone: &'a TimeZone,
    pub(super) now: Millis,
}

impl MeterDates<'_> {
    fn read(&self, sheet: &str, text: &str) -> Result<Option<DateInput>, String> {
        if let Some(time) = self.formats.serial_time(text) {
            return Ok(Some(DateInput::Local(time)));
        }

        if let Some(numeric) = NumericDate::parse(text)
            && let Some(order) = self.formats.order(sheet, &numeric)?
        {
            let Some(day) = numeric.day(order) else { return Ok(None) };
            return Ok(parse_date(&format!("{day} {}", numeric.time)).ok());
        }

        Ok(parse_date(text).ok().or_else(|| parse_date(&named_month_date(text)?).ok()))
    }

    /// Parses a cell into its day and its time. A day without a time means noon, as for typed meters.
    pub(super) fn parse(&self, sheet: &str, text: &str) -> Result<(Date, Millis), String> {
        let unclear = |why: &str| {
            format!(
                "the meter date `{text}` is not a clear day{why}: write it as in 2026-06-01, or choose the date order"
            )
        };

        let at = match self.read(sheet, text).map_err(|why| unclear(&format!(", because {why}")))? {
            Some(DateInput::Local(local)) if local.time() == Time::midnight() => {
                Millis(period::midnight(local.date(), self.zone).0 + DAY_MS / 2)
            }
            Some(exact @ (DateInput::Local(_) | DateInput::Instant(_))) => exact.start(self.zone, self.now),
            _ => return Err(unclear("")),
        };

        let day = period::local(at, self.zone).date();
        if day > period::local(self.now, self.zone).date() || day.year() < FIRST_YEAR {
            return Err(format!(
                "the meter date `{text}` is in the future or before {FIRST_YEAR}: correct it"
            ));
        }
        Ok((day, at.min(self.now)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::import::read_fleet;

    /// Parses a column of dates, and returns each cell's time or error.
    fn times(cells: &[&str], chosen: Option<ImportDateOrder>, has_1904_epoch: bool) -> Vec<String> {
        let file = format!("Serial;Meter Date\nA;{}", cells.join("\nA;"));
        let rows = read_fleet(file.as_bytes(), &BTreeMap::new()).unwrap().rows;
        let now = "2026-12-28T12:00:00Z".parse().unwrap();
        let formats = DateFormats::infer(&rows, chosen, has_1904_epoch, now);
        let dates = MeterDates { formats: &formats, zone: &TimeZone::UTC, now };

        let parse = |row: &SheetRow| match dates.parse(row.sheet(), row.shown(SheetColumn::MeterDate)) {
            Ok((_, at)) => at.rfc3339()[..16].to_owned(),
            Err(error) => error,
        };
        rows.iter().map(parse).collect()
    }

    #[test]
    fn imported_excel_serial_date_counts_from_the_epoch_of_its_workbook() {
        let noon = "2026-11-30T12:00";
        assert_eq!(
            times(&["46356", "46356.0", "4.6356E+04", "46356,75", "20261130"], None, false),
            [noon, noon, noon, "2026-11-30T18:00", noon]
        );
        assert_eq!(times(&["44894"], None, true), [noon]);

        for error in times(&["25569", "48210"], None, false) {
            assert!(error.contains("in the future or before 2000"), "{error}");
        }
    }

    #[test]
    fn imported_dates_day_month_order_is_inferred_from_the_column_unless_chosen() {
        for (cells, wanted) in [
            (&["03/11/2026", "30/11/2026"][..], "2026-11-03T12:00"),
            (&["03/11/2026 2:30 PM", "11/30/2026"], "2026-03-11T14:30"),
            (&["3-11-26", "30-11-26"], "2026-11-03T12:00"),
            (&["03.11.2026"], "2026-11-03T12:00"),
            (&["03.11.2026", "11.30.2026"], "2026-03-11T12:00"),
            (&["03/03/2026", "30/11/2026", "11/30/2026"], "2026-03-03T12:00"),
            (&["03/11/2026", "04/11/2026", "11/11/2026"], "is not a clear day: write"),
            (&["03/11/2026", "30.11.2026", "31/11/2026", "2026/11/30"], "is not a clear day: write"),
            (&["26/11/03", "26/11/30"], "is not a clear day: write"),
            (
                &["03/11/2026", "30/11/2026", "11/30/2026"],
                "both `30/11/2026` in row 3 and `11/30/2026` in row 4",
            ),
        ] {
            let first = &times(cells, None, false)[0];
            assert!(first.contains(wanted), "{cells:?}: {first}");
        }

        assert_eq!(times(&["03/11/2026", "30/11/2026"], Some(MonthFirst), false)[0], "2026-03-11T12:00");
    }

    #[test]
    fn imported_date_ends_in_a_two_digit_year_if_its_column_or_recent_dotted_form_says_so() {
        for (cells, wanted) in [
            (&["30.11.26", "30.11.2026"][..], "2026-11-30T12:00"),
            (&["03.11.24", "04.11.2026"], "2024-11-03T12:00"),
            (&["15/11/26", "04/11/2026"], "2026-11-15T12:00"),
            (&["15.11.26"], "2026-11-15T12:00"),
            (&["03.11.26 14:30"], "2026-11-03T14:30"),
            (&["03/11/26", "04/11/2026"], "is not a clear day"),
            (&["26.11.03"], "is not a clear day"),
        ] {
            let first = &times(cells, None, false)[0];
            assert!(first.contains(wanted), "{cells:?}: {first}");
        }
    }

    #[test]
    fn imported_date_with_a_month_name_may_have_a_two_digit_year() {
        let cells = ["31-May-26", "31-MAY-26", "31MAY2026", "May 31, 26", "31. Mai 26", "31/mag/2026"];
        assert_eq!(times(&cells, None, false), ["2026-05-31T12:00"; 6]);
        assert_eq!(times(&["3 March 26 2:30 PM"], Some(MonthFirst), false), ["2026-03-03T14:30"]);

        for error in times(&["May-26", "31-May", "31 May 14:00", "31-Jun-26", "31-May-6"], None, false) {
            assert!(error.contains("is not a clear day"), "{error}");
        }
    }
}
