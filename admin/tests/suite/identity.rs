//! Tests of a site's merges, splits and operator overrides: the device list follows them, and every reading
//! is stored exactly once.

mod previews;

use prost::Message as _;
use quire_admin::alerts::count_open_alerts;
use quire_admin::model::DeviceLine;
use quire_admin::sites::revoke_site;
use quire_admin::store::device_query::{DeviceOrder, DeviceQuery};
use quire_proto::convert;
use quire_proto::reading::{Facts, Reading, Status};
use quire_proto::store::{AlertNews, DeviceNews, OutboxEntry, Typed};

use crate::site::{AdminFixture, enrolled, entry, received};

/// The entry of reading number `seq`, whose device and face are `seq % 3`.
fn reading_entry(seq: u64) -> Vec<u8> {
    with_face(seq, &format!("f{}", seq % 3))
}

fn with_face(seq: u64, face: &str) -> Vec<u8> {
    let mut entry = OutboxEntry::decode(&entry(seq)[..]).unwrap();
    face.clone_into(&mut entry.row.as_mut().unwrap().face);
    entry.encode_to_vec()
}

fn news(seq: u64, device: &str, faces: &[&str]) -> DeviceNews {
    let faces: Vec<String> = faces.iter().map(|face| (*face).to_owned()).collect();
    let gone = faces.is_empty();
    assert!(seq > 0);
    DeviceNews { device: device.to_owned(), faces, gone, ..DeviceNews::default() }
}

fn news_entry(seq: u64, news: DeviceNews) -> Vec<u8> {
    OutboxEntry { seq, news: Some(news), ..OutboxEntry::default() }.encode_to_vec()
}

async fn devices(admin: &AdminFixture) -> Vec<DeviceLine> {
    admin.store.devices(&DeviceQuery { limit: 10, ..DeviceQuery::default() }).await.unwrap()
}

/// Each device's id, total and number of readings.
async fn device_summary(admin: &AdminFixture) -> Vec<(String, Option<u64>, usize)> {
    let devices = devices(admin).await;
    let counted = admin.store.sites(crate::site::now()).await.unwrap()[0].devices;
    assert_eq!(counted, devices.len() as u64, "the site's device count matches the list");

    let mut summary = Vec::new();
    for device in devices {
        let history = admin.store.history("acme-berlin", &device.id, 100).await.unwrap();
        summary.push((device.id, device.counters.total, history.len()));
    }
    summary
}

fn line(id: &str, total: u64, readings: usize) -> (String, Option<u64>, usize) {
    (id.to_owned(), Some(total), readings)
}

#[apply(test_on_both)]
async fn latest_device_update_wins_when_entries_are_resent_in_other_batches() {
    let (_dir, admin, cluster) = enrolled().await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    let expired = |seq, room: &str| {
        let typed = Typed { field: "location".to_owned(), value: room.to_owned(), ..Typed::default() };
        let news = news(seq, "d1", &["f1"]);
        news_entry(seq, DeviceNews { expired_at_ms: 1_800_000_000_000, typed: vec![typed], ..news })
    };

    // The expired device comes back with its next reading.
    let all =
        [reading_entry(1), expired(2, "Room 7"), expired(3, "Room 8"), reading_entry(4), reading_entry(5)];

    for size in [5, 5, 1, 2, 3] {
        for (n, part) in all.chunks(size).enumerate() {
            let before = (n * size) as u64;
            let through = before + part.len() as u64;
            assert_eq!(received(link.batch(5, before + 1, part.to_vec()).await), through);
        }
        assert_eq!(device_summary(&admin).await, [line("d1", 1004, 2), line("d2", 1005, 1)], "by {size}");
        assert_eq!(devices(&admin).await[0].location.as_deref(), Some("Room 8"), "by {size}");
    }
    admin.stop().await;
}

