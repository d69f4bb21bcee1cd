//! name: fujifilm-home-api
//! version: 2
//! pages: xerox
//! about: The JSON documents of Fujifilm's Apeos models. The total is the sum of prints, copies and printed faxes.

const ABOUT = "/home/api/about";
const COUNTERS = "/home/api/billing-counter";
const SUPPLIES = "/home/api/supplies-info";

// The document at a path if it has this key, else an empty one.
fn document(path, key) {
    let answer = http_get(path);
    if answer.status != 200 || !answer.body.contains(`"${key}"`) { return #{}; }
    if key != "Supplies" { return json(answer.body); }

    // Damaged supplies must not cost the counters.
    try { return json(answer.body); } catch (error) { log(`${error}`); }
    #{}
}

fn sum(values) {
    let found = ();
    for value in values { if value != () { found = (found ?? 0) + value; } }
    found
}

fn set_meter(name, value, source) { if value != () { meter(name, value, source); } }
fn set_fact(name, value, source) { try { fact(name, value ?? "", source); } catch {} }

let about = document(ABOUT, "DevFrndlName");
if about.is_empty() { return; }
// An admin can replace the model in this name.
let name = about.DevFrndlName ?? "";
let is_model = false;
for line in ["Apeos", "Docu", "Revoria", "VersaLink", "PrimeLink"] { if name.contains(line) { is_model = true; } }
set_fact(if is_model { "model" } else { "name" }, name, ABOUT);
if !name.to_lower().contains("xerox") && !name.contains("Link") { fact("vendor", "Fujifilm", ABOUT); }
set_fact("serial", about.SerialNumber, ABOUT);

let counts = #{};
let unreadable = [];
for row in document(COUNTERS, "UsageCounters").UsageCounters ?? [] {
    if type_of(row) != "map" { continue; }
    let text = `${row.Count}`;
    counts[`${row.DomesticName}`] = count(text);
    // A negative count stands for a function that is not fitted.
    if count(text) == () && !text.starts_with("-") { unreadable.push(row.DomesticName); }
}
let faxes = counts.FAX_TOTAL_IMPRESSION;
let total = sum([counts.PRINT_TOTAL_IMPRESSION, counts.COPY_TOTAL_IMPRESSION, faxes]);
for name in ["PRINT_TOTAL_IMPRESSION", "COPY_TOTAL_IMPRESSION"] {
    if name in unreadable { total = (); }
}
set_meter("total", total, COUNTERS);
set_meter("prints", counts.PRINT_TOTAL_IMPRESSION, COUNTERS);
set_meter("copies", counts.COPY_TOTAL_IMPRESSION, COUNTERS);
set_meter("faxes", faxes, COUNTERS);
set_meter("scans", counts.SCAN_TOTAL_IMPRESSION, COUNTERS);
let black = sum([counts.PRINT_TOTAL_BW_IMPRESSION, counts.COPY_TOTAL_BW_IMPRESSION, faxes]);
let color = sum([counts.PRINT_TOTAL_COLOR_IMPRESSION, counts.COPY_TOTAL_COLOR_IMPRESSION]);
if sum([black, color]) == total {
    set_meter("mono", black, COUNTERS);
    set_meter("color", color, COUNTERS);
}

let kinds = #{ TONER: "toner", DRUM: "drum" };
let colors = #{ K: "black", C: "cyan", M: "magenta", Y: "yellow" };
let toners = [];
for row in document(SUPPLIES, "Supplies").Supplies ?? [] {
    if type_of(row) != "map" { continue; }
    if `${row.Name}`.starts_with("TONER") { toners.push(row.Name); }

    // `TONER_K`
    let words = `${row.Name}`.split("_");
    if words.len() != 2 || !(words[0] in kinds) { continue; }
    let percent = count(`${row.Remaining}`);
    if percent != () && percent > 100 { percent = (); }
    supply(#{ name: row.Name, kind: kinds[words[0]], color: colors[words[1].sub_string(0, 1)], percent: percent, source: SUPPLIES });
}
if toners == ["TONER_K"] && (color ?? 0) == 0 { black_only(SUPPLIES); }
