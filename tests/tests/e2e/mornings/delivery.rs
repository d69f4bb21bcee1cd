//! An admin sets up a webhook and tests it, saves a layout, and exports usage in it.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;

use anyhow::{Context as _, Result, ensure};

use super::{CUSTOMER, Office};

/// Answers one request with each status.
fn receive(listener: &TcpListener, statuses: &[&str]) -> Result<()> {
    for status in statuses {
        let mut request = BufReader::new(listener.accept()?.0);
        let head: Vec<String> =
            request.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
        let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")).context("no body")?;
        request.read_exact(&mut vec![0; length.parse()?])?;
        write!(request.get_mut(), "HTTP/1.1 {status}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n")?;
    }
    Ok(())
}

pub(super) fn morning(office: &mut Office) -> Result<()> {
    office.log_in("admin@example.com", "admin")?;
    let browser = &office.browser;
    let console = office.cluster.admin().context("no Web Admin")?.console;
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let url = format!("http://{}/hook", listener.local_addr()?);
    let receiver = std::thread::spawn(move || receive(&listener, &["403 Forbidden", "200 OK"]));

    browser.goto(&format!("http://{console}/notifications/relay"));
    browser.inspect("mail-relay");
    browser.fill("Server", "127.0.0.1");
    browser.fill("Sender address", "quire@example.com");
    browser.fill("Login", "OAuth (Microsoft 365)");
    browser.fill("Tenant ID or token URL", &url);
    browser.fill("Client ID", "app");
    browser.click("Save mail relay");
    browser.wait_for_text("Enter the client secret");
    browser.inspect("mail-relay-oauth");

    browser.click("Add a destination");
    browser.fill("Name", "Ticket system");
    browser.fill("Sent by", "Webhook");
    browser.fill("Webhook URL", &url);
    browser.fill("Signing secret", "sixteen letters or more");
    browser.check(CUSTOMER, true);
    browser.inspect("new-destination");
    browser.click("Save destination");

    browser.click("Test");
    browser.wait_for_text("The test failed: the receiver answered 403 Forbidden.");
    browser.inspect("destinations");
    browser.click("Ticket system");
    browser.inspect("destination");
    browser.click("Send a test");
    browser.wait_for_text("The test message to Ticket system was accepted.");
    receiver.join().ok().context("the receiver panicked")??;

    browser.click("Delivery log");
    browser.wait_for_text("Failed");
    browser.inspect("delivery-log");
    browser.click("Ticket system");
    browser.confirm("Remove destination");
    browser.wait_for_text("No destinations yet");

    browser.goto(&format!("http://{console}/exports"));
    browser.click("Add a layout");
    browser.fill("Layout name", "Accounting");
    browser.fill("Delimiter of CSV", "Semicolon");
    browser.fill("Position 2", "1");
    browser.fill("Header 2", "Machine");
    browser.inspect("layout");
    browser.click("Save layout");
    browser.wait_for_text("Saved the layout Accounting.");

    browser.eval("document.getElementById('month').value = new Date().toISOString().slice(0, 7)");
    browser.fill("File type", "CSV");
    browser.inspect("export");
    browser.click("Download");
    let file = String::from_utf8(browser.download().1)?;
    let serial = office.fleet.printers().find_map(|printer| printer.serial.clone()).context("no serial")?;
    ensure!(
        file.starts_with("\u{feff}Machine;customer;") && file.contains(&format!("\n{serial};{CUSTOMER};")),
        "{file}"
    );

    browser.click("Saved layouts");
    browser.inspect("layouts");
    Ok(())
}
