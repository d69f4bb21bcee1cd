//! Tests of enrolment and the link, over real TLS and gRPC on 127.0.0.1.

mod copies;
mod resume;

use prost::Message as _;
use prost::bytes::Bytes;
use quire_admin::sites::revoke_site;
use quire_admin::store::ListScope;
use quire_admin::store::device_query::DeviceQuery;
use quire_proto::store::OutboxEntry;
use quire_proto::upstream::enrollment_client::EnrollmentClient;
use quire_proto::upstream::{FromSite, Goodbye, SignRequest, from_site, to_site};
use tonic::Code;

use crate::site::{
    AdminFixture, MockSiteCluster, MockSiteLink, anonymous, csr, enrolled, entries, entry, now, received,
};

#[apply(test_on_both)]
async fn cluster_enrolled_with_a_code_can_upload_as_its_site() {
    let (_dir, admin, cluster) = enrolled().await;
    assert_eq!(cluster.site, "acme-berlin");
    let (mut link, through) = cluster.welcomed(admin.listen, 2, 5).await;
    assert_eq!(through, 0);
    assert_eq!(received(link.batch(5, 1, entries(1, 10)).await), 10);
    admin.stop().await;
}

#[apply(test_on_both)]
async fn wrong_enrolment_codes_are_refused_and_rate_limited() {
    let dir = tempfile::tempdir().unwrap();
    let admin = AdminFixture::start(dir.path()).await;
    let code = admin.add_site("acme").await;
    let mut cluster = MockSiteCluster::new(7, 1);

    let first_minute = now().0 / 60_000;
    let mut codes = Vec::new();
    // Enough attempts to exceed the limit of five, even if they span two one-minute windows.
    for _ in 0..11 {
        codes.push(cluster.try_enroll(&admin, "abcde-fghjk").await.unwrap_err().code());
    }

    assert_eq!(codes[0], Code::PermissionDenied);
    assert!(codes.contains(&Code::ResourceExhausted));

    // The limit also blocks the right code, until the next minute begins.
    let with_right_code =
        cluster.try_enroll(&admin, &code).await.map_or_else(|error| error.code(), |_| Code::Ok);
    let is_new_minute = now().0 / 60_000 != first_minute;
    match with_right_code {
        Code::Ok => assert!(is_new_minute, "a blocked peer enrolled"),
        refusal => assert_eq!(refusal, Code::ResourceExhausted),
    }
    admin.stop().await;
}

#[apply(test_on_both)]
async fn enrolment_code_works_once_but_the_same_request_can_be_retried() {
    let dir = tempfile::tempdir().unwrap();
    let admin = AdminFixture::start(dir.path()).await;
    let code = admin.add_site("acme").await;
    let mut cluster = MockSiteCluster::new(7, 1);

    let channel = anonymous(admin.listen, &admin.pin).await.unwrap();
    let request = cluster.request(&code);
    let mut client = EnrollmentClient::new(channel);
    client.register(request.clone()).await.unwrap();
    client.register(request).await.unwrap();

    // Another cluster, and the same one with other keys.
    let other = MockSiteCluster::new(8, 1).try_enroll(&admin, &code).await.unwrap_err();
    assert_eq!((other.code(), other.message()), (Code::PermissionDenied, "the code has been used already"));
    assert_eq!(cluster.try_enroll(&admin, &code).await.unwrap_err().code(), Code::PermissionDenied);
    admin.stop().await;
}

#[apply(test_on_both)]
async fn cluster_cannot_enrol_as_a_second_site() {
    let (_dir, admin, _) = enrolled().await;
    let code = admin.add_site("acme-hamburg").await;

    let status = MockSiteCluster::new(7, 1).try_enroll(&admin, &code).await.unwrap_err();
    assert_eq!(status.code(), Code::AlreadyExists);
    assert!(status.message().contains("acme-berlin"), "{status}");
    admin.stop().await;
}

