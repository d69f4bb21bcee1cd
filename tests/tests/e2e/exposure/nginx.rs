//! Both consoles behind an nginx that speaks HTTP/1.1 and adds no header, as version 1.30 does by default.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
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
    place: TestCluster,
    program: &'static str,
    front: SocketAddr,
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
        let place = TestCluster::empty(host, Ports::Free)?;
        let free = || free_tcp_port(host).map(|port| SocketAddr::new(host, port));
        let (front, console, listen) = (free()?, free()?, free()?);
        let temporary =
            ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|it| format!("{it}_temp_path tmp;"));
        let config = format!(
            "daemon off; master_process off; pid nginx.pid; events {{}}
             http {{ access_log off; {} proxy_http_version 1.1; proxy_bind {PROXY};
               server {{ listen {front};
                 location / {{ proxy_pass http://{console}; }}
                 location /appending/ {{
                   proxy_pass http://{console}/; proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;
             }} }} }}",
            temporary.concat()
        );
        std::fs::write(place.scratch("nginx.conf"), config)?;
        let prefix = place.scratch("").display().to_string();
        let args = ["-e", "stderr", "-p", &prefix, "-c", "nginx.conf"];
        let nginx = ChildProcess::start("nginx", Path::new(NGINX), &args, &place.scratch("nginx.log"))?;
        Ok(Some(Proxied { _nginx: nginx, place, program, front, console, listen }))
    }

    /// Starts the program with the variables of an environment file.
    fn start(&self, args: &[&str], environment: &str) -> Result<ChildProcess> {
        let variables =
            environment.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once('='));
        let variables: Vec<_> = variables.map(|(name, value)| (name, Path::new(value))).collect();
        let own =
            [self.data_dir(), format!("--console={}", self.console), format!("--listen={}", self.listen)];
        let args: Vec<&str> = args.iter().copied().chain(own.iter().map(String::as_str)).collect();
        let (program, log) = (self.place.programs().path(self.program), self.place.scratch("program.log"));
        std::fs::write(&log, "")?;
        let mut process = ChildProcess::start_with(self.program, &program, &args, &log, &variables)?;
        wait("the console", TRANSITION_TIMEOUT, || {
            process.ensure_running()?;
            ensure!(http_get(self.front, "/readyz")?.0 == 200);
            Ok(())
        })?;
        Ok(process)
    }

    fn data_dir(&self) -> String {
        format!("--data-dir={}", self.place.scratch("data").display())
    }

    fn command(&self, args: &[&str]) -> Result<CommandOutput> {
        let data = self.data_dir();
        run(&self.place.programs().path(self.program), &[&[data.as_str()], args].concat(), TRANSITION_TIMEOUT)
    }

    fn check_refuses(&self, status: u16, process: &ChildProcess) -> Result<()> {
        for path in ["/", "/devices", "/events"] {
            ensure!(http_get(self.front, path)?.0 == status, "{path} needs no login");
        }
        ensure!(!process.log().contains(WARNING));
        Ok(())
    }
}

#[test]
fn a_new_node_needs_a_login_behind_nginx_and_an_existing_one_warns() -> Result<()> {
    let Some(node) = Proxied::new("quire")? else { return Ok(()) };
    let packaged =
        node.start(&["node", "--init", "acme"], include_str!("../../../../deploy/examples/node.env"))?;
    node.check_refuses(303, &packaged)?;
    ensure!(http_get(node.front, "/api/v1/devices")?.0 == 401);
    let client = TokenClient::new(node.front, node.command(CREATE_TOKEN)?)?;
    ensure!(client.post("/settings", "version=0&text=metering.every='2h'")?.0 == 200);
    drop(packaged);
    node.check_refuses(303, &node.start(&["node", "--login"], "")?)?;
    let existing = node.start(&["node"], "")?;
    ensure!(http_get(node.console, "/devices")?.0 == 200 && existing.log().contains(WARNING));
    drop(existing);
    node.place.finish()
}

#[test]
fn a_new_web_admin_needs_a_login_behind_nginx_and_believes_only_named_proxies() -> Result<()> {
    let Some(admin) = Proxied::new("quire-admin")? else { return Ok(()) };
    let packaged = admin.start(&["serve"], include_str!("../../../../deploy/examples/admin.env"))?;
    admin.check_refuses(401, &packaged)?;
    let client = TokenClient::new(admin.front, admin.command(CREATE_TOKEN)?)?;
    let audited_address = |prefix: &str, name: &str| {
        ensure!(client.post(&format!("{prefix}/customers"), &format!("name={name}"))?.0 == 303);
        let entries = admin.command(&["audit", "--format", "json"])?.json()?;
        Ok(entries.iter().find(|entry| entry["target"] == name).context("no entry")?["address"].clone())
    };
    ensure!(audited_address("", "First")? == PROXY, "the client's own header was believed");
    drop(packaged);
    let trusting = admin.start(&["serve", "--trusted-proxy", &format!("::1,{PROXY}")], "")?;
    admin.check_refuses(401, &trusting)?;
    ensure!(audited_address("/appending", "Second")? == Ipv4Addr::LOCALHOST.to_string());
    drop(trusting);
    let existing = admin.start(&["serve"], "")?;
    ensure!(http_get(admin.console, "/devices")?.0 == 200 && existing.log().contains(WARNING));
    drop(existing);
    admin.place.finish()
}
