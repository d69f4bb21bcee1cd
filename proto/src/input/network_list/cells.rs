//! Splits an exported table into rows and cells, once for each layout that it may have.

use std::net::Ipv4Addr;

use crate::input::text::{csv_unguarded, normalize_name};

/// Maximum number of lines that one quoted cell may span.
const MAX_CELL_LINES: usize = 20;
/// The width of the column in which `netsh` prints a scope's name.
const NETSH_NAME_CHARS: usize = 21;

/// One row with at least one cell that is not empty.
#[derive(Clone, Debug)]
pub(super) struct TextRow {
    /// Counted from 1.
    pub(super) line: usize,
    pub(super) cells: Vec<String>,
}

impl TextRow {
    /// Returns `None` for an empty row or a horizontal rule.
    fn new<'c>(line: usize, cells: impl Iterator<Item = &'c str>) -> Option<TextRow> {
        let cells: Vec<String> = cells.map(clean_cell).collect();
        let is_rule = |cell: &String| cell.chars().all(|c| "-=+:_ ".contains(c));

        (!cells.iter().all(is_rule)).then_some(TextRow { line, cells })
    }

    /// Empty if the row is shorter.
    pub(super) fn cell(&self, column: usize) -> &str {
        self.cells.get(column).map_or("", String::as_str)
    }
}

/// A cell without quotes, and without the marks that keep spreadsheets from evaluating it.
fn clean_cell(cell: &str) -> String {
    let cell = normalize_name(cell);
    let quoted = cell.strip_prefix('=').unwrap_or(&cell);
    let unquoted = ['"', '\''].into_iter().find_map(|quote| quoted.strip_prefix(quote)?.strip_suffix(quote));

    match unquoted.unwrap_or(&cell).trim() {
        // NetBox shows an empty value as a dash.
        "—" | "–" | "-" => String::new(),
        text => csv_unguarded(text),
    }
}

/// Normalises line ends and spaces, and removes the colour codes that PowerShell writes.
pub(super) fn plain_text(text: &str) -> String {
    let text = text.replace("\r\n", "\n").replace('\r', "\n").replace(['\u{a0}', '\u{202f}'], " ");
    let mut parts = text.split("\u{1b}[");
    let first = parts.next().unwrap_or_default().to_owned();

    parts.fold(first, |plain, part| {
        let after_numbers = part.trim_start_matches(|c: char| c.is_ascii_digit() || c == ';');
        plain + after_numbers.strip_prefix('m').unwrap_or(part)
    })
}

/// The rows of the text in each layout that it may have.
pub(super) fn layouts(text: &str) -> impl Iterator<Item = Vec<TextRow>> {
    let lines: Vec<&str> = text.lines().map(without_comment).collect();
    let delimiters = ['\t', ';', ',', '|'].into_iter().filter(|delimiter| text.contains(*delimiter));

    let mut layouts = vec![underlined(&lines), property_blocks(&lines)];
    layouts.extend(delimiters.map(|delimiter| delimited(&lines, delimiter)));
    if text.contains(" - ") || text.contains("- 255.") {
        layouts.push(netsh_scopes(&lines));
    }
    layouts
        .push(split_lines(&lines, |line| line.split("  ").filter(|cell| !cell.trim().is_empty()).collect()));
    layouts.into_iter()
}

/// Blanks a comment line, PowerShell's `#TYPE` line and Excel's `sep=` line. A lone `#` is not a comment: it is the
/// heading of a column of row numbers.
pub(super) fn without_comment(line: &str) -> &str {
    let start = line.trim_start().trim_start_matches('"');
    let is_comment = start.strip_prefix('#').is_some_and(|rest| !rest.starts_with([',', ';', '\t', '"']));

    if is_comment || start.starts_with("//") || start.to_lowercase().starts_with("sep=") { "" } else { line }
}

fn split_lines(lines: &[&str], split: impl Fn(&str) -> Vec<&str>) -> Vec<TextRow> {
    (1..).zip(lines).filter_map(|(number, line)| TextRow::new(number, split(line).into_iter())).collect()
}

/// Whether a line has something like an address, valid or not.
pub(super) fn has_address_text(line: &str) -> bool {
    let is_dotted = |part: &[u8]| matches!(part, [b'0'..=b'9', b'.', b'0'..=b'9']);
    line.as_bytes().windows(3).any(is_dotted) || line.matches(':').count() > 1
}

/// `netsh dhcp server show scope`: columns with dashes between them, below a rule. The sentences around the table are
/// left out.
fn netsh_scopes(lines: &[&str]) -> Vec<TextRow> {
    let has_rule = lines.iter().any(|line| line.trim_start().starts_with("====="));

    split_lines(lines, |line| {
        if !has_rule || has_address_text(line) {
            netsh_scope(line).unwrap_or_else(|| line.split(" -").collect())
        } else if line.contains("- ") {
            line.split("- ").collect()
        } else {
            Vec::new()
        }
    })
}

