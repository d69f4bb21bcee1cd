//! name: lexmark-reports
//! version: 2
//! pages: lexmark | dell | toshiba
//! about: The device information and status pages of Lexmark's models up to about 2015, in English.

const INFO = "/cgi-bin/dynamic/printer/config/reports/deviceinfo.html";
const STATUS = "/cgi-bin/dynamic/printer/PrinterStatus.html";

fn set_fact(name, value, source) { try { fact(name, value ?? "", source); } catch {} }

let answer = http_get(INFO);
if answer.status != 200 { return; }
// A row is a label, and a value behind an equals sign.
let values = #{};
for cells in html(answer.body).rows("tr") {
    if cells.len() != 2 || !cells[1].starts_with("=") || cells[0] in values { continue; }
    let value = cells[1].sub_string(1);
    value.trim();
    values[cells[0]] = value;
}
let total = count(values["Page Count"] ?? "");
if total == () { return; }
meter("total", total, INFO);
set_fact("serial", values["Serial Number"], INFO);
set_fact("firmware", values["Base"], INFO);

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
// `Black Cartridge ~60%`
for cell in html(status.body).select("b") {
    let parts = cell.text.split("~");
    if parts.len() != 2 { continue; }
    let percent = count(parts[1].split("%")[0]);
    let color = parts[0].split(" ")[0].to_lower();
    if percent == () || percent > 100 || !["black", "cyan", "magenta", "yellow"].contains(color) { continue; }
    supply(#{ name: parts[0], kind: "toner", color: color, percent: percent, source: STATUS });
}
// `Imaging Unit Life Remaining:`, `84%`
for cells in html(status.body).rows("tr") {
    if cells.len() != 2 || !cells[0].contains(" Life Remaining") || !cells[1].ends_with("%") { continue; }
    let name = cells[0].split(" Life Remaining")[0];
    let kinds = #{ "Imaging Unit": "drum", "Imaging Kit": "drum", "PC Kit": "drum", "Maintenance Kit": "maintenance-kit" };
    let percent = count(cells[1].split("%")[0]);
    if percent != () && percent <= 100 { supply(#{ name: name, kind: kinds[name] ?? "other", percent: percent, source: STATUS }); }
}
