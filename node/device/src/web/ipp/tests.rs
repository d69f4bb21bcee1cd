//! Edge cases of the IPP codec. Captured responses are read over the network in the tests of `web`.

use proptest::prelude::*;

use super::*;

/// Encodes a response with these printer attributes, each a tag, a name and a value.
fn response(status: u16, attributes: &[(u8, &str, &[u8])]) -> Vec<u8> {
    let mut bytes = vec![1, 1];
    bytes.extend(status.to_be_bytes());
    bytes.extend([0, 0, 0, 1, PRINTER]);
    for (tag, name, value) in attributes {
        bytes.push(*tag);
        for part in [name.as_bytes(), value] {
            bytes.extend(u16::try_from(part.len()).unwrap().to_be_bytes());
            bytes.extend(part);
        }
    }
    bytes.push(END);
    bytes
}

const MODEL: (u8, &str, &[u8]) = (TEXT, "printer-make-and-model", b"HP LaserJet M605");

#[test]
fn ipp_request_is_encoded_as_get_printer_attributes_version_1_1() {
    let bytes = attributes_request("ipp://127.0.0.1:631/ipp/print").unwrap();
    // Version 1.1, operation 0x000b (RFC 8011 section 5.4.15).
    assert_eq!(bytes[..4], [1, 1, 0, 0x0b]);
    assert!(attributes_request("not a uri").is_none());
}

#[test]
fn ipp_state_reasons_and_marker_levels_yield_conditions_and_supplies() {
    let bytes = response(
        0x0001,
        &[
            MODEL,
            (TEXT, "printer-device-id", b"MFG:HP;MDL:HP LaserJet M605;SN:CNDCJ9P3Q1;"),
            (ENUM, "printer-state", &[0, 0, 0, 5]),
            (KEYWORD, "printer-state-reasons", b"media-jam-error"),
            (KEYWORD, "", b"toner-low-warning"),
            (KEYWORD, "", b"marker-waste-almost-full-warning"),
            (NAME, "marker-names", b"Black Cartridge"),
            (NAME, "", b"Waste"),
            (KEYWORD, "marker-types", b"toner"),
            (KEYWORD, "", b"waste-toner"),
            (INTEGER, "marker-levels", &[0, 0, 0, 12]),
            (INTEGER, "", &[0, 0, 0, 97]),
            (INTEGER, "marker-low-levels", &[0, 0, 0, 15]),
            (INTEGER, "", &[0, 0, 0, 0]),
            (INTEGER, "marker-high-levels", &[0, 0, 0, 100]),
            (INTEGER, "", &[0, 0, 0, 95]),
        ],
    );

    let reading = read(&bytes, "ipp:/x").unwrap();

    assert_eq!(reading.status, Some(Status::Stopped));
    assert_eq!(reading.conditions, [Condition::LowToner, Condition::Jammed, Condition::WasteNearFull]);
    assert_eq!(reading.facts.serial.as_deref(), Some("CNDCJ9P3Q1"));
    assert_eq!(reading.sources["serial"], "ipp:/x#printer-device-id");

    let [black, waste] = reading.supplies.as_slice() else { panic!("{:?}", reading.supplies) };
    assert_eq!(
        (black.percent, black.state, black.color.as_deref()),
        (Some(12), SupplyState::Low, Some("black"))
    );
    assert_eq!((waste.kind, waste.percent, waste.state), (SupplyKind::WasteToner, None, SupplyState::Low));
}

/// The total, mono, colour and duplex counters of a response with this total and these members of the collection.
fn counters_of(total: Option<i32>, members: &[(&str, i32)]) -> [Option<u64>; 4] {
    let values: Vec<[u8; 4]> = members.iter().map(|(_, count)| count.to_be_bytes()).collect();
    let mut attributes = vec![MODEL, (BEGIN_COLLECTION, "printer-impressions-completed-col", &b""[..])];
    for ((name, _), value) in members.iter().zip(&values) {
        attributes.extend([(MEMBER_NAME, "", name.as_bytes()), (INTEGER, "", &value[..])]);
    }
    attributes.push((END_COLLECTION, "", b""));
    let total = total.map(i32::to_be_bytes);
    attributes.extend(total.as_ref().map(|total| (INTEGER, "printer-impressions-completed", &total[..])));

    let reading = read(&response(0, &attributes), "ipp:/x").unwrap();
    let counters = &reading.counters;
    assert_eq!(reading.sources.contains_key("counters.mono"), counters.mono.is_some());
    [counters.total, counters.mono, counters.color, counters.duplex]
}

