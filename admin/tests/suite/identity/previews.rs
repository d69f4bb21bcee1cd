//! Tests that the preview of a split or an undo shows what the site's update then does to the bill.

use prost::Message as _;
use quire_admin::equipment::{EquipmentEdit, set_equipment};
use quire_admin::store::accounts::AdminRole;
use quire_proto::convert;
use quire_proto::reading::{Counters, Facts, Reading};
use quire_proto::store::{OutboxEntry, ReadingRow};
use quire_proto::upstream::{JobSupport, ReportedDecision, SiteReport, StatusUpdate, from_site};

use super::news;
use crate::site::http::ConsoleClient;
use crate::site::{AdminFixture, MockSiteLink, database, enrolled, entry, now, received};
use crate::suite::site_jobs::connect;

const SITE: &str = "/sites/acme-berlin";

/// A connected site and an operator.
struct PreviewWorld {
    dir: tempfile::TempDir,
    admin: AdminFixture,
    link: MockSiteLink,
    client: ConsoleClient,
    seq: u64,
    start_ms: u64,
    decisions: Vec<ReportedDecision>,
}

impl PreviewWorld {
    async fn new() -> Self {
        let (dir, admin, cluster) = enrolled().await;
        let (link, _) = connect(&admin, &cluster, 5).await;
        let token = admin.add_token("ann", AdminRole::Operator, &[]).await;
        let client = ConsoleClient::new(&admin).with_token(&token);
        PreviewWorld { dir, admin, link, client, seq: 0, start_ms: now().0, decisions: Vec::new() }
    }

    async fn send(&mut self, entry: OutboxEntry) {
        self.seq += 1;
        let entry = OutboxEntry { seq: self.seq, ..entry }.encode_to_vec();
        assert_eq!(received(self.link.batch(5, self.seq, vec![entry]).await), self.seq);
    }

    /// Reports totals of a face, whose first letter stands for its serial number.
    async fn read(&mut self, device: &str, face: &str, totals: [u64; 2]) {
        for total in totals {
            let facts = Facts { serial: Some(format!("SN-{}", &face[..1])), ..Facts::default() };
            let counters = Counters { total: Some(total), ..Counters::default() };
            let reading = convert::encode(&Reading { facts: facts.into(), counters, ..Reading::default() });

            let template = OutboxEntry::decode(&entry(self.seq + 1)[..]).unwrap();
            let row = template.row.map(|row| ReadingRow {
                device: device.to_owned(),
                face: face.to_owned(),
                at_ms: self.start_ms + self.seq,
                reading,
                ..row
            });
            self.send(OutboxEntry { row, ..template }).await;
        }
    }

    /// Reports the decisions in force, and that a device now has these faces.
    async fn assign(&mut self, device: &str, faces: &[&str]) {
        let report = SiteReport { decisions: self.decisions.clone(), ..SiteReport::default() };
        let jobs = Some(JobSupport { kinds: vec!["identity".into()], ..JobSupport::default() });
        self.link.send(5, from_site::What::Status(StatusUpdate { jobs, report: Some(report) })).await;
        self.send(OutboxEntry { news: Some(news(1, device, faces)), ..OutboxEntry::default() }).await;
    }

    fn decide(&mut self, id: u64, what: &str, devices: &[&str]) {
        let at = quire_proto::id::Millis(self.start_ms + self.seq).rfc3339();
        let devices = devices.iter().map(|id| (*id).to_owned()).collect();
        self.decisions.push(ReportedDecision {
            id,
            at,
            by: "ann".into(),
            what: what.into(),
            devices,
            coded: None,
        });
    }

    /// The managed pages of this month.
    async fn billed(&self) -> i64 {
        let query = format!("GET /api/v1/usage?managed=yes&month={}", &now().rfc3339()[..7]);
        let lines = self.client.expect(200, &query, "").await;
        lines.as_array().unwrap().iter().map(|line| line["used"]["total"].as_i64().unwrap()).sum()
    }

    /// The page of a preview, which must change nothing.
    async fn preview(&self, action: &str, fields: &str) -> String {
        let before = self.billed().await;
        let page =
            self.client.send(&format!("POST {SITE}/{action}"), &format!("action={action}&{fields}")).await;
        assert!(page.status == 200 && page.text.contains(&format!("action=\"{SITE}/jobs\"")), "{page:?}");

        assert_eq!(self.billed().await, before);
        assert_eq!(self.client.expect(200, "GET /api/v1/jobs", "").await, serde_json::json!([]));
        page.text
    }

    /// The pages now and afterwards, as a preview shows them.
    async fn effect(&self, action: &str, fields: &str) -> Vec<i64> {
        let page = self.preview(action, fields).await;
        let cells = page.split("<td class=\"number\">").skip(1);
        cells.map(|cell| cell.split('<').next().unwrap().parse().unwrap()).collect()
    }
}

