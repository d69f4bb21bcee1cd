//! End-to-end test of `[privacy] mask`: everything that the Web Admin has is searched for the masked values.

use std::io::Read as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use prost::Message as _;
use quire_coordinator::store::rows::number_key;
use quire_coordinator::store::tables::{MemoryTables, Table};
use quire_coordinator::upstream::window::BatchRange;
use quire_proto::store::{DeviceNews, Meta, OutboxEntry};
use quire_tests::browser::TestBrowser;
use quire_tests::cluster::{TRANSITION_TIMEOUT, TestCluster};
use quire_tests::process::{free_udp_port, http_get, wait};
use quire_tests::snmprec_agent::SnmprecAgent;
use serde_json::Value;

/// The values to search for, in lowercase. The nodes and the Web Admin have other addresses than the printers.
const MASKED: [&[u8]; 7] = [
    b"prn-payroll",
    b"lindenstrasse",
    b"typed-by-hand",
    b"127.77.41.",
    b"00:17:c8:65:e2",
    b"0017c865e2",
    &[0x00, 0x17, 0xc8, 0x65, 0xe2],
];
const ALL_MASKS: &str = r#"["name", "location", "address", "mac"]"#;

/// Printer 5 has a serial number and a MAC address, 6 only the latter, and 7 neither.
fn printers(port: u16, pages: u32) -> Result<Vec<SnmprecAgent>> {
    let printer = |n: u8| {
        let card_name = if n < 7 { format!("NC0017C865E20{n}") } else { String::new() };
        let mut lines = vec![
            format!("1.3.6.1.2.1.1.1.0|4|Acme Laser {card_name}; host prn-payroll{n} at 127.77.41.{n}"),
            "1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.99999.1".to_owned(),
            "1.3.6.1.2.1.1.4.0|4|Maria Quintero".to_owned(),
            format!("1.3.6.1.2.1.1.5.0|4|prn-payroll{n}.initech.example"),
            "1.3.6.1.2.1.1.6.0|4|Lindenstrasse 14".to_owned(),
            "1.3.6.1.2.1.25.3.2.1.2.1|6|1.3.6.1.2.1.25.3.1.5".to_owned(),
            "1.3.6.1.2.1.25.3.2.1.3.1|4|Laser 4053".to_owned(),
            "1.3.6.1.2.1.43.10.2.1.3.1.1|2|7".to_owned(),
            format!("1.3.6.1.2.1.43.10.2.1.4.1.1|65|{}", 50_000 + pages),
        ];

        if n < 7 {
            lines.push("1.3.6.1.2.1.2.2.1.3.1|2|6".to_owned());
            lines.push(format!("1.3.6.1.2.1.2.2.1.6.1|4x|0017c865e20{n}"));
        }
        if n == 5 {
            lines.push("1.3.6.1.2.1.43.5.1.1.17.1|4|RH28Y00024".to_owned());
        }

        SnmprecAgent::start(SocketAddr::from(([127, 77, 41, n], port)), "public", &lines.join("\n"))
    };
    (5..=7).map(printer).collect()
}

fn settings(port: u16, mask: &str) -> String {
    format!(
        "[discovery]\nsegments = [\"127.77.41.0/28\"] # at Lindenstrasse\nlocal = false\nport = {port}\nrate = 1000\n\
         [[snmp]]\nversion = \"2c\"\ncommunity = \"public\"\n[http]\nports = []\nchromium = false\n\
         [[alert]]\nname = \"here\"\nwhen = 'device.location == \"Lindenstrasse 14\"'\nnotify = [\"upstream\"]\n\
         [upstream]\nmode = \"service\"\n[privacy]\nmask = {mask}\n"
    )
}

fn masked_values_in(mut bytes: Vec<u8>) -> Vec<String> {
    bytes.make_ascii_lowercase();
    let found = MASKED.into_iter().filter(|value| bytes.windows(value.len()).any(|window| window == *value));
    found.map(|value| value.escape_ascii().to_string()).collect()
}

/// Appends the contents of all files under a directory to `all`, with bundles decompressed.
fn read_all(dir: &Path, all: &mut Vec<u8>) -> Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            read_all(&path, all)?;
        } else if path.extension().is_some_and(|end| end == "zst") {
            zstd::Decoder::new(std::fs::File::open(path)?)?.read_to_end(all)?;
        } else {
            all.extend(std::fs::read(path)?);
        }
    }
    Ok(())
}

