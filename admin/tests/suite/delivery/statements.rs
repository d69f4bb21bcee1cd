//! Statements by mail.

use std::io::Cursor;

use calamine::{Data, Reader as _, Xlsx};
use quire_admin::billing::bills::finalize_month;
use quire_admin::store::accounts::AdminRole;
use quire_proto::id::Millis;

use super::DeliveryWorld;
use crate::site::http::ConsoleClient;
use crate::site::receivers::attachment;
use crate::site::{database, now};

#[apply(test_on_both)]
async fn statement_is_mailed_only_to_users_who_still_want_it_and_may_see_it() {
    let mut world = DeliveryWorld::new().await;
    world.read(1250).await;
    world.set_relay().await;
    database::execute(world.dir.path(), "UPDATE console SET company = 'Copy Corner'").await;

    for name in ["stays", "stops", "moves", "leaves"] {
        let email = format!("{name}@example.com");
        world.admin.add_user(&email, AdminRole::Viewer, &["Acme"]).await;
        let user = ConsoleClient::new(&world.admin).log_in(&email).await;
        for wanted in [true, name != "stops"] {
            user.expect(303, "POST /account/statements", &format!("by_mail={wanted}")).await;
            assert_eq!(user.send("GET /usage/statement", "").await.text.contains("Stop statements"), wanted);
        }
    }
    world.root.expect(200, "PATCH /api/v1/users/moves@example.com", r#"{"customers": ["Other"]}"#).await;
    world.root.expect(204, "DELETE /api/v1/users/leaves@example.com", "").await;

    let books = r#""name": "Books", "mail": ["books@example.com"], "sends": "statements""#;
    world
        .root
        .expect(400, "POST /api/v1/destinations", &format!(r#"{{{books}, "all_customers": true}}"#))
        .await;
    world.add(&format!(r#"{{{books}, "customers": ["Acme"]}}"#)).await;

    for _ in 0..4 {
        finalize_month(&world.admin.store, Millis(now().0 + 45 * 86_400_000)).await.unwrap();
    }
    assert_eq!(world.log_when("", |log| log.iter().all(|line| line["state"] != "pending")).await.len(), 2);
    let mut mails = world.relay.mails();
    mails.sort_by_key(|mail| mail.recipients.clone());
    assert_eq!(
        mails.iter().flat_map(|mail| &mail.recipients).collect::<Vec<_>>(),
        ["books@example.com", "stays@example.com"]
    );

    let text = mails[1].text();
    assert!(
        text.contains("Subject: [Copy Corner] Statement for Acme, 1 ") && text.contains("Berlin: 250 pages"),
        "{text}"
    );
    let sheet =
        Xlsx::new(Cursor::new(attachment(&mails[1]))).unwrap().worksheet_range_at(0).unwrap().unwrap();
    assert_eq!(sheet[1][7..10], [1000.0, 1250.0, 250.0].map(Data::Float));
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn customers_machine_list_shows_location_meter_and_yearly_pages() {
    let mut world = DeliveryWorld::new().await;
    world.read(1250).await;
    world.root.expect(201, "POST /api/v1/sites", r#"{"site": "Berlin", "customer": "Other"}"#).await;
    world.add_machine("Berlin (Other)", "CELLAR-01", 2, 600, 43).await;

    let mut pages = Vec::new();
    for customer in ["Acme", "Other"] {
        let email = format!("{}@example.com", customer.to_lowercase());
        world.admin.add_user(&email, AdminRole::Viewer, &[customer]).await;
        let viewer = ConsoleClient::new(&world.admin).log_in(&email).await;
        pages.push(viewer.send("GET /usage/machines", "").await.text);
        let month = &super::day(2)[..7];
        let statement = viewer.send(&format!("GET /usage/statement?month={month}"), "").await.text;
        assert!(!statement.contains("Berlin (Other)"), "{statement}");
    }

    let meter = format!("Meter {}<", quire_web::grouped(&1250));
    for text in ["Berlin, =Board room", meter.as_str(), "class=\"levels\"", "last twelve months", ": 250"] {
        assert!(pages[0].contains(text), "{text} in {}", pages[0]);
    }
    for text in [">Berlin<", "Meter 643<", "Not monitored"] {
        assert!(pages[1].contains(text) && !pages[1].contains("Board room"), "{text} in {}", pages[1]);
    }
    world.admin.stop().await;
}
