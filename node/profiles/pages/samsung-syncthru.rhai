//! name: samsung-syncthru
//! version: 2
//! pages: samsung | hp
//! about: The counter tables of the SyncThru version on Samsung's larger models, read by position in any language.

const COUNTERS = "/sws.application/information/countersView.sws";
const HOME = "/sws.application/home/homeDeviceInfo.sws";

// The numbers of a table's last row, if the last of them is the sum of the others.
fn totals(doc, table) {
    let rows = doc.rows(`#swstable_${table}_contentTB tr, tr[id^='swstable_${table}_expandTR']`);
    if rows.is_empty() { return []; }
    let values = [];
    let sum = 0;
    for cell in rows[-1] {
        let value = count(cell);
        if value != () { values.push(value); sum += value; }
    }
    if values.len() > 1 && sum == 2 * values[-1] { values } else { [] }
}

fn set_fact(name, value, source) { try { fact(name, value, source); } catch {} }

let answer = http_get(COUNTERS);
if answer.status != 200 || !answer.body.contains("swstable_counterTotalList") { return; }
let doc = html(answer.body);

// Print, copy, fax, report, total. Models without a scanner or a fax leave columns out.
let printed = totals(doc, "counterTotalList");
if printed.is_empty() { return; }
meter("total", printed[-1], COUNTERS);
meter("prints", printed[0], COUNTERS);
if printed.len() in [4, 5] { meter("copies", printed[1], COUNTERS); }
if printed.len() == 5 { meter("faxes", printed[2], COUNTERS); }
let sent = totals(doc, "counterSendList");
if !sent.is_empty() { meter("scans", sent[-1], COUNTERS); }

let home = http_get(HOME);
if home.status != 200 { return; }
let facts = #{ "model name": "model", "serial number": "serial", "número de série": "serial", "host name": "name" };
for cells in html(home.body).rows("tr") {
    if cells.len() != 2 { continue; }
    let name = facts[cells[0].to_lower()];
    if name != () { set_fact(name, cells[1], HOME); }
}
