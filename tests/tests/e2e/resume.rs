//! Tests that sites resume without any action on site: after the Web Admin was restored or has moved, and after a node
//! was copied.

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use quire_test_support::Postgres;
use quire_tests::browser::TestBrowser;
use quire_tests::cluster::{ProgramPlacement, TestCluster, settings, unique_loopback};
use quire_tests::fleet::{Fleet, FleetSpec};
use quire_tests::process::{
    ChildProcess, copy, faketime, free_tcp_port, free_udp_port, http_get, http_get_with_token, run, wait,
};
use serde_json::{Value, json};

/// Allows for several of a site's longest delays between retries.
const TIMEOUT: Duration = Duration::from_secs(180);
const PASSWORD: &str = "correct horse battery";

/// A Web Admin, and its site Berlin with one node and one printer.
struct Dealer {
    berlin: TestCluster,
    postgres: Option<Postgres>,
    /// The name of the data directory and of the database in use.
    data: &'static str,
    listen: SocketAddr,
    console: SocketAddr,
    server: Option<ChildProcess>,
    token: String,
    settings: String,
    printer: String,
    _fleet: Fleet,
}

fn free_address() -> Result<SocketAddr> {
    let host = unique_loopback();
    Ok(SocketAddr::new(host, free_tcp_port(host)?))
}

impl Dealer {
    fn start(postgres: Option<Postgres>, net: u8) -> Result<Dealer> {
        let base = [127, 33, net, 1].into();
        let port = free_udp_port(std::net::IpAddr::V4(base))?;
        let mut dealer = Dealer {
            berlin: TestCluster::start(&["n1"])?,
            postgres,
            data: "admin",
            listen: free_address()?,
            console: free_address()?,
            server: None,
            token: String::new(),
            settings: settings(&[&format!("{base}/32")], port, 1000),
            printer: base.to_string(),
            _fleet: Fleet::start(&FleetSpec { base, port, printers: 1, others: 0, ..FleetSpec::default() })?,
        };

        dealer.serve(&[])?;
        dealer.token = dealer.command(&["api-token", "create", "--role", "admin"])?.trim().to_owned();
        dealer.enrol(&dealer.berlin, "POST /sites", json!({"site": "Berlin"}))?;
        Ok(dealer)
    }

    fn arguments(&self, args: &[&str]) -> Vec<String> {
        let mut all = vec![format!("--data-dir={}", self.berlin.scratch(self.data).display())];
        all.extend(self.postgres.iter().map(|postgres| format!("--database={}", postgres.url(self.data))));
        all.into_iter().chain(args.iter().map(|arg| (*arg).to_owned())).collect()
    }

    fn command(&self, args: &[&str]) -> Result<String> {
        run(&self.berlin.programs().path("quire-admin"), &self.arguments(args), TIMEOUT)?.ok()
    }

    fn kill(&mut self) -> Result<()> {
        let mut server = self.server.take().context("no server runs")?;
        server.kill();
        ensure!(server.errors().is_empty(), "{}", server.log());
        Ok(())
    }

    fn serve(&mut self, environment: &[(&str, &Path)]) -> Result<()> {
        let listen = self.listen.to_string();
        let console = self.console.to_string();
        let args = self.arguments(&["serve", "--listen", &listen, "--console", &console]);
        let program = self.berlin.programs().path("quire-admin");
        let log = self.berlin.log_of("admin");

        let server =
            self.server.insert(ChildProcess::start_with("admin", &program, &args, &log, environment)?);
        wait("the Web Admin to answer", TIMEOUT, || {
            server.ensure_running()?;
            http_get(self.console, "/readyz").map(drop)
        })
    }

