//! Reading of a CSV or xlsx file into the rows below its header.
//!
//! The header is the first row that names the serial number and at least one value to import. It also decides the
//! delimiter of a CSV file, and which sheets of a workbook are read. Memory is bounded by the limits below.

use std::collections::BTreeMap;
use std::io::{Cursor, Read as _};

use calamine::{DataRef, Reader as _, SheetType, SheetVisible, Xlsx};
use quire_proto::input::{BadText, csv_text, decode_text, normalize_name};
use serde::{Deserialize, Serialize};

use crate::equipment::headings::{SheetColumn, column_of};

/// Size limit of a file. Quire's own export of 100,000 devices fits.
pub const MAX_SHEET_BYTES: usize = 32 << 20;
/// Size limit of all parts of a workbook, unpacked.
const MAX_UNPACKED_BYTES: u64 = 128 << 20;
/// Limit on the rows that have a value.
pub(crate) const MAX_SHEET_ROWS: usize = 200_000;
/// Limit on the visible sheets of a workbook.
const MAX_SHEETS: usize = 500;
/// The columns of a worksheet.
const MAX_COLUMNS: u32 = 16_384;
/// Rows that are not empty and may stand above the header.
const MAX_TITLE_ROWS: usize = 50;
/// A longer cell is cut. No valid value is that long.
const MAX_CELL_CHARS: usize = 200;
/// Spreadsheets keep 15 digits of a number.
const FIRST_ROUNDED_NUMBER: f64 = 1e15;

const NO_HEADER: &str = "no header was found: the file needs a row with the heading `Serial number`, and with \
                         `Managed`, `Equipment ID` or both";

/// The cells of one row that the import uses, as text. An absent cell is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SheetRow {
    /// The sheet's name; empty for a CSV file.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) sheet: String,
    /// As a spreadsheet numbers it.
    pub(super) row: u32,
    pub(super) serial: String,
    pub(super) managed: String,
    pub(super) equipment_id: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) site: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) device: String,
    /// Why the cells cannot be trusted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) problem: Option<String>,
}

/// The rows of a CSV or xlsx file.
///
/// # Errors
/// A message for the user, if the file cannot be read or has no header.
pub fn read_sheet(file: &[u8]) -> Result<Vec<SheetRow>, String> {
    let rows = match file {
        _ if file.len() > MAX_SHEET_BYTES => return Err(too_large()),
        [b'P', b'K', 3, 4, ..] => read_workbook(file)?,
        [0xd0, 0xcf, 0x11, 0xe0, ..] => {
            return Err(
                "this is an .xls file or has a password: save it as .xlsx or CSV, without one".to_owned()
            );
        }
        _ => read_text(file)?,
    };
    if rows.is_empty() {
        return Err("the file has no rows below its header: add one row for each device".to_owned());
    }
    Ok(rows)
}

pub(crate) fn too_large() -> String {
    format!("the file is larger than {} MB: split it, or remove other columns", MAX_SHEET_BYTES >> 20)
}

/// A cell's text, or for a date or an error its description.
type CellText = Result<String, String>;

/// Finds the header among the rows of one sheet, and collects the rows below it.
#[derive(Default)]
struct RowCollector {
    sheet: String,
    /// The known columns by their index. Empty until the header is found.
    columns: BTreeMap<usize, SheetColumn>,
    titles: usize,
    /// The message for a row that names the serial number and no value.
    incomplete_header: Option<String>,
    /// The number of cells in the header of a CSV file.
    width: Option<usize>,
    rows: Vec<SheetRow>,
}

impl RowCollector {
    fn has_header(&self) -> bool {
        !self.columns.is_empty()
    }

    fn gave_up(&self) -> bool {
        self.titles > MAX_TITLE_ROWS
    }

    /// Takes the cells of a row that are not empty, by their index.
    fn push(&mut self, number: u32, cells: &BTreeMap<usize, CellText>) -> Result<(), String> {
        if cells.is_empty() {
            return Ok(());
        }
        if !self.has_header() {
            return self.try_header(number, cells);
        }
        let mut row = SheetRow { sheet: self.sheet.clone(), row: number, ..SheetRow::default() };
        for (index, column) in &self.columns {
            let (field, name) = match column {
                SheetColumn::Serial => (&mut row.serial, Some("serial number")),
                SheetColumn::Managed => (&mut row.managed, Some("managed")),
                SheetColumn::EquipmentId => (&mut row.equipment_id, Some("equipment ID")),
                SheetColumn::Site => (&mut row.site, None),
                SheetColumn::Device => (&mut row.device, None),
            };
            match (cells.get(index), name) {
                (Some(Ok(text)), _) => field.clone_from(text),
                (Some(Err(what)), Some(name)) => {
                    row.problem =
                        Some(format!("the {name} cell holds {what}: format it as text and type it again"));
                }
                (Some(Err(_)) | None, _) => {}
            }
        }
        if self.width.is_some_and(|width| cells.keys().any(|index| *index >= width)) {
            let why =
                "the row has more cells than the header: put quotes around text that contains the delimiter";
            row.problem = Some(why.to_owned());
        }
        if self.rows.len() >= MAX_SHEET_ROWS {
            return Err(too_many_rows());
        }
        // Reports repeat their header on each page.
        if column_of(&row.serial) != Some(SheetColumn::Serial) {
            self.rows.push(row);
        }
        Ok(())
    }

