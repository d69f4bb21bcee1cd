//! Twins: two places use one prefix, so some nodes find another printer at a known printer's address.
//!
//! Only zones tell such places apart. Until the operator sets them, a twin is stored in a zone that is named after the node
//! that reads it.
//!
//! Invariant: a twin never takes the address from the unit's printer, which would count as replaced and go unread.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use quire_proto::address;
use quire_proto::id::{NodeId, UnitId};
use quire_proto::store::observation::What;
use quire_proto::store::{NodeReach, Observation, Reader};

use crate::identity::observation::ParsedObservation;
use crate::network::printer_reach::{self, ReachByPrinter};
use crate::store::projection::UnitGrantView;

/// The twins of a range with these results. Another device is a twin once the known printer has answered another node
/// afterwards; until then, it may have replaced that printer. It stays one while that node is away.
pub(super) fn derive(range: IpNet, printers: &ReachByPrinter, before: &[Reader]) -> Vec<Reader> {
    let mut by_node: BTreeMap<u64, Vec<IpAddr>> = BTreeMap::new();
    for (ip, results) in printers {
        let is_known_present = results.iter().any(|result| result.answers && !result.in_doubt);
        for result in results.iter().filter(|result| result.other_device) {
            if is_known_present || has_twin(range, before, result.node, *ip) {
                by_node.entry(result.node).or_default().push(*ip);
            }
        }
    }

    let reader = |(node, hosts)| Reader { node, hosts: printer_reach::encode_hosts(range, hosts) };
    by_node.into_iter().map(reader).collect()
}

/// Before an answer is stored, drops the findings of another device that were compared with another known one than the answer.
/// The device that they found may have become the known one since, so their nodes probe again. Twins stay.
pub(super) fn drop_outdated(
    results: &mut Vec<NodeReach>,
    range: IpNet,
    twins: &[Reader],
    ip: IpAddr,
    compared: Option<u32>,
) {
    let is_outdated = |result: &NodeReach| result.other_device && result.compared != compared;
    results.retain(|result| !is_outdated(result) || has_twin(range, twins, result.node, ip));
}

pub(super) fn has_twin(range: IpNet, twins: &[Reader], node: u64, ip: IpAddr) -> bool {
    twins.iter().any(|twins| twins.node == node && printer_reach::has_host(range, &twins.hosts, ip))
}

/// A reading of a twin, moved into its node's zone for twins. `None` for any other observation.
pub(super) fn redirect(
    grant: &UnitGrantView,
    node: NodeId,
    parsed: &ParsedObservation,
) -> Option<ParsedObservation> {
    let observation = &parsed.observation;
    if grant.twins.is_empty() || !matches!(observation.what, Some(What::Reading(_))) {
        return None;
    }

    let unit = parsed.unit.as_ref()?;
    let range = unit.prefix()?;
    let ip = address::socket(&observation.address)?.ip();
    if !has_twin(range, &grant.twins, node.0, ip) {
        return None;
    }

    // No plan has this unit. Like a printer on the node's own USB port, a twin is read without a grant.
    let unit = UnitId::new(&format!("{}-node{}", unit.zone(), node.0), range).to_string();
    Some(ParsedObservation::new(Observation { unit, local: true, ..observation.clone() }))
}
