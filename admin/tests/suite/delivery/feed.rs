//! The meter feed: its rows, its layouts, its schedule and its three kinds of destination.

use std::io::Cursor;
use std::path::Path;

use calamine::{Data, Reader as _, Xlsx};
use quire_admin::billing::bills::finalize_month;
use quire_admin::store::accounts::AdminRole;
use serde_json::json;

use super::{DeliveryWorld, SERIAL, day};
use crate::site::receivers::attachment;
use crate::site::{database, now};

const LAYOUT: &str = r#"{"name": "ERP", "delimiter": "semicolon", "date_pattern": "YYYYMMDD", "decimals": 2, "decimal_mark": "comma",
    "meter_codes": {"mono": "BW", "color": "CLR", "unclassified": "TOT"},
    "columns": [{"column": "constant", "value": "=M"}, {"column": "account number"}, {"column": "serial"},
        {"column": "reading day"}, {"column": "meter code"}, {"column": "meter value"}]}"#;

/// Beside the reported printer, Acme has a machine with an old meter, and Other one with a recent meter.
async fn fleet() -> DeliveryWorld {
    let mut world = DeliveryWorld::new().await;
    world.read(1250).await;
    world.set_details().await;
    world.root.expect(201, "POST /api/v1/sites", r#"{"site": "Bonn", "customer": "Other"}"#).await;
    world.add_machine("Berlin", "OLD-00001", 20, 70, 30).await;
    world.add_machine("Bonn", "NEW-00001", 2, 500, 40).await;
    world.root.expect(201, "POST /api/v1/layouts", LAYOUT).await;
    world
}

/// The expected feed of the fleet. Only a destination's first feed has the opening row of the reported printer.
fn rows_by_meter(is_first: bool) -> String {
    let today = day(0).replace('-', "");
    let earlier = day(2).replace('-', "");
    let opening = if is_first { format!("'=M;K-100;{SERIAL};{today};TOT;1000,00\n") } else { String::new() };
    format!(
        "constant;account number;serial;reading day;meter code;meter value\n{opening}'=M;K-100;{SERIAL};{today};TOT;1250,00\n\
         '=M;;NEW-00001;{earlier};BW;500,00\n'=M;;NEW-00001;{earlier};CLR;40,00\n"
    )
}

fn contents(folder: &Path) -> Vec<String> {
    folder.read_dir().unwrap().map(|file| std::fs::read_to_string(file.unwrap().path()).unwrap()).collect()
}

#[apply(test_on_sqlite)]
async fn export_links_and_files_keep_the_chosen_customer() {
    let world = fleet().await;
    let get = async |path: &str| world.root.send(&format!("GET {path}"), "").await.text;
    let month = &day(0)[..7];

    for tab in ["", "/month-end", "/checks", "/machines", "/meters", "/devices", "/periods", "/requests"] {
        let page = get(&format!("/usage{tab}?customer=Other&month={month}&q=NEW")).await;
        assert!(
            page.contains(&format!("\"/exports?customer=Other&#38;month={month}\">Export<")),
            "{tab}: {page}"
        );
    }

    let page = get("/exports?customer=other").await;
    assert_eq!(page.matches("<option value=\"Other\" selected>").count(), 2, "usage and meters: {page}");
    assert_eq!(page.matches("\"/notifications/new?customer=Other&").count(), 3, "{page}");
    let form = get("/notifications/new?customer=Other&sends=meters").await;
    assert!(form.contains("value=\"Other\" checked") && !form.contains("value=\"Acme\" checked"), "{form}");

    let lists =
        ["/devices", "/sites", "/usage/machines", "/usage/meters", "/usage/devices", "/usage/periods"];
    let lists = lists.map(|path| format!("{path}?format=csv"));
    let files = ["/exports/usage", "/usage.csv", "/usage/statement", "/usage/month-end", "/exports/meters"];
    for path in lists.into_iter().chain(files.map(|path| format!("{path}?format=csv&month={month}"))) {
        let ours = get(&format!("{path}&customer=Acme")).await;
        let theirs = get(&format!("{path}&customer=Other")).await;
        let is_ours = |file: &str| ["Acme", "Berlin", SERIAL].iter().any(|text| file.contains(text));
        assert!(is_ours(&ours) && !is_ours(&theirs), "{path}: {ours} {theirs}");
    }
}

#[apply(test_on_both)]
async fn meter_feed_lists_each_machine_with_its_lifetime_meters_and_their_date() {
    let world = fleet().await;
    let feed = async |query: &str| world.root.send(&format!("GET /api/v1/meter-feed?{query}"), "").await;

    let recent = feed("layout=ERP").await;
    assert_eq!((recent.text, recent.headers["quire-left-out"].as_bytes()), (rows_by_meter(true), &b"1"[..]));
    let all = feed("max_age_days=30").await.text;
    assert!(all.contains(&format!("\nK-100,Acme,Berlin,,OLD-00001,,{},100,70,30,0,,", day(20))), "{all}");
    assert_eq!(feed("max_age_days=0").await.status, 400);

    let bytes =
        world.root.open("GET /api/v1/meter-feed?layout=ERP&format=xlsx", "").await.bytes().await.unwrap();
    let sheet = Xlsx::new(Cursor::new(bytes)).unwrap().worksheet_range_at(0).unwrap().unwrap();
    assert!(
        matches!(sheet[2], [Data::String(_), _, _, Data::DateTime(_), _, Data::Float(1250.0)]),
        "{:?}",
        &sheet[2]
    );

    finalize_month(&world.admin.store, now()).await.unwrap();
    let moved = json!({"site": "Berlin", "device": "OLD-00001", "kind": "moved", "to_site": "Bonn", "total": 150, "color": 40});
    world.root.expect(200, "POST /api/v1/billing/changes", &moved.to_string()).await;
    let credit = json!({"site": "Berlin", "device": SERIAL, "mono": -300, "reason": "test prints"});
    world.root.expect(200, "POST /api/v1/billing/adjustments", &credit.to_string()).await;
    let all = feed("max_age_days=30").await.text;
    let rows: Vec<&str> = all.lines().filter(|row| !row.contains("NEW-00001")).skip(1).collect();
    let then = day(20);
    let today = day(0);
    assert_eq!(
        rows,
        [
            format!("K-100,Acme,Berlin,,{SERIAL},LaserJet; M605,{today},1000,,,1000,,,opening,,1000,0,,1000"),
            format!(
                "K-100,Acme,Berlin,,{SERIAL},LaserJet; M605,{today},1250,,,1250,,,latest,,950,-300,,1250"
            ),
            format!("K-100,Acme,Berlin,,OLD-00001,,{then},100,70,30,0,,true,opening,,100,70,30,0"),
            format!("K-100,Acme,Berlin,,OLD-00001,,{today},150,110,40,0,,true,closing,,150,110,40,0"),
            format!(",Other,Bonn,,OLD-00001,OLD-00001,{today},150,110,40,0,,true,opening,,150,110,40,0"),
        ]
    );

    let bill = world
        .root
        .send(&format!("GET /api/v1/usage/export?from={}&layout=ERP&to={}", day(40), now().rfc3339()), "")
        .await;
    assert!(bill.text.contains(";BW;-300,00\n"), "{}", bill.text);

    database::execute(world.dir.path(), "UPDATE typed_meters SET total = 300 WHERE total = 540").await;
    let below_its_parts = feed("").await.text;
    assert!(below_its_parts.contains(",300,500,40,,"), "{below_its_parts}");
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn extra_counter_is_on_the_device_page_and_exported_as_a_column_or_meter_code() {
    let mut world = DeliveryWorld::new().await;
    let tier = quire_proto::reading::ExtraCounter {
        name: "color_tier_2".to_owned(),
        value: 40,
        source: "1.3.6".to_owned(),
        confirmed: false,
    };
    world.read_with(1250, vec![tier.into()]).await;

    let columns = r#"{"name": "A", "columns": [{"column": "total"}, {"column": "colour tier 2"}]}"#;
    let codes = r#"{"name": "B", "meter_codes": {"color_tier_2": "T2"},
        "columns": [{"column": "meter code"}, {"column": "meter value"}]}"#;
    for (name, layout, last_row) in [("A", columns, "1250,40"), ("B", codes, "T2,40")] {
        world.root.expect(201, "POST /api/v1/layouts", layout).await;
        let feed = world.root.send(&format!("GET /api/v1/meter-feed?layout={name}"), "").await.text;
        assert_eq!(feed.lines().last(), Some(last_row), "{feed}");
    }

    let page = world.root.send("GET /sites/Berlin/devices/d1", "").await.text;
    assert!(page.contains("Colour tier 2") && page.contains("Unconfirmed"), "{page}");
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn meter_feed_has_a_closing_row_for_a_removed_machine_regardless_of_the_age_limit() {
    let world = fleet().await;
    finalize_month(&world.admin.store, now()).await.unwrap();

    let removed = json!({"site": "Berlin", "device": "OLD-00001", "kind": "removed"});
    world.root.expect(200, "POST /api/v1/billing/changes", &removed.to_string()).await;
    let text = world.root.send("GET /api/v1/meter-feed?max_age_days=1", "").await.text;
    assert!(text.contains(&format!("OLD-00001,,{},100,70,30,0,,true,closing,", day(20))), "{text}");
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn new_export_layout_includes_unclassified_pages_and_invalid_layouts_are_refused() {
    let world = fleet().await;
    assert!(
        world.root.send("GET /exports/new-layout", "").await.text.contains(" selected>billing unclassified<")
    );

    for (change, why) in [
        (json!({"date_pattern": "dd.mm.yyyy"}), "no month"),
        (json!({"date_pattern": "YYYY-MM-DD HH:MM"}), "minutes are mm"),
        (json!({"date_pattern": "%Y"}), "cannot have `%`"),
        (json!({"decimals": 9}), "0 to 4"),
        (json!({"meter_codes": {"black": "BW"}}), "`black` is not one of"),
        (json!({"meter_codes": {"mono": "X", "color": "X"}}), "two meters"),
        (json!({"meter_codes": {}}), "at least one meter"),
        (json!({"columns": [{"column": "constant"}]}), "column 1: the column `constant` needs a text"),
    ] {
        let refused = world.root.expect(400, "PATCH /api/v1/layouts/ERP", &change.to_string()).await;
        assert!(refused["error"].as_str().unwrap().contains(why), "{change}: {refused}");
    }
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn meter_feed_is_sent_once_by_mail_webhook_and_folder_after_missed_scheduled_times() {
    let world = fleet().await;
    let feeds = world.dir.path().join("feeds");
    std::fs::create_dir(&feeds).unwrap();
    world.set_relay().await;
    let rest = r#""sends": "meters", "layout": "ERP", "all_customers": true"#;
    world.add(&world.hook.destination("Hook", rest)).await;
    world.add(&format!(r#"{{"name": "Disk", "folder": "erp", {rest}}}"#)).await;
    world
        .add(r#"{"name": "Mail", "mail": ["c@example.com"], "sends": "meters", "customers": ["Acme"]}"#)
        .await;

    database::execute(world.dir.path(), "UPDATE destinations SET feed_after_ms = 1").await;
    world.log_when("state=sent", |log| log.len() == 3).await;
    let request = &world.hook.requests.all()[0];
    assert_eq!(
        (request.header("quire-event"), request.verified()),
        ("meters", rows_by_meter(true).as_bytes())
    );
    assert_eq!(contents(&feeds.join("erp")), [rows_by_meter(true)]);
    let mail = world.relay.mails()[0].text();
    assert!(mail.contains("meters of 1 machine.") && mail.contains("Left out: 1 machine"), "{mail}");

    world.root.expect(204, "POST /api/v1/destinations/Disk/send", "").await;
    world.log_when("state=sent", |log| log.len() == 4).await;
    assert_eq!((contents(&feeds.join("erp")).len(), world.hook.requests.all().len()), (2, 1));
    assert!(contents(&feeds.join("erp")).contains(&rows_by_meter(false)));

    // From Tuesday, 31 January 2096, 12:00.
    for (day, next) in [("daily", "02-01"), ("Monday", "02-06"), ("25", "02-25"), ("last", "02-29")] {
        let schedule = json!({"feed": {"day": day, "hour": 9}}).to_string();
        world.root.expect(200, "PATCH /api/v1/destinations/Disk", &schedule).await;
        database::execute(world.dir.path(), "UPDATE destinations SET feed_after_ms = 3978849600000").await;
        let line = world.root.expect(200, "GET /api/v1/destinations/Disk", "").await;
        assert_eq!(line["next_feed_at"], format!("2096-{next}T09:00:00.000Z"));
    }
    world.root.expect(400, "PATCH /api/v1/destinations/Disk", r#"{"feed": {"day": "31"}}"#).await;
    world.admin.stop().await;
}

#[apply(test_on_sqlite)]
async fn opening_rows_of_a_meter_feed_too_large_to_mail_come_with_the_next_feed() {
    let world = fleet().await;
    world.set_relay().await;
    let mut columns = vec![json!({"column": "account number"}); 99];
    columns.push(json!({"column": "row"}));
    world
        .root
        .expect(201, "POST /api/v1/layouts", &json!({"name": "Wide", "columns": columns}).to_string())
        .await;
    // Two rows of nearly 8 MB.
    database::execute(world.dir.path(), "UPDATE customers SET account_number = hex(zeroblob(40000))").await;
    let mail = r#"{"name": "Mail", "mail": ["c@example.com"], "sends": "meters", "layout": "Wide", "customers": ["Acme"]}"#;
    world.add(mail).await;

    for sent in 1..=2 {
        world.root.expect(204, "POST /api/v1/destinations/Mail/send", "").await;
        world.log_when("state=sent", |log| log.len() >= sent).await;
        world.set_details().await;
    }

    let mails = world.relay.mails();
    assert!(mails[0].text().contains("too large for a mail"), "{}", mails[0].text());
    let file = String::from_utf8(attachment(&mails[1])).unwrap();
    assert!(file.contains("K-100,opening"), "{file}");
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn meter_feed_that_was_due_before_a_restore_waits_for_the_admin() {
    let world = fleet().await;
    // 31 January 2096.
    let restored = "UPDATE recovery SET released = 0, closed = 0, noticed_at_ms = 3978849600000";
    database::execute(world.dir.path(), restored).await;
    world.add(&world.hook.destination("Hook", r#""sends": "meters", "all_customers": true"#)).await;
    database::execute(world.dir.path(), "UPDATE destinations SET feed_after_ms = 1").await;

    quire_admin::sim::schedule_feeds(&crate::site::open(world.dir.path()).await, now()).await.unwrap();
    assert_eq!(world.root.expect(200, "GET /api/v1/deliveries", "").await, json!([]));

    world.root.expect(200, "POST /api/v1/recovery", r#"{"action": "finish"}"#).await;
    world.log_when("state=sent", |log| log.len() == 1).await;
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn folder_destination_cannot_write_outside_the_meter_feed_directory() {
    let world = DeliveryWorld::new().await;
    let feeds = world.dir.path().join("feeds");
    let outside = world.dir.path().join("outside");
    std::fs::create_dir(&feeds).unwrap();
    std::fs::create_dir(&outside).unwrap();

    let folder_destination = |folder: &str| {
        json!({"name": "Disk", "folder": folder, "sends": "meters", "customers": ["Acme"]}).to_string()
    };
    for folder in ["", "..", "../outside", outside.to_str().unwrap()] {
        world.root.expect(400, "POST /api/v1/destinations", &folder_destination(folder)).await;
    }
    world
        .client(AdminRole::Admin, "Acme")
        .await
        .expect(403, "POST /api/v1/destinations", &folder_destination("erp"))
        .await;

    world.add(&folder_destination("erp")).await;
    assert_eq!(world.root.expect(200, "POST /api/v1/destinations/Disk/test", "").await["state"], "sent");

    // This fails if testing the destination has left a file.
    std::fs::remove_dir(feeds.join("erp")).unwrap();
    std::os::unix::fs::symlink(&outside, feeds.join("erp")).unwrap();
    world.root.expect(204, "POST /api/v1/destinations/Disk/send", "").await;
    let log = world.log_when("", |log| log[0]["attempts"] == 1).await;
    assert!(log[0]["error"].as_str().unwrap().contains("cannot be written") && contents(&outside).is_empty());

    std::fs::remove_file(feeds.join("erp")).unwrap();
    world.root.expect(204, "POST /api/v1/destinations/Disk/send", "").await;
    world.log_when("state=pending", <[_]>::is_empty).await;
    assert_eq!(contents(&feeds.join("erp")).len(), 1);
    world.admin.stop().await;
}
