//! Jobs: requests from the Web Admin to a site, kept open until the site reports their result.
//!
//! This file creates, lists, cancels and waits for jobs. `kind` lists all kinds of job, `delivery` sends jobs and
//! stores results, `encryption` protects the settings in open jobs, `signal` wakes a site's stream from any process,
//! and `status` stores what each site reports about itself. `update` has the jobs of a roll-out, and `output`
//! what the support jobs give.
//!
//! A job is sent at most once per stream, and again on each new stream until it is closed. The site uses its
//! id to run it only once. A job says what to do, never how.
//!
//! Invariant: the text of a settings job, or a credential, is encrypted before it is bound to a statement.
//!
//! Invariant: a cancelled job was never sent, and a site is sent only jobs that it knows.

mod credential;
mod delivery;
mod encryption;
mod kind;
mod output;
pub mod signal;
mod status;
pub(crate) mod update;

use std::collections::BTreeMap;
use std::time::Duration;

use quire_coordinator::settings::Settings;
use quire_proto::id::Millis;
use quire_proto::job_type::JobType;
use quire_proto::message::CodedMessage;
use quire_proto::upstream::{JobOutput, LearnResult};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use utoipa::ToSchema;

use crate::database::{AdminStoreError, SqlConditions, fold_case, int, strip_nul};
use crate::jobs::encryption::{encrypt_credential, encrypt_settings};
use crate::jobs::status::job_availability;
use crate::list::{ListPage, limit_sql};
use crate::model::{ActionError, JobState, SiteKey, format_time};
use crate::privacy::jobs;
use crate::secret;
use crate::store::{AdminStore, ListScope};

pub use self::credential::CredentialText;
pub(crate) use self::delivery::{close_job, reopen_jobs, take_jobs};
pub use self::encryption::{ServerJobKey, encrypt_to_server, prepare_job_encryption};
pub use self::kind::{
    DeviceEdit, IdentityAction, JobKind, MAX_SCRIPT_BYTES, MAX_SETTINGS_BYTES, SegmentChoice, SegmentVerb,
    SettingsUpdate, check_settings,
};
pub use self::output::{job_output, latest_job, tried_source};
pub(crate) use self::signal::commit_and_signal;
pub use self::status::{DevicePart, JobAvailability, SiteStatus, device_parts, job_label, site_status};
pub(crate) use self::status::{assumed_support, put_job_support, put_report_delta, put_status};

/// The bounds of the polling interval while a caller waits for a job's result.
const MIN_WAIT_PAUSE: Duration = Duration::from_millis(10);
const MAX_WAIT_PAUSE: Duration = Duration::from_millis(500);

/// A job, with its result once it has ended.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct JobLine {
    /// The job's id, which is never reused.
    pub id: String,
    /// The site's name.
    pub site: String,
    /// `sweep`, `read`, `settings`, `script`, `bundle`, `service-mode`, `segment`, `device`, `identity`, `address`,
    /// `update`, `node`, `profile`, `learn`, `try`, `record`, `diagnose`, `credential` or `log`.
    pub kind: String,
    /// The job's argument. Absent for settings, which can hold secrets, and for profiles.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub argument: String,
    /// `pending`, `sent`, `done` or `failed`. A cancelled job is `failed`.
    #[schema(value_type = String)]
    pub state: JobState,
    /// RFC 3339.
    #[schema(format = DateTime)]
    pub created_at: String,
    /// When it was last sent to the site.
    #[schema(format = DateTime)]
    pub sent_at: Option<String>,
    /// When it ended.
    #[schema(format = DateTime)]
    pub closed_at: Option<String>,
    /// The result in words, or the reason for the failure.
    pub detail: Option<String>,
    /// The code of `detail`, if the site sent one.
    pub coded: Option<CodedMessage>,
    /// The user or token that created it.
    pub by: Option<String>,
    /// The meters of a read that is done.
    pub result: Option<JobMeters>,
    /// The profile of a `learn` job that is done.
    pub learned: Option<LearnResult>,
    /// What a `try`, `record`, `diagnose` or `log` job gave. Only an operator gets it, and only with the single job.
    pub output: Option<JobOutput>,
    /// The id of the device that the job names, once the site has answered.
    #[serde(skip)]
    pub device: Option<String>,
    /// The device that a `script` job tries its profile on.
    #[serde(skip)]
    pub trial_device: Option<String>,
    #[serde(skip)]
    merge: bool,
    #[serde(skip)]
    tests_credential: bool,
}

