//! Reporting of observations: each goes into the node's spool at once, and leaves it when it is committed.
//!
//! [`Reporter`] appends to the spool. [`SpoolCommitter`] proposes its content in batches, oldest first, and
//! adapts the batch size to the time that commits take.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quire_proto::id::Epoch;
use quire_proto::store::command::Kind;
use quire_proto::store::observation::What;
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{Observation, Record};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::clock;
use crate::cluster::{Cluster, ProposeError};

/// Observations in one log entry. At 1 KB each that is half a megabyte, which a follower can fetch between
/// two heartbeats.
const MAX_BATCH_OBSERVATIONS: usize = 500;

/// Bytes in one log entry. A quarter of the limit for a proposal, so that verbose devices cannot wedge the
/// spool with a batch that is always refused.
const MAX_BATCH_BYTES: usize = 1 << 20;

/// If an entry's size costs more time than this, later entries are smaller, down to what the slowest link
/// carries in a second. There a full entry would time out and be resent forever, and the leader's claim,
/// which has two seconds, would wait behind it.
const SLOW_COMMIT: Duration = Duration::from_millis(1_500);
const MIN_BATCH_BYTES: usize = 32 << 10;

/// The pause after a commit, in which a busy node collects hundreds of observations for the next. An idle node commits
/// an observation at once.
const BATCH_DELAY: Duration = Duration::from_millis(50);

/// Time limit for a commit, after which the batch is proposed again. A duplicate counts only once.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Time between two attempts while nothing can be committed.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Takes observations; cheap to clone.
#[derive(Clone)]
pub(crate) struct Reporter {
    cluster: Cluster,
    appended: Arc<Notify>,
}

impl Reporter {
    /// A reporter and the task that commits what it takes.
    pub(crate) fn new(cluster: Cluster) -> (Reporter, SpoolCommitter) {
        let news = Arc::new(Notify::new());
        let proposer =
            SpoolCommitter { cluster: cluster.clone(), appended: Arc::clone(&news), size: BatchSizer::FULL };
        (Reporter { cluster, appended: news }, proposer)
    }

    /// What was seen at an address, now.
    pub(super) fn observation(
        &self,
        unit: &str,
        epoch: Epoch,
        peer: SocketAddr,
        hops: Option<u32>,
        what: What,
    ) -> Observation {
        Observation { address: peer.to_string(), hops, ..self.unit_observation(unit, epoch, what) }
    }

    /// An observation about a unit as a whole, with the current time.
    pub(super) fn unit_observation(&self, unit: &str, epoch: Epoch, what: What) -> Observation {
        Observation {
            unit: unit.to_owned(),
            epoch: epoch.0,
            at_ms: clock::now().0,
            what: Some(what),
            ..Observation::default()
        }
    }

    /// Keeps an observation on this node's disk; it is committed soon.
    pub(super) fn report(&self, observation: Observation) {
        match self.cluster.spool().append(observation) {
            Ok(_) => self.appended.notify_one(),
            Err(error) => tracing::error!(%error, "an observation is lost: the spool takes nothing"),
        }
    }
}

/// Commits what the spool holds, oldest first, one batch at a time.
pub(crate) struct SpoolCommitter {
    cluster: Cluster,
    appended: Arc<Notify>,
    size: BatchSizer,
}

impl SpoolCommitter {
    /// Works until told to stop.
    pub(crate) async fn run(mut self, stop: CancellationToken) -> anyhow::Result<()> {
        let mut next_batch = tokio::time::Instant::now();
        loop {
            let had_work = self.cluster.spool().peek(1).is_ok_and(|page| !page.is_empty());
            tokio::select! {
                () = stop.cancelled() => return Ok(()),
                () = self.drain_spool() => {}
            }
            if had_work {
                next_batch = tokio::time::Instant::now() + BATCH_DELAY;
            }
            tokio::select! {
                () = stop.cancelled() => return Ok(()),
                () = self.appended.notified() => tokio::time::sleep_until(next_batch).await,
                () = tokio::time::sleep(RETRY_INTERVAL) => {}
            }
        }
    }

