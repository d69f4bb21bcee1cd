//! HTTP proxies: their URLs, the environment variables that name them, and CONNECT (RFC 9110, section 9.3.6).
//!
//! Invariant: no error and no `Debug` output contains a proxy's user name or password.

use std::fmt;
use std::time::Duration;

use hyper_util::client::proxy::matcher::Matcher;
use percent_encoding::percent_decode_str;
use quire_proto::input::HostPort;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tonic::transport::Uri;
use zeroize::Zeroizing;

use super::fault::THE_PROXY;

/// Timeout for the reply to CONNECT. It includes the proxy's own DNS lookup and connection.
const REPLY_TIMEOUT: Duration = Duration::from_secs(15);
/// Size limit of the reply's status line and headers.
const MAX_REPLY_BYTES: usize = 16 << 10;

/// An HTTP proxy. It displays as `http://HOST:PORT`.
#[derive(Clone, PartialEq, Eq)]
pub struct HttpProxy {
    /// `HOST:PORT`.
    address: String,
    /// `USER:PASSWORD` for Basic authentication.
    pub credentials: Option<Zeroizing<Vec<u8>>>,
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
        Ok(HttpProxy { address, credentials })
    }

    pub fn host(&self) -> &str {
        super::host_of(&self.address)
    }

    /// Returns this proxy for an HTTPS request to `url`. `None` if `NO_PROXY` exempts the URL, or a test tunnel to it
    /// fails.
    pub async fn for_request(&self, url: &reqwest::Url) -> Option<reqwest::Proxy> {
        const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
        if url.scheme() != "https" || is_exempt(url.as_str(), &env_var("NO_PROXY").unwrap_or_default()) {
            return None;
        }

        let target = format!("{}:{}", url.host_str()?, url.port_or_known_default()?);
        let probe = tokio::time::timeout(PROBE_TIMEOUT, self.tunnel(&target, PROBE_TIMEOUT));
        if !matches!(probe.await, Ok(Ok(_))) {
            tracing::info!("the cluster's proxy opens no tunnel for a notification; trying without it");
            return None;
        }

        let proxy = reqwest::Proxy::https(self.to_string()).ok()?;
        let Some(credentials) = &self.credentials else { return Some(proxy) };
        let mut login: reqwest::header::HeaderValue =
            format!("Basic {}", data_encoding::BASE64.encode(credentials)).parse().ok()?;
        login.set_sensitive(true);
        Some(proxy.custom_http_auth(login))
    }

    /// Opens a tunnel to `target`, a `HOST:PORT` that the proxy resolves.
    pub(crate) async fn tunnel(&self, target: &str, connect_timeout: Duration) -> Result<TcpStream, String> {
        let connected = super::connect(&self.address, connect_timeout).await;
        let mut stream =
            connected.map_err(|error| format!("{THE_PROXY} {self} cannot be reached: {error}"))?;

        let reply = match tokio::time::timeout(REPLY_TIMEOUT, self.send_connect(&mut stream, target)).await {
            Ok(Ok(reply)) => self.check_reply(&reply, target),
            Ok(Err(error)) => Err(format!("ended the connection without a reply to CONNECT ({error})")),
            Err(_) => Err(format!("did not reply to CONNECT within {} s", REPLY_TIMEOUT.as_secs())),
        };
        reply.map(|()| stream).map_err(|why| {
            super::dns::report_failure(self.host());
            format!("{THE_PROXY} {self} {why}")
        })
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
        let status = head.strip_prefix("http/").and_then(|rest| rest.split_whitespace().nth(1)?.parse().ok());
        let Some::<u16>(status) = status else {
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

/// Validates `HOST[:PORT]`, and returns it as `HOST:PORT`. The default port is 80.
fn parse_authority(text: &str) -> Option<String> {
    let HostPort { host, port } = HostPort::split(text);
    let port = match port {
        Some(port) => port.parse::<u16>().ok().filter(|port| *port != 0)?,
        None => 80,
    };

    let is_name = host.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_'));
    let is_ipv6 = host.starts_with('[') && host.ends_with(']') && super::dns::literal(host).is_some();
    (!host.is_empty() && (is_name || is_ipv6)).then(|| format!("{host}:{port}"))
}

/// The first non-blank value of the environment variable, in upper or lower case.
fn env_var(name: &str) -> Option<String> {
    let values = [name.to_owned(), name.to_lowercase()].map(std::env::var);
    values.into_iter().flatten().find(|value| !value.trim().is_empty())
}

/// The value of `HTTPS_PROXY`, unless `NO_PROXY` exempts `url`. Both may also be in lower case.
pub fn from_environment(url: &str) -> Option<String> {
    env_var("HTTPS_PROXY").filter(|_| !is_exempt(url, &env_var("NO_PROXY").unwrap_or_default()))
}

/// The host that `reqwest` connects to for `url`: the environment's proxy, or the URL's own host.
pub fn first_hop(url: &str) -> Option<String> {
    let uri: Uri = url.parse().ok()?;
    let proxy = Matcher::from_env().intercept(&uri).filter(|_| uri.scheme_str() == Some("https"));
    proxy.as_ref().map_or(&uri, |proxy| proxy.uri()).host().map(str::to_owned)
}

fn is_exempt(url: &str, no_proxy: &str) -> bool {
    let Ok(uri) = url.parse::<Uri>() else { return false };

    let port = format!(":{}", uri.port_u16().unwrap_or(443));
    // The matcher knows domains, addresses and prefixes, but not `*.DOMAIN` or `HOST:PORT`.
    let entries = no_proxy.split([',', ';', ' ']).filter(|entry| !entry.is_empty());
    let entries: Vec<&str> = entries
        .map(|entry| {
            entry.strip_suffix(&port).unwrap_or(entry).trim_start_matches("*.").trim_matches(['[', ']'])
        })
        .collect();

    let matcher = Matcher::builder().all("http://proxy").no(entries.join(",").to_lowercase()).build_lossy();
    entries.contains(&"*") || matcher.intercept(&uri).is_none()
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
    fn no_proxy_variable_matches_wildcards_domains_ports_and_prefixes() {
        for list in ["*", "example.org", "a, .EXAMPLE.org", "*.example.org", "admin.example.org:8443"] {
            assert!(is_exempt("https://admin.example.org:8443", list), "{list}");
        }
        for list in ["", "ample.org", "admin.example.org:443", "10.0.0.0/8"] {
            assert!(!is_exempt("https://admin.example.org:8443", list), "{list}");
        }
        assert!(is_exempt("https://10.1.2.3", "10.0.0.0/8") && is_exempt("https://10.1.2.3", "*"));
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
