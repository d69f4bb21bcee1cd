//! Backup and restore, run as the real program. On PostgreSQL, the data of earlier releases moves there from SQLite and back.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use sqlx::{AnyConnection, AssertSqlSafe, Connection as _, Row as _};
use tokio::process::Command;

use crate::site::http::ConsoleClient;
use crate::site::receivers::eventually;
use crate::site::{self, AdminFixture, MockSiteCluster, database, enrolled, entries, now, received};

const PASSPHRASE: &str = "a long passphrase";
const SERVE: &str = "serve --listen 127.0.0.1:0 --console 127.0.0.1:0";

/// A column's value, decoded as each of the types that it may have.
type Cell = (Option<i64>, Option<String>, Option<Vec<u8>>);

/// The working directory of commands. Its file `secret` has the passphrase.
fn scratch() -> tempfile::TempDir {
    let scratch = tempfile::tempdir().unwrap();
    fs::write(scratch.path().join("secret"), PASSPHRASE).unwrap();
    scratch
}

/// A data directory with its database.
struct Installation {
    scratch: PathBuf,
    dir: PathBuf,
    url: Option<String>,
}

impl Installation {
    fn on_sqlite(scratch: &Path, dir: impl AsRef<Path>) -> Self {
        Installation { scratch: scratch.to_owned(), dir: scratch.join(dir), url: None }
    }

    /// An installation on the database that this test runs on.
    async fn new(scratch: &Path, dir: impl AsRef<Path>) -> Self {
        let installation = Self::on_sqlite(scratch, dir);
        Installation {
            url: database::url_for(&installation.dir).await.map(|_| database::url(&installation.dir)),
            ..installation
        }
    }

    /// Unpacks the data directory of an earlier release from the fixtures.
    fn from_release(scratch: &Path, archive: &str) -> Self {
        let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fixtures").join(archive);
        let mut tar = std::process::Command::new("tar");
        assert!(tar.current_dir(scratch).arg("xf").arg(archive).arg("admin").status().unwrap().success());
        Self::on_sqlite(scratch, "admin")
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_quire-admin"));
        command
            .env_clear()
            .envs(crate::site::test_clock())
            .envs(self.url.iter().map(|url| ("QUIRE_DATABASE", url)))
            .kill_on_drop(true);
        command.current_dir(&self.scratch).arg("--data-dir").arg(&self.dir).args(line.split(' '));
        command
    }

    /// Runs a command, checks its exit code and that it printed `text`, and returns all that it printed.
    async fn expect(&self, line: &str, exit_code: i32, text: &str) -> String {
        let output = self.command(line).output().await.unwrap();
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(
            output.status.code() == Some(exit_code) && printed.contains(text),
            "{line}: no {text:?} in {printed}"
        );
        printed
    }

    async fn connect(&self) -> AnyConnection {
        // This also installs the drivers.
        let server = self.url.as_ref().map(|url| url.parse().unwrap());
        quire_admin::store::AdminStore::open(&self.dir, server.as_ref()).await.unwrap().close().await;

        let file = format!("sqlite://{}/admin.db", self.dir.display());
        AnyConnection::connect(self.url.as_ref().unwrap_or(&file)).await.unwrap()
    }

    /// The sorted rows of each table, keyed by the query that selects them. The tables come from the database's own
    /// catalog, so this also finds a table or a column that only PostgreSQL has and that a backup would leave out.
    async fn rows(&self) -> BTreeMap<String, Vec<String>> {
        let mut connection = self.connect().await;
        let tables = sqlx::query_as(match self.url {
            None => {
                "SELECT t.name, group_concat('t.' || c.name, ', ' ORDER BY c.name)
                 FROM sqlite_schema t, pragma_table_info(t.name) c WHERE t.type = 'table' GROUP BY 1"
            }
            Some(_) => {
                "SELECT CAST(table_name AS TEXT), string_agg('t.' || column_name, ', ' ORDER BY column_name)
                 FROM information_schema.columns JOIN pg_tables ON (schemaname, tablename) = (table_schema, table_name)
                 WHERE table_schema = 'public' AND table_name NOT IN ('authority', 'daily_backup') AND is_generated = 'NEVER'
                   AND (table_name, column_name) <> ('links', 'server') GROUP BY 1"
            }
        });
        let tables: Vec<(String, String)> = tables.fetch_all(&mut connection).await.unwrap();

        let mut all = BTreeMap::new();
        for (table, columns) in tables.iter().filter(|(table, _)| !table.contains("sql")) {
            let select = format!("SELECT {columns} FROM {table} t");
            let mut lines = Vec::new();
            for row in sqlx::query(AssertSqlSafe(select.clone())).fetch_all(&mut connection).await.unwrap() {
                let cell = |n| (row.try_get(n).ok(), row.try_get(n).ok(), row.try_get(n).ok());
                let cells: Vec<Cell> = (0..row.len()).map(cell).collect();
                lines.push(format!("{cells:?}"));
            }
            lines.sort();
            all.insert(select, lines);
        }
        all
    }

