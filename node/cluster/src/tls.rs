//! Certificates and TLS: a private CA, signing requests, pins, and TLS endpoints with a replaceable identity.
//!
//! This module is in the node's lowest layer and knows nothing of clusters. It uses only TLS 1.3 and the
//! `ring` provider. During a CA rotation the old CA can cross-sign the new one's key, so that a member that
//! knows only the old CA still accepts the new certificates.
//!
//! Invariant: no certificate is accepted unless it chains to a configured or pinned CA, except by
//! `Connector::unverified`. Only the public key
//! is taken from a signing request. A private key is never printed, and leaves this module only as PKCS#8
//! bytes: a node's key for its own file on that node, the CA's key to be sealed.

mod fixed_name;
mod trust;

use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::RwLock;
use quire_proto::id::Millis;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, SanType,
};
use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls13_signature};
use rustls::server::{NoServerSessionStorage, ParsedCertificate};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::time_provider::TimeProvider;
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, ServerConfig, SignatureScheme};
use rustls_pki_types::{
    CertificateDer, CertificateSigningRequestDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName, UnixTime,
};
use tokio::io::{AsyncRead, AsyncWrite};
use zeroize::Zeroizing;

use fixed_name::FixedName;
pub use trust::TrustStore;

/// The only application protocol is gRPC, on HTTP/2 (RFC 9113).
const ALPN_H2: &[u8] = b"h2";

/// A failure with certificates, keys or a handshake. Callers can only report it.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A certificate, key or signing request is malformed, or a key does not match its certificate.
    #[error("{what}: {reason}")]
    Material {
        /// The action that failed.
        what: &'static str,
        /// The error of the parser or signer.
        reason: String,
    },
    #[error("TLS handshake: {0}")]
    Handshake(#[from] std::io::Error),
    /// No trusted CA signed the server's certificate. Only [`Connector::connect_to_host`] reports this.
    #[error("invalid peer certificate: issued by `{issuer}`")]
    UnknownCa {
        /// The issuer's name, as the certificate gives it.
        issuer: String,
    },
}

fn material_error(what: &'static str) -> impl FnOnce(rcgen::Error) -> TlsError {
    move |reason| TlsError::Material { what, reason: reason.to_string() }
}

fn invalid_material(what: &'static str, reason: impl fmt::Display) -> TlsError {
    TlsError::Material { what, reason: reason.to_string() }
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(quire_proto::tls::provider())
}

/// SHA-256 of a certificate's DER. Join tokens carry it, and operators compare it.
pub fn pin(certificate_der: &[u8]) -> [u8; 32] {
    let digest = ring::digest::digest(&ring::digest::SHA256, certificate_der);
    let mut out = [0; 32];
    out.copy_from_slice(digest.as_ref());
    out
}

/// A P-256 key pair. Its `Debug` shows nothing.
pub struct TlsKeyPair(KeyPair);

impl fmt::Debug for TlsKeyPair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Key(..)")
    }
}

impl TlsKeyPair {
    /// A new key from the system's randomness.
    pub fn generate() -> Result<Self, TlsError> {
        KeyPair::generate().map(TlsKeyPair).map_err(material_error("generate a key"))
    }

    pub fn from_pkcs8(der: &[u8]) -> Result<Self, TlsError> {
        KeyPair::try_from(der).map(TlsKeyPair).map_err(material_error("read a private key"))
    }

    /// The private key as PKCS#8, to be written only to the key's own file.
    pub fn to_pkcs8(&self) -> Zeroizing<Vec<u8>> {
        Zeroizing::new(self.0.serialize_der())
    }

    /// A PKCS#10 request for this key. The signer ignores its subject.
    pub fn signing_request(&self, common_name: &str) -> Result<Vec<u8>, TlsError> {
        let mut params = CertificateParams::default();
        params.distinguished_name = distinguished_name(common_name);
        let request =
            params.serialize_request(&self.0).map_err(material_error("write a certificate request"))?;
        Ok(request.der().to_vec())
    }
}

fn distinguished_name(common_name: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, common_name);
    name
}

/// The names in a certificate. Names in the signing request are ignored.
#[derive(Clone, Debug)]
pub struct CertNames {
    /// Subject common name.
    pub common_name: String,
    /// Subject alternative DNS name, which a client checks.
    pub dns: String,
    /// Subject alternative URI, from which a server reads the peer's identity.
    pub uri: String,
}

/// A certificate authority with its key.
pub struct ClusterCa {
    certificate: CertificateDer<'static>,
    issuer: Issuer<'static, KeyPair>,
}

impl fmt::Debug for ClusterCa {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Authority({})", data_encoding::HEXLOWER.encode(&pin(&self.certificate)[..8]))
    }
}

