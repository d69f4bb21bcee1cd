//! An admin limits two communities to their networks: one on site, and one at the Web Admin.

use std::collections::BTreeSet;
use std::net::UdpSocket;

use super::*;

const NETWORKS: &str = "['127.173.20.0/29', '127.173.21.0/29', '127.173.22.0/29']";
const EMPTY_NETWORK: &str = "127.173.22.0/29";
const EMPTY_ADDRESS: &str = "127.173.22.3";

#[test]
#[ignore = "full tier"]
fn credentials_are_limited_to_their_networks_in_both_consoles_and_then_stay_there() -> Result<()> {
    let Some(browser) = TestBrowser::start() else { return Ok(()) };
    let base = Ipv4Addr::new(127, 173, 20, 1);
    let port = free_udp_port(base.into())?;
    let office = FleetSpec {
        base,
        port,
        printers: 3,
        others: 0,
        community: "hush-a".to_owned(),
        ..FleetSpec::default()
    };
    let base = Ipv4Addr::new(127, 173, 21, 1);
    let plant = FleetSpec { base, printers: 2, seed: 9, community: "hush-b".to_owned(), ..office.clone() };
    let _fleets = [Fleet::start(&office)?, Fleet::start(&plant)?];
    let empty = UdpSocket::bind((EMPTY_ADDRESS, port))?;
    empty.set_nonblocking(true)?;

    let mut cluster = TestCluster::start(&["n1"])?;
    let entries =
        ["hush-a", "hush-b"].map(|name| format!("[[snmp]]\nversion = '2c'\ncommunity = '{name}'\n"));
    cluster.apply(&format!("[discovery]\nsegments = {NETWORKS}\nport = {port}\n{}", entries.concat()))?;
    cluster.start_admin()?;
    cluster.enroll(SITE)?;
    wait("5 printers", TRANSITION_TIMEOUT, || {
        ensure!(cluster.status()?.devices == 5);
        Ok(())
    })?;

    browser.goto(cluster.quire_any(&["login-link"])?.ok()?.trim());
    browser.click("Log in");
    browser.click("Settings");
    browser.open_group("snmp");
    browser.inspect("node-credential-scopes");
    browser.click("Send only there: Credential 1");
    browser.wait_for_text("127.173.20.0/29");
    browser.inspect("node-credential-scopes-review");
    browser.click("Save settings");

    log_in_at_the_web_admin(&browser, &cluster)?;
    wait_for_report(&browser, &cluster)?;
    browser.open_group("snmp");
    browser.wait_for_text("Used by 2 printers");
    browser.inspect("admin-credential-scopes");
    browser.click("Send only there: Credential 2");
    browser.click("Send to site");

    wait("the doubt about the empty network", TRANSITION_TIMEOUT, || {
        let coverage = cluster.quire_any(&["coverage", "--format", "json"])?.ok()?;
        ensure!(coverage.contains("No credential applies") && coverage.contains(EMPTY_NETWORK), "{coverage}");
        Ok(())
    })?;
    ensure!(cluster.status()?.devices == 5);

    // The first diagnosis outlasts the packets that were under way at the change.
    let ask = || cluster.quire_any(&["why", EMPTY_ADDRESS, "--ask"]);
    ask()?;
    ensure!(received(&empty).contains("hush"));
    cluster.quire_any(&["sweep", EMPTY_NETWORK])?.ok()?;
    let answer = ask()?;
    ensure!(answer.stdout.contains("No SNMP credential applies"), "{answer:?}");
    ensure!(received(&empty) == BTreeSet::from(["no community"]));
    cluster.finish()
}

/// What the packets since the last call had.
fn received(socket: &UdpSocket) -> BTreeSet<&'static str> {
    let mut datagram = [0; 2048];
    let kind = || {
        let length = socket.recv(&mut datagram).ok()?;
        let text = String::from_utf8_lossy(&datagram[..length]);
        Some(["hush", "public"].into_iter().find(|word| text.contains(word)).unwrap_or("no community"))
    };
    std::iter::from_fn(kind).collect()
}
