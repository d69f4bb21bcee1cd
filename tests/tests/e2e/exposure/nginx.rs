//! Both consoles behind an nginx that speaks HTTP/1.1 and adds no header, as version 1.30 does by default.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use nix::unistd::{Uid, geteuid, setfsuid};
use quire_test_support::{Need, skip};
use quire_tests::cluster::{Ports, TRANSITION_TIMEOUT, TestCluster, unique_loopback};
use quire_tests::process::{ChildProcess, CommandOutput, free_tcp_port, http_get, run, wait};

use super::{CREATE_TOKEN, TokenClient};

const NGINX: &str = "/usr/sbin/nginx";
/// The source address of nginx's requests.
const PROXY: &str = "127.0.0.9";
const WARNING: &str = "can be read without a login";

/// One of the programs, with nginx in front of its console.
struct Proxied {
    _nginx: ChildProcess,
    cluster: TestCluster,
    program: &'static str,
    proxy_address: SocketAddr,
    console: SocketAddr,
    listen: SocketAddr,
}

impl Proxied {
    fn new(program: &'static str) -> Result<Option<Self>> {
        if !Path::new(NGINX).is_file() {
            skip(Need::Tool, "nginx is not installed");
            return Ok(None);
        }

        let host = unique_loopback();
        let cluster = TestCluster::empty(host, Ports::Free)?;
        let free = || free_tcp_port(host).map(|port| SocketAddr::new(host, port));
        let proxy_address = free()?;
        let console = free()?;
        let listen = free()?;

        let temporary =
            ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|it| format!("{it}_temp_path tmp;"));
        let config = format!(
            "daemon off; master_process off; pid nginx.pid; events {{}}
             http {{ access_log off; {} proxy_http_version 1.1; proxy_bind {PROXY};
               server {{ listen {proxy_address};
                 location / {{ proxy_pass http://{console}; }}
                 location /appending/ {{
                   proxy_pass http://{console}/; proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;
             }} }} }}",
            temporary.concat()
        );
        std::fs::write(cluster.scratch("nginx.conf"), config)?;

        let prefix = cluster.scratch("").display().to_string();
        let args = ["-e", "stderr", "-p", &prefix, "-c", "nginx.conf"];
        let nginx = ChildProcess::start("nginx", Path::new(NGINX), &args, &cluster.scratch("nginx.log"))?;
        Ok(Some(Proxied { _nginx: nginx, cluster, program, proxy_address, console, listen }))
    }

    /// Starts the program with the variables of an environment file.
    fn start(&self, args: &[&str], environment: &str) -> Result<ChildProcess> {
        let variables =
            environment.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once('='));
        let variables: Vec<_> = variables.map(|(name, value)| (name, Path::new(value))).collect();
        let common_args =
            [self.data_dir(), format!("--console={}", self.console), format!("--listen={}", self.listen)];
        let args: Vec<&str> = args.iter().copied().chain(common_args.iter().map(String::as_str)).collect();

        let program = self.cluster.programs().path(self.program);
        let log = self.cluster.scratch("program.log");
        std::fs::write(&log, "")?;
        let mut process = ChildProcess::start_with(self.program, &program, &args, &log, &variables)?;

        wait("the console", TRANSITION_TIMEOUT, || {
            process.ensure_running()?;
            ensure!(http_get(self.proxy_address, "/readyz")?.0 == 200);
            Ok(())
        })?;
        Ok(process)
    }

    fn data_dir(&self) -> String {
        format!("--data-dir={}", self.cluster.scratch("data").display())
    }

    fn command(&self, args: &[&str]) -> Result<CommandOutput> {
        let data = self.data_dir();
        run(
            &self.cluster.programs().path(self.program),
            &[&[data.as_str()], args].concat(),
            TRANSITION_TIMEOUT,
        )
    }

    fn check_login_required(&self, status: u16, process: &ChildProcess) -> Result<()> {
        for path in ["/", "/devices", "/events"] {
            ensure!(http_get(self.proxy_address, path)?.0 == status, "{path} needs no login");
        }
        ensure!(!process.log().contains(WARNING));
        Ok(())
    }
}

