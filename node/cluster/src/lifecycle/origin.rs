//! The facts from which `quire_coordinator::raft::cloning` tells a clone from its original.

use std::fs;
use std::path::Path;

use quire_coordinator::raft::cloning::{DataOrigin, MachineFacts};
use quire_proto::store::Member;

use super::addresses::{NodeAddresses, default_name, is_on_this_host};
use crate::admission::refusal;
use crate::write_file_atomically;

/// The file with the host name that the machine had when this node joined.
const HOST_NAME_FILE: &str = "host-name";

fn stored_host_name(data_dir: &Path) -> Option<String> {
    fs::read_to_string(data_dir.join(HOST_NAME_FILE)).ok()
}

pub(super) fn store_host_name(data_dir: &Path) {
    let name = default_name();
    if stored_host_name(data_dir).as_ref() != Some(&name)
        && let Err(error) = write_file_atomically(data_dir, HOST_NAME_FILE, name.as_bytes())
    {
        tracing::warn!(%error, "cannot write to the data directory: check this node's disk");
    }
}

/// Stores the host name in a directory of an earlier release.
pub(super) fn store_host_name_if_missing(data_dir: &Path) {
    if stored_host_name(data_dir).is_none() {
        store_host_name(data_dir);
    }
}

pub(super) fn has_new_host_name(data_dir: &Path) -> bool {
    stored_host_name(data_dir).is_some_and(|stored| stored != default_name())
}

/// `given_name` is the value of `--name`, and `row` the node's row in its own tables.
pub(super) async fn data_origin(
    data_dir: &Path,
    given_name: Option<&str>,
    row: &Member,
    addresses: &NodeAddresses,
) -> DataOrigin {
    let address = &addresses.advertise;
    let was_duplicate = refusal::was_duplicate(data_dir);
    // A clone may have its original's --advertise too.
    if was_duplicate && !is_on_this_host(address).await {
        return DataOrigin::Clone;
    }

    let is_renamed = match given_name {
        Some(name) => name != row.name,
        None => has_new_host_name(data_dir),
    };
    MachineFacts { address, is_renamed, was_duplicate, listed: &addresses.peers.listed }.origin(row)
}
