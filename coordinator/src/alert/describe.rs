//! Values of fields in people's words: `14 % left` where the condition has `supply.percent`.

use super::field::{ClusterField, DeviceField, Field, NodeField, SupplyField, UnitField, Value};
use crate::settings::in_words;

/// What a field is, as somebody who reads an alert would say it.
pub(super) fn spoken(field: Field, value: &Value<'_>) -> String {
    match (field, value) {
        (Field::Device(DeviceField::SilentFor), Value::Number(ms)) => {
            format!("silent for {}", in_words(ms / 1_000 * 1_000))
        }
        (Field::Device(DeviceField::Conditions), Value::Words(words)) if words.is_empty() => {
            "nothing ails it".to_owned()
        }
        (Field::Device(DeviceField::Conditions), Value::Words(words)) => words.join(", "),
        (Field::Supply(SupplyField::Percent), Value::Number(percent)) => format!("{percent} % left"),
        (Field::Unit(UnitField::Owned), Value::Truth(owned)) => {
            if *owned { "a node reads it" } else { "no node reads it" }.to_owned()
        }
        (Field::Node(NodeField::Alive), Value::Truth(alive)) => {
            if *alive { "answers" } else { "does not answer" }.to_owned()
        }
        (Field::Node(NodeField::Draining), Value::Truth(draining)) => {
            if *draining { "draining" } else { "not draining" }.to_owned()
        }
        (Field::Node(NodeField::Lag), Value::Number(entries)) => {
            format!("log entries that it lacks: {entries}")
        }
        (Field::Cluster(ClusterField::Pending), Value::Number(entries)) => {
            format!("entries that wait for the Web Admin: {entries}")
        }
        (Field::Cluster(ClusterField::Upstream), value) => format!("link to the Web Admin {value}"),
        // Toner, low, offline: such words need no other beside them.
        (Field::Device(_) | Field::Supply(_), Value::Word(word, _)) if *word != "unknown" => {
            (*word).to_owned()
        }
        (_, value) => format!("{} {value}", last_word(field)),
    }
}

/// `counters.total` is the total.
fn last_word(field: Field) -> String {
    let name = field.name();
    name.rsplit_once('.').map_or(name, |(_, last)| last).replace('_', " ")
}

#[cfg(test)]
mod tests {
    use std::borrow::Cow;

    use super::*;

    #[test]
    fn values_are_told_without_the_names_of_fields() {
        let cases = [
            ("supply.percent", Value::Number(14), "14 % left"),
            ("supply.percent", Value::Unknown, "percent not known"),
            ("supply.kind", Value::Word("toner", true), "toner"),
            ("supply.state", Value::Word("unknown", false), "state unknown"),
            ("supply.level", Value::Number(300), "level 300"),
            ("status", Value::Word("offline", false), "offline"),
            ("conditions", Value::Words(vec!["jam", "door-open"]), "jam, door-open"),
            ("conditions", Value::Words(Vec::new()), "nothing ails it"),
            ("device.silent_for", Value::Number(7_200_400), "silent for 2h"),
            ("device.hops", Value::Number(2), "hops 2"),
            ("device.zone", Value::Text(Cow::Borrowed("hq")), "zone hq"),
            ("counters.total", Value::Number(12_345), "total 12345"),
            ("unit.owned", Value::Truth(false), "no node reads it"),
            ("node.alive", Value::Truth(false), "does not answer"),
            ("node.lag", Value::Number(30), "log entries that it lacks: 30"),
            ("cluster.pending", Value::Number(9), "entries that wait for the Web Admin: 9"),
            ("cluster.upstream", Value::Word("refused", true), "link to the Web Admin refused"),
        ];
        for (name, value, wanted) in cases {
            assert_eq!(spoken(Field::by_name(name).unwrap(), &value), wanted, "{name}");
        }
        for field in Field::ALL {
            assert!(!spoken(*field, &Value::Unknown).is_empty(), "{field:?}");
        }
    }
}
