//! Lookup of the stored tallies around a time.

use quire_proto::store::Tally;
use sqlx::{Any, Transaction};

use crate::model::tally::decode;

/// Selects the tally of device `d` at the time `$at`, of its latest reading or of one that is kept here. NULL where only the
/// readings tell it, as where the device was met later.
macro_rules! kept_sql {
    ($at:literal) => {
        concat!(
            "CASE WHEN d.metered_at_ms <= ",
            $at,
            " THEN d.tally ELSE (SELECT m.tally FROM month_ends m
                WHERE m.site = d.site AND m.device = d.id AND m.until_ms > ",
            $at,
            " AND m.from_ms <= ",
            $at,
            " LIMIT 1) END"
        )
    };
}
pub(crate) use kept_sql;

/// Selects a tally of device `$device` of cluster `$cluster`: of the first reading in `$order` of those whose time is `$at`.
/// One look into the index for each registration of the cluster.
macro_rules! tally_sql {
    ($at:literal, $order:literal, $device:literal, $cluster:literal) => {
        concat!(
            "(SELECT r.tally FROM sites o JOIN readings r ON r.key =
                  (SELECT key FROM readings WHERE site = o.key AND device = ",
            $device,
            " AND at_ms ",
            $at,
            " ORDER BY at_ms ",
            $order,
            ", key ",
            $order,
            " LIMIT 1) WHERE o.cluster_id = ",
            $cluster,
            " ORDER BY r.at_ms ",
            $order,
            ", r.key ",
            $order,
            " LIMIT 1)"
        )
    };
}
pub(crate) use tally_sql;

/// The tallies of device `$1` in the cluster of site `$2`: the last up to time `$3`, and the first after it.
pub(crate) const NEIGHBOURS_SQL: &str = concat!(
    "SELECT ",
    tally_sql!("<= $3", "DESC", "$1", "(SELECT cluster_id FROM sites WHERE key = $2)"),
    ", ",
    tally_sql!("> $3", "ASC", "$1", "(SELECT cluster_id FROM sites WHERE key = $2)")
);

/// A device's last tally up to a time, and its first one after that time.
pub(crate) async fn neighbours(
    tx: &mut Transaction<'_, Any>,
    site: i64,
    device: &str,
    at_ms: i64,
) -> Result<(Option<Tally>, Option<Tally>), sqlx::Error> {
    let around: (Option<Vec<u8>>, Option<Vec<u8>>) =
        sqlx::query_as(NEIGHBOURS_SQL).bind(device).bind(site).bind(at_ms).fetch_one(&mut **tx).await?;
    Ok((around.0.as_deref().map(decode), around.1.as_deref().map(decode)))
}
