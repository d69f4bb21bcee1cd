//! An operator imports a spreadsheet of contracts, and corrects devices by hand. All devices end up managed again.

use anyhow::{Context as _, Result, ensure};

use super::Office;

pub(super) fn morning(office: &mut Office) -> Result<()> {
    let serials: Vec<&str> =
        office.fleet.printers().filter_map(|printer| printer.serial.as_deref()).collect();
    let first = serials[0];
    let second = serials[1];
    let text = format!(
        "\u{feff}Contracts 2026\r\n\r\nSerial No.\tManaged\tEquipment ID\r\n{first}\tNo\tEQ-1001\r\n\
         {second}\tYes\tEQ-1002\r\n1.23E+11\tYes\tEQ-1003\r\n"
    );
    let file = office.cluster.scratch("contracts.txt");
    std::fs::write(&file, text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>())?;

    let managed_and_equipment_id = |serial: &str| {
        let lines = office.cluster.quire_admin(&["equipment", "list", "--format", "json"])?.json()?;
        let line = lines.into_iter().find(|line| line["serial"] == serial).context("it is not listed")?;
        anyhow::Ok((line["managed"] == true, line["equipment_id"].as_str().unwrap_or_default().to_owned()))
    };

    office.log_in("contracts@example.com", "operator")?;
    let browser = &office.browser;
    browser.click("Devices");
    browser.click("Import from a spreadsheet");
    browser.inspect("equipment-import");
    browser.upload("Spreadsheet", &file);
    browser.click("Preview");
    browser.wait_for_text("2 devices would change");
    browser.wait_for_text("turned the serial number into the number 1.23E+11");
    browser.inspect("equipment-preview");
    ensure!(managed_and_equipment_id(first)? == (true, String::new()), "the preview changed a device");

    browser.click("Change 2 devices");
    browser.wait_for_text("Changed 2 devices");
    browser.inspect("equipment-imported");
    ensure!(managed_and_equipment_id(first)? == (false, "EQ-1001".to_owned()));

    browser.click("Show the devices");
    let listed = browser.html().matches("name=\"device\"").count();
    browser.check("Select all", true);
    browser.wait_for_text(&format!("{listed} selected"));
    browser.check(first, false);
    browser.wait_for_text(&format!("{} selected", listed - 1));
    ensure!(browser.eval("document.querySelector('[data-pick-all]').indeterminate") == true);
    browser.check("Select all", true);
    browser.check("Select all", false);
    browser.wait_for_no_text("Mark as managed");

    browser.check(first, true);
    browser.click("Mark as managed");
    browser.click("Confirm");
    browser.wait_for_text("Marked 1 device as managed");
    browser.inspect("equipment-marked");

    let lines =
        office.cluster.quire_admin(&["equipment", "set", super::SITE, second, "--managed", "no"])?.ok()?;
    let id = lines.split_whitespace().find(|word| word.len() == 13 && *word != second).context("no id")?;
    let console = office.cluster.admin().context("no Web Admin")?.console;
    browser.goto(&format!("http://{console}/sites/{}/devices/{id}", super::SITE.replace('/', "%2F")));
    for button in ["Contract", "Managed from", "Show the effect", "Confirm"] {
        browser.click(button);
    }

    browser.fill("Equipment ID", "EQ-2002");
    browser.within("Contract").click("Save");
    browser.wait_for_text("The device is managed and has the equipment ID EQ-2002");
    browser.inspect("equipment-device");
    ensure!(
        [managed_and_equipment_id(first)?, managed_and_equipment_id(second)?]
            == [(true, "EQ-1001".to_owned()), (true, "EQ-2002".to_owned())]
    );
    Ok(())
}
