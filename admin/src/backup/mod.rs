//! Backups: one file with the database, the keys and the server's settings.
//!
//! `file` is the format, and `schema` lists the tables. `snapshot` writes a backup; `restore` reads one, and `loader` inserts its
//! rows. `schedule` makes the daily backups, `turn` chooses the server for them, and `upgrade` the one before a migration.
//!
//! Invariant: a backup holds the rows of one transaction, in a form that both databases load. It names its schema version, so a
//! later release restores it by migrating to that version, loading the rows, and migrating on.
//!
//! Invariant: a file gets its final name only when it is complete, and nothing is restored from a damaged file.

mod file;
mod loader;
mod restore;
pub mod schedule;
mod schema;
mod snapshot;
mod turn;
mod upgrade;

pub use self::file::BackupPassphrase;
pub use self::restore::{RESTORED_SETTINGS_FILE, restore};
pub use self::schedule::BackupSchedule;
pub use self::snapshot::back_up;
pub use self::upgrade::back_up_before_migration;
