//! The steps of a stream that serve a restore: unknown sites, the exchange of notes, and the pages of a replay.

use quire_proto::text::sanitize;
use quire_proto::upstream::{FromSite, HistoryPage, ResumeState, Welcome, from_site, to_site};
use tonic::{Status, Streaming};

use super::{HELLO_TIMEOUT, LinkRegistry, LinkSession, StreamEnd, malformed, notes};
use crate::database::{AdminStoreError, int};
use crate::intake::store_history;
use crate::model::LinkRefusal;
use crate::sites::unknown::{self, SiteTicket};
use crate::store::links::AdmittedLink;
use crate::{clock, secret};

const UNKNOWN: &str = "unknown: the Web Admin was restored from a backup that lacks this site, and its admin must accept the site";

/// The answer to a certificate whose site is not enrolled here. Unless it was revoked, the site is listed for an admin.
pub(super) async fn refuse_site(
    links: &LinkRegistry,
    id: &str,
    mut input: Streaming<FromSite>,
) -> Result<Status, AdminStoreError> {
    let LinkRegistry { store, authority, .. } = links;
    if unknown::forget_if_revoked(store, id).await? {
        return Ok(Status::permission_denied(LinkRefusal::Revoked.to_string()));
    }
    let first = tokio::time::timeout(HELLO_TIMEOUT, input.message()).await;
    if let Ok(Ok(Some(FromSite { what: Some(from_site::What::Hello(hello)), .. }))) = first
        && hello.cluster_id.len() == 16
    {
        let (resume, now) = (hello.resume.unwrap_or_default(), clock::now());
        let name = sanitize(if resume.site.is_empty() { &hello.node_name } else { &resume.site });
        let claimed =
            SiteTicket { cluster_name: name.clone(), name, customer: None, enrolled_at_ms: int(now.0)? };
        let ticket = notes::open_ticket(authority, id, &resume.ticket).unwrap_or(claimed);
        unknown::record(store, (id, &hello.cluster_id), &ticket, now).await?;
    }
    Ok(Status::permission_denied(UNKNOWN))
}

impl LinkSession {
    /// Adds to the welcome what differs from the notes that the site keeps.
    pub(super) async fn compare_notes(
        &mut self,
        resume: &ResumeState,
        welcome: &mut Welcome,
    ) -> Result<(), StreamEnd> {
        self.replay_through = welcome.replay.map(|_| resume.acked);
        let Some(kept) = resume.removals_sha256.as_ref().filter(|_| welcome.replay.is_none()) else {
            return Ok(());
        };
        let ticket = notes::ticket(&self.links.store, &self.links.authority, &self.identity.site).await?;
        if ticket != resume.ticket {
            welcome.ticket = ticket;
        }
        let removals = self.links.removals.borrow().clone();
        match secret::sha256(&removals) {
            hash if hash == *kept => self.kept_removals = Some(removals),
            hash => welcome.removals_sha256 = hash.into(),
        }
        Ok(())
    }

    pub(super) async fn receive_removals(&mut self, list: bytes::Bytes) -> Result<(), StreamEnd> {
        if self.kept_removals.is_some() {
            return Err(malformed("a second list of removals"));
        }
        notes::merge_removals(&self.links.store, &self.links.authority, &list).await?;
        self.kept_removals = Some(list);
        self.send_removals().await
    }

    /// Replaces the site's list, but only one whose removals are all stored here.
    pub(super) async fn send_removals(&mut self) -> Result<(), StreamEnd> {
        let Some(kept) = &self.kept_removals else { return Ok(()) };
        let removals = notes::removals(&self.links.store, &self.links.authority).await?;
        if removals == *kept {
            return Ok(());
        }
        self.kept_removals = Some(removals.clone());
        self.answer(to_site::What::Removals(removals)).await
    }

    pub(super) async fn receive_history(
        &mut self,
        holder: AdmittedLink,
        page: &HistoryPage,
    ) -> Result<(), StreamEnd> {
        let through = self.replay_through.ok_or_else(|| malformed("a replay that was not asked for"))?;
        let turn = self.links.batches.acquire().await;
        let taken = store_history(&self.links.store, holder, page, through, clock::now()).await?;
        drop(turn);
        metrics::counter!("quire_admin_readings_stored_total").increment(taken.stored);
        metrics::counter!("quire_admin_readings_conflict_total").increment(taken.conflicts);
        tracing::info!(
            site = self.site.name,
            stored = taken.stored,
            last = page.last,
            "lost readings arrived again"
        );
        self.answer(to_site::What::HistoryStored(true)).await
    }
}
