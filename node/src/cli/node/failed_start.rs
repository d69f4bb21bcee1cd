//! The error with which `quire node` ended, kept in the data directory. A service shows it only in its log, so `status`
//! and `doctor` repeat it.

use std::env;
use std::path::{Path, PathBuf};

use clap::error::ErrorKind;
use quire_cluster::{LOCK, ProblemFile, is_data_dir_locked};
use quire_platform::owner::become_owner;

/// Stores `error`. The caller must have become the directory's owner.
pub(super) fn record(data_dir: &Path, error: &anyhow::Error) {
    // The error of a second process says nothing about the node that runs there.
    if is_data_dir_locked(data_dir) != Some(true) {
        ProblemFile::Start.set(data_dir, Some(&format!("{error:#}")));
    }
}

/// Stores why the parser refused an option of the service, which names its directory in the environment.
pub(in crate::cli) fn record_usage_error(error: &clap::Error) {
    // An unknown argument may be a misplaced secret, which must not reach a bundle.
    if !error.use_stderr() || error.kind() == ErrorKind::UnknownArgument {
        return;
    }
    let Some(data_dir) = service_data_dir() else { return };

    // The paragraphs after the first are about the command line.
    let text = error.to_string();
    let lines: Vec<&str> = text.lines().map(str::trim).take_while(|line| !line.is_empty()).collect();
    let why = lines.join(" ").trim_start_matches("error: ").to_owned();

    if become_owner(&data_dir, LOCK, true).is_ok() {
        record(&data_dir, &anyhow::Error::msg(why));
    }
}

/// `QUIRE_DATA_DIR`, if this process is `quire node` and names no other directory.
fn service_data_dir() -> Option<PathBuf> {
    let is_node = env::args_os().nth(1).is_some_and(|command| command == "node");
    let names_directory = env::args_os().any(|word| word.to_string_lossy().starts_with("--data-dir"));
    let variable = env::var_os("QUIRE_DATA_DIR").filter(|value| !value.is_empty());
    variable.filter(|_| is_node && !names_directory).map(PathBuf::from)
}
