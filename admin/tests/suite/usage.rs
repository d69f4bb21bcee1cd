//! Tests of usage reports, with readings that arrive in order or late, and devices that are merged and split.

use std::collections::BTreeMap;

use prost::Message as _;
use prost::bytes::Bytes;
use quire_admin::billing::usage::UsageLine;
use quire_admin::intake::compact;
use quire_admin::model::period::Period;
use quire_admin::sim::EnrolledSite;
use quire_admin::sites::revoke_site;
use quire_admin::store::device_query::DeviceQuery;
use quire_proto::convert;
use quire_proto::id::Millis;
use quire_proto::reading::Counters;
use quire_proto::store::{DeviceNews, OutboxEntry};

use crate::site::{AdminFixture, MockSiteLink, database, enrolled, entry, received};

/// An entry with a device's total at a time. Each device has its own face.
fn reading(seq: u64, device: &str, at: &str, total: u64) -> Vec<u8> {
    let mut entry = OutboxEntry::decode(&entry(seq)[..]).unwrap();
    let row = entry.row.as_mut().unwrap();
    row.device = device.to_owned();
    row.face = format!("face of {device}");
    row.at_ms = at.parse::<Millis>().unwrap().0;
    let counters = Counters { total: Some(total), ..Counters::default() };
    row.reading = convert::encode(&quire_proto::reading::Reading { counters, ..crate::site::reading(1) });
    entry.encode_to_vec()
}

/// News that `device` now has the faces of the devices in `faces_of`.
fn news(device: &str, faces_of: &[&str]) -> DeviceNews {
    let faces: Vec<String> = faces_of.iter().map(|device| format!("face of {device}")).collect();
    DeviceNews { device: device.to_owned(), gone: faces.is_empty(), faces, ..DeviceNews::default() }
}

fn news_entry(seq: u64, news: DeviceNews) -> Vec<u8> {
    OutboxEntry { seq, news: Some(news), ..OutboxEntry::default() }.encode_to_vec()
}

/// Sends readings as one batch, numbered from `next`, and advances `next`.
async fn send(link: &mut MockSiteLink, next: &mut u64, readings: &[(&str, &str, u64)]) {
    let first = *next;
    let batch = (first..).zip(readings);
    let batch: Vec<Vec<u8>> =
        batch.map(|(seq, (device, at, total))| reading(seq, device, at, *total)).collect();
    *next += batch.len() as u64;
    assert_eq!(received(link.batch(5, first, batch).await), *next - 1);
}

/// Starts a Web Admin and sends it these readings, numbered from 1. Also returns the site's stream.
async fn with_readings(readings: &[(&str, &str, u64)]) -> (tempfile::TempDir, AdminFixture, MockSiteLink) {
    let (dir, admin, cluster) = enrolled().await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    send(&mut link, &mut 1, readings).await;
    (dir, admin, link)
}

fn period(from: &str, to: &str) -> Period {
    Period { from: from.parse().unwrap(), to: to.parse().unwrap() }
}

fn december() -> Period {
    period("2023-12-01T00:00:00Z", "2024-01-01T00:00:00Z")
}

async fn usage(admin: &AdminFixture, period: Period) -> Vec<UsageLine> {
    quire_admin::billing::report::usage(&admin.store, None, period, None, 100).await.unwrap()
}

/// Each device's id, its usage, and the number of its counter resets.
async fn totals(admin: &AdminFixture, period: Period) -> Vec<(String, i64, u32)> {
    let lines = usage(admin, period).await;
    lines.into_iter().map(|line| (line.id, line.used.total.unwrap(), line.resets)).collect()
}

fn line(id: &str, used: i64, resets: u32) -> (String, i64, u32) {
    (id.to_owned(), used, resets)
}

