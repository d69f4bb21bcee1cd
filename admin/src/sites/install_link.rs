//! Install links: a public page from which a customer's IT installs and connects a site.
//!
//! The link's secret is the site's one-time code, with a longer lifetime. So opening the page does not use the link
//! up, and whatever invalidates a code invalidates the link. Downloads use the code's hash instead, because their URL
//! appears in process lists.
//!
//! Invariant: only a site without a cluster gets a link, so a link never replaces a cluster.

use std::collections::BTreeMap;

use data_encoding::HEXLOWER;
use quire_proto::id::Millis;
use serde::Deserialize;
use utoipa::ToSchema;

use crate::database::{AdminStoreError, int, uint};
use crate::model::period::DAY_MS;
use crate::model::{ActionError, SiteKey, SiteState};
use crate::secret;
use crate::sites::{CODE_CHARS, SiteCode, add_site_to, random_word};
use crate::store::AdminStore;
use crate::store::accounts::AdminRole;
use crate::store::accounts::grantor::holds_sql;

const DEFAULT_DAYS: u64 = 14;
const MAX_DAYS: u64 = 30;

/// An install link to create.
#[derive(Debug, Deserialize, ToSchema, clap::Args)]
#[serde(deny_unknown_fields)]
pub struct NewInstallLink {
    /// For how many days it is valid: 1 to 30, 14 by default
    #[arg(long, value_name = "N")]
    pub days: Option<u64>,
    /// An email address to send it to
    #[arg(long, value_name = "ADDRESS")]
    pub mail: Option<String>,
}

impl NewInstallLink {
    pub fn recipient(&self) -> Option<&str> {
        self.mail.as_deref().map(str::trim).filter(|address| !address.is_empty())
    }
}

/// The URL of a link's page.
pub fn page_url(console_url: &str, code: &str) -> String {
    format!("{console_url}/install/{code}")
}

pub fn code_hash(code: &str) -> Vec<u8> {
    secret::sha256(secret::ungrouped(code).as_bytes())
}

/// The URL below which a link's packages are served.
pub fn downloads_url(console_url: &str, code: &str) -> String {
    format!("{console_url}/download/{}", HEXLOWER.encode(&code_hash(code)))
}

/// Creates a site's link, which replaces its earlier link or connection string. A revoked site is added again.
pub async fn create(
    store: &AdminStore,
    name: &str,
    new: &NewInstallLink,
    now: Millis,
) -> Result<SiteCode, ActionError> {
    let mut site = store.site(name, now).await?;
    let days = new.days.unwrap_or(DEFAULT_DAYS);
    if !(1..=MAX_DAYS).contains(&days) {
        let why = format!("an install link is valid for 1 to {MAX_DAYS} days");
        return Err(ActionError::invalid_field("days", why));
    }
    if site.state == SiteState::Revoked {
        add_site_to(store, &site.name, Some(&site.customer), now).await?;
        site = store.site(name, now).await?;
    }

    let code = random_word(CODE_CHARS)?;
    let expires_at = Millis(now.0.saturating_add(days * DAY_MS));
    let mut tx = store.begin().await?;
    let renew = sqlx::query(
        "UPDATE sites SET code_sha256 = $1, code_expires_ms = $2, request_sha256 = NULL
         WHERE key = $3 AND cluster_id IS NULL AND revoked_at_ms IS NULL",
    );
    let renew = renew.bind(code_hash(&code)).bind(int(expires_at.0)?).bind(site.key);
    if renew.execute(&mut *tx).await?.rows_affected() == 0 {
        return Err(ActionError::conflict(format!(
            "`{}` is connected already: to replace its installation, make a new connection string",
            site.name
        )));
    }

    store.record_code_grantor(&mut tx, site.key).await?;
    let link = sqlx::query(
        "INSERT INTO install_links (site, code_sha256) VALUES ($1, $2)
         ON CONFLICT (site) DO UPDATE SET code_sha256 = excluded.code_sha256",
    );
    link.bind(site.key).bind(code_hash(&code)).execute(&mut *tx).await?;

    let recipient = new.recipient().map(|address| format!(", for {address}")).unwrap_or_default();
    let detail = format!("until {}{recipient}", expires_at.rfc3339());
    store.audit_site_in(&mut tx, site.key, "install-link.create", &detail).await?;
    tx.commit().await?;
    store.notify_changed();
    Ok(SiteCode { site: site.name, customer: site.customer, code, expires_at })
}

