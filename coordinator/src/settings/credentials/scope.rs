//! The keys `segments` and `zone` of `[[snmp]]`, which limit where a credential is sent.

use std::fmt;

use ipnet::IpNet;
use quire_proto::id::ANY_ZONE;

use crate::network::ip_set::IpSet;
use crate::settings::form::{TomlField, TomlTable};
use crate::settings::{parse_zone, segments};
use crate::version::VERSION_18;

/// Where an entry of `[[snmp]]` applies. Both parts must fit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnmpScope {
    /// Networks of any size. Empty for all addresses.
    pub segments: Vec<IpNet>,
    /// The zone whose nodes send it; [`ANY_ZONE`] for all zones.
    pub zone: String,
}

impl Default for SnmpScope {
    fn default() -> Self {
        SnmpScope { segments: Vec::new(), zone: ANY_ZONE.to_owned() }
    }
}

impl SnmpScope {
    /// Whether the entry has `segments` or `zone`.
    pub fn is_limited(&self) -> bool {
        *self != SnmpScope::default()
    }

    /// Its networks, whatever the zone.
    pub fn prefixes(&self) -> Vec<IpNet> {
        if self.segments.is_empty() {
            return vec![IpNet::V4(Default::default()), IpNet::V6(Default::default())];
        }
        self.segments.clone()
    }

    /// The addresses that any of `scopes` gives to the nodes of `zone`. For [`ANY_ZONE`], those that they give to all nodes.
    pub fn addresses<'s>(scopes: impl IntoIterator<Item = &'s SnmpScope>, zone: &str) -> IpSet {
        let in_zone = scopes.into_iter().filter(|scope| scope.zone == ANY_ZONE || scope.zone == zone);
        IpSet::of(&Vec::from_iter(in_zone.flat_map(SnmpScope::prefixes)))
    }

    /// The addresses that `scopes` give to some node that may search a network of `zone`. Nodes of every zone may search one
    /// of [`ANY_ZONE`].
    pub fn addresses_in_network<'s>(scopes: impl IntoIterator<Item = &'s SnmpScope>, zone: &str) -> IpSet {
        if zone != ANY_ZONE {
            return SnmpScope::addresses(scopes, zone);
        }
        IpSet::of(&Vec::from_iter(scopes.into_iter().flat_map(SnmpScope::prefixes)))
    }

    /// Whether `others` together apply wherever this scope does.
    pub(in crate::settings) fn is_within<'s>(&self, others: impl IntoIterator<Item = &'s SnmpScope>) -> bool {
        let addresses = SnmpScope::addresses(others, &self.zone);
        self.prefixes().into_iter().all(|prefix| addresses.covers(prefix))
    }
}

/// Names every network, because the list of changes compares these texts.
impl fmt::Display for SnmpScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let networks = Vec::from_iter(self.segments.iter().map(IpNet::to_string));
        f.write_str(&if networks.is_empty() { "all networks".to_owned() } else { networks.join(", ") })?;

        if self.zone != ANY_ZONE {
            write!(f, " in zone {}", self.zone)?;
        }
        Ok(())
    }
}

/// Takes the two keys out of an entry. `None` if one has a problem.
pub(super) fn read(table: &mut TomlTable<'_>) -> Option<SnmpScope> {
    let segments = table.take_since(VERSION_18, "segments").map_or(Some(Vec::new()), read_segments);
    let zone = table
        .take_since(VERSION_18, "zone")
        .map_or(Some(ANY_ZONE.to_owned()), |field| field.parsed("\"hq\"", parse_zone));

    Some(SnmpScope { segments: segments?, zone: zone? })
}

fn read_segments(field: TomlField<'_>) -> Option<Vec<IpNet>> {
    // An empty list could mean all networks or none.
    if field.is_empty_list() {
        field.reject("is empty: name a network, or leave the key out to use the credential in all networks");
        return None;
    }

    let items = field.list("a list of networks such as [\"10.1.0.0/16\"]");
    let parsed = Vec::from_iter(items.iter().map(segments::addresses));
    Some(parsed.into_iter().collect::<Option<Vec<_>>>()?.concat())
}
