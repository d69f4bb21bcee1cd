//! "Learn the meters" in both consoles and as a job, for a printer that a follower reads.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Context as _, Result, ensure};
use quire_tests::browser::TestBrowser;
use quire_tests::cluster::{TRANSITION_TIMEOUT, TestCluster};
use quire_tests::process::{free_udp_port, wait};
use quire_tests::snmprec_agent::SnmprecAgent;
use serde_json::Value;

const CUSTOMER: &str = "Acme";
const SITE: &str = "Office";
const PASSWORD: &str = "correct horse battery";
const MODEL: &str = "Example Colour 500";
const SERIAL: &str = "LM7730291";
/// A number in the vendor's tree that is no meter.
const OTHER_NUMBER: &str = "918273645";
const SPLIT: &str = "now reports 48\u{202f}210 monochrome and 13\u{202f}077 colour pages";

/// Starts a colour printer whose meters no profile reads.
fn printer(ip: [u8; 4], port: u16, serial: &str, mono: u32) -> Result<SnmprecAgent> {
    printer_with_total(SocketAddr::from((ip, port)), serial, mono, 13_077, mono + 13_077)
}

fn printer_with_total(
    address: SocketAddr,
    serial: &str,
    mono: u32,
    color: u32,
    total: u32,
) -> Result<SnmprecAgent> {
    let recording = format!(
        "1.3.6.1.2.1.1.1.0|4|{MODEL}\n1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.32473.1\n\
         1.3.6.1.2.1.25.3.2.1.2.1|6|1.3.6.1.2.1.25.3.1.5\n1.3.6.1.2.1.25.3.2.1.3.1|4|{MODEL}\n\
         1.3.6.1.2.1.43.5.1.1.17.1|4|{serial}\n\
         1.3.6.1.2.1.43.10.2.1.3.1.1|2|7\n1.3.6.1.2.1.43.10.2.1.4.1.1|65|{total}\n\
         1.3.6.1.2.1.43.11.1.1.5.1.1|2|3\n1.3.6.1.2.1.43.11.1.1.6.1.1|4|Cyan Toner\n\
         1.3.6.1.2.1.43.11.1.1.8.1.1|2|100\n1.3.6.1.2.1.43.11.1.1.9.1.1|2|80\n\
         1.3.6.1.4.1.32473.2.1.0|65|{mono}\n1.3.6.1.4.1.32473.2.2.0|65|{color}\n\
         1.3.6.1.4.1.32473.3.1.0|2|{OTHER_NUMBER}\n"
    );
    SnmprecAgent::start(address, "second", &recording)
}

/// Enrols the site with a billing day two weeks ago. In a period's first days, the checks still cover the one before.
fn enroll_in_mid_period(cluster: &TestCluster) -> Result<()> {
    let day = (jiff::ZonedDateTime::now().day() + 13) % 28 + 1;
    cluster.quire_admin(&["customer", "add", CUSTOMER])?.ok()?;
    cluster.quire_admin(&["billing", "set", CUSTOMER, "--day", &day.to_string()])?.ok()?;

    cluster.enroll_by(&["site", "add", SITE, "--customer", CUSTOMER])
}

/// A site whose node `n2` reads the printer [`SERIAL`], which has printed since it was found. `n1` reads two others of
/// its model.
struct Site {
    cluster: TestCluster,
    settings: String,
    printers: Vec<SnmprecAgent>,
}

impl Site {
    fn start(net: u8) -> Result<Site> {
        let ip = [127, 93, net, 5];
        let port = free_udp_port(Ipv4Addr::from(ip).into())?;
        let before = printer(ip, port, SERIAL, 48_200)?;
        let second = printer([127, 94, net, 5], port, "LM5518842", 20_000)?;
        let third = printer([127, 94, net, 6], port, "LM9046117", 30_000)?;

        let settings = format!(
            "[metering]\nevery = \"24h\"\n[http]\nports = []\nchromium = false\n\
             [[snmp]]\nversion = \"2c\"\ncommunity = \"first\"\n[[snmp]]\nversion = \"2c\"\ncommunity = \"second\"\n\
             [[placement]]\nsegment = \"127.93.0.0/16\"\nforbid = [\"n1\"]\n\
             [[placement]]\nsegment = \"127.94.0.0/16\"\nforbid = [\"n2\"]\n\
             [discovery]\nsegments = [\"127.93.{net}.0/29\", \"127.94.{net}.0/29\"]\nlocal = false\nport = {port}\n"
        );
        let mut cluster = TestCluster::start(&["n1", "n2"])?;
        cluster.start_admin()?;
        enroll_in_mid_period(&cluster)?;
        cluster.apply(&settings)?;
        wait("three printers", TRANSITION_TIMEOUT, || {
            ensure!(cluster.admin_list("devices")?.len() == 3);
            Ok(())
        })?;

        drop(before);
        let site =
            Site { cluster, settings, printers: vec![printer(ip, port, SERIAL, 48_210)?, second, third] };
        let read = site.cluster.job(SITE, &["read", SERIAL])?;
        let counters = &read["result"]["counters"];
        ensure!(counters["total"] == 61_287 && counters["color"].is_null(), "{read}");
        Ok(site)
    }

