//! Tests of `quire record`: what it writes for a made-up device, what it requests, and what `script test` reads from
//! the recording.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Result, ensure};
use quire_test_support::{Need, skip};
use quire_tests::cluster::Programs;
use quire_tests::process::{free_udp_port, run};
use quire_tests::snmprec_agent::SnmprecAgent;
use quire_tests::world::Snmpd;

const COMMUNITY: &str = "r3adonly";

/// A Kyocera with its identity in many places, jobs in known and unknown tables, and secrets.
const DEVICE: &str = "\
1.3.6.1.2.1.1.1.0|4|KYOCERA Printing System;S/N RH28Y00024;host prn-payroll at 10.44.7.19;KM65E2B9
1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.1347.41
1.3.6.1.2.1.1.4.0|4|Maria Quintero <maria@initech.example>
1.3.6.1.2.1.1.5.0|4|prn-payroll.initech.example
1.3.6.1.2.1.1.6.0|4|Lindenstrasse 14
1.3.6.1.2.1.2.2.1.3.1|2|6
1.3.6.1.2.1.2.2.1.6.1|4x|0017c865e2b9
1.3.6.1.2.1.4.20.1.1.10.44.7.19|64|10.44.7.19
1.3.6.1.2.1.4.20.1.3.10.44.7.19|64|255.255.255.0
1.3.6.1.2.1.4.22.1.2.1.10.44.7.1|4x|a4bb6d112233
1.3.6.1.2.1.25.3.2.1.2.1|6|1.3.6.1.2.1.25.3.1.5
1.3.6.1.2.1.25.3.2.1.3.1|4|TASKalfa 4053ci
1.3.6.1.2.1.43.5.1.1.16.1|4|Payroll copier
1.3.6.1.2.1.43.5.1.1.17.1|4|RH28Y00024
1.3.6.1.2.1.43.10.2.1.3.1.1|2|7
1.3.6.1.2.1.43.10.2.1.4.1.1|65|76498
1.3.6.1.2.1.43.11.1.1.5.1.1|2|3
1.3.6.1.2.1.43.11.1.1.6.1.1|4|TK-8527K
1.3.6.1.2.1.43.11.1.1.8.1.1|2|30000
1.3.6.1.2.1.43.11.1.1.9.1.1|2|12000
1.3.6.1.2.1.43.16.5.1.2.1.1|4|Printing salaries.xlsx
1.3.6.1.4.1.1347.40.10.1.1.7.1|64|10.44.7.1
1.3.6.1.4.1.1347.40.10.2.4.1.2.1.1|4x|fe800000000000000217c8fffe65e2b9
1.3.6.1.4.1.1347.40.26.2.1.3.1|4|wr1tecommunity
1.3.6.1.4.1.1347.42.2.1.1.1.2.1.1|4|A3
1.3.6.1.4.1.1347.42.3.1.2.1.1.1.1|2|50000
1.3.6.1.4.1.1347.42.3.1.2.1.1.1.3|2|26064
1.3.6.1.4.1.1347.43.5.1.1.28.1|4|RH28Y00024
1.3.6.1.4.1.1347.43.10.1.1.12.1.1|2|76064
1.3.6.1.4.1.1347.47.6.1.1.4.1|4|salaries.xlsx
1.3.6.1.4.1.1347.47.6.1.1.9.1|2|31337
1.3.6.1.4.1.2699.1.1.1.3.1.1.9.1.1|4|mquintero
1.3.6.1.4.1.99999.1.1.1.2.1|4|dismissal-letter.docx
1.3.6.1.4.1.99999.2.0|4|r3adonly
1.3.6.1.4.1.99999.3.0|4x|68756e7465723200ff
1.3.6.1.4.1.99999.4.0|4|52483238593030303234
1.3.6.1.4.1.99999.5.1.1.2.0.23.200.101.226.185|2|1
1.3.6.1.4.1.99999.6.1.1.2.192.168.77.31|2|1
1.3.6.1.4.1.99999.7.1.1.2.6.115.101.99.114.101.116|2|1
1.3.6.1.4.1.99999.8.0|66|170657555
1.3.6.1.4.1.99999.9.0|65|4242
1.3.6.1.6.3.18.1.1.1.2.1|4|wr1tecommunity";

