//! An operator creates an install link and runs a roll-out in Chromium, and a real node connects using the link's
//! page.

use std::net::Ipv4Addr;

use anyhow::{Context as _, Result, ensure};
use quire_release::{PublisherKeyPair, ReleaseFile, ReleaseManifest, write_manifest};
use quire_tests::browser::TestBrowser;
use quire_tests::cluster::{TRANSITION_TIMEOUT, TestCluster, settings};
use quire_tests::fleet::{Fleet, FleetSpec};
use quire_tests::process::{free_udp_port, wait};

const SITE: &str = "O'Brien & Sons A/S";
const PASSWORD: &str = "correct horse battery";
const VERSION: &str = "9.0.0";

/// Adds a release for Linux and Windows to the Web Admin. Each of its files contains its own name.
pub(crate) fn add_release(cluster: &TestCluster) -> Result<()> {
    let dir = cluster.scratch("release");
    let key = PublisherKeyPair::from_seed(&[3; 32])?;
    std::fs::create_dir(&dir)?;
    let file = |name: &str| {
        std::fs::write(dir.join(name), name).and_then(|()| ReleaseFile::describe(name, name.as_bytes()))
    };

    for (platform, installer) in
        [("x86_64-linux", "quire_9.0.0_amd64.deb"), ("x86_64-windows", "quire-9.0.0-x64.msi")]
    {
        let manifest = ReleaseManifest {
            version: VERSION.parse()?,
            platform: platform.to_owned(),
            upgrades_from: "0.3.0".parse()?,
            expires: "2100-01-01T00:00:00Z".parse()?,
            publisher: key.public(),
            spare: None,
            replacements: Vec::new(),
            program: file(platform)?,
            installer: Some(file(installer)?),
        };
        write_manifest(&dir, &key.sign(&manifest)?)?;
    }

    cluster.quire_admin(&["release", "add", &dir.to_string_lossy()])?.ok().map(drop)
}

#[test]
#[ignore = "full tier"]
fn site_connects_by_its_install_link_gets_its_networks_and_is_listed_in_a_roll_out() -> Result<()> {
    let Some(browser) = TestBrowser::start() else { return Ok(()) };
    let base = Ipv4Addr::new(127, 134, 0, 1);
    let port = free_udp_port(base.into())?;
    let _fleet = Fleet::start(&FleetSpec { base, port, printers: 2, others: 0, ..FleetSpec::default() })?;
    let mut cluster = TestCluster::start(&["n1"])?;
    cluster.start_admin()?;
    add_release(&cluster)?;

    let file = |name: &str, text: &str| {
        std::fs::write(cluster.scratch(name), text).map(|()| cluster.scratch(name).display().to_string())
    };
    let password = format!("@{}", file("password", PASSWORD)?);
    cluster
        .quire_admin(&["user", "add", "ann@example.com", "--role", "admin", "--password", &password])?
        .ok()?;

    let console = format!("http://{}", cluster.admin().context("no Web Admin")?.console);
    browser.goto(&format!("{console}/add-site"));
    browser.fill("Email", "ann@example.com");
    browser.fill("Password", PASSWORD);
    browser.click("Log in");

    browser.fill("Site name", SITE);
    browser.click("Add site");
    browser.inspect("install-offer");

    browser.click("Get an install link");
    browser.click("Create install link");
    browser.inspect("install-link");
    browser.goto(&browser.value("Link for the customer's IT"));
    browser.inspect("install-page");
    assert_eq!(browser.fetch(&browser.link("quire-9.0.0-x64.msi")), (200, b"quire-9.0.0-x64.msi".to_vec()));

    let connect = format!("@{}", file("connect", &browser.value("Connection string"))?);
    cluster.quire_any(&["enroll", "--connect", &connect])?.ok()?;
    cluster.job(SITE, &["settings", &file("networks.toml", &settings(&["127.134.0.0/29"], port, 1000))?])?;
    wait("the printers at the Web Admin", TRANSITION_TIMEOUT, || {
        ensure!(cluster.admin_list("devices")?.len() == 2, "printers are missing");
        Ok(())
    })?;

    browser.goto(&format!("{console}/sites"));
    browser.click("Administration");
    browser.click("Updates");
    browser.inspect("updates-start");
    browser.click("Start roll-out");
    browser.wait_for_text("Collector n1 does not allow updates");

    browser.click("Pause");
    browser.inspect("updates-paused");
    assert!(cluster.quire_admin(&["release", "remove", VERSION])?.ok().is_err());

    browser.click("Resume");
    browser.wait_for_text("Done");
    cluster.quire_admin(&["rollout", "cancel"])?.ok()?;
    browser.wait_for_text("Cancelled");

    cluster.quire_admin(&["release", "remove", VERSION])?.ok()?;
    browser.wait_for_text("No releases yet");
    cluster.finish()
}
