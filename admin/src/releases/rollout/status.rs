//! The latest roll-out as pages, the API and commands show it.

use quire_proto::id::Millis;
use quire_proto::input::format_duration_ms;
use quire_proto::message::CodedMessage;
use quire_web::columns::Column;
use serde::Serialize;
use utoipa::ToSchema;

use crate::database::{AdminStoreError, uint};
use crate::model::{SiteKey, format_time};
use crate::releases::rollout::progress::RolloutSiteState;
use crate::releases::rollout::record::{RolloutRecord, RolloutState};
use crate::store::AdminStore;

pub const ROLLOUT_COLUMNS: &[Column] = &[
    ("SITE", "site"),
    ("CUSTOMER", "customer"),
    ("VERSIONS", "versions"),
    ("WAVE", "wave"),
    ("STATE", "state"),
    ("DETAIL", "detail"),
];

/// The latest roll-out.
#[serde_with::skip_serializing_none]
#[derive(Default, Serialize, ToSchema)]
pub struct RolloutStatus {
    pub state: RolloutState,
    pub version: Option<String>,
    /// Why it stopped.
    pub reason: Option<String>,
    #[schema(format = DateTime)]
    pub started_at: Option<String>,
    pub wave_size: Option<u64>,
    pub observe: Option<String>,
    pub wait: Option<String>,
    /// The caller's sites: failures first, then by wave.
    pub sites: Vec<RolloutSiteLine>,
}

/// A site in a roll-out.
#[serde_with::skip_serializing_none]
#[derive(Clone, Serialize, ToSchema)]
pub struct RolloutSiteLine {
    pub site: String,
    pub customer: String,
    /// What its nodes run now.
    pub versions: Vec<String>,
    /// 0 for a canary; absent until a wave takes the site.
    pub wave: Option<u32>,
    pub state: RolloutSiteState,
    /// What it waits for, or why it was skipped or failed.
    pub detail: Option<String>,
    /// The code of `detail`, if it has one.
    pub coded: Option<CodedMessage>,
    /// The ids of the printers that are no longer read.
    pub lost_devices: Vec<String>,
}

pub async fn rollout_status(store: &AdminStore, now: Millis) -> Result<RolloutStatus, AdminStoreError> {
    let Some(mut record) = RolloutRecord::load(store).await? else { return Ok(RolloutStatus::default()) };

    // The general reason remains if the site that failed is revoked, or outside the caller's scope.
    let mut reason = (record.stopped_by != SiteKey::NONE).then(|| "the update failed at a site".to_owned());
    let mut sites = Vec::new();
    for site in store.sites(now).await? {
        let Some(progress) = record.sites.remove(&site.key) else { continue };
        if site.key == record.stopped_by {
            let (label, _) = progress.state.label();
            reason = Some(format!("{} at {}: {}", label.to_lowercase(), site.name, progress.detail));
        }

        let leader_version = if site.node_versions.is_empty() { site.version } else { None };
        let has_lost_printers = progress.state == RolloutSiteState::PrintersLost;
        sites.push(RolloutSiteLine {
            site: site.name,
            customer: site.customer,
            versions: site.node_versions.into_keys().chain(leader_version).collect(),
            wave: progress.wave,
            state: progress.state,
            detail: Some(progress.detail).filter(|detail| !detail.is_empty()),
            coded: progress.coded,
            lost_devices: if has_lost_printers {
                progress.printers.into_keys().collect()
            } else {
                Vec::new()
            },
        });
    }
    sites.sort_by_key(|site| (!site.state.is_failure(), site.wave.unwrap_or(u32::MAX)));

    Ok(RolloutStatus {
        state: record.state,
        version: Some(record.version),
        reason,
        started_at: Some(format_time(record.started_at_ms)),
        wave_size: Some(uint(record.wave_size)),
        observe: Some(format_duration_ms(uint(record.observe_ms))),
        wait: Some(format_duration_ms(uint(record.wait_ms))),
        sites,
    })
}

/// The version whose roll-out has stopped and waits for an admin. Only an unrestricted caller sees it.
pub async fn stopped_version(store: &AdminStore) -> Result<Option<String>, AdminStoreError> {
    let version = sqlx::query_scalar("SELECT version FROM rollouts WHERE state = 'stopped'");
    let version: Option<String> = version.fetch_optional(&store.read).await?;
    Ok(if store.is_unrestricted() { version } else { None })
}
