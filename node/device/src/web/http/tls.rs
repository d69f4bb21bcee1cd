//! TLS to devices, with trust on first use.
//!
//! Nearly all device certificates are self-signed or expired, so the issuer proves nothing. A certificate is
//! recorded once the handshake has proven that the device owns its key, and the caller pins the first one.
//!
//! Invariant: once a device has presented a certificate, its login is sent only to the owner of that certificate, and
//! never without TLS. The login is sent by a client that aborts every other handshake, because checking the connection
//! that brought the challenge says nothing about the one that carries the login.
//!
//! The pin is a field of the device's row, and is stored with the observation that saw it. It therefore survives
//! restarts and fail-over, follows the device to another address, needs no table and no cleanup, and takes 32 bytes
//! per device.
//!
//! Many devices have an RSA key of 1024 bits. `ring` verifies its PKCS #1 signatures but not its PSS signatures,
//! which TLS 1.3 requires. A handshake that fails for that reason is repeated with TLS 1.2 and PKCS #1 alone.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use ring::signature::{self, RsaParameters, UnparsedPublicKey};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, SignatureScheme};
use rustls_pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, ServerName, SignatureVerificationAlgorithm,
    UnixTime, alg_id,
};
use sha2::{Digest as _, Sha256};

/// SHA-256 of a certificate.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Fingerprint(pub [u8; 32]);

impl Fingerprint {
    fn of(certificate_der: &[u8]) -> Fingerprint {
        Fingerprint(Sha256::digest(certificate_der).into())
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "sha256:{}", data_encoding::HEXLOWER.encode(&self.0))
    }
}

impl fmt::Debug for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The first certificate, other than the pinned one, that a session saw.
#[derive(Clone, Debug)]
pub(super) struct NewCertSlot {
    pin: Option<Fingerprint>,
    new: Arc<Mutex<Option<Fingerprint>>>,
    /// A handshake failed on the signature of an RSA key below 2048 bits.
    short_key: Arc<AtomicBool>,
}

impl NewCertSlot {
    pub(super) fn with_pin(pin: Option<Fingerprint>) -> NewCertSlot {
        NewCertSlot { pin, new: Arc::default(), short_key: Arc::default() }
    }

    pub(super) fn has_short_key(&self) -> bool {
        self.short_key.load(Ordering::Relaxed)
    }

    pub(super) fn get(&self) -> Option<Fingerprint> {
        *self.new.lock()
    }

    /// Records a certificate whose key the server has proven to own. Returns false if another one is required.
    pub(super) fn accept(&self, certificate_der: &[u8], required_cert: Option<Fingerprint>) -> bool {
        let presented = Fingerprint::of(certificate_der);
        if self.pin != Some(presented) {
            self.new.lock().get_or_insert(presented);
        }
        required_cert.is_none_or(|required| required == presented)
    }
}

/// An RSA signature is as long as its key. This range is from 1024 bits to below 2048.
const SHORT_RSA_SIGNATURE_BYTES: std::ops::Range<usize> = 128..256;

/// PKCS #1 signatures of RSA keys from 1024 bits on.
#[derive(Debug)]
struct ShortRsa(&'static RsaParameters, AlgorithmIdentifier);

impl SignatureVerificationAlgorithm for ShortRsa {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        UnparsedPublicKey::new(self.0, key).verify(message, signature).map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        alg_id::RSA_ENCRYPTION
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.1
    }
}

static SHORT_RSA_SHA256: ShortRsa =
    ShortRsa(&signature::RSA_PKCS1_1024_8192_SHA256_FOR_LEGACY_USE_ONLY, alg_id::RSA_PKCS1_SHA256);
static SHORT_RSA_SHA512: ShortRsa =
    ShortRsa(&signature::RSA_PKCS1_1024_8192_SHA512_FOR_LEGACY_USE_ONLY, alg_id::RSA_PKCS1_SHA512);
static SHORT_RSA: WebPkiSupportedAlgorithms = WebPkiSupportedAlgorithms {
    all: &[&SHORT_RSA_SHA256, &SHORT_RSA_SHA512],
    mapping: &[
        (SignatureScheme::RSA_PKCS1_SHA256, &[&SHORT_RSA_SHA256]),
        (SignatureScheme::RSA_PKCS1_SHA512, &[&SHORT_RSA_SHA512]),
    ],
};