impl ClusterCa {
    /// A new self-signed P-256 authority that may sign leaves only.
    pub fn generate(common_name: &str) -> Result<Self, TlsError> {
        let key = TlsKeyPair::generate()?.0;
        let params = ca_params(distinguished_name(common_name));
        let certificate = params.self_signed(&key).map_err(material_error("sign the CA certificate"))?;
        Ok(ClusterCa { certificate: certificate.into(), issuer: Issuer::new(params, key) })
    }

    /// Restores an authority from its certificate and PKCS#8 key.
    pub fn restore(certificate_der: &[u8], pkcs8: &[u8]) -> Result<Self, TlsError> {
        let certificate = CertificateDer::from(certificate_der.to_vec());
        let key = TlsKeyPair::from_pkcs8(pkcs8)?.0;
        let issuer =
            Issuer::from_ca_cert_der(&certificate, key).map_err(material_error("read the CA certificate"))?;
        Ok(ClusterCa { certificate, issuer })
    }

    /// The CA certificate, DER.
    pub fn certificate(&self) -> &[u8] {
        &self.certificate
    }

    /// The CA's key as PKCS#8. The caller must seal it before storing or sending it.
    pub fn private_key(&self) -> Zeroizing<Vec<u8>> {
        Zeroizing::new(self.issuer.key().serialize_der())
    }

    /// Certifies another CA's key under that CA's name, so that a peer that trusts only this CA can verify
    /// the other's certificates.
    pub fn cross_sign(&self, other: &ClusterCa, common_name: &str) -> Result<Vec<u8>, TlsError> {
        let params = ca_params(distinguished_name(common_name));
        let certificate = params.signed_by(other.issuer.key(), &self.issuer);
        Ok(certificate.map_err(material_error("sign the new CA's key"))?.der().to_vec())
    }

    /// Certifies the public key of a PKCS#10 request under `names`, for client and server use, valid until `until`.
    /// Fails if the request is malformed or not signed by its own key.
    pub fn sign(&self, request_der: &[u8], names: &CertNames, until: Millis) -> Result<Vec<u8>, TlsError> {
        let request = CertificateSigningRequestDer::from(request_der);
        let request = CertificateSigningRequestParams::from_der(&request)
            .map_err(material_error("read a certificate request"))?;

        let mut params = long_lived_params();
        params.not_after = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(until.0 / 1_000);
        params.distinguished_name = distinguished_name(&names.common_name);
        let to_name = |name: &str| name.try_into().map_err(material_error("write a certificate name"));
        params.subject_alt_names =
            vec![SanType::DnsName(to_name(&names.dns)?), SanType::URI(to_name(&names.uri)?)];
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;

        let certificate = params
            .signed_by(&request.public_key, &self.issuer)
            .map_err(material_error("sign a certificate"))?;
        Ok(certificate.der().to_vec())
    }
}

fn ca_params(name: DistinguishedName) -> CertificateParams {
    let mut params = long_lived_params();
    params.distinguished_name = name;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

/// Validity from 1970 to 2120. A CA is replaced by command, and an expiry date would only stop unattended
/// sites. Leaves also begin in 1970, so that a clock reset by an empty battery does not lock a node out.
fn long_lived_params() -> CertificateParams {
    let mut params = CertificateParams::default();
    params.not_before = rcgen::date_time_ymd(1970, 1, 1);
    params.not_after = rcgen::date_time_ymd(2120, 1, 1);
    params
}

/// A certificate with its key, replaceable while in use: new connections present the new one.
pub struct TlsIdentity {
    current: RwLock<Arc<CertifiedKey>>,
}

impl TlsIdentity {
    /// `chain` has the leaf first and then the CA, so that a peer with only a pin can find the CA. Fails if the key
    /// does not parse or does not belong to the leaf.
    pub fn new(chain: &[&[u8]], key: &TlsKeyPair) -> Result<Arc<Self>, TlsError> {
        Ok(Arc::new(TlsIdentity { current: RwLock::new(certified_key(chain, key)?) }))
    }

    /// Presents another certificate from the next connection on. After an error, the old one stays.
    pub fn replace(&self, chain: &[&[u8]], key: &TlsKeyPair) -> Result<(), TlsError> {
        let next = certified_key(chain, key)?;
        *self.current.write() = next;
        Ok(())
    }

    fn current(&self) -> Arc<CertifiedKey> {
        self.current.read().clone()
    }
}

fn certified_key(chain: &[&[u8]], key: &TlsKeyPair) -> Result<Arc<CertifiedKey>, TlsError> {
    let chain = chain.iter().map(|der| CertificateDer::from(der.to_vec())).collect();
    let key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(key.to_pkcs8().to_vec()));
    let key = rustls::crypto::ring::sign::any_supported_type(&key)
        .map_err(|reason| invalid_material("use a private key", reason))?;

    let certified = CertifiedKey::new(chain, key);
    match certified.keys_match() {
        Ok(()) | Err(rustls::Error::InconsistentKeys(rustls::InconsistentKeys::Unknown)) => {
            Ok(Arc::new(certified))
        }
        Err(reason) => Err(invalid_material("use a certificate with its key", reason)),
    }
}

