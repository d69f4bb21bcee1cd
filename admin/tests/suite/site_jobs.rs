//! Tests of what depends on a site's release and report: the jobs that it gets, their encryption, and its state.

use std::time::Duration;

use quire_admin::jobs::{
    DeviceEdit, JobFilter, JobKind, SettingsUpdate, add_job, cancel_job, device_parts, recent_jobs,
    site_status, wait_for_job,
};
use quire_admin::list::ListPage;
use quire_admin::model::{ActionError, JobState};
use quire_admin::store::ListScope;
use quire_proto::job_cipher;
use quire_proto::job_type::JobType;
use quire_proto::upstream::{
    Hello, Job, JobResult, JobSupport, ReadResult, SettingsJob, SiteReport, StatusUpdate, Welcome, from_site,
    job, settings_job, to_site,
};

use crate::site::{
    AdminFixture, MockSiteCluster, MockSiteLink, database, enrolled, entries, first_site_key, now, received,
};

const SECRET: &str = "correct-horse-battery-staple";
pub(super) const SITE_SEED: [u8; 32] = [9; 32];

fn settings_text() -> String {
    format!("[[snmp]]\nversion = \"2c\"\ncommunity = \"{SECRET}\"\n")
}

fn settings(merge: bool, base_version: Option<u64>) -> JobKind {
    JobKind::Settings(SettingsUpdate { text: settings_text(), merge, force: false, base_version })
}

fn rename() -> JobKind {
    JobKind::Device(DeviceEdit { device: "d1".into(), name: Some("hall".into()), ..DeviceEdit::default() })
}

pub(super) async fn next_job(link: &mut MockSiteLink) -> Job {
    match link.next().await {
        Some(to_site::What::Job(job)) => job,
        other => panic!("no job but {other:?}"),
    }
}

/// Connects as a site of this release.
pub(super) async fn connect(
    admin: &AdminFixture,
    cluster: &MockSiteCluster,
    epoch: u64,
) -> (MockSiteLink, Welcome) {
    connect_denying(admin, cluster, epoch, "script").await
}

/// Connects as a site of this release with one entry in `[remote] deny`.
pub(super) async fn connect_denying(
    admin: &AdminFixture,
    cluster: &MockSiteCluster,
    epoch: u64,
    denied: &str,
) -> (MockSiteLink, Welcome) {
    let from_site::What::Hello(hello) = cluster.hello(1) else { unreachable!() };
    let jobs = JobSupport {
        kinds: JobType::words(),
        denied: vec![denied.to_owned()],
        settings_options: true,
        public_key: job_cipher::public_key(&SITE_SEED).into(),
    };

    let mut link = cluster.link(admin.listen, 1).await;
    link.send(epoch, from_site::What::Hello(Hello { jobs: Some(jobs), check_in_ms: 60_000, ..hello })).await;
    let Some(to_site::What::Welcome(welcome)) = link.next().await else { panic!("no welcome") };
    (link, welcome)
}

/// Connects as a site that knows only these kinds of job, and sends no report.
pub(super) async fn connect_knowing(
    admin: &AdminFixture,
    cluster: &MockSiteCluster,
    kinds: &[&str],
) -> MockSiteLink {
    let from_site::What::Hello(hello) = cluster.hello(1) else { unreachable!() };
    let kinds = kinds.iter().map(|kind| (*kind).to_owned()).collect();
    let jobs = Some(JobSupport { kinds, settings_options: true, ..JobSupport::default() });

    let mut link = cluster.link(admin.listen, 1).await;
    link.send(5, from_site::What::Hello(Hello { jobs, ..hello })).await;
    assert!(matches!(link.next().await, Some(to_site::What::Welcome(_))));
    link
}

/// The job that replaces the settings of a site without a key.
pub(super) fn plain_settings(text: String) -> Option<job::What> {
    let text = Some(settings_job::Text::Toml(text));
    Some(job::What::Settings(SettingsJob { text, ..SettingsJob::default() }))
}

/// Asserts that no row has the secret, nor does any file of SQLite.
async fn assert_no_secret(dir: &std::path::Path) {
    if database::url_for(dir).await.is_some() {
        let rows = "SELECT CAST(j AS TEXT) || coalesce(encode(j.encrypted, 'escape'), '') FROM jobs j";
        let rows: Vec<String> =
            sqlx::query_scalar(rows).fetch_all(&mut database::connect(dir).await).await.unwrap();
        assert!(!rows.is_empty() && !rows.concat().contains(SECRET), "{rows:?}");
    }

    // Another process reads the files, because closing one in this process would release its SQLite locks.
    let found = std::process::Command::new("grep").args(["-rl", SECRET]).arg(dir).output().unwrap();
    assert_eq!(found.status.code(), Some(1), "{found:?}");
}