/// A configuration for TLS 1.2 and 1.3 that records the device's certificate in `new_cert`. If `required_cert` is set,
/// it aborts the handshake with any server that does not own that certificate. A resumed session was started under the
/// same configuration. It cannot fail with `ring`, which supports both versions.
pub(super) fn config(
    new_cert: &NewCertSlot,
    required_cert: Option<Fingerprint>,
) -> Result<ClientConfig, Error> {
    let provider = Arc::new(quire_proto::tls::provider());
    let (algorithms, versions) = match new_cert.has_short_key() {
        true => (SHORT_RSA, vec![&rustls::version::TLS12]),
        false => (
            provider.signature_verification_algorithms,
            vec![&rustls::version::TLS13, &rustls::version::TLS12],
        ),
    };

    let recorder = Arc::new(RecordingVerifier { new_cert: new_cert.clone(), required_cert, algorithms });
    let config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&versions)?
        .dangerous()
        .with_custom_certificate_verifier(recorder)
        .with_no_client_auth();
    Ok(config)
}

#[derive(Debug)]
struct RecordingVerifier {
    new_cert: NewCertSlot,
    required_cert: Option<Fingerprint>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl RecordingVerifier {
    /// Accepts or rejects a certificate, given the `verdict` on the handshake signature. Old devices have X.509
    /// version 1 certificates, which the verifier cannot parse: those pass unverified, and count as no certificate. A
    /// wrong signature never passes.
    fn check_certificate(
        &self,
        cert: &CertificateDer<'_>,
        verdict: Result<HandshakeSignatureValid, Error>,
    ) -> Result<HandshakeSignatureValid, Error> {
        use CertificateError::{ApplicationVerificationFailure, BadEncoding, Other};
        let valid = match verdict {
            Err(Error::InvalidCertificate(BadEncoding | Other(_))) if self.required_cert.is_none() => {
                return Ok(HandshakeSignatureValid::assertion());
            }
            other => other?,
        };

        if !self.new_cert.accept(cert, self.required_cert) {
            return Err(Error::InvalidCertificate(ApplicationVerificationFailure));
        }
        Ok(valid)
    }

    /// Records that a signature may have failed only because its key is short.
    fn note_failure(&self, dss: &DigitallySignedStruct, error: &Error) {
        use SignatureScheme::{ECDSA_NISTP521_SHA512, ED448};
        let is_short = SHORT_RSA_SIGNATURE_BYTES.contains(&dss.signature().len())
            && !matches!(dss.scheme, ECDSA_NISTP521_SHA512 | ED448);
        if is_short && matches!(error, Error::InvalidCertificate(_)) {
            self.new_cert.short_key.store(true, Ordering::Relaxed);
        }
    }
}

impl ServerCertVerifier for RecordingVerifier {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        // Any server can present a certificate. Only the handshake signature proves that it owns the key.
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.check_certificate(cert, verify_tls12_signature(message, cert, dss, &self.algorithms))
            .inspect_err(|error| self.note_failure(dss, error))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.check_certificate(cert, verify_tls13_signature(message, cert, dss, &self.algorithms))
            .inspect_err(|error| self.note_failure(dss, error))
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise anyone who has seen such a certificate could pose as its owner.
    #[test]
    fn unparsable_certificate_is_not_recorded_and_never_matches_a_pin() {
        let cert = CertificateDer::from(vec![1, 2, 3]);
        let check = |required_cert| {
            let algorithms = quire_proto::tls::provider().signature_verification_algorithms;
            let recorder =
                RecordingVerifier { new_cert: NewCertSlot::with_pin(None), required_cert, algorithms };
            let unparsable = Err(Error::InvalidCertificate(CertificateError::BadEncoding));
            (recorder.check_certificate(&cert, unparsable).is_ok(), recorder.new_cert.get())
        };

        assert_eq!(check(None), (true, None));
        assert_eq!(check(Some(Fingerprint::of(&cert))), (false, None));
    }
}
