//! Tests of profiles against synthetic recordings.

use std::collections::BTreeMap;
use std::sync::Arc;

use quire_proto::reading::{CounterField, SupplyKind, SupplyState, Via};
use quire_snmp::{Credential, Snmp, SnmpOptions};
use tokio_util::sync::CancellationToken;

use super::scripts::BUILT_IN;
use super::{
    DryRunReport, Profile, ProfileParseError, ProfileRegistry, Recording, ScriptFailure, ScriptLimits,
    apply_profiles, dry_run,
};
use crate::RequestMiss;
use crate::responder::MemoryResponder;
use crate::web::WebReadOptions;

/// A Brother printer whose counter block has two counters, a record of the wrong length and trailing bytes.
const PRINTER: &str = "\
1.3.6.1.2.1.1.1.0|4|Brother NC-8700w, Firmware Ver.1.02
1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.2435.2.3.9.1
1.3.6.1.2.1.25.3.2.1.2.1|6|1.3.6.1.2.1.25.3.1.5
1.3.6.1.2.1.25.3.2.1.3.1|4|Brother HL-L2350DW series
1.3.6.1.2.1.43.5.1.1.17.1|4|E78098M9N123456
1.3.6.1.2.1.43.10.2.1.4.1.1|65|900
1.3.6.1.4.1.2435.2.3.9.4.2.1.5.5.10.0|4x|0001040000012c01010400000064020109000000630601
1.3.6.1.4.1.2435.2.3.9.4.2.1.5.5.8.0|4x|6f010400001f404101040000251c";

fn dry_run_printer(profiles: &[Arc<Profile>]) -> DryRunReport {
    let page = ("/counter.html".to_owned(), "<table><tr><td id=total>1 234</table>".to_owned());
    let recording = Recording::parse(PRINTER).with_pages(BTreeMap::from([page]));
    dry_run(&recording, profiles, ScriptLimits::default(), &CancellationToken::new())
}

fn profile(name: &str, priority: i64, body: &str) -> Arc<Profile> {
    let header =
        format!("//! name: {name}\n//! version: 1\n//! priority: {priority}\n//! match: family brother\n");
    Arc::new(Profile::parse(&(header + body)).unwrap())
}

#[test]
fn built_in_profiles_compile_and_have_unique_names() {
    for source in BUILT_IN {
        if let Err(why) = Profile::parse(source) {
            panic!("{why}, in the profile that begins with `{}`", source.lines().next().unwrap_or_default());
        }
    }

    let names: std::collections::BTreeSet<_> =
        ProfileRegistry::shipped().iter().map(|profile| &profile.name).collect();
    assert_eq!(names.len(), BUILT_IN.len());
}

#[test]
fn brother_binary_blocks_give_counters_and_supplies() {
    let report = dry_run_printer(ProfileRegistry::shipped());
    let reading = report.reading.unwrap();

    let counters = &reading.counters;
    // The record with code 2 does not have the length of a number, so there is no colour count.
    assert_eq!((counters.total, counters.mono, counters.color), (Some(300), Some(300), None));
    // The only toner is black, so the total outranks the block's mono count.
    assert!(reading.others.iter().any(|other| other.field == "counters.mono" && other.value == 100));
    assert_eq!(reading.sources["counters.total"], "1.3.6.1.4.1.2435.2.3.9.4.2.1.5.5.10.0");

    let supplies: Vec<_> = reading.supplies.iter().map(|s| (s.index, &*s.name, s.percent, s.kind)).collect();
    let expected = [(1, "Black Toner", Some(80), SupplyKind::Toner), (2, "Drum", Some(95), SupplyKind::Drum)];
    assert_eq!(supplies, expected);
    assert_eq!((report.runs.len(), report.runs[0].cost.requests), (1, 1));
}

/// Reads a printer with the built-in profiles. `enterprise_oid` is its sysObjectID below 1.3.6.1.4.1, and `objects`
/// are further lines of its recording.
fn read_with_built_in(descr: &str, enterprise_oid: &str, objects: &str) -> quire_proto::reading::Reading {
    let text = format!(
        "1.3.6.1.2.1.1.1.0|4|{descr}\n1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.{enterprise_oid}\n\
         1.3.6.1.2.1.25.3.2.1.2.1|6|1.3.6.1.2.1.25.3.1.5\n1.3.6.1.2.1.43.5.1.1.17.1|4|E78098M9N123456\n\
         1.3.6.1.2.1.43.10.2.1.4.1.1|65|900\n{objects}"
    );

    let report = dry_run(
        &Recording::parse(&text),
        ProfileRegistry::shipped(),
        ScriptLimits::default(),
        &CancellationToken::new(),
    );
    report.reading.unwrap()
}

