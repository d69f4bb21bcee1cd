//! Tests of the built-in page readers and of profiles without SNMP, on made-up pages from a real server.

mod hp_rules;
mod odd_pages;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::extract::Request;
use axum::http::{StatusCode, header};
use axum::response::{Html, IntoResponse};
use futures::future::BoxFuture;
use quire_proto::reading::Via;
use quire_snmp::{SnmpRequest, SnmpResponse};
use quire_test_support::has_sandboxed_chromium;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use super::*;
use crate::RequestMiss;
use crate::script::{
    PriorAnswers, Recording, RenderedScriptPage, ScriptDevice, ScriptLimits, ScriptPage, WebPath, dry_run,
};
use crate::web::browser::{Browser, BrowserError};
use crate::web::http::tests::serve;
use crate::web::{RequestPacer, fill_gaps, read_without_snmp};

const HOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
const HP_USAGE: &str = "/hp/device/InternalPages/Index?id=UsagePage";
const HP_SUPPLIES: &str = "/hp/device/InternalPages/Index?id=SuppliesStatus";

fn options_for_port(port: u16) -> WebReadOptions {
    WebReadOptions {
        ports: vec![port],
        profiles: Some(ProfileRegistry::built_in()),
        ..WebReadOptions::default()
    }
}

/// Serves pages by path and query, and returns the options that read them.
async fn serve_pages(pages: &[(&str, &str)]) -> WebReadOptions {
    let pages: BTreeMap<String, String> =
        pages.iter().map(|(path, page)| ((*path).to_owned(), (*page).to_owned())).collect();
    let port = serve(move |request: Request| match pages.get(&request.uri().to_string()) {
        Some(page) => Html(page.clone()).into_response(),
        None => StatusCode::NOT_FOUND.into_response(),
    });
    options_for_port(port.await)
}

/// Reads the device without SNMP, and asserts that no profile failed.
async fn read_device(options: &WebReadOptions) -> Option<Reading> {
    let (reading, _) = read_without_snmp(HOST, options).await;
    let runs = registry(options).take_runs();
    assert!(runs.iter().all(|run| run.failures == 0), "{runs:?}");
    reading
}

/// Vendor, model, serial number, counters and the supplies' kinds, colours and levels.
fn summary(reading: &Reading) -> Value {
    let supplies = reading.supplies.iter().map(|supply| json!([supply.kind, supply.color, supply.percent]));
    let facts = &reading.facts;
    json!([facts.vendor, facts.model, facts.serial, reading.counters, supplies.collect::<Vec<_>>()])
}

async fn summary_of(pages: &[(&str, &str)]) -> Value {
    summary(&read_device(&serve_pages(pages).await).await.unwrap())
}

fn hp_usage(cells: &[(&str, &str)]) -> String {
    let cells = cells.iter().map(|(id, text)| format!("<tr><td id='UsagePage.{id}'>{text}</td></tr>"));
    format!(
        "<strong id='UsagePage.DeviceInformation.ProductName'>HP LaserJet E1</strong>\
         <strong id='UsagePage.DeviceInformation.DeviceSerialNumber'>CNB1234567</strong><table>{}</table>",
        cells.collect::<String>()
    )
}

fn hp_mono_usage() -> String {
    hp_usage(&[
        ("ImpressionsByMediaSizeTable.Print.Letter.Total", "1,200"),
        ("ImpressionsByMediaSizeTable.Print.Legal.Total", "34"),
        ("ImpressionsByMediaSizeTable.Print.TotalTotal", "1,234"),
        ("EquivalentImpressionsTable.Print.Total", "1,244.2"),
    ])
}

