//! Tests of invalid input: arguments, environment variables, settings, join tokens, data directories and
//! network packets.
//!
//! Each mistake must get a clear error and change nothing.

use anyhow::{Context, Result, ensure};
use quire_tests::cluster::{
    COMMAND_TIMEOUT, Programs, TRANSITION_TIMEOUT, TestCluster, settings, unique_loopback,
};
use quire_tests::process::{CommandOutput, child_command, free_tcp_port, run, wait};
use serde_json::{Value, json};
use std::io::Write;
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::path::{Path, PathBuf};
use std::time::Duration;

#[test]
fn cli_exits_with_2_on_wrong_usage_and_with_0_on_help() {
    let programs = Programs::find().unwrap();
    let run = |program: &str, args: &[&str]| run(&programs.path(program), args, COMMAND_TIMEOUT).unwrap();
    let wrong: [(&str, &[&str]); 17] = [
        ("quire", &["--nonsense"]),
        ("quire", &["no-such-command"]),
        ("quire", &["node", "--init", "demo"]),
        ("quire", &["discover"]),
        ("quire", &["discover", "300.1.1.1"]),
        // A multicast address.
        ("quire", &["discover", "224.0.0.1"]),
        ("quire", &["discover", "127.0.0.1", "--port", "70000"]),
        ("quire", &["discover", "127.0.0.1", "--port", "0"]),
        ("quire", &["discover", "127.0.0.1:0"]),
        // Port 9100 would print the request.
        ("quire", &["discover", "127.0.0.1", "--http-port", "9100", "--explain"]),
        // No `--v3-user`.
        ("quire", &["discover", "127.0.0.1", "--v3-auth=md5", "--v3-auth-pass=long enough"]),
        ("quire", &["discover", "127.0.0.1", "--timeout", "0s"]),
        ("quire", &["token", "create", "--ttl", "0s"]),
        (
            "quire",
            &[
                "discover",
                "127.0.0.1",
                "--v3-user",
                "u",
                "--v3-auth",
                "rot13",
                "--v3-auth-pass",
                "long enough",
            ],
        ),
        // A key extension is only for AES-192 and AES-256.
        (
            "quire",
            &[
                "discover",
                "127.0.0.1",
                "--v3-user=u",
                "--v3-auth=sha",
                "--v3-auth-pass=long enough",
                "--v3-priv=aes",
                "--v3-priv-pass=long enough",
                "--v3-priv-extension=reeder",
            ],
        ),
        ("quire-admin", &["--nonsense"]),
        ("quire-admin", &["site", "add"]),
    ];

    for (program, args) in wrong {
        let output = run(program, args);
        assert_eq!(output.code, 2, "{output:?}");
        assert!(!output.stderr.trim().is_empty() && output.stdout.is_empty(), "{output:?}");
    }

    for program in ["quire", "quire-admin"] {
        for flag in ["--help", "--version"] {
            let output = run(program, &[flag]);
            assert!(output.code == 0 && !output.stdout.is_empty(), "{output:?}");
        }
    }
}

#[test]
#[ignore = "full tier"]
fn boolean_environment_variable_accepts_common_forms_of_yes_and_no() {
    let quire = Programs::find().unwrap().path("quire");
    let explain = |value: &str, more: &[&str]| {
        let mut command = child_command(&quire);
        command.env("QUIRE_NO_HTTP", value).args(["discover", "127.0.0.1", "--explain", "--format=json"]);
        command.args(more).output().unwrap()
    };
    let ports = |value: &str, more: &[&str]| {
        let output = explain(value, more);
        let explained = serde_json::from_slice::<Value>(&output.stdout);
        explained.unwrap_or_else(|error| panic!("{value}: {error}: {output:?}"))["http_ports"].clone()
    };

    for yes in ["1", "yes", "true"] {
        assert_eq!(ports(yes, &[]), json!([]), "{yes}");
        assert_eq!(ports(yes, &["--http-port=8081"]), json!([8081]), "{yes}: the command line wins");
    }

    let both = explain("1", &["--no-http", "--http-port", "8081"]);
    assert_eq!(both.status.code(), Some(2), "{both:?}");

    for no in ["0", "no", "false", ""] {
        assert_eq!(ports(no, &["--http-port", "8081"]), json!([8081]), "{no}");
    }

    let wrong = explain("perhaps", &[]);
    assert_eq!(wrong.status.code(), Some(2), "{wrong:?}");
    assert!(String::from_utf8_lossy(&wrong.stderr).contains("QUIRE_NO_HTTP"), "{wrong:?}");
}

