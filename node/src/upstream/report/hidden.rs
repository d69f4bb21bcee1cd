//! Checks that keep hidden devices and their addresses out of reports and out of the reach of jobs.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use quire_coordinator::privacy::text::MaskedValues;
use quire_coordinator::privacy::{MASK_PLACEHOLDER, PrivacyMask};
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableError, TableRead, TableReadExt as _};
use quire_proto::message::{self, CodedMessage};
use quire_proto::store::{DecisionRow, DeviceRow, FaceRow, KeyRow, Meta};

/// The prefixes of `[discovery] hide`.
pub(in crate::upstream) struct HiddenAddresses(pub(super) Vec<IpNet>);

impl HiddenAddresses {
    pub(in crate::upstream) fn of(meta: &Meta) -> Self {
        HiddenAddresses(meta.hide.iter().filter_map(|prefix| prefix.parse().ok()).collect())
    }

    /// Whether `text` is a prefix, an address or a unit id that is hidden as a whole.
    pub(in crate::upstream) fn covers_network(&self, text: &str) -> bool {
        let parse = |text: &str| text.parse().ok().or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from));
        let network = parse(text).or_else(|| parse(text.split_once(':')?.1));
        network.is_some_and(|network| self.0.iter().any(|hidden| hidden.contains(&network)))
    }

    /// Whether a value of the settings or the subject of a finding names something hidden.
    pub(super) fn is_named_in(&self, text: &str) -> bool {
        if text.parse::<IpNet>().is_ok() { self.covers_network(text) } else { self.redact(text) != text }
    }

    /// [`Self::redact`] for a text and the arguments of its code.
    pub(in crate::upstream) fn redact_message(
        &self,
        mut text: String,
        mut coded: Option<CodedMessage>,
    ) -> (String, Option<CodedMessage>) {
        message::redact(&mut text, coded.as_mut(), &|text| self.redact(text));
        (text, coded)
    }

    /// The text with a placeholder for each hidden address.
    pub(in crate::upstream) fn redact(&self, text: &str) -> String {
        if self.0.is_empty() {
            return text.to_owned();
        }

        let addresses = MaskedValues::new(PrivacyMask { address: true, ..PrivacyMask::default() });
        addresses.replace(text, &mut |found| {
            if self.covers_network(found) { MASK_PLACEHOLDER } else { found }.to_owned()
        })
    }
}

/// Whether the device must be kept from the Web Admin.
pub(in crate::upstream) fn is_hidden_device(meta: &Meta, device: &DeviceRow) -> bool {
    rows::is_hidden_address(meta, rows::last_address(device))
}

/// Whether none of these devices is hidden.
pub(in crate::upstream) fn are_visible(
    tables: &impl TableRead,
    meta: &Meta,
    devices: &[String],
) -> Result<bool, TableError> {
    if meta.hide.is_empty() {
        return Ok(true);
    }

    for id in devices {
        let row: Option<DeviceRow> = tables.row(Table::Devices, id.as_bytes())?;
        if row.is_some_and(|row| is_hidden_device(meta, &row)) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The ids of the devices that an undo of the decision would touch. `None` if one of them is hidden, or would
/// be after the undo.
pub(in crate::upstream) fn visible_devices_of_decision(
    tables: &impl TableRead,
    meta: &Meta,
    decision: &DecisionRow,
) -> Result<Option<Vec<String>>, TableError> {
    let mut faces = vec![decision.one.clone(), decision.other.clone()];
    let settled = decision.settled.split_once('/').map(|(_, key)| key);
    for key in decision.apart.iter().map(String::as_str).chain(settled) {
        faces.extend(tables.row::<KeyRow>(Table::Keys, key.as_bytes())?.unwrap_or_default().faces);
        // A split may name a face itself.
        faces.push(key.to_owned());
    }

    let mut devices = BTreeSet::new();
    for key in faces {
        let Some(face) = tables.row::<FaceRow>(Table::Faces, key.as_bytes())? else { continue };
        if rows::is_hidden_address(meta, &face.address) {
            return Ok(None);
        }
        devices.insert(face.device);
    }

    let devices = Vec::from_iter(devices);
    Ok(are_visible(tables, meta, &devices)?.then_some(devices))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_inside_a_hidden_prefix_are_matched_and_redacted() {
        let hidden = HiddenAddresses::of(&Meta { hide: vec!["10.1.0.0/24".into()], ..Meta::default() });

        for text in ["10.1.0.0/25", "10.1.0.7", "hq:10.1.0.0/24", "device.address == \"10.1.0.7\""] {
            assert!(hidden.is_named_in(text), "{text}");
        }
        for text in ["10.1.0.0/16", "10.1.1.7", "public"] {
            assert!(!hidden.is_named_in(text), "{text}");
        }

        assert_eq!(hidden.redact("at 10.1.0.7:161 and 10.1.1.7"), "at …:161 and 10.1.1.7");
        let [clear, redacted] = ["10.1.0.7:161", "…:161"].map(|at| message::device_silent("d1", at));
        assert_eq!(hidden.redact_message(clear.text, clear.coded), (redacted.text, redacted.coded));
    }
}
