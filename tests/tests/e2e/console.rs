//! End-to-end tests of a node's console over HTTP: the set-up page, logins, and the credential test.

mod browser;
mod compare;
mod large_site;
mod second_month;
mod sessions;

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use quire_test_support::{Need, skip};
use quire_tests::cluster::{
    Ports, ProgramPlacement, TRANSITION_TIMEOUT, TestCluster, settings, unique_loopback,
};
use quire_tests::fleet::{Fleet, FleetSpec};
use quire_tests::netns::{in_netns, ip};
use quire_tests::process::{ChildProcess, free_udp_port, wait};
use quire_tests::world::Snmpd;
use quire_web::list::percent_encode;

/// An HTTP client that keeps the cookie of its login.
struct Client {
    console: SocketAddr,
    cookie: String,
}

#[derive(Debug)]
struct Reply {
    status: u16,
    head: String,
    body: String,
}

impl Reply {
    /// Fails unless the reply has this status and text.
    fn expect(self, status: u16, text: &str) -> Result<Reply> {
        ensure!(
            self.status == status && self.body.contains(text),
            "expected {status} with {text:?}: {self:?}"
        );
        Ok(self)
    }
}

impl Client {
    fn new(cluster: &TestCluster, node: &str) -> Result<Client> {
        Ok(Client { console: cluster.node(node)?.console, cookie: String::new() })
    }

    /// Logs in with a link from `quire login-link`.
    fn log_in(cluster: &TestCluster, options: &[&str]) -> Result<Client> {
        let link = cluster.quire("n1", &[&["login-link"], options].concat())?.ok()?;
        let mut client = Client::new(cluster, "n1")?;
        client.keep_login(&client.post("/login/link", &[("code", code_of(&link))])?)?;
        Ok(client)
    }

    fn keep_login(&mut self, reply: &Reply) -> Result<()> {
        let header = reply.head.lines().find_map(|line| line.strip_prefix("set-cookie: "));
        let cookie = header.and_then(|line| line.split(';').next()).with_context(|| format!("{reply:?}"))?;
        cookie.clone_into(&mut self.cookie);
        Ok(())
    }

    fn get(&self, path: &str) -> Result<Reply> {
        self.send(&format!("GET {path}"), "", "")
    }

    fn post(&self, path: &str, fields: &[(&str, &str)]) -> Result<Reply> {
        self.post_from(&format!("http://{}", self.console), path, fields)
    }

    fn post_from(&self, origin: &str, path: &str, fields: &[(&str, &str)]) -> Result<Reply> {
        let body: Vec<String> =
            fields.iter().map(|(name, value)| format!("{name}={}", percent_encode(value))).collect();
        let headers = format!("Origin: {origin}\r\nContent-Type: application/x-www-form-urlencoded\r\n");
        self.send(&format!("POST {path}"), &headers, &body.join("&"))
    }

    fn send(&self, request: &str, headers: &str, body: &str) -> Result<Reply> {
        let mut stream = TcpStream::connect_timeout(&self.console, Duration::from_secs(5))?;
        stream.set_read_timeout(Some(TRANSITION_TIMEOUT))?;

        let Client { console, cookie } = self;
        let length = body.len();
        let head = format!(
            "Host: {console}\r\nCookie: {cookie}\r\nConnection: close\r\nContent-Length: {length}\r\n"
        );
        stream.write_all(format!("{request} HTTP/1.1\r\n{head}{headers}\r\n{body}").as_bytes())?;

        let mut reply = String::new();
        stream.read_to_string(&mut reply)?;
        let (head, body) = reply.split_once("\r\n\r\n").context("no HTTP reply")?;
        let status = head.split(' ').nth(1).context("no status")?.parse()?;
        Ok(Reply { status, head: head.to_owned(), body: body.to_owned() })
    }
}

fn code_of(link: &str) -> &str {
    link.trim().rsplit_once("code=").map_or("", |(_, code)| code)
}

