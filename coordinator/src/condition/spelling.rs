//! The spellings under which a text in a condition matches a field: vendors, colours, networks and keywords.

use ipnet::IpNet;
use quire_proto::address::{Exclusion, ScanTarget};
use quire_proto::input::{self, TargetKind, fold_word};

use crate::condition::field::{DeviceField, Field, SupplyField, UnitField};
use crate::condition::lexer::{ConditionToken, tokenize_spans};
use crate::condition::literals::{compared_field, field_at};

/// Pairs of an alias and the vendor name that readings use, both folded. Only aliases with a different first word are
/// listed.
const VENDOR_ALIASES: [(&str, &str); 15] = [
    ("hewlettpackard", "hp"),
    ("seikoepson", "epson"),
    ("minolta", "konicaminolta"),
    ("km", "konicaminolta"),
    ("fx", "fujixerox"),
    ("okidata", "oki"),
    ("kyoceramita", "kyocera"),
    ("toshibatec", "toshiba"),
    ("triumphadler", "utax"),
    ("tatriumphadler", "utax"),
    ("tautax", "utax"),
    ("sindoricoh", "sindoh"),
    ("tally", "tallygenicom"),
    ("zebranet", "zebra"),
    ("ztc", "zebra"),
];

/// The words that make up the colour names of toners and inks.
const COLOR_WORDS: [&str; 30] = [
    "black",
    "cyan",
    "magenta",
    "yellow",
    "gray",
    "red",
    "green",
    "blue",
    "orange",
    "violet",
    "purple",
    "pink",
    "brown",
    "white",
    "gold",
    "silver",
    "clear",
    "transparent",
    "gloss",
    "light",
    "dark",
    "photo",
    "matte",
    "vivid",
    "chromatic",
    "fluorescent",
    "neon",
    "tri",
    "multi",
    "color",
];

/// The units of supply levels: the words for RFC 3805's units, and those of IPP's `printer-supply`.
const SUPPLY_UNITS: [&str; 21] = [
    "percent",
    "impressions",
    "sheets",
    "items",
    "hours",
    "feet",
    "meters",
    "micrometers",
    "characters",
    "lines",
    "dot-rows",
    "inches/10000",
    "ounces/1000",
    "grams/10",
    "fluid-ounces/100",
    "milliliters/10",
    "tenThousandthsOfInches",
    "thousandthsOfOunces",
    "tenthsOfGrams",
    "hundrethsOfFluidOunces",
    "tenthsOfMilliliters",
];

/// A text of a condition, prepared for comparison with a field that has several spellings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum TextPattern {
    /// Matches the addresses and prefixes inside these.
    Networks(Vec<IpNet>),
    /// The name's [`vendor_keys`].
    Vendor(Vec<String>),
    /// The colour's [`color_words`].
    Color(Vec<String>),
}

impl TextPattern {
    /// `None` where the field is compared as plain text.
    pub(super) fn new(field: Field, text: &str) -> Option<TextPattern> {
        match field {
            _ if is_address(field) => parse_networks(text).map(TextPattern::Networks),
            Field::Device(DeviceField::Vendor) => Some(TextPattern::Vendor(vendor_keys(text))),
            Field::Supply(SupplyField::Color) => Some(TextPattern::Color(color_words(text))),
            _ => None,
        }
    }

    pub(super) fn matches(&self, value: &str) -> bool {
        match self {
            TextPattern::Networks(networks) => {
                let value =
                    value.parse::<std::net::IpAddr>().map(IpNet::from).or_else(|_| value.parse::<IpNet>());
                value.is_ok_and(|value| networks.iter().any(|network| network.contains(&value)))
            }
            TextPattern::Vendor(keys) => {
                let value_keys = vendor_keys(value);
                let starts_with =
                    |name: &[String], start: &[String]| start.last().is_some_and(|key| name.contains(key));
                starts_with(keys, &value_keys) || starts_with(&value_keys, keys)
            }
            TextPattern::Color(words) => color_words(value) == *words,
        }
    }
}

fn is_address(field: Field) -> bool {
    matches!(field, Field::Device(DeviceField::Address) | Field::Unit(UnitField::Segment))
}

