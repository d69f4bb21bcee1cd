//! Exports of usage: downloads, layouts, and the delivery of a final period.

use std::io::Cursor;

use calamine::{Data, Reader as _, Xlsx};
use quire_admin::billing::bills::finalize_month;
use quire_admin::store::accounts::AdminRole;
use quire_proto::id::Millis;

use super::{DeliveryWorld, LOCATION, SERIAL};
use crate::site::receivers::attachment;
use crate::site::{database, now};

const LAYOUT: &str = r#"{"name": "Books", "delimiter": "semicolon", "columns": [{"column": "Serial", "header": "=No."},
    {"column": "total", "header": "Pages"}, {"column": "location"}, {"column": "model"}, {"column": "FIRST_DAY"}]}"#;

fn month() -> String {
    now().rfc3339()[..7].to_owned()
}

fn csv_in_layout() -> String {
    format!(
        "'=No.;Pages;location;model;first day\n{SERIAL};250;'{LOCATION};\"LaserJet; M605\";{}-01\n",
        month()
    )
}

fn assert_workbook_in_layout(bytes: &[u8]) {
    let mut workbook = Xlsx::new(Cursor::new(bytes)).unwrap();
    assert!(workbook.worksheet_formula("Usage").unwrap().is_empty());

    let sheet = workbook.worksheet_range("Usage").unwrap();
    let rows: Vec<&[Data]> = sheet.rows().collect();
    assert_eq!((rows.len(), &rows[0][0]), (2, &"=No.".into()));
    assert_eq!(rows[1][..3], [SERIAL.into(), Data::Float(250.0), LOCATION.into()]);

    let Data::DateTime(day) = &rows[1][4] else { panic!("no date: {:?}", rows[1][4]) };
    let (year, month_number, day, ..) = day.to_ymd_hms_milli();
    assert_eq!((format!("{year}-{month_number:02}"), day), (month(), 1));
}

