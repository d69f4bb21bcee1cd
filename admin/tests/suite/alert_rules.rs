//! Tests the list of alert rules, their preview, and the jobs that change them.

use quire_admin::store::accounts::AdminRole;
use quire_coordinator::alert::BUILTIN_ALERTS;
use quire_proto::job_cipher;
use quire_proto::upstream::{
    JobResult, ReportedNode, ReportedSettings, SiteReport, StatusUpdate, from_site, job, settings_job,
};
use serde_json::{Value, json};

use super::site_jobs::{SITE_SEED, connect, connect_knowing, next_job};
use crate::site::http::ConsoleClient;
use crate::site::{MockSiteCluster, MockSiteLink, database, enrolled, entries, received};

const REPORTED: &str = "[metering]\nevery = \"4h\"\n\n[[alert]]\nname = \"node down\"\nwhen = '!node.alive'\n\
                        notify = [\"webhook:https://hooks.example/…\"]\n";

/// A decrypted job that changes a site's settings.
struct SentSettings {
    id: String,
    text: String,
    base_version: Option<u64>,
}

async fn next_settings(link: &mut MockSiteLink) -> SentSettings {
    let sent = next_job(link).await;
    let Some(job::What::Settings(settings)) = sent.what else { panic!("no settings") };
    let Some(settings_job::Text::Encrypted(text)) = settings.text else { panic!("not encrypted") };
    assert_eq!(settings.merge, settings.base_version.is_none());

    let text = job_cipher::decrypt(&SITE_SEED, &sent.id, &text).unwrap();
    SentSettings { id: sent.id, text, base_version: settings.base_version }
}

#[apply(test_on_both)]
async fn alert_rule_is_previewed_sent_listed_and_removed() {
    let (dir, admin, cluster) = enrolled().await;
    let mut old = MockSiteCluster::new(8, 1);
    old.enroll(&admin, &admin.add_site("old").await).await;
    let _old_link = connect_knowing(&admin, &old, &["read"]).await;
    let (mut link, _) = connect(&admin, &cluster, 5).await;

    let report = SiteReport {
        cluster_version: quire_proto::CLUSTER_VERSION,
        nodes: vec![ReportedNode { name: "n2".to_owned(), ..ReportedNode::default() }],
        settings: Some(ReportedSettings { version: 3, toml: REPORTED.to_owned() }),
        ..SiteReport::default()
    };
    link.send(5, from_site::What::Status(StatusUpdate { report: Some(report), ..StatusUpdate::default() }))
        .await;
    assert_eq!(received(link.batch(5, 1, entries(1, 3)).await), 3);
    let set_up = "INSERT INTO typed (site, device, location, search) VALUES (1, 'd1', 'Hall 2', 'hall 2');
                  UPDATE devices SET status = 'offline' WHERE id = 'd2'";
    database::execute(dir.path(), set_up).await;

    let client =
        ConsoleClient::new(&admin).with_token(&admin.add_token("ci", AdminRole::Operator, &[]).await);
    let body = |rule: Value| json!({"sites": ["acme-berlin", "old"], "rule": rule}).to_string();

    let rules = client.expect(200, "GET /api/v1/alert-rules", "").await;
    let rules = rules.as_array().unwrap();
    let in_force: Vec<_> = rules
        .iter()
        .filter(|rule| rule["site_count"] != 0)
        .map(|rule| json!([rule["name"], rule["builtin"], rule["site_count"]]))
        .collect();
    // `cannot print` needs a setting that this site lacks.
    let builtin = BUILTIN_ALERTS.iter().filter(|alert| !["node down", "cannot print"].contains(&alert.name));
    let mut expected: Vec<_> = builtin.map(|alert| json!([alert.name, true, 1])).collect();
    expected.extend([json!(["site overdue", true, 2]), json!(["node down", false, 1])]);
    assert_eq!(in_force, expected, "the site's rule replaces a built-in one");

    let own = rules.iter().find(|rule| rule["builtin"] == false).unwrap();
    assert_eq!((&own["description"], &own["upstream"]), (&json!("A collector is offline"), &json!(false)));

    for (rule, count) in [
        (json!({"name": "r", "kind": "supply-below", "percent": 87}), 0),
        (json!({"name": "r", "kind": "supply-below", "percent": 88, "model": "m605"}), 3),
        (json!({"name": "r", "kind": "supply-below", "percent": 88, "location": "hall"}), 1),
        (json!({"name": "r", "kind": "pages", "pages": 1002}), 2),
        (json!({"name": "r", "kind": "silent", "silent_for": "2 days"}), 3),
        (json!({"name": "r", "kind": "node-down"}), 1),
        (json!({"name": "r", "when": "status == \"offline\" && device.address == \"127.2.0.0/24\""}), 1),
    ] {
        let preview = client.expect(200, "POST /api/v1/alert-rules/preview", &body(rule)).await;
        assert_eq!(preview["count"], count, "{preview}");
        assert!(preview["warnings"][0].as_str().unwrap().starts_with("old: Not sent."), "{preview}");
    }

    client.expect(400, "POST /api/v1/alert-rules", &body(json!({"name": "r", "kind": "pages"}))).await;
    let refused =
        client.send("POST /alerts/rules/edit", "step=save&all=1&name=Mine&kind=pages&pages=many").await;
    assert!(refused.status == 422 && refused.text.contains("value=\"many\""), "{refused:?}");

    let form = client.send("GET /alerts/rules/edit?rule=node%20down&site=acme-berlin", "").await.text;
    assert!(form.contains("value=\"node-down\" selected"), "{form}");

    let changed = body(json!({"name": "node down", "kind": "node-down", "for": "5 minutes"}));
    let sent = client.expect(202, "POST /api/v1/alert-rules", &changed).await;
    assert!(sent["results"][1]["error"].as_str().unwrap().contains("earlier release"), "{sent}");
    let SentSettings { id, text, .. } = next_settings(&mut link).await;
    assert!(
        text.contains("for = \"5m\"\nnotify = [\"webhook:https://hooks.example/…\", \"upstream\"]"),
        "{text}"
    );

    let removal = |name| json!({"sites": ["acme-berlin", "old"], "name": name}).to_string();
    client.expect(404, "POST /api/v1/alert-rules/remove", &removal("low toner")).await;
    let early = client.expect(202, "POST /api/v1/alert-rules/remove", &removal("node down")).await;
    assert!(early["results"][0]["error"].as_str().unwrap().contains("still waits"), "{early}");

    link.send(5, from_site::What::JobResult(JobResult { id, ok: true, ..JobResult::default() })).await;
    assert_eq!(received(link.batch(5, 4, entries(4, 4)).await), 4);
    client.expect(202, "POST /api/v1/alert-rules/remove", &removal("node down")).await;
    let SentSettings { text, base_version, .. } = next_settings(&mut link).await;
    assert_eq!((text.as_str(), base_version), ("[metering]\nevery = \"4h\"\n", Some(3)));

    // A job that cannot be stored is the server's failure, not the site's refusal.
    database::execute(dir.path(), "ALTER TABLE jobs RENAME COLUMN created_by TO damaged").await;
    client.expect(503, "POST /api/v1/alert-rules", &changed).await;
    admin.stop().await;
}
