//! Merging of readings from several protocols: SNMP takes precedence, and web pages and IPP fill its gaps.

use quire_proto::reading::{
    AlternativeValue, CounterField, Counters, Facts, LARGE_ONCE, LARGE_TWICE, Reading, SNMP_TOTAL_STANDS,
    Supply, SupplyState,
};

use crate::mib::{color_split, colorants};

/// Pages that a device can print between the requests of two protocols.
const MAX_PAGES_DURING_VISIT: u64 = 100;

/// Why a split is only among a reading's `others`.
const SPLIT_DOES_NOT_FIT: &str = "mono and colour from this source do not add up to the total";

/// True if web pages or IPP are worth asking.
pub fn has_gaps(reading: &Reading) -> bool {
    lacks_essentials(reading) || lacks_split(reading)
}

/// True if the reading lacks the serial number, the total, or a level for any supply.
pub fn lacks_essentials(reading: &Reading) -> bool {
    let has_level = |supply: &Supply| supply.percent.is_some() || supply.state == SupplyState::Unlimited;
    reading.facts.serial.is_none()
        || reading.counters.total.is_none()
        || !reading.supplies.iter().any(has_level)
}

/// True if a colour printer lacks mono or colour. Pages and IPP count impressions, so they cannot split another unit.
pub(super) fn lacks_split(reading: &Reading) -> bool {
    let counters = &reading.counters;
    counters.mono.and(counters.color).is_none()
        && counters.unit.is_none()
        && !color_split::is_black_only(reading)
        && colorants::may_print_color(reading)
}

/// The identity in an incomplete reading, without counters or anything else that may have been cut short.
pub fn identity_only(incomplete: Reading) -> Reading {
    const IDENTITY: [&str; 8] = ["vendor", "model", "serial", "mac", "name", "location", "firmware", "asset"];
    let mut sources = incomplete.sources;
    sources.retain(|field, _| IDENTITY.contains(&field.as_str()));
    Reading { facts: incomplete.facts, sources, via: incomplete.via, ..Reading::default() }
}

/// Fills the gaps of `standard` from `web`, then from `ipp`. Each value keeps its source, and `via` lists the
/// protocols that contributed.
pub fn merge(standard: Reading, web: Reading, ipp: Reading) -> Reading {
    let mut merged = fill(fill(standard, web), ipp);
    color_split::complete(&mut merged);
    merged
}

fn fill(mut into: Reading, from: Reading) -> Reading {
    if !are_different_devices(&into, &from) {
        fill_from(&mut into, &from);
    }
    into
}

/// Adds the counters of a source that was asked only for the split, if it completes the split.
///
/// Invariant: the total, identity, supplies and status stay as they are. A source without a split is asked only now and
/// then, so any other value from it would come and go.
pub(crate) fn fill_split(into: &mut Reading, from: &Reading) {
    if !lacks_split(into) || are_different_devices(into, from) {
        return;
    }

    let mut counters = Reading { counters: from.counters.clone(), ..Reading::default() };
    counters.sources.clone_from(&from.sources);
    counters.sources.remove("conditions");
    counters.via.clone_from(&from.via);

    let mut completed = into.clone();
    fill_from(&mut completed, &counters);
    color_split::complete(&mut completed);

    if completed.counters.mono.and(completed.counters.color).is_some() {
        *into = completed;
    } else {
        into.others.extend(completed.others.into_iter().filter(|other| other.why == SPLIT_DOES_NOT_FIT));
    }
}

/// Whether mono plus colour from one source can be the parts of another source's total. An engine's total may include
/// reports and jams, so it may be a tenth higher. The zeros of a device that is starting do not pass: meters that began
/// with them would count its whole life as usage.
pub(crate) fn is_split_of(parts: u64, total: u64) -> bool {
    parts <= total.saturating_add(MAX_PAGES_DURING_VISIT) && parts >= total - total / 10
}

