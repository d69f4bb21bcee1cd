//! Tests of billing schedules, typed meters, manual devices, the checks before a period closes, and their pages.

mod pages;

use quire_admin::billing::checks::{CheckAcceptance, CheckKind, accept_check, billing_checks};
use quire_admin::billing::manual_devices::{NewManualDevice, add_manual_device, remove_manual_device};
use quire_admin::billing::missing_meters::meters_missing;
use quire_admin::billing::report::{UsagePeriod, UsageQuery, usage_report};
use quire_admin::billing::schedule::{PeriodLength, ScheduleChange, set_billing_schedule};
use quire_admin::billing::typed_meters::{NewTypedMeter, remove_typed_meter, type_meter};
use quire_admin::billing::usage::UsageLine;
use quire_admin::equipment::{EquipmentEdit, set_equipment};
use quire_admin::model::ActionError;
use quire_admin::sites::{add_site, change_site, revoke_site};
use quire_admin::store::accounts::AdminRole;
use quire_proto::reading::{Counters, Facts, Reading};
use serde_json::json;

use super::bills::{BillingFixture, at, enroll};
use crate::site::AdminFixture;
use crate::site::http::ConsoleClient;

impl BillingFixture {
    /// Sends a reading of a device whose serial number is its id in capitals.
    pub(super) async fn read_counters(
        &mut self,
        read: &str,
        device: &str,
        total: Option<u64>,
        mono: Option<u64>,
        color: Option<u64>,
    ) {
        let facts = Facts { serial: Some(device.to_uppercase()), ..Facts::default() };
        let counters = Counters { total, mono, color, ..Counters::default() };
        let reading = Reading { facts: facts.into(), counters, ..Reading::default() };
        self.send_reading(read, device, &reading).await;
    }

    pub(super) async fn read_total(&mut self, read: &str, device: &str, total: u64) {
        self.read_counters(read, device, Some(total), None, None).await;
    }

    /// Enters a meter by hand, as an operator does.
    pub(super) async fn type_total(
        &self,
        now: &str,
        device: &str,
        date: &str,
        total: u64,
    ) -> Result<(), ActionError> {
        let typed = NewTypedMeter {
            site: "acme".to_owned(),
            device: device.to_owned(),
            date: Some(date.to_owned()),
            total: Some(total),
            ..NewTypedMeter::default()
        };
        type_meter(&self.store, &typed, at(now)).await.map(drop)
    }

    pub(super) async fn lines(&self, customer: &str, month: &str) -> Vec<UsageLine> {
        let period = UsagePeriod::Month(month.parse().unwrap());
        let query = UsageQuery { customer: Some(customer.to_owned()), ..UsageQuery::new(period) };
        usage_report(&self.store, &query, at("2025-01-01")).await.unwrap().page(None, 100).await.unwrap()
    }

    /// Summarizes a customer's bill: each line's period, total and marks.
    async fn bill(&self, customer: &str, month: &str) -> String {
        let summarize = |line: &UsageLine| {
            let marks = [
                (line.is_final, " final"),
                (line.start.typed, " start typed"),
                (line.end.typed, " end typed"),
            ];
            let marks: String = marks.iter().filter(|mark| mark.0).map(|mark| mark.1).collect();
            format!("{} to {}: {}{marks}", &line.from[5..10], &line.to[5..10], line.used.total.unwrap())
        };
        self.lines(customer, month).await.iter().map(summarize).collect::<Vec<_>>().join(", ")
    }
}

