//! Tests of the command line's messages: each must tell a first-time user what happened and what to do next.

use anyhow::{Context, Result, ensure};
use quire_tests::cluster::{ADMIN_LISTINGS, NODE_LISTINGS, TRANSITION_TIMEOUT, TestCluster, settings};
use quire_tests::fleet::{Fleet, FleetSpec};
use quire_tests::process::{CommandOutput, free_udp_port, http_get, wait};
use serde_json::Value;
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

/// Timeout for a sweep of two /24 networks, on a busy machine.
const SWEEP_TIMEOUT: Duration = Duration::from_secs(120);

fn ensure_says(output: CommandOutput, wanted: &[&str]) -> Result<String> {
    let printed = format!("{}{}", output.stdout, output.stderr);
    for text in wanted {
        ensure!(printed.contains(text), "no `{text}` in: {printed}");
    }
    Ok(printed)
}

#[test]
#[ignore = "full tier"]
fn cli_messages_say_what_happened_and_what_to_do_next() -> Result<()> {
    let base = Ipv4Addr::new(127, 62, 0, 1);
    let port = free_udp_port(base.into())?;
    let _fleet = Fleet::start(&FleetSpec { base, port, printers: 3, others: 0, ..FleetSpec::default() })?;
    let mut cluster = TestCluster::start(&["n1", "n2"])?;

    let socket = cluster.node("n1")?.data.join("control.sock").metadata().context("look at the socket")?;
    ensure!(socket.permissions().mode() & 0o777 == 0o600, "others may open it: {:?}", socket.permissions());

    check_settings_messages(&cluster, port)?;
    wait("the printers", SWEEP_TIMEOUT, || {
        let devices = cluster.list(&["devices"])?;
        ensure!(devices.len() == 3, "{} devices", devices.len());
        Ok(())
    })?;

    check_sweep_and_plan_messages(&cluster)?;
    check_device_messages(&cluster)?;
    check_backup_messages(&cluster)?;
    check_metrics_are_described(&cluster)?;
    check_listings_match_the_apis(&mut cluster)?;

    ensure_says(cluster.quire_any(&["drain", "n2"])?, &["n2 is drained"])?;
    ensure_says(cluster.quire_any(&["resume", "n2"])?, &["n2 gets work again"])?;

    cluster.kill("n2")?;
    ensure_says(
        cluster.quire("n2", &["status"])?,
        &["no node runs on", "start it with `quire node --data-dir"],
    )?;
    cluster.restart("n2")?;
    cluster.await_all_alive()?;
    cluster.finish()
}

fn check_settings_messages(cluster: &TestCluster, port: u16) -> Result<()> {
    ensure_says(cluster.quire_any(&["devices"])?, &["ADDRESS", "no device yet", "quire doctor"])?;
    let none = cluster.quire_any(&["settings", "show"])?;
    ensure!(none.stdout.is_empty() && none.stderr.contains("no settings were applied"), "{none:?}");

    let file = cluster.scratch("settings.toml").display().to_string();
    let text = settings(&["127.62.0.0/23"], port, 1000);
    let text = text.replace("local = false", "local = false\nexclude = [\"127.62.1.9/32\"]");
    std::fs::write(&file, text).context("write settings")?;

    let printed = ensure_says(
        cluster.quire_any(&["settings", "validate", &file])?,
        &["nothing was changed", "127.62.0.0/23"],
    )?;
    ensure!(!printed.contains("removed"), "nobody had set anything: {printed}");
    ensure!(cluster.quire_any(&["settings", "show"])?.stdout.is_empty(), "it was applied");

    cluster.quire_any(&["settings", "apply", &file])?.ok()?;
    ensure_says(cluster.quire_any(&["settings", "validate", &file])?, &["would change nothing"]).map(drop)
}

fn check_sweep_and_plan_messages(cluster: &TestCluster) -> Result<()> {
    ensure_says(
        cluster.quire_any(&["sweep", "127.62.1.0/24"])?,
        &["asked for a sweep of 1 address range\n"],
    )?;
    ensure_says(cluster.quire_any(&["sweep", "127.62.0.0/23"])?, &["asked for a sweep of 2 address ranges"])?;
    let nothing = cluster.quire_any(&["sweep", "127.99.0.0/24"])?;
    ensure!(nothing.code == 1, "{nothing:?}");

    for address in ["127.62.1.9", "::ffff:127.62.1.9"] {
        ensure_says(cluster.quire_any(&["plan", "--explain", address])?, &["never asked", "127.62.1.9/32"])?;
    }
    let explained = cluster.quire_any(&["plan", "--explain", "127.62.1.8"])?.ok()?;
    ensure!(!explained.contains("never asked"), "{explained}");
    Ok(())
}

