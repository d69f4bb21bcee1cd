//! The parts of a stream that deal with a database restore: unknown sites, the exchange of notes, and the pages of a
//! replay.

use quire_proto::message::RefusalCode;
use quire_proto::text::sanitize;
use quire_proto::upstream::{FromSite, HistoryPage, ResumeState, Welcome, from_site, to_site};
use tonic::{Status, Streaming};

use super::{HELLO_TIMEOUT, LinkRegistry, LinkSession, StreamEnd, malformed, notes};
use crate::database::{AdminStoreError, int};
use crate::intake::store_history;
use crate::model::LinkRefusal;
use crate::sites::unknown::{self, SiteTicket};
use crate::store::AdminStore;
use crate::store::links::AdmittedLink;
use crate::store::removals::Removal;
use crate::store::sites::AuthorizedSite;
use crate::{clock, secret};

const UNKNOWN_SITE_MESSAGE: &str =
    "the Web Admin was restored from a backup that lacks this site, and its admin must accept the site";

/// The enrolled site with this id, unless a restore has undone its revocation.
pub(super) async fn admitted_site(
    store: &AdminStore,
    id: &str,
) -> Result<Option<AuthorizedSite>, AdminStoreError> {
    if Removal::Site(id).is_in_force(&store.streams).await? {
        return Ok(None);
    }
    store.authorized_site(id).await
}

/// The refusal for a certificate whose site is not enrolled here. Unless the site was revoked, it is listed for an
/// admin to accept.
pub(super) async fn refuse_site(
    registry: &LinkRegistry,
    id: &str,
    mut input: Streaming<FromSite>,
) -> Result<Status, AdminStoreError> {
    let LinkRegistry { store, authority, .. } = registry;
    if unknown::forget_if_revoked(store, id).await? {
        return Ok(Status::permission_denied(LinkRefusal::Revoked.to_string()));
    }

    let first = tokio::time::timeout(HELLO_TIMEOUT, input.message()).await;
    if let Ok(Ok(Some(FromSite { what: Some(from_site::What::Hello(hello)), .. }))) = first
        && hello.cluster_id.len() == 16
    {
        let resume = hello.resume.unwrap_or_default();
        let now = clock::now();

        let name = sanitize(if resume.site.is_empty() { &hello.node_name } else { &resume.site });

        let claimed =
            SiteTicket { cluster_name: name.clone(), name, customer: None, enrolled_at_ms: int(now.0)? };
        let ticket = notes::open_ticket(authority, id, &resume.ticket).unwrap_or(claimed);
        unknown::record(store, id, &hello.cluster_id, &ticket, now).await?;
    }

    Ok(Status::permission_denied(format!("{}: {UNKNOWN_SITE_MESSAGE}", RefusalCode::Unknown)))
}

impl LinkSession {
    /// Adds to the `Welcome` whatever differs from the notes that the site keeps.
    pub(super) async fn compare_notes(
        &mut self,
        resume: &ResumeState,
        welcome: &mut Welcome,
    ) -> Result<(), StreamEnd> {
        self.replay_through = welcome.replay.map(|_| resume.acked);
        if welcome.replay.is_some() {
            return Ok(());
        }
        let Some(kept_sha256) = &resume.removals_sha256 else { return Ok(()) };

        let ticket =
            notes::ticket(&self.registry.store, &self.registry.authority, &self.identity.site).await?;
        if ticket != resume.ticket {
            welcome.ticket = ticket;
        }

        let removals = self.registry.removals.borrow().clone();
        let current_sha256 = secret::sha256(&removals);
        if current_sha256 == *kept_sha256 {
            self.kept_removals = Some(removals);
        } else {
            welcome.removals_sha256 = current_sha256.into();
        }
        Ok(())
    }

    pub(super) async fn receive_removals(&mut self, list: bytes::Bytes) -> Result<(), StreamEnd> {
        if self.kept_removals.is_some() {
            return Err(malformed("a second list of removals"));
        }

        notes::merge_removals(&self.registry.store, &self.registry.authority, &list).await?;
        self.kept_removals = Some(list);
        self.send_removals().await
    }

    /// Sends the current list if the site's differs. It waits until the site's removals are all stored here.
    pub(super) async fn send_removals(&mut self) -> Result<(), StreamEnd> {
        let Some(kept) = &self.kept_removals else { return Ok(()) };
        let removals = notes::removals(&self.registry.store, &self.registry.authority).await?;
        if removals == *kept {
            return Ok(());
        }

        self.kept_removals = Some(removals.clone());
        self.reply(to_site::What::Removals(removals)).await
    }

    pub(super) async fn receive_history(
        &mut self,
        link: AdmittedLink,
        page: &HistoryPage,
    ) -> Result<(), StreamEnd> {
        let through = self.replay_through.ok_or_else(|| malformed("a replay that was not asked for"))?;

        let permit = self.registry.batches.acquire().await;
        let receipt = store_history(&self.registry.store, link, page, through, clock::now()).await?;
        drop(permit);

        metrics::counter!("quire_admin_readings_stored_total").increment(receipt.stored);
        metrics::counter!("quire_admin_readings_conflict_total").increment(receipt.conflicts);
        tracing::info!(
            site = self.site.name,
            stored = receipt.stored,
            last = page.last,
            "a site resent readings after a restore of the Web Admin"
        );

        self.reply(to_site::What::HistoryStored(true)).await
    }
}
