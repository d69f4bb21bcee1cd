//! A site behind a Linux router with its default ICMP limits loses printers in three ways. The admin follows each mail's link,
//! and mends the fault. A night and a replaced fleet cause no mail.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use quire_test_support::smtp::SmtpMock;
use quire_test_support::{Need, skip};
use quire_tests::browser::TestBrowser;
use quire_tests::cluster::{
    Ports, ProgramPlacement, TRANSITION_TIMEOUT, TestCluster, settings, unique_loopback,
};
use quire_tests::fleet::{Fleet, FleetSpec};
use quire_tests::netns::{NamespaceSet, VethEnd, enter_netns, in_netns, ip};
use quire_tests::process::wait;

/// The namespaces at the router. The first has the network 10.61.1.0/27, and so on.
const LANS: [&str; 5] = ["n1", "n2", "n3", "office", "plant"];
const PRINTERS: usize = 4;
/// A mailbox gets one mail a minute.
const MAIL_TIMEOUT: Duration = Duration::from_secs(180);

/// The built-in `printers lost` and `search slowed`, and a much earlier `printer silent` go to a mailbox. The printers' supplies do not.
const ALERTS: &str = r#"
[mail]
relay = "smtp+insecure://10.61.1.1:PORT"
from = "quire@example.org"

[alerts]
console_url = "http://127.0.0.1:7480"

[[alert]]
name = "printers lost"
when = 'network.lost != ""'
notify = ["upstream", "mailto:it@example.org"]

[[alert]]
name = "search slowed"
when = 'node.slow_search != ""'
for = "2m"
notify = ["mailto:it@example.org"]

[[alert]]
name = "printer silent"
when = 'device.silent_for > 150s'
notify = ["mailto:it@example.org"]
"#;

struct Site {
    namespaces: NamespaceSet,
    fleets: BTreeMap<&'static str, Fleet>,
    smtp: SmtpMock,
    mails_read: usize,
}

impl Site {
    fn wire(mut namespaces: NamespaceSet) -> Result<Site> {
        for (number, lan) in (1..).zip(LANS) {
            namespaces.add(lan)?;
            namespaces.link(
                VethEnd::with_address("router", lan, &format!("10.61.{number}.1/27")),
                VethEnd::with_address(lan, "lan0", &format!("10.61.{number}.2/27")),
            )?;
            namespaces.ip(lan, &format!("route add default via 10.61.{number}.1"))?;
        }

        let smtp = in_netns(Some(&namespaces.full_name("router")), || SmtpMock::start("10.61.1.1:0"))??;
        let site = Site { namespaces, fleets: BTreeMap::new(), smtp, mails_read: 0 };
        site.on_router("sysctl -qw net.ipv4.ip_forward=1")?;
        site.on_router("nft add table ip site { chain acl { type filter hook forward priority 0 ; } ; }")?;
        Ok(site)
    }

    fn on_router(&self, command: &str) -> Result<()> {
        ip(&format!("netns exec {} {command}", self.namespaces.full_name("router"))).map(drop)
    }

    /// Adds or deletes the addresses of the printers in 10.61.`third`.0/27.
    fn edit_addresses(&self, lan: &str, third: u8, verb: &str) -> Result<()> {
        (10..10 + PRINTERS).try_for_each(|host| {
            self.namespaces.ip(lan, &format!("addr {verb} 10.61.{third}.{host}/32 dev lan0")).map(drop)
        })
    }

    /// Replaces the printers of a network. The seed decides their serial numbers, wherever they are.
    fn start_fleet(&mut self, lan: &'static str, third: u8, seed: u64, community: &str) -> Result<()> {
        self.fleets.remove(lan);
        let spec = FleetSpec {
            base: [10, 61, 0, 10].into(),
            moved_to: Some([10, 61, third, 0].into()),
            port: 161,
            printers: PRINTERS,
            others: 0,
            seed,
            any_address: true,
            community: community.to_owned(),
            ..FleetSpec::default()
        };
        self.fleets.insert(lan, in_netns(Some(&self.namespaces.full_name(lan)), || Fleet::start(&spec))??);
        Ok(())
    }

