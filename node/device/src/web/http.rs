//! The confined HTTP client: one device, a few of its ports, and read requests only.
//!
//! [`HttpAccess`] says what is permitted, and an [`HttpSession`] is one read's traffic under it: one request
//! at a time over one connection, without a proxy. The size and duration of each page are limited here; the
//! caller limits the duration of the whole session. No error ever contains a password.
//!
//! Invariant: a session is confined. Every URL, redirects included, passes one check (this address, a
//! permitted port), and the only requests are GET and IPP's Get-Printer-Attributes. A login is offered once.
//! Scripts and the browser use this client, too; there is no second one. `tls` describes how the login is
//! protected, and `client` sets up the HTTP library and interprets its errors.

mod charset;
mod client;
mod digest;
pub(crate) mod fuzz;
mod hello;
mod ports;
mod tls;

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use quire_coordinator::settings::PRINTING_PORTS;
use reqwest::header::{self, HeaderMap, HeaderValue};
use reqwest::{Method, StatusCode, Url};
use zeroize::Zeroizing;

pub use ports::{PortObserver, PortOutcome, check_port};
pub use tls::Fingerprint;

use super::{RequestLog, RequestPacer};
use client::failure;
use digest::AuthChallenge;

/// Size limit of one page. The largest captured page has 120 KB.
const MAX_PAGE_BYTES: usize = 1024 * 1024;
/// Size limit of one session: eight pages of the maximum size.
const MAX_SESSION_BYTES: usize = 8 * MAX_PAGE_BYTES;
/// The most requests of one visit, redirects and logins included: the longest list of pages has 11.
const MAX_REQUESTS: u32 = 40;
/// The most redirects of one page.
const MAX_REDIRECTS: u32 = 5;
/// The most cookies of one visit, and octets of one; more are dropped.
const MAX_COOKIES: usize = 32;
const MAX_COOKIE_BYTES: usize = 4096;

/// A login for a device's own pages.
pub struct DeviceLogin {
    user: String,
    password: Zeroizing<String>,
}

impl DeviceLogin {
    /// User name and password as configured.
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
    /// The only ports; those that print are refused whatever stands here.
    pub ports: Vec<u16>,
    /// Offered once, where the device asks for one.
    pub login: Option<Arc<DeviceLogin>>,
    /// The certificate that the device had before: the login goes to its owner alone.
    pub pin: Option<Fingerprint>,
}

/// What the caller does next: nothing, try later, or tell a human.
#[derive(Clone, Debug, thiserror::Error, PartialEq, Eq)]
pub enum WebError {
    /// Nothing listens on the port, or no response came in time.
    #[error("no answer")]
    NoAnswer,
    /// What came is not HTTP or ended in the middle.
    #[error("not an HTTP answer")]
    Garbled,
    /// The page is too large, or the session has used up its budget.
    #[error("more than a visit may take")]
    LimitExceeded,
    /// The device redirects to another host or port, or the path is invalid.
    #[error("leads off the device")]
    OffDevice,
    /// A login is wanted and none is configured.
    #[error("wants a login")]
    WantsLogin,
    /// The configured login was refused; it is not offered again.
    #[error("refused the login")]
    LoginRefused,
    /// An HTTP status that is no page.
    #[error("HTTP status {0}")]
    Status(u16),
}

/// One page.
#[derive(Clone, Debug)]
pub struct TextPage {
    /// Path and query of the last redirect.
    pub path: String,
    /// The text, its charset decoded.
    pub text: String,
}

/// A device's response to a GET, with any status.
#[derive(Clone, Debug)]
pub struct HttpResponse {
    /// Where it stood in the end.
    pub url: Url,
    /// HTTP status.
    pub status: u16,
    /// What kind of document the device says it is.
    pub content_type: Option<String>,
    /// Where a redirect leads, unchecked.
    pub location: Option<String>,
    /// The cookies that this answer set, as they came.
    pub cookies: Vec<String>,
    /// The document.
    pub bytes: Vec<u8>,
}

