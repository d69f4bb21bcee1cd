//! The text of a learned profile, which is a header without code.
//!
//! Invariant: a device's text enters it only if it cannot end its line or its quotes.

use std::sync::Arc;

use data_encoding::HEXLOWER;
use quire_proto::learn::proof;
use quire_proto::oid::Oid;
use quire_proto::reading::Reading;
use quire_snmp::VarBind;
use ring::digest::{SHA256, digest};

use super::search::FoundSplit;
use super::tree::{KeyedColumn, SumParts, VendorTree, means};
use super::{LearnError, LearnedMeter, LearnedProfile, siblings};
use crate::mib::checked_split::{ABOUT_CONFIRMED, ABOUT_LEARNED};
use crate::mib::{brand, oids};
use crate::read::answers::SnmpAnswers;
use crate::script::Profile;

/// Above the built-in profiles.
const PRIORITY: i64 = 10;
/// The room that the prefix and the hash leave in a profile's name.
const MAX_MODEL_CHARS: usize = 27;

/// The header lines of one counter.
struct CounterLines {
    table: Option<String>,
    counter: String,
    /// For [`LearnedMeter::objects`].
    objects: String,
}

pub(super) fn write_profile(
    tree: &VendorTree<'_>,
    split: &FoundSplit,
    before: &Reading,
    active: &[Arc<Profile>],
    proof: &'static str,
) -> Result<LearnedProfile, LearnError> {
    let model =
        before.facts.model.clone().filter(|model| !model.contains(char::is_control)).unwrap_or_default();
    let rule = match_rule(tree, &model).ok_or(LearnError::NoModel)?;
    let name = profile_name(&model, &rule);
    let previous = active.iter().find(|profile| profile.name == name);
    let version =
        previous.and_then(|profile| profile.version.parse::<u32>().ok()).unwrap_or(0).saturating_add(1);

    // Other printers of the model may count twice the share of jams and reports.
    let sum = tree.sum(&split.mono) + tree.sum(&split.color);
    let total = before.counters.total.unwrap_or(sum);
    let percent = 1 + total.saturating_sub(sum) * 200 / total.max(1);
    let for_model = if model.is_empty() { String::new() } else { format!(" for {model}") };

    let mut lines =
        vec![format!("name: {name}"), format!("version: {version}"), format!("about: {ABOUT_LEARNED}")];
    if proof::confirms(proof) {
        lines.push(format!("about: {ABOUT_CONFIRMED}"));
    }
    lines.extend([
        format!("priority: {PRIORITY}"),
        format!("match: {rule}"),
        format!("check-split: {percent}%{for_model}"),
    ]);

    let mut last_table = None;
    let mut add_counter = |counter: &str, parts: &SumParts| {
        let written = counter_lines(tree, split, counter, parts);
        if written.table != last_table {
            lines.extend(written.table.clone());
            last_table = written.table;
        }
        lines.push(written.counter);
        LearnedMeter { value: tree.sum(parts), objects: written.objects }
    };
    if let Some(total) = &split.total {
        add_counter("total", total);
    }
    let mono = add_counter("mono", &split.mono);
    let color = add_counter("color", &split.color);

    let source = lines.iter().map(|line| format!("//! {line}\n")).collect();
    Ok(LearnedProfile { name, model, source, total, mono, color, proof, present: None })
}

/// Selects the model as narrowly as the standard objects allow. A whole description may contain a serial number.
fn match_rule(tree: &VendorTree<'_>, model: &str) -> Option<String> {
    let standard = tree.objects.iter().filter(|(oid, _)| oids::enterprise(oid).is_none());
    let varbinds: Vec<VarBind> =
        standard.map(|(oid, value)| VarBind { oid: oid.clone(), value: value.clone() }).collect();
    let answers = SnmpAnswers::from_varbinds(&varbinds);

    let text = model.split(" and ").next().unwrap_or_default();
    let descriptions =
        [("device-descr", brand::device_descr(&answers)), ("descr", brand::sys_descr(&answers))];
    let by_text = descriptions.into_iter().find_map(|(term, description)| {
        let has_model = !text.is_empty() && description?.0.to_lowercase().contains(&text.to_lowercase());
        has_model.then(|| format!("{term} {text}"))
    });

    let by_id = brand::sys_object_id(&answers).map(|oid| format!("object-id {}", short_oid(&oid)));
    let by_family = || brand::family_ids(&answers).first().map(|family| format!("family {family}"));
    by_id.into_iter().chain(by_text).reduce(|one, other| format!("{one} and {other}")).or_else(by_family)
}

