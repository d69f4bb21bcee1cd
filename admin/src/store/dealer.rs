//! The dealer's company name, reply address, public address and time zone.

use jiff::tz::TimeZone;
use tokio::sync::watch;

use crate::database::AdminStoreError;
use crate::store::AdminStore;
use crate::store::audit::AuditEvent;
use crate::store::scope::CustomerScope;

/// Each value is absent until an admin has entered it.
#[derive(Clone, Debug, Default)]
pub struct DealerProfile {
    pub company: Option<String>,
    /// Where sites connect, as `HOST:PORT`.
    pub public_host: Option<String>,
    /// The Reply-To address of mail.
    pub reply_to: Option<String>,
}

impl AdminStore {
    pub async fn dealer(&self) -> Result<DealerProfile, AdminStoreError> {
        let query = sqlx::query_as("SELECT company, public_address, reply_to FROM console");
        let (company, public_host, reply_to) = query.fetch_one(&self.read).await?;
        Ok(DealerProfile { company, public_host, reply_to })
    }

    pub async fn set_dealer(
        &self,
        company: &str,
        public_host: &str,
        reply_to: Option<&str>,
    ) -> Result<(), AdminStoreError> {
        let mut tx = self.begin().await?;
        let update = sqlx::query("UPDATE console SET company = $1, public_address = $2, reply_to = $3");
        update.bind(company).bind(public_host).bind(reply_to).execute(&mut *tx).await?;

        let reply_text = reply_to.map(|address| format!(", replies to {address}")).unwrap_or_default();
        let detail = &format!("{public_host}, {}{reply_text}", self.zone().iana_name().unwrap_or("UTC"));
        let event =
            AuditEvent { action: "company.set", target: company, detail, concerns: &CustomerScope::All };
        self.audit_in(&mut tx, event).await?;

        tx.commit().await?;
        self.notify_changed();
        Ok(())
    }

    /// The time zone in which days and months begin.
    pub fn zone(&self) -> TimeZone {
        self.zone.borrow().clone()
    }

    /// Gives this handle alone another time zone, without storing it.
    pub fn override_zone(&mut self, zone: Option<TimeZone>) {
        if let Some(zone) = zone {
            self.zone = watch::Sender::new(zone);
        }
    }

    /// Loads the stored time zone into this handle and all its clones.
    pub async fn reload_zone(&self) -> Result<(), sqlx::Error> {
        let name: Option<String> =
            sqlx::query_scalar("SELECT time_zone FROM history").fetch_one(&self.streams).await?;
        self.zone.send_replace(name.and_then(|name| TimeZone::get(&name).ok()).unwrap_or(TimeZone::UTC));
        Ok(())
    }
}
