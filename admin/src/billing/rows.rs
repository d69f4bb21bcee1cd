//! The rows behind a site's lines in one period: from its readings, or from its stored bills.
//!
//! Most devices have one row with two tallies, which one query finds. Those in the view `devices_with_history` go through
//! their [`MeterHistory`], and have one row for each placement and contract term.

use std::collections::BTreeMap;

use futures::TryStreamExt as _;
use prost::Message as _;
use sqlx::AnyConnection;

use crate::billing::calendar::SitePeriod;
use crate::billing::machine::history::{MeterHistory, UsagePart};
use crate::billing::machine::load;
use crate::billing::machine::placement::{GapPayer, SourceRole};
use crate::billing::pages::AdjustedPages;
use crate::database::{AdminStoreError, int, uint};
use crate::equipment::terms::ContractState;
use crate::model::tally;
use crate::store::tallies::{kept_sql, tally_sql};

/// A device with the tallies at both ends of a period.
#[derive(Clone, Debug, sqlx::FromRow)]
pub(super) struct UsageDbRow {
    pub(super) id: String,
    pub(super) serial: Option<String>,
    pub(super) vendor: Option<String>,
    pub(super) model: Option<String>,
    pub(super) name: Option<String>,
    pub(super) location: Option<String>,
    pub(super) asset: Option<String>,
    pub(super) equipment_id: Option<String>,
    /// A [`ContractState`].
    pub(super) managed: i64,
    pub(super) first_seen_ms: Option<i64>,
    pub(super) start_tally: Option<Vec<u8>>,
    pub(super) end_tally: Option<Vec<u8>>,
    /// NULL unless the start is the end of the last bill, or is known to be typed.
    pub(super) start_typed: Option<i64>,
    pub(super) end_typed: i64,
    pub(super) part: i64,
    /// `None` for those of the customer.
    pub(super) billing_meters: Option<i64>,
    /// [`AdjustedPages`] as JSON.
    pub(super) adjusted: Option<String>,
    pub(super) has_history: i64,
    /// 1 if it is listed even without pages.
    expected: i64,
}

/// Selects the typed meters that keep an expired device `$device` of site `$site` in a period that begins at `$from`:
/// those of a quarter before it and later.
macro_rules! recently_typed_sql {
    ($site:literal, $device:literal, $from:literal) => {
        concat!(
            "EXISTS (SELECT 1 FROM typed_meters y WHERE y.site = ",
            $site,
            " AND y.device = ",
            $device,
            " AND y.at_ms > ",
            $from,
            " - 8000000000)"
        )
    };
}
pub(super) use recently_typed_sql;

/// The columns of a row that is not divided yet.
macro_rules! undivided_sql {
    () => {
        "CAST(0 AS BIGINT) AS end_typed, CAST(0 AS BIGINT) AS part, CAST(NULL AS BIGINT) AS billing_meters,
         CAST(NULL AS TEXT) AS adjusted, "
    };
}

/// Whether device `d` is listed in [`USAGE_SQL`]. Its site's devices are expected until `$6`, and `$7` is 1 if it is active.
macro_rules! expected_sql {
    () => {
        concat!(
            "(d.metered_at_ms > coalesce(b.through_ms, s.since_ms) OR $6 > $1 AND (d.expired_at_ms = 0 OR d.expired_at_ms > $1)
              OR ($6 > $1 OR $7 = 1) AND ",
            recently_typed_sql!("$3", "d.id", "$1"),
            ")"
        )
    };
}