#[test]
fn ipp_impression_counts_yield_total_mono_colour_and_duplex_counters() {
    let request = attributes_request("ipp://127.0.0.1:631/ipp/print").unwrap();
    assert!(String::from_utf8_lossy(&request).contains("printer-impressions-completed-col"));

    assert_eq!(counters_of(Some(100), &[]), [Some(100), None, None, None]);
    assert_eq!(counters_of(Some(-1), &[]), [None; 4]);

    let plain = [("monochrome", 70), ("full-color", 25), ("highlight-color", 5)];
    assert_eq!(counters_of(Some(100), &plain), [Some(100), Some(70), Some(30), None]);
    assert_eq!(counters_of(None, &plain), [Some(100), Some(70), Some(30), None]);
    assert_eq!(counters_of(Some(90), &plain), [Some(90), None, None, None], "parts larger than the total");

    let sided = [("monochrome", 70), ("monochrome-two-sided", 20), ("full-color", 30)];
    assert_eq!(counters_of(Some(120), &sided), [Some(120), Some(90), Some(30), Some(20)]);
    assert_eq!(counters_of(Some(100), &sided), [Some(100), Some(70), Some(30), Some(20)]);
}

#[test]
fn ipp_total_of_a_printer_without_colour_support_counts_as_mono() {
    let mono = |color_supported: &[u8]| {
        let total = (INTEGER, "printer-impressions-completed", &[0, 0, 0, 9][..]);
        let reading =
            read(&response(0, &[MODEL, total, (BOOLEAN, "color-supported", color_supported)]), "ipp:/x");
        crate::merge(Reading::default(), Reading::default(), reading.unwrap()).counters.mono
    };

    assert_eq!([mono(&[0]), mono(&[1])], [Some(9), None]);
}

#[test]
fn ipp_marker_levels_map_to_supply_states() {
    let state = |kind: &[u8], level: i32, reason: &[u8]| {
        let attributes = [
            MODEL,
            (KEYWORD, "printer-state-reasons", reason),
            (NAME, "marker-names", b"Part"),
            (KEYWORD, "marker-types", kind),
            (INTEGER, "marker-levels", &level.to_be_bytes()),
            (INTEGER, "marker-high-levels", &[0, 0, 0, 95]),
        ];
        read(&response(0, &attributes), "").unwrap().supplies[0].state
    };

    assert_eq!(state(b"waste-toner", 100, b"none"), SupplyState::Empty);
    assert_eq!(state(b"waste-toner", 0, b"none"), SupplyState::Ok);
    assert_eq!(state(b"waste-toner", -2, b"marker-waste-full-error"), SupplyState::Empty);

    for (level, expected) in [
        (-1, SupplyState::Unknown),
        (-3, SupplyState::Some),
        (0, SupplyState::Empty),
        (254, SupplyState::Unknown),
    ] {
        assert_eq!(state(b"toner", level, b"none"), expected, "{level}");
    }
}

#[test]
fn ipp_printer_supply_level_is_read_as_the_remaining_capacity() {
    let supply = |row: &str| {
        let bytes = response(0, &[MODEL, (OCTET_STRING, "printer-supply", row.as_bytes())]);
        let supply = read(&bytes, "").unwrap().supplies[0].clone();
        (supply.percent, supply.state)
    };

    assert_eq!(supply("type=wasteToner;maxcapacity=100;level=0;"), (Some(0), SupplyState::Empty));
    assert_eq!(supply("type=wasteToner;maxcapacity=100;level=80;"), (Some(80), SupplyState::Ok));
    assert_eq!(supply("type=toner;maxcapacity=100;level=9000;"), (None, SupplyState::Unknown));
    assert_eq!(supply("type=toner;maxcapacity=0;level=0;"), (None, SupplyState::Unknown));
    assert_eq!(supply("type=toner;maxcapacity=-2;level=0;"), (None, SupplyState::Empty));
}

#[test]
fn hex_encoded_epson_serial_is_decoded() {
    assert_eq!(serial_in("MFG:SEIKO EPSON;SN:565A56503031333488;").as_deref(), Some("VZVP013488"));
    assert_eq!(serial_in("MFG:EPSON;SN:565A52503332363264;").as_deref(), Some("VZRP326264"));
}