#[apply(test_on_both)]
async fn billing_periods_stay_contiguous_when_the_schedule_or_customer_changes() {
    let mut world = BillingFixture::new().await;
    world.store.add_customer("Buyer", at("2023-12-06")).await.unwrap();
    let quarterly = ScheduleChange { period: Some(PeriodLength::Quarterly), ..ScheduleChange::default() };
    set_billing_schedule(&world.store, "buyer", &quarterly, at("2023-12-06")).await.unwrap();

    for (read, total) in [("2023-12-06", 1_000), ("2023-12-30", 1_100), ("2024-01-20", 1_300)] {
        world.read_total(read, "d", total).await;
    }
    assert!(world.end_month("2024-01-20").await);

    let last_day = ScheduleChange { day: Some(31), ..ScheduleChange::default() };
    set_billing_schedule(&world.store, "Default", &last_day, at("2024-01-20")).await.unwrap();
    world.read_total("2024-02-28T12:00", "d", 1_700).await;
    world.read_total("2024-02-29T12:00", "d", 2_500).await;
    assert!(world.end_month("2024-03-03T23:59").await && !world.end_month("2024-03-03T23:59").await);
    assert!(world.end_month("2024-03-04").await);

    change_site(&world.store, "acme", None, Some("Buyer"), at("2024-03-10")).await.unwrap();
    assert!(world.end_month("2024-04-05").await);

    // A site that is enrolled again keeps its periods.
    assert!(revoke_site(&world.store, "acme", at("2024-04-06")).await.unwrap());
    world.stream = enroll(&world.store, at("2024-04-06T01:00")).await;
    world.read_total("2024-05-10", "d", 4_100).await;

    for (month, seller, buyer) in [
        ("2023-12", "12-01 to 01-01: 100 final", ""),
        ("2024-01", "01-01 to 01-31: 200 final", ""),
        ("2024-02", "01-31 to 02-29: 400 final", ""),
        ("2024-03", "", "02-29 to 04-01: 800 final"),
        ("2024-05", "", ""),
        ("2024-06", "", "04-01 to 07-01: 1600"),
    ] {
        assert_eq!(
            [world.bill("Default", month).await, world.bill("Buyer", month).await],
            [seller, buyer],
            "{month}"
        );
    }

    let wrong = ScheduleChange { day: Some(32), ..ScheduleChange::default() };
    assert!(matches!(
        set_billing_schedule(&world.store, "Buyer", &wrong, at("2024-05-10")).await,
        Err(ActionError::Invalid(_))
    ));
    world.store.close().await;
}

#[apply(test_on_both)]
async fn typed_meter_can_be_corrected_until_it_is_final_and_no_page_is_billed_twice() {
    let mut world = BillingFixture::new().await;
    world.read_total("2023-12-06", "d", 48_000).await;
    let typed = async |date, total| world.type_total("2024-01-02", "D", date, total).await;

    for typo in [4_890, 489_000] {
        assert!(matches!(typed("2023-12-31", typo).await, Err(ActionError::Conflict(_))), "{typo}");
    }
    assert!(matches!(typed("2024-01-03", 48_900).await, Err(ActionError::Invalid(_))), "the future");

    typed("2023-12-31", 48_500).await.unwrap();
    typed("31.12.2023", 48_900).await.unwrap();
    assert_eq!(world.bill("Default", "2023-12").await, "12-01 to 01-01: 900 end typed");

    assert!(world.end_month("2024-01-05").await);
    assert!(matches!(
        world.type_total("2024-01-06", "d", "2023-12-31", 48_700).await,
        Err(ActionError::Invalid(_))
    ));
    assert!(remove_typed_meter(&world.store, "acme", "d", "2023-12-31", at("2024-01-06")).await.is_err());

    // The typed meter was too high.
    world.read_total("2024-01-20", "d", 48_800).await;
    let found = billing_checks(&world.store, None, None, at("2024-01-21")).await.unwrap();
    assert!(matches!(&found[..], [one] if one.what.contains("below the typed")), "{found:?}");

    assert!(world.end_month("2024-02-05").await);
    world.read_total("2024-02-20", "d", 49_000).await;
    assert_eq!(world.bill("Default", "2023-12").await, "12-01 to 01-01: 900 final end typed");
    assert_eq!(world.bill("Default", "2024-01").await, "01-01 to 02-01: 0 final start typed");
    assert_eq!(world.bill("Default", "2024-02").await, "02-01 to 03-01: 100");
    world.store.close().await;
}

#[apply(test_on_both)]
async fn manual_device_is_adopted_by_the_device_that_reports_its_serial_number() {
    let mut world = BillingFixture::new().await;
    let manual = |serial: &str| NewManualDevice {
        site: "acme".to_owned(),
        serial: serial.to_owned(),
        equipment_id: Some("EQ-7".to_owned()),
        model: None,
    };

    add_manual_device(&world.store, &manual(" late "), at("2023-12-06")).await.unwrap();
    for (date, total) in [("2023-12-01", 7_000), ("2023-12-31", 7_400)] {
        world.type_total("2024-01-02", "LATE", date, total).await.unwrap();
    }
    assert!(world.end_month("2024-01-05").await);

    world.read_total("2024-01-10", "late", 7_500).await;
    world.read_total("2024-01-20", "late", 7_530).await;
    assert!(world.end_month("2024-02-05").await);

    assert_eq!(world.bill("Default", "2023-12").await, "12-01 to 01-01: 400 final start typed end typed");
    assert_eq!(world.bill("Default", "2024-01").await, "01-01 to 02-01: 130 final start typed");
    let line = world.lines("Default", "2024-01").await.remove(0);
    assert_eq!((line.id.as_str(), line.equipment_id.as_deref()), ("late", Some("EQ-7")));

    assert!(matches!(
        add_manual_device(&world.store, &manual("Late"), at("2024-02-06")).await,
        Err(ActionError::Conflict(_))
    ));
    world.store.close().await;
}

