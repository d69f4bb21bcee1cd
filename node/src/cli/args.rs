//! The clap definitions of all commands and flags. Their doc comments are the `--help` text.

mod discover;
pub(super) mod help;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use ipnet::IpNet;
use quire_cluster::{VoteOption, clock};
use quire_platform::advice::SERVICE_DATA_DIR;
use quire_proto::id::Millis;
use quire_proto::input::parse_duration;

pub(crate) use discover::{DiscoverArgs, LearnArgs, RecordArgs, SnmpAccessArgs, WalkArgs};

use super::output::OutputFormat;
use super::secret::{SecretParser, SecretText};
use super::targets::parse_one;
use super::time::parse_past_time;
use crate::config::{JoinOptions, NodeOptions};
use crate::telemetry::LogFormat;

/// A usage error that clap cannot detect. The exit status is 2.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct UsageError(pub(crate) String);

/// A signal ended the work before it was done.
#[derive(Debug, thiserror::Error)]
#[error("interrupted: {done}")]
pub(crate) struct Interrupted {
    /// The exit status: 128 plus the signal's number, as for any program that a signal ends.
    pub(crate) status: u8,
    /// How far the work had come.
    pub(crate) done: String,
}

/// Finds printers, copiers and MFPs and reads their meters, standalone or as a cluster of nodes.
#[derive(Debug, Parser)]
#[command(name = "quire", version, propagate_version = true, arg_required_else_help = true)]
#[command(after_help = quire_web::packaging::HELP_FOOTER)]
pub(crate) struct Arguments {
    #[arg(long, global = true, value_name = "DIR", value_parser = data_dir_parser(), help = format!(
        "The node's data directory; other commands reach the running node through it [installed: {SERVICE_DATA_DIR}]"
    ))]
    pub(crate) data_dir: Option<PathBuf>,
    /// Output format of listings
    #[arg(long, global = true, value_enum, default_value_t)]
    pub(crate) format: OutputFormat,
    /// Write the result to this file as UTF-8, instead of standard output; `>` garbles it in Windows PowerShell
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) output: Option<PathBuf>,
    /// Format of the log on stderr; RUST_LOG sets the level
    #[arg(long, global = true, value_enum, default_value_t)]
    pub(crate) log_format: LogFormat,
    #[command(subcommand)]
    pub(crate) command: CliCommand,
}