#[test]
fn ipp_media_empty_means_no_paper_only_at_error_severity() {
    for reason in ["media-empty", "media-empty-error", "media-needed-error"] {
        assert_eq!(condition(reason), Some(Condition::NoPaper), "{reason}");
    }
    for reason in ["media-empty-warning", "media-empty-report", "media-needed-report"] {
        assert_eq!(condition(reason), Some(Condition::InputTrayEmpty), "{reason}");
    }
}

#[test]
fn ipp_vendor_comes_from_the_product_line_or_the_device_id() {
    let vendor = |attribute: &str, text: &[u8]| {
        let attributes = [(TEXT, attribute, text), (OCTET_STRING, "printer-supply", b"level=1;")];
        read(&response(0, &attributes), "").unwrap().facts.vendor.clone()
    };

    assert_eq!(vendor("printer-make-and-model", b"ECOSYS M2040dn").as_deref(), Some("Kyocera"));
    assert_eq!(vendor("printer-device-id", b"MFG:Acme;MDL:One;").as_deref(), Some("Acme"));
}

#[test]
fn ipp_errors_print_queues_and_printer_lists_give_no_reading() {
    assert!(read(&response(0x0503, &[MODEL]), "").is_none());
    assert!(read(&response(0, &[MODEL, (ENUM, "printer-type", &[0, 0, 0, 4])]), "").is_none());

    let mut two = response(0, &[MODEL]);
    two.pop();
    two.extend_from_slice(&response(0, &[MODEL])[8..]);
    assert!(read(&two, "").is_none());

    assert!(read(b"", "").is_none() && read(&[1, 1, 0, 0, 0, 0, 0, 1], "").is_none());
}

#[test]
fn malformed_ipp_attributes_are_skipped_and_the_rest_is_read() {
    let long = vec![b'x'; 5_000];
    let bytes = response(
        0,
        &[
            MODEL,
            (NAME_WITH_LANGUAGE, "printer-name", &[0, 2, b'e', b'n', 0, 2, b'P', b'1']),
            // A language of 255 bytes in a value of three.
            (TEXT_WITH_LANGUAGE, "printer-location", &[0, 255, b'e']),
            (TEXT, "printer-state-message", &long),
            (ENUM, "printer-state", &[3]),
            (BEGIN_COLLECTION, "media-col-ready", b"x"),
        ],
    );

    let reading = read(&bytes, "").unwrap();

    assert_eq!(reading.facts.model.as_deref(), Some("HP LaserJet M605"));
    assert_eq!(reading.facts.name.as_deref(), Some("P1"));
    assert_eq!((reading.status, &reading.facts.location, reading.display), (None, &None, None));
}

#[test]
fn ipp_marker_lists_of_different_lengths_give_no_supplies() {
    let bytes = response(
        0,
        &[MODEL, (NAME, "marker-names", b"A"), (NAME, "", b"B"), (INTEGER, "marker-levels", &[0, 0, 0, 9])],
    );
    assert!(read(&bytes, "").unwrap().supplies.is_empty());
}

proptest! {
    #[test]
    fn ipp_parser_does_not_panic_on_random_bytes(bytes in proptest::collection::vec(any::<u8>(), 0..400)) {
        let _reading = read(&bytes, "");
    }

    #[test]
    fn ipp_parser_does_not_panic_on_corrupted_responses(at in 0_usize..200, byte in any::<u8>(), cut in 0_usize..250) {
        let mut bytes = response(0, &[
            MODEL,
            (TEXT, "printer-device-id", b"MFG:EPSON;SN:565A52503332363264;"),
            (OCTET_STRING, "printer-supply", b"type=toner;maxcapacity=100;level=70;colorantname=black;"),
            (NAME, "marker-names", b"Black"),
            (INTEGER, "marker-levels", &[0, 0, 0, 9]),
        ]);

        let at = at % bytes.len();
        bytes[at] = byte;
        bytes.truncate(cut.max(8));

        let _reading = read(&bytes, "");
    }
}

#[test]
fn ipp_waste_box_with_a_low_warning_threshold_reports_the_room_left() {
    for (level, state) in [(100, SupplyState::Ok), (4, SupplyState::Low), (0, SupplyState::Empty)] {
        let attributes = [
            MODEL,
            (NAME, "marker-names", b"Box"),
            (KEYWORD, "marker-types", b"wasteToner"),
            (INTEGER, "marker-levels", &[0, 0, 0, level]),
            (INTEGER, "marker-low-levels", &[0, 0, 0, 5]),
            (INTEGER, "marker-high-levels", &[0, 0, 0, 100]),
        ];

        let supply = read(&response(0, &attributes), "").unwrap().supplies.remove(0);
        assert_eq!((supply.percent, supply.state), (Some(level), state));
    }
}

