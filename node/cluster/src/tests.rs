//! Shared helpers for the cluster tests, and tests of starting a single node.
//!
//! The nodes run in this process, on an address in 127.127.0.0/16, with real TLS and RocksDB.

use std::path::Path;

use quire_coordinator::store::tables::{Table, TableRead, TableReadExt};
use quire_proto::store::{Meta, ReportReach, SetUpstreamMode};
use tempfile::TempDir;

use super::raft::RaftTuning;
use super::test_support::*;
use super::*;

mod isolation;
mod members;
mod races;
mod resume;
mod rotation;
mod shutdown;
mod storage;
mod tombstones;
mod unauthenticated;

const TIMEOUT: Duration = Duration::from_secs(20);

fn restart_options(dir: &Path, name: &str) -> StartOptions {
    StartOptions { data_dir: dir.join(name), ..StartOptions::default() }
}

async fn init_tuned(dir: &TempDir, name: &str, tuning: RaftTuning) -> Cluster {
    Cluster::from_running(
        super::lifecycle::start::init(start_options(dir.path(), name), "site", tuning).await.unwrap(),
    )
}

async fn join_tuned(dir: &TempDir, name: &str, through: &Cluster, tuning: RaftTuning) -> Cluster {
    let token = through.create_token(Duration::from_secs(60), "test").await.unwrap();
    let joined =
        super::lifecycle::start::join(start_options(dir.path(), name), &through.me().address, &token, tuning)
            .await;
    Cluster::from_running(joined.unwrap())
}

/// A command that every version of `state::apply` accepts, and whose effect is visible in the tables.
fn set_mode(text: &str) -> command::Kind {
    command::Kind::SetUpstreamMode(SetUpstreamMode { mode: text.to_owned(), by: "test".into() })
}

fn meta(cluster: &Cluster) -> Meta {
    cluster.view().row(Table::Meta, b"meta").unwrap().unwrap_or_default()
}

fn members(cluster: &Cluster) -> Vec<Member> {
    cluster.view().all(Table::Members, &[]).unwrap()
}

/// Waits until the node's status satisfies `wanted`. Only a hang can make it fail.
async fn wait_for_status(
    cluster: &Cluster,
    what: &str,
    wanted: impl FnMut(&RaftStatus) -> bool,
) -> RaftStatus {
    let mut watch = cluster.watch_status();
    let waited = tokio::time::timeout(Duration::from_secs(60), watch.wait_for(wanted)).await;
    waited
        .unwrap_or_else(|_| panic!("{what}: still {:?}", cluster.watch_status().borrow().clone()))
        .unwrap()
        .clone()
}

/// Polls until `condition` holds. Only a hang can make it fail.
async fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let poll = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let waited = tokio::time::timeout(Duration::from_secs(60), poll).await;
    waited.unwrap_or_else(|_| panic!("waited for: {what}"));
}

/// Waits until every node has each member's certificate and key generation, so that no update of them is
/// pending.
async fn wait_members_synced(nodes: &[&Cluster]) {
    let is_synced = |node: &&Cluster| {
        let members = members(node);
        members.iter().all(|member| !member.certificate_der.is_empty() && member.key_generation > 0)
    };
    wait_until("all members' certificates and key generations", || nodes.iter().all(is_synced)).await;
}

