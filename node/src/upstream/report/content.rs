//! The site report, built from the tables.

use std::collections::{BTreeMap, BTreeSet};

use quire_cluster::{Cluster, SettingsError, clock};
use quire_coordinator::discovery::credential_use::{self, UseAudience};
use quire_coordinator::discovery::networks::{self, AddressScope};
use quire_coordinator::discovery::routers::SegmentVerdict;
use quire_coordinator::discovery::segments::{self, SegmentState};
use quire_coordinator::doubts::{Doubt, SiteCoverage};
use quire_coordinator::exposure;
use quire_coordinator::privacy::anonymous_actor;
use quire_coordinator::privacy::hidden::HiddenNetworks;
use quire_coordinator::profile;
use quire_coordinator::profile::RunError;
use quire_coordinator::schedule::progress;
use quire_coordinator::schedule::unit_totals::UnitTotals;
use quire_coordinator::settings::{DiscoverySettings, history, pause};
use quire_coordinator::state::timeline;
use quire_coordinator::store::tables::{Table, TableError, TableRead, TableReadExt as _};
use quire_coordinator::store::{rows, settings_text};
use quire_proto::id::{Millis, NodeId};
use quire_proto::message::{self, SiteMessage};
use quire_proto::reading::profile_mark::version_mark;
use quire_proto::store::{AddressOutcome, DecisionRow, Member, Meta, ReviewRow, SearchPause, UnitRow};
use quire_proto::upstream::{
    ReportedChecks, ReportedDecision, ReportedDoubt, ReportedDuplicate, ReportedExposure,
    ReportedExposureGroup, ReportedFinding, ReportedNetwork, ReportedNode, ReportedPause, ReportedProfile,
    ReportedSettings, ReportedSweep, SiteReport,
};
use ring::hmac;

use super::{are_visible, is_hidden_device, profile_errors, settings, visible_devices_of_decision};
use crate::doctor::{DoctorFinding, FindingState, findings_of_doubts};
use crate::privacy;
use crate::upstream::session;

/// Size limits of the networks, of each other list, and of the settings. They keep a report at about 1 MiB.
const MAX_NETWORKS_BYTES: usize = 160 << 10;
const MAX_LIST_BYTES: usize = 64 << 10;
const MAX_SETTINGS_BYTES: usize = 512 << 10;
/// Additional size limit of the exposure report: about 25,000 findings. The Web Admin accepts 2 MiB in all.
const MAX_EXPOSURE_BYTES: usize = 640 << 10;

/// The id of a review case in the report. Its own id may contain an address.
pub(in crate::upstream) fn case_alias(secret: &hmac::Key, case: &ReviewRow) -> String {
    settings::alias(secret, "review", &case.id)
}