#[apply(test_on_both)]
async fn month_is_billed_from_midnight_to_midnight() {
    let readings = [
        ("met before", "2023-11-30T22:00:00Z", 1_000),
        ("silent", "2023-11-20T12:00:00Z", 300),
        ("met before", "2023-12-01T00:00:00Z", 1_010),
        ("met in it", "2023-12-10T12:00:00Z", 50),
        ("met in it", "2023-12-20T12:00:00Z", 80),
        ("met before", "2024-01-01T00:00:00Z", 1_600),
        ("met before", "2024-01-01T00:00:01Z", 1_700),
        ("met later", "2024-01-03T12:00:00Z", 5),
        ("silent", "2024-01-04T12:00:00Z", 340),
    ];
    let (_dir, admin, _link) = with_readings(&readings).await;

    let lines = usage(&admin, december()).await;
    let figures = lines.iter().map(|line| (line.id.as_str(), line.used.total, line.silent));
    let wanted =
        [("met before", Some(590), false), ("met in it", Some(30), false), ("silent", Some(0), true)];
    assert_eq!(figures.collect::<Vec<_>>(), wanted);
    let ends = [&lines[0].start, &lines[0].end].map(|end| (end.at.as_str(), end.counters.total));
    let wanted = [("2023-12-01T00:00:00.000Z", Some(1_010)), ("2024-01-01T00:00:00.000Z", Some(1_600))];
    assert_eq!(ends, wanted, "what the machine showed");
    assert_eq!(lines[2].end.at, "2023-11-20T12:00:00.000Z", "when it was read last");
    assert_eq!((lines[0].site.as_str(), lines[0].serial.as_deref()), ("acme-berlin", Some("SN1")));

    // What the silent device printed meanwhile is billed with its next reading.
    let january = period("2024-01-01T00:00:00Z", "2024-02-01T00:00:00Z");
    let wanted =
        [line("met before", 100, 0), line("met in it", 0, 0), line("met later", 0, 0), line("silent", 40, 0)];
    assert_eq!(totals(&admin, january).await, wanted);

    // The report can be paged.
    let first = quire_admin::billing::report::usage(&admin.store, Some("acme-berlin"), december(), None, 2)
        .await
        .unwrap();
    let after = first.last().map(|last| (last.id.clone(), last.position));
    let rest = quire_admin::billing::report::usage(&admin.store, None, december(), after, 2).await.unwrap();
    assert_eq!((first.len(), rest.len(), rest[0].id.as_str()), (2, 1, "silent"));
    admin.stop().await;
}

#[apply(test_on_both)]
async fn billing_continues_across_counter_resets_and_wraparound() {
    let last = u64::from(u32::MAX);
    let readings = [
        ("another board", "2023-11-30T22:00:00Z", 5_000),
        ("past 2^32", "2023-11-30T22:00:00Z", last - 99),
        ("starting", "2023-11-30T22:00:00Z", 70_000),
        ("another board", "2023-12-10T12:00:00Z", 5_100),
        ("another board", "2023-12-10T13:00:00Z", 40),
        ("another board", "2023-12-10T14:00:00Z", 70),
        ("past 2^32", "2023-12-10T12:00:00Z", 50),
        ("starting", "2023-12-10T12:00:00Z", 0),
        ("starting", "2023-12-10T13:00:00Z", 70_020),
    ];
    let (_dir, admin, _link) = with_readings(&readings).await;

    let wanted = [line("another board", 130, 1), line("past 2^32", 150, 1), line("starting", 20, 0)];
    assert_eq!(totals(&admin, december()).await, wanted);

    let devices = admin.store.devices(&DeviceQuery { limit: 10, ..DeviceQuery::default() }).await.unwrap();
    let meter = &devices[0].meters["total"];
    assert_eq!((meter["used"].as_u64(), meter["epoch"].as_u64()), (Some(130), Some(2)));
    let has_restarted: Vec<bool> =
        devices.iter().map(|device| device.counter_epochs.contains_key("total")).collect();
    assert_eq!(has_restarted, [true, true, false]);
    admin.stop().await;
}

#[apply(test_on_both)]
async fn zero_reading_during_startup_at_the_end_of_a_month_does_not_affect_bills() {
    let readings = [
        ("known", "2023-11-30T22:00:00Z", 70_000),
        ("known", "2023-12-31T22:00:00Z", 70_050),
        ("known", "2023-12-31T23:00:00Z", 0),
        ("known", "2024-01-01T01:00:00Z", 70_060),
        ("new", "2023-12-31T22:00:00Z", 0),
        ("new", "2023-12-31T23:00:00Z", 52_000),
        ("new", "2024-01-01T01:00:00Z", 52_030),
    ];
    let (_dir, admin, _link) = with_readings(&readings).await;

    let january = period("2024-01-01T00:00:00Z", "2024-02-01T00:00:00Z");
    for (month, wanted) in [
        (december(), [(50, 0, 70_000, 70_050), (0, 0, 52_000, 52_000)]),
        (january, [(10, 0, 70_050, 70_060), (30, 0, 52_000, 52_030)]),
    ] {
        let lines = usage(&admin, month).await;
        let figures = lines.iter().map(|line| {
            let used = line.counted.total.unwrap();
            let start = line.start.counters.total.unwrap();
            let end = line.end.counters.total.unwrap();
            (used, line.resets, start, end)
        });
        assert_eq!(figures.collect::<Vec<_>>(), wanted);
    }
    admin.stop().await;
}

const DAY: u64 = 86_400_000;

