//! Logging in by token or by link, logging out, and the checks of who may see a page or send a form.

use std::net::SocketAddr;
use std::sync::Arc;

use askama::Template;
use axum::Router;
use axum::extract::{ConnectInfo, DefaultBodyLimit, Form, FromRequestParts, Query, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, StatusCode, Uri, Version, header};
use axum::middleware::Next;
use axum::response::{AppendHeaders, IntoResponse, Redirect, Response};
use quire_cluster::clock;
use quire_web::routing::{get, post};
use quire_web::{Notice, login_href, remembered_target, safe_redirect_target, target_cookie};
use serde::Deserialize;

use super::{MessagePage, PageHeader, render_form, render_page};
use crate::console::ConsoleState;
use crate::console::guard::sessions::{self, LoginReach};
use crate::console::guard::{self, Caller, TokenRole};

/// Size limit of the forms that need no login.
const MAX_LOGIN_BYTES: usize = 4096;

/// The page that the browser was to see after its login.
const TARGET_COOKIE: &str = "quire_target";

/// The one change that a local user may make without a login: the decision on a found network.
const LOCAL_FORM: &str = "/segments";

pub(super) const END_AWAITS_QUORUM: &str =
    "The session has ended on this node. It ends on the others once this node reaches a majority of them.";

pub(super) fn routes() -> Router<Arc<ConsoleState>> {
    Router::new()
        .route("/login", get(login_page).merge(post(log_in_by_token)))
        .route("/login/link", get(link_page).merge(post(log_in_by_link)))
        .route("/logout", post(log_out))
        .route("/setup", get(used_setup_link).merge(post(used_setup_link)))
        .layer(DefaultBodyLimit::max(MAX_LOGIN_BYTES))
}

/// A request to a console on loopback names another host, as with DNS rebinding.
pub(super) struct ForeignHost;

/// Finds out who sent a request. A local viewer needs no login, but does through a proxy.
pub(super) fn identify(state: &ConsoleState, request: &Request) -> Result<Option<Caller>, ForeignHost> {
    let headers = request.headers();
    let names = headers.keys().map(header::HeaderName::as_str);
    let client = request.extensions().get::<ConnectInfo<SocketAddr>>().map(|client| client.0);
    let local = !quire_web::is_proxied(request.version() == Version::HTTP_10, names)
        && state.local_viewers.include(client, state.doctor.console);
    if local && !guard::is_loopback_host(headers) {
        return Err(ForeignHost);
    }

    let caller = state.authenticate(headers).or_else(|| local.then(Caller::local));
    Ok(caller.map(|caller| Caller { local, ..caller }))
}

/// Where a login continues that this request has led to. A form cannot be repeated, and an event stream is no page.
pub(super) fn requested_page<'a>(method: &Method, uri: &'a Uri, headers: &HeaderMap) -> &'a str {
    let is_stream = guard::header_text(headers, "accept") == Some("text/event-stream");
    let page = uri.path_and_query().filter(|_| method.is_safe() && !is_stream);
    page.map_or("/", |page| page.as_str())
}

/// Lets viewers see pages, and only operators send forms.
pub(super) async fn require_login(
    State(state): State<Arc<ConsoleState>>,
    mut request: Request,
    next: Next,
) -> Response {
    let caller = match identify(&state, &request) {
        Ok(Some(caller)) => caller,
        Ok(None) => {
            let to = requested_page(request.method(), request.uri(), request.headers());
            return Redirect::to(&login_href(to)).into_response();
        }
        Err(ForeignHost) => {
            return (StatusCode::FORBIDDEN, "this console answers to its loopback address only\n")
                .into_response();
        }
    };

    let path = request.uri().path();
    let may_send = match path {
        LOCAL_FORM => caller.may_decide_segments(),
        // A comparison changes nothing.
        super::compare::PATH => true,
        _ => caller.role >= TokenRole::Operator,
    };
    if !request.method().is_safe() && !may_send {
        return operator_needed(PageHeader::new(&state, Some(&caller), path));
    }

    request.extensions_mut().insert(caller);
    next.run(request).await
}

/// Extracts a caller who is at least an operator.
pub(super) struct Operator(pub(super) Caller);

impl FromRequestParts<Arc<ConsoleState>> for Operator {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, state: &Arc<ConsoleState>) -> Result<Self, Response> {
        match parts.extensions.get::<Caller>() {
            Some(caller) if caller.role >= TokenRole::Operator => Ok(Operator(caller.clone())),
            _ => Err(operator_needed(PageHeader::of_request(state, parts))),
        }
    }
}

fn operator_needed(head: PageHeader) -> Response {
    let text = match head.login {
        true => "Your login can only view. This page needs an operator's login.",
        false => "Without a login you can only view. This page needs an operator's login.",
    };
    let href = &login_href(&head.page);
    MessagePage { head, title: "Log in as an operator", text, href, button: "Log in" }
        .respond(StatusCode::FORBIDDEN)
}

#[derive(Template)]
#[template(path = "login.html")]
struct LoginPage {
    data_dir: String,
    error: &'static str,
    to: String,
}

fn login_form(state: &ConsoleState, error: &'static str, field: Option<&str>, to: &str) -> Response {
    // The path helps a local user to type the command. Remote clients must not learn it.
    let data_dir = if state.doctor.console.ip().is_loopback() {
        state.doctor.data_dir.display().to_string()
    } else {
        "DIR".to_owned()
    };

    let status = if error.is_empty() { StatusCode::OK } else { StatusCode::FORBIDDEN };
    let to = safe_redirect_target(to).to_owned();
    (status, render_form(&LoginPage { data_dir, error, to }, field)).into_response()
}

