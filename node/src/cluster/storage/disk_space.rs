//! Room on the disk: a node that runs out of it gives its work and its lead to others before it must, collects nothing
//! until there is room again, and then takes part as before, by itself. Where no node is left that could collect, the
//! cluster's history makes room, as a last resort.
//!
//! A reserve stands in the data directory while there is room. It goes when room runs out, so that whatever else fills
//! the disk, the node can still write what it takes to step back and to start again.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use nix::sys::statvfs::{Statvfs, statvfs};
use nix::unistd::Uid;
use quire_coordinator::metering::history;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::Table;
use quire_proto::store::{MakeRoom, Member, UpdateMember, command, outcome};
use tokio::sync::watch;

use super::db::Store;
use crate::clock;
use crate::cluster::OpenError;
use crate::cluster::raft::away;
use crate::cluster::raft::propose::{ProposeError, Proposer};
use crate::cluster::raft::status::{Role, Standing};

/// The reserve's name in the data directory.
const RESERVE: &str = "reserve";
/// The reserve: a full memtable and its file on their way, twice.
const RESERVE_OCTETS: u64 = 32 << 20;
/// Less than any start writes: one was measured to work with 88 KB, and with 80 RocksDB ended the process without a word that
/// helps. Where its log is too long for the room, RocksDB says so itself. That cannot be told before: it writes out only what
/// is in no file yet, and then deletes old logs, so a start can even make room.
const START_OCTETS: u64 = 64 << 10;
/// A twentieth of the disk, but no less and no more than these, is where room counts as running out: the largest
/// compaction of a fleet of 10,000 rewrites some 200 MB.
const LOW_AT_LEAST: u64 = 48 << 20;
const LOW_AT_MOST: u64 = 512 << 20;
/// A disk fills by 100 MB a second at the most on a small VM; what counts is that the lead is given away in time.
const LOOK: Duration = Duration::from_secs(2);
/// How long a commit may take; the next look repeats it.
const PATIENCE: Duration = Duration::from_secs(5);
/// What a compaction of large tables writes before it deletes anything: RocksDB's bound is 25 files.
const COMPACTION: u64 = 400 << 20;
/// For how long nothing else must have helped before old readings go: dips of the room pass, and nodes come back.
const LASTING: Duration = Duration::from_secs(600);
/// How often the log says that a snapshot finds no room. The leader asks every second.
const REMIND: Duration = Duration::from_secs(600);

/// How much room there is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Space {
    /// Enough to work.
    #[default]
    Enough,
    /// Too little: nothing new is begun here.
    Short,
}

/// What a file system holds, octets.
#[derive(Clone, Copy, Debug)]
struct Room {
    free: u64,
    size: u64,
}

impl From<Statvfs> for Room {
    fn from(disk: Statvfs) -> Room {
        let block = disk.fragment_size();
        Room { free: disk.blocks_available() * block, size: disk.blocks() * block }
    }
}

impl Room {
    fn of(path: &Path) -> io::Result<Room> {
        Ok(statvfs(path)?.into())
    }

    /// Below this room is short; at twice as much there is enough again.
    fn low(self) -> u64 {
        (self.size / 20).clamp(LOW_AT_LEAST, LOW_AT_MOST)
    }

    /// What follows from `before`; between the two bounds it stays.
    fn judge(self, before: Space) -> Space {
        match before {
            Space::Enough if self.free < self.low() => Space::Short,
            Space::Short if self.free >= enough_room(self.size) => Space::Enough,
            same => same,
        }
    }
}

/// With how many free octets a node that stepped back works again, on a disk of `size`.
pub(crate) fn enough_room(size: u64) -> u64 {
    2 * Room { free: 0, size }.low()
}

/// Keeps snapshots from filling the disk: a node that is behind can still vote, and one on a full disk ends. Clones share it.
#[derive(Clone)]
pub(crate) struct Headroom {
    dir: PathBuf,
    reminded: Arc<Mutex<Option<Instant>>>,
}

impl Headroom {
    pub(crate) fn of(dir: &Path) -> Headroom {
        Headroom { dir: dir.to_owned(), reminded: Arc::default() }
    }