#[apply(test_on_both)]
async fn certificate_requests_are_checked_before_the_enrolment_code_is_spent() {
    let dir = tempfile::tempdir().unwrap();
    let admin = AdminFixture::start(dir.path()).await;
    let code = admin.add_site("acme").await;
    let mut cluster = MockSiteCluster::new(7, 1);
    let mut client = EnrollmentClient::new(anonymous(admin.listen, &admin.pin).await.unwrap());

    let good = cluster.request(&code);
    let mut forged = good.requests[0].csr_der.to_vec();
    let last = forged.len() - 1;
    forged[last] ^= 1;
    for bad in [forged, vec![0x30; 100], vec![0; 10_000], Vec::new()] {
        let mut request = good.clone();
        request.requests[0].csr_der = bad.into();
        assert_eq!(client.register(request).await.unwrap_err().code(), Code::InvalidArgument);
    }

    cluster.enroll(&admin, &code).await;
    admin.stop().await;
}

#[apply(test_on_both)]
async fn site_rejects_a_web_admin_that_does_not_match_the_certificate_pin() {
    let dir = tempfile::tempdir().unwrap();
    let admin = AdminFixture::start(dir.path()).await;

    let wrong = format!("sha256:{}", "0".repeat(64));
    assert!(anonymous(admin.listen, &wrong).await.is_err());
    assert!(anonymous(admin.listen, &admin.pin).await.is_ok());
    admin.stop().await;
}

#[apply(test_on_both)]
async fn site_stream_without_a_client_certificate_is_refused() {
    let (_dir, admin, _) = enrolled().await;
    let channel = anonymous(admin.listen, &admin.pin).await.unwrap();
    assert_eq!(MockSiteLink::open(channel).await.err().unwrap().code(), Code::Unauthenticated);
    admin.stop().await;
}

#[apply(test_on_both)]
async fn site_stream_must_begin_with_a_hello_that_matches_its_certificate() {
    let (_dir, admin, cluster) = enrolled().await;
    let mut link = cluster.link(admin.listen, 1).await;
    link.send(5, cluster.hello(2)).await;
    assert!(link.refused().await.0.starts_with("node:"));

    let mut link = cluster.link(admin.listen, 1).await;
    link.send(5, MockSiteCluster::new(8, 1).hello(1)).await;
    assert!(link.refused().await.0.starts_with("cluster:"));

    let mut link = cluster.link(admin.listen, 1).await;
    link.check_in(5).await;
    assert!(link.refused().await.0.starts_with("malformed:"));
    admin.stop().await;
}

#[apply(test_on_both)]
async fn site_stream_with_a_stale_leader_epoch_is_refused() {
    let (_dir, admin, cluster) = enrolled().await;
    let (link, _) = cluster.welcomed(admin.listen, 1, 9).await;
    drop(link);

    let mut older = cluster.link(admin.listen, 2).await;
    older.send(8, cluster.hello(2)).await;
    let (reason, epoch) = older.refused().await;
    assert!(reason.starts_with("epoch:"), "{reason}");
    assert_eq!(epoch, 9);

    // An epoch belongs to one node, which may reconnect with it.
    let mut other = cluster.link(admin.listen, 2).await;
    other.send(9, cluster.hello(2)).await;
    assert!(other.refused().await.0.starts_with("epoch:"));
    cluster.welcomed(admin.listen, 1, 9).await;
    admin.stop().await;
}

#[apply(test_on_both)]
async fn site_stream_with_a_newer_leader_epoch_ends_the_older_stream() {
    let (_dir, admin, cluster) = enrolled().await;
    let (mut older, _) = cluster.welcomed(admin.listen, 1, 5).await;
    assert_eq!(received(older.batch(5, 1, entries(1, 3)).await), 3);

    let (mut newer, through) = cluster.welcomed(admin.listen, 2, 6).await;
    assert_eq!(through, 3);
    let (reason, _) = older.refused().await;
    assert!(reason.starts_with("replaced:"), "{reason}");

    assert_eq!(received(newer.batch(6, 4, entries(4, 6)).await), 6);
    assert_eq!(admin.store.links(None).await.unwrap().len(), 1);
    assert_eq!(admin.store.links(None).await.unwrap()[0].node, "n2");
    admin.stop().await;
}

