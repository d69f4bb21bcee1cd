//! Tests of service notes, and of the tabs of a machine's page. `test_on_both` runs each on SQLite and PostgreSQL.

use quire_admin::sites::revoke_site;
use quire_admin::store::accounts::AdminRole;
use quire_proto::reading::{Condition, Facts, Reading, Status};
use serde_json::json;

use crate::site::AdminFixture;
use crate::site::http::ConsoleClient;
use crate::suite::bills::{BillingFixture, at, enroll};

const PAGE: &str = "/sites/acme/devices/d";

async fn serve(world: &BillingFixture) -> (AdminFixture, ConsoleClient) {
    let admin = AdminFixture::start(world.dir.path()).await;
    admin.add_user("ann@example.com", AdminRole::Admin, &[]).await;
    let ann = ConsoleClient::new(&admin).log_in("ann@example.com").await;
    (admin, ann)
}

/// Adds a note and returns its id.
async fn add_note(client: &ConsoleClient, page: &str, text: &str) -> String {
    let note =
        client.expect(201, &format!("POST /api/v1{page}/notes"), &json!({"text": text}).to_string()).await;
    note["id"].as_str().unwrap().to_owned()
}

async fn texts(client: &ConsoleClient, page: &str) -> String {
    let notes = client.expect(200, &format!("GET /api/v1{page}/notes"), "").await;
    notes.as_array().unwrap().iter().map(|note| note["text"].as_str().unwrap()).collect::<Vec<_>>().join(", ")
}

#[apply(test_on_both)]
async fn service_note_is_added_shown_and_removed_and_a_refused_form_keeps_its_text() {
    let world = BillingFixture::with_machine().await;
    let (admin, ann) = serve(&world).await;
    let form = format!("POST {PAGE}/notes");

    let long = "ü".repeat(2001);
    // `why` is a part of the error message, or "notice bad", the CSS class of any error message.
    for (date, text, why) in [
        ("2199-01-01", "New fuser", "is in the future"),
        ("2023-02-30", "New fuser", "notice bad"),
        ("", " ", "Type in the text"),
        ("", long.as_str(), "has 2001 characters"),
    ] {
        let reply = ann.send(&form, &format!("date={date}&text={text}")).await;
        assert!(reply.status == 400 && reply.text.contains(why), "{reply:?}");
        assert!(reply.text.contains(&format!("{text}</textarea>")), "{reply:?}");
    }

    let today = add_note(&ann, PAGE, "Cleaned").await;
    let reply = ann.send(&form, "date=2023-12-08&text=%3Cb%3EFuser%0D%0Aand%00roller").await;
    assert_eq!(reply.headers["location"], format!("{PAGE}/notes"));
    assert_eq!(texts(&ann, PAGE).await, "Cleaned, <b>Fuser\nand roller");

    // Removing the note a second time is not an error.
    for _ in 0..2 {
        ann.expect(303, &format!("{form}/remove"), &format!("note={today}")).await;
    }
    let overview = ann.send(&format!("GET {PAGE}"), "").await.text;
    for text in ["&#60;b&#62;Fuser", "8 Dec 2023, ann@example.com", "Notes (1)"] {
        assert!(overview.contains(text), "{text} in {overview}");
    }

    let audit = ann.send("GET /api/v1/audit", "").await.text;
    // The audit log has two additions and one removal. It names the machine by its serial number, D, and never contains
    // a note's text.
    let entries =
        ["machine.note", "machine.remove-note", "D: note of 8 Dec 2023 by ann@example.com", "Fuser"];
    assert_eq!(entries.map(|text| audit.matches(text).count()), [2, 1, 1, 0]);
    admin.stop().await;
}

#[apply(test_on_both)]
async fn service_notes_follow_a_machine_move_for_staff_who_see_both_customers() {
    let mut world = BillingFixture::with_machine().await;
    let mut paris = world.enrol("paris", "Bolt", "2023-12-06").await;
    // These readings of the same serial number move the machine to Bolt's site.
    world.read_at(&mut paris, &[("2023-12-20", 1_300), ("2023-12-25", 1_340), ("2023-12-30", 1_350)]).await;
    let (admin, ann) = serve(&world).await;
    let of_bolt =
        async |role| ConsoleClient::new(&admin).with_token(&admin.add_token("bolt", role, &["Bolt"]).await);
    let staff = of_bolt(AdminRole::Operator).await;
    let viewer = of_bolt(AdminRole::Viewer).await;

    let moved = "/sites/paris/devices/d";
    let delete_earlier = format!("DELETE /api/v1{moved}/notes/{}", add_note(&ann, PAGE, "Packed").await);
    add_note(&staff, moved, "Set up").await;
    staff.expect(404, &delete_earlier, "").await;
    // A viewer who has only some customers sees no notes: the tab is refused, and the API lists none.
    viewer.expect(403, &format!("GET {moved}/notes"), "").await;
    for (client, seen) in [(&ann, "Set up, Packed"), (&staff, "Set up"), (&viewer, "")] {
        assert_eq!(texts(client, moved).await, seen);
    }

    ann.expect(204, &delete_earlier, "").await;
    assert_eq!(texts(&ann, PAGE).await, "Set up");
    admin.stop().await;
}

