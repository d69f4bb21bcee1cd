//! The company's name, public address and time zone.

use quire_admin::store::accounts::AdminRole;
use quire_proto::enrollment::EnrollmentString;
use serde_json::json;

use crate::site::AdminFixture;
use crate::site::http::ConsoleClient;

#[apply(test_on_both)]
async fn company_settings_apply_at_once_and_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let mut admin = AdminFixture::start(dir.path()).await;
    let token = admin.add_token("root", AdminRole::Admin, &[]).await;
    let root = ConsoleClient::new(&admin).with_token(&token);
    let settings =
        json!({"company": "Söhne & Co", "public_address": "quire.example:8443", "time_zone": "Asia/Tokyo"});

    for (key, bad) in [("company", " "), ("public_address", "a b"), ("time_zone", "Mars")] {
        let mut wrong = settings.clone();
        wrong[key] = json!(bad);
        root.expect(400, "PUT /api/v1/company", &wrong.to_string()).await;
    }
    root.expect(200, "PUT /api/v1/company", &settings.to_string()).await;

    for name in ["before", "after"] {
        let root = ConsoleClient::new(&admin).with_token(&token);
        assert_eq!(root.expect(200, "GET /api/v1/company", "").await, settings, "{name}");
        let site = root.expect(201, "POST /api/v1/sites", &json!({"site": name}).to_string()).await;
        let connect: EnrollmentString = site["connect"].as_str().unwrap().parse().unwrap();
        assert_eq!(connect.upstream, "https://quire.example:8443");

        admin.stop().await;
        admin = AdminFixture::start(dir.path()).await;
    }
    admin.stop().await;
}
