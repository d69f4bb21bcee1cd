//! The confined HTTP client: one device, a few of its ports, and read requests only.
//!
//! [`HttpAccess`] says what is permitted, and an [`HttpSession`] is one read's traffic under it: one request
//! at a time over one connection, without a proxy. The size and duration of each page are limited here; the
//! caller limits the duration of the whole session. No error ever contains a password.
//!
//! Invariant: a session is confined. Every URL, redirects included, passes one check (this address, a
//! permitted port), and the only requests are GET, IPP's Get-Printer-Attributes, and those of `exchange`. A login is offered once.
//! Scripts and the browser use this client, too; there is no second one. `upgrade` moves the login to TLS, and `tls`
//! describes how it is protected there. `repeat` sends a dropped request again, and `client` sets up the HTTP library and
//! interprets its errors. `handshake` decides when a device gets the system's TLS library (`system_tls`). `localhost` has
//! the host name of a printer on USB.

mod charset;
mod client;
mod digest;
mod exchange;
pub(crate) mod fuzz;
mod handshake;
mod hello;
mod localhost;
mod ports;
mod repeat;
mod system_tls;
mod tls;
mod upgrade;

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use quire_coordinator::settings::PRINTING_PORTS;
use reqwest::header::{self, HeaderMap, HeaderValue};
use reqwest::{Method, StatusCode, Url};
use zeroize::Zeroizing;

pub(super) use exchange::{ExchangedResponse, OutgoingRequest};
pub use ports::{PortObserver, PortOutcome, check_port};
pub(super) use repeat::is_busy;
pub use tls::Fingerprint;

use super::{RequestLog, RequestPacer};
pub use charset::decode as decode_page;
use client::{DeviceClient, classify_error};
use digest::AuthChallenge;
use repeat::Unanswered;
use upgrade::TlsUpgrade;

/// Size limit of one page. The largest captured page has 120 KB.
const MAX_PAGE_BYTES: usize = 1024 * 1024;
/// Size limit of one session: eight pages of the maximum size.
const MAX_SESSION_BYTES: usize = 8 * MAX_PAGE_BYTES;
/// Limit on the requests of one session, redirects and logins included. The longest list of pages has 11.
const MAX_REQUESTS: u32 = 40;
/// Limit on the redirects of one page.
const MAX_REDIRECTS: u32 = 5;
/// Limits on the number of cookies in a session and on the size of each. Cookies beyond them are dropped.
const MAX_COOKIES: usize = 32;
const MAX_COOKIE_BYTES: usize = 4096;

/// A login for a device's own pages.
pub struct DeviceLogin {
    user: String,
    password: Zeroizing<String>,
}

impl DeviceLogin {
    pub fn new(user: &str, password: &str) -> Self {
        DeviceLogin { user: user.to_owned(), password: Zeroizing::new(password.to_owned()) }
    }
}

impl fmt::Debug for DeviceLogin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login").field("user", &self.user).finish_non_exhaustive()
    }
}

/// What a session may do.
#[derive(Debug)]
pub struct HttpAccess {
    /// The device, and the only host.
    pub ip: IpAddr,
    /// The only ports that may be used. Printing ports are refused even if they are listed.
    pub ports: Vec<u16>,
    /// Sent once, if the device asks for a login.
    pub login: Option<Arc<DeviceLogin>>,
    /// The certificate that the device presented before. The login is sent only to a server with this certificate.
    pub pin: Option<Fingerprint>,
}

/// Why a request failed. The variant decides whether the caller gives up, retries later, or notifies an operator.
#[derive(Clone, Debug, thiserror::Error, PartialEq, Eq)]
pub enum WebError {
    /// Nothing listens on the port, or no response came in time.
    #[error("no answer")]
    NoAnswer,
    /// The response is not HTTP, or is truncated.
    #[error("not an HTTP answer")]
    Garbled,
    /// The page is too large, or the session has used up its budget.
    #[error("over the limits for one read")]
    LimitExceeded,
    /// The device redirects to another host or port, or the path is invalid.
    #[error("redirect away from the device, or invalid path")]
    OffDevice,
    /// The device requires a login, and none is configured or it was withheld.
    #[error("needs a login")]
    WantsLogin,
    /// The configured login was refused; it is not offered again.
    #[error("refused the login")]
    LoginRefused,
    /// A status other than 2xx.
    #[error("HTTP status {0}")]
    Status(u16),
}

