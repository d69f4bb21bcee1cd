//! All kinds of job: their arguments, their limits, and their stored and wire forms.

use quire_coordinator::privacy::has_token;
use quire_coordinator::settings::{self, BadSettings};
use quire_proto::job_type::{JobType, MAX_RECORDED_PAGES};
use quire_proto::upstream::{
    DeviceJob, DiagnoseJob, IdentityJob, LearnJob, MergeDevices, NodeJob, ProfileJob, RecordJob,
    SaveCredentialJob, SegmentJob, SettingsJob, SplitDevice, TrialJob, TryJob, UpdateJob, identity_job, job,
    settings_job,
};
use quire_web::sweep::why::searched_address;
use serde::{Deserialize, Serialize};

use crate::jobs::CredentialText;

/// Size limit of a settings file. The largest customer's has a few KiB.
pub const MAX_SETTINGS_BYTES: usize = 1 << 20;
/// Size limit of a profile: the most that a site accepts.
pub const MAX_SCRIPT_BYTES: usize = 64 << 10;
/// Size limit of the arguments of any other job. The site applies its own, lower limits.
const MAX_ARGUMENT_BYTES: usize = 128 << 10;

/// The `argument` column of a settings job.
pub(super) const ENCRYPTED_ARGUMENT: &str = "(encrypted)";

/// What a site can be asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobKind {
    /// Sweep one segment, or all of them when it is empty.
    Sweep(String),
    /// Read one device, and wait for its meters.
    Read(String),
    /// Apply settings.
    Settings(SettingsUpdate),
    /// Upload a profile (its source). The site tries it out before it takes effect.
    Script(String),
    /// Upload a profile, begin its trial on the node that reads the device, and read the device.
    Trial { source: String, device: String },
    /// Find the objects that give the meters on a device's panel, and write a profile for them.
    /// `test_page` is the profile that gave these meters before the user printed a colour page.
    Learn { device: String, mono: u64, color: u64, test_page: Option<String> },
    /// Read the device once with a profile. The site stores neither.
    Try { device: String, source: String },
    /// Record the device's objects, and outline its pages at these paths.
    Record { device: String, pages: Vec<String> },
    /// Find out why an address is silent, or else test a credential on it.
    Diagnose { address: String, credential: Option<CredentialText> },
    /// Add the credential of the `Diagnose` job with this id to the settings, for its address or its network.
    SaveCredential { test: String, whole_network: bool },
    /// Send the last lines of the nodes' logs.
    Log,
    /// Stop the trial of the profile with this name.
    StopTrial(String),
    /// Remove the uploaded profile with this name.
    RemoveProfile(String),
    /// Send a support bundle.
    Bundle,
    /// Stay connected for remote service, or go back to check-ins.
    ServiceMode(bool),
    /// Decide on a network that the site found.
    Segment(SegmentChoice),
    /// Set a device's name, location or asset number.
    Device(DeviceEdit),
    /// Decide which readings belong to which device.
    Identity(IdentityAction),
    /// Move to this address of the Web Admin, `https://HOST:PORT`, once the site can reach it.
    Address(String),
    /// Update all nodes to this version. `None` cancels the update.
    Update(Option<String>),
    /// Move the work of the node with this name to the others.
    Drain(String),
    /// Give the drained node with this name work again.
    Resume(String),
}

/// The arguments of a settings job.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsUpdate {
    /// TOML. It is stored only in encrypted form.
    #[serde(skip)]
    pub text: String,
    /// Add to the current settings instead of replacing them.
    pub merge: bool,
    /// Apply the text even if it is empty.
    pub force: bool,
    /// Fail if the current settings have another version.
    pub base_version: Option<u64>,
}

impl std::fmt::Debug for SettingsUpdate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SettingsUpdate").field("merge", &self.merge).finish_non_exhaustive()
    }
}

impl SettingsUpdate {
    /// Converts to the wire form, with the text as the site is to get it.
    pub(super) fn into_wire(self, text: settings_job::Text) -> job::What {
        job::What::Settings(SettingsJob {
            text: Some(text),
            merge: self.merge,
            base_version: self.base_version,
        })
    }
}

