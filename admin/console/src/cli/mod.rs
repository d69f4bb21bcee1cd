//! The command line of `quire-admin`.
//!
//! This file defines the arguments and runs the commands. Commands use the database directly, whether or not a server
//! is running on it.
//!
//! Results go to stdout, everything else to stderr. The exit code is 0 for success, 1 for failure and 2 for
//! wrong usage.

mod accounts;
mod alerts;
mod backup;
pub(super) mod billing;
mod delivery;
pub(super) mod equipment;
mod export;
mod fleet;
mod import;
mod job_output;
mod jobs;
mod releases;
mod sites;
pub(super) mod supplies;
mod usage;

use std::ffi::OsStr;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, bail};
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, CommandFactory as _, FromArgMatches as _, Parser, Subcommand, ValueEnum};
use jiff::tz::TimeZone;
use quire_admin::backup::back_up_before_migration;
use quire_admin::bundles::get_bundle;
use quire_admin::data_dir;
use quire_admin::database::DatabaseUrl;
use quire_admin::link::connect_string;
use quire_admin::list::ListFilter;
use quire_admin::list::columns::{self, BUNDLES, JOBS, LINKS};
use quire_admin::list::writer::{ListingFormat, ListingWriter, is_broken_pipe, print_line};
use quire_admin::model::{ActionError, period};
use quire_admin::store::readings::ReadingFilter;
use quire_admin::store::{AdminStore, ListScope};
use quire_web::columns::{Column, READINGS};
use tokio_util::sync::CancellationToken;
use tracing_subscriber::EnvFilter;

use crate::console::{AcmeOptions, ConsoleOptions, ConsoleTlsFiles, LoginRequirement};
use crate::server::{self, ServerOptions};

