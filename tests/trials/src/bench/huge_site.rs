//! Huge-site benchmark: three voters, a branch node and a Web Admin search a /8 or 5,000 named networks at the default
//! settings. Meanwhile the leader's Cluster page and metrics are fetched. At the end the leader is killed.
//!
//! ```text
//! branch --- office: n1, n2, n3, Web Admin --- devices: answers for 8.0.0.0/6
//! ```
//!
//! These are network namespaces without a route out. The branch has no route to the devices, so all of its traffic is
//! the cluster's own.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use quire_tests::cluster::{Ports, ProgramPlacement, TestCluster};
use quire_tests::lab::ResponderProcess;
use quire_tests::netns::{NamespaceSet, VethEnd, in_netns};
use quire_tests::process::{http_get_with_token, print_stderr, run, wait};
use quire_tests::responder::ResponderSpec;

use super::measure::{cpu_of, memory_of};
use super::sweep::sparse;
use super::{BenchRow, goal_at_most, median};
use crate::accidents::trials::byte_counters;

const OFFICE: &str = "office";
const BRANCH: &str = "branch";
const DEVICES: &str = "devices";
const VOTERS: [&str; 3] = ["n1", "n2", "n3"];
const FIRST_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 0);
const PRINTERS_PER_NETWORK: u32 = 32;
/// The pause between two rounds of requests to the leader.
const REQUEST_INTERVAL: Duration = Duration::from_secs(5);
/// Enough to find or upload 100,000 printers on two busy cores.
const TIMEOUT: Duration = Duration::from_secs(1_800);

/// The networks of a site.
#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum Layout {
    Slash16,
    Slash8,
    FourSlash8,
    Named,
}

impl Layout {
    fn ranges(self) -> u32 {
        match self {
            Layout::Slash16 => 1 << 8,
            Layout::Slash8 => 1 << 16,
            Layout::FourSlash8 => 4 << 16,
            Layout::Named => 5_000,
        }
    }

    fn settings(self) -> String {
        let slash8 = |first: u8| format!("{{ prefix = \"{first}.0.0.0/8\", confirm_large = true }},");
        match self {
            Layout::Slash16 => settings("\"10.0.0.0/16\"", ""),
            Layout::Slash8 => settings(&slash8(10), ""),
            Layout::FourSlash8 => settings(&(8..12).map(slash8).collect::<String>(), ""),
            Layout::Named => settings(&named_networks(self.ranges()), ""),
        }
    }
}

/// The sites to measure: each layout with each number of printers.
#[derive(Debug, Clone, clap::Args)]
pub struct HugeSiteSizes {
    /// Networks of each huge site: `named` has 5,000 /24.
    #[arg(long, value_delimiter = ',', default_value = "slash8,named")]
    huge_layout: Vec<Layout>,
    /// Printers of each huge site.
    #[arg(long, value_delimiter = ',', default_value = "128,30000", value_parser = clap::value_parser!(u32).range(1..=100_000))]
    huge_printers: Vec<u32>,
    /// Seconds for which each is measured.
    #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    huge_seconds: u64,
    /// Seconds before that. The hourly reads begin six minutes after the first ones.
    #[arg(long, default_value_t = 360)]
    huge_settle: u64,
}

/// The rows for each site. Fails if a fail-over loses or doubles a reading.
pub fn rows(sizes: &HugeSiteSizes) -> Result<Vec<BenchRow>> {
    let Ok(mut namespaces) = NamespaceSet::create("huge", OFFICE) else {
        return Ok(vec![BenchRow::absent("a huge site", "quire", "needs root")]);
    };
    connect(&mut namespaces)?;

    let mut rows = Vec::new();
    for &layout in &sizes.huge_layout {
        for &printers in &sizes.huge_printers {
            let conditions = format!("{layout:?}, {printers} printers, {} s", sizes.huge_seconds);
            let mut site = HugeSite::start(&namespaces, printers, conditions)?;
            site.prepare_layout(layout)?;
            std::thread::sleep(Duration::from_secs(sizes.huge_settle));

            site.measure_sweep(Duration::from_secs(sizes.huge_seconds))?;
            site.measure_failover(layout)?;
            site.measure_settings_change(layout)?;
            site.cluster.finish()?;
            rows.extend(site.rows);
        }
    }
    Ok(rows)
}

