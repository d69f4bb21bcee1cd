//! The jobs `try`, `record`, `diagnose` and `log`, for printers that a follower reads.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Context as _, Result, ensure};
use quire_tests::browser::TestBrowser;
use quire_tests::cluster::{TRANSITION_TIMEOUT, TestCluster};
use quire_tests::process::{CommandOutput, free_udp_port, wait};
use quire_tests::snmprec_agent::SnmprecAgent;

const SITE: &str = "Office";
const SERIAL: &str = "LM7730291";
const HIDDEN_SERIAL: &str = "LM5518842";
const SECRET: &str = "lyon-7391";
/// The user, document and user code of a job log, and the panel's text.
const PRIVATE: [&str; 4] = ["jsmith", "dismissal", "739155", "Printing report"];

const HEADER: &str = "//! name: acme\n//! version: 1\n//! match: object-id E.32473\n";
const READS_COLOR: &str = r#"const COLOR = "1.3.6.1.4.1.32473.2.1.3.1";
let color = parse_int(get(COLOR));
log(`colour is ${color}`);
meter("color", color, COLOR);"#;
const QUOTES_JOB_LOG: &str = r#"let rows = walk("1.3.6.1.4.1.32473.7");
for row in rows { log(`${row}`); log(row.value.to_upper()); }
fact("model", rows[0].value, rows[0].oid);
if reading.serial != "" { throw `${rows}`; }"#;

fn printer(address: SocketAddr, community: &str, serial: &str) -> Result<SnmprecAgent> {
    let recording = format!(
        "1.3.6.1.2.1.1.1.0|4|Example Colour 500\n1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.32473.1\n\
         1.3.6.1.2.1.25.3.2.1.2.1|6|1.3.6.1.2.1.25.3.1.5\n1.3.6.1.2.1.25.3.2.1.3.1|4|Example Colour 500\n\
         1.3.6.1.2.1.43.5.1.1.17.1|4|{serial}\n\
         1.3.6.1.2.1.43.10.2.1.3.1.1|2|7\n1.3.6.1.2.1.43.10.2.1.4.1.1|65|60000\n\
         1.3.6.1.2.1.43.11.1.1.5.1.1|2|3\n1.3.6.1.2.1.43.11.1.1.6.1.1|4|Cyan Toner\n\
         1.3.6.1.2.1.43.11.1.1.8.1.1|2|100\n1.3.6.1.2.1.43.11.1.1.9.1.1|2|80\n\
         1.3.6.1.2.1.43.16.5.1.2.1.1|4|Printing report\n\
         1.3.6.1.4.1.32473.2.1.2.1|4|Color Total\n1.3.6.1.4.1.32473.2.1.3.1|4|12294\n\
         1.3.6.1.4.1.32473.7.1.2.1|4|jsmith\n1.3.6.1.4.1.32473.7.1.3.1|4|Dismissal.docx\n\
         1.3.6.1.4.1.32473.7.1.4.1|4|Color\n1.3.6.1.4.1.32473.7.1.5.1|4|739155\n"
    );
    SnmprecAgent::start(address, community, &recording)
}

/// Two nodes. The follower has a listed printer at host 1, a hidden one at 2, and one with another community at 3.
struct Site {
    cluster: TestCluster,
    settings: String,
    printers: Vec<SnmprecAgent>,
}

impl Site {
    fn start(net: u8) -> Result<Site> {
        let port = free_udp_port(Ipv4Addr::new(127, 198, net, 1).into())?;
        let at = |host: u8| SocketAddr::from(([127, 198, net, host], port));
        let printers = vec![
            printer(at(1), "public", SERIAL)?,
            printer(at(2), "public", HIDDEN_SERIAL)?,
            printer(at(3), SECRET, "LM9046117")?,
        ];

        let mut cluster = TestCluster::start(&["n1", "n2"])?;
        cluster.start_admin()?;
        cluster.enroll(SITE)?;
        let settings = format!(
            "[http]\nports = []\nchromium = false\n[[placement]]\nsegment = \"127.198.0.0/16\"\nforbid = [\"{}\"]\n\
             [discovery]\nsegments = [\"127.198.{net}.0/29\"]\nhide = [\"127.198.{net}.2\"]\nlocal = false\nport = {port}\n",
            cluster.leader()?
        );
        cluster.apply(&settings)?;
        wait("the printers", TRANSITION_TIMEOUT, || {
            ensure!(cluster.list(&["devices"])?.len() == 2 && cluster.admin_list("devices")?.len() == 1);
            Ok(())
        })?;
        Ok(Site { cluster, settings, printers })
    }

