//! Tests of pins and logins over the system's TLS library. Those with real old cipher suites are in `client::tests`.

use std::net::Ipv4Addr;

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

use super::tests::new_acceptor;
use super::*;

const HANDSHAKE_FAILURE: [u8; 7] = [21, 3, 1, 0, 2, 2, 40];

/// What a printer has received, in order.
type Events = Arc<Mutex<Vec<&'static str>>>;

/// The library that sent a connection's ClientHello. Only the system's offers both current and old suites.
async fn sender_of_hello(stream: &TcpStream) -> &'static str {
    let mut bytes = vec![0; 4096];
    let length = stream.peek(&mut bytes).await.unwrap_or(0);
    let mut acceptor = rustls::server::Acceptor::default();
    drop(acceptor.read_tls(&mut &bytes[..length]));
    let Ok(Some(accepted)) = acceptor.accept() else { return "other" };

    let hello = accepted.client_hello();
    // TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256 and TLS_RSA_WITH_AES_128_GCM_SHA256.
    let offers = |code: u16| hello.cipher_suites().iter().any(|suite| u16::from(*suite) == code);
    match (offers(0xc02b), offers(0x009c), offers(0x1301)) {
        (true, true, _) => "system",
        (true, false, true) => "rustls",
        _ => "other",
    }
}

/// Starts a printer that wants a login, and accepts only the handshakes of `library`. Its connections get the
/// certificates of `acceptors` in turn, and then the last one.
async fn start_printer(library: &'static str, mut acceptors: Vec<TlsAcceptor>) -> (u16, Events) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let events = Events::default();

    let seen = events.clone();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let sender = sender_of_hello(&stream).await;
            if sender != "other" {
                seen.lock().push(sender);
            }
            if sender != library {
                drop(stream.read(&mut [0; 4096]).await);
                drop(stream.write_all(&HANDSHAKE_FAILURE).await);
                continue;
            }

            let acceptor = if acceptors.len() > 1 { acceptors.remove(0) } else { acceptors[0].clone() };
            let Ok(mut stream) = acceptor.accept(stream).await else { continue };
            let mut request = vec![0; 4096];
            let length = stream.read(&mut request).await.unwrap_or(0);
            let has_login = String::from_utf8_lossy(&request[..length]).contains("authorization: ");
            if has_login {
                seen.lock().push("login");
            }

            // The page has no length, and ends without close_notify.
            let status = if has_login { 200 } else { 401 };
            let response = format!("HTTP/1.0 {status} X\r\nWWW-Authenticate: Basic realm=x\r\n\r\n1234");
            drop(stream.write_all(response.as_bytes()).await);
            drop(stream.flush().await);
        }
    });
    (port, events)
}

/// Loads the start page with a login.
async fn load(port: u16, pin: Option<Fingerprint>) -> (Result<String, WebError>, HttpSession) {
    let login = Some(Arc::new(DeviceLogin::new("viewer", "top secret")));
    let access = HttpAccess { ip: Ipv4Addr::LOCALHOST.into(), ports: vec![port], login, pin };
    let mut session = HttpSession::new(access, port).unwrap();

    let page = session.load(&format!("https://127.0.0.1:{port}/"), None).await;
    (page.map(|page| page.text()), session)
}

#[tokio::test]
async fn system_tls_is_used_only_after_rustls_has_failed() {
    for (library, expected) in [("rustls", "rustls rustls login"), ("system", "rustls system system login")] {
        let (acceptor, certificate) = new_acceptor();
        let (port, events) = start_printer(library, vec![acceptor]).await;

        let (page, session) = load(port, None).await;

        assert_eq!(page.as_deref(), Ok("1234"), "{library}");
        assert_eq!(events.lock().join(" "), expected);
        assert_eq!((session.fingerprint(), session.tls_problem()), (Some(certificate), None));
    }
}

#[tokio::test]
async fn login_over_system_tls_goes_only_to_the_pinned_certificate() {
    let (acceptor, certificate) = new_acceptor();
    let (port, events) = start_printer("system", vec![acceptor]).await;

    let (page, session) = load(port, Some(Fingerprint([7; 32]))).await;
    assert_eq!(page, Err(WebError::WantsLogin));
    assert_eq!((session.login_withheld(), session.fingerprint()), (true, Some(certificate)));
    assert!(!events.lock().contains(&"login"));

    let (page, session) = load(port, Some(certificate)).await;
    assert_eq!((page.as_deref(), session.fingerprint()), (Ok("1234"), None));
}

#[tokio::test]
async fn login_over_system_tls_is_not_sent_if_the_certificate_changes_after_the_challenge() {
    for is_pinned in [false, true] {
        let (device, certificate) = new_acceptor();
        let (port, events) = start_printer("system", vec![device, new_acceptor().0]).await;

        let (page, _) = load(port, is_pinned.then_some(certificate)).await;

        assert_eq!(page, Err(WebError::Garbled));
        assert_eq!(events.lock().join(" "), "rustls system system");
    }
}
