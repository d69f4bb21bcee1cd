//! Lookup of the stored tallies around a time.

use quire_proto::store::Tally;
use sqlx::{Any, Transaction};

use crate::model::SiteKey;
use crate::model::tally::decode;

/// Selects the tally of device `d` at the time `$at`, from its latest reading or from the `month_ends` cache. NULL if
/// only the readings have the answer, for example if the device was first seen later.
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

/// Selects a tally of device `$device` of site `$site`: that of the first reading in `$order` whose time meets the
/// comparison `$at`.
macro_rules! tally_sql {
    ($at:expr, $order:literal, $device:literal, $site:literal) => {
        concat!(
            "(SELECT tally FROM readings WHERE ",
            $crate::store::reading_origins::of_device_sql!($site, $device),
            " AND at_ms ",
            $at,
            " ORDER BY at_ms ",
            $order,
            ", key ",
            $order,
            " LIMIT 1)"
        )
    };
}
pub(crate) use tally_sql;

/// The tallies of device `$1` of site `$2`: the last up to time `$3`, and the first after it.
pub(crate) const NEIGHBOURS_SQL: &str =
    concat!("SELECT ", tally_sql!("<= $3", "DESC", "$1", "$2"), ", ", tally_sql!("> $3", "ASC", "$1", "$2"));

/// A device's last tally up to a time, and its first one after that time.
pub(crate) async fn neighbours(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    device: &str,
    at_ms: i64,
) -> Result<(Option<Tally>, Option<Tally>), sqlx::Error> {
    let (before, after): (Option<Vec<u8>>, Option<Vec<u8>>) =
        sqlx::query_as(NEIGHBOURS_SQL).bind(device).bind(site).bind(at_ms).fetch_one(&mut **tx).await?;
    Ok((before.as_deref().map(decode), after.as_deref().map(decode)))
}
