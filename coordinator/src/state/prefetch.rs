//! Batched prefetch of the rows that a plan or a run of observations will read.
//!
//! The keys are worked out before any observation is applied. Read together and in key order, the rows cost
//! the store a fraction of what single reads cost.
//!
//! Invariant: prefetching affects speed only. A row that was missed is read on demand, and one that was
//! fetched needlessly is discarded.

use bytes::Bytes;
use prost::Message as _;
use quire_proto::store::Plan;
use quire_proto::store::observation::What;

use crate::identity::faces::attached::attached_faces_key;
use crate::identity::faces::fast_path;
use crate::identity::observation::{ObservedIdentity, ParsedObservation};
use crate::store::projection::FaceDeviceView;
use crate::store::tables::{Overlay, RowKey, Table, TableError, TableRead as _};

/// Observations per prefetch: about 1,500 rows and 1 MB, however long the log entry is.
pub(crate) const BATCH_SIZE: usize = 512;

fn key(table: Table, key: &str) -> RowKey {
    (table, Bytes::copy_from_slice(key.as_bytes()))
}

/// Prefetches the row and the clock of each unit in a plan.
pub(super) fn load_units(tables: &Overlay<'_>, plan: &Plan) -> Result<(), TableError> {
    let units = plan.grants.iter().map(|grant| &grant.unit).chain(&plan.drop_units);
    tables.prefetch(units.flat_map(|unit| [key(Table::Units, unit), key(Table::Service, unit)]).collect())
}

/// Prefetches the rows that applying `batch` will read. Each round uses the rows of the round before to find its keys.
pub(crate) fn load_rows(tables: &Overlay<'_>, batch: &[ParsedObservation]) -> Result<(), TableError> {
    // The rows that the observations name directly.
    let mut named: Vec<RowKey> = Vec::new();
    for parsed in batch {
        named.extend(parsed.unit.as_ref().map(|unit| key(Table::Units, unit.as_str())));
        match &parsed.observation.what {
            Some(What::Reading(_)) => named.push(key(Table::Evidence, &parsed.address_key)),
            Some(What::Silence(silence)) => named.push(key(Table::Devices, &silence.device)),
            Some(What::Sweep(_) | What::Block(_) | What::Survey(_) | What::Routers(_) | What::Refusal(_))
            | Some(What::Packets(_))
            | None => {}
        }
    }
    tables.prefetch(named)?;

    // The devices that hold the readings' addresses.
    let mut devices: Vec<RowKey> = Vec::new();
    for parsed in batch.iter().filter(|parsed| parsed.reading_view.is_some()) {
        let device_id = tables.get(Table::Evidence, parsed.address_key.as_bytes())?;
        devices.extend(device_id.map(|id| (Table::Devices, id)));
    }
    tables.prefetch(devices)?;

    let mut slow_path: Vec<&ObservedIdentity> = Vec::new();
    for parsed in batch {
        if parsed.reading_view.is_some() && fast_path::candidate_row(tables, parsed)?.is_none() {
            slow_path.extend(parsed.identity());
        }
    }
    load_identity_rows(tables, &slow_path)
}

/// Prefetches the additional rows for readings that miss the identity fast path.
fn load_identity_rows(tables: &Overlay<'_>, identities: &[&ObservedIdentity]) -> Result<(), TableError> {
    let mut faces_and_evidence: Vec<RowKey> = Vec::new();
    for identity in identities {
        faces_and_evidence.extend(identity.face.as_ref().map(|face| key(Table::Faces, face)));
        faces_and_evidence.extend(identity.evidence.strong_keys().map(|evidence| key(Table::Keys, evidence)));
    }
    tables.prefetch(faces_and_evidence)?;

    let mut dependent: Vec<RowKey> = Vec::new();
    for identity in identities {
        let Some(face) = &identity.face else { continue };
        match tables.get(Table::Faces, face.as_bytes())? {
            Some(stored) => {
                let device = FaceDeviceView::decode(stored).map(|face| face.device).unwrap_or_default();
                dependent.push(key(Table::Devices, &device));
            }
            None => {
                // The face is unknown. These are the rows that creating a device reads.
                dependent.push(key(Table::Keys, &attached_faces_key(face)));
                dependent.push(key(Table::Keys, &identity.evidence.address));
            }
        }
    }
    tables.prefetch(dependent)
}
