//! name: zebra
//! version: 2
//! match: family zebra
//! about: Label printers: Link-OS and older ones behind ZebraNet cards.
//! printers: E.10642.1.1 | E.10642.1 | E.10642.2 | E.683.6
//! model: E.10642.1.1.0 | E.10642.200.19.7.0 | E.683.6.2.3.2.1.15.1
//! serial: E.10642.200.19.5.0 | E.10642.1.9.0
//! firmware: E.10642.1.2.0
//! total: E.10642.200.17.2.0 | E.10642.3.1.6.0
//! total-unit: labels
//! about: The total counts labels, or the printed length on models that count nothing else.

if reading.counters?.total != () { return; }
// Each object in the unit that other programs report for it.
for odometer in [["200.17.3.0", "inches"], ["200.17.7.0", "centimeters"], ["3.1.1.0", "centimeters"]] {
    let oid = "1.3.6.1.4.1.10642." + odometer[0];
    let unit = odometer[1];
    // `100 INCHES, 254 CENTIMETERS`, or a number alone.
    for text in `${get(oid)}`.to_lower().split(", ") {
        let length = count(text.split(" " + unit)[0]);
        if length != () {
            meter("total", length, oid, unit);
            return;
        }
    }
}
