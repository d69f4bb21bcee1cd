//! name: samsung
//! version: 2
//! match: family samsung
//! about: Samsung, and what HP sells of it.
//! printers: E.236.11.5
//! quirk: life-count-is-sum
//! model: E.236.11.5.1.1.1.1.0
//! serial: E.236.11.5.1.1.1.4.0
//! firmware: E.236.11.5.1.1.1.2.0
//! mono: E.236.11.5.11.53.11.1.2.0
//! color: E.236.11.5.11.53.11.1.1.0

// Some colour lasers (CLP-620) say that all pages are black and white, and some of them in colour.
const MONO = "1.3.6.1.4.1.236.11.5.11.53.11.1.2.0";
let counters = reading.counters;
if reading.sources["counters.mono"] == MONO && counters.total != () && counters.color != () {
    if counters.color > 0 && counters.mono >= counters.total { forget("counters.mono"); }
}
