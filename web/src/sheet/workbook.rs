//! Reads the cells of an xlsx workbook's visible sheets. A merged cell gives its value to each of its rows.

use std::collections::{BTreeMap, HashMap};
use std::io::Cursor;
use std::time::{Duration, Instant};

use calamine::{DataRef, Reader as _, SheetType, SheetVisible, Style, Xlsx};

use crate::sheet::RowSink;
use crate::sheet::archive::{WorkbookScan, not_a_workbook};
use crate::sheet::cells::{RowCells, check_width, excerpt, mark, text_cell};
use crate::sheet::number_format::{ShownNumber, shown_number, shown_text};
use crate::sheet::values::is_blank;

const MAX_SHEETS: usize = 500;
/// Sheets can share one part, and cells one long text, so a workbook's size does not bound the time.
const READ_TIMEOUT: Duration = Duration::from_secs(600);
/// Spreadsheets keep 15 digits of a number.
const FIRST_ROUNDED_NUMBER: f64 = 1e15;

/// What a workbook says about all its cells.
pub struct WorkbookFacts {
    /// It counts its days from 1904, as old Excel for Mac did.
    pub has_1904_epoch: bool,
}

pub fn read_workbook(file: &[u8], sink: &mut dyn RowSink) -> Result<WorkbookFacts, String> {
    let scan = WorkbookScan::of(file)?;
    let started = Instant::now();
    if scan.unsaved_formulas > 0 {
        let formulas = crate::counted(&scan.unsaved_formulas, "formula");
        sink.note(format!("the workbook has {formulas} without a saved result, read as empty: open it in a spreadsheet and save it"))?;
    }

    let mut workbook = Xlsx::new(Cursor::new(file)).map_err(not_a_workbook)?;
    if workbook.sheets_metadata().len() > MAX_SHEETS {
        return Err(format!("the workbook has more than {MAX_SHEETS} sheets: save the devices as one sheet"));
    }

    let sheets = workbook.sheets_metadata().to_vec();
    for sheet in sheets {
        let name = excerpt(&text_cell(&sheet.name).unwrap_or_default());
        if sheet.typ != SheetType::WorkSheet {
            sink.note(format!("the sheet `{name}` is not used: it has no cells"))?;
        } else if sheet.visible != SheetVisible::Visible {
            sink.note(format!("the sheet `{name}` is not used: it is hidden"))?;
        } else {
            sink.begin_sheet(name);
            read_sheet(&mut workbook, &sheet.name, sink, started)?;
            sink.end_sheet(scan.hidden.of_sheet(&sheet.name))?;
        }
    }
    Ok(WorkbookFacts { has_1904_epoch: workbook.has_1904_epoch() })
}

/// The merged cells of a sheet that span several rows.
struct MergedCells {
    /// The last row of each merged cell, by the row and column at which it begins.
    last_rows: HashMap<(u32, u32), u32>,
    /// The last row and the value of each merged cell that has begun, by column.
    open: BTreeMap<usize, (u32, String)>,
}

impl MergedCells {
    /// Copies the values of merged cells from the rows above into a row, unless it is empty. Then records the merged
    /// cells that begin in it.
    fn fill(&mut self, row: u32, cells: &mut RowCells) {
        if cells.is_empty() || self.last_rows.is_empty() {
            return;
        }

        self.open.retain(|_, (last, _)| row <= *last);
        cells.extend(self.open.iter().map(|(column, (_, value))| (*column, value.clone())));

        for (column, value) in cells {
            if let Some(last) = self.last_rows.get(&(row, *column as u32)) {
                self.open.insert(*column, (*last, value.clone()));
            }
        }
    }
}