#[derive(Debug, Parser)]
#[command(
    name = "quire-admin",
    version,
    about = "The Web Admin: collects the readings of all sites for billing, supplies and service"
)]
#[command(after_help = quire_web::packaging::HELP_FOOTER)]
#[command(next_help_heading = "Global options")]
pub struct AdminCli {
    /// The directory for keys, support bundles and the SQLite database [installed: /var/lib/quire-admin]
    #[arg(long, global = true, value_name = "D")]
    data_dir: Option<PathBuf>,
    /// A PostgreSQL server in place of SQLite: postgres://USER:PASSWORD@HOST/NAME, or @FILE that holds it
    #[arg(long, global = true, value_name = "URL")]
    database: Option<DatabaseUrl>,
    /// Migrate the database of an earlier release without backing it up first
    #[arg(long, global = true)]
    no_upgrade_backup: bool,
    /// How logs are written to stderr
    #[arg(long, global = true, value_enum, default_value_t)]
    log_format: LogFormat,
    #[command(subcommand)]
    command: Command,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
enum LogFormat {
    #[default]
    Text,
    Json,
}

/// The sections of `--help`.
const COMMAND_GROUPS: &[quire_web::packaging::CommandGroup] = &[
    ("Run the server", "serve backup restore audit"),
    ("Customers and sites", "customer site install-link links import import-report"),
    ("Devices and service", "home devices readings history supplies alerts alert-rule exposure"),
    ("Billing", "usage billing machines equipment layout"),
    ("Manage sites remotely", "job jobs settings report bundles release rollout"),
    ("Mail and webhooks", "mail-relay destination deliveries"),
    ("Access", "user api-token sso"),
];

#[derive(Debug, Subcommand)]
enum Command {
    /// Run the server: receive the sites' readings, and serve the console and the API
    Serve(Serve),
    /// Add, list, rename and remove customers
    Customer {
        #[command(subcommand)]
        command: sites::CustomerCommand,
    },
    /// Add, list, rename, move and revoke sites
    Site {
        #[command(subcommand)]
        command: sites::SiteCommand,
    },
    /// List the pages that each device printed in a billing period
    Usage(usage::UsageOptions),
    /// List machines with their current site
    Machines(List),
    /// Set billing periods, check them, type in meters, and record moves and adjustments
    Billing(billing::BillingOptions),
    /// Show what needs attention: sites, silent printers, alerts, supplies, missing meters and new devices
    Home(fleet::HomeOptions),
    /// List devices with their latest reading
    Devices(fleet::DeviceListOptions),
    /// List security findings about devices, from the sites that send them
    Exposure(List),
    /// Show a device's history: pages per day or month, supply levels, or events
    History(fleet::HistoryOptions),
    /// Import customers, sites, machines and their last billed meters; exits with 1 if a row is not used
    Import(import::ImportArgs),
    /// Compare the imported machines with what the sites have found
    ImportReport(List),
    /// List, set and import which devices are managed, and their equipment IDs
    Equipment {
        #[command(subcommand)]
        command: equipment::EquipmentCommand,
    },
    /// List supplies with their forecasts, by default of managed devices, or mark them as ordered
    Supplies(supplies::SuppliesArgs),
    /// List readings in order of arrival; after 90 days, only the last of each device and day is kept
    Readings {
        #[command(flatten)]
        list: List,
        #[command(flatten)]
        filter: ReadingFilter,
        #[command(flatten)]
        zone: Zone,
    },
    /// List alerts, open ones first, or acknowledge, snooze and annotate them
    Alerts(alerts::AlertsArgs),
    /// List, preview, set and remove the sites' alert rules
    AlertRule(alerts::AlertRuleArgs),
    /// List the open connections of sites
    Links(List),
    /// List jobs
    Jobs(List),
    /// List the support bundles that sites sent, or fetch one
    #[command(args_conflicts_with_subcommands = true)]
    Bundles {
        #[command(flatten)]
        list: List,
        #[command(subcommand)]
        command: Option<BundleCommand>,
    },
    /// Sign, add, list and remove the releases that sites install
    #[command(subcommand)]
    Release(releases::ReleaseCommand),
    /// Create and revoke the link from which a customer installs a site
    #[command(subcommand)]
    InstallLink(releases::InstallLinkCommand),
    /// Update the sites to a release
    #[command(subcommand)]
    Rollout(releases::RolloutCommand),
    /// Send a job to a site, such as reading a device or changing its settings
    Job(jobs::JobArgs),
    /// Print a site's settings as TOML, with secrets masked
    Settings {
        /// The site's name
        site: String,
    },
    /// Print a site's state as JSON: nodes, networks, sweep, findings, duplicates, decisions and profiles
    Report {
        /// The site's name
        site: String,
    },
    /// Create, list and revoke tokens for the console and its API
    ApiToken {
        #[command(subcommand)]
        command: accounts::AdminTokenCommand,
    },
    /// Add, list, change and remove the console's users
    User {
        #[command(subcommand)]
        command: accounts::UserCommand,
    },
    /// Set, show and remove single sign-on with company accounts
    Sso {
        #[command(subcommand)]
        command: accounts::SsoCommand,
    },
    /// Set, show and remove the SMTP server through which the Web Admin sends mail
    MailRelay {
        #[command(subcommand)]
        command: delivery::RelayCommand,
    },
    /// Manage the mailboxes, webhooks and folders that receive alerts, bills, meters or statements
    Destination {
        #[command(subcommand)]
        command: delivery::DestinationCommand,
    },
    /// List sent, failed and pending deliveries, newest first
    Deliveries(delivery::DeliveriesOptions),
    /// Add, list, change and remove column layouts for exports of usage
    Layout {
        #[command(subcommand)]
        command: export::LayoutCommand,
    },
    /// List the audit log, newest first
    Audit(accounts::AuditOptions),
    /// Write the database, the keys and the server's settings to one file, also while the server runs
    Backup {
        #[command(flatten)]
        file: backup::BackupFileArgs,
        /// Overwrite an existing file
        #[arg(long)]
        force: bool,
    },
    /// Restore a SQLite or PostgreSQL backup into an empty --data-dir, and an empty --database if given
    Restore(backup::BackupFileArgs),
    #[command(flatten)]
    Manual(quire_web::packaging::ManualCommand),
}

#[derive(Args, Debug)]
struct Serve {
    /// The address to listen on for sites
    #[arg(long, value_name = "ADDR:PORT", default_value = "0.0.0.0:443")]
    listen: SocketAddr,
    /// The address that sites connect to, for new connection strings [default: that of --listen, or this host's name]
    #[arg(long, value_name = "HOST[:PORT]")]
    public_address: Option<connect_string::PublicAddress>,
    /// The address of the console and the API; on a loopback address, reading needs no login until there is a user
    #[arg(long, value_name = "ADDR:PORT", default_value = "127.0.0.1:8480")]
    console: SocketAddr,
    /// Require a login even before there is a user. QUIRE_LOGIN=0 lets anybody read a loopback console
    #[arg(long)]
    login: bool,
    /// A reverse proxy whose X-Forwarded-For names the client; may be repeated, and implies --login
    #[arg(long, value_name = "ADDRESS[/BITS]", value_delimiter = ',', value_parser = accounts::parse_proxy)]
    trusted_proxy: Vec<ipnet::IpNet>,
    /// Where browsers reach the console, for invitation and reset links: https://quire.example.com
    #[allow(rustdoc::bare_urls, reason = "the comment is the help text")]
    #[arg(long, value_name = "URL", value_parser = accounts::parse_console_url)]
    console_url: Option<String>,
    /// Serve the console by HTTPS with this PEM certificate chain; it is reloaded when it changes
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// The PEM private key of --tls-cert
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// Get and renew the certificate for --console-url by ACME. This accepts the ACME server's terms of service
    #[arg(long)]
    acme: bool,
    /// The ACME server's directory
    #[arg(long, value_name = "URL", default_value = instant_acme::LetsEncrypt::Production.url())]
    acme_directory: String,
    /// The PEM certificate of the authority that a private ACME server is verified with
    #[arg(long, value_name = "FILE")]
    acme_ca: Option<PathBuf>,
    /// Where the ACME server's HTTP challenge is answered, during an order
    #[arg(long, value_name = "ADDR:PORT", default_value = "0.0.0.0:80")]
    acme_listen: SocketAddr,
    #[command(flatten)]
    backups: backup::DailyBackupArgs,
    /// The directory in whose folders meter feeds may be written [default: none]
    #[arg(long, value_name = "DIR")]
    feed_dir: Option<PathBuf>,
    #[command(flatten)]
    zone: Zone,
}

impl Serve {
    fn login_requirement(&self) -> LoginRequirement {
        if self.login {
            LoginRequirement::Always
        } else if quire_web::is_turned_off("QUIRE_LOGIN") {
            LoginRequirement::Never
        } else {
            LoginRequirement::OnceUsersExist
        }
    }
}

#[derive(Args, Debug)]
struct Zone {
    /// The time zone of days and months, such as Europe/Berlin. `serve` stores it as the new default [default: UTC]
    #[arg(verbatim_doc_comment, long, value_name = "ZONE", value_parser = period::parse_time_zone)]
    time_zone: Option<TimeZone>,
}

#[derive(Args, Debug)]
struct List {
    #[command(flatten)]
    filter: ListFilter,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    format: ListingFormat,
}

#[derive(Debug, Subcommand)]
enum BundleCommand {
    /// Copy a bundle to a file that only its owner can read
    Get {
        /// The bundle's id, from `bundles`
        id: String,
        /// The output file (.tar.zst)
        file: PathBuf,
        /// Overwrite an existing file
        #[arg(long)]
        force: bool,
    },
}

/// Runs the command line of this process.
pub fn main() -> ExitCode {
    let program = quire_web::packaging::with_command_groups(AdminCli::command(), COMMAND_GROUPS);
    let matches = quire_web::with_environment(program).try_get_matches();
    let matches = matches.unwrap_or_else(|error| quire_web::usage_tip::with_tip(error, &[]).exit());
    let cli = AdminCli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());

