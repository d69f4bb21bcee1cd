//! End-to-end tests of changing the settings: operator mistakes, merging, the history, working hours, and what the Web
//! Admin's settings can and cannot do. What is sent to devices is checked at the receiving sockets.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use quire_tests::cluster::{TRANSITION_TIMEOUT, TestCluster};
use quire_tests::fleet::{Fleet, FleetSpec};
use quire_tests::process::{CommandOutput, free_udp_port, wait};
use serde_json::Value;

const SITE_SECRET: &str = "entered-on-site";
const DEALER_SECRET: &str = "sent-by-the-dealer";

fn community(secret: &str) -> String {
    format!("[[snmp]]\nversion = \"2c\"\ncommunity = \"{secret}\"\n")
}

fn write_change_file(cluster: &TestCluster, text: &str) -> Result<String> {
    let path = cluster.scratch("change.toml");
    std::fs::write(&path, text)?;
    Ok(path.display().to_string())
}

fn run_settings(cluster: &TestCluster, verb: &str, text: &str, flags: &[&str]) -> Result<CommandOutput> {
    cluster.quire_any(&[&["settings", verb, &write_change_file(cluster, text)?], flags].concat())
}

fn show_settings(cluster: &TestCluster) -> Result<String> {
    cluster.quire_any(&["settings", "show"])?.ok()
}

/// Checks that the settings in force, secrets included, are those of `text`.
fn ensure_in_force(cluster: &TestCluster, text: &str) -> Result<()> {
    let verdict = run_settings(cluster, "validate", text, &[])?.ok()?;
    ensure!(verdict.contains("would change nothing"), "{verdict}");
    Ok(())
}

/// Runs a settings job, and returns it as text once it has ended in `state`.
fn job(cluster: &TestCluster, text: &str, flags: &[&str], state: &str) -> Result<String> {
    let job = cluster.job("acme", &[&["settings", &write_change_file(cluster, text)?], flags].concat())?;
    ensure!(job["state"] == state, "{job}");
    Ok(job.to_string())
}

fn one_printer(base: Ipv4Addr, port: u16, community: &str, seed: u64) -> Result<Fleet> {
    let community = community.to_owned();
    Fleet::start(&FleetSpec { base, port, printers: 1, others: 0, community, seed, ..FleetSpec::default() })
}

fn await_devices(cluster: &TestCluster, count: usize) -> Result<Vec<Value>> {
    wait(&format!("{count} devices"), TRANSITION_TIMEOUT, || {
        let devices = cluster.list(&["devices"])?;
        ensure!(devices.len() == count, "{devices:?}");
        Ok(devices)
    })
}

/// A host that answers nothing and keeps what it receives.
struct Eavesdropper {
    socket: UdpSocket,
    received: String,
}

impl Eavesdropper {
    fn bind(address: [u8; 4], port: u16) -> Result<Eavesdropper> {
        let socket = UdpSocket::bind((Ipv4Addr::from(address), port))?;
        socket.set_nonblocking(true)?;
        Ok(Eavesdropper { socket, received: String::new() })
    }

    fn has_seen(&mut self, secret: &str) -> bool {
        let mut datagram = [0; 2048];
        while let Ok(length) = self.socket.recv(&mut datagram) {
            self.received.push_str(&String::from_utf8_lossy(&datagram[..length]));
        }
        self.received.contains(secret)
    }

    /// The site's community comes first in the settings, so a sweep would send it before the dealer's.
    fn ensure_only_dealer_secret(&mut self, what: &str) -> Result<()> {
        wait(what, TRANSITION_TIMEOUT, || {
            ensure!(self.has_seen(DEALER_SECRET), "no probe yet");
            Ok(())
        })?;
        ensure!(!self.has_seen(SITE_SECRET), "{what} received the site's community");
        self.received.clear();
        Ok(())
    }
}