/// Builds the report and masks it, so that its hash is that of the Web Admin's copy. Reads whole tables, so it
/// must not run on the runtime's threads.
pub(super) fn build(
    cluster: &Cluster,
    findings: Option<&[DoctorFinding]>,
) -> Result<SiteReport, SettingsError> {
    let tables = cluster.view();
    let secret = cluster.alias_key()?;
    let meta = rows::meta(&tables)?;
    let members = rows::members(&tables)?;
    let units = rows::units(&tables)?;
    let hidden = HiddenNetworks::load(&tables, &meta)?;
    let settings_in_force = session::settings(cluster);
    let discovery = &settings_in_force.discovery;

    let now = clock::now();
    let is_due = |unit: &UnitRow| {
        // The members were just read from the same view, so the lookup does not fail.
        let rules = discovery.rules.of_unit(&tables, unit);
        unit.node > 0
            && rules.is_ok_and(|rules| {
                rules.is_open(now) && progress::is_due(unit, &rules.schedule(&discovery.schedule), now)
            })
            && !hidden.covers_network(&unit.prefix)
    };

    let mut truncated = Vec::new();
    let (toml, _) = settings::for_report(&meta, &hidden, &settings_text::toml(&tables)?, &secret);
    let reported_settings = if toml.len() <= MAX_SETTINGS_BYTES {
        Some(ReportedSettings { version: history::current_version(&meta), toml })
    } else {
        truncated.push("settings".to_owned());
        None
    };

    let snmp_uses = credential_use::list(&tables, &settings_in_force, &units, UseAudience::WebAdmin)?;
    let coverage = SiteCoverage::assess(&tables, &settings_in_force, &units, hidden.prefixes())?;
    let doubts = coverage.doubts.iter().map(|doubt| reported_doubt(doubt, discovery, &hidden)).collect();

    let mut searched = searched_networks(&tables, &hidden, discovery, &units, &members, is_due)?;
    for ((name, zone), doubt) in coverage.verdicts() {
        if let Some(network) = searched.get_mut(&(name.to_owned(), zone.to_owned())) {
            let ReportedDoubt { reason, heading, is_problem, .. } = doubt.reported(discovery);
            network.doubt = Some(ReportedDoubt { reason, heading, is_problem, ..ReportedDoubt::default() });
        }
    }
    let networks = all_networks(&tables, &hidden, discovery, &members, searched)?;

    // The consent is read from the same view as the devices, because the site may just have withdrawn it.
    let exposure = match cluster.settings_of(&tables, &meta).ok().flatten() {
        Some(current) if current.privacy.send_exposure => {
            let visible =
                exposure::evaluate(&tables, &current, now, |device| !is_hidden_device(&meta, device))?;
            Some(bounded_exposure(visible, &mut truncated))
        }
        _ => None,
    };

    let visible = UnitTotals::new(discovery, hidden.prefixes()).with_members(&members).with_units(&units);
    let sweep = visible.progress(now);
    let activity = cluster.activity(&meta, &members, &visible);
    let mut takeovers = timeline::takeovers(&tables, hidden.prefixes())?;
    for takeover in &mut takeovers {
        takeover.why = hidden.redact(&takeover.why);
    }

    let mut report = SiteReport {
        cluster: meta.cluster_name.clone(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        cluster_version: meta.cluster_version,
        nodes: bounded("nodes", nodes(cluster, &meta, &hidden, &members), &mut truncated),
        activity: bounded("activity", activity, &mut truncated),
        timeline: bounded("timeline", takeovers, &mut truncated),
        networks: bounded_networks(networks, &mut truncated),
        sweep: (sweep.units > 0).then_some(ReportedSweep {
            addresses: sweep.addresses,
            done: sweep.done,
            seconds_left: sweep.seconds_left.filter(|_| !discovery.paused),
        }),
        pause: settings_in_force.pause().map(reported_pause),
        coverage: Some(coverage.totals),
        doubts: bounded("doubts", doubts, &mut truncated),
        doctor: findings.map(|cached| checks(&coverage, discovery, &hidden, cached, &mut truncated)),
        duplicates: bounded("duplicates", duplicates(&tables, &meta, &hidden, &secret)?, &mut truncated),
        decisions: bounded("decisions", decisions(&tables, &meta, &hidden)?, &mut truncated),
        profiles: bounded("profiles", profiles(&tables, &hidden, &members)?, &mut truncated),
        profile_errors: bounded(
            "profile_errors",
            profile_errors::list(&tables, &meta, &hidden)?,
            &mut truncated,
        ),
        settings: reported_settings,
        snmp_uses: bounded("snmp_uses", snmp_uses, &mut truncated),
        update: crate::update::status(cluster)?,
        exposure,
        failure_tolerance: Some(cluster.failure_tolerance()),
        truncated,
    };

    // A new view, because a mask may have been set meanwhile.
    privacy::mask_report(&cluster.view(), &mut report)?;
    Ok(report)
}

fn reported_doubt(doubt: &Doubt, discovery: &DiscoverySettings, hidden: &HiddenNetworks) -> ReportedDoubt {
    let doubt = doubt.reported(discovery);
    ReportedDoubt { name: hidden.redact(&doubt.name), what: hidden.redact(&doubt.what), ..doubt }
}

/// The names of the site's users stay on site.
fn reported_pause(pause: &SearchPause) -> ReportedPause {
    let on_site = pause::is_on_site(pause);
    let by = if on_site { String::new() } else { pause.by.clone() };
    ReportedPause { by, at: Millis(pause.at_ms).rfc3339(), on_site }
}

/// The cached findings of `doctor`, together with those of the present doubts.
fn checks(
    coverage: &SiteCoverage,
    discovery: &DiscoverySettings,
    hidden: &HiddenNetworks,
    cached: &[DoctorFinding],
    truncated: &mut Vec<String>,
) -> ReportedChecks {
    let mut findings = [cached, &findings_of_doubts(coverage, discovery)].concat();
    findings.sort_by_key(|finding| finding.state);

    let passed = findings.iter().filter(|finding| finding.state == FindingState::Ok).count();
    let findings = bounded("doctor", problems_and_notes(&findings, hidden), truncated);
    ReportedChecks { passed: u32::try_from(passed).unwrap_or(u32::MAX), findings }
}

/// Limits the networks to [`MAX_NETWORKS_BYTES`]. If they do not fit, the sweep outcomes that need no fix lose their
/// address lists first.
fn bounded_networks(mut networks: Vec<ReportedNetwork>, truncated: &mut Vec<String>) -> Vec<ReportedNetwork> {
    if networks.iter().map(prost::Message::encoded_len).sum::<usize>() > MAX_NETWORKS_BYTES {
        let outcomes = networks.iter_mut().flat_map(|network| &mut network.last_sweep);
        for outcome in outcomes.filter(|outcome| outcome.fix.is_empty()) {
            outcome.addresses = Vec::new();
            outcome.unlisted = outcome.count;
        }
    }

    bounded_by(MAX_NETWORKS_BYTES, "networks", networks, truncated)
}

/// The leading findings that fit into [`MAX_EXPOSURE_BYTES`].
fn bounded_exposure(mut exposure: ReportedExposure, truncated: &mut Vec<String>) -> ReportedExposure {
    /// The most bytes that protobuf adds to a text or a group.
    const FRAMING_BYTES: usize = 4;

    let mut bytes = 0;
    let mut fits = |group: &mut ReportedExposureGroup| {
        bytes += group.finding.len() + group.detail.len() + 3 * FRAMING_BYTES;
        group.devices.retain(|id| {
            bytes += id.len() + FRAMING_BYTES;
            bytes <= MAX_EXPOSURE_BYTES
        });
        !group.devices.is_empty()
    };

    exposure.groups.retain_mut(&mut fits);
    exposure.unchecked.retain_mut(&mut fits);
    if bytes > MAX_EXPOSURE_BYTES {
        truncated.push("exposure".to_owned());
    }
    exposure
}

fn bounded<M: prost::Message>(name: &str, items: Vec<M>, truncated: &mut Vec<String>) -> Vec<M> {
    bounded_by(MAX_LIST_BYTES, name, items, truncated)
}

/// The leading items that fit into `max_bytes`. Adds `name` to `truncated` if that is not all.
fn bounded_by<M: prost::Message>(
    max_bytes: usize,
    name: &str,
    mut items: Vec<M>,
    truncated: &mut Vec<String>,
) -> Vec<M> {
    let mut bytes = 0;
    let is_over = |item: &M| {
        bytes += item.encoded_len();
        bytes > max_bytes
    };
    if let Some(fitting) = items.iter().position(is_over) {
        items.truncate(fitting);
        truncated.push(name.to_owned());
    }
    items
}

fn timestamp(at_ms: u64) -> String {
    if at_ms == 0 { String::new() } else { Millis(at_ms).rfc3339() }
}

fn nodes(cluster: &Cluster, meta: &Meta, hidden: &HiddenNetworks, members: &[Member]) -> Vec<ReportedNode> {
    let node = |member: &Member| {
        let node = cluster.reported_node(member, meta, Some(cluster.me().id));
        ReportedNode { address: hidden.redact(&node.address), trouble: hidden.redact(&node.trouble), ..node }
    };
    members.iter().map(node).collect()
}

/// Networks by name and zone.
type NetworkMap = BTreeMap<(String, String), ReportedNetwork>;

fn network(prefix: &str, zone: &str) -> ReportedNetwork {
    ReportedNetwork {
        id: prefix.to_owned(),
        network: prefix.to_owned(),
        zone: zone.to_owned(),
        state: "configured".to_owned(),
        ..Default::default()
    }
}

/// The networks that have units, each with the totals of its units.
fn searched_networks(
    tables: &impl TableRead,
    hidden: &HiddenNetworks,
    discovery: &DiscoverySettings,
    units: &[UnitRow],
    members: &[Member],
    is_due: impl Fn(&UnitRow) -> bool,
) -> Result<NetworkMap, TableError> {
    let mut hidden_devices: BTreeMap<String, u32> = BTreeMap::new();
    for prefix in ipnet::IpNet::aggregate(&hidden.prefixes().to_vec()) {
        for zone in rows::zones_in(tables, Table::Places)? {
            rows::devices_in(tables, &zone, prefix, |device| {
                *hidden_devices.entry(device.unit).or_default() += u32::from(device.expired_at_ms == 0);
                true
            })?;
        }
    }

    let visible_devices = |unit: &&UnitRow| {
        u64::from(
            rows::active_devices_in(unit)
                .saturating_sub(hidden_devices.get(&unit.unit).copied().unwrap_or(0)),
        )
    };

    let summed = networks::searched(units, discovery, hidden.prefixes()).into_iter().map(|searched| {
        let name = &searched.name;
        let zone = searched.zone;
        let units = &searched.units;
        // A network counts as swept only once all of its units are.
        let is_swept = units.iter().all(|unit| unit.swept_at_ms > 0);
        let swept_at_ms = if is_swept { units.iter().map(|unit| unit.swept_at_ms).max() } else { None };
        let owners = members.iter().filter(|member| units.iter().any(|unit| unit.node == member.id));

        let summed = ReportedNetwork {
            hops: units.iter().filter_map(|unit| unit.hops).min(),
            devices: units.iter().map(visible_devices).sum(),
            swept_at: timestamp(swept_at_ms.unwrap_or(0)),
            sweeping: units.iter().any(|unit| is_due(unit)),
            last_sweep: searched.outcomes(&discovery.exclude, AddressScope::Without(hidden.prefixes())),
            nodes: owners.map(|member| member.name.clone()).collect(),
            ..network(name, zone)
        };
        ((name.clone(), zone.to_owned()), summed)
    });
    Ok(summed.collect())
}

/// The configured and the found networks. Those with rejected logins or that wait for a decision come first, so that
/// truncation keeps them.
fn all_networks(
    tables: &impl TableRead,
    hidden: &HiddenNetworks,
    discovery: &DiscoverySettings,
    members: &[Member],
    mut searched: NetworkMap,
) -> Result<Vec<ReportedNetwork>, TableError> {
    let mut take = |prefix: &str, zone: &str| {
        searched.remove(&(prefix.to_owned(), zone.to_owned())).unwrap_or_else(|| network(prefix, zone))
    };
    let named = discovery
        .segments
        .iter()
        .map(|segment| (networks::network_name(segment, hidden.prefixes()), &segment.zone));
    let mut all: Vec<ReportedNetwork> =
        named.collect::<BTreeSet<_>>().into_iter().map(|(name, zone)| take(&name, zone)).collect();

    let meta = rows::meta(tables)?;
    let found = rows::segments(tables)?;
    let (reach, _) = rows::reach_map(tables)?;
    for (row, evaluated) in segments::evaluate(&found, discovery, &reach, &segments::zones(members)) {
        if evaluated.verdict == SegmentVerdict::Named && row.decision.is_empty() {
            continue;
        }

        let is_decided = matches!(evaluated.state, SegmentState::Accepted | SegmentState::Refused)
            && evaluated.verdict != SegmentVerdict::Excluded;
        let SiteMessage { text: why, coded } = if is_decided {
            message::network_decided(reported_actor(&meta, &row.decided_by))
        } else {
            evaluated.verdict.reason()
        };
        let state = evaluated.state.as_str().to_owned();
        all.push(ReportedNetwork { state, why, coded, hops: evaluated.hops, ..take(&row.prefix, &row.zone) });
    }
    all.retain(|network| !hidden.covers_network(&network.network));

    let labels = discovery.labels.by_network();
    for network in &mut all {
        if let Some(label) = labels.get(&(network.network.as_str(), network.zone.as_str())).copied() {
            network.name = hidden.redact(&label.name);
            network.location = hidden.redact(&label.location);
        }
        for outcome in &mut network.last_sweep {
            outcome.reason = hidden.redact(&outcome.reason);
            outcome.fix = hidden.redact(&outcome.fix);
        }
    }

    let is_proposed = |network: &ReportedNetwork| network.state == SegmentState::Proposed.as_str();
    all.sort_by_cached_key(|network| {
        let is_rejected = network.last_sweep.iter().any(|outcome| outcome.is(AddressOutcome::Rejected));
        let first_address =
            network.network.split(['/', '-']).next().and_then(|ip| ip.parse::<std::net::IpAddr>().ok());
        (!is_rejected, !is_proposed(network), first_address, network.network.parse::<ipnet::IpNet>().ok())
    });
    Ok(all)
}

fn problems_and_notes(findings: &[DoctorFinding], hidden: &HiddenNetworks) -> Vec<ReportedFinding> {
    let shown = findings
        .iter()
        .filter(|finding| finding.state != FindingState::Ok && !hidden.has_address_in(&finding.about));
    let reported = |finding: &DoctorFinding| {
        let (what, coded) = hidden.redact_message(finding.what.clone(), finding.coded.clone());
        ReportedFinding {
            check: finding.check.to_owned(),
            about: hidden.redact_labels(&finding.about),
            state: if finding.state == FindingState::Problem { "problem" } else { "note" }.to_owned(),
            what,
            coded,
            fix: hidden.redact(&finding.fix),
        }
    };
    shown.map(reported).collect()
}

fn duplicates(
    tables: &impl TableRead,
    meta: &Meta,
    hidden: &HiddenNetworks,
    secret: &hmac::Key,
) -> Result<Vec<ReportedDuplicate>, TableError> {
    let mut reported = Vec::new();
    for case in tables.all::<ReviewRow>(Table::Review, &[])? {
        if are_visible(tables, meta, &case.devices)? {
            let id = case_alias(secret, &case);
            let (what, what_coded) = hidden.redact_message(case.what, case.what_coded);
            let (why, why_coded) = hidden.redact_message(case.why, case.why_coded);
            reported.push(ReportedDuplicate {
                id,
                what,
                what_coded,
                why,
                why_coded,
                devices: case.devices,
                since: timestamp(case.since_ms),
            });
        }
    }
    Ok(reported)
}

/// Any mask withholds the names of the site's users and tokens.
fn reported_actor<'a>(meta: &Meta, by: &'a str) -> &'a str {
    if meta.mask == 0 { by } else { anonymous_actor(by) }
}

