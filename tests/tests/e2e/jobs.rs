//! Tests of the Web Admin's jobs and of the site report, with a real cluster, the command line and the HTTP API.

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpStream};

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use quire_tests::cluster::{COMMAND_TIMEOUT, TRANSITION_TIMEOUT, TestCluster};
use quire_tests::process::{free_udp_port, wait};
use quire_tests::snmprec_agent::SnmprecAgent;
use serde_json::{Value, json};

const SITE: &str = "acme";
/// Every secret in these tests begins with this.
const SECRET: &str = "hush-hush";
const ALL_JOB_KINDS: &str = r#"["sweep", "read", "settings", "script", "bundle", "service-mode", "segment", "device", "identity", "node"]"#;

/// A site with printers in 127.77.NET.0/28, of which the one at .7 is hidden.
struct Site {
    cluster: TestCluster,
    net: u8,
    port: u16,
}

impl Site {
    fn start(nodes: &[&str], net: u8) -> Result<Site> {
        let mut cluster = TestCluster::start(nodes)?;
        cluster.start_admin()?;
        Ok(Site { cluster, net, port: free_udp_port(IpAddr::from([127, 77, net, 5]))? })
    }

    fn printer(&self, host: u8, serial: &str, pages: u32) -> Result<SnmprecAgent> {
        let lines = [
            "1.3.6.1.2.1.1.1.0|4|Acme Laser".to_owned(),
            "1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.99999.1".to_owned(),
            "1.3.6.1.2.1.2.2.1.3.1|2|6".to_owned(),
            format!("1.3.6.1.2.1.2.2.1.6.1|4x|0017c865e3{host:02x}"),
            "1.3.6.1.2.1.25.3.2.1.2.1|6|1.3.6.1.2.1.25.3.1.5".to_owned(),
            format!("1.3.6.1.2.1.25.3.2.1.3.1|4|Laser 40{host}"),
            format!("1.3.6.1.2.1.43.5.1.1.17.1|4|{serial}"),
            "1.3.6.1.2.1.43.10.2.1.3.1.1|2|7".to_owned(),
            format!("1.3.6.1.2.1.43.10.2.1.4.1.1|65|{pages}"),
        ];
        let address = SocketAddr::from(([127, 77, self.net, host], self.port));
        SnmprecAgent::start(address, &format!("{SECRET}-1"), &lines.join("\n"))
    }

    fn settings(&self) -> String {
        let Site { net, port, .. } = self;
        format!(
            "# the community was {SECRET}-0\n[discovery]\nsegments = [\"127.77.{net}.0/28\"]\nhide = [\"127.77.{net}.7\"]\n\
             local = false\nport = {port}\nrate = 1000\n[metering]\nevery = \"1h\"\n\
             [[snmp]]\nversion = \"2c\"\ncommunity = \"{SECRET}-1\"\n[http]\nports = []\nchromium = false\n\
             [[alert]]\nname = \"never\"\nwhen = 'device.name == \"nobody\"'\n\
             notify = [\"webhook:http://127.0.0.1:9/{SECRET}-2?key={SECRET}-3\"]\n[upstream]\nmode = \"service\"\n"
        )
    }

    fn connect(&self, devices: usize) -> Result<()> {
        self.cluster.apply(&self.settings())?;
        self.cluster.enroll(SITE)?;
        wait("the devices and a complete report", TRANSITION_TIMEOUT, || {
            ensure!(self.cluster.admin_list("devices")?.len() == devices, "devices are missing");
            let report = self.report()?;
            ensure!(report["doctor"].is_object() && report["sweep"].is_null(), "{report}");
            Ok(())
        })
    }

    fn report(&self) -> Result<Value> {
        let status: Value = serde_json::from_str(&self.cluster.quire_admin(&["report", SITE])?.ok()?)?;
        Ok(status["report"].clone())
    }

    /// Writes the file for a job, and returns its path.
    fn write_file(&self, text: &str) -> Result<String> {
        let path = self.cluster.scratch("job.toml");
        std::fs::write(&path, text)?;
        Ok(path.display().to_string())
    }

    /// Creates a job, and returns its id.
    fn create_job(&self, args: &[&str]) -> Result<String> {
        Ok(self.cluster.quire_admin(&[&["job", SITE], args].concat())?.ok()?.trim().to_owned())
    }

    /// Runs a job that must succeed, and returns its output.
    fn run_job(&self, args: &[&str]) -> Result<String> {
        self.create_job(&[args, &["--wait"]].concat())
    }