    /// Blocks on the disk.
    ///
    /// # Errors
    /// When so many more `octets` of a snapshot would leave less than the reserve is. Not less than [`Room::low`]: the
    /// others may need the vote of a node that is short of room.
    pub(crate) fn admit(&self, octets: u64) -> io::Result<()> {
        let needed = octets.saturating_add(RESERVE_OCTETS);
        // Where it is not known, `keep` says so.
        let Some(room) = Room::of(&self.dir).ok().filter(|room| room.free < needed) else { return Ok(()) };
        let why = format!(
            "no room for a snapshot: {} MB are free on the disk of {}, and this node stays behind the others until {} MB are; \
             make room there",
            room.free >> 20,
            self.dir.display(),
            needed.div_ceil(1 << 20)
        );
        let (mut reminded, now) =
            (self.reminded.lock().unwrap_or_else(PoisonError::into_inner), clock::steady());
        if reminded.is_none_or(|at| now.saturating_duration_since(at) >= REMIND) {
            *reminded = Some(now);
            tracing::error!("{why}");
        }
        Err(io::Error::new(io::ErrorKind::StorageFull, why))
    }
}

/// What a node that stepped back for lack of room knows of its way back.
#[derive(Clone, Copy, Debug)]
struct Shortage {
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

/// What is left where no node can collect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Remedy {
    /// Old readings go.
    History,
    /// They would not help.
    ByHand,
}

impl Shortage {
    fn of(dir: &Path, store: &Store, me: u64, leads: bool) -> io::Result<Shortage> {
        let (room, (tables, readings), view) = (Room::of(dir)?, store.sizes()?, store.view()?);
        let meta = rows::meta(&view).map_err(io::Error::other)?;
        let members = rows::members(&view).map_err(io::Error::other)?;
        let could_collect = |other: &Member| {
            let lives = other.id != me && rows::heard(&meta, other.id).is_some();
            lives && !other.witness && other.trouble.is_empty()
        };
        Ok(Shortage {
            leads,
            others: members.iter().any(could_collect),
            free: room.free,
            enough: enough_room(room.size),
            compaction: tables.min(COMPACTION) + LOW_AT_LEAST,
            old: history::expendable(&meta),
            each: readings / (meta.detailed_readings + meta.daily_readings).max(1),
            given_up: meta.given_up,
        })
    }

    /// How many readings would have to go.
    fn wanted(&self) -> u64 {
        self.enough.saturating_sub(self.free).div_ceil(self.each.max(1))
    }

    /// `None` where another node can collect or decides, or there is room again.
    fn remedy(&self) -> Option<Remedy> {
        if !self.leads || self.others || self.free >= self.enough {
            return None;
        }
        let helps = self.wanted() <= self.old && self.free >= self.compaction;
        Some(if helps { Remedy::History } else { Remedy::ByHand })
    }
}

/// What was found at every look, and since when, until it was acted upon.
#[derive(Debug, Default)]
struct Resort {
    remedy: Option<Remedy>,
    since: Option<Instant>,
}

impl Resort {
    /// The remedy, once, when there was no other for long.
    fn due(&mut self, remedy: Option<Remedy>, now: Instant) -> Option<Remedy> {
        if remedy != self.remedy {
            *self = Resort { remedy, since: Some(now) };
        }
        self.since.take_if(|since| now.saturating_duration_since(*since) >= LASTING).and(remedy)
    }
}

/// Refuses a data directory on whose disk no start can work, not even with the room of the reserve.
pub(crate) fn check_start(dir: &Path) -> Result<(), OpenError> {
    // Where it is not known, the start shows it.
    let Ok(disk) = statvfs(dir) else { return Ok(()) };
    // Root may write where the disk is full for all others.
    let blocks = if Uid::effective().is_root() { disk.blocks_free() } else { disk.blocks_available() };
    let reserve = fs::metadata(dir.join(RESERVE)).map_or(0, |kept| kept.len());
    if blocks * disk.fragment_size() + reserve >= START_OCTETS {
        return Ok(());
    }
    let room = Room::from(disk);
    Err(OpenError::Full(dir.to_owned(), room.free >> 20, enough_room(room.size) >> 20))
}

/// Lets go of the reserve, so that a node can start on a disk that was full.
///
/// # Errors
/// When that makes too little room.
pub(crate) fn make_way(dir: &Path) -> Result<(), OpenError> {
    check_start(dir)?;
    give_up_reserve(dir);
    Ok(())
}

fn give_up_reserve(dir: &Path) {
    // Where there is none, there is nothing to let go of.
    let _ = fs::remove_file(dir.join(RESERVE));
}

/// Puts the reserve there.
fn keep_reserve(dir: &Path) -> io::Result<()> {
    let path = dir.join(RESERVE);
    if fs::metadata(&path).is_ok_and(|known| known.len() == RESERVE_OCTETS) {
        return Ok(());
    }
    let file = OpenOptions::new().create(true).write(true).truncate(true).mode(0o600).open(path)?;
    // Blocks without a write: nobody's fsync waits for them.
    let kept = nix::fcntl::posix_fallocate(&file, 0, RESERVE_OCTETS as i64);
    Ok(kept.inspect_err(|_| give_up_reserve(dir))?)
}

