//! Tests of the finding `replaced`, and of its confirmation.

use quire_admin::billing::changes::{MachineChange, MachineChangeKind, change_machine};
use quire_admin::billing::checks::{CheckAcceptance, CheckKind, accept_check, billing_checks};
use quire_admin::billing::missing_meters::meters_missing;
use quire_admin::billing::replacements::confirm::{
    ReplacementConfirmation, ReplacementLine, confirm_replacements, proposed_replacements,
    record_replacements,
};
use quire_admin::model::ActionError;
use quire_admin::store::accounts::AdminRole;
use serde_json::{Value, json};

use super::prices::{amounts, client, save_plan};
use crate::site::AdminFixture;
use crate::site::http::ConsoleClient;
use crate::site::receivers::{MockRelay, RELAY_PASSWORD, attachment};
use crate::suite::bills::{BillingFixture, at};

impl BillingFixture {
    /// `new` is first read at the address of `old`, at noon of `day`.
    async fn plug_in(&mut self, day: &str, old: &str, new: &str) {
        let noon = format!("{day}T12:00");
        self.read_total(&noon, new, 50).await;
        self.send_successor(&noon, old, new, false).await;
    }

    /// The kind and the device of each open finding.
    pub(super) async fn open_findings(&self, now: &str) -> String {
        let lines = billing_checks(&self.store, None, None, at(now)).await.unwrap();
        let open = lines.iter().filter(|line| line.accepted_by.is_none());
        Vec::from_iter(open.map(|line| format!("{} {}", line.kind.word(), line.device))).join(", ")
    }

    /// Confirms the named replacements, or all. Returns the devices that were confirmed, and those that were left.
    pub(super) async fn confirm(&self, now: &str, devices: &[&str]) -> [String; 2] {
        let confirmation = ReplacementConfirmation {
            site: Some("acme".to_owned()),
            devices: devices.iter().map(|device| (*device).to_owned()).collect(),
            ..ReplacementConfirmation::default()
        };
        let outcome = confirm_replacements(&self.store, &confirmation, at(now)).await.unwrap();

        let ids =
            |lines: Vec<ReplacementLine>| Vec::from_iter(lines.into_iter().map(|line| line.device)).join(" ");
        [ids(outcome.confirmed), ids(outcome.left)]
    }
}

