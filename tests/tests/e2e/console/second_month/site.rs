//! Three nodes, printers behind a Linux router with its default ICMP limits, and a mailbox.
//!
//! The nodes' wall clock runs fast while a test waits. Their timeouts keep real time.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use quire_test_support::smtp::SmtpMock;
use quire_test_support::{Need, skip};
use quire_tests::cluster::{Ports, ProgramPlacement, TestCluster, unique_loopback};
use quire_tests::fleet::{Fleet, FleetSpec};
use quire_tests::netns::{NamespaceSet, VethEnd, in_netns, ip};
use quire_tests::process::{faketime, wait};
use tempfile::TempDir;

const NODES: [&str; 3] = ["n1", "n2", "n3"];
const FIRST_HOST: usize = 10;
pub(super) const TIMEOUT: Duration = Duration::from_secs(400);
/// The reads and probes that follow a step of the clock take real time.
const STEP_INTERVAL: Duration = Duration::from_secs(20);

/// The built-in `printers lost` goes to a mailbox. The printers' supplies do not.
const SETTINGS: &str = r#"
[discovery]
segments = [SEGMENTS]
local = false

[metering]
every = "MINUTESm"

[[snmp]]
version = "2c"
community = "public"

[http]
chromium = false

[mail]
relay = "smtp+insecure://10.61.1.1:PORT"
from = "quire@example.org"

[alerts]
console_url = "http://127.0.0.1:7480"

[[alert]]
name = "printers lost"
when = 'network.lost != ""'
notify = ["upstream", "mailto:it@example.org"]
"#;

/// The network 10.61.`third`.0/26 and its printers.
#[derive(Clone, Debug)]
pub(super) struct Lan {
    pub(super) name: String,
    pub(super) third: u8,
    pub(super) printers: usize,
    /// It decides the serial numbers, wherever the printers are.
    pub(super) seed: u64,
}

impl Lan {
    pub(super) fn new(name: &str, third: u8, printers: usize) -> Lan {
        Lan { name: name.to_owned(), third, printers, seed: third.into() }
    }
}

pub(super) struct Site {
    pub(super) namespaces: NamespaceSet,
    /// The read interval, which is also the clock's step.
    pub(super) read_minutes: u64,
    pub(super) timeout: Duration,
    /// The networks that a test has built itself, each with its number of printers.
    pub(super) other_networks: Vec<(&'static str, usize)>,
    lans: Vec<Lan>,
    fleets: BTreeMap<String, Fleet>,
    smtp: SmtpMock,
    mails_read: usize,
    faketime: PathBuf,
    clock_folder: TempDir,
    minutes_ahead: Cell<u64>,
}

impl Site {
    /// `None` if the test is skipped.
    pub(super) fn start(label: &str, lans: &[Lan]) -> Result<Option<Site>> {
        let namespaces = NamespaceSet::create(label, "router")
            .inspect_err(|error| skip(Need::Root, &format!("{error:#}")));
        let (Ok(mut namespaces), Some(faketime)) = (namespaces, faketime()) else { return Ok(None) };

        let printer_lans = lans.iter().map(|lan| (lan.third, lan.name.as_str()));
        for (third, name) in (1..).zip(NODES).chain(printer_lans) {
            namespaces.add(name)?;
            namespaces.link(
                VethEnd::with_address("router", name, &format!("10.61.{third}.1/26")),
                VethEnd::with_address(name, "lan0", &format!("10.61.{third}.2/26")),
            )?;
            namespaces.ip(name, &format!("route add default via 10.61.{third}.1"))?;
        }

        let mut site = Site {
            smtp: in_netns(Some(&namespaces.full_name("router")), || SmtpMock::start("10.61.1.1:0"))??,
            namespaces,
            read_minutes: 60,
            timeout: TIMEOUT,
            other_networks: Vec::new(),
            lans: lans.to_vec(),
            fleets: BTreeMap::new(),
            mails_read: 0,
            faketime,
            clock_folder: tempfile::tempdir()?,
            minutes_ahead: Cell::new(0),
        };
        site.advance_clock(0)?;
        site.on_router("sysctl -qw net.ipv4.ip_forward=1")?;
        site.on_router("nft add table ip site { chain acl { type filter hook prerouting priority 0 ; } ; }")?;

        for lan in lans {
            site.edit_addresses(lan, 0..lan.printers, "add")?;
            site.start_fleet(lan, "public")?;
        }
        Ok(Some(site))
    }

