//! Tests of black-only devices and of derived counts, on full and planned reads.

use quire_proto::reading::{Supply, SupplyKind, SupplyState, Via};

use super::*;
use crate::read::{DeviceRead, RequestMiss};
use crate::responder::{MemoryResponder, ResponderQuirk};

const LIFE_COUNT: &str = "1.3.6.1.2.1.43.10.2.1.4.1.1";
const PROCESS: &str = "1.3.6.1.2.1.43.10.2.1.6.1.1";
const SPOT: &str = "1.3.6.1.2.1.43.10.2.1.7.1.1";
const UNIT: &str = "1.3.6.1.2.1.43.10.2.1.3.1.1";
const HP: &str = "1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.11.2.3.9.1\n";
const HP_TOTAL: &str = "1.3.6.1.4.1.11.2.3.9.4.2.1.4.1.2.5.0";
const HP_MONO: &str = "1.3.6.1.4.1.11.2.3.9.4.2.1.4.1.2.6.0";
const HP_COLOR: &str = "1.3.6.1.4.1.11.2.3.9.4.2.1.4.1.2.7.0";
const BLACK: [(u32, u8, &str); 2] = [(1, 3, "Black Toner"), (2, 9, "Drum")];
const COLORS: [(u32, u8, &str); 2] = [(1, 3, "Black Toner"), (2, 3, "Cyan Toner")];

/// A printer with a total of 1000 and supplies of (index, type, name). Lines in `more` override earlier ones.
fn printer(supplies: &[(u32, u8, &str)], more: &str) -> MemoryResponder {
    let row = |(n, kind, name): &(u32, u8, &str)| {
        format!(
            "1.3.6.1.2.1.43.11.1.1.5.1.{n}|2|{kind}\n1.3.6.1.2.1.43.11.1.1.6.1.{n}|4|{name}\n\
             1.3.6.1.2.1.43.11.1.1.8.1.{n}|2|100\n1.3.6.1.2.1.43.11.1.1.9.1.{n}|2|50\n"
        )
    };
    let rows: String = supplies.iter().map(row).collect();
    let head = "1.3.6.1.2.1.25.3.2.1.2.1|6|1.3.6.1.2.1.25.3.1.5\n1.3.6.1.2.1.43.5.1.1.17.1|4|SER12345";
    MemoryResponder::parse(&format!("{head}\n{LIFE_COUNT}|65|1000\n{rows}{more}"))
}

fn colorants(names: &[(u32, &str)]) -> String {
    names.iter().map(|(n, name)| format!("1.3.6.1.2.1.43.12.1.1.4.1.{n}|4|{name}\n")).collect()
}

/// Reads the printer by SNMPv2c, and asserts that SNMPv1 gives the same counters and sources.
fn read(mut responder: MemoryResponder) -> Box<Reading> {
    let reading = responder.read(Via::SnmpV2c, None).0.reading.unwrap();

    responder.quirk = ResponderQuirk::V1;
    let by_v1 = responder.read(Via::SnmpV1, None).0.reading.unwrap();
    assert_eq!((&reading.counters, &reading.sources), (&by_v1.counters, &by_v1.sources));
    reading
}

fn mono_and_color(responder: MemoryResponder) -> (Option<u64>, Option<u64>) {
    let counters = read(responder).counters;
    (counters.mono, counters.color)
}

#[test]
fn mono_count_equals_the_total_on_a_black_only_printer() {
    const DESCRIPTION: &str = "1.3.6.1.2.1.43.11.1.1.6.1.1";
    for (responder, evidence) in [
        (printer(&[], &format!("{PROCESS}|2|1\n{SPOT}|2|0\n")), PROCESS),
        (printer(&[], &format!("{PROCESS}|2|0\n{SPOT}|2|1\n")), PROCESS),
        (printer(&[(1, 3, "PK-3010S"), (7, 4, "Waste")], &format!("{PROCESS}|2|1\n{UNIT}|2|8\n")), PROCESS),
        (printer(&[], &colorants(&[(1, "black")])), "1.3.6.1.2.1.43.12.1.1.4.1.1"),
        (printer(&BLACK, ""), DESCRIPTION),
        (printer(&[(1, 3, "Toner X-12"), (2, 1, "Roller")], ""), DESCRIPTION),
        (printer(&[(1, 5, "Black Ink"), (2, 5, "Black Ink 2")], ""), DESCRIPTION),
    ] {
        let reading = read(responder);
        assert_eq!((reading.counters.mono, reading.counters.color), (Some(1000), None), "{evidence}");
        assert_eq!(
            (&*reading.sources["counters.mono"], &*reading.sources[BLACK_ONLY]),
            (LIFE_COUNT, evidence)
        );
    }
}

