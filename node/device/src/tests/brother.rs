//! Tests of how Brother's maintenance block combines with the standard supplies table, on made-up devices.

use quire_proto::reading::SupplyKind::{Drum, Fuser, Ink, Other, Toner, Transfer, WasteToner};
use quire_proto::reading::{Reading, SupplyKind, SupplyState};

use super::vendor_counters::read;

const BLOCK: &str = "1.3.6.1.4.1.2435.2.3.9.4.2.1.5.5.8.0";

/// Encodes block records with four-byte values, in hex.
fn records(values: &[(u8, u32)]) -> String {
    values.iter().map(|(code, value)| format!("{code:02x}0104{value:08x}")).collect()
}

/// Reads a Brother that has printed 1,000 pages, with this block and with standard rows of name, type, capacity and
/// level.
fn brother(model: &str, rows: &[(&str, u32, i32, i32)], block: &str) -> Reading {
    let row = |(n, (name, kind, max, level)): (u32, &(&str, u32, i32, i32))| {
        let entry = "1.3.6.1.2.1.43.11.1.1";
        format!(
            "{entry}.5.1.{n}|2|{kind}\n{entry}.6.1.{n}|4|{name}\n{entry}.8.1.{n}|2|{max}\n{entry}.9.1.{n}|2|{level}\n"
        )
    };
    let rows: String = (1..).zip(rows).map(row).collect();

    let objects = format!(
        "1.3.6.1.2.1.25.3.2.1.3.1|4|Brother {model}\n{rows}{BLOCK}|4x|{block}ff\n\
         1.3.6.1.4.1.2435.2.3.9.4.2.1.5.5.10.0|4x|000104000003e8ff\n"
    );
    read("2435.2.3.9.1", &objects)
}

fn levels(reading: &Reading) -> Vec<(SupplyKind, Option<u8>)> {
    reading.supplies.iter().map(|supply| (supply.kind, supply.percent)).collect()
}

#[test]
fn brother_maintenance_block_fills_gaps_in_the_standard_supplies_table() {
    let rows = [
        ("Cyan Toner Cartridge", 3, -2, -3),
        ("Black Toner Cartridge", 3, 100, 100),
        ("Belt Unit", 1, 1000, 564),
        ("Drum Unit", 9, 1000, 690),
    ];
    let parts =
        [(0x6f, 800), (0x70, 4200), (0x69, 5700), (0x41, 7000), (0x6a, 9100), (0x6b, 9200), (0x6d, 9300)];

    let reading = brother("HL-L8360CDW", &rows, &records(&parts));
    let expected =
        [(Toner, 42), (Toner, 8), (Transfer, 56), (Drum, 69), (Fuser, 91), (Other, 92), (Other, 93)];
    assert_eq!(levels(&reading), expected.map(|(kind, percent)| (kind, Some(percent))));
    assert_eq!((reading.supplies[1].state, reading.counters.mono), (SupplyState::Low, None));
    assert_eq!(reading.sources["supplies.1.level"], BLOCK);
}

#[test]
fn brother_inkjet_maintenance_block_yields_ink_and_waste_box_levels() {
    let block = records(&[(0x6f, 9800), (0x81, 98), (0x82, 35), (0x41, 9000), (0x85, 75)]);
    let reading = brother("MFC-J5110DW", &[("Black Ink Cartridge", 6, -2, -3)], &block);
    assert_eq!(levels(&reading), [(Ink, Some(98)), (Ink, Some(35)), (WasteToner, Some(75))]);

    // Levels in steps of 20 %, on a model whose name does not show that it is an inkjet.
    let old = brother("MFC-5490CN", &[], "a101020414a201020c14a301020000");
    assert_eq!(levels(&old), [(Ink, Some(20)), (Ink, Some(60))]);
}

#[test]
fn brother_status_record_marks_supplies_as_low_or_empty() {
    let rows = [("Black Toner Cartridge", 3, -2, -3), ("Drum Unit", 9, -2, -3)];
    let states = |block: &str| {
        brother("HL-5350DN", &rows, block).supplies.iter().map(|supply| supply.state).collect::<Vec<_>>()
    };

    assert_eq!(states("110104000061a83101010241010103"), [SupplyState::Low, SupplyState::Empty]);
    assert_eq!(states(&records(&[(0x31, 1), (0x63, 2)])), [SupplyState::Some, SupplyState::Low]);
}

#[test]
fn brother_laser_with_only_black_toner_counts_all_pages_as_mono() {
    let mono = |model: &str, parts: &[(u8, u32)]| brother(model, &[], &records(parts)).counters.mono;
    assert_eq!(mono("HL-L2340DW", &[(0x6f, 7500)]), Some(1000));
    assert_eq!(mono("DCP-9020CDW", &[(0x6f, 7500), (0x32, 1)]), None);
    assert_eq!(mono("DCP-J132W", &[(0x6f, 7500)]), None);
}

#[test]
fn brother_laser_with_only_black_toner_has_only_mono_pages_whatever_its_counter_block_says() {
    let toner = "1.3.6.1.2.1.43.12.1.1.4.1.1|4|black\n";
    for (standard, color, expected) in
        [("", 0, (1000, Some(0))), (toner, 300, (1000, None)), ("", 300, (700, Some(300)))]
    {
        let levels = records(&[(0x6f, 800)]);
        let counts = records(&[(0, 1000), (1, 700), (2, color)]);
        let objects = format!(
            "1.3.6.1.2.1.43.10.2.1.4.1.1|65|1000\n{standard}{BLOCK}|4x|{levels}ff\n\
             1.3.6.1.4.1.2435.2.3.9.4.2.1.5.5.10.0|4x|{counts}ff\n"
        );

        let counters = read("2435.2.3.9.1", &objects).counters;
        assert_eq!((counters.mono.unwrap(), counters.color), expected);
    }
}
