//! The page counters of IPP: printer-impressions-completed and its collection by colour (PWG 5100.22).

use ipp::prelude::IppValue;
use quire_proto::reading::Reading;

use super::{BEGIN_COLLECTION, PrinterAttrs, push_attribute, split_length_prefixed};
use crate::mib::color_split;

pub(super) const IMPRESSIONS: &str = "printer-impressions-completed";
pub(super) const IMPRESSIONS_BY_COLOR: &str = "printer-impressions-completed-col";

/// The members of the collection. Each has a twin whose name ends in `-two-sided`.
const KINDS: [&str; 4] = ["monochrome", "full-color", "highlight-color", "blank"];

/// Tags of RFC 8010 section 3.5.2.
const INTEGER: u8 = 0x21;
const END_COLLECTION: u8 = 0x37;
const MEMBER_NAME: u8 = 0x4a;

/// Appends the integers of the collection (RFC 8010 section 3.1.6) to `kept`, as attributes named
/// `COLLECTION.MEMBER`. Returns the bytes behind the collection. One that ends early gives nothing.
pub(super) fn flatten_collection<'a>(mut rest: &'a [u8], kept: &mut Vec<u8>) -> Option<&'a [u8]> {
    let (mut members, mut member, mut depth) = (Vec::new(), None, 1_usize);
    while let Some((tag, after)) = rest.split_first() {
        let value = split_length_prefixed(after).and_then(|(_, after)| split_length_prefixed(after));
        let Some((value, after)) = value else { break };
        rest = after;
        match (*tag, member.take()) {
            (BEGIN_COLLECTION, _) => depth += 1,
            (END_COLLECTION, _) if depth == 1 => {
                kept.append(&mut members);
                return Some(rest);
            }
            (END_COLLECTION, _) => depth -= 1,
            (MEMBER_NAME, _) if depth == 1 => {
                let is_known = |name: &&str| KINDS.contains(&name.strip_suffix("-two-sided").unwrap_or(name));
                member = std::str::from_utf8(value).ok().filter(is_known);
            }
            (INTEGER, Some(member)) if value.len() == 4 => {
                let name = format!("{IMPRESSIONS_BY_COLOR}.{member}");
                push_attribute(&mut members, INTEGER, name.as_bytes(), value)?;
            }
            _ => {}
        }
    }
    Some(&[])
}

impl PrinterAttrs<'_> {
    fn count(&self, name: &str) -> Option<u64> {
        self.integers(name).first().and_then(|count| u64::try_from(*count).ok())
    }

    /// The sum of those members that are there, for each of `kinds` with each of `suffixes`.
    fn members(&self, kinds: &[&str], suffixes: &[&str]) -> Option<u64> {
        let names = kinds.iter().flat_map(|kind| {
            suffixes.iter().map(move |suffix| format!("{IMPRESSIONS_BY_COLOR}.{kind}{suffix}"))
        });
        names.filter_map(|name| self.count(&name)).reduce(|one, other| one + other)
    }

    pub(super) fn counters(&self, reading: &mut Reading) {
        if matches!(self.values("color-supported").as_slice(), [IppValue::Boolean(false)]) {
            self.set_source(reading, color_split::BLACK_ONLY, "color-supported");
        }
        let total = self.count(IMPRESSIONS);
        // The two-sided members count beside the others, unless those make the total alone.
        let is_included = total.is_some() && self.members(&KINDS, &[""]) == total;
        let suffixes: &[&str] = if is_included { &[""] } else { &["", "-two-sided"] };
        let sum = self.members(&KINDS, suffixes);
        let mut set = |field: &str, value: Option<u64>, attribute: &str| {
            value.inspect(|_| self.set_source(reading, &format!("counters.{field}"), attribute))
        };
        let fits = total.is_none() || sum <= total;
        let mut part = |field, value: Option<u64>| set(field, value.filter(|_| fits), IMPRESSIONS_BY_COLOR);
        let mono = part("mono", self.members(&["monochrome"], suffixes));
        let color = part("color", self.members(&["full-color", "highlight-color"], suffixes));
        let duplex = part("duplex", self.members(&KINDS, &["-two-sided"]));
        let total = set("total", total, IMPRESSIONS).or_else(|| set("total", sum, IMPRESSIONS_BY_COLOR));
        let counters = &mut reading.counters;
        (counters.total, counters.mono, counters.color, counters.duplex) = (total, mono, color, duplex);
    }
}