fn connect(namespaces: &mut NamespaceSet) -> Result<()> {
    for (name, network) in [(BRANCH, "192.168.78"), (DEVICES, "192.168.79")] {
        namespaces.add(name)?;
        namespaces.link(
            VethEnd::with_address(OFFICE, &format!("to-{name}"), &format!("{network}.1/30")),
            VethEnd::with_address(name, "lan0", &format!("{network}.2/30")),
        )?;
    }

    namespaces.ip(OFFICE, "route add 8.0.0.0/6 via 192.168.79.2")?;
    namespaces.ip(DEVICES, "route add local 8.0.0.0/6 dev lo").map(drop)
}

fn settings(segments: &str, more_discovery: &str) -> String {
    format!(
        "[discovery]\nlocal = false\n{more_discovery}\nsegments = [{segments}]\n[[snmp]]\nversion = \"2c\"\ncommunity = \"public\"\n"
    )
}

fn named_networks(count: u32) -> String {
    let item = |number: u32| {
        let prefix = Ipv4Addr::from(u32::from(FIRST_ADDRESS) + (number << 8));
        format!(
            "{{ prefix = \"{prefix}/24\", name = \"Floor {number}\", location = \"Building {}\" }},\n",
            number / 8
        )
    };
    (0..count).map(item).collect()
}

struct HugeSite {
    cluster: TestCluster,
    _responder: ResponderProcess,
    office: String,
    conditions: String,
    /// Raft's term before the first printer was found.
    first_term: u64,
    rows: Vec<BenchRow>,
}

impl HugeSite {
    /// Forms the cluster, and lets it find the printers without a rate limit.
    fn start(namespaces: &NamespaceSet, printers: u32, conditions: String) -> Result<HugeSite> {
        let placement = |name: &str, host: u8| ProgramPlacement {
            host: [192, 168, 78, host].into(),
            namespace: Some(namespaces.full_name(name)),
            environment: Vec::new(),
        };
        let mut cluster = TestCluster::empty(Ipv4Addr::LOCALHOST.into(), Ports::From(8400))?;
        for name in VOTERS.into_iter().chain(["admin"]) {
            cluster.set_placement(name, placement(OFFICE, 1));
        }
        cluster.set_placement(BRANCH, placement(BRANCH, 2));

        let every = 256 / PRINTERS_PER_NETWORK;
        let spec = ResponderSpec {
            port: 161,
            first: FIRST_ADDRESS,
            every,
            devices: printers,
            ..sparse(1 << 24, 0, 0)
        };
        let responder = ResponderProcess::start(
            Some(&namespaces.full_name(DEVICES)),
            spec,
            &cluster.scratch(""),
            DEVICES,
        )?;

        cluster.form(&VOTERS)?;
        cluster.join_with(BRANCH, &["--vote", "never"])?;
        cluster.start_admin()?;
        cluster.enroll("huge")?;
        let first_term = cluster.status()?.term;

        cluster.apply(&settings(&named_networks(printers.div_ceil(PRINTERS_PER_NETWORK)), "rate = 0"))?;
        wait("all printers", TIMEOUT, || {
            let found = cluster.status()?.devices;
            ensure!(found == u64::from(printers), "{found} are found");
            Ok(())
        })?;
        Ok(HugeSite {
            cluster,
            _responder: responder,
            office: namespaces.full_name(OFFICE),
            conditions,
            first_term,
            rows: Vec::new(),
        })
    }

    /// Also prints the row, because a run takes long.
    fn add_row(&mut self, what: &str, value: f64, unit: &str, goal: Option<f64>) {
        let row = BenchRow::new(what, "quire", format!("{value:.1}{unit}"), &self.conditions);
        print_stderr(&format!("{}: {what}: {}", row.conditions, row.value));
        self.rows.push(row.against(goal.map(|goal| goal_at_most(value, goal, unit)).unwrap_or_default()));
    }

