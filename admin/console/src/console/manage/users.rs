//! The pages on which admins invite, change, disable and remove users, and end their sessions.

use askama::Template;
use axum::extract::{Form, Path};
use quire_admin::clock;
use quire_admin::delivery::invitation::{UserLink, send_user_link};
use quire_admin::delivery::totp_notice::{TotpNotice, turn_off_totp};
use quire_admin::list::columns::USERS;
use quire_admin::model::href::percent_encode;
use quire_admin::store::accounts::sessions::SessionLine;
use quire_admin::store::accounts::tokens::TokenLine;
use quire_admin::store::accounts::users::UserLine;
use quire_proto::id::Millis;
use quire_web::Notice;
use serde::Deserialize;

use crate::console::list::{ListRequest, TableColumn, TableView};
use crate::console::manage::rights::{PostedFields, RightsFields, field};
use crate::console::pages::{FormResult, refuse_at, render, render_again};
use crate::console::{AdminCaller, PageError, PageFrame, RouteAccess, RouteTable};

const COLUMNS: &[TableColumn] = &[
    ("email", "User", ""),
    ("role", "Role", ""),
    ("state", "State", ""),
    ("customers", "Customers", "extra"),
    ("totp", "Two-step login", "extra"),
    ("last_login", "Last login", "extra"),
];

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .get("/users", RouteAccess::Admin, list)
        .post("/users", RouteAccess::Admin, invite)
        .get("/users/{email}", RouteAccess::Admin, show)
        .post("/users/{email}", RouteAccess::Admin, change)
        .post("/users/{email}/link", RouteAccess::Admin, renew_link)
        .post("/users/{email}/remove-totp", RouteAccess::Admin, remove_totp)
        .post("/users/{email}/end-sessions", RouteAccess::Admin, end_sessions)
        .post("/users/{email}/disable", RouteAccess::Admin, |caller, email| set_disabled(caller, email, true))
        .post("/users/{email}/enable", RouteAccess::Admin, |caller, email| set_disabled(caller, email, false))
        .post("/users/{email}/remove", RouteAccess::Admin, remove)
}

fn user_href(email: &str) -> String {
    format!("/users/{}", percent_encode(email))
}

#[derive(Template)]
#[template(path = "manage/users.html")]
struct UsersPage {
    frame: PageFrame,
    now: Millis,
    table: TableView<UserLine>,
    typed: String,
    rights: RightsFields,
    problem: String,
}

async fn list_page(
    caller: &AdminCaller,
    list: &ListRequest,
    fields: &PostedFields,
) -> Result<UsersPage, PageError> {
    Ok(UsersPage {
        frame: caller.frame(),
        now: clock::now(),
        table: TableView::new(list.store().users().await?, list, COLUMNS).await?,
        typed: field(fields, "email").to_owned(),
        rights: RightsFields::posted(caller, fields).await?,
        problem: String::new(),
    })
}

async fn list(caller: AdminCaller, list: ListRequest) -> FormResult {
    let page = list_page(&caller, &list, &Vec::new()).await?;
    match page.table.export("users", USERS)? {
        Some(download) => Ok(download),
        None => render(&page),
    }
}

async fn invite(caller: AdminCaller, list: ListRequest, Form(fields): Form<PostedFields>) -> FormResult {
    let page = list_page(&caller, &list, &fields).await?;

    let added = async {
        let rights = page.rights.rights()?;
        caller.store.add_user(&page.typed, &rights, None, clock::now()).await
    }
    .await;

    match added {
        Ok(user) => show_link(&caller, user).await,
        Err(error) => render_again(error, |problem| UsersPage { problem, ..page }),
    }
}

#[derive(Template)]
#[template(path = "manage/link.html")]
struct LinkPage {
    frame: PageFrame,
    user: UserLine,
    link: UserLink,
}

async fn show_link(caller: &AdminCaller, user: UserLine) -> FormResult {
    let link = send_user_link(&caller.store, &user, caller.console_url()).await?;
    render(&LinkPage { frame: caller.frame(), user, link })
}

