//! Tests of a PostgreSQL host that stops answering, and of one that is only slow.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use quire_admin::model::ActionError;
use quire_admin::store::AdminStore;
use quire_test_support::Postgres;
use sqlx::{AssertSqlSafe, Connection as _, Executor as _, PgConnection};
use tokio::net::{TcpListener, UnixStream};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::site::receivers::eventually;
use crate::site::{AdminFixture, MockSiteCluster, database, entries, now, received};

const REPORT_PATH: &str = "/api/v1/usage?month=2023-11";
const SESSIONS_SQL: &str = "FROM pg_stat_activity WHERE datname = current_database()";

/// Forwards connections to a server until `silence` is cancelled. After that it passes on nothing and closes nothing.
async fn start_proxy(server: &Postgres, silence: CancellationToken) -> SocketAddr {
    let socket = server.dir().join(".s.PGSQL.5432");
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();

    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            client.set_nodelay(true).unwrap();
            let mut backend = UnixStream::connect(&socket).await.unwrap();
            let silence = silence.clone();
            tokio::spawn(async move {
                tokio::select! {
                    biased;
                    () = silence.cancelled() => std::future::pending::<()>().await,
                    _ = tokio::io::copy_bidirectional(&mut client, &mut backend) => {}
                }
            });
        }
    });
    address
}

/// Waits until a query returns a row.
async fn wait_for_row(url: &str, sql: &str) {
    let mut connection = PgConnection::connect(url).await.unwrap();
    eventually(sql, async || connection.fetch_all(AssertSqlSafe(sql)).await.unwrap().pop()).await;
}

/// Starts a write, whose statement stays in flight until the returned connection is dropped.
async fn start_blocked_write(
    store: &AdminStore,
    url: &str,
) -> (PgConnection, JoinHandle<Result<String, ActionError>>) {
    let mut blocker = PgConnection::connect(url).await.unwrap();
    blocker.execute("BEGIN; LOCK TABLE audit IN EXCLUSIVE MODE").await.unwrap();

    let store = store.clone();
    let write = tokio::spawn(async move { store.add_customer("Blocked", now()).await });
    let blocked =
        format!("SELECT 1 {SESSIONS_SQL} AND wait_event_type = 'Lock' AND query LIKE 'INSERT INTO audit%'");
    wait_for_row(url, &blocked).await;
    (blocker, write)
}

#[tokio::test]
#[ignore = "full tier"]
#[allow(clippy::print_stdout, reason = "the times are measured, not asserted")]
async fn writes_and_reports_resume_on_the_promoted_standby_when_the_primary_is_silent() {
    let Some((primary, standby)) = Postgres::start_with_standby().unwrap() else { return };
    let primary_url = primary.shared_url("postgres");
    let standby_url = standby.shared_url("postgres");
    let silence = CancellationToken::new();
    let first = start_proxy(&primary, silence.clone()).await;
    let second = start_proxy(&standby, CancellationToken::new()).await;

    let url = format!("postgres://quire@{first},{second}/postgres?target_session_attrs=read-write");
    let dir = tempfile::tempdir().unwrap();
    let admin = AdminFixture::start_on(dir.path(), Some(url.parse().unwrap())).await;
    let mut cluster = MockSiteCluster::new(7, 1);
    cluster.enroll(&admin, &admin.add_site("acme-berlin").await).await;
    let (mut old_link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    assert_eq!(received(old_link.batch(5, 1, entries(1, 10)).await), 10);

    // The primary gets idle connections of each pool, a listener, and a statement in flight.
    for answer in futures::future::join_all((0..6).map(|_| admin.get(REPORT_PATH))).await {
        assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    }
    let listening = format!("SELECT 1 {SESSIONS_SQL} AND query LIKE 'LISTEN%'");
    wait_for_row(&primary_url, &listening).await;
    wait_for_row(
        &primary_url,
        "SELECT 1 FROM pg_stat_replication WHERE replay_lsn >= pg_current_wal_flush_lsn()",
    )
    .await;
    let (_blocker, in_flight) = start_blocked_write(&admin.store, &primary_url).await;

    silence.cancel();
    let silent_since = Instant::now();
    let print_time = |event: &str| println!("{event} after {:.1} s", silent_since.elapsed().as_secs_f64());

    // The promotion comes so late that the Web Admin first finds no host that accepts writes.
    let promote = async {
        tokio::time::sleep(Duration::from_secs(7)).await;
        let mut connection = PgConnection::connect(&standby_url).await.unwrap();
        connection.execute("SELECT pg_promote()").await.unwrap();
        print_time("the standby was promoted");
    };
    let interrupted = async {
        let error = in_flight.await.unwrap().unwrap_err().to_string();
        assert!(error.contains(&format!("{first} stopped answering")), "{error}");
        print_time("the statement in flight failed");
    };
    let write = async {
        admin.store.add_customer("Later", now()).await.expect("the first write succeeds");
        print_time("writes resumed");
    };
    let report = async {
        let answer = admin.get(REPORT_PATH).await;
        assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
        print_time("reports resumed");
    };
    tokio::join!(promote, interrupted, write, report);

    let (mut link, through) = cluster.welcomed(admin.listen, 1, 6).await;
    assert_eq!(through, 10);
    assert_eq!(received(link.batch(6, 11, entries(11, 20)).await), 20);
    assert_eq!(admin.store.count_readings(None).await.unwrap(), 20);
    print_time("readings resumed");

    wait_for_row(&standby_url, &listening).await;
    print_time("job signals resumed");
    admin.stop().await;
}

#[apply(test_on_postgres)]
async fn slow_statement_outlasts_the_keepalive_timeout_and_a_closed_probe_connection() {
    let dir = tempfile::tempdir().unwrap();
    database::migrated_url_for(dir.path()).await.unwrap();
    let url = database::url(dir.path());
    let with_keepalives =
        format!("{url}?keepalives=1&keepalives_idle=1&keepalives_interval=1&keepalives_count=4");
    let store = AdminStore::open(dir.path(), Some(&with_keepalives.parse().unwrap())).await.unwrap();
    let (blocker, write) = start_blocked_write(&store, &url).await;

    let close_probe =
        format!("SELECT pg_terminate_backend(pid) {SESSIONS_SQL} AND query LIKE 'SELECT pg_is_in_recovery%'");
    wait_for_row(&url, &close_probe).await;
    tokio::time::sleep(Duration::from_secs(6)).await;
    drop(blocker);

    assert_eq!(write.await.unwrap().unwrap(), "Blocked");
    store.close().await;
}
