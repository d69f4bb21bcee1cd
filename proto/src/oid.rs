//! Object identifiers (RFC 2578 section 7.1.3), stored inline so that hundreds of thousands stay cheap.

use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// An object identifier: up to 128 arcs of 32 bits each (RFC 2578 section 3.5).
#[derive(Clone)]
pub struct Oid(Arcs);

/// With this many arcs, the length and the enum tag, an `Oid` is 64 bytes, which is what a vector would take on the
/// heap. Every OID of the standard printer and host MIBs fits, so a response with 25 objects needs no allocation for
/// its OIDs.
const MAX_INLINE_ARCS: usize = 15;

#[derive(Clone)]
enum Arcs {
    Inline(u8, [u32; MAX_INLINE_ARCS]),
    Long(Box<[u32]>),
}

/// The longest OID that SMI allows.
pub const MAX_ARCS: usize = 128;

impl Oid {
    /// Does not check [`MAX_ARCS`]: the decoder truncates longer OIDs before they get here.
    pub fn new(arcs: &[u32]) -> Self {
        Oid::joined(arcs, &[])
    }

    fn joined(head: &[u32], tail: &[u32]) -> Oid {
        let len = head.len() + tail.len();
        let mut inline = [0; MAX_INLINE_ARCS];
        match inline.get_mut(..len) {
            Some(used) => {
                used[..head.len()].copy_from_slice(head);
                used[head.len()..].copy_from_slice(tail);
                Oid(Arcs::Inline(len as u8, inline))
            }
            None => Oid(Arcs::Long([head, tail].concat().into())),
        }
    }

    pub fn arcs(&self) -> &[u32] {
        match &self.0 {
            Arcs::Inline(len, arcs) => &arcs[..usize::from(*len)],
            Arcs::Long(arcs) => arcs,
        }
    }

    /// True when `self` lies in the subtree of `root`, the root itself included.
    pub fn starts_with(&self, root: &Oid) -> bool {
        self.arcs().starts_with(root.arcs())
    }

    /// The arcs after `root`, if `self` lies in its subtree.
    pub fn suffix(&self, root: &Oid) -> Option<&[u32]> {
        self.arcs().strip_prefix(root.arcs())
    }

    /// `self` with `arcs` appended.
    pub fn child(&self, arcs: &[u32]) -> Oid {
        Oid::joined(self.arcs(), arcs)
    }
}

impl Default for Oid {
    fn default() -> Self {
        Oid::new(&[])
    }
}

impl PartialEq for Oid {
    fn eq(&self, other: &Self) -> bool {
        self.arcs() == other.arcs()
    }
}

impl Eq for Oid {}

impl PartialOrd for Oid {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Oid {
    fn cmp(&self, other: &Self) -> Ordering {
        self.arcs().cmp(other.arcs())
    }
}

impl Hash for Oid {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.arcs().hash(state);
    }
}

impl fmt::Display for Oid {
    /// Formats the arcs in chunks, with one write each, for speed: a reading names about a hundred OIDs.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const ARCS_PER_CHUNK: usize = 24;
        /// A dot and the ten digits of `u32::MAX`.
        const MAX_BYTES_PER_ARC: usize = 11;

        for (n, chunk) in self.arcs().chunks(ARCS_PER_CHUNK).enumerate() {
            // The buffer is filled from its end.
            let mut text = [0; ARCS_PER_CHUNK * MAX_BYTES_PER_ARC];
            let mut start = text.len();
            let mut prepend = |byte| {
                start -= 1;
                text[start] = byte;
            };
            for arc in chunk.iter().rev() {
                let digits = std::iter::successors(Some(*arc), |rest| (*rest > 9).then_some(rest / 10));
                digits.for_each(|rest| prepend(b'0' + (rest % 10) as u8));
                prepend(b'.');
            }

            // The very first arc has no dot before it.
            let text = &text[start + usize::from(n == 0)..];
            f.write_str(std::str::from_utf8(text).unwrap_or_default())?;
        }
        Ok(())
    }
}

impl fmt::Debug for Oid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A text that is not a valid OID.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("`{0}` is not an object identifier: expected numbers joined by dots")]
pub struct BadOid(String);

impl FromStr for Oid {
    type Err = BadOid;

    /// Accepts a leading dot, as some devices write one.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let arcs = text.trim_start_matches('.').split('.').map(str::parse::<u32>);
        let oid: Result<Oid, _> = arcs.collect();
        oid.ok().filter(|oid| oid.arcs().len() <= MAX_ARCS).ok_or_else(|| BadOid(text.to_owned()))
    }
}

impl FromIterator<u32> for Oid {
    /// Takes at most [`MAX_ARCS`] + 1 arcs, so that the caller can still tell that the input was too long.
    fn from_iter<I: IntoIterator<Item = u32>>(arcs: I) -> Self {
        let mut arcs = arcs.into_iter().fuse();
        let mut inline = [0; MAX_INLINE_ARCS];
        let mut len = 0;
        for (slot, arc) in inline.iter_mut().zip(&mut arcs) {
            *slot = arc;
            len += 1;
        }

        let Some(next) = arcs.next() else { return Oid(Arcs::Inline(len, inline)) };
        let all = inline.into_iter().chain([next]).chain(arcs).take(MAX_ARCS + 1);
        Oid(Arcs::Long(all.collect()))
    }
}

impl Serialize for Oid {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Oid {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oid_text_round_trips_and_invalid_text_is_refused() {
        let oid: Oid = ".1.3.6.1.2.1.43.10.2.1.4.1.1".parse().unwrap();
        assert_eq!(oid.to_string(), "1.3.6.1.2.1.43.10.2.1.4.1.1");

        let column: Oid = "1.3.6.1.2.1.43.10.2.1.4".parse().unwrap();
        assert!(oid.starts_with(&column));
        assert_eq!(oid.suffix(&column), Some(&[1, 1][..]));

        let large = Oid::new(&[u32::MAX; MAX_ARCS]);
        assert_eq!(large.to_string(), [u32::MAX.to_string().as_str(); MAX_ARCS].join("."));
        assert_eq!(large.to_string().parse::<Oid>(), Ok(large));

        assert!("1..3".parse::<Oid>().is_err());
        assert!("".parse::<Oid>().is_err());
        assert!("1.4294967296".parse::<Oid>().is_err());
    }

    #[test]
    fn inline_and_heap_oids_behave_alike() {
        for len in [0, 1, MAX_INLINE_ARCS - 1, MAX_INLINE_ARCS, MAX_INLINE_ARCS + 1, MAX_ARCS] {
            let arcs: Vec<u32> = (0..len as u32).collect();
            let oid = Oid::new(&arcs);
            assert_eq!(oid.arcs(), arcs);
            let next = oid.child(&[7]);
            assert_eq!((next.suffix(&oid), next > oid, next == oid), (Some(&[7][..]), true, false));
            assert_eq!(arcs.iter().copied().collect::<Oid>(), oid);
        }

        assert_eq!(size_of::<Oid>(), 64);
    }
}
