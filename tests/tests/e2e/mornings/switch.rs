//! A dealer switches from another tool: one workbook with 50 customers, one site connected, then a first bill, a meter feed and
//! a packing list.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use jiff::ToSpan as _;
use quire_tests::browser::TestBrowser;
use quire_tests::cluster::{TRANSITION_TIMEOUT, TestCluster};
use quire_tests::process::{free_udp_port, wait};
use rust_xlsxwriter::{ExcelDateTime, Format, Workbook};

use super::customer::{get_feed, get_packing_list};
use super::{DeskPrinter, PASSWORD};

/// The first machine of the seventh customer.
const SERIAL: &str = "VNB07K1";

/// Each customer has a head office with three machines, whose meters were billed at 40,000.
fn write_workbook(file: &Path, billed_on: &str) -> Result<()> {
    let mut workbook = Workbook::new();
    let sheet = workbook.add_worksheet().set_name("Customers")?;
    sheet.write_row(0, 0, ["Customer", "Account Number", "Ship to", "Contact", "Email"])?;
    for n in 1..=50 {
        sheet.write_row(
            n,
            0,
            [
                format!("Firm {n:02}"),
                format!("00{n:02}"),
                format!("{n} Harbour Road"),
                format!("Pat Doe {n}"),
                format!("pat{n}@example.com"),
            ],
        )?;
    }

    let sheet = workbook.add_worksheet().set_name("Devices")?;
    sheet.write_row(
        0,
        0,
        [
            "Entity",
            "Site",
            "Serial Number",
            "Asset ID",
            "IP Address",
            "Model",
            "Latest Meter Timestamp",
            "Total",
            "Total Black",
            "Firmware",
        ],
    )?;
    let day = ExcelDateTime::parse_from_str(billed_on)?;
    let format = Format::new().set_num_format("m/d/yy");
    for n in 1..=50 {
        sheet.merge_range(n * 3 - 2, 0, n * 3, 0, &format!("Firm {n:02}"), &Format::new())?;
        for (machine, row) in (1..=3).zip(n * 3 - 2..) {
            let serial = format!("VNB{n:02}K{machine}");
            let id = format!("EQ-{n}-{machine}");
            let address = format!("127.136.{n}.{machine}");
            sheet.write_row(
                row,
                1,
                ["Head office", serial.as_str(), id.as_str(), address.as_str(), super::MODEL],
            )?;
            sheet.write_with_format(row, 6, &day, &format)?.write_row(row, 7, [40_000, 40_000, 4])?;
        }
    }
    sheet.write_row(151, 0, ["Firm 50", "Head office", "VNB50K4", "#NV"])?;
    Ok(workbook.save(file)?)
}

fn import(browser: &TestBrowser, file: &Path) {
    browser.click("Customers");
    browser.click("Import customers and machines");
    browser.inspect("import-choose");
    browser.upload("Spreadsheet", file);
    browser.click("Preview");
    browser.wait_for_text("Would add 50 customers, 50 sites, 150 machines and 150 opening meters");
    browser.wait_for_text("The column “Ship to” of sheet “Customers” is not used");
    browser.wait_for_text("holds the error #NV");
    browser.inspect("import-preview");

    browser.fill("Ship to", "Address");
    browser.click("Import 200 rows");
    browser.wait_for_text("Check this new preview");
    browser.click("Import 200 rows");
    browser.wait_for_text("Added 50 customers");
}

#[test]
#[ignore = "full tier"]
fn a_dealer_imports_a_fleet_and_bills_from_the_imported_meter() -> Result<()> {
    let Some(mut browser) = TestBrowser::start() else { return Ok(()) };
    browser.set_timeout(TRANSITION_TIMEOUT);
    let port = free_udp_port([127, 136, 7, 1].into())?;
    let printers = start_printers(port)?;
    let mut cluster = TestCluster::start(&["n1"])?;
    cluster.start_admin()?;
    cluster.apply(&format!("[discovery]\nlocal = false\nport = {port}\n[http]\nports = []\nchromium = false\n[upstream]\ncheck_in = \"10s\"\n"))?;

    let file = cluster.scratch("fleet.xlsx");
    let today = jiff::Timestamp::now().to_zoned_datetime(jiff::tz::TimeZone::UTC).date();
    write_workbook(&file, &(today - 40.days()).to_string())?;

    let password = secret_argument(&cluster, PASSWORD)?;
    cluster
        .quire_admin(&["user", "add", "owner@example.com", "--role", "admin", "--password", &password])?
        .ok()?;
    let console = format!("http://{}", cluster.admin().context("no Web Admin")?.console);
    browser.goto(&format!("{console}/login"));
    browser.fill("Email", "owner@example.com");
    browser.fill("Password", PASSWORD);
    browser.click("Log in");
    import(&browser, &file);

    let relay = ["mail-relay", "set", "127.0.0.1", "--security", "none", "--from", "q@example.com", "--port"];
    let unused_port = std::net::TcpListener::bind("127.0.0.1:0")?;
    let relay_port = unused_port.local_addr()?.port().to_string();
    cluster.quire_admin(&[&relay[..], &[relay_port.as_str()]].concat())?.ok()?;
    browser.goto(&format!("{console}/sites"));
    browser.click("Sites to connect");
    browser.wait_for_text("Head office (Firm 07)");
    browser.inspect("sites-to-connect");

    connect_the_site(&browser, &cluster, &console)?;
    wait("both printers", TRANSITION_TIMEOUT, || {
        ensure!(cluster.admin_list("devices")?.len() == printers.len(), "some are missing");
        Ok(())
    })?;
    check_import_report(&browser);

    let second_import = cluster.quire_admin(&["import", &file.display().to_string()])?.ok();
    ensure!(second_import.is_err_and(|error| format!("{error:#}").contains("0 rows with a change")));

    check_first_bill(&browser, &cluster, &console, &today.strftime("%Y-%m").to_string())?;
    check_feed_and_packing_list(&browser)?;
    cluster.finish()
}

