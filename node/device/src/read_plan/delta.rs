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
/// Stands in for a level that is not a number. -2 is RFC 3805's value for unknown.
const UNREADABLE: i64 = -2;

/// The values of one planned read, by role.
#[derive(Default)]
pub(crate) struct ReadDelta<'a> {
    /// The raw levels, sentinels included.
    pub(crate) levels: Vec<i64>,
    /// hrPrinterStatus.
    pub(crate) printer: Option<i64>,
    /// hrDeviceStatus.
    pub(crate) device: Option<i64>,
    /// hrPrinterDetectedErrorState.
    pub(crate) errors: Option<(&'a Oid, &'a [u8])>,
    /// The lines of the panel.
    pub(crate) display: Vec<(&'a Oid, &'a [u8])>,
    /// A hash of hrPrinterStatus and hrPrinterDetectedErrorState.
    pub(crate) state: u64,
}

impl<'a> ReadDelta<'a> {
    /// Sorts these values by the roles of the OIDs that were requested.
    pub(crate) fn from_values(instances: &'a [PlannedOid], values: &[ValueRef<'a>]) -> ReadDelta<'a> {
        let mut delta = ReadDelta { levels: Vec::with_capacity(values.len()), ..ReadDelta::default() };
        for (instance, value) in instances.iter().zip(values) {
            delta.add(instance, *value);
        }
        delta
    }

    /// True if the text of the panel depends on the device's character set.
    pub(crate) fn panel_needs_charset(&self) -> bool {
        self.display.iter().any(|(_, line)| text::needs_charset(line))
    }

    fn add(&mut self, instance: &'a PlannedOid, value: ValueRef<'a>) {
        match instance.role {
            OidRole::Marker | OidRole::CounterPart => {}
            OidRole::Level(_) => self.levels.push(number(value).unwrap_or(UNREADABLE)),
            OidRole::PrinterStatus => self.printer = number(value),
            OidRole::DeviceStatus => self.device = number(value),
            OidRole::Errors => self.errors = value.octets().map(|bits| (&instance.oid, bits)),
            OidRole::Display => self.display.extend(value.octets().map(|text| (&instance.oid, text))),
        }

        if matches!(instance.role, OidRole::PrinterStatus | OidRole::Errors) {
            let mut hasher = DefaultHasher::new();
            (self.state, value).hash(&mut hasher);
            self.state = hasher.finish();
        }
    }
}

/// True if a level rose so much that it must be a new cartridge's, or changed between a number and a sentinel.
pub(crate) fn is_replaced(old: i64, new: i64, max: Option<u64>) -> bool {
    let capacity = max.and_then(|max| i64::try_from(max).ok()).unwrap_or(100);
    (old < 0) != (new < 0) || new - old > capacity / RISE_DIVISOR
}

/// A hash of the values of all change markers.
pub(crate) fn hash_markers(instances: &[PlannedOid], values: &[ValueRef<'_>]) -> u64 {
    let mut hasher = DefaultHasher::new();
    let markers = instances.iter().zip(values).filter(|(instance, _)| instance.role == OidRole::Marker);
    markers.for_each(|(_, value)| value.hash(&mut hasher));
    hasher.finish()
}
