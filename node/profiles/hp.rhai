//! name: hp
//! version: 4
//! match: family hp
//! about: LaserJet, OfficeJet, PageWide and the JetDirect cards in older ones. Names come from sysDescr's PID or the IEEE 1284 id.
//! about: The SN in the sysDescr of a card is not taken: it is the one that the card was set up with.
//! printers: E.11.2.3.9.1 | E.11.2.3.9.2 | E.29999 | E.26696.1
//! quirk: life-count-is-sum
//! device-id: E.11.2.3.9.1.1.7.0
//! serial: E.11.2.3.9.4.2.1.1.3.3.0
//! firmware: E.11.2.3.9.4.2.1.1.3.6.0 | E.11.2.3.9.4.2.1.1.3.5.0
//! total: E.11.2.3.9.4.2.1.4.1.2.5.0
//! mono: E.11.2.3.9.4.2.1.4.1.2.6.0
//! color: E.11.2.3.9.4.2.1.4.1.2.7.0
//! faxes: E.11.2.3.9.4.2.1.3.7.1.32.0
//! scans: E.11.2.3.9.4.2.1.2.2.1.20.0 + E.11.2.3.9.4.2.1.2.2.1.21.0 | E.11.2.3.9.4.2.1.2.2.1.74.0 + E.11.2.3.9.4.2.1.2.2.1.44.0? | E.11.2.3.9.4.2.1.2.2.1.20.0? + E.11.2.3.9.4.2.1.2.2.1.21.0? | E.11.2.3.9.4.2.1.2.2.1.44.0
//! duplex: E.11.2.3.9.4.2.1.4.1.2.22.0
//! about: Large pages are counted by size (27 is A3, 11 is Ledger) as one-sided and two-sided sheets; the latter count twice.
//! large_mono: E.11.2.3.9.4.2.1.1.16.1.1.1.27.0? + E.11.2.3.9.4.2.1.1.16.1.1.3.27.0? + E.11.2.3.9.4.2.1.1.16.1.1.3.27.0? + E.11.2.3.9.4.2.1.1.16.1.1.1.11.0? + E.11.2.3.9.4.2.1.1.16.1.1.3.11.0? + E.11.2.3.9.4.2.1.1.16.1.1.3.11.0?
//! large_color: E.11.2.3.9.4.2.1.1.16.3.1.1.27.0? + E.11.2.3.9.4.2.1.1.16.3.1.3.27.0? + E.11.2.3.9.4.2.1.1.16.3.1.3.27.0? + E.11.2.3.9.4.2.1.1.16.3.1.1.11.0? + E.11.2.3.9.4.2.1.1.16.3.1.3.11.0? + E.11.2.3.9.4.2.1.1.16.3.1.3.11.0?
