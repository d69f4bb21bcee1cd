//! Startup options of a node: flags, the optional `--config` file that they override, and the console address
//! stored in the data directory.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use quire_cluster::{ClusterTemplate, StartOptions, VoteOption, holds_node};
use quire_coordinator::settings::syntax_hint;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::backups::DailyBackups;
use crate::first_run::FirstRun;

/// The options of `quire node`.
#[derive(Clone, Default)]
pub(crate) struct NodeOptions {
    pub data_dir: PathBuf,
    /// `None` keeps the stored name, which is the host's name at first.
    pub name: Option<String>,
    /// `None` keeps the stored zone, which is `default` at first.
    pub zone: Option<String>,
    /// The address on which the node listens for other nodes.
    pub listen: Option<SocketAddr>,
    /// The address that other nodes connect to, if it differs from `listen`.
    pub advertise: Option<String>,
    /// The address of the console and the API.
    pub console: Option<SocketAddr>,
    /// The console needs a login on a loopback address, too.
    pub login: bool,
    /// Create a cluster with this name.
    pub init: Option<String>,
    /// Join an existing cluster.
    pub join: Option<JoinOptions>,
    /// Join or found this cluster whenever the data directory has no usable node.
    pub template: Option<ClusterTemplate>,
    pub first_run: FirstRun,
    pub backups: Option<DailyBackups>,
    /// Serve the set-up page if the data directory holds no node.
    pub setup: bool,
    /// Vote and keep the log, collect nothing.
    pub witness: bool,
    /// Whether the node should vote. `None` keeps the stored choice.
    pub vote: Option<VoteOption>,
}

/// The values of `--join` and `--token`.
#[derive(Clone)]
pub(crate) struct JoinOptions {
    /// The address of a member.
    pub seed: String,
    pub token: Zeroizing<String>,
}

impl NodeOptions {
    /// Whether this start begins with the set-up page. `--init`, `--join` and `--cluster` take precedence.
    pub(crate) fn needs_setup(&self) -> bool {
        self.setup
            && self.init.is_none()
            && self.join.is_none()
            && self.template.is_none()
            && !holds_node(&self.data_dir)
    }

    /// The options for a restart within the running process.
    pub(crate) fn for_restart(&self) -> NodeOptions {
        let options = NodeOptions { init: None, join: None, ..self.clone() };
        match self.needs_setup() {
            // The set-up may choose other values, which the data directory stores.
            true => {
                NodeOptions { name: None, zone: None, listen: None, advertise: None, vote: None, ..options }
            }
            false => options,
        }
    }

    /// The options that the cluster needs.
    pub(crate) fn start_options(&self) -> StartOptions {
        StartOptions {
            data_dir: self.data_dir.clone(),
            name: self.name.clone(),
            zone: self.zone.clone(),
            listen: self.listen,
            advertise: self.advertise.clone(),
            witness: self.witness,
            vote: self.vote,
            is_unattended: self.join.is_some(),
            peers: self.template.as_ref().map(|template| template.peers.clone()).unwrap_or_default(),
        }
    }
}

/// The file of `--config`, and the one in the data directory that remembers the console.
#[serde_with::skip_serializing_none]
#[derive(Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ConfigFile {
    pub(crate) name: Option<String>,
    pub(crate) zone: Option<String>,
    pub(crate) listen: Option<SocketAddr>,
    pub(crate) advertise: Option<String>,
    pub(crate) console: Option<SocketAddr>,
    pub(crate) setup: Option<bool>,
    pub(crate) login: Option<bool>,
    pub(crate) vote: Option<VoteOption>,
    pub(crate) cluster: Option<String>,
    pub(crate) peers: Option<Vec<String>>,
    pub(crate) secret: Option<String>,
    pub(crate) settings: Option<PathBuf>,
    pub(crate) connect: Option<String>,
    pub(crate) backup_dir: Option<PathBuf>,
    pub(crate) backup_hour: Option<i8>,
    pub(crate) backup_keep: Option<usize>,
    pub(crate) backup_passphrase: Option<String>,
}

/// The console's default address, which only this machine can reach.
pub(crate) const DEFAULT_CONSOLE: &str = "127.0.0.1:7480";

/// File in the data directory that stores the console's address for later starts.
const CONSOLE_FILE: &str = "console.toml";

/// Size limit of the file, which has a few lines.
const MAX_CONFIG_BYTES: usize = 64 * 1024;

impl ConfigFile {
    /// Reads and checks a file.
    pub(crate) fn read(path: &Path) -> anyhow::Result<ConfigFile> {
        let text = quire_web::input_file::read_text(path, MAX_CONFIG_BYTES)?;
        let explain = |error: toml::de::Error| {
            let is_toml = text.parse::<toml::Table>().is_ok();
            let hint = match error.span() {
                Some(span) if !is_toml => syntax_hint(&text, span.start),
                _ => None,
            };
            // The error's own text quotes the line, which may hold a secret.
            let line = error.span().map_or(1, |span| text[..span.start].matches('\n').count() + 1);
            anyhow::anyhow!(
                "cannot parse {}: line {line}: {}",
                path.display(),
                hint.unwrap_or(error.message())
            )
        };
        toml::from_str(&text).map_err(explain)
    }
}

/// The console's address at the last start, from the data directory.
pub(crate) fn stored_console_address(data_dir: &Path) -> anyhow::Result<Option<SocketAddr>> {
    let path = data_dir.join(CONSOLE_FILE);
    if path.exists() { Ok(ConfigFile::read(&path)?.console) } else { Ok(None) }
}

/// The console's address: the given one, else the stored one, else the default.
pub(crate) fn console_address(data_dir: &Path, given: Option<SocketAddr>) -> anyhow::Result<SocketAddr> {
    match given.or(stored_console_address(data_dir)?) {
        Some(address) => Ok(address),
        None => DEFAULT_CONSOLE.parse().context("parse the default console address"),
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