    fn ensure_job_fails(&self, args: &[&str], reason: &str) -> Result<()> {
        let output = self.cluster.quire_admin(&[&["job", SITE, "--wait"], args].concat())?;
        ensure!(output.code == 1 && output.stderr.contains(reason), "{args:?}: {output:?}");
        Ok(())
    }

    fn job(&self, id: &str) -> Result<Value> {
        self.cluster.admin_list("jobs")?.into_iter().find(|job| job["id"] == id).context("no such job")
    }

    fn await_end(&self, id: &str) -> Result<Value> {
        wait("the job to end", TRANSITION_TIMEOUT, || {
            let job = self.job(id)?;
            ensure!(job["closed_at"].is_string(), "it is open");
            Ok(job)
        })
    }

    fn device(&self, serial: &str) -> Result<Value> {
        let mut devices = self.cluster.admin_list("devices")?.into_iter();
        devices.find(|device| device["serial"] == serial).context("no such device")
    }

    fn audit(&self) -> Result<String> {
        Ok(Value::from(self.cluster.list(&["audit"])?).to_string())
    }

    fn http(&self, token: &str, request: &str, body: &Value) -> Result<(u16, Vec<u8>)> {
        let address = self.cluster.admin().context("no Web Admin")?.console;
        let body = if body.is_null() { String::new() } else { body.to_string() };

        let mut stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(COMMAND_TIMEOUT))?;
        write!(
            stream,
            "{request} HTTP/1.1\r\nHost: {address}\r\nAuthorization: Bearer {token}\r\nConnection: close\r\n\
             Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        )?;

        let mut answer = Vec::new();
        stream.read_to_end(&mut answer)?;
        let head = answer.windows(4).position(|end| end == b"\r\n\r\n").context("no HTTP response")?;
        Ok((str::from_utf8(&answer[9..12])?.parse()?, answer.split_off(head + 4)))
    }

    fn api(&self, token: &str, request: &str, body: &Value, status: u16) -> Result<Value> {
        let (got, answer) = self.http(token, request, body)?;
        ensure!(got == status, "{request} {body}: {got} {}", String::from_utf8_lossy(&answer));
        Ok(serde_json::from_slice(&answer)?)
    }

    fn ensure_no_secret_at_admin(&self) -> Result<()> {
        for entry in std::fs::read_dir(&self.cluster.admin().context("no Web Admin")?.data)? {
            let path = entry?.path();
            let bytes = if path.is_file() { std::fs::read(&path)? } else { Vec::new() };
            ensure!(!String::from_utf8_lossy(&bytes).contains(SECRET), "{} has a secret", path.display());
        }
        Ok(())
    }
}

#[test]
#[ignore = "full tier"]
fn web_admin_jobs_change_only_what_the_site_allows_and_show_in_the_site_report() -> Result<()> {
    let site = Site::start(&["n1"], 61)?;
    let printers = [(6, "SERIAL0006"), (7, "HIDDEN0007"), (8, "TWINS00089"), (9, "TWINS00089")];
    let _printers: Vec<_> =
        printers.iter().map(|(host, serial)| site.printer(*host, serial, 1_000)).collect::<Result<_>>()?;
    let first = site.printer(5, "SERIAL0005", 50_000)?;
    site.connect(4)?;

    drop(first);
    let _first = site.printer(5, "SERIAL0005", 50_123)?;
    ensure!(site.run_job(&["read", "SERIAL0005"])?.contains("total 50123"));
    ensure!(site.device("SERIAL0005")?["counters"]["total"] == 50_123, "the meters came after the result");

    check_device_and_identity_jobs(&site)?;
    check_hidden_devices(&site)?;
    check_settings_jobs(&site)?;
    check_jobs_api(&site)?;
    check_denied_jobs(&site)?;

    site.ensure_no_secret_at_admin()?;
    site.cluster.finish()
}