/// All rows of all tables.
fn rows(cluster: &Cluster) -> Vec<(Table, Bytes, Bytes)> {
    let view = cluster.view();
    let all =
        |table| view.range(table, &[], usize::MAX).unwrap().into_iter().map(move |(k, v)| (table, k, v));
    Table::ALL.into_iter().flat_map(all).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn single_node_keeps_its_state_and_leads_after_a_restart() {
    let dir = TempDir::new().unwrap();
    let cluster = init(&dir, "n1").await;
    assert_eq!((cluster.me().id, cluster.me().cluster_name.as_str()), (NodeId(1), "site"));

    let outcome = cluster.propose(set_mode("service"), TIMEOUT).await.unwrap();
    assert!(outcome.index > 0);
    assert_eq!(meta(&cluster).upstream_mode, "service");
    assert_eq!(members(&cluster).len(), 1);

    wait_members_synced(&[&cluster]).await;
    let before = rows(&cluster);
    let id = cluster.me().cluster_id.clone();
    cluster.shutdown().await;

    let cluster = Cluster::open(restart_options(dir.path(), "n1")).await.unwrap();
    assert_eq!(cluster.me().cluster_id, id);
    assert_eq!(rows(&cluster), before);

    wait_for_status(&cluster, "lead again", |now| now.role == RaftRole::Leader && now.quorum).await;
    cluster.propose(set_mode("normal"), TIMEOUT).await.unwrap();
    assert_eq!(meta(&cluster).upstream_mode, "normal");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_init_refuses_a_used_data_dir_and_node_start_refuses_an_empty_one() {
    let dir = TempDir::new().unwrap();
    let cluster = init(&dir, "n1").await;
    let running = Cluster::init(start_options(dir.path(), "n1"), "other").await;
    assert!(matches!(running, Err(OpenError::InUse(..))), "{running:?}");

    cluster.shutdown().await;
    let stopped = Cluster::init(start_options(dir.path(), "n1"), "other").await;
    assert!(matches!(stopped, Err(OpenError::Occupied(..))), "{stopped:?}");

    let empty = Cluster::open(restart_options(dir.path(), "n2")).await;
    assert!(matches!(empty, Err(OpenError::Empty(..))), "{empty:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn node_start_fails_and_names_a_damaged_or_foreign_file_in_the_data_dir() {
    let dir = TempDir::new().unwrap();
    init(&dir, "n1").await.shutdown().await;
    init(&dir, "n2").await.shutdown().await;
    let path_of = |node: &str, file: &str| dir.path().join(node).join(file);

    for file in ["node.json", "node.key", "node.crt", "ca.crt", "cluster.key", "upstream.key"] {
        let intact = std::fs::read(path_of("n1", file)).unwrap();
        for broken in [intact[..intact.len() / 2].to_vec(), std::fs::read(path_of("n2", file)).unwrap()] {
            if file == "node.json" && broken.len() >= intact.len() - 8 {
                continue; // Another node's `node.json` is valid in itself; only the files that it lists do not match.
            }

            std::fs::write(path_of("n1", file), broken).unwrap();
            let opened = Cluster::open(restart_options(dir.path(), "n1")).await;
            let Err(OpenError::Damaged { file: named, .. }) = &opened else { panic!("{file}: {opened:?}") };
            assert_eq!(*named, path_of("n1", file));
        }
        std::fs::write(path_of("n1", file), intact).unwrap();
    }

    std::fs::rename(path_of("n1", "db"), path_of("n1", "aside")).unwrap();
    let wiped = Cluster::open(restart_options(dir.path(), "n1")).await;
    assert!(
        matches!(&wiped, Err(OpenError::Damaged { file, .. }) if *file == path_of("n1", "db")),
        "{wiped:?}"
    );

    std::fs::rename(path_of("n2", "db"), path_of("n1", "db")).unwrap();
    let foreign = Cluster::open(restart_options(dir.path(), "n1")).await;
    assert!(matches!(foreign, Err(OpenError::Foreign(..))), "{foreign:?}");

    std::fs::remove_dir_all(path_of("n1", "db")).unwrap();
    std::fs::rename(path_of("n1", "aside"), path_of("n1", "db")).unwrap();
    Cluster::open(restart_options(dir.path(), "n1")).await.unwrap().shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_start_survives_a_truncated_wal_but_reports_a_missing_rocksdb_manifest() {
    let dir = TempDir::new().unwrap();
    let cluster = init(&dir, "n1").await;
    for n in 0..50 {
        cluster.propose(set_mode(if n % 2 == 0 { "service" } else { "normal" }), TIMEOUT).await.unwrap();
    }
    cluster.shutdown().await;

    let db = dir.path().join("n1/db");
    let mut logs: Vec<_> = std::fs::read_dir(&db).unwrap().map(|entry| entry.unwrap().path()).collect();
    logs.retain(|path| path.extension().is_some_and(|kind| kind == "log"));
    logs.retain(|path| path.metadata().unwrap().len() > 64);
    logs.sort();
    let last = logs.last().expect("a write-ahead log");
    let file = std::fs::OpenOptions::new().write(true).open(last).unwrap();
    file.set_len(last.metadata().unwrap().len() - 7).unwrap();

    let cluster = Cluster::open(restart_options(dir.path(), "n1")).await.unwrap();
    cluster.propose(set_mode("service"), TIMEOUT).await.unwrap();
    cluster.shutdown().await;

    std::fs::write(db.join("CURRENT"), b"MANIFEST-999999\n").unwrap();
    let opened = Cluster::open(restart_options(dir.path(), "n1")).await;
    assert!(matches!(&opened, Err(OpenError::Damaged { file, .. }) if *file == db), "{opened:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_database_block_stops_the_node_and_later_starts_name_its_file() {
    const ROW: &[u8] = b"what stands in the damaged block";
    let dir = TempDir::new().unwrap();
    init(&dir, "n1").await.shutdown().await;
    let node = dir.path().join("n1");
    let db = dir.path().join("n1/db");

    {
        let store = super::storage::db::NodeDb::open(&db).unwrap();
        let family = store.family(super::storage::db::STATE[store.active_family().unwrap()]).unwrap();
        let put = |table: Table, row: &[u8]| {
            store.db().put_cf(family, super::storage::db::state_key(table, b"t"), row).unwrap();
        };
        store.db().flush_cf(family).unwrap();
        // The first row fills a block, at which scans of the earlier tables stop. So only a lookup of the second row
        // reads the second row's block.
        put(Table::Tokens, &[0; 16 << 10]);
        put(Table::ApiTokens, ROW);
        store.db().flush_cf(family).unwrap();
    }

    let files = std::fs::read_dir(&db).unwrap().map(|entry| entry.unwrap().path());
    let mut tables = files.filter(|path| path.extension().is_some_and(|kind| kind == "sst"));
    let find_row = |path: &Path| std::fs::read(path).unwrap().windows(ROW.len()).position(|seen| seen == ROW);
    let (file, at) =
        tables.find_map(|path| find_row(&path).map(|at| (path, at))).expect("a file with the row");

    let intact = std::fs::read(&file).unwrap();
    let mut broken = intact.clone();
    broken[at] ^= 1;
    std::fs::write(&file, broken).unwrap();

    let cluster = Cluster::open(restart_options(dir.path(), "n1")).await.unwrap();
    let revoke = quire_proto::store::RevokeToken { id: "t".into(), by: "test".into() };
    cluster.propose(command::Kind::RevokeToken(revoke), TIMEOUT).await.unwrap_err();
    wait_for_status(&cluster, "stop", |now| now.failed.is_some()).await;
    cluster.shutdown().await;

    let refused = Cluster::open(restart_options(dir.path(), "n1")).await.unwrap_err();
    let OpenError::Damaged { file: named, reason } = &refused else { panic!("{refused:?}") };
    assert!(*named == db && reason.contains(file.to_str().unwrap()), "{refused}");
    assert_eq!(DataDirInspection::open(&node).damage, [refused.to_string()]);

    std::fs::write(&file, intact).unwrap();
    std::fs::remove_file(node.join("damaged")).unwrap();
    Cluster::open(restart_options(dir.path(), "n1")).await.unwrap().shutdown().await;
}

#[tokio::test]
async fn cluster_init_refuses_an_undialable_address_or_an_invalid_node_name() {
    let dir = TempDir::new().unwrap();
    let any =
        StartOptions { listen: Some(SocketAddr::from(([0, 0, 0, 0], 0))), ..start_options(dir.path(), "n1") };
    let error = Cluster::init(any, "site").await.unwrap_err();
    assert!(error.to_string().contains("--advertise"), "{error}");

    let bad = StartOptions { advertise: Some("nowhere".into()), ..start_options(dir.path(), "n2") };
    assert!(matches!(Cluster::init(bad, "site").await, Err(OpenError::Address(_))));

    let bad = StartOptions { name: Some("a b".into()), ..start_options(dir.path(), "n3") };
    assert!(matches!(Cluster::init(bad, "site").await, Err(OpenError::Address(_))));
}
