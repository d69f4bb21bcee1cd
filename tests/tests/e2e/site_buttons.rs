//! A dealer's operator does every action on a site in Chromium, against a cluster of three nodes.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Context as _, Result};
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::Signal;
use quire_test_support::{Need, skip};
use quire_tests::browser::TestBrowser;
use quire_tests::cluster::TestCluster;
use quire_tests::netns::ip;
use quire_tests::process::free_udp_port;
use quire_tests::snmprec_agent::SnmprecAgent;

const SITE: &str = "Nielsen A/S";
const PASSWORD: &str = "correct horse battery";
const MODEL: &str = "Example Laser 4000";
const CONFIGURED: &str = "127.91.0.0/28";
/// The network of the nodes' own link, which they discover.
const FOUND: &str = "10.91.0.0/29";
const PROFILE: &str =
    "//! name: example-laser\n//! version: 7\n//! match: object-id 1.3.6.1.4.1.32473\nlet unused = 1;\n";

/// Starts a printer's agent at `127.91.0.HOST`. `mac_byte` is the last byte of its MAC address.
fn printer(port: u16, host: u8, mac_byte: u8, serial: &str, pages: u32) -> Result<SnmprecAgent> {
    let recording = format!(
        "1.3.6.1.2.1.1.1.0|4|{MODEL}\n1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.32473.1\n1.3.6.1.2.1.1.5.0|4|printer-{host}\n\
         1.3.6.1.2.1.2.2.1.3.1|2|6\n1.3.6.1.2.1.2.2.1.6.1|4x|0050aa3191{mac_byte:02x}\n\
         1.3.6.1.2.1.25.3.2.1.2.1|6|1.3.6.1.2.1.25.3.1.5\n1.3.6.1.2.1.25.3.2.1.3.1|4|{MODEL}\n\
         1.3.6.1.2.1.43.5.1.1.17.1|4|{serial}\n\
         1.3.6.1.2.1.43.10.2.1.3.1.1|2|7\n1.3.6.1.2.1.43.10.2.1.4.1.1|65|{pages}\n"
    );
    SnmprecAgent::start(SocketAddr::from(([127, 91, 0, host], port)), "public", &recording)
}

/// Moves this thread, and all that it starts, into a new network namespace whose only link leads nowhere.
fn isolate() -> Result<bool> {
    if let Err(error) = unshare(CloneFlags::CLONE_NEWNET) {
        skip(Need::Root, &format!("no network namespace, so no network is found: {error}"));
        return Ok(false);
    }

    for command in [
        "link set lo up",
        "link add lan0 type veth peer name lan1",
        "link set lan0 addrgenmode none",
        "link set lan1 addrgenmode none",
        "addr add 10.91.0.1/29 dev lan0",
        "link set lan0 up",
        "link set lan1 up",
    ] {
        ip(command)?;
    }
    Ok(true)
}

fn settings(port: u16, is_isolated: bool) -> String {
    let explore = if is_isolated { "hops = 0\naccept = \"ask\"\n" } else { "" };
    format!(
        "[discovery]\nsegments = [\"{CONFIGURED}\"]\n{explore}local = false\nport = {port}\nrate = 1000\n\
         [metering]\nevery = \"1h\"\n[[snmp]]\nversion = \"2c\"\ncommunity = \"public\"\n\
         [http]\nports = []\nchromium = false\n[upstream]\ncheck_in = \"10s\"\n"
    )
}

fn log_in(browser: &TestBrowser, cluster: &TestCluster, role: &str) -> Result<()> {
    let email = format!("{role}@example.com");
    let file = cluster.scratch("password");
    std::fs::write(&file, PASSWORD)?;
    let password = format!("@{}", file.display());
    cluster.quire_admin(&["user", "add", &email, "--role", role, "--password", &password])?.ok()?;

    browser.clear_cookies();
    browser.goto(&format!("http://{}/login", cluster.admin().context("no Web Admin")?.console));
    browser.fill("Email", &email);
    browser.fill("Password", PASSWORD);
    browser.click("Log in");
    Ok(())
}

fn open_site(browser: &TestBrowser) {
    browser.click("Sites");
    browser.click(SITE);
}

fn open_device(browser: &TestBrowser, serial: &str) {
    browser.click("Devices");
    browser.within(serial).click(MODEL);
}

fn expect_devices(browser: &TestBrowser, count: usize) {
    browser.click("Devices");
    browser.wait_for_text(&format!("{count} devices"));
}

