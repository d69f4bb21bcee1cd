//! Tests of alerts from a site: each is stored once, in its last reported state, however often it is sent.

use prost::Message as _;
use quire_admin::alerts::count_open_alerts;
use quire_admin::sites::revoke_site;
use quire_proto::store::{AlertNews, OutboxEntry};
use quire_proto::upstream::to_site::What;
use quire_proto::upstream::{OpenAlerts, from_site};
use ring::digest::{SHA256, digest};

use crate::site::{AdminFixture, MockSiteCluster, MockSiteLink, enrolled, entry, received};

pub(super) fn alert(id: &str, open: bool) -> AlertNews {
    AlertNews {
        id: id.to_owned(),
        rule: "low toner".to_owned(),
        subject: "device/d1/supply/1".to_owned(),
        device: "d1".to_owned(),
        open,
        raised_at_ms: 1_700_000_000_000,
        cleared_at_ms: if open { 0 } else { 1_700_000_900_000 },
        what: "Black of M605: 4 % left".to_owned(),
        raises: 1,
        why: if open { String::new() } else { "Black of M605: supply.percent 100".to_owned() },
        ..AlertNews::default()
    }
}

pub(super) fn alert_entry(seq: u64, alert: AlertNews) -> Vec<u8> {
    OutboxEntry { seq, alert: Some(alert), ..OutboxEntry::default() }.encode_to_vec()
}

async fn states(admin: &AdminFixture) -> Vec<(String, &'static str)> {
    let alerts = quire_admin::alerts::alerts(&admin.store, Some("acme-berlin"), u32::MAX, 0).await.unwrap();
    alerts.into_iter().map(|alert| (alert.id, alert.state)).collect()
}

#[apply(test_on_both)]
async fn alert_is_stored_once_in_its_last_reported_state() {
    let (_dir, admin, cluster) = enrolled().await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    let batch = vec![entry(1), alert_entry(2, alert("a", true)), alert_entry(3, alert("b", true)), entry(4)];
    assert_eq!(received(link.batch(5, 1, batch.clone()).await), 4);

    // The acknowledgement was lost, so a new leader resends the batch, and then sends what happened since.
    let (mut link, through) = cluster.welcomed(admin.listen, 2, 6).await;
    assert_eq!(through, 4);
    assert_eq!(received(link.batch(6, 1, batch).await), 4);
    assert_eq!(received(link.batch(6, 5, vec![alert_entry(5, alert("a", false))]).await), 5);
    assert_eq!(states(&admin).await, [("b".to_owned(), "open"), ("a".to_owned(), "cleared")]);
    assert_eq!(count_open_alerts(&admin.store).await.unwrap(), 1);

    // The last report wins, even from a site that was restored to an earlier day and reuses its numbers.
    assert_eq!(received(link.batch(6, 6, vec![alert_entry(6, alert("a", true))]).await), 6);
    assert_eq!(count_open_alerts(&admin.store).await.unwrap(), 2);
    assert_eq!(received(link.batch(6, 7, vec![alert_entry(7, alert("a", false))]).await), 7);
    assert_eq!(states(&admin).await.len(), 2);
    assert_eq!(count_open_alerts(&admin.store).await.unwrap(), 1);

    let cleared = quire_admin::alerts::alerts(&admin.store, None, 10, 1).await.unwrap().remove(0);
    assert_eq!(
        (cleared.site.as_str(), cleared.why.as_str()),
        ("acme-berlin", "Black of M605: supply.percent 100")
    );
    assert_eq!(admin.store.count_readings(None).await.unwrap(), 2);
    admin.stop().await;
}

pub(super) fn sha256(text: &str) -> Vec<u8> {
    digest(&SHA256, text.as_bytes()).as_ref().to_vec()
}

/// Opens a link. Returns it with the Welcome's digest of the alerts that the Web Admin has as open.
pub(super) async fn welcome_with_digest(
    admin: &AdminFixture,
    cluster: &MockSiteCluster,
    epoch: u64,
) -> (MockSiteLink, Vec<u8>) {
    let mut link = cluster.link(admin.listen, 1).await;
    link.send(epoch, cluster.hello(1)).await;
    match link.next().await {
        Some(What::Welcome(welcome)) => (link, welcome.open_alerts.to_vec()),
        other => panic!("no welcome but {other:?}"),
    }
}

