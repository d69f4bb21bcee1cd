//! Checks of the cluster from this node: quorum, members, their addresses and clocks, and the Web Admin link.
//!
//! The only request to other members is a liveness probe over the cluster's own TLS.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use quire_cluster::net::fault::RouteFault;
use quire_cluster::{
    Cluster, MAX_SPOOLED_OBSERVATIONS, MemberProbe, MemberProbeResult, ProbeFailure, RaftRole, RaftStatus,
    clock,
};
use quire_coordinator::health::{ProblemKind, describe_stall};
use quire_coordinator::raft::catch_up::Backlog;
use quire_coordinator::raft::clock_skew::SKEW_TOLERANCE_MS;
use quire_coordinator::raft::restore::RESTORE_CAUSE;
use quire_coordinator::raft::timing::{
    DEFAULT_BEAT_MS, MAX_VOTE_BEAT_MS, NodeLatency, RttPercentiles, beat_ms as beat_of, max_silence_ms,
};
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::TableError;
use quire_coordinator::store::upstream_state::UpstreamState;
use quire_coordinator::upstream::window::SERVER_BEHIND;
use quire_platform::advice;
use quire_proto::message::{self, RefusalCode, SiteMessage};
use quire_proto::store::heard::Stall;
use quire_proto::store::{Heard, Link, Member, Meta, NodeProblem};

use super::{DoctorFinding, certificate, clocks, pluralize, segments};

/// A member that lags by more log entries is a problem. This is about a minute of a busy cluster.
const MAX_LAG_ENTRIES: u64 = 10_000;

/// What this node has yet to receive, if it is catching up. Its tables are no basis for findings then.
pub(super) fn own_backlog(cluster: &Cluster) -> Option<Backlog> {
    let now = clock::monotonic_millis();
    let health = cluster.health();
    health.own_backlog(now).filter(|_| health.is_catching_up(now))
}

/// Whether another member is catching up. That fills its link, so tests of the link would fail.
pub(super) fn is_catching_up(cluster: &Cluster, node: u64) -> bool {
    let has_quorum = cluster.watch_status().borrow().quorum;
    let meta = rows::meta(&cluster.view()).unwrap_or_default();
    has_quorum
        && node != cluster.me().id.0
        && rows::node_liveness(&meta, node).is_some_and(|it| it.is_progressing)
}

/// What this node waits for, if it has no quorum because machines were restored.
pub(super) fn restore_wait(cluster: &Cluster) -> Option<String> {
    let problems = cluster.health().own_problems(clock::monotonic_millis());
    problems.into_iter().map(|problem| problem.what).find(|what| what.starts_with(RESTORE_CAUSE))
}

/// Probes every member that is not catching up, including this node, at its advertised address.
pub(super) async fn probe_members(cluster: &Cluster) -> Vec<MemberProbeResult> {
    if own_backlog(cluster).is_some() {
        return Vec::new();
    }

    let mut members = rows::members(&cluster.view()).unwrap_or_default();
    members.retain(|member| !is_catching_up(cluster, member.id));
    cluster.probe_members(members).await
}

fn successful_probes(probes: &[MemberProbeResult]) -> impl Iterator<Item = &MemberProbe> {
    probes.iter().filter_map(|(_, probe)| probe.as_ref().ok())
}

/// Whether two clocks differ so much that, by one of them, certificates have expired.
pub(super) fn are_clocks_apart(probes: &[MemberProbeResult]) -> bool {
    successful_probes(probes).any(|probe| probe.quorum.is_none())
}

/// Turns the results of the probes into findings. `me` is this node's id.
pub(super) fn check_members(probes: &[MemberProbeResult], me: u64) -> Vec<DoctorFinding> {
    let found = probes.iter().flat_map(|result| check_probe(result, result.0.id == me));
    let members: Vec<&Member> = probes.iter().map(|(member, _)| member).collect();
    found.chain(check_versions(&members)).collect()
}

