//! Queries for sites, their enrolments and their nodes.

use std::collections::HashMap;

use quire_proto::id::Millis;
use sqlx::{Any, Transaction};

use crate::authority::CERTIFICATE_DAYS;
use crate::database::{AdminStoreError, fold_case, int, uint};
use crate::model::device::silent_before;
use crate::model::period::DAY_MS;
use crate::model::site::SiteFault;
use crate::model::{ActionError, SiteKey, SiteLine, SiteState, format_time};
use crate::store::AdminStore;
use crate::store::device_query::{REPLACED_COUNTS_SQL, STILL_HERE_SQL};
use crate::store::recovery::AWAITED_SQL;
use crate::store::removals::Removal;

/// Locks a site's row, as its stream does before it writes, and raises its revision.
pub(crate) async fn lock_site(tx: &mut Transaction<'_, Any>, site: SiteKey) -> Result<(), sqlx::Error> {
    let lock = sqlx::query("UPDATE sites SET revision = revision + 1 WHERE key = $1");
    lock.bind(site).execute(&mut **tx).await.map(drop)
}

/// Like [`lock_site`], for a change that no bill depends on. The site's stored sums stay valid.
pub(crate) async fn lock_site_keeping_sums(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
) -> Result<(), sqlx::Error> {
    let lock = sqlx::query("UPDATE sites SET revision = revision WHERE key = $1");
    lock.bind(site).execute(&mut **tx).await.map(drop)
}

/// How long after its due time a site counts as overdue by default. It allows for a leader fail-over, a reconnect of
/// the site's network, or a restart of this server.
pub(crate) const OVERDUE_GRACE_MS: u64 = 120_000;
/// A larger offset is reported as a wrong clock. It allows for a check-in that waits behind a batch.
const MAX_CLOCK_OFFSET_MS: u64 = 60_000;

/// Site names as customers know them: `Head office` for `Head office (Acme)`.
#[derive(Clone, Debug, Default)]
pub struct ShortSiteNames(HashMap<String, String>);

impl ShortSiteNames {
    pub fn of(&self, site: &str) -> String {
        self.0.get(site).map_or(site, String::as_str).to_owned()
    }
}

#[derive(Default, sqlx::FromRow)]
#[sqlx(default)]
struct SiteRow {
    key: SiteKey,
    id: String,
    name: String,
    folded: String,
    created_at_ms: i64,
    /// `None` for an imported site that has had no code yet.
    code_expires_ms: Option<i64>,
    cluster_name: Option<String>,
    enrolled_at_ms: Option<i64>,
    revoked_at_ms: Option<i64>,
    last_message_ms: Option<i64>,
    check_in_ms: Option<i64>,
    overdue_after_ms: i64,
    version: Option<String>,
    members: Option<i64>,
    alive: Option<i64>,
    pending: Option<i64>,
    clock_off_ms: Option<i64>,
    epoch: Option<i64>,
    through: Option<i64>,
    link: Option<i64>,
    device_count: i64,
    replaced: Option<i64>,
    reading_count: i64,
    customer: String,
    silent: Option<i64>,
    reports: Option<i64>,
    node_versions: Option<String>,
    refusal: Option<String>,
    stuck: i64,
    not_collecting: Option<i64>,
    no_networks: i64,
    awaited: i64,
    certified_at_ms: Option<i64>,
    copies_at_ms: Option<i64>,
    settings_lost_at_ms: Option<i64>,
    link_url: Option<String>,
    link_next_url: Option<String>,
}

