//! The commands for notifications and exports, run as the real program on SQLite.

mod import_memory;
mod postgres_access;

use std::path::Path;
use std::process::{Output, Stdio};

use calamine::{Data, Reader as _, Xlsx};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::net::TcpListener;
use tokio::process::Command;

use crate::site::receivers::{WEBHOOK_SECRET, WEBHOOK_TOKEN};
use crate::site::{AdminFixture, now};
use crate::suite::delivery::DeliveryWorld;

fn command(dir: &Path, line: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quire-admin"));
    command
        .env_clear()
        .envs(crate::site::test_clock())
        .current_dir(dir)
        .args(["--data-dir", "."])
        .args(line.split(' '))
        .kill_on_drop(true);
    command
}

/// Runs the program and checks its exit code.
async fn run(dir: &Path, line: &str, exit_code: i32) -> Output {
    let output = command(dir, line).output().await.unwrap();
    assert_eq!(output.status.code(), Some(exit_code), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    output
}

/// The package starts the service on SQLite before the admin can name a PostgreSQL database.
#[apply(test_on_sqlite)]
async fn commands_refuse_the_sqlite_file_while_the_server_uses_postgresql() {
    let dir = tempfile::tempdir().unwrap();
    AdminFixture::start_on(dir.path(), None).await.stop().await;
    std::fs::write(dir.path().join("database-is-elsewhere"), "").unwrap();

    let refused = run(dir.path(), "site add Berlin", 1).await;
    assert!(String::from_utf8_lossy(&refused.stderr).contains("--database"));

    AdminFixture::start_on(dir.path(), None).await.stop().await;
    run(dir.path(), "site add Berlin", 0).await;
}

#[apply(test_on_sqlite)]
async fn cli_exports_usage_in_a_custom_layout_and_webhooks_use_the_http_proxy() {
    let world = DeliveryWorld::new().await;
    world.admin.stop().await;
    let dir = world.dir.path();
    let usage = format!("usage --month {}", &now().rfc3339()[..7]);

    run(dir, "layout add Books --column serial=No. --column end_total --delimiter ;", 0).await;
    assert_eq!(
        run(dir, &format!("{usage} --layout books"), 0).await.stdout,
        b"No.;end total\n00123E4;1000\n"
    );

    let piped = run(dir, &format!("{usage} --format xlsx"), 0).await.stdout;
    run(dir, &format!("{usage} --output bill.xlsx"), 0).await;
    for bytes in [piped, std::fs::read(dir.join("bill.xlsx")).unwrap()] {
        let sheet = Xlsx::new(std::io::Cursor::new(bytes)).unwrap().worksheet_range("Usage").unwrap();
        assert_eq!(sheet.get_value((1, 1)), Some(&Data::from("00123E4")));
    }
    run(dir, &format!("{usage} --format json --layout books"), 2).await;

    // The server does not recognize a loopback address in this notation, so the request goes to the proxy.
    let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let target = format!("[::ffff:7f00:1]:{}", proxy.local_addr().unwrap().port());
    std::fs::write(dir.join("url"), format!("https://{target}/{WEBHOOK_TOKEN}\n")).unwrap();
    std::fs::write(dir.join("secret"), WEBHOOK_SECRET).unwrap();
    run(dir, &format!("destination add Hook --url @url --secret {WEBHOOK_SECRET}"), 1).await;
    run(dir, "destination add Hook --url @url --secret @secret", 0).await;

    let mut serve = command(dir, "serve --listen 127.0.0.1:0 --console 127.0.0.1:0");
    serve.env("HTTPS_PROXY", format!("http://{}", proxy.local_addr().unwrap()));
    let mut server = serve.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let request_line = tokio::spawn(async move {
        BufReader::new(proxy.accept().await.unwrap().0).lines().next_line().await.unwrap().unwrap()
    });

    let tested = run(dir, "destination test Hook", 1).await;
    assert!(String::from_utf8_lossy(&tested.stderr).contains("cannot be reached"), "{tested:?}");
    assert_eq!(request_line.await.unwrap(), format!("CONNECT {target} HTTP/1.1"));

    server.start_kill().unwrap();
    let logged = server.wait_with_output().await.unwrap().stderr;
    let listed = run(dir, "deliveries --state failed --format csv", 0).await.stdout;
    let output = String::from_utf8_lossy(&[logged, listed].concat()).into_owned();
    assert!(output.contains("not delivered") && output.contains("Hook,Test message,failed"), "{output}");
    assert!(!output.contains(WEBHOOK_TOKEN) && !output.contains(WEBHOOK_SECRET), "{output}");
}