/// What can be done.
#[derive(Debug, Subcommand)]
pub(crate) enum CliCommand {
    /// Search for devices once, without a cluster, and print their readings
    ///
    /// The exit status is 130 after Ctrl-C, and 143 after SIGTERM.
    Discover(Box<DiscoverArgs>),
    /// Print an anonymised .snmprec of one device, for `profile test` or a bug report
    ///
    /// Serial numbers, IP, MAC and mail addresses, names, locations and contacts are replaced by pseudonyms, also inside
    /// other texts and OID indexes. Numbers, product and supply descriptions and English counter labels are kept. All
    /// other texts and binary values are removed. Known tables of jobs, logs, credentials, routes and processes are not
    /// requested. A PIN that an unknown table holds as a number stays in the file, so check the file before you publish
    /// it.
    ///
    /// The walk covers the system, interface, address, host device and Printer MIBs and all vendor objects. It stops after
    /// 20,000 objects, 2 MB or ten minutes, and takes at most 5,000 objects of one branch. The exit status is 1 if the
    /// device does not answer.
    Record(Box<RecordArgs>),
    /// Run a node of a cluster
    ///
    /// The first start needs --cluster, --setup, --init or --join. `quire run` is an alias.
    #[command(alias = "run")]
    Node(Box<NodeArgs>),
    /// Create a cluster with this machine's new node
    ///
    /// The node must be waiting for set-up, as the service does after installation. The command returns when the cluster
    /// has a leader. If the node is already a member, it changes nothing and exits with 1.
    Init(super::setup::InitArgs),
    /// Add this machine's new node to a cluster, with the line that `quire token create` shows
    ///
    /// The node must be waiting for set-up, as the service does after installation. The command returns when the node has
    /// contact with a leader. If the node is already a member, it changes nothing and exits with 1.
    Join(super::setup::JoinArgs),
    /// Create, set or revoke the secret with which nodes join by themselves
    Secret {
        #[command(subcommand)]
        command: super::template::ClusterSecretCommand,
    },
    /// Let a refused or damaged node join again; its data is set aside
    ///
    /// Paste the line that `quire token create` shows on a member, with `rejoin` in place of `join`. The node keeps its name,
    /// zone and address, and runs again at its next start. A node with --secret needs no arguments.
    Rejoin(super::setup::RejoinArgs),
    /// Print a one-time link that logs a browser in to this node's console
    LoginLink(super::login::LoginLinkArgs),
    /// Create, list and revoke join tokens
    Token {
        #[command(subcommand)]
        command: TokenCommand,
    },
    /// Create, list and revoke tokens for the HTTP API and the console
    ApiToken {
        #[command(subcommand)]
        command: ApiTokenCommand,
    },
    /// Show the cluster's leader, quorum, sweeps, Web Admin connection and nodes
    Status,
    /// List the nodes
    Members,
    /// List the latest fail-overs: which node took over, why, and how long it took
    Timeline,
    /// List the networks in which printers may be missing, each with its reason and remedy
    Coverage(super::coverage::CoverageArgs),
    /// Explain why a printer at an address is listed or not, and what to do
    Why {
        /// The printer's IP address
        #[arg(value_parser = parse_one::<std::net::IpAddr>)]
        address: std::net::IpAddr,
        /// Have every node probe it now; by default, they do if it is silent without a known cause
        #[arg(long, conflicts_with = "no_ask")]
        ask: bool,
        /// Send nothing to the address
        #[arg(long)]
        no_ask: bool,
    },
    /// List which node reads which address range
    Plan {
        /// Explain which node reads this address and why, or that it is excluded
        #[arg(long, value_name = "ADDRESS", value_parser = parse_one::<std::net::IpAddr>)]
        explain: Option<std::net::IpAddr>,
    },
    /// List the searched networks with what their last sweeps found; JSON has the addresses and remedies
    Networks,
    /// List the address ranges (parts of networks, at most a /24) with their sweep progress; alias: ranges
    #[command(alias = "ranges")]
    Units,
    /// List each node's hop count, latency and packet loss to each network
    Reachability,
    /// List, accept or refuse the networks that were found through interfaces and routers; alias: found-networks
    #[command(alias = "found-networks")]
    Segments {
        #[command(subcommand)]
        command: Option<SegmentsCommand>,
    },
    /// List the devices
    Devices {
        /// Include retired devices, and expired ones, which have not been read for too long
        #[arg(long)]
        all: bool,
        /// Only the printers that this node alone reaches
        #[arg(long, value_name = "NODE")]
        only_node: Option<String>,
    },
    /// Show or retire one device, accept its lost meters, or set its name, location or asset number
    Device {
        #[command(subcommand)]
        command: DeviceCommand,
    },
    /// List device events, such as counter resets, replaced supplies and expired devices
    Events {
        /// Only this device: its id, address, serial number or MAC address
        #[arg(long)]
        device: Option<String>,
    },
    /// List security findings about devices, each with its remedy
    Exposure,
    /// List possible duplicates and other devices whose identity needs review
    Review {
        /// Close this case without changing its devices
        #[arg(long, value_name = "CASE")]
        settle: Option<String>,
    },
    /// List merges, splits and closed review cases, with their numbers for `undo`
    Decisions,
    /// Merge two devices that are the same printer
    Merge {
        /// The device's id, address, serial number or MAC address
        device: String,
        /// The second device
        other: String,
    },
    /// Split a device that is two printers
    Split {
        /// The device's id, address, serial number or MAC address
        device: String,
        /// A serial number, MAC address or SNMP engine ID that only the second printer reports
        #[arg(required = true)]
        evidence: Vec<String>,
    },
    /// Undo a merge, a split or the closing of a review case
    Undo {
        /// The decision's number, from `decisions`
        decision: u64,
    },
    /// List the readings, oldest first
    Readings {
        /// Only readings since this time: 2026-12-18T08:00:00Z, 2026-12-18 or 2026-12 (UTC), or an age such as 2h or 3d
        #[arg(long, value_name = "TIME", value_parser = |text: &str| parse_past_time(text, clock::now()))]
        since: Option<Millis>,
    },
    /// List alerts by severity; acknowledge or snooze them, or send a test message
    Alerts {
        #[command(subcommand)]
        command: Option<super::alerts::SiteAlertsCommand>,
    },
    /// List the audit log: the changes made by operators and by the Web Admin
    Audit,
    /// Show, check or change the settings of the cluster
    Settings {
        #[command(subcommand)]
        command: super::settings::SettingsCommand,
    },
    /// List, add, test and remove profiles, which read a device family's vendor-specific values; alias: profile
    #[command(aliases = ["profile", "profiles"])]
    Script {
        #[command(subcommand)]
        command: ScriptCommand,
    },
    /// List and approve the web requests of profiles that log in or click, and retry refused logins
    Approvals {
        #[command(subcommand)]
        command: Option<super::script::approvals::ApprovalsCommand>,
    },
    /// Ask whether a node may stop now; exit status 0 only if the site keeps its quorum without it
    ///
    /// The answer also holds for a machine that is switched off or deleted. It reserves nothing: ask for one node at a time.
    OkToStop {
        /// The node's name [default: this node]
        node: Option<String>,
        /// Keep asking for this long, such as 5m, until the node may stop
        #[arg(long, value_parser = parse_duration, value_name = "TIME")]
        wait: Option<Duration>,
    },
    /// Move a node's work to other nodes, and its vote if another node can take it
    Drain {
        /// The node's name
        node: String,
    },
    /// Give a drained node work again
    Resume {
        /// The node's name
        node: String,
    },
    /// Remove a node from the cluster permanently
    Remove {
        /// The node's name
        node: String,
    },
    /// List each node's certificate expiry and CA, and the progress of a rotation
    Certificates,
    /// Replace the cluster's CA or encryption key without downtime
    Rotate {
        #[command(subcommand)]
        command: RotateCommand,
    },
    /// Make another node the leader
    TransferLeader {
        /// The node's name
        node: String,
    },
    /// Connect the cluster to a Web Admin
    Enroll(super::enroll::EnrollArgs),
    /// Show, change or remove the HTTP proxy through which the cluster reaches the Web Admin
    Proxy {
        #[command(subcommand)]
        command: Option<super::enroll::ProxyCommand>,
    },
    /// Search one network for devices now, or all networks; or pause the search
    Sweep {
        /// A network as written in the settings, a prefix inside it, or one address in it
        #[arg(value_name = "NETWORK")]
        segment: Option<String>,
        /// Stop all searching until --resume; known printers are still read
        #[arg(long, conflicts_with_all = ["segment", "resume"])]
        pause: bool,
        /// Continue a paused search where it was
        #[arg(long, conflicts_with = "segment")]
        resume: bool,
    },
    /// Read a device now; exit status 1 if no node can reach it
    Read {
        /// The device's id, address, serial number or MAC address
        device: String,
        /// Wait up to 75 s and print the reading; exit status 1 if the device does not answer, or another printer does
        #[arg(long)]
        wait: bool,
    },
    /// Make this node the only member, after a majority of the nodes is permanently lost
    ///
    /// Works on a running or stopped node, and is refused while the other nodes have a quorum. Data that only they had is
    /// lost. To return, they must join again with empty data directories.
    Recover {
        /// Confirm that the other nodes are permanently lost
        #[arg(long, required = true)]
        i_have_lost_quorum: bool,
    },
    /// Run health checks on this node and its machine, and suggest fixes; exit status 1 on a problem
    ///
    /// Works on a running or stopped node. It does not change the data directory, and sends nothing to devices.
    Doctor,
    /// Write a support bundle (.tar.zst) with the cluster's state and the logs of all nodes that answer
    ///
    /// It contains health checks, status, members, address ranges, reachability, networks, settings without comments and
    /// secrets, metrics, recent log lines, the audit log, events, profile versions, and each device's model, firmware,
    /// state, counters and supplies. manifest.json lists every file.
    ///
    /// It never contains passwords, communities, tokens, keys or webhook URLs. Without --with-devices it also omits the
    /// devices' IP and MAC addresses, serial numbers, names, locations, asset numbers and panel texts. The addresses of
    /// networks and nodes are included, and log lines may name addresses of devices.
    ///
    /// For a stopped node, the bundle has only what can be read from its data directory.
    Bundle {
        /// The output file; it is written atomically, and only its owner can read it [default: quire-CLUSTER-DATE.tar.zst]
        file: Option<PathBuf>,
        /// Include the devices' addresses, serial numbers and other identifying values
        #[arg(long)]
        with_devices: bool,
        /// Overwrite an existing file
        #[arg(long)]
        force: bool,
    },
    /// Back up the whole cluster to a file, from a running node
    Backup {
        /// The output file; it is written atomically, and only its owner can read it
        file: PathBuf,
        /// The passphrase that encrypts the secrets in the backup, or @FILE; without it, anyone with the file can read
        /// them
        #[arg(long, value_name = "PASSPHRASE", allow_hyphen_values = true)]
        passphrase: Option<SecretText>,
        /// Overwrite an existing file
        #[arg(long)]
        force: bool,
    },
    /// Restore a backup into an empty --data-dir; then start the node with `quire node`
    ///
    /// The cluster keeps its name, devices, history and settings. Join the other nodes again, and enrol the cluster again.
    /// The Web Admin ignores readings that it already has.
    Restore(Box<RestoreArgs>),
    /// What the Windows service and its installer run
    #[command(hide = true)]
    Service {
        #[command(subcommand)]
        command: super::service::ServiceCommand,
    },
    /// What quire-usb@.service runs
    #[command(hide = true)]
    UsbService,
    #[command(flatten)]
    Manual(quire_web::packaging::ManualCommand),
}

