//! The sender of a request: its address, credentials and cookies, also behind a reverse proxy.

use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use axum::extract::{ConnectInfo, FromRequestParts};
use axum::http::request::Parts;
use axum::http::{HeaderMap, header};
use ipnet::IpNet;

use crate::console::access::AdminConsoleState;

/// Holds a session, or the API token that was entered on the login page.
pub(super) const SESSION_COOKIE: &str = "quire_admin";

/// The sender of a request.
#[derive(Clone)]
pub(super) struct HttpClient {
    pub(super) address: IpAddr,
    /// Its `User-Agent`.
    pub(super) browser: String,
    /// `--console-url`, or else the scheme and host of this request.
    pub(super) console_url: String,
    pub(super) path: String,
    pub(super) is_https: bool,
    /// The console can be read without a login.
    is_console_open: bool,
}

impl HttpClient {
    /// The warning that the console needs no login. Only the pages where admins manage access show it.
    pub(super) fn open_console_warning(&self) -> Option<String> {
        let text = "All customers can be read without a login on the server, and through a proxy on it. \
                    Ask whoever runs it to require a login: its log says how.";
        let manages_access = matches!(self.path.as_str(), "/users" | "/tokens");
        (self.is_console_open && manages_access).then(|| text.to_owned())
    }

    /// A `Set-Cookie` value. Over HTTPS the cookie is `Secure`.
    pub(super) fn cookie(&self, name: &str, value: &str, seconds: u64) -> String {
        format!(
            "{}; Max-Age={seconds}",
            quire_web::login_cookie(name, value, self.is_https.then_some("https"))
        )
    }
}

impl FromRequestParts<AdminConsoleState> for HttpClient {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, console: &AdminConsoleState) -> Result<Self, Infallible> {
        let header_text = |name: &str| parts.headers.get(name).and_then(|value| value.to_str().ok());

        let peer = parts.extensions.get::<ConnectInfo<SocketAddr>>().map(|peer| peer.0.ip().to_canonical());
        let peer = peer.unwrap_or(Ipv4Addr::LOCALHOST.into());

        let host = header_text("x-forwarded-host").or(header_text("host")).unwrap_or("localhost");
        let is_https_url_of_host = |url: &String| url.strip_prefix("https://") == Some(host);
        let is_https = console.options.tls.is_some()
            || header_text("x-forwarded-proto") == Some("https")
            || console.options.url.as_ref().is_some_and(is_https_url_of_host);
        let own_url = || format!("{}://{host}", if is_https { "https" } else { "http" });

        Ok(HttpClient {
            address: client_address(peer, &parts.headers, &console.options.trusted_proxies),
            browser: header_text("user-agent").unwrap_or_default().to_owned(),
            console_url: console.options.url.clone().unwrap_or_else(own_url),
            path: parts.uri.path().to_owned(),
            is_https,
            is_console_open: console.was_open(),
        })
    }
}

/// The first address that is not a trusted proxy's, from the peer backwards through `X-Forwarded-For`. The client
/// can forge all entries before that one.
pub fn client_address(peer: IpAddr, headers: &HeaderMap, trusted: &[IpNet]) -> IpAddr {
    let lines = headers.get_all("x-forwarded-for").iter().rev();
    let mut hops = lines.flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b',')).map_while(|hop| {
        let hop = std::str::from_utf8(hop).ok()?.trim();
        // IIS appends the port.
        hop.parse().or_else(|_| hop.parse::<SocketAddr>().map(|at| at.ip())).ok()
    });

    let mut client = peer;
    while trusted.iter().any(|proxy| proxy.contains(&client))
        && let Some(hop) = hops.next()
    {
        client = hop.to_canonical();
    }
    client
}

/// A cookie's value, unless it is empty. HTTP/2 clients send one header for each cookie.
pub(super) fn cookie<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h str> {
    let pairs =
        headers.get_all(header::COOKIE).iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    let mut pairs = pairs.filter_map(|pair| std::str::from_utf8(pair).ok()?.trim().split_once('='));
    pairs.find_map(|(key, value)| (key == name && !value.is_empty()).then_some(value))
}

/// The token or session of a request: `Authorization: Bearer`, or else the cookie. Any other `Authorization`
/// without a cookie counts as an invalid token, so that a mistyped header does not read as a local user.
/// `Basic` is ignored: it is the login of a proxy in front of the console.
pub fn presented_secret(headers: &HeaderMap) -> Option<String> {
    let authorization = headers.get(header::AUTHORIZATION);
    let scheme_and_token = authorization.and_then(|value| value.to_str().ok()?.split_once(' '));
    if let Some((scheme, token)) = scheme_and_token
        && scheme.eq_ignore_ascii_case("bearer")
    {
        return Some(token.trim().to_owned());
    }

    if let Some(session) = cookie(headers, SESSION_COOKIE) {
        return Some(session.to_owned());
    }

    let is_basic = scheme_and_token.is_some_and(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"));
    let is_malformed = authorization.is_some() && !is_basic;
    is_malformed.then(String::new)
}
