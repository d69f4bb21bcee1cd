//! Tests of the reader, with the columns of the equipment import.

use std::collections::BTreeMap;

use rust_xlsxwriter::{ExcelDateTime, Format, Workbook};

use crate::import::equipment::read_equipment;
use crate::import::read_fleet;
use crate::model::choice::parse_managed;
use crate::sheet::SheetColumn::{EquipmentId, Managed, Serial, Total};
use crate::sheet::SheetRow;

/// Each row's number, serial number, managed flag and equipment ID.
fn summary(file: &[u8]) -> Vec<String> {
    let line = |row: &SheetRow| {
        let cells =
            [Serial, Managed, EquipmentId].map(|column| row.value(column).ok().flatten().unwrap_or_default());
        format!("{} {}", row.number, cells.join("|"))
    };
    read_equipment(file).unwrap().rows.iter().map(line).collect()
}

#[test]
fn csv_import_reads_the_same_rows_with_every_delimiter_and_encoding() {
    let template = "Fleet list, May; draft\n\nModel~SERIAL NO.~Managed?~Equipment\u{a0}ID\n\
                    \"M605\nduplex\"~ CNB1\u{a0}~Yes~Büro-1\n~~~\n\nx~=\"007\"~~'-A\nModel~SERIAL NO.\n";
    let wanted = ["4 CNB1|Yes|Büro-1", "7 007||-A"];

    for delimiter in [",", ";", "\t", "|"] {
        let text = template.replace('~', delimiter).replace('\n', "\r\n");
        let files: [Vec<u8>; 3] = [
            format!("\u{feff}sep={delimiter}\r\n{text}").into_bytes(),
            format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
            text.into_bytes(),
        ];
        for file in files {
            assert_eq!(summary(&file), wanted, "{delimiter:?} {file:?}");
        }
    }
}

/// The column that each heading of a header is read as.
fn columns(header: &str) -> String {
    let file = read_fleet(format!("{header}\nA1").as_bytes(), &BTreeMap::new()).unwrap();
    file.headings.iter().map(|heading| format!("{:?}", heading.column)).collect::<Vec<_>>().join(" ")
}

#[test]
fn import_column_headings_are_recognised_in_six_languages() {
    for header in [
        "Customer;Cust. #;Site;Serial No.;Meter date;Total;Total (black);Total (colour)",
        "Kunde;Kd.-Nr.;Standort;Serien-Nr.;Ablesedatum;Zähler gesamt;Zähler S/W;Zähler Farbe",
        "FIRMA;KUNDENNR;FILIALE;S/N;STICHTAG;GESAMTZAEHLER;SCHWARZWEISS;FARBE",
        "Client;N° client;Site;Numéro de série;Date du relevé;Compteur total;Compteur N&B;Compteur couleur",
        "Cliente;Nº de cliente;Sede;Nº de serie;Fecha de lectura;Contador total;Contador B/N;Contador color",
        "Ragione sociale;Cod. cliente;Sede;Matricola;Data lettura;Totale;Contatore B/N;Contatore colore",
        "Klant;Klantnr.;Vestiging;Serienummer;Opnamedatum;Teller totaal;Teller zwart-wit;Teller kleur",
    ] {
        assert_eq!(
            columns(header),
            "Customer AccountNumber Site Serial MeterDate Total Mono Color",
            "{header}"
        );
    }

    assert_eq!(
        columns("Kunde;Firma;S/N;Zähler S/W;Farbe;Bemerkung"),
        "Customer Unused Serial Mono Unused Unused"
    );
    assert_eq!(columns("Kunde;Bemerkung;Mono"), "Customer Notes Mono");
}

#[test]
fn import_skips_rows_of_totals_units_or_dashes_with_a_note() {
    let file = "Customer;Account No;Serial;Total\n;-;;pages\nAcme;7;A1;500\nAcme Total;;;500\nTotal;8;4711;20\n\
                Total Office;9;;\nBolt;;;30\n---;---;---;---\nSumme:;24;;1.050\n```\n";
    let file = read_fleet(file.as_bytes(), &BTreeMap::new()).unwrap();

    assert_eq!(file.rows.iter().map(|row| row.number).collect::<Vec<_>>(), [3, 5, 6, 7]);
    assert_eq!(
        file.notes,
        ["the import skips 5 rows of totals, units or dashes: row 2, row 4, row 8, row 9, row 10"]
    );

    assert_eq!(summary(b"Serial,Managed\nA1,yes\nTotal,1\n"), ["2 A1|yes|"]);
}

#[test]
fn unusable_import_file_is_refused_with_an_explanation() {
    for (file, wanted) in [
        (&b""[..], "no header was found"),
        (b"Serial;Asset\nA;1\n", "row 1 has the heading `Serial`, but nothing to import"),
        (b"Serial,S/N,Managed\n", "`Serial` and `S/N` mean the same"),
        (b"serial,managed\n,\n", "no rows below its header"),
        (b"serial,managed,note\nA,yes,\"5 inch\nB,no,\n", "row 2: a quote is not closed"),
        (b"\xd0\xcf\x11\xe0\xa1\xb1", "an .xls file"),
        (b"PK\x03\x04 cut off", "not an .xlsx workbook"),
        (b"%PDF-1.7\n\0stream", "line 2: this is not plain text"),
        // `Księgowość` in Windows-1250.
        (
            b"serial;equipment id\r\nA;1\r\nB;Ksi\xeagowo\x9c\xe6\r\n",
            "line 3: this is not UTF-8: save the file as text in UTF-8 (\"CSV UTF-8\" in Excel), or as .xlsx",
        ),
    ] {
        let error = read_equipment(file).unwrap_err();
        assert!(error.contains(wanted), "{error}");
    }

    assert_eq!(summary(b"serial,managed\nCNB1\0\0,yes\n"), ["2 CNB1|yes|"]);
    let shifted = read_equipment(b"serial,room,equipment id\nA,Hall, east,7\n").unwrap();
    assert!(shifted.rows[0].problem.unwrap().contains("more cells"));
}

