//! Tests of the counters that the built-in profiles read, on made-up devices.

use quire_proto::reading::{Counters, Reading, SupplyState, Via};
use quire_snmp::SnmpRequest;

use super::faults::PRINTER;
use crate::responder::{MemoryResponder, ResponderQuirk};
use crate::script::ProfileRegistry;
use crate::{DeviceRead, probe_oids};

const SHEETS: &str = "1.3.6.1.2.1.43.10.2.1.3.1.1|2|8\n";

/// A printer of the make with this sysObjectID below enterprises. Its prtMarkerLifeCount is 900.
fn printer(object_id: &str, objects: &str) -> MemoryResponder {
    MemoryResponder::parse(&format!(
        "1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.{object_id}\n1.3.6.1.2.1.25.3.2.1.2.1|6|1.3.6.1.2.1.25.3.1.5\n\
         1.3.6.1.2.1.43.5.1.1.17.1|4|SER12345\n1.3.6.1.2.1.43.10.2.1.4.1.1|65|900\n{objects}"
    ))
}

/// Reads such a printer, and asserts that a repeated read and SNMPv1 give the same counters.
pub(super) fn read(object_id: &str, objects: &str) -> Reading {
    let mut responder = printer(object_id, objects);
    let (first, _) = responder.read(Via::SnmpV2c, None);
    let (again, _) = responder.read(Via::SnmpV2c, Some(first.plan));
    assert_eq!(again.reading, first.reading);

    responder.quirk = ResponderQuirk::V1;
    let (v1, _) = responder.read(Via::SnmpV1, None);
    let reading = *first.reading.unwrap();
    assert!(first.complete && v1.complete);
    assert_eq!(v1.reading.unwrap().counters, reading.counters);
    reading
}

/// Recording lines with integer cells below the enterprise OID `root`.
fn numbers(root: &str, cells: &[(&str, i64)]) -> String {
    cells.iter().map(|(index, value)| format!("1.3.6.1.4.1.{root}.{index}|2|{value}\n")).collect()
}

/// Recording lines for rows of index, name and value, in the columns `names` and `values`.
fn named(names: &str, values: &str, rows: &[(&str, &str, i64)]) -> String {
    let row = |(index, name, value): &(&str, &str, i64)| {
        format!("1.3.6.1.4.1.{names}.{index}|4|{name}\n1.3.6.1.4.1.{values}.{index}|2|{value}\n")
    };
    rows.iter().map(row).collect()
}

/// Rows of numbers in these columns of a table entry, with the indexes 1.1, 1.2 and so on.
fn table<const N: usize>(entry: &str, columns: [u32; N], rows: &[[i64; N]]) -> String {
    let cells = (1..).zip(rows).flat_map(|(row, cells): (u32, _)| {
        columns.into_iter().zip(cells).map(move |(column, value)| (format!("{column}.1.{row}"), *value))
    });
    cells.map(|(index, value)| numbers(entry, &[(&index, value)])).collect()
}

fn large(counters: &Counters) -> [Option<u64>; 3] {
    [counters.large, counters.large_mono, counters.large_color]
}

fn colors(counters: &Counters) -> [Option<u64>; 2] {
    [counters.mono, counters.color]
}

fn functions(counters: &Counters) -> [Option<u64>; 5] {
    [counters.prints, counters.copies, counters.faxes, counters.scans, counters.duplex]
}

#[test]
fn canon_counters_are_identified_by_their_names() {
    let canon = |rows: &[(&str, &str, i64)]| {
        read("1602.4.7", &named("1602.1.11.2.1.1.2", "1602.1.11.2.1.1.3", rows)).counters
    };
    let black = ("7", "Total (Black/Small)", 500);
    let color = ("3", "Total (Full Color + Single Color/Small)", 370);

    let counters = canon(&[
        ("1", "Total 2", 930),
        ("2", "Total (Full Color + Single Color/Large)", 10),
        color,
        ("4", "Print (Full Color + Single Color/Large)", 9),
        ("6", "Total (Black/Large)", 20),
        black,
        ("8", "Total 1 (2-Sided)", 44),
        ("9", "Receive Print (Total 1)", 3),
    ]);
    assert_eq!((colors(&counters), large(&counters)), ([520, 380].map(Some), [30, 20, 10].map(Some)));
    assert_eq!(functions(&counters), [None, None, Some(3), None, Some(44)]);

    let small = canon(&[("1", "Total 1", 870), black, color]);
    assert_eq!((colors(&small), large(&small)), ([500, 370].map(Some), [None; 3]));

    // 30 large pages have no row.
    let total = ("1", "Total 1", 900);
    assert_eq!(colors(&canon(&[total, black, color])), [None; 2]);
    let counters = canon(&[total, ("5", "Total (Black 1)", 520), color]);
    assert_eq!(counters.mono, Some(520));
    assert_ne!(counters.color, Some(370));
}

