//! name: brother
//! version: 6
//! match: family brother
//! about: The counter and maintenance blocks are octet strings of records: a code, a flag, a length, and a big-endian
//! about: number of that length. The counter block is what the device's own page prints;
//! about: prtMarkerLifeCount of some models counts more. One table counts pages by function, and another one scans:
//! about: one-sided through the feeder, on the glass, two-sided through the feeder.
//! printers: E.2435.2.3.9.1 | E.2435.2.3.9.2
//! device-id: E.2435.2.3.9.1.1.7.0
//! serial: E.2435.2.3.9.4.2.1.5.5.1.0
//! firmware: E.2435.2.3.9.4.2.1.5.5.17.0 | E.2435.2.4.3.1240.1.4.0
//! display: E.2435.2.3.9.4.2.1.5.4.5.2.0
//! table: types E.2435.2.3.9.4.2.1.5.5.52.21.1.2 values E.2435.2.3.9.4.2.1.5.5.52.21.1.3
//! types prints: 1
//! types copies: 3
//! types faxes: 2
//! table: types E.2435.2.3.9.4.2.1.5.5.54.2.2.1.2 values E.2435.2.3.9.4.2.1.5.5.54.2.2.1.3
//! types scans: 1? + 2? + 3?

const COUNTERS = "1.3.6.1.4.1.2435.2.3.9.4.2.1.5.5.10.0";
const SUPPLIES = "1.3.6.1.4.1.2435.2.3.9.4.2.1.5.5.8.0";

/// The numbers of a block, under the key `LENGTH:CODE`: a code means different things at different lengths.
fn records(block) {
    let found = #{};
    if block == () { return found; }
    let at = 0;
    while at + 3 < block.len() && block[at] != 0xff {
        let size = block[at + 2];
        if at + 3 + size > block.len() { break; }
        if size <= 4 {
            let value = 0;
            for octet in 0..size { value = value * 256 + block[at + 3 + octet]; }
            found[`${size}:${block[at]}`] = value;
        }
        at += 3 + size;
    }
    found
}

/// The remaining life of a part in percent, or `()`.
fn percent_of(levels, part) {
    for code in part.hundredths ?? [] {
        let value = levels[`4:${code}`];
        if value != () && value < 10100 { return value / 100; }
        // Old inkjets give the steps that are left, and the steps of a full cartridge.
        let steps = levels[`2:${code}`];
        if steps == () || code < 0xa1 { continue; }
        let left = steps / 256;
        let full = steps % 256;
        if full > 0 && left <= full { return (left * 100 + full / 2) / full; }
    }
    if part.whole == () { return (); }
    let value = levels[`4:${part.whole}`];
    if value != () && value <= 100 { value } else { () }
}

/// `low` or `empty` if the device asks for the part, else `()`.
fn warning_of(levels, part) {
    for code in part.status ?? [] {
        // Old lasers give one octet, and use it for the code of the drum's life too.
        let value = levels[`1:${code}`];
        if value == () && code != 0x41 { value = levels[`4:${code}`]; }
        if value == 2 { return "low"; }
        if value == 3 { return "empty"; }
    }
    ()
}

/// The row of the standard table that is this part, or `()`.
fn row_of(rows, part) {
    let found = ();
    for row in rows {
        let is_kind = if part.word == () { row.kind == part.kind } else { row.name.to_lower().contains(part.word) };
        if part.kind == "ink" && row.kind == "toner" { is_kind = true; }
        if part.kind == "transfer" && row.kind == "transfer" { is_kind = true; }
        // The only toner or drum of a mono printer may have no colour.
        if !is_kind || (row.color ?? "black") != (part.color ?? "black") { continue; }
        if part.kind == "drum" && part.color != () && row.color == () { continue; }
        // Of the rows for two sizes of cartridge, the fitted one.
        if found == () || row.state == "some" { found = row; }
    }
    found
}

// Both in one request.
get([COUNTERS, SUPPLIES]);

let counters = records(octets(COUNTERS));
for meter_of in [["total", "4:0"], ["mono", "4:1"], ["color", "4:2"], ["duplex", "4:6"]] {
    let value = counters[meter_of[1]];
    if value != () { meter(meter_of[0], value, COUNTERS); }
}

// Some inkjets have no total in the block. Its two parts count impressions, which is better than sheets.
let known = reading.counters;
let total = counters["4:0"];
if total == () && counters["4:1"] != () && counters["4:2"] != () && (known.total == () || known.unit == "sheets") {
    total = counters["4:1"] + counters["4:2"];
    meter("total", total, COUNTERS);
}

// Single-function printers leave the table of functions at 0, however much they print.
let others = (known.copies ?? 0) + (known.faxes ?? 0);
if known.prints == 0 && others == 0 && (total ?? known.total ?? 0) > 0 {
    for name in ["prints", "copies", "faxes"] { forget("counters." + name); }
}