/// Evaluates the probe of one member at its advertised address.
fn check_probe(result: &MemberProbeResult, is_me: bool) -> Vec<DoctorFinding> {
    const CHECK: &str = "reach";
    let (member, probe) = result;
    let at = &member.address;
    let probe = match probe {
        Ok(probe) => probe,
        // A router need not forward a host's packets to its own outer address back to it.
        Err(error) if is_me => {
            let what = message::own_address_unreachable(at, error);
            let fix = "nothing, if the other nodes reach it there (run `quire doctor` on one of them); \
                otherwise restart it with --advertise";
            return vec![DoctorFinding::note(CHECK, what, fix).about(&member.name)];
        }
        Err(error) => {
            let (what, fix) = explain_unreachable(at, error);
            return vec![DoctorFinding::problem(CHECK, what, fix).about(&member.name)];
        }
    };

    let what = format!("{at} answers in {} ms", probe.took.as_millis());
    let mut found = vec![DoctorFinding::ok(CHECK, what).about(&member.name)];

    if probe.version != member.version {
        let what = message::version_changed(&probe.version, &member.version);
        found.push(
            DoctorFinding::note(
                "version",
                what,
                "nothing: it tells the cluster as soon as there is a quorum",
            )
            .about(&member.name),
        );
    }

    // The measured offset is uncertain by the time that the probe took.
    let uncertainty_ms = u64::try_from(probe.took.as_millis()).unwrap_or(u64::MAX);
    if !is_me && probe.ahead_ms.unsigned_abs() > SKEW_TOLERANCE_MS.saturating_add(uncertainty_ms) {
        let expiry = if probe.quorum.is_none() {
            ", and by one of the two clocks the certificates have expired"
        } else {
            ""
        };
        let what =
            message::node_clock_off(quire_web::format_clock_offset(probe.ahead_ms)).followed_by(expiry);
        let fix = format!("synchronise both clocks by NTP ({})", advice::TIME_SERVICE);
        found.push(DoctorFinding::problem("clock", what, fix).about(&member.name));
    }
    found
}

fn explain_unreachable(at: &str, error: &io::Error) -> (SiteMessage, String) {
    let what = message::node_unreachable(at, error);
    let fix = match ProbeFailure::of(error) {
        ProbeFailure::Refused => "start the node there; if it runs, restart it with the right --advertise",
        ProbeFailure::Timeout => {
            "let TCP to this address pass every firewall between the nodes; see that the host is up"
        }
        ProbeFailure::ExpiredCertificate => certificate::NODE_FIX,
        ProbeFailure::UntrustedCertificate => {
            "something else answers there: two nodes with one address, or another cluster: restart it \
             with the right --advertise; or one of the two nodes was removed, and the cluster's CA \
             changed since: let it join anew with an empty directory"
        }
        ProbeFailure::Lookup => "give the host a name that every node can resolve",
        ProbeFailure::OtherIncarnation => {
            "its directory was replaced: `quire remove` the old node, and let it join anew"
        }
        ProbeFailure::Other => "see that the host is up, and that its --advertise leads to it",
    };
    (what, fix.to_owned())
}

fn check_versions(members: &[&Member]) -> Vec<DoctorFinding> {
    let versions: BTreeSet<&str> = members.iter().map(|member| member.version.as_str()).collect();
    let describe = |version: &str| {
        let names = members.iter().filter(|member| member.version == version);
        format!("{version} ({})", names.map(|member| member.name.as_str()).collect::<Vec<_>>().join(", "))
    };
    let listed: Vec<String> = versions.iter().map(|version| describe(version)).collect();

    match listed.as_slice() {
        [] => Vec::new(),
        [one] => vec![DoctorFinding::ok("version", one.clone())],
        several => {
            vec![DoctorFinding::note(
                "version",
                message::versions_differ(several.join("; ")),
                "upgrade the others when it suits you, one at a time",
            )]
        }
    }
}

/// Checks this node's tables and Raft status. Without a quorum, `probes` determine the advice.
pub(super) fn check_status(cluster: &Cluster, probes: &[MemberProbeResult]) -> Vec<DoctorFinding> {
    let status = cluster.watch_status().borrow().clone();
    check_tables(cluster, &status, probes).unwrap_or_else(|error| vec![unreadable_tables(&error)])
}

/// The finding for tables that cannot be read.
pub(super) fn unreadable_tables(error: &TableError) -> DoctorFinding {
    let fix = "remove this node from the cluster, and join anew with an empty directory";
    DoctorFinding::problem("database", message::database_unreadable(error), fix)
}

