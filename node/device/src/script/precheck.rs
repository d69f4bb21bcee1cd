//! Check of a new profile version against the node's recordings, before the version is committed.
//!
//! A version is refused before it reaches the log if it fails on a recording on which the active version succeeds.
//! This is the only module of `script` that reads the disk, and it reads one directory.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quire_coordinator::profile::active_version;
use quire_proto::store::{PutScript, ScriptRow};
use tokio_util::sync::CancellationToken;

use super::scripts::override_built_in;
use super::{Profile, ProfileParseError, ProfileRegistry, Recording, ScriptLimits, dry_run};

/// Maximum number of recordings that are tried.
const MAX_RECORDINGS: usize = 100;
/// Size limit of a recording. A walk of a large copier has 2 MB.
pub const MAX_RECORDING_BYTES: usize = 8 << 20;

/// Time limit for all recordings together. One takes a few milliseconds.
const PRECHECK_TIMEOUT: Duration = Duration::from_secs(60);

/// Why a new profile version is rejected.
#[derive(Debug, thiserror::Error)]
pub enum PrecheckError {
    #[error(transparent)]
    Invalid(#[from] ProfileParseError),
    /// The new version fails on a recording on which the active one does not.
    #[error("the profile fails on {failed} of {tried} recordings of this node, first on {first}: {why}")]
    Fails {
        failed: usize,
        tried: usize,
        /// The file name of the first recording that it fails on.
        first: String,
        /// The error on that recording.
        why: String,
    },
    /// The check took too long, or its thread panicked.
    #[error(
        "testing the profile on this node's recordings took longer than {0:?}: make it faster, or try again \
         when the node is less busy"
    )]
    TimedOut(Duration),
}

/// Compiles a source and runs it on this node's recordings, together with the active versions in `committed`, whether
/// or not this node runs them yet. Returns the command that stores the new version, and the number of recordings that
/// it matched.
pub async fn precheck_profile(
    registry: &ProfileRegistry,
    committed: &[ScriptRow],
    source: String,
    by: &str,
    now: bool,
) -> Result<(PutScript, usize), PrecheckError> {
    let profile = Arc::new(Profile::parse(&source)?);
    let command = PutScript {
        name: profile.name.clone(),
        version: profile.version.clone(),
        source,
        sha256: profile.sha256.to_vec().into(),
        by: by.to_owned(),
        // A learned profile cannot fail, so a trial would only delay it.
        now: now || profile.is_learned(),
        matches: Vec::new(),
    };

    let Some(folder) = registry.recordings() else { return Ok((command, 0)) };
    let sources: Vec<String> =
        committed.iter().filter_map(active_version).map(|version| version.source).collect();

    let stop = CancellationToken::new();
    let token = stop.clone();
    let mut task = tokio::task::spawn_blocking(move || {
        // A source that this version of Quire cannot compile does not run on this node either.
        let active = override_built_in(sources.iter().filter_map(|source| Profile::parse(source).ok()));
        run_on_recordings(&folder, &profile, &active, &token)
    });

    let Ok(joined) = tokio::time::timeout(PRECHECK_TIMEOUT, &mut task).await else {
        stop.cancel();
        // The task ends at the script's next operation.
        drop(task.await);
        return Err(PrecheckError::TimedOut(PRECHECK_TIMEOUT));
    };
    let matched = joined.map_err(|_| PrecheckError::TimedOut(PRECHECK_TIMEOUT))??;
    Ok((command, matched))
}

