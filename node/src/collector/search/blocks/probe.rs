//! The probes of a block's steps. They are a sweep's, under its exclusions and credential scope, but read no device and try
//! no SNMPv3 user.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use futures::StreamExt as _;
use ipnet::IpNet;
use quire_cluster::clock;
use quire_coordinator::discovery::order::StepAction;
use quire_coordinator::network::block;
use quire_coordinator::network::search_progress::RangeLife;
use quire_coordinator::schedule::block_search::{BlockStep, StepKind, StepResult};
use quire_device::DeviceClass;
use quire_proto::id::UnitId;
use quire_proto::reading::Facts;
use quire_proto::router_report::{RouterReason, RouterReport};
use quire_snmp::{CommunityPolicy, SweepEvent, SweepPass, SweepPasses};

use super::backlog::ProbeBacklog;
use crate::collector::search::communities::policy_in;
use crate::collector::search::probes::{ScopedPeers, report_routers, report_unconfirmed, split_address};
use crate::collector::shared::context::{PreviousRead, TaskContext};
use crate::collector::shared::devices::is_excluded;
use crate::collector::shared::sweep_hints::sweep_hints;
use crate::collector::shared::web::CertPin;
use crate::collector::shared::without_snmp;

/// Addresses of one range that are asked by IPP and HTTP at a time.
const MAX_WEB_PROBES: usize = 64;

/// Routers limit their ICMP errors, so only a step of so many probes shows what they do with a whole range.
const MIN_TELLING_PROBES: u16 = 100;

type StepResults = BTreeMap<Ipv4Addr, StepResult>;

/// What the engine has reported about a batch of first probes.
#[derive(Default)]
struct BatchFindings {
    results: StepResults,
    unconfirmed: BTreeSet<IpNet>,
    lost_ranges: BTreeMap<IpNet, IpNet>,
    reports: BTreeMap<IpNet, RouterReport>,
}

/// Carries out one second pass, or any number of other steps. A step has no result if its silence is unconfirmed, or the
/// engine has ended.
pub(super) async fn run(
    context: &TaskContext,
    steps: &[BlockStep],
    routers: &BTreeSet<IpAddr>,
    backlog: &ProbeBacklog,
) -> StepResults {
    let results = match steps {
        [step] if step.order.action() == StepAction::SecondPass => {
            let result = second_pass(context, step, peers_of(context, step, routers)).await;
            result.map(|result| StepResults::from([(step.order.range, result)]))
        }
        _ => first_probes(context, steps, routers, backlog).await,
    };
    results.unwrap_or_default()
}

/// A step's addresses that a sweep of its range would probe.
fn peers_of(context: &TaskContext, step: &BlockStep, routers: &BTreeSet<IpAddr>) -> Vec<SocketAddr> {
    let discovery = &context.settings.discovery;
    let range = IpNet::from(block::range_around(step.order.range));
    let exclude: Vec<IpNet> = discovery
        .exclude
        .iter()
        .copied()
        .filter(|other| range.contains(other) || other.contains(&range))
        .collect();

    // In a range of the settings, these are hosts too.
    let is_edge = |ip: IpAddr| {
        [step.segment.network(), step.segment.broadcast()].contains(&ip)
            && !discovery.is_in_range(step.block.zone(), &range)
    };
    step.hosts()
        .into_iter()
        .map(|host| IpAddr::from(Ipv4Addr::from_bits(step.order.range.to_bits() | u32::from(host))))
        .filter(|ip| !is_edge(*ip) && !routers.contains(ip) && !is_excluded(*ip, &exclude))
        .map(|ip| SocketAddr::new(ip, discovery.port))
        .collect()
}

