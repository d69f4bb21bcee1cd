//! Tests of a site's pages where no real cluster is needed: waiting jobs, an earlier release, and bad input.

use quire_admin::jobs::{JobKind, add_job, jobs, wait_for_job};
use quire_admin::store::ListScope;
use quire_admin::store::accounts::AdminRole;
use quire_proto::message::{self, SiteMessage};
use quire_proto::upstream::{
    JobResult, JobSupport, LearnJob, LearnResult, ReportedChecks, ReportedFinding, ReportedNode, SiteReport,
    StatusUpdate, TrialJob, from_site, job,
};

use super::site_jobs::{connect, connect_denying, connect_knowing, next_job};
use crate::site::http::ConsoleClient;
use crate::site::{database, enrolled, entries, first_site_key, now, received};

const SITE: &str = "/sites/acme-berlin";

/// Posts a form, and returns the page to which it leads.
pub(super) async fn post_form(client: &ConsoleClient, path: &str, form: &str) -> String {
    let reply = client.send(&format!("POST {path}"), form).await;
    assert_eq!(reply.status, 303, "{reply:?}");
    let location = reply.headers["location"].to_str().unwrap();
    client.with("cookie", &reply.cookies()).send(&format!("GET {location}"), "").await.text
}

#[track_caller]
pub(super) fn assert_has(page: &str, texts: &[&str]) {
    for text in texts {
        assert!(page.contains(text), "{text} is not in {page}");
    }
}

#[apply(test_on_both)]
async fn queued_site_job_shows_when_it_will_start_and_can_be_cancelled() {
    let (dir, admin, _cluster) = enrolled().await;
    let client =
        ConsoleClient::new(&admin).with_token(&admin.add_token("ann", AdminRole::Operator, &[]).await);

    let buttons = format!("{SITE}/jobs");
    let page = post_form(&client, &buttons, "action=sweep&back=//other.example").await;
    assert_has(&page, &["Waiting: Sweep all networks.", "when it first connects", "Cancel job"]);

    let checked_in = format!("UPDATE sites SET check_in_ms = 330000, last_message_ms = {}", now().0);
    database::execute(dir.path(), checked_in.leak()).await;
    let page = post_form(&client, &buttons, "action=bundle").await;
    assert_has(&page, &["at its next check-in, <time", ">in 5 min<", "Turn ServiceMode on"]);
    assert_has(&post_form(&client, &buttons, "action=merge&target=d1").await, &["Choose the two devices"]);

    let cancel = format!("/jobs/{}/cancel", jobs(&ListScope::new(&admin.store, None)).await.unwrap()[0].id);
    let page = post_form(&client, &cancel, "back=/jobs?state=failed").await;
    assert_has(&page, &["The job is cancelled.", "Cancelled by token ann"]);
    assert!(!page.contains("Get a support bundle"), "{page}");
    assert_has(&post_form(&client, &cancel, "").await, &["cannot be cancelled any more"]);

    let key = admin.store.site_key("acme-berlin").await.unwrap().unwrap();
    for n in 0..100 {
        add_job(&admin.store, key, &JobKind::Read(format!("=serial-{n}")), now()).await.unwrap();
    }

    let older = client.send("GET /jobs?page=1", "").await.text;
    assert!(older.matches("<tr id=\"job-").count() == 2 && !older.contains("rel=\"next\""), "{older}");
    let file = client.send("GET /jobs?q=SERIAL&state=pending&format=csv", "").await.text;
    assert!(file.lines().count() == 101 && file.contains(",'=serial-7,"), "{file}");
    admin.stop().await;
}

