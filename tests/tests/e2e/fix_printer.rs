//! *Fix this printer* in a browser, against a real node.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Context as _, Result, ensure};
use quire_tests::browser::TestBrowser;
use quire_tests::cluster::{TRANSITION_TIMEOUT, TestCluster};
use quire_tests::process::{free_udp_port, wait};
use quire_tests::snmprec_agent::SnmprecAgent;

const SITE: &str = "Office";
const PASSWORD: &str = "correct horse battery";
const MODEL: &str = "Example Colour 500";
const SERIAL: &str = "FX7730291";
const HIDDEN_SERIAL: &str = "FX5518842";
const SEARCH: &str = "A number from the panel, or a word";

/// Starts a colour printer whose meters no profile reads.
fn printer(host: u8, port: u16, serial: &str) -> Result<SnmprecAgent> {
    let recording = format!(
        "1.3.6.1.2.1.1.1.0|4|{MODEL}\n1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.32473.1\n\
         1.3.6.1.2.1.25.3.2.1.2.1|6|1.3.6.1.2.1.25.3.1.5\n1.3.6.1.2.1.25.3.2.1.3.1|4|{MODEL}\n\
         1.3.6.1.2.1.43.5.1.1.17.1|4|{serial}\n\
         1.3.6.1.2.1.43.10.2.1.3.1.1|2|7\n1.3.6.1.2.1.43.10.2.1.4.1.1|65|61287\n\
         1.3.6.1.2.1.43.11.1.1.5.1.1|2|3\n1.3.6.1.2.1.43.11.1.1.6.1.1|4|Cyan Toner\n\
         1.3.6.1.2.1.43.11.1.1.8.1.1|2|100\n1.3.6.1.2.1.43.11.1.1.9.1.1|2|80\n\
         1.3.6.1.4.1.32473.2.1.0|65|48210\n1.3.6.1.4.1.32473.2.2.0|65|13077\n"
    );
    SnmprecAgent::start(SocketAddr::from(([127, 93, 9, host], port)), "public", &recording)
}

/// Logs in as an operator, and returns the URL of the Web Admin.
fn log_in(browser: &TestBrowser, cluster: &TestCluster) -> Result<String> {
    let file = cluster.scratch("password");
    std::fs::write(&file, PASSWORD)?;
    let password = format!("@{}", file.display());
    cluster
        .quire_admin(&["user", "add", "ann@example.com", "--role", "operator", "--password", &password])?
        .ok()?;

    let console = format!("http://{}", cluster.admin().context("no Web Admin")?.console);
    browser.goto(&format!("{console}/login"));
    browser.fill("Email", "ann@example.com");
    browser.fill("Password", PASSWORD);
    browser.click("Log in");
    Ok(console)
}

#[test]
#[ignore = "full tier"]
fn dealer_finds_the_meters_tries_a_profile_and_sees_its_error_on_the_printer() -> Result<()> {
    let Some(mut browser) = TestBrowser::start() else { return Ok(()) };
    browser.set_timeout(TRANSITION_TIMEOUT);
    let port = free_udp_port(Ipv4Addr::new(127, 93, 9, 5).into())?;
    let _printers = [printer(5, port, SERIAL)?, printer(6, port, HIDDEN_SERIAL)?];

    let mut cluster = TestCluster::start(&["n1"])?;
    cluster.start_admin()?;
    cluster.enroll_by(&["site", "add", SITE])?;
    cluster.apply(&format!(
        "[metering]\nevery = \"24h\"\n[http]\nports = []\nchromium = false\n\
         [discovery]\nsegments = [\"127.93.9.0/29\"]\nhide = [\"127.93.9.6\"]\nlocal = false\nport = {port}\n"
    ))?;
    wait("the printers", TRANSITION_TIMEOUT, || {
        ensure!(cluster.list(&["devices"])?.len() == 2 && cluster.admin_list("devices")?.len() == 1);
        Ok(())
    })?;

    let console = log_in(&browser, &cluster)?;
    browser.goto(&format!("{console}/devices"));
    browser.within(SERIAL).click(MODEL);
    let printer_page = browser.url();
    browser.click("Fix this printer");
    browser.inspect("fix-empty");
    browser.click("Read the objects");
    browser.wait_for_text("sysObjectID");

    // The second search loads the page again, which must keep the first line.
    for (meter, button) in [("48,200", "Mono"), ("13077", "Colour")] {
        browser.fill(SEARCH, meter);
        browser.within("What the printer offers").click("Search");
        browser.click(button);
    }
    let source = browser.value("Profile");
    ensure!(source.contains("//! mono: E.32473.2.1.0\n//! color: E.32473.2.2.0\n"), "{source}");

    let readings = cluster.admin_list("readings")?;
    browser.click("Try");
    browser.wait_for_text("48\u{202f}210");
    browser.inspect("fix-tried");
    ensure!(cluster.admin_list("readings")? == readings, "the try stored a reading");

    browser.click("Download as a test");
    ensure!(browser.download().0 == "example-colour-500.zip");

    browser.fill(
        "Profile",
        &format!("{source}throw `total ${{reading.counters.total}} of ${{reading.serial}}`;\n"),
    );
    browser.click("Use at these sites");
    browser.wait_for_text("A profile failed in the last read: example-colour-500, version 1");
    browser.inspect("fix-failing");
    cluster.quire_any(&["read", HIDDEN_SERIAL])?;

    browser.goto(&printer_page);
    browser.click("Read now");
    browser.wait_for_text("Profile failed: Read");
    browser.inspect("fix-printer");

    browser.goto(&format!("{console}/sites/{SITE}/profiles"));
    browser.within("Printers on which a profile fails").wait_for_text(SERIAL);
    ensure!(!browser.html().contains(HIDDEN_SERIAL) && !browser.text().contains("other printer"));
    browser.inspect("fix-profiles");
    browser.click("example-colour-500");
    browser.wait_for_text("//! color: E.32473.2.2.0");
    browser.inspect("fix-source");

    browser.goto(&format!("{printer_page}/fix"));
    browser.click("Get the last lines");
    browser.wait_for_text("a profile failed, so its values are missing");
    ensure!(!browser.html().contains(HIDDEN_SERIAL));
    browser.inspect("fix-log");
    cluster.finish()
}
