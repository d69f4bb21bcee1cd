//! Tests of *Fix this printer* and of profiles' sources, against a site that is played by the test.

use std::time::Duration;

use quire_admin::jobs::{jobs, wait_for_job};
use quire_admin::secret::sha256;
use quire_admin::store::ListScope;
use quire_admin::store::accounts::AdminRole;
use quire_proto::reading::profile_mark::version_mark;
use quire_proto::upstream::{
    DeviceRecording, JobOutput, JobResult, ProfileTry, ReportedProfile, ReportedProfileError, SiteLogLine,
    SiteReport, StatusUpdate, TrialJob, TriedRequest, TriedValue, from_site, job,
};
use quire_web::list::percent_encode;

use super::site_jobs::{connect_denying, next_job};
use super::site_pages::{assert_has, post_form};
use crate::site::http::ConsoleClient;
use crate::site::{AdminFixture, MockSiteLink, enrolled, entries, now, received};

const SITE: &str = "/sites/acme-berlin";
const FIX: &str = "/sites/acme-berlin/devices/d1/fix";
const SOURCE: &str = "//! name: mine\n//! version: 2\n// </textarea><b>\n";

async fn client(admin: &AdminFixture, name: &str, role: AdminRole, customers: &[&str]) -> ConsoleClient {
    ConsoleClient::new(admin).with_token(&admin.add_token(name, role, customers).await)
}

async fn get(client: &ConsoleClient, path: &str) -> String {
    client.send(&format!("GET {path}"), "").await.text
}

/// The source as a browser posts it.
fn source_field() -> String {
    format!("source={}", percent_encode(&SOURCE.replace('\n', "\r\n")))
}

/// Ends the site's next job with this output, and returns the job's id.
async fn answer(admin: &AdminFixture, link: &mut MockSiteLink, detail: &str, output: JobOutput) -> String {
    let id = next_job(link).await.id;
    let result = JobResult {
        id: id.clone(),
        ok: detail.is_empty(),
        detail: detail.to_owned(),
        output: Some(output),
        ..JobResult::default()
    };

    link.send(5, from_site::What::JobResult(result)).await;
    wait_for_job(&admin.store, &id, Duration::from_secs(60)).await.unwrap();
    id
}

fn tried_output() -> JobOutput {
    let mono = TriedValue { field: "counters.mono".into(), value: "48210".into(), ..TriedValue::default() };
    let blocked = |method: &str, target: &str| TriedRequest {
        method: method.into(),
        target: target.into(),
        blocked: true,
        ..TriedRequest::default()
    };
    let tried = ProfileTry {
        device: "d1".into(),
        profile: "mine".into(),
        values: vec![mono],
        log: vec!["<i>logged".into()],
        requests: vec![blocked("GET", "/data/counters"), blocked("POST", "/set/tab")],
        ..ProfileTry::default()
    };
    JobOutput { tried: Some(tried), ..JobOutput::default() }
}

#[apply(test_on_both)]
async fn fix_page_shows_a_printers_own_results_as_text() {
    let (_dir, admin, cluster) = enrolled().await;
    let (mut link, _) = connect_denying(&admin, &cluster, 5, "sweep").await;
    assert_eq!(received(link.batch(5, 1, entries(1, 3)).await), 3);
    let ann = client(&admin, "ann", AdminRole::Operator, &[]).await;

    post_form(&ann, &format!("{FIX}/record"), "pages=").await;
    let snmprec = "1.3.6.1.4.1.9.1.0|65|48215\n1.3.6.1.4.1.9.2.0|4|<b>bold\n".to_owned();
    let recording = Some(DeviceRecording { device: "d1".into(), snmprec, ..DeviceRecording::default() });
    answer(&admin, &mut link, "", JobOutput { recording, ..JobOutput::default() }).await;

    assert_has(&get(&ann, FIX).await, &["//! version: 1", "&#60;b&#62;bold", "2 objects"]);
    let found = get(&ann, &format!("{FIX}?q=48%2C210")).await;
    assert_has(&found, &["5 more than you typed", "data-header-line=\"mono: E.9.1.0\""]);
    assert!(!found.contains("E.9.2.0"), "{found}");

    post_form(&ann, &format!("{FIX}/try"), &source_field()).await;
    let failed = answer(&admin, &mut link, "line 3: no <table>", tried_output()).await;
    let page = get(&ann, FIX).await;
    assert_has(
        &page,
        &["no &#60;table&#62;", "// &#60;/textarea&#62;", "&#60;i&#62;logged", "0 made, 2 blocked"],
    );
    assert_has(&page, &["Show line 3"]);
    assert!(page.contains("allow: GET /data/counters") && !page.contains("allow: POST"), "{page}");
    assert_eq!(ann.send(&format!("GET {FIX}/test?job={failed}"), "").await.status, 303);

    post_form(&ann, &format!("{FIX}/try"), &source_field()).await;
    let done = answer(&admin, &mut link, "", tried_output()).await;
    assert_has(&get(&ann, FIX).await, &["48\u{202f}210", &format!("/fix/test?job={done}")]);
    let download = ann.open(&format!("GET {FIX}/test?job={done}"), "").await.bytes().await.unwrap();
    let mut archive = zip::ZipArchive::new(std::io::Cursor::new(download)).unwrap();
    assert_eq!(std::io::read_to_string(archive.by_name("mine/profile.rhai").unwrap()).unwrap(), SOURCE);

    let other = format!("{SITE}/devices/d2/fix");
    assert!(!get(&ann, &format!("{other}?job={done}")).await.contains("Result of the try"));
    assert_eq!(ann.send(&format!("GET {other}/test?job={done}"), "").await.status, 303);

    post_form(&ann, &format!("{SITE}/log"), "back=").await;
    let log = vec![SiteLogLine { node: "n1".into(), text: "<script>".into() }];
    answer(&admin, &mut link, "", JobOutput { log, ..JobOutput::default() }).await;
    for path in [FIX.to_owned(), format!("{SITE}/log")] {
        assert_has(&get(&ann, &path).await, &["<b>n1</b> &#60;script&#62;"]);
    }
    admin.stop().await;
}