#[test]
#[ignore = "full tier"]
fn operator_can_do_every_site_action_from_the_web_admins_pages() -> Result<()> {
    let is_isolated = isolate()?;
    let Some(mut browser) = TestBrowser::start() else { return Ok(()) };
    browser.set_timeout(quire_tests::cluster::TRANSITION_TIMEOUT);

    let port = free_udp_port(Ipv4Addr::new(127, 91, 0, 5).into())?;
    let first = printer(port, 5, 1, "KX7730291", 812)?;
    let dead = printer(port, 6, 2, "KX5518842", 30)?;
    // One MAC address with two serial numbers needs the operator's review.
    let _same_mac = [printer(port, 7, 3, "KX9046117", 40)?, printer(port, 8, 3, "KX2860435", 50)?];

    let mut cluster = TestCluster::start(&["n1", "n2", "n3"])?;
    cluster.start_admin()?;
    cluster.apply(&settings(port, is_isolated))?;
    cluster.enroll(SITE)?;

    log_in(&browser, &cluster, "operator")?;
    browser.click("Administration");
    browser.click("Jobs");
    browser.wait_for_text("No jobs yet.");
    browser.click("Choose a site");
    browser.inspect("admin-overview");
    browser.click(SITE);
    browser.within(&cluster.leader()?).wait_for_text("Online");
    browser.wait_for_text("All devices (4)");
    browser.wait_for_text(" passed");

    drop((first, dead));
    let first = printer(port, 5, 1, "KX7730291", 900)?;
    read_and_edit(&browser);
    correct_identities(&browser);

    // The printer is silent for several timeouts, during which the other actions run.
    open_device(&browser, "KX5518842");
    browser.click("Read now");
    let silent = browser.url();
    open_site(&browser);
    if is_isolated {
        decide_on_a_found_network(&browser);
    }

    let _new = printer(port, 9, 4, "KX1200554", 60)?;
    sweep(&browser);
    upload_a_profile(&browser, &cluster)?;

    browser.goto(&silent);
    browser.wait_for_text("Failed: Read Example Laser 4000 (KX5518842).");
    browser.wait_for_text("does not answer");
    browser.inspect("admin-device-silent");

    drop(first);
    let _first = printer(port, 5, 1, "KX7730291", 950)?;
    let dead = cluster.leader()?;
    read_while_the_leader_dies(&browser, &mut cluster)?;
    fetch_a_bundle(&browser, &cluster, &dead)?;
    drain_and_resume(&browser, &cluster)?;
    switch_service_mode(&browser);
    list_jobs(&browser);
    show_limits(&browser, &cluster, &settings(port, is_isolated))?;
    cluster.finish()
}

fn read_and_edit(browser: &TestBrowser) {
    browser.click("Devices");
    browser.inspect("admin-devices");
    open_device(browser, "KX7730291");

    // Reach the button with the keyboard alone.
    let is_focused = (0..30).any(|_| {
        browser.press("Tab");
        browser.eval("document.activeElement.textContent") == "Read now"
    });
    assert!(is_focused, "Tab does not reach the button");

    browser.press("Enter");
    browser.wait_for_text("Done: Read Example Laser 4000 (KX7730291). Total 900");
    browser.within("Meters").wait_for_text("900");

    browser.click("Edit");
    browser.fill("Location", &"ü".repeat(200));
    browser.fill("Asset number", "A-17");
    browser.click("Save");
    browser.wait_for_text("The location is too long. Shorten it to 127 characters.");
    browser.inspect("admin-device-edit");

    browser.fill("Name", "Front desk");
    browser.fill("Location", "Room <7> & hall");
    browser.click("Save");
    browser.wait_for_text("Done: Edit device");
    for value in ["Front desk", "Room <7> & hall", "A-17"] {
        browser.within("Last answered").wait_for_text(value);
    }
    browser.inspect("admin-device");

    browser.click("Edit");
    browser.fill("Name", "");
    browser.click("Save");
    browser.within("Last answered").wait_for_text("printer-5");
}

