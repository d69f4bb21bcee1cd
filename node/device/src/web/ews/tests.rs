//! Robustness tests for all page parsers, and edge cases that the captured pages do not cover.
//!
//! The captured pages themselves are read over the network in the tests of `web`.

use proptest::prelude::*;

use super::*;

/// Parses one page as the one that the parser requests at `spec_index`.
fn read(parser: &EwsParser, spec_index: usize, page: &str) -> Reading {
    let mut builder = ReadingBuilder::default();
    (parser.parse)(&[EwsPage { spec_index, path: "/page".into(), text: page.to_owned() }], &mut builder);
    builder.reading
}

#[test]
fn web_counter_text_parses_only_as_a_whole_number_of_plausible_size() {
    assert_eq!(number(" 1,234,567 "), Some(1_234_567));
    assert_eq!(number("1.234"), Some(1_234));
    assert_eq!(number("798"), Some(798));

    let huge = ["99999999999999999999999", "9999999999999999999"];
    for text in ["", "-3", "12.5", "1,23", "12 pages", "1,,234"].into_iter().chain(huge) {
        assert_eq!(number(text), None, "{text}");
    }
}

#[test]
fn percentage_is_found_in_the_notations_of_other_languages() {
    for text in ["Black Cartridge ~63%", "(63.00%)", "63,5 %*", "Siyah %63"] {
        assert_eq!(percentage(text), Some(63), "{text}");
    }
    for text in ["63", "<10%", "--%", "163%", "%"] {
        assert_eq!(percentage(text), None, "{text}");
    }
}

#[test]
fn brother_csv_with_translated_headers_gives_identity_split_and_supplies() {
    let csv = "Modellname,Seriennr.,Seitenzähler,Farbe,S/W,% Restlebensdauer(Toner Gelb (Y)),\n\
               Brother MFC-L1,E123456,100,30,70,\"40,00\",\n";
    let reading = read(&brother::MAINTENANCE, 0, csv);

    let Counters { total, mono, color, .. } = reading.counters;
    assert_eq!([total, mono, color], [100, 70, 30].map(Some));
    assert_eq!(reading.facts.serial.as_deref(), Some("E123456"));
    assert_eq!(
        (reading.supplies[0].color.as_deref(), reading.supplies[0].percent),
        (Some("yellow"), Some(40))
    );
}

#[test]
fn xerox_split_is_not_taken_from_later_groups_with_the_same_words() {
    let rows = [(0, "Σύνολο", 100), (1, "Μαύρο", 70), (1, "Έγχρωμο", 30), (1, "Color Level 1", 12)]
        .map(|(depth, label, n)| format!("<tr><td>{}{label}<td>{n}", "&nbsp;".repeat(3 * depth)));
    let xerox = read(&xerox::USAGE, 0, &format!("<table class=tableDiv>{}</table>", rows.concat())).counters;
    assert_eq!([xerox.total, xerox.mono, xerox.color], [Some(100), None, None]);
}

#[test]
fn error_login_and_unrelated_web_pages_give_no_printer_data() {
    let pages = [
        "",
        "<html><body><h1>404 Not Found</h1></body></html>",
        "<html><title>Login</title><form><input name=password></form><table><tr><td>1</td><td>2</td></tr></table>",
        "{\"error\": 12}",
        "<?xml version='1.0'?><error><TotalImpressions>7</TotalImpressions></error>",
        "<title>Acme Intranet</title><p>Toner for HP, EPSON, Brother</p><dl><dt>Serial Number</dt><dd>CNB1234567</dd></dl>",
        "<title>Oil</title><ul><li class=tank><div class=clrname>K</div><img class=color height=30></li></ul>",
        "<meta name=Author content='SEIKO EPSON CORP.'><title>Login</title><form><input type=password></form>",
        "<h1 id=productName>Chair</h1><h2 id=modelName>Oak</h2><div id=modelName><h1>PaperCut MF</h1></div>",
    ];

    for parser in PARSERS {
        for page in pages {
            for index in 0..parser.pages.len() {
                let reading = read(parser, index, page);
                assert!(reading.counters.is_empty() && reading.supplies.is_empty(), "{}: {page}", parser.id);
                let facts = &reading.facts;
                assert_eq!((&facts.serial, &facts.model), (&None, &None), "{}: {page}", parser.id);
            }
        }
    }
}