    /// Copies the directory and the database of the stopped server, as `backup`.
    fn back_up(&self) -> Result<()> {
        if let Some(postgres) = &self.postgres {
            let dump = self.berlin.scratch("dump.sql").display().to_string();
            let pg_dump = postgres.psql().with_file_name("pg_dump");
            run(&pg_dump, &["-f", &dump, &postgres.url(self.data)], TIMEOUT)?.ok()?;
            run(&postgres.psql(), &["--no-psqlrc", "-f", &dump, &postgres.url("backup")], TIMEOUT)?.ok()?;
        }
        copy(&self.berlin.scratch(self.data), &self.berlin.scratch("backup"))
    }

    fn api(&self, request: &str, body: Value) -> Result<Value> {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let mut stream = TcpStream::connect(self.console)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        write!(
            stream,
            "{} HTTP/1.0\r\nHost: {}\r\nAuthorization: Bearer {}\r\nContent-Type: application/json\r\n\
             Content-Length: {}\r\n\r\n{body}",
            request.replace(' ', " /api/v1"),
            self.console,
            self.token,
            body.len()
        )?;

        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        let (head, body) = answer.split_once("\r\n\r\n").context("no HTTP")?;
        ensure!(head.starts_with("HTTP/1.0 20"), "{request}: {answer}");
        Ok(serde_json::from_str(body).unwrap_or_default())
    }

    fn await_api(&self, path: &str, what: &str, is_reached: impl Fn(&Value) -> bool) -> Result<Value> {
        wait(what, TIMEOUT, || {
            let answer = self.api(&format!("GET {path}"), Value::Null)?;
            ensure!(
                is_reached(&answer),
                "{answer}\n{}",
                self.server.as_ref().map(ChildProcess::tail).unwrap_or_default()
            );
            Ok(answer)
        })
    }

    fn enrol(&self, site: &TestCluster, request: &str, body: Value) -> Result<()> {
        let code = self.api(request, body)?;
        site.quire_any(&["enroll", "--connect", code["connect"].as_str().context("no string")?])?.ok()?;
        site.await_upstream().map(drop)
    }

    /// Reads the printer, and waits until the Web Admin has confirmed every reading that the site holds.
    fn read(&self, site: &TestCluster) -> Result<()> {
        wait("a reading", TIMEOUT, || site.quire_any(&["read", &self.printer, "--wait"])?.ok())?;

        let ids = |rows: &[Value]| rows.iter().map(|row| row["id"].to_string()).collect::<BTreeSet<_>>();
        let on_site = ids(&site.list(&["readings"])?);
        self.await_api("/readings", "all readings of the site", |all| {
            ids(all.as_array().unwrap()).is_superset(&on_site)
        })?;

        wait("the confirmation", TIMEOUT, || {
            let link = &site.list(&["status"])?[0]["upstream"];
            ensure!(link["pending"] == 0, "{link}");
            Ok(())
        })
    }

    fn ensure_page_has(&self, path: &str, texts: &[&str]) -> Result<()> {
        let (_, page) = http_get_with_token(self.console, path, Some(&self.token))?;
        ensure!(texts.iter().all(|text| page.contains(text)), "{path} lacks one of {texts:?}: {page}");
        Ok(())
    }

    /// An admin's browser. The pages are tested on SQLite, and the API on PostgreSQL.
    fn browser(&self) -> Result<Option<TestBrowser>> {
        if self.postgres.is_some() {
            return Ok(None);
        }
        let Some(browser) = TestBrowser::start() else { return Ok(None) };

        let file = self.berlin.scratch("password");
        std::fs::write(&file, PASSWORD)?;
        let password = format!("@{}", file.display());
        self.command(&["user", "add", "ann@example.com", "--role", "admin", "--password", &password])?;

        browser.goto(&format!("http://{}/login", self.console));
        browser.fill("Email", "ann@example.com");
        browser.fill("Password", PASSWORD);
        browser.click("Log in");
        Ok(Some(browser))
    }
}