async fn first_probes(
    context: &TaskContext,
    steps: &[BlockStep],
    routers: &BTreeSet<IpAddr>,
    backlog: &ProbeBacklog,
) -> Option<StepResults> {
    let results = steps.iter().map(|step| (step.order.range, StepResult::default())).collect();
    let mut findings = BatchFindings { results, ..BatchFindings::default() };

    let pings = |step: &&BlockStep| matches!(step.order.action(), StepAction::FirstPass { ping: true, .. });
    let pinged: BTreeSet<Ipv4Addr> = steps.iter().filter(pings).map(|step| step.order.range).collect();

    // One sweep of the engine has one order of credentials.
    let mut by_order: BTreeMap<_, Vec<&BlockStep>> = BTreeMap::new();
    for step in steps {
        by_order.entry((step.alternate, step.turn)).or_default().push(step);
    }

    // All sweeps start at once, because each ends a timeout after its last packet.
    let mut sweeps = Vec::new();
    for ((alternate, turn), steps) in by_order {
        let policy = CommunityPolicy { turn, ..policy_in(steps.iter().map(|step| step.segment)) };
        for group in
            ScopedPeers::split(context, steps.iter().flat_map(|step| peers_of(context, step, routers)))
        {
            let pings = |range| pinged.contains(&range);
            sweeps.push(
                group.probe_in_steps(alternate, Some(policy.clone()), pings, |steps| backlog.add(steps)),
            );
        }
    }
    for mut events in sweeps {
        while record_event(&mut findings, learn_from(context, events.recv().await?)) {}
    }

    findings.results.retain(|range, _| !findings.unconfirmed.contains(&block::range_around(*range).into()));
    report_path_checks(context, steps, &findings);
    use_router_reports(context, steps, &mut findings);
    Some(findings.results)
}

fn report_path_checks(context: &TaskContext, steps: &[BlockStep], findings: &BatchFindings) {
    let mut by_block: BTreeMap<&UnitId, BTreeMap<IpNet, bool>> = BTreeMap::new();
    for step in steps {
        let range = IpNet::from(block::range_around(step.order.range));
        let has_gap = record_gap(context, step, findings.lost_ranges.get(&range).copied());
        by_block
            .entry(&step.block)
            .or_default()
            .insert(range, has_gap || findings.unconfirmed.contains(&range));
    }

    by_block.iter().for_each(|(block, searched)| report_unconfirmed(context, block, searched));
}

/// Keeps the range of a step that was silent beside a `lost` range. True if this or an earlier step there has left such a gap.
fn record_gap(context: &TaskContext, step: &BlockStep, lost: Option<IpNet>) -> bool {
    let range = UnitId::new(step.block.zone(), block::range_around(step.order.range).into());
    let mut gaps = context.outage_gaps.lock();

    // The probes between sweeps come again within a day.
    if let Some(lost) = lost.filter(|_| !step.is_light) {
        gaps.insert(range.clone(), lost);
    }
    gaps.contains(&range)
}

/// Stores the routers' reports, and spares prohibited ranges their second pass.
fn use_router_reports(context: &TaskContext, steps: &[BlockStep], findings: &mut BatchFindings) {
    let mut by_block: BTreeMap<&UnitId, BTreeMap<_, _>> = BTreeMap::new();
    for step in steps {
        let Some(result) = findings.results.get_mut(&step.order.range) else { continue };
        let range = IpNet::from(block::range_around(step.order.range));
        let report = findings.reports.get(&range).copied();
        let is_telling = result.signs.probed >= MIN_TELLING_PROBES;

        // Where most addresses are prohibited one by one, the others are allowed. So may IPP and HTTP be.
        let is_prohibited = !context.settings.discovery.without_snmp
            && report.is_some_and(|report| report.reason == RouterReason::Prohibited);
        result.signs.is_unrouted |=
            is_prohibited && is_telling && result.closed.len() < u32::from(result.signs.probed / 2);
        if report.is_some() || is_telling {
            by_block.entry(&step.block).or_default().insert(range, report);
        }
    }

    by_block.iter().for_each(|(block, searched)| report_routers(context, block, searched));
}

/// Lets the next probes use the community of a printer that has answered, before that has a row.
fn learn_from(context: &TaskContext, event: SweepEvent) -> SweepEvent {
    if let SweepEvent::Answered { peer, credential, answer } = &event
        && quire_device::classify_probe(&answer.response.varbinds) == DeviceClass::Printer
    {
        context.communities.set_printer(peer.ip(), credential);
    }
    event
}