#[test]
#[ignore = "full tier"]
fn node_console_setup_link_works_once_and_stays_out_of_the_log() -> Result<()> {
    let mut cluster = TestCluster::empty(unique_loopback(), Ports::Free)?;
    let empty = cluster.scratch("empty").display().to_string();
    let refused = cluster.programs().quire(&["node", "--data-dir", &empty])?;
    ensure!(refused.code == 1 && refused.stderr.contains("--setup"), "{refused:?}");

    let link = cluster.start_setup("n1")?;
    let code = code_of(&link);
    let data = cluster.node("n1")?.data.clone();
    let file = data.join("setup-link");
    ensure!(
        std::fs::read_to_string(&file)?.trim() == link
            && file.metadata()?.permissions().mode() & 0o777 == 0o600
    );

    ensure!(cluster.quire("n1", &["login-link"])?.ok()?.trim() == link);
    ensure!(cluster.quire("n1", &["status"])?.stderr.contains("not set up yet"));
    let second = cluster.quire("n1", &["node", "--setup"])?;
    ensure!(second.code == 1 && second.stderr.contains("in use") && file.exists(), "{second:?}");

    let mut client = Client::new(&cluster, "n1")?;
    ensure!(!client.get("/")?.expect(503, "not set up yet")?.body.contains(code));
    client.get("/livez")?.expect(200, "ok")?;
    client.get("/manual/docs/console.html")?.expect(200, "Set up a node")?;
    client.get("/setup?code=wrong")?.expect(403, "not set up yet")?;
    client.post("/setup", &[("cluster", "hq")])?.expect(403, "not set up yet")?;

    let create = [("code", code), ("cluster", "hq"), ("name", "n1"), ("person", "Ann")];
    client.post_from("http://other.example", "/setup", &create)?.expect(403, "another site")?;
    client
        .post("/setup", &[("code", code), ("cluster", "hq"), ("name", "n 1")])?
        .expect(400, "Node name `n 1`")?
        .expect(400, r#"value="n 1" aria-describedby="name-hint" aria-invalid"#)?;
    client
        .post("/setup", &[("code", code), ("mode", "join"), ("line", "hello")])?
        .expect(400, "no join token")?;

    client.keep_login(&client.post("/setup", &create)?.expect(303, "")?)?;
    wait("the console", TRANSITION_TIMEOUT, || client.get("/start")?.expect(200, "Get started"))?;

    let stranger = Client::new(&cluster, "n1")?;
    let reused = stranger.post("/setup", &create)?.expect(403, "set up already")?;
    ensure!(!reused.head.contains("set-cookie") && !file.exists(), "{reused:?}");

    let bundle = cluster.scratch("bundle.tar.zst");
    cluster.quire("n1", &["bundle", &bundle.display().to_string()])?.ok()?;
    let bundled = String::from_utf8_lossy(&zstd::decode_all(std::fs::File::open(bundle)?)?).into_owned();
    ensure!(bundled.contains("waiting to be set up") && !bundled.contains(code));

    // A system service passes `--setup` at every start. Here it comes from the environment variable.
    cluster.stop("n1")?;
    let host = client.console.ip();
    let environment = vec![("QUIRE_SETUP".to_owned(), "1".into())];
    cluster.set_placement("n1", ProgramPlacement { host, namespace: None, environment });
    cluster.restart("n1")?;
    wait("the session after a restart", TRANSITION_TIMEOUT, || client.get("/access")?.expect(200, "Ann"))?;
    cluster.finish()
}

#[test]
#[ignore = "full tier"]
fn node_setup_mode_starts_from_a_config_file_and_ends_on_a_signal() -> Result<()> {
    let host = unique_loopback();
    let cluster = TestCluster::empty(host, Ports::Free)?;
    let config = cluster.scratch("node.toml");
    let data = cluster.scratch("data");
    std::fs::write(&config, format!("setup = true\nconsole = \"{host}:0\"\n"))?;

    let args = [Path::new("node"), Path::new("--data-dir"), &data, Path::new("--config"), &config];
    let mut node =
        ChildProcess::start("node", &cluster.programs().path("quire"), &args, &cluster.scratch("log"))?;
    wait("the link", TRANSITION_TIMEOUT, || node.log().find("/setup?code=").context("it is not printed"))?;

    ensure!(node.terminate(TRANSITION_TIMEOUT)?.success() && !data.join("setup-link").exists());
    cluster.finish()
}

#[test]
#[ignore = "full tier"]
fn console_actions_need_an_operator_and_a_login_link_works_once() -> Result<()> {
    let cluster = TestCluster::start(&["n1"])?;
    let mut local = Client::new(&cluster, "n1")?;
    let viewer = Client::log_in(&cluster, &["--role", "viewer"])?;

    for client in [&local, &viewer] {
        ensure!(!client.get("/")?.expect(200, "No networks yet")?.body.contains("Drain"));
        client.post("/nodes/drain", &[("node", "n1")])?.expect(403, "operator")?;
        for path in ["/settings", "/support", "/support/bundle", "/access", "/nodes/add", "/credential-test"]
        {
            client.get(path)?.expect(403, "Log in as an operator")?;
        }
    }
    local.get("/no/such/page")?.expect(404, "Page not found")?;

    let link = cluster.quire("n1", &["login-link", "--user", "Bo"])?.ok()?;
    let path = format!("/login/link?code={}", code_of(&link));
    let code = [("code", code_of(&link))];
    // Opening the link, as a mail program's preview does, does not use it up.
    local.get(&path)?.expect(200, "as Bo")?;
    local.post_from("http://other.example", "/login/link", &code)?.expect(403, "another site")?;
    local.keep_login(&local.post("/login/link", &code)?)?;
    let operator = local;
    viewer.get(&path)?.expect(403, "used already")?;
    viewer.post("/login/link", &code)?.expect(403, "used already")?;

    operator
        .post_from("http://other.example", "/nodes/drain", &[("node", "n1")])?
        .expect(403, "another site")?;
    ensure!(cluster.list(&["members"])?[0]["draining"] == false);

    operator.post("/nodes/drain", &[("node", "n1")])?.expect(303, "")?;
    let audit = cluster.list(&["audit"])?;
    ensure!(cluster.list(&["members"])?[0]["draining"] == true);
    ensure!(audit.last().is_some_and(|entry| entry["by"] == "console, Bo"), "{audit:?}");

    operator.post("/logout", &[])?.expect(303, "")?;
    operator.get("/access")?.expect(403, "Log in as an operator")?;

    viewer.get("/api/v1/status")?.expect(200, "demo")?;
    cluster.quire("n1", &["login-link", "--log-out-all"])?.ok()?;
    viewer.get("/api/v1/status")?.expect(401, "token")?;
    cluster.finish()
}

#[test]
#[ignore = "full tier"]
fn a_credential_test_obeys_exclusions_and_tries_a_password_once() -> Result<()> {
    if Snmpd::program().is_none() {
        skip(Need::Tool, "snmpd is not installed");
        return Ok(());
    }
    let snmpd = Snmpd::start(Ipv4Addr::new(127, 91, 0, 1))?;
    let base = Ipv4Addr::new(127, 91, 1, 1);
    let port = free_udp_port(base.into())?;
    let fleet = Fleet::start(&FleetSpec { base, port, printers: 2, others: 0, ..FleetSpec::default() })?;
    let [excluded, unsearched] = [0, 1].map(|n| fleet.truth()[n].address.to_string());

    let cluster = TestCluster::start(&["n1"])?;
    cluster.apply(
        &settings(&[], port, 500).replace("local =", &format!("exclude = [\"{excluded}\"]\nlocal =")),
    )?;
    let operator = Client::log_in(&cluster, &[])?;

    let test = |address: &str, credential: &str| {
        operator.post(
            "/credential-test",
            &[("address", address), ("credential", credential), ("community", "public")],
        )
    };
    test(&excluded, "2c")?.expect(200, "Nothing was sent: the settings exclude")?;
    test(&format!("::ffff:{excluded}"), "2c")?.expect(200, "Nothing was sent: the settings exclude")?;
    test(&unsearched, "saved-1")?.expect(200, "Nothing was sent: saved credentials")?;
    test("printer", "2c")?.expect(200, "is not an IP address")?;
    ensure!(fleet.counts().iter().all(|device| device.received == 0));
    test(&unsearched, "1")?.expect(200, "The credential works")?;

    let address = snmpd.address.to_string();
    let test_v3_password = |password| {
        let target = [("address", address.as_str()), ("credential", "3"), ("user", Snmpd::USER)];
        let keys = [
            ("auth", "sha256"),
            ("auth_password", password),
            ("privacy", "aes"),
            ("priv_password", Snmpd::PRIV),
        ];
        operator.post("/credential-test", &[&target[..], &keys].concat())
    };

    let refused = test_v3_password("not the password")?.expect(200, "wrong authentication password")?;
    ensure!(snmpd.wrong_digests()? == 1 && !refused.body.contains(Snmpd::PRIV));
    test_v3_password(Snmpd::AUTH)?.expect(200, "The credential works")?;
    ensure!(!std::fs::read_to_string(cluster.log_of("n1"))?.contains(Snmpd::AUTH));
    cluster.finish()
}

/// A network namespace with one link and no route out.
struct Lan(String);

impl Drop for Lan {
    fn drop(&mut self) {
        drop(ip(&format!("netns del {}", self.0)));
    }
}

#[test]
#[ignore = "full tier"]
fn console_start_page_offers_and_saves_the_nodes_own_network() -> Result<()> {
    let name = format!("quire-{}-console", std::process::id());
    if ip(&format!("netns add {name}")).is_err() {
        skip(Need::Root, "network namespaces cannot be made");
        return Ok(());
    }
    let lan = Lan(name.clone());

    for step in [
        "link set lo up",
        "link add eth0 type veth peer name eth1",
        "address add 10.91.0.1/29 dev eth0",
        "link set eth0 up",
        "link set eth1 up",
    ] {
        ip(&format!("-n {name} {step}"))?;
    }

    let host = unique_loopback();
    let mut cluster = TestCluster::empty(host, Ports::Free)?;
    cluster.set_placement("n1", ProgramPlacement { host, namespace: Some(name), environment: Vec::new() });
    cluster.init("n1")?;

    in_netns(Some(&lan.0), || -> Result<()> {
        let operator = wait("a login", TRANSITION_TIMEOUT, || Client::log_in(&cluster, &[]))?;
        wait("the link", TRANSITION_TIMEOUT, || {
            operator.get("/start")?.expect(200, r#"name="own" value="10.91.0.0/29""#)
        })?;
        operator.post("/start", &[("own", "10.91.0.0/29")])?.expect(303, "").map(drop)
    })??;

    let shown = cluster.quire("n1", &["settings", "show"])?.ok()?;
    ensure!(shown.contains("10.91.0.0/29"), "{shown}");
    cluster.finish()
}
