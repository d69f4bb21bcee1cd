//! Tests of the comparison, from a file's bytes to its rows.

use quire_coordinator::settings::Settings;
use quire_coordinator::store::tables::MemoryTables;
use quire_proto::reading::{Facts, Reading};
use quire_proto::store::DeviceRow;

use super::*;
use crate::console::device_index::DeviceSummary;
use crate::console::device_index::tests::summary;

fn printer(host: u8, serial: &str, name: &str) -> Arc<DeviceSummary> {
    let facts = Facts {
        serial: Some(serial.into()),
        name: Some(name.into()),
        model: Some("M404dn".into()),
        mac: format!("00:1b:a9:00:0{host}:01").parse().ok(),
        ..Facts::default()
    };
    let row = DeviceRow { id: format!("d{host}"), ..DeviceRow::default() };

    let mut device = summary(row, &Reading { facts: facts.into(), ..Reading::default() }, "");
    Arc::get_mut(&mut device).unwrap().ip = Some([10, 1, 0, host].into());
    device
}

fn compared(file: &str) -> ListComparison {
    let devices = [
        printer(1, "CNB7K100", "prn-hall"),
        printer(2, "0048213", "prn-shop"),
        printer(3, "VNC3X300", "M404dn"),
    ];
    let settings = Settings::parse("[discovery]\nexclude = [\"10.1.0.9\"]\n").unwrap();
    let tables = MemoryTables::default();
    let explainer = AddressExplainer::new(&tables, &settings).unwrap();
    let resolved = [("alias.example.com".to_owned(), IpAddr::from([10, 1, 0, 3]))].into();

    ListComparison::new(&PrinterList::read(file.as_bytes()).unwrap(), &devices, &explainer, &resolved)
        .unwrap()
}

/// Each line's cause, or its result and device.
fn results(file: &str) -> Vec<String> {
    let describe = |row: ComparedRow| match row.cause {
        Some(cause) => {
            let word = serde_json::to_value(cause).unwrap();
            assert_eq!(serde_json::from_value::<MissingCause>(word.clone()).unwrap(), cause);
            word.as_str().unwrap().to_owned()
        }
        None => format!("{:?} {}", row.result, row.device.unwrap()),
    };
    compared(file).rows.into_iter().map(describe).collect()
}

#[test]
fn list_gives_the_same_result_with_any_delimiter_and_with_or_without_a_header() {
    let rows = "CNB7K100,10.1.0.1\n48213,10.1.0.7\nOLD55123,10.1.0.3\nZZ881,10.1.0.9\nZZ882,10.2.0.1\n";
    let expected = ["Found d1", "Elsewhere d2", "replaced", "excluded", "not-searched", "Unlisted d3"];

    for header in ["", "Serial,IP\n", "Printers 2026\n\nSeriennummer,IP-Adresse\n", "Sarjanumero,Osoite\n"] {
        for delimiter in [",", ";", "\t", " | "] {
            let file = format!("{header}{rows}Total,5\n").replace(',', delimiter);
            assert_eq!(results(&file), expected, "{file}");
        }
    }
    assert_eq!(results(&rows.replace(',', "  ")), expected);
}

#[test]
fn listed_printer_is_found_by_any_identifier_in_its_usual_spellings() {
    let spellings = "cnb7k100 CNB-7K100 010.001.000.001 IP_10.1.0.1 http://10.1.0.1:631/ipp PRN-HALL.example.com \
                     00-1B-A9-00-01-01 001b.a900.0101 001BA9000101";
    for text in spellings.split(' ') {
        assert_eq!(results(text)[0], "Found d1", "{text}");
    }

    assert_eq!(results("alias.example.com")[0], "Found d3");
    assert_eq!(compared("other.example.com").unresolved, ["other.example.com"]);
}

#[test]
fn model_gateway_or_reused_name_does_not_make_a_missing_printer_found() {
    assert_eq!(results("M404dn,10.2.0.1")[0], "not-searched");
    assert_eq!(results("Gateway,IP\n10.1.0.1,10.2.0.1")[0], "not-searched");
    assert_eq!(results("10.1.0.1,255.0.0.0,10.2.0.1\n10.1.0.1,255.0.0.0,10.2.0.2")[0], "not-searched");
    assert_eq!(results("Host name,Serial\nprn-hall,OLD55123")[0], "no-address");
    assert_eq!(results("10.1.0.1,00:80:77:12:34:56")[0], "replaced");
}

#[test]
fn unreadable_and_repeated_rows_are_named_by_their_line_in_the_file() {
    let file = "sep=;\nSerial;IP;Room\nCNB7K100;;\"two\nlines\"\n\n4.82E+11;;\n;10.1.0.300;\n;10.1.0.1;\n";
    let rows = compared(file).rows;

    assert_eq!(Vec::from_iter(rows.iter().filter_map(|row| row.row)), [3, 6, 7, 8]);
    assert_eq!(results(file)[..4], ["Found d1", "unreadable", "unreadable", "Found d1"]);
    for (row, text) in rows[1..].iter().zip(["4.82E+11", "10.1.0.300", "same printer as row 3"]) {
        assert!(row.reason.contains(text), "{row:?}");
    }
}