/// The arguments of a segment job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SegmentChoice {
    /// A prefix, or the id of a network in the site report.
    pub segment: String,
    /// Empty means every zone in which the network was found.
    pub zone: String,
    pub decision: SegmentVerb,
    /// Accept it even if it is larger than a /12.
    pub confirm_large: bool,
}

/// A decision on a found network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum SegmentVerb {
    /// Search it
    Accept,
    /// Do not search it
    Refuse,
    /// Undo the decision
    Reset,
}

impl SegmentVerb {
    fn word(self) -> &'static str {
        match self {
            SegmentVerb::Accept => "accept",
            SegmentVerb::Refuse => "refuse",
            SegmentVerb::Reset => "reset",
        }
    }
}

/// The arguments of a device job. `None` keeps a value, and an empty one clears it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceEdit {
    /// The device's id, address or serial number.
    pub device: String,
    pub name: Option<String>,
    pub location: Option<String>,
    pub asset: Option<String>,
}

/// The arguments of an identity job. Devices are named by id, address or serial number.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum IdentityAction {
    /// Two devices are one.
    Merge { into: String, from: String },
    /// One device is two.
    Split {
        device: String,
        /// Serial numbers or MAC addresses that only one of the two devices shows.
        evidence: Vec<String>,
    },
    /// Undo a decision.
    Undo {
        /// The decision's id in the site report.
        decision: u64,
    },
    /// Possible duplicates are not the same device.
    KeepApart {
        /// The case's id in the site report.
        case: String,
    },
}

