//! The checks for scopes of SNMP credentials that are valid, but probably mistakes.

use std::collections::BTreeSet;
use std::fmt;

use ipnet::IpNet;
use quire_proto::id::ANY_ZONE;
use quire_proto::message::{self, SiteMessage};

use super::{SnmpEntry, SnmpScope};
use crate::network::ip_set::IpSet;
use crate::settings::origins::subtract;
use crate::settings::{Settings, name_list};

/// A scope that does not do what it seems to.
pub struct ScopeWarning {
    /// The entry, such as `snmp[2]`.
    pub about: String,
    pub what: SiteMessage,
    pub fix: &'static str,
}

impl fmt::Display for ScopeWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}: {}", self.about, self.what, self.fix)
    }
}

impl Settings {
    /// Checks each scope. `zones` has those with a node that collects, if they are known.
    pub fn scope_warnings(&self, zones: Option<&BTreeSet<String>>) -> Vec<ScopeWarning> {
        let mut warnings = Vec::new();
        for (index, entry) in self.snmp.iter().enumerate().filter(|(_, entry)| entry.scope.is_limited()) {
            let mut warn =
                |what, fix| warnings.push(ScopeWarning { about: format!("snmp[{}]", index + 1), what, fix });
            let zone = &entry.scope.zone;

            if zone != ANY_ZONE && zones.is_some_and(|zones| !zones.contains(zone)) {
                warn(
                    message::credential_zone_unused(zone),
                    "correct its `zone`, or start a node with --zone",
                );
            }

            let unsearched = self.unsearched_in(&entry.scope);
            if !unsearched.is_empty() {
                let what = message::credential_network_unused(name_list(unsearched));
                warn(what, "correct its `segments`, or add the network to [discovery] segments");
            }

            if let Some(number) = self.wider_entry(entry) {
                warn(message::credential_scope_useless(number), "limit that entry too, or remove it");
            }
        }
        warnings
    }

    /// The warning for the listed networks that the scopes leave without any credential.
    pub fn networks_without_credential_warning(&self) -> Option<String> {
        let scopes = Vec::from_iter(self.snmp.iter().map(|entry| &entry.scope));
        if !scopes.iter().any(|scope| scope.is_limited()) {
            return None;
        }

        let mut parts = Vec::new();
        let excluded = IpSet::of(&self.discovery.exclude);
        for segment in &self.discovery.segments {
            SnmpScope::addresses_in_network(scopes.iter().copied(), &segment.zone)
                .subtract_from(segment.prefix, &mut parts);
        }
        parts.retain(|part| !excluded.covers(*part));

        let names = Vec::from_iter(IpNet::aggregate(&parts).iter().map(IpNet::to_string));
        (!names.is_empty()).then(|| {
            format!(
                "no SNMP credential applies to {}, so no printer there is found or read by SNMP",
                name_list(names)
            )
        })
    }

    /// The networks of a scope that hold neither a searched address nor a router whose tables are read.
    fn unsearched_in(&self, scope: &SnmpScope) -> Vec<String> {
        let discovery = &self.discovery;
        // Exploration may find networks and routers anywhere.
        if discovery.hops.is_some() {
            return Vec::new();
        }

        let fits = |zone: &str| scope.zone == ANY_ZONE || zone == ANY_ZONE || zone == scope.zone;
        let segments =
            discovery.segments.iter().filter(|segment| fits(&segment.zone)).map(|segment| segment.prefix);
        let routers = discovery.hints.routers.iter().copied().map(IpNet::from);
        let contacted = IpSet::of(&subtract(&Vec::from_iter(segments.chain(routers)), &discovery.exclude));

        scope.segments.iter().filter(|prefix| !contacted.touches(**prefix)).map(IpNet::to_string).collect()
    }

    /// The number of an entry that sends the same secret wherever `entry` does, and elsewhere too.
    fn wider_entry(&self, entry: &SnmpEntry) -> Option<usize> {
        let is_wider = |other: &SnmpEntry| {
            other.credential.has_same_secret(&entry.credential)
                && entry.scope.is_within([&other.scope])
                && !other.scope.is_within([&entry.scope])
        };
        self.snmp.iter().position(is_wider).map(|index| index + 1)
    }
}
