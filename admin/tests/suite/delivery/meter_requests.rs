//! Meter requests, from the mail to the typed meter, and what invalidates their links.

use std::path::Path;

use quire_admin::billing::bills::finalize_month;
use quire_admin::store::accounts::AdminRole;
use serde_json::{Value, json};

use super::{DeliveryWorld, SERIAL};
use crate::site::http::ConsoleClient;
use crate::site::receivers::eventually;
use crate::site::{AdminFixture, database, now};

const REQUEST: &str = "POST /api/v1/meter-requests";

/// A world in which two machines lack a meter, and their ids.
async fn world_with_two_unread_machines() -> (DeliveryWorld, [String; 2]) {
    let world = DeliveryWorld::new().await;
    let first = world.add_machine("Berlin", "FIRST-001", 20, 700, 300).await;
    let second = world.add_machine("Berlin", "SECOND-02", 20, 70, 30).await;
    finalize_month(&world.admin.store, now()).await.unwrap();

    world.root.expect(409, REQUEST, "{}").await;
    world.set_relay().await;
    assert_eq!(world.root.expect(200, REQUEST, "{}").await["sites_without_contact"], json!(["Berlin"]));
    world.set_details().await;
    (world, [first, second])
}

/// Waits for the mail with this number, counted from 1. Returns its text and the path of its link.
async fn mail(world: &DeliveryWorld, number: usize) -> (String, String) {
    let text = world.relay.wait_for_mails(number).await[number - 1].text();
    let path = text[text.find("/meters/").unwrap()..].lines().next().unwrap().to_owned();
    (text, path)
}

async fn wait_for_newest_request(world: &DeliveryWorld, is_reached: impl Fn(&Value) -> bool) {
    let poll =
        async || is_reached(&world.root.expect(200, "GET /api/v1/meter-requests", "").await[0]).then_some(());
    eventually("the state of the request", poll).await;
}

#[apply(test_on_both)]
async fn contact_enters_missing_meters_without_a_login_and_is_reminded() {
    let (world, [first, second]) = world_with_two_unread_machines().await;
    assert_eq!(
        world.root.expect(200, REQUEST, "{}").await,
        json!({"requests": 1, "machines": 2, "sites_without_contact": []})
    );
    assert_eq!(world.root.expect(200, REQUEST, "{}").await["requests"], 0);
    let (text, path) = mail(&world, 1).await;
    assert!(
        text.contains("To: ida@example.com") && text.contains("FIRST-001") && !text.contains(SERIAL),
        "{text}"
    );

    let contact = ConsoleClient::new(&world.admin);
    let post = format!("POST {path}");
    for (status, counts) in [
        (400, "total=many"),
        (400, "total=1100"),
        (409, "mono=70&color=300&restarted=true"),
        (303, "mono=800&color=310"),
    ] {
        contact.expect(status, &post, &format!("device={first}&{counts}")).await;
    }

    // Neither a second answer nor a machine that was not asked for is stored.
    for device in [&first, "d1"] {
        contact.expect(303, &post, &format!("device={device}&mono=900&color=310&confirm=true")).await;
    }
    let typed = world.root.expect(200, "GET /api/v1/billing/meters", "").await;
    assert_eq!(
        (typed.as_array().unwrap().len(), &typed[0]["total"], &typed[0]["by"]),
        (3, &json!(1110), &json!("ida@example.com (meter request)"))
    );

    wait_for_newest_request(&world, |request| request["state"] == "sent" && request["waiting"] == 1).await;
    database::execute(world.dir.path(), "UPDATE meter_requests SET due_ms = due_ms - 3 * 86400000").await;
    let (reminder, reminder_path) = mail(&world, 2).await;
    assert!(
        reminder_path == path
            && reminder.contains("Reminder")
            && reminder.contains("SECOND-02")
            && !reminder.contains("FIRST"),
        "{reminder}"
    );

    contact.expect(303, &post, &format!("device={second}&mono=90000&color=30&confirm=true")).await;
    wait_for_newest_request(&world, |request| request["state"] == "complete").await;
    assert!(contact.send(&format!("GET {path}"), "").await.text.contains("Thank you"));

    for listing in ["GET /api/v1/audit", "GET /api/v1/meter-requests", "GET /usage/requests"] {
        assert!(!world.root.send(listing, "").await.text.contains(&path["/meters/".len()..]), "{listing}");
    }
    assert_eq!(
        world.client(AdminRole::Admin, "Other").await.expect(200, "GET /api/v1/meter-requests", "").await,
        json!([])
    );
    world.admin.stop().await;
}