#[test]
fn page_total_is_not_split_into_mono_and_colour_without_evidence() {
    let unnamed = [(1, 3, "T-1"), (2, 3, "T-2"), (3, 3, "T-3"), (4, 3, "T-4")];
    let cases = [
        printer(&[], ""),
        printer(&COLORS, ""),
        printer(&COLORS, &format!("{PROCESS}|2|1\n")),
        printer(&unnamed, &format!("{PROCESS}|2|1\n")),
        printer(&unnamed, &colorants(&[(1, "black")])),
        printer(&BLACK, &format!("{PROCESS}|2|4\n")),
        printer(&[], &format!("{PROCESS}|2|1\n{SPOT}|2|1\n{}", colorants(&[(1, "black"), (2, "red")]))),
        printer(&BLACK, &colorants(&[(1, "black"), (2, "cyan")])),
        printer(&BLACK, &colorants(&[(1, "black"), (2, "unknown")])),
        printer(&[], &colorants(&[(4, "black")])),
        printer(&[(4, 3, "Black Toner")], ""),
        printer(&BLACK, "1.3.6.1.2.1.43.11.1.1.6.1.3|4|T-3\n"),
        printer(&[(1, 6, "Black Cartridge"), (2, 6, "Tri-color Cartridge")], ""),
        printer(&[(1, 6, "Black Cartridge"), (2, 1, "Cartridge 2")], ""),
        printer(&[(1, 7, "YMCKO Ribbon")], ""),
        printer(&[(1, 7, "YMCKO Ribbon")], &format!("{PROCESS}|2|1\n")),
        printer(&[(1, 6, "Black Ink"), (2, 6, "Tri-color Ink")], &format!("{PROCESS}|2|1\n")),
        printer(&[(1, 6, "PG-540"), (2, 6, "CL-541")], &format!("{PROCESS}|2|1\n")),
        printer(&[(1, 6, "Black"), (2, 6, "CL-541")], &colorants(&[(1, "black")])),
        printer(&[(1, 3, "Cyan/Magenta/Yellow Toner")], ""),
        printer(&[(1, 3, "Toner"), (2, 9, "Drum C"), (3, 9, "Drum M"), (4, 9, "Drum Y")], ""),
        printer(&[(1, 5, "Black Ink Cartridge")], ""),
        printer(&BLACK, &format!("{PROCESS}|2|1\n1.3.6.1.2.1.25.3.2.1.3.1|4|Acme Color 300\n")),
        printer(&[(1, 9, "Drum")], ""),
        printer(&BLACK, "1.3.6.1.2.1.25.3.2.1.3.1|4|Acme Colour 300\n"),
        printer(&BLACK, &format!("{PROCESS}|2|1\n{UNIT}|2|16\n")),
    ];

    for (n, responder) in cases.into_iter().enumerate() {
        assert_eq!(mono_and_color(responder), (None, None), "case {n}");
    }
}

#[test]
fn colour_in_the_colorant_table_overrules_a_black_only_marker_table() {
    let table = colorants(&[(1, "black"), (2, "cyan")]);
    for marker in [format!("{PROCESS}|2|1\n"), format!("{PROCESS}|2|0\n{SPOT}|2|1\n")] {
        assert_eq!(mono_and_color(printer(&[], &format!("{marker}{table}"))), (None, None));
        assert_eq!(mono_and_color(printer(&BLACK, &format!("{marker}{table}"))), (None, None));
        assert_eq!(
            mono_and_color(printer(&[], &format!("{marker}{}", colorants(&[(1, "black")])))),
            (Some(1000), None)
        );
    }
}