/// A page that was fetched successfully, as text.
#[derive(Clone, Debug)]
pub struct TextPage {
    /// Path and query, after redirects.
    pub path: String,
    /// The body, decoded from its charset.
    pub text: String,
}

/// A device's response to a GET, with any status.
#[derive(Clone, Debug)]
pub struct HttpResponse {
    /// The URL, after any redirects that were followed.
    pub url: Url,
    pub status: u16,
    pub content_type: Option<String>,
    /// The target of a redirect. It has not passed the URL check.
    pub location: Option<String>,
    /// The `Set-Cookie` headers, unparsed.
    pub cookies: Vec<String>,
    pub bytes: Vec<u8>,
}

impl HttpResponse {
    fn new(url: Url, response: RawResponse) -> HttpResponse {
        let RawResponse { status, headers, bytes } = response;
        let text = |value: &HeaderValue| value.to_str().ok().map(str::to_owned);
        HttpResponse {
            status: status.as_u16(),
            content_type: headers.get(header::CONTENT_TYPE).and_then(text),
            location: headers.get(header::LOCATION).and_then(text),
            cookies: headers.get_all(header::SET_COOKIE).iter().filter_map(text).collect(),
            url,
            bytes,
        }
    }

    /// The body, decoded from its charset.
    pub fn text(&self) -> String {
        charset::decode(&self.bytes, self.content_type.as_deref())
    }
}

/// The response to a single request.
struct RawResponse {
    status: StatusCode,
    headers: HeaderMap,
    bytes: Vec<u8>,
}

/// The scheme and port on which a device has responded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Origin {
    secure: bool,
    port: u16,
}

/// One read's HTTP session with one device.
pub struct HttpSession {
    access: HttpAccess,
    client: DeviceClient,
    /// If set, `client` completes TLS handshakes only with a server that has this certificate.
    required_cert: Option<Fingerprint>,
    tls_problem: Option<String>,
    /// The ports whose TLS was probed after a failed handshake, and why it is old. Each is probed once per session.
    probed_ports: BTreeMap<u16, Option<&'static str>>,
    pacer: Option<Arc<dyn RequestPacer>>,
    observer: Option<Arc<dyn PortObserver>>,
    log: Arc<RequestLog>,
    /// Misses since the last complete response. A miss is a request that an existing server did not answer in full.
    misses_in_a_row: u32,
    /// The server of the last request has responded in this read.
    is_server_known: bool,
    /// The last request, if it got no answer and that is not recorded yet.
    unanswered: Option<Unanswered>,
    new_cert: tls::NewCertSlot,
    start_port: u16,
    /// The device is behind ipp-usb.
    is_usb: bool,
    origin: Option<Origin>,
    cookies: Vec<(String, String)>,
    login: LoginState,
    login_withheld: bool,
    upgrade: TlsUpgrade,
    requests_left: u32,
    bytes_left: usize,
    /// Size limit of one page.
    max_page_bytes: usize,
}

/// Whether the login was offered already.
enum LoginState {
    Untried,
    /// Requests answer this challenge with the login, which the device has not refused so far.
    Accepted(AuthChallenge),
    Refused,
}

/// A request without its URL.
struct Request<'a> {
    method: Method,
    referer: Option<&'a str>,
    body: Option<Vec<u8>>,
}

impl HttpSession {
    /// A session that starts on `port`. Fails with [`WebError::OffDevice`] if `access` does not permit that port.
    pub fn new(access: HttpAccess, port: u16) -> Result<HttpSession, WebError> {
        if !is_port_permitted(&access, port) {
            return Err(WebError::OffDevice);
        }

        let new_cert = tls::NewCertSlot::with_pin(access.pin);
        Ok(HttpSession {
            access,
            client: DeviceClient::new(&new_cert, None)?,
            required_cert: None,
            tls_problem: None,
            probed_ports: BTreeMap::new(),
            pacer: None,
            observer: None,
            log: Arc::default(),
            misses_in_a_row: 0,
            is_server_known: false,
            unanswered: None,
            new_cert,
            start_port: port,
            is_usb: false,
            origin: None,
            cookies: Vec::new(),
            login: LoginState::Untried,
            login_withheld: false,
            upgrade: TlsUpgrade::Untried,
            requests_left: MAX_REQUESTS,
            bytes_left: MAX_SESSION_BYTES,
            max_page_bytes: MAX_PAGE_BYTES,
        })
    }

    /// Makes every request from now on wait for `pacer`.
    pub(super) fn set_pacer(&mut self, pacer: Option<Arc<dyn RequestPacer>>) {
        self.pacer = pacer;
    }

