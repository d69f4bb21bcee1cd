//! Tests of amounts on open, final, closing and late bills, and of the mark that a bill is done.

use quire_admin::billing::changes::{ChangeDate, MachineChange, MachineChangeKind, change_machine};
use quire_admin::billing::report::{UsagePeriod, UsageQuery, usage_report};
use quire_admin::billing::schedule::{ScheduleChange, set_billing_schedule};
use quire_admin::sim::import_file;
use quire_admin::sites::change_site_on;
use quire_admin::store::accounts::AdminRole;
use serde_json::json;

use crate::site::http::ConsoleClient;
use crate::site::{AdminFixture, database};
use crate::suite::bills::{BillingFixture, at};

pub(super) async fn client(admin: &AdminFixture, customers: &[&str]) -> ConsoleClient {
    ConsoleClient::new(admin).with_token(&admin.add_token("clerk", AdminRole::Admin, customers).await)
}

pub(super) async fn save_plan(client: &ConsoleClient, base_fee: &str) {
    let terms = json!({"currency": "eur", "base_fee": base_fee, "mono": {"steps": [{"price": "0.01"}]}});
    let plan = json!({"customer": "Default", "first_day": "2023-12-01", "terms": terms});
    client.expect(201, "POST /api/v1/billing/prices", &plan.to_string()).await;
}

/// The amounts that a query selects.
pub(super) async fn amounts(client: &ConsoleClient, query: &str) -> String {
    let sums = client.expect(200, &format!("GET /api/v1/billing/amounts?{query}"), "").await;
    let amounts: Vec<&str> =
        sums.as_array().unwrap().iter().map(|sum| sum["amount"].as_str().unwrap()).collect();
    amounts.join(" ")
}

