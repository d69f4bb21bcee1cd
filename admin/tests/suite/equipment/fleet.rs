//! Tests the import of customers, sites and machines, their details, and the problems that both imports report in a
//! file.

use quire_admin::store::accounts::AdminRole;
use rust_xlsxwriter::{Format, Workbook};
use serde_json::{Value, json};

use super::{records, start_dealer};
use crate::site::AdminFixture;
use crate::site::http::ConsoleClient;

const IMPORT_ROUTES: [&str; 2] = ["equipment/import", "import"];

async fn client(admin: &AdminFixture, role: AdminRole, customers: &[&str]) -> ConsoleClient {
    ConsoleClient::new(admin)
        .with_token(&admin.add_token(&format!("{role}{}", customers.len()), role, customers).await)
}

async fn send_file(client: &ConsoleClient, route: &str, file: impl AsRef<[u8]>, mut options: Value) -> Value {
    options["file"] = data_encoding::BASE64.encode(file.as_ref()).into();
    client.expect(200, &format!("POST /api/v1/{route}"), &options.to_string()).await
}

/// Checks that exactly these rows are not used, each with these words in its reason.
#[track_caller]
fn assert_refused(result: &Value, wanted: &[(u64, &str)]) {
    let refused: Vec<_> = result["rows"]
        .as_array()
        .unwrap()
        .iter()
        .filter_map(|row| Some((row["row"].as_u64()?, row["problem"].as_str()?)))
        .collect();
    let matches = refused
        .iter()
        .zip(wanted)
        .all(|((row, problem), (wanted_row, words))| row == wanted_row && problem.contains(words));
    assert!(matches && refused.len() == wanted.len(), "{refused:#?}");
}

#[apply(test_on_both)]
async fn fleet_and_equipment_imports_read_merged_cells_and_second_tables_and_report_skips() {
    let mut workbook = Workbook::new();
    let sheet = workbook.add_worksheet().set_name("Fleet").unwrap();
    sheet
        .write_row(0, 0, ["Serial", "Managed", "Unter Vertrag"])
        .unwrap()
        .write_column(1, 0, ["CNB-100", "R4P2"])
        .unwrap();
    sheet.merge_range(1, 1, 2, 1, "no", &Format::new()).unwrap().write(1, 4, "stray").unwrap();
    sheet.write_row(4, 0, ["Serial", "Equipment ID", "Manged"]).unwrap().write(5, 1, 1).unwrap();
    sheet.write_with_format(5, 0, 4711, &Format::new().set_num_format("000000")).unwrap();
    sheet.write_row(7, 0, ["Fabriknummer", "Raum"]).unwrap().write_row(8, 0, ["X9", "101"]).unwrap();
    workbook.add_worksheet().set_name("Prices").unwrap().write(0, 0, "Toner").unwrap();
    workbook.add_worksheet().set_name("Old").unwrap().set_hidden(true);
    let file = workbook.save_to_buffer().unwrap();

    for route in IMPORT_ROUTES {
        let dir = tempfile::tempdir().unwrap();
        let (admin, _) = start_dealer(dir.path()).await;
        let result =
            send_file(&client(&admin, AdminRole::Admin, &["Default"]).await, route, &file, json!({})).await;
        assert_refused(&result, &[(8, "further table"), (9, "further table")]);
        assert_eq!(records(&admin.store).await, ["a false ", "b true 1", "d false "], "{route}");
        for named in ["`Unter Vertrag`", "`Manged`", "column E", "`Prices`", "`Old`"] {
            assert!(result["notes"].to_string().contains(named), "{named}: {result}");
        }
        admin.stop().await;
    }
}

