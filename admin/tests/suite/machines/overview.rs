//! Tests of the monthly totals, and of the comparison of a customer's period with the one before.

use quire_admin::billing::month_end::{FindingsByBill, MonthEndLine, month_end, stored_month_end};
use quire_admin::billing::overview::months::{MonthTotal, month_totals, stored_month_totals};
use quire_admin::billing::prices::plans::{price_plans, remove_plan};
use quire_admin::delivery::statement_mails::statement_mails;
use quire_admin::list::ListFilter;
use quire_admin::sim::store_sums;
use quire_admin::store::{AdminStore, ListScope};
use serde_json::{Value, json};

use super::prices::{amounts, client, save_plan};
use crate::site::AdminFixture;
use crate::site::http::ConsoleClient;
use crate::suite::bills::{BillingFixture, at};

const CHANGES: &str = "GET /api/v1/customers/Default/changes";

/// December is final and costs 58.00. January is open and costs 104.50: `d` prints more colour, `e` less, and `n` is new.
async fn two_months() -> (BillingFixture, AdminFixture, ConsoleClient) {
    let mut world = BillingFixture::new().await;
    world.store.add_customer("Bolt", at("2023-12-05")).await.unwrap();
    let admin = world.serve().await;
    let root = client(&admin, &[]).await;

    let terms = json!({"currency": "EUR", "base_fee": "31", "mono": {"steps": [{"price": "0.01"}]},
        "color": {"steps": [{"price": "0.10"}]}});
    let plan = json!({"customer": "Default", "first_day": "2023-12-01", "terms": terms});
    root.expect(201, "POST /api/v1/billing/prices", &plan.to_string()).await;

    for (day, device, mono, color) in [
        ("2023-12-06", "d", 1_000, 100),
        ("2023-12-06", "e", 500, 0),
        ("2023-12-31", "d", 1_100, 110),
        ("2023-12-31", "e", 900, 0),
        ("2024-01-22", "n", 200, 0),
        ("2024-01-30", "d", 1_200, 410),
        ("2024-01-30", "e", 1_000, 0),
        ("2024-01-30", "n", 250, 0),
    ] {
        world
            .read_counters(&format!("{day}T09:00"), device, Some(mono + color), Some(mono), Some(color))
            .await;
    }
    assert!(world.end_month("2024-01-30T10:00").await);
    (world, admin, root)
}

/// The values of some keys in each object of a list.
fn columns(list: &Value, keys: &[&str]) -> Value {
    let row = |object: &Value| Value::from_iter(keys.iter().map(|key| object[*key].clone()));
    list.as_array().unwrap().iter().map(row).collect()
}

fn months(totals: &[MonthTotal]) -> Value {
    columns(&json!(totals), &["month", "total", "amount", "final"])
}

#[apply(test_on_both)]
async fn bill_change_is_explained_by_cause_and_by_machine_largest_first() {
    let (_world, admin, root) = two_months().await;

    let whole = root.expect(200, &format!("{CHANGES}?month=2024-01"), "").await;
    assert_eq!(whole["previous"]["amount"], amounts(&root, "month=2023-12").await);
    assert_eq!(whole["period"]["amount"], amounts(&root, "month=2024-01").await);
    assert_eq!(whole["amount_change"], "46.50");
    assert_eq!(
        columns(&whole["causes"], &["kind", "machines", "amount"]),
        json!([["color", 1, "29.00"], ["added", 1, "10.50"], ["base-fee", 2, "10.00"], ["mono", 1, "-3.00"]])
    );

    let machines = root.expect(200, &format!("{CHANGES}/machines?month=2024-01"), "").await;
    assert_eq!(
        columns(&machines, &["serial", "amount_change", "why"]),
        json!([
            ["D", "34.00", "290 more colour pages; Base fee for 31 days instead of 26"],
            ["N", "10.50", "New in this period"],
            ["E", "2.00", "Base fee for 31 days instead of 26; 300 fewer monochrome pages"]
        ])
    );

    let page = root.send("GET /customers/Default/changes?month=2024-01", "").await.text;
    assert!(page.contains("The amount is 46.50\u{a0}EUR higher"), "{page}");
    let file = root
        .send("GET /customers/Default/changes?month=2024-01&format=csv&sort=amount_change", "")
        .await
        .text;
    let first = file.lines().nth(1).unwrap();
    assert!(first.contains(",400,100,-300,30.00,32.00,2.00,EUR,"), "{file}");

    let other = client(&admin, &["Bolt"]).await;
    other.expect(404, &format!("{CHANGES}?month=2024-01"), "").await;
    assert_eq!(other.expect(200, "GET /api/v1/billing/months", "").await, json!([]));
    admin.stop().await;
}

