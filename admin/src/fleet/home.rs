//! The home page's summary of what needs attention: for each kind of work, its count and its first rows.

use std::cmp::Reverse;
use std::time::Duration;

use quire_proto::id::Millis;
use serde::Serialize;
use utoipa::ToSchema;

use crate::alerts::{AlertsToDo, alerts_to_do};
use crate::billing::missing_meters::{MissingMeters, meters_missing};
use crate::billing::month_end::{UndeliveredBill, undelivered_bills};
use crate::billing::overview::months::{MonthTotal, month_totals, stored_month_totals};
use crate::list::{ManagedFilter, SUMMARY_ROWS};
use crate::model::period::Month;
use crate::model::{ActionError, DeviceLine, SiteLine};
use crate::store::AdminStore;
use crate::store::device_query::{DeviceOrder, DeviceQuery};
use crate::supplies::{DueSupplies, supplies_due};

/// A fleet of up to this many devices gets its monthly totals with the latest readings.
const MAX_DIRECT_DEVICES: u64 = 500;
/// How long a request waits for those, for example behind its user's other reports.
const DIRECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The sites that have a problem.
#[derive(Debug, Serialize, ToSchema)]
pub struct SitesToCheck {
    pub count: u64,
    /// Those whose readings do not arrive first, then those that lack a node, then by silent devices.
    pub first: Vec<SiteLine>,
}

/// Managed devices of one kind.
#[derive(Debug, Serialize, ToSchema)]
pub struct DevicesToCheck {
    pub count: u64,
    /// The latest first.
    pub first: Vec<DeviceLine>,
}

/// What needs attention. Devices that are not managed are left out.
#[derive(Debug, Serialize, ToSchema)]
pub struct HomeSummary {
    /// Overdue, with a fault or a notice, lacking a node, with silent printers, a wrong clock or an expired connection string.
    pub sites: SitesToCheck,
    /// Offline, or not read for three days.
    pub silent: DevicesToCheck,
    /// Running out soon, and not ordered.
    pub supplies: DueSupplies,
    /// Open, and not ordered, acknowledged or snoozed.
    pub alerts: AlertsToDo,
    /// Missing for the next bill.
    pub meters: MissingMeters,
    /// Their last delivery attempt failed.
    pub undelivered_bills: Vec<UndeliveredBill>,
    /// First seen in the last seven days.
    pub new: DevicesToCheck,
    /// Every site that is not revoked, the most urgent first.
    #[serde(skip)]
    pub all_sites: Vec<SiteLine>,
}

/// Sums up what needs attention in the scope of `store`.
pub async fn home(store: &AdminStore, now: Millis) -> Result<HomeSummary, ActionError> {
    let managed = DeviceQuery {
        managed: ManagedFilter::Yes,
        descending: true,
        limit: SUMMARY_ROWS,
        ..DeviceQuery::default()
    };
    let silent_query = DeviceQuery { silent: true, order: DeviceOrder::Metered, ..managed.clone() };
    let (mut all_sites, silent, new, supplies, alerts, meters) = tokio::try_join!(
        store.current_sites(now),
        async { Ok::<_, ActionError>(store.devices(&silent_query).await?) },
        devices_to_check(store, DeviceQuery { new: true, order: DeviceOrder::FirstSeen, ..managed.clone() }),
        supplies_due(store, now),
        async { Ok::<_, ActionError>(alerts_to_do(store, now).await?) },
        async { Ok::<_, ActionError>(meters_missing(store, now).await?) },
    )?;

    all_sites.sort_by_key(|site| {
        Reverse((site.overdue || site.fault.is_some(), site.nodes_down(), site.silent, site.problems.len()))
    });
    let silent = DevicesToCheck { count: all_sites.iter().map(|site| site.silent).sum(), first: silent };
    let with_problems = all_sites.iter().filter(|site| !site.problems.is_empty());
    let sites = SitesToCheck {
        count: with_problems.clone().count() as u64,
        first: with_problems.take(SUMMARY_ROWS as usize).cloned().collect(),
    };

    let undelivered_bills = undelivered_bills(store).await?;
    Ok(HomeSummary { undelivered_bills, sites, silent, supplies, alerts, meters, new, all_sites })
}

/// The pages and amounts of the months up to the current one, for a scope that has this many `devices`. A large fleet
/// gets the stored totals.
pub async fn home_months(
    store: &AdminStore,
    devices: u64,
    now: Millis,
) -> Result<Vec<MonthTotal>, ActionError> {
    let mut direct = None;
    if devices <= MAX_DIRECT_DEVICES {
        direct = tokio::time::timeout(DIRECT_TIMEOUT, Box::pin(month_totals(store, None, now))).await.ok();
    }
    let mut totals = match direct {
        Some(totals) => totals?,
        None => stored_month_totals(store).await?,
    };

    let current = Month::last_complete(&store.zone(), now).add_months(1).short();
    totals.retain(|total| total.month <= current);
    Ok(totals)
}

async fn devices_to_check(store: &AdminStore, query: DeviceQuery) -> Result<DevicesToCheck, ActionError> {
    let first = store.devices(&query).await?;
    let is_complete = first.len() < query.limit as usize;
    let count = if is_complete { first.len() as u64 } else { store.count_devices(&query).await? };
    Ok(DevicesToCheck { count, first })
}
