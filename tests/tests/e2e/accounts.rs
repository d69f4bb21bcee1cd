//! End-to-end tests of the Web Admin's accounts in Chromium: the first admin, a customer and its site, an invitation,
//! two-step login, scope, a revoked session, and the commands that do the same.

mod login_flood;
mod sso;

use std::net::{Ipv4Addr, SocketAddr};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use quire_test_support::Postgres;
use quire_tests::browser::TestBrowser;
use quire_tests::cluster::{Ports, TRANSITION_TIMEOUT, TestCluster, unique_loopback};
use quire_tests::process::{ChildProcess, CommandOutput, free_tcp_port, http_get, run, wait};
use serde_json::json;

const PASSWORD: &str = "correct horse battery";
const ADMIN: &str = "ann@dealer.example";
const GUEST: &str = "bo@nielsen.example";
const CUSTOMER: &str = "Nielsen A/S";
const SITE: &str = "Århus <1>";

#[test]
#[ignore = "full tier"]
fn web_admin_users_log_in_and_see_only_their_customers() -> Result<()> {
    let Some(browser) = TestBrowser::start() else { return Ok(()) };
    let mut dealer = Dealer::new(None)?;
    dealer.cluster.init("n1")?;
    let server = dealer.serve("first.log")?;

    create_the_first_admin(&browser, &server.log())?;
    add_a_customer_and_a_site(&browser, &dealer)?;
    let link = invite_a_user(&browser);
    log_in_with_totp(&browser, &dealer, &link)?;
    check_scope_and_revocation(&browser, &dealer)?;
    manage_accounts_by_command(&browser, &dealer)?;
    restart_with_and_without_an_admin(dealer, server)
}

/// `admin/tests/suite/` runs the other account queries on both databases.
#[test]
#[ignore = "full tier"]
fn first_web_admin_account_is_created_on_postgres() -> Result<()> {
    let Some(browser) = TestBrowser::start() else { return Ok(()) };
    let Some(postgres) = Postgres::start()? else { return Ok(()) };
    let dealer = Dealer::new(Some(postgres.url("admin")))?;
    let server = dealer.serve("first.log")?;

    create_the_first_admin(&browser, &server.log())?;
    restart_with_and_without_an_admin(dealer, server)
}

/// A Web Admin, and a cluster that has no nodes yet.
struct Dealer {
    cluster: TestCluster,
    /// `--data-dir`, and perhaps `--database`.
    options: Vec<String>,
    console: SocketAddr,
}

impl Dealer {
    fn new(database: Option<String>) -> Result<Dealer> {
        let cluster = TestCluster::empty(unique_loopback(), Ports::Free)?;
        let mut options = vec![format!("--data-dir={}", cluster.scratch("admin").display())];
        options.extend(database.map(|url| format!("--database={url}")));
        let console = SocketAddr::from((Ipv4Addr::LOCALHOST, free_tcp_port(Ipv4Addr::LOCALHOST.into())?));
        Ok(Dealer { cluster, options, console })
    }

    fn arguments<'a>(&'a self, args: &[&'a str]) -> Vec<&'a str> {
        self.options.iter().map(String::as_str).chain(args.iter().copied()).collect()
    }

    fn serve(&self, log: &str) -> Result<ChildProcess> {
        let listen = format!("127.0.0.1:{}", free_tcp_port(self.console.ip())?);
        let console = self.console.to_string();
        let args = self.arguments(&["serve", "--login", "--listen", &listen, "--console", &console]);
        let program = self.cluster.programs().path("quire-admin");
        let mut process = ChildProcess::start("admin", &program, &args, &self.cluster.scratch(log))?;

        wait("the Web Admin to answer", TRANSITION_TIMEOUT, || {
            process.ensure_running()?;
            http_get(self.console, "/readyz")
        })?;
        Ok(process)
    }

    fn command(&self, args: &[&str]) -> Result<CommandOutput> {
        run(&self.cluster.programs().path("quire-admin"), &self.arguments(args), TRANSITION_TIMEOUT)
    }

    fn add_admin(&self) -> Result<()> {
        let password = self.file("password", PASSWORD)?;
        self.command(&["user", "add", ADMIN, "--role", "admin", "--password", &password])?.ok().map(drop)
    }

    fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.console)
    }

    /// Writes a file, and returns `@FILE`.
    fn file(&self, name: &str, text: &str) -> Result<String> {
        std::fs::write(self.cluster.scratch(name), text)?;
        Ok(format!("@{}", self.cluster.scratch(name).display()))
    }
}

fn restart_with_and_without_an_admin(dealer: Dealer, mut server: ChildProcess) -> Result<()> {
    ensure!(!server.log().contains(PASSWORD) && server.errors().is_empty(), "{}", server.log());

    server.kill();
    ensure!(!dealer.serve("second.log")?.log().contains("/welcome/"), "there is an admin");

    dealer.command(&["user", "remove", ADMIN, "--force"])?.ok()?;
    ensure!(dealer.serve("third.log")?.log().contains("/welcome/"), "there is no admin any more");
    dealer.cluster.finish()
}