#[tokio::test]
async fn hp_futuresmart_usage_page_yields_impressions_not_equivalent_impressions() {
    let levels = "<p id='BlackCartridge1-Header_Level'>78%*</p><p id='MaintenanceKit-Header_Level'>--%</p>";
    assert_eq!(
        summary_of(&[(HP_USAGE, &hp_mono_usage()), (HP_SUPPLIES, levels)]).await,
        json!(["HP", "HP LaserJet E1", "CNB1234567", {"total": 1234, "mono": 1234, "prints": 1234},
            [["toner", "black", 78], ["maintenance-kit", null, null]]])
    );

    let equivalents = hp_usage(&[("EquivalentImpressionsTable.Total.Total", "1,234.0")]);
    assert_eq!(summary_of(&[(HP_USAGE, &equivalents)]).await[3], json!({}));
}

#[tokio::test]
async fn hp_futuresmart_usage_page_yields_counters_by_colour_size_and_function() {
    let usage = hp_usage(&[
        ("ImpressionsByMediaSizeTable.Print.A4.Monochrome", "600"),
        ("ImpressionsByMediaSizeTable.Print.A4.Color", "400"),
        ("ImpressionsByMediaSizeTable.Print.A4.Total", "1,000"),
        ("ImpressionsByMediaSizeTable.Print.A3.Monochrome", "20"),
        ("ImpressionsByMediaSizeTable.Print.A3.Color", "30"),
        ("ImpressionsByMediaSizeTable.Print.A3.Total", "50"),
        ("ImpressionsByMediaSizeTable.Copy.A4.Monochrome", "7"),
        ("ImpressionsByMediaSizeTable.Copy.A4.Color", "3"),
        ("ImpressionsByMediaSizeTable.Copy.A4.Total", "10"),
        ("EquivalentImpressionsTable.Fax.Monochrome", "5.0"),
        ("EquivalentImpressionsTable.Fax.Color", "0.0"),
        ("EquivalentImpressionsTable.Fax.Total", "5.0"),
        ("EquivalentImpressionsTable.Total.Total", "1,115.0"),
        ("ScanCountsDestinationTable.GrandTotal.Value", "88"),
    ]);
    assert_eq!(
        summary_of(&[(HP_USAGE, &usage)]).await[3],
        json!({"total": 1065, "mono": 632, "color": 433, "prints": 1050, "copies": 10, "faxes": 5, "scans": 88,
            "large": 50, "large_mono": 20, "large_color": 30})
    );
}

#[tokio::test]
async fn brother_information_page_yields_serial_counters_and_supplies_by_label() {
    let page = "<div class=contentsGroup><dl class=items><dt>Model&#32;Name<dd>FX DocuPrint M1<dt>Serial&#32;no.<dd>AB1-234567</dl>\
        <dl><dt>Page&#32;Counter<dd>900<dt>Drum&#32;Count<dd>77</dl>\
        <dl><dt>Drum&#32;Unit*<dd>6230<span class=unit>pages</span><dt>(%&#32;of&#32;Life&#32;Remaining)<dd>(63.00%)\
        <dt>Toner**<dd>(40.00%)</dl>\
        <dl><dt>List<dd>6<span>pages</span><dt>Copy<dd>94<span>pages</span><dt>Print<dd>800<span>pages</span></dl>\
        <dl><dt>ADF<dd>20<span>pages</span><dt>Flatbed<dd>101<span>pages</span></dl><dl><dt>Toner<dd>8</dl></div>";
    assert_eq!(
        summary_of(&[("/general/information.html?kind=item", page)]).await,
        json!(["Fuji Xerox", "FX DocuPrint M1", "AB1-234567", {"total": 900, "mono": 900, "prints": 800, "copies": 94, "scans": 121},
            [["drum", null, 63], ["toner", "black", 40]]])
    );
}

