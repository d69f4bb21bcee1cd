//! `quire settings`: its arguments, and the commands that show, change and roll back the settings.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use quire_coordinator::settings::{MAX_SETTINGS_BYTES, is_blank};
use serde::de::IgnoredAny;

use super::file::{read_text, rejected_file_error};
use super::output::{self, Column, OutputFormat};
use super::remote::NodeClient;
use crate::cluster::SettingsOutcome;

const HISTORY: &[Column] = &[("VERSION", "version"), ("AT", "at"), ("BY", "by"), ("WHAT", "what")];

/// `quire settings`.
#[derive(Debug, Subcommand)]
pub(crate) enum SettingsCommand {
    /// Print the current settings, with "…" for each secret; the output can be edited and applied
    Show,
    /// Check and apply a settings file; a file with an error changes nothing
    Apply(SettingsFileArgs),
    /// Check a file and change nothing
    Validate(SettingsFileArgs),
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
    /// The settings as TOML; a secret that is "…" keeps its stored value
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
            Ok(output::line(text.trim_end())?)
        }
        SettingsCommand::Apply(args) => {
            print_outcome(&args.send(node, "control/settings").await?, None, "no change")
        }
        SettingsCommand::Validate(args) => print_outcome(
            &args.send(node, "control/settings/validate").await?,
            Some("valid; nothing was changed. `settings apply` would mean:"),
            "valid; `settings apply` would change nothing",
        ),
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

impl SettingsFileArgs {
    async fn send(&self, node: &NodeClient, path: &str) -> anyhow::Result<SettingsOutcome> {
        let text = read_text(&self.file, MAX_SETTINGS_BYTES)?;
        if self.merge || is_blank(&text) && !self.force {
            // A node that still runs release 0.1.0 would ignore the options and replace the settings. That release has
            // no history, so this request fails first.
            node.get::<IgnoredAny>("control/settings/history")
                .await
                .map_err(|why| rejected_file_error(&self.file, &why))?;
        }

        let path = format!("{path}?merge={}&force={}", self.merge, self.force);
        node.post_text(&path, text).await.map_err(|why| rejected_file_error(&self.file, &why))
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
