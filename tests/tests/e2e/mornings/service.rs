//! A service dispatcher handles a built-in alert, and creates, changes and removes a rule.

use anyhow::{Context as _, Result, ensure};

use super::{CUSTOMER, MODEL, Office, SITE};

const SERIAL: &str = "SV4410027";
const RULE: &str = "Order early";

pub(super) fn morning(office: &mut Office) -> Result<()> {
    let mut printer = office.add_printer(8, SERIAL, 41_000, 6)?;
    office.log_in("service@example.com", "operator")?;
    let browser = &office.browser;
    browser.wait_for_text("Low toner");
    browser.click("Alerts");
    browser.wait_for_text(SERIAL);
    browser.inspect("alerts-to-do");

    browser.fill("Search alerts", "room 8 toner");
    browser.within("Download as CSV").click("Search");
    for shown in ["To do (1)", "Black Toner TK-4000K", "6 %", CUSTOMER, MODEL, "Room 8"] {
        browser.wait_for_text(shown);
    }

    browser.check(&format!("Select low toner {SERIAL}"), true);
    browser.fill("Note", "Ann brings one at noon");
    browser.click("Acknowledge");
    browser.wait_for_text("Acknowledged 1 alert.");
    browser.click("Acknowledged (1)");
    browser.wait_for_text("Ann brings one at noon");
    browser.inspect("alerts-acknowledged");

    // The cartridge is replaced, and the next one runs low.
    for (percent, counts) in [(100, "To do (0) Acknowledged (0)"), (5, "To do (1) Acknowledged (0)")] {
        printer.set(41_100 - u32::from(percent), percent)?;
        office.read(SERIAL)?;
        browser.wait_for_text(counts);
    }

    let listed = office.cluster.quire_admin(&["alerts", "--search", SERIAL, "--format", "json"])?.json()?;
    let id = listed[0]["id"].as_str().context("no alert")?;
    office.cluster.quire_admin(&["alerts", "snooze", id, "--for", "3 days"])?.ok()?;
    browser.wait_for_text("To do (0) Acknowledged (0) Snoozed (1)");

    printer.set(41_200, 30)?;
    office.read(SERIAL)?;
    edit_a_rule(office)
}

fn edit_a_rule(office: &Office) -> Result<()> {
    let browser = &office.browser;
    let settings = || office.cluster.quire_any(&["settings", "show"])?.ok();

    browser.click("Rules");
    browser.click("Add a rule");
    browser.fill("Rule name", RULE);
    browser.fill("Less left than (%)", "35");
    browser.fill("Only if the location contains", "room 8");
    browser.click("Preview");
    browser.wait_for_text("1 alert would open");
    browser.wait_for_text("opens an alert when: Toner or ink has less than 35 % left");
    browser.wait_for_text(SERIAL);
    ensure!(!settings()?.contains(RULE) && !browser.text().contains("Total pages"));
    browser.inspect("alert-rule-preview");

    browser.click("Save rule");
    browser.wait_for_text("Added the alert rule “Order early”");
    browser.wait_for_text("Toner or ink has less than 35 % left");
    browser.inspect("alert-rules");
    browser.click("Alerts");
    browser.wait_for_text(RULE);

    browser.click("Rules");
    browser.click(RULE);
    ensure!(browser.value("Less left than (%)") == "35");
    browser.fill("Less left than (%)", "25");
    browser.click("Save rule");
    browser.wait_for_text("less than 25 % left");

    browser.click(RULE);
    browser.confirm("Remove rule");
    browser.wait_for_text("Removed the alert rule “Order early”");
    let left = settings()?;
    ensure!(!left.contains(RULE) && left.contains("127.97.0.0/28"), "{left}");

    let preview = ["alert-rule", "preview", RULE, "--site", SITE, "--kind", "pages", "--pages", "41200"];
    ensure!(office.cluster.quire_admin(&preview)?.ok()?.contains(SERIAL));
    Ok(())
}
