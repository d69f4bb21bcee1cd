//! The link's side of jobs: taking the pending ones for a stream, and storing their results.

use quire_proto::id::Millis;
use quire_proto::upstream::{Job, JobResult, settings_job};
use quire_web::learn::review::NO_PROOF;

use crate::database::{AdminStoreError, int, strip_nul};
use crate::jobs::encryption::{ServerJobKey, TO_SERVER};
use crate::jobs::kind::diagnosis_to_wire;
use crate::jobs::output::{MAX_OUTPUT_BYTES, delete_old_outputs};
use crate::jobs::signal::commit_and_signal;
use crate::jobs::status::job_availability;
use crate::jobs::update::attach_manifests;
use crate::jobs::{JobAvailability, JobKind, JobMeters, MAX_SCRIPT_BYTES};
use crate::model::{LinkError, SiteKey};
use crate::privacy::jobs;
use crate::store::AdminStore;
use crate::store::accounts::AdminRole;
use crate::store::accounts::grantor::holds_sql;
use crate::store::links::AdmittedLink;

/// One transaction takes at most this many jobs.
const MAX_JOBS_PER_SEND: i64 = 100;
/// Size limit of a job's result text: enough for some hundred errors in a settings file.
const MAX_DETAIL_BYTES: usize = 16 << 10;
/// The prefix of `created_by` for a CLI command. Such a creator is not sent, because the name of a local account means
/// nothing at a site.
const COMMAND_LINE_ACTOR: &str = "command line";

/// A job's result text as it is stored. Overlong text is cut after a whole word.
fn truncate_detail(detail: &str) -> String {
    let detail = strip_nul(detail);
    if detail.len() <= MAX_DETAIL_BYTES {
        return detail;
    }

    let fits = &detail[..detail.floor_char_boundary(MAX_DETAIL_BYTES)];
    let words = fits.rfind(char::is_whitespace).map_or(fits, |end| &fits[..end]);
    format!("{} …", words.trim_end())
}

#[derive(sqlx::FromRow)]
struct PendingJob {
    key: i64,
    id: String,
    kind: String,
    argument: String,
    options: Option<String>,
    created_by: Option<String>,
    encrypted: Option<Vec<u8>>,
    encrypted_to: Option<String>,
    /// 1 if the job was never sent, and its creator has since lost the right to create it.
    lapsed: i64,
}

impl PendingJob {
    /// Converts the job to the message for this site, or returns the reason why it cannot be sent.
    fn into_wire(self, site: &JobAvailability, server_key: &ServerJobKey) -> Result<Job, String> {
        if self.lapsed != 0 {
            return Err(
                "cancelled, because its creator no longer has access to the site: send it again".to_owned()
            );
        }
        let kind = JobKind::from_row(&self.kind, self.argument, self.options.as_deref())
            .ok_or("this Web Admin does not know the job: a later release created it")?;
        if let Some(reason) = site.why_unknown(&kind) {
            return Err(reason);
        }

        let force = matches!(&kind, JobKind::Settings(update) if update.force);
        let what = match (kind, self.encrypted) {
            (JobKind::Settings(update), Some(encrypted)) => {
                let text = if self.encrypted_to.as_deref() == Some(TO_SERVER) {
                    settings_job::Text::Toml(server_key.decrypt(&self.id, &encrypted).ok_or(
                        "the settings cannot be decrypted, because the Web Admin's ca.pem changed: send them again",
                    )?)
                } else {
                    settings_job::Text::Encrypted(encrypted.into())
                };
                update.into_wire(text)
            }
            (JobKind::Settings(_), None) if self.options.is_some() => {
                return Err("the settings of this job are missing: send them again".to_owned());
            }
            (JobKind::Diagnose { address, credential: Some(_) }, encrypted) => diagnosis_to_wire(
                &address,
                Some(encrypted.ok_or("the credential of this job is missing: test it again")?),
            ),
            (kind, _) => kind.into_wire(),
        };

        let by = self.created_by.filter(|by| !by.starts_with(COMMAND_LINE_ACTOR)).unwrap_or_default();
        Ok(Job { id: self.id, what: Some(what), by, force })
    }
}

/// Makes every open job of a site pending again, because the previous stream may have lost it.
pub(crate) async fn reopen_jobs(store: &AdminStore, site: SiteKey) -> Result<(), AdminStoreError> {
    let any_sent = sqlx::query("SELECT key FROM jobs WHERE site = $1 AND state = 'sent' LIMIT 1").bind(site);
    if any_sent.fetch_optional(&store.streams).await?.is_some() {
        let reopen = sqlx::query("UPDATE jobs SET state = 'pending' WHERE site = $1 AND state = 'sent'");
        store.execute(reopen.bind(site)).await?;
    }
    Ok(())
}