fn check_device_and_identity_jobs(site: &Site) -> Result<()> {
    site.run_job(&["device", "SERIAL0005", "location=Room 7", "asset=A-1"])?;
    let device = site.device("SERIAL0005")?;
    ensure!(device["location"] == "Room 7" && device["asset"] == "A-1", "{device}");

    let count = || site.cluster.admin_list("devices").map(|devices| devices.len());
    let latest_decision = || site.report().map(|report| report["decisions"][0]["id"].to_string());
    site.run_job(&["merge", "SERIAL0005", "SERIAL0006"])?;
    ensure!(count()? == 3);
    ensure!(site.report()?["decisions"][0]["coded"]["code"] == "devices_merged");
    let undone = site.await_end(&site.create_job(&["undo", &latest_decision()?])?)?;
    ensure!(undone["state"] == "done" && undone["coded"]["code"] == "merge_undone", "{undone}");
    ensure!(count()? == 4 && site.report()?["decisions"] == json!([]));

    let case = site.report()?["duplicates"][0].clone();
    ensure!(case["what_coded"]["code"] == "serial_shared", "{case}");
    site.run_job(&["keep-apart", case["id"].as_str().context("no duplicate to review")?])?;
    ensure!(site.report()?["duplicates"] == json!([]) && site.cluster.list(&["review"])?.is_empty());

    site.run_job(&["merge", "127.77.61.8", "127.77.61.9"])?;
    ensure!(count()? == 3);
    site.run_job(&["split", "TWINS00089", "00:17:c8:65:e3:09"])?;
    ensure!(count()? == 4);
    Ok(())
}

fn check_hidden_devices(site: &Site) -> Result<()> {
    let hidden = "HIDDEN0007";
    for job in [
        &["read", hidden][..],
        &["device", hidden, "name=x"],
        &["merge", "SERIAL0005", hidden],
        &["split", hidden, hidden],
    ] {
        site.ensure_job_fails(job, "no device")?;
    }

    site.cluster.quire_any(&["merge", hidden, "SERIAL0006"])?.ok()?;
    let decision = site.cluster.list(&["decisions"])?.pop().context("no decision")?["id"].clone();
    site.ensure_job_fails(&["undo", &decision.to_string()], "no decision")?;
    site.run_job(&["sweep"])?;
    let report = site.report()?;
    let decisions = report["decisions"].as_array().context("no decisions")?;
    ensure!(decisions.iter().all(|listed| listed["id"] != decision), "{report}");
    site.cluster.quire_any(&["undo", &decision.to_string()])?.ok()?;

    let report = wait("the sweep to end", TRANSITION_TIMEOUT, || {
        let report = site.report()?;
        ensure!(report["sweep"].is_null() && report["networks"][0]["devices"] == 4, "{report}");
        Ok(report)
    })?;
    ensure!(report["nodes"][0]["leader"] == true && report["networks"][0]["network"] == "127.77.61.0/28");
    ensure!(!report.to_string().contains("127.77.61.7"), "{report}");
    ensure!(!report["doctor"].to_string().contains("is not connected"), "{report}");

    let findings = report["doctor"]["findings"].as_array().context("no findings")?;
    ensure!(
        !findings.is_empty() && findings.iter().all(|finding| finding["coded"]["code"].is_string()),
        "{report}"
    );
    Ok(())
}

fn check_settings_jobs(site: &Site) -> Result<()> {
    site.ensure_job_fails(&["settings", &site.write_file("# nothing\n")?], "empty")?;
    let shown = site.cluster.quire_admin(&["settings", SITE])?.ok()?;
    let version = site.report()?["settings"]["version"].to_string();
    ensure!(shown.contains("every = \"1h\"") && !shown.contains(SECRET), "{shown}");

    // The reported text can be edited and sent back. Masked secrets in it keep their real values.
    let edited = site.write_file(&shown.replace("\"1h\"", "\"2h\""))?;
    site.run_job(&["settings", &edited, "--base-version", &version])?;
    site.ensure_job_fails(&["settings", &edited, "--base-version", &version], "changed meanwhile")?;

    site.run_job(&["settings", &site.write_file("[upstream]\ncheck_in = \"7m\"\n")?, "--merge"])?;
    let on_site = site.cluster.quire_any(&["settings", "show"])?.ok()?;
    ensure!(["\"2h\"", "\"7m\"", "127.77.61.7"].iter().all(|text| on_site.contains(text)), "{on_site}");
    ensure!(site.cluster.quire_admin(&["settings", SITE])?.ok()?.contains("\"7m\""));
    site.run_job(&["read", "SERIAL0006"]).map(drop)
}