#[apply(test_on_both)]
async fn fleet_and_equipment_imports_refuse_damaged_or_duplicate_ids_and_a_wrong_site() {
    let dir = tempfile::tempdir().unwrap();
    let (admin, _) = start_dealer(dir.path()).await;
    let ours = client(&admin, AdminRole::Admin, &["Default"]).await;
    ours.expect(200, "PATCH /api/v1/sites/A%2FS/devices/b/equipment", r#"{"equipment_id": "EQ-9"}"#).await;

    let cases: [(&str, &[(u64, &str)]); 5] = [
        ("CNB-100;#NV\nR4P2;01. Mrz", &[(2, "the error #NV"), (3, "the date 01. Mrz")]),
        ("CNB-100;EQ-1\nR4P2;eq-1", &[(2, "twice, also in row 3"), (3, "twice, also in row 2")]),
        ("CNB-100;EQ-9\n4711;X", &[(2, "belongs to the machine `004711`"), (3, "leading zeros")]),
        ("R4P2;X;south", &[(2, "the site disagrees")]),
        ("CNB-100;EQ-9\n004711;#1042\nR4P2;MAR-01;a/s", &[]),
    ];
    for (rows, wanted) in cases {
        for route in IMPORT_ROUTES {
            let file = format!("Serial;Equipment ID;Site\n{rows}");
            assert_refused(&send_file(&ours, route, file, json!({"preview": true})).await, wanted);
        }
    }
    admin.stop().await;
}

#[apply(test_on_sqlite)]
async fn fleet_and_equipment_imports_read_ordinary_cells_but_refuse_a_lossy_exponent() {
    let dir = tempfile::tempdir().unwrap();
    let admin = AdminFixture::start(dir.path()).await;
    let root = client(&admin, AdminRole::Admin, &[]).await;

    let rows = [
        ["Customer", "Account Number", "Site", "Serial", "Equipment ID", "Meter Date", "Total"],
        ["Acme", "10042.0", "Head\r\noffice", "7700101.0", "501.0", "45260", "4.8210E+04"],
        ["Acme", "10042", "Head office", "CNB72", "5.02E+02", "03/11/2023", "900.0"],
        ["Acme", "", "Head office", "CNB73", "", "30/11/2023", "1,000"],
        ["Acme", "", "Head office", "CNB74", "", "30/11/2023", "4.821E+04"],
    ];
    let csv = rows.map(|row| format!("\"{}\"\r\n", row.join("\",\""))).concat().into_bytes();
    let mut workbook = Workbook::new();
    workbook.add_worksheet().write_row_matrix(0, 0, rows).unwrap().write(1, 5, 45_260.5).unwrap();

    // The workbook has the same content, so it changes nothing.
    for (file, changed) in [(csv, 3), (workbook.save_to_buffer().unwrap(), 0)] {
        let result = send_file(&root, "import", &file, json!({})).await;
        assert_refused(&result, &[(5, "4.821E+04 may have lost digits")]);
        assert_eq!(result["changed"], changed, "{result}");
        assert!(
            result["notes"].to_string().contains("day first, because of `30/11/2023` in row 4"),
            "{result}"
        );

        let result = send_file(&root, "equipment/import", &file, json!({})).await;
        assert_refused(&result, &[(5, "no device has this serial number")]);
        assert_eq!(result["unchanged"], 3, "{result}");
    }

    let report = root.expect(200, "GET /api/v1/import/report", "").await;
    let keys = ["site", "serial", "imported_date", "imported_total"];
    let lines: Vec<_> = report.as_array().unwrap().iter().map(|line| keys.map(|key| &line[key])).collect();
    assert_eq!(
        json!(lines),
        json!([
            ["Head office", "7700101", "2023-11-30", 48210],
            ["Head office", "CNB72", "2023-11-03", 900],
            ["Head office", "CNB73", "2023-11-30", 1000]
        ])
    );

    let mut ids: Vec<_> = records(&admin.store)
        .await
        .iter()
        .map(|record| record.rsplit(' ').next().unwrap().to_owned())
        .collect();
    ids.retain(|id| !id.is_empty());
    ids.sort();
    assert_eq!(ids, ["501", "502"]);
    assert_eq!(root.expect(200, "GET /api/v1/customers/Acme/details", "").await["account_number"], "10042");
    admin.stop().await;
}

#[apply(test_on_both)]
async fn fleet_is_imported_before_any_site_is_enrolled_and_a_second_import_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let admin = AdminFixture::start(dir.path()).await;
    let root = client(&admin, AdminRole::Admin, &[]).await;
    let file = "Entity,Account Number,Site,Serial Number,Asset ID,IP Address,Latest Meter Timestamp,Total,Mail to\n\
                Acme,A-1,HQ,CNB71,E1,10.1.2.3,2023-06-01 12:00:00,\"1,200\",ann@example.com\n\
                Acme,A-1,HQ,CNB72,E2,192.0.2.9,06/02/2023,900,\n\
                Bolt,B-2,HQ,CNB73,E3,USB,,,\n\
                Acme,A-7,Depot,CNB74,,,,,\nCargo,,,CNB75,,,,500,\nCargo,,,CNB76,,,2999-01-01,5,\n\
                Acme,,HQ,CNB77,,,,,\nBolt,,HQ,CNB77,,,,,\nPrinted on Monday\n";

    let preview = send_file(&root, "import", file, json!({"preview": true})).await;
    let wanted = [
        (3, "date order"),
        (5, "account number of `Acme`"),
        (6, "no date"),
        (7, "future"),
        (8, "disagree"),
        (9, "disagree"),
        (10, "no serial"),
    ];
    assert_refused(&preview, &wanted);
    assert_eq!(admin.store.customers().await.unwrap().len(), 1);

    for counts in [[2, 2, 3, 2, 3, 0], [0, 0, 0, 0, 0, 3]] {
        let options = json!({"columns": {"mail TO": "email"}, "date_order": "month-first"});
        let result = send_file(&root, "import", file, options).await;
        assert_refused(&result, &wanted[1..]);
        assert_eq!(
            ["customers", "sites", "machines", "meters", "changed", "unchanged"]
                .map(|key| result[key].as_u64().unwrap()),
            counts
        );
    }

    let report = root.expect(200, "GET /api/v1/import/report", "").await;
    assert_eq!(
        json!([report[0]["imported_total"], report[1]["imported_date"], report[2]["site"]]),
        json!([1200, "2023-06-02", "HQ (Bolt)"])
    );
    let networks = root.expect(200, "GET /api/v1/sites/HQ/proposed-networks", "").await;
    assert_eq!(
        networks,
        json!([{"network": "10.1.2.0/24", "machines": 1}, {"network": "192.0.2.9/32", "machines": 1}])
    );
    assert_eq!(
        root.expect(200, "GET /api/v1/sites/HQ/details", "").await,
        json!({"contacts": [{"email": "ann@example.com"}]})
    );
    assert_eq!(root.expect(200, "GET /api/v1/sites/HQ", "").await["problems"], Value::Null);

    let result =
        send_file(&root, "import", "Customer;Account No\nAcme.;10 042", json!({"preview": true})).await;
    let doubtful = result["notes"].to_string();
    assert!(
        doubtful.contains("nearly the same name") && doubtful.contains("`10 042` in row 2"),
        "{doubtful}"
    );

    let bolt = client(&admin, AdminRole::Admin, &["Bolt"]).await;
    let result = send_file(
        &bolt,
        "import",
        "Customer,Serial,Managed\nAcme,CNB71,no\nNew,CNB80,no\n,CNB72,no\nBolt,CNB73,no",
        json!({}),
    )
    .await;
    assert_refused(
        &result,
        &[(2, "you have no customer"), (3, "you have no customer"), (4, "names no customer")],
    );
    assert_eq!(bolt.expect(200, "GET /api/v1/import/report", "").await.as_array().unwrap().len(), 1);
    admin.stop().await;
}

