//! The announcement of a new address of the Web Admin to all sites.

use quire_proto::id::Millis;
use serde::Serialize;
use utoipa::ToSchema;

use crate::jobs::{JobKind, add_job};
use crate::model::{ActionError, SiteState};
use crate::store::AdminStore;

/// The result of sending the new address to one site.
#[serde_with::skip_serializing_none]
#[derive(Debug, Serialize, ToSchema)]
pub struct AddressJobLine {
    /// The site's name.
    pub site: String,
    /// The id of its job.
    pub job: Option<String>,
    /// Why it got none.
    pub error: Option<String>,
}

/// Adds an `address` job for every enrolled site that knows this kind of job.
pub async fn announce(
    store: &AdminStore,
    url: String,
    now: Millis,
) -> Result<Vec<AddressJobLine>, ActionError> {
    store.require_all_customers("change the Web Admin's address")?;

    let kind = JobKind::Address(url);
    let mut lines = Vec::new();
    for site in store.sites(now).await?.into_iter().filter(|site| site.state == SiteState::Enrolled) {
        let (job, error) = match add_job(store, site.key, &kind, now).await {
            Ok(id) => (Some(id), None),
            Err(ActionError::Conflict(reason)) => (None, Some(reason.text)),
            Err(error) => return Err(error),
        };
        lines.push(AddressJobLine { site: site.name, job, error });
    }
    Ok(lines)
}