/// `quire restore`.
#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// The file that `quire backup` wrote
    pub(crate) file: PathBuf,
    /// The backup's passphrase, or @FILE
    #[arg(long, value_name = "PASSPHRASE", allow_hyphen_values = true, value_parser = SecretParser::ANY_LINES)]
    pub(crate) passphrase: Option<SecretText>,
    /// The node's name [default: the host's name]
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// The node's zone, such as its VM host, building or site [default: default]
    #[arg(long)]
    pub(crate) zone: Option<String>,
    /// The address to listen on for other nodes [default: 0.0.0.0:7440]
    #[arg(long, value_name = "ADDR:PORT")]
    pub(crate) listen: Option<SocketAddr>,
    /// The address or host name that other nodes connect to; required with --listen 0.0.0.0:PORT [default: that of
    /// --listen, else this host's own]
    #[arg(long, value_name = "ADDR:PORT")]
    pub(crate) advertise: Option<String>,
}

/// `quire token`.
#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Print the command that joins one node; if the output is redirected, print only the token
    Create {
        /// How long the token is valid
        #[arg(long, default_value = "24h", value_parser = parse_duration, value_name = "TIME")]
        ttl: Duration,
        /// Print the whole command even if the output is redirected
        #[arg(long)]
        line: bool,
    },
    /// List join tokens, without their secrets
    List,
    /// Revoke an unused join token
    Revoke {
        /// The token's id, from `token list`
        id: String,
    },
}

