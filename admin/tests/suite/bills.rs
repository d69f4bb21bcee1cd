//! Tests of the bills of final months: they never change, and they add up to what was printed, whatever
//! arrives late.

use prost::Message as _;
use prost::bytes::Bytes;
use quire_admin::billing::bills::finalize_month;
use quire_admin::billing::report::{usage, usage_sums};
use quire_admin::billing::usage::UsageLine;
use quire_admin::model::period::Period;
use quire_admin::sim::{EnrolledSite, SiteStream};
use quire_admin::sites::revoke_site;
use quire_admin::store::AdminStore;
use quire_proto::convert;
use quire_proto::id::Millis;
use quire_proto::reading::{Counters, Facts, Reading};
use quire_proto::store::{DeviceNews, OutboxEntry};

use crate::site::AdminFixture;

const DECEMBER: [&str; 2] = ["2023-12-01", "2024-01-01"];
const JANUARY: [&str; 2] = ["2024-01-01", "2024-02-01"];
const FEBRUARY: [&str; 2] = ["2024-02-01", "2024-03-01"];
const MARCH: [&str; 2] = ["2024-03-01", "2024-04-01"];

/// Parses a UTC time such as `2024-01-05T07:00`, or a date, which means midnight.
pub(super) fn at(text: &str) -> Millis {
    let time = if text.contains('T') { format!("{text}:00Z") } else { format!("{text}T00:00:00Z") };
    time.parse().unwrap()
}

/// A Web Admin with one site. The test supplies the time.
pub(super) struct BillingFixture {
    pub(super) dir: tempfile::TempDir,
    pub(super) store: AdminStore,
    site: EnrolledSite,
    pub(super) stream: SiteStream,
    pub(super) next_seq: u64,
}

impl BillingFixture {
    pub(super) async fn new() -> BillingFixture {
        let dir = tempfile::tempdir().unwrap();
        let store = crate::site::open(dir.path()).await;
        let start = at("2023-12-05T08:00");
        assert!(!finalize_month(&store, start).await.unwrap(), "no site is enrolled");
        let site = EnrolledSite::new(&store, "acme", &[7; 16], start).await.unwrap();
        let stream = site.open((1, 5), 0, start).await.unwrap().0;
        BillingFixture { dir, store, site, stream, next_seq: 1 }
    }

    /// Starts a server on its database. That ends the site's stream, so it opens another.
    pub(super) async fn serve(&mut self) -> crate::site::AdminFixture {
        let admin = crate::site::AdminFixture::start(self.dir.path()).await;
        self.stream = self.site.open((1, 6), 0, at("2023-12-11")).await.unwrap().0;
        admin
    }

    pub(super) async fn store_entry(&mut self, now: &str, entry: OutboxEntry) {
        let entry = Bytes::from(OutboxEntry { seq: self.next_seq, ..entry }.encode_to_vec());
        assert_eq!(self.stream.store_batch(self.next_seq, &[entry], at(now)).await.unwrap(), self.next_seq);
        self.next_seq += 1;
    }

    /// Sends readings that arrive at `now`. Each is a device, the time when it was read, and its total.
    async fn read(&mut self, now: &str, readings: &[(&str, &str, u64)]) {
        self.deliver(now, readings, false).await;
    }

    /// Like [`Self::read`]. `late` marks readings by a node that no longer owns their unit.
    async fn deliver(&mut self, now: &str, readings: &[(&str, &str, u64)], late: bool) {
        for (device, read, total) in readings {
            let counters = Counters { total: Some(*total), ..Counters::default() };
            let reading = Reading { counters, ..crate::site::reading(1) };
            self.deliver_one(now, device, device, read, late, &reading).await;
        }
    }

    /// Sends a reading that arrives at the time when it was read.
    pub(super) async fn send_reading(&mut self, read: &str, device: &str, reading: &Reading) {
        self.deliver_one(read, device, device, read, false, reading).await;
    }

