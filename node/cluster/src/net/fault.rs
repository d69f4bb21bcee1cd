//! The cause of a failed connection to the Web Admin, read from the error text that the leader has stored.
//!
//! Invariant: a released phrase never changes, because the leader may run an earlier release than the reader.

pub(super) const INTERCEPTION: &str = "intercepts TLS";
pub(super) const PINNED_CA: &str = "pinned CA";
/// Stands before the proxy's URL.
pub(super) const THE_PROXY: &str = "the proxy";

/// The words of rustls. A test of `route` compares them with its errors.
const EXPIRED: &str = "certificate expired";
const UNTRUSTED: [&str; 3] = ["invalid peer certificate", "UnknownIssuer", "BadSignature"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RouteFault {
    /// The certificate is from the right CA, but has expired by the leader's clock.
    Expired,
    /// A proxy or firewall inspects TLS.
    Intercepted,
    /// The proxy is unreachable, or opens no tunnel.
    Proxy,
    /// The certificate is not from the pinned CA.
    ForeignCa,
    Other,
}

impl RouteFault {
    /// Classifies an error of [`super::route::open`].
    pub fn of(error: &str) -> RouteFault {
        if error.contains(EXPIRED) {
            RouteFault::Expired
        } else if error.contains(INTERCEPTION) {
            RouteFault::Intercepted
        } else if error.contains(PINNED_CA) {
            RouteFault::ForeignCa
        } else if error.contains(&format!("{THE_PROXY} http")) {
            RouteFault::Proxy
        } else if UNTRUSTED.iter().any(|words| error.contains(words)) {
            RouteFault::ForeignCa
        } else {
            RouteFault::Other
        }
    }
}
