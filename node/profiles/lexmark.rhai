//! name: lexmark
//! version: 5
//! match: family lexmark
//! about: Lexmark, and what it built for IBM, InfoPrint, Unisys, Source Technologies.
//! printers: E.641.1 | E.641.2 | E.641.52
//! device-id: E.641.2.1.2.1.3.1
//! about: The table of LEXMARK-MPS-MIB counts sides (unit 4) and sheets that came out; older ones have two counters instead.
//! table: types E.641.6.4.2.1.1.2 values E.641.6.4.2.1.1.4 units E.641.6.4.2.1.1.3 4
//! types total: 2 3 + 4?
//! types mono: 3
//! types color: 4
//! about: A function's total may be in sheets. Its sides are then in the next two types, black and colour.
//! types prints: 16 17 + 18?
//! types copies: 32 33 + 34?
//! types faxes: 48 49 + 50?
//! about: The colour tiers are highlight, business and graphics colour.
//! types color_tier_1: 90
//! types color_tier_2: 91
//! types color_tier_3: 92
//! total: E.641.2.1.5.1.0
//! mono: E.641.2.1.5.2.0
//! color: E.641.2.1.5.3.0
//! about: Sides by paper size: 14 is Tabloid, 67 is A3.
//! table: types E.641.6.4.2.2.1.2 values E.641.6.4.2.2.1.6 if E.641.6.4.2.2.1.2.1.1
//! sum large_mono: type 14, 67
//! table: types E.641.6.4.2.2.1.2 values E.641.6.4.2.2.1.7 if E.641.6.4.2.2.1.2.1.1
//! sum large_color: type 14, 67
