//! Pages and API with which admins manage customers, sites, users and tokens and read the audit log, and with which
//! users manage their own account.
//!
//! The rules are in the store, which the command line calls too. A handler only translates a request and its
//! result. A secret (a link, a token, a connection string) is shown once, in the response to the request that made it.

mod account;
mod accounts_api;
mod audit;
mod customers;
pub(super) mod rights;
mod sites;
mod sites_api;
mod tokens;
mod users;

use askama::Template;
use axum::http::StatusCode;
use axum::response::{Html, IntoResponse as _, Response};
use quire_web::Notice;

use crate::console::api::AdminApiError;
use crate::console::pages::customer_href;
use crate::console::{PageError, RouteTable, sentence};
use crate::store::ActionError;

pub(super) type FormResult = Result<Response, PageError>;
pub(super) type ManageResult<T> = Result<T, AdminApiError>;

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .merge(account::routes())
        .merge(accounts_api::routes())
        .merge(audit::routes())
        .merge(customers::routes())
        .merge(sites::routes())
        .merge(sites_api::routes())
        .merge(tokens::routes())
        .merge(users::routes())
}

pub(super) fn render(page: &impl Template) -> FormResult {
    Ok(Html(page.render()?).into_response())
}

/// Shows a form again with what was typed, if the user can correct the error there. `page` gets the message.
pub(super) fn render_again<T: Template>(error: ActionError, page: impl FnOnce(String) -> T) -> FormResult {
    let (status, why) = match error {
        ActionError::Invalid(why) => (StatusCode::BAD_REQUEST, why),
        ActionError::Conflict(why) => (StatusCode::CONFLICT, why),
        error => return Err(error.into()),
    };
    Ok((status, render(&page(sentence(&why)))?).into_response())
}

/// Returns to the page of a button, with the reason why it was refused.
pub(super) fn refuse_at(href: &str, error: ActionError) -> FormResult {
    match error {
        ActionError::Invalid(why) | ActionError::Conflict(why) => {
            Ok(Notice::error(sentence(&why)).redirect(href))
        }
        error => Err(error.into()),
    }
}
