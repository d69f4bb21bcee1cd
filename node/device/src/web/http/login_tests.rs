//! Tests of the connection that carries a login, against printers on the default ports of loopback addresses.

use std::net::Ipv4Addr;

use parking_lot::Mutex;
use quire_coordinator::settings::Settings;
use quire_proto::reading::{Reading, Via};
use quire_test_support::{Need, skip};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpListener;

use super::tests::new_acceptor;
use super::*;
use crate::web::{DevicePages, WebFindings, WebReadOptions, fill_gaps};

const USAGE_PATH: &str = "/DevMgmt/ProductUsageDyn.xml";
const USAGE: &str = "<ProductUsageDyn><PrinterSubunit><TotalImpressions>7</TotalImpressions></PrinterSubunit></ProductUsageDyn>";
const IPP_ANSWER: &[u8] = b"\x01\x01\0\0\0\0\0\x01\x04\x41\0\x16printer-make-and-model\0\x04M605\
    \x21\0\x1dprinter-impressions-completed\0\x04\0\0\0\x09\x03";
const TLS_HANDSHAKE_RECORD: u8 = 22;
const HANDSHAKE_FAILURE: [u8; 7] = [21, 3, 1, 0, 2, 2, 40];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Speaks {
    Plain,
    Tls,
    Both,
    /// TLS that Quire cannot use.
    FailingTls,
}

/// A printer that wants a login for everything.
#[derive(Clone)]
struct GuardedPrinter {
    ip: Ipv4Addr,
    /// The schemes and ports at which the login has arrived.
    logins: Arc<Mutex<Vec<String>>>,
}

impl GuardedPrinter {
    /// `None` if this process may not listen on these ports.
    async fn start(ports: &[(u16, Speaks)]) -> Option<GuardedPrinter> {
        let mut host = [0; 2];
        getrandom::fill(&mut host).unwrap();
        let printer =
            GuardedPrinter { ip: Ipv4Addr::new(127, 77, host[0], host[1] | 1), logins: Arc::default() };
        let (acceptor, _) = new_acceptor();

        for &(port, speaks) in ports {
            let Ok(listener) = TcpListener::bind((printer.ip, port)).await else {
                skip(Need::Root, "the ports 80, 443 and 631 are not available");
                return None;
            };
            tokio::spawn(printer.clone().serve(listener, speaks, acceptor.clone()));
        }
        Some(printer)
    }

    async fn serve(self, listener: TcpListener, speaks: Speaks, acceptor: tokio_rustls::TlsAcceptor) {
        let port = listener.local_addr().unwrap().port();
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut first = [0];
            let is_hello = stream.peek(&mut first).await.is_ok() && first == [TLS_HANDSHAKE_RECORD];

            match (speaks, is_hello) {
                (Speaks::Plain, _) | (Speaks::Both, false) => {
                    self.answer(stream, format!("http:{port}")).await
                }
                (Speaks::FailingTls, _) => {
                    drop(stream.read(&mut [0; 4096]).await);
                    drop(stream.write_all(&HANDSHAKE_FAILURE).await);
                }
                (Speaks::Tls | Speaks::Both, _) => {
                    let Ok(stream) = acceptor.accept(stream).await else { continue };
                    self.answer(stream, format!("https:{port}")).await;
                }
            }
        }
    }

    async fn answer(&self, mut stream: impl AsyncRead + AsyncWrite + Unpin, server: String) {
        let mut request = vec![0; 8192];
        let length = stream.read(&mut request).await.unwrap_or(0);
        let request = String::from_utf8_lossy(&request[..length]);
        let has_login = request.contains("authorization: ");
        if has_login && !self.logins.lock().contains(&server) {
            self.logins.lock().push(server);
        }

        let (status, body) = match request.split(' ').nth(1) {
            _ if !has_login => (401, &b""[..]),
            Some(USAGE_PATH) => (200, USAGE.as_bytes()),
            Some("/ipp/print") => (200, IPP_ANSWER),
            _ => (404, &b""[..]),
        };
        let head = format!(
            "HTTP/1.1 {status} X\r\nWWW-Authenticate: Basic realm=x\r\nContent-Length: {}\r\nConnection: close\r\n\r\n",
            body.len()
        );
        drop(stream.write_all(&[head.as_bytes(), body].concat()).await);
        drop(stream.shutdown().await);
    }

    async fn read(&self, vendor: &str, options: &WebReadOptions) -> (Reading, WebFindings) {
        let mut known = Reading::default();
        known.facts.vendor = Some(vendor.to_owned());
        fill_gaps(known, self.ip.into(), options).await
    }

    fn logins(&self) -> Vec<String> {
        self.logins.lock().clone()
    }
}

