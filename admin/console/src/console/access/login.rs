//! The public pages that open and end a session: login, the TOTP prompt, logout, and the one-time links.

use askama::Template;
use axum::extract::{Form, Path, Query, Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::Next;
use axum::response::{AppendHeaders, Html, IntoResponse as _, Redirect, Response};
use quire_admin::login_throttle::AttemptSource;
use quire_admin::model::ActionError;
use quire_admin::sso::settings::sso_status;
use quire_admin::store::AdminStore;
use quire_admin::store::accounts::password::HashedPassword;
use quire_admin::store::accounts::sessions::{LoginStage, SESSION_TTL_MS};
use quire_admin::store::accounts::users::UserLine;
use quire_admin::store::audit::AuditActor;
use quire_admin::store::scope::CustomerScope;
use quire_admin::{clock, secret};
use quire_web::{
    FormError, Notice, login_href, remembered_target, render_marked, safe_redirect_target, target_cookie,
};
use serde::Deserialize;

use crate::console::access::client::{self, HttpClient, SESSION_COOKIE};
use crate::console::access::routes::{RouteAccess, RouteTable};
use crate::console::access::{self, AdminCaller, AdminConsoleState, page_check, sso_login};
use crate::console::{PageError, sentence};

/// Marks a browser in which a user has logged in, for the rate limit. It grants nothing.
const BROWSER_COOKIE: &str = "quire_admin_browser";
const BROWSER_COOKIE_SECONDS: u64 = 365 * 86_400;
/// The page that the browser was to see after its login.
const TARGET_COOKIE: &str = "quire_admin_target";
/// Size limit of the login form. It fits the longest email address, password and redirect target, URL-encoded.
const MAX_LOGIN_BYTES: usize = 8 << 10;
/// Logins that wait for a password check. Further ones get 429, except from a browser in which the user has logged in before.
pub(super) const MAX_WAITING_LOGINS: usize = 64;

type LoginResult = Result<Response, PageError>;

pub(crate) fn routes() -> RouteTable {
    RouteTable::default()
        .get("/login", RouteAccess::Public, show_login)
        .post("/login", RouteAccess::Public, log_in)
        .body_limit(MAX_LOGIN_BYTES)
        .get(page_check::CHECK_PATH, RouteAccess::Viewer, page_check::check)
        .merge(sso_login::routes())
        .post("/logout", RouteAccess::Public, log_out)
        .get("/welcome/{code}", RouteAccess::Public, show_link)
        .post("/welcome/{code}", RouteAccess::Public, use_link)
}

/// Refuses cross-site requests. Behind a proxy that rewrites `Host` and sets no `X-Forwarded-Host`, there is nothing
/// to compare `Origin` with. Over plain HTTP, its users can still log in, read and log out, but change nothing.
pub(crate) async fn reject_cross_site(mut request: Request, next: Next) -> Response {
    let headers = request.headers();
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok());
    let is_host_lost = access::is_proxied(&request)
        && !headers.contains_key("x-forwarded-host")
        && host.is_some_and(quire_web::is_loopback_host);
    if is_host_lost && matches!(request.uri().path(), "/login" | "/logout") {
        request.headers_mut().remove(header::ORIGIN);
    }

    quire_web::csrf::reject_cross_site(request, next).await
}

/// The fields of the three forms of the login page: password, TOTP code, and API token.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct LoginForm {
    email: String,
    password: String,
    code: String,
    /// The session that awaits the code.
    ticket: String,
    token: String,
    pub(super) to: String,
}

#[derive(Template)]
#[template(path = "login.html")]
struct LoginPage<'a> {
    problem: &'a str,
    email: &'a str,
    /// If not empty, the page asks for the TOTP code.
    ticket: &'a str,
    with_token: bool,
    has_admin: bool,
    has_sso: bool,
    to: &'a str,
}

/// One request to log in.
pub(super) struct LoginAttempt {
    console: AdminConsoleState,
    /// Unrestricted, with the client's address for the audit log.
    pub(super) store: AdminStore,
    client: HttpClient,
    pub(super) form: LoginForm,
}