#[test]
#[ignore = "full tier"]
fn settings_survive_an_empty_file_mangled_secret_placeholders_and_a_restore() -> Result<()> {
    let mut cluster = TestCluster::start(&["n1"])?;
    let agent = UdpSocket::bind("127.93.0.1:0")?;
    let receiver = TcpListener::bind("127.93.0.1:0")?;
    let port = agent.local_addr()?.port();
    let hook = receiver.local_addr()?;
    let network = &format!(
        "[discovery]\nsegments = [\"127.93.0.1\"] # head office\nlocal = false\nport = {port}\n"
    )[..];
    let rule = format!(
        "[[alert]]\nname = \"low\"\nwhen = 'supply.percent < 15'\nnotify = [\"webhook:http://{hook}/token\"]\n"
    );
    let rule = rule.as_str();
    let first = [network, &community("first"), &community("second")].concat();
    cluster.apply(&first)?;

    for (verb, empty) in [("apply", ""), ("apply", " \n# later\n"), ("validate", "\u{feff}\r\n")] {
        let refused = run_settings(&cluster, verb, empty, &[])?;
        ensure!(refused.code == 1 && refused.stderr.contains("--force"), "{refused:?}");
    }
    let warned = run_settings(&cluster, "validate", rule, &[])?.stderr;
    ensure!(
        warned.contains("removes all segments") && warned.contains("removes all SNMP credentials"),
        "{warned}"
    );

    ensure!(run_settings(&cluster, "apply", rule, &["--merge"])?.ok()?.trim() == "alert added: low");
    ensure!(run_settings(&cluster, "apply", rule, &["--merge"])?.ok()?.trim() == "no change");

    let text = show_settings(&cluster)?;
    ensure!(text.contains("# head office") && !text.contains("second") && !text.contains("token"), "{text}");
    for mask in ["…", "...", "â€¦", "ÔÇª", "ΓÇª"] {
        ensure_in_force(&cluster, &text.replace(r"\u2026", mask))?;
    }

    let (before, rest) = text.split_once("[[snmp]]").context("an entry")?;
    cluster.apply(&format!("{before}{}", &rest[rest.find("[[snmp]]").context("a second entry")?..]))?;
    ensure_in_force(&cluster, &[network, &community("second"), rule].concat())?;

    let emptied = run_settings(&cluster, "apply", "", &["--force"])?;
    ensure!(
        emptied.code == 0 && emptied.stderr.contains("warning: this removes all segments"),
        "{emptied:?}"
    );

    let history = cluster.list(&["settings", "history"])?;
    ensure!(history.iter().map(|row| row["version"].as_u64()).eq((1..=4).map(Some)), "{history:?}");
    ensure!(
        history[1]["what"] == "alert added: low"
            && history[1]["by"].as_str().is_some_and(|by| by.starts_with("operator"))
            && history[1]["at"].is_string()
    );
    let unknown = cluster.quire_any(&["settings", "rollback", "9"])?;
    ensure!(unknown.code == 1 && unknown.stderr.contains("versions 1 to 4"), "{unknown:?}");

    cluster.quire_any(&["rotate", "key"])?.ok()?;
    let backup = cluster.scratch("backup").display().to_string();
    cluster.quire_any(&["backup", &backup])?.ok()?;
    cluster.stop("n1")?;
    cluster.restore("r1", &backup, &[])?;
    cluster.quire_any(&["settings", "rollback", "1"])?.ok()?;
    ensure_in_force(&cluster, &first)?;
    cluster.finish()
}

#[test]
#[ignore = "full tier"]
fn site_credentials_are_not_sent_to_addresses_added_by_the_web_admin() -> Result<()> {
    let port = free_udp_port([127, 94, 0, 1].into())?;
    let other_port = free_udp_port([127, 94, 0, 1].into())?;
    let _own = one_printer([127, 94, 0, 1].into(), port, SITE_SECRET, 1)?;
    let _to_adopt = one_printer([127, 94, 1, 1].into(), port, SITE_SECRET, 2)?;
    let _dealers = one_printer([127, 94, 2, 1].into(), port, DEALER_SECRET, 3)?;
    let mut in_added = Eavesdropper::bind([127, 94, 1, 2], port)?;
    let mut in_excluded = Eavesdropper::bind([127, 94, 0, 2], port)?;
    let mut at_other_port = Eavesdropper::bind([127, 94, 0, 1], other_port)?;
    let mut cluster = TestCluster::start(&["n1"])?;
    cluster.start_admin()?;
    cluster.enroll("acme")?;

    cluster.apply(&format!(
        "[discovery]\nsegments = [\"127.94.0.0/30\"]\nexclude = [\"127.94.0.2\"]\nlocal = false\nport = {port}\n\
         [http]\nports = []\nchromium = false\n{}",
        community(SITE_SECRET)
    ))?;
    let own = await_devices(&cluster, 1)?;
    let own = own[0]["id"].as_str().context("an id")?;

    let networks = "[discovery]\nsegments = [\"127.94.1.0/30\", \"127.94.2.0/30\"]\n";
    let result = job(&cluster, &[networks, &community(DEALER_SECRET)].concat(), &["--merge"], "done")?;
    ensure!(
        result.contains("not offered in 127.94.1.0/30") && result.contains("quire settings adopt"),
        "{result}"
    );
    in_added.ensure_only_dealer_secret("an added network")?;
    await_devices(&cluster, 2)?;
    cluster.quire_any(&["read", own, "--wait"])?.ok()?;

    let lifted = show_settings(&cluster)?.replace("\"127.94.0.2\"", "");
    let kept = job(&cluster, &lifted, &[], "done")?;
    ensure!(kept.contains("exclude keeps 127.94.0.2"), "a new site has not allowed it: {kept}");
    run_settings(&cluster, "apply", "[remote]\nmay_lift = [\"exclude\"]\n", &["--merge"])?.ok()?;
    job(&cluster, &lifted, &[], "done")?;
    in_excluded.ensure_only_dealer_secret("a lifted exclusion")?;

    job(&cluster, &format!("[discovery]\nport = {other_port}\n"), &["--merge"], "done")?;
    at_other_port.ensure_only_dealer_secret("another port")?;

    ensure!(!in_added.has_seen(SITE_SECRET));
    in_added.received.clear();
    cluster.quire_any(&["settings", "rollback", "2"])?.ok()?;
    in_added.ensure_only_dealer_secret("an added network after a rollback")?;

    ensure!(cluster.quire_any(&["doctor"])?.stdout.contains("quire settings adopt"));
    ensure!(cluster.quire_any(&["settings", "adopt"])?.ok()?.contains("127.94.1.0/30"));
    await_devices(&cluster, 3)?;

    run_settings(&cluster, "apply", "[remote]\ndeny = [\"script\"]\n", &["--merge"])?.ok()?;
    let refused = job(&cluster, "[remote]\ndeny = []\n", &[], "failed")?;
    ensure!(refused.contains("only the site can change [remote]"), "{refused}");

    let result = job(&cluster, "[discovery]\nlocal = false\n", &[], "done")?;
    ensure!(
        result.contains("exclude keeps 127.94.0.2") && result.contains("removes all segments"),
        "{result}"
    );
    let text = show_settings(&cluster)?;
    ensure!(text.contains("deny = [\"script\"]") && text.contains("127.94.0.2"), "{text}");
    ensure!(!in_excluded.has_seen(SITE_SECRET) && !at_other_port.has_seen(SITE_SECRET));
    cluster.finish()
}

