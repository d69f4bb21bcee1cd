//! The cryptography of every TLS connection.

use rustls::crypto::CryptoProvider;

/// The cipher suites, key exchanges and signature algorithms of *ring*.
#[expect(
    deprecated,
    reason = "it lacks post-quantum key exchange, but the programs use ring throughout, and aws-lc would be a second library"
)]
pub fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// Makes [`provider`] the default of this process, which reqwest and lettre need. Further calls change nothing.
pub fn install_provider() {
    drop(provider().install_default());
}