#[test]
fn ipp_printer_uuid_is_kept_unless_it_is_a_placeholder() {
    let uuid = |text: &str| {
        let reading = read(&response(0, &[MODEL, (URI, "printer-uuid", text.as_bytes())]), "ipp:/x").unwrap();
        crate::merge(Reading::default(), Reading::default(), reading).facts.uuid.clone()
    };

    let own = "cfe92100-67c4-11d4-a45f-020000002630";
    assert_eq!(uuid(&format!("urn:uuid:{}", own.to_uppercase())).as_deref(), Some(own));
    for text in ["urn:uuid:cfe92100-67c4-11d4-a45f-000000000000", "urn:uuid:", "urn:uuid:printer"] {
        assert_eq!(uuid(text), None, "{text}");
    }
}

#[test]
fn ipp_state_message_none_is_not_used_as_display_text() {
    let display = |text: &str| {
        let reading =
            read(&response(0, &[MODEL, (TEXT, "printer-state-message", text.as_bytes())]), "ipp:/x").unwrap();
        assert_eq!(reading.sources.contains_key("display"), reading.display.is_some());
        reading.display
    };

    assert_eq!(["none", "None", "Ready"].map(display), [None, None, Some("Ready".to_owned())]);
}

#[test]
fn ipp_value_that_is_no_count_leaves_the_others() {
    const UNKNOWN: u8 = 0x12;
    let attributes = [
        MODEL,
        (NAME, "marker-names", b"Cyan"),
        (NAME, "", b"Black"),
        (UNKNOWN, "marker-levels", b""),
        (INTEGER, "", &[0, 0, 0, 40]),
    ];
    let supplies = read(&response(0, &attributes), "").unwrap().supplies;
    assert_eq!(supplies.iter().map(|supply| supply.percent).collect::<Vec<_>>(), [None, Some(40)]);

    let members = [("monochrome", 70), ("full-color", 30), ("blank", i32::MAX)];
    assert_eq!(counters_of(Some(100), &members), [Some(100), Some(70), Some(30), None]);
}

#[test]
fn ipp_collection_with_an_unknown_member_gives_no_sum_of_the_others() {
    let counters = |member: &str, tag: u8, value: &[u8]| {
        let attributes = [
            MODEL,
            (BEGIN_COLLECTION, "printer-impressions-completed-col", b""),
            (MEMBER_NAME, "", b"monochrome"),
            (INTEGER, "", &[0, 0, 3, 232]),
            (MEMBER_NAME, "", b"highlight-color"),
            (INTEGER, "", &[0, 0, 0, 7]),
            (MEMBER_NAME, "", member.as_bytes()),
            (tag, "", value),
            (END_COLLECTION, "", b""),
            (INTEGER, "printer-media-sheets-completed", &[0, 0, 3, 0]),
        ];
        let reading = read(&response(0, &attributes), "ipp:/x").unwrap();
        let counters = crate::merge(Reading::default(), Reading::default(), reading).counters;
        [counters.total, counters.mono, counters.color]
    };

    // `unknown`, `no-value`, a negative count, and a text.
    for (tag, value) in [(0x12, &b""[..]), (0x13, b""), (INTEGER, &[255, 255, 255, 254]), (TEXT, b"5000")] {
        assert_eq!(counters("full-color", tag, value), [None, Some(1000), None], "{tag}");
        assert_eq!(counters("monochrome-two-sided", tag, value), [None, None, Some(7)], "{tag}");
    }
}

#[test]
fn ipp_printer_supply_fills_the_levels_that_markers_lack() {
    let attributes = [
        MODEL,
        (NAME, "marker-names", b"Black"),
        (NAME, "", b"Cyan"),
        (NAME, "", b"Yellow"),
        (KEYWORD, "marker-types", b"toner"),
        (KEYWORD, "", b"toner"),
        (KEYWORD, "", b"toner"),
        (INTEGER, "marker-levels", &[255, 255, 255, 254]),
        (INTEGER, "", &[0, 0, 0, 70]),
        (INTEGER, "", &[255, 255, 255, 254]),
        (OCTET_STRING, "printer-supply", b"type=toner;maxcapacity=100;level=60;colorantname=cyan;"),
        (OCTET_STRING, "", b"type=toner;maxcapacity=100;level=40;colorantname=black;"),
    ];

    let reading = read(&response(0, &attributes), "ipp:/x").unwrap();

    let percents: Vec<_> = reading.supplies.iter().map(|supply| supply.percent).collect();
    assert_eq!(percents, [Some(40), Some(70), None]);
    assert_eq!(reading.supplies[0].state, SupplyState::Ok);
    assert_eq!(reading.sources["supplies.1.percent"], "ipp:/x#printer-supply");
}

