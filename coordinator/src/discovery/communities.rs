//! The communities that apply in each network, and the ranges that have not had all of them.
//!
//! With several, a silent range of a large network gets only `public` and one *secret*, which is any other community. The SNMP
//! engine chooses it.

use std::collections::BTreeSet;

use ipnet::IpNet;
use quire_proto::store::search_log::Request;
use quire_proto::store::{DeviceRow, Meta, UnitRow};

use super::order::is_large_network;
use crate::network::block::Block;
use crate::network::ip_set::IpSet;
use crate::settings::{Settings, SnmpScope, TriedCredential, tried_credentials};
use crate::store::tables::{Table, TableError, TableRead, TableReadExt as _};
use crate::store::{rows, search_log};

/// A community in all its versions, or an SNMPv3 user.
struct ZoneCredential {
    /// One for each version.
    numbers: Vec<u32>,
    is_community: bool,
    is_secret: bool,
    addresses: IpSet,
    /// Those of them that its own `segments` name in a network up to a /16. They get it even if they are silent.
    named: IpSet,
}

/// The credentials for the networks of one zone.
pub struct ZoneCredentials(Vec<ZoneCredential>);

/// The credentials that apply to some address of a network.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CredentialCounts {
    pub communities: usize,
    /// The same, but a community in both SNMP versions counts twice.
    pub community_versions: usize,
    pub has_users: bool,
}

impl ZoneCredentials {
    pub fn new(meta: &Meta, settings: &Settings, zone: &str) -> ZoneCredentials {
        let mut groups: Vec<Vec<TriedCredential>> = Vec::new();
        for tried in tried_credentials(meta, settings) {
            let community = tried.credential.community();
            let is_same = |group: &&mut Vec<TriedCredential>| {
                community.is_some() && group[0].credential.community() == community
            };
            match groups.iter_mut().find(is_same) {
                Some(group) => group.push(tried),
                None => groups.push(vec![tried]),
            }
        }

        let credential = |versions: &Vec<TriedCredential>| {
            let community = versions[0].credential.community();
            let scopes = || versions.iter().flat_map(|tried| &tried.scopes);
            let segments = scopes().flat_map(|scope| scope.segments.iter().copied());
            ZoneCredential {
                numbers: versions.iter().map(|tried| tried.number).collect(),
                is_community: community.is_some(),
                is_secret: community.is_some_and(|community| community.expose() != "public"),
                addresses: SnmpScope::addresses_in_network(scopes(), zone),
                named: IpSet::of(&Vec::from_iter(segments.filter(|segment| !is_large_network(*segment)))),
            }
        };
        ZoneCredentials(groups.iter().map(credential).collect())
    }

    fn communities_in(&self, network: IpNet) -> impl Iterator<Item = &ZoneCredential> {
        self.0
            .iter()
            .filter(move |credential| credential.is_community && credential.addresses.touches(network))
    }

    pub fn count_in(&self, network: IpNet) -> CredentialCounts {
        let is_user =
            |credential: &ZoneCredential| !credential.is_community && credential.addresses.touches(network);
        CredentialCounts {
            communities: self.communities_in(network).count(),
            community_versions: self.communities_in(network).map(|community| community.numbers.len()).sum(),
            has_users: self.0.iter().any(is_user),
        }
    }

    /// Whether a range has several communities, and has not had all. `used` has the numbers of the printers' credentials.
    fn lacks_one(&self, range: IpNet, search: RangeSearch, used: &BTreeSet<u32>) -> bool {
        let communities = Vec::from_iter(self.communities_in(range));
        if communities.len() < 2 || search == RangeSearch::Complete {
            return false;
        }
        if search == RangeSearch::Unfinished {
            return true;
        }

        let is_used =
            |community: &&ZoneCredential| community.numbers.iter().any(|number| used.contains(number));
        let has_printers = communities.iter().any(is_used);
        let secrets = Vec::from_iter(communities.into_iter().filter(|community| community.is_secret));
        let unnamed = Vec::from_iter(secrets.iter().filter(|secret| !secret.named.touches(range)));
        match unnamed[..] {
            [] => false,
            // Beside `public`, the only secret is sent unless all printers do without it.
            [only] => secrets.len() > 1 || has_printers && !is_used(only),
            _ => true,
        }
    }
}

/// How far the latest search of a range went.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RangeSearch {
    Unfinished,
    /// It is a silent range of a large network.
    Limited,
    Complete,
}

