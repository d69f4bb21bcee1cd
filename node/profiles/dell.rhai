//! name: dell
//! version: 5
//! match: family dell
//! about: Dell's laser printers, built by Lexmark, Samsung, Xerox and others: their ids stand where the maker puts them.
//! printers: E.674.10898
//! device-id: E.674.10898.100.2.1.2.1.3.1 | E.253.8.51.10.2.1.7.2.28110202 | E.641.2.1.2.1.3.1
//! firmware: E.674.10898.100.1.1.1.0
//! about: Lexmark's have Lexmark's table of counters below Dell's number.
//! table: types E.674.10898.100.6.4.2.1.1.2 values E.674.10898.100.6.4.2.1.1.4 units E.674.10898.100.6.4.2.1.1.3 4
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
//! total: E.253.8.53.13.2.1.6.1.20.1
//! mono: E.253.8.53.13.2.1.6.1.20.34
//! color: E.253.8.53.13.2.1.6.1.20.33
//! large_mono: E.253.8.53.13.2.1.6.1.20.44
//! large_color: E.253.8.53.13.2.1.6.1.20.43
//! about: Sides by paper size: 14 is Tabloid, 67 is A3.
//! table: types E.674.10898.100.6.4.2.2.1.2 values E.674.10898.100.6.4.2.2.1.6 if E.674.10898.100.6.4.2.2.1.2.1.1
//! sum large_mono: type 14, 67
//! table: types E.674.10898.100.6.4.2.2.1.2 values E.674.10898.100.6.4.2.2.1.7 if E.674.10898.100.6.4.2.2.1.2.1.1
//! sum large_color: type 14, 67