#[test]
fn ipp_reasons_of_the_printer_mibs_alerts_yield_conditions() {
    for (reason, expected) in [
        ("marker-toner-empty-error", Some(Condition::NoToner)),
        ("marker-ink-almost-empty-warning", Some(Condition::LowToner)),
        ("marker-toner-cartridge-missing", Some(Condition::MarkerSupplyMissing)),
        ("marker-waste-toner-receptacle-almost-full-report", Some(Condition::WasteNearFull)),
        ("marker-waste-ink-receptacle-full-error", Some(Condition::WasteFull)),
        ("marker-opc-life-over-error", Some(Condition::DrumEnd)),
        ("input-media-supply-empty-error", Some(Condition::NoPaper)),
        ("input-media-supply-empty-warning", Some(Condition::InputTrayEmpty)),
        ("output-media-tray-full-error", Some(Condition::OutputFull)),
        ("stapler-jam-error", Some(Condition::Jammed)),
        ("stacker-cover-open-warning", Some(Condition::DoorOpen)),
        ("marker-fuser-over-temperature-error", Some(Condition::ServiceRequested)),
        ("marker-fuser-under-temperature-report", None),
        ("stapler-cover-closed-report", None),
    ] {
        assert_eq!(condition(reason), expected, "{reason}");
    }
}

const SHEETS: (u8, &str, &[u8]) = (INTEGER, "printer-media-sheets-completed", &[0, 0, 0, 60]);

#[test]
fn ipp_sheets_are_the_total_of_a_printer_without_impressions() {
    let request = attributes_request("ipp://127.0.0.1:631/ipp/print").unwrap();
    assert!(String::from_utf8_lossy(&request).contains(SHEETS.1));

    let reading = read(&response(0, &[MODEL, SHEETS]), "ipp:/x").unwrap();
    assert_eq!((reading.counters.total, reading.counters.unit.as_deref()), (Some(60), Some("sheets")));
    assert_eq!(reading.sources["counters.total"], "ipp:/x#printer-media-sheets-completed");

    let impressions = (INTEGER, "printer-impressions-completed", &[0, 0, 0, 90][..]);
    let counters = read(&response(0, &[MODEL, SHEETS, impressions]), "ipp:/x").unwrap().counters;
    assert_eq!((counters.total, counters.unit), (Some(90), None));
}

#[tokio::test]
async fn impressions_of_a_web_page_take_precedence_over_ipp_sheets() {
    use axum::response::IntoResponse as _;

    let serial = (TEXT, "printer-serial-number", &b"CNDCJ9P3Q1"[..]);
    let toner = (OCTET_STRING, "printer-supply", &b"type=toner;maxcapacity=100;level=40;"[..]);
    let attributes = response(0, &[MODEL, serial, toner, SHEETS]);
    let page = "<ProductUsageDyn><PrinterSubunit><TotalImpressions>90</TotalImpressions></PrinterSubunit></ProductUsageDyn>";
    let port = crate::web::http::tests::serve(move |request| match request.uri().path() {
        "/ipp/print" => attributes.clone().into_response(),
        "/DevMgmt/ProductUsageDyn.xml" => page.into_response(),
        _ => axum::http::StatusCode::NOT_FOUND.into_response(),
    })
    .await;

    let options = crate::web::WebReadOptions { ports: vec![port], ipp: true, ..Default::default() };
    let counters = crate::web::read_without_snmp([127, 0, 0, 1].into(), &options).await.0.unwrap().counters;
    assert_eq!((counters.total, counters.unit), (Some(90), None));
}

/// The vendor, model and serial number of a printer with these texts. Each is `-` if it is unknown.
fn identity_of(texts: &[(&str, &str)]) -> [String; 3] {
    let attributes: Vec<_> = texts.iter().map(|(name, value)| (TEXT, *name, value.as_bytes())).collect();
    let facts = read(&response(0, &attributes), "ipp:/x").unwrap_or_default().facts;
    [&facts.vendor, &facts.model, &facts.serial].map(|fact| fact.as_deref().unwrap_or("-").to_owned())
}

