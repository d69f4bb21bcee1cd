//! name: konica
//! version: 5
//! match: family konica
//! about: Konica Minolta bizhub and Develop ineo. Pages are counted as black, full colour, one colour and two colours.
//! printers: E.18334.1.1.1.2.1 | E.18334.1.2.1.2.1
//! model: E.18334.1.1.1.1.6.2.1.0
//! firmware: E.18334.1.1.1.1.6.1.0 | E.18334.1.1.1.5.5.1.1.3.1
//! total: E.18334.1.1.1.5.7.2.1.1.0
//! quirk: total-is-billed
//! single-count: E.18334.1.1.1.5.7.2.1.10.0
//! mono: E.18334.1.1.1.5.7.2.2.1.5.1.1? + E.18334.1.1.1.5.7.2.2.1.5.1.2?
//! color: E.18334.1.1.1.5.7.2.2.1.5.2.1? + E.18334.1.1.1.5.7.2.2.1.5.2.2? + E.18334.1.1.1.5.7.2.2.1.5.3.1? + E.18334.1.1.1.5.7.2.2.1.5.3.2? + E.18334.1.1.1.5.7.2.2.1.5.4.1? + E.18334.1.1.1.5.7.2.2.1.5.4.2?
//! prints: E.18334.1.1.1.5.7.2.2.1.5.1.2? + E.18334.1.1.1.5.7.2.2.1.5.2.2? + E.18334.1.1.1.5.7.2.2.1.5.3.2? + E.18334.1.1.1.5.7.2.2.1.5.4.2?
//! copies: E.18334.1.1.1.5.7.2.2.1.5.1.1? + E.18334.1.1.1.5.7.2.2.1.5.2.1? + E.18334.1.1.1.5.7.2.2.1.5.3.1? + E.18334.1.1.1.5.7.2.2.1.5.4.1?
//! scans: E.18334.1.1.1.5.7.2.1.5.0
//! duplex: E.18334.1.1.1.5.7.2.1.3.0
//! large_mono: E.18334.1.1.1.5.7.2.2.1.7.1.1? + E.18334.1.1.1.5.7.2.2.1.7.1.2?
//! large_color: E.18334.1.1.1.5.7.2.2.1.7.2.1? + E.18334.1.1.1.5.7.2.2.1.7.2.2? + E.18334.1.1.1.5.7.2.2.1.7.3.1? + E.18334.1.1.1.5.7.2.2.1.7.3.2? + E.18334.1.1.1.5.7.2.2.1.7.4.1? + E.18334.1.1.1.5.7.2.2.1.7.4.2?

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

// Printed faxes and scans have a table of their own. Column 11 is colour; public programs take 12, 7 or both for black.
// The columns that bring mono and colour nearest to the total are added, if they come within 20 pages of it.
const BLACK = ["1.3.6.1.4.1.18334.1.1.1.5.7.2.3.1.12.1", "1.3.6.1.4.1.18334.1.1.1.5.7.2.3.1.7.1"];
const COLOR = ["1.3.6.1.4.1.18334.1.1.1.5.7.2.3.1.11.1"];

let counters = reading.counters;
if counters.total == () || counters.mono == () { return; }
if !reading.sources["counters.mono"].starts_with("1.3.6.1.4.1.18334.1.1.1.5.7.2.2.") { return; }
let missing = counters.total - counters.mono - (counters.color ?? 0);
if missing <= 0 { return; }

get(BLACK + COLOR);
let color = sum_of(COLOR);
let black = ();
let smallest_gap = if missing > 20 { 21 } else { missing };
for oids in [[], [BLACK[0]], [BLACK[1]], BLACK] {
    let sum = sum_of(oids);
    let gap = abs(missing - sum.pages - color.pages);
    if gap < smallest_gap {
        black = sum;
        smallest_gap = gap;
    }
}
if black == () { return; }

extend("mono", reading.sources["counters.mono"], black);
extend("color", reading.sources["counters.color"], color);
