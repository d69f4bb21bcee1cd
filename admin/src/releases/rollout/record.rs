//! The stored state of the latest roll-out. Saving it also creates and withdraws the sites' jobs.

use std::collections::BTreeMap;

use clap::ValueEnum;
use quire_proto::id::Millis;
use serde::Serialize;
use sqlx::{Any, Transaction};
use utoipa::ToSchema;

use crate::database::AdminStoreError;
use crate::jobs::update::{queue_update, withdraw_update};
use crate::model::SiteKey;
use crate::model::choice::word_of;
use crate::releases::rollout::progress::{RolloutSiteState, SiteProgress};
use crate::store::AdminStore;

/// The state of the latest roll-out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, ToSchema, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum RolloutState {
    /// There never was one.
    #[default]
    None,
    Running,
    /// By an admin.
    Paused,
    /// By a site's failure.
    Stopped,
    /// No site is left that can be updated. It runs again when one is.
    Done,
    Cancelled,
}

impl RolloutState {
    /// Whether sites may get jobs.
    pub fn is_active(self) -> bool {
        matches!(self, Self::Running | Self::Done)
    }

    /// Whether it can be resumed.
    pub fn is_held(self) -> bool {
        matches!(self, Self::Paused | Self::Stopped)
    }

    /// Whether another roll-out may take its place.
    pub fn is_replaceable(self) -> bool {
        !matches!(self, Self::Running | Self::Paused)
    }
}

/// An unknown state, which a later release wrote, counts as paused.
impl From<String> for RolloutState {
    fn from(word: String) -> Self {
        ValueEnum::from_str(&word, false).unwrap_or(Self::Paused)
    }
}

#[derive(Clone, Default, PartialEq, Eq, sqlx::FromRow)]
pub(super) struct RolloutRecord {
    pub(super) number: i64,
    pub(super) revision: i64,
    pub(super) version: String,
    #[sqlx(try_from = "String")]
    pub(super) state: RolloutState,
    /// The key of the site whose failure stopped the roll-out, or 0.
    pub(super) stopped_by: SiteKey,
    pub(super) wave_size: i64,
    pub(super) observe_ms: i64,
    pub(super) wait_ms: i64,
    pub(super) started_at_ms: i64,
    /// By site key.
    #[sqlx(skip)]
    pub(super) sites: BTreeMap<SiteKey, SiteProgress>,
}

impl RolloutRecord {
    /// The latest roll-out, with the sites in scope that are not revoked.
    pub(super) async fn load(store: &AdminStore) -> Result<Option<Self>, AdminStoreError> {
        let row = sqlx::query_as(
            "SELECT number, revision, version, state, stopped_by, wave_size, observe_ms, wait_ms, started_at_ms
             FROM rollouts ORDER BY number DESC LIMIT 1",
        );
        let Some(mut record): Option<Self> = row.fetch_optional(&store.read).await? else { return Ok(None) };

        let rows = sqlx::query_as(store.scoped("SELECT r.site, r.progress FROM rollout_sites r JOIN sites s ON s.key = r.site WHERE s.revoked_at_ms IS NULL"));
        let rows: Vec<(SiteKey, String)> = rows.fetch_all(&store.read).await?;
        for (site, progress) in rows {
            let progress =
                serde_json::from_str(&progress).map_err(|error| sqlx::Error::Decode(error.into()))?;
            record.sites.insert(site, progress);
        }
        Ok(Some(record))
    }

    /// Inserts a new roll-out's row, and deletes the sites' progress in the earlier one.
    pub(super) async fn insert(&self, tx: &mut Transaction<'_, Any>) -> Result<(), sqlx::Error> {
        sqlx::query(
            "INSERT INTO rollouts (number, version, state, wave_size, observe_ms, wait_ms, started_at_ms)
             VALUES ($1, $2, 'running', $3, $4, $5, $6)",
        )
        .bind(self.number)
        .bind(&self.version)
        .bind(self.wave_size)
        .bind(self.observe_ms)
        .bind(self.wait_ms)
        .bind(self.started_at_ms)
        .execute(&mut **tx)
        .await?;

        sqlx::query("DELETE FROM rollout_sites").execute(&mut **tx).await.map(drop)
    }

    /// Writes what differs from `before`. Returns false, and writes nothing, if another writer came first.
    pub(super) async fn save(
        &mut self,
        store: &AdminStore,
        tx: &mut Transaction<'_, Any>,
        before: &Self,
        now: Millis,
    ) -> Result<bool, AdminStoreError> {
        let update = sqlx::query(
            "UPDATE rollouts SET revision = revision + 1, state = $1, stopped_by = $2 WHERE number = $3 AND revision = $4",
        );
        let update =
            update.bind(word_of(&self.state)).bind(self.stopped_by).bind(self.number).bind(self.revision);
        if update.execute(&mut **tx).await?.rows_affected() == 0 {
            return Ok(false);
        }

        if !self.state.is_active() {
            self.withdraw_jobs(store, tx, now).await?;
        }

        for (site, progress) in &mut self.sites {
            if self.state == RolloutState::Cancelled && !progress.state.is_final() {
                let is_installed = progress.state == RolloutSiteState::Observing;
                let state =
                    if is_installed { RolloutSiteState::Updated } else { RolloutSiteState::Cancelled };
                progress.set(state, "");
            }

            if progress.state.has_job() && progress.job.is_none() {
                progress.job = Some(queue_update(store, tx, *site, Some(&self.version), now).await?);
            }

            if before.sites.get(site) != Some(&*progress) {
                let upsert = sqlx::query(
                    "INSERT INTO rollout_sites (site, progress) VALUES ($1, $2)
                     ON CONFLICT (site) DO UPDATE SET progress = excluded.progress",
                );
                upsert.bind(*site).bind(serde_json::json!(progress).to_string()).execute(&mut **tx).await?;
            }
        }
        Ok(true)
    }

    /// Withdraws the sites' open update jobs, so that no further node installs the release.
    pub(super) async fn withdraw_jobs(
        &mut self,
        store: &AdminStore,
        tx: &mut Transaction<'_, Any>,
        now: Millis,
    ) -> Result<(), AdminStoreError> {
        for (site, progress) in &mut self.sites {
            if progress.state.has_job()
                && !progress.is_withdrawn
                && let Some(job) = &progress.job
            {
                withdraw_update(store, tx, *site, job, now).await?;
                progress.is_withdrawn = true;
                progress.set(progress.state, "on hold until the roll-out is resumed");
            }
        }
        Ok(())
    }
}