/// The site was restored to a day before `lost` was raised and `back` was cleared, so it reports neither change.
#[apply(test_on_both)]
async fn open_alerts_follow_the_sites_list_after_the_site_was_restored() {
    let (_dir, admin, cluster) = enrolled().await;
    let code = admin.add_site("another").await;
    let mut other = MockSiteCluster::new(8, 1);
    other.enroll(&admin, &code).await;
    let (mut link, _) = other.welcomed(admin.listen, 1, 5).await;
    assert_eq!(received(link.batch(5, 1, vec![alert_entry(1, alert("lost", true))]).await), 1);

    let (mut link, open) = welcome_with_digest(&admin, &cluster, 5).await;
    assert_eq!(open, sha256(""));
    let all = [("kept", true), ("lost", true), ("back", false)];
    let all = (1..).zip(all).map(|(seq, (id, open))| alert_entry(seq, alert(id, open)));
    assert_eq!(received(link.batch(5, 1, all.collect()).await), 3);

    let (mut link, open) = welcome_with_digest(&admin, &cluster, 6).await;
    assert_eq!(open, sha256("kept\nlost\n"));
    let ids = ["kept", "back", "never heard of"].map(str::to_owned).to_vec();

    link.send(6, from_site::What::OpenAlerts(OpenAlerts { ids })).await;
    assert_eq!(received(link.batch(6, 2, vec![entry(2)]).await), 2);

    let alerts = quire_admin::alerts::alerts(&admin.store, Some("acme-berlin"), 10, 0).await.unwrap();
    let alerts: Vec<_> =
        alerts.iter().map(|alert| (alert.id.as_str(), alert.state, alert.why.as_str())).collect();
    assert_eq!(
        alerts,
        [("back", "open", ""), ("kept", "open", ""), ("lost", "cleared", "no longer known to the site")]
    );
    assert_eq!(count_open_alerts(&admin.store).await.unwrap(), 3, "the other site's stays open");

    let (mut link, open) = welcome_with_digest(&admin, &cluster, 7).await;
    assert_eq!(open, sha256("back\nkept\n"));
    link.send(7, from_site::What::OpenAlerts(OpenAlerts { ids: vec![String::new()] })).await;
    assert!(link.refused().await.0.starts_with("malformed:"));
    admin.stop().await;
}

/// A revoked site cannot report that its alerts ended. The list must agree with the count of open alerts.
#[apply(test_on_both)]
async fn revoking_a_site_clears_its_alerts() {
    let (_dir, admin, mut cluster) = enrolled().await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    assert_eq!(received(link.batch(5, 1, vec![alert_entry(1, alert("a", true))]).await), 1);
    assert_eq!(count_open_alerts(&admin.store).await.unwrap(), 1);

    assert!(revoke_site(&admin.store, "acme-berlin", crate::site::now()).await.unwrap());
    assert_eq!(count_open_alerts(&admin.store).await.unwrap(), 0);
    let ended = quire_admin::alerts::alerts(&admin.store, None, 10, 0).await.unwrap().remove(0);
    assert_eq!((ended.state, ended.why.as_str()), ("cleared", "the site was revoked"));

    // When the site enrols again, each alert is still listed once, and the site reports which are open.
    let code = admin.add_site("acme-berlin").await;
    cluster.enroll(&admin, &code).await;
    assert_eq!(states(&admin).await, [("a".to_owned(), "cleared")]);
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 6).await;
    assert_eq!(received(link.batch(6, 2, vec![alert_entry(2, alert("a", true))]).await), 2);
    assert_eq!(states(&admin).await, [("a".to_owned(), "open")]);
    admin.stop().await;
}

/// A device can report any text, and the site would resend a refused batch forever.
#[apply(test_on_both)]
async fn overlong_alert_texts_are_truncated_and_do_not_block_the_batch() {
    let (_dir, admin, cluster) = enrolled().await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    let long = AlertNews { what: "ü".repeat(20_001), subject: "s".repeat(5_000), ..alert("a", true) };

    assert_eq!(received(link.batch(5, 1, vec![alert_entry(1, long), entry(2)]).await), 2);
    let kept = quire_admin::alerts::alerts(&admin.store, None, 10, 0).await.unwrap().remove(0);
    assert!(kept.what.len() <= 16 * 1024 && kept.what.ends_with('ü'), "{}", kept.what.len());
    admin.stop().await;
}

#[apply(test_on_both)]
async fn malformed_alert_is_refused_and_not_stored() {
    let (_dir, admin, cluster) = enrolled().await;

    for bad in [
        AlertNews { id: String::new(), ..alert("a", true) },
        AlertNews { id: "x".repeat(20_000), ..alert("a", true) },
        AlertNews { raised_at_ms: u64::MAX, ..alert("a", true) },
    ] {
        let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
        let answer = link.batch(5, 1, vec![alert_entry(1, bad)]).await;
        assert!(matches!(answer, Some(What::Refused(_))), "{answer:?}");
        assert!(states(&admin).await.is_empty());
    }
    admin.stop().await;
}
