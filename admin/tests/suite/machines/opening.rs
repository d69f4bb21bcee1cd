//! Tests that an imported meter opens the first bill: no page before it is billed, and each page after it once.

use quire_admin::billing::feed::{FeedQuery, FeedRow, meter_feed};
use quire_admin::import::FleetImport;
use quire_admin::import::report::compare_import;
use quire_admin::model::ActionError;
use quire_admin::sim::{self, import_file};
use quire_admin::sites::revoke_site;
use quire_admin::store::AdminStore;

use crate::site::database;
use crate::suite::bills::{BillingFixture, at};

impl BillingFixture {
    /// Imports the machine `SN41` of the default customer.
    async fn import(&self, now: &str, site: &str, date: &str, total: u64) -> FleetImport {
        let file = format!(
            "Customer,Site,Serial,Equipment ID,Meter Date,Total\nDefault,{site},SN41,EQ-1,{date},{total}\n"
        );
        import_file(&self.store, file.as_bytes(), at(now)).await.unwrap()
    }

    /// The first meter and the pages of each line that has pages.
    async fn billed(&self, month: &str) -> Vec<(u64, i64)> {
        let lines = self.lines("Default", month).await;
        lines
            .iter()
            .map(|line| (line.start.counters.total.unwrap(), line.used.total.unwrap()))
            .filter(|(_, pages)| *pages != 0)
            .collect()
    }

    async fn findings(&self) -> String {
        let lines = compare_import(&self.store).await.unwrap();
        format!("{:?}", lines.iter().map(|line| line.state).collect::<Vec<_>>())
    }
}

#[apply(test_on_both)]
async fn first_bill_starts_at_the_imported_meter_wherever_it_lies_among_the_readings() {
    let readings =
        [("2023-11-25", 9_800), ("2023-12-06", 10_000), ("2023-12-10", 10_100), ("2023-12-20", 10_500)];
    // Before all readings, before billing began, between two, and lower or higher than the readings around its day.
    let meters = [
        ("2023-10-31", 9_000),
        ("2023-10-31", 9_900),
        ("2023-11-28", 9_850),
        ("2023-12-08", 10_040),
        ("2023-12-08", 9_700),
        ("2023-12-08", 10_300),
        ("2023-12-20", 10_550),
    ];

    let rows: Vec<String> =
        meters.iter().zip(0..).map(|((day, total), n)| format!("acme,SN4{n},{day},{total}")).collect();
    let file = format!("Site,Serial,Meter Date,Total\n{}", rows.join("\n"));
    let import = async |world: &BillingFixture, now: &str| {
        import_file(&world.store, file.as_bytes(), at(now)).await.unwrap()
    };
    let read = async |world: &mut BillingFixture, day: &str, total| {
        for n in 0..meters.len() {
            world.read_total(day, &format!("sn4{n}"), total).await;
        }
    };

    for is_imported_first in [true, false] {
        let mut world = BillingFixture::new().await;
        if is_imported_first {
            assert_eq!(import(&world, "2023-12-21").await.machines, 7);
        }
        for (day, total) in readings {
            read(&mut world, day, total).await;
        }
        assert_eq!(import(&world, "2023-12-21").await.meters, if is_imported_first { 0 } else { 7 });

        read(&mut world, "2023-12-30", 10_600).await;
        assert!(world.end_month("2024-01-05").await);
        assert_eq!(import(&world, "2024-01-06").await.unchanged, 7);
        read(&mut world, "2024-01-20", 10_900).await;

        assert_eq!(
            world.billed("2023-12").await,
            meters.map(|(_, total): (_, u64)| (total, 10_600 - total.cast_signed()))
        );
        assert_eq!(world.billed("2024-01").await, [(10_600, 300); 7]);
    }
}

#[apply(test_on_both)]
async fn period_before_the_imported_opening_meter_bills_no_pages() {
    let mut world = BillingFixture::new().await;
    world.read_total("2023-12-06", "sn41", 1_000).await;
    world.read_total("2023-12-30", "sn41", 1_400).await;
    world.import("2024-01-02", "acme", "2024-01-01 08:00:00", 1_440).await;
    world.type_total("2024-01-02", "sn41", "2024-01-01", 1_450).await.unwrap();
    world.read_total("2024-01-03", "sn41", 1_500).await;

    for _ in 0..2 {
        assert_eq!(
            (world.billed("2023-12").await, world.billed("2024-01").await),
            (vec![], vec![(1_450, 50)])
        );
        world.end_month("2024-01-05").await;
    }
}

