//! Table and CSV columns of the device and reading listings.
//!
//! `quire` and `quire-admin` share them, so that a script that parses the files of one program also parses
//! those of the other.

/// A heading, which files write in lower case, and the path of the value in a line's JSON, its steps joined by dots.
pub type Column = (&'static str, &'static str);

/// The headings of a table on a terminal. They use today's terms, while CSV keeps the names that scripts rely on.
pub fn table_headings(columns: &[Column]) -> impl Iterator<Item = &'static str> {
    // In other listings, a unit is a unit of measure.
    let lists_ranges = columns.first() == Some(&("UNIT", "unit"));
    columns.iter().map(move |(heading, _)| match *heading {
        "UNIT" if lists_ranges => "ADDRESS RANGE",
        "UNITS" => "RANGES",
        "SEGMENT" => "NETWORK",
        "ALIVE" => "ONLINE",
        "NOT TOLD YET" => "PENDING NOTIFICATIONS",
        "OCTETS" => "BYTES",
        "THROUGH" => "LAST ENTRY",
        "PUT" => "ADDED",
        other => other,
    })
}

/// A listing's columns.
#[derive(Clone, Copy, Debug)]
pub struct Columns {
    /// What a screen has room for.
    pub table: &'static [Column],
    /// What files have.
    pub csv: &'static [Column],
}

/// Those that a screen has room for, and those that files have behind them.
macro_rules! columns {
    ([$($both:expr),* $(,)?], [$($file:expr),* $(,)?] $(,)?) => {
        Columns { table: &[$($both),*], csv: &[$($both,)* $($file),*] }
    };
}

/// Devices with their latest reading.
pub const DEVICES: Columns = columns!(
    [
        ("ADDRESS", "address"),
        ("VENDOR", "vendor"),
        ("MODEL", "model"),
        ("SERIAL", "serial"),
        ("MAC", "mac"),
        ("STATUS", "status"),
        ("CONDITIONS", "conditions"),
        ("TOTAL", "counters.total"),
        ("MONO", "counters.mono"),
        ("COLOR", "counters.color"),
        ("NODE", "node"),
        ("ID", "id"),
        ("UNIT", "counters.unit"),
    ],
    [
        ("PRINTS", "counters.prints"),
        ("COPIES", "counters.copies"),
        ("FAXES", "counters.faxes"),
        ("SCANS", "counters.scans"),
        ("DUPLEX", "counters.duplex"),
        ("LARGE", "counters.large"),
        ("NAME", "name"),
        ("LOCATION", "location"),
        ("ASSET", "asset"),
        ("METERED", "metered_at"),
        ("EXPIRED", "expired_at"),
        ("LARGE MONO", "counters.large_mono"),
        ("LARGE COLOR", "counters.large_color"),
    ],
);

/// The columns that a console's downloads have behind those of a device.
pub const NETWORK_LABELS: [Column; 3] =
    [("NETWORK", "network"), ("NETWORK NAME", "network_name"), ("NETWORK LOCATION", "network_location")];

/// Readings.
pub const READINGS: Columns = columns!(
    [
        ("AT", "at"),
        ("DEVICE", "device"),
        ("TOTAL", "counters.total"),
        ("MONO", "counters.mono"),
        ("COLOR", "counters.color"),
        ("STATUS", "status"),
        ("NODE", "node"),
        ("ID", "id"),
        ("UNIT", "counters.unit"),
    ],
    [
        ("PRINTS", "counters.prints"),
        ("COPIES", "counters.copies"),
        ("FAXES", "counters.faxes"),
        ("SCANS", "counters.scans"),
        ("DUPLEX", "counters.duplex"),
        ("LARGE", "counters.large"),
        ("EPOCH", "epoch"),
        ("LARGE MONO", "counters.large_mono"),
        ("LARGE COLOR", "counters.large_color"),
    ],
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_say_unit_only_of_a_unit_of_measure() {
        let headings = |columns: &[Column]| table_headings(columns).collect::<Vec<_>>();
        assert_eq!(headings(&[("UNIT", "unit"), ("SEGMENT", "segment")]), ["ADDRESS RANGE", "NETWORK"]);
        assert_eq!(headings(&[("LEVEL", "level"), ("UNIT", "unit")]), ["LEVEL", "UNIT"]);
    }

    #[test]
    fn files_begin_as_tables_do_and_hold_every_counter() {
        let counters = [
            "total",
            "mono",
            "color",
            "prints",
            "copies",
            "faxes",
            "scans",
            "duplex",
            "large",
            "large_mono",
            "large_color",
            "unit",
        ];
        for listing in [DEVICES, READINGS] {
            assert!(listing.csv.starts_with(listing.table));
            for counter in counters {
                let path = format!("counters.{counter}");
                assert!(listing.csv.iter().any(|column| column.1 == path), "{path}");
            }
        }
    }
}
