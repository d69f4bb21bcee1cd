//! The Web Admin's certificate authority, its server certificate, and the client certificates of sites.
//!
//! Private keys are generated here, are handed only to rustls, and are never printed. A certificate only
//! identifies a site and node; the store decides whether they are still authorised.

use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::sync::Arc;

use anyhow::Context as _;
use quire_proto::id::Millis;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, SanType,
};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, CertificateSigningRequestDer, PrivateKeyDer, PrivatePkcs8KeyDer};

use crate::secret;

/// The name in the server's certificate. Clients expect it, whatever address they connect to and send as SNI.
pub const SERVER_NAME: &str = "quire-admin";

/// How long a site's certificate is valid.
pub(crate) const CERTIFICATE_DAYS: i64 = 5 * 365;

/// Size limit of a request. One for a P-256 key has about 300 bytes, one for 4096-bit RSA about 1,200.
const MAX_CSR_BYTES: usize = 4096;

/// The site and node that a client certificate names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SiteIdentity {
    /// The site's id, not its name.
    pub site: String,
    pub node: u64,
}

/// Why a certificate request was rejected.
#[derive(Debug, thiserror::Error)]
pub enum CsrError {
    #[error("the certificate request of node {0} is longer than {MAX_CSR_BYTES} bytes")]
    TooLong(u64),
    /// Not PKCS#10, an unknown key type, or not signed by its own key.
    #[error("the certificate request of node {0} is not valid: {1}")]
    Invalid(u64, rcgen::Error),
    /// The node id is 0, which names no node.
    #[error("a certificate request names no node")]
    NoNode,
}

/// The Web Admin's certificate authority. It also issues the server certificate.
pub struct AdminCa {
    certificate: CertificateDer<'static>,
    issuer: Issuer<'static, KeyPair>,
}

impl std::fmt::Debug for AdminCa {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Authority").field("pin", &self.pin()).finish_non_exhaustive()
    }
}

impl AdminCa {
    /// Loads `ca.pem` from a data directory. Creates the directory and the file on first use.
    pub fn open(dir: &Path, now: Millis) -> anyhow::Result<Self> {
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(dir)
            .with_context(|| format!("create the data directory {}", dir.display()))?;

        let path = dir.join("ca.pem");
        // The lock ensures that two processes that start for the first time at once create only one authority.
        let lock = open_private(&dir.join("setup.lock"))?;
        lock.lock().context("lock setup.lock")?;
        if !path.try_exists().with_context(|| format!("look for {}", path.display()))? {
            write_private(&path, &generate_ca_pem(now).context("make a certificate authority")?)?;
        }

        let pem = fs::read(&path).with_context(|| format!("read {}", path.display()))?;
        Self::from_pem(&pem).with_context(|| format!("{} is damaged", path.display()))
    }

    fn from_pem(pem: &[u8]) -> anyhow::Result<Self> {
        let certificate = CertificateDer::from_pem_slice(pem).context("read the certificate")?;
        let key = PrivateKeyDer::from_pem_slice(pem).context("read the private key")?;
        let key = KeyPair::try_from(&key).context("use the private key")?;
        let issuer = Issuer::from_ca_cert_der(&certificate, key).context("use the certificate")?;
        Ok(AdminCa { certificate, issuer })
    }

    /// The SHA-256 of the CA certificate in DER, as `sha256:<hex>`. A site pins it before its first call.
    pub fn pin(&self) -> String {
        format!("sha256:{}", data_encoding::HEXLOWER.encode(&secret::sha256(&self.certificate)))
    }

