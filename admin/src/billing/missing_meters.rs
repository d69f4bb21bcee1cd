//! The managed devices that lack a recent meter for their next bill. One with an open finding `replaced` lacks none.

use std::collections::BTreeMap;

use quire_proto::id::Millis;
use serde::Serialize;
use sqlx::AssertSqlSafe;
use utoipa::ToSchema;

use crate::billing::calendar::{SiteBilling, SitePeriod, site_billing};
use crate::billing::ledger::rows::expected_sql;
use crate::billing::replacements::reported::{SUCCESSORS_SQL, due_before};
use crate::billing::usage::device_title;
use crate::database::{self, AdminStoreError, uint};
use crate::list::SUMMARY_ROWS;
use crate::model::period::DAY_MS;
use crate::model::{SiteKey, format_time};
use crate::store::AdminStore;
use crate::store::device_query::whereabouts::ADDRESS_TAKEN_SQL;

/// A meter is missing if the last reading is older than this at the period's end, or now if that is earlier.
const MAX_READING_AGE_MS: u64 = 3 * DAY_MS;
/// The same for a typed meter.
pub(super) const MAX_TYPED_AGE_MS: u64 = 10 * DAY_MS;

/// The managed devices that lack a meter for their next bill.
#[derive(Clone, Debug, Default, Serialize, ToSchema)]
pub struct MissingMeters {
    /// How many there are.
    pub count: u64,
    /// The first few.
    pub first: Vec<MissingMeter>,
}

/// A device that lacks a meter.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct MissingMeter {
    pub site: String,
    pub id: String,
    /// Make and model.
    pub title: String,
    pub serial: Option<String>,
    /// Of its latest meter, read or typed.
    #[schema(format = DateTime)]
    pub last_at: Option<String>,
    /// The printer that has taken its address, in words.
    pub whereabouts: Option<String>,
}

#[derive(sqlx::FromRow)]
pub(super) struct MissingRow {
    pub(super) site: SiteKey,
    pub(super) id: String,
    vendor: Option<String>,
    model: Option<String>,
    pub(super) serial: Option<String>,
    pub(super) equipment_id: Option<String>,
    pub(super) whereabouts: Option<String>,
    read_ms: i64,
    typed_ms: Option<i64>,
    found: i64,
}

impl MissingRow {
    pub(super) fn title(&self) -> String {
        device_title(self.vendor.as_deref(), self.model.as_deref(), self.serial.as_ref().unwrap_or(&self.id))
    }

    pub(super) fn last_ms(&self) -> Option<i64> {
        let last_ms = self.read_ms.max(self.typed_ms.unwrap_or(0));
        (last_ms > 0).then_some(last_ms)
    }
}

/// The devices with a missing meter. It continues a `WITH` clause whose table `p` has each site with the beginning of its
/// period, its cut-off time, and its [`due_before`].
///
/// `$1` is the maximum age of a reading, `$2` that of a typed meter, `$3` the present time, and `$4` 1 to include accepted findings.
/// `$5` is the limit. `SILENT` is replaced by the condition that a device has not been heard for `$1`, `EXPECTED` by
/// [`expected_sql`], `SUCCESSORS` by [`SUCCESSORS_SQL`], and `TAKEN` by [`ADDRESS_TAKEN_SQL`].
const MISSING_SQL: &str = "unread AS (
         SELECT l.site, l.id, l.metered_at_ms AS read_ms, p.cutoff FROM p JOIN device_list l ON l.site = p.site
         WHERE SILENT AND l.managed = 1 AND l.metered_at_ms < p.cutoff - $1
             AND EXPECTED AND NOT EXISTS (SELECT 1 FROM SUCCESSORS
                 WHERE d.site = l.site AND d.id = l.id AND d.succeeded_at_ms < p.due_ms AND denial.site IS NULL)
         UNION ALL SELECT m.site, m.id, 0, p.cutoff FROM p JOIN manual_devices m ON m.site = p.site
         LEFT JOIN equipment e ON e.site = m.site AND e.device = m.id
         WHERE m.retired_at_ms = 0 AND coalesce(e.managed, 1) = 1),
     missing AS (
         SELECT u.site, u.id, u.read_ms FROM unread u
         WHERE NOT EXISTS (SELECT 1 FROM typed_meters t WHERE t.site = u.site AND t.device = u.id
                               AND t.at_ms BETWEEN u.cutoff - $2 AND u.cutoff)
             AND NOT EXISTS (SELECT 1 FROM machine_sources m WHERE m.site = u.site AND m.device = u.id AND m.role <> 0)
             AND NOT EXISTS (SELECT 1 FROM accepted_checks a WHERE a.site = u.site AND a.device = u.id
                                 AND a.kind = 'missing' AND $4 = 0))
     SELECT x.site, x.id, d.vendor, coalesce(d.model, m.model) AS model, coalesce(d.serial, m.serial) AS serial,
            e.equipment_id, x.read_ms, (SELECT count(*) FROM missing) AS found, TAKEN AS whereabouts,
            (SELECT max(t.at_ms) FROM typed_meters t WHERE t.site = x.site AND t.device = x.id) AS typed_ms
     FROM (SELECT * FROM missing ORDER BY site, id LIMIT $5) x
     LEFT JOIN devices d ON d.site = x.site AND d.id = x.id
     LEFT JOIN manual_devices m ON m.site = x.site AND m.id = x.id
     LEFT JOIN equipment e ON e.site = x.site AND e.device = x.id ORDER BY x.site, x.id";

