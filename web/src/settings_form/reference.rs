//! Generator of `docs/settings.md`: the text of `reference.txt`, with the schema's keys in place of each `{table}`.

use super::schema::SECTIONS;
use super::spec::{FieldKind, FieldSpec};

/// The reference of the settings, in Markdown.
pub fn reference() -> String {
    let expand = |line: &str| match line.strip_prefix('{').and_then(|rest| rest.strip_suffix('}')) {
        Some(path) => {
            let sections = SECTIONS.into_iter().filter(|section| section.path == path);
            sections
                .flat_map(|section| section.fields)
                .filter(|field| field.name == field.key)
                .map(describe_key)
                .collect()
        }
        None => format!("{line}\n"),
    };
    include_str!("reference.txt").lines().map(expand).collect()
}

/// The Markdown list item for one key.
fn describe_key(field: &FieldSpec) -> String {
    let default = default_as_toml(field).map(|value| format!(" (`{value}`)")).unwrap_or_default();

    let options = match field.kind {
        FieldKind::Choice(options) | FieldKind::Set(options) if options.len() > 1 => options,
        _ => &[],
    };
    let option = |(value, label): &(&str, &str)| match field.doc {
        "" => format!("`\"{value}\"` ({})", label[..1].to_lowercase() + &label[1..]),
        _ => format!("`\"{value}\"`"),
    };
    // A flag's values have no quotes, so its own text names them.
    let is_text = |(value, _): &&(&str, &str)| !["", "true", "false"].contains(value);
    let options: Vec<String> = options.iter().filter(is_text).map(option).collect();

    let text = match (field.doc, options.join(", ").as_str()) {
        ("", "") => format!("{}. {}", field.label, field.hint),
        ("", options) => format!("{}: {options}. {}", field.label, field.hint),
        (doc, "") => doc.to_owned(),
        (doc, options) => format!("{options}. {doc}"),
    };
    format!("- `{}`{default}: {}\n", field.key, text.trim_end())
}

fn default_as_toml(field: &FieldSpec) -> Option<String> {
    match (field.kind, field.default) {
        // An empty list would not mean the same as no key.
        _ if field.is_required || field.kind == FieldKind::Lines && !field.empty_means.is_empty() => None,
        (FieldKind::Flag, default) => Some((default == "true").to_string()),
        (FieldKind::Lines | FieldKind::Names | FieldKind::Numbers | FieldKind::Set(_), items) => {
            Some(format!("[{items}]"))
        }
        (_, "") => None,
        (FieldKind::Number, number) => Some(number.to_owned()),
        (_, text) => Some(format!("\"{text}\"")),
    }
}
