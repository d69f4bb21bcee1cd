//! The site's part in resuming with a Web Admin that was restored from a backup: the resume state in the hello, the
//! replay of the history, and the encrypted notes that the cluster stores for the Web Admin.

use std::sync::LazyLock;
use std::time::Duration;

use anyhow::Context as _;
use quire_cluster::{Cluster, ProposeError};
use quire_coordinator::raft::deadlines::COMMIT_TIMEOUT;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::TableError;
use quire_coordinator::upstream::replay::HistoryReplay;
use quire_coordinator::upstream::resume;
use quire_coordinator::upstream::window::RECEIPT_TIMEOUT_MS;
use quire_proto::id::Epoch;
use quire_proto::store::command::Kind;
use quire_proto::store::update_upstream::What as Update;
use quire_proto::store::{Enroll, UpdateUpstream};
use quire_proto::upstream::from_site::What as Up;
use quire_proto::upstream::to_site::What as Down;
use quire_proto::upstream::{FromSite, Replay, ResumeState, ToSite};
use ring::digest::{SHA256, digest};
use tokio::sync::mpsc;
use tonic::Streaming;

use super::session::UpstreamSessionEnd;
use crate::privacy;

/// A random id that distinguishes this process from one that runs on a copy of its data directory.
static INSTANCE: LazyLock<u64> = LazyLock::new(rand::random);

/// The actor in the audit log.
const ACTOR: &str = "web admin";

/// The resume state for the hello of a stream to the address in `enroll`.
pub(super) fn state(cluster: &Cluster, enroll: &Enroll) -> Result<ResumeState, TableError> {
    let tables = cluster.view();
    let meta = rows::meta(&tables)?;
    let stored = resume::row(&tables)?;

    Ok(ResumeState {
        acked: meta.outbox_acked,
        last: meta.outbox_next.saturating_sub(1),
        enrolled_after: stored.enrolled_after,
        instance: *INSTANCE,
        site: enroll.site.clone(),
        ticket: stored.ticket,
        removals_sha256: Some(digest(&SHA256, &stored.removals).as_ref().to_vec().into()),
        url: enroll.url.clone(),
        next_url: stored.next_url,
    })
}

pub(super) async fn commit(cluster: &Cluster, what: Update) -> Result<(), ProposeError> {
    let command = Kind::UpdateUpstream(UpdateUpstream { by: ACTOR.to_owned(), what: Some(what) });
    cluster.propose_as_leader(command, COMMIT_TIMEOUT).await.map(drop)
}

/// Commits a ticket or a list of removals. If that fails, the Web Admin sends it again on the next stream.
pub(super) async fn store_note(cluster: &Cluster, note: Update) {
    if note.encoded_len() <= resume::MAX_KEPT_BYTES
        && let Err(error) = commit(cluster, note).await
    {
        tracing::debug!(%error, "a note of the Web Admin was not committed");
    }
}

/// Sends the readings that the Web Admin has lost, one page at a time. `mask` is the privacy mask in the stream's
/// hello.
pub(super) async fn replay(
    cluster: &Cluster,
    request: &Replay,
    epoch: Epoch,
    mask: &privacy::OutboundMask,
    up: &mpsc::Sender<FromSite>,
    down: &mut Streaming<ToSite>,
) -> anyhow::Result<UpstreamSessionEnd> {
    tracing::warn!(after = request.after, "the Web Admin has lost readings: sending them again");

    let mut replay = HistoryReplay::new(request);
    loop {
        tokio::task::yield_now().await;
        let page = {
            let tables = cluster.view();
            let meta = rows::meta(&tables)?;
            let mut page = replay.next_page(&tables)?;
            if !mask.is_current(&meta) {
                return Ok(UpstreamSessionEnd::Changed);
            }
            for entry in &mut page.entries {
                *entry = privacy::mask_entry(&tables, &meta, entry.clone())?;
            }
            page
        };

        let is_last = page.last;
        if is_last {
            // The resync is committed first, because after the last page the Web Admin does not ask again.
            resync(cluster).await?;
        } else if page.entries.is_empty() {
            continue;
        }

        up.send(FromSite { epoch: epoch.0, what: Some(Up::History(page)) })
            .await
            .context("send to the Web Admin")?;
        let answer = tokio::time::timeout(Duration::from_millis(RECEIPT_TIMEOUT_MS), down.message()).await;
        match answer.ok().and_then(|answer| answer.ok()??.what) {
            Some(Down::HistoryStored(_)) if is_last => return Ok(UpstreamSessionEnd::Replayed),
            Some(Down::HistoryStored(_)) => {}
            Some(Down::Refused(refused)) => return Ok(UpstreamSessionEnd::refused(refused.reason)),
            _ => anyhow::bail!("the link ended while readings were sent again"),
        }
    }
}

/// Queues all devices and open alerts in the outbox, because the history has no merges, typed names or alerts.
async fn resync(cluster: &Cluster) -> anyhow::Result<()> {
    Ok(commit(cluster, Update::Resync(true)).await?)
}
