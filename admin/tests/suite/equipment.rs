//! Tests of the managed flag and the equipment ID: forms, API, import, scope, audit, and how they follow a device.

mod fleet;

use bytes::Bytes;
use prost::Message as _;
use quire_admin::equipment::{EquipmentEdit, EquipmentQuery, equipment, set_equipment};
use quire_admin::sim::{EnrolledSite, SiteStream};
use quire_admin::sites::revoke_site;
use quire_admin::store::accounts::AdminRole;
use quire_admin::store::{AdminStore, ListScope};
use quire_proto::convert;
use quire_proto::reading::{Facts, Reading};
use quire_proto::store::{DeviceNews, OutboxEntry, ReadingRow};
use serde_json::{Value, json};

use crate::site::http::ConsoleClient;
use crate::site::{AdminFixture, now, open, reading};

/// Enrols a site with one reading of each device, given as id, face and serial number.
async fn add_site(store: &AdminStore, customer: &str, site: &str, devices: &[[&str; 3]]) -> SiteStream {
    let cluster_id = format!("{site:16}");
    let enrolled = EnrolledSite::of_customer(store, Some(customer), site, cluster_id.as_bytes(), now()).await;
    let (stream, _) = enrolled.unwrap().open((1, 1), 0, now()).await.unwrap();

    let entry = |(seq, [device, face, serial]): (u64, &[&str; 3])| {
        let facts = Facts {
            serial: Some((*serial).to_owned()).filter(|serial| !serial.is_empty()),
            ..Facts::default()
        };
        let row = ReadingRow {
            id: format!("r{seq}"),
            device: (*device).to_owned(),
            face: (*face).to_owned(),
            at_ms: now().0 - 1_000 + seq,
            reading: convert::encode(&Reading { facts: facts.into(), ..reading(seq) }),
            ..ReadingRow::default()
        };
        Bytes::from(OutboxEntry { seq, row: Some(row), ..OutboxEntry::default() }.encode_to_vec())
    };

    stream.store_batch(1, &(1..).zip(devices).map(entry).collect::<Vec<_>>(), now()).await.unwrap();
    stream
}

/// Each device that is unmanaged or has an equipment ID.
async fn records(store: &AdminStore) -> Vec<String> {
    let mut lines = equipment(&ListScope::new(store, None), &EquipmentQuery::default()).await.unwrap();
    lines.retain(|line| !line.managed || line.equipment_id.is_some());
    let id = |id: &Option<String>| id.clone().unwrap_or_default();
    lines.iter().map(|line| format!("{} {} {}", line.device, line.managed, id(&line.equipment_id))).collect()
}

/// Starts a server with two sites of the default customer and one of another. Returns it with an operator of the
/// default customer.
async fn start_dealer(dir: &std::path::Path) -> (AdminFixture, ConsoleClient) {
    let admin = AdminFixture::start(dir).await;
    admin.store.add_customer("Other", now()).await.unwrap();

    let north = [
        ["a", "a", "CNB-100"],
        ["b", "b", "004711"],
        ["c", "c", "TWIN1"],
        ["d", "d", "R4P2"],
        ["e", "e", ""],
    ];
    add_site(&admin.store, "Default", "A/S", &north).await;
    add_site(&admin.store, "Default", "south", &[["f", "f", "TWIN1"]]).await;
    add_site(&admin.store, "Other", "theirs", &[["g", "g", "SECRET9"], ["h", "h", "CNB-100"]]).await;

    let token = admin.add_token("clerk", AdminRole::Operator, &["Default"]).await;
    let operator = ConsoleClient::new(&admin).with_token(&token);
    (admin, operator)
}

async fn import(client: &ConsoleClient, file: &str, preview: bool) -> Value {
    let body = json!({ "file": data_encoding::BASE64.encode(file.as_bytes()), "preview": preview });
    client.expect(200, "POST /api/v1/equipment/import", &body.to_string()).await
}