/// `quire rotate`.
#[derive(Debug, Subcommand)]
pub(crate) enum RotateCommand {
    /// Send a new cluster key to every online node, then encrypt all secrets with it
    Key,
    /// Issue every node a certificate from a new CA, then stop trusting the old CA
    Ca,
}

/// `quire api-token`.
#[derive(Debug, Subcommand)]
pub(crate) enum ApiTokenCommand {
    /// Print a token for the HTTP API and the console
    Create {
        /// A viewer can only read; an operator or admin can also make changes in the console
        #[arg(long, default_value = "viewer", value_parser = ["viewer", "operator", "admin"])]
        role: String,
        /// Who or what uses the token, for the audit log
        #[arg(long, value_name = "TEXT")]
        name: Option<String>,
        /// How long the token is valid, such as 90d [default: until it is revoked]
        #[arg(long, value_parser = parse_duration, value_name = "TIME")]
        ttl: Option<Duration>,
    },
    /// List tokens, without their secrets
    List,
    /// Revoke a token on all nodes
    Revoke {
        /// The token's id, from `api-token list`
        id: String,
    },
}

/// `quire segments`.
#[derive(Debug, Subcommand)]
pub(crate) enum SegmentsCommand {
    /// Accept a found network, so that it is searched
    Accept {
        /// The network, such as 10.1.0.0/24
        #[arg(value_parser = parse_one::<IpNet>)]
        prefix: IpNet,
        /// In this zone only
        #[arg(long)]
        zone: Option<String>,
        /// Accept the network even if it is larger than a /12
        #[arg(long)]
        confirm_large: bool,
    },
    /// Do not search a found network, even if the settings would accept it
    Refuse {
        /// The network, such as 10.1.0.0/24
        #[arg(value_parser = parse_one::<IpNet>)]
        prefix: IpNet,
        /// In this zone only
        #[arg(long)]
        zone: Option<String>,
    },
    /// Undo an accept or refuse, so that the settings decide again
    Reset {
        /// The network, such as 10.1.0.0/24
        #[arg(value_parser = parse_one::<IpNet>)]
        prefix: IpNet,
        /// In this zone only
        #[arg(long)]
        zone: Option<String>,
    },
    /// Query interfaces and routers for networks again now
    Explore,
}

