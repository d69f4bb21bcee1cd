//! The entries of a site's devices in one period: computed from their histories, or read from the stored bills.

use std::collections::{BTreeMap, BTreeSet};

use futures::TryStreamExt as _;
use quire_proto::id::Millis;
use sqlx::AnyConnection;

use crate::billing::calendar::SitePeriod;
use crate::billing::ledger::entries::{ClosedPeriod, EntryTiming, LedgerEntry, LedgerPeriod, LedgerSource};
use crate::billing::ledger::load;
use crate::billing::ledger::typed_chain::WithheldPages;
use crate::billing::money::Money;
use crate::billing::pages::{AdjustedPages, BillingMeters};
use crate::database::{AdminStoreError, int, uint};
use crate::equipment::terms::ContractState;
use crate::model::period::{DAY_MS, Period, TYPED_LISTING_MS};
use crate::model::tally;
use crate::store::reading_origins::of_device_sql;
use crate::store::tallies::{kept_sql, tally_sql};

/// How long the devices of a replaced collector are expected to be found by the new one.
pub(crate) const REPLACEMENT_MS: u64 = 35 * DAY_MS;

/// How a bill names a device.
#[derive(Clone, Debug, sqlx::FromRow)]
pub(crate) struct DeviceLabels {
    pub(crate) id: String,
    pub(crate) serial: Option<String>,
    pub(crate) vendor: Option<String>,
    pub(crate) model: Option<String>,
    pub(crate) name: Option<String>,
    pub(crate) location: Option<String>,
    pub(crate) asset: Option<String>,
    pub(crate) equipment_id: Option<String>,
}

/// An entry with its device.
#[derive(Debug)]
pub(crate) struct LedgerRow {
    pub(crate) labels: DeviceLabels,
    /// The number of the entry among the device's in this period.
    pub(crate) part: i64,
    pub(crate) entry: LedgerEntry,
    /// `None` in a final period.
    pub(crate) open: Option<OpenSource>,
}

/// What checks and final bills need to know about a source.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OpenSource {
    pub(crate) first_ms: Option<u64>,
    /// The time of its latest reading.
    pub(crate) read_ms: Option<i64>,
    pub(crate) has_own_meters: bool,
    pub(crate) withheld: Option<WithheldPages>,
}

#[derive(sqlx::FromRow)]
struct OpenDbRow {
    #[sqlx(flatten)]
    labels: DeviceLabels,
    managed: i64,
    first_seen_ms: Option<i64>,
    metered_at_ms: Option<i64>,
    /// When it expired or was removed; 0 if it is current.
    left_ms: i64,
    replaced_at_ms: i64,
    mark: Option<Vec<u8>>,
    mark_typed: Option<i64>,
    through_ms: Option<i64>,
    start_tally: Option<Vec<u8>>,
    end_tally: Option<Vec<u8>>,
}