#[apply(test_on_both)]
async fn final_bill_keeps_its_prices_and_a_seller_pays_for_late_pages_without_a_fee() {
    let mut world = BillingFixture::with_machine().await;
    let admin = world.serve().await;
    let root = client(&admin, &[]).await;
    let seller = client(&admin, &["Default"]).await;
    let buyer = client(&admin, &["Bolt"]).await;

    for path in ["usage?month=2023-12", "billing/month-end?month=2023-12", "layout-columns"] {
        let shown = root.send(&format!("GET /api/v1/{path}"), "").await.text;
        assert!(!shown.contains("amount"), "{shown}");
    }

    // The machine was first read on 6 December, and reports only a total.
    save_plan(&root, "31").await;
    let line = root.expect(200, "GET /api/v1/billing/month-end?month=2023-12", "").await;
    assert_eq!(json!([line[0]["amount"], line[0]["unpriced_pages"]]), json!(["26.00", 100]));
    let page = root.send("GET /usage/statement?month=2023-12", "").await.text;
    assert!(page.contains("100 unclassified: only a total is reported"), "{page}");

    let as_mono = ScheduleChange { unclassified_as_mono: Some(true), ..ScheduleChange::default() };
    set_billing_schedule(&world.store, "Default", &as_mono, at("2023-12-11")).await.unwrap();
    let centre = r#"{"customer": "Default", "machine": "D", "cost_centre": "Sales"}"#;
    root.expect(204, "POST /api/v1/billing/cost-centres", centre).await;
    assert_eq!(amounts(&root, "from=2023-12-02&to=2023-12-20").await, "");

    let date = ChangeDate { from: Some("2024-01-01"), preview: false, now: at("2024-01-01T12:00") };
    change_site_on(&world.store, "acme", None, Some("Bolt"), date).await.unwrap();
    assert_eq!(amounts(&seller, "month=2023-12").await, "27.00");
    while world.end_month("2024-01-05").await {}

    save_plan(&root, "99").await;
    let page = seller.send("GET /usage/statement?month=2023-12", "").await.text;
    assert!(page.contains(r#">1 × 26/31 month</td><td class="number">31.00<"#), "{page}");

    world.read_all(&[("2023-12-31", 1_800), ("2024-01-30", 2_700)]).await;
    for _ in 0..2 {
        for (month, owed) in [("month=2023-12", "27.00"), ("month=2024-01", "7.00")] {
            assert_eq!([amounts(&seller, month).await, amounts(&buyer, month).await], [owed, ""]);
        }
        while world.end_month("2024-02-05").await {}
    }
    assert_eq!(buyer.expect(200, "GET /api/v1/billing/prices", "").await, json!([]));

    let columns = json!([{"column": "amount"}, {"column": "currency"}, {"column": "cost centre"}]);
    let layout = json!({"name": "L", "delimiter": "semicolon", "decimal_mark": "comma", "columns": columns});
    root.expect(201, "POST /api/v1/layouts", &layout.to_string()).await;
    let file = root.send("GET /api/v1/usage/export?month=2023-12&layout=L", "").await.text;
    assert_eq!(file, "amount;currency;cost centre\n27,00;EUR;Sales\n");
    admin.stop().await;
}

#[apply(test_on_both)]
async fn machine_that_moves_between_a_customers_sites_has_one_base_fee() {
    let mut world = BillingFixture::with_machine().await;
    let mut annex = world.enrol("annex", "Default", "2023-12-06").await;
    world.read_at(&mut annex, &[("2023-12-20", 1_300), ("2023-12-30", 1_600)]).await;
    let admin = world.serve().await;
    let root = client(&admin, &[]).await;
    save_plan(&root, "31").await;

    for _ in 0..2 {
        assert_eq!(amounts(&root, "month=2023-12&by=customer").await, "26.00");
        let acme = amounts(&root, "month=2023-12&site=acme").await;
        let annex = amounts(&root, "month=2023-12&site=annex").await;
        assert_eq!(amounts(&root, "month=2023-12").await, format!("{acme} {annex}"));
        while world.end_month("2024-01-05").await {}
    }
    admin.stop().await;
}

#[apply(test_on_both)]
async fn merged_machine_keeps_the_plan_and_the_cost_centre_of_its_duplicate() {
    let mut world = BillingFixture::with_machine().await;
    world.read_total("2023-12-11", "e", 1_110).await;
    let admin = world.serve().await;
    let root = client(&admin, &[]).await;
    assert_eq!(amounts(&root, "month=2023-12").await, "");

    let terms = json!({"currency": "EUR", "base_fee": "31"});
    let plan = json!({"customer": "Default", "machine": "E", "first_day": "2023-12-01", "terms": terms});
    root.expect(201, "POST /api/v1/billing/prices", &plan.to_string()).await;
    let centre = r#"{"customer": "Default", "machine": "E", "cost_centre": "Sales"}"#;
    root.expect(204, "POST /api/v1/billing/cost-centres", centre).await;

    world.send_news("2023-12-12", "d", &["d", "e"]).await;
    let sums = root.expect(200, "GET /api/v1/billing/amounts?month=2023-12&by=cost-centre", "").await;
    assert_eq!(json!([sums[0]["cost_centre"], sums[0]["amount"]]), json!(["Sales", "26.00"]));
    admin.stop().await;
}

#[apply(test_on_both)]
async fn only_a_final_bill_can_be_marked_as_done_and_the_mark_can_be_undone() {
    let mut world = BillingFixture::with_machine().await;
    let admin = world.serve().await;
    let root = client(&admin, &[]).await;
    root.expect(409, "POST /api/v1/billing/month-end", r#"{"month": "2023-12"}"#).await;

    while world.end_month("2024-01-05").await {}
    for (undo, state) in [(false, "done"), (true, "final")] {
        let mark = json!({"month": "2023-12", "customer": "Default", "undo": undo});
        root.expect(204, "POST /api/v1/billing/month-end", &mark.to_string()).await;
        assert_eq!(
            root.expect(200, "GET /api/v1/billing/month-end?month=2023-12", "").await[0]["bill"],
            state
        );
    }
    admin.stop().await;
}

#[apply(test_on_both)]
async fn machine_falls_back_to_the_customers_plan_after_its_own_ends() {
    let mut world = BillingFixture::with_machine().await;
    let admin = world.serve().await;
    let root = client(&admin, &[]).await;
    save_plan(&root, "31").await;

    for (status, machine, last_day) in
        [(400, None, "2023-12-15"), (400, Some("D"), "2023-11-30"), (201, Some("D"), "2023-12-15")]
    {
        let plan = json!({"customer": "Default", "machine": machine, "first_day": "2023-12-01", "last_day": last_day,
            "terms": {"currency": "EUR", "base_fee": "310"}});
        root.expect(status, "POST /api/v1/billing/prices", &plan.to_string()).await;
    }
    assert_eq!(root.expect(200, "GET /api/v1/billing/prices", "").await[1]["last_day"], "2023-12-15");

    // From 6 December, ten days at 10.00 and sixteen at 1.00.
    assert_eq!(amounts(&root, "month=2023-12").await, "116.00");

    let form = "customer=Default&currency=EUR&base_fee=1.000";
    let page = root.send("POST /usage/prices/plan", form).await.text;
    assert!(page.contains("type 1000 or 1.00"), "{page}");
    admin.stop().await;
}

/// A plan with a fee of 31.00, 1,000 included pages and 0.01 for each further one.
async fn save_allowance(world: &BillingFixture, client: &ConsoleClient, first_day: &str) {
    let as_mono = ScheduleChange { unclassified_as_mono: Some(true), ..ScheduleChange::default() };
    set_billing_schedule(&world.store, "Default", &as_mono, at("2023-12-11")).await.unwrap();

    let mono = json!({"included": 1000, "steps": [{"price": "0.01"}]});
    let terms = json!({"currency": "EUR", "base_fee": "31", "mono": mono});
    let plan = json!({"customer": "Default", "first_day": first_day, "terms": terms});
    client.expect(201, "POST /api/v1/billing/prices", &plan.to_string()).await;
}

async fn save_own_plan(client: &ConsoleClient, machine: &str, base_fee: &str, cost_centre: &str) {
    let terms = json!({"currency": "EUR", "base_fee": base_fee});
    let plan = json!({"customer": "Default", "machine": machine, "first_day": "2023-12-01", "terms": terms});
    client.expect(201, "POST /api/v1/billing/prices", &plan.to_string()).await;

    let centre = json!({"customer": "Default", "machine": machine, "cost_centre": cost_centre});
    client.expect(204, "POST /api/v1/billing/cost-centres", &centre.to_string()).await;
}

#[apply(test_on_both)]
async fn usage_report_keeps_its_snapshot_while_its_bill_becomes_final() {
    let mut world = BillingFixture::with_machine().await;
    let query = UsageQuery::new(UsagePeriod::Month("2023-12".parse().unwrap()));
    let report = usage_report(&world.store, &query, at("2024-01-05")).await.unwrap();

    assert!(world.end_month("2024-01-05").await);
    world.read_all(&[("2023-12-31", 1_500)]).await;

    assert_eq!(report.page(None, 10).await.unwrap()[0].used.total, Some(100));
}

#[apply(test_on_both)]
async fn late_reported_pages_use_the_allowance_of_their_own_billing_period() {
    let mut world = BillingFixture::with_machine().await;
    let admin = world.serve().await;
    let root = client(&admin, &[]).await;
    save_allowance(&world, &root, "2023-12-01").await;
    while world.end_month("2024-01-05").await {}

    // December's 26 days include 839 pages, of which 100 are billed. It gets 900 more, and January has 1,000.
    world.read_all(&[("2023-12-31", 2_000), ("2024-01-30", 3_000)]).await;
    for _ in 0..2 {
        assert_eq!(amounts(&root, "month=2024-01").await, "32.61");
        while world.end_month("2024-02-05").await {}
    }
    admin.stop().await;
}

#[apply(test_on_both)]
async fn expired_machine_keeps_its_base_fee_until_it_is_removed() {
    let mut world = BillingFixture::with_machine().await;
    let admin = world.serve().await;
    let root = client(&admin, &[]).await;
    save_allowance(&world, &root, "2023-12-01").await;
    let expire = format!("UPDATE devices SET expired_at_ms = {}", at("2023-12-20").0);
    database::execute(world.dir.path(), &expire).await;

    assert_eq!(amounts(&root, "month=2024-01").await, "31.00");
    while world.end_month("2024-01-05").await {}
    assert_eq!(amounts(&root, "month=2024-01").await, "31.00");

    let removal = MachineChange { total: None, ..super::change(MachineChangeKind::Removed, "2024-01-11", 0) };
    let effects = change_machine(&world.store, &removal, at("2024-01-11T12:00")).await.unwrap();
    assert_eq!(effects[0].amount_after.as_ref().unwrap().amount.to_string(), "10.00");
    assert_eq!(amounts(&root, "month=2024-02").await, "");
    admin.stop().await;
}

#[apply(test_on_both)]
async fn first_bill_charges_the_days_since_the_imported_meter_in_any_time_zone() {
    let mut world = BillingFixture::new().await;
    let file = "Customer,Site,Serial Number,Meter Date,Total\nDefault,hall,SN100200,2023-10-31,5000\n";
    import_file(&world.store, file.as_bytes(), at("2023-12-08")).await.unwrap();
    let admin = world.serve().await;
    let root = client(&admin, &[]).await;
    let west =
        ScheduleChange { own_time_zone: Some("America/Chicago".to_owned()), ..ScheduleChange::default() };
    set_billing_schedule(&world.store, "Default", &west, at("2023-12-09")).await.unwrap();

    save_allowance(&world, &root, "2023-12-01").await;
    assert_eq!(amounts(&root, "month=2023-12").await, "31.00");
    save_allowance(&world, &root, "2023-10-01").await;
    assert_eq!(amounts(&root, "month=2023-12").await, "62.00");
    admin.stop().await;
}

#[apply(test_on_both)]
async fn undone_merge_leaves_each_machine_its_own_plan() {
    for (kept, gone) in [("d", "e"), ("e", "d")] {
        let mut world = BillingFixture::with_machine().await;
        world.read_total("2023-12-06T09:00", "e", 50_000).await;
        let admin = world.serve().await;
        let root = client(&admin, &[]).await;
        save_plan(&root, "31").await;
        save_own_plan(&root, "E", "310", "Print room").await;

        world.send_news("2023-12-12", kept, &["d", "e"]).await;
        assert_eq!(amounts(&root, "month=2023-12&by=cost-centre").await, "260.00");
        world.send_news("2023-12-13", gone, &[gone]).await;
        assert_eq!(amounts(&root, "month=2023-12&by=cost-centre").await, "26.00 260.00");

        let centres = root.expect(200, "GET /api/v1/billing/cost-centres", "").await;
        assert_eq!(json!([centres[1]["serial"], centres[1]["cost_centre"]]), json!(["E", "Print room"]));
        admin.stop().await;
    }
}

#[apply(test_on_both)]
async fn loan_machine_takes_the_plan_of_each_machine_that_it_replaces() {
    let mut world = BillingFixture::with_machine().await;
    world.read_total("2023-12-06T09:00", "e", 50_000).await;
    let admin = world.serve().await;
    let root = client(&admin, &[]).await;
    save_own_plan(&root, "D", "31", "Reception").await;
    save_own_plan(&root, "E", "310", "Print room").await;

    for (day, old, new, totals) in [
        ("2023-12-12", "D", "LOAN", [1_100, 700]),
        ("2023-12-20", "LOAN", "D", [700, 1_100]),
        ("2024-01-10", "E", "LOAN", [50_000, 700]),
    ] {
        let swap = MachineChange {
            device: old.to_owned(),
            new_serial: Some(new.to_owned()),
            new_total: Some(totals[1]),
            ..super::change(MachineChangeKind::Replaced, day, totals[0])
        };
        change_machine(&world.store, &swap, at(&format!("{day}T12:00"))).await.unwrap();
    }

    assert_eq!(amounts(&root, "month=2024-01&by=cost-centre").await, "310.00 31.00");
    admin.stop().await;
}

#[apply(test_on_both)]
async fn money_credit_is_previewed_billed_and_exported() {
    let mut world = BillingFixture::with_machine().await;
    let admin = world.serve().await;
    let root = client(&admin, &[]).await;
    let credit = |amount: &str, preview: bool| {
        json!({"site": "acme", "device": "d", "amount": amount, "reason": "Goodwill", "preview": preview})
            .to_string()
    };
    root.expect(400, "POST /api/v1/billing/adjustments", &credit("-5.50", false)).await;
    save_plan(&root, "31").await;
    root.expect(400, "POST /api/v1/billing/adjustments", &credit("-5.505", false)).await;

    for preview in [true, false] {
        assert_eq!(amounts(&root, "month=2023-12").await, "26.00");
        let effects = root.expect(200, "POST /api/v1/billing/adjustments", &credit("-5.50", preview)).await;
        assert_eq!(effects[0]["amount_after"]["amount"], "20.50");
    }
    let file = root.send("GET /api/v1/usage/export?month=2023-12&format=csv", "").await.text;
    assert!(file.trim_end().ends_with(",20.50,EUR,"), "{file}");

    let plan = root.expect(200, "GET /api/v1/billing/prices", "").await[0]["id"].clone();
    root.expect(409, &format!("DELETE /api/v1/billing/prices/Default/{}", plan.as_str().unwrap()), "").await;
    let checks = root.expect(200, "GET /api/v1/billing/checks", "").await;
    let checks =
        Vec::from_iter(checks.as_array().unwrap().iter().filter(|check| check["kind"] == "unpriced"));
    assert!(checks[0]["what"].as_str().unwrap().starts_with("100 pages have no price"), "{checks:?}");
    admin.stop().await;
}

#[apply(test_on_both)]
async fn price_plan_without_a_start_date_does_not_reprice_an_open_month_that_has_ended() {
    let mut world = BillingFixture::with_machine().await;
    let admin = world.serve().await;
    let root = client(&admin, &[]).await;

    for base_fee in ["31", "62"] {
        let plan = json!({"customer": "Default", "terms": {"currency": "EUR", "base_fee": base_fee}});
        root.expect(201, "POST /api/v1/billing/prices", &plan.to_string()).await;
        assert_eq!(amounts(&root, "month=2023-12").await, "26.00");
    }
    admin.stop().await;
}

#[apply(test_on_both)]
async fn cost_centre_form_saves_all_changed_rows_or_shows_them_again() {
    let mut world = BillingFixture::with_machine().await;
    world.read_total("2023-12-06", "e", 50_000).await;
    let admin = world.serve().await;
    let root = client(&admin, &[]).await;
    let form = |second: &str| {
        let row = "customer=Default&shown=";
        format!("{row}&machine=D&cost_centre=Sales&{row}&machine={second}&cost_centre=Legal")
    };

    let page = root.send("POST /usage/cost-centres", &form("unknown")).await.text;
    assert!(page.contains("has no machine") && page.contains(r#"value="Sales""#), "{page}");
    root.send("POST /usage/cost-centres", &form("E")).await;

    let centres = root.expect(200, "GET /api/v1/billing/cost-centres", "").await;
    assert_eq!(json!([centres[0]["cost_centre"], centres[1]["cost_centre"]]), json!(["Sales", "Legal"]));
    admin.stop().await;
}

#[apply(test_on_both)]
async fn month_end_says_why_pages_without_a_price_have_no_open_check() {
    let mut world = BillingFixture::with_machine().await;
    let admin = world.serve().await;
    let root = client(&admin, &[]).await;
    save_plan(&root, "31").await;
    let get = async |month: &str| root.send(&format!("GET /usage/month-end?month={month}"), "").await.text;

    root.expect(303, "POST /usage/checks", "finding=unpriced/d/acme").await;
    let page = get("2023-12").await;
    assert!(page.contains("100 pages without a price") && page.contains(">1&nbsp;accepted<"), "{page}");
    let page = get("2024-01").await;
    assert!(page.contains(">Not yet<"), "{page}");

    while world.end_month("2024-01-05").await {}
    let page = get("2023-12").await;
    assert!(page.contains("100 pages not charged") && page.contains(">Closed<"), "{page}");
    admin.stop().await;
}

#[apply(test_on_both)]
async fn month_end_totals_the_matching_customers_by_currency() {
    let mut world = BillingFixture::with_machine().await;
    let paris = world.enrol("paris", "Bolt", "2023-12-06").await;
    world.switch_to(paris);
    world.read_total("2023-12-06T09:00", "e", 50_000).await;
    world.read_total("2023-12-10T09:00", "e", 50_040).await;
    let admin = world.serve().await;
    let root = client(&admin, &[]).await;

    save_plan(&root, "31").await;
    let terms = json!({"currency": "CHF", "base_fee": "62"});
    let plan = json!({"customer": "Bolt", "first_day": "2023-12-01", "terms": terms});
    root.expect(201, "POST /api/v1/billing/prices", &plan.to_string()).await;

    for (search, amounts, pages) in [
        ("", ">52.00&nbsp;CHF</div><div>26.00&nbsp;EUR</div></td>", ">140<"),
        ("&q=Bolt", ">52.00&nbsp;CHF</div></td>", ">40<"),
    ] {
        let page = root.send(&format!("GET /usage/month-end?month=2023-12{search}"), "").await.text;
        let (_, total) = page.split_once("<tfoot>").unwrap();
        assert!(total.contains(amounts) && total.contains(pages), "{total}");
    }
    admin.stop().await;
}