/// Invalidates a site's link, and with it the commands that were copied from its page.
pub async fn revoke(store: &AdminStore, name: &str, now: Millis) -> Result<(), ActionError> {
    let site = store.site(name, now).await?;

    let mut tx = store.begin().await?;
    let end = sqlx::query(
        "UPDATE sites SET code_sha256 = $1, code_expires_ms = $2 - 1
         WHERE key = $3 AND cluster_id IS NULL AND code_sha256 IN (SELECT code_sha256 FROM install_links WHERE site = $3)",
    );
    let end = end.bind(code_hash(&random_word(CODE_CHARS)?)).bind(int(now.0)?).bind(site.key);
    if end.execute(&mut *tx).await?.rows_affected() == 0 {
        return Err(ActionError::conflict(format!("`{}` has no unused install link", site.name)));
    }

    store.audit_site_in(&mut tx, site.key, "install-link.revoke", "").await?;
    tx.commit().await?;
    store.notify_changed();
    Ok(())
}

/// Selects the links that are valid at `$1`.
fn valid_links_sql(condition: &str) -> String {
    format!(
        "SELECT s.key, coalesce(s.short_name, s.name), s.code_expires_ms
         FROM install_links l JOIN sites s ON s.key = l.site AND s.code_sha256 = l.code_sha256
         WHERE s.cluster_id IS NULL AND s.revoked_at_ms IS NULL AND s.code_expires_ms > $1 AND {condition}"
    )
}

/// Finds the valid link with this hash, and returns its site's short name and its expiry. `store` must be
/// unrestricted.
pub async fn find(
    store: &AdminStore,
    hash: &[u8],
    now: Millis,
) -> Result<Option<(String, Millis)>, AdminStoreError> {
    let condition =
        format!("l.code_sha256 = $2 AND {}", holds_sql("s.code_made_by", AdminRole::Admin, "s.customer"));
    let row = sqlx::query_as(store.scoped(valid_links_sql(&condition))).bind(int(now.0)?).bind(hash);
    let row: Option<(SiteKey, String, i64)> = row.fetch_optional(&store.read).await?;
    Ok(row.map(|(_, site, expires_ms)| (site, Millis(uint(expires_ms)))))
}

/// The expiry of each valid link in scope, by the key of its site.
pub async fn expiries(store: &AdminStore, now: Millis) -> Result<BTreeMap<SiteKey, Millis>, AdminStoreError> {
    let rows = sqlx::query_as(store.scoped(valid_links_sql("1 = 1"))).bind(int(now.0)?);
    let rows: Vec<(SiteKey, String, i64)> = rows.fetch_all(&store.read).await?;
    Ok(rows.into_iter().map(|(site, _, expires_ms)| (site, Millis(uint(expires_ms)))).collect())
}

/// The subject and text of the mail to the customer's IT.
pub async fn invitation(
    store: &AdminStore,
    link: &SiteCode,
    url: &str,
) -> Result<(String, String), AdminStoreError> {
    let company = store.dealer().await?.company.unwrap_or_else(|| "Your printer dealer".to_owned());
    let site = store.short_site_names().await?.of(&link.site);
    let until = quire_web::exact(&link.expires_at.rfc3339());

    let text = format!(
        "{company} asks you to install Quire at {site}. It reads the meters and supply levels of your printers.\n\n\
         This page has the download, the ports, and one command for Debian or Windows:\n\n{url}\n\n\
         The link works for one installation, until {until}. Give it only to the person who installs.\n"
    );
    Ok((format!("Install Quire at {site}"), text))
}
