//! TLS to PostgreSQL, with the meaning that libpq gives to `sslmode` and `sslrootcert`.
//!
//! sqlx trusts the system's authorities in addition to those of `sslrootcert`, so any public certificate would pass
//! `verify-ca`. It also refuses X.509 version 1 certificates, and cannot be given a connected stream. With a root file
//! or a version 1 certificate, this module therefore opens the TLS connection itself, and relays the driver's traffic
//! to it from an abstract Unix socket that admits only this process.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::future::BoxFuture;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{
    WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
    verify_tls13_signature_with_raw_key,
};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use sqlx::Error;
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use sqlx_core::Url;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UnixListener};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use x509_parser::prelude::{X509Certificate, X509Version};

use crate::database::url::{SYSTEM_ROOTS, parameter, setting};
use crate::secret;

/// The message `SSLRequest`: its length and its code.
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];
const VERSION_1_HAS_NO_NAME: &str = "the server's certificate is of version 1, which cannot name a host: issue one with a \
    subjectAltName, or use `sslmode=verify-ca` with `sslrootcert=FILE`";
/// The SQLSTATE of a connection that `pg_hba.conf` does not admit.
const NOT_ADMITTED: &str = "28000";

/// Calls `open` with options for one connection that is secured as `url` asks. `options` were parsed from `url`.
pub(super) async fn connect_secured<T>(
    url: &Url,
    options: PgConnectOptions,
    open: fn(PgConnectOptions) -> BoxFuture<'static, Result<T, Error>>,
) -> Result<T, Error> {
    let is_unix_socket = options.get_socket().is_some() || options.get_host().starts_with('/');
    if is_unix_socket {
        return open(without_tls(&options)).await;
    }

    let mode = options.get_ssl_mode();
    let root_file = root_file(url, mode)?;
    let root_file = root_file.as_deref();
    let (uses_tls, has_fallback) = match mode {
        PgSslMode::Disable => (false, false),
        PgSslMode::Allow => (false, true),
        PgSslMode::Prefer => (true, true),
        PgSslMode::Require | PgSslMode::VerifyCa | PgSslMode::VerifyFull => (true, false),
    };

    let first_error = match Box::pin(connect_once(url, &options, root_file, uses_tls, open)).await {
        Err(error) if has_fallback && is_refusal(&error) => error,
        result => return result,
    };

    let fallback = Box::pin(connect_once(url, &options, root_file, !uses_tls, open)).await;
    fallback.map_err(|second_error| if is_refusal(&second_error) { first_error } else { second_error })
}

/// One attempt: without TLS, with the driver's TLS, or through the relay where the driver's TLS does not suffice.
async fn connect_once<T>(
    url: &Url,
    options: &PgConnectOptions,
    root_file: Option<&Path>,
    uses_tls: bool,
    open: fn(PgConnectOptions) -> BoxFuture<'static, Result<T, Error>>,
) -> Result<T, Error> {
    let plain = without_tls(options);
    if !uses_tls {
        return open(plain).await;
    }

    if root_file.is_none() {
        let mode = options.get_ssl_mode();
        let driver_mode = if matches!(mode, PgSslMode::Allow) { PgSslMode::Require } else { mode };
        // The root certificate is reset, because sqlx would read `sslrootcert=system` as a file name.
        let opened = open(options.clone().ssl_mode(driver_mode).ssl_root_cert_from_pem(Vec::new())).await;

        let is_version_1 =
            opened.as_ref().is_err_and(|error| error.to_string().contains("UnsupportedCertVersion"));
        if !is_version_1 {
            return opened;
        }
        if matches!(mode, PgSslMode::VerifyFull) {
            return Err(Error::Tls(VERSION_1_HAS_NO_NAME.into()));
        }
    }

    let stream = handshake(url, options, root_file).await?;

    let name = secret::random_word(26).map_err(|error| Error::Tls(error.to_string().into()))?;
    let dir = format!("\0quire-admin-{name}");
    let listener = UnixListener::bind(format!("{dir}/.s.PGSQL.{}", plain.get_port()))?;

    let (opened, ()) = tokio::try_join!(open(plain.socket(dir)), relay(listener, stream))?;
    Ok(opened)
}

fn without_tls(options: &PgConnectOptions) -> PgConnectOptions {
    options.clone().ssl_mode(PgSslMode::Disable)
}