/// The next `$5` devices of site `$3` from id `$4` on, with their marks if `$6` is 1. A device without one has the tally of its reading
/// at `$1`, or of its first. Readings are queried only for tallies that are not cached. The tally at `$2` is NULL for a device that was
/// first seen later.
///
/// With a bare parameter as its limit, SQLite would compile the statement again for each site.
pub(crate) const DEVICES_SQL: &str = concat!(
    "SELECT d.id, d.serial, d.vendor, d.model, coalesce(t.name, d.name) AS name, coalesce(t.location, d.location) AS location,
            coalesce(t.asset, d.asset) AS asset, e.equipment_id, coalesce(e.managed, 1) AS managed, d.first_seen_ms, d.metered_at_ms,
            d.expired_at_ms AS left_ms, CASE WHEN d.expired_at_ms > 0 THEN d.replaced_at_ms ELSE 0 END AS replaced_at_ms,
            b.tally AS mark, b.typed AS mark_typed, b.through_ms, CASE WHEN b.site IS NULL THEN coalesce(",
    kept_sql!("$1"), ", ", tally_sql!("<= $1", "DESC", "d.id", "$3"), ", ", tally_sql!("> $1", "ASC", "d.id", "$3"),
    ") END AS start_tally, coalesce(", kept_sql!("$2"), ", ", tally_sql!("<= $2", "DESC", "d.id", "$3"),
    ") AS end_tally FROM devices d
     LEFT JOIN billed b ON b.site = $3 AND b.device = d.id AND $6 = 1
     LEFT JOIN typed t ON t.site = $3 AND t.device = d.id
     LEFT JOIN equipment e ON e.site = $3 AND e.device = d.id
     WHERE d.site = $3 AND d.id >= $4 ORDER BY d.id LIMIT $5 + 0"
);

/// The same for the manual devices of site `$1`, in descending order, with their marks if `$2` is 1.
const MANUAL_SQL: &str = "SELECT m.id, m.serial, CAST(NULL AS TEXT) AS vendor, m.model, CAST(NULL AS TEXT) AS name,
        CAST(NULL AS TEXT) AS location, CAST(NULL AS TEXT) AS asset, e.equipment_id, coalesce(e.managed, 1) AS managed,
        CAST(NULL AS BIGINT) AS first_seen_ms, CAST(NULL AS BIGINT) AS metered_at_ms, m.retired_at_ms AS left_ms,
        CAST(0 AS BIGINT) AS replaced_at_ms, b.tally AS mark, b.typed AS mark_typed, b.through_ms,
        nullif(b.tally, b.tally) AS start_tally, nullif(b.tally, b.tally) AS end_tally
     FROM manual_devices m LEFT JOIN equipment e ON e.site = m.site AND e.device = m.id
     LEFT JOIN billed b ON b.site = m.site AND b.device = m.id AND $2 = 1 WHERE m.site = $1 ORDER BY m.id DESC";

/// The devices of site `$1` with their tallies around time `$2`. If `$3` is 1, those that are billed beyond it are left out.
const BOUNDARY_SQL: &str = concat!(
    "SELECT d.id, ", tally_sql!("<= $2", "DESC", "d.id", "$1"), ", ", tally_sql!("> $2", "ASC", "d.id", "$1"),
    " FROM (SELECT id FROM device_list WHERE site = $1 UNION ALL SELECT id FROM manual_devices WHERE site = $1) d
     LEFT JOIN billed b ON b.site = $1 AND b.device = d.id AND $3 = 1 WHERE coalesce(b.through_ms, 0) <= $2 OR d.id LIKE 'manual-%'"
);

/// The final periods of site `$1` in which a device has readings that are on no bill, each with the device's last tally in it. Devices
/// without a mark count from `$2` on.
const LATE_SQL: &str = concat!(
    "SELECT d.id, p.from_ms, p.until_ms, p.customer, ",
    tally_sql!("<= p.until_ms", "DESC", "d.id", "$1"),
    " FROM device_list d LEFT JOIN billed b ON b.site = $1 AND b.device = d.id
     JOIN bill_periods p ON p.site = $1 AND p.until_ms > coalesce(b.through_ms, $2)
     WHERE d.site = $1 AND p.customer IS NOT NULL AND EXISTS (SELECT 1 FROM readings WHERE ",
    of_device_sql!("$1", "d.id"),
    " AND at_ms > coalesce(b.through_ms, $2) AND at_ms > p.from_ms AND at_ms <= p.until_ms) ORDER BY p.until_ms"
);

/// The devices of site `$1` that have expired since its last bill, which ended at `$2`, or had a price on it.
const STILL_PRICED_SQL: &str =
    "SELECT d.id FROM device_list d WHERE d.site = $1 AND d.expired_at_ms > 0 AND (d.expired_at_ms > $2
     OR EXISTS (SELECT 1 FROM bill_prices b WHERE b.until_ms = $2 AND b.site = $1 AND b.device = d.id))";

/// The input of a site's entries in an open period, beside the rows of its devices.
struct SiteLedger<'a> {
    of: &'a SitePeriod,
    period: LedgerPeriod,
    /// Only the sources that have more than readings.
    sources: BTreeMap<String, LedgerSource>,
    own_meters: BTreeMap<String, i64>,
    manual: Vec<OpenDbRow>,
    /// Expired devices whose base fee is due until a user ends their contract.
    still_priced: BTreeSet<String>,
}

impl<'a> SiteLedger<'a> {
    async fn load(db: &mut AnyConnection, of: &'a SitePeriod) -> Result<Self, AdminStoreError> {
        let (site, is_next) = (of.site.key, of.site.ended_ms == Some(int(of.period.from.0)?));
        let since_ms =
            if is_next { of.site.unbilled_since().min(of.period.from.0) } else { of.period.from.0 };
        let period = LedgerPeriod {
            period: of.period,
            is_next,
            is_billed: of.final_at.is_some(),
            since_ms,
            customer_since_ms: 0,
        };
        let mut all = SiteLedger {
            of,
            period,
            sources: BTreeMap::new(),
            own_meters: BTreeMap::new(),
            manual: Vec::new(),
            still_priced: BTreeSet::new(),
        };
        let any = sqlx::query("SELECT 1 FROM devices_with_history WHERE site = $1 LIMIT 1").bind(site);
        if any.fetch_optional(&mut *db).await?.is_some() {
            all.load_records(db).await?;
        }
        for (until_ms, seller) in of.site.closed_sales().into_iter().filter(|_| is_next) {
            all.add_boundary(db, until_ms, |source| source.sales.push((until_ms, seller))).await?;
        }
        for gap in of.gaps.iter().filter(|gap| gap.from < of.period.to) {
            all.add_boundary(db, gap.from.0, |_| {}).await?;
            all.add_boundary(db, gap.to.0, |source| source.gaps.push(*gap)).await?;
        }
        if of.is_priced() {
            all.load_price_basis(db).await?;
        }
        Ok(all)
    }

