//! Wording of field values for alert texts: `14 % left` where the condition has `supply.percent`.

use crate::condition::field::{
    ClusterField, DeviceField, Field, FieldValue, NetworkField, NodeField, SupplyField, UnitField,
};
use quire_proto::input::format_duration_ms;
use quire_proto::message::alert_phrase::{LAG, OWNED, PENDING, SILENT_FOR, UNOWNED};

/// A field's value, worded for the reader of an alert.
pub(crate) fn describe_field(field: Field, value: &FieldValue<'_>) -> String {
    match (field, value) {
        (Field::Device(DeviceField::SilentFor), FieldValue::Number(ms)) => {
            format!("{SILENT_FOR}{}", format_duration_ms(ms / 1_000 * 1_000))
        }
        (Field::Device(DeviceField::LostMeters), FieldValue::Text(what)) => {
            if what.is_empty() { "its meters are back" } else { what }.to_owned()
        }
        (Field::Device(DeviceField::Conditions), FieldValue::Words(words)) if words.is_empty() => {
            "no problem reported".to_owned()
        }
        (Field::Device(DeviceField::Conditions), FieldValue::Words(words)) => words.join(", "),
        (Field::Supply(SupplyField::Percent), FieldValue::Number(percent)) => format!("{percent} % left"),
        (Field::Unit(UnitField::Owned), FieldValue::Truth(owned)) => {
            if *owned { OWNED } else { UNOWNED }.to_owned()
        }
        (Field::Node(NodeField::Alive), FieldValue::Truth(alive)) => {
            if *alive { "answers" } else { "does not answer" }.to_owned()
        }
        (Field::Node(NodeField::Draining), FieldValue::Truth(draining)) => {
            if *draining { "draining" } else { "not draining" }.to_owned()
        }
        (Field::Node(NodeField::Lag), FieldValue::Number(entries)) => {
            format!("{LAG}: {entries}")
        }
        (Field::Cluster(ClusterField::Pending), FieldValue::Number(entries)) => {
            format!("{PENDING}: {entries}")
        }
        (Field::Cluster(ClusterField::LeaderChanges), FieldValue::Number(changes)) => {
            format!("changes of the leader in the last hour: {changes}")
        }
        (Field::Cluster(ClusterField::Upstream), value) => format!("link to the Web Admin {value}"),
        (Field::Cluster(ClusterField::Overdue) | Field::Node(NodeField::Stall), FieldValue::Text(what)) => {
            if what.is_empty() { "nothing is stuck" } else { what }.to_owned()
        }
        (Field::Network(NetworkField::Lost), FieldValue::Text(what)) => {
            if what.is_empty() { "no printer is lost" } else { what }.to_owned()
        }
        (Field::Network(NetworkField::Rejected), FieldValue::Text(what)) => {
            if what.is_empty() { "no login is rejected" } else { what }.to_owned()
        }
        (_, FieldValue::Text(what)) if field.is_node_problem() => {
            if what.is_empty() { "the problem has ended" } else { what }.to_owned()
        }
        // Words such as toner, low and offline are clear without the field's name.
        (Field::Device(_) | Field::Supply(_), FieldValue::Word(word, _)) if *word != "unknown" => {
            (*word).to_owned()
        }
        (_, value) => format!("{} {value}", last_word(field)),
    }
}

/// The last part of the field's name: `total` for `counters.total`.
fn last_word(field: Field) -> String {
    let name = field.name();
    name.rsplit_once('.').map_or(name, |(_, last)| last).replace('_', " ")
}

#[cfg(test)]
mod tests {
    use std::borrow::Cow;

    use super::*;

    #[test]
    fn alert_text_describes_values_in_words_instead_of_field_names() {
        let cases = [
            ("supply.percent", FieldValue::Number(14), "14 % left"),
            ("supply.percent", FieldValue::Unknown, "percent not known"),
            ("supply.kind", FieldValue::Word("toner", true), "toner"),
            ("supply.state", FieldValue::Word("unknown", false), "state unknown"),
            ("supply.level", FieldValue::Number(300), "level 300"),
            ("status", FieldValue::Word("offline", false), "offline"),
            ("conditions", FieldValue::Words(vec!["jam", "door-open"]), "jam, door-open"),
            ("conditions", FieldValue::Words(Vec::new()), "no problem reported"),
            ("device.silent_for", FieldValue::Number(7_200_400), "silent for 2h"),
            ("device.hops", FieldValue::Number(2), "hops 2"),
            ("device.zone", FieldValue::Text(Cow::Borrowed("hq")), "zone hq"),
            ("counters.total", FieldValue::Number(12_345), "total 12345"),
            ("unit.owned", FieldValue::Truth(false), "no node reads it"),
            ("node.alive", FieldValue::Truth(false), "does not answer"),
            ("node.lag", FieldValue::Number(30), "log entries that it lacks: 30"),
            ("cluster.pending", FieldValue::Number(9), "entries that wait for the Web Admin: 9"),
            ("cluster.upstream", FieldValue::Word("refused", true), "link to the Web Admin refused"),
        ];

        for (name, value, wanted) in cases {
            assert_eq!(describe_field(Field::by_name(name).unwrap(), &value), wanted, "{name}");
        }

        for field in Field::ALL {
            assert!(!describe_field(*field, &FieldValue::Unknown).is_empty(), "{field:?}");
        }
    }
}
