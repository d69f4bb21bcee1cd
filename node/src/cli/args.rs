//! The clap definitions of all commands and flags. Their doc comments are the `--help` text.

mod discover;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use ipnet::IpNet;
use quire_platform::advice::SERVICE_DATA_DIR;
use quire_proto::id::Millis;
use quire_proto::input::parse_duration;

pub(crate) use discover::{DiscoverArgs, RecordArgs, SnmpAccessArgs};

use super::output::OutputFormat;
use super::secret::{SecretParser, SecretText};
use super::targets::parse_one;
use super::time::parse_past_time;
use crate::clock;
use crate::config::NodeOptions;
use crate::telemetry::LogFormat;

/// A usage error that clap cannot detect. The exit status is 2.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct UsageError(pub(crate) String);

/// A signal ended the work before it was done.
#[derive(Debug, thiserror::Error)]
#[error("interrupted: {done}")]
pub(crate) struct Interrupted {
    /// 128 and the signal's number, as of any program that a signal ends.
    pub(crate) status: u8,
    /// How far it was.
    pub(crate) done: String,
}

/// Finds printers, copiers and MFPs and reads their meters: alone, or as a cluster of nodes.
#[derive(Debug, Parser)]
#[command(name = "quire", version, propagate_version = true, arg_required_else_help = true)]
pub(crate) struct Arguments {
    #[arg(long, global = true, value_name = "DIR", value_parser = data_dir_parser(), help = format!(
        "The node's directory; on other commands, of the running node that they speak to [installed: {SERVICE_DATA_DIR}]"
    ))]
    pub(crate) data_dir: Option<PathBuf>,
    /// How listings are printed; json is one object a line
    #[arg(long, global = true, value_enum, default_value_t)]
    pub(crate) format: OutputFormat,
    /// How log lines look; what is logged is up to RUST_LOG
    #[arg(long, global = true, value_enum, default_value_t)]
    pub(crate) log_format: LogFormat,
    #[command(subcommand)]
    pub(crate) command: CliCommand,
}

