//! The `quire enroll` and `quire proxy` commands, and their arguments.

use std::path::Path;

use anyhow::Context as _;
use clap::{Args, Subcommand};
use quire_cluster::net::{EnrollRequest, proxy};

use super::args::UsageError;
use super::output;
use super::remote::NodeClient;
use super::secret::SecretText;
use crate::console::messages::{EnrollReply, ProxyOptions};

/// Size limit of a file with a connection string, which may be a whole mail.
const MAX_CONNECT_BYTES: usize = 1 << 20;

/// `quire enroll`.
#[derive(Debug, Args)]
pub(crate) struct EnrollArgs {
    /// The connection string that the Web Admin showed for the site, or @FILE. It replaces the next three options
    #[arg(long, value_name = "STRING", conflicts_with_all = ["code", "pin"])]
    connect: Option<String>,
    /// The Web Admin's URL; with --connect, it overrides the address in the string
    #[arg(long, value_name = "https://HOST:PORT", required_unless_present = "connect")]
    upstream: Option<String>,
    /// The one-time code that `quire-admin site add` printed, or @FILE
    #[arg(long, value_name = "CODE", required_unless_present = "connect")]
    code: Option<SecretText>,
    /// The pin that `quire-admin site add` printed
    #[arg(long, value_name = "sha256:HEX", required_unless_present = "connect")]
    pin: Option<String>,
    /// An HTTP proxy, which the cluster keeps using: `http://[USER:PASSWORD@]HOST:PORT`, or @FILE
    #[arg(long, value_name = "URL")]
    proxy: Option<SecretText>,
    /// Replace the cluster's connection to another Web Admin
    #[arg(long)]
    replace: bool,
}

impl EnrollArgs {
    /// The arguments of `quire enroll --connect CONNECT [--proxy PROXY]`.
    pub(super) fn connecting(connect: String, proxy: Option<SecretText>) -> EnrollArgs {
        EnrollArgs { connect: Some(connect), upstream: None, code: None, pin: None, proxy, replace: false }
    }
}

/// `quire proxy`.
#[derive(Debug, Subcommand)]
pub(crate) enum ProxyCommand {
    /// Print the proxy that the cluster stores, without its credentials
    Show,
    /// Use this proxy from now on, after testing it
    Set {
        /// `http://[USER:PASSWORD@]HOST:PORT`, or @FILE
        #[arg(value_name = "URL")]
        proxy: SecretText,
        /// Store it even if the Web Admin cannot be reached through it now
        #[arg(long)]
        force: bool,
    },
    /// Stop using the proxy, after testing the connection without it
    Remove {
        /// Remove it even if the Web Admin cannot be reached without it now
        #[arg(long)]
        force: bool,
    },
}

pub(super) async fn enroll(node: &NodeClient, args: EnrollArgs) -> anyhow::Result<()> {
    let mut request = match &args.connect {
        Some(connect) => read_connect_string(connect)?,
        None => EnrollRequest {
            code: args.code.map(|code| code.expose().to_owned()).unwrap_or_default(),
            pin: args.pin.unwrap_or_default(),
            ..EnrollRequest::default()
        },
    };
    request.upstream = args.upstream.unwrap_or(request.upstream);
    request.replace = args.replace;
    request.proxy = args.proxy.map(|proxy| proxy.expose().to_owned());
    request.shell_proxy = proxy::from_environment(&request.upstream);

    let answer: EnrollReply = node.post("control/enroll", &request).await?;

    output::line(&format!("enrolled as site {}", answer.site))?;
    if let Some(proxy) = answer.proxy {
        output::line(&format!(
            "the cluster reaches the Web Admin through {proxy}: `quire proxy` changes that"
        ))?;
    }
    Ok(())
}

pub(super) fn read_connect_string(value: &str) -> anyhow::Result<EnrollRequest> {
    let text = match value.strip_prefix('@') {
        Some(path) => quire_web::input_file::read_text(Path::new(path), MAX_CONNECT_BYTES)
            .with_context(|| format!("--connect: read {path}"))?,
        None => value.to_owned(),
    };
    Ok(EnrollRequest::from_connect_string(&text).map_err(|why| UsageError(format!("--connect: {why}")))?)
}

pub(super) async fn proxy(node: &NodeClient, command: Option<ProxyCommand>) -> anyhow::Result<()> {
    let body = match command.unwrap_or(ProxyCommand::Show) {
        ProxyCommand::Show => {
            let proxy = node.status().await?.upstream.proxy;
            return Ok(output::line(proxy.as_deref().unwrap_or("the cluster has no proxy"))?);
        }
        ProxyCommand::Set { proxy, force } => ProxyOptions { proxy: Some(proxy.expose().to_owned()), force },
        ProxyCommand::Remove { force } => ProxyOptions { proxy: None, force },
    };

    node.change("control/proxy", &body).await
}