/// The server side of TLS. A client's certificate must come from a trusted CA. The application decides whether a
/// client needs one, because a joining node has none yet.
#[derive(Clone)]
pub struct Acceptor {
    identity: Arc<TlsIdentity>,
    trust: Arc<TrustStore>,
}

impl Acceptor {
    /// Each connection uses the then current contents of `identity` and `trust`.
    pub fn new(identity: Arc<TlsIdentity>, trust: Arc<TrustStore>) -> Self {
        Acceptor { identity, trust }
    }

    pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
    ) -> Result<tokio_rustls::server::TlsStream<S>, TlsError> {
        let mut config = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(|reason| invalid_material("configure TLS", reason))?
            .with_client_cert_verifier(self.trust.current().clients.clone())
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(self.identity.current())));
        config.alpn_protocols = vec![ALPN_H2.to_vec()];
        // No session resumption, so that every connection presents the current identity.
        config.send_tls13_tickets = 0;
        config.session_storage = Arc::new(NoServerSessionStorage {});

        Ok(tokio_rustls::TlsAcceptor::from(Arc::new(config)).accept(stream).await?)
    }
}

/// The client side of TLS.
#[derive(Clone)]
pub struct Connector {
    identity: Option<Arc<TlsIdentity>>,
    servers: ServerTrust,
    ignore_expiry: bool,
}

/// A clock fixed at 1970, when all our certificates begin ([`long_lived_params`]), so that none has expired.
#[derive(Debug)]
struct UnixEpochClock;

impl TimeProvider for UnixEpochClock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(Duration::ZERO))
    }
}

/// How a server's certificate is verified.
#[derive(Clone)]
enum ServerTrust {
    Trusted(Arc<TrustStore>),
    Pinned([u8; 32]),
    Unverified,
}

impl Connector {
    /// Presents `identity`, if any, and verifies servers against `trust`. Each connection uses their then current
    /// contents.
    pub fn new(identity: Option<Arc<TlsIdentity>>, trust: Arc<TrustStore>) -> Self {
        Connector { identity, servers: ServerTrust::Trusted(trust), ignore_expiry: false }
    }

    /// A connector that trusts the same servers regardless of the time and presents no certificate. It is
    /// used to read other nodes' clocks.
    pub fn ignoring_expiry(&self) -> Self {
        Connector { identity: None, servers: self.servers.clone(), ignore_expiry: true }
    }

    /// Trusts a server whose chain ends in the CA with this [`pin`], and presents no certificate. The server's name is
    /// not checked, because a client with only a pin cannot know it.
    pub fn pinned(ca_pin: [u8; 32]) -> Self {
        Connector { identity: None, servers: ServerTrust::Pinned(ca_pin), ignore_expiry: false }
    }

    /// Accepts any certificate. The server must prove the cluster secret for the [`session_binding`] before the caller
    /// trusts it.
    pub(crate) fn unverified() -> Self {
        Connector { identity: None, servers: ServerTrust::Unverified, ignore_expiry: false }
    }

