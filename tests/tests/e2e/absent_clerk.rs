//! A clerk is away while January's bills are due, with a real Web Admin, a real node, a mailbox and Chromium.
//!
//! Both programs have a faked clock. The Web Admin's monotonic one is faked too, because it finalises nothing in its first hour.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use quire_test_support::smtp::SmtpMock;
use quire_tests::browser::TestBrowser;
use quire_tests::cluster::{Ports, ProgramPlacement, TestCluster, unique_loopback};
use quire_tests::process::{
    ChildProcess, CommandOutput, faketime, free_tcp_port, free_udp_port, http_get, real_unix_seconds, run,
    wait,
};
use quire_tests::snmprec_agent::SnmprecAgent;

const TIMEOUT: Duration = Duration::from_secs(180);
const CLERK: &str = "clerk@example.com";
const ACCOUNTS: &str = "accounts@example.com";
const PASSWORD: &str = "correct horse battery";

/// Acme's printers: one that is replaced, one that reports only its total, and two of its own.
const OLD: &str = "CNA7310452";
const NEW: &str = "CNB5520917";
const TOTAL_ONLY: &str = "CNC8841063";
const OWN: [&str; 2] = ["CND2096734", "CNE6473281"];
/// The typed machines of Bolt, which has only a total, and of Cora, which has no finding.
const BOLTS: &str = "CNF3158820";
const CORAS: &str = "CNG9027546";

/// A colour LaserJet that has printed `pages` monochrome pages since it showed 50,000.
fn recording(serial: &str, pages: u64) -> String {
    let total = 50_000 + pages;
    let mac = format!("3c5282{}", &serial[4..]);
    let hp = "1.3.6.1.4.1.11.2.3.9.4.2.1.4.1.2";
    let split = format!("\n{hp}.5.0|2|{total}\n{hp}.6.0|2|{}\n{hp}.7.0|2|10000", total - 10_000);

    format!(
        "1.3.6.1.2.1.1.1.0|4|HP ETHERNET MULTI-ENVIRONMENT,PID:HP Color LaserJet M553
1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.11.2.3.9.1
1.3.6.1.2.1.2.2.1.3.1|2|6
1.3.6.1.2.1.2.2.1.6.1|4x|{mac}
1.3.6.1.2.1.2.2.1.8.1|2|1
1.3.6.1.2.1.25.3.2.1.2.1|6|1.3.6.1.2.1.25.3.1.5
1.3.6.1.2.1.25.3.2.1.3.1|4|HP Color LaserJet M553
1.3.6.1.2.1.25.3.5.1.1.1|2|3
1.3.6.1.2.1.43.5.1.1.17.1|4|{serial}
1.3.6.1.2.1.43.10.2.1.3.1.1|2|7
1.3.6.1.2.1.43.10.2.1.4.1.1|65|{total}
1.3.6.1.2.1.43.10.2.1.6.1.1|2|4{}",
        if serial == TOTAL_ONLY { "" } else { &split }
    )
}

struct Dealer {
    cluster: TestCluster,
    faketime: PathBuf,
    year: i16,
    smtp: SmtpMock,
    addresses: Vec<SocketAddr>,
    printers: Vec<SnmprecAgent>,
}

impl Dealer {
    fn new(faketime: PathBuf) -> Result<Dealer> {
        let host = unique_loopback();
        let port = free_udp_port(host)?;
        let addresses = (0..4).map(|_| SocketAddr::new(unique_loopback(), port)).collect();
        let today =
            jiff::Timestamp::from_second(real_unix_seconds()?)?.to_zoned_datetime(jiff::tz::TimeZone::UTC);

        let mut dealer = Dealer {
            cluster: TestCluster::empty(host, Ports::Free)?,
            faketime,
            year: today.year() + 1,
            smtp: SmtpMock::start("127.0.0.1:0")?,
            addresses,
            printers: Vec::new(),
        };
        let environment = dealer.environment("1").map(|(name, value)| (name.to_owned(), value)).to_vec();
        dealer.cluster.set_placement("n1", ProgramPlacement { host, namespace: None, environment });
        dealer.set_clock("01-08")?;
        Ok(dealer)
    }

