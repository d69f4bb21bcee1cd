//! How late each site may be before "site overdue" is raised. A collector on a PC that is off at night needs hours.

use std::fmt;
use std::str::FromStr;

use quire_proto::input::{format_duration_ms, parse_duration_ms};

use crate::database::{AdminStoreError, int, uint};
use crate::model::{ActionError, SiteLine};
use crate::store::AdminStore;
use crate::store::sites::OVERDUE_GRACE_MS;

const MAX_DELAY_MS: u64 = 90 * 86_400_000;

/// A site's delay, in milliseconds. It displays as `16h`.
#[derive(Clone, Copy, Debug)]
pub struct OverdueDelay(u64);

impl FromStr for OverdueDelay {
    type Err = ActionError;

    /// An empty text gives the default delay.
    fn from_str(text: &str) -> Result<Self, ActionError> {
        let invalid = |why: String| {
            ActionError::invalid_field("overdue_after", format!("the delay of `site overdue`: {why}"))
        };
        match text.trim() {
            "" => Ok(OverdueDelay(OVERDUE_GRACE_MS)),
            text => match parse_duration_ms(text).map_err(invalid)? {
                ms @ OVERDUE_GRACE_MS..=MAX_DELAY_MS => Ok(OverdueDelay(ms)),
                _ => Err(invalid("give a time from 2m to 90d".to_owned())),
            },
        }
    }
}

impl fmt::Display for OverdueDelay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format_duration_ms(self.0))
    }
}

pub async fn overdue_delay(store: &AdminStore, site: &SiteLine) -> Result<OverdueDelay, AdminStoreError> {
    let delay = sqlx::query_scalar("SELECT overdue_after_ms FROM sites WHERE key = $1").bind(site.key);
    Ok(OverdueDelay(uint(delay.fetch_one(&store.read).await?)))
}

/// Sets a site's delay. An alert that is already open stays open until the site connects again.
pub async fn set_overdue_delay(
    store: &AdminStore,
    site: &SiteLine,
    delay: OverdueDelay,
) -> Result<(), AdminStoreError> {
    let mut tx = store.begin().await?;
    let update =
        sqlx::query("UPDATE sites SET overdue_after_ms = $2 WHERE key = $1 AND overdue_after_ms <> $2");
    if update.bind(site.key).bind(int(delay.0)?).execute(&mut *tx).await?.rows_affected() > 0 {
        store.audit_site_in(&mut tx, site.key, "site.overdue-after", &delay.to_string()).await?;
    }

    tx.commit().await?;
    store.notify_changed();
    Ok(())
}
