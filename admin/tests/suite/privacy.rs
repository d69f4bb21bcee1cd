//! Tests that the server forgets a field once a site masks it: no table has it, and bills and identity are unchanged.

use std::path::Path;
use std::time::Duration;

use prost::Message as _;
use prost::bytes::Bytes;
use quire_admin::alerts::alerts;
use quire_admin::billing::bills::finalize_month;
use quire_admin::model::period::Period;
use quire_admin::privacy::site_privacy_by_name;
use quire_admin::sim::{EnrolledSite, SiteStream};
use quire_admin::store::AdminStore;
use quire_admin::store::device_query::DeviceQuery;
use quire_coordinator::privacy::PrivacyMask;
use quire_coordinator::privacy::entry::mask_entry;
use quire_coordinator::privacy::text::MaskedValues;
use quire_proto::convert;
use quire_proto::id::Millis;
use quire_proto::reading::{Counters, Facts, Reading};
use quire_proto::store::{AlertNews, DeviceNews, FaceAnchor, OutboxEntry, ReadingRow, Typed};
use quire_proto::upstream::Hello;

use crate::site::{AdminFixture, database};

const ALL: PrivacyMask = PrivacyMask { name: true, location: true, address: true, mac: true, display: true };
/// More readings than the server forgets in one batch.
const READINGS: u64 = 230;
const MASKED: [&[u8]; 7] = [
    b"prn-oncology",
    b"lindenstrasse",
    b"typed-by-hand",
    b"former-room",
    b"10.44.7.",
    b"00:17:c8:65:e2",
    &[0x00, 0x17, 0xc8, 0x65, 0xe2],
];

fn at(day: &str) -> Millis {
    format!("{day}T12:00:00Z").parse().unwrap()
}

/// Reading `n` of device `d0` or `d1`, which have no serial number.
fn reading(cluster: u8, n: u64) -> OutboxEntry {
    let card = n % 2;
    let mac = format!("00:17:c8:65:e2:0{card}");
    let facts = Facts {
        model: Some("M404".to_owned()),
        mac: mac.parse().ok(),
        name: Some("prn-oncology".to_owned()),
        location: Some("Lindenstrasse 14".to_owned()),
        ..Facts::default()
    };
    let counters = Counters { total: Some(1_000 + n), ..Counters::default() };
    let sources = [("counters.total".to_owned(), "http://10.44.7.19/usage".to_owned())].into_iter().collect();

    let row = ReadingRow {
        id: format!("{cluster}-{n}"),
        device: format!("d{card}"),
        face: format!("mac:{mac}"),
        unit: "hq:10.44.7.0/24".to_owned(),
        address: format!("10.44.7.1{card}:161"),
        at_ms: at("2023-12-06").0 + n * 3_600_000,
        reading: convert::encode(&Reading { facts: facts.into(), counters, sources, ..Reading::default() }),
        ..ReadingRow::default()
    };
    OutboxEntry { row: Some(row), zone: "hq".to_owned(), ..OutboxEntry::default() }
}

/// Reading `n` as a site with the full mask sends it.
fn masked_reading(n: u64) -> OutboxEntry {
    let mut entry = reading(7, n);
    mask_entry(&MaskedValues::new(ALL), &mut entry);
    entry.row.as_mut().unwrap().face = format!("face:{}", n % 2);
    entry
}

fn update(news: DeviceNews) -> OutboxEntry {
    OutboxEntry { news: Some(news), ..OutboxEntry::default() }
}

/// Stores entries numbered from `first`, and returns the next number.
async fn send(stream: &SiteStream, first: u64, entries: Vec<OutboxEntry>, day: &str) -> u64 {
    let encode = |(entry, seq)| Bytes::from(OutboxEntry { seq, ..entry }.encode_to_vec());
    let entries: Vec<Bytes> = entries.into_iter().zip(first..).map(encode).collect();
    stream.store_batch(first, &entries, at(day)).await.unwrap() + 1
}

