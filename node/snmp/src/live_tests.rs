//! Tests of the whole engine on real loopback sockets, mostly against an independent agent: net-snmp's snmpd
//! on 127.0.0.1, in a directory of its own.

use std::net::{SocketAddr, UdpSocket};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;

use quire_test_support::{Need, skip};

use crate::*;

/// A running snmpd; killed when dropped.
struct Snmpd {
    child: Child,
    address: SocketAddr,
    _home: tempfile::TempDir,
}

impl Drop for Snmpd {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

const USERS: &str = "
rocommunity public
sysDescr engine under test
createUser md5des MD5 md5-password DES des-password
createUser shaaes SHA sha-password AES aes-password
createUser sha224 SHA-224 sha-password AES aes-password
createUser sha256 SHA-256 sha-password AES aes-password
createUser sha384 SHA-384 sha-password AES-192 aes-password
createUser sha512 SHA-512 sha-password AES-256 aes-password
createUser sha1aes256 SHA sha-password AES-256 aes-password
createUser signed SHA-256 sha-password
createUser nobody
rouser md5des priv
rouser shaaes priv
rouser sha224 priv
rouser sha256 priv
rouser sha384 priv
rouser sha512 priv
rouser sha1aes256 priv
rouser signed auth
rouser nobody noauth
";

impl Snmpd {
    /// Starts snmpd and waits until it answers. Skips the test if snmpd is not installed.
    async fn start() -> Option<Snmpd> {
        let program =
            ["/usr/sbin/snmpd", "/usr/local/sbin/snmpd"].into_iter().find(|path| Path::new(path).exists());
        let Some(program) = program else {
            skip(Need::Tool, "snmpd is not installed");
            return None;
        };

        let home = tempfile::tempdir().unwrap();
        let config = home.path().join("snmpd.conf");
        std::fs::write(&config, USERS).unwrap();

        // The port is bound and released, so another process might take it first. Then snmpd never answers, and the
        // test panics below.
        let address = UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let child = Command::new(program)
            .args(["-f", "-C", "-LE", "d", "-p"])
            .arg(home.path().join("pid"))
            .arg("-c")
            .arg(&config)
            .arg(format!("udp:{address}"))
            .env("SNMP_PERSISTENT_DIR", home.path())
            .env("SNMPCONFPATH", home.path())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let snmpd = Snmpd { child, address, _home: home };

        let options = SnmpOptions { retries: 14, timeout: Duration::from_secs(1), ..short_timeout() };
        let snmp = Snmp::bind(options).await.unwrap();
        let public = Arc::new(Credential::v2c("public").unwrap());
        for _ in 0..100 {
            let request = SnmpRequest::Get(vec![sys_descr()]);
            if snmp.request(address, &public, request, RetryPolicy::WakeSleeping).await.is_ok() {
                return Some(snmpd);
            }
        }
        panic!("snmpd did not answer");
    }
}

fn short_timeout() -> SnmpOptions {
    SnmpOptions {
        rate: 0,
        timeout: Duration::from_millis(500),
        retries: 2,
        seed: 7,
        ..SnmpOptions::default()
    }
}

/// Options for requests that are all answered: only a hang reaches the timeout.
fn long_timeout() -> SnmpOptions {
    SnmpOptions { timeout: Duration::from_secs(20), ..short_timeout() }
}

fn oid(text: &str) -> Oid {
    text.parse().unwrap()
}

fn sys_descr() -> Oid {
    oid("1.3.6.1.2.1.1.1.0")
}

fn user<'a>(
    user: &'a str,
    auth: Option<(AuthProtocol, &'a str)>,
    privacy: Option<(PrivProtocol, &'a str)>,
) -> Arc<Credential> {
    Arc::new(Credential::v3(UsmConfig { user, auth, privacy, ..UsmConfig::default() }).unwrap())
}

fn text(answer: &SnmpAnswer) -> String {
    match &answer.response.varbinds[0].value {
        SnmpValue::OctetString(octets) => String::from_utf8_lossy(octets).into_owned(),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn v1_and_v2c_get_getnext_and_getbulk_work_against_snmpd() {
    let Some(snmpd) = Snmpd::start().await else { return };
    let snmp = Snmp::bind(long_timeout()).await.unwrap();
    let v1 = Arc::new(Credential::v1("public").unwrap());
    let v2c = Arc::new(Credential::v2c("public").unwrap());

    for credential in [&v1, &v2c] {
        let answer = snmp
            .request(snmpd.address, credential, SnmpRequest::Get(vec![sys_descr()]), RetryPolicy::Normal)
            .await
            .unwrap();
        assert_eq!(text(&answer), "engine under test");
        assert_eq!(answer.from, snmpd.address);
        assert_eq!(answer.engine_id, None);
    }

    let next = SnmpRequest::GetNext(vec![oid("1.3.6.1.2.1.1")]);
    assert_eq!(
        text(&snmp.request(snmpd.address, &v2c, next, RetryPolicy::Normal).await.unwrap()),
        "engine under test"
    );

    let bulk =
        || SnmpRequest::GetBulk { non_repeaters: 0, max_repetitions: 10, oids: vec![oid("1.3.6.1.2.1.1")] };
    assert_eq!(
        snmp.request(snmpd.address, &v2c, bulk(), RetryPolicy::Normal).await.unwrap().response.varbinds.len(),
        10
    );
    assert_eq!(
        snmp.request(snmpd.address, &v1, bulk(), RetryPolicy::Normal).await.unwrap().response.varbinds.len(),
        1
    );

    let with_missing_oid = || SnmpRequest::Get(vec![sys_descr(), oid("1.3.6.1.2.1.43.1.1")]);
    let answer = snmp.request(snmpd.address, &v2c, with_missing_oid(), RetryPolicy::Normal).await.unwrap();
    assert_eq!(answer.response.varbinds[1].value, SnmpValue::NoSuchObject);
    let answer = snmp.request(snmpd.address, &v1, with_missing_oid(), RetryPolicy::Normal).await.unwrap();
    assert_eq!((answer.response.error_status, answer.response.error_index), (2, 2));

    let snmp = Snmp::bind(short_timeout()).await.unwrap();
    let wrong = Arc::new(Credential::v2c("private").unwrap());
    let silent =
        snmp.request(snmpd.address, &wrong, SnmpRequest::Get(vec![sys_descr()]), RetryPolicy::Normal).await;
    assert_eq!(silent.unwrap_err(), SnmpError::Timeout);
}

#[tokio::test]
async fn v3_users_of_every_protocol_are_accepted_by_snmpd() {
    use {AuthProtocol as A, PrivProtocol as P};
    let Some(snmpd) = Snmpd::start().await else { return };
    let snmp = Snmp::bind(long_timeout()).await.unwrap();

    for (name, auth, privacy) in [
        ("nobody", None, None),
        ("signed", Some((A::Sha256, "sha-password")), None),
        ("md5des", Some((A::Md5, "md5-password")), Some((P::Des, "des-password"))),
        ("shaaes", Some((A::Sha1, "sha-password")), Some((P::Aes128, "aes-password"))),
        ("sha224", Some((A::Sha224, "sha-password")), Some((P::Aes128, "aes-password"))),
        ("sha256", Some((A::Sha256, "sha-password")), Some((P::Aes128, "aes-password"))),
        ("sha384", Some((A::Sha384, "sha-password")), Some((P::Aes192, "aes-password"))),
        ("sha512", Some((A::Sha512, "sha-password")), Some((P::Aes256, "aes-password"))),
        ("sha1aes256", Some((A::Sha1, "sha-password")), Some((P::Aes256, "aes-password"))),
    ] {
        let user = user(name, auth, privacy);
        for _ in 0..2 {
            let result = snmp
                .request(snmpd.address, &user, SnmpRequest::Get(vec![sys_descr()]), RetryPolicy::Normal)
                .await;
            let answer = result.unwrap_or_else(|failure| panic!("{name}: {failure}"));
            assert_eq!(text(&answer), "engine under test", "{name}");
            assert!(answer.engine_id.is_some());
        }

        let bulk =
            SnmpRequest::GetBulk { non_repeaters: 0, max_repetitions: 50, oids: vec![oid("1.3.6.1.2.1")] };
        let answer = snmp.request(snmpd.address, &user, bulk, RetryPolicy::Normal).await.unwrap();
        assert_eq!(answer.response.varbinds.len(), 50, "{name}");
    }
}

#[tokio::test]
async fn each_kind_of_snmpv3_refusal_by_snmpd_gives_its_own_error() {
    use {AuthProtocol as A, PrivProtocol as P};
    let Some(snmpd) = Snmpd::start().await else { return };
    let right = Some((A::Sha256, "sha-password"));

    for (credential, failure) in [
        (user("stranger", right, None), SnmpError::UnknownUser),
        (user("sha256", Some((A::Sha256, "wrong-password")), None), SnmpError::WrongDigest),
        (user("sha256", Some((A::Md5, "sha-password")), None), SnmpError::WrongDigest),
        (user("sha256", right, Some((P::Aes128, "wrong-password"))), SnmpError::Decryption),
        (user("signed", right, Some((P::Aes128, "aes-password"))), SnmpError::UnsupportedLevel),
    ] {
        // A wrong privacy password may show only as silence.
        let options = if failure == SnmpError::Decryption { short_timeout() } else { long_timeout() };
        let snmp = Snmp::bind(options).await.unwrap();
        let result = snmp
            .request(snmpd.address, &credential, SnmpRequest::Get(vec![sys_descr()]), RetryPolicy::Normal)
            .await;
        assert_eq!(result.unwrap_err(), failure, "{credential:?}");
    }
}

#[tokio::test]
async fn sweep_finds_snmpd_by_community_or_by_engine_discovery() {
    let Some(snmpd) = Snmpd::start().await else { return };
    let snmp = Snmp::bind(short_timeout()).await.unwrap();
    let found = |credentials: Vec<Arc<Credential>>| {
        let sweep =
            Sweep { peers: Box::new([snmpd.address].into_iter()), credentials, oids: vec![sys_descr()] };
        let mut events = snmp.sweep(sweep);
        async move {
            let mut seen = Vec::new();
            while let Some(event) = events.recv().await {
                match event {
                    SweepEvent::Answered { credential, .. } => {
                        seen.push(format!("answered to {}", credential.version()));
                    }
                    SweepEvent::NeedsCredentials { engine_id, .. } => {
                        assert!(!engine_id.is_empty());
                        seen.push("needs credentials".to_owned());
                    }
                    SweepEvent::Progress { .. } => {}
                    SweepEvent::Done(counts) => {
                        assert_eq!(counts.addresses, 1);
                        seen.push("done".to_owned());
                    }
                }
            }
            seen
        }
    };

    let v2c = |community: &str| Arc::new(Credential::v2c(community).unwrap());
    assert_eq!(found(vec![v2c("wrong"), v2c("public")]).await, ["answered to 2c", "done"]);
    let v1 = Arc::new(Credential::v1("public").unwrap());
    assert_eq!(found(vec![v1, v2c("wrong")]).await, ["answered to 1", "done"]);
    assert_eq!(found(vec![v2c("wrong")]).await, ["needs credentials", "done"]);
}

/// A port of this machine on which nothing listens. It is below the kernel's ephemeral ports, because another test's
/// socket could take one of those.
fn closed_port() -> u16 {
    let is_free = |port: &u16| UdpSocket::bind(("0.0.0.0", *port)).is_ok();
    (20_000..30_000).find(is_free).unwrap()
}

#[tokio::test]
async fn snmp_request_to_a_closed_port_is_reported_as_unreachable() {
    let port = closed_port();
    let snmp = Snmp::bind(long_timeout()).await.unwrap();
    let public = Arc::new(Credential::v2c("public").unwrap());

    for host in ["127.0.0.1", "::1"] {
        if host == "::1" && UdpSocket::bind("[::1]:0").is_err() {
            continue;
        }
        let peer = SocketAddr::new(host.parse().unwrap(), port);
        let result =
            snmp.request(peer, &public, SnmpRequest::Get(vec![sys_descr()]), RetryPolicy::Normal).await;
        assert_eq!(result.unwrap_err(), SnmpError::Unreachable, "{host}");
    }

    let peers = (0..1000u16).map(move |n| SocketAddr::from(([127, 5, (n >> 8) as u8, n as u8], port)));
    let sweep = Sweep { peers: Box::new(peers), credentials: vec![public], oids: vec![sys_descr()] };
    let mut events = snmp.sweep(sweep);
    let mut counts = None;
    while let Some(event) = events.recv().await {
        if let SweepEvent::Done(done) = event {
            counts = Some(done);
        }
    }

    let counts = counts.unwrap();
    assert_eq!((counts.addresses, counts.answered), (1000, 0));
    // The kernel may throttle some of its ICMP errors, but reports most.
    assert!(counts.unreachable > 500, "{counts:?}");
}

#[tokio::test]
async fn unsendable_snmp_request_fails_with_timeout_not_unreachable() {
    let snmp = Snmp::bind(SnmpOptions { retries: 0, ..short_timeout() }).await.unwrap();
    let public = Arc::new(Credential::v2c("public").unwrap());
    // The kernel sends nothing to port 0.
    let nowhere = SocketAddr::from(([127, 0, 0, 1], 0));

    let result =
        snmp.request(nowhere, &public, SnmpRequest::Get(vec![sys_descr()]), RetryPolicy::Normal).await;
    assert_eq!(result.unwrap_err(), SnmpError::Timeout);
    assert_eq!(snmp.stats().send_errors, 1);
}

/// The send thread sends nearly all packets, and takes only full batches. No further batch follows its last one.
#[tokio::test]
async fn snmp_send_thread_errors_reach_the_statistics_without_another_full_batch() {
    let snmp = Snmp::bind(short_timeout()).await.unwrap();
    let peers = (0..640u16).map(|n| SocketAddr::from(([127, 6, (n >> 8) as u8, n as u8], 0)));
    let credentials = vec![Arc::new(Credential::v2c("public").unwrap())];
    let mut events = snmp.sweep(Sweep { peers: Box::new(peers), credentials, oids: vec![sys_descr()] });
    while events.recv().await.is_some() {}

    let uncounted = |stats: Stats| stats.packets_sent - stats.send_errors;
    while uncounted(snmp.stats()) > 0 {
        // Makes the driver run another iteration.
        snmp.path_stats().await;
    }
}

#[tokio::test]
async fn snmp_engine_stops_when_its_last_handle_is_dropped() {
    let snmp = Snmp::bind(short_timeout()).await.unwrap();
    let other = snmp.clone();
    let address = SocketAddr::from(([127, 0, 0, 1], closed_port()));
    let peers = Box::new(std::iter::repeat(address));
    let credentials = vec![Arc::new(Credential::v2c("public").unwrap())];
    let mut events = snmp.sweep(Sweep { peers, credentials, oids: vec![sys_descr()] });
    assert!(events.recv().await.is_some());

    drop(snmp);
    assert!(events.recv().await.is_some());

    drop(other);
    // The sweep is endless, so its channel closes only because the engine has stopped.
    while events.recv().await.is_some() {}
}

/// The kernel overwrites the length of the control buffer on each read, so later datagrams must get their TTL too.
#[tokio::test]
async fn snmp_socket_reports_the_ttl_of_every_received_datagram() {
    let mut sockets = crate::socket::Sockets::open(1 << 16).unwrap();
    let (v4, v6) = sockets.duplicate().unwrap();
    for (host, socket) in [("127.0.0.1", Some(v4)), ("::1", v6)] {
        let Some(socket) = socket else { continue };
        let Ok(sender) = UdpSocket::bind((host, 0)) else { continue };
        let port = socket.local_addr().unwrap().as_socket().unwrap().port();

        for n in 0..3 {
            sender.send_to(b"x", (host, port)).unwrap();
            let mut received = None;
            while received.is_none() {
                sockets.ready().await;
                sockets.receive(false, |_, ttl, _| received = Some(ttl));
            }
            assert!(received.flatten().is_some_and(|ttl| ttl > 0), "{host}, datagram {n}");
        }
    }
}

/// Starts one socket that answers for all loopback addresses, until it receives an empty datagram. Returns its port.
fn responder() -> (u16, std::thread::JoinHandle<()>) {
    let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
    let port = socket.local_addr().unwrap().port();
    let answer = move || {
        let mut device = crate::sim::SimAgent::new(crate::sim::AgentVersion::V2c);
        let mut buffer = [0; 2048];
        while let Ok((len, from)) = socket.recv_from(&mut buffer) {
            if len == 0 {
                return;
            }
            let answer = device.receive(&buffer[..len], Duration::ZERO).unwrap();
            socket.send_to(&answer, from).unwrap();
        }
    };
    (port, std::thread::spawn(answer))
}

#[tokio::test]
async fn burst_of_snmp_requests_and_the_requests_after_it_are_all_answered() {
    let (port, thread) = responder();
    let options = SnmpOptions { retries: 14, timeout: Duration::from_secs(1), ..short_timeout() };
    let snmp = Snmp::bind(options).await.unwrap();
    let public = Arc::new(Credential::v2c("public").unwrap());
    let peer = |n: u32| SocketAddr::from((std::net::Ipv4Addr::from(0x7f01_0000 + n), port));
    let ask = |n| snmp.request(peer(n), &public, SnmpRequest::Get(vec![sys_descr()]), RetryPolicy::Normal);

    for _ in 0..3 {
        let burst = futures::future::join_all((1..2_000).map(ask)).await;
        assert!(burst.iter().all(|answer| answer.as_ref().is_ok_and(|answer| text(answer) == "sim")));
        for n in 1..10 {
            assert_eq!(text(&ask(n).await.unwrap()), "sim");
        }
    }

    UdpSocket::bind("127.0.0.1:0").unwrap().send_to(&[], ("127.0.0.1", port)).unwrap();
    thread.join().unwrap();
}

/// Requests beyond the engine's window fail at once with `Busy`, and none of the others is lost.
#[tokio::test]
async fn snmp_requests_beyond_the_in_flight_limit_fail_with_busy() {
    let (port, thread) = responder();
    let options =
        SnmpOptions { window: 100, retries: 14, timeout: Duration::from_secs(1), ..short_timeout() };
    let snmp = Snmp::bind(options).await.unwrap();
    let public = Arc::new(Credential::v2c("public").unwrap());
    let peer = |n: u32| SocketAddr::from((std::net::Ipv4Addr::from(0x7f01_0000 + n), port));
    let ask = |n| snmp.request(peer(n), &public, SnmpRequest::Get(vec![sys_descr()]), RetryPolicy::Normal);

    let results = futures::future::join_all((1..=3_000).map(ask)).await;
    let busy = results.iter().filter(|answer| matches!(answer, Err(SnmpError::Busy))).count();
    assert_eq!((busy, results.iter().filter(|answer| answer.is_ok()).count()), (2_900, 100));

    UdpSocket::bind("127.0.0.1:0").unwrap().send_to(&[], ("127.0.0.1", port)).unwrap();
    thread.join().unwrap();
}
