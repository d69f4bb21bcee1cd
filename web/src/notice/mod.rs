//! One-time notices, which show the result of an action on the page that a form redirects to.
//!
//! The text stays on the server and a cookie carries a random key to it, so a crafted link cannot inject a text.

pub(crate) mod form_error;

use std::time::Duration;

use askama::Template;
use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Redirect, Response};

use crate::expiring::ExpiringStore;

const COOKIE: &str = "quire_notice";
const COOKIE_ATTRIBUTES: &str = "Path=/; HttpOnly; SameSite=Strict";
/// The element of `frame.html` that receives the notice.
const SLOT: &str = r#"<div id="notice" data-keep></div>"#;
/// Request header with which `app.js` marks a live refresh.
const REFRESH_HEADER: &str = "x-quire-refresh";
/// A longer text is cut off.
const MAX_TEXT_CHARS: usize = 2000;

static PENDING: ExpiringStore<Notice> = ExpiringStore::new(1024, Duration::from_secs(120));

/// The result of an action, in a sentence or two of plain text.
#[derive(Clone, Debug, Template)]
#[template(
    ext = "html",
    source = r#"{% import "form.html" as form %}{{ form::notice(self.tone, self.text.as_str()) }}"#
)]
pub struct Notice {
    tone: &'static str,
    text: String,
}

impl Notice {
    /// The action was done.
    pub fn success(text: impl Into<String>) -> Notice {
        Notice::new("good", &text.into())
    }

    /// The action was done in part, or is not finished.
    pub fn warning(text: impl Into<String>) -> Notice {
        Notice::new("warn", &text.into())
    }

    /// The action failed.
    pub fn error(text: impl Into<String>) -> Notice {
        Notice::new("bad", &text.into())
    }

    fn new(tone: &'static str, text: &str) -> Notice {
        Notice { tone, text: text.chars().take(MAX_TEXT_CHARS).collect() }
    }

    /// Redirects to a page, which shows the notice once. The router needs the [`show`] middleware.
    pub fn redirect(self, to: &str) -> Response {
        let cookie =
            PENDING.insert(self).map(|key| format!("{COOKIE}={key}; {COOKIE_ATTRIBUTES}; Max-Age=120"));
        (cookie.map(|cookie| [(header::SET_COOKIE, cookie)]), Redirect::to(to)).into_response()
    }
}

/// Middleware that puts a pending notice into the next page.
///
/// It also marks a page that answers a POST as static, because a live refresh would fetch another page.
pub async fn show(request: Request, next: Next) -> Response {
    let is_static = !request.method().is_safe();
    let is_refresh = request.headers().contains_key(REFRESH_HEADER);
    let key = if is_refresh { None } else { notice_key(request.headers()) };

    let mut response = next.run(request).await;
    if !is_page(&response) || (key.is_none() && !is_static) {
        return response;
    }

    let notice = key.and_then(|key| PENDING.take(&key, |_| true));
    if notice.is_some()
        && let Ok(expired) = HeaderValue::try_from(format!("{COOKIE}=; {COOKIE_ATTRIBUTES}; Max-Age=0"))
    {
        response.headers_mut().append(header::SET_COOKIE, expired);
    }

    let filled_slot = format!(
        r#"<div id="notice" data-keep{}>{}</div>"#,
        if is_static { " data-static" } else { "" },
        notice.map(|notice| notice.to_string()).unwrap_or_default()
    );
    fill_slot(response, SLOT, &filled_slot).await
}

pub(crate) fn is_page(response: &Response) -> bool {
    let content_type = response.headers().get(header::CONTENT_TYPE);
    content_type.is_some_and(|kind| kind.as_bytes().starts_with(b"text/html"))
}

/// Replaces a part of `frame.html` in a rendered page.
pub(crate) async fn fill_slot(response: Response, slot: &str, filled_slot: &str) -> Response {
    let (mut parts, body) = response.into_parts();
    // Pages are already rendered into memory, so no size limit is needed here.
    let Ok(page) = axum::body::to_bytes(body, usize::MAX).await else {
        return StatusCode::INTERNAL_SERVER_ERROR.into_response();
    };

    parts.headers.remove(header::CONTENT_LENGTH);
    let page = String::from_utf8_lossy(&page);
    Response::from_parts(parts, Body::from(page.replacen(slot, filled_slot, 1)))
}

/// The key in the request's notice cookie.
fn notice_key(headers: &HeaderMap) -> Option<String> {
    let lines = headers.get_all(header::COOKIE).iter().filter_map(|line| line.to_str().ok());
    let mut pairs = lines.flat_map(|line| line.split(';')).filter_map(|pair| pair.trim().split_once('='));
    pairs.find(|(name, _)| *name == COOKIE).map(|(_, key)| key.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_frame_template_has_the_placeholder_for_flash_messages() {
        assert!(include_str!("../../templates/frame.html").contains(SLOT));
    }

    #[test]
    fn redirect_stores_its_flash_message_under_a_cookie_and_escapes_the_html() {
        let response = Notice::error("<b>No</b>").redirect("/devices");
        assert_eq!(response.headers()[header::LOCATION], "/devices");

        let sent = HeaderMap::from_iter([(header::COOKIE, response.headers()[header::SET_COOKIE].clone())]);
        let html = PENDING.take(&notice_key(&sent).unwrap(), |_| true).unwrap().to_string();
        assert_eq!(html.trim(), r#"<p class="notice bad" role="alert">&#60;b&#62;No&#60;/b&#62;</p>"#);
    }
}
