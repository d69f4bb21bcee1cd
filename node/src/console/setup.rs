//! The set-up page of a node that belongs to no cluster yet.
//!
//! It runs on the console's port until the admin has created or joined a cluster. Every request must carry the code
//! of the set-up link, which works until that has succeeded once. The admin's browser then has a session, and the
//! console takes over the listening socket. `socket` offers the same to the command line.
//!
//! Invariant: the link never passes through the log, because support bundles contain the log.

pub(super) mod join_line;
pub(super) mod socket;
pub(super) mod waiting;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use askama::Template;
use axum::extract::{DefaultBodyLimit, Form, Query, State};
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse, Redirect, Response};
use axum::{Router, middleware};
use quire_cluster::{
    Cluster, DataDir, OpenError, StartOptions, clock, default_name, detect_address, holds_node,
    write_file_atomically,
};
use quire_web::manual::help;
use quire_web::routing::{get, post};
use quire_web::{FormError, LimitedListener, MAX_CONSOLE_CONNECTIONS};
use serde::Deserialize;
use tokio::net::TcpListener;
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

use self::join_line::JoinLine;
use self::socket::{ClusterChoice, SETUP_SOCKET};
use super::control_socket::ControlListener;
use super::guard::sessions::{self, ConsoleSessions};
use super::guard::{self, TokenRole};
use super::pages::{self, render_form, render_page, sentence};

/// The file in the data directory that holds the link while the node waits.
pub(crate) const SETUP_LINK_FILE: &str = "setup-link";

/// How long open connections may delay the start of the node.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// A set-up page that is bound to its port, but does not serve yet.
pub(crate) struct SetupServer {
    listener: std::net::TcpListener,
    socket: ControlListener,
    link: String,
    state: Arc<SetupState>,
    _files: SetupFiles,
}

/// Removes the link's file and the socket from this data directory when it is dropped.
struct SetupFiles(PathBuf);

struct SetupState {
    /// The options of the command line, which the form's fields override.
    start: StartOptions,
    code_sha256: String,
    /// Locked during an attempt, so a form that is sent twice sets the node up once.
    progress: Mutex<Progress>,
    finished: CancellationToken,
}

#[derive(Default)]
struct Progress {
    /// Keeps other processes out of the data directory between attempts.
    directory: Option<DataDir>,
    /// The cluster, or an error after which no other attempt is possible.
    outcome: Option<Result<Cluster, OpenError>>,
    /// The `Set-Cookie` value of the admin's session.
    cookie: Option<String>,
}

impl Progress {
    /// Releases the data directory, and creates or joins the cluster in it.
    async fn start_node(
        &mut self,
        start: StartOptions,
        cluster: &ClusterChoice,
    ) -> Result<Cluster, OpenError> {
        self.directory = None;
        match cluster {
            ClusterChoice::New(name) => Cluster::init(start, name.trim()).await,
            ClusterChoice::Existing(line) => Cluster::join(start, &line.member, &line.token).await,
        }
    }
}

impl SetupState {
    /// Ends the set-up. If the attempt failed before it wrote a node, it instead locks the data directory again for
    /// another attempt.
    fn conclude(&self, progress: &mut Progress, started: Result<Cluster, OpenError>) {
        if started.is_err() && !holds_node(&self.start.data_dir) {
            progress.directory = DataDir::lock(&self.start.data_dir, true).ok();
        } else {
            progress.outcome = Some(started);
            self.finished.cancel();
        }
    }
}

impl SetupServer {
    /// Locks the data directory, binds the console's port, and writes the link to [`SETUP_LINK_FILE`].
    pub(crate) async fn bind(start: StartOptions, console: SocketAddr) -> anyhow::Result<SetupServer> {
        let directory = DataDir::lock(&start.data_dir, true)?;
        let listener = super::listen(console).await?.into_std().context("take the console's socket")?;
        let bound = listener.local_addr().context("find the console's address")?;
        let socket = ControlListener::bind(&start.data_dir.join(SETUP_SOCKET))?;

        let advertised = start.advertise.clone().or_else(|| detect_address(bound.port()).ok());
        let code = sessions::random_secret()?;
        let link =
            format!("{}/setup?code={code}", sessions::console_url(bound, &advertised.unwrap_or_default()));
        write_file_atomically(&start.data_dir, SETUP_LINK_FILE, format!("{link}\n").as_bytes())
            .with_context(|| format!("write {}", start.data_dir.join(SETUP_LINK_FILE).display()))?;
        let files = SetupFiles(start.data_dir.clone());

        let state = SetupState {
            start,
            code_sha256: sessions::hash(&code),
            progress: Mutex::new(Progress { directory: Some(directory), ..Progress::default() }),
            finished: CancellationToken::new(),
        };
        Ok(SetupServer { listener, socket, link, state: Arc::new(state), _files: files })
    }

