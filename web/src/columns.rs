//! Table and CSV columns of the device and reading listings.
//!
//! `quire` and `quire-admin` share them, so that a script that parses the files of one program also parses
//! those of the other.

/// A heading and the dotted path of its value in a line's JSON. CSV writes the heading in lower case.
pub type Column = (&'static str, &'static str);

/// The headings of a table on a terminal. They use the current terms, while CSV keeps the names that scripts rely on.
pub fn table_headings(columns: &[Column]) -> impl Iterator<Item = &'static str> {
    // A listing that begins with `UNIT` lists address ranges. Elsewhere, a unit is a unit of measure.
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
    /// The columns that fit on a screen.
    pub table: &'static [Column],
    pub csv: &'static [Column],
}

/// Builds [`Columns`] from the table's columns and the further ones that CSV appends.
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

/// The columns that a console's downloads append to those of a device.
pub const NETWORK_LABELS: [Column; 3] =
    [("NETWORK", "network"), ("NETWORK NAME", "network_name"), ("NETWORK LOCATION", "network_location")];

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
    fn table_heading_unit_is_shown_as_address_range_only_in_the_first_column() {
        let headings = |columns: &[Column]| table_headings(columns).collect::<Vec<_>>();
        assert_eq!(headings(&[("UNIT", "unit"), ("SEGMENT", "segment")]), ["ADDRESS RANGE", "NETWORK"]);
        assert_eq!(headings(&[("LEVEL", "level"), ("UNIT", "unit")]), ["LEVEL", "UNIT"]);
    }

    #[test]
    fn csv_export_starts_with_the_table_columns_and_has_every_page_counter() {
        for listing in [DEVICES, READINGS] {
            assert!(listing.csv.starts_with(listing.table));
            for counter in quire_proto::reading::CounterField::NAMES.into_iter().chain(["unit"]) {
                let path = format!("counters.{counter}");
                assert!(listing.csv.iter().any(|column| column.1 == path), "{path}");
            }
        }
    }
}
