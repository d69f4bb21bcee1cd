//! The page on which admins create and revoke API tokens.

use askama::Template;
use axum::extract::{Form, Path};
use quire_admin::clock;
use quire_admin::list::columns::TOKENS;
use quire_admin::store::accounts::tokens::{DEFAULT_TTL, NewApiToken, TokenLine, parse_ttl};
use quire_web::Notice;

use crate::console::list::{ListRequest, TableColumn, TableView};
use crate::console::manage::rights::{PostedFields, RightsFields, field};
use crate::console::pages::{FormResult, render, render_again};
use crate::console::{AdminCaller, PageError, PageFrame, RouteAccess, RouteTable};

const COLUMNS: &[TableColumn] = &[
    ("name", "Token", ""),
    ("role", "Role", ""),
    ("customers", "Customers", "extra"),
    ("owner", "Owner", "extra"),
    ("created_at", "Created", "extra"),
    ("expires_at", "Expires", "extra"),
    ("", "", ""),
];
const LIFETIMES: [(&str, &str); 5] =
    [("1d", "1 day"), ("30d", "30 days"), ("90d", "90 days"), (DEFAULT_TTL, "1 year"), ("never", "Never")];

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .get("/tokens", RouteAccess::Admin, list)
        .post("/tokens", RouteAccess::Admin, create)
        .post("/tokens/{token}/revoke", RouteAccess::Admin, revoke)
        .post("/tokens/{token}/take-over", RouteAccess::Admin, take_over)
}

#[derive(Template)]
#[template(path = "manage/tokens.html")]
struct TokensPage {
    frame: PageFrame,
    table: TableView<TokenLine>,
    typed: String,
    ttl: String,
    rights: RightsFields,
    problem: String,
}

async fn list_page(
    caller: &AdminCaller,
    list: &ListRequest,
    fields: &PostedFields,
) -> Result<TokensPage, PageError> {
    let now = clock::now();
    let ttl = match field(fields, "ttl") {
        "" => DEFAULT_TTL,
        ttl => ttl,
    };

    Ok(TokensPage {
        frame: caller.frame(),
        table: TableView::new(list.store().api_tokens(now).await?, list, COLUMNS).await?,
        typed: field(fields, "name").to_owned(),
        ttl: ttl.to_owned(),
        rights: RightsFields::posted(caller, fields).await?,
        problem: String::new(),
    })
}

async fn list(caller: AdminCaller, list: ListRequest) -> FormResult {
    let page = list_page(&caller, &list, &Vec::new()).await?;
    match page.table.export("tokens", TOKENS)? {
        Some(download) => Ok(download),
        None => render(&page),
    }
}

#[derive(Template)]
#[template(path = "manage/token.html")]
struct NewTokenPage {
    frame: PageFrame,
    token: TokenLine,
    secret: String,
    console_url: String,
}

async fn create(caller: AdminCaller, list: ListRequest, Form(fields): Form<PostedFields>) -> FormResult {
    let page = list_page(&caller, &list, &fields).await?;

    let created = async {
        let rights = page.rights.rights()?;
        let ttl = parse_ttl(&page.ttl)?;
        let new = NewApiToken { name: Some(page.typed.clone()), rights, ttl };
        caller.store.create_api_token(&new, clock::now()).await
    }
    .await;

    match created {
        Ok((token, secret)) => render(&NewTokenPage {
            frame: page.frame,
            token,
            secret,
            console_url: caller.console_url().to_owned(),
        }),
        Err(error) => render_again(error, |problem| TokensPage { problem, ..page }),
    }
}

async fn revoke(caller: AdminCaller, Path(id): Path<String>) -> FormResult {
    caller.store.revoke_api_token(&id, clock::now()).await?;
    Ok(Notice::success("The token is revoked.").redirect("/tokens"))
}

async fn take_over(caller: AdminCaller, Path(id): Path<String>) -> FormResult {
    caller.store.take_over_api_token(&id, clock::now()).await?;
    Ok(Notice::success("The token now depends on your rights.").redirect("/tokens"))
}
