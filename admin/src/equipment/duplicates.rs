//! The warning that two machines have one equipment ID. A user may still save it, for example to swap two IDs.

use quire_proto::input::normalize_name;

use crate::database::{AdminStoreError, fold_case, strip_nul};
use crate::store::AdminStore;

/// The machine that has or gets an equipment ID.
#[derive(Clone, Copy, Debug)]
pub enum IdOwner<'a> {
    /// A site's name and a device's id.
    Device(&'a str, &'a str),
    /// The serial number of a machine that may not be known yet.
    Serial(&'a str),
}

/// A machine with the equipment ID `$1`, other than that of device `$3` at site `$2` and those with serial number `$4`.
const OTHER_MACHINE_SQL: &str = "SELECT s.name, coalesce(d.serial, a.serial, d.model, e.device) FROM equipment e
     JOIN sites s ON s.key = e.site
     LEFT JOIN devices d ON d.site = e.site AND d.id = e.device
     LEFT JOIN manual_devices a ON a.site = e.site AND a.id = e.device AND a.retired_at_ms = 0
     LEFT JOIN machine_sources m ON m.site = e.site AND m.device = e.device
     WHERE e.search = $1 AND s.revoked_at_ms IS NULL AND coalesce(m.role, 0) = 0 AND (d.id IS NOT NULL OR a.id IS NOT NULL)
         AND NOT (s.folded = $2 AND e.device = $3) AND ($4 = '' OR coalesce(lower(d.serial), a.folded, '') <> $4)
         AND NOT EXISTS (SELECT 1 FROM machine_sources o JOIN sites t ON t.key = o.site
                         WHERE o.machine = m.machine AND t.folded = $2 AND o.device = $3)
     ORDER BY s.folded, e.device LIMIT 1";

/// Names another machine in scope that has this equipment ID, if there is one.
pub async fn duplicate_id_warning(
    store: &AdminStore,
    id: &str,
    owner: IdOwner<'_>,
) -> Result<Option<String>, AdminStoreError> {
    let id = normalize_name(id);
    if id.is_empty() {
        return Ok(None);
    }

    let (site, device, serial) = match owner {
        IdOwner::Device(site, device) => (site, device, ""),
        IdOwner::Serial(serial) => ("", "", serial),
    };
    let query = sqlx::query_as(store.scoped(OTHER_MACHINE_SQL)).bind(fold_case(&id));
    let query = query.bind(fold_case(site)).bind(strip_nul(device)).bind(fold_case(serial));
    let other: Option<(String, String)> = query.fetch_optional(&store.read).await?;

    Ok(other.map(|(site, name)| {
        format!(
            "the machine {name} at {site} also has the equipment ID `{id}`: change one, or your accounting system \
             may mix up their meters"
        )
    }))
}
