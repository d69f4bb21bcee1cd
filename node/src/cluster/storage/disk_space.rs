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
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use std::{fs, io};

use quire_coordinator::metering::history;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::Table;
use quire_platform::files;
use quire_proto::store::{MakeRoom, Member, UpdateMember, command, outcome};
use tokio::sync::watch;

use super::db::NodeDb;
use crate::clock;
use crate::cluster::OpenError;
use crate::cluster::raft::propose::{ProposeError, Proposer};
use crate::cluster::raft::run_blocking;
use crate::cluster::raft::status::{RaftRole, RaftStatus};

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
/// Timeout for one commit. The next poll retries it.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);
/// What a compaction of large tables writes before it deletes anything: RocksDB's bound is 25 files.
const MAX_COMPACTION_BYTES: u64 = 400 << 20;
/// How long a shortage must last before old readings are deleted. Brief shortages pass, and nodes come back.
const LAST_RESORT_DELAY: Duration = Duration::from_secs(600);
/// Interval between log messages about a snapshot refused for lack of space. The leader retries every second.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(600);

/// Whether the node has enough disk space to work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DiskSpace {
    /// Enough to work.
    #[default]
    Enough,
    /// Too little: nothing new is begun here.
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
pub(crate) fn resume_threshold(size: u64) -> u64 {
    2 * DiskUsage { free: 0, size }.low_threshold()
}

/// Keeps snapshots from filling the disk: a node that is behind can still vote, but one with a full disk
/// stops. Clones share it.
#[derive(Clone)]
pub(crate) struct SnapshotSpaceCheck {
    dir: PathBuf,
    reminded: Arc<Mutex<Option<Instant>>>,
}

impl SnapshotSpaceCheck {
    pub(crate) fn of(dir: &Path) -> SnapshotSpaceCheck {
        SnapshotSpaceCheck { dir: dir.to_owned(), reminded: Arc::default() }
    }

    /// Checks that `bytes` more of a snapshot fit. Blocks on the disk.
    ///
    /// # Errors
    /// When less than the size of the reserve would remain. The limit is not [`DiskUsage::low_threshold`],
    /// because the others may need the vote of a node that is low on space.
    pub(crate) fn check(&self, bytes: u64) -> io::Result<()> {
        let needed = bytes.saturating_add(RESERVE_BYTES);
        // If the free space is unknown, `monitor` logs that.
        let Some(room) = DiskUsage::of(&self.dir).ok().filter(|room| room.free < needed) else {
            return Ok(());
        };
        let why = format!(
            "no room for a snapshot: {} MB are free on the disk of {}, and this node stays behind the others until {} MB are; \
             make room there",
            room.free >> 20,
            self.dir.display(),
            needed.div_ceil(1 << 20)
        );
        let (mut reminded, now) =
            (self.reminded.lock().unwrap_or_else(PoisonError::into_inner), clock::monotonic());
        if reminded.is_none_or(|at| now.saturating_duration_since(at) >= REFUSAL_LOG_INTERVAL) {
            *reminded = Some(now);
            tracing::error!("{why}");
        }
        Err(io::Error::new(io::ErrorKind::StorageFull, why))
    }
}

/// The facts from which a node that is low on space chooses a remedy.
#[derive(Clone, Copy, Debug)]
struct DiskShortage {
    /// It decides for all.
    leads: bool,
    /// Another member could collect: it lives, has room and is no witness.
    others: bool,
    /// Octets.
    free: u64,
    /// With so many octets it works again.
    enough: u64,
    /// With fewer octets a compaction might fill the disk.
    compaction: u64,
    /// Readings that can go.
    old: u64,
    /// Octets that each of them takes here.
    each: u64,
    /// Readings that went so far.
    given_up: u64,
}

/// The options when no node can collect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ShortageRemedy {
    /// Old readings go.
    History,
    /// They would not help.
    ByHand,
}