/// The devices that lack a meter for their next bill, except those for which a user has accepted that.
pub async fn meters_missing(store: &AdminStore, now: Millis) -> Result<MissingMeters, AdminStoreError> {
    let sites = site_billing(store, &mut *store.read.acquire().await?, None).await?;
    let sites: Vec<SitePeriod> = sites.iter().filter_map(SiteBilling::open_period).collect();
    let rows = missing_rows(store, &sites, now, false, SUMMARY_ROWS.into()).await?;

    let site_name =
        |key: SiteKey| sites.iter().find(|open| open.site.key == key).map(|open| open.site.name.clone());
    let meter = |row: &MissingRow| MissingMeter {
        site: site_name(row.site).unwrap_or_default(),
        id: row.id.clone(),
        title: row.title(),
        serial: row.serial.clone(),
        whereabouts: row.whereabouts.clone(),
        last_at: row.last_ms().map(format_time),
    };
    Ok(MissingMeters {
        count: rows.first().map_or(0, |row| uint(row.found)),
        first: rows.iter().map(meter).collect(),
    })
}

/// The ids of the devices that [`meters_missing`] counts, in the given open periods, by site key.
pub async fn devices_without_meter(
    store: &AdminStore,
    sites: &[SitePeriod],
    now: Millis,
) -> Result<BTreeMap<SiteKey, Vec<String>>, AdminStoreError> {
    let mut by_site = BTreeMap::<SiteKey, Vec<String>>::new();
    for row in missing_rows(store, sites, now, false, i64::MAX).await? {
        by_site.entry(row.site).or_default().push(row.id);
    }
    Ok(by_site)
}

pub(super) async fn missing_rows(
    store: &AdminStore,
    sites: &[SitePeriod],
    now: Millis,
    with_accepted: bool,
    limit: i64,
) -> Result<Vec<MissingRow>, AdminStoreError> {
    let active = sites.iter().filter(|open| open.site.revoked_at_ms.is_none());
    let row = |open: &SitePeriod| {
        let cutoff = open.period.to.min(now);
        format!("({}, {}, {}, {})", open.site.key, open.period.from.0, cutoff.0, due_before(open, now).0)
    };
    let values: Vec<String> = active.map(row).collect();
    if values.is_empty() {
        return Ok(Vec::new());
    }

    let missing = MISSING_SQL
        .replace("SILENT", &store.kind.heard_before_sql("l", "$3 - $1"))
        .replace("EXPECTED", &expected_sql("p.from_ms"))
        .replace("SUCCESSORS", SUCCESSORS_SQL)
        .replace("TAKEN", ADDRESS_TAKEN_SQL);
    let sql = format!("WITH p (site, from_ms, cutoff, due_ms) AS (VALUES {}), {missing}", values.join(", "));

    // The statement's text contains the present time, so caching it is useless.
    let mut query = sqlx::query_as(AssertSqlSafe(sql)).persistent(false);
    for number in [MAX_READING_AGE_MS, MAX_TYPED_AGE_MS, now.0, u64::from(with_accepted)] {
        query = query.bind(database::int(number)?);
    }
    Ok(query.bind(limit).fetch_all(&store.read).await?)
}