#[test]
fn read_interrupted_before_the_colorant_table_does_not_infer_a_black_only_printer() {
    let responder = printer(&[], &format!("{PROCESS}|2|1\n{}", colorants(&[(1, "black"), (2, "cyan")])));
    for via in [Via::SnmpV2c, Via::SnmpV1] {
        for answered in 1..=responder.read(via, None).1.packets {
            let mut read = DeviceRead::new(via, None);
            for _ in 0..answered {
                let Some(request) = read.poll_request() else { break };
                read.handle(Ok(responder.answer(&request)));
            }

            while read.poll_request().is_some() {
                read.handle(Err(RequestMiss::Silent));
            }

            let reading = read.finish().reading.unwrap();
            assert!(!reading.sources.contains_key(BLACK_ONLY), "{via:?}, {answered} answers");
        }
    }
}

#[test]
fn reported_mono_count_is_replaced_only_on_a_black_only_printer() {
    assert_eq!(mono_and_color(printer(&BLACK, &format!("{HP}{HP_MONO}|2|990\n"))), (Some(1000), None));
    let in_sheets = format!("{HP}{UNIT}|2|8\n{HP_MONO}|2|1700\n");
    assert_eq!(mono_and_color(printer(&BLACK, &in_sheets)), (Some(1700), None));
    assert_eq!(mono_and_color(printer(&BLACK, &in_sheets.replace("1700", "0"))), (Some(1000), None));
    assert_eq!(mono_and_color(printer(&BLACK, &format!("{HP}{HP_COLOR}|2|0\n"))), (Some(1000), Some(0)));
    let both = format!("{HP}{HP_TOTAL}|2|1000\n{HP_MONO}|2|600\n{HP_COLOR}|2|390\n");
    assert_eq!(mono_and_color(printer(&COLORS, &both)), (Some(600), Some(390)));
}

#[test]
fn missing_mono_or_colour_count_is_derived_only_from_a_comparable_total() {
    let hp = |supplies: &[(u32, u8, &str)], more: String| printer(supplies, &format!("{HP}{more}"));

    let reading = read(hp(&COLORS, format!("{HP_TOTAL}|2|990\n{HP_COLOR}|2|300\n")));
    assert_eq!((reading.counters.total, reading.counters.mono), (Some(1000), Some(690)));
    assert_eq!(reading.sources["counters.mono"], format!("{HP_TOTAL}-{HP_COLOR}"));

    assert_eq!(mono_and_color(hp(&COLORS, format!("{HP_COLOR}|2|300\n"))), (Some(700), Some(300)));
    assert_eq!(mono_and_color(hp(&COLORS, format!("{HP_MONO}|2|600\n"))), (Some(600), Some(400)));
    assert_eq!(mono_and_color(hp(&[], format!("{HP_MONO}|2|600\n"))), (Some(600), None), "no sign of colour");
    assert_eq!(mono_and_color(hp(&COLORS, format!("{HP_COLOR}|2|1001\n"))), (None, Some(1001)));
    assert_eq!(
        mono_and_color(hp(&COLORS, format!("{UNIT}|2|8\n{HP_COLOR}|2|300\n"))),
        (None, Some(300)),
        "sheets"
    );

    // Lexmark's prtMarkerLifeCount includes jammed sides.
    let lexmark = "1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.641.1\n1.3.6.1.4.1.641.2.1.5.2.0|65|600\n";
    assert_eq!(mono_and_color(printer(&COLORS, lexmark)), (Some(600), None));
}

#[test]
fn read_with_a_cached_plan_derives_the_same_mono_count_in_one_packet() {
    let black = |n: u64| printer(&BLACK, &format!("{PROCESS}|2|1\n{LIFE_COUNT}|65|{}\n", 1000 + n));
    let color = |n: u64| {
        let total = 1000 + 3 * n;
        let color = 2 * n;
        printer(
            &COLORS,
            &format!("{HP}{LIFE_COUNT}|65|{total}\n{HP_TOTAL}|2|{total}\n{HP_COLOR}|2|{color}\n"),
        )
    };

    for device in [&black as &dyn Fn(u64) -> MemoryResponder, &color] {
        let first = device(0).read(Via::SnmpV2c, None).0;
        let sources = first.reading.unwrap().sources;
        let mut plan = first.plan;
        for n in 1..5 {
            let (next, cost) = device(n).read(Via::SnmpV2c, Some(plan));
            let reading = next.reading.unwrap();
            assert_eq!((reading.counters.mono, cost.packets), (Some(1000 + n), 1));
            assert_eq!((&reading.sources, &reading), (&sources, &read(device(n))));
            plan = next.plan;
        }
    }
}

