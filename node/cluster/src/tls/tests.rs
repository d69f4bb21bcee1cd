//! Tests of TLS handshakes, CA pins, certificate expiry and identity replacement.

use super::*;

const FAR_FUTURE: Millis = Millis(4_000_000_000_000);

fn trust(authority: &[u8]) -> Arc<TrustStore> {
    TrustStore::new(&[authority]).unwrap()
}

struct TestPeer {
    ca: Vec<u8>,
    identity: Arc<TlsIdentity>,
    leaf: Vec<u8>,
}

fn test_peer(authority: &ClusterCa, node: u64) -> TestPeer {
    let key = TlsKeyPair::generate().unwrap();
    let names = CertNames {
        common_name: "ignored".into(),
        dns: format!("node-{node}.quire"),
        uri: format!("quire://00/node/{node}"),
    };

    let leaf = authority.sign(&key.signing_request("whatever it says").unwrap(), &names, FAR_FUTURE).unwrap();
    let ca = authority.certificate().to_vec();
    TestPeer { identity: TlsIdentity::new(&[&leaf, &ca], &key).unwrap(), ca, leaf }
}

/// Runs a handshake in memory. On success, returns whether the client presented a certificate.
async fn handshake(acceptor: Acceptor, connector: Connector, name: &str) -> Result<bool, TlsError> {
    let (server_io, client_io) = tokio::io::duplex(64 * 1024);
    let (server, client) = tokio::join!(acceptor.accept(server_io), connector.connect(name, client_io));
    let server = server?;
    client?;
    Ok(server.get_ref().1.peer_certificates().is_some())
}

#[tokio::test]
async fn tls_peers_of_one_ca_authenticate_each_other_and_check_the_server_name() {
    let authority = ClusterCa::generate("site").unwrap();
    let one = test_peer(&authority, 1);
    let two = test_peer(&authority, 2);
    let acceptor = Acceptor::new(one.identity.clone(), trust(&one.ca));
    let connector = Connector::new(Some(two.identity.clone()), trust(&two.ca));

    assert!(handshake(acceptor.clone(), connector.clone(), "node-1.quire").await.unwrap());
    assert!(handshake(acceptor, connector, "node-3.quire").await.is_err());
    assert_eq!(uri_of(&two.leaf).as_deref(), Some("quire://00/node/2"));
}

#[tokio::test]
async fn server_accepts_tls_1_3_and_refuses_tls_1_2() {
    let authority = ClusterCa::generate("site").unwrap();
    let one = test_peer(&authority, 1);
    let is_accepted = async |version| {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(one.ca.clone().into()).unwrap();
        let config = rustls::ClientConfig::builder_with_provider(quire_proto::tls::provider().into());
        let config = config.with_protocol_versions(&[version]).unwrap().with_root_certificates(roots);
        let client = tokio_rustls::TlsConnector::from(Arc::new(config.with_no_client_auth()));

        let (server_io, client_io) = tokio::io::duplex(64 * 1024);
        let acceptor = Acceptor::new(one.identity.clone(), trust(&one.ca));
        let (server, _) = tokio::join!(
            acceptor.accept(server_io),
            client.connect("node-1.quire".try_into().unwrap(), client_io)
        );
        server.is_ok()
    };

    assert!(is_accepted(&rustls::version::TLS13).await);
    assert!(!is_accepted(&rustls::version::TLS12).await);
}

#[tokio::test]
async fn client_certificate_from_another_ca_is_refused() {
    let ours = ClusterCa::generate("a").unwrap();
    let theirs = ClusterCa::generate("b").unwrap();
    let one = test_peer(&ours, 1);
    let foreign = test_peer(&theirs, 2);
    let acceptor = Acceptor::new(one.identity.clone(), trust(&one.ca));
    let connector = Connector::new(Some(foreign.identity), trust(&one.ca));

    assert!(handshake(acceptor, connector, "node-1.quire").await.is_err());
}

#[tokio::test]
async fn pinned_connector_accepts_only_the_pinned_ca() {
    let ours = ClusterCa::generate("a").unwrap();
    let theirs = ClusterCa::generate("b").unwrap();
    let one = test_peer(&ours, 1);
    let acceptor = Acceptor::new(one.identity.clone(), trust(&one.ca));

    let right = Connector::pinned(pin(ours.certificate()));
    assert!(!handshake(acceptor.clone(), right, "any.quire").await.unwrap());

    let wrong = Connector::pinned(pin(theirs.certificate()));
    assert!(handshake(acceptor, wrong, "any.quire").await.is_err());
}

