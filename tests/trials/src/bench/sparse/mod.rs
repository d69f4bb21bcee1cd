//! Benchmark of the search order: how soon `quire discover` and clusters list the printers of a sparse /8.
//!
//! A search runs at a multiple of the default rate, but its timers do not run faster. Each row therefore has two estimates
//! for the default rate. The one by packets assumes that no node ever waits. The one by the clock multiplies every wait, too.

mod credentials;
mod plan;
mod plot;
mod site;

use super::{BenchRow, with_commas};
use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use credentials::CredentialCase;
use plan::{FIRST_ADDRESS, NETWORK, SparsePlan};
use quire_tests::cluster::{Ports, Programs, TestCluster, unique_loopback};
use quire_tests::netns::netns_command;
use quire_tests::process::{ChildProcess, print_stderr};
use site::SparseSite;
use std::path::PathBuf;
use std::time::{Duration, Instant};

const WHAT: &str = "95 % of a sparse /8's printers listed";
const DEFAULT_RATE: f64 = 500.0;
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A search fails after the time in which it may send this many packets.
const MAX_PACKETS: f64 = 7_500_000.0;

/// The rate and the cases of the searches.
#[derive(Debug, Clone, clap::Args)]
pub struct SparseSearchOptions {
    /// Packets a second of all nodes that search the sparse /8; three times as many where only printers answer.
    #[arg(long, default_value_t = 5_000, value_parser = clap::value_parser!(u32).range(500..=100_000))]
    search_rate: u32,
    /// The clusters that search it.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = ClusterCase::value_variants().to_vec())]
    search_clusters: Vec<ClusterCase>,
    /// The credentials of its printers. Of several nodes, only those that share the rate search with twelve communities, and none with the others.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = CredentialCase::value_variants().to_vec())]
    search_credentials: Vec<CredentialCase>,
    /// The SVG file into which part `sparse` draws its searches.
    #[arg(long)]
    plot: Option<PathBuf>,
    /// The SVG file into which part `nodes` draws the time against the number of nodes.
    #[arg(long)]
    plot_nodes: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum ClusterCase {
    One,
    Three,
    Six,
    /// With `rate_per = "node"`.
    ThreePerNode,
    SixPerNode,
    /// Three nodes, of which each reaches every third /16. All subnets have a gateway.
    Segmented,
}

impl ClusterCase {
    fn nodes(self) -> u32 {
        match self {
            ClusterCase::One => 1,
            ClusterCase::Three | ClusterCase::ThreePerNode | ClusterCase::Segmented => 3,
            ClusterCase::Six | ClusterCase::SixPerNode => 6,
        }
    }

    fn searches_with(self, credentials: CredentialCase) -> bool {
        match self {
            ClusterCase::One => true,
            ClusterCase::Three | ClusterCase::Six if credentials == CredentialCase::Twelve => true,
            _ => credentials == CredentialCase::One,
        }
    }

    /// The settings with which the nodes together may send `total` packets a second, or more if a setting would be below the default.
    fn rate(self, total: u32) -> SearchRate {
        match self {
            ClusterCase::ThreePerNode | ClusterCase::SixPerNode => {
                let setting = (total / self.nodes()).max(DEFAULT_RATE as u32);
                SearchRate { total: setting * self.nodes(), setting, per: "node" }
            }
            _ => SearchRate::shared(total),
        }
    }
}

#[derive(Clone, Copy)]
struct SearchRate {
    /// Packets a second of all nodes together.
    total: u32,
    /// The setting `rate`.
    setting: u32,
    /// The setting `rate_per`.
    per: &'static str,
}

impl SearchRate {
    fn shared(total: u32) -> SearchRate {
        SearchRate { total, setting: total, per: "zone" }
    }

