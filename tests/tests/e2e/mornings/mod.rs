//! A morning's work of a dealer's staff in Chromium, with the data of a real node and its simulated printers.
//!
//! The parts share one cluster and one browser, and each begins at Home. `QUIRE_MORNING=NAME` runs one part.

mod billing;
pub(crate) mod customer;
mod delivery;
mod devices;
mod equipment;
mod machines;
mod service;
mod supplies;
mod switch;

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Context as _, Result, ensure};
use quire_tests::browser::TestBrowser;
use quire_tests::cluster::{TRANSITION_TIMEOUT, TestCluster};
use quire_tests::fleet::{Fleet, FleetSpec};
use quire_tests::process::{free_udp_port, wait};
use quire_tests::snmprec_agent::SnmprecAgent;

const CUSTOMER: &str = "Nielsen Group";
const SITE: &str = "Nielsen A/S";
const PASSWORD: &str = "correct horse battery";
/// The model of every [`DeskPrinter`].
const MODEL: &str = "Example Laser 4000";
const FLEET_PRINTERS: usize = 6;

type MorningPart = fn(&mut Office) -> Result<()>;

const PARTS: &[(&str, MorningPart)] = &[
    // In the order in which they run.
    ("supplies", supplies::morning),
    ("service", service::morning),
    ("billing", billing::morning),
    ("devices", devices::morning),
    ("delivery", delivery::morning),
    ("equipment", equipment::morning),
    ("machines", machines::morning),
    ("customer", customer::morning),
];

/// What all parts share.
struct Office {
    browser: TestBrowser,
    cluster: TestCluster,
    /// Simulated printers of real models, from 127.97.0.1 upwards.
    fleet: Fleet,
    port: u16,
}

/// A printer with one toner, whose counter and level the test sets. It stops answering when it is dropped.
struct DeskPrinter {
    address: SocketAddr,
    serial: String,
    agent: Option<SnmprecAgent>,
}

impl DeskPrinter {
    fn set(&mut self, pages: u32, toner_percent: u8) -> Result<()> {
        let serial = &self.serial;
        let ip = self.address.ip().to_string();
        let host: u8 = ip.rsplit('.').next().unwrap().parse()?;
        let recording = format!(
            "1.3.6.1.2.1.1.1.0|4|{MODEL}\n1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.32473.1\n1.3.6.1.2.1.1.5.0|4|desk-{host}\n\
             1.3.6.1.2.1.1.6.0|4|Room {host}\n1.3.6.1.2.1.2.2.1.3.1|2|6\n1.3.6.1.2.1.2.2.1.6.1|4x|0050aa3197{host:02x}\n\
             1.3.6.1.2.1.25.3.2.1.2.1|6|1.3.6.1.2.1.25.3.1.5\n1.3.6.1.2.1.25.3.2.1.3.1|4|{MODEL}\n\
             1.3.6.1.2.1.43.5.1.1.17.1|4|{serial}\n\
             1.3.6.1.2.1.43.10.2.1.3.1.1|2|7\n1.3.6.1.2.1.43.10.2.1.4.1.1|65|{pages}\n\
             1.3.6.1.2.1.43.11.1.1.4.1.1|2|3\n1.3.6.1.2.1.43.11.1.1.5.1.1|2|3\n\
             1.3.6.1.2.1.43.11.1.1.6.1.1|4|Black Toner TK-4000K\n1.3.6.1.2.1.43.11.1.1.7.1.1|2|19\n\
             1.3.6.1.2.1.43.11.1.1.8.1.1|2|100\n1.3.6.1.2.1.43.11.1.1.9.1.1|2|{toner_percent}\n"
        );

        self.agent = None;
        self.agent = Some(SnmprecAgent::start(self.address, "public", &recording)?);
        Ok(())
    }
}