    /// From now on, reports to `observer` what each request reveals about its port.
    pub(super) fn set_observer(&mut self, observer: Option<Arc<dyn PortObserver>>) {
        self.observer = observer;
    }

    /// Records responses and misses in `log` from now on.
    pub(super) fn set_log(&mut self, log: Arc<RequestLog>) {
        self.log = log;
    }

    /// True if a server that has responded before missed the last request, but not the one before it. The server may
    /// just ignore that page, so the next one is worth trying.
    pub(super) fn may_ignore_one_page(&self) -> bool {
        self.misses_in_a_row == 1 && self.is_server_known
    }

    /// Why a TLS handshake of this session failed, and what to change at the device.
    pub(super) fn tls_problem(&self) -> Option<String> {
        self.upgrade.problem().or_else(|| self.tls_problem.clone())
    }

    /// True once the device has given an HTTP response.
    pub(super) fn has_answered(&self) -> bool {
        self.origin.is_some()
    }

    /// Sets the number of requests that the session may still make.
    pub fn allow_requests(&mut self, requests: u32) {
        self.requests_left = requests;
    }

    /// Sets the size limit of the following pages. It cannot exceed `MAX_PAGE_BYTES`.
    pub fn limit_page(&mut self, bytes: usize) {
        self.max_page_bytes = bytes.min(MAX_PAGE_BYTES);
    }

    /// Gets the page at `path`. `referer` is a path, too. A status other than 2xx is an error.
    pub async fn get(&mut self, path: &str, referer: Option<&str>) -> Result<TextPage, WebError> {
        let request = Request { method: Method::GET, referer, body: None };
        let response = require_success(self.send(path, &request).await?)?;
        Ok(TextPage { path: path_and_query(&response.url), text: response.text() })
    }

    /// Gets `path`, follows redirects on the device, and returns the last response, whatever its status.
    pub async fn fetch(&mut self, path: &str) -> Result<HttpResponse, WebError> {
        let request = Request { method: Method::GET, referer: None, body: None };
        self.send(path, &request).await
    }

    /// Fails with [`WebError::OffDevice`] unless the session may request this absolute URL.
    pub fn permits(&self, url: &str) -> Result<(), WebError> {
        check_url(&self.access, Url::parse(url).map_err(|_| WebError::OffDevice)?).map(drop)
    }

    /// Gets an absolute URL, which must be on the device. A redirect is returned, not followed. A dropped request is
    /// not repeated, because a browser has little time for its many requests.
    pub async fn load(&mut self, url: &str, referer: Option<&str>) -> Result<HttpResponse, WebError> {
        let url = check_url(&self.access, Url::parse(url).map_err(|_| WebError::OffDevice)?)?;

        let request = Request { method: Method::GET, referer, body: None };
        let response = self.send_with_login(&url, &request).await;
        self.record_unanswered(&url);
        Ok(HttpResponse::new(url, response?))
    }

    /// Sends IPP's Get-Printer-Attributes (RFC 8011 section 4.2.5) to `path`, and returns the undecoded response. The
    /// request body is built here, so that no caller can send another operation. A refused version of IPP costs one more request.
    pub async fn get_printer_attributes(&mut self, path: &str) -> Result<Vec<u8>, WebError> {
        let host = SocketAddr::new(self.access.ip, self.start_port);
        let body =
            super::ipp::attributes_request(&format!("ipp://{host}{path}")).ok_or(WebError::OffDevice)?;

        let post = |body: Vec<u8>| Request { method: Method::POST, referer: None, body: Some(body) };
        let response = require_success(self.send(path, &post(body.clone())).await?)?;
        let Some(body) = super::ipp::in_other_version(body, &response.bytes) else {
            return Ok(response.bytes);
        };

        Ok(require_success(self.send(path, &post(body)).await?)?.bytes)
    }

    /// Sets a cookie, as the device's own scripts would have.
    pub fn set_cookie(&mut self, name: &str, value: &str) {
        self.cookies.retain(|(known, _)| known != name);
        if self.cookies.len() < MAX_COOKIES && name.len() + value.len() <= MAX_COOKIE_BYTES {
            self.cookies.push((name.to_owned(), value.to_owned()));
        }
    }

    /// The number of cookies. A page that has set some may return more when it is requested again.
    pub fn cookies(&self) -> usize {
        self.cookies.len()
    }

