//! An admin compares the site's list with what two nodes have found behind a Linux router, and learns why printers are missing.

use std::net::Ipv4Addr;

use anyhow::{Context as _, Result, ensure};
use quire_test_support::{Need, skip};
use quire_tests::browser::TestBrowser;
use quire_tests::cluster::{
    Ports, ProgramPlacement, TRANSITION_TIMEOUT, TestCluster, settings, unique_loopback,
};
use quire_tests::fleet::{Fleet, FleetSpec};
use quire_tests::netns::{NamespaceSet, VethEnd, enter_netns, in_netns, ip};
use quire_tests::process::wait;

/// The namespaces at the router. The first has the network 10.60.1.0/27, and so on.
const LANS: [&str; 6] = ["n1", "n2", "office", "lab", "depot", "annex"];

/// Each missing printer's address, its cause in the API, and on the page.
const MISSING: [(&str, &str, &str); 8] = [
    ("10.60.3.20", "other-community", "another community"),
    ("10.60.3.21", "snmp-off", "SNMP is off"),
    ("10.60.3.22", "switched-off", "switched off"),
    ("10.60.3.23", "excluded", "excluded"),
    ("10.60.3.24", "firewall-drops", "a firewall drops it"),
    ("10.60.4.10", "firewall-rejects", "a firewall rejects it"),
    ("10.60.5.10", "firewall-drops", "a firewall drops it"),
    ("10.60.6.10", "not-searched", "outside the networks"),
];

const FIREWALL: [&str; 3] = [
    "ip daddr 10.60.4.0/27 reject with icmp type admin-prohibited",
    "ip daddr { 10.60.5.0/27, 10.60.3.24 } drop",
    "ip saddr 10.60.2.2 ip daddr 10.60.3.21 drop",
];

struct Site {
    namespaces: NamespaceSet,
    fleets: Vec<Fleet>,
}

impl Site {
    fn exec(&self, namespace: &str, command: &str) -> Result<()> {
        ip(&format!("netns exec {} {command}", self.namespaces.full_name(namespace))).map(drop)
    }

    fn wire(&mut self) -> Result<()> {
        for (number, lan) in (1..).zip(LANS) {
            self.namespaces.add(lan)?;
            self.namespaces.link(
                VethEnd::with_address("router", lan, &format!("10.60.{number}.1/27")),
                VethEnd::with_address(lan, "lan0", &format!("10.60.{number}.2/27")),
            )?;
            self.namespaces.ip(lan, &format!("route add default via 10.60.{number}.1"))?;
        }

        // The router and the hosts keep Linux's default limits on ICMP errors.
        self.exec("router", "sysctl -qw net.ipv4.ip_forward=1")?;
        self.exec(
            "router",
            "nft add table ip site { chain acl { type filter hook forward priority 0 ; } ; }",
        )?;
        FIREWALL.iter().try_for_each(|rule| self.exec("router", &format!("nft add rule ip site acl {rule}")))
    }

    /// Adds a printer that has this cause of being missed, and returns its serial number.
    fn add_printer(&mut self, address: &str, cause: &str) -> Result<String> {
        let base: Ipv4Addr = address.parse()?;
        let lan = LANS[usize::from(base.octets()[2]) - 1];
        if cause != "switched-off" {
            self.namespaces.ip(lan, &format!("addr add {address}/27 dev lan0"))?;
        }
        if matches!(cause, "switched-off" | "snmp-off") {
            return Ok(format!("CN{}", base.to_bits()));
        }

        let spec = FleetSpec {
            base,
            port: 161,
            printers: 1,
            others: 0,
            seed: base.to_bits().into(),
            any_address: true,
            community: if cause == "other-community" { "other" } else { "public" }.to_owned(),
            ..FleetSpec::default()
        };
        let fleet = in_netns(Some(&self.namespaces.full_name(lan)), || Fleet::start(&spec))??;
        let serial = fleet.printers().find_map(|printer| printer.serial.clone());
        self.fleets.push(fleet);
        serial.context("no serial number")
    }

    /// Starts the printers, and returns the admin's list. It lacks one printer, and has an old address of another.
    fn add_printers(&mut self) -> Result<String> {
        let mut list = "Serial number;IP address;Room\n".to_owned();
        for (address, cause, _) in MISSING {
            list += &format!("{};{address};<b>Copy room\n", self.add_printer(address, cause)?);
        }

        list += &format!("{};10.60.3.10;Reception\n", self.add_printer("10.60.3.10", "")?);
        list += &format!("{};10.60.3.15;Sales\n", self.add_printer("10.60.3.11", "")?);
        self.add_printer("10.60.3.12", "")?;
        Ok(list)
    }