    fn job(&self, args: &[&str]) -> Result<CommandOutput> {
        self.cluster.quire_admin(&[&["job", SITE], args, &["--wait"]].concat())
    }

    /// The output of a job that must fail.
    fn failed_job(&self, args: &[&str]) -> Result<String> {
        let CommandOutput { code, stdout, stderr, .. } = self.job(args)?;
        ensure!(code == 1, "{args:?}: {stdout}{stderr}");
        Ok(format!("{stdout}{stderr}"))
    }

    fn file(&self, name: &str, text: &str) -> Result<String> {
        let path = self.cluster.scratch(name);
        std::fs::write(&path, text)?;
        Ok(path.display().to_string())
    }

    /// Searches the files of the Web Admin's data directory.
    fn ensure_admin_lacks(&self, texts: &[&str]) -> Result<()> {
        for entry in std::fs::read_dir(&self.cluster.admin().context("no Web Admin")?.data)? {
            let path = entry?.path();
            let content = String::from_utf8_lossy(&std::fs::read(&path).unwrap_or_default()).to_lowercase();
            let found = texts.iter().find(|text| content.contains(&text.to_lowercase()));
            ensure!(found.is_none(), "{} has {found:?}", path.display());
        }
        Ok(())
    }
}

#[test]
#[ignore = "full tier"]
fn dealer_records_a_printer_and_tries_profiles_without_a_reading_or_its_job_log() -> Result<()> {
    let site = Site::start(1)?;
    let reads_color = site.file("color.rhai", &format!("{HEADER}{READS_COLOR}"))?;
    let quotes_job_log = site.file("jobs.rhai", &format!("{HEADER}{QUOTES_JOB_LOG}"))?;
    let before = site.cluster.list(&["device", "show", SERIAL])?.remove(0);

    let recording = site.job(&["record", SERIAL])?.ok()?;
    ensure!(recording.contains("32473.2.1.3.1|4|12294\n") && !recording.contains(SERIAL), "{recording}");
    let recording = site.file("device.snmprec", &recording)?;
    site.cluster.programs().quire(&["script", "test", &reads_color, "--recording", &recording])?.ok()?;

    let tried = site.job(&["try", SERIAL, &reads_color])?.ok()?;
    for part in ["counters.color = 12294", "log: colour is 12294", "SNMP GET 1.3.6.1.4.1.32473.2.1.3.1"] {
        ensure!(tried.contains(part), "{tried}");
    }
    let failed = site.failed_job(&["try", SERIAL, &quotes_job_log])?;
    ensure!(failed.contains("(line 7,") && failed.contains("\"Color\""), "{failed}");

    let after = site.cluster.list(&["device", "show", SERIAL])?.remove(0);
    ensure!(after["metered_at"] == before["metered_at"] && after["counters"]["color"].is_null(), "{after}");
    ensure!(site.cluster.list(&["script", "list"])?.iter().all(|version| version["name"] != "acme"));

    // The error of an uploaded profile reaches the report, a read's result and the log.
    site.cluster.quire("n1", &["script", "put", &quotes_job_log, "--now"])?.ok()?;
    wait("the profile's error", TRANSITION_TIMEOUT, || {
        ensure!(site.job(&["read", SERIAL])?.ok()?.contains("a profile failed"));
        Ok(())
    })?;
    let log = site.job(&["log"])?.ok()?;
    ensure!(log.contains("a profile failed") && log.contains("n1: ") && log.contains("n2: "), "{log}");

    let unknown = site.failed_job(&["record", HIDDEN_SERIAL])?;
    ensure!(unknown.contains("no device"), "{unknown}");
    site.ensure_admin_lacks(&PRIVATE)?;

    site.cluster.apply(&format!("{}[remote]\ndeny = [\"read\", \"bundle\"]\n", site.settings))?;
    for job in
        [&["try", SERIAL, &reads_color][..], &["record", SERIAL], &["diagnose", "127.198.1.1"], &["log"]]
    {
        ensure!(site.failed_job(job)?.contains("den"), "{job:?}");
    }

    let audit = format!("{:?}", site.cluster.list(&["audit"])?);
    for what in
        ["asked to try profile `acme`", "asked to record device", "last lines of the log", "refused a job"]
    {
        ensure!(audit.contains(what), "{what}: {audit}");
    }
    site.cluster.finish()
}

