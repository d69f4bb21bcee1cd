//! The node's persistent state: the data directory and its RocksDB database.
//!
//! - `data_dir`: `node.json`, the key files and the lock. `inspect` reads the directory of a stopped node.
//! - `db`: the database and its views. `merge_operator` stores small changes to rows as patches.
//! - `spool`: observations that are not committed yet. `late_clock` corrects their times.
//! - `inherited`: the readings that waited in a data directory that was set aside.
//! - `change_feed`: the keys that applied entries changed.
//! - `backup`: backup files and their restore.
//! - `disk_space`: what a node does when its disk fills up.
//! - `tombstones`: compacts the tables that have lost many rows.
//! - `releases`: the files that an update downloads.
//!
//! Invariant: log, spool, tables and the node's own metadata are column families of one database with one
//! write-ahead log, so a crash loses the end of all of them together.

pub(super) mod backup;
pub(super) mod change_feed;
pub(super) mod data_dir;
pub(super) mod db;
pub(super) mod disk_space;
pub(super) mod inherited;
pub(super) mod inspect;
mod late_clock;
pub(super) mod merge_operator;
pub mod newer_format;
pub(super) mod problem_file;
pub(super) mod releases;
pub(super) mod spool;
pub(super) mod tombstones;
