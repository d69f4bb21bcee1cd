//! The alert "billing on hold", which is open while findings or the recovery from a restore hold bills back.

use std::time::Duration;

use quire_proto::id::Millis;
use quire_web::counted;
use tokio_util::sync::CancellationToken;

use crate::alerts::dealer::{BILLING_ON_HOLD, DealerAlert, FINDINGS_CAUSE, open_cause, set_dealer_alert};
use crate::billing::bills::customers_to_review;
use crate::billing::holds::held_bills;
use crate::clock;
use crate::database::{AdminStoreError, uint};
use crate::model::period::DAY_MS;
use crate::store::AdminStore;
use crate::store::delivery_queue::has_held_bills;
use crate::store::recovery::{held_sites, undecided_since};

const CHECK_INTERVAL: Duration = Duration::from_secs(10);
const RESTORE_TEXT: &str = "The Web Admin was restored, and bills wait for sites to catch up or for an admin. Open Recovery from Home";

/// Bills that are held within this time after the alert has opened join it, as those of other time zones do. A later one opens
/// it anew, so that one forgotten bill does not hide those of the next month.
const SAME_ALERT_MS: u64 = 10 * DAY_MS;
/// The alert names this many customers, and counts the others.
const MAX_NAMED_CUSTOMERS: usize = 20;

/// The alert to raise, if any bill is held back. A restore comes first, because it holds all bills.
async fn billing_hold(store: &AdminStore) -> Result<Option<DealerAlert>, AdminStoreError> {
    match restore_hold(store).await? {
        Some(alert) => Ok(Some(alert)),
        None => findings_hold(store).await,
    }
}

/// One alert for all bills that wait for their findings.
async fn findings_hold(store: &AdminStore) -> Result<Option<DealerAlert>, AdminStoreError> {
    let held = held_bills(store).await?;
    let Some(latest_ms) = held.iter().map(|bill| uint(bill.held_since_ms)).max() else { return Ok(None) };

    let open = open_cause(store, BILLING_ON_HOLD).await?.filter(|(cause, raised_at_ms)| {
        cause.starts_with(FINDINGS_CAUSE) && latest_ms <= uint(*raised_at_ms) + SAME_ALERT_MS
    });
    let cause = open.map_or_else(|| format!("{FINDINGS_CAUSE}{latest_ms}"), |(cause, _)| cause);

    let named = held.iter().take(MAX_NAMED_CUSTOMERS);
    let mut bills = Vec::from_iter(named.map(|bill| format!("{} ({})", bill.customer, bill.held_text)));
    if held.len() > MAX_NAMED_CUSTOMERS {
        bills.push(counted(&((held.len() - MAX_NAMED_CUSTOMERS) as u64), "further customer"));
    }

    let what = format!(
        "These bills are not final and not sent, because their amounts may be wrong: {}. Each becomes final once its findings are \
         settled under Billing > Checks",
        bills.join("; ")
    );
    Ok(Some(DealerAlert { cause, site: held[0].site, what }))
}

/// The alert for a restore, if periods wait for sites or for a review, or if final bills are held back.
pub async fn restore_hold(store: &AdminStore) -> Result<Option<DealerAlert>, AdminStoreError> {
    let mut connection = store.read.acquire().await?;
    let Some(since) = undecided_since(&mut connection).await? else { return Ok(None) };
    let site = held_sites(&mut connection).await?.first().copied();
    drop(connection);

    let is_held =
        site.is_some() || has_held_bills(store).await? || !customers_to_review(store).await?.is_empty();
    Ok(is_held.then(|| DealerAlert {
        cause: format!("recovery-{}", since.0),
        site: site.unwrap_or_default(),
        what: RESTORE_TEXT.to_owned(),
    }))
}

/// Raises or clears the alert.
pub async fn check_billing_hold(store: &AdminStore, now: Millis) -> Result<(), AdminStoreError> {
    let hold = billing_hold(store).await?;
    let why = if hold.is_some() { "a newer alert takes its place" } else { "billing goes on" };
    set_dealer_alert(store, BILLING_ON_HOLD, hold, why, now).await
}

/// Keeps the alert up to date until `stop` is cancelled. Every server runs it.
pub async fn run(store: AdminStore, stop: CancellationToken) -> (&'static str, anyhow::Result<()>) {
    let checking = async {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            if let Err(error) = check_billing_hold(&store, clock::now()).await {
                tracing::warn!(%error, "cannot check whether billing is on hold: trying again");
            }
        }
    };

    stop.run_until_cancelled(checking).await;
    ("billing hold", Ok(()))
}
