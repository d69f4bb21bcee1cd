//! The replicated state of privacy: the mask, the key of the pseudonyms, and the count of bytes sent.

use quire_proto::store::{Meta, PutSettings};

use crate::store::tables::{Overlay, TableError};
use crate::upstream::{alert_updates, device_updates};

/// Stores the mask of new settings. After a change, the site sends all devices and open alerts to the Web Admin again,
/// which restores the fields that are no longer masked.
pub(crate) fn set_mask(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    settings: &PutSettings,
) -> Result<(), TableError> {
    meta.sends_display = settings.sends_display;
    if settings.mask == meta.mask {
        return Ok(());
    }

    meta.mask = settings.mask;
    if meta.pseudonym_key.is_empty() {
        meta.pseudonym_key = settings.pseudonym_key.clone();
        meta.clear_faces_through = meta.outbox_acked;
    }

    if meta.upstream.is_none() {
        return Ok(());
    }
    alert_updates::announce_all_open(tables, meta)?;
    device_updates::start_resync(tables, meta)
}

/// Adds to the count of bytes sent to the Web Admin.
pub(crate) fn count_sent_bytes(meta: &mut Meta, bytes: u64, at_ms: u64) {
    if bytes > 0 && meta.sent_bytes == 0 {
        meta.sent_since_ms = at_ms;
    }
    meta.sent_bytes = meta.sent_bytes.saturating_add(bytes);
}