/// Exit code 1 instead of 2 shows that the variable was accepted, and the command then failed on its data directory.
#[test]
#[ignore = "full tier"]
fn node_and_web_admin_accept_boolean_environment_variables_and_ignore_empty_ones() {
    let programs = Programs::find().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let empty = dir.path().to_owned();
    let file = dir.path().join("file");
    std::fs::write(&file, "").unwrap();

    let known: [(&str, &str, &str, &[&str], &PathBuf); 3] = [
        ("quire", "QUIRE_DATA_DIR", "", &["status", "--data-dir"], &empty),
        ("quire-admin", "QUIRE_DATA_DIR", "", &["site", "list", "--data-dir"], &empty),
        ("quire-admin", "QUIRE_LOGIN", "1", &["serve", "--data-dir"], &file),
    ];
    for (program, variable, value, args, data_dir) in known {
        let mut command = child_command(&programs.path(program));
        let output = command.env(variable, value).args(args).arg(data_dir).output().unwrap();
        assert_eq!(output.status.code(), Some(1), "{program}: {output:?}");
    }
}

#[test]
#[ignore = "full tier"]
fn status_command_fails_and_names_the_data_directory_if_it_holds_no_node() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().display().to_string();
    let output = Programs::find().unwrap().quire(&["--data-dir", &path, "status"]).unwrap();
    assert_eq!(output.code, 1, "{output:?}");
    assert!(output.stderr.contains(&path), "{output:?}");
}

#[test]
#[ignore = "full tier"]
fn invalid_settings_change_nothing_and_the_error_names_the_line() -> Result<()> {
    let cluster = TestCluster::start(&["n1"])?;
    cluster.apply(&settings(&["127.24.0.0/24"], 1161, 400))?;
    let before = cluster.quire_any(&["settings", "show"])?.ok()?;
    ensure!(before.contains("127.24.0.0/24"), "{before}");

    let bad = [
        ("[discovery]\nsegments = [\"127.25.0.0/24\"]\nrate = \"many\"\n", "line 3"),
        ("[discovery]\nsegments = [\n  \"127.25.0.0/24\",\n  \"127.25.0.0/33\",\n]\n", "line 4"),
        ("[discovery]\nsegments = [\"127.25.0.0/24\"]\n\n[metering]\nevery = \"1s\"\n", "line 5"),
        ("[discovery]\nsegmnts = [\"127.25.0.0/24\"]\n", "line 2"),
        ("[discovery\n", "line 1"),
        // An SNMPv3 user needs the key `permission`. The error must name that key, and not show the password.
        (
            "[[snmp]]\nversion = \"3\"\nuser = \"u\"\nauth = \"sha256\"\nauth_pass = \"secret-words\"\n",
            "permission",
        ),
    ];
    for (text, expected) in bad {
        let file = cluster.scratch("bad.toml");
        std::fs::write(&file, text)?;
        let output = cluster.quire_any(&["settings", "apply", &file.display().to_string()])?;
        ensure!(output.code == 1 && output.stderr.contains(expected), "{text:?} gave {output:?}");
        ensure!(!output.stderr.contains("secret-words"), "a secret was printed: {output:?}");
    }

    let after = cluster.quire_any(&["settings", "show"])?.ok()?;
    ensure!(before == after, "settings changed from\n{before}\nto\n{after}");
    cluster.finish()
}

/// Tries to join with a new node in `data`, and returns the output of its process.
fn try_join(cluster: &TestCluster, data: &Path, token: &str) -> Result<CommandOutput> {
    let host = cluster.nodes().first().context("no node")?.listen.ip();
    join_with(cluster, data, token, SocketAddr::new(host, free_tcp_port(host)?))
}

