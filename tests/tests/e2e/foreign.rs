//! Interoperability tests against net-snmp's `snmpd` and snmpsim: v2c, and v3 with correct and wrong
//! credentials.
//!
//! A server that answers counts as a responder, never as a device. A test is skipped if its agent is not
//! installed.

use anyhow::{Context, Result};
use quire_test_support::{Need, skip};
use quire_tests::cluster::Programs;
use quire_tests::process::CommandOutput;
use quire_tests::world::{Recordings, Snmpd, Snmpsim};
use serde_json::Value;
use std::net::{Ipv4Addr, SocketAddr};

/// Runs `quire discover` on one agent, and returns its output and its summary.
fn discover(peer: SocketAddr, credentials: &[&str]) -> Result<(CommandOutput, Value)> {
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("summary.json");
    let target = peer.ip().to_string();
    let port = peer.port().to_string();
    let summary = file.display().to_string();

    let plain = ["discover", &target, "--port", &port, "--format", "json", "--summary", &summary];
    let output = Programs::find()?.quire(&[&plain, credentials].concat())?;
    let summary = serde_json::from_slice(&std::fs::read(&file).context("read the summary")?)?;
    Ok((output, summary))
}

fn v3<'a>(user: &'a str, auth: &'a str, privacy: &'a str) -> [&'a str; 10] {
    [
        "--v3-user",
        user,
        "--v3-auth",
        "sha256",
        "--v3-auth-pass",
        auth,
        "--v3-priv",
        "aes",
        "--v3-priv-pass",
        privacy,
    ]
}

fn start(host: Ipv4Addr) -> Result<Option<Snmpd>> {
    if Snmpd::program().is_none() {
        skip(Need::Tool, "snmpd is not installed");
        return Ok(None);
    }
    Snmpd::start(host).map(Some)
}

#[test]
#[ignore = "full tier"]
fn non_printer_snmp_agent_counts_as_a_responder_but_not_as_a_device() {
    let Some(snmpd) = start(Ipv4Addr::new(127, 22, 0, 1)).unwrap() else { return };

    let right = v3(Snmpd::USER, Snmpd::AUTH, Snmpd::PRIV);
    for credentials in [&["--v2c"][..], &["--v1"], &right] {
        let (output, summary) = discover(snmpd.address, credentials).unwrap();
        assert_eq!(summary["responders"], 1, "{credentials:?}: {summary} {output:?}");
        assert_eq!(summary["devices"], 0, "{credentials:?}: {summary}");
        assert_eq!(output.ok().unwrap(), "", "{credentials:?}");
    }
}

#[test]
#[ignore = "full tier"]
fn refused_snmp_credentials_are_reported_once_without_the_password() {
    let Some(snmpd) = start(Ipv4Addr::new(127, 22, 0, 2)).unwrap() else { return };
    let refused = [
        (v3(Snmpd::USER, "wrong-password", Snmpd::PRIV), "wrong authentication password"),
        (v3(Snmpd::USER, Snmpd::AUTH, "wrong-password"), "wrong privacy password"),
        (v3("nobody", Snmpd::AUTH, Snmpd::PRIV), "unknown user"),
    ];

    for (credentials, reason) in refused {
        // A community that the daemon ignores, so that nothing but the user can succeed.
        let all = [&credentials[..], &["--community", "not-this"]].concat();
        let (output, summary) = discover(snmpd.address, &all).unwrap();

        assert_eq!(summary["responders"], 1, "{summary}");
        assert!(!output.stderr.contains("no answer:"), "a refusal is an answer:\n{}", output.stderr);
        let line = format!("{}: user {}: {reason}", snmpd.address.ip(), credentials[1]);
        let times = output.stderr.lines().filter(|printed| printed.contains(&line)).count();
        assert_eq!(times, 1, "expected {line:?} once in\n{}", output.stderr);
        assert!(!output.stderr.contains("wrong-password"), "a secret was printed:\n{}", output.stderr);
        assert_eq!(output.stdout, "");
    }
}

