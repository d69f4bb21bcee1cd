//! Tests that imports stay within a memory cap, on the real server.

use std::io::{Cursor, Read as _, Write as _};
use std::process::Stdio;
use std::time::Duration;

use quire_admin::store::accounts::AdminRole;
use quire_test_support::memory::MemoryCap;
use rust_xlsxwriter::Workbook;

use super::command;
use crate::site::AdminFixture;

/// Builds a small workbook, and inserts `text` before the tag `before` in each part that has the tag.
fn inflated_workbook(before: &str, text: &str) -> Vec<u8> {
    let mut workbook = Workbook::new();
    workbook
        .add_worksheet()
        .write_row(0, 0, ["Serial", "Managed"])
        .unwrap()
        .write_row(1, 0, ["A1", "no"])
        .unwrap();

    let mut from = zip::ZipArchive::new(Cursor::new(workbook.save_to_buffer().unwrap())).unwrap();
    let mut to = zip::ZipWriter::new(Cursor::new(Vec::new()));
    for index in 0..from.len() {
        let mut part = from.by_index(index).unwrap();
        let mut xml = String::new();
        part.read_to_string(&mut xml).unwrap();

        to.start_file(
            part.name().unwrap().to_string(),
            zip::write::SimpleFileOptions::default().compression_level(Some(1)),
        )
        .unwrap();
        let (head, tail) = xml.split_at(xml.find(before).unwrap_or(0));
        for piece in [head, if head.is_empty() { "" } else { text }, tail] {
            to.write_all(piece.as_bytes()).unwrap();
        }
    }

    to.finish().unwrap().into_inner()
}

#[apply(slow_test_on_sqlite)]
async fn imports_of_hostile_or_large_files_stay_within_the_memory_cap() {
    let dir = tempfile::tempdir().unwrap();
    let admin = AdminFixture::start_on(dir.path(), None).await;
    let token = admin.add_token("root", AdminRole::Admin, &[]).await;
    let port = admin.console.port();
    admin.stop().await;

    let base = format!("127.36.0.1:{port}");
    let server = command(dir.path(), &format!("serve --listen 127.0.0.1:0 --console {base}"))
        .stdout(Stdio::null())
        .spawn()
        .unwrap();

    quire_proto::tls::install_provider();
    let client = reqwest::Client::builder()
        .no_proxy()
        // The server closes a connection that is idle while the files are made.
        .pool_max_idle_per_host(0)
        .redirect(reqwest::redirect::Policy::none())
        .tls_certs_only([])
        .build()
        .unwrap();
    for _ in 0..600 {
        if client.get(format!("http://{base}/readyz")).send().await.is_ok() {
            break;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }

    let post = |path: &str, content_type: &str| {
        client.post(format!("http://{base}{path}")).bearer_auth(&token).header("content-type", content_type)
    };
    let upload = async |path: &str, file: &[u8]| {
        let body = format!(r#"{{"preview": true, "file": "{}"}}"#, data_encoding::BASE64.encode(file));
        post(path, "application/json").body(body).send().await.unwrap().text().await.unwrap()
    };

    let cap = MemoryCap::set(server.id().unwrap(), 100);
    let form = format!(
        "--b\r\nContent-Disposition: form-data; name=\"rows\"\r\n\r\n[{}{{}}]\r\n--b--\r\n",
        "{},".repeat(4 << 20)
    );
    assert_eq!(
        post("/equipment/import", "multipart/form-data; boundary=b")
            .body(form)
            .send()
            .await
            .unwrap()
            .status(),
        303
    );

    let cell = format!(
        "<row><c t=\"inlineStr\"><is>{}</is></c></row>",
        format!("<r><t>{}</t></r>", "x".repeat(1 << 20)).repeat(8)
    );
    for (file, reason) in [
        (inflated_workbook("</sst>", &"<si/>".repeat(6 << 20)), "too many texts"),
        (inflated_workbook("</cellXfs>", &"<xf/>".repeat(1 << 20)), "too many texts or formats"),
        (inflated_workbook("</sheetData>", &cell), "too large a cell"),
        (vec![b'\n'; 8 << 20], "too many lines"),
        (vec![b','; 8 << 20], "is longer than"),
    ] {
        let answer = upload("/api/v1/equipment/import", &file).await;
        assert!(answer.contains(reason), "{answer}");
        cap.check();
    }

    // 100,000 rows must fit in 200 MB. The test uses a fifth of each.
    let cap = MemoryCap::set(server.id().unwrap(), 40);
    let rows: Vec<String> =
        (0..20_000).map(|n| format!("Customer {},CNB{n:07}X,EQ-{n},2023-06-01,{n}", n % 300)).collect();
    let answer = upload(
        "/api/v1/import",
        format!("Customer,Serial,Asset ID,Meter Date,Total\n{}", rows.join("\n")).as_bytes(),
    )
    .await;
    assert!(answer.contains("\"meters\":20000"), "{answer:.300}");
    cap.check();
}