    /// The definitions of its triggers and constraints.
    async fn constraints(&self) -> Vec<String> {
        let constraints = sqlx::query_scalar(match self.url {
            None => "SELECT sql FROM sqlite_schema WHERE sql IS NOT NULL ORDER BY 1",
            Some(_) => {
                "SELECT concat(conname, pg_get_constraintdef(oid)) FROM pg_constraint UNION ALL
                 SELECT concat(tgenabled, pg_get_triggerdef(oid)) FROM pg_trigger WHERE NOT tgisinternal ORDER BY 1"
            }
        });
        constraints.fetch_all(&mut self.connect().await).await.unwrap()
    }
}

#[apply(test_on_both)]
async fn backup_during_uploads_is_consistent_and_the_site_resumes_after_the_restore() {
    let scratch = scratch();
    let (dir, admin, cluster) = enrolled().await;
    let old = Installation::new(scratch.path(), dir.path()).await;
    let new = Installation::new(scratch.path(), "new").await;

    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    let mut sent = received(link.batch(5, 1, entries(1, 100)).await);
    old.expect("alerts overdue-after acme-berlin 72h", 0, "3d").await;
    old.expect("customer add Gone", 0, "").await;
    old.expect("customer remove Gone", 0, "").await;
    admin.add_user("ann@example.com", quire_admin::store::accounts::AdminRole::Admin, &[]).await;
    crate::site::http::ConsoleClient::new(&admin).log_in("ann@example.com").await;

    let before = now().0;
    let file = scratch.path().join("file");
    let sending = async {
        while !file.exists() && sent < 2000 {
            sent = received(link.batch(5, sent + 1, entries(sent + 1, sent + 1)).await);
        }
    };
    tokio::join!(old.expect("backup file --passphrase @secret", 0, "bytes"), sending);
    let during = before..=now().0;
    admin.stop().await;
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);

    new.expect("restore file --passphrase @secret", 0, "restored the backup of").await;
    assert!(during.contains(&fs::read_to_string(new.dir.join("restored")).unwrap().parse().unwrap()));
    assert_eq!(new.constraints().await, old.constraints().await);
    new.expect("alerts overdue-after acme-berlin", 0, "3d").await;
    new.expect("customer add Next", 0, "").await;
    let key = sqlx::query_scalar::<_, i64>("SELECT max(key) FROM customers");
    assert_eq!(
        key.fetch_one(&mut new.connect().await).await.unwrap(),
        3,
        "a removed customer's key is not used again"
    );

    let select_through = sqlx::query_scalar::<_, i64>("SELECT through FROM clusters");
    let through = select_through.fetch_one(&mut new.connect().await).await.unwrap().cast_unsigned();
    let sessions = || sqlx::query_scalar::<_, i64>("SELECT count(*) FROM sessions");
    assert_eq!(sessions().fetch_one(&mut new.connect().await).await.unwrap(), 1);
    let admin = AdminFixture::start(&new.dir).await;
    assert_eq!(sessions().fetch_one(&mut new.connect().await).await.unwrap(), 0, "a restore ends them");

    let (mut link, welcomed_through) = cluster.welcomed(admin.listen, 1, 6).await;
    assert_eq!(welcomed_through, through);
    assert!(through >= 100);
    assert_eq!(admin.store.count_readings(None).await.unwrap(), through, "all tables are of one moment");
    assert_eq!(received(link.batch(6, through + 1, entries(through + 1, sent + 5)).await), sent + 5);
    assert_eq!(admin.store.count_readings(None).await.unwrap(), sent + 5);
    admin.stop().await;
}

#[apply(test_on_both)]
async fn enrolment_code_used_after_a_backup_enrols_no_second_cluster_after_the_restore() {
    let scratch = scratch();
    let old = Installation::new(scratch.path(), "old").await;
    let admin = AdminFixture::start(&old.dir).await;
    let code = admin.add_site("Berlin").await;
    old.expect("backup file --passphrase @secret", 0, "bytes").await;
    MockSiteCluster::new(1, 1).enroll(&admin, &code).await;
    admin.stop().await;

    let new = Installation::new(scratch.path(), "new").await;
    new.expect("restore file --passphrase @secret", 0, "restored").await;
    let admin = AdminFixture::start(&new.dir).await;
    assert!(MockSiteCluster::new(2, 1).try_enroll(&admin, &code).await.is_err());
    admin.stop().await;
}

