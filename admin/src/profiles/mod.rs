//! What the dealer needs to write a profile for a printer.
//!
//! This file finds the sources of uploaded profiles, and the sites that have a model. `objects` searches a recording, `starter`
//! writes a first profile, and `test_case` packs a tried one for the repository.
//!
//! A source is kept in the job that uploaded it. A profile that the site's own admin uploaded never leaves the site.

pub mod objects;
pub mod starter;
pub mod test_case;

use std::collections::BTreeMap;

use quire_proto::reading::Facts;
use quire_proto::reading::profile_mark::version_mark;
use quire_proto::upstream::ReportedProfile;

use crate::database::{AdminStoreError, strip_nul};
use crate::model::SiteKey;
use crate::model::device::decode_reading;
use crate::secret;
use crate::store::AdminStore;

/// The latest uploads with a profile's name that are searched for one of its versions.
const MAX_SEARCHED_UPLOADS: i64 = 200;

/// The source of a version that a site reports. `None` if it was not uploaded through the Web Admin.
pub async fn uploaded_source(
    store: &AdminStore,
    site: SiteKey,
    profile: &ReportedProfile,
) -> Result<Option<String>, AdminStoreError> {
    // A valid name has no wildcard, and the hash decides in any case.
    let sources: Vec<String> = sqlx::query_scalar(store.scoped(
        "SELECT j.argument FROM jobs j JOIN sites s ON s.key = j.site
         WHERE j.site = $1 AND j.kind = 'script' AND j.argument LIKE $2 ORDER BY j.key DESC LIMIT $3",
    ))
    .bind(site)
    .bind(format!("%{}%", strip_nul(&profile.name).replace('\\', "")))
    .bind(MAX_SEARCHED_UPLOADS)
    .fetch_all(&store.read)
    .await?;

    let mark_of = |source: &str| version_mark(&profile.version, &secret::sha256(source.as_bytes()));
    Ok(sources.into_iter().find(|source| mark_of(source) == profile.mark))
}

/// How many printers of a model each site in scope has.
pub async fn sites_with_model(
    store: &AdminStore,
    model: &str,
) -> Result<BTreeMap<SiteKey, u64>, AdminStoreError> {
    // The condition has the form of the index `devices_by_model`.
    let rows: Vec<(SiteKey, i64)> = sqlx::query_as(store.scoped(
        "SELECT s.key, count(*) FROM sites s JOIN devices d ON d.site = s.key
         WHERE lower(substr(d.model, 1, 200)) = lower(substr($1, 1, 200)) AND d.expired_at_ms = 0 GROUP BY s.key",
    ))
    .bind(strip_nul(model))
    .fetch_all(&store.read)
    .await?;

    Ok(rows.into_iter().map(|(site, count)| (site, count.unsigned_abs())).collect())
}

/// The facts of a device's latest reading, which include sysObjectID and sysDescr.
pub async fn latest_facts(store: &AdminStore, site: SiteKey, device: &str) -> Result<Facts, AdminStoreError> {
    let reading: Option<Vec<u8>> = sqlx::query_scalar(store.scoped(
        "SELECT d.reading FROM devices d JOIN sites s ON s.key = d.site WHERE d.site = $1 AND d.id = $2",
    ))
    .bind(site)
    .bind(strip_nul(device))
    .fetch_optional(&store.read)
    .await?;

    Ok(Facts::clone(&decode_reading(&reading.unwrap_or_default()).facts))
}
