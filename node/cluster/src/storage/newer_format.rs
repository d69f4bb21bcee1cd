//! Distinguishes a database that a newer RocksDB wrote from a damaged one. RocksDB calls both "Corruption".

/// Parts of RocksDB's errors for a table format, checksum, compression or manifest record that it does not
/// know, and for column families of a later release. Manifest records have their own checksum, so an unknown
/// tag in one is no damage.
const ERROR_TEXTS: [&str; 9] = [
    "unsupported format_version",
    "Unknown Footer version",
    "unsupported checksum type",
    "Unsupported compression method",
    "VersionEdit: unknown tag",
    "new-file4 custom field not supported",
    "unknown WriteBatch tag",
    "Column families not opened",
    "was created with newer version of RocksDB",
];

/// What to do about such a database.
pub const ADVICE: &str = "it was written by a newer RocksDB or a later release than this program has. Keep the \
    directory as it is, and start the build of Quire that wrote it, or a later one. To go back to this build, make a \
    backup with the newer one and restore it here";

/// Whether this error of RocksDB names a format that this build does not know.
pub fn is_cause_of(error: &str) -> bool {
    ERROR_TEXTS.iter().any(|text| error.contains(text))
}
