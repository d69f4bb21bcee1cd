//! Renaming of stored faces, for sites that send pseudonyms in place of them.
//!
//! A face's own name contains a MAC or IP address. Forgetting replaces it with a local name, and the site's
//! anchors replace either with the pseudonym, so merges and splits still move the earlier readings.

use quire_coordinator::privacy::entry::FACE_PSEUDONYM_PREFIX;
use quire_proto::convert;
use quire_proto::store::{DeviceNews, ReadingRow};
use sqlx::{Any, AssertSqlSafe, Transaction};

use crate::database::strip_nul;
use crate::model::SiteKey;
use crate::model::reading_id::SplitReadingId;
use crate::store::faces::RENAME_FACE_SQL;
use crate::store::reading_origins::id_number_sql;

/// The prefix of the local name of a face whose pseudonym is not known.
const LOCAL_PREFIX: &str = "forgotten:";

/// Renames one face in the readings of the site's cluster. Returns the number of reading origins that changed.
async fn rename(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    from: &str,
    to: &str,
) -> Result<u64, sqlx::Error> {
    if from == to || to.is_empty() {
        return Ok(0);
    }

    let renamed = sqlx::query(RENAME_FACE_SQL).bind(strip_nul(to)).bind(site).bind(from);
    Ok(renamed.execute(&mut **tx).await?.rows_affected())
}

/// Replaces a face's own name with a local one made from the key of one of its readings. Returns the number
/// of origins changed.
pub(super) async fn forget(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    face: &str,
    key: i64,
) -> Result<u64, sqlx::Error> {
    if is_opaque(face) { Ok(0) } else { rename(tx, site, face, &format!("{LOCAL_PREFIX}{key}")).await }
}

/// Whether a face's name says nothing about the device.
pub(super) fn is_opaque(face: &str) -> bool {
    face.is_empty() || face.starts_with(FACE_PSEUDONYM_PREFIX) || face.starts_with(LOCAL_PREFIX)
}

/// Renames the faces of the readings that a device update names as anchors.
pub(crate) async fn apply_anchors(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    news: &DeviceNews,
) -> Result<(), sqlx::Error> {
    if news.anchors.is_empty() {
        return Ok(());
    }

    let cluster_id = sqlx::query_scalar("SELECT cluster_id FROM sites WHERE key = $1");
    let cluster_id: Vec<u8> = cluster_id.bind(site).fetch_one(&mut **tx).await?;

    for anchor in &news.anchors {
        let id = strip_nul(&anchor.reading);
        let stored = sqlx::query_scalar(AssertSqlSafe(format!(
            "SELECT face FROM packed_readings WHERE {} AND id = $2 AND cluster_id = $3",
            id_number_sql("$1")
        )));
        let stored = stored.bind(SplitReadingId::new(&cluster_id, &id).number).bind(&id).bind(&cluster_id);
        let stored: Option<String> = stored.fetch_optional(&mut **tx).await?;
        if let Some(stored) = stored {
            rename(tx, site, &stored, &anchor.face).await?;
        }
    }
    Ok(())
}

/// Whether a reading that arrives `again` is the stored reading with the same id, sent under another mask. If so,
/// renames the stored face to the name that the site now uses.
pub(crate) async fn match_remasked(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    face: &str,
    reading: &[u8],
    again: &ReadingRow,
) -> Result<bool, sqlx::Error> {
    let measurements = |stored: &[u8]| {
        let reading = convert::decode(stored).unwrap_or_default();
        let levels: Vec<_> = reading.supplies.iter().map(|supply| (supply.index, supply.level)).collect();
        (reading.counters, reading.status, levels)
    };

    let masks: i64 = sqlx::query_scalar(
        "SELECT count(*) FROM privacy p JOIN sites s ON s.key = p.site
         WHERE s.cluster_id = (SELECT cluster_id FROM sites WHERE key = $1)",
    )
    .bind(site)
    .fetch_one(&mut **tx)
    .await?;
    // A mask that was set and lifted between two connections shows only in the pseudonyms.
    let was_masked = masks > 0 || again.face.starts_with(FACE_PSEUDONYM_PREFIX);
    if !was_masked || measurements(reading) != measurements(&again.reading) {
        return Ok(false);
    }

    rename(tx, site, face, &again.face).await?;
    Ok(true)
}