fn check_device_messages(cluster: &TestCluster) -> Result<()> {
    let devices = cluster.list(&["devices"])?;
    let text = |n: usize, key: &str| devices[n][key].as_str().unwrap_or_default().to_owned();
    let id = text(0, "id");
    let other = text(1, "id");

    for name in [text(0, "address"), text(0, "serial"), text(0, "mac")] {
        ensure_says(cluster.quire_any(&["read", &name])?, &[&id])?;
        let shown = cluster.quire_any(&["device", "show", &name])?.ok()?;
        ensure!(shown.contains(&id) && shown.contains("evidence") && !shown.contains('{'), "{shown}");
    }
    ensure_says(cluster.quire_any(&["read", "nobody"])?, &["no device `nobody`", "serial number"])?;

    let printed = cluster.quire_any(&["merge", &id, &other])?.ok()?;
    let survivor = if printed.contains(&format!("the device is {id} now")) { &id } else { &other };
    ensure!(printed.contains(&format!("the device is {survivor} now")), "{printed}");
    for name in [&id, &other] {
        ensure_says(cluster.quire_any(&["read", name])?, &[survivor])?;
    }

    for since in ["2h", "2020-01-01", "2020-01-01T00:00:00+01:00"] {
        ensure!(!cluster.list(&["readings", "--since", since])?.is_empty(), "{since}");
    }
    let wrong = cluster.quire_any(&["readings", "--since", "soon"])?;
    ensure!(wrong.code == 2, "{wrong:?}");
    ensure_says(wrong, &["2026-12-01", "2h"]).map(drop)
}

fn check_backup_messages(cluster: &TestCluster) -> Result<()> {
    let file = cluster.scratch("quire.backup").display().to_string();
    cluster.quire_any(&["backup", &file])?.ok()?;
    let before = std::fs::read(&file).context("read the backup")?;
    let again = cluster.quire_any(&["backup", &file])?;
    ensure!(again.code == 1 && again.stderr.contains("--force"), "{again:?}");
    ensure!(std::fs::read(&file).context("read the backup")? == before, "it was replaced");
    cluster.quire_any(&["backup", &file, "--force"])?.ok().map(drop)
}

/// The other tests read these listings from the control socket and the API, without the commands.
fn check_listings_match_the_apis(cluster: &mut TestCluster) -> Result<()> {
    // An alert, a job and a bundle, so that their listings have a row.
    let rule = "[[alert]]\nname = \"any\"\nwhen = 'cluster.devices > 0'\nnotify = [\"upstream\"]\n";
    cluster.apply(&(std::fs::read_to_string(cluster.scratch("settings.toml"))? + rule))?;
    cluster.start_admin()?;
    cluster.enroll("site")?;
    cluster.job("site", &["bundle"])?;

    for (command, path) in NODE_LISTINGS {
        wait(&format!("{command:?} to print {path}"), TRANSITION_TIMEOUT, || {
            let printed = cluster.quire_any(&[command, &["--format", "json"][..]].concat())?.json()?;
            ensure_same_keys(&printed, &cluster.list(command)?)
        })?;
    }
    for command in ADMIN_LISTINGS {
        wait(&format!("`quire-admin {command}` to print the API's listing"), TRANSITION_TIMEOUT, || {
            let printed = cluster.quire_admin(&[command, "--format", "json"])?.json()?;
            ensure!(!printed.is_empty(), "it printed nothing");
            ensure_same_keys(&printed, &cluster.admin_list(command)?)
        })?;
    }
    Ok(())
}

/// Compares each row's id and keys. Other values, such as ages, change between two requests.
fn ensure_same_keys(printed: &[Value], served: &[Value]) -> Result<()> {
    let outline = |row: &Value| {
        (row["id"].clone(), row.as_object().map(|row| row.keys().cloned().collect::<BTreeSet<_>>()))
    };
    ensure!(printed.iter().map(outline).eq(served.iter().map(outline)), "{printed:?} is not {served:?}");
    Ok(())
}

fn check_metrics_are_described(cluster: &TestCluster) -> Result<()> {
    let text = wait("metrics", TRANSITION_TIMEOUT, || http_get(cluster.node("n1")?.console, "/metrics"))?.1;
    let names_after = |prefix: &str| -> Vec<String> {
        let lines = text.lines().filter_map(|line| line.strip_prefix(prefix));
        lines.filter_map(|line| line.split(' ').next().map(ToOwned::to_owned)).collect()
    };

    let with_help = names_after("# HELP ");
    let with_type = names_after("# TYPE ");
    let undescribed: Vec<_> = with_type.iter().filter(|name| !with_help.contains(name)).collect();
    ensure!(!with_type.is_empty() && undescribed.is_empty(), "{undescribed:?} have no HELP line");
    Ok(())
}