fn choose_password(browser: &TestBrowser, button: &str) {
    browser.fill("Password", PASSWORD);
    browser.fill("Repeat the password", PASSWORD);
    browser.click(button);
    browser.wait_for_text("Your password is set.");
}

fn log_in(browser: &TestBrowser, email: &str) {
    browser.fill("Email", email);
    browser.fill("Password", PASSWORD);
    browser.click("Log in");
}

fn create_the_first_admin(browser: &TestBrowser, log: &str) -> Result<()> {
    let line = log.lines().find(|line| line.contains("/welcome/")).context("no link is printed")?;
    ensure!(line.starts_with("there is no admin yet"), "the link is part of a log record: {line}");
    let link = line.rsplit(' ').next().unwrap_or_default();

    browser.goto(link);
    browser.inspect("admin-first");
    browser.fill("Email", ADMIN);
    choose_password(browser, "Create admin");

    let address = browser.value("Public address");
    browser.fill("Company", "Copy & Co");
    browser.fill("Public address", "quire");
    browser.click("Save");
    browser.wait_for_text("The name quire has no dot");
    browser.inspect("admin-company");

    browser.fill("Public address", &address);
    browser.click("Save");
    browser.wait_for_no_text("has no dot");
    browser.inspect("admin-no-sites");

    ensure!(browser.fetch(link).0 == 404, "the link works twice");
    Ok(())
}

fn add_a_customer_and_a_site(browser: &TestBrowser, dealer: &Dealer) -> Result<()> {
    browser.click("Customers");
    browser.click("Add a customer");
    browser.fill("Customer name", CUSTOMER);
    browser.click("Add customer");
    browser.inspect("admin-new-customer");

    browser.click("Add a site");
    browser.fill("Site name", "Aarhus");
    browser.inspect("admin-add-site");
    browser.click("Add site");
    browser.inspect("admin-connect");

    let connection = dealer.file("connect", &browser.value("Connection string"))?;
    dealer.cluster.quire_any(&["enroll", "--connect", &connection])?.ok()?;
    dealer.cluster.await_upstream()?;

    browser.goto(&dealer.url("/sites/Aarhus/manage"));
    browser.fill("Site name", SITE);
    browser.click("Save");
    browser.wait_for_text(&format!("{SITE} belongs to {CUSTOMER}."));
    browser.inspect("admin-manage-site");

    dealer.command(&["customer", "add", "Rival"])?.ok()?;
    dealer.command(&["site", "add", "Rival HQ", "--customer", "rival"])?.ok()?;
    browser.click("Sites");
    browser.wait_for_text("Rival HQ");
    browser.inspect("admin-sites");
    Ok(())
}

fn invite_a_user(browser: &TestBrowser) -> String {
    browser.click("Administration");
    browser.click("Users");
    browser.click("Invite a user");
    browser.fill("Email", GUEST);
    browser.fill("Role", "operator");
    browser.click("Invite user");

    browser.wait_for_text("Choose at least one customer");
    browser.inspect("admin-users");
    browser.check(CUSTOMER, true);
    browser.click("Invite user");
    browser.inspect("admin-invitation");

    let link = browser.value("Link");
    browser.click("Log out");
    link
}

fn log_in_with_totp(browser: &TestBrowser, dealer: &Dealer, link: &str) -> Result<()> {
    browser.goto(link);
    choose_password(browser, "Set password");

    browser.click(GUEST);
    browser.inspect("admin-account");
    browser.fill("Your password", PASSWORD);
    browser.click("Set up two-step login");
    browser.inspect("admin-totp");

    let secret = data_encoding::BASE32_NOPAD.decode(browser.value("Key").as_bytes())?;
    let app = totp_rs::Builder::new().with_secret(secret).build()?;
    let seconds = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    let [used, next] = [seconds, seconds + 30].map(|time| app.generate(time).to_string());

    browser.fill("Code", &used);
    browser.click("Turn on");
    browser.wait_for_text("Two-step login is on.");
    browser.inspect("admin-recovery-codes");
    browser.click("Log out");

    browser.goto(&dealer.url("/customers"));
    browser.inspect("admin-login");
    log_in(browser, GUEST);

    browser.fill("Code", &used);
    browser.click("Log in");
    browser.wait_for_text("This code is wrong or was used already.");

    browser.fill("Code", &next);
    browser.press("Enter");
    browser.wait_for_text(CUSTOMER);
    ensure!(browser.url() == dealer.url("/customers"), "{}", browser.url());
    Ok(())
}

