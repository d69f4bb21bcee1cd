//! Alerts as a work list.
//!
//! `crate::intake` keeps what sites report. Here, `list` selects alerts with their devices by the rules of `dispatch`, `wording` describes them, `work`
//! acknowledges, snoozes and annotates them, `overdue` raises "site overdue" after `overdue_delay`, `dealer` keeps the alerts
//! about the Web Admin itself, and `announce` decides which changes are sent by mail and webhook.
//!
//! Invariant: a user never opens or clears an alert. Its state follows the site, and each new opening is new work.

pub(crate) mod announce;
pub(crate) mod dealer;
mod dispatch;
pub(crate) mod list;
mod log_line;
pub(crate) mod overdue;
mod overdue_delay;
mod wording;
pub mod work;

use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

pub use self::announce::announce_due_alerts;
pub(crate) use self::list::ordered_sql;
pub use self::list::{
    AlertFilter, AlertLine, AlertView, AlertsToDo, alerts, alerts_to_do, count_alert_work, count_open_alerts,
    filtered_alerts, rules_with_alerts,
};
pub use self::overdue::{clear_overdue_alerts, raise_overdue_alerts};
pub use self::overdue_delay::{OverdueDelay, overdue_delay, set_overdue_delay};
pub use self::wording::rule_label;
pub(crate) use self::wording::{for_dealer, who_acts};
pub(crate) use self::work::redact_notes;
pub use self::work::{AlertAction, AlertNote, AlertVerb, act_on_alerts};
use crate::clock;
use crate::database::AdminStoreError;
use crate::store::AdminStore;

/// The interval between checks for overdue sites and postponed messages.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The time that sites get to reconnect after this server or its database was down.
const RECONNECT_GRACE: Duration = Duration::from_secs(120);

/// Raises and clears "site overdue", and queues the messages that were postponed. Every server runs this task.
pub async fn run(store: AdminStore, stop: CancellationToken) -> (&'static str, anyhow::Result<()>) {
    let check_loop = async {
        let mut up_since = Instant::now();
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let check = async {
                clear_overdue_alerts(&store, clock::now()).await?;
                if up_since.elapsed() >= RECONNECT_GRACE {
                    raise_overdue_alerts(&store, clock::now()).await?;
                }
                announce_due_alerts(&store, clock::now()).await?;
                Ok::<_, AdminStoreError>(())
            };
            if let Err(error) = check.await {
                tracing::warn!(%error, "cannot check for overdue sites and postponed alerts: trying again");
                up_since = Instant::now();
            }
        }
    };

    stop.run_until_cancelled(check_loop).await;
    ("alerts", Ok(()))
}