#[apply(test_on_both)]
async fn usage_download_has_the_columns_of_its_layout_and_no_formulas() {
    let mut world = DeliveryWorld::new().await;
    world.read(1250).await;
    let root = &world.root;
    let export = format!("GET /api/v1/usage/export?month={}", month());

    root.expect(201, "POST /api/v1/layouts", LAYOUT).await;
    root.expect(409, "POST /api/v1/layouts", LAYOUT).await;
    let unknown =
        root.expect(400, "PATCH /api/v1/layouts/books", r#"{"columns": [{"column": "price"}]}"#).await;
    assert!(
        unknown["error"].as_str().unwrap().starts_with("column 1: `price` is not one of site,"),
        "{unknown}"
    );

    assert_eq!(root.send(&format!("{export}&layout=books"), "").await.text, csv_in_layout());
    assert!(
        root.send(&format!("{export}&layout=books&delimiter=tab"), "")
            .await
            .text
            .starts_with("'=No.\tPages\t")
    );

    let workbook = root.open(&format!("{export}&layout=books&format=xlsx&customer=Acme"), "").await;
    assert_eq!(
        workbook.headers()["content-disposition"],
        format!("attachment; filename=\"usage-acme-{}.xlsx\"", month())
    );
    assert_workbook_in_layout(&workbook.bytes().await.unwrap());

    let standard = root.send(&export, "").await.text;
    assert!(
        standard.starts_with("site,serial,vendor,model,name,location,asset,total,mono,color,"),
        "{standard}"
    );
    assert!(
        standard.contains(&format!("\nBerlin,{SERIAL},,LaserJet; M605,,'{LOCATION},,250,")),
        "{standard}"
    );

    for wrong in ["format=pdf", "delimiter=x", "costumer=Acme"] {
        root.expect(400, &format!("{export}&{wrong}"), "").await;
    }

    let acme = world.client(AdminRole::Operator, "Acme").await;
    acme.expect(403, "DELETE /api/v1/layouts/Books", "").await;
    let rows =
        "position=1&column=serial&header=&position=2&column=&header=&position=1&column=total&header=Pages";
    let form = format!("name=Own&customer=Acme&delimiter=pipe&{rows}");
    assert!(
        acme.send("POST /exports/new-layout", &format!("{form}&more=true")).await.text.contains("Column 6")
    );
    acme.expect(303, "POST /exports/new-layout", &form).await;

    let download =
        format!("GET /exports/usage?month={}&customer=&managed=&layout=Own&format=csv&delimiter=", month());
    assert_eq!(
        acme.with("accept", "text/html").open(&download, "").await.bytes().await.unwrap(),
        format!("\u{feff}Pages|serial\n250|{SERIAL}\n")
    );

    let for_all =
        world.hook.destination("Books", r#""all_customers": true, "sends": "bills", "layout": "Own""#);
    root.expect(400, "POST /api/v1/destinations", &for_all).await;
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn usage_export_is_delivered_once_when_its_billing_period_becomes_final() {
    let mut world = DeliveryWorld::new().await;
    world.read(1250).await;
    world.set_relay().await;
    world.root.expect(201, "POST /api/v1/layouts", LAYOUT).await;
    let bills = r#""sends": "bills", "layout": "Books""#;
    world.add(&world.hook.destination("Books", &format!(r#""all_customers": true, {bills}"#))).await;
    world.add(&world.hook.destination("Elsewhere", &format!(r#""customers": ["Other"], {bills}"#))).await;
    world.add(&world.hook.destination("Alerts", r#""all_customers": true"#)).await;
    world.add(&format!(r#"{{"name": "Clerk", "mail": ["c@example.com"], "customers": ["Acme"], "format": "xlsx", {bills}}}"#)).await;
    world.root.expect(409, "DELETE /api/v1/layouts/Books", "").await;
    assert!(world.log_when("", |_| true).await.is_empty());

    for _ in 0..4 {
        finalize_month(&world.admin.store, Millis(now().0 + 45 * 86_400_000)).await.unwrap();
    }
    let log = world.log_when("", |log| log.iter().all(|line| line["state"] == "sent")).await;
    let requests = world.hook.requests.all();
    let mails = world.relay.mails();
    assert_eq!((log.len(), requests.len(), mails.len()), (2, 1, 1), "{log:?}");
    assert_eq!(String::from_utf8_lossy(requests[0].verified()), csv_in_layout());
    assert_eq!((requests[0].header("quire-event"), requests[0].header("quire-customer")), ("bill", "Acme"));
    assert!(requests[0].header("quire-period-from").starts_with(&format!("{}-01T00:00:00", month())));
    assert!(mails[0].text().contains("Subject: [Quire] Final usage of Acme, 1 "), "{}", mails[0].text());
    assert_workbook_in_layout(&attachment(&mails[0]));

    // The bill of a period that ends on another day of the month does not repeat these lines.
    let other_day = "INSERT INTO deliveries (destination, event, kind, customer, from_ms, at_ms, queued_at_ms, due_ms)
        SELECT destination, 'other day', kind, customer, from_ms, at_ms - 5 * 86400000, queued_at_ms, queued_at_ms
        FROM deliveries WHERE destination IN (SELECT id FROM destinations WHERE kind = 'webhook')";
    database::execute(world.dir.path(), other_day).await;
    world.log_when("state=sent", |log| log.len() == 3).await;
    let requests = world.hook.requests.all();
    assert_eq!(String::from_utf8_lossy(requests[1].verified()), "'=No.;Pages;location;model;first day\n");
    world.admin.stop().await;
}

/// Each pass of the loop simulates one restore of the same backup.
#[apply(test_on_both)]
async fn resent_bill_keeps_its_message_id_only_if_its_figures_are_the_same() {
    let mut ids = Vec::new();
    for total in [1250, 1250, 1300] {
        let mut world = DeliveryWorld::new().await;
        world.read(total).await;
        world.set_relay().await;
        world
            .add(r#"{"name": "Clerk", "mail": ["c@example.com"], "all_customers": true, "sends": "bills"}"#)
            .await;

        let restored =
            "UPDATE destinations SET id = 'same'; UPDATE recovery SET noticed_at_ms = 9000000000000";
        database::execute(world.dir.path(), restored).await;

        for _ in 0..2 {
            finalize_month(&world.admin.store, Millis(now().0 + 45 * 86_400_000)).await.unwrap();
        }
        let mail = world.relay.wait_for_mails(1).await[0].text();
        assert!(mail.contains("was restored"), "{mail}");
        ids.push(mail.lines().find(|line| line.starts_with("Message-ID:")).unwrap().to_owned());
        world.admin.stop().await;
    }

    assert!(ids[0] == ids[1] && ids[1] != ids[2], "{ids:?}");
}