fn await_refusal(site: &TestCluster, word: &str) -> Result<()> {
    wait("the refusal", TIMEOUT, || {
        let link = &site.list(&["status"])?[0]["upstream"];
        ensure!(link["state"] == "refused" && link.to_string().contains(word), "{link}");
        Ok(())
    })
}

#[test]
#[ignore = "full tier"]
fn sites_resume_reporting_after_a_web_admin_restore_on_sqlite() -> Result<()> {
    check_restore(Dealer::start(None, 1)?)
}

#[test]
#[ignore = "full tier"]
fn sites_resume_reporting_after_a_web_admin_restore_on_postgres() -> Result<()> {
    let Some(postgres) = Postgres::start()? else { return Ok(()) };
    check_restore(Dealer::start(Some(postgres), 2)?)
}

fn check_restore(mut dealer: Dealer) -> Result<()> {
    dealer.berlin.apply(&dealer.settings)?;
    dealer.read(&dealer.berlin)?;

    dealer
        .api("POST /users", json!({"email": "left@example.com", "role": "viewer", "all_customers": true}))?;
    let token =
        dealer.api("POST /tokens", json!({"name": "leaked", "role": "viewer", "all_customers": true}))?;
    dealer.api("POST /sites", json!({"site": "Closed"}))?;

    dealer.kill()?;
    dealer.back_up()?;
    dealer.serve(&[])?;

    // The backup has none of this.
    dealer.read(&dealer.berlin)?;
    dealer.api("DELETE /users/left@example.com", Value::Null)?;
    dealer.api(&format!("DELETE /tokens/{}", token["id"].as_str().unwrap()), Value::Null)?;
    dealer.api("POST /sites/Closed/revoke", Value::Null)?;
    dealer.api("POST /customers", json!({"customer": "Nielsen"}))?;

    let oslo = TestCluster::start(&["n1"])?;
    oslo.apply(&format!("{}[privacy]\nmask = [\"address\"]\n", dealer.settings))?;
    dealer.enrol(&oslo, "POST /sites", json!({"site": "Oslo", "customer": "Nielsen"}))?;
    dealer.berlin.quire_any(&["device", "set", &dealer.printer, "asset=A-4711"])?.ok()?;
    [&oslo, &oslo, &dealer.berlin].into_iter().try_for_each(|site| dealer.read(site))?;

    ensure!(dealer.api("GET /recovery", Value::Null)?["noticed_at"].is_null(), "a restart is no restore");

    dealer.kill()?;
    dealer.data = "backup";
    dealer.serve(&[])?;
    let state = dealer.await_api("/recovery", "both sites", |state| {
        state["came_back"][2].is_object()
            && state["unknown_sites"][0].is_object()
            && state["catching_up"] == json!([])
    })?;
    ensure!(state["billing_held"] == true, "{state}");

    await_refusal(&oslo, "unknown:")?;
    resolve_recovery(&dealer, &state)?;

    [&dealer.berlin, &oslo].into_iter().try_for_each(|site| dealer.read(site))?;
    dealer.await_api("/devices?site=Berlin", "what was typed", |devices| devices[0]["asset"] == "A-4711")?;
    let masked = dealer.api("GET /readings?customer=Nielsen", Value::Null)?;
    ensure!(masked[1].is_object() && !masked.to_string().contains(&dealer.printer), "{masked}");

    dealer.await_api("/recovery", "billing to go on", |state| state["billing_held"] == false)?;
    let state = dealer.api("POST /recovery", json!({"action": "finish"}))?;
    ensure!(state["noticed_at"].is_null() && state["came_back"] == json!([]), "{state}");
    ensure!(dealer.api("GET /sites/Closed", Value::Null)?["state"] == "revoked");
    dealer.ensure_page_has("/", &["2 of 2 sites reporting"])?;

    dealer.kill()?;
    oslo.finish().and(dealer.berlin.finish())
}

