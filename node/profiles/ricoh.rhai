//! name: ricoh
//! version: 6
//! match: family ricoh
//! about: Ricoh and its brands (Gestetner, Lanier, NRG, Savin, Infotec, Rex-Rotary), which share one sysObjectID.
//! printers: E.367.1.1
//! model: E.367.3.2.1.1.1.1.0
//! serial: E.367.3.2.1.2.1.4.0
//! firmware: E.367.3.2.1.1.1.2.0
//! total: E.367.3.2.1.2.19.1.0
//! table: names E.367.3.2.1.2.19.5.1.5 values E.367.3.2.1.2.19.5.1.9 types E.367.3.2.1.2.19.5.1.2
//! types total: 10
//! types copies: 200
//! types faxes: 300
//! types prints: 400
//! rows total: Counter: Machine Total
//! rows mono: Total Prints: Black & White | Counter:Total:Black & White
//! rows color: Total Prints: Color | Counter:Total:Color
//! rows prints: Counter:Print:Total
//! rows copies: Counter:Copy:Total
//! rows faxes: Counter:FAX:Total
//! rows duplex: No. of Printed Sides in Duplex
//! types mono: 609 401? + 201? + 301?
//! rows mono: "Counter:Print:Black & White"? + "Counter:Copy:Black & White"? + "Counter:FAX:Black & White"?
//! types color: 608 403? + 402? + 203? + 202? + 303? + 302?
//! rows color: "Counter:Print:Full Color"? + "Counter:Print:Single/Two-col."? + "Counter:Copy:Full Color"? + "Counter:Copy:Single/Two-color"? + "Counter:FAX:Full Color"? + "Counter:FAX:Single/Two-color"?
//! parts color: words Counter:Print:, Counter:Copy:, Counter:FAX: and words Col
//! about: 873 and 874 are scans in colour and black. 870 and 871 add the faxes sent; 870 is called Total, but is only colour.
//! types scans: 873 + 874
//! rows scans: "Counter:Transmission:Color Scan" + "Counter:Transmission:B&W Scan"
//! types scans: 870 + 871 874 870 871
//! rows scans: "Counter:Transmission:Total"? + "Counter:Transmission:B&W"?
//! types duplex: 701 841
//! types large: 840 700
//! rows large: Large Paper Prints: >= A3, DLT
//! types large_mono: 672
//! types large_color: 671

// Some models say -3 of every toner that is not empty. Their own table has percentages, in steps of ten; there -3 is some, and
// -100 the last step before empty. Its names are English whatever the panel speaks; an only toner has no colour in its name.
const NAME = "1.3.6.1.4.1.367.3.2.1.2.24.1.1.2.";
const LEVEL = "1.3.6.1.4.1.367.3.2.1.2.24.1.1.5.";
let vague = [];
let toners = 0;
for row in reading.supplies {
    if row.kind != "toner" { continue; }
    toners += 1;
    if row.percent == () { vague.push(row); }
}
if !vague.is_empty() {
    let wanted = [];
    for n in 1..6 { wanted.push(NAME + n); wanted.push(LEVEL + n); }
    get(wanted);
    let is_only = toners == 1 && get(LEVEL + 2) == ();
    for n in 1..6 {
        let level = get(LEVEL + n);
        if level == () || level.type_of() != "i64" { continue; }
        let name = get(NAME + n) ?? "";
        for row in vague {
            if !is_only && (row.color == () || !name.to_string().to_lower().contains(row.color)) { continue; }
            if level >= 0 && level <= 100 {
                supply(#{ index: row.index, percent: level, source: LEVEL + n });
            } else if level == -100 {
                supply(#{ index: row.index, percent: 10, state: "low", source: LEVEL + n });
            }
        }
    }
}