/// Runs every recording in the folder twice: with the new version, and with the active one. Returns the number of
/// recordings that the new version matched.
fn run_on_recordings(
    folder: &Path,
    profile: &Arc<Profile>,
    active: &[Arc<Profile>],
    stop: &CancellationToken,
) -> Result<usize, PrecheckError> {
    let others = active.iter().filter(|other| other.name != profile.name);
    let with_new_version: Vec<Arc<Profile>> = others.chain([profile]).cloned().collect();

    let mut tried = 0;
    let mut failures = Vec::new();
    for (name, recording) in load_recordings(folder) {
        // `None` if the profile did not run on this recording.
        let result_with = |profiles: &[Arc<Profile>]| {
            let report = dry_run(&recording, profiles, ScriptLimits::default(), stop);
            report.runs.into_iter().find(|run| run.name == profile.name).map(|run| run.result)
        };
        let Some(new_result) = result_with(&with_new_version) else { continue };
        tried += 1;

        let active_fails = result_with(active).is_some_and(|result| result.is_err());
        if !active_fails && let Err(failure) = new_result {
            failures.push((name, failure.to_string()));
        }
    }

    match failures.first() {
        None => Ok(tried),
        Some((first, why)) => Err(PrecheckError::Fails {
            failed: failures.len(),
            tried,
            first: first.clone(),
            why: why.clone(),
        }),
    }
}

/// Loads a folder's recordings with their file names, sorted by name. A missing folder has none.
fn load_recordings(folder: &Path) -> Vec<(String, Recording)> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().filter_map(Result::ok);
    let mut paths: Vec<_> = entries.map(|entry| entry.path()).collect();
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "snmprec"));
    paths.retain(|path| {
        path.metadata().is_ok_and(|meta| meta.is_file() && meta.len() <= MAX_RECORDING_BYTES as u64)
    });
    paths.sort();
    paths.truncate(MAX_RECORDINGS);

    let read = |path: std::path::PathBuf| {
        let bytes = std::fs::read(&path).ok()?;
        let name = path.file_name()?.to_string_lossy().into_owned();
        Some((name, Recording::parse(&String::from_utf8_lossy(&bytes))))
    };
    paths.into_iter().filter_map(read).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PRINTER: &str = "1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.99999.1\n1.3.6.1.2.1.43.10.2.1.4.1.1|65|900\n";

    fn source(version: u32, body: &str) -> String {
        format!("//! name: acme\n//! version: {version}\n//! match: object-id E.99999\n{body}")
    }

    #[tokio::test]
    async fn profile_version_that_newly_fails_on_a_device_recording_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("one.snmprec"), PRINTER).unwrap();
        std::fs::write(folder.path().join("other.snmprec"), "1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.9.1\n").unwrap();
        let registry = ProfileRegistry::with_recordings(folder.path().to_owned());

        let (command, tried) =
            precheck_profile(&registry, &[], source(1, "log(`fine`);"), "me", false).await.unwrap();
        assert_eq!((command.name.as_str(), command.version.as_str(), tried), ("acme", "1", 1));

        let refused =
            precheck_profile(&registry, &[], source(2, "throw `no`;"), "me", false).await.unwrap_err();
        assert!(matches!(refused, PrecheckError::Fails { failed: 1, tried: 1, .. }), "{refused}");

        // A version is accepted if the active one fails on the same recording.
        let row = |source: String| ScriptRow {
            name: "acme".to_owned(),
            sha256: vec![2; 32].into(),
            source,
            ..ScriptRow::default()
        };
        let bad = [row(source(2, "throw `no`;"))];
        assert_eq!(
            precheck_profile(&registry, &bad, source(3, "throw `no`;"), "me", false).await.unwrap().1,
            1
        );

        // The comparison is with the committed version, not with the one that this node still runs.
        registry.set_overrides(vec![Profile::parse(&source(2, "throw `no`;")).unwrap()]);
        let good = [row(source(1, "log(`fine`);"))];
        let refused =
            precheck_profile(&registry, &good, source(3, "throw `no`;"), "me", false).await.unwrap_err();
        assert!(matches!(refused, PrecheckError::Fails { failed: 1, tried: 1, .. }), "{refused}");

        assert!(matches!(
            precheck_profile(&registry, &[], "let".to_owned(), "me", false).await,
            Err(PrecheckError::Invalid(_))
        ));
    }

    #[tokio::test]
    async fn profile_version_is_accepted_untested_if_there_are_no_device_recordings() {
        let accepted =
            precheck_profile(&ProfileRegistry::built_in(), &[], source(1, ""), "me", true).await.unwrap();
        assert_eq!((accepted.0.now, accepted.1), (true, 0));
    }
}
