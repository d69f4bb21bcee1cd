//! RocksDB merge operator that stores small changes to a row as byte patches.
//!
//! A repeated read of a device changes only 50 to 300 of its row's 2,000 bytes. RocksDB applies the patches
//! when the row is read, and during compaction.
//!
//! A patch starts with the length of the old row. Each step then has three lengths (bytes to keep, to delete
//! and to insert), followed by the inserted bytes. The rest of the row after the last step is kept.
//!
//! Invariant: a patch is applied only to the row that it was computed from. If the row has another length,
//! the merge fails.

use prost::{decode_length_delimiter, encode_length_delimiter};
use rocksdb::{MergeOperands, Options};

/// Consecutive bytes that must match to end a change.
const RESYNC_BYTES: usize = 4;
/// Bytes that a single change may replace. A larger change, such as a new name, writes the whole row.
const MAX_CHANGE_BYTES: usize = 32;
/// About one in this many patches is replaced by the whole row, which keeps chains of patches short.
const FULL_ROW_ONE_IN: u8 = 16;

/// The patch that turns `old` into `new`. `None` if the whole row should be written instead.
pub(crate) fn diff(old: &[u8], new: &[u8]) -> Option<Vec<u8>> {
    let mut patch = Vec::with_capacity(256);
    encode_length_delimiter(old.len(), &mut patch).ok()?;
    let (mut old, mut new, most) = (old, new, new.len() / 3);
    loop {
        let same = common_prefix_len(old, new);
        (old, new) = (&old[same..], &new[same..]);
        if old.is_empty() && new.is_empty() {
            break;
        }
        let (gone, come) = find_resync(old, new)?;
        for length in [same, gone, come] {
            encode_length_delimiter(length, &mut patch).ok()?;
        }
        patch.extend_from_slice(&new[..come]);
        (old, new) = (&old[gone..], &new[come..]);
        if patch.len() > most {
            return None;
        }
    }
    let sum = patch.iter().fold(0_u8, |sum, octet| sum.wrapping_add(*octet));
    (!sum.is_multiple_of(FULL_ROW_ONE_IN)).then_some(patch)
}

/// The length of the common prefix.
fn common_prefix_len(one: &[u8], other: &[u8]) -> usize {
    // Most of a row is: a few words at a time.
    const STEP: usize = 32;
    let steps = one.chunks_exact(STEP).zip(other.chunks_exact(STEP));
    let whole = STEP * steps.take_while(|(one, other)| one == other).count();
    let rest = one[whole..].iter().zip(&other[whole..]);
    whole + rest.take_while(|(one, other)| one == other).count()
}

/// The fewest bytes to delete and insert until both rows match again, preferring equal counts.
fn find_resync(old: &[u8], new: &[u8]) -> Option<(usize, usize)> {
    let meets = |gone: usize, come: usize| match (old.get(gone..), new.get(come..)) {
        (Some(old), Some(new)) => {
            match (old.first_chunk::<RESYNC_BYTES>(), new.first_chunk::<RESYNC_BYTES>()) {
                (Some(one), Some(other)) => one == other,
                _ => old == new,
            }
        }
        _ => false,
    };
    let around = |most: usize| (0..=most).rev().flat_map(move |fewer| [(most, fewer), (fewer, most)]);
    (1..=MAX_CHANGE_BYTES).flat_map(around).find(|(gone, come)| meets(*gone, *come))
}

/// The row after a patch; `None` where it is not of this row.
fn apply(old: &[u8], mut patch: &[u8]) -> Option<Vec<u8>> {
    if length(&mut patch)? != old.len() {
        return None;
    }
    let (mut row, mut left) = (Vec::with_capacity(old.len() + patch.len()), old);
    while !patch.is_empty() {
        let [same, gone, come] = [length(&mut patch)?, length(&mut patch)?, length(&mut patch)?];
        let (stays, behind) = left.split_at_checked(same)?;
        let (comes, next) = patch.split_at_checked(come)?;
        row.extend_from_slice(stays);
        row.extend_from_slice(comes);
        (left, patch) = (behind.get(gone..)?, next);
    }
    row.extend_from_slice(left);
    Some(row)
}

fn length(patch: &mut &[u8]) -> Option<usize> {
    decode_length_delimiter(patch).ok()
}

/// Registers the merge operator for a column family.
pub(crate) fn install(options: &mut Options) {
    fn whole(_: &[u8], row: Option<&[u8]>, patches: &MergeOperands) -> Option<Vec<u8>> {
        patches.iter().try_fold(row?.to_vec(), |row, patch| apply(&row, patch))
    }
    // A patch makes sense on its row alone.
    fn none(_: &[u8], _: Option<&[u8]>, _: &MergeOperands) -> Option<Vec<u8>> {
        None
    }
    options.set_merge_operator("patch", whole, none);
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_few_numbers_are_a_short_patch() {
        let old: Vec<u8> = (0..200_u32).flat_map(|n| (n * n).to_be_bytes()).collect();
        // One of several sums may be written whole.
        let patches = (1..9_u8).filter_map(|n| {
            let mut new = old.clone();
            (new[100], new[500]) = (n, n);
            new.insert(300, n);
            let patch = diff(&old, &new)?;
            assert_eq!(apply(&old, &patch).unwrap(), new);
            Some(patch.len())
        });
        let lengths: Vec<usize> = patches.collect();
        assert!(lengths.len() > 4 && lengths.iter().all(|length| *length < 30), "{lengths:?}");
    }

    #[test]
    fn a_patch_of_another_row_is_none() {
        let (old, new) = ([7; 100], [[7; 50], [8; 50]].concat());
        let short = [7; 99];
        assert!(apply(&short, &[100]).is_none());
        assert!(apply(&old, &[100, 101, 0, 0]).is_none(), "more stays than there is");
        assert!(apply(&old, &[100, 0, 0, 1]).is_none(), "it is cut off");
        assert!(diff(&old, &new).is_none(), "half of it is another one");
        assert_eq!(apply(&old, &[100]).unwrap(), old);
    }

    proptest! {
        /// Whatever changed, in whichever places: the row is the new one again.
        #[test]
        fn a_patched_row_is_the_new_one(
            old in proptest::collection::vec(0_u8..4, 0..300),
            changes in proptest::collection::vec((any::<usize>(), 0_usize..6, proptest::collection::vec(any::<u8>(), 0..6)), 0..12),
        ) {
            let mut new = old.clone();
            for (at, gone, come) in changes {
                let from = at % (new.len() + 1);
                let to = (from + gone).min(new.len());
                new.splice(from..to, come);
            }
            if let Some(patch) = diff(&old, &new) {
                prop_assert_eq!(apply(&old, &patch), Some(new));
            }
        }

        #[test]
        fn hostile_patches_never_panic(
            old in proptest::collection::vec(any::<u8>(), 0..9),
            patch in proptest::collection::vec(0_u8..12, 0..20),
        ) {
            let _ = apply(&old, &patch);
        }
    }
}