#[tokio::test]
async fn brother_and_centreware_counters_are_read_in_other_languages() {
    let german = "<div class=contentsGroup><dl><dt>Modellname<dd>Brother MFC-1<dt>Seitenzähler<dd>900</dl>\
        <dl><dt>Gesamt<dd>900 Seiten<dt>Duplexdruck<dd>60 Seiten<dt>Kopie<dd>94<dt>Duplexdruck<dd>4</dl>\
        <dl><dt>ADF<dd>20<dt>Vorlagenglas<dd>101</dl></div>";
    let brother = summary_of(&[("/general/information.html?kind=item", german)]).await;
    assert_eq!(brother[3], json!({"total": 900, "scans": 121, "duplex": 60}));

    let french = "<script>var info=['Grandes impressions couleur',4,'Grandes impressions noir',8,\
        'Feuilles recto verso',30,'Total images numérisées',55,'Images numérisées couleur',5];</script>";
    let centreware = summary_of(&[("/prcnt.htm", french)]).await;
    assert_eq!(centreware[3], json!({"scans": 55, "duplex": 30, "large": 12}));
}

#[tokio::test]
async fn brother_information_page_in_german_yields_its_split_and_supplies() {
    let page = "<div class=contentsGroup><dl><dt>Modellname<dd>Brother MFC-1<dt>Seriennr.<dd>E1234567</dl>\
        <dl><dt>Seitenzähler<dd>900<dt>Farbe<dd>300<dt>S/W<dd>600</dl>\
        <dl><dt>Trommeleinheit*<dd>6230 Seiten<dt>(% der Restlebensdauer)<dd>(63,00%)<dt>Toner Gelb (Y)**<dd>40%</dl>\
        <dl><dt>Kopie<dd>100<dt>Farbe<dd>10<dt>S/W<dd>90<dt>Drucken<dd>800</dl></div>";
    assert_eq!(
        summary_of(&[("/general/information.html?kind=item", page)]).await,
        json!(["Brother", "Brother MFC-1", "E1234567",
            {"total": 900, "mono": 600, "color": 300, "prints": 800, "copies": 100},
            [["drum", null, 63], ["toner", "yellow", 40]]])
    );
}

#[tokio::test]
async fn translated_centreware_impressions_are_read_only_if_they_add_up() {
    let counters = async |prints: &str| {
        let page = format!(
            "<script>var info=['Total de {prints}',900,'{prints} en color',300,'{prints} en negro',600,\
             'Total de copias',100,'Copias en color',10,'Copias en negro',90,'Total de escaneados',55];</script>"
        );
        summary_of(&[("/prcnt.htm", &page)]).await[3].clone()
    };

    assert_eq!(
        counters("páginas impresas").await,
        json!({"total": 1000, "mono": 690, "color": 310, "prints": 900, "copies": 100, "scans": 55})
    );
    assert_eq!(counters("impresiones").await, json!({"scans": 55}), "these may be all pages, or prints");
}

#[tokio::test]
async fn hp_futuresmart_functions_are_named_by_the_table_of_equivalents() {
    let usage = hp_usage(&[
        ("ImpressionsByMediaSizeTable.Εκτύπωση.A4.Total", "1.200"),
        ("ImpressionsByMediaSizeTable.Φαξ.A4.Total", "5"),
        ("EquivalentImpressionsTable.Print.Text", "Εκτύπωση"),
        ("EquivalentImpressionsTable.Fax.Text", "Φαξ"),
        ("EquivalentImpressionsTable.Fax.Total", "5,0"),
    ]);
    assert_eq!(
        summary_of(&[(HP_USAGE, &usage)]).await[3],
        json!({"total": 1205, "mono": 1205, "prints": 1200, "faxes": 5})
    );
}

