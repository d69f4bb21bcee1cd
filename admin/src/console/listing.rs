//! Listings of sites, links and devices: the lines that the command line, the API and the pages show.
//!
//! The JSON keys are those of `docs/api.md`. This module only reads. An unknown value is left out, never
//! guessed or set to zero.

use std::collections::BTreeMap;

use anyhow::Context as _;
use futures::TryStreamExt as _;
use quire_coordinator::metering::meters;
use quire_proto::convert;
use quire_proto::id::Millis;
use quire_proto::reading::{AlternativeValue, Condition, Counters, Reading, Status, Supply, Via};
use quire_proto::store::Meter;
use quire_web::api::MeterSchema;
use serde::Serialize;
use serde_json::{Map, Value, json};

use crate::billing::tally;
use crate::store::database::{fold_case, strip_nul};
use crate::store::selection::{
    CURRENT_SITES_SQL, DEVICES_FROM, DEVICES_SELECT, expiry_filter, like_pattern, mac_pattern,
};
use crate::store::{AdminStore, AdminStoreError, uint};

pub use crate::store::selection::{DeviceOrder, DeviceQuery};

/// How long after its due time a site counts as overdue. It allows for a leader fail-over, a reconnect of
/// the site's network, or a restart of this server.
const OVERDUE_GRACE_MS: u64 = 120_000;
/// A larger offset is reported as a wrong clock. It allows for a check-in that waits behind a batch.
const MAX_CLOCK_OFFSET_MS: u64 = 60_000;

/// A site.
#[derive(Clone, Debug, Serialize, utoipa::ToSchema)]
pub struct SiteLine {
    /// In certificates.
    pub id: String,
    /// For people.
    #[serde(rename = "site")]
    pub name: String,
    /// `waiting` for its cluster to use the code, `enrolled` or `revoked`.
    pub state: &'static str,
    /// What the cluster calls itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
    /// True while its one stream is open.
    pub connected: bool,
    /// `service`: it stays connected; `normal`: it only checks in. As its cluster said last.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mode: Option<&'static str>,
    /// It should have come, and did not: nobody knows whether it lives.
    pub overdue: bool,
    /// RFC 3339.
    #[schema(format = DateTime)]
    pub created_at: String,
    /// Until when the code may be used, where the site waits for that.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(format = DateTime)]
    pub code_expires_at: Option<String>,
    /// When its cluster used the code.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(format = DateTime)]
    pub enrolled_at: Option<String>,
    /// Of whatever stream.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(format = DateTime)]
    pub last_message: Option<String>,
    /// Of the node that spoke last.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// Highest epoch ever accepted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub epoch: Option<u64>,
    /// The high-water mark.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub through: Option<u64>,
    /// Cluster members at the last check-in.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub members: Option<u64>,
    /// Of these alive.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub alive: Option<u64>,
    /// Entries of the outbox that waited on site at the last check-in.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pending: Option<u64>,
    /// How far the time by which it dates its readings is off ours: `2 h behind`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub clock: Option<String>,
    /// Devices that are listed here: not those that left the reports.
    pub devices: u64,
    /// Readings that came; old ones are thinned out since.
    pub readings: u64,
    /// The name of the customer that owns it.
    pub customer: String,
    /// Of the registration.
    #[serde(skip)]
    pub(crate) key: i64,
    /// The name in lower case.
    #[serde(skip)]
    pub(crate) folded: String,
}

impl SiteLine {
    /// Whether what it said last still holds.
    pub(crate) fn is_alive(&self) -> bool {
        self.state == "enrolled" && !self.overdue
    }

    /// Whether it comes now and then, and has nothing to say in between.
    pub(crate) fn checks_in(&self) -> bool {
        self.mode == Some("normal")
    }
}

/// A live stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, utoipa::ToSchema)]
pub struct LinkLine {
    /// The site's name.
    pub site: String,
    /// The name of the node that holds it.
    pub node: String,
    /// Of the claim.
    pub epoch: u64,
    /// `normal` or `service`.
    pub mode: String,
    /// RFC 3339.
    #[schema(format = DateTime)]
    pub since: String,
    /// RFC 3339.
    #[schema(format = DateTime)]
    pub last_message: String,
}

