//! Queries for devices with their latest reading.

use anyhow::Context as _;
use futures::TryStreamExt as _;
use quire_coordinator::metering::meters;
use quire_proto::id::Millis;
use quire_proto::reading::Status;
use quire_proto::store::Meter;
use serde_json::{Map, Value, json};

use crate::clock;
use crate::database::{AdminStoreError, fold_case, strip_nul, uint};
use crate::list::ListPage;
use crate::model::device::{decode_reading, new_after, silent_before};
use crate::model::{DeviceLine, SiteKey, format_time, tally};
use crate::store::device_query::{DeviceQuery, DeviceSql};
use crate::store::sites::CURRENT_SITES_SQL;
use crate::store::{AdminStore, ListScope};

#[derive(sqlx::FromRow)]
struct DeviceDbRow {
    key: SiteKey,
    site: String,
    id: String,
    zone: String,
    address: String,
    node: String,
    first_seen_ms: i64,
    metered_at_ms: i64,
    /// 0 while the device is listed.
    expired_at_ms: i64,
    /// The status in the reading, unless the site has reported a newer one.
    status: Option<String>,
    successor: Option<String>,
    succeeded_at_ms: Option<i64>,
    now_at: Option<String>,
    address_taken: Option<String>,
    reading: Vec<u8>,
    meters: Vec<u8>,
    typed_name: Option<String>,
    typed_location: Option<String>,
    typed_asset: Option<String>,
    customer: String,
    managed: i64,
    revoked_at_ms: Option<i64>,
    equipment_id: Option<String>,
}

/// Counters that continue across resets, in the JSON form that the nodes print.
fn meters_json<'m>(meters: impl Iterator<Item = &'m Meter>) -> Map<String, Value> {
    let to_json = |meter: &Meter| {
        let since = Millis(meter.since_ms).rfc3339();
        let used = meters::usage(meter);
        json!({ "epoch": meter.epoch, "since": since, "wraps": meter.wraps, "used": used })
    };
    meters.map(|meter| (meter.field.clone(), to_json(meter))).collect()
}

fn device_line(row: DeviceDbRow, now: Millis) -> DeviceLine {
    let meters = tally::decode_meters(&row.meters);
    let restarted = meters.iter().filter(|meter| meter.epoch > 1 || meter.wraps > 0);

    let is_offline = row.status.as_deref() == Some(Status::Offline.word());
    let is_unheard = is_offline || row.metered_at_ms < silent_before(now);
    let is_expected = row.revoked_at_ms.is_none() && row.successor.is_none() && row.now_at.is_none();
    let silent = is_expected && is_unheard;
    let addresses = if row.address.is_empty() { Vec::new() } else { vec![row.address.clone()] };

    // Values that an operator typed in override those of the reading.
    let mut reading = decode_reading(&row.reading);
    let facts = &mut *reading.facts;
    let typed = [
        ("name", row.typed_name, &mut facts.name),
        ("location", row.typed_location, &mut facts.location),
        ("asset", row.typed_asset, &mut facts.asset),
    ];
    for (field, value, fact) in typed {
        if value.is_some() {
            *fact = value;
            reading.sources.insert(field.to_owned(), "operator".to_owned());
        }
    }

    let facts = reading.facts.into_inner();
    let (others, extra_counters) = quire_proto::reading::split_extra_counters(reading.others);
    DeviceLine {
        id: row.id,
        addresses,
        address: row.address,
        zone: row.zone,
        node: row.node,
        via: reading.via,
        vendor: facts.vendor,
        model: facts.model,
        serial: facts.serial,
        mac: facts.mac.map(|mac| mac.to_string()),
        name: facts.name,
        location: facts.location,
        firmware: facts.firmware,
        asset: facts.asset,
        status: row.status.as_deref().and_then(Status::from_word),
        conditions: reading.conditions,
        display: reading.display,
        counters: reading.counters,
        supplies: reading.supplies,
        counter_epochs: meters_json(restarted),
        meters: meters_json(meters.iter()),
        sources: reading.sources.into_inner(),
        others,
        extra_counters,
        first_seen: format_time(row.first_seen_ms),
        last_seen: format_time(row.metered_at_ms),
        metered_at: format_time(row.metered_at_ms),
        expired_at: (row.expired_at_ms > 0).then(|| format_time(row.expired_at_ms)),
        replaced_by: row.successor,
        replaced_at: row.succeeded_at_ms.map(format_time),
        has_moved: row.now_at.is_some(),
        whereabouts: row.now_at.or(row.address_taken),
        customer: row.customer,
        managed: row.managed != 0,
        equipment_id: row.equipment_id,
        silent,
        is_unpolled: row.status.as_deref() == Some(Status::Unknown.word())
            && reading.status != Some(Status::Unknown),
        new: row.first_seen_ms > new_after(now),
        site: row.site,
        key: row.key,
    }
}

