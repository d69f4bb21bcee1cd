//! Tests of the HTTP client and its confinement, against real servers on loopback.

use std::sync::atomic::{AtomicUsize, Ordering};

use axum::Router;
use axum::extract::Request;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::*;

/// Serves `handler` on a loopback port for as long as the test runs.
pub(crate) async fn serve(handler: impl Fn(Request) -> Response + Clone + Send + Sync + 'static) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();

    let router = Router::new().fallback(move |request: Request| {
        let handler = handler.clone();
        async move { handler(request) }
    });
    tokio::spawn(async move { axum::serve(listener, router).await });
    port
}

fn new_session(ports: &[u16]) -> HttpSession {
    let access =
        HttpAccess { ip: "127.0.0.1".parse().unwrap(), ports: ports.to_vec(), login: None, pin: None };
    HttpSession::new(access, ports[0]).unwrap()
}

fn with_login(port: u16) -> HttpSession {
    with_pin(port, None)
}

/// A session with a login, for a device that presented the certificate `pin` before.
fn with_pin(port: u16, pin: Option<Fingerprint>) -> HttpSession {
    let login = Some(Arc::new(DeviceLogin::new("viewer", "top secret")));
    HttpSession::new(HttpAccess { ip: "127.0.0.1".parse().unwrap(), ports: vec![port], login, pin }, port)
        .unwrap()
}

fn redirect(to: String) -> Response {
    (StatusCode::FOUND, [(header::LOCATION, to)]).into_response()
}

#[tokio::test]
async fn printer_on_usb_is_named_localhost_and_its_redirects_stay_on_its_port() {
    let port = serve(|request| {
        let text = |name: &str| request.headers().get(name).map_or("", |value| value.to_str().unwrap());
        match request.uri().path() {
            "/own" => redirect("http://localhost/page".into()),
            "/other" => redirect("http://printer.invalid/page".into()),
            _ => format!("{} {}", text("host"), text("referer")).into_response(),
        }
    })
    .await;
    let mut session = new_session(&[port]);
    session.set_usb(true);

    let page = session.get("/own", Some("/start")).await.unwrap();
    assert_eq!(page.text, format!("localhost:{port} http://localhost:{port}/start"));
    assert_eq!(session.get("/other", None).await.unwrap_err(), WebError::OffDevice);
}

#[tokio::test]
async fn redirect_to_another_host_port_or_scheme_is_refused() {
    let inside = serve(|_| "inside".into_response()).await;
    let hits = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&hits);
    let outside = serve(move |_| {
        counted.fetch_add(1, Ordering::SeqCst);
        "outside".into_response()
    })
    .await;

    let redirector = serve(move |request| match request.uri().path() {
        "/same" => redirect(format!("http://127.0.0.1:{inside}/page?x=1")),
        "/port" => redirect(format!("http://127.0.0.1:{outside}/")),
        "/host" => redirect(format!("http://127.0.0.2:{outside}/")),
        "/name" => redirect(format!("http://localhost:{inside}/")),
        "/file" => redirect("file:///etc/passwd".into()),
        "/login" => redirect(format!("http://u:p@127.0.0.1:{inside}/")),
        _ => redirect("/round".into()),
    })
    .await;

    let page = new_session(&[redirector, inside]).get("/same", None).await.unwrap();
    assert_eq!((page.path.as_str(), page.text.as_str()), ("/page?x=1", "inside"));

    for path in ["/port", "/host", "/name", "/file", "/login"] {
        assert_eq!(
            new_session(&[redirector, inside]).get(path, None).await.unwrap_err(),
            WebError::OffDevice,
            "{path}"
        );
    }

    assert_eq!(new_session(&[redirector]).get("/round", None).await.unwrap_err(), WebError::LimitExceeded);
    assert_eq!(new_session(&[redirector]).get("@127.0.0.2/", None).await.unwrap_err(), WebError::OffDevice);
    assert_eq!(hits.load(Ordering::SeqCst), 0);
}

