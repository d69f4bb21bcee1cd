//! Transmission timing: the packet rate limit, congestion control, path statistics and retransmission.

pub(crate) mod aimd;
pub(crate) mod networks;
pub(crate) mod pacing;
pub(crate) mod path_stats;
pub(crate) mod retransmit;
