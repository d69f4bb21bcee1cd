//! The updater's durable state, from which it continues after a kill or a power failure.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use quire_platform::files;
use serde::{Deserialize, Serialize};

use crate::InstallStatus;
use crate::client::remove_if_present;
use crate::programs::ProgramChange;
use crate::protocol::{STATUS_FILE, read_json, write_json};

/// A file that is deleted to make room for the journal on a full disk.
const RESERVE_FILE: &str = "reserve";
const RESERVE_BYTES: u64 = 1 << 16;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct JournalEntry {
    #[serde(flatten)]
    pub(crate) status: InstallStatus,
    /// Present until the phase is final.
    pub(crate) change: Option<ProgramChange>,
}

pub(crate) struct UpdateJournal {
    directory: PathBuf,
}

impl UpdateJournal {
    pub(crate) fn in_directory(directory: &Path) -> UpdateJournal {
        UpdateJournal { directory: directory.to_owned() }
    }

    pub(crate) fn read(&self) -> Result<Option<JournalEntry>> {
        let path = self.directory.join(STATUS_FILE);
        read_json(File::open(&path)).with_context(|| format!("cannot read {}", path.display()))
    }

    /// Writes the entry. If that fails, deletes the reserve file and tries once more.
    pub(crate) fn write(&self, entry: &JournalEntry) -> Result<()> {
        let write = || write_json(&self.directory, STATUS_FILE, entry);
        write()
            .or_else(|_| remove_if_present(&self.directory.join(RESERVE_FILE)).and_then(|()| write()))
            .with_context(|| format!("cannot write to {}", self.directory.display()))
    }

    pub(crate) fn reserve_space(&self) -> io::Result<()> {
        files::allocate(&files::open_private(&self.directory.join(RESERVE_FILE))?, RESERVE_BYTES)
    }
}