#[apply(test_on_both)]
async fn later_imported_meter_replaces_the_opening_one_only_until_pages_are_billed() {
    for later in [None, Some(("2023-12-31", 1_200))] {
        let mut world = BillingFixture::new().await;
        world.import("2023-12-06", "annex", "2023-12-01", 1_000).await;
        assert_eq!(world.findings().await, "[Waiting]");
        assert!(world.end_month("2024-01-05").await);

        let (date, total) = later.unwrap_or(("2023-12-01", 1_000));
        assert_eq!(world.import("2024-01-06", "annex", date, total).await.not_used, 0);
        assert_eq!(world.import("2024-01-06", "annex", "2023-11-01", 900).await.not_used, 1);

        let annex = world.enrol("annex", "Default", "2024-01-10").await;
        world.switch_to(annex);
        assert_eq!(world.findings().await, "[NotFound]");

        // The device spells its serial number with a hyphen.
        world.read_total("2024-01-20", "sn-41", 1_500).await;
        assert!(world.end_month("2024-02-05").await);
        assert_eq!(world.billed("2024-01").await, [(total, 1_500 - total as i64)]);
        assert_eq!(world.findings().await, "[Found]");

        let refused = world.import("2024-02-10", "annex", "2024-02-08", 1_700).await;
        assert!(refused.rows[0].problem.as_ref().unwrap().contains("has begun to bill"), "{refused:?}");
        world.read_total("2024-02-20", "sn-41", 1_900).await;
        assert_eq!(world.billed("2024-02").await, [(1_500, 400)]);
    }
}

#[apply(test_on_both)]
async fn reimporting_a_file_after_the_collector_was_replaced_bills_nothing_twice() {
    let mut world = BillingFixture::new().await;
    world.import("2023-12-06", "acme", "2023-11-30", 1_000).await;
    world.read_total("2023-12-20", "sn41", 1_300).await;
    assert!(world.end_month("2024-01-05").await);

    assert!(revoke_site(&world.store, "acme", at("2024-01-10")).await.unwrap());
    let new_collector = world.enrol("acme", "Default", "2024-01-10").await;
    world.switch_to(new_collector);
    assert_eq!(world.import("2024-01-11", "acme", "2023-11-30", 1_000).await.unchanged, 1);
    world.read_total("2024-01-20", "sn41", 1_700).await;
    assert_eq!(world.import("2024-01-21", "acme", "2023-11-30", 1_000).await.unchanged, 1);

    assert_eq!(
        [world.billed("2023-12").await, world.billed("2024-01").await],
        [[(1_000, 300)], [(1_300, 400)]]
    );
}

#[apply(test_on_both)]
async fn import_report_shows_a_machine_at_another_site_and_one_whose_counter_was_reset() {
    for (site, total, pages, findings) in
        [("annex", 1_000, 400, "[OtherSite]"), ("acme", 90_000, 100, "[MeterDiffers, NotImported]")]
    {
        let mut world = BillingFixture::new().await;
        world.import("2023-12-06", site, "2023-11-30", total).await;
        for (day, device, total) in
            [("2023-12-10", "sn41", 1_300), ("2023-12-20", "sn41", 1_400), ("2023-12-20", "own", 5)]
        {
            world.read_total(day, device, total).await;
        }

        assert_eq!(
            (world.billed("2023-12").await, world.findings().await.as_str()),
            (vec![(total, pages)], findings)
        );
    }
}

/// The kind and the total of each row of a first feed.
async fn feed_totals(store: &AdminStore) -> Vec<String> {
    let query = FeedQuery { now: at("2023-12-11"), max_age_days: 31, sent: None };
    let mut rows = Vec::new();
    let keep = |row: FeedRow| {
        rows.push(format!("{:?} {}", row.kind, row.line.end.counters.total.unwrap()));
        Ok::<(), ActionError>(())
    };

    meter_feed(store, &query, keep).await.unwrap();
    rows
}

#[apply(test_on_both)]
async fn device_that_arrives_while_a_feed_begins_does_not_open_its_imported_machine_again() {
    let mut world = BillingFixture::new().await;
    world.import("2023-12-06", "acme", "2023-11-30", 1_000).await;
    assert_eq!(feed_totals(&world.store).await, ["Opening 1000"]);

    world.read_total("2023-12-10", "sn41", 1_600).await;
    let unregistered = feed_totals(&sim::snapshot(&world.store).await.unwrap()).await;
    assert_eq!(unregistered, ["Opening 1000"]);

    // Another task has registered the device, but has not merged it yet.
    let register = "INSERT INTO machine_sources (site, device, own_machine, machine, family, serial_chars)
         SELECT site, 'sn41', 'new', 'new', family, serial_chars FROM machine_sources";
    database::execute(world.dir.path(), register).await;
    let registered = feed_totals(&sim::snapshot(&world.store).await.unwrap()).await;
    assert_eq!(registered, ["Opening 1000"]);

    assert_eq!(feed_totals(&world.store).await, ["Opening 1000", "Latest 1600"]);
}
