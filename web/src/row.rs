//! Template access to the JSON objects of `docs/api.md`: lookup by dotted path, and display formatting.

use quire_proto::id::ANY_ZONE;
use quire_proto::reading::profile_mark::{PROFILE_PREFIX, TRIAL_PREFIX};
use quire_proto::reading::{
    CHECKED_SPLIT_DOES_NOT_FIT, CounterField, EXTRA_COUNTERS, LIFE_COUNT_STANDS, SNMP_TOTAL_STANDS,
};
use serde::Serialize;
use serde_json::Value;

use crate::{counted, date, grouped};

/// A JSON object that templates query by path (`counters.total`). A missing value is an empty string.
#[derive(Clone, Debug, Default)]
pub struct JsonRow(pub Value);

/// One counter of a device, formatted for the device page.
#[derive(Debug, PartialEq, Eq)]
pub struct MeterView {
    pub name: &'static str,
    /// The value, with thousands separators.
    pub value: String,
    /// What it has counted since the device was first seen, and how often it was reset; empty if that is not reported.
    pub used: String,
    /// Where it was read.
    pub source: String,
}

/// Keys and labels of a device's other attributes, except times and the serial number.
const FACT_LABELS: [(&str, &str); 11] = [
    ("addresses", "Address"),
    ("mac", "MAC address"),
    ("name", "Name"),
    ("location", "Location"),
    ("network_name", "Network"),
    ("network_location", "Location of the network"),
    ("asset", "Asset number"),
    ("firmware", "Firmware"),
    ("zone", "Zone"),
    ("via", "Read with"),
    ("hops", "Network hops"),
];

/// Spells protocols as people write them: `snmpv2c` becomes `SNMPv2c`.
fn protocol_names(via: &str) -> String {
    via.to_uppercase().replace("SNMPV", "SNMPv").replace("v2C", "v2c")
}

/// A key of `sources` in words: `counters.mono` is `Monochrome`.
fn field_label(field: &str) -> String {
    if let Some(name) = field.strip_prefix(PROFILE_PREFIX) {
        return format!("Version of the profile “{name}”");
    }

    let key = field.trim_start_matches("counters.").trim_start_matches(TRIAL_PREFIX);
    if let Some(counter) = CounterField::from_name(key) {
        return counter.label().to_owned();
    }
    if let Some((_, label)) = FACT_LABELS.iter().find(|(known, _)| *known == key) {
        return (*label).to_owned();
    }

    let words = key.replace(['.', '_'], " ");
    let capital = words.chars().take(1).flat_map(char::to_uppercase);
    capital.chain(words.chars().skip(1)).collect()
}

impl JsonRow {
    /// The JSON that the API returns for `line`.
    pub fn of(line: &impl Serialize) -> Self {
        JsonRow(serde_json::to_value(line).unwrap_or_default())
    }

    fn value(&self, path: &str) -> Option<&Value> {
        path.split('.').try_fold(&self.0, |value, step| value.get(step)).filter(|value| !value.is_null())
    }

    /// A value as text. The items of a list are joined by commas.
    pub fn text(&self, path: &str) -> String {
        match self.value(path) {
            None => String::new(),
            Some(Value::String(text)) => text.clone(),
            Some(Value::Array(_)) => self.texts(path).join(", "),
            Some(other) => other.to_string(),
        }
    }

    pub fn texts(&self, path: &str) -> Vec<String> {
        let items = self.value(path).and_then(Value::as_array).into_iter().flatten();
        items.filter_map(Value::as_str).map(str::to_owned).collect()
    }

    /// A list of keywords from `docs/api.md` (`low-toner`), with spaces in place of hyphens.
    pub fn words(&self, path: &str) -> Vec<String> {
        self.texts(path).iter().map(|word| word.replace('-', " ")).collect()
    }

    /// An integer with thousands separators.
    pub fn number(&self, path: &str) -> String {
        let Some(value) = self.value(path) else { return String::new() };
        match value.as_u64() {
            Some(number) => grouped(&number),
            None => value.as_i64().map(|number| crate::grouped_signed(&number)).unwrap_or_default(),
        }
    }

