//! The active profiles of this node: the built-in ones, overridden by those that the cluster has committed.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::{Arc, LazyLock, OnceLock};

use parking_lot::{Mutex, RwLock};
use quire_coordinator::profile::printers::PrinterSample;
use quire_proto::text::sanitize;
use quire_snmp::VarBind;
use tokio::sync::Semaphore;

use super::attempt::ProfileTrace;
use super::{MatchSubject, Profile, ScriptLimits};
use crate::ReadPlan;
use crate::mib::family::FamilyObjects;
use crate::prefetch::ModelHints;

/// The sources of the built-in profiles: the files in `node/profiles/`, which `build.rs` lists.
pub(super) const BUILT_IN: &[&str] = include!(concat!(env!("OUT_DIR"), "/profiles.rs"));

static PARSED: LazyLock<Vec<Arc<Profile>>> = LazyLock::new(|| {
    BUILT_IN.iter().filter_map(|source| Profile::parse(source).ok()).map(Arc::new).collect()
});

static SHIPPED: LazyLock<ProfileSet> = LazyLock::new(|| ProfileSet::of(PARSED.clone()));

/// Profiles in order: of several that match, the later one takes precedence. Cheap to clone.
#[derive(Clone)]
pub struct ProfileSet(Arc<Vec<Arc<Profile>>>);

impl Default for ProfileSet {
    /// The built-in profiles.
    fn default() -> Self {
        SHIPPED.clone()
    }
}

/// Compares by identity, not by content.
impl PartialEq for ProfileSet {
    fn eq(&self, other: &ProfileSet) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl fmt::Debug for ProfileSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} profiles", self.0.len())
    }
}

impl ProfileSet {
    pub(super) fn of(mut profiles: Vec<Arc<Profile>>) -> ProfileSet {
        profiles.sort_by(|a, b| (a.priority, &a.name).cmp(&(b.priority, &b.name)));
        ProfileSet(Arc::new(profiles))
    }

    /// The profiles that match this device, in the order in which they run.
    pub(super) fn matching(&self, subject: &MatchSubject) -> Vec<Arc<Profile>> {
        self.0.iter().filter(|profile| profile.matches(subject)).cloned().collect()
    }

    /// The objects that the headers of all profiles name.
    pub(crate) fn families(&self) -> impl Iterator<Item = &FamilyObjects> {
        self.0.iter().map(|profile| &*profile.family)
    }

    /// The objects that the headers of the matching profiles name, in order of precedence: highest priority first,
    /// then the family of the device's enterprise number before the family of the brand that it is sold under.
    pub(crate) fn families_of(&self, subject: &MatchSubject) -> Vec<Arc<FamilyObjects>> {
        let mut matching: Vec<&Arc<Profile>> =
            self.0.iter().filter(|profile| profile.matches(subject)).collect();
        matching.sort_by_key(|profile| (Reverse(profile.priority), profile.family_rank(subject)));
        matching.into_iter().map(|profile| Arc::clone(&profile.family)).collect()
    }
}

/// The versions whose trial this node hosts.
#[derive(Clone, Default)]
pub(super) struct TrialProfiles {
    pub(super) versions: Vec<Arc<Profile>>,
    /// The active profiles as they would be with these versions.
    pub(super) all: ProfileSet,
}

/// Scripts that may run at once on a node, not counting those that wait for a browser. Each holds one of
/// tokio's 512 blocking threads.
const MAX_RUNNING_SCRIPTS: usize = 32;

/// Errors that wait for their printers' readings. An address that gives no reading never takes its error, so the one of
/// the lowest address is dropped at this limit.
const MAX_PENDING_ERRORS: usize = 4_096;

/// The active profiles and their run statistics. Cheap to clone; all clones share the same state.
#[derive(Clone)]
pub struct ProfileRegistry(Arc<Inner>);

/// A profile's name and hash, and the family of the device that it failed on.
type FailureKey = (String, [u8; 32], String);

/// A profile's name and hash.
type VersionKey = (String, [u8; 32]);

struct Inner {
    active: RwLock<ProfileSet>,
    trial: RwLock<TrialProfiles>,
    /// How often each version failed in each device family. Its size is bounded by profiles times families.
    failures: Mutex<BTreeMap<FailureKey, u64>>,
    running: Arc<Semaphore>,
    limits: ScriptLimits,
    /// The runs of each version since the last `take_runs`.
    runs: Mutex<BTreeMap<VersionKey, ProfileRunStats>>,
    /// The errors that no reading has taken yet, by the printer's address and the version's hash.
    errors: Mutex<BTreeMap<(IpAddr, [u8; 32]), String>>,
    /// The folder of recordings on which new versions are prechecked.
    recordings: Option<PathBuf>,
    /// Reset whenever the profiles change, because the hints request the profiles' objects.
    model_hints: RwLock<ModelHints>,
    /// In the registry of a `try` job: the hash of its profile, and the record of that profile's run.
    traced: OnceLock<([u8; 32], ProfileTrace)>,
}

