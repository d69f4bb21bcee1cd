//! *Ask it now* and the test of a credential, for the Web Admin's `diagnose` job.
//!
//! Invariant: a hidden address is not asked. An empty address of its range is probed instead, so that neither the cause nor
//! the duration gives it away. No text names the address that was asked, because a hidden one would be redacted there.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use quire_coordinator::discovery::sweep_result;
use quire_coordinator::identity::lookup;
use quire_coordinator::network::ip_set::unit_hosts;
use quire_coordinator::privacy::hidden::HiddenNetworks;
use quire_coordinator::silence::address::{NeighbourEvidence, NodeEvidence, SilenceCause};
use quire_coordinator::silence::batch::DiagnosisTarget;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::TableError;
use quire_proto::cluster::{AddressEvidence, CredentialTest, learn_request};
use quire_proto::id::NodeId;
use quire_proto::store::{AddressOutcome, UnitRow};
use quire_proto::upstream::AddressFinding;
use quire_snmp::AddressDiagnosis;
use quire_web::sweep::why::{AddressAnswer, NodeProbeAnswer, WhyCause, WhyOutcome};

use super::ask::{self, SweepAfter};
use super::{AddressExplainer, answer};
use crate::console::{ConsoleState, control};
use crate::support;

/// Stands for the address in all texts.
const THIS_ADDRESS: &str = "This address";
const NOT_SEARCHED: &str = "nothing was sent, because this address is not searched: add its network, and check that it is not excluded";

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Longer than the nodes' two calls, for the address and for its neighbours.
const ASK_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// A searched address in one zone.
struct Place {
    probe: DiagnosisTarget,
    /// The node that owns the address's range.
    owner: NodeId,
    /// The answer if nothing has ever answered there.
    silent: AddressAnswer,
    /// What is probed if the address is hidden.
    substitute: Option<IpAddr>,
}

/// The last address of an IPv4 range at which no sweep has found anything, and that `is_allowed` accepts.
fn empty_address(unit: &UnitRow, is_allowed: impl Fn(IpAddr) -> bool) -> Option<IpAddr> {
    let range = unit.prefix.parse::<IpNet>().ok().filter(|range| range.addr().is_ipv4())?;
    // Before its first sweep has ended, a range has no outcomes. A hidden address needs its substitute then too.
    let is_silent =
        |ip: IpAddr| matches!(sweep_result::outcome_at(unit, ip), None | Some((AddressOutcome::Silent, _)));

    // A gateway often has the very last one.
    let hosts = Vec::from_iter(unit_hosts(range, &unit.segment).filter(|ip| *ip != range.broadcast()));
    hosts.into_iter().rev().skip(1).find(|ip| is_silent(*ip) && is_allowed(*ip))
}

/// Where an address is searched, and whether it is hidden. A network that is hidden as a whole counts as not searched.
fn locate(state: &ConsoleState, ip: IpAddr) -> Result<(Vec<Place>, bool), String> {
    let read = || -> Result<Result<(Vec<Place>, bool), String>, TableError> {
        let tables = state.cluster.view();
        let settings = state.cluster.settings().ok().flatten().unwrap_or_default();
        let explainer = AddressExplainer::new(&tables, &settings)?;
        let hidden = HiddenNetworks::without_labels(&rows::meta(&tables)?);

        let units = explainer.units_at(ip);
        let visible = Vec::from_iter(
            units.iter().map(|(_, unit)| unit).filter(|it| !hidden.covers_network(&it.segment)),
        );
        let (probes, closed) = ask::probes_of(&state.cluster, ip)?;

        let mut places = Vec::new();
        for probe in probes {
            let Some(unit) = visible.iter().find(|unit| unit.unit == probe.unit) else { continue };
            let silent = AddressAnswer {
                node: explainer.names.get(&unit.node).cloned(),
                network: Some(unit.segment.clone()),
                zone: Some(unit.zone.clone()),
                ..AddressAnswer::new(ip, WhyOutcome::Silent)
            };
            let substitute = empty_address(unit, |other| {
                !hidden.covers_network(&other.to_string())
                    && explainer.exclusion_of(other).is_none()
                    && matches!(explainer.device_at(&unit.zone, other), Ok(None))
            });
            places.push(Place { probe, owner: NodeId(unit.node), silent, substitute });
        }

        if places.is_empty() {
            let closed =
                closed.filter(|_| !visible.is_empty()).map(|why| why.replace(&ip.to_string(), THIS_ADDRESS));
            return Ok(Err(closed.unwrap_or_else(|| NOT_SEARCHED.to_owned())));
        }
        Ok(Ok((places, hidden.covers_network(&ip.to_string()))))
    };
    read().map_err(|error| error.to_string())?
}

