//! A billing operator checks the open period, types in a missing meter, and exports the bill.

use anyhow::{Context as _, Result, ensure};

use super::{CUSTOMER, Office, SITE};

const READ: &str = "BL1000451";
/// A printer without a network connection, which the dealer knows only from the contract.
const OFFLINE: &str = "BL2000777";
const RESET: &str = "BL3000902";

pub(super) fn morning(office: &mut Office) -> Result<()> {
    let browser = &office.browser;
    let mut printers =
        [office.add_printer(10, READ, 20_000, 80)?, office.add_printer(11, RESET, 90_000, 80)?];
    for (n, serial, pages) in [(0, READ, 20_640), (1, RESET, 15), (1, RESET, 45)] {
        printers[n].set(pages, 80)?;
        office.read(serial)?;
    }

    let command = |args: &[&str]| office.cluster.quire_admin(&[&["billing"], args].concat())?.ok();
    command(&["add-device", SITE, OFFLINE, "--model", "Example Copier 20", "--equipment-id", "EQ-0042"])?;
    let opening =
        (jiff::Timestamp::now() - jiff::SignedDuration::from_hours(45 * 24)).strftime("%F").to_string();
    command(&["type", SITE, OFFLINE, "--date", &opening, "--mono", "41,000", "--color", "7,000"])?;

    office.log_in("billing@example.com", "operator")?;
    browser.wait_for_text(OFFLINE);
    browser.click("Check the period");
    browser.within(OFFLINE).click("Type in meters");
    browser.fill("Total", "492 500");
    browser.fill("Colour", "7 250");
    browser.click("Save meters");
    browser.wait_for_text("would be usual");
    browser.inspect("admin-billing-typo");
    browser.fill("Total", "49 250");
    browser.click("Save meters");
    browser.wait_for_text("Saved the meters of BL2000777");

    browser.click("Checks");
    browser.within(RESET).wait_for_text("Counter reset");
    browser.inspect("admin-billing-checks");
    browser.within(RESET).click("Accept");
    browser.within(RESET).wait_for_text("Accepted by billing@example.com");

    for (tab, page, text) in [
        ("Machines", "Typed meters", OFFLINE),
        ("Machines", "Manual devices", "Example Copier 20"),
        ("Month end", "Periods", CUSTOMER),
    ] {
        browser.click(tab);
        browser.click(page);
        browser.wait_for_text(text);
        browser.inspect(&format!("admin-billing-{}", page.to_lowercase().replace(' ', "-")));
    }

    browser.click("Change");
    browser.inspect("admin-billing-period");
    browser.click("Show the effect");
    browser.click("Confirm");
    browser.wait_for_text("It becomes final on");

    browser.click("Checks");
    browser.click("Show the usage");
    browser.within(OFFLINE).wait_for_text("typed");
    browser.inspect("admin-billing-usage");
    let typed = export(
        office,
        OFFLINE,
        &["total", "mono", "color", "unclassified", "typed", "equipment id", "customer"],
    )?;
    ensure!(typed == ["1250", "1000", "250", "0", "true", "EQ-0042", CUSTOMER], "{typed:?}");

    let console = office.cluster.admin().context("no Web Admin")?.console;
    let month = jiff::Timestamp::now().strftime("%Y-%m");
    browser.goto(&format!("http://{console}/usage?month={month}&q={READ}"));
    browser.wait_for_text("1 to 1 of 1 device");
    let read = export(office, READ, &["total", "start total", "end total", "typed"])?;
    ensure!(read == ["640", "20000", "20640", ""], "{read:?}");
    Ok(())
}

/// Exports what the usage page shows, and returns some cells of a device's line.
fn export(office: &Office, serial: &str, columns: &[&str]) -> Result<Vec<String>> {
    office.browser.click("Export");
    office.browser.fill("File type", "CSV");
    office.browser.fill("Delimiter of CSV", "Tab");
    office.browser.click("Download");

    let file = String::from_utf8(office.browser.download().1)?;
    let rows: Vec<Vec<&str>> = file.lines().map(|line| line.split('\t').collect()).collect();
    let row = rows
        .iter()
        .find(|row| row.contains(&serial))
        .with_context(|| format!("{serial} is not in {file}"))?;
    let cell = |name: &&str| Some(row[rows[0].iter().position(|head| head == name)?].to_owned());
    columns.iter().map(cell).collect::<Option<_>>().with_context(|| format!("a column is missing in {file}"))
}
