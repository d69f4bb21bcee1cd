//! What each site reports about itself: the jobs that it accepts, and its latest report.

use prost::Message as _;
use quire_proto::convert;
use quire_proto::id::Millis;
use quire_proto::job_type::JobType;
use quire_proto::report_delta;
use quire_proto::upstream::{JobSupport, ReportDelta, SiteReport, StatusUpdate};
use serde::Serialize;
use sqlx::{Any, AnyPool, Transaction};
use utoipa::ToSchema;

use crate::database::{AdminStoreError, int, strip_nul};
use crate::jobs::JobKind;
use crate::model::error::malformed;
use crate::model::packed_reading::unpack;
use crate::model::{LinkError, SiteKey, format_time};
use crate::secret;
use crate::store::AdminStore;
use crate::store::links::AdmittedLink;
use crate::store::reading_origins::of_device_sql;
use crate::store::sold_sites::SaleCutoff;

/// Size limit of an encoded `JobSupport`.
const MAX_SUPPORT_BYTES: usize = 4 << 10;
/// Size limit of an encoded report: twice what a site sends.
const MAX_REPORT_BYTES: usize = 2 << 20;
/// At most this many parts of a device are offered for a split.
const MAX_DEVICE_PARTS: i64 = 50;

/// Which jobs a site takes, as of its last contact.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct JobAvailability {
    /// The kinds of job that it knows. All of them until it has said which.
    pub kinds: Vec<String>,
    /// The kinds that its `[remote] deny` lists.
    pub denied: Vec<String>,
    /// Whether its settings jobs may have `merge` and `base_version`.
    pub merge: bool,
    /// Whether it last connected with release 0.1.0, which is now refused.
    pub earlier_release: bool,
    #[serde(skip)]
    public_key: Vec<u8>,
}

impl JobAvailability {
    fn new(has_connected: bool, support: Option<&[u8]>) -> Self {
        let reported = support.and_then(|support| JobSupport::decode(support).ok());
        let earlier_release = has_connected && reported.is_none();

        let support = reported.unwrap_or_else(assumed_support);

        JobAvailability {
            kinds: support.kinds,
            denied: support.denied,
            merge: support.settings_options,
            earlier_release,
            public_key: support.public_key.into(),
        }
    }

    /// Why a job of this kind would fail: the site does not know it, or denies it.
    pub fn why_not(&self, kind: &str) -> Option<String> {
        if !self.kinds.iter().any(|known| known == kind) {
            return Some(too_old(&format!("does not support {} from here", job_label(kind))));
        }

        let kind = JobType::from_word(kind)?;
        let entry = kind.denial_in(&self.denied)?;
        let refused = if entry == kind {
            kind.noun().to_owned()
        } else {
            format!("{}, and therefore {}", entry.noun(), kind.noun())
        };
        Some(format!(
            "This site refuses {refused}. Only the customer's IT can change that, in the collector's settings."
        ))
    }

    /// Why the site would not understand a job.
    pub(super) fn why_unknown(&self, job: &JobKind) -> Option<String> {
        if !job.job_type().is_in(&self.kinds) {
            return self.why_not(job.word());
        }

        let is_unknown_trial = matches!(job, JobKind::Trial { .. }) && !JobType::Learn.is_in(&self.kinds);
        is_unknown_trial.then(|| too_old("cannot try a profile on a chosen device"))
    }

    pub(super) fn public_key(&self) -> &[u8] {
        &self.public_key
    }
}

/// What a site is taken to support until it says otherwise.
pub(crate) fn assumed_support() -> JobSupport {
    JobSupport {
        kinds: JobType::ALL.map(|kind| kind.to_string()).into(),
        settings_options: true,
        ..JobSupport::default()
    }
}

fn too_old(limit: &str) -> String {
    format!(
        "Some collectors of this site run an earlier release of Quire, which {limit}. Upgrade all its collectors first."
    )
}

/// Names a kind of job so that it fits as the object of a sentence.
pub fn job_label(kind: &str) -> &str {
    JobType::from_word(kind).map_or(kind, |known| known.noun())
}

/// A site's connection and its latest report. Times are RFC 3339.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct SiteStatus {
    /// The site's name.
    pub site: String,
    /// Whether its stream is open now.
    pub connected: bool,
    /// `service` (always connected) or `normal` (check-ins).
    pub mode: Option<String>,
    /// The version of its leader's program.
    pub version: Option<String>,
    /// When its last message arrived.
    #[schema(format = DateTime)]
    pub last_contact: Option<String>,
    /// When it is due again, in normal mode.
    #[schema(format = DateTime)]
    pub next_check_in: Option<String>,
    /// When the report last changed. It was still valid at `last_contact`.
    #[schema(format = DateTime)]
    pub reported_at: Option<String>,
    /// Which jobs it takes.
    pub jobs: JobAvailability,
    /// Absent until the site has sent one.
    pub report: Option<SiteReport>,
}