#[test]
fn a_vendors_total_in_impressions_outranks_one_in_sheets() {
    let reading = read(printer(&BLACK, &format!("{HP}{UNIT}|2|8\n{HP_TOTAL}|2|1700\n")));
    let Counters { total, mono, unit, .. } = &reading.counters;
    assert_eq!((*total, *mono, unit.as_deref()), (Some(1700), Some(1700), None));
    assert_eq!(
        (&*reading.sources["counters.total"], &*reading.sources["counters.mono"]),
        (HP_TOTAL, HP_TOTAL)
    );
    assert_eq!((reading.others[0].value, &*reading.others[0].source), (1000, LIFE_COUNT));

    let unused = read(printer(&BLACK, &format!("{HP}{UNIT}|2|8\n{HP_TOTAL}|2|0\n"))).counters;
    assert_eq!((unused.total, unused.unit.as_deref()), (Some(1000), Some("sheets")));
}

fn reading_of(counts: &[(CounterSlot, u64, &str)]) -> Reading {
    let cyan = Supply {
        index: 1,
        name: "Cyan".into(),
        kind: SupplyKind::Toner,
        color: Some("cyan".into()),
        level: None,
        max: None,
        unit: None,
        percent: None,
        state: SupplyState::Unknown,
    };
    let mut reading = Reading { supplies: vec![cyan], ..Reading::default() };
    for (slot, value, source) in counts {
        slot.set(&mut reading, SourcedCount { value: *value, source: (*source).to_owned() });
    }
    reading
}

#[test]
fn derived_mono_count_follows_a_total_that_a_profile_script_changes() {
    let before = read(printer(&BLACK, ""));
    let after = |script: &dyn Fn(&mut Reading)| {
        let mut reading = before.clone();
        script(&mut reading);
        complete(&mut reading);
        MONO.get(&mut reading)
    };
    let own = SourcedCount { value: 986, source: "1.3.6.1.4.1.9.1.0".to_owned() };

    assert_eq!(after(&|reading| TOTAL.set(reading, own.clone())), Some(own.clone()));
    assert_eq!(after(&|reading| MONO.set(reading, own.clone())), after(&|_| ()));
    assert_eq!(after(&|reading| COLOR.set(reading, own.clone())), None);

    let remove_total = |reading: &mut Reading| {
        reading.counters.total = None;
        reading.sources.remove(TOTAL.key);
    };
    assert_eq!(after(&remove_total), None);
}

#[test]
fn colour_count_is_derived_only_from_a_total_and_mono_count_of_the_same_source() {
    let color = |total: &str, mono: &str| {
        let mut reading = reading_of(&[(TOTAL, 100, total), (MONO, 60, mono)]);
        complete(&mut reading);
        let once = reading.clone();
        complete(&mut reading);
        assert_eq!(reading, once);
        COLOR.get(&mut reading)
    };
    let derived = |source: &str| Some(SourcedCount { value: 40, source: source.to_owned() });

    assert_eq!(color("/usage#all", "/usage#black"), derived("/usage#all minus mono"));
    assert_eq!(color("1.3.6.1.4.1.9.1", "1.3.6.1.4.1.9.1"), derived("1.3.6.1.4.1.9.1 minus mono"));
    assert_eq!(
        color("1.3.6.1.4.1.9.1", "1.3.6.1.4.1.9.2+1.3.6.1.4.1.9.3"),
        derived("1.3.6.1.4.1.9.1-1.3.6.1.4.1.9.2-1.3.6.1.4.1.9.3")
    );

    for (total, mono) in [
        ("/usage", "/jobs"),
        (LIFE_COUNT, "/usage"),
        (LIFE_COUNT, "1.3.6.1.4.1.9.2"),
        ("1.3.6.1.4.1.8.1", "1.3.6.1.4.1.9.2"),
        ("1.3.6.1.4.1.9.1+1.3.6.1.4.1.9.2", "1.3.6.1.4.1.9.2"),
    ] {
        assert_eq!(color(total, mono), None, "{total} and {mono}");
    }
}

