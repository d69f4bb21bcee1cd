//! The check that the sources of hints work on all nodes.

use quire_cluster::Cluster;
use quire_coordinator::hints::neighbours::READ_IN_PART;
use quire_coordinator::store::rows;

use super::DoctorFinding;
use super::cluster::member_name;

const CHECK: &str = "hints";

/// A finding for each source that fails on a node. `leaves_site` omits the details, which may name a router.
pub(super) fn check(cluster: &Cluster, leaves_site: bool) -> Vec<DoctorFinding> {
    let settings = cluster.settings().ok().flatten().unwrap_or_default();
    let sources = settings.discovery.hints.words();
    if sources.is_empty() {
        return Vec::new();
    }

    let members = rows::members(&cluster.view()).unwrap_or_default();
    let problems = cluster.health().hint_problems();
    if problems.is_empty() {
        return vec![DoctorFinding::ok(CHECK, format!("learned from: {}", sources.join(", ")))];
    }

    let findings = problems
        .into_iter()
        .map(|(node, problem)| source_finding(&problem, leaves_site).about(member_name(&members, node.0)));
    findings.collect()
}

/// The finding for a problem of the form `source: details`.
fn source_finding(problem: &str, leaves_site: bool) -> DoctorFinding {
    let source = problem.split(':').next().unwrap_or_default();
    let what = if leaves_site { format!("{source}: this source does not work") } else { problem.to_owned() };

    match source {
        "routers" if problem.contains(READ_IN_PART) => DoctorFinding::note(
            CHECK,
            what,
            "check its SNMP rate limit and firmware; sweeps still find its other printers",
        ),
        // A gateway without SNMP is common, and the other routers are still read.
        "routers" => {
            DoctorFinding::note(CHECK, what, "let it answer one of the credentials, or exclude its address")
        }
        "traps" => DoctorFinding::problem(
            CHECK,
            what,
            "stop the program that has the port, or set [discovery] trap_port",
        ),
        _ => {
            DoctorFinding::problem(CHECK, what, "stop the program that has the port, or turn this source off")
        }
    }
}
