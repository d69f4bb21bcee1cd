//! The first page: pages and amounts by month, and then what needs attention, with links to the lists where that work is done.

use askama::Template;
use axum::extract::State;
use axum::response::Html;
use jiff::tz::TimeZone;
use quire_admin::alerts::AlertLine;
use quire_admin::clock;
use quire_admin::fleet::home::{self, HomeSummary};
use quire_admin::fleet::open_checks::OpenChecks;
use quire_admin::list::SUMMARY_ROWS;
use quire_admin::model::SiteLine;
use quire_admin::model::href::{device_href, site_href};
use quire_admin::releases::rollout::stopped_version;
use quire_admin::sites::recovery::{self, RecoveryState};
use quire_admin::store::device_query::DeviceQuery;
use quire_proto::id::Millis;

use crate::console::billing::overview::months::MonthsView;
use crate::console::pages::{DeviceOnPage, PageResult};
use crate::console::{AdminCaller, AdminConsoleState, PageFrame};

const SITES_HREF: &str = "/sites?show=problems";
const SILENT_HREF: &str = "/devices?silent=true";
const SUPPLIES_HREF: &str = "/supplies?show=due";
const CHECKS_HREF: &str = "/usage/checks";
const METERS_HREF: &str = "/usage/checks?kind=missing";
const NEW_HREF: &str = "/devices?new=true&sort=first_seen&desc=true";

/// One number at the top of the page.
struct HomeTile {
    label: &'static str,
    /// `None` while it is being counted.
    count: Option<u64>,
    href: &'static str,
    /// The CSS class while the number is not 0.
    tone: &'static str,
    /// True if counting stopped at this number.
    is_capped: bool,
}

#[derive(Template)]
#[template(path = "fleet/home.html")]
struct HomePage {
    frame: PageFrame,
    now: Millis,
    zone: TimeZone,
    home: HomeSummary,
    months: MonthsView,
    /// `None` while they are first counted.
    checks: Option<OpenChecks>,
    /// The length of the device list, which includes the devices of revoked sites, without those that are `replaced`.
    devices: u64,
    replaced: u64,
    conflicts: u64,
    /// Empty unless the caller is an admin.
    recovery: RecoveryState,
    /// The version whose roll-out has stopped.
    stopped: Option<String>,
}

impl HomePage {
    fn tiles(&self) -> [HomeTile; 6] {
        let tile =
            |label, count, href, tone| HomeTile { label, count: Some(count), href, tone, is_capped: false };
        let home = &self.home;
        [
            tile("Sites to check", home.sites.count, SITES_HREF, "bad"),
            tile("Alerts to do", home.alerts.count, "/alerts", "bad"),
            HomeTile {
                is_capped: home.supplies.capped,
                ..tile("Supplies to order", home.supplies.count, SUPPLIES_HREF, "warn")
            },
            tile("Silent devices", home.silent.count, SILENT_HREF, "bad"),
            HomeTile {
                count: self.checks.as_ref().map(OpenChecks::count),
                ..tile("Open checks", 0, CHECKS_HREF, "warn")
            },
            tile("New devices", home.new.count, NEW_HREF, "new"),
        ]
    }

    /// Whether there is nothing to do. New devices do not count.
    fn is_calm(&self) -> bool {
        !self.recovery.is_open()
            && self.stopped.is_none()
            && self.tiles().iter().all(|tile| tile.count == Some(0) || tile.href == NEW_HREF)
            && self.home.meters.count == 0
            && self.home.undelivered_bills.is_empty()
    }

    /// The first alerts to do, without those that the card of stopped machines shows.
    fn other_alerts(&self) -> Vec<&AlertLine> {
        let alerts = &self.home.alerts;
        alerts.first.iter().filter(|alert| !alerts.stopped.contains(alert)).collect()
    }

    /// The sites that the page lists: those with problems, and then others while there is room.
    fn first_sites(&self) -> &[SiteLine] {
        self.home.all_sites.chunks(SUMMARY_ROWS as usize).next().unwrap_or_default()
    }

    fn reporting(&self) -> String {
        let sites = &self.home.all_sites;
        let reporting = sites.iter().filter(|site| site.is_reporting()).count();
        format!("{reporting} of {} reporting", quire_web::counted(&(sites.len() as u64), "site"))
    }
}

/// `Nov 2026` for `2026-11`.
fn month_name(month: &str) -> String {
    format!("{month}-01").parse().map_or_else(|_| month.to_owned(), quire_web::date::month)
}

pub(super) async fn show(State(console): State<AdminConsoleState>, caller: AdminCaller) -> PageResult {
    let now = clock::now();
    let home = home::home(&caller.store, now).await?;
    let conflicts = caller.store.count_conflicts().await?;
    let recovery = match caller.frame().is_admin {
        true => recovery::state(&caller.store, &home.all_sites, now).await?,
        false => RecoveryState::default(),
    };
    let stopped = stopped_version(&caller.store).await?;
    let devices = caller.store.count_devices(&DeviceQuery::default()).await?;
    let (checks, totals) = tokio::try_join!(
        console.check_counts.get(&caller.store, devices, now, &console.stop),
        home::home_months(&caller.store, devices, now),
    )?;

    let replaced: u64 = home.all_sites.iter().map(|site| site.replaced).sum();
    let devices = devices.saturating_sub(replaced);

    let zone = caller.store.zone();
    let page = HomePage {
        months: MonthsView::new(&totals, &zone, now),
        stopped,
        frame: caller.frame(),
        now,
        zone,
        home,
        checks,
        devices,
        replaced,
        conflicts,
        recovery,
    };
    Ok(Html(page.render()?))
}