    /// Performs the handshake. The server's certificate must be valid for the DNS name `server_name`.
    pub async fn connect<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        server_name: &str,
        stream: S,
    ) -> Result<tokio_rustls::client::TlsStream<S>, TlsError> {
        self.handshake(parse_name(server_name)?, self.verifier(), stream).await
    }

    /// As [`Connector::connect`], but sends `host` as SNI, for proxies and load balancers that route by it.
    /// An IP address sends no SNI.
    pub async fn connect_to_host<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        host: &str,
        server_name: &str,
        stream: S,
    ) -> Result<tokio_rustls::client::TlsStream<S>, TlsError> {
        let name = parse_name(server_name)?;
        let sni = parse_name(host).unwrap_or_else(|_| name.clone());
        let verifier = Arc::new(FixedName { inner: self.verifier(), name, unknown_issuer: OnceLock::new() });

        self.handshake(sni, verifier.clone(), stream).await.map_err(|error| {
            match verifier.unknown_issuer.get() {
                Some(issuer) => TlsError::UnknownCa { issuer: issuer.clone() },
                None => error,
            }
        })
    }

    fn verifier(&self) -> Arc<dyn ServerCertVerifier> {
        match &self.servers {
            ServerTrust::Trusted(trust) => trust.current().servers.clone(),
            ServerTrust::Pinned(ca_pin) => Arc::new(PinnedCa { pin: Some(*ca_pin), provider: provider() }),
            ServerTrust::Unverified => Arc::new(PinnedCa { pin: None, provider: provider() }),
        }
    }

    async fn handshake<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        name: ServerName<'static>,
        verifier: Arc<dyn ServerCertVerifier>,
        stream: S,
    ) -> Result<tokio_rustls::client::TlsStream<S>, TlsError> {
        let builder = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(|reason| invalid_material("configure TLS", reason))?
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        let mut config = match &self.identity {
            Some(identity) => {
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity.current())))
            }
            None => builder.with_no_client_auth(),
        };

        config.alpn_protocols = vec![ALPN_H2.to_vec()];
        config.resumption = Resumption::disabled();
        if self.ignore_expiry {
            config.time_provider = Arc::new(UnixEpochClock);
        }

        Ok(tokio_rustls::TlsConnector::from(Arc::new(config)).connect(name, stream).await?)
    }
}

/// A value that only the two ends of one TLS session share (RFC 9266). A relayed connection has two different ones.
#[derive(Clone)]
pub(crate) struct SessionBinding(pub(crate) [u8; 32]);

/// `None` before the end of the handshake.
pub(crate) fn session_binding<Side>(session: &rustls::ConnectionCommon<Side>) -> Option<SessionBinding> {
    session.export_keying_material([0; 32], b"EXPORTER-Channel-Binding", None).ok().map(SessionBinding)
}

fn parse_name(name: &str) -> Result<ServerName<'static>, TlsError> {
    ServerName::try_from(name.to_owned())
        .map_err(|reason| invalid_material("check the server's name", reason))
}

/// Verifies a server's chain against the CA certificate in that chain that matches the pin.
#[derive(Debug)]
struct PinnedCa {
    /// `None` for [`Connector::unverified`].
    pin: Option<[u8; 32]>,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for PinnedCa {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let Some(ca_pin) = self.pin else { return Ok(ServerCertVerified::assertion()) };

        let unknown = rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer);
        // During a CA rotation, a cross-signed CA may stand between the pinned one and the server.
        let ca = intermediates.iter().find(|der| pin(der) == ca_pin).ok_or(unknown)?;
        let mut roots = RootCertStore::empty();
        roots.add(ca.clone().into_owned())?;

        rustls::client::verify_server_cert_signed_by_trust_anchor(
            &ParsedCertificate::try_from(end_entity)?,
            &roots,
            intermediates,
            now,
            self.provider.signature_verification_algorithms.all,
        )?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(rustls::Error::PeerIncompatible(rustls::PeerIncompatible::Tls12NotOffered))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, cert, dss, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

/// The fields of a certificate that matter for verifying it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertInfo {
    /// Start of its validity.
    pub from: Millis,
    /// End of its validity.
    pub until: Millis,
    /// DER of the signer's name. In a root certificate it equals `subject`.
    pub issuer: Vec<u8>,
    /// DER of its own name.
    pub subject: Vec<u8>,
    /// DER of its public key.
    pub public_key: Vec<u8>,
}

/// Parses the first certificate in `der` and returns it with the remaining bytes; `None` if there is none.
pub fn parse_cert(der: &[u8]) -> Option<(CertInfo, &[u8])> {
    use x509_parser::prelude::{FromDer, X509Certificate};

    let (rest, certificate) = X509Certificate::from_der(der).ok()?;
    let millis = |seconds: i64| Millis(u64::try_from(seconds).unwrap_or(0).saturating_mul(1_000));
    let info = CertInfo {
        from: millis(certificate.validity().not_before.timestamp()),
        until: millis(certificate.validity().not_after.timestamp()),
        issuer: certificate.issuer().as_raw().to_vec(),
        subject: certificate.subject().as_raw().to_vec(),
        public_key: certificate.public_key().raw.to_vec(),
    };
    Some((info, rest))
}

/// The first URI among a certificate's subject alternative names.
pub fn uri_of(certificate_der: &[u8]) -> Option<String> {
    use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};
    let (_, certificate) = X509Certificate::from_der(certificate_der).ok()?;
    let names = certificate.subject_alternative_name().ok()??;
    names.value.general_names.iter().find_map(|name| match name {
        GeneralName::URI(uri) => Some((*uri).to_owned()),
        _ => None,
    })
}

#[cfg(test)]
mod tests;