/// Run statistics of one profile version.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProfileRunStats {
    pub name: String,
    /// The hash of the profile's source.
    pub sha256: [u8; 32],
    pub runs: u64,
    /// How many of the runs failed.
    pub failures: u64,
    /// The error of the last failed run, and the address of its printer.
    pub error: Option<(String, IpAddr)>,
    pub printers: PrinterSample,
}

/// The built-in profiles, with `profiles` added or replacing those of the same names.
pub(super) fn override_built_in(profiles: impl IntoIterator<Item = Profile>) -> Vec<Arc<Profile>> {
    let shipped = PARSED.iter().map(|profile| (profile.name.clone(), Arc::clone(profile)));
    let overrides = profiles.into_iter().map(|profile| (profile.name.clone(), Arc::new(profile)));
    shipped.chain(overrides).collect::<BTreeMap<String, Arc<Profile>>>().into_values().collect()
}

impl fmt::Debug for ProfileRegistry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.profiles().fmt(f)
    }
}

impl ProfileRegistry {
    /// A registry with the built-in profiles.
    pub fn built_in() -> ProfileRegistry {
        ProfileRegistry::new(None, ScriptLimits::default())
    }

    /// Like `built_in`, for a node that may have recordings in this folder.
    pub fn with_recordings(folder: PathBuf) -> ProfileRegistry {
        ProfileRegistry::new(Some(folder), ScriptLimits::default())
    }

    pub(crate) fn new(recordings: Option<PathBuf>, limits: ScriptLimits) -> ProfileRegistry {
        let inner = Inner {
            active: RwLock::new(ProfileSet::default()),
            trial: RwLock::default(),
            failures: Mutex::default(),
            running: Arc::new(Semaphore::new(MAX_RUNNING_SCRIPTS)),
            limits,
            runs: Mutex::default(),
            errors: Mutex::default(),
            recordings,
            model_hints: RwLock::default(),
            traced: OnceLock::new(),
        };
        ProfileRegistry(Arc::new(inner))
    }

    /// A separate registry with the active profiles and `candidate`, whose statistics are never read.
    pub(super) fn for_try(&self, candidate: &Arc<Profile>, trace: &ProfileTrace) -> ProfileRegistry {
        let mut profiles = self.active();
        profiles.retain(|other| other.name != candidate.name);
        profiles.push(Arc::clone(candidate));

        let registry = ProfileRegistry::new(None, self.limits());
        *registry.0.active.write() = ProfileSet::of(profiles);
        registry.0.traced.get_or_init(|| (candidate.sha256, trace.clone()));
        registry
    }

    /// Whether this is the registry of a `try` job, whose failures are neither counted nor logged.
    pub(super) fn is_for_try(&self) -> bool {
        self.0.traced.get().is_some()
    }

    /// Where a run of this profile is recorded. The trace does nothing outside a `try` job.
    pub(super) fn trace_of(&self, profile: &Profile) -> ProfileTrace {
        let traced = self.0.traced.get().filter(|(sha256, _)| *sha256 == profile.sha256);
        traced.map(|(_, trace)| trace.clone()).unwrap_or_default()
    }