impl DiskShortage {
    fn of(dir: &Path, store: &NodeDb, me: u64, leads: bool) -> io::Result<DiskShortage> {
        let (room, (tables, readings), view) = (DiskUsage::of(dir)?, store.table_sizes()?, store.view()?);
        let meta = rows::meta(&view).map_err(io::Error::other)?;
        let members = rows::members(&view).map_err(io::Error::other)?;
        let could_collect = |other: &Member| {
            let lives = other.id != me && rows::node_liveness(&meta, other.id).is_some();
            lives && !other.witness && other.trouble.is_empty()
        };
        Ok(DiskShortage {
            leads,
            others: members.iter().any(could_collect),
            free: room.free,
            enough: resume_threshold(room.size),
            compaction: tables.min(MAX_COMPACTION_BYTES) + MIN_LOW_THRESHOLD_BYTES,
            old: history::droppable_count(&meta),
            each: readings / (meta.detailed_readings + meta.daily_readings).max(1),
            given_up: meta.given_up,
        })
    }

    /// How many readings would have to be deleted.
    fn readings_to_delete(&self) -> u64 {
        self.enough.saturating_sub(self.free).div_ceil(self.each.max(1))
    }

    /// `None` where another node can collect or decides, or there is room again.
    fn remedy(&self) -> Option<ShortageRemedy> {
        if !self.leads || self.others || self.free >= self.enough {
            return None;
        }
        let helps = self.readings_to_delete() <= self.old && self.free >= self.compaction;
        Some(if helps { ShortageRemedy::History } else { ShortageRemedy::ByHand })
    }
}

/// The remedy that every poll has found, and since when, until it is carried out.
#[derive(Debug, Default)]
struct RemedyTimer {
    remedy: Option<ShortageRemedy>,
    since: Option<Instant>,
}

impl RemedyTimer {
    /// The remedy, once, when there was no other for long.
    fn due(&mut self, remedy: Option<ShortageRemedy>, now: Instant) -> Option<ShortageRemedy> {
        if remedy != self.remedy {
            *self = RemedyTimer { remedy, since: Some(now) };
        }
        self.since.take_if(|since| now.saturating_duration_since(*since) >= LAST_RESORT_DELAY).and(remedy)
    }
}

/// Refuses a data directory on whose disk no start can work, not even with the room of the reserve.
pub(crate) fn check_start(dir: &Path) -> Result<(), OpenError> {
    // Where it is not known, the start shows it.
    let Ok(disk) = files::disk_stats(dir) else { return Ok(()) };
    let reserve = fs::metadata(dir.join(RESERVE_FILE)).map_or(0, |kept| kept.len());
    if disk.writable + reserve >= MIN_START_BYTES {
        return Ok(());
    }
    Err(OpenError::Full(dir.to_owned(), disk.free >> 20, resume_threshold(disk.size) >> 20))
}

/// Deletes the reserve, so that a node can start on a disk that was full.
///
/// # Errors
/// When that would free too little space.
pub(crate) fn release_reserve_for_start(dir: &Path) -> Result<(), OpenError> {
    check_start(dir)?;
    delete_reserve(dir);
    Ok(())
}

fn delete_reserve(dir: &Path) {
    // Where there is none, there is nothing to let go of.
    let _ = fs::remove_file(dir.join(RESERVE_FILE));
}

/// Creates the reserve file unless it exists.
fn create_reserve(dir: &Path) -> io::Result<()> {
    let path = dir.join(RESERVE_FILE);
    if fs::metadata(&path).is_ok_and(|known| known.len() == RESERVE_BYTES) {
        return Ok(());
    }
    // Blocks without a write: no fsync waits for them.
    files::allocate(&files::create_private(&path)?, RESERVE_BYTES).inspect_err(|_| delete_reserve(dir))
}