/// `quire device`.
#[derive(Debug, Subcommand)]
pub(crate) enum DeviceCommand {
    /// Print a device with its evidence, meters and events
    Show {
        /// The device's id, address, serial number or MAC address
        device: String,
    },
    /// Retire a printer that has left: no searches or alerts; its history stays, and it returns when it answers again
    Retire {
        /// The device's id, address, serial number or MAC address
        #[arg(required_unless_present = "replaced")]
        device: Option<String>,
        /// Retire every printer whose address a new one has taken
        #[arg(long, conflicts_with = "device")]
        replaced: bool,
    },
    /// Accept that a printer no longer gives some of its meters, which ends its alert `meters lost`
    AcceptLostMeters {
        /// The device's id, address, serial number or MAC address
        #[arg(required_unless_present = "all")]
        device: Option<String>,
        /// Accept it for every printer with that alert
        #[arg(long, conflicts_with = "device")]
        all: bool,
    },
    /// Set name, location or asset; an empty value restores the one that the device reports
    Set {
        /// The device's id, address, serial number or MAC address
        device: String,
        /// Such as location="Room 7"; certificate= forgets the pinned certificate of its web server
        #[arg(required = true, value_name = "FIELD=VALUE")]
        values: Vec<String>,
    },
}

/// `quire script`.
#[derive(Debug, Subcommand)]
pub(crate) enum ScriptCommand {
    /// List profiles, including the built-in ones, with their state and failures
    List,
    /// Check a profile, try it on one node, then activate it on every node
    Put {
        /// The profile, a Rhai file
        file: PathBuf,
        /// Activate it on every node at once, without a trial
        #[arg(long)]
        now: bool,
    },
    /// Stop the trial of a profile's new version; the version in force stays
    Stop {
        /// The profile's name
        name: String,
    },
    /// Find the mono and colour meters of a printer's panel among its counters, and print a profile for its model
    ///
    /// Needs no node. The exit status is 1 if nothing fits, or too much.
    Learn(Box<LearnArgs>),
    /// Run a profile on a recorded device, and print the reading, the changed values and the cost
    ///
    /// Needs no node. The reading is compared with that of the built-in profiles or, with --data-dir, of the node's active
    /// profiles.
    Test {
        /// The profile, a Rhai file
        file: PathBuf,
        /// The device's SNMP answers, from `quire record`
        ///
        /// Files of snmpsim (OID|TAG|VALUE) also work, and so does the unfiltered output of `snmpwalk -v2c -c public -m ''
        /// -Onx --hexOutputLength=0 ADDRESS .1.3.6.1`. The tags are 2 (INTEGER), 4 (text), 4x (hexadecimal), 6 (OID), 65
        /// (Counter32), 66 (Gauge32), 67 (TimeTicks) and 70 (Counter64).
        #[arg(long, value_name = "FILE")]
        recording: PathBuf,
        /// A folder with the device's web pages
        ///
        /// DIR/status.html?page=2 is the page /status.html?page=2. `page` returns the file without running its JavaScript.
        #[arg(long, value_name = "DIR")]
        web: Option<PathBuf>,
    },
    /// Remove a profile; a built-in one of the same name becomes active again
    Remove {
        /// The profile's name, from `profile list`
        name: String,
    },
}