    start_log(cli.log_format);
    quire_proto::tls::install_provider();

    if let Command::Manual(manual) = &cli.command {
        return exit_code(manual.run(AdminCli::command()).map_err(Into::into));
    }
    if let Command::Release(releases::ReleaseCommand::Publisher(command)) = &cli.command {
        return exit_code(releases::run_publisher(command));
    }

    // `serve` does not default to the service's directory: started by hand, it lacks the service's options.
    let is_server = matches!(cli.command, Command::Serve(_));
    let default_dir = service_data_dir().filter(|_| !is_server);
    let Some(dir) = cli.data_dir.as_ref().or(default_dir.as_ref()) else {
        let missing = "the option --data-dir D (or QUIRE_DATA_DIR) is required";
        AdminCli::command().error(ErrorKind::MissingRequiredArgument, missing).exit();
    };
    if let Err(error) = quire_web::input_file::become_owner(dir, data_dir::LOCK_FILE, is_server) {
        return exit_code(Err(error.into()));
    }

    let location =
        StoreLocation { dir, server: cli.database.as_ref(), skips_upgrade_backup: cli.no_upgrade_backup };
    let has_password = location.server.is_some_and(DatabaseUrl::has_password);
    if has_password && is_literal_on_command_line(&matches, "database") {
        let advice = "use --database @FILE or the environment";
        print_line(
            io::stderr(),
            &format!("quire-admin: the password is visible in the process list: {advice}"),
        );
    }

