//! The options of `quire node` that are the same on all machines of a site, and `quire secret`.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use clap::{Args, Subcommand};
use quire_cluster::{ClusterSecret, ClusterTemplate, holds_node};
use quire_coordinator::settings::Settings;
use zeroize::Zeroizing;

use super::args::{UsageError, require_data_dir};
use super::remote::NodeClient;
use super::secret::SecretParser;
use super::{enroll, output, settings};
use crate::backups::DailyBackups;
use crate::config::ConfigFile;
use crate::console::messages::ClusterSecretOptions;
use crate::first_run::FirstRun;

#[derive(Debug, Default, Args)]
pub(crate) struct TemplateArgs {
    /// Join or found the cluster of this name; give every machine the same --cluster, --peers and --secret
    #[arg(long, value_name = "NAME", conflicts_with_all = ["init", "join"])]
    cluster: Option<String>,
    /// The first machines of --cluster, all of which must run to found it; further ones need not be listed
    #[arg(long, value_name = "HOST:PORT,...")]
    peers: Option<Vec<String>>,
    /// A file with the secret of --cluster, from `quire secret create`
    #[arg(long, value_name = "@FILE")]
    secret: Option<String>,
    /// Settings that the cluster gets if it has none yet
    #[arg(long, value_name = "FILE")]
    settings: Option<PathBuf>,
    /// A file with the dealer's connection string, which is used if the cluster is not enrolled
    #[arg(long, value_name = "@FILE")]
    connect: Option<String>,
}

impl TemplateArgs {
    pub(super) fn names_cluster(&self) -> bool {
        self.cluster.is_some()
    }

    /// Reads the files. One that is unusable stops only a node that is no member yet.
    pub(super) fn read(
        self,
        file: &ConfigFile,
        data_dir: &Path,
    ) -> anyhow::Result<(Option<ClusterTemplate>, FirstRun)> {
        let cluster = self.cluster.or(file.cluster.clone());
        let peers = self.peers.or(file.peers.clone());
        let template = match (cluster, peers, self.secret.or(file.secret.clone())) {
            (None, None, None) => None,
            (Some(name), Some(peers), Some(secret)) => Some(read_template(name, &peers, &secret)),
            _ => {
                return Err(UsageError(
                    "--cluster, --peers and --secret belong together: give all three".into(),
                )
                .into());
            }
        };
        let settings =
            self.settings.or(file.settings.clone()).map(|path| read_settings(&path).context("--settings"));
        let connect = self.connect.or(file.connect.clone()).map(|value| enroll::read_connect_string(&value));

        let is_member = holds_node(data_dir);
        let template = defer_error(template, is_member)?;
        let first_run = FirstRun {
            settings: defer_error(settings, is_member)?,
            connect: defer_error(connect, is_member)?,
            secret_id: template.clone().map(|read| read.map(|template| template.secret.id())),
        };
        Ok((template.and_then(Result::ok), first_run))
    }
}

fn defer_error<T>(
    read: Option<anyhow::Result<T>>,
    is_member: bool,
) -> anyhow::Result<Option<Result<T, String>>> {
    match read {
        Some(Err(error)) if !is_member => Err(error),
        read => Ok(read.map(|read| read.map_err(|error| format!("{error:#}")))),
    }
}

fn read_secret(value: &str) -> anyhow::Result<Zeroizing<String>> {
    Ok(SecretParser::ONE_LINE.read(value.as_ref()).map_err(anyhow::Error::msg)?.into_inner())
}

fn read_passphrase(value: &str) -> anyhow::Result<Zeroizing<String>> {
    let passphrase = read_secret(value).context("--backup-passphrase")?;
    ensure!(!passphrase.trim().is_empty(), "--backup-passphrase is empty: give one, or leave it out");
    Ok(passphrase)
}

fn read_template(name: String, peers: &[String], secret: &str) -> anyhow::Result<ClusterTemplate> {
    let secret = read_secret(secret).and_then(|text| ClusterSecret::parse(&text)).context("--secret")?;
    Ok(ClusterTemplate::new(name, peers, secret)?)
}

fn read_settings(path: &Path) -> anyhow::Result<Zeroizing<String>> {
    let text = settings::read_with_secrets(path, false)?;
    let checked = Settings::check_encoding(&text, "").and_then(|()| Settings::parse_new(&text));
    checked.with_context(|| path.display().to_string())?;
    Ok(text)
}

#[derive(Debug, Default, Args)]
pub(crate) struct NodeBackupArgs {
    /// Write a backup into this directory every day [the service: `backups` in the data directory]
    #[arg(long, value_name = "DIR")]
    backup_dir: Option<PathBuf>,
    /// The hour of the daily backup, in the time zone of the settings [default: 2]
    #[arg(long, value_name = "HOUR")]
    backup_hour: Option<i8>,
    /// How many daily backups to keep; 0 writes none, and removes none [default: 7]
    #[arg(long, value_name = "N")]
    backup_keep: Option<usize>,
    /// A file with the passphrase that encrypts the secrets in the daily backups
    #[arg(long, value_name = "@FILE", allow_hyphen_values = true)]
    backup_passphrase: Option<String>,
    #[arg(skip)]
    is_on_by_default: bool,
}

impl NodeBackupArgs {
    pub(super) fn on_by_default() -> Self {
        NodeBackupArgs { is_on_by_default: true, ..NodeBackupArgs::default() }
    }

    pub(super) fn read(self, file: &ConfigFile, data_dir: &Path) -> anyhow::Result<Option<DailyBackups>> {
        let default_dir = self.is_on_by_default.then(|| data_dir.join("backups"));
        let dir = self.backup_dir.or(file.backup_dir.clone()).or(default_dir);
        let keep = self.backup_keep.or(file.backup_keep).unwrap_or(7);
        let hour = self.backup_hour.or(file.backup_hour).unwrap_or(2);
        ensure!((0..24).contains(&hour), UsageError("--backup-hour takes 0 to 23".into()));

        let passphrase = self.backup_passphrase.or(file.backup_passphrase.clone());
        ensure!(
            passphrase.is_none() || dir.is_some(),
            UsageError("--backup-passphrase needs --backup-dir".into())
        );
        let passphrase = defer_error(passphrase.as_deref().map(read_passphrase), holds_node(data_dir))?;

        Ok(dir.filter(|_| keep > 0).map(|dir| DailyBackups { dir, hour, keep, passphrase }))
    }
}

/// `quire secret`.
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterSecretCommand {
    /// Print a new secret for `quire node --secret`; needs no node
    Create,
    /// Make the cluster admit nodes with this secret, and no longer with an earlier one
    Set {
        /// The file with the secret
        #[arg(value_name = "@FILE")]
        file: String,
    },
    /// Make the cluster admit nodes only with tokens; its members stay
    Revoke,
}

pub(super) async fn run(data_dir: Option<PathBuf>, command: ClusterSecretCommand) -> anyhow::Result<()> {
    let secret = match command {
        ClusterSecretCommand::Create => return Ok(output::line(&ClusterSecret::generate()?.text())?),
        ClusterSecretCommand::Set { file } => {
            Some(read_secret(&format!("@{}", file.trim_start_matches('@')))?)
        }
        ClusterSecretCommand::Revoke => None,
    };
    NodeClient::new(&require_data_dir(data_dir)?)?
        .change("control/secret", &ClusterSecretOptions { secret })
        .await
}
