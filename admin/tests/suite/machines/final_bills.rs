//! Tests of what stays unchanged once a bill is final: its statement's date and site names, and the feed's billing
//! meters.

use quire_admin::billing::changes::ChangeDate;
use quire_admin::billing::feed::{FeedQuery, FeedRow, FeedRowKind, meter_feed};
use quire_admin::model::ActionError;
use quire_admin::sites::change_site_on;
use quire_admin::store::accounts::AdminRole;

use crate::site::database;
use crate::site::http::ConsoleClient;
use crate::suite::bills::{BillingFixture, at};

#[apply(test_on_both)]
async fn final_statement_keeps_its_date_and_the_short_name_of_a_sold_site() {
    let mut world = BillingFixture::with_machine().await;
    let admin = world.serve().await;
    let seller = ConsoleClient::new(&admin)
        .with_token(&admin.add_token("reader", AdminRole::Viewer, &["Default"]).await);
    database::execute(world.dir.path(), "UPDATE sites SET short_name = 'Head office'").await;

    let date = ChangeDate { from: Some("2024-01-01"), preview: false, now: at("2024-01-01T12:00") };
    change_site_on(&world.store, "acme", Some("bolt-west"), Some("Bolt"), date).await.unwrap();
    assert!(world.end_month("2024-01-09").await);
    let page = seller.send("GET /usage/statement?month=2023-12", "").await.text;
    assert!(page.contains("As of 9 Jan 2024") && page.contains("Head office"), "{page}");

    // An earlier release did not store when a period became final.
    database::execute(world.dir.path(), "UPDATE bill_periods SET final_ms = NULL").await;
    let page = seller.send("GET /usage/statement?month=2023-12", "").await.text;
    assert!(page.contains("As of 5 Jan 2024"), "{page}");
    admin.stop().await;
}

/// The billing totals of the feed's latest rows on 8 January.
async fn billing_totals(world: &BillingFixture) -> Vec<i64> {
    let query = FeedQuery { now: at("2024-01-08"), max_age_days: 7, sent: None };
    let mut totals = Vec::new();
    let keep = |row: FeedRow| {
        if row.kind == FeedRowKind::Latest {
            totals.extend(row.billing[0]);
        }
        Ok::<(), ActionError>(())
    };
    meter_feed(&world.store, &query, keep).await.unwrap();
    totals
}

#[apply(test_on_both)]
async fn billing_meter_does_not_fall_when_two_billed_devices_are_merged() {
    let mut world = BillingFixture::with_machine().await;
    for (day, total) in [("2023-12-11", 1_100), ("2023-12-30", 1_800), ("2024-01-04", 1_900)] {
        world.read_total(day, "e", total).await;
    }
    assert!(world.end_month("2024-01-05").await);
    assert_eq!(billing_totals(&world).await, [1_900]);

    world.send_news("2024-01-06", "d", &["d", "e"]).await;
    assert_eq!(billing_totals(&world).await, [1_900]);
    world.store.close().await;
}