fn default_options() -> WebReadOptions {
    let login = Some(Arc::new(DeviceLogin::new("viewer", "top secret")));
    WebReadOptions { ports: Settings::default().http.ports, ipp: true, login, ..WebReadOptions::default() }
}

const HTTP_AND_HTTPS: [(u16, Speaks); 2] = [(80, Speaks::Plain), (443, Speaks::Tls)];

#[tokio::test]
async fn web_login_goes_only_to_port_443_if_that_speaks_tls() {
    let Some(printer) = GuardedPrinter::start(&HTTP_AND_HTTPS).await else { return };

    let (reading, findings) = printer.read("HP", &default_options()).await;

    assert_eq!(printer.logins(), ["https:443"]);
    assert_eq!((reading.counters.total, reading.via), (Some(7), vec![Via::Https, Via::Ipp]));
    assert!(findings.fingerprint.is_some() && !findings.login_withheld, "{findings:?}");
}

#[tokio::test]
async fn web_login_of_a_profile_or_the_browser_goes_only_over_tls() {
    let Some(printer) = GuardedPrinter::start(&HTTP_AND_HTTPS).await else { return };
    let ip = printer.ip.into();

    let page = DevicePages::new(ip, &default_options()).fetch(USAGE_PATH, 1024).await.unwrap();
    assert_eq!(page.text(), USAGE);

    let mut session = crate::web::open_session(ip, &default_options(), &[80, 443], 80).unwrap();
    let resource = session.load(&format!("http://{ip}{USAGE_PATH}"), None).await.unwrap();
    assert_eq!(resource.text(), USAGE);

    assert_eq!(printer.logins(), ["https:443"]);
}

#[tokio::test]
async fn ipp_login_goes_over_tls_on_its_own_port_or_on_443() {
    for (speaks, expected) in [(Speaks::Both, "https:631"), (Speaks::Plain, "https:443")] {
        let Some(printer) = GuardedPrinter::start(&[(631, speaks), (443, Speaks::Tls)]).await else { return };

        let (reading, _) = printer.read("A maker without pages", &default_options()).await;

        assert_eq!(printer.logins(), [expected]);
        assert_eq!(reading.counters.total, Some(9));
    }
}

#[tokio::test]
async fn web_login_goes_over_plain_http_if_no_permitted_port_speaks_tls() {
    let only_80 = WebReadOptions { ports: vec![80], ..default_options() };
    for (ports, options) in [
        (&[(80, Speaks::Plain)][..], default_options()),
        (&[(80, Speaks::Plain), (443, Speaks::Plain)], default_options()),
        (&HTTP_AND_HTTPS, only_80),
    ] {
        let Some(printer) = GuardedPrinter::start(ports).await else { return };

        let (reading, _) = printer.read("HP", &options).await;

        assert_eq!(printer.logins(), ["http:80"], "{ports:?}");
        assert_eq!(reading.counters.total, Some(7), "{ports:?}");
    }
}

#[tokio::test]
async fn web_login_is_withheld_with_a_reason_if_the_tls_handshake_fails() {
    let ports = [(80, Speaks::Plain), (443, Speaks::FailingTls)];
    let Some(printer) = GuardedPrinter::start(&ports).await else { return };

    let (_, findings) = printer.read("HP", &default_options()).await;

    assert_eq!(printer.logins(), [""; 0]);
    assert!(
        findings.tls_problem.as_ref().is_some_and(|problem| problem.contains("port 443")),
        "{findings:?}"
    );
    assert!(!findings.is_cut_short);
}
