//! The alert "billing on hold", which is open while the recovery from a restore holds bills back.

use std::time::Duration;

use quire_proto::id::Millis;
use tokio_util::sync::CancellationToken;

use crate::alerts::dealer::{DealerAlert, set_dealer_alert};
use crate::billing::bills::customers_to_review;
use crate::clock;
use crate::database::AdminStoreError;
use crate::store::AdminStore;
use crate::store::delivery_queue::has_held_bills;
use crate::store::recovery::{held_sites, undecided_since};

const CHECK_INTERVAL: Duration = Duration::from_secs(10);
const ALERT_TEXT: &str = "The Web Admin was restored, and bills wait for sites to catch up or for an admin. Open Recovery from Home";

/// The alert to raise, if periods wait for sites or for a review, or if final bills are held back.
pub async fn billing_hold(store: &AdminStore) -> Result<Option<DealerAlert>, AdminStoreError> {
    let mut connection = store.read.acquire().await?;
    let Some(since) = undecided_since(&mut connection).await? else { return Ok(None) };
    let site = held_sites(&mut connection).await?.first().copied();
    drop(connection);

    let is_held =
        site.is_some() || has_held_bills(store).await? || !customers_to_review(store).await?.is_empty();
    Ok(is_held.then(|| DealerAlert {
        cause: format!("recovery-{}", since.0),
        site: site.unwrap_or_default(),
        what: ALERT_TEXT.to_owned(),
    }))
}

/// Raises or clears the alert.
pub async fn check_billing_hold(store: &AdminStore, now: Millis) -> Result<(), AdminStoreError> {
    let hold = billing_hold(store).await?;
    set_dealer_alert(store, "billing on hold", hold, "billing goes on", now).await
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