    /// Sends a reading of `device` by one of its agents. Each agent has its own face and address.
    async fn deliver_one(
        &mut self,
        now: &str,
        device: &str,
        agent: &str,
        read: &str,
        late: bool,
        reading: &Reading,
    ) {
        let mut entry = OutboxEntry::decode(&crate::site::entry(self.next_seq)[..]).unwrap();
        let row = entry.row.as_mut().unwrap();
        row.device = device.to_owned();
        row.face = format!("face of {agent}");
        row.at_ms = at(read).0;
        row.late = late;
        row.reading = convert::encode(reading);
        row.address = format!("127.2.0.{}", agent.bytes().next().unwrap());

        self.store_entry(now, entry).await;
    }

    /// Sends a reading of a press by its "engine" or its "controller".
    async fn read_press(&mut self, read: &str, device: &str, agent: &str, mono: u64, color: u64) {
        let model = format!("AccurioPrint C4065{}", if agent == "controller" { " IC-607" } else { "" });
        let facts = Facts { model: Some(model), serial: Some("ACC2011".to_owned()), ..Facts::default() };
        let counters = Counters {
            total: Some(mono + color),
            mono: Some(mono),
            color: Some(color),
            ..Counters::default()
        };
        let reading = Reading { facts: facts.into(), counters, ..Reading::default() };

        self.deliver_one(read, device, agent, read, false, &reading).await;
    }

    /// The site reports that `device` now has the faces of the devices in `faces_of`.
    pub(super) async fn send_news(&mut self, now: &str, device: &str, faces_of: &[&str]) {
        let faces = faces_of.iter().map(|device| format!("face of {device}")).collect();
        let news = DeviceNews { device: device.to_owned(), faces, ..DeviceNews::default() };
        self.store_entry(now, OutboxEntry { news: Some(news), ..OutboxEntry::default() }).await;
    }

    /// The site reports that `new` has taken the address of `old` at `since`. It may have retired `old` too.
    pub(super) async fn send_successor(&mut self, since: &str, old: &str, new: &str, is_retired: bool) {
        let news = DeviceNews {
            device: old.to_owned(),
            faces: vec![format!("face of {old}")],
            status: "offline".to_owned(),
            replaced_by: new.to_owned(),
            replaced_at_ms: at(since).0,
            expired_at_ms: if is_retired { at(since).0 } else { 0 },
            ..DeviceNews::default()
        };
        self.store_entry(since, OutboxEntry { news: Some(news), ..OutboxEntry::default() }).await;
    }

    /// The site reports that a device has expired, and is no longer reported.
    async fn expire(&mut self, now: &str, device: &str, since: &str) {
        let faces = vec![format!("face of {device}")];
        let expired_at_ms = at(since).0;
        let news = DeviceNews { device: device.to_owned(), faces, expired_at_ms, ..DeviceNews::default() };
        self.store_entry(now, OutboxEntry { news: Some(news), ..OutboxEntry::default() }).await;
    }

    /// Finalizes the next month that is due at `now`. Returns whether there was one.
    pub(super) async fn end_month(&self, now: &str) -> bool {
        finalize_month(&self.store, at(now)).await.unwrap()
    }

    async fn report(&self, month: [&str; 2]) -> Vec<UsageLine> {
        report(&self.store, None, month).await
    }

    /// Each device's id, its usage, and whether that is final.
    async fn totals(&self, month: [&str; 2]) -> Vec<(String, i64, bool)> {
        totals(self.report(month).await)
    }
}

async fn report(store: &AdminStore, site: Option<&str>, [from, to]: [&str; 2]) -> Vec<UsageLine> {
    usage(store, site, Period { from: at(from), to: at(to) }, None, 100).await.unwrap()
}

fn totals(lines: Vec<UsageLine>) -> Vec<(String, i64, bool)> {
    lines.into_iter().map(|line| (line.id, line.used.total.unwrap(), line.is_final)).collect()
}