    fn try_header(&mut self, number: u32, cells: &BTreeMap<usize, CellText>) -> Result<(), String> {
        let headings = cells.iter().filter_map(|(index, cell)| Some((*index, cell.as_deref().ok()?)));
        let known: Vec<_> =
            headings.filter_map(|(index, text)| Some((index, text, column_of(text)?))).collect();
        let named = |wanted| known.iter().filter(|known| known.2 == wanted).map(|known| known.1).collect();
        let [serials, flags, ids]: [Vec<&str>; 3] =
            [SheetColumn::Serial, SheetColumn::Managed, SheetColumn::EquipmentId].map(named);
        let place = place(&self.sheet, number);
        if serials.is_empty() || (flags.is_empty() && ids.is_empty()) {
            self.titles += 1;
            if !serials.is_empty() {
                self.incomplete_header = Some(format!(
                    "{place} has the heading `{}`, but nothing to import: name a column `Managed` or `Equipment ID`",
                    serials[0]
                ));
            }
            return Ok(());
        }
        if let Some([one, other, ..]) = [&serials[..], &flags, &ids].into_iter().find(|same| same.len() > 1) {
            return Err(format!(
                "{place}: the headings `{one}` and `{other}` mean the same: remove or rename one"
            ));
        }
        self.columns = known.into_iter().map(|(index, _, column)| (index, column)).collect();
        Ok(())
    }
}

pub(crate) fn too_many_rows() -> String {
    format!("the file has more than {} rows: split it", quire_web::grouped(&(MAX_SHEET_ROWS as u64)))
}

/// How messages name a row.
pub(super) fn place(sheet: &str, row: u32) -> String {
    if sheet.is_empty() { format!("row {row}") } else { format!("row {row} of sheet `{sheet}`") }
}

fn clean(text: &str) -> String {
    normalize_name(&text.trim().chars().take(MAX_CELL_CHARS).collect::<String>())
}

/// A CSV cell without what keeps a spreadsheet from reading it as a formula or a number: a leading `'`, or `="…"`.
fn unguarded(cell: &str) -> &str {
    let cell = cell.trim();
    let is_guarded = |rest: &&str| csv_text(rest) == cell || rest.starts_with(|c: char| c.is_ascii_digit());
    // The reader keeps the quotes of a cell that has a space before them.
    let quoted = cell.strip_prefix("=\"").or(cell.strip_prefix('"')).and_then(|rest| rest.strip_suffix('"'));
    cell.strip_prefix('\'').filter(is_guarded).or(quoted).unwrap_or(cell)
}

fn read_text(file: &[u8]) -> Result<Vec<SheetRow>, String> {
    let error = match decode_text(file) {
        Ok(text) => return read_csv(&text),
        Err(error) => error,
    };
    // Fixed-width exports pad their texts with NUL.
    let unpadded: Vec<u8> = file.iter().copied().filter(|byte| *byte != 0).collect();
    let text = decode_text(&unpadded).ok().filter(|_| matches!(error, BadText::Binary(_)));
    text.and_then(|text| read_csv(&text).ok()).ok_or_else(|| format!("{error}, as CSV, or as .xlsx"))
}

fn read_csv(text: &str) -> Result<Vec<SheetRow>, String> {
    let (first, rest) = text.split_once('\n').unwrap_or((text, ""));
    let declared = match first.trim_matches('"').to_ascii_lowercase().as_bytes() {
        [b's', b'e', b'p', b'=', delimiter, ..] if delimiter.is_ascii() => Some(*delimiter),
        _ => None,
    };
    // A spreadsheet does not show the `sep=` line, so it has no row number.
    let text = if declared.is_some() { rest } else { text };
    let mut incomplete_header = None;
    for delimiter in declared.into_iter().chain(*b",;\t|") {
        let collector = read_delimited(text, delimiter)?;
        if collector.has_header() {
            return Ok(collector.rows);
        }
        incomplete_header = incomplete_header.or(collector.incomplete_header);
    }
    Err(incomplete_header.unwrap_or_else(|| NO_HEADER.to_owned()))
}