/// The stored mono, colour and test page of a `learn` job.
#[derive(Deserialize)]
struct LearnOptions(u64, u64, #[serde(default)] Option<String>);

impl JobKind {
    /// The name in listings and in the API.
    pub fn word(&self) -> &'static str {
        self.job_type().word()
    }

    pub(super) fn job_type(&self) -> JobType {
        match self {
            JobKind::Sweep(_) => JobType::Sweep,
            JobKind::Read(_) => JobType::Read,
            JobKind::Settings(_) => JobType::Settings,
            JobKind::ServiceMode(_) => JobType::ServiceMode,
            JobKind::Segment(_) => JobType::Segment,
            JobKind::Device(_) => JobType::Device,
            JobKind::Identity(_) => JobType::Identity,
            JobKind::Address(_) => JobType::Address,
            JobKind::Update(_) => JobType::Update,
            JobKind::Script(_) | JobKind::Trial { .. } => JobType::Script,
            JobKind::Learn { .. } => JobType::Learn,
            JobKind::Try { .. } => JobType::Try,
            JobKind::Record { .. } => JobType::Record,
            JobKind::Diagnose { .. } => JobType::Diagnose,
            JobKind::SaveCredential { .. } => JobType::Credential,
            JobKind::Log => JobType::Log,
            JobKind::StopTrial(_) | JobKind::RemoveProfile(_) => JobType::Profile,
            JobKind::Bundle => JobType::Bundle,
            JobKind::Drain(_) | JobKind::Resume(_) => JobType::Node,
        }
    }

    /// The `argument` column.
    pub(super) fn argument(&self) -> String {
        match self {
            JobKind::Sweep(text) | JobKind::Read(text) | JobKind::Script(text) | JobKind::Address(text) => {
                text.clone()
            }
            JobKind::Settings(_) => ENCRYPTED_ARGUMENT.to_owned(),
            JobKind::Trial { source, .. } => source.clone(),
            JobKind::Learn { device, .. } | JobKind::Try { device, .. } | JobKind::Record { device, .. } => {
                device.clone()
            }
            JobKind::Diagnose { address, .. } => address.clone(),
            JobKind::SaveCredential { test, .. } => test.clone(),
            JobKind::Bundle | JobKind::Log => String::new(),
            JobKind::StopTrial(name) => format!("stop {name}"),
            JobKind::RemoveProfile(name) => format!("remove {name}"),
            JobKind::Drain(name) => format!("drain {name}"),
            JobKind::Resume(name) => format!("resume {name}"),
            JobKind::Update(version) => version.clone().unwrap_or_default(),
            JobKind::ServiceMode(on) => if *on { "on" } else { "off" }.to_owned(),
            JobKind::Segment(choice) => format!("{} {}", choice.decision.word(), choice.segment),
            JobKind::Device(edit) => edit.device.clone(),
            JobKind::Identity(IdentityAction::Merge { into, from }) => format!("merge {into} and {from}"),
            JobKind::Identity(IdentityAction::Split { device, .. }) => format!("split {device}"),
            JobKind::Identity(IdentityAction::Undo { decision }) => format!("undo decision {decision}"),
            JobKind::Identity(IdentityAction::KeepApart { case }) => format!("keep apart {case}"),
        }
    }

    /// The `options` column.
    pub(super) fn options(&self) -> Option<String> {
        match self {
            JobKind::Settings(update) => serde_json::to_string(update).ok(),
            JobKind::Segment(choice) => serde_json::to_string(choice).ok(),
            JobKind::Device(edit) => serde_json::to_string(edit).ok(),
            JobKind::Identity(action) => serde_json::to_string(action).ok(),
            JobKind::Trial { device, .. } => serde_json::to_string(device).ok(),
            JobKind::Try { source, .. } => serde_json::to_string(source).ok(),
            JobKind::Record { pages, .. } => serde_json::to_string(pages).ok(),
            JobKind::Diagnose { credential: Some(_), .. } => Some(true.to_string()),
            JobKind::SaveCredential { whole_network, .. } => Some(whole_network.to_string()),
            JobKind::Learn { mono, color, test_page: Some(source), .. } => {
                serde_json::to_string(&(mono, color, source)).ok()
            }
            JobKind::Learn { mono, color, .. } => serde_json::to_string(&(mono, color)).ok(),
            _ => None,
        }
    }

    /// The device that the job names, as it was given.
    pub(super) fn device(&self) -> Option<&str> {
        match self {
            JobKind::Read(device)
            | JobKind::Trial { device, .. }
            | JobKind::Learn { device, .. }
            | JobKind::Try { device, .. }
            | JobKind::Record { device, .. }
            | JobKind::Device(DeviceEdit { device, .. })
            | JobKind::Identity(
                IdentityAction::Merge { into: device, .. } | IdentityAction::Split { device, .. },
            ) => Some(device),
            _ => None,
        }
    }

    /// Parses the columns. A credential is empty, and so is the text of a settings job, unless the first release stored it.
    pub(super) fn from_row(kind: &str, argument: String, options: Option<&str>) -> Option<Self> {
        match (JobType::from_word(kind)?, options) {
            (JobType::Sweep, _) => Some(JobKind::Sweep(argument)),
            (JobType::Read, _) => Some(JobKind::Read(argument)),
            (JobType::Script, None) => Some(JobKind::Script(argument)),
            (JobType::Script, Some(options)) => {
                Some(JobKind::Trial { source: argument, device: serde_json::from_str(options).ok()? })
            }
            (JobType::Learn, Some(options)) => {
                let LearnOptions(mono, color, test_page) = serde_json::from_str(options).ok()?;
                Some(JobKind::Learn { device: argument, mono, color, test_page })
            }
            (JobType::Try, _) => {
                Some(JobKind::Try { device: argument, source: serde_json::from_str(options?).ok()? })
            }
            (JobType::Record, _) => {
                Some(JobKind::Record { device: argument, pages: serde_json::from_str(options?).ok()? })
            }
            (JobType::Diagnose, _) => Some(JobKind::Diagnose {
                address: argument,
                credential: options.map(|_| CredentialText::default()),
            }),
            (JobType::Credential, _) => {
                Some(JobKind::SaveCredential { test: argument, whole_network: options?.parse().ok()? })
            }
            (JobType::Log, _) => Some(JobKind::Log),
            (JobType::Address, _) => Some(JobKind::Address(argument)),
            (JobType::Update, _) => {
                Some(JobKind::Update(Some(argument).filter(|version| !version.is_empty())))
            }
            (JobType::Node, _) => match argument.split_once(' ')? {
                ("drain", name) => Some(JobKind::Drain(name.to_owned())),
                ("resume", name) => Some(JobKind::Resume(name.to_owned())),
                _ => None,
            },
            (JobType::Profile, _) => match argument.split_once(' ')? {
                ("stop", name) => Some(JobKind::StopTrial(name.to_owned())),
                ("remove", name) => Some(JobKind::RemoveProfile(name.to_owned())),
                _ => None,
            },
            (JobType::Bundle, _) => Some(JobKind::Bundle),
            (JobType::ServiceMode, _) => Some(JobKind::ServiceMode(argument == "on")),
            (JobType::Settings, None) => {
                Some(JobKind::Settings(SettingsUpdate { text: argument, ..SettingsUpdate::default() }))
            }
            (JobType::Settings, Some(options)) => serde_json::from_str(options).ok().map(JobKind::Settings),
            (JobType::Segment, Some(options)) => serde_json::from_str(options).ok().map(JobKind::Segment),
            (JobType::Device, Some(options)) => serde_json::from_str(options).ok().map(JobKind::Device),
            (JobType::Identity, Some(options)) => serde_json::from_str(options).ok().map(JobKind::Identity),
            (JobType::Segment | JobType::Device | JobType::Identity | JobType::Learn, None) => None,
        }
    }

    /// Converts to the wire form, without a credential.
    pub(super) fn into_wire(self) -> job::What {
        match self {
            JobKind::Sweep(segment) => job::What::SweepSegment(segment),
            JobKind::Read(device) => job::What::ReadDevice(device),
            JobKind::Settings(update) => {
                let text = settings_job::Text::Toml(update.text.clone());
                update.into_wire(text)
            }
            JobKind::Script(source) => job::What::ScriptSource(source),
            JobKind::Trial { source, device } => job::What::Trial(TrialJob { device, source }),
            JobKind::Learn { device, mono, color, test_page } => {
                job::What::Learn(LearnJob { device, mono, color, test_page })
            }
            JobKind::Try { device, source } => job::What::TryProfile(TryJob { device, source }),
            JobKind::Record { device, pages } => job::What::Record(RecordJob { device, pages }),
            JobKind::Diagnose { address, .. } => diagnosis_to_wire(&address, None),
            JobKind::SaveCredential { test, whole_network } => {
                job::What::SaveCredential(SaveCredentialJob { test, whole_network })
            }
            JobKind::Log => job::What::Log(true),
            JobKind::Address(url) => job::What::Address(url),
            JobKind::Update(version) => job::What::Update(UpdateJob {
                cancel: version.is_none(),
                version: version.unwrap_or_default(),
                manifests: Vec::new(),
            }),
            JobKind::Drain(name) => job::What::Node(NodeJob { name, drain: true }),
            JobKind::Resume(name) => job::What::Node(NodeJob { name, drain: false }),
            JobKind::StopTrial(name) => job::What::Profile(ProfileJob { name, trial_only: true }),
            JobKind::RemoveProfile(name) => job::What::Profile(ProfileJob { name, trial_only: false }),
            JobKind::Bundle => job::What::Bundle(true),
            JobKind::ServiceMode(on) => job::What::ServiceMode(on),
            JobKind::Segment(SegmentChoice { segment, zone, decision, confirm_large }) => {
                let decision = decision.word().to_owned();
                job::What::Segment(SegmentJob { network: segment, zone, decision, confirm_large })
            }
            JobKind::Device(DeviceEdit { device, name, location, asset }) => {
                job::What::Device(DeviceJob { device, name, location, asset })
            }
            JobKind::Identity(action) => {
                use identity_job::What;
                let what = match action {
                    IdentityAction::Merge { into, from } => What::Merge(MergeDevices { into, from }),
                    IdentityAction::Split { device, evidence } => {
                        What::Split(SplitDevice { device, evidence })
                    }
                    IdentityAction::Undo { decision } => What::Undo(decision),
                    IdentityAction::KeepApart { case } => What::KeepApart(case),
                };
                job::What::Identity(IdentityJob { what: Some(what) })
            }
        }
    }

    /// Finds the mistakes that can be detected without asking the site.
    pub(super) fn validate(&self) -> Result<(), String> {
        let argument = self.argument();
        let (what, size, limit) = match self {
            JobKind::Settings(update) => ("settings file", update.text.len(), MAX_SETTINGS_BYTES),
            JobKind::Script(source) | JobKind::Trial { source, .. } | JobKind::Try { source, .. } => {
                ("profile", source.len(), MAX_SCRIPT_BYTES)
            }
            _ => ("argument", self.options().map_or(argument.len(), |text| text.len()), MAX_ARGUMENT_BYTES),
        };
        if size > limit {
            return Err(format!("the {what} has {size} bytes, and may have {limit}"));
        }
        if argument.contains('\0') {
            return Err(format!("the {what} contains a NUL character"));
        }

        let problem = match self {
            _ if self.device().is_some_and(|device| {
                device.trim().is_empty() || device.contains('\0') || device.len() > MAX_ARGUMENT_BYTES
            }) =>
            {
                "name the device by its id, address or serial number"
            }
            JobKind::Settings(update) if !update.force && settings::is_blank(&update.text) => {
                if update.merge {
                    "the settings are empty, so there is nothing to merge"
                } else {
                    "the settings are empty, which would remove all networks and credentials of the site: \
                     add --force if you mean that"
                }
            }
            JobKind::Diagnose { address, .. } if searched_address(address).is_none() => {
                "name one IP address, such as 10.1.0.5"
            }
            JobKind::Diagnose { credential: Some(credential), .. } => return credential.validate(),
            JobKind::SaveCredential { test, .. } if test.trim().is_empty() => {
                "name the job that tested the credential"
            }
            JobKind::Record { pages, .. } if pages.len() > MAX_RECORDED_PAGES => {
                return Err(format!("name at most {MAX_RECORDED_PAGES} pages"));
            }
            JobKind::Record { pages, .. } if pages.iter().any(|path| !path.starts_with('/')) => {
                "name a page by its path on the printer, such as /status.html"
            }
            JobKind::Script(source) | JobKind::Trial { source, .. } | JobKind::Try { source, .. }
                if source.trim().is_empty() =>
            {
                "the profile is empty"
            }
            JobKind::Drain(name) | JobKind::Resume(name) if name.trim().is_empty() => "name the node",
            JobKind::StopTrial(name) | JobKind::RemoveProfile(name) if name.trim().is_empty() => {
                "name the profile"
            }
            JobKind::Segment(choice) if choice.segment.trim().is_empty() => {
                "name the network, such as 10.1.0.0/24"
            }
            JobKind::Device(DeviceEdit { name: None, location: None, asset: None, .. }) => {
                "nothing to change: give a name, a location or an asset number"
            }
            JobKind::Identity(IdentityAction::Merge { from, .. }) if from.trim().is_empty() => {
                "name the second device by its id, address or serial number"
            }
            JobKind::Identity(IdentityAction::Split { evidence, .. }) if evidence.is_empty() => {
                "name a serial number or MAC address that only one of the two devices shows"
            }
            _ => return Ok(()),
        };
        Err(problem.to_owned())
    }
}

