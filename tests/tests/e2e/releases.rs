//! Tests that this build opens the data that earlier releases stored (`tests/fixtures`): data directories, backups,
//! SQLite and PostgreSQL.
//!
//! The programs run in a network namespace, because the data names fixed ports. They see the date on which the fixture was made,
//! so that retention removes nothing. A listing may gain keys, but must keep every row and value.

mod dealer;
mod losses;
mod search;
mod upgrade_wait;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use quire_proto::CLUSTER_VERSION;
use quire_test_support::{Need, Postgres, skip};
use quire_tests::cluster::{COMMAND_TIMEOUT, Programs, TRANSITION_TIMEOUT};
use quire_tests::lab::DirectLab;
use quire_tests::netns::CommandLine;
use quire_tests::process::{ChildProcess, CommandOutput, faketime, real_unix_seconds, run, wait};
use serde_json::{Value, json};

/// The fixture of one release.
#[derive(Clone, Copy)]
struct Release {
    folder: &'static str,
    /// Shortly after the last entry in the data directories.
    time: &'static str,
    /// The same for the folder `postgres`.
    postgres_time: &'static str,
    /// The same for the folder `portal`.
    portal_time: &'static str,
    /// The first and last day of its usage listing.
    period: [&'static str; 2],
}

const V8: Release = Release {
    folder: "v8",
    time: "2026-12-26T08:00:00Z",
    postgres_time: "2026-12-26T08:00:00Z",
    portal_time: "2026-12-26T21:02:00Z",
    period: ["2026-12-25", "2026-12-27"],
};
const V9: Release =
    Release { folder: "v9", time: "2026-12-26T21:02:00Z", postgres_time: "2027-02-10T14:05:00Z", ..V8 };
const V10: Release = Release {
    folder: "v10",
    time: "2026-12-28T03:40:30Z",
    postgres_time: "2026-12-28T03:40:30Z",
    portal_time: "2026-12-28T03:40:30Z",
    period: ["2026-12-27", "2026-12-29"],
};
const V11: Release = Release {
    folder: "v11",
    time: "2026-12-29T23:49:00Z",
    postgres_time: "2026-12-29T23:50:00Z",
    portal_time: "2027-01-07T23:56:11Z",
    period: ["2026-12-28", "2026-12-30"],
};
const V12: Release = Release {
    folder: "v12",
    time: "2026-12-31T04:06:00Z",
    postgres_time: "2026-12-31T04:07:00Z",
    portal_time: "2027-01-07T04:02:23Z",
    period: ["2026-12-30", "2027-01-01"],
};
const V13: Release = Release {
    folder: "v13",
    time: "2027-01-01T00:51:00Z",
    postgres_time: "2027-01-01T00:52:00Z",
    portal_time: "2027-02-07T00:52:19Z",
    period: ["2026-12-31", "2027-01-02"],
};
const V14: Release = Release {
    folder: "v14",
    time: "2027-01-01T21:07:30Z",
    postgres_time: "2027-01-01T21:08:30Z",
    portal_time: "2027-02-07T21:08:23Z",
    period: ["2026-12-31", "2027-01-02"],
};
const V15: Release = Release {
    folder: "v15",
    time: "2027-01-02T19:40:30Z",
    postgres_time: "2027-01-02T19:41:30Z",
    portal_time: "2027-02-07T19:41:49Z",
    period: ["2027-01-01", "2027-01-03"],
};
const V16: Release = Release {
    folder: "v16",
    time: "2027-01-04T05:58:40Z",
    postgres_time: "2027-01-04T05:59:40Z",
    portal_time: "2027-02-07T06:05:40Z",
    period: ["2027-01-03", "2027-01-05"],
};
const V17: Release = Release {
    folder: "v17",
    time: "2027-01-04T22:45:20Z",
    postgres_time: "2027-01-04T22:46:20Z",
    portal_time: "2027-02-07T22:46:20Z",
    period: ["2027-01-03", "2027-01-05"],
};
/// Shortly after the last entry in the folder `history` of [`V13`].
const HISTORY_TIME: &str = "2027-01-09T14:02:00Z";
const RELEASES: [Release; 10] = [V8, V9, V10, V11, V12, V13, V14, V15, V16, V17];
/// The releases whose Web Admin makes backups.
const RELEASES_WITH_BACKUPS: [Release; 8] = [V10, V11, V12, V13, V14, V15, V16, V17];

const ADMIN_CONSOLE: &str = "127.0.0.1:8480";
const NODES: [&str; 3] = ["n1", "n2", "n3"];

/// A listing that shows stored rows.
struct Listing {
    command: &'static [&'static str],
    /// The keys that identify a row.
    id: &'static [&'static str],
    /// Keys that describe the running cluster, not what was stored.
    live: &'static [&'static str],
}

