//! The command line of `quire-admin`.
//!
//! This file defines the arguments and runs the commands. `print` writes listings, and `columns` defines
//! their columns. Commands use the database directly, whether or not a server is running on it.
//!
//! Results go to stdout, everything else to stderr. The exit code is 0 for success, 1 for failure and 2 for
//! wrong usage.

pub(super) mod columns;
pub(super) mod print;

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read as _};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, bail};
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, CommandFactory as _, FromArgMatches as _, Parser, Subcommand, ValueEnum};
use jiff::tz::TimeZone;
use quire_coordinator::settings::decode_utf8;
use quire_web::columns::{Column, DEVICES, READINGS};
use tokio_util::sync::CancellationToken;
use tracing_subscriber::EnvFilter;

use crate::billing::period;
use crate::billing::period::{Period, PeriodBound};
use crate::billing::usage::UsageTotals;
use crate::cli::columns::{ALERTS, BUNDLES, JOBS, LINKS, SITES, SUMS, TOKENS, USAGE};
use crate::cli::print::{ListingFormat, ListingWriter, is_broken_pipe};
use crate::link::jobs::JobKind;
use crate::link::tls::AdminCa;
use crate::store::AdminStore;
use crate::store::database::DatabaseUrl;
use crate::store::users::AdminTokenRole;
use crate::{ServerOptions, clock};

/// Size limit of a settings file. The largest customer's has a few KiB.
const MAX_SETTINGS_BYTES: usize = 1 << 20;
/// Size limit of a script: the most that a site accepts.
const MAX_SCRIPT_BYTES: usize = 64 * 1024;
/// Length limit of a site's name.
const MAX_SITE_NAME_BYTES: usize = 64;