/// What can be done.
#[derive(Debug, Subcommand)]
pub(crate) enum CliCommand {
    /// Look for devices once, with no cluster, and print what they say
    Discover(Box<DiscoverArgs>),
    /// Print an anonymised .snmprec of one device, for `script test` or a bug report
    ///
    /// Serial numbers, IP and MAC addresses, names, locations and contacts are replaced. Job tables and secrets are left
    /// out, and so is every other text that is no printing term and that Quire does not need.
    Record(Box<RecordArgs>),
    /// Run a node of a cluster
    #[command(alias = "run")]
    Node(Box<NodeArgs>),
    /// Make this machine's new node the first one of a cluster
    Init(super::setup::InitArgs),
    /// Add this machine's new node to a cluster, with the line that `quire token create` shows
    Join(super::setup::JoinArgs),
    /// Print a one-time link that logs a browser in to this node's console
    LoginLink(super::login::LoginLinkArgs),
    /// Make tokens with which nodes join
    Token {
        #[command(subcommand)]
        command: TokenCommand,
    },
    /// Make tokens for the HTTP API
    ApiToken {
        #[command(subcommand)]
        command: ApiTokenCommand,
    },
    /// The cluster in one object
    Status,
    /// The nodes
    Members,
    /// Which node has which unit
    Plan {
        /// Say why this address is read by the node that reads it
        #[arg(long, value_name = "ADDRESS", value_parser = parse_one::<std::net::IpAddr>)]
        explain: Option<std::net::IpAddr>,
    },
    /// The units and how far their sweeps have come
    Units,
    /// Which node reaches which segment, over how many routers, how fast, and with how much loss
    Reachability,
    /// The segments that nodes and routers made known, and what becomes of them
    Segments {
        #[command(subcommand)]
        command: Option<SegmentsCommand>,
    },
    /// The devices
    Devices {
        /// Also those that left the reports because they were not read for too long
        #[arg(long)]
        all: bool,
    },
    /// Show one device with all its evidence, or type values that no reading overwrites
    Device {
        #[command(subcommand)]
        command: DeviceCommand,
    },
    /// What happened to devices: counters that started over, supplies that were replaced, devices that left
    Events {
        /// Of this device alone: its id, address or serial number
        #[arg(long)]
        device: Option<String>,
    },
    /// What is doubtful about which device is which
    Review {
        /// Take this case off the list: it is right as it stands
        #[arg(long, value_name = "CASE")]
        settle: Option<String>,
    },
    /// What operators decided about it, and the numbers to undo that
    Decisions,
    /// Make one device of two
    Merge {
        /// Its id, address or serial number
        device: String,
        /// The other one's
        other: String,
    },
    /// Make two devices of one
    Split {
        /// Its id, address or serial number
        device: String,
        /// What the readings of the other one show: a serial, a hardware address, an engine's id
        #[arg(required = true)]
        evidence: Vec<String>,
    },
    /// Take back a merge, a split or a settled case
    Undo {
        /// As `decisions` lists it
        decision: u64,
    },
    /// The readings, oldest first
    Readings {
        /// Only those since then: 2026-12-18T08:00:00Z, 2026-12-18 or 2026-12 (UTC), or 2h or 3d ago
        #[arg(long, value_name = "TIME", value_parser = |text: &str| parse_past_time(text, clock::now()))]
        since: Option<Millis>,
    },
    /// The alerts: what of the rules in [[alert]] holds now, then what did within the last week
    Alerts,
    /// What operators did
    Audit,
    /// Show, check or change the settings of the cluster
    Settings {
        #[command(subcommand)]
        command: super::settings::SettingsCommand,
    },
    /// List, change and try the profiles: what is known of device families beyond the standard
    Script {
        #[command(subcommand)]
        command: ScriptCommand,
    },
    /// Take all work from a node, and its vote where another node can have it
    Drain {
        /// Its name
        node: String,
    },
    /// Give a drained node work again
    Resume {
        /// Its name
        node: String,
    },
    /// Remove a node from the cluster for ever
    Remove {
        /// Its name
        node: String,
    },
    /// Until when each node's certificate is good, by which CA, and how far a change of CA or cluster key is
    Certificates,
    /// Change what nodes know each other by, or what secrets are sealed with, while everything runs
    Rotate {
        #[command(subcommand)]
        command: RotateCommand,
    },
    /// Make another node the leader
    TransferLeader {
        /// Its name
        node: String,
    },
    /// Register the cluster at a Web Admin
    Enroll(super::enroll::EnrollArgs),
    /// Show, change or remove the HTTP proxy through which the cluster reaches the Web Admin
    Proxy {
        #[command(subcommand)]
        command: Option<super::enroll::ProxyCommand>,
    },
    /// Sweep a segment now, or all
    Sweep {
        /// As written in the settings, or a unit's prefix
        segment: Option<String>,
    },
    /// Read a device now
    Read {
        /// Its id, address or serial number
        device: String,
        /// Wait for the reading and print it; exit status 1 if the device does not answer
        #[arg(long)]
        wait: bool,
    },
    /// Go on with this node alone, when so many others are lost for good that no majority can come back
    ///
    /// Works on a running node and on a stopped one, and is refused while others have a majority. What only the others had
    /// is lost; should they come back, they are refused: let them join anew with empty directories.
    Recover {
        /// Yes: the other nodes will not come back as they are
        #[arg(long, required = true)]
        i_have_lost_quorum: bool,
    },
    /// Say what is wrong with this node and its machine, and what to do about it; exit status 1 when there is something
    ///
    /// Works on a running node, which is asked itself, and on a stopped one, whose data directory is read and left as it
    /// is. Sends nothing to devices.
    Doctor,
    /// Collect what somebody needs who helps from afar, as a .tar.zst
    ///
    /// In it: what doctor says, status, members, plan and units, reachability, segments, the settings without comments
    /// and secrets, metrics, the last lines of this node's log, audit, events, versions of profiles, and every device's
    /// model, firmware, state, counters and supplies. Not in it: passwords, communities, tokens, keys, addresses of
    /// webhooks; and, unless --with-devices is given, the devices' addresses, serial numbers, hardware addresses, names,
    /// locations, asset numbers and displays. Segments and the nodes' own addresses are in it, and log lines may name
    /// addresses of devices. manifest.json lists every file. Works on a stopped node, too, with what its directory tells.
    Bundle {
        /// Written whole or not at all, readable to its owner alone
        file: PathBuf,
        /// With what identifies devices, too
        #[arg(long)]
        with_devices: bool,
        /// Take the place of a file that is there
        #[arg(long)]
        force: bool,
    },
    /// Write everything that the cluster knows to a file, from a running node
    Backup {
        /// Written whole or not at all, readable to its owner alone
        file: PathBuf,
        /// Protects the cluster's secrets in the file, or @FILE; without it whoever has the file has them
        #[arg(long, value_name = "PASSPHRASE", allow_hyphen_values = true)]
        passphrase: Option<SecretText>,
        /// Take the place of a file that is there
        #[arg(long)]
        force: bool,
    },
    /// Make an empty --data-dir the first node of the cluster in a backup; then start it with `quire node`
    ///
    /// The cluster goes on under its name, with its devices, history and settings. Other nodes join it anew, and it is
    /// enrolled anew at the Web Admin, which drops what it has already.
    Restore(Box<RestoreArgs>),
    /// What the Windows service and its installer run
    #[command(hide = true)]
    Service {
        #[command(subcommand)]
        command: super::service::ServiceCommand,
    },
    #[command(flatten)]
    Manual(quire_web::packaging::ManualCommand),
}