fn join_with(cluster: &TestCluster, data: &Path, token: &str, console: SocketAddr) -> Result<CommandOutput> {
    let first = cluster.nodes().first().context("no node")?;
    let listen = SocketAddr::new(first.listen.ip(), free_tcp_port(first.listen.ip())?).to_string();
    let console = console.to_string();
    let data = data.display().to_string();
    let member = first.listen.to_string();

    let args = [
        "node",
        "--data-dir",
        &data,
        "--name",
        "late",
        "--listen",
        &listen,
        "--console",
        &console,
        "--join",
        &member,
        "--token",
        token,
    ];
    run(&cluster.programs().path("quire"), &args, TRANSITION_TIMEOUT)
}

/// `usage` defaults to the previous month, which has no readings on the day that the first site is enrolled.
#[test]
#[ignore = "full tier"]
fn usage_command_explains_that_no_device_had_been_read_in_the_month() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let programs = Programs::find()?;
    let data = dir.path().join("admin").display().to_string();
    let admin = |args: &[&str]| {
        run(&programs.path("quire-admin"), &[&["--data-dir", &data], args].concat(), COMMAND_TIMEOUT)
    };
    admin(&["site", "add", "Acme"])?.ok()?;

    let output = admin(&["usage"])?;
    ensure!(output.code == 0 && output.stderr.contains("no device had been read by then"), "{output:?}");
    Ok(())
}

/// A node that joined without its console would use up its token and become a member that never runs.
#[test]
#[ignore = "full tier"]
fn node_does_not_join_if_its_console_port_is_taken() -> Result<()> {
    let cluster = TestCluster::start(&["n1"])?;
    let token = cluster.token()?;
    let taken = cluster.node("n1")?.console;

    let output = join_with(&cluster, &cluster.scratch("late"), &token, taken)?;
    ensure!(output.code == 1 && output.stderr.contains("--console"), "{output:?}");
    ensure!(cluster.status()?.members.len() == 1, "it joined: {:?}", cluster.status()?);
    cluster.finish()
}

#[test]
#[ignore = "full tier"]
fn join_refuses_damaged_expired_used_and_revoked_tokens() -> Result<()> {
    let mut cluster = TestCluster::start(&["n1"])?;
    let valid = cluster.token()?;
    // `join` writes the token that it uses to this file.
    let file = cluster.scratch("n2.token");
    cluster.join("n2")?;
    let spent = std::fs::read_to_string(file)?;

    let expired = cluster.quire_any(&["token", "create", "--ttl", "1ms"])?.ok()?;
    let expired = expired.lines().last().context("no token")?.to_owned();

    let before = cluster.list(&["token", "list"])?;
    let revoked = cluster.token()?;
    let listed = cluster.list(&["token", "list"])?;
    let new = listed.iter().find(|row| !before.contains(row) && row["state"] == "open");
    let id = new.and_then(|row| row["id"].as_str()).context("the new token is not listed")?.to_owned();
    cluster.quire_any(&["token", "revoke", &id])?.ok()?;
    ensure!(cluster.quire_any(&["token", "revoke", &id])?.code == 1, "a token was revoked twice");

    let mut damaged = valid.clone().into_bytes();
    let middle = damaged.len() / 2;
    damaged[middle] = if damaged[middle] == b'a' { b'b' } else { b'a' };
    let damaged = String::from_utf8(damaged)?;

    for (n, token) in ["nonsense", &damaged, &expired, spent.trim(), &revoked].into_iter().enumerate() {
        let output = try_join(&cluster, &cluster.scratch(&format!("late{n}")), token)?;
        ensure!(output.code == 1 || output.code == 2, "{token} gave {output:?}");
        ensure!(!output.stderr.trim().is_empty(), "{token} was refused without a word");
    }
    ensure!(cluster.status()?.members.len() == 2, "somebody joined: {:?}", cluster.status()?);
    cluster.finish()
}

