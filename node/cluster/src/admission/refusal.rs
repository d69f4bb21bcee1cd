//! Marker files in the data directory that record why a node must not run.
//!
//! `refused` holds the reason for which the other members refused the node. `damaged` names the corruption
//! that RocksDB found. The operator can read both after the process has ended. Both keep the node from
//! starting again, unless it was refused only as a clone and has no template.
//!
//! `refused` also blocks a recovery. If the members that refused the node have been lost since, the operator
//! must delete it.

use std::fs;
use std::io;
use std::path::Path;

use crate::OpenError;
use crate::storage::data_dir::{DB, write_file_atomically};
use crate::storage::newer_format;

const REFUSED_FILE: &str = "refused";
/// The start of the refusal of a clone, in every release.
const DUPLICATE_PREFIX: &str = "duplicate node id";
const DIVERGED_PREFIX: &str = "most other nodes were put back";
/// The operator deletes this file after repairing the database.
const DAMAGED_FILE: &str = "damaged";
const RECOVERY_REQUEST_FILE: &str = "recovery-requested";
const REJOIN_REQUESTED: &str = "an operator has asked this node to join again, for which it needs --secret or a token. Paste the \
    line of `quire token create` with `rejoin` in place of `join`, or delete `refused` in the data directory to keep its data";

/// Lets a node with the cluster secret give up its data, once a cluster has admitted it.
pub fn request_rejoin(data_dir: &Path) -> io::Result<()> {
    write_file_atomically(data_dir, REFUSED_FILE, REJOIN_REQUESTED.as_bytes())
}

pub(crate) fn is_rejoin_requested(data_dir: &Path) -> bool {
    read(data_dir).is_some_and(|why| why == REJOIN_REQUESTED)
}

/// Asks the node that waits on this directory to recover its cluster. Such a node has no control socket.
pub fn request_recovery(data_dir: &Path) -> io::Result<()> {
    write_file_atomically(data_dir, RECOVERY_REQUEST_FILE, b"")
}

pub fn is_recovery_requested(data_dir: &Path) -> bool {
    data_dir.join(RECOVERY_REQUEST_FILE).exists()
}

/// Deletes the request, and returns whether there was one.
pub fn take_recovery_request(data_dir: &Path) -> bool {
    fs::remove_file(data_dir.join(RECOVERY_REQUEST_FILE)).is_ok()
}

/// Records why this directory's node was refused.
pub fn record(data_dir: &Path, why: &str) {
    if let Err(error) = write_file_atomically(data_dir, REFUSED_FILE, why.as_bytes()) {
        tracing::warn!(%error, "cannot write the file `refused` in the data directory: `quire doctor` will not show why this node was refused");
    }
}

/// Removes the refusal. The node was admitted after all, because the other process has ended.
pub(crate) fn clear_refusal(data_dir: &Path) {
    if let Err(error) = remove(data_dir, REFUSED_FILE) {
        tracing::warn!(%error, "cannot delete the outdated file `refused` in the data directory: delete it by hand");
    }
}

/// Removes the markers of a node that used this directory before.
pub(crate) fn clear_all(data_dir: &Path) -> io::Result<()> {
    remove(data_dir, REFUSED_FILE)?;
    remove(data_dir, DAMAGED_FILE)
}