impl LoginAttempt {
    pub(super) fn new(console: AdminConsoleState, client: HttpClient, form: LoginForm) -> Self {
        let actor = AuditActor { name: "not logged in".to_owned(), address: client.address.to_string() };
        LoginAttempt { store: console.store.restricted(CustomerScope::All, actor), console, client, form }
    }

    pub(super) async fn page(&self, status: StatusCode, problem: FormError) -> LoginResult {
        let page = LoginPage {
            problem: &problem.text,
            email: &self.form.email,
            ticket: &self.form.ticket,
            with_token: !self.form.token.is_empty(),
            has_admin: self.store.has_admin().await?,
            has_sso: sso_status(&self.store).await?.configured,
            to: safe_redirect_target(&self.form.to),
        };
        Ok((status, Html(render_marked(&page, problem.field.as_deref())?)).into_response())
    }

    async fn throttled_page(&self, seconds: u64) -> LoginResult {
        let page = self.page(StatusCode::TOO_MANY_REQUESTS, sentence(&wait_message(seconds)).into()).await?;
        Ok(([(header::RETRY_AFTER, seconds.to_string())], page).into_response())
    }

    async fn with_token(&self) -> LoginResult {
        let token = self.form.token.trim();
        let Some(principal) = self.store.token_principal(token, clock::now()).await? else {
            let problem = FormError::new("token", "This token is not valid.");
            return self.page(StatusCode::FORBIDDEN, problem).await;
        };

        self.store.audit_token_login(&principal).await?;

        // A valid token has only letters, digits and underscores, so it is safe in a cookie.
        let cookie = self.client.cookie(SESSION_COOKIE, token, SESSION_TTL_MS / 1000);
        let redirect = Redirect::to(safe_redirect_target(&self.form.to));
        Ok(([(header::SET_COOKIE, cookie)], redirect).into_response())
    }

    async fn with_password(&mut self, browser_mark: &str) -> LoginResult {
        let user = self.store.find_user(&self.form.email).await?;
        let hash = user.as_ref().and_then(|user| user.password.as_ref());
        let is_known = |hash: &HashedPassword| {
            secret::constant_time_eq(hash.browser_mark().as_bytes(), browser_mark.as_bytes())
        };
        let source = match hash.is_some_and(is_known) {
            true => AttemptSource::KnownBrowser,
            false => AttemptSource::Address(self.client.address),
        };

        let permit = self.console.waiting_logins.clone().try_acquire_owned();
        if permit.is_err() && source != AttemptSource::KnownBrowser {
            let page = self
                .page(StatusCode::TOO_MANY_REQUESTS, "Too many logins at once. Try again in a moment.".into())
                .await?;
            return Ok(([(header::RETRY_AFTER, "5")], page).into_response());
        }
        if let Err(seconds) = self.console.throttle.attempt(&self.form.email, source, clock::now()) {
            return self.throttled_page(seconds).await;
        }

        let is_correct = HashedPassword::verify(hash, &self.form.password).await?;
        let Some(user) = user.as_ref().filter(|_| is_correct) else {
            tracing::warn!(
                address = %self.client.address,
                "console login refused: the email address or the password is wrong"
            );
            if let Some(user) = &user {
                self.store.audit_failed_login(user, "wrong password").await?;
            }
            let problem = FormError::new("email", "The email address or the password is wrong.");
            return self.page(StatusCode::FORBIDDEN, problem).await;
        };

        self.console.throttle.forgive(&self.form.email, source);
        self.after_first_factor(user).await
    }

