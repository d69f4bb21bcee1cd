//! Counters that a skipped profile might have set. No other source may start a meter for them.

use quire_proto::reading::{AlternativeValue, CounterField, Reading};

use super::Profile;

/// The counters that a profile's code may set or forget, found by searching its source. If a name is computed, every
/// counter that starts with its literal prefix is included.
pub(super) fn counters_of(profile: &Profile) -> impl Iterator<Item = &'static str> {
    let may_name = |call: &str, field: &str| {
        let code = profile.source.lines().filter(|line| !line.trim_start().starts_with("//"));
        code.flat_map(|line| line.split(call).skip(1)).any(|arguments| {
            let literal = arguments.trim_start().strip_prefix(['"', '`']).unwrap_or_default();
            field.starts_with(literal.split(['"', '`', '$']).next().unwrap_or_default())
        })
    };

    CounterField::NAMES
        .into_iter()
        .filter(move |name| may_name("meter(", name) || may_name("forget(", &format!("counters.{name}")))
}

/// Moves the `unread` counters, and those derived from the same sources, to `others`. Counters that already have a
/// meter stay.
pub fn omit_unread_counters(reading: &mut Reading, unread: &[&str], has_meter: impl Fn(&str) -> bool) {
    let field_of = |name: &str| format!("counters.{name}");
    let unread_sources: Vec<String> = unread
        .iter()
        .filter(|name| !has_meter(name))
        .filter_map(|name| reading.sources.get(&field_of(name)).cloned())
        .collect();
    if unread_sources.is_empty() {
        return;
    }

    for name in CounterField::NAMES.into_iter().filter(|name| !has_meter(name)) {
        let field = field_of(name);
        let is_substitute = |source: &String| unread_sources.iter().any(|part| source.contains(part));
        if reading.sources.get(&field).is_some_and(is_substitute)
            && let Some(value) = reading.counters.named_mut(name).and_then(Option::take)
        {
            let source = reading.sources.remove(&field).unwrap_or_default();
            let why = "a profile that may give it did not finish in this read".to_owned();
            reading.others.push(AlternativeValue { field, value, source, why });
        }
    }

    if reading.counters.total.is_none() {
        reading.counters.unit = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn profile_source_analysis_lists_the_counters_that_the_script_may_change() {
        let of = |code: &str| {
            let source = format!("//! name: mine\n//! version: 1\n//! match: family hp\n{code}");
            counters_of(&Profile::parse(&source).unwrap()).collect::<Vec<_>>()
        };
        assert_eq!(of("meter(\"scans\", 1, `/`); forget(`counters.total`);"), ["total", "scans"]);
        assert_eq!(of("let name = `total`; meter(name, 1, `/`);"), CounterField::NAMES);
        assert!(of("// meter(`total`)\nforget(`supplies.${1}`);").is_empty());
    }

    #[test]
    fn counters_of_a_skipped_profile_are_omitted_unless_they_already_have_a_meter() {
        let mut standard = Reading::default();
        for (name, source) in [("total", "1.3.6.1"), ("mono", "1.3.6.1"), ("scans", "1.3.6.2")] {
            *standard.counters.named_mut(name).unwrap() = Some(9);
            standard.sources.insert(format!("counters.{name}"), source.to_owned());
        }

        let mut known = standard.clone();
        omit_unread_counters(&mut known, &["total"], |name| name == "total");
        assert_eq!(known, standard);

        let mut new = standard.clone();
        omit_unread_counters(&mut new, &["total"], |_| false);
        assert_eq!((new.counters.total, new.counters.mono, new.counters.scans), (None, None, Some(9)));
        assert_eq!(new.others.len(), 2);
    }
}
