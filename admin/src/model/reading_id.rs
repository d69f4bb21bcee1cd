//! The stored form of a reading's id: one number, by which it is also looked up.
//!
//! A node's ids are `CLUSTER-NODE-COUNT-TIME`. Their number is the count plus an offset for the node, so that a node's
//! readings are neighbours in the index. Any other id is stored as text, with its hash as the number. Different ids
//! can have the same number.

use crate::secret::sha256;

/// SQLite stores a number below 2^47 in six bytes.
const OFFSET_BITS: u32 = 46;
const MAX_COUNT: i64 = 1 << 62;

/// An id in parts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SplitReadingId<'a> {
    whole: &'a str,
    /// What precedes the count.
    pub(crate) prefix: &'a str,
    pub(crate) offset: i64,
    pub(crate) number: i64,
    time: Option<&'a str>,
}

fn hash(cluster_id: &[u8], text: &str) -> i64 {
    let digest = sha256(&[cluster_id, text.as_bytes()].concat());

    (u64::from_be_bytes(digest.first_chunk().copied().unwrap_or_default()) >> (64 - OFFSET_BITS))
        .cast_signed()
}

/// The parts of an id of the form `CLUSTER-NODE-COUNT-TIME`.
struct NodeReadingId<'a> {
    /// `CLUSTER-NODE-`.
    prefix: &'a str,
    count: i64,
    time: &'a str,
}

fn parse(id: &str) -> Option<NodeReadingId<'_>> {
    let (rest, time) = id.rsplit_once('-')?;
    let (prefix, digits) = rest.split_at(rest.rfind('-')? + 1);
    let count =
        digits.parse().ok().filter(|count: &i64| *count < MAX_COUNT && count.to_string() == digits)?;

    Some(NodeReadingId { prefix, count, time })
}

impl<'a> SplitReadingId<'a> {
    pub(crate) fn new(cluster_id: &[u8], whole: &'a str) -> Self {
        let Some(NodeReadingId { prefix, count, time }) = parse(whole) else {
            return SplitReadingId {
                whole,
                prefix: "",
                offset: 0,
                number: hash(cluster_id, whole),
                time: None,
            };
        };

        let offset = hash(cluster_id, prefix);
        SplitReadingId { whole, prefix, offset, number: offset + count, time: Some(time) }
    }

    /// The column `id` of a reading that is stored with the time `at_ms`. `None` if the id can be rebuilt from its
    /// number and that time.
    pub(crate) fn text_at(&self, at_ms: i64) -> Option<&'a str> {
        (self.time != Some(&format!("{at_ms:x}"))).then_some(self.whole)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reading_id_is_stored_as_text_unless_prefix_number_and_time_reproduce_it() {
        let id = SplitReadingId::new(b"cluster", "0a0b0c0d-3-41-18c");
        assert_eq!((id.prefix, id.number - id.offset), ("0a0b0c0d-3-", 41));
        assert_eq!([id.text_at(0x18c), id.text_at(0x18b)], [None, Some("0a0b0c0d-3-41-18c")]);

        for other in ["r41", "0a-3-041-18c", "0a-3-+41-18c", "0a-3-41-18C", "0a-3-9223372036854775807-18c"] {
            assert_eq!(SplitReadingId::new(b"cluster", other).text_at(0x18c), Some(other));
        }
    }
}
