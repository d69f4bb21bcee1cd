//! Failures of the database.

use sqlx::migrate::MigrateError;

/// A failure of the store itself. The caller can only retry later.
#[derive(Debug, thiserror::Error)]
pub enum AdminStoreError {
    /// The connection, the disk or a damaged file.
    #[error("the database failed: {0}{hint}", hint = privilege_hint(.0))]
    Database(#[from] sqlx::Error),
    /// `--database` cannot be used as it is.
    #[error("cannot use the address of the database: {0}")]
    Address(String),
    /// The server does not answer, or refuses the connection. The fields are its address, the cause and a hint.
    #[error("cannot connect to PostgreSQL at {0}: {1}{2}")]
    Unreachable(String, sqlx::Error, &'static str),
    /// The database belongs to another certificate authority. Sites recognize their Web Admin by its authority.
    #[error(
        "this database needs another CA ({0}): copy ca.pem from the data directory of the server that has it"
    )]
    Authority(String),
    /// A newer version wrote it, or a migration failed.
    #[error("the database cannot be migrated to this release{}", migration_hint(.0))]
    Migration(#[from] MigrateError),
    /// The disk is too full for the migration, which was not begun. Both sizes are in MiB.
    #[error(
        "the upgrade of the database needs {needed_mb} MB on its disk, which has {free_mb} MB: free some space. Nothing was changed"
    )]
    Space { needed_mb: u64, free_mb: u64 },
    /// A report waited too long for its turn.
    #[error("too many reports are running: try again in a minute")]
    TooManyReports,
    /// A received number is too large for the database.
    #[error("a number is out of range: {0} is too large for the database to store")]
    Range(u64),
    /// The operating system's random number generator failed.
    #[error("the system's random generator failed: {0}")]
    Random(getrandom::Error),
    /// Argon2 failed.
    #[error("cannot hash a password: {0}")]
    Hash(String),
}

/// Advice for a database that another release created.
fn migration_hint(error: &MigrateError) -> &'static str {
    match error {
        MigrateError::VersionMissing(_) | MigrateError::VersionMismatch(_) => {
            ": another release made it. Run that one, or restore a backup that this release made"
        }
        MigrateError::Execute(error) | MigrateError::ExecuteMigration(error, _) => privilege_hint(error),
        _ => "",
    }
}

/// Advice for a standby, for a pooler in transaction mode, and for `insufficient_privilege` and `invalid_schema_name`.
/// Since PostgreSQL 15, only the owner of `public` may create tables in it.
fn privilege_hint(error: &sqlx::Error) -> &'static str {
    match error.as_database_error().and_then(|error| error.code()).as_deref() {
        Some("42501" | "3F000") => {
            " (the URL's user must own the Web Admin's tables and be allowed to create them: as an administrator of that \
             database, run `GRANT USAGE, CREATE ON SCHEMA public TO name`)"
        }
        Some("25006") => {
            " (the server is read-only, as a standby is: name the primary, or all servers with `target_session_attrs=read-write`)"
        }
        Some("26000" | "42P05") => " (behind PgBouncer, set `pool_mode = session` for this database)",
        _ => "",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_for_another_releases_database_suggests_a_restore() {
        let text = AdminStoreError::from(MigrateError::VersionMissing(10)).to_string();
        assert!(text.ends_with("restore a backup that this release made"), "{text}");
    }
}
