//! Made-up pages with unreadable values, rows by paper size, partial counts, or only black.

use serde_json::{Value, json};

use super::{HP_USAGE, hp_usage, read_device, serve_pages, summary_of};

const XEROX: &str = "/counters/usage.php";
const RICOH: &str = "/web/guest/en/websys/status/getUnificationCounter.cgi";
const SAMSUNG: &str = "/sws.application/information/countersView.sws";
const SAMSUNG_JSON: &str = "/sws/app/information/counters/counters.json";
const KYOCERA: &str = "/js/jssrc/model/dvcinfo/dvccounter/DvcInfo_Counter_PrnCounter.model.htm";
const KYOCERA_TONER: &str = "/startwlm/Hme_Toner.htm";
const EPSON: &str = "/PRESENTATION/ADVANCED/INFO_MENTINFO/TOP";

async fn counters(path: &str, page: &str) -> Value {
    summary_of(&[(path, page)]).await[3].clone()
}

async fn source(path: &str, page: &str, field: &str) -> String {
    read_device(&serve_pages(&[(path, page)]).await).await.unwrap().sources[field].clone()
}

/// A table in which `;` separates rows, `|` separates cells, and `>` indents.
fn table(attribute: &str, rows: &str) -> String {
    let row = |cells: &str| {
        let cells = cells.replace('>', "&nbsp;&nbsp;&nbsp;").replace('|', "<td>");
        format!("<tr class=staticProp><td>{cells}")
    };
    format!("<table {attribute}>{}</table>", rows.split(';').map(row).collect::<String>())
}

#[tokio::test]
async fn xerox_rows_that_are_unreadable_or_exceed_the_total_leave_the_others() {
    let rows = "Total|100;>Black|70;>>Black Copied|20;>>Black Printed|50;>>Black A3|4;>Color|30;>>Color Copied|?;\
        >>Color Printed|25;>A4 Equivalent|112;>Large|12;Email Images Sent|9";
    assert_eq!(
        counters(XEROX, &table("class=tableDiv", rows)).await,
        json!({"total": 100, "mono": 70, "color": 30, "prints": 75, "large": 12, "scans": 9})
    );
}

#[tokio::test]
async fn xerox_faxes_and_large_pages_add_all_groups_under_a_source_of_their_own() {
    let rows = "Total|100;>Black|70;>Color|30;>Embedded Fax|2;>Server Fax|3;>Black Large|8;>Color Large|4";
    let page = table("class=tableDiv", rows);

    let found = counters(XEROX, &page).await;
    assert_eq!([&found["faxes"], &found["large"], &found["large_color"]], [5, 12, 4]);
    assert_eq!(source(XEROX, &page, "counters.faxes").await, format!("{XEROX}#sum"));
}

#[tokio::test]
async fn ricoh_rows_by_paper_size_are_no_functions() {
    let in_one_row = "Total|:|100;|Simplex|Duplex;Full Color||A3/DLT|:|3|Others|:|27;\
        Printer;Full Color|:|30|A3/DLT|:|3;Black|:|70|A3/DLT|:|5";
    let in_own_rows = "Total|:|100;Full Color;A3/DLT|:|3;Others|:|27;\
        Printer;Full Color|:|30;A3/DLT|:|3;Others|:|27;Black|:|70;A3/DLT|:|5;Others|:|65";

    for rows in [in_one_row, in_own_rows] {
        let page = table("", &format!("{rows};Other Functions;A3/DLT|:|8;Duplex|:|6"));
        assert_eq!(
            counters(RICOH, &page).await,
            json!({"total": 100, "mono": 70, "color": 30, "prints": 100, "large": 8, "duplex": 6})
        );
        assert_eq!(source(RICOH, &page, "counters.large").await, format!("{RICOH}#other-functions"));
    }
}

#[tokio::test]
async fn ricoh_unreadable_row_costs_only_its_sums() {
    let rows = "Total|:|100;Copier;Black|:|20;Full Color|:|?;Printer;Black|:|50;Full Color|:|25";
    assert_eq!(counters(RICOH, &table("", rows)).await, json!({"total": 100, "mono": 70, "prints": 75}));
}

#[tokio::test]
async fn samsung_totals_are_not_taken_from_a_row_of_one_size_or_colour() {
    let printed = "Mono|50|20|0|70;Color|25|5|0|30;Total|75|?|0|100;Mono A3|4|0|0|4";
    let page = table("id=swstable_counterTotalList_contentTB", printed)
        + table("id=swstable_counterSendList_contentTB", "Mono|3|4|7;Color|1|1|2").as_str();

    assert_eq!(
        counters(SAMSUNG, &page).await,
        json!({"total": 100, "mono": 70, "color": 30, "prints": 75, "scans": 9})
    );
    assert!(source(SAMSUNG, &page, "counters.total").await.ends_with("#total"));
}

