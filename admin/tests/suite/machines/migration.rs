//! Tests of the migration that joins the rows which earlier releases had for each enrolment of a site.

use prost::Message as _;
use quire_admin::billing::bills::finalize_month;
use quire_admin::billing::report::{UsagePeriod, UsageQuery, usage_report};
use quire_admin::store::device_query::DeviceQuery;
use quire_proto::convert;
use quire_proto::reading::{Counters, Reading};
use quire_proto::store::{Stand, Tally};
use sqlx::migrate::Migrator;
use sqlx::sqlite::SqliteConnectOptions;
use sqlx::{AssertSqlSafe, Connection as _, SqliteConnection};

use crate::site::{database, open};
use crate::suite::bills::at;

/// The last schema with a row for each enrolment.
const OLD_SCHEMA: i64 = 23;

/// The SQL that fills the old schema. The cluster `A` was enrolled as `north` twice, and then replaced by `B`. `C` was
/// enrolled as `old`, and then as `new`. `west` was revoked, and waits for a cluster again. December is final, and
/// January is open.
fn rows(blob: impl Fn(&[u8]) -> String) -> String {
    let ms = |day: &str| at(day).0;
    let december = ms("2023-12-01");
    let january = ms("2024-01-01");
    let tally = |day: &str, value: u64| {
        let stands = vec![Stand { used: value - 1_000, value, epoch: 1, ..Stand::default() }];
        blob(&Tally { at_ms: ms(day), stands, ..Tally::default() }.encode_to_vec())
    };
    let reading = |total| {
        blob(&convert::encode(&Reading {
            counters: Counters { total: Some(total), ..Counters::default() },
            ..Reading::default()
        }))
    };
    let empty = blob(&[]);

    let mut sql = Vec::new();
    for (key, (name, cluster, enrolled, revoked, began)) in (1..).zip([
        ("north", "A", "2023-12-05", "2024-01-06", december),
        ("north", "A", "2024-01-06", "2024-01-10", december),
        ("north", "B", "2024-01-10", "", january),
        ("old", "C", "2023-12-05", "2024-01-06", december),
        ("new", "C", "2024-01-06", "", december),
        ("west", "D", "2023-12-05", "2024-01-06", december),
    ]) {
        let revoked = if revoked.is_empty() { "NULL".to_owned() } else { ms(revoked).to_string() };
        sql.push(format!(
            "INSERT INTO sites (id, name, folded, created_at_ms, code_sha256, code_expires_ms, cluster_id, enrolled_at_ms, revoked_at_ms,
                 billed_from_ms, ended_ms, reading_count) VALUES ('id{key}', '{name}', '{name}', {key}, {empty}, 0, {}, {}, {revoked}, {began}, {january}, 1)",
            blob(cluster.as_bytes()),
            ms(enrolled)
        ));
    }
    sql.push(format!("INSERT INTO sites (id, name, folded, created_at_ms, code_sha256, code_expires_ms) VALUES ('id7', 'west', 'west', 7, {empty}, 0)"));

    for (n, (site, device, serial, day, total)) in [
        (1, "a", "SN1", "2023-12-30", 1_100),
        (2, "a", "SN1", "2024-01-08", 1_300),
        (3, "b", "SN1", "2024-01-20", 1_700),
        (4, "c", "SN2", "2023-12-30", 1_100),
        (5, "c", "SN2", "2024-01-20", 1_150),
        (6, "d", "SN3", "2023-12-30", 1_100),
    ]
    .into_iter()
    .enumerate()
    {
        let at_ms = ms(day);
        let reading = reading(total);
        let tally = tally(day, total);
        sql.push(format!(
            "INSERT INTO devices (site, id, zone, unit, address, node, serial, search, first_seen_ms, metered_at_ms, tally, reading, meters)
             VALUES ({site}, '{device}', '', '', '', 1, '{serial}', 'x', {at_ms}, {at_ms}, {tally}, {reading}, {empty});
             INSERT INTO readings (cluster_id, id, site, seq, device, unit, address, at_ms, node, epoch, late, reading, received_at_ms, tally)
             SELECT cluster_id, 'r{n}', key, 1, '{device}', '', '', {at_ms}, 1, 1, 0, {reading}, {at_ms}, {tally} FROM sites WHERE key = {site}"
        ));
    }

    let start = tally("2023-12-06", 1_000);
    let end = tally("2023-12-30", 1_100);
    for (billed_at, site, device, serial) in [(1, 2, "a", "SN1"), (4, 5, "c", "SN2"), (6, 6, "d", "SN3")] {
        sql.push(format!(
            "INSERT INTO bills (until_ms, from_ms, site, device, serial, start_tally, end_tally, managed)
             VALUES ({january}, {december}, {billed_at}, '{device}', '{serial}', {start}, {end}, 1);
             INSERT INTO bill_periods (site, month, from_ms, until_ms, customer)
             SELECT key, '2023-12', {december}, {january}, 1 FROM sites WHERE key IN ({billed_at}, {site});
             INSERT INTO billed (site, device, tally) VALUES ({site}, '{device}', {end});
             INSERT INTO equipment (site, device, equipment_id) SELECT key, '{device}', 'EQ-{device}' FROM sites WHERE key IN ({billed_at}, {site})"
        ));
    }
    sql.join(";\n")
}