async fn open(site: &EnrolledSite, mask: PrivacyMask, day: &str) -> SiteStream {
    let hello = Hello { node: 1, mask: mask.bits(), ..Hello::default() };
    site.open_with(&hello, 5, at(day)).await.unwrap().0
}

/// Device, pages and finality of each line.
async fn usage(store: &AdminStore, from: &str, to: &str) -> Vec<(String, Option<u64>, bool)> {
    let start = |day: &str| Millis(at(day).0 - 12 * 3_600_000);
    let period = Period { from: start(from), to: start(to) };
    let lines = quire_admin::billing::report::usage(store, Some("acme"), period, None, 10).await.unwrap();
    lines.into_iter().map(|line| (line.id, line.counted.total, line.is_final)).collect()
}

/// The masked values that SQLite's files or PostgreSQL's tables contain.
async fn stored_values(dir: &Path) -> Vec<&'static [u8]> {
    let mut all = Vec::new();
    if database::url_for(dir).await.is_some() {
        let mut connection = database::connect(dir).await;
        let names =
            sqlx::query_scalar("SELECT CAST(tablename AS TEXT) FROM pg_tables WHERE schemaname = 'public'");
        let names: Vec<String> = names.fetch_all(&mut connection).await.unwrap();
        for table in names {
            let rows =
                sqlx::query_scalar(sqlx::AssertSqlSafe(format!("SELECT CAST(t AS TEXT) FROM {table} t")));
            let rows: Vec<String> = rows.fetch_all(&mut connection).await.unwrap();
            all.extend(rows.concat().into_bytes());
        }
    } else {
        for name in ["admin.db", "admin.db-wal"] {
            all.extend(std::fs::read(dir.join(name)).unwrap_or_default());
        }
    }

    all.make_ascii_lowercase();
    let has = |value: &[u8]| all.windows(value.len()).any(|window| window == value);
    // PostgreSQL prints a blob in hexadecimal, where case cannot be ignored: the first letter is left out.
    MASKED
        .into_iter()
        .filter(|value| has(value) || has(data_encoding::HEXLOWER.encode(&value[1..]).as_bytes()))
        .collect()
}