#[test]
fn row_with_several_addresses_or_only_question_marks_is_not_passed_over() {
    let rows = compared("10.1.0.1, 10.2.0.1\n???\n").rows;

    assert!(rows[0].reason.contains("only 10.1.0.1 is compared"), "{rows:?}");
    assert_eq!(rows[1].cause, Some(MissingCause::Unreadable));
}

#[test]
fn empty_oversized_or_damaged_list_is_refused_with_its_cause() {
    for (file, cause) in [
        (b"Serial,IP\n".to_vec(), "has no printers"),
        (vec![0; MAX_LIST_BYTES + 1], "larger than 16 MB"),
        (b"PK\x03\x04 cut off".to_vec(), "damaged"),
        (b"Serial,IP\n\"A1234,10.1.0.1\nB1234,10.1.0.2\n".to_vec(), "row 2: a quote is not closed"),
    ] {
        let error = PrinterList::read(&file).unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn serial_number_that_contains_the_printers_own_is_found_only_at_its_address() {
    for listed in ["U63885CNB7K100", "S/N CNB7K100", "CNB7K1"] {
        assert_eq!(results(&format!("Serial,IP\n{listed},10.1.0.1\n"))[0], "Found d1", "{listed}");
        assert_eq!(results(&format!("Serial,IP\n{listed},10.1.0.3\n"))[0], "replaced", "{listed}");
    }
}

#[test]
fn host_name_in_a_url_is_read() {
    for line in ["socket://prn-hall.example.com:9100", "device for Hall: ipp://prn-hall/ipp/print"] {
        assert_eq!(results(line)[0], "Found d1", "{line}");
    }
}

#[test]
fn address_that_was_stored_as_a_number_is_read_if_it_has_one_meaning() {
    let address = |number: &str| compared(&format!("Serial;IP\nZZ881;{number}\n")).rows[0].address;

    assert_eq!(address("10164101121"), Some(IpAddr::from([10, 164, 101, 121])));
    assert_eq!(["101641121", "10164001121", "10164301121"].map(address), [None; 3]);
}

#[test]
fn html_table_and_xml_spreadsheet_are_refused_with_the_advice_to_save_them_again() {
    for file in [
        "\u{feff}\r\n<HTML><table><tr><td>CNB7K100",
        "<?xml version=\"1.0\"?>\n<Workbook>",
        "<table border=1>",
    ] {
        assert!(PrinterList::read(file.as_bytes()).unwrap_err().contains("save it as .xlsx"), "{file}");
    }
}

/// Compares a workbook with one found printer on its first sheet, and this second sheet.
fn with_second_sheet(name: &str, rows: &str) -> ListComparison {
    let mut list = PrinterList::default();
    for (sheet, rows) in [("Office", "Serial\nCNB7K100\n"), (name, rows)] {
        let entries = PrinterList::read(rows.as_bytes()).unwrap().entries.into_iter();
        list.entries.extend(entries.map(|mut entry| {
            entry.sheet = sheet.into();
            entry
        }));
    }

    let settings = Settings::default();
    let tables = MemoryTables::default();
    let explainer = AddressExplainer::new(&tables, &settings).unwrap();
    ListComparison::new(&list, &[printer(1, "CNB7K100", "prn-hall")], &explainer, &Default::default())
        .unwrap()
}

#[test]
fn sheet_of_printers_is_compared_although_none_of_them_was_found() {
    for rows in [
        "Serial number\nZZ881\n",
        "Serial number,Room\n,Hall\n",
        "Host name\nkitchen\n",
        "IP address,Model\nDHCP,M404dn\n",
        "Name\nprn7\n",
        "Sarjanumero,Malli\nVNB3K12345,M404dn\n",
        "VNB3K12345\n",
        "prn-branch\n",
        "lp.example.org\n",
    ] {
        let summary = with_second_sheet("Branch", rows).summary;
        assert_eq!(
            summary, "2 rows: 1 found, 0 found elsewhere, 1 missing. 0 printers not on the list.",
            "{rows}"
        );
    }
}

#[test]
fn sheet_without_printers_is_left_out_and_named() {
    for (name, rows) in [
        ("Stock", "Article,Count\nTN-2420,3\nCF259X,1\n"),
        ("Toner", "Name,Count\n106R03480,3\n"),
        ("Contacts", "Name,Room\nAnn Miller,12\nBo,14\n"),
        ("Notes", "Exported on 2026-07-07\n"),
    ] {
        let comparison = with_second_sheet(name, rows);

        assert!(
            comparison.summary.ends_with("0 missing. 0 printers not on the list. 1 sheet not compared."),
            "{comparison:?}"
        );
        assert!(comparison.notes[0].starts_with(&format!("sheet `{name}` is left out")), "{comparison:?}");
    }
}
