//! Test of the settings pages for a site of the first release, which reports no settings and cannot merge.

use quire_admin::store::accounts::AdminRole;
use quire_proto::upstream::{job, to_site};
use quire_web::list::percent_encode;

use crate::site::enrolled;
use crate::site::http::ConsoleClient;

fn form(text: &str) -> String {
    format!("version=0&text={}", percent_encode(text))
}

/// The form that saves the draft of a review page.
fn save(review: &str) -> String {
    let (_, rest) = review.split_once(r#"name="draft" value=""#).unwrap();
    format!("step=save&draft={}", rest.split('"').next().unwrap())
}

#[apply(test_on_both)]
async fn site_of_the_first_release_gets_only_complete_settings_that_it_can_read() {
    let (_dir, admin, cluster) = enrolled().await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    let token = admin.add_token("ci", AdminRole::Operator, &[]).await;
    let client = ConsoleClient::new(&admin).with_token(&token);
    let page = client.send("GET /sites/acme-berlin/settings", "").await.text;
    assert!(page.contains("earlier release") && page.contains("Replace all settings"), "{page}");

    let addition = form("[metering]\nevery = \"4h\"\n");
    let review = client.send("POST /settings/merge?all=1", &addition).await.text;
    assert!(review.contains("Not sent. This site runs an earlier release"), "{review}");
    assert_eq!(client.send("POST /settings/merge?all=1", &save(&review)).await.status, 422);

    for unknown in
        ["[discovery]\ntime_zone = \"Europe/Berlin\"\n", "[[snmp]]\nversion = \"1\"\ncommunity = \"…\"\n"]
    {
        assert_eq!(
            client.send("POST /sites/acme-berlin/settings", &form(unknown)).await.status,
            422,
            "{unknown}"
        );
    }

    let text = "[metering]\nevery = \"4 hours\"\n[[snmp]]\nversion = \"1\"\ncommunity = \"hush\"\n";
    let review = client.send("POST /sites/acme-berlin/settings", &form(text)).await.text;
    assert!(review.contains("This replaces all settings") && !review.contains("hush"), "{review}");

    let confirmation = save(&review);
    // The page waits for the site's answer, which this site never gives.
    let received = tokio::select! {
        received = link.next() => received,
        _ = client.send("POST /sites/acme-berlin/settings", &confirmation) => link.next().await,
    };
    let Some(to_site::What::Job(sent)) = received else { panic!("no job but {received:?}") };
    assert_eq!(sent.what, Some(job::What::SettingsToml(text.replace("4 hours", "4h"))));
    admin.stop().await;
}
