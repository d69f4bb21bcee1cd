//! Authentication of console requests: roles, API tokens, sessions and the loopback check.
//!
//! Only the [`LocalViewers`] can view pages without a login, and their requests are refused if they name another host.
//! Acting needs an operator's login everywhere, and the API always needs a login.

mod session_files;
pub(super) mod sessions;

use std::net::SocketAddr;

use axum::http::HeaderMap;
use quire_cluster::clock;
use quire_coordinator::store::tables::{Table, TableRead, TableReadExt as _};
use quire_proto::id::Millis;
use quire_proto::store::{ApiTokenRow, ConsoleLogin};
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use super::ConsoleState;

/// What a caller may do; each role includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum TokenRole {
    /// Views the pages.
    Viewer,
    /// Does everything that the pages offer.
    Operator,
    /// The same as an operator; all else needs the command line.
    Admin,
}

impl TokenRole {
    pub(super) fn word(self) -> &'static str {
        match self {
            TokenRole::Viewer => "viewer",
            TokenRole::Operator => "operator",
            TokenRole::Admin => "admin",
        }
    }

    fn from_word(word: &str) -> Option<TokenRole> {
        [TokenRole::Viewer, TokenRole::Operator, TokenRole::Admin]
            .into_iter()
            .find(|role| role.word() == word)
    }
}

/// Who may view pages without a login.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LocalViewers {
    Nobody,
    /// Root and the node's own user, who can read its data directory anyway. A plain reverse proxy differs from a local
    /// browser only in the user that it runs as.
    OwnUser,
    Everybody,
}

impl LocalViewers {
    pub(crate) fn of(console: SocketAddr, requires_login: bool) -> Self {
        if requires_login || !console.ip().is_loopback() {
            LocalViewers::Nobody
        } else if quire_web::is_turned_off("QUIRE_LOGIN") {
            LocalViewers::Everybody
        } else {
            LocalViewers::OwnUser
        }
    }

    pub(super) fn include(self, client: Option<SocketAddr>, console: SocketAddr) -> bool {
        match self {
            LocalViewers::Nobody => false,
            LocalViewers::OwnUser => {
                client.is_some_and(|client| quire_platform::tcp::is_opened_by_own_user(client, console))
            }
            LocalViewers::Everybody => true,
        }
    }
}

/// How a caller logged in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum LoginKind {
    None,
    Token,
    /// A session, with its id.
    Session(String),
}

/// The client that requests a page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Caller {
    pub(super) role: TokenRole,
    /// The caller's name in the audit log.
    pub(super) by: String,
    pub(super) login: LoginKind,
    /// The caller is on the node's own machine.
    pub(super) local: bool,
}

impl Caller {
    /// A user on the node's own machine who has not logged in.
    pub(super) fn local() -> Caller {
        Caller { role: TokenRole::Viewer, by: "console".to_owned(), login: LoginKind::None, local: true }
    }

    /// Whether the caller may accept and refuse found networks. This is the only action that a local user needs no
    /// login for.
    pub(super) fn may_decide_segments(&self) -> bool {
        self.local || self.role >= TokenRole::Operator
    }
}

impl ConsoleState {
    /// Returns the caller that the request's session or token identifies, if that is valid.
    pub(super) fn authenticate(&self, headers: &HeaderMap) -> Option<Caller> {
        // A bearer token takes precedence over a session cookie.
        let session = match bearer(headers) {
            Some(_) => None,
            None => self.sessions_of(headers).pop(),
        };
        let Some((_, session)) = session else { return authenticate_token(&self.cluster.view(), headers) };

        let role = TokenRole::from_word(&session.role)?;
        let login = LoginKind::Session(sessions::id_of(&session).to_owned());
        Some(Caller { role, by: format!("console, {}", session.name), login, local: false })
    }

    /// Returns the valid sessions in the request's cookies, each with the name of its cookie.
    pub(super) fn sessions_of<'h>(&self, headers: &'h HeaderMap) -> Vec<(&'h str, ConsoleLogin)> {
        let valid = self.sessions.list(clock::now()).unwrap_or_default();

        let offered = cookies(headers).filter(|(name, _)| name.starts_with(sessions::COOKIE_PREFIX));
        let found = offered.filter_map(|(name, secret)| {
            let secret_sha256 = sessions::hash(secret);
            let session = valid.iter().find(|session| session.secret_sha256 == secret_sha256)?;
            Some((name, session.clone()))
        });
        found.collect()
    }
}