/// Looks after the room in `dir` until it is dropped: `tell` follows it, and the node's own row says so to the leader.
pub(crate) async fn keep(dir: PathBuf, proposer: Proposer, tell: watch::Sender<Space>) {
    let mut look = tokio::time::interval(LOOK);
    look.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        look.tick().await;
        let (path, before) = (dir.clone(), *tell.borrow());
        let looked = away(move || settle(&path, before)).await;
        let (space, room) = match looked {
            Ok(looked) => looked,
            Err(error) => {
                tracing::warn!(%error, "the room on the disk is not known");
                continue;
            }
        };
        let trouble = match space {
            Space::Enough => String::new(),
            Space::Short => "the disk is nearly full".to_owned(),
        };
        if space != before {
            announce(&dir, space, room);
            tell.send_replace(space);
        }
        say(&proposer, trouble).await;
    }
}

/// Has the history make room where nothing else can, until it is dropped.
pub(crate) async fn make_room(
    dir: PathBuf,
    proposer: Proposer,
    space: watch::Receiver<Space>,
    standing: watch::Receiver<Standing>,
) {
    let mut look = tokio::time::interval(LOOK);
    look.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    // How many readings had gone when this disk was last rid of them; not known after a start, so that is done once more.
    let (mut resort, mut gone) = (Resort::default(), 0);
    loop {
        look.tick().await;
        if *space.borrow() == Space::Enough {
            resort = Resort::default();
            continue;
        }
        let leads = matches!(*standing.borrow(), Standing { role: Role::Leader, quorum: true, .. });
        let (path, store, me) = (dir.clone(), proposer.store.clone(), proposer.me);
        // Where it is not known, `keep` says so.
        let Ok(short) = away(move || Shortage::of(&path, &store, me, leads)).await else { continue };
        if short.given_up != gone && short.free >= short.compaction {
            let store = proposer.store.clone();
            if let Err(error) = away(move || Ok(store.compact(Table::Readings)?)).await {
                tracing::warn!(%error, "what the history gave up is still on the disk");
            }
            (resort, gone) = (Resort::default(), short.given_up);
            continue;
        }
        let (needed, wanted) = (short.enough >> 20, short.wanted());
        match resort.due(short.remedy(), clock::steady()) {
            None => {}
            Some(Remedy::ByHand) => tracing::error!(
                "no node has room to collect, and old readings cannot make enough: make room by hand, until {needed} MB \
                 are free on the disk of {}",
                dir.display()
            ),
            Some(Remedy::History) => {
                tracing::warn!(
                    "no node has room to collect: {wanted} old readings go, so that {needed} MB are free here"
                );
                if let Err(error) = thin_out(&proposer, &space, short.given_up + wanted).await {
                    tracing::warn!(%error, "not all of them went");
                }
                resort = Resort::default();
            }
        }
    }
}

/// Has the history give up readings on all nodes, until so many ever went, no more can go, or there is room.
async fn thin_out(
    proposer: &Proposer,
    space: &watch::Receiver<Space>,
    through: u64,
) -> Result<(), ProposeError> {
    let given_up = || {
        let meta = proposer.store.view().ok().and_then(|view| rows::meta(&view).ok());
        meta.map_or(u64::MAX, |meta| meta.given_up)
    };
    while *space.borrow() == Space::Short && given_up() < through {
        let done = proposer.propose_here(command::Kind::MakeRoom(MakeRoom {}), PATIENCE).await?;
        if done.result != Some(outcome::Result::Done(true)) {
            break;
        }
    }
    Ok(())
}

/// Judges the room, and keeps the reserve or gives it up.
fn settle(dir: &Path, before: Space) -> io::Result<(Space, Room)> {
    let room = Room::of(dir)?;
    let space = room.judge(before);
    match space {
        Space::Short => give_up_reserve(dir),
        // Not so much that the reserve itself would make it short.
        Space::Enough if room.free >= enough_room(room.size) + RESERVE_OCTETS => {
            if let Err(error) = keep_reserve(dir) {
                // The room is what counts; the next look tries again.
                tracing::debug!(%error, dir = %dir.display(), "no reserve on the disk");
            }
        }
        Space::Enough => {}
    }
    Ok((space, room))
}