#[apply(test_on_both)]
async fn pages_explain_what_a_site_of_an_earlier_release_cannot_do() {
    let (_dir, admin, cluster) = enrolled().await;
    let mut link = connect_knowing(&admin, &cluster, &["sweep", "read"]).await;
    assert_eq!(received(link.batch(5, 1, entries(1, 3)).await), 3);
    let client =
        ConsoleClient::new(&admin).with_token(&admin.add_token("ann", AdminRole::Operator, &[]).await);
    let get = async |path: &str| client.send(&format!("GET {SITE}{path}"), "").await;

    for tab in ["", "/networks", "/duplicates", "/profiles"] {
        assert_has(&get(tab).await.text, &["has not sent its report yet"]);
    }
    assert_has(&get("").await.text, &["<button>Sweep all networks<"]);
    let page = get("/devices/d1").await.text;
    assert_has(&page, &["primary\">Read now<", "<button disabled>Edit<", "does not support editing devices"]);

    assert_has(&get("/devices/d1/learn").await.text, &["does not support learning meters"]);

    let edit = format!("{SITE}/devices/d1/edit");
    assert_has(
        &post_form(&client, &edit, "name=hall").await,
        &["notice bad", "Upgrade all its collectors first."],
    );
    assert_has(&post_form(&client, &edit, "name=hall+&shown_name=hall").await, &["Nothing was changed."]);
    assert!(jobs(&ListScope::new(&admin.store, None)).await.unwrap().is_empty());

    let devices = admin.store.sites(now()).await.unwrap()[0].devices;
    assert_eq!(get("/devices?format=csv").await.text.lines().count() as u64, 1 + devices);
    admin.stop().await;
}

#[apply(test_on_both)]
async fn device_history_can_be_paged_back_to_the_first_reading() {
    let (_dir, admin, cluster) = enrolled().await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    // Every third reading is of this device.
    assert_eq!(received(link.batch(5, 1, entries(1, 75)).await), 75);
    let client = ConsoleClient::new(&admin).with_token(&admin.add_token("ann", AdminRole::Viewer, &[]).await);

    let href = format!("{SITE}/devices/d1?tab=history&period=7d");
    let get = async |query: &str| client.send(&format!("GET {href}{query}"), "").await.text;
    let totals = |page: &str| -> Vec<u64> {
        let cells = page.split("</th>\n<td class=\"number\">").skip(1);
        cells.map(|cell| cell.split('<').next().unwrap().replace('\u{202f}', "").parse().unwrap()).collect()
    };

    let first = get("").await;
    let second = get("&page=1").await;
    assert_has(&first, &["period=7d&#38;page=1#history\" rel=\"next\">Older readings"]);
    assert!(second.contains("Newer readings") && !second.contains("Older readings"), "{second}");
    let all: Vec<u64> = (1_001..=1_073).rev().step_by(3).collect();
    assert_eq!([totals(&first), totals(&second)], [&all[..20], &all[20..]]);
    assert_has(&get("&page=4294967295").await, &["There are no older readings."]);
    admin.stop().await;
}

#[apply(test_on_both)]
async fn site_messages_are_reworded_on_pages_and_unchanged_in_the_api() {
    let (_dir, admin, cluster) = enrolled().await;
    let (mut link, _) = connect(&admin, &cluster, 5).await;
    let client =
        ConsoleClient::new(&admin).with_token(&admin.add_token("ann", AdminRole::Operator, &[]).await);

    for SiteMessage { text: detail, coded } in [
        message::merge_undone(1293, "merged devices 0tdhqn95xjare and 27ftvr5f3amt9"),
        message::device_silent_since("0tdhqn95xjare", "10.1.0.5", "2026-11-30T23:58:00Z"),
        "something <new> failed: `quire doctor` says why".into(),
    ] {
        add_job(&admin.store, first_site_key(), &JobKind::Read("0tdhqn95xjare".into()), now()).await.unwrap();
        let result =
            JobResult { id: next_job(&mut link).await.id, ok: false, detail, coded, ..JobResult::default() };
        link.send(5, from_site::What::JobResult(result)).await;
    }

    let findings = [
        ("size", message::single_node()),
        ("reach", message::node_unreachable("10.1.0.2:7440", "connection refused")),
        ("members", message::node_offline("default")),
        ("later", "the fan is loud; `quire fan` stops it".into()),
    ]
    .map(|(check, what)| ReportedFinding {
        check: check.into(),
        about: "n{1}".into(),
        state: "problem".into(),
        what: what.text,
        fix: "a `--witness` will do".into(),
        coded: what.coded,
    });

    let report = SiteReport {
        nodes: vec![
            ReportedNode { alive: true, draining: true, ..ReportedNode::default() },
            ReportedNode::default(),
        ],
        doctor: Some(ReportedChecks { passed: 3, findings: findings.into() }),
        ..SiteReport::default()
    };
    let jobs = Some(JobSupport { kinds: vec!["read".into()], ..JobSupport::default() });
    link.send(5, from_site::What::Status(StatusUpdate { jobs, report: Some(report) })).await;
    assert_eq!(received(link.batch(5, 1, entries(1, 1)).await), 1);

    let page = client.send(&format!("GET {SITE}"), "").await.text;
    assert_has(&page, &["The merge is undone", "last read on 30 Nov 2026, 23:58", "; failed.<"]);
    assert_has(&page, &["The site has one collector", "The fan is loud.<", "each is drained, offline"]);
    assert_has(&page, &["<button disabled>Resume<", "does not support draining and resuming collectors"]);
    assert_eq!(page.matches("Collector n{1} is offline").count(), 1, "{page}");

    // Only the diagram names the roles in the cluster.
    let page = [page.split_once("<figure").unwrap().0, page.split_once("</figure>").unwrap().1].concat();
    for raw in ["0tdhqn95xjare", "back 1293", "votes", "witness", "leader", "quire doctor", "<new>"] {
        assert!(!page.contains(raw), "{raw} is in {page}");
    }
    assert_has(&client.send(&format!("GET /api/v1{SITE}/report"), "").await.text, &["1 of 1 votes"]);
    admin.stop().await;
}

