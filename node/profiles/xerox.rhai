//! name: xerox
//! version: 5
//! match: family xerox
//! about: Xerox, Fuji Xerox, Fujifilm.
//! printers: E.253.8.62.1 | E.297.1.11.93
//! quirk: life-count-is-sum
//! device-id: E.253.8.51.1.2.1.20.1
//! model: E.236.11.5.1.1.1.1.0
//! serial: E.236.11.5.1.1.1.4.0
//! firmware: E.236.11.5.1.1.1.2.0
//! total: E.253.8.53.13.2.1.6.1.20.1
//! mono: E.253.8.53.13.2.1.6.1.20.34
//! color: E.253.8.53.13.2.1.6.1.20.33
//! about: The index of a counter is GROUP.20.NUMBER. Groups differ by model, so counters are found by name, else by number.
//! about: Group 101 holds billing meters with numbers of their own.
//! table: names E.253.8.53.13.2.1.8 values E.253.8.53.13.2.1.6
//! rows total: Total Impressions
//! rows mono: Black Impressions
//! sum mono: index 20.34
//! rows color: Color Impressions
//! sum color: index 20.33
//! rows prints: "Black Printed Impressions" + "Color Printed Impressions"?
//! sum prints: index 20.7, 20.29 and index not 101.20.7
//! rows copies: "Color Copied Impressions"? + "Black Copied Impressions"
//! sum copies: index 20.3, 20.25 and index not 101.20.3
//! rows faxes: Fax Impressions | Faxed Impressions
//! rows faxes: "Embedded Fax Impressions"? + "Server Fax Impressions"? + "Internet Fax Impressions"?
//! sum faxes: index 20.71 | index 20.14
//! parts faxes: words Fax and words Impressions and words not Black, Color, Large, Sided, Total
//! rows scans: "Network Scanning Images Sent"? + "Network Images Sent"? + "E-mail Images Sent"? + "Email Images Sent"?
//! sum scans: index 20.11, 20.12
//! parts scans: words Images Sent and words not Fax, Black, Color, Sided, Total and name not Images Sent
//! rows duplex: 2 Sided Sheets
//! sum duplex: index 20.39
//! sum duplex: name Black Printed 2 Sided Sheets, Color Printed 2 Sided Sheets, Black Copied 2 Sided Sheets, Color Copied 2 Sided Sheets, Embedded Fax 2 Sided Sheets, Server Fax 2 Sided Sheets, Internet Fax 2 Sided Sheets
//! parts duplex: words 2 Sided Sheets and words not Scan, Large, Level, Total
//! rows large: "Black Large Impressions" + "Color Large Impressions"? | Large Impressions
//! sum large: index 20.43, 20.44 | index 20.47
//! rows large_mono: Black Large Impressions
//! sum large_mono: index 20.44
//! rows large_color: Color Large Impressions
//! sum large_color: index 20.43
//! rows color_tier_1: Color Level 1 Impressions
//! rows color_tier_2: Color Level 2 Impressions
//! rows color_tier_3: Color Level 3 Impressions
//! rows mono_and_tier_1: Black + Color Level 1 Impressions
