//! name: kyocera
//! version: 7
//! match: family kyocera
//! about: Toners are named by part number (TK-8527C), whose last letter is the colour.
//! about: Colour is one column, or two for pages of one colour and of all.
//! about: Printers that do not copy count colours without saying for what.
//! printers: E.1347.41
//! model: E.1347.43.5.1.1.1.1
//! serial: E.1347.43.5.1.1.28.1
//! firmware: E.1347.43.5.4.1.5.1.1
//! total: E.1347.43.10.1.1.12.1.1 | E.1347.42.2.5.1.1.3.1
//! quirk: total-is-billed
//! mono: E.1347.42.3.1.2.1.1.1.1 + E.1347.42.3.1.2.1.1.2.1? + E.1347.42.3.1.2.1.1.4.1? | E.1347.42.2.2.1.1.3.1.1 | E.1347.42.3.1.2.1.1.2.1 + E.1347.42.3.1.2.1.1.4.1?
//! color: E.1347.42.3.1.2.1.1.1.2? + E.1347.42.3.1.2.1.1.1.3? + E.1347.42.3.1.2.1.1.2.2? + E.1347.42.3.1.2.1.1.2.3? | E.1347.42.2.2.1.1.3.1.2? + E.1347.42.2.2.1.1.3.1.3?
//! prints: E.1347.42.3.1.1.1.1.1
//! copies: E.1347.42.3.1.1.1.1.2
//! faxes: E.1347.42.3.1.1.1.1.4
//! scans: E.1347.46.10.1.1.5.3 | E.1347.42.3.1.3.1.1.2? + E.1347.42.3.1.3.1.1.4? + E.1347.42.3.1.4.1.1.1?
//! duplex: E.1347.42.2.5.1.1.2.1
//! about: Pages by paper size: the rows differ by model and have names. Large pages are A3 and Ledger. Columns 6 to 9 are
//! about: all pages, black, full colour and single colour. Models without them count by colour, function and size.
//! table: names E.1347.42.2.1.1.1.2.1 values E.1347.42.2.1.1.1.6.1 if E.1347.42.2.1.1.1.2.1.1
//! sum large: name A3, Ledger
//! table: names E.1347.42.2.1.1.1.2.1 values E.1347.42.2.1.1.1.7.1 if E.1347.42.2.1.1.1.2.1.1
//! sum large_mono: name A3, Ledger
//! table: names E.1347.42.2.1.1.1.2.1 values E.1347.42.2.1.1.1.8.1 plus E.1347.42.2.1.1.1.9.1 if E.1347.42.2.1.1.1.2.1.1
//! sum large_color: name A3, Ledger
//! table: names E.1347.42.2.1.1.1.2.1 values E.1347.42.3.1.6.1.2 if E.1347.42.2.1.1.1.2.1.1 unless E.1347.42.2.1.1.1.7.1.1
//! sum large_mono: name A3, Ledger
//! table: names E.1347.42.2.1.1.1.2.1 values E.1347.42.3.1.6.1.3 if E.1347.42.2.1.1.1.2.1.1 unless E.1347.42.2.1.1.1.7.1.1
//! sum large_color: name A3, Ledger

for row in reading.supplies {
    let name = row.name;
    if name.len() < 5 { continue; }
    if !["TK-", "CK-", "PK-"].contains(name.sub_string(0, 3)) { continue; }
    let digits = name.sub_string(3, name.len() - 4);
    let plain = true;
    for c in digits.chars() { if !("0123456789".contains(c)) { plain = false; } }
    let color = switch name[name.len() - 1] {
        'K' => "black",
        'C' => "cyan",
        'M' => "magenta",
        'Y' => "yellow",
        _ => ()
    };
    if plain && color != () && color != row.color {
        supply(#{ index: row.index, color: color, source: reading.sources[`supplies.${row.index}.level`] });
    }
}

// Copystar's own models are the only ones of these letters.
if (reading.model ?? "").starts_with("CS ") { fact("vendor", "Copystar", reading.sources.model); }

// The sum of the objects that have a count, and those objects.
fn sum_of(oids) {
    let sum = #{ pages: 0, oids: [] };
    for (value, at) in get(oids) {
        if type_of(value) != "i64" || value < 0 { continue; }
        sum.pages += value;
        sum.oids.push(oids[at]);
    }
    sum
}

// Adds pages to a counter of the header. Without any, it keeps its source.
fn extend(name, source, more) {
    if source == () || more.pages == 0 { return; }

    let sum = sum_of(source.split("+") + more.oids);
    meter(name, sum.pages, sum.oids.reduce(|all, oid| if all == () { oid } else { all + "+" + oid }));
}

// Function 3 and colour faxes are 0 on most models. They are added if that brings mono and colour within 20 pages of the total.
const BY_FUNCTION = "1.3.6.1.4.1.1347.42.3.1.2.1.1.";

let counters = reading.counters;
if counters.total == () || counters.mono == () { return; }
if !reading.sources["counters.mono"].starts_with(BY_FUNCTION) { return; }
let missing = counters.total - counters.mono - (counters.color ?? 0);
if missing <= 0 { return; }

let black_oids = [BY_FUNCTION + "3.1"];
let color_oids = [BY_FUNCTION + "3.2", BY_FUNCTION + "3.3", BY_FUNCTION + "4.2", BY_FUNCTION + "4.3"];
get(black_oids + color_oids);
let black = sum_of(black_oids);
let color = sum_of(color_oids);
let gap = abs(missing - black.pages - color.pages);
if gap >= missing || gap > 20 { return; }

extend("mono", reading.sources["counters.mono"], black);
extend("color", reading.sources["counters.color"], color);
