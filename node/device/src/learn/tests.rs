//! Tests that learn the meters of made-up and recorded printers, and read them with the resulting profile.

use quire_proto::reading::{CHECKED_SPLIT_DOES_NOT_FIT, Via};

use super::*;
use crate::DeviceRead;
use crate::script::ProfileRegistry;

/// A printer of an unknown maker. Each object is `ARCS=VALUE` below its enterprise, and `;` separates them.
fn printer_text(total: u64, objects: &str) -> String {
    let mut text = format!(
        "1.3.6.1.2.1.1.1.0|4|Acme C1\n1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.99999.1\n\
         1.3.6.1.2.1.25.3.2.1.2.1|6|1.3.6.1.2.1.25.3.1.5\n1.3.6.1.2.1.25.3.2.1.3.1|4|Acme C1\n\
         1.3.6.1.2.1.43.5.1.1.17.1|4|SN443322\n1.3.6.1.2.1.43.10.2.1.4.1.1|65|{total}\n"
    );
    for (arcs, value) in objects.split(';').filter_map(|object| object.trim().split_once('=')) {
        let tag = if value.parse::<i64>().is_ok() { 2 } else { 4 };
        text += &format!("1.3.6.1.4.1.99999.{arcs}|{tag}|{value}\n");
    }
    text
}

fn printer(total: u64, objects: &str) -> Recording {
    Recording::parse(&printer_text(total, objects))
}

fn learn_from(recording: &Recording, mono: u64, color: u64) -> Result<LearnedProfile, LearnError> {
    learn(recording, ProfileRegistry::shipped(), PanelMeters { mono, color })
}

fn read_with(learned: &LearnedProfile, recording: &Recording) -> Reading {
    let mut profiles = ProfileRegistry::shipped().to_vec();
    profiles.push(Arc::new(Profile::parse(&learned.source).unwrap()));
    read(recording, &mut profiles).unwrap()
}

fn split_with(learned: &LearnedProfile, recording: &Recording) -> Option<(u64, u64)> {
    let counters = read_with(learned, recording).counters;
    counters.mono.zip(counters.color)
}

const SCALARS: &str = "2.1.0=7000; 2.2.0=3000; 2.3.0=412; 2.4.0=0; 3.1.0=secret";

#[test]
fn learned_profile_has_only_the_model_and_the_matching_objects() {
    let learned = learn_from(&printer(10_000, SCALARS), 7000, 3000).unwrap();

    let expected = "//! match: object-id E.99999.1 and device-descr Acme C1\n//! check-split: 1% for Acme C1\n\
                    //! mono: E.99999.2.1.0\n//! color: E.99999.2.2.0\n";
    assert!(learned.source.ends_with(expected), "{}", learned.source);
    assert!(learned.name.starts_with("learned-acme-c1-"));
}

#[test]
fn pages_printed_since_the_panel_was_read_count_only_if_the_total_confirms_them() {
    let learned = learn_from(&printer(10_000, SCALARS), 6950, 2990).unwrap();
    assert_eq!((learned.mono.value, learned.color.value), (7000, 3000));

    assert_eq!(learn_from(&printer(10_300, SCALARS), 6950, 2990), Err(LearnError::NoMatch));
    assert!(learn_from(&printer(10_300, SCALARS), 7000, 3000).is_ok());
}

#[test]
fn false_small_or_ambiguous_meters_give_no_profile() {
    let error = |objects, mono, color| learn_from(&printer(10_000, objects), mono, color).unwrap_err();

    assert_eq!(error(SCALARS, 7001, 2999), LearnError::NoMatch);
    assert_eq!(error(SCALARS, 6500, 2900), LearnError::NoMatch);
    assert_eq!(error(SCALARS, 7000, 412), LearnError::OtherTotal { sum: 7412, total: 10_000 });
    assert_eq!(error(SCALARS, u64::MAX, u64::MAX), LearnError::OtherTotal { sum: u64::MAX, total: 10_000 });
    assert_eq!(error("2.1.0=9997; 2.2.0=3", 9997, 3), LearnError::FewColorPages);
    assert_eq!(error("2.1.0=5000; 2.2.0=5000", 5000, 5000), LearnError::Ambiguous);
    assert_eq!(error("2.1.0=5010; 2.2.0=4990", 4980, 4970), LearnError::Ambiguous);
    assert_eq!(error("2.1.0=7000; 2.2.0=3000; 2.3.0=3000", 7000, 3000), LearnError::Ambiguous);
}