#[test]
fn large_page_counts_are_derived_like_mono_and_colour() {
    let large = |mut reading: Reading, is_black_only: bool| {
        if is_black_only {
            reading.supplies.clear();
            reading.sources.insert(BLACK_ONLY.to_owned(), PROCESS.to_owned());
        }
        complete(&mut reading);
        [reading.counters.large, reading.counters.large_mono, reading.counters.large_color]
    };
    let all = (LARGE, 50, "1.3.6.1.4.1.9.1");
    let part = "1.3.6.1.4.1.9.2";

    assert_eq!(large(reading_of(&[all]), true), [Some(50), Some(50), None]);
    assert_eq!(large(reading_of(&[(LARGE_MONO, 7, part)]), true), [Some(7), Some(7), None]);
    assert_eq!(large(reading_of(&[all]), false), [Some(50), None, None]);
    assert_eq!(large(reading_of(&[all, (LARGE_COLOR, 20, part)]), true), [Some(50), Some(30), Some(20)]);
    assert_eq!(large(reading_of(&[all, (LARGE_COLOR, 20, part)]), false), [Some(50), Some(30), Some(20)]);
}

/// prtMarkerProcessColorants gives the expected result. With it removed, the tables alone must never contradict it.
#[test]
fn recorded_printers_are_black_only_exactly_where_their_marker_table_says_so() {
    let Some(folder) = quire_test_support::recordings() else { return };

    let mut black_only = 0;
    for path in crate::tests::recordings::files(&folder.join("recordings")) {
        let text = String::from_utf8_lossy(&std::fs::read(&path).unwrap()).into_owned();
        let Some(line) = text.lines().find(|line| line.starts_with(PROCESS)) else { continue };
        let read = |text: &str| MemoryResponder::parse(text).read(Via::SnmpV2c, None).0.reading.unwrap();
        let whole = read(&text);
        let by_tables = read(&text.replace(line, ""));

        if line.ends_with("|1") {
            black_only += 1;
            assert_eq!(whole.counters.mono, whole.counters.total, "{}", path.display());
        } else {
            let is_wrong =
                whole.sources.contains_key(BLACK_ONLY) || by_tables.sources.contains_key(BLACK_ONLY);
            assert!(!is_wrong, "{}", path.display());
        }
    }

    assert!(black_only > 0);
}

#[test]
fn colour_count_of_a_black_only_printer_stands_only_if_it_fits_and_the_evidence_is_single() {
    let split = |mono: u64, more: &str| {
        mono_and_color(printer(&BLACK, &format!("{HP}{HP_MONO}|2|{mono}\n{HP_COLOR}|2|300\n{more}")))
    };

    assert_eq!(split(990, ""), (Some(1000), None));
    assert_eq!(split(700, &format!("{PROCESS}|2|1\n")), (Some(1000), None));
    assert_eq!(split(700, ""), (Some(700), Some(300)));
}

#[test]
fn mono_count_that_changes_to_the_total_and_back_counts_each_page_once() {
    use quire_coordinator::metering::meters;

    // The first reading lacks the evidence, and so has the device's own count.
    for (sources, gaps) in [
        ([LIFE_COUNT, HP_MONO], [400; 5]),
        (["/usage"; 2], [400; 5]),
        ([LIFE_COUNT, HP_MONO], [0, 1, 0, 1, 0]),
    ] {
        let mut counted = Vec::new();
        for (hour, gap) in (1_u64..).zip(gaps) {
            let total = 1000 + 10 * hour;
            let mut reading = reading_of(&[(TOTAL, total, sources[0]), (MONO, total - gap, sources[1])]);
            reading.supplies.clear();
            if hour > 1 {
                reading.sources.insert(BLACK_ONLY.to_owned(), PROCESS.to_owned());
            }

            complete(&mut reading);
            meters::advance(&mut counted, &reading, hour * 3_600_000);
        }

        let mono = counted.iter().find(|meter| meter.field == "mono").unwrap();
        assert_eq!((mono.value, meters::usage(mono)), (1050, 40), "{sources:?}, {gaps:?}");
    }
}