/// The cookie that holds the token after a login with a token.
pub(crate) const LOGIN_COOKIE: &str = "quire_token";

/// Returns the caller that the request's token identifies, if the token is valid.
fn authenticate_token(tables: &impl TableRead, headers: &HeaderMap) -> Option<Caller> {
    let token = bearer(headers).or_else(|| cookie(headers, LOGIN_COOKIE))?;
    token_caller(tables, token, clock::now())
}

pub(super) fn is_expired(token: &ApiTokenRow, now: Millis) -> bool {
    token.expires_at_ms > 0 && token.expires_at_ms <= now.0
}

/// Returns the caller that a token identifies, or `None` if the token is not valid at `now`.
pub(super) fn token_caller(tables: &impl TableRead, token: &str, now: Millis) -> Option<Caller> {
    let (id, secret) = token.split_once('.')?;
    let row: ApiTokenRow = tables.row(Table::ApiTokens, id.as_bytes()).ok()??;

    // Digests are compared, so the timing reveals nothing about the secret.
    if digest(&SHA256, secret.as_bytes()).as_ref() != row.secret_sha256.as_ref() || is_expired(&row, now) {
        return None;
    }

    let by = match row.name.as_str() {
        "" => format!("console, token {id}"),
        name => format!("console, token {name} ({id})"),
    };
    Some(Caller { role: TokenRole::from_word(&row.role)?, by, login: LoginKind::Token, local: false })
}

fn bearer(headers: &HeaderMap) -> Option<&str> {
    header_text(headers, "authorization")?.strip_prefix("Bearer ")
}

pub(super) fn cookie<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h str> {
    cookies(headers).find(|(other, _)| *other == name).map(|(_, value)| value)
}

/// The names and values of the request's cookies.
fn cookies(headers: &HeaderMap) -> impl Iterator<Item = (&str, &str)> {
    let lines = headers.get_all("cookie").iter().filter_map(|line| line.to_str().ok());
    lines.flat_map(|line| line.split(';')).filter_map(|pair| pair.trim().split_once('='))
}

pub(super) fn header_text<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h str> {
    headers.get(name).and_then(|value| value.to_str().ok())
}

/// True when the request names the console by a loopback address.
pub(crate) fn is_loopback_host(headers: &HeaderMap) -> bool {
    header_text(headers, "host").is_some_and(quire_web::is_loopback_host)
}

#[cfg(test)]
mod tests {
    use axum::http::{HeaderValue, header};
    use quire_coordinator::store::tables::MemoryTables;

    use super::*;

    #[test]
    fn only_a_valid_bearer_token_authenticates_and_its_audit_name_has_no_secret() {
        let secret_sha256 = digest(&SHA256, b"hush").as_ref().to_vec().into();
        let row = ApiTokenRow { secret_sha256, role: "operator".into(), ..ApiTokenRow::default() };
        let mut tables = MemoryTables::default();
        tables.change(|tables| tables.put(Table::ApiTokens, b"abc", &row));
        let caller_for = |token: &'static str| {
            let headers = HeaderMap::from_iter([(header::AUTHORIZATION, HeaderValue::from_static(token))]);
            authenticate_token(&tables, &headers)
        };

        let expected = Caller {
            role: TokenRole::Operator,
            by: "console, token abc".to_owned(),
            login: LoginKind::Token,
            local: false,
        };
        assert_eq!(caller_for("Bearer abc.hush"), Some(expected));
        assert_eq!(
            (caller_for("Bearer abc.other"), caller_for("Bearer abc"), caller_for("abc.hush")),
            (None, None, None)
        );
    }

    #[test]
    fn only_localhost_and_loopback_addresses_count_as_loopback_hosts() {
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

    #[test]
    fn named_token_acts_under_its_name_until_it_expires() {
        let row = ApiTokenRow {
            id: "abc".into(),
            secret_sha256: digest(&SHA256, b"hush").as_ref().to_vec().into(),
            role: "viewer".into(),
            name: "Grafana".into(),
            expires_at_ms: 1_000,
        };
        let mut tables = MemoryTables::default();
        tables.change(|tables| tables.put(Table::ApiTokens, b"abc", &row));

        let caller = token_caller(&tables, "abc.hush", Millis(999)).unwrap();
        assert_eq!(caller.by, "console, token Grafana (abc)");
        assert_eq!(quire_coordinator::privacy::anonymous_actor(&caller.by), "console");
        assert_eq!(token_caller(&tables, "abc.hush", Millis(1_000)), None);
    }
}