    pub(crate) fn link(&self) -> &str {
        &self.link
    }

    /// Serves the page until the node is a member of a cluster. Returns the socket for the console, too: browsers
    /// that connect meanwhile wait in its backlog.
    ///
    /// # Errors
    /// When the node was written to the data directory, but does not start.
    pub(crate) async fn run(self) -> anyhow::Result<(Cluster, TcpListener)> {
        let share = || {
            self.listener.try_clone().and_then(TcpListener::from_std).context("share the console's socket")
        };

        let finished = self.state.finished.clone();
        let listener = LimitedListener::new(share()?, MAX_CONSOLE_CONNECTIONS);
        let serving = quire_web::serve(listener, router(Arc::clone(&self.state)), finished.clone());
        let commands = axum::serve(self.socket, socket::router(Arc::clone(&self.state)))
            .with_graceful_shutdown(finished.clone().cancelled_owned());
        let serving = futures::future::join(serving, commands.into_future());

        let shutdown_timeout = async {
            finished.cancelled().await;
            tokio::time::sleep(SHUTDOWN_TIMEOUT).await;
        };
        tokio::select! {
            ((), served) = serving => served.context("serve the set-up page")?,
            () = shutdown_timeout => {}
        }

        let outcome = self.state.progress.lock().await.outcome.take();
        Ok((outcome.context("the set-up page ended early")??, share()?))
    }
}

impl Drop for SetupFiles {
    fn drop(&mut self) {
        remove_setup_link(&self.0);
    }
}

/// Removes the link's file and the socket. Errors are ignored, because neither works any longer.
pub(crate) fn remove_setup_link(data_dir: &Path) {
    let _ = std::fs::remove_file(data_dir.join(SETUP_LINK_FILE));
    let _ = std::fs::remove_file(data_dir.join(SETUP_SOCKET));
}

fn router(state: Arc<SetupState>) -> Router {
    Router::new()
        .route("/setup", get(show).merge(post(submit)))
        .route("/livez", get(|| async { "ok\n" }))
        .route("/readyz", get(|| async { (StatusCode::SERVICE_UNAVAILABLE, "not set up\n") }))
        .merge(pages::asset_routes())
        .fallback(other_path)
        .layer(DefaultBodyLimit::max(pages::MAX_FORM_BYTES))
        .layer(middleware::from_fn(quire_web::notice::show))
        .layer(middleware::from_fn_with_state(help::SETUP_TOPICS, help::link))
        .layer(middleware::from_fn(quire_web::csrf::reject_cross_site))
        .layer(middleware::map_response(pages::add_security_headers))
        .with_state(state)
}

/// The fields of the page, and the parameters of its link.
#[derive(Clone, Default, Deserialize)]
#[serde(default)]
struct SetupForm {
    code: String,
    /// `join`, or anything else for a new cluster.
    mode: String,
    cluster: String,
    line: String,
    name: String,
    zone: String,
    advertise: String,
    person: String,
}

impl SetupForm {
    fn joins(&self) -> bool {
        self.mode == "join"
    }
}

#[derive(Template)]
#[template(path = "setup.html")]
struct SetupPage {
    fields: SetupForm,
    error: String,
}

#[derive(Template)]
#[template(path = "setup_link.html")]
struct LinkNeededPage {
    wrong_code: bool,
}

fn wrong_code() -> Response {
    (StatusCode::FORBIDDEN, render_page(&LinkNeededPage { wrong_code: true })).into_response()
}

async fn other_path(State(state): State<Arc<SetupState>>, uri: Uri) -> Response {
    if state.finished.is_cancelled() && !uri.path().starts_with("//") {
        // The set-up is over. Close this connection, so that the browser's next one reaches the console.
        return ([(header::CONNECTION, "close")], Redirect::temporary(uri.path())).into_response();
    }
    (StatusCode::SERVICE_UNAVAILABLE, render_page(&LinkNeededPage { wrong_code: false })).into_response()
}

async fn show(State(state): State<Arc<SetupState>>, Query(link): Query<SetupForm>) -> Response {
    if sessions::hash(&link.code) != state.code_sha256 {
        return wrong_code();
    }

    let start = &state.start;
    let fields = SetupForm {
        code: link.code,
        mode: link.mode,
        name: start.name.clone().unwrap_or_else(default_name),
        zone: start.zone.clone().unwrap_or_default(),
        advertise: start.advertise.clone().unwrap_or_default(),
        ..SetupForm::default()
    };
    render_page(&SetupPage { fields, error: String::new() })
}

