//! Tests of bills whose mono and colour meters were learned, replaced or swapped.

use quire_proto::reading::{Counters, Facts, Reading};
use serde_json::{Value, json};

use super::prices::{amounts, client};
use crate::site::AdminFixture;
use crate::site::http::ConsoleClient;
use crate::suite::bills::BillingFixture;

const PLAN: &str = "customer=Default&currency=EUR&mono_steps=0.01&color_steps=0.10&first_day=2023-12-01";
const CORRECT: &str = "POST /sites/acme/devices/d/correct";
const DIVIDE: &str = "POST /sites/acme/devices/d/divide";

/// A reading in which mono and colour each have a value and a source.
fn reading(mono: (u64, &str), color: (u64, &str), learned: Option<&str>) -> Reading {
    let total = Some(mono.0 + color.0);
    let counters = Counters { total, mono: Some(mono.0), color: Some(color.0), ..Counters::default() };

    let sources = [("counters.mono", mono.1), ("counters.color", color.1)];
    let sources = sources.into_iter().chain(learned.map(|state| ("learned_split", state)));
    let sources = sources.map(|(field, source)| (field.to_owned(), source.to_owned())).collect();
    Reading { counters, sources, ..Reading::default() }
}

fn right(black: u64, color: u64) -> Reading {
    reading((black, "1.3.1"), (color, "1.3.2"), Some("confirmed"))
}

fn swapped(black: u64, color: u64) -> Reading {
    reading((color, "1.3.2"), (black, "1.3.1"), Some("unproven"))
}

struct Dealer {
    world: BillingFixture,
    admin: AdminFixture,
    root: ConsoleClient,
}

impl Dealer {
    async fn with_plan(plan: Option<&str>) -> Dealer {
        let mut world = BillingFixture::new().await;
        let admin = world.serve().await;
        let root = client(&admin, &[]).await;
        if let Some(plan) = plan {
            root.expect(303, "POST /usage/prices/plan", plan).await;
        }
        Dealer { world, admin, root }
    }

    async fn read(&mut self, day: &str, device: &str, reading: Reading) {
        let facts =
            Facts { serial: Some(device.to_uppercase()), model: Some("C1".into()), ..Facts::default() };
        self.world.send_reading(day, device, &Reading { facts: facts.into(), ..reading }).await;
    }

    async fn line(&self, month: &str) -> Value {
        self.root.expect(200, &format!("GET /api/v1/usage?month={month}"), "").await[0].clone()
    }

    async fn split(&self, month: &str) -> [i64; 2] {
        let line = self.line(month).await;
        ["mono", "color"].map(|counter| line["used"][counter].as_i64().unwrap())
    }

    /// The kinds of the findings, except missing meters, and jumps: the fixture's devices have been idle for years.
    async fn checks(&self) -> String {
        let checks = self.root.expect(200, "GET /api/v1/billing/checks", "").await;
        let kinds = checks.as_array().unwrap().iter().map(|check| check["kind"].as_str().unwrap());
        Vec::from_iter(kinds.filter(|kind| !["missing", "jump"].contains(kind))).join(" ")
    }
}

#[apply(test_on_both)]
async fn split_that_an_old_site_changes_in_two_reads_prices_each_page_once_without_a_reset() {
    let mut dealer = Dealer::with_plan(Some(PLAN)).await;
    dealer.read("2023-12-06", "d", reading((6_000, "1.3.1"), (4_000, "1.3.2"), None)).await;
    let mut half = reading((7_070, "1.3.3"), (3_030, "1.3.4"), None);
    half.counters.color = None;
    dealer.read("2023-12-07", "d", half).await;
    dealer.read("2023-12-08", "d", reading((7_140, "1.3.3"), (3_060, "1.3.4"), None)).await;

    assert_eq!(dealer.split("2023-12").await, [140, 60]);
    assert_eq!(dealer.checks().await, "");
    let statement = dealer.root.send("GET /usage/statement?month=2023-12", "").await.text;
    assert!(statement.contains("from other counters") && !statement.contains("was reset"), "{statement}");
    dealer.admin.stop().await;
}

