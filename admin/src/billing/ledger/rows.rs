//! The entries of a site's devices in one period: computed from their histories, or read from the stored bills.

use std::collections::{BTreeMap, BTreeSet};

use futures::TryStreamExt as _;
use quire_proto::id::Millis;
use sqlx::AnyConnection;

use crate::billing::calendar::SitePeriod;
use crate::billing::ledger::entries::{ClosedPeriod, EntryTiming, LedgerEntry, LedgerPeriod, LedgerSource};
use crate::billing::ledger::load;
use crate::billing::ledger::typed_chain::{LedgerMeter, WithheldPages};
use crate::billing::money::Money;
use crate::billing::pages::{AdjustedPages, BillingMeters};
use crate::database::{AdminStoreError, int, uint};
use crate::equipment::terms::ContractState;
use crate::model::period::{DAY_MS, Period, TYPED_LISTING_MS};
use crate::model::{CustomerKey, SiteKey, tally};
use crate::store::reading_origins::of_device_sql;
use crate::store::tallies::{kept_sql, tally_sql};

/// How long the devices of a replaced collector are expected to be found by the new one.
const REPLACEMENT_MS: u64 = 35 * DAY_MS;

/// The condition that the row `l` of `device_list` is expected on the bill of the open period, which begins at the expression `from`.
pub(crate) fn expected_sql(from: &str) -> String {
    format!(
        "(l.expired_at_ms = 0 OR l.expired_at_ms > {from}
          OR l.expired_at_ms > {from} - {REPLACEMENT_MS}
              AND EXISTS (SELECT 1 FROM devices r WHERE r.site = l.site AND r.id = l.id AND r.replaced_at_ms = l.expired_at_ms)
          OR EXISTS (SELECT 1 FROM bill_prices b WHERE b.until_ms = {from} AND b.site = l.site AND b.device = l.id)
          OR EXISTS (SELECT 1 FROM typed_meters y WHERE y.site = l.site AND y.device = l.id AND y.at_ms > {from} - {TYPED_LISTING_MS}))"
    )
}

/// A page of a site's devices, ordered by id.
#[derive(Clone, Copy)]
pub(crate) struct DeviceRange<'a> {
    /// The lowest id that is included.
    pub(crate) first_id: &'a str,
    /// The number of reported devices in an open period, and of lines in a final one.
    pub(crate) limit: i64,
}

impl DeviceRange<'static> {
    pub(crate) const ALL: Self = DeviceRange { first_id: "", limit: i64::MAX };
}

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
    /// When it was first seen, or its first typed meter if that is earlier.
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

/// Like [`DEVICES_SQL`], for the manual devices of site `$1`. They are in descending order, with their marks if `$2`
/// is 1.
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

/// The input for a site's entries in an open period, apart from the rows of its devices.
struct SiteLedger<'a> {
    site_period: &'a SitePeriod,
    period: LedgerPeriod,
    /// Only the sources that need more input than their row has.
    sources: BTreeMap<String, LedgerSource>,
    own_meters: BTreeMap<String, i64>,
    manual: Vec<OpenDbRow>,
    /// Expired devices whose base fee is due until a user ends their contract.
    still_priced: BTreeSet<String>,
}

impl<'a> SiteLedger<'a> {
    async fn load(db: &mut AnyConnection, site_period: &'a SitePeriod) -> Result<Self, AdminStoreError> {
        let is_next = site_period.site.ended_ms == Some(int(site_period.period.from.0)?);
        let since_ms = if is_next {
            site_period.site.unbilled_since().min(site_period.period.from.0)
        } else {
            site_period.period.from.0
        };
        let period = LedgerPeriod {
            period: site_period.period,
            is_next,
            is_billed: site_period.final_at.is_some(),
            since_ms,
            customer_since_ms: 0,
        };
        let mut ledger = SiteLedger {
            site_period,
            period,
            sources: BTreeMap::new(),
            own_meters: BTreeMap::new(),
            manual: Vec::new(),
            still_priced: BTreeSet::new(),
        };

        let with_history = sqlx::query("SELECT 1 FROM devices_with_history WHERE site = $1 LIMIT 1")
            .bind(site_period.site.key);
        if with_history.fetch_optional(&mut *db).await?.is_some() {
            ledger.load_records(db).await?;
        }

        if is_next {
            for sale in site_period.site.closed_sales() {
                ledger.add_boundary(db, sale.at_ms, |source| source.sales.push(sale)).await?;
            }
        }
        for gap in site_period.gaps.iter().filter(|gap| gap.from < site_period.period.to) {
            ledger.add_boundary(db, gap.from.0, |_| {}).await?;
            ledger.add_boundary(db, gap.to.0, |source| source.gaps.push(*gap)).await?;
        }

        if site_period.is_priced() {
            ledger.load_price_basis(db).await?;
        }
        Ok(ledger)
    }