/// A device with its latest reading.
#[derive(Clone, Debug, Serialize, utoipa::ToSchema)]
#[allow(missing_docs, reason = "docs/api.md describes the keys")]
pub struct DeviceLine {
    pub id: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub address: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<String>,
    pub zone: String,
    pub node: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub via: Vec<Via>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vendor: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub model: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub serial: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mac: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub location: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub firmware: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub asset: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<Status>,
    pub conditions: Vec<Condition>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub display: Option<String>,
    pub counters: Counters,
    pub supplies: Vec<Supply>,
    /// Of `meters` those that started over.
    #[serde(skip_serializing_if = "Map::is_empty")]
    #[schema(value_type = BTreeMap<String, MeterSchema>)]
    pub counter_epochs: Map<String, Value>,
    #[schema(value_type = BTreeMap<String, MeterSchema>)]
    pub meters: Map<String, Value>,
    pub sources: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub others: Vec<AlternativeValue>,
    #[schema(format = DateTime)]
    pub first_seen: String,
    #[schema(format = DateTime)]
    pub last_seen: String,
    #[schema(format = DateTime)]
    pub metered_at: String,
    /// Lists have none that left the reports, unless they are asked for.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(format = DateTime)]
    pub expired_at: Option<String>,
    pub site: String,
    /// Of the site's registration: with the id, where the next page starts.
    #[serde(skip)]
    pub key: i64,
}

/// One reading.
#[derive(Clone, Debug, Serialize, utoipa::ToSchema)]
#[allow(missing_docs, reason = "docs/api.md describes the keys")]
pub struct ReadingLine {
    pub id: String,
    pub device: String,
    pub unit: String,
    #[schema(format = DateTime)]
    pub at: String,
    pub node: String,
    pub epoch: u64,
    /// Its number in the site's outbox: each once, later ones are higher.
    pub seq: u64,
    pub counters: Counters,
    pub supplies: Vec<Supply>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<Status>,
    /// From a node that no longer owned the unit.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub late: bool,
    pub site: String,
    /// Where it stands in the table: the next page starts behind it.
    #[serde(skip)]
    pub key: i64,
}

#[derive(sqlx::FromRow)]
struct SiteRow {
    key: i64,
    id: String,
    name: String,
    folded: String,
    created_at_ms: i64,
    code_expires_ms: i64,
    cluster_name: Option<String>,
    enrolled_at_ms: Option<i64>,
    revoked_at_ms: Option<i64>,
    last_message_ms: Option<i64>,
    check_in_ms: Option<i64>,
    version: Option<String>,
    members: Option<i64>,
    alive: Option<i64>,
    pending: Option<i64>,
    clock_off_ms: Option<i64>,
    epoch: Option<i64>,
    through: Option<i64>,
    link: Option<i64>,
    device_count: i64,
    reading_count: i64,
    customer: String,
}

#[derive(sqlx::FromRow)]
struct DeviceDbRow {
    key: i64,
    site: String,
    id: String,
    zone: String,
    address: String,
    node: String,
    first_seen_ms: i64,
    metered_at_ms: i64,
    /// 0 while it is in the reports.
    expired_at_ms: i64,
    /// Of the reading, unless its site knows better since.
    status: Option<String>,
    reading: Vec<u8>,
    meters: Vec<u8>,
    typed_name: Option<String>,
    typed_location: Option<String>,
    typed_asset: Option<String>,
}

pub(crate) fn format_time(at_ms: i64) -> String {
    Millis(uint(at_ms)).rfc3339()
}

impl AdminStore {
    /// Every site, revoked ones last.
    ///
    /// # Errors
    /// [`AdminStoreError`] when the store fails.
    pub async fn sites(&self, now: Millis) -> Result<Vec<SiteLine>, AdminStoreError> {
        self.sites_named(None, now).await
    }

