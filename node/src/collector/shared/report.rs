//! Reporting of observations: each goes into the node's spool at once, and leaves it when it is committed.
//!
//! [`Reporter`] appends to the spool. [`SpoolCommitter`] proposes its content in batches, oldest first, and
//! adapts the batch size to the time that commits take. Scheduled readings and the marks of long sweeps are *deferred*: they
//! wait for the next periodic batch, or for an observation that is not deferred.

mod overlap;

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use quire_cluster::{ProposeError, clock};
use quire_coordinator::raft::deadlines::COMMIT_TIMEOUT;
use quire_coordinator::schedule::pacing;
use quire_proto::id::Epoch;
use quire_proto::store::command::Kind;
use quire_proto::store::observation::What;
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{Observation, Record};
use tokio_util::sync::CancellationToken;

use self::overlap::RunningReads;
use crate::collector::host::Host;

pub(crate) use self::overlap::RunningRead;

/// Observations in one log entry. At 1 KB each that is half a megabyte, which a follower can fetch between
/// two heartbeats.
const MAX_BATCH_OBSERVATIONS: usize = 500;

/// Bytes in one log entry. A quarter of the limit for a proposal, so that verbose devices cannot wedge the
/// spool with a batch that is always refused.
const MAX_BATCH_BYTES: usize = 1 << 20;

/// If an entry's size adds more than this to its commit, later entries are smaller, down to what the slowest link
/// carries in a second. On such a link a full entry would time out and be resent forever. The leader's claim, which
/// must commit within two seconds, would wait behind it.
const SLOW_COMMIT: Duration = Duration::from_millis(1_500);
const MIN_BATCH_BYTES: usize = 32 << 10;

/// The pause after a commit, in which a busy node collects hundreds of observations for the next.
const BATCH_DELAY: Duration = Duration::from_millis(50);

/// Time between two attempts while nothing can be committed.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The handle through which tasks put observations into the spool. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Reporter {
    host: Host,
    /// Set if this handle defers its observations: the read interval, which bounds the delay.
    read_every_ms: Option<u64>,
    running_reads: RunningReads,
}

impl Reporter {
    /// A reporter, and the task that commits its observations.
    pub(crate) fn new(host: Host) -> (Reporter, SpoolCommitter) {
        let committer = SpoolCommitter { host: host.clone(), sizer: BatchSizer::FULL };
        (Reporter { host, read_every_ms: None, running_reads: RunningReads::default() }, committer)
    }

    /// A handle whose observations wait for the next periodic batch.
    pub(crate) fn deferred(&self, read_every_ms: u64) -> Reporter {
        Reporter { read_every_ms: Some(read_every_ms), ..self.clone() }
    }

    /// An observation about one address, with the current time.
    pub(crate) fn observation(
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
    pub(crate) fn unit_observation(&self, unit: &str, epoch: Epoch, what: What) -> Observation {
        Observation {
            unit: unit.to_owned(),
            epoch: epoch.0,
            at_ms: clock::now().0,
            what: Some(what),
            ..Observation::default()
        }
    }

    /// Registers a read before its first request. Pass the result to [`Self::report_read`].
    pub(crate) fn begin_read(&self, peer: SocketAddr) -> RunningRead {
        self.running_reads.begin(peer)
    }

    /// Reports the reading of `read`, unless an overlapping read has reported a higher total.
    pub(crate) fn report_read(&self, read: RunningRead, total: Option<u64>, observation: Observation) {
        read.finish(total, || self.report(observation));
    }

    /// Appends an observation to the spool on this node's disk.
    pub(crate) fn report(&self, observation: Observation) {
        self.report_all(vec![observation]);
    }

    pub(crate) fn report_all(&self, observations: Vec<Observation>) {
        let delay = self.read_every_ms.map(|every_ms| pacing::until_next_batch(every_ms, clock::now()));
        if let Err(error) = self.host.spool().append_deferred(observations, delay.unwrap_or_default()) {
            tracing::error!(%error, "a reading is lost because it cannot be stored: check this node's disk");
        }
    }
}

/// Commits what the spool holds, oldest first, one batch at a time.
pub(crate) struct SpoolCommitter {
    host: Host,
    sizer: BatchSizer,
}

impl SpoolCommitter {
    /// Runs until `stop` is cancelled.
    pub(crate) async fn run(mut self, stop: CancellationToken) -> anyhow::Result<()> {
        let spool = self.host.spool();
        let commit_batches = async {
            loop {
                spool.wait_until_due().await;
                let pause = self.commit_batch().await.unwrap_or_else(|error| {
                    tracing::error!(
                        %error,
                        "cannot pass this node's readings to the cluster; they stay on its disk, and it \
                         retries"
                    );
                    RETRY_INTERVAL
                });
                clock::sleep(pause).await;
            }
        };

        stop.run_until_cancelled(commit_batches).await;
        Ok(())
    }