/// Counts the ranges to which several communities apply, and whose latest search has not sent all of them.
pub fn ranges_lacking_communities(
    tables: &impl TableRead,
    settings: &Settings,
    units: &[UnitRow],
) -> Result<u64, TableError> {
    if !has_several_communities(settings) {
        return Ok(0);
    }

    let meta = rows::meta(tables)?;
    let mut used = BTreeSet::new();
    tables.each(Table::Devices, &[], |_, device: DeviceRow| {
        used.extend((device.expired_at_ms == 0).then_some(device.credential));
        true
    })?;

    let mut count = 0;
    for zone in BTreeSet::from_iter(units.iter().map(|row| &row.zone)) {
        let credentials = ZoneCredentials::new(&meta, settings, zone);
        let ranges = units.iter().filter(|row| row.zone == *zone).flat_map(searches_of);
        count +=
            ranges.filter(|(range, search)| credentials.lacks_one(*range, *search, &used)).count() as u64;
    }
    Ok(count)
}

pub fn has_several_communities(settings: &Settings) -> bool {
    let mut communities = settings.snmp.iter().filter_map(|entry| entry.credential.community());
    communities.next().is_some_and(|first| communities.any(|other| other != first))
}

/// The ranges that a row stands for.
fn searches_of(row: &UnitRow) -> Vec<(IpNet, RangeSearch)> {
    let search = |is_finished, is_limited| match (is_finished, is_limited) {
        (false, _) => RangeSearch::Unfinished,
        (true, true) => RangeSearch::Limited,
        (true, false) => RangeSearch::Complete,
    };

    if let Some(block) = Block::of(row) {
        let of_range = |octet| {
            let state = block.states.get(octet);
            let is_limited = !state.search.life.is_live() && !state.was_named;
            (block.range(octet).into(), search(state.search.is_finished, is_limited))
        };
        return block.rowless().iter().map(of_range).collect();
    }

    let is_large = row.segment.parse().is_ok_and(is_large_network);
    let is_limited =
        is_large && !search_log::is_live(row) && search_log::of(row).request() == Request::General;
    let is_finished = row.swept_at_ms > 0 && row.swept_at_ms >= row.asked_at_ms;
    row.prefix.parse::<IpNet>().into_iter().map(|range| (range, search(is_finished, is_limited))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::tables::MemoryTables;

    /// Whether 10.1.2.0/24 lacks one of these communities. `used` is the number of a printer's community.
    fn lacks_one(entries: &[&str], used: Option<u32>, row: &UnitRow) -> bool {
        let entry = |entry: &&str| format!("[[snmp]]\nversion = '2c'\ncommunity = {entry}\n");
        let settings = Settings::parse(&String::from_iter(entries.iter().map(entry))).unwrap();

        let mut tables = MemoryTables::default();
        if let Some(credential) = used {
            let device = DeviceRow { credential, ..DeviceRow::default() };
            tables.change(|tables| tables.put(Table::Devices, b"d1", &device));
        }
        ranges_lacking_communities(&tables, &settings, std::slice::from_ref(row)).unwrap() == 1
    }

    fn swept_range(segment: &str) -> UnitRow {
        UnitRow {
            zone: "any".to_owned(),
            prefix: "10.1.2.0/24".to_owned(),
            segment: segment.to_owned(),
            swept_at_ms: 5,
            ..UnitRow::default()
        }
    }

    #[test]
    fn silent_range_of_a_large_network_lacks_all_secrets_but_one() {
        let silent = swept_range("10.0.0.0/8");

        assert!(!lacks_one(&["'a'"], None, &silent));
        assert!(lacks_one(&["'a'", "'b'"], None, &silent));
        assert!(!lacks_one(&["'public'", "'a'"], None, &silent));
        assert!(!lacks_one(&["'public'", "'a'"], Some(2), &silent));
        assert!(lacks_one(&["'public'", "'routers'"], Some(1), &silent));

        assert!(!lacks_one(&["'a'", "'b'\nsegments = ['10.9.0.0/16']"], None, &silent), "out of scope");
        assert!(!lacks_one(&["'public'", "'b'\nsegments = ['10.1.0.0/16']"], Some(1), &silent), "named");
    }

    #[test]
    fn live_range_and_small_network_lack_communities_only_until_their_sweep_ends() {
        let secrets = ["'a'", "'b'"];
        let live = UnitRow { devices: 1, ..swept_range("10.0.0.0/8") };

        assert!(!lacks_one(&secrets, Some(1), &live));
        assert!(!lacks_one(&secrets, Some(1), &swept_range("10.1.0.0/16")));
        assert!(lacks_one(&secrets, Some(1), &UnitRow { swept_at_ms: 0, ..live }));
    }
}
