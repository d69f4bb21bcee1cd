//! name: hp-cdm
//! version: 1
//! pages: hp
//! about: The JSON documents of HP's newer models. Some have a wrong total, so a count needs a second one that confirms it.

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

fn set_meter(name, value, source) { if value != () { meter(name, value, source); } }
fn set_fact(name, value, source) { try { fact(name, value ?? "", source); } catch {} }

let identity = document(IDENTITY, "makeAndModel");
if identity.is_empty() { return; }
let model = identity.makeAndModel;
fact("vendor", "HP", IDENTITY);
set_fact("model", if type_of(model) == "map" { model.name ?? model.base } else { model }, IDENTITY);
set_fact("serial", identity.serialNumber, IDENTITY);
set_fact("firmware", identity.firmwareVersion, IDENTITY);

let counters = document(COUNTERS, "printUsage");
let usage = as_map(counters.printUsage);
let impressions = as_map(usage.impressions);
let sheets = as_map(usage.sheets);
let stated = number(impressions.total);
let parts = sum_of_colors(impressions);

let total = ();
let source = COUNTERS;
if parts != () && (stated == parts || stated == parts + (number(impressions.blankSides) ?? 0)) {
    total = stated;
} else if fits_sheets(parts, sheets) {
    total = parts;
    source += "#sum";
} else if fits_sheets(stated, sheets) {
    total = stated;
}
set_meter("total", total, source);
if total != () && total == parts {
    set_meter("mono", number(impressions.monochrome), COUNTERS);
    set_meter("color", number(impressions.color), COUNTERS);
}
set_meter("prints", function_count(usage.printOtherImpressions, total), COUNTERS);
set_meter("copies", function_count(usage.copyImpressions, total), COUNTERS);
set_meter("faxes", function_count(usage.faxInImpressions, total), COUNTERS);
set_meter("scans", number(as_map(counters.scanUsage).totalImages), COUNTERS);

let kinds = #{ toner: "toner", tonerCartridge: "toner", rechargeableToner: "toner", ink: "ink", inkCartridge: "ink", inkTank: "ink", imageDrum: "drum" };
let colors = #{ K: "black", pK: "black", mK: "black", C: "cyan", M: "magenta", Y: "yellow" };
let states = #{ low: "low", veryLow: "low", out: "empty", depleted: "empty" };

let rows = document(SUPPLIES, "suppliesList").suppliesList;
if type_of(rows) != "array" { return; }
rows = rows.filter(|row| type_of(row) == "map");

// On a model with tanks, the "cartridges" are its print heads.
if rows.some(|row| row.supplyType == "inkTank") { kinds.remove("inkCartridge"); }

let colorants = [];
for row in rows {
    let kind = kinds[`${row.supplyType}`];
    if kind == () { continue; }

    let code = `${row.supplyColorCode}`;
    if kind != "drum" { colorants.push(code); }

    let percent = number(row.percentLifeDisplay);
    if percent != () && percent > 100 { percent = (); }
    let fields = #{ name: `${colors[code] ?? code} ${kind}`, kind: kind, color: colors[code], percent: percent, source: SUPPLIES };
    if percent == () { fields.state = states[`${row.levelState}`] ?? states[`${row.supplyState}`]; }
    supply(fields);
}
if colorants == ["K"] && (number(impressions.color) ?? 0) == 0 { black_only(SUPPLIES); }