    /// Scales seconds at this rate to minutes at the default one.
    fn default_minutes(self, seconds: f64) -> f64 {
        seconds * f64::from(self.setting) / DEFAULT_RATE / 60.0
    }
}

/// A search's totals at a time when its list grew.
#[derive(Clone, Copy)]
struct SearchSample {
    printers: usize,
    packets: f64,
    seconds: f64,
}

/// Runs `quire discover` with each set of credentials, and once without hosts that answer ping. Draws some of them beside a search in address order.
pub fn discover_rows(options: &SparseSearchOptions) -> Result<Vec<BenchRow>> {
    let plan = SparsePlan::new();
    let mut rows = Vec::new();
    let mut curves = Vec::new();

    let with_ping = options.search_credentials.iter().map(|credentials| (*credentials, true));
    let without_ping =
        options.search_credentials.contains(&CredentialCase::One).then_some((CredentialCase::One, false));
    for (credentials, hosts_answer) in with_ping.chain(without_ping) {
        let Some(mut site) = SparseSite::start(&plan, credentials)? else {
            return Ok(vec![BenchRow::absent(WHAT, "quire discover", "needs root")]);
        };
        if !hosts_answer {
            site.ignore_pings()?;
        }

        let (who, rate) = match hosts_answer {
            true => (format!("Quire, hosts answer ping{}", credentials.label()), options.search_rate),
            false => ("Quire, only printers answer".to_owned(), 3 * options.search_rate),
        };
        let rate = SearchRate::shared(rate);
        let samples = search_once(&mut site, &plan, rate, credentials)?;
        rows.push(search_row(&who, &plan, rate, &samples)?);
        if matches!(credentials, CredentialCase::One | CredentialCase::Twelve) {
            curves.push((who, samples));
        }
    }

    let who = "address order, one packet each (calculated)";
    let samples = search_in_address_order(&plan);
    rows.push(search_row(who, &plan, SearchRate::shared(DEFAULT_RATE as u32), &samples)?);
    curves.push((who.to_owned(), samples));

    if let Some(file) = &options.plot {
        rows.push(plot::draw_search(file, &curves, plan.printers.len())?);
    }
    Ok(rows)
}

/// One row for each cluster. The hosts answer ping.
pub fn cluster_rows(options: &SparseSearchOptions) -> Result<Vec<BenchRow>> {
    let mut rows = Vec::new();
    let mut times = Vec::new();
    let searches = options.search_credentials.iter().flat_map(|credentials| {
        let is_wanted = |case: &&ClusterCase| case.searches_with(*credentials);
        options.search_clusters.iter().filter(is_wanted).map(|case| (*case, *credentials))
    });
    for (case, credentials) in searches {
        let is_segmented = case == ClusterCase::Segmented;
        let plan = if is_segmented { SparsePlan::new().with_all_gateways() } else { SparsePlan::new() };
        let Some(mut site) = SparseSite::start(&plan, credentials)? else {
            return Ok(vec![BenchRow::absent(WHAT, "clusters", "needs root")]);
        };

        let cluster = form_cluster(&mut site, case.nodes())?;
        if is_segmented {
            site.add_firewalls()?;
        }

        let rate = case.rate(options.search_rate);
        cluster.apply(&(settings(rate) + credentials.settings().as_str()))?;
        let samples = watch_search(&site, &plan, rate, || Ok(cluster.status()?.devices as usize))?;

        let who = format!(
            "cluster of {}{}",
            case.nodes(),
            if is_segmented { ", segmented" } else { credentials.label() }
        );
        rows.push(search_row(&who, &plan, rate, &samples)?);
        cluster.finish()?;

        let is_drawn = !is_segmented && matches!(credentials, CredentialCase::One | CredentialCase::Twelve);
        if let Some(last) = samples.last().filter(|_| is_drawn) {
            // Scaling multiplies the waits too, so only the clock of an unscaled run is exact.
            let is_scaled = f64::from(rate.setting) > DEFAULT_RATE;
            let seconds = if is_scaled { last.packets / f64::from(rate.total) } else { last.seconds };
            let minutes = rate.default_minutes(seconds);
            times.push(plot::ClusterTime {
                nodes: case.nodes(),
                is_rate_per_node: rate.per == "node",
                has_twelve_communities: credentials == CredentialCase::Twelve,
                minutes,
            });
        }
    }

    if let Some(file) = &options.plot_nodes {
        rows.push(plot::draw_nodes(file, &times)?);
    }
    Ok(rows)
}

fn form_cluster(site: &mut SparseSite, nodes: u32) -> Result<TestCluster> {
    let mut cluster = TestCluster::empty(unique_loopback(), Ports::From(8400))?;
    for name in (1..=nodes).map(|number| format!("n{number}")) {
        cluster.set_placement(&name, site.add_machine(&name)?);
    }

    cluster.form(&Vec::from_iter(site.machines.iter().map(String::as_str)))?;
    Ok(cluster)
}

/// The responder serves no web pages.
fn settings(rate: SearchRate) -> String {
    format!(
        "[discovery]\nsegments = [{{ prefix = \"{NETWORK}\", confirm_large = true }}]\nlocal = false\n\
         rate = {}\nrate_per = \"{}\"\n[http]\nports = []\n",
        rate.setting, rate.per
    )
}

fn search_once(
    site: &mut SparseSite,
    plan: &SparsePlan,
    rate: SearchRate,
    credentials: CredentialCase,
) -> Result<Vec<SearchSample>> {
    let machine = site.add_machine("n1")?;
    let rate_arg = rate.setting.to_string();
    let credentials = credentials.arguments();
    let mut args = vec!["discover", NETWORK, "--rate", &rate_arg, "--no-http", "--no-ipp", "--progress"];
    args.extend(credentials.iter().map(String::as_str));
    let command = netns_command(machine.namespace.as_deref(), &Programs::find()?.path("quire"), &args);

    let mut search = ChildProcess::start("discover", &command.program, &command.args, &site.scratch("log"))?;
    watch_search(site, plan, rate, || {
        search.ensure_running()?;
        Ok(listed_printers(&search.log()).unwrap_or(0))
    })
}

/// The printers in the last line of `quire discover --progress`.
fn listed_printers(log: &str) -> Option<usize> {
    let count =
        |line: &str| line.split_once(" searched, ")?.1.split(' ').next()?.replace(',', "").parse().ok();
    log.lines().rev().find_map(count)
}

/// Calculates a search that sends one packet to each address at the default rate, and lists a printer without reading it.
fn search_in_address_order(plan: &SparsePlan) -> Vec<SearchSample> {
    let samples = (1..=plan.wanted()).zip(&plan.printers).map(|(printers, address)| {
        let packets = f64::from(address.to_bits() - FIRST_ADDRESS.to_bits() + 1);
        SearchSample { printers, packets, seconds: packets / DEFAULT_RATE }
    });
    samples.collect()
}

/// Polls the number of `listed` printers until it reaches 95 %, and prints each further tenth.
fn watch_search(
    site: &SparseSite,
    plan: &SparsePlan,
    rate: SearchRate,
    mut listed: impl FnMut() -> Result<usize>,
) -> Result<Vec<SearchSample>> {
    let timeout = Duration::from_secs_f64(MAX_PACKETS / f64::from(rate.total));
    let tenths = |printers: usize| printers * 10 / plan.printers.len();
    let began = Instant::now();

    let mut samples = Vec::new();
    let mut known = 0;
    while known < plan.wanted() {
        ensure!(began.elapsed() < timeout, "only {known} printers are listed after {timeout:?}");
        std::thread::sleep(POLL_INTERVAL);
        let printers = listed()?;
        if printers <= known {
            continue;
        }

        let packets = site.packets_sent()?;
        let seconds = began.elapsed().as_secs_f64();
        if tenths(printers) > tenths(known) {
            print_stderr(&format!("{printers} printers after {packets} packets and {seconds:.0} s"));
        }
        samples.push(SearchSample { printers, packets, seconds });
        known = printers;
    }
    Ok(samples)
}

/// Also prints the row, because a run takes long.
fn search_row(who: &str, plan: &SparsePlan, rate: SearchRate, samples: &[SearchSample]) -> Result<BenchRow> {
    let last = samples.last().context("no printer was listed")?;
    let by_packets = rate.default_minutes(last.packets / f64::from(rate.total));
    let by_clock = rate.default_minutes(last.seconds);

    let value = format!("{by_packets:.1} min by packets, {by_clock:.1} by the clock");
    let conditions = format!(
        "{} printers in {} /24s, 20 ms, no loss; {} packets in {:.1} s at a rate of {} per {}, scaled to {DEFAULT_RATE}",
        plan.printers.len(),
        plan.subnets.len(),
        with_commas(last.packets),
        last.seconds,
        rate.setting,
        rate.per
    );

    print_stderr(&format!("{who}: {value}; {conditions}"));
    Ok(BenchRow::new(WHAT, who, value, &conditions))
}
