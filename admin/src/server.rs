//! The running server: its listeners and its background tasks.

use std::fs::File;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use jiff::tz::TimeZone;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use quire_proto::upstream::enrollment_server::EnrollmentServer;
use quire_proto::upstream::link_server::LinkServer;
use quire_web::LimitedListener;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tonic::codec::CompressionEncoding;

use crate::authority::{AdminCa, write_private};
use crate::backup::{self, BackupSchedule};
use crate::billing::bills;
use crate::billing::schedule::set_time_zone;
use crate::bundles::clear_bundle_parts;
use crate::console;
use crate::data_dir::{self, DataDiskSpace, EXTERNAL_DATABASE_MARKER, check_database_location, lock};
use crate::database::{AdminStoreError, DatabaseUrl, QUICK_QUERY_TIMEOUT};
use crate::delivery::sender;
use crate::intake::compact;
use crate::jobs::{self, prepare_job_encryption, signal};
use crate::link::enroll::{self, EnrollmentService};
use crate::link::{LinkRegistry, LinkService, MAX_LINK_MESSAGE_BYTES, connect_string, listener};
use crate::store::AdminStore;
use crate::{alerts, clock, privacy, supplies};

/// A link whose other end vanished (a suspended VM) is gone after 25 seconds: on a thin line, a site's answer waits behind its batches.
const KEEP_ALIVE: Duration = Duration::from_secs(10);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(15);
/// How soon what a user did in another process, such as a revocation, reaches streams and live pages. A poll is one short query.
const DATABASE_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The same for other commits, most of which are readings and check-ins.
const ROUTINE_WAKE_INTERVAL: Duration = Duration::from_secs(2);
/// Old readings are thinned out in pieces, and others write in between.
const THIN_OUT_PAUSE: Duration = Duration::from_millis(100);
/// How often to check whether more readings have become old enough to thin out.
const THIN_OUT_INTERVAL: Duration = Duration::from_secs(60);
const COMPANY_POLL_INTERVAL: Duration = Duration::from_secs(1);
const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// A connection has one link or one call of enrolment, and room for the next.
const STREAMS_PER_CONNECTION: u32 = 2;
/// How long streams may take to end after a signal.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Configuration of a [`Server`].
#[derive(Clone, Debug)]
pub struct ServerOptions {
    /// Where the keys and the bundles are, and the database unless it is elsewhere.
    pub data_dir: PathBuf,
    /// A PostgreSQL server.
    pub database: Option<DatabaseUrl>,
    /// For clusters.
    pub listen: SocketAddr,
    /// Where sites reach `listen` from outside; it goes into connection strings.
    pub public_address: Option<connect_string::PublicAddress>,
    /// For people.
    pub console: SocketAddr,
    /// Whether these need a token on a loopback address, too.
    pub login: bool,
    /// The console's URL and certificate.
    pub web: console::ConsoleOptions,
    /// The billing time zone to store; `None` keeps the stored one.
    pub time_zone: Option<TimeZone>,
    /// The backups that it makes by itself.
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
    tasks: JoinSet<(&'static str, anyhow::Result<()>)>,
    store: AdminStore,
    stop: CancellationToken,
    _lock: File,
}

impl Server {
    /// Binds, starts every long-lived task by name, and returns.
    ///
    /// # Errors
    /// When the data directory is in use or damaged, or an address cannot be bound.
    pub async fn start(options: &ServerOptions, stop: CancellationToken) -> anyhow::Result<Self> {
        let dir = &options.data_dir;
        let authority = Arc::new(AdminCa::open(dir, clock::now())?);
        let lock = lock(dir).await?;
        data_dir::check_no_data_is_left_behind(dir, options.database.as_ref()).await?;
        let marker = dir.join(EXTERNAL_DATABASE_MARKER);
        if options.database.is_some() {
            std::fs::write(&marker, "").context("note that the database is elsewhere")?;
        } else if marker.exists() && dir.join(data_dir::SQLITE_FILE).exists() {
            std::fs::remove_file(&marker).context("note that the database is SQLite again")?;
        }
        check_database_location(dir, options.database.as_ref())?;
        if !options.backups.skips_upgrade {
            backup::back_up_before_migration(dir, options.database.as_ref()).await?;
        }
        let opened = AdminStore::open(dir, options.database.as_ref()).await;
        let store = opened.with_context(|| format!("open the database of {}", dir.display()))?;
        store.check_authority(&authority.pin()).await?;
        let zone = options.time_zone.clone().unwrap_or_else(|| store.zone());
        set_time_zone(&store, &zone).await.context("store the time zone")?;
        store.clear_links().await.context("forget old links")?;
        clear_bundle_parts(&store);
        prepare_job_encryption(&store, &jobs::ServerJobKey::of(&authority))
            .await
            .context("encrypt waiting jobs")?;
        store.encrypt_totp_secrets().await.context("encrypt TOTP secrets")?;
        let config = authority.server_config(dir, clock::now())?;
        let listener = bind(options.listen).await?;
        let links = Arc::new(LinkRegistry::new(Arc::clone(&authority), store.clone(), stop.clone()));
        let console_listener = bind(options.console).await?;
        let (listen, console) = (listener.local_addr()?, console_listener.local_addr()?);
        write_private(&dir.join(data_dir::SETTINGS_FILE), &options.settings)?;
        // Before the first counter counts.
        if console::recorder().is_none() {
            tracing::warn!("another recorder of metrics is installed: /metrics stays empty");
        }
        let mut tasks = JoinSet::new();
        let entrance = LimitedListener::new(listener, listener::MAX_UNAUTHENTICATED_CONNECTIONS);
        let incoming = listener::incoming(entrance, config, stop.clone());
        let enrollment = EnrollmentService::new(Arc::clone(&authority), store.clone());
        let serving = tonic::transport::Server::builder()
            .http2_keepalive_interval(Some(KEEP_ALIVE))
            .http2_keepalive_timeout(Some(KEEP_ALIVE_TIMEOUT))
            .max_concurrent_streams(STREAMS_PER_CONNECTION)
            .add_service(
                EnrollmentServer::new(enrollment).max_decoding_message_size(enroll::MAX_ENROLL_MESSAGE_BYTES),
            )
            .add_service(
                LinkServer::new(LinkService(Arc::clone(&links)))
                    .accept_compressed(CompressionEncoding::Zstd)
                    .max_decoding_message_size(MAX_LINK_MESSAGE_BYTES),
            )
            .serve_with_incoming_shutdown(incoming, stop.clone().cancelled_owned());
        tasks.spawn(async move { ("link", serving.await.context("serve the link")) });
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
        let bound = ServerOptions { listen, console, ..options.clone() };
        let public_host = store.dealer().await?.public_host;
        use_public_address(&store, &bound, public_host.as_deref()).await?;
        tasks.spawn(follow_company(store.clone(), bound, public_host, stop.clone()));
        tasks.spawn(async move { ("console", pages.await) });
        let signalled = Arc::clone(&links);
        tasks.spawn(signal::listen(store.clone(), move |site| signalled.wake_site(site), stop.clone()));
        tasks.spawn(poll_database(store.clone(), links, stop.clone()));
        tasks.spawn(bills::run_finalizing(store.clone(), stop.clone()));
        tasks.spawn(run_maintenance(store.clone(), stop.clone()));
        tasks.spawn(watch_disk(dir.clone(), stop.clone()));
        let (database, backups) = (options.database.clone(), options.backups.clone());
        tasks.spawn(backup::schedule::run(store.clone(), database, backups, stop.clone()));
        tasks.spawn(crate::releases::rollout::run(store.clone(), stop.clone()));
        tasks.spawn(crate::sites::billing_hold::run(store.clone(), stop.clone()));
        tasks.spawn(alerts::run(store.clone(), stop.clone()));
        tasks.spawn(supplies::run_refresh(store.clone(), stop.clone()));
        tasks.spawn(sender::run(
            store.clone(),
            jobs::ServerJobKey::of(&authority),
            options.feed_dir.clone(),
            stop.clone(),
        ));
        tasks.spawn(privacy::run_forgetting(store.clone(), stop.clone()));
        Ok(Server { listen, console, pin: authority.pin(), tasks, store, stop, _lock: lock })
    }

