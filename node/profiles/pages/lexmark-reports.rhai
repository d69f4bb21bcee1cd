//! name: lexmark-reports
//! version: 4
//! pages: lexmark | dell | toshiba
//! about: The device information and status pages of Lexmark's models up to about 2015.

const INFO = "/cgi-bin/dynamic/printer/config/reports/deviceinfo.html";
const STATUS = "/cgi-bin/dynamic/printer/PrinterStatus.html";

fn set_fact(name, value, source) { try { fact(name, value ?? "", source); } catch {} }

// The colour of a toner's bar.
fn bar_color(cell) {
    let colors = #{ "#000000": "black", "#00ffff": "cyan", "#ff00ff": "magenta", "#ffff00": "yellow" };
    colors[(cell?.attributes?.bgcolor ?? "").to_lower()]
}

// The text before a level.
fn without_level(text) {
    let name = "";
    for letter in text.chars() {
        if "~%0123456789".contains(letter) { break; }
        name += letter;
    }
    name
}

// Asks for English. A device that ignores this answers in the language of its panel.
set_cookie("lexlang", "0");
let answer = http_get(INFO);
if answer.status != 200 { return; }

// A row is a label, and a value behind an equals sign. The first row of a kind counts.
let values = #{};
for cells in html(answer.body).rows("tr") {
    if cells.len() != 2 || !cells[1].starts_with("=") { continue; }
    let label = cells[0];
    let value = cells[1].sub_string(1);
    value.trim();

    let key = label;
    if means(label, "serial") { key = "serial"; }
    if means(label, "page-count") && !means(label, "scan") {
        key = if means(label, "mono") { "mono" } else if means(label, "color") { "color" } else { "total" };
        value = count(value);
    }
    if values[key] == () { values[key] = value; }
}
if values.total == () && values.serial == () { return; }

set_fact("serial", values.serial, INFO);
set_fact("firmware", values.Base, INFO);
if values.total != () { meter("total", values.total, INFO); }
if values.mono != () && values.color != () && values.mono + values.color == values.total {
    meter("mono", values.mono, INFO);
    meter("color", values.color, INFO);
}

let start = http_get("/");
if start.status == 200 {
    for title in html(start.body).select("title") {
        for brand in ["Lexmark ", "Dell ", "TOSHIBA ", "IBM "] {
            if title.text.starts_with(brand) { set_fact("model", title.text, "/"); }
        }
    }
}

let status = http_get(STATUS);
if status.status != 200 { return; }
let doc = html(status.body);

// `Black Cartridge ~60%`, followed by its bar.
let cells = doc.select("b, td[bgcolor]");
let toners = [];
for (cell, at) in cells {
    let percent = if cell.name == "b" { percentage(cell.text) } else { () };
    let name = without_level(cell.text);
    if percent == () || name == "" || !(supply_kind(name) in ["toner", "other"]) { continue; }

    let color = supply_color(name) ?? bar_color(cells.get(at + 1));
    toners.push(color);
    if color != () { supply(#{ name: name, kind: "toner", color: color, percent: percent, source: STATUS }); }
}

// A toner without a level still has its name or its bar.
let colors = cells.map(|cell| if cell.name == "b" { supply_color(cell.text) } else { bar_color(cell) });
if toners == ["black"] && values.color == () && colors.all(|color| color in [(), "black"]) { black_only(STATUS); }

// `Imaging Unit Life Remaining:`, `84%`
for cells in doc.rows("tr") {
    if cells.len() != 2 || !cells[0].ends_with(":") && !cells[0].contains(" Life Remaining") { continue; }
    let percent = if cells[1].len() <= 5 { percentage(cells[1]) } else { () };
    let name = cells[0].split(" Life Remaining")[0];
    name.replace(":", "");
    if percent != () && name != "" { supply(#{ name: name, kind: supply_kind(name), percent: percent, source: STATUS }); }
}
