//! End-to-end test of support bundles, made on site and through the Web Admin, and of the Web Admin's other
//! jobs.
//!
//! The test plants secrets everywhere. None of them may appear in a bundle, in the stored tables or in a log.

use anyhow::{Context, Result, ensure};
use quire_tests::cluster::{TRANSITION_TIMEOUT, TestCluster};
use quire_tests::fleet::{Fleet, FleetSpec};
use quire_tests::process::{free_udp_port, wait};
use serde_json::Value;
use std::collections::BTreeMap;
use std::io::Read;
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

const PRINTERS: usize = 6;
const COMMUNITY: &str = "c0mmunity-hidden";
const SETTINGS_SECRETS: [&str; 6] = [
    COMMUNITY,
    "auth-pass-hidden",
    "priv-pass-hidden",
    "login-pass-hidden",
    "hook-path-hidden",
    "mail-pass-hidden",
];

/// The tables store the settings text with its comments, so these may appear there.
const STORED_COMMENTS: [&str; 1] = ["comment-hidden"];

/// Returns a bundle's files by name, and the whole decompressed archive.
pub(crate) fn unpack(file: &Path) -> Result<(BTreeMap<String, String>, Vec<u8>)> {
    let mut raw = Vec::new();
    zstd::Decoder::new(std::fs::File::open(file)?)?.read_to_end(&mut raw)?;

    let mut files = BTreeMap::new();
    for entry in tar::Archive::new(raw.as_slice()).entries()? {
        let mut entry = entry?;
        let name = entry.path()?.display().to_string();
        let mut text = String::new();
        entry.read_to_string(&mut text).with_context(|| format!("read {name}"))?;
        files.insert(name.strip_prefix("quire-bundle/").context("its root")?.to_owned(), text);
    }
    Ok((files, raw))
}

fn contains_bytes(bytes: &[u8], needle: &[u8]) -> bool {
    bytes.windows(needle.len()).any(|window| window == needle)
}

/// Fails if the secret occurs, either raw or in an encoding that files and texts use for bytes.
fn ensure_absent(bytes: &[u8], place: &str, secret: &[u8]) -> Result<()> {
    let forms = [
        secret.to_vec(),
        data_encoding::HEXLOWER.encode(secret).into_bytes(),
        data_encoding::HEXUPPER.encode(secret).into_bytes(),
        data_encoding::BASE64_NOPAD.encode(secret).into_bytes(),
        data_encoding::BASE64URL_NOPAD.encode(secret).into_bytes(),
    ];
    for form in forms {
        ensure!(!contains_bytes(bytes, &form), "{place} holds {}", String::from_utf8_lossy(&form));
    }
    Ok(())
}

struct Site {
    cluster: TestCluster,
    _fleet: Fleet,
    segment: String,
    /// Everything that must not appear in a bundle, a table or a log.
    secrets: Vec<Vec<u8>>,
}

fn settings(segment: &str, port: u16, hide: &str) -> String {
    format!(
        "# written by hand: comment-hidden\n[discovery]\nsegments = [\"{segment}\"]\nlocal = false\nport = {port}\nrate = 1000\n\
         hide = [\"{hide}\"]\n[metering]\nevery = \"10s\"\n[[snmp]]\nversion = \"2c\"\ncommunity = \"{COMMUNITY}\"\n\
         [[snmp]]\nversion = \"3\"\nuser = \"meter\"\nauth = \"sha256\"\nauth_pass = \"{}\"\npriv = \"aes\"\npriv_pass = \"{}\"\n\
         permission = \"granted by this test\"\n[[http_login]]\nsegment = \"{segment}\"\nuser = \"viewer\"\npassword = \"{}\"\n\
         [[alert]]\nname = \"low\"\nwhen = 'supply.percent < 1'\nnotify = [\"webhook:https://hooks.invalid/{}?q=1\"]\n\
         [mail]\nrelay = \"smtps://relay.invalid\"\nfrom = \"quire@example.org\"\nuser = \"quire\"\npassword = \"{}\"\n\
         [http]\nports = []\nchromium = false\n[upstream]\nmode = \"service\"\n",
        SETTINGS_SECRETS[1],
        SETTINGS_SECRETS[2],
        SETTINGS_SECRETS[3],
        SETTINGS_SECRETS[4],
        SETTINGS_SECRETS[5]
    )
}

