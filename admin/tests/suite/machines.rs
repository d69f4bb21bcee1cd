//! Tests of machines across sites and collectors, of dated changes, and of their pages.

mod final_bills;
mod forms;
mod holds;
mod ledger;
mod lost_meters;
mod migration;
mod notes;
mod opening;
mod overview;
mod prices;
mod replacements;
mod splits;
mod unnamed;
mod unpriced;
mod whereabouts;

use quire_admin::billing::adjustments::{NewAdjustment, adjust};
use quire_admin::billing::changes::{
    ChangeDate, MachineChange, MachineChangeKind, change_equipment, change_machine,
};
use quire_admin::billing::contracts::{ContractEnd, end_contract};
use quire_admin::billing::manual_devices::{NewManualDevice, add_manual_device};
use quire_admin::billing::report::{UsagePeriod, UsageQuery, usage_report};
use quire_admin::billing::schedule::{ScheduleChange, set_billing_schedule};
use quire_admin::billing::typed_meters::{NewTypedMeter, type_meter};
use quire_admin::equipment::{EquipmentEdit, set_equipment};
use quire_admin::sim::{EnrolledSite, SiteStream};
use quire_admin::sites::{change_site_on, revoke_site};
use quire_admin::store::accounts::AdminRole;
use quire_proto::reading::{AlternativeValue, Counters, LARGE_ONCE, LARGE_TWICE, Reading};

use super::bills::{BillingFixture, at};
use crate::site::http::ConsoleClient;
use crate::site::{AdminFixture, database};

/// The stream of a further site, and the number of its next entry.
struct OtherSite {
    stream: SiteStream,
    next_seq: u64,
}

impl BillingFixture {
    /// The device `d` at `acme` has printed 100 pages by 10 December, and there is a customer `Bolt`.
    async fn with_machine() -> BillingFixture {
        let mut world = BillingFixture::new().await;
        world.store.add_customer("Bolt", at("2023-12-05")).await.unwrap();
        world.read_all(&[("2023-12-06", 1_000), ("2023-12-10", 1_100)]).await;
        world
    }

    async fn enrol(&self, site: &str, customer: &str, day: &str) -> OtherSite {
        let enrolled = EnrolledSite::of_customer(&self.store, Some(customer), site, &[9; 16], at(day)).await;
        let (stream, _) = enrolled.unwrap().open((1, 5), 0, at(day)).await.unwrap();
        OtherSite { stream, next_seq: 1 }
    }

    /// Sends all further readings from `site`.
    fn switch_to(&mut self, site: OtherSite) {
        self.stream = site.stream;
        self.next_seq = site.next_seq;
    }

    fn swap_stream(&mut self, site: &mut OtherSite) {
        std::mem::swap(&mut self.stream, &mut site.stream);
        std::mem::swap(&mut self.next_seq, &mut site.next_seq);
    }

    /// Sends readings of the device `d`, each given as a day and a total.
    async fn read_all(&mut self, totals: &[(&str, u64)]) {
        for (day, total) in totals {
            self.read_total(&format!("{day}T09:00"), "d", *total).await;
        }
    }

    /// Like [`Self::read_all`], but from another site.
    async fn read_at(&mut self, site: &mut OtherSite, totals: &[(&str, u64)]) {
        self.swap_stream(site);
        self.read_all(totals).await;
        self.swap_stream(site);
    }

    /// Each line of a month, fetched one at a time: customer, site, serial number and pages, in brackets if not managed.
    async fn month(&self, month: &str) -> String {
        let query = UsageQuery::new(UsagePeriod::Month(month.parse().unwrap()));
        let report = usage_report(&self.store, &query, at("2025-01-01")).await.unwrap();

        let mut lines = Vec::new();
        let mut after = None;
        while let Some(line) = report.page(after, 1).await.unwrap().pop()
            && lines.len() < 20
        {
            let text = format!(
                "{} {} {} {}",
                line.customer.unwrap(),
                line.site,
                line.serial.unwrap(),
                line.used.total.unwrap()
            );
            lines.push(if line.managed { text } else { format!("({text})") });
            after = Some((line.id, line.position));
        }
        lines.join(", ")
    }

