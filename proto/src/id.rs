//! Identifiers of nodes, devices, units and readings, and the `Epoch` and `Millis` types.
//!
//! Device and reading ids also contain a time, so a node or a log that was rolled back never repeats an id
//! from the lost period.

use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::str::FromStr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::shared::SharedStr;

/// A cluster member: the log index of the entry that admitted it, and therefore never reused. 0 means no node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct NodeId(pub u64);

impl NodeId {
    /// The owner of a unit that is assigned to no node.
    pub const UNASSIGNED: NodeId = NodeId(0);
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// A fencing number: the log index of the grant or claim it belongs to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Epoch(pub u64);

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// Milliseconds since the Unix epoch, UTC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Millis(pub u64);

impl Millis {
    /// RFC 3339 in UTC with milliseconds, as every listing prints it.
    pub fn rfc3339(self) -> String {
        let at = jiff::Timestamp::from_millisecond(i64::try_from(self.0).unwrap_or(i64::MAX))
            .unwrap_or(jiff::Timestamp::MAX);
        format!("{at:.3}")
    }

    /// Whether at least `period_ms` have passed between this time and `now`. A time more than `period_ms` in the
    /// future must come from a wrong clock, and also counts as passed, so that nothing waits for it.
    pub fn has_lasted(self, period_ms: u64, now: Millis) -> bool {
        self.0.saturating_add(period_ms) <= now.0 || self.0 > now.0.saturating_add(period_ms)
    }
}

impl FromStr for Millis {
    type Err = jiff::Error;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let at: jiff::Timestamp = text.parse()?;
        Ok(Millis(u64::try_from(at.as_millisecond()).unwrap_or(0)))
    }
}

/// The zone of a network that names none. The zone that reaches the network best is used.
pub const ANY_ZONE: &str = "any";

/// One piece of work: `zone:prefix`, for example `hq:10.1.4.0/24`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct UnitId(String);

impl UnitId {
    /// The unit of a zone's prefix.
    pub fn new(zone: &str, prefix: IpNet) -> Self {
        UnitId(format!("{zone}:{prefix}"))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub fn zone(&self) -> &str {
        self.0.split_once(':').map_or(ANY_ZONE, |(zone, _)| zone)
    }

    pub fn prefix(&self) -> Option<IpNet> {
        self.0.split_once(':').and_then(|(_, prefix)| prefix.parse().ok())
    }
}

impl fmt::Display for UnitId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A text that is not a valid unit id.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("`{0}` is not an address range: expected ZONE:PREFIX, for example hq:10.1.4.0/24")]
pub struct BadUnit(String);

impl FromStr for UnitId {
    type Err = BadUnit;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.split_once(':') {
            Some((zone, prefix)) if !zone.is_empty() && prefix.parse::<IpNet>().is_ok() => {
                Ok(UnitId(text.to_owned()))
            }
            _ => Err(BadUnit(text.to_owned())),
        }
    }
}

/// The id of a device: 13 characters, minted once and kept when its address or network card changes.
///
/// Stored inline, without an allocation, because a node holds two copies for every device that it knows.
#[derive(Clone, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct DeviceId(IdRepr);

#[derive(Clone)]
enum IdRepr {
    Minted([u8; ID_LEN]),
    /// A text that is not a minted id, as a person may type it. Boxed, so that it does not make every id larger.
    Other(Box<SharedStr>),
}

/// The length of a device id, in characters.
const ID_LEN: usize = 13;

impl DeviceId {
    /// The id of the `ordinal`-th device that the log entry at `index` and time `at_ms` creates, in the cluster that
    /// `salt` identifies. The time is included because a log that is restored to an earlier state reuses its indices.
    ///
    /// The mixing is a bijection on 64 bits, so entries with the same time never mint the same id. Entries with
    /// different times collide with a probability of 2^-64.
    pub fn mint(salt: u64, index: u64, ordinal: u16, at_ms: u64) -> Self {
        let x = (index << 16 | u64::from(ordinal)) ^ salt ^ mix(at_ms);
        DeviceId(IdRepr::Minted(base32(mix(x))))
    }

    /// For a device outside any cluster (`quire discover`): the same evidence gives the same id.
    pub fn from_evidence(evidence: &str) -> Self {
        DeviceId(IdRepr::Minted(base32(fnv1a(evidence.bytes()))))
    }

    pub fn as_str(&self) -> &str {
        match &self.0 {
            // Cannot fail: `Minted` only ever holds ASCII.
            IdRepr::Minted(letters) => std::str::from_utf8(letters).unwrap_or_default(),
            IdRepr::Other(text) => text,
        }
    }
}

impl From<String> for DeviceId {
    fn from(text: String) -> Self {
        match <[u8; ID_LEN]>::try_from(text.as_bytes()) {
            Ok(letters) if letters.is_ascii() => DeviceId(IdRepr::Minted(letters)),
            Ok(_) | Err(_) => DeviceId(IdRepr::Other(Box::new(text.into()))),
        }
    }
}