/// What each device used between the days `from` and `to`, which are counted from the time `start`.
async fn used_in(admin: &AdminFixture, start: u64, from: u64, to: u64) -> BTreeMap<String, i64> {
    let period = Period { from: Millis(start + from * DAY), to: Millis(start + to * DAY) };
    let lines = quire_admin::billing::report::usage(&admin.store, None, period, None, 1_000).await.unwrap();
    lines.into_iter().map(|line| (line.id, line.used.total.unwrap())).collect()
}

#[apply(test_on_both)]
async fn usage_per_period_adds_up_to_the_total_despite_wrong_site_clocks() {
    let (_dir, admin, cluster) = enrolled().await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    let start = crate::site::now().0 - 20 * DAY;
    let mut next = 1;

    // Four readings of each device, a day apart, with every sequence of four clocks: correct, 25 days ahead, 3 days
    // behind and 5 days ahead.
    let clocks = [16, 41, 13, 21];
    for n in 0..4 {
        let readings: Vec<(String, String)> = (0..256_usize)
            .map(|device| {
                let day = clocks[(device >> (2 * n)) % 4] + n;
                (format!("d{device:03}"), Millis(start + day * DAY).rfc3339())
            })
            .collect();
        let readings: Vec<(&str, &str, u64)> =
            readings.iter().map(|(device, at)| (&**device, &**at, 1_000 + 100 * n)).collect();
        send(&mut link, &mut next, &readings).await;
    }

    let whole = used_in(&admin, start, 0, 60).await;
    assert_eq!((whole.len(), whole["d000"], whole["d001"]), (256, 300, 300));
    let mut sum = BTreeMap::new();
    for ends in [0, 15, 17, 19, 20, 21, 23, 43, 60].windows(2) {
        for (device, used) in used_in(&admin, start, ends[0], ends[1]).await {
            *sum.entry(device).or_insert(0) += used;
        }
    }
    assert_eq!(sum, whole);
    admin.stop().await;
}

/// The clock goes back when, for example, a virtual machine resumes from a snapshot.
#[apply(test_on_both)]
async fn usage_is_unaffected_when_the_web_admins_clock_goes_back() {
    let dir = tempfile::tempdir().unwrap();
    let store = crate::site::open(dir.path()).await;
    let at = |text: &str| text.parse::<Millis>().unwrap();
    let enrolled = EnrolledSite::new(&store, "acme", &[7; 16], at("2023-11-01T00:00:00Z")).await.unwrap();
    let (stream, _) = enrolled.open((1, 5), 0, at("2023-11-01T00:00:01Z")).await.unwrap();

    let readings = [
        ("2023-11-30T22:00:00Z", 1_000, "2023-11-30T22:00:01Z"),
        ("2023-12-31T22:00:00Z", 1_600, "2023-12-31T22:00:01Z"),
        ("2024-01-10T22:00:00Z", 1_700, "2023-11-20T10:00:00Z"),
        ("2024-01-05T22:00:00Z", 1_650, "2023-11-20T10:00:01Z"),
        ("2024-01-11T22:00:00Z", 1_750, "2024-01-11T22:00:01Z"),
    ];
    for (seq, (read, total, arrived)) in (1..).zip(readings) {
        let entry = Bytes::from(reading(seq, "d", read, total));
        assert_eq!(stream.store_batch(seq, &[entry], at(arrived)).await.unwrap(), seq);
    }

    let months = [december(), period("2024-01-01T00:00:00Z", "2024-02-01T00:00:00Z")];
    for (month, used) in months.into_iter().zip([600, 150]) {
        let lines = quire_admin::billing::report::usage(&store, None, month, None, 10).await.unwrap();
        assert_eq!(lines[0].used.total, Some(used));
    }

    let history = store.history("acme", "d", 10).await.unwrap();
    let days: Vec<&str> = history.iter().map(|reading| &reading.at[..10]).collect();
    assert_eq!(days, ["2024-01-11", "2024-01-10", "2024-01-05", "2023-12-31", "2023-11-30"]);
    store.close().await;
}

