//! Follows one admin through the console in Chromium, starting from an empty data directory.
//!
//! No command runs on a node after its start, until the last step compares the command line's listings.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Context as _, Result, ensure};
use quire_tests::browser::TestBrowser;
use quire_tests::cluster::{Ports, TRANSITION_TIMEOUT, TestCluster, unique_loopback};
use quire_tests::process::{free_udp_port, wait};
use quire_tests::snmprec_agent::SnmprecAgent;

const COMMUNITY: &str = "s3cret \"ro\"";

/// In numeric order, which is not their order as text.
const NETWORKS: [&str; 2] = ["127.90.2.0/28", "127.90.10.0/28"];

/// Starts a printer's agent. `mac_byte` is the last byte of its MAC address.
fn printer(address: [u8; 4], port: u16, serial: &str, mac_byte: u8) -> Result<SnmprecAgent> {
    let recording = format!(
        "1.3.6.1.2.1.1.1.0|4|Example Laser 4000\n1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.32473.1\n\
         1.3.6.1.2.1.2.2.1.3.1|2|6\n1.3.6.1.2.1.2.2.1.6.1|4x|0050aa3177{mac_byte:02x}\n\
         1.3.6.1.2.1.25.3.2.1.2.1|6|1.3.6.1.2.1.25.3.1.5\n1.3.6.1.2.1.25.3.2.1.3.1|4|Example Laser 4000\n\
         1.3.6.1.2.1.43.5.1.1.17.1|4|{serial}\n\
         1.3.6.1.2.1.43.10.2.1.3.1.1|2|7\n1.3.6.1.2.1.43.10.2.1.4.1.1|65|812\n"
    );
    SnmprecAgent::start(SocketAddr::from((address, port)), COMMUNITY, &recording)
}

#[test]
#[ignore = "full tier"]
fn a_site_is_set_up_and_run_from_a_browser() -> Result<()> {
    let Some(browser) = TestBrowser::start() else { return Ok(()) };
    let port = free_udp_port(Ipv4Addr::new(127, 90, 2, 9).into())?;
    let _printers = [
        printer([127, 90, 2, 9], port, "KX7730291", 1)?,
        printer([127, 90, 2, 10], port, "KX5518842", 2)?,
        // One MAC address with two serial numbers needs the operator's review.
        printer([127, 90, 10, 1], port, "KX9046117", 3)?,
        printer([127, 90, 10, 2], port, "KX2860435", 3)?,
    ];

    let mut cluster = TestCluster::empty(unique_loopback(), Ports::Free)?;
    cluster.start_admin()?;
    browser.goto(&cluster.start_setup("n1")?);

    find_printers(&browser, port);
    dismiss_the_advice_to_connect(&browser);
    connect_to_the_web_admin(&browser, &cluster)?;
    test_a_credential(&browser);
    retire_a_device(&browser);
    edit_and_read_a_device(&browser);
    review_duplicates(&browser);
    change_the_settings(&browser);
    get_support(&browser)?;
    add_and_remove_a_node(&browser, &mut cluster)?;
    log_in_again(&browser);
    check_listings(&cluster)?;
    revoke_the_open_pages_token(&browser, &cluster)?;
    cluster.finish()
}

fn find_printers(browser: &TestBrowser, port: u16) {
    browser.inspect("setup");
    browser.fill("Cluster name", "Acme Berlin");
    browser.fill("Your name", "Ann");
    browser.click("Create the cluster");
    browser.wait_for_text("Get started");
    browser.inspect("start-empty");

    browser.fill("Other networks", "127.90.10.0/33");
    browser.fill("SNMP community", COMMUNITY);
    browser.click("Search for printers");
    browser.wait_for_text("Other networks:");
    browser.wait_for_text("Enter the community again");
    browser.inspect("start-error");

    browser.fill("Other networks", "127.90.10.0 255.255.255.240\n127.90.2.0/28");
    browser.fill("SNMP community", COMMUNITY);
    browser.click("More options");
    browser.fill("SNMP port", &port.to_string());
    browser.click("Search for printers");
    browser.wait_for_text("4 printers found");
    assert!(!browser.html().contains("s3cret"));
    browser.inspect("start-printers");
}

fn dismiss_the_advice_to_connect(browser: &TestBrowser) {
    let start_url = browser.url();
    browser.click("Cluster");
    browser.wait_for_text("Not connected to a Web Admin");
    browser.inspect("cluster-not-connected");

    browser.click("Dismiss");
    browser.wait_for_text("You can still connect");
    assert!(!browser.html().contains("Not connected"));
    browser.goto(&start_url);
}