fn check_tables(
    cluster: &Cluster,
    status: &RaftStatus,
    probes: &[MemberProbeResult],
) -> Result<Vec<DoctorFinding>, TableError> {
    let view = cluster.view();
    let meta = rows::meta(&view)?;
    let members = rows::members(&view)?;
    let me = cluster.me().id.0;

    let mut found = vec![DoctorFinding::ok("database", "open, held by this node")];
    if let Some(backlog) = own_backlog(cluster) {
        found.push(catching_up(backlog).about(&cluster.me().name));
        return Ok(found);
    }

    found.push(check_quorum(status, &members, || {
        restore_wait(cluster)
            .unwrap_or_else(|| quorum_advice(me, cluster.me().address.as_str(), &members, probes))
    }));
    if let Some(wait) = cluster.upgrade_wait() {
        // The other checks rest on the leader's last claim, which is from before the nodes stopped.
        found.push(DoctorFinding::problem("version", "this cluster awaits its upgrade", wait));
        return Ok(found);
    }

    found.push(check_timing(cluster.timing().heartbeat.beat_ms(), cluster.timing().own_measurements()));
    if status.quorum {
        found.extend(check_liveness(&members, &meta.heard, me));
        found.extend(check_fault_tolerance(status, &members));
        let settings = cluster.settings().ok().flatten().unwrap_or_default();
        found.extend(segments::check(&view, &members, &settings.discovery)?);
        found.extend(check_upstream(&meta));
        found.extend(clocks::check_web_admin(&meta));
    }
    for member in &members {
        let problems = cluster.condition_of(member).problems;
        let findings = problems.iter().filter_map(|problem| check_problem(problem, member.id == me));
        found.extend(findings.map(|finding| finding.about(&member.name)));
    }
    found.push(check_spool(cluster.spool().len(), cluster.spool().dropped()));
    Ok(found)
}

fn catching_up(backlog: Backlog) -> DoctorFinding {
    DoctorFinding::note(
        "lag",
        message::node_catching_up(backlog),
        "nothing: `quire status` shows its progress",
    )
}

/// The finding for a problem that a member reports. `directory` has this node's own backup and template.
fn check_problem(problem: &NodeProblem, is_own: bool) -> Option<DoctorFinding> {
    let check = match problem.kind() {
        ProblemKind::Backup | ProblemKind::Template if is_own => return None,
        ProblemKind::Backup => "backup",
        ProblemKind::Template => "template",
        ProblemKind::Join => "join",
        ProblemKind::Peer => "peers",
        ProblemKind::Waiting => "waiting",
        ProblemKind::SlowSearch => "search",
        ProblemKind::Copy => "upstream",
    };
    let fix = if is_own { "this node's log has more" } else { "run `quire doctor` on that node" };
    Some(DoctorFinding::problem(check, message::node_problem(&problem.what), fix))
}

pub(super) fn member_name(members: &[Member], id: u64) -> String {
    let member = members.iter().find(|member| member.id == id);
    member.map_or_else(|| format!("node {id}"), |member| member.name.clone())
}

fn check_quorum(status: &RaftStatus, members: &[Member], fix: impl FnOnce() -> String) -> DoctorFinding {
    const CHECK: &str = "quorum";
    if let Some(why) = &status.failed {
        return DoctorFinding::problem(CHECK, message::node_stopped(why), "restart the node; read its log");
    }

    let voters: Vec<String> = status.voters.iter().map(|id| member_name(members, id.0)).collect();
    match status.leader.filter(|_| status.quorum) {
        Some(leader) => {
            let role = if status.role == RaftRole::Leader { "this node leads" } else { "this node follows" };
            let what = format!(
                "{} leads in term {} ({role}); {} {}",
                member_name(members, leader.0),
                status.term,
                voters.join(", "),
                if voters.len() == 1 { "votes" } else { "vote" }
            );
            DoctorFinding::ok(CHECK, what)
        }
        None if members.is_empty() => {
            let what = message::node_never_reached();
            DoctorFinding::problem(CHECK, what, fix())
        }
        None => {
            let voters = voters.join(", ");
            let what = message::no_quorum(voters);
            DoctorFinding::problem(CHECK, what, fix())
        }
    }
}

/// Advises how node `me`, which advertises `address`, can regain its quorum. Suggests `quire recover` only if
/// nothing points to another cause.
fn quorum_advice(me: u64, address: &str, members: &[Member], probes: &[MemberProbeResult]) -> String {
    if members.is_empty() {
        return format!(
            "let the others reach it at {address}, or restart it with the right --advertise; if nothing helps, `quire remove` \
             it there, and let it join anew with an empty directory"
        );
    }
    if are_clocks_apart(probes) {
        return "set the clocks, as the check `clock` says: nothing is lost".to_owned();
    }
    if successful_probes(probes).any(|probe| probe.quorum == Some(true)) {
        return format!("nothing is lost, others have a quorum: let them reach this node at {address}");
    }
    if let Some(own) = members.iter().find(|member| member.id == me && member.address != address) {
        return format!(
            "this node was at {} before. If all nodes have new addresses, let --peers name those, and start the \
             others. Without --peers, give one voter its old address too until the others have told it theirs",
            own.address
        );
    }

    "bring back nodes until most voters run and reach each other; if they are lost for good: `quire recover --help`"
        .to_owned()
}