#[apply(test_on_both)]
async fn profile_goes_to_the_chosen_sites_in_scope_and_keeps_its_source_and_error() {
    let (_dir, admin, cluster) = enrolled().await;
    let (mut link, _) = connect_denying(&admin, &cluster, 5, "sweep").await;
    assert_eq!(received(link.batch(5, 1, entries(1, 3)).await), 3);
    let customer = admin.store.sites(now()).await.unwrap()[0].customer.clone();
    admin.store.add_customer("Zebra", now()).await.unwrap();
    let root = client(&admin, "root", AdminRole::Admin, &[]).await;
    for (site, customer) in [("acme-paris", customer.as_str()), ("zebra-site", "Zebra")] {
        root.expect(201, "POST /api/v1/sites", &format!(r#"{{"site": "{site}", "customer": "{customer}"}}"#))
            .await;
    }
    let ann = client(&admin, "ann", AdminRole::Operator, &[customer.as_str()]).await;

    let page = get(&ann, FIX).await;
    assert!(page.contains("acme-paris") && !page.contains("zebra"), "{page}");
    let path = format!("{SITE}/profiles/use");
    let send =
        async |sites: &str| post_form(&ann, &path, &format!("{}&device=d1{sites}", source_field())).await;
    assert_has(&send("").await, &["Choose at least one site."]);
    assert_has(&send("&site=acme-berlin&site=zebra-site").await, &["Nothing was sent"]);
    assert!(jobs(&ListScope::new(&admin.store, None)).await.unwrap().is_empty());

    assert_has(&send("&site=acme-berlin&site=acme-paris").await, &["sent to 2 sites", "Upload a profile"]);
    let trial = TrialJob { device: "d1".into(), source: SOURCE.into() };
    assert_eq!(next_job(&mut link).await.what, Some(job::What::Trial(trial)));

    let version = |source: &str| ReportedProfile {
        name: "mine".into(),
        version: "2".into(),
        mark: version_mark("2", &sha256(source.as_bytes())),
        ..ReportedProfile::default()
    };
    let error =
        ReportedProfileError { error: "mine, version 2: no <total>".into(), devices: vec!["d1".into()] };
    let report = SiteReport {
        profiles: vec![version("uploaded on site"), version(SOURCE)],
        profile_errors: vec![error],
        ..SiteReport::default()
    };
    link.send(5, from_site::What::Status(StatusUpdate { jobs: None, report: Some(report) })).await;
    assert_eq!(received(link.batch(5, 4, entries(4, 4)).await), 4);

    for path in [FIX.to_owned(), format!("{SITE}/devices/d1"), format!("{SITE}/profiles")] {
        assert_has(&get(&ann, &path).await, &["mine, version 2: no &#60;total&#62;"]);
    }
    assert!(!get(&ann, &format!("{SITE}/devices/d2")).await.contains("profile-error"));
    assert_has(&get(&ann, FIX).await, &["// &#60;/textarea&#62;"]);

    let href = |source: &str| {
        format!("{SITE}/profiles/source?name=mine&version={}", percent_encode(&version(source).mark))
    };
    let viewer = client(&admin, "bo", AdminRole::Viewer, &[]).await;
    assert_eq!(get(&viewer, &format!("{}&format=file", href(SOURCE))).await, SOURCE);
    assert!(!get(&viewer, &href(SOURCE)).await.contains("Use at these sites"));
    assert_has(
        &get(&ann, &href(SOURCE)).await,
        &["// &#60;/textarea&#62;", "acme-paris", "Use at these sites"],
    );
    assert_has(&get(&ann, &href("uploaded on site")).await, &["its source stays on site"]);
    admin.stop().await;
}
