//! name: lexmark-webglue
//! version: 3
//! pages: lexmark | xerox | toshiba
//! about: The status document of Lexmark's models since about 2016, and of Xerox's that Lexmark builds. It has no counters.

const STATUS = "/webglue/rawcontent?c=Status&lang=en";

fn set_fact(name, value, source) { try { fact(name, value ?? "", source); } catch {} }

let answer = http_get(STATUS);
if answer.status != 200 || !answer.body.contains("DeviceFirmwareLevel") { return; }
let nodes = json(answer.body).nodes;
set_fact("serial", nodes?.nodes?.DeviceSerialNumberUnq?.text?.text, STATUS);
set_fact("firmware", nodes?.nodes?.DeviceFirmwareLevel?.text?.text, STATUS);

let supplies = nodes?.supplies ?? #{};
let parts = [];
for name in supplies.keys() {
    let color = supply_color(name);
    let kind = supply_kind(name);
    let is_wanted = kind in ["drum", "fuser", "transfer", "maintenance-kit"] || kind == "toner" && color != ();
    if !is_wanted || type_of(supplies[name]) != "map" { continue; }
    let percent = count(`${supplies[name].curlevel}`);
    if percent != () && percent > 100 { percent = (); }
    let found = #{ name: name, kind: kind, color: color, percent: percent, source: STATUS };
    if kind == "toner" { supply(found); } else { parts.push(found); }
}
// Toners come first: a supply's history follows its index.
for part in parts { supply(part); }

let start = http_get("/");
if start.status != 200 { return; }
for title in html(start.body).select("title") {
    for brand in ["Lexmark ", "Xerox", "TOSHIBA "] {
        if title.text.starts_with(brand) { set_fact("model", title.text, "/"); }
    }
}
