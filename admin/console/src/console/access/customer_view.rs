//! The customer's view: the pages that a viewer with only some customers may open.
//!
//! Invariant: a new page is closed to such a viewer until it is listed here. The API follows the role and the scope alone.

use std::sync::Arc;

use axum::extract::{MatchedPath, Request};
use axum::response::{IntoResponse as _, Redirect, Response};
use quire_admin::database::AdminStoreError;
use quire_admin::model::ActionError;
use quire_admin::store::accounts::AdminRole;
use quire_admin::store::brand::DealerBrand;

use crate::console::error::{is_api, refusal};
use crate::console::{AdminCaller, PageFrame};

const START_PAGE: &str = "/usage/machines";

const PAGES: &[&str] = &[
    START_PAGE,
    "/usage",
    "/usage.csv",
    "/usage/statement",
    "/usage/meters",
    "/exports",
    "/exports/usage",
    "/exports/meters",
    "/search",
    "/devices",
    "/exposure",
    "/sites/{site}/devices/{device}",
    "/sites/{site}/devices/{device}/machine",
    "/sites/{site}/devices/{device}/meters",
    "/supplies",
    "/supplies/cartridges",
    "/alerts",
    "/events",
    "/login/check",
    "/metrics",
];

/// Switches the store to the customer's view if the caller is a viewer with only some customers. The store then hides
/// the addresses of staff.
pub(super) async fn mark(mut caller: AdminCaller) -> Result<AdminCaller, AdminStoreError> {
    if caller.role == AdminRole::Viewer && !caller.store.is_unrestricted() {
        let site_names = caller.store.short_site_names().await?;
        caller.store.customer_view =
            Some(Arc::new(DealerBrand { site_names, ..caller.store.brand().await? }));
    }
    Ok(caller)
}

impl PageFrame {
    /// A site's name for the text of a page. A customer's viewer gets `Head office` for `Head office (Acme)`.
    pub(crate) fn shown_site(&self, site: &str) -> String {
        self.brand.as_ref().map_or_else(|| site.to_owned(), |brand| brand.site_names.of(site))
    }
}

/// Keeps a customer's viewer off the pages for staff. Redirects the overview of a site or a customer to its machines,
/// and refuses other such pages. Returns `None` if the request may proceed.
pub(super) fn divert(caller: &AdminCaller, request: &Request) -> Option<Response> {
    let brand = caller.store.customer_view.as_ref()?;
    let uri = request.uri();
    let route = request.extensions().get::<MatchedPath>().map_or("", MatchedPath::as_str);
    if is_api(uri) || PAGES.contains(&route) || route.split('/').nth(1) == Some("account") {
        return None;
    }

    // The segment is already percent-encoded, except for `&` and `+`, which are plain in a path but not in a query.
    let name = uri.path().split('/').nth(2).unwrap_or_default().replace('&', "%26").replace('+', "%2B");
    let target = match route {
        "/" | "/sites" | "/customers" => START_PAGE.to_owned(),
        "/sites/{site}" => format!("{START_PAGE}?site={name}"),
        "/sites/{site}/devices" => format!("/devices?site={name}"),
        "/customers/{customer}" => format!("{START_PAGE}?customer={name}"),
        _ => {
            return Some(refusal(
                uri,
                ActionError::Forbidden(format!("this page is for the staff of {}", brand.name)),
            ));
        }
    };
    Some(Redirect::to(&target).into_response())
}