#[apply(test_on_both)]
async fn learn_job_fails_if_its_result_has_no_proof_field() {
    let (_dir, admin, cluster) = enrolled().await;
    let (mut link, _) = connect_denying(&admin, &cluster, 5, "bundle").await;
    let learn = JobKind::Learn { device: "d1".into(), mono: 7_000, color: 3_000, test_page: None };
    add_job(&admin.store, first_site_key(), &learn, now()).await.unwrap();

    let id = next_job(&mut link).await.id;
    let learned = Some(LearnResult { device: "d1".into(), ..LearnResult::default() });
    let result = JobResult { id: id.clone(), ok: true, learned, ..JobResult::default() };
    link.send(5, from_site::What::JobResult(result)).await;
    wait_for_job(&admin.store, &id, std::time::Duration::from_secs(60)).await.unwrap();

    let job = quire_admin::jobs::job(&admin.store, &id).await.unwrap().unwrap();
    assert!(job.learned.is_none() && job.detail.unwrap().contains("Install release 0.10.0"));
    admin.stop().await;
}

#[apply(test_on_both)]
async fn learned_profile_is_shown_as_text_and_tried_only_on_its_device() {
    let (_dir, admin, cluster) = enrolled().await;
    let (mut link, _) = connect_denying(&admin, &cluster, 5, "bundle").await;
    assert_eq!(received(link.batch(5, 1, entries(1, 3)).await), 3);
    let client =
        ConsoleClient::new(&admin).with_token(&admin.add_token("ann", AdminRole::Operator, &[]).await);
    let path = format!("{SITE}/devices/d1/learn");

    assert_has(&post_form(&client, &path, "mono=48.210&color=1+300").await, &["This page updates itself."]);
    let search = next_job(&mut link).await;
    assert_eq!(
        search.what,
        Some(job::What::Learn(LearnJob { device: "d1".into(), mono: 48_210, color: 1_300, test_page: None }))
    );

    let learned = LearnResult {
        device: "d1".into(),
        model: "C <b>".into(),
        source: "// <b>".into(),
        proof: "none".into(),
        present_mono: Some(7),
        present_color: Some(3),
        ..LearnResult::default()
    };
    let result =
        JobResult { id: search.id.clone(), ok: true, learned: Some(learned), ..JobResult::default() };
    link.send(5, from_site::What::JobResult(result)).await;
    wait_for_job(&admin.store, &search.id, std::time::Duration::from_secs(60)).await.unwrap();

    let form = format!("job={}", search.id);
    assert_has(
        &client.send(&format!("GET {path}?{form}"), "").await.text,
        &["C &#60;b&#62;", "Nothing confirms", "7 monochrome and 3 colour"],
    );
    assert_has(&client.send("GET /jobs", "").await.text, &[&format!("{path}?{form}")]);

    let other = format!("{SITE}/devices/d2/learn/trial");
    assert_has(&post_form(&client, &other, &form).await, &["no result for this printer"]);
    assert_has(&post_form(&client, &format!("{path}/trial"), &form).await, &["Nothing was changed"]);
    post_form(&client, &format!("{path}/trial"), &format!("{form}&replace=true")).await;
    let trial = TrialJob { device: "d1".into(), source: "// <b>".into() };
    assert_eq!(next_job(&mut link).await.what, Some(job::What::Trial(trial)));
    admin.stop().await;
}
