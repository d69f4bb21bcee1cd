//! One POST to a webhook. Redirects are not followed, so only the configured host is contacted, and the
//! response's body is never read.

use std::time::Duration;

use reqwest::redirect::Policy;
use reqwest::{Client, ClientBuilder, RequestBuilder};

use super::{SendFailure, root_cause};

/// Timeouts for connecting and for the whole request.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// A client for webhooks. It uses the proxy that the environment names.
pub fn client_builder() -> ClientBuilder {
    Client::builder()
        .redirect(Policy::none())
        .connect_timeout(CONNECT_TIMEOUT)
        .timeout(REQUEST_TIMEOUT)
        .user_agent(concat!("quire/", env!("CARGO_PKG_VERSION")))
}

/// Sends a request, and returns once the receiver has accepted it. `id` is the same whenever a message is repeated.
///
/// # Errors
/// [`SendFailure::Refused`] begins with the HTTP status.
pub async fn post(request: RequestBuilder, id: &str) -> Result<(), SendFailure> {
    let answer = request.header("idempotency-key", id).send().await;
    match answer.map_err(|error| SendFailure::Unreachable(root_cause(&error.without_url())))?.status() {
        status if status.is_success() => Ok(()),
        status if status.is_redirection() => {
            Err(SendFailure::Refused(format!("{status}: redirects are not followed")))
        }
        status => Err(SendFailure::Refused(status.to_string())),
    }
}