#[test]
#[ignore = "full tier"]
fn v3_user_without_privacy_is_told_why_access_is_denied() {
    let host = Ipv4Addr::new(127, 22, 0, 4);
    let Some(snmpd) = start(host).unwrap() else { return };

    let without_privacy = &v3(Snmpd::USER, Snmpd::AUTH, Snmpd::PRIV)[..6];
    let (output, summary) = discover(snmpd.address, without_privacy).unwrap();

    let line = format!("{host}: user {}: access denied, ask with privacy", Snmpd::USER);
    assert!(output.stderr.contains(&line), "expected {line:?} in\n{}", output.stderr);
    assert_eq!(summary["responders"], 1, "{summary}");
}

/// `blumenthal` extends keys as net-snmp does, `reeder` as many devices do.
#[test]
#[ignore = "full tier"]
fn snmpv3_aes256_works_only_with_the_agents_key_extension_method() {
    if Recordings::snmpsim_program().is_none() {
        return;
    }

    let host = Ipv4Addr::new(127, 22, 0, 3);
    let simulation = Snmpsim::with_users(host).unwrap();
    let peer = SocketAddr::new(host.into(), simulation.port);

    for (user, other) in [("blumenthal", "reeder"), ("reeder", "blumenthal")] {
        let extended = |extension| {
            let auth = ["--v3-user", user, "--v3-auth", "sha", "--v3-auth-pass", Snmpd::AUTH];
            let privacy = ["--v3-priv", "aes256", "--v3-priv-pass", Snmpd::PRIV];
            discover(peer, &[&auth[..], &privacy, &["--v3-priv-extension", extension]].concat()).unwrap()
        };
        let (output, summary) = extended(user);
        assert_eq!(summary["responders"], 1, "{user}: {summary} {output:?}");

        let (output, _) = extended(other);
        let refused = format!("user {user}: wrong privacy password, or another priv_extension than {other}");
        assert!(output.stderr.contains(&refused), "expected {refused:?} in\n{}", output.stderr);
    }
}

#[test]
#[ignore = "full tier"]
fn printer_is_read_in_the_given_v3_context() {
    if Recordings::snmpsim_program().is_none() {
        return;
    }

    let host = Ipv4Addr::new(127, 22, 0, 33);
    let simulation = Snmpsim::with_users(host).unwrap();
    let auth = ["--v3-user", "blumenthal", "--v3-auth", "sha", "--v3-auth-pass", Snmpd::AUTH];
    let more = [
        "--v3-priv",
        "aes256",
        "--v3-priv-pass",
        Snmpd::PRIV,
        "--v3-context",
        "MFP",
        "--no-http",
        "--no-ipp",
    ];

    let (output, _) =
        discover(SocketAddr::new(host.into(), simulation.port), &[&auth[..], &more].concat()).unwrap();
    let device: Value = serde_json::from_str(&output.ok().unwrap()).unwrap();
    assert_eq!((&device["serial"], &device["counters"]["total"]), (&"CTX10001".into(), &4711.into()));
}

/// A router is such a device: one SNMP engine at many addresses, where every failed attempt counts towards a lockout.
#[test]
#[ignore = "full tier"]
fn device_with_many_addresses_gets_a_wrong_password_only_once() {
    let Some(snmpd) = start(Ipv4Addr::UNSPECIFIED).unwrap() else { return };
    let port = snmpd.address.port().to_string();
    let user = v3(Snmpd::USER, "wrong-password", Snmpd::PRIV);

    let args = [&["discover", "127.22.9.0/28", "--port", &port][..], &user].concat();
    let output = Programs::find().unwrap().quire(&args).unwrap();

    let reported =
        output.stderr.lines().filter(|line| line.contains("wrong authentication password")).count();
    assert_eq!((reported, snmpd.wrong_digests().unwrap()), (14, 1), "{}", output.stderr);
}
