//! Roll-outs to mock sites on real links. The tests let time pass by advancing the roll-out with a later clock.

use prost::Message as _;
use quire_admin::releases::add_release;
use quire_admin::releases::rollout::advance_rollout;
use quire_admin::sites::check_billing_hold;
use quire_admin::store::accounts::AdminRole;
use quire_proto::convert;
use quire_proto::id::Millis;
use quire_proto::reading::{Reading, Status};
use quire_proto::store::{OutboxEntry, ReadingRow};
use quire_proto::upstream::{
    JobSupport, ReportedNode, ReportedNodeUpdate, ReportedUpdate, SiteReport, StatusUpdate, from_site, job,
};
use quire_release::SignedManifest;
use serde_json::{Value, json};

use super::{DAY_MS, PLATFORM, install_links, release_directory, start_with_release};
use crate::site::http::ConsoleClient;
use crate::site::receivers::eventually;
use crate::site::{AdminFixture, MockSiteCluster, MockSiteLink, database, entry, now, reading, received};
use crate::suite::site_jobs::{connect_knowing, next_job};

const EPOCH: u64 = 5;

/// A site with one node and one printer.
struct UpdatingSite {
    link: MockSiteLink,
    seq: u64,
    job: String,
    version: &'static str,
    is_enabled: bool,
    denied: Vec<String>,
}

impl UpdatingSite {
    async fn read(&mut self, status: Status) {
        self.read_printer("d1", status).await;
    }

    async fn read_printer(&mut self, device: &str, status: Status) {
        self.seq += 1;
        let template = OutboxEntry::decode(&entry(self.seq)[..]).unwrap();
        let reading = convert::encode(&Reading { status: Some(status), ..reading(1) });
        let row = template.row.map(|row| ReadingRow { device: device.to_owned(), reading, ..row });
        let batch = vec![OutboxEntry { row, ..template }.encode_to_vec()];
        assert_eq!(received(self.link.batch(EPOCH, self.seq, batch).await), self.seq);
    }

    async fn report(&mut self, state: &str) {
        if state == "updated" {
            self.version = "0.4.0";
        }

        let name = "n1".to_owned();
        let version = self.version.to_owned();
        let state = state.to_owned();
        let nodes =
            vec![ReportedNode { name: name.clone(), version: version.clone(), ..ReportedNode::default() }];
        let node = ReportedNodeUpdate {
            name,
            enabled: self.is_enabled,
            platform: PLATFORM.to_owned(),
            version,
            state: state.clone(),
            detail: String::new(),
        };
        let update = ReportedUpdate {
            job: self.job.clone(),
            state,
            detail: "<b>its words".to_owned(),
            nodes: vec![node],
            ..ReportedUpdate::default()
        };
        let jobs = JobSupport {
            kinds: vec!["update".to_owned()],
            denied: self.denied.clone(),
            ..JobSupport::default()
        };

        let report = SiteReport { nodes, update: Some(update), ..SiteReport::default() };
        self.link
            .send(EPOCH, from_site::What::Status(StatusUpdate { jobs: Some(jobs), report: Some(report) }))
            .await;
    }

    /// Takes an update job, and reports this state.
    async fn update(&mut self, state: &str) {
        let sent = next_job(&mut self.link).await;
        let Some(job::What::Update(update)) = sent.what else { panic!("{sent:?}") };
        let signed = SignedManifest {
            manifest: update.manifests[0].manifest.to_vec(),
            signature: update.manifests[0].signature.to_vec(),
        };
        assert_eq!((update.cancel, signed.parse().unwrap().version.to_string()), (false, update.version));

        self.job = sent.id;
        self.report(state).await;
    }

    async fn cancel(&mut self) {
        assert!(
            matches!(next_job(&mut self.link).await.what, Some(job::What::Update(update)) if update.cancel)
        );
        self.report("cancelled").await;
    }
}

struct RolloutWorld {
    dir: tempfile::TempDir,
    admin: AdminFixture,
    root: ConsoleClient,
}

impl RolloutWorld {
    async fn new() -> Self {
        let (dir, admin, root) = start_with_release().await;
        RolloutWorld { dir, admin, root }
    }

