//! The Web Admin behind PgBouncer, with no setting but the documented `pool_mode = session`.

use std::fs::{self, Permissions};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt as _;

use anyhow::{Context, Result, ensure};
use quire_test_support::Postgres;
use quire_tests::cluster::{COMMAND_TIMEOUT, Ports, TRANSITION_TIMEOUT, TestCluster, unique_loopback};
use quire_tests::process::{ChildProcess, free_tcp_port, http_get, run, wait};

#[test]
#[ignore = "full tier"]
fn a_site_reports_to_a_web_admin_behind_pgbouncer() -> Result<()> {
    let Some(pgbouncer) = super::tool("/usr/sbin/pgbouncer") else { return Ok(()) };
    let Some(server) = Postgres::start()? else { return Ok(()) };

    let host = unique_loopback();
    let free = || free_tcp_port(host).map(|port| SocketAddr::new(host, port));
    let pooler = free()?;
    let listen = free()?;
    let console = free()?;

    let direct = server.url("admin").replace("%2F", "/");
    let location = direct.split_once('@').context("no host in the URL")?.1;
    let (socket_dir, database) = location.rsplit_once('/').context("no database in the URL")?;
    let dir = tempfile::Builder::new().permissions(Permissions::from_mode(0o755)).tempdir()?;
    let config = dir.path().join("pgbouncer.ini");
    let users = dir.path().join("users");
    fs::write(&users, "\"quire\" \"\"\n")?;
    // PgBouncer refuses to run as root.
    let user = if nix::unistd::geteuid().is_root() { "user = nobody" } else { "" };
    let port = pooler.port();
    let users = users.display();
    fs::write(
        &config,
        format!(
            "[databases]\npostgres = host={socket_dir} dbname={database}\n\
             shared = host={socket_dir} dbname={database} pool_mode=transaction\n\
             [pgbouncer]\nlisten_addr = {host}\nlisten_port = {port}\n\
             unix_socket_dir =\nauth_type = trust\nauth_file = {users}\npool_mode = session\n{user}\n"
        ),
    )?;

    let mut bouncer = ChildProcess::start("pgbouncer", &pgbouncer, &[&config], &dir.path().join("log"))?;
    wait("PgBouncer to listen", TRANSITION_TIMEOUT, || {
        bouncer.ensure_running()?;
        Ok(TcpStream::connect(pooler)?)
    })?;

    let mut cluster = TestCluster::empty(host, Ports::Free)?;
    let program = cluster.programs().path("quire-admin");
    let data = cluster.scratch("admin").display().to_string();
    let shared = format!("--database=postgres://quire@{pooler}/shared");
    let refused = run(&program, &["--data-dir", &data, &shared, "site", "list"], COMMAND_TIMEOUT)?.ok();
    ensure!(format!("{refused:?}").contains("set `pool_mode = session`"), "{refused:?}");

    let common = ["--data-dir", &data, "--database", &format!("postgres://quire@{pooler}/postgres")];
    let listen_arg = listen.to_string();
    let console_arg = console.to_string();
    let public = format!("https://{listen}/");
    let serve = ["serve", "--listen", &listen_arg, "--console", &console_arg, "--public-address", &public];
    let mut admin =
        ChildProcess::start("admin", &program, &[&common[..], &serve].concat(), &cluster.log_of("admin"))?;
    let mut await_links = |count: u32| {
        wait(&format!("{count} links in the metrics"), TRANSITION_TIMEOUT, || {
            admin.ensure_running()?;
            let (_, metrics) = http_get(console, "/metrics")?;
            ensure!(metrics.lines().any(|line| line == format!("quire_admin_links {count}")), "{metrics}");
            Ok(())
        })
    };
    await_links(0)?;

    let command = |args: &[&str]| run(&program, &[&common[..], args].concat(), COMMAND_TIMEOUT);
    let printed = command(&["site", "add", "site"])?.ok()?;
    cluster.init("n1")?;
    cluster.quire_any(&["enroll", "--connect", &printed])?.ok()?;
    await_links(1)?;
    let links = command(&["links", "--format", "json"])?.json()?;
    ensure!(matches!(&links[..], [link] if link["site"] == "site"), "{links:?}");
    cluster.finish()
}
