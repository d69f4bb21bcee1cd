//! Access tokens for a mail relay, by the client credentials grant of OAuth 2.0 (RFC 6749, section 4.4).

use std::time::{Duration, Instant};

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::Client;
use reqwest::header::{ACCEPT, CONTENT_TYPE};
use serde_json::Value;
use tokio::sync::Mutex;
use zeroize::Zeroizing;

use super::{SendFailure, root_cause};

/// The scope for SMTP at Microsoft 365.
const DEFAULT_SCOPE: &str = "https://outlook.office365.com/.default";
const MAX_RESPONSE_BYTES: usize = 64 << 10;
/// A token is renewed this many seconds before it expires, so that it outlasts a mail.
const EXPIRY_MARGIN_S: u64 = 300;
const MAX_LIFETIME_S: u64 = 3600;

/// A program has one relay, and so one token.
static CACHE: Mutex<Option<CachedToken>> = Mutex::const_new(None);

struct CachedToken {
    url: String,
    form: Zeroizing<String>,
    token: Zeroizing<String>,
    renew_at: Instant,
}

/// An application that is registered at an identity provider.
pub struct ClientCredentials<'a> {
    /// The provider's token endpoint.
    pub token_url: &'a str,
    pub client_id: &'a str,
    pub client_secret: &'a str,
    /// By default that of Microsoft 365.
    pub scope: Option<&'a str>,
}

impl ClientCredentials<'_> {
    /// Returns the cached token, or requests a new one. An error has the provider's explanation, without the secret.
    pub async fn access_token(&self, client: &Client) -> Result<Zeroizing<String>, SendFailure> {
        let encode = |value| utf8_percent_encode(value, NON_ALPHANUMERIC);
        let id = encode(self.client_id);
        let secret = encode(self.client_secret);
        let scope = encode(self.scope.unwrap_or(DEFAULT_SCOPE));
        let form = Zeroizing::new(format!(
            "grant_type=client_credentials&client_id={id}&client_secret={secret}&scope={scope}"
        ));

        let is_usable = |cached: &&CachedToken| {
            cached.url == self.token_url && cached.form == form && Instant::now() < cached.renew_at
        };
        if let Some(cached) = CACHE.lock().await.as_ref().filter(is_usable) {
            return Ok(cached.token.clone());
        }

        let (token, lifetime_s) = self.request(client, &form).await.map_err(|why| {
            let why = why.replace(self.client_secret, "…").replace(&secret.to_string(), "…");
            SendFailure::Unreachable(format!("no OAuth token: {}", quire_proto::text::sanitize(&why)))
        })?;

        let usable = Duration::from_secs(lifetime_s.min(MAX_LIFETIME_S).saturating_sub(EXPIRY_MARGIN_S));
        let url = self.token_url.to_owned();
        let renew_at = Instant::now() + usable;
        *CACHE.lock().await = Some(CachedToken { url, form, token: token.clone(), renew_at });
        Ok(token)
    }

    /// A new token and its lifetime in seconds.
    async fn request(&self, client: &Client, form: &str) -> Result<(Zeroizing<String>, u64), String> {
        let failed = |error: reqwest::Error| {
            format!("the token URL cannot be reached: {}", root_cause(&error.without_url()))
        };
        let request = client.post(self.token_url).header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        let mut response =
            request.header(ACCEPT, "application/json").body(form.to_owned()).send().await.map_err(failed)?;

        let mut body = Zeroizing::new(Vec::new());
        while body.len() <= MAX_RESPONSE_BYTES
            && let Some(chunk) = response.chunk().await.map_err(failed)?
        {
            body.extend_from_slice(&chunk);
        }

        let status = response.status();
        let answer = serde_json::from_slice::<Value>(&body).unwrap_or_default();
        let token = answer["access_token"].as_str().unwrap_or_default();
        if !status.is_success() || token.is_empty() {
            let why = answer["error_description"].as_str().or(answer["error"].as_str()).unwrap_or("no token");
            return Err(format!(
                "check the token URL, client ID and client secret; the provider answered {status}: {why}"
            ));
        }
        Ok((Zeroizing::new(token.to_owned()), answer["expires_in"].as_u64().unwrap_or(0)))
    }
}

/// Drops the cached token after the relay has refused it.
pub(super) async fn forget_token() {
    *CACHE.lock().await = None;
}