impl SiteStatus {
    /// Why `report` is absent.
    pub fn why_no_report(&self) -> &'static str {
        match self.version {
            None => "This site has not connected yet.",
            Some(_) => "This site has not sent its report yet. It does so when it next connects.",
        }
    }
}

/// The readings of a device that show one combination of serial number and MAC address.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct DevicePart {
    /// The `evidence` with which a split makes these readings a device of their own.
    pub evidence: String,
    /// From the latest of these readings, like the fields below.
    pub serial: Option<String>,
    /// Its MAC address.
    pub mac: Option<String>,
    /// Its model.
    pub model: Option<String>,
    /// Where it was read.
    pub address: String,
    /// RFC 3339.
    #[schema(format = DateTime)]
    pub last_read: String,
}

#[derive(sqlx::FromRow)]
struct StatusRow {
    name: String,
    version: Option<String>,
    last_message_ms: Option<i64>,
    check_in_ms: Option<i64>,
    link_mode: Option<String>,
    job_support: Option<Vec<u8>>,
    report: Option<Vec<u8>>,
    reported_at_ms: Option<i64>,
}

/// The number of nodes that run each version, as JSON.
fn node_versions(report: &SiteReport) -> String {
    let mut counts = std::collections::BTreeMap::<&str, u64>::new();
    for node in report.nodes.iter().filter(|node| !node.version.is_empty()) {
        *counts.entry(&node.version).or_default() += 1;
    }
    serde_json::json!(counts).to_string()
}

pub(super) async fn job_availability(
    pool: &AnyPool,
    site: SiteKey,
) -> Result<JobAvailability, AdminStoreError> {
    let row: Option<(Option<String>, Option<Vec<u8>>)> = sqlx::query_as(
        "SELECT s.version, r.job_support FROM sites s LEFT JOIN site_reports r ON r.site = s.key WHERE s.key = $1",
    )
    .bind(site)
    .fetch_optional(pool)
    .await?;
    let (version, support) = row.unwrap_or_default();
    Ok(JobAvailability::new(version.is_some(), support.as_deref()))
}

/// Removes the decisions from before a sale that the handle may not see, and shows the authors of the others only as
/// far as it may see them.
async fn restrict_decisions(
    store: &AdminStore,
    site: SiteKey,
    report: &mut SiteReport,
) -> Result<(), AdminStoreError> {
    if !report.decisions.is_empty()
        && let Some(sold) = store.hidden_until(site, SaleCutoff::Access).await?
    {
        report.decisions.retain(|decision| decision.at.parse().is_ok_and(|at: Millis| at > sold));
    }

    for decision in &mut report.decisions {
        decision.by = store.shown_author(std::mem::take(&mut decision.by));
    }
    Ok(())
}

/// The connection and the latest report of a site (by key).
pub async fn site_status(store: &AdminStore, site: SiteKey) -> Result<Option<SiteStatus>, AdminStoreError> {
    let row: Option<StatusRow> = sqlx::query_as(store.scoped(
        "SELECT s.name, s.version, s.last_message_ms, s.check_in_ms, l.mode AS link_mode,
                r.job_support, r.report, r.reported_at_ms
         FROM sites s LEFT JOIN live_links l ON l.site = s.key LEFT JOIN site_reports r ON r.site = s.key
         WHERE s.key = $1",
    ))
    .bind(site)
    .fetch_optional(&store.read)
    .await?;
    let Some(row) = row else { return Ok(None) };

    let interval = row.check_in_ms.filter(|interval| *interval > 0);
    let last_mode = match row.check_in_ms {
        Some(1..) => Some("normal"),
        Some(_) => Some("service"),
        None => None,
    };
    let due = interval.zip(row.last_message_ms).map(|(interval, last)| last.saturating_add(interval));

    let mut report = row.report.and_then(|report| SiteReport::decode(report.as_slice()).ok());
    if let Some(report) = &mut report {
        restrict_decisions(store, site, report).await?;
    }

    Ok(Some(SiteStatus {
        site: row.name,
        connected: row.link_mode.is_some(),
        mode: row.link_mode.or(last_mode.map(str::to_owned)),
        last_contact: row.last_message_ms.map(format_time),
        next_check_in: due.map(format_time),
        reported_at: row.reported_at_ms.map(format_time),
        jobs: JobAvailability::new(row.version.is_some(), row.job_support.as_deref()),
        version: row.version,
        report,
    }))
}

