//! name: epson
//! version: 4
//! match: family epson
//! about: WorkForce, EcoTank, Stylus, ColorWorks, AcuLaser.
//! printers: E.1248.1.1.2.1.3
//! model: E.1248.1.2.2.1.1.1.2.1
//! serial: E.1248.1.2.2.1.1.1.5.1
//! total: E.1248.1.2.2.27.1.1.3.1.1 + E.1248.1.2.2.27.1.1.4.1.1?
//! mono: E.1248.1.2.2.27.1.1.3.1.1
//! color: E.1248.1.2.2.27.1.1.4.1.1
//! table: types E.1248.1.2.2.27.6.1.2 values E.1248.1.2.2.27.6.1.4
//! types prints: 1
//! types copies: 2
//! types faxes: 3
//! single-count: E.1248.1.2.2.27.1.1.30.1.1
//! quirk: zero-is-no-total
//! quirk: hex-serial
//! object-id-name: E.1248.1.1.2.1.3 not EEPS
//! about: Pages by paper size: columns 4, 5 and 7 are all pages, those in colour, and one-sided ones.
//! table: names E.1248.1.2.2.6.1.1.2 values E.1248.1.2.2.6.1.1.4 if E.1248.1.2.2.6.1.1.2.1.1
//! sum large: name A3, A3/Ledger, A3/Legal, A3 Wide, US B
//! sum single-count: all
//! table: names E.1248.1.2.2.6.1.1.2 values E.1248.1.2.2.6.1.1.5 if E.1248.1.2.2.6.1.1.2.1.1
//! sum color: all
//! sum large_color: name A3, A3/Ledger, A3/Legal, A3 Wide, US B
//! table: names E.1248.1.2.2.6.1.1.2 values E.1248.1.2.2.6.1.1.4 minus E.1248.1.2.2.6.1.1.5 if E.1248.1.2.2.6.1.1.2.1.1
//! sum mono: all
//! table: names E.1248.1.2.2.6.1.1.2 values E.1248.1.2.2.6.1.1.4 minus E.1248.1.2.2.6.1.1.7 if E.1248.1.2.2.6.1.1.2.1.1
//! sum duplex: all
//! about: Scans from the glass and from the feeder.
//! scans: E.1248.1.4.2.6.1.1.4.3.1? + E.1248.1.4.2.6.1.1.4.3.2?

// Only Epson's own table of supplies has the maintenance boxes. They follow the inks.
const SUPPLIES = "1.3.6.1.4.1.1248.1.2.2.28.1.1";
const MAX_BOXES = 2;

let inks = 0;
for row in reading.supplies {
    if row.kind == "waste-toner" { return; }
    if row.kind == "ink" { inks += 1; }
}
if inks == 0 { return; }

let objects = [];
for extra in 0..MAX_BOXES {
    let row = inks + 1 + extra;
    objects.push(`${SUPPLIES}.5.1.${row}`);
    objects.push(`${SUPPLIES}.2.1.${row}`);
}
let cells = get(objects);

for extra in 0..MAX_BOXES {
    let name = cells[2 * extra];
    let percent = cells[2 * extra + 1];
    if type_of(name) != "string" || !name.to_lower().contains("maintenance") { continue; }
    if type_of(percent) != "i64" || percent < 0 || percent > 100 { continue; }

    supply(#{ name: name, kind: "waste-toner", percent: percent, source: objects[2 * extra + 1] });
}
