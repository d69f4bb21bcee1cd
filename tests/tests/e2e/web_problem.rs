//! Test of the notice about a web server whose TLS is too old: in `discover`, on the device and in `doctor`.
//!
//! The server is OpenSSL's; without `openssl` the test is skipped.

use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quire_test_support::{Need, skip};
use quire_tests::cluster::{COMMAND_TIMEOUT, TestCluster, settings};
use quire_tests::process::{ChildProcess, free_tcp_port, http_get, run, wait};
use quire_tests::snmprec_agent::SnmprecAgent;
use serde_json::Value;

/// Timeout for a sweep and a few reads, on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);
const OPENSSL: &str = "/usr/bin/openssl";
const HOST: Ipv4Addr = Ipv4Addr::new(127, 74, 0, 1);

/// An HP that reports no supplies over SNMP, so the node requests its web pages.
const OBJECTS: &str = "1.3.6.1.2.1.1.1.0|4|HP ETHERNET MULTI-ENVIRONMENT\n1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.11.2.3.9.1\n\
    1.3.6.1.2.1.43.5.1.1.17.1|4|PHC7654321\n1.3.6.1.2.1.43.10.2.1.4.1.1|65|710";

#[test]
#[ignore = "full tier"]
fn outdated_printer_tls_is_reported_once_in_each_view_until_it_is_fixed() -> Result<()> {
    if !Path::new(OPENSSL).is_file() {
        skip(Need::Tool, "openssl is not installed");
        return Ok(());
    }

    let agent = SnmprecAgent::start(SocketAddr::from((HOST, 0)), "public", OBJECTS)?;
    let web = free_tcp_port(HOST.into())?;
    let cluster = TestCluster::start(&["n1"])?;
    let certificate = ServerCertificate::create(&cluster)?;
    let mut old = certificate.serve(&cluster, web, "-tls1", "AES128-SHA:@SECLEVEL=0")?;

    let problem = discover_problem(&cluster, agent.address, web)?;

    let ports = format!("[http]\nports = [{web}]\n");
    cluster.apply(&settings(&["127.74.0.1/32"], agent.address.port(), 500).replace("[http]\n", &ports))?;
    let await_problem = |wanted: Value| {
        wait("the device's problem to change", TIMEOUT, || {
            let devices = cluster.list(&["devices"])?;
            ensure!(devices.len() == 1 && devices[0]["web_problem"] == wanted, "{devices:?}");
            Ok(devices[0]["id"].as_str().context("no id")?.to_owned())
        })
    };
    let findings = || -> Result<Vec<Value>> {
        let output = cluster.quire_any(&["doctor", "--format", "json"])?;
        let all = output.stdout.lines().map(serde_json::from_str).collect::<Result<Vec<Value>, _>>()?;
        Ok(all.into_iter().filter(|finding| finding["check"] == "web-pages").collect())
    };

    let id = await_problem(problem.as_str().into())?;
    let found = findings()?;
    ensure!(
        found.len() == 1 && found[0]["fix"] == problem && found[0]["what"].to_string().contains(&id),
        "{found:?}"
    );

    let shown = cluster.quire_any(&["device", "show", &id])?.ok()?;
    ensure!(shown.matches(&problem).count() == 1, "{shown}");
    let (_, page) = http_get(cluster.node("n1")?.console, &format!("/devices/{id}"))?;
    let longest =
        problem.split(['\'', '"', '&', '<', '>']).max_by_key(|part| part.len()).context("no text")?;
    ensure!(page.matches(longest).count() == 1, "{page}");

    old.kill();
    // Only the system's TLS library has this suite.
    let _new = certificate.serve(&cluster, web, "-tls1_2", "AES128-GCM-SHA256")?;
    cluster.quire_any(&["read", &id])?.ok()?;
    await_problem(Value::Null)?;
    ensure!(findings()?.is_empty(), "doctor still names it");
    cluster.finish()
}

/// Returns the web problem that `quire discover` lists. It must also print it exactly once on stderr.
fn discover_problem(cluster: &TestCluster, agent: SocketAddr, web_port: u16) -> Result<String> {
    let target = agent.to_string();
    let port = web_port.to_string();
    let args = ["discover", &target, "--http-port", &port, "--no-ipp", "--format", "json"];
    let output = cluster.programs().quire(&args)?;

    let devices = output.clone().json()?;
    let problem = devices[0]["web_problem"].as_str().with_context(|| format!("{output:?}"))?;
    ensure!(problem.contains("TLS") && output.stderr.matches(problem).count() == 1, "{output:?}");
    Ok(problem.to_owned())
}

/// The paths of a self-signed certificate and its key.
struct ServerCertificate {
    key: String,
    certificate: String,
}

impl ServerCertificate {
    fn create(cluster: &TestCluster) -> Result<Self> {
        let key = cluster.scratch("key").display().to_string();
        let certificate = cluster.scratch("certificate").display().to_string();

        let request = ["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=printer"];
        let args = [&request[..], &["-keyout", &key, "-out", &certificate]].concat();
        run(Path::new(OPENSSL), &args, COMMAND_TIMEOUT)?.ok()?;
        Ok(ServerCertificate { key, certificate })
    }

    /// Starts a server that offers only this TLS `version` and `cipher`, and waits until it listens.
    fn serve(&self, cluster: &TestCluster, port: u16, version: &str, cipher: &str) -> Result<ChildProcess> {
        let address = format!("{HOST}:{port}");
        let listen = ["s_server", "-accept", &address, "-key", &self.key, "-cert", &self.certificate];
        let args = [&listen[..], &["-www", "-quiet", version, "-cipher", cipher]].concat();

        let server =
            ChildProcess::start("openssl", Path::new(OPENSSL), &args, &cluster.scratch("openssl.log"))?;
        wait("the web server", TIMEOUT, || Ok(TcpStream::connect((HOST, port))?))?;
        Ok(server)
    }
}