#[apply(test_on_both)]
async fn site_gets_only_the_jobs_that_it_knows() {
    let (dir, admin, cluster) = enrolled().await;
    let unknown = [rename(), JobKind::Drain("n1".into())];
    // Its release is not known before it connects.
    let mut waiting = Vec::new();
    for kind in &unknown {
        waiting.push(add_job(&admin.store, first_site_key(), kind, now()).await.unwrap());
    }
    let plain = add_job(&admin.store, first_site_key(), &settings(false, None), now()).await.unwrap();
    assert_no_secret(dir.path()).await;

    let mut link = connect_knowing(&admin, &cluster, &["settings"]).await;
    let sent = next_job(&mut link).await;
    assert_eq!((sent.id, sent.what), (plain, plain_settings(settings_text())));

    for (id, kind) in waiting.iter().zip(&unknown) {
        let job = quire_admin::jobs::job(&admin.store, id).await.unwrap().unwrap();
        assert!(job.state == JobState::Failed && job.detail.unwrap().contains("earlier release"), "{kind:?}");
        let refused = add_job(&admin.store, first_site_key(), kind, now()).await;
        assert!(matches!(&refused, Err(ActionError::Conflict(why)) if why.text.contains("earlier release")));
    }
    admin.stop().await;
}

#[apply(test_on_both)]
async fn queued_settings_job_is_encrypted_with_the_sites_key() {
    let (dir, admin, cluster) = enrolled().await;
    let (mut link, _) = connect(&admin, &cluster, 5).await;

    let id = add_job(&admin.store, first_site_key(), &settings(true, Some(3)), now()).await.unwrap();
    let Some(job::What::Settings(sent)) = next_job(&mut link).await.what else { panic!("no settings") };
    let Some(settings_job::Text::Encrypted(encrypted)) = &sent.text else { panic!("{sent:?}") };

    assert_eq!(job_cipher::decrypt(&SITE_SEED, &id, encrypted), Some(settings_text()));
    assert_eq!((sent.merge, sent.base_version), (true, Some(3)));
    assert_no_secret(dir.path()).await;
    admin.stop().await;
}

#[apply(test_on_both)]
async fn plaintext_settings_jobs_of_the_first_release_are_encrypted_at_server_start() {
    let (dir, admin, cluster) = enrolled().await;
    admin.stop().await;
    let insert = "INSERT INTO jobs (id, site, kind, argument, state, created_at_ms)
                  VALUES ('old', 1, 'settings', 'x = \"correct-horse-battery-staple\"', 'pending', 1)";
    database::execute(dir.path(), insert).await;

    let admin = AdminFixture::start(dir.path()).await;
    assert_no_secret(dir.path()).await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    assert_eq!(next_job(&mut link).await.what, plain_settings(format!("x = \"{SECRET}\"")));
    admin.stop().await;
}

#[apply(test_on_both)]
async fn site_job_can_be_cancelled_only_while_queued_and_otherwise_ends_with_its_result() {
    let (dir, admin, cluster) = enrolled().await;
    let command = crate::site::open(dir.path()).await;
    let cancelled = add_job(&command, first_site_key(), &JobKind::Bundle, now()).await.unwrap();
    let job = cancel_job(&command, &cancelled, now()).await.unwrap();
    assert!(
        job.state == JobState::Failed && job.detail.unwrap() == format!("cancelled by {}", job.by.unwrap())
    );
    assert!(matches!(cancel_job(&command, "none", now()).await, Err(ActionError::NotFound(_))));

    let (mut link, _) = connect(&admin, &cluster, 5).await;
    let id = add_job(&command, first_site_key(), &JobKind::Read("CNB_1".into()), now()).await.unwrap();
    assert_eq!(next_job(&mut link).await.id, id, "the cancelled job was sent");
    assert!(matches!(cancel_job(&command, &id, now()).await, Err(ActionError::Conflict(_))));
    assert!(wait_for_job(&command, &id, Duration::from_millis(20)).await.unwrap().unwrap().is_open());

    let read = ReadResult { device: "d1".into(), at_ms: 1, counters: [("total".to_owned(), 7)].into() };
    let result = JobResult {
        id: id.clone(),
        ok: true,
        detail: "total 7".into(),
        read: Some(read),
        ..JobResult::default()
    };
    link.send(5, from_site::What::JobResult(result)).await;
    let job = wait_for_job(&command, &id, Duration::from_secs(30)).await.unwrap().unwrap();
    assert_eq!((job.state.as_str(), job.result.unwrap().counters["total"]), ("done", 7));

    let all = JobFilter::default;
    let text = |text: &str| Some(text.to_owned());
    for (filter, offset, wanted) in [
        (all(), 0, vec![&id, &cancelled]),
        (all(), 1, vec![&cancelled]),
        (JobFilter { device: text("d1"), ..all() }, 0, vec![&id]),
        (JobFilter { state: text("failed"), ..all() }, 0, vec![&cancelled]),
        (JobFilter { q: text("cnb_"), ..all() }, 0, vec![&id]),
        (JobFilter { q: text("%"), ..all() }, 0, vec![]),
    ] {
        let scope = ListScope::new(&command, Some("ACME-berlin"));
        let jobs = recent_jobs(&scope, &filter, ListPage { limit: 10, offset }).await.unwrap();
        assert_eq!(jobs.iter().map(|job| &job.id).collect::<Vec<_>>(), wanted, "{filter:?}");
    }
    admin.stop().await;
}

