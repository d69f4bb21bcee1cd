//! An admin records a move, a swap and a credit, and then looks at the month end and a statement.

use anyhow::{Context as _, Result, ensure};

use super::{CUSTOMER, Office, SITE};

const MOVED: &str = "MV1000111";
const NEW: &str = "MV2000222";

pub(super) fn morning(office: &mut Office) -> Result<()> {
    let browser = &office.browser;
    drop(office.add_printer(13, MOVED, 30_000, 80)?);
    office.cluster.quire_admin(&["customer", "add", "Bolt"])?.ok()?;
    office.cluster.quire_admin(&["site", "add", "Bolt Paris", "--customer", "Bolt"])?.ok()?;
    office.log_in("machines@example.com", "admin")?;

    let record = |serial: &str, button: &str, fields: &[(&str, &str)], effect: &str| {
        browser.click("Billing");
        browser.click("Machines");
        browser.within(serial).click(if serial == NEW { "Canon C3530" } else { super::MODEL });
        browser.click(button);
        fields.iter().for_each(|(label, text)| browser.fill(label, text));
        browser.click("Show the effect");
        browser.wait_for_text(effect);
        browser.inspect(&format!("admin-machine-{}", button.to_lowercase().replace(' ', "-")));
        browser.click("Confirm");
        browser.wait_for_text("The open bills include the change");
    };

    record(MOVED, "Moved", &[("New site", "Bolt Paris (Bolt)"), ("Total meter", "30 250")], "+250");
    browser.wait_for_text("now billed at Bolt Paris");
    browser.inspect("admin-machine");

    let swap = [
        ("Total meter", "20 700"),
        ("New machine's serial number", NEW),
        ("New machine's model", "Canon C3530"),
        ("New machine's total", "12"),
    ];
    drop(office.add_printer(14, "MV3000333", 20_640, 80)?);
    record("MV3000333", "Replaced by", &swap, "+60");
    browser.wait_for_text(&format!("Replaced by {NEW}"));
    record(NEW, "Credit or charge", &[("Monochrome pages", "40"), ("Reason", "Test pages")], "−40");

    let console = office.cluster.admin().context("no Web Admin")?.console;
    let month = jiff::Timestamp::now().strftime("%Y-%m");
    browser.goto(&format!("http://{console}/usage/month-end?month={month}"));
    browser.within(CUSTOMER).wait_for_text("Not final");
    browser.inspect("admin-month-end");
    browser.within(CUSTOMER).click("Statement");
    browser.wait_for_text("Test pages");
    browser.inspect("admin-statement");

    browser.click("Download as CSV");
    let file = String::from_utf8(browser.download().1)?;
    for (serial, pages) in [(MOVED, 250), ("MV3000333", 60), (NEW, -40)] {
        let line = file.lines().find(|line| line.contains(&format!("{SITE},{serial},,billed,")));
        ensure!(line.is_some_and(|line| line.contains(&format!("Z,{pages},"))), "{serial} in {file}");
    }

    browser.goto(&format!("http://{console}/customers/Bolt"));
    browser.click("End contract");
    browser.click("Show the effect");
    browser.inspect("admin-end-contract");
    browser.click("Confirm");
    browser.wait_for_text("The last day that is billed is");
    Ok(())
}