    /// Where clusters reach it.
    pub fn listen(&self) -> SocketAddr {
        self.listen
    }

    /// Where people reach it.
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

    /// Runs until the stop token is cancelled or a task fails; then ends the others.
    ///
    /// # Errors
    /// Of the first task that failed.
    pub async fn wait(mut self) -> anyhow::Result<()> {
        let mut outcome = Ok(());
        if let Some(ended) = self.tasks.join_next().await {
            outcome = flatten(ended);
        }
        self.stop.cancel();
        let rest = async {
            while let Some(ended) = self.tasks.join_next().await {
                if let Err(error) = flatten(ended) {
                    tracing::debug!(error = format!("{error:#}"), "while stopping");
                }
            }
        };
        if tokio::time::timeout(STOP_TIMEOUT, rest).await.is_err() {
            tracing::warn!("not every connection ended in time");
        }
        self.store.close().await;
        outcome
    }
}

/// Serves until `stop`.
///
/// # Errors
/// As [`Server::start`] and [`Server::wait`].
pub async fn run(options: &ServerOptions, stop: CancellationToken) -> anyhow::Result<()> {
    raise_file_limit();
    let server = Server::start(options, stop).await?;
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

fn flatten(ended: Result<(&'static str, anyhow::Result<()>), tokio::task::JoinError>) -> anyhow::Result<()> {
    let (name, result) = ended.context("run a task")?;
    result.with_context(|| format!("task {name}"))
}

async fn bind(address: SocketAddr) -> anyhow::Result<TcpListener> {
    TcpListener::bind(address).await.with_context(|| {
        format!("listen on {address} (`ss -ltnp` shows who has the port; --listen and --console name others)")
    })
}

/// The commits of all processes that streams and live pages have not been told of.
#[derive(Default)]
struct CommitWatch {
    connection: Option<sqlx::AnyConnection>,
    /// The change marker at the last poll, and the latest entry of the audit log.
    polled: (String, Option<i64>),
    acknowledged: (String, Option<i64>),
    woken: Option<tokio::time::Instant>,
}

impl CommitWatch {
    async fn has_news(&mut self, store: &AdminStore) -> Result<bool, AdminStoreError> {
        let marker = store.change_marker(&mut self.connection).await?;
        if marker != self.polled.0 {
            let audited = sqlx::query_scalar("SELECT max(key) FROM audit").fetch_one(&store.streams).await?;
            self.polled = (marker, audited);
        }

        let is_due = self.woken.is_none_or(|woken| woken.elapsed() >= ROUTINE_WAKE_INTERVAL);
        Ok(self.polled.1 != self.acknowledged.1 || (is_due && self.polled.0 != self.acknowledged.0))
    }

    fn acknowledge(&mut self) {
        self.acknowledged.clone_from(&self.polled);
        self.woken = Some(tokio::time::Instant::now());
    }
}

/// Polls for writes of other processes (the command line, another server), and wakes streams and live pages.
/// While the database is unreachable it keeps trying; streams that need it end, and their sites retry.
async fn poll_database(
    store: AdminStore,
    links: Arc<LinkRegistry>,
    stop: CancellationToken,
) -> (&'static str, anyhow::Result<()>) {
    let watching = async {
        let mut watch = CommitWatch::default();
        let mut away = false;
        loop {
            let looked = async {
                if watch.has_news(&store).await? {
                    links.wake().await?;
                    store.notify_changed();
                    watch.acknowledge();
                }
                Ok::<_, AdminStoreError>(())
            };
            // A server that vanished without a word never answers.
            let looked = tokio::time::timeout(QUICK_QUERY_TIMEOUT, looked).await;
            let looked = looked.unwrap_or_else(|late| Err(sqlx::Error::Io(late.into()).into()));
            match &looked {
                Ok(()) if away => tracing::info!("the database is back"),
                Err(error) if !away => {
                    tracing::error!(%error, "the database is away: trying until it is back")
                }
                Ok(()) | Err(_) => {}
            }
            away = looked.is_err();
            tokio::time::sleep(DATABASE_POLL_INTERVAL).await;
        }
    };
    stop.run_until_cancelled(watching).await;
    ("watch", Ok(()))
}

/// Records where new sites connect: the option, else the stored address, else the listener's. A console without a URL or
/// address of its own gets the stored host for links in mail.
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
    if let Some(address) =
        stored.filter(|_| options.web.url.is_none() && options.console.ip().is_unspecified())
    {
        let scheme = if options.web.tls.is_some() { "https" } else { "http" };
        store
            .set_console_url(&format!("{scheme}://{}:{}", address.host_and_port().0, options.console.port()))
            .await?;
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
    let following = async {
        loop {
            tokio::time::sleep(COMPANY_POLL_INTERVAL).await;
            let applied = async {
                store.reload_zone().await?;
                let stored = store.dealer().await?.public_host;
                if stored != public_host {
                    use_public_address(&store, &options, stored.as_deref()).await?;
                    public_host = stored;
                }
                anyhow::Ok(())
            };
            // `poll_database` and `watch_disk` report the causes.
            if let Err(error) = applied.await {
                tracing::debug!(%error, "cannot apply the company's settings");
            }
        }
    };
    stop.run_until_cancelled(following).await;
    ("company", Ok(()))
}

/// Thins out old readings to save disk space. It can be
/// cancelled at any point: each step is a transaction.
async fn run_maintenance(store: AdminStore, stop: CancellationToken) -> (&'static str, anyhow::Result<()>) {
    let thinning = async {
        loop {
            let more = compact(&store, clock::now()).await.unwrap_or_else(|error| {
                tracing::warn!(%error, "old readings cannot be thinned out: trying again in a minute");
                false
            });
            tokio::time::sleep(if more { THIN_OUT_PAUSE } else { THIN_OUT_INTERVAL }).await;
        }
    };
    stop.run_until_cancelled(thinning).await;
    ("history", Ok(()))
}

/// Logs when the data directory's disk becomes nearly full, and when it has space again.
async fn watch_disk(dir: PathBuf, stop: CancellationToken) -> (&'static str, anyhow::Result<()>) {
    let watching = async {
        let mut was_low = false;
        loop {
            if let Some(disk) = DataDiskSpace::of(&dir).filter(|disk| disk.is_low() != was_low) {
                was_low = disk.is_low();
                let (dir, free_mb) = (dir.display(), disk.free_bytes >> 20);
                match was_low {
                    true => tracing::warn!(%dir, free_mb, "the disk is nearly full: free some space"),
                    false => tracing::info!(%dir, free_mb, "the disk has space again"),
                }
            }
            tokio::time::sleep(DISK_CHECK_INTERVAL).await;
        }
    };
    stop.run_until_cancelled(watching).await;
    ("disk", Ok(()))
}