#[test]
fn xerox_counters_are_read_from_every_group_in_any_language() {
    let rows = [
        ("5.20.7", "Black Printed Impressions", 400),
        ("5.20.29", "Color Printed Impressions", 300),
        ("5.20.33", "Color Impressions", 330),
        ("5.20.34", "Black Impressions ", 570),
        ("5.20.39", "2 Sided Sheets", 60),
        ("5.20.43", "Color Large Impressions", 5),
        ("5.20.44", "Black Large Impressions", 7),
        ("101.20.3", "Meter 3", 9999),
        ("102.20.11", "Network Scanning Images Sent", 11),
        ("102.20.12", "E-mail Images Sent", 12),
        ("103.20.3", "Black Copied Impressions", 150),
        ("103.20.4", "Black Copied Sheets", 140),
        ("103.20.25", "Color Copied Impressions", 30),
        ("104.20.14", "Embedded Fax Impressions", 18),
        ("139.20.14", "Server Fax Impressions", 2),
    ];
    let foreign = rows.map(|(index, _, value)| (index, "Compteur", value));

    for rows in [rows, foreign] {
        let counters = read("253.8.62.1.1", &named("253.8.53.13.2.1.8", "253.8.53.13.2.1.6", &rows)).counters;
        assert_eq!((colors(&counters), large(&counters)), ([570, 330].map(Some), [12, 7, 5].map(Some)));
        assert_eq!(functions(&counters), [700, 180, 20, 23, 60].map(Some));
    }
}

#[test]
fn samsung_counter_table_is_read_on_samsung_hp_xerox_and_dell() {
    // Job type, size, unit, sides, colour and value.
    let rows = [
        [1, 5, 7, 1, 3, 500],
        [1, 5, 7, 2, 3, 200],
        [1, 5, 8, 2, 3, 100],
        [1, 20, 7, 1, 1, 40],
        [2, 20, 7, 1, 3, 30],
        [2, 5, 7, 1, 2, 200],
        [3, 5, 7, 1, 3, 20],
        [4, 5, 7, 1, 3, 77],
        [5, 20, 7, 1, 1, 60],
        [6, 5, 7, 1, 3, 10],
        [11, 1, 7, 1, 1, 6],
        [1, 3, 7, 1, 3, -1],
    ];
    let objects = table("236.11.5.11.53.11.2.1", [2, 3, 4, 5, 6, 7], &rows) + SHEETS;

    for make in ["236.11.5.1", "11.2.3.9.1", "253.8.62.1.1", "674.10898.1"] {
        let counters = read(make, &objects).counters;
        assert_eq!((counters.total, &counters.unit), (Some(1000), &None), "{make}");
        assert_eq!((colors(&counters), large(&counters)), ([760, 240].map(Some), [70, 30, 40].map(Some)));
        assert_eq!(functions(&counters), [740, 230, 20, 60, 200].map(Some), "{make}");
    }
}

#[test]
fn samsung_counter_table_without_its_first_row_still_yields_counters() {
    let rows = numbers("236.11.5.11.53.11.2.1", &[("2.1.7", 2), ("7.1.7", 41)]);
    let objects = format!("1.3.6.1.2.1.1.1.0|4|HP Laser MFP 137; V3.82; Engine V1.00.11; NIC 31.03\n{rows}");
    assert_eq!(read("11.2.3.9.1", &objects).counters.copies, Some(41));
}