/// Has the nodes probe an address, and explains what they got.
pub(in crate::console) async fn explain(
    state: &Arc<ConsoleState>,
    ip: IpAddr,
    by: &str,
    may_sweep: bool,
) -> Result<AddressFinding, String> {
    let (mut places, is_hidden) = locate(state, ip)?;
    let place = places.swap_remove(0);
    let Some(ip) = (if is_hidden { place.substitute } else { Some(ip) }) else {
        return Ok(to_finding(as_unanswered(state, place)));
    };

    let meta = rows::meta(&state.cluster.view()).map_err(|error| error.to_string())?;
    let hidden = HiddenNetworks::without_labels(&meta);
    let started = ask::start_outside(state, vec![ip], by, SweepAfter::Never, hidden).await;
    started.map_err(|error| error.message().to_owned())?;

    let asked = tokio::time::timeout(ASK_TIMEOUT, wait_for_answer(state, ip)).await;
    let mut asked = asked.map_err(|_| "the collectors did not finish in time: try again")??;

    let has_answered = asked.cause == Some(WhyCause::Answers);
    if is_hidden && has_answered {
        return Ok(to_finding(as_unanswered(state, place)));
    }

    // Only a sweep lists a new printer.
    if may_sweep
        && has_answered
        && let Err(error) = control::request_sweep(state, &ip.to_string(), by).await
    {
        asked.remedy =
            format!("It is not listed yet, because its range cannot be swept: {}.", error.message());
    }

    if asked.device.as_deref().is_some_and(|id| !is_visible(state, id)) && !has_answered {
        return Ok(to_finding(as_unanswered(state, place)));
    }

    // A network's name may be that of a hidden part.
    asked.network_name = None;
    asked.network = place.silent.network;
    asked.device = asked.device.take().filter(|id| is_visible(state, id));
    Ok(to_finding(asked))
}

/// A printer that was at a visible address may be at a hidden one now.
fn is_visible(state: &ConsoleState, device: &str) -> bool {
    lookup::find_device(&state.cluster.view(), device, true).is_ok_and(|found| found.is_ok())
}

async fn wait_for_answer(state: &ConsoleState, ip: IpAddr) -> Result<AddressAnswer, String> {
    while ask::is_pending(ip) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    let settings = state.cluster.settings().ok().flatten().unwrap_or_default();
    answer(&state.cluster.view(), &settings, ip).map_err(|error| error.to_string())
}

/// The answer for an address from which no node got anything.
fn as_unanswered(state: &ConsoleState, place: Place) -> AddressAnswer {
    let may_ping = state.cluster.settings().ok().flatten().is_some_and(|settings| settings.discovery.ping);
    let got_nothing = |(_, name): &(u64, String)| NodeEvidence {
        node: name.clone(),
        evidence: Ok(AddressEvidence::default()),
        hears_icmp: AddressDiagnosis::hears_icmp(may_ping),
    };
    let nodes = Vec::from_iter(place.probe.nodes.iter().map(got_nothing));

    let mut answer = place.silent;
    if let Some(cause) =
        SilenceCause::of(&nodes, NeighbourEvidence { has_agents: true, ..NeighbourEvidence::default() })
    {
        answer.cause = Some(cause.word());
        cause.what().clone_into(&mut answer.what);
        cause.remedy().clone_into(&mut answer.remedy);
    }
    answer.nodes =
        nodes.iter().map(|node| NodeProbeAnswer { node: node.node.clone(), got: node.describe() }).collect();
    answer
}

fn to_finding(mut answer: AddressAnswer) -> AddressFinding {
    THIS_ADDRESS.clone_into(&mut answer.address);

    let mut nodes = Vec::from_iter(answer.nodes.iter().map(|reply| format!("{}: {}", reply.node, reply.got)));
    for other in &answer.others {
        nodes.push(format!("zone {}: {}", other.zone.as_deref().unwrap_or_default(), other.what));
    }

    let cause = answer.cause.and_then(|cause| serde_json::to_value(cause).ok());
    AddressFinding {
        whereabouts: answer.whereabouts(),
        listed: answer.is_listed() && answer.cause.is_none(),
        cause: cause.as_ref().and_then(|cause| cause.as_str()).unwrap_or_default().to_owned(),
        what: answer.what,
        reason: answer.reason.unwrap_or_default(),
        remedy: answer.remedy,
        nodes,
        device: answer.device.unwrap_or_default(),
        network: answer.network.unwrap_or_default(),
        accepted: None,
    }
}

/// Has the owner of the address's range send it one credential. With several zones, each is tried until one accepts it.
pub(in crate::console) async fn test_credential(
    state: &ConsoleState,
    ip: IpAddr,
    toml: &str,
) -> Result<AddressFinding, String> {
    let (places, is_hidden) = locate(state, ip)?;

    let mut finding = AddressFinding::default();
    for Place { owner, silent, .. } in places {
        let tested = if is_hidden {
            AddressFinding::credential_refused(String::new())
        } else {
            let test = CredentialTest { address: ip.to_string(), toml: toml.to_owned() };
            let output =
                support::run_on(&state.cluster, owner, "", learn_request::Support::Credential(test)).await?;
            output.diagnosis.unwrap_or_default()
        };

        let AddressFinding { whereabouts, network, .. } = to_finding(silent);
        finding = AddressFinding { whereabouts, network, ..tested };
        if finding.accepted == Some(true) {
            break;
        }
    }
    Ok(finding)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hidden_address_has_a_substitute_before_the_first_sweep_has_ended() {
        let unit =
            UnitRow { prefix: "10.1.0.0/29".into(), segment: "10.1.0.0/29".into(), ..UnitRow::default() };
        let hidden = IpAddr::from([10, 1, 0, 5]);

        assert_eq!(empty_address(&unit, |ip| ip != hidden), Some([10, 1, 0, 4].into()));
    }

    #[test]
    fn listed_printer_is_no_good_finding_once_the_probes_name_a_fault() {
        let listed = AddressAnswer::new(IpAddr::from([10, 1, 0, 5]), WhyOutcome::Printer);
        let switched_off = AddressAnswer { cause: Some(WhyCause::SwitchedOff), ..listed.clone() };

        assert!(to_finding(listed).is_good());
        assert!(!to_finding(switched_off).is_good());
    }
}