/// Whether blank sides explain why a source's `parts` are far below a `total` that the source confirms. A total may
/// include them, and each two-sided sheet can have one.
fn lacks_only_blank_sides(parts: u64, source: &Counters, total: u64) -> bool {
    let max_blank_sides = source.duplex.unwrap_or(0).min(parts);
    is_same_count(source.total, Some(total)) && parts <= total && total - parts <= max_blank_sides
}

/// Fills the gaps of `into` from another reading of the same machine.
pub(crate) fn fill_from(into: &mut Reading, from: &Reading) {
    let mut filler = Filler { into, from, has_contributed: false };
    filler.fill_facts();
    filler.fill_counters();
    filler.fill_supplies();
    filler.fill_status();
    // A UUID alone does not count as a contribution.
    if !filler.has_contributed {
        return;
    }

    if into.facts.uuid.is_none() && from.facts.uuid.is_some() {
        into.facts.uuid.clone_from(&from.facts.uuid);
    }

    into.via.extend(from.via.iter().copied());
    into.via.sort_unstable();
    into.via.dedup();
}

/// True if the serial numbers belong to two machines that share the address, as behind a print server.
/// Leading zeros, and a prefix that one of the two omits, make no difference.
fn are_different_devices(one: &Reading, other: &Reading) -> bool {
    let normalized_serial = |reading: &Reading| {
        let serial = reading.facts.serial.as_deref()?.trim().trim_start_matches('0').to_ascii_lowercase();
        (!serial.is_empty()).then_some(serial)
    };

    let Some(one) = normalized_serial(one) else { return false };
    let Some(other) = normalized_serial(other) else { return false };
    !one.ends_with(&other) && !other.ends_with(&one)
}

/// True if both counts exist, and differ by no more than what the device may have printed between them.
fn is_same_count(one: Option<u64>, other: Option<u64>) -> bool {
    one.zip(other).is_some_and(|(one, other)| one.abs_diff(other) <= MAX_PAGES_DURING_VISIT)
}

struct Filler<'a> {
    into: &'a mut Reading,
    from: &'a Reading,
    has_contributed: bool,
}