fn decisions(
    tables: &impl TableRead,
    meta: &Meta,
    hidden: &HiddenNetworks,
) -> Result<Vec<ReportedDecision>, TableError> {
    let mut reported = Vec::new();
    for row in tables.all::<DecisionRow>(Table::Decisions, &[])?.into_iter().rev() {
        if let Some(devices) = visible_devices_of_decision(tables, meta, &row)? {
            let at = timestamp(row.at_ms);
            let (what, coded) = hidden.redact_message(row.what, row.coded);
            let by = reported_actor(meta, &row.by).to_owned();
            reported.push(ReportedDecision { id: row.index, at, by, what, coded, devices });
        }
    }
    Ok(reported)
}

fn profiles(
    tables: &impl TableRead,
    hidden: &HiddenNetworks,
    members: &[Member],
) -> Result<Vec<ReportedProfile>, TableError> {
    let name_of =
        |node: NodeId| members.iter().find(|member| member.id == node.0).map(|member| member.name.clone());

    let mut reported = Vec::new();
    for row in rows::scripts(tables)? {
        for listed in profile::list_versions(&row) {
            let (why, coded) = hidden.redact_message(listed.why.unwrap_or_default(), listed.coded);
            reported.push(ReportedProfile {
                name: row.name.clone(),
                mark: version_mark(&listed.version.version, &listed.version.sha256),
                version: listed.version.version,
                state: listed.state.to_owned(),
                node: listed.node.and_then(name_of).unwrap_or_default(),
                runs: listed.counts.runs,
                failures: listed.counts.failures,
                why,
                coded,
                error: visible_error(hidden, &listed.error),
                put_at: timestamp(listed.version.put_at_ms),
            });
        }
    }
    Ok(reported)
}

