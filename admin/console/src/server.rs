//! The running server: its listeners and its background tasks.

use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use jiff::tz::TimeZone;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use quire_admin::authority::{AdminCa, write_private};
use quire_admin::backup::{self, BackupSchedule};
use quire_admin::billing::bills;
use quire_admin::billing::schedule::set_time_zone;
use quire_admin::bundles::clear_bundle_parts;
use quire_admin::data_dir::{self, DataDiskSpace, EXTERNAL_DATABASE_MARKER, check_database_location, lock};
use quire_admin::database::{AdminStoreError, DatabaseUrl, QUICK_QUERY_TIMEOUT};
use quire_admin::delivery::{sender, statement_mails};
use quire_admin::intake::compact;
use quire_admin::jobs::{self, prepare_job_encryption, signal};
use quire_admin::link::enroll::{self, EnrollmentService};
use quire_admin::link::{LinkRegistry, LinkService, MAX_LINK_MESSAGE_BYTES, connect_string, listener};
use quire_admin::list::writer::print_line;
use quire_admin::store::AdminStore;
use quire_admin::{alerts, clock, privacy, supplies};
use quire_proto::upstream::enrollment_server::EnrollmentServer;
use quire_proto::upstream::link_server::LinkServer;
use quire_web::LimitedListener;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tonic::codec::CompressionEncoding;

use crate::console;