const BUILTIN_RULES: [&str; 8] = [
    "low toner",
    "toner empty",
    "waste box full",
    "service needed",
    "printer silent",
    "node down",
    "site overdue",
    "billing on hold",
];

const DEVICES: Listing = Listing { command: &["devices"], id: &["id"], live: &["node", "status", "hops"] };
const USAGE: Listing = Listing { command: &["usage"], id: &["id"], live: &[] };
const READINGS: Listing = Listing { command: &["readings"], id: &["id"], live: &[] };

const NODE_LISTINGS: &[Listing] = &[
    DEVICES,
    READINGS,
    Listing { command: &["alerts"], id: &["id"], live: &[] },
    Listing { command: &["events"], id: &["at", "device", "kind", "what"], live: &[] },
    Listing { command: &["audit"], id: &["index"], live: &[] },
];

const ADMIN_LISTINGS: &[Listing] = &[
    Listing { command: &["devices"], id: &["id"], live: &["node", "status"] },
    READINGS,
    Listing { command: &["alerts"], id: &["id"], live: &[] },
    Listing { command: &["jobs"], id: &["id"], live: &[] },
    USAGE,
];

#[test]
fn node_data_directories_of_earlier_releases_open_without_loss() -> Result<()> {
    for_each_release(|site| {
        let _nodes =
            NODES.iter().map(|name| site.start("quire", name, &["node"])).collect::<Result<Vec<_>>>()?;
        for name in NODES {
            site.await_quorum(name)?;
            site.compare_node(name)?;
        }
        Ok(())
    })
}

#[test]
#[ignore = "full tier"]
fn node_backups_of_earlier_releases_restore_without_loss() -> Result<()> {
    for_each_release(|site| {
        let passphrase = format!("@{}", site.fixture("passphrase"));
        for (name, options) in [("backup", &[][..]), ("backup-sealed", &["--passphrase", &passphrase])] {
            let restore = ["restore", &site.fixture(name), "--name", "r1", "--listen", "127.0.0.1:7449"];
            site.run("quire", name, &[&restore, options].concat())?.ok()?;

            let _node = site.start("quire", name, &["node", "--console", "127.0.0.1:7489"])?;
            site.await_quorum(name)?;
            site.compare_node(name)?;
        }
        Ok(())
    })
}

#[test]
#[ignore = "full tier"]
fn packed_daily_readings_of_an_earlier_release_open_and_restore_without_loss() -> Result<()> {
    let Some(mut site) = FixtureSite::unpack(V13)? else { return Ok(()) };
    site.set_time(HISTORY_TIME)?;
    site.extract("history/data.tar.gz", "history")?;
    let restore = ["restore", &site.fixture("history/backup"), "--name", "r1", "--listen", "127.0.0.1:7449"];
    site.run("quire", "restored", &restore)?.ok()?;

    for data in ["history/n1", "restored"] {
        let _node = site.start("quire", data, &["node", "--console", "127.0.0.1:7489"])?;
        site.await_quorum(data)?;

        let rows = site.rows("quire", data, READINGS.command)?;
        compare_rows(&READINGS, &site.fixture("history/readings.json"), &rows).context(data)?;
    }
    Ok(())
}

#[test]
#[ignore = "full tier"]
fn settings_can_be_rolled_back_to_a_version_stored_by_an_earlier_release() -> Result<()> {
    for_each_release(|site| {
        let quire = |args: &[&str]| site.run("quire", "r1", args)?.ok();
        quire(&["restore", &site.fixture("backup"), "--name", "r1", "--listen", "127.0.0.1:7449"])?;
        let _node = site.start("quire", "r1", &["node", "--console", "127.0.0.1:7489"])?;
        site.await_quorum("r1")?;

        let before = site.rows("quire", "r1", &["settings", "history"])?;
        ensure!(
            before.len() == 1 && before[0]["by"].as_str().is_some_and(|by| by.starts_with("operator")),
            "{before:?}"
        );

        let file = site.lab.scratch("other.toml").display().to_string();
        fs::write(&file, "[remote]\n")?;
        quire(&["settings", "apply", &file])?;
        quire(&["rotate", "key"])?;
        ensure!(site.rows("quire", "r1", &["settings", "history"])?[0] == before[0]);

        quire(&["settings", "rollback", &before[0]["version"].to_string()])?;
        let verdict = quire(&["settings", "validate", &site.fixture("settings.toml")])?;
        ensure!(verdict.contains("would change nothing"), "{verdict}");
        Ok(())
    })
}