    /// A secret for `purpose`, the same on all servers that share this authority.
    pub(crate) fn derive_secret(&self, purpose: &str) -> Vec<u8> {
        let key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, self.issuer.key().serialized_der());
        ring::hmac::sign(&key, purpose.as_bytes()).as_ref().to_vec()
    }

    pub fn certificate(&self) -> &CertificateDer<'static> {
        &self.certificate
    }

    /// Checks that a request is signed by the key that it carries. Its subject and extensions are ignored:
    /// only the Web Admin decides what goes into a certificate.
    pub fn verify_csr(&self, node: u64, csr: &[u8]) -> Result<VerifiedCsr, CsrError> {
        if node == 0 {
            return Err(CsrError::NoNode);
        }
        if csr.len() > MAX_CSR_BYTES {
            return Err(CsrError::TooLong(node));
        }

        let csr = CertificateSigningRequestDer::from(csr.to_vec());
        let parsed = CertificateSigningRequestParams::from_der(&csr)
            .map_err(|error| CsrError::Invalid(node, error))?;
        Ok(VerifiedCsr { node, key: parsed.public_key })
    }

    /// Issues a client certificate for one node of a site. It fails only if this authority is broken.
    pub fn sign(&self, request: &VerifiedCsr, site: &str, now: Millis) -> anyhow::Result<Vec<u8>> {
        let node = request.node;
        let mut params =
            leaf_params(now, &format!("site={site} node={node}"), ExtendedKeyUsagePurpose::ClientAuth);
        let uri = format!("quire://site/{site}/node/{node}");
        params.subject_alt_names = vec![SanType::URI(uri.try_into().context("write the site's URI")?)];

        let certificate = params.signed_by(&request.key, &self.issuer).context("sign a certificate")?;
        Ok(certificate.der().to_vec())
    }

    /// The server's TLS configuration: TLS 1.3 and `h2`. A client certificate of this authority is optional, because
    /// an enrolling site has none yet. Creates `server.key` in `dir` on first use.
    pub fn server_config(&self, dir: &Path, now: Millis) -> anyhow::Result<Arc<ServerConfig>> {
        let (chain, key) = self.server_certificate(dir, now).context("make the server certificate")?;

        let provider = Arc::new(quire_proto::tls::provider());
        let mut roots = RootCertStore::empty();
        roots.add(self.certificate.clone()).context("add the Web Admin's CA to the trusted roots")?;
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider))
            .allow_unauthenticated()
            .build()
            .context("build the verifier of client certificates")?;

        let mut config = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .context("choose TLS 1.3")?
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain, key)
            .context("use the server certificate")?;
        config.alpn_protocols = vec![b"h2".to_vec()];
        // A resumed session would carry the certificate of an earlier one.
        config.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Arc::new(config))
    }

    /// Returns the server's chain and key. The key is kept on disk, and the certificate is issued anew at every start,
    /// so it never expires while clients pin the CA.
    fn server_certificate(
        &self,
        dir: &Path,
        now: Millis,
    ) -> anyhow::Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)> {
        let path = dir.join("server.key");
        if !path.try_exists().with_context(|| format!("look for {}", path.display()))? {
            write_private(&path, &KeyPair::generate()?.serialize_pem())?;
        }
        let pem = fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
        let key = KeyPair::from_pem(&pem).with_context(|| format!("{} is damaged", path.display()))?;

        let mut params = leaf_params(now, SERVER_NAME, ExtendedKeyUsagePurpose::ServerAuth);
        params.subject_alt_names = vec![SanType::DnsName(SERVER_NAME.try_into()?)];
        // A site whose clock is behind can still connect, so that this server can report the wrong clock.
        params.not_before = rcgen::date_time_ymd(1970, 1, 1);
        // No expiry (RFC 5280 section 4.1.2.5): the certificate is issued only at the start, when the clock may not be
        // set yet, and its key never changes.
        params.not_after = rcgen::date_time_ymd(9999, 12, 31);

        let certificate = params.signed_by(&key, &self.issuer)?;
        let chain = vec![certificate.der().clone(), self.certificate.clone()];
        Ok((chain, PrivatePkcs8KeyDer::from(key.serialize_der()).into()))
    }
}

/// A certificate request with a valid signature.
#[derive(Debug)]
pub struct VerifiedCsr {
    pub node: u64,
    key: rcgen::PublicKey,
}

/// Reads the site and node from a caller's client certificate. rustls has already checked its chain and dates.
pub fn identity(certificate: &CertificateDer<'_>) -> Option<SiteIdentity> {
    let (_, certificate) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let names = certificate.subject_alternative_name().ok()??;
    names.value.general_names.iter().find_map(|name| match name {
        x509_parser::extensions::GeneralName::URI(uri) => {
            let (site, node) = uri.strip_prefix("quire://site/")?.split_once("/node/")?;
            Some(SiteIdentity { site: site.to_owned(), node: node.parse().ok()? })
        }
        _ => None,
    })
}

fn generate_ca_pem(now: Millis) -> anyhow::Result<String> {
    let key = KeyPair::generate()?;
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, "Quire Web Admin");
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    set_validity(&mut params, now, 30 * 365);

    let certificate = params.self_signed(&key)?;
    Ok(format!("{}{}", certificate.pem(), key.serialize_pem()))
}

fn leaf_params(now: Millis, name: &str, usage: ExtendedKeyUsagePurpose) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::ExplicitNoCa;
    params.use_authority_key_identifier_extension = true;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![usage];
    // A site's leader renews the certificate with a SignRequest long before it expires.
    set_validity(&mut params, now, CERTIFICATE_DAYS);
    params
}

/// Makes a certificate valid from yesterday, for clocks that run behind, until `days` from now.
fn set_validity(params: &mut CertificateParams, now: Millis, days: i64) {
    let now_s = i64::try_from(now.0 / 1000).unwrap_or(0);
    let date = |days: i64| {
        let at = jiff::Timestamp::from_second(now_s.saturating_add(days * 86_400));
        let date =
            at.unwrap_or(jiff::Timestamp::UNIX_EPOCH).to_zoned_datetime(jiff::tz::TimeZone::UTC).date();
        let part = |n: i8| u8::try_from(n).unwrap_or(1);
        rcgen::date_time_ymd(i32::from(date.year()), part(date.month()), part(date.day()))
    };

    params.not_before = date(-1);
    params.not_after = date(days);
}

/// Opens a file for writing. If it is missing, creates it with access for its owner only.
pub(crate) fn open_private(path: &Path) -> anyhow::Result<fs::File> {
    fs::OpenOptions::new()
        .create(true)
        .truncate(false)
        .write(true)
        .mode(0o600)
        .open(path)
        .with_context(|| format!("open {}", path.display()))
}

/// Writes a file atomically, with access for its owner only.
pub fn write_private(path: &Path, text: &str) -> anyhow::Result<()> {
    let draft = path.with_extension("draft");
    let write = || -> io::Result<()> {
        let _ = fs::remove_file(&draft);
        let mut file = fs::OpenOptions::new().create_new(true).write(true).mode(0o600).open(&draft)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&draft, path)
    };
    write().with_context(|| format!("write {}", path.display()))
}