impl HttpResponse {
    fn of((status, url, headers, bytes): RawResponse) -> HttpResponse {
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

    /// The text, its charset decoded.
    pub fn text(&self) -> String {
        charset::decode(&self.bytes, self.content_type.as_deref())
    }
}

type RawResponse = (StatusCode, Url, HeaderMap, Vec<u8>);

/// Where a device answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Origin {
    secure: bool,
    port: u16,
}

/// One read's HTTP session with one device.
pub struct HttpSession {
    access: HttpAccess,
    client: reqwest::Client,
    /// The certificate whose owner alone the client speaks TLS with.
    bound: Option<Fingerprint>,
    tls_problem: Option<String>,
    /// The ports whose TLS was probed after a failed handshake. Once a session is enough.
    probed_ports: Vec<u16>,
    pacer: Option<Arc<dyn RequestPacer>>,
    observer: Option<Arc<dyn PortObserver>>,
    log: Arc<RequestLog>,
    /// Misses since the last whole response.
    misses_in_a_row: u32,
    /// The server of the last request has responded in this read.
    is_server_known: bool,
    new_cert: tls::NewCertSlot,
    start: u16,
    origin: Option<Origin>,
    cookies: Vec<(String, String)>,
    login: LoginState,
    login_withheld: bool,
    requests_left: u32,
    bytes_left: usize,
    /// Size limit of one page.
    max_page_bytes: usize,
}

/// Whether the login was offered already.
enum LoginState {
    Untried,
    Accepted(AuthChallenge),
    Refused,
}

/// One request without where it goes.
struct Request<'a> {
    method: Method,
    referer: Option<&'a str>,
    body: Option<Vec<u8>>,
}

impl HttpSession {
    /// A visit that starts at `port`, which must be one of the access.
    ///
    /// # Errors
    /// [`WebError::OffDevice`] where the access does not permit the port.
    pub fn new(access: HttpAccess, port: u16) -> Result<HttpSession, WebError> {
        if !permitted(&access, port) {
            return Err(WebError::OffDevice);
        }
        let seen = tls::NewCertSlot::with_pin(access.pin);
        Ok(HttpSession {
            access,
            client: client::build(&seen, None)?,
            bound: None,
            tls_problem: None,
            probed_ports: Vec::new(),
            pacer: None,
            observer: None,
            log: Arc::default(),
            misses_in_a_row: 0,
            is_server_known: false,
            new_cert: seen,
            start: port,
            origin: None,
            cookies: Vec::new(),
            login: LoginState::Untried,
            login_withheld: false,
            requests_left: MAX_REQUESTS,
            bytes_left: MAX_SESSION_BYTES,
            max_page_bytes: MAX_PAGE_BYTES,
        })
    }

    /// Makes every request from now on wait for `pacer`.
    pub(super) fn set_pacer(&mut self, pacer: Option<Arc<dyn RequestPacer>>) {
        self.pacer = pacer;
    }

    /// Tells `observer` what each request from now on shows of its port.
    pub(super) fn set_observer(&mut self, observer: Option<Arc<dyn PortObserver>>) {
        self.observer = observer;
    }

    /// Records responses and misses in `log` from now on.
    pub(super) fn set_log(&mut self, log: Arc<RequestLog>) {
        self.log = log;
    }

    /// True if the last request was missed, and not the one before, by a server that has responded: the next page
    /// may be answered.
    pub(super) fn may_ignore_one_page(&self) -> bool {
        self.misses_in_a_row == 1 && self.is_server_known
    }

    fn record_miss(&mut self, url: &Url) {
        self.misses_in_a_row += 1;
        self.log.record_miss(url.as_str());
    }

    /// Why a TLS handshake of this session failed, and what to change at the device.
    pub(super) fn tls_problem(&self) -> Option<String> {
        self.tls_problem.clone()
    }

