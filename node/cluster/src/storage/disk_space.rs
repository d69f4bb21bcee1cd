//! Disk space monitor.
//!
//! A node that runs low on disk space gives up its work and its leadership before the disk is full. It
//! collects nothing until there is enough space, and then resumes by itself. If no node is left that could
//! collect, the leader deletes old readings from the history as a last resort.
//!
//! While there is enough space, the node keeps a reserve file in the data directory. It deletes the file when
//! space runs low, so that it can still write what it needs to step back and to restart, whatever else fills
//! the disk.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io};

use parking_lot::Mutex;
use quire_coordinator::metering::history;
use quire_coordinator::raft::deadlines::COMMIT_TIMEOUT;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::Table;
use quire_platform::files;
use quire_proto::store::{MakeRoom, Member, UpdateMember, command, outcome};
use tokio::sync::watch;

use super::db::{NodeDb, TableSizes};
use crate::raft::propose::{ProposeError, propose, propose_as_leader};
use crate::raft::proposer::Proposer;
use crate::raft::run_blocking;
use crate::raft::status::{RaftRole, RaftStatus};
use crate::{OpenError, clock};

/// The reserve's name in the data directory.
const RESERVE_FILE: &str = "reserve";
/// Size of the reserve: twice a full memtable and the file that it is flushed to.
const RESERVE_BYTES: u64 = 32 << 20;
/// Less than any start writes. In a measurement a start worked with 88 KB, and with 80 KB RocksDB ended the
/// process without a useful message. If the write-ahead log is too long for the free space, RocksDB reports
/// that itself. It cannot be predicted: RocksDB flushes only what is in no file yet and then deletes old
/// logs, so a start can even free space.
const MIN_START_BYTES: u64 = 64 << 10;
/// Space counts as low below a twentieth of the disk, clamped to these bounds. The largest compaction for a
/// fleet of 10,000 devices rewrites about 200 MB.
const MIN_LOW_THRESHOLD_BYTES: u64 = 48 << 20;
const MAX_LOW_THRESHOLD_BYTES: u64 = 512 << 20;
/// A small VM's disk fills by at most 100 MB a second, and the leadership must be handed over in time.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// What a compaction of large tables writes before it deletes anything: RocksDB's bound is 25 files.
const MAX_COMPACTION_BYTES: u64 = 400 << 20;
/// How long a shortage must last before old readings are deleted. Brief shortages pass, and nodes come back.
const LAST_RESORT_DELAY: Duration = Duration::from_secs(600);
/// Interval between log messages about a snapshot refused for lack of space. The leader retries every second.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(600);

/// Whether the node has enough disk space to work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DiskSpace {
    #[default]
    Enough,
    /// Too little: the node starts no new work.
    Short,
}

/// Free and total bytes of a file system.
#[derive(Clone, Copy, Debug)]
struct DiskUsage {
    free: u64,
    size: u64,
}

impl DiskUsage {
    fn of(path: &Path) -> io::Result<DiskUsage> {
        files::disk_stats(path).map(|disk| DiskUsage { free: disk.free, size: disk.size })
    }

    /// Space is low below this, and sufficient again at twice as much.
    fn low_threshold(self) -> u64 {
        (self.size / 20).clamp(MIN_LOW_THRESHOLD_BYTES, MAX_LOW_THRESHOLD_BYTES)
    }

    /// The state that follows `before`. Between the two thresholds it does not change.
    fn next_state(self, before: DiskSpace) -> DiskSpace {
        match before {
            DiskSpace::Enough if self.free < self.low_threshold() => DiskSpace::Short,
            DiskSpace::Short if self.free >= resume_threshold(self.size) => DiskSpace::Enough,
            same => same,
        }
    }
}

/// The free bytes at which a node that stepped back resumes work, on a disk of `size` bytes.
pub fn resume_threshold(size: u64) -> u64 {
    2 * DiskUsage { free: 0, size }.low_threshold()
}

/// What the Raft log, which takes `log_bytes` now, could take while this node still has room to work and to compact.
pub(crate) fn available_for_log(store: &NodeDb, log_bytes: u64) -> io::Result<u64> {
    let usage = DiskUsage::of(store.db().path())?;
    Ok((usage.free + log_bytes).saturating_sub(resume_threshold(usage.size) + MAX_COMPACTION_BYTES))
}

/// Whether a compaction of a column family with this much live data cannot fill the disk.
pub(crate) fn has_room_to_compact(store: &NodeDb, live_bytes: u64) -> io::Result<bool> {
    Ok(DiskUsage::of(store.db().path())?.free >= compaction_bytes(live_bytes))
}