    /// Commits the oldest observations, and returns the pause before the next batch.
    async fn commit_batch(&mut self) -> anyhow::Result<Duration> {
        let spool = self.host.spool();
        let observations = self.sizer.take_batch(spool.peek(MAX_BATCH_OBSERVATIONS)?);

        let bytes: usize = observations.iter().map(Bytes::len).sum();
        let started_at = clock::monotonic();
        let record = Record { node: self.host.me().id.0, observations };
        // After a timeout the batch is proposed again. A duplicate counts only once.
        let proposed = self.host.propose(Kind::Record(record), COMMIT_TIMEOUT).await;

        // Without a quorum, the time says nothing about the link.
        if !matches!(proposed, Err(ProposeError::NoQuorum | ProposeError::AwaitsUpgrade(_))) {
            let disk_delay = self.host.commit_delay();
            self.sizer.record_commit(bytes, (clock::monotonic() - started_at).saturating_sub(disk_delay));
        }

        match proposed.map(|outcome| outcome.result) {
            Ok(Some(Answer::RecordedThrough(through))) => spool.trim(through)?,
            Ok(other) => anyhow::bail!("unexpected answer from the leader: {other:?}"),
            // Without quorum this is the expected answer: the spool keeps everything.
            Err(error) => {
                tracing::debug!(%error, "observations wait in the spool");
                return Ok(RETRY_INTERVAL);
            }
        }
        Ok(if spool.is_empty() { BATCH_DELAY } else { Duration::ZERO })
    }
}

/// Adapts the size of log entries to the time that their commits take.
struct BatchSizer {
    /// The size limit of the next entry.
    max_bytes: usize,
    /// How much longer the last two small entries took than the slowest link explains. Such a delay comes from
    /// distance or a slow disk, so smaller entries do not help. The lesser counts, because one may include an election.
    base_delays: [Duration; 2],
}

impl BatchSizer {
    const FULL: BatchSizer = BatchSizer { max_bytes: MAX_BATCH_BYTES, base_delays: [Duration::ZERO; 2] };

    /// As many of the oldest observations as fit into one entry, but at least one.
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
        let is_in_time = took < COMMIT_TIMEOUT;
        let is_small = bytes <= MIN_BATCH_BYTES;
        if is_in_time && is_small {
            // The slowest link carries `MIN_BATCH_BYTES` in a second.
            let transfer_time = Duration::from_secs_f64(bytes as f64 / MIN_BATCH_BYTES as f64);
            self.base_delays = [self.base_delays[1], took.saturating_sub(transfer_time)];
        }

        let base_delay = self.base_delays[0].min(self.base_delays[1]);
        if is_in_time && took <= base_delay + SLOW_COMMIT {
            self.max_bytes = self.max_bytes.max(bytes + bytes / 4).min(MAX_BATCH_BYTES);
            return;
        }
        if is_small {
            return;
        }

        if is_in_time {
            self.max_bytes = (bytes / 2).clamp(MIN_BATCH_BYTES, MAX_BATCH_BYTES);
        } else {
            self.base_delays = BatchSizer::FULL.base_delays;
            self.max_bytes = (bytes / 8).clamp(MIN_BATCH_BYTES, MAX_BATCH_BYTES);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn observation_batch_is_filled_to_its_byte_limit_and_holds_at_least_one() {
        let page = |sizes: &[usize]| sizes.iter().map(|size| Bytes::from(vec![0; *size])).collect::<Vec<_>>();
        let one_entry = |page| BatchSizer::FULL.take_batch(page);

        assert_eq!(one_entry(page(&[10; 500])).len(), 500);
        assert_eq!(one_entry(page(&[60_000; 500])).len(), MAX_BATCH_BYTES / 60_000);
        assert_eq!(one_entry(page(&[MAX_BATCH_BYTES + 1, 10])).len(), 1);
    }

    #[test]
    fn observation_batch_size_adapts_to_link_speed_but_not_to_a_constant_delay() {
        let mut sizer = BatchSizer::FULL;
        sizer.record_commit(900, COMMIT_TIMEOUT - SLOW_COMMIT);
        let mut send = |bytes_per_second: usize| {
            let took =
                Duration::from_secs_f64(sizer.max_bytes as f64 / bytes_per_second as f64).min(COMMIT_TIMEOUT);
            sizer.record_commit(sizer.max_bytes, took);
            (sizer.max_bytes, took)
        };

        let slow_link: Vec<Duration> = (0..50).map(|_| send(48 << 10).1).collect();
        assert!(
            slow_link[0] == COMMIT_TIMEOUT
                && slow_link[2..].iter().all(|took| *took < Duration::from_secs(2)),
            "{slow_link:?}"
        );

        assert_eq!((0..20).map(|_| send(10 << 20).0).last(), Some(MAX_BATCH_BYTES));

        sizer.record_commit(900, COMMIT_TIMEOUT);
        assert_eq!(
            sizer.max_bytes, MAX_BATCH_BYTES,
            "a small entry that was delayed by an election says nothing about the link"
        );

        (0..30).for_each(|_| sizer.record_commit(sizer.max_bytes, 2 * SLOW_COMMIT));
        assert_eq!(sizer.max_bytes, MAX_BATCH_BYTES, "every size takes as long");
    }
}
