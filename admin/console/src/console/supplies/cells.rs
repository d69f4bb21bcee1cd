//! The texts of a supply's row that depend on the time and the time zone, and the supplies' card on a device's page.

use askama::Template;
use jiff::tz::TimeZone;
use quire_admin::model::ActionError;
use quire_admin::store::AdminStore;
use quire_admin::supplies::forecast::DAY_MS;
use quire_admin::supplies::{self, CartridgeLine, SupplyLine};
use quire_proto::id::Millis;

/// A level that is older than this is shown with its date.
const STALE_MS: u64 = 3 * DAY_MS;

/// The time and the time zone of a page.
pub(super) struct PageClock {
    pub(super) now: Millis,
    pub(super) zone: TimeZone,
}

impl PageClock {
    /// `30 Nov 2026`.
    pub(super) fn date(&self, at: &str) -> String {
        quire_web::date::day(at, &self.zone)
    }

    /// The days on which the supply may run out, as in `28 Nov to 4 Dec 2026`; empty if the range is one day.
    pub(super) fn range(&self, line: &SupplyLine) -> String {
        let day = |at: &Option<String>| Some(self.zone.to_datetime(at.as_ref()?.parse().ok()?).date());
        match (day(&line.empty_earliest), day(&line.empty_latest)) {
            (Some(first), Some(last)) if first != last => quire_web::date::days(first, last),
            _ => String::new(),
        }
    }

    pub(super) fn is_stale(&self, line: &SupplyLine) -> bool {
        line.read_at.parse().is_ok_and(|at: Millis| at.has_lasted(STALE_MS, self.now))
    }

    /// The class that colours the days left.
    pub(super) fn tone(&self, line: &SupplyLine) -> &'static str {
        match line.days_left {
            Some(0..=3) => "bad",
            Some(4..=14) => "warn",
            Some(_) => "good",
            None if line.state == "low" && !line.fills => "warn",
            None => "off",
        }
    }
}

/// Forecasts, orders and replaced cartridges of one device.
#[derive(Template)]
#[template(path = "supplies/panel.html")]
pub(crate) struct SuppliesPanel {
    clock: PageClock,
    can_operate: bool,
    supplies: Vec<SupplyLine>,
    /// The latest first.
    pub(in crate::console) cartridges: Vec<CartridgeLine>,
}

/// The card for a device in scope.
pub(crate) async fn supplies_panel(
    store: &AdminStore,
    site: &str,
    device: &str,
    can_operate: bool,
    now: Millis,
) -> Result<SuppliesPanel, ActionError> {
    let (supplies, cartridges) = supplies::device_supplies(store, site, device, now).await?;
    Ok(SuppliesPanel { clock: PageClock { now, zone: store.zone() }, can_operate, supplies, cartridges })
}
