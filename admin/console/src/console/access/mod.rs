//! Access control of the console: identifies the caller, and checks that the route admits them.
//!
//! `routes` is the route table, which puts [`guard`] in front of every route that is not public. `login` has the
//! public pages that open a session, and `client` reads addresses and cookies.
//! `sso_login` opens a session through an OpenID provider, and `page_check` tells open pages that their access has ended.
//! `bodies` bounds the request bodies of each caller.
//!
//! Invariant: only this module holds the unrestricted store. A handler gets the store from [`AdminCaller`],
//! restricted to the caller's customers.
//!
//! While [`LoginRequirement`] leaves a loopback console open, a direct request without credentials may read everything.
//! A request with credentials is judged by them alone, there too.

pub(super) mod bodies;
pub(super) mod client;
mod customer_view;
pub(super) mod install;
pub(super) mod login;
pub(super) mod logo;
pub(super) mod meter_link;
mod page_check;
pub(super) mod routes;
mod sso_login;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::RequestExt as _;
use axum::extract::{FromRequestParts, RawPathParams, Request, State};
use axum::http::request::Parts;
use axum::http::uri::PathAndQuery;
use axum::http::{HeaderValue, StatusCode, Version, header};
use axum::middleware::Next;
use axum::response::{AppendHeaders, IntoResponse as _, Redirect, Response};
use quire_admin::clock;
use quire_admin::data_dir::DataDiskSpace;
use quire_admin::database::AdminStoreError;
use quire_admin::fleet::open_checks::OpenCheckCache;
use quire_admin::login_throttle::LoginThrottle;
use quire_admin::model::{ActionError, href};
use quire_admin::store::AdminStore;
use quire_admin::store::accounts::grantor::ActingAccount;
use quire_admin::store::accounts::{AdminRole, Principal};
use quire_admin::store::audit::AuditActor;
use quire_admin::store::scope::CustomerScope;
use quire_web::stream_limit::EventStreamLimit;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use crate::console::access::bodies::BodyBudget;
use crate::console::access::client::{HttpClient, SESSION_COOKIE};
use crate::console::access::routes::RouteAccess;
use crate::console::error::{AdminApiError, is_api, is_browser, refusal};
use crate::console::frame::PageFrame;
use crate::console::https::ConsoleOptions;

/// When reading needs a login.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LoginRequirement {
    Always,
    /// From the first user on. A plain reverse proxy's requests cannot be told from those of a local user.
    #[default]
    OnceUsersExist,
    Never,
}

/// State shared by all handlers of the console.
#[derive(Clone)]
pub struct AdminConsoleState {
    store: AdminStore,
    login: LoginRequirement,
    /// Set once reading is known to need a login, which it then does for good.
    is_closed: Arc<AtomicBool>,
    options: Arc<ConsoleOptions>,
    throttle: Arc<LoginThrottle>,
    bodies: Arc<BodyBudget>,
    /// The port that sites connect to. Set only if the host name that they use is not known.
    pub(super) link_port: Option<u16>,
    waiting_logins: Arc<Semaphore>,
    pub(super) check_counts: OpenCheckCache,
    pub(super) streams: EventStreamLimit,
    pub(crate) stop: CancellationToken,
}

impl AdminConsoleState {
    pub fn new(
        store: AdminStore,
        login: LoginRequirement,
        options: ConsoleOptions,
        stop: CancellationToken,
    ) -> Self {
        AdminConsoleState {
            store,
            login,
            is_closed: Arc::new(AtomicBool::new(login == LoginRequirement::Always)),
            options: Arc::new(options),
            throttle: Arc::default(),
            bodies: Arc::default(),
            link_port: None,
            check_counts: OpenCheckCache::default(),
            waiting_logins: Arc::new(Semaphore::new(login::MAX_WAITING_LOGINS)),
            streams: EventStreamLimit::default(),
            stop,
        }
    }

    pub(super) fn is_disk_full(&self) -> bool {
        DataDiskSpace::of(&self.store.dir).is_some_and(DataDiskSpace::is_full)
    }

