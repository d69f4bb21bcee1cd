//! A user's own account page: password, two-step login, recovery codes and sessions.
//! Changing a credential needs the password.

use askama::Template;
use axum::extract::{Form, State};
use axum::response::{IntoResponse as _, Redirect};
use qrcode::QrCode;
use qrcode::render::svg;
use quire_admin::clock;
use quire_admin::model::ActionError;
use quire_admin::sso::settings::sso_status;
use quire_admin::store::accounts::password::HashedPassword;
use quire_admin::store::accounts::sessions::SessionLine;
use quire_admin::store::accounts::users::UserLine;
use quire_proto::id::Millis;
use quire_web::Notice;
use serde::Deserialize;

use crate::console::manage::users::SessionChoice;
use crate::console::pages::{FormResult, refuse_at, render};
use crate::console::{AdminCaller, AdminConsoleState, PageFrame, RouteAccess, RouteTable};

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .get("/account", RouteAccess::User, show)
        .post("/account/password", RouteAccess::User, change_password)
        .post("/account/totp/begin", RouteAccess::User, begin_totp)
        .get("/account/totp", RouteAccess::User, show_totp)
        .post("/account/totp", RouteAccess::User, confirm_totp)
        .post("/account/totp/remove", RouteAccess::User, remove_totp)
        .post("/account/recovery-codes", RouteAccess::User, renew_recovery_codes)
        .post("/account/end-sessions", RouteAccess::User, end_sessions)
}

/// The fields of all forms of the page.
#[derive(Default, Deserialize)]
#[serde(default)]
struct AccountForm {
    current: String,
    password: String,
    repeated: String,
    code: String,
}

#[derive(Template)]
#[template(path = "manage/account.html")]
struct AccountPage {
    frame: PageFrame,
    now: Millis,
    user: UserLine,
    sessions: Vec<SessionLine>,
    own_session: String,
    recovery_codes: i64,
    has_sso: bool,
}

async fn show(caller: AdminCaller) -> FormResult {
    let user = caller.store.user(caller.name()).await?;
    let now = clock::now();
    let sessions = caller.store.sessions(&user, now).await?;

    render(&AccountPage {
        frame: caller.frame(),
        recovery_codes: caller.store.count_recovery_codes(&user).await?,
        has_sso: sso_status(&caller.store).await?.configured,
        now,
        user,
        sessions,
        own_session: caller.session.unwrap_or_default(),
    })
}

async fn change_password(
    State(console): State<AdminConsoleState>,
    caller: AdminCaller,
    Form(form): Form<AccountForm>,
) -> FormResult {
    let changed = async {
        let user = console.confirm_password(&caller, &form.current).await?;
        if form.password != form.repeated {
            return Err(ActionError::invalid("the two new passwords differ"));
        }

        let password = HashedPassword::new(&form.password).await?;
        Ok(caller.store.change_password(&user, &password, caller.session_id()).await?)
    };

    match changed.await {
        Ok(()) => {
            Ok(Notice::success("Your password is changed. Your other sessions have ended.")
                .redirect("/account"))
        }
        Err(error) => refuse_at("/account", error),
    }
}

async fn begin_totp(
    State(console): State<AdminConsoleState>,
    caller: AdminCaller,
    Form(form): Form<AccountForm>,
) -> FormResult {
    match console.confirm_password(&caller, &form.current).await {
        Ok(user) => caller.store.begin_totp(&user, caller.session_id()).await?,
        Err(error) => return refuse_at("/account", error),
    }
    Ok(Redirect::to("/account/totp").into_response())
}

#[derive(Template)]
#[template(path = "manage/totp.html")]
struct TotpPage {
    frame: PageFrame,
    key: String,
    /// Contains only the QR code's squares, so it is safe to insert as HTML.
    qr_svg: String,
}

async fn show_totp(caller: AdminCaller) -> FormResult {
    let user = caller.store.user(caller.name()).await?;
    let Some(pending) = caller.store.pending_totp(&user, caller.session_id()).await? else {
        return Ok(Redirect::to("/account").into_response());
    };

    let code = QrCode::new(&pending.url)
        .map_err(|error| anyhow::anyhow!("cannot create the QR code for two-step login: {error}"))?;
    let document = code.render::<svg::Color<'_>>().build();
    let qr_svg = document[document.find("<svg").unwrap_or(0)..].to_owned();

    render(&TotpPage { frame: caller.frame(), key: pending.key, qr_svg })
}

#[derive(Template)]
#[template(path = "manage/recovery_codes.html")]
struct RecoveryCodesPage {
    frame: PageFrame,
    codes: Vec<String>,
}

async fn renew_recovery_codes(
    State(console): State<AdminConsoleState>,
    caller: AdminCaller,
    Form(form): Form<AccountForm>,
) -> FormResult {
    let renewed = async {
        let user = console.confirm_password(&caller, &form.current).await?;
        caller.store.renew_recovery_codes(&user).await
    };

    match renewed.await {
        Ok(codes) => render(&RecoveryCodesPage { frame: caller.frame(), codes }),
        Err(error) => refuse_at("/account", error),
    }
}

async fn confirm_totp(caller: AdminCaller, Form(form): Form<AccountForm>) -> FormResult {
    let user = caller.store.user(caller.name()).await?;
    match caller.store.confirm_totp(&user, caller.session_id(), &form.code, clock::now()).await {
        Ok(codes) => render(&RecoveryCodesPage { frame: caller.frame(), codes }),
        Err(error) => refuse_at("/account/totp", error),
    }
}

async fn remove_totp(
    State(console): State<AdminConsoleState>,
    caller: AdminCaller,
    Form(form): Form<AccountForm>,
) -> FormResult {
    match console.confirm_password(&caller, &form.current).await {
        Ok(user) => caller.store.remove_own_totp(&user).await?,
        Err(error) => return refuse_at("/account", error),
    }
    Ok(Notice::success("Two-step login is off.").redirect("/account"))
}

async fn end_sessions(caller: AdminCaller, Form(form): Form<SessionChoice>) -> FormResult {
    let user = caller.store.user(caller.name()).await?;
    caller.store.end_sessions(&user, form.session.as_deref(), "session.revoke").await?;

    let ended = if form.session.is_some() { "The session has ended." } else { "All sessions have ended." };
    Ok(Notice::success(ended).redirect("/account"))
}
