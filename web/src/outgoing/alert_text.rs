//! The wording of an alert's stored text for pages and mail.
//!
//! Nodes of all releases must store the same text, and programs read it, so it is reworded only where a person sees it.

use quire_proto::reading::CounterField;

/// The kind and the state of a supply as built-in rules list them, and as a sentence.
const SUPPLY_STATES: [(&str, &str); 8] = [
    (": toner, low", ": toner is low"),
    (": toner, empty", ": toner is empty"),
    (": toner, ok", ": toner is fine"),
    (": ink, low", ": ink is low"),
    (": ink, empty", ": ink is empty"),
    (": ink, ok", ": ink is fine"),
    (": waste-toner, empty", ": the waste box is full"),
    (": waste-toner, ok", ": the waste box has room"),
];

/// Turns `toner, low` into `toner is low`, and `the meters mono, color` into `the monochrome and colour meters`.
pub fn plain_alert_text(text: impl AsRef<str>) -> String {
    let text = with_meter_labels(text.as_ref(), "meters");
    let text = with_meter_labels(&text, "meter");

    SUPPLY_STATES.into_iter().fold(text, |text, (stored, plain)| text.replace(stored, plain))
}

/// Rewords each list of counters that follows `the NOUN `.
fn with_meter_labels(text: &str, noun: &str) -> String {
    let start = format!("the {noun} ");
    let mut parts = text.split(start.as_str());
    let mut plain = parts.next().unwrap_or_default().to_owned();

    for part in parts {
        let (labels, rest) = leading_counters(part);
        let reworded = match labels.split_last() {
            None => start.clone(),
            Some((only, [])) => format!("the {only} {noun}"),
            Some((last, others)) => format!("the {} and {last} {noun}", others.join(", ")),
        };
        plain.push_str(&reworded);
        plain.push_str(rest);
    }
    plain
}

/// The labels of the counters whose names begin a text, and the text after them.
fn leading_counters(text: &str) -> (Vec<String>, &str) {
    let mut labels = Vec::new();
    let mut end = 0;
    let mut start = 0;

    for item in text.split(", ") {
        let name = item.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default();
        let Some(field) = CounterField::from_name(name) else { break };
        labels.push(field.label().to_lowercase().replace(',', ""));
        end = start + name.len();
        if name.len() < item.len() {
            break;
        }
        start = end + ", ".len();
    }
    (labels, &text[end..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_alert_texts_become_sentences() {
        for (stored, plain) in [
            ("Black of M605: toner, low, 4 % left", "Black of M605: toner is low, 4 % left"),
            ("it no longer reports the meter total. Ask", "it no longer reports the total meter. Ask"),
            (
                "lacks the meters mono, color, or this node",
                "lacks the monochrome and colour meters, or this node",
            ),
            ("the meters total, mono, large_color", "the total, monochrome and large format colour meters"),
            ("the meters are back, total 5", "the meters are back, total 5"),
        ] {
            assert_eq!(plain_alert_text(stored), plain);
        }
    }
}
