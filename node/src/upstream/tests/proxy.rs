//! Tests of the route to the Web Admin through a proxy that refuses, or that leads to a broken server.

use std::net::{IpAddr, SocketAddr, TcpListener};
use std::time::Duration;

use quire_cluster::net::proxy::HttpProxy;
use quire_cluster::net::{dns, route};
use quire_cluster::test_support::init;
use quire_cluster::tls::{Acceptor, CertNames, ClusterCa, Connector, TlsIdentity, TlsKeyPair, TrustStore};
use quire_test_support::passed_in_own_process;
use quire_test_support::proxy::ProxyMock;

const URL: &str = "https://admin.invalid";

/// Starts a server that completes the Web Admin's handshake. Returns its address, and a connector that trusts it.
async fn start_web_admin() -> (SocketAddr, Connector) {
    quire_proto::tls::install_provider();
    let ca = ClusterCa::generate("Quire Web Admin").unwrap();
    let key = TlsKeyPair::generate().unwrap();
    let name = route::SERVER_NAME;
    let names = CertNames { common_name: name.into(), dns: name.into(), uri: format!("https://{name}") };
    let until = "2100-01-01T00:00:00Z".parse().unwrap();
    let leaf = ca.sign(&key.signing_request(name).unwrap(), &names, until).unwrap();
    let trusted = || TrustStore::new(&[ca.certificate()]).unwrap();
    let acceptor = Acceptor::new(TlsIdentity::new(&[&leaf, ca.certificate()], &key).unwrap(), trusted());

    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            drop(tokio::time::timeout(Duration::from_secs(20), acceptor.accept(stream)).await);
        }
    });
    (address, Connector::new(None, trusted()))
}

/// Gives a name the addresses 127.0.0.1 and 127.0.0.2, in this order.
fn give_two_addresses(dir: &tempfile::TempDir, name: &str) {
    let cache = serde_json::json!({name: ["127.0.0.1", "127.0.0.2"]});
    std::fs::write(dir.path().join("dns-cache.json"), cache.to_string()).unwrap();
    dns::persist_in(dir.path());
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_proxy_password_is_sent_twice_and_again_once_the_proxy_is_set() {
    let (_, connector) = start_web_admin().await;
    let dir = tempfile::TempDir::new().unwrap();
    let cluster = init(&dir, "n1").await;
    let mock = ProxyMock::start("127.0.0.1:0", |_| Err(407)).unwrap();
    let proxy = HttpProxy::parse(&format!("ann:outdated@{}", mock.address)).unwrap();

    for sent in [2, 4] {
        cluster.set_upstream_proxy(Some(&proxy), "test").await.unwrap();
        let mut why = String::new();
        for _ in 0..5 {
            let stored = cluster.upstream_proxy().unwrap();
            why = route::open(URL, &connector, stored.as_ref()).await.err().unwrap();
        }

        assert_eq!(mock.targets().len(), sent);
        assert!(why.contains("answers 407") && why.contains("every 30 minutes"), "{why}");
    }

    // `quire proxy set` tests the proxy as it was typed.
    assert!(route::open(URL, &connector, Some(&proxy)).await.is_err());
    assert_eq!(mock.targets().len(), 5);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn proxy_address_that_opens_no_tunnel_is_tried_last() {
    if passed_in_own_process() {
        return;
    }
    let (admin, connector) = start_web_admin().await;
    let dir = tempfile::TempDir::new().unwrap();
    give_two_addresses(&dir, "proxy.invalid");
    let broken = ProxyMock::start("127.0.0.1:0", |_| Err(503)).unwrap();
    let port = broken.address.port();
    let _healthy = ProxyMock::start((IpAddr::from([127, 0, 0, 2]), port), move |_| Ok(admin)).unwrap();
    let proxy = HttpProxy::parse(&format!("proxy.invalid:{port}")).unwrap();

    drop(route::open(URL, &connector, Some(&proxy)).await);

    assert_eq!(route::open(URL, &connector, Some(&proxy)).await.err(), None);
    assert_eq!(broken.targets().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn proxy_is_asked_for_the_web_admins_other_address_if_its_first_server_fails() {
    if passed_in_own_process() {
        return;
    }
    let (healthy, connector) = start_web_admin().await;
    let dir = tempfile::TempDir::new().unwrap();
    give_two_addresses(&dir, "admin.invalid");
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let without_handshake = listener.local_addr().unwrap();
    std::thread::spawn(move || listener.incoming().for_each(drop));

    for (first, is_reached) in [(Ok(without_handshake), true), (Err(504), true), (Err(403), false)] {
        let route = move |target: &str| if target == "127.0.0.2:443" { Ok(healthy) } else { first };
        let mock = ProxyMock::start("127.0.0.1:0", route).unwrap();
        let proxy = HttpProxy::parse(&mock.address.to_string()).unwrap();

        let opened = route::open(URL, &connector, Some(&proxy)).await;

        assert_eq!(opened.is_ok(), is_reached, "{first:?}: {:?}", mock.targets());
        assert_eq!(mock.targets()[0], "admin.invalid:443");
    }

    // Here the first server fails only after its handshake.
    let mock = ProxyMock::start("127.0.0.1:0", move |_| Ok(healthy)).unwrap();
    let proxy = HttpProxy::parse(&mock.address.to_string()).unwrap();
    for after_session in [route::prefer_next_address, route::prefer_next_address, route::prefer_name] {
        after_session();
        assert_eq!(route::open(URL, &connector, Some(&proxy)).await.err(), None);
    }
    assert_eq!(mock.targets(), ["127.0.0.2:443", "127.0.0.1:443", "admin.invalid:443"]);
}
