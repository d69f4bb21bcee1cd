//! The routes of a login with a company account.
//!
//! The state of a login is kept in an encrypted cookie, so any server can finish it, and abandoned logins cost no
//! memory.
//! The callback is a GET that opens a session, as the protocol requires. It needs that cookie and its `state`.

use askama::Template;
use axum::extract::{Form, Query, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{AppendHeaders, IntoResponse as _};
use data_encoding::BASE64URL_NOPAD;
use quire_admin::clock;
use quire_admin::model::ActionError;
use quire_admin::sso::CALLBACK_PATH;
use quire_admin::sso::flow::{AuthorizationSecrets, provider_error};
use quire_admin::sso::settings::SsoProvider;
use quire_admin::store::AdminStore;
use quire_admin::store::accounts::cipher::AccountCipher;
use quire_admin::store::accounts::sessions::LoginStage;
use quire_admin::store::accounts::users::UserLine;
use quire_web::safe_redirect_target;
use serde::{Deserialize, Serialize};

use crate::console::access::client::{self, HttpClient, SESSION_COOKIE};
use crate::console::access::login::{LoginAttempt, LoginForm, earlier_target};
use crate::console::pages::{FormResult, refuse_at, render};
use crate::console::{AdminCaller, AdminConsoleState, RouteAccess, RouteTable, sentence};

const LOGIN_COOKIE: &str = "quire_admin_sso";
/// How long a user may take to log in at the provider.
const LOGIN_SECONDS: u64 = 15 * 60;

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .post("/login/sso", RouteAccess::Public, begin_login)
        .get(CALLBACK_PATH, RouteAccess::Public, finish_login)
        .post("/account/sso", RouteAccess::User, begin_connecting)
}

#[derive(Serialize, Deserialize)]
enum LoginPurpose {
    LogIn,
    /// Connects a company account through an invitation or reset link, whose code this is.
    UseLink(String),
    /// Connects a company account to a logged-in user. Holds the id of the session that confirmed its password.
    Connect(String),
}

#[derive(Serialize, Deserialize)]
struct PendingLogin {
    secrets: AuthorizationSecrets,
    purpose: LoginPurpose,
    to: String,
    expires_at_ms: u64,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct BeginForm {
    to: String,
    link: String,
    /// The password, on the account page.
    current: String,
}

#[derive(Template)]
#[template(path = "sso_forward.html")]
struct ForwardPage<'a> {
    url: &'a str,
}

async fn require_provider(store: &AdminStore) -> Result<SsoProvider, ActionError> {
    let not_set_up = || ActionError::conflict("single sign-on is not set up: log in with your password");
    SsoProvider::load(store).await?.ok_or_else(not_set_up)
}

/// Sends the browser to the provider. It uses a `Refresh` header, because `form-action 'self'` also blocks a redirect
/// that follows a form.
async fn forward(store: &AdminStore, client: &HttpClient, purpose: LoginPurpose, to: &str) -> FormResult {
    let (url, secrets) = require_provider(store).await?.begin_login(&client.console_url).await?;
    let pending = PendingLogin {
        secrets,
        purpose,
        to: safe_redirect_target(to).to_owned(),
        expires_at_ms: clock::now().0 + LOGIN_SECONDS * 1000,
    };

    let encrypted =
        AccountCipher::of(store)?.encrypt(LOGIN_COOKIE, serde_json::json!(pending).to_string().as_bytes())?;
    let cookie = client.cookie(LOGIN_COOKIE, &BASE64URL_NOPAD.encode(&encrypted), LOGIN_SECONDS);
    let headers = [(header::SET_COOKIE, cookie), (header::REFRESH, format!("0; url={url}"))];
    Ok((headers, render(&ForwardPage { url: &url })?).into_response())
}

async fn begin_login(
    State(console): State<AdminConsoleState>,
    client: HttpClient,
    headers: HeaderMap,
    Form(form): Form<BeginForm>,
) -> FormResult {
    let to = if form.to.is_empty() { earlier_target(&headers) } else { form.to };
    let purpose = if form.link.is_empty() {
        LoginPurpose::LogIn
    } else {
        console.store.link_owner(&form.link, clock::now()).await?;
        LoginPurpose::UseLink(form.link)
    };
    forward(&console.store, &client, purpose, &to).await
}

async fn begin_connecting(
    State(console): State<AdminConsoleState>,
    caller: AdminCaller,
    Form(form): Form<BeginForm>,
) -> FormResult {
    if let Err(error) = console.confirm_password(&caller, &form.current).await {
        return refuse_at("/account", error);
    }

    let purpose = LoginPurpose::Connect(caller.session_id().to_owned());
    forward(&console.store, &caller.client, purpose, "/account").await
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct CallbackQuery {
    state: String,
    code: String,
    error: String,
    error_description: String,
}

/// Checks the provider's callback. Returns the user who logged in there, and the page to show next.
async fn identify(
    store: &AdminStore,
    headers: &HeaderMap,
    callback: CallbackQuery,
) -> Result<(UserLine, String), ActionError> {
    let provider = require_provider(store).await?;
    let cipher = AccountCipher::of(store)?;
    let now = clock::now();

    let stale = || {
        ActionError::Forbidden("the login took too long, or began in another window: start again".to_owned())
    };
    let pending = client::cookie(headers, LOGIN_COOKIE)
        .and_then(|text| cipher.decrypt(LOGIN_COOKIE, &BASE64URL_NOPAD.decode(text.as_bytes()).ok()?))
        .and_then(|json| serde_json::from_slice::<PendingLogin>(&json).ok())
        .filter(|pending| {
            now.0 < pending.expires_at_ms && pending.secrets.is_answered_by(&provider, &callback.state)
        })
        .ok_or_else(stale)?;

    if callback.code.is_empty() {
        return Err(provider_error(
            "the provider refused the login",
            &format!("{} {}", callback.error, callback.error_description),
        ));
    }

    let identity = provider.finish_login(store, pending.secrets, callback.code).await?;
    let user = match pending.purpose {
        LoginPurpose::LogIn => store.user_of_identity(&identity, provider.settings.add_users, now).await?,
        LoginPurpose::UseLink(code) => store.connect_by_link(&code, &identity, now).await?,
        LoginPurpose::Connect(id) => {
            let secret = client::cookie(headers, SESSION_COOKIE).unwrap_or_default();
            let session = store.find_session(secret, LoginStage::Complete, now).await?;
            let session = session.filter(|session| session.id == id).ok_or_else(stale)?;
            store.connect_own_account(&session.user, &identity).await?
        }
    };
    Ok((user, pending.to))
}

async fn finish_login(
    State(console): State<AdminConsoleState>,
    client: HttpClient,
    headers: HeaderMap,
    Query(callback): Query<CallbackQuery>,
) -> FormResult {
    let address = client.address;
    let cleared_cookie = client.cookie(LOGIN_COOKIE, "", 0);
    let mut attempt = LoginAttempt::new(console, client, LoginForm::default());

    match identify(&attempt.store, &headers, callback).await {
        Ok((user, to)) => {
            attempt.form.to = to;
            let response = attempt.after_first_factor(&user).await?;
            Ok((AppendHeaders([(header::SET_COOKIE, cleared_cookie)]), response).into_response())
        }
        Err(ActionError::Store(error)) => Err(error.into()),
        Err(error) => {
            tracing::warn!(
                %address,
                %error,
                "single sign-on refused: the user is not logged in, and was shown the reason"
            );
            attempt.form.to = earlier_target(&headers);
            attempt.page(StatusCode::FORBIDDEN, sentence(&error.to_string()).into()).await
        }
    }
}
