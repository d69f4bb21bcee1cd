//! name: samsung-syncthru
//! version: 3
//! pages: samsung | hp
//! about: The counter tables of the SyncThru version on Samsung's larger models, read by position in any language.
//! about: Mono and colour need labels in a known language, and must add up to the total.

const COUNTERS = "/sws.application/information/countersView.sws";
const HOME = "/sws.application/home/homeDeviceInfo.sws";

fn rows_of(doc, table) { doc.rows(`#swstable_${table}_contentTB tr, tr[id^='swstable_${table}_expandTR']`) }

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

// The sum of the rows of a colour mode, and the largest of them, which is that sum if the table has subtotals.
fn pages_in(rows, mode) {
    let sum = 0;
    let largest = 0;
    let is_found = false;
    for row in rows {
        let values = numbers(row);
        if values.is_empty() || !means(row[0], mode) { continue; }
        is_found = true;
        sum += values[-1];
        largest = max(largest, values[-1]);
    }
    if is_found { [sum, largest] } else { [] }
}

fn set_fact(name, value, source) { try { fact(name, value, source); } catch {} }

let answer = http_get(COUNTERS);
if answer.status != 200 || !answer.body.contains("swstable_counterTotalList") { return; }
let doc = html(answer.body);

// Print, copy, fax, report, total. Models without a scanner or a fax leave columns out.
let rows = rows_of(doc, "counterTotalList");
let printed = numbers(rows.get(-1));
if printed.is_empty() { return; }
meter("total", printed[-1], COUNTERS);
meter("prints", printed[0], COUNTERS);
if printed.len() in [4, 5] { meter("copies", printed[1], COUNTERS); }
if printed.len() == 5 { meter("faxes", printed[2], COUNTERS); }

let black = pages_in(rows, "mono");
let color = pages_in(rows, "color");
for at in 0..min(black.len(), color.len()) {
    if black[at] + color[at] != printed[-1] { continue; }
    meter("mono", black[at], COUNTERS);
    meter("color", color[at], COUNTERS);
    break;
}

let sent = numbers(rows_of(doc, "counterSendList").get(-1));
if !sent.is_empty() { meter("scans", sent[-1], COUNTERS); }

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