    /// The same of those that have this name, or had it.
    pub(crate) async fn sites_named(
        &self,
        name: Option<&str>,
        now: Millis,
    ) -> Result<Vec<SiteLine>, AdminStoreError> {
        let sql = format!(
            "SELECT s.key, s.id, s.name, s.folded, s.created_at_ms, s.code_expires_ms, s.cluster_name, s.enrolled_at_ms,
                    s.revoked_at_ms, s.last_message_ms, s.check_in_ms, s.version, s.members, s.alive, s.pending,
                    s.clock_off_ms, c.epoch, c.through, l.site AS link,
                    CASE WHEN {CURRENT_SITES_SQL} THEN s.device_count ELSE 0 END AS device_count, s.reading_count,
                    o.name AS customer
             FROM sites s JOIN customers o ON o.key = s.customer
             LEFT JOIN clusters c ON c.cluster_id = s.cluster_id AND s.revoked_at_ms IS NULL
             LEFT JOIN live_links l ON l.site = s.key
             WHERE $1 IS NULL OR s.folded = $1
             ORDER BY s.revoked_at_ms IS NOT NULL, s.folded, s.key",
        );
        let rows = sqlx::query_as(self.scoped(sql)).bind(name.map(fold_case));
        let rows: Vec<SiteRow> = rows.fetch_all(&self.read).await?;
        Ok(rows.into_iter().map(|row| site_line(row, now)).collect())
    }

    /// The live streams, as the server last wrote them.
    ///
    /// # Errors
    /// [`AdminStoreError`] when the store fails.
    pub async fn links(&self, site: Option<&str>) -> Result<Vec<LinkLine>, AdminStoreError> {
        let rows: Vec<(String, String, i64, String, i64, i64)> = sqlx::query_as(
            self.scoped("SELECT s.name, coalesce(n.name, CAST(l.node AS TEXT)), l.epoch, l.mode, l.since_ms, l.last_message_ms
             FROM live_links l JOIN sites s ON s.key = l.site
             LEFT JOIN nodes n ON n.site = l.site AND n.node = l.node
             WHERE $1 IS NULL OR s.folded = $1 ORDER BY s.folded"),
        )
        .bind(site.map(fold_case))
        .fetch_all(&self.read)
        .await?;
        let line = |(site, node, epoch, mode, since, last)| LinkLine {
            site,
            node,
            epoch: uint(epoch),
            mode,
            since: format_time(since),
            last_message: format_time(last),
        };
        Ok(rows.into_iter().map(line).collect())
    }

    /// Devices with their latest reading.
    ///
    /// # Errors
    /// [`AdminStoreError`] when the store fails.
    pub async fn devices(&self, query: &DeviceQuery) -> Result<Vec<DeviceLine>, AdminStoreError> {
        let (id, key) = query.after.as_ref().map(|(id, key)| (id, *key)).unzip();
        let rows: Vec<DeviceDbRow> = sqlx::query_as(self.scoped(query.list_sql()))
            .bind(query.site.as_deref().map(fold_case))
            .bind(query.id.as_deref().map(strip_nul))
            .bind(query.text.as_deref().map(like_pattern))
            .bind(query.text.as_deref().and_then(mac_pattern))
            .bind(i64::from(query.limit))
            .bind(i64::from(query.offset))
            .bind(id)
            .bind(key.unwrap_or_default())
            .fetch_all(&self.read)
            .await?;
        Ok(rows.into_iter().map(device_line).collect())
    }

    /// How many devices a query matches, without its limit.
    ///
    /// # Errors
    /// [`AdminStoreError`] when the store fails.
    pub async fn count_devices(&self, query: &DeviceQuery) -> Result<u64, AdminStoreError> {
        if query.is_unfiltered() {
            // What time it is matters to who is overdue alone.
            let sites = self.sites_named(query.site.as_deref(), Millis(0)).await?;
            return Ok(sites.iter().map(|site| site.devices).sum());
        }
        let count: i64 = sqlx::query_scalar(self.scoped(query.count_sql()))
            .bind(query.site.as_deref().map(fold_case))
            .bind(query.id.as_deref().map(strip_nul))
            .bind(query.text.as_deref().map(like_pattern))
            .bind(query.text.as_deref().and_then(mac_pattern))
            .fetch_one(&self.read)
            .await?;
        Ok(uint(count))
    }

    /// How many entries are kept aside because their reading's id was taken. More than 0 wants a human.
    ///
    /// # Errors
    /// [`AdminStoreError`] when the store fails.
    pub async fn count_conflicts(&self) -> Result<u64, AdminStoreError> {
        let sql = self.scoped("SELECT count(*) FROM conflicts c JOIN sites s ON s.key = c.site");
        let count: i64 = sqlx::query_scalar(sql).fetch_one(&self.read).await?;
        Ok(uint(count))
    }

    /// Hands every device to `each`, by site and id, from one snapshot and without holding them all; with `all` also those
    /// that left the reports.
    pub(crate) async fn each_device(
        &self,
        site: Option<&str>,
        all: bool,
        mut each: impl FnMut(&DeviceLine) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let sql = format!(
            "{DEVICES_SELECT} {DEVICES_FROM}
             WHERE {CURRENT_SITES_SQL} AND ($1 IS NULL OR s.folded = $1) AND {} ORDER BY d.site, d.id",
            expiry_filter(all)
        );
        let mut rows = sqlx::query_as(self.scoped(sql)).bind(site.map(fold_case)).fetch(&self.read);
        while let Some(row) = rows.try_next().await.context("read devices")? {
            each(&device_line(row))?;
        }
        Ok(())
    }
}

fn site_line(row: SiteRow, now: Millis) -> SiteLine {
    let state = match (row.revoked_at_ms, row.enrolled_at_ms) {
        (Some(_), _) => "revoked",
        (None, Some(_)) => "enrolled",
        (None, None) => "waiting",
    };
    let connected = row.link.is_some();
    let (last_ms, check_in_ms) = (row.last_message_ms.or(row.enrolled_at_ms), row.check_in_ms.map(uint));
    let due_ms =
        uint(last_ms.unwrap_or(0)).saturating_add(check_in_ms.unwrap_or(0)).saturating_add(OVERDUE_GRACE_MS);
    SiteLine {
        key: row.key,
        id: row.id,
        name: row.name,
        folded: row.folded,
        state,
        cluster: row.cluster_name,
        connected,
        mode: check_in_ms.map(|every_ms| if every_ms == 0 { "service" } else { "normal" }),
        overdue: state == "enrolled" && !connected && due_ms < now.0,
        created_at: format_time(row.created_at_ms),
        code_expires_at: (state == "waiting").then(|| format_time(row.code_expires_ms)),
        enrolled_at: row.enrolled_at_ms.map(format_time),
        last_message: row.last_message_ms.map(format_time),
        version: row.version,
        epoch: row.epoch.map(uint).filter(|epoch| *epoch > 0),
        through: row.through.map(uint),
        members: row.members.map(uint),
        alive: row.alive.map(uint),
        pending: row.pending.map(uint),
        clock: row
            .clock_off_ms
            .filter(|off_ms| off_ms.unsigned_abs() > MAX_CLOCK_OFFSET_MS)
            .map(quire_web::format_clock_offset),
        devices: uint(row.device_count),
        readings: uint(row.reading_count),
        customer: row.customer,
    }
}

/// Decodes a stored reading. It was validated before it was stored; if the disk corrupted it, it is empty.
pub(crate) fn decode_reading(bytes: &[u8]) -> Reading {
    convert::decode(bytes).unwrap_or_default()
}

/// Counters through resets, as the nodes print them.
fn meters_json<'m>(meters: impl Iterator<Item = &'m Meter>) -> Map<String, Value> {
    let one = |meter: &Meter| {
        let (since, used) = (Millis(meter.since_ms).rfc3339(), meters::usage(meter));
        json!({ "epoch": meter.epoch, "since": since, "wraps": meter.wraps, "used": used })
    };
    meters.map(|meter| (meter.field.clone(), one(meter))).collect()
}

