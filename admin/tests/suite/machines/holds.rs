//! Tests of the findings that keep a priced bill open, and of the alert that says so.

use quire_admin::alerts::{AlertLine, alerts};
use quire_admin::billing::contracts::{ContractEnd, end_contract};
use quire_admin::billing::schedule::{ScheduleChange, set_billing_schedule};
use quire_admin::sim::add_price_plan;
use quire_admin::sites::{check_billing_hold, revoke_site};
use serde_json::json;

use super::prices::{amounts, client};
use crate::suite::bills::{BillingFixture, at};

impl BillingFixture {
    /// A base fee of 31.00, and pages at 0.01 and 0.08, from December on.
    pub(super) async fn add_plan(&self, customer: &str) {
        add_price_plan(&self.store, customer, at("2023-12-01"), ["31", "0.01", "0.08"]).await.unwrap();
    }

    /// Sends a reading in which all pages are monochrome.
    pub(super) async fn read_mono(&mut self, read: &str, device: &str, total: u64) {
        self.read_counters(read, device, Some(total), Some(total), Some(0)).await;
    }

    /// Finalizes all that is due at `now`, and returns whether a customer's December is final then.
    pub(super) async fn closes_december(&self, customer: &str, now: &str) -> bool {
        while self.end_month(now).await {}
        check_billing_hold(&self.store, at(now)).await.unwrap();
        self.lines(customer, "2023-12").await.iter().all(|line| line.is_final)
    }

    /// `Default` has prices, and its printer `d` has printed 100 pages in December.
    async fn priced() -> BillingFixture {
        let mut world = BillingFixture::new().await;
        world.store.add_customer("Bolt", at("2023-12-05")).await.unwrap();
        world.add_plan("Default").await;
        world.read_mono("2023-12-01T09:00", "d", 1_000).await;
        world.read_mono("2023-12-15T09:00", "d", 1_100).await;
        world
    }

    /// `Bolt` has a printer that reports only its total.
    async fn add_total_only_printer_of_bolt(&mut self) {
        let mut paris = self.enrol("paris", "Bolt", "2023-12-06").await;
        self.swap_stream(&mut paris);
        self.read_total("2023-12-06", "p", 500).await;
        self.read_total("2023-12-31", "p", 900).await;
        self.swap_stream(&mut paris);
    }

    /// The alerts `billing on hold`, open ones first.
    async fn hold_alerts(&self) -> Vec<AlertLine> {
        let mut all = alerts(&self.store, None, 100, 0).await.unwrap();
        all.retain(|alert| alert.name == "billing on hold");
        all
    }
}

#[apply(test_on_both)]
async fn replacement_holds_the_bill_which_then_has_one_base_fee() {
    let mut world = BillingFixture::priced().await;
    world.read_mono("2023-12-16T12:00", "n", 50).await;
    world.send_successor("2023-12-16T12:00", "d", "n", false).await;
    assert!(!world.closes_december("Default", "2024-01-05").await);

    let admin = world.serve().await;
    let clerk = client(&admin, &[]).await;
    for (path, text) in [
        ("/", "Bill on hold since"),
        ("/usage/checks", "1 bill is on hold"),
        ("/usage/month-end?month=2023-12", "On hold"),
        ("/usage?month=2023-12", "on hold until its findings are settled"),
        ("/usage/statement?month=2023-12", "on hold until its findings are settled"),
    ] {
        let page = clerk.send(&format!("GET {path}"), "").await.text.replace('\u{a0}', " ");
        assert!(page.contains(text), "{path}: {page}");
    }
    let line = clerk.expect(200, "GET /api/v1/billing/month-end?month=2023-12", "").await;
    assert_eq!(json!([line[0]["bill"], line[0]["on_hold"]]), json!(["open", true]));

    clerk.expect(200, "POST /api/v1/billing/replacements", "{}").await;
    assert!(world.closes_december("Default", "2024-01-08").await);
    assert_eq!(amounts(&clerk, "month=2023-12").await, "32.00");
    admin.stop().await;
}

#[apply(test_on_both)]
async fn pages_that_are_divided_after_the_deadline_are_priced_in_their_own_month() {
    let mut world = BillingFixture::new().await;
    world.add_plan("Default").await;
    world.read_all(&[("2023-12-01", 1_000), ("2023-12-31", 5_000)]).await;
    assert!(!world.closes_december("Default", "2024-01-05").await);

    let admin = world.serve().await;
    let clerk = client(&admin, &[]).await;
    clerk.expect(303, "POST /sites/acme/devices/d/divide", "mono=3&color=1").await;

    assert!(world.closes_december("Default", "2024-01-08").await);
    assert_eq!(amounts(&clerk, "month=2023-12").await, "141.00");
    admin.stop().await;
}

#[apply(test_on_both)]
async fn possible_duplicate_and_unbilled_jump_hold_the_bill_until_they_are_accepted() {
    for kind in ["duplicate", "jump"] {
        let mut world = BillingFixture::priced().await;
        if kind == "jump" {
            world.read_mono("2023-12-15T10:00", "d", 9_000_000).await;
            world.read_mono("2023-12-15T11:00", "d", 9_000_010).await;
        } else {
            let mut paris = world.enrol("paris", "Bolt", "2023-12-06").await;
            world.read_at(&mut paris, &[("2023-12-07", 700_000), ("2023-12-14", 700_100)]).await;
        }
        assert!(!world.closes_december("Default", "2024-01-05").await, "{kind}");

        let admin = world.serve().await;
        let acceptance = json!({"site": "acme", "device": "d", "kind": kind}).to_string();
        client(&admin, &[]).await.expect(204, "POST /api/v1/billing/checks", &acceptance).await;
        assert!(world.closes_december("Default", "2024-01-08").await, "{kind}");
        admin.stop().await;
    }
}