/// Whether the attempt may succeed with TLS switched the other way.
fn is_refusal(error: &Error) -> bool {
    match error {
        Error::Database(error) => error.code().is_some_and(|code| code == NOT_ADMITTED),
        other => is_tls_error(other),
    }
}

pub(super) fn is_tls_error(error: &Error) -> bool {
    match error {
        Error::Tls(_) => true,
        Error::Io(error) => error.kind() == io::ErrorKind::InvalidData,
        _ => false,
    }
}

/// The file with the only authorities that are trusted. Without one, `verify-full` trusts those of the system.
fn root_file(url: &Url, mode: PgSslMode) -> Result<Option<PathBuf>, Error> {
    let invalid = |why: &str| Err(Error::Configuration(why.into()));
    let home_root_file = || {
        let file = PathBuf::from(std::env::var_os("HOME")?).join(".postgresql/root.crt");
        file.exists().then_some(file)
    };

    match (setting(url, "sslrootcert").as_deref(), mode) {
        (Some(SYSTEM_ROOTS), PgSslMode::VerifyFull) => Ok(None),
        (Some(SYSTEM_ROOTS), _) => invalid("`sslrootcert=system` needs `sslmode=verify-full`"),
        (Some(file), _) => Ok(Some(file.into())),
        (None, PgSslMode::VerifyCa) if home_root_file().is_none() => invalid(
            "`sslmode=verify-ca` needs `sslrootcert=FILE`; for a public authority, use `sslmode=verify-full`",
        ),
        (None, PgSslMode::Require | PgSslMode::VerifyCa) => Ok(home_root_file()),
        (None, _) => Ok(None),
    }
}

async fn handshake(
    url: &Url,
    options: &PgConnectOptions,
    root_file: Option<&Path>,
) -> Result<TlsStream<TcpStream>, Error> {
    let config = client_config(url, root_file, matches!(options.get_ssl_mode(), PgSslMode::VerifyFull))?;

    // With `hostaddr`, the host only names the certificate.
    let host = options.get_host();
    let address = parameter(url, "hostaddr").unwrap_or_else(|| host.to_owned());
    let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned()).map_err(tls_error)?;

    let mut stream = TcpStream::connect((address.trim_matches(['[', ']']), options.get_port())).await?;
    stream.set_nodelay(true)?;

    stream.write_all(&SSL_REQUEST).await?;
    if stream.read_u8().await? != b'S' {
        return Err(Error::Tls("the server does not offer TLS".into()));
    }

    TlsConnector::from(Arc::new(config)).connect(name, stream).await.map_err(tls_error)
}

/// Waits for the driver, and relays its traffic until either side closes.
async fn relay(listener: UnixListener, mut server: TlsStream<TcpStream>) -> Result<(), Error> {
    let (mut driver, _) = listener.accept().await?;
    if driver.peer_cred()?.pid() != Some(std::process::id().cast_signed()) {
        return Err(io::Error::other("another process connected in place of the driver").into());
    }

    // The driver reports a failure as a closed connection.
    tokio::spawn(async move { drop(tokio::io::copy_bidirectional(&mut driver, &mut server).await) });
    Ok(())
}

fn tls_error(error: impl std::error::Error + Send + Sync + 'static) -> Error {
    Error::Tls(Box::new(error))
}

fn read_pem(name: &str, file: &Path) -> Result<Vec<u8>, Error> {
    std::fs::read(file)
        .map_err(|error| Error::Tls(format!("read `{name}` {}: {error}", file.display()).into()))
}

fn read_certificates(name: &str, file: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    let pem = read_pem(name, file)?;
    let certificates: Vec<_> =
        CertificateDer::pem_slice_iter(&pem).collect::<Result<_, _>>().unwrap_or_default();

    if certificates.is_empty() {
        return Err(Error::Tls(format!("`{name}` {} has no PEM certificate", file.display()).into()));
    }
    Ok(certificates)
}