/// The hidden fields of the form that confirms a preview, as a request's body.
fn confirming_body(page: &str) -> String {
    let effect = page.split(r#"id="effect""#).nth(1).unwrap().split("</form>").next().unwrap();
    let inputs = effect.split(r#"<input type="hidden" name=""#).skip(1);
    let pairs = inputs.map(|input| input.split(r#"">"#).next().unwrap().replace(r#"" value=""#, "="));
    Vec::from_iter(pairs).join("&")
}

#[apply(test_on_both)]
async fn replaced_takes_the_place_of_missing_from_the_next_day_until_the_printer_answers() {
    let mut world = BillingFixture::with_machine().await;
    world.plug_in("2023-12-20", "d", "n").await;
    assert_eq!(world.open_findings("2023-12-20T23:59").await, "missing d");
    assert_eq!(world.open_findings("2023-12-21").await, "replaced d");
    assert_eq!(meters_missing(&world.store, at("2023-12-21")).await.unwrap().count, 0);

    let what = billing_checks(&world.store, None, None, at("2023-12-21")).await.unwrap().remove(0).what;
    assert!(what.starts_with("D was replaced by N on 20 Dec 2023."), "{what}");
    let site = world.store.sites(at("2023-12-21")).await.unwrap().remove(0);
    assert_eq!((site.devices, site.replaced), (1, 1));
    assert_eq!(world.store.customers().await.unwrap().iter().map(|line| line.devices).sum::<u64>(), 1);

    let reviewed = proposed_replacements(&world.store, None, None, at("2023-12-21")).await.unwrap();
    world.read_total("2023-12-21T09:00", "d", 1_150).await;
    assert_eq!(world.open_findings("2023-12-22").await, "");
    let refusal = record_replacements(&world.store, &reviewed, false, at("2023-12-22")).await;
    assert!(matches!(refusal, Err(ActionError::Conflict(_))), "{refusal:?}");
}

#[apply(test_on_both)]
async fn one_form_confirms_a_fleet_and_each_day_has_one_base_fee() {
    let mut world = BillingFixture::with_machine().await;
    world.read_total("2023-12-06", "e", 500).await;
    world.plug_in("2023-12-11", "d", "n").await;
    world.plug_in("2023-12-21", "e", "o").await;
    let admin = world.serve().await;
    let clerk = client(&admin, &["Default"]).await;
    save_plan(&clerk, "31").await;

    let checks = clerk.send("GET /usage/checks", "").await.text;
    assert!(
        checks.contains("<h1>Check December 2023</h1>") && checks.contains("2 replaced printers"),
        "{checks}"
    );
    let single = clerk.send("GET /sites/acme/devices/d/change?kind=replaced", "").await.text;
    assert!(single.contains(r#"value="2023-12-11""#) && single.contains(r#"value="N""#), "{single}");

    // A day costs 1.00. The old machines have 26 days each, and the new ones 21 and 11.
    let preview = clerk.send("POST /usage/replacements", "").await.text;
    for text in ["84.00 EUR", "52.00 EUR", "100 on 10 Dec 2023", ": 50 on 11 Dec 2023"] {
        assert!(preview.contains(text), "{text}: {preview}");
    }
    assert_eq!(amounts(&clerk, "month=2023-12").await, "84.00");

    let other = admin.add_token("other", AdminRole::Operator, &["Bolt"]).await;
    let other = ConsoleClient::new(&admin).with_token(&other);
    let outcome = other.expect(200, "POST /api/v1/billing/replacements", "{}").await;
    assert_eq!(outcome, json!({"confirmed": [], "left": [], "effects": []}));
    other.expect(303, "POST /usage/replacements", &confirming_body(&preview)).await;
    assert_eq!(amounts(&clerk, "month=2023-12").await, "84.00");

    clerk.expect(303, "POST /usage/replacements", &confirming_body(&preview)).await;
    assert_eq!(amounts(&clerk, "month=2023-12").await, "52.00");
    assert!(!world.open_findings("2023-12-22").await.contains("replaced"));
    admin.stop().await;
}

#[apply(test_on_both)]
async fn chain_of_replacements_is_confirmed_in_any_order() {
    for first in [&[][..], &["n"]] {
        let mut world = BillingFixture::with_machine().await;
        world.plug_in("2023-12-11", "d", "n").await;
        world.plug_in("2023-12-21", "n", "o").await;

        let expected = if first.is_empty() { ["d n", ""] } else { ["n", "d"] };
        assert_eq!(world.confirm("2023-12-22", first).await, expected);
        world.confirm("2023-12-22", &[]).await;

        assert_eq!(world.open_findings("2023-12-22").await, "");
        assert!(world.end_month("2024-01-05").await);
        assert_eq!(world.month("2024-01").await, "Default acme O 0");
    }
}

/// `n` replaced `d` on 11 December, but the site reports that only once December is final with both base fees.
async fn replaced_before_a_final_bill(plans: &[Value]) -> (BillingFixture, AdminFixture, ConsoleClient) {
    let mut world = BillingFixture::new().await;
    world.read_mono("2023-12-01T09:00", "d", 1_000).await;
    world.read_mono("2023-12-10T09:00", "d", 1_400).await;
    world.read_mono("2023-12-11T12:00", "n", 50).await;
    let admin = world.serve().await;
    let clerk = client(&admin, &[]).await;
    for plan in plans {
        clerk.expect(201, "POST /api/v1/billing/prices", &plan.to_string()).await;
    }

    assert!(world.end_month("2024-01-05").await);
    world.read_mono("2024-01-06", "n", 50).await;
    world.send_successor("2023-12-11T12:00", "d", "n", true).await;
    (world, admin, clerk)
}

/// A plan from December on, in which a further page costs 0.01.
fn plan(base_fee: &str, included: u32, is_shared: bool, machine: Option<&str>) -> Value {
    let mono = json!({"included": included, "steps": [{"price": "0.01"}]});
    let terms = json!({"currency": "EUR", "base_fee": base_fee, "shared": is_shared, "mono": mono});
    json!({"customer": "Default", "machine": machine, "first_day": "2023-12-01", "terms": terms})
}

#[apply(test_on_both)]
async fn late_replacement_credits_what_the_final_bill_had_too_much() {
    let usual = plan("31", 0, false, None);
    for (plans, december, credit, january) in [
        (vec![usual.clone()], "56.00", json!("21.00"), "10.00"),
        // The 21 days also had an allowance, without which 210 more pages cost 2.10.
        (vec![plan("31", 310, false, None)], "52.90", json!("18.90"), "12.10"),
        // The new machine inherits the dearer plan.
        (vec![usual.clone(), plan("62", 0, false, Some("D"))], "87.00", json!("21.00"), "41.00"),
        (vec![plan("31", 0, true, None)], "35.00", Value::Null, "31.00"),
    ] {
        let (_world, admin, clerk) = replaced_before_a_final_bill(&plans).await;

        let outcome = clerk.expect(200, "POST /api/v1/billing/replacements", "{}").await;
        let line = &outcome["confirmed"][0];
        let proposal = &line["replacement"];
        assert_eq!(json!([proposal["replaced_on"], proposal["date"]]), json!(["2023-12-11", "2024-01-01"]));
        assert_eq!(proposal["credit"]["amount"], credit, "{plans:?}");
        assert!(line["first_meter"]["at"].as_str().unwrap().starts_with("2023-12-11"), "{line}");
        assert_eq!(amounts(&clerk, "month=2023-12").await, december);
        assert_eq!(amounts(&clerk, "month=2024-01").await, january);
        admin.stop().await;
    }
}

#[apply(test_on_both)]
async fn each_way_to_confirm_a_late_replacement_offers_the_credit_which_can_be_declined() {
    let change = "POST /sites/acme/devices/d/change";
    for (line, body, january) in [
        ("POST /usage/replacements", "", "10.00"),
        ("POST /usage/replacements", "no_credit=true", "31.00"),
        (change, "kind=replaced&date=2024-01-01&new_serial=N&preview=true", "10.00"),
        (change, "kind=replaced&date=2024-01-01&new_serial=N&preview=true&no_credit=true", "31.00"),
        (change, "kind=removed&date=2024-01-01&preview=true", "10.00"),
    ] {
        let (_world, admin, clerk) = replaced_before_a_final_bill(&[plan("31", 0, false, None)]).await;

        let preview = clerk.send(line, body).await.text;
        assert!(preview.contains("21.00 EUR too much"), "{body}: {preview}");
        clerk.expect(303, line, &confirming_body(&preview)).await;
        assert_eq!(amounts(&clerk, "month=2024-01").await, january, "{body}");
        admin.stop().await;
    }
}

#[apply(test_on_both)]
async fn late_credit_has_the_billed_fee_after_a_change_of_the_plan_and_is_not_given_twice_unasked() {
    let (world, admin, clerk) = replaced_before_a_final_bill(&[plan("31", 0, false, None)]).await;
    clerk.expect(201, "POST /api/v1/billing/prices", &plan("93", 0, false, None).to_string()).await;
    let checks = clerk.expect(200, "GET /api/v1/billing/checks", "").await;
    assert_eq!(checks[0]["replacement"]["credit"]["amount"], "21.00");

    clerk.expect(303, "POST /sites/acme/devices/d/adjust", "amount=20&reason=Replaced").await;
    assert_eq!(world.confirm("2024-01-08", &[]).await, ["", "d"]);

    clerk.expect(303, "POST /sites/acme/devices/d/adjust", "amount=1&reason=Rest").await;
    assert_eq!(world.confirm("2024-01-08", &[]).await, ["d", ""]);
    assert_eq!(amounts(&clerk, "month=2024-01").await, "72.00");
    admin.stop().await;
}

#[apply(test_on_both)]
async fn denied_replacement_stays_denied_for_that_successor_and_the_meter_is_missing() {
    let mut world = BillingFixture::with_machine().await;
    world.plug_in("2023-12-11", "d", "n").await;
    let denial = CheckAcceptance {
        site: "acme".to_owned(),
        device: "d".to_owned(),
        kind: CheckKind::Replaced,
        undo: false,
        payer: None,
    };
    accept_check(&world.store, &denial).await.unwrap();
    assert!(world.end_month("2024-01-05").await);

    world.read_total("2024-01-06", "n", 60).await;
    assert_eq!(world.open_findings("2024-01-07").await, "missing d");
    assert_eq!(world.confirm("2024-01-07", &[]).await, ["", ""]);

    world.read_total("2024-01-07", "d", 1_100).await;
    world.plug_in("2024-01-07", "d", "o").await;
    assert_eq!(world.open_findings("2024-01-08").await, "replaced d");
}

#[apply(test_on_both)]
async fn doubtful_replacement_is_confirmed_only_if_it_is_named() {
    let mut world = BillingFixture::with_machine().await;
    for (old, new) in [("e", "o"), ("f", "p"), ("g", "q"), ("h", "r")] {
        world.read_total("2023-12-06", old, 500).await;
        world.plug_in("2023-12-11", old, new).await;
    }
    world.set_managed("o", false).await;
    world.type_total("2023-12-15", "f", "2023-12-14", 520).await.unwrap();
    let swap = MachineChange {
        new_serial: Some("Q".to_owned()),
        ..super::change(MachineChangeKind::Replaced, "2023-12-11", 1_100)
    };
    change_machine(&world.store, &swap, at("2023-12-15")).await.unwrap();

    assert_eq!(world.confirm("2023-12-15", &[]).await, ["h", "e f g"]);
    assert!(world.month("2023-12").await.contains("(Default acme O 0)"));
    assert_eq!(world.confirm("2023-12-15", &["E"]).await, ["e", "f g"]);
    assert!(world.month("2023-12").await.contains(", Default acme O 0"));
}

#[apply(test_on_both)]
async fn meter_typed_for_the_day_of_the_replacement_is_billed() {
    let mut world = BillingFixture::with_machine().await;
    world.plug_in("2023-12-11", "d", "n").await;
    world.type_total("2023-12-12", "d", "2023-12-11", 1_130).await.unwrap();

    assert_eq!(world.confirm("2023-12-12", &[]).await, ["d", ""]);
    assert_eq!(world.month("2023-12").await, "Default acme D 130, Default acme N 0");
}

#[apply(test_on_both)]
async fn printer_that_prints_after_its_confirmed_replacement_is_a_finding() {
    let mut world = BillingFixture::with_machine().await;
    world.plug_in("2023-12-11", "d", "n").await;
    assert_eq!(world.confirm("2023-12-12", &[]).await, ["d", ""]);
    world.read_total("2023-12-12T09:00", "d", 1_150).await;

    assert_eq!(world.open_findings("2023-12-13").await, "removed d");
}

#[apply(test_on_both)]
async fn replaced_printer_that_another_site_reads_is_no_finding() {
    let mut world = BillingFixture::with_machine().await;
    let mut annex = world.enrol("annex", "Default", "2023-12-06").await;
    world.plug_in("2023-12-11", "d", "n").await;
    world.read_at(&mut annex, &[("2023-12-12", 1_100), ("2023-12-13", 1_120)]).await;

    assert_eq!(world.open_findings("2023-12-14").await, "");
}

#[apply(test_on_both)]
async fn mailed_statement_has_the_prices_and_names_both_machines_of_a_replacement() {
    let mut world = BillingFixture::new().await;
    world.read_mono("2023-12-01T09:00", "d", 1_000).await;
    world.read_mono("2023-12-10T09:00", "d", 1_400).await;
    world.read_mono("2023-12-11T12:00", "n", 50).await;
    world.send_successor("2023-12-11T12:00", "d", "n", false).await;
    let admin = world.serve().await;
    let clerk = client(&admin, &[]).await;
    save_plan(&clerk, "31").await;
    assert_eq!(world.confirm("2023-12-22", &[]).await, ["d", ""]);
    assert!(world.end_month("2024-01-05").await);

    let relay = MockRelay::start();
    clerk.expect(200, "PUT /api/v1/mail-relay", &relay.settings(RELAY_PASSWORD)).await;
    let details = serde_json::from_str(r#"{"contacts": [{"email": "ida@example.com"}]}"#).unwrap();
    admin.store.set_customer_details("Default", details).await.unwrap();
    clerk.expect(200, "POST /api/v1/billing/statement-mails", r#"{"month": "2023-12"}"#).await;

    let mailed = String::from_utf8(attachment(&relay.wait_for_mails(1).await[0])).unwrap();
    let shown = clerk.send("GET /usage/statement?month=2023-12&customer=Default", "").await.text;
    for page in [&mailed, &shown] {
        for text in
            ["<h2>Charges</h2>", "31.00", "Replaced by ", "(N) as of 11 Dec 2023", "(D) as of 11 Dec 2023"]
        {
            assert!(page.contains(text), "{text} in {page}");
        }
    }

    let january = clerk.send("GET /usage/statement?month=2024-01&customer=Default", "").await.text;
    assert!(
        !january.contains("as of 11 Dec 2023") && !january.contains("/usage/send-statements?"),
        "{january}"
    );
    admin.stop().await;
}
