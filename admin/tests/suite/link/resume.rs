//! Tests of a link after a restore, and of the faults that mark a site red.

use prost::Message as _;
use quire_admin::billing::bills::finalize_month;
use quire_admin::model::SiteLine;
use quire_admin::model::site::SiteFault;
use quire_admin::store::accounts::AdminRole;
use quire_proto::id::Millis;
use quire_proto::store::OutboxEntry;
use quire_proto::upstream::{Hello, HistoryPage, Replay, ResumeState, from_site, to_site};

use crate::site::http::ConsoleClient;
use crate::site::receivers::eventually;
use crate::site::{
    AdminFixture, MockSiteCluster, MockSiteLink, database, enrolled, entries, entry, now, received,
};

const EPOCH: u64 = 5;

async fn site(admin: &AdminFixture) -> SiteLine {
    admin.store.sites(now()).await.unwrap().remove(0)
}

async fn client(admin: &AdminFixture, customers: &[&str]) -> ConsoleClient {
    ConsoleClient::new(admin).with_token(&admin.add_token("test", AdminRole::Admin, customers).await)
}

/// A reading in the open period.
fn recent(seq: u64) -> Vec<u8> {
    let mut entry = OutboxEntry::decode(&entry(seq)[..]).unwrap();
    entry.row.as_mut().unwrap().at_ms = now().0;
    entry.encode_to_vec()
}

async fn can_finalize(admin: &AdminFixture) -> bool {
    finalize_month(&admin.store, Millis(now().0 + 40 * 86_400_000)).await.unwrap()
}

/// Opens the stream of a site that has acknowledgements through 8, and entry 9 in its outbox.
async fn resume(admin: &AdminFixture, cluster: &MockSiteCluster) -> (MockSiteLink, Option<Replay>) {
    let mut link = cluster.link(admin.listen, 1).await;
    let from_site::What::Hello(hello) = cluster.hello(1) else { unreachable!() };
    let resume = Some(ResumeState { acked: 8, last: 9, ..ResumeState::default() });
    link.send(EPOCH, from_site::What::Hello(Hello { resume, ..hello })).await;
    let Some(to_site::What::Welcome(welcome)) = link.next().await else { panic!("no welcome") };
    (link, welcome.replay)
}

async fn is_page_stored(link: &mut MockSiteLink, entries: Vec<Vec<u8>>, last: bool) -> bool {
    let entries = entries.into_iter().map(Into::into).collect();
    link.send(EPOCH, from_site::What::History(HistoryPage { entries, last })).await;
    link.next().await == Some(to_site::What::HistoryStored(true))
}

#[apply(test_on_both)]
async fn interrupted_replay_of_lost_readings_resumes_and_billing_waits_for_the_backlog() {
    let (_dir, admin, cluster) = enrolled().await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, EPOCH).await;
    received(link.batch(EPOCH, 1, entries(1, 3)).await);
    assert!(!is_page_stored(&mut link, entries(4, 5), true).await, "nobody asked for it");

    let (mut link, replay) = resume(&admin, &cluster).await;
    assert_eq!(replay, Some(Replay { after: 3, from_ms: 0 }));
    assert!(is_page_stored(&mut link, entries(4, 5), false).await);

    let (mut link, replay) = resume(&admin, &cluster).await;
    assert_eq!(replay, Some(Replay { after: 3, from_ms: 1_700_000_005_000 }));
    assert!(is_page_stored(&mut link, vec![entry(5), recent(8)], true).await);

    let (mut link, replay) = resume(&admin, &cluster).await;
    assert!(replay.is_none() && site(&admin).await.catching_up && !can_finalize(&admin).await);
    received(link.batch(EPOCH, 9, vec![recent(9)]).await);
    assert_eq!(site(&admin).await.readings, 7);
    assert!(can_finalize(&admin).await);
    admin.stop().await;
}

