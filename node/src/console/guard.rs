//! Authentication of console requests: API tokens, roles, and the loopback and same-origin checks.
//!
//! Pages need no login only if the console listens on loopback; there, a request that names another host is
//! refused. On any other address pages need a token. The API always needs one.

use axum::http::HeaderMap;
use quire_coordinator::store::tables::{Table, TableRead, TableReadExt as _};
use quire_proto::store::ApiTokenRow;
use ring::digest::{SHA256, digest};

/// What a caller may do; each role includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TokenRole {
    /// Reads.
    Viewer,
    /// Accepts and refuses found segments.
    Operator,
    /// May do no more here: all else is asked for at the control socket.
    Admin,
}

impl TokenRole {
    fn from_word(word: &str) -> Option<TokenRole> {
        match word {
            "viewer" => Some(TokenRole::Viewer),
            "operator" => Some(TokenRole::Operator),
            "admin" => Some(TokenRole::Admin),
            _ => None,
        }
    }
}

/// The client that requests a page: its role, and its name in the audit log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Caller {
    pub(super) role: TokenRole,
    pub(super) by: String,
}

impl Caller {
    /// A user on the node's own machine.
    pub(super) fn local() -> Caller {
        Caller { role: TokenRole::Admin, by: "console".to_owned() }
    }
}

/// The cookie that a login leaves.
pub(crate) const LOGIN_COOKIE: &str = "quire_token";

/// Returns the holder of the request's token, if the token is valid.
pub(super) fn authenticate(tables: &impl TableRead, headers: &HeaderMap) -> Option<Caller> {
    let token = bearer(headers).or_else(|| cookie(headers))?;
    let id = token.split_once('.').map_or("", |(id, _)| id);
    role_of(tables, token).map(|role| Caller { role, by: format!("console, token {id}") })
}

/// The role of a token, where it is a good one.
pub(super) fn role_of(tables: &impl TableRead, token: &str) -> Option<TokenRole> {
    let (id, secret) = token.split_once('.')?;
    let row: ApiTokenRow = tables.row(Table::ApiTokens, id.as_bytes()).ok()??;
    // Digests are compared, so the time it takes tells nothing about the secret.
    let good = digest(&SHA256, secret.as_bytes()).as_ref() == row.secret_sha256.as_ref();
    good.then(|| TokenRole::from_word(&row.role)).flatten()
}

fn bearer(headers: &HeaderMap) -> Option<&str> {
    header_text(headers, "authorization")?.strip_prefix("Bearer ")
}

fn cookie(headers: &HeaderMap) -> Option<&str> {
    header_text(headers, "cookie")?
        .split("; ")
        .find_map(|pair| pair.strip_prefix(LOGIN_COOKIE)?.strip_prefix('='))
}

/// A header's text.
pub(super) fn header_text<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h str> {
    headers.get(name).and_then(|value| value.to_str().ok())
}

/// True when the request names the console by a loopback address.
pub(crate) fn is_loopback_host(headers: &HeaderMap) -> bool {
    header_text(headers, "host").is_some_and(quire_web::is_loopback_host)
}

/// True when a form was sent by a page of this console. Browsers say so over TLS and on the machine itself, and else name
/// the page's origin: behind a proxy with TLS, the host may have another name than in the browser.
pub(crate) fn is_same_origin(headers: &HeaderMap) -> bool {
    match (
        header_text(headers, "sec-fetch-site"),
        header_text(headers, "origin"),
        header_text(headers, "host"),
    ) {
        (Some(site), _, _) => site == "same-origin",
        (None, Some(origin), Some(host)) => origin.split_once("://").is_some_and(|(_, from)| from == host),
        (None, _, _) => false,
    }
}

#[cfg(test)]
mod tests {
    use axum::http::{HeaderValue, header};
    use quire_coordinator::store::tables::MemoryTables;

    use super::*;

    #[test]
    fn the_audit_can_name_a_token_and_not_its_secret() {
        let secret_sha256 = digest(&SHA256, b"hush").as_ref().to_vec().into();
        let row = ApiTokenRow { secret_sha256, role: "operator".into(), ..ApiTokenRow::default() };
        let mut tables = MemoryTables::default();
        tables.change(|tables| tables.put(Table::ApiTokens, b"abc", &row));
        let with = |token: &'static str| {
            let headers = HeaderMap::from_iter([(header::AUTHORIZATION, HeaderValue::from_static(token))]);
            authenticate(&tables, &headers)
        };
        let known = Caller { role: TokenRole::Operator, by: "console, token abc".to_owned() };
        assert_eq!(with("Bearer abc.hush"), Some(known));
        assert_eq!((with("Bearer abc.other"), with("Bearer abc"), with("abc.hush")), (None, None, None));
    }

    #[test]
    fn forms_of_other_sites_are_foreign() {
        let from = |origin: &'static str| {
            let host = HeaderValue::from_static("127.0.0.1:7480");
            HeaderMap::from_iter([(header::HOST, host), (header::ORIGIN, HeaderValue::from_static(origin))])
        };
        assert!(is_same_origin(&from("http://127.0.0.1:7480")));
        for bad in ["http://evil.example", "null", "http://127.0.0.1:9"] {
            assert!(!is_same_origin(&from(bad)), "{bad}");
        }
        assert!(!is_same_origin(&HeaderMap::new()));
        let mut proxied = from("https://quire.example");
        for (site, ours) in [("same-origin", true), ("same-site", false), ("cross-site", false)] {
            proxied.insert("sec-fetch-site", HeaderValue::from_static(site));
            assert_eq!(is_same_origin(&proxied), ours, "{site}");
        }
    }

    #[test]
    fn names_that_merely_point_here_are_foreign() {
        let host =
            |text: &'static str| HeaderMap::from_iter([(header::HOST, HeaderValue::from_static(text))]);
        for good in ["127.0.0.1:7480", "localhost:7480", "127.0.0.1", "[::1]:7480"] {
            assert!(is_loopback_host(&host(good)), "{good}");
        }
        for bad in ["evil.example:7480", "127.0.0.1.evil.example", "10.0.0.1:7480"] {
            assert!(!is_loopback_host(&host(bad)), "{bad}");
        }
        assert!(!is_loopback_host(&HeaderMap::new()));
    }
}