#[test]
fn import_reads_only_visible_workbook_sheets_with_a_header() {
    let mut workbook = Workbook::new();
    workbook.add_worksheet().write(0, 0, "Cover").unwrap().write(1_048_575, 16_383, "far").unwrap();
    let hidden = workbook.add_worksheet().set_hidden(true);
    hidden.write_row(0, 0, ["Serial", "Managed"]).unwrap().write_row(1, 0, ["OLD", "no"]).unwrap();

    let sheet = workbook.add_worksheet().set_name("Fleet").unwrap();
    sheet.write_row(2, 1, ["Serial", "Managed", "Equipment ID"]).unwrap();
    sheet.write(3, 1, 123_456_789_012_f64).unwrap().write(3, 2, false).unwrap().write(3, 3, 4711).unwrap();
    sheet.write(5, 1, 1.234_567_890_123_456e17).unwrap();
    let date = ExcelDateTime::from_ymd(2026, 3, 1).unwrap();
    let format = Format::new().set_num_format("d-mmm");
    sheet.write(6, 1, "A1").unwrap().write_with_format(6, 3, &date, &format).unwrap();

    let file = workbook.save_to_buffer().unwrap();

    assert_eq!(summary(&file), ["4 123456789012|false|4711", "6 ||", "7 A1||"]);
    let rows = read_equipment(&file).unwrap().rows;
    assert_eq!((rows[0].sheet(), rows[0].problem), ("Fleet", None));
    assert!(rows[1].value(Serial).unwrap_err().contains("rounded to 15 digits"));
    assert!(rows[2].value(EquipmentId).unwrap_err().contains("equipment ID cell holds a date"));
}

#[test]
fn import_applies_a_cells_number_format_to_identifiers_but_not_to_meters() {
    let mut workbook = Workbook::new();
    let format = |code: &str| Format::new().set_num_format(code);
    let sheet = workbook.add_worksheet();
    sheet.write_with_format(0, 0, "Serial", &format("\"SN\"@")).unwrap();
    sheet.write_row(0, 1, ["Equipment ID", "Total"]).unwrap();
    sheet.write_with_format(1, 0, "B12", &format("\"SN\"@")).unwrap();
    sheet.write_with_format(1, 1, 1042, &format("\"EQ-\"0000")).unwrap();
    sheet.write_with_format(1, 2, 48_210, &format("#,##0 \"pages\"")).unwrap();
    sheet.write(2, 0, "B13").unwrap().write_with_format(2, 1, 1043, &format("\"EQ-\"#,##0")).unwrap();

    let rows = read_fleet(&workbook.save_to_buffer().unwrap(), &BTreeMap::new()).unwrap().rows;

    assert_eq!(
        [Serial, EquipmentId, Total].map(|column| rows[0].shown(column)),
        ["SNB12", "EQ-1042", "48210"]
    );
    assert!(rows[1].value(EquipmentId).unwrap_err().contains("its format adds text"));
}

#[test]
fn imported_hidden_rows_and_columns_get_a_note() {
    let mut workbook = Workbook::new();
    for name in ["North", "South & East"] {
        let sheet = workbook.add_worksheet().set_name(name).unwrap();
        for (row, cells) in (0..).zip([["Serial", "Managed"], ["A1", "yes"], ["A2", "no"], ["A3", "no"]]) {
            sheet.write_row(row, 0, cells).unwrap();
        }
        sheet.set_row_hidden(9).unwrap().set_column_hidden(5).unwrap();
        if name != "North" {
            sheet.set_row_hidden(1).unwrap().set_row_hidden(3).unwrap().set_column_hidden(1).unwrap();
        }
    }

    let file = read_equipment(&workbook.save_to_buffer().unwrap()).unwrap();

    assert_eq!((file.rows.len(), file.notes.len()), (6, 2), "{:?}", file.notes);
    assert!(file.notes[0].contains("2 hidden rows of sheet `South & East` (2, 4)"), "{:?}", file.notes);
    assert!(file.notes[1].contains("hidden column B of sheet `South & East`"), "{:?}", file.notes);
}

#[test]
fn parse_managed_accepts_only_a_clear_yes_or_no() {
    for (text, managed) in [
        ("YES", true),
        ("1,00", true),
        ("Sí", true),
        ("VERO", true),
        ("Nee", false),
        ("Not managed", false),
        ("0", false),
    ] {
        assert_eq!(parse_managed(text), Ok(managed), "{text}");
    }

    for text in ["maybe", "-1", ".1", "10", "?", "y/n"] {
        assert!(parse_managed(text).is_err(), "{text}");
    }
}