fn check_jobs_api(site: &Site) -> Result<()> {
    let token = |role: &str| {
        let created = site.cluster.quire_admin(&["api-token", "create", "--role", role, "--name", role])?;
        created.ok().map(|token| token.trim().to_owned())
    };
    let viewer = token("viewer")?;
    let operator = token("operator")?;
    let no_body = Value::Null;
    let run = |request: Value| {
        let created = site.api(&operator, "POST /api/v1/jobs", &request, 202)?;
        let id = created["id"].as_str().context("no id")?;
        site.api(&viewer, &format!("GET /api/v1/jobs/{id}?wait=25"), &no_body, 200)
    };

    let read = json!({"site": SITE, "kind": "read", "argument": "SERIAL0005"});
    site.api(&viewer, "POST /api/v1/jobs", &read, 403)?;
    let job = run(read)?;
    ensure!(job["state"] == "done" && job["result"]["counters"]["total"] == 50_123, "{job}");
    let by = job["by"].as_str().context("nobody created it")?;
    ensure!(by.contains("operator") && site.audit()?.contains(&format!("web admin ({by})")), "{job}");
    site.api(&operator, &format!("POST /api/v1/jobs/{}/cancel", job["id"].as_str().unwrap()), &no_body, 409)?;

    site.api(&viewer, "GET /api/v1/jobs/none", &no_body, 404)?;
    for (request, status) in [
        (json!({"site": "nobody", "kind": "sweep"}), 404),
        (json!({"site": SITE, "kind": "read"}), 400),
        (json!({"site": SITE, "kind": "sweep", "merge": true}), 400),
        (json!({"site": SITE, "kind": "sweep", "argument": "\0"}), 400),
    ] {
        ensure!(site.api(&operator, "POST /api/v1/jobs", &request, status)?["error"].is_string());
    }

    let status = site.api(&viewer, "GET /api/v1/sites/acme/report", &no_body, 200)?;
    ensure!(status["connected"] == true && status["mode"] == "service", "{status}");

    let bundle = run(json!({"site": SITE, "kind": "bundle"}))?;
    let download = format!("GET /api/v1/bundles/{}", bundle["id"].as_str().unwrap());
    site.api(&viewer, &download, &no_body, 403)?;
    let (status, file) = site.http(&operator, &download, &no_body)?;
    ensure!(status == 200 && !zstd::decode_all(file.as_slice())?.is_empty());
    Ok(())
}

fn check_denied_jobs(site: &Site) -> Result<()> {
    site.cluster.apply(&format!("{}[remote]\ndeny = {ALL_JOB_KINDS}\n", site.settings()))?;
    let file = site.write_file("[metering]\nevery = \"3h\"\n")?;

    for (kind, job) in [
        ("sweep", &["sweep"][..]),
        ("read", &["read", "SERIAL0005"]),
        ("settings", &["settings", &file, "--merge"]),
        ("script", &["script", &file]),
        ("node", &["drain", "n1"]),
        ("node", &["resume", "n1"]),
        ("bundle", &["bundle"]),
        ("service-mode", &["service-mode", "off"]),
        ("segment", &["segment", "accept", "127.77.62.0/24"]),
        ("device", &["device", "SERIAL0005", "name=x"]),
        ("identity", &["merge", "SERIAL0005", "SERIAL0006"]),
    ] {
        let reason = format!("the site denies `{kind}` jobs");
        site.ensure_job_fails(job, &reason)?;
        ensure!(site.audit()?.contains(&format!("refused a job: {reason}")), "{kind} is not in the audit");
    }

    ensure!(!site.cluster.quire_any(&["settings", "show"])?.ok()?.contains("3h"));
    Ok(())
}