fn correct_identities(browser: &TestBrowser) {
    open_site(browser);
    browser.click("Review duplicates");
    browser.click("Keep as it is");
    browser.wait_for_text("Nothing to review");

    browser.click("Undo");
    browser.click("Confirm");
    browser.wait_for_text("Done: Undo a decision");
    browser.wait_for_text("The devices are listed for review again.");
    assert_plain_words(browser);

    browser.click("Merge");
    browser.click("Confirm");
    browser.wait_for_text("Done: Merge devices");
    expect_devices(browser, 3);

    browser.fill("Search devices", "00:50:aa:31:91:03");
    browser.click("Search");
    browser.click(MODEL);
    browser.click("Merge or split");
    browser.inspect("admin-device-identity");

    browser.within("Serial KX2860435, MAC").click("Split off");
    browser.wait_for_text("Effect on the open bills");
    browser.inspect("admin-split-preview");
    browser.click("Confirm");
    browser.wait_for_text("Done: Split device");
    expect_devices(browser, 4);

    open_device(browser, "KX7730291");
    browser.click("Merge or split");
    browser.fill("Search for the other entry", "KX5518842");
    browser.click("Search");
    browser.click("Merge");
    browser.wait_for_text("These look like two different printers");
    browser.inspect("admin-merge-preview");
    browser.click("Confirm anyway");
    browser.wait_for_text("Done: Merge devices");
    browser.inspect("admin-duplicates");
    expect_devices(browser, 3);

    browser.click("Duplicates");
    // The newest decision comes first.
    browser.click("Undo");
    browser.wait_for_text("Undo a merge");
    assert!(!browser.html().contains("cannot be shown"), "{}", browser.html());
    browser.inspect("admin-undo-preview");
    browser.click("Confirm");
    browser.wait_for_text("The merge is undone");
    expect_devices(browser, 4);
}

fn decide_on_a_found_network(browser: &TestBrowser) {
    browser.within(FOUND).wait_for_text("To decide");
    browser.inspect("admin-site");
    browser.click("Networks");
    for (button, state) in [("Refuse", "Refused"), ("Undo", "To decide"), ("Accept", "Accepted")] {
        browser.click(button);
        browser.wait_for_text("Done: ");
        let shown = "document.querySelector('tr[id^=network-10] .state').textContent";
        browser.eval(&format!("if ({shown} != '{state}') throw {shown}"));
    }
    browser.inspect("admin-networks");
}

fn sweep(browser: &TestBrowser) {
    browser.click("Overview");
    browser.within(CONFIGURED).click("Sweep");
    browser.wait_for_text(&format!("Done: Sweep {CONFIGURED}. The sweep has started."));
    browser.wait_for_text("All devices (5)");
    browser.click("Sweep all networks");
    browser.wait_for_text("Done: Sweep all networks.");
}

fn upload_a_profile(browser: &TestBrowser, cluster: &TestCluster) -> Result<()> {
    let file = cluster.scratch("example.rhai");
    browser.click("Profiles");
    browser.wait_for_text("No profiles uploaded.");

    for (content, answer) in [
        ("PK\x03\x04\0\0\0".to_owned(), "This file is not a profile"),
        (format!("{PROFILE}let = 1;"), "Failed: Upload a profile."),
        (PROFILE.to_owned(), "Done: Upload a profile."),
    ] {
        std::fs::write(&file, content)?;
        browser.upload("Profile file", &file);
        browser.within("Profile file").click("Upload");
        browser.wait_for_text(answer);
    }

    browser.within("Version 7").wait_for_text("On trial");
    let devices = cluster.list(&["devices"])?;
    let owner = devices[0]["node"].as_str().context("no node")?;
    browser.within("Version 7").wait_for_text(&format!("On collector {owner} only"));
    browser.inspect("admin-profiles");

    browser.click("Stop the trial");
    browser.within("Version 7").wait_for_text("Stopped by");
    browser.confirm("Remove");
    browser.wait_for_text("No profiles uploaded.");
    Ok(())
}

fn fetch_a_bundle(browser: &TestBrowser, cluster: &TestCluster, dead: &str) -> Result<()> {
    browser.click("Overview");
    browser.click("Get a support bundle");
    browser.click("Download the bundle");
    let (name, bundle) = browser.download();
    assert!(name.starts_with("quire-nielsen-as-20") && name.ends_with(".tar.zst"), "{name}");

    std::fs::write(cluster.scratch(&name), bundle)?;
    let (files, _) = crate::bundle::unpack(&cluster.scratch(&name))?;
    assert_eq!(files.keys().filter(|name| name.starts_with("logs/")).count(), 1, "the follower's");
    assert!(files["missing-logs.txt"].starts_with(&format!("{dead}: it does not answer")));
    Ok(())
}

