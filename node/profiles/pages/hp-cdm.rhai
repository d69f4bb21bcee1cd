//! name: hp-cdm
//! version: 2
//! pages: hp
//! about: The JSON documents of HP's newer models. Some have a wrong total, so a count needs a second one that confirms it.
//! about: Supplies follow the same rules as in the XML documents of older models.

const IDENTITY = "/cdm/system/v1/identity";
const COUNTERS = "/cdm/deviceUsage/v1/lifetimeCounters";
const SUPPLIES = "/cdm/supply/v1/suppliesPublic";

// The document at a path if it has this key, else an empty one. A damaged document must not cost the others.
fn document(path, key) {
    let answer = http_get(path);
    if answer.status != 200 || !answer.body.contains(`"${key}"`) { return #{}; }

    try { return as_map(json(answer.body)); } catch (error) { log(`${path}: ${error}`); }
    #{}
}

fn as_map(value) { if type_of(value) == "map" { value } else { #{} } }

// A count, which some models write as a string. A negative one is none.
fn number(value) { if value == () { () } else { count(`${value}`) } }

// Mono plus colour of a group of impressions. A black-only model has no key for colour.
fn sum_of_colors(group) {
    let black = number(group.monochrome);
    let color = if "color" in group { number(group.color) } else { 0 };
    if black == () || color == () { () } else { black + color }
}

// Whether the sheets can carry this many impressions. Jams and blank sides make them differ a little.
fn fits_sheets(impressions, sheets) {
    let all = number(sheets.total);
    if impressions == () || all == () { return false; }

    let one_sided = number(sheets.simplex) ?? 0;
    let sides = 2 * all - min(one_sided, all);
    let margin = 20 + all / 50;
    impressions >= all - margin && impressions <= sides + margin
}

// The impressions of one function, which are a part of the total.
fn function_count(group, total) {
    let value = sum_of_colors(as_map(group)) ?? number(as_map(group).total);
    if value != () && total != () && value <= total { value } else { () }
}

// Scanned sides. Some models count only each of their scanners.
fn scans(usage) {
    let feeder = number(usage.adfImages);
    let glass = number(usage.flatbedImages);
    let sum = if feeder == () && glass == () { () } else { (feeder ?? 0) + (glass ?? 0) };
    if "totalImages" in usage { number(usage.totalImages) } else { sum }
}

// The kind of a supply's type, or `()` for a print head. On a model with tanks, the "cartridges" are its print heads.
fn kind_of(word, has_tanks) {
    let word = word.to_lower();
    if word.contains("printhead") || (has_tanks && word == "inkcartridge") { return (); }

    let kinds = [
        ["waste", "waste-toner"], ["collection", "waste-toner"], ["drum", "drum"], ["fuser", "fuser"], ["transfer", "transfer"],
        ["maintenance", "maintenance-kit"], ["toner", "toner"], ["ink", "ink"],
    ];
    for pair in kinds { if word.contains(pair[0]) { return pair[1]; } }
    "other"
}

// The worst of what the device's two states and the percentage say. `()` leaves it to the percentage.
fn state_of(row, percent) {
    let states = [row.levelState, row.supplyState];
    if percent == 0 || states.some(|state| state in ["empty", "out", "outOfSupply", "depleted"]) { return "empty"; }
    if states.some(|state| state in ["low", "veryLow"]) { return "low"; }
    if percent == () && states.some(|state| state in ["ok", "newGenuineHP", "used"]) { "ok" } else { () }
}

// A device that cannot measure a cartridge says 0 %.
fn percent_of(row) {
    let percent = number(row.percentLifeDisplay);
    if percent == () || percent > 100 || (percent == 0 && row.levelState == "unknown") { () } else { percent }
}

fn set_meter(name, value, source) { if value != () { meter(name, value, source); } }
fn set_fact(name, value, source) { try { fact(name, value ?? "", source); } catch {} }

// Not every model is known to have the identity.
let identity = document(IDENTITY, "makeAndModel");
let counters = document(COUNTERS, "printUsage");
if identity.is_empty() && counters.is_empty() { return; }

let model = identity.makeAndModel;
fact("vendor", "HP", if identity.is_empty() { COUNTERS } else { IDENTITY });
set_fact("model", if type_of(model) == "map" { model.name ?? model.base } else { model }, IDENTITY);
set_fact("serial", identity.serialNumber, IDENTITY);
set_fact("firmware", identity.firmwareVersion, IDENTITY);

let usage = as_map(counters.printUsage);
let impressions = as_map(usage.impressions);
let sheets = as_map(usage.sheets);
let stated = number(impressions.total);
let parts = sum_of_colors(impressions);

// The total may include blank sides, which are neither mono nor colour. Not every model says how many.
let is_exact = parts != () && (stated == parts || stated == parts + (number(impressions.blankSides) ?? 0));
let is_near = parts != () && stated != () && parts <= stated && parts >= stated - stated / 10;

let total = ();
let source = COUNTERS;
if is_exact {
    total = stated;
} else if fits_sheets(parts, sheets) {
    total = parts;
    source += "#sum";
} else if is_near || fits_sheets(stated, sheets) {
    total = stated;
}
set_meter("total", total, source);
if total != () && (is_exact || is_near || total == parts) {
    set_meter("mono", number(impressions.monochrome), COUNTERS);
    set_meter("color", number(impressions.color), COUNTERS);
}
set_meter("prints", function_count(usage.printOtherImpressions, total), COUNTERS);
set_meter("copies", function_count(usage.copyImpressions, total), COUNTERS);
set_meter("faxes", function_count(usage.faxInImpressions, total), COUNTERS);
set_meter("scans", scans(as_map(counters.scanUsage)), COUNTERS);
let two_sided = number(sheets.duplex);
if two_sided != () && (total == () || two_sided <= total) { meter("duplex", two_sided, COUNTERS); }

// A device that never serves its supplies keeps its counters.
let rows = ();
try { rows = document(SUPPLIES, "suppliesList").suppliesList; } catch (error) { log(`${SUPPLIES}: ${error}`); }
if type_of(rows) != "array" { return; }
rows = rows.filter(|row| type_of(row) == "map" && type_of(row.supplyType) == "string");
let has_tanks = rows.some(|row| row.supplyType == "inkTank");

let colors = #{
    K: "black", C: "cyan", M: "magenta", Y: "yellow", PK: "photo black", MK: "matte black",
    LC: "light cyan", LM: "light magenta", GY: "gray", LG: "light gray", R: "red",
};
let colorants = [];
let other_parts = [];
for row in rows {
    let kind = kind_of(row.supplyType, has_tanks);
    if kind == () { continue; }

    let code = `${row.supplyColorCode}`;
    if kind in ["toner", "ink"] { colorants.push(code); }

    let color = colors[code.to_upper()];
    let name = `${color ?? code} ${if kind == "other" { row.supplyType } else { kind }}`;
    let percent = percent_of(row);
    let fields = #{ name: name, kind: kind, color: color, percent: percent, state: state_of(row, percent), source: SUPPLIES };
    if kind in ["toner", "ink", "drum"] { supply(fields); } else { other_parts.push(fields); }
}
// These come last, because the history of a supply follows its index.
for fields in other_parts { supply(fields); }
if colorants == ["K"] && (number(impressions.color) ?? 0) == 0 { black_only(SUPPLIES); }
