//! Test of the exposure report, with net-snmp's agent and OpenSSL's server: on a node, at the Web Admin, and printed.
//!
//! It is skipped without `snmpd` or `openssl`, and leaves out the browser without Chromium.

use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use quire_test_support::{Need, skip};
use quire_tests::browser::TestBrowser;
use quire_tests::cluster::{TestCluster, settings};
use quire_tests::process::{ChildProcess, free_tcp_port, free_udp_port, http_get, wait};
use quire_tests::website::Website;
use quire_tests::world::Snmpd;
use serde_json::Value;

/// Timeout for a sweep and a few reads, on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);
const OPENSSL: &str = "/usr/bin/openssl";

const fn host(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(127, 146, 0, number)
}

/// Starts an HP that reports no supplies over SNMP, so the node requests its web pages. Its serial number is
/// `PHC700000` followed by `number`.
fn start_printer(number: u8, port: u16, firmware: &str) -> Result<Snmpd> {
    let objects = format!(
        "sysDescr HP ETHERNET MULTI-ENVIRONMENT\nsysObjectID .1.3.6.1.4.1.11.2.3.9.1\n\
         override .1.3.6.1.4.1.11.2.3.9.1.1.7.0 octet_str \"MFG:HP;MDL:HP LaserJet M404;\"\n\
         override .1.3.6.1.4.1.11.2.3.9.4.2.1.1.3.6.0 octet_str {firmware}\n\
         override .1.3.6.1.2.1.43.5.1.1.17.1 octet_str PHC700000{number}\n\
         override .1.3.6.1.2.1.43.10.2.1.3.1.1 integer 7\noverride .1.3.6.1.2.1.43.10.2.1.4.1.1 counter 812\n\
         view printer included .1.3.6.1.2.1.1\nview printer included .1.3.6.1.2.1.43\n\
         view printer included .1.3.6.1.4.1.11\n"
    );
    Snmpd::start_with(SocketAddr::from((host(number), port)), &objects)
}

/// Serves one version of TLS, with a certificate that is valid until `year` begins.
fn serve_tls(cluster: &TestCluster, at: SocketAddr, version: &str, year: i32) -> Result<ChildProcess> {
    let key = rcgen::KeyPair::generate()?;
    let mut params = rcgen::CertificateParams::default();
    params.not_after = rcgen::date_time_ymd(year, 1, 1);
    let file = cluster.scratch(&format!("{}.pem", at.ip()));
    std::fs::write(&file, params.self_signed(&key)?.pem() + key.serialize_pem().as_str())?;

    let accept = at.to_string();
    let file = file.display().to_string();
    let ciphers = "DEFAULT:@SECLEVEL=0";
    let args =
        ["s_server", "-accept", &accept, "-cert", &file, "-www", "-quiet", version, "-cipher", ciphers];
    let log = cluster.scratch(&format!("openssl-{}.log", at.ip()));
    let server = ChildProcess::start("openssl", Path::new(OPENSSL), &args, &log)?;
    wait("the web server", TIMEOUT, || Ok(TcpStream::connect(at)?))?;
    Ok(server)
}

fn text<'v>(line: &'v Value, key: &str) -> &'v str {
    line[key].as_str().unwrap_or_default()
}

/// Waits until a listing has exactly these findings, each as the printer's number and the finding.
fn await_findings(list: impl Fn() -> Result<Vec<Value>>, wanted: &[&str]) -> Result<Vec<Value>> {
    wait("the findings", TIMEOUT, || {
        let lines = list()?;
        let name = |line: &Value| {
            format!("{} {}", text(line, "serial").replace("PHC700000", ""), text(line, "finding"))
        };
        let mut found: Vec<String> = lines.iter().map(name).collect();
        found.sort();
        ensure!(found == wanted, "{found:?}");
        ensure!(
            lines.iter().all(|line| line["device"].is_string() && line["remedy"].is_string()),
            "{lines:?}"
        );
        Ok(lines)
    })
}

fn await_events(cluster: &TestCluster, kind: &str, count: usize) -> Result<()> {
    wait("the events", TIMEOUT, || {
        let events = cluster.list(&["events"])?;
        ensure!(events.iter().filter(|event| event["kind"] == kind).count() == count, "{events:?}");
        Ok(())
    })
}

fn check_pages(browser: Option<&TestBrowser>, console: SocketAddr, name: &str) -> Result<()> {
    let (status, file) = http_get(console, "/exposure?format=csv&q=expired")?;
    ensure!(status == 200 && file.contains("finding,detail,remedy"), "{file}");
    ensure!(file.contains("expired on 2020-01-01") && !file.contains("snmp-public"), "{file}");

    let Some(browser) = browser else { return Ok(()) };
    browser.goto(&format!("http://{console}/devices"));
    browser.click("Exposure");
    browser.wait_for_text("Web pages without TLS");
    browser.inspect(name);

    let printed = browser.printout(name);
    for wanted in ["Expired certificate", "Install a new certificate", "PHC7000002", "The report covers"] {
        ensure!(printed.contains(wanted), "{wanted} is not in {printed}");
    }
    ensure!(!printed.contains("Download as CSV"), "{printed}");
    Ok(())
}