/// Reports how soon a silent host is replaced, and what delays that.
fn check_timing(beat_ms: u64, own: NodeLatency) -> DoctorFinding {
    const CHECK: &str = "timing";
    let disk = match own.fsync_us {
        0 => "this disk is not measured yet".to_owned(),
        us => format!("synced writes here take {:.1} ms (99th percentile)", us as f64 / 1e3),
    };
    let silence = max_silence_ms(beat_ms);
    let what = message::heartbeat_timing(beat_ms, silence, disk);

    // The heartbeat that this node's disk alone would impose.
    let disk_beat_ms = beat_of(own.fsync_us, RttPercentiles::default());
    if own.fsync_us > 0 && disk_beat_ms > DEFAULT_BEAT_MS {
        let fix = format!(
            "put the data directory on a disk that syncs within 160 ms, or move other load off this \
             disk: it alone makes the cluster wait up to {} ms",
            max_silence_ms(disk_beat_ms)
        );
        return match disk_beat_ms {
            MAX_VOTE_BEAT_MS => DoctorFinding::problem(CHECK, what, fix),
            _ => DoctorFinding::note(CHECK, what, fix),
        };
    }

    if beat_ms > DEFAULT_BEAT_MS {
        let fix = "see `quire members` for the member whose disk (FSYNC MS) or network link (RTT MS) is slow";
        return DoctorFinding::note(CHECK, what, fix);
    }
    DoctorFinding::ok(CHECK, what)
}

fn check_liveness(members: &[Member], heard: &[Heard], me: u64) -> Vec<DoctorFinding> {
    let mut found = Vec::new();
    for member in members.iter().filter(|member| member.id != me) {
        let heard = heard.iter().find(|heard| heard.node == member.id);
        match heard {
            None => found.push(
                DoctorFinding::problem(
                    "members",
                    message::node_offline(&member.zone),
                    format!("start it; if it is lost for good: `quire remove {}`", member.name),
                )
                .about(&member.name),
            ),
            Some(heard) if heard.is_progressing => {
                found.extend(Backlog::of(heard).map(|it| catching_up(it).about(&member.name)));
            }
            Some(heard) if heard.stall() != Stall::None => {
                let what = message::node_stalled(describe_stall(heard.stall()));
                found.push(
                    DoctorFinding::problem("members", what, "see the check `paths`, and run `doctor` there")
                        .about(&member.name),
                );
            }
            Some(heard) if heard.lag > MAX_LAG_ENTRIES => found.push(
                DoctorFinding::problem(
                    "lag",
                    message::node_lags(heard.lag),
                    "check its disk and its network link to the leader",
                )
                .about(&member.name),
            ),
            Some(_) => {}
        }
    }

    let draining = members.iter().filter(|member| member.draining);
    found.extend(draining.map(|member| {
        let fix = format!("`quire resume {}` gives it work again", member.name);
        DoctorFinding::note("members", message::node_drained(), fix).about(&member.name)
    }));

    let low_on_space = members.iter().filter(|member| !member.trouble.is_empty());
    found.extend(low_on_space.map(|member| {
        let what = message::node_disk_full(&member.trouble);
        DoctorFinding::problem(
            "members",
            what,
            "free disk space on that node by hand; `quire doctor` there says how much",
        )
        .about(&member.name)
    }));

    if found.is_empty() {
        found.push(DoctorFinding::ok(
            "members",
            pluralize(members.len() as u64, "node, online", "nodes, all online"),
        ));
    }
    found
}