#[apply(test_on_both)]
async fn reading_batch_with_another_leader_epoch_than_its_stream_is_refused() {
    let (_dir, admin, cluster) = enrolled().await;
    for wrong in [4, 6] {
        let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
        assert!(matches!(link.batch(wrong, 1, entries(1, 1)).await, Some(to_site::What::Refused(_))));
    }
    assert_eq!(admin.store.count_readings(None).await.unwrap(), 0);
    admin.stop().await;
}

#[apply(test_on_both)]
async fn readings_resent_by_a_site_are_stored_once() {
    let (_dir, admin, cluster) = enrolled().await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    assert_eq!(received(link.batch(5, 1, entries(1, 10)).await), 10);
    assert_eq!(received(link.batch(5, 1, entries(1, 10)).await), 10);
    assert_eq!(received(link.batch(5, 6, entries(6, 15)).await), 15);

    assert_eq!(admin.store.count_readings(None).await.unwrap(), 15);
    let site = &admin.store.sites(crate::site::now()).await.unwrap()[0];
    assert_eq!((site.devices, site.readings, site.through), (3, 15, Some(15)));
    admin.stop().await;
}

#[apply(test_on_both)]
async fn restored_site_that_reuses_sequence_numbers_loses_no_reading() {
    let (_dir, admin, cluster) = enrolled().await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    assert_eq!(received(link.batch(5, 1, entries(1, 10)).await), 10);

    // The site is restored to when it had six entries, four of them acknowledged. Its new readings are numbered from
    // 7.
    let new_reading = |seq| {
        let other = OutboxEntry::decode(&entry(seq + 100)[..]).unwrap();
        OutboxEntry { seq, ..other }.encode_to_vec()
    };

    let (mut link, through) = cluster.welcomed(admin.listen, 1, 6).await;
    assert_eq!(through, 10);
    assert_eq!(received(link.batch(6, 5, vec![entry(5), entry(6), new_reading(7), new_reading(8)]).await), 8);
    assert_eq!(admin.store.count_readings(None).await.unwrap(), 12);
    assert_eq!(received(link.batch(6, 9, (9..13).map(new_reading).collect()).await), 12);
    assert_eq!(admin.store.count_readings(None).await.unwrap(), 16);
    assert_eq!(admin.store.count_conflicts().await.unwrap(), 0);
    admin.stop().await;
}

#[apply(test_on_both)]
async fn late_reading_goes_into_the_history_without_changing_the_device() {
    let (_dir, admin, cluster) = enrolled().await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    assert_eq!(received(link.batch(5, 1, entries(1, 3)).await), 3);

    let mut late = OutboxEntry::decode(&entry(6)[..]).unwrap();
    late.seq = 4;
    let row = late.row.as_mut().unwrap();
    row.late = true;
    row.at_ms = 1_699_999_999_000;
    assert_eq!(received(link.batch(5, 4, vec![late.encode_to_vec()]).await), 4);

    let query = DeviceQuery { limit: 10, ..Default::default() };
    let devices = admin.store.devices(&query).await.unwrap();
    assert_eq!(devices.len(), 3);
    assert_eq!((devices[0].id.as_str(), devices[0].counters.total), ("d0", Some(1003)));
    let history = admin.store.history("acme-berlin", "d0", 10).await.unwrap();
    assert_eq!(
        history.iter().map(|reading| reading.counters.total).collect::<Vec<_>>(),
        [Some(1003), Some(1006)]
    );
    admin.stop().await;
}