    /// The profiles that ship with the program.
    pub fn shipped() -> &'static [Arc<Profile>] {
        &PARSED
    }

    /// Activates `profiles` in addition to the built-in ones, replacing those of the same names. Ends all trials.
    pub fn set_overrides(&self, profiles: Vec<Profile>) {
        self.set_versions(profiles, Vec::new());
    }

    /// Like [`Self::set_overrides`], with the versions that this node tries beside them.
    pub fn set_versions(&self, active: Vec<Profile>, on_trial: Vec<Profile>) {
        let active = override_built_in(active);
        let versions: Vec<Arc<Profile>> = on_trial.into_iter().map(Arc::new).collect();
        let others =
            active.iter().filter(|profile| versions.iter().all(|version| version.name != profile.name));
        let all = ProfileSet::of(others.chain(&versions).cloned().collect());

        *self.0.trial.write() = TrialProfiles { versions, all };
        *self.0.active.write() = ProfileSet::of(active);
        *self.0.model_hints.write() = ModelHints::default();
    }

    pub(super) fn trial(&self) -> TrialProfiles {
        self.0.trial.read().clone()
    }

    /// Whether this node runs the version with this hash, as the active one or on trial.
    pub fn has_version(&self, sha256: &[u8]) -> bool {
        self.active().iter().chain(&self.trial().versions).any(|profile| profile.sha256 == sha256)
    }

    /// Plans the first read of a device that has just answered a probe. The read uses what earlier reads have learnt
    /// about the same model.
    pub fn first_read_plan(&self, probe: &[VarBind]) -> ReadPlan {
        let mut plan = ReadPlan::from_probe(probe);
        plan.model_hints = Some(self.0.model_hints.read().clone());
        plan
    }

    /// All active profiles.
    pub fn active(&self) -> Vec<Arc<Profile>> {
        self.profiles().0.to_vec()
    }

    /// All active profiles, as the shared set that reads use.
    pub fn profiles(&self) -> ProfileSet {
        self.0.active.read().clone()
    }

    /// The profiles that match this device, in the order in which they run. The last one takes precedence.
    pub fn matching(&self, subject: &MatchSubject) -> Vec<Arc<Profile>> {
        self.profiles().matching(subject)
    }

    /// Counts one run on the printer at `ip`, and stores its error if it failed.
    pub(super) fn count_run(&self, profile: &Profile, ip: IpAddr, error: Option<&str>) {
        match error {
            Some(error) => self.note_error(profile, ip, error),
            None => drop(self.0.errors.lock().remove(&(ip, profile.sha256))),
        }

        let mut runs = self.0.runs.lock();
        let stats = runs.entry((profile.name.clone(), profile.sha256)).or_insert_with(|| ProfileRunStats {
            name: profile.name.clone(),
            sha256: profile.sha256,
            ..ProfileRunStats::default()
        });

        stats.runs += 1;
        stats.printers.record(ip, error.is_some());
        if let Some(error) = error {
            stats.failures += 1;
            stats.error = Some((sanitize(error), ip));
        }
    }

    /// Keeps a run's error for the next reading of the printer at `ip`.
    pub(super) fn note_error(&self, profile: &Profile, ip: IpAddr, error: &str) {
        let text = sanitize(&format!("{}, version {}: {error}", profile.name, profile.version));

        let mut errors = self.0.errors.lock();
        if errors.len() >= MAX_PENDING_ERRORS {
            errors.pop_first();
        }
        errors.insert((ip, profile.sha256), text);
    }

    /// The error of a profile that has failed at `ip` since the last call. Empty if none has.
    pub fn take_error(&self, ip: IpAddr) -> String {
        let mut errors = self.0.errors.lock();
        let of_printer = errors.extract_if((ip, [0; 32])..=(ip, [u8::MAX; 32]), |_, _| true);
        of_printer.fold(String::new(), |_, (_, text)| text)
    }

    /// Returns the statistics of each version since the last call, and resets them.
    pub fn take_runs(&self) -> Vec<ProfileRunStats> {
        std::mem::take(&mut *self.0.runs.lock()).into_values().collect()
    }

    pub(super) fn recordings(&self) -> Option<PathBuf> {
        self.0.recordings.clone()
    }

    /// Counts a failure. Returns true if it is the first of this version in this family.
    pub(super) fn count_failure(&self, profile: &Profile, family: &str) -> bool {
        let mut failures = self.0.failures.lock();
        failures.retain(|(_, sha256, _), _| self.has_version(sha256));

        let count = failures.entry((profile.name.clone(), profile.sha256, family.to_owned())).or_insert(0);
        *count += 1;
        *count == 1
    }

    /// How often this profile version has failed on this node.
    pub fn failures(&self, profile: &Profile) -> u64 {
        let failures = self.0.failures.lock();
        failures.iter().filter(|((_, sha256, _), _)| *sha256 == profile.sha256).map(|(_, n)| n).sum()
    }

    /// The limits of a run against a live device.
    pub(super) fn limits(&self) -> ScriptLimits {
        self.0.limits
    }

    pub(super) fn run_slots(&self) -> Arc<Semaphore> {
        Arc::clone(&self.0.running)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn profile_error_is_taken_once_by_its_own_printer_and_ends_with_a_good_run() {
        let profile = Profile::parse("//! name: mine\n//! version: 3\n//! match: family hp\n").unwrap();
        let registry = ProfileRegistry::built_in();
        let [failing, mended, working] = [1, 2, 3].map(|host| IpAddr::from([10, 0, 0, host]));

        registry.count_run(&profile, failing, Some("no\ntotal"));
        registry.count_run(&profile, mended, Some("no total"));
        registry.count_run(&profile, mended, None);
        registry.count_run(&profile, working, None);

        let taken = [working, mended, failing, failing].map(|ip| registry.take_error(ip));
        assert_eq!(taken, ["", "", "mine, version 3: no total", ""]);
    }
}