    fn start_cluster(&self) -> Result<TestCluster> {
        let mut cluster = TestCluster::empty(unique_loopback(), Ports::From(7_480))?;
        for (name, host) in [("n1", "10.60.1.2"), ("n2", "10.60.2.2")] {
            let namespace = Some(self.namespaces.full_name(name));
            cluster.set_placement(
                name,
                ProgramPlacement { host: host.parse()?, namespace, environment: Vec::new() },
            );
        }

        // The browser reaches only loopback addresses.
        cluster.add("n1")?;
        let listen = cluster.node("n1")?.listen.to_string();
        cluster.spawn_with(
            "n1",
            &["--name", "n1", "--listen", &listen, "--console", "127.0.0.1:7480", "--init", "Acme"],
        )?;
        cluster.leader()?;
        cluster.join("n2")?;
        cluster.await_all_alive()?;

        let text = settings(&["10.60.3.0/27", "10.60.4.0/27", "10.60.5.0/27"], 161, 500);
        cluster.apply(&text.replace("local = false", "local = false\nexclude = [\"10.60.3.23\"]"))?;
        wait("the office's sweep, and both nodes' routes", TRANSITION_TIMEOUT * 3, || {
            ensure!(cluster.list(&["devices"])?.len() == 3, "printers are missing");
            ensure!(cluster.list(&["reachability"])?.len() >= 6, "routes are missing");
            ensure!(
                cluster.list(&["units"])?.iter().any(|unit| unit["devices"] == 3 && unit["state"] == "swept"),
                "it runs"
            );
            Ok(())
        })?;
        Ok(cluster)
    }
}

#[test]
#[ignore = "full tier"]
fn admin_names_the_missing_printers_of_a_list_and_the_cause_of_each() -> Result<()> {
    let namespaces =
        NamespaceSet::create("list", "router").inspect_err(|error| skip(Need::Root, &format!("{error:#}")));
    let Ok(namespaces) = namespaces else { return Ok(()) };
    let mut site = Site { namespaces, fleets: Vec::new() };
    site.wire()?;
    let list = site.add_printers()?;

    enter_netns(&site.namespaces.full_name("n1"))?;
    let Some(mut browser) = TestBrowser::start() else { return Ok(()) };
    browser.set_timeout(TRANSITION_TIMEOUT * 3);
    let cluster = site.start_cluster()?;
    let file = cluster.scratch("printers.csv");
    std::fs::write(&file, list)?;

    browser.goto(cluster.quire("n1", &["login-link"])?.ok()?.trim());
    for button in ["Log in", "Networks", "Coverage", "Compare with my list", "Compare"] {
        browser.click(button);
    }
    browser.wait_for_text("The list has no printers");
    browser.inspect("compare-form");
    browser.upload("Spreadsheet", &file);
    browser.click("Compare");
    read_the_causes(&browser, &cluster)?;

    let rows = cluster.list(&["coverage", "--compare", &file.display().to_string()])?;
    for ((line, row), (_, cause, _)) in (2..).zip(&rows).zip(MISSING) {
        ensure!(row["row"] == line && row["result"] == "missing" && row["cause"] == cause, "{row}");
    }
    assert_eq!(
        Vec::from_iter(rows[8..].iter().filter_map(|row| row["result"].as_str())),
        ["found", "elsewhere", "unlisted"]
    );

    ask_one_address(&browser);
    assert_no_packet_to_unsearched_printers(&site, &cluster)?;
    cluster.finish()
}

fn read_the_causes(browser: &TestBrowser, cluster: &TestCluster) -> Result<()> {
    browser.wait_for_text("10 rows: 1 found, 1 found elsewhere, 8 missing. 1 printer not on the list.");
    browser.inspect("compare-before-asking");

    // The sweeps ask for the same router's ICMP errors.
    cluster.quire("n1", &["sweep"])?.ok()?;
    browser.click("Ask the missing addresses now");
    browser.wait_for_text("Missing: SNMP is off");
    browser.wait_for_no_text("The nodes are asking");
    browser.inspect("compare-causes");

    for (address, _, title) in MISSING {
        let row = browser.within(address).text();
        ensure!(row.contains(&format!("Missing: {title}")) && row.contains("<b>Copy room"), "{row}");
    }

    browser.fill("Result", "Missing");
    browser.wait_for_no_text("Reception");
    browser.click("Download as CSV");
    assert_eq!(String::from_utf8(browser.download().1)?.lines().count(), 1 + MISSING.len());
    Ok(())
}

fn ask_one_address(browser: &TestBrowser) {
    browser.click("10.60.3.21");
    browser.wait_for_text("n1: port unreachable, from the device");
    browser.wait_for_text("n2: no reply to SNMP");
    browser.inspect("why-each-node");

    browser.fill("Search devices", "10.60.3.15");
    browser.press("Enter");
    browser.wait_for_text("Nothing answered.");
    browser.click("Ask it now");
    browser.wait_for_text("No device is at this address");
}

fn assert_no_packet_to_unsearched_printers(site: &Site, cluster: &TestCluster) -> Result<()> {
    for address in ["10.60.3.23", "10.60.6.10"] {
        ensure!(cluster.quire("n1", &["why", address, "--ask"])?.code == 1, "{address} is asked");

        let base: Ipv4Addr = address.parse()?;
        let fleet = site.fleets.iter().find(|fleet| fleet.printers().any(|printer| printer.address == base));
        assert_eq!(fleet.context("no such printer")?.counts()[0].received, 0, "{address}");
    }
    Ok(())
}
