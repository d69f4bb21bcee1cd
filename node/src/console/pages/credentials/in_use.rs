//! The SNMP credentials in use, for the settings page. Their secrets are hidden, so a date and a count tell them apart.

use std::collections::BTreeMap;

use quire_coordinator::settings::{Settings, SnmpCredential, credential_numbers, tried_credentials};
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableError, TableRead, TableReadExt as _};
use quire_proto::id::Millis;
use quire_proto::store::{DeviceRow, Meta};
use quire_web::settings_form::CredentialUse;

/// One line for each community, in all its versions, and one for each SNMPv3 user. Reads all devices.
pub(in crate::console::pages) fn list(
    tables: &impl TableRead,
    settings: &Settings,
) -> Result<Vec<CredentialUse>, TableError> {
    let mut printers: BTreeMap<u32, u64> = BTreeMap::new();
    tables.each(Table::Devices, &[], |_, device: DeviceRow| {
        let is_answering =
            device.misses == 0 && device.expired_at_ms == 0 && !device.unasked && !device.address.is_empty();
        *printers.entry(device.credential).or_default() += u64::from(is_answering);
        true
    })?;

    Ok(summarize(&rows::meta(tables)?, settings, &printers))
}

fn summarize(meta: &Meta, settings: &Settings, printers: &BTreeMap<u32, u64>) -> Vec<CredentialUse> {
    let tried = tried_credentials(meta, settings);
    let mut lines: Vec<(&SnmpCredential, CredentialUse)> = Vec::new();
    for (position, (credential, number)) in
        settings.snmp.iter().zip(credential_numbers(meta, settings)).enumerate()
    {
        let is_same = |other: &SnmpCredential| {
            other.community().is_some() && other.community() == credential.community()
        };
        let index = lines.iter().position(|(other, _)| is_same(other)).unwrap_or(lines.len());
        if index == lines.len() {
            let date = meta.credential_dates.iter().find(|date| date.number == number);
            let added_at = date.map(|date| Millis(date.added_at_ms).rfc3339()).unwrap_or_default();
            lines.push((
                credential,
                CredentialUse { kind: kind(credential), added_at, ..CredentialUse::default() },
            ));
        }

        let line = &mut lines[index].1;
        line.positions.push(position + 1);
        let versions = tried.iter().filter(|tried| tried.index == position);
        line.printers += versions.filter_map(|tried| printers.get(&tried.number)).sum::<u64>();
    }
    lines.into_iter().map(|(_, line)| line).collect()
}

fn kind(credential: &SnmpCredential) -> &'static str {
    match credential.community() {
        // The default community is no secret.
        Some(community) if community.expose() == "public" => "Community “public”",
        Some(_) => "Community",
        None => "SNMPv3 user",
    }
}

#[cfg(test)]
mod tests {
    use quire_proto::store::CredentialDate;

    use super::*;

    #[test]
    fn versions_of_one_community_are_one_line_with_its_date_and_its_printers() {
        let entry =
            |version, community| format!("[[snmp]]\nversion = '{version}'\ncommunity = '{community}'\n");
        let text = [entry("2c", "old"), entry("1", "old"), entry("2c", "new")].concat();
        let credential_dates = vec![CredentialDate { number: 7, added_at_ms: 1_000 }];
        let meta = Meta { credentials: vec![1, 2, 7], credential_dates, ..Meta::default() };

        let lines = summarize(&meta, &Settings::parse(&text).unwrap(), &[(1, 28), (2, 2), (7, 5)].into());

        let shown =
            Vec::from_iter(lines.iter().map(|line| (&line.positions[..], line.printers, &*line.added_at)));
        assert_eq!(shown, [(&[1, 2][..], 30, ""), (&[3][..], 5, "1970-01-01T00:00:01.000Z")]);
    }
}
