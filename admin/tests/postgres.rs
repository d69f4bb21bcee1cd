//! Tests of the failures that only PostgreSQL, with its concurrent writers, can have.

use std::collections::HashSet;
use std::future::{Future as _, poll_fn};
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use quire_admin::jobs::{JobKind, add_job, jobs};
use quire_admin::sites::revoke_site;
use quire_admin::store::ListScope;
use quire_proto::upstream::{Batch, from_site, to_site};
use sqlx::Executor as _;

use crate::site::receivers::eventually;
use crate::site::{
    self, AdminFixture, MockSiteCluster, database, enrolled, entries, first_site_key, received,
};
use crate::suite;

/// Starts a second server on the database of the first.
async fn second_server(first: &tempfile::TempDir) -> (tempfile::TempDir, AdminFixture) {
    let dir = tempfile::tempdir().unwrap();
    std::fs::copy(first.path().join("ca.pem"), dir.path().join("ca.pem")).unwrap();
    let admin = AdminFixture::start_on(dir.path(), database::url_for(first.path()).await).await;
    (dir, admin)
}

/// While one server stores a leader's batch, a new leader connects to the other server.
#[apply(test_on_postgres)]
async fn two_servers_on_one_database_store_each_reading_once() {
    let (dir, first, cluster) = enrolled().await;
    let (_second_dir, second) = second_server(&dir).await;
    let (mut link, mut through) = cluster.welcomed(first.listen, 1, 5).await;

    for epoch in 5..15 {
        let entries = entries(through + 1, through + 100).into_iter().map(Into::into).collect();
        link.send(epoch, from_site::What::Batch(Batch { first_seq: through + 1, entries })).await;

        let next_server = if epoch % 2 == 0 { &first } else { &second };
        let through_before = through;
        let (new_link, new_through) = cluster.welcomed(next_server.listen, 1, epoch + 1).await;
        match link.next().await {
            Some(to_site::What::Received(received)) => assert_eq!(received.through, new_through),
            Some(to_site::What::Refused(refused)) => {
                assert!(refused.reason.starts_with("replaced:"), "{}", refused.reason);
                assert_eq!(new_through, through_before);
            }
            other => panic!("neither taken nor refused but {other:?}"),
        }

        link = new_link;
        through = new_through;
    }

    assert_eq!(received(link.batch(15, through + 1, entries(through + 1, through + 10)).await), through + 10);

    let site = first.store.sites(site::now()).await.unwrap().remove(0);
    assert_eq!((site.readings, site.through), (through + 10, Some(through + 10)));
    assert_eq!(second.store.count_readings(None).await.unwrap(), through + 10);
    assert_eq!(second.store.count_conflicts().await.unwrap(), 0);
    assert_eq!(first.store.links(None).await.unwrap().len(), 1);

    first.stop().await;
    second.stop().await;
}

