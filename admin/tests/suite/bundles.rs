//! Tests of support bundles sent over the link: a job yields one complete file or none, whatever the site
//! sends.

use quire_admin::bundles::{bundles, get_bundle};
use quire_admin::jobs::{JobKind, add_job, jobs};
use quire_admin::store::ListScope;
use quire_proto::upstream::{BundlePart, JobResult, from_site, job, to_site};
use ring::digest::{SHA256, digest};

use crate::site::{AdminFixture, MockSiteCluster, MockSiteLink, entries, first_site_key, received};

const EPOCH: u64 = 5;

/// A server, and a site of two nodes whose first node is connected.
struct BundleWorld {
    dir: tempfile::TempDir,
    admin: AdminFixture,
    cluster: MockSiteCluster,
    link: MockSiteLink,
}

async fn start_with_link() -> BundleWorld {
    let dir = tempfile::tempdir().unwrap();
    let admin = AdminFixture::start(dir.path()).await;
    let code = admin.add_site("acme").await;
    let mut cluster = MockSiteCluster::new(7, 2);
    cluster.enroll(&admin, &code).await;
    let (link, _) = cluster.welcomed(admin.listen, 1, EPOCH).await;
    BundleWorld { dir, admin, cluster, link }
}

async fn request_bundle(admin: &AdminFixture, link: &mut MockSiteLink) -> String {
    let id = add_job(&admin.store, first_site_key(), &JobKind::Bundle, crate::site::now()).await.unwrap();
    expect_bundle_job(link, &id).await;
    id
}

async fn expect_bundle_job(link: &mut MockSiteLink, id: &str) {
    match link.next().await {
        Some(to_site::What::Job(job)) => {
            assert_eq!((job.id.as_str(), job.what), (id, Some(job::What::Bundle(true))))
        }
        other => panic!("no job but {other:?}"),
    }
}

/// Sends a batch and awaits its acknowledgement, after which all parts sent before it have been handled.
async fn wait_until_handled(link: &mut MockSiteLink, seq: u64, epoch: u64) {
    assert_eq!(received(link.batch(epoch, seq, entries(seq, seq)).await), seq);
}

fn part(job: &str, offset: u64, data: &[u8], sha256: &[u8]) -> from_site::What {
    let data = data.to_vec().into();
    let sha256 = sha256.to_vec().into();
    from_site::What::Bundle(BundlePart { job: job.to_owned(), offset, data, sha256 })
}

fn files(dir: &tempfile::TempDir) -> Vec<String> {
    let entries = std::fs::read_dir(dir.path().join("bundles")).into_iter().flatten().flatten();
    let mut names: Vec<String> =
        entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
    names.sort();
    names
}

async fn state(admin: &AdminFixture, id: &str) -> (String, String) {
    let job = jobs(&ListScope::new(&admin.store, None))
        .await
        .unwrap()
        .into_iter()
        .find(|job| job.id == id)
        .unwrap();
    (job.state.to_string(), job.detail.unwrap_or_default())
}