    async fn drain_spool(&mut self) {
        let spool = self.cluster.spool();
        loop {
            let observations = match spool.peek(MAX_BATCH_OBSERVATIONS) {
                Ok(page) if page.is_empty() => return,
                Ok(page) => self.size.take_batch(page),
                Err(error) => {
                    tracing::error!(%error, "the spool cannot be read");
                    return;
                }
            };
            let (bytes, began) = (observations.iter().map(Bytes::len).sum(), clock::monotonic());
            let record = Record { node: self.cluster.me().id.0, observations };
            let proposed = self.cluster.propose(Kind::Record(record), COMMIT_TIMEOUT).await;
            // What nobody took says nothing of the line.
            if !matches!(proposed, Err(ProposeError::NoQuorum)) {
                let for_disks = Duration::from_millis(self.cluster.timing().commit_delay_ms());
                self.size.record_commit(bytes, began.elapsed().saturating_sub(for_disks));
            }
            match proposed.map(|outcome| outcome.result) {
                Ok(Some(Answer::RecordedThrough(through))) => {
                    if let Err(error) = spool.trim(through) {
                        tracing::error!(%error, "the spool cannot be trimmed");
                        return;
                    }
                }
                Ok(other) => {
                    tracing::error!(?other, "a record had an answer that is none");
                    return;
                }
                // Without quorum this is the expected answer: the spool keeps everything.
                Err(error) => {
                    tracing::debug!(%error, "observations wait in the spool");
                    return;
                }
            }
        }
    }
}

/// Adapts the size of log entries to the time that their commits take.
struct BatchSizer {
    /// The size limit of the next entry.
    max_bytes: usize,
    /// What the last two small ones took that no line explains: smaller ones are no help against distance or a slow disk. The
    /// lesser counts, for one may have met an election.
    delays: [Duration; 2],
}

impl BatchSizer {
    const FULL: BatchSizer = BatchSizer { max_bytes: MAX_BATCH_BYTES, delays: [Duration::ZERO; 2] };

    /// As many of the oldest observations as fit into one entry, but always one.
    fn take_batch(&self, mut page: Vec<Bytes>) -> Vec<Bytes> {
        let mut bytes = 0;
        let fitting = page.iter().take_while(|observation| {
            bytes += observation.len();
            bytes <= self.max_bytes
        });
        let fitting = fitting.count().max(1);
        page.truncate(fitting);
        page
    }

    /// Records that an entry of this size was committed, or timed out, after `took`.
    fn record_commit(&mut self, bytes: usize, took: Duration) {
        let in_time = took < COMMIT_TIMEOUT;
        if in_time && bytes <= MIN_BATCH_BYTES {
            let line = Duration::from_secs_f64(bytes as f64 / MIN_BATCH_BYTES as f64);
            self.delays = [self.delays[1], took.saturating_sub(line)];
        }
        if in_time && took <= self.delays[0].min(self.delays[1]) + SLOW_COMMIT {
            self.max_bytes = self.max_bytes.max(bytes + bytes / 4).min(MAX_BATCH_BYTES);
        } else if bytes > MIN_BATCH_BYTES {
            self.delays = if in_time { self.delays } else { BatchSizer::FULL.delays };
            self.max_bytes = (bytes / if in_time { 2 } else { 8 }).clamp(MIN_BATCH_BYTES, MAX_BATCH_BYTES);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_holds_what_fits_and_always_one() {
        let page = |sizes: &[usize]| sizes.iter().map(|size| Bytes::from(vec![0; *size])).collect::<Vec<_>>();
        let one_entry = |page| BatchSizer::FULL.take_batch(page);
        assert_eq!(one_entry(page(&[10; 500])).len(), 500);
        assert_eq!(one_entry(page(&[60_000; 500])).len(), MAX_BATCH_BYTES / 60_000);
        assert_eq!(one_entry(page(&[MAX_BATCH_BYTES + 1, 10])).len(), 1);
    }

    #[test]
    fn entries_become_as_large_as_the_line_carries_in_time() {
        let mut size = BatchSizer::FULL;
        size.record_commit(900, COMMIT_TIMEOUT - SLOW_COMMIT);
        let mut send = |octets_a_second: usize| {
            let took =
                Duration::from_secs_f64(size.max_bytes as f64 / octets_a_second as f64).min(COMMIT_TIMEOUT);
            size.record_commit(size.max_bytes, took);
            (size.max_bytes, took)
        };
        let thin: Vec<Duration> = (0..50).map(|_| send(48 << 10).1).collect();
        assert!(
            thin[0] == COMMIT_TIMEOUT && thin[2..].iter().all(|took| *took < Duration::from_secs(2)),
            "{thin:?}"
        );
        assert_eq!((0..20).map(|_| send(10 << 20).0).last(), Some(MAX_BATCH_BYTES));
        size.record_commit(900, COMMIT_TIMEOUT);
        assert_eq!(
            size.max_bytes, MAX_BATCH_BYTES,
            "a small one that met an election says nothing of the line"
        );
        (0..30).for_each(|_| size.record_commit(size.max_bytes, 2 * SLOW_COMMIT));
        assert_eq!(size.max_bytes, MAX_BATCH_BYTES, "every size takes as long");
    }
}