/// The next `$5` devices of registration `$3` from id `$4` on, with the tallies of their readings at `$1` and `$2`. It
/// excludes devices that had expired before, unless they came back, and those of a site that had been revoked.
/// Readings are queried only for tallies that are not cached. The second tally is NULL for a device that was
/// first seen later. Registrations of different customers are billed apart, even if they share a cluster.
///
/// If `$1` is the end of the last final period, usage counts on from the device's last bill. A device without
/// a bill was reported too late: all its usage since billing of its site began is still due. A device with
/// unbilled readings is included, however long ago it expired.
///
/// With a bare parameter as its limit, SQLite would compile the statement again for each site.
pub(super) const USAGE_SQL: &str = concat!(
    "SELECT d.id, d.serial, d.vendor, d.model, coalesce(t.name, d.name) AS name,
            coalesce(t.location, d.location) AS location, coalesce(t.asset, d.asset) AS asset, e.equipment_id,
            coalesce(e.managed, 1) AS managed, d.first_seen_ms, b.typed AS start_typed, ",
    undivided_sql!(),
    "CAST(CASE WHEN d.id IN (SELECT device FROM devices_with_history WHERE site = $3) THEN 1 ELSE 0 END AS BIGINT)
         AS has_history, CAST(CASE WHEN ",
    expected_sql!(),
    " THEN 1 ELSE 0 END AS BIGINT) AS expected, coalesce(b.tally, ",
    kept_sql!("s.since_ms"),
    ", ",
    tally_sql!("<= s.since_ms", "DESC", "d.id", "s.cluster_id AND +o.customer = s.customer"),
    ", ",
    tally_sql!("> s.since_ms", "ASC", "d.id", "s.cluster_id AND +o.customer = s.customer"),
    ") AS start_tally, coalesce(",
    kept_sql!("$2"),
    ", ",
    tally_sql!("<= $2", "DESC", "d.id", "s.cluster_id AND +o.customer = s.customer"),
    ") AS end_tally
     FROM (SELECT key, cluster_id, customer, ended_ms,
                  CASE WHEN $1 = ended_ms AND billed_from_ms < $1 THEN billed_from_ms ELSE $1 END AS since_ms
           FROM sites WHERE key = $3) s
     JOIN devices d ON d.site = $3
     LEFT JOIN billed b ON b.site = $3 AND b.device = d.id AND s.ended_ms = $1
     LEFT JOIN typed t ON t.site = $3 AND t.device = d.id
     LEFT JOIN equipment e ON e.site = $3 AND e.device = d.id
     WHERE d.id >= $4 AND (",
 expected_sql!(),
 " OR d.id IN (SELECT device FROM devices_with_history WHERE site = $3)) ORDER BY d.id LIMIT $5 + 0"
);

/// The same for a final period, from the stored bills.
const BILLS_SQL: &str = "SELECT b.device AS id, b.serial, b.vendor, b.model, b.name, b.location, b.asset,
        coalesce(b.equipment_id, e.equipment_id) AS equipment_id, coalesce(b.managed, e.managed, 1) AS managed,
        CAST(NULL AS BIGINT) AS first_seen_ms, b.start_typed, b.end_typed, b.start_tally, b.end_tally, b.part,
        b.billing_meters, b.adjusted, CAST(0 AS BIGINT) AS has_history, CAST(1 AS BIGINT) AS expected
     FROM bills b LEFT JOIN equipment e ON e.site = $3 AND e.device = b.device
     WHERE b.from_ms = $1 AND b.until_ms = $2 AND b.site = $3 AND b.device >= $4 ORDER BY b.device, b.part LIMIT $5";

/// The devices of site `$3` that no site reports, for a period that begins at `$1`. `$2` is the site's `ended_ms`, and `$4`
/// the time until which its devices are expected.
const MANUAL_SQL: &str = concat!( "SELECT m.id, m.serial, CAST(NULL AS TEXT) AS vendor, m.model, CAST(NULL AS TEXT) AS name,
        CAST(NULL AS TEXT) AS location, CAST(NULL AS TEXT) AS asset, e.equipment_id, coalesce(e.managed, 1) AS managed,
        CAST(NULL AS BIGINT) AS first_seen_ms, b.typed AS start_typed, ", undivided_sql!(), "b.tally AS start_tally, nullif(b.tally, b.tally) AS end_tally, CAST(1 AS BIGINT) AS has_history,
        CAST(CASE WHEN $4 > $1 AND (m.retired_at_ms = 0 OR m.retired_at_ms > $1) THEN 1 ELSE 0 END AS BIGINT) AS expected
     FROM manual_devices m LEFT JOIN equipment e ON e.site = m.site AND e.device = m.id
     LEFT JOIN billed b ON b.site = m.site AND b.device = m.id AND $1 = $2
     WHERE m.site = $3 ORDER BY m.id DESC");

/// What is known of a site's devices beside their readings, for one period.
#[derive(Default)]
struct SiteHistories {
    histories: BTreeMap<String, MeterHistory>,
    adjusted: BTreeMap<String, AdjustedPages>,
    billing_meters: BTreeMap<String, i64>,
    /// The rows of manual devices, in descending order.
    manual: Vec<UsageDbRow>,
    /// When the customer's billing began.
    customer_since_ms: i64,
}

impl SiteHistories {
    async fn load(db: &mut AnyConnection, of: &SitePeriod) -> Result<Self, AdminStoreError> {
        let (site, from_ms, mut all) = (of.site.key, int(of.period.from.0)?, SiteHistories::default());
        if of.is_final || !has_histories(db, site).await? {
            return Ok(all);
        }
        all.histories = load::histories(db, site, None).await?;
        let adjustments = sqlx::query_as::<_, (String, i64, i64, String)>(
            "SELECT device, mono, color, reason FROM adjustments WHERE site = $1 AND period_ms >= $2 AND period_ms < $3 ORDER BY key",
        );
        for (device, mono, color, reason) in
            adjustments.bind(site).bind(from_ms).bind(int(of.period.to.0)?).fetch_all(&mut *db).await?
        {
            let sum = all.adjusted.entry(device).or_default();
            let reason = if sum.reason.is_empty() { reason } else { format!("{}; {reason}", sum.reason) };
            *sum = AdjustedPages {
                total: sum.total + mono + color,
                mono: sum.mono + mono,
                color: sum.color + color,
                reason,
            };
        }
        let own = sqlx::query_as::<_, (String, i64)>(
            "SELECT m.device, r.billing_meters FROM machine_meters r JOIN machine_sources m ON m.machine = r.machine
             WHERE m.site = $1 AND r.customer = $2",
        );
        all.billing_meters =
            own.bind(site).bind(of.customer_key).fetch_all(&mut *db).await?.into_iter().collect();
        let manual = sqlx::query_as(MANUAL_SQL).bind(from_ms).bind(of.site.ended_ms.unwrap_or(-1)).bind(site);
        all.manual = manual.bind(of.site.expected_until_ms()).fetch_all(&mut *db).await?;
        let since =
            sqlx::query_scalar("SELECT coalesce(min(billed_from_ms), 0) FROM sites WHERE customer = $1");
        all.customer_since_ms = since.bind(of.site.customer_key).fetch_one(db).await?;
        Ok(all)
    }

    /// Divides the row of a device with a history.
    fn divide(&mut self, mut row: UsageDbRow, of: &SitePeriod) -> Vec<UsageDbRow> {
        let mut history = self.histories.remove(&row.id).unwrap_or_default();
        let [mut start, end] = [&row.start_tally, &row.end_tally].map(|it| it.as_deref().map(tally::decode));
        let billed = row.start_typed.and_then(|typed| Some((start.take()?, typed == 1)));
        history.read.extend(start.into_iter().chain(end));
        if history.terms.0.is_empty() {
            history.terms.0.push((0, ContractState::of(row.managed)));
        }
        let from_ms = of.period.from.0.cast_signed();
        let mut since_ms = of.site.unbilled_since(from_ms);
        // A machine that came from another collector of the customer is due from then on, even if that is before this one's
        // billing began.
        if let Some(came) =
            history.placements.iter().find(|it| it.payer == GapPayer::Later && it.role == SourceRole::Holder)
            && of.site.ended_ms == Some(from_ms)
            && came.meter.at_ms > uint(self.customer_since_ms)
            && history.placements[0].role != SourceRole::Former
        {
            since_ms = since_ms.min(came.meter.at_ms.cast_signed() - 1);
        }
        let is_first_bill = billed.is_none() && of.site.ended_ms == Some(from_ms);
        let Some(mut start) = billed.or_else(|| history.start(uint(since_ms))) else { return Vec::new() };
        // Another tool has billed all pages up to an opening meter, and none after it.
        let opening =
            history.opening().filter(|opening| of.final_at.is_some() || opening.at_ms <= of.period.to.0);
        match opening {
            Some(opening) if is_first_bill => start = (opening.clone(), true),
            Some(opening) if start.0.at_ms <= opening.at_ms => {
                start = (tally::at_least(opening, &start.0), true)
            }
            Some(opening) => start.0 = tally::at_least(&start.0, opening),
            None => {}
        }
        let mut parts = match opening {
            Some(opening) if of.period.to.0 < opening.at_ms => Vec::new(),
            _ => history.parts(start.clone(), of.period, row.expected == 1),
        };
        let adjusted = self.adjusted.get(&row.id).and_then(|sum| serde_json::to_string(sum).ok());
        if adjusted.is_some() && parts.iter().all(|part| part.state != ContractState::Managed) {
            let end = parts.last().map_or(start, |last| last.end.clone());
            parts.push(UsagePart { start: end.clone(), end, state: ContractState::Managed });
        }
        let last_managed = parts.iter().rposition(|part| part.state == ContractState::Managed);
        let first_typed = history.typed.tallies.first().map(|first| first.at_ms.cast_signed());
        row.first_seen_ms = row.first_seen_ms.into_iter().chain(first_typed).min();
        row.billing_meters = self.billing_meters.get(&row.id).copied();
        let rows = parts.into_iter().enumerate().map(|(n, UsagePart { start, end, state })| UsageDbRow {
            part: n as i64,
            managed: state as i64,
            start_tally: Some(start.0.encode_to_vec()),
            end_tally: Some(end.0.encode_to_vec()),
            start_typed: Some(start.1.into()),
            end_typed: end.1.into(),
            adjusted: adjusted.clone().filter(|_| last_managed == Some(n)),
            ..row.clone()
        });
        rows.collect()
    }
}

/// Hands about `limit` rows of a site to `each`, by id from `first` on. Returns the last id if there may be more.
pub(super) async fn site_rows<E: From<AdminStoreError>>(
    db: &mut AnyConnection,
    of: &SitePeriod,
    (first, limit): (&str, i64),
    each: &mut impl FnMut(UsageDbRow) -> Result<(), E>,
) -> Result<Option<String>, E> {
    let mut histories = Box::pin(SiteHistories::load(db, of)).await?;
    let mut manual = std::mem::take(&mut histories.manual);
    manual.retain(|row| row.id.as_str() >= first);
    let mut emit = |row: UsageDbRow| match row.has_history {
        0 => each(row),
        _ => histories.divide(row, of).into_iter().try_for_each(&mut *each),
    };
    let rows = sqlx::query_as::<_, UsageDbRow>(if of.is_final { BILLS_SQL } else { USAGE_SQL });
    let mut rows = rows
        .bind(int(of.period.from.0)?)
        .bind(int(of.period.to.0)?)
        .bind(of.site.key)
        .bind(first.to_owned())
        .bind(limit);
    if !of.is_final {
        rows = rows.bind(of.site.expected_until_ms()).bind(i64::from(of.site.is_active()));
    }
    let (mut rows, mut count, mut last) = (rows.fetch(db), 0, None);
    while let Some(row) = rows.try_next().await.map_err(AdminStoreError::from)? {
        while let Some(earlier) = manual.pop_if(|manual| manual.id < row.id) {
            emit(earlier)?;
        }
        count += 1;
        last = (count == limit).then(|| row.id.clone());
        emit(row)?;
    }
    if last.is_none() {
        manual.into_iter().rev().try_for_each(emit)?;
    }
    Ok(last)
}

/// Whether any device of a site has a history.
pub(super) async fn has_histories(db: &mut AnyConnection, site: i64) -> Result<bool, sqlx::Error> {
    let any = sqlx::query("SELECT 1 FROM devices_with_history WHERE site = $1 LIMIT 1");
    Ok(any.bind(site).fetch_optional(db).await?.is_some())
}
