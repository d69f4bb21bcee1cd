//! Object identifiers (RFC 2578 section 7.1.3), stored inline so that hundreds of thousands stay cheap.

use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// An object identifier: up to 128 arcs of 32 bits each (RFC 2578 section 3.5).
#[derive(Clone)]
pub struct Oid(Arcs);

/// Every OID of the standard printer and host MIBs fits in 64 bytes together with its length and tag, which
/// is what a vector would take on the heap. A response with 25 objects then needs no allocation for its OIDs.
const MAX_INLINE_ARCS: usize = 15;

#[derive(Clone)]
enum Arcs {
    Inline(u8, [u32; MAX_INLINE_ARCS]),
    Long(Box<[u32]>),
}

/// The longest OID that SMI allows.
pub const MAX_ARCS: usize = 128;

impl Oid {
    /// The OID of these arcs; longer than [`MAX_ARCS`] is cut off by the decoder before it gets here.
    pub fn new(arcs: &[u32]) -> Self {
        Oid::joined(arcs, &[])
    }

    fn joined(head: &[u32], tail: &[u32]) -> Oid {
        let (mut inline, len) = ([0; MAX_INLINE_ARCS], head.len() + tail.len());
        match inline.get_mut(..len) {
            Some(room) => {
                room[..head.len()].copy_from_slice(head);
                room[head.len()..].copy_from_slice(tail);
                Oid(Arcs::Inline(len as u8, inline))
            }
            None => Oid(Arcs::Long([head, tail].concat().into())),
        }
    }

    /// The arcs, first to last.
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

    /// The arcs behind `root`, where `self` lies in its subtree.
    pub fn suffix(&self, root: &Oid) -> Option<&[u32]> {
        self.arcs().strip_prefix(root.arcs())
    }

    /// `self` with further arcs behind it.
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
    /// Writes many arcs at once: a reading names a hundred OIDs.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        /// Arcs, and octets for a dot and the digits of the largest.
        const PIECE: (usize, usize) = (24, 11);
        for (n, piece) in self.arcs().chunks(PIECE.0).enumerate() {
            let mut text = [0; PIECE.0 * PIECE.1];
            let mut from = text.len();
            let mut put = |octet| {
                from -= 1;
                text[from] = octet;
            };
            for arc in piece.iter().rev() {
                let digits = std::iter::successors(Some(*arc), |rest| (*rest > 9).then_some(rest / 10));
                digits.for_each(|rest| put(b'0' + (rest % 10) as u8));
                put(b'.');
            }
            // Before the first arc of all there is no dot.
            let text = &text[from + usize::from(n == 0)..];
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

/// What is wrong with the text of an OID.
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
    /// What is longer than [`MAX_ARCS`] is cut off behind one more, by which it is known.
    fn from_iter<I: IntoIterator<Item = u32>>(arcs: I) -> Self {
        let (mut inline, mut len, mut arcs) = ([0; MAX_INLINE_ARCS], 0, arcs.into_iter().fuse());
        for (room, arc) in inline.iter_mut().zip(&mut arcs) {
            *room = arc;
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
    fn text_and_arcs_agree() {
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
    fn long_and_short_are_alike() {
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