/// The meters that a read job got.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct JobMeters {
    /// The device's id.
    pub device: String,
    /// When it was read, RFC 3339.
    #[schema(format = DateTime)]
    pub at: String,
    /// By name, as in a reading.
    pub counters: BTreeMap<String, u64>,
}

impl JobLine {
    /// `None` if a later release created the job.
    pub fn job_type(&self) -> Option<JobType> {
        JobType::from_word(&self.kind)
    }

    /// Whether the job has not ended yet.
    pub fn is_open(&self) -> bool {
        self.closed_at.is_none()
    }

    /// Whether the job is open and was never sent to its site.
    pub fn can_cancel(&self) -> bool {
        self.is_open() && self.sent_at.is_none()
    }

    /// Whether the job has read a device on which a profile failed.
    pub fn has_failed_profile(&self) -> bool {
        self.coded.as_ref().is_some_and(|coded| coded.code == "profile_failed_in_read")
    }

    /// The state as pages show it.
    pub fn state_label(&self) -> &'static str {
        match self.state {
            JobState::Done if self.has_failed_profile() => "Profile failed",
            JobState::Done => "Done",
            JobState::Failed => "Failed",
            _ if self.can_cancel() => "Waiting",
            _ => "Running",
        }
    }

    /// What the job does, as pages show it.
    pub fn title(&self) -> String {
        let argument = self.argument.as_str();
        let Some(kind) = self.job_type() else { return format!("{} {argument}", self.kind) };

        match (kind, argument.split_once(' ').unwrap_or((argument, ""))) {
            (JobType::Sweep, ("", _)) => "Sweep all networks".to_owned(),
            (JobType::Sweep, _) => format!("Sweep {argument}"),
            (JobType::Read, _) => format!("Read {argument}"),
            (JobType::Settings, _) if self.merge => "Merge settings".to_owned(),
            (JobType::Settings, _) => "Apply settings".to_owned(),
            (JobType::Script, _) if self.trial_device.is_some() => "Use a profile".to_owned(),
            (JobType::Script, _) => "Upload a profile".to_owned(),
            (JobType::Profile, ("stop", name)) => format!("Stop the trial of profile {name}"),
            (JobType::Profile, (_, name)) => format!("Remove profile {name}"),
            (JobType::Address, _) => format!("Move to {argument}"),
            (JobType::Update, ("", _)) => "Cancel the update".to_owned(),
            (JobType::Update, _) => format!("Begin the update to {argument}"),
            (JobType::Node, ("drain", name)) => format!("Drain collector {name}"),
            (JobType::Node, (_, name)) => format!("Resume collector {name}"),
            (JobType::Bundle, _) => "Get a support bundle".to_owned(),
            (JobType::ServiceMode, _) => format!("Turn ServiceMode {argument}"),
            (JobType::Segment, ("accept", network)) => format!("Accept network {network}"),
            (JobType::Segment, ("refuse", network)) => format!("Refuse network {network}"),
            (JobType::Segment, (_, network)) => format!("Reset the decision on network {network}"),
            (JobType::Device, _) => format!("Edit device {argument}"),
            (JobType::Identity, ("merge", devices)) => format!("Merge devices {devices}"),
            (JobType::Identity, ("split", device)) => format!("Split device {device}"),
            (JobType::Identity, ("undo", _)) => "Undo a decision on duplicates".to_owned(),
            (JobType::Identity, _) => "Mark devices as not the same".to_owned(),
            (JobType::Learn, _) => format!("Learn the meters of {argument}"),
            (JobType::Try, _) => format!("Try a profile on {argument}"),
            (JobType::Record, _) => format!("Record {argument}"),
            (JobType::Diagnose, _) if self.tests_credential => format!("Test a credential on {argument}"),
            (JobType::Diagnose, _) => format!("Ask {argument}"),
            (JobType::Credential | JobType::Log, _) => kind.label().to_owned(),
        }
    }
}