pub(super) async fn enroll(store: &AdminStore, now: Millis) -> SiteStream {
    let enrolled = EnrolledSite::new(store, "acme", &[7; 16], now).await.unwrap();
    enrolled.open((1, 5), 0, now).await.unwrap().0
}

fn line(id: &str, used: i64, is_final: bool) -> (String, i64, bool) {
    (id.to_owned(), used, is_final)
}

#[apply(test_on_both)]
async fn final_months_bill_never_changes_and_late_readings_are_billed_in_the_next() {
    let mut world = BillingFixture::new().await;
    world.read("2023-12-20T13:00", &[("d", "2023-12-02", 1_000), ("d", "2023-12-20", 1_500)]).await;
    assert!(!world.end_month("2024-01-04T23:59").await);
    assert_eq!(world.totals(DECEMBER).await, [line("d", 500, false)]);

    assert!(world.end_month("2024-01-05").await && !world.end_month("2024-01-05").await);
    let billed = world.report(DECEMBER).await;
    assert_eq!((billed.len(), billed[0].used.total, billed[0].is_final), (1, Some(500), true));

    // This also holds if the site is enrolled again in between.
    assert!(revoke_site(&world.store, "acme", at("2024-01-05T07:00")).await.unwrap());
    world.stream = enroll(&world.store, at("2024-01-05T08:00")).await;
    let spooled = [
        ("d", "2023-12-30", 1_700),
        ("new", "2023-12-22", 50),
        ("new", "2023-12-30", 90),
        ("d", "2024-01-05", 1_800),
        ("d", "2023-12-25", 1_600),
    ];
    world.read("2024-01-05T09:00", &spooled).await;
    assert_eq!(world.totals(JANUARY).await, [line("d", 300, false), line("new", 40, false)]);
    let start = world.report(JANUARY).await.remove(0).start;
    assert_eq!(start.counters.total, Some(1_500), "where the last bill ended");

    // The Web Admin's clock goes back.
    assert!(!world.end_month("2023-12-28").await);
    assert_eq!(format!("{:?}", world.report(DECEMBER).await), format!("{billed:?}"));
    world.store.close().await;
}

#[apply(test_on_both)]
async fn spooled_readings_are_not_taken_as_a_counter_reset_when_the_sites_clock_is_ahead() {
    let mut world = BillingFixture::new().await;
    world.read("2023-12-10T10:00", &[("d", "2023-12-10T10:05", 10_000)]).await;
    world.read("2023-12-20T10:00", &[("d", "2023-12-20T10:05", 10_600)]).await;
    world
        .deliver("2023-12-20T10:01", &[("d", "2023-12-11", 10_000), ("d", "2023-12-12", 10_100)], true)
        .await;
    world.read("2023-12-20T11:00", &[("d", "2023-12-20T11:05", 10_650)]).await;

    let billed = world.report(DECEMBER).await.remove(0);
    assert_eq!((billed.used.total, billed.resets), (Some(650), 0));
    world.store.close().await;
}

#[apply(test_on_both)]
async fn spooled_readings_with_a_guessed_time_cause_no_counter_reset_in_a_device_merge() {
    let mut world = BillingFixture::new().await;
    let read = [("radio", "2023-12-09", 10_000), ("d", "2023-12-10", 10_000), ("d", "2023-12-19", 12_950)];
    world.read("2023-12-20T01:00", &[&read[..], &[("d", "2023-12-20", 13_000)]].concat()).await;
    let spooled = [("d", "2023-12-19T23:59", 10_100), ("d", "2023-12-19T23:59", 10_200)];
    world.deliver("2023-12-20T02:00", &spooled, true).await;

    world.send_news("2023-12-21", "d", &["d", "radio"]).await;
    assert_eq!(world.totals(DECEMBER).await, [line("d", 3_000, false)]);
    world.store.close().await;
}