#[tokio::test]
async fn samsung_and_konica_splits_are_read_only_if_they_add_up() {
    for (total, color) in [(100, json!(30)), (150, Value::Null)] {
        let table = format!(
            "<table id=swstable_counterTotalList_contentTB><tr><td>흑백 단면<td>50<td>0<td>50\
             <tr><td>흑백 양면<td>15<td>5<td>20<tr><td>컬러<td>30<td>0<td>30<tr><td>전체<td>{total}<td>0<td>{total}</table>"
        );
        let samsung = summary_of(&[("/sws.application/information/countersView.sws", &table)]).await;
        assert_eq!(samsung[3]["color"], color);

        let rows = [
            ("Total", "Total", total),
            ("Print", "BwTotal", 70),
            ("Print", "FullColorTotal", 28),
            ("Copy", "BiColorTotal", 2),
        ]
        .map(|(list, kind, n)| {
            format!("<{list}Counter><Type>{kind}</Type><Count>{n}</Count></{list}Counter>")
        });
        let konica =
            summary_of(&[("/wcd/system_counter.xml", &format!("<MFP>{}</MFP>", rows.concat()))]).await;
        assert_eq!(konica[3]["color"], color);
    }
}

#[tokio::test]
async fn lexmark_is_asked_for_english_and_its_bars_name_the_toners() {
    let port = serve(|request: Request| {
        let is_english = request.headers().get(header::COOKIE).is_some_and(|cookie| cookie == "lexlang=0");
        let label = if is_english { "Page Count" } else { "Σελίδες" };
        match request.uri().path().rsplit('/').next() {
            Some("deviceinfo.html") => {
                Html(format!("<table><tr><td>{label}<td>= 4711</table>")).into_response()
            }
            Some("PrinterStatus.html") => {
                Html("<b>Κίτρινο 60%</b><table><tr><td bgcolor=#FFFF00><td bgcolor=#ffffff></table>")
                    .into_response()
            }
            _ => StatusCode::NOT_FOUND.into_response(),
        }
    });

    let reading = read_device(&options_for_port(port.await)).await.unwrap();
    assert_eq!(summary(&reading), json!(["Lexmark", null, null, {"total": 4711}, [["toner", "yellow", 60]]]));
}

#[tokio::test]
async fn old_and_new_lexmark_web_pages_both_yield_a_reading() {
    let info = "<table><tr><td><p>Page Count</p></td><td><p> =  4711 </p></td></tr>\
        <tr><td><p>Serial Number</p></td><td><p> =  7901ABC </p></td></tr></table>";
    let old = [
        ("/", "<title>Lexmark T1</title>"),
        ("/cgi-bin/dynamic/printer/config/reports/deviceinfo.html", info),
        ("/cgi-bin/dynamic/printer/PrinterStatus.html", "<b>Toner Status</b><b>Black Cartridge ~60%</b>"),
    ];
    let expected =
        json!(["Lexmark", "Lexmark T1", "7901ABC", {"total": 4711, "mono": 4711}, [["toner", "black", 60]]]);
    assert_eq!(summary_of(&old).await, expected);

    let status = json!({"nodes": {
        "nodes": {"DeviceFirmwareLevel": {"text": {"text": "CX.1"}}, "DeviceSerialNumberUnq": {"text": {"text": "7502XYZ"}}},
        "supplies": {"Cyan Toner": {"curlevel": 35}, "Toner Bottle": {"curlevel": 100}}}});
    assert_eq!(
        summary_of(&[("/webglue/rawcontent?c=Status&lang=en", &status.to_string())]).await,
        json!(["Lexmark", null, "7502XYZ", {}, [["toner", "cyan", 35]]])
    );
}

