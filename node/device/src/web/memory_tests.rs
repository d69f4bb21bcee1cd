//! Tests of the requests of later reads, and of web servers that drop requests.

use std::collections::BTreeMap;
use std::time::Instant;

use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::*;

const HOST: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);
const XML_USAGE: &str = "/DevMgmt/ProductUsageDyn.xml";
const JSON_COUNTERS: &str = "/cdm/deviceUsage/v1/lifetimeCounters";

const OLDER_HP: [(&str, &str); 1] = [(
    XML_USAGE,
    "<ProductUsageDyn><PrinterSubunit><TotalImpressions>7</TotalImpressions></PrinterSubunit></ProductUsageDyn>",
)];
const NEWER_HP: [(&str, &str); 2] = [
    (
        "/cdm/system/v1/identity",
        r#"{"makeAndModel": "Color LaserJet Pro MFP 3302", "serialNumber": "CNB1234567"}"#,
    ),
    (JSON_COUNTERS, r#"{"printUsage": {"impressions": {"monochrome": 70, "color": 30, "total": 100}}}"#),
];

#[derive(Default)]
struct ServerState {
    pages: BTreeMap<&'static str, &'static str>,
    /// The paths of the requests since the last read.
    requests: Vec<String>,
    /// A request that follows the one before within this time is dropped.
    min_gap: Duration,
    last_request: Option<Instant>,
    /// The next so many requests for each of these paths are dropped.
    drops: BTreeMap<&'static str, usize>,
    /// What a dropped request gets before the server hangs up.
    dropped_response: &'static str,
}

impl ServerState {
    fn respond(&mut self, path: &str) -> String {
        self.requests.push(path.to_owned());
        let is_close =
            self.last_request.replace(Instant::now()).is_some_and(|at| at.elapsed() < self.min_gap);
        let drops_left = self.drops.get_mut(path).filter(|left| **left > 0);
        if drops_left.map(|left| *left -= 1).is_some() || is_close {
            return self.dropped_response.to_owned();
        }

        let (status, page) = self.pages.get(path).map_or((404, ""), |page| (200, page));
        format!("HTTP/1.1 {status} X\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{page}", page.len())
    }
}

/// A device without SNMP, and a node that remembers it.
struct KnownDevice {
    server: Arc<Mutex<ServerState>>,
    options: WebReadOptions,
}

impl KnownDevice {
    async fn start(pages: &[(&'static str, &'static str)]) -> KnownDevice {
        let listener = TcpListener::bind((HOST, 0)).await.unwrap();
        let options =
            WebReadOptions { ports: vec![listener.local_addr().unwrap().port()], ..Default::default() };
        let device = KnownDevice { server: Arc::default(), options };
        device.serve(pages);

        let server = Arc::clone(&device.server);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                answer(stream, &server).await;
            }
        });
        device
    }

    fn serve(&self, pages: &[(&'static str, &'static str)]) {
        self.server.lock().pages = pages.iter().copied().collect();
    }

    /// Returns the reading, and the paths that were requested for it.
    async fn read(&mut self) -> (Reading, Vec<String>) {
        let (reading, findings) = read_without_snmp(HOST, &self.options).await;
        self.options.memory = findings.memory.unwrap_or_default();
        (reading.unwrap_or_default(), std::mem::take(&mut self.server.lock().requests))
    }
}

async fn answer(mut stream: TcpStream, server: &Mutex<ServerState>) {
    let mut reader = BufReader::new(&mut stream);
    if !reader.fill_buf().await.is_ok_and(|start| start.starts_with(b"GET ")) {
        return;
    }

    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") && reader.read_line(&mut head).await.is_ok_and(|length| length > 0) {}

    let response = server.lock().respond(head.split(' ').nth(1).unwrap());
    drop(stream.write_all(response.as_bytes()).await);
}