fn device_line(row: DeviceDbRow) -> DeviceLine {
    let meters = tally::decode_meters(&row.meters);
    let started_over = meters.iter().filter(|meter| meter.epoch > 1 || meter.wraps > 0);
    let mut reading = decode_reading(&row.reading);
    let facts = &mut *reading.facts;
    let typed = [
        ("name", row.typed_name, &mut facts.name),
        ("location", row.typed_location, &mut facts.location),
        ("asset", row.typed_asset, &mut facts.asset),
    ];
    for (field, value, place) in typed {
        if value.is_some() {
            *place = value;
            reading.sources.insert(field.to_owned(), "operator".to_owned());
        }
    }
    let facts = reading.facts.into_inner();
    DeviceLine {
        id: row.id,
        addresses: Some(row.address.clone()).filter(|address| !address.is_empty()).into_iter().collect(),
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
        counter_epochs: meters_json(started_over),
        meters: meters_json(meters.iter()),
        sources: reading.sources.into_inner(),
        others: reading.others,
        first_seen: format_time(row.first_seen_ms),
        last_seen: format_time(row.metered_at_ms),
        metered_at: format_time(row.metered_at_ms),
        expired_at: (row.expired_at_ms > 0).then(|| format_time(row.expired_at_ms)),
        site: row.site,
        key: row.key,
    }
}
