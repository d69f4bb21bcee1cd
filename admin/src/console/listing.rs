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
use quire_web::{counted, grouped};
use serde::Serialize;
use serde_json::{Map, Value, json};

use crate::billing::tally;
use crate::clock;
use crate::store::database::fold_case;
use crate::store::selection::{CURRENT_SITES_SQL, DeviceSql, new_after, silent_before};
use crate::store::{AdminStore, AdminStoreError, uint};

pub use crate::store::selection::{DeviceOrder, DeviceQuery};

/// How long after its due time a site counts as overdue. It allows for a leader fail-over, a reconnect of
/// the site's network, or a restart of this server.
pub(crate) const OVERDUE_GRACE_MS: u64 = 120_000;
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
    /// It should have come, and did not, so its state is unknown.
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
    /// Managed devices that are offline or were not read for three days.
    pub silent: u64,
    /// The number of nodes that run each version, where the site reports that.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub node_versions: BTreeMap<String, u64>,
    /// Whether its leader runs the first release.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub earlier_release: bool,
    /// What needs attention, in words. Empty if nothing does.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<String>,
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

    /// How many of its nodes were offline at the last check-in; 0 if that is out of date.
    pub(crate) fn nodes_down(&self) -> u64 {
        let down = self.members.zip(self.alive).map_or(0, |(members, alive)| members.saturating_sub(alive));
        if self.is_alive() { down } else { 0 }
    }

    /// Its connection in the words of pages, and the CSS class for them. A site with a problem is never green.
    pub(crate) fn connection(&self) -> (&'static str, &'static str) {
        let tone = if self.problems.is_empty() { "good" } else { "warn" };
        match self.state {
            "revoked" => ("revoked", "off"),
            "waiting" if self.problems.is_empty() => ("not yet connected", "warn"),
            "waiting" => ("connection string expired", "bad"),
            _ if self.connected => ("connected", tone),
            _ if self.overdue => ("overdue", "bad"),
            _ if self.checks_in() => ("checked in", tone),
            _ => ("not connected", "off"),
        }
    }

    /// Its problems other than the one that [`Self::connection`] names.
    pub(crate) fn other_problems(&self) -> Vec<&str> {
        self.problems.iter().map(String::as_str).filter(|problem| *problem != self.connection().0).collect()
    }

    fn find_problems(&self, is_code_expired: bool) -> Vec<String> {
        let of = |part: u64, whole: u64, thing| format!("{} of {}", grouped(&part), counted(&whole, thing));
        let (down, members) = (self.nodes_down(), self.members.unwrap_or(0));
        let problems = [
            (self.state == "waiting" && is_code_expired).then(|| "connection string expired".to_owned()),
            self.overdue.then(|| "overdue".to_owned()),
            (down > 0).then(|| format!("{} offline", of(down, members, "node"))),
            (self.silent > 0).then(|| format!("{} silent", of(self.silent, self.devices, "printer"))),
            self.clock.as_ref().map(|off| format!("clock {off}")),
        ];
        problems.into_iter().flatten().filter(|_| self.state != "revoked").collect()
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
    pub customer: String,
    pub managed: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub equipment_id: Option<String>,
    /// Offline, or not read for three days, at a site that is not revoked.
    pub silent: bool,
    /// First seen in the last seven days.
    pub new: bool,
    /// Whether its site, and not the device itself, gives the status as unknown.
    #[serde(skip)]
    pub(crate) is_unpolled: bool,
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
    silent: Option<i64>,
    reports: Option<i64>,
    node_versions: Option<String>,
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
    customer: String,
    managed: i64,
    revoked_at_ms: Option<i64>,
    equipment_id: Option<String>,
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
        let is_all = name.is_none() && self.is_unrestricted();
        let of_sites =
            if is_all { "" } else { "AND site IN (SELECT key FROM sites WHERE $1 IS NULL OR folded = $1)" };
        let sql = format!(
            "SELECT s.key, s.id, s.name, s.folded, s.created_at_ms, s.code_expires_ms, s.cluster_name, s.enrolled_at_ms,
                    s.revoked_at_ms, s.last_message_ms, s.check_in_ms, s.version, s.members, s.alive, s.pending,
                    s.clock_off_ms, c.epoch, c.through, l.site AS link,
                    CASE WHEN {CURRENT_SITES_SQL} THEN s.device_count ELSE 0 END AS device_count, s.reading_count,
                    o.name AS customer, q.silent, r.site AS reports, r.node_versions
             FROM sites s JOIN customers o ON o.key = s.customer
             LEFT JOIN clusters c ON c.cluster_id = s.cluster_id AND s.revoked_at_ms IS NULL
             LEFT JOIN live_links l ON l.site = s.key
             LEFT JOIN site_reports r ON r.site = s.key
             LEFT JOIN (SELECT site, count(*) AS silent FROM device_list
                        WHERE heard_ms < $2 AND expired_at_ms = 0 AND managed = 1 {of_sites} GROUP BY site) q
                 ON q.site = s.key
             WHERE $1 IS NULL OR s.folded = $1
             ORDER BY s.revoked_at_ms IS NOT NULL, s.folded, s.key",
        );
        let rows = sqlx::query_as(self.scoped(sql)).bind(name.map(fold_case)).bind(silent_before(now));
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
        let now = clock::now();
        let (sql, arguments) = DeviceSql::new(query, self, now)?.list(false)?;
        let rows: Vec<DeviceDbRow> =
            sqlx::query_as_with(self.scoped(sql), arguments).fetch_all(&self.read).await?;
        Ok(rows.into_iter().map(|row| device_line(row, now)).collect())
    }

    /// The page of a query, and how many devices it matches in all. An offset behind the last device moves to the
    /// last page: devices may have left the list since a link was made.
    pub(crate) async fn device_page(
        &self,
        query: &mut DeviceQuery,
    ) -> Result<(Vec<DeviceLine>, u64), AdminStoreError> {
        let (lines, total) = tokio::try_join!(self.devices(query), self.count_devices(query))?;
        if !lines.is_empty() || query.offset == 0 {
            return Ok((lines, total));
        }
        let last = u32::try_from(total.saturating_sub(1)).unwrap_or(u32::MAX);
        query.offset = last - last % query.limit.max(1);
        Ok((self.devices(query).await?, total))
    }

    /// How many devices a query matches, without its limit.
    ///
    /// # Errors
    /// [`AdminStoreError`] when the store fails.
    pub async fn count_devices(&self, query: &DeviceQuery) -> Result<u64, AdminStoreError> {
        let count = if query.all || query.is_narrowed() {
            let (sql, arguments) = DeviceSql::new(query, self, clock::now())?.count();
            sqlx::query_scalar_with(self.scoped(sql), arguments).fetch_one(&self.read).await?
        } else {
            let sum = sqlx::query_scalar(self.scoped(format!(
                "SELECT CAST(coalesce(sum(s.device_count), 0) AS BIGINT) FROM sites s JOIN customers c ON c.key = s.customer
                 WHERE {CURRENT_SITES_SQL} AND ($1 IS NULL OR s.folded = $1) AND ($2 IS NULL OR c.folded = $2)"
            )));
            let [site, customer] = [&query.site, &query.customer].map(|name| name.as_deref().map(fold_case));
            sum.bind(site).bind(customer).fetch_one(&self.read).await?
        };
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

    /// Hands every device of a query to `each`, whatever its limit, from one snapshot and without holding them all.
    pub(crate) async fn each_device(
        &self,
        query: &DeviceQuery,
        mut each: impl FnMut(&DeviceLine) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let now = clock::now();
        let (sql, arguments) = DeviceSql::new(query, self, now)?.list(true)?;
        let mut rows = sqlx::query_as_with(self.scoped(sql), arguments).fetch(&self.read);
        while let Some(row) = rows.try_next().await.context("read devices")? {
            each(&device_line(row, now))?;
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
    let mut line = SiteLine {
        silent: uint(row.silent.filter(|_| state != "revoked").unwrap_or(0)),
        node_versions: row
            .node_versions
            .and_then(|json| serde_json::from_str(&json).ok())
            .unwrap_or_default(),
        earlier_release: row.version.is_some() && row.reports.is_none(),
        problems: Vec::new(),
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
    };
    line.problems = line.find_problems(uint(row.code_expires_ms) < now.0);
    line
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

fn device_line(row: DeviceDbRow, now: Millis) -> DeviceLine {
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
        customer: row.customer,
        managed: row.managed != 0,
        equipment_id: row.equipment_id,
        silent: row.revoked_at_ms.is_none()
            && (row.status.as_deref() == Some(Status::Offline.word())
                || row.metered_at_ms < silent_before(now)),
        is_unpolled: row.status.as_deref() == Some(Status::Unknown.word())
            && reading.status != Some(Status::Unknown),
        new: row.first_seen_ms > new_after(now),
        site: row.site,
        key: row.key,
    }
}
