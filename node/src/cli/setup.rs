//! `quire init` and `quire join`, which set up a waiting node, such as the service after its installation; and `quire
//! token create`, which prints the line for `quire join`.

use std::io::{self, IsTerminal as _, Read as _};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, bail};
use clap::Args;
use quire_cluster::{
    Cluster, DataDir, OpenError, ProblemFile, StartOptions, VoteOption, holds_node, is_data_dir_locked,
    refusal,
};
use quire_platform::advice::{AS_ADMINISTRATOR, START_SERVICE, SUDO};
use serde::de::IgnoredAny;
use tokio::time::{Instant, sleep};
use zeroize::Zeroizing;

use super::args::UsageError;
use super::output;
use super::remote::NodeClient;
use super::secret::SecretText;
use crate::console::messages::{JoinTokenOptions, JoinTokenReply};
use crate::console::objects::StatusObject;
use crate::console::{ClusterChoice, JoinLine, SetupRequest};

/// Time limit for the node's start, both before the set-up and after it.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a service that was just started may take to lock its data directory.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// More than a token and its line end, in any encoding.
const MAX_TOKEN_BYTES: u64 = 1024;

/// `quire init`.
#[derive(Debug, Args)]
pub(crate) struct InitArgs {
    /// The cluster's name, usually that of the site
    cluster: String,
    #[command(flatten)]
    node: NewNodeArgs,
}

/// `quire join`.
#[derive(Debug, Args)]
pub(crate) struct JoinArgs {
    /// A member of the cluster
    #[arg(value_name = "ADDR:PORT")]
    member: String,
    /// The token that `quire token create` printed on a member, or @FILE [default: read from standard input]
    #[arg(long)]
    token: Option<SecretText>,
    /// Vote and replicate the log, but read no devices
    #[arg(long)]
    witness: bool,
    #[command(flatten)]
    node: NewNodeArgs,
}

/// `quire rejoin`.
#[derive(Debug, Args)]
pub(crate) struct RejoinArgs {
    /// A member of the cluster
    #[arg(value_name = "ADDR:PORT")]
    member: Option<String>,
    /// The token that `quire token create` printed on a member, or @FILE [default: read from standard input]
    #[arg(long, requires = "member")]
    token: Option<SecretText>,
    /// Another name, as a clone needs
    #[arg(long, requires = "member")]
    name: Option<String>,
    /// Another address for other nodes to connect to
    #[arg(long, value_name = "ADDR:PORT", requires = "member")]
    advertise: Option<String>,
}

#[derive(Debug, Args)]
struct NewNodeArgs {
    /// The node's name, unique in the cluster [default: the host's name]
    #[arg(long)]
    name: Option<String>,
    /// The node's zone, such as its VM host, building or site [default: default]
    #[arg(long)]
    zone: Option<String>,
    /// The address that other nodes connect to [default: this host's address, port 7440]
    #[arg(long, value_name = "ADDR:PORT")]
    advertise: Option<String>,
    /// Whether this node votes [default: auto]
    #[arg(long, ignore_case = true)]
    vote: Option<VoteOption>,
}

impl NewNodeArgs {
    fn request(self, cluster: ClusterChoice, witness: bool) -> SetupRequest {
        SetupRequest {
            cluster,
            name: self.name,
            zone: self.zone,
            advertise: self.advertise,
            witness,
            vote: self.vote,
        }
    }
}

pub(super) async fn init(data_dir: &Path, args: InitArgs) -> anyhow::Result<()> {
    set_up(data_dir, &args.node.request(ClusterChoice::New(args.cluster), false)).await?;
    output::print_note("next: `quire login-link` opens the console, and `quire token create` adds a node");
    Ok(())
}

pub(super) async fn join(data_dir: &Path, args: JoinArgs) -> anyhow::Result<()> {
    let token = args.token.map_or_else(read_token, |token| Ok(token.into_inner()))?;
    let line = JoinLine { member: args.member, token };
    set_up(data_dir, &args.node.request(ClusterChoice::Existing(line), args.witness)).await
}

pub(super) async fn rejoin(data_dir: &Path, args: RejoinArgs) -> anyhow::Result<()> {
    let Some(member) = args.member else {
        let _lock = when_stopped(async || DataDir::lock(data_dir, false)).await?;
        refusal::request_rejoin(data_dir).with_context(|| format!("write to {}", data_dir.display()))?;
        return Ok(output::line(
            "a node with --secret joins again at its next start, and then sets its data aside; any other needs a token",
        )?);
    };

    let token = args.token.map_or_else(read_token, |token| Ok(token.into_inner()))?;
    let start = StartOptions {
        data_dir: data_dir.to_owned(),
        name: args.name,
        advertise: args.advertise,
        ..StartOptions::default()
    };
    let cluster = when_stopped(async || Cluster::rejoin(start.clone(), &member, &token).await).await?;

    let name = cluster.me().name.clone();
    cluster.shutdown().await;
    Ok(output::line(&format!(
        "{name} is a member again. If its service is stopped, start it with {START_SERVICE}"
    ))?)
}

