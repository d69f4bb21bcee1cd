//! The node's side of the file protocol. All calls block on small files.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use quire_platform::files;

use crate::protocol::{
    HEALTH_FILE, PROGRAM_FILE, REQUEST_FILE, STAGING_DIR, STATUS_FILE, TrialHealth, read_json, updater_dir,
    write_json,
};
use crate::{InstallRequest, InstallStatus, UpdaterPolicy};

/// A node's handle to the updater of its machine.
#[derive(Clone, Debug)]
pub struct UpdaterClient {
    data_dir: PathBuf,
    updater_dir: PathBuf,
}

impl UpdaterClient {
    /// A client for the installed updater, or for the one whose directory `QUIRE_UPDATER_DIR` names.
    #[must_use]
    pub fn new(data_dir: &Path) -> UpdaterClient {
        UpdaterClient::at(data_dir, &updater_dir())
    }

    /// A client for the updater with this directory.
    #[must_use]
    pub fn at(data_dir: &Path, updater_dir: &Path) -> UpdaterClient {
        UpdaterClient { data_dir: data_dir.to_owned(), updater_dir: updater_dir.to_owned() }
    }

    /// The updater's policy; `None` unless the machine's admin has enabled updates for this node.
    #[must_use]
    pub fn policy(&self) -> Option<UpdaterPolicy> {
        let policy = UpdaterPolicy::load(&self.updater_dir).ok()??;
        let is_this_node = policy.data_dir.canonicalize().ok()? == self.data_dir.canonicalize().ok()?;
        (is_this_node && !policy.keys.is_empty()).then_some(policy)
    }

    /// The path at which the node puts the program, as a copy or a hard link, before its request. Creates the
    /// directory.
    pub fn staged_program(&self) -> io::Result<PathBuf> {
        Ok(self.staging_dir()?.join(PROGRAM_FILE))
    }

    /// Asks the updater to install the staged program. The updater stops the node within seconds, unless it refuses.
    pub fn request(&self, request: &InstallRequest) -> io::Result<()> {
        write_json(&self.staging_dir()?, REQUEST_FILE, request)
    }

    /// The state of the latest request that the updater has verified or refused.
    pub fn status(&self) -> io::Result<Option<InstallStatus>> {
        read_json(File::open(self.updater_dir.join(STATUS_FILE)))
    }

    /// Whether a roll-back is still possible. The node must then write nothing that the previous program could not
    /// read.
    #[must_use]
    pub fn is_on_trial(&self) -> bool {
        self.status().map_or(true, |status| status.is_some_and(|status| !status.phase.is_final()))
    }

    /// Reports on the trial of the request `id`. The last `problem`, such as "has not read a device", explains a roll-back.
    pub fn report_health(&self, id: &str, problem: Option<&str>) -> io::Result<()> {
        let health = TrialHealth {
            id: id.to_owned(),
            process: std::process::id(),
            problem: problem.map(str::to_owned),
        };
        write_json(&self.staging_dir()?, HEALTH_FILE, &health)
    }

    /// Removes the request and its files: after the result, or to withdraw a request that the updater has not taken.
    pub fn clear(&self) -> io::Result<()> {
        let staging_dir = self.data_dir.join(STAGING_DIR);
        [REQUEST_FILE, PROGRAM_FILE, HEALTH_FILE]
            .iter()
            .try_for_each(|name| remove_if_present(&staging_dir.join(name)))
    }

    fn staging_dir(&self) -> io::Result<PathBuf> {
        let directory = self.data_dir.join(STAGING_DIR);
        files::create_private_dir_all(&directory)?;
        Ok(directory)
    }
}

pub(crate) fn remove_if_present(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
