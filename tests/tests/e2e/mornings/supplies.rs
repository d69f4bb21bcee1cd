//! An operator orders a toner, and sees the cartridge's page yield once it is replaced.

use anyhow::Result;

use super::{CUSTOMER, MODEL, Office};

const SERIAL: &str = "KX7730291";
const PART: &str = "TK-4000K";

pub(super) fn morning(office: &mut Office) -> Result<()> {
    let browser = &office.browser;
    let mut printer = office.add_printer(7, SERIAL, 1_000, 4)?;
    let mut read = |pages, percent| printer.set(pages, percent).and_then(|()| office.read(SERIAL));

    office.log_in("supplies@example.com", "operator")?;
    browser.wait_for_text(PART);
    browser.click("Supplies");
    browser.inspect("admin-supplies");
    browser.click("To order");
    for text in [CUSTOMER, MODEL, "Room 7", PART, "4 %", "Too little history"] {
        browser.within(SERIAL).wait_for_text(text);
    }

    browser.within(SERIAL).check("Select", true);
    browser.click("Mark selected as ordered");
    browser.wait_for_text("Marked 1 supply as ordered");
    browser.wait_for_no_text(SERIAL);

    browser.click("Ordered");
    browser.within(SERIAL).click("Undo order");
    browser.wait_for_text("No open orders");
    browser.click("To order");
    browser.within(SERIAL).click("Mark as ordered");
    browser.wait_for_no_text(SERIAL);

    // The level flaps, and the order stays open.
    read(1_010, 100)?;
    read(1_020, 3)?;
    browser.click("Ordered");
    browser.within(SERIAL).wait_for_text("3 %");
    browser.within(SERIAL).wait_for_text("supplies@example.com");
    browser.inspect("admin-supplies-ordered");

    read(1_100, 100)?;
    read(1_150, 99)?;
    browser.wait_for_text("No open orders");

    // The next cartridge is observed from full to its replacement, which comes early.
    for (pages, percent) in [(4_000, 45), (4_200, 42), (4_300, 40), (4_340, 100), (4_350, 100)] {
        read(pages, percent)?;
    }
    browser.click("Replaced");
    browser.within("40 %").wait_for_text("3\u{202f}240");
    browser.within("3 %").wait_for_text("at least 100");
    browser.inspect("admin-cartridges");
    browser.click("Replaced early");
    browser.wait_for_no_text("at least 100");
    browser.within(SERIAL).click(MODEL);
    browser.wait_for_text("3\u{202f}240");
    browser.inspect("admin-device-supplies");
    Ok(())
}