#[apply(test_on_both)]
async fn report_delta_is_stored_if_it_fits_and_otherwise_the_report_is_requested() {
    let (_dir, admin, cluster) = enrolled().await;
    let (mut link, _) = connect(&admin, &cluster, 5).await;
    let report = |cluster_version| SiteReport {
        cluster: "north office".into(),
        cluster_version,
        ..SiteReport::default()
    };
    let [old, new] = [12, 13].map(|version| prost::Message::encode_to_vec(&report(version)));
    let delta = from_site::What::ReportDelta(quire_proto::report_delta::encode(&old, &new).unwrap());

    link.send(5, delta.clone()).await;
    assert_eq!(link.next().await, Some(quire_proto::upstream::to_site::What::ResendReport(true)));

    link.send(5, from_site::What::Status(StatusUpdate { jobs: None, report: Some(report(12)) })).await;
    link.send(5, delta).await;
    assert_eq!(received(link.batch(5, 1, entries(1, 1)).await), 1);
    assert_eq!(site_status(&admin.store, first_site_key()).await.unwrap().unwrap().report, Some(report(13)));
    admin.stop().await;
}

#[apply(test_on_both)]
async fn site_report_is_kept_across_links_and_limited_in_size() {
    let (_dir, admin, cluster) = enrolled().await;
    let (mut link, welcome) = connect(&admin, &cluster, 5).await;
    assert!(welcome.accepts_reports && welcome.report_sha256.is_empty());
    let report = SiteReport { cluster: "acme\0".into(), cluster_version: 9, ..SiteReport::default() };
    link.send(5, from_site::What::Status(StatusUpdate { jobs: None, report: Some(report.clone()) })).await;
    assert_eq!(received(link.batch(5, 1, entries(1, 1)).await), 1);

    let status = site_status(&admin.store, first_site_key()).await.unwrap().unwrap();
    assert!(status.connected && status.next_check_in > status.last_contact, "{status:?}");
    assert!(
        status.jobs.why_not("script").unwrap().contains("refuses") && status.jobs.why_not("device").is_none()
    );
    assert_eq!(status.report, Some(report));
    assert!(device_parts(&admin.store, first_site_key(), "nobody").await.unwrap().is_empty());

    let (mut link, welcome) = connect(&admin, &cluster, 6).await;
    assert_eq!(welcome.report_sha256.len(), 32);
    let huge = SiteReport { cluster: "x".repeat(3 << 20), ..SiteReport::default() };
    link.send(6, from_site::What::Status(StatusUpdate { jobs: None, report: Some(huge) })).await;
    assert!(link.refused().await.0.starts_with("malformed"));
    admin.stop().await;
}

#[apply(test_on_both)]
async fn site_that_never_connected_accepts_every_kind_of_job() {
    let (_dir, admin, _cluster) = enrolled().await;

    for kind in [JobKind::RemoveProfile("hp".into()), JobKind::Address("https://127.0.0.1:7443".into())] {
        add_job(&admin.store, first_site_key(), &kind, now()).await.unwrap();
    }

    let status = site_status(&admin.store, first_site_key()).await.unwrap().unwrap();
    for kind in JobType::ALL {
        assert_eq!(status.jobs.why_not(kind.word()), None);
    }
    admin.stop().await;
}

#[apply(test_on_both)]
async fn web_admin_warns_of_every_kind_of_job_that_a_denial_covers() {
    let (_dir, admin, cluster) = enrolled().await;

    for (epoch, denied, expected) in [
        (5, "settings", "settings address credential"),
        (6, "script", "script profile learn try"),
        (7, "read", "read learn try record diagnose"),
        (8, "learn", "learn"),
        (9, "record", "record"),
        (10, "bundle", "bundle log"),
    ] {
        let _link = connect_denying(&admin, &cluster, epoch, denied).await;
        let jobs = site_status(&admin.store, first_site_key()).await.unwrap().unwrap().jobs;

        let mut refused = JobType::ALL.map(JobType::word).to_vec();
        refused.retain(|kind| jobs.why_not(kind).is_some_and(|why| why.starts_with("This site refuses")));
        assert_eq!(refused.join(" "), expected);
    }
    admin.stop().await;
}
