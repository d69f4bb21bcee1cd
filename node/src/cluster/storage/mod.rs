//! Modules.

pub(super) mod backup;
pub(super) mod change_feed;
pub(super) mod data_dir;
pub(super) mod db;
pub(super) mod disk_space;
pub(super) mod inspect;
pub(super) mod merge_operator;
pub(super) mod spool;
