//! The state machine of an update: verify, install, run the trial, then keep or roll back.
//!
//! Invariants: each phase can be repeated after a kill. The program is replaced only after the journal says `Installing`, and
//! the previous one is deleted only after the journal has the result. A roll-back does not wait for the journal.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use jiff::Timestamp;
use quire_platform::update;
use quire_release::ReleaseManifest;
use serde::de::DeserializeOwned;

use crate::journal::{JournalEntry, UpdateJournal};
use crate::programs::{ProgramChange, ProgramFiles, ProgramInPlace};
use crate::protocol::{
    HEALTH_FILE, POLICY_FILE, PROGRAM_FILE, REQUEST_FILE, STAGING_DIR, TrialHealth, read_json, write_json,
};
use crate::service::NodeService;
use crate::trial::{ReleaseTrial, TrialVerdict};
use crate::{InstallPhase, InstallRequest, InstallStatus, UpdaterPolicy};

const MAX_ID_BYTES: usize = 128;
const MAX_REASON_CHARS: usize = 500;
const SUPERSEDED: &str = "a package replaced the program during the update";

/// Carries out the node's install requests, one step at a time.
pub(crate) struct ReleaseInstaller<S> {
    service: S,
    directory: PathBuf,
    programs: ProgramFiles,
    journal: UpdateJournal,
    /// The latest request and its phase.
    entry: Option<JournalEntry>,
    /// The journal on disk has the current `entry`.
    is_saved: bool,
    /// Not stored: the trial starts over when the updater restarts.
    trial: Option<ReleaseTrial>,
    /// True from the updater's start until it sees or starts the node. After a boot, the system may start the node
    /// much later.
    awaits_node: bool,
}

impl<S: NodeService> ReleaseInstaller<S> {
    pub(crate) fn open(service: S, directory: &Path, programs: ProgramFiles) -> Result<Self> {
        let journal = UpdateJournal::in_directory(directory);
        // The error is ignored: on a disk that is already full, the updater must still finish what it began.
        drop(journal.reserve_space());
        let entry = journal.read()?;

        Ok(ReleaseInstaller {
            service,
            directory: directory.to_owned(),
            programs,
            journal,
            entry,
            is_saved: false,
            trial: None,
            awaits_node: true,
        })
    }

    /// Advances by one phase, or by one second of a trial. After an error, the next call tries again.
    pub(crate) fn step(&mut self, now: Timestamp) -> Result<()> {
        let Some(policy) = UpdaterPolicy::load(&self.directory)? else { return Ok(()) };

        let advanced = match self.entry.clone() {
            Some(JournalEntry { status, change: Some(change) }) => match status.phase {
                InstallPhase::Installing => self.install(&change).inspect_err(|error| {
                    self.enter(InstallPhase::RollingBack, Some(&format!("{error:#}")));
                }),
                InstallPhase::Trial => self.watch_trial(&status.id, &change, &policy),
                _ => self.roll_back(&change, status.reason.as_deref()),
            },
            _ => self.save().and_then(|()| self.take_request(&policy, now)),
        };

        // The journal is saved even if the step failed.
        advanced.and(self.save())
    }

    /// Starts or refuses the staged request, unless it is the one that the journal already has.
    fn take_request(&mut self, policy: &UpdaterPolicy, now: Timestamp) -> Result<()> {
        let Some(request) = read_staged::<InstallRequest>(policy, REQUEST_FILE)? else { return Ok(()) };
        if self.entry.as_ref().is_some_and(|entry| entry.status.id == request.id) {
            return Ok(());
        }
        ensure!(request.id.len() <= MAX_ID_BYTES, "the request's id has more than {MAX_ID_BYTES} bytes");

        let version = request.release.parse().ok().map(|manifest| manifest.version);
        let status =
            InstallStatus { id: request.id.clone(), version, phase: InstallPhase::Installing, reason: None };
        let mut entry = JournalEntry { status, change: None };
        let begun = self.prepare(&request, policy, now).and_then(|change| {
            entry.change = Some(change);
            self.journal.write(&entry)
        });
        self.entry = Some(entry);

        match begun {
            Ok(()) => self.enter(InstallPhase::Installing, None),
            Err(error) => {
                self.enter(InstallPhase::Refused, Some(&format!("{error:#}")));
                self.programs.remove_copies()?;
            }
        }
        Ok(())
    }

    /// Verifies the release and makes the copies of both programs. The node keeps running.
    fn prepare(
        &self,
        request: &InstallRequest,
        policy: &UpdaterPolicy,
        now: Timestamp,
    ) -> Result<ProgramChange> {
        let installed = self.service.version_of(&self.programs.current)?;
        let manifest = request.release.accept(&policy.keys, &installed, now)?;

        self.journal
            .reserve_space()
            .with_context(|| format!("cannot write to {}", self.directory.display()))?;
        let staged = update::open_untrusted(&policy.data_dir.join(STAGING_DIR), PROGRAM_FILE)
            .context("cannot open the downloaded program")?;
        let change = self.programs.prepare(staged, &manifest.program)?;

        let found =
            self.service.version_of(&self.programs.new).context("the new program does not run here")?;
        ensure!(
            found == manifest.version,
            "the program is release {found}, but its manifest says {}",
            manifest.version
        );

        self.replace_keys(&manifest)?;
        Ok(change)
    }