/// Recording lines with an integer for each of `columns`, below the enterprise OID `root`.
fn integer_objects(root: &str, columns: &[(&str, u32)]) -> String {
    columns.iter().map(|(column, value)| format!("1.3.6.1.4.1.{root}.{column}|2|{value}\n")).collect()
}

#[test]
fn ricoh_toner_levels_come_from_its_private_table() {
    use quire_proto::reading::SupplyState::{Low, Ok};
    let levels = |toners: &[(&str, i32)]| {
        let row = |(n, (name, level)): (u32, &(&str, i32))| {
            let standard = "1.3.6.1.2.1.43.11.1.1";
            let own = "1.3.6.1.4.1.367.3.2.1.2.24.1.1";
            format!(
                "{standard}.5.1.{n}|2|3\n{standard}.6.1.{n}|4|{name}\n{standard}.8.1.{n}|2|100\n{standard}.9.1.{n}|2|-3\n\
                 {own}.2.{n}|4|{name}\n{own}.3.{n}|4|Cartouche {n}\n{own}.5.{n}|2|{level}\n"
            )
        };
        let reading =
            read_with_built_in("RICOH Aficio", "367.1.1", &(1..).zip(toners).map(row).collect::<String>());
        reading.supplies.iter().map(|supply| (supply.percent, supply.state)).collect::<Vec<_>>()
    };

    assert_eq!(levels(&[("Cyan Toner", 60), ("Black Toner", -100)]), [(Some(60), Ok), (Some(10), Low)]);
    assert_eq!(levels(&[("Toner", 30)]), [(Some(30), Ok)]);
}

#[test]
fn kyocera_and_konica_single_colour_pages_count_as_colour() {
    let kyocera = |columns: &[(&str, u32)]| {
        let objects = integer_objects("1347.42.3.1.2.1.1", columns);
        let counters =
            read_with_built_in("KYOCERA Document Solutions Printing System", "1347.41", &objects).counters;
        (counters.mono, counters.color)
    };
    assert_eq!(kyocera(&[("1.1", 600), ("1.2", 300)]), (Some(600), Some(300)), "a printer of two columns");
    let copier = [("1.1", 600), ("1.2", 7), ("1.3", 200), ("2.1", 50), ("2.2", 1), ("2.3", 30), ("4.1", 5)];
    assert_eq!(kyocera(&copier), (Some(655), Some(238)));
    assert_eq!(kyocera(&[("1.1", 600), ("2.1", 50)]), (Some(650), None), "black and white");

    let columns =
        [("1.1", 10), ("1.2", 20), ("2.1", 1), ("2.2", 2), ("3.1", 3), ("3.2", 4), ("4.1", 0), ("4.2", 5)];
    let objects = integer_objects("18334.1.1.1.5.7.2.2.1.5", &columns);
    let counters = read_with_built_in("KONICA MINOLTA bizhub C250i", "18334.1.2.1.2.1.5", &objects).counters;
    assert_eq!((counters.mono, counters.color), (Some(30), Some(15)));
    assert_eq!((counters.prints, counters.copies), (Some(31), Some(14)));
}

#[test]
fn kyocera_printer_without_a_copier_gives_colour_counts_from_another_table() {
    let objects = integer_objects("1347.42.2.2.1.1.3.1", &[("1", 700), ("2", 3), ("3", 190)]);
    let counters =
        read_with_built_in("KYOCERA Document Solutions Printing System", "1347.41", &objects).counters;
    assert_eq!((counters.mono, counters.color), (Some(700), Some(193)));
}

#[test]
fn brother_function_counters_are_identified_by_type_not_by_row() {
    // On one model the second row is copies, on another it is faxes.
    let functions = [("1.2.1", 1), ("1.2.2", 3), ("1.2.3", 2), ("1.3.1", 500), ("1.3.2", 80), ("1.3.3", 20)];
    let scans = [("2.1", 1), ("2.2", 2), ("2.3", 3), ("3.1", 40), ("3.2", 7), ("3.3", 2)];
    let root = "2435.2.3.9.4.2.1.5.5";
    let objects = [
        integer_objects(&format!("{root}.52.21"), &functions),
        integer_objects(&format!("{root}.54.2.2.1"), &scans),
    ]
    .concat();
    let brother = |objects: &str| {
        let counters =
            read_with_built_in("Brother NC-8900h, Firmware Ver.1.27", "2435.2.3.9.1", objects).counters;
        (counters.prints, counters.copies, counters.faxes, counters.scans)
    };

    assert_eq!(brother(&objects), (Some(500), Some(80), Some(20), Some(49)));

    // A device that only prints has zeros in this table.
    let idle = integer_objects(
        &format!("{root}.52.21"),
        &functions.map(|(cell, n)| (cell, if n > 3 { 0 } else { n })),
    );
    assert_eq!(brother(&idle), (None, None, None, None));
}

