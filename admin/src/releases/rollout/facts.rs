//! Loads what a roll-out needs to know of a site: its report, its job and its printers.

use std::collections::BTreeMap;

use quire_proto::input::parse_duration_ms;
use quire_proto::job_type::JobType;
use quire_proto::message::{self, SiteMessage};
use quire_proto::upstream::{ReportedNodeUpdate, SiteReport};
use quire_release::Version;

use crate::database::{AdminStoreError, uint};
use crate::jobs::{self, SiteStatus, site_status};
use crate::model::{JobState, SiteKey};
use crate::releases::catalog::StoredRelease;
use crate::releases::rollout::progress::{RolloutSiteFacts, SiteProgress};
use crate::store::AdminStore;

pub(super) async fn load(
    store: &AdminStore,
    site: SiteKey,
    is_offline: bool,
    progress: &SiteProgress,
    builds: &[StoredRelease],
) -> Result<RolloutSiteFacts, AdminStoreError> {
    let mut facts = RolloutSiteFacts { is_offline, ..RolloutSiteFacts::default() };
    if let Some(id) = &progress.job {
        let failed_job = jobs::job(store, id).await?.filter(|job| job.state == JobState::Failed);
        facts.refusal =
            failed_job.map(|job| SiteMessage { text: job.detail.unwrap_or_default(), coded: job.coded });
        facts.printers = printers(store, site).await?;

        let silent = sqlx::query_as(
            "SELECT id, metered_at_ms FROM device_list WHERE site = $1 AND heard_ms = 0 AND expired_at_ms = 0",
        );
        let silent: Vec<(String, i64)> = silent.bind(site).fetch_all(&store.read).await?;
        facts.silent = silent.into_iter().map(|(id, at_ms)| (id, uint(at_ms))).collect();
    }

    let Some(status) = site_status(store, site).await? else { return Ok(facts) };
    facts.obstacle = obstacle(&status, builds).or_else(|| is_offline.then(message::rollout_site_offline));
    if let Some(report) = status.report {
        facts.is_current =
            !report.nodes.is_empty() && report.nodes.iter().all(|node| has_release(&node.version, builds));
        if progress.job.is_some() {
            facts.read_interval_ms = read_interval_ms(&report).unwrap_or(0);
        }
        facts.update = report.update.filter(|update| Some(&update.job) == progress.job.as_ref());
    }
    Ok(facts)
}

/// The time of each printer's last reading; `None` if it is offline or gave no meter.
pub(super) async fn printers(
    store: &AdminStore,
    site: SiteKey,
) -> Result<BTreeMap<String, Option<u64>>, AdminStoreError> {
    let rows =
        sqlx::query_as("SELECT id, heard_ms, total FROM device_list WHERE site = $1 AND expired_at_ms = 0");
    let rows: Vec<(String, i64, Option<i64>)> = rows.bind(site).fetch_all(&store.read).await?;

    let last_reading = |(id, heard_ms, total): (String, i64, Option<i64>)| {
        let has_meter = heard_ms > 0 && total.is_some();
        (id, has_meter.then(|| uint(heard_ms)))
    };
    Ok(rows.into_iter().map(last_reading).collect())
}

fn read_interval_ms(report: &SiteReport) -> Option<u64> {
    let settings: toml::Table = report.settings.as_ref()?.toml.parse().ok()?;
    parse_duration_ms(settings.get("metering")?.get("every")?.as_str()?).ok()
}

fn is_at_least(version: &str, other: &Version) -> bool {
    Version::parse(version).is_ok_and(|version| version.cmp_precedence(other).is_ge())
}

/// Whether a node of this version runs the release or a later one.
fn has_release(version: &str, builds: &[StoredRelease]) -> bool {
    builds.iter().any(|build| is_at_least(version, &build.manifest.version))
}

/// Why a site cannot take the release, or `None` if it can.
fn obstacle(status: &SiteStatus, builds: &[StoredRelease]) -> Option<SiteMessage> {
    if !JobType::Update.is_in(&status.jobs.kinds) {
        return Some(message::rollout_unsupported());
    }
    if JobType::Update.denial_in(&status.jobs.denied).is_some() {
        return Some(message::rollout_denied());
    }
    let Some(update) = status.report.as_ref().and_then(|report| report.update.as_ref()) else {
        return Some("it has not sent its report yet".into());
    };

    let mut outdated = update.nodes.iter().filter(|node| !has_release(&node.version, builds));
    outdated.find_map(|node| node_obstacle(node, builds))
}

fn node_obstacle(node: &ReportedNodeUpdate, builds: &[StoredRelease]) -> Option<SiteMessage> {
    let ReportedNodeUpdate { name, platform, version, .. } = node;
    if !node.enabled {
        return Some(message::rollout_not_enabled(name));
    }

    match builds.iter().find(|build| build.manifest.platform == *platform) {
        None => Some(format!("the release was not added for {platform}").into()),
        Some(build) if build.is_expired => {
            Some("the release has expired: add it again with a new manifest".into())
        }
        Some(build) if !build.has_files => Some("the release's files are missing: add it again".into()),
        Some(build) => {
            let oldest = &build.manifest.upgrades_from;
            (!is_at_least(version, oldest))
                .then(|| message::rollout_needs_earlier_release(name, version, oldest))
        }
    }
}
