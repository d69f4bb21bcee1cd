//! SQL for the readings of one face: finding the device that has them, and moving them to another.

use sqlx::{Any, Transaction};

use crate::model::SiteKey;

/// The origins of face `$3` at site `$2`, without those of the site's earlier clusters. The `substr` is there because
/// PostgreSQL's index holds only the beginning of a face.
macro_rules! of_face {
    () => {
        "site = $2 AND face = $3 AND substr(face, 1, 200) = substr($3, 1, 200) AND face <> ''
             AND cluster_id = (SELECT cluster_id FROM sites WHERE key = $2)"
    };
}

/// The device of an origin.
macro_rules! its_device {
    () => {
        "(SELECT device FROM reading_series WHERE key = reading_origins.series)"
    };
}

/// The devices other than `$1` that hold the face's readings: nearly always none.
pub(crate) const OTHER_OWNERS_SQL: &str = concat!(
    "SELECT DISTINCT ",
    its_device!(),
    " FROM reading_origins WHERE ",
    of_face!(),
    " AND ",
    its_device!(),
    " <> $1"
);
/// Renames the face to `$1`.
pub(crate) const RENAME_FACE_SQL: &str =
    concat!("UPDATE reading_origins SET face = $1, hash = NULL WHERE ", of_face!());
/// The device that holds the face's readings; `$1` if there are none.
pub(crate) const FACE_OWNER_SQL: &str = concat!(
    "SELECT coalesce((SELECT ",
    its_device!(),
    " FROM reading_origins WHERE ",
    of_face!(),
    " LIMIT 1), $1)"
);

/// Moves the face's readings to the series `$1`.
pub(crate) const MOVE_READINGS_SQL: &str = concat!(
    "UPDATE readings SET series = $1 WHERE series IN (SELECT series FROM reading_origins WHERE series <> $1 AND ",
    of_face!(),
    ") AND origin IN (SELECT key FROM reading_origins WHERE ",
    of_face!(),
    ")"
);
/// Moves the face's origins to the series `$1`. Each records about the last 20 devices that it belonged to.
const MOVE_ORIGINS_SQL: &str = concat!(
    "UPDATE reading_origins SET series = $1, hash = NULL, former_devices = substr(",
    its_device!(),
    " || ' ' || coalesce(former_devices, ''), 1, 280) WHERE series <> $1 AND ",
    of_face!()
);

/// Moves the readings of some faces to a device.
pub(crate) async fn move_faces(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    faces: &[String],
    device: &str,
) -> Result<(), sqlx::Error> {
    let upsert = sqlx::query_scalar(
        "INSERT INTO reading_series (site, device) VALUES ($1, $2) ON CONFLICT (site, device) DO UPDATE SET device = $2 RETURNING key",
    );
    let series: i64 = upsert.bind(site).bind(device).fetch_one(&mut **tx).await?;

    for face in faces {
        for statement in [MOVE_READINGS_SQL, MOVE_ORIGINS_SQL] {
            sqlx::query(statement).bind(series).bind(site).bind(face).execute(&mut **tx).await?;
        }
    }
    Ok(())
}
