//! What is known of a device that its site no longer reads: the site that its machine went to, or the printer that has its address.
//!
//! A site reports neither. The first follows from the machine's placements, and the second from the device's last reading.

use crate::store::reading_origins::of_device_sql;

/// The `FROM` and `WHERE` clauses for the source `h` at another site that now holds the machine of a device.
macro_rules! holder_elsewhere_sql {
    ($site:literal, $device:literal) => {
        concat!(
            "FROM machine_sources ms JOIN machine_sources h ON h.machine = ms.machine AND h.role = 0 AND h.site <> ms.site
             WHERE ms.site = ",
            $site,
            " AND ms.device = ",
            $device,
            " AND ms.role = 1"
        )
    };
}
pub(crate) use holder_elsewhere_sql;

/// `Now at Hamburg` for the row `d` of `devices`; NULL unless its machine has moved. A site outside the scope is not named.
pub(crate) const NOW_AT_SQL: &str = concat!(
    "(SELECT 'Now at ' || coalesce((SELECT z.name FROM sites z WHERE z.key = h.site), 'another site') ",
    holder_elsewhere_sql!("d.site", "d.id"),
    " LIMIT 1)"
);

/// `LaserJet M605 CNB1234 has taken its address 10.1.2.3` for the row `d` of `devices`; NULL unless it has lost its address to a
/// printer that is not its successor. A reading's address may have a port.
pub(crate) const ADDRESS_TAKEN_SQL: &str = concat!(
    "CASE WHEN d.address = '' AND d.successor IS NULL THEN
         (SELECT coalesce(k.model || ' ' || k.serial, k.serial, k.model, 'Another printer') || ' has taken its address ' || k.address
          FROM reading_origins g CROSS JOIN devices k
          WHERE g.key = (SELECT origin FROM readings WHERE ",
    of_device_sql!("d.site", "d.id"),
    " ORDER BY at_ms DESC LIMIT 1)
              AND g.address <> '' AND k.site = d.site AND k.zone = d.zone AND k.address <> '' AND k.expired_at_ms = 0
              AND (g.address = k.address OR g.address LIKE k.address || ':%' OR g.address LIKE '[' || k.address || ']:%')
          ORDER BY k.metered_at_ms DESC LIMIT 1) END"
);