#[apply(test_on_both)]
async fn previews_of_a_device_split_and_its_undo_match_their_effect_on_the_bill() {
    let mut world = PreviewWorld::new().await;
    world.read("a", "a1", [1_000, 1_100]).await;
    world.read("a", "b1", [1_500, 1_520]).await;

    let page = world.client.send(&format!("GET {SITE}/devices/a/identity"), "").await.text;
    assert_eq!(page.matches(&format!("action=\"{SITE}/split\"")).count(), 2, "{page}");
    for face in ["a1", "b1"] {
        assert_eq!(world.effect("split", &format!("target=a&detail={face}")).await, [520, 120]);
    }
    world.client.expect(303, &format!("POST {SITE}/split"), "target=a&detail=unknown").await;

    world.decide(7, "split `b1` from device a", &["b"]);
    world.assign("b", &["b1"]).await;
    assert_eq!(world.billed().await, 120);
    let page = world.client.send(&format!("GET {SITE}/duplicates"), "").await.text;
    assert!(page.contains(&format!("action=\"{SITE}/undo\"")), "{page}");
    assert_eq!(world.effect("undo", "target=7").await, [120, 520]);
    world.client.expect(303, &format!("POST {SITE}/undo"), "target=8").await;

    world.assign("a", &["a1", "b1"]).await;
    assert_eq!(world.billed().await, 520);
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn preview_of_undoing_a_merge_bills_the_former_devices_with_their_contracts() {
    let mut world = PreviewWorld::new().await;
    world.read("a", "a1", [1_000, 1_100]).await;
    world.read("b", "b1", [1_300, 1_320]).await;
    world.read("b", "b2", [1_320, 1_323]).await;
    world.read("c", "c1", [1_600, 1_604]).await;
    for (device, managed) in [("a", true), ("c", false)] {
        let edit = EquipmentEdit { managed: Some(managed), equipment_id: Some(format!("EQ-{device}")) };
        set_equipment(&world.admin.store, &[("acme-berlin".to_owned(), device.to_owned())], &edit)
            .await
            .unwrap();
    }

    world.decide(7, "merged devices b and a", &["a"]);
    world.assign("a", &["a1", "b1", "b2"]).await;
    world.decide(8, "merged devices a and c", &["a"]);
    world.decide(9, "settled `shared/serial:A` as it stands", &["a"]);
    world.assign("a", &["a1", "b1", "b2", "c1"]).await;

    assert!(world.preview("undo", "target=9").await.contains("billed as before"));
    assert!(world.preview("undo", "target=7").await.contains("cannot be shown: a later decision"));
    assert_eq!(world.effect("undo", "target=8").await, [604, 323]);
    assert_eq!(world.effect("split", "target=a&detail=c1").await, [604, 323]);

    world.decisions.truncate(1);
    world.assign("c", &["c1"]).await;
    assert_eq!(world.billed().await, 323);

    // The second printer got a new network card after the merge.
    world.read("a", "b3", [1_330, 1_340]).await;
    assert_eq!(world.effect("undo", "target=7").await, [340, 140]);
    world.assign("b", &["b1", "b2", "b3"]).await;
    assert_eq!(world.billed().await, 140);
    world.admin.stop().await;
}

#[apply(test_on_sqlite)]
async fn undo_of_a_pre_upgrade_device_merge_is_previewed_only_if_it_joined_two_identities() {
    let mut world = PreviewWorld::new().await;
    world.read("a", "a1", [1_000, 1_100]).await;
    world.read("b", "b1", [1_300, 1_320]).await;
    world.read("c", "c1", [1_600, 1_604]).await;

    for (id, other, faces) in [(7, "b", ["a1", "b1"]), (8, "c", ["a1", "c1"])] {
        world.decide(id, &format!("merged devices a and {other}"), &["a"]);
        world.assign("a", &faces).await;
        database::execute(world.dir.path(), "UPDATE reading_origins SET former_devices = NULL").await;
        match id {
            7 => assert_eq!(world.effect("undo", "target=7").await, [324, 124]),
            _ => assert!(world.preview("undo", "target=8").await.contains("cannot be shown")),
        }
    }
    world.admin.stop().await;
}

#[apply(test_on_sqlite)]
async fn device_change_preview_names_its_devices_and_warns_of_merging_different_printers() {
    let mut world = PreviewWorld::new().await;
    world.read("a", "a1", [100, 110]).await;
    world.read("b", "b1", [130, 132]).await;
    world.read("c", "a2", [111, 112]).await;

    let page = world.preview("merge", "target=a&target=b").await;
    for text in
        ["Serial number SN-a", "Serial number SN-b", "total meter 132", "They differ in: serial number."]
    {
        assert!(page.contains(text), "{text} in {page}");
    }
    assert!(!world.preview("merge", "target=a&target=c").await.contains("different printers"));

    world.read("b", "d1", [150, 152]).await;
    let page = world.preview("split", "target=b&detail=d1").await;
    assert!(page.contains("split off</b><span class=\"quiet\">Serial number SN-d"), "{page}");

    let marking = "preview=true&managed=false&device=acme-berlin/a";
    let page = world.client.send("POST /equipment/managed", marking).await.text;
    assert!(page.contains("SN-a, acme-berlin"), "{page}");
    world.admin.stop().await;
}