#[apply(test_on_both)]
async fn service_notes_survive_reenrolment_a_new_collector_and_manual_device_adoption() {
    let mut world = BillingFixture::with_machine().await;
    assert!(world.end_month("2024-01-05").await);
    let (admin, ann) = serve(&world).await;
    let manual = "/sites/acme/devices/M";
    ann.expect(303, "POST /usage/devices", "site=acme&serial=M").await;
    add_note(&ann, PAGE, "Fuser").await;
    add_note(&ann, manual, "Drum").await;
    let check = async || assert_eq!([texts(&ann, PAGE).await, texts(&ann, manual).await], ["Fuser", "Drum"]);

    // The same collector enrols again.
    assert!(revoke_site(&world.store, "acme", at("2024-01-07")).await.unwrap());
    world.stream = enroll(&world.store, at("2024-01-08")).await;
    check().await;

    // A collector with another cluster id takes over the site.
    assert!(revoke_site(&world.store, "acme", at("2024-01-10")).await.unwrap());
    let new_collector = world.enrol("acme", "Default", "2024-01-10").await;
    world.switch_to(new_collector);
    for tab in ["notes", "meters", "machine"] {
        let page = ann.send(&format!("GET {PAGE}/{tab}"), "").await.text;
        assert!(page.contains("Notes (1)") && page.contains("No longer read here"), "{page}");
    }

    world.read_all(&[("2024-01-15", 1_300), ("2024-01-20", 1_700)]).await;
    check().await;
    // The site now reports a device with the serial number M. It replaces the manual device, so none is listed.
    world.read_total("2024-01-21", "m", 40).await;
    check().await;
    assert_eq!(ann.expect(200, "GET /api/v1/billing/devices", "").await, json!([]));
    admin.stop().await;
}

#[apply(test_on_both)]
async fn every_machine_tab_shows_the_customer_and_errors_and_its_button_returns_to_it() {
    let mut world = BillingFixture::with_machine().await;
    let reading = Reading {
        facts: Facts { serial: Some("SN-77".to_owned()), ..Facts::default() }.into(),
        status: Some(Status::Stopped),
        conditions: vec![Condition::Jammed],
        display: Some("SC542".to_owned()),
        ..crate::site::reading(1)
    };
    world.send_reading("2023-12-11", "d", &reading).await;
    let (admin, ann) = serve(&world).await;

    // Presses "Read now" on each tab. The button is in the header that all tabs share.
    for tab in ["", "?tab=supplies", "?tab=history", "?tab=activity", "/notes", "/meters", "/machine"] {
        let reply =
            ann.send("POST /sites/acme/jobs", &format!("action=read&target=d&back={PAGE}{tab}")).await;
        let page = ann.send(&format!("GET {}", reply.headers["location"].to_str().unwrap()), "").await.text;
        let (header, tabs) = page.split_once("machine-tabs").unwrap();
        let back = format!(r#"name="back" value="{PAGE}{tab}""#);
        for text in [
            "\"/customers/Default\"",
            "<dd>SN-77<",
            ">stopped<",
            ">jammed<",
            ">SC542<",
            "followed-job",
            &back,
        ] {
            assert!(header.contains(text), "{text} in {header}");
        }
        assert!(tabs.contains(&format!(r#"href="{PAGE}{tab}" aria-current"#)), "{tabs}");
    }

    // A manual device opens on its meters. It has no "Read now", and none of the tabs that need readings.
    let added = ann.send("POST /usage/devices", "site=acme&serial=M").await;
    let meters = added.headers["location"].to_str().unwrap();
    assert_eq!(
        ann.send(&format!("GET {}", meters.trim_end_matches("/meters")), "").await.headers["location"],
        meters
    );
    let page = ann.send(&format!("GET {meters}"), "").await.text;
    assert!(
        page.contains(">Manual device<") && !page.contains("Read now") && !page.contains("?tab="),
        "{page}"
    );
    admin.stop().await;
}