/// The free bytes that such a compaction needs.
fn compaction_bytes(live_bytes: u64) -> u64 {
    live_bytes.min(MAX_COMPACTION_BYTES) + MIN_LOW_THRESHOLD_BYTES
}

/// Keeps snapshots from filling the disk: a node that is behind can still vote, but one with a full disk
/// stops. Clones share it.
#[derive(Clone)]
pub(crate) struct SnapshotSpaceCheck {
    dir: PathBuf,
    /// When a refusal was last logged.
    logged_at: Arc<Mutex<Option<Instant>>>,
}

impl SnapshotSpaceCheck {
    pub(crate) fn of(dir: &Path) -> SnapshotSpaceCheck {
        SnapshotSpaceCheck { dir: dir.to_owned(), logged_at: Arc::default() }
    }

    /// Checks that `bytes` more of a snapshot fit. Blocks on the disk.
    ///
    /// # Errors
    /// When less than the size of the reserve would remain. The limit is not [`DiskUsage::low_threshold`],
    /// because the others may need the vote of a node that is low on space.
    pub(crate) fn check(&self, bytes: u64) -> io::Result<()> {
        let needed = bytes.saturating_add(RESERVE_BYTES);
        // If the free space is unknown, `monitor` logs that.
        let Some(usage) = DiskUsage::of(&self.dir).ok().filter(|usage| usage.free < needed) else {
            return Ok(());
        };

        let why = format!(
            "no room for a snapshot: {} MB are free on the disk of {}, and this node stays behind the others until {} MB are; \
             make room there",
            usage.free >> 20,
            self.dir.display(),
            needed.div_ceil(1 << 20)
        );

        let mut logged_at = self.logged_at.lock();
        let now = clock::monotonic();
        if logged_at.is_none_or(|at| now.saturating_duration_since(at) >= REFUSAL_LOG_INTERVAL) {
            *logged_at = Some(now);
            tracing::error!("{why}");
        }

        Err(io::Error::new(io::ErrorKind::StorageFull, why))
    }
}

/// The facts from which a node that is low on space chooses a remedy.
#[derive(Clone, Copy, Debug)]
struct DiskShortage {
    /// This node is the leader, which decides for all nodes.
    is_leader: bool,
    /// Another member is alive, has disk space and is not a witness.
    others_can_collect: bool,
    free_bytes: u64,
    /// The free bytes at which this node resumes work.
    resume_bytes: u64,
    /// With fewer free bytes, a compaction might fill the disk.
    compaction_bytes: u64,
    /// How many old readings may be deleted.
    droppable_readings: u64,
    /// The average size of a reading on this disk.
    bytes_per_reading: u64,
    /// How many readings the cluster has deleted for space so far.
    given_up: u64,
}

/// The options when no node can collect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ShortageRemedy {
    DeleteOldReadings,
    /// Deleting readings would not help, so the operator must free space.
    AskOperator,
}

impl DiskShortage {
    fn measure(dir: &Path, store: &NodeDb, me: u64, is_leader: bool) -> io::Result<DiskShortage> {
        let usage = DiskUsage::of(dir)?;
        let TableSizes { total_bytes: table_bytes, reading_bytes } = store.table_sizes()?;
        let view = store.view()?;
        let meta = rows::meta(&view).map_err(io::Error::other)?;
        let members = rows::members(&view).map_err(io::Error::other)?;

        let can_collect = |other: &Member| {
            let is_live_peer = other.id != me && rows::node_liveness(&meta, other.id).is_some();
            is_live_peer && !other.witness && other.trouble.is_empty()
        };
        Ok(DiskShortage {
            is_leader,
            others_can_collect: members.iter().any(can_collect),
            free_bytes: usage.free,
            resume_bytes: resume_threshold(usage.size),
            compaction_bytes: compaction_bytes(table_bytes),
            droppable_readings: history::droppable_count(&meta),
            bytes_per_reading: reading_bytes / (meta.detailed_readings + meta.daily_readings).max(1),
            given_up: meta.given_up,
        })
    }

    /// How many readings would have to be deleted.
    fn readings_to_delete(&self) -> u64 {
        self.resume_bytes.saturating_sub(self.free_bytes).div_ceil(self.bytes_per_reading.max(1))
    }

    /// `None` if this node is not the leader, another node can collect, or there is enough space again.
    fn remedy(&self) -> Option<ShortageRemedy> {
        if !self.is_leader || self.others_can_collect || self.free_bytes >= self.resume_bytes {
            return None;
        }

        let deleting_helps =
            self.readings_to_delete() <= self.droppable_readings && self.free_bytes >= self.compaction_bytes;
        Some(if deleting_helps { ShortageRemedy::DeleteOldReadings } else { ShortageRemedy::AskOperator })
    }
}

