//! Writers of CSV and xlsx files, which take one line at a time.

use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::path::Path;

use jiff::civil::{Date, DateTime};
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use quire_proto::input::csv_text;
use rust_xlsxwriter::{Format, Workbook, Worksheet};
use serde_json::Value;

use crate::export::cells::{DatePattern, DecimalMark};
use crate::export::columns::{self, CellSource};
use crate::export::{ExportFormat, ExportStyle};
use crate::list::writer::{UTF8_BOM, cell};

/// Rows of a worksheet below its header. Further rows go into the next worksheet.
const LINES_PER_SHEET: u32 = 1_048_575;
/// Excel's limit for a cell.
const MAX_CELL_BYTES: usize = 32_767;
/// The day that has the serial number 0 in a workbook.
const EXCEL_EPOCH: DateTime = DateTime::constant(1899, 12, 30, 0, 0, 0, 0);

/// The typed content of a cell.
enum Cell<'v> {
    Value(&'v Value),
    Amount(&'v str),
    Time(&'v str),
    Day(Date),
}

/// Reads the cells of a line's JSON.
struct CellReader {
    /// Each column's source, with the keys of its path.
    sources: Vec<(CellSource, Vec<&'static str>)>,
    /// Each column's constant text, which is empty except in `constant` columns.
    constants: Vec<Value>,
    dates: Option<DatePattern>,
}

impl CellReader {
    fn new(style: &ExportStyle) -> Self {
        let sources = style.columns.iter().map(|column| {
            let source = columns::find(&column.column).map_or(CellSource::Empty, |(_, source)| source);
            let path = match source {
                CellSource::Value(path)
                | CellSource::Time(path)
                | CellSource::Day(path)
                | CellSource::Amount(path) => path,
                CellSource::Extra(name) => return (source, vec!["used", name]),
                CellSource::LastDay => "to",
                CellSource::Empty | CellSource::Constant => "",
            };
            (source, path.split('.').collect())
        });

        CellReader {
            sources: sources.collect(),
            constants: style.columns.iter().map(|column| column.value.as_str().into()).collect(),
            dates: style.cells.date_pattern.as_deref().and_then(|text| DatePattern::parse(text).ok()),
        }
    }

    fn cells<'v>(&'v self, line: &'v Value, zone: &TimeZone) -> impl Iterator<Item = Option<Cell<'v>>> {
        self.sources.iter().zip(&self.constants).map(move |((source, path), constant)| {
            let value = match source {
                CellSource::Constant => constant,
                _ => path.iter().try_fold(line, |value, key| value.get(key))?,
            };
            if value.is_null() {
                return None;
            }

            Some(match source {
                CellSource::Value(_) | CellSource::Extra(_) | CellSource::Empty | CellSource::Constant => {
                    Cell::Value(value)
                }
                CellSource::Amount(_) => Cell::Amount(value.as_str()?),
                CellSource::Time(_) => Cell::Time(value.as_str()?),
                CellSource::Day(_) => Cell::Day(local_time(value.as_str()?, zone)?.date()),
                CellSource::LastDay => {
                    // A period that ends at midnight does not include the day that begins then.
                    let end = local_time(value.as_str()?, zone)?;
                    Cell::Day(end.saturating_sub(SignedDuration::from_millis(1)).date())
                }
            })
        })
    }
}

fn local_time(time: &str, zone: &TimeZone) -> Option<DateTime> {
    time.parse::<Timestamp>().ok().map(|at| zone.to_datetime(at))
}

/// Writes `lines`, each with its time zone, to `file`. A workbook needs temporary files, which are made in `scratch`.
pub(super) fn write(
    file: &File,
    style: &ExportStyle,
    scratch: &Path,
    lines: impl Iterator<Item = (Value, TimeZone)>,
) -> anyhow::Result<()> {
    let reader = CellReader::new(style);
    match style.format {
        ExportFormat::Csv => write_csv(file, style, &reader, lines),
        ExportFormat::Xlsx => {
            let mut workbook = Workbook::new();
            workbook.set_tempdir(scratch)?;
            fill_workbook(&mut workbook, style, &reader, lines, LINES_PER_SHEET)?;

            let mut out = BufWriter::new(file);
            workbook.save_to_writer(&mut out)?;
            Ok(out.flush()?)
        }
    }
}

fn write_csv(
    mut file: &File,
    style: &ExportStyle,
    reader: &CellReader,
    lines: impl Iterator<Item = (Value, TimeZone)>,
) -> anyhow::Result<()> {
    if style.byte_order_mark {
        file.write_all(UTF8_BOM)?;
    }
    let mut out = csv::WriterBuilder::new()
        .delimiter(style.delimiter.byte())
        .buffer_capacity(64 << 10)
        .from_writer(file);
    out.write_record(style.columns.iter().map(|column| csv_text(&column.header).into_owned()))?;

    let fraction = style.cells.fraction();
    let format_date =
        |at: DateTime| reader.dates.as_ref().map(|dates| at.strftime(&dates.strftime).to_string());

    for (line, zone) in lines {
        for content in reader.cells(&line, &zone) {
            let text = match content {
                None => String::new(),
                Some(Cell::Value(Value::Number(number))) => format!("{number}{fraction}"),
                Some(Cell::Value(value)) => csv_text(&cell(value)).into_owned(),
                Some(Cell::Amount(amount)) if style.cells.decimal_mark == DecimalMark::Comma => {
                    amount.replace('.', ",")
                }
                Some(Cell::Amount(amount)) => amount.to_owned(),
                Some(Cell::Time(time)) if reader.dates.is_none() => time.to_owned(),
                Some(Cell::Time(time)) => local_time(time, &zone).and_then(format_date).unwrap_or_default(),
                Some(Cell::Day(day)) => format_date(day.into()).unwrap_or_else(|| day.to_string()),
            };
            out.write_field(text)?;
        }
        out.write_record(None::<&[u8]>)?;
    }

    Ok(out.flush()?)
}

/// The number formats of a workbook's cells.
struct NumberFormats {
    time: Format,
    day: Format,
    /// Indexed by the number of decimals.
    amounts: [Format; 4],
}

impl NumberFormats {
    fn new(dates: Option<&DatePattern>) -> Self {
        let format = |pattern: &str| Format::new().set_num_format(pattern);
        let date_pattern = dates.map(|dates| dates.excel.as_str());
        NumberFormats {
            time: format(date_pattern.unwrap_or("yyyy-mm-dd hh:mm")),
            day: format(date_pattern.unwrap_or("yyyy-mm-dd")),
            amounts: ["0", "0.0", "0.00", "0.000"].map(format),
        }
    }
}

/// Writes `lines` into as many worksheets as they need, and at least one.
fn fill_workbook(
    workbook: &mut Workbook,
    style: &ExportStyle,
    reader: &CellReader,
    lines: impl Iterator<Item = (Value, TimeZone)>,
    lines_per_sheet: u32,
) -> anyhow::Result<()> {
    let formats = NumberFormats::new(reader.dates.as_ref());
    let mut lines = lines.peekable();

    for number in 1.. {
        let sheet = workbook.add_worksheet_with_constant_memory()?;
        sheet.set_name(if number == 1 { "Usage".to_owned() } else { format!("Usage {number}") })?;
        write_header(sheet, style, reader)?;

        let mut last_row = 0;
        for (row, (line, zone)) in (1..=lines_per_sheet).zip(lines.by_ref()) {
            for (column, content) in (0..).zip(reader.cells(&line, &zone)) {
                if let Some(content) = content {
                    write_cell(sheet, row, column, content, &zone, &formats)?;
                }
            }
            last_row = row;
        }
        sheet.autofilter(0, 0, last_row, u16::try_from(style.columns.len().saturating_sub(1))?)?;

        if lines.peek().is_none() {
            break;
        }
    }
    Ok(())
}

fn write_cell(
    sheet: &mut Worksheet,
    row: u32,
    column: u16,
    content: Cell<'_>,
    zone: &TimeZone,
    formats: &NumberFormats,
) -> anyhow::Result<()> {
    match content {
        Cell::Value(Value::Null) => return Ok(()),
        Cell::Value(Value::Bool(flag)) => sheet.write_boolean(row, column, *flag)?,
        Cell::Value(Value::Number(number)) => {
            sheet.write_number(row, column, number.as_f64().unwrap_or_default())?
        }
        Cell::Value(value) => {
            let mut text = cell(value);
            text.truncate(text.floor_char_boundary(MAX_CELL_BYTES));
            sheet.write_string(row, column, quire_proto::text::strip_bidi(&text))?
        }
        Cell::Amount(amount) => {
            let decimals = amount.split_once('.').map_or(0, |(_, fraction)| fraction.len());
            let format = &formats.amounts[decimals.min(formats.amounts.len() - 1)];
            sheet.write_number_with_format(row, column, amount.parse::<f64>()?, format)?
        }
        Cell::Time(time) => match local_time(time, zone) {
            Some(at) => sheet.write_number_with_format(row, column, excel_serial(at), &formats.time)?,
            None => sheet.write_string(row, column, time)?,
        },
        Cell::Day(day) => {
            sheet.write_number_with_format(row, column, excel_serial(day.into()), &formats.day)?
        }
    };
    Ok(())
}

/// A time as a workbook stores it: days since [`EXCEL_EPOCH`].
fn excel_serial(at: DateTime) -> f64 {
    at.duration_since(EXCEL_EPOCH).as_secs() as f64 / 86_400.0
}

fn write_header(sheet: &mut Worksheet, style: &ExportStyle, reader: &CellReader) -> anyhow::Result<()> {
    let bold = Format::new().set_bold();
    for (index, (column, (source, _))) in (0..).zip(style.columns.iter().zip(&reader.sources)) {
        // A spreadsheet shows `###` for a date or a number that does not fit.
        let content_width = match source {
            CellSource::Time(_) | CellSource::Day(_) | CellSource::LastDay if reader.dates.is_some() => 20,
            CellSource::Time(_) => 17,
            CellSource::Value("customer" | "site" | "serial" | "model" | "name" | "location") => 24,
            _ => 12,
        };
        let header_width = u32::try_from(column.header.chars().count())? + 4;
        sheet.set_column_width(index, header_width.max(content_width))?;
        sheet.write_string_with_format(0, index, &column.header, &bold)?;
    }

    sheet.set_freeze_panes(1, 0)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use calamine::{Data, Reader as _, Xlsx};
    use serde_json::json;

    use super::*;
    use crate::export::CsvDelimiter;
    use crate::export::columns::LayoutColumn;

    #[test]
    fn xlsx_export_has_local_dates_and_overflows_onto_further_sheets() {
        let style = ExportStyle {
            format: ExportFormat::Xlsx,
            columns: ["total", "first day", "last day", "end", "name"].map(LayoutColumn::named).into(),
            cells: Default::default(),
            delimiter: CsvDelimiter::Comma,
            byte_order_mark: false,
        };
        let line = |n: u64| {
            json!({"used": {"total": n}, "from": "2026-10-31T23:00:00.000Z", "to": "2026-11-30T23:00:00.000Z",
                   "end": {"at": "2026-11-30T17:00:00.000Z"}, "name": "ü".repeat(40_000)})
        };

        let reader = CellReader::new(&style);
        let mut workbook = Workbook::new();
        fill_workbook(
            &mut workbook,
            &style,
            &reader,
            (1..=4).map(|n| (line(n), TimeZone::fixed(jiff::tz::offset(1)))),
            2,
        )
        .unwrap();

        let mut saved = Xlsx::new(Cursor::new(workbook.save_to_buffer().unwrap())).unwrap();
        assert_eq!(saved.sheet_names(), ["Usage", "Usage 2"]);
        let sheet = saved.worksheet_range("Usage 2").unwrap();
        let rows: Vec<&[Data]> = sheet.rows().collect();
        assert_eq!((rows.len(), &rows[0][0], &rows[1][0]), (3, &"total".into(), &Data::Float(3.0)));

        let serials: Vec<f64> = rows[2][1..4]
            .iter()
            .map(|cell| if let Data::DateTime(at) = cell { at.as_f64() } else { panic!("{cell:?}") })
            .collect();
        // 1 November, 30 November, and 18:00 on that day.
        assert_eq!(serials, [46_327.0, 46_356.0, 46_356.75]);
    }
}
