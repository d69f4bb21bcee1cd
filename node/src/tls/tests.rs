//! Tests of TLS handshakes, CA pins, certificate expiry and identity replacement.

use super::*;

/// Long after these tests.
const FAR_FUTURE: Millis = Millis(4_000_000_000_000);

fn trust(authority: &[u8]) -> Arc<TrustStore> {
    TrustStore::new(&[authority]).unwrap()
}

struct TestPeer {
    ca: Vec<u8>,
    identity: Arc<TlsIdentity>,
    leaf: Vec<u8>,
}

fn end(authority: &ClusterCa, node: u64) -> TestPeer {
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

/// True when both ends agreed and the client presented a certificate.
async fn handshake(acceptor: Acceptor, connector: Connector, name: &str) -> Result<bool, TlsError> {
    let (near, far) = tokio::io::duplex(64 * 1024);
    let (server, client) = tokio::join!(acceptor.accept(near), connector.connect(name, far));
    let server = server?;
    client?;
    Ok(server.get_ref().1.peer_certificates().is_some())
}

#[tokio::test]
async fn both_ends_know_each_other_by_the_same_authority() {
    let authority = ClusterCa::generate("site").unwrap();
    let (one, two) = (end(&authority, 1), end(&authority, 2));
    let acceptor = Acceptor::new(one.identity.clone(), trust(&one.ca));
    let connector = Connector::new(Some(two.identity.clone()), trust(&two.ca));
    assert!(handshake(acceptor.clone(), connector.clone(), "node-1.quire").await.unwrap());
    assert!(handshake(acceptor, connector, "node-3.quire").await.is_err());
    assert_eq!(uri_of(&two.leaf).as_deref(), Some("quire://00/node/2"));
}

#[tokio::test]
async fn nothing_older_than_tls_1_3_is_spoken() {
    let authority = ClusterCa::generate("site").unwrap();
    let one = end(&authority, 1);
    let agrees = async |version| {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(one.ca.clone().into()).unwrap();
        let config =
            rustls::ClientConfig::builder_with_provider(rustls::crypto::ring::default_provider().into());
        let config = config.with_protocol_versions(&[version]).unwrap().with_root_certificates(roots);
        let client = tokio_rustls::TlsConnector::from(Arc::new(config.with_no_client_auth()));
        let (near, far) = tokio::io::duplex(64 * 1024);
        let acceptor = Acceptor::new(one.identity.clone(), trust(&one.ca));
        let (server, _) =
            tokio::join!(acceptor.accept(near), client.connect("node-1.quire".try_into().unwrap(), far));
        server.is_ok()
    };
    assert!(agrees(&rustls::version::TLS13).await);
    assert!(!agrees(&rustls::version::TLS12).await);
}

#[tokio::test]
async fn another_authoritys_certificate_is_refused() {
    let (ours, theirs) = (ClusterCa::generate("a").unwrap(), ClusterCa::generate("b").unwrap());
    let (one, foreign) = (end(&ours, 1), end(&theirs, 2));
    let acceptor = Acceptor::new(one.identity.clone(), trust(&one.ca));
    let connector = Connector::new(Some(foreign.identity), trust(&one.ca));
    assert!(handshake(acceptor, connector, "node-1.quire").await.is_err());
}

#[tokio::test]
async fn a_pin_accepts_its_own_authority_alone() {
    let (ours, theirs) = (ClusterCa::generate("a").unwrap(), ClusterCa::generate("b").unwrap());
    let one = end(&ours, 1);
    let acceptor = Acceptor::new(one.identity.clone(), trust(&one.ca));
    let right = Connector::pinned(pin(ours.certificate()));
    assert!(!handshake(acceptor.clone(), right, "any.quire").await.unwrap());
    let wrong = Connector::pinned(pin(theirs.certificate()));
    assert!(handshake(acceptor, wrong, "any.quire").await.is_err());
}

#[tokio::test]
async fn a_chain_that_only_shows_the_pinned_authority_is_refused() {
    // The impostor appends the real CA to a leaf of its own.
    let (ours, theirs) = (ClusterCa::generate("a").unwrap(), ClusterCa::generate("b").unwrap());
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
async fn a_replaced_identity_is_presented_from_then_on() {
    let (old, new) = (ClusterCa::generate("a").unwrap(), ClusterCa::generate("b").unwrap());
    let one = end(&old, 1);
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
async fn a_certificate_that_has_ended_is_good_enough_to_ask_for_the_time() {
    let authority = ClusterCa::generate("a").unwrap();
    let key = TlsKeyPair::generate().unwrap();
    let names =
        CertNames { common_name: "x".into(), dns: "node-1.quire".into(), uri: "quire://00/node/1".into() };
    let leaf = authority.sign(&key.signing_request("x").unwrap(), &names, Millis(86_400_000)).unwrap();
    let identity = TlsIdentity::new(&[&leaf, authority.certificate()], &key).unwrap();
    let acceptor = Acceptor::new(identity, trust(authority.certificate()));
    let connector = Connector::new(None, trust(authority.certificate()));
    let ended = handshake(acceptor.clone(), connector.clone(), "node-1.quire").await.unwrap_err().to_string();
    assert!(ended.contains("CertificateExpired"), "{ended}");
    assert!(!handshake(acceptor.clone(), connector.ignoring_expiry(), "node-1.quire").await.unwrap());
    let foreign = Connector::new(None, trust(ClusterCa::generate("b").unwrap().certificate()));
    assert!(handshake(acceptor, foreign.ignoring_expiry(), "node-1.quire").await.is_err());
}

#[test]
fn a_leaf_counts_until_its_end_also_on_connections_that_stand() {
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
    assert!(trust.verifies(&chain, Millis(0)), "a clock without a battery begins here");
}

#[test]
fn a_key_that_is_not_the_certificates_is_refused() {
    let authority = ClusterCa::generate("a").unwrap();
    let key = TlsKeyPair::generate().unwrap();
    let names = CertNames { common_name: "x".into(), dns: "x.quire".into(), uri: "quire://00/node/1".into() };
    let leaf = authority.sign(&key.signing_request("x").unwrap(), &names, FAR_FUTURE).unwrap();
    assert!(TlsIdentity::new(&[&leaf], &TlsKeyPair::generate().unwrap()).is_err());
}

#[test]
fn an_authority_survives_being_stored() {
    let authority = ClusterCa::generate("a").unwrap();
    let restored = ClusterCa::restore(authority.certificate(), &authority.private_key()).unwrap();
    let names = CertNames { common_name: "x".into(), dns: "x.quire".into(), uri: "quire://00/node/9".into() };
    let leaf = restored
        .sign(&TlsKeyPair::generate().unwrap().signing_request("x").unwrap(), &names, FAR_FUTURE)
        .unwrap();
    assert_eq!(uri_of(&leaf).as_deref(), Some("quire://00/node/9"));
    assert!(restored.sign(b"no request", &names, FAR_FUTURE).is_err());
}