/// Serves pages that ask for a login, and returns the requests so far.
fn demand_login(listener: TcpListener) -> Arc<Mutex<String>> {
    let requests = Arc::new(Mutex::new(String::new()));
    let log = requests.clone();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().take(1_000).flatten() {
            let mut request = [0; 4096];
            stream.set_read_timeout(Some(Duration::from_secs(2))).unwrap();
            let length = stream.read(&mut request).unwrap_or(0);
            log.lock().unwrap().push_str(&String::from_utf8_lossy(&request[..length]).to_lowercase());
            let answer = "HTTP/1.1 401 No\r\nWWW-Authenticate: Basic realm=\"x\"\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
            drop(stream.write_all(answer.as_bytes()));
        }
    });
    requests
}

#[test]
#[ignore = "full tier"]
fn site_web_login_is_sent_to_a_network_added_by_the_web_admin_only_after_adoption() -> Result<()> {
    let address = Ipv4Addr::new(127, 95, 1, 1);
    let port = free_udp_port(address.into())?;
    let listener = TcpListener::bind((address, 0))?;
    let web_port = listener.local_addr()?.port();
    let requests = demand_login(listener);
    // The printer has no counters over SNMP, so the node requests its web pages.
    let objects = "1.3.6.1.2.1.1.1.0|4|HP ETHERNET MULTI-ENVIRONMENT\n1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.11.2.3.9.1\n\
        1.3.6.1.2.1.25.3.2.1.2.1|6|1.3.6.1.2.1.25.3.1.5\n1.3.6.1.2.1.25.3.2.1.3.1|4|HP LaserJet M404\n\
        1.3.6.1.2.1.43.5.1.1.17.1|4|PHB1234567";
    let _printer =
        quire_tests::snmprec_agent::SnmprecAgent::start((address, port).into(), "public", objects)?;

    let mut cluster = TestCluster::start(&["n1"])?;
    cluster.start_admin()?;
    cluster.enroll("acme")?;
    cluster.apply(&format!(
        "[discovery]\nlocal = false\nport = {port}\n[http]\nports = [{web_port}]\nchromium = false\n\
         [[http_login]]\nsegment = \"127.95.0.0/16\"\nuser = \"viewer\"\npassword = \"{SITE_SECRET}\"\n"
    ))?;

    job(&cluster, "[discovery]\nsegments = [\"127.95.1.1\"]\n", &["--merge"], "done")?;
    await_devices(&cluster, 1)?;
    cluster.quire_any(&["read", "PHB1234567", "--wait"])?.ok()?;
    let before = requests.lock().unwrap().clone();
    ensure!(before.contains("get /") && !before.contains("authorization:"), "{before}");

    cluster.quire_any(&["settings", "adopt"])?.ok()?;
    wait("the login", TRANSITION_TIMEOUT, || {
        cluster.quire_any(&["read", "PHB1234567", "--wait"])?.ok()?;
        ensure!(requests.lock().unwrap().contains("authorization:"), "not offered");
        Ok(())
    })?;
    cluster.finish()
}