/// Parses a list of addresses, prefixes and ranges. A port is ignored, because listings show addresses with one.
pub fn parse_networks(text: &str) -> Option<Vec<IpNet>> {
    let mut networks = Vec::new();
    for target in input::parse_targets(text).ok()? {
        let TargetKind::Addresses(word) = target.kind else { return None };
        match word.parse() {
            Ok(ScanTarget::Host(host, _)) => networks.push(host.into()),
            _ => networks.extend(word.parse::<Exclusion>().ok()?.0),
        }
    }
    (!networks.is_empty()).then_some(networks)
}

/// The folded first word of a name, its first two words, and so on. Two names mean the same vendor if one is the start
/// of the other: `Kyocera` and `KYOCERA Document Solutions`.
fn vendor_keys(name: &str) -> Vec<String> {
    let mut keys: Vec<String> = Vec::new();
    for word in name.split([' ', '-', '_', ',']).map(fold_word).filter(|word| !word.is_empty()) {
        let key = format!("{}{word}", keys.last().map_or("", String::as_str));
        let alias = VENDOR_ALIASES.iter().find(|(alias, _)| *alias == key);
        keys.push(alias.map_or(key, |(_, vendor)| (*vendor).to_owned()));
    }
    keys
}

/// The words of a colour as readings spell them.
fn color_words(text: &str) -> Vec<String> {
    let spelled = |word: String| match word.as_str() {
        "grey" => "gray".to_owned(),
        "colour" => "color".to_owned(),
        "k" | "bk" => "black".to_owned(),
        "c" => "cyan".to_owned(),
        "m" => "magenta".to_owned(),
        "y" => "yellow".to_owned(),
        _ => word,
    };
    text.split([' ', '-', '_']).map(fold_word).filter(|word| !word.is_empty()).map(spelled).collect()
}

/// Why the field can never equal this text, or never contain it if `partial` is set. Earlier releases accepted such
/// rules.
pub(super) fn never_matches(field: Field, text: &str, partial: bool) -> Option<String> {
    let is_among = |known: &[&str], word: &str| {
        let word = word.trim().to_lowercase();
        known
            .iter()
            .map(|known| known.to_lowercase())
            .any(|known| known == word || (partial && known.contains(&word)))
    };

    let advice = match field {
        Field::Supply(SupplyField::Color) => {
            let words = color_words(text);
            if !words.is_empty() && words.iter().all(|word| is_among(&COLOR_WORDS, word)) {
                return None;
            }
            format!(
                "it is one of {}, …; for a rare colour use `supply.name contains`",
                COLOR_WORDS[..9].join(", ")
            )
        }
        Field::Supply(SupplyField::Unit) => {
            if is_among(&SUPPLY_UNITS, text) {
                return None;
            }
            format!("it is one of {}", SUPPLY_UNITS.join(", "))
        }
        _ if is_address(field) => {
            let is_fragment = partial && text.chars().all(|c| c.is_ascii_hexdigit() || ".:/".contains(c));
            if is_fragment || parse_networks(text).is_some() {
                return None;
            }
            "write an address, a prefix or a range, such as \"10.1.0.0/24\"".to_owned()
        }
        _ => return None,
    };

    Some(format!("`{}` is never \"{text}\": {advice}", field.name()))
}

