//! RocksDB merge operator that stores small changes to a row as byte patches.
//!
//! A repeated read of a device changes only 50 to 300 of its row's 2,000 bytes. RocksDB applies the patches
//! when the row is read, and during compaction.

use quire_coordinator::store::patch::{self, apply};
use rocksdb::{MergeOperands, Options};

/// About one in this many patches is replaced by the whole row, which keeps chains of patches short.
const FULL_ROW_ONE_IN: u8 = 16;

/// The patch that turns `old` into `new`. `None` if the whole row should be written instead.
pub(crate) fn diff(old: &[u8], new: &[u8]) -> Option<Vec<u8>> {
    let patch = patch::diff(old, new)?;

    // The sum of the patch's bytes serves as a pseudo-random number.
    let sum = patch.iter().fold(0_u8, |sum, byte| sum.wrapping_add(*byte));
    (!sum.is_multiple_of(FULL_ROW_ONE_IN)).then_some(patch)
}

/// Registers the merge operator for a column family.
pub(crate) fn install(options: &mut Options) {
    fn full_merge(_: &[u8], row: Option<&[u8]>, patches: &MergeOperands) -> Option<Vec<u8>> {
        patches.iter().try_fold(row?.to_vec(), |row, patch| apply(&row, patch))
    }

    // Patches cannot be combined without their row.
    fn partial_merge(_: &[u8], _: Option<&[u8]>, _: &MergeOperands) -> Option<Vec<u8>> {
        None
    }

    options.set_merge_operator("patch", full_merge, partial_merge);
}