#[apply(test_on_both)]
async fn usage_does_not_depend_on_the_order_of_late_readings() {
    let (_dir, admin, cluster) = enrolled().await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    let day = |month: u64| format!("2023-{month:02}-15T12:00:00Z");
    let first_of = |month: u64| match month {
        13 => "2024-01-01T00:00:00Z".to_owned(),
        month => format!("2023-{month:02}-01T00:00:00Z"),
    };

    let orders: [Vec<u64>; 3] =
        [(2..12).collect(), (2..12).rev().collect(), vec![7, 2, 11, 4, 9, 3, 10, 5, 8, 6]];
    let mut next = 1;
    for (n, order) in orders.iter().enumerate() {
        let steady = format!("steady {n}");
        let reset = format!("with a reset {n}");
        // The first and the last one come in time.
        for month in [1, 12].iter().chain(order) {
            let at = day(*month);
            let reset_total = if *month > 6 { month * 10 } else { 50_000 + month * 100 };
            let readings =
                [(steady.as_str(), at.as_str(), month * 100), (reset.as_str(), at.as_str(), reset_total)];
            send(&mut link, &mut next, &readings).await;
        }
    }

    let mut months = Vec::new();
    for month in 1..=12 {
        months.push(totals(&admin, period(&first_of(month), &first_of(month + 1))).await);
    }
    let year = totals(&admin, period(&first_of(1), &first_of(13))).await;

    for (n, (device, used, _)) in year.iter().enumerate() {
        let each: Vec<i64> = months.iter().map(|month| month[n].1).collect();
        assert_eq!(each.iter().sum::<i64>(), *used, "{device}: {each:?}");
        let wanted = if device.starts_with("steady") { [&[0][..], &[100; 11]].concat() } else { vec![0; 12] };
        assert_eq!(each, wanted, "{device}");
    }
    assert_eq!(year.len(), 6);
    admin.stop().await;
}

#[apply(test_on_both)]
async fn usage_is_recomputed_when_devices_are_merged_and_split() {
    let readings = [
        ("d1", "2023-12-02T12:00:00Z", 5_000),
        ("d1", "2023-12-03T12:00:00Z", 5_100),
        // After its board was replaced, it was taken for another device.
        ("d2", "2023-12-04T12:00:00Z", 10),
        ("d2", "2023-12-05T12:00:00Z", 60),
    ];
    let (_dir, admin, mut link) = with_readings(&readings).await;
    let apart = [line("d1", 100, 0), line("d2", 50, 0)];
    assert_eq!(totals(&admin, december()).await, apart);

    let merge = vec![news_entry(5, news("d1", &["d1", "d2"])), news_entry(6, news("d2", &[]))];
    assert_eq!(received(link.batch(5, 5, merge).await), 6);
    assert_eq!(totals(&admin, december()).await, [line("d1", 150, 1)]);
    let mut next = 7;
    send(&mut link, &mut next, &[("d1", "2023-12-06T12:00:00Z", 65)]).await;
    assert_eq!(totals(&admin, december()).await, [line("d1", 155, 1)], "later readings are counted");

    // The merge is undone. The reading since then stays with d1.
    assert_eq!(received(link.batch(5, 8, vec![news_entry(8, news("d2", &["d2"]))]).await), 8);
    assert_eq!(totals(&admin, december()).await[1], apart[1]);
    admin.stop().await;
}

#[apply(test_on_both)]
async fn expired_device_is_billed_up_to_the_period_in_which_it_expired() {
    let readings = [("d1", "2023-12-02T12:00:00Z", 100), ("d1", "2023-12-03T12:00:00Z", 130)];
    let (_dir, admin, mut link) = with_readings(&readings).await;
    let expired_at_ms = "2024-01-14T12:00:00Z".parse::<Millis>().unwrap().0;
    let expired = DeviceNews { expired_at_ms, ..news("d1", &["d1"]) };
    assert_eq!(received(link.batch(5, 3, vec![news_entry(3, expired)]).await), 3);

    let month = |from: &str, to: &str| period(&format!("{from}T00:00:00Z"), &format!("{to}T00:00:00Z"));
    assert_eq!(totals(&admin, december()).await, [line("d1", 30, 0)]);
    assert_eq!(totals(&admin, month("2024-01-01", "2024-02-01")).await, [line("d1", 0, 0)]);
    let later = totals(&admin, month("2024-02-01", "2024-03-01")).await;
    assert!(later.is_empty(), "it is in no later period: {later:?}");

    let listed = async |all| {
        let query = DeviceQuery { all, limit: 10, ..DeviceQuery::default() };
        (admin.store.devices(&query).await.unwrap().len(), admin.store.count_devices(&query).await.unwrap())
    };
    assert_eq!((listed(false).await, listed(true).await), ((0, 0), (1, 1)));
    admin.stop().await;
}

#[apply(test_on_both)]
async fn billing_continues_after_a_site_is_enrolled_again() {
    let (_dir, admin, mut cluster) = enrolled().await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    let mut next = 1;
    send(&mut link, &mut next, &[("d1", "2023-11-20T12:00:00Z", 100), ("d1", "2023-12-03T12:00:00Z", 130)])
        .await;

    assert!(revoke_site(&admin.store, "acme-berlin", crate::site::now()).await.unwrap());
    let code = admin.add_site("acme-berlin").await;
    cluster.enroll(&admin, &code).await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    assert_eq!(totals(&admin, december()).await, [line("d1", 30, 0)], "once");

    // A current reading, and then a late one.
    send(&mut link, &mut next, &[("d1", "2023-12-05T12:00:00Z", 190), ("d1", "2023-12-04T12:00:00Z", 150)])
        .await;
    assert_eq!(totals(&admin, december()).await, [line("d1", 90, 0)]);
    let until = period("2023-12-01T00:00:00Z", "2023-12-05T00:00:00Z");
    assert_eq!(totals(&admin, until).await, [line("d1", 50, 0)]);
    admin.stop().await;
}