#[test]
fn sharp_counters_are_identified_by_name_when_their_row_numbers_differ() {
    let rows = [
        ("2.4.60", "Prints", 700),
        ("3.4.61", "Black & White Total Count", 600),
        ("3.4.63", "Full Colour Total Count", 290),
        ("3.4.64", "Two Colour Total Count", 10),
        ("9.4.2", "Fax Receive", 4),
    ];

    let counters = read("2385.3.1.1", &named("2385.1.1.19.2.1.4", "2385.1.1.19.2.1.3", &rows)).counters;
    assert_eq!(
        (colors(&counters), counters.prints, counters.faxes),
        ([600, 300].map(Some), Some(700), Some(4))
    );
}

#[test]
fn kyocera_large_pages_are_summed_from_the_a3_and_ledger_rows() {
    let sizes = |rows: &[(&str, &str, i64)]| named("1347.42.2.1.1.1.2.1", "1347.42.2.1.1.1.6.1", rows);
    let kyocera = |objects: &str| large(&read("1347.41", objects).counters);
    let all = sizes(&[("1", "A3", 30), ("2", "B4", 1), ("3", "A4", 800), ("7", "Ledger", 12)]);
    let by_size = [
        ("7.1.1", 20),
        ("7.1.3", 500),
        ("7.1.7", 8),
        ("8.1.1", 7),
        ("8.1.3", 300),
        ("8.1.7", 4),
        ("9.1.1", 3),
    ];
    assert_eq!(kyocera(&(numbers("1347.42.2.1.1.1", &by_size) + all.as_str())), [42, 28, 14].map(Some));

    // By colour, function and size.
    let by_function =
        [("2.1.1", 15), ("2.1.3", 500), ("2.2.1", 5), ("2.4.7", 8), ("3.1.1", 14), ("3.2.3", 9)];
    assert_eq!(kyocera(&(numbers("1347.42.3.1.6.1", &by_function) + all.as_str())), [42, 28, 14].map(Some));

    let small =
        sizes(&[("1", "A4", 800), ("7", "Statement", 100)]) + numbers("1347.42.2.1.1.1", &by_size).as_str();
    assert_eq!(kyocera(&small), [None; 3]);
}

#[test]
fn ricoh_profile_reads_large_pages_and_sums_the_per_function_counters() {
    let ricoh = |rows: &[[i64; 2]]| read("367.1.1", &table("367.3.2.1.2.19.5.1", [2, 9], rows)).counters;
    let counters = ricoh(&[[201, 100], [203, 50], [301, 5], [401, 500], [402, 15], [403, 230], [701, 66]]);
    assert_eq!((colors(&counters), counters.duplex), ([605, 295].map(Some), Some(66)));

    assert_eq!(large(&ricoh(&[[671, 10], [672, 30], [700, 40]])), [40, 30, 10].map(Some));
    assert_eq!(
        large(&ricoh(&[[671, 0], [672, 0], [840, 40]])),
        [Some(40), None, None],
        "rows that never count"
    );

    let by_name =
        named("367.3.2.1.2.19.5.1.5", "367.3.2.1.2.19.5.1.9", &[("4", "Large Paper Prints: >=A3,DLT", 9)]);
    assert_eq!(read("367.1.1", &by_name).counters.large, Some(9));
}