#[apply(test_on_both)]
async fn late_readings_of_an_expired_device_are_billed_once() {
    let mut world = BillingFixture::new().await;
    let before = [("d", "2023-12-02", 1_000), ("d", "2023-12-10", 1_500), ("gone", "2023-12-03", 7)];
    world.read("2023-12-10T13:00", &before).await;
    assert!(world.end_month("2024-01-05").await);

    let late = [("d", "2023-12-15", 1_700), ("new", "2023-12-12", 50), ("new", "2023-12-14", 90)];
    world.read("2024-01-06", &late).await;
    for device in ["d", "gone", "new"] {
        world.expire("2024-01-06", device, "2023-12-29").await;
    }
    world.read("2024-01-20", &[("other", "2024-01-20", 1)]).await;
    assert!(world.end_month("2024-02-05").await);

    assert_eq!(
        world.totals(JANUARY).await,
        [line("d", 200, true), line("new", 40, true), line("other", 0, true)]
    );
    assert_eq!(world.totals(FEBRUARY).await, [line("other", 0, false)]);
    world.store.close().await;
}

#[apply(test_on_both)]
async fn billing_months_are_finalized_one_by_one_after_a_long_downtime() {
    let mut world = BillingFixture::new().await;
    world.read("2023-12-20T13:00", &[("d", "2023-12-02", 1_000), ("d", "2023-12-20", 1_500)]).await;
    assert!(world.end_month("2024-03-10").await);
    assert!(!world.end_month("2024-03-10").await, "no device was read since: the clock may be wrong");

    world.read("2024-03-10T01:00", &[("d", "2024-01-15", 1_900), ("d", "2024-03-08", 2_500)]).await;
    assert!(world.end_month("2024-03-10T02:00").await && world.end_month("2024-03-10T02:00").await);
    assert!(!world.end_month("2024-03-10T02:00").await);

    for (month, used, is_final) in
        [(DECEMBER, 500, true), (JANUARY, 400, true), (FEBRUARY, 0, true), (MARCH, 600, false)]
    {
        assert_eq!(world.totals(month).await, [line("d", used, is_final)]);
    }
    world.store.close().await;
}

#[apply(test_on_both)]
async fn pages_billed_twice_are_set_off_against_later_usage() {
    let mut world = BillingFixture::new().await;
    let readings = [
        ("cable", "2023-12-02T01:00", 1_000),
        ("radio", "2023-12-02T02:00", 1_000),
        ("cable", "2023-12-20T01:00", 1_100),
        ("radio", "2023-12-20T02:00", 1_100),
    ];
    world.read("2023-12-20T13:00", &readings).await;
    assert!(world.end_month("2024-01-05").await);
    let december = [line("cable", 100, true), line("radio", 100, true)];
    assert_eq!(world.totals(DECEMBER).await, december);

    world.send_news("2024-01-10", "cable", &["cable", "radio"]).await;
    world.read("2024-01-20T13:00", &[("cable", "2024-01-20", 1_150)]).await;
    assert!(world.end_month("2024-02-05").await);
    world.read("2024-02-10T13:00", &[("cable", "2024-02-10", 1_230)]).await;

    assert_eq!(world.totals(DECEMBER).await, december);
    assert_eq!(world.totals(JANUARY).await, [line("cable", 0, true)]);
    assert_eq!(world.totals(FEBRUARY).await, [line("cable", 30, false)], "230 in all");
    world.store.close().await;
}