#[test]
fn sqlite_databases_of_earlier_releases_open_without_loss() -> Result<()> {
    for_each_release(|site| {
        let _server = site.start_admin("admin")?;
        site.compare_admin("admin", "listings")
    })
}

#[test]
#[ignore = "full tier"]
fn postgres_databases_of_earlier_releases_open_without_loss() -> Result<()> {
    for_each_release(|site| {
        let Some(_database) = site.load_postgres("on-postgres")? else { return Ok(()) };
        let _server = site.start_admin("on-postgres")?;
        site.compare_admin("on-postgres", "postgres/listings")
    })
}

#[test]
#[ignore = "full tier"]
fn encrypted_admin_backups_of_earlier_releases_restore_into_both_databases() -> Result<()> {
    for release in RELEASES_WITH_BACKUPS {
        restore_into_both_databases(
            release,
            release.postgres_time,
            "postgres/backup-sealed",
            |site, data| {
                let _server = site.start_admin(data)?;
                site.compare_admin(data, "postgres/listings")
            },
        )?;
    }
    Ok(())
}

/// Restores a Web Admin's backup at `time`, and passes each new data directory to `check`.
fn restore_into_both_databases(
    release: Release,
    time: &str,
    backup: &str,
    check: impl Fn(&FixtureSite, &str) -> Result<()>,
) -> Result<()> {
    let Some(mut site) = FixtureSite::unpack(release)? else { return Ok(()) };
    site.set_time(time)?;

    let file = site.fixture(backup);
    let passphrase = format!("--passphrase=@{}", site.fixture("passphrase"));
    let mut command = vec!["restore", &file];
    if backup.ends_with("sealed") {
        command.push(passphrase.as_str());
    }
    let restore = |site: &FixtureSite, data: &str| {
        site.run("quire-admin", data, &command)?.ok()?;
        check(site, data).with_context(|| format!("{data}, with the fixture {}", release.folder))
    };

    restore(&site, "on-sqlite")?;
    let Some(_database) = site.use_postgres()? else { return Ok(()) };
    restore(&site, "on-postgres")
}

#[test]
fn json_containment_check_allows_new_keys_but_no_changed_or_missing_values() {
    let old = json!({"counters": {"total": 5}, "supplies": [{"level": 1}]});
    assert!(contains(&json!({"counters": {"total": 5, "mono": 5}, "supplies": [{"level": 1}]}), &old));
    assert!(!contains(&json!({"counters": {"total": 6}, "supplies": [{"level": 1}]}), &old));
    assert!(!contains(&json!({"counters": {}, "supplies": [{"level": 1}]}), &old));
    assert!(!contains(&json!({"counters": {"total": 5}, "supplies": []}), &old));
}

fn for_each_release(test: impl Fn(&mut FixtureSite) -> Result<()>) -> Result<()> {
    for release in RELEASES {
        let Some(mut site) = FixtureSite::unpack(release)? else { return Ok(()) };
        test(&mut site).with_context(|| format!("with the fixture {}", release.folder))?;
    }
    Ok(())
}

/// Whether `new` has every value of `old`.
fn contains(new: &Value, old: &Value) -> bool {
    match (new, old) {
        (Value::Object(_), Value::Object(old)) => old.iter().all(|(key, value)| contains(&new[key], value)),
        (Value::Array(new), Value::Array(old)) => {
            new.len() == old.len() && new.iter().zip(old).all(|(new, old)| contains(new, old))
        }
        _ => new == old,
    }
}