#[apply(test_on_both)]
async fn other_findings_and_a_replacement_after_the_period_hold_no_bill() {
    let mut world = BillingFixture::priced().await;
    for (day, total) in [("2023-12-06", 5_000), ("2023-12-20", 10), ("2023-12-31", 20)] {
        world.read_mono(day, "e", total).await;
    }
    world.read_mono("2024-01-02T12:00", "n", 50).await;
    world.send_successor("2024-01-02T12:00", "d", "n", false).await;
    world.read_mono("2023-12-06", "f", 70).await;

    assert_eq!(world.open_findings("2024-01-05").await, "replaced d, missing f, reset e");
    assert!(world.closes_december("Default", "2024-01-05").await);
    assert_eq!(world.hold_alerts().await, []);
}

#[apply(test_on_both)]
async fn held_bill_delays_no_other_customer() {
    let mut world = BillingFixture::priced().await;
    world.add_plan("Bolt").await;
    world.add_total_only_printer_of_bolt().await;

    assert!(world.closes_december("Default", "2024-01-05").await);
    assert!(!world.closes_december("Bolt", "2024-01-05").await);
}

#[apply(test_on_both)]
async fn last_bill_of_a_contract_or_a_revoked_site_waits_too() {
    for is_revoked in [false, true] {
        let mut world = BillingFixture::priced().await;
        world.add_plan("Bolt").await;
        world.add_total_only_printer_of_bolt().await;
        let end = ContractEnd { last_day: Some("2023-12-31".to_owned()), ..ContractEnd::default() };
        end_contract(&world.store, "Bolt", &end, at("2024-01-01")).await.unwrap();
        if is_revoked {
            assert!(revoke_site(&world.store, "paris", at("2024-01-02")).await.unwrap());
        }
        assert!(!world.closes_december("Bolt", "2024-01-20").await, "revoked: {is_revoked}");

        let admin = world.serve().await;
        let clerk = client(&admin, &[]).await;
        clerk.expect(303, "POST /sites/paris/devices/p/divide", "mono=1&color=0").await;
        assert!(world.closes_december("Bolt", "2024-01-21").await);
        assert_eq!(amounts(&clerk, "month=2023-12&customer=Bolt").await, "30.00");
        admin.stop().await;
    }
}

#[apply(test_on_both)]
async fn missing_meter_holds_only_the_last_bill_of_a_contract() {
    for ends in [false, true] {
        let mut world = BillingFixture::priced().await;
        world.add_plan("Bolt").await;
        let mut paris = world.enrol("paris", "Bolt", "2023-12-06").await;
        world.swap_stream(&mut paris);
        world.read_mono("2023-12-06", "p", 500).await;
        world.read_mono("2023-12-10", "p", 600).await;
        if ends {
            let end = ContractEnd { last_day: Some("2023-12-31".to_owned()), ..ContractEnd::default() };
            end_contract(&world.store, "Bolt", &end, at("2024-01-01")).await.unwrap();
        }

        assert_eq!(world.closes_december("Bolt", "2024-01-20").await, !ends);
    }
}

#[apply(test_on_both)]
async fn one_alert_covers_the_bills_of_a_week_and_a_later_bill_raises_another() {
    let mut world = BillingFixture::priced().await;
    world.read_all(&[("2023-12-20", 1_500)]).await;
    world.add_plan("Bolt").await;
    let hawaii =
        ScheduleChange { own_time_zone: Some("Pacific/Honolulu".to_owned()), ..ScheduleChange::default() };
    set_billing_schedule(&world.store, "Bolt", &hawaii, at("2023-12-05")).await.unwrap();
    world.add_total_only_printer_of_bolt().await;

    for (now, bills) in [("2024-01-04", 0), ("2024-01-05", 1), ("2024-01-06", 2), ("2024-01-30", 2)] {
        assert!(!world.closes_december("Default", now).await, "{now}");
        let alerts = world.hold_alerts().await;
        assert_eq!(alerts.len(), bills.min(1), "{now}: {alerts:?}");
        assert!(
            alerts.iter().all(|alert| alert.what.matches("December 2023").count() == bills),
            "{alerts:?}"
        );
    }

    // December is settled at one customer, whose January then has the same finding.
    world.read_all(&[("2024-01-30", 1_900)]).await;
    world.accept_finding("acme", "d", "unpriced").await;
    assert!(world.closes_december("Default", "2024-01-31").await);
    assert_eq!(world.hold_alerts().await.len(), 1);
    world.closes_december("Default", "2024-02-05").await;
    let states = Vec::from_iter(world.hold_alerts().await.iter().map(|alert| alert.state));
    assert_eq!(states, ["open", "cleared"]);

    world.accept_finding("acme", "d", "unpriced").await;
    world.accept_finding("paris", "p", "unpriced").await;
    assert!(world.closes_december("Bolt", "2024-02-06").await);
    assert!(world.hold_alerts().await.iter().all(|alert| alert.state == "cleared"));
}