fn start_site() -> Result<Site> {
    let base = Ipv4Addr::new(127, 29, 0, 1);
    let port = free_udp_port(base.into())?;
    let spec = FleetSpec {
        base,
        port,
        printers: PRINTERS,
        others: 0,
        community: COMMUNITY.to_owned(),
        ..FleetSpec::default()
    };
    let fleet = Fleet::start(&spec)?;

    let mut cluster = TestCluster::start(&["n1"])?;
    cluster.start_admin()?;
    cluster.enroll("acme")?;

    let mut secrets: Vec<Vec<u8>> = SETTINGS_SECRETS.iter().map(|text| text.as_bytes().to_vec()).collect();
    secrets.push(b"comment-hidden".to_vec());
    let segment = "127.29.0.0/28".to_owned();
    // One printer is hidden from the Web Admin.
    cluster.apply(&settings(&segment, port, "127.29.0.1/32"))?;

    let token = cluster.token()?;
    let api = cluster.quire_any(&["api-token", "create", "--role", "admin"])?.ok()?;
    let api = api.lines().last().context("no token")?.trim().to_owned();
    let api_secret = api.split_once('.').context("a token")?.1.to_owned();
    secrets.extend([token.into_bytes(), api.into_bytes(), api_secret.into_bytes()]);
    let code = std::fs::read_to_string(cluster.scratch("enrolment.code"))?;
    secrets.push(code.trim().as_bytes().to_vec());

    wait("every printer to be read", TRANSITION_TIMEOUT, || {
        let devices = cluster.list(&["devices"])?;
        let read = devices.iter().filter(|device| device["metered_at"].is_string()).count();
        ensure!(read == PRINTERS, "{read} of {PRINTERS}");
        Ok(())
    })?;
    Ok(Site { cluster, _fleet: fleet, segment, secrets })
}

impl Site {
    /// The serial numbers and MAC addresses of the devices.
    fn device_identifiers(&self) -> Result<Vec<String>> {
        let devices = self.cluster.list(&["devices"])?;
        let text = |device: &Value, key: &str| device[key].as_str().map(ToOwned::to_owned);
        let identifiers: Vec<String> = devices
            .iter()
            .flat_map(|device| ["serial", "mac"].map(|key| text(device, key)))
            .flatten()
            .collect();
        ensure!(identifiers.len() >= PRINTERS, "the fleet reports no serial numbers");
        Ok(identifiers)
    }

    fn keys(&self) -> Result<Vec<(String, Vec<u8>)>> {
        let data = &self.cluster.node("n1")?.data;
        let read = |name: &str| {
            Ok((name.to_owned(), std::fs::read(data.join(name)).with_context(|| name.to_owned())?))
        };
        ["node.key", "cluster.key", "upstream.key"].into_iter().map(read).collect()
    }

    fn ensure_no_secrets(&self, bytes: &[u8], place: &str) -> Result<()> {
        self.ensure_no_secrets_except(bytes, place, &[])
    }

    /// Fails if `bytes` contains one of the node's private keys, or a secret that is not in `allowed`.
    fn ensure_no_secrets_except(&self, bytes: &[u8], place: &str, allowed: &[&str]) -> Result<()> {
        let is_allowed = |secret: &[u8]| allowed.iter().any(|text| text.as_bytes() == secret);
        for secret in self.secrets.iter().filter(|secret| !is_allowed(secret.as_slice())) {
            ensure_absent(bytes, place, secret)?;
        }

        for (name, key) in self.keys()? {
            ensure_absent(bytes, &format!("{place}: {name}"), &key)?;
            // RFC 5915: within PKCS#8, the private key is an octet string of length 32. The public key after it is no
            // secret.
            if let Some(at) = key.windows(2).position(|mark| mark == [0x04, 0x20]) {
                let inner = key.get(at + 2..at + 34).context("a short key")?;
                ensure_absent(bytes, &format!("{place}: the number in {name}"), inner)?;
            }
        }
        Ok(())
    }
}

