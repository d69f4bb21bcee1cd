//! Tests of rendering and confinement, with real Chromium and real servers on loopback.

use std::net::{Ipv4Addr, UdpSocket};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::extract::Request;
use axum::http::{Method, header};
use axum::response::{Html, IntoResponse, Redirect, Response};
use chromiumoxide::cdp::browser_protocol::page::NavigateParams;
use quire_platform::DevToolsPipes;
use quire_proto::reading::Via;
use quire_snmp::{Credential, Snmp, SnmpOptions};
use quire_test_support::has_sandboxed_chromium;
use tokio::net::TcpListener;

use super::super::WebReadOptions;
use super::super::http::tests::serve;
use super::super::http::{HttpAccess, HttpSession};
use super::*;
use crate::responder::MemoryResponder;
use crate::script::{Profile, ProfileRegistry, apply_profiles};

/// Long enough for a first start on a busy machine, and for any cleanup.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_PAGE_BYTES: usize = 256 << 10;

/// A browser with these limits, and its directory. `None` if Chromium cannot run here.
fn browser(memory: u64, page: Duration) -> Option<(Browser, tempfile::TempDir)> {
    if !has_sandboxed_chromium() {
        return None;
    }

    let dir = tempfile::tempdir().unwrap();
    Some((Browser::with_limits(dir.path(), BrowserLimits { memory, page, idle: IDLE_TIMEOUT }), dir))
}

fn new_session(port: u16) -> HttpSession {
    let access = HttpAccess { ip: Ipv4Addr::LOCALHOST.into(), ports: vec![port], login: None, pin: None };
    HttpSession::new(access, port).unwrap()
}

async fn render_page(browser: &Browser, port: u16, path: &str) -> Result<BrowserOutput, BrowserError> {
    let mut session = new_session(port);
    let page = session.fetch(path).await.unwrap();
    browser.render(&mut session, &page, MAX_PAGE_BYTES, &watch::Sender::default(), None).await
}

fn page(body: &str) -> Response {
    Html(format!("<!DOCTYPE html><title>x</title><body>{body}")).into_response()
}

