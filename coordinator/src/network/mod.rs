//! Arithmetic on networks: the sizes of units, blocks of them (`block`) and their `search_progress`,
//! sets of addresses (`ip_set`), and distances (`topology`).
//!
//! A block keeps the empty ranges of a large network without rows. `store::ranges` derives the row that one would have.

pub mod block;
pub mod ip_set;
pub mod printer_reach;
pub mod search_progress;
pub mod topology;

use ipnet::IpNet;
use quire_proto::address::MIN_V6_PREFIX;

/// A shorter IPv4 prefix holds more than a million addresses. It is proposed, but swept only if the operator
/// names it.
pub const MIN_V4_PREFIX_LEN: u8 = 12;

/// Prefix lengths of the largest units: 256 addresses, a /24 or a /120.
pub(crate) const V4_UNIT_PREFIX_LEN: u8 = 24;

const V6_UNIT_PREFIX_LEN: u8 = 120;

/// The most address ranges in a plan: four times as many as 10.0.0.0/8 has. At the default rate, one sweep of them takes
/// five days. Settings that name more are refused, and discovered segments share the remainder.
pub const MAX_UNITS: usize = 4 << 16;

/// How many units a prefix has.
pub(crate) fn unit_count(prefix: IpNet) -> u64 {
    if is_neighbours_only(prefix) { 1 } else { 1 << unit_length(prefix).saturating_sub(prefix.prefix_len()) }
}

pub(crate) fn unit_length(prefix: IpNet) -> u8 {
    if prefix.max_prefix_len() == 32 { V4_UNIT_PREFIX_LEN } else { V6_UNIT_PREFIX_LEN }
}

/// Whether only addresses from neighbour tables are probed in this prefix: IPv6 shorter than /116.
pub fn is_neighbours_only(prefix: IpNet) -> bool {
    prefix.max_prefix_len() == 128 && prefix.prefix_len() < MIN_V6_PREFIX
}