    let result = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .context("start the runtime")
        .and_then(|runtime| runtime.block_on(run(&cli.command, location, &matches)));
    exit_code(result)
}

/// The service's data directory, if this process is the installed program. A binary in a build directory therefore
/// never uses the service's data by accident.
fn service_data_dir() -> Option<PathBuf> {
    let is_installed = std::env::current_exe().is_ok_and(|path| path == Path::new("/usr/bin/quire-admin"));
    Some(PathBuf::from("/var/lib/quire-admin")).filter(|dir| is_installed && dir.is_dir())
}

fn exit_code(result: anyhow::Result<()>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if is_broken_pipe(&error) => ExitCode::SUCCESS,
        Err(error) => {
            print_line(io::stderr(), &format!("quire-admin: {error:#}"));
            ExitCode::FAILURE
        }
    }
}

/// Whether the value of `option` is on the command line itself, and not in an `@FILE` or the environment.
fn is_literal_on_command_line(matches: &ArgMatches, option: &str) -> bool {
    let is_literal = |raw: &OsStr| !raw.as_encoded_bytes().starts_with(b"@");
    matches.value_source(option) == Some(ValueSource::CommandLine)
        && matches.get_raw(option).into_iter().flatten().any(is_literal)
}

/// The log filter unless `RUST_LOG` is set. It keeps sqlx's slow-statement warnings out of listings.
const DEFAULT_LOG_FILTER: &str = "info,sqlx=error";

/// The filter for a value of `RUST_LOG`.
pub fn log_filter(directives: Option<&str>) -> EnvFilter {
    let directives = directives.unwrap_or(DEFAULT_LOG_FILTER);
    EnvFilter::try_new(quire_web::siem::with_siem_lines(directives))
        .unwrap_or_else(|_| EnvFilter::new(DEFAULT_LOG_FILTER))
}

fn start_log(format: LogFormat) {
    let filter = log_filter(std::env::var(EnvFilter::DEFAULT_ENV).ok().as_deref());
    let builder = tracing_subscriber::fmt().with_env_filter(filter).with_writer(io::stderr);
    match format {
        LogFormat::Text => builder.with_ansi(io::IsTerminal::is_terminal(&io::stderr())).init(),
        LogFormat::Json => builder.json().init(),
    }
}

/// The data directory and database that a command works on.
#[derive(Clone, Copy)]
struct StoreLocation<'a> {
    dir: &'a Path,
    server: Option<&'a DatabaseUrl>,
    skips_upgrade_backup: bool,
}