fn connect_to_the_web_admin(browser: &TestBrowser, cluster: &TestCluster) -> Result<()> {
    let added = cluster.quire_admin(&["site", "add", "Berlin"])?.ok()?;
    let connection =
        added.lines().find_map(|line| line.strip_prefix("connect:")).context("no connection string")?;

    browser.fill("Connection string", &connection[..connection.len() - 9]);
    browser.click("Connect");
    browser.wait_for_text("Not connected to a Web Admin");
    browser.inspect("web-admin-error");

    browser.fill("Connection string", connection);
    browser.click("Connect");
    browser.wait_for_text("This site is registered as Berlin");
    browser.within("State").wait_for_text("Connected");
    browser.inspect("web-admin");

    wait("the printers at the Web Admin", TRANSITION_TIMEOUT, || {
        let devices = cluster.admin_list("devices")?;
        ensure!(devices.len() == 4, "{devices:?}");
        Ok(())
    })
}

fn test_a_credential(browser: &TestBrowser) {
    browser.click("Networks");
    assert_in_order(&browser.text(), &NETWORKS);
    browser.within(NETWORKS[0]).click("Sweep now");
    browser.wait_for_text(&format!("The sweep of {} has started", NETWORKS[0]));
    browser.inspect("networks");

    for (page, name) in [("Address ranges", "units"), ("Routes of the nodes", "reachability")] {
        browser.click("Coverage");
        browser.click(page);
        browser.wait_for_text(NETWORKS[1]);
        assert_in_order(&browser.text(), &NETWORKS);
        assert!(!browser.text().contains("any:"));
        browser.inspect(name);
    }

    browser.click("Test a credential");
    browser.fill("Device address", "127.90.2.9");
    browser.fill("Credential", "saved-1");
    browser.click("Run the test");
    browser.wait_for_text("It is a printer with the serial number KX7730291");
    browser.click("SNMPv3 user");
    browser.inspect("credential-test");
}

fn open_device(browser: &TestBrowser, text: &str) {
    browser.click("Devices");
    browser.within(text).click("Example Laser 4000");
}

fn retire_a_device(browser: &TestBrowser) {
    open_device(browser, "KX7730291");
    browser.confirm("Retire");
    browser.wait_for_text("The device is retired");
    browser.inspect("device-retired");

    browser.click("Cluster");
    browser.click("1 expired or retired");
    browser.wait_for_text("KX7730291");
    browser.inspect("devices-retired");
}

/// The read ends the device's retirement.
fn edit_and_read_a_device(browser: &TestBrowser) {
    browser.within("KX7730291").click("Example Laser 4000");
    browser.click("Read now");
    browser.wait_for_text("The device was read just now. Its total is 812.");

    browser.click("Edit");
    browser.fill("Location", "Room <7> & hall");
    browser.inspect("device-edit");
    browser.click("Save");
    browser.wait_for_text("Room <7> & hall");
    browser.inspect("device");
}

fn review_duplicates(browser: &TestBrowser) {
    let expect_devices = |count: usize| {
        browser.click("Devices");
        browser.wait_for_text(&format!("{count} devices"));
    };

    expect_devices(4);
    let table = browser.eval("document.querySelector('table').innerText");
    assert_in_order(table.as_str().unwrap_or_default(), &["127.90.2.9", "127.90.2.10", "127.90.10."]);
    browser.inspect("devices");

    browser.click("Duplicates: 1 to review");
    browser.inspect("duplicates");
    browser.click("Keep as it is");
    browser.wait_for_text("Nothing to review");
    browser.click("Undo");
    browser.wait_for_text("The decision is undone");

    browser.check("KX9046117", true);
    browser.check("KX2860435", true);
    browser.click("Merge selected");
    expect_devices(3);

    open_device(browser, "127.90.10.");
    browser.click("Merge or split");
    browser.check("Serial number KX2860435", true);
    browser.inspect("device-identity");
    browser.click("Split");
    browser.wait_for_text("The device is split in two");
    expect_devices(4);

    open_device(browser, "KX7730291");
    browser.click("Merge or split");
    browser.fill("Other device", "127.90.2.100");
    browser.click("Merge");
    browser.wait_for_text("No device has the address");
    browser.inspect("device-identity-error");
    browser.fill("Other device", "127.90.2.10");
    browser.click("Merge");
    browser.wait_for_text("The devices are merged");
    expect_devices(3);

    browser.click("Duplicates");
    browser.inspect("decisions");
    // The newest decision comes first.
    browser.click("Undo");
    expect_devices(4);
}

fn change_the_settings(browser: &TestBrowser) {
    browser.click("Settings");
    browser.open_group("readings");
    browser.fill("Read every", "2h");
    browser.click("Review changes");
    browser.wait_for_text("Read every: 1 hour → 2 hours");
    assert!(!browser.html().contains("s3cret"));
    browser.click("Save settings");

    browser.click("Settings");
    browser.open_group("readings");
    assert_eq!(browser.value("Read every"), "2h");
}