#[test]
fn lexmark_profile_counts_printed_sides_not_sheets() {
    let lexmark = |objects: &str| {
        let descr = "Lexmark MX522adhe version MXTGM.052.024 kernel 4.11.12-yocto-standard All-N-1";
        let counters = read_with_built_in(descr, "641.2.71107178", objects).counters;
        (counters.mono, counters.color, counters.prints, counters.copies, counters.faxes)
    };

    // Type, unit (4 sides, 5 sheets) and value.
    let rows = [(1, 4, 903), (3, 5, 450), (3, 4, 880), (16, 4, 700), (32, 4, 150), (48, 4, 30)];
    let cell =
        |column: u32, row: u32, value: u32| format!("1.3.6.1.4.1.641.6.4.2.1.1.{column}.1.{row}|2|{value}\n");
    let cells = rows
        .into_iter()
        .zip(1..)
        .flat_map(|((kind, unit, value), row)| [cell(2, row, kind), cell(3, row, unit), cell(4, row, value)]);
    let older = integer_objects("641.2.1.5", &[("2.0", 600), ("3.0", 300)]);
    let modern = cells.collect::<String>() + older.as_str();

    assert_eq!(lexmark(&modern), (Some(880), None, Some(700), Some(150), Some(30)));
    assert_eq!(lexmark(&older), (Some(600), Some(300), None, None, None));
}

#[test]
fn canon_size_counters_are_summed_only_if_complete() {
    let canon = |table: u32, columns: &[(&str, u32)]| {
        let objects = integer_objects(&format!("1602.1.11.1.{table}.1.4"), columns);
        let counters = read_with_built_in("Canon iR-ADV C5535 /P", "1602.4.7", &objects).counters;
        (counters.mono, counters.color, counters.large, counters.copies)
    };

    let sizes = [("112", 20), ("113", 500), ("122", 10), ("123", 370), ("201", 90)];
    assert_eq!(canon(4, &sizes), (Some(520), Some(380), Some(30), Some(90)));
    assert_eq!(canon(3, &sizes), (Some(520), Some(380), Some(30), Some(90)));

    // Table 3, which holds the counters that users are shown, may lack those for large pages.
    assert_eq!(canon(3, &[("113", 500), ("123", 370)]), (None, None, None, None));
    assert_eq!(canon(3, &[("113", 530), ("123", 370)]), (Some(530), Some(370), None, None), "all 900");
    assert_eq!(canon(3, &[("108", 520), ("113", 500)]), (Some(520), None, None, None));
}

#[test]
fn samsung_mono_count_is_dropped_if_mono_plus_colour_exceeds_the_total() {
    let samsung = |columns: &[(&str, u32)]| {
        let objects = integer_objects("236.11.5.11.53.11.1", columns);
        let counters = read_with_built_in("Samsung CLP-620 Series", "236.11.5.1", &objects).counters;
        (counters.mono, counters.color)
    };
    assert_eq!(samsung(&[("1.0", 300), ("2.0", 600)]), (Some(600), Some(300)));
    assert_eq!(samsung(&[("1.0", 300), ("2.0", 900)]), (None, Some(300)));
    assert_eq!(samsung(&[("1.0", 0), ("2.0", 900)]), (Some(900), Some(0)));
}

#[test]
fn hp_scan_counters_of_two_scanners_are_summed() {
    let hp = |columns: &[(&str, u32)]| {
        let objects = integer_objects("11.2.3.9.4.2.1", columns);
        let counters = read_with_built_in("HP ETHERNET MULTI-ENVIRONMENT", "11.2.3.9.1", &objects).counters;
        (counters.faxes, counters.scans)
    };
    let whole = [("2.2.1.20.0", 400), ("2.2.1.21.0", 30), ("3.7.1.32.0", 8)];
    assert_eq!(hp(&whole), (Some(8), Some(430)));
    assert_eq!(hp(&[("2.2.1.44.0", 5), ("2.2.1.74.0", 1190)]), (None, Some(1195)));
}

/// sysDescr only says Linux. The Printer MIB and hrDeviceDescr identify the printer.
#[test]
fn riso_is_recognised_by_its_device_description() {
    let objects =
        "1.3.6.1.2.1.25.3.2.1.3.1|4|RISO ComColor GD9630\n1.3.6.1.4.1.24807.1.2.1.1.1.0|4|ComColor GD9630\n";
    let reading = read_with_built_in("Linux", "8072.3.2.10", objects);
    assert_eq!(reading.facts.vendor.as_deref(), Some("Riso"));
    assert_eq!(reading.facts.model.as_deref(), Some("ComColor GD9630"));
}