#[test]
#[ignore = "full tier"]
fn web_admin_jobs_survive_a_key_rotation_and_the_death_of_the_leader() -> Result<()> {
    let mut site = Site::start(&["n1", "n2", "n3"], 63)?;
    let _printer = site.printer(5, "SERIAL0005", 50_000)?;
    let dead = site.printer(6, "SERIAL0006", 1)?;
    site.connect(2)?;

    site.cluster.kill_admin()?;
    let addition = format!("[[snmp]]\nversion = \"1\"\ncommunity = \"{SECRET}-4\"\n");
    let waiting = site.create_job(&["settings", &site.write_file(&addition)?, "--merge"])?;
    let cancelled = site.create_job(&["service-mode", "off"])?;
    site.create_job(&["cancel", &cancelled])?;
    site.ensure_no_secret_at_admin()?;

    site.cluster.quire_any(&["rotate", "key"])?.ok()?;
    drop(dead);
    let silent = site.create_job(&["read", "SERIAL0006"])?;
    let next = site.create_job(&["device", "SERIAL0005", "name=hall"])?;

    site.cluster.start_admin()?;
    let next = site.await_end(&next)?;
    let job = site.await_end(&waiting)?;
    ensure!(job["state"] == "done", "{job}");
    let job = site.job(&cancelled)?;
    ensure!(job["state"] == "failed" && job["sent_at"].is_null(), "{job}");

    let leader = site.cluster.leader()?;
    site.cluster.signal(&leader, Signal::SIGSTOP)?;
    let read = site.create_job(&["read", "SERIAL0005"])?;
    let settings =
        site.create_job(&["settings", &site.write_file("[metering]\nevery = \"2h\"\n")?, "--merge"])?;
    site.cluster.kill(&leader)?;

    let job = site.await_end(&read)?;
    ensure!(job["state"] == "done" && job["result"]["counters"]["total"] == 50_000, "{job}");
    let job = site.await_end(&settings)?;
    ensure!(job["state"] == "done", "{job}");
    let job = site.await_end(&silent)?;
    ensure!(job["state"] == "failed" && job["detail"].to_string().contains("does not answer"), "{job}");
    ensure!(next["closed_at"].as_str() < job["closed_at"].as_str(), "a silent printer held up {next}");

    wait("the new leader's report", TRANSITION_TIMEOUT, || {
        let nodes = site.report()?["nodes"].clone();
        let old = nodes.as_array().into_iter().flatten().find(|node| node["name"] == leader.as_str());
        ensure!(old.is_some_and(|node| node["alive"] == false && node["leader"] == false), "{nodes}");
        Ok(())
    })?;
    site.ensure_no_secret_at_admin()?;
    site.cluster.finish()
}

#[test]
#[ignore = "full tier"]
fn web_admin_jobs_drain_and_resume_nodes_only_while_another_can_take_their_work() -> Result<()> {
    let site = Site::start(&["n1", "n2", "n3"], 64)?;
    let _printer = site.printer(5, "SERIAL0005", 70)?;
    site.connect(1)?;
    let drained = || -> Result<Vec<String>> {
        let report = site.report()?;
        let nodes = report["nodes"].as_array().into_iter().flatten().filter(|node| node["draining"] == true);
        Ok(nodes.filter_map(|node| node["name"].as_str().map(str::to_owned)).collect())
    };

    site.ensure_job_fails(&["drain", "n9"], "the site has no node `n9`")?;
    site.ensure_job_fails(&["drain", " "], "name the node")?;

    // The jobs are created without waiting for each other, and the first one drains the leader.
    let jobs = [
        site.create_job(&["drain", "n1"])?,
        site.create_job(&["drain", "n2"])?,
        site.create_job(&["drain", "n3"])?,
    ];
    for (id, state) in jobs.iter().zip(["done", "done", "failed"]) {
        ensure!(site.await_end(id)?["state"] == state, "{}", site.job(id)?);
    }
    site.ensure_job_fails(&["drain", "n3"], "no other node is working")?;
    ensure!(drained()? == ["n1", "n2"]);

    wait("n3 to have the network", TRANSITION_TIMEOUT, || {
        ensure!(site.cluster.list(&["units"])?[0]["node"] == "n3");
        Ok(())
    })?;
    ensure!(site.run_job(&["read", "SERIAL0005"])?.contains("total 70"));

    let token =
        site.cluster.quire_admin(&["api-token", "create", "--role", "operator", "--name", "desk"])?.ok()?;
    let mut request = json!({"site": SITE, "kind": "node", "argument": "n1"});
    site.api(token.trim(), "POST /api/v1/jobs", &request, 400)?;
    request["action"] = json!("resume");
    let job = site.api(token.trim(), "POST /api/v1/jobs", &request, 202)?;
    ensure!(site.await_end(job["id"].as_str().context("no id")?)?["state"] == "done" && drained()? == ["n2"]);

    let placement = "[[placement]]\nsegment = \"127.77.64.0/28\"\nforbid = [\"n1\"]\n";
    site.cluster.apply(&format!("{}{placement}", site.settings()))?;
    site.ensure_job_fails(&["drain", "n3"], "can take over all its networks")?;

    let audit = site.audit()?;
    for line in ["drained node `n2`", "resumed node `n1`", "web admin (token desk"] {
        ensure!(audit.contains(line), "{line} is not in {audit}");
    }
    ensure!(Value::from(site.cluster.admin_list("audit")?).to_string().contains("resume n1"));
    site.cluster.finish()
}
