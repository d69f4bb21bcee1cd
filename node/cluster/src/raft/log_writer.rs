//! The Raft log's writer, with group commit.
//!
//! One thread writes batches in order, and a second syncs the write-ahead log. Writes that arrive during a
//! sync share the next one. Both threads are joined before the database is dropped.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::JoinHandle;

use parking_lot::Mutex;
use rocksdb::WriteBatch;
use tokio::sync::oneshot;

use super::timing::RaftTiming;
use crate::clock;
use crate::storage::db::NodeDb;

/// Raft waits for each write before the next, so a handful of jobs is normal. A hanging disk fills the queue
/// with up to 1024 callbacks of 64 bytes, and then Raft waits: back-pressure, no loss.
const QUEUE_CAPACITY: usize = 1024;

/// Called when the write is on disk, or with the reason why it is not.
type FlushCallback = Box<dyn FnOnce(io::Result<()>) + Send>;

struct WriteJob {
    batch: WriteBatch,
    written: oneshot::Sender<io::Result<()>>,
    flushed: Option<FlushCallback>,
}

/// Handle to the two threads. Clones share them.
#[derive(Clone)]
pub(crate) struct LogWriter {
    jobs: SyncSender<WriteJob>,
    timing: RaftTiming,
    /// Declared after `jobs`, so that the queue is closed before the last handle joins the threads.
    threads: Arc<Threads>,
}

struct Threads(Mutex<Vec<JoinHandle<()>>>);

impl Threads {
    fn join(&self) {
        let threads = std::mem::take(&mut *self.0.lock());
        for thread in threads {
            let _ = thread.join();
        }
    }
}

/// Joins the threads. Detached, they could close the database while the process exits, and RocksDB aborts once its
/// static variables are destroyed.
impl Drop for Threads {
    fn drop(&mut self) {
        self.join();
    }
}

impl LogWriter {
    /// Starts both threads. The duration of each synced write is recorded in `timing`.
    pub(crate) fn start(store: &NodeDb, timing: RaftTiming) -> io::Result<Self> {
        let (jobs, job_queue) = sync_channel::<WriteJob>(QUEUE_CAPACITY);
        let (flushes, flush_queue) = sync_channel::<FlushCallback>(QUEUE_CAPACITY);

        let writer_store = store.clone();
        let writer = std::thread::Builder::new()
            .name("quire-log-write".into())
            .spawn(move || run_writer(&writer_store, &job_queue, &flushes))?;

        let syncer_store = store.clone();
        let syncer = std::thread::Builder::new()
            .name("quire-log-sync".into())
            .spawn(move || run_syncer(&syncer_store, &flush_queue))?;

        Ok(LogWriter { jobs, timing, threads: Arc::new(Threads(Mutex::new(vec![writer, syncer]))) })
    }

    /// Writes a batch, and returns once readers can see it. `flushed` is called when it is on disk.
    pub(crate) async fn write(&self, batch: WriteBatch, flushed: Option<FlushCallback>) -> io::Result<()> {
        let (written, outcome) = oneshot::channel();
        let flushed = flushed.map(|flushed| self.with_measurement(flushed));
        let mut job = WriteJob { batch, written, flushed };

        // The queue is full only while the disk hangs; waiting must not block the runtime.
        loop {
            match self.jobs.try_send(job) {
                Ok(()) => break,
                Err(std::sync::mpsc::TrySendError::Full(returned)) => {
                    job = returned;
                    tokio::time::sleep(std::time::Duration::from_millis(1)).await;
                }
                Err(std::sync::mpsc::TrySendError::Disconnected(_)) => return Err(stopped()),
            }
        }

        outcome.await.map_err(|_| stopped())?
    }

    /// Wraps `flushed`, so that the time until its call is recorded.
    fn with_measurement(&self, flushed: FlushCallback) -> FlushCallback {
        let timing = self.timing.clone();
        let begun = clock::monotonic();
        timing.record_write_begun();
        Box::new(move |result| {
            timing.record_fsync(begun);
            flushed(result);
        })
    }

    /// Writes and waits for the disk.
    pub(crate) async fn write_synced(&self, batch: WriteBatch) -> io::Result<()> {
        let (done, synced) = oneshot::channel();
        let flushed = Box::new(move |result| {
            let _ = done.send(result);
        });

        self.write(batch, Some(flushed)).await?;
        synced.await.map_err(|_| stopped())?
    }

    /// A handle for [`LogWriterJoiner::join`], which waits for the threads once every writer is dropped.
    pub(crate) fn joiner(&self) -> LogWriterJoiner {
        LogWriterJoiner(self.threads.clone())
    }
}

/// Waits for the threads to end.
pub(crate) struct LogWriterJoiner(Arc<Threads>);

impl LogWriterJoiner {
    /// Blocks until both threads have ended, which they do when the last [`LogWriter`] is dropped.
    pub(crate) fn join(self) {
        self.0.join();
    }
}

fn stopped() -> io::Error {
    io::Error::other("the log's writer has stopped")
}

fn run_writer(store: &NodeDb, job_queue: &Receiver<WriteJob>, flushes: &SyncSender<FlushCallback>) {
    while let Ok(job) = job_queue.recv() {
        let result = store.write(job.batch);
        let failure = result.as_ref().err().map(ToString::to_string);
        let _ = job.written.send(result.map_err(io::Error::from));

        match (job.flushed, failure) {
            (Some(flushed), Some(reason)) => flushed(Err(io::Error::other(reason))),
            (Some(flushed), None) => {
                if let Err(unsent) = flushes.send(flushed) {
                    (unsent.0)(Err(stopped()));
                }
            }
            (None, _) => {}
        }
    }
}

fn run_syncer(store: &NodeDb, flush_queue: &Receiver<FlushCallback>) {
    while let Ok(first) = flush_queue.recv() {
        let mut group = vec![first];
        group.extend(flush_queue.try_iter().take(QUEUE_CAPACITY));

        let failure = store.sync().err().map(|error| error.to_string());
        for flushed in group {
            flushed(failure.as_ref().map_or(Ok(()), |reason| Err(io::Error::other(reason.clone()))));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node's last handle may be dropped with its runtime, without a call of [`LogWriterJoiner::join`].
    #[test]
    fn dropping_the_last_raft_log_writer_releases_its_threads_database_handles() {
        let dir = tempfile::TempDir::new().unwrap();
        let store = NodeDb::open(dir.path()).unwrap();
        let timing = RaftTiming::open(&store).unwrap();
        let before = store.handle_count();

        for _ in 0..20 {
            drop(LogWriter::start(&store, timing.clone()).unwrap());
            assert_eq!(store.handle_count(), before);
        }
    }
}