/// Marks pending jobs of a site as sent and returns them. Those that the site does not know fail instead.
pub(crate) async fn take_jobs(
    store: &AdminStore,
    site: SiteKey,
    server_key: &ServerJobKey,
    now: Millis,
) -> Result<Vec<Job>, AdminStoreError> {
    let rows: Vec<PendingJob> = sqlx::query_as(sqlx::AssertSqlSafe(format!(
        "SELECT key, id, kind, argument, options, created_by, encrypted, encrypted_to,
             CAST(CASE WHEN sent_at_ms IS NULL AND NOT {} THEN 1 ELSE 0 END AS BIGINT) AS lapsed FROM jobs
         WHERE site = $1 AND state IN ('pending', 'sent') AND state = 'pending' ORDER BY key LIMIT $2",
        holds_sql("jobs.made_by", AdminRole::Operator, "(SELECT s.customer FROM sites s WHERE s.key = $1)")
    )))
    .bind(site)
    .bind(MAX_JOBS_PER_SEND)
    .fetch_all(&store.streams)
    .await?;
    if rows.is_empty() {
        return Ok(Vec::new());
    }

    let may_have_more = i64::try_from(rows.len()) == Ok(MAX_JOBS_PER_SEND);
    let available = job_availability(&store.streams, site).await?;
    let mut jobs = Vec::with_capacity(rows.len());
    let mut tx = store.begin().await?;
    for row in rows {
        let key = row.key;
        let id = row.id.clone();
        match row.into_wire(&available, server_key) {
            Ok(job) => {
                let sent = sqlx::query(
                    "UPDATE jobs SET state = 'sent', sent_at_ms = $1 WHERE key = $2 AND closed_at_ms IS NULL",
                );
                // If no row is updated, the job was cancelled a moment ago.
                if sent.bind(int(now.0)?).bind(key).execute(&mut *tx).await?.rows_affected() > 0 {
                    jobs.push(job);
                }
            }
            Err(reason) => {
                let failed = sqlx::query(
                    "UPDATE jobs SET state = 'failed', detail = $1, closed_at_ms = $2, encrypted = NULL
                     WHERE key = $3 AND closed_at_ms IS NULL",
                );
                failed.bind(reason).bind(int(now.0)?).bind(key).execute(&mut *tx).await?;
                jobs::forget_closed(&mut tx, &id).await?;
            }
        }
    }

    commit_and_signal(store, tx, may_have_more.then_some(site)).await?;
    attach_manifests(store, &mut jobs).await?;
    Ok(jobs)
}

/// The output of a job, or the meters or learned profile of a successful one, as JSON, and the device's id. `None` if
/// there are none, or if they are too large.
fn storable_result(result: &JobResult, now: Millis) -> Option<(String, String)> {
    if let Some(output) = &result.output {
        let json = serde_json::to_string(output).ok()?;
        return (json.len() <= MAX_OUTPUT_BYTES)
            .then(|| (json, strip_nul(output.device().unwrap_or_default())));
    }
    if !result.ok {
        return None;
    }

    if let Some(learned) = &result.learned {
        let json = serde_json::to_string(learned).ok()?;
        return (json.len() <= MAX_SCRIPT_BYTES + MAX_DETAIL_BYTES)
            .then(|| (json, strip_nul(&learned.device)));
    }

    let read = result.read.as_ref()?;
    let meters = JobMeters {
        device: strip_nul(&read.device),
        at: Millis(read.at_ms.min(now.0)).rfc3339(),
        counters: read.counters.iter().map(|(name, count)| (name.clone(), *count)).collect(),
    };
    let json = serde_json::to_string(&meters).ok()?;
    (json.len() <= MAX_DETAIL_BYTES).then_some((json, meters.device))
}

/// Closes a job with the site's result. Returns false if the site has no such open job.
pub(crate) async fn close_job(
    store: &AdminStore,
    holder: AdmittedLink,
    result: &JobResult,
    now: Millis,
) -> Result<bool, LinkError> {
    let lacks_proof = result.learned.as_ref().is_some_and(|learned| learned.proof.is_empty());
    let refusal = JobResult { id: result.id.clone(), detail: NO_PROOF.to_owned(), ..JobResult::default() };
    let result = if lacks_proof { &refusal } else { result };

    let (result_json, device) = storable_result(result, now).unwrap_or_default();
    let coded = result.coded.as_ref().and_then(|coded| serde_json::to_string(coded).ok());
    let coded = coded.filter(|json| json.len() <= MAX_DETAIL_BYTES).unwrap_or_default();

    let (mut tx, _) = store.begin_fenced(holder, now).await?;
    // A bundle job is done only once its file has arrived, whatever the site reports.
    let closed = sqlx::query(
        "UPDATE jobs SET state = CASE kind WHEN 'bundle' THEN 'failed' ELSE $1 END, detail = $2, closed_at_ms = $3,
                argument = CASE kind WHEN 'settings' THEN '' ELSE argument END, encrypted = NULL,
                result = nullif($4, ''), device = coalesce(nullif($5, ''), device), coded = nullif($8, '')
         WHERE id = $6 AND site = $7 AND state IN ('pending', 'sent')",
    )
    .bind(if result.ok { "done" } else { "failed" })
    .bind(truncate_detail(&result.detail))
    .bind(int(now.0)?)
    .bind(result_json)
    .bind(device)
    .bind(strip_nul(&result.id))
    .bind(holder.site)
    .bind(coded)
    .execute(&mut *tx)
    .await?;

    let was_open = closed.rows_affected() > 0;
    if was_open {
        jobs::forget_closed(&mut tx, &strip_nul(&result.id)).await?;
    }
    if was_open && result.output.is_some() {
        delete_old_outputs(&mut tx, holder.site, &strip_nul(&result.id)).await?;
    }
    commit_and_signal(store, tx, None).await?;
    Ok(was_open)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlong_job_result_is_truncated_after_a_whole_word() {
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