    /// True once the device has given an HTTP response.
    pub(super) fn has_answered(&self) -> bool {
        self.origin.is_some()
    }

    /// So many requests from now on, instead of what a visit usually may.
    pub fn allow_requests(&mut self, requests: u32) {
        self.requests_left = requests;
    }

    /// Pages of at most so many octets from now on, and never more than any page may have.
    pub fn limit_page(&mut self, bytes: usize) {
        self.max_page_bytes = bytes.min(MAX_PAGE_BYTES);
    }

    /// The page at a path of the device. `referer` is a path, too.
    ///
    /// # Errors
    /// See [`WebError`]; a status other than 2xx is one.
    pub async fn get(&mut self, path: &str, referer: Option<&str>) -> Result<TextPage, WebError> {
        let request = Request { method: Method::GET, referer, body: None };
        let fetched = HttpResponse::of(require_success(self.send(path, &request).await?)?);
        let url = &fetched.url;
        let path = url.query().map_or(url.path().to_owned(), |query| format!("{}?{query}", url.path()));
        Ok(TextPage { path, text: fetched.text() })
    }

    /// What the device has at a path, redirects on the device followed, whatever the status is in the end.
    ///
    /// # Errors
    /// See [`WebError`].
    pub async fn fetch(&mut self, path: &str) -> Result<HttpResponse, WebError> {
        let request = Request { method: Method::GET, referer: None, body: None };
        self.send(path, &request).await.map(HttpResponse::of)
    }

    /// Whether a whole URL may be asked for.
    ///
    /// # Errors
    /// [`WebError::OffDevice`] where not.
    pub fn permits(&self, url: &str) -> Result<(), WebError> {
        check_url(&self.access, Url::parse(url).map_err(|_| WebError::OffDevice)?).map(drop)
    }

    /// What the device has at a whole URL, which must be on it; a redirect is given back, not followed.
    ///
    /// # Errors
    /// See [`WebError`].
    pub async fn load(&mut self, url: &str, referer: Option<&str>) -> Result<HttpResponse, WebError> {
        let url = check_url(&self.access, Url::parse(url).map_err(|_| WebError::OffDevice)?)?;
        let request = Request { method: Method::GET, referer, body: None };
        let (status, headers, bytes) = self.send_with_login(&url, &request).await?;
        Ok(HttpResponse::of((status, url, headers, bytes)))
    }

    /// The device's answer to IPP's Get-Printer-Attributes at a path, undecoded (RFC 8011 section 4.2.5). The body
    /// is made here, so that no caller can ask for another operation.
    ///
    /// # Errors
    /// See [`WebError`].
    pub async fn get_printer_attributes(&mut self, path: &str) -> Result<Vec<u8>, WebError> {
        let host = SocketAddr::new(self.access.ip, self.start);
        let body =
            super::ipp::attributes_request(&format!("ipp://{host}{path}")).ok_or(WebError::OffDevice)?;
        let request = Request { method: Method::POST, referer: None, body: Some(body) };
        let (_, _, _, bytes) = require_success(self.send(path, &request).await?)?;
        Ok(bytes)
    }

    /// A cookie that the device's own scripts would have set.
    pub fn set_cookie(&mut self, name: &str, value: &str) {
        self.cookies.retain(|(known, _)| known != name);
        if self.cookies.len() < MAX_COOKIES && name.len() + value.len() <= MAX_COOKIE_BYTES {
            self.cookies.push((name.to_owned(), value.to_owned()));
        }
    }

    /// How many cookies the visit has: a page that set some may have more to say when asked again.
    pub fn cookies(&self) -> usize {
        self.cookies.len()
    }

    /// The first certificate that the device showed beside the pinned one: where none is pinned, the caller should.
    pub fn fingerprint(&self) -> Option<Fingerprint> {
        self.new_cert.get()
    }

    /// True when the device answered over TLS.
    pub fn secure(&self) -> bool {
        self.origin.is_some_and(|origin| origin.secure)
    }