/// Adds an event to the results. False after the last one.
fn record_event(findings: &mut BatchFindings, event: SweepEvent) -> bool {
    let results = &mut findings.results;
    match event {
        SweepEvent::Answered { peer, .. } | SweepEvent::NeedsCredentials { peer, .. } => {
            let (range, host) = split_address(peer);
            results.entry(range).or_default().answered.insert(host);
        }
        SweepEvent::Progress { finished, steps, unconfirmed, lost_ranges, reports, .. } => {
            findings.lost_ranges.extend(lost_ranges);
            findings.unconfirmed.extend(unconfirmed);
            findings.reports.extend(reports);
            for (range, host) in finished.into_iter().map(split_address) {
                results.entry(range).or_default().closed.insert(host);
            }
            for answers in steps {
                let signs = &mut results.entry(*answers.range.ip()).or_default().signs;
                signs.probed += answers.probed;
                signs.icmp_hosts += answers.icmp_hosts;
                signs.is_unrouted |= answers.is_unrouted;
            }
        }
        SweepEvent::Done(_) => return false,
    }
    true
}

/// Sends the retries and other credentials, until the first device answers.
async fn second_pass(context: &TaskContext, step: &BlockStep, peers: Vec<SocketAddr>) -> Option<StepResult> {
    let range = block::range_around(step.order.range).into();
    let neighbours = sweep_hints(context, range).live;
    let has_closed_port = !step.closed.is_empty() && step.order.before.life != RangeLife::Silent;
    let pass = match step.is_light {
        true => SweepPass::LightSecond { seed: clock::now().0 },
        false => SweepPass::Second { responders: 0 },
    };
    let policy = CommunityPolicy {
        has_hosts: step.order.before.life != RangeLife::Silent,
        is_routine: step.kind != StepKind::Sweep || step.turn > 0,
        turn: step.turn,
        ..policy_in([step.segment])
    };
    let passes = SweepPasses {
        pass,
        communities: Some(policy),
        thorough: has_closed_port || !neighbours.is_empty(),
        alternate: step.alternate,
        ..SweepPasses::default()
    };

    let open = peers.iter().copied().filter(|peer| !step.closed.contains(split_address(*peer).1));
    let mut lost = None;
    for group in ScopedPeers::split(context, open) {
        let mut events = group.probe(passes.clone());
        loop {
            match learn_from(context, events.recv().await?) {
                SweepEvent::Answered { peer, .. } | SweepEvent::NeedsCredentials { peer, .. } => {
                    return Some(answer_from(peer));
                }
                SweepEvent::Progress { .. } => {}
                SweepEvent::Done(counts) if counts.unconfirmed > 0 => {
                    report_unconfirmed(context, &step.block, &[(range, true)].into());
                    return None;
                }
                SweepEvent::Done(counts) => {
                    lost = lost.or(counts.lost_range);
                    break;
                }
            }
        }
    }
    report_unconfirmed(context, &step.block, &[(range, record_gap(context, step, lost))].into());

    let printer =
        if context.settings.discovery.without_snmp { first_web_printer(context, peers).await } else { None };
    Some(printer.map(answer_from).unwrap_or_default())
}

fn answer_from(peer: SocketAddr) -> StepResult {
    let mut result = StepResult::default();
    result.answered.insert(split_address(peer).1);
    result
}

/// The first of these addresses that answers IPP or HTTP as a printer.
async fn first_web_printer(context: &TaskContext, peers: Vec<SocketAddr>) -> Option<SocketAddr> {
    let probe = |peer: SocketAddr| {
        let context = context.at(peer);
        async move {
            let facts = Facts::default();
            let previous = PreviousRead { facts: &facts, meters: &[], at_ms: 0 };
            without_snmp::read(&context, peer.ip(), previous, &mut CertPin::default()).await.map(|_| peer)
        }
    };

    let mut answers = futures::stream::iter(peers).map(probe).buffer_unordered(MAX_WEB_PROBES);
    while let Some(answer) = answers.next().await {
        if answer.is_some() {
            return answer;
        }
    }
    None
}
