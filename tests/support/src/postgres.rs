//! A private PostgreSQL server for one test program. It listens on a Unix socket only, and ends with the program.

use std::fs;
use std::io::{self, BufRead as _, BufReader};
use std::os::unix::fs::{MetadataExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use crate::{Need, skip};

/// The user `nobody`: PostgreSQL refuses to run as root.
const UNPRIVILEGED: u32 = 65534;
/// Runs until its standard input closes, however the test ends. `$1` is the server's directory, `$2` its `fsync`.
const SCRIPT: &str = r#"
    initdb -D "$1/data" -U quire -A trust --no-locale -E UTF8 --no-sync >&2 || exit
    postgres -D "$1/data" -k "$1" -c listen_addresses= -c fsync="$2" &
    read -r _
    kill -QUIT $!
    wait
    rm -rf "$1""#;

/// A running server.
#[derive(Debug)]
pub struct Postgres {
    dir: PathBuf,
    programs: PathBuf,
    /// Holds the script's standard input open.
    _shell: Child,
}

impl Postgres {
    /// Starts a server, or skips the test where PostgreSQL is not installed.
    ///
    /// # Errors
    /// When it is installed and does not start.
    pub fn start() -> io::Result<Option<Postgres>> {
        Postgres::start_with_fsync("off")
    }

    /// The same with commits that wait for the disk, as in production.
    ///
    /// # Errors
    /// As [`Postgres::start`].
    pub fn start_durable() -> io::Result<Option<Postgres>> {
        Postgres::start_with_fsync("on")
    }

    fn start_with_fsync(fsync: &str) -> io::Result<Option<Postgres>> {
        let Some(programs) = find_programs() else {
            skip(Need::Tool, "PostgreSQL is not installed");
            return Ok(None);
        };
        let dir = tempfile::tempdir()?.keep();
        let mut shell = Command::new("sh");
        if fs::metadata(&dir)?.uid() == 0 {
            chown(&dir, Some(UNPRIVILEGED), Some(UNPRIVILEGED))?;
            shell.uid(UNPRIVILEGED).gid(UNPRIVILEGED);
        }
        let path = format!("{}:/usr/bin:/bin", programs.display());
        shell.args(["-c", SCRIPT, "sh"]).arg(&dir).arg(fsync);
        shell.current_dir("/").env("PATH", path).env("LC_ALL", "C");
        shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut shell = shell.spawn()?;
        let mut log = String::new();
        let mut lines = BufReader::new(shell.stderr.take().ok_or(io::ErrorKind::BrokenPipe)?);
        while !log.contains("ready to accept connections") {
            if lines.read_line(&mut log)? == 0 {
                return Err(io::Error::other(format!("PostgreSQL does not start: {log}")));
            }
        }
        Ok(Some(Postgres { dir, programs, _shell: shell }))
    }

    /// The URL of a database on this server. The database `postgres` exists from the start.
    pub fn url(&self, database: &str) -> String {
        format!("postgres://quire@{}/{database}", self.dir.display().to_string().replace('/', "%2F"))
    }

    /// The path of the server's `psql`.
    pub fn psql(&self) -> PathBuf {
        self.programs.join("psql")
    }
}

/// The directory of `initdb` and `postgres`. Debian has one for each version, outside `PATH`.
fn find_programs() -> Option<PathBuf> {
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut dirs = versions.map(|version| version.path().join("bin")).chain(std::env::split_paths(&path));
    dirs.find(|dir| ["initdb", "postgres"].iter().all(|program| dir.join(program).is_file()))
}
