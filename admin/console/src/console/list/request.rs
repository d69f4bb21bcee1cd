//! The request for a list, and the API's paging.
//!
//! If a listing has more pages, the `Link` header (RFC 8288) holds the query of the next one. It repeats every
//! parameter, because a link that begins with `?` replaces the whole query (RFC 3986, section 5.2.2).

use axum::Json;
use axum::extract::FromRequestParts;
use axum::http::header;
use axum::http::request::Parts;
use axum::response::{IntoResponse as _, Response};
use quire_admin::database::strip_nul;
use quire_admin::list::{ListFilter, ListPage, ManagedFilter};
use quire_admin::model::ActionError;
use quire_admin::store::{AdminStore, ListScope};
use serde::{Deserialize, Serialize};
use utoipa::IntoParams;
use utoipa::openapi::path::{Parameter, ParameterIn};

use crate::console::AdminCaller;
use crate::console::error::{AdminApiError, refusal};
use crate::console::list::ListAddress;

/// The default and the maximum number of objects in a response. Each is about 2 KiB.
const DEFAULT_LIMIT: u32 = 1000;
const MAX_LIMIT: u32 = 10_000;

pub(crate) type ListResult = Result<Response, AdminApiError>;

/// The paging of the API.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct PageParams {
    /// Objects on a page: 1,000 by default, 10,000 at most.
    limit: Option<u32>,
    /// Where to continue, from the `Link` header of the page before.
    after: Option<String>,
}

/// Documents [`ListFilter`] for a listing whose rows belong to no site.
pub(crate) struct CustomerParams;

impl IntoParams for CustomerParams {
    fn into_params(location: impl Fn() -> Option<ParameterIn>) -> Vec<Parameter> {
        ListFilter::into_params(location).into_iter().filter(|parameter| parameter.name != "site").collect()
    }
}

/// A request for a list. The site and the customer that it names are in the caller's scope.
pub(crate) struct ListRequest {
    pub(crate) address: ListAddress,
    pub(crate) filter: ListFilter,
    pub(crate) scope: ListScope,
}

impl<S: Sync> FromRequestParts<S> for ListRequest {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Response> {
        let caller =
            AdminCaller::from_request_parts(parts, state).await.map_err(|status| status.into_response())?;

        let resolve = async {
            let mut address = ListAddress::of(&parts.uri)?;
            let filter: ListFilter = address.parse()?;
            // Normalises the value to the one spelling that forms offer.
            address.set("managed", filter.managed.map_or("", |managed| managed.word()));
            Ok(ListRequest { scope: ListScope::of(&caller.store, &filter).await?, address, filter })
        };
        resolve.await.map_err(|error| refusal(&parts.uri, error))
    }
}

impl ListRequest {
    /// The caller's store, restricted to the chosen customer.
    pub(crate) fn store(&self) -> &AdminStore {
        &self.scope.store
    }

    /// Lists only managed devices unless others are asked for.
    pub(crate) fn prefer_managed(&mut self) {
        let managed = *self.filter.managed.get_or_insert(ManagedFilter::Yes);
        self.scope.managed = Some(managed);
        self.address.set("managed", managed.word());
    }

    /// The API's page size.
    pub(crate) fn limit(&self) -> Result<u32, ActionError> {
        Ok(self.address.parse::<PageParams>()?.limit.unwrap_or(DEFAULT_LIMIT).clamp(1, MAX_LIMIT))
    }

    /// The parameter `after`, decoded by `parse`. `None` is the beginning of the listing.
    pub(crate) fn cursor<T>(&self, parse: impl FnOnce(&str) -> Option<T>) -> Result<Option<T>, ActionError> {
        let invalid =
            || ActionError::invalid("`after` is not from the Link header of a page of this listing");
        self.address.parse::<PageParams>()?.after.map(|after| parse(&after).ok_or_else(invalid)).transpose()
    }

    /// The rows that the API asks for, in a listing whose cursor is an offset.
    pub(crate) fn page(&self) -> Result<ListPage, ActionError> {
        Ok(ListPage { limit: self.limit()?, offset: self.cursor(|after| after.parse().ok())?.unwrap_or(0) })
    }

    /// Responds with the lines of [`Self::page`].
    pub(crate) fn respond<T: Serialize>(&self, lines: &[T]) -> ListResult {
        let page = self.page()?;
        self.respond_with_cursor(lines, |_| page.offset.saturating_add(page.limit).to_string())
    }

    /// Responds with lines. If they fill the page, the next one begins after the `cursor` of the last.
    pub(crate) fn respond_with_cursor<T: Serialize>(
        &self,
        lines: &[T],
        cursor: impl FnOnce(&T) -> String,
    ) -> ListResult {
        let mut response = Json(lines).into_response();
        let limit = self.limit()?;

        if lines.len() >= limit as usize
            && let Some(last) = lines.last()
        {
            let next = self.address.query(&[("limit", limit.to_string().as_str()), ("after", &cursor(last))]);
            if let Ok(link) = format!("<?{next}>; rel=\"next\"").parse() {
                response.headers_mut().insert(header::LINK, link);
            }
        }
        Ok(response)
    }

    /// Responds with the requested page of a listing that is wholly in memory.
    pub(crate) fn respond_from<T: Serialize>(&self, all: &[T]) -> ListResult {
        let page = self.page()?;
        let is_last = all.len() <= page.offset.saturating_add(page.limit) as usize;
        if is_last { Ok(Json(page.of(all)).into_response()) } else { self.respond(page.of(all)) }
    }
}

/// Parses the cursor of a device listing: id and site key of the previous page's last device. With an
/// offset, a device that leaves the list between two pages would cause another to be skipped.
pub(crate) fn parse_cursor<K: std::str::FromStr>(after: &str) -> Option<(String, K)> {
    let (id, key) = after.rsplit_once('.')?;
    Some((strip_nul(id), key.parse().ok()?))
}
