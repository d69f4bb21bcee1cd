//! The collector's side of the SNMP engine's safeguards: their policy, and the problem of a slow search.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use ipnet::{IpNet, Ipv4Net};
use quire_cluster::clock;
use quire_coordinator::health::ProblemKind;
use quire_coordinator::network::ip_set::IpSet;
use quire_coordinator::planner;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::TableError;
use quire_coordinator::version::VERSION_15;
use quire_proto::id::{ANY_ZONE, UnitId};
use quire_snmp::{CanaryFilter, KnownAgent, SearchPolicy};

use super::context::TaskContext;
use super::without_snmp::was_read_without_snmp;
use super::workload::Workload;

/// How often the policy is renewed for this machine's links.
const POLICY_INTERVAL: Duration = Duration::from_secs(60);

/// The most printers that the path checks begin with. Reads add the others.
const MAX_KNOWN_AGENTS: usize = 1_024;

const BEHIND: &str = "the search of silent ranges is too slow to cover them within `silent_every`: raise `rate` or \
                      `silent_every`, or exclude unused networks";

/// What else the policy depends on.
#[derive(Clone, Copy, PartialEq, Eq)]
struct PolicyInputs {
    log_indices: [u64; 3],
    units: usize,
    is_working_time: bool,
}

#[derive(Default)]
pub(crate) struct SearchSafeguards {
    policy_set: Option<(PolicyInputs, Instant)>,
    has_known_agents: bool,
    problem: Option<String>,
}

impl SearchSafeguards {
    /// `log_indices` are those of the settings, the exploration and the plan.
    pub(crate) fn update(&mut self, work: &Workload, log_indices: [u64; 3]) -> Result<(), TableError> {
        let context = &work.context;
        if !context.has_settings {
            return Ok(());
        }
        self.update_policy(work, log_indices);

        // With placements, the policy allows no host until this node has its units.
        if !self.has_known_agents && (context.settings.placements.is_empty() || !work.units.is_empty()) {
            self.has_known_agents = true;
            context.snmp.add_known_agents(known_agents(context)?);
        }
        Ok(())
    }

    fn update_policy(&mut self, work: &Workload, log_indices: [u64; 3]) {
        let settings = &work.context.settings;
        let now = clock::monotonic();
        let is_working_time = settings.metering.hours.contains(clock::now());
        let inputs = PolicyInputs { log_indices, units: work.units.len(), is_working_time };
        if self.policy_set.is_some_and(|(before, at)| before == inputs && now < at + POLICY_INTERVAL) {
            return;
        }

        self.policy_set = Some((inputs, now));
        work.context.snmp.set_policy(SearchPolicy {
            rate: Some(settings.discovery.rate),
            own_links: work.host.lans(),
            may_ask: Some(canary_filter(work)),
            spares_agents: !is_working_time,
            // The sweep of an empty network would never end.
            needs_proof: false,
            dscp: settings.discovery.dscp,
        });
    }

    /// Reports why the search has slowed down, or else that the paced search `is_behind`.
    pub(crate) fn report_problem(&mut self, work: &Workload, is_searching: bool, is_behind: bool) {
        let context = &work.context;
        let slowdown = context.snmp.slowdown().filter(|_| is_searching).map(|slowdown| slowdown.to_string());
        let text = slowdown.or_else(|| (is_behind && work.may_sweep()).then(|| BEHIND.to_owned()));
        if self.problem == text {
            return;
        }

        self.problem.clone_from(&text);
        if let Some(text) = &text {
            tracing::warn!("{text}");
        }
        let problem = text.filter(|_| has_version_15(context));
        context.host.health().set_problem(ProblemKind::SlowSearch, problem.as_deref());
    }
}

/// The printers whose latest read was this node's, and was answered. Without them, a search that continues after a restart
/// would have no path checks until the next read.
fn known_agents(context: &TaskContext) -> Result<Vec<KnownAgent>, TableError> {
    let me = context.host.me();
    let tables = context.host.view();
    let discovery = &context.settings.discovery;

    let mut agents = Vec::new();
    planner::known_devices(&tables, &me.zone, Ipv4Net::default().into(), discovery, |peer, device| {
        let has_answered = device.node == me.id.0 && device.misses == 0 && !was_read_without_snmp(&device);
        if has_answered && let Some(credential) = context.credential(device.credential) {
            agents.push(KnownAgent { peer, credential: credential.clone() });
        }
        agents.len() < MAX_KNOWN_AGENTS
    })?;
    Ok(agents)
}

/// Allows the hosts of this node's units, and of its zone's networks unless a placement may forbid them. A community must
/// still be in the settings, and in scope.
fn canary_filter(work: &Workload) -> CanaryFilter {
    let context = &work.context;
    let settings = &context.settings;

    let mut networks: Vec<IpNet> = work.units.keys().filter_map(UnitId::prefix).collect();
    if settings.placements.is_empty() {
        let zones = [work.host.me().zone.as_str(), ANY_ZONE];
        let in_zone =
            settings.discovery.segments.iter().filter(|segment| zones.contains(&segment.zone.as_str()));
        networks.extend(in_zone.map(|segment| segment.prefix));
    }

    let networks = IpSet::of(&networks);
    let port = settings.discovery.port;
    let scope = context.scope.clone();
    let inside = context.credentials.clone();
    let outside = context.restricted_unless(false).credentials.clone();
    Box::new(move |ip, community| {
        let allowed = if scope.allows(SocketAddr::new(ip, port)) { &inside } else { &outside };
        networks.contains(ip)
            && community
                .is_none_or(|community| allowed.iter().any(|other| other.is_same_community(community)))
    })
}

pub(crate) fn has_version_15(context: &TaskContext) -> bool {
    rows::meta(&context.host.view()).is_ok_and(|meta| meta.cluster_version >= VERSION_15)
}