    /// The first certificate that the device presented, other than the pinned one. If none is pinned, the caller
    /// should pin it.
    pub fn fingerprint(&self) -> Option<Fingerprint> {
        self.new_cert.get()
    }

    /// True when the device answered over TLS.
    pub fn secure(&self) -> bool {
        self.origin.is_some_and(|origin| origin.secure)
    }

    /// True if the configured login was refused in this session.
    pub fn login_refused(&self) -> bool {
        matches!(self.login, LoginState::Refused)
    }

    /// True if the login was withheld in this session, because the server that asked for it did not present the
    /// device's certificate.
    pub fn login_withheld(&self) -> bool {
        self.login_withheld
    }

    /// Sends a request to the origin that has responded before. The first request tries each scheme to find it.
    async fn send(&mut self, path: &str, request: &Request<'_>) -> Result<HttpResponse, WebError> {
        if let Some(origin) = self.origin {
            return self.follow(origin, path, request).await;
        }

        let mut last_outcome = Err(WebError::NoAnswer);
        for secure in schemes(self.start_port, self.log.speaks_only_tls(self.start_port)) {
            let origin = Origin { secure, port: self.start_port };
            match self.follow(origin, path, request).await {
                // The port may speak the other scheme. That is not worth trying after `NoAnswer`.
                Err(WebError::Garbled) => last_outcome = Err(WebError::Garbled),
                // TLS is required (RFC 8010 section 3 lets a printer say so).
                Ok(response) if response.status == StatusCode::UPGRADE_REQUIRED.as_u16() => {
                    last_outcome = Ok(response);
                }
                Ok(response) => {
                    self.origin.get_or_insert(origin);
                    return Ok(response);
                }
                Err(error @ (WebError::NoAnswer | WebError::OffDevice | WebError::LimitExceeded)) => {
                    return Err(error);
                }
                Err(error) => {
                    self.origin.get_or_insert(origin);
                    return Err(error);
                }
            }
        }

        last_outcome
    }

    /// Requests one page and follows its redirects, with the login if the device asks for it.
    async fn follow(
        &mut self,
        origin: Origin,
        path: &str,
        request: &Request<'_>,
    ) -> Result<HttpResponse, WebError> {
        let mut url = self.url(origin, path)?;
        for _ in 0..=MAX_REDIRECTS {
            let response = self.send_with_repeat(&url, request).await?;
            url = self.upgrade.apply(&url);
            if response.status.is_success() {
                self.remember_origin(&url);
            }
            if !response.status.is_redirection() {
                return Ok(HttpResponse::new(url, response));
            }

            let location = response.headers.get(header::LOCATION).and_then(|value| value.to_str().ok());
            let target = self.redirect_target(location.ok_or(WebError::Garbled)?);
            url = resolve_redirect(&self.access, &url, &target)?;
        }

        Err(WebError::LimitExceeded)
    }

    /// Sends a request to exactly this URL, and repeats it with the login if the response is 401.
    async fn answer_challenge(&mut self, url: &Url, request: &Request<'_>) -> Result<RawResponse, WebError> {
        let authorization = self.authorize(url, request);
        let has_sent_login = authorization.is_some();
        let response = self.send_once(url, request, authorization).await?;
        if response.status != StatusCode::UNAUTHORIZED {
            return Ok(response);
        }

        if matches!(self.login, LoginState::Refused) {
            return Err(WebError::LoginRefused);
        }
        if self.access.login.is_none() {
            return Err(WebError::WantsLogin);
        }
        let challenge = digest::challenge(&response.headers).ok_or(WebError::WantsLogin)?;

        if !self.is_https(url)
            && let Some(port) = self.find_tls_port(url).await
        {
            return Box::pin(self.send_upgraded(url, port, request)).await;
        }

        self.require_certificate(url)?;
        if !self.may_send_login(url) {
            self.login_withheld = true;
            return Err(WebError::WantsLogin);
        }

        // RFC 7616 section 3.3: only `stale` means that the login was right and the nonce had expired.
        if has_sent_login && !challenge.is_stale() {
            self.login = LoginState::Refused;
            return Err(WebError::LoginRefused);
        }

        self.login = LoginState::Accepted(challenge);
        let authorization = self.authorize(url, request);
        let response = self.send_once(url, request, authorization).await?;
        if response.status == StatusCode::UNAUTHORIZED {
            self.login = LoginState::Refused;
            return Err(WebError::LoginRefused);
        }
        Ok(response)
    }