/// The cells of one scope. No space follows a value that fills its column, and a name may contain dashes.
fn netsh_scope(line: &str) -> Option<Vec<&str>> {
    let (address, rest) = line.split_once('-')?;
    let (mask, rest) = rest.split_once('-')?;
    let is_mask = mask.trim().parse::<Ipv4Addr>().is_ok_and(|mask| mask.octets()[0] == 255);
    if !is_mask || rest.starts_with(' ') {
        return None;
    }

    let (state, rest) = rest.split_once('-').unwrap_or((rest, ""));
    let (name, comment) = match rest.char_indices().nth(NETSH_NAME_CHARS) {
        Some((at, '-')) => (&rest[..at], &rest[at + 1..]),
        _ => rest.split_once(" -").unwrap_or((rest, "")),
    };
    Some(vec![address, mask, state, name, comment])
}

/// Reads the lines as CSV. A quote that is never closed is dropped, so that it does not swallow the rows after it.
fn delimited(lines: &[&str], delimiter: char) -> Vec<TextRow> {
    let mut text = String::new();
    let mut quoted_through = None;
    for (at, line) in lines.iter().enumerate() {
        let is_inside = quoted_through.is_some_and(|end| at <= end);
        let opens_quote = !is_inside && has_odd_quotes(line);
        if opens_quote {
            quoted_through = closing_line(lines, at, delimiter);
        }

        match *line {
            // The CSV reader would skip an empty line without counting it.
            "" if !is_inside => text.push(delimiter),
            line if opens_quote && quoted_through.is_none() => text.push_str(&line.replace('"', "")),
            line => text.push_str(&without_space_before_quotes(line, is_inside)),
        }
        text.push('\n');
    }

    let mut builder = csv::ReaderBuilder::new();
    let reader = builder.delimiter(delimiter as u8).has_headers(false).flexible(true);
    let row = |record: csv::StringRecord| TextRow::new(record.position()?.line() as usize, record.iter());
    reader.from_reader(text.as_bytes()).into_records().flatten().filter_map(row).collect()
}

/// Removes spaces before opening quotes, because the CSV reader treats a quote after a space as text. `is_inside` says
/// that the line begins within a quoted cell.
fn without_space_before_quotes(line: &str, is_inside: bool) -> String {
    let parts = (usize::from(is_inside)..).zip(line.split('"'));
    let parts = parts.map(|(quotes, part)| if quotes % 2 == 0 { part.trim_end_matches(' ') } else { part });

    Vec::from_iter(parts).join("\"")
}

fn has_odd_quotes(line: &str) -> bool {
    line.matches('"').count() % 2 == 1
}

/// The line that ends the quoted cell which the line at `start` leaves open.
fn closing_line(lines: &[&str], start: usize, delimiter: char) -> Option<usize> {
    let mut following = lines.iter().enumerate().skip(start + 1).take(MAX_CELL_LINES);
    let (at, line) = following.find(|(_, line)| line.replace("\"\"", "").contains('"'))?;

    let line = line.replace("\"\"", "");
    let (_, after) = line.split_once('"')?;
    (after.trim().is_empty() || after.starts_with(delimiter)).then_some(at)
}

/// PowerShell's `Format-Table`: columns of a fixed width, with dashes below each heading.
fn underlined(lines: &[&str]) -> Vec<TextRow> {
    let is_underline = |line: &&str| line.contains("--") && line.chars().all(|c| matches!(c, '-' | ' '));
    let Some(at) = lines.iter().position(is_underline).filter(|at| *at > 0) else { return Vec::new() };

    let underline = lines[at].as_bytes();
    let begins_column =
        |&column: &usize| underline[column] == b'-' && (column == 0 || underline[column - 1] == b' ');
    let starts: Vec<usize> = (0..underline.len()).filter(begins_column).collect();

    let row = |(index, line): (usize, &&str)| {
        let cells = cut_at(line, &starts);
        TextRow::new(index + 1, cells.iter().map(String::as_str))
    };
    lines.iter().enumerate().skip(at - 1).filter_map(row).collect()
}

/// Assigns each word to the last column that starts at or before the word's end. The end decides because numbers are
/// right-aligned, and may begin before their heading.
fn cut_at(line: &str, starts: &[usize]) -> Vec<String> {
    let mut cells = vec![String::new(); starts.len()];
    let mut end = 0;
    for word in line.split(' ') {
        end += word.chars().count();
        let column = starts.partition_point(|start| *start < end).saturating_sub(1);
        if !word.is_empty()
            && let Some(cell) = cells.get_mut(column)
        {
            cell.push(' ');
            cell.push_str(word);
        }
        end += 1;
    }

    cells
}

/// PowerShell's `Format-List`: a block of `Key : Value` lines for each row. The keys become the first row.
fn property_blocks(lines: &[&str]) -> Vec<TextRow> {
    /// More properties than any export has.
    const MAX_KEYS: usize = 200;
    let mut keys: Vec<String> = Vec::new();
    let mut rows: Vec<TextRow> = Vec::new();

    for (line, text) in (1..).zip(lines) {
        let Some((key, value)) = text.split_once(" :") else { continue };
        let key = key.trim();
        let column = keys.iter().position(|known| known == key).unwrap_or(keys.len());
        if column == MAX_KEYS {
            return Vec::new();
        }

        if column == keys.len() {
            keys.push(key.to_owned());
        }
        if column == 0 {
            rows.push(TextRow { line, cells: Vec::new() });
        }
        if let Some(row) = rows.last_mut() {
            row.cells.resize(keys.len(), String::new());
            row.cells[column] = clean_cell(value);
        }
    }

    let heading = rows.first().map(|first| TextRow { line: first.line, cells: keys });
    heading.into_iter().chain(rows).collect()
}
