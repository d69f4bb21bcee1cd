//! The move of readings from the table of earlier releases into the narrow one.
//!
//! Each step is one transaction, so a process that is killed loses nothing, and the next one continues.
//!
//! Invariant: a reading keeps its key and its id. No process stores new readings before all are moved, because every
//! process completes the move when it opens the store.

use std::collections::HashMap;
use std::time::Instant;

use sqlx::{Any, Executor as _, Transaction};

use crate::database::migrations::PROGRESS_INTERVAL;
use crate::database::{AdminStoreError, DatabaseKind, insert_all};
use crate::model::SiteKey;
use crate::model::packed_reading::{pack, unpack};
use crate::model::reading_id::SplitReadingId;
use crate::store::AdminStore;
use crate::store::reading_origins::{OriginKeys, ReadingOrigin, put_origins};

const STEP_READINGS: i64 = 4_096;
/// About 70 MB.
const MAX_CACHED_ORIGINS: usize = 1_500_000;

/// The next `$2` readings after the key `$1`.
const NEXT_SQL: &str =
    "SELECT r.*, b.content FROM (SELECT * FROM former_readings WHERE key > $1 ORDER BY key LIMIT $2) r
     LEFT JOIN reading_bases b ON b.site = r.site AND b.hash = r.base ORDER BY r.key";

#[derive(sqlx::FromRow)]
struct FormerReading {
    key: i64,
    site: SiteKey,
    cluster_id: Vec<u8>,
    id: String,
    seq: i64,
    at_ms: i64,
    received_at_ms: i64,
    device: String,
    face: String,
    unit: String,
    address: String,
    node: i64,
    epoch: i64,
    late: i64,
    former_devices: Option<String>,
    tally: Vec<u8>,
    /// The whole reading, or only its values if it has a base.
    reading: Vec<u8>,
    /// The content of its base.
    content: Option<Vec<u8>>,
}

/// The keys of origins by site and hash.
type OriginCache = HashMap<(SiteKey, i64), OriginKeys>;

impl FormerReading {
    /// Returns the reading's origin, and leaves only its values in `reading`.
    fn take_origin(&mut self) -> ReadingOrigin {
        let base = self.content.take().unwrap_or_else(|| {
            let packed = pack(&unpack(std::mem::take(&mut self.reading)));
            self.reading = packed.values;
            packed.base
        });

        let id = SplitReadingId::new(&self.cluster_id, &self.id);
        ReadingOrigin {
            id_prefix: id.prefix.to_owned(),
            id_offset: id.offset,
            cluster_id: self.cluster_id.clone(),
            device: std::mem::take(&mut self.device),
            face: std::mem::take(&mut self.face),
            unit: std::mem::take(&mut self.unit),
            address: std::mem::take(&mut self.address),
            node: self.node,
            epoch: self.epoch,
            late: self.late,
            base,
            former_devices: self.former_devices.take(),
        }
    }
}

/// Moves the next readings, and returns the last key; `None` if none was left.
async fn move_step(
    tx: &mut Transaction<'_, Any>,
    cache: &mut OriginCache,
) -> Result<Option<i64>, sqlx::Error> {
    // Locks a row, so that several processes take turns.
    tx.execute("UPDATE history SET ended_ms = ended_ms").await?;

    let after: i64 =
        sqlx::query_scalar("SELECT coalesce(max(key), 0) FROM readings").fetch_one(&mut **tx).await?;
    let former: Vec<FormerReading> =
        sqlx::query_as(NEXT_SQL).bind(after).bind(STEP_READINGS).fetch_all(&mut **tx).await?;
    let Some(last) = former.last().map(|last| last.key) else { return Ok(None) };

    let mut rows = Vec::new();
    for mut row in former {
        let origin = row.take_origin();
        let cache_key = (row.site, origin.hash());
        let keys = match cache.get(&cache_key) {
            Some(keys) => *keys,
            None => put_origins(tx, row.site, &[&origin]).await?.pop().ok_or(sqlx::Error::RowNotFound)?,
        };
        cache.insert(cache_key, keys);
        rows.push((row, keys));
    }

    let into =
        "readings (key, at_ms, received_at_ms, seq, id_number, origin, site, series, reading, tally, id)";
    insert_all(tx, into, "", &rows, |insert, (row, keys)| {
        let id = SplitReadingId::new(&row.cluster_id, &row.id);
        let numbers = [
            row.key,
            row.at_ms,
            row.received_at_ms,
            row.seq,
            id.number,
            keys.origin,
            row.site.0,
            keys.series,
        ];
        let insert = numbers.into_iter().fold(insert, |insert, number| insert.bind(number));
        insert.bind(&row.reading).bind(&row.tally).bind(id.text_at(row.at_ms).map(str::to_owned))
    })
    .await?;

    let delete = sqlx::query("DELETE FROM former_readings WHERE key > $1 AND key <= $2");
    delete.bind(after).bind(last).execute(&mut **tx).await?;
    Ok(Some(last))
}

impl AdminStore {
    /// Moves all readings that are left, and logs its progress.
    pub(crate) async fn move_former_readings(&self) -> Result<(), AdminStoreError> {
        let last = sqlx::query_scalar("SELECT max(key) FROM former_readings").fetch_one(&self.read).await?;
        let Some(last): Option<i64> = last else { return Ok(()) };
        tracing::info!("moving the readings into a smaller table: after a stop, the next start continues");

        let mut cache = OriginCache::new();
        let mut logged = Instant::now();
        loop {
            let mut tx = self.begin().await?;
            let Some(through) = move_step(&mut tx, &mut cache).await? else {
                if self.kind == DatabaseKind::Postgres {
                    // Frees the old table's space, and gives the planner statistics for the new ones.
                    tx.execute("SET LOCAL statement_timeout = 0; TRUNCATE former_readings; ANALYZE readings, reading_origins, reading_series").await?;
                }
                tracing::info!("moved all readings");
                return Ok(tx.commit().await?);
            };
            tx.commit().await?;

            if cache.len() > MAX_CACHED_ORIGINS {
                cache.clear();
            }
            if logged.elapsed() >= PROGRESS_INTERVAL {
                tracing::info!(percent = through.saturating_mul(100) / last.max(1), "still moving readings");
                logged = Instant::now();
            }
        }
    }
}