impl Filler<'_> {
    fn fill_field<T: Clone>(
        &mut self,
        field: &str,
        accessor: fn(&mut Reading) -> &mut Option<T>,
        value: &Option<T>,
    ) {
        let slot = accessor(self.into);
        if slot.is_none() && value.is_some() {
            slot.clone_from(value);
            self.copy_source(field, field);
        }
    }

    /// Notes that `field` was filled, and gives it the source of `from_field` in the other reading.
    fn copy_source(&mut self, field: &str, from_field: &str) {
        self.has_contributed = true;
        if let Some(source) = self.from.sources.get(from_field) {
            self.into.sources.insert(field.to_owned(), source.clone());
        }
    }

    fn fill_facts(&mut self) {
        let Facts { vendor, model, serial, mac, name, location, firmware, asset, .. } = &*self.from.facts;
        let Facts { sys_object_id, sys_descr, .. } = &*self.from.facts;

        self.fill_field("vendor", |reading| &mut reading.facts.vendor, vendor);
        self.fill_field("model", |reading| &mut reading.facts.model, model);
        self.fill_field("serial", |reading| &mut reading.facts.serial, serial);
        self.fill_field("mac", |reading| &mut reading.facts.mac, mac);
        self.fill_field("name", |reading| &mut reading.facts.name, name);
        self.fill_field("location", |reading| &mut reading.facts.location, location);
        self.fill_field("firmware", |reading| &mut reading.facts.firmware, firmware);
        self.fill_field("asset", |reading| &mut reading.facts.asset, asset);
        self.fill_field("sys_object_id", |reading| &mut reading.facts.sys_object_id, sys_object_id);
        self.fill_field("sys_descr", |reading| &mut reading.facts.sys_descr, sys_descr);
    }

    /// A partial counter is taken only if it can be a part of the merged total.
    fn fill_counters(&mut self) {
        let from = self.from;
        let had_total = self.into.counters.total.is_some();
        self.keep_outranked_total();
        if !had_total && from.counters.total.is_some() {
            self.into.counters.unit.clone_from(&from.counters.unit);
        }
        self.fill_field("counters.total", |reading| &mut reading.counters.total, &from.counters.total);

        let ours = self.into.counters.clone();
        let takes_split = self.accept_split(had_total);
        let mut theirs = from.counters.clone();
        for name in CounterField::NAMES.into_iter().filter(|name| *name != "total") {
            let Some(value) = theirs.named_mut(name).and_then(Option::take) else { continue };
            let is_part = ours.unit == theirs.unit && ours.total.is_none_or(|total| value <= total);
            let fits = match name {
                "scans" => true,
                "mono" | "color" => takes_split,
                "large_mono" | "large_color" => is_part && ours.large_mono.or(ours.large_color).is_none(),
                _ => is_part,
            };

            if let Some(slot @ None) = self.into.counters.named_mut(name).filter(|_| fits) {
                *slot = Some(value);
                let field = format!("counters.{name}");
                self.copy_source(&field, &field);
            }
        }

        if !colorants::may_print_color(self.into) {
            self.fill_source(color_split::BLACK_ONLY);
        }

        // The weight of a large page describes the other reading's totals.
        let has_their_totals = takes_split || is_same_count(ours.total, from.counters.total);
        if ours.large.is_none() && self.into.counters.large.is_some() && has_their_totals {
            self.fill_source(LARGE_ONCE);
            self.fill_source(LARGE_TWICE);
        }
    }

    /// Copies an entry of the sources that belongs to no value.
    fn fill_source(&mut self, key: &str) {
        if self.from.sources.contains_key(key) && !self.into.sources.contains_key(key) {
            self.copy_source(key, key);
        }
    }

    /// Whether the other reading's mono and colour may be taken. Two protocols may split differently, so one of the two
    /// is added to ours only if they agree on the other. A split that does not fit our own total goes to `others`.
    fn accept_split(&mut self, has_own_total: bool) -> bool {
        let Counters { total, mono, color, .. } = self.into.counters;
        let theirs = &self.from.counters;
        let agrees = |ours: Option<u64>, theirs: Option<u64>| ours.is_none() || is_same_count(ours, theirs);
        let is_comparable = self.into.counters.unit == theirs.unit
            && agrees(mono, theirs.mono)
            && agrees(color, theirs.color);
        let is_complete = mono.is_some() && (color.is_some() || color_split::is_black_only(self.into));
        if is_complete || !is_comparable {
            return false;
        }

        let Some(total) = total else { return theirs.mono.or(theirs.color).is_some() };
        let (Some(their_mono), Some(their_color), true) = (theirs.mono, theirs.color, has_own_total) else {
            return theirs.mono.max(theirs.color).is_some_and(|part| part <= total);
        };

        let parts = their_mono.saturating_add(their_color);
        let fits = is_split_of(parts, total) || lacks_only_blank_sides(parts, theirs, total);
        if !fits {
            for (field, value) in [("counters.mono", their_mono), ("counters.color", their_color)] {
                let source = self.from.sources.get(field).cloned().unwrap_or_default();
                let why = SPLIT_DOES_NOT_FIT.to_owned();
                self.into.others.push(AlternativeValue { field: field.to_owned(), value, source, why });
            }
        }
        fits
    }

    /// Keeps a differing total from another protocol next to the one that takes precedence.
    fn keep_outranked_total(&mut self) {
        let Some(ours) = self.into.counters.total else { return };
        let Some(theirs) = self.from.counters.total else { return };
        if ours == theirs {
            return;
        }
        let Some(source) = self.from.sources.get("counters.total") else { return };

        self.into.others.push(AlternativeValue {
            field: "counters.total".to_owned(),
            value: theirs,
            source: source.clone(),
            why: SNMP_TOTAL_STANDS.to_owned(),
        });
    }

    fn fill_supplies(&mut self) {
        if self.into.supplies.is_empty() {
            self.copy_supplies();
        } else {
            self.fill_supply_levels();
        }
    }

    fn copy_supplies(&mut self) {
        self.into.supplies.clone_from(&self.from.supplies);
        for (field, source) in self.from.sources.iter().filter(|(field, _)| field.starts_with("supplies.")) {
            self.into.sources.insert(field.clone(), source.clone());
        }
        self.has_contributed |= !self.from.supplies.is_empty();
    }

    /// Fills a missing level only if each reading has exactly one supply of that kind and colour.
    fn fill_supply_levels(&mut self) {
        let alike = |one: &Supply, other: &Supply| one.kind == other.kind && one.color == other.color;
        for n in 0..self.into.supplies.len() {
            let ours = &self.into.supplies[n];
            let mut candidates = self.from.supplies.iter().filter(|other| alike(ours, other));
            let Some(theirs) = candidates.next() else { continue };
            let is_ambiguous = candidates.next().is_some()
                || self.into.supplies.iter().filter(|other| alike(ours, other)).count() > 1;
            let lacks_level =
                matches!(ours.state, SupplyState::Unknown | SupplyState::Some) && ours.percent.is_none();
            if is_ambiguous || !lacks_level || theirs.percent.is_none() {
                continue;
            }

            let field = format!("supplies.{}.percent", ours.index);
            let from_field = format!("supplies.{}.percent", theirs.index);
            let supply = &mut self.into.supplies[n];
            supply.percent = theirs.percent;
            supply.state = theirs.state;
            self.copy_source(&field, &from_field);
        }
    }

    fn fill_status(&mut self) {
        self.fill_field("status", |reading| &mut reading.status, &self.from.status);
        self.fill_field("display", |reading| &mut reading.display, &self.from.display);

        // With a source, an empty list means that the device reported no conditions.
        let has_source = |reading: &Reading| reading.sources.contains_key("conditions");
        let knows_more = !self.from.conditions.is_empty() || !has_source(self.into) && has_source(self.from);
        if self.into.conditions.is_empty() && knows_more {
            self.into.conditions.clone_from(&self.from.conditions);
            self.copy_source("conditions", "conditions");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quire_proto::reading::{SupplyKind, Via};

    fn toner(color: &str, percent: Option<u8>, state: SupplyState) -> Supply {
        Supply {
            index: 4,
            name: color.into(),
            kind: SupplyKind::Toner,
            color: Some(color.into()),
            level: None,
            max: None,
            unit: None,
            percent,
            state,
        }
    }

    fn reading(via: Via, serial: Option<&str>, total: Option<u64>) -> Reading {
        let mut reading = Reading { via: vec![via], ..Reading::default() };
        reading.facts.serial = serial.map(str::to_owned);
        reading.counters.total = total;
        for field in ["serial", "counters.total", "supplies.4.percent"] {
            reading.sources.insert(field.to_owned(), format!("{via:?}"));
        }
        reading
    }

    #[test]
    fn merged_reading_prefers_snmp_values_and_fills_gaps_from_web_and_ipp() {
        let mut standard = reading(Via::SnmpV2c, None, Some(7));
        standard.sources.remove("serial");

        let merged =
            merge(standard, reading(Via::Http, Some("W"), Some(9)), reading(Via::Ipp, Some("I"), None));

        assert_eq!((merged.facts.serial.as_deref(), merged.counters.total), (Some("W"), Some(7)));
        assert_eq!(merged.via, [Via::SnmpV2c, Via::Http], "IPP added nothing");
        let others: Vec<(u64, &str)> = merged.others.iter().map(|o| (o.value, o.source.as_str())).collect();
        assert_eq!(others, [(9, "Http")], "the differing total is kept as an alternative");
        assert_eq!(
            (merged.sources["serial"].as_str(), merged.sources["counters.total"].as_str()),
            ("Http", "SnmpV2c")
        );
    }

    #[test]
    fn merge_fills_a_missing_supply_level_from_the_web_and_keeps_a_known_one() {
        let mut standard = reading(Via::SnmpV2c, Some("S"), Some(7));
        standard.supplies =
            vec![toner("black", None, SupplyState::Some), toner("cyan", Some(5), SupplyState::Low)];
        let mut web = reading(Via::Http, None, None);
        web.supplies =
            vec![toner("black", Some(40), SupplyState::Ok), toner("cyan", Some(90), SupplyState::Ok)];

        let merged = merge(standard, web, Reading::default());

        let percents: Vec<Option<u8>> = merged.supplies.iter().map(|supply| supply.percent).collect();
        assert_eq!(percents, [Some(40), Some(5)]);
        assert_eq!(merged.via, [Via::SnmpV2c, Via::Http]);
    }

    #[test]
    fn merge_takes_the_source_of_empty_conditions_from_ipp_only_if_snmp_has_none() {
        let mut ipp = reading(Via::Ipp, None, None);
        ipp.sources.insert("conditions".to_owned(), "ipp".to_owned());
        let merged_source = |source: &str| {
            let mut standard = reading(Via::SnmpV2c, Some("S"), Some(7));
            if !source.is_empty() {
                standard.sources.insert("conditions".to_owned(), source.to_owned());
            }
            merge(standard, Reading::default(), ipp.clone()).sources["conditions"].clone()
        };

        assert_eq!([merged_source(""), merged_source("1.3")], ["ipp", "1.3"]);
    }

    #[test]
    fn identity_only_reading_drops_counters_supplies_and_display_text() {
        let mut incomplete = reading(Via::SnmpV2c, Some("S1"), Some(7));
        incomplete.supplies = vec![toner("black", Some(40), SupplyState::Ok)];
        incomplete.display = Some("Ready".into());

        let kept = identity_only(incomplete);

        assert!(kept.counters.is_empty() && kept.supplies.is_empty() && kept.display.is_none());
        assert_eq!((kept.facts.serial.as_deref(), kept.sources.len(), kept.via.len()), (Some("S1"), 1, 1));
    }

    #[test]
    fn web_reading_with_another_serial_is_not_merged_into_the_snmp_reading() {
        let standard = || reading(Via::SnmpV2c, Some("CND8F5PF0F"), None);
        let page = |serial: &str| reading(Via::Http, Some(serial), Some(9));

        let merged = merge(standard(), page("JPBCC1234X"), Reading::default());
        assert_eq!((merged.counters.total, merged.via), (None, vec![Via::SnmpV2c]));

        for same in ["CND8F5PF0F", "00CND8F5PF0F", "8F5PF0F", "cnd8f5pf0f"] {
            let merged = merge(standard(), page(same), Reading::default());
            assert_eq!(merged.counters.total, Some(9), "{same}");
        }
    }

    #[test]
    fn merge_fills_every_missing_counter_from_the_web_and_records_its_source() {
        let mut web = reading(Via::Http, None, None);
        for name in CounterField::NAMES {
            *web.counters.named_mut(name).unwrap() = Some(3);
            web.sources.insert(format!("counters.{name}"), "/usage".to_owned());
        }

        let mut merged = merge(reading(Via::SnmpV2c, None, Some(6)), web, Reading::default());

        for name in CounterField::NAMES.into_iter().filter(|name| *name != "total") {
            assert_eq!(merged.counters.named_mut(name).copied().flatten(), Some(3), "{name}");
            assert_eq!(merged.sources[&format!("counters.{name}")], "/usage");
        }
    }

    #[test]
    fn merged_total_in_sheets_keeps_its_unit_and_takes_no_subcounters_in_impressions() {
        let mut sheets = reading(Via::SnmpV2c, None, Some(7));
        sheets.counters.unit = Some("sheets".to_owned());
        let filled = merge(Reading::default(), sheets.clone(), Reading::default());
        assert_eq!(filled.counters, sheets.counters);

        let mut web = reading(Via::Http, None, None);
        web.counters.duplex = Some(2);
        assert_eq!(merge(sheets, web, Reading::default()).counters.duplex, None);
    }

    fn colour_printer() -> Reading {
        let mut printer = reading(Via::SnmpV2c, Some("S1"), Some(10_000));
        printer.supplies = vec![toner("cyan", Some(40), SupplyState::Ok)];
        printer
    }

    fn page_with_split(mono: Option<u64>, color: Option<u64>) -> Reading {
        let mut page = reading(Via::Http, Some("S1"), Some(10_004));
        page.facts.location = Some("Hall".into());
        page.counters = Counters { mono, color, scans: Some(5), ..page.counters };
        page
    }

    #[test]
    fn missing_split_is_a_gap_only_on_a_colour_printer_that_counts_impressions() {
        let has_gaps_after = |change: fn(&mut Reading)| {
            let mut printer = colour_printer();
            change(&mut printer);
            has_gaps(&printer)
        };

        assert!(has_gaps_after(|_| ()));
        assert!(has_gaps_after(|it| it.counters.mono = Some(7)));
        assert!(has_gaps_after(|it| {
            it.supplies[0].name = "Tri-color Cartridge".into();
            it.supplies[0].color = None;
        }));
        assert!(!has_gaps_after(|it| it.supplies = vec![toner("black", Some(40), SupplyState::Ok)]));
        assert!(!has_gaps_after(|it| it.counters.unit = Some("meters".to_owned())));
        assert!(!has_gaps_after(|it| it.counters = page_with_split(Some(7), Some(0)).counters));
    }

    #[test]
    fn source_asked_for_the_split_adds_only_counters_and_never_the_total() {
        let mut printer = colour_printer();
        fill_split(&mut printer, &page_with_split(None, None));
        fill_split(&mut printer, &page_with_split(Some(0), None));
        assert_eq!(printer, colour_printer());

        fill_split(&mut printer, &page_with_split(Some(7_000), Some(3_004)));
        let Counters { total, mono, color, scans, .. } = printer.counters;
        assert_eq!([total, mono, color, scans], [10_000, 7_000, 3_004, 5].map(Some));
        assert_eq!(
            (printer.facts.location.as_deref(), printer.sources["counters.total"].as_str()),
            (None, "SnmpV2c")
        );
    }

    #[test]
    fn split_that_does_not_fit_the_total_is_kept_only_as_an_alternative() {
        for (mono, color) in [(0, 0), (4_000, 3_000), (8_000, 8_000)] {
            let mut printer = colour_printer();
            fill_split(&mut printer, &page_with_split(Some(mono), Some(color)));

            assert_eq!(printer.counters, colour_printer().counters);
            assert_eq!(printer.others.iter().map(|other| other.value).collect::<Vec<_>>(), [mono, color]);
        }
    }

    #[test]
    fn half_of_a_split_is_completed_only_by_a_source_that_agrees_on_it() {
        for (snmp_color, mono) in [(3_000, Some(7_000)), (2_000, None)] {
            let mut printer = colour_printer();
            printer.counters.color = Some(snmp_color);
            fill_split(&mut printer, &page_with_split(Some(7_000), Some(3_004)));
            assert_eq!((printer.counters.mono, printer.counters.color), (mono, Some(snmp_color)));
        }
    }

    #[test]
    fn web_subcounter_larger_than_the_snmp_total_is_not_merged() {
        let mut web = reading(Via::Http, None, None);
        web.counters.mono = Some(8);

        let merged = merge(reading(Via::SnmpV2c, None, Some(7)), web, Reading::default());
        assert_eq!(merged.counters.mono, None);
    }
}