#[apply(test_on_both)]
async fn site_enrolled_again_under_another_name_is_billed_once_under_the_new_name() {
    let (_dir, admin, mut cluster) = enrolled().await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    let mut next = 1;
    let before = [("d1", "2023-11-20T12:00:00Z", 100), ("d1", "2023-12-03T12:00:00Z", 130)];
    send(&mut link, &mut next, &before).await;

    assert!(revoke_site(&admin.store, "acme-berlin", crate::site::now()).await.unwrap());
    let code = admin.add_site("acme-hamburg").await;
    cluster.enroll(&admin, &code).await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    send(&mut link, &mut next, &[("d1", "2023-12-05T12:00:00Z", 190)]).await;

    let lines = usage(&admin, december()).await;
    let billed: Vec<_> = lines.iter().map(|line| (line.site.as_str(), line.used.total)).collect();
    assert_eq!(billed, [("acme-hamburg", Some(90))]);
    let history = admin.store.history("acme-hamburg", "d1", 10).await.unwrap();
    assert_eq!(history.len(), 3, "its page shows all of it");
    admin.stop().await;
}

/// The usage report of every period between two of these moments.
async fn reports(admin: &AdminFixture, moments: &[Millis]) -> Vec<String> {
    let mut reports = Vec::new();
    for (n, from) in moments.iter().enumerate() {
        for to in &moments[n + 1..] {
            let lines = usage(admin, Period { from: *from, to: *to }).await;
            reports.push(format!("{} to {}: {lines:#?}", from.rfc3339(), to.rfc3339()));
        }
    }
    reports
}

/// The starts of the months from October 2023 to April 2024.
fn months() -> Vec<Millis> {
    let months = ["2023-10", "2023-11", "2023-12", "2024-01", "2024-02", "2024-03", "2024-04"];
    months.into_iter().map(|month| format!("{month}-01T00:00:00Z").parse().unwrap()).collect()
}

#[apply(test_on_both)]
async fn month_is_billed_without_reading_the_readings_table() {
    let readings = [
        ("at midnight", "2023-11-30T22:00:00Z", 1_000),
        ("at midnight", "2023-12-01T00:00:00Z", 1_010),
        ("at midnight", "2024-01-01T00:00:00Z", 1_600),
        ("at midnight", "2024-01-01T00:00:01Z", 1_700),
        ("silent for long", "2023-11-20T12:00:00Z", 300),
        ("silent for long", "2024-02-04T12:00:00Z", 340),
        ("silent since", "2023-11-10T12:00:00Z", 50),
        ("silent since", "2023-12-20T12:00:00Z", 80),
    ];
    let (dir, admin, _link) = with_readings(&readings).await;

    // November is left out: for the month in which a device was first seen, its first reading is looked up.
    let since_then = &months()[2..];
    let before = reports(&admin, since_then).await;
    assert!(before.iter().all(|report| report.contains("silent since")), "{before:?}");

    database::execute(dir.path(), "DELETE FROM readings").await;
    assert_eq!(reports(&admin, since_then).await, before);
    admin.stop().await;
}

#[apply(test_on_both)]
async fn resent_reading_does_not_count_as_the_latest_in_usage_reports() {
    let (dir, admin, cluster) = enrolled().await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    let now = crate::site::now().0;
    let first = Millis(now - 2 * DAY).rfc3339();
    let ahead = Millis(now + 10 * DAY).rfc3339();
    let spooled = Millis(now - DAY).rfc3339();

    send(&mut link, &mut 1, &[("d", first.as_str(), 1_000), ("d", ahead.as_str(), 1_100)]).await;
    // The site is restored to an earlier day, and its clock is now correct.
    send(&mut link, &mut 1, &[("d", first.as_str(), 1_000)]).await;
    send(&mut link, &mut 3, &[("d", spooled.as_str(), 1_150)]).await;

    let ends = [Millis(now - 3 * DAY), Millis(now + DAY)];
    let cached = reports(&admin, &ends).await;
    database::execute(dir.path(), "UPDATE devices SET tally = NULL").await;
    assert_eq!(reports(&admin, &ends).await, cached);
    admin.stop().await;
}