#[apply(test_on_both)]
async fn support_bundle_is_stored_once_despite_a_leader_change_and_repeated_parts() {
    let BundleWorld { dir, admin, cluster, mut link } = start_with_link().await;
    let id = request_bundle(&admin, &mut link).await;
    link.send(EPOCH, part(&id, 0, b"of a leader that dies", b"")).await;
    wait_until_handled(&mut link, 1, EPOCH).await;

    // The new leader gets the job again, and builds the bundle from the start.
    let (mut link, _) = cluster.welcomed(admin.listen, 2, EPOCH + 1).await;
    expect_bundle_job(&mut link, &id).await;
    let whole = b"what the bundle holds";
    let sha256 = digest(&SHA256, whole);
    link.send(EPOCH + 1, part(&id, 0, &whole[..7], b"")).await;
    link.send(EPOCH + 1, part(&id, 7, &whole[7..], b"")).await;
    let end = part(&id, whole.len() as u64, b"", sha256.as_ref());
    link.send(EPOCH + 1, end.clone()).await;

    // The job is closed, so a repeated last part and a new first part are ignored.
    link.send(EPOCH + 1, end).await;
    link.send(EPOCH + 1, part(&id, 0, b"late", b"")).await;
    wait_until_handled(&mut link, 2, EPOCH + 1).await;

    assert_eq!(files(&dir), [format!("{id}.tar.zst")]);
    let listed = bundles(&admin.store, Some("acme")).await.unwrap();
    assert_eq!((listed.len(), listed[0].octets), (1, whole.len() as u64));
    assert_eq!(listed[0].sha256, data_encoding::HEXLOWER.encode(sha256.as_ref()));
    let (state, detail) = state(&admin, &id).await;
    assert!(state == "done" && detail.contains(&listed[0].sha256), "{state}: {detail}");

    let to = dir.path().join("fetched");
    assert_eq!(get_bundle(&admin.store, &id, &to, false).await.unwrap(), whole.len() as u64);
    assert_eq!(std::fs::read(&to).unwrap(), whole);
    let mode = std::os::unix::fs::PermissionsExt::mode(&std::fs::metadata(&to).unwrap().permissions());
    assert_eq!(mode & 0o777, 0o600);

    assert!(get_bundle(&admin.store, &id, &to, false).await.unwrap_err().to_string().contains("--force"));
    std::fs::write(dir.path().join("bundles").join(&listed[0].name), b"other").unwrap();
    assert!(get_bundle(&admin.store, &id, &to, true).await.unwrap_err().to_string().contains("damaged"));
    assert_eq!(std::fs::read(&to).unwrap(), whole, "the good copy stays");
    admin.stop().await;
}

#[apply(test_on_both)]
async fn invalid_support_bundle_fails_its_job_and_leaves_no_file() {
    let BundleWorld { dir, admin, mut link, .. } = start_with_link().await;
    let wrong_hash = request_bundle(&admin, &mut link).await;
    link.send(EPOCH, part(&wrong_hash, 0, b"x", digest(&SHA256, b"y").as_ref())).await;

    let gap = request_bundle(&admin, &mut link).await;
    link.send(EPOCH, part(&gap, 0, b"abc", b"")).await;
    link.send(EPOCH, part(&gap, 9, b"x", b"")).await;

    let without_file = request_bundle(&admin, &mut link).await;
    let result = JobResult {
        id: without_file.clone(),
        ok: true,
        detail: "it is on its way".to_owned(),
        ..JobResult::default()
    };
    link.send(EPOCH, from_site::What::JobResult(result)).await;

    // Parts that belong to no bundle job.
    let sweep = add_job(&admin.store, first_site_key(), &JobKind::Sweep(String::new()), crate::site::now())
        .await
        .unwrap();
    assert!(matches!(link.next().await, Some(to_site::What::Job(_))));
    for foreign in [sweep.as_str(), "../../serve", "no-such-job"] {
        link.send(EPOCH, part(foreign, 0, b"x", digest(&SHA256, b"x").as_ref())).await;
    }
    wait_until_handled(&mut link, 1, EPOCH).await;

    for id in [&wrong_hash, &gap, &without_file] {
        assert_eq!(state(&admin, id).await.0, "failed");
    }
    assert_eq!(state(&admin, &sweep).await.0, "sent");
    assert!(
        files(&dir).is_empty() && bundles(&admin.store, None).await.unwrap().is_empty(),
        "{:?}",
        files(&dir)
    );

    // A part above the size limit, which no correct site sends.
    let id = request_bundle(&admin, &mut link).await;
    link.send(EPOCH, part(&id, 0, &vec![0; (1 << 20) + 1], b"")).await;
    assert!(link.refused().await.0.starts_with("malformed: a part of a bundle"));
    admin.stop().await;
}