    pub(super) fn on_router(&self, command: &str) -> Result<()> {
        ip(&format!("netns exec {} {command}", self.namespaces.full_name("router"))).map(drop)
    }

    /// Adds or deletes the addresses of some printers.
    pub(super) fn edit_addresses(
        &self,
        lan: &Lan,
        printers: std::ops::Range<usize>,
        verb: &str,
    ) -> Result<()> {
        for host in printers.map(|printer| FIRST_HOST + printer) {
            self.namespaces.ip(&lan.name, &format!("addr {verb} 10.61.{}.{host}/32 dev lan0", lan.third))?;
        }
        self.namespaces.ip("router", &format!("neigh flush dev {}", lan.name)).map(drop)
    }

    /// Replaces the printers of a network.
    pub(super) fn start_fleet(&mut self, lan: &Lan, community: &str) -> Result<()> {
        self.fleets.remove(&lan.name);
        let spec = FleetSpec {
            base: [10, 61, 0, FIRST_HOST as u8].into(),
            moved_to: Some([10, 61, lan.third, 0].into()),
            port: 161,
            printers: lan.printers,
            others: 0,
            seed: lan.seed,
            any_address: true,
            community: community.to_owned(),
            ..FleetSpec::default()
        };

        let fleet = in_netns(Some(&self.namespaces.full_name(&lan.name)), || Fleet::start(&spec))??;
        self.fleets.insert(lan.name.clone(), fleet);
        Ok(())
    }

    pub(super) fn settings(&self) -> String {
        let segment = |lan: &Lan| format!("{{ prefix = '10.61.{}.0/26', name = '{}' }}", lan.third, lan.name);
        let others = self.other_networks.iter().map(|(prefix, _)| format!("'{prefix}'"));
        let segments = Vec::from_iter(self.lans.iter().map(segment).chain(others)).join(", ");
        SETTINGS
            .replace("SEGMENTS", &segments)
            .replace("MINUTES", &self.read_minutes.to_string())
            .replace("PORT", &self.smtp.port.to_string())
    }

    pub(super) fn start_cluster(&self) -> Result<TestCluster> {
        let environment = vec![
            ("LD_PRELOAD".to_owned(), self.faketime.clone()),
            ("FAKETIME_TIMESTAMP_FILE".to_owned(), self.clock_folder.path().join("offset")),
            ("FAKETIME_NO_CACHE".to_owned(), "1".into()),
            ("FAKETIME_DONT_FAKE_MONOTONIC".to_owned(), "1".into()),
        ];

        let mut cluster = TestCluster::empty(unique_loopback(), Ports::From(7_480))?;
        for (third, name) in (1..).zip(NODES) {
            let namespace = Some(self.namespaces.full_name(name));
            let host = format!("10.61.{third}.2").parse()?;
            cluster
                .set_placement(name, ProgramPlacement { host, namespace, environment: environment.clone() });
        }

        // The browser reaches only loopback addresses.
        cluster.add("n1")?;
        let listen = cluster.node("n1")?.listen.to_string();
        cluster.spawn_with(
            "n1",
            &["--name", "n1", "--listen", &listen, "--console", "127.0.0.1:7480", "--init", "Acme"],
        )?;
        cluster.leader()?;
        cluster.join("n2")?;
        cluster.join("n3")?;
        cluster.await_all_alive()?;
        cluster.apply(&self.settings())?;

        let others = self.other_networks.iter().map(|(_, printers)| *printers);
        let printers: usize = self.lans.iter().map(|lan| lan.printers).chain(others).sum();
        self.wait_until("the first sweep", || {
            let coverage = cluster.quire("n1", &["coverage"])?.ok()?;
            ensure!(
                coverage.replace('\u{202f}', "").starts_with(&format!("{printers} printers in")),
                "{coverage}"
            );
            Ok(())
        })?;
        self.await_sweeps(&cluster)?;
        Ok(cluster)
    }

    /// A fault that stops a running sweep rightly opens `search slowed` too. New settings start one.
    pub(super) fn await_sweeps(&self, cluster: &TestCluster) -> Result<()> {
        self.wait_until("the end of the sweep", || {
            let status = cluster.quire("n1", &["status"])?.ok()?;
            ensure!(status.contains("none due"), "{status}");
            Ok(())
        })
    }