#[apply(test_on_both)]
async fn first_bill_with_pages_of_unproven_meters_has_a_check_until_they_are_proven() {
    let mut dealer = Dealer::with_plan(None).await;
    for device in ["d", "e"] {
        dealer.read("2023-12-30", device, swapped(9_000, 3_000)).await;
    }
    while dealer.world.end_month("2024-01-05").await {}
    for device in ["d", "e"] {
        dealer.read("2024-01-20", device, swapped(9_300, 3_100)).await;
    }
    assert_eq!(dealer.checks().await, "unproven unproven");

    dealer.read("2024-02-02", "e", reading((3_100, "1.3.2"), (9_301, "1.3.1"), Some("confirmed"))).await;
    assert_eq!(dealer.checks().await, "unproven");

    while dealer.world.end_month("2024-02-05").await {}
    assert_eq!(dealer.checks().await, "");
    dealer.admin.stop().await;
}

#[apply(test_on_both)]
async fn correction_repairs_the_pages_and_the_percentage_of_a_model_in_each_open_period() {
    let mut dealer = Dealer::with_plan(Some(PLAN)).await;
    dealer.world.read_total("2023-12-06", "d", 11_000).await;
    for device in ["d", "e"] {
        dealer.read("2023-12-10", device, swapped(9_000, 3_000)).await;
        dealer.read("2023-12-30", device, swapped(9_300, 3_100)).await;
        dealer.read("2024-01-02", device, swapped(9_350, 3_110)).await;
        dealer.read("2024-01-03", device, right(9_357, 3_111)).await;
    }
    dealer.root.expect(303, DIVIDE, "mono=3000&color=9000").await;
    assert_eq!(dealer.checks().await, "relearned relearned");

    let preview = dealer.root.send(CORRECT, "whole_model=true&preview=true").await.text;
    assert!(preview.contains("58.50") && preview.contains("instead of 75 %"), "{preview}");
    assert_eq!(amounts(&dealer.root, "month=2023-12").await, "139.50");

    dealer.root.expect(303, CORRECT, "whole_model=true").await;
    dealer.root.expect(400, CORRECT, "whole_model=true").await;
    assert_eq!(dealer.checks().await, "");
    while dealer.world.end_month("2024-01-05").await {}
    assert_eq!(amounts(&dealer.root, "month=2023-12").await, "58.50");
    assert_eq!(dealer.split("2024-01").await, [57, 11]);
    dealer.admin.stop().await;
}

#[apply(test_on_both)]
async fn correction_credits_a_final_bill_at_its_own_prices_and_leaves_it_unchanged() {
    let mut dealer = Dealer::with_plan(Some(PLAN)).await;
    dealer.world.read_total("2023-12-06", "d", 11_000).await;
    dealer.read("2023-12-10", "d", swapped(9_000, 3_000)).await;
    dealer.read("2023-12-30", "d", swapped(9_300, 3_100)).await;
    dealer.root.expect(303, DIVIDE, "mono=3000&color=9000").await;
    while dealer.world.end_month("2024-01-05").await {}
    let december = dealer.line("2023-12").await;

    let dearer = PLAN.replace("0.10", "0.20").replace("2023-12", "2024-01");
    dealer.root.expect(303, "POST /usage/prices/plan", &dearer).await;
    dealer.read("2024-01-10", "d", right(9_300, 3_100)).await;
    dealer.root.expect(303, CORRECT, "whole_model=false").await;

    assert_eq!(dealer.line("2023-12").await, december);
    assert_eq!(amounts(&dealer.root, "month=2024-01").await, "-63.00");
    dealer.admin.stop().await;
}

#[apply(test_on_sqlite)]
async fn second_correction_undoes_a_wrong_one_and_credits_pages_without_a_plan() {
    let mut dealer = Dealer::with_plan(None).await;
    dealer.read("2023-12-06", "d", right(9_000, 3_000)).await;
    dealer.read("2023-12-10", "d", right(9_300, 3_100)).await;
    dealer.read("2023-12-11", "d", swapped(9_350, 3_110)).await;
    dealer.root.expect(303, CORRECT, "whole_model=false").await;
    while dealer.world.end_month("2024-01-05").await {}
    assert_eq!(dealer.split("2023-12").await, [110, 350]);

    dealer.read("2024-01-10", "d", right(9_350, 3_110)).await;
    dealer.root.expect(303, CORRECT, "whole_model=false").await;
    assert_eq!(dealer.split("2024-01").await, [240, -240]);
    dealer.admin.stop().await;
}