    fn start_cluster(&self) -> Result<TestCluster> {
        let mut cluster = TestCluster::empty(unique_loopback(), Ports::From(7_480))?;
        for (number, name) in (1..).zip(&LANS[..3]) {
            let namespace = Some(self.namespaces.full_name(name));
            let host = format!("10.61.{number}.2").parse()?;
            cluster.set_placement(name, ProgramPlacement { host, namespace, environment: Vec::new() });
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
        cluster.join("n3")?;
        cluster.await_all_alive()?;

        let alerts = ALERTS.replace("PORT", &self.smtp.port.to_string());
        let networks = settings(&["10.61.4.0/27", "10.61.5.0/27"], 161, 500);
        cluster.apply(&format!("{networks}{alerts}"))?;
        await_status(&cluster, "8 of 8 printers answer")?;
        Ok(cluster)
    }

    /// Waits for the next mail, which must be the only new one and have these words. Returns its link.
    fn next_mail(&mut self, words: &[&str]) -> Result<String> {
        let mail = wait("a mail", MAIL_TIMEOUT, || {
            Ok(self.smtp.mails().get(self.mails_read).context("none")?.text())
        })?;
        self.mails_read += 1;
        ensure!(words.iter().all(|part| mail.contains(part)), "{words:?} are not in {mail}");
        self.ensure_no_new_mail()?;

        let link = mail.lines().find_map(|line| line.trim().strip_prefix("link: "));
        Ok(link.context("no link")?.to_owned())
    }

    fn ensure_no_new_mail(&self) -> Result<()> {
        let mails = Vec::from_iter(self.smtp.mails()[self.mails_read..].iter().map(|mail| mail.text()));
        ensure!(mails.is_empty(), "{mails:?}");
        Ok(())
    }
}

fn await_status(cluster: &TestCluster, words: &str) -> Result<()> {
    wait(words, MAIL_TIMEOUT, || {
        let status = cluster.quire("n2", &["status"])?.ok()?;
        ensure!(status.contains(words), "{status}");
        Ok(())
    })
}

#[test]
#[ignore = "full tier"]
fn each_loss_of_printers_is_one_mail_with_its_cause_and_a_night_or_a_new_fleet_is_none() -> Result<()> {
    let namespaces =
        NamespaceSet::create("month", "router").inspect_err(|error| skip(Need::Root, &format!("{error:#}")));
    let Ok(namespaces) = namespaces else { return Ok(()) };
    let mut site = Site::wire(namespaces)?;
    for (lan, third) in [("office", 4), ("plant", 5)] {
        site.edit_addresses(lan, third, "add")?;
        site.start_fleet(lan, third, third.into(), "public")?;
    }

    enter_netns(&site.namespaces.full_name("n1"))?;
    let Some(mut browser) = TestBrowser::start() else { return Ok(()) };
    browser.set_timeout(TRANSITION_TIMEOUT * 3);
    let cluster = site.start_cluster()?;
    browser.goto(cluster.quire("n1", &["login-link"])?.ok()?.trim());
    browser.click("Log in");

    rotate_the_community(&mut site, &cluster, &browser)?;
    add_a_firewall_rule(&mut site, &browser)?;
    move_a_vlan(&mut site, &cluster, &browser)?;
    switch_off_for_a_night(&site, &cluster)?;
    replace_a_fleet(&mut site, &cluster, &browser)?;

    let alerts = cluster.list(&["alerts"])?;
    ensure!(alerts.iter().all(|alert| alert["name"] != "printer silent"), "{alerts:?}");
    site.ensure_no_new_mail()?;
    cluster.finish()
}

fn rotate_the_community(site: &mut Site, cluster: &TestCluster, browser: &TestBrowser) -> Result<()> {
    site.start_fleet("office", 4, 4, "rotated")?;
    let link = site.next_mail(&["open: printers lost", "4 printers in 10.61.4.0/27", "community"])?;

    let doctor = cluster.quire("n3", &["doctor"])?;
    ensure!(doctor.code == 1 && doctor.stdout.contains("4 printers in 10.61.4.0/27"), "{doctor:?}");
    browser.click("Cluster");
    browser.wait_for_text("4 of 8 printers answer");
    browser.inspect("month-cluster");
    browser.click("Networks");
    browser.wait_for_text("Printers lost");
    browser.inspect("month-networks");

    browser.goto(&link);
    browser.wait_for_text("1 network needs a look");
    browser.inspect("month-coverage");
    browser.click("Open the SNMP settings");
    browser.wait_for_text("Used by 4 printers");
    browser.inspect("month-credentials");
    browser.click("Add an SNMP credential");
    browser.within("Credential 2").fill("Community", "rotated");
    browser.click("Review changes");
    browser.click("Save");

    site.next_mail(&["cleared: printers lost", "10.61.4.0/27"]).map(drop)
}

fn add_a_firewall_rule(site: &mut Site, browser: &TestBrowser) -> Result<()> {
    site.on_router("nft add rule ip site acl ip daddr 10.61.5.0/27 reject with icmp type admin-prohibited")?;
    let link =
        site.next_mail(&["open: printers lost", "4 printers in 10.61.5.0/27", "the firewall at 10.61."])?;

    browser.goto(&link);
    browser.click("Download firewall rules");
    let rules = String::from_utf8(browser.download().1)?;
    ensure!(rules.matches("10.61.5.0/27,udp,161").count() == 3, "{rules}");

    site.on_router("nft flush chain ip site acl")?;
    site.next_mail(&["cleared: printers lost", "10.61.5.0/27"])?;
    browser.goto(&link);
    browser.wait_for_text("No network needs a look");
    Ok(())
}

fn move_a_vlan(site: &mut Site, cluster: &TestCluster, browser: &TestBrowser) -> Result<()> {
    site.namespaces.ip("router", "addr flush dev plant")?;
    site.namespaces.ip("router", "addr add 10.61.9.1/27 dev plant")?;
    site.namespaces.ip("plant", "addr flush dev lan0")?;
    site.namespaces.ip("plant", "addr add 10.61.9.2/27 dev lan0")?;
    site.namespaces.ip("plant", "route add default via 10.61.9.1")?;
    site.edit_addresses("plant", 9, "add")?;
    site.start_fleet("plant", 9, 5, "public")?;
    let link =
        site.next_mail(&["open: printers lost", "4 printers in 10.61.5.0/27", "no route", "renumbered"])?;

    browser.goto(&link);
    browser.click("Add a network");
    browser.fill("Other networks", "10.61.9.0/27");
    browser.click("Search for printers");

    site.next_mail(&["cleared: printers lost", "10.61.5.0/27"])?;
    await_status(cluster, "8 of 8 printers answer")
}

fn switch_off_for_a_night(site: &Site, cluster: &TestCluster) -> Result<()> {
    site.edit_addresses("office", 4, "del")?;
    site.namespaces.ip("router", "neigh flush dev office")?;
    wait("the diagnosis", MAIL_TIMEOUT, || {
        let coverage = cluster.quire("n1", &["coverage"])?.ok()?;
        ensure!(coverage.contains("They are switched off, or have other addresses"), "{coverage}");
        Ok(())
    })?;

    site.edit_addresses("office", 4, "add")?;
    await_status(cluster, "8 of 8 printers answer")
}

fn replace_a_fleet(site: &mut Site, cluster: &TestCluster, browser: &TestBrowser) -> Result<()> {
    site.start_fleet("office", 4, 44, "rotated")?;
    await_status(
        cluster,
        "8 of 8 printers answer; `quire device retire --replaced` retires 4 replaced printers",
    )?;

    let devices = cluster.list(&["devices"])?;
    let old = devices.iter().find(|device| device["replaced_by"].is_string()).context("none is replaced")?;
    let new = devices.iter().find(|device| device["id"] == old["replaced_by"]).context("no successor")?;
    browser.goto(&format!("http://127.0.0.1:7480/devices/{}", old["id"].as_str().context("no id")?));
    browser.wait_for_text("Replaced by");
    browser.wait_for_text(new["serial"].as_str().context("no serial number")?);
    browser.inspect("month-replaced-printer");

    browser.click("Devices");
    browser.inspect("month-devices");
    browser.confirm("Retire all replaced printers");
    browser.wait_for_text("Retired 4 replaced printers");

    let again = cluster.quire("n2", &["device", "retire", "--replaced"])?;
    ensure!(again.code == 0 && format!("{again:?}").contains("no replaced printer is left"), "{again:?}");
    Ok(())
}