/// Six readings a day of three devices: one that counts steadily, one that is reset, and one that is taken for another
/// device after its board is replaced.
fn thirty_days() -> Vec<(&'static str, String, u64)> {
    let start = "2023-11-20T01:00:00Z".parse::<Millis>().unwrap().0;
    let mut readings = vec![("seen once", Millis(start - DAY / 2).rfc3339(), 4_990)];
    for n in 0..180 {
        let at = Millis(start + n * DAY / 6).rfc3339();
        let reset = if n < 62 { 5_000 + 7 * n } else { 40 + 7 * (n - 62) };
        let parted = if n < 100 { ("former", 20_000 + 5 * n) } else { ("since", 30 + 5 * (n - 100)) };
        let totals = [("steady", 1_000 + 9 * n), ("reset", reset), parted];
        readings.extend(totals.map(|(device, total)| (device, at.clone(), total)));
    }
    readings
}

/// The reports on these readings at each stage: at first, after all are sent again, after late ones, after a
/// merge, after all are sent again, and after a split.
async fn reports_over_time(is_old: bool) -> Vec<Vec<String>> {
    let readings = thirty_days();
    let readings: Vec<_> = readings.iter().map(|(device, at, total)| (*device, &**at, *total)).collect();
    let (_dir, admin, mut link) = with_readings(&readings).await;
    let days = ["11-20", "11-27", "11-30", "12-01", "12-03", "12-06", "12-07", "12-31"];
    let days: [Millis; 8] = days.map(|day| format!("2023-{day}T00:00:00Z").parse().unwrap());
    if is_old {
        while compact(&admin.store, Millis(crate::site::now().0 + 100 * DAY)).await.unwrap() {}
    }

    let mut all = vec![reports(&admin, &days).await];
    send(&mut link, &mut 1, &readings).await;
    // Compaction keeps 102 of 541: the last of each device and day, the first two of each device, and three around the
    // reset.
    let left = if is_old { 102 } else { readings.len() as u64 };
    assert_eq!(admin.store.count_readings(None).await.unwrap(), left);
    all.push(reports(&admin, &days).await);

    let mut next = readings.len() as u64 + 1;
    let late = [
        ("steady", "2023-12-02T23:00:00Z", 1_698),
        ("reset", "2023-12-02T11:00:00Z", 127),
        ("reset", "2023-11-30T07:00:00Z", 5_430),
    ];
    send(&mut link, &mut next, &late).await;
    all.push(reports(&admin, &days).await);

    let joined = [
        news("former", &["former", "since"]),
        news("since", &[]),
        news("reset", &["reset", "seen once"]),
        news("seen once", &[]),
    ];
    let joined: Vec<Vec<u8>> = (next..).zip(joined).map(|(seq, news)| news_entry(seq, news)).collect();
    assert_eq!(received(link.batch(5, next, joined).await), next + 3);
    all.push(reports(&admin, &days).await);
    send(&mut link, &mut 1, &readings).await;
    all.push(reports(&admin, &days).await);

    let parted = vec![news_entry(next + 4, news("since", &["since"]))];
    assert_eq!(received(link.batch(5, next + 4, parted).await), next + 4);
    all.push(reports(&admin, &days).await);
    admin.stop().await;
    all
}

#[apply(slow_test_on_both)]
async fn bills_are_unchanged_when_old_readings_are_compacted() {
    let whole = reports_over_time(false).await;
    let thinned = reports_over_time(true).await;

    for (n, (whole, thinned)) in whole.iter().flatten().zip(thinned.iter().flatten()).enumerate() {
        assert_eq!(thinned, whole, "report {n}");
    }
}

#[apply(test_on_both)]
async fn days_whose_readings_cannot_be_compacted_do_not_block_compaction_of_later_days() {
    // A reading every quarter of an hour. For the first four days, two faces take turns.
    let start = "2023-11-20T00:05:00Z".parse::<Millis>().unwrap().0;
    let times: Vec<String> = (0..6 * 96).map(|n| Millis(start + n * DAY / 96).rfc3339()).collect();
    let face = |n: u64| if n < 4 * 96 && n.is_multiple_of(2) { "radio" } else { "cable" };
    let readings: Vec<_> = (0..).zip(&times).map(|(n, at)| (face(n), &**at, 1_000 + n)).collect();
    let (_dir, admin, mut link) = with_readings(&readings).await;
    let next = readings.len() as u64 + 1;
    let joined = vec![news_entry(next, news("cable", &["cable", "radio"]))];
    assert_eq!(received(link.batch(5, next, joined).await), next);

    while compact(&admin.store, Millis(crate::site::now().0 + 100 * DAY)).await.unwrap() {}
    // The fifth day keeps its first and last reading, and the sixth its last.
    assert_eq!(admin.store.count_readings(None).await.unwrap(), 4 * 96 + 3);
    admin.stop().await;
}

/// A seeded pseudo-random generator (xorshift).
struct XorShift(u64);