    /// True when the configured login was refused in this visit.
    pub fn login_refused(&self) -> bool {
        matches!(self.login, LoginState::Refused)
    }

    /// True when the configured login was wanted in this visit without the device's certificate, and not offered.
    pub fn login_withheld(&self) -> bool {
        self.login_withheld
    }

    /// Sends to where the device answered before; on the first request finds that out.
    async fn send(&mut self, path: &str, request: &Request<'_>) -> Result<RawResponse, WebError> {
        if let Some(origin) = self.origin {
            return self.follow(origin, path, request).await;
        }
        let mut ended = Err(WebError::NoAnswer);
        for secure in schemes(self.start) {
            let origin = Origin { secure, port: self.start };
            match self.follow(origin, path, request).await {
                // Another scheme may be spoken here; whoever does not listen speaks none.
                Err(WebError::Garbled) => ended = Err(WebError::Garbled),
                // TLS is required (RFC 8010 section 3 lets a printer say so).
                Ok(answer) if answer.0 == StatusCode::UPGRADE_REQUIRED => ended = Ok(answer),
                Ok(answer) => {
                    self.origin.get_or_insert(origin);
                    return Ok(answer);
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
        ended
    }

    /// One page with its redirects and, where it is asked for, the login.
    async fn follow(
        &mut self,
        origin: Origin,
        path: &str,
        request: &Request<'_>,
    ) -> Result<RawResponse, WebError> {
        let mut url = self.url(origin, path)?;
        for _ in 0..=MAX_REDIRECTS {
            let (status, headers, bytes) = self.send_with_login(&url, request).await?;
            if status.is_success() {
                self.remember_origin(&url);
            }
            if !status.is_redirection() {
                return Ok((status, url, headers, bytes));
            }
            let to = headers.get(header::LOCATION).and_then(|to| to.to_str().ok());
            url = redirected(&self.access, &url, to.ok_or(WebError::Garbled)?)?;
        }
        Err(WebError::LimitExceeded)
    }

    /// One request, and a second one with the login where the first was refused for want of it.
    async fn send_with_login(
        &mut self,
        url: &Url,
        request: &Request<'_>,
    ) -> Result<(StatusCode, HeaderMap, Vec<u8>), WebError> {
        let authorization = self.authorize(url, request);
        let offered = authorization.is_some();
        let answer = self.send_once(url, request, authorization).await?;
        if answer.0 != StatusCode::UNAUTHORIZED {
            return Ok(answer);
        }
        if matches!(self.login, LoginState::Refused) {
            return Err(WebError::LoginRefused);
        }
        let challenge = digest::challenge(&answer.1).filter(|_| self.access.login.is_some());
        let Some(challenge) = challenge else { return Err(WebError::WantsLogin) };
        self.require_certificate(url)?;
        if !self.may_send_login(url) {
            self.login_withheld = true;
            return Err(WebError::WantsLogin);
        }
        // RFC 7616 section 3.3: only `stale` says that the login was right and the nonce old.
        if offered && !challenge.stale() {
            self.login = LoginState::Refused;
            return Err(WebError::LoginRefused);
        }
        self.login = LoginState::Accepted(challenge);
        let authorization = self.authorize(url, request);
        let answer = self.send_once(url, request, authorization).await?;
        if answer.0 == StatusCode::UNAUTHORIZED {
            self.login = LoginState::Refused;
            return Err(WebError::LoginRefused);
        }
        Ok(answer)
    }

    /// Whether the login may be sent to `url`. A device that has shown a certificate, now or before, gets it over TLS
    /// with that certificate alone, and each connection has to prove it: an impostor at its address would do without.
    fn may_send_login(&self, url: &Url) -> bool {
        let has_certificate = self.access.pin.or(self.new_cert.get()).is_some();
        !has_certificate || (self.bound.is_some() && self.is_https(url))
    }

    /// From now on, completes TLS handshakes only with the owner of the device's certificate. Does nothing if
    /// a certificate other than the pinned one was seen: pages that need no login are still read from there.
    fn require_certificate(&mut self, url: &Url) -> Result<(), WebError> {
        let owner = match (self.access.pin, self.new_cert.get()) {
            (Some(_), Some(_)) => None,
            (pinned, first) => pinned.or(first),
        };
        if let Some(owner) = owner.filter(|_| self.bound.is_none() && self.is_https(url)) {
            // Another client, because connections of the one before may stand that proved nothing.
            self.client = client::build(&self.new_cert, Some(owner))?;
            self.bound = Some(owner);
        }
        Ok(())
    }

    fn authorize(&mut self, url: &Url, request: &Request<'_>) -> Option<String> {
        if !self.may_send_login(url) {
            return None;
        }
        let (LoginState::Accepted(challenge), Some(login)) = (&mut self.login, &self.access.login) else {
            return None;
        };
        let uri = url.query().map_or(url.path().to_owned(), |query| format!("{}?{query}", url.path()));
        challenge.answer(&login.user, &login.password, request.method.as_str(), &uri)
    }

    async fn send_once(
        &mut self,
        url: &Url,
        request: &Request<'_>,
        authorization: Option<String>,
    ) -> Result<(StatusCode, HeaderMap, Vec<u8>), WebError> {
        self.requests_left = self.requests_left.checked_sub(1).ok_or(WebError::LimitExceeded)?;
        let mut sending = self.client.request(request.method.clone(), url.clone());
        if !self.cookies.is_empty() {
            let cookies: Vec<String> = self.cookies.iter().map(|(n, v)| format!("{n}={v}")).collect();
            sending = sending.header(header::COOKIE, cookies.join("; "));
        }
        if let Some(referer) = request.referer.and_then(|path| url.join(path).ok()) {
            sending = sending.header(header::REFERER, referer.as_str());
        }
        if let Some(authorization) = authorization {
            sending = sending.header(header::AUTHORIZATION, authorization);
        }
        sending = match &request.body {
            Some(body) => sending.header(header::CONTENT_TYPE, "application/ipp").body(body.clone()),
            None => sending.header(header::ACCEPT_LANGUAGE, "en"),
        };
        let mut response = self.execute(sending.build().map_err(|_| WebError::Garbled)?).await?;
        let (status, headers) = (response.status(), response.headers().clone());
        self.keep_cookies(&headers);
        let mut bytes = Vec::new();
        while let Some(chunk) =
            client::next_chunk(&mut response).await.inspect_err(|_| self.record_miss(url))?
        {
            self.bytes_left = self.bytes_left.checked_sub(chunk.len()).ok_or(WebError::LimitExceeded)?;
            if bytes.len() + chunk.len() > self.max_page_bytes {
                return Err(WebError::LimitExceeded);
            }
            bytes.extend_from_slice(&chunk);
        }
        self.misses_in_a_row = 0;
        match status {
            StatusCode::SERVICE_UNAVAILABLE => self.log.record_miss(url.as_str()),
            _ => self.log.record_response(url),
        }
        Ok((status, headers, bytes))
    }

    /// Sends a request, and once more if the handshake showed that the device's key needs other TLS settings.
    async fn execute(&mut self, request: reqwest::Request) -> Result<reqwest::Response, WebError> {
        if let Some(pacer) = &self.pacer {
            pacer.wait().await;
        }
        let (url, again, knew) = (request.url().clone(), request.try_clone(), self.new_cert.has_short_key());
        let is_page = request.method() == Method::GET;
        let mut sent = self.client.execute(request).await;
        if let Some(again) = again.filter(|_| sent.is_err() && !knew && self.new_cert.has_short_key()) {
            self.client = client::build(&self.new_cert, self.bound)?;
            sent = self.client.execute(again).await;
        }
        if let Some(observer) = &self.observer
            && let Some((port, outcome)) =
                url.port_or_known_default().zip(ports::outcome(&url, is_page, &sent))
        {
            observer.observe(self.access.ip, port, outcome);
        }
        if sent.as_ref().is_err_and(|error| client::is_refused_handshake(error, &url)) {
            self.probe_tls(url.port_or_known_default().unwrap_or(self.start)).await;
        }
        self.is_server_known = sent.is_ok() || self.log.knows_server(&url);
        sent.map_err(|error| {
            // Before its first response, only a connection that stays open shows that a server is there.
            if error.is_timeout() && !error.is_connect() || self.is_server_known {
                self.record_miss(&url);
            }
            failure(&error)
        })
    }

    /// Finds out which TLS a port has. A failed handshake does not say: the device may also want a client certificate, or
    /// have a kind of key that the TLS library lacks.
    async fn probe_tls(&mut self, port: u16) {
        if self.probed_ports.contains(&port) {
            return;
        }
        self.probed_ports.push(port);

        let Some(offer) = hello::probe(SocketAddr::new(self.access.ip, port), self.pacer.as_deref()).await
        else {
            return;
        };
        if let Some(reason) = offer.old {
            self.tls_problem.get_or_insert_with(|| client::tls_problem(reason, port));
        }
        if let Some(observer) = &self.observer {
            let outcome = PortOutcome::Tls { old: offer.old, certificate: offer.certificate.as_deref() };
            observer.observe(self.access.ip, port, outcome);
        }
    }

    fn keep_cookies(&mut self, headers: &HeaderMap) {
        for (name, value) in cookies_of(headers) {
            self.set_cookie(&name, &value);
        }
    }

    fn url(&self, origin: Origin, path: &str) -> Result<Url, WebError> {
        let scheme = if origin.secure { "https" } else { "http" };
        let host = SocketAddr::new(self.access.ip, origin.port);
        if !path.starts_with('/') {
            return Err(WebError::OffDevice);
        }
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
fn require_success(answer: RawResponse) -> Result<RawResponse, WebError> {
    if answer.0.is_success() { Ok(answer) } else { Err(WebError::Status(answer.0.as_u16())) }
}

/// The one check that every URL passes before it is requested.
fn check_url(access: &HttpAccess, url: Url) -> Result<Url, WebError> {
    let host = url.host_str().map(|host| host.trim_start_matches('[').trim_end_matches(']'));
    let here = host.and_then(|host| host.parse::<IpAddr>().ok()) == Some(access.ip);
    let port = url.port_or_known_default().is_some_and(|port| permitted(access, port));
    let plain = url.username().is_empty() && url.password().is_none();
    let web = matches!(url.scheme(), "http" | "https");
    if here && port && plain && web { Ok(url) } else { Err(WebError::OffDevice) }
}

fn redirected(access: &HttpAccess, from: &Url, to: &str) -> Result<Url, WebError> {
    check_url(access, from.join(to.trim()).map_err(|_| WebError::OffDevice)?)
}

/// Names and values of the cookies that an answer sets.
fn cookies_of(headers: &HeaderMap) -> Vec<(String, String)> {
    let set = headers.get_all(header::SET_COOKIE).iter().filter_map(|value| value.to_str().ok());
    set.filter_map(|value| value.split(';').next()?.split_once('='))
        .map(|(name, value)| (name.trim().to_owned(), value.trim().to_owned()))
        .collect()
}

fn permitted(access: &HttpAccess, port: u16) -> bool {
    access.ports.contains(&port) && !PRINTING_PORTS.contains(&port)
}

/// Whether a port speaks TLS and nothing else.
pub fn is_secure(port: u16) -> bool {
    matches!(port, 443 | 8443)
}

/// The schemes worth trying on a port, TLS or not, in order.
fn schemes(port: u16) -> Vec<bool> {
    match port {
        _ if is_secure(port) => vec![true],
        80 | 8080 => vec![false],
        _ => vec![false, true],
    }
}

#[cfg(test)]
pub(crate) mod tests;
