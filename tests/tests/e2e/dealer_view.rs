//! What reaches the dealer from a site with the default settings: no pages of a trial, no panel text, and nothing of a hidden
//! printer.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Context as _, Result, ensure};
use quire_tests::cluster::{TRANSITION_TIMEOUT, TestCluster};
use quire_tests::process::{free_udp_port, http_get, wait};
use quire_tests::snmprec_agent::SnmprecAgent;
use serde_json::Value;

const SITE: &str = "Office";
const SERIALS: [&str; 3] = ["LM7730291", "LM5518842", "LM9046117"];
const PANEL: &str = "412 jsmith Dismissal.docx";

/// Takes the drum's counter for the colour meter.
const DRUM_PROFILE: &str =
    "//! name: acme\n//! version: 1\n//! match: object-id E.32473\n//! color: E.32473.2.3.0\n";
/// Fails on a printer whose colour meter is no number.
const COLOR_PROFILE: &str = r#"//! name: acme
//! version: 1
//! match: object-id E.32473
const COLOR = "1.3.6.1.4.1.32473.2.2.0";
let color = get(COLOR);
if type_of(color) != "i64" { throw `${reading.serial} shows ${reading.display}`; }
meter("color", color, COLOR);
"#;

/// A site with one node and three colour printers, whose drums turn three times for a page.
struct Site {
    cluster: TestCluster,
    settings: String,
    printers: Vec<SnmprecAgent>,
}

/// Starts a printer. `color` is the type and value of its colour meter.
fn printer(address: SocketAddr, serial: &str, printed: u32, color: &str) -> Result<SnmprecAgent> {
    let recording = format!(
        "1.3.6.1.2.1.1.1.0|4|Example Colour 500\n1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.32473.1\n\
         1.3.6.1.2.1.25.3.2.1.2.1|6|1.3.6.1.2.1.25.3.1.5\n1.3.6.1.2.1.25.3.2.1.3.1|4|Example Colour 500\n\
         1.3.6.1.2.1.43.5.1.1.17.1|4|{serial}\n\
         1.3.6.1.2.1.43.10.2.1.3.1.1|2|7\n1.3.6.1.2.1.43.10.2.1.4.1.1|65|{}\n\
         1.3.6.1.2.1.43.11.1.1.5.1.1|2|3\n1.3.6.1.2.1.43.11.1.1.6.1.1|4|Cyan Toner\n\
         1.3.6.1.2.1.43.11.1.1.8.1.1|2|100\n1.3.6.1.2.1.43.11.1.1.9.1.1|2|80\n\
         1.3.6.1.2.1.43.16.5.1.2.1.1|4|{PANEL}\n\
         1.3.6.1.4.1.32473.2.2.0|{color}\n1.3.6.1.4.1.32473.2.3.0|65|{}\n",
        60_000 + printed,
        9_000 + 3 * printed,
    );
    SnmprecAgent::start(address, "public", &recording)
}

impl Site {
    fn start(net: u8) -> Result<Site> {
        let port = free_udp_port(Ipv4Addr::new(127, 197, net, 1).into())?;
        let start =
            |(host, serial)| printer(SocketAddr::from(([127, 197, net, host], port)), serial, 0, "65|3000");
        let printers = (1..).zip(SERIALS).map(start).collect::<Result<Vec<_>>>()?;

        let mut cluster = TestCluster::start(&["n1"])?;
        cluster.start_admin()?;
        // In a period's first days, the checks still cover the one before.
        let day = (jiff::ZonedDateTime::now().day() + 13) % 28 + 1;
        cluster.quire_admin(&["customer", "add", "Acme"])?.ok()?;
        cluster.quire_admin(&["billing", "set", "Acme", "--day", &day.to_string()])?.ok()?;
        cluster.enroll_by(&["site", "add", SITE, "--customer", "Acme"])?;

        let settings =
            format!("[discovery]\nsegments = [\"127.197.{net}.0/29\"]\nlocal = false\nport = {port}\n");
        cluster.apply(&settings)?;
        wait("three printers", TRANSITION_TIMEOUT, || {
            ensure!(cluster.admin_list("devices")?.len() == SERIALS.len());
            Ok(())
        })?;
        Ok(Site { cluster, settings, printers })
    }

    /// Changes the first printer, and reads it.
    fn change_first(&mut self, printed: u32, color: &str) -> Result<()> {
        let address = self.printers.remove(0).address;
        self.printers.insert(0, printer(address, SERIALS[0], printed, color)?);
        self.read(SERIALS[0])
    }

    fn read(&self, serial: &str) -> Result<()> {
        self.cluster.quire("n1", &["read", serial])?.ok()?;
        wait("the upload", TRANSITION_TIMEOUT, || {
            ensure!(self.cluster.status()?.upstream.pending == 0);
            Ok(())
        })
    }

    /// Reads the first printer until a profile shows in its row.
    fn read_until(&self, has_profile: impl Fn(&Value) -> bool) -> Result<()> {
        wait("a read with the profile", TRANSITION_TIMEOUT, || {
            self.read(SERIALS[0])?;
            let device = self.cluster.list(&["device", "show", SERIALS[0]])?.remove(0);
            ensure!(has_profile(&device), "{device}");
            Ok(())
        })
    }

    fn put(&self, source: &str, options: &[&str]) -> Result<()> {
        let file = self.cluster.scratch("acme.rhai").display().to_string();
        std::fs::write(&file, source)?;
        self.cluster.quire("n1", &[&["script", "put", &file], options].concat())?.ok().map(drop)
    }

    fn admin(&self, command: &[&str]) -> Result<Vec<Value>> {
        self.cluster.quire_admin(&[command, &["--format", "json"]].concat())?.json()
    }