/// The wire form of a `diagnose` job, whose credential is encrypted to the site.
pub(super) fn diagnosis_to_wire(address: &str, credential: Option<Vec<u8>>) -> job::What {
    let address = searched_address(address).map(|ip| ip.to_string()).unwrap_or_default();
    job::What::Diagnose(DiagnoseJob { address, credential: credential.map(Into::into) })
}

/// Checks settings as far as the Web Admin can. Lines with a value that only the site knows are not checked.
///
/// # Errors
/// The problems, each with its line.
pub fn check_settings(text: &str) -> Result<(), BadSettings> {
    settings::check_size(text)?;
    let Err(mut bad) = settings::check_masked(text) else { return Ok(()) };

    let is_masked: Vec<bool> = text.lines().map(|line| line.contains("masked:") || has_token(line)).collect();
    bad.problems.retain(|problem| is_masked.get(problem.line.saturating_sub(1)) != Some(&true));
    if bad.problems.is_empty() { Ok(()) } else { Err(bad) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn site_settings_check_accepts_masked_values_but_reports_invalid_ones() {
        let text = "[discovery]\nsegments = [\"10.1.0.0/24\"]\nhide = [\"masked:0123456789ab\"]\n\
                    [[snmp]]\nversion = \"2c\"\ncommunity = \"…\"\n";
        assert!(check_settings(text).is_ok());

        let bad = check_settings(&text.replace("/24", "/44")).unwrap_err();
        assert_eq!(bad.problems.iter().map(|problem| problem.line).collect::<Vec<_>>(), [2]);
    }
}
