//! Cache of each device's tally at the end of each month, so that a bill need not search years of readings.
//!
//! Invariant: the cache agrees with the readings. If a reading is added or removed between the two that a row
//! names, the row is deleted, and reports fall back to the readings. So no figure depends on which months are
//! cached: those of `serve`'s time zone, since the server was started with that zone.

use jiff::tz::TimeZone;
use prost::Message as _;
use quire_proto::id::Millis;
use quire_proto::store::Tally;
use sqlx::{Any, Transaction};

use crate::database::int;
use crate::model::{LinkError, SiteKey, period};

/// Caches a device's tally at the end of a month, if `next` is the tally of its first reading since then. `last`
/// is the tally of the reading before.
pub(crate) async fn record(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    device: &str,
    last: &Tally,
    next: &Tally,
    zone: &TimeZone,
) -> Result<(), LinkError> {
    if last.at_ms > period::month_start(Millis(next.at_ms), zone).0 {
        return Ok(());
    }

    sqlx::query(
        "INSERT INTO month_ends (site, device, until_ms, from_ms, tally) VALUES ($1, $2, $3, $4, $5)
         ON CONFLICT (site, device, until_ms) DO NOTHING",
    )
    .bind(site)
    .bind(device)
    .bind(int(next.at_ms)?)
    .bind(int(last.at_ms)?)
    .bind(last.encode_to_vec())
    .execute(&mut **tx)
    .await?;
    Ok(())
}

/// Drops a device's cached tally for the time of a late reading. `last` is the tally of its latest reading.
pub(crate) async fn invalidate_at(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    device: &str,
    at_ms: u64,
    last: Option<&Tally>,
) -> Result<(), LinkError> {
    let at = int(at_ms)?;
    invalidate(tx, site, device, at, at).await?;

    if last.is_some_and(|last| last.at_ms <= at_ms) {
        // The reading is late by its site's clock, but the latest by this server's. So the device's tally is no longer
        // known.
        let clear_tally = sqlx::query("UPDATE devices SET tally = NULL WHERE site = $1 AND id = $2");
        clear_tally.bind(site).bind(device).execute(&mut **tx).await?;
    }
    Ok(())
}

/// Drops a device's cached tallies for all times from `from_ms` to `to_ms`.
pub(crate) async fn invalidate(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    device: &str,
    from_ms: i64,
    to_ms: i64,
) -> Result<(), LinkError> {
    sqlx::query("DELETE FROM month_ends WHERE site = $1 AND device = $2 AND until_ms > $3 AND from_ms <= $4")
        .bind(site)
        .bind(device)
        .bind(from_ms)
        .bind(to_ms)
        .execute(&mut **tx)
        .await?;
    Ok(())
}