#[test]
fn learned_sum_includes_the_functions_and_colour_modes_that_are_still_zero() {
    let grid = |zero: u64| {
        let cells = format!(
            "5.1.1.1.1=4100; 5.1.1.1.2={zero}; 5.1.1.1.3=2300; 5.1.1.2.1=2900; 5.1.1.2.2={zero}; 5.1.1.2.3=700; \
             5.1.1.3.1={zero}; 5.1.1.3.2={zero}; 5.1.1.3.3={zero}"
        );
        printer(10_000 + 5 * zero, &cells)
    };
    let learned = learn_from(&grid(0), 7000, 3000).unwrap();
    assert_eq!(split_with(&learned, &grid(10)), Some((7010, 3040)));

    let list = |zero: u64| {
        let cells =
            format!("2.1.0=4100; 2.2.0=2900; 2.3.0={zero}; 2.4.0=2300; 2.5.0=700; 2.6.0={}", 2 * zero);
        printer(10_000 + 3 * zero, &cells)
    };
    let learned = learn_from(&list(0), 7000, 3000).unwrap();
    assert_eq!(split_with(&learned, &list(10)), Some((7010, 3020)));
}

fn table(total: u64, rows: &[(&str, u64)]) -> Recording {
    let cells = (1..).zip(rows).map(|(row, (key, value))| format!("4.1.2.{row}={key}; 4.1.3.{row}={value};"));
    printer(total, &cells.collect::<String>())
}

#[test]
fn learned_rows_are_found_by_label_or_type_after_they_move() {
    let rows = [
        ("Black Print", 7000),
        ("Black Total", 7000),
        ("Full Color Total", 3000),
        ("Two Color Total", 0),
        ("Full Color Scan", 0),
    ];
    let learned = learn_from(&table(10_000, &rows), 7000, 3000).unwrap();
    let moved = [
        ("Full Color Scan", 9),
        ("Two Color Total", 5),
        ("Black Print", 7000),
        ("Full Color Total", 3000),
        ("Black Total", 7010),
    ];
    assert_eq!(split_with(&learned, &table(10_015, &moved)), Some((7010, 3005)));

    let learned = learn_from(&table(10_000, &[("16", 7000), ("40", 0), ("17", 3000)]), 7000, 3000).unwrap();
    assert_eq!(
        split_with(&learned, &table(10_000, &[("17", 3000), ("16", 7000), ("40", 9)])),
        Some((7000, 3000))
    );
}

#[test]
fn labels_refuse_swapped_meters_and_those_of_functions() {
    let device = table(10_000, &[("Schwarz", 7000), ("Farbe", 3000), ("Drucke", 8200), ("Kopien", 1800)]);

    assert_eq!(learn_from(&device, 3000, 7000), Err(LearnError::Swapped));
    assert_eq!(learn_from(&device, 8200, 1800), Err(LearnError::NoMatch));
}

#[test]
fn rarely_used_colour_mode_is_not_taken_for_mono_because_pages_were_printed_since() {
    let device = printer(10_000, "5.1.5.1.2=7000; 5.1.5.2.2=2992; 5.1.5.4.2=8");

    assert_eq!(learn_from(&device, 6990, 2999).unwrap().color.value, 3000);
    assert_eq!(learn_from(&device, 6990, 2980), Err(LearnError::Ambiguous));
    assert_eq!(learn_from(&device, 7004, 2980), Err(LearnError::Ambiguous));
}

#[test]
fn row_with_both_colour_modes_or_a_sum_above_the_total_is_no_meter() {
    let sizes = table(10_000, &[("Black Small", 6400), ("Color Small", 2700), ("Total Large", 900)]);
    assert_eq!(learn_from(&sizes, 6400, 3600), Err(LearnError::NoMatch));

    let modes = table(10_000, &[("Black", 7000), ("Color", 3000), ("Single Color", 5)]);
    assert_eq!(learn_from(&modes, 6996, 3004), Err(LearnError::NoMatch));
}

#[test]
fn label_with_header_syntax_stays_out_of_a_learned_profile() {
    let learned =
        learn_from(&table(10_000, &[("Black\" | \"x", 7000), ("Color", 3000)]), 7000, 3000).unwrap();
    assert!(learned.source.contains("//! mono: E.99999.4.1.3.1\n"), "{}", learned.source);
}