/// `quire node`.
#[derive(Debug, Default, Args)]
pub(crate) struct NodeArgs {
    /// The node's name, unique in the cluster [default: the host's name]
    #[arg(long)]
    name: Option<String>,
    /// The node's zone, such as its VM host, building or site [default: default]
    #[arg(long)]
    zone: Option<String>,
    /// The address to listen on for other nodes [default: 0.0.0.0:7440]
    #[arg(long, value_name = "ADDR:PORT")]
    listen: Option<SocketAddr>,
    /// The address or host name that other nodes connect to; required with --listen 0.0.0.0:PORT [default: that of
    /// --listen, else this host's own]
    #[arg(long, value_name = "ADDR:PORT")]
    advertise: Option<String>,
    /// The address of the console and the HTTP API [default: 127.0.0.1:7480]
    #[arg(long, value_name = "ADDR:PORT")]
    console: Option<SocketAddr>,
    /// Require a login on a loopback address from root and the node's own user, too. QUIRE_LOGIN=0 lets all local users read
    #[arg(long)]
    login: bool,
    /// The options of this command as TOML: name, zone, listen, advertise, console, login, setup, vote, cluster, peers,
    /// secret, settings, connect, backup_dir, backup_hour, backup_keep, backup_passphrase
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// If the data directory holds no node yet, print a link to a page that creates or joins a cluster
    #[arg(long)]
    setup: bool,
    /// Create a cluster of this name, at the first start of the first node
    #[arg(long, value_name = "NAME", conflicts_with = "join")]
    init: Option<String>,
    /// Join the cluster of this member, at the first start of any other node; waits up to ten minutes for it
    #[arg(long, value_name = "ADDR:PORT", requires = "token")]
    join: Option<String>,
    /// The token that `quire token create` printed on a member, or @FILE
    #[arg(long, requires = "join")]
    token: Option<SecretText>,
    /// Vote and replicate the log, but read no devices
    #[arg(long)]
    witness: bool,
    /// Whether this node votes; later starts remember it [default: auto]
    #[arg(long, ignore_case = true)]
    vote: Option<VoteOption>,
    #[command(flatten)]
    pub(super) template: super::template::TemplateArgs,
    #[command(flatten)]
    backups: super::template::NodeBackupArgs,
}

impl NodeArgs {
    /// The options of the Windows service.
    pub(super) fn for_service(config: PathBuf) -> NodeArgs {
        let backups = super::template::NodeBackupArgs::on_by_default();
        NodeArgs {
            config: Some(config).filter(|file| file.exists()),
            setup: true,
            backups,
            ..NodeArgs::default()
        }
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
            "--data-dir is missing: give the node's data directory ({SERVICE_DATA_DIR} for the service), or set QUIRE_DATA_DIR"
        ))
    })
}

/// Builds the options of `quire node`. Flags override the file that `--config` names.
pub(crate) fn node_options(data_dir: Option<PathBuf>, node: NodeArgs) -> anyhow::Result<NodeOptions> {
    let data_dir = require_data_dir(data_dir)?;
    let file = node.config.as_deref().map(crate::config::ConfigFile::read).transpose()?.unwrap_or_default();

    let (template, first_run) = node.template.read(&file, &data_dir)?;
    if template.is_some() && (node.init.is_some() || node.join.is_some()) {
        return Err(
            UsageError("--config names a cluster and its peers: leave out --init and --join".into()).into()
        );
    }

    Ok(NodeOptions {
        template,
        first_run,
        backups: node.backups.read(&file, &data_dir)?,
        data_dir,
        name: node.name.or(file.name),
        zone: node.zone.or(file.zone),
        listen: node.listen.or(file.listen),
        advertise: node.advertise.or(file.advertise),
        console: node.console.or(file.console),
        login: node.login || file.login == Some(true),
        setup: node.setup || file.setup == Some(true),
        init: node.init,
        join: node.join.zip(node.token).map(|(seed, token)| JoinOptions { seed, token: token.into_inner() }),
        witness: node.witness,
        vote: node.vote.or(file.vote),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory as _;

    #[test]
    fn cli_argument_definitions_pass_the_clap_consistency_checks() {
        quire_web::with_environment(help::program()).debug_assert();
    }

    #[test]
    fn cli_aliases_name_the_released_commands() {
        let program = Arguments::command();
        let names = ["ranges", "found-networks", "profile", "profiles"]
            .map(|alias| program.find_subcommand(alias).unwrap().get_name());

        assert_eq!(names, ["units", "segments", "script", "script"]);
    }
}
