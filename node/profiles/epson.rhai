//! name: epson
//! version: 3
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
//! quirk: zero-is-no-total
//! quirk: hex-serial
//! object-id-name: E.1248.1.1.2.1.3 not EEPS
//! about: Pages by paper size: all pages, and those in colour.
//! table: names E.1248.1.2.2.6.1.1.2 values E.1248.1.2.2.6.1.1.4 if E.1248.1.2.2.6.1.1.2.1.1
//! sum large: name A3, A3/Ledger, A3/Legal, A3 Wide, US B
//! table: names E.1248.1.2.2.6.1.1.2 values E.1248.1.2.2.6.1.1.5 if E.1248.1.2.2.6.1.1.2.1.1
//! sum color: all
//! sum large_color: name A3, A3/Ledger, A3/Legal, A3 Wide, US B