/// `quire restore`.
#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// What `quire backup` wrote
    pub(crate) file: PathBuf,
    /// The one that the backup was written with, or @FILE
    #[arg(long, value_name = "PASSPHRASE", allow_hyphen_values = true, value_parser = SecretParser::ANY_LINES)]
    pub(crate) passphrase: Option<SecretText>,
    /// The node's name [default: the host's name]
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// Where the node stands [default: default]
    #[arg(long)]
    pub(crate) zone: Option<String>,
    /// Where other nodes will reach it [default: 0.0.0.0:7440]
    #[arg(long, value_name = "ADDR:PORT")]
    pub(crate) listen: Option<SocketAddr>,
    /// The address that it tells others [default: that of --listen, else this host's own]
    #[arg(long, value_name = "ADDR:PORT")]
    pub(crate) advertise: Option<String>,
}

/// `quire token`.
#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Print the line that adds one node; to a file or a pipe, only its token
    Create {
        /// How long it is good for
        #[arg(long, default_value = "24h", value_parser = parse_duration, value_name = "TIME")]
        ttl: Duration,
        /// Print the whole line to a file or a pipe, too
        #[arg(long)]
        line: bool,
    },
    /// Those that were made, without their secrets
    List,
    /// Take a token back that nobody has joined with
    Revoke {
        /// As `token list` prints it
        id: String,
    },
}

/// `quire rotate`.
#[derive(Debug, Subcommand)]
pub(crate) enum RotateCommand {
    /// Seal all secrets with a new cluster key, which every living node gets first
    Key,
    /// Give every node a certificate of a new CA; the old one counts no longer once all have one
    Ca,
}

/// `quire api-token`.
#[derive(Debug, Subcommand)]
pub(crate) enum ApiTokenCommand {
    /// Print a token for the HTTP API and the console
    Create {
        /// What its holder may do
        #[arg(long, value_parser = ["viewer", "operator", "admin"])]
        role: String,
    },
    /// Those that count, without their secrets
    List,
    /// Take a token back: it counts no longer, on no node
    Revoke {
        /// As `api-token list` prints it
        id: String,
    },
}

/// `quire segments`.
#[derive(Debug, Subcommand)]
pub(crate) enum SegmentsCommand {
    /// Search a found segment
    Accept {
        /// As `segments` prints it
        #[arg(value_parser = parse_one::<IpNet>)]
        prefix: IpNet,
        /// In this zone only
        #[arg(long)]
        zone: Option<String>,
        /// Mean it, although the prefix is larger than a /12
        #[arg(long)]
        confirm_large: bool,
    },
    /// Leave a found segment alone, whatever the settings accept
    Refuse {
        /// As `segments` prints it
        #[arg(value_parser = parse_one::<IpNet>)]
        prefix: IpNet,
        /// In this zone only
        #[arg(long)]
        zone: Option<String>,
    },
    /// Take a decision back: the settings decide
    Reset {
        /// As `segments` prints it
        #[arg(value_parser = parse_one::<IpNet>)]
        prefix: IpNet,
        /// In this zone only
        #[arg(long)]
        zone: Option<String>,
    },
    /// Ask links and routers anew, now
    Explore,
}

/// `quire device`.
#[derive(Debug, Subcommand)]
pub(crate) enum DeviceCommand {
    /// Print a device with its evidence, meters and events
    Show {
        /// Its id, address or serial number
        device: String,
    },
    /// Type name, location or asset; an empty value gives the field back to the readings
    Set {
        /// Its id, address or serial number
        device: String,
        /// Such as location="Room 7"; certificate= forgets the pinned certificate of its web server
        #[arg(required = true, value_name = "FIELD=VALUE")]
        values: Vec<String>,
    },
}

