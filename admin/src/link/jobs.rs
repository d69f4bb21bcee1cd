//! Jobs: requests from the Web Admin to a site, kept open until the site reports their result.
//!
//! A job is sent at most once per stream, and again on each new stream until it is closed. The site uses its
//! id to run it only once. A job says what to do, never how.

use quire_proto::id::Millis;
use quire_proto::upstream::{Job, job};
use serde::Serialize;

use crate::console::listing::format_time;
use crate::store::database::{fold_case, strip_nul};
use crate::store::secret;
use crate::store::{AdminStore, AdminStoreError, int};

/// Jobs sent at once after a `Welcome`. The rest wait for the stream's next wake-up.
const MAX_JOBS_PER_SEND: i64 = 100;

/// Size limit of a job's result text: enough for some hundred errors in a settings file.
const MAX_DETAIL_BYTES: usize = 16 << 10;

/// A job's result text as it is stored. Overlong text is cut after a whole word.
pub(crate) fn truncate_detail(said: &str) -> String {
    let said = strip_nul(said);
    if said.len() <= MAX_DETAIL_BYTES {
        return said;
    }
    let fits = &said[..said.floor_char_boundary(MAX_DETAIL_BYTES)];
    let words = fits.rfind(char::is_whitespace).map_or(fits, |end| &fits[..end]);
    format!("{} …", words.trim_end())
}

/// What a site can be asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobKind {
    /// Sweep one segment, or all of them when it is empty.
    Sweep(String),
    /// Read one device.
    Read(String),
    /// Apply settings (TOML).
    Settings(String),
    /// Put a script (its source), which the site tries before it is in force.
    Script(String),
    /// Send a support bundle (see [`crate::bundles`]).
    Bundle,
    /// Stay connected for remote service, or go back to check-ins.
    ServiceMode(bool),
}

impl JobKind {
    fn word(&self) -> &'static str {
        match self {
            JobKind::Sweep(_) => "sweep",
            JobKind::Read(_) => "read",
            JobKind::Settings(_) => "settings",
            JobKind::Script(_) => "script",
            JobKind::Bundle => "bundle",
            JobKind::ServiceMode(_) => "service-mode",
        }
    }

    fn argument(&self) -> &str {
        match self {
            JobKind::Sweep(text) | JobKind::Read(text) | JobKind::Settings(text) | JobKind::Script(text) => {
                text
            }
            JobKind::Bundle => "",
            JobKind::ServiceMode(true) => "on",
            JobKind::ServiceMode(false) => "off",
        }
    }

    fn from_row(kind: &str, argument: String) -> Option<Self> {
        match kind {
            "sweep" => Some(JobKind::Sweep(argument)),
            "read" => Some(JobKind::Read(argument)),
            "settings" => Some(JobKind::Settings(argument)),
            "script" => Some(JobKind::Script(argument)),
            "bundle" => Some(JobKind::Bundle),
            "service-mode" => Some(JobKind::ServiceMode(argument == "on")),
            _ => None,
        }
    }

    fn into_wire(self, id: String) -> Job {
        let what = match self {
            JobKind::Sweep(segment) => job::What::SweepSegment(segment),
            JobKind::Read(device) => job::What::ReadDevice(device),
            JobKind::Settings(toml) => job::What::SettingsToml(toml),
            JobKind::Script(source) => job::What::ScriptSource(source),
            JobKind::Bundle => job::What::Bundle(true),
            JobKind::ServiceMode(on) => job::What::ServiceMode(on),
        };
        Job { id, what: Some(what) }
    }
}

/// A job as listings show it.
#[derive(Clone, Debug, Serialize)]
pub struct JobLine {
    /// For ever unique.
    pub id: String,
    /// The site's name.
    pub site: String,
    /// `sweep`, `read`, `settings`, `script`, `bundle` or `service-mode`.
    pub kind: String,
    /// Left out of settings, which can be long and secret, and of scripts.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub argument: String,
    /// `pending`, `sent`, `done` or `failed`.
    pub state: String,
    /// RFC 3339.
    pub created_at: String,
    /// When it was last handed to the site.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sent_at: Option<String>,
    /// When the site reported how it ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub closed_at: Option<String>,
    /// The site's own words.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
}

type JobRow = (String, String, String, String, String, i64, Option<i64>, Option<i64>, Option<String>);