/// Delays a remedy until every poll for [`LAST_RESORT_DELAY`] has chosen the same one.
#[derive(Debug, Default)]
struct RemedyTimer {
    remedy: Option<ShortageRemedy>,
    since: Option<Instant>,
}

impl RemedyTimer {
    /// Records a poll's remedy. Returns it once, when it has been the same for [`LAST_RESORT_DELAY`].
    fn due(&mut self, remedy: Option<ShortageRemedy>, now: Instant) -> Option<ShortageRemedy> {
        if remedy != self.remedy {
            *self = RemedyTimer { remedy, since: Some(now) };
        }

        let expired = self.since.take_if(|since| now.saturating_duration_since(*since) >= LAST_RESORT_DELAY);
        if expired.is_some() { remedy } else { None }
    }
}

/// Fails if the disk is too full for a start, even with the reserve deleted.
pub(crate) fn check_start(dir: &Path) -> Result<(), OpenError> {
    // If the free space is unknown, the start itself will show whether it is enough.
    let Ok(disk) = files::disk_stats(dir) else { return Ok(()) };
    let reserve = fs::metadata(dir.join(RESERVE_FILE)).map_or(0, |file| file.len());
    if disk.writable + reserve >= MIN_START_BYTES {
        return Ok(());
    }

    Err(OpenError::Full(dir.to_owned(), disk.free >> 20, resume_threshold(disk.size) >> 20))
}

/// Deletes the reserve, so that a node can start on a disk that was full. Fails if that would free too little space.
pub(crate) fn release_reserve_for_start(dir: &Path) -> Result<(), OpenError> {
    check_start(dir)?;
    delete_reserve(dir);
    Ok(())
}

fn delete_reserve(dir: &Path) {
    // A missing file is fine: there is nothing to free.
    let _ = fs::remove_file(dir.join(RESERVE_FILE));
}

/// Creates the reserve file unless it exists.
fn create_reserve(dir: &Path) -> io::Result<()> {
    let path = dir.join(RESERVE_FILE);
    if fs::metadata(&path).is_ok_and(|file| file.len() == RESERVE_BYTES) {
        return Ok(());
    }

    // The blocks are allocated without being written, so no fsync waits for them.
    files::allocate(&files::create_private(&path)?, RESERVE_BYTES).inspect_err(|_| delete_reserve(dir))
}

/// Monitors the disk of `dir` until dropped. Publishes the state through `sender`, and to the leader through
/// this node's member row.
pub(crate) async fn monitor(dir: PathBuf, proposer: Proposer, sender: watch::Sender<DiskSpace>) {
    let mut poll = tokio::time::interval(POLL_INTERVAL);
    poll.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);

    loop {
        poll.tick().await;

        let path = dir.clone();
        let before = *sender.borrow();
        let (space, usage) = match run_blocking(move || check_and_update_reserve(&path, before)).await {
            Ok(checked) => checked,
            Err(error) => {
                tracing::warn!(%error, "cannot measure the free disk space, so a full disk may go unnoticed");
                continue;
            }
        };

        if space != before {
            log_transition(&dir, space, usage);
            sender.send_replace(space);
        }

        let problem = match space {
            DiskSpace::Enough => String::new(),
            DiskSpace::Short => "the disk is nearly full".to_owned(),
        };
        report_problem(&proposer, problem).await;
    }
}