#[apply(test_on_sqlite)]
async fn import_preview_lists_missing_opening_meters_as_its_first_note() {
    let dir = tempfile::tempdir().unwrap();
    let admin = AdminFixture::start(dir.path()).await;
    let root = client(&admin, AdminRole::Admin, &[]).await;

    for (heading, wanted) in
        [("Clicks", "no opening meters: for 1 machine,"), ("Total", "for 1 machine, there is no meter")]
    {
        let file = format!("Fleet\nCustomer;Serial;IP;Room;{heading}\nAcme;CNB71;USB;12;");
        let result = send_file(&root, "import", file, json!({"preview": true})).await;
        assert!(result["notes"][0].as_str().unwrap().starts_with(wanted), "{result}");
    }
    admin.stop().await;
}

#[apply(test_on_sqlite)]
async fn invalid_contact_is_left_out_but_its_machine_is_imported() {
    let dir = tempfile::tempdir().unwrap();
    let admin = AdminFixture::start(dir.path()).await;
    let root = client(&admin, AdminRole::Admin, &[]).await;
    let many_contacts: Vec<String> =
        (0..21).map(|n| format!("Acme;Depot;CNB8{n};;p{n}@example.com;")).collect();
    let file = format!(
        "Customer;Site;Serial;Contact;Email;Phone\nAcme;HQ;CNB71;Ann;ann@example.com, it@example.com;\n\
         Acme;HQ;CNB72;Bob;keine;keine\nAcme;HQ;CNB73;;#NV;\n{}",
        many_contacts.join("\n")
    );

    for changed in [24, 0] {
        let result = send_file(&root, "import", &file, json!({})).await;
        assert_refused(&result, &[]);
        assert_eq!(result["changed"], changed, "{result}");
        assert!(result["notes"].to_string().contains("is left out: row 3, row 4, row 25"), "{result}");
    }

    assert_eq!(
        root.expect(200, "GET /api/v1/sites/HQ/details", "").await["contacts"],
        json!([{"name": "Ann", "email": "ann@example.com"}, {"email": "it@example.com"}, {"name": "Bob"}])
    );
    admin.stop().await;
}