/// Which jobs [`recent_jobs`] lists.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct JobFilter {
    /// A device's id.
    pub device: Option<String>,
    /// The word of a [`JobState`]. A job that waits to be sent again counts as `sent`.
    pub state: Option<String>,
    /// A part of the site's name, the kind, the argument, the creator or the result.
    pub q: Option<String>,
}

/// Whether the device of job `j` is managed.
const MANAGED_SQL: &str =
    "coalesce((SELECT e.managed FROM equipment e WHERE e.site = j.site AND e.device = j.device), 1)";

const SELECT_JOBS: &str = "SELECT j.id, s.name AS site, j.kind,
        CASE WHEN j.kind IN ('settings', 'script') THEN '' ELSE j.argument END AS argument,
        j.state, j.created_at_ms, j.sent_at_ms, j.closed_at_ms, j.detail, j.coded, j.created_by, j.device,
        CASE WHEN j.kind = 'try' THEN NULL ELSE j.options END AS options,
        CASE WHEN j.kind IN ('try', 'record', 'diagnose', 'log') THEN NULL ELSE j.result END AS result
    FROM jobs j JOIN sites s ON s.key = j.site";

#[derive(sqlx::FromRow)]
struct ListedJob {
    id: String,
    site: String,
    kind: String,
    argument: String,
    #[sqlx(try_from = "String")]
    state: JobState,
    created_at_ms: i64,
    sent_at_ms: Option<i64>,
    closed_at_ms: Option<i64>,
    detail: Option<String>,
    coded: Option<String>,
    created_by: Option<String>,
    device: Option<String>,
    options: Option<String>,
    result: Option<String>,
}

/// Converts a row. The users who created or cancelled the job are named only as far as the handle may see them.
fn shown_job(store: &AdminStore, mut row: ListedJob) -> JobLine {
    row.created_by = row.created_by.map(|by| store.shown_author(by));
    if let Some(by) = row.detail.as_deref().and_then(|detail| detail.strip_prefix("cancelled by ")) {
        row.detail = Some(format!("cancelled by {}", store.shown_author(by.to_owned())));
    }
    row.into()
}

impl From<ListedJob> for JobLine {
    fn from(row: ListedJob) -> Self {
        let kind = JobKind::from_row(&row.kind, String::new(), row.options.as_deref());
        JobLine {
            id: row.id,
            site: row.site,
            kind: row.kind,
            argument: row.argument,
            state: row.state,
            created_at: format_time(row.created_at_ms),
            sent_at: row.sent_at_ms.map(format_time),
            closed_at: row.closed_at_ms.map(format_time),
            detail: row.detail,
            coded: row.coded.and_then(|coded| serde_json::from_str(&coded).ok()),
            by: row.created_by,
            learned: row.result.as_deref().and_then(|result| serde_json::from_str(result).ok()),
            trial_device: match &kind {
                Some(JobKind::Trial { device, .. }) => Some(device.clone()),
                _ => None,
            },
            result: row.result.and_then(|result| serde_json::from_str(&result).ok()),
            output: None,
            device: row.device,
            tests_credential: matches!(kind, Some(JobKind::Diagnose { credential: Some(_), .. })),
            merge: matches!(kind, Some(JobKind::Settings(update)) if update.merge),
        }
    }
}

/// Refuses settings that were decoded in a code page. A site of an earlier release would apply them.
async fn check_encoding(store: &AdminStore, site: SiteKey, text: &str) -> Result<(), ActionError> {
    if Settings::check_encoding(text, "").is_ok() {
        return Ok(());
    }

    let reported = site_status(store, site).await?.and_then(|status| status.report?.settings);
    let in_force = reported.as_ref().map_or("", |settings| settings.toml.as_str());
    Settings::check_encoding(text, in_force).map_err(|bad| ActionError::invalid(bad.to_string()))
}

