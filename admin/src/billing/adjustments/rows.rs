//! Moves stored adjustments when devices merge.

use sqlx::AnyConnection;

use crate::model::SiteKey;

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