    /// A number of seconds in words: `9 hours`.
    pub fn duration(&self, path: &str) -> String {
        let seconds = self.value(path).and_then(Value::as_f64);
        seconds.map(|seconds| crate::sweep::progress::format_span(seconds, f64::round)).unwrap_or_default()
    }

    /// A number with its noun: `1 unit`, `7 units`.
    pub fn counted(&self, path: &str, thing: &str) -> String {
        self.value(path).and_then(Value::as_u64).map(|number| counted(&number, thing)).unwrap_or_default()
    }

    /// The entries of an object such as `{"feet": 900}`: each amount with thousands separators, and its unit.
    pub fn amounts(&self, path: &str) -> Vec<(String, String)> {
        let amounts = self.value(path).and_then(Value::as_object).into_iter().flatten();
        amounts.filter_map(|(unit, amount)| Some((grouped(&amount.as_u64()?), unit.clone()))).collect()
    }

    /// A time in the page's zone.
    pub fn clock(&self, path: &str) -> String {
        date::time(&self.text(path), &date::page_zone())
    }

    /// A flag; false if it is missing.
    pub fn is(&self, path: &str) -> bool {
        self.value(path).and_then(Value::as_bool).unwrap_or(false)
    }

    /// Whether a value is present and not empty.
    pub fn known(&self, path: &str) -> bool {
        !self.text(path).is_empty()
    }

