//! Tests of counters whose usual source failed or is missing.

use super::*;

#[test]
fn counter_whose_usual_source_failed_is_omitted_and_not_substituted() {
    let whole = reading_of(&[("total", 300, "http://10.0.0.5/page"), ("mono", 100, "1.3.7")], None);
    let mut meters = Vec::new();
    follow(&mut meters, &whole.counters, &whole.sources, HOUR);

    let read = |counters: &[(&str, u64, &str)], at_ms| {
        let mut reading = reading_of(counters, Some("sheets"));
        omit_substitute_counters(&mut reading, &meters, at_ms);
        reading
    };

    // Colour has no meter yet, and is omitted too: the failed source might have reported it.
    let instead = [("total", 900, "1.3.6"), ("mono", 101, "1.3.7"), ("color", 5, "1.3.6")];
    let reading = read(&instead, 2 * HOUR);
    assert_eq!(reading.counters, Counters { mono: Some(101), ..Counters::default() });
    assert_eq!(reading.sources.keys().collect::<Vec<_>>(), ["counters.mono"]);
    let others: Vec<_> = reading.others.iter().map(|o| (&*o.field, o.value, &*o.source)).collect();
    assert_eq!(others, [("counters.total", 900, "1.3.6"), ("counters.color", 5, "1.3.6")]);

    // The meters continue without an event.
    let events = follow(&mut meters.clone(), &reading.counters, &reading.sources, 2 * HOUR);
    assert!(events.is_empty());

    // Nothing is omitted if the failed source was not a usual one, or has been missing for a week.
    let usual = [("total", 301, "https://10.0.0.9/page"), ("mono", 101, "1.3.7"), ("color", 5, "1.3.6")];
    let mut reading = reading_of(&usual, None);
    omit_substitute_counters(&mut reading, &meters, 2 * HOUR);
    assert_eq!((reading.counters.total, reading.counters.color), (Some(301), Some(5)));
    assert_eq!(read(&instead, HOUR + SOURCE_TIMEOUT_MS).counters.total, Some(900));

    let mut new = reading_of(&instead, None);
    omit_substitute_counters(&mut new, &[], 2 * HOUR);
    assert_eq!(new.counters.total, Some(900), "a new device has no usual source");
}

#[test]
fn lower_counter_value_from_another_source_is_deferred_until_a_second_reading() {
    let whole = reading_of(&[("total", 100_050, "1.3.6"), ("mono", 3_600, "1.3.7.1+1.3.7.2")], None);
    let mut meters = Vec::new();
    follow(&mut meters, &whole.counters, &whole.sources, HOUR);

    let read = |counters: &[(&str, u64, &str)], read_ms| {
        let mut reading = reading_of(counters, None);
        defer_lower_counters(&mut reading, &meters, read_ms);
        reading
    };

    let lower = [("total", 90_100, "1.3.9"), ("mono", 1_205, "1.3.7.1"), ("faxes", 5, "1.3.9")];
    let reading = read(&lower, HOUR);
    assert_eq!(reading.counters, Counters { faxes: Some(5), ..Counters::default() });
    assert_eq!(reading.sources.keys().collect::<Vec<_>>(), ["counters.faxes"]);
    let others: Vec<_> = reading.others.iter().map(|o| (&*o.field, o.value, &*o.source)).collect();
    assert_eq!(others, [("counters.total", 90_100, "1.3.9"), ("counters.mono", 1_205, "1.3.7.1")]);

    // The previous reading lacked the usual sources too.
    assert_eq!(read(&lower, 2 * HOUR), reading_of(&lower, None));

    // A higher value from another source, and a reset of the usual source, are not deferred.
    let fine = [("total", 100_060, "1.3.9"), ("mono", 7, "1.3.7.1+1.3.7.2")];
    assert_eq!(read(&fine, HOUR), reading_of(&fine, None));
}

#[test]
fn counter_from_a_source_preferred_to_the_usual_one_is_kept_when_a_profile_fails() {
    let mut meters = Vec::new();
    advance(&mut meters, &reading_of(&[("total", 300, "1.3.6")], Some("sheets")), HOUR);

    let mut reading = reading_of(&[("total", 520, "1.3.9"), ("mono", 520, "1.3.9")], None);
    reading.others.push(quire_proto::reading::AlternativeValue {
        field: "counters.total".to_owned(),
        value: 310,
        source: "1.3.6".to_owned(),
        why: String::new(),
    });
    let whole = reading.clone();

    omit_substitute_counters(&mut reading, &meters, 2 * HOUR);
    assert_eq!(reading, whole);
}

#[test]
fn last_pages_of_a_replaced_source_count_only_if_its_meter_was_counting() {
    let mut meters = Vec::new();
    advance(&mut meters, &reading_of(&[("faxes", 300, "1.3.6")], None), HOUR);
    let counting = meters.remove(0);

    let reading = reading_of(&[("faxes", 900, "1.3.9")], None);
    let last_pages = |meter: Meter| {
        let mut meters = [meter];
        let replaced = OutrankedValue { path: "counters.faxes", source: "1.3.6", value: 310 };
        finish_replaced_sources(&mut meters, &samples_of(&reading), std::iter::once(replaced), 2 * HOUR);
        usage(&meters[0])
    };

    assert_eq!(last_pages(counting.clone()), 10);

    let before = Some(Box::new(counting.clone()));
    assert_eq!(
        last_pages(Meter { start: 5, value: 5, before, ..counting.clone() }),
        0,
        "an unconfirmed reset"
    );
    assert_eq!(last_pages(Meter { ended: true, ..counting.clone() }), 0, "the total was reset meanwhile");
    assert_eq!(last_pages(Meter { start: 0, value: 0, ..counting }), 0, "read while the device booted");
}
