//! Tests of the remedies for pages without a price, and of the open checks on Home.

use std::time::Duration;

use quire_admin::fleet::open_checks::OpenCheckCache;
use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::prices::{amounts, client};
use crate::site::http::ConsoleClient;
use crate::suite::bills::{BillingFixture, at};

const CHECKS: &str = "/usage/checks?kind=unpriced";
const PLAN: &str = "customer=Default&currency=EUR&mono_steps=0.01";

async fn page(client: &ConsoleClient, path: &str) -> String {
    client.send(&format!("GET {path}"), "").await.text
}

/// The link of a remedy, if the check offers it.
async fn remedy(client: &ConsoleClient, label: &str) -> Option<String> {
    let page = page(client, CHECKS).await;
    let (before, _) = page.split_once(&format!("\">{label}</a>"))?;
    Some(before.rsplit('"').next()?.replace("&#38;", "&"))
}

#[apply(test_on_both)]
async fn pages_from_before_a_learned_split_are_divided_and_later_ones_are_billed_as_read() {
    let mut world = BillingFixture::with_machine().await;
    let admin = world.serve().await;
    let root = client(&admin, &[]).await;
    root.expect(303, "POST /usage/prices/plan", &format!("{PLAN}&color_steps=0.10&first_day=2023-12-01"))
        .await;
    assert!(remedy(&root, "Learn the meters").await.unwrap().starts_with("/sites/acme/devices/d/learn?"));

    // The meters are learned after December's end.
    world.read_counters("2024-01-02", "d", Some(1_200), Some(900), Some(300)).await;
    assert_eq!(remedy(&root, "Learn the meters").await, None);
    let form = page(&root, &remedy(&root, "Divide the pages").await.unwrap()).await;
    assert!(form.contains(r#"value="900""#) && form.contains(r#"value="300""#), "{form}");

    let divide = "POST /sites/acme/devices/d/divide";
    root.expect(200, divide, "mono=900&color=300&preview=true").await;
    assert_eq!(amounts(&root, "month=2023-12").await, "0.00");
    let saved = root.send(divide, &format!("mono=900&color=300&back={CHECKS}")).await;
    assert_eq!(saved.headers["location"], CHECKS);
    assert!(!page(&root, CHECKS).await.contains("have no price"));
    assert_eq!(amounts(&root, "month=2023-12").await, "3.25");

    while world.end_month("2024-01-05").await {}
    world.read_counters("2024-01-20", "d", Some(1_300), Some(910), Some(390)).await;
    assert_eq!(amounts(&root, "month=2024-01").await, "12.35");

    root.expect(303, divide, "mono=1&color=0").await;
    assert_eq!(amounts(&root, "month=2024-01").await, "10.10");
    let december = root.expect(200, "GET /api/v1/usage?month=2023-12", "").await;
    assert_eq!(december[0]["used"], json!({"total": 100, "mono": 75, "color": 25, "unclassified": 0}));
    assert!(page(&root, "/usage/statement?month=2023-12").await.contains("estimated as 25 % colour"));
    admin.stop().await;
}

#[apply(test_on_both)]
async fn check_opens_the_plan_form_for_the_days_or_the_price_that_is_missing() {
    let mut world = BillingFixture::with_machine().await;
    let admin = world.serve().await;
    let root = client(&admin, &[]).await;
    root.expect(303, "POST /sites/acme/devices/d/divide", "mono=1&color=1").await;

    for (first_day, suggested) in [("2024-01-01", "2023-12-06"), ("2023-12-02", "2023-12-02")] {
        root.expect(303, "POST /usage/prices/plan", &format!("{PLAN}&first_day={first_day}")).await;
        let form = page(&root, &remedy(&root, "Add the price").await.unwrap()).await;
        assert!(
            form.contains(&format!(r#"type="date" value="{suggested}""#)) && form.contains(r#"value="0.01""#),
            "{form}"
        );
    }

    root.expect(303, "POST /usage/prices/plan", &format!("{PLAN}&first_day=2023-12-02&color_steps=0.10"))
        .await;
    assert!(!page(&root, CHECKS).await.contains("have no price"));
    assert_eq!(amounts(&root, "month=2023-12").await, "5.50");
    admin.stop().await;
}

#[apply(test_on_both)]
async fn home_shows_the_open_checks_with_their_deadline() {
    let mut world = BillingFixture::with_machine().await;
    let admin = world.serve().await;
    let root = client(&admin, &[]).await;
    root.expect(303, "POST /usage/prices/plan", &format!("{PLAN}&first_day=2023-12-01")).await;

    let home = page(&root, "/").await.replace('\u{a0}', " ");
    for wanted in ["Open checks</span> <b>2<", "Pages without a price", "Settle before</small>5 Jan 2024"] {
        assert!(home.contains(wanted), "{wanted}: {home}");
    }

    root.expect(303, "POST /usage/checks", "finding=unpriced/d/acme").await;
    assert!(page(&root, "/").await.contains("Open checks</span> <b>1<"));
    admin.stop().await;
}

#[apply(test_on_both)]
async fn checks_of_a_large_fleet_are_counted_in_the_background_and_kept_for_a_while() {
    let mut world = BillingFixture::with_machine().await;
    let store = world.store.clone();
    let cache = OpenCheckCache::default();
    let stop = CancellationToken::new();
    let count =
        async |now| cache.get(&store, 100_000, at(now), &stop).await.unwrap().map(|checks| checks.count());
    let await_count = async |now, wanted| {
        let mut changes = store.subscribe_changes();
        while count(now).await != Some(wanted) {
            tokio::time::timeout(Duration::from_secs(60), changes.changed()).await.unwrap().unwrap();
        }
    };

    assert_eq!(count("2023-12-20T09:00").await, None);
    await_count("2023-12-20T09:00", 1).await;

    world.read_all(&[("2023-12-20", 1_200)]).await;
    assert_eq!(count("2023-12-20T09:05").await, Some(1));
    await_count("2023-12-20T09:30", 0).await;
}