#[apply(test_on_both)]
async fn every_row_survives_a_restore_into_the_test_database_and_back_into_sqlite() {
    let scratch = scratch();
    let first = Installation::from_release(scratch.path(), "v9/portal/data.tar.xz");
    // A restore changes the links that are still valid.
    for expire in [
        "UPDATE password_links SET expires_at_ms = 1",
        "UPDATE meter_requests SET expires_at_ms = 1",
        "UPDATE sites SET code_expires_ms = 1",
    ] {
        let mut connection = first.connect().await;
        sqlx::query(expire).execute(&mut connection).await.unwrap();
        connection.close().await.unwrap();
    }
    let expected = first.rows().await;
    assert!(expected.values().filter(|rows| !rows.is_empty()).count() > 20);

    let second = Installation::new(scratch.path(), "second").await;
    let third = Installation::on_sqlite(scratch.path(), "third");
    if second.url.is_some() {
        let switched =
            Installation { url: second.url.clone(), ..Installation::on_sqlite(scratch.path(), "admin") };
        switched.expect(SERVE, 1, "quire-admin restore").await;
        switched.expect("site add Early", 1, "quire-admin restore").await;
    }

    for (from, to) in [(&first, &second), (&second, &third)] {
        from.expect("backup file --force", 0, "without --passphrase").await;
        to.expect("restore file", 0, "").await;
        let rows = to.rows().await;
        for select in rows.keys().chain(expected.keys()) {
            assert!(rows.get(select) == expected.get(select), "{select} differs in {}", to.dir.display());
        }
    }
}

#[apply(test_on_both)]
async fn backup_made_before_a_migration_restores_into_this_release() {
    let scratch = scratch();
    let old = Installation::from_release(scratch.path(), "v8/data.tar.gz");

    let obstacle = old.dir.join("before-upgrade-1.backup");
    fs::create_dir(&obstacle).unwrap();
    old.expect(SERVE, 1, "--no-upgrade-backup").await;
    fs::remove_dir(obstacle).unwrap();
    old.expect("site list", 0, "migrating the database step=2").await;

    let new = Installation::new(scratch.path(), "new").await;
    new.expect("restore admin/before-upgrade-1.backup", 0, "migrated the database").await;
    for listing in ["readings --format json", "devices --format json"] {
        assert_eq!(new.expect(listing, 0, "").await, old.expect(listing, 0, "total").await);
    }
}

#[apply(test_on_both)]
async fn bad_backup_file_or_restore_target_is_refused_without_data_loss() {
    let scratch = scratch();
    let old = Installation::new(scratch.path(), "old").await;
    let new = Installation::new(scratch.path(), "new").await;

    old.expect("backup file", 1, "check --data-dir").await;
    old.expect("site add Berlin", 0, "").await;
    assert!(!old.expect("backup file --passphrase hunter2", 1, "@FILE").await.contains("hunter2"));
    old.expect("backup file", 0, "").await;
    old.expect("backup file", 1, "--force").await;
    old.expect("backup sealed --passphrase @secret", 0, "").await;

    let whole = fs::read(scratch.path().join("file")).unwrap();
    let mut changed = whole.clone();
    *changed.last_mut().unwrap() ^= 1;
    for (bytes, text) in
        [(&whole[..whole.len() - 9], "cut off"), (&changed, "damaged"), (b"other", "not a file of")]
    {
        fs::write(scratch.path().join("bad"), bytes).unwrap();
        new.expect("restore bad", 1, text).await;
    }

    new.expect("restore sealed", 1, "give --passphrase").await;
    new.expect("restore sealed --passphrase @bad", 1, "is not the one").await;
    new.expect("restore file --passphrase @secret", 1, "not encrypted").await;
    old.expect("restore file", 1, "empty --data-dir").await;
    if old.url.is_some() {
        let beside = Installation { url: old.url.clone(), ..Installation::on_sqlite(scratch.path(), "new") };
        beside.expect("restore file", 1, "createdb").await;
    }

    new.expect("restore file", 0, "").await;
    for installation in [&old, &new] {
        installation.expect("site list", 0, "Berlin").await;
    }

    fs::write(new.dir.join("restore-unfinished"), "").unwrap();
    new.expect(SERVE, 1, "did not finish").await;
}

