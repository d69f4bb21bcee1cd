//! An admin enters a wrong SNMPv3 password in Chromium, reads the cause on both consoles, corrects it and sees the printers.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Context as _, Result, ensure};
use quire_test_support::{Need, skip};
use quire_tests::browser::TestBrowser;
use quire_tests::cluster::{TRANSITION_TIMEOUT, TestCluster};
use quire_tests::process::{free_udp_port, wait};
use quire_tests::world::Snmpd;
use serde_json::Value;

const SITE: &str = "Nielsen";
const PASSWORD: &str = "correct horse battery";
const NETWORK: &str = "127.174.0.1-127.174.0.10";
const CAUSE: &str = "user meter: wrong authentication password";
const FIX: &str = "Correct the user's authentication password";

#[test]
#[ignore = "full tier"]
fn both_consoles_report_a_wrong_snmpv3_password_until_it_is_corrected() -> Result<()> {
    if Snmpd::program().is_none() {
        skip(Need::Tool, "snmpd is not installed");
        return Ok(());
    }
    let Some(mut browser) = TestBrowser::start() else { return Ok(()) };
    browser.set_timeout(TRANSITION_TIMEOUT);

    let port = free_udp_port(Ipv4Addr::new(127, 174, 0, 3).into())?;
    let printer = |host: u8| {
        Snmpd::start_printer(SocketAddr::from(([127, 174, 0, host], port)), &format!("KX773029{host}"))
    };
    let printers = [printer(3)?, printer(4)?, printer(7)?];

    let mut cluster = TestCluster::start(&["n1", "n2"])?;
    cluster.start_admin()?;
    cluster.enroll(SITE)?;
    cluster.apply(&format!(
        "[discovery]\nport = {port}\nlocal = false\nhide = [\"127.174.0.7\"]\n[http]\nports = []\nchromium = false\n\
         [upstream]\nmode = \"service\"\n"
    ))?;

    enter_a_wrong_password(&browser, &cluster)?;
    read_the_cause_on_the_command_line(&cluster)?;
    read_the_cause_at_the_web_admin(&browser, &cluster)?;
    for printer in &printers {
        ensure!(printer.wrong_digests()? == 1, "the login was repeated");
    }

    browser.click("Edit the credentials");
    browser.fill("Authentication password", Snmpd::AUTH);
    browser.click("Review changes");
    browser.click("Send to site");
    browser.click("Overview");

    browser.click("Networks");
    browser.wait_for_text("2 printers, 8 without an answer");
    browser.wait_for_no_text("Login rejected");
    browser.inspect("admin-networks-corrected");

    browser.click("Devices");
    browser.wait_for_text("KX7730294");
    wait("the alerts to clear", TRANSITION_TIMEOUT, || {
        ensure!(open_alerts(&cluster.list(&["alerts"])?).is_empty());
        Ok(())
    })?;
    cluster.finish()
}

fn open_alerts(alerts: &[Value]) -> Vec<&str> {
    let is_open = |alert: &&Value| alert["name"] == "login rejected" && alert["state"] == "open";
    alerts.iter().filter(is_open).filter_map(|alert| alert["what"].as_str()).collect()
}

fn enter_a_wrong_password(browser: &TestBrowser, cluster: &TestCluster) -> Result<()> {
    let token = cluster.quire_any(&["api-token", "create", "--role", "operator"])?.ok()?;
    browser.goto(&format!("http://{}/login", cluster.node("n1")?.console));
    browser.fill("Token", token.trim());
    browser.click("Log in");

    browser.click("Settings");
    browser.click("Add a network");
    browser.fill("Network", "127.174.0.1-10");
    browser.open_group("snmp");
    browser.click("Add an SNMP credential");
    for (label, value) in [
        ("SNMP version", "3"),
        ("User", Snmpd::USER),
        ("Authentication", "SHA-256"),
        ("Authentication password", "mistyped password"),
        ("Encryption", "AES-128"),
        ("Encryption password", Snmpd::PRIV),
        ("Permitted by", "Ann"),
    ] {
        browser.within("Credential 1").fill(label, value);
    }

    browser.click("Review changes");
    browser.click("Save settings");

    browser.click("Cluster");
    browser.click("Networks");
    for text in
        [NETWORK, "Login rejected", &format!("3 rejected logins: {CAUSE}"), "127.174.0.4, 127.174.0.7", FIX]
    {
        browser.wait_for_text(text);
    }
    browser.inspect("node-networks-rejected");
    Ok(())
}

fn read_the_cause_on_the_command_line(cluster: &TestCluster) -> Result<()> {
    wait("the second node and the alerts", TRANSITION_TIMEOUT, || {
        let networks = cluster.list_of("n2", &["networks"])?;
        ensure!(
            networks.len() == 1 && networks[0]["summary"] == "3 rejected logins, 7 without an answer",
            "{networks:?}"
        );
        ensure!(open_alerts(&cluster.list(&["alerts"])?).len() == 2, "one is for the hidden address");
        Ok(())
    })?;

    let doctor = cluster.quire("n2", &["doctor", "--format", "json"])?;
    let finding = doctor.stdout.lines().find(|line| line.contains(CAUSE)).context("no finding")?;
    ensure!(doctor.code == 1 && finding.contains("127.174.0.7") && finding.contains(FIX), "{doctor:?}");

    let file = cluster.scratch("support.tar.zst");
    cluster.quire("n1", &["bundle", &file.display().to_string()])?.ok()?;
    let (files, _) = crate::bundle::unpack(&file)?;
    ensure!(files["doctor.jsonl"].contains(CAUSE) && !files["doctor.jsonl"].contains("127.174.0.3"));
    ensure!(files["logs/n2.txt"].contains("n2") && !files.contains_key("missing-logs.txt"));
    Ok(())
}

fn read_the_cause_at_the_web_admin(browser: &TestBrowser, cluster: &TestCluster) -> Result<()> {
    let file = cluster.scratch("password");
    std::fs::write(&file, PASSWORD)?;
    let password = format!("@{}", file.display());
    cluster
        .quire_admin(&["user", "add", "ann@example.com", "--role", "operator", "--password", &password])?
        .ok()?;

    browser.goto(&format!("http://{}/login", cluster.admin().context("no Web Admin")?.console));
    browser.fill("Email", "ann@example.com");
    browser.fill("Password", PASSWORD);
    browser.click("Log in");

    browser.click("Alerts");
    browser.wait_for_text(&format!("{NETWORK}: {CAUSE}"));
    browser.inspect("admin-alerts-rejected");

    browser.click("Sites");
    browser.click(SITE);
    for text in [
        "Login rejected",
        &format!("2 rejected logins: {CAUSE}"),
        &format!("2 devices in {NETWORK} rejected"),
        FIX,
    ] {
        browser.wait_for_text(text);
    }
    ensure!(!browser.html().contains("127.174.0.7"), "it is hidden");
    browser.inspect("admin-overview-rejected");
    Ok(())
}