    /// The first printer's usage, once it has `total` pages.
    fn usage_of_first(&self, total: u64) -> Result<Value> {
        let yesterday = jiff::ZonedDateTime::now().date().yesterday()?.to_string();
        wait("the pages at the Web Admin", TRANSITION_TIMEOUT, || {
            let lines = self.admin(&["usage", "--from", &yesterday])?;
            let line = lines.into_iter().find(|line| line["serial"] == SERIALS[0]).unwrap_or_default();
            ensure!(line["used"]["total"] == total, "{line}");
            Ok(line)
        })
    }

    /// The profile's version in the site's own list, once it has this many failures.
    fn version_with_failures(&self, failures: u64) -> Result<Value> {
        wait("the report of the profile's runs", TRANSITION_TIMEOUT * 3, || {
            let versions = self.cluster.list(&["script", "list"])?;
            let version = versions.into_iter().find(|version| version["name"] == "acme").unwrap_or_default();
            ensure!(version["failures"].as_u64() >= Some(failures), "{version}");
            Ok(version)
        })
    }
}

#[test]
#[ignore = "full tier"]
fn profile_on_trial_bills_no_pages_and_those_of_a_withdrawn_version_are_a_finding() -> Result<()> {
    let mut site = Site::start(1)?;

    site.put(DRUM_PROFILE, &[])?;
    site.read_until(|device| device.to_string().contains("32473.2.3.0"))?;
    site.change_first(50, "65|3050")?;
    site.change_first(100, "65|3100")?;
    let line = site.usage_of_first(100)?;
    ensure!(line["used"]["color"].as_u64().unwrap_or(0) == 0, "the trial is billed: {line}");
    let device = site.cluster.list(&["device", "show", SERIALS[0]])?.remove(0);
    ensure!(
        device["others"][0]["field"] == "trial.color" && device["others"][0]["value"] == 9_300,
        "{device}"
    );

    site.put(DRUM_PROFILE, &["--now"])?;
    site.read_until(|device| device["counters"]["color"] == 9_300)?;
    site.change_first(200, "65|3200")?;
    ensure!(site.usage_of_first(200)?["used"]["color"] == 300);

    site.cluster.quire("n1", &["script", "remove", "acme"])?.ok()?;
    wait("the finding", TRANSITION_TIMEOUT, || {
        let mut findings = site.admin(&["billing", "checks"])?;
        findings.retain(|finding| finding["kind"] == "withdrawn");
        let [finding] = &findings[..] else { anyhow::bail!("{findings:?}") };
        let what = finding["what"].as_str().unwrap_or_default();
        ensure!(finding["serial"] == SERIALS[0] && what.contains("300 colour"), "{finding}");
        Ok(())
    })?;

    site.cluster.quire_admin(&["billing", "accept", SITE, SERIALS[0], "withdrawn"])?.ok()?;
    ensure!(site.admin(&["billing", "checks"])?.iter().all(|finding| finding["kind"] != "withdrawn"));
    site.cluster.finish()
}

#[test]
#[ignore = "full tier"]
fn odd_hidden_printer_neither_withdraws_a_profile_nor_reaches_the_dealer_in_its_error() -> Result<()> {
    let mut site = Site::start(2)?;
    site.cluster.apply(&format!("{}hide = [\"127.197.2.1\"]\n", site.settings))?;
    site.put(COLOR_PROFILE, &["--now"])?;
    SERIALS.iter().try_for_each(|serial| site.read(serial))?;

    (0..3).try_for_each(|_| site.change_first(0, "4|3.000"))?;
    let version = site.version_with_failures(3)?;
    let error = version["error"].as_str().unwrap_or_default();
    ensure!(error.contains(SERIALS[0]), "the site itself sees the error: {version}");

    let report = wait("the site's report", TRANSITION_TIMEOUT, || {
        let console = site.cluster.admin().context("no Web Admin")?.console;
        let (_, report) = http_get(console, &format!("/api/v1/sites/{SITE}/report"))?;
        ensure!(report.contains("\"failures\":3"), "{report}");
        Ok(report)
    })?;
    ensure!(!report.contains(SERIALS[0]), "{report}");
    ensure!(version["state"] == "active" && !error.contains("jsmith"), "{version}");
    site.cluster.finish()
}

#[test]
#[ignore = "full tier"]
fn panel_text_stays_on_site_until_the_site_allows_it() -> Result<()> {
    let site = Site::start(3)?;
    let rule = "[[alert]]\nname = \"Job\"\nwhen = 'display contains \"412\"'\nnotify = [\"upstream\"]\n";
    site.cluster.apply(&format!("{}{rule}", site.settings))?;
    let shown =
        || -> Result<String> { Ok(format!("{:?}{:?}", site.admin(&["devices"])?, site.admin(&["alerts"])?)) };

    wait("the rule's alerts", TRANSITION_TIMEOUT, || {
        ensure!(
            site.admin(&["alerts"])?.iter().filter(|alert| alert["name"] == "Job").count() == SERIALS.len()
        );
        Ok(())
    })?;
    ensure!(!shown()?.contains("jsmith"), "{}", shown()?);
    ensure!(site.cluster.list(&["devices"])?.iter().all(|device| device["display"] == PANEL));

    for is_sent in [true, false] {
        site.cluster.apply(&format!("{}[privacy]\nsend_display = {is_sent}\n", site.settings))?;
        site.read(SERIALS[0])?;
        wait("the Web Admin to follow the setting", TRANSITION_TIMEOUT, || {
            ensure!(shown()?.contains(PANEL) == is_sent);
            Ok(())
        })?;
    }
    site.cluster.finish()
}