#[apply(test_on_both)]
async fn daily_backup_includes_the_settings_and_prunes_only_its_own_oldest_file() {
    let scratch = scratch();
    let old = Installation::new(scratch.path(), "old").await;
    let backups = scratch.path().join("backups");
    let added = old.expect("site add Berlin", 0, "").await;
    let pin = &added.split_once("sha256:").unwrap().1[..8];

    let names = [("2020-01-01", pin), ("2020-01-02", pin), ("2999-01-01", pin), ("2019-01-01", "00000000")];
    let files = names.map(|(day, pin)| backups.join(format!("daily-{day}-{pin}.backup")));
    fs::create_dir(&backups).unwrap();
    files.iter().for_each(|file| fs::write(file, "").unwrap());

    let mut serve =
        old.command(&format!("{SERVE} --backup-dir backups --backup-keep 2 --backup-passphrase @secret"));
    let mut server = serve
        .env("QUIRE_TIME_ZONE", "Europe/Berlin")
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    eventually("the oldest backup to go", async || (!files[0].exists()).then_some(())).await;
    server.kill().await.unwrap();
    assert!(files[1..].iter().all(|file| file.exists()));

    let mut written = fs::read_dir(&backups).unwrap().map(|entry| entry.unwrap().path());
    fs::rename(written.find(|path| !files.contains(path)).unwrap(), scratch.path().join("file")).unwrap();
    let new = Installation::new(scratch.path(), "new").await;
    let printed = new.expect("restore file --passphrase @secret", 0, "QUIRE_TIME_ZONE=Europe/Berlin\n").await;
    assert!(!printed.contains(PASSPHRASE) && !printed.contains("QUIRE_DATABASE"), "{printed}");
    new.expect("site list", 0, "Berlin").await;
}

#[apply(slow_test_on_sqlite)]
async fn setting_a_passphrase_encrypts_the_existing_daily_backups() {
    let scratch = scratch();
    let old = Installation::new(scratch.path(), "old").await;
    let backups = scratch.path().join("backups");
    old.expect("site add Berlin", 0, "").await;
    fs::write(scratch.path().join("changed"), "another passphrase").unwrap();
    let serve = |more: &str| {
        let mut command = old.command(&format!("{SERVE} --backup-dir backups{more}"));
        command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap()
    };

    let mut server = serve("");
    let name = eventually("a backup", async || {
        let mut names = fs::read_dir(&backups).ok()?.map(|entry| entry.unwrap().file_name());
        names.find_map(|name| name.into_string().ok().filter(|name| name.starts_with("daily-")))
    })
    .await;
    server.kill().await.unwrap();
    let earlier = format!("daily-2020-01-01{}", &name["daily-2020-01-01".len()..]);
    fs::copy(backups.join(&name), backups.join(&earlier)).unwrap();

    for (passphrase, files) in [("secret", vec![&name, &earlier]), ("changed", vec![&name])] {
        let before: Vec<Vec<u8>> = files.iter().map(|file| fs::read(backups.join(file)).unwrap()).collect();
        let mut server = serve(&format!(" --backup-passphrase @{passphrase}"));
        for (file, before) in files.into_iter().zip(before) {
            eventually(file, async || (fs::read(backups.join(file)).unwrap() != before).then_some(())).await;
            let new = Installation::on_sqlite(scratch.path(), format!("{passphrase}-{file}"));
            new.expect(&format!("restore backups/{file} --passphrase @{passphrase}"), 0, "restored").await;
            new.expect("site list", 0, "Berlin").await;
        }
        server.kill().await.unwrap();
    }
}

#[apply(test_on_both)]
async fn failed_daily_backup_is_shown_on_the_overview_and_in_metrics() {
    if quire_test_support::passed_in_own_process() {
        return;
    }

    let dir = scratch();
    let mut options = site::options(dir.path(), database::url_for(dir.path()).await);
    options.backups.dir = Some(dir.path().join("secret"));
    let admin = AdminFixture::start_with(&options).await;

    let client = ConsoleClient::new(&admin);
    for (line, text) in
        [("GET /", "The daily backup failed"), ("GET /metrics", "\nquire_admin_backup_failed 1")]
    {
        eventually(text, async || client.send(line, "").await.text.contains(text).then_some(())).await;
    }
    admin.stop().await;
}

#[apply(test_on_both)]
async fn first_starts_at_once_all_succeed_and_back_up_nothing() {
    let scratch = scratch();
    let new = Installation::new(scratch.path(), "new").await;
    fs::create_dir(&new.dir).unwrap();
    let url = database::url_for(&new.dir).await;

    // Each begins at another stage of the first one's migration.
    let start = async |turn: u32| {
        tokio::time::sleep(std::time::Duration::from_millis(15) * turn * turn).await;
        quire_admin::backup::back_up_before_migration(&new.dir, url.as_ref()).await.unwrap();
        quire_admin::store::AdminStore::open(&new.dir, url.as_ref()).await.unwrap().close().await;
    };
    let server = AdminFixture::start_on(&new.dir, url.clone());
    let (admin, _) = tokio::join!(server, futures::future::join_all([0, 0, 1, 2, 3, 4, 5].map(start)));

    let names: Vec<_> = fs::read_dir(&new.dir).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert!(!format!("{names:?}").contains("before-upgrade"), "{names:?}");
    admin.stop().await;
}
