//! Tests of how the codes of a site's messages reach pages and the API.

use quire_admin::jobs::{JobKind, add_job};
use quire_admin::store::accounts::AdminRole;
use quire_proto::message::{self, CodedMessage};
use quire_proto::upstream::{
    JobResult, JobSupport, ReportedChecks, ReportedFinding, SiteReport, StatusUpdate, from_site,
};

use super::site_jobs::{connect, next_job};
use crate::site::http::ConsoleClient;
use crate::site::{enrolled, entries, first_site_key, now, received};

#[apply(test_on_both)]
async fn pages_reword_site_messages_with_a_known_code_and_show_others_verbatim() {
    let (_dir, admin, cluster) = enrolled().await;
    let (mut link, _) = connect(&admin, &cluster, 5).await;
    let client =
        ConsoleClient::new(&admin).with_token(&admin.add_token("ann", AdminRole::Operator, &[]).await);

    let bare = |code: &str| Some(CodedMessage { code: code.into(), ..CodedMessage::default() });
    for (detail, coded) in [
        ("in other words", message::node_unknown("n7<new>\0").coded),
        ("the fan is loud: `quire fan` stops it", bare("fan_loud")),
        ("an argument is missing", bare("node_unknown")),
    ] {
        add_job(&admin.store, first_site_key(), &JobKind::Read("d1".into()), now()).await.unwrap();
        let id = next_job(&mut link).await.id;
        let result = JobResult { id, detail: detail.into(), coded, ..JobResult::default() };
        link.send(5, from_site::What::JobResult(result)).await;
    }

    // Without a code, any text of this check would match a pattern.
    let findings =
        [("in other words", message::disk_space(7, 1).coded), ("the disk is hot", bare("disk_hot"))].map(
            |(what, coded)| ReportedFinding {
                check: "space".into(),
                state: "problem".into(),
                what: what.into(),
                coded,
                ..ReportedFinding::default()
            },
        );
    let doctor = Some(ReportedChecks { passed: 3, findings: findings.into() });
    let report = Some(SiteReport { doctor, ..SiteReport::default() });
    let jobs = Some(JobSupport { kinds: vec!["read".into()], ..JobSupport::default() });
    link.send(5, from_site::What::Status(StatusUpdate { jobs, report })).await;
    assert_eq!(received(link.batch(5, 1, entries(1, 1)).await), 1);

    let page = client.send("GET /sites/acme-berlin", "").await.text;
    for words in [
        "no collector named n7",
        "The fan is loud.<",
        "An argument is missing.",
        "only 7 MiB",
        "The disk is hot.",
    ] {
        assert!(page.contains(words), "{words} is not in {page}");
    }
    assert!(!page.contains("other words") && !page.contains("<new>"), "{page}");

    let api = client.send("GET /api/v1/jobs", "").await.text;
    assert!(["in other words", "node_unknown", "fan_loud"].iter().all(|text| api.contains(text)), "{api}");
    admin.stop().await;
}