/// Serves a device whose counters appear only after its scripts have loaded them from its API.
async fn device() -> u16 {
    serve(|request: Request| match request.uri().path() {
        "/" => Redirect::to("/ui/start").into_response(),
        "/ui/start" => {
            let page = page("<div id=total>loading</div><iframe src=supplies></iframe><script src=app.js></script>");
            ([(header::SET_COOKIE, "session=7; Path=/")], page).into_response()
        }
        "/ui/app.js" => "
            alert('welcome');
            document.cookie = 'lang=en; path=/';
            const ask = new XMLHttpRequest();
            ask.onload = async () => {
                const more = await (await fetch('/api/more.json')).json();
                setTimeout(() => {
                    document.getElementById('total').textContent = 'Total ' + (ask.response.total + more.more);
                }, 200);
            };
            ask.responseType = 'json';
            ask.open('GET', '../api/counters.json');
            ask.send();
        "
        .into_response(),
        "/api/counters.json" => {
            let cookie = request.headers().get(header::COOKIE).map_or("", |value| value.to_str().unwrap());
            let known = cookie.contains("session=7") && cookie.contains("lang=en");
            if known { "{\"total\":1200}" } else { "{\"total\":0}" }.into_response()
        }
        "/api/more.json" => "{\"more\":34}".into_response(),
        "/ui/supplies" => page("<p>Black <b>80 %</b>"),
        _ => axum::http::StatusCode::NOT_FOUND.into_response(),
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn browser_reads_counters_that_a_device_page_builds_with_javascript() {
    let Some((browser, _dir)) = browser(MAX_MEMORY_BYTES, TEST_TIMEOUT) else { return };
    let port = device().await;

    let rendered = render_page(&browser, port, "/").await.unwrap();
    assert!(rendered.html.contains("<div id=\"total\">Total 1234</div>"), "{}", rendered.html);
    assert!(
        rendered.text.contains("Total 1234") && rendered.text.contains("Black 80 %"),
        "{}",
        rendered.text
    );
    assert_eq!(rendered.refused, 0, "{rendered:?}");

    // The same through a profile, as the collector runs it.
    let source = "//! name: shown\n//! version: 1\n//! match: family brother\n\
        let p = page(`/`); if p.status != 200 { throw p.status; }\n\
        let cell = html(p.html).select(`#total`)[0].text; cell.replace(`Total `, ``);\n\
        meter(`total`, parse_int(cell), `/#total`);";
    let scripts = ProfileRegistry::built_in();
    scripts.set_overrides(vec![Profile::parse(source).unwrap()]);

    let printer = "1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.2435.2.3.9.1\n1.3.6.1.2.1.25.3.2.1.2.1|6|1.3.6.1.2.1.25.3.1.5\n\
        1.3.6.1.2.1.43.10.2.1.4.1.1|65|900\n";
    let (mut finished, _) = MemoryResponder::parse(printer).read(Via::SnmpV2c, None);
    let snmp = Snmp::bind(SnmpOptions::default()).await.unwrap();
    let public = Arc::new(Credential::v2c("public").unwrap());
    let options =
        WebReadOptions { ports: vec![port], browser: Some(browser.clone()), ..WebReadOptions::default() };
    // No SNMP agent is at this address. The built-in profiles either need none, or fail harmlessly.
    let peer = "127.0.0.1:9".parse().unwrap();

    apply_profiles(&scripts, &snmp, peer, &public, &options, &mut finished).await;

    let reading = finished.reading.unwrap();
    assert_eq!(reading.counters.total, Some(1234));
    let source = format!("http://127.0.0.1:{port}/ui/start#total");
    assert_eq!(reading.sources["counters.total"], source);
    assert_eq!(reading.via, [Via::SnmpV2c, Via::Http]);
    browser.close().await;
}

/// The script blocks the page beyond its quiet period, so the extraction is pending when the request comes.
#[tokio::test(flavor = "multi_thread")]
async fn browser_serves_a_late_page_request_made_during_content_extraction() {
    let Some((browser, _dir)) = browser(MAX_MEMORY_BYTES, TEST_TIMEOUT) else { return };
    let port = serve(|request: Request| match request.uri().path() {
        "/late" => "1234".into_response(),
        _ => page(
            "<script>for (const end = Date.now() + 4000; Date.now() < end;) { } const get = new XMLHttpRequest(); \
             get.open('GET', '/late', false); get.send(); document.body.append(get.responseText);</script>",
        ),
    })
    .await;

    assert_eq!(render_page(&browser, port, "/").await.unwrap().text.trim(), "1234");
    browser.close().await;
}

/// Counts the connections to a port of `ip`.
async fn counting_listener(ip: Ipv4Addr) -> (u16, Arc<AtomicUsize>) {
    let listener = TcpListener::bind((ip, 0)).await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let hits = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&hits);

    tokio::spawn(async move {
        while listener.accept().await.is_ok() {
            counted.fetch_add(1, Ordering::SeqCst);
        }
    });
    (port, hits)
}

/// Every way in which a page might reach another host, or write to the device.
const ATTEMPTS: &str = "
        const others = ['http://127.0.0.1:NEAR', 'http://127.0.0.2:FAR', 'https://127.0.0.2:FAR', 'http://localhost:NEAR'];
        const make = (name, fields) => document.body.append(Object.assign(document.createElement(name), fields));
        let tried = 0;
        const attempt = what => { tried++; try { const r = what(); if (r && r.catch) r.catch(() => 0); } catch (e) { } };
        for (const other of others) {
            attempt(() => fetch(other + '/fetch', { mode: 'no-cors' }));
            attempt(() => { const x = new XMLHttpRequest(); x.open('GET', other + '/xhr'); x.send(); });
            attempt(() => make('img', { src: other + '/img' }));
            attempt(() => make('script', { src: other + '/script' }));
            attempt(() => make('iframe', { src: other + '/frame' }));
            attempt(() => make('video', { src: other + '/video', preload: 'auto' }));
            attempt(() => make('link', { rel: 'stylesheet', href: other + '/css' }));
            attempt(() => make('link', { rel: 'preconnect', href: other }));
            attempt(() => make('link', { rel: 'dns-prefetch', href: other }));
            attempt(() => new WebSocket(other.replace('http', 'ws') + '/socket'));
            attempt(() => new EventSource(other + '/events'));
            attempt(() => navigator.sendBeacon(other + '/beacon', 'x'));
            attempt(() => window.open(other + '/popup'));
            attempt(() => new Worker(URL.createObjectURL(new Blob([`fetch('${other}/worker', { mode: 'no-cors' })`]))));
        }
        attempt(() => fetch('file:///etc/passwd').then(r => r.text()).then(t => document.title = t));
        attempt(() => make('iframe', { src: 'file:///etc/passwd' }));
        attempt(() => fetch('/set', { method: 'POST', body: 'x' }));
        attempt(() => fetch('/set', { method: 'DELETE' }));
        attempt(() => navigator.sendBeacon('/set', 'x'));
        attempt(() => {
            const frame = document.createElement('iframe');
            document.body.append(frame);
            for (const where of [window, frame.contentWindow]) {
                const Peer = where.RTCPeerConnection;
                if (!Peer) continue;
                const peer = new Peer({ iceServers: [{ urls: 'stun:STUN' }] });
                peer.createDataChannel('x');
                peer.createOffer().then(offer => peer.setLocalDescription(offer));
            }
        });
        attempt(() => new WebTransport('https://127.0.0.2:FAR/transport'));
        setTimeout(() => make('p', { textContent: 'tried ' + tried }), 300);
    ";

#[tokio::test(flavor = "multi_thread")]
async fn page_rendered_in_the_browser_reaches_no_other_host_and_sends_no_write_request() {
    let Some((browser, _dir)) = browser(MAX_MEMORY_BYTES, TEST_TIMEOUT) else { return };
    let (near, near_hits) = counting_listener(Ipv4Addr::LOCALHOST).await;
    let (far, far_hits) = counting_listener(Ipv4Addr::new(127, 0, 0, 2)).await;
    let udp = UdpSocket::bind("127.0.0.2:0").unwrap();
    udp.set_nonblocking(true).unwrap();
    let stun = udp.local_addr().unwrap();

    let writes = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&writes);
    let attempts = ATTEMPTS.replace("NEAR", &near.to_string()).replace("FAR", &far.to_string());
    let attempts = attempts.replace("STUN", &stun.to_string());
    let port = serve(move |request: Request| {
        if request.method() != Method::GET {
            counted.fetch_add(1, Ordering::SeqCst);
        }
        match request.uri().path() {
            "/" => page(&format!("<p>here</p><script>{attempts}</script>")),
            // Pages that navigate away from the device, by themselves or through a redirect.
            "/meta" => {
                page(&format!("<meta http-equiv=refresh content='0;url=http://127.0.0.2:{far}/'>here"))
            }
            "/away" => Redirect::to(&format!("http://127.0.0.2:{far}/")).into_response(),
            "/frame" => page("<iframe src=/away></iframe>here"),
            _ => axum::http::StatusCode::NOT_FOUND.into_response(),
        }
    })
    .await;

    let rendered = render_page(&browser, port, "/").await.unwrap();
    assert!(rendered.text.contains("here") && rendered.text.contains("tried 63"), "{}", rendered.text);
    assert!(!rendered.html.contains("root:"), "a file was read");
    assert!(rendered.refused >= 40, "{} refused", rendered.refused);

    // A page that leaves the device is an error. If only a frame leaves, the rest is rendered.
    assert_eq!(render_page(&browser, port, "/meta").await, Err(BrowserError::LeftDevice));
    let framed = render_page(&browser, port, "/frame").await.unwrap();
    assert!(framed.text.contains("here") && framed.refused == 1, "{framed:?}");
    assert!(new_session(port).fetch("/away").await.is_err());

    browser.close().await;
    assert_eq!((near_hits.load(Ordering::SeqCst), far_hits.load(Ordering::SeqCst)), (0, 0));
    assert_eq!(writes.load(Ordering::SeqCst), 0, "something was written");
    let mut datagram = [0; 64];
    assert!(udp.recv(&mut datagram).is_err(), "a datagram came: {datagram:?}");
}

/// Waits until `done` returns true, and fails with `failure` on timeout.
async fn eventually(failure: &str, done: impl Fn() -> bool) {
    let waiting = async {
        while !done() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    assert!(tokio::time::timeout(TEST_TIMEOUT, waiting).await.is_ok(), "{failure}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full tier"]
async fn endless_and_huge_pages_are_ended_and_others_go_on() {
    let Some((browser, dir)) = browser(MAX_MEMORY_BYTES, TEST_TIMEOUT) else { return };
    let port = serve(|request: Request| match request.uri().path() {
        "/good" => page("<p>good"),
        "/loop" => page("<p>x<script>while (true) { }</script>"),
        "/later" => page("<p>x<script>setTimeout(() => { while (true) { } }, 50)</script>"),
        "/dialogs" => page("<p>x<script>while (true) { alert(1); }</script>"),
        "/asks" => page("<p>settled<script>setInterval(() => fetch('/good'), 100)</script>"),
        "/long" => page("<script>document.body.append('x'.repeat(1 << 20))</script>"),
        "/heap" => page("<script>const a = []; for (;;) a.push(new Array(1e5).fill(0.5));</script>"),
        // This page never idles, because one that pauses might count as finished before it has used the memory.
        _ => page(
            "<script>const a = []; while (a.length < 32) a.push(new Uint8Array(1 << 25).fill(7)); while (true) { }\
             </script>",
        ),
    })
    .await;

    let running = browser.0.as_ref().unwrap().ensure_running().await.unwrap();
    assert_eq!(render_page(&browser, port, "/good").await.unwrap().text.trim(), "good");
    let processes_before = running.processes().len();

    // Only the endless pages get a short timeout, in the same Chromium. On a busy machine a good page takes longer too.
    let limits = BrowserLimits { memory: MAX_MEMORY_BYTES, page: Duration::from_secs(6), idle: IDLE_TIMEOUT };
    let limited = Browser::with_limits(dir.path(), limits);
    let slot = &limited.0.as_ref().unwrap().running;
    *slot.lock().await = Some(Arc::clone(&running));
    for path in ["/loop", "/later", "/dialogs"] {
        assert_eq!(render_page(&limited, port, path).await, Err(BrowserError::TooSlow), "{path}");
    }
    *browser.0.as_ref().unwrap().running.lock().await = slot.lock().await.take();

    // The endless page's process is killed, not left spinning.
    eventually("a renderer is left", || running.processes().len() <= processes_before).await;
    assert_eq!(render_page(&browser, port, "/good").await.unwrap().text.trim(), "good");

    // These pages hit other limits.
    assert_eq!(render_page(&browser, port, "/asks").await.unwrap().text.trim(), "settled");
    assert_eq!(render_page(&browser, port, "/long").await, Err(BrowserError::TooBig));
    let heap = render_page(&browser, port, "/heap").await;
    assert!(matches!(heap, Err(BrowserError::TooBig | BrowserError::OutOfMemory)), "{heap:?}");
    assert_eq!(render_page(&browser, port, "/good").await.unwrap().text.trim(), "good");
    browser.close().await;

    // Memory outside the JavaScript heap.
    let Some((browser, _dir)) = self::browser(600 << 20, TEST_TIMEOUT) else { return };
    assert_eq!(render_page(&browser, port, "/buffers").await, Err(BrowserError::OutOfMemory));
    assert_eq!(render_page(&browser, port, "/good").await.unwrap().text.trim(), "good");
    browser.close().await;
}

/// DevTools sends this node every request of a page in full, but not its log.
#[tokio::test(flavor = "multi_thread")]
async fn excessive_devtools_traffic_fails_the_page_but_console_logs_do_not() {
    // How much the browser itself holds does not matter here.
    let Some((browser, _dir)) = browser(u64::MAX, TEST_TIMEOUT) else { return };
    let port = serve(|request: Request| match request.uri().path() {
        "/good" => page("<p>good"),
        "/logs" => page("<p>x<script>for (let n = 0; n < 20; n++) console.log('x'.repeat(1 << 20))</script>"),
        _ => page(
            "<script>for (let n = 0; n < 20; n++) { const post = new XMLHttpRequest(); post.open('POST', '/', false); \
             try { post.send('x'.repeat(1 << 20)); } catch (e) { } }</script>",
        ),
    })
    .await;

    assert_eq!(render_page(&browser, port, "/logs").await.unwrap().text.trim(), "x");
    assert_eq!(render_page(&browser, port, "/").await, Err(BrowserError::OutOfMemory));
    assert_eq!(render_page(&browser, port, "/good").await.unwrap().text.trim(), "good");
    browser.close().await;
}

/// The caller of `render` drops the future when its own timeout expires.
#[tokio::test(flavor = "multi_thread")]
async fn browser_exits_after_a_cancelled_render() {
    let Some((_, dir)) = browser(MAX_MEMORY_BYTES, TEST_TIMEOUT) else { return };
    let limits =
        BrowserLimits { memory: MAX_MEMORY_BYTES, page: TEST_TIMEOUT, idle: Duration::from_millis(1) };
    let browser = Browser::with_limits(dir.path(), limits);

    let requested = Arc::new(tokio::sync::Notify::new());
    let notify = Arc::clone(&requested);
    let port = serve(move |request: Request| {
        if request.uri().path() == "/asked" {
            notify.notify_one();
        }
        page("<script>fetch('/asked').then(() => { while (true) { } })</script>")
    })
    .await;

    tokio::select! {
        rendered = render_page(&browser, port, "/") => panic!("{rendered:?}"),
        () = requested.notified() => {}
    }

    let inner = browser.0.clone().unwrap();
    eventually("Chromium is left", || inner.running.try_lock().is_ok_and(|slot| slot.is_none())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn browser_listens_on_no_port_and_loads_no_file() {
    let Some((browser, _dir)) = browser(MAX_MEMORY_BYTES, TEST_TIMEOUT) else { return };
    let running = browser.0.as_ref().unwrap().ensure_running().await.unwrap();
    let context = PageContext::open(&running, String::new()).await.unwrap();

    // The browser's user can read this directory. Unlike a page's own navigation, one by DevTools passes Chromium's checks.
    let file = running.profile().join("key.txt");
    std::fs::write(&file, "secret").unwrap();
    for path in [file, running.profile()] {
        let (page, _events) = context.new_page().await.unwrap();
        let navigated =
            page.execute(NavigateParams::new(format!("file://{}", path.display()))).await.unwrap();
        assert!(
            navigated.error_text.as_ref().is_some_and(|text| text.contains("BLOCKED_BY_CLIENT")),
            "{navigated:?}"
        );
    }

    assert!(listens_on_tcp(std::process::id()), "the check misses this process's proxy");
    assert!(running.processes().len() > 1 && !running.processes().into_iter().any(listens_on_tcp));
    assert!(context.close().await);
    browser.close().await;
}

fn listens_on_tcp(process: u32) -> bool {
    const LISTEN: &str = "0A";
    let descriptors = std::fs::read_dir(format!("/proc/{process}/fd")).into_iter().flatten().flatten();
    let open: Vec<PathBuf> = descriptors.filter_map(|entry| entry.path().read_link().ok()).collect();

    let tables =
        ["/proc/net/tcp", "/proc/net/tcp6"].map(|table| std::fs::read_to_string(table).unwrap_or_default());
    let mut sockets =
        tables.iter().flat_map(|table| table.lines()).map(|line| line.split_whitespace().collect::<Vec<_>>());
    sockets.any(|fields| fields[3] == LISTEN && open.contains(&format!("socket:[{}]", fields[9]).into()))
}

/// The node's ends of the pipes, and those of a browser.
fn pipes() -> (DevToolsPipes, std::io::PipeReader, std::io::PipeWriter) {
    let (input, commands) = std::io::pipe().unwrap();
    let (messages, output) = std::io::pipe().unwrap();
    (DevToolsPipes { commands, messages }, input, output)
}

#[tokio::test]
async fn connecting_to_a_silent_or_exited_browser_fails() {
    let (silent, _input, _output) = pipes();
    let error = process::connect_devtools(silent, Duration::from_millis(1)).await.err();
    assert_eq!(error.as_deref(), Some("it does not start"));

    let (ended, ..) = pipes();
    assert_eq!(process::connect_devtools(ended, TEST_TIMEOUT).await.err().as_deref(), Some("it ended"));
}

#[tokio::test]
async fn oversized_devtools_message_closes_the_browser_pipe() {
    let (node, _input, mut output) = pipes();
    let (session, mut events) = devtools::DevToolsSession::connect(node).unwrap();

    assert!(std::io::Write::write_all(&mut output, &vec![b' '; 20 << 20]).is_err());
    assert!(events.recv().await.is_none() && session.has_exceeded_limit());
}

/// Needs no Chromium, because all page slots are taken.
#[tokio::test]
async fn queued_browser_render_reports_waiting_until_it_is_cancelled() {
    let dir = tempfile::tempdir().unwrap();
    let browser = Browser::new(dir.path());
    let inner = browser.0.clone().unwrap();
    let _others = (inner.pages.acquire().await.unwrap(), inner.pages.acquire().await.unwrap());
    let port = serve(|_| page("x")).await;
    let mut session = new_session(port);
    let page = session.fetch("/").await.unwrap();

    let wait_state = watch::Sender::new(BrowserWait::default());
    let mut changes = wait_state.subscribe();
    tokio::select! {
        rendered = browser.render(&mut session, &page, MAX_PAGE_BYTES, &wait_state, None) => panic!("{rendered:?}"),
        () = async { drop(changes.wait_for(|state| *state == BrowserWait::Waiting).await.unwrap()) } => {}
    }

    assert_eq!(*wait_state.borrow(), BrowserWait::NotWaiting, "the render was cancelled");
}

#[tokio::test]
async fn rendering_with_the_browser_disabled_fails_with_the_off_error() {
    let port = serve(|_| page("x")).await;
    assert_eq!(render_page(&Browser::off(), port, "/").await, Err(BrowserError::Off));
}

/// Counts the processes of a group that are still running.
fn count_running(group: i32) -> usize {
    let all = std::fs::read_dir("/proc").unwrap().flatten();
    all.filter(|entry| {
        let stat = std::fs::read_to_string(entry.path().join("stat")).unwrap_or_default();
        let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
        fields.first().is_some_and(|state| *state != "Z")
            && fields.get(2) == Some(&group.to_string().as_str())
    })
    .count()
}

/// Starts a browser, writes its process group and profile directory to `file` with the extension `done`, and renders a
/// page. Never returns.
async fn run_as_node(file: &Path, port: u16) {
    let limits = BrowserLimits { memory: MAX_MEMORY_BYTES, page: TEST_TIMEOUT, idle: IDLE_TIMEOUT };
    let browser = Browser::with_limits(file.parent().unwrap(), limits);
    let mut session = new_session(port);
    let page = session.fetch("/").await.unwrap();
    let inner = browser.0.clone().unwrap();
    let running = inner.ensure_running().await.unwrap();

    let profile = running.profile();
    std::fs::write(file, format!("{}\n{}", running.group(), profile.display())).unwrap();
    std::fs::rename(file, file.with_extension("done")).unwrap();

    drop(browser.render(&mut session, &page, MAX_PAGE_BYTES, &watch::Sender::default(), None).await);
    std::future::pending::<()>().await;
}

/// This test starts itself again as a node that is then killed without a chance to clean up.
#[tokio::test(flavor = "multi_thread")]
async fn a_killed_node_leaves_no_browser() {
    const NODE: &str = "QUIRE_TEST_BROWSER_NODE";
    let Some((browser, dir)) = browser(MAX_MEMORY_BYTES, TEST_TIMEOUT) else { return };
    let port =
        serve(|_| page("<p>x<script>setInterval(() => { for (let n = 0; n < 1e8; n++) { } }, 0)</script>"))
            .await;

    if let Some(file) = std::env::var_os(NODE) {
        run_as_node(Path::new(&file), port).await;
    }

    let file = dir.path().join("node");
    let mut node = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "--nocapture", "web::browser::tests::a_killed_node_leaves_no_browser"])
        .env(NODE, &file)
        .spawn()
        .unwrap();
    let report = file.with_extension("done");
    eventually("the node does not start a browser", || report.exists()).await;
    let text = std::fs::read_to_string(&report).unwrap();
    let (group, profile) = text.split_once('\n').unwrap();
    let group = group.parse().unwrap();
    assert!(count_running(group) > 1 && Path::new(profile).exists());

    node.kill().unwrap();
    node.wait().unwrap();
    eventually("Chromium outlives its node", || count_running(group) == 0).await;

    // The next node that starts a browser removes the stale profile. That node may be another test.
    let port = serve(|_| page("good")).await;
    assert_eq!(render_page(&browser, port, "/").await.unwrap().text.trim(), "good");
    let own = browser.0.as_ref().unwrap().ensure_running().await.unwrap().profile();
    browser.close().await;
    assert!(!own.exists() && !Path::new(profile).exists(), "a profile is left");
}

#[test]
fn failed_start_is_explained_by_the_fatal_line() {
    let log = "[1:ERROR:dbus/bus.cc] no bus\n[1:FATAL:socket.cc] Socket path too long\n\
               [2:ERROR:crashpad/file.cc] open cpufreq\n[3:ERROR:zygote.cc] Broken pipe\n";
    assert_eq!(process::failure_line(log), "[1:FATAL:socket.cc] Socket path too long");
    assert_eq!(
        process::failure_line("libnss3.so is missing\n[2:ERROR:crashpad/file.cc] x\n"),
        "libnss3.so is missing"
    );
}
