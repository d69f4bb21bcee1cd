//! The live streams of sites, and the fence that each of their writes passes.
//!
//! Each message's own transaction checks that its [`AdmittedLink`] is still the site's current stream, so
//! an old leader's last batch loses against a newer leader's `Hello`, never the reverse.

use std::collections::HashSet;

use quire_proto::id::Millis;
use sqlx::{Any, Transaction};

use crate::database::{AdminStoreError, DatabaseKind, fold_case, int, uint};
use crate::model::{LinkError, LinkLine, LinkRefusal, SiteKey, format_time};
use crate::store::AdminStore;

/// Identifies a stream that was admitted. It is the fencing token of the stream's writes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AdmittedLink {
    pub(crate) site: SiteKey,
    pub(crate) enrolment: i64,
    pub(crate) connection: i64,
    pub(crate) epoch: u64,
}

/// The stored state of a site's link, against which a stream and its messages are checked.
#[derive(sqlx::FromRow)]
pub(crate) struct LinkFence {
    pub(crate) cluster_id: Vec<u8>,
    pub(crate) revoked_at_ms: Option<i64>,
    pub(crate) connection: Option<i64>,
    /// The highest epoch that was ever accepted, and the node that had it.
    pub(crate) epoch: i64,
    pub(crate) epoch_node: i64,
    /// The high-water mark of the site's outbox.
    pub(crate) through: Option<i64>,
    /// The end of the latest batch. Unlike `through`, it falls when the site is rolled back.
    pub(crate) last_through: Option<i64>,
    /// During a replay: the time of the last reading that it has delivered.
    pub(crate) replay_from_ms: Option<i64>,
    /// 1 if the site has not caught up with the latest restore.
    pub(crate) is_behind: i64,
}

/// The columns of a [`LinkFence`] and its tables, for the enrolment `$2` of site `$1`.
macro_rules! fence_sql {
    () => {
        "c.cluster_id, s.revoked_at_ms, l.connection, c.epoch, c.epoch_node, c.through, c.last_through, c.replay_from_ms,
             (SELECT count(*) FROM recovery WHERE s.caught_up < number) AS is_behind
         FROM sites s JOIN clusters c ON c.cluster_id = s.cluster_id LEFT JOIN links l ON l.site = s.key
         WHERE s.key = $1 AND s.enrolment = $2"
    };
}

/// Records the time `$1` of a message of site `$2`.
macro_rules! message_sql {
    ($more:literal) => {
        concat!(
            "UPDATE sites SET last_message_ms = $1, refusal = NULL, refused_since_ms = NULL",
            $more,
            " WHERE key = $2"
        )
    };
}

const FENCE_SQL: &str = concat!("SELECT ", fence_sql!());
/// [`FENCE_SQL`] with the lock for which [`AdminStore::last_stable_key`] waits.
const POSTGRES_BATCH_FENCE_SQL: &str =
    concat!("SELECT CAST(pg_advisory_xact_lock_shared(1) AS TEXT) AS locked, ", fence_sql!());

/// Loads a site's fence. Fails if the enrolment with this number has ended.
pub(crate) async fn load_fence(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    enrolment: i64,
) -> Result<LinkFence, LinkError> {
    query_fence(tx, FENCE_SQL, site, enrolment).await
}

async fn query_fence(
    tx: &mut Transaction<'_, Any>,
    sql: &'static str,
    site: SiteKey,
    enrolment: i64,
) -> Result<LinkFence, LinkError> {
    let fence: Option<LinkFence> =
        sqlx::query_as(sql).bind(site).bind(enrolment).fetch_optional(&mut **tx).await?;

    match fence {
        Some(fence) if fence.revoked_at_ms.is_none() => Ok(fence),
        _ => Err(LinkRefusal::Revoked.into()),
    }
}

async fn check_fence(
    tx: &mut Transaction<'_, Any>,
    sql: &'static str,
    link: AdmittedLink,
) -> Result<LinkFence, LinkError> {
    let fence = query_fence(tx, sql, link.site, link.enrolment).await?;
    let highest = uint(fence.epoch);
    if highest != link.epoch || fence.connection != Some(link.connection) {
        return Err(LinkRefusal::Replaced { highest }.into());
    }
    Ok(fence)
}