    /// A site that cannot update itself.
    async fn old_site(&self, name: &str) -> UpdatingSite {
        let mut cluster = MockSiteCluster::new(name.as_bytes()[0], 1);
        cluster.enroll(&self.admin, &self.admin.add_site(name).await).await;
        let link = connect_knowing(&self.admin, &cluster, &["read"]).await;
        UpdatingSite {
            link,
            seq: 0,
            job: String::new(),
            version: "0.3.0",
            is_enabled: true,
            denied: Vec::new(),
        }
    }

    async fn site_with(&self, name: &str, change: fn(&mut UpdatingSite)) -> UpdatingSite {
        let mut site = self.old_site(name).await;
        change(&mut site);
        site.report("none").await;
        site.read(Status::Idle).await;
        site
    }

    async fn site(&self, name: &str) -> UpdatingSite {
        self.site_with(name, |_| ()).await
    }

    async fn start(&self, canaries: &[&str]) {
        let body = json!({"version": "0.4.0", "canaries": canaries, "wave_size": 2});
        self.root.expect(201, "POST /api/v1/rollout", &body.to_string()).await;
    }

    async fn act(&self, status: u16, action: &str) {
        self.root
            .expect(status, "POST /api/v1/rollout/actions", &json!({"action": action}).to_string())
            .await;
    }

    /// Marks all printers as offline without a reading, as a site's news does.
    async fn find_printers_offline(&self) {
        database::execute(self.dir.path(), "UPDATE devices SET status = 'offline'").await;
    }

    /// Gives all sites to one customer, and adds a destination for it and one for all. Returns a client of that customer.
    async fn subscribe(&self) -> ConsoleClient {
        let sell = "UPDATE sites SET customer = (SELECT key FROM customers WHERE name = 'Other')";
        database::execute(self.dir.path(), sell).await;

        let insert = "INSERT INTO destinations (id, name, kind, address, allow_internal, all_customers, sends,
                                                send_cleared, format, not_before_ms, lease, lease_until_ms)
            VALUES ('dealer', 'dealer', 'mail', 'a@example.org', 0, 1, 'alerts', 1, 'csv', 9000000000000, 't', 9000000000000),
                   ('other', 'other', 'mail', 'b@example.org', 0, 0, 'alerts', 1, 'csv', 9000000000000, 't', 9000000000000);
            INSERT INTO destination_customers (owner, customer) SELECT 'other', key FROM customers WHERE name = 'Other'";
        database::execute(self.dir.path(), insert).await;

        let token = self.admin.add_token("other", AdminRole::Admin, &["Other"]).await;
        ConsoleClient::new(&self.admin).with_token(&token)
    }

    /// Checks that the rule has the only alert, that its gauge agrees, and that only the dealer is notified.
    async fn assert_alert(&self, customer: &ConsoleClient, rule: &str, gauge: &str, is_open: bool) {
        let state = if is_open { "open" } else { "cleared" };
        eventually(state, async || {
            let alerts = self.root.expect(200, "GET /api/v1/alerts?state=all", "").await;
            (alerts[0]["name"] == rule && alerts[0]["state"] == state && alerts[1].is_null()).then_some(())
        })
        .await;

        let metrics = self.root.send("GET /metrics", "").await.text;
        assert!(metrics.contains(&format!("\n{gauge} {}\n", u8::from(is_open))), "{metrics}");

        let queued = self.root.expect(200, "GET /api/v1/deliveries", "").await;
        let destinations: Vec<&Value> =
            queued.as_array().unwrap().iter().map(|delivery| &delivery["destination"]).collect();
        assert_eq!(json!(destinations), json!(vec!["dealer"; if is_open { 1 } else { 2 }]));
        assert_eq!(customer.expect(200, "GET /api/v1/alerts?state=all", "").await, json!([]));
    }

    /// Advances the roll-out with a clock that is `days` ahead, until its state and those of its sites, ordered by
    /// name, read as `wanted`. Returns its status.
    async fn advance_until(&self, days: u64, wanted: &str) -> Value {
        eventually(wanted, async || {
            advance_rollout(&self.admin.store, Millis(now().0 + days * DAY_MS)).await.unwrap();
            let mut status = self.root.expect(200, "GET /api/v1/rollout", "").await;
            let sites = status["sites"].as_array_mut().unwrap();
            sites.sort_by_key(|site| site["site"].to_string());
            let states: Vec<&str> = sites.iter().map(|site| site["state"].as_str().unwrap()).collect();
            let site_states = states.join(" ");

            let summary = format!("{}: {site_states}", status["state"].as_str().unwrap());
            (summary == wanted).then_some(status)
        })
        .await
    }
}