/// Checks whether the cluster survives the loss of a node or a zone.
fn check_fault_tolerance(status: &RaftStatus, members: &[Member]) -> Vec<DoctorFinding> {
    const CHECK: &str = "size";
    let mut zones: BTreeMap<&str, usize> = BTreeMap::new();
    for member in members.iter().filter(|member| status.voters.iter().any(|voter| voter.0 == member.id)) {
        *zones.entry(&member.zone).or_default() += 1;
    }
    let (zone, most) =
        zones.iter().map(|(zone, count)| (*zone, *count)).max_by_key(|it| it.1).unwrap_or_default();

    match (status.voters.len(), members.len()) {
        (voters @ (1 | 2), all) => {
            let vote = if voters == 1 { "votes" } else { "vote" };
            let what = match all {
                1 => message::single_node(),
                _ => message::too_few_voters(voters, format!("{all} {vote}")),
            };
            vec![DoctorFinding::note(
                CHECK,
                what,
                "three nodes survive the loss of any one; a `--witness` will do",
            )]
        }
        (voters, _) if 2 * most >= voters => {
            let what = match zones.len() {
                1 => message::voters_in_one_zone(voters, zone),
                _ => message::majority_in_one_zone(most, voters, zone),
            };
            vec![DoctorFinding::note(CHECK, what, "voters in three zones survive the loss of any one")]
        }
        (voters, _) => vec![DoctorFinding::ok(CHECK, format!("{voters} voters in {} zones", zones.len()))],
    }
}

fn check_upstream(meta: &Meta) -> Vec<DoctorFinding> {
    const CHECK: &str = "upstream";
    let Some(enroll) = &meta.upstream else {
        return vec![DoctorFinding::ok(CHECK, "not enrolled at a Web Admin")];
    };

    let link = meta.link.clone().unwrap_or_default();
    let pending = pluralize(rows::outbox_pending(meta), "reading waits", "readings wait");
    vec![check_link(&enroll.url, &link, &pending, &data_encoding::HEXLOWER.encode(&enroll.pin_sha256))]
}

fn check_link(url: &str, link: &Link, pending: &str, pin: &str) -> DoctorFinding {
    const CHECK: &str = "upstream";
    let because = if link.detail.is_empty() { String::new() } else { format!(": {}", link.detail) };
    let fault = RouteFault::of(&link.detail);

    match UpstreamState::parse(&link.state) {
        // No reading restores what operators changed after the backup.
        Some(UpstreamState::Connected) if !link.detail.is_empty() => DoctorFinding::note(
            CHECK,
            message::site_restored(url, &link.detail),
            "no readings are lost. Changes to settings, names and members since that day are undone: repeat them",
        ),
        Some(UpstreamState::Connected) => {
            DoctorFinding::ok(CHECK, format!("{url} ({} mode), {pending}", link.mode))
        }
        // Between two check-ins the link counts as connected, and a failed attempt has a detail. So this is the first
        // attempt.
        Some(UpstreamState::Connecting) if link.detail.is_empty() => {
            DoctorFinding::ok(CHECK, format!("{url} is being reached for the first time, {pending}"))
        }
        Some(UpstreamState::Refused) => DoctorFinding::problem(
            CHECK,
            format!("{url} refuses this cluster{because}"),
            refusal_fix(&link.detail),
        ),
        _ if fault == RouteFault::Expired => DoctorFinding::problem(
            "clock",
            message::web_admin_certificate_expired(url, &link.detail),
            "set the leader's clock, and synchronise it by NTP; if it is right, restart the Web \
             Admin: each start makes a new certificate",
        ),
        _ if fault == RouteFault::Intercepted => DoctorFinding::problem(
            CHECK,
            format!("{url} is not connected{because}"),
            "the link uses mutual TLS with a pinned CA, so it cannot pass TLS inspection: ask the administrator of the \
             proxy or firewall for an exception. Readings are kept meanwhile",
        ),
        _ if fault == RouteFault::Proxy => DoctorFinding::problem(
            CHECK,
            format!("{url} is not connected{because}; {pending}"),
            "let every node use the proxy, or name another with `quire proxy set`. Readings are kept meanwhile",
        ),
        _ if fault == RouteFault::ForeignCa => DoctorFinding::problem(
            CHECK,
            format!(
                "{url} shows a certificate of another CA than the one that was pinned (sha256:{pin}){because}"
            ),
            "another server answers there, or the Web Admin was reinstalled: compare pins, then enroll again",
        ),
        _ => DoctorFinding::problem(
            CHECK,
            format!("{url} is not connected{because}; {pending}"),
            "let the leader reach it over TCP (every node may lead); readings are kept meanwhile. If it is gone for good, \
             `quire enroll` at another",
        ),
    }
}