async fn submit(
    State(state): State<Arc<SetupState>>,
    headers: HeaderMap,
    Form(fields): Form<SetupForm>,
) -> Response {
    if sessions::hash(&fields.code) != state.code_sha256 {
        return wrong_code();
    }

    let proto = guard::header_text(&headers, "x-forwarded-proto").map(str::to_owned);
    // This runs in its own task, so that a browser that disconnects cannot leave the data directory half written.
    let attempted = tokio::spawn(attempt(state, fields.clone(), proto)).await;
    match attempted.unwrap_or_else(|error| Err(error.to_string().into())) {
        Ok(cookie) => {
            let next = Redirect::to(if fields.joins() { "/" } else { "/start" });
            ([(header::SET_COOKIE, cookie), (header::CONNECTION, "close".to_owned())], next).into_response()
        }
        Err(error) => {
            let page = SetupPage { fields, error: error.text };
            (StatusCode::BAD_REQUEST, render_form(&page, error.field.as_deref())).into_response()
        }
    }
}

/// Creates or joins the cluster, and returns the cookie of the admin's session.
async fn attempt(
    state: Arc<SetupState>,
    fields: SetupForm,
    proto: Option<String>,
) -> Result<String, FormError> {
    let mut progress = state.progress.lock().await;
    if state.finished.is_cancelled() {
        return progress.cookie.clone().ok_or_else(|| "The set-up has ended. See the node's log.".into());
    }

    let cluster = match fields.joins() {
        true => {
            ClusterChoice::Existing(JoinLine::parse(&fields.line).map_err(|why| FormError::new("line", why))?)
        }
        false => ClusterChoice::New(fields.cluster.clone()),
    };
    let non_blank = |text: &str| Some(text.trim().to_owned()).filter(|text| !text.is_empty());
    let start = StartOptions {
        name: non_blank(&fields.name),
        zone: non_blank(&fields.zone),
        advertise: non_blank(&fields.advertise),
        ..state.start.clone()
    };

    let data_dir = &state.start.data_dir;
    let started = progress.start_node(start, &cluster).await;
    let result = match &started {
        Ok(cluster) => {
            let logins = ConsoleSessions::open(data_dir, cluster);
            let secret = logins.start(&fields.person, TokenRole::Admin, clock::now());
            secret
                .map(|secret| logins.cookie(&secret, proto.as_deref()))
                .map_err(|error| FormError::from(error.to_string()))
        }
        Err(error) => {
            Err(FormError { text: describe_open_error(error), field: wrong_field(error).map(str::to_owned) })
        }
    };

    progress.cookie = result.as_ref().ok().cloned();
    state.conclude(&mut progress, started);
    result
}

/// The field that an error is about. Some errors name only the option that the field stands for.
fn wrong_field(error: &OpenError) -> Option<&'static str> {
    let options =
        [("--init", "cluster"), ("--name", "name"), ("--zone", "zone"), ("--advertise", "advertise")];
    match error {
        OpenError::Address(why) | OpenError::Refused(why) => {
            let named = options.into_iter().find(|(option, _)| why.contains(option));
            Some(named.map_or("line", |(_, field)| field))
        }
        OpenError::Token(_) | OpenError::WrongAuthority(_) | OpenError::NoMember(..) => Some("line"),
        OpenError::NoRoute => Some("advertise"),
        _ => None,
    }
}

/// Rewords an error for the page, which has fields where the command line has options.
fn describe_open_error(error: &OpenError) -> String {
    const NEW_LINE: &str = "Get a new line from “Add a node” in the console of a cluster member.";

    match error {
        OpenError::Token(_) => "The line is cut off or mistyped. Copy all of it again.".to_owned(),
        OpenError::WrongAuthority(member) => {
            format!("Join line: {member} is not in the cluster that made this line. {NEW_LINE}")
        }
        OpenError::NoMember(member, why) => {
            format!(
                "Join line: No node answers at {member} ({why}). Check that it runs, and that firewalls allow TCP to that port."
            )
        }
        OpenError::Refused(why) if why.contains("--name") => {
            "The cluster has a node of this name already. Choose another name, or first remove that node on the cluster's page."
                .to_owned()
        }
        OpenError::Refused(why) if why.contains("token") => {
            format!("Join line: The cluster refused this node: {why}. {NEW_LINE}")
        }
        other => {
            let fields = [
                ("--init needs", "the cluster needs"),
                ("--name", "node name"),
                ("--zone", "zone"),
                ("with --advertise HOST:PORT", "under “More options”"),
                ("--advertise", "the address for other nodes"),
            ];
            let text = fields.iter().fold(other.to_string(), |text, (option, field)| text.replace(option, field));
            sentence(&text)
        }
    }
}
