//! Roll-outs: one release goes to canary sites, then to the others in waves.
//!
//! This file has an admin's actions. `waves` is the background task, `facts` loads what is known of a site, `progress`
//! decides the site's next state from that, `record` stores the result, and `status` shows it. A wave's sites are
//! chosen when it begins, from those that can take the release then, so a site that was skipped joins a later wave.
//!
//! Invariant: a change of the roll-out and the jobs that follow from it are one transaction.

mod facts;
mod progress;
mod record;
mod status;
mod waves;

use quire_proto::id::Millis;
use quire_proto::input::parse_duration_ms;
use serde::Deserialize;
use utoipa::ToSchema;

pub use self::progress::RolloutSiteState;
use self::record::RolloutRecord;
pub use self::record::RolloutState;
pub use self::status::{ROLLOUT_COLUMNS, RolloutSiteLine, RolloutStatus, rollout_status, stopped_version};
pub use self::waves::{advance_rollout, run};
use crate::database::int;
use crate::jobs::commit_and_signal;
use crate::model::choice::word_of;
use crate::model::period::DAY_MS;
use crate::model::{ActionError, SiteKey};
use crate::releases::catalog::{StoredRelease, audit, stored_releases};
use crate::store::AdminStore;

pub const DEFAULT_WAVE_SIZE: u32 = 25;
pub const DEFAULT_OBSERVE: &str = "2h";
/// Covers a weekend.
pub const DEFAULT_WAIT: &str = "3d";
const MAX_WAVE_SIZE: u32 = 1000;
const MAX_DAYS: u64 = 30;
/// The most attempts at an admin's change, which can collide with a change by the background task.
const MAX_ATTEMPTS: usize = 5;

/// A roll-out to start.
#[derive(Debug, Deserialize, ToSchema, clap::Args)]
#[serde(deny_unknown_fields)]
pub struct NewRollout {
    /// The release's version
    #[arg(id = "release", value_name = "VERSION")]
    pub version: String,
    /// The sites that go first; by default the smallest one that has printers
    #[arg(long = "canary", value_name = "SITE")]
    #[serde(default)]
    pub canaries: Vec<String>,
    /// Sites in a wave; 25 by default
    #[arg(long, value_name = "N")]
    pub wave_size: Option<u32>,
    /// How long an updated site's printers are checked, at least; 2h by default
    #[arg(long, value_name = "TIME")]
    pub observe: Option<String>,
    /// How long a wave waits for a site to update, and then for its printers to be read; 3d by default
    #[arg(long, value_name = "TIME")]
    pub wait: Option<String>,
}

/// What an admin can do to the latest roll-out.
#[derive(Clone, Copy, Debug, Deserialize, ToSchema, clap::Subcommand)]
#[serde(rename_all = "lowercase")]
pub enum RolloutAction {
    /// Let no further node install
    Pause,
    /// Go on after a pause or a stop, without the sites that failed
    Resume,
    /// End the roll-out; updated sites keep the release
    Cancel,
}

fn duration_ms(field: &str, text: &str) -> Result<i64, ActionError> {
    match parse_duration_ms(text) {
        Ok(ms) if ms <= MAX_DAYS * DAY_MS => Ok(int(ms)?),
        Ok(_) => Err(ActionError::invalid_field(field, format!("time to {field}: at most {MAX_DAYS}d"))),
        Err(why) => Err(ActionError::invalid_field(field, format!("time to {field}: {why}"))),
    }
}

fn changed_meanwhile() -> ActionError {
    ActionError::conflict("the roll-out has just changed: look at it, and try again")
}