#[test]
fn vendor_mibs_yield_large_page_counters_split_into_mono_and_colour() {
    let sides = [[68, 600, 200], [67, 15, 10], [67, 3, 0], [14, 2, 0]];
    let hp =
        [("1.1.1.27.0", 12), ("1.1.3.27.0", 3), ("1.1.1.11.0", 2), ("1.1.1.26.0", 600), ("3.1.3.27.0", 5)];
    let konica = [("1.1", 5), ("1.2", 15), ("2.1", 1), ("2.2", 7), ("4.2", 2)];
    let epson = named(
        "1248.1.2.2.6.1.1.2",
        "1248.1.2.2.6.1.1.4",
        &[("1.1", "A3/Ledger", 30), ("1.2", "A4/Letter", 870)],
    ) + numbers("1248.1.2.2.6.1.1.5", &[("1.1", 10), ("1.2", 300)]).as_str();

    for (make, objects) in [
        ("641.2.1", table("641.6.4.2.2.1", [2, 6, 7], &sides)),
        ("674.10898.1", table("674.10898.100.6.4.2.2.1", [2, 6, 7], &sides)),
        ("11.2.3.9.1", numbers("11.2.3.9.4.2.1.1.16", &hp)),
        ("18334.1.1.1.2.1.1", numbers("18334.1.1.1.5.7.2.2.1.7", &konica)),
        ("1129.2.3.1", numbers("1129.2.3.50.1.3.21.6.1.207.1", &[("1", 9), ("2", 1), ("3", 20), ("4", 30)])),
        ("2001.1.1.1.1", numbers("2001.1.1.1.1.11.1.10.170.1", &[("2.1", 10), ("3.1", 70), ("4.1", 20)])),
        ("24807.1.1", numbers("24807.1.2.2.3.4.1", &[("2.1", 70), ("3.1", 10), ("3.2", 20)])),
        ("1248.1.1.2.1.3.1.65", epson),
    ] {
        assert_eq!(large(&read(make, &objects).counters), [30, 20, 10].map(Some), "{make}");
    }
}

#[test]
fn page_total_in_impressions_is_preferred_to_one_in_sheets() {
    let sides = [[2, 5, 900], [2, 4, 1500]];
    let by_color = "1.3.6.1.4.1.2435.2.3.9.4.2.1.5.5.10.0|4x|010104000003e8020104000001f4ff\n";
    for (make, objects) in [
        ("367.1.1", numbers("367.3.2.1.2.19", &[("1.0", 1500)])),
        ("641.2.1", table("641.6.4.2.1.1", [2, 3, 4], &sides)),
        ("641.1", numbers("641.2.1.5", &[("1.0", 1500)])),
        ("674.10898.1", table("674.10898.100.6.4.2.1.1", [2, 3, 4], &sides)),
        ("1602.4.7", numbers("1602.1.11.1.3.1.4", &[("101", 1500)])),
        ("1347.41", numbers("1347.43.10.1.1.12", &[("1.1", 1500)])),
        ("1248.1.1.2.1.3.1.65", numbers("1248.1.2.2.27.1.1", &[("3.1.1", 1000), ("4.1.1", 500)])),
        ("2435.2.3.9.1", by_color.to_owned()),
    ] {
        let total = |unit: &str| {
            let counters = read(make, &format!("{objects}{unit}")).counters;
            (counters.total, counters.unit)
        };
        assert_eq!(total(SHEETS), (Some(1500), None), "{make}");
        assert_eq!(
            total(""),
            (Some(if matches!(make, "1347.41" | "1602.4.7") { 1500 } else { 900 }), None),
            "{make}, in impressions"
        );
    }

    let counters = read("367.1.1", SHEETS).counters;
    assert_eq!((counters.total, counters.unit.as_deref()), (Some(900), Some("sheets")));
}

#[test]
fn repeated_read_updates_a_counter_summed_from_rows() {
    let samsung = |a3: i64| {
        let rows = [[2, 5, 3, 100], [2, 20, 3, a3], [2, 20, 1, 5]];
        printer("236.11.5.1", &table("236.11.5.11.53.11.2.1", [2, 3, 6, 7], &rows))
    };

    let (first, _) = samsung(10).read(Via::SnmpV2c, None);
    let (second, _) = samsung(10).read(Via::SnmpV2c, Some(first.plan));
    let (later, cost) = samsung(17).read(Via::SnmpV2c, Some(second.plan));

    let counters = later.reading.unwrap().counters;
    assert_eq!((counters.copies, large(&counters)), (Some(122), [22, 17, 5].map(Some)));
    assert!(cost.packets <= 2, "{} packets", cost.packets);
}