async fn wait_until_forgotten(admin: &AdminFixture) {
    let forgotten = async {
        while site_privacy_by_name(&admin.store, "acme").await.unwrap().forgetting {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(120), forgotten).await.unwrap();
}

#[apply(test_on_both)]
async fn privacy_mask_erases_stored_fields_without_changing_bills_or_device_merges() {
    let dir = tempfile::tempdir().unwrap();
    let store = crate::site::open(dir.path()).await;
    let site = EnrolledSite::new(&store, "acme", &[7; 16], at("2023-12-05")).await.unwrap();
    let stream = open(&site, PrivacyMask::default(), "2023-12-05").await;

    let typed =
        |field: &str, value: &str| Typed { field: field.into(), value: value.into(), ..Typed::default() };
    let typed = vec![typed("name", "Typed-by-hand"), typed("asset", "A-17")];
    let news =
        DeviceNews { device: "d0".into(), address: "10.44.7.10:161".into(), typed, ..Default::default() };
    let what = "M404 at 10.44.7.10: offline, location Former-room".to_owned();
    let alert = AlertNews {
        id: "a".into(),
        rule: "Jam in 10.44.7.x".into(),
        device: "d0".into(),
        what,
        ..Default::default()
    };
    let alert = OutboxEntry { alert: Some(alert), ..OutboxEntry::default() };
    let loss = |id: &str, title: &str| {
        let what = "9 printers in Lindenstrasse 14 (10.44.7.0/24) do not answer".to_owned();
        let alert = AlertNews {
            id: id.into(),
            rule: "printers lost".into(),
            headline: title.into(),
            what,
            ..Default::default()
        };
        OutboxEntry { alert: Some(alert), ..OutboxEntry::default() }
    };
    let losses =
        [loss("b", "9 printers in Lindenstrasse 14 (10.44.7.0/24)"), loss("c", "20 printers in 2 networks")];
    let mut conflict = reading(7, 2);
    "7-0".clone_into(&mut conflict.row.as_mut().unwrap().id);
    let entries =
        (0..READINGS).map(|n| reading(7, n)).chain([update(news), alert, conflict]).chain(losses).collect();

    let next = send(&stream, 1, entries, "2023-12-30").await;
    assert!(finalize_month(&store, at("2024-01-06")).await.unwrap());
    let december = usage(&store, "2023-12-01", "2024-01-01").await;
    assert_eq!(december, [("d0".to_owned(), Some(228), true), ("d1".to_owned(), Some(228), true)]);
    assert_eq!(stored_values(dir.path()).await, MASKED);

    // By the server's clock these readings are old enough to be thinned out.
    database::execute(dir.path(), "UPDATE history SET compacted_through = 1000000").await;

    let note =
        "UPDATE alerts SET notes = '2024-01-02T08:00:00Z\tann\tGo to Lindenstrasse 14\n' WHERE id = 'a'";
    database::execute(dir.path(), note).await;
    let service_notes = "INSERT INTO service_notes (id, site, device, day, author, note)
        SELECT 'a', key, 'd0', '2024-01-02', 'ann', 'Taken to Lindenstrasse 14' FROM sites
        UNION ALL SELECT 'b', key, 'manual-1', '2024-01-02', 'ann', 'Set to 10.44.7.30' FROM sites";
    database::execute(dir.path(), service_notes).await;

    // The mask is stored, but nothing is forgotten before the next server starts.
    open(&site, ALL, "2024-01-07").await;
    let admin = AdminFixture::start(dir.path()).await;
    wait_until_forgotten(&admin).await;
    assert_eq!(stored_values(dir.path()).await, Vec::<&[u8]>::new());
    assert_eq!(usage(&store, "2023-12-01", "2024-01-01").await, december);
    let all = DeviceQuery { limit: 10, ..DeviceQuery::default() };
    assert_eq!(store.devices(&all).await.unwrap()[0].asset.as_deref(), Some("A-17"));
    assert_eq!(alerts(&store, None, 10, 0).await.unwrap()[0].what, "M404: offline, location …");
    assert_eq!(alerts(&store, None, 10, 0).await.unwrap()[0].note.as_deref(), Some("Go to …"));

    // A resent reading is a duplicate, and names the face of d0. An anchor names that of d1.
    let stream = open(&site, ALL, "2024-01-07").await;
    let anchors = vec![FaceAnchor { face: "face:1".into(), reading: "7-1".into() }];
    let faces = |device: &str, faces: &[&str]| {
        let faces = faces.iter().map(ToString::to_string).collect();
        DeviceNews { device: device.into(), faces, ..DeviceNews::default() }
    };
    let anchored = update(DeviceNews { anchors, ..faces("d1", &["face:1"]) });
    let entries = vec![masked_reading(READINGS - 2), anchored, masked_reading(760)];
    let next = send(&stream, next, entries, "2024-01-07").await;
    let january = usage(&store, "2024-01-01", "2024-02-01").await;
    assert_eq!(january[0], ("d0".to_owned(), Some(760 - 228), false), "the counter's source is the same");

    let history = async |device| store.history("acme", device, 1_000).await.unwrap().len();
    let next = send(&stream, next, vec![update(faces("d0", &["face:0", "face:1"]))], "2024-01-07").await;
    assert_eq!((history("d0").await, history("d1").await), (231, 0));
    let next = send(&stream, next, vec![update(faces("d2", &["face:0"]))], "2024-01-07").await;
    assert_eq!((history("d0").await, history("d2").await), (115, 116));

    // Without the mask, the device's last reading comes again with all its fields.
    let stream = open(&site, PrivacyMask::default(), "2024-01-08").await;
    let mut again = reading(7, 760);
    let row = again.row.as_mut().unwrap();
    row.device = "d2".to_owned();
    row.face = "face:0".to_owned();
    send(&stream, next, vec![again], "2024-01-08").await;
    let device = store.devices(&all).await.unwrap().into_iter().find(|device| device.id == "d2").unwrap();
    assert_eq!((device.address.as_str(), device.name.as_deref()), ("10.44.7.10", Some("prn-oncology")));
    assert_eq!(store.count_readings(None).await.unwrap(), READINGS + 1);
    admin.stop().await;
}

#[apply(test_on_both)]
async fn privacy_mask_erases_only_the_masked_field_and_only_for_its_own_site() {
    let dir = tempfile::tempdir().unwrap();
    let admin = AdminFixture::start(dir.path()).await;
    for (name, id, location) in [("other", 8, false), ("acme", 7, true)] {
        let site = EnrolledSite::new(&admin.store, name, &[id; 16], at("2023-12-05")).await.unwrap();
        let stream = open(&site, PrivacyMask::default(), "2023-12-05").await;
        send(&stream, 1, vec![reading(id, 0)], "2023-12-07").await;
        open(&site, PrivacyMask { location, ..PrivacyMask::default() }, "2023-12-08").await;
    }
    wait_until_forgotten(&admin).await;

    let devices = admin.store.devices(&DeviceQuery { limit: 10, ..DeviceQuery::default() }).await.unwrap();
    assert_eq!(devices.len(), 2);
    for device in devices {
        assert_eq!((device.address.as_str(), device.name.as_deref()), ("10.44.7.10", Some("prn-oncology")));
        assert_eq!(device.location.is_some(), device.site == "other");
    }
    let search = DeviceQuery { text: Some("linden".to_owned()), limit: 10, ..DeviceQuery::default() };
    assert_eq!(admin.store.count_devices(&search).await.unwrap(), 1);
    admin.stop().await;
}

#[apply(test_on_both)]
async fn upgraded_site_makes_the_server_erase_its_panel_texts_and_nothing_else() {
    let dir = tempfile::tempdir().unwrap();
    let store = crate::site::open(dir.path()).await;
    let site = EnrolledSite::new(&store, "acme", &[7; 16], at("2023-12-05")).await.unwrap();
    let stream = open(&site, PrivacyMask::default(), "2023-12-05").await;

    let with_panel_text = |n| {
        let mut entry = reading(7, n);
        let row = entry.row.as_mut().unwrap();
        let display = Some("412 typed-by-hand.docx".to_owned());
        row.reading = convert::encode(&Reading { display, ..convert::decode(&row.reading).unwrap() });
        entry
    };
    let what = "M404: idle, display 412 former-room.docx".to_owned();
    let alert =
        AlertNews { id: "a".into(), rule: "Panel".into(), device: "d0".into(), what, ..Default::default() };
    let alert = OutboxEntry { alert: Some(alert), ..OutboxEntry::default() };
    let next =
        send(&stream, 1, (0..READINGS).map(with_panel_text).chain([alert]).collect(), "2023-12-30").await;
    database::execute(dir.path(), "UPDATE history SET compacted_through = 1000000").await;
    let december = usage(&store, "2023-12-01", "2024-01-01").await;
    assert_eq!(stored_values(dir.path()).await, MASKED);

    let by_default = PrivacyMask { display: true, ..PrivacyMask::default() };
    open(&site, by_default, "2023-12-30").await;
    let admin = AdminFixture::start(dir.path()).await;
    wait_until_forgotten(&admin).await;

    let kept: Vec<&[u8]> = [&MASKED[..2], &MASKED[4..]].concat();
    assert_eq!(stored_values(dir.path()).await, kept);
    assert_eq!(usage(&store, "2023-12-01", "2024-01-01").await, december);

    // The site sends an unacknowledged reading again, now without the text.
    let stream = open(&site, by_default, "2023-12-30").await;
    send(&stream, next, vec![reading(7, READINGS - 1)], "2023-12-30").await;
    assert_eq!(store.count_readings(None).await.unwrap(), READINGS);
}