fn check_scope_and_revocation(browser: &TestBrowser, dealer: &Dealer) -> Result<()> {
    browser.goto(&dealer.url("/"));
    browser.wait_for_text(SITE);
    ensure!(!browser.text().contains("Rival") && !browser.text().contains("Audit log"), "{}", browser.text());
    let statuses =
        ["/sites/Rival%20HQ", "/api/v1/devices?site=Rival%20HQ", "/users"].map(|path| browser.fetch(path).0);
    ensure!(statuses == [404, 404, 403], "{statuses:?}");

    let admin = TestBrowser::start().context("start a second browser")?;
    admin.goto(&dealer.url("/users"));
    log_in(&admin, ADMIN);
    admin.click(GUEST);
    admin.inspect("admin-user");
    admin.click("End session");
    admin.wait_for_text("The session has ended.");
    // The open page loses its content without a click.
    browser.wait_for_text("Forgot your password?");
    browser.goto(&dealer.url("/usage"));
    ensure!(browser.url().contains("/login?"), "{}", browser.url());

    admin.click("API tokens");
    admin.click("Create a token");
    admin.fill("Token name", "billing");
    admin.fill("Role", "operator");
    admin.check("Rival", true);
    admin.click("Create token");
    admin.inspect("admin-new-token");

    browser.click("Use an API token");
    browser.fill("API token", &admin.value("Token"));
    browser.click("Log in with the token");
    browser.click("Sites");
    browser.wait_for_text("Rival HQ");
    ensure!(!browser.text().contains(SITE), "{}", browser.text());

    admin.click("Done");
    admin.inspect("admin-tokens");
    admin.confirm("Revoke");
    browser.wait_for_text("Forgot your password?");
    ensure!(browser.fetch("/api/v1/sites").0 == 401, "the token still works");

    admin.goto(&dealer.url("/sites/Rival%20HQ/manage"));
    admin.confirm("Revoke site");
    admin.wait_for_text("Revoked Rival HQ.");

    admin.click("Administration");
    admin.click("Audit log");
    admin.inspect("admin-audit");
    admin.fill("Search the audit log", "rival hq");
    admin.click("Search");
    ensure!(admin.within("Added a site").text().contains("command line"), "{}", admin.text());
    ensure!(admin.within("Revoked a site").text().contains(ADMIN), "{}", admin.text());
    Ok(())
}

fn manage_accounts_by_command(browser: &TestBrowser, dealer: &Dealer) -> Result<()> {
    let list = |what: &str| dealer.command(&[what, "list", "--format", "json"])?.json();
    let password = dealer.file("password", &format!("\u{feff}{PASSWORD}\r\n"))?;
    let add = ["user", "add", "cy@example.com", "--role", "operator", "--customer", CUSTOMER, "--customer"];

    let refused = dealer.command(&[&add[..], &["Nobody", "--password", &password]].concat())?;
    ensure!(refused.code == 1 && refused.stderr.contains("no customer named `Nobody`"), "{refused:?}");
    dealer.command(&[&add[..], &["Rival", "--password", &password]].concat())?.ok()?;
    let cy = list("user")?.pop().context("no user is listed")?;
    ensure!(cy["customers"] == json!([CUSTOMER, "Rival"]) && cy["role"] == "operator", "{cy}");

    browser.goto(&dealer.url("/customers"));
    log_in(browser, "cy@example.com");
    browser.wait_for_text("Rival");
    browser.inspect("admin-customers");

    dealer.command(&["user", "change", "cy@example.com", "--customer", "Default"])?.ok()?;
    ensure!(browser.fetch("/customers/Rival").0 == 404, "the change does not apply to an open session");

    browser.goto(dealer.command(&["user", "reset", "cy@example.com"])?.ok()?.trim());
    choose_password(browser, "Set password");

    dealer.command(&["user", "remove", "cy@example.com"])?.ok()?;
    ensure!(browser.fetch("/api/v1/sites").0 == 401, "a removed user is still logged in");

    let last = dealer.command(&["user", "remove", ADMIN])?;
    ensure!(last.code == 1 && last.stderr.contains("--force"), "{last:?}");

    let create = ["api-token", "create", "--role", "operator", "--name", "ci"];
    dealer.command(&[&create[..], &["--customer", "Rival", "--ttl", "1h"]].concat())?.ok()?;
    let token = list("api-token")?.pop().context("no token is listed")?;
    ensure!(
        token["name"] == "ci" && token["customers"] == json!(["Rival"]) && token["expires_at"].is_string(),
        "{token}"
    );

    dealer.command(&["site", "add", "Rival HQ"])?.ok()?;
    dealer.command(&["site", "move", SITE, "--customer", "Rival"])?.ok()?;
    let sites: Vec<_> =
        list("customer")?.iter().map(|line| json!([line["customer"], line["sites"]])).collect();
    ensure!(json!(sites) == json!([["Default", 0], [CUSTOMER, 0], ["Rival", 2]]), "{sites:?}");
    Ok(())
}