/// An HL-5370DW has a row for each size of cartridge.
#[test]
fn brother_cartridge_that_is_not_fitted_is_not_reported_empty() {
    let row = |row: u32, level: i32| {
        let column = |column: u32, value: &str| format!("1.3.6.1.2.1.43.11.1.1.{column}.1.{row}|{value}\n");
        let columns = [
            (2, "2|1"),
            (3, "2|1"),
            (4, "2|3"),
            (5, "2|3"),
            (6, "4|Black Toner Cartridge"),
            (7, "2|7"),
            (8, "2|-2"),
        ];
        let fixed: String = columns.iter().map(|(number, value)| column(*number, value)).collect();
        [fixed, column(9, &format!("2|{level}"))].concat()
    };

    let states = |objects: &str| {
        let reading = read_with_built_in("Brother NC-6800h, Firmware Ver.1.01", "2435.2.3.9.1", objects);
        reading.supplies.iter().map(|supply| supply.state).collect::<Vec<_>>()
    };

    assert_eq!(states(&[row(1, 0), row(2, -3)].concat()), [SupplyState::Unknown, SupplyState::Some]);
    assert_eq!(states(&row(1, 0)), [SupplyState::Empty]);
}

#[test]
fn supply_level_far_above_the_capacity_is_reported_as_unknown() {
    let add = |level: u32| {
        format!(
            "supply(#{{ name: `Fuser`, kind: `fuser`, level: {level}, max: 100, source: `1.3.6.1.2.1.1.1.0` }});"
        )
    };
    let reading =
        dry_run_printer(&[profile("levels", 0, &(add(143_065) + add(110).as_str()))]).reading.unwrap();
    let levels: Vec<_> = reading.supplies.iter().map(|supply| (supply.percent, supply.state)).collect();
    assert_eq!(levels, [(None, SupplyState::Unknown), (Some(100), SupplyState::Ok)]);
}

#[test]
fn highest_priority_profile_sets_the_final_counter_value() {
    let low = profile("low", 1, "get(`1.3.6.1.2.1.1.1.0`); meter(`total`, 1, `1.3.6.1.2.1.1.1.0`);");
    let high =
        profile("high", 2, "meter(`total`, reading.counters.total + 1, reading.sources[`counters.total`]);");
    let report = dry_run_printer(&[low, high]);
    assert_eq!(report.reading.unwrap().counters.total, Some(2));
}

#[test]
fn failed_profile_does_not_affect_the_next_one() {
    let bad = profile("bad", 1, "get(`1.3.6.1.2.1.1.1.0`); meter(`total`, 1, `1.3.6.1.2.1.1.1.0`); throw 1;");
    let good = profile("good", 2, "get(`1.3.6.1.2.1.1.1.0`); meter(`copies`, 5, `1.3.6.1.2.1.1.1.0`);");

    let report = dry_run_printer(&[bad, good]);
    assert!(matches!(report.runs[0].result, Err(ScriptFailure::Script(_))));
    let counters = report.reading.unwrap().counters;
    assert_eq!((counters.total, counters.copies), (Some(900), Some(5)));
}

#[test]
fn counter_read_from_a_web_page_has_the_url_as_its_source() {
    let body = "let page = http_get(`/counter.html`); let cell = html(page.body).select(`#total`)[0].text; \
        cell.replace(` `, ``); meter(`total`, parse_int(cell), `/counter.html#total`);";
    let reading = dry_run_printer(&[profile("web", 0, body)]).reading.unwrap();
    assert_eq!(reading.counters.total, Some(1234));
    assert_eq!(reading.sources["counters.total"], "http://device/counter.html#total");
    assert_eq!(reading.via, [Via::SnmpV2c, Via::Http]);
}

#[test]
fn profile_script_page_call_counts_the_render_and_rejects_invalid_paths() {
    // A recording does not run the page's JavaScript.
    let body = "let page = page(`/counter.html`); if page.status != 200 || page.text != `1 234` { throw page.text; } \
        html(page.html).select(`#total`)[0].text; meter(`total`, 1234, `/counter.html`);";
    let report = dry_run_printer(&[profile("shown", 0, body)]);
    assert_eq!((report.runs[0].result.clone(), report.runs[0].cost.requests), (Ok(()), 1));
    assert_eq!(report.reading.unwrap().sources["counters.total"], "http://device/counter.html");

    for path in ["http://10.0.0.9/", "//10.0.0.9/", "/../x", "file:///etc/passwd", "javascript:1", "/x y"] {
        let report = dry_run_printer(&[profile("away", 0, &format!("page(`{path}`);"))]);
        assert!(
            matches!(&report.runs[0].result, Err(ScriptFailure::Script(text)) if text.contains("not a path")),
            "{path}"
        );
    }
}