/// Limit on the makes that the filter offers.
const MAX_MAKES: i64 = 200;

/// The makes in scope. The query skips from one make to the next in the index, so it does not read every device.
const MAKES_SQL: &str = "SELECT m.make FROM (
        WITH RECURSIVE makes (make) AS (
            SELECT min(make) FROM device_list
            UNION ALL
            SELECT (SELECT min(x.make) FROM device_list x WHERE x.make > makes.make) FROM makes WHERE make IS NOT NULL)
        SELECT make FROM makes WHERE make IS NOT NULL) m
    WHERE (SELECT x.site FROM device_list x WHERE x.make = m.make
           AND x.site IN (SELECT key FROM sites WHERE $1 IS NULL OR key = $1) ORDER BY x.site LIMIT 1) IS NOT NULL
    ORDER BY lower(m.make) LIMIT $2";

impl AdminStore {
    /// Devices with their latest reading.
    pub async fn devices(&self, query: &DeviceQuery) -> Result<Vec<DeviceLine>, AdminStoreError> {
        let now = clock::now();
        let (sql, conditions) = DeviceSql::new(query, self, now).list(false);
        let rows: Vec<DeviceDbRow> = conditions.query(self.scoped(sql)).fetch_all(&self.read).await?;
        Ok(rows.into_iter().map(|row| device_line(row, now)).collect())
    }

    /// The page of a query, and the total number of devices that it matches. An offset past the last device moves to
    /// the last page, because devices may have left the list since a link was made.
    pub async fn device_page(
        &self,
        query: &mut DeviceQuery,
    ) -> Result<(Vec<DeviceLine>, u64), AdminStoreError> {
        let (lines, total) = tokio::try_join!(self.devices(query), self.count_devices(query))?;
        if !lines.is_empty() || query.offset == 0 {
            return Ok((lines, total));
        }

        query.offset = ListPage { limit: query.limit, offset: query.offset }.within(total).offset;
        Ok((self.devices(query).await?, total))
    }

    /// How many devices a query matches, without its limit.
    pub async fn count_devices(&self, query: &DeviceQuery) -> Result<u64, AdminStoreError> {
        let (sql, conditions) = if query.all || query.is_narrowed() {
            DeviceSql::new(query, self, clock::now()).count()
        } else {
            let mut conditions = ListScope::new(self, query.site.as_deref()).conditions("s.key", "1");
            conditions.and_if("s.customer = ?", query.customer);
            let sum = "SELECT CAST(coalesce(sum(s.device_count), 0) AS BIGINT) FROM sites s";
            (format!("{sum} WHERE {CURRENT_SITES_SQL} AND {}", conditions.sql()), conditions)
        };

        let (count,) = conditions.query(self.scoped(sql)).fetch_one(&self.read).await?;
        Ok(uint(count))
    }

    /// Passes every device of a query to `each`, ignoring its limit, from one snapshot and without holding them all in
    /// memory.
    pub async fn each_device(
        &self,
        query: &DeviceQuery,
        mut each: impl FnMut(&DeviceLine) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let now = clock::now();
        let (sql, conditions) = DeviceSql::new(query, self, now).list(true);
        let mut rows = conditions.query(self.scoped(sql)).fetch(&self.read);
        while let Some(row) = rows.try_next().await.context("read devices")? {
            each(&device_line(row, now))?;
        }
        Ok(())
    }

    /// The makes of the devices in scope, or of one site's.
    pub async fn device_makes(&self, site: Option<SiteKey>) -> Result<Vec<String>, AdminStoreError> {
        let query = sqlx::query_scalar(self.scoped(MAKES_SQL)).bind(site).bind(MAX_MAKES);
        let mut makes: Vec<String> = query.fetch_all(&self.read).await?;
        makes.dedup_by(|one, other| one.eq_ignore_ascii_case(other));
        Ok(makes)
    }

    /// The device of a site that took over the readings of the one that had this id.
    pub async fn merged_into(&self, site: &str, id: &str) -> Result<Option<String>, AdminStoreError> {
        let query = sqlx::query_scalar(self.scoped(
            "SELECT b.device FROM became b JOIN sites s ON s.key = b.site
             WHERE s.folded = $1 AND b.id = $2 ORDER BY b.site DESC LIMIT 1",
        ));
        Ok(query.bind(fold_case(site)).bind(strip_nul(id)).fetch_optional(&self.read).await?)
    }
}
