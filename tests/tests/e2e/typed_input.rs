//! Tests of input in the forms in which people save and type it, of the spellings of alert rules, and of `quire read
//! --wait`.

use anyhow::{Context, Result, ensure};
use quire_tests::cluster::{COMMAND_TIMEOUT, Programs, TRANSITION_TIMEOUT, TestCluster, unique_loopback};
use quire_tests::process::{child_command, run, wait};
use quire_tests::snmprec_agent::SnmprecAgent;
use serde_json::{Value, json};
use std::io::{Read as _, Write as _};
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

/// A printer with a black toner, whose location is a spreadsheet formula.
fn printer(total: u64) -> String {
    format!(
        "1.3.6.1.2.1.1.1.0|4|HP LaserJet 400\n1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.99999.1\n1.3.6.1.2.1.1.6.0|4|=2*21\n\
         1.3.6.1.2.1.25.3.2.1.2.1|6|1.3.6.1.2.1.25.3.1.5\n1.3.6.1.2.1.25.3.2.1.3.1|4|HP LaserJet 400\n\
         1.3.6.1.2.1.43.5.1.1.17.1|4|VNB3K12345\n1.3.6.1.2.1.43.10.2.1.4.1.1|65|{total}\n\
         1.3.6.1.2.1.43.11.1.1.6.1.1|4|Black Toner\n1.3.6.1.2.1.43.11.1.1.8.1.1|2|100\n1.3.6.1.2.1.43.11.1.1.9.1.1|2|40\n"
    )
}

/// Encodes a text as Windows PowerShell saves it.
fn utf16(text: &str) -> Vec<u8> {
    format!("\u{feff}{}", text.replace('\n', "\r\n")).encode_utf16().flat_map(u16::to_le_bytes).collect()
}

/// Writes a file and returns its path.
fn save(dir: &Path, name: &str, bytes: impl AsRef<[u8]>) -> Result<String> {
    std::fs::write(dir.join(name), bytes)?;
    Ok(dir.join(name).display().to_string())
}

#[test]
#[ignore = "full tier"]
fn discover_accepts_common_notations_of_targets_and_exclusions() -> Result<()> {
    let programs = Programs::find()?;
    let dir = tempfile::tempdir()?;
    let list = save(
        dir.path(),
        "list",
        utf16("# floor 2\n127.1.9.1 – 127.1.9.10\n127.1.8.0\t255.255.255.252 # lab\n"),
    )?;
    let explain = |words: &str| {
        let words = words.replace("FILE", &list);
        let mut args = vec!["discover", "--explain", "--format=json"];
        args.extend(words.split(' '));
        programs.quire(&args)
    };

    for (words, addresses, excluded) in [
        ("127.1.0.0/16 --exclude 127.1.9.0 255.255.255.0", 65_278, 256),
        ("--exclude=127.1.9.0 0.0.0.255 127.1.*.*", 65_278, 256),
        ("127.1.9.x --exclude 127.1.9.1 - 127.1.9.50 --exclude 127.1.9.60, 127.1.9.61", 202, 52),
        ("127.1.0.0 255.255.255.0", 254, 0),
        ("127.1.0.1\r 127.001.000.002\r http://127.1.0.3/ localhost", 4, 0),
        ("@FILE", 12, 0),
        ("127.1.9.0/24 --exclude @FILE --timeout 1.5s", 244, 10),
    ] {
        let plan = &explain(words)?.json()?[0];
        ensure!(plan["addresses"] == addresses && plan["excluded"] == excluded, "{words}: {plan}");
    }

    for (words, fix) in [
        ("127.1.0.0/16 --exclude 127.1.9.1 127.1.9.2", "repeat --exclude"),
        ("127.1.0.0/16 --exclude 127.1.9.0 --exclude 255.255.255.0", "is a netmask"),
        ("127.1.0.0/16 --exclude 127.1.9.0 24", "is not a target"),
        ("127.1.0.0 255.0.255.0", "write the prefix length"),
    ] {
        let output = explain(words)?;
        ensure!(output.code == 2 && output.stderr.contains(fix), "{output:?}");
    }

    let mut piped = child_command(&programs.path("quire"));
    let piped = piped
        .args(["discover", "-", "--explain", "--format=json"])
        .stdin(std::fs::File::open(&list)?)
        .output()?;
    ensure!(serde_json::from_slice::<Value>(&piped.stdout)?["addresses"] == 12, "{piped:?}");
    Ok(())
}