    /// Sets a device's managed flag, and gives it the equipment ID `EQ-1`.
    async fn set_managed(&self, device: &str, managed: bool) {
        let edit = EquipmentEdit { managed: Some(managed), equipment_id: Some("EQ-1".to_owned()) };
        set_equipment(&self.store, &[("acme".to_owned(), device.to_owned())], &edit).await.unwrap();
    }
}

fn change(kind: MachineChangeKind, day: &str, total: u64) -> MachineChange {
    MachineChange {
        site: "acme".to_owned(),
        device: "d".to_owned(),
        kind,
        date: Some(day.to_owned()),
        total: Some(total),
        ..MachineChange::default()
    }
}

#[apply(test_on_both)]
async fn new_collector_keeps_contracts_manual_devices_and_the_pages_in_between() {
    let mut world = BillingFixture::with_machine().await;
    world.read_total("2023-12-06", "own", 500).await;
    world.set_managed("own", false).await;
    let manual =
        NewManualDevice { site: "acme".to_owned(), serial: "M".to_owned(), ..NewManualDevice::default() };
    add_manual_device(&world.store, &manual, at("2023-12-06")).await.unwrap();
    world.type_total("2023-12-07", "M", "2023-12-06", 10).await.unwrap();
    assert!(world.end_month("2024-01-05").await);

    assert!(revoke_site(&world.store, "acme", at("2024-01-10")).await.unwrap());
    let new_collector = world.enrol("acme", "Default", "2024-01-10").await;
    world.switch_to(new_collector);
    // The new collector has readings from before December was final.
    for (day, id, total) in
        [("2023-12-20", "D", 1_300), ("2024-01-20", "D", 1_700), ("2023-12-20", "OWN", 550)]
    {
        world.read_total(day, id, total).await;
    }
    world.type_total("2024-01-21", "M", "2024-01-20", 40).await.unwrap();
    assert!(world.end_month("2024-02-05").await);

    assert_eq!(world.month("2024-01").await, "Default acme D 600, (Default acme OWN 50), Default acme M 30");
    assert_eq!(world.lines("Default", "2024-01").await[1].equipment_id.as_deref(), Some("EQ-1"));
}

#[apply(test_on_both)]
async fn pages_billed_at_a_second_site_are_credited_when_the_first_site_uploads_late() {
    let mut world = BillingFixture::with_machine().await;
    let mut annex = world.enrol("annex", "Default", "2023-12-06").await;
    let both = [("2023-12-20", 1_300), ("2023-12-30", 1_600), ("2024-01-10", 1_650)];

    world.read_at(&mut annex, &both).await;
    assert!(world.end_month("2024-01-10T12:00").await);
    assert_eq!(world.month("2023-12").await, "Default acme D 100, Default annex D 500");

    world.read_all(&both).await;
    assert_eq!(world.month("2024-01").await, "Default acme D 50");
}

#[apply(test_on_both)]
async fn upgrade_bills_nothing_for_machine_moves_in_final_billing_periods() {
    let mut world = BillingFixture::with_machine().await;
    let mut annex = world.enrol("annex", "Default", "2023-12-06").await;
    world.read_at(&mut annex, &[("2023-12-20", 1_300), ("2023-12-30", 1_600)]).await;

    let migrated = "UPDATE sites SET ended_ms = 1704067200000, machines_from_ms = 1704067200000;
                    INSERT INTO billed (site, device, tally, through_ms) SELECT site, id, tally, metered_at_ms FROM devices";
    database::execute(world.dir.path(), migrated).await;

    world.read_at(&mut annex, &[("2024-01-10", 1_650)]).await;
    assert_eq!(world.month("2024-01").await, "Default annex D 50");
}