/// What to do when the Web Admin refuses the cluster for the reason in `detail`.
fn refusal_fix(detail: &str) -> &'static str {
    match RefusalCode::of(detail) {
        // The Web Admin has lost data that it had acknowledged, and continues only with a newly enrolled site.
        None if detail.contains(SERVER_BEHIND) => {
            "the Web Admin was restored from an older copy: upgrade it, and this site resumes. Or there `quire-admin site \
             code NAME`, then here `quire enroll` with the new connection string"
        }
        Some(RefusalCode::Unknown) => {
            "nothing needs to be done here: an admin of the Web Admin accepts the site on its page Recovery. Readings \
             are kept meanwhile"
        }
        Some(RefusalCode::Expired) => {
            "check this machine's date. If it is right: at the Web Admin `quire-admin site code NAME`, then here `quire \
             enroll` with the new connection string. Readings are kept meanwhile"
        }
        Some(RefusalCode::Epoch | RefusalCode::Replaced) => {
            "this cluster was copied, recovered or restored on another machine, and the Web Admin takes that one: stop \
             one of the two. This one uploads again by itself once the other is off, and keeps its readings meanwhile. If \
             that does not happen, `quire enroll` with a new connection string"
        }
        // A new enrolment clears the Web Admin's record of removed nodes.
        Some(RefusalCode::Removed) => {
            "this cluster was put back to a day before its leader was removed: there `quire-admin site code NAME`, \
             then here `quire enroll` with the new connection string"
        }
        Some(RefusalCode::Revoked) | None => {
            "if the site was revoked there: `quire-admin site code NAME`, then `quire enroll` with the new connection string"
        }
    }
}