#[test]
fn canon_total_switches_to_counter_101_without_losing_usage() {
    use quire_coordinator::metering::meters;
    let panel = numbers("1602.1.11.1.3.1.4", &[("101", 913)]);
    let without_total = named("1602.1.11.2.1.1.2", "1602.1.11.2.1.1.3", &[("1", "Scan (Total 1)", 5)]);

    for objects in [panel.clone(), panel + without_total.as_str()] {
        let reading = read("1602.4.7", &objects);
        assert_eq!((reading.counters.total, reading.others[0].value), (Some(913), 900));

        let mut before = read("1602.4.7", "");
        before.counters.total = Some(880);
        let mut counted = Vec::new();
        meters::advance(&mut counted, &before, 1_000);
        meters::advance(&mut counted, &reading, 3_600_000);
        assert_eq!((counted[0].value, meters::usage(&counted[0])), (913, 20));
    }
}

#[test]
fn page_printed_during_a_read_does_not_change_the_source_of_the_total() {
    const LIFE_COUNT: &str = "1.3.6.1.2.1.43.10.2.1.4.1.1";
    for (make, own) in [("1347.41", "1347.43.10.1.1.12.1.1"), ("1602.4.7", "1602.1.11.1.4.1.4.101")] {
        let device = |total: u64| {
            let text = PRINTER
                .replace(SHEETS, "")
                .replace("99999.1", make)
                .replace("|65|1000", &format!("|65|{total}"));
            MemoryResponder::parse(&format!("{text}1.3.6.1.4.1.{own}|2|{total}\n"))
        };
        let registry = ProfileRegistry::built_in();

        // The later reads use the model's hint.
        for via in [Via::SnmpV1, Via::SnmpV2c, Via::SnmpV2c, Via::SnmpV2c] {
            let mut total = 1_000;
            let probe = device(total).answer(&SnmpRequest::Get(probe_oids())).varbinds;
            let mut read = DeviceRead::new(via, Some(registry.first_read_plan(&probe)));
            while let Some(request) = read.poll_request() {
                total += 1;
                read.handle(Ok(device(total).answer(&request)));
            }

            let reading = read.finish().reading.unwrap();
            assert_eq!(reading.sources["counters.total"], LIFE_COUNT, "{make}, {via:?}");
            assert_eq!((reading.counters.total, reading.others.len()), (Some(total), 0), "{make}, {via:?}");
        }
    }
}

#[test]
fn colour_tiers_and_contract_counters_are_extra_counters() {
    let extras = |reading: Reading| {
        let (_, extras) = quire_proto::reading::split_extra_counters(reading.others);
        Vec::from_iter(
            extras.into_iter().map(|extra| format!("{} {} {}", extra.name, extra.value, extra.confirmed)),
        )
    };
    let xerox = [("1.20.81", "Color Level 2 Impressions", 40)];

    for (make, objects, expected) in [
        ("253.8.62.1.1", named("253.8.53.13.2.1.8", "253.8.53.13.2.1.6", &xerox), "color_tier_2 40 false"),
        ("641.2.1", table("641.6.4.2.1.1", [2, 3, 4], &[[92, 4, 7]]), "color_tier_3 7 false"),
        ("1129.2.3.1", numbers("1129.2.3.50.1.3.21.6.1.2.1", &[("5", 9)]), "color_tier_1 9 false"),
        ("1602.4.7", numbers("1602.1.11.1.4.1.4", &[("102", 950)]), "double_total 950 true"),
    ] {
        assert_eq!(extras(read(make, &objects)), [expected]);
    }

    let canon = |count: i64| printer("1602.4.7", &numbers("1602.1.11.1.4.1.4", &[("102", count)]));
    let (first, _) = canon(950).read(Via::SnmpV2c, None);
    let (second, _) = canon(950).read(Via::SnmpV2c, Some(first.plan));
    let (later, _) = canon(960).read(Via::SnmpV2c, Some(second.plan));
    assert_eq!(extras(*later.reading.unwrap()), ["double_total 960 true"], "a repeated read follows it");
}