#[tokio::test]
async fn samsung_and_konica_web_counter_tables_yield_page_counters() {
    let tables = "<table id=swstable_counterTotalList_contentTB><tr><td>Simplex<td>1<td>1<td>0<td>0<td>2\
        <tr><td>Totales<td>1,000<td>200<td>30<td>4<td>1,234</table>\
        <table id=swstable_counterSendList_contentTB><tr><td>Pages<td>5<td>6<td>11</table>";
    let home = "<table><tr><td>Model Name<td>SL-M1<tr><td>Serial Number<td>Z1234567</table>";
    let samsung = [
        ("/sws.application/information/countersView.sws", tables),
        ("/sws.application/home/homeDeviceInfo.sws", home),
    ];
    assert_eq!(
        summary_of(&samsung).await,
        json!(["Samsung", "SL-M1", "Z1234567", {"total": 1234, "prints": 1000, "copies": 200, "faxes": 30, "scans": 11}, []])
    );

    let counters = [("Total", 900), ("Document", 50), ("TotalLarge", 12)]
        .map(|(kind, n)| format!("<TotalCounter><Type>{kind}</Type><Count>{n}</Count></TotalCounter>"));
    assert_eq!(
        summary_of(&[("/wcd/system_counter.xml", &format!("<MFP>{}</MFP>", counters.concat()))]).await,
        json!(["Konica Minolta", null, null, {"total": 900, "large": 12}, []])
    );
}

#[tokio::test]
async fn web_page_sums_have_the_functions_that_a_model_has() {
    let no_fax =
        "<table id=swstable_counterTotalList_contentTB><tr><td>Total<td>700<td>196<td>4<td>900</table>";
    let samsung = summary_of(&[("/sws.application/information/countersView.sws", no_fax)]).await;
    assert_eq!(samsung[3], json!({"total": 900, "prints": 700, "copies": 196}));

    let no_printer = "<script>var info=['Black Copied Impressions',590,'Color Copied Impressions',295,\
        'Black Fax Impressions',10,'Color Fax Impressions',5];</script>";
    let centreware = summary_of(&[("/prcnt.htm", no_printer)]).await;
    assert_eq!(centreware[3], json!({"total": 900, "mono": 600, "color": 300, "copies": 885, "faxes": 15}));

    let third_function = hp_usage(&[
        ("ImpressionsByMediaSizeTable.Print.A4.Total", "800"),
        ("ImpressionsByMediaSizeTable.Copy.A4.Total", "90"),
        ("ImpressionsByMediaSizeTable.Other.A4.Total", "5"),
        ("EquivalentImpressionsTable.Fax.Total", "5.0"),
    ]);
    assert_eq!(summary_of(&[(HP_USAGE, &third_function)]).await[3]["total"], 900);
}

/// Serves CentreWare pages, which hold arrays from which JavaScript writes nested tables.
async fn serve_centreware() -> WebReadOptions {
    let page = |array: &str, rows: &str| {
        format!(
            "<script>{array}</script><body><script>\
             function row(cells) {{ document.write('<tr><td>' + cells.join('</td><td>') + '</td></tr>'); }}\
             document.write('<table><tr><td><table bgcolor=#E3E7F1>'); {rows}\
             document.write('</table></td></tr></table>');</script>"
        )
    };
    let counters = page(
        "var info=['Total Printed Impressions',900,'Color Printed Impressions',300,'Black Printed Impressions',600,\
         'Total Copied Impressions',100,'Color Copied Impressions',10,'Black Copied Impressions',90,\
         'Color Large Impressions',4,'Black Large Impressions',8,'Total Scanned Images',55];",
        "for (var i = 0; i < info.length; i += 2) row([info[i], info[i + 1]]);",
    );
    let description = page(
        "var devDsc=['DocuCentre-V C1','520917'];",
        "row(['Machine Model', devDsc[0]]); row(['Machine Serial Number', devDsc[1]]);",
    );
    let supplies = page(
        "var info=[['Black Toner [K]',0,45],['Cyan Toner [C]',1,5],['Black Drum Cartridge',0,80]];",
        "info.forEach(part => row([part[0], ['OK', 'Reorder'][part[1]], part[2] + '%']));",
    );
    let general = page("var spcs=['DocuCentre-V C1',['a'],'','Ready'];", "row([spcs[0]]);");

    serve_pages(&[
        ("/prcnt.htm", &counters),
        ("/prdsc.htm", &description),
        ("/stsply.htm", &supplies),
        ("/stgen.htm", &general),
    ])
    .await
}