    /// How a device's address was found, in words.
    pub fn found_by(&self) -> Option<&'static str> {
        crate::sweep::source_in_words(&self.text("found_by"))
    }

    /// Whether a value is a number above 0.
    pub fn some(&self, path: &str) -> bool {
        self.value(path).and_then(Value::as_u64).is_some_and(|number| number > 0)
    }

    /// How many objects of a list have the flag `key` set.
    pub fn count(&self, path: &str, key: &str) -> usize {
        self.list(path).iter().filter(|row| row.is(key)).count()
    }

    pub fn list(&self, path: &str) -> Vec<JsonRow> {
        self.value(path).and_then(Value::as_array).into_iter().flatten().cloned().map(JsonRow).collect()
    }

    /// A device's vendor and model, without repeating a vendor that the model includes. Falls back to its address,
    /// then its id.
    pub fn title(&self) -> String {
        let vendor = self.text("vendor");
        let model = self.text("model");
        let full_model = if model.to_lowercase().starts_with(&vendor.to_lowercase()) {
            model
        } else {
            format!("{vendor} {model}").trim().to_owned()
        };

        let candidates = [full_model, self.text("address"), self.text("id")];
        candidates.into_iter().find(|name| !name.is_empty()).unwrap_or_default()
    }

    /// A device's heading on a page: like [`Self::title`], but it falls back to the serial number and never shows the
    /// id.
    pub fn heading(&self) -> String {
        let candidates = [self.title(), self.text("serial")];
        let name = candidates.into_iter().find(|name| !name.is_empty() && *name != self.text("id"));
        name.unwrap_or_else(|| "Unknown model".to_owned())
    }

    /// How the page of a replaced printer names this one. The site may not report it, or may have merged it.
    pub fn successor_name(&self) -> String {
        match self.text("serial") {
            _ if !self.known("id") => "another printer".to_owned(),
            serial if serial.is_empty() => self.heading(),
            serial => format!("{} ({serial})", self.heading()),
        }
    }

    /// A device's counters that have a value.
    pub fn meters(&self) -> Vec<MeterView> {
        let mut meters = Vec::new();
        for field in CounterField::ALL {
            let path = field.path();
            if self.known(path) {
                meters.push(MeterView {
                    name: field.label(),
                    value: self.number(path),
                    used: self.describe_usage(&format!("meters.{}", field.name())),
                    source: self.source(path),
                });
            }
        }
        meters
    }

    /// The labels of the meters that a device had, and that its latest reading lacks.
    pub fn lacking_meters(&self) -> Vec<&'static str> {
        let mut labels = Vec::new();
        for field in CounterField::ALL {
            if self.known(&format!("meters.{}", field.name())) && !self.known(field.path()) {
                labels.push(field.label());
            }
        }
        labels
    }

    /// An extra counter's label, or its name if a later release added it.
    pub fn extra_label(&self) -> String {
        let name = self.text("name");
        EXTRA_COUNTERS
            .iter()
            .find(|(known, _)| *known == name)
            .map_or(name.clone(), |(_, label)| (*label).to_owned())
    }

    /// A device's other totals that differ from the billed one, where nothing shows which of them is on the panel.
    pub fn disputed_totals(&self) -> Vec<JsonRow> {
        let mut others = self.list("others");
        others.retain(|other| {
            other.some("value") && matches!(other.text("why").as_str(), LIFE_COUNT_STANDS | SNMP_TOTAL_STANDS)
        });
        others
    }

    /// Whether a device's learned mono and colour meters were left out of its last reading.
    pub fn has_unfit_split(&self) -> bool {
        self.list("others").iter().any(|other| other.text("why") == CHECKED_SPLIT_DOES_NOT_FIT)
    }

    /// The text of [`MeterView::used`] for the meter at the path `meter`.
    fn describe_usage(&self, meter: &str) -> String {
        let field = |key: &str| self.value(&format!("{meter}.{key}")).and_then(Value::as_u64);
        let Some(used) = field("used") else { return String::new() };

        // The page names any other unit below the counters.
        let in_pages = matches!(self.text("counters.unit").as_str(), "" | "impressions");
        let amount = if in_pages { counted(&used, "page") } else { grouped(&used) };
        let used = amount + " since first seen";

        let resets = field("epoch").unwrap_or(1).saturating_sub(1) + field("wraps").unwrap_or(0);
        if resets == 0 { used } else { format!("{used}, reset {}", counted(&resets, "time")) }
    }

    /// The label and value of each of a device's other attributes that is known.
    pub fn facts(&self) -> Vec<(&'static str, String)> {
        let known = FACT_LABELS.iter().map(|(key, name)| match *key {
            "via" => (*name, protocol_names(&self.text(key))),
            _ => (*name, self.text(key)),
        });
        known.filter(|(_, value)| !value.is_empty() && value != ANY_ZONE).collect()
    }

    /// Each field of a device, and where its value came from.
    pub fn sources(&self) -> Vec<(String, String)> {
        let sources = self.value("sources").and_then(Value::as_object).into_iter().flatten();
        sources
            .map(|(field, from)| (field_label(field), from.as_str().unwrap_or_default().to_owned()))
            .collect()
    }

    /// For a value that was reported but not used, the label of its field.
    pub fn field(&self) -> String {
        field_label(&self.text("field"))
    }

    fn source(&self, field: &str) -> String {
        let from = self.value("sources").and_then(|sources| sources.get(field)).and_then(Value::as_str);
        from.map(|from| format!("from {from}")).unwrap_or_default()
    }

    /// The CSS class for a device's status, or for the state of a supply, an alert, a segment or a unit.
    pub fn tone(&self) -> &'static str {
        let word = if self.known("status") { self.text("status") } else { self.text("state") };
        match word.as_str() {
            "idle" | "printing" | "warmup" | "ok" | "some" | "unlimited" => "good",
            "cleared" | "sweeping" | "swept" | "accepted" | "automatic" => "good",
            "low" | "proposed" => "warn",
            "stopped" | "empty" | "open" | "unassigned" => "bad",
            _ => "off",
        }
    }

    /// The CSS classes of a supply's bar, from its colorant and the state that the device reports. The level does not
    /// matter: 14 % may be plenty.
    pub fn bar_classes(&self) -> String {
        let color = self.text("color");
        let ink =
            ["black", "cyan", "magenta", "yellow"].into_iter().find(|ink| *ink == color).unwrap_or("plain");
        format!("{ink} {}", self.tone())
    }

    /// A supply's state as a phrase that can stand alone.
    pub fn left(&self) -> String {
        match self.text("state").as_str() {
            "some" => "some left".to_owned(),
            "unknown" => "Not reported".to_owned(),
            state => state.to_owned(),
        }
    }

    /// The empty part of a supply's bar, in per cent.
    pub fn empty_percent(&self) -> u64 {
        100_u64.saturating_sub(self.value("percent").and_then(Value::as_u64).unwrap_or(0))
    }

    /// A supply's level and capacity in its own unit; empty if that adds nothing to the percentage.
    pub fn amount(&self) -> String {
        if self.text("unit") == "percent" || !self.known("level") || !self.known("max") {
            return String::new();
        }

        let amount = format!("{} of {} {}", self.number("level"), self.number("max"), self.text("unit"));
        amount.trim_end().to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn alternative_page_total_is_shown_as_disputed_only_if_neither_total_is_confirmed() {
        let other = |value: u64, why: &str| json!({"field": "counters.total", "value": value, "why": why});
        let others = [other(7, LIFE_COUNT_STANDS), other(0, LIFE_COUNT_STANDS), other(8, "as on the panel")];
        let disputed = JsonRow(json!({"others": others})).disputed_totals();
        assert_eq!(Vec::from_iter(disputed.iter().map(|other| other.number("value"))), ["7"]);
    }

    #[test]
    fn device_view_leaves_out_missing_counters_and_fields() {
        let device = JsonRow(json!({"counters": {"total": 12345, "unit": "sheets"}, "mac": null,
            "sources": {"counters.total": "1.3.6"}, "via": ["snmpv2c", "http"]}));

        let value = "12\u{202f}345".to_owned();
        let source = "from 1.3.6".to_owned();
        assert_eq!(device.meters(), [MeterView { name: "Total", value, used: String::new(), source }]);
        assert_eq!(device.facts(), [("Read with", "SNMPv2c, HTTP".to_owned())]);
        assert_eq!(device.sources(), [("Total".to_owned(), "1.3.6".to_owned())]);
        assert!(!device.known("mac") && !device.is("late") && device.list("supplies").is_empty());
        assert_eq!(device.number("counters.mono"), "");
    }

    #[test]
    fn device_view_shows_a_meters_pages_since_first_seen_and_number_of_resets() {
        let used = |meter: Value| {
            let device = JsonRow(json!({"counters": {"total": 70}, "meters": {"total": meter}}));
            device.meters().remove(0).used
        };

        assert_eq!(
            used(json!({"epoch": 1, "wraps": 0, "used": 1234})),
            "1\u{202f}234 pages since first seen"
        );

        let twice = used(json!({"epoch": 2, "wraps": 1, "used": 130}));
        assert_eq!(twice, "130 pages since first seen, reset 2 times");

        let plotter = json!({"counters": {"total": 70, "unit": "feet"}, "meters": {"total": {"used": 9}}});
        assert_eq!(JsonRow(plotter).meters()[0].used, "9 since first seen");
    }

    #[test]
    fn device_title_falls_back_to_address_then_id() {
        let title = |device: Value| JsonRow(device).title();
        assert_eq!(title(json!({"vendor": "HP", "model": "HP LaserJet"})), "HP LaserJet");
        assert_eq!(title(json!({"vendor": "OKI", "model": "C650"})), "OKI C650");
        assert_eq!(title(json!({"vendor": "OKI"})), "OKI");
        assert_eq!(title(json!({"id": "d1", "address": "10.0.0.9"})), "10.0.0.9");
        assert_eq!(title(json!({"id": "d1"})), "d1");
        assert_eq!(JsonRow(json!({"id": "d1"})).heading(), "Unknown model");
    }

    #[test]
    fn supply_bar_colour_follows_the_reported_state() {
        let supply = |percent: u8, state: &str| {
            JsonRow(json!({"color": "cyan", "percent": percent, "state": state})).bar_classes()
        };
        assert_eq!(supply(14, "ok"), "cyan good");
        assert_eq!(supply(14, "low"), "cyan warn");
        assert_eq!(supply(0, "empty"), "cyan bad");
        assert_eq!(JsonRow(json!({"color": "photo gray"})).bar_classes(), "plain off");
    }

    #[test]
    fn supply_amount_is_shown_only_if_it_adds_to_the_percentage() {
        let supply = |unit: &str| JsonRow(json!({"level": 12300, "max": 15000, "unit": unit})).amount();
        assert_eq!(supply("impressions"), "12\u{202f}300 of 15\u{202f}000 impressions");
        assert_eq!(supply("percent"), "");
        assert_eq!(JsonRow(json!({"level": 3, "unit": "impressions"})).amount(), "");
    }
}