/// The parts of a device, latest first. A device with two or more can be split.
pub async fn device_parts(
    store: &AdminStore,
    site: SiteKey,
    device: &str,
) -> Result<Vec<DevicePart>, AdminStoreError> {
    let rows: Vec<(String, String, i64, Vec<u8>)> = sqlx::query_as(store.scoped(concat!(
        "SELECT r.face, r.address, r.at_ms, r.reading FROM packed_readings r JOIN sites s ON s.key = r.site
         WHERE r.key IN (SELECT max(key) FROM packed_readings WHERE ",
        of_device_sql!("$1", "$2"),
        " AND face <> '' GROUP BY face) ORDER BY r.at_ms DESC LIMIT $3",
    )))
    .bind(site)
    .bind(strip_nul(device))
    .bind(MAX_DEVICE_PARTS)
    .fetch_all(&store.read)
    .await?;

    let part = |(evidence, address, at_ms, reading): (String, String, i64, Vec<u8>)| {
        let facts = convert::decode(&unpack(reading)).unwrap_or_default().facts;
        DevicePart {
            evidence,
            serial: facts.serial.as_ref().map(ToString::to_string),
            mac: facts.mac.map(|mac| mac.to_string()),
            model: facts.model.as_ref().map(ToString::to_string),
            address,
            last_read: format_time(at_ms),
        }
    };
    Ok(rows.into_iter().map(part).collect())
}

/// Stores the jobs that a site accepts, and returns the hash of its stored report.
pub(crate) async fn put_job_support(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    support: &JobSupport,
) -> Result<Vec<u8>, LinkError> {
    if support.encoded_len() > MAX_SUPPORT_BYTES {
        return Err(malformed("the list of the site's jobs is too long"));
    }

    let hash: Option<Vec<u8>> = sqlx::query_scalar(
        "INSERT INTO site_reports (site, job_support) VALUES ($1, $2)
         ON CONFLICT (site) DO UPDATE SET job_support = excluded.job_support
         RETURNING CASE WHEN report IS NOT NULL THEN report_sha256 END",
    )
    .bind(site)
    .bind(support.encode_to_vec())
    .fetch_one(&mut **tx)
    .await?;
    Ok(hash.unwrap_or_default())
}

/// Whether the site has live collectors, and each of them is draining or has a problem.
fn is_not_collecting(report: &SiteReport) -> bool {
    let mut collectors = report.nodes.iter().filter(|node| node.alive && node.role != "witness").peekable();
    collectors.peek().is_some() && collectors.all(|node| node.draining || !node.trouble.is_empty())
}

/// Stores the version of a site's settings. Versions only rise, so a lower one shows that the site went back to a
/// snapshot or a backup, which is recorded too.
async fn record_settings_version(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    version: u64,
    now: Millis,
) -> Result<(), AdminStoreError> {
    let lost = sqlx::query(
        "UPDATE sites SET settings_lost_at_ms = $3
         WHERE key = $1 AND $2 < (SELECT settings_version FROM site_reports WHERE site = $1)",
    );
    lost.bind(site).bind(int(version)?).bind(int(now.0)?).execute(&mut **tx).await?;

    let latest = sqlx::query("UPDATE site_reports SET settings_version = $2 WHERE site = $1");
    Ok(latest.bind(site).bind(int(version)?).execute(&mut **tx).await.map(drop)?)
}

/// Applies a difference to the site's stored report. Returns false if it does not fit.
pub(crate) async fn put_report_delta(
    store: &AdminStore,
    holder: AdmittedLink,
    delta: &ReportDelta,
    now: Millis,
) -> Result<bool, LinkError> {
    let stored = sqlx::query_scalar("SELECT report FROM site_reports WHERE site = $1 AND report IS NOT NULL");
    let base: Option<Vec<u8>> = stored.bind(holder.site).fetch_optional(&store.read).await?;

    let encoded = base.and_then(|base| report_delta::decode(&base, delta, MAX_REPORT_BYTES));
    let Some(report) = encoded.and_then(|encoded| SiteReport::decode(&encoded[..]).ok()) else {
        return Ok(false);
    };

    put_status(store, holder, &StatusUpdate { jobs: None, report: Some(report) }, now).await?;
    Ok(true)
}

/// Stores the changes that a site reports.
pub(crate) async fn put_status(
    store: &AdminStore,
    holder: AdmittedLink,
    status: &StatusUpdate,
    now: Millis,
) -> Result<(), LinkError> {
    if status.report.as_ref().is_some_and(|report| report.encoded_len() > MAX_REPORT_BYTES) {
        return Err(malformed(format!("the site's report has more than {MAX_REPORT_BYTES} bytes")));
    }

    let (mut tx, _) = store.begin_fenced(holder, now).await?;
    if let Some(support) = &status.jobs {
        put_job_support(&mut tx, holder.site, support).await?;
    }
    if let Some(report) = &status.report {
        let encoded = report.encode_to_vec();
        if let Some(settings) = &report.settings {
            record_settings_version(&mut tx, holder.site, settings.version, now).await?;
        }
        sqlx::query(
            "UPDATE site_reports SET report_sha256 = $1, report = $2, reported_at_ms = $3, node_versions = $5,
                 not_collecting = $6
             WHERE site = $4",
        )
        .bind(secret::sha256(&encoded))
        .bind(encoded)
        .bind(int(now.0)?)
        .bind(holder.site)
        .bind(node_versions(report))
        .bind(i64::from(is_not_collecting(report)))
        .execute(&mut *tx)
        .await?;
    }

    tx.commit().await?;
    store.notify_changed();
    Ok(())
}