#[test]
#[ignore = "full tier"]
fn existing_data_directory_refuses_a_second_init_and_another_cluster() -> Result<()> {
    let mut ours = TestCluster::start(&["n1"])?;
    let theirs = TestCluster::start(&["n1"])?;
    let data = ours.node("n1")?.data.clone();
    let init_again = || {
        let listen = SocketAddr::new(unique_loopback(), 0).to_string();
        let data = data.display().to_string();
        let args = ["node", "--data-dir", &data, "--name", "n1", "--listen", &listen, "--init", "second"];
        run(&Programs::find()?.path("quire"), &args, COMMAND_TIMEOUT)
    };

    let while_running = init_again()?;
    ensure!(while_running.code == 1 && !while_running.stderr.is_empty(), "{while_running:?}");

    ours.stop("n1")?;
    let while_stopped = init_again()?;
    ensure!(while_stopped.code == 1 && !while_stopped.stderr.is_empty(), "{while_stopped:?}");

    let stranger = try_join(&theirs, &data, &theirs.token()?)?;
    ensure!(stranger.code == 1 && !stranger.stderr.is_empty(), "{stranger:?}");
    ensure!(theirs.status()?.members.len() == 1, "a node of another cluster joined");

    ours.restart("n1")?;
    wait("the node to lead again", TRANSITION_TIMEOUT, || {
        let status = ours.status()?;
        ensure!(status.cluster == "demo" && status.role == "leader", "{status:?}");
        Ok(())
    })?;
    theirs.finish()?;
    ours.finish()
}

/// Files of a data directory that look like certificates.
fn certificates(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
        if path.is_dir() {
            found.extend(certificates(&path)?);
        } else if name.contains("cert") || [".pem", ".crt", ".der"].iter().any(|end| name.ends_with(end)) {
            found.push(path);
        }
    }
    Ok(found)
}

#[test]
#[ignore = "full tier"]
fn a_damaged_certificate_is_named_and_the_node_does_not_start() -> Result<()> {
    let mut cluster = TestCluster::start(&["n1"])?;
    cluster.stop("n1")?;
    let data = cluster.node("n1")?.data.clone();
    let files = certificates(&data)?;
    ensure!(!files.is_empty(), "no certificate lies in {}", data.display());

    for file in files {
        let good = std::fs::read(&file)?;
        std::fs::write(&file, b"not a certificate")?;
        let args = ["node", "--data-dir", &data.display().to_string()];
        let output = run(&cluster.programs().path("quire"), &args, TRANSITION_TIMEOUT)?;
        std::fs::write(&file, good)?;

        let name = file.file_name().unwrap_or_default().to_string_lossy().into_owned();
        ensure!(output.code == 1 && output.stderr.contains(&name), "{} gave {output:?}", file.display());
    }

    cluster.restart("n1")?;
    wait("the node to lead again", TRANSITION_TIMEOUT, || {
        ensure!(cluster.status()?.role == "leader", "it does not lead");
        Ok(())
    })?;
    cluster.finish()
}

/// The first bytes of what a scanner, a browser, another TLS stack or an attacker might send.
fn hostile_packets() -> Vec<Vec<u8>> {
    let mut state = 0x2545_F491_4F6C_DD1Du64;
    let mut noise = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state as u8
    };

    let mut all = vec![
        b"GET / HTTP/1.1\r\nHost: x\r\n\r\n".to_vec(),
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(),
        vec![0x16, 0x03, 0x01, 0xFF, 0xFF, 0x01],
        vec![0x16, 0x03, 0x03, 0x00, 0x05, 0x01, 0x00, 0x00, 0x01, 0x00],
        vec![0; 70_000],
        Vec::new(),
    ];
    all.extend((0..200).map(|n| (0..n * 7).map(|_| noise()).collect()));
    all
}

#[test]
#[ignore = "full tier"]
fn node_and_web_admin_survive_hostile_packets() -> Result<()> {
    let mut cluster = TestCluster::start(&["n1"])?;
    cluster.start_admin()?;
    let node = cluster.node("n1")?;
    let admin = cluster.admin().context("no Web Admin")?;
    let listeners = [node.listen, node.console, admin.listen, admin.console];

    let udp = UdpSocket::bind((unique_loopback(), 0))?;
    for listener in listeners {
        for bytes in hostile_packets() {
            // The server may close the connection halfway, so errors of sending are ignored.
            let mut stream = TcpStream::connect_timeout(&listener, Duration::from_secs(5))
                .with_context(|| format!("{listener} no longer listens"))?;
            stream.set_write_timeout(Some(Duration::from_secs(5)))?;
            let _ = stream.write_all(&bytes);
            let _ = udp.send_to(&bytes[..bytes.len().min(1400)], listener);
        }
    }

    let status = cluster.status()?;
    ensure!(status.role == "leader" && status.quorum, "{status:?}");
    cluster.quire_admin(&["site", "list"])?.ok()?;
    cluster.finish()
}
