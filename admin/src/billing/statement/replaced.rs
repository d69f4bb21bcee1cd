//! The remarks of a statement on machines that replaced each other.

use std::collections::{BTreeMap, BTreeSet};

use jiff::civil::Date;
use quire_proto::id::Millis;
use quire_web::date;

use crate::billing::report::UsageReport;
use crate::billing::usage::{UsageLine, device_title};
use crate::database::AdminStoreError;
use crate::model::{CustomerKey, SiteKey, period};

/// Each replacement of the customer `$1`, once for each device of the old and of the new machine, with the other machine's name.
const REPLACEMENTS_SQL: &str = "SELECT m.site, m.device, l.first_day, l.is_new, d.vendor,
         coalesce(d.model, x.model) AS model, coalesce(d.serial, x.serial) AS serial
     FROM (SELECT key, machine AS own_id, predecessor AS other_id, first_day, CAST(1 AS BIGINT) AS is_new
           FROM machine_links WHERE customer = $1 AND first_day IS NOT NULL
           UNION ALL SELECT key, predecessor, machine, first_day, 0
           FROM machine_links WHERE customer = $1 AND first_day IS NOT NULL) l
     JOIN machine_sources m ON m.machine = l.own_id
     JOIN machine_sources o ON o.key = (SELECT min(f.key) FROM machine_sources f WHERE f.machine = l.other_id)
     LEFT JOIN devices d ON d.site = o.site AND d.id = o.device
     LEFT JOIN manual_devices x ON x.site = o.site AND x.id = o.device
     ORDER BY l.first_day, l.key";

#[derive(Debug, sqlx::FromRow)]
struct ReplacementRow {
    site: SiteKey,
    device: String,
    first_day: String,
    /// 1 if the device is the new machine. The following values are the other one's.
    is_new: i64,
    vendor: Option<String>,
    model: Option<String>,
    serial: Option<String>,
}

impl ReplacementRow {
    fn remark(&self, day: Date) -> String {
        let title = device_title(self.vendor.as_deref(), self.model.as_deref(), "another machine");
        let serial = self.serial.as_ref().map(|serial| format!(" ({serial})")).unwrap_or_default();
        let day = date::civil(day);
        let verb = if self.is_new == 1 { "Replaces" } else { "Replaced by" };

        // The recorded day is later than the real one if that lay in a final period.
        format!("{verb} {title}{serial} as of {day}")
    }
}

/// The recorded replacements of a report's customers, by customer, site and device.
#[derive(Debug, Default)]
pub struct ReplacedMachines(BTreeMap<(CustomerKey, SiteKey, String), Vec<ReplacementRow>>);

impl ReplacedMachines {
    /// Loads those of the customers that have one of `lines`.
    pub async fn load(report: &UsageReport, lines: &[&UsageLine]) -> Result<Self, AdminStoreError> {
        let customers: BTreeSet<CustomerKey> = lines.iter().map(|line| line.basis.customer_key).collect();
        let mut db = report.store.reader().await?;

        let mut replaced = ReplacedMachines::default();
        for customer in customers {
            let rows: Vec<ReplacementRow> =
                sqlx::query_as(REPLACEMENTS_SQL).bind(customer).fetch_all(&mut *db).await?;
            for row in rows {
                replaced.0.entry((customer, row.site, row.device.clone())).or_default().push(row);
            }
        }
        Ok(replaced)
    }

    /// One sentence, without its full stop, for each replacement in a line's period. A line that only adjusts the bill of
    /// a replaced machine names that replacement, too, because it is the usual reason.
    pub fn remarks(&self, line: &UsageLine) -> Vec<String> {
        let Some(rows) = self.0.get(&(line.basis.customer_key, line.key, line.id.clone())) else {
            return Vec::new();
        };
        let day_of = |at: Millis| period::local(at, &line.zone).date();
        let first_day = day_of(line.from.parse().unwrap_or_default());
        let last_day = day_of(Millis(line.basis.until.0.saturating_sub(1)));
        let only_adjusts = line.silent && line.adjusted.is_some();

        let mut remarks = Vec::new();
        for (n, row) in rows.iter().enumerate() {
            let Ok(day) = row.first_day.parse::<Date>() else { continue };
            let is_still_replaced = row.is_new == 0 && n + 1 == rows.len();
            if day <= last_day && (day >= first_day || (only_adjusts && is_still_replaced)) {
                remarks.push(row.remark(day));
            }
        }
        remarks
    }
}