#[test]
fn profile_script_snmp_walk_returns_rows_and_accepts_several_columns() {
    let body = "walk([`1.3.6.1.2.1.25.3.2.1.2`, `1.3.6.1.2.1.25.3.2.1.3`]); \
        for row in walk(`1.3.6.1.2.1.25.3.2.1.3`) { fact(`model`, row.value + `/` + row.index, row.oid); }";
    let reading = dry_run_printer(&[profile("walk", 0, body)]).reading.unwrap();
    assert_eq!(reading.facts.model.as_deref(), Some("Brother HL-L2350DW series/1"));
}

#[test]
fn negative_supply_levels_map_to_unlimited_unknown_and_some_remaining() {
    for (level, state) in [(-1, SupplyState::Unlimited), (-2, SupplyState::Unknown), (-3, SupplyState::Some)]
    {
        let body = format!(
            "get(`1.3.6.1.2.1.1.1.0`); supply(#{{ name: `T`, kind: `toner`, max: 10, level: {level}, \
            source: `1.3.6.1.2.1.1.1.0` }});"
        );
        let supply = dry_run_printer(&[profile("level", 0, &body)]).reading.unwrap().supplies.remove(0);
        assert_eq!((supply.state, supply.level, supply.percent), (state, None, None));
    }
}

#[test]
fn invalid_profile_source_gives_a_specific_error() {
    let parse = |text: &str| Profile::parse(text).unwrap_err();
    assert!(matches!(parse("let x = 1;"), ProfileParseError::Missing("match")));
    assert!(matches!(parse("//! name: a\n//! match: family x\n"), ProfileParseError::Missing("version")));
    assert!(matches!(parse("//! version: 1\n//! match: family x\n"), ProfileParseError::Missing("name")));

    for bad in [
        "total: 1.x",
        "rows total: x",
        "name: A b",
        "match: colour red",
        "match: family",
        "match: object-id x",
        "priority: high",
        "nmae: x",
    ] {
        assert!(matches!(parse(&format!("//! {bad}\n")), ProfileParseError::Header { line: 1, .. }), "{bad}");
    }

    let header = "//! name: a\n//! version: 1\n//! match: family x\n";
    for (text, expected_line, expected_reason) in [
        (format!("{header}\n//! total: E.1.2.0\n"), 5, "above line 4"),
        (format!("{header}// counters\n  //! total: E.1.2.0\n"), 5, "above line 4"),
        (format!("let x = 1;\n{header}"), 2, "above line 1"),
        (format!("{header}//! total E.1.2.0\n"), 4, "no colon"),
    ] {
        let ProfileParseError::Header { line, reason } = parse(&text) else { panic!("{text}") };
        assert!(line == expected_line && reason.contains(expected_reason), "{line}: {reason}");
    }

    let with_bom = Profile::parse(&format!("\u{feff}{header}")).unwrap();
    assert!(with_bom.name == "a" && !with_bom.has_code);

    let syntax = "//! name: a\n//! version: 1\n//! match: family x\nlet = ;";
    assert!(matches!(parse(syntax), ProfileParseError::Syntax(_)));
    assert!(matches!(parse(&"x".repeat(70_000)), ProfileParseError::TooLong(70_000)));
}

#[test]
fn snmpwalk_output_parses_like_the_same_snmprec() {
    const WALK: &str = "\
.1.3.6.1.2.1.1.1.0 = Hex-STRING: 48 50 20 4C 61 73 65 72
.1.3.6.1.2.1.1.2.0 = OID: .1.3.6.1.4.1.11.2.3.9.1
.1.3.6.1.2.1.1.3.0 = Timeticks: (8640682) 1 day, 0:00:06.82
.1.3.6.1.2.1.1.4.0 = \"\"
.1.3.6.1.2.1.1.7.0 = INTEGER: 72
.1.3.6.1.2.1.4.20.1.1.10.0.0.7 = IpAddress: 10.0.0.7
.1.3.6.1.2.1.43.10.2.1.4.1.1 = Counter32: 678466
.1.3.6.1.2.1.43.10.2.1.4.1.1 = No more variables left in this MIB View (It is past the end of the MIB tree)";
    const SAME: &str = "\
1.3.6.1.2.1.1.1.0|4|HP Laser
1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.11.2.3.9.1
1.3.6.1.2.1.1.3.0|67|8640682
1.3.6.1.2.1.1.4.0|4|
1.3.6.1.2.1.1.7.0|2|72
1.3.6.1.2.1.4.20.1.1.10.0.0.7|64|10.0.0.7
1.3.6.1.2.1.43.10.2.1.4.1.1|65|678466";

    let walked = Recording::parse(WALK);
    let written = Recording::parse(SAME);
    for line in SAME.lines() {
        let oid = line.split('|').next().unwrap().parse().unwrap();
        assert_eq!(walked.get(&oid), written.get(&oid));
    }

    assert_eq!([WALK, SAME].map(|text| Recording::from_file(text.as_bytes()).err()), [None, None]);
    for (text, line) in [("1.3.6.1|4|x\n\n1.3.6.1 4 x\n", 3), (".1.3.6.1 = STRING: \"x\"", 1)] {
        let error = Recording::from_file(text.as_bytes()).unwrap_err();
        assert!(error.starts_with(&format!("line {line} ")), "{text}: {error}");
    }
}