    fn environment(&self, has_real_monotonic: &str) -> [(&'static str, PathBuf); 5] {
        [
            ("LD_PRELOAD", self.faketime.clone()),
            ("FAKETIME_TIMESTAMP_FILE", self.cluster.scratch("clock")),
            ("FAKETIME_NO_CACHE", "1".into()),
            ("FAKETIME_DISABLE_SHM", "1".into()),
            ("FAKETIME_DONT_FAKE_MONOTONIC", has_real_monotonic.into()),
        ]
    }

    /// Goes to the noon of a day such as `01-08`.
    fn set_clock(&self, day: &str) -> Result<()> {
        let noon: jiff::Timestamp = format!("{}-{day}T12:00:00Z", self.year).parse()?;

        // A program must never read half of the file.
        let next = self.cluster.scratch("next-clock");
        std::fs::write(&next, format!("{:+}\n", noon.as_second() - real_unix_seconds()?))?;
        Ok(std::fs::rename(next, self.cluster.scratch("clock"))?)
    }

    /// Writes a file, and returns its path.
    fn file(&self, name: &str, content: &str) -> Result<String> {
        std::fs::write(self.cluster.scratch(name), content)?;
        Ok(self.cluster.scratch(name).display().to_string())
    }

    /// Runs `quire-admin` with these words as its arguments.
    fn admin(&self, command: &str) -> Result<CommandOutput> {
        let mut args =
            self.environment("1").map(|(name, value)| format!("{name}={}", value.display())).to_vec();
        args.push(self.cluster.programs().path("quire-admin").display().to_string());
        args.push(format!("--data-dir={}", self.cluster.scratch("admin").display()));
        args.extend(command.split(' ').map(str::to_owned));
        run(Path::new("/usr/bin/env"), &args, TIMEOUT)
    }

    /// Starts the Web Admin, and returns it with the address of its console.
    fn serve(&self) -> Result<(ChildProcess, SocketAddr)> {
        let host = IpAddr::from(Ipv4Addr::LOCALHOST);
        let console = SocketAddr::new(host, free_tcp_port(host)?);
        let args = [
            "serve".to_owned(),
            format!("--data-dir={}", self.cluster.scratch("admin").display()),
            format!("--listen={host}:{}", free_tcp_port(host)?),
            format!("--console={console}"),
            "--time-zone=UTC".to_owned(),
            "--login".to_owned(),
        ];

        let environment = self.environment("0");
        let environment = Vec::from_iter(environment.iter().map(|(name, value)| (*name, value.as_path())));
        let program = self.cluster.programs().path("quire-admin");
        let server =
            ChildProcess::start_with("admin", &program, &args, &self.cluster.log_of("admin"), &environment)?;

        wait("the Web Admin", TIMEOUT, || {
            ensure!(http_get(console, "/readyz")?.0 == 200, "it is not ready");
            Ok(())
        })?;
        Ok((server, console))
    }

    /// Imports the fleet with its meters of 31 December, and sets up the clerk, the mail and Acme's node.
    fn set_up(&mut self) -> Result<()> {
        let day = format!("{}-12-31", self.year - 1);
        let fleet = format!(
            "Customer,Site,Serial Number,Meter Date,Total,Total Black,Total Color
Acme,Berlin,{OLD},{day},50000,40000,10000
Acme,Berlin,{TOTAL_ONLY},{day},50000,,
Bolt,Paris,{BOLTS},{day},50000,,
Cora,Rome,{CORAS},{day},50000,40000,10000\n"
        );
        for command in [
            format!("import {}", self.file("fleet.csv", &fleet)?),
            format!("user add {CLERK} --role operator --password @{}", self.file("password", PASSWORD)?),
            format!(
                "mail-relay set 127.0.0.1 --port {} --security none --from quire@example.com",
                self.smtp.port
            ),
            format!("destination add Clerk --mail {CLERK}"),
            format!("destination add Accounts --mail {ACCOUNTS} --sends bills"),
            // A step of the clock would pass for days without contact.
            "alerts overdue-after Berlin 90d".to_owned(),
        ] {
            self.admin(&command)?.ok()?;
        }

        self.cluster.init("n1")?;
        let segments = Vec::from_iter(self.addresses.iter().map(|address| address.ip().to_string()));
        let port = self.addresses[0].port();
        self.cluster.apply(&format!(
            "[discovery]\nsegments = {segments:?}\nport = {port}\nlocal = false\n[http]\nports = []\n"
        ))?;

        let printed = self.admin("site code Berlin")?.ok()?;
        let connect =
            printed.lines().find_map(|line| line.trim().strip_prefix("connect:")).context("no string")?;
        let connect = format!("@{}", self.file("connect", connect.trim())?);
        self.cluster.quire("n1", &["enroll", "--connect", &connect])?.ok().map(drop)
    }

    /// Has Acme's node read these printers on a day, each with its pages since December.
    fn read(&mut self, day: &str, printers: [(&str, u64); 4]) -> Result<()> {
        self.printers.clear();
        self.set_clock(day)?;
        for (address, (serial, pages)) in self.addresses.iter().zip(printers) {
            self.printers.push(SnmprecAgent::start(*address, "public", &recording(serial, pages))?);
        }

        for address in &self.addresses {
            wait("a reading", TIMEOUT, || {
                let read = self.cluster.quire("n1", &["read", &address.ip().to_string(), "--wait"])?.ok();
                read.inspect_err(|_| drop(self.cluster.quire("n1", &["sweep"])))
            })?;
        }
        wait("the upload", TIMEOUT, || {
            let link = self.cluster.status()?.upstream;
            ensure!(link.state == "connected" && link.pending == 0, "{link:?}");
            Ok(())
        })
    }

    /// The mails to one address, once there are at least `count`.
    fn mails(&self, recipient: &str, count: usize) -> Result<Vec<String>> {
        wait("the mails", TIMEOUT, || {
            let mails = self.smtp.mails().into_iter().filter(|mail| mail.recipients == [recipient]);
            let texts = Vec::from_iter(mails.map(|mail| mail.text()));
            ensure!(texts.len() >= count, "{recipient} has {texts:#?}");
            Ok(texts)
        })
    }

    /// Each customer's amount for January, and the state of its bill.
    fn bills(&self) -> Result<String> {
        let lines =
            self.admin(&format!("billing month-end --month {}-01 --format json", self.year))?.json()?;
        let words =
            lines.iter().flat_map(|line| ["customer", "amount", "bill"].map(|key| line[key].as_str()));
        Ok(Vec::from_iter(words.flatten()).join(" "))
    }
}

fn log_in(browser: &TestBrowser, url: &str) {
    browser.clear_cookies();
    browser.goto(url);
    browser.fill("Email", CLERK);
    browser.fill("Password", PASSWORD);
    browser.click("Log in");
}

fn enter_prices(browser: &TestBrowser, console: SocketAddr) {
    log_in(browser, &format!("http://{console}/login"));
    for customer in ["Acme", "Bolt", "Cora"] {
        browser.goto(&format!("http://{console}/usage/prices/plan"));
        for (label, text) in [
            ("Customer", customer),
            ("Currency", "EUR"),
            ("Base fee", "31"),
            ("Price of a further monochrome page", "0.01"),
            ("Price of a further colour page", "0.08"),
        ] {
            browser.fill(label, text);
        }
        browser.click("Show the effect");
        browser.click("Confirm");
    }
}

/// Every step begins on the page that the mail links to, and returns to it.
fn settle_findings(browser: &TestBrowser) {
    browser.wait_for_text("2 bills are on hold: Acme, Bolt");
    browser.inspect("bills-on-hold");

    browser.click("None is ours");
    browser.click("Review the replacements");
    browser.click("Confirm");
    for serial in [TOTAL_ONLY, BOLTS] {
        browser.within(serial).click("Divide the pages");
        browser.fill("Colour meter", "25%");
        browser.click("Show the effect");
        browser.click("Confirm");
    }
    browser.wait_for_text("Nothing is left to check");
}

#[test]
#[ignore = "full tier"]
fn clerk_who_was_away_finds_one_mail_settles_one_page_and_gets_the_right_bills() -> Result<()> {
    let (Some(faketime), Some(browser)) = (faketime(), TestBrowser::start()) else { return Ok(()) };
    let mut dealer = Dealer::new(faketime)?;
    let (_server, console) = dealer.serve()?;
    dealer.set_up()?;
    enter_prices(&browser, console);

    dealer.read("01-09", [(OLD, 200), (TOTAL_ONLY, 900), (OWN[0], 0), (OWN[1], 0)])?;
    dealer.read("01-15", [(OLD, 500), (TOTAL_ONLY, 1_800), (OWN[0], 700), (OWN[1], 40)])?;
    dealer.read("01-16", [(NEW, 7_000), (TOTAL_ONLY, 1_900), (OWN[0], 800), (OWN[1], 50)])?;
    let month_end = [(NEW, 7_600), (TOTAL_ONLY, 4_000), (OWN[0], 2_000), (OWN[1], 100)];
    dealer.read("01-31", month_end)?;
    dealer.admin(&format!("billing type Paris {BOLTS} --total 52000"))?.ok()?;
    dealer.admin(&format!("billing type Rome {CORAS} --mono 41000 --color 10100"))?.ok()?;

    // Cora's bill goes out on time. The others wait, for as long as the clerk is away.
    dealer.read("02-05", month_end)?;
    dealer.mails(ACCOUNTS, 1)?;
    dealer.mails(CLERK, 1)?;
    for day in ["02-06", "02-07", "02-08"] {
        dealer.read(day, month_end)?;
    }
    let bills = dealer.bills()?;
    ensure!(bills == "Acme 156.00 open Bolt 31.00 open Cora 49.00 sent", "{bills}");

    let mails = dealer.mails(CLERK, 1)?;
    let [mail] = &mails[..] else { anyhow::bail!("the clerk has {mails:#?}") };
    for text in [
        "billing on hold",
        &format!("Acme (January {0}, 4 findings); Bolt (January {0}, 1 finding)", dealer.year),
    ] {
        ensure!(mail.contains(text), "{text} is not in {mail}");
    }
    let link = mail.split_whitespace().find(|word| word.ends_with("/usage/checks")).context("no link")?;
    log_in(&browser, link);
    settle_findings(&browser);

    // Acme has one fee and 1,100 pages for the replaced printer, and one fee and 4,000 divided pages for the other.
    dealer.read("02-09", month_end)?;
    wait("the bills", TIMEOUT, || {
        let bills = dealer.bills()?;
        ensure!(bills == "Acme 183.00 sent Bolt 86.00 sent Cora 49.00 sent", "{bills}");
        Ok(())
    })?;
    ensure!(dealer.mails(ACCOUNTS, 3)?.len() == 3, "a bill was sent twice");

    wait("the alert's lines for a SIEM", TIMEOUT, || {
        let log = std::fs::read_to_string(dealer.cluster.log_of("admin"))?;
        let lines = Vec::from_iter(log.lines().filter(|line| line.contains("name=\"billing on hold\"")));
        let has = |event: &str| lines.iter().any(|line| line.contains(event));
        ensure!(has("alert.opened") && has("alert.cleared"), "{lines:?}");
        Ok(())
    })?;
    dealer.cluster.finish()
}