#[apply(test_on_both)]
async fn machine_move_and_swap_divide_the_billed_pages_at_the_entered_meters() {
    let mut world = BillingFixture::with_machine().await;
    world.set_managed("d", true).await;
    let mut paris = world.enrol("paris", "Bolt", "2023-12-06").await;

    let moved = MachineChange {
        to_site: Some("paris".to_owned()),
        ..change(MachineChangeKind::Moved, "2023-12-12", 1_150)
    };
    for (preview, lines) in [(true, "Default acme D 100"), (false, "Default acme D 150, Bolt paris D 0")] {
        let effects =
            change_machine(&world.store, &MachineChange { preview, ..moved.clone() }, at("2023-12-13"))
                .await
                .unwrap();
        assert!(matches!(&effects[..], [one] if one.after.unwrap().total == 150), "{effects:?}");
        assert_eq!(world.month("2023-12").await, lines);
    }

    world.read_at(&mut paris, &[("2023-12-20", 1_400)]).await;
    assert_eq!(world.lines("Bolt", "2023-12").await[0].equipment_id, None, "it stays with its customer");

    let swap = MachineChange {
        site: "paris".to_owned(),
        new_serial: Some("N".to_owned()),
        new_model: Some("Canon C3530".to_owned()),
        new_equipment_id: Some("EQ-2".to_owned()),
        new_total: Some(7),
        ..change(MachineChangeKind::Replaced, "2023-12-22", 1_420)
    };
    change_machine(&world.store, &swap, at("2023-12-23")).await.unwrap();
    let lines = world.lines("Bolt", "2023-12").await;
    let new = lines.iter().find(|line| line.serial.as_deref() == Some("N")).unwrap();
    assert_eq!((new.model.as_deref(), new.equipment_id.as_deref()), (Some("Canon C3530"), Some("EQ-2")));

    world.switch_to(paris);
    world.read_total("2023-12-28", "n", 47).await;
    assert!(world.end_month("2024-01-05").await);
    assert_eq!(world.month("2023-12").await, "Default acme D 150, Bolt paris D 270, Bolt paris N 40");
    assert_eq!(world.month("2024-01").await, "Bolt paris N 0");

    let refused = change_machine(&world.store, &swap, at("2024-01-06")).await.unwrap_err();
    assert!(refused.to_string().contains("closed before 1 Jan 2024"), "{refused}");
}

#[apply(test_on_both)]
async fn machine_move_recorded_late_must_be_dated_before_the_new_sites_readings() {
    let mut world = BillingFixture::with_machine().await;
    let mut annex = world.enrol("annex", "Default", "2023-12-06").await;
    world.read_at(&mut annex, &[("2023-12-20", 1_300), ("2023-12-30", 1_600)]).await;
    let moved = |day| MachineChange {
        to_site: Some("annex".to_owned()),
        ..change(MachineChangeKind::Moved, day, 1_250)
    };

    let refused = change_machine(&world.store, &moved("2023-12-21"), at("2023-12-31")).await.unwrap_err();
    assert!(refused.to_string().contains("choose an earlier day"), "{refused}");

    change_machine(&world.store, &moved("2023-12-20"), at("2023-12-31")).await.unwrap();
    assert_eq!(world.month("2023-12").await, "Default acme D 250, Default annex D 350");
}

#[apply(test_on_sqlite)]
async fn preview_of_a_contract_end_lists_each_bill_once() {
    let mut world = BillingFixture::with_machine().await;
    world.read_all(&[("2023-12-15", 1_300), ("2023-12-25", 1_700)]).await;

    let end = ContractEnd { last_day: Some("2023-12-20".to_owned()), undo: false, preview: true };
    let effects = end_contract(&world.store, "Default", &end, at("2023-12-26")).await.unwrap();
    let [bill] = &effects[..] else { panic!("{effects:?}") };
    assert_eq!([bill.before, bill.after].map(|pages| pages.unwrap().total), [700, 300]);
    assert!(bill.days.ends_with(" to 20 December 2023"), "{bill:?}");
}