#[apply(test_on_both)]
async fn removed_manual_device_refuses_later_meters_and_is_not_adopted() {
    let mut world = BillingFixture::new().await;
    let manual =
        NewManualDevice { site: "acme".to_owned(), serial: "gone".to_owned(), ..NewManualDevice::default() };
    add_manual_device(&world.store, &manual, at("2023-12-06")).await.unwrap();
    world.type_total("2023-12-07", "GONE", "2023-12-06", 10).await.unwrap();

    remove_manual_device(&world.store, "acme", "GONE", at("2023-12-08")).await.unwrap();
    let later = world.type_total("2023-12-10", "GONE", "2023-12-09", 20).await;
    assert!(matches!(later, Err(ActionError::Invalid(_))), "{later:?}");

    world.read_total("2023-12-20", "gone", 500_000).await;
    world.type_total("2023-12-23", "GONE", "2023-12-22", 500_050).await.unwrap();
    assert!(world.end_month("2024-01-05").await);
    assert_eq!(
        world.bill("Default", "2023-12").await,
        "12-01 to 01-01: 50 final end typed, 12-01 to 01-01: 0 final start typed end typed"
    );
    world.store.close().await;
}

#[apply(test_on_both)]
async fn billed_device_stays_managed_when_its_unmanaged_duplicate_is_merged_into_it() {
    let mut world = BillingFixture::new().await;
    world.read_total("2023-12-06", "cable", 1_000).await;
    world.read_total("2023-12-07", "radio", 1_010).await;
    let edit = EquipmentEdit { managed: Some(false), equipment_id: None };
    set_equipment(&world.store, &[("acme".to_owned(), "radio".to_owned())], &edit).await.unwrap();
    assert!(world.end_month("2024-01-05").await);

    world.send_news("2024-01-06", "cable", &["cable", "radio"]).await;
    let lines = world.lines("Default", "2024-01").await;
    assert!(matches!(&lines[..], [one] if one.managed), "{lines:?}");
    world.store.close().await;
}

#[apply(test_on_both)]
async fn typed_meters_move_to_the_surviving_device_in_a_merge() {
    let mut world = BillingFixture::new().await;
    world.read_total("2023-12-06", "cable", 1_000).await;
    world.read_total("2023-12-07", "radio", 1_010).await;
    world.type_total("2023-12-20", "radio", "2023-12-19", 1_200).await.unwrap();

    world.send_news("2023-12-21", "cable", &["cable", "radio"]).await;
    assert_eq!(world.bill("Default", "2023-12").await, "12-01 to 01-01: 200 end typed");
    world.store.close().await;
}

#[apply(test_on_both)]
async fn billing_checks_list_anomalies_until_they_are_fixed_or_accepted() {
    let mut world = BillingFixture::new().await;
    for (device, totals) in [
        ("fine", &[100, 200, 300][..]),
        ("jumped", &[100, 9_000_000, 9_000_050]),
        ("reset", &[5_000, 40, 70]),
        ("silent", &[100]),
    ] {
        for (read, total) in ["2023-12-06", "2023-12-29", "2023-12-30"].into_iter().zip(totals) {
            world.read_total(read, device, *total).await;
        }
    }

    let now = at("2024-01-04");
    add_site(&world.store, "annex", now).await.unwrap();
    let same_serial =
        NewManualDevice { site: "annex".to_owned(), serial: "Fine".to_owned(), ..NewManualDevice::default() };
    add_manual_device(&world.store, &same_serial, now).await.unwrap();

    let open = async || -> Vec<String> {
        let found = billing_checks(&world.store, None, None, now).await.unwrap().into_iter();
        found
            .filter(|finding| finding.accepted_by.is_none())
            .map(|finding| format!("{:?} {}", finding.kind, finding.serial.unwrap()))
            .collect()
    };
    assert_eq!(
        open().await,
        ["Missing SILENT", "Reset RESET", "Jump JUMPED", "Duplicate FINE", "Missing Fine"]
    );
    assert_eq!(meters_missing(&world.store, now).await.unwrap().count, 2);

    world.type_total("2024-01-04", "silent", "", 180).await.unwrap();
    remove_manual_device(&world.store, "annex", "fine", now).await.unwrap();
    let accept = CheckAcceptance {
        site: "acme".to_owned(),
        device: "reset".to_owned(),
        kind: CheckKind::Reset,
        undo: false,
        payer: None,
    };
    accept_check(&world.store, &accept).await.unwrap();
    assert_eq!(open().await, ["Jump JUMPED"]);
    assert_eq!(meters_missing(&world.store, now).await.unwrap().count, 0);
    world.store.close().await;
}

