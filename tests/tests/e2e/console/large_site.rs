//! An admin imports networks from a table, finds out why a printer is missing, and works with the lists.

use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use quire_test_support::{Need, skip};
use quire_tests::browser::TestBrowser;
use quire_tests::cluster::{Ports, TRANSITION_TIMEOUT, TestCluster, unique_loopback};
use quire_tests::fleet::{Fleet, FleetSpec};
use quire_tests::process::{free_udp_port, http_get, wait};

/// An export from an IP address management tool. It lacks the third network.
const EXPORT: &str = "Prefix,Status,Site,Description\n\
    127.91.0.0/16,Container,,All offices\n\
    127.91.0.0/28,Active,Berlin,\"Sales, \"\"first\"\" floor\"\n\
    127.91.1.0/28,Active,Hamburg,=Depot\n\
    to be assigned,Reserved,Hamburg,Annex\n";

const USER: &str = "ann@example.com";
const PASSWORD: &str = "a long test password";

/// The first printer of the third network.
const MISSING: &str = "127.91.2.1";

#[test]
#[ignore = "full tier"]
fn console_imports_a_network_table_and_explains_why_a_printer_is_missing() -> Result<()> {
    let Some(browser) = TestBrowser::start() else { return Ok(()) };
    let base = Ipv4Addr::new(127, 91, 0, 1);
    let port = free_udp_port(base.into())?;
    let _fleet =
        Fleet::start(&FleetSpec { base, port, printers: 9, others: 0, per_net: 3, ..FleetSpec::default() })?;
    let mut cluster = TestCluster::empty(unique_loopback(), Ports::Free)?;

    browser.goto(&cluster.start_setup("n1")?);
    browser.fill("Cluster name", "Acme");
    browser.fill("Your name", "Ann");
    browser.click("Create the cluster");
    browser.wait_for_text("Get started");

    import_the_export(&browser, port);
    find_the_missing_printer(&browser, &cluster)?;
    download_a_filtered_list(&browser)?;
    edit_many_printers(&browser, &cluster)?;
    scrape_the_devices(&cluster)?;
    ask_the_web_admin(&browser, &mut cluster)?;
    cluster.finish()
}

fn import_the_export(browser: &TestBrowser, port: u16) {
    browser.fill("Other networks", "127.91.0.0/33");
    browser.click("Search for printers");
    browser.wait_for_text("Other networks:");
    assert_eq!(
        browser.eval("document.activeElement.name + document.activeElement.ariaInvalid"),
        "networkstrue"
    );

    browser.fill("Other networks", EXPORT);
    browser.click("More options");
    browser.fill("SNMP port", &port.to_string());
    browser.click("Search for printers");
    browser.wait_for_text("2 new, 0 changed, 0 unchanged, 2 left out.");
    browser.wait_for_text("Line 5: “to be assigned” is not a network");
    browser.inspect("import-preview");
    browser.click("Import the networks");
    browser.wait_for_text("6 printers found");

    browser.click("Networks");
    browser.click("Add a network");
    browser.fill("Other networks", &EXPORT.replace("Berlin", "Potsdam"));
    browser.click("Search for printers");
    browser.wait_for_text("0 new, 1 changed, 1 unchanged");
    browser.click("Import the networks");
    browser.within("127.91.0.0/28").wait_for_text("Potsdam");
    browser.wait_for_text("Sales, \"first\" floor");
}

fn search(browser: &TestBrowser, text: &str) {
    browser.click("Devices");
    browser.fill("Search devices", text);
    browser.press("Enter");
}