fn read_delimited(text: &str, delimiter: u8) -> Result<RowCollector, String> {
    let mut reader = csv::ReaderBuilder::new()
        .delimiter(delimiter)
        .has_headers(false)
        .flexible(true)
        .from_reader(text.as_bytes());
    let (mut collector, mut record, mut number) = (RowCollector::default(), csv::StringRecord::new(), 0_u32);
    while !collector.gave_up() {
        let start = reader.position().byte() as usize;
        if !reader.read_record(&mut record).map_err(|error| format!("this is not a CSV file: {error}"))? {
            break;
        }
        let raw = text.get(start..reader.position().byte() as usize).unwrap_or_default();
        // The reader skips empty lines, which a spreadsheet counts as rows.
        number += 1 + raw.bytes().take_while(|byte| *byte == b'\n').count() as u32;
        if collector.has_header() && raw.trim().contains('\n') && raw.matches('"').count() % 2 == 1 {
            return Err(format!(
                "row {number}: a quote is not closed, and hides the rows below: close or remove it"
            ));
        }
        let cells = record.iter().take(MAX_COLUMNS as usize).map(|cell| clean(unguarded(cell))).enumerate();
        let cells = cells.filter(|(_, text)| !text.is_empty()).map(|(index, text)| (index, Ok(text)));
        collector.push(number, &cells.collect())?;
        if collector.has_header() {
            collector.width.get_or_insert(record.len());
        }
    }
    Ok(collector)
}

fn not_a_workbook(error: impl std::fmt::Display) -> String {
    format!("this is not an .xlsx workbook, or it is damaged ({error}): save it again as .xlsx or CSV")
}

/// Unpacks every part without keeping it: the sizes that an archive states can be wrong.
fn check_unpacked_size(file: &[u8], limit: u64) -> Result<(), String> {
    let mut archive = zip::ZipArchive::new(Cursor::new(file)).map_err(not_a_workbook)?;
    let mut unpacked = 0;
    for index in 0..archive.len() {
        let mut part = archive.by_index(index).map_err(not_a_workbook)?.take(limit - unpacked + 1);
        unpacked += std::io::copy(&mut part, &mut std::io::sink()).map_err(not_a_workbook)?;
        if unpacked > limit {
            return Err(format!(
                "the workbook unpacks to more than {} MB: save the sheet as CSV",
                limit >> 20
            ));
        }
    }
    Ok(())
}

/// The rows of every visible sheet that has a header.
fn read_workbook(file: &[u8]) -> Result<Vec<SheetRow>, String> {
    check_unpacked_size(file, MAX_UNPACKED_BYTES)?;
    let mut workbook = Xlsx::new(Cursor::new(file)).map_err(not_a_workbook)?;
    let (mut rows, mut has_header, mut incomplete_header) = (Vec::new(), false, None);
    let mut sheets = workbook.sheets_metadata().to_vec();
    sheets.retain(|sheet| sheet.typ == SheetType::WorkSheet && sheet.visible == SheetVisible::Visible);
    if sheets.len() > MAX_SHEETS {
        return Err(format!("the workbook has more than {MAX_SHEETS} sheets: save the devices as one sheet"));
    }
    for sheet in sheets {
        let mut collector = RowCollector { sheet: clean(&sheet.name), rows, ..RowCollector::default() };
        // Cell by cell: a range would allocate the whole rectangle up to the last cell.
        let mut reader = workbook.worksheet_cells_reader(&sheet.name).map_err(not_a_workbook)?;
        let (mut number, mut cells) = (0, BTreeMap::new());
        while !collector.gave_up()
            && let Some(cell) = reader.next_cell().map_err(not_a_workbook)?
        {
            let (row, column) = cell.get_position();
            if row.saturating_add(1) != number {
                collector.push(number, &std::mem::take(&mut cells))?;
                number = row.saturating_add(1);
            }
            let text = cell_text(cell.get_value());
            if text.as_deref() != Ok("") && column < MAX_COLUMNS {
                cells.insert(column as usize, text);
            }
        }
        collector.push(number, &cells)?;
        has_header |= collector.has_header();
        (rows, incomplete_header) = (collector.rows, incomplete_header.or(collector.incomplete_header));
    }
    if has_header { Ok(rows) } else { Err(incomplete_header.unwrap_or_else(|| NO_HEADER.to_owned())) }
}

fn cell_text(value: &DataRef<'_>) -> CellText {
    match value {
        DataRef::String(text) => Ok(clean(text)),
        DataRef::SharedString(text) => Ok(clean(text)),
        DataRef::Int(number) => Ok(number.to_string()),
        DataRef::Float(number) if number.abs() < FIRST_ROUNDED_NUMBER => Ok(clean(&number.to_string())),
        DataRef::Float(_) => Err("a number that was rounded to 15 digits".to_owned()),
        DataRef::Bool(value) => Ok(value.to_string()),
        DataRef::DateTime(_) | DataRef::DateTimeIso(_) | DataRef::DurationIso(_) => Err("a date".to_owned()),
        DataRef::Error(error) => Err(format!("the error {error}")),
        DataRef::Empty => Ok(String::new()),
    }
}