/// Deletes old readings when nothing else can free space. Runs until dropped.
pub(crate) async fn run_last_resort(
    dir: PathBuf,
    proposer: Proposer,
    space: watch::Receiver<DiskSpace>,
    status: watch::Receiver<RaftStatus>,
) {
    let mut poll = tokio::time::interval(POLL_INTERVAL);
    poll.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut timer = RemedyTimer::default();
    // The count of deleted readings at this node's last compaction. It is unknown after a start, which costs one more
    // compaction.
    let mut compacted_through = 0;

    loop {
        poll.tick().await;
        if *space.borrow() == DiskSpace::Enough {
            timer = RemedyTimer::default();
            continue;
        }

        let is_leader = matches!(*status.borrow(), RaftStatus { role: RaftRole::Leader, quorum: true, .. });
        let path = dir.clone();
        let store = proposer.store.clone();
        let me = proposer.me;
        // If the free space is unknown, `monitor` logs that.
        let Ok(shortage) = run_blocking(move || DiskShortage::measure(&path, &store, me, is_leader)).await
        else {
            continue;
        };

        // Deleted readings take disk space until they are compacted away.
        if shortage.given_up != compacted_through && shortage.free_bytes >= shortage.compaction_bytes {
            let store = proposer.store.clone();
            if let Err(error) = run_blocking(move || Ok(store.compact(Table::Readings)?)).await {
                tracing::warn!(%error, "compaction failed, so deleted readings still take disk space");
            }
            timer = RemedyTimer::default();
            compacted_through = shortage.given_up;
            continue;
        }

        let needed_mb = shortage.resume_bytes >> 20;
        let count = shortage.readings_to_delete();
        match timer.due(shortage.remedy(), clock::monotonic()) {
            None => {}
            Some(ShortageRemedy::AskOperator) => tracing::error!(
                "no node has disk space to collect, and deleting old readings would not free enough: \
                 make room by hand, until {needed_mb} MB are free on the disk of {}",
                dir.display()
            ),
            Some(ShortageRemedy::DeleteOldReadings) => {
                tracing::warn!(
                    "no node has disk space to collect: deleting {count} old readings, so that \
                     {needed_mb} MB are free here"
                );
                if let Err(error) = delete_old_readings(&proposer, &space, shortage.given_up + count).await {
                    tracing::warn!(%error, "not all old readings could be deleted: free disk space by hand");
                }
                timer = RemedyTimer::default();
            }
        }
    }
}

/// Deletes readings on all nodes until the total ever deleted reaches `through`, none is left to delete, or
/// there is enough space.
async fn delete_old_readings(
    proposer: &Proposer,
    space: &watch::Receiver<DiskSpace>,
    through: u64,
) -> Result<(), ProposeError> {
    let given_up = || {
        let meta = proposer.store.view().ok().and_then(|view| rows::meta(&view).ok());
        meta.map_or(u64::MAX, |meta| meta.given_up)
    };

    while *space.borrow() == DiskSpace::Short && given_up() < through {
        let done = propose_as_leader(proposer, command::Kind::MakeRoom(MakeRoom {}), COMMIT_TIMEOUT).await?;
        if done.result != Some(outcome::Result::Done(true)) {
            break;
        }
    }
    Ok(())
}

/// Determines the state, and creates or deletes the reserve accordingly.
fn check_and_update_reserve(dir: &Path, before: DiskSpace) -> io::Result<(DiskSpace, DiskUsage)> {
    let usage = DiskUsage::of(dir)?;
    let space = usage.next_state(before);

    match space {
        DiskSpace::Short => delete_reserve(dir),
        // The reserve is created only if it would not itself make the space short.
        DiskSpace::Enough if usage.free >= resume_threshold(usage.size) + RESERVE_BYTES => {
            if let Err(error) = create_reserve(dir) {
                // The state does not depend on the reserve. The next poll tries again.
                tracing::debug!(%error, dir = %dir.display(), "cannot create the file that reserves disk space");
            }
        }
        DiskSpace::Enough => {}
    }

    Ok((space, usage))
}

fn log_transition(dir: &Path, space: DiskSpace, usage: DiskUsage) {
    let dir = dir.display();
    let free = usage.free >> 20;
    let needed = resume_threshold(usage.size) >> 20;

    match space {
        DiskSpace::Short => tracing::error!(
            "{free} MB are left on the disk of {dir}: this node collects nothing and leads only where no other can, \
             until {needed} MB are free; make room there"
        ),
        DiskSpace::Enough => {
            tracing::info!("{free} MB are free on the disk of {dir} again: this node takes part as before")
        }
    }
}

/// Commits `problem` to this node's member row if the row differs. An empty string clears it.
async fn report_problem(proposer: &Proposer, problem: String) {
    let row = proposer
        .store
        .view()
        .ok()
        .and_then(|view| rows::member(&view, quire_proto::id::NodeId(proposer.me)).ok());
    let Some(row) = row.flatten().filter(|row| row.trouble != problem) else { return };

    let update = UpdateMember { id: row.id, trouble: Some(problem), ..UpdateMember::default() };
    if let Err(error) = propose(proposer, command::Kind::UpdateMember(update), COMMIT_TIMEOUT).await {
        tracing::debug!(%error, "this node's disk state is not committed yet; retrying");
    }
}

#[cfg(test)]
mod tests {
    use rocksdb::WriteBatch;

