//! The finding for printers that no import or user has assigned to the dealer. Once a customer's fleet is imported, any other printer may be the customer's own.
//!
//! A machine is named at any of its sources: by an import, as a manual device, by an equipment ID, by a change of its contract or
//! its managed flag, or by accepting the finding. So is one that was billed before its customer had imported machines.

use std::collections::{BTreeMap, BTreeSet};

use sqlx::AnyConnection;

use crate::billing::calendar::SitePeriod;
use crate::model::SiteKey;
use crate::sheet::values::serial_key;
use crate::store::reading_origins::of_device_sql;

/// The devices of site `$1` whose machine no user has named, each with the user who has accepted that. An accepted one is left out
/// once it has been on a final bill. A source of another customer than `$2` does not count if it is only known not to be managed.
const CANDIDATES_SQL: &str = concat!(
    "SELECT d.id, d.serial, a.accepted_by FROM devices d
     LEFT JOIN accepted_checks a ON a.site = d.site AND a.device = d.id AND a.kind = 'unnamed'
     WHERE d.site = $1 AND NOT EXISTS (
         SELECT 1 FROM machine_sources m JOIN machine_sources o ON o.machine = m.machine JOIN sites s ON s.key = o.site
         LEFT JOIN equipment e ON e.site = o.site AND e.device = o.device
         LEFT JOIN billed b ON b.site = o.site AND b.device = o.device
         WHERE m.site = d.site AND m.device = d.id
             AND (s.customer = $2 OR o.site = m.site OR coalesce(e.managed, 1) = 1
                  OR EXISTS (SELECT 1 FROM contract_terms t WHERE t.site = o.site AND t.device = o.device AND t.state = 2))
             AND (e.flagged_ms IS NOT NULL OR e.equipment_id IS NOT NULL OR o.device LIKE 'manual-%'
                  OR EXISTS (SELECT 1 FROM accepted_checks k WHERE k.site = o.site AND k.device = o.device
                                 AND (k.kind = 'added' OR k.kind = 'unnamed' AND (b.site IS NOT NULL OR o.key <> m.key)))
                  OR b.site IS NOT NULL AND EXISTS (SELECT 1 FROM readings WHERE at_ms <= s.named_until_ms AND ",
    of_device_sql!("o.site", "o.device"),
    ")))"
);

/// What the finding says.
pub(super) const FINDING: &str =
    "It may be the customer's own. If it is yours, it is billed from its first reading.";

/// Whether an import has named machines at a period's site, or at another site of its customer.
async fn has_imports(db: &mut AnyConnection, open: &SitePeriod) -> Result<bool, sqlx::Error> {
    let any = sqlx::query(
        "SELECT 1 FROM sites s WHERE (s.key = $1 OR s.customer = $2)
             AND EXISTS (SELECT 1 FROM imported_machines i WHERE i.site = s.key) LIMIT 1",
    );
    Ok(any.bind(open.site.key).bind(open.customer_key).fetch_optional(db).await?.is_some())
}

/// The unnamed devices of a period's site, by id, each with whether a user has accepted its finding.
pub(crate) async fn unnamed_devices(
    db: &mut AnyConnection,
    open: &SitePeriod,
) -> Result<BTreeMap<String, bool>, sqlx::Error> {
    let mut unnamed = BTreeMap::new();
    if !has_imports(db, open).await? {
        return Ok(unnamed);
    }

    let candidates = sqlx::query_as(CANDIDATES_SQL).bind(open.site.key).bind(open.customer_key);
    let candidates: Vec<(String, Option<String>, Option<String>)> = candidates.fetch_all(&mut *db).await?;
    let imported_here = sqlx::query_scalar("SELECT serial_key FROM imported_machines WHERE site = $1");
    let imported_here: BTreeSet<String> =
        imported_here.bind(open.site.key).fetch_all(&mut *db).await?.into_iter().collect();

    for (id, serial, accepted_by) in candidates {
        let key = serial.as_deref().map(serial_key).unwrap_or_default();
        if imported_here.contains(&key) {
            continue;
        }

        let elsewhere = sqlx::query(
            "SELECT 1 FROM imported_machines i JOIN sites s ON s.key = i.site WHERE i.serial_key = $1 AND s.customer = $2 LIMIT 1",
        );
        if elsewhere.bind(key).bind(open.customer_key).fetch_optional(&mut *db).await?.is_none() {
            unnamed.insert(id, accepted_by.is_some());
        }
    }
    Ok(unnamed)
}

/// Records that a reported device has taken the place of one that a user or an import added.
pub(crate) async fn record_added(
    db: &mut AnyConnection,
    site: SiteKey,
    device: &str,
) -> Result<(), sqlx::Error> {
    let insert = sqlx::query(
        "INSERT INTO accepted_checks (site, device, kind, accepted_by) VALUES ($1, $2, 'added', '') ON CONFLICT DO NOTHING",
    );
    insert.bind(site).bind(device).execute(db).await.map(drop)
}

/// Names the devices of a period that becomes final, unless its customer has imported machines. A later import then does not
/// question the fleet that was billed before it.
pub(crate) async fn record_billed(db: &mut AnyConnection, billed: &SitePeriod) -> Result<(), sqlx::Error> {
    if has_imports(db, billed).await? {
        return Ok(());
    }

    let update = sqlx::query("UPDATE sites SET named_until_ms = $1 WHERE key = $2");
    update.bind(billed.period.to.0.cast_signed()).bind(billed.site.key).execute(db).await.map(drop)
}