#[apply(test_on_both)]
async fn dated_contract_changes_divide_a_bill_and_a_contract_end_archives_its_customer() {
    let mut world = BillingFixture::with_machine().await;
    world.read_all(&[("2023-12-15", 1_300), ("2023-12-25", 1_700), ("2024-01-02", 1_705)]).await;

    let date = |day| ChangeDate { from: Some(day), preview: false, now: at("2024-01-02T12:00") };
    for (day, managed) in [("2023-12-01", false), ("2023-12-15", true)] {
        let edit = EquipmentEdit { managed: Some(managed), equipment_id: None };
        change_equipment(&world.store, &[("acme".to_owned(), "d".to_owned())], &edit, date(day))
            .await
            .unwrap();
    }
    change_site_on(&world.store, "acme", None, Some("Bolt"), date("2023-12-20")).await.unwrap();
    let december = "(Default acme D 100), Default acme D 200, Bolt acme D 400";
    assert_eq!(world.month("2023-12").await, december);
    while world.end_month("2024-01-05").await {}

    let credit = NewAdjustment {
        site: "acme".to_owned(),
        device: "d".to_owned(),
        mono: Some(-30),
        reason: "Test".to_owned(),
        ..NewAdjustment::default()
    };
    adjust(&world.store, &credit, at("2024-01-06")).await.unwrap();

    let zone =
        ScheduleChange { own_time_zone: Some("Pacific/Auckland".to_owned()), ..ScheduleChange::default() };
    assert_eq!(
        set_billing_schedule(&world.store, "Bolt", &zone, at("2024-01-06")).await.unwrap().to,
        "2024-01-31T11:00:00.000Z"
    );

    let end = ContractEnd { last_day: Some("2024-01-10".to_owned()), ..ContractEnd::default() };
    end_contract(&world.store, "Bolt", &end, at("2024-01-06")).await.unwrap();
    world.read_all(&[("2024-01-12", 1_900)]).await;
    while world.end_month("2024-03-05").await {}

    for (month, lines) in [("2023-12", december), ("2024-01", "Bolt acme D -25"), ("2024-02", "")] {
        assert_eq!(world.month(month).await, lines);
    }
    let bolt = world.store.customers().await.unwrap().remove(0);
    assert_eq!((bolt.archived, bolt.sites), (true, 0));
}

#[apply(test_on_both)]
async fn typed_meter_restart_neither_bills_the_jump_nor_loses_pages() {
    for (before, total, pages) in
        [(&[("2023-12-12", 9_100)][..], 9_100, 400), (&[], 5, 400), (&[("2023-12-12", 5)], 5, 400)]
    {
        let mut world = BillingFixture::with_machine().await;
        world.read_all(before).await;

        let typed = NewTypedMeter {
            site: "acme".to_owned(),
            device: "d".to_owned(),
            date: Some("2023-12-12".to_owned()),
            total: Some(total),
            restarted: true,
            ..NewTypedMeter::default()
        };
        type_meter(&world.store, &typed, at("2023-12-13")).await.unwrap();

        world.read_all(&[("2023-12-20", total + 200), ("2023-12-30", total + 300)]).await;
        assert_eq!(world.month("2023-12").await, format!("Default acme D {pages}"), "{before:?}");
        world.store.close().await;
    }
}

#[apply(test_on_both)]
async fn device_merge_keeps_the_serial_number_and_credits_no_unmanaged_pages() {
    let mut world = BillingFixture::with_machine().await;
    for (day, total) in [("2023-12-07", 1_020), ("2023-12-11", 1_100), ("2024-01-03", 1_400)] {
        let reading = Reading {
            counters: Counters { total: Some(total), ..Counters::default() },
            ..Reading::default()
        };
        world.send_reading(day, "card", &reading).await;
    }
    world.set_managed("card", false).await;
    assert!(world.end_month("2024-01-05").await);

    world.send_news("2024-01-06", "d", &["d", "card"]).await;
    assert_eq!(world.month("2024-01").await, "Default acme D 300");
}

