//! The background task that follows the sites, stops the roll-out, and begins each wave.

use std::time::Duration;

use quire_coordinator::update::UpdateState;
use quire_proto::id::Millis;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::alerts::dealer::{DealerAlert, ROLLOUT_STOPPED, set_dealer_alert};
use crate::clock;
use crate::database::{AdminStoreError, uint};
use crate::jobs::commit_and_signal;
use crate::model::SiteKey;
use crate::model::period::DAY_MS;
use crate::releases::catalog::{audit, stored_releases};
use crate::releases::rollout::facts;
use crate::releases::rollout::progress::{RolloutSiteState, RolloutTiming};
use crate::releases::rollout::record::{RolloutRecord, RolloutState};
use crate::store::AdminStore;

/// The pause after a step is this multiple of the step's duration, within the bounds below. This limits the CPU use
/// with many sites.
const PAUSE_FACTOR: u32 = 50;
const MIN_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(15);

/// Advances the roll-out until `stop`. Every server runs it.
pub async fn run(store: AdminStore, stop: CancellationToken) -> (&'static str, anyhow::Result<()>) {
    let advance_loop = async {
        let mut pause = MIN_PAUSE;
        loop {
            tokio::time::sleep(pause).await;
            let started = Instant::now();
            pause = match advance_rollout(&store, clock::now()).await {
                Ok(()) => (started.elapsed() * PAUSE_FACTOR).clamp(MIN_PAUSE, MAX_PAUSE),
                Err(error) => {
                    tracing::warn!(
                        %error,
                        "cannot check the roll-out of a release to the sites: trying again"
                    );
                    MAX_PAUSE
                }
            };
        }
    };

    stop.run_until_cancelled(advance_loop).await;
    ("rollout", Ok(()))
}

/// Advances the roll-out by one step, and raises or clears the alert "roll-out stopped".
pub async fn advance_rollout(store: &AdminStore, now: Millis) -> Result<(), AdminStoreError> {
    let Some(before) = RolloutRecord::load(store).await? else { return Ok(()) };
    let Some(record) = step(store, before, now).await? else { return Ok(()) };

    let why = "the roll-out was resumed, cancelled or replaced";
    set_dealer_alert(store, ROLLOUT_STOPPED, stop_alert(&record), why, now).await
}

fn stop_alert(record: &RolloutRecord) -> Option<DealerAlert> {
    let RolloutRecord { number, version, state, stopped_by, sites, .. } = record;
    if *state != RolloutState::Stopped {
        return None;
    }

    let reason = sites.get(stopped_by).map(|site| format!(" {}: {}.", site.state.label().0, site.detail));
    Some(DealerAlert {
        cause: format!("rollout-{number}-{stopped_by}"),
        site: *stopped_by,
        what: format!(
            "The roll-out of {version} has stopped.{} Resume or cancel it under Administration > Updates",
            reason.unwrap_or_default()
        ),
    })
}

/// Updates the sites' progress, begins a due wave, and saves any change. Returns the stored roll-out, or `None` if
/// another writer came first.
async fn step(
    store: &AdminStore,
    before: RolloutRecord,
    now: Millis,
) -> Result<Option<RolloutRecord>, AdminStoreError> {
    if before.state == RolloutState::Cancelled {
        return Ok(Some(before));
    }

    let store = &store.acting_as("roll-out");
    let mut record = before.clone();
    let waiting = follow_sites(store, &mut record, now).await?;
    begin_due_wave(store, &mut record, &waiting, now).await?;
    if record == before {
        return Ok(Some(record));
    }

    let mut tx = store.begin().await?;
    if !record.save(store, &mut tx, &before, now).await? {
        return Ok(None);
    }
    if record.state == RolloutState::Stopped && before.state != RolloutState::Stopped {
        let why = record.sites.get(&record.stopped_by).map_or("", |site| site.state.label().0);
        tracing::warn!(version = record.version, why, "the roll-out has stopped: see the Updates page");
        let detail = format!("{}: {why}", record.version);
        store.audit_site_in(&mut tx, record.stopped_by, "rollout.stop", &detail).await?;
    } else if record.state == RolloutState::Done && before.state != RolloutState::Done {
        audit(store, &mut tx, "rollout.done", &record.version, "").await?;
    }

    commit_and_signal(store, tx, None).await?;
    Ok(Some(record))
}

