//! An operator enters a price plan in Chromium, reads the statement, and closes the month.
//!
//! The Web Admin runs in this process, so that the test can supply the times at which periods become final.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Result, ensure};
use quire_admin::billing::bills::finalize_month;
use quire_admin::billing::manual_devices::{NewManualDevice, add_manual_device};
use quire_admin::billing::typed_meters::{NewTypedMeter, type_meter};
use quire_admin::sim::EnrolledSite;
use quire_admin::store::AdminStore;
use quire_admin::store::accounts::{AccountRights, AdminRole};
use quire_admin_console::server::{Server, ServerOptions};
use quire_proto::id::Millis;
use quire_tests::browser::TestBrowser;
use tokio_util::sync::CancellationToken;

const PASSWORD: &str = "correct horse battery";
/// Site and serial number, and the mono and colour pages of December.
const MACHINES: [(&str, &str, u64, u64); 2] =
    [("Office", "PR1000111", 1_200, 100), ("Works", "PR2000222", 800, 0)];

fn at(day: &str) -> Millis {
    format!("{day}T18:00:00Z").parse().unwrap()
}

fn options(dir: &Path) -> ServerOptions {
    let free = SocketAddr::from(([127, 0, 0, 1], 0));
    ServerOptions {
        data_dir: dir.to_owned(),
        database: None,
        listen: free,
        public_address: None,
        console: free,
        login: Default::default(),
        web: Default::default(),
        time_zone: None,
        backups: Default::default(),
        feed_dir: None,
        settings: String::new(),
    }
}

/// Acme's machines have their meters of 30 November and 31 December 2023, and November is final.
async fn fill_store(store: &AdminStore) -> Result<()> {
    let began = at("2023-11-20");
    store.add_customer("Acme", began).await?;
    let details = r#"{"account_number": "K-100", "address": "1 Main Street\nBerlin"}"#;
    store.set_customer_details("Acme", serde_json::from_str(details)?).await?;
    let rights = AccountRights { role: AdminRole::Operator, customers: None };
    store.add_user("clerk@example.com", &rights, Some(PASSWORD), began).await?;

    for (cluster, (site, serial, mono, color)) in (1_u8..).zip(MACHINES) {
        EnrolledSite::of_customer(store, Some("Acme"), site, &[cluster; 16], began).await?;
        let site = site.to_owned();
        let device = serial.to_owned();
        let model = Some("Example Laser 4000".to_owned());
        let new = NewManualDevice { site: site.clone(), serial: device.clone(), model, equipment_id: None };
        add_manual_device(store, &new, began).await?;

        for (day, mono, color) in [("2023-11-30", 0, 0), ("2023-12-31", mono, color)] {
            let meter = NewTypedMeter {
                site: site.clone(),
                device: device.clone(),
                date: Some(day.to_owned()),
                mono: Some(10_000 + mono),
                color: Some(500 + color),
                ..NewTypedMeter::default()
            };
            type_meter(store, &meter, at(day)).await?;
        }
    }

    ensure!(finalize_month(store, at("2023-12-06")).await?, "November is not final");
    Ok(())
}