#[derive(Template)]
#[template(path = "manage/user.html")]
struct UserPage {
    frame: PageFrame,
    now: Millis,
    user: UserLine,
    href: String,
    rights: RightsFields,
    sessions: Vec<SessionLine>,
    own_session: String,
    is_own: bool,
    /// The unexpired tokens that the user owns, and those without an owner that the user created.
    tokens: Vec<TokenLine>,
    problem: String,
}

async fn user_page(caller: &AdminCaller, email: &str) -> Result<UserPage, PageError> {
    let user = caller.store.user(email).await?;
    let now = clock::now();

    let mut tokens = caller.store.api_tokens(now).await?;
    tokens.retain(|token| {
        !token.expired && token.owner.as_ref().or(token.created_by.as_ref()) == Some(&user.email)
    });

    Ok(UserPage {
        tokens,
        is_own: user.email == caller.name(),
        frame: caller.frame(),
        now,
        href: user_href(&user.email),
        rights: RightsFields::posted(caller, &Vec::new()).await?.with_rights(user.role, &user.granted),
        sessions: caller.store.sessions(&user, now).await?,
        own_session: caller.session.clone().unwrap_or_default(),
        problem: String::new(),
        user,
    })
}

async fn show(caller: AdminCaller, Path(email): Path<String>) -> FormResult {
    render(&user_page(&caller, &email).await?)
}

async fn change(
    caller: AdminCaller,
    Path(email): Path<String>,
    Form(fields): Form<PostedFields>,
) -> FormResult {
    let rights = RightsFields::posted(&caller, &fields).await?;
    let changed = async { caller.store.set_user_rights(&email, &rights.rights()?).await }.await;

    match changed {
        Ok(user) => {
            let saved =
                Notice::success(format!("Saved. {} is {} for {}.", user.email, user.role, user.granted));
            // Admins who change their own rights may not see this page any more.
            let next = if user.email == caller.name() { "/account".to_owned() } else { user_href(&email) };
            Ok(saved.redirect(&next))
        }
        Err(error) => {
            let page = user_page(&caller, &email).await?;
            render_again(error, |problem| UserPage { rights, problem, ..page })
        }
    }
}

async fn renew_link(caller: AdminCaller, Path(email): Path<String>) -> FormResult {
    show_link(&caller, caller.store.user(&email).await?).await
}

async fn remove_totp(caller: AdminCaller, Path(email): Path<String>) -> FormResult {
    let user = caller.store.user(&email).await?;
    let off = format!("Two-step login is off for {email}.");

    let notice = match turn_off_totp(&caller.store, &user).await? {
        TotpNotice::NotNeeded => Notice::success(off),
        TotpNotice::Mailed => Notice::success(format!("{off} The user was told by mail.")),
        TotpNotice::NotMailed(why) => {
            Notice::warning(format!("{off} Tell the user, because no mail was sent: {why}."))
        }
    };
    Ok(notice.redirect(&user_href(&email)))
}

/// Names the session to end. Without one, all sessions end.
#[derive(Deserialize)]
pub(super) struct SessionChoice {
    pub(super) session: Option<String>,
}

async fn end_sessions(
    caller: AdminCaller,
    Path(email): Path<String>,
    Form(form): Form<SessionChoice>,
) -> FormResult {
    let user = caller.store.user(&email).await?;
    caller.store.end_sessions(&user, form.session.as_deref(), "session.revoke").await?;

    let ended = if form.session.is_some() { "The session has ended." } else { "All sessions have ended." };
    Ok(Notice::success(ended).redirect(&user_href(&email)))
}

async fn set_disabled(caller: AdminCaller, Path(email): Path<String>, disabled: bool) -> FormResult {
    let verb = if disabled { "Disabled" } else { "Enabled" };
    match caller.store.set_user_disabled(&email, disabled, clock::now()).await {
        Ok(user) => Ok(Notice::success(format!("{verb} {}.", user.email)).redirect(&user_href(&email))),
        Err(error) => refuse_at(&user_href(&email), error),
    }
}

async fn remove(caller: AdminCaller, Path(email): Path<String>) -> FormResult {
    match caller.store.remove_user(&email, false).await {
        Ok(()) => Ok(Notice::success(format!("Removed {email}.")).redirect("/users")),
        Err(error) => refuse_at(&user_href(&email), error),
    }
}
