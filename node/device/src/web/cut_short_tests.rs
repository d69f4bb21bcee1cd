//! Property tests of visits that are cut short: wherever a web server stops answering, the reading either equals the
//! fault-free one or is incomplete. A server that ignores only one page is still read.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Mutex;

use axum::body::Body;
use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::IntoResponse as _;
use quire_proto::reading::Via;
use quire_snmp::{Credential, Snmp, SnmpOptions};

use super::*;
use crate::responder::MemoryResponder;
use crate::script::{Profile, ScriptLimits, apply_profiles};
use crate::tests::faults::PRINTER;

const USAGE: &str = "/DevMgmt/ProductUsageDyn.xml";
const CONFIG: &str = "/DevMgmt/ProductConfigDyn.xml";

/// Which requests a server aborts.
#[derive(Default)]
struct WebFault {
    /// The number of requests so far.
    requests: usize,
    /// The requests that fail, by their number.
    outage: Range<usize>,
    /// Respond with 503 instead of aborting.
    is_busy: bool,
    /// A path whose requests always fail.
    ignored: Option<&'static str>,
}

struct FaultyServer {
    ip: IpAddr,
    options: WebReadOptions,
    fault: Arc<Mutex<WebFault>>,
}

impl FaultyServer {
    /// Uses an address without other servers, because on 127.0.0.1 another program may listen on the IPP port.
    async fn start(pages: BTreeMap<String, Vec<u8>>) -> FaultyServer {
        let ip = IpAddr::from([127, 0, 79, 2]);
        let listener = tokio::net::TcpListener::bind((ip, 0)).await.unwrap();
        let ports = vec![listener.local_addr().unwrap().port()];

        let fault = Arc::new(Mutex::new(WebFault::default()));
        let shared = Arc::clone(&fault);
        let pages = Arc::new(pages);
        let router = axum::Router::new().fallback(move |request: Request| {
            let mut fault = shared.lock().unwrap();
            let path = request.uri().path();
            let fails = fault.outage.contains(&fault.requests) || fault.ignored == Some(path);
            fault.requests += 1;

            let broken = || futures::stream::iter([Err::<Vec<u8>, _>(std::io::Error::other("cut"))]);
            std::future::ready(match pages.get(path) {
                _ if fails && fault.is_busy => StatusCode::SERVICE_UNAVAILABLE.into_response(),
                _ if fails => Body::from_stream(broken()).into_response(),
                Some(page) => page.clone().into_response(),
                None => StatusCode::NOT_FOUND.into_response(),
            })
        });
        tokio::spawn(async move { axum::serve(listener, router).await });

        FaultyServer { ip, options: WebReadOptions { ports, ipp: true, ..WebReadOptions::default() }, fault }
    }

    /// Replaces the fault, and returns the number of requests made under the previous one.
    fn set(&self, fault: WebFault) -> usize {
        std::mem::replace(&mut *self.fault.lock().unwrap(), fault).requests
    }

    /// Checks the property for `read`, which returns `None` if it is incomplete. Returns the fault-free reading.
    async fn check(&self, name: &str, read: impl AsyncFn() -> Option<Reading>) -> Reading {
        let clean = read().await.unwrap();

        // Start after one response, because a server that never responds looks like a port that does not speak HTTP.
        for answered in 1..self.set(WebFault::default()) {
            for (end, is_busy) in [(answered + 1, answered % 2 == 0), (usize::MAX, answered % 2 == 1)] {
                self.set(WebFault { outage: answered..end, is_busy, ..WebFault::default() });
                let expected = (end < usize::MAX).then_some(&clean);
                assert_eq!(
                    read().await.as_ref(),
                    expected,
                    "{name}: requests {answered}..{end}, busy: {is_busy}"
                );
            }
        }

        self.set(WebFault::default());
        clean
    }

    async fn fill_gaps(&self, vendor: &str) -> Option<Reading> {
        let mut standard = Reading { via: vec![Via::SnmpV2c], ..Reading::default() };
        standard.facts.vendor = Some(vendor.to_owned());
        let (reading, findings) = fill_gaps(standard.clone(), self.ip, &self.options).await;

        assert!(!findings.is_cut_short || reading == standard, "{reading:?}");
        (!findings.is_cut_short).then_some(reading)
    }
}

