//! Tests of jobs: they are delivered on the site's current stream, and closed by the site's result.

use quire_admin::jobs::{add_job, jobs};
use quire_admin::sites::revoke_site;
use quire_admin::store::ListScope;
use quire_proto::upstream::{JobResult, from_site, job, to_site};

use crate::site::{enrolled, entries, first_site_key, received};

#[apply(test_on_both)]
async fn jobs_reach_the_site_and_are_closed_by_it() {
    let (dir, admin, cluster) = enrolled().await;
    let other = crate::site::open(dir.path()).await;
    let kind = quire_admin::jobs::JobKind::Sweep("10.1.0.0/16".to_owned());
    let id = add_job(&other, first_site_key(), &kind, crate::site::now()).await.unwrap();

    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    let job = |answer| match answer {
        Some(to_site::What::Job(job)) => job,
        other => panic!("no job but {other:?}"),
    };
    let first = job(link.next().await);
    assert_eq!(first.id, id);
    assert_eq!(first.what, Some(job::What::SweepSegment("10.1.0.0/16".to_owned())));

    // A new job is sent at once. The first one is still open, and is not repeated.
    let kind = quire_admin::jobs::JobKind::ServiceMode(true);
    let second_id = add_job(&other, first_site_key(), &kind, crate::site::now()).await.unwrap();
    assert_eq!(job(link.next().await).id, second_id);

    let source = "//! name: acme\n".to_owned();
    let kind = quire_admin::jobs::JobKind::Script(source.clone());
    let script = add_job(&other, first_site_key(), &kind, crate::site::now()).await.unwrap();
    let sent = job(link.next().await);
    assert_eq!((sent.id, sent.what), (script.clone(), Some(job::What::ScriptSource(source))));

    let tried = "put script `acme` version 1, on trial on node `n1`".to_owned();
    let result = JobResult { id: script, ok: true, detail: tried.clone(), ..JobResult::default() };
    link.send(5, from_site::What::JobResult(result)).await;
    let result =
        JobResult { id: id.clone(), ok: true, detail: "340 devices".to_owned(), ..JobResult::default() };
    link.send(5, from_site::What::JobResult(result)).await;
    assert_eq!(received(link.batch(5, 1, entries(1, 1)).await), 1);

    // What is still open is sent again on the next stream.
    let (mut link, _) = cluster.welcomed(admin.listen, 2, 6).await;
    assert_eq!(job(link.next().await).id, second_id);

    let jobs = quire_admin::jobs::jobs(&ListScope::new(&admin.store, None)).await.unwrap();
    assert_eq!((jobs[0].state.as_str(), jobs[1].state.as_str()), ("done", "sent"));
    let script = (jobs[2].kind.as_str(), jobs[2].argument.as_str(), jobs[2].detail.as_ref());
    assert_eq!(script, ("script", "", Some(&tried)));
    admin.stop().await;
}

/// There are more jobs than the server sends at once. After the first stream breaks, the next one gets them all.
#[apply(test_on_both)]
async fn each_new_site_connection_gets_all_open_jobs_even_beyond_a_hundred() {
    let (_dir, admin, cluster) = enrolled().await;
    let kind = quire_admin::jobs::JobKind::ServiceMode(true);
    for _ in 0..130 {
        add_job(&admin.store, first_site_key(), &kind, crate::site::now()).await.unwrap();
    }

    for epoch in [5, 6] {
        let (mut link, _) = cluster.welcomed(admin.listen, 1, epoch).await;
        let mut ids = std::collections::BTreeSet::new();
        while ids.len() < 130 {
            match link.next().await {
                Some(to_site::What::Job(job)) => assert!(ids.insert(job.id), "twice on one stream"),
                other => panic!("no job but {other:?} after {}", ids.len()),
            }
        }
    }
    admin.stop().await;
}

#[apply(test_on_both)]
async fn revoking_a_site_erases_the_text_of_its_unsent_jobs_from_disk() {
    let (dir, admin, _cluster) = enrolled().await;
    let secret = "correct-horse-battery-staple";
    let kind = quire_admin::jobs::JobKind::Settings(quire_admin::jobs::SettingsUpdate {
        text: format!("x = 1 # {secret}"),
        ..Default::default()
    });
    add_job(&admin.store, first_site_key(), &kind, crate::site::now()).await.unwrap();

    assert!(revoke_site(&admin.store, "acme-berlin", crate::site::now()).await.unwrap());
    let job = quire_admin::jobs::jobs(&ListScope::new(&admin.store, None)).await.unwrap().remove(0);
    assert_eq!((job.state.as_str(), job.detail.as_deref()), ("failed", Some("the site was revoked")));

    // While another connection is open, SQLite does not empty its write-ahead log by itself.
    let other = quire_admin::store::AdminStore::open(
        dir.path(),
        crate::site::database::url_for(dir.path()).await.as_ref(),
    )
    .await
    .unwrap();
    assert_eq!(jobs(&ListScope::new(&other, None)).await.unwrap().len(), 1);
    admin.stop().await;

    for file in std::fs::read_dir(dir.path()).unwrap() {
        let path = file.unwrap().path();
        let Ok(bytes) = std::fs::read(&path) else { continue };
        let found = bytes.windows(secret.len()).any(|window| window == secret.as_bytes());
        assert!(!found, "{}", path.display());
    }
}