/// Accepts the unknown site, keeps the token, and removes the user and the site again.
fn resolve_recovery(dealer: &Dealer, state: &Value) -> Result<()> {
    let Some(browser) = dealer.browser()? else {
        dealer.api("POST /recovery", json!({"action": "accept", "id": state["unknown_sites"][0]["id"]}))?;
        for (n, action) in ["remove", "keep", "remove"].into_iter().enumerate() {
            dealer.api("POST /recovery", json!({"action": action, "id": state["came_back"][n]["id"]}))?;
        }
        return Ok(());
    };

    browser.inspect("home-restored");
    browser.within("left@example.com").click("Remove again");
    browser.wait_for_text("Removed left@example.com again.");
    browser.inspect("recovery");
    browser.click("Accept");
    browser.within("leaked").click("Keep");
    browser.within("Closed").click("Remove again");
    Ok(())
}

#[test]
#[ignore = "full tier"]
fn site_resumes_after_a_new_admin_address_a_cloned_node_and_an_expired_certificate_on_sqlite() -> Result<()> {
    check_move_copy_and_expiry(Dealer::start(None, 3)?)
}

#[test]
#[ignore = "full tier"]
fn site_resumes_after_a_new_admin_address_a_cloned_node_and_an_expired_certificate_on_postgres() -> Result<()>
{
    let Some(postgres) = Postgres::start()? else { return Ok(()) };
    check_move_copy_and_expiry(Dealer::start(Some(postgres), 4)?)
}

fn check_move_copy_and_expiry(mut dealer: Dealer) -> Result<()> {
    dealer.await_api("/sites/Berlin", "a red site", |site| site["fault"] == "no-networks")?;
    dealer.ensure_page_has("/", &["0 of 1 site reporting", "bad\">no networks"])?;

    follow_a_move(&mut dealer)?;
    survive_a_copy(&mut dealer)?;
    return_after_years(&mut dealer)?;
    dealer.kill()?;
    dealer.berlin.finish()
}

fn follow_a_move(dealer: &mut Dealer) -> Result<()> {
    // At first a Web Admin with another CA has the new address.
    let mut other_admin = TestCluster::empty(unique_loopback(), quire_tests::cluster::Ports::Free)?;
    other_admin.start_admin()?;
    let new = other_admin.admin().unwrap().listen;
    let [old_url, new_url] = [dealer.listen, new].map(|address| format!("https://{address}"));

    if let Some(browser) = dealer.browser()? {
        browser.click("Berlin");
        browser.inspect("site-without-networks");
        browser.goto(&format!("http://{}/sites", dealer.console));
        browser.click("Web Admin address");
        browser.fill("New address", &new.to_string());
        browser.click("Send to all sites");
        browser.wait_for_text("Not reached yet");
        browser.inspect("address");
    } else {
        dealer.api("POST /address", json!({"address": new.to_string()}))?;
    }
    dealer.await_api("/sites/Berlin", "the site to keep the old address", |site| {
        site["web_admin_address"] == *old_url && site["next_web_admin_address"] == *new_url
    })?;

    dealer.berlin.apply(&format!("{}[remote]\ndeny = [\"settings\"]\n", dealer.settings))?;
    let denied = dealer.command(&["job", "Berlin", "address", &old_url, "--wait"]);
    ensure!(format!("{denied:?}").contains("the site denies"), "{denied:?}");
    dealer.read(&dealer.berlin)?;

    other_admin.finish()?;
    dealer.kill()?;
    dealer.listen = new;
    dealer.serve(&[])?;
    dealer.read(&dealer.berlin)?;

    dealer.await_api("/sites/Berlin", "a green site at the new address", |site| {
        site["web_admin_address"] == *new_url
            && site["next_web_admin_address"].is_null()
            && site["problems"].is_null()
    })?;
    Ok(())
}

