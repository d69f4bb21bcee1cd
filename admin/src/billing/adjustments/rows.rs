//! The stored adjustments of a device that is merged.

use sqlx::AnyConnection;

/// Gives the adjustments of a device that is gone to the one that took its place.
pub(crate) async fn hand_over(
    db: &mut AnyConnection,
    site: i64,
    (from, to): (&str, &str),
) -> Result<(), sqlx::Error> {
    let update = sqlx::query("UPDATE adjustments SET device = $3 WHERE site = $1 AND device = $2");
    update.bind(site).bind(from).bind(to).execute(db).await.map(drop)
}