/// Brings every enrolled site's progress up to date. Returns the waiting sites, smallest first. Those without printers come
/// last, because they show little about a release.
pub(super) async fn follow_sites(
    store: &AdminStore,
    record: &mut RolloutRecord,
    now: Millis,
) -> Result<Vec<SiteKey>, AdminStoreError> {
    let sites = sqlx::query_scalar(
        "SELECT key FROM sites WHERE revoked_at_ms IS NULL AND cluster_id IS NOT NULL
         ORDER BY device_count = 0, device_count, folded",
    );
    let mut sites: Vec<SiteKey> = sites.fetch_all(&store.read).await?;
    let absent = store.absent_sites(now).await?;
    let builds = stored_releases(store, Some(&record.version), now).await?;
    let timing = RolloutTiming { now, observe_ms: uint(record.observe_ms), wait_ms: uint(record.wait_ms) };

    let mut resumable = Vec::new();
    for &site in &sites {
        let progress = record.sites.entry(site).or_default();
        if progress.state.is_final() {
            continue;
        }

        let is_offline = absent.iter().any(|absent_site| absent_site.0 == site);
        let facts = facts::load(store, site, is_offline, progress, &builds).await?;
        progress.advance(&facts, timing);

        // After the canaries, a failed installation is taken for the site's own problem, such as a full disk, and does
        // not stop the roll-out.
        let is_local_problem = progress.state == RolloutSiteState::Failed && progress.wave != Some(0);
        if progress.state.is_failure() && !is_local_problem && record.state != RolloutState::Stopped {
            record.state = RolloutState::Stopped;
            record.stopped_by = site;
        }

        // A new job would hide the outcome of a trial, so the site must first have reported the cancellation.
        let is_settled = facts.is_offline
            || facts
                .update
                .as_ref()
                .is_none_or(|update| UpdateState::parse(&update.state) == Some(UpdateState::Cancelled));
        if progress.state.has_job() && progress.is_withdrawn && is_settled && !facts.is_on_trial() {
            resumable.push(site);
        }
    }

    if record.state.is_active() {
        for site in resumable {
            record.sites.entry(site).or_default().begin(now);
        }
    }

    sites.retain(|site| {
        record.sites.get(site).is_some_and(|progress| progress.state == RolloutSiteState::Waiting)
    });
    Ok(sites)
}

/// Begins the next wave once the previous one has ended. Until a site has been updated, each wave is one more canary.
pub(super) async fn begin_due_wave(
    store: &AdminStore,
    record: &mut RolloutRecord,
    waiting: &[SiteKey],
    now: Millis,
) -> Result<(), AdminStoreError> {
    if !record.state.is_active() {
        return Ok(());
    }

    let is_busy = record.sites.values().any(|site| site.state.holds_wave());
    record.state = if is_busy || !waiting.is_empty() { RolloutState::Running } else { RolloutState::Done };
    if is_busy {
        return Ok(());
    }

    let last_wave = record.sites.values().filter_map(|site| site.wave).max().unwrap_or(0);
    let is_proven = record.sites.values().any(|site| site.state == RolloutSiteState::Updated);
    let (wave, size) =
        if is_proven { (last_wave + 1, usize::try_from(record.wave_size).unwrap_or(1)) } else { (0, 1) };
    for site in waiting.iter().take(size) {
        begin_site(store, record, *site, wave, now).await?;
    }
    Ok(())
}

/// Puts a site into a wave, and notes the printers that it has read within a day of its latest reading.
pub(super) async fn begin_site(
    store: &AdminStore,
    record: &mut RolloutRecord,
    site: SiteKey,
    wave: u32,
    now: Millis,
) -> Result<(), AdminStoreError> {
    let printers = facts::printers(store, site).await?;
    let oldest_ms =
        printers.values().flatten().max().map_or(0, |latest| now.0.min(*latest).saturating_sub(DAY_MS));

    let progress = record.sites.entry(site).or_default();
    progress.printers =
        printers.into_iter().filter_map(|(id, at)| Some((id, at.filter(|at| *at >= oldest_ms)?))).collect();
    progress.wave = Some(wave);
    progress.noted_ms = now.0;
    progress.begin(now);
    Ok(())
}
