//! The index of readings by device and time. `metering::history` writes it.

use quire_proto::store::ReadingRow;

use crate::store::packed_readings;
use crate::store::rows::reading_key;
use crate::store::tables::{Table, TableError, TableRead, prefix_end};

/// The key of a reading in the index. A device's readings sort latest first.
pub fn device_reading_key(device: &str, at_ms: u64, id: &str) -> Vec<u8> {
    [device.as_bytes(), &[0], &(u64::MAX - at_ms).to_be_bytes(), id.as_bytes()].concat()
}

/// The readings of a device, latest first; at most `limit`.
pub fn device_readings(
    tables: &(impl TableRead + ?Sized),
    device: &str,
    limit: usize,
) -> Result<Vec<ReadingRow>, TableError> {
    let prefix = [device.as_bytes(), &[0]].concat();
    let keys = tables.between(Table::DeviceReadings, &prefix, &prefix_end(&prefix), limit)?;

    let mut readings = Vec::new();
    for (key, _) in &keys {
        let Some((at_ms, id)) = parse_key_suffix(&key[prefix.len()..]) else { continue };
        readings.extend(packed_readings::get(tables, &reading_key(at_ms, id))?);
    }
    Ok(readings)
}

/// A device's last reading before a time.
pub fn reading_before(
    tables: &(impl TableRead + ?Sized),
    device: &str,
    at_ms: u64,
) -> Result<Option<ReadingRow>, TableError> {
    let prefix = [device.as_bytes(), &[0]].concat();
    let from = device_reading_key(device, at_ms.saturating_sub(1), "");
    let keys = tables.between(Table::DeviceReadings, &from, &prefix_end(&prefix), 1)?;

    let Some((at_ms, id)) = keys.first().and_then(|(key, _)| parse_key_suffix(&key[prefix.len()..])) else {
        return Ok(None);
    };
    packed_readings::get(tables, &reading_key(at_ms, id))
}

/// The time and id in the part of a key that follows the device id.
pub(crate) fn parse_key_suffix(key: &[u8]) -> Option<(u64, &str)> {
    let (time, id) = key.split_first_chunk::<8>()?;
    Some((u64::MAX - u64::from_be_bytes(*time), std::str::from_utf8(id).ok()?))
}