#[test]
fn custom_profile_replaces_the_built_in_of_the_same_name_until_it_is_removed() {
    let registry = ProfileRegistry::built_in();
    let source = "//! name: brother\n//! version: 99\n//! match: family brother\n";
    registry.set_overrides(vec![Profile::parse(source).unwrap()]);
    let mine = registry.active().into_iter().find(|profile| profile.name == "brother").unwrap();
    assert_eq!((mine.version.as_str(), registry.active().len()), ("99", BUILT_IN.len()));

    assert!(registry.count_failure(&mine, "brother"), "the first is logged");
    assert!(!registry.count_failure(&mine, "brother"), "the second is only counted");
    assert!(registry.count_failure(&mine, "other"));
    assert_eq!(registry.failures(&mine), 3);

    registry.set_overrides(Vec::new());
    assert!(registry.active().iter().all(|profile| profile.version != "99"));
}

/// A recording in which every object in the profile's header has the value `5`, followed by the lines in `more`.
fn recording_for(profile: &Profile, more: &str) -> Recording {
    let root = profile.family.printers.first().unwrap().0.to_string();
    let objects: String =
        profile.family.instances().iter().map(|oid| format!("{oid}|4|5\n")).collect::<Vec<_>>().concat();
    Recording::parse(&format!("1.3.6.1.2.1.1.2.0|6|{root}.1\n{objects}{more}"))
}

const MINE: &str = "1.3.6.1.4.1.99999.1.0|4|MINE0123\n1.3.6.1.4.1.99999.2.0|65|77\n";

/// An operator can override in three ways: with a profile of the vendor profile's name, with a higher priority, and
/// with script code.
#[test]
fn operators_profile_overrides_the_values_of_every_built_in_one() {
    let counters = CounterField::NAMES;
    let facts = ["model", "serial", "firmware", "asset", "display"];
    let header_lines: String = facts.map(|fact| format!("//! {fact}: E.99999.1.0\n")).concat()
        + counters.map(|counter| format!("//! {counter}: E.99999.2.0\n")).concat().as_str();
    let statements: String = facts.map(|fact| format!("fact(`{fact}`, get(T), T);")).concat()
        + counters.map(|counter| format!("meter(`{counter}`, get(N), N);")).concat().as_str()
        + "fact(`vendor`, `Mine`, T);";

    for shipped in ProfileRegistry::shipped().iter().filter(|profile| !profile.family.printers.is_empty()) {
        let root = &shipped.family.printers.first().unwrap().0;
        let parse_profile = |name: &str, priority: i64, rest: &str| {
            let header = format!("//! name: {name}\n//! version: 9\n//! priority: {priority}\n");
            Arc::new(Profile::parse(&format!("{header}//! match: object-id {root}\n{rest}")).unwrap())
        };
        let consts = "const T = `1.3.6.1.4.1.99999.1.0`; const N = `1.3.6.1.4.1.99999.2.0`;";
        let same_name = parse_profile(&shipped.name, 0, &format!("//! printers: {root}\n{header_lines}"));
        let higher = parse_profile("mine", 10, &header_lines);
        let script = parse_profile("mine", 10, &format!("{consts}{statements}"));

        for (mine, method) in [(same_name, "name"), (higher, "priority"), (script, "script")] {
            let others = ProfileRegistry::shipped().iter().filter(|other| other.name != mine.name);
            let profiles: Vec<_> = others.cloned().chain([Arc::clone(&mine)]).collect();
            let stop = CancellationToken::new();
            let report = dry_run(&recording_for(shipped, MINE), &profiles, ScriptLimits::default(), &stop);

            let context = format!("{} by {method}: {:?}", shipped.name, report.runs);
            assert!(report.runs.iter().all(|run| run.result.is_ok()), "{context}");
            let reading = report.reading.unwrap_or_else(|| panic!("{context}"));

            let texts = [
                &reading.facts.model,
                &reading.facts.serial,
                &reading.facts.firmware,
                &reading.facts.asset,
                &reading.display,
            ];
            assert!(texts.iter().all(|text| text.as_deref() == Some("MINE0123")), "{context}: {texts:?}");

            let mut actual = reading.counters.clone();
            for counter in counters {
                let value = actual.named_mut(counter).copied().flatten();
                assert_eq!(value, Some(77), "{context}: {counter}");
            }
            assert_eq!(method == "script", reading.facts.vendor.as_deref() == Some("Mine"));
        }
    }
}

