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

/// An HP without supplies, so its pages are asked for.
const OBJECTS: &str = "1.3.6.1.2.1.1.1.0|4|HP ETHERNET MULTI-ENVIRONMENT\n1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.11.2.3.9.1\n\
    1.3.6.1.2.1.43.5.1.1.17.1|4|PHC7654321\n1.3.6.1.2.1.43.10.2.1.4.1.1|65|710";

#[test]
fn old_tls_is_reported_once_and_until_it_is_fixed() -> Result<()> {
    if !Path::new(OPENSSL).is_file() {
        skip(Need::Tool, "openssl is not installed");
        return Ok(());
    }
    let agent = SnmprecAgent::start(SocketAddr::from((HOST, 0)), "public", OBJECTS)?;
    let web = free_tcp_port(HOST.into())?;
    let cluster = TestCluster::start(&["n1"])?;
    let (key, certificate) = (cluster.scratch("key"), cluster.scratch("certificate"));
    let (key, certificate) = (key.display().to_string(), certificate.display().to_string());
    let new = [
        "req",
        "-x509",
        "-newkey",
        "rsa:2048",
        "-nodes",
        "-subj",
        "/CN=printer",
        "-keyout",
        &key,
        "-out",
        &certificate,
    ];
    run(Path::new(OPENSSL), &new, COMMAND_TIMEOUT)?.ok()?;
    let serve = |cipher: &str| -> Result<ChildProcess> {
        let at = format!("{HOST}:{web}");
        let args = [
            "s_server",
            "-accept",
            &at,
            "-key",
            &key,
            "-cert",
            &certificate,
            "-www",
            "-quiet",
            "-tls1_2",
            "-cipher",
            cipher,
        ];
        let server =
            ChildProcess::start("openssl", Path::new(OPENSSL), &args, &cluster.scratch("openssl.log"))?;
        wait("the web server", TIMEOUT, || Ok(TcpStream::connect((HOST, web))?))?;
        Ok(server)
    };
    let mut old = serve("AES128-SHA")?;

    let (target, port) = (agent.address.to_string(), web.to_string());
    let said = cluster.programs().quire(&[
        "discover",
        &target,
        "--http-port",
        &port,
        "--no-ipp",
        "--format",
        "json",
    ])?;
    let problem =
        said.clone().json()?[0]["web_problem"].as_str().with_context(|| format!("{said:?}"))?.to_owned();
    ensure!(problem.contains("TLS") && said.stderr.matches(&problem).count() == 1, "{said:?}");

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
        let said = cluster.quire_any(&["doctor", "--format", "json"])?;
        let all = said.stdout.lines().map(serde_json::from_str).collect::<Result<Vec<Value>, _>>()?;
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
    let _new = serve("ECDHE-RSA-AES128-GCM-SHA256")?;
    cluster.quire_any(&["read", &id])?.ok()?;
    await_problem(Value::Null)?;
    ensure!(findings()?.is_empty(), "doctor still names it");
    cluster.finish()
}