/// Rewrites a condition in the spelling that every release parses: `"Door Open"` becomes `"door-open"`, `3 days`
/// becomes `3d`, and `device.address in` becomes `device.address ==`. `None` if the text cannot be tokenized.
pub(crate) fn normalize_condition(text: &str) -> Option<String> {
    let chars: Vec<char> = text.chars().collect();
    let tokens = tokenize_spans(text).ok()?;

    let mut out = String::new();
    let mut copied_to = 0;
    for (index, (span, token)) in tokens.iter().enumerate() {
        let typed: String = chars[span.clone()].iter().collect();
        let replacement = match token {
            ConditionToken::Span(ms) if !input::is_compact_duration(&typed) => {
                Some(input::format_duration_ms(*ms))
            }
            ConditionToken::Name(name) if name == "in" => {
                let has_text = matches!(tokens.get(index + 1), Some((_, ConditionToken::Text(_))));
                let follows_address = field_at(&tokens, index.checked_sub(1)).is_some_and(is_address);
                (follows_address && has_text).then(|| "==".to_owned())
            }
            ConditionToken::Text(word) => {
                let allowed =
                    compared_field(&tokens, index).and_then(Field::allowed_words).unwrap_or_default();
                let canonical = allowed.into_iter().find(|known| fold_word(known) == fold_word(word));
                canonical.filter(|known| known != word).map(|known| format!("\"{known}\""))
            }
            _ => None,
        };

        out.extend(&chars[copied_to..span.start]);
        out.push_str(&replacement.unwrap_or(typed));
        copied_to = span.end;
    }

    out.extend(&chars[copied_to..]);
    Some(out)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::condition::AlertCondition;
    use crate::condition::field::FieldValue;
    use crate::settings::Settings;

    #[test]
    fn alert_condition_strings_match_in_any_common_spelling() {
        for (condition, value, wanted) in [
            ("supply.color == 'Black'", "black", true),
            ("supply.color == 'Light-Grey'", "light gray", true),
            ("supply.color != 'K'", "black", false),
            ("supply.color == 'cyan'", "light cyan", false),
            ("device.serial == 'cnbf750001'", "CNBF750001", true),
            ("device.location == 'BU\u{308}RO'", "Büro", true),
            ("device.vendor == 'hp'", "HP", true),
            ("device.vendor == 'Hewlett-Packard Company'", "HP", true),
            ("device.vendor contains 'hewlett packard'", "HP", true),
            ("device.vendor == 'KonicaMinolta'", "Konica Minolta", true),
            ("device.vendor == 'Xerox'", "Fuji Xerox", false),
            ("device.vendor == 'Del'", "Dell", false),
            ("device.address == '10.1.0.0/24'", "10.1.0.77", true),
            ("device.address == '10.1.0.0/24'", "10.1.1.77", false),
            ("device.address != '10.1.0.0/24'", "10.1.0.77", false),
            ("device.address != '10.1.0.1 - 50, 10.2.*'", "10.1.0.77", true),
            ("device.address contains '10.1.*'", "10.1.0.77", true),
            ("device.address contains '10.1.0.7'", "10.1.0.77", true),
            ("device.address == '10.1.0.77:161'", "10.1.0.77", true),
            ("device.address == 'FD00:0::/64'", "fd00::7", true),
            ("unit.segment == '10.1.0.0/16'", "10.1.4.0/24", true),
        ] {
            let holds = AlertCondition::parse(condition).unwrap().holds(&|_| FieldValue::Text(value.into()));
            assert_eq!(holds, Some(wanted), "{condition} of {value}");
        }
    }

    #[test]
    fn alert_rule_that_can_never_match_is_refused_only_in_new_settings() {
        for (when, wanted) in [
            ("supply.color == \"blak\"", "`supply.color` is never \"blak\": it is one of black, "),
            ("supply.color contains \"blak\"", "`supply.color` is never \"blak\""),
            ("supply.unit != \"litres\"", "`supply.unit` is never \"litres\""),
            ("device.address == \"10.1.0\"", "write an address, a prefix or a range"),
        ] {
            let text = format!("[[alert]]\nname = \"a\"\nwhen = '{when}'\nnotify = []\n");
            let message = Settings::parse_new(&text).unwrap_err().to_string();
            assert!(message.starts_with("line 3: ") && message.contains(wanted), "{message}");
            assert_eq!(Settings::parse(&text).unwrap().alerts.len(), 1, "{when}");
        }
    }

    #[test]
    fn alert_conditions_are_normalized_to_the_spelling_that_every_release_parses() {
        for (typed, wanted) in [
            (
                "status == 'Idle' || 'Door Open' in conditions",
                "status == \"idle\" || \"door-open\" in conditions",
            ),
            (
                "device.silent_for > 3 days && device.silent_for < 1.5w",
                "device.silent_for > 3d && device.silent_for < 10d12h",
            ),
            ("device.address in '10.1.0.0/24'", "device.address == '10.1.0.0/24'"),
            ("device.name == 'Idle' && status != 'idle' && device.silent_for > 90m", ""),
        ] {
            assert_eq!(normalize_condition(typed).unwrap(), if wanted.is_empty() { typed } else { wanted });
        }
    }
}