#[test]
fn xml_entity_bomb_is_refused() {
    let bomb = "<!DOCTYPE x [<!ENTITY a 'aaaaaaaaaa'><!ENTITY b '&a;&a;&a;&a;'>]><ProductConfigDyn>&b;</ProductConfigDyn>";
    assert_eq!(read(&hp::LEDM, 0, bomb), Reading::default());
}

/// A reading that does not fit into a log entry would never leave the node.
#[test]
fn oversized_device_web_page_gives_a_reading_of_bounded_size() {
    let word = "x".repeat(2_000);
    let supply = format!(
        "<ConsumableInfo><ConsumableTypeEnum>fuser</ConsumableTypeEnum><ProductNumber>{word}</ProductNumber></ConsumableInfo>"
    );
    let supplies = format!("<ConsumableConfigDyn>{}</ConsumableConfigDyn>", supply.repeat(100));

    let reading = read(&hp::LEDM, 2, &supplies);
    assert_eq!(reading.supplies.len(), MAX_SUPPLIES);
    assert!(
        reading.supplies.iter().all(|supply| supply.name.starts_with("xxx") && supply.name.len() < 1_024)
    );

    let inks = "<ul class=inksection><li class=tank></ul>";
    let page = format!("<title>EPSON {word}</title><div id=PRT_STATUS><li>{word}</div>{inks}");
    let reading = read(&epson::PRESENTATION, 0, &page);
    for text in [reading.facts.model.clone(), reading.display] {
        assert!(text.as_ref().is_some_and(|text| text.len() < 1_024), "{text:?}");
    }
}

#[test]
fn syncthru_mono_and_colour_counters_are_used_only_if_they_add_up_to_the_total() {
    let counters = |total: u32| {
        let page = format!(
            "{{ GXI_BILLING_TOTAL_IMP_CNT: {total}, GXI_BILLING_SIMPLEX_BW_TOTAL_CNT: 50, \
             GXI_BILLING_DUPLEX_BW_TOTAL_CNT: 20, GXI_BILLING_SIMPLEX_COLOR_TOTAL_CNT: 24, \
             GXI_BILLING_DUPLEX_COLOR_TOTAL_CNT: 6 }}"
        );
        let counters = read(&samsung::SYNCTHRU, 1, &page).counters;
        (counters.mono, counters.color, counters.duplex)
    };

    assert_eq!(counters(100), (Some(70), Some(30), Some(26)));
    assert_eq!(counters(130), (None, None, None));
}

#[test]
fn vendor_web_pages_yield_colour_and_large_page_counters_where_present() {
    let csv = "Model Name,Page Counter,Color,B&W,Copy,Color,B&W,Print,\nMFC-L1,100,30,70,9,4,5,91,\n";
    let brother = read(&brother::MAINTENANCE, 0, csv).counters;
    assert_eq!(
        (brother.mono, brother.color, brother.copies, brother.prints),
        (Some(70), Some(30), Some(9), Some(91))
    );

    let script = "_pp.printertotal = ('90');_pp.copytotal = ('10');_pp.printerBlackWhite = ('64');_pp.copyBlackWhite = ('6');";
    let kyocera = read(&kyocera::COMMAND_CENTER, 2, script).counters;
    assert_eq!((kyocera.total, kyocera.mono, kyocera.color), (Some(100), Some(70), Some(30)));

    let rows = [
        (0, "Total Impressions", 100),
        (1, "Black Impressions", 70),
        (1, "Color Impressions", 30),
        (1, "Large Impressions", 12),
        (2, "Black Large Impressions", 8),
        (2, "Color Large Impressions", 4),
    ]
    .map(|(depth, label, n)| format!("<tr><td>{}{label}</td><td>{n}</td></tr>", "&nbsp;".repeat(3 * depth)));
    let xerox = read(&xerox::USAGE, 0, &format!("<table class=tableDiv>{}</table>", rows.concat())).counters;
    assert_eq!(
        (xerox.mono, xerox.large, xerox.large_mono, xerox.large_color),
        (Some(70), Some(12), Some(8), Some(4))
    );
}