#[test]
fn device_http_client_refuses_to_connect_to_printing_ports() {
    for port in PRINTING_PORTS {
        let access =
            HttpAccess { ip: "127.0.0.1".parse().unwrap(), ports: vec![port], login: None, pin: None };
        assert_eq!(HttpSession::new(access, port).err(), Some(WebError::OffDevice));
    }
}

#[tokio::test]
async fn device_http_session_limits_page_size_and_request_count() {
    let port = serve(|request| match request.uri().path() {
        "/huge" => vec![b'x'; MAX_PAGE_BYTES + 1].into_response(),
        _ => "page".into_response(),
    })
    .await;

    let mut session = new_session(&[port]);
    assert_eq!(session.get("/huge", None).await.unwrap_err(), WebError::LimitExceeded);

    let mut answered = 0;
    while session.get("/", None).await.is_ok() {
        answered += 1;
        assert!(answered < MAX_REQUESTS);
    }
    assert_eq!(answered, MAX_REQUESTS - 1);
}

#[tokio::test]
async fn get_request_carries_cookies_and_referer() {
    let port = serve(|request| {
        let value_of = |name| request.headers().get(name).map_or("", |v| v.to_str().unwrap()).to_owned();
        let text = format!("{} {} {}", request.method(), value_of(header::COOKIE), value_of(header::REFERER));
        ([(header::SET_COOKIE, "id=7; Path=/; HttpOnly")], text).into_response()
    })
    .await;

    let mut session = new_session(&[port]);
    session.set_cookie("rtl", "0");
    assert_eq!(session.get("/", None).await.unwrap().text, "GET rtl=0 ");
    let second = session.get("/", Some("/start.htm")).await.unwrap().text;
    assert_eq!(second, format!("GET rtl=0; id=7 http://127.0.0.1:{port}/start.htm"));
}

/// Serves a page behind `challenge`, for logins that `is_valid` accepts. Returns the port and a count of the logins
/// received.
async fn serve_with_login(challenge: &'static str, is_valid: fn(&str) -> bool) -> (u16, Arc<AtomicUsize>) {
    let offers = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&offers);
    let port = serve(move |request| {
        let offered = request.headers().get(header::AUTHORIZATION).map(|v| v.to_str().unwrap().to_owned());
        counted.fetch_add(usize::from(offered.is_some()), Ordering::SeqCst);
        match offered {
            Some(offered) if is_valid(&offered) => "welcome".into_response(),
            _ => (StatusCode::UNAUTHORIZED, [(header::WWW_AUTHENTICATE, challenge)]).into_response(),
        }
    })
    .await;
    (port, offers)
}

#[tokio::test]
async fn device_login_is_sent_in_answer_to_a_basic_or_digest_challenge() {
    let (basic, _) =
        serve_with_login("Basic realm=\"x\"", |offer| offer == "Basic dmlld2VyOnRvcCBzZWNyZXQ=").await;
    assert_eq!(new_session(&[basic]).get("/", None).await.unwrap_err(), WebError::WantsLogin);
    assert_eq!(with_login(basic).get("/", None).await.unwrap().text, "welcome");

    let digest = "Digest realm=\"x\", nonce=\"abc\", qop=\"auth\", algorithm=SHA-256";
    let (digest, offers) =
        serve_with_login(digest, |offer| offer.contains("uri=\"/a?b=c\"") && !offer.contains("secret")).await;
    let mut session = with_login(digest);
    assert_eq!(session.get("/a?b=c", None).await.unwrap().text, "welcome");
    assert_eq!(session.get("/a?b=c", None).await.unwrap().text, "welcome");
    assert_eq!(offers.load(Ordering::SeqCst), 2, "the second page needs no second challenge");
}

#[tokio::test]
async fn digest_login_may_have_a_user_name_that_is_not_ascii() {
    let port = serve(|request| match request.headers().get(header::AUTHORIZATION) {
        Some(offered) => offered.as_bytes().to_vec().into_response(),
        None => (StatusCode::UNAUTHORIZED, [(header::WWW_AUTHENTICATE, "Digest realm=x, nonce=a")])
            .into_response(),
    })
    .await;

    let mut session = with_login(port);
    session.access.login = Some(Arc::new(DeviceLogin::new("jörg", "top secret")));
    assert!(session.get("/", None).await.unwrap().text.contains("jörg"));
}