#[apply(test_on_both)]
async fn device_has_the_status_that_the_site_reports_until_its_next_reading() {
    let (_dir, admin, cluster) = enrolled().await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    let status_news = |seq, status: &str| {
        news_entry(seq, DeviceNews { status: status.to_owned(), ..news(seq, "d1", &["f1"]) })
    };

    let batches = [
        (reading_entry(1), Status::Idle),
        (status_news(2, "offline"), Status::Offline),
        (reading_entry(3), Status::Offline),
        (reading_entry(4), Status::Idle),
        (status_news(5, "unknown"), Status::Unknown),
        (status_news(6, ""), Status::Idle),
        (status_news(7, "a word of a later release"), Status::Idle),
    ];

    for (seq, (entry, status)) in (1..).zip(batches) {
        assert_eq!(received(link.batch(5, seq, vec![entry]).await), seq);
        let device = devices(&admin).await.into_iter().find(|device| device.id == "d1").unwrap();
        assert_eq!(device.status, Some(status), "after {seq}");
        let text = Some(status.word().to_owned());
        let query = DeviceQuery { text, id: Some(device.id), limit: 10, ..DeviceQuery::default() };
        assert_eq!(admin.store.count_devices(&query).await.unwrap(), 1, "after {seq}");
    }
    admin.stop().await;
}

#[apply(test_on_both)]
async fn replaced_device_has_its_successor_and_is_not_silent_until_its_next_reading() {
    let (_dir, admin, cluster) = enrolled().await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    let offline = DeviceNews { status: "offline".to_owned(), ..news(2, "d1", &["f1"]) };
    let replaced =
        DeviceNews { replaced_by: "d2".to_owned(), replaced_at_ms: 1_800_000_000_000, ..offline.clone() };

    let batches = [
        (reading_entry(1), None, None),
        (news_entry(2, offline), None, Some(true)),
        (news_entry(3, replaced), Some("d2"), Some(false)),
        (reading_entry(4), None, None),
    ];
    for (seq, (entry, successor, is_silent)) in (1..).zip(batches) {
        assert_eq!(received(link.batch(5, seq, vec![entry]).await), seq);
        let device = devices(&admin).await.into_iter().find(|device| device.id == "d1").unwrap();
        assert_eq!(
            (device.replaced_by.as_deref(), device.replaced_at.is_some()),
            (successor, successor.is_some())
        );

        let query = DeviceQuery { silent: true, limit: 10, ..DeviceQuery::default() };
        let listed = admin.store.count_devices(&query).await.unwrap();
        assert!(
            is_silent.is_none_or(|silent| device.silent == silent && listed == u64::from(silent)),
            "after {seq}"
        );
    }
    admin.stop().await;
}

#[apply(test_on_both)]
async fn readings_follow_device_merges_and_splits_and_are_stored_once() {
    let (_dir, admin, cluster) = enrolled().await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    assert_eq!(received(link.batch(5, 1, (1..=6).map(reading_entry).collect()).await), 6);
    let before = [line("d0", 1006, 2), line("d1", 1004, 2), line("d2", 1005, 2)];
    assert_eq!(device_summary(&admin).await, before);

    // The site's operator merges d2 into d1.
    let merge = vec![news_entry(7, news(7, "d1", &["f1", "f2"])), news_entry(8, news(8, "d2", &[]))];
    assert_eq!(received(link.batch(5, 7, merge.clone()).await), 8);
    let merged = [line("d0", 1006, 2), line("d1", 1005, 4)];
    assert_eq!(device_summary(&admin).await, merged);

    // Alerts and bookmarks still use the old id.
    let page = admin.get("/sites/acme-berlin/devices/d2").await;
    assert!(page.contains("\r\nlocation: /sites/acme-berlin/devices/d1\r\n"), "{page}");

    // The acknowledgement got lost, and a new leader sends all of it again.
    let (mut link, through) = cluster.welcomed(admin.listen, 1, 6).await;
    assert_eq!(through, 8);
    let again: Vec<Vec<u8>> = (1..=6).map(reading_entry).chain(merge).collect();
    assert_eq!(received(link.batch(6, 1, again).await), 8);
    assert_eq!(device_summary(&admin).await, merged);

    // The merge is undone.
    assert_eq!(received(link.batch(6, 9, vec![news_entry(9, news(9, "d2", &["f2"]))]).await), 9);
    assert_eq!(device_summary(&admin).await, before);
    assert_eq!(admin.store.count_readings(None).await.unwrap(), 6);
    let site = admin.store.sites(crate::site::now()).await.unwrap().remove(0);
    assert_eq!((site.devices, site.readings), (3, 6));
    admin.stop().await;
}