impl AdminStore {
    /// Adds a job for a site (by key) and gives its id.
    ///
    /// # Errors
    /// [`AdminStoreError`] when the store fails.
    pub async fn add_job(&self, site: i64, kind: &JobKind, now: Millis) -> Result<String, AdminStoreError> {
        let id = secret::random_word(16).map_err(AdminStoreError::Random)?;
        let job = sqlx::query(
            "INSERT INTO jobs (id, site, kind, argument, state, created_at_ms) VALUES ($1, $2, $3, $4, 'pending', $5)",
        )
        .bind(&id)
        .bind(site)
        .bind(kind.word())
        .bind(kind.argument())
        .bind(int(now.0)?);
        self.execute(job).await?;
        self.notify_changed();
        Ok(id)
    }

    /// After a Welcome every open job is to be sent: what a stream before took may have been lost with it.
    pub(crate) async fn reopen_jobs(&self, site: i64) -> Result<(), AdminStoreError> {
        let sent = sqlx::query("UPDATE jobs SET state = 'pending' WHERE site = $1 AND state = 'sent'");
        self.execute(sent.bind(site)).await?;
        Ok(())
    }

    /// Takes the jobs of a site that were not sent yet and marks them sent.
    pub(crate) async fn take_jobs(&self, site: i64, now: Millis) -> Result<Vec<Job>, AdminStoreError> {
        let rows: Vec<(i64, String, String, String)> = sqlx::query_as(
            "SELECT key, id, kind, argument FROM jobs
             WHERE site = $1 AND state = 'pending' ORDER BY key LIMIT $2",
        )
        .bind(site)
        .bind(MAX_JOBS_PER_SEND)
        .fetch_all(&self.streams)
        .await?;
        if rows.is_empty() {
            return Ok(Vec::new());
        }
        let mut jobs = Vec::with_capacity(rows.len());
        let mut tx = self.begin().await?;
        for (key, id, kind, argument) in rows {
            sqlx::query(
                "UPDATE jobs SET state = 'sent', sent_at_ms = $1 WHERE key = $2 AND closed_at_ms IS NULL",
            )
            .bind(int(now.0)?)
            .bind(key)
            .execute(&mut *tx)
            .await?;
            jobs.extend(JobKind::from_row(&kind, argument).map(|kind| kind.into_wire(id)));
        }
        tx.commit().await?;
        self.notify_changed();
        Ok(jobs)
    }

    /// Every job, oldest first.
    ///
    /// # Errors
    /// [`AdminStoreError`] when the store fails.
    pub async fn jobs(&self, site: Option<&str>) -> Result<Vec<JobLine>, AdminStoreError> {
        let rows: Vec<JobRow> = sqlx::query_as(
            "SELECT j.id, s.name, j.kind, CASE WHEN j.kind IN ('settings', 'script') THEN '' ELSE j.argument END, j.state,
                    j.created_at_ms, j.sent_at_ms, j.closed_at_ms, j.detail
             FROM jobs j JOIN sites s ON s.key = j.site WHERE $1 IS NULL OR s.folded = $1 ORDER BY j.key",
        )
        .bind(site.map(fold_case))
        .fetch_all(&self.read)
        .await?;
        Ok(rows
            .into_iter()
            .map(|(id, site, kind, argument, state, created, sent, closed, detail)| JobLine {
                id,
                site,
                kind,
                argument,
                state,
                created_at: format_time(created),
                sent_at: sent.map(format_time),
                closed_at: closed.map(format_time),
                detail,
            })
            .collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_site_says_of_a_job_is_kept_in_whole_words() {
        let mistakes = vec!["line 7: [[alert]] when: höchstens so viel"; 100].join("\n");
        assert_eq!(truncate_detail(&mistakes), mistakes);
        let cut = truncate_detail(&mistakes.repeat(9));
        assert!(
            cut.len() <= MAX_DETAIL_BYTES + " …".len() && cut.len() > MAX_DETAIL_BYTES - 50,
            "{}",
            cut.len()
        );
        let last = cut.strip_suffix(" …").and_then(|kept| kept.split_whitespace().last()).unwrap();
        assert!(mistakes.split_whitespace().any(|word| word == last), "{last}");
        assert!(truncate_detail(&"x".repeat(2 * MAX_DETAIL_BYTES)).ends_with("x …"));
    }
}