fn hp_attributes() -> Vec<u8> {
    let mut attributes = vec![1, 1, 0, 0, 0, 0, 0, 1, 4, 0x41, 0, 22];
    attributes.extend(b"printer-make-and-model\0\x0bHP LaserJet");
    attributes.extend(b"\x21\0\x1dprinter-impressions-completed\0\x04\0\0\0\x09\x03");
    attributes
}

/// An HP whose pages report 7 impressions, and whose IPP attributes report 9.
async fn hp() -> FaultyServer {
    let usage = "<ProductUsageDyn><PrinterSubunit><TotalImpressions>7</TotalImpressions></PrinterSubunit></ProductUsageDyn>";
    let config = "<ProductConfigDyn><ProductInformation><SerialNumber>CND8F5PF0F</SerialNumber></ProductInformation></ProductConfigDyn>";
    let pages = [(USAGE, usage.into()), (CONFIG, config.into()), ("/ipp/print", hp_attributes())];
    FaultyServer::start(pages.map(|(path, page)| (path.to_owned(), page)).into()).await
}

#[tokio::test]
async fn ipp_counter_does_not_replace_the_counter_of_an_unanswered_web_page() {
    let server = hp().await;

    let with_snmp = async || server.fill_gaps("HP").await;
    assert_eq!(server.check("with SNMP", with_snmp).await.counters.total, Some(7));

    let without_snmp = async || {
        let (reading, findings) = read_without_snmp(server.ip, &server.options).await;
        assert!(!findings.is_cut_short || reading.iter().all(|reading| reading.counters.is_empty()));
        reading.filter(|_| !findings.is_cut_short)
    };
    assert_eq!(server.check("without SNMP", without_snmp).await.counters.total, Some(7));
}

#[tokio::test]
async fn ipp_is_asked_for_a_split_that_the_pages_lack_and_changes_no_total() {
    let mut attributes = hp_attributes();
    attributes.pop();
    attributes.extend(b"\x34\0\x21printer-impressions-completed-col\0\0");
    attributes.extend(b"\x4a\0\0\0\x0amonochrome\x21\0\0\0\x04\0\0\0\x05");
    attributes.extend(b"\x4a\0\0\0\x0afull-color\x21\0\0\0\x04\0\0\0\x04\x37\0\0\0\0\x03");
    let usage = "<ProductUsageDyn><PrinterSubunit><TotalImpressions>7</TotalImpressions></PrinterSubunit></ProductUsageDyn>";
    let pages = [(USAGE.to_owned(), usage.into()), ("/ipp/print".to_owned(), attributes)];
    let server = FaultyServer::start(pages.into()).await;

    let printer = MemoryResponder::parse(
        "1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.11.2.3.9.1\n1.3.6.1.2.1.43.5.1.1.17.1|4|SER12345\n\
         1.3.6.1.2.1.43.11.1.1.6.1.1|4|Cyan Toner\n1.3.6.1.2.1.43.11.1.1.8.1.1|2|100\n\
         1.3.6.1.2.1.43.11.1.1.9.1.1|2|61\n",
    );
    let standard = *printer.read(Via::SnmpV2c, None).0.reading.unwrap();
    for (skips_split, color, search) in [(false, Some(4), Some(SplitSearch::Found)), (true, None, None)] {
        let options = WebReadOptions { skips_split, ..server.options.clone() };
        let (reading, findings) = fill_gaps(standard.clone(), server.ip, &options).await;
        assert_eq!(
            (reading.counters.total, reading.counters.color, findings.split_search),
            (Some(7), color, search)
        );
    }
}

#[tokio::test]
async fn device_web_server_that_ignores_one_page_still_gives_the_other_values() {
    let server = hp().await;
    for (ignored, total, serial) in [(CONFIG, 7, None), (USAGE, 9, Some("CND8F5PF0F"))] {
        server.set(WebFault { ignored: Some(ignored), is_busy: true, ..WebFault::default() });
        let reading = server.fill_gaps("HP").await.unwrap();
        assert_eq!((reading.counters.total, reading.facts.serial.as_deref()), (Some(total), serial));
    }
}