#[apply(test_on_both)]
async fn device_merge_includes_readings_from_before_the_site_was_enrolled_again() {
    let (_dir, admin, mut cluster) = enrolled().await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    let typed = Typed { field: "location".to_owned(), value: "Room 7".to_owned(), ..Typed::default() };
    let typed = DeviceNews { typed: vec![typed], ..news(7, "d0", &["f0"]) };
    let batch = (1..=6).map(reading_entry).chain([news_entry(7, typed)]).collect();
    assert_eq!(received(link.batch(5, 1, batch).await), 7);

    assert!(revoke_site(&admin.store, "acme-berlin", crate::site::now()).await.unwrap());
    let code = admin.add_site("acme-berlin").await;
    cluster.enroll(&admin, &code).await;
    // Devices that are switched off are still listed, with the values that were typed for them.
    let before = [line("d0", 1006, 2), line("d1", 1004, 2), line("d2", 1005, 2)];
    assert_eq!(device_summary(&admin).await, before);
    assert_eq!(devices(&admin).await[0].location.as_deref(), Some("Room 7"));

    let (mut link, _) = cluster.welcomed(admin.listen, 1, 6).await;
    let merge = vec![
        reading_entry(8),
        news_entry(9, news(9, "d1", &["f1", "f2"])),
        news_entry(10, news(10, "d2", &[])),
    ];
    assert_eq!(received(link.batch(6, 8, merge).await), 10);
    assert_eq!(device_summary(&admin).await, [line("d0", 1006, 2), line("d1", 1008, 5)]);
    assert_eq!(admin.store.sites(crate::site::now()).await.unwrap()[0].devices, 2);
    admin.stop().await;
}

#[apply(test_on_both)]
async fn paging_skips_no_device_when_one_expires_between_two_pages() {
    let (_dir, admin, cluster) = enrolled().await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    assert_eq!(received(link.batch(5, 1, (1..=3).map(reading_entry).collect()).await), 3);

    let page = async |after| {
        let query = DeviceQuery { limit: 1, after, ..DeviceQuery::default() };
        admin.store.devices(&query).await.unwrap().remove(0)
    };
    let first = page(None).await;
    assert_eq!(first.id, "d0");

    let expired = DeviceNews { expired_at_ms: 1_800_000_000_000, ..news(4, "d0", &["f0"]) };
    assert_eq!(received(link.batch(5, 4, vec![news_entry(4, expired)]).await), 4);
    assert_eq!(page(Some((first.id, first.key))).await.id, "d1");
    admin.stop().await;
}

#[apply(test_on_both)]
async fn hidden_device_leaves_the_list_with_its_alerts_and_can_come_back() {
    let (_dir, admin, cluster) = enrolled().await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    let alert = AlertNews {
        id: "a".into(),
        rule: "jam".into(),
        device: "d1".into(),
        open: true,
        ..AlertNews::default()
    };
    let alert = OutboxEntry { seq: 4, alert: Some(alert), ..OutboxEntry::default() }.encode_to_vec();
    let typed = Typed { field: "location".to_owned(), value: "Room 7".to_owned(), ..Typed::default() };
    let typed = news_entry(5, DeviceNews { typed: vec![typed], ..news(5, "d1", &["f1"]) });
    let batch = (1..=3).map(reading_entry).chain([alert, typed, news_entry(6, news(6, "d1", &[]))]).collect();
    assert_eq!(received(link.batch(5, 1, batch).await), 6);

    assert_eq!(device_summary(&admin).await, [line("d0", 1003, 1), line("d2", 1002, 1)]);
    assert_eq!(count_open_alerts(&admin.store).await.unwrap(), 0);
    let left = DeviceQuery { id: Some("d1".to_owned()), limit: 1, ..DeviceQuery::default() };
    let left = admin.store.devices(&left).await.unwrap().remove(0);
    assert!(left.expired_at.is_some() && left.location.as_deref() == Some("Room 7"), "{left:?}");

    assert_eq!(received(link.batch(5, 7, vec![reading_entry(7)]).await), 7);
    assert_eq!(device_summary(&admin).await.len(), 3);
    admin.stop().await;
}