impl Office {
    fn open(browser: TestBrowser) -> Result<Office> {
        let base = Ipv4Addr::new(127, 97, 0, 1);
        let port = free_udp_port(base.into())?;
        let spec = FleetSpec { base, port, printers: FLEET_PRINTERS, others: 0, ..FleetSpec::default() };
        let fleet = Fleet::start(&spec)?;

        let mut cluster = TestCluster::start(&["n1"])?;
        cluster.start_admin()?;
        cluster.apply(&format!(
            "[discovery]\nsegments = [\"127.97.0.0/28\"]\nlocal = false\nport = {port}\nrate = 1000\n\
             [metering]\nevery = \"1h\"\n[[snmp]]\nversion = \"2c\"\ncommunity = \"public\"\n\
             [http]\nports = []\nchromium = false\n[upstream]\ncheck_in = \"10s\"\n"
        ))?;

        cluster.quire_admin(&["customer", "rename", "Default", CUSTOMER])?.ok()?;
        // Checks cover only the first open period, and last month is open until the 5th. Another billing day puts today's
        // readings into that period, which is still named after this month.
        if jiff::Timestamp::now().in_tz("UTC")?.day() <= 5 {
            cluster.quire_admin(&["billing", "set", CUSTOMER, "--day", "20"])?.ok()?;
        }

        cluster.enroll(SITE)?;
        let office = Office { browser, cluster, fleet, port };
        office.cluster.job(SITE, &["service-mode", "on"])?;
        for printer in office.fleet.printers() {
            office.await_device(printer.serial.as_deref().context("a printer has no serial number")?)?;
        }
        Ok(office)
    }

    /// Logs in as a new user of this role, and opens Home.
    fn log_in(&self, email: &str, role: &str) -> Result<()> {
        let file = self.cluster.scratch("password");
        std::fs::write(&file, PASSWORD)?;
        let password = format!("@{}", file.display());
        self.cluster.quire_admin(&["user", "add", email, "--role", role, "--password", &password])?.ok()?;

        self.browser.clear_cookies();
        let console = self.cluster.admin().context("no Web Admin")?.console;
        self.browser.goto(&format!("http://{console}/login"));
        self.browser.fill("Email", email);
        self.browser.fill("Password", PASSWORD);
        self.browser.click("Log in");
        Ok(())
    }

    /// Starts a printer at 127.97.0.`host` (7 to 14), in "Room `host`", and waits until the Web Admin lists it.
    fn add_printer(&self, host: u8, serial: &str, pages: u32, toner_percent: u8) -> Result<DeskPrinter> {
        let address = SocketAddr::from(([127, 97, 0, host], self.port));
        let mut printer = DeskPrinter { address, serial: serial.to_owned(), agent: None };
        printer.set(pages, toner_percent)?;
        self.cluster.job(SITE, &["sweep"])?;
        self.await_device(serial)?;
        Ok(printer)
    }

    /// Has the node read a device. The reading is at the Web Admin when this returns.
    fn read(&self, serial: &str) -> Result<()> {
        self.cluster.quire_admin(&["job", SITE, "read", serial, "--wait"])?.ok().map(drop)
    }

    fn await_device(&self, serial: &str) -> Result<()> {
        wait("the device at the Web Admin", TRANSITION_TIMEOUT, || {
            let devices = self.cluster.admin_list("devices")?;
            ensure!(devices.iter().any(|device| device["serial"] == serial), "{serial} is not listed");
            Ok(())
        })
    }
}

#[test]
#[ignore = "full tier"]
fn dealer_staff_can_do_their_daily_tasks_in_the_web_admin() -> Result<()> {
    let Some(mut browser) = TestBrowser::start() else { return Ok(()) };
    browser.set_timeout(TRANSITION_TIMEOUT);
    let only = std::env::var("QUIRE_MORNING").ok();
    let parts: Vec<_> = PARTS.iter().filter(|part| only.as_ref().is_none_or(|only| only == part.0)).collect();
    ensure!(!parts.is_empty(), "QUIRE_MORNING names no part");

    let mut office = Office::open(browser)?;
    for (name, morning) in parts {
        morning(&mut office).with_context(|| format!("the part `{name}`"))?;
    }
    office.cluster.finish()
}
