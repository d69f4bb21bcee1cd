//! Classification of the error of a member probe.

use std::io;

use rustls::{AlertDescription, CertificateError};

use crate::tls::TlsError;

/// The end of the status message with which a node refuses a request for its predecessor. All releases send it.
pub(crate) const OTHER_INCARNATION: &str = "has another incarnation";

/// Why a member did not answer a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProbeFailure {
    /// Its host name has no address.
    Lookup,
    /// Nothing listens at its address.
    Refused,
    /// Nothing answered in time.
    Timeout,
    /// One side's certificate has expired by the other's clock.
    ExpiredCertificate,
    /// One side does not trust the other's certificate.
    UntrustedCertificate,
    /// Its data directory was replaced.
    OtherIncarnation,
    /// Any other error.
    Other,
}

impl ProbeFailure {
    /// Classifies a probe's error.
    pub fn of(error: &io::Error) -> Self {
        if let Some(error) = rustls_error(error) {
            return Self::of_tls(error);
        }

        match error.kind() {
            io::ErrorKind::NotFound => Self::Lookup,
            io::ErrorKind::ConnectionRefused => Self::Refused,
            io::ErrorKind::TimedOut => Self::Timeout,
            _ if error.to_string().ends_with(OTHER_INCARNATION) => Self::OtherIncarnation,
            _ => Self::Other,
        }
    }

    fn of_tls(error: &rustls::Error) -> Self {
        use AlertDescription::{BadCertificate, CertificateExpired, DecryptError, UnknownCA};
        use rustls::Error::{AlertReceived, InvalidCertificate};

        match error {
            InvalidCertificate(CertificateError::Expired | CertificateError::ExpiredContext { .. })
            | AlertReceived(CertificateExpired) => Self::ExpiredCertificate,
            InvalidCertificate(_) | AlertReceived(BadCertificate | DecryptError | UnknownCA) => {
                Self::UntrustedCertificate
            }
            _ => Self::Other,
        }
    }
}

/// The TLS error of a handshake, or of a read after it.
fn rustls_error(error: &io::Error) -> Option<&rustls::Error> {
    let inner = error.get_ref()?;
    match inner.downcast_ref() {
        Some(TlsError::Handshake(error)) => error.get_ref()?.downcast_ref(),
        _ => inner.downcast_ref(),
    }
}