    /// Loads what only prices depend on.
    async fn load_price_basis(&mut self, db: &mut AnyConnection) -> Result<(), AdminStoreError> {
        let site = &self.of.site;
        let expired = sqlx::query_scalar(STILL_PRICED_SQL).bind(site.key).bind(site.ended_ms.unwrap_or(0));
        self.still_priced = expired.fetch_all(&mut *db).await?.into_iter().collect();
        if !self.period.is_next {
            return Ok(());
        }

        let late = sqlx::query_as::<_, (String, i64, i64, i64, Vec<u8>)>(LATE_SQL);
        let late = late.bind(site.key).bind(int(self.period.since_ms)?).fetch_all(db).await?;
        for (device, from_ms, until_ms, customer, stored) in late {
            let period = Period { from: Millis(uint(from_ms)), to: Millis(uint(until_ms)) };
            let source = self.sources.entry(device).or_default();
            source.history.read.push(tally::decode(&stored));
            source.late.push(ClosedPeriod { period, customer });
        }
        Ok(())
    }

    /// Loads what users have entered, and the placements.
    async fn load_records(&mut self, db: &mut AnyConnection) -> Result<(), AdminStoreError> {
        let (site, Period { from, to }) = (self.of.site.key, self.of.period);
        for (device, history) in load::histories(db, site, None).await? {
            self.sources.entry(device).or_default().history = history;
        }
        let adjustments = sqlx::query_as::<_, (String, i64, i64, i64, String)>(
            "SELECT device, mono, color, amount, reason FROM adjustments WHERE site = $1 AND period_ms >= $2 AND period_ms < $3 ORDER BY key",
        );
        for (device, mono, color, amount, reason) in
            adjustments.bind(site).bind(int(from.0)?).bind(int(to.0)?).fetch_all(&mut *db).await?
        {
            let sum = self.sources.entry(device).or_default().adjusted.get_or_insert_default();
            let reason = if sum.reason.is_empty() { reason } else { format!("{}; {reason}", sum.reason) };
            *sum = AdjustedPages {
                total: sum.total + mono + color,
                mono: sum.mono + mono,
                color: sum.color + color,
                amount: Some(sum.amount.unwrap_or_default().plus(Money(amount))).filter(|sum| sum.0 != 0),
                reason,
            };
        }
        let own = sqlx::query_as::<_, (String, i64)>(
            "SELECT m.device, r.billing_meters FROM machine_meters r JOIN machine_sources m ON m.machine = r.machine
             WHERE m.site = $1 AND r.customer = $2",
        );
        self.own_meters =
            own.bind(site).bind(self.of.customer_key).fetch_all(&mut *db).await?.into_iter().collect();
        self.manual = sqlx::query_as(MANUAL_SQL)
            .bind(site)
            .bind(i64::from(self.period.is_next))
            .fetch_all(&mut *db)
            .await?;
        let since =
            sqlx::query_scalar("SELECT coalesce(min(billed_from_ms), 0) FROM sites WHERE customer = $1");
        self.period.customer_since_ms = uint(since.bind(self.of.site.customer_key).fetch_one(db).await?);
        Ok(())
    }

    /// Adds the readings around a time to the sources that it concerns, and hands those to `each`.
    async fn add_boundary(
        &mut self,
        db: &mut AnyConnection,
        at_ms: u64,
        each: impl Fn(&mut LedgerSource),
    ) -> Result<(), AdminStoreError> {
        let rows = sqlx::query_as::<_, (String, Option<Vec<u8>>, Option<Vec<u8>>)>(BOUNDARY_SQL)
            .bind(self.of.site.key);
        for (device, before, after) in
            rows.bind(int(at_ms)?).bind(i64::from(self.period.is_next)).fetch_all(db).await?
        {
            let source = self.sources.entry(device).or_default();
            source.history.read.extend(before.iter().chain(&after).map(|stored| tally::decode(stored)));
            each(source);
        }
        Ok(())
    }

