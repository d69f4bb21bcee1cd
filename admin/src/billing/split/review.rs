//! The findings about unproven and relearned meters, and the record of those that a user has settled.

use std::collections::BTreeMap;

use futures::TryStreamExt as _;
use quire_proto::id::Millis;
use quire_proto::store::SplitState;
use sqlx::AnyConnection;

use crate::billing::usage::UsageLine;
use crate::database::uint;
use crate::model::{SiteKey, period, tally};

/// The latest state of a device's mono and colour, which may be later than the open period.
pub(crate) struct DeviceSplit {
    pub(super) model: Option<String>,
    pub(super) serial: Option<String>,
    pub(super) state: SplitState,
    /// The meters were relearned, and no user has decided about the earlier pages.
    pub(super) needs_review: bool,
}

/// The devices of a site whose meters are unproven or were relearned, by id.
pub(crate) async fn load(
    db: &mut AnyConnection,
    site: SiteKey,
) -> Result<BTreeMap<String, DeviceSplit>, sqlx::Error> {
    let rows = sqlx::query_as::<_, (String, Option<String>, Option<String>, Vec<u8>, Option<i64>)>(
        "SELECT d.id, d.model, d.serial, d.tally, r.relearned_ms FROM devices d
         LEFT JOIN split_reviews r ON r.site = d.site AND r.device = d.id WHERE d.site = $1 AND d.tally IS NOT NULL",
    );
    let mut rows = rows.bind(site).fetch(db);

    let mut devices = BTreeMap::new();
    while let Some((id, model, serial, stored, reviewed_ms)) = rows.try_next().await? {
        let state = tally::decode(&stored).split.unwrap_or_default();
        if state.is_unproven || state.relearned_ms > 0 {
            let needs_review = state.relearned_ms > reviewed_ms.map_or(0, uint);
            devices.insert(id, DeviceSplit { model, serial, state, needs_review });
        }
    }
    Ok(devices)
}

/// Settles the changes of a device's meters up to a time. 0 reopens them.
pub(crate) async fn settle(
    db: &mut AnyConnection,
    site: SiteKey,
    device: &str,
    relearned_ms: u64,
) -> Result<(), sqlx::Error> {
    let put = sqlx::query(
        "INSERT INTO split_reviews (site, device, relearned_ms) VALUES ($1, $2, $3)
         ON CONFLICT (site, device) DO UPDATE SET relearned_ms = excluded.relearned_ms",
    );
    put.bind(site).bind(device).bind(relearned_ms.cast_signed()).execute(db).await.map(drop)
}

impl DeviceSplit {
    /// The finding for the first bill that depends on unproven meters, by its pages or by their ratio.
    pub(crate) fn unproven_finding(&self, line: &UsageLine) -> Option<String> {
        let has_pages = |state: SplitState| state.has_unproven_pages && state.since_ms == self.state.since_ms;
        let was_billed = line.basis.was_billed && has_pages(line.basis.start_split);
        let is_used = has_pages(line.basis.end_split) || line.basis.extra.classified[2] != 0;

        (self.state.is_unproven && is_used && !was_billed).then(|| {
            let [_, mono, color] = line.used.pages().map(|pages| quire_web::grouped_signed(&pages));
            format!(
                "{mono} monochrome and {color} colour pages are billed by learned meters, which may be swapped. \
                 One colour page proves them for all printers of this model at the site."
            )
        })
    }

    /// The finding for earlier pages that may need a correction.
    pub(crate) fn relearned_finding(&self, line: &UsageLine) -> Option<String> {
        self.needs_review.then(|| {
            let day = period::long_day(Millis(self.state.relearned_ms), &line.zone);
            let change = if self.state.was_swapped { "exchanged" } else { "replaced" };
            format!(
                "The monochrome and colour meters were {change} on {day}. Earlier pages are billed by the former meters \
                 until you correct them."
            )
        })
    }
}
