//! Who may read a loopback console without a login. A plain reverse proxy's requests look like those of these clients.

use std::path::Path;
use std::process::Stdio;

use quire_admin::store::accounts::AdminRole;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Command;

use crate::site::http::{ConsoleClient, PASSWORD, rights};
use crate::site::{self, AdminFixture, now};

const READS: [&str; 6] =
    ["GET /", "GET /customers", "GET /api/v1/customers", "GET /usage.csv", "GET /metrics", "GET /events"];

#[apply(test_on_both)]
async fn reading_needs_a_login_from_the_first_user_on() {
    let dir = tempfile::tempdir().unwrap();
    let admin = AdminFixture::start(dir.path()).await;
    let visitor = ConsoleClient::new(&admin);
    for line in READS {
        visitor.expect(200, line, "").await;
    }
    let stream = visitor.open("GET /events", "").await;

    let command = site::open(dir.path()).await;
    command.add_user("ann@example.com", &rights(AdminRole::Admin, &[]), Some(PASSWORD), now()).await.unwrap();

    for line in READS {
        visitor.expect(401, line, "").await;
    }
    stream.text().await.expect("the stream ends");
    let by_name = visitor.with("host", "quire.example");
    by_name.log_in("ann@example.com").await.expect(200, "GET /customers", "").await;

    command.remove_user("ann@example.com", true).await.unwrap();
    admin.stop().await;
    let admin = AdminFixture::start(dir.path()).await;
    ConsoleClient::new(&admin).expect(401, "GET /customers", "").await;
    admin.stop().await;
}

fn program(dir: &Path, line: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quire-admin"));
    command.env_clear().envs(site::test_clock()).current_dir(dir).args(line.split(' ')).kill_on_drop(true);
    command
}

/// Serves the directory `data` with these lines of `admin.env`, and returns the status of a read without a login.
async fn status_with(dir: &Path, data: &str, settings: &str) -> u16 {
    let mut serve =
        program(dir, &format!("--data-dir {data} serve --listen 127.0.0.1:0 --console 127.0.0.1:0"));
    serve.envs(settings.lines().filter_map(|line| line.split_once('=')));
    let mut server = serve.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();

    let mut log = BufReader::new(server.stderr.take().unwrap()).lines();
    let console = loop {
        let line = log.next_line().await.unwrap().expect("the server starts");
        if let Some((_, rest)) = line.split_once(" console=") {
            break rest.split(' ').next().unwrap().parse().unwrap();
        }
    };

    let status = ConsoleClient::at(console).send("GET /customers", "").await.status;
    server.kill().await.unwrap();
    status
}

#[apply(slow_test_on_sqlite)]
async fn only_an_explicit_setting_keeps_the_console_open_also_after_a_restore() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path();
    let run =
        async |line: &str| assert!(program(dir, line).output().await.unwrap().status.success(), "{line}");
    let status_after_restore = async |data: &str| {
        run("--data-dir old backup file --force").await;
        run(&format!("--data-dir {data} restore file")).await;
        let settings = std::fs::read_to_string(dir.join(data).join("restored-settings.env")).unwrap();
        status_with(dir, data, &settings).await
    };
    run("--data-dir old user add ann@example.com --role admin").await;

    assert_eq!(status_with(dir, "old", "QUIRE_LOGIN=no").await, 200);
    assert_eq!(status_after_restore("explicit").await, 200);

    assert_eq!(status_with(dir, "old", "").await, 401);
    assert_eq!(status_after_restore("default").await, 401);

    // Release 0.10.0 wrote this line for a server without the option.
    std::fs::write(dir.join("old/server-settings.env"), "QUIRE_LOGIN=false\n").unwrap();
    assert_eq!(status_after_restore("earlier").await, 401);
}
