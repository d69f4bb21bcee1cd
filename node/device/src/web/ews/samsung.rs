//! Parsers for new and old Samsung SyncThru, on which HP Laser and Xerox 3020/3025 are also built.

use quire_proto::reading::SupplyKind;

use super::{
    COLOR, COPIES, DUPLEX, EwsPage, EwsPageSpec, EwsParser, FAXES, MONO, PRINTS, PageSupply, ReadingBuilder,
    SCANS, TOTAL, html, number,
};

pub(super) static SYNCTHRU: EwsParser = EwsParser {
    id: "syncthru",
    brands: &["Samsung", "HP", "Xerox"],
    pages: &[
        EwsPageSpec::plain(&["/sws/app/information/home/home.json"]),
        EwsPageSpec::plain(&["/sws/app/information/counters/counters.json"]),
    ],
    parse: read_syncthru,
};

pub(super) static SYNCTHRU_OLD: EwsParser = EwsParser {
    id: "syncthru-old",
    brands: &["Samsung"],
    pages: &[
        EwsPageSpec::plain(&["/home.htm"]),
        EwsPageSpec::plain(&["/Information/supplies_status.htm"]),
        EwsPageSpec::plain(&["/Settings/Protocols/general_protocols.htm"]),
    ],
    parse: read_old,
};

const COLORS: [&str; 4] = ["black", "cyan", "magenta", "yellow"];

/// Maximum nesting depth and number of values of a file. Captured files have 3 and about 150.
const MAX_DEPTH: usize = 16;
const MAX_VALUES: usize = 5_000;
/// Keys are truncated to this length, because every value below a key repeats it. No key that is used is this long.
const MAX_KEY_CHARS: usize = 64;

/// The leaf values of a JavaScript object that is not valid JSON: it has unquoted keys, either kind of quotes, and
/// line breaks in strings. Each value comes with its keys, joined by dots.
fn leaves(text: &str) -> Vec<(String, String)> {
    let mut found = Vec::new();
    let mut path: Vec<String> = Vec::new();
    let mut word = String::new();
    let mut key: Option<String> = None;

    let mut chars = text.chars();
    while let Some(character) = chars.next() {
        match character {
            '"' | '\'' => read_string(&mut chars, character, &mut word),
            ':' => key = Some(std::mem::take(&mut word).trim().chars().take(MAX_KEY_CHARS).collect()),
            '{' | '[' if path.len() < MAX_DEPTH => {
                path.push(key.take().unwrap_or_default());
                word.clear();
            }
            '{' | '[' => return found,
            ',' | '}' | ']' => {
                let value = std::mem::take(&mut word).trim().to_owned();
                if let Some(key) = key.take() {
                    let keys = path.iter().chain([&key]).filter(|part| !part.is_empty());
                    found.push((keys.map(String::as_str).collect::<Vec<_>>().join("."), value));
                }

                if character != ',' {
                    path.pop();
                }
                if found.len() >= MAX_VALUES {
                    return found;
                }
            }
            other => word.push(other),
        }
    }

    found
}

/// Appends the rest of a string, in which a backslash may escape the `quote`.
fn read_string(chars: &mut std::str::Chars<'_>, quote: char, word: &mut String) {
    while let Some(character) = chars.next().filter(|character| *character != quote) {
        if character == '\\' && chars.as_str().starts_with([quote, '\\']) {
            word.extend(chars.next());
        } else {
            word.push(character);
        }
    }
}

/// The first leaf with this key; empty if there is none.
fn value_of<'a>(leaves: &'a [(String, String)], key: &str) -> &'a str {
    leaves.iter().find(|(known, _)| known == key).map_or("", |(_, value)| value.as_str())
}

fn read_syncthru(pages: &[EwsPage], builder: &mut ReadingBuilder) {
    for page in pages {
        let leaves = leaves(&page.text);
        builder.set_source(&page.path);
        read_identity_and_display(&leaves, builder);
        read_supplies(&leaves, builder);
        read_counters(&leaves, builder);
    }
}

fn read_identity_and_display(leaves: &[(String, String)], builder: &mut ReadingBuilder) {
    let model = value_of(leaves, "identity.model_name");
    builder.model(model);
    // A rebranded device has the other brand or its product line in the model name.
    let other_brands = ["HP", "Xerox", "WorkCentre", "Phaser", "Dell", "Lexmark"];
    if !model.is_empty() && !other_brands.iter().any(|other| model.contains(other)) {
        builder.vendor("Samsung");
    }

    builder.serial(value_of(leaves, "identity.serial_num"));
    builder.serial(value_of(leaves, "GXI_SYS_SERIAL_NUM"));
    builder.name(value_of(leaves, "identity.host_name"));
    builder.location(value_of(leaves, "identity.location"));
    builder.mac(value_of(leaves, "identity.mac_addr"));

    let lines = ["status.status1", "status.status2", "status.status3", "status.status4"];
    builder.display(&lines.map(|key| value_of(leaves, key)).join(" "));
}

