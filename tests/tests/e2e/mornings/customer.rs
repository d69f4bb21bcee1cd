//! The dealer's output to others: a meter feed, a packing list, a meter request, and the pages that a customer's
//! viewer sees.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use quire_test_support::smtp::SmtpMock;
use quire_tests::browser::TestBrowser;
use quire_tests::cluster::TRANSITION_TIMEOUT;
use quire_tests::process::wait;

use super::{CUSTOMER, Office, PASSWORD, SITE};

const UNREAD: &str = "CELLAR-0042";

/// Saves a layout with one row for each meter, and downloads the feed in it. A row has the account number, the equipment ID,
/// the serial number, the day, the kind of row, the meter's code and value, and the constant `QUIRE`.
pub(crate) fn get_feed(browser: &TestBrowser) -> Result<String> {
    browser.click("Billing");
    browser.click("Month end");
    browser.click("Export");

    browser.click("Add one with meter codes");
    browser.fill("Layout name", "Meter import");
    browser.fill("Column 8", "constant");
    browser.fill("Constant 8", "QUIRE");
    browser.fill("Date pattern", "DD.MM.YYYY");
    browser.inspect("feed-layout");
    browser.click("Save layout");

    browser.fill("Columns", "Meter import");
    browser.click("Meters as CSV");
    Ok(String::from_utf8(browser.download().1)?)
}

/// Opens the packing list for the most urgent supply of a machine, and returns its text.
pub(crate) fn get_packing_list(browser: &TestBrowser, serial: &str) -> String {
    browser.click("Supplies");
    browser.fill("Search supplies", serial);
    browser.click("Search");
    browser.wait_for_text("TK-4000K");
    browser.eval("document.querySelector('[type=checkbox][name=supply]').click()");
    browser.click("Packing list");
    browser.wait_for_text("Send by mail");
    browser.inspect("packing-list");
    browser.text()
}

/// Asks for the meters of a manual device, and returns the link in the mail.
fn request_meters(office: &Office, console: &str) -> Result<String> {
    let browser = &office.browser;
    let relay = SmtpMock::start("127.0.0.1:0")?;
    let port = relay.port.to_string();
    let set_relay = ["mail-relay", "set", "127.0.0.1", "--port", &port, "--security", "none"];
    office.cluster.quire_admin(&[&set_relay[..], &["--from", "q@example.com"]].concat())?.ok()?;

    browser.goto(&format!("{console}/usage/devices"));
    browser.click("Add a device");
    browser.fill("Site", SITE);
    browser.fill("Serial number", UNREAD);
    browser.click("Add device");

    browser.click("Billing");
    wait("the missing meter", TRANSITION_TIMEOUT, || {
        browser.click("Checks");
        ensure!(browser.text().contains(UNREAD), "it is not listed");
        Ok(())
    })?;

    browser.within(UNREAD).click("Ask the contact");
    browser.fill("Send to", "contact@example.com");
    browser.click("Send requests");
    browser.wait_for_text("contact@example.com");
    browser.inspect("meter-requests-preview");
    browser.click("Send 1 mail");

    let mail = wait("a mail", TRANSITION_TIMEOUT, || relay.mails().pop().context("none has arrived"))?.text();
    browser.inspect("meter-requests");
    Ok(mail.lines().find(|line| line.contains("/meters/")).context("no link")?.to_owned())
}

pub(super) fn morning(office: &mut Office) -> Result<()> {
    office.log_in("owner@example.com", "admin")?;
    let browser = &office.browser;
    let serial = "KX7730555";
    let _printer = office.add_printer(9, serial, 4_321, 3)?;
    let console = format!("http://{}", office.cluster.admin().context("no Web Admin")?.console);

    let feed = get_feed(browser)?;
    ensure!(feed.lines().any(|row| row.contains(serial) && row.ends_with(",4321,QUIRE")), "{feed}");

    browser.click("Send on a schedule");
    browser.fill("Name", "Nightly meters");
    browser.fill("Sent by", "Folder on the server (only meters)");
    browser.fill("Folder", "erp");
    browser.inspect("feed-destination");
    browser.click("Save destination");
    browser.within("Folder erp").click("Test");
    browser.wait_for_text("the server has no feed directory");

    browser.click("Supplies");
    browser.click("Part numbers");
    browser.within("Black Toner TK-4000K").fill("Part number", "OWN-4000");
    browser.within("Black Toner TK-4000K").click("Save");
    browser.inspect("part-numbers");
    ensure!(get_packing_list(browser, serial).contains("OWN-4000"));
    browser.click("Mark as ordered");
    browser.click("Alerts");
    browser.click("Ordered (1)");
    browser.within(serial).wait_for_text("Ordered");

    browser.goto(&format!("{console}/company/logo"));
    let logo = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/images/device.png").canonicalize()?;
    browser.upload("Image", &logo);
    browser.click("Save logo");
    browser.wait_for_text("Saved the logo.");

    let link = request_meters(office, &console)?;
    browser.clear_cookies();
    browser.goto(&link);
    browser.fill("Total", "48 210");
    browser.inspect("meter-link");
    browser.click("Send meters");
    browser.wait_for_text("Saved the meters of");

    let password = format!("@{}", office.cluster.scratch("password").display());
    let add_viewer = ["user", "add", "reader@example.com", "--role", "viewer", "--customer", CUSTOMER];
    office.cluster.quire_admin(&[&add_viewer[..], &["--password", &password]].concat())?.ok()?;

    browser.goto(&format!("{console}/login"));
    browser.fill("Email", "reader@example.com");
    browser.fill("Password", PASSWORD);
    browser.click("Log in");
    browser.wait_for_text(UNREAD);
    browser.wait_for_text("Pages in the last twelve months");
    browser.inspect("customer-machines");
    ensure!(browser.eval("document.querySelector('.top .logo').naturalWidth > 0") == true);

    browser.click("Statements");
    browser.click("Get statements by mail");
    browser.wait_for_text("Each statement is sent to reader@example.com");
    Ok(())
}
