//! Tests of what the billing and audit pages say, and of the selection of findings.

use quire_admin::store::accounts::AdminRole;

use super::BillingFixture;
use crate::site::http::ConsoleClient;
use crate::site::{AdminFixture, first_site_key};

/// The site `acme`, whose devices `one` and `two` were last read in December 2023, and an admin's client.
async fn start() -> (BillingFixture, AdminFixture, ConsoleClient) {
    let mut world = BillingFixture::new().await;
    for device in ["one", "two"] {
        world.read_total("2023-12-06", device, 100).await;
    }
    world.store.close().await;
    let admin = AdminFixture::start(world.dir.path()).await;
    let client = ConsoleClient::new(&admin).with_token(&admin.add_token("desk", AdminRole::Admin, &[]).await);
    (world, admin, client)
}

#[apply(test_on_both)]
async fn stored_audit_entries_are_shown_without_ids_and_in_the_dealers_zone() {
    let (_world, admin, client) = start().await;
    let company = r#"{"company": "Copy", "public_address": "127.0.0.1:8443", "time_zone": "Asia/Tokyo"}"#;
    client.expect(200, "PUT /api/v1/company", company).await;

    for (action, stored, shown) in [
        ("meter.type", "device one on 2023-12-28: total 5", "ONE on 28 Dec 2023: total 5"),
        ("check.accept", "device two: reset", "TWO: Counter reset"),
        ("device.remove", "device 0tdhqn95xjare", "A former device"),
        ("job.create", "device (k3j2h1)", "Edit devices"),
        (
            "alert.snooze",
            "2 alerts until 2023-12-31T20:00:00.000Z: 17, 18",
            "2 alerts until 1 Jan 2024, 05:00",
        ),
        ("equipment.set", "one: equipment ID 2023-01-02", "ONE: equipment ID 2023-01-02"),
        ("sso.set", r#"{"client_id":"quire","role_claim":"roles"}"#, "Client ID quire, role claim roles"),
    ] {
        admin.store.audit_site(first_site_key(), action, stored).await.unwrap();
        let page = client.send("GET /audit", "").await.text;
        assert!(
            page.contains(&format!(">{shown}</td>")) && page.contains(">API token “desk”<"),
            "{shown}: {page}"
        );
        assert_eq!(
            client.expect(200, &format!("GET /api/v1/audit?q={action}"), "").await[0]["detail"],
            stored
        );
    }

    client.expect(201, "POST /api/v1/billing/devices", r#"{"site": "acme", "serial": "XK-7"}"#).await;
    client
        .expect(201, "POST /api/v1/billing/meters", r#"{"site": "acme", "device": "XK-7", "total": 9}"#)
        .await;
    assert!(client.send("GET /audit?q=xk-7", "").await.text.contains(">XK-7 on "));
    assert_eq!(client.send("GET /audit.csv?q=xk-7", "").await.text.lines().count(), 3);
    admin.stop().await;
}

#[apply(test_on_both)]
async fn selected_billing_check_findings_are_accepted_together() {
    let (_world, admin, client) = start().await;
    assert!(client.send("GET /usage/checks", "").await.text.contains(r#"value="missing/one/acme""#));

    for (body, status, open) in [
        ("finding=missing/one/acme&finding=wrong", 400, ">2 open findings"),
        ("finding=missing/one/acme&finding=missing/two/acme", 303, ">0 open findings"),
        ("site=acme&device=two&kind=missing&undo=true", 303, ">1 open finding"),
    ] {
        assert_eq!(client.send("POST /usage/checks", body).await.status, status, "{body}");
        assert!(client.send("GET /usage/checks", "").await.text.contains(open), "{body}");
    }
    admin.stop().await;
}

#[apply(test_on_both)]
async fn monthly_billing_pages_share_one_date_format_and_link_to_other_months() {
    let (_world, admin, client) = start().await;
    for path in ["/usage", "/usage/month-end", "/usage/statement"] {
        let page = client.send(&format!("GET {path}?month=2023-12"), "").await.text;
        for text in ["1 to 31 Dec 2023", "selected>Dec 2023<", "month=2023-11", "month=2024-01"] {
            assert!(page.contains(text), "{text}: {page}");
        }
        assert_eq!(client.send(&format!("GET {path}?month=2999-01"), "").await.status, 200, "{path}");
    }

    let file = client.send("GET /usage/month-end?month=2023-12&format=csv", "").await.text;
    assert!(file.contains("1 to 31 December 2023"), "{file}");
    admin.stop().await;
}

#[apply(test_on_both)]
async fn billing_tabs_lead_to_every_page_that_the_role_may_see() {
    let (_world, admin, client) = start().await;
    let usage = client.send("GET /usage", "").await.text;

    for (tab, pages) in [
        ("Month end", &["month-end", "amounts", "periods"][..]),
        ("Checks", &["checks", "requests"]),
        ("Machines", &["machines", "meters", "devices"]),
        ("Prices", &["prices", "cost-centres"]),
    ] {
        assert!(usage.contains(&format!(">{tab}</a>")), "{tab}: {usage}");
        for path in pages {
            let page = client.send(&format!("GET /usage/{path}"), "").await.text;
            let (tabs, rest) = page.split_once("billing-pages").unwrap();
            let (links, _) = rest.split_once("</nav>").unwrap();
            assert!(tabs.contains(&format!(r#"aria-current="true">{tab}<"#)), "{path}: {tabs}");
            assert!(pages.iter().all(|other| links.contains(&format!("/usage/{other}"))), "{path}: {links}");
        }
    }

    let viewer =
        ConsoleClient::new(&admin).with_token(&admin.add_token("reader", AdminRole::Viewer, &[]).await);
    let page = viewer.send("GET /usage/checks", "").await.text;
    assert!(page.contains(">Prices<") && !page.contains("Meter requests"), "{page}");
    admin.stop().await;
}