/// Checks that each row in the release's `file` is in `rows` exactly once, with its values.
fn compare_rows(listing: &Listing, file: &str, rows: &[Value]) -> Result<()> {
    let id = |row: &Value| listing.id.iter().map(|key| row[key].to_string()).collect::<Vec<_>>();
    let mut by_id: BTreeMap<_, Vec<&Value>> = BTreeMap::new();
    for row in rows {
        by_id.entry(id(row)).or_default().push(row);
    }

    let text = fs::read_to_string(file)?;
    ensure!(!text.is_empty(), "{file} is empty");
    for line in text.lines() {
        let mut old: Value = serde_json::from_str(line)?;
        let keys = old.as_object_mut().context("a row is an object")?;
        keys.retain(|key, _| !listing.live.contains(&key.as_str()));
        let found = by_id.remove(&id(&old)).unwrap_or_default();
        ensure!(matches!(found[..], [new] if contains(new, &old)), "{file}:\nwas {old}\nis {}", json!(found));
    }

    // Only these rows may be new: alerts that the built-in rules raise after the upgrade, findings of the exposure
    // report, and audit rows from starting and restoring.
    let is_builtin = |rule: &Value| BUILTIN_RULES.iter().any(|name| rule == name);
    by_id.retain(|_, rows| !rows.iter().all(|row| is_builtin(&row["name"]) || is_builtin(&row["field"])));
    by_id.retain(|_, rows| !rows.iter().all(|row| row["kind"] == "exposure-opened"));
    ensure!(by_id.is_empty() || listing.command == ["audit"], "{file} lacks {:?}", by_id.keys());
    Ok(())
}

/// A copy of the fixture's data directories, and the environment in which programs open them.
struct FixtureSite {
    release: Release,
    lab: DirectLab,
    programs: Programs,
    environment: BTreeMap<&'static str, String>,
}

impl FixtureSite {
    fn unpack(release: Release) -> Result<Option<FixtureSite>> {
        let Some(library) = faketime() else { return Ok(None) };
        let lab = DirectLab::start()?;
        if !lab.uses_namespaces() {
            skip(Need::Root, "no network namespaces");
            return Ok(None);
        }

        let environment = BTreeMap::from([
            ("LD_PRELOAD", library.display().to_string()),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
            ("FAKETIME_DISABLE_SHM", "1".to_owned()),
        ]);
        let mut site = FixtureSite { release, lab, programs: Programs::find()?, environment };
        site.set_time(release.time)?;
        site.extract("data.tar.gz", "")?;
        Ok(Some(site))
    }

    fn fixture(&self, name: &str) -> String {
        format!("{}/fixtures/{}/{name}", env!("CARGO_MANIFEST_DIR"), self.release.folder)
    }

    fn extract(&self, archive: &str, folder: &str) -> Result<()> {
        let to = self.lab.scratch(folder).display().to_string();
        fs::create_dir_all(&to)?;
        run(Path::new("tar"), &["-xf", &self.fixture(archive), "-C", &to], COMMAND_TIMEOUT)?.ok().map(drop)
    }

    /// Sets the clock of the programs that start from now on.
    fn set_time(&mut self, time: &str) -> Result<()> {
        let offset = time.parse::<jiff::Timestamp>()?.as_second() - real_unix_seconds()?;
        self.environment.insert("FAKETIME", format!("{offset:+}"));
        Ok(())
    }

    /// Loads the dump, and makes the data directory `data` of a Web Admin that uses it. `None` without PostgreSQL.
    fn load_postgres(&mut self, data: &str) -> Result<Option<Postgres>> {
        let to = self.lab.scratch(data);
        fs::create_dir(&to)?;
        for file in ["ca.pem", "dump.sql"] {
            fs::copy(self.fixture(&format!("postgres/{file}")), to.join(file))?;
        }

        self.set_time(self.release.postgres_time)?;
        self.load_dump(data)
    }

    /// Loads the `dump.sql` in the data directory `data`. `None` without PostgreSQL.
    fn load_dump(&mut self, data: &str) -> Result<Option<Postgres>> {
        let Some(server) = self.use_postgres()? else { return Ok(None) };
        let dump = self.lab.scratch(data).join("dump.sql").display().to_string();
        let arguments = ["--no-psqlrc", "--set", "ON_ERROR_STOP=1", "--file", &dump, &server.url("postgres")];
        run(&server.psql(), &arguments, COMMAND_TIMEOUT)?.ok()?;
        Ok(Some(server))
    }