impl StoreLocation<'_> {
    /// Opens an existing store, so that a mistyped directory does not become a new Web Admin.
    async fn open(self) -> anyhow::Result<AdminStore> {
        if self.server.is_none() && !self.dir.join(data_dir::SQLITE_FILE).exists() {
            let dir = self.dir.display();
            bail!("{dir} is not a Web Admin's data directory: `serve` or `site add` makes one");
        }

        self.open_or_create().await
    }

    async fn open_or_create(self) -> anyhow::Result<AdminStore> {
        data_dir::check_database_location(self.dir, self.server)?;
        data_dir::check_no_data_is_left_behind(self.dir, self.server).await?;

        if !self.skips_upgrade_backup {
            back_up_before_migration(self.dir, self.server).await?;
        }

        let opened = AdminStore::open(self.dir, self.server).await;
        opened.with_context(|| format!("open the database of {}", self.dir.display()))
    }
}

async fn run(command: &Command, location: StoreLocation<'_>, matches: &ArgMatches) -> anyhow::Result<()> {
    match command {
        // `main` runs these without a data directory.
        Command::Manual(_) => Ok(()),
        Command::Serve(options) => serve(location, options, backup::server_settings(matches)).await,
        Command::Backup { file, force } => backup::run_backup(location, file, *force).await,
        Command::Restore(file) => backup::run_restore(location, file).await,
        Command::Customer { command } => sites::run_customer(location, command).await,
        Command::Site { command } => sites::run_site(location, command).await,
        Command::User { command } => accounts::run_user(location, command).await,
        Command::Sso { command } => accounts::run_sso(&location.open().await?, command).await,
        Command::MailRelay { command } => delivery::run_relay(&location.open().await?, command).await,
        Command::Destination { command } => delivery::run_destination(&location.open().await?, command).await,
        Command::Deliveries(options) => delivery::list_deliveries(&location.open().await?, options).await,
        Command::Layout { command } => export::run_layout(&location.open().await?, command).await,
        Command::Audit(options) => accounts::list_audit(&location.open().await?, options).await,
        Command::Usage(options) => usage::run(location.open().await?, options).await,
        Command::Billing(options) => billing::run(location.open().await?, options).await,
        Command::Machines(list) => billing::list_machines(&location.open().await?, list).await,
        Command::Home(options) => fleet::print_home(location.open().await?, options).await,
        Command::Devices(options) => fleet::list_devices(&location.open().await?, options).await,
        Command::Exposure(list) => fleet::list_exposure(&location.open().await?, list).await,
        Command::History(options) => fleet::list_history(location.open().await?, options).await,
        Command::Import(args) => import::run(&location.initialize().await?, args).await,
        Command::ImportReport(list) => import::report(&location.open().await?, list).await,
        Command::Equipment { command } => equipment::run(&location.open().await?, command).await,
        Command::Supplies(args) => supplies::run(&location.open().await?, args).await,
        Command::Readings { list, filter, zone } => {
            let mut store = location.open().await?;
            store.override_zone(zone.time_zone.clone());
            list_readings(&store, list, filter).await
        }
        Command::Links(list) => list_links(location, list).await,
        Command::Jobs(list) => {
            let scope = list.scope(&location.open().await?).await?;
            print(list.format, JOBS, &quire_admin::jobs::jobs(&scope).await?)
        }
        Command::Alerts(args) => alerts::run_alerts(&location.open().await?, args).await,
        Command::AlertRule(args) => alerts::run_rule(&location.open().await?, args).await,
        Command::Bundles { list, command: None } => {
            let scope = list.scope(&location.open().await?).await?;
            let bundles = quire_admin::bundles::bundles(&scope.store, None).await?;
            print(list.format, BUNDLES, &scope.keep(bundles).await?)
        }
        Command::Bundles { command: Some(BundleCommand::Get { id, file, force }), .. } => {
            let bytes = get_bundle(&location.open().await?, id, file, *force).await?;
            print_line(io::stdout(), &format!("{}: {bytes} bytes", file.display()));
            Ok(())
        }
        Command::Release(command) => releases::run_release(location, command).await,
        Command::InstallLink(command) => releases::run_install_link(&location.open().await?, command).await,
        Command::Rollout(command) => releases::run_rollout(&location.open().await?, command).await,
        Command::Job(args) => jobs::run(&location.open().await?, args).await,
        Command::Settings { site } => jobs::print_settings(&location.open().await?, site).await,
        Command::Report { site } => {
            let store = location.open().await?;
            let is_served = store.tracks_live_servers() || data_dir::is_served(location.dir);
            jobs::print_report(&store, site, is_served).await
        }
        Command::ApiToken { command } => accounts::run_token(&location.open().await?, command).await,
    }
}