/// None of these may be in the recording, as text or in hex.
const PRIVATE: &str = "RH28Y00024 payroll 10.44.7 0a2c0713 65e2b9 quintero initech lindenstrasse a4bb6d salaries \
    wr1tecommunity 31337 dismissal r3adonly hunter2 200.101.226.185 192.168.77.31 115.101.99.114 170657555 127.71.0.1";

const PROFILE: &str = "//! name: mine\n//! version: 1\n//! match: family kyocera\nlog(\"\" + get(\"1.3.6.1.4.1.99999.9.0\"));\n";

fn agent(host: Ipv4Addr, lines: &str) -> Result<SnmprecAgent> {
    SnmprecAgent::start(SocketAddr::from((host, 0)), COMMUNITY, lines)
}

#[test]
fn snmp_recording_has_the_counters_and_supplies_and_nothing_private() -> Result<()> {
    let programs = Programs::find()?;
    let dir = tempfile::tempdir()?;
    let device = agent(Ipv4Addr::new(127, 71, 0, 1), DEVICE)?;
    let target = device.address.to_string();
    let access = [target.as_str(), "--community", COMMUNITY];

    let live = programs
        .quire(&[&["discover", "--no-http", "--no-ipp", "--format", "json"], &access[..]].concat())?
        .json()?;
    ensure!(live.len() == 1 && live[0]["counters"]["color"] == 26064, "{live:?}");

    for version in ["--v2c", "--v1"] {
        let text = programs.quire(&[&["record", version], &access[..]].concat())?.ok()?;
        for private in PRIVATE.split_whitespace() {
            let hex: String = private.bytes().map(|byte| format!("{byte:02x}")).collect();
            let found = [private.to_lowercase(), hex].iter().any(|form| text.to_lowercase().contains(form));
            ensure!(!found, "{private} is in\n{text}");
        }

        for kept in [
            "1347.42.2.1.1.1.2.1.1|4|A3\n",
            "4.20.1.1.192.0.2.2|64|192.0.2.2\n",
            "43.5.1.1.17.1|4|SN00000001\n",
        ] {
            ensure!(text.contains(kept), "no {kept} in\n{text}");
        }

        let profile = dir.path().join("mine.rhai");
        let recording = dir.path().join("device.snmprec");
        std::fs::write(&profile, PROFILE)?;
        std::fs::write(&recording, &text)?;
        let profile = profile.display().to_string();
        let recording = recording.display().to_string();
        let tested = programs
            .quire(&["script", "test", &profile, "--recording", &recording, "--format", "json"])?
            .json()?;
        for key in ["vendor", "model", "counters", "supplies"] {
            ensure!(tested[0]["reading"][key] == live[0][key], "{key}: {} is not {}", tested[0], live[0]);
        }
        ensure!(
            tested[0]["log"].to_string().contains("4242"),
            "a number that no profile knows: {}",
            tested[0]
        );
    }

    let private_subtrees = [
        "1.3.6.1.4.1.1347.47",
        "1.3.6.1.4.1.1347.40.26",
        "1.3.6.1.4.1.2699.1.1",
        "1.3.6.1.6",
        "1.3.6.1.2.1.4.22",
    ];
    let mut asked = device.requested();
    asked.retain(|oid| private_subtrees.iter().any(|root| oid.starts_with(root)));
    ensure!(asked.is_empty(), "it asked for {asked:?}");
    Ok(())
}

