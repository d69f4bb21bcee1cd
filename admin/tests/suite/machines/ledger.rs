//! Tests that each page is billed once, to the customer who owes it, and that statements explain the figures.

use quire_admin::billing::changes::ChangeDate;
use quire_admin::billing::checks::{CheckAcceptance, CheckKind, accept_check, billing_checks};
use quire_admin::billing::contracts::{ContractEnd, end_contract};
use quire_admin::billing::machine::placement::GapPayer;
use quire_admin::billing::report::{UsagePeriod, UsageQuery, UsageReport, usage_report};
use quire_admin::billing::schedule::{ScheduleChange, set_billing_schedule};
use quire_admin::billing::statement::statement;
use quire_admin::billing::typed_meters::{NewTypedMeter, type_meter};
use quire_admin::list::ManagedFilter;
use quire_admin::sim::{EnrolledSite, import_file, store_sums};
use quire_admin::sites::change_site_on;
use quire_admin::store::accounts::AdminRole;
use quire_proto::reading::{Counters, Facts, LARGE_ONCE, Reading};
use serde_json::{Value, json};

use crate::site::http::ConsoleClient;
use crate::site::{AdminFixture, database};
use crate::suite::bills::{BillingFixture, at, enroll};

const BOOKS: &str = r#"{"name": "Books", "sends": "bills", "url": "http://127.0.0.1:9/", "secret": "a secret that is long enough",
    "all_customers": true}"#;

impl BillingFixture {
    async fn managed(&self, month: &str) -> UsageReport {
        let query = UsageQuery {
            managed: ManagedFilter::Yes,
            ..UsageQuery::new(UsagePeriod::Month(month.parse().unwrap()))
        };
        usage_report(&self.store, &query, at("2025-01-01")).await.unwrap()
    }

    /// The managed pages of a month's last sum, or 0 if there is none.
    async fn managed_pages(&self, month: &str) -> i64 {
        let sum = self.managed(month).await.sums().await.unwrap().pop();
        sum.and_then(|sum| sum.used.total).unwrap_or(0)
    }

    /// The kinds of the open checks, without missing meters.
    async fn open_checks(&self, now: &str) -> Vec<CheckKind> {
        let lines = billing_checks(&self.store, None, None, at(now)).await.unwrap();
        lines
            .into_iter()
            .filter(|line| line.accepted_by.is_none() && line.kind != CheckKind::Missing)
            .map(|line| line.kind)
            .collect()
    }

    async fn accept(&self, device: &str, kind: CheckKind, payer: Option<GapPayer>) {
        let acceptance =
            CheckAcceptance { site: "acme".to_owned(), device: device.to_owned(), kind, undo: false, payer };
        accept_check(&self.store, &acceptance).await.unwrap();
    }

    /// The first line's statement: how many meters it has, and its entries with their totals.
    async fn explained(&self, month: &str) -> String {
        let line = statement(&self.managed(month).await, None, 1).await.unwrap().remove(0);
        let entries: Vec<String> =
            line.entries.iter().map(|entry| format!("{:?} {}", entry.kind, entry.total)).collect();
        format!("{} meters: {}", line.meters.len(), entries.join(", "))
    }

    async fn set_meters(&self, change: ScheduleChange) {
        set_billing_schedule(&self.store, "Default", &change, at("2023-12-05T09:00")).await.unwrap();
    }
}

async fn client(admin: &AdminFixture, customers: &[&str]) -> ConsoleClient {
    ConsoleClient::new(admin).with_token(&admin.add_token("clerk", AdminRole::Admin, customers).await)
}