#[apply(test_on_sqlite)]
async fn meter_request_form_previews_the_recipients_before_sending() {
    let (world, _) = world_with_two_unread_machines().await;
    assert!(world.root.send("GET /usage/requests", "").await.text.contains(r#"name="preview""#));

    let page = world.root.send("POST /usage/requests", "preview=true&site=&email=").await.text;
    for text in ["Send 1 mail", "2 machines", "ida@example.com"] {
        assert!(page.contains(text) && !page.contains(r#"name="preview""#), "{text} in {page}");
    }
    assert_eq!(world.root.expect(200, "GET /api/v1/meter-requests", "").await, json!([]));

    world.root.expect(303, "POST /usage/requests", "site=&email=").await;
    assert!(mail(&world, 1).await.0.contains("To: ida@example.com"));
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn mails_and_forms_show_the_dealers_name_and_the_customers_own_site_name() {
    let world = DeliveryWorld::new().await;
    world.set_relay().await;
    let mut company =
        json!({"company": "Copy Corner", "public_address": "quire.example:443", "time_zone": "UTC"});
    let without_key = company.to_string();
    for (status, address) in [(400, "service"), (200, "service@example.com")] {
        company["reply_to"] = json!(address);
        world.root.expect(status, "PUT /api/v1/company", &company.to_string()).await;
    }
    assert_eq!(
        world.root.expect(200, "PUT /api/v1/company", &without_key).await["reply_to"],
        "service@example.com"
    );

    let added =
        world.root.expect(201, "POST /api/v1/sites", r#"{"site": "Berlin", "customer": "Other"}"#).await;
    assert_eq!(added["site"], "Berlin (Other)");
    world.add_machine("Berlin (Other)", "FIRST-001", 20, 700, 300).await;
    finalize_month(&world.admin.store, now()).await.unwrap();

    let to = r#"{"mail": "it@example.com"}"#;
    world.root.expect(201, "POST /api/v1/sites/Berlin%20(Other)/install-link", to).await;
    world.root.expect(200, REQUEST, r#"{"site": "Berlin (Other)", "email": "it@example.com"}"#).await;
    let mails = world.relay.wait_for_mails(2).await;
    for (mail, prefix) in mails.iter().zip(["/install/", "/meters/"]) {
        let text = mail.text();
        assert!(text.lines().any(|line| line.starts_with("From:") && line.contains("Copy Corner")), "{text}");
        assert!(text.contains("Reply-To: service@example.com"), "{text}");
        let page = ConsoleClient::new(&world.admin).send(&link_request(&text, prefix), "").await.text;
        for shown in [text, page] {
            assert!(shown.contains("Berlin") && !shown.contains("(Other)"), "{shown}");
            assert!(shown.contains("Copy Corner") && shown.contains("service@example.com"), "{shown}");
        }
    }
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn meter_link_ends_on_expiry_withdrawal_removal_of_its_author_or_a_site_move() {
    let (world, [first, _]) = world_with_two_unread_machines().await;
    world.admin.add_user("clerk@example.com", AdminRole::Operator, &["Acme"]).await;
    let contact = ConsoleClient::new(&world.admin);
    let operator = contact.log_in("clerk@example.com").await;

    for (number, author) in (1..).zip([&operator, &operator, &operator, &world.root]) {
        assert_eq!(author.expect(200, REQUEST, r#"{"site": "Berlin"}"#).await["requests"], 1, "{number}");
        let (_, path) = mail(&world, number).await;
        contact.expect(200, &format!("GET {path}"), "").await;

        match number {
            1 => {
                let expire = "UPDATE meter_requests SET expires_at_ms = expires_at_ms - 14 * 86400000";
                database::execute(world.dir.path(), expire).await;
            }
            2 => drop(operator.expect(204, "DELETE /api/v1/sites/Berlin/meter-requests", "").await),
            3 => drop(world.root.expect(204, "DELETE /api/v1/users/clerk@example.com", "").await),
            _ => drop(world.root.expect(200, "PATCH /api/v1/sites/Berlin", r#"{"customer": "Other"}"#).await),
        }

        contact.expect(404, &format!("GET {path}"), "").await;
        contact.expect(404, &format!("POST {path}"), &format!("device={first}&mono=800&color=310")).await;
    }
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn meter_link_of_a_revoked_site_stays_invalid_when_the_site_is_added_again() {
    let (world, _) = world_with_two_unread_machines().await;
    world.root.expect(200, REQUEST, r#"{"site": "Berlin"}"#).await;
    let (_, path) = mail(&world, 1).await;
    let contact = ConsoleClient::new(&world.admin);
    contact.expect(200, &format!("GET {path}"), "").await;

    assert!(quire_admin::sites::revoke_site(&world.admin.store, "Berlin", now()).await.unwrap());
    world.root.expect(201, "POST /api/v1/sites", r#"{"site": "Berlin", "customer": "Acme"}"#).await;

    contact.expect(404, &format!("GET {path}"), "").await;
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn schedule_requests_meters_once_a_period_and_a_refused_mail_is_shown() {
    let (world, _) = world_with_two_unread_machines().await;
    // The period ends within two days, whatever day it is.
    let soon = "UPDATE customers SET ends_ms = (SELECT max(typed_at_ms) FROM typed_meters) + 2 * 86400000";
    database::execute(world.dir.path(), soon).await;

    for status in [204, 409] {
        world.root.expect(200, "PUT /api/v1/meter-requests/schedule", r#"{"days_before_end": 3}"#).await;
        mail(&world, 1).await;
        world.root.expect(status, "DELETE /api/v1/sites/Berlin/meter-requests", "").await;
    }

    world.root.expect(200, REQUEST, r#"{"site": "Berlin", "email": "unknown@example.com"}"#).await;
    wait_for_newest_request(&world, |request| {
        request["error"].as_str().is_some_and(|why| why.contains("refused"))
    })
    .await;
    world.admin.stop().await;
}

/// Runs the program on a data directory, and returns what it printed.
async fn run_on(dir: &Path, args: &[&str]) -> String {
    let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_quire-admin"));
    let url = database::url_for(dir).await.map(|_| ("QUIRE_DATABASE", database::url(dir)));
    let output = command
        .env_clear()
        .envs(crate::site::test_clock())
        .envs(url)
        .arg("--data-dir")
        .arg(dir)
        .args(args)
        .output()
        .await
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// The request for the page of the link that begins with `prefix`.
fn link_request(text: &str, prefix: &str) -> String {
    format!("GET {}", text[text.find(prefix).unwrap()..].split(['"', '\n']).next().unwrap())
}

#[apply(test_on_both)]
async fn backup_restore_invalidates_meter_request_invitation_reset_and_install_links() {
    let (world, _) = world_with_two_unread_machines().await;
    let root = &world.root;
    let scratch = tempfile::tempdir().unwrap();

    root.expect(200, REQUEST, "{}").await;
    let mut links = vec![format!("GET {}", mail(&world, 1).await.1)];
    let invitation = r#"{"email": "ann@example.com", "role": "admin", "all_customers": true}"#;
    links.push(link_request(&root.send("POST /api/v1/users", invitation).await.text, "/welcome/"));
    world.admin.add_user("bob@example.com", AdminRole::Admin, &[]).await;
    links.push(link_request(
        &root.send("POST /api/v1/users/bob@example.com/link", "").await.text,
        "/welcome/",
    ));
    world.admin.add_site("Rome").await;
    links
        .push(link_request(&root.send("POST /api/v1/sites/Rome/install-link", "{}").await.text, "/install/"));

    for link in &links {
        ConsoleClient::new(&world.admin).expect(200, link, "").await;
    }
    world.admin.stop().await;

    let file = scratch.path().join("file");
    let restored = scratch.path().join("restored");
    run_on(world.dir.path(), &["backup", file.to_str().unwrap()]).await;
    run_on(&restored, &["restore", file.to_str().unwrap()]).await;
    let later = link_request(&run_on(&restored, &["user", "reset", "bob@example.com"]).await, "/welcome/");

    let admin = AdminFixture::start(&restored).await;
    for link in &links {
        ConsoleClient::new(&admin).expect(404, link, "").await;
    }
    ConsoleClient::new(&admin).expect(200, &later, "").await;
    admin.stop().await;
}

#[apply(test_on_both)]
async fn only_one_of_several_simultaneous_answers_to_a_meter_request_is_stored() {
    let (world, [first, _]) = world_with_two_unread_machines().await;
    world.root.expect(200, REQUEST, "{}").await;
    let contact = ConsoleClient::new(&world.admin);
    let post = format!("POST {}", mail(&world, 1).await.1);

    let answers: Vec<String> =
        (801..809).map(|mono| format!("device={first}&mono={mono}&color=310")).collect();
    futures::future::join_all(answers.iter().map(|answer| contact.expect(303, &post, answer))).await;

    let audit = world.root.expect(200, "GET /api/v1/audit", "").await;
    let stored =
        audit.as_array().unwrap().iter().filter(|line| line["by"] == "ida@example.com (meter request)");
    assert_eq!(stored.count(), 1, "{audit}");
    world.admin.stop().await;
}
