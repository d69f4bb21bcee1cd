//! Which database the tests of a program use: SQLite, and those of `postgres.rs` a PostgreSQL server of their own.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::fs::{MetadataExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;

use quire_admin::store::database::DatabaseUrl;
use sqlx::sqlite::SqliteConnectOptions;
use sqlx::{Connection as _, Executor as _, PgConnection, SqliteConnection};

/// PostgreSQL refuses to be started by root.
const NOBODY: u32 = 65534;
/// Lives as long as somebody holds its standard input, however that one ends. `$1` is a directory of its own.
const SERVER: &str = r#"
    initdb -D "$1/data" -U quire -A trust --no-locale -E UTF8 --no-sync >&2 || exit
    postgres -D "$1/data" -k "$1" -c listen_addresses= -c fsync=off &
    read -r _
    kill -QUIT $!
    wait
    rm -rf "$1""#;

/// The database that belongs to a data directory; `None` is SQLite.
pub async fn of(data_dir: &Path) -> Option<DatabaseUrl> {
    let on_postgres = env!("CARGO_CRATE_NAME") == "postgres";
    if on_postgres { Some(url(data_dir).await.parse().unwrap()) } else { None }
}

/// A connection to the PostgreSQL database of a data directory.
pub async fn connect(data_dir: &Path) -> PgConnection {
    PgConnection::connect(&url(data_dir).await).await.unwrap()
}

/// Carries out statements on the database of a data directory, beside its server.
pub async fn execute(data_dir: &Path, statements: &'static str) {
    if of(data_dir).await.is_some() {
        connect(data_dir).await.execute(statements).await.unwrap();
        return;
    }
    let file = SqliteConnectOptions::new().filename(data_dir.join("admin.db"));
    let mut connection = SqliteConnection::connect_with(&file).await.unwrap();
    connection.execute(statements).await.unwrap();
}

async fn url(data_dir: &Path) -> String {
    static SERVER: OnceLock<Server> = OnceLock::new();
    let name = data_dir.file_name().unwrap().to_str().unwrap().replace('.', "").to_lowercase();
    SERVER.get_or_init(Server::start).database(&name).await
}

struct Server {
    dir: PathBuf,
    /// Holds its standard input.
    _shell: Child,
}

impl Server {
    fn start() -> Server {
        let Some(programs) = programs() else {
            // Nothing of this program can be tested; the tests of the others are the same on SQLite.
            let _ =
                writeln!(std::io::stderr(), "left out: the Web Admin on PostgreSQL (it is not installed)");
            std::process::exit(0);
        };
        let dir = tempfile::tempdir().unwrap().keep();
        let mut shell = Command::new("sh");
        if fs::metadata(&dir).unwrap().uid() == 0 {
            chown(&dir, Some(NOBODY), Some(NOBODY)).unwrap();
            shell.uid(NOBODY).gid(NOBODY);
        }
        let path = format!("{}:/usr/bin:/bin", programs.display());
        shell.args(["-c", SERVER, "sh"]).arg(&dir).current_dir("/").env("PATH", path).env("LC_ALL", "C");
        shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut shell = shell.spawn().unwrap();
        let mut said = String::new();
        let mut lines = BufReader::new(shell.stderr.take().unwrap());
        while !said.contains("ready to accept connections") {
            assert!(lines.read_line(&mut said).unwrap() > 0, "PostgreSQL does not start: {said}");
        }
        Server { dir, _shell: shell }
    }

    /// The URL of a database, which is made where it is missing.
    async fn database(&self, name: &str) -> String {
        let host = self.dir.to_str().unwrap().replace('/', "%2F");
        let mut connection =
            PgConnection::connect(&format!("postgres://quire@{host}/postgres")).await.unwrap();
        let made = connection.execute(sqlx::AssertSqlSafe(format!("CREATE DATABASE {name}"))).await;
        if let Err(error) = made {
            assert!(error.to_string().contains("already exists"), "{error}");
        }
        format!("postgres://quire@{host}/{name}")
    }
}

/// Where `initdb` and `postgres` are; Debian has them in a directory a version, outside of `PATH`.
fn programs() -> Option<PathBuf> {
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut places: Vec<PathBuf> = versions.map(|version| version.path().join("bin")).collect();
    places.extend(std::env::split_paths(&path));
    places
        .into_iter()
        .find(|place| ["initdb", "postgres"].iter().all(|program| place.join(program).is_file()))
}