#[apply(test_on_both)]
async fn rollout_waves_follow_the_canary_site_and_stop_on_a_rollback() {
    let world = RolloutWorld::new().await;
    let admin = &world.admin;
    let root = &world.root;
    add_release(&admin.store, release_directory("0.3.0", b"earlier").path(), now()).await.unwrap();
    let mut a = world.site("a").await;
    let mut b = world.site("b").await;
    let mut c = world.site("c").await;
    let mut d = world.site("d").await;
    admin.add_site("new").await;
    let install = format!("GET /install/{}", install_links::create(root, "new", "{}").await);
    assert!(root.send(&install, "").await.text.contains("quire_0.4.0.deb"));

    world.start(&["d"]).await;
    root.expect(409, "POST /api/v1/rollout", r#"{"version": "0.4.0"}"#).await;
    d.update("updated").await;
    for days in [0, 1] {
        world.advance_until(days, "running: waiting waiting waiting observing").await;
    }
    d.read(Status::Idle).await;
    world.advance_until(0, "running: waiting waiting waiting observing").await;
    world.advance_until(1, "running: updating updating waiting updated").await;

    b.update("waiting").await;
    a.update("rolled-back").await;
    let status = world.advance_until(0, "stopped: rolled-back updating waiting updated").await;
    assert_eq!(status["reason"], "rolled back at a: <b>its words");
    b.cancel().await;

    assert!(root.send(&install, "").await.text.contains("quire_0.3.0.deb"));
    assert!(root.send("GET /", "").await.text.contains("roll-out of 0.4.0 has stopped"));
    let page = root.send("GET /updates", "").await.text;
    assert!(page.contains("its words") && !page.contains("<b>"), "{page}");

    let other =
        ConsoleClient::new(admin).with_token(&admin.add_token("other", AdminRole::Admin, &["Other"]).await);
    let seen = other.expect(200, "GET /api/v1/rollout", "").await;
    assert_eq!((&seen["reason"], &seen["sites"]), (&json!("the update failed at a site"), &json!([])));
    other.expect(403, "POST /updates/actions", "action=resume").await;

    world.act(200, "resume").await;
    b.update("failed").await;
    c.update("downloading").await;
    assert_eq!(
        world.advance_until(0, "running: rolled-back failed updating updated").await["sites"][2]["wave"],
        2
    );

    world.act(200, "pause").await;
    c.cancel().await;
    world.act(200, "cancel").await;
    world.advance_until(0, "cancelled: rolled-back failed cancelled updated").await;
    world.act(409, "resume").await;
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn lost_printers_a_lost_site_and_a_failed_canary_each_stop_the_rollout() {
    let world = RolloutWorld::new().await;
    let mut a = world.site("a").await;
    let mut b = world.site("b").await;
    let mut c = world.site("c").await;
    let mut d = world.site("d").await;

    world.start(&[]).await;
    a.update("updated").await;
    world.advance_until(0, "running: observing waiting waiting waiting").await;
    a.read(Status::Idle).await;
    a.read(Status::Offline).await;
    let status = world.advance_until(1, "stopped: printers-lost waiting waiting waiting").await;
    assert_eq!(status["sites"][0]["lost_devices"], json!(["d1"]));

    world.act(200, "resume").await;
    b.update("updated").await;
    world.advance_until(0, "running: printers-lost observing waiting waiting").await;
    let status = world.advance_until(4, "stopped: printers-lost printers-lost waiting waiting").await;
    assert_eq!(status["sites"][1]["detail"], "1 printer not read since the update");

    world.start(&["d"]).await;
    d.update("installing").await;
    d.read(Status::Idle).await;
    drop(d);
    eventually("the end of the link", async || {
        world.admin.store.links(Some("d")).await.unwrap().is_empty().then_some(())
    })
    .await;
    world.advance_until(4, "stopped: current current waiting printers-lost").await;

    world.act(200, "resume").await;
    c.update("failed").await;
    world.advance_until(0, "stopped: current current failed printers-lost").await;
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn printer_that_may_have_been_off_before_the_update_does_not_stop_the_rollout() {
    for (printers, is_confirmed, result) in
        [(1, false, "done: updated"), (1, true, "stopped: printers-lost"), (3, false, "running: observing")]
    {
        let world = RolloutWorld::new().await;
        let mut site = world.site("a").await;
        for number in 2..=printers {
            site.read_printer(&format!("d{number}"), Status::Idle).await;
        }

        world.start(&[]).await;
        site.update("waiting").await;
        if is_confirmed {
            site.read(Status::Idle).await;
        }
        site.report("updated").await;
        world.advance_until(0, "running: observing").await;

        world.find_printers_offline().await;
        world.advance_until(1, result).await;
        if printers == 3 {
            world.advance_until(4, "stopped: printers-lost").await;
        }
        world.admin.stop().await;
    }
}

#[apply(test_on_both)]
async fn stopped_rollout_raises_a_dealer_alert_until_an_admin_decides() {
    if quire_test_support::passed_in_own_process() {
        return;
    }

    let rule = "roll-out stopped";
    let gauge = "quire_admin_rollout_stopped";
    let world = RolloutWorld::new().await;
    let mut site = world.site("a").await;
    let customer = world.subscribe().await;

    world.start(&[]).await;
    site.update("rolled-back").await;
    world.advance_until(0, "stopped: rolled-back").await;
    quire_admin::alerts::clear_overdue_alerts(&world.admin.store, now()).await.unwrap();
    world.assert_alert(&customer, rule, gauge, true).await;

    world.act(200, "cancel").await;
    world.advance_until(0, "cancelled: rolled-back").await;
    world.assert_alert(&customer, rule, gauge, false).await;
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn database_restore_that_holds_billing_raises_a_dealer_alert() {
    if quire_test_support::passed_in_own_process() {
        return;
    }

    let rule = "billing on hold";
    let gauge = "quire_admin_billing_held";
    let world = RolloutWorld::new().await;
    let _site = world.old_site("a").await;
    let customer = world.subscribe().await;

    let restored = "UPDATE recovery SET number = 1, noticed_at_ms = 1, released = 0, closed = 0";
    for (change, is_open) in [(restored, true), (restored, true), ("UPDATE recovery SET released = 1", false)]
    {
        database::execute(world.dir.path(), change).await;
        check_billing_hold(&world.admin.store, now()).await.unwrap();
        world.assert_alert(&customer, rule, gauge, is_open).await;
    }
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn rollout_skips_sites_that_cannot_update_with_a_reason_and_updates_them_later() {
    let world = RolloutWorld::new().await;
    let _old = world.old_site("a").await;
    let _denying = world.site_with("b", |site| site.denied.push("update".to_owned())).await;
    let mut opted_out = world.site_with("c", |site| site.is_enabled = false).await;
    let _too_old = world.site_with("d", |site| site.version = "0.2.9").await;
    drop(world.site("e").await);
    eventually("the end of the link", async || {
        world.admin.store.links(Some("e")).await.unwrap().is_empty().then_some(())
    })
    .await;
    database::execute(world.dir.path(), "UPDATE sites SET last_message_ms = 1 WHERE name = 'e'").await;
    let mut slow = world.site("f").await;

    world.root.expect(409, "POST /api/v1/rollout", r#"{"version": "0.4.0", "canaries": ["c"]}"#).await;
    world.start(&[]).await;
    slow.update("waiting").await;
    // The printer is switched off before the installation, so it is not expected afterwards.
    slow.read(Status::Offline).await;
    let status = world.advance_until(4, "done: skipped skipped skipped skipped skipped late").await;
    for (index, why) in
        ["by hand", "deny", "not opted in", "roll out 0.3.0 first", "offline"].into_iter().enumerate()
    {
        assert!(status["sites"][index]["detail"].as_str().unwrap().contains(why), "{status}");
    }
    assert_eq!(world.root.expect(200, "GET /api/v1/jobs", "").await.as_array().unwrap().len(), 1);

    slow.report("updated").await;
    opted_out.is_enabled = true;
    world.advance_until(0, "running: skipped skipped skipped skipped skipped observing").await;
    world.advance_until(1, "done: skipped skipped skipped skipped skipped updated").await;
    opted_out.report("none").await;
    opted_out.update("downloading").await;
    world.advance_until(0, "running: skipped skipped updating skipped skipped updated").await;
    world.admin.stop().await;
}