#[derive(Debug, Parser)]
#[command(name = "quire-admin", version, about = "The Web Admin: where the clusters of all sites report to")]
struct Cli {
    /// Where the keys and the bundles are, and the database unless --database says otherwise
    #[arg(long, global = true, value_name = "D")]
    data_dir: Option<PathBuf>,
    /// A PostgreSQL server in place of SQLite: postgres://USER:PASSWORD@HOST/NAME, or @FILE that holds it
    #[arg(long, global = true, value_name = "URL")]
    database: Option<DatabaseUrl>,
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

#[derive(Debug, Subcommand)]
enum Command {
    /// Receive the sites' clusters, and serve the console
    Serve(Serve),
    /// Add, list and revoke sites
    Site {
        #[command(subcommand)]
        command: SiteCommand,
    },
    /// The pages that devices used in a period: what customers are billed for
    Usage(Usage),
    /// List devices with their latest reading
    Devices {
        #[command(flatten)]
        list: List,
        /// Also those that left the reports because they were not read for too long
        #[arg(long)]
        all: bool,
    },
    /// List readings, each once, in the order of their arrival; after 90 days, the last of each device and day
    Readings(List),
    /// List alerts that sites report, open ones first
    Alerts(List),
    /// List the live streams, one a site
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
    /// Ask a site to do something
    Job {
        /// The site's name
        site: String,
        #[command(subcommand)]
        command: JobCommand,
    },
    /// Make, list and revoke tokens for the console and its API
    ApiToken {
        #[command(subcommand)]
        command: TokenCommand,
    },
}

#[derive(Args, Debug)]
struct Serve {
    /// Where clusters reach it
    #[arg(long, value_name = "ADDR:PORT", default_value = "0.0.0.0:443")]
    listen: SocketAddr,
    /// Where people reach it; a loopback address needs no token to read
    #[arg(long, value_name = "ADDR:PORT", default_value = "127.0.0.1:8480")]
    console: SocketAddr,
    /// Ask for a token on a loopback address, too: for a console behind a proxy
    #[arg(long)]
    login: bool,
    #[command(flatten)]
    zone: Zone,
}

#[derive(Args, Debug)]
struct Zone {
    /// By whose midnight days and months begin: Europe/Berlin
    #[arg(long, value_name = "ZONE", default_value = "UTC", value_parser = period::parse_time_zone)]
    time_zone: TimeZone,
}

#[derive(Args, Debug)]
struct Usage {
    /// When the period begins: 2026-12-01 or 2026-12-01T08:00:00Z [default: a month before it ends]
    #[arg(long, value_name = "TIME")]
    from: Option<PeriodBound>,
    /// When it ends [default: a month after it begins; without both, the last whole month is meant]
    #[arg(long, value_name = "TIME")]
    to: Option<PeriodBound>,
    /// Print only the sums of each site, in any format
    #[arg(long)]
    sums: bool,
    #[command(flatten)]
    zone: Zone,
    #[command(flatten)]
    list: List,
}

#[derive(Debug, Subcommand)]
enum SiteCommand {
    /// Print the one-time code and the pin for `quire enroll`
    Add {
        /// Unique among sites that are not revoked
        name: String,
    },
    /// List sites
    List {
        /// How to print
        #[arg(long, value_enum, default_value_t)]
        format: ListingFormat,
    },
    /// End a site's right to report; its stream is cut at once
    Revoke {
        /// The site's name, which is free again afterwards
        name: String,
    },
}

#[derive(Args, Debug)]
struct List {
    /// Of this site alone
    #[arg(long, value_name = "NAME")]
    site: Option<String>,
    /// How to print
    #[arg(long, value_enum, default_value_t)]
    format: ListingFormat,
}

#[derive(Debug, Subcommand)]
enum JobCommand {
    /// Sweep a segment, or all of them
    Sweep {
        /// CIDR
        segment: Option<String>,
    },
    /// Read one device now
    Read {
        /// Its id, address or serial number
        device: String,
    },
    /// Apply settings
    Settings {
        /// TOML
        file: PathBuf,
    },
    /// Put a script on the site, which tries it before it is in force
    Script {
        /// Rhai
        file: PathBuf,
    },
    /// Have the site send a support bundle: no credentials, and nothing that identifies devices; `bundles` lists it
    Bundle,
    /// Keep the stream open for remote service, or go back to check-ins
    ServiceMode {
        /// Which
        mode: Switch,
    },
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Switch {
    On,
    Off,
}

#[derive(Debug, Subcommand)]
enum BundleCommand {
    /// Copy a bundle to a file, readable to its owner alone
    Get {
        /// As `bundles` prints it
        id: String,
        /// A .tar.zst
        file: PathBuf,
        /// Take the place of a file that is there
        #[arg(long)]
        force: bool,
    },
}

#[derive(Debug, Subcommand)]
enum TokenCommand {
    /// Print a new token, which is shown only now
    Create {
        /// What it allows
        #[arg(long, value_enum)]
        role: AdminTokenRole,
    },
    /// Those that count, without their secrets
    List {
        /// How to print
        #[arg(long, value_enum, default_value_t)]
        format: ListingFormat,
    },
    /// Take a token back: it counts no longer, nor does a login with it
    Revoke {
        /// As `api-token list` prints it
        id: String,
    },
}

/// Runs the command line of this process.
pub fn main() -> ExitCode {
    let matches = quire_web::with_environment(Cli::command()).get_matches();
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    start_log(cli.log_format);
    // Fails only when somebody else installed one, which is as good.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let Some(dir) = &cli.data_dir else {
        let missing = "the option --data-dir D (or QUIRE_DATA_DIR) is required";
        Cli::command().error(ErrorKind::MissingRequiredArgument, missing).exit();
    };
    let place = StoreLocation { dir, server: cli.database.as_ref() };
    if place.server.is_some_and(DatabaseUrl::has_password) && is_literal_on_command_line(&matches, "database")
    {
        let advice = "use --database @FILE or the environment";
        print_line(
            io::stderr(),
            &format!("quire-admin: the password is visible in the process list: {advice}"),
        );
    }
    let done = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .context("start the runtime")
        .and_then(|runtime| runtime.block_on(run(&cli.command, place)));
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if is_broken_pipe(&error) => ExitCode::SUCCESS,
        Err(error) => {
            print_line(io::stderr(), &format!("quire-admin: {error:#}"));
            ExitCode::FAILURE
        }
    }
}