#[test]
fn web_reading_vendor_comes_from_the_model_name_or_else_from_the_page_parser() {
    let vendor = |parser: &EwsParser, page: &str| {
        let mut builder = ReadingBuilder::default();
        (parser.parse)(
            &[EwsPage { spec_index: 0, path: "/page".into(), text: page.to_owned() }],
            &mut builder,
        );
        parser.finish(builder).facts.vendor.clone()
    };

    assert_eq!(vendor(&samsung::SYNCTHRU, "{ GXI_BILLING_TOTAL_IMP_CNT: 7 }").as_deref(), Some("Samsung"));
    assert_eq!(
        vendor(&samsung::SYNCTHRU, "{ identity: { model_name: 'Phaser 3020' } }").as_deref(),
        Some("Xerox")
    );
    assert_eq!(vendor(&kyocera::COMMAND_CENTER, "_pp.f_getPrinterModel = 'P-4030DN';"), None);
    assert_eq!(vendor(&samsung::SYNCTHRU, "<title>Router</title>"), None);
}

#[test]
fn unrelated_table_gives_no_xerox_counters() {
    let table = "<table class=tableDiv><tbody><tr><td>Since power-on</td><td>5</td></tr><tr><td>&nbsp;&nbsp;&nbsp;Black</td><td>798</td></tr></tbody></table>";
    assert!(read(&xerox::USAGE, 0, table).counters.is_empty());
}

#[test]
fn every_brand_of_a_web_page_parser_is_in_the_vendor_table() {
    for parser in PARSERS {
        for brand in parser.brands {
            assert!(VENDORS.brand.iter().any(|known| known.name == *brand), "{}: {brand}", parser.id);
        }
    }
}

proptest! {
    /// The input is made of fragments of real pages.
    #[test]
    fn vendor_web_page_parsers_do_not_panic_on_random_pages(parts in proptest::collection::vec(
        prop::sample::select(vec![
            "<li class='tank'>", "height='99'", "<img class='color' ", ">", "{", "}", "[", ":", "'", "\"", "opt", ",",
            "toner_black", "_pp.printertotal", "=", "('1", ");", "<tr class=staticProp>", "<td>", ":</td>", "é", "\u{0}",
            "var BlackTonerPer", "%", "style='linear-gradient(to top,", "<?xml", "<ProductUsageDyn", "/>", "1,,2\n",
            "\"Page Counter\"", "\"Model Name\"", "&nbsp;", "EPSON", "table class=tableDiv",
        ]), 0..60)) {
        let page = parts.concat();
        for parser in PARSERS {
            for index in 0..parser.pages.len() {
                let _reading = read(parser, index, &page);
            }
        }
    }
}

#[test]
fn older_kyocera_pages_give_counters_by_colour_and_function() {
    let text = "counterBlackWhite[0] = 10; counterBlackWhite[1] = 200; counterFullColor[1] = 3;".to_owned();
    let path = "/dvcinfo/dvccounter/DvcInfo_Counter_PrnCounter.htm".to_owned();

    let mut builder = ReadingBuilder::default();
    (kyocera::COMMAND_CENTER.parse)(&[EwsPage { spec_index: 2, path, text }], &mut builder);

    let Counters { total, mono, color, prints, copies, .. } = builder.reading.counters;
    assert_eq!([total, mono, color, prints, copies], [213, 210, 3, 203, 10].map(Some));
}

#[test]
fn syncthru_colour_drum_entry_yields_a_single_drum_supply() {
    let page = "{drum_black: {opt: 0, remaining: 9}, drum_color: {opt: 1, remaining: 70}}";
    let supplies = read(&samsung::SYNCTHRU, 0, page).supplies;
    assert_eq!(
        supplies.iter().map(|it| (it.kind, it.percent)).collect::<Vec<_>>(),
        [(SupplyKind::Drum, Some(70))]
    );
}