    pub(super) async fn unready_reason(&self) -> Option<&'static str> {
        self.store.unready_reason().await
    }

    /// Whether a direct request may read without credentials. Each call asks the database until there is a user, because
    /// a command or another server may add the first one.
    pub(super) async fn is_open(&self) -> Result<bool, AdminStoreError> {
        let awaits_user = self.login == LoginRequirement::OnceUsersExist && self.was_open();
        if awaits_user && self.store.has_had_user().await? {
            self.is_closed.store(true, Ordering::Relaxed);
        }
        Ok(self.was_open())
    }

    /// The last result of [`Self::is_open`].
    fn was_open(&self) -> bool {
        !self.is_closed.load(Ordering::Relaxed)
    }

    /// Looks up the account that a session secret or an API token belongs to.
    async fn find_principal(&self, secret: &str) -> Result<Option<Principal>, AdminStoreError> {
        match self.store.session_principal(secret, clock::now()).await? {
            Some(principal) => Ok(Some(principal)),
            None => self.store.token_principal(secret, clock::now()).await,
        }
    }

    /// Reloads the caller with the account's current rights. Returns `None` once its session or token has ended, or
    /// the console needs one.
    pub(super) async fn refresh(&self, caller: &AdminCaller) -> Result<Option<AdminCaller>, AdminStoreError> {
        let Some(secret) = &caller.secret else { return Ok(self.is_open().await?.then(|| caller.clone())) };

        let principal = self.find_principal(secret).await?;
        Ok(principal
            .map(|principal| self.make_caller(principal, caller.secret.clone(), caller.client.clone())))
    }

    fn make_caller(&self, principal: Principal, secret: Option<String>, client: HttpClient) -> AdminCaller {
        let rights_digest = page_check::digest_rights(&principal);
        let actor = AuditActor { name: principal.name, address: client.address.to_string() };
        let store = self.store.restricted(principal.scope, actor).for_account(principal.account);

        AdminCaller {
            store,
            role: principal.role,
            session: principal.session,
            secret,
            client,
            rights_digest,
            site: None,
        }
    }
}

/// The caller of a request that the guard has admitted.
#[derive(Clone)]
pub(crate) struct AdminCaller {
    /// Restricted to the caller's customers. Its changes are audited under the caller's name.
    pub(crate) store: AdminStore,
    pub(crate) role: AdminRole,
    /// The id of a user's session.
    pub(super) session: Option<String>,
    /// `None` on the open loopback console.
    secret: Option<String>,
    client: HttpClient,
    rights_digest: String,
    /// The site that the path names.
    site: Option<String>,
}

impl AdminCaller {
    /// A user's email address, or a token's name and id.
    pub(crate) fn name(&self) -> &str {
        self.store.actor()
    }

    /// Empty for a token.
    pub(super) fn session_id(&self) -> &str {
        self.session.as_deref().unwrap_or_default()
    }

    pub(crate) fn can_operate(&self) -> bool {
        self.role >= AdminRole::Operator
    }

    pub(crate) fn is_admin(&self) -> bool {
        self.role == AdminRole::Admin
    }

    /// Scheme, host and port of the console, for links that are passed on to other people.
    pub(super) fn console_url(&self) -> &str {
        &self.client.console_url
    }

    /// Builds the header, navigation and warnings that surround each page for this caller.
    pub(crate) fn frame(&self) -> PageFrame {
        PageFrame {
            name: self.secret.is_some().then(|| self.name().to_owned()),
            has_account: self.session.is_some(),
            can_operate: self.can_operate(),
            is_admin: self.is_admin(),
            has_all_customers: self.store.is_unrestricted(),
            check_href: page_check::check_href(self),
            path: self.client.path.clone(),
            warnings: PageFrame::server_warnings(&self.store)
                .into_iter()
                .chain(self.client.open_console_warning().filter(|_| self.store.is_unrestricted()))
                .collect(),
            brand: self.store.customer_view.clone(),
        }
    }

    /// Checks the role and, if the path names a site, that the site is in scope.
    async fn authorize(&self, access: RouteAccess) -> Result<(), ActionError> {
        if access == RouteAccess::User && self.session.is_none() {
            return Err(ActionError::Forbidden(
                "this needs a login with email address and password".to_owned(),
            ));
        }

        if self.role < access.role() {
            let needed = access.role();
            let role = self.role;
            return Err(ActionError::Forbidden(format!(
                "this needs the role {needed}, and you have the rights of the role {role}: ask your admin"
            )));
        }

        match &self.site {
            Some(site) if !self.store.knows_site(site).await? => Err(ActionError::no_site(site)),
            _ => Ok(()),
        }
    }
}