/// The usage of a period that includes the whole test.
fn usage(cluster: &TestCluster) -> Result<Vec<Value>> {
    let from = (jiff::Timestamp::now() - jiff::SignedDuration::from_hours(24)).strftime("%F").to_string();
    cluster.quire_admin(&["usage", "--from", &from, "--format", "json"])?.json()
}

/// The masked values in the Web Admin's files and listings.
fn found_at_admin(cluster: &TestCluster) -> Result<Vec<String>> {
    let mut all = Vec::new();
    read_all(&cluster.admin().context("no Web Admin")?.data, &mut all)?;
    for listing in ["devices", "readings", "alerts", "jobs"] {
        all.extend(Value::from(cluster.admin_list(listing)?).to_string().into_bytes());
    }
    all.extend(Value::from(usage(cluster)?).to_string().into_bytes());
    Ok(masked_values_in(all))
}

fn run_job(cluster: &TestCluster, args: &[&str]) -> Result<()> {
    let job = cluster.job("acme", args)?;
    ensure!(job["state"] == "done", "{job}");
    Ok(())
}

/// Waits until the Web Admin bills each device these pages.
fn wait_for_usage(cluster: &TestCluster, pages: &[u64]) -> Result<()> {
    wait("the usage", TRANSITION_TIMEOUT, || {
        let lines = usage(cluster)?;
        let used: Vec<u64> = lines.iter().filter_map(|line| line["used"]["total"].as_u64()).collect();
        ensure!(used == pages, "{used:?}");
        Ok(())
    })
}

fn read_printers(cluster: &TestCluster, ids: &[String]) -> Result<()> {
    ids.iter().try_for_each(|id| cluster.quire_any(&["read", id, "--wait"])?.ok().map(drop))
}

/// Merges and undoes on site, and checks that all readings follow at the Web Admin.
fn check_identity(cluster: &TestCluster, ids: &[String]) -> Result<()> {
    let owners = || -> Result<Vec<Value>> {
        Ok(cluster.admin_list("readings")?.into_iter().map(|reading| reading["device"].clone()).collect())
    };
    let before = owners()?;

    cluster.quire_any(&["merge", &ids[1], &ids[2]])?.ok()?;
    wait("the merge", TRANSITION_TIMEOUT, || {
        let kept = owners()?;
        ensure!(ids.iter().filter(|id| kept.iter().any(|owner| owner == *id)).count() == 2, "{kept:?}");
        Ok(())
    })?;

    let decision = cluster.list(&["decisions"])?.remove(0);
    cluster.quire_any(&["undo", &decision["id"].to_string()])?.ok()?;
    wait("the undo", TRANSITION_TIMEOUT, || {
        ensure!(owners()?.starts_with(&before));
        Ok(())
    })
}

/// After a reconnect, the site does not resend a report that the Web Admin has. The check is repeated until it holds,
/// because the report may really change.
fn check_report_is_not_resent(cluster: &mut TestCluster) -> Result<()> {
    let reported_at = |cluster: &TestCluster| -> Result<String> {
        // The site sends its report before a job's result.
        run_job(cluster, &["service-mode", "on"])?;
        let status: Value = serde_json::from_str(&cluster.quire_admin(&["report", "acme"])?.ok()?)?;
        Ok(status["reported_at"].as_str().context("no report")?.to_owned())
    };
    wait("a stream without a report", TRANSITION_TIMEOUT, || {
        let before = reported_at(cluster)?;
        cluster.kill_admin()?;
        cluster.start_admin()?;
        ensure!(reported_at(cluster)? == before);
        Ok(())
    })
}

