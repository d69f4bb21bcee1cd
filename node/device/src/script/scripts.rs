//! The profiles in force on this node: the built-in ones, overridden by those that the cluster has committed.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, LazyLock, Mutex, PoisonError, RwLock};

use quire_proto::text::sanitize;
use quire_snmp::VarBind;
use tokio::sync::Semaphore;

use super::{MatchSubject, Profile, ScriptFailure, ScriptLimits};
use crate::ReadPlan;
use crate::mib::family::FamilyObjects;
use crate::prefetch::ModelHints;

/// Sources that ship with the program. A test holds that each is a profile and that no file is left out.
pub(super) const BUILT_IN: &[&str] = &[
    include_str!("../../../profiles/brother.rhai"),
    include_str!("../../../profiles/canon.rhai"),
    include_str!("../../../profiles/dell.rhai"),
    include_str!("../../../profiles/epson.rhai"),
    include_str!("../../../profiles/honeywell.rhai"),
    include_str!("../../../profiles/hp.rhai"),
    include_str!("../../../profiles/konica.rhai"),
    include_str!("../../../profiles/kyocera.rhai"),
    include_str!("../../../profiles/lexmark.rhai"),
    include_str!("../../../profiles/oki.rhai"),
    include_str!("../../../profiles/panasonic.rhai"),
    include_str!("../../../profiles/pantum.rhai"),
    include_str!("../../../profiles/ricoh.rhai"),
    include_str!("../../../profiles/riso.rhai"),
    include_str!("../../../profiles/samsung.rhai"),
    include_str!("../../../profiles/samsung-engine.rhai"),
    include_str!("../../../profiles/sharp.rhai"),
    include_str!("../../../profiles/toshiba.rhai"),
    include_str!("../../../profiles/tsc.rhai"),
    include_str!("../../../profiles/xerox.rhai"),
    include_str!("../../../profiles/zebra.rhai"),
    include_str!("../../../profiles/pages/brother-information.rhai"),
    include_str!("../../../profiles/pages/fujifilm-home-api.rhai"),
    include_str!("../../../profiles/pages/hp-futuresmart.rhai"),
    include_str!("../../../profiles/pages/konica-pagescope.rhai"),
    include_str!("../../../profiles/pages/lexmark-reports.rhai"),
    include_str!("../../../profiles/pages/lexmark-webglue.rhai"),
    include_str!("../../../profiles/pages/samsung-syncthru.rhai"),
    include_str!("../../../profiles/pages/xerox-centreware.rhai"),
];

static PARSED: LazyLock<Vec<Arc<Profile>>> = LazyLock::new(|| {
    BUILT_IN.iter().filter_map(|source| Profile::parse(source).ok()).map(Arc::new).collect()
});

static SHIPPED: LazyLock<ProfileSet> = LazyLock::new(|| ProfileSet::of(PARSED.clone()));

/// Profiles in order: of several that match, the later one takes precedence. Cheap to clone.
#[derive(Clone)]
pub struct ProfileSet(Arc<Vec<Arc<Profile>>>);

impl Default for ProfileSet {
    /// Those that ship.
    fn default() -> Self {
        SHIPPED.clone()
    }
}

/// The same set, not an equal one.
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

    /// What every header names.
    pub(crate) fn families(&self) -> impl Iterator<Item = &FamilyObjects> {
        self.0.iter().map(|profile| &*profile.family)
    }

    /// What the headers name that are for this device, the best word first: the highest priority, then the family of
    /// the device's own number before that of the brand on its front.
    pub(crate) fn families_of(&self, subject: &MatchSubject) -> Vec<Arc<FamilyObjects>> {
        let mut matching: Vec<&Arc<Profile>> =
            self.0.iter().filter(|profile| profile.matches(subject)).collect();
        matching.sort_by_key(|profile| (Reverse(profile.priority), profile.family_rank(subject)));
        matching.into_iter().map(|profile| Arc::clone(&profile.family)).collect()
    }
}

/// Scripts that may run at once on a node, not counting those that wait for a browser. Each holds one of
/// tokio's 512 blocking threads.
const MAX_RUNNING_SCRIPTS: usize = 32;

/// The profiles in force, and their run statistics. Cheap to clone; all clones share the same state.
#[derive(Clone)]
pub struct ProfileRegistry(Arc<Inner>);

/// A profile's name and hash, and the family of the device that it failed on.
type FailureKey = (String, [u8; 32], String);

/// A profile's name and hash.
type VersionKey = (String, [u8; 32]);

struct Inner {
    active: RwLock<ProfileSet>,
    /// How often each version failed in each device family. At most profiles by families, both bounded.
    failures: Mutex<BTreeMap<FailureKey, u64>>,
    running: Arc<Semaphore>,
    limits: ScriptLimits,
    /// Runs, failures and what the last one said, by name and hash, since somebody asked last.
    runs: Mutex<BTreeMap<VersionKey, (u64, u64, String)>>,
    /// Where this node holds recordings to try new versions on.
    recordings: Option<PathBuf>,
    /// Replaced with the profiles, whose objects the hints ask for.
    model_hints: RwLock<ModelHints>,
}

