//! The count of the printers whose reads a change of the settings ends.

use std::collections::BTreeMap;
use std::net::IpAddr;

use quire_coordinator::discovery::segments;
use quire_coordinator::settings::read_scope::{self, ReadScope};
use quire_coordinator::settings::{
    Settings, SettingsOrigin, SnmpCredential, SnmpScope, V3User, tried_credentials,
};
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableError, TableReadExt as _};
use quire_proto::address;
use quire_proto::store::{DeviceRow, Meta};
use quire_proto::text::counted;

use crate::DbView;

/// The warnings for the author of a change. Hidden printers do not count for the Web Admin.
pub(super) fn warnings(
    tables: &DbView,
    old: &Settings,
    new: &Settings,
    origin: SettingsOrigin,
) -> Result<Vec<String>, TableError> {
    let meta = rows::meta(tables)?;
    let [before, after] = scopes(tables, [old, new])?;
    let changed = changed_scopes(&meta, old, new);
    // A credential that is added probably replaces the one that the silent printers had.
    let is_new = |credential| old.snmp.iter().all(|old| !is_same(credential, &old.credential));
    let adds_credential = new.snmp.iter().any(|entry| is_new(&entry.credential));

    let mut addresses = BTreeMap::new();
    let mut loses_credential = |device: &DeviceRow, ip: IpAddr| {
        let Some(scopes) = changed.get(&device.credential) else { return false };
        let [before, after] =
            addresses.entry((device.credential, device.zone.clone())).or_insert_with(|| {
                scopes.each_ref().map(|scopes| SnmpScope::addresses_in_network(scopes, &device.zone))
            });
        before.contains(ip) && !after.contains(ip) && (device.misses == 0 || !adds_credential)
    };

    let mut unread = 0;
    let mut without_credential = 0;
    let count = |_: &[u8], device: DeviceRow| {
        let is_hidden = origin == SettingsOrigin::WebAdmin && rows::is_hidden_address(&meta, &device.address);
        let counts = device.expired_at_ms == 0 && !device.unasked && !is_hidden;
        match address::socket(&device.address).filter(|_| counts) {
            Some(peer) if before.loses(&after, &device.zone, peer.ip()) => unread += 1,
            Some(peer) if loses_credential(&device, peer.ip()) => without_credential += 1,
            _ => {}
        }
        true
    };
    if before != after || !changed.is_empty() {
        tables.each(Table::Devices, &[], count)?;
    }

    let mut warnings = read_scope::warnings(&old.discovery, &new.discovery, unread);
    if without_credential > 0 {
        let printers = counted(&without_credential, "printer");
        warnings.push(format!(
            "{printers} will no longer be read, unless one of the remaining credentials works there"
        ));
    }
    Ok(warnings)
}

fn scopes(tables: &DbView, settings: [&Settings; 2]) -> Result<[ReadScope; 2], TableError> {
    let found = rows::segments(tables)?;
    let zones = segments::zones(&rows::members(tables)?);
    let (reach, _) = if found.is_empty() { Default::default() } else { rows::reach_map(tables)? };

    Ok(settings.map(|settings| {
        let selection = segments::select(&found, &settings.discovery, &reach, &zones);
        ReadScope::new(&settings.discovery, &selection.search)
    }))
}

/// The old and the new scopes of the credentials that `new` removes or moves, by number.
fn changed_scopes(meta: &Meta, old: &Settings, new: &Settings) -> BTreeMap<u32, [Vec<SnmpScope>; 2]> {
    let remaining = tried_credentials(meta, new);

    let mut changed = BTreeMap::new();
    for old in tried_credentials(meta, old) {
        let same = remaining.iter().filter(|new| is_same(&new.credential, &old.credential));
        let scopes = Vec::from_iter(same.flat_map(|new| new.scopes.clone()));
        if scopes != old.scopes {
            changed.insert(old.number, [old.scopes, scopes]);
        }
    }
    changed
}

/// Whether two credentials are the same to a printer, which never sees who has permitted a user.
fn is_same(credential: &SnmpCredential, other: &SnmpCredential) -> bool {
    match (credential, other) {
        (SnmpCredential::V3(user), SnmpCredential::V3(other)) => {
            *user == V3User { permission: user.permission.clone(), ..other.clone() }
        }
        _ => credential == other,
    }
}