    /// Whether a device is listed even without pages: it has a reading that is not billed, or its site should have read it, or users
    /// type its meters, or it has a base fee.
    fn is_expected(&self, row: &OpenDbRow, source: &LedgerSource) -> bool {
        let (from_ms, left_ms) = (self.of.period.from.0, uint(row.left_ms));
        let more_ms = if row.replaced_at_ms == row.left_ms { REPLACEMENT_MS } else { 0 };
        let is_typed = row.metered_at_ms.is_some()
            && source
                .history
                .typed
                .tallies
                .last()
                .is_some_and(|last| last.at_ms + TYPED_LISTING_MS > from_ms);
        row.metered_at_ms
            .is_some_and(|read_ms| uint(read_ms) > row.through_ms.map_or(self.period.since_ms, uint))
            || self.of.site.revoked_at_ms.is_none_or(|revoked_ms| uint(revoked_ms) > from_ms)
                && (left_ms == 0
                    || left_ms.saturating_add(more_ms) > from_ms
                    || is_typed
                    || self.still_priced.contains(&row.labels.id))
    }

    fn rows(&mut self, row: OpenDbRow) -> impl Iterator<Item = LedgerRow> + use<> {
        let mut source = self.sources.remove(&row.labels.id).unwrap_or_default();
        let own_meters = self.own_meters.get(&row.labels.id).copied();
        source.is_expected = self.is_expected(&row, &source);
        source.meters = own_meters.map_or(self.of.meters, BillingMeters::from);
        source.mark = row.mark.map(|mark| (tally::decode(&mark), row.mark_typed == Some(1)));
        let history = &mut source.history;
        let [mut start, mut end] =
            [row.start_tally, row.end_tally].map(|stored| stored.as_deref().map(tally::decode));
        // A reading that was moved back after a wrong clock has its first time in its tally.
        if let Some(end) = &mut end {
            end.at_ms = end.at_ms.min(self.of.period.to.0);
            start.iter_mut().for_each(|start| start.at_ms = start.at_ms.min(end.at_ms));
        }
        history.read.extend(start.into_iter().chain(end));
        if history.terms.0.is_empty() {
            history.terms.0.push((0, ContractState::of(row.managed)));
        }
        let open = Some(OpenSource {
            first_ms: row
                .first_seen_ms
                .map(uint)
                .into_iter()
                .chain(history.typed.tallies.first().map(|first| first.at_ms))
                .min(),
            read_ms: row.metered_at_ms,
            has_own_meters: own_meters.is_some(),
            withheld: history.typed.withheld,
        });
        let (mut entries, labels) = (source.entries(&self.period), row.labels);
        entries.retain(|entry| entry.late_customer == self.of.late_customer());
        let labels = std::iter::repeat_n(labels, entries.len());
        (0..).zip(entries).zip(labels).map(move |((part, entry), labels)| LedgerRow {
            labels,
            part,
            entry,
            open,
        })
    }
}

#[derive(sqlx::FromRow)]
struct FinalDbRow {
    #[sqlx(flatten)]
    labels: DeviceLabels,
    present_equipment_id: Option<String>,
    managed: i64,
    start_tally: Vec<u8>,
    end_tally: Vec<u8>,
    start_typed: i64,
    end_typed: i64,
    part: i64,
    billing_meters: i64,
    unclassified_before: i64,
    adjusted: Option<String>,
}

/// The next `$5` lines of site `$3` from id `$4` on, in the period that ends at `$2`. `$1` is their `late_customer`.
const BILLS_SQL: &str = "SELECT b.device AS id, b.serial, b.vendor, b.model, b.name, b.location, b.asset, b.equipment_id,
        e.equipment_id AS present_equipment_id, coalesce(b.managed, e.managed, 1) AS managed, b.start_typed, b.end_typed,
        b.start_tally, b.end_tally, b.part, b.billing_meters, b.unclassified_before, b.adjusted
     FROM bills b LEFT JOIN equipment e ON e.site = $3 AND e.device = b.device
     WHERE b.until_ms = $2 AND b.site = $3 AND b.device >= $4 AND b.late_customer = $1 ORDER BY b.device, b.part LIMIT $5";

impl FinalDbRow {
    fn row(self, of: &SitePeriod) -> LedgerRow {
        let entry = LedgerEntry {
            start: (tally::decode(&self.start_tally), self.start_typed == 1),
            end: (tally::decode(&self.end_tally), self.end_typed == 1),
            span: Period { to: of.period.from, ..of.period },
            state: ContractState::of(self.managed),
            late_customer: of.late_customer(),
            meters: self.billing_meters.into(),
            unclassified_before: self.unclassified_before,
            adjusted: self.adjusted.and_then(|json| serde_json::from_str(&json).ok()),
            timing: EntryTiming::default(),
        };
        LedgerRow { labels: self.labels, part: self.part, entry, open: None }
    }
}