    /// Loads the input that only prices need.
    async fn load_price_basis(&mut self, db: &mut AnyConnection) -> Result<(), AdminStoreError> {
        let site = &self.site_period.site;
        let expired = sqlx::query_scalar(STILL_PRICED_SQL).bind(site.key).bind(site.ended_ms.unwrap_or(0));
        self.still_priced = expired.fetch_all(&mut *db).await?.into_iter().collect();
        if !self.period.is_next {
            return Ok(());
        }

        let late = sqlx::query_as::<_, (String, i64, i64, CustomerKey, Vec<u8>)>(LATE_SQL);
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
        let site = self.site_period.site.key;
        let Period { from, to } = self.site_period.period;

        for (device, history) in load::histories(db, site, None).await? {
            self.sources.entry(device).or_default().history = history;
        }

        let adjustments = sqlx::query_as::<_, (String, i64, i64, i64, String)>(
            "SELECT device, mono, color, amount, reason FROM adjustments WHERE site = $1 AND period_ms >= $2 AND period_ms < $3 ORDER BY key",
        );
        let adjustments =
            adjustments.bind(site).bind(int(from.0)?).bind(int(to.0)?).fetch_all(&mut *db).await?;
        for (device, mono, color, amount, reason) in adjustments {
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
        self.own_meters = own
            .bind(site)
            .bind(self.site_period.customer_key)
            .fetch_all(&mut *db)
            .await?
            .into_iter()
            .collect();

        self.manual = sqlx::query_as(MANUAL_SQL)
            .bind(site)
            .bind(i64::from(self.period.is_next))
            .fetch_all(&mut *db)
            .await?;

        let since =
            sqlx::query_scalar("SELECT coalesce(min(billed_from_ms), 0) FROM sites WHERE customer = $1");
        self.period.customer_since_ms =
            uint(since.bind(self.site_period.site.customer_key).fetch_one(db).await?);
        Ok(())
    }

    /// Adds the readings around a time to the sources that it concerns, and calls `each` for those sources.
    async fn add_boundary(
        &mut self,
        db: &mut AnyConnection,
        at_ms: u64,
        each: impl Fn(&mut LedgerSource),
    ) -> Result<(), AdminStoreError> {
        let rows = sqlx::query_as::<_, (String, Option<Vec<u8>>, Option<Vec<u8>>)>(BOUNDARY_SQL)
            .bind(self.site_period.site.key);
        let rows = rows.bind(int(at_ms)?).bind(i64::from(self.period.is_next)).fetch_all(db).await?;

        for (device, before, after) in rows {
            let source = self.sources.entry(device).or_default();
            source.history.read.extend(before.iter().chain(&after).map(|stored| tally::decode(stored)));
            each(source);
        }
        Ok(())
    }

    /// Whether a device is listed even without pages: it has a reading that is not billed, or its site should have read it, or users
    /// type its meters, or it has a base fee.
    fn is_expected(&self, row: &OpenDbRow, source: &LedgerSource) -> bool {
        let from_ms = self.site_period.period.from.0;
        let billed_through_ms = row.through_ms.map_or(self.period.since_ms, uint);
        if row.metered_at_ms.is_some_and(|read_ms| uint(read_ms) > billed_through_ms) {
            return true;
        }
        if self.site_period.site.revoked_at_ms.is_some_and(|revoked_ms| uint(revoked_ms) <= from_ms) {
            return false;
        }

        let left_ms = uint(row.left_ms);
        let grace_ms = if row.replaced_at_ms == row.left_ms { REPLACEMENT_MS } else { 0 };
        let should_be_read = left_ms == 0 || left_ms.saturating_add(grace_ms) > from_ms;
        let last_typed = source.history.typed.tallies.last();
        let is_typed = row.metered_at_ms.is_some()
            && last_typed.is_some_and(|last| last.at_ms + TYPED_LISTING_MS > from_ms);

        should_be_read || is_typed || self.still_priced.contains(&row.labels.id)
    }

    fn rows(&mut self, row: OpenDbRow) -> impl Iterator<Item = LedgerRow> + use<> {
        let mut source = self.sources.remove(&row.labels.id).unwrap_or_default();
        let own_meters = self.own_meters.get(&row.labels.id).copied();
        source.is_expected = self.is_expected(&row, &source);
        source.meters = own_meters.map_or(self.site_period.meters, BillingMeters::from);
        source.mark = row.mark.map(|mark| LedgerMeter::decode(&mark, row.mark_typed == Some(1)));

        let mut start = row.start_tally.as_deref().map(tally::decode);
        let mut end = row.end_tally.as_deref().map(tally::decode);
        // A reading that was moved back after a wrong clock still has its original time in its tally.
        if let Some(end) = &mut end {
            end.at_ms = end.at_ms.min(self.site_period.period.to.0);
            if let Some(start) = &mut start {
                start.at_ms = start.at_ms.min(end.at_ms);
            }
        }

        let history = &mut source.history;
        history.read.extend(start.into_iter().chain(end));
        if history.terms.0.is_empty() {
            history.terms.0.push((0, ContractState::of(row.managed)));
        }

        let first_typed_ms = history.typed.tallies.first().map(|first| first.at_ms);
        let open = Some(OpenSource {
            first_ms: row.first_seen_ms.map(uint).into_iter().chain(first_typed_ms).min(),
            read_ms: row.metered_at_ms,
            // A user who divides pages has not thereby decided how large ones count.
            has_own_meters: own_meters.is_some() && source.meters.unclassified_color_percent.is_none(),
            withheld: history.typed.withheld,
        });

        let mut entries = source.entries(&self.period);
        entries.retain(|entry| entry.late_customer == self.site_period.late_customer());
        let labels = std::iter::repeat_n(row.labels, entries.len());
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
    fn into_row(self, site_period: &SitePeriod) -> LedgerRow {
        let entry = LedgerEntry {
            start: LedgerMeter::decode(&self.start_tally, self.start_typed == 1),
            end: LedgerMeter::decode(&self.end_tally, self.end_typed == 1),
            span: Period { to: site_period.period.from, ..site_period.period },
            state: ContractState::of(self.managed),
            late_customer: site_period.late_customer(),
            meters: self.billing_meters.into(),
            unclassified_before: self.unclassified_before,
            adjusted: self.adjusted.and_then(|json| serde_json::from_str(&json).ok()),
            timing: EntryTiming::default(),
        };
        LedgerRow { labels: self.labels, part: self.part, entry, open: None }
    }
}

/// The equipment IDs that a period's customer gave to the devices of a site that it has since sold. `None` if it still has the site.
struct SellerEquipmentIds(Option<BTreeMap<String, String>>);

impl SellerEquipmentIds {
    async fn load(db: &mut AnyConnection, site_period: &SitePeriod) -> Result<Self, AdminStoreError> {
        if !site_period.is_sold() {
            return Ok(SellerEquipmentIds(None));
        }

        let ids = sqlx::query_as(
            "SELECT device, equipment_id FROM former_equipment_ids WHERE site = $1 AND customer = $2",
        );
        let ids: Vec<(String, String)> =
            ids.bind(site_period.site.key).bind(site_period.customer_key).fetch_all(db).await?;
        Ok(SellerEquipmentIds(Some(BTreeMap::from_iter(ids))))
    }

    /// A device's equipment ID on this customer's bill, given the `present` one.
    fn resolve(&self, device: &str, present: Option<String>) -> Option<String> {
        match &self.0 {
            Some(ids) => ids.get(device).cloned(),
            None => present,
        }
    }
}

/// Passes the rows of a range of a site's devices to `each`, ordered by id. Returns the last id if there may be more.
pub(crate) async fn site_rows<E: From<AdminStoreError>>(
    db: &mut AnyConnection,
    site_period: &SitePeriod,
    range: DeviceRange<'_>,
    each: &mut impl FnMut(LedgerRow) -> Result<(), E>,
) -> Result<Option<String>, E> {
    let seller_ids = SellerEquipmentIds::load(db, site_period).await?;

    if site_period.is_final {
        final_rows(db, site_period, range, &seller_ids, each).await
    } else {
        open_rows(db, site_period, range, &seller_ids, each).await
    }
}

/// [`site_rows`] for a final period: reads the stored lines.
async fn final_rows<E: From<AdminStoreError>>(
    db: &mut AnyConnection,
    site_period: &SitePeriod,
    range: DeviceRange<'_>,
    seller_ids: &SellerEquipmentIds,
    each: &mut impl FnMut(LedgerRow) -> Result<(), E>,
) -> Result<Option<String>, E> {
    let until_ms = int(site_period.period.to.0)?;
    let rows = sqlx::query_as::<_, FinalDbRow>(BILLS_SQL)
        .bind(site_period.late_customer().unwrap_or(CustomerKey::NONE))
        .bind(until_ms);
    let mut rows =
        rows.bind(site_period.site.key).bind(range.first_id.to_owned()).bind(range.limit).fetch(db);

    let mut count = 0;
    let mut last_id = None;
    while let Some(mut row) = rows.try_next().await.map_err(AdminStoreError::from)? {
        count += 1;
        last_id = (count == range.limit).then(|| row.labels.id.clone());

        if row.labels.equipment_id.is_none() {
            row.labels.equipment_id = seller_ids.resolve(&row.labels.id, row.present_equipment_id.take());
        }
        each(row.into_row(site_period))?;
    }
    Ok(last_id)
}

/// [`site_rows`] for an open period: computes the entries, and merges the manual devices into the reported ones by id.
async fn open_rows<E: From<AdminStoreError>>(
    db: &mut AnyConnection,
    site_period: &SitePeriod,
    range: DeviceRange<'_>,
    seller_ids: &SellerEquipmentIds,
    each: &mut impl FnMut(LedgerRow) -> Result<(), E>,
) -> Result<Option<String>, E> {
    let until_ms = int(site_period.period.to.0)?;
    let mut ledger = Box::pin(SiteLedger::load(db, site_period)).await?;
    let mut manual = std::mem::take(&mut ledger.manual);
    manual.retain(|row| row.labels.id.as_str() >= range.first_id);

    let rows = sqlx::query_as::<_, OpenDbRow>(DEVICES_SQL)
        .bind(int(ledger.period.since_ms)?)
        .bind(until_ms)
        .bind(site_period.site.key);
    let mut rows = rows
        .bind(range.first_id.to_owned())
        .bind(range.limit)
        .bind(i64::from(ledger.period.is_next))
        .fetch(db);
    let mut emit = |mut row: OpenDbRow| {
        row.labels.equipment_id = seller_ids.resolve(&row.labels.id, row.labels.equipment_id.take());
        ledger.rows(row).try_for_each(&mut *each)
    };

    let mut count = 0;
    let mut last_id = None;
    while let Some(row) = rows.try_next().await.map_err(AdminStoreError::from)? {
        while let Some(earlier) = manual.pop_if(|manual| manual.labels.id < row.labels.id) {
            emit(earlier)?;
        }
        count += 1;
        last_id = (count == range.limit).then(|| row.labels.id.clone());
        emit(row)?;
    }

    if last_id.is_none() {
        manual.into_iter().rev().try_for_each(emit)?;
    }
    Ok(last_id)
}

/// All rows of a period.
pub(crate) async fn all_rows(
    db: &mut AnyConnection,
    site_period: &SitePeriod,
) -> Result<Vec<LedgerRow>, AdminStoreError> {
    let mut rows = Vec::new();
    let mut keep = |row| {
        rows.push(row);
        Ok::<(), AdminStoreError>(())
    };

    site_rows(db, site_period, DeviceRange::ALL, &mut keep).await?;
    Ok(rows)
}

/// The sold sites, with their sellers, that may have readings from before the sale which are on no bill.
pub(crate) async fn late_candidates(
    db: &mut AnyConnection,
) -> Result<Vec<(SiteKey, CustomerKey)>, sqlx::Error> {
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