#[tokio::test]
async fn pinned_connector_refuses_a_leaf_that_the_pinned_ca_did_not_sign() {
    let ours = ClusterCa::generate("a").unwrap();
    let theirs = ClusterCa::generate("b").unwrap();

    // The impostor appends the real CA to a leaf of its own.
    let key = TlsKeyPair::generate().unwrap();
    let names =
        CertNames { common_name: "x".into(), dns: "node-1.quire".into(), uri: "quire://00/node/1".into() };
    let leaf = theirs.sign(&key.signing_request("x").unwrap(), &names, FAR_FUTURE).unwrap();
    let identity = TlsIdentity::new(&[&leaf, ours.certificate()], &key).unwrap();

    let acceptor = Acceptor::new(identity, trust(ours.certificate()));
    let connector = Connector::pinned(pin(ours.certificate()));
    assert!(handshake(acceptor, connector, "node-1.quire").await.is_err());
}

#[tokio::test]
async fn replaced_tls_certificate_is_presented_on_the_next_connection() {
    let old = ClusterCa::generate("a").unwrap();
    let new = ClusterCa::generate("b").unwrap();
    let one = test_peer(&old, 1);
    let acceptor = Acceptor::new(one.identity.clone(), trust(&one.ca));
    let connector = Connector::new(None, trust(new.certificate()));
    assert!(handshake(acceptor.clone(), connector.clone(), "node-1.quire").await.is_err());

    let key = TlsKeyPair::generate().unwrap();
    let names =
        CertNames { common_name: "x".into(), dns: "node-1.quire".into(), uri: "quire://00/node/1".into() };
    let leaf = new.sign(&key.signing_request("x").unwrap(), &names, FAR_FUTURE).unwrap();
    one.identity.replace(&[&leaf, new.certificate()], &key).unwrap();

    assert!(handshake(acceptor, connector, "node-1.quire").await.is_ok());
}

#[tokio::test]
async fn tls_connector_ignoring_expiry_accepts_an_expired_certificate_but_not_another_ca() {
    let authority = ClusterCa::generate("a").unwrap();
    let key = TlsKeyPair::generate().unwrap();
    let names =
        CertNames { common_name: "x".into(), dns: "node-1.quire".into(), uri: "quire://00/node/1".into() };
    let leaf = authority.sign(&key.signing_request("x").unwrap(), &names, Millis(86_400_000)).unwrap();
    let identity = TlsIdentity::new(&[&leaf, authority.certificate()], &key).unwrap();
    let acceptor = Acceptor::new(identity, trust(authority.certificate()));
    let connector = Connector::new(None, trust(authority.certificate()));

    let error = handshake(acceptor.clone(), connector.clone(), "node-1.quire").await.unwrap_err().to_string();
    assert!(error.contains("CertificateExpired"), "{error}");
    assert!(!handshake(acceptor.clone(), connector.ignoring_expiry(), "node-1.quire").await.unwrap());

    let foreign = Connector::new(None, trust(ClusterCa::generate("b").unwrap().certificate()));
    assert!(handshake(acceptor, foreign.ignoring_expiry(), "node-1.quire").await.is_err());
}

#[test]
fn trust_store_verifies_a_leaf_from_1970_until_it_expires() {
    let authority = ClusterCa::generate("a").unwrap();
    let key = TlsKeyPair::generate().unwrap();
    let names = CertNames { common_name: "x".into(), dns: "x.quire".into(), uri: "quire://00/node/1".into() };
    let now = crate::clock::now();
    let end = Millis(now.0 / 1_000 * 1_000 + 60_000);
    let chain =
        [CertificateDer::from(authority.sign(&key.signing_request("x").unwrap(), &names, end).unwrap())];
    let trust = trust(authority.certificate());

    assert!(trust.verifies(&chain, now) && trust.verifies(&chain, end));
    assert!(!trust.verifies(&chain, Millis(end.0 + 1_000)));
    assert!(trust.verifies(&chain, Millis(0)), "a clock with an empty battery starts here");
}

#[test]
fn tls_identity_refuses_a_key_that_does_not_match_its_certificate() {
    let authority = ClusterCa::generate("a").unwrap();
    let key = TlsKeyPair::generate().unwrap();
    let names = CertNames { common_name: "x".into(), dns: "x.quire".into(), uri: "quire://00/node/1".into() };
    let leaf = authority.sign(&key.signing_request("x").unwrap(), &names, FAR_FUTURE).unwrap();

    assert!(TlsIdentity::new(&[&leaf], &TlsKeyPair::generate().unwrap()).is_err());
}

#[test]
fn restored_ca_signs_valid_requests_and_refuses_garbage() {
    let authority = ClusterCa::generate("a").unwrap();
    let restored = ClusterCa::restore(authority.certificate(), &authority.private_key()).unwrap();

    let names = CertNames { common_name: "x".into(), dns: "x.quire".into(), uri: "quire://00/node/9".into() };
    let leaf = restored
        .sign(&TlsKeyPair::generate().unwrap().signing_request("x").unwrap(), &names, FAR_FUTURE)
        .unwrap();
    assert_eq!(uri_of(&leaf).as_deref(), Some("quire://00/node/9"));
    assert!(restored.sign(b"no request", &names, FAR_FUTURE).is_err());
}