fn find_the_missing_printer(browser: &TestBrowser, cluster: &TestCluster) -> Result<()> {
    search(browser, MISSING);
    browser.wait_for_text("It is in no network that is searched.");
    browser.inspect("why-not-searched");

    browser.click("Add its network");
    browser.fill("Other networks", &browser.value("Other networks").replace("/24", "/28"));
    browser.click("Search for printers");
    browser.wait_for_text("Saved.");
    search(browser, MISSING);
    browser.wait_for_text("A printer answered, and it is listed.");

    search(browser, "127.91.0.9");
    browser.wait_for_text("127.91.0.9 is searched by n1");
    browser.wait_for_text("Nothing answered.");
    browser.click("Ask it now");
    browser.wait_for_text("n1: port unreachable, from the device");
    browser.inspect("why-silent");

    let answer = cluster.list(&["why", "127.91.0.9"])?.pop().context("no answer")?;
    ensure!(
        answer["searched"] == true && answer["node"] == "n1" && answer["outcome"] == "silent",
        "{answer}"
    );

    cluster.quire("n1", &["sweep", "127.91.0.9"])?.ok()?;
    ensure!(
        cluster.quire("n1", &["sweep", "127.91.7.9"])?.code != 0,
        "an address that is not searched is swept"
    );
    Ok(())
}

fn download_a_filtered_list(browser: &TestBrowser) -> Result<()> {
    browser.click("Devices");
    browser.wait_for_text("9 devices");
    browser.fill("Location", "Hamburg");
    browser.wait_for_text("3 devices");
    browser.click("Address");
    browser.click("Address");
    browser.inspect("devices-filtered");

    browser.click("Download as CSV");
    let file = String::from_utf8(browser.download().1)?;
    let addresses = Vec::from_iter(file.lines().skip(1).filter_map(|line| line.split(',').next()));
    ensure!(addresses == ["127.91.1.3", "127.91.1.2", "127.91.1.1"], "{file}");
    ensure!(file.lines().skip(1).all(|line| line.contains(",127.91.1.0/28,'=Depot,Hamburg,")), "{file}");

    for (page, name) in [("Low supplies", "supplies-node"), ("Pages by month", "usage-node")] {
        browser.click(page);
        browser.inspect(name);
    }
    Ok(())
}

fn edit_many_printers(browser: &TestBrowser, cluster: &TestCluster) -> Result<()> {
    browser.click("Cluster");
    browser.click("Least used printers");
    browser.fill("Location", "Hamburg");
    browser.wait_for_text("3 devices");
    browser.check("Select all on this page", true);
    browser.fill("New value", "Loading bay");
    browser.inspect("devices-selected");

    browser.click("Preview");
    browser.inspect("devices-preview");
    browser.click("Save 3 changes");
    browser.wait_for_text("Saved the changes of 3 printers.");

    browser.click("Download as CSV");
    let file = cluster.scratch("edited.csv");
    std::fs::write(&file, String::from_utf8(browser.download().1)?.replacen("Loading bay", "Gate 2", 1))?;
    browser.click("Upload edits");
    browser.upload("Spreadsheet", &file);
    browser.click("Preview");
    browser.click("Save 1 change");
    browser.wait_for_text("Saved the changes of 1 printer.");
    browser.wait_for_text("Gate 2");
    Ok(())
}

fn scrape_the_devices(cluster: &TestCluster) -> Result<()> {
    let console = cluster.node("n1")?.console;
    ensure!(http_get(console, "/metrics/devices")?.0 == 401, "no token is needed");

    let token = cluster.quire("n1", &["api-token", "create", "--role", "viewer"])?.ok()?;
    let request = format!("GET /metrics/devices HTTP/1.0\r\nAuthorization: Bearer {}\r\n\r\n", token.trim());
    let mut stream = std::net::TcpStream::connect(console)?;
    std::io::Write::write_all(&mut stream, request.as_bytes())?;
    let reply = std::io::read_to_string(stream)?;
    let (_, text) = reply.split_once("\r\n\r\n").context("no body")?;
    ensure!(text.lines().filter(|line| line.starts_with("quire_device_info{")).count() == 9, "{reply}");

    let dashboard =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/monitoring/quire-fleet-dashboard.json");
    let dashboard = std::fs::read_to_string(dashboard)?;
    let words = dashboard.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
    for name in words.filter(|word| word.starts_with("quire_")) {
        ensure!(text.contains(&format!("# TYPE {name} ")), "the dashboard uses {name}, which is not served");
    }

    let promtool = Path::new("/usr/bin/promtool");
    if !promtool.exists() {
        skip(Need::Tool, "promtool is not installed");
        return Ok(());
    }

    let file = cluster.scratch("devices.prom");
    std::fs::write(&file, text)?;
    let checked =
        Command::new(promtool).args(["check", "metrics"]).stdin(std::fs::File::open(file)?).output()?;
    ensure!(checked.status.success(), "{checked:?}");
    Ok(())
}