#[tokio::test]
async fn device_web_server_outage_gives_the_same_or_an_incomplete_reading() {
    let Some(devices) = quire_test_support::recordings_with(&["web"]) else { return };
    for folder in std::fs::read_dir(devices.join("web")).unwrap().map(|entry| entry.unwrap().path()) {
        let Ok(meta) = std::fs::read(folder.join("meta.json")) else { continue };
        let meta: serde_json::Value = serde_json::from_slice(&meta).unwrap();
        let pages = meta["paths"].as_object().unwrap().iter().map(|(path, entry)| {
            let page = std::fs::read(folder.join(entry["file"].as_str().unwrap())).unwrap();
            (path.split('?').next().unwrap().to_owned(), page)
        });
        let server = FaultyServer::start(pages.collect()).await;

        let read = async || server.fill_gaps(meta["vendor"].as_str().unwrap()).await;
        server.check(&folder.display().to_string(), read).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unanswered_web_page_makes_a_read_incomplete_even_if_the_script_catches_the_error() {
    let server = FaultyServer::start([("/total".to_owned(), b"986".to_vec())].into()).await;
    let source = "//! name: mine\n//! version: 1\n//! match: object-id E.99999\n\
        try { http_get(`/start`); meter(`total`, count(http_get(`/total`).body), `/total`); } catch {}";
    let scripts = ProfileRegistry::built_in();
    scripts.set_overrides(vec![Profile::parse(source).unwrap()]);

    let snmp = Snmp::bind(SnmpOptions::default()).await.unwrap();
    let peer = (server.ip, 9).into();
    let public = Arc::new(Credential::v2c("public").unwrap());
    let read_with = async |options: &WebReadOptions| {
        let (mut finished, _) = MemoryResponder::parse(PRINTER).read(Via::SnmpV2c, None);
        apply_profiles(&scripts, &snmp, peer, &public, options, &mut finished).await;
        finished.reading.filter(|_| finished.complete).map(|reading| *reading)
    };
    let read = async || read_with(&server.options).await;

    assert_eq!(server.check("profile", read).await.counters.total, Some(986));

    // After one such read the profile is skipped, and its counter is marked.
    server.set(WebFault { outage: 0..usize::MAX, is_busy: true, ..WebFault::default() });
    let mut history = crate::InterruptionHistory::default();
    for is_skipped in [false, true, true] {
        let skips_stalled_profiles = history.skips_stalled_profiles();
        let options = WebReadOptions { skips_stalled_profiles, ..server.options.clone() };
        let (mut finished, _) = MemoryResponder::parse(PRINTER).read(Via::SnmpV2c, None);
        let findings = apply_profiles(&scripts, &snmp, peer, &public, &options, &mut finished).await;
        assert_eq!((finished.complete, finished.profile_failed), (is_skipped, is_skipped));
        assert_eq!(findings.unread_counters == ["total"], is_skipped);
        history.record(&finished);
    }

    // The script's own fallback applies to a page that is always ignored, and to a device without a web server.
    server.set(WebFault { ignored: Some("/total"), ..WebFault::default() });
    assert_eq!(read().await.unwrap().counters.total, Some(1000));
    assert_eq!(read_with(&WebReadOptions::default()).await.unwrap().counters.total, Some(1000));
}

#[tokio::test]
async fn ipp_counter_is_used_only_if_the_web_port_fails_twice() {
    let mut pages = hp().await;
    let ipp = FaultyServer::start([("/ipp/print".to_owned(), hp_attributes())].into()).await;
    pages.options.ports.extend(&ipp.options.ports);
    pages.options.try_all_families = true;

    for (end, total) in [(1, 7), (usize::MAX, 9)] {
        pages.set(WebFault { outage: 0..end, ..WebFault::default() });
        assert_eq!(pages.fill_gaps("HP").await.unwrap().counters.total, Some(total));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn web_read_that_times_out_twice_with_the_same_values_counts_as_complete() {
    let server = hp().await;
    let limits = ScriptLimits { seconds: 0, operations: u64::MAX, ..ScriptLimits::default() };
    let scripts = ProfileRegistry::new(None, limits);
    let source = "//! name: mine\n//! version: 1\n//! match: family hp\n\
        loop {} meter(`scans`, count(http_get(`/scans`).body), `/scans`);";
    scripts.set_overrides(vec![Profile::parse(source).unwrap()]);

    let options = WebReadOptions { profiles: Some(scripts), ..server.options };
    let (reading, findings) = read_without_snmp(server.ip, &options).await;

    assert_eq!((findings.is_cut_short, findings.has_missed), (false, true));
    assert_eq!((reading.unwrap().counters.total, findings.unread_counters), (Some(7), vec!["scans"]));
}