fn check_spool(waiting: u64, dropped: u64) -> DoctorFinding {
    const CHECK: &str = "spool";
    let what = pluralize(waiting, "observation waits to be committed", "observations wait to be committed");

    if dropped > 0 {
        let what = message::spool_overflowed(what, dropped);
        return DoctorFinding::problem(
            CHECK,
            what,
            "bring back the quorum: without it, a node stores only a limited number of readings",
        );
    }
    if waiting > MAX_SPOOLED_OBSERVATIONS / 2 {
        return DoctorFinding::problem(
            CHECK,
            message::spool_filling(what),
            "bring back the quorum before the spool is full",
        );
    }
    DoctorFinding::ok(CHECK, what)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::doctor::FindingState;
    use quire_proto::id::NodeId;

    fn member(id: u64, zone: &str) -> Member {
        Member {
            id,
            name: format!("n{id}"),
            zone: zone.into(),
            address: "10.0.0.1:7440".into(),
            version: "1".into(),
            ..Member::default()
        }
    }

    fn worst(found: &[DoctorFinding]) -> FindingState {
        found.iter().map(|finding| finding.state).min().unwrap()
    }

    #[test]
    fn doctor_reports_a_slow_disk_that_delays_failover() {
        let disk = |fsync_us| NodeLatency { fsync_us, rtt_us: 0 };
        let state = |beat, fsync| check_timing(beat, disk(fsync)).state;

        assert_eq!((state(50, 3_000), state(100, 0)), (FindingState::Ok, FindingState::Ok));
        assert_eq!(
            (state(250, 200_000), state(1_000, 2_000_000)),
            (FindingState::Note, FindingState::Problem)
        );

        assert!(
            check_timing(250, disk(200_000)).fix.contains("2000 ms"),
            "{:?}",
            check_timing(250, disk(200_000))
        );
        assert!(check_timing(250, disk(3_000)).fix.contains("quire members"), "another's disk");
    }

    #[test]
    fn doctor_suggests_a_fix_that_matches_the_error_of_an_unreachable_member() {
        let far = member(2, "hq");
        let check =
            |kind, text: &str| check_probe(&(far.clone(), Err(io::Error::new(kind, text.to_owned()))), false);
        let fix = |kind, text: &str| {
            let found = check(kind, text);
            assert_eq!((worst(&found), found[0].about.as_str()), (FindingState::Problem, "n2"));
            found[0].fix.clone()
        };

        assert!(fix(io::ErrorKind::ConnectionRefused, "refused").contains("start the node"));
        assert!(fix(io::ErrorKind::TimedOut, "no answer").contains("firewall"));
        assert!(
            fix(io::ErrorKind::NotFound, "DNS lookup of certificates.example failed").contains("resolve")
        );
        assert!(fix(io::ErrorKind::Other, "node 2 has another incarnation").contains("quire remove"));

        let tls_fix = |error: rustls::Error| explain_unreachable("n2", &io::Error::other(error)).1;
        let expired = rustls::Error::AlertReceived(rustls::AlertDescription::CertificateExpired);
        assert!(tls_fix(expired).contains("renews its own"));
        assert!(tls_fix(rustls::CertificateError::UnknownIssuer.into()).contains("another cluster"));

        let me = check_probe(&(far.clone(), Err(io::ErrorKind::TimedOut.into())), true);
        assert_eq!(worst(&me), FindingState::Note, "routers need not lead back");
    }

    #[test]
    fn doctor_clock_skew_tolerance_grows_with_the_member_probes_duration() {
        let state_for = |took, ahead_ms| {
            let took = Duration::from_millis(took);
            worst(&check_probe(
                &probe_result(2, MemberProbe { took, ahead_ms, ..probe_with_quorum(Some(true)) }),
                false,
            ))
        };

        assert_eq!(state_for(5, 500), FindingState::Ok);
        assert_eq!(
            (state_for(5, 12_000), state_for(5, -12_000)),
            (FindingState::Problem, FindingState::Problem)
        );
        assert_eq!(state_for(4_000, 12_000), FindingState::Ok);
    }

    fn probe_with_quorum(quorum: Option<bool>) -> MemberProbe {
        MemberProbe { took: Duration::ZERO, ahead_ms: 0, version: "1".into(), quorum }
    }

    fn probe_result(id: u64, probe: MemberProbe) -> MemberProbeResult {
        (member(id, "hq"), Ok(probe))
    }

    #[test]
    fn doctor_reports_a_clock_so_wrong_that_certificates_expire_as_a_problem() {
        let wrong = probe_result(2, MemberProbe { ahead_ms: -200 * 86_400_000, ..probe_with_quorum(None) });
        let found = check_probe(&wrong, false);
        assert_eq!((found[1].check, found[1].state), ("clock", FindingState::Problem));
        assert!(found[1].what.contains("200 d behind by the time of this node, and by one"), "{found:?}");
        assert!(
            are_clocks_apart(&[wrong])
                && !are_clocks_apart(&[probe_result(2, probe_with_quorum(Some(false)))])
        );
    }

    #[test]
    fn doctor_suggests_forced_recovery_for_a_lost_quorum_only_as_a_last_resort() {
        let members = [member(1, "a"), member(2, "a"), member(3, "a")];
        let advice = |address, members: &[Member], quorums: [Option<bool>; 2]| {
            let [one, two] = quorums.map(probe_with_quorum);
            quorum_advice(3, address, members, &[probe_result(1, one), probe_result(2, two)])
        };
        let same = "10.0.0.1:7440";
        let lost = [Some(false); 2];

        assert!(advice(same, &members, lost).contains("recover"));
        for (fix, word) in [
            (advice(same, &[], lost), "--advertise"),
            (advice(same, &members, [None, Some(true)]), "clocks"),
            (advice(same, &members, [Some(true), Some(false)]), "others have a quorum"),
            (advice("10.9.0.1:7440", &members, lost), "old address"),
        ] {
            assert!(fix.contains(word) && !fix.contains("recover"), "{fix}");
        }
    }

    #[test]
    fn doctor_lists_differing_program_versions_with_their_nodes() {
        let mut members = [member(1, "a"), member(2, "a"), member(3, "b")];
        assert_eq!(check_versions(&members.each_ref())[0].state, FindingState::Ok);

        members[1].version = "2".into();
        assert_eq!(check_versions(&members.each_ref())[0].what, "1 (n1, n3); 2 (n2)");
    }

    #[test]
    fn doctor_reports_lost_quorum_a_single_zone_and_unhealthy_members() {
        let members = [member(1, "a"), member(2, "a"), member(3, "a")];
        let voters: BTreeSet<NodeId> = [1, 2, 3].map(NodeId).into();
        let good = RaftStatus { leader: Some(NodeId(2)), quorum: true, voters, ..RaftStatus::default() };
        let check = |status: &RaftStatus, members: &[Member]| {
            check_quorum(status, members, || "do something".to_owned())
        };

        assert!(check(&good, &members).what.starts_with("n2 leads"));
        let lost = RaftStatus { quorum: false, ..good.clone() };
        assert_eq!(check(&lost, &members).fix, "do something");
        assert!(check(&lost, &[]).what.contains("since it joined"), "it knows nobody who could vote");
        let stopped = RaftStatus { failed: Some("disk".into()), ..good.clone() };
        assert_eq!(check(&stopped, &members).state, FindingState::Problem);

        assert_eq!(check_fault_tolerance(&good, &members)[0].state, FindingState::Note, "one zone");
        let two_zones = check_fault_tolerance(&good, &[member(1, "a"), member(2, "b"), member(3, "b")]);
        assert!(
            two_zones[0].state == FindingState::Note
                && two_zones[0].what.starts_with("2 of 3 voters are in zone b")
        );
        assert_eq!(
            check_fault_tolerance(&good, &[member(1, "a"), member(2, "b"), member(3, "c")])[0].state,
            FindingState::Ok
        );

        let heard = |node, lag| Heard { node, lag, ..Heard::default() };
        assert_eq!(worst(&check_liveness(&members, &[heard(2, 0), heard(3, 9)], 1)), FindingState::Ok);
        assert_eq!(check_liveness(&members, &[heard(2, 0)], 1)[0].about, "n3");
        assert_eq!(
            check_liveness(&members, &[heard(2, 0), heard(3, MAX_LAG_ENTRIES + 1)], 1)[0].check,
            "lag"
        );

        let mut receiving = Heard { is_behind: true, snapshot_percent: Some(40), ..heard(3, 1 << 20) };
        receiving.set_stall(Stall::Log);
        let found = |is_progressing| {
            check_liveness(&members, &[heard(2, 0), Heard { is_progressing, ..receiving }], 1)
        };
        assert_eq!([worst(&found(true)), worst(&found(false))], [FindingState::Note, FindingState::Problem]);
        assert_eq!(found(true)[0].what, "it is catching up: 40 % of a snapshot received");

        let full = [Member { trouble: "the disk is nearly full".into(), ..member(1, "a") }];
        let found = check_liveness(&full, &[], 1);
        assert!(found[0].about == "n1" && found[0].fix.contains("by hand"), "{found:?}");
    }

    #[test]
    fn doctor_gives_each_upstream_link_and_spool_state_its_severity_and_fix() {
        let check = |state: &str, mode: &str, detail: &str| {
            let link =
                Link { state: state.into(), mode: mode.into(), detail: detail.into(), ..Link::default() };
            check_link("https://admin:443", &link, "3 readings wait", "abcd")
        };

        assert_eq!(check("connected", "service", "").state, FindingState::Ok);
        let restored = check("connected", "service", "put back to an earlier day");
        assert!(
            restored.state == FindingState::Note && restored.what.contains("earlier day"),
            "{restored:?}"
        );
        assert_eq!(check("connecting", "normal", "").state, FindingState::Ok, "nobody knows yet");

        assert_eq!(check("refused", "normal", "").state, FindingState::Problem);
        assert!(check("refused", "service", "revoked: …").fix.contains("site code"));
        assert!(check("refused", "service", "unknown: …").fix.contains("Recovery"));
        assert!(check("refused", "service", "expired: …").fix.contains("date"));
        for copied in ["epoch: lower than 9, …", "replaced: another stream …"] {
            assert!(check("refused", "service", copied).fix.contains("uploads again by itself"));
        }

        let older =
            quire_coordinator::upstream::window::WindowError::Behind { through: 7, acked: 9 }.to_string();
        for needs_enrolment in [older.as_str(), "removed: the node was removed …"] {
            let fix = check("refused", "service", needs_enrolment).fix;
            let steps = ["site code", "quire enroll"].map(|step| fix.find(step));
            assert!(steps.iter().all(Option::is_some) && steps.is_sorted(), "{fix}");
        }

        let foreign = check(
            "connecting",
            "service",
            "reach https://admin:443: invalid peer certificate: UnknownIssuer",
        );
        assert!(
            foreign.what.contains("sha256:abcd") && foreign.state == FindingState::Problem,
            "{foreign:?}"
        );

        let expired = check("connecting", "service", "invalid peer certificate: certificate expired: …");
        assert!(expired.check == "clock" && !expired.what.contains("another CA"), "{expired:?}");
        assert!(check("connecting", "service", "does not answer").what.contains("3 readings wait"));

        assert_eq!(
            (check_spool(0, 0).state, check_spool(0, 1).state),
            (FindingState::Ok, FindingState::Problem)
        );
        assert_eq!(check_spool(MAX_SPOOLED_OBSERVATIONS - 1, 0).state, FindingState::Problem);
    }
}