fn read_sheet(
    workbook: &mut Xlsx<Cursor<&[u8]>>,
    name: &str,
    sink: &mut dyn RowSink,
    started: Instant,
) -> Result<(), String> {
    let ranges = workbook.merge_cells_by_sheet_name(name).map_err(not_a_workbook)?;
    let last_rows = ranges
        .into_iter()
        .filter(|range| range.start.0 < range.end.0)
        .map(|range| (range.start, range.end.0))
        .collect();
    let mut merged = MergedCells { last_rows, open: BTreeMap::new() };

    // Read cell by cell, because a calamine `Range` would allocate the whole rectangle up to the last cell.
    let mut reader = workbook.worksheet_cells_reader(name).map_err(not_a_workbook)?;
    let mut row = 0;
    let mut cells = RowCells::new();
    while !sink.gave_up() {
        if started.elapsed() > READ_TIMEOUT {
            return Err("the workbook takes too long to read: save the sheet as CSV".to_owned());
        }

        let next = reader.next_cell_with_style_id().map_err(not_a_workbook)?;
        let is_row_complete = next.as_ref().is_none_or(|(cell, _)| cell.get_position().0 != row);
        if is_row_complete {
            merged.fill(row, &mut cells);
            sink.push(row.saturating_add(1), &std::mem::take(&mut cells), usize::MAX)?;
        }

        let Some((cell, style)) = next else { break };
        row = cell.get_position().0;
        if let Some(value) = formatted(cell.get_value(), reader.styles().get(style)) {
            cells.insert(cell.get_position().1 as usize, value);
        }
        check_width(&cells)?;
    }
    Ok(())
}

/// A marked cell, followed by what its number format shows if that differs. See [`RowCells`].
fn formatted(value: &DataRef<'_>, style: Option<&Style>) -> Option<String> {
    let plain = marked(value)?;
    let code = style.and_then(|style| style.number_format.as_ref()).map_or("", |format| &format.format_code);

    let format_number = |number: f64| match shown_number(code, number) {
        ShownNumber::Plain => None,
        ShownNumber::Text(text) => text_cell(&text),
        ShownNumber::Unknown => Some(format!("{}a number to which its format adds text", mark::DAMAGED)),
    };
    let shown = match value {
        _ if matches!(code, "" | "General" | "@") || plain.starts_with(mark::DAMAGED) => None,
        DataRef::Int(number) => format_number(*number as f64),
        DataRef::Float(number) => format_number(*number),
        DataRef::String(_) | DataRef::SharedString(_) if !is_blank(&plain[1..]) => {
            shown_text(code, &plain[1..]).and_then(|text| text_cell(&text))
        }
        _ => None,
    };

    Some(match shown {
        Some(shown) if shown != plain => format!("{plain}\0{shown}"),
        _ => plain,
    })
}

/// A cell's value as text with a [`mark`] in front; `None` if it is empty.
fn marked(value: &DataRef<'_>) -> Option<String> {
    let (kind, text) = match value {
        DataRef::Empty => return None,
        DataRef::String(text) => return text_cell(text),
        DataRef::SharedString(text) => return text_cell(text),
        DataRef::Int(number) => (mark::TEXT, number.to_string()),
        DataRef::Float(number) if number.abs() >= FIRST_ROUNDED_NUMBER => {
            (mark::DAMAGED, "a number that was rounded to 15 digits".to_owned())
        }
        DataRef::Float(number) if number.fract() != 0.0 => (mark::FRACTION, number.to_string()),
        DataRef::Float(number) => (mark::TEXT, number.to_string()),
        DataRef::Bool(value) => (mark::TEXT, value.to_string()),
        DataRef::DateTime(at) if at.is_datetime() && (1.0..1e6).contains(&at.as_f64()) => {
            let (year, month, day, hour, minute, second, _) = at.to_ymd_hms_milli();
            (mark::DATE, format!("{year:04}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02}"))
        }
        DataRef::DateTimeIso(text) => (mark::DATE, excerpt(&text_cell(text)?)),
        DataRef::DateTime(_) | DataRef::DurationIso(_) => (mark::DAMAGED, "a time".to_owned()),
        DataRef::Error(error) => {
            (mark::DAMAGED, format!("the error {}", excerpt(&text_cell(&error.to_string())?)))
        }
    };
    Some(format!("{kind}{text}"))
}
