//! `quire settings`: its arguments, and the commands that show, change and roll back the settings.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use quire_cluster::SettingsOutcome;
use quire_coordinator::settings::{self, MAX_SETTINGS_BYTES, SecretSource, Settings, is_blank};
use zeroize::Zeroizing;

use super::file::{read_text, rejected_file_error};
use super::output::{self, Column, OutputFormat};
use super::remote::NodeClient;

const HISTORY: &[Column] = &[("VERSION", "version"), ("AT", "at"), ("BY", "by"), ("WHAT", "what")];

/// `quire settings`.
#[derive(Debug, Subcommand)]
pub(crate) enum SettingsCommand {
    /// Print the current settings, with "\u2026" for each secret; the output can be edited and applied
    Show,
    /// Check and apply a settings file; a file with an error changes nothing
    Apply(SettingsFileArgs),
    /// Check a file and change nothing; with a running node, also list what it would change
    Validate {
        #[command(flatten)]
        args: SettingsFileArgs,
        /// Do not read the files and variables that secrets name, and do not ask a node
        #[arg(long)]
        skip_secrets: bool,
    },
    /// List the versions of the settings, oldest first; the last one is current
    History,
    /// Restore an earlier version, with its secrets
    Rollback {
        /// The version's number, from `settings history`
        #[arg(id = "settings_version", value_name = "VERSION")]
        version: u64,
    },
    /// Allow the credentials that were entered on site to be used in networks that the Web Admin added
    Adopt,
}

/// The file of `quire settings apply` and `validate`.
#[derive(Debug, Args)]
pub(crate) struct SettingsFileArgs {
    /// The settings as TOML; a secret that is "\u2026" or "..." keeps its stored value
    file: PathBuf,
    /// Add to the current settings instead of replacing them
    #[arg(long)]
    merge: bool,
    /// Accept an empty file, which removes all networks, credentials and rules
    #[arg(long)]
    force: bool,
}

pub(super) async fn run(
    node: &NodeClient,
    command: SettingsCommand,
    format: OutputFormat,
) -> anyhow::Result<()> {
    match command {
        SettingsCommand::Show => {
            let text = node.get_text("control/settings").await?;
            if text.trim().is_empty() {
                output::print_note(
                    "no settings were applied yet, so nothing is searched: `quire settings apply FILE`",
                );
                return Ok(());
            }
            Ok(output::line(Settings::with_ascii_masks(&text).trim_end())?)
        }
        SettingsCommand::Apply(args) => {
            print_outcome(&args.send(node, "control/settings").await?, None, "no change")
        }
        SettingsCommand::Validate { args, .. } => args.validate_with(node).await,
        SettingsCommand::History => node.list_control("control/settings/history", HISTORY, format).await,
        SettingsCommand::Rollback { version } => {
            let outcome = node.post(&format!("control/settings/rollback/{version}"), &()).await?;
            print_outcome(&outcome, None, "no change")
        }
        SettingsCommand::Adopt => {
            let outcome = node.post("control/settings/adopt", &()).await?;
            print_outcome(
                &outcome,
                None,
                "no change: no credential was withheld because of the Web Admin's settings",
            )
        }
    }
}

/// Reads a settings file, and the secrets whose sources it names.
pub(super) fn read_with_secrets(file: &Path, skip_secrets: bool) -> anyhow::Result<Zeroizing<String>> {
    /// Valid as a community, as a password and in `notify`.
    const PLACEHOLDER: &str = "webhook:https://example.org/x";

    let text = Zeroizing::new(read_text(file, MAX_SETTINGS_BYTES)?);
    if is_blank(&text) {
        return Ok(text);
    }

    let read = |source: SecretSource<'_>, key: &str| match source {
        _ if skip_secrets => Ok(PLACEHOLDER.to_owned().into()),
        SecretSource::File(name) => {
            let path = file.parent().unwrap_or(file).join(name);
            super::secret::read_for_setting(&path, key)
                .map_err(|error| format!("read {}: {error}", path.display()))
        }
        SecretSource::Env(name) => match std::env::var(name) {
            Ok(value) if !value.trim().is_empty() => {
                Ok(value.trim_end_matches(['\r', '\n']).to_owned().into())
            }
            _ => {
                Err(format!("the variable {name} is not set: export it, and give sudo --preserve-env={name}"))
            }
        },
    };
    settings::resolve_secret_sources(&text, read).map_err(|bad| rejected_file_error(file, &bad.into()))
}

impl SettingsFileArgs {
    /// Checks the file against the settings of the node on `data_dir`, or by itself if no node can compare it.
    pub(super) async fn validate(&self, data_dir: Option<&Path>, skip_secrets: bool) -> anyhow::Result<()> {
        let has_process = |dir: &&Path| !skip_secrets && quire_cluster::is_data_dir_locked(dir) == Some(true);
        let Some(data_dir) = data_dir.filter(has_process) else {
            return self.validate_without_node(skip_secrets);
        };

        // A node that waits for its set-up or its cluster holds the directory, but does not answer.
        let answering = async {
            let node = NodeClient::new(data_dir)?;
            node.get_text("control/settings").await?;
            anyhow::Ok(node)
        };
        match answering.await {
            Ok(node) => self.validate_with(&node).await,
            Err(why) => {
                output::print_note(&format!("only the file itself is checked, because {why:#}"));
                self.validate_without_node(false)
            }
        }
    }

    async fn validate_with(&self, node: &NodeClient) -> anyhow::Result<()> {
        print_outcome(
            &self.send(node, "control/settings/validate").await?,
            Some("valid; nothing was changed. `settings apply` would mean:"),
            "valid; `settings apply` would change nothing",
        )
    }

    /// Checks the file by itself, as this release would in a new cluster.
    fn validate_without_node(&self, skip_secrets: bool) -> anyhow::Result<()> {
        let text = read_with_secrets(&self.file, skip_secrets)?;
        anyhow::ensure!(
            self.force || !is_blank(&text),
            "{} is empty: check that it is the right one, or add --force",
            self.file.display()
        );
        let checked = Settings::check_encoding(&text, "").and_then(|()| settings::check_masked(&text));
        checked.map_err(|bad| rejected_file_error(&self.file, &bad.into()))?;

        settings::literal_secret_warnings(&text).iter().for_each(|warning| output::warn(warning));
        if !self.merge && !skip_secrets {
            // A part lacks the networks in force, and skipped secrets all look alike.
            settings::scope_warnings_in(&text).iter().for_each(|warning| output::warn(warning));
        }
        output::print_note(
            "not checked: what it would change, whether each mask has a stored secret, and whether all nodes know its keys",
        );
        Ok(output::line("valid; it was not compared with the settings of a running node")?)
    }

    async fn send(&self, node: &NodeClient, path: &str) -> anyhow::Result<SettingsOutcome> {
        let text = read_with_secrets(&self.file, false)?;

        let path = format!("{path}?merge={}&force={}", self.merge, self.force);
        node.post_text(&path, text.to_string()).await.map_err(|why| rejected_file_error(&self.file, &why))
    }
}

/// Prints the changes under `heading`, or `unchanged` if there are none. Warnings go to standard error.
fn print_outcome(outcome: &SettingsOutcome, heading: Option<&str>, unchanged: &str) -> anyhow::Result<()> {
    let changes = outcome.changes.iter().map(String::as_str);
    match outcome.changes.first() {
        Some(_) => heading.into_iter().chain(changes).try_for_each(output::line)?,
        None => output::line(unchanged)?,
    }

    outcome.warnings.iter().for_each(|warning| output::warn(warning));
    Ok(())
}