/// Reads an Epson with one ink and a prtMarkerLifeCount of 900. `a3` and `a4` are its counts for those sizes: all
/// pages, colour pages and one-sided pages.
fn epson(a3: [i64; 3], a4: [i64; 3], more: &str) -> Reading {
    let sizes = "1248.1.2.2.6.1.1";
    let mut objects = named(
        &format!("{sizes}.2"),
        &format!("{sizes}.4"),
        &[("1.1", "A3/Ledger", a3[0]), ("1.2", "A4/Letter", a4[0])],
    );
    objects += &numbers(sizes, &[("5.1.1", a3[1]), ("5.1.2", a4[1]), ("7.1.1", a3[2]), ("7.1.2", a4[2])]);
    objects += "1.3.6.1.2.1.43.11.1.1.5.1.1|2|5\n1.3.6.1.2.1.43.11.1.1.6.1.1|4|Cyan Ink\n";
    read("1248.1.1.2.1.3.1.65", &(objects + more))
}

#[test]
fn an_epson_gives_mono_duplex_and_scans_from_its_tables() {
    let scans = numbers("1248.1.4.2.6.1.1.4.3", &[("1", 40), ("2", 2)]);
    let counters = epson([100, 60, 100], [800, 140, 500], &scans).counters;

    assert_eq!(
        [counters.mono, counters.color, counters.duplex, counters.scans],
        [700, 200, 300, 42].map(Some)
    );
}

#[test]
fn epson_tables_reveal_whether_a3_counts_once_or_twice() {
    let two_sided = numbers("1248.1.2.2.27.1.1.30", &[("1.1", 300)]);

    assert!(epson([100, 0, 0], [700, 0, 0], "").sources.contains_key("large_twice"));
    assert!(epson([100, 0, 0], [800, 0, 0], "").sources.contains_key("large_once"));
    assert!(epson([100, 0, 0], [800, 0, 0], &two_sided).sources.contains_key("large_once"));
}

#[test]
fn serial_number_suffix_is_removed_only_if_the_device_description_confirms_it() {
    let serial = |descr: &str| {
        let objects = format!(
            "1.3.6.1.2.1.25.3.2.1.2.1|6|1.3.6.1.2.1.25.3.1.5\n1.3.6.1.2.1.25.3.2.1.3.1|4|{descr}\n\
             1.3.6.1.2.1.43.5.1.1.17.1|4|7463AB1204XYZ-130-0\n1.3.6.1.2.1.43.10.2.1.4.1.1|65|900\n"
        );
        let (outcome, _) = MemoryResponder::parse(&objects).read(Via::SnmpV2c, None);
        outcome.reading.unwrap().facts.serial.clone().unwrap()
    };

    assert_eq!(serial("Lexmark MX711 7463AB1204XYZ LW62"), "7463AB1204XYZ");
    assert_eq!(serial("Lexmark MX711"), "7463AB1204XYZ-130-0");
}

/// Reads a Konica Minolta with a total of 900 and these further counters.
fn read_konica(cells: &[(&str, i64)]) -> Reading {
    let root = "18334.1.1.1.5.7.2";
    read("18334.1.1.1.2.1.1", &(numbers(root, &[("1.1.0", 900)]) + numbers(root, cells).as_str()))
}

#[test]
fn konica_without_a_copier_or_a_printer_gives_mono_and_colour() {
    let prints =
        read_konica(&[("2.1.5.1.2", 600), ("2.1.5.2.2", 280), ("2.1.5.3.2", -1), ("2.1.5.4.2", 20)]).counters;
    assert_eq!((colors(&prints), prints.copies), ([600, 300].map(Some), None));

    let copies =
        read_konica(&[("2.1.5.1.1", 600), ("2.1.5.2.1", 300), ("2.1.7.1.1", 20), ("2.1.7.2.1", 10)]).counters;
    assert_eq!((colors(&copies), large(&copies)), ([600, 300].map(Some), [30, 20, 10].map(Some)));
}

#[test]
fn konica_printed_faxes_are_added_once_and_only_if_the_total_has_them() {
    for (prints, column_7, column_12) in [(560, 40, -1), (560, 0, 40), (560, 45, 40), (600, 40, 40)] {
        let cells = [
            ("2.1.5.1.2", prints),
            ("2.1.5.2.2", 295),
            ("3.1.7.1", column_7),
            ("3.1.11.1", 5),
            ("3.1.12.1", column_12),
        ];
        assert_eq!(colors(&read_konica(&cells).counters), [600, 300].map(Some), "{cells:?}");
    }

    let other_gap = read_konica(&[("2.1.5.1.2", 600), ("3.1.7.1", 100), ("3.1.12.1", 100)]);
    assert_eq!(other_gap.counters.mono, Some(600));

    let no_faxes = read_konica(&[("2.1.5.1.2", 890), ("3.1.7.1", 0)]);
    assert_eq!(no_faxes.sources["counters.mono"], "1.3.6.1.4.1.18334.1.1.1.5.7.2.2.1.5.1.2");
}