fn check_console(cluster: &TestCluster) -> Result<()> {
    let console = cluster.node("n1")?.console;
    let (status, page) = http_get(console, "/privacy?device=RH28Y00024")?;
    ensure!(status == 200 && page.contains("Kept on site: names, locations"), "{page}");
    ensure!(
        page.contains("50030") && page.contains("An open alert") && page.contains("bytes sent"),
        "{page}"
    );
    ensure!(masked_values_in(page.into_bytes()).is_empty());

    let metrics = http_get(console, "/metrics")?.1;
    let sent = metrics.lines().find_map(|line| line.strip_prefix("quire_upstream_sent_bytes_total "));
    ensure!(sent.context("no metric")?.parse::<u64>()? > 1_000);

    let token = cluster.quire_any(&["api-token", "create", "--role", "viewer"])?.ok()?;
    let get = |path: &str| -> Result<Value> {
        let mut stream = std::net::TcpStream::connect(console)?;
        let token = token.lines().last().unwrap_or_default().trim();
        let request = format!("GET {path} HTTP/1.0\r\nAuthorization: Bearer {token}\r\n\r\n");
        std::io::Write::write_all(&mut stream, request.as_bytes())?;
        let reply = std::io::read_to_string(stream)?;
        Ok(serde_json::from_str(reply.split_once("\r\n\r\n").context("no body")?.1)?)
    };

    let summary = get("/api/v1/privacy")?;
    ensure!(
        summary["mask"] == serde_json::from_str::<Value>(ALL_MASKS)? && summary["sent_since"].is_string(),
        "{summary}"
    );
    let reading = &get("/api/v1/privacy/RH28Y00024")?["entries"][0]["fields"];
    ensure!(reading["counters"]["total"] == 50_030 && reading.get("name").is_none(), "{reading}");

    if std::env::var_os("QUIRE_SCREENSHOTS").is_some()
        && let Some(browser) = TestBrowser::start()
    {
        browser.goto(&format!("http://{console}/privacy?device=RH28Y00024"));
        browser.inspect("privacy");
        browser.goto(&format!("http://{}/sites/acme", cluster.admin().context("no Web Admin")?.console));
        browser.inspect("privacy-admin");
    }
    Ok(())
}

#[test]
#[ignore = "full tier"]
fn web_admin_stores_no_masked_value_and_still_bills_every_page() -> Result<()> {
    let port = free_udp_port(Ipv4Addr::new(127, 77, 41, 5).into())?;
    let mut agents = printers(port, 0)?;
    let mut cluster = TestCluster::start(&["n1"])?;
    cluster.start_admin()?;
    cluster.enroll("acme")?;
    cluster.apply(&settings(port, "[]"))?;

    let ids = await_printers_with_alerts(&cluster)?;
    let failed = send_all_values_unmasked(&cluster, &ids[0])?;

    // This job and these readings are queued before the mask is set, and sent after it.
    cluster.kill_admin()?;
    cluster.quire_admin(&["job", "acme", "sweep", "127.77.41.0/28"])?.ok()?;
    let mut print = |pages| -> Result<()> {
        agents.clear();
        agents = printers(port, pages)?;
        Ok(())
    };
    print(10)?;
    read_printers(&cluster, &ids)?;

    cluster.apply(&settings(port, ALL_MASKS))?;
    cluster.start_admin()?;
    wait_for_usage(&cluster, &[10; 3])?;
    wait("the Web Admin to forget", TRANSITION_TIMEOUT, || {
        ensure!(std::fs::read_to_string(cluster.log_of("admin"))?.contains("masks are forgotten"));
        Ok(())
    })?;

    let jobs = cluster.admin_list("jobs")?;
    ensure!(jobs.iter().any(|job| job["id"] == failed["id"] && job["coded"].is_null()), "{jobs:?}");

    // From here on, the Web Admin deletes nothing, so the site must not send the values.
    print(30)?;
    read_printers(&cluster, &ids)?;
    cluster.quire_any(&["device", "set", &ids[1], "location=Typed-by-hand too"])?.ok()?;
    wait_for_usage(&cluster, &[30; 3])?;

    check_report_is_not_resent(&mut cluster)?;
    check_jobs_with_masked_settings(&cluster)?;
    check_console(&cluster)?;
    check_identity(&cluster, &ids)?;
    check_admin_has_no_masked_value(&cluster)?;

    cluster.apply(&settings(port, "[]"))?;
    await_unmasked_values(&cluster)?;
    wait_for_usage(&cluster, &[30; 3])?;
    let log = std::fs::read_to_string(cluster.log_of("admin"))?;
    ensure!(!log.contains(quire_admin::link::LOG_CONFLICTS), "{log}");
    cluster.finish()
}

/// Returns the printers' ids in the order of their addresses.
fn await_printers_with_alerts(cluster: &TestCluster) -> Result<Vec<String>> {
    wait("three printers with alerts", TRANSITION_TIMEOUT, || {
        ensure!(cluster.admin_list("alerts")?.iter().filter(|alert| alert["name"] == "here").count() == 3);
        let mut devices = cluster.admin_list("devices")?;
        devices.sort_by_key(|device| device["address"].to_string());
        Ok(devices.iter().filter_map(|device| device["id"].as_str().map(str::to_owned)).collect::<Vec<_>>())
    })
}

