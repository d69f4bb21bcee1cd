//! The parts that readings share, stored once per site: the series of a device, the origins of its readings, and their
//! bases.
//!
//! Invariant: their writers hold the site's lock. A base never changes, and an origin that changes loses its hash.

use sqlx::{Any, AssertSqlSafe, Transaction};

use crate::database::{union_all, value_rows};
use crate::model::SiteKey;
use crate::model::packed_reading::pack;
use crate::secret::sha256;

/// The condition that a reading belongs to a device.
macro_rules! of_device_sql {
    ($site:expr, $device:expr) => {
        concat!(
            "series = (SELECT rs.key FROM reading_series rs WHERE rs.site = ",
            $site,
            " AND rs.device = ",
            $device,
            ")"
        )
    };
}
pub(crate) use of_device_sql;

/// The end of a statement for the rows of `packed_readings` of site `$1` after the key `$2`, in the order of their keys.
macro_rules! site_after_key_sql {
    () => {
        "site = $1 AND block >= $2 >> 13 AND key + 0 > $2 ORDER BY block, key"
    };
}
pub(crate) use site_after_key_sql;

/// The condition that a row of `packed_readings` may have the id with this number.
pub(crate) fn id_number_sql(number: &str) -> String {
    format!("id_number >> 3 = {number} >> 3 AND id_number = {number}")
}

/// A row of `reading_origins`.
#[derive(Clone, Debug, sqlx::FromRow)]
pub(crate) struct ReadingOrigin {
    pub(crate) device: String,
    pub(crate) cluster_id: Vec<u8>,
    pub(crate) id_prefix: String,
    pub(crate) id_offset: i64,
    pub(crate) face: String,
    pub(crate) unit: String,
    pub(crate) address: String,
    pub(crate) node: i64,
    pub(crate) epoch: i64,
    pub(crate) late: i64,
    /// The content of its base.
    pub(crate) base: Vec<u8>,
    pub(crate) former_devices: Option<String>,
}

/// The keys by which a reading refers to its origin and series.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OriginKeys {
    pub(crate) origin: i64,
    pub(crate) series: i64,
}

fn hash_of(bytes: &[u8]) -> i64 {
    i64::from_be_bytes(sha256(bytes).first_chunk().copied().unwrap_or_default())
}

impl ReadingOrigin {
    pub(crate) fn hash(&self) -> i64 {
        let former = self.former_devices.as_deref().unwrap_or_default();
        let texts = [&*self.device, &self.id_prefix, &self.face, &self.unit, &self.address, former];

        let mut bytes = Vec::with_capacity(self.base.len() + 256);
        for part in texts.map(str::as_bytes).into_iter().chain([&*self.cluster_id, &*self.base]) {
            bytes.extend((part.len() as u64).to_be_bytes());
            bytes.extend(part);
        }
        bytes.extend(
            [self.id_offset, self.node, self.epoch, self.late].into_iter().flat_map(i64::to_be_bytes),
        );
        hash_of(&bytes)
    }
}

