//! Meter requests: a site's contact gets a link to a form for the machines that lack a meter reading.
//!
//! `create` creates requests, `mail` sends them and their reminders, and this file reads and withdraws them. The
//! link's code is stored as a hash, and also encrypted for as long as a mail remains to be sent.
//!
//! Invariant: a link shows and accepts only machines that are still waiting for a reading. That state is derived,
//! never stored: a machine stops waiting when it gets a newer reading, polled or typed, and when it leaves the site or
//! the contract.

mod create;
mod mail;

use quire_web::JsonRow;
use serde::Serialize;
use utoipa::ToSchema;

pub use self::create::{
    MeterRequestSchedule, NewMeterRequests, RequestedMeters, request_meters, request_schedule,
    set_request_schedule,
};
pub(super) use self::mail::run;
use crate::database::{AdminStoreError, fold_case, strip_nul, uint};
use crate::model::{ActionError, CustomerKey, MeterRequestState, SiteKey, format_time};
use crate::secret;
use crate::store::AdminStore;
use crate::store::accounts::AdminRole;
use crate::store::accounts::grantor::holds_sql;
use crate::store::delivery_queue::now_ms;

/// The SQL condition that device `x` of request `r` is still waiting for a reading.
const WAITING_SQL: &str = "x.request = r.id
    AND (EXISTS (SELECT 1 FROM device_list l WHERE l.site = r.site AND l.id = x.device AND l.metered_at_ms < r.created_at_ms)
        OR EXISTS (SELECT 1 FROM manual_devices m WHERE m.site = r.site AND m.id = x.device AND m.retired_at_ms = 0))
    AND NOT EXISTS (SELECT 1 FROM typed_meters t WHERE t.site = r.site AND t.device = x.device AND t.typed_at_ms > r.created_at_ms)
    AND NOT EXISTS (SELECT 1 FROM equipment e WHERE e.site = r.site AND e.device = x.device AND e.managed = 0)
    AND NOT EXISTS (SELECT 1 FROM machine_sources m WHERE m.site = r.site AND m.device = x.device AND m.role <> 0)";

/// Joins the requests `r` whose site `s` is not revoked and still belongs to the customer `c` that was asked.
const REQUESTS_SQL: &str = "meter_requests r JOIN sites s ON s.key = r.site AND s.customer = r.customer
    AND s.revoked_at_ms IS NULL
    JOIN customers c ON c.key = r.customer";

/// A request to one site's contact.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct MeterRequestLine {
    pub id: String,
    pub customer: String,
    pub site: String,
    pub email: String,
    /// `queued`, `sent`, `reminded`, `complete`, or `expired`, which includes withdrawn ones.
    #[schema(value_type = String)]
    pub state: MeterRequestState,
    pub machines: u64,
    /// Those that still lack a meter.
    pub waiting: u64,
    #[schema(format = DateTime)]
    pub created_at: String,
    #[schema(format = DateTime)]
    pub expires_at: String,
    /// Why its last mail was not sent.
    pub error: Option<String>,
}

/// Lists the requests in scope, newest first.
pub async fn meter_requests(store: &AdminStore) -> Result<Vec<MeterRequestLine>, AdminStoreError> {
    let query = sqlx::query_as(store.scoped(format!(
        "SELECT r.id, c.name, s.name, r.email, r.created_at_ms, r.expires_at_ms, r.mails, r.last_error,
                (SELECT count(*) FROM meter_request_devices x WHERE x.request = r.id),
                (SELECT count(*) FROM meter_request_devices x WHERE {WAITING_SQL})
         FROM {REQUESTS_SQL} ORDER BY r.created_at_ms DESC, s.folded"
    )));
    let rows: Vec<RequestRow> = query.fetch_all(&store.read).await?;
    Ok(rows.into_iter().map(request_line).collect())
}

/// The columns that [`meter_requests`] selects. [`request_line`] names them.
type RequestRow = (String, String, String, String, i64, i64, i64, Option<String>, i64, i64);

fn request_line(row: RequestRow) -> MeterRequestLine {
    let (id, customer, site, email, created_ms, expires_ms, mails, error, machines, waiting) = row;
    let state = match mails {
        _ if waiting == 0 => MeterRequestState::Complete,
        _ if expires_ms <= now_ms() => MeterRequestState::Expired,
        0 => MeterRequestState::Queued,
        1 => MeterRequestState::Sent,
        _ => MeterRequestState::Reminded,
    };

    MeterRequestLine {
        id,
        customer,
        site,
        email,
        state,
        machines: uint(machines),
        waiting: uint(waiting),
        created_at: format_time(created_ms),
        expires_at: format_time(expires_ms),
        error,
    }
}

