//! `quire node`, as a command and as the Windows service.

mod failed_start;

use std::path::Path;

use quire_cluster::LOCK;
use quire_platform::files::create_private_dir_all;
use quire_platform::owner::become_owner;

use super::args::{NodeArgs, node_options};
use super::recovery;
pub(super) use failed_start::record_usage_error;

/// Runs `quire node`, and records the error with which it ends.
pub(super) fn run(data_dir: &Path, node: NodeArgs) -> anyhow::Result<()> {
    let has_template = node.template.names_cluster();
    // The files that the options name are read with the caller's rights.
    let options = node_options(Some(data_dir.to_owned()), node);
    become_owner(data_dir, LOCK, true)?;

    options.and_then(recovery::run_node).inspect_err(|error| {
        if has_template {
            // A first start has no directory yet. If none can be made, the log still has the error.
            drop(create_private_dir_all(data_dir));
        }
        failed_start::record(data_dir, error);
    })
}