async fn audited(admin: &AdminFixture) -> Vec<String> {
    let root = ConsoleClient::new(admin).with_token(&admin.add_token("root", AdminRole::Admin, &[]).await);
    let entries = root.expect(200, "GET /api/v1/audit", "").await;
    let of_equipment = entries
        .as_array()
        .unwrap()
        .iter()
        .rev()
        .filter(|entry| entry["action"].to_string().contains("equipment"));
    of_equipment
        .map(|entry| ["action", "target", "detail"].map(|key| entry[key].as_str().unwrap()).join(" "))
        .collect()
}

#[apply(test_on_both)]
async fn equipment_import_previews_then_applies_and_explains_each_unused_row() {
    let dir = tempfile::tempdir().unwrap();
    let (admin, operator) = start_dealer(dir.path()).await;
    let file = "Contracts\n\nS/N;Managed;Equipment No.;Site\n cnb 100;Nein;=7;\n4711;no;;\n1,23E+11;no;;\nTWIN1;no;;\n\
                TWIN1;;EQ-2;South\nR4P2;;X;\nr4p2;;Y;\nSECRET9;no;;\n004711;perhaps;;\n;no;;\nCNB-100;no;;\n";

    let preview = import(&operator, file, true).await;
    assert_eq!(records(&admin.store).await, [""; 0]);
    let counts =
        |result: &Value| ["changed", "unchanged", "not_used"].map(|key| result[key].as_u64().unwrap());
    assert_eq!(counts(&preview), [2, 1, 8]);

    let wanted = [
        (4, ""),
        (5, "`004711` without its leading zeros"),
        (6, "into the number 1,23E+11"),
        (7, "2 devices have this serial number, at `A/S`, `south`"),
        (8, ""),
        (9, "also in row 10, and the rows disagree on its equipment ID"),
        (10, "also in row 9"),
        (11, "no device has this serial number"),
        (12, "`perhaps` does not say"),
        (13, "no serial number"),
    ];
    for (row, (number, why)) in preview["rows"].as_array().unwrap().iter().zip(wanted) {
        let problem = row["problem"].as_str().unwrap_or_default();
        assert!(
            row["row"] == number && problem.contains(why) && problem.is_empty() == why.is_empty(),
            "{row}"
        );
    }

    assert_eq!(import(&operator, file, false).await["rows"], preview["rows"]);
    assert_eq!(records(&admin.store).await, ["a false =7", "f true EQ-2"]);
    assert_eq!(counts(&import(&operator, file, false).await), [0, 3, 8]);
    let wanted = [
        "equipment.import A/S CNB-100: not managed, equipment ID =7",
        "equipment.import south TWIN1: equipment ID EQ-2",
    ];
    assert_eq!(audited(&admin).await, wanted);
    admin.stop().await;
}

#[apply(test_on_both)]
async fn device_export_can_be_edited_and_imported() {
    let dir = tempfile::tempdir().unwrap();
    let (admin, operator) = start_dealer(dir.path()).await;
    for (device, id) in [("a", "=7"), ("b", "0042"), ("c", "old"), ("e", "old2")] {
        let line = format!("PATCH /api/v1/sites/A%2FS/devices/{device}/equipment");
        operator.expect(200, &line, &json!({ "equipment_id": id }).to_string()).await;
    }

    let export = operator.send("GET /devices?format=csv", "").await.text;
    assert!(export.contains("'=7"), "{export}");
    assert_eq!(import(&operator, &export, false).await["unchanged"], 6);

    let result = import(&operator, &export.replace("old", "new").replace("0042", "42"), false).await;
    assert!(
        result["not_used"] == 1 && result.to_string().contains("`0042` without its leading zeros"),
        "{result}"
    );
    assert_eq!(records(&admin.store).await, ["a true =7", "b true 0042", "c true new", "e true new2"]);
    admin.stop().await;
}

