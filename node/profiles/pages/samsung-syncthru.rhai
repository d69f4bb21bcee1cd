//! name: samsung-syncthru
//! version: 4
//! pages: samsung | hp
//! about: The counter tables of the SyncThru version on Samsung's larger models, read by position in any language.
//! about: Mono and colour need labels in a known language, and must add up to the total.

const COUNTERS = "/sws.application/information/countersView.sws";
const HOME = "/sws.application/home/homeDeviceInfo.sws";

fn rows_of(doc, table) {
    let rows = doc.rows(`#swstable_${table}_contentTB tr, tr[id^='swstable_${table}_expandTR']`);
    rows.filter(|row| row.len() > 1)
}

// The numbers of a row, if the last of them is the sum of the others.
fn numbers(row) {
    let values = [];
    let sum = 0;
    for cell in row ?? [] {
        let value = count(cell);
        if value != () { values.push(value); sum += value; }
    }
    if values.len() > 1 && sum == 2 * values[-1] { values } else { [] }
}

// Whether a label is that of all pages, and not of one colour mode, side or paper size.
fn is_total(label) {
    means(label, "total") && !["mono", "color", "duplex", "large", "sheets", "paper-size"].some(|term| means(label, term))
}

// The row of all pages: the last one that is labelled so, else the last row if it adds up and no other is larger.
fn total_row(rows) {
    let labelled = rows.filter(|row| is_total(row[0]));
    if !labelled.is_empty() { return labelled[-1]; }

    let total = numbers(rows.get(-1)).get(-1);
    if total == () || rows.some(|row| (count(row[-1]) ?? 0) > total) { [] } else { rows[-1] }
}

// A count from another row than the last is another counter, and so has a source of its own.
fn source_of(row, rows, path) { if row == rows.get(-1) { path } else { path + "#total" } }

// The sum of the rows of a colour mode, and the largest of them, which is that sum if the table has subtotals.
fn pages_in(rows, mode, skips_sizes) {
    let sum = 0;
    let largest = 0;
    let is_found = false;
    for row in rows {
        let values = numbers(row);
        if values.is_empty() || !means(row[0], mode) { continue; }
        if skips_sizes && (means(row[0], "large") || means(row[0], "paper-size")) { continue; }
        is_found = true;
        sum += values[-1];
        largest = max(largest, values[-1]);
    }
    if is_found { [sum, largest] } else { [] }
}

fn set_meter(name, value, source) { if value != () { meter(name, value, source); } }
fn set_fact(name, value, source) { try { fact(name, value, source); } catch {} }

let answer = http_get(COUNTERS);
if answer.status != 200 || !answer.body.contains("swstable_counterTotalList") { return; }
let doc = html(answer.body);

// Print, copy, fax, report, total. Models without a scanner or a fax leave columns out.
let rows = rows_of(doc, "counterTotalList");
let row = total_row(rows);
let source = source_of(row, rows, COUNTERS);
let printed = numbers(row);
if printed.is_empty() { printed = row.extract(1).map(|cell| count(cell)); }
let total = printed.pop();
set_meter("total", total, source);
for (name, at) in ["prints", "copies", "faxes"] {
    let value = printed.get(at);
    let has_column = at == 0 || (printed.len() > at + 1 && printed.len() <= 4);
    if has_column && value != () && value <= (total ?? value) { meter(name, value, source); }
}

// A colour model has rows for colour, which may have an unknown label.
let has_black = false;
let has_other = false;
for cells in rows {
    let label = cells[0];
    let is_known = ["mono", "duplex", "total", "large", "paper-size"].some(|term| means(label, term));
    has_black = has_black || means(label, "mono");
    has_other = has_other || means(label, "color") || (!is_known && count(cells[-1]) != ());
}
if has_black && !has_other { black_only(COUNTERS); }

// Rows by paper size either divide the pages, or repeat some of them.
let black = pages_in(rows, "mono", false) + pages_in(rows, "mono", true);
let color = pages_in(rows, "color", false) + pages_in(rows, "color", true);
for at in 0..min(black.len(), color.len()) {
    if black[at] + color[at] != total { continue; }
    meter("mono", black[at], COUNTERS);
    meter("color", color[at], COUNTERS);
    break;
}

let sent = rows_of(doc, "counterSendList");
let by_color = pages_in(sent, "mono", true) + pages_in(sent, "color", true);
if by_color.len() == 4 && !sent.some(|row| !means(row[0], "mono") && !means(row[0], "color") && count(row[-1]) != ()) {
    meter("scans", by_color[0] + by_color[2], COUNTERS + "#sum");
} else {
    let row = total_row(sent);
    let values = numbers(row);
    set_meter("scans", values.get(-1) ?? count(row.get(-1) ?? ""), source_of(row, sent, COUNTERS));
}

let serials = doc.select("#snValue");
let has_serial = !serials.is_empty() && serials[0].text != "";
if has_serial { set_fact("serial", serials[0].text, COUNTERS); }

let home = http_get(HOME);
if home.status != 200 { return; }
let found = if has_serial { ["serial"] } else { [] };
for cells in html(home.body).rows("tr") {
    if cells.len() != 2 { continue; }
    let label = cells[0].to_lower();
    let name = if means(label, "serial") { "serial" } else if means(label, "model") { "model" } else if label.contains("host") { "name" };
    if name == () || name in found { continue; }
    found.push(name);
    set_fact(name, cells[1], HOME);
}
