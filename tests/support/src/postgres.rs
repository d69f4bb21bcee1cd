//! PostgreSQL databases for one test, made by `postgres.sh`.
//!
//! `tests/run.sh` starts one server for all tests, and names its directory in `QUIRE_TEST_POSTGRES`. Without that variable a test
//! starts its own. A test must therefore touch only its own databases and their sessions.

use std::collections::HashMap;
use std::hash::BuildHasher as _;
use std::io::{self, BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use parking_lot::Mutex;

use crate::{Need, skip};

const SCRIPT: &str = include_str!("../postgres.sh");

/// One test's access to a server. Its databases are dropped with it.
#[derive(Debug)]
pub struct Postgres {
    dir: PathBuf,
    /// The scripts that keep the databases alive, by each database's name on the server.
    databases: Mutex<HashMap<String, RunningScript>>,
    /// `None` for the shared server.
    _server: Option<RunningScript>,
}

impl Postgres {
    /// Uses the shared server, or starts a private one. If PostgreSQL is not installed, skips the test and returns
    /// `None`.
    pub fn start() -> io::Result<Option<Postgres>> {
        match std::env::var_os("QUIRE_TEST_POSTGRES") {
            Some(dir) => Ok(Some(Postgres { dir: dir.into(), databases: Mutex::default(), _server: None })),
            None => Postgres::start_private(&["server", "off"]),
        }
    }

    /// Starts a private server whose commits wait for the disk, as in production.
    pub fn start_durable() -> io::Result<Option<Postgres>> {
        Postgres::start_private(&["server", "on"])
    }

    /// Starts a private primary and its streaming standby, which `SELECT pg_promote()` promotes.
    pub fn start_with_standby() -> io::Result<Option<(Postgres, Postgres)>> {
        let Some(primary) = Postgres::start_private(&["server", "off"])? else { return Ok(None) };

        let standby = Postgres::start_private(&["standby", &primary.dir.display().to_string()])?;
        Ok(standby.map(|standby| (primary, standby)))
    }

    fn start_private(args: &[&str]) -> io::Result<Option<Postgres>> {
        let Some(server) = RunningScript::start(args)? else {
            skip(Need::Tool, "PostgreSQL is not installed");
            return Ok(None);
        };
        Ok(Some(Postgres { dir: server.dir.clone(), databases: Mutex::default(), _server: Some(server) }))
    }

    /// The URL of this test's database of that name. The first call creates it, under a name that no other test has.
    ///
    /// # Panics
    /// When the database cannot be created.
    pub fn url(&self, database: &str) -> String {
        self.url_of_copy(database, "template0")
    }

    /// Like [`Postgres::url`], but a new database is a copy of `template`.
    ///
    /// # Panics
    /// When the database cannot be created.
    pub fn url_of_copy(&self, database: &str, template: &str) -> String {
        let dir = self.dir.display().to_string();
        let mut databases = self.databases.lock();

        // Each `HashMap` has its own random hash keys, so no other test gets this name.
        let name = format!("test_{:x}", databases.hasher().hash_one(database));
        databases.entry(name.clone()).or_insert_with(|| {
            let created = RunningScript::start(&["database", &dir, &name, template]);
            created.expect("create a database").expect("PostgreSQL is installed")
        });
        self.shared_url(&name)
    }

    /// The URL of a database by its real name on the server, which is the same for all tests.
    pub fn shared_url(&self, name: &str) -> String {
        format!("postgres://quire@{}/{name}", self.dir.display().to_string().replace('/', "%2F"))
    }

    /// The server's directory, which is deleted when the server ends.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The server's log so far.
    pub fn log(&self) -> io::Result<String> {
        std::fs::read_to_string(self.dir.join("log"))
    }

    /// The path of the server's `psql`.
    pub fn psql(&self) -> PathBuf {
        self.dir.join("bin/psql")
    }
}

/// A run of `postgres.sh` that has reported `ready`.
#[derive(Debug)]
struct RunningScript {
    dir: PathBuf,
    /// Holds the script's standard input open.
    _shell: Child,
}

impl RunningScript {
    /// Returns `None` if PostgreSQL is not installed.
    fn start(args: &[&str]) -> io::Result<Option<RunningScript>> {
        // The script outlives the test by a moment, so it must not hold the test's own output open.
        let (output, writer) = io::pipe()?;
        let shell = Command::new("bash")
            .args(["-c", SCRIPT, "postgres.sh"])
            .args(args)
            .stdin(Stdio::piped())
            .stdout(writer.try_clone()?)
            .stderr(writer)
            .spawn()?;

        let mut log = Vec::new();
        for line in BufReader::new(output).lines() {
            let line = line?;
            match line.strip_prefix("ready ") {
                Some(dir) => return Ok(Some(RunningScript { dir: dir.into(), _shell: shell })),
                None if line == "missing" => return Ok(None),
                None => log.push(line),
            }
        }
        Err(io::Error::other(format!("postgres.sh {args:?} failed: {}", log.join("\n"))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "full tier"]
    fn test_postgres_database_is_separate_between_tests_and_stable_within_one() {
        let Some(one) = Postgres::start().unwrap() else { return };
        let Some(other) = Postgres::start().unwrap() else { return };
        let creates_table = |postgres: &Postgres, name: &str| {
            let mut psql = Command::new(postgres.psql());
            psql.args(["--no-psqlrc", "-c", "CREATE TABLE t ()", &postgres.url(name)]);
            psql.output().unwrap().status.success()
        };

        assert!(creates_table(&one, "a") && creates_table(&other, "a") && creates_table(&one, "b"));
        assert!(!creates_table(&one, "a"), "the same name gave another database");
    }
}
