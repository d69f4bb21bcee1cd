//! The cluster diagram in Chromium: both consoles follow a fail-over and the loss of the quorum without a reload.

use std::net::Ipv4Addr;

use anyhow::{Context as _, Result, ensure};
use quire_tests::browser::TestBrowser;
use quire_tests::cluster::{TRANSITION_TIMEOUT, TestCluster, settings};
use quire_tests::fleet::{Fleet, FleetSpec};
use quire_tests::process::{free_udp_port, wait};

const NODES: [&str; 3] = ["n1", "n2", "n3"];
const NETWORKS: [&str; 3] = ["127.113.0.0/24", "127.113.1.0/24", "127.113.2.0/24"];

#[test]
fn cluster_diagram_follows_a_failover_and_a_lost_quorum_on_both_consoles() -> Result<()> {
    let Some(at_node) = TestBrowser::start() else { return Ok(()) };
    let at_admin = TestBrowser::start().context("no second browser")?;

    let base = Ipv4Addr::new(127, 113, 0, 1);
    let port = free_udp_port(base.into())?;
    let _fleet = Fleet::start(&FleetSpec { base, port, printers: 6, others: 0, ..FleetSpec::default() })?;
    let mut cluster = TestCluster::start(&NODES)?;
    cluster.start_admin()?;
    // The low rate keeps a sweep running, so that the screenshots show one.
    let unmasked = format!("{}ports = []\n[upstream]\nmode = \"service\"\n", settings(&NETWORKS, port, 30));
    cluster.apply(&unmasked)?;
    cluster.enroll("Berlin")?;

    let first = cluster.leader()?;
    let watcher = NODES.into_iter().find(|name| *name != first).context("no follower")?;
    let third = NODES.into_iter().find(|name| *name != first && *name != watcher).context("no third node")?;
    at_node.goto(&format!("http://{}/", cluster.node(watcher)?.console));
    at_admin.goto(&format!("http://{}/sites/Berlin", cluster.admin().context("no Web Admin")?.console));
    let consoles = [("node", &at_node), ("admin", &at_admin)];

    for (name, browser) in consoles {
        browser.eval("window.isFirstLoad = true");
        await_diagram(browser, &cluster, [3, 0])?;
        browser.inspect(&format!("topology-{name}"));
    }

    cluster.kill(&first)?;
    for (name, browser) in consoles {
        await_diagram(browser, &cluster, [1, 2])?;
        await_part(browser, ".down h3", &first)?;
        browser.inspect(&format!("topology-{name}-fail-over"));
    }

    cluster.apply(&format!("{unmasked}[privacy]\nmask = [\"address\"]\n"))?;
    wait("masked networks at the Web Admin", TRANSITION_TIMEOUT, || {
        let networks = texts(&at_admin, ".work span");
        ensure!(!networks.is_empty() && !networks.concat().contains("127.113."), "{networks:?}");
        Ok(())
    })?;

    cluster.kill(third)?;
    await_part(&at_node, ".remark", "No leader is known")?;
    await_part(&at_admin, ".remark", "The site is not connected")?;
    for (name, browser) in consoles {
        await_part(browser, ".hub", "No connection")?;
        browser.inspect(&format!("topology-{name}-no-quorum"));
        ensure!(browser.eval("window.isFirstLoad") == true, "the {name}'s page was loaded again");
    }
    cluster.finish()
}

/// The text of each element of the diagram that matches a CSS selector.
fn texts(browser: &TestBrowser, selector: &str) -> Vec<String> {
    let script =
        format!("[...document.querySelectorAll('#topology {selector}')].map((it) => it.textContent)");
    serde_json::from_value(browser.eval(&script)).expect("a list of texts")
}

fn await_part(browser: &TestBrowser, selector: &str, text: &str) -> Result<()> {
    wait(text, TRANSITION_TIMEOUT, || {
        let found = texts(browser, selector);
        ensure!(found.concat().contains(text), "{selector} has {found:?}");
        Ok(())
    })
}

/// Waits until the diagram shows the current leader with its uplink, every network on a running node, and
/// `link_counts` working and broken links.
fn await_diagram(browser: &TestBrowser, cluster: &TestCluster, link_counts: [usize; 2]) -> Result<()> {
    wait("the diagram", TRANSITION_TIMEOUT, || {
        let leaders = texts(browser, ".leads h3");
        ensure!(leaders == [cluster.leader()?], "the leaders are {leaders:?}");
        ensure!(texts(browser, ".uplink.level .works").len() == 1, "the uplink is down");

        let links = [".mesh.level .works", ".mesh.level .broken"].map(|lines| texts(browser, lines));
        ensure!(links.each_ref().map(Vec::len) == link_counts, "{links:?}");
        let mut networks = texts(browser, ".member:not(.down) .work span");
        networks.sort();
        networks.dedup();
        ensure!(networks == NETWORKS, "{networks:?}");
        Ok(())
    })
}