/// The vendor is unknown to the program, and the device has no Printer MIB.
#[test]
fn unknown_printer_family_is_read_with_only_a_custom_profile() {
    let source = "\
//! name: acme
//! version: 1
//! match: object-id E.99998
//! printers: E.99998.1
//! model: E.99998.2.1.0
//! total: E.99998.2.2.0
//! total-unit: labels
fact(`vendor`, `Acme`, `1.3.6.1.2.1.1.2.0`);
condition(`no-paper`, `1.3.6.1.4.1.99998.2.1.0`);
";
    let text = "1.3.6.1.2.1.1.1.0|4|Thing\n1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.99998.1.7\n\
        1.3.6.1.4.1.99998.2.1.0|4|Labeller 3\n1.3.6.1.4.1.99998.2.2.0|65|4711\n";
    let acme = Arc::new(Profile::parse(source).unwrap());
    let read = |profiles: &[Arc<Profile>]| {
        dry_run(&Recording::parse(text), profiles, ScriptLimits::default(), &CancellationToken::new())
    };

    assert_eq!(read(ProfileRegistry::shipped()).reading, None);

    let report = read(&[acme]);
    let reading = report.reading.unwrap();
    let facts = (reading.facts.vendor.as_deref(), reading.facts.model.as_deref());
    assert_eq!(facts, (Some("Acme"), Some("Labeller 3")));
    let counters = (reading.counters.total, reading.counters.unit.as_deref());
    assert_eq!(counters, (Some(4711), Some("labels")));
    assert_eq!(reading.conditions.iter().map(|c| c.word()).collect::<Vec<_>>(), ["no-paper"]);
    assert_eq!((report.read_requests, report.runs[0].cost.requests), (3, 0), "asked with the rest");
}

#[test]
fn profile_script_forget_removes_values_and_their_sources_from_the_reading() {
    let body = "forget(`counters.total`); forget(`serial`); for s in reading.supplies { forget(`supplies.${s.index}`); }";
    let reading = dry_run_printer(&[profile("forget", 0, body)]).reading.unwrap();
    assert_eq!((reading.counters.total, &reading.facts.serial), (None, &None));
    assert!(!reading.sources.contains_key("serial") && !reading.sources.contains_key("counters.total"));

    let bad = dry_run_printer(&[profile("bad", 0, "forget(`pages`);")]);
    assert!(matches!(bad.runs[0].result, Err(ScriptFailure::Script(_))));
}

#[test]
fn every_file_in_the_profiles_folder_is_built_in() {
    let folder = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../profiles");
    let mut files: Vec<String> = [folder.join("pages"), folder]
        .into_iter()
        .flat_map(|folder| std::fs::read_dir(folder).into_iter().flatten())
        .filter(|entry| entry.as_ref().unwrap().path().is_file())
        .map(|entry| entry.unwrap().file_name().to_string_lossy().trim_end_matches(".rhai").to_owned())
        .collect();
    files.sort();

    let mut names: Vec<&str> =
        ProfileRegistry::shipped().iter().map(|profile| profile.name.as_str()).collect();
    names.sort_unstable();

    assert_eq!(files, names);
}

/// The OIDs that a script requested in the first read are part of the second read's regular requests.
#[test]
fn repeated_device_read_sends_no_extra_snmp_request_for_a_profile_script() {
    let text = format!("{PRINTER}\n1.3.6.1.2.1.43.11.1.1.6.1.1|4|Black Toner\n");
    let responder = MemoryResponder::parse(&text);

    let (first, _) = responder.read(Via::SnmpV2c, None);
    let (second, cost) = responder.read(Via::SnmpV2c, Some(first.plan));
    assert_eq!(first.reading, second.reading);
    assert_eq!(cost.packets, 1, "{:?}", second.plan);
}