fn survive_a_copy(dealer: &mut Dealer) -> Result<()> {
    let data = dealer.berlin.node("n1")?.data.clone();
    let clone = dealer.berlin.scratch("clone");
    dealer.berlin.kill("n1")?;
    copy(&data, &clone)?;
    dealer.berlin.restart("n1")?;
    wait("newer settings", TIMEOUT, || dealer.berlin.apply(&dealer.settings))?;
    dealer.await_api("/sites/Berlin/settings", "their report", |settings| settings["version"] == 2)?;

    // Another restart raises the original's claim, so that the clone's is lower.
    dealer.berlin.kill("n1")?;
    dealer.berlin.restart("n1")?;
    dealer.read(&dealer.berlin)?;
    ensure!(
        dealer.api("GET /sites/Berlin", Value::Null)?["copies_seen_at"].is_null(),
        "a restart is no copy"
    );

    let listen = free_address()?.to_string();
    let console = free_address()?.to_string();
    let directory = clone.display().to_string();
    let args = [
        "node",
        "--data-dir",
        &directory,
        "--listen",
        &listen,
        "--advertise",
        &listen,
        "--console",
        &console,
    ];
    let program = dealer.berlin.programs().path("quire");
    let mut process = ChildProcess::start("clone", &program, &args, &dealer.berlin.log_of("clone"))?;

    // Each copy raises its claim once, by 2^24, and then the clone yields.
    dealer.await_api("/sites/Berlin", "both copies to raise their claims", |site| {
        site["epoch"].as_u64() > Some(2 << 24) && site["copies_seen_at"].is_string()
    })?;

    dealer.berlin.kill("n1")?;
    dealer.await_api("/sites/Berlin", "the survivor to resume", |site| {
        site["epoch"].as_u64() < Some(2 << 24)
            && site["fault"].is_null()
            && site["settings_lost_at"].is_string()
    })?;
    dealer.command(&["job", "Berlin", "read", &dealer.printer, "--wait"])?;
    dealer.ensure_page_has("/", &["two copies seen", "lost settings"])?;
    dealer.ensure_page_has("/sites/Berlin", &["Two copies of the collector", "went back to a snapshot"])?;
    ensure!(dealer.api("GET /recovery", Value::Null)?["noticed_at"].is_null(), "a copied site is no restore");

    process.kill();
    dealer.api("DELETE /sites/Berlin/notices", Value::Null)?;
    ensure!(dealer.api("GET /sites/Berlin", Value::Null)?["copies_seen_at"].is_null());
    Ok(())
}

fn return_after_years(dealer: &mut Dealer) -> Result<()> {
    let Some(library) = faketime() else { return Ok(()) };
    let later = [
        ("LD_PRELOAD", library.as_path()),
        ("FAKETIME", Path::new("+6y")),
        ("FAKETIME_DONT_FAKE_MONOTONIC", Path::new("1")),
    ];

    dealer.token =
        dealer.command(&["api-token", "create", "--role", "admin", "--ttl", "never"])?.trim().to_owned();
    dealer.kill()?;
    dealer.serve(&later)?;

    let environment = later.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec();
    let host = dealer.berlin.node("n1")?.listen.ip();
    dealer.berlin.set_placement("n1", ProgramPlacement { host, namespace: None, environment });
    dealer.berlin.restart("n1")?;

    await_refusal(&dealer.berlin, "expired:")?;
    let doctor = dealer.berlin.quire("n1", &["doctor"])?.stdout;
    ensure!(doctor.contains("site code"), "{doctor}");
    let address = format!("host {}, port {}", dealer.listen.ip(), dealer.listen.port());
    dealer.ensure_page_has(
        "/sites/Berlin",
        &["bad\">certificate expired", "new connection string", &address],
    )?;

    dealer.enrol(&dealer.berlin, "POST /sites/Berlin/code", Value::Null)?;
    dealer.await_api("/sites/Berlin", "the fault to end", |site| {
        site["connected"] == true && site["fault"].is_null()
    })?;
    Ok(())
}