#[apply(test_on_both)]
async fn compared_days_have_amounts_only_if_they_are_whole_billing_periods() {
    let (_world, admin, root) = two_months().await;

    let both = root.expect(200, &format!("{CHANGES}?first_day=2023-12-01&last_day=2024-01-31"), "").await;
    assert_eq!(json!([both["period"]["total"], both["period"]["amount"]]), json!([1_060, "162.50"]));

    let days = "first_day=2024-01-02&last_day=2024-01-31";
    let part = root.expect(200, &format!("{CHANGES}?{days}"), "").await;
    assert_eq!(
        columns(&json!([part["previous"], part["period"]]), &["first_day", "total", "amount"]),
        json!([["2023-12-03", 510, null], ["2024-01-02", 550, null]])
    );
    let page = root.send(&format!("GET /customers/Default/changes?{days}"), "").await.text;
    assert!(page.contains("40 pages more") && page.contains("not whole billing periods"), "{page}");

    for query in [
        "first_day=2024-01-02",
        "first_day=2024-01-02&last_day=2024-01-01",
        "first_day=2024-01-02&last_day=soon",
        "first_day=2999-01-01&last_day=2999-01-02",
        "month=2024-01&first_day=2024-01-01&last_day=2024-01-31",
        "month=January",
    ] {
        root.expect(400, &format!("{CHANGES}?{query}"), "").await;
        let page = root.send(&format!("GET /customers/Default/changes?{query}"), "").await;
        assert!(page.status == 400 && page.text.contains(r#"id="form-error""#), "{query}: {page:?}");
    }
    admin.stop().await;
}

#[apply(test_on_both)]
async fn replaced_machine_and_its_successor_name_each_other_and_offset_their_amounts() {
    let mut world = BillingFixture::with_machine().await;
    let admin = world.serve().await;
    let root = client(&admin, &[]).await;
    save_plan(&root, "31").await;

    world.read_total("2024-01-11T12:00", "n", 50).await;
    world.send_successor("2024-01-11T12:00", "d", "n", false).await;
    assert_eq!(world.confirm("2024-01-13", &[]).await, ["d", ""]);

    let whole = root.expect(200, &format!("{CHANGES}?month=2024-01"), "").await;
    assert_eq!(columns(&whole["causes"], &["kind", "machines", "amount"]), json!([["replaced", 2, "5.00"]]));
    let machines = root.expect(200, &format!("{CHANGES}/machines?month=2024-01"), "").await;
    assert_eq!(machines[0]["reasons"][0]["text"], "Replaced D on 11 Jan 2024");
    assert_eq!(machines[1]["reasons"][0]["text"], "Was replaced by N on 11 Jan 2024");
    admin.stop().await;
}

#[apply(test_on_both)]
async fn stored_month_totals_equal_the_bills_and_follow_readings_and_plans() {
    let (mut world, admin, _root) = two_months().await;
    admin.stop().await;
    let store = world.store.clone();
    let now = at("2024-01-31T12:00");

    let expected = json!([["2023-12", 510, "58.00", true], ["2024-01", 550, "104.50", false]]);
    assert_eq!(months(&month_totals(&store, None, now).await.unwrap()), expected);
    store_sums(&store, now).await.unwrap();
    assert_eq!(months(&stored_month_totals(&store).await.unwrap()), expected);
    assert_eq!(months(&month_totals(&store, Some("Default"), now).await.unwrap()), expected);
    assert!(month_totals(&store, Some("Bolt"), now).await.unwrap().is_empty());

    let figures = |lines: Vec<MonthEndLine>| {
        let keys =
            ["customer", "total", "color", "previous_total", "missing_equipment_ids", "amount", "bill"];
        columns(&json!(lines), &keys)
    };
    for month in ["2023-12", "2024-01"] {
        let month = month.parse().unwrap();
        let computed = month_end(&store, month, &ListFilter::default(), now).await.unwrap();
        let (stored, _) = stored_month_end(&store, month, &FindingsByBill::default(), now).await.unwrap();
        assert_eq!(computed.len(), 1);
        assert_eq!(figures(stored), figures(computed));
    }

    let to_send = statement_mails(&store, "2023-12".parse().unwrap(), None, now).await.unwrap();
    assert_eq!(columns(&json!(to_send), &["machines", "amount"]), json!([[2, "58.00 EUR"]]));

    for (customer, count) in [("Default", 2), ("Bolt", 0)] {
        let filter = ListFilter { customer: Some(customer.to_owned()), ..ListFilter::default() };
        let scope = ListScope::of(&store, &filter).await.unwrap();
        assert_eq!(stored_month_totals(&scope.store).await.unwrap().len(), count, "{customer}");
    }

    world.read_counters("2024-01-31T09:00", "e", Some(1_100), Some(1_100), Some(0)).await;
    assert_january(&store, "2024-01-31T13:00", json!(["2024-01", 650, "105.50", false])).await;

    let plan = price_plans(&store).await.unwrap().remove(0).id;
    remove_plan(&store, "Default", &plan).await.unwrap();
    assert_january(&store, "2024-01-31T13:01", json!(["2024-01", 650, null, false])).await;
}

/// Checks January's total before and after a pass of the billing task.
async fn assert_january(store: &AdminStore, now: &str, expected: Value) {
    assert_eq!(months(&month_totals(store, Some("Default"), at(now)).await.unwrap())[1], expected);
    store_sums(store, at(now)).await.unwrap();
    assert_eq!(months(&stored_month_totals(store).await.unwrap())[1], expected);
}