/// A data directory with the earlier schema, [`rows`], and what the statements in `more` add.
async fn old_database(more: &[&str]) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let is_postgres = database::url_for(dir.path()).await.is_some();
    let folder = if is_postgres { "../migrations/postgres" } else { "../migrations/sqlite" };
    let migrator =
        Migrator::new(std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join(folder)).await.unwrap();

    let blob = |bytes: &[u8]| {
        format!("{}{}'", if is_postgres { "BYTEA '\\x" } else { "x'" }, data_encoding::HEXLOWER.encode(bytes))
    };
    let insert = sqlx::raw_sql(AssertSqlSafe(more.iter().fold(rows(blob), |sql, more| sql + ";\n" + more)));

    if is_postgres {
        let mut db = database::connect(dir.path()).await;
        migrator.run_to(OLD_SCHEMA, &mut db).await.unwrap();
        insert.execute(&mut db).await.unwrap();
    } else {
        let file = SqliteConnectOptions::new().filename(dir.path().join("admin.db")).create_if_missing(true);
        let mut db = SqliteConnection::connect_with(&file).await.unwrap();
        migrator.run_to(OLD_SCHEMA, &mut db).await.unwrap();
        insert.execute(&mut db).await.unwrap();
        db.close().await.unwrap();
    }
    dir
}

#[apply(test_on_both)]
async fn migration_joins_a_sites_enrolments_and_keeps_their_bills_readings_and_ids() {
    let dir = old_database(&[]).await;
    let store = open(dir.path()).await;
    let now = at("2024-02-05");

    let sites = store.enrolments(None, now).await.unwrap();
    let sites: Vec<String> = sites
        .iter()
        .map(|site| format!("{} {} {} {} {}", site.id, site.name, site.state, site.devices, site.readings))
        .collect();
    assert_eq!(
        sites,
        [
            "id5 new enrolled 1 2",
            "id3 north enrolled 1 3",
            "id7 west waiting 1 1",
            "id4 old revoked 0 0",
            "id1 north revoked 0 0",
            "id2 north revoked 0 0",
            "id6 west revoked 0 0",
        ]
    );

    let devices =
        store.devices(&DeviceQuery { limit: 10, all: true, ..DeviceQuery::default() }).await.unwrap();
    assert_eq!(devices.iter().map(|device| device.id.as_str()).collect::<Vec<_>>(), ["b", "c", "d"]);
    assert_eq!(store.history("new", "c", 10).await.unwrap().len(), 2);

    assert!(finalize_month(&store, now).await.unwrap());
    for (month, wanted) in [
        ("2023-12", &["north a 100 EQ-a", "old c 100 EQ-c", "west d 100 EQ-d"][..]),
        ("2024-01", &["north a 200 EQ-a", "north b 400 EQ-a", "new c 50 EQ-c", "west d 0 EQ-d"]),
    ] {
        let report = usage_report(&store, &UsageQuery::new(UsagePeriod::Month(month.parse().unwrap())), now)
            .await
            .unwrap();
        let lines = report.page(None, 10).await.unwrap().into_iter();
        let lines = lines.map(|line| {
            format!(
                "{} {} {} {}",
                line.site,
                line.id,
                line.used.total.unwrap(),
                line.equipment_id.unwrap_or_default()
            )
        });
        assert_eq!(
            (lines.collect::<Vec<_>>(), report.is_final()),
            (wanted.iter().map(|line| (*line).to_owned()).collect(), true)
        );
    }
    store.close().await;
}

#[apply(test_on_both)]
async fn migration_keeps_the_bills_of_site_enrolments_that_were_billed_separately() {
    let billed =
        "INSERT INTO billed (site, device, tally) SELECT 1, device, tally FROM billed WHERE site = 2";
    let sources = "INSERT INTO machine_sources (site, device, own_machine, machine, family, serial_chars)
         SELECT key, 'a', id, id, id, 3 FROM sites WHERE key IN (1, 2)";
    let bill = "INSERT INTO bills (until_ms, from_ms, site, device, serial, start_tally, end_tally, managed)
         SELECT until_ms, from_ms, 2, device, serial, start_tally, end_tally, managed FROM bills WHERE site = 1";

    // Each gives two enrolments of `north` a row that one site can have only once.
    for (collision, devices) in [(billed, "a c d"), (sources, "a c d"), (bill, "a a c d")] {
        let dir = old_database(&[collision]).await;
        let store = open(dir.path()).await;

        let query = UsageQuery::new(UsagePeriod::Billed(at("2024-01-01")));
        let report = usage_report(&store, &query, at("2024-02-05")).await.unwrap();
        let lines = report.page(None, 10).await.unwrap();
        assert_eq!(
            lines.iter().map(|line| line.id.as_str()).collect::<Vec<_>>().join(" "),
            devices,
            "{collision}"
        );
        assert!(lines.iter().all(|line| line.used.total == Some(100)), "{collision}: {lines:?}");
        drop(report);
        store.close().await;
    }
}