/// A run's error, unless its printer is hidden or may be.
fn visible_error(hidden: &HiddenNetworks, error: &RunError) -> String {
    let may_be_hidden =
        if error.ip.is_empty() { !hidden.prefixes().is_empty() } else { hidden.covers_network(&error.ip) };
    if may_be_hidden { String::new() } else { hidden.redact(&error.text) }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    #[test]
    fn site_report_truncates_a_long_list_and_records_its_name() {
        let one = network("10.100.100.0/24", "warehouse");
        let mut truncated = Vec::new();

        assert_eq!(bounded("few", vec![one.clone(); 3], &mut truncated).len(), 3);
        let kept = bounded("many", vec![one.clone(); 10_000], &mut truncated).len();
        assert_eq!((kept, truncated), (MAX_LIST_BYTES / one.encoded_len(), vec!["many".to_owned()]));
    }

    #[test]
    fn oversized_exposure_report_is_cut_partway_through_the_device_list_of_a_finding() {
        let devices = vec!["d".repeat(20); 50_000];
        let group = quire_proto::upstream::ReportedExposureGroup { devices, ..Default::default() };
        let whole = ReportedExposure { groups: vec![group; 2], ..Default::default() };
        let mut truncated = Vec::new();

        let cut = bounded_exposure(whole, &mut truncated);
        assert!(cut.groups.len() == 1 && cut.encoded_len() <= MAX_EXPOSURE_BYTES);
        assert_eq!(truncated, ["exposure"]);
    }
}
