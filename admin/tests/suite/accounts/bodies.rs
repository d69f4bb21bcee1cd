//! Unfinished request bodies, which must neither fill the server's memory nor hold up other users.

use std::io::ErrorKind;

use quire_admin::store::accounts::AdminRole;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::site::http::ConsoleClient;
use crate::site::receivers::eventually;
use crate::site::{AdminFixture, enrolled};

const IMPORT: &str = "/api/v1/equipment/import";
const IMPORT_BYTES: usize = 48 << 20;
/// Imports a CSV file with the lines `Serial,Managed` and `A1,no`.
const SMALL_IMPORT: &str = r#"{"preview": true, "file": "U2VyaWFsLE1hbmFnZWQKQTEsbm8K"}"#;

/// Sends a request's head. The server answers `100 Continue` when it begins to read the body.
async fn send_head(admin: &AdminFixture, token: &str, path: &str, bytes: usize) -> TcpStream {
    let content_type =
        if path.starts_with("/api/") { "application/json" } else { "multipart/form-data; boundary=b" };
    let head = format!(
        "POST {path} HTTP/1.1\r\nhost: 127.0.0.1\r\nauthorization: Bearer {token}\r\ncontent-type: {content_type}\r\n\
         content-length: {bytes}\r\nexpect: 100-continue\r\n\r\n"
    );

    let mut stream = TcpStream::connect(admin.console).await.unwrap();
    stream.write_all(head.as_bytes()).await.unwrap();
    stream
}

/// Reads the status code of the first response. A `100 Continue` is consumed completely.
async fn first_status(stream: &mut TcpStream) -> String {
    let mut head = [0; "HTTP/1.1 100 Continue\r\n\r\n".len()];
    stream.read_exact(&mut head).await.unwrap();
    String::from_utf8_lossy(&head[9..12]).into_owned()
}

fn is_silent(stream: &TcpStream) -> bool {
    stream.try_read(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
}

#[apply(test_on_sqlite)]
async fn slow_request_bodies_delay_only_their_sender() {
    let (_dir, admin, cluster) = enrolled().await;
    let _link = cluster.welcomed(admin.listen, 1, 5).await;
    let root = ConsoleClient::new(&admin).with_token(&admin.add_token("root", AdminRole::Admin, &[]).await);
    let token = admin.add_token("slow", AdminRole::Operator, &["Default"]).await;

    let mut slow = Vec::new();
    for path in ["/equipment/import", "/sites/acme-berlin/settings"] {
        slow.push(send_head(&admin, &token, path, 1000).await);
        assert_eq!(first_status(slow.last_mut().unwrap()).await, "100");
    }
    for _ in 0..8 {
        slow.push(send_head(&admin, &token, "/sites/acme-berlin/settings", 1000).await);
    }

    root.expect(200, &format!("POST {IMPORT}"), SMALL_IMPORT).await;
    root.expect(
        200,
        "POST /sites/acme-berlin/settings",
        "version=0&text=%5Bmetering%5D%0Aevery+%3D+%224h%22",
    )
    .await;
    assert!(slow.iter().all(is_silent), "a second body is read, or the first has timed out");

    drop(slow);
    admin.stop().await;
}

#[apply(test_on_sqlite)]
async fn concurrent_large_uploads_are_limited_before_their_bodies_are_read() {
    let (_dir, admin, _) = enrolled().await;

    let mut open = Vec::new();
    let mut tokens = Vec::new();
    for (customers, status) in
        [(&["Default"][..], "100"), (&["Default"][..], "100"), (&["Default"][..], "429"), (&[][..], "100")]
    {
        let token = admin.add_token("uploader", AdminRole::Operator, customers).await;
        let mut stream = send_head(&admin, &token, IMPORT, IMPORT_BYTES).await;
        assert_eq!(first_status(&mut stream).await, status, "upload {}", open.len());
        open.push(stream);
        tokens.push(token);
    }

    let second = send_head(&admin, &tokens[3], IMPORT, IMPORT_BYTES).await;
    ConsoleClient::new(&admin)
        .with_token(&tokens[2])
        .expect(200, &format!("POST {IMPORT}"), SMALL_IMPORT)
        .await;
    assert!(is_silent(&second), "one token has two uploads at once");

    drop((second, open));
    eventually("room for an upload", async || {
        let mut stream = send_head(&admin, &tokens[2], IMPORT, IMPORT_BYTES).await;
        (first_status(&mut stream).await == "100").then_some(())
    })
    .await;
    admin.stop().await;
}
