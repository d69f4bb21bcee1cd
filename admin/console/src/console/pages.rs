//! What the handlers of pages share. Pages are rendered on the server from `templates/`.
//!
//! All text from a device or a site reaches a page through a template, which escapes it.

use askama::Template;
use axum::http::StatusCode;
use axum::response::{Html, IntoResponse as _, Response};
use quire_admin::clock;
use quire_admin::model::href::device_href;
use quire_admin::model::{ActionError, DeviceLine, SiteLine};
use quire_admin::store::device_query::DeviceQuery;
use quire_web::{JsonRow, Notice, render_marked};

use crate::console::{AdminCaller, PageError, sentence};

pub(super) type FormResult = Result<Response, PageError>;

pub(super) fn render(page: &impl Template) -> FormResult {
    Ok(Html(page.render()?).into_response())
}

/// Shows a form again with what was typed and the wrong field marked, if the user can correct the error there. `page`
/// builds it from the error message.
pub(super) fn render_again<T: Template>(error: ActionError, page: impl FnOnce(String) -> T) -> FormResult {
    let (status, reason) = match error {
        ActionError::Invalid(reason) => (StatusCode::BAD_REQUEST, reason),
        ActionError::Conflict(reason) => (StatusCode::CONFLICT, reason),
        error => return Err(error.into()),
    };

    let html = render_marked(&page(sentence(&reason.text)), reason.field.as_deref())?;
    Ok((status, Html(html)).into_response())
}

/// Redirects to the page of a button, with a notice that says why the action was refused.
pub(super) fn refuse_at(href: &str, error: ActionError) -> FormResult {
    match error {
        ActionError::Invalid(reason) | ActionError::Conflict(reason) => {
            Ok(Notice::error(sentence(&reason.text)).redirect(href))
        }
        error => Err(error.into()),
    }
}

pub(crate) type PageResult = Result<Html<String>, PageError>;

/// A device's row, with the link to its page.
pub(super) struct DeviceOnPage {
    pub(super) row: JsonRow,
    pub(super) href: String,
}

impl DeviceOnPage {
    pub(super) fn of(line: &DeviceLine) -> DeviceOnPage {
        DeviceOnPage { href: device_href(&line.site, &line.id), row: JsonRow::of(line) }
    }
}

/// A site in the caller's scope.
pub(crate) async fn find_site(caller: &AdminCaller, name: &str) -> Result<SiteLine, PageError> {
    Ok(caller.store.site(name, clock::now()).await?)
}

/// A site's device by its id, also if it has left the reports.
pub(super) async fn find_device(
    caller: &AdminCaller,
    site: &str,
    id: &str,
) -> Result<Option<DeviceLine>, PageError> {
    let query = DeviceQuery {
        site: Some(site.to_owned()),
        id: Some(id.to_owned()),
        limit: 1,
        ..DeviceQuery::default()
    };
    Ok(caller.store.devices(&query).await?.pop())
}