#[tokio::test]
async fn samsung_two_sided_sheets_count_twice_and_a_quote_ends_no_document() {
    let page = r#"{ note: "19\" rack", GXI_BILLING_TOTAL_IMP_CNT: 100,
        GXI_BILLING_SIMPLEX_BW_TOTAL_CNT: 50, GXI_BILLING_DUPLEX_BW_TOTAL_CNT: 10,
        GXI_BILLING_SIMPLEX_COLOR_TOTAL_CNT: 24, GXI_BILLING_DUPLEX_COLOR_TOTAL_CNT: 3 }"#;
    assert_eq!(
        counters(SAMSUNG_JSON, page).await,
        json!({"total": 100, "mono": 70, "color": 30, "duplex": 13})
    );
}

#[tokio::test]
async fn kyocera_unreadable_count_or_level_leaves_the_others() {
    let counts = "_pp.printertotal = '?';_pp.copytotal = '12';";
    let found =
        summary_of(&[(KYOCERA, counts), (KYOCERA_TONER, "TLevel[0] = 9; TLevel[1] = -1; TLevel[2] = 40;")])
            .await;

    assert_eq!(found[3], json!({"copies": 12}));
    assert_eq!(found[4], json!([["toner", null, 9], ["toner", null, null], ["toner", null, 40]]));
}

#[tokio::test]
async fn epson_cell_without_a_number_leaves_its_list_and_table() {
    let list = "<meta name=Author content=EPSON><dl><dt>Seit<dd>2020-01-02<dt>Seiten<dd>100<dt>S/W<dd>70<dt>Farbe<dd>30</dl>";
    let page = format!("{list}{}", table("class=values", "A3|5|3|-|-;A4|60|20|5|7"));
    assert_eq!(
        counters(EPSON, &page).await,
        json!({"total": 100, "mono": 70, "color": 30, "large": 8, "large_mono": 5, "large_color": 3})
    );
}

#[tokio::test]
async fn brother_odd_count_leaves_the_other_functions() {
    let csv = "Model Name,Serial No.,Page Counter,Copy,\nMFC-1,E123456,?,9,\n";
    assert_eq!(counters("/etc/mnt_info.csv", csv).await, json!({"copies": 9}));

    let page = "<dl class=contentsGroup><dt>Model Name<dd>MFC-1<dt>Page Counter<dd>100<dt>Print<dd>90<dt>Fax<dd>65535</dl>";
    assert_eq!(
        counters("/general/information.html?kind=item", page).await,
        json!({"total": 100, "prints": 90})
    );
}

#[tokio::test]
async fn konica_row_without_a_count_leaves_its_list() {
    let page = "<MFP><TotalCounter><Type>Paper</Type></TotalCounter>\
        <TotalCounter><Type>Total</Type><Count>100</Count></TotalCounter></MFP>";
    assert_eq!(counters("/wcd/system_counter.xml", page).await, json!({"total": 100}));
}

