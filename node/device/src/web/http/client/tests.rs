//! Tests of old TLS, against `openssl s_server` on loopback.

use std::io::{BufRead as _, BufReader};
use std::net::{IpAddr, Ipv4Addr};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};

use axum::extract::Request;
use axum::response::{IntoResponse as _, Redirect};
use quire_proto::reading::{Reading, Via};
use quire_test_support::{Need, skip};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::web::http::tests::serve;
use crate::web::http::{HttpAccess, HttpSession, PortObserver, PortOutcome, WebError, check_port};
use crate::web::{RequestPacer, WebFindings, WebReadOptions, fill_gaps};

const HOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// An `openssl s_server` that serves a Brother's maintenance file.
struct OpensslServer {
    child: Child,
    port: u16,
    _dir: tempfile::TempDir,
}

impl OpensslServer {
    /// Returns `None` if this machine has no `openssl`.
    fn start(key: &str, options: &[&str]) -> Option<OpensslServer> {
        let dir = tempfile::tempdir().unwrap();
        let openssl = |arguments: &str| {
            let mut command = Command::new("openssl");
            command.args(arguments.split(' ')).current_dir(dir.path()).stderr(Stdio::null());
            command
        };

        let request =
            format!("req -x509 -newkey {key} -nodes -keyout key.pem -out cert.pem -subj /CN=printer");
        let Ok(status) = openssl(&request).status() else {
            skip(Need::Tool, "openssl is not installed");
            return None;
        };
        assert!(status.success());

        std::fs::create_dir(dir.path().join("etc")).unwrap();
        std::fs::write(dir.path().join("etc/mnt_info.csv"), "Model Name,Page Counter,\nHL-1210W,798,\n")
            .unwrap();

        let mut server = openssl("s_server -accept 127.0.0.1:0 -key key.pem -cert cert.pem -WWW");
        let mut child = server.args(options).stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(child.stdout.as_mut().unwrap()).lines();
        let port =
            lines.map_while(Result::ok).find_map(|line| line.strip_prefix("ACCEPT 127.0.0.1:")?.parse().ok());
        Some(OpensslServer { child, port: port.unwrap(), _dir: dir })
    }

    async fn read(&self) -> (Reading, WebFindings) {
        let mut known = Reading::default();
        known.facts.vendor = Some("Brother".to_owned());
        fill_gaps(known, HOST, &WebReadOptions { ports: vec![self.port], ..WebReadOptions::default() }).await
    }
}

impl Drop for OpensslServer {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

#[tokio::test]
async fn https_device_with_a_1024_bit_rsa_key_is_read_and_fingerprinted() {
    for version in [&[][..], &["-tls1_2"], &["-tls1_2", "-sigalgs", "RSA+SHA256"]] {
        let options = [&["-cipher", "DEFAULT:@SECLEVEL=0"][..], version].concat();
        let Some(server) = OpensslServer::start("rsa:1024", &options) else { return };

        let (reading, findings) = server.read().await;

        assert_eq!((reading.counters.total, reading.via), (Some(798), vec![Via::Https]), "{version:?}");
        assert!(
            findings.fingerprint.is_some() && findings.tls_problem.is_none(),
            "{version:?}: {findings:?}"
        );
    }
}

#[tokio::test]
async fn https_device_with_only_suites_that_rustls_lacks_is_read_and_fingerprinted() {
    let cases = [
        ("rsa:2048", "AES128-GCM-SHA256", true),
        ("rsa:2048", "AES256-SHA", true),
        ("rsa:1024", "AES128-SHA256:@SECLEVEL=0", true),
        ("rsa:2048", "ECDHE-RSA-AES128-SHA256", true),
        ("rsa:2048", "ECDHE-RSA-AES128-GCM-SHA256 -groups P-521", false),
    ];
    for (key, ciphers, is_old) in cases {
        let options: Vec<&str> = ["-tls1_2", "-cipher"].into_iter().chain(ciphers.split(' ')).collect();
        let Some(server) = OpensslServer::start(key, &options) else { return };

        let (reading, findings) = server.read().await;

        assert_eq!((reading.counters.total, reading.via), (Some(798), vec![Via::Https]), "{ciphers}");
        assert!(findings.fingerprint.is_some() && findings.tls_problem.is_none(), "{ciphers}: {findings:?}");
        let reported = Handshake { is_old, has_certificate: true };
        assert_eq!(checked_handshakes(server.port).await, [reported], "{ciphers}");
    }
}

/// Forwards connections to the TLS server on `port`, but hangs up where that server begins with an alert.
async fn without_alerts(port: u16) -> u16 {
    const HANDSHAKE_RECORD: u8 = 22;

    let listener = TcpListener::bind((HOST, 0)).await.unwrap();
    let own_port = listener.local_addr().unwrap().port();
    let forward = move |mut client: TcpStream| async move {
        let mut server = TcpStream::connect((HOST, port)).await?;
        let mut hello = vec![0; 4096];
        let length = client.read(&mut hello).await?;
        server.write_all(&hello[..length]).await?;

        if server.read_u8().await? == HANDSHAKE_RECORD {
            client.write_u8(HANDSHAKE_RECORD).await?;
            tokio::io::copy_bidirectional(&mut client, &mut server).await?;
        }
        Ok::<(), std::io::Error>(())
    };

    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(forward(client));
        }
    });
    own_port
}

