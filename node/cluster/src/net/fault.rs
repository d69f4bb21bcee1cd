//! The cause of a failed connection to the Web Admin, read from the error text that the leader has stored.
//!
//! Invariant: a released phrase never changes, because the leader may run an earlier release than the reader.

pub(super) const INTERCEPTION: &str = "intercepts TLS";
pub(super) const PINNED_CA: &str = "pinned CA";
/// Stands before the proxy's URL.
pub(super) const THE_PROXY: &str = "the proxy";

/// Follows the proxy's answer while its login is held back.
pub(crate) const LOGIN_HELD_BACK: &str = "Quire tries them every 30 minutes";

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

/// Why a connection to a server failed.
#[derive(Debug)]
pub(super) struct ConnectFailure {
    pub(super) why: String,
    /// Whether another server of the same name may be reached on the same route.
    pub(super) may_be_one_server: bool,
}

impl ConnectFailure {
    pub(super) fn of_route(why: String) -> Self {
        ConnectFailure { why, may_be_one_server: false }
    }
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