async fn fujifilm_counters(prints: &str, toners: &[&str]) -> Value {
    let counts = json!({"UsageCounters": [
        {"DomesticName": "PRINT_TOTAL_IMPRESSION", "Count": prints},
        {"DomesticName": "COPY_TOTAL_IMPRESSION", "Count": 10}]});
    let toners: Vec<Value> = toners.iter().map(|name| json!({"Name": name})).collect();
    let counts = counts.to_string();
    let supplies = json!({"Supplies": toners}).to_string();

    let about = ("/home/api/about", r#"{"DevFrndlName": "Apeos 1"}"#);
    summary_of(&[about, ("/home/api/billing-counter", &counts), ("/home/api/supplies-info", &supplies)]).await
        [3]
    .clone()
}

#[tokio::test]
async fn sum_without_its_unreadable_part_is_no_total() {
    assert_eq!(fujifilm_counters("?", &[]).await, json!({"copies": 10}));

    let page =
        "var info=['Black Printed Impressions',60,'Color Printed Impressions','?','Total Scanned Images',5];";
    assert_eq!(counters("/prcnt.htm", page).await, json!({"scans": 5}));
}

#[tokio::test]
async fn every_page_of_a_black_only_printer_is_mono_on_each_makes_pages() {
    let xerox = table("class=tableDiv", "Total|100;>Black|80;>Embedded Fax|20");
    let ricoh = table("", "Total|:|100;Printer;Black|:|97");
    let samsung = table(
        "id=swstable_counterTotalList_contentTB",
        "Mono Simplex|60|0|60;Duplex|40|0|40;Total|100|0|100",
    );
    let kyocera = "_pp.printertotal = '100';_pp.printerBlackWhite = '97';_pp.Renaming.push('61');";
    let konica = "<MFP><TotalCounter><Type>Total</Type><Count>100</Count></TotalCounter>\
        <PrintCounter><Type>BwTotal</Type><Count>60</Count></PrintCounter></MFP>";
    let epson = "<meta name=Author content=EPSON><li class=tank><div class=clrname>BK</div></li>\
        <dl><dt>Total Number of Pages<dd>100</dl>";
    let hp_usage = "<ProductUsageDyn><PrinterSubunit><TotalImpressions>100</TotalImpressions>\
        <MonochromeImpressions>98</MonochromeImpressions><ColorImpressions>40</ColorImpressions></PrinterSubunit></ProductUsageDyn>";
    let hp_toner = "<ConsumableConfigDyn><ConsumableInfo><ConsumableLabelCode>K</ConsumableLabelCode>\
        <ConsumableTypeEnum>toner</ConsumableTypeEnum></ConsumableInfo></ConsumableConfigDyn>";

    let devices: [&[(&str, &str)]; 10] = [
        &[(XEROX, &xerox)],
        &[(RICOH, &ricoh)],
        &[(SAMSUNG, &samsung)],
        &[(SAMSUNG_JSON, "{GXI_BILLING_TOTAL_IMP_CNT: 100, GXI_BILLING_SIMPLEX_BW_TOTAL_CNT: 60}")],
        &[(KYOCERA, kyocera)],
        &[(EPSON, epson)],
        &[("/wcd/system_counter.xml", konica)],
        &[("/prcnt.htm", "var info=['Total Impressions',100,'Black Printed Impressions',60];")],
        &[("/etc/mnt_info.csv", "Model Name,Page Counter,% of Life Remaining(Toner),\nHL-1,100,40,\n")],
        &[
            ("/DevMgmt/ProductConfigDyn.xml", "<ProductConfigDyn/>"),
            ("/DevMgmt/ProductUsageDyn.xml", hp_usage),
            ("/DevMgmt/ConsumableConfigDyn.xml", hp_toner),
        ],
    ];
    for pages in devices {
        let found = summary_of(pages).await;
        assert_eq!(json!([found[3]["mono"], found[3]["color"]]), json!([100, null]), "{pages:?}");
    }
    assert_eq!(fujifilm_counters("90", &["TONER_K"]).await["mono"], 100);
}

#[tokio::test]
async fn colour_printer_with_an_unreadable_colour_row_is_not_black_only() {
    let xerox = table("class=tableDiv", "Total|100;>Black|97;>Color|?");
    let ricoh = table("", "Total|:|100;Printer;Black|:|97;Full Color|:|?");
    let samsung =
        table("id=swstable_counterTotalList_contentTB", "Mono|97|0|97;Έγχρωμο|3|0|3;Total|100|0|100");
    let centreware = "var info=['Total Impressions',100,'Black Impressions',97,'Color Impressions','?'];";

    for (path, page) in [(XEROX, &*xerox), (RICOH, &*ricoh), (SAMSUNG, &*samsung), ("/prcnt.htm", centreware)]
    {
        assert_ne!(counters(path, page).await["mono"], 100, "{path}");
    }
    assert_eq!(fujifilm_counters("90", &["TONER_K", "TONER_C"]).await["mono"], Value::Null);
}

#[tokio::test]
async fn hp_unreadable_paper_size_costs_only_the_sums_that_contain_it() {
    let page = hp_usage(&[
        ("ImpressionsByMediaSizeTable.Print.A4.Total", "?"),
        ("ImpressionsByMediaSizeTable.Print.A5.Total", "5"),
        ("ImpressionsByMediaSizeTable.Copy.A4.Total", "20"),
        ("ImpressionsByMediaSizeTable.Copy.A5.Total", "-"),
    ]);
    assert_eq!(counters(HP_USAGE, &page).await, json!({"copies": 20}));
}

#[tokio::test]
async fn xml_with_a_bare_ampersand_or_control_character_keeps_its_values() {
    let name = "<Name>R&D &amp; Sales\u{1}</Name>";
    let konica =
        format!("<MFP>{name}<TotalCounter><Type>Total</Type><Count>100</Count></TotalCounter></MFP>");
    assert_eq!(counters("/wcd/system_counter.xml", &konica).await, json!({"total": 100}));

    let hp =
        format!("<ProductInformation>{name}<ProductName>HP A&B &amp; C</ProductName></ProductInformation>");
    assert_eq!(summary_of(&[("/hp/device/product_information.xml", &hp)]).await[1], "HP A&B & C");
}

#[tokio::test]
async fn fujifilm_damaged_supplies_leave_the_counters() {
    let counts = r#"{"UsageCounters": [{"DomesticName": "PRINT_TOTAL_IMPRESSION", "Count": 9}]}"#;
    let pages = [
        ("/home/api/about", r#"{"DevFrndlName": "Apeos 1"}"#),
        ("/home/api/billing-counter", counts),
        ("/home/api/supplies-info", r#"{"Supplies": [NaN]}"#),
    ];
    assert_eq!(summary_of(&pages).await[3], json!({"total": 9, "prints": 9}));
}
