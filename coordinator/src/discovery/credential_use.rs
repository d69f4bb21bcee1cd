//! Where the SNMP credentials are in use, for the settings forms. Their secrets are hidden, so a date, a count and the networks
//! tell them apart.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use quire_proto::address;
use quire_proto::id::{ANY_ZONE, Millis};
use quire_proto::store::{DeviceRow, Meta, UnitRow};
use quire_proto::upstream::SnmpEntryUse;

use crate::network::ip_set::IpSet;
use crate::settings::{Settings, SnmpCredential, SnmpEntry, credential_numbers, tried_credentials};
use crate::store::rows;
use crate::store::tables::{Table, TableError, TableRead, TableReadExt as _};

/// In a larger network, a printer stands for its /16. A community is usually that of a region, not of a whole /8.
const MIN_PREFIX_LEN: u8 = 16;
/// A credential with printers in more networks lists none.
const MAX_NETWORKS: usize = 256;

/// Who reads the list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UseAudience {
    /// Printers count only if they have answered their latest read.
    Site,
    /// It learns neither of hidden printers, nor which community is `public`. Printers that are off count too, so that the
    /// report does not change with them.
    WebAdmin,
}

/// The entries with one secret and one scope, and their printers.
struct UseTally<'a> {
    entry: &'a SnmpEntry,
    /// The numbers of the credential in all its versions.
    numbers: Vec<u32>,
    networks: BTreeSet<IpNet>,
    line: SnmpEntryUse,
}

/// One line for each community, in all its versions, and one for each SNMPv3 user. Entries with different scopes have lines of
/// their own. Reads all devices.
pub fn list(
    tables: &impl TableRead,
    settings: &Settings,
    units: &[UnitRow],
    audience: UseAudience,
) -> Result<Vec<SnmpEntryUse>, TableError> {
    let meta = rows::meta(tables)?;
    let segments: BTreeMap<&str, IpNet> =
        units.iter().filter_map(|row| Some((row.unit.as_str(), row.segment.parse().ok()?))).collect();
    let mut tallies = empty_tallies(&meta, settings, audience);

    tables.each(Table::Devices, &[], |_, device: DeviceRow| {
        let is_hidden = audience == UseAudience::WebAdmin && rows::is_hidden_address(&meta, &device.address);
        let is_read = device.expired_at_ms == 0 && !device.unasked;
        let Some(peer) = address::socket(&device.address).filter(|_| is_read && !is_hidden) else {
            return true;
        };

        let segment = segments.get(device.unit.as_str()).copied();
        for tally in tallies.iter_mut().filter(|tally| tally.numbers.contains(&device.credential)) {
            let Some(network) = tally.network_of(&device.zone, peer.ip(), segment) else { continue };
            // A printer that is off must stay in scope, so its network is always listed.
            tally.networks.insert(network);
            tally.line.printers += u64::from(device.misses == 0 || audience == UseAudience::WebAdmin);
        }
        true
    })?;

    Ok(tallies.into_iter().map(UseTally::finish).collect())
}

fn empty_tallies<'a>(meta: &Meta, settings: &'a Settings, audience: UseAudience) -> Vec<UseTally<'a>> {
    let tried = tried_credentials(meta, settings);

    let mut tallies: Vec<UseTally<'a>> = Vec::new();
    for ((position, entry), number) in (1..).zip(&settings.snmp).zip(credential_numbers(meta, settings)) {
        let is_same = |tally: &&mut UseTally<'_>| {
            tally.entry.scope == entry.scope && tally.entry.credential.has_same_secret(&entry.credential)
        };
        if let Some(tally) = tallies.iter_mut().find(is_same) {
            tally.line.positions.push(position);
            continue;
        }

        let versions = tried.iter().filter(|tried| tried.credential.has_same_secret(&entry.credential));
        let date = meta.credential_dates.iter().find(|date| date.number == number);
        let line = SnmpEntryUse {
            kind: kind(&entry.credential, audience).to_owned(),
            positions: vec![position],
            added_at: date.map(|date| Millis(date.added_at_ms).rfc3339()).unwrap_or_default(),
            ..SnmpEntryUse::default()
        };
        let numbers = versions.map(|tried| tried.number).collect();
        tallies.push(UseTally { entry, numbers, networks: BTreeSet::new(), line });
    }
    tallies
}

fn kind(credential: &SnmpCredential, audience: UseAudience) -> &'static str {
    match credential.community() {
        // The default community is no secret.
        Some(community) if community.expose() == "public" && audience == UseAudience::Site => {
            "Community “public”"
        }
        Some(_) => "Community",
        None => "SNMPv3 user",
    }
}

