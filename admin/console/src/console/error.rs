//! Errors of handlers, as a page or as JSON.

use askama::Template;
use axum::Json;
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{Html, IntoResponse, Response};
use quire_admin::database::AdminStoreError;
use quire_admin::model::ActionError;
use quire_web::api::ApiErrorBody;
use quire_web::list::BadListQuery;

const DATABASE_FAILED: &str = "the database failed";

/// An error response of the API: status code and message.
pub(crate) struct AdminApiError(pub(crate) StatusCode, pub(crate) String);

impl IntoResponse for AdminApiError {
    fn into_response(self) -> Response {
        (self.0, Json(ApiErrorBody { error: self.1 })).into_response()
    }
}

impl From<AdminStoreError> for AdminApiError {
    fn from(error: AdminStoreError) -> Self {
        if matches!(error, AdminStoreError::TooManyReports) {
            tracing::warn!(
                %error,
                "refused a request for a report because the server is busy: the user can try again"
            );
            return AdminApiError(StatusCode::SERVICE_UNAVAILABLE, error.to_string());
        }

        tracing::error!(
            %error,
            "a console or API request failed with a database error: if this repeats, check the database and \
             its disk"
        );
        AdminApiError(StatusCode::SERVICE_UNAVAILABLE, DATABASE_FAILED.to_owned())
    }
}

impl From<ActionError> for AdminApiError {
    fn from(error: ActionError) -> Self {
        match error {
            ActionError::Invalid(why) => AdminApiError(StatusCode::BAD_REQUEST, why.text),
            ActionError::Forbidden(message) => AdminApiError(StatusCode::FORBIDDEN, message),
            ActionError::NotFound(message) | ActionError::Unknown(_, message) => {
                AdminApiError(StatusCode::NOT_FOUND, message)
            }
            ActionError::Conflict(why) => AdminApiError(StatusCode::CONFLICT, why.text),
            ActionError::Store(error) => error.into(),
        }
    }
}

impl From<BadListQuery> for AdminApiError {
    fn from(error: BadListQuery) -> Self {
        ActionError::from(error).into()
    }
}

pub(super) type ManageResult<T> = Result<T, AdminApiError>;

/// The error of a handler that renders a page or a file.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PageError {
    #[error("there is no such page")]
    NotFound,
    #[error("{0}")]
    BadRequest(&'static str),
    #[error(transparent)]
    Action(#[from] ActionError),
    #[error("the database failed")]
    Store(#[from] AdminStoreError),
    #[error("the page cannot be shown: the server's log has the cause")]
    Template(#[from] askama::Error),
    #[error("the file cannot be created: the server's log has the cause")]
    File(#[from] anyhow::Error),
}

impl From<BadListQuery> for PageError {
    fn from(error: BadListQuery) -> Self {
        PageError::Action(error.into())
    }
}

impl From<PageError> for AdminApiError {
    fn from(error: PageError) -> Self {
        let text = error.to_string();
        match error {
            PageError::NotFound => AdminApiError(StatusCode::NOT_FOUND, text),
            PageError::BadRequest(_) => AdminApiError(StatusCode::BAD_REQUEST, text),
            PageError::Action(error) => error.into(),
            PageError::Store(error) => error.into(),
            PageError::Template(error) => {
                tracing::error!(
                    %error,
                    "cannot render a page: the request fails. Report this as a bug in Quire"
                );
                AdminApiError(StatusCode::INTERNAL_SERVER_ERROR, text)
            }
            PageError::File(error) => {
                tracing::error!(
                    error = format!("{error:#}"),
                    "cannot create a file that a console or API user asked for: the download fails"
                );
                AdminApiError(StatusCode::INTERNAL_SERVER_ERROR, text)
            }
        }
    }
}

impl axum::response::IntoResponse for PageError {
    fn into_response(self) -> Response {
        let AdminApiError(status, mut text) = self.into();
        if text == DATABASE_FAILED {
            text.push_str(": try again later. The server's log has the cause");
        }

        (status, error_page(status, &sentence(&text))).into_response()
    }
}

/// An error message as pages show it: with a capital letter, a full stop, and quotation marks for backticks.
pub(crate) fn sentence(message: &str) -> String {
    let parts = message.split('`').enumerate();
    let quoted: String = parts
        .map(|(index, part)| if index % 2 == 1 { format!("“{part}”") } else { part.to_owned() })
        .collect();

    let mut letters = quoted.trim_end_matches('.').chars();
    letters.next().into_iter().flat_map(char::to_uppercase).chain(letters).chain(['.']).collect()
}

pub(super) fn is_api(uri: &Uri) -> bool {
    uri.path().starts_with("/api/")
}

/// Whether the request comes from a browser. Scripts do not ask for HTML.
pub(crate) fn is_browser(headers: &HeaderMap) -> bool {
    let accept = headers.get(header::ACCEPT).and_then(|accept| accept.to_str().ok());
    accept.is_some_and(|accept| accept.contains("text/html"))
}

#[derive(Template)]
#[template(path = "failure.html")]
struct ErrorPage<'a> {
    title: &'static str,
    text: &'a str,
}

/// Renders the page that reports an error.
pub(crate) fn error_page(status: StatusCode, text: &str) -> Html<String> {
    let title = match status {
        StatusCode::NOT_FOUND => "Page not found",
        StatusCode::FORBIDDEN => "Not allowed",
        _ if status.is_server_error() => "The Web Admin has a problem",
        _ => "That did not work",
    };
    Html(ErrorPage { title, text }.render().unwrap_or_default())
}

/// The response for a refused request: JSON for the API, and otherwise a page.
pub(super) fn refusal(uri: &Uri, error: ActionError) -> Response {
    if is_api(uri) {
        AdminApiError::from(error).into_response()
    } else {
        PageError::from(error).into_response()
    }
}
