//! Merging of readings from several protocols: SNMP takes precedence, and web pages and IPP fill its gaps.

use quire_proto::reading::{AlternativeValue, Facts, Reading, SNMP_TOTAL_STANDS, Supply, SupplyState};

use crate::mib::color_split;
use crate::mib::family::{COUNTERS, counter_mut};

/// True if the reading lacks something essential: the serial number, the total, or a level for any supply.
pub fn has_gaps(reading: &Reading) -> bool {
    let has_level = |supply: &Supply| supply.percent.is_some() || supply.state == SupplyState::Unlimited;
    reading.facts.serial.is_none()
        || reading.counters.total.is_none()
        || !reading.supplies.iter().any(has_level)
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

    /// A partial counter is taken only if it can be a part of the merged total. Mono and colour come from the same
    /// reading, because two protocols may split them differently.
    fn fill_counters(&mut self) {
        let from = self.from;
        self.keep_outranked_total();
        if self.into.counters.total.is_none() && from.counters.total.is_some() {
            self.into.counters.unit.clone_from(&from.counters.unit);
        }
        self.fill_field("counters.total", |reading| &mut reading.counters.total, &from.counters.total);

        let ours = self.into.counters.clone();
        let mut theirs = from.counters.clone();
        for name in COUNTERS.into_iter().filter(|name| *name != "total") {
            let Some(value) = counter_mut(&mut theirs, name).and_then(Option::take) else { continue };
            let is_part = ours.unit == theirs.unit && ours.total.is_none_or(|total| value <= total);
            let fits = match name {
                "scans" => true,
                "mono" | "color" => is_part && ours.mono.or(ours.color).is_none(),
                "large_mono" | "large_color" => is_part && ours.large_mono.or(ours.large_color).is_none(),
                _ => is_part,
            };

            if let Some(slot @ None) = counter_mut(&mut self.into.counters, name).filter(|_| fits) {
                *slot = Some(value);
                let field = format!("counters.{name}");
                self.copy_source(&field, &field);
            }
        }

        let key = color_split::BLACK_ONLY;
        if from.sources.contains_key(key) && !self.into.sources.contains_key(key) {
            self.copy_source(key, key);
        }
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
        for name in COUNTERS {
            *counter_mut(&mut web.counters, name).unwrap() = Some(3);
            web.sources.insert(format!("counters.{name}"), "/usage".to_owned());
        }

        let mut merged = merge(reading(Via::SnmpV2c, None, Some(6)), web, Reading::default());

        for name in COUNTERS.into_iter().filter(|name| *name != "total") {
            assert_eq!(counter_mut(&mut merged.counters, name).copied().flatten(), Some(3), "{name}");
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

    #[test]
    fn web_subcounter_larger_than_the_snmp_total_is_not_merged() {
        let mut web = reading(Via::Http, None, None);
        web.counters.mono = Some(8);

        let merged = merge(reading(Via::SnmpV2c, None, Some(7)), web, Reading::default());
        assert_eq!(merged.counters.mono, None);
    }
}