/// Runs a step that locks the data directory. The service of a refused node holds that lock for a moment at each restart.
async fn when_stopped<T>(step: impl AsyncFn() -> Result<T, OpenError>) -> Result<T, OpenError> {
    /// Longer than it takes to refuse a clone.
    const TIMEOUT: Duration = Duration::from_secs(15);

    let began = Instant::now();
    loop {
        match step().await {
            Err(OpenError::InUse(_)) if began.elapsed() < TIMEOUT => sleep(POLL_INTERVAL).await,
            result => return result,
        }
    }
}

fn read_token() -> anyhow::Result<Zeroizing<String>> {
    let mut bytes = Zeroizing::new(Vec::new());
    if !io::stdin().is_terminal() {
        io::stdin().take(MAX_TOKEN_BYTES).read_to_end(&mut bytes).context("read the token")?;
    }

    if bytes.trim_ascii().is_empty() {
        let missing = "the token is missing: paste the whole line that `quire token create` shows on a member, or give \
                       --token=@FILE";
        bail!(UsageError(missing.to_owned()));
    }
    Ok(quire_proto::input::decode_secret(&bytes).context("read the token")?.into())
}

/// Sends the request to the waiting node, and waits until the node runs as a member.
pub(super) async fn set_up(data_dir: &Path, request: &SetupRequest) -> anyhow::Result<()> {
    await_setup_page(data_dir).await?;
    NodeClient::for_setup(data_dir)?.post::<IgnoredAny>("setup", request).await?;

    let StatusObject { node, cluster, .. } = await_quorum(data_dir).await?;
    let cluster = output::strip_control_chars(&cluster);
    Ok(output::line(&format!("{node} is a member of the cluster {cluster}"))?)
}

/// Waits until the node runs and has contact with a leader, and returns its status.
pub(super) async fn await_quorum(data_dir: &Path) -> anyhow::Result<StatusObject> {
    let deadline = Instant::now() + START_TIMEOUT;
    while Instant::now() < deadline {
        if let Some((_, status)) = NodeClient::running(data_dir).await
            && status.quorum
        {
            return Ok(status);
        }
        sleep(POLL_INTERVAL).await;
    }
    bail!(
        "this node is set up, but has no contact with a leader yet, or is still copying the cluster's data: check that \
         the other nodes reach it by TCP (port 7440 by default), and run `quire doctor`"
    )
}

/// Waits until the node on `data_dir` offers its set-up page. Fails if it is a member already, or does not start in
/// time.
async fn await_setup_page(data_dir: &Path) -> anyhow::Result<()> {
    let began = Instant::now();
    let shown = data_dir.display();
    if std::fs::read_dir(data_dir).is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied) {
        bail!("{shown} belongs to another user: run this {AS_ADMINISTRATOR}");
    }

    while super::login::pending_setup_link(data_dir).is_none() {
        if holds_node(data_dir) {
            bail!("the node on {shown} is a member of a cluster already: `quire status` shows which");
        }
        let timeout = if is_data_dir_locked(data_dir) == Some(true) { START_TIMEOUT } else { LOCK_TIMEOUT };
        if began.elapsed() > timeout {
            if let Some(why) = ProblemFile::Start.read(data_dir) {
                bail!("no node waits to be set up on {shown}, and its last start ended with an error: {why}");
            }
            bail!(
                "no node waits to be set up on {shown}: start the service with {START_SERVICE}, or run \
                 `quire node --data-dir {shown} --setup`"
            );
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Prints a new join token. Scripts read the bare token from stdout. It never goes to stderr, which scripts log.
pub(super) async fn create_token(node: &NodeClient, ttl: Duration, only_line: bool) -> anyhow::Result<()> {
    let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
    let JoinTokenReply { token, member } = node.post("control/token", &JoinTokenOptions { ttl_ms }).await?;
    let line = JoinLine { member, token: token.into() };

    if only_line {
        return Ok(output::line(&line.text_with(SUDO))?);
    }
    if output::ResultStream::is_terminal() {
        let advice = "Run this on the new machine, or paste it into its set-up page. Keep it secret; it is not shown again:";
        return Ok(output::line(&format!(
            "{advice}\n{}\nOn Windows, in PowerShell as administrator:\n{}",
            line.text(),
            line.text_for_windows()
        ))?);
    }

    output::print_note(&format!(
        "on the new machine, with the token in FILE: {SUDO}{} --token=@FILE",
        line.command()
    ));
    Ok(output::line(&line.token)?)
}
