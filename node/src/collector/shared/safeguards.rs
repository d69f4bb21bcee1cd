//! The collector's side of the SNMP engine's safeguards: their policy, and the problem of a slow search.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use ipnet::{IpNet, Ipv4Net};
use quire_cluster::clock;
use quire_coordinator::health::ProblemKind;
use quire_coordinator::health::slow_search::{SearchDelay, SlowSearchWatch};
use quire_coordinator::network::ip_set::IpSet;
use quire_coordinator::planner;
use quire_coordinator::store::silent_count;
use quire_coordinator::store::tables::TableError;
use quire_proto::id::{ANY_ZONE, UnitId};
use quire_proto::store::UnitRow;
use quire_snmp::{CanaryFilter, KnownAgent, SearchPolicy, Slowdown, SlowdownCause};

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
}

#[derive(Default)]
pub(crate) struct SearchSafeguards {
    policy_set: Option<(PolicyInputs, Instant)>,
    has_known_agents: bool,
    /// The units of any node whose printers are all offline.
    silent_units: BTreeSet<UnitId>,
    slow_search: SlowSearchWatch,
    problem: Option<String>,
}

impl SearchSafeguards {
    /// Follows the row of any node's unit; `None` if it is gone.
    pub(crate) fn follow_unit(&mut self, id: &UnitId, row: Option<&UnitRow>) {
        let is_silent = row.is_some_and(silent_count::is_all_offline);
        let has_changed =
            if is_silent { self.silent_units.insert(id.clone()) } else { self.silent_units.remove(id) };
        if has_changed {
            self.policy_set = None;
        }
    }

    /// Call before all units are followed anew.
    pub(crate) fn forget_units(&mut self) {
        self.silent_units.clear();
        self.policy_set = None;
    }

    /// Call when any hours have begun or ended.
    pub(crate) fn renew_policy(&mut self) {
        self.policy_set = None;
        // The engine has forgotten the hosts of a closed network, and the sweep begins before their next read.
        self.has_known_agents = false;
    }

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
            context.snmp.add_known_agents(known_agents(context, &self.silent_units)?);
        }
        Ok(())
    }

    fn update_policy(&mut self, work: &Workload, log_indices: [u64; 3]) {
        let settings = &work.context.settings;
        let now = clock::monotonic();
        let inputs = PolicyInputs { log_indices, units: work.units.len() };
        if self.policy_set.is_some_and(|(before, at)| before == inputs && now < at + POLICY_INTERVAL) {
            return;
        }

        self.policy_set = Some((inputs, now));
        let is_in_zone = |unit: &&UnitId| unit.zone() == ANY_ZONE || unit.zone() == work.host.me().zone;
        let silent_ranges = self.silent_units.iter().filter(is_in_zone).filter_map(UnitId::prefix).collect();
        work.context.snmp.set_policy(SearchPolicy {
            rate: Some(work.zone_rate()),
            own_links: work.host.lans(),
            may_ask: Some(canary_filter(work)),
            spares_agents: !settings.is_read_time_anywhere(&work.host.me().zone, clock::now()),
            // The sweep of an empty network would never end.
            needs_proof: false,
            silent_ranges: Some(silent_ranges),
            dscp: settings.discovery.dscp,
        });
    }

    /// Reports why the search has slowed down, or else that the paced search `is_behind`.
    pub(crate) fn report_problem(&mut self, work: &Workload, is_searching: bool, is_behind: bool) {
        let context = &work.context;
        let slowdown = context.snmp.slowdown().filter(|_| is_searching).map(delay_of);
        let behind = (is_behind && work.may_sweep()).then(|| SearchDelay::Everywhere(BEHIND.to_owned()));
        let delay = match slowdown {
            Some(SearchDelay::Everywhere(_)) => slowdown,
            Some(SearchDelay::InRanges(_)) | None => behind.or(slowdown),
        };

        let is_rate_lowered = context.snmp.learned_limit().is_some();
        let text = self.slow_search.update(delay, is_rate_lowered, clock::monotonic_millis());
        if self.problem == text {
            return;
        }

        self.problem.clone_from(&text);
        if let Some(text) = &text {
            tracing::warn!("{text}");
        }
        context.host.health().set_problem(ProblemKind::SlowSearch, text.as_deref());
    }
}

fn delay_of(slowdown: Slowdown) -> SearchDelay {
    let text = slowdown.to_string();
    match slowdown.cause {
        SlowdownCause::Outage | SlowdownCause::SessionLimit | SlowdownCause::Loss => {
            SearchDelay::Everywhere(text)
        }
        SlowdownCause::LocalOutage | SlowdownCause::Prohibited(_) => SearchDelay::InRanges(text),
    }
}

/// The printers whose latest read was this node's, and was answered. Without them, a search that continues after a restart
/// would have no path checks until the next read. The printers of `silent_units` are added, because their branch may be down.
fn known_agents(
    context: &TaskContext,
    silent_units: &BTreeSet<UnitId>,
) -> Result<Vec<KnownAgent>, TableError> {
    let me = context.host.me();
    let tables = context.host.view();
    let discovery = &context.settings.discovery;

    let credentials = context.scoped_credentials();
    let mut agents = Vec::new();
    planner::known_devices(&tables, &me.zone, Ipv4Net::default().into(), discovery, |peer, device| {
        let has_answered = device.node == me.id.0 && device.misses == 0;
        let is_in_silent_unit =
            device.misses > 0 && device.unit.parse().is_ok_and(|unit: UnitId| silent_units.contains(&unit));
        if (has_answered || is_in_silent_unit)
            && !was_read_without_snmp(&device)
            && let Some(credential) = credentials.for_host(peer).numbered(device.credential)
        {
            agents.push(KnownAgent { peer, credential });
        }
        agents.len() < MAX_KNOWN_AGENTS
    })?;
    Ok(agents)
}

/// Allows the hosts of this node's units, and of its zone's networks unless a placement may forbid them. A community must
/// still be in the settings, and in scope. The hours and the rate of a host's network apply.
fn canary_filter(work: &Workload) -> CanaryFilter {
    let context = &work.context;
    let settings = &context.settings;

    let mut networks: Vec<IpNet> = work.units.keys().filter_map(UnitId::prefix).collect();
    let own_ranges = IpSet::of(&networks);
    if settings.placements.is_empty() {
        let zones = [work.host.me().zone.as_str(), ANY_ZONE];
        let in_zone =
            settings.discovery.segments.iter().filter(|segment| zones.contains(&segment.zone.as_str()));
        networks.extend(in_zone.map(|segment| segment.prefix));
    }

    let networks = IpSet::of(&networks);
    let port = settings.discovery.port;
    let credentials = context.scoped_credentials();
    let hours = work.hours.clone();
    // Otherwise `spares_agents` applies, which keeps the agents for the morning.
    let has_working_network = settings.is_read_time_anywhere(&work.host.me().zone, clock::now());
    Box::new(move |ip, community| {
        // Where a node has no work, its share of a network's rate is too small for checks.
        let place = Some(IpNet::from(ip));
        let is_slow = hours.rules_at(place).rate.is_some() && !own_ranges.contains(ip);
        let is_asleep = has_working_network && community.is_some() && !hours.is_read_time(place);
        if is_slow || is_asleep || !hours.is_open(place) {
            return false;
        }

        let allowed = credentials.for_host(SocketAddr::new(ip, port)).credentials;
        networks.contains(ip)
            && community
                .is_none_or(|community| allowed.iter().any(|other| other.is_same_community(community)))
    })
}