/// Run statistics of one profile version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProfileRunStats {
    /// Of the profile.
    pub name: String,
    /// Of its source.
    pub sha256: [u8; 32],
    /// All.
    pub runs: u64,
    /// Of these, the failed ones.
    pub failures: u64,
    /// Why the last of those failed.
    pub error: String,
}

/// The built-in profiles with `profiles` in the place of those of the same names.
pub(super) fn override_built_in(profiles: impl IntoIterator<Item = Profile>) -> Vec<Arc<Profile>> {
    let shipped = PARSED.iter().map(|profile| (profile.name.clone(), Arc::clone(profile)));
    let put = profiles.into_iter().map(|profile| (profile.name.clone(), Arc::new(profile)));
    shipped.chain(put).collect::<BTreeMap<String, Arc<Profile>>>().into_values().collect()
}

impl fmt::Debug for ProfileRegistry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.profiles().fmt(f)
    }
}

impl ProfileRegistry {
    /// The built-in profiles.
    pub fn built_in() -> ProfileRegistry {
        ProfileRegistry::new(None, ScriptLimits::default())
    }

    /// The built-in profiles, on a node that may hold recordings in this folder.
    pub fn with_recordings(folder: PathBuf) -> ProfileRegistry {
        ProfileRegistry::new(Some(folder), ScriptLimits::default())
    }

    pub(crate) fn new(recordings: Option<PathBuf>, limits: ScriptLimits) -> ProfileRegistry {
        let inner = Inner {
            active: RwLock::new(ProfileSet::default()),
            failures: Mutex::default(),
            running: Arc::new(Semaphore::new(MAX_RUNNING_SCRIPTS)),
            limits,
            runs: Mutex::default(),
            recordings,
            model_hints: RwLock::default(),
        };
        ProfileRegistry(Arc::new(inner))
    }

    /// Names of the profiles that ship with the program, and what they are.
    pub fn shipped() -> &'static [Arc<Profile>] {
        &PARSED
    }

    /// Puts `profiles` over the built-in ones of the same names.
    pub fn set_overrides(&self, profiles: Vec<Profile>) {
        let active = ProfileSet::of(override_built_in(profiles));
        *self.0.active.write().unwrap_or_else(PoisonError::into_inner) = active;
        *self.0.model_hints.write().unwrap_or_else(PoisonError::into_inner) = ModelHints::default();
    }

    /// A plan for the first read of a device that has just answered a probe. The read uses what earlier ones have learnt of
    /// its model.
    pub fn first_read_plan(&self, probe: &[VarBind]) -> ReadPlan {
        let mut plan = ReadPlan::from_probe(probe);
        plan.model_hints = Some(self.0.model_hints.read().unwrap_or_else(PoisonError::into_inner).clone());
        plan
    }

    /// All in force.
    pub fn active(&self) -> Vec<Arc<Profile>> {
        self.profiles().0.to_vec()
    }

    /// All in force, for reads.
    pub fn profiles(&self) -> ProfileSet {
        self.0.active.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Those for this device, the one with the last word last.
    pub fn matching(&self, subject: &MatchSubject) -> Vec<Arc<Profile>> {
        self.active().into_iter().filter(|profile| profile.matches(subject)).collect()
    }

    /// Counts one run, and keeps why it failed.
    pub(super) fn count_run(&self, profile: &Profile, failed: Option<&ScriptFailure>) {
        let mut runs = self.0.runs.lock().unwrap_or_else(PoisonError::into_inner);
        let entry = runs.entry((profile.name.clone(), profile.sha256)).or_default();
        entry.0 += 1;
        if let Some(why) = failed {
            entry.1 += 1;
            entry.2 = sanitize(&why.to_string());
        }
    }

    /// How versions went since this was asked last.
    pub fn take_runs(&self) -> Vec<ProfileRunStats> {
        let runs = std::mem::take(&mut *self.0.runs.lock().unwrap_or_else(PoisonError::into_inner));
        let one = |((name, sha256), (runs, failures, error))| ProfileRunStats {
            name,
            sha256,
            runs,
            failures,
            error,
        };
        runs.into_iter().map(one).collect()
    }

    /// The folder of recordings.
    pub(super) fn recordings(&self) -> Option<PathBuf> {
        self.0.recordings.clone()
    }

    /// Counts a failure; true when it is the first of this version in this family.
    pub(super) fn count_failure(&self, profile: &Profile, family: &str) -> bool {
        let mut failures = self.0.failures.lock().unwrap_or_else(PoisonError::into_inner);
        let active = self.active();
        failures.retain(|(_, sha256, _), _| active.iter().any(|profile| profile.sha256 == *sha256));
        let count = failures.entry((profile.name.clone(), profile.sha256, family.to_owned())).or_insert(0);
        *count += 1;
        *count == 1
    }

    /// How often the version of this name that is in force has failed on this node.
    pub fn failures(&self, profile: &Profile) -> u64 {
        let failures = self.0.failures.lock().unwrap_or_else(PoisonError::into_inner);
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