    fn process_id(&self, name: &str) -> Result<u32> {
        self.cluster.node(name)?.process_id().context("the node does not run")
    }

    /// Runs a program on the data directory of a node or of `admin`, with more time than a test's command has.
    fn run(&self, program: &str, name: &str, args: &[&str]) -> Result<String> {
        let data = self.cluster.scratch(name).display().to_string();
        run(&self.cluster.programs().path(program), &[&["--data-dir", &data], args].concat(), TIMEOUT)?.ok()
    }

    fn first_running(&self) -> Result<&str> {
        VOTERS.into_iter().find(|name| self.process_id(name).is_ok()).context("no voter runs")
    }

    fn apply(&self, settings: &str) -> Result<()> {
        let file = self.cluster.scratch("settings.toml");
        std::fs::write(&file, settings).context("write the settings")?;
        self.run("quire", self.first_running()?, &["settings", "apply", &file.display().to_string()])
            .map(drop)
    }

    /// Puts the layout in force. The search without a rate limit leaves a backlog, behind which a commit may time out.
    fn prepare_layout(&self, layout: Layout) -> Result<()> {
        wait("the layout's settings", Duration::from_secs(180), || {
            self.apply(&layout.settings()).inspect_err(|error| print_stderr(&format!("{error:#}")))
        })?;
        self.await_owners(layout.ranges(), None)
    }

    /// Fails if a reading is listed twice. The rest of each line is not parsed, because this program may be unoptimised.
    fn reading_ids(&self, program: &str, name: &str) -> Result<BTreeSet<String>> {
        let mut ids = BTreeSet::new();
        for line in self.run(program, name, &["readings", "--format", "json"])?.lines() {
            let id = line.split_once("\"id\":\"").and_then(|(_, rest)| rest.split('"').next());
            let id = id.with_context(|| format!("a reading has no id: {line}"))?;
            ensure!(ids.insert(id.to_owned()), "{name} lists the reading {id} twice");
        }

        ensure!(!ids.is_empty(), "{name} lists no reading");
        Ok(ids)
    }

    /// Waits until the Web Admin has acknowledged all that is in the outbox now.
    fn await_upload(&self) -> Result<()> {
        let upstream = self.cluster.status()?.upstream;
        let last = upstream.acked + upstream.pending;
        wait("the upload to the Web Admin", TIMEOUT, || {
            let acked = self.cluster.status()?.upstream.acked;
            ensure!(acked >= last, "it has {acked} of {last} entries");
            Ok(())
        })
    }

    /// Waits until the voters, without the `lost` one, own all ranges.
    fn await_owners(&self, ranges: u32, lost: Option<&str>) -> Result<()> {
        wait("an owner for each range", TIMEOUT, || {
            let mut members = self.cluster.status()?.members;
            members.retain(|member| member.name != BRANCH && Some(member.name.as_str()) != lost);
            let owned: u64 = members.iter().map(|member| member.units).sum();
            ensure!(owned == u64::from(ranges), "{owned} have one");
            Ok(())
        })
    }

    /// The milliseconds that a node's console takes for a path.
    fn request_ms(&self, node: &str, path: &str, token: &str) -> Result<f64> {
        let console = self.cluster.node(node)?.console;
        let began = Instant::now();
        let (status, _) = in_netns(Some(&self.office), || http_get_with_token(console, path, Some(token)))??;
        ensure!(status == 200, "{path} answers {status}");
        Ok(began.elapsed().as_secs_f64() * 1e3)
    }

    /// The bytes that a node has sent to the Web Admin.
    fn uploaded_bytes(&self, node: &str, token: &str) -> Result<u64> {
        let console = self.cluster.node(node)?.console;
        let (_, text) =
            in_netns(Some(&self.office), || http_get_with_token(console, "/metrics", Some(token)))??;
        let value = text.lines().find_map(|line| line.strip_prefix("quire_upstream_sent_bytes_total "));
        Ok(value.context("the metric is missing")?.parse()?)
    }

