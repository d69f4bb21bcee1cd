//! HTTP proxies: their URLs, the environment variables that name them, and CONNECT (RFC 9110, section 9.3.6).
//!
//! Invariant: no error and no `Debug` output contains a proxy's user name or password.

use std::fmt;
use std::time::Duration;

use percent_encoding::percent_decode_str;
use quire_proto::input::{HostPort, no_proxy_lists};
use reqwest::Url;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use zeroize::Zeroizing;

use super::dns;
use super::fault::{ConnectFailure, THE_PROXY};
use super::login_limit::{LOGIN_LIMIT, LoginSource, ProxyLogin};
use crate::clock;

/// Timeout for the reply to CONNECT. It includes the proxy's own DNS lookup and connection.
const REPLY_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout for connecting, and again for the reply, of the tunnel that tests a proxy before a notification.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// Size limit of the reply's status line and headers.
const MAX_REPLY_BYTES: usize = 16 << 10;

/// An HTTP proxy. It displays as `http://HOST:PORT`.
#[derive(Clone, PartialEq, Eq)]
pub struct HttpProxy {
    /// `HOST:PORT`.
    address: String,
    /// `USER:PASSWORD` for Basic authentication.
    pub credentials: Option<Zeroizing<Vec<u8>>>,
    /// `None` for a proxy that an operator has just typed, whose login is never held back.
    source: Option<LoginSource>,
}

impl fmt::Display for HttpProxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "http://{}", self.address)
    }
}

impl fmt::Debug for HttpProxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl HttpProxy {
    /// Parses `[http://][USER:PASSWORD@]HOST[:PORT][/]`. The credentials end at the last `@`, so only `%` must
    /// be percent-encoded in them.
    pub fn parse(text: &str) -> Result<HttpProxy, &'static str> {
        let text = text.trim();
        let rest = match text.split_once("://") {
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => rest,
            Some((scheme, _)) if scheme.chars().all(|c| c.is_ascii_alphanumeric()) => {
                return Err(
                    "only HTTP proxies are supported: write http://HOST:PORT. The link through it is still TLS",
                );
            }
            _ => text,
        };

        let (credentials, authority) = match rest.rsplit_once('@') {
            Some((credentials, authority)) => (Some(credentials), authority),
            None => (None, rest),
        };
        let address = parse_authority(authority.trim_end_matches('/')).ok_or(
            "the proxy's address is not valid: expected http://HOST:PORT or http://USER:PASSWORD@HOST:PORT, and not a \
             PAC file",
        )?;