// Some lasers have a row for each size of cartridge, and call the one that is not fitted empty.
let rows = reading.supplies;
for row in rows {
    if row.state != "empty" || row.percent != () { continue; }
    for twin in rows {
        if twin.name == row.name && twin.state == "some" {
            supply(#{ index: row.index, state: "unknown", source: reading.sources[`supplies.${row.index}.level`] });
            break;
        }
    }
}

let levels = records(octets(SUPPLIES));
if levels.is_empty() { return; }

// Ink has the codes of toner. The standard table tells the two apart, else the model or the old form of the records.
let model = reading.model ?? "";
let inkjet = model.contains("-J") || model.contains("-T") || levels["2:161"] != ();
for row in rows { if row.kind == "ink" { inkjet = true; } }
let kind = if inkjet { "ink" } else { "toner" };
let noun = if inkjet { "Ink" } else { "Toner" };

// A laser that lists black toner and no other prints only in black. Some inkjets list only their black ink.
let black = false;
let colored = false;
for key in ["4:49", "1:49", "4:111", "4:129"] { black = black || levels[key] != (); }
for code in [0x32, 0x33, 0x34, 0x70, 0x71, 0x72, 0x82, 0x83, 0x84, 0xa2, 0xa3, 0xa4] {
    colored = colored || levels[`4:${code}`] != () || levels[`1:${code}`] != ();
}
for row in rows { colored = colored || (row.color ?? "black") != "black"; }
if black && !colored && !inkjet {
    // Colour pages overrule this block, unless the standard tables show only black as well.
    if (counters["4:2"] ?? 0) > 0 && reading.sources.black_only != () { forget("counters.color"); }
    black_only(SUPPLIES);
}

// The codes of each part: its life in hundredths of a percent, in whole percent, and its status.
let parts = [
    #{ name: "Black " + noun, kind: kind, color: "black", hundredths: [0x6f, 0xa1], whole: 0x81, status: [0x31] },
    #{ name: "Cyan " + noun, kind: kind, color: "cyan", hundredths: [0x70, 0xa2], whole: 0x82, status: [0x32] },
    #{ name: "Magenta " + noun, kind: kind, color: "magenta", hundredths: [0x71, 0xa3], whole: 0x83, status: [0x33] },
    #{ name: "Yellow " + noun, kind: kind, color: "yellow", hundredths: [0x72, 0xa4], whole: 0x84, status: [0x34] },
];
if inkjet {
    parts.push(#{ name: "Ink Capture Box", kind: "waste-toner", whole: 0x85 });
} else {
    parts += [
        #{ name: "Drum", kind: "drum", hundredths: [0x41], status: [0x41, 0x63] },
        #{ name: "Black Drum", kind: "drum", color: "black", hundredths: [0x80], status: [0x7f] },
        #{ name: "Cyan Drum", kind: "drum", color: "cyan", hundredths: [0x79], status: [0x76] },
        #{ name: "Magenta Drum", kind: "drum", color: "magenta", hundredths: [0x7a], status: [0x77] },
        #{ name: "Yellow Drum", kind: "drum", color: "yellow", hundredths: [0x7b], status: [0x78] },
        #{ name: "Belt Unit", kind: "transfer", word: "belt", hundredths: [0x69] },
        #{ name: "Fuser", kind: "fuser", hundredths: [0x6a] },
        #{ name: "Laser Unit", kind: "other", word: "laser", hundredths: [0x6b] },
        #{ name: "PF Kit MP", kind: "other", word: "kit mp", hundredths: [0x6c] },
        #{ name: "PF Kit 1", kind: "other", word: "kit 1", hundredths: [0x6d] },
    ];
}

for part in parts {
    let percent = percent_of(levels, part);
    let warning = warning_of(levels, part);
    if percent == () && warning == () { continue; }
    let row = row_of(rows, part);
    let change = #{ source: SUPPLIES };
    if row == () {
        if percent == () { continue; }
        change += #{ name: part.name, kind: part.kind, color: part.color, percent: percent };
    } else if percent != () && row.percent == () {
        change += #{ index: row.index, percent: percent };
    } else if percent != () && part.kind == kind && percent != row.percent {
        // Some models give 100 % in the standard table until the cartridge is empty.
        change += #{ index: row.index, level: percent, max: 100, unit: "percent" };
    } else {
        // The standard table counts the pages of other parts, which is finer.
        if warning == () || row.state == "empty" || row.state == warning { continue; }
        change.index = row.index;
    }
    if warning != () && change.percent != 0 && change.level != 0 { change.state = warning; }
    supply(change);
}
