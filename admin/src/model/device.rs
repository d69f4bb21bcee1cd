//! A device and a reading, as listings show and search them. Doc comments become OpenAPI descriptions.
//!
//! An unknown value is left out, never guessed or set to zero.

use std::collections::BTreeMap;
use std::net::IpAddr;

use quire_proto::id::{ANY_ZONE, Millis};
use quire_proto::reading::{
    self, AlternativeValue, Condition, Counters, ExtraCounter, Reading, Status, Supply, Via,
};
use quire_proto::{address, convert};
use quire_web::api::MeterSchema;
use quire_web::search::DeviceSearchText;
use serde::Serialize;
use serde_json::{Map, Value};

use crate::model::SiteKey;
use crate::model::period::DAY_MS;

/// A device with its latest reading.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Serialize, utoipa::ToSchema)]
pub struct DeviceLine {
    pub id: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub address: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<String>,
    pub zone: String,
    pub node: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub via: Vec<Via>,
    pub vendor: Option<String>,
    pub model: Option<String>,
    pub serial: Option<String>,
    pub mac: Option<String>,
    pub name: Option<String>,
    pub location: Option<String>,
    pub firmware: Option<String>,
    pub asset: Option<String>,
    pub status: Option<Status>,
    pub conditions: Vec<Condition>,
    pub display: Option<String>,
    pub counters: Counters,
    pub supplies: Vec<Supply>,
    /// The entries of `meters` whose counter has restarted.
    #[serde(skip_serializing_if = "Map::is_empty")]
    #[schema(value_type = BTreeMap<String, MeterSchema>)]
    pub counter_epochs: Map<String, Value>,
    /// The history of each counter through restarts.
    #[schema(value_type = BTreeMap<String, MeterSchema>)]
    pub meters: Map<String, Value>,
    /// The origin of each value: OIDs (joined by `+` for a sum), a URL, an IPP attribute, or `operator`.
    pub sources: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub others: Vec<AlternativeValue>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub extra_counters: Vec<ExtraCounter>,
    #[schema(format = DateTime)]
    pub first_seen: String,
    #[schema(format = DateTime)]
    pub last_seen: String,
    #[schema(format = DateTime)]
    pub metered_at: String,
    /// When it expired, after going unread for too long. Lists include expired devices only with `all`.
    #[schema(format = DateTime)]
    pub expired_at: Option<String>,
    /// The id of the new printer that has taken its address.
    pub replaced_by: Option<String>,
    /// When that printer was first seen there.
    #[schema(format = DateTime)]
    pub replaced_at: Option<String>,
    /// The site that its machine has moved to, or else the known printer that has taken its address, in words.
    pub whereabouts: Option<String>,
    /// Its machine is now at another site.
    #[serde(skip)]
    pub has_moved: bool,
    pub site: String,
    pub customer: String,
    pub managed: bool,
    pub equipment_id: Option<String>,
    /// Offline, or not read for three days, at a site that is not revoked. A replaced or moved printer is not silent.
    pub silent: bool,
    /// First seen in the last seven days.
    pub new: bool,
    /// Whether its site, and not the device itself, gives the status as unknown.
    #[serde(skip)]
    pub(crate) is_unpolled: bool,
    /// The key of its site. Together with the id, it is the cursor for the next page.
    #[serde(skip)]
    pub key: SiteKey,
}

/// One reading.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Serialize, utoipa::ToSchema)]
pub struct ReadingLine {
    pub id: String,
    pub device: String,
    /// The address range, as `ZONE:PREFIX`.
    pub unit: String,
    /// When the device was read; never later than the reading's arrival.
    #[schema(format = DateTime)]
    pub at: String,
    pub node: String,
    pub epoch: u64,
    /// Its sequence number in the site's upload queue: unique and increasing.
    pub seq: u64,
    pub counters: Counters,
    pub supplies: Vec<Supply>,
    pub status: Option<Status>,
    /// True if it came from a node that no longer owned the address range.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub late: bool,
    pub site: String,
    /// The row's key, which is the cursor for the next page.
    #[serde(skip)]
    pub key: i64,
}

/// Decodes a stored reading. It was validated before it was stored, so only disk corruption makes it undecodable; the
/// result is then empty.
pub(crate) fn decode_reading(bytes: &[u8]) -> Reading {
    convert::decode(bytes).unwrap_or_default()
}

/// A device's address without the port, and the key by which addresses are sorted.
pub(crate) fn host_and_sort_key(address: &str) -> (String, Option<String>) {
    let host = address::socket(address).map_or_else(|| address.to_owned(), |at| at.ip().to_string());
    let key = host.parse().ok().map(address_sort_key);
    (host, key)
}

/// A text that sorts in the numeric order of addresses, with IPv4 first.
pub(crate) fn address_sort_key(ip: IpAddr) -> String {
    match ip.to_canonical() {
        IpAddr::V4(ip) => format!("4{:08x}", ip.to_bits()),
        IpAddr::V6(ip) => format!("6{:032x}", ip.to_bits()),
    }
}

/// The `search` column of a device: what its pages show of a reading.
pub(crate) fn device_search_text(id: &str, zone: &str, reading: &reading::Reading) -> String {
    let facts = &reading.facts;
    let mac = facts.mac.map(|mac| mac.to_string());
    let values = [
        &facts.vendor,
        &facts.model,
        &facts.serial,
        &mac,
        &facts.name,
        &facts.location,
        &facts.asset,
        &facts.firmware,
    ];
    let zone = Some(zone).filter(|zone| *zone != ANY_ZONE);

    let mut text = DeviceSearchText::default();
    for value in values.into_iter().map(Option::as_deref).chain([Some(id), zone]).flatten() {
        text.add(value);
    }
    for condition in &reading.conditions {
        text.add(condition.word());
    }
    for supply in &reading.supplies {
        text.add_supply(&supply.name, supply.kind.word(), supply.state.word());
    }

    text.finish()
}

/// A device that was not read for this long is silent, as is one that its site reports as offline.
pub(crate) const SILENT_AFTER_MS: u64 = 3 * DAY_MS;
/// A device is new for this long after it was first seen.
const NEW_FOR_MS: u64 = 7 * DAY_MS;

/// Devices whose `heard_ms` is lower than this are silent.
pub(crate) fn silent_before(now: Millis) -> i64 {
    i64::try_from(now.0.saturating_sub(SILENT_AFTER_MS).max(1)).unwrap_or(i64::MAX)
}

/// Devices whose `first_seen_ms` is higher than this are new.
pub(crate) fn new_after(now: Millis) -> i64 {
    i64::try_from(now.0.saturating_sub(NEW_FOR_MS)).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn device_sort_key_orders_ip_addresses_numerically_with_ipv4_first() {
        let parsed =
            ["10.1.10.2:161", "10.1.10.100:161", "10.1.9.3", "[fd00::1]:161", ""].map(host_and_sort_key);
        let hosts = parsed.each_ref().map(|(host, _)| host.as_str());
        let keys = parsed.each_ref().map(|(_, key)| key.as_deref());

        assert_eq!(hosts, ["10.1.10.2", "10.1.10.100", "10.1.9.3", "fd00::1", ""]);
        assert!(keys[2] < keys[0] && keys[0] < keys[1] && keys[1] < keys[3]);
        assert_eq!(keys[4], None);
    }
}