#[test]
fn ipp_device_id_is_found_in_other_attributes_but_not_its_cut_off_end() {
    let request = attributes_request("ipp://127.0.0.1:631/ipp/print").unwrap();
    assert!(String::from_utf8_lossy(&request).contains("printer-info"));

    let id = "MFG:Hewlett-Packard;MDL:hp LaserJet 9;SN:CNAB123456;";
    for attribute in ["printer-info", "printer-make-and-model"] {
        assert_eq!(identity_of(&[(attribute, id)]), ["HP", "hp LaserJet 9", "CNAB123456"]);
    }

    let long = format!("MANUFACTURER:Lexmark;MODEL:T9;CMD:{};SN:AB1234567890", "X".repeat(80));
    assert_eq!(identity_of(&[("printer-info", &long[..127])]), ["Lexmark", "T9", "-"]);

    let own_id = ("printer-device-id", "MFG:Canon;MDL:LBP1;SN:NAB7654321;");
    assert_eq!(identity_of(&[own_id, ("printer-info", id)]), ["Canon", "LBP1", "NAB7654321"]);
    assert_eq!(identity_of(&[("printer-info", "Model: ask the front desk")]), ["-"; 3]);
}

#[test]
fn ipp_name_gives_the_vendor_only_in_a_form_that_factories_use() {
    for (model, name, vendor) in [
        ("C900", "OKI-C900-1A2B3C", "OKI"),
        ("C900", "OKI C900", "OKI"),
        ("WF-1", "EPSON1A2B3C", "Epson"),
        ("QL-1", "BRN0080771A2B3C", "Brother"),
        ("QL-1", "BRN_1A2B3C", "Brother"),
        ("QL-1", "BRW0200001A2B3C", "Brother"),
        ("C900", "SEC0200001A2B3C", "Samsung"),
        ("C900", "ET0004001A2B3C", "Lexmark"),
        ("C900", "SECOND-FLOOR", "-"),
        ("C900", "NPI1A2B3C", "-"),
        ("C900", "Sharp corner", "-"),
        ("C900", "Okinawa-C900-1A2B3C", "-"),
        ("C900", "Büro-ÄÄÄÄ1", "-"),
        ("Canon LBP1", "OKI-C900-1A2B3C", "Canon"),
    ] {
        let [found, ..] = identity_of(&[("printer-make-and-model", model), ("printer-name", name)]);
        assert_eq!(found, vendor, "{name}");
    }
}

#[tokio::test]
async fn ipp_request_is_repeated_once_in_another_version_if_its_own_is_refused() {
    use crate::web::http::{HttpAccess, HttpSession};

    // The version that the printer accepts, the start of its refusal, and the versions that it must get.
    let cases: [([u8; 2], [u8; 4], &str); 6] = [
        ([1, 0], [1, 0, 5, 3], "1.1 1.0"),
        ([1, 0], [1, 1, 5, 3], "1.1 1.0"),
        ([1, 0], [1, 0, 4, 0], "1.1 1.0"),
        ([2, 0], [2, 0, 5, 3], "1.1 2.0"),
        ([1, 1], [1, 1, 5, 3], "1.1"),
        ([9, 9], [1, 1, 5, 3], "1.1 1.0"),
    ];
    for (accepted, refusal, expected) in cases {
        let versions = std::sync::Arc::new(parking_lot::Mutex::new(Vec::<String>::new()));
        let seen = versions.clone();
        let printer = axum::Router::new().fallback(move |request: bytes::Bytes| {
            seen.lock().push(format!("{}.{}", request[0], request[1]));
            let refused = [&refusal[..], &[0, 0, 0, 1, END][..]].concat();
            std::future::ready(if request.starts_with(&accepted) { response(0, &[MODEL]) } else { refused })
        });
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move { axum::serve(listener, printer).await });

        let access = HttpAccess { ip: address.ip(), ports: vec![address.port()], login: None, pin: None };
        let mut session = HttpSession::new(access, address.port()).unwrap();
        let bytes = session.get_printer_attributes("/ipp").await.unwrap();

        assert_eq!(versions.lock().join(" "), expected);
        assert_eq!(read(&bytes, "ipp:/ipp").is_some(), accepted != [9, 9]);
    }
}
