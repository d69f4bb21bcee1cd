//! Test of the settings pages for a site that has not reported its settings.

use quire_admin::store::accounts::AdminRole;
use quire_proto::upstream::to_site;
use quire_web::list::percent_encode;

use super::site_jobs::plain_settings;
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
async fn settings_of_a_site_without_a_report_can_be_replaced() {
    let (_dir, admin, cluster) = enrolled().await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    let token = admin.add_token("ci", AdminRole::Operator, &[]).await;
    let client = ConsoleClient::new(&admin).with_token(&token);
    let page = client.send("GET /sites/acme-berlin/settings", "").await.text;
    assert!(page.contains("not sent its report") && page.contains("Replace all settings"), "{page}");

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
    assert_eq!(sent.what, plain_settings(text.replace("4 hours", "4h")));
    admin.stop().await;
}
