//! Tests of printers that have SNMP switched off and are found by their web pages. `local` has those found by IPP.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quire_tests::cluster::{Programs, TestCluster, settings};
use quire_tests::process::{free_udp_port, wait};
use quire_tests::snmprec_agent::SnmprecAgent;
use quire_tests::website::Website;
use serde_json::{Value, json};

/// Timeout for a sweep and a few reads, on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);

const PAGES: &[(&str, &str)] = &[
    (
        "/DevMgmt/ProductConfigDyn.xml",
        "<ProductConfigDyn><ProductInformation><MakeAndModel>HP LaserJet M404dn</MakeAndModel>\
         <SerialNumber>PHC1234567</SerialNumber></ProductInformation></ProductConfigDyn>",
    ),
    (
        "/DevMgmt/ProductUsageDyn.xml",
        "<ProductUsageDyn><PrinterSubunit><TotalImpressions>700</TotalImpressions></PrinterSubunit></ProductUsageDyn>",
    ),
];

/// The same printer once SNMP is on.
const OBJECTS: &str = "1.3.6.1.2.1.1.1.0|4|HP ETHERNET MULTI-ENVIRONMENT\n1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.11.2.3.9.1\n\
    1.3.6.1.2.1.25.3.2.1.3.1|4|HP LaserJet M404dn\n1.3.6.1.2.1.43.5.1.1.17.1|4|PHC1234567\n1.3.6.1.2.1.43.10.2.1.4.1.1|65|710";

/// A listener that must never be contacted.
struct Untouched(TcpListener);

impl Untouched {
    fn at(host: Ipv4Addr, port: u16) -> Result<Untouched> {
        let listener = TcpListener::bind((host, port))?;
        listener.set_nonblocking(true)?;
        Ok(Untouched(listener))
    }

    fn check(&self) -> Result<()> {
        ensure!(self.0.accept().is_err(), "{} was contacted", self.0.local_addr()?);
        Ok(())
    }
}

#[test]
#[ignore = "full tier"]
fn discover_without_snmp_reads_web_pages_but_respects_exclusions_and_explain() -> Result<()> {
    let host = |n| Ipv4Addr::new(127, 72, 0, n);
    let site = Website::start(host(1), PAGES)?;
    let excluded = Untouched::at(host(2), site.port())?;
    let snmp = free_udp_port(host(1).into())?;
    let web = site.port();
    let discover = |more: &str| {
        let line =
            format!("discover 127.72.0.0/29 --port {snmp} --timeout 100ms --retries 0 --without-snmp {more}");
        Programs::find()?.quire(&line.split(' ').collect::<Vec<_>>())
    };

    let plan = &discover(&format!("--http-port {web} --explain --format json"))?.json()?[0];
    ensure!(plan["without_snmp_ports"] == json!([631, 443, web]), "{plan}");
    ensure!(plan["packets_at_most"].as_u64() > Some(6 * 3 * 3), "TCP is counted: {plan}");
    let text = discover("--explain")?.ok()?;
    ensure!(text.contains("every address without SNMP, on TCP 631, 443, 80, 8080"), "{text}");
    ensure!(site.page_requests() == 0, "--explain sent something");

    let found =
        discover(&format!("--http-port {web} --no-ipp --exclude 127.72.0.2 --format json"))?.json()?;
    let [device] = found.as_slice() else { anyhow::bail!("not one device: {found:?}") };
    ensure!(device["serial"] == "PHC1234567" && device["counters"]["total"] == 700, "{device}");
    ensure!(device["via"] == json!(["http"]), "{device}");

    ensure!(discover("--no-http --no-ipp")?.code == 2, "it runs without any protocol");
    excluded.check()
}

fn await_only_device(cluster: &TestCluster, what: &str, is_right: impl Fn(&Value) -> bool) -> Result<Value> {
    wait(what, TIMEOUT, || {
        let mut devices = cluster.list(&["devices"])?;
        ensure!(devices.len() == 1 && is_right(&devices[0]), "{devices:?}");
        Ok(devices.remove(0))
    })
}

#[test]
#[ignore = "full tier"]
fn a_cluster_finds_a_printer_without_snmp_and_keeps_reading_it() -> Result<()> {
    let host = |n| Ipv4Addr::new(127, 73, 0, n);
    let site = Website::start(host(1), PAGES)?;
    let excluded = Untouched::at(host(2), site.port())?;
    let port = free_udp_port(host(1).into())?;
    let mut cluster = TestCluster::start(&["n1"])?;

    let off = settings(&["127.73.0.0/29"], port, 500)
        .replace("[http]\n", &format!("[http]\nports = [{}]\n", site.port()))
        .replace("local = false", "local = false\nexclude = [\"127.73.0.2\"]");
    cluster.apply(&off)?;
    wait("the first sweep", TIMEOUT, || {
        let units = cluster.list(&["units"])?;
        ensure!(units.first().is_some_and(|unit| unit["swept_at"].is_string()), "{units:?}");
        Ok(())
    })?;
    ensure!(site.page_requests() == 0 && cluster.list(&["devices"])?.is_empty(), "it is off by default");

    let changes = cluster.apply(&off.replace("local = false", "local = false\nwithout_snmp = true"))?;
    ensure!(
        changes.contains("discovery.without_snmp: false -> true") && changes.contains("swept again"),
        "{changes}"
    );
    let first = await_only_device(&cluster, "the printer", |device| device["counters"]["total"] == 700)?;
    ensure!(first["via"] == json!(["http"]) && first["address"] == "127.73.0.1", "{first}");

    // After a restart, the node knows only from the tables how to read the printer.
    cluster.kill("n1")?;
    cluster.restart("n1")?;
    let before = await_only_device(&cluster, "the node", |_| true)?["metered_at"].clone();
    let again = await_only_device(&cluster, "another reading", |device| device["metered_at"] != before)?;
    ensure!(again["id"] == first["id"] && again["status"] != "offline", "{again}");

    let _agent = SnmprecAgent::start(SocketAddr::from((host(1), port)), "public", OBJECTS)?;
    cluster.quire_any(&["sweep"])?.ok()?;
    let by_snmp =
        await_only_device(&cluster, "a reading by SNMP", |device| device["counters"]["total"] == 710)?;
    ensure!(by_snmp["id"] == first["id"], "{by_snmp} was {first}");
    let via = by_snmp["via"].as_array().context("no via")?;
    ensure!(via.contains(&json!("snmpv2c")), "{by_snmp}");
    excluded.check()?;
    cluster.finish()
}