#[test]
fn names_of_accounts_stay_out_of_a_learned_profile() {
    let accounts = "4.1.2.1=Maria; 4.1.2.2=Omar; 4.1.3.1=7000; 4.1.3.2=900; 4.1.4.1=3000; 4.1.4.2=800";
    let learned = learn_from(&printer(10_000, accounts), 7000, 3000).unwrap();
    assert!(!format!("{learned:?}").contains("Maria"), "{learned:?}");
}

#[test]
fn learned_split_is_ignored_on_another_model() {
    let learned = learn_from(&printer(10_000, SCALARS), 7000, 3000).unwrap();
    let reading = read_with(&learned, &Recording::parse(&printer_text(10_000, SCALARS).replace("C1", "C10")));

    assert_eq!((reading.counters.mono, reading.others), (None, Vec::new()));
}

#[test]
fn learned_split_changes_neither_the_total_nor_another_profiles_values() {
    let maker = "//! name: acme\n//! version: 1\n//! match: descr acme\n//! total: E.99999.9.0\n//! scans: E.99999.2.3.0";
    let mut profiles = vec![Arc::new(Profile::parse(maker).unwrap())];
    let device = printer(10_300, &format!("{SCALARS}; 9.0=10000"));

    let learned = learn(&device, &profiles, PanelMeters { mono: 7000, color: 3000 }).unwrap();
    profiles.push(Arc::new(Profile::parse(&learned.source).unwrap()));
    let counters = read(&device, &mut profiles).unwrap().counters;
    assert_eq!([counters.total, counters.mono, counters.scans], [10_300, 7000, 412].map(Some));

    let again = learn(&device, &profiles, PanelMeters { mono: 7000, color: 3000 }).unwrap();
    assert_eq!(again.source, learned.source.replace("version: 1", "version: 2"));
}

#[test]
fn repeated_reads_leave_out_a_learned_split_while_it_does_not_fit_the_total() {
    let learned = learn_from(&printer(10_000, SCALARS), 7000, 3000).unwrap();
    let profile = Profile::parse(&learned.source).unwrap();
    let check = profile.family.split_check.clone().unwrap();
    let registry = ProfileRegistry::built_in();
    registry.set_overrides(vec![profile]);

    let mut plan = None;
    for (total, mono, fits) in [
        (10_000, 7000, true),
        (10_050, 7050, true),
        (10_500, 7050, false),
        (10_500, 7600, false),
        (10_600, 7600, true),
    ] {
        let device = printer(total, &format!("2.1.0={mono}; 2.2.0=3000"));
        let mut read = DeviceRead::with_profiles(Via::SnmpV2c, plan, registry.profiles());
        while let Some(request) = read.poll_request() {
            read.handle(Ok(device.answer(&request)));
        }
        let outcome = read.finish();
        plan = Some(outcome.plan);

        let mut reading = outcome.reading.unwrap();
        assert_eq!(check.apply(&mut reading).is_ok(), fits);
        assert_eq!((reading.counters.total, reading.counters.mono), (Some(total), fits.then_some(mono)));
        let reasons = Vec::from_iter(reading.others.iter().map(|other| other.why.as_str()));
        assert_eq!(reasons, vec![CHECKED_SPLIT_DOES_NOT_FIT; if fits { 0 } else { 2 }]);
    }
}

/// Black, full-colour and two-colour pages, each as copies and prints.
const GRID: &str = "5.1.1.1=3672; 5.1.1.2=22876; 5.1.2.1=544; 5.1.2.2=6711; 5.1.3.1=0; 5.1.3.2=0";

fn grid_profile() -> [Arc<Profile>; 1] {
    let source = "//! name: acme\n//! version: 1\n//! match: descr acme\n//! mono: G.1.1 + G.1.2\n\
                  //! color: G.2.1 + G.2.2 + G.3.1 + G.3.2\n//! prints: G.1.2 + G.2.2 + G.3.2\n//! copies: G.1.1 + G.2.1 + G.3.1";
    [Arc::new(Profile::parse(&source.replace('G', "E.99999.5.1")).unwrap())]
}