#[test]
fn mono_and_colour_add_up_the_functions_and_modes_that_a_model_has() {
    let kyocera = |cells: &[(&str, i64)]| numbers("1347.42.3.1.2.1.1", cells);
    let ricoh = |rows: &[[i64; 2]]| table("367.3.2.1.2.19.5.1", [2, 9], rows);

    for (make, objects) in [
        ("1347.41", kyocera(&[("2.1", 600), ("2.3", 300)])),
        ("1347.41", kyocera(&[("1.1", 590), ("1.3", 293), ("3.1", 10), ("3.3", 4), ("4.3", 3)])),
        ("367.1.1", ricoh(&[[201, 600], [203, 300]])),
        ("367.1.1", ricoh(&[[401, 600], [403, 290], [302, 4], [303, 6]])),
        ("2385.3.1.1", numbers("2385.1.1.19.2.1.3.5.4", &[("61", 600), ("64", 300)])),
        ("1129.2.3.1", numbers("1129.2.3.50.1.3.21.6.1.2.1", &[("2", 300), ("3", 600)])),
    ] {
        assert_eq!(colors(&read(make, &objects).counters), [600, 300].map(Some), "{objects}");
    }
}

#[test]
fn scans_and_duplex_add_up_the_parts_that_a_model_has() {
    for (make, oid) in [
        ("11.2.3.9.1", "11.2.3.9.4.2.1.2.2.1.20.0"),
        ("11.2.3.9.1", "11.2.3.9.4.2.1.2.2.1.21.0"),
        ("11.2.3.9.1", "11.2.3.9.4.2.1.2.2.1.44.0"),
        ("1347.41", "1347.42.3.1.4.1.1.1"),
    ] {
        assert_eq!(read(make, &format!("1.3.6.1.4.1.{oid}|2|23\n")).counters.scans, Some(23), "{oid}");
    }

    let rows = [
        ("1.20.9", "Black Printed 2 Sided Sheets", 50),
        ("102.20.11", "Network Scanning Images Sent", 11),
        ("102.20.12", "Email Images Sent", 12),
        ("139.20.16", "Server Fax 2 Sided Sheets", 10),
    ];
    let xerox = read("253.8.62.1.1", &named("253.8.53.13.2.1.8", "253.8.53.13.2.1.6", &rows)).counters;
    assert_eq!((xerox.scans, xerox.duplex), (Some(23), Some(60)));
}

#[test]
fn lexmark_functions_are_added_from_sides_where_their_totals_are_sheets() {
    let rows =
        [[16, 5, 400], [17, 4, 500], [18, 4, 200], [32, 5, 90], [33, 4, 150], [48, 4, 50], [49, 4, 45]];
    for (make, entry) in [("641.2.1", "641.6.4.2.1.1"), ("674.10898.1", "674.10898.100.6.4.2.1.1")] {
        let counters = read(make, &table(entry, [2, 3, 4], &rows)).counters;
        assert_eq!(functions(&counters)[..3], [700, 150, 50].map(Some), "{make}");
    }
}

#[test]
fn ricoh_scans_have_colour_and_black_and_their_new_source_adds_no_usage() {
    use quire_coordinator::metering::meters;
    let ricoh = |rows: &[[i64; 2]]| read("367.1.1", &table("367.3.2.1.2.19.5.1", [2, 9], rows));
    let whole = ricoh(&[[870, 30], [871, 75], [872, 5], [873, 30], [874, 70]]);
    assert_eq!(whole.counters.scans, Some(100));
    assert_eq!(ricoh(&[[870, 30], [871, 70]]).counters.scans, Some(100));
    assert_eq!(ricoh(&[[871, 75], [872, 5], [874, 70]]).counters.scans, Some(70));

    let rows = [("1", "Counter:Transmission:Total", 30), ("2", "Counter:Transmission:B&W", 70)];
    let by_name = named("367.3.2.1.2.19.5.1.5", "367.3.2.1.2.19.5.1.9", &rows);
    assert_eq!(read("367.1.1", &by_name).counters.scans, Some(100));

    let mut counted = Vec::new();
    meters::advance(&mut counted, &ricoh(&[[870, 30]]), 1_000);
    meters::advance(&mut counted, &whole, 3_600_000);
    assert_eq!(counted.iter().map(meters::usage).collect::<Vec<_>>(), [0, 0]);
}

