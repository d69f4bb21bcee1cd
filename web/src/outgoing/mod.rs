//! Sending of mail and webhooks, for both programs. The caller resolves host names and retries.
//!
//! Invariant: no error contains a password or a webhook's URL.

pub(crate) mod alert_text;
pub mod chat;
mod fqdn;
pub mod mail;
pub mod many_alerts;
pub mod oauth;
pub mod receipt;
pub mod webhook;

use std::net::IpAddr;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures::FutureExt as _;

/// Why a receiver did not accept a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SendFailure {
    /// It answered and refused this message; it may accept others.
    Refused(String),
    /// It accepts no message at present, so the rest of a batch need not be tried.
    Unreachable(String),
    /// It asked for a pause of this length.
    Throttled(String, Duration),
    /// It was removed for good (HTTP 410).
    Gone(String),
}

impl SendFailure {
    pub fn reason(&self) -> &str {
        let (Self::Refused(why) | Self::Unreachable(why) | Self::Throttled(why, _) | Self::Gone(why)) = self;
        why
    }

    /// Prefixes the reason: with `unreachable` if the receiver was not reached, otherwise with `answered`.
    #[must_use]
    pub fn explained(mut self, answered: &str, unreachable: &str) -> Self {
        match &mut self {
            Self::Unreachable(why) => why.insert_str(0, unreachable),
            Self::Refused(why) | Self::Throttled(why, _) | Self::Gone(why) => why.insert_str(0, answered),
        }
        self
    }
}

/// Turns a panic into the failure of one message. Libraries parse what a receiver answers, so any receiver might
/// otherwise end the program at each retry.
pub async fn catch_panic<T>(sending: impl Future<Output = Result<T, SendFailure>>) -> Result<T, SendFailure> {
    // The panic's own text may quote a secret, so only the panic hook prints it.
    let why = "sending ended with a fault in Quire: please report it, with the log";
    let caught = AssertUnwindSafe(Box::pin(sending)).catch_unwind().await;
    caught.unwrap_or_else(|_| Err(SendFailure::Refused(why.to_owned())))
}

/// The message of an error's innermost source.
pub fn root_cause(error: &dyn std::error::Error) -> String {
    let mut cause = error;
    while let Some(inner) = cause.source() {
        cause = inner;
    }
    cause.to_string()
}

/// Whether an address is routed on the internet, by IANA's special-purpose registries.
pub fn is_public(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => {
            let is_reserved = matches!(
                v4.octets(),
                [0 | 224.., ..] | [100, 64..=127, ..] | [192, 0, 0, _] | [198, 18 | 19, ..]
            );
            !(is_reserved
                || v4.is_private()
                || v4.is_loopback()
                || v4.is_link_local()
                || v4.is_documentation())
        }
        // Global unicast, without the ranges that embed an IPv4 address (Teredo, 6to4) or serve as examples.
        IpAddr::V6(v6) => match v6.segments() {
            [0x2001, 0..0x200 | 0xdb8, ..] | [0x2002, ..] => false,
            [first, ..] => (0x2000..0x3fff).contains(&first),
        },
    }
}