    pub(super) fn advance_clock(&self, minutes: u64) -> Result<()> {
        self.minutes_ahead.set(self.minutes_ahead.get() + minutes);

        // A node must never read half of the file.
        let next = self.clock_folder.path().join("next");
        std::fs::write(&next, format!("+{}m\n", self.minutes_ahead.get()))?;
        Ok(std::fs::rename(next, self.clock_folder.path().join("offset"))?)
    }

    /// Waits until `check` succeeds, without a step of the clock.
    pub(super) fn wait_until<T>(&self, what: &str, mut check: impl FnMut() -> Result<T>) -> Result<T> {
        wait(what, self.timeout, || check().inspect_err(|_| std::thread::sleep(Duration::from_secs(1))))
    }

    /// Runs the clock until `check` succeeds.
    pub(super) fn run_until<T>(&self, what: &str, mut check: impl FnMut() -> Result<T>) -> Result<T> {
        let mut stepped_at = Instant::now();
        self.wait_until(what, || {
            if stepped_at.elapsed() >= STEP_INTERVAL {
                self.advance_clock(self.read_minutes)?;
                stepped_at = Instant::now();
            }
            check()
        })
    }

    pub(super) fn run_for_hours(&self, hours: u64) -> Result<()> {
        let end = self.minutes_ahead.get() + hours * 60;
        self.run_until("some hours", || {
            ensure!(self.minutes_ahead.get() >= end, "they have not passed");
            Ok(())
        })
    }

    /// Runs the clock until a command prints these words.
    pub(super) fn run_until_printed(&self, cluster: &TestCluster, command: &str, words: &str) -> Result<()> {
        self.run_until(words, || {
            let output = cluster.quire("n2", &[command])?.ok()?;
            ensure!(output.contains(words), "{output}");
            Ok(())
        })
    }

    /// Waits for the next mail, which must be the only new one and have these words. Returns its link.
    pub(super) fn next_mail(&mut self, words: &[&str]) -> Result<String> {
        let mail =
            self.run_until("a mail", || Ok(self.smtp.mails().get(self.mails_read).context("none")?.text()))?;
        self.mails_read += 1;
        ensure!(words.iter().all(|part| mail.contains(part)), "{words:?} are not in {mail}");
        self.ensure_no_new_mail()?;

        let link = mail.lines().find_map(|line| line.trim().strip_prefix("link: "));
        Ok(link.context("no link")?.to_owned())
    }

    /// Waits until the new mails have these words, which alerts that clear together may spread over several. None opens an alert.
    pub(super) fn read_clearing_mails(&mut self, words: &[&str]) -> Result<()> {
        let mails = self.run_until("the clearing mails", || {
            let mails = Vec::from_iter(self.smtp.mails()[self.mails_read..].iter().map(|mail| mail.text()));
            ensure!(words.iter().all(|part| mails.iter().any(|mail| mail.contains(part))), "{mails:?}");
            Ok(mails)
        })?;

        self.mails_read += mails.len();
        ensure!(mails.len() <= words.len() && !mails.concat().contains("open: "), "{mails:?}");
        Ok(())
    }

    /// Fails unless the new mails open one alert for each of these texts, and no other. Alerts that open together may share a mail.
    pub(super) fn ensure_opened(&self, texts: &[&str]) -> Result<()> {
        let mails = Vec::from_iter(self.smtp.mails()[self.mails_read..].iter().map(|mail| mail.text()));
        let has_text = |text: &&str| mails.iter().filter(|mail| mail.contains(text)).count() == 1;
        ensure!(mails.len() <= texts.len() && texts.iter().all(has_text), "{mails:?}");
        Ok(())
    }

    pub(super) fn skip_mails(&mut self) {
        self.mails_read = self.smtp.mails().len();
    }

    pub(super) fn ensure_no_new_mail(&self) -> Result<()> {
        let mails = Vec::from_iter(self.smtp.mails()[self.mails_read..].iter().map(|mail| mail.text()));
        ensure!(mails.is_empty(), "{mails:?}");
        Ok(())
    }

    /// Fails if there is an unread mail, or if another alert about the printers or the search has ever opened.
    pub(super) fn finish(&self, cluster: TestCluster) -> Result<()> {
        let alerts = cluster.list(&["alerts"])?;
        let is_needless = |name: &&str| alerts.iter().any(|alert| alert["name"] == *name);
        ensure!(!["printer silent", "search slowed"].iter().any(is_needless), "{alerts:?}");

        self.ensure_no_new_mail()?;
        cluster.finish()
    }
}