/// A link whose peer has vanished (a suspended VM) is closed after 25 seconds, the sum of these two. The timeout is
/// long because on a slow line a site's reply to a ping waits behind its batches.
const KEEP_ALIVE: Duration = Duration::from_secs(10);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(15);
/// How soon a user's action in another process, such as a revocation, reaches streams and live pages. A poll is one
/// short query.
const DATABASE_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The same for other commits, most of which are readings and check-ins.
const ROUTINE_WAKE_INTERVAL: Duration = Duration::from_secs(2);
/// Old readings are thinned out in steps. This pause between them lets others write.
const THIN_OUT_PAUSE: Duration = Duration::from_millis(100);
/// How often to check whether more readings have become old enough to thin out.
const THIN_OUT_INTERVAL: Duration = Duration::from_secs(60);
const COMPANY_POLL_INTERVAL: Duration = Duration::from_secs(1);
const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// A connection carries one link or one enrolment call. The second stream is room for the next one.
const STREAMS_PER_CONNECTION: u32 = 2;
/// How long streams may take to end after a signal.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// The server's long-lived tasks. Each ends with its name and its result.
type ServerTasks = JoinSet<(&'static str, anyhow::Result<()>)>;

/// Configuration of a [`Server`].
#[derive(Clone, Debug)]
pub struct ServerOptions {
    /// Where the keys and the bundles are, and the database unless it is elsewhere.
    pub data_dir: PathBuf,
    /// A PostgreSQL server. Without it, the database is an SQLite file in `data_dir`.
    pub database: Option<DatabaseUrl>,
    /// The address at which sites' clusters connect.
    pub listen: SocketAddr,
    /// Where sites reach `listen` from outside; it goes into connection strings.
    pub public_address: Option<connect_string::PublicAddress>,
    /// The address of the console, for browsers and the API.
    pub console: SocketAddr,
    /// When a console on a loopback address requires a login.
    pub login: console::LoginRequirement,
    /// The console's URL and certificate.
    pub web: console::ConsoleOptions,
    /// The billing time zone to store; `None` keeps the stored one.
    pub time_zone: Option<TimeZone>,
    /// The backups that the server makes by itself.
    pub backups: BackupSchedule,
    /// The only directory into which meter feeds are written.
    pub feed_dir: Option<PathBuf>,
    /// These options as lines for `admin.env`, which backups hold.
    pub settings: String,
}

/// A running Web Admin.
#[derive(Debug)]
pub struct Server {
    listen: SocketAddr,
    console: SocketAddr,
    pin: String,
    tasks: ServerTasks,
    store: AdminStore,
    stop: CancellationToken,
    _lock: File,
}

impl Server {
    /// Opens the database, binds the listeners, starts all long-lived tasks, and returns. It prints nothing.
    ///
    /// # Errors
    /// When the data directory is in use or damaged, or an address cannot be bound.
    pub async fn start(options: &ServerOptions, stop: CancellationToken) -> anyhow::Result<Self> {
        Self::start_with_output(options, stop, io::sink()).await
    }

    /// The same, but the link that creates the first admin goes to `output` before the console is ready.
    async fn start_with_output(
        options: &ServerOptions,
        stop: CancellationToken,
        output: impl io::Write,
    ) -> anyhow::Result<Self> {
        let dir = &options.data_dir;
        let authority = Arc::new(AdminCa::open(dir, clock::now())?);
        let lock = lock(dir).await?;
        let store = open_store(options, &authority).await?;

        let tls_config = authority.server_config(dir, clock::now())?;
        let link_listener = bind(options.listen).await?;
        let links = Arc::new(LinkRegistry::new(Arc::clone(&authority), store.clone(), stop.clone()));
        links.check_for_restore().await.context("look for signs of a restore")?;
        let console_listener = bind(options.console).await?;
        let listen = link_listener.local_addr()?;
        let console = console_listener.local_addr()?;
        write_private(&dir.join(data_dir::SETTINGS_FILE), &options.settings)?;

        // The recorder must be installed before any task records a metric.
        if console::recorder().is_none() {
            tracing::warn!(
                "another recorder of metrics is installed: /metrics stays empty. Report this as a bug in \
                 Quire"
            );
        }

        let mut tasks = JoinSet::new();
        spawn_link_server(&mut tasks, link_listener, tls_config, &authority, &store, &links, &stop);

        let link_port =
            (options.public_address.is_none() && listen.ip().is_unspecified()).then_some(listen.port());
        let mut web = options.web.clone();
        if let Some(renewal) = console::AcmeRenewal::prepare(dir, web.acme.as_ref(), web.url.as_deref())? {
            web.tls = Some(renewal.files());
            tasks.spawn(renewal.run(store.clone(), jobs::ServerJobKey::of(&authority), stop.clone()));
        }
        let pages =
            console::start(console_listener, store.clone(), &web, options.login, link_port, stop.clone())
                .await?;
        offer_first_admin(&store, output).await?;

        let bound = ServerOptions { listen, console, ..options.clone() };
        let public_host = store.dealer().await?.public_host;
        use_public_address(&store, &bound, public_host.as_deref()).await?;
        tasks.spawn(follow_company(store.clone(), bound, public_host, stop.clone()));
        tasks.spawn(async move { ("console", pages.await) });

        spawn_background_tasks(&mut tasks, options, &authority, &store, links, &stop);
        Ok(Server { listen, console, pin: authority.pin(), tasks, store, stop, _lock: lock })
    }

    /// The bound address at which sites' clusters connect.
    pub fn listen(&self) -> SocketAddr {
        self.listen
    }

    /// The bound address of the console.
    pub fn console(&self) -> SocketAddr {
        self.console
    }

    /// `sha256:<hex>` of the CA certificate.
    pub fn pin(&self) -> &str {
        &self.pin
    }

    /// The database, for tests that look into it.
    pub fn store(&self) -> &AdminStore {
        &self.store
    }

    /// Runs until the stop token is cancelled or a task ends, and then stops the other tasks.
    ///
    /// # Errors
    /// The error of the task that ended first, if it failed.
    pub async fn wait(mut self) -> anyhow::Result<()> {
        let mut outcome = Ok(());
        if let Some(ended) = self.tasks.join_next().await {
            outcome = task_result(ended);
        }

        self.stop.cancel();
        let join_rest = async {
            while let Some(ended) = self.tasks.join_next().await {
                if let Err(error) = task_result(ended) {
                    tracing::debug!(
                        error = format!("{error:#}"),
                        "a task ended with an error during shutdown"
                    );
                }
            }
        };
        if tokio::time::timeout(STOP_TIMEOUT, join_rest).await.is_err() {
            tracing::warn!(
                "some connections or tasks did not end in time: stopping anyway. Sites resend the readings \
                 that were not stored"
            );
        }

        self.store.close().await;
        outcome
    }
}

/// Prints the link that creates the first admin, if there is no admin. The link is a secret, so it is not logged.
async fn offer_first_admin(store: &AdminStore, output: impl io::Write) -> anyhow::Result<()> {
    let Some(setup) = store.create_setup_link(clock::now()).await? else { return Ok(()) };
    let url = store.console_url().await?;

    let intro = "there is no admin yet; this link creates one, once and within a day";
    print_line(output, &format!("{intro}: {url}{}", setup.path));
    tracing::warn!("there is no admin: open the link on standard output, or run `quire-admin user add`");
    Ok(())
}

/// Opens and migrates the database, and cleans up what an earlier run left. The caller has locked the data directory.
async fn open_store(options: &ServerOptions, authority: &AdminCa) -> anyhow::Result<AdminStore> {
    let dir = &options.data_dir;
    let database = options.database.as_ref();

    data_dir::check_no_data_is_left_behind(dir, database).await?;
    let marker = dir.join(EXTERNAL_DATABASE_MARKER);
    if database.is_some() {
        std::fs::write(&marker, "").context("mark the data directory as using PostgreSQL")?;
    } else if marker.exists() && dir.join(data_dir::SQLITE_FILE).exists() {
        std::fs::remove_file(&marker).context("mark the data directory as using SQLite")?;
    }
    check_database_location(dir, database)?;

    if !options.backups.skips_upgrade {
        backup::back_up_before_migration(dir, database).await?;
    }
    let opened = AdminStore::open(dir, database).await;
    let store = opened.with_context(|| format!("open the database of {}", dir.display()))?;
    store.check_authority(&authority.pin()).await?;

    let zone = options.time_zone.clone().unwrap_or_else(|| store.zone());
    set_time_zone(&store, &zone).await.context("store the time zone")?;
    store.clear_links().await.context("clear the list of connected sites")?;
    clear_bundle_parts(&store);
    prepare_job_encryption(&store, &jobs::ServerJobKey::of(authority))
        .await
        .context("encrypt waiting jobs")?;
    store.encrypt_totp_secrets().await.context("encrypt TOTP secrets")?;
    Ok(store)
}

/// Starts the gRPC server at which sites enrol and open their links.
fn spawn_link_server(
    tasks: &mut ServerTasks,
    tcp_listener: TcpListener,
    tls_config: Arc<rustls::ServerConfig>,
    authority: &Arc<AdminCa>,
    store: &AdminStore,
    links: &Arc<LinkRegistry>,
    stop: &CancellationToken,
) {
    let limited = LimitedListener::new(tcp_listener, listener::MAX_UNAUTHENTICATED_CONNECTIONS);
    let incoming = listener::incoming(limited, tls_config, stop.clone());
    let enrollment = EnrollmentService::new(Arc::clone(authority), store.clone());

    let serving = tonic::transport::Server::builder()
        .http2_keepalive_interval(Some(KEEP_ALIVE))
        .http2_keepalive_timeout(Some(KEEP_ALIVE_TIMEOUT))
        .max_concurrent_streams(STREAMS_PER_CONNECTION)
        .add_service(
            EnrollmentServer::new(enrollment).max_decoding_message_size(enroll::MAX_ENROLL_MESSAGE_BYTES),
        )
        .add_service(
            LinkServer::new(LinkService(Arc::clone(links)))
                .accept_compressed(CompressionEncoding::Zstd)
                .max_decoding_message_size(MAX_LINK_MESSAGE_BYTES),
        )
        .serve_with_incoming_shutdown(incoming, stop.clone().cancelled_owned());
    tasks.spawn(async move { ("link", serving.await.context("serve the sites' connections")) });
}

/// Starts the tasks that have no listener.
fn spawn_background_tasks(
    tasks: &mut ServerTasks,
    options: &ServerOptions,
    authority: &AdminCa,
    store: &AdminStore,
    links: Arc<LinkRegistry>,
    stop: &CancellationToken,
) {
    let signalled = Arc::clone(&links);
    tasks.spawn(signal::listen(store.clone(), move |site| signalled.wake_site(site), stop.clone()));
    tasks.spawn(poll_database(store.clone(), links, stop.clone()));

    tasks.spawn(bills::run_finalizing(store.clone(), stop.clone()));
    tasks.spawn(run_maintenance(store.clone(), stop.clone()));
    tasks.spawn(quire_admin::siem_log::run(store.clone(), options.data_dir.clone(), stop.clone()));
    tasks.spawn(watch_disk(options.data_dir.clone(), stop.clone()));
    tasks.spawn(backup::schedule::run(
        store.clone(),
        options.database.clone(),
        options.backups.clone(),
        stop.clone(),
    ));
    tasks.spawn(quire_admin::releases::rollout::run(store.clone(), stop.clone()));
    tasks.spawn(quire_admin::sites::billing_hold::run(store.clone(), stop.clone()));
    tasks.spawn(alerts::run(store.clone(), stop.clone()));
    tasks.spawn(supplies::run_refresh(store.clone(), stop.clone()));
    tasks.spawn(sender::run(
        store.clone(),
        jobs::ServerJobKey::of(authority),
        options.feed_dir.clone(),
        stop.clone(),
    ));
    tasks.spawn(statement_mails::task::run(
        store.clone(),
        jobs::ServerJobKey::of(authority),
        console::statement_file,
        stop.clone(),
    ));
    tasks.spawn(privacy::run_forgetting(store.clone(), stop.clone()));
}

/// Serves until `stop`, and prints the first admin's link if there is no admin.
///
/// # Errors
/// As [`Server::start`] and [`Server::wait`].
pub async fn run(options: &ServerOptions, stop: CancellationToken) -> anyhow::Result<()> {
    raise_file_limit();
    let server = Server::start_with_output(options, stop, io::stdout()).await?;
    tracing::info!(listen = %server.listen(), console = %server.console(), pin = server.pin(), "serving");
    server.wait().await
}

/// Raises the soft limit on open files, often 1,024, to the hard limit: each connected site takes one.
fn raise_file_limit() {
    let limits = getrlimit(Resource::RLIMIT_NOFILE);
    if let Err(error) = limits.and_then(|(_, hard)| setrlimit(Resource::RLIMIT_NOFILE, hard, hard)) {
        tracing::warn!(%error, "cannot raise the limit on open files: for many sites, set `ulimit -n 65536`");
    }
}

fn task_result(
    ended: Result<(&'static str, anyhow::Result<()>), tokio::task::JoinError>,
) -> anyhow::Result<()> {
    let (name, result) = ended.context("the Web Admin stops because one of its tasks crashed")?;
    result.with_context(|| format!("the Web Admin stops because of an error in its task {name}"))
}

async fn bind(address: SocketAddr) -> anyhow::Result<TcpListener> {
    TcpListener::bind(address).await.with_context(|| {
        format!("listen on {address} (`ss -ltnp` shows who has the port; --listen and --console name others)")
    })
}

/// How far the database had advanced at one poll.
#[derive(Clone, Default)]
struct CommitPosition {
    /// Changes with every commit.
    marker: String,
    /// The key of the latest audit entry, which changes with every action of a user.
    last_audit_key: Option<i64>,
}

/// Detects commits, by any process, for which streams and live pages have not been woken yet.
#[derive(Default)]
struct CommitWatch {
    connection: Option<sqlx::AnyConnection>,
    /// The position at the last poll.
    polled: CommitPosition,
    /// The position at the last wake-up.
    acknowledged: CommitPosition,
    woken_at: Option<tokio::time::Instant>,
}

impl CommitWatch {
    /// Polls the database. A wake-up is due at once after a user's action, and at most every
    /// [`ROUTINE_WAKE_INTERVAL`] after other commits.
    async fn is_wake_due(&mut self, store: &AdminStore) -> Result<bool, AdminStoreError> {
        let marker = store.change_marker(&mut self.connection).await?;
        if marker != self.polled.marker {
            let last_audit_key = store.last_audit_key().await?;
            self.polled = CommitPosition { marker, last_audit_key };
        }

        let has_user_action = self.polled.last_audit_key != self.acknowledged.last_audit_key;
        let has_commit = self.polled.marker != self.acknowledged.marker;
        let is_routine_due = self.woken_at.is_none_or(|at| at.elapsed() >= ROUTINE_WAKE_INTERVAL);
        Ok(has_user_action || (has_commit && is_routine_due))
    }

    fn acknowledge(&mut self) {
        self.acknowledged.clone_from(&self.polled);
        self.woken_at = Some(tokio::time::Instant::now());
    }
}

/// Polls for writes of other processes (the command line, another server), and wakes streams and live pages.
/// While the database is unreachable it keeps trying; streams that need it end, and their sites retry.
async fn poll_database(
    store: AdminStore,
    links: Arc<LinkRegistry>,
    stop: CancellationToken,
) -> (&'static str, anyhow::Result<()>) {
    let poll_loop = async {
        let mut watch = CommitWatch::default();
        let mut is_unreachable = false;
        loop {
            let poll = async {
                if watch.is_wake_due(&store).await? {
                    links.wake().await?;
                    store.notify_changed();
                    watch.acknowledge();
                }
                Ok::<_, AdminStoreError>(())
            };
            // A database server that vanished without closing the connection never answers.
            let result = tokio::time::timeout(QUICK_QUERY_TIMEOUT, poll).await;
            let result = result.unwrap_or_else(|elapsed| Err(sqlx::Error::Io(elapsed.into()).into()));

            match &result {
                Ok(()) if is_unreachable => tracing::info!("the database is back"),
                Err(error) if !is_unreachable => {
                    tracing::error!(%error, "the database is unavailable: sites keep their readings until it is back")
                }
                Ok(()) | Err(_) => {}
            }
            is_unreachable = result.is_err();

            tokio::time::sleep(DATABASE_POLL_INTERVAL).await;
        }
    };

    stop.run_until_cancelled(poll_loop).await;
    ("watch", Ok(()))
}

/// Records the address at which new sites connect: the option, else the stored address, else the listener's. If the
/// console has no URL or specific address of its own, links in mail use the stored host.
async fn use_public_address(
    store: &AdminStore,
    options: &ServerOptions,
    stored: Option<&str>,
) -> anyhow::Result<()> {
    let stored: Option<connect_string::PublicAddress> = stored.and_then(|address| address.parse().ok());
    connect_string::record_address(
        &store.dir,
        options.public_address.as_ref().or(stored.as_ref()),
        options.listen,
    )?;

    let needs_console_url = options.web.url.is_none() && options.console.ip().is_unspecified();
    if needs_console_url && let Some(address) = stored {
        let scheme = if options.web.tls.is_some() { "https" } else { "http" };
        let url = format!("{scheme}://{}:{}", address.host_and_port().0, options.console.port());
        store.set_console_url(&url).await?;
    }
    Ok(())
}

/// Applies the time zone and the public address that an admin saves, through this server or another.
async fn follow_company(
    store: AdminStore,
    options: ServerOptions,
    mut public_host: Option<String>,
    stop: CancellationToken,
) -> (&'static str, anyhow::Result<()>) {
    let follow_loop = async {
        loop {
            tokio::time::sleep(COMPANY_POLL_INTERVAL).await;
            let apply = async {
                store.reload_zone().await?;
                let stored = store.dealer().await?.public_host;
                if stored != public_host {
                    use_public_address(&store, &options, stored.as_deref()).await?;
                    public_host = stored;
                }
                anyhow::Ok(())
            };
            // `poll_database` and `watch_disk` report the causes.
            if let Err(error) = apply.await {
                tracing::debug!(%error, "cannot apply the company's settings");
            }
        }
    };

    stop.run_until_cancelled(follow_loop).await;
    ("company", Ok(()))
}

/// Thins out old readings to save disk space. It can be cancelled at any point: each step is a transaction.
async fn run_maintenance(store: AdminStore, stop: CancellationToken) -> (&'static str, anyhow::Result<()>) {
    let thin_out_loop = async {
        loop {
            let has_more = compact(&store, clock::now()).await.unwrap_or_else(|error| {
                tracing::warn!(%error, "cannot delete surplus old readings: trying again in a minute");
                false
            });
            tokio::time::sleep(if has_more { THIN_OUT_PAUSE } else { THIN_OUT_INTERVAL }).await;
        }
    };

    stop.run_until_cancelled(thin_out_loop).await;
    ("history", Ok(()))
}

/// Logs when the data directory's disk becomes nearly full, and when it has space again.
async fn watch_disk(dir: PathBuf, stop: CancellationToken) -> (&'static str, anyhow::Result<()>) {
    let watch_loop = async {
        let mut was_low = false;
        loop {
            if let Some(disk) = DataDiskSpace::of(&dir).filter(|disk| disk.is_low() != was_low) {
                was_low = disk.is_low();
                let dir = dir.display();
                let free_mb = disk.free_bytes >> 20;
                if was_low {
                    tracing::warn!(
                        %dir,
                        free_mb,
                        "the data directory's disk is nearly full: free some space, or backups to it will \
                         stop"
                    );
                } else {
                    tracing::info!(%dir, free_mb, "the disk has space again");
                }
            }
            tokio::time::sleep(DISK_CHECK_INTERVAL).await;
        }
    };

    stop.run_until_cancelled(watch_loop).await;
    ("disk", Ok(()))
}
