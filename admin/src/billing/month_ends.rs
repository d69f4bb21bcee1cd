//! What devices had counted as months ended, kept beside their readings: a bill looks at that, and not at years of them.
//!
//! Architecture Invariant: what is kept says what the readings say. Where one comes or goes between the two that a row names,
//! the row is deleted, and reports ask the readings. So no number depends on which months are kept: those of `serve`'s time
//! zone, from when it was started with it.

use jiff::tz::TimeZone;
use prost::Message as _;
use quire_proto::id::Millis;
use quire_proto::store::Tally;
use sqlx::{Any, Transaction};

use crate::billing::period;
use crate::store::{LinkError, int};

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

/// Keeps what a device had counted as a month ended, if its `next` reading is the first since then; `last` is the tally of the
/// one before.
pub(crate) async fn record(
    tx: &mut Transaction<'_, Any>,
    (site, device): (i64, &str),
    (last, next): (&Tally, &Tally),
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

/// Forgets what a device had counted at a time, because a reading of that time came late. `last` is the tally of its latest one.
pub(crate) async fn invalidate_at(
    tx: &mut Transaction<'_, Any>,
    (site, device): (i64, &str),
    at_ms: u64,
    last: Option<&Tally>,
) -> Result<(), LinkError> {
    let at = int(at_ms)?;
    invalidate(tx, (site, device), (at, at)).await?;
    if last.is_some_and(|last| last.at_ms <= at_ms) {
        // Late by its site's clock, and yet the last one by ours.
        let unknown = sqlx::query("UPDATE devices SET tally = NULL WHERE site = $1 AND id = $2");
        unknown.bind(site).bind(device).execute(&mut **tx).await?;
    }
    Ok(())
}

/// The same for all times from one to another.
pub(crate) async fn invalidate(
    tx: &mut Transaction<'_, Any>,
    (site, device): (i64, &str),
    (from, to): (i64, i64),
) -> Result<(), LinkError> {
    sqlx::query("DELETE FROM month_ends WHERE site = $1 AND device = $2 AND until_ms > $3 AND from_ms <= $4")
        .bind(site)
        .bind(device)
        .bind(from)
        .bind(to)
        .execute(&mut **tx)
        .await?;
    Ok(())
}
