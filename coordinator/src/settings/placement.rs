//! The `[[placement]]` section, which pins a part of the network to a node or forbids nodes there.

use ipnet::IpNet;
use quire_proto::id::ANY_ZONE;

use super::form::TomlField;
use super::parse_zone;
use super::segments::parse_prefix;

/// One `[[placement]]`. It applies to the units that lie entirely in its segment. If several match, the first wins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placement {
    pub segment: IpNet,
    /// The zone in which it applies; [`ANY_ZONE`] for all zones.
    pub zone: String,
    /// The node that owns the units whenever it can.
    pub pin: Option<String>,
    /// Nodes that must not own them, even if no other node can.
    pub forbid: Vec<String>,
}

impl Placement {
    /// Whether it applies to this unit of a zone.
    pub fn applies_to(&self, zone: &str, unit: IpNet) -> bool {
        (self.zone == ANY_ZONE || self.zone == zone) && self.segment.contains(&unit)
    }

    /// Its segment and its pinned and forbidden nodes, for listings.
    pub(super) fn label(&self) -> String {
        let zone = if self.zone == ANY_ZONE { String::new() } else { format!(" in zone {}", self.zone) };
        let pin = self.pin.iter().map(|node| format!("pin {node}"));
        let forbid = self.forbid.iter().map(|node| format!("forbid {node}"));
        let rules: Vec<String> = pin.chain(forbid).collect();
        format!("{}{zone}: {}", self.segment, rules.join(", "))
    }
}

/// Reads all entries. Invalid ones are reported and left out.
pub(super) fn placements(entries: &TomlField<'_>) -> Vec<Placement> {
    let items = entries.list("a list of tables: write [[placement]] with two brackets");
    items.iter().filter_map(read_placement).collect()
}

fn read_placement(item: &TomlField<'_>) -> Option<Placement> {
    let mut table = item.table()?;
    let segment = table.require("segment", "write segment = \"10.1.0.0/16\"");
    let segment = segment.and_then(|field| field.parsed("\"10.1.0.0/16\"", parse_prefix));
    let zone = table.take("zone").map(|field| field.parsed("\"hq\"", parse_zone));
    let pin = table.take("pin").map(|field| field.parsed("\"n1\"", parse_node_name));
    let forbid = table.take("forbid").map(|field| {
        let names = field.list("a list such as [\"n1\"]");
        names.iter().filter_map(|name| name.parsed("\"n1\"", parse_node_name)).collect::<Vec<String>>()
    });
    table.finish(&["segment", "zone", "pin", "forbid"]);

    // The key is there, but its value is invalid.
    if matches!(pin, Some(None)) {
        return None;
    }
    let pin = pin.flatten();
    let forbid = forbid.unwrap_or_default();

    if pin.is_none() && forbid.is_empty() {
        item.reject("has no effect: write pin = \"n1\", forbid = [\"n2\"], or both");
        return None;
    }
    if pin.as_ref().is_some_and(|name| forbid.contains(name)) {
        item.reject("pins and forbids the same node: remove one of them");
        return None;
    }

    Some(Placement {
        segment: segment?,
        zone: zone.unwrap_or_else(|| Some(ANY_ZONE.to_owned()))?,
        pin,
        forbid,
    })
}

/// Checks only the form of a node's name, because the node may join later. `plan --explain` shows whether it exists.
fn parse_node_name(text: &str) -> Result<String, String> {
    match text.trim() {
        "" => Err("is empty: write a node's name".to_owned()),
        name if name.len() > 64 => Err("is longer than any node's name".to_owned()),
        name => Ok(name.to_owned()),
    }
}