#[tokio::test]
async fn old_tls_that_hangs_up_without_an_alert_is_read_after_a_redirect_to_any_port() {
    let options = ["-tls1_2", "-cipher", "AES128-GCM-SHA256"];
    let Some(server) = OpensslServer::start("rsa:2048", &options) else { return };
    let tls_port = without_alerts(server.port).await;
    let target = format!("https://{HOST}:{tls_port}/etc/mnt_info.csv");
    let plain_port = serve(move |_: Request| Redirect::temporary(&target).into_response()).await;

    let access = HttpAccess { ip: HOST, ports: vec![plain_port, tls_port], login: None, pin: None };
    let page = HttpSession::new(access, plain_port).unwrap().get("/", None).await.unwrap();

    assert!(page.text.contains("HL-1210W"), "{page:?}");
}

#[tokio::test]
async fn outdated_tls_is_reported_with_its_reason_and_port() {
    let cases = [
        ("-tls1", "DEFAULT:@SECLEVEL=0", "TLS 1.1 or older"),
        ("-tls1_1", "AES128-SHA:@SECLEVEL=0", "TLS 1.1 or older"),
        // The system's library fails too, because this server requires a client certificate.
        ("-tls1_2 -Verify 1", "AES128-GCM-SHA256", "RSA key exchange"),
        ("-tls1_2 -Verify 1", "ECDHE-RSA-AES128-SHA256", "CBC"),
    ];
    for (options, ciphers, reason) in cases {
        let options: Vec<&str> = options.split(' ').chain(["-cipher", ciphers]).collect();
        let Some(server) = OpensslServer::start("rsa:2048", &options) else { return };

        let (reading, findings) = server.read().await;

        let problem = findings.tls_problem.unwrap_or_default();
        assert!(problem.contains(reason) && problem.contains("enable TLS 1.2"), "{ciphers}: {problem}");
        assert!(problem.contains(&format!("port {}", server.port)) && reading.counters.is_empty());
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Handshake {
    is_old: bool,
    has_certificate: bool,
}

/// Records the handshakes that a port check observes.
#[derive(Debug, Default)]
struct SeenHandshakes(Mutex<Vec<Handshake>>);

impl PortObserver for SeenHandshakes {
    fn observe(&self, _: IpAddr, _: u16, outcome: PortOutcome<'_>) {
        if let PortOutcome::Tls { old, certificate } = outcome {
            let handshake = Handshake { is_old: old.is_some(), has_certificate: certificate.is_some() };
            self.0.lock().unwrap().push(handshake);
        }
    }
}

impl RequestPacer for SeenHandshakes {
    fn wait(&self) -> futures::future::BoxFuture<'_, ()> {
        Box::pin(async {})
    }
}

async fn checked_handshakes(port: u16) -> Vec<Handshake> {
    let seen = Arc::new(SeenHandshakes::default());
    check_port((HOST, port).into(), seen.clone(), seen.clone()).await;
    seen.0.lock().unwrap().clone()
}

#[tokio::test]
async fn tls_is_reported_as_old_only_if_the_server_chooses_old_tls() {
    let p521 = "ec -pkeyopt ec_paramgen_curve:P-521";
    let modern = Handshake { is_old: false, has_certificate: true };
    let cases: [(&str, &[&str], Handshake); 5] = [
        (p521, &["-tls1_3"], Handshake { has_certificate: false, ..modern }),
        (p521, &[], modern),
        ("rsa:2048", &["-tls1_2", "-Verify", "1"], modern),
        ("rsa:2048", &["-Verify", "1"], modern),
        ("rsa:2048", &["-tls1", "-cipher", "DEFAULT:@SECLEVEL=0"], Handshake { is_old: true, ..modern }),
    ];

    for (key, options, expected) in cases {
        let Some(server) = OpensslServer::start(key, options) else { return };
        assert_eq!(checked_handshakes(server.port).await, [expected], "{key} {options:?}");
        assert_eq!(server.read().await.1.tls_problem.is_some(), expected.is_old, "{key} {options:?}");
    }
}

#[tokio::test]
async fn port_that_closes_every_connection_reports_no_tls_handshake() {
    let listener = TcpListener::bind((HOST, 0)).await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move { while listener.accept().await.is_ok() {} });

    assert_eq!(checked_handshakes(port).await, []);
}

/// Answers every request over TLS with `response`, and closes the socket without close_notify.
async fn closing_abruptly(response: &'static str) -> HttpSession {
    let certified = rcgen::generate_simple_self_signed(["printer".to_owned()]).unwrap();
    let key = rustls_pki_types::PrivateKeyDer::Pkcs8(certified.signing_key.serialize_der().into());
    let config = rustls::ServerConfig::builder_with_provider(Arc::new(quire_proto::tls::provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certified.cert.der().clone()], key)
        .unwrap();
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));

    let listener = TcpListener::bind((HOST, 0)).await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let Ok(mut stream) = acceptor.accept(stream).await else { continue };
            drop(stream.read(&mut [0; 4096]).await);
            drop(stream.write_all(response.as_bytes()).await);
            drop(stream.flush().await);
        }
    });

    HttpSession::new(HttpAccess { ip: HOST, ports: vec![port], login: None, pin: None }, port).unwrap()
}

#[tokio::test]
async fn https_body_may_end_without_close_notify_but_not_before_its_declared_length() {
    let mut session = closing_abruptly("HTTP/1.0 200 OK\r\n\r\n1234").await;
    assert_eq!(session.get("/", None).await.unwrap().text, "1234");

    for truncated in [
        "HTTP/1.0 200 OK\r\nContent-Length: 9\r\n\r\n1234",
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\n12\r\n",
    ] {
        let mut session = closing_abruptly(truncated).await;
        assert_eq!(session.get("/", None).await.unwrap_err(), WebError::Garbled);
        assert_eq!(session.tls_problem(), None);
    }
}
