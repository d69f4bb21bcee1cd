//! The creation of meter requests, by a user or before the end of each period.

use std::collections::HashSet;

use quire_proto::id::Millis;
use serde::{Deserialize, Serialize};
use sqlx::{AnyConnection, AssertSqlSafe};
use utoipa::ToSchema;

use super::{WAITING_SQL, code_context};
use crate::billing::calendar::SitePeriod;
use crate::billing::missing_meters::devices_without_meter;
use crate::billing::report::{UsagePeriod, UsageQuery, usage_report};
use crate::database::{AdminStoreError, int};
use crate::delivery::has_relay;
use crate::delivery::quota::{AUTOMATIC, take_manual};
use crate::delivery::relay::checked_mailbox;
use crate::delivery::transport::NO_RELAY;
use crate::jobs::encrypt_to_server;
use crate::model::period::DAY_MS;
use crate::model::{ActionError, CustomerKey, SiteKey};
use crate::store::AdminStore;
use crate::store::audit::AuditEvent;
use crate::store::scope::CustomerScope;
use crate::{clock, secret};

const LINK_LIFETIME_MS: u64 = 14 * DAY_MS;
/// A reading that is typed earlier than this would be too old for the checks at the period's end.
const MAX_DAYS_BEFORE_END: u8 = 9;

/// Whose missing meters to request. Without a site or a customer, those of all.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewMeterRequests {
    pub customer: Option<String>,
    pub site: Option<String>,
    /// The recipient in place of the site's contact. It needs `site`.
    pub email: Option<String>,
    /// Only lists who would be asked.
    #[serde(default)]
    pub preview: bool,
}

/// A mail that a request would send.
#[derive(Debug, Serialize, ToSchema)]
pub struct MeterRecipient {
    pub customer: String,
    pub site: String,
    pub email: String,
    pub machines: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum RequestCause {
    User,
    Preview,
    Schedule,
}

/// What was requested. Machines that wait in an open request are not requested again.
#[derive(Debug, Default, Serialize, ToSchema)]
pub struct RequestedMeters {
    /// One for each site.
    pub requests: u64,
    pub machines: u64,
    /// Sites that lack meters, and have no contact with an email address.
    pub sites_without_contact: Vec<String>,
    /// Only in a preview.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub recipients: Vec<MeterRecipient>,
}

/// When missing meters are requested automatically.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MeterRequestSchedule {
    /// Days before the end of each period, from 1 to 9; 0 turns it off.
    pub days_before_end: u8,
}

pub async fn request_schedule(store: &AdminStore) -> Result<MeterRequestSchedule, AdminStoreError> {
    let days: i64 =
        sqlx::query_scalar("SELECT meter_request_days FROM console").fetch_one(&store.read).await?;
    Ok(MeterRequestSchedule { days_before_end: u8::try_from(days).unwrap_or_default() })
}

/// Stores the schedule, and creates the requests that are due under it.
pub async fn set_request_schedule(
    store: &AdminStore,
    schedule: &MeterRequestSchedule,
) -> Result<(), ActionError> {
    store.require_all_customers("change when meters are requested")?;
    let days = schedule.days_before_end;
    if days > MAX_DAYS_BEFORE_END {
        return Err(ActionError::invalid(format!(
            "choose 1 to {MAX_DAYS_BEFORE_END} days before the end of a period, or 0 for never"
        )));
    }
    if days > 0 && !has_relay(store).await? {
        return Err(ActionError::conflict(NO_RELAY));
    }

    let mut tx = store.begin().await?;
    sqlx::query("UPDATE console SET meter_request_days = $1").bind(i64::from(days)).execute(&mut *tx).await?;
    let detail = if days == 0 { "never".to_owned() } else { format!("{days} days before a period ends") };
    let event = AuditEvent {
        action: "meter.request-schedule",
        target: "Meter requests",
        detail: &detail,
        concerns: &CustomerScope::All,
    };
    store.audit_in(&mut tx, event).await?;
    tx.commit().await?;

    request_scheduled(store).await
}

/// Requests the meters that the checks of the open periods report as missing.
pub async fn request_meters(
    store: &AdminStore,
    new: NewMeterRequests,
) -> Result<RequestedMeters, ActionError> {
    if new.email.is_some() && new.site.is_none() {
        let why = "choose the site whose meters this address is asked for";
        return Err(ActionError::invalid_field("site", why));
    }
    let email =
        new.email.as_deref().map(checked_mailbox).transpose()?.map(|mailbox| mailbox.email.to_string());

    let query = UsageQuery { site: new.site, customer: new.customer, ..UsageQuery::new(UsagePeriod::Open) };
    let sites = usage_report(store, &query, clock::now()).await?.sites;
    if !has_relay(store).await? {
        return Err(ActionError::conflict(NO_RELAY));
    }

    let cause = if new.preview { RequestCause::Preview } else { RequestCause::User };
    request_for_sites(store, &sites, email.as_deref(), cause).await
}

/// Creates the requests that the schedule calls for. A machine is requested only once per period.
pub(super) async fn request_scheduled(store: &AdminStore) -> Result<(), ActionError> {
    let days = u64::from(request_schedule(store).await?.days_before_end);
    let now = clock::now();
    if days == 0 {
        return Ok(());
    }

    let mut sites = usage_report(store, &UsageQuery::new(UsagePeriod::Open), now).await?.sites;
    sites.retain(|site| {
        let ends_soon = site.period.to.0 <= now.0 + days * DAY_MS;
        ends_soon && site.final_at.is_some_and(|at| now < at)
    });
    request_for_sites(store, &sites, None, RequestCause::Schedule).await.map(drop)
}