    /// Gives an empty database to the programs that start from now on. `None` without PostgreSQL.
    fn use_postgres(&mut self) -> Result<Option<Postgres>> {
        let Some(server) = Postgres::start()? else { return Ok(None) };
        self.environment.insert("QUIRE_DATABASE", server.url("postgres"));
        Ok(Some(server))
    }

    fn command_line(&self, program: &str, data: &str, args: &[&str]) -> CommandLine {
        let text = |path: PathBuf| path.display().to_string();
        let mut words: Vec<String> =
            self.environment.iter().map(|(name, value)| format!("{name}={value}")).collect();
        words.extend([
            text(self.programs.path(program)),
            "--data-dir".to_owned(),
            text(self.lab.scratch(data)),
        ]);
        words.extend(args.iter().map(|&arg| arg.to_owned()));
        self.lab.near_command(Path::new("/usr/bin/env"), &words)
    }

    fn run(&self, program: &str, data: &str, args: &[&str]) -> Result<CommandOutput> {
        let line = self.command_line(program, data, args);
        run(&line.program, &line.args, COMMAND_TIMEOUT)
    }

    fn rows(&self, program: &str, data: &str, args: &[&str]) -> Result<Vec<Value>> {
        self.run(program, data, &[args, &["--format", "json"]].concat())?.json()
    }

    fn start(&self, program: &str, data: &str, args: &[&str]) -> Result<ChildProcess> {
        let line = self.command_line(program, data, args);
        ChildProcess::start(data, &line.program, &line.args, &self.lab.scratch(&format!("{data}.log")))
    }

    /// The last lines that the program on a data directory logged.
    fn log(&self, data: &str) -> String {
        let log = fs::read_to_string(self.lab.scratch(&format!("{data}.log"))).unwrap_or_default();
        log.lines().skip(log.lines().count().saturating_sub(10)).collect::<Vec<_>>().join("\n")
    }

    fn await_quorum(&self, node: &str) -> Result<()> {
        wait(&format!("{node} to have a quorum"), TRANSITION_TIMEOUT, || {
            let status = self.rows("quire", node, &["status"]).with_context(|| self.log(node))?;
            ensure!(status[0]["quorum"] == true && status[0]["unassigned"] == 0, "{}", status[0]);
            ensure!(status[0]["cluster_version"] == CLUSTER_VERSION, "{}", status[0]);
            Ok(())
        })
    }

    fn compare_node(&self, node: &str) -> Result<()> {
        for listing in NODE_LISTINGS {
            let file = self.fixture(&format!("listings/quire_{}.json", listing.command[0]));
            compare_rows(listing, &file, &self.rows("quire", node, listing.command)?)
                .with_context(|| format!("on {node}"))?;
        }

        let old: Value =
            toml::from_str(&fs::read_to_string(self.fixture("listings/quire_settings_show.toml"))?)?;
        let new: Value = toml::from_str(&self.run("quire", node, &["settings", "show"])?.ok()?)?;
        ensure!(contains(&new, &old), "the settings on {node}:\nwere {old}\nare {new}");

        // `show` masks the secrets; `validate` compares them with those of the file.
        let verdict =
            self.run("quire", node, &["settings", "validate", &self.fixture("settings.toml")])?.ok()?;
        ensure!(verdict.contains("would change nothing"), "the secrets on {node}: {verdict}");
        Ok(())
    }

    fn start_admin(&self, data: &str) -> Result<ChildProcess> {
        let serve = ["serve", "--listen", "127.0.0.1:8443", "--console", ADMIN_CONSOLE];
        let mut server = self.start("quire-admin", data, &serve)?;
        wait("the Web Admin to be ready", TRANSITION_TIMEOUT, || {
            server.ensure_running()?;
            let (status, _) = self.lab.http_get(ADMIN_CONSOLE.parse()?, "/readyz")?;
            ensure!(status == 200, "/readyz answers {status}");
            Ok(())
        })?;
        Ok(server)
    }

    fn compare_admin(&self, data: &str, listings: &str) -> Result<()> {
        for listing in ADMIN_LISTINGS {
            let file = self.fixture(&format!("{listings}/quire-admin_{}.json", listing.command[0]));
            let mut command = listing.command.to_vec();
            if command == ["usage"] {
                command.extend(["--from", self.release.period[0], "--to", self.release.period[1]]);
            }
            compare_rows(listing, &file, &self.rows("quire-admin", data, &command)?)?;
        }
        Ok(())
    }
}