/// `quire script`.
#[derive(Debug, Subcommand)]
pub(crate) enum ScriptCommand {
    /// Those in force, the built-in ones included
    List,
    /// Check a profile, try it on one node, then put it in force on every node
    Put {
        /// Rhai, its name and version in its first lines
        file: PathBuf,
        /// In force everywhere at once, without a trial
        #[arg(long)]
        now: bool,
    },
    /// Run a profile on a recorded device: the reading, what it changes, what it costs
    ///
    /// Needs no node. The difference is to the profiles that ship with the program, or with --data-dir to
    /// those in force on that node.
    Test {
        /// Rhai
        file: PathBuf,
        /// The device's answers, as .snmprec
        #[arg(long, value_name = "FILE")]
        recording: PathBuf,
        /// The device's pages, each at its path
        #[arg(long, value_name = "DIR")]
        web: Option<PathBuf>,
    },
    /// Take a profile out of force; a built-in one of its name takes over
    Remove {
        /// As `script list` prints it
        name: String,
    },
}

/// `quire node`.
#[derive(Debug, Default, Args)]
pub(crate) struct NodeArgs {
    /// The node's name, one of its kind in the cluster [default: the host's name]
    #[arg(long)]
    name: Option<String>,
    /// Where the node stands: a VM host, a building, a site [default: default]
    #[arg(long)]
    zone: Option<String>,
    /// Where other nodes reach it [default: 0.0.0.0:7440]
    #[arg(long, value_name = "ADDR:PORT")]
    listen: Option<SocketAddr>,
    /// The address that it tells others [default: that of --listen, else this host's own]
    #[arg(long, value_name = "ADDR:PORT")]
    advertise: Option<String>,
    /// Console and HTTP API [default: 127.0.0.1:7480]
    #[arg(long, value_name = "ADDR:PORT")]
    console: Option<SocketAddr>,
    /// Ask for a login on a loopback address, too: for a console behind a proxy
    #[arg(long)]
    login: bool,
    /// The options of this command as TOML: name, zone, listen, advertise, console, login, setup
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// If the data directory holds no node yet, print a link to a page that creates or joins a cluster
    #[arg(long)]
    setup: bool,
    /// First start of the first node: make a cluster of this name
    #[arg(long, value_name = "NAME", conflicts_with = "join")]
    init: Option<String>,
    /// First start of any other node: a member of the cluster
    #[arg(long, value_name = "ADDR:PORT", requires = "token")]
    join: Option<String>,
    /// The token that `quire token create` printed on a member, or @FILE
    #[arg(long, requires = "join")]
    token: Option<SecretText>,
    /// Vote and keep the log, collect nothing
    #[arg(long)]
    witness: bool,
    /// How `quire recover` lets a running node start again
    #[arg(long, hide = true, conflicts_with_all = ["init", "join"])]
    recover: bool,
}

impl NodeArgs {
    /// The options of the Windows service.
    pub(super) fn of_service(config: PathBuf) -> NodeArgs {
        NodeArgs { config: Some(config).filter(|file| file.exists()), setup: true, ..NodeArgs::default() }
    }
}

/// Refuses a path that begins with `%NAME%`. PowerShell passes that on unchanged, and it would name a new folder.
fn data_dir_parser() -> impl clap::builder::TypedValueParser<Value = PathBuf> {
    clap::builder::TypedValueParser::try_map(clap::builder::PathBufValueParser::new(), |path: PathBuf| {
        match path.to_str().and_then(|text| text.strip_prefix('%')?.split_once('%')) {
            Some((name, rest)) => {
                Err(format!("the shell has not replaced %{name}%; in PowerShell, write $env:{name}{rest}"))
            }
            None => Ok(path),
        }
    })
}

/// Returns the data directory, which most commands need, or a usage error.
pub(super) fn require_data_dir<D>(data_dir: Option<D>) -> Result<D, UsageError> {
    data_dir.ok_or_else(|| {
        UsageError(format!(
            "--data-dir is missing: it names the node's directory, {SERVICE_DATA_DIR} for the service; QUIRE_DATA_DIR does, too"
        ))
    })
}

/// Builds the options of `quire node`. Flags override the file that `--config` names.
pub(crate) fn node_options(data_dir: Option<PathBuf>, node: NodeArgs) -> anyhow::Result<NodeOptions> {
    let data_dir = require_data_dir(data_dir)?;
    let file = node.config.as_deref().map(crate::config::ConfigFile::read).transpose()?.unwrap_or_default();
    Ok(NodeOptions {
        data_dir,
        name: node.name.or(file.name),
        zone: node.zone.or(file.zone),
        listen: node.listen.or(file.listen),
        advertise: node.advertise.or(file.advertise),
        console: node.console.or(file.console),
        login: node.login || file.login == Some(true),
        setup: node.setup || file.setup == Some(true),
        init: node.init,
        join: node.join.zip(node.token.map(SecretText::into_inner)),
        witness: node.witness,
        recover: node.recover,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory as _;

    #[test]
    fn the_command_line_is_sound() {
        quire_web::with_environment(Arguments::command()).debug_assert();
    }
}