fn centreware_counters() -> Value {
    json!({"total": 1000, "mono": 690, "color": 310, "prints": 900, "copies": 100, "scans": 55,
        "large": 12, "large_mono": 8, "large_color": 4})
}

#[tokio::test(flavor = "multi_thread")]
async fn centreware_pages_rendered_in_chromium_yield_serial_counters_and_supplies() {
    if !has_sandboxed_chromium() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let options = WebReadOptions { browser: Some(Browser::new(dir.path())), ..serve_centreware().await };

    // Calls `read` directly to avoid the time limit of a visit, which Chromium's first start can use up on a busy
    // machine.
    let reader = in_force(&options).into_iter().find(|reader| reader.name == "xerox-centreware").unwrap();
    let reading = read(&reader, HOST, &options, &mut WebFindings::default()).await;
    let reading = reading.unwrap_or_else(|miss| panic!("{miss:?}: {:?}", registry(&options).take_runs()));

    assert_eq!(
        summary(&reading),
        json!([
            "Fuji Xerox",
            "DocuCentre-V C1",
            "520917",
            centreware_counters(),
            [["toner", "black", 45], ["toner", "cyan", 5], ["drum", "black", 80]]
        ])
    );
    assert_eq!(reading.sources["serial"], "/prdsc.htm");
}

#[tokio::test]
async fn centreware_gives_its_counters_without_a_browser() {
    let reading = read_device(&serve_centreware().await).await.unwrap();
    assert_eq!(summary(&reading), json!(["Fuji Xerox", "DocuCentre-V C1", null, centreware_counters(), []]));
}

/// A device with recorded pages, on a node whose browser fails.
struct FailingBrowser(Recording, BrowserError);

impl ScriptDevice for FailingBrowser {
    fn ask(&mut self, request: &SnmpRequest) -> Result<SnmpResponse, RequestMiss> {
        self.0.ask(request)
    }

    fn fetch(&mut self, path: &WebPath, max_bytes: usize) -> Result<ScriptPage, ScriptPageError> {
        self.0.fetch(path, max_bytes)
    }

    fn render(&mut self, _: &WebPath, _: usize) -> Result<RenderedScriptPage, ScriptPageError> {
        Err(ScriptPageError::Browser(self.1.to_string()))
    }

    fn via(&self) -> Via {
        self.0.via()
    }
}

#[test]
fn centreware_gives_its_counters_when_chromium_does_not_start() {
    let readers = in_force(&options_for_port(80));
    let reader = readers.iter().find(|reader| reader.name == "xerox-centreware").unwrap();
    let total = |error: BrowserError| {
        let page = "<script>var info=['Total Printed Impressions',900];</script>";
        let recording =
            Recording::default().with_pages(BTreeMap::from([("/prcnt.htm".to_owned(), page.to_owned())]));
        let device = Box::new(FailingBrowser(recording, error));
        let run = crate::script::run(reader, &Reading::default(), PriorAnswers::default(), device);
        run.result.ok().and_then(|reading| reading.counters.total)
    };

    assert_eq!(total(BrowserError::Broken("it does not start".to_owned())), Some(900));
    assert_eq!(total(BrowserError::Missing), Some(900));
    assert_eq!(total(BrowserError::Busy), None, "the next read may have the serial number too");
}

#[tokio::test]
async fn non_printer_web_server_gives_no_reading_and_no_profile_failure() {
    let large = "x".repeat(300_000);
    let bodies =
        ["<title>Router</title><table><tr><td>Serial Number<td>12345</table>", "{}", "", large.as_str()];
    for body in bodies.map(str::to_owned) {
        let port = serve(move |_| Html(body.clone()).into_response()).await;
        assert_eq!(read_device(&options_for_port(port)).await, None);
    }

    let redirecting =
        serve(|_| (StatusCode::FOUND, [(header::LOCATION, "http://127.0.0.2/")]).into_response()).await;
    assert_eq!(read_device(&options_for_port(redirecting)).await, None);
}

