//! The values of one planned read, sorted by role, and the checks for a replaced device or cartridge.

use std::collections::hash_map::DefaultHasher;
use std::hash::{Hash, Hasher};

use quire_proto::oid::Oid;
use quire_snmp::ValueRef;

use super::{OidRole, PlannedOid};
use crate::mib::text;
use crate::read::answers::number;

/// A level that rises by more than its capacity divided by this number indicates a new cartridge.
const RISE_DIVISOR: i64 = 20;

/// The values of one planned read, by role.
#[derive(Default)]
pub(crate) struct ReadDelta<'a> {
    /// Levels, as they came.
    pub(crate) levels: Vec<i64>,
    /// hrPrinterStatus.
    pub(crate) printer: Option<i64>,
    /// hrDeviceStatus.
    pub(crate) device: Option<i64>,
    /// hrPrinterDetectedErrorState.
    pub(crate) errors: Option<(&'a Oid, &'a [u8])>,
    /// The lines of the panel.
    pub(crate) display: Vec<(&'a Oid, &'a [u8])>,
    /// hrPrinterStatus and hrPrinterDetectedErrorState, digested.
    pub(crate) state: u64,
}

impl<'a> ReadDelta<'a> {
    /// Sorts these values by the roles of the OIDs that were requested.
    pub(crate) fn from_values(asks: &'a [PlannedOid], found: &[ValueRef<'a>]) -> ReadDelta<'a> {
        let mut news = ReadDelta { levels: Vec::with_capacity(found.len()), ..ReadDelta::default() };
        asks.iter().zip(found).for_each(|(ask, value)| news.add(ask, *value));
        news
    }

    /// True if the text of the panel depends on the device's character set.
    pub(crate) fn panel_needs_charset(&self) -> bool {
        self.display.iter().any(|(_, line)| text::needs_charset(line))
    }

    fn add(&mut self, ask: &'a PlannedOid, value: ValueRef<'a>) {
        match ask.role {
            OidRole::Marker | OidRole::CounterPart => {}
            OidRole::Level(_) => self.levels.push(number(value).unwrap_or(UNREADABLE)),
            OidRole::PrinterStatus => self.printer = number(value),
            OidRole::DeviceStatus => self.device = number(value),
            OidRole::Errors => self.errors = value.octets().map(|bits| (&ask.oid, bits)),
            OidRole::Display => self.display.extend(value.octets().map(|text| (&ask.oid, text))),
        }
        if matches!(ask.role, OidRole::PrinterStatus | OidRole::Errors) {
            let mut hasher = DefaultHasher::new();
            (self.state, value).hash(&mut hasher);
            self.state = hasher.finish();
        }
    }
}

/// A level that is no number: RFC 3805 has no such value, and it is as good as unknown.
const UNREADABLE: i64 = -2;

/// True when a level rose by so much that it is another cartridge's, or became another kind of level.
pub(crate) fn is_replaced(old: i64, new: i64, max: Option<u64>) -> bool {
    let size = max.and_then(|max| i64::try_from(max).ok()).unwrap_or(100);
    (old < 0) != (new < 0) || new - old > size / RISE_DIVISOR
}

/// A hash of the values of all change markers.
pub(crate) fn hash_markers(asks: &[PlannedOid], found: &[ValueRef<'_>]) -> u64 {
    let mut hasher = DefaultHasher::new();
    let marks = asks.iter().zip(found).filter(|(ask, _)| ask.role == OidRole::Marker);
    marks.for_each(|(_, value)| value.hash(&mut hasher));
    hasher.finish()
}