impl SiteRow {
    fn fault(&self, now: Millis) -> Option<SiteFault> {
        if self.revoked_at_ms.is_some() {
            return None;
        }

        let certified_ms = self.certified_at_ms.or(self.enrolled_at_ms)?;
        let is_expired = uint(certified_ms) / DAY_MS + uint(CERTIFICATE_DAYS) <= now.0 / DAY_MS;
        if is_expired && self.link.is_none() {
            return Some(SiteFault::CertificateExpired);
        }

        Some(match self.refusal.as_deref() {
            Some("epoch") => SiteFault::Superseded,
            Some("version") => SiteFault::NewerRelease,
            Some("outdated") => SiteFault::OlderRelease,
            Some("database") => SiteFault::NotStored,
            Some("gap" | "malformed") => SiteFault::BadData,
            Some(_) => SiteFault::WrongCertificate,
            None if self.stuck == 1 => SiteFault::Stuck,
            None if self.not_collecting == Some(1) => SiteFault::NotCollecting,
            None if self.no_networks == 1 => SiteFault::NoNetworks,
            None => return None,
        })
    }
}

fn site_line(row: SiteRow, now: Millis) -> SiteLine {
    let state = match (row.revoked_at_ms, row.enrolled_at_ms) {
        (Some(_), _) => SiteState::Revoked,
        (None, Some(_)) => SiteState::Enrolled,
        (None, None) => SiteState::Waiting,
    };
    let connected = row.link.is_some();

    let last_ms = row.last_message_ms.or(row.enrolled_at_ms);
    let check_in_ms = row.check_in_ms.map(uint);
    let due_ms = uint(last_ms.unwrap_or(0))
        .saturating_add(check_in_ms.unwrap_or(0))
        .saturating_add(uint(row.overdue_after_ms));

    let replaced = row.replaced.unwrap_or(0).min(row.device_count);

    let mut line = SiteLine {
        fault: row.fault(now),
        catching_up: row.awaited == 1,
        copies_seen_at: row.copies_at_ms.map(format_time),
        settings_lost_at: row.settings_lost_at_ms.map(format_time),
        web_admin_address: row.link_url,
        next_web_admin_address: row.link_next_url,
        silent: if state == SiteState::Revoked { 0 } else { row.silent.map_or(0, uint) },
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
        overdue: state == SiteState::Enrolled && !connected && due_ms < now.0,
        created_at: format_time(row.created_at_ms),
        code_expires_at: row.code_expires_ms.filter(|_| state == SiteState::Waiting).map(format_time),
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
        devices: uint(row.device_count - replaced),
        replaced: uint(replaced),
        readings: uint(row.reading_count),
        customer: row.customer,
    };

    let is_code_expired = row.code_expires_ms.is_some_and(|expires_ms| uint(expires_ms) < now.0);
    line.problems = line.find_problems(is_code_expired);
    line
}

/// An enrolled site that is not revoked, and so may open a link.
#[derive(Clone, Debug, sqlx::FromRow)]
pub(crate) struct AuthorizedSite {
    pub(crate) key: SiteKey,
    pub(crate) name: String,
    pub(crate) cluster_id: Vec<u8>,
    /// The number of its enrolment.
    pub(crate) enrolment: i64,
}

pub(crate) async fn put_node(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    node: u64,
    name: &str,
) -> Result<(), AdminStoreError> {
    sqlx::query(
        "INSERT INTO nodes (site, node, name) VALUES ($1, $2, $3)
         ON CONFLICT (site, node) DO UPDATE SET name = excluded.name",
    )
    .bind(site)
    .bind(int(node)?)
    .bind(name)
    .execute(&mut **tx)
    .await?;
    Ok(())
}

/// Excludes the revoked sites `s` whose name or cluster another site has now. The later site reports the same things,
/// which must not be listed twice. It uses two joins, because one with `OR` would compare every pair of sites.
pub(crate) const CURRENT_SITES_SQL: &str = "s.key NOT IN (
    SELECT old.key FROM sites old JOIN sites later ON later.cluster_id = old.cluster_id
    WHERE old.revoked_at_ms IS NOT NULL AND later.enrolled_at_ms > old.enrolled_at_ms
    UNION ALL
    SELECT old.key FROM sites old JOIN sites later ON later.folded = old.folded
    WHERE old.revoked_at_ms IS NOT NULL AND later.enrolled_at_ms > old.enrolled_at_ms)";

