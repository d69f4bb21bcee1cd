//! The device list's column of last month's pages.

use quire_coordinator::metering::monthly;
use quire_coordinator::store::tables::{TableError, TableRead};
use quire_proto::id::Millis;
use quire_web::columns::Column;
use quire_web::list::SortKey;
use serde_json::{Value, json};

use crate::console::device_index::DeviceSummary;
use crate::console::objects::NodeNames;

/// The columns that the download appends.
pub(super) const LAST_MONTH_COLUMNS: [Column; 5] = [
    ("COLOR PRINTER", "prints_color"),
    ("LAST MONTH", "last_month.month"),
    ("LAST MONTH TOTAL", "last_month.total"),
    ("LAST MONTH MONO", "last_month.mono"),
    ("LAST MONTH COLOR", "last_month.color"),
];

/// The month before the present one, in UTC.
#[derive(Clone, Copy)]
pub(super) struct LastMonth {
    month: u32,
    present: u32,
}

impl LastMonth {
    pub(super) fn at(now: Millis) -> Self {
        let present = monthly::month_of(now.0);
        LastMonth { month: monthly::month_before(present), present }
    }

    /// `Dec 2026`.
    pub(super) fn name(self) -> String {
        quire_web::date::month(monthly::first_day(self.month))
    }

    /// Orders by last month's pages, and then by this month's. An unknown number comes last in both directions, so that a
    /// printer without meters does not look unused.
    pub(super) fn sort_key(self, device: &DeviceSummary, is_descending: bool) -> SortKey {
        let rank = |month: u32| match device.pages_in(month) {
            Some(pages) => i128::from(u32::try_from(pages.total).unwrap_or(u32::MAX)) + 1,
            None if is_descending => 0,
            None => 1 << 33,
        };
        SortKey::Number((rank(self.month) << 34) + rank(self.present))
    }

    /// Like [`DeviceSummary::to_json`], with the values of this column.
    pub(super) fn device_json(
        self,
        device: &DeviceSummary,
        tables: &impl TableRead,
        names: &NodeNames,
    ) -> Result<Option<Value>, TableError> {
        let Some(mut row) = device.to_json(tables, names)? else { return Ok(None) };

        if let Some(prints_color) = device.prints_color {
            row["prints_color"] = prints_color.into();
        }
        if let Some(pages) = device.pages_in(self.present) {
            row["this_month_total"] = pages.total.into();
        }
        let Some(pages) = device.pages_in(self.month) else { return Ok(Some(row)) };

        row["last_month"] = json!({
            "month": format!("{}-{:02}", self.month / 100, self.month % 100),
            "total": pages.total,
            "is_partial": device.counted_months.as_ref().is_some_and(|months| *months.start() == self.month),
        });
        for (meter, count) in [("mono", pages.mono), ("color", pages.color)] {
            if device.usage.iter().any(|usage| usage.meter == meter) {
                row["last_month"][meter] = count.into();
            }
        }
        Ok(Some(row))
    }
}
