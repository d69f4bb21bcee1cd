//! Byte patches between two versions of a row.
//!
//! A patch starts with the length of the old row. Each step then has three lengths (bytes to keep, to delete
//! and to insert), followed by the inserted bytes. The rest of the row after the last step is kept.
//!
//! Invariant: a patch is applied only to the row that it was computed from. If the row has another length,
//! `apply` fails.
//!
//! Invariant: packed readings are replicated state, so `diff` may give other patches only with a new cluster version.

use prost::{decode_length_delimiter, encode_length_delimiter};

/// Consecutive bytes that must match to end a change.
const RESYNC_BYTES: usize = 4;
/// Bytes that a single change may replace. A larger change, such as a new name, writes the whole row.
const MAX_CHANGE_BYTES: usize = 32;

/// The patch without any step.
pub(crate) fn unchanged(row: &[u8]) -> Vec<u8> {
    let mut patch = Vec::with_capacity(256);
    prost::encoding::encode_varint(row.len() as u64, &mut patch);
    patch
}

/// The patch that keeps nothing of `old`.
pub(crate) fn replacement(old: &[u8], new: &[u8]) -> Vec<u8> {
    let mut patch = unchanged(old);
    for length in [0, old.len(), new.len()] {
        prost::encoding::encode_varint(length as u64, &mut patch);
    }
    patch.extend_from_slice(new);
    patch
}

/// The patch that turns `old` into `new`. `None` if the whole row should be written instead.
pub fn diff(mut old: &[u8], mut new: &[u8]) -> Option<Vec<u8>> {
    let max_patch_bytes = new.len() / 3;
    let mut patch = unchanged(old);

    loop {
        let keep = common_prefix_len(old, new);
        old = &old[keep..];
        new = &new[keep..];
        if old.is_empty() && new.is_empty() {
            break;
        }

        let (delete, insert) = find_resync(old, new)?;
        for length in [keep, delete, insert] {
            encode_length_delimiter(length, &mut patch).ok()?;
        }
        patch.extend_from_slice(&new[..insert]);
        if patch.len() > max_patch_bytes {
            return None;
        }

        old = &old[delete..];
        new = &new[insert..];
    }

    Some(patch)
}

fn common_prefix_len(one: &[u8], other: &[u8]) -> usize {
    // Most of a row is unchanged, so whole chunks are compared first.
    const CHUNK_BYTES: usize = 32;
    let chunks = one.as_chunks::<CHUNK_BYTES>().0.iter().zip(other.as_chunks::<CHUNK_BYTES>().0);
    let matched = CHUNK_BYTES * chunks.take_while(|(one, other)| one == other).count();

    let rest = one[matched..].iter().zip(&other[matched..]);
    matched + rest.take_while(|(one, other)| one == other).count()
}

/// The fewest bytes to delete and insert until both rows match again, preferring equal counts.
fn find_resync(old: &[u8], new: &[u8]) -> Option<(usize, usize)> {
    let matches_after = |delete: usize, insert: usize| {
        let Some(old) = old.get(delete..) else { return false };
        let Some(new) = new.get(insert..) else { return false };
        match (old.first_chunk::<RESYNC_BYTES>(), new.first_chunk::<RESYNC_BYTES>()) {
            (Some(one), Some(other)) => one == other,
            _ => old == new,
        }
    };

    // All pairs of counts whose larger one is `max`, the most equal first.
    let pairs = |max: usize| (0..=max).rev().flat_map(move |fewer| [(max, fewer), (fewer, max)]);
    (1..=MAX_CHANGE_BYTES).flat_map(pairs).find(|(delete, insert)| matches_after(*delete, *insert))
}

/// Applies a patch to a row. `None` if the patch does not fit this row.
pub fn apply(old: &[u8], mut patch: &[u8]) -> Option<Vec<u8>> {
    if read_length(&mut patch)? != old.len() {
        return None;
    }

    let mut row = Vec::with_capacity(old.len() + patch.len());
    let mut old_rest = old;
    while !patch.is_empty() {
        let keep = read_length(&mut patch)?;
        let delete = read_length(&mut patch)?;
        let insert = read_length(&mut patch)?;

        let (kept, after_kept) = old_rest.split_at_checked(keep)?;
        let (inserted, patch_rest) = patch.split_at_checked(insert)?;
        row.extend_from_slice(kept);
        row.extend_from_slice(inserted);

        old_rest = after_kept.get(delete..)?;
        patch = patch_rest;
    }

    row.extend_from_slice(old_rest);
    Some(row)
}

fn read_length(patch: &mut &[u8]) -> Option<usize> {
    decode_length_delimiter(patch).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn row_diff_of_a_few_changed_bytes_is_a_short_patch() {
        let old: Vec<u8> = (0..200_u32).flat_map(|n| (n * n).to_be_bytes()).collect();

        let patches = (1..9_u8).filter_map(|n| {
            let mut new = old.clone();
            new[100] = n;
            new[500] = n;
            new.insert(300, n);

            let patch = diff(&old, &new)?;
            assert_eq!(apply(&old, &patch).unwrap(), new);
            Some(patch.len())
        });
        let lengths: Vec<usize> = patches.collect();

        assert!(lengths.len() == 8 && lengths.iter().all(|length| *length < 30), "{lengths:?}");
    }

    #[test]
    fn mismatched_row_patch_is_rejected_and_a_large_row_change_gives_no_patch() {
        let old = [7; 100];
        let new = [[7; 50], [8; 50]].concat();
        let short = [7; 99];

        assert!(apply(&short, &[100]).is_none());
        assert!(apply(&old, &[100, 101, 0, 0]).is_none(), "it keeps more bytes than the row has");
        assert!(apply(&old, &[100, 0, 0, 1]).is_none(), "the patch is truncated");
        assert!(diff(&old, &new).is_none(), "half of the row has changed");
        assert_eq!(apply(&old, &[100]).unwrap(), old);
    }

    proptest! {
        #[test]
        fn row_patch_applied_to_the_old_row_gives_the_new_row(
            old in proptest::collection::vec(0_u8..4, 0..300),
            changes in proptest::collection::vec((any::<usize>(), 0_usize..6, proptest::collection::vec(any::<u8>(), 0..6)), 0..12),
        ) {
            let mut new = old.clone();
            for (at, delete, inserted) in changes {
                let from = at % (new.len() + 1);
                let to = (from + delete).min(new.len());
                new.splice(from..to, inserted);
            }

            if let Some(patch) = diff(&old, &new) {
                prop_assert_eq!(apply(&old, &patch), Some(new));
            }
        }

        #[test]
        fn applying_arbitrary_row_patches_never_panics(
            old in proptest::collection::vec(any::<u8>(), 0..9),
            patch in proptest::collection::vec(0_u8..12, 0..20),
        ) {
            let _ = apply(&old, &patch);
        }
    }
}