fn remove(data_dir: &Path, marker: &str) -> io::Result<()> {
    match fs::remove_file(data_dir.join(marker)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Why the node was refused, if it was.
pub fn read(data_dir: &Path) -> Option<String> {
    fs::read_to_string(data_dir.join(REFUSED_FILE)).ok()
}

/// Why the node must not start at all. `None` if it was refused only as a clone, whose other process may have ended.
/// Any other refused node could be admitted by peers that were rolled back with it, and would then write entries that
/// conflict with the cluster's.
pub fn permanent_reason(data_dir: &Path) -> Option<String> {
    read(data_dir).filter(|why| !why.starts_with(DUPLICATE_PREFIX))
}

pub(crate) fn was_duplicate(data_dir: &Path) -> bool {
    read(data_dir).is_some_and(|why| why.starts_with(DUPLICATE_PREFIX))
}

/// Whether the node's log has contradicted a leader's. It may hold the newest state.
pub(crate) fn has_diverged(data_dir: &Path) -> bool {
    read(data_dir).is_some_and(|why| why.starts_with(DIVERGED_PREFIX))
}

/// Whether a node with this refusal looks for a cluster to join, which must still prove a newer history.
pub(crate) fn may_join_again(why: &str) -> bool {
    ["this node was removed", "data directory is older", DIVERGED_PREFIX, DUPLICATE_PREFIX, REJOIN_REQUESTED]
        .iter()
        .any(|start| why.starts_with(start))
}

/// Whether a node that has just stopped may join again by itself at its next start.
pub fn may_heal(data_dir: &Path) -> bool {
    read(data_dir).map_or_else(|| check_damage(data_dir).is_err(), |why| may_join_again(&why))
}

/// For a refused node, the text that follows "no node runs on DIR", and the advice for the operator.
pub fn explain(data_dir: &Path) -> Option<(String, String)> {
    let why = read(data_dir)?;
    let (what, fix) =
        why.rsplit_once(". ").unwrap_or((&why, "Let this machine join anew with an empty directory"));

    if why.starts_with(DUPLICATE_PREFIX) {
        let what = format!("and the last one was refused: {what}");
        return Some((what, format!("{fix}. If the other process has ended for good, start this one")));
    }
    Some((format!("and none may: {what}"), fix.to_owned()))
}

/// Refuses to recover a node that the others refused, until the operator confirms that none of them is left.
pub(crate) fn check_recoverable(data_dir: &Path) -> Result<(), OpenError> {
    let Some(why) = read(data_dir) else { return Ok(()) };

    let marker = data_dir.join(REFUSED_FILE);
    Err(OpenError::Needless(format!(
        "{why}. Only if all other nodes are lost for good: delete {}, and recover this one",
        marker.display()
    )))
}

/// Records a RocksDB corruption, if that is `why` the node stops. RocksDB finds damage only when it reads it,
/// so without the marker the node would vote after every start until it reads that block again.
pub fn record_damage(data_dir: &Path, why: &str) {
    let Some((_, found)) = why.split_once("Corruption: ") else { return };
    if newer_format::is_cause_of(why) {
        return;
    }

    if let Err(error) = write_file_atomically(data_dir, DAMAGED_FILE, found.as_bytes()) {
        tracing::warn!(%error, "cannot write the file `damaged` in the data directory: do not start this node on its damaged database");
    }
}

/// Refuses a directory whose database was found damaged.
pub fn check_damage(data_dir: &Path) -> Result<(), OpenError> {
    let marker = data_dir.join(DAMAGED_FILE);
    if !marker.exists() {
        return Ok(());
    }

    let found = fs::read_to_string(&marker).unwrap_or_default();
    // Release 0.1.0 also recorded a format that it did not know as damage.
    if newer_format::is_cause_of(&found) {
        return Ok(());
    }

    let reason = format!("{found} (if you have repaired that, delete {})", marker.display());
    Err(OpenError::Damaged { file: data_dir.join(DB), reason })
}

#[cfg(test)]
mod tests {
    use super::super::{DIVERGED_MESSAGE, DUPLICATE_MESSAGE, REMOVED_MESSAGE, ROLLED_BACK_MESSAGE};
    use super::*;
    use crate::storage::data_dir::DataDir;

    #[test]
    fn only_rocksdb_corruption_keeps_a_node_from_starting() {
        let dir = tempfile::TempDir::new().unwrap();
        record_damage(dir.path(), "this node has stopped: IO error: No space left on device");
        check_damage(dir.path()).unwrap();

        record_damage(
            dir.path(),
            "the leader task failed: read table Units: Corruption: bad block in 000007.sst",
        );
        let refused = check_damage(dir.path()).unwrap_err().to_string();
        assert!(refused.contains("db is damaged: bad block in 000007.sst (if you"), "{refused}");
    }

    #[test]
    fn refused_node_may_start_again_only_if_it_was_refused_as_a_clone() {
        let dir = tempfile::TempDir::new().unwrap();
        assert_eq!(permanent_reason(dir.path()), None);

        record(dir.path(), DUPLICATE_MESSAGE);
        assert_eq!(permanent_reason(dir.path()), None);
        let (what, fix) = explain(dir.path()).unwrap();
        assert!(
            what.starts_with("and the last one was refused: dup") && fix.ends_with("start this one"),
            "{fix}"
        );

        for message in [ROLLED_BACK_MESSAGE, DIVERGED_MESSAGE, REMOVED_MESSAGE] {
            record(dir.path(), message);
            assert_eq!(permanent_reason(dir.path()).as_deref(), Some(message));
            let (what, fix) = explain(dir.path()).unwrap();
            assert!(what.starts_with("and none may: ") && fix.contains("join anew"), "{what}. {fix}");
        }
    }

    #[test]
    fn node_refusal_marker_blocks_forced_recovery_until_it_is_cleared() {
        let dir = tempfile::TempDir::new().unwrap();
        assert_eq!(explain(dir.path()), None);

        record(dir.path(), "it was removed: all is out of use. Join anew");
        let refused = check_recoverable(dir.path()).unwrap_err().to_string();
        assert!(refused.contains("Join anew. Only if all other nodes are lost"), "{refused}");

        clear_refusal(dir.path());
        clear_refusal(dir.path());
        assert_eq!(explain(dir.path()), None);
        check_recoverable(dir.path()).unwrap();
    }

    #[test]
    fn preparing_a_data_dir_for_a_new_node_removes_the_refusal_and_damage_markers() {
        let dir = tempfile::TempDir::new().unwrap();
        record(dir.path(), ROLLED_BACK_MESSAGE);
        record_damage(dir.path(), "Corruption: 000007.sst");

        DataDir::lock(dir.path(), true).unwrap().prepare_for_new_node().unwrap();

        assert_eq!(permanent_reason(dir.path()), None);
        check_damage(dir.path()).unwrap();
    }
}