/// Returns a token that is cancelled on SIGTERM or Ctrl-C.
fn stop_on_signal() -> anyhow::Result<CancellationToken> {
    let stop = CancellationToken::new();
    let signalled = stop.clone();
    let mut terminate = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())
        .context("listen for SIGTERM")?;

    tokio::spawn(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = tokio::signal::ctrl_c() => {}
        }
        tracing::info!("stopping");
        signalled.cancel();
    });
    Ok(stop)
}

async fn serve(location: StoreLocation<'_>, options: &Serve, settings: String) -> anyhow::Result<()> {
    let stop = stop_on_signal()?;

    let tls = options.tls_cert.clone().zip(options.tls_key.clone());
    let tls = tls.map(|(certificate, key)| ConsoleTlsFiles { certificate, key });
    if options.acme && tls.is_some() {
        bail!("--acme and --tls-cert both give the console a certificate: choose one");
    }
    let acme = options.acme.then(|| AcmeOptions {
        directory: options.acme_directory.clone(),
        ca: options.acme_ca.clone(),
        listen: options.acme_listen,
    });

    let options = ServerOptions {
        data_dir: location.dir.to_owned(),
        database: location.server.cloned(),
        listen: options.listen,
        public_address: options.public_address.clone(),
        console: options.console,
        login: options.login_requirement(),
        web: ConsoleOptions {
            trusted_proxies: options.trusted_proxy.clone(),
            acme,
            url: options.console_url.clone(),
            tls,
        },
        time_zone: options.zone.time_zone.clone(),
        backups: options.backups.schedule(location)?,
        feed_dir: options.feed_dir.clone(),
        settings,
    };
    server::run(&options, stop).await
}

impl List {
    async fn scope(&self, store: &AdminStore) -> Result<ListScope, ActionError> {
        ListScope::of(store, &self.filter).await
    }
}

async fn list_links(location: StoreLocation<'_>, list: &List) -> anyhow::Result<()> {
    let scope = list.scope(&location.open().await?).await?;
    let mut links = scope.keep(scope.store.links(None).await?).await?;

    // A killed server leaves rows behind, but without a server no link is open.
    let is_served = scope.store.tracks_live_servers() || data_dir::is_served(location.dir);
    if !is_served {
        links.clear();
    }

    print(list.format, LINKS, &links)
}

async fn list_readings(store: &AdminStore, list: &List, filter: &ReadingFilter) -> anyhow::Result<()> {
    let scope = list.scope(store).await?;

    let mut writer =
        ListingWriter::new(list.format, &columns::with_site(READINGS, list.format), buffered_stdout())?;
    scope.each_reading(filter, |reading| writer.line(reading)).await?;
    writer.finish()
}

fn buffered_stdout() -> io::BufWriter<io::Stdout> {
    io::BufWriter::new(io::stdout())
}

fn print<T: serde::Serialize>(format: ListingFormat, columns: &[Column], lines: &[T]) -> anyhow::Result<()> {
    let mut writer = ListingWriter::new(format, columns, buffered_stdout())?;
    for line in lines {
        writer.line(line)?;
    }
    writer.finish()
}