#[test]
#[ignore = "full tier"]
fn exposure_findings_open_and_close_and_reach_the_web_admin_only_with_consent() -> Result<()> {
    if Snmpd::program().is_none() || !Path::new(OPENSSL).is_file() {
        skip(Need::Tool, "snmpd or openssl is not installed");
        return Ok(());
    }
    let port = free_udp_port(host(1).into())?;
    let tls_port = free_tcp_port(host(2).into())?;
    let _printers =
        [start_printer(1, port, "FW2")?, start_printer(2, port, "FW2")?, start_printer(3, port, "FW1")?];

    let mut cluster = TestCluster::start(&["n1", "n2"])?;
    let plain = Website::start(host(1), &[])?;
    let mut expired = serve_tls(&cluster, (host(2), tls_port).into(), "-tls1_2", 2020)?;
    let _old = serve_tls(&cluster, (host(3), tls_port).into(), "-tls1", 2120)?;

    let ports = format!("[http]\nports = [{}, {tls_port}]\n", plain.port());
    let initial_settings = settings(&["127.146.0.0/29"], port, 500).replace("[http]\n", &ports);
    cluster.apply(&initial_settings)?;
    let all = [
        "1 no-tls",
        "1 snmp-public",
        "1 snmp-v1-v2c",
        "2 expired-certificate",
        "2 snmp-public",
        "2 snmp-v1-v2c",
        "3 firmware-differs",
        "3 old-tls",
        "3 snmp-public",
        "3 snmp-v1-v2c",
    ];

    await_findings(|| cluster.list_of("n2", &["exposure"]), &all)?;
    await_findings(|| cluster.list_of("n1", &["exposure"]), &all)?;
    await_events(&cluster, "exposure-opened", all.len())?;
    let (_, sorted) = http_get(cluster.node("n1")?.console, "/exposure?format=csv&sort=address&desc=true")?;
    ensure!(
        sorted.find("PHC7000003") < sorted.find("PHC7000001") && sorted.contains("PHC7000003"),
        "{sorted}"
    );

    let browser = TestBrowser::start();
    check_pages(browser.as_ref(), cluster.node("n1")?.console, "exposure-node")?;

    cluster.start_admin()?;
    cluster.enroll("plant")?;
    let admin = cluster.admin().context("no Web Admin")?.console;
    wait("a report without findings", TIMEOUT, || {
        let status: Value = serde_json::from_str(&cluster.quire_admin(&["report", "plant"])?.ok()?)?;
        let report = &status["report"];
        ensure!(report["nodes"].is_array() && report["exposure"].is_null(), "{report}");
        Ok(())
    })?;
    let sent = || cluster.admin_list("exposure");
    ensure!(sent()?.is_empty());

    let hidden = initial_settings.replace("[discovery]\n", "[discovery]\nhide = [\"127.146.0.3\"]\n");
    let privacy = "[privacy]\nmask = [\"address\", \"location\"]\n";
    cluster.apply(&format!("{hidden}{privacy}send_exposure = true\n"))?;

    await_findings(sent, &all[..6])?;
    wait("the Web Admin to forget the masked values", TIMEOUT, || {
        let lines = sent()?;
        ensure!(
            lines.iter().all(|line| line["site"] == "plant" && line["customer"].is_string()),
            "{lines:?}"
        );
        let shown = Value::from(lines).to_string();
        ensure!(!shown.contains("127.146.") && !shown.contains("bench"), "{shown}");
        Ok(())
    })?;
    check_pages(browser.as_ref(), admin, "exposure-admin")?;

    // The site follows the remedies for SNMP and the certificate, and switches off the pages without TLS.
    drop(plain);
    expired.kill();
    let _renewed = serve_tls(&cluster, (host(2), tls_port).into(), "-tls1_2", 2120)?;
    let community = "[[snmp]]\nversion = \"2c\"\ncommunity = \"public\"\n";
    let remedied = format!("{}{privacy}", hidden.replace(community, &Snmpd::user(Snmpd::AUTH)));
    cluster.apply(&format!("{remedied}[exposure]\ncheck = true\n"))?;

    // The printers still answer `public`, although it is no longer used to read them.
    let open = [&all[1..3], &all[4..]].concat();
    await_findings(|| cluster.list(&["exposure"]), &open)?;
    await_events(&cluster, "exposure-closed", 2)?;
    wait("the Web Admin to forget the findings", TIMEOUT, || {
        let (_, page) = http_get(admin, "/exposure")?;
        ensure!(page.contains("No site sends its security findings"), "{page}");
        Ok(())
    })?;
    cluster.finish()
}