/// Creates a request for each site that lacks readings. It goes to `email`, or else to the site's contact.
async fn request_for_sites(
    store: &AdminStore,
    sites: &[SitePeriod],
    email: Option<&str>,
    cause: RequestCause,
) -> Result<RequestedMeters, ActionError> {
    let mut missing = devices_without_meter(store, sites, clock::now()).await?;
    let details = store.effective_site_details().await?;

    let mut done = RequestedMeters::default();
    for site_period in sites {
        let site = &site_period.site;
        let Some(devices) = missing.remove(&site.key) else { continue };
        let contact = details
            .get(&site.key)
            .and_then(|details| details.contacts.iter().find_map(|contact| contact.email.as_deref()));
        let Some(email) = email.or(contact) else {
            done.sites_without_contact.push(site.name.clone());
            continue;
        };

        let machines = add_request(store, site_period, email, devices, cause).await?;
        if cause == RequestCause::Preview && machines > 0 {
            done.recipients.push(MeterRecipient {
                customer: site.customer.clone(),
                site: site.name.clone(),
                email: email.to_owned(),
                machines,
            });
        }
        done.requests += u64::from(machines > 0);
        done.machines += machines;
    }
    Ok(done)
}

/// The devices of a site that are waiting in an unexpired request. With `scheduled_end_ms`, also those that were
/// requested shortly before that end of a period.
async fn requested_devices(
    db: &mut AnyConnection,
    site: SiteKey,
    customer: CustomerKey,
    scheduled_end_ms: Option<i64>,
    now: Millis,
) -> Result<HashSet<String>, ActionError> {
    let devices: Vec<String> = sqlx::query_scalar(AssertSqlSafe(format!(
        "SELECT x.device FROM meter_requests r JOIN meter_request_devices x ON x.request = r.id
         WHERE r.site = $1 AND r.customer = $2 AND ((r.expires_at_ms > $3 AND {WAITING_SQL})
             OR (r.period_end_ms = $4 AND r.created_at_ms >= $4 - $5))"
    )))
    .bind(site)
    .bind(customer)
    .bind(int(now.0)?)
    .bind(scheduled_end_ms)
    .bind(int(u64::from(MAX_DAYS_BEFORE_END) * DAY_MS)?)
    .fetch_all(db)
    .await?;
    Ok(devices.into_iter().collect())
}

/// Adds a request for those of `devices` that are not requested yet, and returns their number.
async fn add_request(
    store: &AdminStore,
    site_period: &SitePeriod,
    email: &str,
    mut devices: Vec<String>,
    cause: RequestCause,
) -> Result<u64, ActionError> {
    let is_scheduled = cause == RequestCause::Schedule;
    let random = |length| secret::random_word(length).map_err(AdminStoreError::Random);
    let id = random(12)?;
    let code = random(32)?;
    let now = clock::now();
    let encrypted = encrypt_to_server(store, &code_context(&id), &code).await?;
    let site = site_period.site.key;
    let customer = site_period.site.customer_key;
    let end_ms = int(site_period.period.to.0)?;

    let mut tx = store.begin().await?;
    // The row lock keeps two servers from asking for the same machine.
    sqlx::query("UPDATE sites SET reading_count = reading_count WHERE key = $1")
        .bind(site)
        .execute(&mut *tx)
        .await?;
    let requested = requested_devices(&mut tx, site, customer, is_scheduled.then_some(end_ms), now).await?;
    devices.retain(|device| !requested.contains(device));
    let count = devices.len() as u64;

    if cause == RequestCause::Preview {
        tx.rollback().await?;
        return Ok(count);
    }
    // A scheduled request that exceeds the quota is created by a later run of the schedule.
    if devices.is_empty() || (is_scheduled && AUTOMATIC.take(&mut tx, &[customer], 1).await?.is_none()) {
        tx.rollback().await?;
        return Ok(0);
    }
    take_manual(store, &mut tx, 1).await?;

    let made_by = if is_scheduled { None } else { store.grantor() };
    sqlx::query(
        "INSERT INTO meter_requests (id, site, customer, period_end_ms, email, code_sha256, code, created_at_ms, expires_at_ms, due_ms,
             made_by)
         VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9, $8, $10)",
    )
    .bind(&id)
    .bind(site)
    .bind(customer)
    .bind(end_ms)
    .bind(email)
    .bind(secret::sha256(code.as_bytes()))
    .bind(encrypted)
    .bind(int(now.0)?)
    .bind(int(now.0 + LINK_LIFETIME_MS)?)
    .bind(made_by)
    .execute(&mut *tx)
    .await?;
    for device in &devices {
        sqlx::query("INSERT INTO meter_request_devices (request, device) VALUES ($1, $2)")
            .bind(&id)
            .bind(device)
            .execute(&mut *tx)
            .await?;
    }

    let detail = format!("{}, from {email}", quire_web::counted(&count, "machine"));
    store.audit_site_in(&mut tx, site, "meter.request", &detail).await?;
    tx.commit().await?;
    Ok(count)
}