/// The hash separates models whose names differ only in what a profile's name cannot hold.
fn profile_name(model: &str, rule: &str) -> String {
    let mut words = siblings::words(model);
    words.retain(|word| word.is_ascii());
    let short_model: String = words.join("-").chars().take(MAX_MODEL_CHARS).collect();

    let hash = digest(&SHA256, format!("{model}\n{rule}").as_bytes());
    format!("learned-{short_model}-{}", HEXLOWER.encode(&hash.as_ref()[..2])).replace("--", "-")
}

fn short_oid(oid: &Oid) -> String {
    let text = oid.to_string();
    text.strip_prefix("1.3.6.1.4.1.").map_or(text.clone(), |rest| format!("E.{rest}"))
}

/// Names rows by label or type where that is possible, because their indexes vary with a printer's options.
fn counter_lines(tree: &VendorTree<'_>, split: &FoundSplit, counter: &str, parts: &SumParts) -> CounterLines {
    let oids: Vec<String> = parts.iter().map(short_oid).collect();
    let objects = oids.join(" + ");

    if let Some(column) = parts.first().and_then(|oid| tree.labels(oid)) {
        let values = short_oid(&column.values);
        // A sum of all rows needs no labels, so reads do not request them.
        if column.rows.keys().eq(parts) {
            let table = Some(format!("table: types {values} values {values}"));
            return CounterLines {
                table,
                counter: format!("sum {counter}: all"),
                objects: format!("all rows of {values}"),
            };
        }

        let can_quote = |label: &&String| {
            !label.is_empty() && !label.contains(|c: char| c.is_control() || "\"|".contains(c))
        };
        // Rows that each have both meters may be the accounts of users, whose names must stay on the node.
        let rows_are_counters = split.mono.union(&split.color).all(|oid| column.rows.contains_key(oid));
        let has_total_label =
            parts.iter().all(|oid| column.rows.get(oid).is_some_and(|label| means(label, "total")));
        if (rows_are_counters || has_total_label)
            && let Some(labels) = row_keys(&column, parts).filter(|labels| labels.iter().all(can_quote))
        {
            let names: Vec<String> = labels.iter().map(|label| format!("\"{label}\"")).collect();
            let table = Some(format!("table: names {} values {values}", short_oid(&column.keys)));
            return CounterLines {
                table,
                counter: format!("rows {counter}: {}", write_sum(&names)),
                objects: names.join(" + "),
            };
        }
    }

    // If the meters are in different columns, an earlier column is more likely a counter than a type.
    if let Some(column) = parts.first().and_then(|oid| tree.types(oid))
        && row_keys(&column, &(&split.mono | &split.color)).is_some()
        && let Some(types) = row_keys(&column, parts)
    {
        let types: Vec<String> = types.iter().map(ToString::to_string).collect();
        let table =
            Some(format!("table: types {} values {}", short_oid(&column.keys), short_oid(&column.values)));
        return CounterLines { table, counter: format!("types {counter}: {}", write_sum(&types)), objects };
    }

    CounterLines { table: None, counter: format!("{counter}: {}", write_sum(&oids)), objects }
}

/// The key of each part, if it is the first row with that key.
fn row_keys<'c, K: PartialEq>(column: &'c KeyedColumn<K>, parts: &SumParts) -> Option<Vec<&'c K>> {
    let key_of = |oid: &Oid| {
        let key = column.rows.get(oid)?;
        column.rows.range(..oid.clone()).all(|(_, earlier)| earlier != key).then_some(key)
    };
    parts.iter().map(key_of).collect()
}

/// Every part is optional, because another printer of the model may lack a function.
fn write_sum(terms: &[String]) -> String {
    match terms {
        [only] => only.clone(),
        _ => terms.join("? + ") + "?",
    }
}