    use super::super::db::{STATE, state_key};
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn low_disk_space_state_is_entered_and_left_with_hysteresis() {
        let usage = |free| DiskUsage { free, size: 20_000 * MIB };
        assert_eq!(usage(0).low_threshold(), 512 * MIB);
        assert_eq!(usage(511 * MIB).next_state(DiskSpace::Enough), DiskSpace::Short);
        assert_eq!(usage(600 * MIB).next_state(DiskSpace::Short), DiskSpace::Short);
        assert_eq!(usage(600 * MIB).next_state(DiskSpace::Enough), DiskSpace::Enough);
        assert_eq!(usage(1024 * MIB).next_state(DiskSpace::Short), DiskSpace::Enough);
        assert_eq!(DiskUsage { free: 0, size: 100 * MIB }.low_threshold(), 48 * MIB, "a small disk");
    }

    #[test]
    fn low_disk_space_deletes_old_readings_only_if_no_other_node_collects_and_it_helps() {
        let base = DiskShortage {
            is_leader: true,
            others_can_collect: false,
            free_bytes: 600 * MIB,
            resume_bytes: 1_024 * MIB,
            compaction_bytes: 448 * MIB,
            droppable_readings: 1_000_000,
            bytes_per_reading: 500,
            given_up: 0,
        };
        assert_eq!(base.readings_to_delete(), 889_193);

        let cases = [
            ("nothing else helps", base, Some(ShortageRemedy::DeleteOldReadings)),
            ("another node decides", DiskShortage { is_leader: false, ..base }, None),
            ("another node could collect", DiskShortage { others_can_collect: true, ..base }, None),
            ("there is room again", DiskShortage { free_bytes: base.resume_bytes, ..base }, None),
            (
                "too few can go",
                DiskShortage { droppable_readings: 889_192, ..base },
                Some(ShortageRemedy::AskOperator),
            ),
            (
                "none can go",
                DiskShortage { droppable_readings: 0, ..base },
                Some(ShortageRemedy::AskOperator),
            ),
            (
                "they take nothing",
                DiskShortage { bytes_per_reading: 0, ..base },
                Some(ShortageRemedy::AskOperator),
            ),
            (
                "no room to compact",
                DiskShortage { compaction_bytes: 601 * MIB, ..base },
                Some(ShortageRemedy::AskOperator),
            ),
        ];
        for (what, shortage, remedy) in cases {
            assert_eq!(shortage.remedy(), remedy, "{what}");
        }
    }

    #[test]
    fn low_disk_space_remedy_is_due_once_after_ten_unchanged_minutes() {
        let mut timer = RemedyTimer::default();
        let start = clock::monotonic();
        let delete = Some(ShortageRemedy::DeleteOldReadings);
        let ask = Some(ShortageRemedy::AskOperator);
        let polls = [
            (0, delete, None),
            (9, delete, None),
            // For a moment, another node could collect.
            (10, None, None),
            (11, delete, None),
            (20, delete, None),
            (21, delete, delete),
            (40, delete, None),
            (41, ask, None),
            (51, ask, ask),
            (90, ask, None),
        ];

        for (minute, found, due) in polls {
            assert_eq!(timer.due(found, start + Duration::from_secs(60 * minute)), due, "minute {minute}");
        }
    }

    #[test]
    fn compaction_frees_the_space_of_deleted_rows() {
        let dir = tempfile::tempdir().unwrap();
        let store = NodeDb::open(dir.path()).unwrap();
        let family = store.family(STATE[0]).unwrap();
        let size_after = |change: &dyn Fn(&mut WriteBatch, Vec<u8>)| {
            let mut batch = WriteBatch::default();
            (0..10_000_u64).for_each(|n| change(&mut batch, state_key(Table::Readings, &n.to_be_bytes())));
            store.write(batch).unwrap();
            store.compact(Table::Readings).unwrap();
            store.table_sizes().unwrap()
        };

        let full = size_after(&|batch, key| batch.put_cf(family, &key, &key));
        let left = size_after(&|batch, key| batch.delete_cf(family, key));

        assert!(
            full.total_bytes > 10_000 && left.total_bytes < full.total_bytes / 10,
            "{full:?} became {left:?}"
        );
        assert_eq!(full.total_bytes, full.reading_bytes, "all of them are readings");
    }

    #[test]
    fn disk_space_reserve_file_is_created_repaired_and_deleted() {
        let dir = tempfile::tempdir().unwrap();
        create_reserve(dir.path()).unwrap();
        assert_eq!(fs::metadata(dir.path().join(RESERVE_FILE)).unwrap().len(), RESERVE_BYTES);

        fs::write(dir.path().join(RESERVE_FILE), b"cut short").unwrap();
        create_reserve(dir.path()).unwrap();
        assert_eq!(fs::metadata(dir.path().join(RESERVE_FILE)).unwrap().len(), RESERVE_BYTES);

        delete_reserve(dir.path());
        delete_reserve(dir.path());
        assert!(!dir.path().join(RESERVE_FILE).exists());
    }
}
