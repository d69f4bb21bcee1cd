//! The rules that HP's XML and JSON documents share. Each case is served in both forms.

use quire_proto::reading::Reading;
use serde_json::{Value, json};

use super::{HOST, HP_SUPPLIES, HP_USAGE, fill_gaps, hp_mono_usage, read_device, serve_pages};
use crate::web::WebReadOptions;

const IDENTITY: (&str, &str) = ("/cdm/system/v1/identity", r#"{"makeAndModel": "Smart Tank"}"#);

/// A supply's type, colour code, percentage, state of the level, and state of the supply.
type Row = (&'static str, &'static str, Option<u8>, &'static str, &'static str);

async fn serve_supplies(rows: &[Row]) -> [WebReadOptions; 2] {
    let as_xml = |(kind, code, percent, level_state, state): &Row| {
        let percent = percent.map(|percent| percent.to_string()).unwrap_or_default();
        format!(
            "<ConsumableInfo><ConsumableTypeEnum>{kind}</ConsumableTypeEnum><ConsumableLabelCode>{code}</ConsumableLabelCode>\
             <ConsumablePercentageLevelRemaining>{percent}</ConsumablePercentageLevelRemaining><ConsumableLifeState>\
             <MeasuredQuantityState>{level_state}</MeasuredQuantityState><ConsumableState>{state}</ConsumableState>\
             </ConsumableLifeState></ConsumableInfo>"
        )
    };
    let as_json = |(kind, code, percent, level_state, state): &Row| {
        json!({"supplyType": kind, "supplyColorCode": code, "percentLifeDisplay": percent,
            "levelState": level_state, "supplyState": state})
    };

    let xml =
        format!("<ConsumableConfigDyn>{}</ConsumableConfigDyn>", rows.iter().map(as_xml).collect::<String>());
    let json = json!({"suppliesList": rows.iter().map(as_json).collect::<Vec<_>>()}).to_string();
    [
        serve_pages(&[("/DevMgmt/ConsumableConfigDyn.xml", &xml)]).await,
        serve_pages(&[IDENTITY, ("/cdm/supply/v1/suppliesPublic", &json)]).await,
    ]
}

/// Asserts the kind, colour, percentage and state of each supply.
async fn assert_supplies(rows: &[Row], expected: Value) {
    for (form, options) in ["XML", "JSON"].into_iter().zip(serve_supplies(rows).await) {
        let supplies = read_device(&options).await.unwrap().supplies;
        let found =
            supplies.iter().map(|supply| json!([supply.kind, supply.color, supply.percent, supply.state]));
        assert_eq!(found.collect::<Value>(), expected, "{form}");
    }
}

#[tokio::test]
async fn hp_supply_has_the_worst_of_its_two_states_and_its_percentage() {
    let cases = [
        (Some(100), "", "empty", json!([100, "empty"])),
        (Some(100), "low", "low", json!([100, "low"])),
        (Some(12), "low", "ok", json!([12, "low"])),
        (Some(40), "veryLow", "newGenuineHP", json!([40, "low"])),
        (Some(40), "low", "depleted", json!([40, "empty"])),
        (Some(5), "ok", "ok", json!([5, "low"])),
        (Some(0), "veryLow", "ok", json!([0, "empty"])),
        (Some(72), "ok", "ok", json!([72, "ok"])),
        (Some(0), "unknown", "used", json!([null, "ok"])),
        (Some(255), "out", "", json!([null, "empty"])),
        (None, "", "inform", json!([null, "unknown"])),
    ];

    let rows: Vec<Row> = cases.iter().map(|case| ("ink", "C", case.0, case.1, case.2)).collect();
    let expected = cases.iter().map(|case| json!(["ink", "cyan", case.3[0], case.3[1]]));
    assert_supplies(&rows, expected.collect()).await;
}

#[tokio::test]
async fn hp_print_heads_are_no_supplies_and_the_tanks_keep_their_indices() {
    let rows = [
        ("inkCartridge", "CMY", Some(20), "ok", "ok"),
        ("printHead", "K", Some(20), "ok", "ok"),
        ("inkTank", "K", Some(100), "ok", "ok"),
    ];

    assert_supplies(&rows, json!([["ink", "black", 100, "ok"]])).await;
    assert_supplies(&rows[..2], json!([["ink", null, 20, "ok"]])).await;

    let [xml, _] = serve_supplies(&rows).await;
    assert_eq!(read_device(&xml).await.unwrap().supplies[0].index, 3);
}

#[tokio::test]
async fn hp_supply_types_have_the_same_kinds_in_xml_and_json() {
    let cases = [
        ("rechargeableToner", "K", "toner", Some("black")),
        ("tonerTank", "Y", "toner", Some("yellow")),
        ("inkCartridge", "pK", "ink", Some("photo black")),
        ("imageDrum", "", "drum", None),
        ("tonerCollectionUnit", "", "waste-toner", None),
        ("fuserKit", "", "fuser", None),
        ("transferBelt", "", "transfer", None),
        ("maintenanceKit", "", "maintenance-kit", None),
        ("rollerKit", "", "other", None),
    ];

    let rows: Vec<Row> = cases.iter().map(|case| (case.0, case.1, Some(50), "ok", "ok")).collect();
    assert_supplies(&rows, cases.iter().map(|case| json!([case.2, case.3, 50, "ok"])).collect()).await;
}

#[tokio::test]
async fn hp_total_with_blank_sides_keeps_its_split_and_two_sided_sheets() {
    for blank_sides in [1, 800] {
        let total = 2_874 + blank_sides;
        let xml = format!(
            "<ProductUsageDyn><PrinterSubunit><TotalImpressions>{total}</TotalImpressions><DuplexSheets>874</DuplexSheets>\
             <MonochromeImpressions>1161</MonochromeImpressions><ColorImpressions>1713</ColorImpressions>\
             </PrinterSubunit></ProductUsageDyn>"
        );
        let impressions =
            json!({"monochrome": 1161, "color": 1713, "blankSides": blank_sides, "total": total});
        let json =
            json!({"printUsage": {"impressions": impressions, "sheets": {"total": 2000, "duplex": 874}}});
        let forms = [
            serve_pages(&[("/DevMgmt/ProductUsageDyn.xml", &xml)]).await,
            serve_pages(&[("/cdm/deviceUsage/v1/lifetimeCounters", &json.to_string())]).await,
        ];

        let mut by_snmp = Reading::default();
        by_snmp.facts.vendor = Some("HP".to_owned());
        by_snmp.counters.total = Some(total);

        let expected = json!({"total": total, "mono": 1161, "color": 1713, "duplex": 874});
        for options in forms {
            assert_eq!(json!(read_device(&options).await.unwrap().counters), expected);
            assert_eq!(json!(fill_gaps(by_snmp.clone(), HOST, &options).await.0.counters), expected);
        }
    }
}

#[tokio::test]
async fn hp_futuresmart_level_below_ten_percent_is_low() {
    let levels = "<p id='BlackCartridge1-Header_Level'>&lt;10%*</p>";
    let options = serve_pages(&[(HP_USAGE, &hp_mono_usage()), (HP_SUPPLIES, levels)]).await;

    let supplies = read_device(&options).await.unwrap().supplies;
    assert_eq!(json!([supplies[0].percent, supplies[0].state]), json!([null, "low"]));
}