    /// Changes the meters of the printer [`SERIAL`].
    fn set_meters(&mut self, mono: u32, color: u32, total: u32) -> Result<()> {
        let address = self.printers.remove(0).address;
        self.printers.insert(0, printer_with_total(address, SERIAL, mono, color, total)?);
        Ok(())
    }

    fn ensure_audited(&self, by: &str) -> Result<()> {
        let audit = self.cluster.list(&["audit"])?;
        let mut lines = audit.iter().map(Value::to_string);
        ensure!(
            lines.any(|line| line.contains("asked to learn the meters of") && line.contains(by)),
            "{audit:?}"
        );
        Ok(())
    }
}

/// Goes from the empty form to the read split, with a typing error and false meters on the way.
fn learn_in_browser(browser: &TestBrowser, console: &str) -> Result<()> {
    browser.fill("Monochrome meter", "48,210");
    browser.fill("Colour meter", "-5");
    browser.click("Find the meters");
    browser.wait_for_text("Colour meter: type a whole number");
    ensure!(browser.eval("document.querySelector('[aria-invalid]').name") == "color");
    ensure!(browser.value("Monochrome meter") == "48,210");
    browser.inspect(&format!("{console}-learn-form"));

    browser.fill("Colour meter", "99000");
    browser.click("Find the meters");
    browser.wait_for_text("The two meters add up to");
    ensure!(browser.value("Colour meter") == "99000");

    browser.fill("Colour meter", "13 077");
    browser.click("Find the meters");
    browser.wait_for_text(&format!("Meters found for {MODEL}"));
    browser.wait_for_text("These say that 21.3 % of all pages are colour");
    browser.inspect(&format!("{console}-learn-preview"));

    browser.click("Use these meters");
    browser.wait_for_text(SPLIT);
    browser.inspect(&format!("{console}-learn-done"));
    Ok(())
}

/// Returns the URL of the Web Admin.
fn log_in_and_add_plan(browser: &TestBrowser, site: &Site) -> Result<String> {
    let console = format!("http://{}", site.cluster.admin().context("no Web Admin")?.console);

    let file = site.cluster.scratch("password");
    std::fs::write(&file, PASSWORD)?;
    let password = format!("@{}", file.display());
    site.cluster
        .quire_admin(&["user", "add", "ann@example.com", "--role", "operator", "--password", &password])?
        .ok()?;
    browser.goto(&format!("{console}/login"));
    browser.fill("Email", "ann@example.com");
    browser.fill("Password", PASSWORD);
    browser.click("Log in");

    browser.goto(&format!("{console}/usage/prices"));
    browser.click("Add a price plan");
    browser.fill("Customer", CUSTOMER);
    browser.fill("Currency", "EUR");
    browser.fill("Price of a further monochrome page", "0.01");
    browser.fill("Price of a further colour page", "0.10");
    browser.click("Show the effect");
    browser.click("Confirm");
    Ok(console)
}

#[test]
#[ignore = "full tier"]
fn clerk_who_swaps_the_meters_is_told_corrects_them_and_gets_the_right_bill() -> Result<()> {
    let Some(mut browser) = TestBrowser::start() else { return Ok(()) };
    browser.set_timeout(TRANSITION_TIMEOUT);
    let mut site = Site::start(4)?;
    let checks = format!("{}/usage/checks", log_in_and_add_plan(&browser, &site)?);

    browser.goto(&checks);
    browser.click("Learn the meters");
    browser.fill("Monochrome meter", "13077");
    browser.fill("Colour meter", "48210");
    browser.click("Find the meters");
    browser.wait_for_text("These say that 78.7 % of all pages are colour");
    browser.inspect("swap-preview");
    browser.click("Use these meters");
    browser.wait_for_text("now reports 13\u{202f}077 monochrome");
    let printer_page = browser.link("Show the printer");

    site.set_meters(48_510, 13_177, 61_687)?;
    site.cluster.job(SITE, &["read", SERIAL])?;
    browser.goto(&printer_page);
    browser.wait_for_text("learned, and not proven");
    browser.inspect("swap-printer");

    browser.goto(&checks);
    browser.click("Divide the pages");
    browser.click("Show the effect");
    browser.click("Confirm");
    browser.wait_for_text("103 monochrome and 307 colour pages are billed by learned meters");
    browser.inspect("swap-check");

    browser.click("Prove the meters");
    browser.click("Find the meters");
    browser.wait_for_text("Nothing confirms which meter is colour");
    for (pages, outcome) in [(1, "the two were swapped"), (2, "Proven")] {
        site.set_meters(48_510, 13_177 + pages, 61_687 + pages)?;
        browser.click("I have printed a colour page");
        browser.wait_for_text(outcome);
        browser.inspect(&format!("swap-test-page-{pages}"));
    }
    browser.click("Use these meters");
    browser.wait_for_text("Nothing was changed");
    browser.check("Replace the present meters", true);
    browser.click("Use these meters");
    browser.wait_for_text("now reports 48\u{202f}510 monochrome and 13\u{202f}179 colour pages");

    browser.click("Open the checks");
    browser.inspect("swap-changed");
    browser.within(SERIAL).click("Correct the pages");
    browser.click("Show the effect");
    browser.wait_for_text("200 pages from colour to monochrome");
    browser.inspect("swap-correction");
    browser.click("Confirm");
    browser.wait_for_text("Nothing is left to check");

    // 300 + 8 monochrome pages, and 102 + 2 in colour.
    browser.goto(&format!("{printer_page}/machine"));
    browser.click("Statement");
    browser.wait_for_text("13.48");
    browser.inspect("swap-statement");
    site.cluster.finish()
}