/// The site would resend a refused batch forever.
#[apply(test_on_both)]
async fn nul_in_a_devices_values_does_not_block_the_batch() {
    let (_dir, admin, cluster) = enrolled().await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;

    let mut odd = OutboxEntry::decode(&entry(1)[..]).unwrap();
    let mut reading = crate::site::reading(1);
    reading.facts =
        quire_proto::reading::Facts { model: Some("M\x00605".to_owned()), ..Default::default() }.into();
    odd.row.as_mut().unwrap().reading = quire_proto::convert::encode(&reading);
    assert_eq!(received(link.batch(5, 1, vec![odd.encode_to_vec()]).await), 1);

    let query = DeviceQuery { text: Some("m605".to_owned()), limit: 10, ..Default::default() };
    assert_eq!(admin.store.devices(&query).await.unwrap().len(), 1);
    admin.stop().await;
}

#[apply(test_on_both)]
async fn reading_batch_with_a_sequence_gap_is_refused_and_stores_nothing() {
    let (_dir, admin, cluster) = enrolled().await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    assert_eq!(received(link.batch(5, 1, entries(1, 10)).await), 10);

    let answer = link.batch(5, 12, entries(12, 14)).await;
    assert!(matches!(answer, Some(to_site::What::Refused(_))), "{answer:?}");
    assert_eq!(admin.store.count_readings(None).await.unwrap(), 10);

    // A gap within a batch.
    let (mut link, through) = cluster.welcomed(admin.listen, 1, 5).await;
    assert_eq!(through, 10);
    let answer = link.batch(5, 11, vec![entry(11), entry(13)]).await;
    assert!(matches!(answer, Some(to_site::What::Refused(_))));
    assert_eq!(admin.store.count_readings(None).await.unwrap(), 10);
    admin.stop().await;
}

#[apply(test_on_both)]
async fn reading_with_a_duplicate_id_is_recorded_as_a_conflict_and_acknowledged() {
    let (_dir, admin, cluster) = enrolled().await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    assert_eq!(received(link.batch(5, 1, entries(1, 2)).await), 2);

    // Number 3 under the id of number 2, as a cloned node would make it.
    let mut clash = OutboxEntry::decode(&entry(2)[..]).unwrap();
    clash.seq = 3;
    clash.row.as_mut().unwrap().device = "another".to_owned();
    assert_eq!(received(link.batch(5, 3, vec![clash.encode_to_vec()]).await), 3);

    assert_eq!(admin.store.count_readings(None).await.unwrap(), 2);
    assert_eq!(admin.store.count_conflicts().await.unwrap(), 1);
    admin.stop().await;
}

#[apply(test_on_both)]
async fn sites_acknowledged_sequence_number_and_leader_epoch_survive_a_server_restart() {
    let (dir, admin, cluster) = enrolled().await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    assert_eq!(received(link.batch(5, 1, entries(1, 10)).await), 10);
    let pin = admin.pin.clone();
    admin.stop().await;
    assert_eq!(link.answer().await, Err(Code::Unavailable));

    let admin = AdminFixture::start(dir.path()).await;
    assert_eq!(admin.pin, pin);
    let mut older = cluster.link(admin.listen, 2).await;
    older.send(4, cluster.hello(2)).await;
    assert_eq!(older.refused().await.1, 5);

    let (mut link, through) = cluster.welcomed(admin.listen, 2, 6).await;
    assert_eq!(through, 10);
    assert_eq!(received(link.batch(6, 11, entries(11, 12)).await), 12);
    assert_eq!(admin.store.count_readings(None).await.unwrap(), 12);
    admin.stop().await;
}

#[apply(test_on_both)]
async fn site_revoked_by_another_process_is_disconnected_at_once() {
    let (dir, admin, cluster) = enrolled().await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;

    let other = crate::site::open(dir.path()).await;
    assert!(revoke_site(&other, "acme-berlin", crate::site::now()).await.unwrap());
    let (reason, _) = link.refused().await;
    assert!(reason.starts_with("revoked:"), "{reason}");
    let refused = MockSiteLink::open(cluster.channel(admin.listen, 1).await).await.err().unwrap();
    assert_eq!(refused.code(), Code::PermissionDenied);

    // The name is free again, and the cluster may come back under it without sending anything twice.
    let code = admin.add_site("acme-berlin").await;
    let mut again = MockSiteCluster::new(7, 1);
    again.enroll(&admin, &code).await;
    again.welcomed(admin.listen, 1, 6).await;
    admin.stop().await;
}