fn check_bundle_made_on_site(site: &Site) -> Result<()> {
    let cluster = &site.cluster;
    let identifiers = site.device_identifiers()?;
    let file = cluster.scratch("support.tar.zst");
    let path = file.display().to_string();

    let output = cluster.quire_any(&["bundle", &path])?;
    ensure!(output.code == 0 && output.stderr.contains("devices.jsonl"), "{output:?}");
    ensure!(std::fs::metadata(&file)?.permissions().mode() & 0o777 == 0o600, "others may read it");

    let (files, raw) = unpack(&file)?;
    site.ensure_no_secrets(&raw, "the bundle")?;
    for identifier in &identifiers {
        ensure!(!contains_bytes(&raw, identifier.as_bytes()), "the bundle holds {identifier}");
    }
    check_bundle_contents(site, &files)?;

    let again = cluster.quire_any(&["bundle", &path])?;
    ensure!(again.code == 1 && again.stderr.contains("--force"), "{again:?}");

    cluster.quire_any(&["bundle", &path, "--force", "--with-devices"])?.ok()?;
    let (files, raw) = unpack(&file)?;
    site.ensure_no_secrets(&raw, "the bundle with devices")?;
    for identifier in &identifiers {
        ensure!(files["devices.jsonl"].contains(identifier), "{identifier} is not in it");
    }
    ensure!(!cluster.scratch("support.tar.zst.unfinished").exists());

    // Search the tables as they are on disk. The write-ahead log is not compressed.
    for entry in std::fs::read_dir(cluster.node("n1")?.data.join("db"))? {
        let path = entry?.path();
        site.ensure_no_secrets_except(&std::fs::read(&path)?, &path.display().to_string(), &STORED_COMMENTS)?;
    }
    let log = std::fs::read(cluster.log_of("n1"))?;
    site.ensure_no_secrets(&log, "the log")
}

fn check_bundle_contents(site: &Site, files: &BTreeMap<String, String>) -> Result<()> {
    // The site found no network beyond its settings, was given no script, and had no device event.
    let may_be_empty = ["segments.jsonl", "scripts.jsonl", "events.jsonl"];
    for name in [
        "version.json",
        "doctor.jsonl",
        "status.json",
        "metrics.txt",
        "log.txt",
        "settings.toml",
        "members.jsonl",
        "units.jsonl",
        "reachability.jsonl",
        "segments.jsonl",
        "audit.jsonl",
        "events.jsonl",
        "scripts.jsonl",
        "devices.jsonl",
        "counts.json",
        "manifest.json",
    ] {
        ensure!(
            files.get(name).is_some_and(|text| !text.is_empty() || may_be_empty.contains(&name)),
            "{name} is not in it, or empty"
        );
    }

    ensure!(
        files["settings.toml"].contains(&site.segment) && files["settings.toml"].contains("hooks.invalid")
    );
    ensure!(files["log.txt"].contains("started"), "{}", files["log.txt"]);

    let devices: Vec<Value> =
        files["devices.jsonl"].lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
    ensure!(devices.len() == PRINTERS && devices.iter().all(|device| device["counters"].is_object()));
    ensure!(devices.iter().all(|device| device.get("address").is_none() && device.get("serial").is_none()));
    Ok(())
}

#[derive(Debug)]
struct FinishedJob {
    id: String,
    state: String,
    /// The site's message about the result.
    detail: String,
}

fn run_job(cluster: &TestCluster, args: &[&str]) -> Result<FinishedJob> {
    let job = cluster.job("acme", args)?;
    let text = |key: &str| job[key].as_str().unwrap_or_default().to_owned();
    Ok(FinishedJob { id: text("id"), state: text("state"), detail: text("detail") })
}

/// Returns the site's message.
fn run_successful_job(cluster: &TestCluster, args: &[&str]) -> Result<String> {
    let FinishedJob { state, detail, .. } = run_job(cluster, args)?;
    ensure!(state == "done", "{args:?} ended {state}: {detail}");
    Ok(detail)
}