#[tokio::test]
async fn known_printer_of_any_vendor_gives_the_same_reading_in_few_requests() {
    let brother = [("/etc/mnt_info.csv", "Model Name,Page Counter,\nHL-1210W,798,\n")];
    let konica = [(
        "/wcd/system_counter.xml",
        "<MFP><TotalCounter><Type>Total</Type><Count>900</Count></TotalCounter></MFP>",
    )];

    for (pages, requests) in [(&OLDER_HP[..], 1), (&NEWER_HP, 3), (&brother, 1), (&konica, 1)] {
        let mut device = KnownDevice::start(pages).await;
        let (first, _) = device.read().await;
        assert!(first.counters.total.is_some(), "{pages:?}");

        for _ in 0..2 {
            let (later, paths) = device.read().await;
            assert_eq!((&later, paths.len()), (&first, requests), "{paths:?}");
        }
    }
}

#[tokio::test]
async fn first_read_of_an_unknown_vendor_asks_for_the_documents_of_hp_first() {
    let (_, paths) = KnownDevice::start(&NEWER_HP).await.read().await;
    assert_eq!(paths.iter().position(|path| path == JSON_COUNTERS), Some(5), "{paths:?}");
}

#[tokio::test]
async fn printer_with_other_documents_than_before_is_searched_in_the_same_read() {
    let mut device = KnownDevice::start(&NEWER_HP).await;
    device.read().await;

    device.serve(&OLDER_HP);
    assert_eq!(device.read().await.0.counters.total, Some(7));
}

#[tokio::test]
async fn document_that_was_missing_for_a_while_is_read_as_soon_as_it_is_back() {
    let mut device = KnownDevice::start(&OLDER_HP).await;
    device.read().await;

    device.serve(&[]);
    for _ in 0..3 {
        assert_eq!(device.read().await.0.counters.total, None);
        device.options.memory = Arc::new(device.options.memory.expired());
    }
    device.read().await;

    device.serve(&OLDER_HP);
    assert_eq!(device.read().await.0.counters.total, Some(7));
}

#[tokio::test]
async fn document_that_got_no_answer_is_asked_for_in_the_next_read() {
    let mut device = KnownDevice::start(&[NEWER_HP[0], OLDER_HP[0]]).await;
    device.server.lock().dropped_response = "HTTP/1.1 503 X\r\nConnection: close\r\n\r\n";
    device.server.lock().drops.insert(XML_USAGE, usize::MAX);
    let (reading, paths) = device.read().await;
    assert_eq!(reading.counters.total, None);
    assert_eq!(paths.iter().filter(|path| *path == XML_USAGE).count(), 3, "one repeat, and a second attempt");

    device.server.lock().drops.clear();
    assert_eq!(device.read().await.0.counters.total, Some(7));
}

#[tokio::test]
async fn first_search_that_finds_no_meters_is_soon_repeated_once() {
    let mut device = KnownDevice::start(&NEWER_HP[..1]).await;
    let mut lifetimes = Vec::new();
    for _ in 0..2 {
        device.read().await;
        lifetimes.push(device.options.memory.lifetime().as_secs() / 60);
        device.options.memory = Arc::new(device.options.memory.expired());
    }

    assert_eq!(lifetimes, [15, 24 * 60]);
}

#[tokio::test]
async fn dropped_request_is_repeated_alone_however_it_was_dropped() {
    let responses = [
        "",
        "HTTP/1.1 200 OK\r\nContent-Length: 99\r\n\r\n{",
        "HTTP/1.1 503 X\r\nConnection: close\r\n\r\n",
        "HTTP/1.1 429 X\r\nConnection: close\r\n\r\n",
    ];
    let mut device = KnownDevice::start(&NEWER_HP).await;
    let (clean, _) = device.read().await;

    for response in responses {
        for (path, _) in NEWER_HP {
            device.server.lock().dropped_response = response;
            device.server.lock().drops.insert(path, 1);
            let (reading, paths) = device.read().await;
            assert_eq!((&reading, paths.len()), (&clean, 4), "{response:?} for {path}: {paths:?}");
        }
    }
}

#[tokio::test]
async fn server_that_drops_close_requests_gives_its_split_in_every_read() {
    let mut device = KnownDevice::start(&NEWER_HP).await;
    device.server.lock().min_gap = Duration::from_millis(15);

    for _ in 0..3 {
        let counters = device.read().await.0.counters;
        assert_eq!([counters.mono, counters.color], [Some(70), Some(30)]);
    }
}