/// Expires the link of the site's request `id` now, or the links of all its requests if `id` is `None`.
pub async fn withdraw_requests(store: &AdminStore, site: &str, id: Option<&str>) -> Result<(), ActionError> {
    let open = sqlx::query_as(store.scoped(format!(
        "SELECT r.id, r.site FROM {REQUESTS_SQL} WHERE s.folded = $1 AND ($2 IS NULL OR r.id = $2) AND r.expires_at_ms > $3"
    )));
    let open: Vec<(String, SiteKey)> =
        open.bind(fold_case(site)).bind(id.map(strip_nul)).bind(now_ms()).fetch_all(&store.read).await?;
    if open.is_empty() {
        return Err(ActionError::conflict(format!("`{site}` has no such request, or it has expired")));
    }

    let mut tx = store.begin().await?;
    for (id, site) in open {
        let expire = sqlx::query(
            "UPDATE meter_requests SET expires_at_ms = $1, due_ms = NULL, code = NULL WHERE id = $2",
        );
        expire.bind(now_ms()).bind(id).execute(&mut *tx).await?;
        store.audit_site_in(&mut tx, site, "meter.withdraw-request", "").await?;
    }
    Ok(tx.commit().await?)
}

/// A machine whose meters are asked for.
#[derive(Serialize, sqlx::FromRow)]
pub struct RequestedMachine {
    pub id: String,
    vendor: Option<String>,
    model: Option<String>,
    serial: Option<String>,
    equipment_id: Option<String>,
    location: Option<String>,
}

impl RequestedMachine {
    pub fn title(&self) -> String {
        if self.model.is_some() || self.vendor.is_some() {
            JsonRow::of(self).title()
        } else {
            "Printer".to_owned()
        }
    }

    /// The serial number, equipment ID and location, which help the contact to find the machine.
    pub fn marks(&self) -> String {
        let marks =
            [("serial number ", &self.serial), ("equipment ID ", &self.equipment_id), ("", &self.location)];
        marks
            .iter()
            .filter_map(|(label, mark)| Some(format!("{label}{}", mark.as_ref()?)))
            .collect::<Vec<_>>()
            .join(", ")
    }
}

/// A request whose link is still valid.
#[derive(sqlx::FromRow)]
pub struct OpenMeterRequest {
    id: String,
    pub customer_key: CustomerKey,
    pub customer: String,
    pub site: String,
    /// The site's name as the customer knows it.
    pub short_site: String,
    pub email: String,
    pub created_at_ms: i64,
    expires_at_ms: i64,
    /// The machines that are still waiting for a reading.
    #[sqlx(skip)]
    pub machines: Vec<RequestedMachine>,
}

/// Finds the request for a link's code. Returns `None` if the code is unknown or has expired.
pub async fn open_request(
    store: &AdminStore,
    code: &str,
) -> Result<Option<OpenMeterRequest>, AdminStoreError> {
    let request = sqlx::query_as::<_, OpenMeterRequest>(store.scoped(format!(
        "SELECT r.id, c.key AS customer_key, c.name AS customer, s.name AS site, coalesce(s.short_name, s.name) AS short_site,
                r.email, r.created_at_ms, r.expires_at_ms
         FROM {REQUESTS_SQL} WHERE r.code_sha256 = $1 AND r.expires_at_ms > $2 AND {}",
        holds_sql("r.made_by", AdminRole::Operator, "r.customer")
    )));
    let request = request.bind(secret::sha256(code.as_bytes())).bind(now_ms());
    let Some(request) = request.fetch_optional(&store.read).await? else { return Ok(None) };

    let machines = sqlx::query_as(store.scoped(format!(
        "SELECT x.device AS id, d.vendor, coalesce(d.model, a.model) AS model, coalesce(d.serial, a.serial) AS serial,
                q.equipment_id, nullif(coalesce(y.location, d.location), '') AS location
         FROM meter_requests r JOIN meter_request_devices x ON {WAITING_SQL}
         LEFT JOIN devices d ON d.site = r.site AND d.id = x.device
         LEFT JOIN manual_devices a ON a.site = r.site AND a.id = x.device
         LEFT JOIN typed y ON y.site = r.site AND y.device = x.device
         LEFT JOIN equipment q ON q.site = r.site AND q.device = x.device WHERE r.id = $1 ORDER BY 6, 4"
    )));
    let machines = machines.bind(&request.id).fetch_all(&store.read).await?;
    Ok(Some(OpenMeterRequest { machines, ..request }))
}

/// The associated data that binds an encrypted code to its request.
fn code_context(id: &str) -> String {
    format!("meter request {id}")
}