#[test]
fn other_counters_and_parts_of_a_split_are_refused() {
    let device = printer(33_810, GRID);
    let with_profile = |mono, color| learn(&device, &grid_profile(), PanelMeters { mono, color });

    assert_eq!(
        with_profile(29_587, 4_216),
        Err(LearnError::OtherCounter { value: 29_587, counter: "Prints" })
    );
    assert_eq!(with_profile(26_548, 6_711), Err(LearnError::OnlyPart { missing: 544 }));
    assert_eq!(learn_from(&device, 26_548, 6_711), Err(LearnError::OnlyPart { missing: 544 }));

    let same = with_profile(26_548, 7_255).unwrap();
    assert_eq!((same.proof, same.present), (proof::PROFILE, None));
}

#[test]
fn another_true_split_is_learned_with_the_present_one_beside_it() {
    let device = printer(34_103, &format!("{}; 8.1.0=26848; 8.2.0=7255", GRID.replace("3.2=0", "3.2=300")));
    let learned = learn(&device, &grid_profile(), PanelMeters { mono: 26_848, color: 7_255 }).unwrap();

    assert_eq!(learned.present, Some(PanelMeters { mono: 26_548, color: 7_555 }));
}

#[test]
fn readings_say_whether_a_label_confirms_their_learned_split() {
    let labelled = table(10_000, &[("Black", 7000), ("Color", 3000)]);
    for (device, state) in [(labelled, "confirmed"), (printer(10_000, SCALARS), "unproven")] {
        let reading = read_with(&learn_from(&device, 7000, 3000).unwrap(), &device);
        assert_eq!(reading.sources.get(LEARNED_SPLIT).unwrap(), state);
    }
}

#[test]
fn colour_page_proves_right_meters_and_exchanges_swapped_ones() {
    let right = PanelMeters { mono: 7000, color: 3000 };
    for (typed, black, color, outcome, state) in [
        (right, 7000, 3001, proof::COLOR_MOVED, "confirmed"),
        (right.swapped(), 7000, 3001, proof::MONO_MOVED, "unproven"),
        (right, 7004, 3001, proof::BOTH_MOVED, "unproven"),
        (right, 7000, 3000, proof::NEITHER_MOVED, "unproven"),
    ] {
        // The total is too far ahead to confirm pages that were printed since.
        let first = learn(&printer(10_300, SCALARS), &[], typed).unwrap();
        let device = printer(black + color + 300, &format!("2.1.0={black}; 2.2.0={color}"));
        let tested = learn_after_test_page(&device, &[], &first.source, typed).unwrap();

        assert_eq!((tested.proof, split_with(&tested, &device)), (outcome, Some((black, color))));
        assert_eq!(read_with(&tested, &device).sources.get(LEARNED_SPLIT).unwrap(), state);

        let with_code = format!("{}let a = 1;", first.source);
        assert_eq!(learn_after_test_page(&device, &[], &with_code, typed), Err(LearnError::NotTestable));
    }
}

/// Without any profile, every maker is unknown. The built-in profiles give the panel's meters.
#[test]
fn recorded_colour_printers_are_learned_from_their_meters_and_not_from_false_ones() {
    let Some(folder) = quire_test_support::recordings() else { return };

    let mut learned_count = 0;
    let mut refused = Vec::new();
    for path in crate::tests::recordings::files(&folder.join("recordings")) {
        let device = Recording::parse(&String::from_utf8_lossy(&std::fs::read(&path).unwrap()));
        let Some(known) = read(&device, &mut ProfileRegistry::shipped().to_vec()) else { continue };
        let Some((mono, color)) = known.counters.mono.zip(known.counters.color) else { continue };
        // Both counters are inside one binary object.
        if color < MIN_PAGES || known.sources.get("counters.mono") == known.sources.get("counters.color") {
            continue;
        }

        match learn(&device, &[], PanelMeters { mono, color }) {
            Ok(_) => learned_count += 1,
            Err(LearnError::NotAPrinter) => continue,
            Err(error) => refused.push((path.clone(), error)),
        }
        let false_meters = PanelMeters { mono: mono + 13, color: color - 13 };
        assert!(learn(&device, &[], false_meters).is_err(), "{path:?}");
    }

    assert!(
        learned_count > 0 && learned_count >= 4 * refused.len(),
        "{learned_count} learned, but not {refused:?}"
    );
}