#[test]
#[ignore = "full tier"]
fn record_command_stops_at_its_limit_and_reports_it() -> Result<()> {
    let row = |n: u32| format!("\n1.3.6.1.4.1.99998.{}.1.1.2.{n}|2|7", n % 8);
    let device = agent(
        Ipv4Addr::new(127, 71, 0, 2),
        &format!("{DEVICE}{}", (0..24_000).map(row).collect::<String>()),
    )?;

    let target = device.address.to_string();
    let args = ["record", &target, "--community", COMMUNITY, "--rate", "0"];
    // On a busy machine, 20,000 values take longer than other commands may.
    let output = run(&Programs::find()?.path("quire"), &args, Duration::from_secs(300))?;

    let lines = output.stdout.lines().count();
    ensure!(output.code == 0 && output.stderr.contains("reached its limit"), "{}", output.stderr);
    ensure!((19_000..21_000).contains(&lines) && output.stdout.contains("|2|76064\n"), "{lines} lines");
    Ok(())
}

#[test]
fn record_command_prints_only_an_error_for_a_silent_device_or_an_address_range() -> Result<()> {
    let silent = format!("127.71.0.3:{}", free_udp_port(Ipv4Addr::new(127, 71, 0, 3).into())?);
    for (target, code, reason) in [(silent.as_str(), 1, "--community"), ("127.71.0.0/30", 2, "one device")] {
        let output = Programs::find()?.quire(&["record", target, "--timeout", "100ms", "--retries", "0"])?;
        ensure!(
            output.code == code && output.stdout.is_empty() && output.stderr.contains(reason),
            "{output:?}"
        );
    }
    Ok(())
}

#[test]
fn record_command_works_with_snmpv3_and_sends_a_wrong_password_only_once() -> Result<()> {
    if Snmpd::program().is_none() {
        skip(Need::Tool, "snmpd is not installed");
        return Ok(());
    }

    let snmpd = Snmpd::start(Ipv4Addr::new(127, 71, 0, 4))?;
    let record = |password: &str| {
        let target = snmpd.address;
        let user = Snmpd::USER;
        let privacy = Snmpd::PRIV;
        let line = format!(
            "record {target} --v3-user {user} --v3-auth sha256 --v3-auth-pass {password} --v3-priv aes --v3-priv-pass {privacy}"
        );
        Programs::find()?.quire(&line.split(' ').collect::<Vec<_>>())
    };

    let right = record(Snmpd::AUTH)?;
    ensure!(right.code == 0 && right.stderr.contains("for a printer"), "{}", right.stderr);
    ensure!(
        right.stdout.contains("1.3.6.1.2.1.1.6.0|4|location\n") && !right.stdout.contains("bench"),
        "{}",
        right.stdout
    );

    let wrong = record("wrong-password")?;
    ensure!(wrong.code == 1 && wrong.stdout.is_empty() && wrong.stderr.contains("user meter"), "{wrong:?}");
    ensure!(snmpd.wrong_digests()? == 1, "{} wrong digests", snmpd.wrong_digests()?);
    Ok(())
}

#[test]
#[ignore = "full tier"]
fn script_learn_prints_a_profile_for_the_panels_meters_and_none_for_false_ones() -> Result<()> {
    let programs = Programs::find()?;
    let device = agent(Ipv4Addr::new(127, 71, 0, 9), &DEVICE.replace("1347.42.3.", "1347.42.7."))?;
    let target = device.address.to_string();
    let learn = |mono, color| {
        programs.quire(&[
            "script",
            "learn",
            &target,
            "--community",
            COMMUNITY,
            "--mono",
            mono,
            "--color",
            color,
        ])
    };

    let profile = learn("49,980", "26060")?.ok()?;
    let counters = "//! mono: E.1347.42.7.1.2.1.1.1.1\n//! color: E.1347.42.7.1.2.1.1.1.3";
    ensure!(profile.contains(counters), "{profile}");
    ensure!(!PRIVATE.split_whitespace().any(|private| profile.contains(private)), "{profile}");

    let refused = learn("50064", "26000")?;
    ensure!(refused.code == 1 && refused.stdout.is_empty(), "{}", refused.stderr);
    Ok(())
}