#[apply(test_on_both)]
async fn restore_holds_billing_until_an_admin_of_all_customers_releases_it() {
    let (dir, admin, cluster) = enrolled().await;
    received(cluster.welcomed(admin.listen, 1, EPOCH).await.0.batch(EPOCH, 1, vec![recent(1)]).await);
    admin.stop().await;

    let marker = dir.path().join("restored");
    std::fs::write(&marker, "1700000000000").unwrap();
    let admin = AdminFixture::start(dir.path()).await;
    eventually("the marker to go", async || (!marker.exists()).then_some(())).await;

    let root = client(&admin, &[]).await;
    let limited = client(&admin, &["Default"]).await;
    let state = root.expect(200, "GET /api/v1/recovery", "").await;
    assert!(
        state["backup_at"].as_str().unwrap().starts_with("2023-11-14")
            && state["catching_up"][0] == "acme-berlin"
    );
    assert!(limited.expect(200, "GET /api/v1/recovery", "").await["noticed_at"].is_null());
    limited.expect(403, "POST /recovery", "action=release").await;

    assert!(!can_finalize(&admin).await);
    root.expect(303, "POST /recovery", "action=release").await;
    assert!(can_finalize(&admin).await);
    admin.stop().await;
}

#[apply(test_on_both)]
async fn site_before_release_0_3_is_refused_on_both_sides_and_continues_after_its_upgrade() {
    let (_dir, admin, cluster) = enrolled().await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, EPOCH).await;
    received(link.batch(EPOCH, 1, entries(1, 3)).await);
    drop(link);
    eventually("the end of the link", async || (!site(&admin).await.connected).then_some(())).await;

    let from_site::What::Hello(hello) = cluster.hello(1) else { unreachable!() };
    let mut link = cluster.link(admin.listen, 1).await;
    link.send(EPOCH + 1, from_site::What::Hello(Hello { resume: None, ..hello })).await;
    let (reason, epoch) = link.refused().await;
    assert!(reason.contains("Install release 0.10.0") && epoch == 0, "{reason}");
    assert_eq!(site(&admin).await.fault, Some(SiteFault::OlderRelease));
    assert!(admin.get("/sites/acme-berlin").await.contains("Please install release 0.10.0"));

    let (mut link, through) = cluster.welcomed(admin.listen, 1, EPOCH + 2).await;
    assert_eq!(through, 3);
    received(link.batch(EPOCH + 2, 4, entries(4, 6)).await);
    let upgraded = site(&admin).await;
    assert_eq!((upgraded.readings, upgraded.fault), (6, None));
    admin.stop().await;
}

#[apply(test_on_both)]
async fn refused_or_stuck_site_shows_a_fault_and_its_attempts_do_not_count_as_contact() {
    let (dir, admin, cluster) = enrolled().await;
    database::execute(dir.path(), "UPDATE sites SET last_message_ms = 1000").await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, EPOCH).await;
    assert!(matches!(link.batch(EPOCH, 1, vec![vec![0xff]]).await, Some(to_site::What::Refused(_))));
    let refused = site(&admin).await;
    assert_eq!((refused.fault, refused.overdue), (Some(SiteFault::BadData), true));
    let home = admin.get("/").await;
    assert!(home.contains("0 of 1 site reporting") && home.contains("bad\">refused"), "{home}");

    let (mut link, _) = cluster.welcomed(admin.listen, 1, EPOCH).await;
    database::execute(dir.path(), "UPDATE sites SET waiting_since_ms = 1000").await;
    link.check_in(EPOCH).await;
    eventually("a stuck site", async || site(&admin).await.fault.filter(|fault| *fault == SiteFault::Stuck))
        .await;
    assert!(admin.get("/sites/acme-berlin").await.contains(&format!("port {}", admin.listen.port())));

    received(link.batch(EPOCH, 1, entries(1, 1)).await);
    assert_eq!(site(&admin).await.fault, None);
    admin.stop().await;
}