#[apply(test_on_postgres)]
async fn two_servers_on_one_database_send_each_alert_once() {
    const DESTINATIONS: usize = 4;
    const ALERTS: usize = 15;
    let mut world = suite::delivery::DeliveryWorld::new().await;
    let (_second_dir, second) = second_server(&world.dir).await;
    for n in 0..DESTINATIONS {
        world.add(&world.hook.destination(&format!("Hook {n}"), r#""all_customers": true"#)).await;
    }

    // While the first answers are held back, both servers poll the queue several times.
    let held = world.hook.gate.clone().write_owned().await;
    for n in 0..ALERTS {
        world.raise(&format!("a{n}")).await;
    }
    world.hook.requests.wait_for(DESTINATIONS).await;
    tokio::time::sleep(Duration::from_millis(1200)).await;
    drop(held);

    world.log_when("state=sent", |log| log.len() == DESTINATIONS * ALERTS).await;
    let requests = world.hook.requests.all();
    let ids: HashSet<&str> = requests.iter().map(|request| request.header("webhook-id")).collect();
    assert_eq!((requests.len(), ids.len()), (DESTINATIONS * ALERTS, DESTINATIONS * ALERTS));

    // The other server has the key to the secrets, too.
    world.admin.stop().await;
    database::execute(world.dir.path(), "UPDATE deliveries SET state = 'pending' WHERE key = 1").await;
    let repeated = world.hook.requests.wait_for(requests.len() + 1).await.pop().unwrap();
    assert!(ids.contains(repeated.json()["id"].as_str().unwrap()));
    second.stop().await;
}

#[apply(test_on_postgres)]
async fn one_of_two_servers_makes_the_daily_backup() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let url = database::migrated_url_for(dirs[0].path()).await;
    let start = async |dir: &tempfile::TempDir| {
        let mut options = site::options(dir.path(), url.clone());
        options.backups.dir = Some(dir.path().join("backups"));
        options.backups.keep = 2;
        AdminFixture::start_with(&options).await
    };

    let backups = |dir: &tempfile::TempDir| {
        let files = std::fs::read_dir(dir.path().join("backups")).into_iter().flatten().flatten();
        files.filter(|file| file.file_name().to_string_lossy().starts_with("daily-")).count()
    };
    // A server removes this file when it has dealt with the day's backup.
    let marker = dirs[1].path().join("backup-failed");
    let run_second = async || {
        std::fs::write(&marker, "").unwrap();
        let second = start(&dirs[1]).await;
        eventually("the second server's decision", async || (!marker.exists()).then_some(())).await;
        second.stop().await;
    };

    let first = start(&dirs[0]).await;
    eventually("the first backup", async || (backups(&dirs[0]) == 1).then_some(())).await;
    std::fs::copy(dirs[0].path().join("ca.pem"), dirs[1].path().join("ca.pem")).unwrap();
    run_second().await;
    assert_eq!(backups(&dirs[1]), 0);

    // Simulates a server that died during its backup.
    first.stop().await;
    database::execute(dirs[0].path(), "UPDATE daily_backup SET until_ms = 1").await;
    run_second().await;
    assert_eq!(backups(&dirs[1]), 1);
}

#[apply(test_on_postgres)]
async fn server_on_a_read_only_database_is_not_ready() {
    let (dir, admin, _) = enrolled().await;
    assert!(admin.get("/readyz").await.starts_with("HTTP/1.1 200"));

    let read_only = "DO $$ BEGIN EXECUTE format('ALTER DATABASE %I SET default_transaction_read_only = on', current_database()); END $$";
    let reconnect = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity
        WHERE datname = current_database() AND application_name LIKE 'quire-admin-%'";
    let mut other = database::connect(dir.path()).await;
    other.execute(read_only).await.unwrap();
    other.execute(reconnect).await.unwrap();

    let answer = eventually("the reason", async || {
        Some(admin.get("/readyz").await).filter(|answer| answer.contains("read-only"))
    })
    .await;
    assert!(answer.starts_with("HTTP/1.1 503"), "{answer}");
    admin.stop().await;
}

/// A client that reads page after page gets every reading, although sites report at the same time.
#[apply(test_on_postgres)]
async fn paging_skips_no_reading_while_sites_report() {
    const SITES: u8 = 4;
    const READINGS_PER_SITE: u64 = 400;

    let dir = tempfile::tempdir().unwrap();
    let admin = AdminFixture::start(dir.path()).await;

    let mut sending = tokio::task::JoinSet::new();
    for id in 1..=SITES {
        let code = admin.add_site(&format!("site {id}")).await;
        let mut cluster = MockSiteCluster::new(id, 1);
        cluster.enroll(&admin, &code).await;
        let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
        sending.spawn(async move {
            for first in (1..=READINGS_PER_SITE).step_by(20) {
                assert_eq!(received(link.batch(5, first, entries(first, first + 19)).await), first + 19);
            }
            link
        });
    }

    let mut seen = HashSet::new();
    let mut after = 0;
    let mut links = Vec::new();
    loop {
        while let Some(done) = sending.try_join_next() {
            links.push(done.unwrap());
        }

        let all_sent = sending.is_empty();
        let page =
            ListScope::new(&admin.store, None).readings(&Default::default(), after, 50).await.unwrap().0;
        if let Some(last) = page.last() {
            after = last.key;
        } else if all_sent {
            break;
        }
        seen.extend(page.into_iter().map(|reading| (reading.site, reading.id)));
    }

    assert_eq!(seen.len() as u64, u64::from(SITES) * READINGS_PER_SITE);
    admin.stop().await;
}

/// Waits until a statement with this prefix is blocked by another session's lock.
async fn wait_until_blocked(dir: &tempfile::TempDir, statement: &str) {
    wait_until_n_blocked(dir, statement, 1).await;
}

async fn wait_until_n_blocked(dir: &tempfile::TempDir, statement: &str, count: i64) {
    let mut watcher = database::connect(dir.path()).await;
    let count_blocked = "SELECT count(*) FROM pg_stat_activity
        WHERE datname = current_database() AND wait_event_type = 'Lock' AND query LIKE $1 || '%'";
    let enough_blocked = async {
        while sqlx::query_scalar::<_, i64>(count_blocked)
            .bind(statement)
            .fetch_one(&mut watcher)
            .await
            .unwrap()
            < count
        {}
    };
    tokio::time::timeout(Duration::from_secs(30), enough_blocked).await.expect("it waits within 30 s");
}

#[apply(test_on_postgres)]
async fn slow_listing_query_does_not_block_reading_uploads() {
    let (dir, admin, cluster) = enrolled().await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    assert_eq!(received(link.batch(5, 1, entries(1, 10)).await), 10);

    let mut other = database::connect(dir.path()).await;
    other.execute("BEGIN; LOCK TABLE nodes").await.unwrap();
    let store = admin.store.clone();
    let page = tokio::spawn(async move {
        ListScope::new(&store, None).readings(&Default::default(), 0, 100).await.unwrap().0
    });
    wait_until_blocked(&dir, "SELECT r.key").await;

    assert_eq!(received(link.batch(5, 11, entries(11, 20)).await), 20);

    other.execute("ROLLBACK").await.unwrap();
    assert_eq!(page.await.unwrap().len(), 10);
    admin.stop().await;
}

#[apply(test_on_postgres)]
async fn locked_rows_of_one_site_do_not_block_another_sites_hello() {
    let (dir, admin, cluster) = enrolled().await;
    let code = admin.add_site("other").await;
    let mut other_site = MockSiteCluster::new(8, 1);
    other_site.enroll(&admin, &code).await;
    let (leaving, _) = cluster.welcomed(admin.listen, 1, 5).await;

    let mut other = database::connect(dir.path()).await;
    other.execute("BEGIN; SELECT 1 FROM links FOR UPDATE").await.unwrap();
    drop(leaving);
    wait_until_blocked(&dir, "DELETE FROM links").await;
    let (_first, _) = other_site.welcomed(admin.listen, 1, 5).await;

    other
        .execute("ROLLBACK; BEGIN; SELECT 1 FROM sites WHERE name = 'acme-berlin' FOR UPDATE")
        .await
        .unwrap();
    let mut blocked_link = cluster.link(admin.listen, 2).await;
    blocked_link.send(6, cluster.hello(2)).await;
    wait_until_blocked(&dir, "UPDATE sites SET version").await;
    let (_second, _) = other_site.welcomed(admin.listen, 1, 6).await;

    other.execute("ROLLBACK").await.unwrap();
    assert!(matches!(blocked_link.next().await, Some(to_site::What::Welcome(_))));
    admin.stop().await;
}

#[apply(test_on_postgres)]
async fn site_handshake_is_answered_while_batches_wait_for_all_database_writers() {
    let (dir, admin, cluster) = enrolled().await;
    let mut busy = Vec::new();
    for n in 10..20 {
        let mut other = MockSiteCluster::new(n, 1);
        other.enroll(&admin, &admin.add_site(&format!("site-{n}")).await).await;
        busy.push(other.welcomed(admin.listen, 1, 5).await.0);
    }

    let mut other = database::connect(dir.path()).await;
    // The supplies task visits each new site. Let it finish, or it would hold the last writer while it waits for the
    // lock.
    let visited = "SELECT count(*) FROM supply_progress";
    let idle =
        async { while sqlx::query_scalar::<_, i64>(visited).fetch_one(&mut other).await.unwrap() < 11 {} };
    tokio::time::timeout(Duration::from_secs(60), idle).await.expect("all sites are visited within 60 s");

    other.execute("BEGIN; LOCK TABLE readings IN EXCLUSIVE MODE").await.unwrap();
    for link in &mut busy {
        let entries = entries(1, 2).into_iter().map(Into::into).collect();
        link.send(5, from_site::What::Batch(Batch { first_seq: 1, entries })).await;
    }
    wait_until_n_blocked(&dir, "", 7).await;

    let (_link, _) = cluster.welcomed(admin.listen, 1, 5).await;

    other.execute("ROLLBACK").await.unwrap();
    for link in &mut busy {
        assert_eq!(received(link.next().await), 2);
    }
    admin.stop().await;
}

#[apply(test_on_postgres)]
async fn enrollment_completes_after_the_site_gave_up_waiting() {
    let (dir, admin, bystander) = enrolled().await;
    let code = admin.add_site("large").await;
    let mut cluster = MockSiteCluster::new(8, 1);

    let mut other = database::connect(dir.path()).await;
    other.execute("BEGIN; LOCK TABLE audit").await.unwrap();
    tokio::select! {
        answer = cluster.try_enroll(&admin, &code) => panic!("{answer:?}"),
        () = wait_until_blocked(&dir, "INSERT INTO audit") => {}
    }

    // Clients with a wrong code that disconnect at once must leave no work behind that would occupy all writers.
    for _ in 0..20 {
        let mut stranger = MockSiteCluster::new(8, 1);
        let _ = tokio::time::timeout(Duration::from_millis(100), stranger.try_enroll(&admin, "guess")).await;
    }
    drop(bystander.welcomed(admin.listen, 1, 5).await);

    other.execute("ROLLBACK").await.unwrap();
    let bound = "SELECT count(*) FROM sites WHERE cluster_id IS NOT NULL";
    let done =
        async { while sqlx::query_scalar::<_, i64>(bound).fetch_one(&mut other).await.unwrap() < 2 {} };
    tokio::time::timeout(Duration::from_secs(30), done).await.expect("it is done within 30 s");
    admin.stop().await;
}

/// A caller that is cancelled during `BEGIN` could leave the transaction open on a pooled connection.
#[apply(test_on_postgres)]
async fn cancelled_transaction_loses_no_later_write() {
    let (dir, admin, _) = enrolled().await;
    let other = site::open(dir.path()).await;

    let mut added = 0;
    for polls in 2..20 {
        {
            let mut polls_left = polls;
            let mut cancelled = pin!(revoke_site(&admin.store, "nobody", site::now()));
            poll_fn(|context| {
                polls_left -= 1;
                if polls_left == 0 { Poll::Ready(()) } else { cancelled.as_mut().poll(context).map(|_| ()) }
            })
            .await;
        }

        // Enough writes to use every connection of the pool.
        for _ in 0..8 {
            add_job(&admin.store, first_site_key(), &JobKind::Bundle, site::now()).await.unwrap();
            added += 1;
        }
        assert_eq!(jobs(&ListScope::new(&other, None)).await.unwrap().len(), added, "gone at poll {polls}");
    }
    admin.stop().await;
}

/// PostgreSQL's text cannot hold a NUL, but anybody can send one, even without a token.
#[apply(test_on_postgres)]
async fn nul_in_user_input_causes_no_database_error() {
    let (_dir, admin, _) = enrolled().await;

    let revoked = admin.store.revoke_api_token("\0", site::now()).await;
    assert!(matches!(revoked, Err(quire_admin::model::ActionError::NotFound(_))), "{revoked:?}");

    for (path, status) in [
        ("/sites/acme-berlin/devices/%00", "404"),
        ("/api/v1/devices?after=%00.1", "200"),
        ("/api/v1/usage?after=%00.1", "200"),
    ] {
        let answer = admin.get(path).await;
        assert!(answer.starts_with(&format!("HTTP/1.1 {status} ")), "{path}: {answer}");
    }
    admin.stop().await;
}

#[apply(test_on_postgres)]
async fn server_with_another_certificate_authority_refuses_to_start() {
    let (dir, admin, _) = enrolled().await;

    let other = tempfile::tempdir().unwrap();
    let options = site::options(other.path(), database::url_for(dir.path()).await);
    let refused =
        quire_admin_console::server::Server::start(&options, tokio_util::sync::CancellationToken::new())
            .await;

    let error = format!("{:#}", refused.unwrap_err());
    assert!(error.contains(&admin.pin) && error.contains("ca.pem"), "{error}");
    admin.stop().await;
}

#[apply(test_on_postgres)]
async fn site_connection_held_by_a_killed_server_is_not_listed_as_connected() {
    let (dir, admin, cluster) = enrolled().await;
    let (_link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    assert_eq!(admin.store.links(None).await.unwrap().len(), 1);

    let mut other = database::connect(dir.path()).await;
    other.execute("UPDATE links SET server = 'without a session'").await.unwrap();

    assert!(admin.store.links(None).await.unwrap().is_empty());
    assert!(!admin.store.sites(site::now()).await.unwrap()[0].connected);
    admin.stop().await;
}

#[apply(test_on_postgres)]
async fn site_resumes_after_all_database_connections_broke() {
    let (dir, admin, cluster) = enrolled().await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    assert_eq!(received(link.batch(5, 1, entries(1, 10)).await), 10);

    let mut other = database::connect(dir.path()).await;
    let terminate_all = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity
        WHERE datname = current_database() AND application_name LIKE 'quire-admin-%'";
    assert!(other.execute(terminate_all).await.unwrap().rows_affected() > 0);

    // If the stream was running a query at that moment, it has ended, so the site reconnects.
    let (mut link, through) = cluster.welcomed(admin.listen, 1, 6).await;
    assert_eq!(through, 10);
    assert_eq!(received(link.batch(6, 11, entries(11, 20)).await), 20);

    // The server watches for revocations on a separate connection.
    assert!(revoke_site(&site::open(dir.path()).await, "ACME-Berlin", site::now()).await.unwrap());
    assert!(link.refused().await.0.starts_with("revoked:"));
    admin.stop().await;
}

#[apply(test_on_postgres)]
async fn server_that_used_postgres_refuses_to_start_without_the_database_option() {
    let (dir, admin, _) = enrolled().await;
    admin.stop().await;

    let stop = tokio_util::sync::CancellationToken::new();
    let refused = quire_admin_console::server::Server::start(&site::options(dir.path(), None), stop).await;

    let error = format!("{:#}", refused.unwrap_err());
    assert!(error.contains("--database") && !dir.path().join("admin.db").exists(), "{error}");
}
