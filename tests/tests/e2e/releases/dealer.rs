//! Tests of the data that a dealer's staff entered at a Web Admin from release 0.2.0 on: customers, users, bills,
//! prices, typed meters, orders and layouts.
//!
//! An `expected.json` has the rows that the release returned for each query: a command, a path of the API, or a login.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use anyhow::{Context, Result, ensure};
use nix::sched::{CloneFlags, setns};
use quire_tests::cluster::COMMAND_TIMEOUT;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    ADMIN_CONSOLE, FixtureSite, RELEASES_WITH_BACKUPS, V9, V10, V11, V12, V13, V14, V15, V16, V17, contains,
    restore_into_both_databases,
};

const LOGIN: &str = "email=clerk%40example.com&password=the+fixture%27s+password";
/// Keys that describe the present or are an estimate, not what was stored.
const LIVE_KEYS: [&str; 12] = [
    "catching_up",
    "connected",
    "overdue",
    "problems",
    "earlier_release",
    "last_login",
    "pending",
    "last_error",
    "days_left",
    "empty_at",
    "empty_earliest",
    "empty_latest",
];

#[derive(Deserialize)]
struct Expected {
    facts: Facts,
    rows: BTreeMap<String, Vec<Value>>,
}

#[derive(Deserialize)]
struct Facts {
    /// An API token for one customer.
    token: String,
}

#[test]
fn dealer_data_of_earlier_releases_opens_in_sqlite_without_loss() -> Result<()> {
    for release in [V9, V10, V11, V12, V13, V14, V15, V16, V17] {
        let Some(mut site) = FixtureSite::unpack(release)? else { return Ok(()) };
        site.set_time(release.portal_time)?;
        site.extract("portal/data.tar.xz", "portal")?;
        compare(&site, "portal/admin", "portal/expected.json").context(release.folder)?;
    }
    Ok(())
}

#[test]
#[ignore = "full tier"]
fn dealer_backups_of_earlier_releases_restore_into_both_databases() -> Result<()> {
    for release in RELEASES_WITH_BACKUPS {
        restore_into_both_databases(release, release.portal_time, "portal/backup", |site, data| {
            compare_rows(site, data, "portal/expected.json", true)
        })?;
    }
    Ok(())
}

#[test]
#[ignore = "full tier"]
fn dealer_data_of_earlier_releases_opens_in_postgres_without_loss() -> Result<()> {
    for release in RELEASES_WITH_BACKUPS {
        let Some(mut site) = FixtureSite::unpack(release)? else { return Ok(()) };
        site.set_time(release.portal_time)?;
        site.extract("portal/postgres.tar.xz", "on-postgres")?;

        let Some(_database) = site.load_dump("on-postgres")? else { return Ok(()) };
        // The release made the dump from a restored backup.
        compare_rows(&site, "on-postgres", "portal/expected.json", true).context(release.folder)?;
    }
    Ok(())
}

#[test]
#[ignore = "full tier"]
fn dealer_data_of_v9_opens_in_postgres_without_loss() -> Result<()> {
    let Some(mut site) = FixtureSite::unpack(V9)? else { return Ok(()) };
    let Some(_database) = site.load_postgres("on-postgres")? else { return Ok(()) };
    compare(&site, "on-postgres", "postgres/expected.json")
}

/// Checks that every row of the release is still there, with its values.
fn compare(site: &FixtureSite, data: &str, file: &str) -> Result<()> {
    compare_rows(site, data, file, false)
}

fn compare_rows(site: &FixtureSite, data: &str, file: &str, is_restored: bool) -> Result<()> {
    let Expected { facts, mut rows } = serde_json::from_str(&fs::read_to_string(site.fixture(file))?)?;
    let server = site.start_admin(data)?;
    // Move this test's thread into the server's network namespace.
    setns(File::open(format!("/proc/{}/ns/net", server.id()))?, CloneFlags::CLONE_NEWNET)?;

    // The login comes last, because it changes stored data.
    let login = rows.remove_entry("login").context("the fixture has no login")?;
    for (query, old_rows) in rows.into_iter().chain([login]) {
        let mut new_rows = run_query(site, data, &facts, &query).with_context(|| query.clone())?;
        ensure!(!old_rows.is_empty(), "{file} has no rows for {query}");

        for mut old in old_rows {
            old.as_object_mut()
                .context("a row is an object")?
                .retain(|key, _| !LIVE_KEYS.contains(&key.as_str()));
            // A restore invalidates the enrolment codes that were unused at the time of the backup.
            if is_restored && old["state"] == "waiting" {
                old.as_object_mut().context("a row is an object")?.remove("code_expires_at");
            }

            let index = new_rows.iter().position(|new| contains(new, &old)).with_context(|| {
                format!("{query}: no row like {old} in {:.2000}", json!(new_rows).to_string())
            })?;
            new_rows.remove(index);
        }
    }
    Ok(())
}

fn run_query(site: &FixtureSite, data: &str, facts: &Facts, query: &str) -> Result<Vec<Value>> {
    let get = |path: &str| -> Result<Value> {
        let answer = http(&format!("GET {path}"), &format!("Authorization: Bearer {}", facts.token), "")?;
        let (head, body) = answer.split_once("\r\n\r\n").context("no HTTP response")?;
        ensure!(head.contains(" 200 OK"), "{answer}");
        Ok(serde_json::from_str(body)?)
    };

    let words: Vec<&str> = query.split(' ').collect();
    Ok(match query {
        "login" => {
            let answer = http("POST /login", "Content-Type: application/x-www-form-urlencoded", LOGIN)?;
            vec![json!({"accepted": answer.contains(" 303 See Other") && answer.contains("set-cookie")})]
        }
        "OpenAPI" => routes(&get("/api/v1/openapi.json")?),
        path if path.starts_with('/') => match get(path)? {
            Value::Array(rows) => rows,
            row => vec![row],
        },
        _ if words.contains(&"csv") => {
            let cells = |line: &str| {
                line.split([',', ';']).enumerate().map(|(n, cell)| (n.to_string(), cell)).collect()
            };
            site.run("quire-admin", data, &words)?.ok()?.lines().map(cells).collect()
        }
        _ => site.rows("quire-admin", data, &words)?,
    })
}

fn http(request: &str, header: &str, body: &str) -> Result<String> {
    let mut stream = TcpStream::connect(ADMIN_CONSOLE)?;
    stream.set_read_timeout(Some(COMMAND_TIMEOUT))?;
    let head =
        format!("Host: {ADMIN_CONSOLE}\r\nConnection: close\r\nContent-Length: {}\r\n{header}", body.len());
    stream.write_all(format!("{request} HTTP/1.0\r\n{head}\r\n\r\n{body}").as_bytes())?;

    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer)
}

/// One row for each operation of an OpenAPI document, and one for each of its parameters.
fn routes(document: &Value) -> Vec<Value> {
    let mut routes = Vec::new();
    for (path, methods) in document["paths"].as_object().into_iter().flatten() {
        for (method, operation) in methods.as_object().into_iter().flatten() {
            let names = operation["parameters"]
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(|parameter| parameter["name"].as_str());
            let suffixes = names.map(|name| format!(" ?{name}")).chain([String::new()]);
            routes.extend(suffixes.map(|suffix| json!({"route": format!("{method} {path}{suffix}")})));
        }
    }
    routes
}
