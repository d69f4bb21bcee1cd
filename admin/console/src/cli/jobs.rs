//! The commands `job`, `settings` and `report`: the jobs that the Web Admin sends to a site, and the site's report.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail};
use clap::{Args, Subcommand, ValueEnum};
use quire_admin::clock;
use quire_admin::jobs::{
    self, CredentialText, DeviceEdit, IdentityAction, JobKind, MAX_SCRIPT_BYTES, MAX_SETTINGS_BYTES,
    SegmentChoice, SegmentVerb, SettingsUpdate, SiteStatus, add_job, cancel_job, site_status, wait_for_job,
};
use quire_admin::link::connect_string::PublicAddress;
use quire_admin::list::writer::print_line;
use quire_admin::model::{JobState, SiteKey};
use quire_admin::store::AdminStore;
use quire_coordinator::settings::Settings;
use quire_proto::input::{parse_count, parse_duration};
use quire_web::input_file::read_text;
use quire_web::learn::review;

use super::job_output;

/// How long `--wait` waits before it reports that the site has not fetched the job.
const QUIET_WAIT: Duration = Duration::from_secs(2);

#[derive(Args, Debug)]
pub(super) struct JobArgs {
    /// The site's name
    site: String,
    /// Wait until the job has ended and print its result; exit 1 if it failed
    #[arg(long, global = true)]
    wait: bool,
    /// With --wait: give up after this long, such as 5m, and exit 1; the job stays
    #[arg(long, global = true, value_name = "TIME", value_parser = parse_duration)]
    timeout: Option<Duration>,
    #[command(subcommand)]
    command: JobCommand,
}