#[apply(test_on_both)]
async fn pages_billed_for_a_print_controller_are_set_off_after_the_merge() {
    // Either id may be the older one, and the engine's next reading may arrive before or after the merge.
    for (kept, is_read_first) in
        [("engine", false), ("engine", true), ("controller", false), ("controller", true)]
    {
        let mut world = BillingFixture::new().await;
        for (read, agent, mono, color) in [
            ("2023-12-06T01:00", "engine", 9_000, 5_000),
            ("2023-12-06T02:00", "controller", 2_000, 1_000),
            ("2023-12-20T01:00", "engine", 9_110, 5_050),
            ("2023-12-20T02:00", "controller", 2_100, 1_040),
        ] {
            world.read_press(read, agent, agent, mono, color).await;
        }
        assert!(world.end_month("2024-01-05").await);
        assert_eq!(world.totals(DECEMBER).await, [line("controller", 140, true), line("engine", 160, true)]);
        let december = format!("{:?}", world.report(DECEMBER).await);

        world.read_press("2024-01-08", "controller", "controller", 2_120, 1_050).await;
        if is_read_first {
            world.read_press("2024-01-10", kept, "engine", 9_140, 5_070).await;
        }
        world.send_news("2024-01-10", kept, &["engine", "controller"]).await;
        world.read_press("2024-01-20", kept, "engine", 9_160, 5_080).await;
        assert!(world.end_month("2024-02-05").await);
        world.read_press("2024-02-10", kept, "engine", 9_400, 5_200).await;

        assert_eq!(format!("{:?}", world.report(DECEMBER).await), december);
        // The engine counted 400 and 200 in all, of which December billed 210 and 90.
        for (month, wanted) in [(JANUARY, [0, 0, 0]), (FEBRUARY, [300, 190, 110])] {
            let lines = world.report(month).await;
            let [UsageLine { id, used, resets, .. }] = &lines[..] else { panic!("{lines:?}") };
            let billed = (id.as_str(), [used.total, used.mono, used.color], *resets);
            assert_eq!(billed, (kept, wanted.map(Some), 0), "{month:?}, read first: {is_read_first}");
        }
        world.store.close().await;
    }
}

#[apply(test_on_both)]
async fn mono_usage_is_summed_in_sheets_or_impressions_as_it_was_counted() {
    let mut world = BillingFixture::new().await;
    // The third one comes late. From the fourth on, the vendor's total in impressions is read.
    for (read, total, unit) in [
        ("2023-12-06", 500, Some("sheets")),
        ("2024-01-03", 600, Some("sheets")),
        ("2023-12-30", 540, Some("sheets")),
        ("2024-01-10", 9_000, None),
        ("2024-01-20", 9_150, None),
        ("2024-02-02", 9_200, None),
    ] {
        let count = Some(total);
        let source = if unit.is_some() { "1.3.1" } else { "1.3.2" };
        let counters =
            Counters { total: count, mono: count, unit: unit.map(str::to_owned), ..Counters::default() };
        let sources = ["counters.total", "counters.mono"].map(|field| (field.to_owned(), source.to_owned()));
        let reading = Reading { counters, sources: sources.into_iter().collect(), ..Reading::default() };
        world.deliver_one("2024-02-03", "d", "d", read, false, &reading).await;
    }

    for (month, impressions, sheets) in
        [(DECEMBER, None, Some(40)), (JANUARY, Some(150), Some(60)), (FEBRUARY, Some(50), None)]
    {
        let period = Period { from: at(month[0]), to: at(month[1]) };
        let sum = usage_sums(&world.store, None, period).await.unwrap().remove(0);
        assert_eq!((sum.used.total, sum.by_unit.sheets), (impressions, sheets), "{month:?}");
        assert_eq!((sum.used.mono, sum.mono_sheets), (impressions, sheets), "{month:?}");
    }
    world.store.close().await;
}