fn get_support(browser: &TestBrowser) -> Result<()> {
    browser.click("Support");
    browser.wait_for_text("checks passed");
    browser.inspect("support");
    browser.click("Download the bundle");

    let (name, bundle) = browser.download();
    let bundle = String::from_utf8_lossy(&zstd::decode_all(&bundle[..])?).into_owned();
    ensure!(name.starts_with("quire-acme-berlin-20") && name.ends_with(".tar.zst"), "{name}");
    ensure!(bundle.contains("manifest.json") && !bundle.contains("s3cret") && !bundle.contains("KX7730291"));
    Ok(())
}

fn add_and_remove_a_node(browser: &TestBrowser, cluster: &mut TestCluster) -> Result<()> {
    browser.click("Cluster");
    let first_node_url = browser.url();
    browser.click("Add a node");
    browser.click("Create a join line");
    let line = browser.value("Join line");
    assert_eq!(browser.value("On Windows, in PowerShell as administrator"), line.replace("sudo ", ""));
    browser.inspect("add-node");

    browser.goto(&cluster.start_setup("n2")?);
    browser.click("Existing cluster");
    let token = line.split_whitespace().find(|word| word.starts_with("quire1.")).unwrap_or_default();
    browser.fill("Join line", &line.replace(token, &token[..token.len() - 5]));
    browser.click("Join the cluster");
    browser.wait_for_text("The line is cut off");
    browser.inspect("setup-join");

    browser.fill("Join line", &line);
    browser.fill("Node name", "n1");
    browser.click("Join the cluster");
    browser.wait_for_text("The cluster has a node of this name already");
    assert!(!browser.html().contains(&token[token.len() - 30..]));

    browser.fill("Join line", &line);
    browser.fill("Node name", "n2");
    // This login then also holds on n1.
    browser.fill("Your name", "Ann");
    browser.click("Join the cluster");
    browser.wait_for_text("Nodes online 2 of 2");
    browser.wait_for_text("Add a node");

    // The section comes open while a node has a note, as n2 has until it has caught up.
    browser.goto(&first_node_url);
    browser.expand("Details and actions");
    browser.within("n2").click("Drain");
    browser.wait_for_text("Node n2 is drained");
    browser.wait_for_text("drained: gets no work");
    browser.inspect("cluster");

    browser.expand("Details and actions");
    browser.within("n2").click("Resume");
    browser.wait_for_text("Node n2 gets work again");

    browser.expand("Details and actions");
    browser.within("n2").confirm("Remove");
    browser.wait_for_text("Node n2 is removed");
    browser.wait_for_text("Nodes online 1 of 1");
    cluster.expect_error("removed");
    cluster.await_exit("n2").map(drop)
}

fn log_in_again(browser: &TestBrowser) {
    browser.click("Access");
    browser.click("Audit log");
    browser.wait_for_text("console, Ann");
    browser.inspect("audit");

    browser.click("Access");
    browser.fill("Role", "operator");
    browser.click("Create a token");
    let token = browser.value("New token");
    browser.inspect("access");

    browser.click("Log out");
    browser.click("Settings");
    browser.wait_for_text("Log in as an operator");
    browser.click("Log in");
    browser.inspect("login");
    browser.fill("Token", &token);
    browser.click("Log in");
    browser.wait_for_text("Log out");
    assert!(browser.url().ends_with("/settings"), "{}", browser.url());
    browser.click("Cluster");
    browser.wait_for_text("Add a node");

    browser.goto(&format!("{}nothing", browser.url()));
    browser.wait_for_text("Page not found");
    browser.inspect("not-found");
}

fn revoke_the_open_pages_token(browser: &TestBrowser, cluster: &TestCluster) -> Result<()> {
    browser.goto(&browser.url().replace("nothing", "access"));
    browser.wait_for_text("Create a token");

    for token in cluster.list(&["api-token", "list"])? {
        cluster.quire("n1", &["api-token", "revoke", token["id"].as_str().unwrap_or_default()])?.ok()?;
    }
    browser.wait_for_text("Log in as an operator");
    Ok(())
}

fn check_listings(cluster: &TestCluster) -> Result<()> {
    for entry in cluster.list(&["audit"])? {
        let by = entry["by"].as_str().unwrap_or_default();
        ensure!(
            !by.starts_with("operator") && (!by.starts_with("console") || by == "console, Ann"),
            "{entry}"
        );
    }

    let csv = |listing| cluster.quire("n1", &[listing, "--format", "csv"])?.ok();
    assert_in_order(&csv("audit")?, &["console, Ann", "Room <7>", "drained node", "removed node"]);
    assert_in_order(&csv("devices")?, &["127.90.2.9", "127.90.2.10", "127.90.10."]);
    assert_in_order(&csv("units")?, &NETWORKS);
    assert_in_order(&csv("reachability")?, &NETWORKS);
    Ok(())
}

#[track_caller]
fn assert_in_order(text: &str, parts: &[&str]) {
    let positions: Option<Vec<usize>> = parts.iter().map(|part| text.find(part)).collect();
    assert!(
        positions.is_some_and(|positions| positions.is_sorted()),
        "{parts:?} are not in this order in:\n{text}"
    );
}
