//! Tests that the form of a batch, and the grouping of its readings, do not change what is stored.

use std::path::Path;

use prost::Message as _;
use quire_proto::store::{OutboxEntry, ReadingRow};
use quire_proto::upstream::{Batch, Resend, from_site, to_site};
use quire_proto::{convert, delta};
use sqlx::sqlite::SqliteConnectOptions;
use sqlx::{Connection as _, SqliteConnection};

use crate::site::{MockSiteCluster, MockSiteLink, database, enrolled, now, reading, received};

/// A full group, a small one and a single reading.
const DEVICES: u64 = 21;
const ROUNDS: u64 = 5;
/// The rounds span the end of a month.
const ROUND_MS: u64 = 10 * 86_400_000;

/// The reading with this outbox number. Device 18 moves to another address, and the counter of device 2 is reset.
fn row(start_ms: u64, seq: u64) -> ReadingRow {
    let round = (seq - 1) / DEVICES;
    let device = (seq - 1) % DEVICES;
    let at_ms = start_ms + round * ROUND_MS + device;

    let mut reading = reading(device);
    reading.counters.total =
        Some(if device == 2 && round > 2 { round } else { 9_000 + round * (device + 1) });
    reading.display = (round % 2 == 1).then(|| "Sleeping".to_owned());

    ReadingRow {
        id: format!("07070707-1-{seq}-{at_ms:x}"),
        device: format!("d{device}"),
        unit: "hq:127.2.0.0/24".to_owned(),
        address: format!("127.2.0.{}", if device == 18 { 100 + round } else { device }),
        face: format!("hp|{device}"),
        at_ms,
        node: 1 + round % 2,
        epoch: 5 + round,
        reading: convert::encode(&reading),
        ..ReadingRow::default()
    }
}

fn batch(first_seq: u64, rows: impl IntoIterator<Item = ReadingRow>) -> Batch {
    let entry = |(seq, row)| OutboxEntry { seq, row: Some(row), zone: "hq".to_owned(), ..Default::default() };
    let entries = (first_seq..).zip(rows).map(|pair| entry(pair).encode_to_vec().into()).collect();
    Batch { first_seq, entries }
}

async fn send(link: &mut MockSiteLink, what: from_site::What) -> Option<to_site::What> {
    link.send(5, what).await;
    link.next().await
}

/// Everything that the readings stored for a site. Each row is a text and two blobs.
async fn stored(dir: &Path, site: &str) -> Vec<(String, Vec<u8>, Vec<u8>)> {
    const SQL: &str = "WITH s AS (SELECT key, device_count, reading_count FROM sites WHERE name = $1)
        SELECT 'reading ' || id || ' ' || seq || device || unit || address || ' ' || at_ms || ' ' || node || ' ' || epoch
            || face, reading, tally FROM packed_readings WHERE site = (SELECT key FROM s)
        UNION ALL SELECT 'device ' || id || zone || address || search || total || ' ' || metered_at_ms || ' '
            || first_seen_ms, reading, meters FROM devices WHERE site = (SELECT key FROM s)
        UNION ALL SELECT 'counts ' || id || ' ' || device_count || ' ' || reading_count, tally, tally
            FROM devices JOIN s ON s.key = site
        UNION ALL SELECT 'month ' || device || ' ' || from_ms || ' ' || until_ms, tally, tally
            FROM month_ends WHERE site = (SELECT key FROM s)";

    let rows = if database::url_for(dir).await.is_some() {
        sqlx::query_as(SQL).bind(site).fetch_all(&mut database::connect(dir).await).await
    } else {
        let file = SqliteConnectOptions::new().filename(dir.join("admin.db"));
        let mut connection = SqliteConnection::connect_with(&file).await.unwrap();
        sqlx::query_as(SQL).bind(site).fetch_all(&mut connection).await
    };

    let mut rows: Vec<(String, Vec<u8>, Vec<u8>)> = rows.unwrap();
    rows.sort();
    rows
}

