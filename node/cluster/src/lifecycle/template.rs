//! The options `--cluster`, `--peers` and `--secret`, which are the same on every machine.
//!
//! A usable data directory is opened as always, and `peer_watch` then greets the peers. Otherwise `newcomer` joins or
//! founds the cluster.

use std::path::Path;

use super::peers::PeerList;
use super::start;
use crate::admission::refusal;
use crate::{ClusterSecret, OpenError};

/// The options that name a cluster.
#[derive(Clone)]
pub struct ClusterTemplate {
    pub(super) name: String,
    pub peers: PeerList,
    pub secret: ClusterSecret,
}

impl ClusterTemplate {
    pub fn new(name: String, peers: &[String], secret: ClusterSecret) -> Result<Self, OpenError> {
        start::check_cluster_name("--cluster", &name)?;
        let peers = PeerList::parse(peers).map_err(OpenError::Address)?;
        Ok(ClusterTemplate { name, peers, secret })
    }
}

/// Whether a node whose data directory fails to open with this error looks for a cluster to join.
pub fn may_replace_directory(data_dir: &Path, error: &OpenError) -> bool {
    match error {
        OpenError::Fenced(why) => refusal::may_join_again(why),
        OpenError::Damaged { .. } | OpenError::Foreign(..) => true,
        _ => refusal::check_damage(data_dir).is_err(),
    }
}
