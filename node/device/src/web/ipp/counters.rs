//! The page counters of IPP: printer-impressions-completed and its collection by colour, or else the sheets
//! (PWG 5100.22).

use ipp::prelude::IppValue;
use quire_proto::reading::Reading;

use super::{
    BEGIN_COLLECTION, END_COLLECTION, INTEGER, MEMBER_NAME, PrinterAttrs, push_attribute,
    split_length_prefixed,
};
use crate::mib::color_split;

pub(super) const IMPRESSIONS: &str = "printer-impressions-completed";
pub(super) const IMPRESSIONS_BY_COLOR: &str = "printer-impressions-completed-col";
pub(super) const SHEETS: &str = "printer-media-sheets-completed";

/// Stands for a member whose value is no integer, such as `unknown` (RFC 8010 section 3.5.2).
const UNKNOWN_COUNT: [u8; 4] = (-1_i32).to_be_bytes();

/// The members of the collection. Each also exists with the suffix `-two-sided`.
const KINDS: [&str; 4] = ["monochrome", "full-color", "highlight-color", "blank"];

/// Appends the members of the collection (RFC 8010 section 3.1.6) to `kept`, as attributes named `COLLECTION.MEMBER`.
/// Returns the bytes after the collection. A truncated collection appends nothing.
pub(super) fn flatten_collection<'a>(mut rest: &'a [u8], kept: &mut Vec<u8>) -> Option<&'a [u8]> {
    let mut members = Vec::new();
    let mut member: Option<&str> = None;
    let mut depth = 1_usize;

    while let Some((tag, after)) = rest.split_first() {
        let value = split_length_prefixed(after).and_then(|(_, after)| split_length_prefixed(after));
        let Some((value, after)) = value else { break };
        rest = after;

        if let Some(member) = member.take() {
            let name = format!("{IMPRESSIONS_BY_COLOR}.{member}");
            let count = if *tag == INTEGER && value.len() == 4 { value } else { &UNKNOWN_COUNT };
            push_attribute(&mut members, INTEGER, name.as_bytes(), count)?;
        }

        match *tag {
            BEGIN_COLLECTION => depth += 1,
            END_COLLECTION if depth == 1 => {
                kept.append(&mut members);
                return Some(rest);
            }
            END_COLLECTION => depth -= 1,
            MEMBER_NAME if depth == 1 => {
                let is_known = |name: &&str| KINDS.contains(&name.strip_suffix("-two-sided").unwrap_or(name));
                member = std::str::from_utf8(value).ok().filter(is_known);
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

    /// The counts of the members that exist, for each of `kinds` with each of `suffixes`. `None` for one that is unknown.
    fn members(&self, kinds: &[&str], suffixes: &[&str]) -> Vec<Option<u64>> {
        let names = kinds.iter().flat_map(|kind| {
            suffixes.iter().map(move |suffix| format!("{IMPRESSIONS_BY_COLOR}.{kind}{suffix}"))
        });
        names.filter(|name| self.printer.get(name).is_some()).map(|name| self.count(&name)).collect()
    }

    /// The sum of those members. `None` if one of them is unknown, or exceeds the total.
    fn sum_members(&self, kinds: &[&str], suffixes: &[&str]) -> Option<u64> {
        let counts: Vec<u64> = self.members(kinds, suffixes).into_iter().collect::<Option<_>>()?;

        let largest = *counts.iter().max()?;
        self.count(IMPRESSIONS).is_none_or(|total| largest <= total).then(|| counts.iter().sum())
    }

    fn read_sheets(&self, reading: &mut Reading) {
        let Some(sheets) = self.count(SHEETS) else { return };
        reading.counters.total = Some(sheets);
        reading.counters.unit = Some("sheets".to_owned());
        self.set_source(reading, "counters.total", SHEETS);
    }

    pub(super) fn read_counters(&self, reading: &mut Reading) {
        if matches!(self.values("color-supported").as_slice(), [IppValue::Boolean(false)]) {
            self.set_source(reading, color_split::BLACK_ONLY, "color-supported");
        }

        let total = self.count(IMPRESSIONS);
        if total.is_none() && self.members(&KINDS, &["", "-two-sided"]).iter().all(Option::is_none) {
            return self.read_sheets(reading);
        }

        // The two-sided members are added to the others, unless those alone add up to the total.
        let includes_two_sided = total.is_some() && self.sum_members(&KINDS, &[""]) == total;
        let suffixes: &[&str] = if includes_two_sided { &[""] } else { &["", "-two-sided"] };
        let sum = self.sum_members(&KINDS, suffixes);

        // Only the sum of all members shows whether the two-sided ones are to be added.
        let is_ambiguous = sum.is_none()
            && (total == Some(0)
                || KINDS.iter().any(|kind| self.sum_members(&[kind], &["-two-sided"]) > Some(0)));

        let counters = &mut reading.counters;
        counters.total = total.or(sum);
        if sum.zip(total).is_none_or(|(sum, total)| sum <= total) && !is_ambiguous {
            counters.mono = self.sum_members(&["monochrome"], suffixes);
            counters.color = self.sum_members(&["full-color", "highlight-color"], suffixes);
            counters.duplex = self.sum_members(&KINDS, &["-two-sided"]);
        }

        let total_source = if total.is_some() { IMPRESSIONS } else { IMPRESSIONS_BY_COLOR };
        let sources = [
            ("mono", counters.mono, IMPRESSIONS_BY_COLOR),
            ("color", counters.color, IMPRESSIONS_BY_COLOR),
            ("duplex", counters.duplex, IMPRESSIONS_BY_COLOR),
            ("total", counters.total, total_source),
        ];
        for (field, value, attribute) in sources {
            if value.is_some() {
                self.set_source(reading, &format!("counters.{field}"), attribute);
            }
        }
    }
}