#[test]
#[ignore = "full tier"]
fn price_plan_with_a_shared_allowance_gives_the_right_statement_and_the_month_closes() -> Result<()> {
    let Some(browser) = TestBrowser::start() else { return Ok(()) };
    let runtime = tokio::runtime::Runtime::new()?;
    let dir = tempfile::tempdir()?;
    let stop = CancellationToken::new();
    let server = runtime.block_on(Server::start(&options(dir.path()), stop.clone()))?;
    let console = format!("http://{}", server.console());
    let store = server.store().clone();
    let serving = runtime.spawn(server.wait());
    runtime.block_on(Box::pin(fill_store(&store)))?;
    let month_end = format!("{console}/usage/month-end?month=2023-12");

    browser.goto(&format!("{console}/login"));
    browser.fill("Email", "clerk@example.com");
    browser.fill("Password", PASSWORD);
    browser.click("Log in");

    browser.goto(&month_end);
    browser.within("Acme").wait_for_text("Not final");
    ensure!(!browser.within("Last period").text().contains("Amount"), "an amount is shown without a price");

    enter_price_plan(&browser);
    assign_cost_centre(&browser);

    ensure!(runtime.block_on(Box::pin(finalize_month(&store, at("2024-01-06"))))?, "December is not final");
    browser.goto(&month_end);
    browser.within("Acme").wait_for_text("65.00 EUR");
    browser.within("Total").wait_for_text("65.00 EUR");
    browser.inspect("priced-month-end");
    check_statement(&browser)?;

    browser.goto(&month_end);
    browser.click("Amounts");
    browser.within("Works").wait_for_text("24.00 EUR");
    browser.fill("Sum by", "Cost centre");
    browser.within("Sales").wait_for_text("41.00 EUR");
    browser.inspect("amounts");

    browser.goto(&month_end);
    browser.click("Mark all final bills as done");
    browser.wait_for_text("December 2023 is done");
    browser.inspect("month-end-done");

    explain_bill(&browser, &console);

    drop(browser);
    stop.cancel();
    runtime.block_on(serving)?
}

/// Three clicks lead from Home to the explanation of the last bill. Any other days are a form away.
fn explain_bill(browser: &TestBrowser, console: &str) {
    browser.goto(console);
    for step in ["Customers", "Acme", "Why did the bill change?"] {
        browser.click(step);
    }
    browser.wait_for_text("in the period before");

    browser.goto(&format!("{console}/customers/Acme/changes?month=2024-01"));
    browser.wait_for_text("lower than in the period before");
    browser.within("PR1000111").wait_for_text("fewer monochrome pages");
    browser.inspect("bill-changes");

    browser.fill("From", "2023-12-01");
    browser.fill("To", "2023-12-31");
    browser.click("Show these days");
    browser.wait_for_text("Back to the last bill");
    browser.click("Overview");
    browser.wait_for_text("Pages and amounts");
    browser.inspect("customer-months");
}

fn enter_price_plan(browser: &TestBrowser) {
    for step in ["Prices", "Add a price plan"] {
        browser.click(step);
    }
    for (label, text) in [
        ("Customer", "Acme"),
        ("First day", "2023-12-01"),
        ("Currency", "EUR"),
        ("Base fee", "20"),
        ("Included monochrome pages", "1000"),
        ("Price of a further monochrome page", "500 at 0.05"),
        ("Price of a further colour page", "0.10"),
    ] {
        browser.fill(label, text);
    }
    browser.fill("Base fee and included pages", "For all machines together");
    browser.click("Show the effect");
    browser.wait_for_text("each but the last with its number of pages");

    browser.fill("Price of a further monochrome page", "500 at 0.05; 0.02");
    browser.click("Show the effect");
    browser.wait_for_text("41.00 EUR");
    browser.inspect("price-plan");

    browser.click("Confirm");
    browser.wait_for_text("All machines together");
    browser.inspect("prices");
}

fn assign_cost_centre(browser: &TestBrowser) {
    browser.click("Cost centres");
    browser.within("PR1000111").fill("Cost centre of", "Sales");
    browser.click("Save");
    browser.wait_for_text("Saved 1 cost centre");
    browser.inspect("cost-centres");
}

fn check_statement(browser: &TestBrowser) -> Result<()> {
    browser.within("Acme").click("Statement");
    browser.inspect("priced-statement");

    let printed = browser.printout("priced-statement").split_whitespace().collect::<Vec<_>>().join(" ");
    for text in [
        "As of",
        "Acme 1 Main Street Berlin",
        "K-100",
        "Cost centre Sales",
        "41.00 EUR",
        "24.00 EUR",
        "1 month 20.00 20.00",
        "Monochrome pages, included 1 000",
        "Further monochrome pages 500 0.05 25.00",
        "Further monochrome pages 500 0.02 10.00",
        "Further colour pages 100 0.10 10.00",
        "Amount before taxes 65.00",
    ] {
        ensure!(printed.contains(text), "{text} is not in {printed}");
    }
    Ok(())
}