#[test]
#[ignore = "full tier"]
fn snmp_recordings_and_profile_scripts_are_read_in_every_text_encoding() -> Result<()> {
    let programs = Programs::find()?;
    let dir = tempfile::tempdir()?;
    let profile =
        save(dir.path(), "p.rhai", utf16("//! name: plain\n//! version: 1\n//! match: object-id E.99999\n"))?;
    let text = printer(900).replace("=2*21", "Küche");
    let latin1: Vec<u8> = text.chars().map(|c| u8::try_from(c).unwrap()).collect();

    for file in [
        utf16(&text),
        latin1,
        text.replace('\n', "\r").into(),
        format!("\u{feff}{}", text.replace('\n', " \r\n")).into(),
    ] {
        let recording = save(dir.path(), "r.snmprec", &file)?;
        let report = programs
            .quire(&["script", "test", &profile, "--recording", &recording, "--format=json"])?
            .json()?;
        let reading = &report[0]["reading"];
        ensure!(reading["location"] == "Küche" && reading["counters"]["total"] == 900, "{file:?}: {reading}");
    }
    Ok(())
}

#[test]
#[ignore = "full tier"]
fn a_requested_read_prints_the_reading_or_fails_for_a_silent_device() -> Result<()> {
    let agent = SnmprecAgent::start(SocketAddr::new(unique_loopback(), 0), "public", &printer(900))?;
    let address = agent.address;
    let cluster = TestCluster::start(&["n1", "n2"])?;
    let dir = tempfile::tempdir()?;
    apply_loosely_typed_settings(&cluster, address, dir.path())?;

    let read = |node: &str, format: &str| {
        let data = cluster.node(node)?.data.display().to_string();
        let args = ["--data-dir", &data, "read", "VNB3K12345", "--wait", "--format", format];
        run(&cluster.programs().path("quire"), &args, Duration::from_secs(90))
    };
    let mut agent = Some(agent);
    for (node, total) in [("n1", 901), ("n2", 902)] {
        wait("the node to know the device", TRANSITION_TIMEOUT, || {
            cluster.quire(node, &["device", "show", "VNB3K12345"])?.ok()
        })?;
        drop(agent.take());
        agent = Some(SnmprecAgent::start(address, "public", &printer(total))?);
        let device = &read(node, "json")?.json()?[0];
        ensure!(device["counters"]["total"] == total && device["location"] == "=2*21", "{node}: {device}");
    }

    let csv = read("n1", "csv")?.ok()?;
    let table = read("n2", "table")?.ok()?;
    ensure!(csv.contains(",'=2*21,") && csv.contains(",902,"), "{csv}");
    ensure!(table.contains("902") && table.contains("Black Toner"), "{table}");

    drop(agent);
    let silent = read("n2", "json")?;
    ensure!(
        silent.code == 1 && silent.stdout.is_empty() && silent.stderr.contains("does not answer at"),
        "{silent:?}"
    );
    cluster.finish()
}

/// Applies settings in lenient spellings for the printer at `address`. Checks that their alert rules match, and that
/// they are stored in canonical form.
fn apply_loosely_typed_settings(cluster: &TestCluster, address: SocketAddr, dir: &Path) -> Result<()> {
    let ip = address.ip();
    let rules = [
        "supply.color == \"Black\"",
        "device.vendor == \"Hewlett-Packard\" && device.serial == \"vnb3k12345\"",
        "device.address == \"127.*\" && device.silent_for < 2 days",
        "device.address != \"127.0.0.0/8\"",
    ];
    let alerts: String = rules
        .iter()
        .enumerate()
        .map(|(n, when)| format!("[[alert]]\nname = \"r{n}\"\nwhen = '{when}'\nnotify = []\n"))
        .collect();
    let settings = format!(
        "[discovery]\nsegments = [\"{ip} 255.255.255.255\"]\nlocal = false\nport = {}\n[metering]\nevery = \"1 day\"\n\
         [http]\nports = []\nchromium = false\n[[snmp]]\nversion = 2\ncommunity = \"public\"\n\
         [alerts]\nbuiltin = \"no\"\n{alerts}",
        address.port()
    );

    cluster.quire_any(&["settings", "apply", &save(dir, "s.toml", utf16(&settings))?])?.ok()?;
    wait("the rules that match to open", TRANSITION_TIMEOUT, || {
        let mut open: Vec<String> =
            cluster.list(&["alerts"])?.iter().map(|row| row["name"].to_string()).collect();
        open.sort();
        ensure!(open == ["\"r0\"", "\"r1\"", "\"r2\""], "{open:?}");
        Ok(())
    })?;

    // Nodes of the last release read only these spellings.
    let stored = cluster.quire_any(&["settings", "show"])?.ok()?;
    for canonical in [&format!("\"{ip}/32\""), "every = \"1d\"", "version = \"2c\"", "silent_for < 2d"] {
        ensure!(stored.contains(canonical), "{canonical} is not in {stored}");
    }

    let mistyped = save(dir, "s.toml", settings.replace("Black", "blak"))?;
    let refused = cluster.quire_any(&["settings", "apply", &mistyped])?;
    ensure!(refused.code == 1 && refused.stderr.contains("is never \"blak\""), "{refused:?}");
    Ok(())
}