/// Runs the jobs `sweep`, `read`, `settings` and `service-mode`, and checks the site's message when it refuses one.
fn check_other_jobs(site: &Site) -> Result<()> {
    let cluster = &site.cluster;
    ensure!(run_successful_job(cluster, &["sweep"])?.contains("asked for a sweep"));
    ensure!(run_successful_job(cluster, &["sweep", &site.segment])?.contains("1 address range"));
    let job = run_job(cluster, &["sweep", "10.99.0.0/24"])?;
    ensure!(job.state == "failed" && job.detail.contains("10.99.0.0/24"), "{job:?}");

    // The Web Admin lists only devices that are not hidden.
    let device = cluster.admin_list("devices")?[0]["id"].as_str().context("an id")?.to_owned();
    ensure!(run_successful_job(cluster, &["read", &device])?.contains(&device));
    let job = run_job(cluster, &["read", "no-such-device"])?;
    ensure!(job.state == "failed" && job.detail.contains("no-such-device"), "{job:?}");

    let text = cluster.quire_any(&["settings", "show"])?.ok()?;
    let bad = cluster.scratch("bad.toml");
    std::fs::write(&bad, "[metering]\nevery = \"1s\"\n")?;
    let job = run_job(cluster, &["settings", &bad.display().to_string()])?;
    ensure!(job.state == "failed" && job.detail.contains("line 2"), "{job:?}");
    ensure!(cluster.quire_any(&["settings", "show"])?.ok()? == text, "bad settings changed something");

    let good = cluster.scratch("good.toml");
    let port = text.lines().find_map(|line| line.strip_prefix("port = ")).context("the port")?;
    std::fs::write(&good, settings(&site.segment, port.parse()?, "127.29.0.1/32").replace("10s", "11s"))?;
    run_successful_job(cluster, &["settings", &good.display().to_string()])?;
    ensure!(cluster.quire_any(&["settings", "show"])?.ok()?.contains("11s"));

    let await_mode = |wanted: &str| {
        wait(&format!("{wanted} mode"), TRANSITION_TIMEOUT, || {
            let rows = cluster.list(&["status"])?;
            ensure!(rows[0]["upstream"]["mode"] == wanted, "{}", rows[0]["upstream"]);
            Ok(())
        })
    };
    run_successful_job(cluster, &["service-mode", "off"])?;
    await_mode("normal")?;

    // In normal mode the next check-in may be minutes away, so the node's own settings bring service mode back.
    std::fs::write(&good, std::fs::read_to_string(&good)?.replace("service", "service\"\ncheck_in = \"10s"))?;
    cluster.apply(&std::fs::read_to_string(&good)?)?;
    run_successful_job(cluster, &["service-mode", "on"])?;
    await_mode("service")?;

    let audit = cluster.list(&["audit"])?;
    let by_admin = audit.iter().filter(|row| row["by"] == "web admin").count();
    ensure!(by_admin >= 6, "{by_admin} of the Web Admin's jobs are in the audit");
    Ok(())
}

fn check_bundle_made_through_web_admin(site: &Site) -> Result<()> {
    let cluster = &site.cluster;
    let FinishedJob { id, state, detail } = run_job(cluster, &["bundle"])?;
    ensure!(state == "done" && detail.contains("sha256:"), "{state}: {detail}");

    let listed = cluster.admin_list("bundles")?;
    ensure!(listed.len() == 1 && listed[0]["id"] == id.as_str() && listed[0]["site"] == "acme", "{listed:?}");

    let file = cluster.scratch("fetched.tar.zst");
    let path = file.display().to_string();
    cluster.quire_admin(&["bundles", "get", &id, &path])?.ok()?;
    ensure!(cluster.quire_admin(&["bundles", "get", &id, &path])?.code == 1, "it was overwritten");

    let (files, raw) = unpack(&file)?;
    site.ensure_no_secrets(&raw, "the fetched bundle")?;
    for identifier in site.device_identifiers()? {
        ensure!(!contains_bytes(&raw, identifier.as_bytes()), "the fetched bundle contains {identifier}");
    }

    // Nothing about the hidden printer leaves the site.
    ensure!(
        !contains_bytes(&raw, b"127.29.0.1:") && !contains_bytes(&raw, b"\"127.29.0.1\""),
        "a hidden address left the site"
    );
    ensure!(files["devices.jsonl"].lines().count() == PRINTERS - 1, "a hidden device left the site");

    let digest = listed[0]["sha256"].as_str().context("a hash")?;
    ensure!(detail.contains(digest), "{detail} is not of {digest}");
    ensure!(cluster.list(&["audit"])?.iter().any(|row| row["what"] == "asked for a support bundle"));
    Ok(())
}

/// Without a running node, the bundle is made from the data directory.
fn check_bundle_of_stopped_node(mut site: Site) -> Result<()> {
    site.cluster.stop("n1")?;
    let file = site.cluster.scratch("stopped.tar.zst");
    let output = site.cluster.quire("n1", &["bundle", &file.display().to_string()])?;
    ensure!(output.code == 0 && output.stderr.contains("no node answers"), "{output:?}");

    let (files, raw) = unpack(&file)?;
    site.ensure_no_secrets(&raw, "the bundle of a stopped node")?;
    ensure!(
        files["devices.jsonl"].lines().count() == PRINTERS
            && files["doctor.jsonl"].contains("no node runs on")
    );
    site.cluster.finish()
}

#[test]
#[ignore = "full tier"]
fn support_bundles_hold_diagnostics_but_no_secrets_and_web_admin_jobs_run() -> Result<()> {
    let site = start_site()?;
    check_bundle_made_on_site(&site)?;
    check_bundle_made_through_web_admin(&site)?;
    check_other_jobs(&site)?;
    check_bundle_of_stopped_node(site)
}
