//! name: brother-information
//! version: 5
//! pages: brother | xerox | dell
//! about: Brother's maintenance information, for models that do not serve it as CSV.

// The English label for one that the page has in another language.
fn in_english(label) {
    if means(label, "flatbed") && !means(label, "jam") { return "Flatbed"; }
    if means(label, "model") { return "Model Name"; }
    if means(label, "serial") { return "Serial no."; }
    if means(label, "firmware") { return "Firmware Version"; }
    if means(label, "mono") || means(label, "color") || means(label, "duplex") || means(label, "scan") { return label; }
    if means(label, "page-count") { return "Page Counter"; }

    // The row of a function has its name alone.
    if label.contains(" ") { return label; }
    for pair in [["fax", "Fax"], ["copy", "Copy"], ["print", "Print"]] {
        if means(label, pair[0]) { return pair[1]; }
    }
    label
}

// Labels and values of all definition lists. A heading inside a list has no value.
fn pairs(doc) {
    let found = [];
    for cells in doc.rows("dl") {
        let at = 0;
        while at + 1 < cells.len() {
            let label = cells[at];
            label.replace("*", "");
            label.trim();
            let value = cells[at + 1];
            let is_pair = cells.len() % 2 == 0 || number(value) != () || value.contains("%");
            if is_pair { found.push([in_english(label), value]); }
            at += if is_pair { 2 } else { 1 };
        }
    }
    found
}

// `51482` and `6230 pages`.
fn number(text) { if text == () { () } else { count(text.split(" ")[0]) } }

// A device's only toner is black.
fn color_of(label) {
    supply_color(label) ?? if supply_kind(label) == "toner" && label.len() <= 5 { "black" }
}

fn set_meter(name, value, source) { if value != () { meter(name, value, source); } }
fn set_fact(name, value, source) { try { fact(name, value ?? "", source); } catch {} }

let source = "/general/information.html?kind=item";
let answer = http_get(source);
if answer.status == 404 {
    source = "/etc/mnt_info.html?kind=item";
    answer = http_get(source);
}
if answer.status != 200 || !answer.body.contains("contentsGroup") { return; }

let list = pairs(html(answer.body));
// Labels repeat further down, for parts of a count.
let first = #{};
for pair in list { if !(pair[0] in first) { first[pair[0]] = pair[1]; } }
if !("Model Name" in first) { return; }
set_fact("model", first["Model Name"], source);
set_fact("serial", first["Serial no."], source);
set_fact("firmware", first["Firmware Version"], source);

let total = number(first["Page Counter"]);
set_meter("total", total, source);

// Each function has rows for black and colour. Those of all pages add up to the page counter.
for at in 1..list.len() {
    let black = list[at - 1];
    let color = list[at];
    if means(color[0], "mono") { black = list[at]; color = list[at - 1]; }
    if !means(black[0], "mono") || !means(color[0], "color") { continue; }

    black = number(black[1]);
    color = number(color[1]);
    if black == () || color == () || black + color != total { continue; }
    meter("mono", black, source);
    meter("color", color, source);
    break;
}

// Every model prints. Without that row, these labels mean something else.
let functions = [["prints", number(first.Print)], ["copies", number(first.Copy)], ["faxes", number(first.Fax)]];
let prints = "Print" in first;
functions.retain(|pair| pair[1] != () && pair[1] <= (total ?? pair[1]));
let printed = 0;
for pair in functions { printed += pair[1]; }
if prints && printed <= (total ?? printed) {
    for pair in functions { set_meter(pair[0], pair[1], source); }
}

let scans = ();
for label in first.keys() {
    let value = number(first[label]);
    if value != () && (label == "Flatbed" || label.starts_with("ADF")) && !means(label, "jam") { scans = (scans ?? 0) + value; }
}
// In another language, a part of the sum may have a label that is not listed above.
let has_both = "Flatbed" in first && first.keys().some(|label| label.starts_with("ADF"));
if has_both || answer.body.contains("Counter") { set_meter("scans", scans, source); }

// Each function has a row of two-sided pages. That of all pages follows the row that repeats the page counter.
for at in 1..list.len() {
    if total != () && number(list[at - 1][1]) == total && means(list[at][0], "duplex") {
        set_meter("duplex", number(list[at][1]), source);
        break;
    }
}

// A part's percentage stands beside its name, or in the next row.
let part = "";
let listed = [];
for pair in list {
    if !pair[0].contains("Life Remaining") && !pair[0].contains("%") { part = pair[0]; }
    let level = percentage(pair[1]);
    if level == () || part in listed { continue; }
    let kind = supply_kind(part);
    if !(kind in ["toner", "drum", "transfer", "fuser"]) { continue; }

    listed.push(part);
    supply(#{ name: part, kind: kind, color: color_of(part), percent: level, source: source });
}

// A colour model names the colour of each toner.
let toners = first.keys().filter(|label| supply_kind(label) == "toner");
if toners.len() == 1 && supply_color(toners[0]) == () && color_of(toners[0]) == "black" { black_only(source); }