/// Starts two of the seventh customer's three machines. The second has a lower meter than the workbook.
fn start_printers(port: u16) -> Result<Vec<DeskPrinter>> {
    let mut printers = Vec::new();
    for (host, pages) in [(1, 41_234), (2, 900)] {
        let mut printer = DeskPrinter {
            address: SocketAddr::from(([127, 136, 7, host], port)),
            serial: format!("VNB07K{host}"),
            agent: None,
        };
        printer.set(pages, 4)?;
        printers.push(printer);
    }
    Ok(printers)
}

/// Writes a secret to a file, and returns `@FILE`.
fn secret_argument(cluster: &TestCluster, secret: &str) -> Result<String> {
    let file = cluster.scratch("secret");
    std::fs::write(&file, secret)?;
    Ok(format!("@{}", file.display()))
}

/// Connects the seventh customer's site, and lets it search the networks of its imported machines.
fn connect_the_site(browser: &TestBrowser, cluster: &TestCluster, console: &str) -> Result<()> {
    browser.goto(&format!("{console}/customers"));
    browser.click("Firm 07");
    browser.inspect("customer");
    browser.click("Edit details");
    browser.fill("Phone 1", "555 0107");
    browser.inspect("customer-details");

    for step in ["Save", "Head office (Firm 07)", "Connect the site", "New connection string"] {
        browser.click(step);
    }
    let connection = secret_argument(cluster, &browser.value("Connection string"))?;
    cluster.quire_any(&["enroll", "--connect", &connection])?.ok()?;
    cluster.job("Head office (Firm 07)", &["service-mode", "on"])?;

    browser.click("Go to the site");
    browser.inspect("import-networks");
    browser.click("Search these networks");
    browser.wait_for_no_text("Networks of imported machines");
    Ok(())
}

fn check_import_report(browser: &TestBrowser) {
    browser.click("Customers");
    browser.click("Import report");
    for text in [
        "Found (1)",
        "Not found (1)",
        "Meter differs (1)",
        "Site not connected (147)",
        "100 lower than the imported one",
    ] {
        browser.wait_for_text(text);
    }
    browser.inspect("import-report");
}

fn check_first_bill(browser: &TestBrowser, cluster: &TestCluster, console: &str, month: &str) -> Result<()> {
    browser.goto(&format!("{console}/usage/statement?customer=Firm%2007&month={month}"));
    browser.inspect("import-first-bill");
    let bill = browser.text().replace(char::is_whitespace, "");
    ensure!(["EQ-7-1", "40000", "41234"].iter().all(|text| bill.contains(text)), "{bill}");

    let lines = cluster.quire_admin(&["usage", "--month", month, "--format", "json"])?.json()?;
    let used: Vec<_> = lines.iter().filter(|line| line["used"]["total"] != 0).collect();
    ensure!(
        matches!(used[..], [line] if line["serial"] == SERIAL && line["used"]["total"] == 1_234),
        "{used:?}"
    );
    Ok(())
}

fn check_feed_and_packing_list(browser: &TestBrowser) -> Result<()> {
    let feed = get_feed(browser)?;
    ensure!(
        feed.lines().any(|row| row.starts_with("0007,EQ-7-1,VNB07K1,") && row.contains(",41234,")),
        "{feed}"
    );
    ensure!(!feed.contains("VNB08K1"), "the feed has an old meter: {feed}");

    let list = get_packing_list(browser, SERIAL);
    ensure!(
        ["7 Harbour Road", "Pat Doe 7", "555 0107", "TK-4000K"].iter().all(|text| list.contains(text)),
        "{list}"
    );
    Ok(())
}
