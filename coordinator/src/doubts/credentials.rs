//! The doubts about the parts of a network to which no SNMP credential applies.

use std::collections::BTreeMap;

use ipnet::IpNet;
use quire_proto::id::ANY_ZONE;
use quire_proto::store::UnitRow;

use super::Doubt;
use super::cause::DoubtCause;
use super::network::DoubtInputs;
use crate::discovery::networks::SearchedNetwork;
use crate::network::ip_set::IpSet;
use crate::settings::{Settings, SnmpScope};
use crate::store::rows;

impl DoubtInputs<'_> {
    /// Adds one doubt for each such part, and drops those of `doubts` that it explains.
    pub(super) fn add_parts_without_credential(
        &self,
        settings: &Settings,
        network: &SearchedNetwork<'_>,
        doubts: &mut Vec<Doubt>,
    ) {
        // Without scopes, an address lacks a credential only if the operator has switched SNMP off.
        if !settings.snmp.iter().any(|entry| entry.scope.is_limited()) {
            return;
        }

        let parts = self.parts_without_credential(settings, network);
        let uncovered = IpSet::of(&parts);
        doubts.retain(|doubt| {
            !doubt.cause.may_lack_credential()
                || !doubt.prefixes.iter().all(|prefix| uncovered.covers(*prefix))
        });

        let mut printers: BTreeMap<IpNet, u64> = parts.into_iter().map(|part| (part, 0)).collect();
        // With `without_snmp`, a range's printers may need no credential.
        for row in network.units.iter().filter(|_| !settings.discovery.without_snmp) {
            let Ok(prefix) = row.prefix.parse::<IpNet>() else { continue };
            let mut around = std::iter::successors(Some(prefix), IpNet::supernet);
            if let Some(part) = around.find(|part| printers.contains_key(part)) {
                *printers.entry(part).or_default() += u64::from(rows::active_devices_in(row));
            }
        }

        for (part, devices) in printers {
            let is_marked = devices == 0 && self.marks.all.covers(part);
            if !is_marked && !self.exclude.covers(part) && !self.hide.touches(part) {
                doubts.push(Doubt { devices, ..Doubt::new(network.zone, part, DoubtCause::OutsideScopes) });
            }
        }
    }

    /// The fewest prefixes that make up the addresses to which their range's node sends no credential.
    fn parts_without_credential(&self, settings: &Settings, network: &SearchedNetwork<'_>) -> Vec<IpNet> {
        let mut by_zone: BTreeMap<&str, Vec<&UnitRow>> = BTreeMap::new();
        for row in &network.units {
            let owner = self.members.iter().find(|member| member.id == row.node && network.zone == ANY_ZONE);
            by_zone.entry(owner.map_or(network.zone, |member| &member.zone)).or_default().push(row);
        }

        let mut parts = Vec::new();
        for (zone, units) in &by_zone {
            let ranges = Vec::from_iter(units.iter().filter_map(|row| row.prefix.parse().ok()));
            let searched = IpSet::of(&ranges);
            // Exclusions and inner networks leave gaps between the ranges, which must not cut a part into pieces.
            let whole = network.name.parse().ok().filter(|_| by_zone.len() == 1);

            let covered =
                SnmpScope::addresses_in_network(settings.snmp.iter().map(|entry| &entry.scope), zone);
            let mut left = Vec::new();
            for prefix in whole.map_or(ranges, |whole| vec![whole]) {
                covered.subtract_from(prefix, &mut left);
            }
            parts.extend(left.into_iter().filter(|part| searched.touches(*part)));
        }
        IpNet::aggregate(&parts)
    }
}