fn is_literal_on_command_line(matches: &ArgMatches, option: &str) -> bool {
    let clear = |raw: &OsStr| !raw.as_encoded_bytes().starts_with(b"@");
    matches.value_source(option) == Some(ValueSource::CommandLine)
        && matches.get_raw(option).into_iter().flatten().any(clear)
}

/// The log filter unless `RUST_LOG` is set. It keeps sqlx's slow-statement warnings out of listings.
const DEFAULT_LOG_FILTER: &str = "info,sqlx=error";

fn start_log(format: LogFormat) {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new(DEFAULT_LOG_FILTER));
    let builder = tracing_subscriber::fmt().with_env_filter(filter).with_writer(io::stderr);
    match format {
        LogFormat::Text => builder.with_ansi(io::IsTerminal::is_terminal(&io::stderr())).init(),
        LogFormat::Json => builder.json().init(),
    }
}

/// Writes a line and ignores errors: the stream's reader may be gone.
fn print_line(mut stream: impl io::Write, text: &str) {
    let _ = writeln!(stream, "{text}");
}

/// The data directory and database that a command works on.
#[derive(Clone, Copy)]
struct StoreLocation<'a> {
    dir: &'a Path,
    server: Option<&'a DatabaseUrl>,
}

impl StoreLocation<'_> {
    /// Only where there is one: a mistyped directory must not become a new Web Admin.
    async fn open(self) -> anyhow::Result<AdminStore> {
        if self.server.is_none() && !self.dir.join("admin.db").exists() {
            let dir = self.dir.display();
            bail!("{dir} is not a Web Admin's data directory: `serve` or `site add` makes one");
        }
        self.open_or_create().await
    }

    async fn open_or_create(self) -> anyhow::Result<AdminStore> {
        crate::check_database_location(self.dir, self.server)?;
        let opened = AdminStore::open(self.dir, self.server).await;
        opened.with_context(|| format!("open the database of {}", self.dir.display()))
    }
}

async fn run(command: &Command, place: StoreLocation<'_>) -> anyhow::Result<()> {
    match command {
        Command::Serve(options) => serve(place, options).await,
        Command::Site { command: SiteCommand::Add { name } } => add_site(place, name).await,
        Command::Site { command: SiteCommand::Revoke { name } } => {
            revoke_site(&place.open().await?, name).await
        }
        Command::Site { command: SiteCommand::List { format } } => list_sites(place, *format).await,
        Command::Usage(options) => list_usage(&place.open().await?, options).await,
        Command::Devices { list, all } => list_devices(&place.open().await?, list, *all).await,
        Command::Readings(list) => list_readings(&place.open().await?, list).await,
        Command::Links(list) => list_links(place, list).await,
        Command::Jobs(list) => {
            let store = place.open().await?;
            check_site(&store, list).await?;
            let jobs = store.jobs(list.site.as_deref()).await?;
            print(list.format, JOBS, &jobs)
        }
        Command::Alerts(list) => {
            let store = place.open().await?;
            check_site(&store, list).await?;
            print(list.format, ALERTS, &store.alerts(list.site.as_deref(), i64::MAX, 0).await?)
        }
        Command::Bundles { list, command: None } => {
            let store = place.open().await?;
            check_site(&store, list).await?;
            print(list.format, BUNDLES, &store.bundles(list.site.as_deref()).await?)
        }
        Command::Bundles { command: Some(BundleCommand::Get { id, file, force }), .. } => {
            let bytes = place.open().await?.get_bundle(id, file, *force).await?;
            print_line(io::stdout(), &format!("{}: {bytes} octets", file.display()));
            Ok(())
        }
        Command::Job { site, command } => add_job(place, site, command).await,
        Command::ApiToken { command } => token(&place.open().await?, command).await,
    }
}