#[apply(test_on_both)]
async fn unread_pages_between_two_customers_wait_for_a_user_who_sees_both() {
    let mut world = BillingFixture::with_machine().await;
    let mut paris = world.enrol("paris", "Bolt", "2023-12-06").await;
    world.read_at(&mut paris, &[("2023-12-20", 1_300), ("2023-12-25", 1_340), ("2023-12-30", 1_350)]).await;

    let admin = AdminFixture::start(world.dir.path()).await;
    let client = async |customers| {
        ConsoleClient::new(&admin).with_token(&admin.add_token("clerk", AdminRole::Admin, customers).await)
    };
    let root = client(&[]).await;
    let bolt = client(&["Bolt"]).await;

    let books = r#"{"name": "Books", "sends": "bills", "url": "http://127.0.0.1:9/", "secret": "a secret that is long enough", "customers": ["Default"]}"#;
    root.expect(201, "POST /api/v1/destinations", books).await;
    assert!(world.end_month("2024-01-05").await);
    database::execute(world.dir.path(), "UPDATE deliveries SET state = 'failed', last_error = 'refused'")
        .await;

    let statement = "GET /usage/statement?month=2023-12&site=paris&device=d";
    for (page, text) in [
        ("GET /usage/checks", "200 pages were printed after its last meter at acme"),
        ("GET /sites/paris/devices/d/machine", "acme"),
        ("GET /usage/month-end?month=2023-12", "Not delivered"),
        ("GET /", "1 bill not delivered"),
        (statement, "acme"),
    ] {
        let all = root.send(page, "").await;
        let own = bolt.send(page, "").await;
        assert!(all.text.contains(text), "{all:?}");
        assert!(own.status == 200 && [text, "acme"].iter().all(|text| !own.text.contains(text)), "{own:?}");
    }

    let file = bolt.send(&format!("{statement}&format=csv"), "").await.text;
    assert!(
        file.contains("meter,2023-12-25T09:00:00.000Z,1340,,,read")
            && file.contains("billed,2024-01-01T00:00:00.000Z,50,"),
        "{file}"
    );

    let decision = r#"{"site": "paris", "device": "d", "kind": "unread", "payer": "earlier"}"#;
    bolt.expect(400, "POST /api/v1/billing/checks", decision).await;
    root.expect(204, "POST /api/v1/billing/checks", decision).await;
    assert_eq!(world.month("2024-01").await, "Default acme D 200, Bolt paris D 0");

    // Billing meters apply from the open period on, and a machine's own setting overrides its customer's.
    root.expect(303, "POST /usage/periods/Default", "unclassified_as_mono=true").await;
    let mono = async |month| world.lines("Default", month).await[0].used.mono;
    assert_eq!([mono("2023-12").await, mono("2024-01").await], [None, Some(200)]);
    root.expect(303, "POST /sites/acme/devices/d/change", "kind=meters&unclassified_as_mono=false").await;
    assert_eq!(mono("2024-01").await, None);
    admin.stop().await;
}

#[apply(test_on_both)]
async fn switch_from_the_life_count_to_the_vendors_total_loses_no_page() {
    let mut world = BillingFixture::new().await;
    for (day, life_count, vendor_total) in
        [(6, 7_432, None), (7, 7_532, None), (8, 7_572, Some(7_480)), (9, 7_775, Some(7_680))]
    {
        let total = vendor_total.or(Some(life_count));
        let source = if vendor_total.is_some() { "1.3.2" } else { "1.3.1" };
        let outranked = AlternativeValue {
            field: "counters.total".into(),
            value: life_count,
            source: "1.3.1".into(),
            why: String::new(),
        };
        let reading = Reading {
            counters: Counters { total, mono: total, ..Counters::default() },
            sources: ["counters.total", "counters.mono"]
                .map(|key| (key.to_owned(), source.to_owned()))
                .into_iter()
                .collect(),
            others: vendor_total.map(|_| outranked).into_iter().collect(),
            ..crate::site::reading(1)
        };

        let day = format!("2023-12-0{day}");
        world.send_reading(&day, "d", &reading).await;
    }

    let line = december(&world).await;
    assert_eq!(
        (line.used.total, line.used.mono, line.end.counters.total),
        (Some(340), Some(340), Some(7_680))
    );
}

async fn december(world: &BillingFixture) -> quire_admin::billing::usage::UsageLine {
    let query = UsageQuery::new(UsagePeriod::Month("2023-12".parse().unwrap()));
    usage_report(&world.store, &query, at("2025-01-01")).await.unwrap().page(None, 1).await.unwrap().remove(0)
}

#[apply(test_on_both)]
async fn large_page_is_billed_twice_whether_the_machine_counts_it_once_or_twice() {
    for (key, weight) in [(LARGE_ONCE, 1), (LARGE_TWICE, 2)] {
        let mut world = BillingFixture::new().await;
        for (day, large) in [("2023-12-06", 100), ("2023-12-07", 130)] {
            let mut reading = crate::site::reading(1);
            reading.counters =
                Counters { total: Some(1_000 + large * weight), large: Some(large), ..Counters::default() };
            reading.sources.insert(key.to_owned(), "1.3.1".to_owned());
            world.send_reading(day, "d", &reading).await;
        }

        let twice = ScheduleChange { large_twice: Some(true), ..ScheduleChange::default() };
        let customer = december(&world).await.customer.unwrap();
        set_billing_schedule(&world.store, &customer, &twice, at("2023-12-08")).await.unwrap();
        assert_eq!(december(&world).await.used.total, Some(60), "{key}");
        while world.end_month("2024-01-08").await {}
        assert_eq!(december(&world).await.used.total, Some(60), "{key}, final");
    }
}