#[cfg(test)]
mod tests {
    use rust_xlsxwriter::{ExcelDateTime, Format, Workbook};

    use super::*;

    /// Each row's number, serial number, managed flag and equipment ID.
    fn summary(file: &[u8]) -> Vec<String> {
        let line = |row: SheetRow| format!("{} {}|{}|{}", row.row, row.serial, row.managed, row.equipment_id);
        read_sheet(file).unwrap().into_iter().map(line).collect()
    }

    #[test]
    fn every_delimiter_and_encoding_gives_the_same_rows() {
        let template = "Fleet list, May; draft\n\nModel~SERIAL NO.~Managed?~Equipment\u{a0}ID\n\
                        \"M605\nduplex\"~ CNB1\u{a0}~Yes~Büro-1\n~~~\n\nx~=\"007\"~~'-A\nModel~SERIAL NO.\n";
        let wanted = ["4 CNB1|Yes|Büro-1", "7 007||-A"];
        for delimiter in [",", ";", "\t", "|"] {
            let text = template.replace('~', delimiter).replace('\n', "\r\n");
            let files: [Vec<u8>; 4] = [
                format!("\u{feff}sep={delimiter}\r\n{text}").into_bytes(),
                format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
                text.chars().map(|c| u8::try_from(c).unwrap()).collect(),
                text.into_bytes(),
            ];
            for file in files {
                assert_eq!(summary(&file), wanted, "{delimiter:?} {file:?}");
            }
        }
    }

    #[test]
    fn a_file_that_cannot_be_used_is_refused_with_the_fix() {
        for (file, wanted) in [
            (&b""[..], "no header was found"),
            (b"Serial;Asset\nA;1\n", "row 1 has the heading `Serial`, but nothing to import"),
            (b"Serial,S/N,Managed\n", "`Serial` and `S/N` mean the same"),
            (b"serial,managed\n,\n", "no rows below its header"),
            (b"serial,managed,note\nA,yes,\"5 inch\nB,no,\n", "row 2: a quote is not closed"),
            (b"\xd0\xcf\x11\xe0\xa1\xb1", "an .xls file"),
            (b"PK\x03\x04 cut off", "not an .xlsx workbook"),
            (b"%PDF-1.7\n\0", "not plain text"),
        ] {
            let error = read_sheet(file).unwrap_err();
            assert!(error.contains(wanted), "{error}");
        }
        assert_eq!(summary(b"serial,managed\nCNB1\0\0,yes\n"), ["2 CNB1|yes|"]);
        let shifted = read_sheet(b"serial,room,equipment id\nA,Hall, east,7\n").unwrap();
        assert!(shifted[0].problem.as_ref().unwrap().contains("more cells"));
    }

    #[test]
    fn a_workbook_is_read_from_the_visible_sheets_with_a_header() {
        let mut workbook = Workbook::new();
        workbook.add_worksheet().write(0, 0, "Cover").unwrap().write(1_048_575, 16_383, "far").unwrap();
        let hidden = workbook.add_worksheet().set_hidden(true);
        hidden.write_row(0, 0, ["Serial", "Managed"]).unwrap().write_row(1, 0, ["OLD", "no"]).unwrap();
        let sheet = workbook.add_worksheet().set_name("Fleet").unwrap();
        sheet.write_row(2, 1, ["Serial", "Managed", "Equipment ID"]).unwrap();
        sheet
            .write(3, 1, 123_456_789_012_f64)
            .unwrap()
            .write(3, 2, false)
            .unwrap()
            .write(3, 3, 4711)
            .unwrap();
        sheet.write(5, 1, 1.234_567_890_123_456e17).unwrap();
        let (date, format) =
            (ExcelDateTime::from_ymd(2026, 3, 1).unwrap(), Format::new().set_num_format("d-mmm"));
        sheet.write(6, 1, "A1").unwrap().write_with_format(6, 3, &date, &format).unwrap();
        let file = workbook.save_to_buffer().unwrap();

        assert_eq!(summary(&file), ["4 123456789012|false|4711", "6 ||", "7 A1||"]);
        let rows = read_sheet(&file).unwrap();
        assert_eq!((rows[0].sheet.as_str(), &rows[0].problem), ("Fleet", &None));
        assert!(rows[1].problem.as_ref().unwrap().contains("rounded to 15 digits"));
        assert!(rows[2].problem.as_ref().unwrap().contains("equipment ID cell holds a date"));
        let error = check_unpacked_size(&file, file.len() as u64).unwrap_err();
        assert!(error.contains("unpacks to more"), "{error}");
    }
}
