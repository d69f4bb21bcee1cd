//! Single requests of a profile with a request list, which may be POSTs. The caller has checked each against that list.
//!
//! Invariant: a POST is sent once. Neither a dropped connection nor a challenge repeats it.

use reqwest::header::{self, HeaderName, HeaderValue};
use reqwest::{Method, StatusCode, Url};
use ring::hmac;

use super::upgrade::TlsUpgrade;
use super::{
    DeviceLogin, HttpResponse, HttpSession, MAX_SESSION_BYTES, Origin, RawResponse, Request, WebError,
    check_url, schemes,
};

/// Starts of the request headers that the client sets itself, or that describe the browser.
const OWN_HEADERS: [&str; 10] = [
    "host",
    "cookie",
    "content-length",
    "transfer-encoding",
    "connection",
    "accept-",
    "user-agent",
    "upgrade",
    "sec-",
    "proxy-",
];

impl DeviceLogin {
    pub(in crate::web) fn user(&self) -> &str {
        &self.user
    }

    pub(in crate::web) fn expose_password(&self) -> &str {
        &self.password
    }

    /// A value that is equal for equal logins, and shows nothing of them without `key`.
    pub fn tag(&self, key: &hmac::Key) -> Vec<u8> {
        let mut context = hmac::Context::with_key(key);
        for part in ["web login", self.user.as_str(), self.password.as_str()] {
            context.update(part.as_bytes());
            context.update(&[0]);
        }
        context.sign().as_ref().to_vec()
    }
}

/// A request of a page or of its profile.
#[derive(Clone)]
pub(in crate::web) struct OutgoingRequest {
    pub(in crate::web) method: String,
    pub(in crate::web) url: Url,
    pub(in crate::web) headers: Vec<(String, String)>,
    pub(in crate::web) body: Vec<u8>,
}

impl OutgoingRequest {
    pub(in crate::web) fn get(url: Url) -> OutgoingRequest {
        OutgoingRequest { method: "GET".to_owned(), url, headers: Vec::new(), body: Vec::new() }
    }

    /// Path and query.
    pub(in crate::web) fn target(&self) -> String {
        super::path_and_query(&self.url)
    }

    pub(in crate::web) fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(own, _)| own.eq_ignore_ascii_case(name)).map(|(_, value)| value.as_str())
    }
}

/// A response, with the headers in which pages get their tokens.
#[derive(Clone)]
pub(in crate::web) struct ExchangedResponse {
    pub(in crate::web) page: HttpResponse,
    pub(in crate::web) headers: Vec<(String, String)>,
}

impl HttpSession {
    /// The URLs at which the session's first port may serve `path`, in the order in which to try them.
    pub(in crate::web) fn start_urls(&self, path: &str) -> Vec<Url> {
        let port = self.start_port;
        let schemes = schemes(port, self.log.speaks_only_tls(port));
        schemes.into_iter().filter_map(|secure| self.url(Origin { secure, port }, path).ok()).collect()
    }

    /// Moves the session to TLS if a permitted port speaks it, because a form does not ask for the login as HTTP does.
    /// Returns the URL to use for `url`.
    pub(in crate::web) async fn prefer_tls(&mut self, url: &Url) -> Url {
        if !self.is_https(url)
            && self.upgrade == TlsUpgrade::Untried
            && let Some(port) = self.find_tls_port(url).await
        {
            self.upgrade = TlsUpgrade::Done(port);
        }
        self.upgrade.apply(url)
    }

    /// Records that the port which [`Self::prefer_tls`] chose gives no response.
    pub(in crate::web) fn give_up_tls(&mut self) {
        if let TlsUpgrade::Done(port) = self.upgrade {
            self.upgrade = TlsUpgrade::Failed(port);
        }
    }

    /// Whether a request for `url` may carry the login. If so, its connection will have the device's certificate.
    pub(in crate::web) fn protect_login(&mut self, url: &Url) -> bool {
        let url = self.upgrade.apply(url);
        let is_protected = self.require_certificate(&url).is_ok() && self.may_send_login(&url);
        self.login_withheld |= !is_protected;
        is_protected
    }

    /// Restores the budgets, so that an earlier page cannot use up what the logout needs.
    pub(in crate::web) fn renew_budget(&mut self, requests: u32) {
        self.requests_left = requests;
        self.bytes_left = MAX_SESSION_BYTES;
    }

    /// The names and values of all cookies.
    pub(in crate::web) fn cookie_values(&self) -> Vec<(String, String)> {
        self.cookies.clone()
    }

    /// Sends a request. A redirect is returned, not followed. With `may_repeat`, a challenge is answered with the login.
    pub(in crate::web) async fn exchange(
        &mut self,
        outgoing: &OutgoingRequest,
        may_repeat: bool,
    ) -> Result<ExchangedResponse, WebError> {
        let url = check_url(&self.access, self.upgrade.apply(&outgoing.url))?;
        self.log.pause(self.log.rest_of_gap()).await;
        let response = self.exchange_once(&url, outgoing).await;
        self.record_unanswered(&url);
        let response = response?;

        let is_challenged = response.status == StatusCode::UNAUTHORIZED
            && response.headers.contains_key(header::WWW_AUTHENTICATE);
        if is_challenged
            && may_repeat
            && !self.login_refused()
            && outgoing.header("authorization").is_none()
            && let Ok(page) = self.load(url.as_str(), outgoing.header("referer")).await
        {
            return Ok(ExchangedResponse { page, headers: Vec::new() });
        }

        let headers = response.headers.iter().filter(|(name, _)| is_for_pages(name.as_str()));
        let headers = headers
            .filter_map(|(name, value)| Some((name.as_str().to_owned(), value.to_str().ok()?.to_owned())));
        let headers = headers.collect();
        Ok(ExchangedResponse { page: HttpResponse::new(url, response), headers })
    }

    async fn exchange_once(
        &mut self,
        url: &Url,
        outgoing: &OutgoingRequest,
    ) -> Result<RawResponse, WebError> {
        self.requests_left = self.requests_left.checked_sub(1).ok_or(WebError::LimitExceeded)?;

        let is_post = outgoing.method == "POST";
        let request =
            Request { method: if is_post { Method::POST } else { Method::GET }, referer: None, body: None };
        let authorization = self.authorize(url, &request);
        let mut built = self.build_request(url, &request, authorization)?;
        for (name, value) in &outgoing.headers {
            if let Ok(name) = HeaderName::from_bytes(name.as_bytes())
                && let Ok(value) = HeaderValue::from_bytes(value.as_bytes())
                && !OWN_HEADERS.iter().any(|own| name.as_str().starts_with(own))
            {
                built.headers_mut().insert(name, value);
            }
        }
        if is_post {
            built.headers_mut().insert(header::CONTENT_LENGTH, HeaderValue::from(outgoing.body.len()));
            *built.body_mut() = Some(outgoing.body.clone().into());
        }

        let mut response = self.execute(built).await?;
        let status = response.status();
        let headers = response.headers().clone();
        self.keep_cookies(&headers);
        let bytes = self.read_body(&mut response).await?;

        self.misses_in_a_row = 0;
        self.log.record_response(url);
        Ok(RawResponse { status, headers, bytes })
    }
}

fn is_for_pages(name: &str) -> bool {
    let is_custom = name.starts_with("x-") && !matches!(name, "x-frame-options" | "x-content-type-options");
    is_custom
        || ["refresh", "authorization", "token", "csrf", "session"].iter().any(|part| name.contains(part))
}
