//! Interpretation of SNMP values: from the objects that a device returned to a `Reading`.
//!
//! Nothing in this folder does I/O. `classify` decides whether a device is a printer. `standard` builds the reading
//! with the help of `brand` (vendor and model), `supply`, `alert_table` and `text`. `family` applies the vendor
//! objects that profile headers list, and `vendor` holds the brand table. `multi_device` separates printers that share
//! one SNMP responder. `oids` names the standard objects. `localization` selects the declared character set, and
//! `detect_charset` detects one if none is declared. `colorants` recognizes black-only devices, and `color_split`
//! derives mono and colour counts. `checked_split` compares learned ones with the total.
//!
//! A value that the device does not report is left out, never guessed, and every value names its source.

pub(super) mod alert_table;
pub(super) mod brand;
pub(super) mod checked_split;
pub(super) mod classify;
pub(super) mod color_split;
pub(super) mod colorants;
mod detect_charset;
pub(super) mod family;
pub(super) mod localization;
pub(super) mod multi_device;
pub(super) mod oids;
pub(super) mod standard;
pub(super) mod supply;
pub(super) mod text;
pub(super) mod vendor;