#[apply(test_on_both)]
async fn equipment_edits_apply_only_if_all_devices_are_in_scope() {
    let dir = tempfile::tempdir().unwrap();
    let (admin, operator) = start_dealer(dir.path()).await;
    let form = "POST /sites/A%2FS/devices/a/equipment";

    operator.expect(303, form, "equipment_id=+%3Cb%3E1%C2%A0").await;
    let long = "9".repeat(65);
    let refused = operator.send(form, &format!("managed=true&equipment_id={long}")).await;
    assert!(refused.status == 400 && refused.text.contains(&long) && refused.text.contains("at most 64"));

    operator.expect(404, "POST /equipment/managed", "managed=false&device=A/S/b&device=theirs/g").await;
    assert_eq!(records(&admin.store).await, ["a false <b>1"]);
    let from_list = operator.with("referer", "http://localhost/devices?q=twin");
    let marked = from_list.send("POST /equipment/managed", "managed=false&device=A/S/c&device=south/f").await;
    assert_eq!(marked.headers["location"], "/devices?q=twin");

    let mut query = "?managed=false&limit=2".to_owned();
    let mut listed = Vec::new();
    for _ in 0..2 {
        let page = operator.send(&format!("GET /api/v1/equipment{query}"), "").await;
        listed.extend(page.json().as_array().unwrap().iter().map(|line| line["device"].clone()));
        let link = page.headers.get("link").map_or("<>", |link| link.to_str().unwrap());
        query = link[1..link.find('>').unwrap()].to_owned();
    }
    assert_eq!((json!(listed), query.as_str()), (json!(["a", "c", "f"]), ""));

    let both = r#"{"site": "a/s", "devices": ["a", "c"], "managed": true}"#;
    operator.expect(200, "POST /api/v1/equipment/managed", both).await;
    assert_eq!(records(&admin.store).await, ["a true <b>1", "f false "]);
    operator.expect(200, "PATCH /api/v1/sites/A%2FS/devices/a/equipment", r#"{"equipment_id": ""}"#).await;
    let entries = audited(&admin).await;
    assert_eq!(
        (entries.len(), entries[4].as_str()),
        (5, "equipment.set A/S CNB-100: no equipment ID (was <b>1)")
    );

    // Last, because this page links devices of one serial number, which then share the ID.
    operator.expect(303, form, "equipment_id=%3Cb%3E1").await;
    assert!(
        operator.send("GET /sites/A%2FS/devices/a/machine", "").await.text.contains("value=\"&#60;b&#62;1\"")
    );
    admin.stop().await;
}

#[apply(test_on_both)]
async fn equipment_record_follows_merges_splits_and_a_new_enrolment() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).await;
    let devices = [["a", "a", "SN-A"], ["b", "b", "SN-B"], ["b", "c", "SN-C"]];
    let stream = add_site(&store, "Default", "acme", &devices).await;
    let edit = EquipmentEdit { managed: Some(false), equipment_id: Some("EQ-B".to_owned()) };
    set_equipment(&store, &[("acme".to_owned(), "b".to_owned())], &edit).await.unwrap();

    let steps: [(&str, &[&str], &[&str]); 3] = [
        ("new", &["c"], &["b false EQ-B", "new false "]),
        ("a", &["a", "b"], &["a true EQ-B", "new false "]),
        ("b", &["b"], &["b false EQ-B", "new false "]),
    ];
    for (seq, (device, faces, wanted)) in (4..).zip(steps) {
        let faces = faces.iter().map(|face| (*face).to_owned()).collect();
        let news = Some(DeviceNews { device: device.to_owned(), faces, ..DeviceNews::default() });
        let entry = OutboxEntry { seq, news, ..OutboxEntry::default() }.encode_to_vec();
        stream.store_batch(seq, &[entry.into()], now()).await.unwrap();
        assert_eq!(records(&store).await, wanted, "after the news of {device}");
    }

    assert!(revoke_site(&store, "acme", now()).await.unwrap());
    let later = quire_proto::id::Millis(now().0 + 1);
    EnrolledSite::new(&store, "acme", format!("{:16}", "acme").as_bytes(), later).await.unwrap();
    assert_eq!(records(&store).await, steps[2].2);
    store.close().await;
}