    /// Continues once the password or the OpenID provider has identified the user.
    pub(super) async fn after_first_factor(&mut self, user: &UserLine) -> LoginResult {
        if user.is_disabled() {
            self.store.audit_failed_login(user, "the user is disabled").await?;
            return self
                .page(StatusCode::FORBIDDEN, "Your account is disabled. Ask your admin.".into())
                .await;
        }

        if !user.totp {
            let redirect = Redirect::to(safe_redirect_target(&self.form.to)).into_response();
            return self.complete(user, redirect).await;
        }

        self.form.ticket =
            self.store.open_session(user, LoginStage::AwaitsCode, &self.client.browser, clock::now()).await?;
        if self.form.code.is_empty() {
            self.page(StatusCode::OK, FormError::default()).await
        } else {
            self.with_code().await
        }
    }

    async fn with_code(&mut self) -> LoginResult {
        let now = clock::now();
        let Some(session) = self.store.find_session(&self.form.ticket, LoginStage::AwaitsCode, now).await?
        else {
            self.form.ticket.clear();
            return self.page(StatusCode::FORBIDDEN, "The login took too long. Start again.".into()).await;
        };

        let user = &session.user;
        if let Err(seconds) = self.console.throttle.attempt(&user.email, AttemptSource::CodePrompt, now) {
            return self.throttled_page(seconds).await;
        }

        let to = safe_redirect_target(&self.form.to);
        let redirect = if self.store.accept_totp(user, &self.form.code, now).await? {
            Redirect::to(to).into_response()
        } else if self.store.spend_recovery_code(user, &self.form.code).await? {
            let left = self.store.count_recovery_codes(user).await?;
            Notice::warning(format!(
                "You used a recovery code, and have {left} left. Your account page makes new ones."
            ))
            .redirect(to)
        } else {
            self.store.audit_failed_login(user, "wrong TOTP code").await?;
            let problem =
                FormError::new("code", "This code is wrong or was used already. Enter the next one.");
            return self.page(StatusCode::FORBIDDEN, problem).await;
        };

        self.console.throttle.forgive(&user.email, AttemptSource::CodePrompt);
        self.complete(user, redirect).await
    }

    /// Opens a session, and adds its cookies to `redirect`.
    async fn complete(&self, user: &UserLine, redirect: Response) -> LoginResult {
        let session =
            self.store.open_session(user, LoginStage::Complete, &self.client.browser, clock::now()).await?;

        let mark = user.password.as_ref().map(HashedPassword::browser_mark).unwrap_or_default();
        let cookies = [
            (header::SET_COOKIE, self.client.cookie(SESSION_COOKIE, &session, SESSION_TTL_MS / 1000)),
            (header::SET_COOKIE, self.client.cookie(BROWSER_COOKIE, &mark, BROWSER_COOKIE_SECONDS)),
        ];
        Ok((AppendHeaders(cookies), redirect).into_response())
    }
}

fn wait_message(seconds: u64) -> String {
    format!("too many failed attempts: try again in {}", quire_web::counted(&seconds.div_ceil(60), "minute"))
}

async fn show_login(
    State(console): State<AdminConsoleState>,
    client: HttpClient,
    Query(query): Query<LoginForm>,
) -> LoginResult {
    let cookie = target_cookie(TARGET_COOKIE, &query.to, client.is_https.then_some("https"));
    let form = LoginForm { to: query.to, ..LoginForm::default() };

    let page = LoginAttempt::new(console, client, form).page(StatusCode::OK, FormError::default()).await?;
    Ok((AppendHeaders(cookie.map(|cookie| (header::SET_COOKIE, cookie))), page).into_response())
}

/// The page that was asked for before a login that does not come from the login form.
pub(super) fn earlier_target(headers: &HeaderMap) -> String {
    remembered_target(client::cookie(headers, TARGET_COOKIE))
}

async fn log_in(
    State(console): State<AdminConsoleState>,
    client: HttpClient,
    headers: HeaderMap,
    Form(form): Form<LoginForm>,
) -> LoginResult {
    let mut attempt = LoginAttempt::new(console, client, form);
    if !attempt.form.token.is_empty() {
        attempt.with_token().await
    } else if !attempt.form.ticket.is_empty() {
        attempt.with_code().await
    } else {
        attempt.with_password(client::cookie(&headers, BROWSER_COOKIE).unwrap_or_default()).await
    }
}

