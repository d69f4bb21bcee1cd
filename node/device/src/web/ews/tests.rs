//! Robustness tests for all page parsers, and edge cases that the captured pages do not cover.
//!
//! The captured pages themselves are read over the network in the tests of `web`.

use proptest::prelude::*;

use super::*;

fn read(reader: &EwsParser, ask: usize, page: &str) -> Reading {
    let mut draft = ReadingBuilder::default();
    (reader.parse)(&[EwsPage { spec_index: ask, path: "/page".into(), text: page.to_owned() }], &mut draft);
    draft.reading
}

#[test]
fn numbers_are_whole_or_none() {
    assert_eq!(number(" 1,234,567 "), Some(1_234_567));
    assert_eq!(number("1.234"), Some(1_234));
    assert_eq!(number("798"), Some(798));
    let huge = ["99999999999999999999999", "9999999999999999999"];
    for text in ["", "-3", "12.5", "1,23", "12 pages", "1,,234"].into_iter().chain(huge) {
        assert_eq!(number(text), None, "{text}");
    }
}

/// An error page, a login page and another device's page say nothing, whoever reads them.
#[test]
fn pages_of_others_say_nothing() {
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
    for reader in PARSERS {
        for page in pages {
            for ask in 0..reader.pages.len() {
                let reading = read(reader, ask, page);
                assert!(reading.counters.is_empty() && reading.supplies.is_empty(), "{}: {page}", reader.id);
                let facts = &reading.facts;
                assert_eq!((&facts.serial, &facts.model), (&None, &None), "{}: {page}", reader.id);
            }
        }
    }
}

#[test]
fn entities_that_grow_are_refused() {
    let bomb = "<!DOCTYPE x [<!ENTITY a 'aaaaaaaaaa'><!ENTITY b '&a;&a;&a;&a;'>]><ProductConfigDyn>&b;</ProductConfigDyn>";
    assert_eq!(read(&hp::LEDM, 0, bomb), Reading::default());
}

/// What does not fit into an entry of the log would never leave the node.
#[test]
fn a_page_that_says_too_much_makes_a_small_reading() {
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
fn equivalents_are_no_total() {
    let page = "<i id='UsagePage.DeviceInformation.ProductName'>HP LaserJet E1</i>\
        <i id='UsagePage.DeviceInformation.DeviceSerialNumber'>CNB1234567</i>\
        <i id='UsagePage.EquivalentImpressionsTable.Total.Total'>1,234.0</i>";
    let reading = read(&hp::FUTURE_SMART, 0, page);
    assert_eq!(reading.facts.serial.as_deref(), Some("CNB1234567"));
    assert!(reading.counters.is_empty(), "{:?}", reading.counters);
}

#[test]
fn a_table_of_another_kind_is_no_usage() {
    let table = "<table class=tableDiv><tbody><tr><td>Since power-on</td><td>5</td></tr><tr><td>&nbsp;&nbsp;&nbsp;Black</td><td>798</td></tr></tbody></table>";
    assert!(read(&xerox::USAGE, 0, table).counters.is_empty());
}

#[test]
fn every_brand_of_a_reader_is_a_brand() {
    for reader in PARSERS {
        for brand in reader.brands {
            assert!(VENDORS.brand.iter().any(|known| known.name == *brand), "{}: {brand}", reader.id);
        }
    }
}

proptest! {
    /// Noise made of the pages' own words.
    #[test]
    fn readers_survive_anything(parts in proptest::collection::vec(
        prop::sample::select(vec![
            "<li class='tank'>", "height='99'", "<img class='color' ", ">", "{", "}", "[", ":", "'", "\"", "opt", ",",
            "toner_black", "_pp.printertotal", "=", "('1", ");", "<tr class=staticProp>", "<td>", ":</td>", "é", "\u{0}",
            "var BlackTonerPer", "%", "style='linear-gradient(to top,", "<?xml", "<ProductUsageDyn", "/>", "1,,2\n",
            "\"Page Counter\"", "\"Model Name\"", "&nbsp;", "EPSON", "table class=tableDiv",
        ]), 0..60)) {
        let page = parts.concat();
        for reader in PARSERS {
            for ask in 0..reader.pages.len() {
                let _reading = read(reader, ask, &page);
            }
        }
    }
}