#[apply(test_on_both)]
async fn web_admin_signs_certificates_for_nodes_that_joined_after_enrolment() {
    let (_dir, admin, cluster) = enrolled().await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;

    let key = rcgen::KeyPair::generate().unwrap();
    let bad = quire_proto::upstream::CertificateRequest { node: 5, name: "n5".into(), csr_der: Bytes::new() };
    let requests = vec![bad, csr(4, &key)];
    link.send(5, from_site::What::Sign(SignRequest { requests })).await;

    let Some(to_site::What::Signed(signed)) = link.next().await else { panic!("not signed") };
    assert_eq!(signed.certificates.iter().map(|issued| issued.node).collect::<Vec<_>>(), [4]);
    let certificate = rustls_pki_types::CertificateDer::from(signed.certificates[0].certificate_der.to_vec());
    assert_eq!(quire_admin::authority::identity(&certificate).unwrap().node, 4);
    admin.stop().await;
}

#[apply(test_on_both)]
async fn malformed_messages_from_a_site_end_only_that_sites_stream() {
    let (_dir, admin, cluster) = enrolled().await;
    let code = admin.add_site("other").await;
    let mut other = MockSiteCluster::new(9, 1);
    other.enroll(&admin, &code).await;
    let (mut honest, _) = other.welcomed(admin.listen, 1, 5).await;

    let mut undecodable = OutboxEntry::decode(&entry(1)[..]).unwrap();
    undecodable.row.as_mut().unwrap().reading = Bytes::from_static(&[0xff; 9]);
    let hostile: Vec<(u64, Vec<Vec<u8>>)> = vec![
        (1, vec![vec![0xff; 50]]),
        (1, vec![Vec::new()]),
        (u64::MAX, vec![entry(u64::MAX), entry(1)]),
        (u64::MAX, vec![entry(u64::MAX)]),
        (1, vec![Vec::new(); 6000]),
        (1, vec![undecodable.encode_to_vec()]),
    ];
    for (first_seq, entries) in hostile {
        let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
        let answer = link.batch(5, first_seq, entries).await;
        assert!(matches!(answer, Some(to_site::What::Refused(_))), "{answer:?}");
    }

    let (link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    link.send(5, cluster.hello(1)).await;
    let (link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    link.send(u64::MAX, from_site::What::Goodbye(Goodbye {})).await;

    let mut link = cluster.link(admin.listen, 1).await;
    link.send(u64::MAX, cluster.hello(1)).await;
    assert!(link.next().await.is_none_or(|answer| matches!(answer, to_site::What::Refused(_))));
    let mut link = cluster.link(admin.listen, 1).await;
    link.send(0, cluster.hello(1)).await;
    assert!(matches!(link.next().await, Some(to_site::What::Refused(_))));

    let _ = FromSite::default();
    assert_eq!(received(honest.batch(5, 1, entries_of(9)).await), 1);
    assert_eq!(admin.store.count_readings(None).await.unwrap(), 1);
    admin.stop().await;
}

/// A batch of one reading whose id belongs to this cluster.
fn entries_of(cluster: u8) -> Vec<Vec<u8>> {
    let mut first = OutboxEntry::decode(&entry(1)[..]).unwrap();
    first.row.as_mut().unwrap().id = format!("{cluster}-1-1");
    vec![first.encode_to_vec()]
}

#[apply(test_on_both)]
async fn server_survives_bytes_that_are_not_tls() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    let (_dir, admin, cluster) = enrolled().await;
    for bytes in [&b"GET / HTTP/1.1\r\n\r\n"[..], &[0x16, 3, 1, 0xff, 0xff, 1][..], &[0; 4096][..]] {
        let mut tcp = tokio::net::TcpStream::connect(admin.listen).await.unwrap();
        tcp.write_all(bytes).await.unwrap();
        let _ = tcp.shutdown().await;
        let mut rest = Vec::new();
        let _ = tcp.read_to_end(&mut rest).await;
    }

    cluster.welcomed(admin.listen, 1, 5).await;
    admin.stop().await;
}

#[apply(test_on_both)]
async fn second_server_on_the_same_data_directory_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let admin = AdminFixture::start(dir.path()).await;

    let options = crate::site::options(dir.path(), None);
    let second =
        quire_admin_console::server::Server::start(&options, tokio_util::sync::CancellationToken::new())
            .await;
    assert!(second.unwrap_err().to_string().contains("serves"));

    admin.stop().await;
    AdminFixture::start(dir.path()).await.stop().await;
}

