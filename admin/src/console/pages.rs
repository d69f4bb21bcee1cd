//! The error page, and the addresses of pages. Pages are rendered on the server from `templates/`.
//!
//! All text from a device or a site reaches a page through a template, which escapes it.

use askama::Template;
use axum::http::StatusCode;
use axum::response::Html;
use quire_web::JsonRow;

use crate::clock;
use crate::console::listing::{DeviceLine, DeviceQuery, SiteLine};
use crate::console::{AdminCaller, PageError};

pub(crate) type PageResult = Result<Html<String>, PageError>;

/// A line about a device, with the address of its page.
pub(super) struct DeviceOnPage {
    pub(super) row: JsonRow,
    pub(super) href: String,
}

impl DeviceOnPage {
    pub(super) fn of(line: &DeviceLine) -> DeviceOnPage {
        DeviceOnPage { href: device_href(&line.site, &line.id), row: JsonRow::of(line) }
    }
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

/// The latest registration of a site in the caller's scope.
pub(crate) async fn find_site(caller: &AdminCaller, name: &str) -> Result<SiteLine, PageError> {
    Ok(caller.store.site(name, clock::now()).await?)
}

/// A site's device by its id, also if it has left the reports.
pub(super) async fn find_device(
    caller: &AdminCaller,
    site: &str,
    id: &str,
) -> Result<Option<DeviceLine>, PageError> {
    let (site, id) = (Some(site.to_owned()), Some(id.to_owned()));
    Ok(caller.store.devices(&DeviceQuery { site, id, limit: 1, ..DeviceQuery::default() }).await?.pop())
}

pub(crate) fn customer_href(customer: &str) -> String {
    format!("/customers/{}", percent_encode(customer))
}

pub(crate) fn site_href(site: &str) -> String {
    format!("/sites/{}", percent_encode(site))
}

pub(crate) fn device_href(site: &str, device: &str) -> String {
    format!("{}/devices/{}", site_href(site), percent_encode(device))
}

/// Percent-encodes one path segment or one query value (RFC 3986).
pub(crate) fn percent_encode(text: &str) -> String {
    let mut out = String::new();
    for octet in text.bytes() {
        if octet.is_ascii_alphanumeric() || b"-._~".contains(&octet) {
            out.push(char::from(octet));
        } else {
            out.push_str(&format!("%{octet:02X}"));
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_encoded() {
        assert_eq!(percent_encode("a b/ü"), "a%20b%2F%C3%BC");
    }
}