#[test]
#[ignore = "full tier"]
fn dealer_gets_the_cause_of_silence_and_saves_a_tested_community() -> Result<()> {
    let Some(browser) = TestBrowser::start() else { return Ok(()) };
    let site = Site::start(2)?;
    let entry = |community: &str| {
        site.file("entry.toml", &format!("[[snmp]]\nversion = '2c'\ncommunity = '{community}'"))
    };

    ensure!(site.failed_job(&["diagnose", "127.198.9.9"])?.contains("not searched"));

    let asked_before = site.printers[1].requested().len();
    let hidden = site.job(&["diagnose", "127.198.2.2"])?.ok()?;
    let empty = site.job(&["diagnose", "127.198.2.4"])?.ok()?;
    // The first line is the job's id.
    ensure!(
        hidden.contains("Cause: ") && hidden.lines().skip(1).eq(empty.lines().skip(1)),
        "{hidden}{empty}"
    );
    for _ in 0..3 {
        let tested = site.failed_job(&["diagnose", "127.198.2.2", "--credential", &entry("public")?])?;
        ensure!(tested.contains("Nothing answered"), "{tested}");
    }
    let fourth = site.failed_job(&["diagnose", "127.198.2.2", "--credential", &entry("public")?])?;
    ensure!(fourth.contains("3 tests an hour") && !fourth.contains('…'), "{fourth}");
    ensure!(site.printers[1].requested().len() == asked_before, "the hidden printer was asked");

    let password = format!("@{}", site.file("password", "correct horse battery")?);
    site.cluster
        .quire_admin(&["user", "add", "ann@example.com", "--role", "operator", "--password", &password])?
        .ok()?;
    let console = format!("http://{}", site.cluster.admin().context("no Web Admin")?.console);
    browser.goto(&format!("{console}/login"));
    browser.fill("Email", "ann@example.com");
    browser.fill("Password", "correct horse battery");
    browser.click("Log in");

    browser.goto(&format!("{console}/sites/{SITE}/devices?q=127.198.2.3"));
    browser.click("Ask it now");
    browser.wait_for_text("What each collector got");
    ensure!(browser.within("Result").text().contains("community"), "{}", browser.text());
    browser.inspect("admin-ask-cause");

    browser.fill("Community", SECRET);
    browser.click("Test the community");
    browser.wait_for_text("A printer accepts this credential");
    ensure!(!browser.html().contains(SECRET));
    browser.inspect("admin-ask-credential");
    site.ensure_admin_lacks(&[SECRET])?;
    ensure!(site.cluster.list(&["devices"])?.len() == 2, "the test has listed the printer");

    browser.click("Save");
    wait("the third printer", TRANSITION_TIMEOUT, || {
        ensure!(site.cluster.admin_list("devices")?.len() == 2);
        Ok(())
    })?;
    let settings = site.cluster.quire_admin(&["settings", SITE])?.ok()?;
    ensure!(settings.contains("127.198.2.3") && !settings.contains(SECRET), "{settings}");
    site.cluster.finish()
}