#[apply(test_on_both)]
async fn recovered_cluster_uploads_from_a_new_sequence_base_and_the_old_one_is_refused() {
    let (_dir, admin, cluster) = enrolled().await;
    let (mut before, _) = cluster.welcomed(admin.listen, 2, 5).await;
    assert_eq!(received(before.batch(5, 1, entries(1, 10)).await), 10);

    // Node 1 knew of eight entries, the last two of which it had not seen acknowledged.
    let base = 1 << 40;
    let mut link = cluster.link(admin.listen, 1).await;
    link.send(base + 3, cluster.hello_after_recovery(1, base)).await;
    match link.next().await {
        Some(to_site::What::Welcome(welcome)) => assert_eq!(welcome.through, base - 1),
        other => panic!("no welcome but {other:?}"),
    }

    let renumbered = |seq, number| {
        let original = OutboxEntry::decode(&entry(seq)[..]).unwrap();
        OutboxEntry { seq: number, ..original }.encode_to_vec()
    };
    let again = vec![renumbered(7, base), renumbered(8, base + 1), renumbered(11, base + 2)];
    assert_eq!(received(link.batch(base + 3, base, again).await), base + 2);
    assert_eq!(admin.store.count_readings(None).await.unwrap(), 11, "two of them were there already");

    let mut old = cluster.link(admin.listen, 2).await;
    old.send(90, cluster.hello(2)).await;
    assert!(matches!(old.next().await, Some(to_site::What::Refused(refused)) if refused.epoch == base + 3));
    admin.stop().await;
}

#[apply(test_on_both)]
async fn reading_batch_may_skip_sequence_numbers_that_it_marks_as_superseded() {
    let (_dir, admin, cluster) = enrolled().await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    let gap = |seq, superseded_through| {
        OutboxEntry { seq, superseded_through, ..OutboxEntry::default() }.encode_to_vec()
    };

    let batch = vec![entry(1), gap(2, 900), entry(901), gap(902, 902), entry(903)];
    assert_eq!(received(link.batch(5, 1, batch).await), 903);

    // Sent again by the next leader, which had thinned out more by then.
    let (mut link, through) = cluster.welcomed(admin.listen, 2, 6).await;
    assert_eq!(through, 903);
    let batch = vec![gap(500, 903), entry(904)];
    assert_eq!(received(link.batch(6, 500, batch).await), 904);
    let stored = ListScope::new(&admin.store, Some("acme-berlin"))
        .readings(&Default::default(), 0, 100)
        .await
        .unwrap()
        .0;
    assert_eq!(stored.len(), 4);

    // A superseded range must not end before it begins.
    assert!(matches!(link.batch(6, 905, vec![gap(905, 904)]).await, Some(to_site::What::Refused(_))));
    admin.stop().await;
}

