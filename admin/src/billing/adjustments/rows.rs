//! The stored adjustments.

use sqlx::AnyConnection;

use crate::model::SiteKey;
use crate::model::period::Period;

/// A row of `adjustments`, without its device.
#[derive(Default)]
pub(crate) struct AdjustmentRow<'a> {
    pub(crate) period_ms: i64,
    pub(crate) mono: i64,
    pub(crate) color: i64,
    pub(crate) amount: i64,
    pub(crate) reason: &'a str,
    pub(crate) corrected_ms: Option<i64>,
    pub(crate) to_color: i64,
}

pub(crate) async fn insert(
    db: &mut AnyConnection,
    site: SiteKey,
    device: &str,
    row: &AdjustmentRow<'_>,
) -> Result<(), sqlx::Error> {
    let insert = sqlx::query(
        "INSERT INTO adjustments (site, device, period_ms, mono, color, amount, reason, corrected_ms, to_color)
         VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9)",
    );
    let insert = insert.bind(site).bind(device).bind(row.period_ms);
    let insert = insert.bind(row.mono).bind(row.color).bind(row.amount).bind(row.reason);
    insert.bind(row.corrected_ms).bind(row.to_color).execute(db).await.map(drop)
}

/// The pages of a device and period that corrections have moved from mono to colour.
pub(crate) async fn moved_to_color(
    db: &mut AnyConnection,
    site: SiteKey,
    device: &str,
    period: Period,
) -> Result<i64, sqlx::Error> {
    let sum = sqlx::query_scalar(
        "SELECT CAST(coalesce(sum(to_color), 0) AS BIGINT) FROM adjustments
         WHERE site = $1 AND device = $2 AND corrected_ms >= $3 AND corrected_ms < $4",
    );
    sum.bind(site)
        .bind(device)
        .bind(period.from.0.cast_signed())
        .bind(period.to.0.cast_signed())
        .fetch_one(db)
        .await
}

/// The same for the corrections that a final period got on later bills, each with its site and device.
pub(crate) async fn moved_after_bill(
    db: &mut AnyConnection,
    period: Period,
) -> Result<Vec<(SiteKey, String, i64)>, sqlx::Error> {
    let rows = sqlx::query_as(
        "SELECT site, device, to_color FROM adjustments WHERE corrected_ms >= $1 AND corrected_ms < $2 AND period_ms >= $2",
    );
    rows.bind(period.from.0.cast_signed()).bind(period.to.0.cast_signed()).fetch_all(db).await
}

/// The money that a device is credited on the bills from `since_ms` on, apart from corrections of its meters.
pub(crate) async fn credited_since(
    db: &mut AnyConnection,
    site: SiteKey,
    device: &str,
    since_ms: i64,
) -> Result<i64, sqlx::Error> {
    let sum = sqlx::query_scalar(
        "SELECT CAST(coalesce(-sum(amount), 0) AS BIGINT) FROM adjustments
         WHERE site = $1 AND device = $2 AND period_ms >= $3 AND corrected_ms IS NULL",
    );
    let credited: i64 = sum.bind(site).bind(device).bind(since_ms).fetch_one(db).await?;
    Ok(credited.max(0))
}

/// Moves the adjustments of the deleted device `from` to `to`, which took its place.
pub(crate) async fn hand_over(
    db: &mut AnyConnection,
    site: SiteKey,
    from: &str,
    to: &str,
) -> Result<(), sqlx::Error> {
    let update = sqlx::query("UPDATE adjustments SET device = $3 WHERE site = $1 AND device = $2");
    update.bind(site).bind(from).bind(to).execute(db).await.map(drop)
}
