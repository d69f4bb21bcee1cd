//! name: sharp
//! version: 7
//! match: family sharp
//! about: MX, BP, AR.
//! printers: E.2385.3.1
//! quirk: life-count-is-sum
//! model: E.2385.2.1.3.2.1.4.13501.1302.1
//! firmware: E.2385.2.1.1.2.1.2.1
//! total: E.2385.1.1.19.2.1.3.5.4.61 + E.2385.1.1.19.2.1.3.5.4.63? + E.2385.1.1.19.2.1.3.5.4.64? + E.2385.1.1.19.2.1.3.5.4.80?
//! mono: E.2385.1.1.19.2.1.3.5.4.61
//! color: E.2385.1.1.19.2.1.3.5.4.63? + E.2385.1.1.19.2.1.3.5.4.64? + E.2385.1.1.19.2.1.3.5.4.80?
//! prints: E.2385.1.1.19.2.1.3.1.4.60
//! copies: E.2385.1.1.19.2.1.3.4.4.60
//! scans: E.2385.1.1.19.2.1.3.7.4.50
//! about: The first number of a row differs by model, so each counter is also looked for by name.
//! table: names E.2385.1.1.19.2.1.4 values E.2385.1.1.19.2.1.3
//! rows total: "Black & White Total Count" + "Full Color Total Count"? + "Two Color Total Count"? + "Single Color Total Count"?
//! rows mono: Black & White Total Count
//! rows color: "Full Color Total Count"? + "Two Color Total Count"? + "Single Color Total Count"?
//! parts total: words Color Total Count, White Total Count and words not Coverage
//! parts color: words Color Total Count and words not Coverage
//! rows prints: Prints
//! rows copies: Copies
//! rows faxes: "Fax Receive"? + "I-Fax Receive Count"?
//! parts faxes: words Fax Receive
//! rows scans: Scan to E-mail/FTP
//! rows color_tier_1: Low Coverage Full Color Total Count
//! rows color_tier_2: Middle Coverage Full Color Total Count
//! rows color_tier_3: High Coverage Full Color Total Count
