//! HTTP security helpers of both consoles: proxy detection, the `Host` check against DNS rebinding, the
//! security headers of every response, the login cookie, and the redirect after a login.

use std::net::IpAddr;

use percent_encoding::percent_decode_str;
use quire_proto::input::HostPort;

use crate::list::percent_encode;

/// Length limit of the redirect target. URL encoding in the login form can triple it.
pub const MAX_REDIRECT_BYTES: usize = 1000;
/// How long a browser remembers the redirect target while its user gets a login link.
const TARGET_COOKIE_SECONDS: u64 = 30 * 60;

/// Headers of every response. A page may load only what the program itself serves, no inline code runs,
/// and other sites can neither frame a page nor learn its URL.
pub const SECURITY_HEADERS: [(&str, &str); 4] = [
    (
        "content-security-policy",
        "default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self'; img-src 'self'; \
         form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    // Not `no-referrer`, which would make browsers send no origin with a form.
    ("referrer-policy", "same-origin"),
    ("x-frame-options", "DENY"),
];

/// Whether a reverse proxy forwarded the request.
///
/// Such a request can name this machine as its host, as a local user's does, so a console that needs no
/// token from local users must still demand one here. A proxy that speaks HTTP/1.1 and adds no header, as
/// nginx 1.30 does by default, cannot be recognised here, so each console has a further rule.
pub fn is_proxied<'h>(http_1_0: bool, headers: impl IntoIterator<Item = &'h str>) -> bool {
    let is_proxy_header =
        |name: &str| matches!(name, "forwarded" | "via" | "x-real-ip") || name.starts_with("x-forwarded-");
    http_1_0 || headers.into_iter().any(is_proxy_header)
}

/// Whether a request's `Host` is `localhost` or a loopback address. Any other name that resolves to this
/// machine means that a foreign page is trying to read the console (DNS rebinding).
pub fn is_loopback_host(host: &str) -> bool {
    let name = HostPort::split(host).bare_host();
    name.eq_ignore_ascii_case("localhost")
        || name.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

/// The login cookie. It is `Secure` if a proxy reports TLS in `X-Forwarded-Proto`. `Lax` lets a link in a mail open a
/// page; `csrf` refuses cross-site forms.
pub fn login_cookie(name: &str, token: &str, forwarded_proto: Option<&str>) -> String {
    let secure = if forwarded_proto == Some("https") { "; Secure" } else { "" };
    format!("{name}={token}; Path=/; HttpOnly; SameSite=Lax{secure}")
}

/// The target of the redirect after login: `to` if it is a path on this console, otherwise `/`. Browsers
/// take `//` and `/\` as the start of another server's name, even with a tab or line break in between.
pub fn safe_redirect_target(to: &str) -> &str {
    let is_local = to.starts_with('/')
        && !to.starts_with("//")
        && to.len() <= MAX_REDIRECT_BYTES
        && to.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'\\');
    if is_local { to } else { "/" }
}

/// The address of the login page that continues at `to`.
pub fn login_href(to: &str) -> String {
    match safe_redirect_target(to) {
        "/" => "/login".to_owned(),
        to => format!("/login?to={}", percent_encode(to)),
    }
}

/// The cookie that keeps the redirect target for a login by a link, whose address is made elsewhere and cannot hold it.
/// `None` for the start page.
pub fn target_cookie(name: &str, to: &str, forwarded_proto: Option<&str>) -> Option<String> {
    let to = Some(safe_redirect_target(to)).filter(|to| *to != "/")?;
    let cookie = login_cookie(name, &percent_encode(to), forwarded_proto);
    Some(format!("{cookie}; Max-Age={TARGET_COOKIE_SECONDS}"))
}

/// The target in the value of a [`target_cookie`]. It is checked again, because another server of the host can set cookies.
pub fn remembered_target(cookie: Option<&str>) -> String {
    let to = percent_decode_str(cookie.unwrap_or_default()).decode_utf8_lossy();
    safe_redirect_target(&to).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reverse_proxy_is_detected_by_its_headers_or_http_1_0() {
        assert!(!is_proxied(false, ["host", "accept", "cookie"]));
        assert!(is_proxied(true, ["host"]));
        for added in ["forwarded", "via", "x-real-ip", "x-forwarded-for", "x-forwarded-host"] {
            assert!(is_proxied(false, ["host", added]), "{added}");
        }
    }

    #[test]
    fn only_localhost_and_loopback_addresses_are_loopback_hosts() {
        for host in ["localhost:80", "127.0.0.1:8480", "127.9.9.9", "[::1]:8480", "[::1]", "LOCALHOST"] {
            assert!(is_loopback_host(host), "{host}");
        }
        for host in
            ["", "evil.example", "127.0.0.1.evil.example:80", "10.0.0.1", "[::2]:1", "localhost.evil:1"]
        {
            assert!(!is_loopback_host(host), "{host}");
        }
    }

    #[test]
    fn login_cookie_is_secure_behind_a_tls_proxy() {
        assert_eq!(login_cookie("quire", "t", None), "quire=t; Path=/; HttpOnly; SameSite=Lax");
        assert!(login_cookie("quire", "t", Some("https")).ends_with("; Secure"));
    }

    #[test]
    fn target_cookie_keeps_only_a_path_of_this_console() {
        let cookie = target_cookie("t", "/devices?q=a;b", None).unwrap();
        let value = cookie.split(['=', ';']).nth(1);
        assert_eq!(remembered_target(value), "/devices?q=a;b");

        assert_eq!(target_cookie("t", "//other.example", None), None);
        for value in [None, Some("%2F%2Fother.example"), Some("/%0d%0ax"), Some("/%ff")] {
            assert_eq!(remembered_target(value), "/");
        }
    }
}