fn read_while_the_leader_dies(browser: &TestBrowser, cluster: &mut TestCluster) -> Result<()> {
    open_device(browser, "KX7730291");
    let leader = cluster.leader()?;
    cluster.signal(&leader, Signal::SIGSTOP)?;

    browser.click("Read now");
    browser.eval("window.isSamePage = true");
    cluster.kill(&leader)?;
    browser.wait_for_text("Done: Read Example Laser 4000 (KX7730291). Total 950");
    browser.within("Meters").wait_for_text("950");
    assert_eq!(browser.eval("window.isSamePage"), true, "the page was loaded again");

    open_site(browser);
    browser.within(&format!("{leader} {}", cluster.node(&leader)?.listen)).wait_for_text("Offline");
    browser.wait_for_text(&format!("Collector {leader} is offline"));
    assert_plain_words(browser);
    Ok(())
}

#[track_caller]
fn assert_plain_words(browser: &TestBrowser) {
    // Only the topology diagram may use cluster terms.
    let script =
        "document.body.innerText.replace(document.getElementById('topology')?.innerText.trim() ?? '', '')";
    let text = browser.eval(script).to_string().to_lowercase();
    for word in
        ["`", "--", "“quire", "node", "leader", "vote", "cluster", "segment", "took back", "has a finding"]
    {
        assert!(!text.contains(word), "{word} is in {text}");
    }
}

/// At this point, one of the three nodes is dead.
fn drain_and_resume(browser: &TestBrowser, cluster: &TestCluster) -> Result<()> {
    let leader = cluster.leader()?;
    let members = cluster.list(&["members"])?;
    let other = members.iter().find(|member| member["alive"] == true && member["name"] != leader);
    let other = other.and_then(|member| member["name"].as_str()).context("no second node")?;
    let row = |name: &str| cluster.node(name).map(|node| format!("{name} {}", node.listen));

    browser.within(&row(&leader)?).click("Drain");
    browser.wait_for_text(&format!("Done: Drain collector {leader}."));
    browser.within(&row(other)?).click("Drain");
    browser.wait_for_text(&format!("Failed: Drain collector {other}. No other collector is working"));
    browser.inspect("admin-site-drained");

    browser.click("Resume");
    browser.wait_for_text(&format!("Done: Resume collector {leader}."));
    browser.within(&row(&leader)?).wait_for_text("Online");
    Ok(())
}

fn switch_service_mode(browser: &TestBrowser) {
    browser.click("Turn ServiceMode off");
    browser.wait_for_text("Next check-in");
    browser.wait_for_text("checked in");

    browser.click("Turn ServiceMode on");
    browser.wait_for_text("Turn ServiceMode on.");
    browser.inspect("admin-site-normal");
    browser.wait_for_text("Done: Turn ServiceMode on.");
    browser.wait_for_text("Stays connected");
}

fn list_jobs(browser: &TestBrowser) {
    browser.click("Sites");
    browser.click("Administration");
    browser.click("Jobs");
    browser.wait_for_text("operator@example.com");
    browser.inspect("admin-jobs");
    assert_plain_words(browser);

    browser.fill("State", "Failed");
    browser.fill("Search jobs", "NOT answer");
    browser.click("Search");
    browser.wait_for_text("does not answer");
    assert!(!browser.text().contains("Total 950"));

    browser.click("Download as CSV");
    let file = String::from_utf8(browser.download().1).unwrap();
    assert!(file.lines().count() == 2 && file.contains(SITE) && file.contains(",failed,"), "{file}");

    for page in ["Billing", "Alerts"] {
        browser.click(page);
        browser.inspect(&format!("admin-{}", page.to_lowercase()));
    }
}

fn show_limits(browser: &TestBrowser, cluster: &TestCluster, settings: &str) -> Result<()> {
    open_site(browser);
    cluster.apply(&format!(
        "{settings}[remote]\ndeny = [\"sweep\", \"read\"]\n[privacy]\nmask = [\"location\"]\n"
    ))?;
    browser.wait_for_text("It refuses sweeps, reading a device.");
    browser.wait_for_text("This site does not send locations.");
    browser.wait_for_text("This site refuses sweeps.");
    browser.inspect("admin-site-limited");

    log_in(browser, cluster, "viewer")?;
    open_site(browser);
    let buttons =
        || browser.eval("document.querySelectorAll('main form[method=post], main [download]').length");
    for tab in ["Overview", "Networks", "Duplicates", "Profiles", "Jobs"] {
        browser.click(tab);
        assert_eq!(buttons(), 0, "{tab}");
    }
    open_device(browser, "KX7730291");
    assert!(buttons() == 0 && !browser.text().contains("Merge or split"));
    Ok(())
}