fn announce(dir: &Path, space: Space, room: Room) {
    let (dir, free, needed) = (dir.display(), room.free >> 20, enough_room(room.size) >> 20);
    match space {
        Space::Short => tracing::error!(
            "{free} MB are left on the disk of {dir}: this node collects nothing and leads only where no other can, \
             until {needed} MB are free; make room there"
        ),
        Space::Enough => {
            tracing::info!("{free} MB are free on the disk of {dir} again: this node takes part as before")
        }
    }
}

/// Tells the cluster, where it does not know yet.
async fn say(proposer: &Proposer, trouble: String) {
    let row = proposer
        .store
        .view()
        .ok()
        .and_then(|view| rows::member(&view, quire_proto::id::NodeId(proposer.me)).ok());
    let Some(row) = row.flatten().filter(|row| row.trouble != trouble) else { return };
    let update = UpdateMember { id: row.id, trouble: Some(trouble), ..UpdateMember::default() };
    if let Err(error) = proposer.propose(command::Kind::UpdateMember(update), PATIENCE).await {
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
        let room = |free| Room { free, size: 20_000 * MIB };
        assert_eq!(room(0).low(), 512 * MIB);
        assert_eq!(room(511 * MIB).judge(Space::Enough), Space::Short);
        assert_eq!(room(600 * MIB).judge(Space::Short), Space::Short);
        assert_eq!(room(600 * MIB).judge(Space::Enough), Space::Enough);
        assert_eq!(room(1024 * MIB).judge(Space::Short), Space::Enough);
        assert_eq!(Room { free: 0, size: 100 * MIB }.low(), 48 * MIB, "a small disk");
    }

    #[test]
    fn old_readings_go_only_where_nobody_else_collects_and_where_it_helps() {
        let last = Shortage {
            leads: true,
            others: false,
            free: 600 * MIB,
            enough: 1_024 * MIB,
            compaction: 448 * MIB,
            old: 1_000_000,
            each: 500,
            given_up: 0,
        };
        assert_eq!(last.wanted(), 889_193);
        let cases = [
            ("nothing else helps", last, Some(Remedy::History)),
            ("another node decides", Shortage { leads: false, ..last }, None),
            ("another node could collect", Shortage { others: true, ..last }, None),
            ("there is room again", Shortage { free: last.enough, ..last }, None),
            ("too few can go", Shortage { old: 889_192, ..last }, Some(Remedy::ByHand)),
            ("none can go", Shortage { old: 0, ..last }, Some(Remedy::ByHand)),
            ("they take nothing", Shortage { each: 0, ..last }, Some(Remedy::ByHand)),
            ("no room to compact", Shortage { compaction: 601 * MIB, ..last }, Some(Remedy::ByHand)),
        ];
        for (what, shortage, remedy) in cases {
            assert_eq!(shortage.remedy(), remedy, "{what}");
        }
    }

    #[test]
    fn a_last_resort_waits_until_nothing_else_helped_for_ten_minutes() {
        let (mut resort, start) = (Resort::default(), clock::steady());
        let (history, by_hand) = (Some(Remedy::History), Some(Remedy::ByHand));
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
        let store = Store::open(dir.path()).unwrap();
        let family = store.family(STATE[0]).unwrap();
        let size_after = |change: &dyn Fn(&mut WriteBatch, Vec<u8>)| {
            let mut batch = WriteBatch::default();
            (0..10_000_u64).for_each(|n| change(&mut batch, state_key(Table::Readings, &n.to_be_bytes())));
            store.write(batch).unwrap();
            store.compact(Table::Readings).unwrap();
            store.sizes().unwrap()
        };
        let full = size_after(&|batch, key| batch.put_cf(family, &key, &key));
        let left = size_after(&|batch, key| batch.delete_cf(family, key));
        assert!(full.0 > 10_000 && left.0 < full.0 / 10, "{full:?} octets became {left:?}");
        assert_eq!(full.0, full.1, "all of them are readings");
    }

    #[test]
    fn the_reserve_is_there_and_goes() {
        let dir = tempfile::tempdir().unwrap();
        keep_reserve(dir.path()).unwrap();
        assert_eq!(fs::metadata(dir.path().join(RESERVE)).unwrap().len(), RESERVE_OCTETS);
        fs::write(dir.path().join(RESERVE), b"cut short").unwrap();
        keep_reserve(dir.path()).unwrap();
        assert_eq!(fs::metadata(dir.path().join(RESERVE)).unwrap().len(), RESERVE_OCTETS);
        give_up_reserve(dir.path());
        give_up_reserve(dir.path());
        assert!(!dir.path().join(RESERVE).exists());
    }
}