#[test]
fn table_row_without_a_count_does_not_hide_a_later_one_of_its_type() {
    let rows = table("367.3.2.1.2.19.5.1", [2, 9], &[[400, -1], [400, 700]]);
    assert_eq!(read("367.1.1", &rows).counters.prints, Some(700));
}

#[test]
fn sum_of_named_rows_is_left_out_if_the_table_has_a_further_row_of_its_kind() {
    let scans = |rows: &[(&str, &str, i64)]| {
        read("253.8.62.1", &named("253.8.53.13.2.1.8", "253.8.53.13.2.1.6", rows)).counters.scans
    };
    let mail = ("102.20.12", "E-mail Images Sent", 29);
    let fax = ("104.20.13", "Fax Images Sent", 7);

    assert_eq!(scans(&[("102.20.11", "Network Images Sent", 1209), mail, fax]), Some(1238));
    assert_eq!(scans(&[("102.20.11", "Server Images Sent", 1209), mail]), Some(1238), "by its number");
    assert_eq!(scans(&[mail, ("102.20.90", "USB Images Sent", 1209)]), None);
    assert_eq!(scans(&[mail, ("102.20.90", "USB Images Sent", 0)]), Some(29));
    assert_eq!(scans(&[mail, ("102.20.90", "All Images Sent", 29)]), Some(29));
}

#[test]
fn description_that_imitates_hp_is_weighed_against_the_other_evidence() {
    let vendor = |object_id: &str, objects: &str| {
        let descr = "1.3.6.1.2.1.1.1.0|4|HP ETHERNET MULTI-ENVIRONMENT,ROM J.sp.00,JETDIRECT EX\n";
        read(object_id, &format!("{descr}{objects}")).facts.vendor.clone().unwrap()
    };
    let device_id = |maker: &str| format!("1.3.6.1.4.1.11.2.3.9.1.1.7.0|4|MFG:{maker};MDL:M3550;\n");
    let kyocera_card =
        "1.3.6.1.2.1.2.2.1.3.1|2|6\n1.3.6.1.2.1.2.2.1.6.1|4x|00c0ee123456\n1.3.6.1.2.1.2.2.1.8.1|2|1\n";

    assert_eq!(vendor("1347.41", ""), "Kyocera");
    assert_eq!(vendor("11.2.3.9.1", &device_id("Kyocera")), "Kyocera");
    assert_eq!(vendor("11.2.3.9.1", kyocera_card), "Kyocera");
    assert_eq!(vendor("11.2.3.9.1", ""), "HP");
    // Samsung builds some of HP's models.
    assert_eq!(vendor("236.11.5.1", &device_id("HP")), "HP");
}

#[test]
fn level_of_zero_without_capacity_is_unknown_unless_the_printer_has_no_toner() {
    let state = |capacity: i64, errors: &str| {
        let toner = format!(
            "1.3.6.1.2.1.25.3.5.1.2.1|4x|{errors}\n1.3.6.1.2.1.43.11.1.1.5.1.1|2|3\n1.3.6.1.2.1.43.11.1.1.6.1.1|4|Black\n\
             1.3.6.1.2.1.43.11.1.1.8.1.1|2|{capacity}\n1.3.6.1.2.1.43.11.1.1.9.1.1|2|0\n"
        );
        read("1347.41", &toner).supplies[0].state
    };

    assert_eq!(state(0, "00"), SupplyState::Unknown);
    assert_eq!(state(0, "10"), SupplyState::Empty);
    assert_eq!(state(-2, "00"), SupplyState::Empty);
}
