//! An operator searches from Home and opens a device's page.

use anyhow::{Result, ensure};

use super::{MODEL, Office, SITE};

pub(super) fn morning(office: &mut Office) -> Result<()> {
    let mut printer = office.add_printer(12, "KX4400912", 4_000, 60)?;
    printer.set(4_250, 55)?;
    office.read("KX4400912")?;

    office.log_in("fleet@example.com", "operator")?;
    let browser = &office.browser;
    browser.wait_for_text("New devices");
    browser.inspect("home");

    browser.press("/");
    ensure!(browser.eval("document.activeElement.id") == "header-search");
    browser.fill("Search everything", "4400912");
    let suggested = browser.eval("document.querySelector('#suggestions a').textContent");
    ensure!(suggested.as_str().is_some_and(|text| text.contains("KX4400912")), "{suggested}");
    browser.press("Enter");
    browser.wait_for_text("KX4400912");

    browser.click("Devices");
    browser.fill("Search devices", "tk-4000k nielsen 4400912");
    browser.press("Enter");
    browser.wait_for_text("1 device");

    browser.click(MODEL);
    browser.click("History");
    browser.click("7 days");
    browser.wait_for_text("Pages a day");
    ensure!(browser.html().contains(": 250, "), "today's bar is missing: {}", browser.html());
    browser.click("Supplies");
    let lines =
        browser.eval("[...document.querySelectorAll('.part')].map((part) => part.getClientRects().length)");
    ensure!(
        lines.as_array().is_some_and(|lines| !lines.is_empty() && lines.iter().all(|count| count == 1)),
        "{lines}"
    );
    browser.inspect("device");

    // The commands give what the pages show.
    let command = |args: &[&str]| office.cluster.quire_admin(args)?.ok();
    let found = command(&["devices", "--search", "4400912 TK-4000K", "--new", "--format", "json"])?;
    ensure!(found.lines().count() == 1, "{found}");
    let days = command(&["history", SITE, "KX4400912", "--period", "7d", "--format", "csv"])?;
    ensure!(days.lines().count() == 8 && days.contains(",250,"), "{days}");
    let home = command(&["home", "--format", "json"])?;
    ensure!(home.lines().count() == 6 && home.contains("KX4400912"), "{home}");
    Ok(())
}