#[test]
#[ignore = "full tier"]
fn dealer_gets_from_pages_without_a_price_to_a_read_split() -> Result<()> {
    let Some(mut browser) = TestBrowser::start() else { return Ok(()) };
    browser.set_timeout(TRANSITION_TIMEOUT);
    let mut site = Site::start(1)?;
    let console = log_in_and_add_plan(&browser, &site)?;

    browser.goto(&format!("{console}/usage/checks"));
    browser.wait_for_text("10 pages have no price");
    browser.click("Learn the meters");
    learn_in_browser(&browser, "admin")?;
    browser.wait_for_text("The site has the profile");

    let printer_page = browser.link("Show the printer");
    browser.click("Open the checks");
    browser.wait_for_text("Divide the pages");
    browser.goto(&printer_page);
    browser.wait_for_text("13\u{202f}077");
    browser.inspect("admin-learn-printer");

    site.ensure_audited("web admin (ann@example.com)")?;

    // The total advances without the learned meters.
    site.set_meters(48_210, 13_077, 62_000)?;
    let read = site.cluster.job(SITE, &["read", SERIAL])?;
    let counters = &read["result"]["counters"];
    ensure!(counters["total"] == 62_000 && counters["color"].is_null(), "{read}");
    browser.goto(&printer_page);
    browser.wait_for_text("no longer add up to the total");
    browser.inspect("admin-learn-left-out");

    // At a site that is offline, the job waits.
    site.cluster.stop("n2")?;
    site.cluster.stop("n1")?;
    browser.click("Learn the meters");
    browser.fill("Monochrome meter", "48210");
    browser.fill("Colour meter", "13077");
    browser.click("Find the meters");
    browser.wait_for_text("when it connects again");
    browser.inspect("admin-learn-waiting");
    site.cluster.finish()
}

#[test]
#[ignore = "full tier"]
fn site_admin_learns_the_meters_of_another_nodes_printer_in_the_console() -> Result<()> {
    let Some(mut browser) = TestBrowser::start() else { return Ok(()) };
    browser.set_timeout(TRANSITION_TIMEOUT);
    let site = Site::start(2)?;
    // At this rate the walk outlasts the redirect, so the page has to update itself.
    site.cluster.apply(&format!("{}rate = 10\n", site.settings))?;

    browser.goto(site.cluster.quire("n1", &["login-link", "--user", "Bo"])?.ok()?.trim());
    browser.click("Log in");
    browser.click("Devices");
    browser.within(SERIAL).click(MODEL);
    browser.click("Learn the meters");
    learn_in_browser(&browser, "node")?;

    site.ensure_audited("console, Bo")?;
    site.cluster.finish()
}

#[test]
#[ignore = "full tier"]
fn learn_job_returns_only_the_profile_and_obeys_the_sites_settings() -> Result<()> {
    let site = Site::start(3)?;
    let cluster = &site.cluster;
    let learn = ["learn", SERIAL, "--mono", "48.210", "--color", "13077"];

    let job = cluster.job(SITE, &["learn", "LM5518842", "--mono", "20000", "--color", "13077"])?;
    ensure!(job["learned"]["mono"] == 20_000 && !job.to_string().contains(OTHER_NUMBER), "{job}");

    let file = cluster.scratch("learned.rhai").display().to_string();
    cluster.quire_admin(&[&["job", SITE], &learn[..], &["--save", &file]].concat())?.ok()?;
    let trial = cluster.job(SITE, &["script", &file, "--device", SERIAL])?;
    ensure!(trial["result"]["counters"]["color"] == 13_077, "{trial}");

    for (setting, code) in [
        ("[remote]\ndeny = ['learn']", "job_denied"),
        ("[remote]\ndeny = ['script']", "job_denied"),
        ("exclude = ['127.93.3.5']\n[remote]", "device_excluded"),
        ("hide = ['127.93.3.5']\n[remote]", "device_unknown"),
    ] {
        cluster.apply(&format!("{}{setting}\n", site.settings))?;
        let job = cluster.job(SITE, &learn)?;
        ensure!(job["coded"]["code"] == code && job["learned"].is_null(), "{setting}: {job}");
    }
    site.cluster.finish()
}
