//! Tests of both OpenAPI documents against real processes. `tests/openapi/check.py` sends the requests.

use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use nix::sched::{CloneFlags, unshare};
use quire_test_support::{Need, skip};
use quire_tests::cluster::{TRANSITION_TIMEOUT, TestCluster, settings};
use quire_tests::fleet::{Fleet, FleetSpec};
use quire_tests::netns::ip;
use quire_tests::process::{print_stderr, run, wait};
use serde_json::json;

const SITE: &str = "Acme Berlin";
const PRINTERS: usize = 4;
/// Beside the other tests on two cores, the check takes up to nine minutes.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1080);

#[test]
#[ignore = "full tier"]
fn web_admin_openapi_document_lists_every_api_route() {
    let document = quire_admin_console::console::openapi();
    let mut routes = quire_admin_console::console::route_list();
    routes.retain(|route| route.path.starts_with("/api/"));
    assert!(routes.iter().any(|route| route.path == "/api/v1/jobs"));

    for route in routes {
        let operation = &document["paths"][&route.path][route.method.as_str().to_lowercase()];
        assert!(operation.is_object(), "add {} {} with `RouteTable::api`", route.method, route.path);
        if operation["parameters"]
            .as_array()
            .into_iter()
            .flatten()
            .any(|parameter| parameter["name"] == "customer")
        {
            assert!(operation["responses"]["404"].is_object(), "{} refuses an unknown customer", route.path);
        }
    }
}

#[test]
#[ignore = "full tier"]
fn node_and_web_admin_openapi_documents_are_valid_and_responses_conform() -> Result<()> {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR"));
    let python = tests.join("../target/openapi-venv/bin/python");
    if !python.is_file() {
        skip(Need::Tool, "schemathesis is not installed");
        return Ok(());
    }

    // Generated jobs can name any address. This thread and all that it starts have no route out.
    if let Err(error) = unshare(CloneFlags::CLONE_NEWNET) {
        skip(Need::Root, &format!("no network namespace: {error}"));
        return Ok(());
    }

    // Both ends of this link are in the namespace. The node finds its network, and proposes it.
    ip("link add lan0 type veth peer name lan1")?;
    ip("addr add 10.79.1.1/28 dev lan0")?;
    for link in ["lo", "lan0", "lan1"] {
        ip(&format!("link set {link} up"))?;
    }

    let base = Ipv4Addr::new(127, 79, 0, 1);
    let port = 1161;
    let fleet =
        Fleet::start(&FleetSpec { base, port, printers: PRINTERS, others: 0, ..FleetSpec::default() })?;
    fleet.set_level(base, 0, 3)?;

    let mut cluster = TestCluster::start(&["n1"])?;
    cluster.start_admin()?;
    let rule = "[[alert]]\nname = \"low toner\"\nwhen = 'supply.percent < 15'\n\
                notify = [\"upstream\", \"webhook:http://127.0.0.1:9/hook\"]\n";
    let exploring = "[discovery]\nhops = 0\naccept = \"ask\"";
    cluster.apply(&(settings(&["127.79.0.0/28"], port, 1000).replace("[discovery]", exploring) + rule))?;
    cluster.enroll(SITE)?;
    crate::install_link::add_release(&cluster)?;

    wait("the devices and an alert at the Web Admin", TRANSITION_TIMEOUT, || {
        ensure!(cluster.admin_list("devices")?.len() == PRINTERS, "devices are missing");
        ensure!(!cluster.admin_list("alerts")?.is_empty(), "no alert");
        Ok(())
    })?;

    let node_token = cluster.quire_any(&["api-token", "create", "--role", "operator"])?.ok()?;
    let admin_token = cluster.quire_admin(&["api-token", "create", "--role", "admin"])?.ok()?;
    let node = cluster.node("n1")?.console;
    let admin = cluster.admin().context("no Web Admin")?.console;
    let servers = json!({
        "site": SITE,
        "node": { "url": format!("http://{node}"), "token": node_token.trim() },
        "admin": { "url": format!("http://{admin}"), "token": admin_token.trim() },
    });

    let file = cluster.scratch("servers.json");
    std::fs::write(&file, servers.to_string())?;
    print_stderr(&run(&python, &[tests.join("openapi/check.py"), file], CHECK_TIMEOUT)?.ok()?);
    cluster.finish()
}
