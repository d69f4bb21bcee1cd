//! name: samsung-engine
//! version: 2
//! priority: -1
//! match: family samsung
//! match: family hp
//! match: family xerox
//! match: family dell
//! match: family ricoh
//! about: scmHrDevCountTable of SAMSUNG-HOST-RESOURCES-EXT-MIB, in every printer that Samsung built. It has a row for each
//! about: kind of job, paper size, side and colour. The counters of the make on the front come first.
//! about: Types: 1 print, 2 copy, 3 received fax, 5 scan, 6 report, 11 digital send. Sizes: 2 large, 19 Ledger, 20 A3,
//! about: 31 over A3. Unit 7 is impressions. Sides: 2 is two-sided. Colours: 1 full, 2 single, 3 black.
//! about: The sysDescr of these printers names Samsung, or the version of the engine.
//! table: types E.236.11.5.11.53.11.2.1.2 values E.236.11.5.11.53.11.2.1.7 if E.236.11.5.11.53.11.2.1.7.1.1 or-descr Samsung or-descr Engine
//! column size: E.236.11.5.11.53.11.2.1.3
//! column unit: E.236.11.5.11.53.11.2.1.4
//! column sides: E.236.11.5.11.53.11.2.1.5
//! column color: E.236.11.5.11.53.11.2.1.6
//! sum total: type 1, 2, 3, 6 and unit 7
//! sum mono: type 1, 2, 3, 6 and unit? 7 and color 3
//! sum color: type 1, 2, 3, 6 and unit? 7 and color 1, 2
//! sum prints: type 1 and unit? 7
//! sum copies: type 2 and unit? 7
//! sum faxes: type 3 and unit? 7
//! about: Type 5 appears to include type 11 and the originals of copies, so the two are not added.
//! sum scans: type 5 and unit? 7 | type 11 and unit? 7
//! sum duplex: type 1, 2, 3, 6 and unit? 7 and sides 2
//! sum large: type 1, 2, 3, 6 and unit? 7 and size 2, 19, 20, 31
//! sum large_mono: type 1, 2, 3, 6 and unit? 7 and size 2, 19, 20, 31 and color 3
//! sum large_color: type 1, 2, 3, 6 and unit? 7 and size 2, 19, 20, 31 and color 1, 2