    /// Whether the login may be sent to `url`. If the device has ever presented a certificate, the login is sent only
    /// over TLS with that certificate, verified on each connection. Otherwise an impostor at its address could just
    /// omit TLS. Without a certificate, it is sent in clear only once no port was found to speak TLS.
    fn may_send_login(&self, url: &Url) -> bool {
        let has_certificate = self.access.pin.or(self.new_cert.get()).is_some();
        if self.is_https(url) {
            !has_certificate || self.required_cert.is_some()
        } else {
            !has_certificate && self.upgrade == TlsUpgrade::Unavailable
        }
    }

    /// From now on, completes TLS handshakes only with a server that has the device's certificate. Does nothing if a
    /// certificate other than the pinned one was seen, so that pages without a login can still be read from that
    /// server.
    fn require_certificate(&mut self, url: &Url) -> Result<(), WebError> {
        let device_cert = match (self.access.pin, self.new_cert.get()) {
            (Some(_), Some(_)) => None,
            (pinned, first) => pinned.or(first),
        };

        if let Some(device_cert) = device_cert
            && self.required_cert.is_none()
            && self.is_https(url)
        {
            // A new client, because the old one may have open connections whose certificate was not verified.
            self.client = DeviceClient::new(&self.new_cert, Some(device_cert))?;
            self.required_cert = Some(device_cert);
        }
        Ok(())
    }

    /// The `Authorization` header, if the device has asked for the login and may get it at `url`.
    fn authorize(&mut self, url: &Url, request: &Request<'_>) -> Option<String> {
        if !self.may_send_login(url) {
            return None;
        }
        let LoginState::Accepted(challenge) = &mut self.login else { return None };
        let login = self.access.login.as_ref()?;

        challenge.answer(&login.user, &login.password, request.method.as_str(), &path_and_query(url))
    }

    async fn send_once(
        &mut self,
        url: &Url,
        request: &Request<'_>,
        authorization: Option<String>,
    ) -> Result<RawResponse, WebError> {
        self.requests_left = self.requests_left.checked_sub(1).ok_or(WebError::LimitExceeded)?;

        let built = self.build_request(url, request, authorization)?;
        let mut response = self.execute(built).await?;
        let status = response.status();
        let headers = response.headers().clone();
        self.keep_cookies(&headers);
        let bytes = self.read_body(&mut response).await?;

        self.misses_in_a_row = 0;
        if is_busy(status.as_u16()) {
            self.unanswered = Some(Unanswered::Busy);
        } else {
            self.log.record_response(url);
        }
        Ok(RawResponse { status, headers, bytes })
    }

    fn build_request(
        &self,
        url: &Url,
        request: &Request<'_>,
        authorization: Option<String>,
    ) -> Result<reqwest::Request, WebError> {
        let mut builder = self.client.request(request.method.clone(), url.clone());
        if let Some(host) = self.host_header() {
            builder = builder.header(header::HOST, host);
        }
        if !self.cookies.is_empty() {
            let cookies: Vec<String> =
                self.cookies.iter().map(|(name, value)| format!("{name}={value}")).collect();
            builder = builder.header(header::COOKIE, cookies.join("; ").into_bytes());
        }
        if let Some(referer) = request.referer.and_then(|path| url.join(path).ok()) {
            builder = builder.header(header::REFERER, self.referer_header(&referer));
        }
        if let Some(authorization) = authorization {
            // As bytes, because Digest has the user's name in clear, and a text must be ASCII.
            builder = builder.header(header::AUTHORIZATION, authorization.into_bytes());
        }

        builder = match &request.body {
            Some(body) => builder.header(header::CONTENT_TYPE, "application/ipp").body(body.clone()),
            None => builder.header(header::ACCEPT_LANGUAGE, "en"),
        };
        builder.build().map_err(|_| WebError::Garbled)
    }

    /// Reads a body within the size limits of the page and the session.
    async fn read_body(&mut self, response: &mut reqwest::Response) -> Result<Vec<u8>, WebError> {
        let mut bytes = Vec::new();
        while let Some(chunk) =
            client::next_chunk(response).await.inspect_err(|_| self.unanswered = Some(Unanswered::Missed))?
        {
            self.bytes_left = self.bytes_left.checked_sub(chunk.len()).ok_or(WebError::LimitExceeded)?;
            if bytes.len() + chunk.len() > self.max_page_bytes {
                return Err(WebError::LimitExceeded);
            }
            bytes.extend_from_slice(&chunk);
        }
        client::decoded(response, bytes, self.max_page_bytes)
    }