#[derive(Debug, Subcommand)]
enum JobCommand {
    /// Sweep a network, or all of them
    Sweep {
        /// A network, such as 10.1.0.0/24
        #[arg(value_name = "NETWORK")]
        segment: Option<String>,
    },
    /// Read one device now; the job ends with its meters, or fails if it does not answer
    Read {
        /// Its id, address or serial number
        device: String,
    },
    /// Apply settings
    Settings {
        /// TOML; - for standard input
        file: PathBuf,
        /// Add to the site's settings instead of replacing them
        #[arg(long)]
        merge: bool,
        /// Apply the file even if it is empty
        #[arg(long)]
        force: bool,
        /// Fail if the site's settings are no longer this version, which `settings SITE` prints
        #[arg(long, value_name = "VERSION")]
        base_version: Option<u64>,
    },
    /// Upload a profile; the site tries it on one node before all use it
    Script {
        /// A .rhai file
        file: PathBuf,
        /// Begin the trial on the node that reads this device, and read it
        #[arg(long)]
        device: Option<String>,
    },
    /// Find the meters that a device's panel shows, and write a profile for its model; `script` uploads it
    Learn {
        /// Its id, address or serial number
        device: String,
        /// The monochrome meter on its panel
        #[arg(long, value_name = "N", value_parser = parse_count)]
        mono: u64,
        /// The colour meter on its panel
        #[arg(long, alias = "colour", value_name = "N", value_parser = parse_count)]
        color: u64,
        /// Prove the learned profile in FILE: it gave --mono and --color, and you have printed one colour page since
        #[arg(long, value_name = "FILE")]
        test_page: Option<PathBuf>,
        /// Wait, and write the profile to this file instead of printing it
        #[arg(long, value_name = "FILE")]
        save: Option<PathBuf>,
    },
    /// Read a device once with a profile, and print what it would give; nothing is stored or billed
    Try {
        /// Its id, address or serial number
        device: String,
        /// A .rhai file; - for standard input
        file: PathBuf,
    },
    /// Record a device's SNMP objects, anonymised as by `quire record`
    Record {
        /// Its id, address or serial number
        device: String,
        /// Also list the counters, links and buttons of the web page at this path
        #[arg(long = "page", value_name = "PATH")]
        pages: Vec<String>,
    },
    /// Find out why an address is silent, or test a credential on it
    Diagnose {
        /// An IP address in a searched network
        address: String,
        /// Test the one [[snmp]] entry in this TOML file, without storing it; - for standard input
        #[arg(long, value_name = "FILE")]
        credential: Option<PathBuf>,
    },
    /// Add a credential that `diagnose` has tested to the site's settings, for that address
    SaveCredential {
        /// The id of the `diagnose` job
        job: String,
        /// For the address's whole network
        #[arg(long)]
        network: bool,
    },
    /// Get the last 200 lines of the nodes' logs
    Log,
    /// Stop the trial of a profile's new version; the version in use stays
    StopTrial {
        /// A name under `profiles` in `report SITE`
        profile: String,
    },
    /// Remove an uploaded profile; the built-in one of its name applies again
    RemoveProfile {
        /// A name under `profiles` in `report SITE`
        profile: String,
    },
    /// Have the site send a support bundle: no credentials, and nothing that identifies devices; `bundles` lists it
    Bundle,
    /// Keep the site connected, so that jobs start at once, or go back to check-ins
    ServiceMode {
        /// Whether the site stays connected
        mode: Switch,
    },
    /// Accept or refuse a network that the site found; `report SITE` lists them
    Segment {
        /// The decision
        decision: SegmentVerb,
        /// A network, such as 10.1.0.0/24
        #[arg(value_name = "NETWORK")]
        segment: String,
        /// Only in this zone [default: every zone in which it was found]
        #[arg(long = "in-zone", value_name = "ZONE")]
        in_zone: Option<String>,
        /// Accept it even if it is larger than a /12
        #[arg(long)]
        confirm_large: bool,
    },
    /// Set a device's name, location or asset number
    Device {
        /// Its id, address or serial number
        device: String,
        /// name=TEXT, location=TEXT or asset=TEXT; an empty value clears it
        #[arg(required = true, value_name = "FIELD=VALUE", value_parser = parse_assignment)]
        values: Vec<(DeviceField, String)>,
    },
    /// Merge two devices that are the same printer
    Merge {
        /// An id, address or serial number
        into: String,
        /// The other device
        from: String,
    },
    /// Split a device that is two printers
    Split {
        /// Its id, address or serial number
        device: String,
        /// A serial number or MAC address that only one of the two shows
        #[arg(required = true)]
        evidence: Vec<String>,
    },
    /// Mark possible duplicates as different printers
    KeepApart {
        /// An id under `duplicates` in `report SITE`
        case: String,
    },
    /// Undo a merge, a split or a keep-apart
    Undo {
        /// An id under `decisions` in `report SITE`
        decision: u64,
    },
    /// Move a node's work to the other nodes; the site refuses if they cannot take all of it
    Drain {
        /// A name under `nodes` in `report SITE`
        node: String,
    },
    /// Give a drained node work again
    Resume {
        /// A name under `nodes` in `report SITE`
        node: String,
    },
    /// Give the site a new address of this Web Admin; it keeps the old one until the new one works
    Address {
        /// HOST or HOST:PORT
        address: PublicAddress,
    },
    /// Cancel a job that the site has not fetched yet
    Cancel {
        /// The job's id, from `jobs`
        id: String,
    },
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Switch {
    On,
    Off,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum DeviceField {
    Name,
    Location,
    Asset,
}

fn parse_assignment(text: &str) -> Result<(DeviceField, String), String> {
    let usage = "write name=TEXT, location=TEXT or asset=TEXT";
    let (field, value) = text.split_once('=').ok_or(usage)?;
    let field = DeviceField::from_str(field.trim(), true).map_err(|_| usage)?;

    Ok((field, value.to_owned()))
}

async fn site_key(store: &AdminStore, site: &str) -> anyhow::Result<SiteKey> {
    store.site_key(site).await?.with_context(|| format!("no site named `{site}`: `site list` names them"))
}

pub(super) async fn run(store: &AdminStore, args: &JobArgs) -> anyhow::Result<()> {
    let site = site_key(store, &args.site).await?;

    let identity = JobKind::Identity;
    let kind = match &args.command {
        JobCommand::Cancel { id } => return cancel(store, site, id).await,
        JobCommand::Sweep { segment } => JobKind::Sweep(segment.clone().unwrap_or_default()),
        JobCommand::Read { device } => JobKind::Read(device.clone()),
        JobCommand::Settings { file, merge, force, base_version } => JobKind::Settings(SettingsUpdate {
            text: read_text(file, MAX_SETTINGS_BYTES)?,
            merge: *merge,
            force: *force,
            base_version: *base_version,
        }),
        JobCommand::Learn { device, mono, color, test_page, .. } => {
            let test_page = test_page.as_ref().map(|file| read_text(file, MAX_SCRIPT_BYTES)).transpose()?;
            JobKind::Learn { device: device.clone(), mono: *mono, color: *color, test_page }
        }
        JobCommand::Script { file, device: Some(device) } => {
            JobKind::Trial { source: read_text(file, MAX_SCRIPT_BYTES)?, device: device.clone() }
        }
        JobCommand::Script { file, device: None } => JobKind::Script(read_text(file, MAX_SCRIPT_BYTES)?),
        JobCommand::Try { device, file } => {
            JobKind::Try { device: device.clone(), source: read_text(file, MAX_SCRIPT_BYTES)? }
        }
        JobCommand::Record { device, pages } => {
            JobKind::Record { device: device.clone(), pages: pages.clone() }
        }
        JobCommand::Diagnose { address, credential } => {
            let text = credential.as_ref().map(|file| read_text(file, MAX_SCRIPT_BYTES)).transpose()?;
            JobKind::Diagnose { address: address.clone(), credential: text.map(CredentialText) }
        }
        JobCommand::SaveCredential { job, network } => {
            JobKind::SaveCredential { test: job.clone(), whole_network: *network }
        }
        JobCommand::Log => JobKind::Log,
        JobCommand::Address { address } => JobKind::Address(address.to_string()),
        JobCommand::Drain { node } => JobKind::Drain(node.clone()),
        JobCommand::Resume { node } => JobKind::Resume(node.clone()),
        JobCommand::StopTrial { profile } => JobKind::StopTrial(profile.clone()),
        JobCommand::RemoveProfile { profile } => JobKind::RemoveProfile(profile.clone()),
        JobCommand::Bundle => JobKind::Bundle,
        JobCommand::ServiceMode { mode } => JobKind::ServiceMode(matches!(mode, Switch::On)),
        JobCommand::Segment { decision, segment, in_zone, confirm_large } => {
            JobKind::Segment(SegmentChoice {
                segment: segment.clone(),
                zone: in_zone.clone().unwrap_or_default(),
                decision: *decision,
                confirm_large: *confirm_large,
            })
        }
        JobCommand::Device { device, values } => JobKind::Device(device_edit(device, values)),
        JobCommand::Merge { into, from } => {
            identity(IdentityAction::Merge { into: into.clone(), from: from.clone() })
        }
        JobCommand::Split { device, evidence } => {
            identity(IdentityAction::Split { device: device.clone(), evidence: evidence.clone() })
        }
        JobCommand::KeepApart { case } => identity(IdentityAction::KeepApart { case: case.clone() }),
        JobCommand::Undo { decision } => identity(IdentityAction::Undo { decision: *decision }),
    };

    let id = add_job(store, site, &kind, clock::now()).await?;
    // Standard output has nothing but the recording, so that it can be saved as a file.
    if args.wait && matches!(kind, JobKind::Record { .. }) {
        print_line(io::stderr(), &id);
    } else {
        print_line(io::stdout(), &id);
    }

    let save = match &args.command {
        JobCommand::Learn { save, .. } => save.as_deref(),
        _ => None,
    };
    if args.wait || save.is_some() {
        return wait(store, site, &id, args.timeout.unwrap_or(Duration::MAX), save).await;
    }
    if let Some(why) = status(store, site).await?.jobs.why_not(kind.word()) {
        print_line(io::stderr(), &format!("quire-admin: the job will probably fail. {why}"));
    }
    Ok(())
}

fn device_edit(device: &str, values: &[(DeviceField, String)]) -> DeviceEdit {
    let mut edit = DeviceEdit { device: device.to_owned(), ..DeviceEdit::default() };
    for (field, value) in values {
        let target = match field {
            DeviceField::Name => &mut edit.name,
            DeviceField::Location => &mut edit.location,
            DeviceField::Asset => &mut edit.asset,
        };
        *target = Some(value.clone());
    }
    edit
}

/// Text from a site, without the control characters of terminal escape sequences.
fn printable(text: &str) -> String {
    text.replace(|c: char| c.is_control() && c != '\n', " ")
}

/// Prints the job's result when it has ended. A learned profile goes to the file `save`, if one is given.
async fn wait(
    store: &AdminStore,
    site: SiteKey,
    id: &str,
    timeout: Duration,
    save: Option<&Path>,
) -> anyhow::Result<()> {
    let job = wait_for_job(store, id, timeout.min(QUIET_WAIT)).await?;
    if job.is_some_and(|job| job.can_cancel()) {
        let due = status(store, site).await?.next_check_in;
        let when = due.map_or("when it next connects".to_owned(), |at| format!("at its next check-in, {at}"));
        print_line(io::stderr(), &format!("quire-admin: waiting: the site fetches the job {when}"));
    }

    let job = wait_for_job(store, id, timeout.saturating_sub(QUIET_WAIT)).await?;
    let job = job.with_context(|| format!("no job `{id}`"))?;

    let output = jobs::job_output(store, id).await?;
    for line in output.iter().flat_map(job_output::lines) {
        print_line(io::stdout(), &printable(&line));
    }
    for warning in
        output.iter().flat_map(|output| &output.recording).flat_map(|recording| &recording.warnings)
    {
        print_line(io::stderr(), &format!("warning: {}", printable(warning)));
    }

    let detail = printable(&job.detail.unwrap_or_default());
    match job.state {
        JobState::Done if output.is_some() => print_line(io::stderr(), &format!("done: {detail}")),
        JobState::Done if detail.is_empty() => print_line(io::stdout(), "done"),
        JobState::Done => print_line(io::stdout(), &format!("done: {detail}")),
        JobState::Failed => bail!("the job failed: {detail}"),
        _ => bail!("job {id} has not ended yet: `quire-admin jobs` shows its state"),
    }

    if let Some(learned) = &job.learned {
        if let Some(proof) = review::describe_proof(learned) {
            print_line(io::stderr(), proof);
        }
        for warning in review::command_warnings(learned) {
            print_line(io::stderr(), &format!("warning: {warning}"));
        }
    }

    match (job.learned, save) {
        (Some(learned), Some(file)) => {
            std::fs::write(file, learned.source).with_context(|| format!("write {}", file.display()))?
        }
        (Some(learned), None) => print_line(io::stdout(), printable(&learned.source).trim_end()),
        (None, Some(_)) => bail!("the site sent no profile"),
        (None, None) => {}
    }
    Ok(())
}

async fn cancel(store: &AdminStore, site: SiteKey, id: &str) -> anyhow::Result<()> {
    let name = status(store, site).await?.site;
    if jobs::job(store, id).await?.is_none_or(|job| job.site != name) {
        bail!("site `{name}` has no job `{id}`: `quire-admin jobs` lists them");
    }

    cancel_job(store, id, clock::now()).await?;
    print_line(io::stderr(), &format!("cancelled {id}"));
    Ok(())
}

async fn status(store: &AdminStore, site: SiteKey) -> anyhow::Result<SiteStatus> {
    site_status(store, site).await?.context("the site no longer exists")
}

/// Prints the settings that a site reported, and their version on standard error.
pub(super) async fn print_settings(store: &AdminStore, site: &str) -> anyhow::Result<()> {
    let status = status(store, site_key(store, site).await?).await?;
    let Some(report) = &status.report else { bail!("{}", status.why_no_report()) };
    let settings = report.settings.as_ref().context("the site's settings are too long for it to report")?;

    let note = match settings.version {
        0 => "the site has no settings yet".to_owned(),
        version => format!("version {version}, as of {}", status.last_contact.as_deref().unwrap_or("now")),
    };
    print_line(io::stderr(), &note);
    print_line(io::stdout(), Settings::with_ascii_masks(&settings.toml).trim_end());
    Ok(())
}

/// Prints a site's connection and report as JSON. `is_served` says whether a server runs.
pub(super) async fn print_report(store: &AdminStore, site: &str, is_served: bool) -> anyhow::Result<()> {
    let mut status = status(store, site_key(store, site).await?).await?;
    status.connected &= is_served;

    if status.report.is_none() {
        print_line(io::stderr(), status.why_no_report());
    }
    print_line(io::stdout(), &serde_json::to_string_pretty(&status)?);
    Ok(())
}
