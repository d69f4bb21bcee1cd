//! Compact storage of the source of each value in a reading.
//!
//! A reading names the source of some 30 values, which as text would be two thirds of its size. So common
//! field names are stored as numbers, and OIDs with four bits per character. Anything else is stored as text.

use std::borrow::Cow;

use bytes::Bytes;

use crate::reading_wire::Source;

/// The fields that are stored as numbers, counted from 1. Fields that were added later are stored as text, because a
/// node or Web Admin of an earlier release would not know their numbers.
const FIELDS: [&str; 20] = [
    "vendor",
    "model",
    "serial",
    "mac",
    "name",
    "location",
    "firmware",
    "asset",
    "display",
    "status",
    "conditions",
    "counters.total",
    "counters.mono",
    "counters.color",
    "counters.prints",
    "counters.copies",
    "counters.faxes",
    "counters.scans",
    "counters.duplex",
    "counters.large",
];

/// The prefixes of most OIDs, mib-2 and enterprises (RFC 2578 section 2), with their four-bit codes. Codes 0 to 9 are
/// the digits.
const OID_PREFIXES: [(&str, u8); 2] = [("1.3.6.1.2.1.", 12), ("1.3.6.1.4.1.", 13)];
const DOT: u8 = 10;
const PLUS: u8 = 11;
/// Pads the last byte.
const PADDING: u8 = 15;

/// Encodes a field name and its source for storage.
pub(crate) fn encode(field: &str, from: &str) -> Source {
    let mut source = Source::default();
    match FIELDS.iter().position(|known| *known == field).and_then(|n| u32::try_from(n + 1).ok()) {
        Some(known) => source.known = known,
        None => match supply_index(field) {
            Some(supply) => source.supply = Some(supply),
            None => field.clone_into(&mut source.field),
        },
    }

    match pack(from) {
        Some(oids) => source.oids = oids,
        None => from.clone_into(&mut source.from),
    }
    source
}

/// The name of the field that a stored source belongs to.
pub fn field(source: &Source) -> Cow<'_, str> {
    let known = usize::try_from(source.known).ok().and_then(|n| FIELDS.get(n.checked_sub(1)?).copied());
    match (known, source.supply) {
        (Some(known), _) => Cow::Borrowed(known),
        (None, Some(supply)) => Cow::Owned(format!("supplies.{supply}.level")),
        (None, None) => Cow::Borrowed(source.field.as_str()),
    }
}

/// The text of a stored source: its OIDs or URL.
pub fn text(source: &Source) -> Cow<'_, str> {
    match source.oids.is_empty() {
        true => Cow::Borrowed(source.from.as_str()),
        false => Cow::Owned(unpack(&source.oids)),
    }
}

/// The index in `supplies.INDEX.level`. Returns `None` for a sign or a leading zero, which would not round-trip.
fn supply_index(field: &str) -> Option<u32> {
    let index = field.strip_prefix("supplies.")?.strip_suffix(".level")?;
    let is_canonical = index == "0" || index.starts_with(|first: char| ('1'..='9').contains(&first));
    if is_canonical { index.parse().ok() } else { None }
}

/// Packs numeric OIDs that are joined by `+`, with two characters in each byte. Returns `None` for any other text.
fn pack(text: &str) -> Option<Bytes> {
    let mut codes = Vec::with_capacity(text.len() + 1);
    for (n, oid) in text.split('+').enumerate() {
        if n > 0 {
            codes.push(PLUS);
        }

        let prefixed =
            OID_PREFIXES.iter().find_map(|(prefix, code)| Some((*code, oid.strip_prefix(*prefix)?)));
        codes.extend(prefixed.map(|(code, _)| code));
        let rest = prefixed.map_or(oid, |(_, rest)| rest);
        for byte in rest.bytes() {
            codes.push(match byte {
                b'0'..=b'9' => byte - b'0',
                b'.' => DOT,
                _ => return None,
            });
        }
    }

    if codes.len() % 2 == 1 {
        codes.push(PADDING);
    }
    Some(codes.as_chunks().0.iter().map(|[high, low]| high << 4 | low).collect())
}

fn unpack(oids: &[u8]) -> String {
    let mut text = String::with_capacity(2 * oids.len() + 12);
    for code in oids.iter().flat_map(|pair| [pair >> 4, pair & 15]) {
        match code {
            0..=9 => text.push(char::from(b'0' + code)),
            DOT => text.push('.'),
            PLUS => text.push('+'),
            _ => text
                .extend(OID_PREFIXES.iter().filter(|(_, known)| *known == code).map(|(prefix, _)| *prefix)),
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn round_trip(field_name: &str, from: &str) -> (String, String) {
        let source = encode(field_name, from);
        (field(&source).into_owned(), text(&source).into_owned())
    }

    #[test]
    fn common_sources_of_reading_values_are_encoded_in_few_bytes() {
        use prost::Message as _;
        for (field, from, bytes) in [
            ("counters.total", "1.3.6.1.2.1.43.10.2.1.4.1.1", 12),
            ("supplies.12.level", "1.3.6.1.2.1.43.11.1.1.9.1.12", 13),
            ("status", "1.3.6.1.2.1.25.3.5.1.1.1+1.3.6.1.2.1.25.3.2.1.5.1", 18),
            ("serial", "http://device/status", 24),
        ] {
            assert_eq!(round_trip(field, from), (field.to_owned(), from.to_owned()));
            assert_eq!(encode(field, from).encoded_len(), bytes, "{field}");
        }
    }

    #[test]
    fn reading_field_names_keep_their_numeric_codes_in_encoded_value_sources() {
        let numbers =
            ["vendor", "conditions", "counters.total", "counters.large"].map(|name| encode(name, "").known);
        assert_eq!(numbers, [1, 11, 12, 20]);

        let later = encode("counters.large_mono", "");
        assert_eq!((later.known, later.field.as_str()), (0, "counters.large_mono"));
    }

    proptest! {
        #[test]
        fn any_reading_field_name_and_value_source_decode_to_the_original(
            field in "(supplies\\.[+0]?[0-9]{1,12}\\.level|[a-z.]{0,12}|counters\\.total)",
            from in "([0-9.+]{0,30}|(1\\.3\\.6\\.1\\.[24]\\.1\\.[0-9.]{0,9}\\+?){0,3}|.{0,20})",
        ) {
            prop_assert_eq!(round_trip(&field, &from), (field, from));
        }

        #[test]
        fn decoding_an_arbitrary_source_of_a_reading_value_never_panics(known in any::<u32>(), bytes in proptest::collection::vec(any::<u8>(), 0..20)) {
            let source = Source { known, oids: bytes.into(), ..Source::default() };
            let _ = (field(&source), text(&source));
        }
    }
}