fn read_supplies(leaves: &[(String, String)], builder: &mut ReadingBuilder) {
    if COLORS.map(|color| value_of(leaves, &format!("toner_{color}.opt"))) == ["1", "0", "0", "0"] {
        builder.black_only();
    }

    for (part, kind) in [("toner", SupplyKind::Toner), ("drum", SupplyKind::Drum)] {
        // `drum_color` is one imaging unit for all colours.
        for color in COLORS.into_iter().chain(["color"]) {
            // `opt: 1` means that the part is fitted. The others are listed with meaningless levels.
            if value_of(leaves, &format!("{part}_{color}.opt")) != "1" {
                continue;
            }

            let percent = value_of(leaves, &format!("{part}_{color}.remaining")).parse().ok();
            let name = format!("{color} {part}");
            let color = COLORS.contains(&color).then_some(color);
            builder.supply(PageSupply { name: &name, kind, color, percent, state: None });
        }
    }
}

fn read_counters(leaves: &[(String, String)], builder: &mut ReadingBuilder) {
    let count = |key: &str| number(value_of(leaves, key));
    let total = count("GXI_BILLING_TOTAL_IMP_CNT");
    builder.count(TOTAL, total);
    builder.count(PRINTS, count("GXI_BILLING_PRINT_TOTAL_IMP_CNT"));
    builder.count(COPIES, count("GXI_BILLING_COPY_TOTAL_IMP_CNT"));
    builder.count(FAXES, count("GXI_BILLING_FAX_TOTAL_IMP_CNT"));
    builder.count(SCANS, count("GXI_BILLING_SEND_TO_TOTAL_CNT"));

    let part = |kind: &str| count(&format!("GXI_BILLING_{kind}_TOTAL_CNT"));
    let sum = |kinds: [&str; 2]| kinds.into_iter().filter_map(part).reduce(|one, other| one + other);
    let Some(mono) = sum(["SIMPLEX_BW", "DUPLEX_BW"]) else { return };
    let color = sum(["SIMPLEX_COLOR", "DUPLEX_COLOR"]);
    if !leaves.iter().any(|(key, _)| key.contains("PLEX_COLOR")) {
        builder.black_only();
    }

    // The two-sided parts count sides or sheets. Parts that do not add up to the total either way count something else.
    let backs = ["DUPLEX_BW", "DUPLEX_COLOR"].map(|kind| part(kind).unwrap_or(0));
    for [mono_backs, color_backs] in [[0, 0], backs] {
        let mono = mono + mono_backs;
        let color = color.map(|color| color + color_backs);
        if Some(mono + color.unwrap_or(0)) == total {
            builder.count(MONO, Some(mono));
            builder.count(COLOR, color);
            builder.count(DUPLEX, sum(["DUPLEX_BW", "DUPLEX_COLOR"]));
        }
    }
}

fn read_old(pages: &[EwsPage], builder: &mut ReadingBuilder) {
    for page in pages {
        builder.set_source(&page.path);
        let document = html::document(&page.text);
        if let Some(model) = html::first_text(&document, "font.lcdFont") {
            builder.model(&model);
            builder.vendor("Samsung");
        }

        for color in COLORS {
            if let Some(percent) = script_number(&page.text, &format!("{color}TonerPer")) {
                let name = format!("{color} toner");
                let kind = SupplyKind::Toner;
                builder.supply(PageSupply {
                    name: &name,
                    kind,
                    color: Some(color),
                    percent: Some(percent),
                    state: None,
                });
            }
        }

        let field = |name: &str| {
            let fields = html::select_all(&document, &format!("input[name='{name}']"));
            fields.first().and_then(|field| field.value().attr("value")).unwrap_or_default().to_owned()
        };
        builder.name(&field("GSI_PS_NAME"));
        builder.location(&field("GSI_PS_DESC"));

        for row in html::select_all(&document, "tr") {
            let cells = html::select_below(row, "td");
            if let [label, value] = cells.as_slice()
                && html::text(*label).contains("MAC")
            {
                builder.mac(&html::text(*value));
            }
        }
    }
}

/// The number in a statement such as `var BlackTonerPer = 66;`. Case is ignored.
fn script_number(text: &str, name: &str) -> Option<u8> {
    let lower = text.to_ascii_lowercase();
    let name = name.to_ascii_lowercase();
    let name_end = lower.match_indices(&format!("var {name}")).next()?.0 + "var ".len() + name.len();
    let value = lower[name_end..].trim_start().strip_prefix('=')?;
    value.split(';').next()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn syncthru_parser_reads_javascript_objects_that_are_not_valid_json() {
        let text = "{ a: 1, b: { 'c' : \"x,\n y:{\", d: '' }, e: [ [\"Bin\", 100, 0] ], f:{opt: 2} , g:7 }";
        let leaves = leaves(text);
        let value = |key: &str| leaves.iter().find(|(k, _)| k == key).map(|(_, v)| v.as_str());

        assert_eq!(value("a"), Some("1"));
        assert_eq!(value("b.c"), Some("x,\n y:{"));
        assert_eq!(value("b.d"), Some(""));
        assert_eq!(value("f.opt"), Some("2"));
        assert_eq!(value("g"), Some("7"));
    }

    #[test]
    fn syncthru_parser_gives_no_values_for_endlessly_nested_objects() {
        assert!(leaves(&"{a:[".repeat(100_000)).is_empty());
    }

    #[test]
    fn syncthru_parser_truncates_a_long_key_in_the_path_of_each_nested_value() {
        let leaves = leaves(&format!("{{ {}: {{ {}", "k".repeat(10_000), "a: 1, ".repeat(MAX_VALUES)));
        assert_eq!(leaves.len(), MAX_VALUES);
        assert!(
            leaves.iter().all(|(key, _)| key.len() <= MAX_KEY_CHARS + ".a".len()),
            "{}",
            leaves[0].0.len()
        );
    }
}