async fn token(store: &AdminStore, command: &TokenCommand) -> anyhow::Result<()> {
    match command {
        TokenCommand::Create { role } => {
            print_line(io::stdout(), &store.create_api_token(*role, clock::now()).await?);
        }
        TokenCommand::List { format } => print(*format, TOKENS, &store.api_tokens().await?)?,
        TokenCommand::Revoke { id } => {
            if !store.revoke_api_token(id).await? {
                bail!("no token `{id}`: `api-token list` names them");
            }
            print_line(io::stderr(), &format!("revoked {id}"));
        }
    }
    Ok(())
}

async fn serve(place: StoreLocation<'_>, options: &Serve) -> anyhow::Result<()> {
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
    let options = ServerOptions {
        data_dir: place.dir.to_owned(),
        database: place.server.cloned(),
        listen: options.listen,
        console: options.console,
        login: options.login,
        time_zone: options.zone.time_zone.clone(),
    };
    crate::run(&options, stop).await
}

async fn add_site(place: StoreLocation<'_>, name: &str) -> anyhow::Result<()> {
    let plain = |c: char| !c.is_control() && !matches!(c, '/' | '?' | '#' | '\\');
    if name.trim() != name || name.is_empty() || name.len() > MAX_SITE_NAME_BYTES || !name.chars().all(plain)
    {
        bail!(
            "a site's name has 1 to {MAX_SITE_NAME_BYTES} octets, without / ? # \\ and without space at its ends"
        );
    }
    let authority = AdminCa::open(place.dir, clock::now())?;
    let store = place.open_or_create().await?;
    store.check_authority(&authority.pin()).await?;
    let code = store.add_site(name, clock::now()).await?;
    if store.registrations(name).await?.len() > 1 {
        let before = "what a revoked site of this name delivered is listed with it: is it the same customer?";
        print_line(io::stderr(), &format!("quire-admin: {before}"));
    }
    print_line(io::stdout(), &format!("code: {code}\npin: {}", authority.pin()));
    Ok(())
}

async fn revoke_site(store: &AdminStore, name: &str) -> anyhow::Result<()> {
    if !store.revoke_site(name, clock::now()).await? {
        bail!("no site named `{name}` that is not revoked");
    }
    print_line(io::stderr(), &format!("revoked {name}"));
    Ok(())
}

async fn check_site(store: &AdminStore, list: &List) -> anyhow::Result<()> {
    let Some(name) = &list.site else { return Ok(()) };
    if store.knows_site(name).await? { Ok(()) } else { bail!("no site named `{name}`") }
}

async fn list_sites(place: StoreLocation<'_>, format: ListingFormat) -> anyhow::Result<()> {
    let store = place.open().await?;
    let mut sites = store.sites(clock::now()).await?;
    let served = store.tracks_live_servers() || crate::is_served(place.dir);
    for site in &mut sites {
        site.connected &= served;
    }
    print(format, SITES, &sites)
}

async fn list_links(place: StoreLocation<'_>, list: &List) -> anyhow::Result<()> {
    let store = place.open().await?;
    check_site(&store, list).await?;
    let mut links = store.links(list.site.as_deref()).await?;
    // Rows that a killed server left behind are not live.
    let served = store.tracks_live_servers() || crate::is_served(place.dir);
    links.retain(|_| served);
    print(list.format, LINKS, &links)
}

