//! The pages of a device by month, kept in its row so that a report reads no history.
//!
//! Pages count in the month of the reading that shows them, in UTC. Billing is left to the Web Admin, which has the
//! customer's time zone and billing day.

use quire_proto::store::{DeviceRow, FormerAddress, Meter, MonthPages};

use crate::metering::meters;
use crate::store::rows;

/// A year, and the same month of the year before.
pub(crate) const MAX_MONTHS: usize = 13;

/// Total, mono and colour pages.
pub(crate) type Pages = [u64; 3];

/// The month of a time in UTC: 202612 for December 2026.
pub fn month_of(at_ms: u64) -> u32 {
    let at = i64::try_from(at_ms).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    let date = jiff::tz::Offset::UTC.to_datetime(at.unwrap_or_default());

    u32::from(date.year().unsigned_abs()) * 100 + u32::from(date.month().unsigned_abs())
}

/// The month before one that [`month_of`] has returned.
pub fn month_before(month: u32) -> u32 {
    if month % 100 > 1 { month - 1 } else { month.saturating_sub(89) }
}

/// The first day of a month that [`month_of`] has returned.
pub fn first_day(month: u32) -> jiff::civil::Date {
    let date =
        || jiff::civil::Date::new((month / 100).try_into().ok()?, (month % 100).try_into().ok()?, 1).ok();
    date().unwrap_or_default()
}

/// Whether a meter counts pages, and not lengths or hours.
pub fn is_in_pages(meter: &Meter) -> bool {
    matches!(meter.unit.as_str(), "" | "impressions" | "sheets")
}

/// The usage of the total, mono and colour meters since the device was first seen. A meter that counts lengths or
/// hours gives 0.
pub(crate) fn pages_used(device: &DeviceRow) -> Pages {
    ["total", "mono", "color"].map(|field| {
        let meter = device.meters.iter().find(|meter| meter.field == field);
        let in_pages = meter.filter(|meter| is_in_pages(meter));
        in_pages.map_or(0, meters::usage)
    })
}

/// Adds to the month of `at_ms` what the meters have counted since [`pages_used`] returned `before`.
pub(crate) fn record(device: &mut DeviceRow, at_ms: u64, before: Pages) {
    let after = pages_used(device);
    let [total, mono, color] = std::array::from_fn(|n| after[n].saturating_sub(before[n]));
    if [total, mono, color] == [0; 3] {
        return;
    }

    let month = month_of(at_ms);
    let position = device.months.partition_point(|known| known.month < month);
    if device.months.get(position).is_none_or(|known| known.month != month) {
        device.months.insert(position, MonthPages { month, ..MonthPages::default() });
    }

    let pages = &mut device.months[position];
    pages.total = pages.total.saturating_add(total);
    pages.mono = pages.mono.saturating_add(mono);
    pages.color = pages.color.saturating_add(color);

    drop_oldest(device);
}

/// Keeps only the latest [`MAX_MONTHS`].
pub(crate) fn drop_oldest(device: &mut DeviceRow) {
    let excess = device.months.len().saturating_sub(MAX_MONTHS);
    device.months.drain(..excess);
}

/// Keeps the address that a device leaves for another range at `at_ms`, so that its past months stay in their network.
pub(crate) fn record_move(device: &mut DeviceRow, at_ms: u64) {
    let month = month_of(at_ms);
    let oldest = device.months.first().map_or(month, |pages| pages.month);
    device.former_addresses.retain(|former| former.left_in_month > oldest);

    let since = device.former_addresses.last().map_or(0, |former| former.left_in_month);
    if device.months.iter().any(|pages| (since..month).contains(&pages.month)) {
        let address = rows::last_address(device).to_owned();
        device.former_addresses.push(FormerAddress { left_in_month: month, address });
    }
}