impl AdminStore {
    /// The live streams, as the server last wrote them.
    pub async fn links(&self, site: Option<&str>) -> Result<Vec<LinkLine>, AdminStoreError> {
        let rows: Vec<(String, String, i64, String, i64, i64)> = sqlx::query_as(self.scoped(
            "SELECT s.name, coalesce(n.name, CAST(l.node AS TEXT)), l.epoch, l.mode, l.since_ms,
                 CASE WHEN s.last_message_ms > l.since_ms THEN s.last_message_ms ELSE l.since_ms END
             FROM live_links l JOIN sites s ON s.key = l.site
             LEFT JOIN nodes n ON n.site = l.site AND n.node = l.node
             WHERE $1 IS NULL OR s.folded = $1 ORDER BY s.folded",
        ))
        .bind(site.map(fold_case))
        .fetch_all(&self.read)
        .await?;

        let line = |(site, node, epoch, mode, since_ms, last_message_ms)| LinkLine {
            site,
            node,
            epoch: uint(epoch),
            mode,
            since: format_time(since_ms),
            last_message: format_time(last_message_ms),
        };
        Ok(rows.into_iter().map(line).collect())
    }

    /// Begins the transaction for a message, and fails if its stream is no longer current. It first records
    /// the time in the site's row, which locks out other writers for that site.
    pub(crate) async fn begin_fenced(
        &self,
        link: AdmittedLink,
        now: Millis,
    ) -> Result<(Transaction<'static, Any>, LinkFence), LinkError> {
        let mut tx = self.begin().await?;
        sqlx::query(message_sql!("")).bind(int(now.0)?).bind(link.site).execute(&mut *tx).await?;

        let fence = check_fence(&mut tx, FENCE_SQL, link).await?;
        Ok((tx, fence))
    }

    /// [`Self::begin_fenced`] for a batch. It also counts the batch's `readings` as stored, which nearly all are.
    pub(crate) async fn begin_batch(
        &self,
        link: AdmittedLink,
        readings: i64,
        now: Millis,
    ) -> Result<(Transaction<'static, Any>, LinkFence), LinkError> {
        let mut tx = self.begin().await?;
        let update = sqlx::query(message_sql!(
            ", reading_count = reading_count + $3, intake_revision = intake_revision + 1, waiting_since_ms = NULL, stuck = 0"
        ));
        update.bind(int(now.0)?).bind(link.site).bind(readings).execute(&mut *tx).await?;

        let sql = if self.kind == DatabaseKind::Postgres { POSTGRES_BATCH_FENCE_SQL } else { FENCE_SQL };
        let fence = check_fence(&mut tx, sql, link).await?;
        Ok((tx, fence))
    }

    /// Checks, without a message, that a stream may continue.
    pub(crate) async fn check_link(&self, link: AdmittedLink) -> Result<(), LinkError> {
        let mut tx = self.streams.begin().await?;
        check_fence(&mut tx, FENCE_SQL, link).await.map(|_| ())
    }

    /// Deletes the row of a stream that ended, unless a newer stream has replaced it.
    pub(crate) async fn remove_link(&self, link: AdmittedLink) -> Result<(), AdminStoreError> {
        let delete = sqlx::query("DELETE FROM links WHERE site = $1 AND connection = $2");
        self.execute(delete.bind(link.site).bind(link.connection)).await?;
        self.notify_changed();
        Ok(())
    }

    /// The streams, by site and connection, that need no wake-up: each is its site's current one, the site
    /// is not revoked, and no job is pending.
    pub(crate) async fn idle_links(&self) -> Result<HashSet<(SiteKey, i64)>, AdminStoreError> {
        let query = sqlx::query_as(
            "SELECT l.site, l.connection FROM links l JOIN sites s ON s.key = l.site
             WHERE s.revoked_at_ms IS NULL
                 AND NOT EXISTS (SELECT 1 FROM jobs j WHERE j.site = l.site AND j.state = 'pending')",
        );
        Ok(query.fetch_all(&self.streams).await?.into_iter().collect())
    }

    /// Deletes the stream rows that a server left behind when it did not stop cleanly. Those of other servers stay.
    pub async fn clear_links(&self) -> Result<(), AdminStoreError> {
        if !self.tracks_live_servers() {
            self.execute(sqlx::query("DELETE FROM links")).await?;
        }
        Ok(())
    }
}