#[apply(test_on_both)]
async fn delta_batches_store_the_same_bytes_as_whole_readings_sent_one_at_a_time() {
    let (dir, admin, cluster) = enrolled().await;
    let mut other = MockSiteCluster::new(8, 1);
    other.enroll(&admin, &admin.add_site("other").await).await;

    let start_ms = now().0 - ROUNDS * ROUND_MS;
    let row = |seq| row(start_ms, seq);
    let previous = |next: &ReadingRow| {
        let mut earlier = (1..=ROUNDS * DEVICES).rev().map(row);
        earlier.find(|row| row.device == next.device && row.at_ms < next.at_ms)
    };
    let rounds = |from: u64, to: u64| batch(from * DEVICES + 1, (from * DEVICES + 1..=to * DEVICES).map(row));
    let as_delta = |batch: &Batch| from_site::What::DeltaBatch(delta::encode(batch, previous).unwrap());
    let resend = |first_seq| Some(to_site::What::Resend(Resend { first_seq }));

    let (mut single, _) = other.welcomed(admin.listen, 1, 5).await;
    for seq in 1..=ROUNDS * DEVICES {
        assert_eq!(received(send(&mut single, from_site::What::Batch(batch(seq, [row(seq)]))).await), seq);
    }

    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    assert_eq!(
        send(&mut link, as_delta(&rounds(1, 2))).await,
        resend(DEVICES + 1),
        "another site's readings are no bases for a delta"
    );
    assert_eq!(received(send(&mut link, from_site::What::Batch(rounds(0, 1))).await), DEVICES);
    assert_eq!(send(&mut link, as_delta(&rounds(2, 3))).await, resend(2 * DEVICES + 1), "older bases");
    // The second batch comes again, as after a lost acknowledgement.
    for (from, to) in [(1, 2), (2, 4), (2, 4), (4, 5)] {
        assert_eq!(received(send(&mut link, as_delta(&rounds(from, to))).await), to * DEVICES);
    }

    let rows = stored(dir.path(), "acme-berlin").await;
    let count = |kind: &str| rows.iter().filter(|row| row.0.starts_with(kind)).count() as u64;
    assert!(count("reading") == ROUNDS * DEVICES && count("device") == DEVICES && count("month") >= DEVICES);
    assert_eq!(rows, stored(dir.path(), "other").await);
    admin.stop().await;
}

#[apply(test_on_both)]
async fn duplicate_reading_id_in_a_batch_drops_only_that_reading() {
    if quire_test_support::passed_in_own_process() {
        return;
    }

    let (_dir, admin, cluster) = enrolled().await;
    let start_ms = now().0 - ROUNDS * ROUND_MS;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    let mut rows: Vec<ReadingRow> = (1..=2 * DEVICES).map(|seq| row(start_ms, seq)).collect();
    let mut second = rows.split_off(DEVICES as usize);
    second[17].id.clone_from(&rows[0].id);

    assert_eq!(received(send(&mut link, from_site::What::Batch(batch(1, rows))).await), DEVICES);
    assert_eq!(
        received(send(&mut link, from_site::What::Batch(batch(DEVICES + 1, second))).await),
        2 * DEVICES
    );
    assert_eq!(admin.store.count_readings(None).await.unwrap(), 2 * DEVICES - 1);
    assert!(admin.get("/metrics").await.contains("quire_admin_conflicts 1\n"));
    admin.stop().await;
}

/// Simulates a migration that was killed: the later readings are still unpacked, in the table of earlier releases.
const HALF_MOVED_SQL: &str = "INSERT INTO former_readings
        (key, cluster_id, id, site, seq, device, unit, address, at_ms, node, epoch, late, reading, received_at_ms, face, tally)
    OVERRIDING SYSTEM VALUE SELECT key, cluster_id, id, site, seq, device, unit, address, at_ms, node, epoch, late,
        (SELECT d.reading FROM devices d WHERE d.id = p.device), received_at_ms, face, tally FROM packed_readings p WHERE key > 3;
    DELETE FROM readings WHERE key > 3;
    DELETE FROM reading_origins WHERE key NOT IN (SELECT origin FROM readings)";

#[apply(test_on_both)]
async fn interrupted_readings_migration_resumes_and_keeps_ids_and_cursors() {
    let (dir, admin, cluster) = enrolled().await;
    let start_ms = now().0 - ROUNDS * ROUND_MS;
    let rows = || {
        (1..=DEVICES).map(|seq| {
            let own = row(start_ms, seq);
            let id =
                quire_proto::id::reading_id(&[7; 16], quire_proto::id::NodeId(1), seq, own.at_ms + seq % 2);
            if seq % 3 == 0 { own } else { ReadingRow { id, ..own } }
        })
    };

    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    assert_eq!(received(send(&mut link, from_site::What::Batch(batch(1, rows()))).await), DEVICES);
    let listing = async || admin.get("/api/v1/readings").await.split_once("\r\n\r\n").unwrap().1.to_owned();
    let before = (stored(dir.path(), "acme-berlin").await, listing().await);
    assert!(rows().all(|row| before.1.contains(&format!("\"{}\"", row.id))), "{}", before.1);

    let is_postgres = database::url_for(dir.path()).await.is_some();
    let half_moved = HALF_MOVED_SQL.replace(if is_postgres { "\0" } else { "OVERRIDING SYSTEM VALUE" }, "");
    database::execute(dir.path(), &half_moved).await;
    assert_eq!(admin.store.count_readings(None).await.unwrap(), 3);
    crate::site::open(dir.path()).await.close().await;

    assert_eq!((stored(dir.path(), "acme-berlin").await, listing().await), before);
    assert_eq!(
        received(send(&mut link, from_site::What::Batch(batch(DEVICES + 1, rows()))).await),
        2 * DEVICES
    );
    assert_eq!(admin.store.count_readings(None).await.unwrap(), DEVICES, "each id is recognised");
    admin.stop().await;
}