    /// Applies the manifest's key replacements to the trusted keys. A roll-back does not undo this.
    fn replace_keys(&self, manifest: &ReleaseManifest) -> Result<()> {
        // The admin may have changed the policy while the program was copied.
        let Some(policy) = UpdaterPolicy::load(&self.directory)? else { return Ok(()) };
        let keys = manifest.keys_after(&policy.keys);
        if keys != policy.keys {
            write_json(&self.directory, POLICY_FILE, &UpdaterPolicy { keys, ..policy })
                .with_context(|| format!("cannot store the new keys in {}", self.directory.display()))?;
            update::log(&format!("the publisher has replaced its key with {}", manifest.publisher));
        }
        Ok(())
    }

    fn install(&mut self, change: &ProgramChange) -> Result<()> {
        self.service.stop()?;
        if matches!(self.programs.in_place(change)?, ProgramInPlace::Previous | ProgramInPlace::Missing) {
            self.programs.switch_to(&self.programs.new)?;
        }

        // A system that is shutting down starts no service. Any other cause fails the trial.
        if let Err(error) = self.service.start() {
            update::log(&error.to_string());
        }
        self.enter(InstallPhase::Trial, None);
        Ok(())
    }

    /// Observes one second of the trial, and enters the next phase once there is a verdict.
    fn watch_trial(&mut self, id: &str, change: &ProgramChange, policy: &UpdaterPolicy) -> Result<()> {
        let is_first_second = self.trial.is_none();
        // An unreadable report counts as none, so that the trial still ends.
        let health =
            read_staged::<TrialHealth>(policy, HEALTH_FILE).ok().flatten().filter(|health| health.id == id);
        let process = self.service.process()?;
        self.awaits_node &= process.is_none();
        let is_stopped = process.is_none() && (self.awaits_node || self.service.is_stopped());

        let trial = self.trial.get_or_insert_default();
        let verdict =
            if is_stopped { trial.observe_stop(policy) } else { trial.observe(process, health, policy) };

        // The program is hashed only in the first second and when there is a verdict.
        if verdict == TrialVerdict::Undecided && !is_first_second {
            return Ok(());
        }
        match (self.programs.in_place(change)?, verdict) {
            (ProgramInPlace::Other, _) => self.enter(InstallPhase::Refused, Some(SUPERSEDED)),
            (ProgramInPlace::Previous | ProgramInPlace::Missing, _) => {
                self.enter(InstallPhase::RollingBack, Some("the new program was removed during its trial"));
            }
            (ProgramInPlace::New, TrialVerdict::Failed(reason)) => {
                self.enter(InstallPhase::RollingBack, Some(&reason))
            }
            (ProgramInPlace::New, TrialVerdict::Passed) => self.enter(InstallPhase::Installed, None),
            (ProgramInPlace::New, TrialVerdict::Undecided) => {}
        }
        Ok(())
    }

    fn roll_back(&mut self, change: &ProgramChange, reason: Option<&str>) -> Result<()> {
        let (phase, reason) = match self.programs.in_place(change)? {
            ProgramInPlace::Previous => (InstallPhase::RolledBack, reason),
            ProgramInPlace::New | ProgramInPlace::Missing if self.programs.previous.try_exists()? => {
                self.service.stop()?;
                self.programs.switch_to(&self.programs.previous)?;
                (InstallPhase::RolledBack, reason)
            }
            _ => (InstallPhase::Refused, Some(SUPERSEDED)),
        };

        self.service.start()?;
        self.enter(phase, reason);
        Ok(())
    }

    /// Enters a phase in memory and logs it. [`Self::save`] writes it to the journal.
    fn enter(&mut self, phase: InstallPhase, reason: Option<&str>) {
        let Some(entry) = &mut self.entry else { return };
        entry.status.phase = phase;
        // Parts of a reason come from the node, and an admin's terminal shows them.
        entry.status.reason =
            reason.map(|text| text.replace(char::is_control, " ").chars().take(MAX_REASON_CHARS).collect());
        if phase.is_final() {
            entry.change = None;
        }

        update::log(&entry.status.to_string());
        if phase == InstallPhase::Installed
            && let Some(version) = &entry.status.version
            && let Err(error) = update::record_version(version.major, version.minor, version.patch)
        {
            update::log(&format!("cannot record the version for the system's installer: {error}"));
        }

        self.is_saved = false;
        self.trial = None;
        self.awaits_node = false;
    }

    /// Writes the journal if it has changed. Once no update is under way, also deletes the copies of the program.
    fn save(&mut self) -> Result<()> {
        if self.is_saved {
            return Ok(());
        }

        if let Some(entry) = &self.entry {
            self.journal.write(entry)?;
        }
        self.is_saved = true;

        if self.entry.as_ref().is_none_or(|entry| entry.change.is_none()) {
            self.programs.remove_copies().context("cannot delete the copies of the program")?;
        }
        Ok(())
    }
}

/// Reads a JSON file that the node has written. `None` if it does not exist.
fn read_staged<T: DeserializeOwned>(policy: &UpdaterPolicy, name: &str) -> Result<Option<T>> {
    let directory = policy.data_dir.join(STAGING_DIR);
    read_json(update::open_untrusted(&directory, name))
        .with_context(|| format!("cannot read {}", directory.join(name).display()))
}