impl XorShift {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % bound
    }
}

/// A random entry: a reading of this day, a late one, one from a clock that is ahead, or news that merges or splits
/// devices.
fn any_entry(rng: &mut XorShift, seq: u64, day_ms: u64) -> Vec<u8> {
    let device = format!("d{}", rng.below(8));
    let other = format!("d{}", rng.below(7));

    let at_ms = match rng.below(24) {
        0 => return news_entry(seq, news(&other, &[&device, &other])),
        1 => return news_entry(seq, news(&device, &[&device])),
        2 => crate::site::now().0 + rng.below(10 * DAY),
        3..=6 => day_ms - rng.below(60 * DAY),
        // This clock is ahead by too little to count as wrong.
        _ if device == "d7" => crate::site::now().0 + rng.below(50_000),
        _ => day_ms + rng.below(DAY),
    };
    reading(seq, &device, &Millis(at_ms).rfc3339(), 1_000 + rng.below(100) * seq)
}

#[apply(slow_test_on_both)]
async fn reports_from_cached_tallies_equal_reports_from_the_readings() {
    let mut moments = months();
    moments.extend(["2023-12-17T07:00:00Z".parse().unwrap(), Millis(crate::site::now().0 + 20 * DAY)]);
    moments.sort_unstable();
    let rounds = std::env::var("QUIRE_ROUNDS").map_or(2, |rounds| rounds.parse().unwrap());

    for seed in 1..=rounds {
        let mut rng = XorShift(seed * 0x9e37_79b9);
        let mut next = 1;
        let (dir, admin, mut cluster) = enrolled().await;
        let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;

        for day in 0..120 {
            if day == 70 {
                assert!(revoke_site(&admin.store, "acme-berlin", crate::site::now()).await.unwrap());
                let code = admin.add_site("acme-berlin").await;
                cluster.enroll(&admin, &code).await;
                link = cluster.welcomed(admin.listen, 1, 5).await.0;
            }
            let day_ms = months()[1].0 + day * DAY;
            let batch = (next..next + 8).map(|seq| any_entry(&mut rng, seq, day_ms)).collect();
            next += 8;
            assert_eq!(received(link.batch(5, next - 8, batch).await), next - 1, "seed {seed}");
        }

        let cached = reports(&admin, &moments).await;
        database::execute(dir.path(), "DELETE FROM month_ends; UPDATE devices SET tally = NULL").await;
        for (cached, recomputed) in cached.iter().zip(reports(&admin, &moments).await) {
            assert_eq!(*cached, recomputed, "seed {seed}");
        }
        admin.stop().await;
    }
}

#[apply(test_on_both)]
async fn usage_in_sheets_and_feet_is_summed_separately_from_impressions() {
    let (_dir, admin, cluster) = enrolled().await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    let devices = [("a", None), ("b", Some("sheets")), ("c", Some("sheets")), ("d", Some("feet"))];

    let mut batch = Vec::new();
    for (at, printed) in [("2023-12-02T00:00:00Z", 0), ("2023-12-20T00:00:00Z", 100)] {
        for (device, unit) in devices {
            let mut entry = OutboxEntry::decode(&reading(batch.len() as u64 + 1, device, at, 0)[..]).unwrap();
            let counters = Counters {
                total: Some(5_000 + printed),
                mono: (device != "d").then_some(5_000 + printed),
                large_color: unit.is_none().then_some(70 + printed / 10),
                unit: unit.map(str::to_owned),
                ..Counters::default()
            };
            let mut reading = quire_proto::reading::Reading { counters, ..crate::site::reading(1) };
            // Only "c" has a mono count of its own, which is in impressions.
            for (field, source) in
                [("total", "1.3.1"), ("mono", if device == "c" { "1.3.2" } else { "1.3.1" })]
            {
                reading.sources.insert(format!("counters.{field}"), source.to_owned());
            }
            entry.row.as_mut().unwrap().reading = convert::encode(&reading);
            batch.push(entry.encode_to_vec());
        }
    }
    assert_eq!(received(link.batch(5, 1, batch).await), 8);

    let sums = admin.get("/api/v1/usage/sums?from=2023-12-01").await;
    let wanted = r#""devices":4,"silent":0,"used":{"total":100,"mono":200,"large_color":10,"unclassified":-100},"by_unit":{"impressions":100,"sheets":200,"other":{"feet":100}},"mono_sheets":100"#;
    assert!(sums.contains(wanted), "{sums}");

    let file = admin.get("/usage.csv?month=2023-12").await;
    for end in [
        ",id,large mono,large color,start large mono,start large color,end large mono,end large color,impressions,sheets,other units,mono sheets",
        ",a,,10,,70,,80,100,,,",
        ",b,,,,,,,,100,,100",
        ",c,,,,,,,,100,,",
        ",d,,,,,,,,,100 feet,",
    ] {
        assert!(file.lines().any(|line| line.contains(&format!("{end},"))), "no line has {end}: {file}");
    }

    let page = admin.get("/usage?month=2023-12").await;
    assert!(
        page.contains("<dt>Pages</dt><dd>100<") && page.contains("<dt>Monochrome</dt><dd>200 "),
        "{page}"
    );
    assert!(page.contains("<dt>Sheets</dt><dd>200 <small>100&nbsp;monochrome<"), "{page}");
}

