//! The set of trusted CAs. It can be replaced while in use, and open connections are verified against it
//! again.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use quire_proto::id::Millis;
use rustls::RootCertStore;
use rustls::client::WebPkiServerVerifier;
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls_pki_types::{CertificateDer, UnixTime};

use super::{TlsError, invalid_material, parse_cert, pin, provider};

/// Verified certificates that are cached: more than a cluster has members. At the limit the cache is cleared.
const MAX_CACHED_CERTS: usize = 1024;

/// The CAs that peers' certificates must chain to. [`TrustStore::verifies`] rechecks open connections.
pub struct TrustStore {
    current: RwLock<Arc<CertVerifiers>>,
}

/// The verifiers for the current set of CAs.
pub(super) struct CertVerifiers {
    pub(super) servers: Arc<WebPkiServerVerifier>,
    pub(super) clients: Arc<dyn ClientCertVerifier>,
    /// Hashes of the leaf certificates verified since the last change, with their expiry times.
    verified: Mutex<HashMap<[u8; 32], Millis>>,
}

impl CertVerifiers {
    fn new(authorities: &[&[u8]]) -> Result<Arc<Self>, TlsError> {
        let mut roots = RootCertStore::empty();
        for der in authorities {
            roots
                .add(CertificateDer::from(der.to_vec()))
                .map_err(|reason| invalid_material("read the CA certificate", reason))?;
        }
        let roots = Arc::new(roots);

        let servers = WebPkiServerVerifier::builder_with_provider(roots.clone(), provider())
            .build()
            .map_err(|reason| invalid_material("verify servers", reason))?;
        let clients = WebPkiClientVerifier::builder_with_provider(roots, provider())
            .allow_unauthenticated()
            // Quire's clients have only one certificate, so they need no hint.
            .clear_root_hint_subjects()
            .build()
            .map_err(|reason| invalid_material("verify clients", reason))?;
        Ok(Arc::new(CertVerifiers { servers, clients, verified: Mutex::default() }))
    }
}

impl TrustStore {
    /// Trusts only these CAs.
    pub fn new(authorities: &[&[u8]]) -> Result<Arc<Self>, TlsError> {
        Ok(Arc::new(TrustStore { current: RwLock::new(CertVerifiers::new(authorities)?) }))
    }

    /// Trusts only these CAs from now on. After an error, the previous CAs stay trusted.
    pub fn replace(&self, authorities: &[&[u8]]) -> Result<(), TlsError> {
        let next = CertVerifiers::new(authorities)?;
        *self.current.write() = next;
        Ok(())
    }

    pub(super) fn current(&self) -> Arc<CertVerifiers> {
        self.current.read().clone()
    }

    /// Whether the chain that a client presented on connecting is acceptable at `now`. A positive result is
    /// cached until the leaf expires or the CAs change.
    pub fn verifies(&self, chain: &[CertificateDer<'_>], now: Millis) -> bool {
        let Some((leaf, intermediates)) = chain.split_first() else { return false };
        let trusted = self.current();
        let mut cache = trusted.verified.lock();
        let hash = pin(leaf);
        if cache.get(&hash).is_some_and(|until| now <= *until) {
            return true;
        }

        let at = UnixTime::since_unix_epoch(Duration::from_millis(now.0));
        if trusted.clients.verify_client_cert(leaf, intermediates, at).is_err() {
            return false;
        }

        if cache.len() >= MAX_CACHED_CERTS {
            cache.clear();
        }
        let until = parse_cert(leaf).map_or(now, |(info, _)| info.until);
        cache.insert(hash, until);
        true
    }
}