/// A reading of a device with this address and these facts.
fn reading_entry_at(seq: u64, address: &str, facts: Facts) -> Vec<u8> {
    let mut entry = OutboxEntry::decode(&entry(seq)[..]).unwrap();
    let row = entry.row.as_mut().unwrap();
    address.clone_into(&mut row.address);
    row.reading = convert::encode(&Reading { facts: facts.into(), ..crate::site::reading(seq) });
    entry.encode_to_vec()
}

#[apply(test_on_both)]
async fn devices_are_found_by_their_displayed_values_and_sorted_by_address() {
    let (_dir, admin, cluster) = enrolled().await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    let name = Facts { name: Some("GRÖßE 161".to_owned()), ..Facts::default() };
    let card = Facts { mac: "3c:52:82:4c:00:01".parse().ok(), ..Facts::default() };
    let batch = vec![
        reading_entry_at(1, "10.1.10.100:161", name),
        reading_entry_at(2, "10.1.10.2:161", card),
        reading_entry_at(3, "[fd00::1]:161", Facts::default()),
        news_entry(4, DeviceNews { address: "10.1.9.200:161".to_owned(), ..news(4, "d0", &["f0"]) }),
    ];
    assert_eq!(received(link.batch(5, 1, batch).await), 4);

    let listed = async |text: Option<&str>| {
        let text = text.map(str::to_owned);
        let query = DeviceQuery { order: DeviceOrder::Address, text, limit: 10, ..DeviceQuery::default() };
        let found = admin.store.devices(&query).await.unwrap();
        found.into_iter().map(|device| device.id).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(listed(None).await, "d0 d2 d1");
    for (text, ids) in [
        ("größe", "d1"),
        ("GRÖßE", "d1"),
        ("161", "d1"),
        ("3C:52:82", "d2"),
        ("3C52824C0001", "d2"),
        ("3c-52-82-4c-00-01", "d2"),
        ("10.1.10.", "d2 d1"),
        ("idle", "d0 d2 d1"),
        ("%", ""),
    ] {
        assert_eq!(listed(Some(text)).await, ids, "{text}");
    }

    let without_address = news_entry(5, news(5, "d0", &["f0"]));
    assert_eq!(received(link.batch(5, 5, vec![without_address]).await), 5);
    assert_eq!(listed(None).await, "d2 d1 d0");
    let device = devices(&admin).await.remove(0);
    let shown = serde_json::to_value(&device).unwrap();
    assert!(shown.get("address").is_none() && shown.get("addresses").is_none(), "{shown}");
    admin.stop().await;
}

/// A face is as long as the values that the device reports, which can exceed the size limit of an index entry.
#[apply(test_on_both)]
async fn long_device_identity_keys_with_a_common_prefix_stay_distinct() {
    let (_dir, admin, cluster) = enrolled().await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    // Bytes that do not compress.
    let long: String = (1..3_000_u32).map(|n| format!("{:x}", n.wrapping_mul(2_654_435_761))).collect();
    let faces: Vec<String> = (0..3).map(|end| format!("{long}{end}")).collect();
    let batch = (1..=3).map(|seq| with_face(seq, &faces[seq as usize % 3])).collect();
    assert_eq!(received(link.batch(5, 1, batch).await), 3);

    let merge =
        vec![news_entry(4, news(4, "d1", &[&faces[1], &faces[2]])), news_entry(5, news(5, "d2", &[]))];
    assert_eq!(received(link.batch(5, 4, merge).await), 5);
    assert_eq!(device_summary(&admin).await, [line("d0", 1003, 1), line("d1", 1002, 2)]);
    admin.stop().await;
}

#[apply(test_on_both)]
async fn user_entered_device_fields_survive_later_readings_and_expiry_and_return() {
    let (_dir, admin, cluster) = enrolled().await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    assert_eq!(received(link.batch(5, 1, (1..=3).map(reading_entry).collect()).await), 3);

    let typed = Typed { field: "location".to_owned(), value: "Room 7".to_owned(), ..Typed::default() };
    let typed = DeviceNews { typed: vec![typed], ..news(4, "d1", &["f1"]) };
    assert_eq!(received(link.batch(5, 4, vec![news_entry(4, typed.clone())]).await), 4);
    assert_eq!(
        received(link.batch(5, 5, vec![reading_entry(5), reading_entry(6), reading_entry(7)]).await),
        7
    );
    let found = DeviceQuery { text: Some("room 7".to_owned()), limit: 10, ..DeviceQuery::default() };
    let found = admin.store.devices(&found).await.unwrap();
    assert_eq!(found.len(), 1, "a later reading keeps the typed value");
    assert_eq!(
        (found[0].location.as_deref(), found[0].sources["location"].as_str()),
        (Some("Room 7"), "operator")
    );

    let expired = DeviceNews { expired_at_ms: 1_800_000_000_000, ..typed };
    assert_eq!(received(link.batch(5, 8, vec![news_entry(8, expired)]).await), 8);
    assert_eq!(device_summary(&admin).await.len(), 2);
    let left = DeviceQuery { id: Some("d1".to_owned()), limit: 1, ..DeviceQuery::default() };
    let left = admin.store.devices(&left).await.unwrap().remove(0);
    assert_eq!(left.expired_at.as_deref(), Some("2027-01-15T08:00:00.000Z"), "its own page says so");

    assert_eq!(received(link.batch(5, 9, vec![reading_entry(9), reading_entry(10)]).await), 10);
    assert_eq!(device_summary(&admin).await.len(), 3);
    let back = devices(&admin).await;
    assert_eq!((back.len(), back[1].location.as_deref()), (3, Some("Room 7")));
    admin.stop().await;
}

#[apply(test_on_both)]
async fn device_field_entered_before_the_first_reading_is_kept() {
    let (_dir, admin, cluster) = enrolled().await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    let typed = Typed { field: "location".to_owned(), value: "Room 7".to_owned(), ..Typed::default() };
    let typed = DeviceNews { typed: vec![typed], ..news(1, "d2", &["f2"]) };
    assert_eq!(received(link.batch(5, 1, vec![news_entry(1, typed), reading_entry(2)]).await), 2);
    assert_eq!(devices(&admin).await.remove(0).location.as_deref(), Some("Room 7"));
    admin.stop().await;
}

#[apply(test_on_both)]
async fn reading_dated_in_the_future_does_not_block_later_readings() {
    let (_dir, admin, cluster) = enrolled().await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    let at = |seq: u64, at_ms: u64| {
        let mut entry = OutboxEntry::decode(&entry(seq)[..]).unwrap();
        entry.row.as_mut().unwrap().at_ms = at_ms;
        entry.encode_to_vec()
    };

    let now = crate::site::now().0;
    let batch = vec![at(3, now + 2 * 86_400_000), at(6, now), at(9, now - 60_000)];
    let batch = batch
        .into_iter()
        .zip(1..)
        .map(|(entry, seq)| OutboxEntry { seq, ..OutboxEntry::decode(&entry[..]).unwrap() }.encode_to_vec());

    assert_eq!(received(link.batch(5, 1, batch.collect()).await), 3);
    assert_eq!(
        device_summary(&admin).await,
        [line("d0", 1006, 3)],
        "the late reading is only in the history"
    );
    admin.stop().await;
}

#[apply(test_on_both)]
async fn malformed_device_update_is_refused_and_not_stored() {
    let (_dir, admin, cluster) = enrolled().await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    let long = DeviceNews { device: "x".repeat(5_000), ..news(1, "d1", &["f1"]) };
    let answer = link.batch(5, 1, vec![news_entry(1, long)]).await;
    assert!(matches!(answer, Some(quire_proto::upstream::to_site::What::Refused(_))), "{answer:?}");
    assert_eq!(devices(&admin).await.len(), 0);
    admin.stop().await;
}
