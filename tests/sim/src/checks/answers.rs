//! The rules for a printer's answers, which hold under faults too.
//!
//! 1. No printer is ever shown as rejecting the login or as needing credentials, because the settings have a valid one for each.
//! 2. Once the faults are healed, a printer that has answered is listed, or its network has a doubt. That needs no further sweep.
//! 3. A named network in which no printer is listed has a doubt: silence is not taken for absence.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use ipnet::Ipv4Net;
use parking_lot::Mutex;
use quire_coordinator::discovery::sweep_result;
use quire_coordinator::doubts::SiteCoverage;
use quire_coordinator::store::rows;
use quire_proto::store::{AddressOutcome, UnitRow};

use super::readers::{MAX_SWEEP_SECONDS, lasting_problem, listed, readable_printers, report};
use crate::node::SimNode;
use crate::runtime::{SimProcess, elapsed, sleep_ms, wall_clock_ms};
use crate::scenario::leader;
use crate::site::{SMALL_NETWORKS, small_network};
use crate::world::SimWorld;

const CHECK_EVERY_MS: u64 = 5_000;

/// The answers that printers have given.
#[derive(Default)]
pub struct AnswerLedger(Mutex<BTreeMap<Ipv4Addr, PrinterAnswers>>);

struct PrinterAnswers {
    first_at: Duration,
    /// The process that got the latest answer.
    last_process: Arc<SimProcess>,
}

impl AnswerLedger {
    pub fn record(&self, ip: Ipv4Addr, process: &Arc<SimProcess>) {
        let mut answers = self.0.lock();
        let first_at = answers.get(&ip).map_or_else(elapsed, |earlier| earlier.first_at);
        answers.insert(ip, PrinterAnswers { first_at, last_process: Arc::clone(process) });
    }

    /// The printers whose first answer came before `time`.
    #[must_use]
    pub fn answered_before(&self, time: Duration) -> Vec<Ipv4Addr> {
        self.0.lock().iter().filter(|(_, answers)| answers.first_at < time).map(|(ip, _)| *ip).collect()
    }

    fn has_last_process_died(&self, ip: Ipv4Addr) -> bool {
        self.0.lock().get(&ip).is_some_and(|answers| answers.last_process.is_dead())
    }
}

/// Checks the first rule throughout a run.
pub async fn monitor(world: SimWorld) {
    loop {
        sleep_ms(CHECK_EVERY_MS).await;
        let Some(node) = leader(&world) else { continue };

        let units = node.setup.disk.inspect(|image| rows::units(&image.tables)).unwrap_or_default();
        let mut v3_printers = world.site.printers.iter().filter(|(_, printer)| printer.user.is_some());
        if let Some((ip, _)) =
            v3_printers.find(|(ip, _)| units.iter().any(|unit| is_shown_as_rejected(unit, **ip)))
        {
            return report(
                &world,
                &node,
                format!("printer {ip} has valid credentials, but is shown as rejected"),
            );
        }
    }
}

fn is_shown_as_rejected(unit: &UnitRow, ip: Ipv4Addr) -> bool {
    if !unit.prefix.parse().is_ok_and(|prefix: Ipv4Net| prefix.contains(&ip)) {
        return false;
    }

    let outcome = sweep_result::outcome_at(unit, ip.into()).map(|(outcome, _)| outcome);
    let has_event = unit.refused.contains(&ip.octets()[3].into());
    has_event || matches!(outcome, Some(AddressOutcome::Rejected | AddressOutcome::NeedsCredentials))
}

/// Checks the other rules, on a cluster that has just been healed.
pub async fn check_after_faults(world: &SimWorld) {
    let Some(node) = leader(world) else { return };
    let answered = world.answers.answered_before(elapsed());

    let problem = || dropped_answer(world, &node, &answered).or_else(|| undoubted_silence(&node));
    if let Some(problem) = lasting_problem(MAX_SWEEP_SECONDS, problem).await {
        return report(world, &node, problem);
    }

    let known = listed(&node);
    for ip in answered {
        world.checks.count(if known.contains_key(&ip) { "answers listed" } else { "answers not listed" });
    }
}

fn dropped_answer(world: &SimWorld, node: &SimNode, answered: &[Ipv4Addr]) -> Option<String> {
    let known = listed(node);
    let settings = node.settings().1;
    let readable = readable_printers(world, &settings);

    let is_dropped = |ip: &&Ipv4Addr| {
        let Some(readers) = readable.get(ip) else { return false };
        let allowed =
            world.nodes().iter().filter(|other| other.may_contact(&settings, IpAddr::V4(**ip))).count();
        let ignores_a_node = readers.len() < allowed;

        // An answer is lost with its process, or if the range moves before the SNMPv3 login. The node that continues the sweep
        // may be one that the printer ignores, which leaves it to a later search.
        let may_be_lost =
            world.answers.has_last_process_died(**ip) || world.site.printers[*ip].user.is_some();

        !(known.contains_key(ip) || (may_be_lost && ignores_a_node) || is_doubted(node, **ip))
    };
    let ip = answered.iter().find(is_dropped)?;
    Some(format!("printer {ip} answered during the faults, but is neither listed nor doubted"))
}

fn undoubted_silence(node: &SimNode) -> Option<String> {
    let known = listed(node);
    let settings = node.settings().1;

    let is_named =
        |network: &Ipv4Net| settings.discovery.segments.iter().any(|it| it.prefix == (*network).into());
    // A request from a leader whose clock was ahead stays open until its time. The network is shown as being searched.
    let units = node.setup.disk.inspect(|image| rows::units(&image.tables)).unwrap_or_default();
    let is_pending = |network: &Ipv4Net| {
        units.iter().any(|unit| unit.prefix == network.to_string() && unit.asked_at_ms > wall_clock_ms())
    };

    let mut empty = (1..=SMALL_NETWORKS).map(small_network).filter(|it| is_named(it) && !is_pending(it));
    let network = empty
        .find(|network| !known.keys().any(|ip| network.contains(ip)) && !is_doubted(node, network.addr()))?;
    Some(format!("no printer of {network} is listed, but it has no doubt"))
}

/// Whether *Coverage* has a doubt that names this address, or all of its network.
fn is_doubted(node: &SimNode, ip: Ipv4Addr) -> bool {
    let settings = node.settings().1;
    let coverage = node.setup.disk.inspect(|image| {
        let units = rows::units(&image.tables)?;
        SiteCoverage::assess(&image.tables, &settings, &units, &[])
    });

    let doubts = coverage.map(|coverage| coverage.doubts).unwrap_or_default();
    doubts.iter().flat_map(|doubt| doubt.markable()).any(|prefix| prefix.contains(&IpAddr::V4(ip)))
}
