//! The endpoint that an open page polls to learn that its user may no longer see it.
//!
//! Each page carries a URL that names the rights and the site that it was rendered for. `app.js` polls it, and empties the page
//! after 401 or 205.

use axum::extract::Query;
use axum::http::StatusCode;
use quire_admin::model::href::percent_encode;
use quire_admin::secret;
use quire_admin::store::accounts::Principal;
use serde::Deserialize;

use crate::console::{AdminCaller, PageError};

pub(super) const CHECK_PATH: &str = "/login/check";

/// A short hash that changes whenever the account, its role or its customers do.
pub(super) fn digest_rights(principal: &Principal) -> String {
    let Principal { name, role, scope, .. } = principal;
    data_encoding::HEXLOWER.encode(&secret::sha256(format!("{name} {role} {scope:?}").as_bytes())[..8])
}

pub(super) fn check_href(caller: &AdminCaller) -> String {
    // A caller with all customers cannot lose a site.
    let site = caller.site.as_deref().filter(|_| !caller.store.is_unrestricted());
    let site = site.map(|site| format!("&site={}", percent_encode(site))).unwrap_or_default();
    format!("{CHECK_PATH}?rights={}{site}", caller.rights_digest)
}

/// The rights and the site that a page was rendered for.
#[derive(Deserialize)]
pub(super) struct RenderedFor {
    rights: Option<String>,
    site: Option<String>,
}

pub(super) async fn check(
    caller: AdminCaller,
    Query(page): Query<RenderedFor>,
) -> Result<StatusCode, PageError> {
    let has_site = match &page.site {
        Some(site) => caller.store.knows_site(site).await?,
        None => true,
    };
    let is_current = has_site && page.rights.is_none_or(|rights| rights == caller.rights_digest);
    Ok(if is_current { StatusCode::NO_CONTENT } else { StatusCode::RESET_CONTENT })
}
