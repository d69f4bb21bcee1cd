//! The `dns` check: whether the host names that the cluster uses resolve, and how quickly.

use std::time::Duration;

use quire_cluster::Cluster;
use quire_cluster::net::dns::{self, NameState};
use quire_platform::advice::NAME_SERVERS;
use quire_proto::message;

use super::DoctorFinding;

const CHECK: &str = "dns";
/// A lookup this slow waited for a name server that did not answer: 1 s is the resolver's shortest timeout.
const SLOW_LOOKUP: Duration = Duration::from_secs(1);
/// How long the check waits for its lookups.
const LOOKUP_WAIT: Duration = Duration::from_millis(1500);

/// Looks up all names now. A cluster that uses only addresses gets no finding.
pub(super) async fn check(cluster: &Cluster) -> Vec<DoctorFinding> {
    let lookups = cluster.host_names().into_iter().map(|name| async move {
        let state = dns::look_up(&name, LOOKUP_WAIT).await;
        (name, state)
    });
    let states = futures::future::join_all(lookups).await;

    let mut found: Vec<DoctorFinding> =
        states.iter().filter_map(|(name, state)| check_failure(name, state)).collect();
    found.extend(check_speed(&states));
    if found.is_empty() && !states.is_empty() {
        let count = super::pluralize(states.len() as u64, "host name resolves", "host names resolve");
        found.push(DoctorFinding::ok(CHECK, format!("{count} quickly")));
    }
    found
}

fn check_failure(name: &str, state: &NameState) -> Option<DoctorFinding> {
    let error = state.last.as_ref()?.error.as_ref()?;
    let cached: Vec<String> = state.addresses.iter().map(ToString::to_string).collect();
    let effect = match cached.is_empty() {
        true => "This node has no address for it".to_owned(),
        false => format!("This node uses the last known address, {}", cached.join(", ")),
    };

    let fix = format!("check the name, and the name servers in {NAME_SERVERS}");
    Some(DoctorFinding::problem(CHECK, message::dns_failed(error, effect), fix).about(name))
}

fn check_speed(states: &[(String, NameState)]) -> Option<DoctorFinding> {
    let duration = |state: &NameState| {
        let running = state.running_since.map(|since| since.elapsed());
        running.max(state.last.as_ref().map(|last| last.took)).unwrap_or_default()
    };
    let slow = states.iter().map(|(name, state)| (name.as_str(), duration(state)));
    let (names, times): (Vec<_>, Vec<_>) = slow.filter(|(_, took)| *took >= SLOW_LOOKUP).unzip();
    let seconds = times.into_iter().max()?.as_secs_f64();

    Some(DoctorFinding::problem(
        CHECK,
        message::dns_slow(names.join(", "), format!("{seconds:.1}")),
        format!(
            "a name server in {NAME_SERVERS} probably does not answer, usually the first: repair or remove it. Until then \
         this node uses cached addresses, and notices a changed one late"
        ),
    ))
}
