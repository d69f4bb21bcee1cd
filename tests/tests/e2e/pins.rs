//! End-to-end test of certificate pinning for a device's web server.
//!
//! The certificate is pinned on first contact. The pin survives the death of the node, and only the operator
//! can reset it. The server is OpenSSL's; without `openssl` the test is skipped.

use anyhow::{Context, Result, ensure};
use quire_test_support::{Need, skip};
use quire_tests::cluster::{COMMAND_TIMEOUT, TestCluster, settings};
use quire_tests::fleet::{Fleet, FleetSpec};
use quire_tests::process::{ChildProcess, free_tcp_port, free_udp_port, run, wait};
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Timeout for a sweep and a few reads, on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(180);

const OPENSSL: &str = "/usr/bin/openssl";

const PROFILE: &str = r#"//! name: asks-a-page
//! version: 1
//! match: object-id 1.3.6.1
let status = 0;
try { status = http_get("/").status; } catch { }
log("" + status);
"#;

#[test]
#[ignore = "full tier"]
fn device_certificate_pin_survives_a_restart_and_only_the_operator_resets_it() {
    if !Path::new(OPENSSL).is_file() {
        return skip(Need::Tool, "openssl is not installed");
    }
    scenario().unwrap();
}

/// The files of a key and a certificate, and the certificate's fingerprint as Quire writes it.
struct Identity {
    key: PathBuf,
    certificate: PathBuf,
    fingerprint: String,
}

impl Identity {
    fn make(cluster: &TestCluster, name: &str) -> Result<Identity> {
        let key = cluster.scratch(&format!("{name}.key"));
        let certificate = cluster.scratch(&format!("{name}.crt"));
        let key_arg = key.display().to_string();
        let certificate_arg = certificate.display().to_string();

        let new = ["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "30", "-subj", "/CN=printer"];
        let args = [&new[..], &["-keyout", &key_arg, "-out", &certificate_arg]].concat();
        run(Path::new(OPENSSL), &args, COMMAND_TIMEOUT)?.ok()?;

        let args = ["x509", "-in", &certificate_arg, "-noout", "-fingerprint", "-sha256"];
        let printed = run(Path::new(OPENSSL), &args, COMMAND_TIMEOUT)?.ok()?;
        let (_, digits) = printed.trim().split_once('=').context("no fingerprint")?;
        let fingerprint = format!("sha256:{}", digits.replace(':', "").to_lowercase());
        Ok(Identity { key, certificate, fingerprint })
    }

    fn serve(&self, cluster: &TestCluster, address: &str) -> Result<ChildProcess> {
        let key = self.key.display().to_string();
        let certificate = self.certificate.display().to_string();
        let args = ["s_server", "-accept", address, "-key", &key, "-cert", &certificate, "-www", "-quiet"];
        ChildProcess::start("openssl", Path::new(OPENSSL), &args, &cluster.scratch("openssl.log"))
    }
}

fn pinned(cluster: &TestCluster) -> Result<String> {
    let devices = cluster.list(&["devices"])?;
    let id = devices.first().and_then(|device| device["id"].as_str()).context("no device")?;
    let shown = cluster.list(&["device", "show", id])?;
    Ok(shown[0]["certificate"].as_str().unwrap_or_default().to_owned())
}

fn await_pin(cluster: &TestCluster, wanted: &Identity) -> Result<()> {
    wait("the certificate to be pinned", TIMEOUT, || {
        let found = pinned(cluster)?;
        ensure!(found == wanted.fingerprint, "it is {found:?}, not {}", wanted.fingerprint);
        Ok(())
    })
}

fn scenario() -> Result<()> {
    let base = Ipv4Addr::new(127, 52, 0, 1);
    let port = free_udp_port(base.into())?;
    let fleet = Fleet::start(&FleetSpec { base, port, printers: 1, others: 0, ..FleetSpec::default() })?;
    let device = fleet.printers().next().context("no printer")?.address;
    let web = free_tcp_port(IpAddr::V4(device))?;
    let mut cluster = TestCluster::start(&["n1"])?;
    let first = Identity::make(&cluster, "first")?;
    let second = Identity::make(&cluster, "second")?;
    let address = format!("{device}:{web}");
    let mut server = first.serve(&cluster, &address)?;

    let file = cluster.scratch("profile.rhai");
    std::fs::write(&file, PROFILE).context("write the profile")?;
    cluster.quire_any(&["script", "put", file.to_str().context("a path")?, "--now"])?.ok()?;
    let ports = format!("[http]\nports = [{web}]\n");
    cluster.apply(&settings(&["127.52.0.0/30"], port, 500).replace("[http]\n", &ports))?;
    await_pin(&cluster, &first)?;

    // The server gets another certificate and the node restarts. The first certificate stays pinned.
    server.kill();
    let _server = second.serve(&cluster, &address)?;
    cluster.kill("n1")?;
    cluster.restart("n1")?;

    let log = cluster.log_of("n1");
    wait("the node to meet the other certificate", TIMEOUT, || {
        let text = std::fs::read_to_string(&log).context("read the log")?;
        ensure!(text.contains(&second.fingerprint), "it has not met {}", second.fingerprint);
        Ok(())
    })?;
    let kept = pinned(&cluster)?;
    ensure!(kept == first.fingerprint, "{kept} is pinned, not {}", first.fingerprint);

    // After the operator resets the pin, the next certificate is pinned.
    let devices = cluster.list(&["devices"])?;
    let id = devices[0]["id"].as_str().context("no id")?;
    cluster.quire_any(&["device", "set", id, "certificate="])?.ok()?;
    await_pin(&cluster, &second)?;
    cluster.finish()
}