/// Monitors the disk of `dir` until dropped. Publishes the state through `tell`, and to the leader through
/// this node's member row.
pub(crate) async fn monitor(dir: PathBuf, proposer: Proposer, tell: watch::Sender<DiskSpace>) {
    let mut look = tokio::time::interval(POLL_INTERVAL);
    look.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        look.tick().await;
        let (path, before) = (dir.clone(), *tell.borrow());
        let looked = run_blocking(move || check_and_update_reserve(&path, before)).await;
        let (space, room) = match looked {
            Ok(looked) => looked,
            Err(error) => {
                tracing::warn!(%error, "the room on the disk is not known");
                continue;
            }
        };
        let trouble = match space {
            DiskSpace::Enough => String::new(),
            DiskSpace::Short => "the disk is nearly full".to_owned(),
        };
        if space != before {
            log_transition(&dir, space, room);
            tell.send_replace(space);
        }
        report_trouble(&proposer, trouble).await;
    }
}

/// Deletes old readings when nothing else can free space. Runs until dropped.
pub(crate) async fn run_last_resort(
    dir: PathBuf,
    proposer: Proposer,
    space: watch::Receiver<DiskSpace>,
    standing: watch::Receiver<RaftStatus>,
) {
    let mut look = tokio::time::interval(POLL_INTERVAL);
    look.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    // How many readings had gone when this disk was last rid of them; not known after a start, so that is done once more.
    let (mut resort, mut gone) = (RemedyTimer::default(), 0);
    loop {
        look.tick().await;
        if *space.borrow() == DiskSpace::Enough {
            resort = RemedyTimer::default();
            continue;
        }
        let leads = matches!(*standing.borrow(), RaftStatus { role: RaftRole::Leader, quorum: true, .. });
        let (path, store, me) = (dir.clone(), proposer.store.clone(), proposer.me);
        // If the free space is unknown, `monitor` logs that.
        let Ok(short) = run_blocking(move || DiskShortage::of(&path, &store, me, leads)).await else {
            continue;
        };
        if short.given_up != gone && short.free >= short.compaction {
            let store = proposer.store.clone();
            if let Err(error) = run_blocking(move || Ok(store.compact(Table::Readings)?)).await {
                tracing::warn!(%error, "what the history gave up is still on the disk");
            }
            (resort, gone) = (RemedyTimer::default(), short.given_up);
            continue;
        }
        let (needed, wanted) = (short.enough >> 20, short.readings_to_delete());
        match resort.due(short.remedy(), clock::monotonic()) {
            None => {}
            Some(ShortageRemedy::ByHand) => tracing::error!(
                "no node has room to collect, and old readings cannot make enough: make room by hand, until {needed} MB \
                 are free on the disk of {}",
                dir.display()
            ),
            Some(ShortageRemedy::History) => {
                tracing::warn!(
                    "no node has room to collect: {wanted} old readings go, so that {needed} MB are free here"
                );
                if let Err(error) = delete_old_readings(&proposer, &space, short.given_up + wanted).await {
                    tracing::warn!(%error, "not all of them went");
                }
                resort = RemedyTimer::default();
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
        let done = proposer.propose_as_leader(command::Kind::MakeRoom(MakeRoom {}), COMMIT_TIMEOUT).await?;
        if done.result != Some(outcome::Result::Done(true)) {
            break;
        }
    }
    Ok(())
}

/// Determines the state, and creates or deletes the reserve accordingly.
fn check_and_update_reserve(dir: &Path, before: DiskSpace) -> io::Result<(DiskSpace, DiskUsage)> {
    let room = DiskUsage::of(dir)?;
    let space = room.next_state(before);
    match space {
        DiskSpace::Short => delete_reserve(dir),
        // Not so much that the reserve itself would make it short.
        DiskSpace::Enough if room.free >= resume_threshold(room.size) + RESERVE_BYTES => {
            if let Err(error) = create_reserve(dir) {
                // The room is what counts; the next look tries again.
                tracing::debug!(%error, dir = %dir.display(), "no reserve on the disk");
            }
        }
        DiskSpace::Enough => {}
    }
    Ok((space, room))
}

fn log_transition(dir: &Path, space: DiskSpace, room: DiskUsage) {
    let (dir, free, needed) = (dir.display(), room.free >> 20, resume_threshold(room.size) >> 20);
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

/// Commits `trouble` to this node's member row if the row differs.
async fn report_trouble(proposer: &Proposer, trouble: String) {
    let row = proposer
        .store
        .view()
        .ok()
        .and_then(|view| rows::member(&view, quire_proto::id::NodeId(proposer.me)).ok());
    let Some(row) = row.flatten().filter(|row| row.trouble != trouble) else { return };
    let update = UpdateMember { id: row.id, trouble: Some(trouble), ..UpdateMember::default() };
    if let Err(error) = proposer.propose(command::Kind::UpdateMember(update), COMMIT_TIMEOUT).await {
        tracing::debug!(%error, "the cluster does not know of this node's room yet; said again");
    }
}

#[cfg(test)]
mod tests {
    use rocksdb::WriteBatch;

    use super::super::db::{STATE, state_key};
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn room_runs_out_and_comes_back_with_a_distance_between() {
        let room = |free| DiskUsage { free, size: 20_000 * MIB };
        assert_eq!(room(0).low_threshold(), 512 * MIB);
        assert_eq!(room(511 * MIB).next_state(DiskSpace::Enough), DiskSpace::Short);
        assert_eq!(room(600 * MIB).next_state(DiskSpace::Short), DiskSpace::Short);
        assert_eq!(room(600 * MIB).next_state(DiskSpace::Enough), DiskSpace::Enough);
        assert_eq!(room(1024 * MIB).next_state(DiskSpace::Short), DiskSpace::Enough);
        assert_eq!(DiskUsage { free: 0, size: 100 * MIB }.low_threshold(), 48 * MIB, "a small disk");
    }

    #[test]
    fn old_readings_go_only_where_nobody_else_collects_and_where_it_helps() {
        let last = DiskShortage {
            leads: true,
            others: false,
            free: 600 * MIB,
            enough: 1_024 * MIB,
            compaction: 448 * MIB,
            old: 1_000_000,
            each: 500,
            given_up: 0,
        };
        assert_eq!(last.readings_to_delete(), 889_193);
        let cases = [
            ("nothing else helps", last, Some(ShortageRemedy::History)),
            ("another node decides", DiskShortage { leads: false, ..last }, None),
            ("another node could collect", DiskShortage { others: true, ..last }, None),
            ("there is room again", DiskShortage { free: last.enough, ..last }, None),
            ("too few can go", DiskShortage { old: 889_192, ..last }, Some(ShortageRemedy::ByHand)),
            ("none can go", DiskShortage { old: 0, ..last }, Some(ShortageRemedy::ByHand)),
            ("they take nothing", DiskShortage { each: 0, ..last }, Some(ShortageRemedy::ByHand)),
            (
                "no room to compact",
                DiskShortage { compaction: 601 * MIB, ..last },
                Some(ShortageRemedy::ByHand),
            ),
        ];
        for (what, shortage, remedy) in cases {
            assert_eq!(shortage.remedy(), remedy, "{what}");
        }
    }

    #[test]
    fn a_last_resort_waits_until_nothing_else_helped_for_ten_minutes() {
        let (mut resort, start) = (RemedyTimer::default(), clock::monotonic());
        let (history, by_hand) = (Some(ShortageRemedy::History), Some(ShortageRemedy::ByHand));
        let looks = [
            (0, history, None),
            (9, history, None),
            // For a moment another could collect.
            (10, None, None),
            (11, history, None),
            (20, history, None),
            (21, history, history),
            (40, history, None),
            (41, by_hand, None),
            (51, by_hand, by_hand),
            (90, by_hand, None),
        ];
        for (minute, found, due) in looks {
            assert_eq!(resort.due(found, start + Duration::from_secs(60 * minute)), due, "minute {minute}");
        }
    }

    #[test]
    fn removed_rows_leave_the_disk_with_a_compaction() {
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
        assert!(full.0 > 10_000 && left.0 < full.0 / 10, "{full:?} octets became {left:?}");
        assert_eq!(full.0, full.1, "all of them are readings");
    }

    #[test]
    fn the_reserve_is_there_and_goes() {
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
