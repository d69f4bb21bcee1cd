//! The files by which the node and the updater communicate. Each has one writer, which replaces it atomically.
//!
//! | directory | file | content |
//! |---|---|---|
//! | `update/` in the node's | `program` | the downloaded executable |
//! | | `request.json` | [`InstallRequest`] |
//! | | `health.json` | [`TrialHealth`] |
//! | the updater's, which the node can only read | `policy.json` | [`UpdaterPolicy`] |
//! | | `status.json` | [`InstallStatus`], which is also the updater's journal |
//!
//! An updater serves all later releases of the node, so fields are only added.

use std::fmt;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use quire_platform::{files, update};
use quire_release::{PublisherKey, SignedManifest, Version};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub(crate) const STAGING_DIR: &str = "update";
pub(crate) const PROGRAM_FILE: &str = "program";
pub(crate) const REQUEST_FILE: &str = "request.json";
pub(crate) const HEALTH_FILE: &str = "health.json";
pub(crate) const POLICY_FILE: &str = "policy.json";
pub(crate) const STATUS_FILE: &str = "status.json";
const MAX_JSON_BYTES: u64 = 1 << 16;

/// What the machine's admin has allowed with `quire-updater enable`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdaterPolicy {
    /// The publishers whose releases are installed. Without any, updates are off.
    pub keys: Vec<PublisherKey>,
    /// The data directory of the node that runs as the service.
    pub data_dir: PathBuf,
    /// The time that a new release has to become healthy.
    pub trial_seconds: u32,
    /// The time for which its process must then keep running.
    pub settle_seconds: u32,
}

impl UpdaterPolicy {
    pub(crate) fn load(directory: &Path) -> anyhow::Result<Option<UpdaterPolicy>> {
        let path = directory.join(POLICY_FILE);
        read_json(File::open(&path)).with_context(|| format!("cannot read {}", path.display()))
    }
}

/// The node's request to install the staged program now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstallRequest {
    /// The updater acts if this differs from the id in its status. Another attempt needs another id.
    pub id: String,
    /// The manifest of the staged program.
    pub release: SignedManifest,
}

/// The health report of a node on trial.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TrialHealth {
    pub(crate) id: String,
    /// A report counts only while this process is the service.
    pub(crate) process: u32,
    /// `None` if the node is healthy.
    pub(crate) problem: Option<String>,
}

/// The progress or result of the latest request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstallStatus {
    /// The request's id.
    pub id: String,
    /// The requested version, unless the manifest is damaged.
    pub version: Option<Version>,
    pub phase: InstallPhase,
    /// Why the release was refused or rolled back.
    pub reason: Option<String>,
}

impl fmt::Display for InstallStatus {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.version {
            Some(version) => write!(out, "release {version} ")?,
            None => out.write_str("a release ")?,
        }

        out.write_str(match self.phase {
            InstallPhase::Installing => "is being installed",
            InstallPhase::Trial => "is on trial",
            InstallPhase::RollingBack => "is being rolled back",
            InstallPhase::Installed => "was installed",
            InstallPhase::RolledBack => "was rolled back",
            InstallPhase::Refused => "was refused",
        })?;
        if let Some(reason) = &self.reason {
            write!(out, ": {reason}")?;
        }
        Ok(())
    }
}

/// The state of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum InstallPhase {
    /// The updater stops the node and replaces its program.
    Installing,
    /// The new program runs, and the updater waits for its health.
    Trial,
    /// The updater puts the previous program back.
    RollingBack,
    /// The trial has passed. The updater never returns to the previous program.
    Installed,
    /// The release has failed, and the previous program is in place.
    RolledBack,
    /// The updater has changed nothing, or a package has overwritten its change.
    Refused,
}

impl InstallPhase {
    /// Whether the updater is done with the request.
    #[must_use]
    pub fn is_final(self) -> bool {
        matches!(self, InstallPhase::Installed | InstallPhase::RolledBack | InstallPhase::Refused)
    }
}

pub(crate) fn updater_dir() -> PathBuf {
    std::env::var_os("QUIRE_UPDATER_DIR").map_or_else(update::updater_dir, PathBuf::from)
}

/// Parses the file that the caller has tried to open. `None` if it does not exist.
pub(crate) fn read_json<T: DeserializeOwned>(opened: io::Result<File>) -> io::Result<Option<T>> {
    match opened {
        Ok(file) => Ok(Some(serde_json::from_reader(io::BufReader::new(file.take(MAX_JSON_BYTES)))?)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Replaces a file atomically and durably.
pub(crate) fn write_json(directory: &Path, name: &str, value: &impl Serialize) -> io::Result<()> {
    let partial = directory.join(format!("{name}.partial"));
    let mut file = File::create(&partial)?;
    file.write_all(&serde_json::to_vec(value)?)?;
    file.sync_all()?;
    drop(file);

    files::rename(&partial, &directory.join(name))?;
    files::sync_dir(directory)
}
