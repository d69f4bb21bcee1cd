//! Alerts as a work list, and the rules that raise them.
//!
//! `store::alerts` keeps what sites report. Here, `list` selects alerts with their devices, `work` acknowledges,
//! snoozes and annotates them, `overdue` raises the Web Admin's own alert, and `announce` decides which changes
//! are sent by mail and webhook. `rules` edits the rules in the sites' settings. `pages` and `api` serve all of it.
//!
//! Invariant: a user never opens or clears an alert. Its state follows the site, and each new opening is new work.

pub(crate) mod announce;
mod api;
mod list;
mod overdue;
mod pages;
pub(crate) mod rules;
mod work;

use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

pub(crate) use self::list::{AlertFilter, AlertView};
pub use self::list::{AlertLine, AlertsToDo};
pub(crate) use self::pages::TO_DO_HREF;
pub use self::work::AlertNote;
pub(crate) use self::work::{AlertAction, AlertVerb, redact_notes};
use crate::clock;
use crate::console::RouteTable;
use crate::store::{AdminStore, AdminStoreError};

/// How often overdue sites and held-back messages are looked for.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The time that sites get to reconnect after this server or its database was down.
const RECONNECT_GRACE: Duration = Duration::from_secs(120);

pub(crate) fn routes() -> RouteTable {
    pages::routes().merge(api::routes()).merge(rules::routes())
}

/// Raises and clears "site overdue", and queues the messages that were held back. Every server runs it.
pub(crate) async fn run(store: AdminStore, stop: CancellationToken) -> (&'static str, anyhow::Result<()>) {
    let checking = async {
        let mut up_since = Instant::now();
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let checked = async {
                store.clear_overdue_alerts(clock::now()).await?;
                if up_since.elapsed() >= RECONNECT_GRACE {
                    store.raise_overdue_alerts(clock::now()).await?;
                }
                store.announce_due_alerts(clock::now()).await?;
                Ok::<_, AdminStoreError>(())
            };
            if let Err(error) = checked.await {
                tracing::debug!(%error, "alerts cannot be checked: trying again");
                up_since = Instant::now();
            }
        }
    };
    stop.run_until_cancelled(checking).await;
    ("alerts", Ok(()))
}
