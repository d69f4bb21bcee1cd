//! The objects of a recording, and the search for a number from the printer's panel among them.

use std::collections::HashMap;

use data_encoding::HEXLOWER_PERMISSIVE;
use quire_proto::input::parse_count;
use quire_web::search;
use serde::Serialize;

use crate::database::fold_case;

/// A value is near a meter if it differs by at most the meter divided by this, because the printer goes on printing.
const NEAR_DIVISOR: u64 = 50;
/// The most by which a near value differs.
const MAX_NEAR_PAGES: u64 = 2_000;

/// One line of a recording.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct RecordedObject {
    pub oid: String,
    /// The value as text. Bytes that are no text are in hexadecimal.
    pub value: String,
    /// The value if it can be a count, also where the printer gives it as text.
    pub number: Option<u64>,
    /// For a number in a table: the first text in its row.
    pub label: String,
    /// After a search for a number: the value less that number.
    pub gap: Option<i64>,
}

impl RecordedObject {
    /// The OID as a profile's header writes it.
    pub fn short_oid(&self) -> String {
        short_oid(&self.oid)
    }
}

/// An OID with `E.` for the enterprises' prefix.
pub(super) fn short_oid(oid: &str) -> String {
    oid.strip_prefix("1.3.6.1.4.1.").map_or_else(|| oid.to_owned(), |rest| format!("E.{rest}"))
}

/// Whether `value` may be the same meter as `meter`, read a little earlier or later.
pub(super) fn is_near(value: u64, meter: u64) -> bool {
    value.abs_diff(meter) <= (meter / NEAR_DIVISOR).min(MAX_NEAR_PAGES)
}

/// Parses the lines `OID|TAG|VALUE` of a recording. Other lines are skipped.
pub fn parse(snmprec: &str) -> Vec<RecordedObject> {
    let mut objects = Vec::new();
    let mut labels: HashMap<(&str, &str), String> = HashMap::new();
    let mut rows = Vec::new();
    for line in snmprec.lines().filter(|line| !line.starts_with('#')) {
        let [oid, tag, raw] = line.splitn(3, '|').collect::<Vec<_>>()[..] else { continue };
        let value = if tag == "4x" { decode_hex(raw) } else { raw.to_owned() };

        // Integer, text, Counter32, Gauge32 and Counter64.
        let may_count = ["2", "4", "65", "66", "70"].contains(&tag) || (tag == "4x" && value != raw);
        let number = parse_count(&value).ok().filter(|_| may_count);
        let is_label = may_count && number.is_none() && value.contains(char::is_alphabetic);

        let row = table_row(oid);
        if let Some(row) = row.filter(|_| is_label) {
            labels.entry(row).or_insert_with(|| value.clone());
        }
        rows.push(row.filter(|_| number.is_some()));
        objects.push(RecordedObject { oid: oid.to_owned(), value, number, ..RecordedObject::default() });
    }

    for (object, row) in objects.iter_mut().zip(rows) {
        object.label = row.and_then(|row| labels.get(&row)).cloned().unwrap_or_default();
    }
    objects
}

/// The entry and the index of an object, if it may be in a table with an index of one number.
fn table_row(oid: &str) -> Option<(&str, &str)> {
    let (column, index) = oid.rsplit_once('.')?;
    let (entry, _) = column.rsplit_once('.')?;
    (index != "0" && entry.ends_with(".1")).then_some((entry, index))
}

/// The text in hexadecimal digits, or the digits themselves if they hold no text.
fn decode_hex(digits: &str) -> String {
    let text =
        HEXLOWER_PERMISSIVE.decode(digits.as_bytes()).ok().and_then(|bytes| String::from_utf8(bytes).ok());
    let text = text.map(|text| text.trim_end_matches(['\0', '\r', '\n']).to_owned());
    text.filter(|text| !text.is_empty() && !text.contains(char::is_control))
        .unwrap_or_else(|| digits.to_owned())
}

/// The objects that match a search. A number finds the values that equal it or are near it, nearest first, and then the texts that
/// contain it. Anything else finds the objects whose OID, value or label has all its words.
pub fn find(mut objects: Vec<RecordedObject>, query: &str) -> Vec<RecordedObject> {
    let Ok(meter) = parse_count(query) else {
        let terms = search::terms(query);
        objects.retain(|object| {
            let text = fold_case(&format!(
                "{} {} {} {}",
                object.oid,
                object.short_oid(),
                object.value,
                object.label
            ));
            terms.iter().all(|term| search::contains(&text, term))
        });
        return objects;
    };

    for object in &mut objects {
        object.gap = object
            .number
            .filter(|value| is_near(*value, meter))
            .and_then(|value| value.checked_signed_diff(meter));
    }

    let digits = meter.to_string();
    let quotes_it = |value: &str| {
        value.split(|c: char| !c.is_ascii_alphanumeric() && c != '.').any(|word| word == digits)
    };
    objects.retain(|object| object.gap.is_some() || quotes_it(&object.value));
    objects.sort_by_key(|object| object.gap.map_or(u64::MAX, i64::unsigned_abs));
    objects
}

#[cfg(test)]
mod tests {
    use super::*;

    const RECORDING: &str = "# A comment|with|bars\n\
        1.3.6.1.2.1.1.3.0|67|48210\n\
        1.3.6.1.4.1.9.2.1.2.7|4|Black & white\n\
        1.3.6.1.4.1.9.2.1.3.7|65|48222\n\
        1.3.6.1.4.1.9.2.1.3.8|65|50000\n\
        1.3.6.1.4.1.9.3.0|4|pages=48210;scans=5\n\
        1.3.6.1.4.1.9.4.0|4x|30343832313000\n\
        1.3.6.1.4.1.9.5.0|4x|00048210\n";

    fn found(query: &str) -> Vec<(String, Option<i64>)> {
        find(parse(RECORDING), query).iter().map(|object| (object.short_oid(), object.gap)).collect()
    }

    #[test]
    fn panel_number_in_any_spelling_finds_equal_then_near_values_then_texts() {
        let expected =
            [("E.9.4.0", Some(0)), ("E.9.2.1.3.7", Some(12)), ("1.3.6.1.2.1.1.3.0", None), ("E.9.3.0", None)];
        for query in ["48210", "48,210", " 48 210 ", "48.210"] {
            assert_eq!(found(query), expected.map(|(oid, gap)| (oid.to_owned(), gap)), "{query}");
        }
        assert_eq!(found("77777"), []);
    }

    #[test]
    fn words_find_objects_by_oid_and_by_the_label_of_their_row() {
        let oids = |query| found(query).into_iter().map(|(oid, _)| oid).collect::<Vec<_>>();

        assert_eq!(oids("BLACK"), ["E.9.2.1.2.7", "E.9.2.1.3.7"]);
        assert_eq!(oids("E.9.2.1.3"), ["E.9.2.1.3.7", "E.9.2.1.3.8"]);
        assert_eq!(oids("").len(), 7);
    }
}
