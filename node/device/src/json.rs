//! The JSON object of a device. Unknown values are left out.

use std::net::IpAddr;

use quire_proto::reading::{Reading, split_extra_counters};
use serde_json::{Map, Value, json};

/// What a listing knows about a device in addition to its reading. Times are RFC 3339.
#[derive(Clone, Debug, Default)]
pub struct DeviceListingInfo<'a> {
    /// The opaque id; one-shot discovery has none.
    pub id: Option<&'a str>,
    /// The address that answered last.
    pub address: Option<IpAddr>,
    /// The hrDeviceIndex of an additional printer behind an agent that serves several; otherwise 0.
    pub index: u32,
    /// Every address it has now.
    pub addresses: &'a [IpAddr],
    /// The zone of the node.
    pub zone: Option<&'a str>,
    /// The node that read it.
    pub node: Option<&'a str>,
    /// Routers between node and device.
    pub hops: Option<u8>,
    pub first_seen: Option<&'a str>,
    pub last_seen: Option<&'a str>,
    /// When the counters were read.
    pub metered_at: Option<&'a str>,
    /// Why its web pages cannot be read, and what to change.
    pub web_problem: Option<&'a str>,
}

/// The device object of docs/api.md.
pub fn device_json(listing: &DeviceListingInfo<'_>, reading: &Reading) -> Value {
    let mut object = Map::new();
    let mut put = |key: &str, value: Option<Value>| {
        if let Some(value) = value {
            object.insert(key.to_owned(), value);
        }
    };
    let facts = &reading.facts;
    let text = |value: &Option<String>| value.as_deref().map(|text| json!(text));

    put("id", listing.id.map(|id| json!(id)));
    put("address", listing.address.map(|address| json!(address)));
    put("device_index", (listing.index > 0).then(|| json!(listing.index)));
    put("addresses", (!listing.addresses.is_empty()).then(|| json!(listing.addresses)));
    put("zone", listing.zone.map(|zone| json!(zone)));
    put("node", listing.node.map(|node| json!(node)));
    put("hops", listing.hops.map(|hops| json!(hops)));

    put("via", (!reading.via.is_empty()).then(|| json!(reading.via)));
    put("vendor", text(&facts.vendor));
    put("model", text(&facts.model));
    put("serial", text(&facts.serial));
    put("mac", facts.mac.map(|mac| json!(mac)));
    put("name", text(&facts.name));
    put("location", text(&facts.location));
    put("firmware", text(&facts.firmware));
    put("asset", text(&facts.asset));

    put("status", reading.status.map(|status| json!(status)));
    put("conditions", (!reading.conditions.is_empty()).then(|| json!(reading.conditions)));
    put("display", text(&reading.display));
    put("counters", (!reading.counters.is_empty()).then(|| json!(reading.counters)));
    put("supplies", (!reading.supplies.is_empty()).then(|| json!(reading.supplies)));
    put("sources", (!reading.sources.is_empty()).then(|| json!(reading.sources)));

    let (others, extras) = split_extra_counters(reading.others.clone());
    put("others", (!others.is_empty()).then(|| json!(others)));
    put("extra_counters", (!extras.is_empty()).then(|| json!(extras)));

    put("first_seen", listing.first_seen.map(|at| json!(at)));
    put("last_seen", listing.last_seen.map(|at| json!(at)));
    put("metered_at", listing.metered_at.map(|at| json!(at)));
    put("web_problem", listing.web_problem.map(|problem| json!(problem)));

    Value::Object(object)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quire_proto::reading::{Counters, Facts, Via};

    #[test]
    fn device_json_omits_keys_whose_value_is_unknown() {
        let reading = Reading {
            facts: Facts { serial: Some("S1".into()), ..Facts::default() }.into(),
            counters: Counters { total: Some(7), ..Counters::default() },
            via: vec![Via::SnmpV2c],
            ..Reading::default()
        };
        let listing = DeviceListingInfo {
            address: Some("127.2.0.7".parse().unwrap()),
            hops: Some(0),
            ..DeviceListingInfo::default()
        };

        let expected = json!({"address": "127.2.0.7", "hops": 0, "via": ["snmpv2c"], "serial": "S1", "counters": {"total": 7}});
        assert_eq!(device_json(&listing, &reading), expected);
    }

    #[test]
    fn device_json_keys_are_in_the_documented_order() {
        let listing = DeviceListingInfo {
            id: Some("d1"),
            zone: Some("hq"),
            last_seen: Some("2026-01-01T00:00:00Z"),
            ..DeviceListingInfo::default()
        };

        let text = serde_json::to_string(&device_json(&listing, &Reading::default())).unwrap();
        assert_eq!(text, r#"{"id":"d1","zone":"hq","last_seen":"2026-01-01T00:00:00Z"}"#);
    }
}