async fn list_usage(store: &AdminStore, options: &Usage) -> anyhow::Result<()> {
    let list = &options.list;
    check_site(store, list).await?;
    let period = Period::between(options.from, options.to, &options.zone.time_zone, clock::now());
    let period = period.unwrap_or_else(|why| Cli::command().error(ErrorKind::ValueValidation, why).exit());
    let is_final = store.is_final(list.site.as_deref(), period).await?;
    let standing = if is_final { "final" } else { "not final: this can still change" };
    print_line(
        io::stderr(),
        &format!("from {} to {}, {standing}", period.from.rfc3339(), period.to.rfc3339()),
    );
    if options.sums {
        return print(list.format, SUMS, &store.usage_sums(list.site.as_deref(), period).await?);
    }
    let mut printer = ListingWriter::new(list.format, columns::for_format(USAGE, list.format), buffered())?;
    let mut sums = UsageTotals::default();
    let each = |line| {
        sums.add(&line);
        printer.line(&line)
    };
    store.each_usage(list.site.as_deref(), period, each).await?;
    printer.finish()?;
    let sums = sums.lines();
    if sums.is_empty() {
        print_line(
            io::stderr(),
            "no device had been read by then: pages count from a device's first reading on",
        );
    } else if list.format == ListingFormat::Table {
        print_line(io::stdout(), "");
        print(list.format, SUMS, &sums)?;
    }
    Ok(())
}

async fn list_devices(store: &AdminStore, list: &List, all: bool) -> anyhow::Result<()> {
    check_site(store, list).await?;
    let mut printer = ListingWriter::new(list.format, &columns::with_site(DEVICES, list.format), buffered())?;
    store.each_device(list.site.as_deref(), all, |device| printer.line(device)).await?;
    printer.finish()
}

async fn list_readings(store: &AdminStore, list: &List) -> anyhow::Result<()> {
    check_site(store, list).await?;
    let mut printer =
        ListingWriter::new(list.format, &columns::with_site(READINGS, list.format), buffered())?;
    store.each_reading(list.site.as_deref(), |reading| printer.line(reading)).await?;
    printer.finish()
}

async fn add_job(place: StoreLocation<'_>, site: &str, command: &JobCommand) -> anyhow::Result<()> {
    let kind = match command {
        JobCommand::Sweep { segment } => JobKind::Sweep(segment.clone().unwrap_or_default()),
        JobCommand::Read { device } => JobKind::Read(device.clone()),
        JobCommand::Settings { file } => JobKind::Settings(read_text(file, MAX_SETTINGS_BYTES)?),
        JobCommand::ServiceMode { mode } => JobKind::ServiceMode(matches!(mode, Switch::On)),
        JobCommand::Script { file } => JobKind::Script(read_text(file, MAX_SCRIPT_BYTES)?),
        JobCommand::Bundle => JobKind::Bundle,
    };
    let store = place.open().await?;
    let Some(key) = store.site_key(site).await? else { bail!("no site named `{site}`") };
    print_line(io::stdout(), &store.add_job(key, &kind, clock::now()).await?);
    Ok(())
}

fn read_text(file: &Path, most: usize) -> anyhow::Result<String> {
    let (mut bytes, end) = (Vec::new(), most as u64 + 1);
    let done = File::open(file).and_then(|file| file.take(end).read_to_end(&mut bytes));
    done.with_context(|| format!("read {}", file.display()))?;
    if bytes.len() > most {
        bail!("{} is longer than the {most} octets that it may have", file.display());
    }
    decode_utf8(bytes).with_context(|| file.display().to_string())
}

fn buffered() -> io::BufWriter<io::Stdout> {
    io::BufWriter::new(io::stdout())
}

fn print<T: serde::Serialize>(format: ListingFormat, columns: &[Column], lines: &[T]) -> anyhow::Result<()> {
    let mut printer = ListingWriter::new(format, columns, buffered())?;
    for line in lines {
        printer.line(line)?;
    }
    printer.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_sound() {
        quire_web::with_environment(Cli::command()).debug_assert();
    }

    #[test]
    fn a_slow_statement_is_not_told_on_the_terminal() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let log =
            tracing_subscriber::fmt().with_env_filter(EnvFilter::new(DEFAULT_LOG_FILTER)).with_ansi(false);
        tracing::subscriber::with_default(log.with_writer(file.reopen().unwrap()).finish(), || {
            tracing::warn!(target: "sqlx::query", "slow statement");
            tracing::info!("serving");
        });
        let said = std::fs::read_to_string(file.path()).unwrap();
        assert!(said.contains("serving") && !said.contains("slow"), "{said}");
    }
}