#[derive(Deserialize)]
struct LoginQuery {
    #[serde(default)]
    to: String,
}

async fn login_page(
    State(state): State<Arc<ConsoleState>>,
    headers: HeaderMap,
    Query(LoginQuery { to }): Query<LoginQuery>,
) -> Response {
    let cookie = target_cookie(TARGET_COOKIE, &to, guard::header_text(&headers, "x-forwarded-proto"));
    let cookie = AppendHeaders(cookie.map(|cookie| (header::SET_COOKIE, cookie)));
    (cookie, login_form(&state, "", None, &to)).into_response()
}

async fn used_setup_link(State(state): State<Arc<ConsoleState>>) -> Response {
    login_form(&state, "This node is set up already, so its set-up link no longer works.", None, "/")
}

/// Sets the cookies for `token` and `session`, ends the browser's previous session, and redirects to `to`.
/// An empty string deletes its cookie.
async fn replace_login(
    state: &ConsoleState,
    headers: &HeaderMap,
    token: &str,
    session: &str,
    to: &str,
) -> Response {
    let previous = state.sessions_of(headers);
    for (_, ended) in &previous {
        if let Err(error) = state.sessions.end(sessions::id_of(ended)) {
            tracing::warn!(
                %error,
                "the end of a console session cannot be stored, so it may be valid again after a restart: check \
                 this node's disk"
            );
        }
    }

    // A stranger's request causes no commit.
    let has_changed = !previous.is_empty() || !session.is_empty();
    let awaits_quorum = has_changed && state.sessions.replicate().await == LoginReach::AwaitsQuorum;
    let redirect = if awaits_quorum && session.is_empty() {
        Notice::warning(END_AWAITS_QUORUM).redirect("/")
    } else {
        Redirect::to(safe_redirect_target(to)).into_response()
    };

    let proto = guard::header_text(headers, "x-forwarded-proto");
    let deleted = |name: &str| format!("{}; Max-Age=0", quire_web::login_cookie(name, "", proto));
    let token_cookie = match token {
        "" => deleted(guard::LOGIN_COOKIE),
        token => quire_web::login_cookie(guard::LOGIN_COOKIE, token, proto),
    };
    let mut cookies = vec![token_cookie, state.sessions.cookie(session, proto)];
    if !session.is_empty() {
        cookies.reverse();
    }

    let of_other_nodes = previous.iter().filter(|(name, _)| *name != state.sessions.cookie_name());
    cookies.extend(of_other_nodes.map(|(name, _)| deleted(name)));
    cookies.extend(guard::cookie(headers, TARGET_COOKIE).map(|_| deleted(TARGET_COOKIE)));

    (AppendHeaders(cookies.into_iter().map(|cookie| (header::SET_COOKIE, cookie))), redirect).into_response()
}

#[derive(Deserialize)]
struct TokenForm {
    token: String,
    #[serde(default)]
    to: String,
}

async fn log_in_by_token(
    State(state): State<Arc<ConsoleState>>,
    headers: HeaderMap,
    Form(form): Form<TokenForm>,
) -> Response {
    let token = form.token.trim();
    let caller = guard::token_caller(&state.cluster.view(), token, clock::now());
    match caller {
        Some(_) => replace_login(&state, &headers, token, "", &form.to).await,
        None => login_form(
            &state,
            "This token is not valid. It may be cut off, expired or revoked.",
            Some("token"),
            &form.to,
        ),
    }
}

const LINK_REFUSED: &str = "This login link was used already, or has expired. Get a new one.";

#[derive(Deserialize)]
struct LinkCode {
    #[serde(default)]
    code: String,
}

#[derive(Template)]
#[template(path = "login_link.html")]
struct LinkPage {
    cluster: String,
    name: String,
    code: String,
}

/// The page that this browser asked for before its user fetched a login link.
fn earlier_target(headers: &HeaderMap) -> String {
    remembered_target(guard::cookie(headers, TARGET_COOKIE))
}

/// Shows a button instead of logging in, because mail and chat programs open links to preview them.
async fn link_page(
    State(state): State<Arc<ConsoleState>>,
    headers: HeaderMap,
    Query(LinkCode { code }): Query<LinkCode>,
) -> Response {
    match state.sessions.find_link(&code, clock::now()) {
        Some(link) => {
            render_page(&LinkPage { cluster: state.cluster.me().cluster_name.clone(), name: link.name, code })
        }
        None => login_form(&state, LINK_REFUSED, None, &earlier_target(&headers)),
    }
}

async fn log_in_by_link(
    State(state): State<Arc<ConsoleState>>,
    headers: HeaderMap,
    Form(LinkCode { code }): Form<LinkCode>,
) -> Response {
    let to = earlier_target(&headers);
    match state.sessions.redeem_link(&code, clock::now()) {
        Ok(Some(secret)) => replace_login(&state, &headers, "", &secret, &to).await,
        Ok(None) => login_form(&state, LINK_REFUSED, None, &to),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

/// Ends a session. A token stays valid, but its cookie is deleted.
async fn log_out(State(state): State<Arc<ConsoleState>>, headers: HeaderMap) -> Response {
    replace_login(&state, &headers, "", "", "/").await
}