#[tokio::test]
async fn device_web_login_is_not_sent_again_after_a_refusal() {
    let (port, offers) = serve_with_login("Basic realm=\"x\"", |_| false).await;
    let mut session = with_login(port);

    for _ in 0..3 {
        assert_eq!(session.get("/", None).await.unwrap_err(), WebError::LoginRefused);
    }

    assert!(session.login_refused());
    assert_eq!(offers.load(Ordering::SeqCst), 1);
}

/// A TLS acceptor with a new certificate, and that certificate's fingerprint.
pub(super) fn new_acceptor() -> (TlsAcceptor, Fingerprint) {
    let certified = rcgen::generate_simple_self_signed(vec!["printer".to_owned()]).unwrap();
    let digest = ring::digest::digest(&ring::digest::SHA256, certified.cert.der());
    let fingerprint = Fingerprint(digest.as_ref().try_into().unwrap());
    let key = rustls_pki_types::PrivateKeyDer::try_from(certified.signing_key.serialize_der()).unwrap();

    let config = rustls::ServerConfig::builder_with_provider(Arc::new(quire_proto::tls::provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certified.cert.der().clone()], key)
        .unwrap();

    (TlsAcceptor::from(Arc::new(config)), fingerprint)
}

/// Serves TLS with one certificate. Returns the port and the certificate's fingerprint.
async fn serve_tls(want_login: bool) -> (u16, Fingerprint) {
    let (acceptor, fingerprint) = new_acceptor();
    (serve_tls_in_turn(acceptor.clone(), acceptor, want_login).await, fingerprint)
}

/// Answers one request per connection: the first with `first`, and all later ones with `then`.
async fn serve_tls_in_turn(first: TlsAcceptor, then: TlsAcceptor, want_login: bool) -> u16 {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();

    tokio::spawn(async move {
        let mut acceptor = first;
        while let Ok((stream, _)) = listener.accept().await {
            let Ok(mut stream) = acceptor.accept(stream).await else { continue };
            let mut request = vec![0; 4096];
            let Ok(length) = stream.read(&mut request).await else { continue };
            let offered =
                String::from_utf8_lossy(&request[..length]).to_lowercase().contains("authorization:");

            let answer = match want_login && !offered {
                true => {
                    "HTTP/1.1 401 No\r\nWWW-Authenticate: Basic realm=x\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
                }
                false => "HTTP/1.1 200 OK\r\nContent-Length: 6\r\nConnection: close\r\n\r\nsecret",
            };
            drop(stream.write_all(answer.as_bytes()).await);
            drop(stream.shutdown().await);
            acceptor = then.clone();
        }
    });
    port
}

#[tokio::test]
async fn self_signed_device_certificate_is_accepted_and_its_fingerprint_reported() {
    let (port, fingerprint) = serve_tls(false).await;
    let mut session = new_session(&[port]);

    assert_eq!(session.get("/", None).await.unwrap().text, "secret");
    assert_eq!((session.fingerprint(), session.secure()), (Some(fingerprint), true));
}

#[tokio::test]
async fn device_login_is_withheld_if_the_certificate_is_not_the_pinned_one() {
    let (port, fingerprint) = serve_tls(true).await;
    assert_eq!(with_pin(port, Some(fingerprint)).get("/", None).await.unwrap().text, "secret");

    let mut other = with_pin(port, Some(Fingerprint([7; 32])));
    assert_eq!(other.get("/", None).await.unwrap_err(), WebError::WantsLogin);
    assert_eq!((other.fingerprint(), other.login_withheld()), (Some(fingerprint), true));
}