#[tokio::test(flavor = "multi_thread")]
async fn device_read_whose_script_throws_keeps_its_reading_and_sets_profile_failed() {
    let public = Arc::new(Credential::v2c("public").unwrap());
    let snmp = Snmp::bind(SnmpOptions::default()).await.unwrap();
    for (body, failed) in [("throw `no`;", true), ("log(`fine`);", false)] {
        let registry = ProfileRegistry::built_in();
        let source = format!("//! name: brother\n//! version: 9\n//! match: family brother\n{body}");
        registry.set_overrides(vec![Profile::parse(&source).unwrap()]);
        let (mut finished, _) = MemoryResponder::parse(PRINTER).read(Via::SnmpV2c, None);
        let peer = "127.0.0.1:9".parse().unwrap();

        apply_profiles(&registry, &snmp, peer, &public, &WebReadOptions::default(), &mut finished).await;
        assert_eq!((finished.profile_failed, finished.reading.is_some()), (failed, true));
    }
}

/// A starved CPU makes any script run out of time.
#[tokio::test(flavor = "multi_thread")]
async fn device_read_whose_profile_script_runs_out_of_time_is_incomplete() {
    let public = Arc::new(Credential::v2c("public").unwrap());
    let snmp = Snmp::bind(SnmpOptions::default()).await.unwrap();
    let limits = ScriptLimits { seconds: 0, operations: u64::MAX, ..ScriptLimits::default() };
    let registry = ProfileRegistry::new(None, limits);
    let source = "//! name: brother\n//! version: 9\n//! match: family brother\ntry { loop {} } catch {}";
    registry.set_overrides(vec![Profile::parse(source).unwrap()]);
    let (mut finished, _) = MemoryResponder::parse(PRINTER).read(Via::SnmpV2c, None);
    let peer = "127.0.0.1:9".parse().unwrap();

    apply_profiles(&registry, &snmp, peer, &public, &WebReadOptions::default(), &mut finished).await;
    assert!(!finished.complete && finished.reading.is_some());
    assert!(finished.interruption.is_some_and(crate::ReadInterruption::is_costly));

    let (mut finished, _) = MemoryResponder::parse(PRINTER).read(Via::SnmpV2c, None);
    let options = WebReadOptions { skips_stalled_profiles: true, ..WebReadOptions::default() };
    apply_profiles(&registry, &snmp, peer, &public, &options, &mut finished).await;
    assert!(finished.complete && finished.profile_failed);
}

/// Runs a script against a device that ignores the requests that `ignores` selects, and counts the timeouts.
fn count_timeouts(body: &str, no_bulk: bool, ignores: fn(&quire_snmp::SnmpRequest) -> bool) -> usize {
    let (timeouts, received) = std::sync::mpsc::channel();
    let device = MemoryResponder::parse(PRINTER)
        .lossy(Via::SnmpV2c, move |request, _| ignores(request) && timeouts.send(()).is_ok());
    let prior = super::PriorAnswers { no_bulk, ..Default::default() };

    let run = super::run(&profile("mine", 0, body), &Default::default(), prior, Box::new(device));
    assert!(run.result.is_ok(), "{:?}", run.result);
    received.try_iter().count()
}

#[test]
fn ignored_snmp_requests_cost_a_profile_script_a_bounded_number_of_timeouts() {
    use quire_snmp::SnmpRequest::{Get, GetBulk};
    let walk = "walk(`1.3.6.1.2.1.43.10`);";
    assert_eq!(count_timeouts(walk, true, |request| matches!(request, GetBulk { .. })), 1);

    let gets = "for n in 0..20 { try { get(`1.3.6.1.4.1.9.${n}`); } catch {} }";
    let timeouts = count_timeouts(
        gets,
        false,
        |request| matches!(request, Get(oids) if oids[0].arcs().starts_with(&[1, 3, 6, 1, 4])),
    );
    assert_eq!(timeouts, 4 * 4, "four objects, four times each");
}

#[test]
fn silent_device_aborts_a_profile_script_but_one_lost_packet_does_not() {
    let block = "`1.3.6.1.4.1.2435.2.3.9.4.2.1.5.5.10.0`";
    for query in [format!("get({block})"), format!("octets({block})"), "walk(`1.3.6.1.4.1.2435`)".to_owned()]
    {
        let profile = profile("mine", 0, &format!("try {{ {query}; }} catch {{}}"));
        let run = |mut lost: std::ops::Range<usize>| {
            let device =
                MemoryResponder::parse(PRINTER).lossy(Via::SnmpV2c, move |_, _| lost.next().is_some());
            super::run(&profile, &Default::default(), Default::default(), Box::new(device))
        };

        assert_eq!(run(0..usize::MAX).result, Err(ScriptFailure::Unanswered(RequestMiss::Silent)), "{query}");

        let healed = run(0..1);
        let clean = run(0..0);
        assert_eq!((healed.result.is_ok(), healed.cost), (true, clean.cost), "{query}");
    }
}
