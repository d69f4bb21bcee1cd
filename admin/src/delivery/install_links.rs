//! The sites that are not connected yet, and the mailing of install links to their contacts.

use std::collections::BTreeMap;
use std::time::Duration;

use quire_proto::id::Millis;
use serde::Serialize;
use tokio::time::Instant;

use crate::clock;
use crate::delivery::transport::NO_RELAY;
use crate::delivery::{has_relay, mail_now};
use crate::model::{ActionError, SiteState};
use crate::sites::install_link::{self, NewInstallLink};
use crate::store::AdminStore;

/// No further mail is started after this time: a user waits for the result, perhaps behind a proxy that times out
/// after a minute.
const MAX_DURATION: Duration = Duration::from_secs(35);
/// After this many failures the relay is the likely cause, so the remaining sites are not tried and keep their links.
const MAX_FAILURES: usize = 3;

/// A site that waits for its first collector.
#[derive(Debug, Serialize)]
pub struct UnconnectedSite {
    pub site: String,
    pub customer: String,
    /// The address of the site's first contact that has one.
    pub email: Option<String>,
    /// When its install link expires, if it has a valid one. RFC 3339.
    pub link_expires_at: Option<String>,
}

/// The sites in scope that were never connected.
pub async fn unconnected_sites(store: &AdminStore, now: Millis) -> Result<Vec<UnconnectedSite>, ActionError> {
    let details = store.effective_site_details().await?;
    let links = install_link::expiries(store, now).await?;
    let waiting = store.sites(now).await?.into_iter().filter(|site| site.state == SiteState::Waiting);

    let lines = waiting.map(|site| UnconnectedSite {
        email: details
            .get(&site.key)
            .and_then(|details| details.contacts.iter().find_map(|contact| contact.email.clone())),
        link_expires_at: links.get(&site.key).copied().map(|at| at.rfc3339()),
        site: site.name,
        customer: site.customer,
    });
    Ok(lines.collect())
}

/// The result of mailing install links to several sites.
#[derive(Debug, Default)]
pub struct MailedInstallLinks {
    pub sent: u64,
    /// The name of each site whose mail failed, and the reason.
    pub failed: Vec<(String, String)>,
    /// Sites that are connected, or have no contact with an email address.
    pub skipped: u64,
    /// Sites that were not tried, because time ran out or too many mails had failed.
    pub untried: u64,
}

/// Mails each site's contact a new install link. A link whose mail fails is revoked, so that the site is listed without one.
pub async fn mail_install_links(
    store: &AdminStore,
    names: &[&str],
) -> Result<MailedInstallLinks, ActionError> {
    let now = clock::now();
    let deadline = Instant::now() + MAX_DURATION;
    let waiting = unconnected_sites(store, now).await?;

    let mut done = MailedInstallLinks::default();
    let mut recipients = BTreeMap::new();
    for name in names {
        let site = store.site(name, now).await?.name;
        let email = waiting.iter().find(|line| line.site == site).and_then(|line| line.email.clone());
        if let Some(email) = email {
            recipients.insert(site, email);
        } else {
            done.skipped += 1;
        }
    }

    if !has_relay(store).await? {
        return Err(ActionError::conflict(NO_RELAY));
    }

    for (site, email) in recipients {
        if done.failed.len() >= MAX_FAILURES || Instant::now() >= deadline {
            done.untried += 1;
            continue;
        }
        match Box::pin(mail_link(store, &site, &email)).await {
            Ok(()) => done.sent += 1,
            Err(error @ ActionError::Store(_)) => return Err(error),
            Err(error) => done.failed.push((site, error.to_string())),
        }
    }
    Ok(done)
}

async fn mail_link(store: &AdminStore, site: &str, email: &str) -> Result<(), ActionError> {
    let new = NewInstallLink { days: None, mail: Some(email.to_owned()) };
    let link = install_link::create(store, site, &new, clock::now()).await?;
    let url = install_link::page_url(&store.console_url().await?, &link.code);
    let (subject, text) = install_link::invitation(store, &link, &url).await?;

    let sent = mail_now(store, email, &subject, &text).await;
    if sent.is_err() {
        install_link::revoke(store, site, clock::now()).await?;
    }
    sent
}
