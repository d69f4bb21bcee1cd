//! The `quire recover`, `quire backup` and `quire restore` commands.
//!
//! Also runs `quire node`, which starts again within its process for a recovery.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail};
use quire_cluster::{Cluster, ProblemFile, StartOptions, is_data_dir_locked, refusal};

use super::args::RestoreArgs;
use super::file::AtomicFile;
use super::output;
use super::remote::NodeClient;
use super::secret::SecretText;
use crate::AfterStop;
use crate::config::NodeOptions;
use crate::console::check_socket_path;
use crate::console::messages::{BackupOptions, ChangesReply};

/// Time limit for a recovery. A single voter elects itself at once, but may have to apply its log first.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// Time between two polls of the node's status.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Runs a node. To recover or heal, or at a new address, it starts again in this process, so that the supervisor sees no exit.
pub(super) fn run_node(mut options: NodeOptions) -> anyhow::Result<()> {
    let mut reason = AfterStop::Restart;
    loop {
        let restart = options.for_restart();
        let runtime = super::runtime()?;
        reason = runtime.block_on(recover_and_run(options, reason))?;
        if reason == AfterStop::Exit {
            return Ok(());
        }

        // Ending all tasks closes the database and the ports, too.
        runtime.shutdown_timeout(RECOVERY_TIMEOUT);
        options = restart;
    }
}

async fn recover_and_run(options: NodeOptions, reason: AfterStop) -> anyhow::Result<AfterStop> {
    if reason == AfterStop::Recover {
        // The command that asked for this has checked the other members.
        let name = Cluster::recover(&options.data_dir, true).await?;
        tracing::warn!(node = %name, "recovered: this node is now the only member of its cluster");
    } else if reason == AfterStop::ContinueAlone {
        let name = Cluster::continue_alone(&options.data_dir).await?;
        tracing::warn!(node = %name, "the other voters were restored to earlier states: the cluster continues from this node");
    }
    crate::run(options).await
}

/// Makes the node on `data_dir` its cluster's only member, whether it runs or not.
pub(super) async fn recover(data_dir: &Path) -> anyhow::Result<()> {
    if ProblemFile::Waiting.read(data_dir).is_some() && is_data_dir_locked(data_dir) == Some(true) {
        return recover_waiting_node(data_dir).await;
    }

    let Some((node, before)) = NodeClient::running(data_dir).await else {
        quire_cluster::net::dns::persist_in(data_dir);
        return print_recovered(&Cluster::recover(data_dir, false).await?);
    };

    node.post::<ChangesReply>("control/recover", &()).await?;
    await_recovery(data_dir, quire_coordinator::state::recover::next_base(before.applied)).await
}

/// Recovers a node with a template that was refused, and waits for its cluster. It decides after its next greetings.
async fn recover_waiting_node(data_dir: &Path) -> anyhow::Result<()> {
    refusal::request_recovery(data_dir).with_context(|| format!("write to {}", data_dir.display()))?;
    let deadline = tokio::time::Instant::now() + RECOVERY_TIMEOUT;
    while refusal::is_recovery_requested(data_dir) && tokio::time::Instant::now() < deadline {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    if refusal::take_recovery_request(data_dir) {
        bail!("the node has not taken the request to recover: see `quire status`");
    }

    if let Some(why) = ProblemFile::Waiting.read(data_dir) {
        bail!(
            "this node has no intact data, or other nodes have a quorum, so it is not recovered. It waits: {why}"
        );
    }
    await_recovery(data_dir, 0).await
}

/// Waits until the node has a quorum and has applied the entry at `first_index`.
async fn await_recovery(data_dir: &Path, first_index: u64) -> anyhow::Result<()> {
    let deadline = tokio::time::Instant::now() + RECOVERY_TIMEOUT;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        if let Some((_, status)) = NodeClient::running(data_dir).await
            && status.quorum
            && status.applied >= first_index
        {
            return print_recovered(&status.node);
        }
        if tokio::time::Instant::now() > deadline {
            bail!("the node was told to recover and has no quorum yet: look at its log");
        }
    }
}

fn print_recovered(name: &str) -> anyhow::Result<()> {
    Ok(output::line(&format!(
        "{name} is now the only member of its cluster. Nodes with the cluster secret join it by themselves; any other \
         needs `quire rejoin` with a new token."
    ))?)
}

/// Downloads a backup from the running node, and writes it to `file` atomically.
pub(super) async fn backup(
    data_dir: &Path,
    file: &Path,
    passphrase: Option<SecretText>,
    force: bool,
) -> anyhow::Result<()> {
    match &passphrase {
        Some(text) if text.expose().trim().is_empty() => {
            bail!("the passphrase is empty: give one, or leave out --passphrase")
        }
        Some(_) => {}
        None => output::warn(
            "without --passphrase the file holds the cluster's key: protect it like a node's data directory",
        ),
    }

    let output_file = AtomicFile::new(file, force)?;
    let body = BackupOptions { passphrase: passphrase.map(|text| text.expose().to_owned().into()) };
    NodeClient::new(data_dir)?.download("control/backup", &body, &output_file).await?;
    let bytes = output_file.persist()?;

    Ok(output::line(&format!("{}: {bytes} bytes", file.display()))?)
}

/// Creates a cluster's first node from a backup.
pub(super) async fn restore(data_dir: PathBuf, restore: RestoreArgs) -> anyhow::Result<()> {
    check_socket_path(&data_dir)?;

    let start = StartOptions {
        data_dir: data_dir.clone(),
        name: restore.name,
        zone: restore.zone,
        listen: restore.listen,
        advertise: restore.advertise,
        ..StartOptions::default()
    };

    let forms = restore.passphrase.as_ref().map(SecretText::passphrase_forms).unwrap_or_default();
    let passphrases: Vec<&str> = forms.iter().map(|form| form.as_str()).collect();
    let name = Cluster::restore(start, &restore.file, &passphrases).await?;

    Ok(output::line(&format!(
        "restored cluster {name}: start it with `quire node --data-dir {}`, join the other nodes, and enrol it again",
        data_dir.display()
    ))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn backup_with_an_empty_passphrase_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let empty = dir.path().join("empty");
        let file = dir.path().join("backup");
        std::fs::write(&empty, "\n").unwrap();
        let passphrase = crate::cli::secret::SecretParser::ONE_LINE
            .read(format!("@{}", empty.display()).as_ref())
            .unwrap();

        let why = backup(dir.path(), &file, Some(passphrase), false).await.unwrap_err().to_string();
        assert!(why.contains("passphrase is empty") && !file.exists(), "{why}");
    }
}