impl<S: Sync> FromRequestParts<S> for AdminCaller {
    /// A public route has no caller.
    type Rejection = StatusCode;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, StatusCode> {
        parts.extensions.get().cloned().ok_or(StatusCode::UNAUTHORIZED)
    }
}

/// Whether a request is known to come from a proxy. It may not read without credentials: its `Host` can name this
/// machine, just as a local user's does.
pub(super) fn is_proxied(request: &Request) -> bool {
    let headers = request.headers().keys().map(header::HeaderName::as_str);
    quire_web::is_proxied(request.version() == Version::HTTP_10, headers)
}

/// The principal of a request without credentials on the open loopback console.
fn local_reader() -> Principal {
    Principal {
        name: "local reader".to_owned(),
        role: AdminRole::Viewer,
        scope: CustomerScope::All,
        account: ActingAccount::default(),
        session: None,
    }
}

/// Admits a request to a route that needs `access`, and attaches its [`AdminCaller`].
async fn guard(
    State((console, access)): State<(AdminConsoleState, RouteAccess)>,
    mut request: Request,
    next: Next,
) -> Response {
    let uri = request.uri().clone();
    let refuse = |error: ActionError| refusal(&uri, error);

    let is_open = match console.is_open().await {
        Ok(is_open) => is_open && !is_proxied(&request),
        Err(error) => return refuse(error.into()),
    };

    let Ok(client) = request.extract_parts_with_state::<HttpClient, _>(&console).await;
    let secret = client::presented_secret(request.headers());
    let may_read = access == RouteAccess::Viewer && request.method().is_safe() && is_open;
    let principal = match &secret {
        Some(secret) => console.find_principal(secret).await,
        None => Ok(may_read.then(local_reader)),
    };

    // A browser may still have the cookie of an ended session, or of another Web Admin on this host.
    let may_ignore_cookie =
        may_read && is_page_request(&request) && !request.headers().contains_key(header::AUTHORIZATION);
    let mut set_cookie = None;
    let mut caller = match principal {
        Ok(Some(principal)) => console.make_caller(principal, secret, client),
        Ok(None) if may_ignore_cookie => {
            set_cookie = Some((header::SET_COOKIE, client.cookie(SESSION_COOKIE, "", 0)));
            console.make_caller(local_reader(), None, client)
        }
        Ok(None) => return unauthenticated(&request, &client, secret.is_some()),
        Err(error) => return refuse(error.into()),
    };

    let Ok(params) = request.extract_parts::<RawPathParams>().await else {
        return refuse(ActionError::invalid("the path is not valid UTF-8"));
    };
    caller.site = params.iter().find(|(name, _)| *name == "site").map(|(_, site)| site.to_owned());
    if let Err(error) = caller.authorize(access).await {
        return refuse(error);
    }

    let caller = match customer_view::mark(caller).await {
        Ok(caller) => caller,
        Err(error) => return refuse(error.into()),
    };
    if let Some(response) = customer_view::divert(&caller, &request) {
        return response;
    }

    request.extensions_mut().insert(caller);
    let response = quire_web::date::with_page_zone(console.store.zone(), next.run(request)).await;
    (AppendHeaders(set_cookie), response).into_response()
}

fn is_page_request(request: &Request) -> bool {
    is_browser(request.headers()) && !is_api(request.uri())
}

/// Sends a browser to the login page, and answers a script with 401.
fn unauthenticated(request: &Request, client: &HttpClient, had_secret: bool) -> Response {
    if is_page_request(request) {
        let requested = request.uri().path_and_query().filter(|_| request.method().is_safe());
        let to = href::percent_encode(requested.map_or("/", PathAndQuery::as_str));
        let mut response = Redirect::to(&format!("/login?to={to}")).into_response();
        if had_secret && let Ok(cleared) = HeaderValue::try_from(client.cookie(SESSION_COOKIE, "", 0)) {
            response.headers_mut().insert(header::SET_COOKIE, cleared);
        }
        return response;
    }

    let message = match had_secret {
        true => {
            "this token or session is unknown, revoked or expired, or its user has lost the rights for it"
        }
        false => {
            "a token is needed: `quire-admin api-token create --role ROLE`, then `Authorization: Bearer TOKEN`"
        }
    };
    let refused = AdminApiError(StatusCode::UNAUTHORIZED, message.to_owned());
    ([(header::WWW_AUTHENTICATE, "Bearer")], refused).into_response()
}