fn ask_the_web_admin(browser: &TestBrowser, cluster: &mut TestCluster) -> Result<()> {
    let change = |cluster: &TestCluster, text: &str| {
        let file = cluster.scratch("change.toml");
        std::fs::write(&file, text)?;
        cluster.quire("n1", &["settings", "apply", "--merge", &file.display().to_string()])?.ok()
    };

    change(cluster, "[discovery]\nhide = [\"127.91.0.2\"]\n")?;
    cluster.start_admin()?;
    cluster.enroll("plant")?;

    let admin = cluster.admin().context("no Web Admin")?.console;
    let await_page_text = |path: &str, wanted: &str| {
        wait(wanted, TRANSITION_TIMEOUT, || {
            let (_, page) = http_get(admin, path)?;
            ensure!(page.contains(wanted), "{page}");
            Ok(page)
        })
    };

    await_page_text("/search?q=127.91.0.1", "A printer answered, and it is listed.")?;
    await_page_text("/devices?q=127.91.7.9", "It is in no network that is searched.")?;
    await_page_text("/sites/plant/devices?q=127.91.0.2", "Nothing answered.")?;
    await_page_text("/sites/plant/devices?location=Hamburg", "3 devices")?;
    await_page_text("/sites/plant", "n1 took the lead")?;
    work_at_the_web_admin(browser, cluster)?;

    change(cluster, "[privacy]\nmask = [\"address\", \"location\"]\n")?;
    await_page_text("/sites/plant/devices?q=127.91.0.1", "This site keeps its addresses private.")?;
    wait("the names to be masked", TRANSITION_TIMEOUT, || {
        let report = cluster.quire_admin(&["report", "plant"])?.ok()?;
        ensure!(["127.91.", "Hamburg", "Stores"].iter().all(|text| !report.contains(text)), "{report}");
        Ok(())
    })
}

fn work_at_the_web_admin(browser: &TestBrowser, cluster: &TestCluster) -> Result<()> {
    let admin = cluster.admin().context("no Web Admin")?.console;
    let password = cluster.scratch("password");
    std::fs::write(&password, PASSWORD)?;
    let password = format!("@{}", password.display());
    cluster.quire_admin(&["user", "add", USER, "--role", "operator", "--password", &password])?.ok()?;

    browser.goto(&format!("http://{admin}/login"));
    browser.fill("Email", USER);
    browser.fill("Password", PASSWORD);
    browser.press("Enter");
    browser.wait_for_text("Log out");

    browser.goto(&format!("http://{admin}/sites/plant/devices?q=127.91.0.9"));
    browser.click("Ask it now");
    browser.wait_for_text("n1: port unreachable, from the device");
    browser.inspect("why-admin");

    browser.goto(&format!("http://{admin}/sites/plant/networks"));
    browser.click("Import a table");
    browser.fill("Networks", "Subnet;Name\n127.91.1.0/28;Stores\n127.91.3.0/28;Annex\n");
    browser.click("Preview");
    browser.wait_for_text("1 new, 1 changed, 0 unchanged");
    browser.inspect("import-admin");
    browser.click("Import the networks");
    browser.wait_for_text("Stores, Hamburg");
    browser.wait_for_text("Annex");
    Ok(())
}
