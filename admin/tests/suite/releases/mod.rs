//! Releases, install links and roll-outs. This file has what the tests share, and the tests of stored releases.

mod install_links;
mod publishing;
mod rollouts;

use quire_admin::releases::add_release;
use quire_admin::store::accounts::AdminRole;
use quire_proto::id::Millis;
use quire_proto::upstream::{ReleaseRequest, from_site, to_site};
use quire_release::{PublisherKey, PublisherKeyPair, ReleaseFile, ReleaseManifest, write_manifest};
use tempfile::TempDir;

use crate::site::http::ConsoleClient;
use crate::site::{AdminFixture, enrolled, now};

const PLATFORM: &str = "x86_64-linux";
const DAY_MS: u64 = 86_400_000;

fn publisher() -> PublisherKeyPair {
    PublisherKeyPair::from_seed(&[3; 32]).unwrap()
}

fn spare() -> PublisherKey {
    PublisherKeyPair::from_seed(&[4; 32]).unwrap().public()
}

/// A release that upgrades 0.3.0, and is valid for 100 days.
fn release_directory(version: &str, program: &[u8]) -> TempDir {
    release_for(PLATFORM, version, program)
}

fn release_for(platform: &str, version: &str, program: &[u8]) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let file = |name: &str, content: &[u8]| {
        std::fs::write(dir.path().join(name), content).unwrap();
        ReleaseFile::describe(name, content).unwrap()
    };
    let manifest = ReleaseManifest {
        version: version.parse().unwrap(),
        platform: platform.to_owned(),
        upgrades_from: "0.3.0".parse().unwrap(),
        expires: Millis(now().0 + 100 * DAY_MS).rfc3339().parse().unwrap(),
        publisher: publisher().public(),
        spare: Some(spare()),
        replacements: Vec::new(),
        program: file("quire", program),
        installer: Some(file(&format!("quire_{version}.deb"), format!("package {version}\n").as_bytes())),
    };
    write_manifest(dir.path(), &publisher().sign(&manifest).unwrap()).unwrap();
    dir
}

async fn root_client(admin: &AdminFixture) -> ConsoleClient {
    ConsoleClient::new(admin).with_token(&admin.add_token("root", AdminRole::Admin, &[]).await)
}

/// A Web Admin with release 0.4.0 and the customer Other.
async fn start_with_release() -> (TempDir, AdminFixture, ConsoleClient) {
    let dir = tempfile::tempdir().unwrap();
    let admin = AdminFixture::start(dir.path()).await;
    add_release(&admin.store, release_directory("0.4.0", b"program").path(), now()).await.unwrap();
    admin.store.add_customer("Other", now()).await.unwrap();
    let root = root_client(&admin).await;
    (dir, admin, root)
}

#[apply(test_on_both)]
async fn software_release_is_verified_stored_and_served_in_bounded_chunks() {
    let (dir, admin, cluster) = enrolled().await;
    let program: Vec<u8> = (0..100_000_u32).flat_map(u32::to_le_bytes).collect();
    let good = release_directory("0.4.0", &program);
    let other = release_directory("0.4.0", b"a");
    let damaged = release_directory("0.5.0", b"a");
    std::fs::write(damaged.path().join("quire"), "b").unwrap();

    add_release(&admin.store, good.path(), now()).await.unwrap();
    for (release, at, why) in [
        (&other, now(), "other files"),
        (&damaged, now(), "/quire"),
        (&good, Millis(now().0 + 101 * DAY_MS), "expired"),
    ] {
        let error = add_release(&admin.store, release.path(), at).await.unwrap_err().to_string();
        assert!(error.contains(why), "{error}");
    }

    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    let mut request_chunk = async |version: &str, offset: u64| {
        let request = ReleaseRequest {
            version: version.to_owned(),
            platform: PLATFORM.to_owned(),
            offset,
            length: u32::MAX,
        };
        link.send(5, from_site::What::ReleaseRequest(request)).await;
        let Some(to_site::What::ReleaseChunk(chunk)) = link.next().await else { panic!("no chunk") };
        assert_eq!(chunk.offset, offset);
        chunk
    };

    assert!(
        [request_chunk("0.4.0", 0).await.data, request_chunk("0.4.0", 256 << 10).await.data].concat()
            == program
    );
    assert!(request_chunk("0.4.0", u64::MAX).await.error.contains("beyond"));
    assert!(request_chunk("0.5.0", 0).await.error.contains("does not have"));

    // The files are missing, as after a restore.
    std::fs::remove_dir_all(dir.path().join("releases")).unwrap();
    let root = root_client(&admin).await;
    assert_eq!(root.expect(200, "GET /api/v1/releases", "").await[0]["state"], "files-missing");
    root.expect(400, "POST /api/v1/rollout", r#"{"version": "0.4.0"}"#).await;
    assert!(request_chunk("0.4.0", 0).await.error.contains("again"));
    add_release(&admin.store, good.path(), now()).await.unwrap();
    assert_eq!(request_chunk("0.4.0", 399_999).await.data.len(), 1);
    admin.stop().await;
}