/// Whether site `s` searches no network, and reads no printer on a USB port either.
const NO_NETWORKS_SQL: &str = "s.units = 0 AND (s.devices = 0 OR NOT EXISTS (SELECT 1 FROM devices d
    WHERE d.site = s.key AND d.expired_at_ms = 0 AND coalesce(d.status, '') NOT IN ('unknown', 'offline')))";

impl AdminStore {
    /// Every site, revoked ones last.
    pub async fn sites(&self, now: Millis) -> Result<Vec<SiteLine>, AdminStoreError> {
        self.sites_named(None, now).await
    }

    /// [`Self::sites`], limited to those that have or had `name`.
    pub async fn sites_named(
        &self,
        name: Option<&str>,
        now: Millis,
    ) -> Result<Vec<SiteLine>, AdminStoreError> {
        let is_all = name.is_none() && self.is_unrestricted();
        let of_sites =
            if is_all { "" } else { "AND site IN (SELECT key FROM sites WHERE $1 IS NULL OR folded = $1)" };
        let is_silent = format!("{} AND {STILL_HERE_SQL}", self.kind.heard_before_sql("x", "$2"));

        let sql = format!(
            "SELECT s.key, s.id, s.name, s.folded, s.created_at_ms, s.cluster_name, s.enrolled_at_ms,
                    CASE WHEN length(s.code_sha256) > 0 THEN s.code_expires_ms END AS code_expires_ms,
                    s.revoked_at_ms, s.last_message_ms, s.check_in_ms, s.version, s.members, s.alive, s.pending,
                    s.clock_off_ms, s.overdue_after_ms, c.epoch, c.through, l.site AS link,
                    CASE WHEN {CURRENT_SITES_SQL} THEN s.device_count ELSE 0 END AS device_count, s.reading_count,
                    o.name AS customer, q.silent, g.replaced, r.site AS reports, r.node_versions,
                    s.refusal, s.stuck, r.not_collecting, s.certified_at_ms, s.copies_at_ms, s.settings_lost_at_ms,
                    s.link_url, s.link_next_url, CAST(CASE WHEN {AWAITED_SQL} THEN 1 ELSE 0 END AS BIGINT) AS awaited,
                    CAST(CASE WHEN {NO_NETWORKS_SQL} THEN 1 ELSE 0 END AS BIGINT) AS no_networks
             FROM sites s JOIN customers o ON o.key = s.customer
             LEFT JOIN clusters c ON c.cluster_id = s.cluster_id AND s.revoked_at_ms IS NULL
             LEFT JOIN live_links l ON l.site = s.key
             LEFT JOIN site_reports r ON r.site = s.key
             LEFT JOIN (SELECT site, count(*) AS silent FROM device_list x
                        WHERE {is_silent} AND expired_at_ms = 0 AND managed = 1 {of_sites} GROUP BY site) q
                 ON q.site = s.key
             LEFT JOIN ({REPLACED_COUNTS_SQL}) g ON g.site = s.key
             WHERE $1 IS NULL OR s.folded = $1
             ORDER BY s.revoked_at_ms IS NOT NULL, s.folded, s.key",
        );

        let query = sqlx::query_as(self.scoped(sql)).bind(name.map(fold_case)).bind(silent_before(now));
        let rows: Vec<SiteRow> = query.fetch_all(&self.read).await?;
        Ok(rows.into_iter().map(|row| site_line(row, now)).collect())
    }

    /// The sites in scope whose devices' statuses are out of date: each one's key, and the reason, `overdue` or
    /// `revoked`.
    pub async fn absent_sites(&self, now: Millis) -> Result<Vec<(SiteKey, String)>, AdminStoreError> {
        let query = sqlx::query_as(self.scoped(
            "SELECT s.key, CASE WHEN s.revoked_at_ms IS NULL THEN 'overdue' ELSE 'revoked' END
             FROM sites s LEFT JOIN live_links l ON l.site = s.key
             WHERE s.revoked_at_ms IS NOT NULL
                OR (l.site IS NULL
                    AND coalesce(s.last_message_ms, s.enrolled_at_ms) < $1 - s.overdue_after_ms - coalesce(s.check_in_ms, 0))",
        ));
        Ok(query.bind(int(now.0)?).fetch_all(&self.read).await?)
    }