/// Hands the rows of about `limit` devices of a site to `each`, by id from `first` on. Returns the last id if there may be more.
pub(crate) async fn site_rows<E: From<AdminStoreError>>(
    db: &mut AnyConnection,
    of: &SitePeriod,
    (first, limit): (&str, i64),
    each: &mut impl FnMut(LedgerRow) -> Result<(), E>,
) -> Result<Option<String>, E> {
    let failed = |error: sqlx::Error| E::from(error.into());
    let (site, until_ms, mut former_ids) = (of.site.key, int(of.period.to.0)?, None);
    if of.is_sold() {
        let ids = sqlx::query_as(
            "SELECT device, equipment_id FROM former_equipment_ids WHERE site = $1 AND customer = $2",
        );
        let ids: Vec<(String, String)> =
            ids.bind(site).bind(of.customer_key).fetch_all(&mut *db).await.map_err(failed)?;
        former_ids = Some(BTreeMap::from_iter(ids));
    }
    let equipment_id = |device: &str, present: Option<String>| {
        former_ids.as_ref().map_or(present, |ids| ids.get(device).cloned())
    };
    let (mut count, mut last) = (0, None);
    if of.is_final {
        let rows =
            sqlx::query_as::<_, FinalDbRow>(BILLS_SQL).bind(of.late_customer().unwrap_or(0)).bind(until_ms);
        let mut rows = rows.bind(site).bind(first.to_owned()).bind(limit).fetch(db);
        while let Some(mut row) = rows.try_next().await.map_err(failed)? {
            count += 1;
            last = (count == limit).then(|| row.labels.id.clone());
            if row.labels.equipment_id.is_none() {
                row.labels.equipment_id = equipment_id(&row.labels.id, row.present_equipment_id.take());
            }
            each(row.row(of))?;
        }
        return Ok(last);
    }
    let mut ledger = Box::pin(SiteLedger::load(db, of)).await?;
    let mut manual = std::mem::take(&mut ledger.manual);
    manual.retain(|row| row.labels.id.as_str() >= first);
    let rows = sqlx::query_as::<_, OpenDbRow>(DEVICES_SQL)
        .bind(int(ledger.period.since_ms)?)
        .bind(until_ms)
        .bind(site);
    let mut rows = rows.bind(first.to_owned()).bind(limit).bind(i64::from(ledger.period.is_next)).fetch(db);
    let mut emit = |mut row: OpenDbRow| {
        row.labels.equipment_id = equipment_id(&row.labels.id, row.labels.equipment_id.take());
        ledger.rows(row).try_for_each(&mut *each)
    };
    while let Some(row) = rows.try_next().await.map_err(failed)? {
        while let Some(earlier) = manual.pop_if(|manual| manual.labels.id < row.labels.id) {
            emit(earlier)?;
        }
        count += 1;
        last = (count == limit).then(|| row.labels.id.clone());
        emit(row)?;
    }
    if last.is_none() {
        manual.into_iter().rev().try_for_each(emit)?;
    }
    Ok(last)
}

/// All rows of a period.
pub(crate) async fn all_rows(
    db: &mut AnyConnection,
    of: &SitePeriod,
) -> Result<Vec<LedgerRow>, AdminStoreError> {
    let mut rows = Vec::new();
    let mut keep = |row| {
        rows.push(row);
        Ok::<(), AdminStoreError>(())
    };
    site_rows(db, of, ("", i64::MAX), &mut keep).await?;
    Ok(rows)
}

/// The sold sites, with their sellers, that may have readings from before the sale which are on no bill.
pub(crate) async fn late_candidates(db: &mut AnyConnection) -> Result<Vec<(i64, i64)>, sqlx::Error> {
    let candidates = sqlx::query_as(concat!(
        "SELECT DISTINCT m.site, m.customer FROM site_moves m JOIN sites s ON s.key = m.site WHERE m.until_ms <= s.ended_ms AND EXISTS
            (SELECT 1 FROM device_list d LEFT JOIN billed b ON b.site = d.site AND b.device = d.id
             WHERE d.site = m.site AND coalesce(b.through_ms, 0) <= m.until_ms AND EXISTS (SELECT 1 FROM readings r
                 WHERE ",
        of_device_sql!("d.site", "d.id"),
        " AND r.at_ms > coalesce(b.through_ms, 0) AND r.at_ms <= m.until_ms))",
    ));
    candidates.fetch_all(db).await
}