/// Adds a job for a site (by key) and returns its id. The job is added even if the site denies its kind: the site
/// decides, and records the refusal.
///
/// # Errors
/// When the job is invalid, the site is revoked or does not know the job, or the store fails.
pub async fn add_job(
    store: &AdminStore,
    site: SiteKey,
    kind: &JobKind,
    now: Millis,
) -> Result<String, ActionError> {
    kind.validate().map_err(ActionError::invalid)?;
    let available = job_availability(&store.read, site).await?;
    if let Some(reason) = available.why_unknown(kind) {
        return Err(ActionError::conflict(reason));
    }

    let id = secret::random_word(16).map_err(AdminStoreError::Random)?;
    let settings = match kind {
        JobKind::Settings(update) => {
            check_encoding(store, site, &update.text).await?;

            // A site of an earlier release reads only the canonical spellings.
            let text = Settings::with_canonical_masks(&quire_coordinator::settings::normalize(&update.text));
            Some(encrypt_settings(store, &available, &id, &text).await?)
        }
        JobKind::Diagnose { credential: Some(credential), .. } => {
            Some(encrypt_credential(&available, &id, &credential.normalized())?)
        }
        _ => None,
    };
    let (encrypted, encrypted_to) = settings.unzip();

    let mut tx = store.begin().await?;
    // Locks the site's row, so that a revocation either sees this job or prevents it.
    let active = sqlx::query("UPDATE sites SET name = name WHERE key = $1 AND revoked_at_ms IS NULL");
    if active.bind(site).execute(&mut *tx).await?.rows_affected() == 0 {
        return Err(ActionError::conflict("the site is revoked, and takes no jobs"));
    }

    sqlx::query(
        "INSERT INTO jobs (id, site, kind, argument, state, created_at_ms, created_by, options, device,
                           encrypted, encrypted_to, made_by)
         VALUES ($1, $2, $3, $4, 'pending', $5, $6, $7, nullif($8, ''), $9, nullif($10, ''), $11)",
    )
    .bind(&id)
    .bind(site)
    .bind(kind.word())
    .bind(kind.argument())
    .bind(int(now.0)?)
    .bind(store.actor())
    .bind(kind.options())
    .bind(kind.device().unwrap_or_default())
    .bind(encrypted)
    .bind(encrypted_to.unwrap_or_default())
    .bind(store.grantor())
    .execute(&mut *tx)
    .await?;

    let what = match kind {
        JobKind::Drain(_) | JobKind::Resume(_) => kind.argument(),
        _ => kind.word().to_owned(),
    };
    store.audit_site_in(&mut tx, site, "job.create", &format!("{what} ({id})")).await?;
    commit_and_signal(store, tx, Some(site)).await?;
    Ok(id)
}

/// Cancels a job that was never sent, which closes it as `failed`, and returns it.
///
/// # Errors
/// When there is no such job, it was already sent or has ended, or the store fails.
pub async fn cancel_job(store: &AdminStore, id: &str, now: Millis) -> Result<JobLine, ActionError> {
    let not_found = || ActionError::NotFound(format!("no job `{id}`"));
    let job = job(store, id).await?.ok_or_else(not_found)?;

    let mut tx = store.begin().await?;
    let site: Option<SiteKey> = sqlx::query_scalar(
        "UPDATE jobs SET state = 'failed', detail = $1, closed_at_ms = $2, encrypted = NULL,
                argument = CASE kind WHEN 'settings' THEN '' ELSE argument END
         WHERE id = $3 AND closed_at_ms IS NULL AND sent_at_ms IS NULL RETURNING site",
    )
    .bind(format!("cancelled by {}", store.actor()))
    .bind(int(now.0)?)
    .bind(&job.id)
    .fetch_optional(&mut *tx)
    .await?;
    let Some(site) = site else {
        let why = if job.is_open() { "the site already has it" } else { "it has already ended" };
        return Err(ActionError::conflict(format!("job {id} cannot be cancelled: {why}")));
    };

    jobs::forget_closed(&mut tx, &job.id).await?;
    store.audit_site_in(&mut tx, site, "job.cancel", &format!("{} ({id})", job.kind)).await?;
    commit_and_signal(store, tx, None).await?;
    self::job(store, id).await?.ok_or_else(not_found)
}