    /// The name of each site in scope that has devices, and of its customer.
    pub async fn sites_with_devices(&self) -> Result<Vec<(String, String)>, AdminStoreError> {
        let query = sqlx::query_as(self.scoped(format!(
            "SELECT s.name, c.name FROM sites s JOIN customers c ON c.key = s.customer
             WHERE s.device_count > 0 AND {} ORDER BY s.folded",
            CURRENT_SITES_SQL
        )));
        Ok(query.fetch_all(&self.read).await?)
    }

    /// The short names of the sites that the customers in scope have or had.
    pub async fn short_site_names(&self) -> Result<ShortSiteNames, AdminStoreError> {
        let sql = self.scoped(
            "SELECT name, short_name FROM sites WHERE short_name IS NOT NULL
             UNION SELECT site_name, site_short_name FROM site_moves
             WHERE site_short_name IS NOT NULL AND customer IN (SELECT key FROM customers) ORDER BY 1, 2",
        );
        let names: Vec<(String, String)> = sqlx::query_as(sql).fetch_all(&self.read).await?;
        Ok(ShortSiteNames(names.into_iter().collect()))
    }

    /// The sites that are not revoked.
    pub async fn current_sites(&self, now: Millis) -> Result<Vec<SiteLine>, ActionError> {
        Ok(self.sites(now).await?.into_iter().filter(|site| site.state != SiteState::Revoked).collect())
    }

    /// Like [`Self::sites_named`], followed by the sites' ended enrolments as revoked sites.
    pub async fn enrolments(
        &self,
        name: Option<&str>,
        now: Millis,
    ) -> Result<Vec<SiteLine>, AdminStoreError> {
        let query = sqlx::query_as(self.scoped(
            "SELECT s.key, e.id, s.name, s.folded, e.created_at_ms, e.cluster_name, e.enrolled_at_ms, e.revoked_at_ms, c.name AS customer
             FROM former_enrolments e JOIN sites s ON s.key = e.site JOIN customers c ON c.key = s.customer
             WHERE $1 IS NULL OR s.folded = $1 ORDER BY s.folded, e.created_at_ms",
        ));
        let ended: Vec<SiteRow> = query.bind(name.map(fold_case)).fetch_all(&self.read).await?;

        let mut lines = self.sites_named(name, now).await?;
        lines.extend(ended.into_iter().map(|row| site_line(row, now)));
        Ok(lines)
    }

    /// The key of a site in scope that is not revoked.
    pub async fn site_key(&self, name: &str) -> Result<Option<SiteKey>, AdminStoreError> {
        let query = sqlx::query_scalar(
            self.scoped("SELECT key FROM sites WHERE folded = $1 AND revoked_at_ms IS NULL"),
        );
        Ok(query.bind(fold_case(name)).fetch_optional(&self.read).await?)
    }

    /// The name under which the cluster of a revoked site was enrolled since.
    pub async fn successor(&self, site: SiteKey) -> Result<Option<String>, AdminStoreError> {
        let query = sqlx::query_scalar(self.scoped(
            "SELECT later.name FROM sites old JOIN sites later ON later.cluster_id = old.cluster_id
             WHERE old.key = $1 AND later.enrolled_at_ms > old.enrolled_at_ms
             ORDER BY later.enrolled_at_ms DESC LIMIT 1",
        ));
        Ok(query.bind(site).fetch_optional(&self.read).await?)
    }

    /// Looks up the site that a certificate names, if it is enrolled and not revoked.
    pub(crate) async fn authorized_site(&self, id: &str) -> Result<Option<AuthorizedSite>, AdminStoreError> {
        let query = sqlx::query_as(
            "SELECT key, name, cluster_id, enrolment FROM sites WHERE id = $1 AND revoked_at_ms IS NULL AND cluster_id IS NOT NULL",
        );
        Ok(query.bind(id).fetch_optional(&self.streams).await?)
    }

