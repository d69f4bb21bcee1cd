//! Mail and webhooks as both programs send them. The caller resolves host names and retries.
//!
//! Invariant: no error contains a password or a webhook's URL.

mod fqdn;
pub mod mail;
pub mod webhook;

/// Why a receiver did not accept a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SendFailure {
    /// It answered and refused this message; it may accept others.
    Refused(String),
    /// It accepts no message at present, so the rest of a batch need not be tried.
    Unreachable(String),
}

impl SendFailure {
    /// The reason in words.
    pub fn reason(&self) -> &str {
        let (SendFailure::Refused(why) | SendFailure::Unreachable(why)) = self;
        why
    }
}

/// The message of an error's innermost source.
pub fn root_cause(error: &dyn std::error::Error) -> String {
    let mut cause = error;
    while let Some(inner) = cause.source() {
        cause = inner;
    }
    cause.to_string()
}