#[test]
#[ignore = "full tier"]
fn outside_working_hours_a_printer_is_read_only_on_request_and_is_not_silent() -> Result<()> {
    let base = Ipv4Addr::new(127, 96, 0, 1);
    let port = free_udp_port(base.into())?;
    let printer = one_printer(base, port, "public", 1)?;
    let cluster = TestCluster::start(&["n1"])?;

    // The working hours surround the present in UTC. The site's time zone is twelve hours away, so it is outside them.
    let hour = jiff::Timestamp::now().as_second() / 3_600;
    let hours = format!("daily {:02}:00-{:02}:00", (hour - 2) % 24, (hour + 3) % 24);
    let rule = |name: &str, when: &str, duration: &str| {
        format!("[[alert]]\nname = \"{name}\"\nwhen = '{when}'\nfor = \"{duration}\"\nnotify = []\n")
    };
    cluster.apply(&format!(
        "[discovery]\nsegments = [\"{base}\"]\nlocal = false\nport = {port}\ntime_zone = \"Etc/GMT-12\"\n\
         [metering]\nevery = \"10s\"\nhours = \"{hours}\"\n[http]\nports = []\nchromium = false\n\
         [alerts]\nbuiltin = false\n{}{}",
        rule("silent", "device.silent_for > 1s", "0s"),
        rule("more than a period has passed", "counters.total >= 0", "13s"),
    ))?;

    let id = await_devices(&cluster, 1)?[0]["id"].as_str().context("an id")?.to_owned();
    let received = printer.counts()[0].received;
    let alerts = wait("more than a period", TRANSITION_TIMEOUT, || {
        let alerts = cluster.list(&["alerts"])?;
        ensure!(!alerts.is_empty(), "no alert yet");
        Ok(alerts)
    })?;
    ensure!(alerts.len() == 1 && alerts[0]["rule"] != "silent", "{alerts:?}");
    ensure!(printer.counts()[0].received == received, "the printer was contacted");
    cluster.quire_any(&["read", &id, "--wait"])?.ok()?;

    let readings = cluster.list(&["readings"])?.len();
    run_settings(&cluster, "apply", "[discovery]\ntime_zone = \"UTC\"\n", &["--merge"])?.ok()?;
    wait("a scheduled read", TRANSITION_TIMEOUT, || {
        ensure!(cluster.list(&["readings"])?.len() > readings, "none yet");
        Ok(())
    })?;
    cluster.finish()
}

#[test]
#[ignore = "full tier"]
fn settings_and_listings_survive_a_shell_that_decodes_in_a_code_page() -> Result<()> {
    let mut cluster = TestCluster::start(&["n1"])?;
    let network = "[discovery]\nlocal = false\nsegments = [{ prefix = '127.93.9.1/32', name = 'Büro' }]\n";
    let text = [network, &community("hush")].concat();
    cluster.apply(&text)?;
    cluster.start_admin()?;
    cluster.enroll("acme")?;

    let reported =
        wait("the site's report", TRANSITION_TIMEOUT, || cluster.quire_admin(&["settings", "acme"])?.ok())?;
    for shown in [&show_settings(&cluster)?, &reported] {
        ensure!(shown.contains(r#"community = "\u2026""#), "{shown}");
    }

    let file = cluster.scratch("output").display().to_string();
    for command in [&["settings", "show"][..], &["settings", "history", "--format=csv"]] {
        let output = cluster.quire_any(&[command, &["--output", &file]].concat())?;
        ensure!(output.code == 0 && output.stdout.is_empty(), "{output:?}");
        ensure!(std::fs::read_to_string(&file)? == cluster.quire_any(command)?.stdout);
    }
    let before = std::fs::read(&file)?;
    let failed = cluster.quire_any(&["settings", "rollback", "99", "--output", &file])?;
    ensure!(failed.code == 1 && std::fs::read(&file)? == before, "{failed:?}");

    for garbled in [reported.replace(r"\u2026", "ÔÇŽ"), reported.replace('ü', "├╝")] {
        let path = write_change_file(&cluster, &garbled)?;
        for output in [
            cluster.quire_any(&["settings", "apply", &path])?,
            cluster.programs().quire(&["settings", "validate", &path])?,
            cluster.quire_admin(&["job", "acme", "settings", &path])?,
        ] {
            ensure!(output.code == 1 && output.stderr.contains("code page"), "{output:?}");
        }
    }
    job(&cluster, &reported.replace(r"\u2026", "...@snmp[1].community"), &[], "done")?;
    ensure_in_force(&cluster, &text)?;
    cluster.finish()
}