#[apply(test_on_both)]
async fn site_name_is_unique_within_its_customer_and_details_stay_with_the_site() {
    let dir = tempfile::tempdir().unwrap();
    let (admin, operator) = start_dealer(dir.path()).await;
    let root = client(&admin, AdminRole::Admin, &[]).await;
    let viewer = client(&admin, AdminRole::Viewer, &[]).await;

    let add = r#"{"site": "South", "customer": "Other"}"#;
    let site = "/api/v1/sites/South%20(Other)";
    assert_eq!(root.expect(201, "POST /api/v1/sites", add).await["site"], "South (Other)");
    root.expect(409, "POST /api/v1/sites", add).await;
    root.expect(409, "PATCH /api/v1/sites/theirs", r#"{"site": "south"}"#).await;
    root.expect(409, &format!("PATCH {site}"), r#"{"customer": "Default"}"#).await;
    assert_eq!(root.expect(200, "GET /api/v1/sites/south", "").await["customer"], "Default");

    let details = json!({"address": "1 Quay\nLeith", "contacts": [{"name": "Ann"}], "notes": "pays late"});
    root.expect(200, &format!("PUT {site}/details"), &details.to_string()).await;
    root.expect(200, &format!("POST {site}/revoke"), "").await;
    assert_eq!(root.expect(201, "POST /api/v1/sites", add).await["site"], "South (Other)");
    root.expect(201, "POST /api/v1/customers", r#"{"customer": "Buyer"}"#).await;
    root.expect(200, &format!("PATCH {site}"), r#"{"customer": "Buyer"}"#).await;
    assert_eq!(root.expect(200, "GET /api/v1/sites/South%20(Buyer)/details", "").await, details);

    operator.expect(400, "POST /customers/Default/details", "contact=&email=ann&phone=").await;
    operator.expect(303, "POST /customers/Default/details", "address=1+Quay&notes=pays+late").await;
    for path in ["/customers/Default", "/api/v1/customers/Default/details", "/sites/South%20(Buyer)/details"]
    {
        for (client, sees_notes) in [(&root, true), (&viewer, false)] {
            let text = client.send(&format!("GET {path}"), "").await.text;
            assert!(text.contains("1 Quay") && text.contains("pays late") == sees_notes, "{path}");
        }
    }
    admin.stop().await;
}