        let credentials = credentials.filter(|text| !text.is_empty()).map(|text| {
            let mut decoded = Zeroizing::new(percent_decode_str(text).collect::<Vec<u8>>());
            if !text.contains(':') {
                decoded.push(b':');
            }
            decoded
        });
        Ok(HttpProxy { address, credentials, source: None })
    }

    /// Parses a value of `HTTPS_PROXY`.
    pub(super) fn of_environment(text: &str) -> Result<HttpProxy, &'static str> {
        Ok(HttpProxy { source: Some(LoginSource::Environment), ..HttpProxy::parse(text)? })
    }

    /// The same proxy, as the cluster has stored it at this log index.
    pub(crate) fn stored_at(self, index: u64) -> HttpProxy {
        HttpProxy { source: Some(LoginSource::Stored(index)), ..self }
    }

    pub fn host(&self) -> &str {
        super::host_of(&self.address)
    }

    /// This proxy in the form of `reqwest`, if it opens a test tunnel to the URL's host. `reqwest` would report neither
    /// the proxy's status nor a refused login.
    async fn tested_for(&self, url: &Url) -> Result<reqwest::Proxy, String> {
        let host = url.host_str().unwrap_or_default();
        let target = format!("{host}:{}", url.port_or_known_default().unwrap_or_default());
        self.tunnel_within(&target, PROBE_TIMEOUT, PROBE_TIMEOUT).await.map_err(|failure| failure.why)?;

        let invalid = || format!("{THE_PROXY} {self} is not valid");
        let proxy = reqwest::Proxy::https(self.to_string()).map_err(|_| invalid())?;
        let Some(credentials) = &self.credentials else { return Ok(proxy) };
        let mut login: reqwest::header::HeaderValue =
            format!("Basic {}", data_encoding::BASE64.encode(credentials)).parse().map_err(|_| invalid())?;
        login.set_sensitive(true);
        Ok(proxy.custom_http_auth(login))
    }

    /// Opens a tunnel to `target`, a `HOST:PORT` that the proxy resolves.
    pub(super) async fn tunnel(
        &self,
        target: &str,
        connect_timeout: Duration,
    ) -> Result<TcpStream, ConnectFailure> {
        self.tunnel_within(target, connect_timeout, REPLY_TIMEOUT).await
    }

    async fn tunnel_within(
        &self,
        target: &str,
        connect_timeout: Duration,
        reply_timeout: Duration,
    ) -> Result<TcpStream, ConnectFailure> {
        if let Some(why) = self.held_back() {
            return Err(ConnectFailure::of_route(why));
        }

        let explain = |why: String| format!("{THE_PROXY} {self} {why}");
        let connected = super::connect(&self.address, connect_timeout).await;
        let mut stream = connected
            .map_err(|error| ConnectFailure::of_route(explain(format!("cannot be reached: {error}"))))?;
        let peer = stream.peer_addr();

        let head = match tokio::time::timeout(reply_timeout, self.send_connect(&mut stream, target)).await {
            Ok(reply) => {
                reply.map_err(|error| format!("ended the connection without a reply to CONNECT ({error})"))
            }
            Err(_) => Err(format!("did not reply to CONNECT within {} s", reply_timeout.as_secs())),
        };
        let status = head.as_deref().ok().and_then(status_of);
        let may_be_one_server = head.is_err() || status >= Some(500);
        let reply = head.and_then(|head| self.check_reply(&head, target)).map_err(explain);

        match (self.limited_login(), &reply) {
            (Some(login), Ok(())) => LOGIN_LIMIT.lock().record_success(&login),
            (Some(login), Err(why)) if matches!(status, Some(401 | 407)) => {
                LOGIN_LIMIT.lock().record_refusal(&login, why, clock::monotonic());
            }
            _ => {}
        }

        let Err(why) = reply else { return Ok(stream) };
        if let Ok(peer) = peer {
            dns::demote(peer.ip());
        }
        dns::report_failure(self.host());
        Err(ConnectFailure { why: self.held_back().unwrap_or(why), may_be_one_server })
    }

    /// `None` if refusals are not counted. Without a login, no account can be locked.
    fn limited_login(&self) -> Option<ProxyLogin> {
        let source = self.source.filter(|_| self.credentials.is_some())?;
        Some((self.address.clone(), source))
    }

    fn held_back(&self) -> Option<String> {
        LOGIN_LIMIT.lock().held_back(&self.limited_login()?, clock::monotonic())
    }

    /// Sends the request and returns the reply's head.
    async fn send_connect(&self, stream: &mut TcpStream, target: &str) -> std::io::Result<String> {
        let agent = concat!("quire/", env!("CARGO_PKG_VERSION"));
        let mut request =
            Zeroizing::new(format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\nUser-Agent: {agent}\r\n"));
        if let Some(credentials) = &self.credentials {
            request.push_str("Proxy-Authorization: Basic ");
            data_encoding::BASE64.encode_append(credentials, &mut request);
            request.push_str("\r\n");
        }
        request.push_str("\r\n");
        stream.write_all(request.as_bytes()).await?;

        // One byte at a time, because what follows the head belongs to TLS.
        let mut head = Vec::new();
        while !head.ends_with(b"\n\r\n") && !head.ends_with(b"\n\n") && head.len() < MAX_REPLY_BYTES {
            head.push(stream.read_u8().await?);
        }
        Ok(String::from_utf8_lossy(&head).to_ascii_lowercase())
    }

    /// Accepts a 2xx reply, and explains any other. The proxy's own text is left out, because it may repeat the
    /// credentials.
    fn check_reply(&self, head: &str, target: &str) -> Result<(), String> {
        let Some(status) = status_of(head) else {
            return Err("does not speak HTTP: check its port".to_owned());
        };

        let mut offers = head.lines().filter_map(|line| line.strip_prefix("proxy-authenticate:")).peekable();
        let lacks_basic = offers.peek().is_some() && !offers.any(|offer| offer.contains("basic"));
        Err(match status {
            200..300 => return Ok(()),
            407 if lacks_basic => format!(
                "answers 407 and does not offer Basic authentication (NTLM and Kerberos are not supported): ask its \
                 administrator to allow {target} without a login"
            ),
            // tinyproxy answers 401 to a wrong password.
            401 | 407 if self.credentials.is_some() => {
                format!("answers {status}: authentication failed. Check the user name and password")
            }
            401 | 407 => format!(
                "answers {status}: authentication is required. Give the proxy as http://USER:PASSWORD@{}",
                self.address
            ),
            403 => format!(
                "answers 403: it forbids CONNECT to {target}. Ask its administrator to allow that host and port"
            ),
            500.. => format!("answers {status}: it cannot reach {target}"),
            _ => {
                format!("answers {status} to CONNECT {target}: check that this is the port of an HTTP proxy")
            }
        })
    }
}

fn status_of(head: &str) -> Option<u16> {
    head.strip_prefix("http/")?.split_whitespace().nth(1)?.parse().ok()
}

/// Validates `HOST[:PORT]`, and returns it as `HOST:PORT`. The default port is 80.
fn parse_authority(text: &str) -> Option<String> {
    let HostPort { host, port } = HostPort::split(text);
    let port = match port {
        Some(port) => port.parse::<u16>().ok().filter(|port| *port != 0)?,
        None => 80,
    };

    let is_name = host.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_'));
    let is_ipv6 = host.starts_with('[') && host.ends_with(']') && dns::literal(host).is_some();
    (!host.is_empty() && (is_name || is_ipv6)).then(|| format!("{host}:{port}"))
}

