//! Receiving side of delta batches (`quire_proto::delta`): loads their bases from the site's stored readings.

use std::collections::HashMap;

use quire_proto::delta::{self, MAX_BASE_BYTES, MAX_DELTA_ENTRIES};
use quire_proto::store::ReadingRow;
use quire_proto::upstream::DeltaBatch;

use crate::database::{int, uint, union_all};
use crate::intake::bulk::GROUP_SIZE;
use crate::intake::entry::MAX_TEXT_BYTES;
use crate::model::error::malformed;
use crate::model::packed_reading::unpack;
use crate::model::{LinkError, SiteKey};
use crate::store::AdminStore;

/// The query truncates a packed reading to this length. A condition on its length would make the view assemble it
/// twice.
const MAX_PACKED_BYTES: usize = 2 * MAX_BASE_BYTES;

#[derive(sqlx::FromRow)]
struct StoredBase {
    id: String,
    device: String,
    unit: String,
    address: String,
    face: String,
    node: i64,
    epoch: i64,
    reading: Vec<u8>,
}

/// Loads the bases of a batch, by device. Those that are not stored are left out.
pub(crate) async fn delta_bases(
    store: &AdminStore,
    site: SiteKey,
    batch: &DeltaBatch,
) -> Result<HashMap<String, ReadingRow>, LinkError> {
    if batch.entries.len() > MAX_DELTA_ENTRIES {
        return Err(malformed(format!("a delta batch of {} entries is too large", batch.entries.len())));
    }
    let wanted = delta::wanted_bases(batch);
    if wanted.iter().any(|(device, _)| device.len() > MAX_TEXT_BYTES || device.contains('\0')) {
        return Err(malformed("a delta batch has a device id that is too long or has a NUL"));
    }

    let mut connection = store.streams.acquire().await?;
    let mut bases = HashMap::with_capacity(wanted.len());
    for group in wanted.chunks(GROUP_SIZE) {
        let mut query = sqlx::query_as(union_all(group.len(), |n| {
            let device = 2 * n + 2;
            let at_ms = device + 1;
            format!(
                "SELECT id, device, unit, address, face, node, epoch, coalesce(substr(reading, 1, {MAX_PACKED_BYTES}), reading) AS reading
                 FROM packed_readings WHERE length(face) <= {MAX_BASE_BYTES} AND key =
                     (SELECT key FROM readings WHERE series = (SELECT key FROM reading_series WHERE site = $1 AND device = ${device})
                      AND at_ms < ${at_ms}
                      ORDER BY at_ms DESC, key DESC LIMIT 1)"
            )
        }))
        .bind(site);

        for (device, at_ms) in group {
            query = query.bind(*device).bind(int(*at_ms)?);
        }

        let mut found: Vec<StoredBase> = query.fetch_all(&mut *connection).await?;
        found.retain(|base| base.reading.len() < MAX_PACKED_BYTES);
        for StoredBase { id, device, unit, address, face, node, epoch, reading } in found {
            let row = ReadingRow {
                id,
                unit,
                address,
                face,
                node: uint(node),
                epoch: uint(epoch),
                reading: unpack(reading).into(),
                ..ReadingRow::default()
            };
            if row.reading.len() + row.face.len() <= MAX_BASE_BYTES {
                bases.insert(device, row);
            }
        }
    }
    Ok(bases)
}