#[test]
#[ignore = "full tier"]
fn secret_from_a_file_is_the_same_in_every_encoding() -> Result<()> {
    let cluster = TestCluster::start(&["n1"])?;
    let dir = tempfile::tempdir()?;
    let agent = SnmprecAgent::start(SocketAddr::new(unique_loopback(), 0), "two words", &printer(900))?;
    let target = agent.address.to_string();
    let discover = |file: &[u8]| {
        let community = format!("@{}", save(dir.path(), "community", file)?);
        let quiet = ["--v2c", "--no-http", "--no-ipp", "--format=json"];
        cluster.programs().quire(&[&["discover", &target, "--community", &community][..], &quiet].concat())
    };

    for file in [&utf16("two words\n")[..], "\u{feff}two words \r\n".as_bytes()] {
        ensure!(discover(file)?.json()?.len() == 1, "{file:?}");
    }

    let refused = discover(b"public\ntwo words\n")?;
    ensure!(
        refused.code == 2 && refused.stderr.contains("two lines") && !refused.stderr.contains("words"),
        "{refused:?}"
    );

    // Release 0.1.0 kept a file's byte order mark in the passphrase. Such a backup must open without the mark.
    let mut socket = UnixStream::connect(cluster.node("n1")?.data.join("control.sock"))?;
    let body = json!({ "passphrase": "\u{feff}two words" }).to_string();
    let head = "POST /control/backup HTTP/1.0\r\nContent-Type: application/json";
    write!(socket, "{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len())?;

    let mut response = Vec::new();
    socket.set_read_timeout(Some(Duration::from_secs(120)))?;
    socket.read_to_end(&mut response)?;
    let body_start = response.windows(4).position(|bytes| bytes == b"\r\n\r\n").context("no response")? + 4;
    let backup = save(dir.path(), "backup", &response[body_start..])?;

    let data = dir.path().join("restored").display().to_string();
    let listen = format!("{}:0", unique_loopback());
    let args = ["--data-dir", &data, "restore", &backup, "--listen", &listen, "--passphrase", "two words"];
    run(&cluster.programs().path("quire"), &args, Duration::from_secs(120))?.ok()?;
    cluster.finish()
}

#[test]
#[ignore = "full tier"]
fn admin_commands_accept_variant_spellings_of_site_names_and_dates() -> Result<()> {
    let programs = Programs::find()?;
    let dir = tempfile::tempdir()?;
    let data = dir.path().join("admin").display().to_string();
    let admin = |args: &[&str]| {
        run(&programs.path("quire-admin"), &[&["--data-dir", &data], args].concat(), COMMAND_TIMEOUT)
    };

    admin(&["site", "add", "A\u{30a}berg A/S"])?.ok()?;
    ensure!(admin(&["site", "add", "Åberg A/S"])?.code == 1, "one name was added twice");

    let month = admin(&["usage", "--month", "2025-11"])?;
    ensure!(month.stderr.contains("from 2025-11-01T00:00:00.000Z to 2025-12-01T00:00"), "{month:?}");
    let usage = admin(&["usage", "--site", "åberg a/s", "--from", "2025-11", "--to", "15.12.2025"])?;
    ensure!(
        usage.code == 0 && usage.stderr.contains("from 2025-11-01T00:00:00.000Z to 2025-12-15T"),
        "{usage:?}"
    );

    let settings = save(dir.path(), "s.toml", utf16("[metering]\nevery = \"2h\"\n"))?;
    admin(&["job", "Åberg A/S", "settings", &settings])?.ok()?;
    ensure!(admin(&["jobs", "--site", "A\u{30a}berg A/S", "--format=json"])?.json()?.len() == 1);
    Ok(())
}