    fn measure_sweep(&mut self, time: Duration) -> Result<()> {
        let token = self.cluster.quire_any(&["api-token", "create", "--role", "viewer"])?.ok()?;
        let token = token.lines().last().context("no token was printed")?.trim();
        let leader = self.cluster.leader()?;
        let leader_id = self.process_id(&leader)?;
        let branch_id = self.process_id(BRANCH)?;
        let backlog = self.cluster.status()?.upstream.pending;
        self.add_row("entries not yet uploaded at the start", backlog as f64, "", None);

        let began = Instant::now();
        let cpu_before = cpu_of(leader_id)?;
        let before = byte_counters(branch_id)?;
        let uploaded_before = self.uploaded_bytes(&leader, token)?;

        let mut status_ms = Vec::new();
        let mut page_ms = Vec::new();
        while began.elapsed() < time {
            status_ms.push(self.request_ms(&leader, "/api/v1/status", token)?);
            page_ms.push(self.request_ms(&leader, "/", token)?);
            self.request_ms(&leader, "/metrics", token)?;
            std::thread::sleep(REQUEST_INTERVAL);
        }

        let seconds = began.elapsed().as_secs_f64();
        let cpu = cpu_of(leader_id)? - cpu_before;
        let after = byte_counters(branch_id)?;
        let uploaded = self.uploaded_bytes(&leader, token)? - uploaded_before;
        let elections = self.cluster.status()?.term - self.first_term;
        let peak_kib = memory_of(leader_id, "VmHWM").context("read the leader's memory")?;
        let per_day = |bytes: u64| bytes as f64 * 86_400.0 / seconds;

        self.add_row("elections without a fault", elections as f64, "", Some(0.0));
        self.add_row("the leader's CPU", 100.0 * cpu / seconds, " %", Some(10.0));
        self.add_row("the leader's peak memory", peak_kib as f64 / 1024.0, " MB", None);
        self.add_row("status", median(status_ms), " ms", Some(50.0));
        self.add_row("the Cluster page", median(page_ms), " ms", Some(50.0));
        self.add_row(
            "the branch's disk writes a day",
            per_day(after.disk - before.disk) / 1e9,
            " GB",
            Some(4.0),
        );
        self.add_row(
            "the branch's traffic a day",
            per_day(after.traffic - before.traffic) / 1e6,
            " MB",
            Some(300.0),
        );
        self.add_row("sent to the Web Admin a day", per_day(uploaded) / 1e6, " MB", None);
        Ok(())
    }

    fn measure_failover(&mut self, layout: Layout) -> Result<()> {
        let leader = self.cluster.leader()?;
        let committed = self.reading_ids("quire", &leader)?;

        // A node's first status reads all ranges, which is no part of a fail-over.
        let survivor = VOTERS.into_iter().find(|name| *name != leader).context("no voter would be left")?;
        let members = self.cluster.status_of(survivor)?.members;
        let owned = members.iter().find(|member| member.name == leader).map_or(0, |member| member.units);
        self.add_row("the leader's address ranges", owned as f64, "", None);

        let began = Instant::now();
        self.cluster.kill(&leader)?;
        self.await_owners(layout.ranges(), Some(&leader))?;
        self.add_row(
            "leader killed, until all ranges have owners",
            began.elapsed().as_secs_f64(),
            " s",
            Some(2.0),
        );

        ensure!(self.reading_ids("quire", survivor)?.is_superset(&committed), "the site lost readings");
        self.await_upload()?;
        let missing = committed.difference(&self.reading_ids("quire-admin", "admin")?).count();
        ensure!(missing == 0, "the Web Admin lacks {missing} readings that it acknowledged");
        Ok(())
    }

    fn measure_settings_change(&mut self, layout: Layout) -> Result<()> {
        let changed = layout.settings() + "[metering]\nevery = \"2h\"\n";
        let began = Instant::now();
        self.apply(&changed)?;
        self.add_row("a change of the settings", began.elapsed().as_secs_f64(), " s", Some(1.0));
        Ok(())
    }
}