/// Stores those of `origins` that the site lacks, and returns the keys of each. `origins` must not be empty. Each
/// distinct length of it takes four of the connection's cached statements.
pub(crate) async fn put_origins(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    origins: &[&ReadingOrigin],
) -> Result<Vec<OriginKeys>, sqlx::Error> {
    let count = origins.len();
    let series_sql = format!(
        "INSERT INTO reading_series (site, device) VALUES {} ON CONFLICT DO NOTHING",
        value_rows(count, 1, 1)
    );
    let bases_sql = format!(
        "INSERT INTO reading_bases (site, hash, content) VALUES {} ON CONFLICT DO NOTHING",
        value_rows(count, 1, 2)
    );
    let lookup_sql = union_all(count, |n| {
        format!(
            "SELECT CAST({n} AS BIGINT), key, series FROM reading_origins WHERE site = $1 AND hash = ${}",
            n + 2
        )
    });

    let mut series = sqlx::query(AssertSqlSafe(series_sql)).bind(site);
    let mut bases = sqlx::query(AssertSqlSafe(bases_sql)).bind(site);
    let mut insert = sqlx::query(AssertSqlSafe(insert_origins_sql(count))).bind(site);
    let mut lookup = sqlx::query_as::<_, (i64, i64, i64)>(lookup_sql).bind(site);
    for origin in origins {
        let base = hash_of(&origin.base);
        let hash = origin.hash();
        series = series.bind(&origin.device);
        bases = bases.bind(base).bind(&origin.base);
        lookup = lookup.bind(hash);

        insert = insert.bind(&origin.device).bind(&origin.cluster_id);
        for text in [&origin.id_prefix, &origin.face, &origin.unit, &origin.address] {
            insert = insert.bind(text);
        }
        for number in [hash, origin.id_offset, origin.node, origin.epoch, origin.late, base] {
            insert = insert.bind(number);
        }
        insert = insert.bind(origin.former_devices.clone());
    }

    for statement in [series, bases, insert] {
        statement.execute(&mut **tx).await?;
    }

    let mut found = lookup.fetch_all(&mut **tx).await?;
    found.sort_unstable();
    Ok(found.into_iter().map(|(_, origin, series)| OriginKeys { origin, series }).collect())
}

fn insert_origins_sql(count: usize) -> String {
    const PARAMETERS: usize = 13;

    let row = |n: usize| {
        let device = 2 + n * PARAMETERS;
        let others: Vec<String> =
            (device + 1..device + PARAMETERS).map(|parameter| format!("${parameter}")).collect();
        format!(
            "($1, (SELECT key FROM reading_series WHERE site = $1 AND device = ${device}), {})",
            others.join(", ")
        )
    };
    format!(
        "INSERT INTO reading_origins (site, series, cluster_id, id_prefix, face, unit, address, hash, id_offset, node, epoch, late, base,
             former_devices) VALUES {} ON CONFLICT DO NOTHING",
        Vec::from_iter((0..count).map(row)).join(", ")
    )
}

/// Replaces the unit, the address and the content of a stored reading.
pub(crate) async fn rewrite_reading(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    key: i64,
    row: &quire_proto::store::ReadingRow,
) -> Result<(), sqlx::Error> {
    let query = sqlx::query_as(
        "SELECT s.device, o.cluster_id, o.id_prefix, o.id_offset, o.face, o.unit, o.address, o.node, o.epoch, o.late, r.reading AS base,
             o.former_devices
         FROM readings r JOIN reading_origins o ON o.key = r.origin JOIN reading_series s ON s.key = r.series WHERE r.key = $1",
    );
    let stored: ReadingOrigin = query.bind(key).fetch_one(&mut **tx).await?;

    let packed = pack(&row.reading);
    let origin =
        ReadingOrigin { unit: row.unit.clone(), address: row.address.clone(), base: packed.base, ..stored };

    for keys in put_origins(tx, site, &[&origin]).await? {
        let update = sqlx::query("UPDATE readings SET reading = $1, origin = $2 WHERE key = $3");
        update.bind(&packed.values).bind(keys.origin).bind(key).execute(&mut **tx).await?;
    }
    Ok(())
}

/// Deletes a site's origins and bases that no reading has any more. It reads all of the site's readings.
pub(crate) async fn delete_unused_origins(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
) -> Result<(), sqlx::Error> {
    for statement in [
        "DELETE FROM reading_origins WHERE key IN
             (SELECT key FROM reading_origins WHERE site = $1 EXCEPT SELECT origin FROM readings WHERE site = $1)",
        "DELETE FROM reading_bases WHERE site = $1 AND hash IN
             (SELECT hash FROM reading_bases WHERE site = $1 EXCEPT SELECT base FROM reading_origins WHERE site = $1)",
    ] {
        sqlx::query(statement).bind(site).execute(&mut **tx).await?;
    }
    Ok(())
}