#[apply(test_on_both)]
async fn revoked_site_enrols_again_with_a_new_code_and_keeps_its_readings() {
    let (_dir, admin, mut cluster) = enrolled().await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    assert_eq!(received(link.batch(5, 1, entries(1, 10)).await), 10);

    assert!(revoke_site(&admin.store, "acme-berlin", crate::site::now()).await.unwrap());
    let code = admin.add_site("acme-berlin").await;
    cluster.enroll(&admin, &code).await;

    // The server accepts whichever number the site continues with, and recognizes resent readings by their ids.
    let (mut link, through) = cluster.welcomed(admin.listen, 1, 6).await;
    assert_eq!(through, 0);
    assert_eq!(received(link.batch(6, 9, entries(9, 12)).await), 12);
    assert_eq!(admin.store.count_readings(None).await.unwrap(), 12);

    let sites: Vec<_> = admin.store.enrolments(None, crate::site::now()).await.unwrap();
    let marks: Vec<_> = sites.iter().map(|site| (site.state.as_str(), site.epoch, site.through)).collect();
    assert_eq!(marks[1], ("revoked", None, None), "only the new enrolment has a position: {marks:?}");
    assert_eq!((marks[0].1, marks[0].2), (Some(6), Some(12)));

    // Paging goes through the readings of both enrolments in order.
    let mut after = 0;
    for numbers in [1..=4, 5..=8, 9..=12] {
        let page = ListScope::new(&admin.store, Some("acme-berlin"))
            .readings(&Default::default(), after, 4)
            .await
            .unwrap()
            .0;
        assert!(page.iter().map(|reading| reading.seq).eq(numbers), "{page:?}");
        after = page[3].key;
    }

    // Each device is listed once, with its latest reading.
    for site in [None, Some("acme-berlin".to_owned())] {
        let query = DeviceQuery { site, limit: 10, ..DeviceQuery::default() };
        let devices = admin.store.devices(&query).await.unwrap();
        let totals: Vec<_> = devices.iter().map(|device| device.counters.total).collect();
        assert_eq!(totals, [Some(1012), Some(1010), Some(1011)], "{devices:?}");
        assert_eq!(admin.store.count_devices(&query).await.unwrap(), 3);
    }
    admin.stop().await;
}

#[apply(test_on_both)]
async fn readings_follow_a_cluster_that_reenrols_after_using_the_wrong_sites_code() {
    let dir = tempfile::tempdir().unwrap();
    let admin = AdminFixture::start(dir.path()).await;
    let right = admin.add_site("right").await;
    let wrong = admin.add_site("wrong").await;
    let mut cluster = MockSiteCluster::new(7, 1);
    cluster.enroll(&admin, &wrong).await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    assert_eq!(received(link.batch(5, 1, entries(1, 3)).await), 3);

    assert!(revoke_site(&admin.store, "wrong", crate::site::now()).await.unwrap());
    cluster.enroll(&admin, &right).await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 6).await;
    assert_eq!(received(link.batch(6, 4, entries(4, 6)).await), 6);

    let devices = admin.store.devices(&DeviceQuery { limit: 10, ..DeviceQuery::default() }).await.unwrap();
    let sites: Vec<_> = devices.iter().map(|device| device.site.as_str()).collect();
    assert_eq!(sites, ["right"; 3]);
    let readings =
        ListScope::new(&admin.store, Some("right")).readings(&Default::default(), 0, 10).await.unwrap().0;
    assert!(readings.iter().map(|reading| reading.seq).eq(1..=6), "{readings:?}");
    assert_eq!(admin.store.count_readings(Some("wrong")).await.unwrap(), 0);
    admin.stop().await;
}

/// The position can be wrong after the Web Admin was restored, or after it was sent numbers that no site can reach.
#[apply(test_on_both)]
async fn reenrolment_resets_an_acknowledged_position_that_the_site_cannot_accept() {
    let (_dir, admin, mut cluster) = enrolled().await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    let superseded =
        OutboxEntry { seq: 1, superseded_through: i64::MAX as u64 - 1, ..OutboxEntry::default() };
    assert_eq!(received(link.batch(5, 1, vec![superseded.encode_to_vec()]).await), i64::MAX as u64 - 1);

    assert!(revoke_site(&admin.store, "acme-berlin", crate::site::now()).await.unwrap());
    let code = admin.add_site("acme-berlin").await;
    cluster.enroll(&admin, &code).await;

    let (mut link, through) = cluster.welcomed(admin.listen, 1, 6).await;
    assert_eq!(through, 0);
    assert_eq!(received(link.batch(6, 2_001, entries(2_001, 2_002)).await), 2_002);
    admin.stop().await;
}