#[tokio::test]
async fn web_page_reader_only_fills_gaps_in_the_snmp_reading() {
    let options = serve_pages(&[(HP_USAGE, &hp_mono_usage())]).await;
    let snmp_reading = |vendor: &str| {
        let mut reading = Reading { via: vec![Via::SnmpV2c], ..Reading::default() };
        reading.facts.vendor = Some(vendor.to_owned());
        reading.counters.total = Some(1300);
        reading
    };

    let (hp, findings) = fill_gaps(snmp_reading("HP"), HOST, &options).await;
    assert_eq!((hp.counters.total, hp.facts.serial.as_deref()), (Some(1300), Some("CNB1234567")));
    assert_eq!((hp.sources["serial"].as_str(), findings.found), (HP_USAGE, true));
    assert_eq!(fill_gaps(snmp_reading("Canon"), HOST, &options).await.0, snmp_reading("Canon"));
}

#[tokio::test]
async fn custom_profile_reads_the_web_pages_of_a_device_without_snmp() {
    let options = serve_pages(&[("/acme", "7"), (HP_USAGE, &hp_mono_usage())]).await;
    let set_profile = |header: &str, code: &str| {
        let source = format!("//! name: mine\n//! version: 1\n//! {header}\n{code}");
        registry(&options).set_overrides(vec![Profile::parse(&source).unwrap()]);
    };
    let total = "meter(`total`, count(http_get(`/acme`).body), `/acme`);";

    set_profile("match: family hp and device-descr laserjet e1", total);
    let corrected = read_device(&options).await.unwrap();
    assert_eq!((corrected.counters.total, corrected.facts.serial.as_deref()), (Some(7), Some("CNB1234567")));

    set_profile("match: family hp", "http_get(`/acme`); throw `broken`;");
    let (reading, findings) = read_without_snmp(HOST, &options).await;
    assert_eq!((reading.unwrap().counters.total, findings.profile_failed), (Some(1234), true));
    assert_eq!(registry(&options).take_runs().iter().map(|run| run.failures).sum::<u64>(), 1);

    set_profile("pages: acme", &format!("{total} fact(`vendor`, `Acme`, `/acme`);"));
    let acme = WebReadOptions { profiles: options.profiles.clone(), ..serve_pages(&[("/acme", "7")]).await };
    assert_eq!(summary(&read_device(&acme).await.unwrap()), json!(["Acme", null, null, {"total": 7}, []]));
}

#[test]
fn profile_dry_run_reads_counters_from_recorded_web_pages() {
    let recording = Recording::default().with_pages(BTreeMap::from([(HP_USAGE.to_owned(), hp_mono_usage())]));
    let report =
        dry_run(&recording, ProfileRegistry::shipped(), ScriptLimits::default(), &CancellationToken::new());
    assert!(report.runs.iter().all(|run| run.result.is_ok()), "{:?}", report.runs);
    assert_eq!(report.reading.unwrap().counters.total, Some(1234));
}

#[derive(Debug, Default)]
struct CountingPacer(AtomicUsize);

impl RequestPacer for CountingPacer {
    fn wait(&self) -> BoxFuture<'_, ()> {
        self.0.fetch_add(1, Ordering::SeqCst);
        Box::pin(async {})
    }
}

#[tokio::test]
async fn every_http_request_to_a_device_waits_for_the_rate_limiter() {
    let pacer = Arc::new(CountingPacer::default());
    let requests = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&requests);
    let port = serve(move |_| {
        counted.fetch_add(1, Ordering::SeqCst);
        StatusCode::NOT_FOUND.into_response()
    });

    read_device(&WebReadOptions { pacer: Some(pacer.clone()), ..options_for_port(port.await) }).await;

    let requests = requests.load(Ordering::SeqCst);
    assert!((20..50).contains(&requests), "{requests}");
    assert_eq!(pacer.0.load(Ordering::SeqCst), requests);
}