impl UseTally<'_> {
    /// The network that stands for a printer in the searched `segment`. It is never wider than the scope, and `None` outside that.
    fn network_of(&self, zone: &str, ip: IpAddr, segment: Option<IpNet>) -> Option<IpNet> {
        let scope = &self.entry.scope;
        if scope.zone != ANY_ZONE && zone != ANY_ZONE && scope.zone != zone {
            return None;
        }

        let around = scope.prefixes().into_iter().filter(|prefix| prefix.contains(&ip));
        let scope_len = around.map(|prefix| prefix.prefix_len()).min()?;
        let segment_len = segment.filter(|segment| segment.contains(&ip)).map_or(0, |it| it.prefix_len());
        Some(IpNet::new(ip, scope_len.max(segment_len).max(MIN_PREFIX_LEN)).ok()?.trunc())
    }

    fn finish(self) -> SnmpEntryUse {
        let networks = IpNet::aggregate(&Vec::from_iter(self.networks));
        if networks.is_empty() || networks.len() > MAX_NETWORKS {
            return self.line;
        }

        let used = IpSet::of(&networks);
        SnmpEntryUse {
            networks: networks.iter().map(IpNet::to_string).collect(),
            can_narrow: !self.entry.scope.prefixes().into_iter().all(|prefix| used.covers(prefix)),
            ..self.line
        }
    }
}

#[cfg(test)]
mod tests {
    use quire_proto::store::CredentialDate;

    use super::*;
    use crate::store::tables::MemoryTables;
    use crate::version::VERSION_18;

    fn entry(version: &str, community: &str) -> String {
        format!("[[snmp]]\nversion = '{version}'\ncommunity = '{community}'\n")
    }

    /// Each printer is its address, the number of its credential, and its missed reads.
    fn uses(
        text: &str,
        meta: Meta,
        printers: &[(&str, u32, u32)],
        audience: UseAudience,
    ) -> Vec<SnmpEntryUse> {
        let units = ["10.0.0.0/8", "192.168.4.0/22"].map(|segment| UnitRow {
            unit: segment[..2].to_owned(),
            segment: segment.to_owned(),
            ..UnitRow::default()
        });

        let mut tables = MemoryTables::default();
        tables.change(|tables| {
            rows::put_meta(tables, &Meta { cluster_version: VERSION_18, ..meta });
            for &(ip, credential, misses) in printers {
                let row = DeviceRow {
                    address: format!("{ip}:161"),
                    unit: ip[..2].to_owned(),
                    zone: "hq".to_owned(),
                    credential,
                    misses,
                    ..DeviceRow::default()
                };
                tables.put(Table::Devices, ip.as_bytes(), &row);
            }
        });
        list(&tables, &Settings::parse(text).unwrap(), &units, audience).unwrap()
    }

    #[test]
    fn versions_of_one_community_are_one_line_with_its_date_and_its_printers() {
        let text = [entry("2c", "old"), entry("1", "old"), entry("2c", "new")].concat();
        let credential_dates = vec![CredentialDate { number: 7, added_at_ms: 1_000 }];
        let meta = Meta { credentials: vec![1, 2, 7], credential_dates, ..Meta::default() };
        let printers = [("10.1.0.1", 1, 0), ("10.1.0.2", 2, 0), ("10.1.0.3", 7, 0), ("10.1.0.4", 7, 1)];

        let lines = uses(&text, meta, &printers, UseAudience::Site);

        let shown =
            Vec::from_iter(lines.iter().map(|line| (&line.positions[..], line.printers, &*line.added_at)));
        assert_eq!(shown, [(&[1, 2][..], 2, ""), (&[3][..], 1, "1970-01-01T00:00:01.000Z")]);
    }

    #[test]
    fn networks_of_a_credential_include_silent_printers_and_never_widen_its_scope() {
        let text = [entry("2c", "a"), entry("2c", "b") + "segments = ['10.7.0.64/26']\n"].concat();
        let printers = [("10.1.2.3", 1, 0), ("192.168.5.9", 1, 3), ("10.7.0.70", 2, 0), ("10.8.0.1", 2, 0)];

        let lines = uses(&text, Meta::default(), &printers, UseAudience::Site);

        assert_eq!(lines[0].networks, ["10.1.0.0/16", "192.168.4.0/22"]);
        assert_eq!(lines[1].networks, ["10.7.0.64/26"]);
        assert_eq!([lines[0].can_narrow, lines[1].can_narrow], [true, false]);
    }

    #[test]
    fn web_admin_learns_neither_of_hidden_printers_nor_of_the_community_public() {
        let meta = Meta { hide: vec!["10.2.0.0/16".to_owned()], ..Meta::default() };
        let printers = [("10.1.0.1", 1, 0), ("10.2.0.1", 1, 0)];

        let lines = uses(&entry("2c", "public"), meta, &printers, UseAudience::WebAdmin);

        assert_eq!((&*lines[0].kind, lines[0].printers), ("Community", 1));
        assert_eq!(lines[0].networks, ["10.1.0.0/16"]);
    }
}