#[apply(test_on_both)]
async fn usage_figures_add_up_and_are_paginated_in_the_console_and_the_api() {
    let mut world = BillingFixture::new().await;
    for (device, total, mono, color) in [("more", 150, 110, 20), ("less", 110, 115, 10)] {
        world.read_counters("2023-12-06", device, Some(100), Some(90), Some(10)).await;
        world.read_counters("2023-12-20", device, Some(total), Some(mono), Some(color)).await;
    }
    world.read_total("2023-12-06", "plain", 100).await;
    world.read_total("2023-12-20", "plain", 400).await;
    for n in 0..100 {
        world.read_total("2023-12-06", &format!("idle{n}"), 5).await;
    }

    world.store.close().await;
    let admin = AdminFixture::start(world.dir.path()).await;
    let operator = ConsoleClient::new(&admin)
        .with_token(&admin.add_token("clerk", AdminRole::Operator, &["Default"]).await);

    let lines = operator.expect(200, "GET /api/v1/usage?month=2023-12&only=unclassified", "").await;
    let why = |line: &serde_json::Value| json!([line["used"]["unclassified"], line["unclassified_reason"]]);
    let reasons: Vec<_> = lines.as_array().unwrap().iter().map(why).collect();
    assert_eq!(json!(reasons), json!([[-15, "total-lower"], [20, "total-higher"], [300, "total-only"]]));
    let sums = operator.expect(200, "GET /api/v1/usage/sums?month=2023-12", "").await;
    assert_eq!(sums[0]["used"], json!({"total": 360, "mono": 45, "color": 10, "unclassified": 305}));

    operator.expect(201, "POST /api/v1/billing/devices", r#"{"site": "acme", "serial": "<b>"}"#).await;
    let typed = r#"{"site": "acme", "device": "<b>", "date": "2023-12-10", "total": 9}"#;
    operator.expect(201, "POST /api/v1/billing/meters", typed).await;

    let mut listed = 0;
    let mut next = Some("?month=2023-12&limit=51".to_owned());
    while let Some(query) = next.take()
        && listed < 200
    {
        let reply = operator.send(&format!("GET /api/v1/usage{query}"), "").await;
        listed += reply.json().as_array().unwrap().len();
        let link = reply.headers.get("link");
        next = link.map(|link| link.to_str().unwrap()[1..].split('>').next().unwrap().to_owned());
    }
    assert_eq!(listed, 104);

    let follow = async |page: &str, rel: &str| {
        let link =
            page.split(&format!("#devices\" rel=\"{rel}\"")).next().unwrap().rsplit('"').next().unwrap();
        operator.send(&format!("GET {}", link.replace("&#38;", "&")), "").await.text
    };

    let first = operator.send("GET /usage?month=2023-12", "").await.text;
    for text in [
        "<dt>Unclassified</dt><dd>305<",
        "Only a total is reported: 1 device<",
        "1 to 100 of 104",
        "not final",
    ] {
        assert!(first.contains(text), "{text} is not in {first}");
    }
    assert!(first.find(">PLAIN<") < first.find(">MORE<") && first.contains(">PLAIN<"));

    let second = follow(&first, "next").await;
    assert!(second.contains("101 to 104 of 104") && !second.contains(">PLAIN<"), "{second}");
    assert_eq!(follow(&second, "prev").await, first);

    let found = operator.send("GET /usage?month=2023-12&q=%3CB%3E+acme&sort=title", "").await.text;
    assert!(
        found.contains("1 to 1 of 1 device") && found.contains(">typed<") && !found.contains("<b>"),
        "{found}"
    );

    // A refused form keeps what was typed.
    let form = "POST /sites/acme/devices/more/meters";
    for (body, status, text) in [
        ("date=2023-12-28&total=1.5&color=20", 400, "not a whole number"),
        ("date=2023-12-28&total=1+500", 400, "colour meter too"),
        ("date=2023-12-28&total=1+500+000&color=20", 409, "value=\"1 500 000\""),
        ("date=2023-12-28&total=1+500+000&color=20&confirm=true", 303, ""),
    ] {
        let reply = operator.send(form, body).await;
        assert!(reply.status == status && reply.text.contains(text), "{body}: {reply:?}");
    }

    operator.expect(204, "DELETE /api/v1/billing/meters/acme/MORE/2023-12-28", "").await;
    let audit = admin.store.audit_log("device more", None, 10).await.unwrap();
    assert_eq!(
        audit.iter().map(|line| line.action.as_str()).collect::<Vec<_>>(),
        ["meter.remove", "meter.type"]
    );
    admin.stop().await;
}