#[apply(test_on_both)]
async fn device_merge_credits_no_duplicate_usage_from_before_the_first_bill() {
    let mut world = BillingFixture::new().await;
    // The bills of the site begin with December.
    for (day, total) in [("2023-11-10", 1_000), ("2023-11-29", 3_000), ("2023-12-04", 3_500)] {
        let one = format!("{day}T01:00");
        let other = format!("{day}T02:00");
        world.read("2023-12-05T09:00", &[("cable", &one, total), ("radio", &other, total)]).await;
    }
    assert!(world.end_month("2024-01-05").await);
    assert_eq!(world.totals(DECEMBER).await, [line("cable", 500, true), line("radio", 500, true)]);

    world.send_news("2024-01-10", "cable", &["cable", "radio"]).await;
    world.read("2024-01-20T13:00", &[("cable", "2024-01-20", 4_700)]).await;
    assert_eq!(world.totals(JANUARY).await, [line("cable", 700, false)], "1,700 since December began");
    world.store.close().await;
}

#[apply(test_on_both)]
async fn devices_split_after_their_bill_are_billed_separately_from_then_on() {
    let mut world = BillingFixture::new().await;
    let readings = [
        ("d1", "2023-12-02T12:00", 5_000),
        ("d1", "2023-12-03T12:00", 5_100),
        ("d2", "2023-12-04T12:00", 10),
        ("d2", "2023-12-05T12:00", 60),
    ];
    world.read("2023-12-05T13:00", &readings).await;
    world.send_news("2023-12-28", "d1", &["d1", "d2"]).await;
    assert!(world.end_month("2024-01-05").await);
    assert_eq!(world.totals(DECEMBER).await, [line("d1", 150, true)]);

    world.send_news("2024-01-10", "d2", &["d2"]).await;
    world.read("2024-01-12T13:00", &[("d1", "2024-01-12", 5_130), ("d2", "2024-01-12", 85)]).await;
    assert_eq!(world.totals(JANUARY).await, [line("d1", 30, false), line("d2", 25, false)]);
    assert_eq!(world.totals(DECEMBER).await, [line("d1", 150, true)]);
    world.store.close().await;
}

/// A site may have collected readings for weeks before anybody enrolled it.
#[apply(test_on_both)]
async fn late_enrolled_site_shows_earlier_usage_without_changing_final_bills() {
    let mut world = BillingFixture::new().await;
    world.read("2023-12-20T13:00", &[("d", "2023-12-06", 1_000), ("d", "2023-12-20", 1_500)]).await;
    assert!(world.end_month("2024-01-05").await);

    let now = at("2024-01-10");
    let later = EnrolledSite::new(&world.store, "later", &[8; 16], now).await.unwrap();
    world.stream = later.open((1, 5), 0, now).await.unwrap().0;
    world.next_seq = 1;
    let backlog = [("e", "2023-12-27", 10), ("e", "2023-12-30", 40), ("e", "2024-01-09", 100)];
    world.read("2024-01-10T01:00", &backlog).await;
    for (month, used) in [(DECEMBER, 30), (JANUARY, 60)] {
        assert_eq!(totals(report(&world.store, Some("later"), month).await), [line("e", used, false)]);
    }
    assert_eq!(world.totals(DECEMBER).await, [line("d", 500, true)], "as it was sent");

    assert!(world.end_month("2024-02-05").await);
    // The site's bills begin with January. That also holds for a device that is first reported after January is final.
    let spooled =
        [("f", "2023-12-27", 5), ("f", "2023-12-30", 15), ("f", "2024-01-20", 45), ("f", "2024-02-05", 50)];
    world.read("2024-02-05T01:00", &spooled).await;
    let february = report(&world.store, Some("later"), FEBRUARY).await;
    assert_eq!(totals(february), [line("e", 0, false), line("f", 35, false)]);
    world.store.close().await;
}

#[apply(test_on_both)]
async fn month_that_ended_during_downtime_is_not_finalized_before_sites_can_report() {
    let mut world = BillingFixture::new().await;
    world.read("2023-12-20T13:00", &[("d", "2023-12-06", 1_000), ("d", "2023-12-20", 1_500)]).await;
    world.store.close().await;

    let admin = AdminFixture::start(world.dir.path()).await;
    assert_eq!(totals(report(&admin.store, None, DECEMBER).await), [line("d", 500, false)]);
    admin.stop().await;
}
