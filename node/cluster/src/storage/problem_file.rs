//! Files in the data directory through which a node tells `doctor` and `status` why it fails.

use std::fs;
use std::path::Path;

/// Each exists only while its problem does, and holds the reason.
#[derive(Clone, Copy)]
pub enum ProblemFile {
    /// The node waits for its cluster.
    Waiting,
    /// The latest daily backup failed.
    Backup,
    /// `--secret`, `--settings` or `--connect` does not work.
    Template,
    /// The node's last process ended with an error. The next process that locks the directory deletes the file.
    Start,
}

impl ProblemFile {
    pub(super) fn name(self) -> &'static str {
        match self {
            ProblemFile::Waiting => "waiting",
            ProblemFile::Backup => "backup-failed",
            ProblemFile::Template => "template-failed",
            ProblemFile::Start => "start-failed",
        }
    }

    pub fn read(self, data_dir: &Path) -> Option<String> {
        fs::read_to_string(data_dir.join(self.name())).ok()
    }

    /// Stores the reason, or with `None` ends the problem. Returns whether that is a change.
    pub fn set(self, data_dir: &Path, reason: Option<&str>) -> bool {
        if self.read(data_dir).as_deref() == reason {
            return false;
        }

        let path = data_dir.join(self.name());
        // Only a full or broken disk makes this fail, and that has its own finding.
        let _ = reason.map_or_else(|| fs::remove_file(&path), |reason| fs::write(&path, reason));
        true
    }
}
