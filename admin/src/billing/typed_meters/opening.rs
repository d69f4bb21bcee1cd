//! Opening meters: the typed meters that an import brings, up to which another tool has billed.

use std::fmt;

use jiff::civil::Date;
use quire_proto::id::Millis;
use quire_web::grouped_signed;
use sqlx::{Any, Transaction};

use crate::billing::ledger::marks;
use crate::database::{AdminStoreError, insert_all, int, strip_nul};
use crate::equipment::EquipmentLine;
use crate::model::SiteKey;
use crate::store::AdminStore;
use crate::store::machine_sources::mark_stale;

/// The last meter that the old tool billed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OpeningMeter {
    pub(crate) day: Date,
    pub(crate) at_ms: i64,
    pub(crate) total: i64,
    pub(crate) mono: Option<i64>,
    pub(crate) color: Option<i64>,
}

impl OpeningMeter {
    /// Compares without the time of day, which depends on the time zone at the import.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        (self.day, self.total, self.mono, self.color) == (other.day, other.total, other.mono, other.color)
    }
}

impl fmt::Display for OpeningMeter {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} on {}", grouped_signed(&self.total), quire_web::date::civil(self.day))?;
        for (name, count) in [("mono", self.mono), ("colour", self.color)] {
            if let Some(count) = count {
                write!(out, ", {name} {}", grouped_signed(&count))?;
            }
        }
        Ok(())
    }
}

/// Stores opening meters, each in place of a meter of the same day. The caller holds the locks of their sites.
pub(crate) async fn put_openings(
    store: &AdminStore,
    tx: &mut Transaction<'_, Any>,
    meters: &[(OpeningMeter, &EquipmentLine)],
    now: Millis,
) -> Result<(), AdminStoreError> {
    let into = "typed_meters (site, device, day, at_ms, total, mono, color, typed_by, typed_at_ms, is_claim, restarted, opening)";
    let on_conflict =
        "ON CONFLICT (site, device, day) DO UPDATE SET total = excluded.total, mono = excluded.mono, color = excluded.color, opening = 1,
             next_payer = 0, is_claim = excluded.is_claim";
    let by = format!("import by {}", strip_nul(store.actor()));
    let now_ms = int(now.0)?;
    let is_claim = !store.is_unrestricted();

    let insert = insert_all(tx, into, on_conflict, meters, |insert, (meter, line)| {
        let insert =
            insert.bind(line.site_key).bind(&line.device).bind(meter.day.to_string()).bind(meter.at_ms);
        let insert = insert.bind(meter.total).bind(meter.mono).bind(meter.color);
        insert.bind(&by).bind(now_ms).bind(i64::from(is_claim)).bind(0_i64).bind(1_i64)
    });
    Ok(insert.await?)
}

/// Removes a device's opening meter and its mark. The caller has checked that its bills had no pages.
pub(crate) async fn clear_opening(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    device: &str,
) -> Result<(), sqlx::Error> {
    let delete = sqlx::query("DELETE FROM typed_meters WHERE site = $1 AND device = $2 AND opening = 1");
    delete.bind(site).bind(device).execute(&mut **tx).await?;
    marks::remove(tx, site, device).await?;
    mark_stale(tx, site, device, 0).await
}