impl From<DeviceId> for String {
    fn from(id: DeviceId) -> Self {
        id.as_str().to_owned()
    }
}

impl PartialEq for DeviceId {
    fn eq(&self, other: &Self) -> bool {
        self.as_str() == other.as_str()
    }
}

impl Eq for DeviceId {}

impl PartialOrd for DeviceId {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for DeviceId {
    fn cmp(&self, other: &Self) -> Ordering {
        self.as_str().cmp(other.as_str())
    }
}

impl Hash for DeviceId {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_str().hash(state);
    }
}

impl fmt::Debug for DeviceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("DeviceId").field(&self.as_str()).finish()
    }
}

impl fmt::Display for DeviceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// 64-bit FNV-1a. It is the same on every node and in every release, and is not cryptographic.
pub fn fnv1a(bytes: impl IntoIterator<Item = u8>) -> u64 {
    bytes
        .into_iter()
        .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
}

/// SplitMix64's finaliser.
fn mix(mut x: u64) -> u64 {
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

/// Base32 in Crockford's alphabet, which omits the letters that people misread.
fn base32(mut x: u64) -> [u8; ID_LEN] {
    const ALPHABET: &[u8; 32] = b"0123456789abcdefghjkmnpqrstvwxyz";
    let mut out = [0u8; ID_LEN];
    for slot in out.iter_mut().rev() {
        *slot = ALPHABET[(x & 31) as usize];
        x >>= 5;
    }
    out
}

/// The permanent id of a reading: the cluster, the node that took it, that node's sequence number, and the time. The
/// time is included because a node that is restored to an earlier state reuses its sequence numbers.
pub fn reading_id(cluster: &[u8], node: NodeId, seq: u64, at_ms: u64) -> String {
    let cluster = cluster.first_chunk::<4>().map_or(0, |bytes| u32::from_be_bytes(*bytes));
    format!("{cluster:08x}-{node}-{seq}-{at_ms:x}")
}

/// A node's weight for a piece of work in rendezvous hashing. The node with the highest weight does the work, so nodes
/// agree on it without a message.
#[must_use]
pub fn rendezvous_weight(work: &str, node: NodeId) -> u64 {
    // FNV alone mixes the last bytes too little.
    let hash = fnv1a(node.0.to_le_bytes().into_iter().chain(work.bytes()));
    (hash ^ (hash >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_device_ids_are_deterministic_and_differ_for_different_inputs() {
        let a = DeviceId::mint(7, 1043, 0, 0);
        assert_eq!(a.as_str(), "048jfgw63a4d6");
        assert_ne!(a, DeviceId::mint(7, 1043, 1, 0));
        assert_ne!(a, DeviceId::mint(7, 1044, 0, 0));
        assert_ne!(a, DeviceId::mint(7, 1043, 0, 9));
    }

    #[test]
    fn device_id_round_trips_any_text_and_fits_16_bytes() {
        for text in ["", "0123456789abc", "0123456789abé", "something else"] {
            let id = DeviceId::from(text.to_owned());
            assert_eq!((id.as_str(), id.to_string()), (text, text.to_owned()));
            assert_eq!(serde_json::to_string(&id).unwrap(), format!("{text:?}"));
            assert_eq!(serde_json::from_str::<DeviceId>(&format!("{text:?}")).unwrap(), id);
        }

        let minted = DeviceId::mint(7, 1043, 0, 9);
        assert_eq!(DeviceId::from(minted.to_string()), minted);
        assert_eq!(size_of::<DeviceId>(), 16);
    }

    #[test]
    fn address_range_id_parses_only_with_a_zone_and_a_prefix() {
        let unit: UnitId = "hq:10.1.4.0/24".parse().unwrap();
        assert_eq!(unit.zone(), "hq");
        assert_eq!(unit.prefix(), "10.1.4.0/24".parse().ok());
        assert!("10.1.4.0/24".parse::<UnitId>().is_err());
        assert!(":10.1.4.0/24".parse::<UnitId>().is_err());
    }

    #[test]
    fn timestamp_prints_as_rfc_3339_in_utc_and_parses_back() {
        assert_eq!(Millis(1_700_000_000_123).rfc3339(), "2023-11-14T22:13:20.123Z");
        assert_eq!("2023-11-14T22:13:20.123Z".parse::<Millis>().unwrap(), Millis(1_700_000_000_123));
    }

    #[test]
    fn timeout_counts_as_elapsed_if_its_start_is_far_in_the_future() {
        let now = Millis(1_000);
        for (began, expected) in
            [(0, true), (900, true), (901, false), (1_100, false), (1_101, true), (u64::MAX, true)]
        {
            assert_eq!(Millis(began).has_lasted(100, now), expected, "{began}");
        }
        assert!(!Millis(7).has_lasted(u64::MAX, now));
    }
}