#[tokio::test]
async fn device_login_is_withheld_over_plain_http_if_a_certificate_is_pinned() {
    let (port, offers) = serve_with_login("Basic realm=\"x\"", |_| true).await;
    let mut session = with_pin(port, Some(Fingerprint([7; 32])));

    assert_eq!(session.get("/", None).await.unwrap_err(), WebError::WantsLogin);
    assert!(session.login_withheld() && !session.login_refused());
    assert_eq!(offers.load(Ordering::SeqCst), 0);
}

/// The device asks for the login, and another server accepts the connection that would carry it.
#[tokio::test]
async fn device_login_is_not_sent_if_a_later_connection_has_another_certificate() {
    let (device, device_cert) = new_acceptor();
    let (impostor, impostor_cert) = new_acceptor();

    for (pin, reported) in [(Some(device_cert), impostor_cert), (None, device_cert)] {
        let mut session = with_pin(serve_tls_in_turn(device.clone(), impostor.clone(), true).await, pin);
        assert_eq!(session.get("/", None).await.unwrap_err(), WebError::Garbled);
        assert_eq!(session.fingerprint(), Some(reported));
    }
}

#[tokio::test]
async fn http_client_reports_a_closed_port_as_no_answer_and_non_http_as_garbled() {
    let closed = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap().port();
    assert_eq!(new_session(&[closed]).get("/", None).await.unwrap_err(), WebError::NoAnswer);

    let noisy = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = noisy.local_addr().unwrap().port();
    tokio::spawn(async move {
        use tokio::io::AsyncWriteExt as _;
        while let Ok((mut stream, _)) = noisy.accept().await {
            drop(stream.write_all(b"\x00\x01 no HTTP\r\n\r\n").await);
        }
    });

    assert_eq!(new_session(&[port]).get("/", None).await.unwrap_err(), WebError::Garbled);
}

#[test]
fn device_web_password_is_hidden_in_debug_output() {
    let access = HttpAccess {
        ip: "127.0.0.1".parse().unwrap(),
        ports: vec![80],
        login: Some(Arc::new(DeviceLogin::new("viewer", "top secret"))),
        pin: None,
    };
    assert!(!format!("{access:?}").contains("secret"));
}

#[tokio::test]
async fn http_session_fetch_returns_any_status_and_load_does_not_follow_redirects() {
    let port = serve(|request| match request.uri().path() {
        "/there" => ([(header::SET_COOKIE, "id=7; Path=/")], "there").into_response(),
        "/away" => redirect("/there".into()),
        _ => (StatusCode::NOT_FOUND, "no such page").into_response(),
    })
    .await;

    let mut session = new_session(&[port]);
    let followed = session.fetch("/away").await.unwrap();
    assert_eq!((followed.status, followed.text().as_str()), (200, "there"));
    assert_eq!(
        (followed.url.path(), followed.cookies.as_slice()),
        ("/there", &["id=7; Path=/".to_owned()][..])
    );

    let missing = session.fetch("/nowhere").await.unwrap();
    assert_eq!((missing.status, missing.text().as_str()), (404, "no such page"));

    let url = |path: &str| format!("http://127.0.0.1:{port}{path}");
    let unfollowed = session.load(&url("/away"), None).await.unwrap();
    assert_eq!((unfollowed.status, unfollowed.location.as_deref()), (302, Some("/there")));
    for elsewhere in ["http://127.0.0.2/", "file:///etc/passwd", "ftp://127.0.0.1/", "nonsense"] {
        assert_eq!(session.load(elsewhere, None).await.unwrap_err(), WebError::OffDevice, "{elsewhere}");
    }

    session.limit_page(3);
    assert_eq!(session.fetch("/there").await.unwrap_err(), WebError::LimitExceeded);
}

#[test]
fn web_port_that_has_never_responded_is_not_asked_for_a_second_page() {
    let access = HttpAccess { ip: [127, 0, 0, 1].into(), ports: vec![80], login: None, pin: None };
    let mut session = HttpSession::new(access, 80).unwrap();

    session.unanswered = Some(Unanswered::Missed);
    session.record_unanswered(&Url::parse("http://127.0.0.1/").unwrap());
    assert!(!session.may_ignore_one_page());
}