async fn log_out(
    State(console): State<AdminConsoleState>,
    client: HttpClient,
    headers: HeaderMap,
) -> LoginResult {
    let LoginAttempt { store, client, .. } = LoginAttempt::new(console, client, LoginForm::default());

    let secret = client::cookie(&headers, SESSION_COOKIE).unwrap_or_default();
    if let Some(session) = store.find_session(secret, LoginStage::Complete, clock::now()).await? {
        store.acting_as(&session.user.email).end_sessions(&session.user, Some(&session.id), "logout").await?;
    }

    Ok(([(header::SET_COOKIE, client.cookie(SESSION_COOKIE, "", 0))], Redirect::to("/")).into_response())
}

impl AdminConsoleState {
    /// Asks a logged-in user for the password again, before a change of the account's credentials.
    pub(in crate::console) async fn confirm_password(
        &self,
        caller: &AdminCaller,
        password: &str,
    ) -> Result<UserLine, ActionError> {
        let user = caller.store.user(caller.name()).await?;
        self.throttle
            .attempt(&user.email, AttemptSource::KnownBrowser, clock::now())
            .map_err(|seconds| ActionError::invalid(wait_message(seconds)))?;

        if !HashedPassword::verify(user.password.as_ref(), password).await? {
            return Err(ActionError::invalid("your current password is not right"));
        }

        self.throttle.forgive(&user.email, AttemptSource::KnownBrowser);
        Ok(user)
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct LinkForm {
    email: String,
    password: String,
    repeated: String,
}

#[derive(Template)]
#[template(path = "welcome.html")]
struct WelcomePage {
    /// The user whose password the link sets. `None` for the link that creates the first admin.
    owner: Option<UserLine>,
    email: String,
    problem: String,
    /// The link's code, if it can also connect a company account.
    sso_link: Option<String>,
}

impl WelcomePage {
    async fn new(store: &AdminStore, code: String) -> Result<Self, ActionError> {
        let owner = store.link_owner(&code, clock::now()).await?;
        let sso_link = (owner.is_some() && sso_status(store).await?.configured).then_some(code);
        Ok(WelcomePage { owner, email: String::new(), problem: String::new(), sso_link })
    }
}

async fn show_link(State(console): State<AdminConsoleState>, Path(code): Path<String>) -> LoginResult {
    Ok(Html(WelcomePage::new(&console.store, code).await?.render()?).into_response())
}

async fn use_link(
    State(console): State<AdminConsoleState>,
    client: HttpClient,
    headers: HeaderMap,
    Path(code): Path<String>,
    Form(form): Form<LinkForm>,
) -> LoginResult {
    let to = earlier_target(&headers);
    let attempt = LoginAttempt::new(console, client, LoginForm::default());
    let owner = attempt.store.link_owner(&code, clock::now()).await?;
    let outcome = match form.password == form.repeated {
        true => attempt.store.use_password_link(&code, &form.email, &form.password, clock::now()).await,
        false => Err(ActionError::invalid_field("password", "the two passwords differ")),
    };

    match outcome {
        // A link replaces the password, but not the second factor.
        Ok(user) if user.totp => {
            Ok(Notice::success("Your password is set. Log in with it.").redirect(&login_href(&to)))
        }
        Ok(user) => {
            let next = if owner.is_none() { "/company" } else { to.as_str() };
            attempt.complete(&user, Notice::success("Your password is set.").redirect(next)).await
        }
        Err(ActionError::Invalid(reason) | ActionError::Conflict(reason)) => {
            let page = WelcomePage {
                email: form.email,
                problem: sentence(&reason.text),
                ..WelcomePage::new(&attempt.store, code).await?
            };
            Ok((StatusCode::BAD_REQUEST, Html(render_marked(&page, reason.field.as_deref())?))
                .into_response())
        }
        Err(error) => Err(error.into()),
    }
}