    /// Stores the names of nodes that got certificates, and the time of that.
    pub(crate) async fn put_certified_nodes(
        &self,
        site: SiteKey,
        nodes: &[(u64, String)],
        now: Millis,
    ) -> Result<(), AdminStoreError> {
        if nodes.is_empty() {
            return Ok(());
        }

        let mut tx = self.begin().await?;
        let update = sqlx::query("UPDATE sites SET certified_at_ms = $1 WHERE key = $2");
        update.bind(int(now.0)?).bind(site).execute(&mut *tx).await?;
        for (node, name) in nodes {
            put_node(&mut tx, site, *node, name).await?;
        }
        Ok(tx.commit().await?)
    }

    /// The keys of the sites with a name. Revoked sites of other customers may have it too.
    pub async fn keys_named(&self, name: &str) -> Result<Vec<SiteKey>, AdminStoreError> {
        let query = sqlx::query_scalar(self.scoped("SELECT key FROM sites WHERE folded = $1 ORDER BY key"));
        Ok(query.bind(fold_case(name)).fetch_all(&self.read).await?)
    }

    /// Whether a site has this name, or had it.
    pub async fn knows_site(&self, name: &str) -> Result<bool, AdminStoreError> {
        Ok(!self.keys_named(name).await?.is_empty())
    }

    /// The site in scope that has a name: the one that is not revoked, or else the latest.
    pub async fn site(&self, name: &str, now: Millis) -> Result<SiteLine, ActionError> {
        let named = self.sites_named(Some(name), now).await?;
        named
            .into_iter()
            .max_by_key(|site| (site.state != SiteState::Revoked, site.key))
            .ok_or_else(|| ActionError::no_site(name))
    }
}

/// Like [`end_enrolment`], for a site that no other collector continues. Its meter links end too, and stay ended if
/// the site is added again.
pub(crate) async fn end_site(
    tx: &mut Transaction<'_, Any>,
    key: SiteKey,
    now: Millis,
) -> Result<(), AdminStoreError> {
    end_enrolment(tx, key, now).await?;

    let end_links = sqlx::query(
        "UPDATE meter_requests SET expires_at_ms = created_at_ms, due_ms = NULL, code = NULL WHERE site = $1",
    );
    end_links.bind(key).execute(&mut **tx).await?;
    Ok(())
}

/// Marks a site as revoked, and closes its jobs and alerts.
pub(crate) async fn end_enrolment(
    tx: &mut Transaction<'_, Any>,
    key: SiteKey,
    now: Millis,
) -> Result<(), AdminStoreError> {
    let revoke = sqlx::query(
        "UPDATE sites SET revoked_at_ms = $1, revision = revision + 1 WHERE key = $2 AND revoked_at_ms IS NULL",
    );
    revoke.bind(int(now.0)?).bind(key).execute(&mut **tx).await?;

    let id: String =
        sqlx::query_scalar("SELECT id FROM sites WHERE key = $1").bind(key).fetch_one(&mut **tx).await?;
    Removal::Site(&id).record(tx, now).await?;

    // The arguments of open jobs are erased, because settings can carry passwords.
    sqlx::query(
            "UPDATE jobs SET state = 'failed', argument = '', encrypted = NULL, detail = 'the site was revoked', closed_at_ms = $1
             WHERE closed_at_ms IS NULL AND site = $2",
        )
        .bind(int(now.0)?)
        .bind(key)
        .execute(&mut **tx)
        .await?;

    // A revoked site cannot report that its alerts have cleared.
    sqlx::query(
            "UPDATE alerts SET open = 0, why = 'the site was revoked', cleared_at_ms = $1 WHERE open = 1 AND site = $2",
        )
        .bind(int(now.0)?)
        .bind(key)
        .execute(&mut **tx)
        .await?;
    Ok(())
}