/// Finds a job in scope by its id.
pub async fn job(store: &AdminStore, id: &str) -> Result<Option<JobLine>, AdminStoreError> {
    let query = sqlx::query_as(store.scoped(format!("{SELECT_JOBS} WHERE j.id = $1")));
    let row: Option<ListedJob> = query.bind(strip_nul(id)).fetch_optional(&store.read).await?;
    Ok(row.map(|row| shown_job(store, row)))
}

/// Waits until a job has ended and returns it. After `timeout` it returns the open job.
pub async fn wait_for_job(
    store: &AdminStore,
    id: &str,
    timeout: Duration,
) -> Result<Option<JobLine>, AdminStoreError> {
    let started = Instant::now();
    let mut changes = store.subscribe_changes();

    loop {
        changes.mark_unchanged();
        let job = job(store, id).await?;
        let left = timeout.saturating_sub(started.elapsed());
        if left.is_zero() || !job.as_ref().is_some_and(JobLine::is_open) {
            return Ok(job);
        }

        // A CLI process gets no change notifications, so it has to poll. A busy server gets too many, so it always
        // sleeps for a part of the interval.
        let poll = (started.elapsed() / 10).clamp(MIN_WAIT_PAUSE, MAX_WAIT_PAUSE).min(left);
        let changed = tokio::time::timeout(poll, changes.changed());
        let _ = tokio::join!(changed, tokio::time::sleep(poll / 5));
    }
}

/// Lists every job, oldest first.
pub async fn jobs(scope: &ListScope) -> Result<Vec<JobLine>, AdminStoreError> {
    select_jobs(&scope.store, scope.conditions("j.site", MANAGED_SQL), "ASC", ListPage::ALL).await
}

/// Lists a page of jobs, newest first.
pub async fn recent_jobs(
    scope: &ListScope,
    filter: &JobFilter,
    page: ListPage,
) -> Result<Vec<JobLine>, AdminStoreError> {
    let mut conditions = scope.conditions("j.site", MANAGED_SQL);
    conditions.and_if("j.device = ?", filter.device.as_deref());
    let state = "CASE WHEN j.state = 'pending' AND j.sent_at_ms IS NOT NULL THEN 'sent' ELSE j.state END = ?";
    conditions.and_if(state, filter.state.as_deref());
    if let Some(search) = &filter.q {
        let text = "s.folded || ' ' || lower(j.id || ' ' || j.kind || ' '
            || CASE WHEN j.kind IN ('settings', 'script') THEN '' ELSE j.argument END || ' '
            || coalesce(j.created_by, '') || ' ' || coalesce(j.detail, ''))";
        conditions.and_contains(text, &fold_case(search.trim()));
    }

    select_jobs(&scope.store, conditions, "DESC", page).await
}

/// The latest `limit` settings jobs, of one site or of all.
pub async fn settings_jobs(
    store: &AdminStore,
    site: Option<&str>,
    limit: u32,
) -> Result<Vec<JobLine>, AdminStoreError> {
    let mut conditions = ListScope::new(store, site).conditions("j.site", MANAGED_SQL);
    conditions.and("j.kind = 'settings'");
    select_jobs(store, conditions, "DESC", ListPage::first(limit)).await
}

async fn select_jobs(
    store: &AdminStore,
    mut conditions: SqlConditions,
    direction: &str,
    page: ListPage,
) -> Result<Vec<JobLine>, AdminStoreError> {
    let sql = format!(
        "{SELECT_JOBS} WHERE {} ORDER BY j.key {direction} {}",
        conditions.sql(),
        limit_sql(page, &mut conditions)
    );
    let rows: Vec<ListedJob> = conditions.query(store.scoped(sql)).fetch_all(&store.read).await?;
    Ok(rows.into_iter().map(|row| shown_job(store, row)).collect())
}