#[apply(test_on_sqlite)]
async fn pages_of_other_wrong_meters_are_divided_in_the_ratio_of_the_right_ones() {
    let mut dealer = Dealer::with_plan(None).await;
    dealer.read("2023-12-06", "d", reading((10_000, "1.3.8"), (1_000, "1.3.9"), Some("unproven"))).await;
    dealer.read("2023-12-10", "d", reading((10_900, "1.3.8"), (1_100, "1.3.9"), Some("unproven"))).await;
    dealer.read("2023-12-11", "d", right(9_000, 3_000)).await;

    dealer.root.expect(303, CORRECT, "whole_model=false").await;
    assert_eq!(dealer.split("2023-12").await, [750, 250]);
    dealer.admin.stop().await;
}

#[apply(test_on_sqlite)]
async fn colour_percentage_takes_decimals_and_a_percent_sign() {
    let mut dealer = Dealer::with_plan(None).await;
    dealer.world.read_total("2023-12-06", "d", 1_000).await;
    dealer.world.read_total("2023-12-20", "d", 11_000).await;

    let change = "POST /sites/acme/devices/d/change";
    for (request, form, percent, color) in [
        (change, "kind=meters&color_percent=25%25", json!(25), 2_500),
        (change, "kind=meters&color_percent=0,4+%25", json!(0.4), 40),
        (DIVIDE, "mono=26548&color=7255", json!(21.46), 2_146),
        (DIVIDE, "mono=&color=25%25", json!(25), 2_500),
        (DIVIDE, "mono=80%25&color=", json!(20), 2_000),
        (DIVIDE, "mono=87.5&color=12.5", json!(12.5), 1_250),
    ] {
        dealer.root.expect(303, request, form).await;
        assert_eq!(dealer.line("2023-12").await["billing_meters"]["unclassified_color_percent"], percent);
        assert_eq!(dealer.split("2023-12").await, [10_000 - color, color]);
    }
    dealer.root.expect(400, DIVIDE, "mono=80%25&color=25%25").await;
    dealer.admin.stop().await;
}

#[apply(test_on_sqlite)]
async fn credit_for_a_final_bill_follows_its_shared_allowance() {
    let mut dealer = Dealer::with_plan(Some(&format!("{PLAN}&shared=true&color_included=300"))).await;
    for device in ["d", "e"] {
        dealer.read("2023-12-01T08:00", device, swapped(9_000, 3_000)).await;
        dealer.read("2023-12-30", device, swapped(9_300, 3_100)).await;
    }
    while dealer.world.end_month("2024-01-05").await {}
    assert_eq!(amounts(&dealer.root, "month=2023-12").await, "32.00");

    for device in ["d", "e"] {
        dealer.read("2024-01-10", device, right(9_300, 3_100)).await;
        let correction = json!({"site": "acme", "device": device}).to_string();
        dealer.root.expect(200, "POST /api/v1/billing/corrections", &correction).await;
    }
    assert_eq!(amounts(&dealer.root, "month=2024-01").await, "-26.00");
    dealer.admin.stop().await;
}

#[apply(test_on_sqlite)]
async fn correction_keeps_an_agreed_percentage_and_the_pages_from_before_the_swap() {
    let mut dealer = Dealer::with_plan(None).await;
    dealer.world.read_total("2023-12-06", "d", 11_000).await;
    dealer.root.expect(303, DIVIDE, "color=60%25").await;
    dealer.read("2023-12-07", "d", right(9_000, 3_000)).await;
    dealer.read("2023-12-08", "d", right(9_300, 3_100)).await;
    dealer.read("2023-12-09", "d", swapped(9_350, 3_110)).await;
    dealer.root.expect(303, "POST /usage/checks", "finding=relearned/d/acme").await;
    assert_eq!(dealer.checks().await, "unproven");

    dealer.read("2023-12-10", "d", right(9_357, 3_111)).await;
    assert_eq!(dealer.checks().await, "relearned");
    dealer.root.expect(303, CORRECT, "whole_model=true").await;
    assert_eq!(dealer.split("2023-12").await, [400 + 357, 600 + 111]);
    dealer.admin.stop().await;
}