fn client_config(url: &Url, root_file: Option<&Path>, checks_name: bool) -> Result<ClientConfig, Error> {
    let provider = quire_proto::tls::provider();
    let listed =
        root_file.map(|file| read_certificates("sslrootcert", file)).transpose()?.unwrap_or_default();
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(listed.iter().cloned());
    let algorithms = provider.signature_verification_algorithms;

    let builder = ClientConfig::builder_with_provider(Arc::new(provider))
        .with_safe_default_protocol_versions()
        .map_err(tls_error)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(RootFileVerifier {
            listed,
            roots,
            checks_name,
            algorithms,
        }));

    match (setting(url, "sslcert"), setting(url, "sslkey")) {
        (None, None) => Ok(builder.with_no_client_auth()),
        (Some(chain), Some(key)) => {
            // The parser's errors can quote a line of the key.
            let key = PrivateKeyDer::from_pem_slice(&read_pem("sslkey", Path::new(&key))?)
                .map_err(|_| Error::Tls("`sslkey` has no unencrypted PEM private key".into()))?;
            builder
                .with_client_auth_cert(read_certificates("sslcert", Path::new(&chain))?, key)
                .map_err(tls_error)
        }
        _ => Err(Error::Configuration("give both `sslcert` and `sslkey`".into())),
    }
}

#[derive(Debug)]
struct RootFileVerifier {
    /// The certificates of the root file. Without such a file it is empty, and any certificate passes.
    listed: Vec<CertificateDer<'static>>,
    roots: RootCertStore,
    checks_name: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

/// Parses an X.509 version 1 certificate, which OpenSSL before 3.2 issues if there are no extensions. webpki cannot
/// parse these.
fn parse_version_1<'a>(certificate: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    (parsed.version() == X509Version::V1).then_some(parsed)
}

impl RootFileVerifier {
    /// Requires the root file to contain the certificate itself, or the authority that signed it.
    fn verify_version_1(&self, certificate: &X509Certificate<'_>) -> Result<(), rustls::Error> {
        if self.checks_name {
            return Err(rustls::Error::General(VERSION_1_HAS_NO_NAME.to_owned()));
        }
        if !certificate.validity().is_valid() {
            return Err(CertificateError::Expired.into());
        }

        let mut listed =
            self.listed.iter().filter_map(|der| Some(x509_parser::parse_x509_certificate(der).ok()?.1));
        let is_trusted = listed.any(|root| {
            let is_issuer =
                root.is_ca() && root.subject() == certificate.issuer() && root.validity().is_valid();
            root == *certificate
                || (is_issuer && certificate.verify_signature(Some(root.public_key())).is_ok())
        });
        if is_trusted { Ok(()) } else { Err(CertificateError::UnknownIssuer.into()) }
    }
}

impl ServerCertVerifier for RootFileVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if self.listed.is_empty() {
            return Ok(ServerCertVerified::assertion());
        }
        if let Some(parsed_v1) = parse_version_1(end_entity) {
            return self.verify_version_1(&parsed_v1).map(|()| ServerCertVerified::assertion());
        }

        let parsed = ParsedCertificate::try_from(end_entity)?;
        // `openssl req -x509` marks a server's self-signed certificate as an authority, which webpki refuses for a server.
        let is_listed = self.listed.iter().any(|listed| listed[..] == end_entity[..])
            && x509_parser::parse_x509_certificate(end_entity)
                .is_ok_and(|(_, certificate)| certificate.validity().is_valid());
        if !is_listed {
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                &self.roots,
                intermediates,
                now,
                self.algorithms.all,
            )?;
        }

        if self.checks_name {
            verify_server_name(&parsed, name)?;
        }

        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let Some(parsed_v1) = parse_version_1(certificate) else {
            return verify_tls12_signature(message, certificate, signature, &self.algorithms);
        };

        let key = &parsed_v1.public_key().subject_public_key.data;
        let mappings = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signature.scheme);
        let mut algorithms = mappings.flat_map(|(_, algorithms)| *algorithms);

        let is_valid = algorithms
            .any(|algorithm| algorithm.verify_signature(key, message, signature.signature()).is_ok());
        if is_valid {
            Ok(HandshakeSignatureValid::assertion())
        } else {
            Err(CertificateError::BadSignature.into())
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        match parse_version_1(certificate) {
            Some(parsed_v1) => verify_tls13_signature_with_raw_key(
                message,
                &parsed_v1.public_key().raw.into(),
                signature,
                &self.algorithms,
            ),
            None => verify_tls13_signature(message, certificate, signature, &self.algorithms),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
