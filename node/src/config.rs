//! Startup options of a node: flags, the optional `--config` file that they override, and the console address
//! stored in the data directory.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

/// Everything that `quire node` was told.
pub(crate) struct NodeOptions {
    /// Where the node keeps everything.
    pub data_dir: PathBuf,
    /// Its name; `None` keeps what it was, at first the host's name.
    pub name: Option<String>,
    /// Its zone; `None` keeps what it was, at first `default`.
    pub zone: Option<String>,
    /// Where other nodes reach it.
    pub listen: Option<SocketAddr>,
    /// What it tells others, where that differs.
    pub advertise: Option<String>,
    /// Console and API.
    pub console: Option<SocketAddr>,
    /// Make a cluster of this name.
    pub init: Option<String>,
    /// Join the cluster of this member with this token.
    pub join: Option<(String, Zeroizing<String>)>,
    /// Vote and keep the log, collect nothing.
    pub witness: bool,
    /// First make this node the only member of its cluster.
    pub recover: bool,
}

/// The file of `--config`, and the one in the data directory that remembers the console.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ConfigFile {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) zone: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) listen: Option<SocketAddr>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) advertise: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) console: Option<SocketAddr>,
}

/// Where the console listens unless told otherwise: this machine only.
pub(crate) const DEFAULT_CONSOLE: &str = "127.0.0.1:7480";

/// File in the data directory that stores the console's address for later starts.
const CONSOLE_FILE: &str = "console.toml";

impl ConfigFile {
    /// Reads and checks a file.
    pub(crate) fn read(path: &Path) -> anyhow::Result<ConfigFile> {
        let text = std::fs::read_to_string(path).with_context(|| format!("read {}", path.display()))?;
        toml::from_str(&text).with_context(|| format!("understand {}", path.display()))
    }
}

/// The console's address at the last start, from the data directory.
pub(crate) fn stored_console_address(data_dir: &Path) -> anyhow::Result<Option<SocketAddr>> {
    let path = data_dir.join(CONSOLE_FILE);
    if path.exists() { Ok(ConfigFile::read(&path)?.console) } else { Ok(None) }
}

/// The console's address: the given one, else the stored one, else the default.
pub(crate) fn console_address(data_dir: &Path, told: Option<SocketAddr>) -> anyhow::Result<SocketAddr> {
    match told.or(stored_console_address(data_dir)?) {
        Some(address) => Ok(address),
        None => DEFAULT_CONSOLE.parse().context("understand the default console"),
    }
}

/// Stores the console's address for the next start.
pub(crate) fn store_console_address(data_dir: &Path, address: SocketAddr) -> anyhow::Result<()> {
    if stored_console_address(data_dir)? == Some(address) {
        return Ok(());
    }
    let path = data_dir.join(CONSOLE_FILE);
    let file = ConfigFile { console: Some(address), ..ConfigFile::default() };
    let text = toml::to_string(&file).context("write the console's address")?;
    std::fs::write(&path, text).with_context(|| format!("write {}", path.display()))
}