/// The first non-blank value of the environment variable, in upper or lower case.
fn env_var(name: &str) -> Option<String> {
    let values = [name.to_owned(), name.to_lowercase()].map(std::env::var);
    values.into_iter().flatten().find(|value| !value.trim().is_empty())
}

/// The value of `HTTPS_PROXY`, unless `NO_PROXY` exempts `url`. Both may also be in lower case.
pub fn from_environment(url: &str) -> Option<String> {
    env_var("HTTPS_PROXY").filter(|_| url.parse().is_ok_and(|url| may_use_proxy(&url)))
}

fn may_use_proxy(url: &Url) -> bool {
    let list = env_var("NO_PROXY").unwrap_or_default();
    let host = url.host_str().unwrap_or_default();
    url.scheme() == "https" && !no_proxy_lists(&list, host, url.port().unwrap_or(443))
}

/// The host that a notification to `url` connects to without a stored proxy: the environment's proxy, or the URL's own.
pub fn first_hop(url: &str) -> Option<String> {
    let url: Url = url.parse().ok()?;
    let proxies = NotificationProxies::of(&url, None);
    proxies.first().map(HttpProxy::host).or(url.host_str()).map(str::to_owned)
}

/// The proxies that a webhook or OAuth request may use.
#[derive(Default)]
pub struct NotificationProxies {
    /// The cluster's, and then the environment's.
    plain: Vec<HttpProxy>,
    /// The environment's, if only `reqwest` can speak to it, such as one with `https://`.
    other: Option<String>,
}

impl NotificationProxies {
    pub fn of(url: &Url, stored: Option<&HttpProxy>) -> NotificationProxies {
        if !may_use_proxy(url) {
            return NotificationProxies::default();
        }

        let variable = env_var("HTTPS_PROXY").or_else(|| env_var("ALL_PROXY"));
        let parsed = variable.as_deref().and_then(|text| HttpProxy::of_environment(text).ok());
        let other = variable.filter(|_| parsed.is_none());
        NotificationProxies { plain: stored.cloned().into_iter().chain(parsed).collect(), other }
    }

    pub fn first(&self) -> Option<&HttpProxy> {
        self.plain.first()
    }

    /// The first proxy that opens a tunnel to `url`; `None` if there are no proxies. The error has the answer of each.
    pub async fn choose(&self, url: &Url) -> Result<Option<reqwest::Proxy>, String> {
        let mut failures = Vec::new();
        for proxy in &self.plain {
            match proxy.tested_for(url).await {
                Ok(proxy) => return Ok(Some(proxy)),
                Err(why) => failures.push(why),
            }
        }

        match self.other.as_deref().map(reqwest::Proxy::https) {
            Some(Ok(proxy)) => return Ok(Some(proxy)),
            Some(Err(_)) => failures.push("HTTPS_PROXY is not a valid URL".to_owned()),
            None => {}
        }
        if failures.is_empty() { Ok(None) } else { Err(failures.join("; ")) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proxy_url_is_parsed_in_its_common_forms_and_invalid_ones_are_rejected() {
        for (text, address, credentials) in [
            (" HTTP://proxy.example:3128/\n", "proxy.example:3128", None),
            ("proxy.example", "proxy.example:80", None),
            ("http://[::1]:8080", "[::1]:8080", None),
            ("http://CORP%5Cann:p%40ss%25@10.0.0.1:8080", "10.0.0.1:8080", Some("CORP\\ann:p@ss%")),
            ("ann:p@s:s/#://?@proxy:8080", "proxy:8080", Some("ann:p@s:s/#://?")),
            ("http://token@proxy:8080", "proxy:8080", Some("token:")),
        ] {
            let proxy = HttpProxy::parse(text).unwrap();
            assert_eq!(format!("{proxy:?}"), format!("http://{address}"));
            assert_eq!(proxy.credentials.as_deref().map(Vec::as_slice), credentials.map(str::as_bytes));
        }

        for bad in [
            "",
            "socks5://proxy:1080",
            "http://proxy:0",
            "http://proxy:99999",
            "http://wpad/proxy.pac",
            "a b",
        ] {
            assert!(HttpProxy::parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn proxy_connect_error_distinguishes_ntlm_only_wrong_password_and_non_http_replies() {
        let proxy = HttpProxy::parse("ann:secret@proxy:8080").unwrap();
        let ntlm = "http/1.1 407 no\r\nproxy-authenticate: ntlm\r\n";
        assert!(proxy.check_reply(ntlm, "a:443").unwrap_err().contains("NTLM"));

        let both = format!("{ntlm}proxy-authenticate: basic realm=\"x\"\r\n");
        assert!(proxy.check_reply(&both, "a:443").unwrap_err().contains("Check the user name"));

        assert!(proxy.check_reply("ssh-2.0", "a:443").unwrap_err().contains("does not speak HTTP"));
    }
}