#[test]
#[ignore = "full tier"]
fn new_node_behind_nginx_needs_a_login_and_an_existing_one_logs_a_warning() -> Result<()> {
    let Some(node) = Proxied::new("quire")? else { return Ok(()) };

    let packaged =
        node.start(&["node", "--init", "acme"], include_str!("../../../../deploy/examples/node.env"))?;
    node.check_login_required(303, &packaged)?;
    ensure!(http_get(node.proxy_address, "/api/v1/devices")?.0 == 401);
    let client = TokenClient::new(node.proxy_address, node.command(CREATE_TOKEN)?)?;
    ensure!(client.post("/settings", "version=0&text=metering.every='2h'")?.0 == 200);
    drop(packaged);

    node.check_login_required(303, &node.start(&["node", "--login"], "")?)?;

    let existing = node.start(&["node"], "")?;
    ensure!(http_get(node.console, "/devices")?.0 == 200 && existing.log().contains(WARNING));
    drop(existing);
    node.cluster.finish()
}

#[test]
#[ignore = "full tier"]
fn node_without_options_needs_a_login_from_another_users_process() -> Result<()> {
    const NOBODY: u32 = 65_534;
    if !geteuid().is_root() {
        skip(Need::Root, "only root can act as another user");
        return Ok(());
    }
    let Some(node) = Proxied::new("quire")? else { return Ok(()) };

    // The workers of a packaged nginx have a user of their own. A socket belongs to its thread's file system user.
    let console = node.console;
    let status_for_nobody = || {
        let request = std::thread::spawn(move || {
            setfsuid(Uid::from_raw(NOBODY));
            http_get(console, "/devices")
        });
        anyhow::Ok(request.join().ok().context("the request panicked")??.0)
    };

    let default = node.start(&["node", "--init", "acme"], "")?;
    ensure!(status_for_nobody()? == 303, "another user needs no login");
    ensure!(http_get(console, "/devices")?.0 == 200);
    drop(default);

    let open = node.start(&["node"], "QUIRE_LOGIN=0")?;
    ensure!(status_for_nobody()? == 200);
    drop(open);
    node.cluster.finish()
}

#[test]
#[ignore = "full tier"]
fn new_web_admin_behind_nginx_needs_a_login_and_trusts_only_named_proxies() -> Result<()> {
    let Some(admin) = Proxied::new("quire-admin")? else { return Ok(()) };

    let packaged = admin.start(&["serve"], include_str!("../../../../deploy/examples/admin.env"))?;
    admin.check_login_required(401, &packaged)?;
    let client = TokenClient::new(admin.proxy_address, admin.command(CREATE_TOKEN)?)?;
    let audited_address = |prefix: &str, name: &str| {
        ensure!(client.post(&format!("{prefix}/customers"), &format!("name={name}"))?.0 == 303);
        let entries = admin.command(&["audit", "--format", "json"])?.json()?;
        Ok(entries.iter().find(|entry| entry["target"] == name).context("no entry")?["address"].clone())
    };
    ensure!(audited_address("", "First")? == PROXY, "the client's own header was believed");
    drop(packaged);

    let trusting = admin.start(&["serve", "--trusted-proxy", &format!("::1,{PROXY}")], "")?;
    admin.check_login_required(401, &trusting)?;
    ensure!(audited_address("/appending", "Second")? == Ipv4Addr::LOCALHOST.to_string());
    drop(trusting);

    let existing = admin.start(&["serve"], "")?;
    ensure!(http_get(admin.console, "/devices")?.0 == 200 && existing.log().contains(WARNING));
    admin.command(&["user", "add", "ann@example.com", "--role", "admin"])?.ok()?;
    ensure!(http_get(admin.proxy_address, "/customers")?.0 == 401, "a visitor needs no login");
    drop(existing);
    admin.cluster.finish()
}