#[apply(test_on_both)]
async fn typed_meter_at_another_customer_does_not_take_over_the_machine() {
    // The meters are typed for days after the machine's readings, and then for days before them.
    for days in [["2023-12-12", "2023-12-13"], ["2023-12-05", "2023-12-08"]] {
        let mut world = BillingFixture::with_machine().await;
        let _paris = world.enrol("paris", "Bolt", "2023-12-06").await;
        let admin = world.serve().await;
        let root = client(&admin, &[]).await;
        let bolt = client(&admin, &["Bolt"]).await;

        bolt.expect(201, "POST /api/v1/billing/devices", r#"{"site": "paris", "serial": "D"}"#).await;
        let total = if days[0] < "2023-12-06" { 1_000 } else { 1_100 };
        for day in days {
            let meter = json!({"site": "paris", "device": "D", "date": day, "total": total});
            bolt.expect(201, "POST /api/v1/billing/meters", &meter.to_string()).await;
        }
        let meter =
            json!({"site": "paris", "device": "D", "date": "2023-12-30", "total": 9_000, "confirm": true});
        bolt.expect(201, "POST /api/v1/billing/meters", &meter.to_string()).await;
        world.read_all(&[("2023-12-31", 10_000)]).await;

        assert_eq!(
            world.lines("Default", "2023-12").await.iter().filter_map(|line| line.used.total).sum::<i64>(),
            9_000,
            "{days:?}"
        );
        if total == 1_100 {
            let checks = root.expect(200, "GET /api/v1/billing/checks?site=paris", "").await.to_string();
            assert!(checks.contains("If it belongs here, record it as moved"), "{checks}");
            assert!(!bolt.expect(200, "GET /api/v1/billing/checks", "").await.to_string().contains("acme"));
        }
        admin.stop().await;
    }
}

#[apply(test_on_both)]
async fn implausible_pages_after_an_imported_meter_wait_for_a_decision() {
    let header = "Site,Serial,Meter Date,Total,Total Black,Total Color\n";
    // The imported meter lacks a digit, has mono and colour swapped, or is followed by a typed meter.
    for (meter, is_read, payer, january) in [
        ("14000,4000,10000", true, GapPayer::Later, 37_500),
        ("14000,4000,10000", true, GapPayer::Neither, 900),
        ("50000,10000,40000", true, GapPayer::Neither, 900),
        ("14000,4000,10000", false, GapPayer::Neither, 900),
    ] {
        let mut world = BillingFixture::new().await;
        let file = format!("{header}acme,SN41,2023-11-30,{meter}");
        import_file(&world.store, file.as_bytes(), at("2023-12-06")).await.unwrap();
        let send_meter = async |world: &mut BillingFixture, day: &str, total: u64| {
            let mono = Some(total - 10_000);
            let color = Some(10_000);
            if is_read {
                return world.read_counters(day, "sn41", Some(total), mono, color).await;
            }

            let typed = NewTypedMeter {
                site: "acme".to_owned(),
                device: "SN41".to_owned(),
                date: Some(day.to_owned()),
                mono,
                color,
                confirm: true,
                ..NewTypedMeter::default()
            };
            type_meter(&world.store, &typed, at(&format!("{day}T12:00"))).await.unwrap();
        };

        send_meter(&mut world, "2023-12-09", 50_600).await;
        send_meter(&mut world, "2023-12-31", 51_600).await;
        assert!(world.end_month("2024-01-05").await);
        assert_eq!(world.month("2023-12").await, "Default acme SN41 1000");

        send_meter(&mut world, "2024-01-20", 52_500).await;
        assert_eq!(world.open_checks("2024-01-21").await, [CheckKind::Unread]);

        world.accept("SN41", CheckKind::Unread, Some(payer)).await;
        assert_eq!(world.month("2024-01").await, format!("Default acme SN41 {january}"));
        assert!(!world.open_checks("2024-01-21").await.contains(&CheckKind::Unread));
        if payer == GapPayer::Later {
            assert_eq!(world.explained("2023-12").await, "3 meters: Meters 37600, Withheld -36600");
            assert_eq!(world.explained("2024-01").await, "2 meters: Meters 900, Carried 36600");
        }
        world.store.close().await;
    }
}

#[apply(test_on_both)]
async fn resumed_contract_bills_nothing_for_the_time_without_one() {
    // The collector read the machine meanwhile, or was off.
    for meanwhile in [&[("2024-01-20", 3_000), ("2024-02-29", 4_100)][..], &[]] {
        let mut world = BillingFixture::with_machine().await;
        let end = ContractEnd { last_day: Some("2023-12-31".to_owned()), ..ContractEnd::default() };
        end_contract(&world.store, "Default", &end, at("2023-12-11")).await.unwrap();
        while world.end_month("2024-01-05").await {}

        let resume = ContractEnd { undo: true, ..ContractEnd::default() };
        end_contract(&world.store, "Default", &resume, at("2024-03-01T08:00")).await.unwrap();
        world.stream = enroll(&world.store, at("2024-03-01T08:00")).await;
        world.read_all(meanwhile).await;

        for (day, total, next) in [
            ("2024-03-01", 4_100, "2024-03-05"),
            ("2024-03-30", 4_800, "2024-04-05"),
            ("2024-04-30", 4_900, "2024-05-05"),
        ] {
            world.read_all(&[(day, total)]).await;
            while world.end_month(next).await {}
        }

        let mut pages = Vec::new();
        for month in ["2023-12", "2024-01", "2024-02", "2024-03", "2024-04"] {
            pages.push(world.managed_pages(month).await);
        }
        assert_eq!(pages, [100, 0, 0, 700, 100], "{meanwhile:?}");
        world.store.close().await;
    }
}

#[apply(test_on_both)]
async fn pages_printed_without_a_contract_stay_unbilled_when_the_old_or_a_new_collector_reads_again() {
    for (cluster, device) in [(7, "d"), (8, "e")] {
        let mut world = BillingFixture::with_machine().await;
        let end = ContractEnd { last_day: Some("2023-12-31".to_owned()), ..ContractEnd::default() };
        end_contract(&world.store, "Default", &end, at("2023-12-11")).await.unwrap();
        while world.end_month("2024-01-05").await {}

        let resume = ContractEnd { undo: true, ..ContractEnd::default() };
        let now = at("2024-03-30");
        end_contract(&world.store, "Default", &resume, now).await.unwrap();
        let site = EnrolledSite::new(&world.store, "acme", &[cluster; 16], now).await.unwrap();
        world.stream = site.open((1, 5), 0, now).await.unwrap().0;

        for (day, total, next) in [("2024-04-02", 4_100, "2024-04-05"), ("2024-04-30", 4_900, "2024-05-05")] {
            let counters = Counters { total: Some(total), ..Counters::default() };
            let facts = Facts { serial: Some("D".to_owned()), ..Facts::default() };
            let reading = Reading { facts: facts.into(), counters, ..Reading::default() };
            world.send_reading(day, device, &reading).await;
            while world.end_month(next).await {}
        }

        for (month, pages) in [("2024-03", 0), ("2024-04", 800)] {
            assert_eq!(world.managed_pages(month).await, pages, "{device} in {month}");
        }
        world.store.close().await;
    }
}

#[apply(test_on_both)]
async fn buyer_of_a_site_cannot_take_pages_off_the_sellers_bills() {
    let mut world = BillingFixture::with_machine().await;
    let admin = world.serve().await;
    let buyer = client(&admin, &["Bolt"]).await;

    let date = ChangeDate { from: Some("2024-01-01"), preview: false, now: at("2024-01-01T12:00") };
    change_site_on(&world.store, "acme", None, Some("Bolt"), date).await.unwrap();

    let file = "Site,Serial,Meter Date,Total\nacme,D,2024-01-02,1900";
    let request = json!({"file": data_encoding::BASE64.encode(file.as_bytes())});
    let answer = buyer.send("POST /api/v1/import", &request.to_string()).await.text;
    assert!(answer.contains("its opening meter cannot change"), "{answer}");

    while world.end_month("2024-01-05").await {}
    assert_eq!(world.month("2023-12").await, "Default acme D 100");
    world.read_all(&[("2023-12-31", 1_800), ("2024-01-30", 2_700)]).await;
    world.set_managed("d", false).await;
    assert_eq!(world.month("2024-01").await, "(Bolt acme D 900), Default acme D 700");
    admin.stop().await;
}

#[apply(test_on_both)]
async fn seller_of_a_site_keeps_its_bills_and_details_and_pays_for_its_late_readings() {
    let mut world = BillingFixture::with_machine().await;
    world.set_managed("d", true).await;
    let admin = world.serve().await;
    let root = client(&admin, &[]).await;
    let seller = client(&admin, &["Default"]).await;
    let buyer = client(&admin, &["Bolt"]).await;

    root.expect(201, "POST /api/v1/destinations", BOOKS).await;
    database::execute(world.dir.path(), "UPDATE sites SET account_number = 'K-1', notes = 'Ask for Ann'")
        .await;
    seller.expect(201, "POST /api/v1/sites/acme/devices/d/notes", r#"{"text": "Fuser"}"#).await;

    let date = ChangeDate { from: Some("2024-01-01"), preview: false, now: at("2024-01-01T12:00") };
    change_site_on(&world.store, "acme", Some("bolt-west"), Some("Bolt"), date).await.unwrap();
    while world.end_month("2024-01-05").await {}
    world.read_all(&[("2023-12-31", 1_800), ("2024-01-30", 2_700)]).await;

    let lines = async |client: &ConsoleClient, month: &str| {
        let lines = client.expect(200, &format!("GET /api/v1/billing/statement?month={month}"), "").await;
        let summarize = |line: &Value| {
            json!([line["usage"]["site"], line["usage"]["equipment_id"], line["usage"]["used"]["total"]])
        };
        lines.as_array().unwrap().iter().map(summarize).collect::<Value>()
    };
    for _ in 0..2 {
        assert_eq!(world.month("2024-01").await, "Bolt bolt-west D 900, Default bolt-west D 700");
        assert_eq!(
            [lines(&seller, "2023-12").await, lines(&seller, "2024-01").await],
            [json!([["acme", "EQ-1", 100]]), json!([["acme", "EQ-1", 700]])]
        );
        assert_eq!(
            [lines(&buyer, "2023-12").await, lines(&buyer, "2024-01").await],
            [json!([]), json!([["bolt-west", null, 900]])]
        );
        while world.end_month("2024-02-05").await {}
    }

    assert_eq!(world.month("2024-02").await, "Bolt bolt-west D 0");
    assert_eq!(
        root.expect(200, "GET /api/v1/deliveries", "").await.as_array().unwrap().len(),
        3,
        "closing, late and the buyer's"
    );

    let layout = r#"{"name": "L", "columns": [{"column": "site account number"}, {"column": "total"}]}"#;
    root.expect(201, "POST /api/v1/layouts", layout).await;
    let file = root.send("GET /api/v1/usage/export?month=2024-01&layout=L", "").await.text;
    assert_eq!(file, "site account number,total\n,900\nK-1,700\n");

    for path in
        ["sites/bolt-west", "sites/bolt-west/devices/d/notes", "equipment", "billing/month-end?month=2023-12"]
    {
        let shown = buyer.expect(200, &format!("GET /api/v1/{path}"), "").await.to_string();
        assert!(
            ["K-1", "Ann", "Fuser", "EQ-1", "Default"].iter().all(|text| !shown.contains(text)),
            "{path}: {shown}"
        );
    }
    seller.expect(404, "GET /api/v1/usage?month=2024-01&site=bolt-west", "").await;

    let date = ChangeDate { from: Some("2024-02-10"), preview: false, now: at("2024-02-10T12:00") };
    change_site_on(&world.store, "bolt-west", None, Some("Default"), date).await.unwrap();
    for (path, text) in [("equipment", "EQ-1"), ("sites/bolt-west/devices/d/notes", "Fuser")] {
        assert!(
            seller.expect(200, &format!("GET /api/v1/{path}"), "").await.to_string().contains(text),
            "it gets them back: {path}"
        );
    }
    admin.stop().await;
}

#[apply(test_on_both)]
async fn unclassified_pages_that_were_billed_as_mono_are_not_billed_again() {
    let mut world = BillingFixture::new().await;
    world.set_meters(ScheduleChange { unclassified_as_mono: Some(true), ..ScheduleChange::default() }).await;
    world.read_counters("2023-12-06", "d", Some(5_000), Some(4_000), Some(1_000)).await;
    world.read_counters("2023-12-31", "d", Some(5_700), None, None).await;
    assert!(world.end_month("2024-01-05").await);
    world.read_counters("2024-01-30", "d", Some(6_600), Some(5_280), Some(1_320)).await;

    for _ in 0..2 {
        for (month, pages) in [("2023-12", [700, 700, 0]), ("2024-01", [900, 580, 320])] {
            let used = world.lines("Default", month).await.remove(0).used;
            assert_eq!([used.total, used.mono, used.color], pages.map(Some), "{month}");
        }
        world.end_month("2024-02-05").await;
    }
}

#[apply(test_on_both)]
async fn billing_large_pages_twice_raises_one_check_if_the_machines_counting_is_unknown() {
    for (is_counting_known, checks) in [(true, &[][..]), (false, &[CheckKind::Large])] {
        let mut world = BillingFixture::new().await;
        world.set_meters(ScheduleChange { large_twice: Some(true), ..ScheduleChange::default() }).await;
        let read = async |world: &mut BillingFixture, day: &str, large: u64| {
            let counters = Counters { total: Some(1_000 + large), large: Some(large), ..Counters::default() };
            let mut reading = Reading { counters, ..crate::site::reading(1) };
            if is_counting_known {
                reading.sources.insert(LARGE_ONCE.to_owned(), "1.3.1".to_owned());
            }
            world.send_reading(day, "d", &reading).await;
        };

        read(&mut world, "2023-12-06", 100).await;
        read(&mut world, "2023-12-30", 130).await;
        assert_eq!(world.open_checks("2023-12-31").await, checks);
        assert_eq!(world.explained("2023-12").await, "2 meters: Meters 30, Large 30");

        world.accept("d", CheckKind::Large, None).await;
        assert!(world.end_month("2024-01-05").await);
        read(&mut world, "2024-01-30", 160).await;
        assert_eq!(world.open_checks("2024-01-31").await, []);
        world.store.close().await;
    }
}

#[apply(test_on_both)]
async fn merge_with_an_unmanaged_duplicate_loses_no_page() {
    for (kept, is_billed_first) in [("d", false), ("card", false), ("d", true), ("card", true)] {
        let mut world = BillingFixture::with_machine().await;
        // Only the duplicate reads the last 700 pages.
        for (day, total) in [("2023-12-11", 1_100), ("2023-12-30", 1_800)] {
            let reading = Reading {
                counters: Counters { total: Some(total), ..Counters::default() },
                ..Reading::default()
            };
            world.send_reading(day, "card", &reading).await;
        }
        world.set_managed("card", false).await;
        if is_billed_first {
            assert!(world.end_month("2024-01-05").await);
        }

        world.send_news("2024-01-06", kept, &["d", "card"]).await;
        world.end_month("2024-01-06").await;

        let mut pages = 0;
        for month in ["2023-12", "2024-01"] {
            pages += world.managed_pages(month).await;
        }
        assert_eq!(pages, 800, "{kept} stays, billed first: {is_billed_first}");
        world.store.close().await;
    }
}

#[apply(test_on_both)]
async fn merging_a_new_device_into_an_unmanaged_machine_leaves_it_unmanaged() {
    let mut world = BillingFixture::with_machine().await;
    world.set_managed("d", false).await;
    // 11 December 2023.
    database::execute(world.dir.path(), "UPDATE equipment SET flagged_ms = 1702252800000").await;

    world.read_total("2023-12-20", "e", 1_200).await;
    database::execute(world.dir.path(), "UPDATE devices SET first_seen_ms = metered_at_ms WHERE id = 'e'")
        .await;
    world.send_news("2023-12-21", "d", &["d", "e"]).await;
    assert_eq!(world.month("2023-12").await, "(Default acme E 200)");
}

#[apply(test_on_both)]
async fn bill_that_was_due_before_a_restore_is_sent_only_after_an_admin_confirms() {
    for is_forgotten in [false, true] {
        let mut world = BillingFixture::with_machine().await;
        let admin = world.serve().await;
        let root = client(&admin, &[]).await;
        root.expect(201, "POST /api/v1/destinations", BOOKS).await;

        // 6 January 2024.
        database::execute(
            world.dir.path(),
            "UPDATE recovery SET released = 0, closed = 0, noticed_at_ms = 1704499200000",
        )
        .await;

        assert!(!world.end_month("2024-01-19").await);
        assert_eq!(root.expect(200, "GET /api/v1/recovery", "").await["bills_to_review"], json!(["Default"]));
        assert!(root.send("GET /recovery", "").await.text.contains("Bills wait for you"));
        world.type_total("2024-01-19", "d", "2023-12-31", 1_500).await.unwrap();
        let failed = async || {
            root.expect(200, "GET /api/v1/deliveries?state=failed", "").await.as_array().unwrap().len()
        };
        if is_forgotten {
            assert!(world.end_month("2024-01-20").await);
            assert_eq!(failed().await, 1);
        }

        root.expect(200, "POST /api/v1/recovery", r#"{"action": "finish"}"#).await;
        assert_eq!(world.end_month("2024-01-19").await, !is_forgotten);
        assert_eq!((world.month("2023-12").await.as_str(), failed().await), ("Default acme D 500", 0));
        assert_eq!(
            root.expect(200, "GET /api/v1/deliveries?state=pending", "").await.as_array().unwrap().len(),
            1
        );
        admin.stop().await;
    }
}

#[apply(test_on_both)]
async fn statement_explains_resets_and_credits_and_does_not_change_once_final() {
    let mut world = BillingFixture::with_machine().await;
    world.read_all(&[("2023-12-12", 5), ("2023-12-13", 45)]).await;
    world.type_total("2023-12-30", "d", "2023-12-29", 545).await.unwrap();
    assert!(world.end_month("2024-01-05").await);
    let december = "5 meters: Meters -455, Reset 1095";
    assert_eq!(world.explained("2023-12").await, december);

    world.read_all(&[("2023-12-20", 100), ("2024-01-20", 345)]).await;
    database::execute(world.dir.path(), "DELETE FROM readings WHERE at_ms < 1702252800000").await;
    assert_eq!(world.explained("2023-12").await, december);
    assert_eq!(world.explained("2024-01").await, "2 meters: Meters -200, Credit 200");
}

#[apply(test_on_both)]
async fn cached_usage_sums_are_used_until_their_sites_data_changes() {
    let mut world = BillingFixture::with_machine().await;
    let total = async |world: &BillingFixture| {
        world.managed("2023-12").await.sums().await.unwrap()[0].used.total.unwrap()
    };
    // Caches the sums, and prefixes their totals with a 7, which shows whether the cache is used.
    let cache_and_mark = async |world: &BillingFixture| {
        store_sums(&world.store, at("2023-12-20")).await.unwrap();
        database::execute(
            world.dir.path(),
            r#"UPDATE ledger_sums SET sums = replace(sums, '"total":', '"total":7')"#,
        )
        .await;
    };

    cache_and_mark(&world).await;
    assert_eq!(total(&world).await, 7_100);
    world.read_all(&[("2023-12-15", 1_300)]).await;
    assert_eq!(total(&world).await, 300);

    cache_and_mark(&world).await;
    world.type_total("2023-12-20", "d", "2023-12-19", 1_400).await.unwrap();
    assert_eq!(total(&world).await, 400);

    // Compaction invalidates the sums, so do it before the server would at startup. Supply forecasts leave them valid.
    while quire_admin::intake::compact(&world.store, crate::site::now()).await.unwrap() {}
    cache_and_mark(&world).await;
    quire_admin::supplies::refresh_supplies(&world.store, crate::site::now()).await.unwrap();
    assert_eq!(total(&world).await, 7_400);

    let admin = AdminFixture::start(world.dir.path()).await;
    let page = admin.get("/usage?month=2023-12").await;
    assert!(page.contains(&quire_web::grouped(&7_400)) && page.contains("/sites/acme/devices/d"), "{page}");
    world.set_managed("d", false).await;
    assert!(world.managed("2023-12").await.sums().await.unwrap().is_empty());
    admin.stop().await;
}

#[apply(test_on_both)]
async fn device_merge_keeps_the_duplicates_option_to_bill_unclassified_pages_as_mono() {
    let mut world = BillingFixture::with_machine().await;
    let reading =
        Reading { counters: Counters { total: Some(1_100), ..Counters::default() }, ..Reading::default() };
    world.send_reading("2023-12-11", "card", &reading).await;
    let mono = async |world: &BillingFixture| {
        world.managed("2023-12").await.sums().await.unwrap()[0].used.mono.unwrap_or(0)
    };
    assert_eq!(mono(&world).await, 0);

    // 2 is "unclassified as mono".
    let own = "INSERT INTO machine_meters (machine, customer, billing_meters)
         SELECT m.machine, s.customer, 2 FROM machine_sources m JOIN sites s ON s.key = m.site WHERE m.device = 'card'";
    database::execute(world.dir.path(), own).await;
    world.send_news("2023-12-12", "d", &["d", "card"]).await;
    assert_eq!(mono(&world).await, 100);
}