#[test]
fn scans_and_two_sided_pages_are_read_from_kyocera_epson_and_xerox() {
    let scans = "_pp.scanCopy = parseInt('30', 10);_pp.scanBlackWhite = parseInt('2', 10);_pp.scanOther = parseInt('9', 10);";
    assert_eq!(read(&kyocera::COMMAND_CENTER, 3, scans).counters.scans, Some(41));

    let list = "<meta name=Author content=EPSON><dl><dt>Anzahl 2-seitig gedruckter Seiten :<dd>12</dl>";
    assert_eq!(read(&epson::PRESENTATION, 2, list).counters.duplex, Some(12));

    let rows = [
        ("Total des impressions", "90"),
        ("", ""),
        ("Feuilles copiées recto verso", "5"),
        ("Feuilles imprimées recto verso", "6"),
        ("Images numérisées envoyées", "7"),
        ("Images envoyées par courriel", "8"),
    ];
    let rows = rows.map(|(label, value)| format!("<tr><td>{label}<td>{value}")).concat();
    let counters = read(&xerox::USAGE, 0, &format!("<table class=tableDiv>{rows}</table>")).counters;
    assert_eq!([counters.total, counters.duplex, counters.scans], [90, 11, 15].map(Some));
}

#[test]
fn scans_on_web_pages_are_never_only_a_part() {
    let brother = |headers: &str, values: &str| {
        let csv = format!("Model Name,Page Counter,{headers},\nBrother DCP-1610NW,9361,{values},\n");
        read(&brother::MAINTENANCE, 0, &csv).counters.scans
    };
    assert_eq!(brother("ADF Scan,Flatbed Scan,Total Paper Jams(ADF)", "157,382,1"), Some(539));
    assert_eq!(brother("ADF(SX),ADF(DX),Flatbed,Scan Count", "1,2,4,7"), Some(7));
    assert_eq!(brother("ADF,Glass Scan", "157,382"), None);
    assert_eq!(brother("ADF,Glass Scan,Scan Count", "157,82,100"), None);
    assert_eq!(brother("ADF Scan,Flatbed Scan,2-sided Scan", "157,382,20"), None);
    assert_eq!(brother("ADF Scan,Flatbed Scan,Scan Page Count", "157,382,600"), None);
    assert_eq!(brother("ADF Scan,Flatbed Scan,Scan Page Count", "157,382,500"), Some(539));
    assert_eq!(brother("Flatbed Scan,Scan Page Count", "382,300"), Some(382));

    let rows = [
        ("Total Impressions", "90"),
        ("", ""),
        ("Network Images Sent", "1209"),
        ("E-mail Images Sent", "29"),
        ("Fax Images Sent", "7"),
    ];
    let rows = rows.map(|(label, value)| format!("<tr><td>{label}<td>{value}")).concat();
    assert_eq!(
        read(&xerox::USAGE, 0, &format!("<table class=tableDiv>{rows}</table>")).counters.scans,
        Some(1238)
    );
}

#[test]
fn brothers_two_sided_pages_are_those_of_all_functions() {
    let duplex = |headers: &str, values: &str| {
        let csv = format!("Model Name,Page Counter,Drum Count,{headers},\nBrother MFC-1,900,70,{values},\n");
        read(&brother::MAINTENANCE, 0, &csv).counters.duplex
    };

    assert_eq!(duplex("Copy,Copy 2-sided Print,Total,Total 2-sided Print", "50,4,900,300"), Some(300));
    assert_eq!(duplex("Total,2-sided Print,Copy,2-sided Print", "900,300,50,4"), Some(300));
    assert_eq!(duplex("Copy,Copy 2-sided Print", "50,4"), None);
    assert_eq!(duplex("Total,Total 2-sided Jams,Total Color 2-sided Print", "900,3,80"), None);
    assert_eq!(duplex("Total 2-sided Print", "901"), None);
}
