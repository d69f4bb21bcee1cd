//! A server verifier that expects a fixed name in the certificate, whatever name was sent as SNI.

use std::sync::{Arc, OnceLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use x509_parser::prelude::{FromDer as _, X509Certificate};

/// Characters of an issuer's name that are kept for messages.
const MAX_ISSUER_CHARS: usize = 60;

/// Verifies one handshake.
#[derive(Debug)]
pub(super) struct FixedName {
    pub(super) inner: Arc<dyn ServerCertVerifier>,
    pub(super) name: ServerName<'static>,
    /// The issuer of a certificate that was refused because no trusted CA signed it.
    pub(super) unknown_issuer: OnceLock<String>,
}

impl ServerCertVerifier for FixedName {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _sni: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verified =
            self.inner.verify_server_cert(end_entity, intermediates, &self.name, ocsp_response, now);
        // `Other` includes a self-signed CA certificate that is presented as the server's.
        if let Err(Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature | CertificateError::Other(_),
        )) = &verified
        {
            let issuer = X509Certificate::from_der(end_entity).map(|(_, parsed)| parsed.issuer().to_string());
            let printable = issuer.unwrap_or_default().replace(char::is_control, " ");
            self.unknown_issuer.get_or_init(|| printable.chars().take(MAX_ISSUER_CHARS).collect());
        }
        verified
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}