#[apply(test_on_both)]
async fn large_fleet_shows_stale_usage_sums_on_the_usage_page_but_nowhere_else() {
    let (dir, admin, cluster) = enrolled().await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    let now = crate::site::now();
    let mut next = 1;

    let devices = Vec::from_iter((0..2_001).map(|n| format!("d{n}")));
    let first = Millis(now.0 - 1_000).rfc3339();
    for part in devices.chunks(500) {
        send(&mut link, &mut next, &Vec::from_iter(part.iter().map(|device| (&**device, &*first, 100))))
            .await;
    }
    quire_admin::sim::store_sums(&admin.store, now).await.unwrap();

    let month = &now.rfc3339()[..7];
    assert!(!admin.get(&format!("/usage?month={month}")).await.contains("Sums as of"));

    send(&mut link, &mut next, &[("d7", &now.rfc3339(), 177)]).await;
    // Neither a printer that is switched off nor the age of the sums makes the page compute them.
    let offline = DeviceNews { status: "offline".to_owned(), ..news("d8", &["d8"]) };
    assert_eq!(received(link.batch(5, next, vec![news_entry(next, offline)]).await), next);
    database::execute(dir.path(), "UPDATE ledger_sums SET computed_ms = computed_ms - 3600000").await;

    let page = admin.get(&format!("/usage?month={month}")).await;
    assert!(page.contains("Sums as of") && page.contains("<dt>Pages</dt><dd>0<"), "{page}");
    let sums = admin.get(&format!("/api/v1/usage/sums?month={month}")).await;
    assert!(sums.contains(r#""used":{"total":77,"#), "{sums}");
    admin.stop().await;
}

#[apply(test_on_both)]
async fn checks_page_of_a_large_fleet_lists_customers_and_leads_to_their_findings() {
    let (dir, admin, cluster) = enrolled().await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    let long_ago = Millis(crate::site::now().0 - 20 * 86_400_000).rfc3339();
    send(&mut link, &mut 1, &[("d1", &long_ago, 100), ("d2", &long_ago, 100)]).await;
    assert!(admin.get("/usage/checks").await.contains("Missing meter (2)"));

    database::execute(dir.path(), "UPDATE sites SET device_count = 10001").await;
    let mut changes = admin.store.subscribe_changes();
    while admin.get("/usage/checks").await.contains("being counted") {
        tokio::time::timeout(std::time::Duration::from_secs(60), changes.changed()).await.unwrap().unwrap();
    }

    let row = "kind=missing\">Missing meter</a></td>\n<td class=\"number\">2</td>";
    let page = admin.get("/usage/checks").await;
    assert!(page.contains("Checks by customer") && page.contains(row), "{page}");
    assert!(!admin.get("/usage/checks?kind=unpriced").await.contains(row));

    let link_target = page.split("<th scope=\"row\"><a href=\"").nth(1).unwrap().split('"').next().unwrap();
    for path in [link_target, "/usage/checks?all=true"] {
        assert!(admin.get(path).await.contains("Missing meter (2)"), "{path}");
    }
    admin.stop().await;
}

#[apply(test_on_both)]
async fn usage_page_from_stored_sums_lists_the_hundred_highest_lines() {
    let devices = Vec::from_iter((0..120).map(|n| format!("d{n}")));
    let mut readings = Vec::new();
    for (pages, device) in (0..).zip(&devices) {
        readings.push((device.as_str(), "2023-12-02T00:00:00Z", 100));
        readings.push((device.as_str(), "2023-12-10T00:00:00Z", 100 + pages));
    }
    let (_dir, admin, _link) = with_readings(&readings).await;
    quire_admin::sim::store_sums(&admin.store, "2023-12-20T00:00:00Z".parse().unwrap()).await.unwrap();

    let page = admin.get("/usage?month=2023-12").await;
    let links = page.split("/devices/d").skip(1);
    let listed: Vec<u32> = links
        .filter_map(|rest| rest.split(|letter: char| !letter.is_ascii_digit()).next()?.parse().ok())
        .collect();
    assert_eq!(listed, Vec::from_iter((20..120_u32).rev()));
    admin.stop().await;
}