    /// Sends a request, and records what it shows of the port and its server.
    async fn execute(&mut self, request: reqwest::Request) -> Result<reqwest::Response, WebError> {
        let url = request.url().clone();
        let is_page = request.method() == Method::GET;

        self.wait_for_pacer().await;
        let sent = self.execute_with_fallback(request).await;

        if let Some(observer) = &self.observer
            && let Some(port) = url.port_or_known_default()
            && let Some(outcome) = ports::outcome(&url, is_page, &sent)
        {
            observer.observe(self.access.ip, port, outcome);
        }

        self.is_server_known = sent.is_ok() || self.log.knows_server(&url);
        sent.map_err(|error| {
            self.unanswered = Some(self.classify_unanswered(&url, &error));
            classify_error(&error)
        })
    }

    async fn wait_for_pacer(&self) {
        if let Some(pacer) = &self.pacer {
            pacer.wait().await;
        }
    }

    fn keep_cookies(&mut self, headers: &HeaderMap) {
        for (name, value) in cookies_of(headers) {
            self.set_cookie(&name, &value);
        }
    }

    fn url(&self, origin: Origin, path: &str) -> Result<Url, WebError> {
        if !path.starts_with('/') {
            return Err(WebError::OffDevice);
        }

        let scheme = if origin.secure { "https" } else { "http" };
        let host = SocketAddr::new(self.access.ip, origin.port);
        let url = Url::parse(&format!("{scheme}://{host}{path}")).map_err(|_| WebError::OffDevice)?;
        check_url(&self.access, url)
    }

    /// Requests later pages with the scheme and port at which this one was found.
    fn remember_origin(&mut self, url: &Url) {
        if let Some(port) = url.port_or_known_default() {
            self.origin = Some(Origin { secure: self.is_https(url), port });
        }
    }

    fn is_https(&self, url: &Url) -> bool {
        url.scheme() == "https"
    }
}

/// The response, if its status is 2xx.
fn require_success(response: HttpResponse) -> Result<HttpResponse, WebError> {
    if (200..300).contains(&response.status) { Ok(response) } else { Err(WebError::Status(response.status)) }
}

fn path_and_query(url: &Url) -> String {
    match url.query() {
        Some(query) => format!("{}?{query}", url.path()),
        None => url.path().to_owned(),
    }
}

/// The one check that every URL passes before it is requested.
fn check_url(access: &HttpAccess, url: Url) -> Result<Url, WebError> {
    let host = url.host_str().map(|host| host.trim_start_matches('[').trim_end_matches(']'));
    let is_device = host.and_then(|host| host.parse::<IpAddr>().ok()) == Some(access.ip);
    let has_permitted_port = url.port_or_known_default().is_some_and(|port| is_port_permitted(access, port));
    let has_no_credentials = url.username().is_empty() && url.password().is_none();
    let is_web = matches!(url.scheme(), "http" | "https");

    if is_device && has_permitted_port && has_no_credentials && is_web {
        Ok(url)
    } else {
        Err(WebError::OffDevice)
    }
}

fn resolve_redirect(access: &HttpAccess, from: &Url, location: &str) -> Result<Url, WebError> {
    check_url(access, from.join(location.trim()).map_err(|_| WebError::OffDevice)?)
}

/// Names and values of the cookies that a response sets.
fn cookies_of(headers: &HeaderMap) -> Vec<(String, String)> {
    let set = headers.get_all(header::SET_COOKIE).iter().filter_map(|value| value.to_str().ok());
    set.filter_map(|value| value.split(';').next()?.split_once('='))
        .map(|(name, value)| (name.trim().to_owned(), value.trim().to_owned()))
        .collect()
}

fn is_port_permitted(access: &HttpAccess, port: u16) -> bool {
    access.ports.contains(&port) && !PRINTING_PORTS.contains(&port)
}

/// Whether a port speaks TLS and nothing else.
pub fn is_secure(port: u16) -> bool {
    matches!(port, 443 | 8443)
}

/// The schemes to try on a port, in order. `true` stands for TLS.
fn schemes(port: u16, has_spoken_only_tls: bool) -> Vec<bool> {
    match port {
        _ if is_secure(port) => vec![true],
        80 | 8080 => vec![false],
        _ if has_spoken_only_tls => vec![true, false],
        _ => vec![false, true],
    }
}

#[cfg(test)]
mod login_tests;
#[cfg(test)]
mod system_tls_tests;
#[cfg(test)]
pub(crate) mod tests;
