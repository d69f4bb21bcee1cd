//! name: lexmark-webglue
//! version: 1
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
for name in supplies.keys() {
    let color = name.split(" ")[0].to_lower();
    if !name.contains("Toner") || !["black", "cyan", "magenta", "yellow"].contains(color) { continue; }
    let percent = count(`${supplies[name].curlevel}`);
    if percent != () && percent > 100 { percent = (); }
    supply(#{ name: name, kind: "toner", color: color, percent: percent, source: STATUS });
}

let start = http_get("/");
if start.status != 200 { return; }
for title in html(start.body).select("title") {
    for brand in ["Lexmark ", "Xerox", "TOSHIBA "] {
        if title.text.starts_with(brand) { set_fact("model", title.text, "/"); }
    }
}