/// Checks a request, and returns the new roll-out with its canaries begun. Nothing is stored yet.
async fn plan(store: &AdminStore, new: &NewRollout, now: Millis) -> Result<RolloutRecord, ActionError> {
    let version = new.version.trim();
    let wave_size = new.wave_size.unwrap_or(DEFAULT_WAVE_SIZE);
    if !(1..=MAX_WAVE_SIZE).contains(&wave_size) {
        let why = format!("a wave has 1 to {MAX_WAVE_SIZE} sites");
        return Err(ActionError::invalid_field("wave_size", why));
    }

    let builds = stored_releases(store, Some(version), now).await?;
    if !builds.iter().any(StoredRelease::is_ready) {
        let why = if builds.is_empty() { "is not known" } else { "has expired or lacks its files" };
        let why = format!("release `{version}` {why}: add it with `quire-admin release add`");
        return Err(ActionError::invalid_field("version", why));
    }

    let mut record = RolloutRecord {
        version: version.to_owned(),
        state: RolloutState::Running,
        wave_size: wave_size.into(),
        observe_ms: duration_ms("observe", new.observe.as_deref().unwrap_or(DEFAULT_OBSERVE))?,
        wait_ms: duration_ms("wait", new.wait.as_deref().unwrap_or(DEFAULT_WAIT))?,
        started_at_ms: int(now.0)?,
        ..RolloutRecord::default()
    };
    let waiting = waves::follow_sites(store, &mut record, now).await?;

    for name in &new.canaries {
        let site = store.site_key(name).await?.ok_or_else(|| ActionError::no_site(name))?;
        if !waiting.contains(&site) {
            let why = match record.sites.get(&site) {
                None => "it has not connected yet",
                Some(site) if site.state == RolloutSiteState::Current => {
                    "it runs this release or a later one"
                }
                Some(site) => &site.detail,
            };
            return Err(ActionError::conflict(format!("`{name}` cannot be a canary, because {why}")));
        }
        waves::begin_site(store, &mut record, site, 0, now).await?;
    }

    waves::begin_due_wave(store, &mut record, &waiting, now).await?;
    Ok(record)
}

/// Starts a roll-out. It replaces one that is done, stopped or cancelled.
pub async fn start_rollout(store: &AdminStore, new: &NewRollout, now: Millis) -> Result<(), ActionError> {
    store.require_all_customers("start a roll-out")?;

    let mut record = plan(store, new, now).await?;
    let earlier = RolloutRecord::load(store).await?;
    record.number = earlier.as_ref().map_or(1, |earlier| earlier.number + 1);

    let mut tx = store.begin().await?;
    if let Some(before) = earlier {
        if !before.state.is_replaceable() {
            return Err(ActionError::conflict(format!(
                "the roll-out of {} is {}: cancel it first",
                before.version,
                word_of(&before.state)
            )));
        }

        let state = if before.state == RolloutState::Done { before.state } else { RolloutState::Cancelled };
        let mut ended = RolloutRecord { state, ..before.clone() };
        if !ended.save(store, &mut tx, &before, now).await? {
            return Err(changed_meanwhile());
        }
        ended.withdraw_jobs(store, &mut tx, now).await?;
    }

    record.insert(&mut tx).await.map_err(ActionError::if_duplicate(changed_meanwhile().to_string()))?;
    let detail = format!("waves of {}", record.wave_size);
    audit(store, &mut tx, "rollout.start", &record.version, &detail).await?;
    record.save(store, &mut tx, &RolloutRecord::default(), now).await?;
    Ok(commit_and_signal(store, tx, None).await?)
}

/// Pauses, resumes or cancels the latest roll-out.
pub async fn act_on_rollout(
    store: &AdminStore,
    action: RolloutAction,
    now: Millis,
) -> Result<(), ActionError> {
    store.require_all_customers("change a roll-out")?;

    for _ in 0..MAX_ATTEMPTS {
        let before = RolloutRecord::load(store)
            .await?
            .ok_or_else(|| ActionError::conflict("there is no roll-out: start one"))?;
        let (verb, is_allowed, state, stopped_by) = match action {
            RolloutAction::Pause => ("pause", before.state.is_active(), RolloutState::Paused, SiteKey::NONE),
            RolloutAction::Resume => ("resume", before.state.is_held(), RolloutState::Running, SiteKey::NONE),
            RolloutAction::Cancel => (
                "cancel",
                before.state != RolloutState::Cancelled,
                RolloutState::Cancelled,
                before.stopped_by,
            ),
        };

        if !is_allowed {
            return Err(ActionError::conflict(format!(
                "cannot {verb} the roll-out: it is {}",
                word_of(&before.state)
            )));
        }

        let mut record = RolloutRecord { state, stopped_by, ..before.clone() };
        let mut tx = store.begin().await?;
        if record.save(store, &mut tx, &before, now).await? {
            audit(store, &mut tx, &format!("rollout.{verb}"), &record.version, "").await?;
            return Ok(commit_and_signal(store, tx, None).await?);
        }
    }
    Err(changed_meanwhile())
}