/// Serves the JSON documents of a newer HP with this `printUsage`.
async fn serve_hp_cdm(usage: Value) -> WebReadOptions {
    let identity = json!({"makeAndModel": {"name": "Smart Tank 580"}, "serialNumber": "CN53E7H0TK"});
    let counters = json!({"printUsage": usage, "scanUsage": {"totalImages": 94}});
    let supplies = json!({"suppliesList": [
        {"supplyType": "inkCartridge", "supplyColorCode": "CMY"},
        {"supplyType": "inkTank", "supplyColorCode": "C", "percentLifeDisplay": "40"},
    ]});

    serve_pages(&[
        ("/cdm/system/v1/identity", &identity.to_string()),
        ("/cdm/deviceUsage/v1/lifetimeCounters", &counters.to_string()),
        ("/cdm/supply/v1/suppliesPublic", &supplies.to_string()),
    ])
    .await
}

#[tokio::test]
async fn hp_json_counters_are_used_only_if_a_second_count_confirms_them() {
    let split = [Some(1369), Some(647), Some(722)];
    for (total, sheets, expected) in [
        (1369, 5, split),
        (10531, 1369, split),
        (10531, 10531, [Some(10531), None, None]),
        (10531, 4000, [None; 3]),
    ] {
        let impressions = json!({"monochrome": 647, "color": 722, "total": total});
        let usage = json!({"impressions": impressions, "sheets": {"total": sheets, "simplex": sheets}});
        let reading = read_device(&serve_hp_cdm(usage).await).await.unwrap();

        let counters = &reading.counters;
        assert_eq!([counters.total, counters.mono, counters.color], expected, "{total} on {sheets} sheets");
        assert_eq!((reading.facts.serial.as_deref(), counters.scans), (Some("CN53E7H0TK"), Some(94)));
        assert_eq!(summary(&reading)[4], json!([["ink", "cyan", 40]]));
    }
}

#[tokio::test]
async fn hp_json_counters_split_the_total_from_snmp() {
    let options =
        serve_hp_cdm(json!({"impressions": {"monochrome": 647, "color": 722, "total": 1369}})).await;
    let mut reading = Reading { via: vec![Via::SnmpV2c], ..Reading::default() };
    reading.facts.vendor = Some("HP".to_owned());
    reading.facts.serial = Some("CN53E7H0TK".to_owned());
    reading.counters.total = Some(1369);

    let counters = fill_gaps(reading, HOST, &options).await.0.counters;
    assert_eq!([counters.mono, counters.color], [Some(647), Some(722)]);
}

#[tokio::test]
async fn profile_on_trial_runs_on_web_pages_but_gives_no_counter_until_it_is_in_use() {
    for header in ["match: family hp", "pages: hp\n//! priority: 9"] {
        let options = serve_pages(&[("/acme", "7"), (HP_USAGE, &hp_mono_usage())]).await;
        let source = format!(
            "//! name: mine\n//! version: 1\n//! {header}\nmeter(`total`, count(http_get(`/acme`).body), `/acme`);"
        );
        let profile = || vec![Profile::parse(&source).unwrap()];

        registry(&options).set_versions(Vec::new(), profile());
        let reading = read_without_snmp(HOST, &options).await.0.unwrap();
        let noted = reading.others.iter().find(|other| other.field == "trial.total").map(|other| other.value);
        assert_eq!((reading.counters.total, noted), (Some(1234), Some(7)), "{header}");
        assert!(!reading.sources.contains_key("profile.mine"));
        assert!(registry(&options).take_runs().iter().any(|run| run.name == "mine" && run.runs == 1));

        registry(&options).set_overrides(profile());
        let reading = read_without_snmp(HOST, &options).await.0.unwrap();
        assert_eq!(reading.counters.total, Some(7), "{header}");
        assert!(reading.sources["profile.mine"].starts_with("1 ("));
    }
}