#[apply(test_on_both)]
async fn same_reading_id_in_two_clusters_is_no_conflict() {
    let (_dir, admin, cluster) = enrolled().await;
    let code = admin.add_site("other").await;
    let mut other = MockSiteCluster::new(8, 3);
    other.enroll(&admin, &code).await;

    let (mut link, _) = other.welcomed(admin.listen, 1, 5).await;
    let first = |at_ms| {
        let mut entry = OutboxEntry::decode(&entry(1)[..]).unwrap();
        entry.row.as_mut().unwrap().at_ms = at_ms;
        vec![entry.encode_to_vec()]
    };
    assert_eq!(received(link.batch(5, 1, first(1_600_000_000_000)).await), 1);

    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    assert_eq!(received(link.batch(5, 1, first(1_700_000_000_000)).await), 1);

    assert_eq!(admin.store.count_conflicts().await.unwrap(), 0);
    assert_eq!(admin.store.count_readings(Some("acme-berlin")).await.unwrap(), 1);
    admin.stop().await;
}

#[apply(test_on_both)]
async fn removed_node_is_refused_until_reenrolment_and_the_others_continue() {
    let (_dir, admin, mut cluster) = enrolled().await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    link.check_in_with_members(5, vec![1, 3]).await;
    assert_eq!(received(link.batch(5, 1, entries(1, 1)).await), 1);

    let mut removed = cluster.link(admin.listen, 2).await;
    removed.send(9, cluster.hello(2)).await;
    assert!(removed.refused().await.0.starts_with("removed:"));

    // It stays refused when a check-in lists it again, because a node id is never reused.
    link.check_in_with_members(5, vec![1, 2, 3]).await;
    assert_eq!(received(link.batch(5, 2, entries(2, 2)).await), 2);
    let mut removed = cluster.link(admin.listen, 2).await;
    removed.send(9, cluster.hello(2)).await;
    assert!(removed.refused().await.0.starts_with("removed:"));

    let (mut link, through) = cluster.welcomed(admin.listen, 3, 6).await;
    assert_eq!(through, 2);
    // A check-in without a member list, as older versions send it, removes no node.
    link.check_in(6).await;
    assert_eq!(received(link.batch(6, 3, entries(3, 3)).await), 3);
    cluster.welcomed(admin.listen, 1, 7).await;

    // The node is accepted again if its cluster, restored to when it was a member, enrols with a new code.
    assert!(revoke_site(&admin.store, "acme-berlin", crate::site::now()).await.unwrap());
    let code = admin.add_site("acme-berlin").await;
    cluster.enroll(&admin, &code).await;
    cluster.welcomed(admin.listen, 2, 1).await;
    admin.stop().await;
}

#[apply(test_on_both)]
async fn reenrolment_resets_a_leader_epoch_that_no_node_can_exceed() {
    let (_dir, admin, mut cluster) = enrolled().await;
    let highest = i64::MAX as u64;
    let (hostile, _) = cluster.welcomed(admin.listen, 2, highest).await;
    let mut honest = cluster.link(admin.listen, 1).await;
    honest.send(6, cluster.hello(1)).await;
    assert!(honest.refused().await.0.starts_with("epoch:"));

    assert!(revoke_site(&admin.store, "acme-berlin", crate::site::now()).await.unwrap());
    let code = admin.add_site("acme-berlin").await;
    let old_channel = cluster.channel(admin.listen, 2).await;
    cluster.enroll(&admin, &code).await;
    drop(hostile);
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 6).await;
    assert_eq!(received(link.batch(6, 1, entries(1, 1)).await), 1);

    // The old certificate belongs to the revoked enrolment.
    assert_eq!(MockSiteLink::open(old_channel).await.err().unwrap().code(), Code::PermissionDenied);
    admin.stop().await;
}
