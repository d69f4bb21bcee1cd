//! Protection against cross-site request forgery, for every form of both consoles.
//!
//! Browsers name the source of a request in headers that a page cannot set, so forms need no token:
//!
//! - Over TLS and on loopback, `Sec-Fetch-Site` says whether the request comes from the same origin.
//! - Over plain HTTP, browsers send only `Origin`, which must name the requested host.
//! - A request with neither header comes from a script. It holds no other user's cookie, and passes.

use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};

const REFUSAL: &str = "This form was sent from another site, so nothing was changed. Open the page here and \
    send it again. A reverse proxy must pass on the Host header, or set X-Forwarded-Host.";

/// Middleware that answers a cross-site request with 403, unless its method is safe, such as GET.
pub async fn reject_cross_site(request: Request, next: Next) -> Response {
    if request.method().is_safe() {
        return next.run(request).await;
    }

    let mut headers = request.headers().clone();
    // HTTP/2 carries the host in the URI.
    if let Some(host) = request.uri().authority().and_then(|host| HeaderValue::from_str(host.as_str()).ok()) {
        headers.entry(header::HOST).or_insert(host);
    }
    if !is_cross_site(&headers) {
        return next.run(request).await;
    }

    if request.uri().path().starts_with("/api/") {
        return (StatusCode::FORBIDDEN, axum::Json(serde_json::json!({ "error": REFUSAL }))).into_response();
    }
    (StatusCode::FORBIDDEN, format!("{REFUSAL}\n")).into_response()
}

/// Whether a browser sent the request from a page of another origin.
pub fn is_cross_site(headers: &HeaderMap) -> bool {
    if let Some(site) = headers.get("sec-fetch-site") {
        return site != "same-origin" && site != "none";
    }

    let Some(origin) = headers.get(header::ORIGIN) else { return false };
    let Some((scheme, source)) = origin.to_str().ok().and_then(|origin| origin.split_once("://")) else {
        return true;
    };

    let default_port = if scheme == "https" { ":443" } else { ":80" };
    // A foreign page cannot add `X-Forwarded-Host`: that needs a CORS preflight, which is never granted.
    let hosts = ["host", "x-forwarded-host"].into_iter().filter_map(|name| headers.get(name)?.to_str().ok());
    let is_own_host = hosts
        .filter_map(|list| list.split(',').next())
        .map(str::trim)
        .any(|host| host.strip_suffix(default_port).unwrap_or(host).eq_ignore_ascii_case(source));
    !is_own_host
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(headers: &[(&'static str, &'static str)]) -> bool {
        let pairs = headers.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
        is_cross_site(&pairs.collect())
    }

    #[test]
    fn csrf_check_prefers_sec_fetch_site_to_the_origin_header() {
        for (site, cross) in
            [("same-origin", false), ("none", false), ("same-site", true), ("cross-site", true)]
        {
            let behind_proxy =
                [("sec-fetch-site", site), ("origin", "https://quire.example"), ("host", "127.0.0.1:7480")];
            assert_eq!(refused(&behind_proxy), cross, "{site}");
        }
    }

    #[test]
    fn csrf_check_over_plain_http_requires_the_origin_to_match_the_host() {
        let host = ("host", "10.1.0.7:7480");
        assert!(!refused(&[host, ("origin", "http://10.1.0.7:7480")]));
        for foreign in ["http://other.example", "null", "", "http://10.1.0.7", "http://10.1.0.7:7481"] {
            assert!(refused(&[host, ("origin", foreign)]), "{foreign}");
        }
        assert!(refused(&[("origin", "http://10.1.0.7:7480")]));
    }

    #[test]
    fn csrf_check_accepts_an_origin_matching_the_host_or_the_forwarded_host() {
        let origin = ("origin", "https://quire.example");
        assert!(!refused(&[origin, ("host", "Quire.Example:443")]));
        assert!(!refused(&[
            origin,
            ("host", "127.0.0.1:7480"),
            ("x-forwarded-host", "quire.example, inner")
        ]));
        assert!(refused(&[origin, ("host", "127.0.0.1:7480"), ("x-forwarded-host", "other.example")]));
    }

    #[test]
    fn csrf_check_allows_a_request_without_browser_headers() {
        assert!(!refused(&[("host", "10.1.0.7:7480"), ("cookie", "quire_token=a.b")]));
    }
}