/// Gets every value of [`MASKED`] to the Web Admin. Returns a failed job whose result contains an address.
fn send_all_values_unmasked(cluster: &TestCluster, device: &str) -> Result<Value> {
    cluster.quire_any(&["device", "set", device, "name=Typed-by-hand", "asset=A-17"])?.ok()?;
    run_job(cluster, &["bundle"])?;
    run_job(cluster, &["read", "127.77.41.6"])?;
    let failed = cluster.job("acme", &["read", "127.77.41.9"])?;
    ensure!(
        failed["state"] == "failed" && failed["coded"]["arguments"]["device"] == "127.77.41.9",
        "{failed}"
    );

    wait("all values at the Web Admin", TRANSITION_TIMEOUT, || {
        let found = found_at_admin(cluster)?;
        ensure!(found.len() == MASKED.len(), "{found:?}");
        Ok(())
    })?;
    Ok(failed)
}

/// Jobs can use the pseudonyms in the reported settings, and the site resolves them to the real values.
fn check_jobs_with_masked_settings(cluster: &TestCluster) -> Result<()> {
    let shown = cluster.quire_admin(&["settings", "acme"])?.ok()?;
    let network = shown.split('"').find(|text| text.starts_with("masked-") && text.ends_with("/28"));
    run_job(cluster, &["sweep", network.with_context(|| shown.clone())?])?;

    let file = cluster.scratch("edited.toml");
    std::fs::write(&file, shown.replace("rate = 1000", "rate = 900"))?;
    run_job(cluster, &["settings", &file.display().to_string()])?;

    let on_site = cluster.quire_any(&["settings", "show"])?.ok()?;
    ensure!(
        ["rate = 900", "127.77.41.0/28", "Lindenstrasse 14"].iter().all(|text| on_site.contains(text)),
        "{on_site}"
    );
    Ok(())
}

fn check_admin_has_no_masked_value(cluster: &TestCluster) -> Result<()> {
    run_job(cluster, &["bundle"])?;
    ensure!(cluster.admin_list("bundles")?.len() == 1, "the earlier bundle is deleted");
    let found = found_at_admin(cluster)?;
    ensure!(found.is_empty(), "the Web Admin has {found:?}");

    let devices = cluster.admin_list("devices")?;
    ensure!(devices.len() == 3 && devices.iter().any(|device| device["asset"] == "A-17"), "{devices:?}");
    let page = http_get(cluster.admin().context("no Web Admin")?.console, "/sites/acme")?.1;
    ensure!(page.contains("This site does not send names, locations"), "{page}");
    Ok(())
}

fn await_unmasked_values(cluster: &TestCluster) -> Result<()> {
    wait("the values to return", TRANSITION_TIMEOUT, || {
        let devices = Value::from(cluster.admin_list("devices")?).to_string();
        for value in ["Typed-by-hand", "prn-payroll7", "Lindenstrasse", "127.77.41.7", "00:17:c8:65:e2:06"] {
            ensure!(devices.contains(value), "no {value} in {devices}");
        }
        Ok(())
    })
}

#[test]
#[ignore = "full tier"]
fn outbox_entry_queued_before_the_privacy_mask_is_masked_when_sent() {
    let address = "127.77.41.5:161".to_owned();
    let faces = vec!["mac:00:17:c8:65:e2:05".to_owned()];
    let news = DeviceNews { device: "d".to_owned(), address, faces, ..DeviceNews::default() };
    let entry = OutboxEntry { seq: 1, news: Some(news), ..OutboxEntry::default() };

    let sent = |meta: Meta| {
        let mut tables = MemoryTables::default();
        let rows = [
            (Table::Outbox, number_key(1).to_vec(), entry.encode_to_vec()),
            (Table::Meta, b"meta".to_vec(), meta.encode_to_vec()),
        ];
        tables.commit(rows.into_iter().map(|(table, key, row)| (table, key.into(), Some(row.into()))));
        let (entries, _) =
            quire_node::sim::outbox_batch(&tables, BatchRange { from: 1, through: 1 }).unwrap();
        OutboxEntry::decode(entries[0].clone()).unwrap().news.unwrap()
    };
    let masked = |key: u8| sent(Meta { mask: 15, pseudonym_key: vec![key; 32].into(), ..Meta::default() });

    assert_eq!(Some(sent(Meta::default())), entry.news);
    assert_eq!(masked_values_in(masked(1).encode_to_vec()), Vec::<String>::new());
    assert_eq!(masked(1), masked(1));
    assert_ne!(masked(1).faces, masked(2).faces, "a pseudonym cannot be computed without the key");
}
