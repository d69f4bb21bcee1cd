//! The links that open the console: `quire login-link`, and the set-up link of a new node.
//!
//! Both are secrets. They go to standard output and never to the log.

use std::net::SocketAddr;
use std::path::Path;

use clap::Args;
use quire_cluster::is_data_dir_locked;

use super::output;
use super::remote::NodeClient;
use crate::console::messages::{LoginLinkOptions, LoginLinkReply};
use crate::console::{SETUP_LINK_FILE, TokenRole};

/// `quire login-link`.
#[derive(Debug, Args)]
pub(crate) struct LoginLinkArgs {
    /// Who logs in, for the audit log [default: your user name]
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// What the login may do
    #[arg(long, default_value = "operator", value_enum)]
    role: TokenRole,
    /// First end all sessions that links have started, on every node, and cancel unused links
    #[arg(long)]
    log_out_all: bool,
}

/// Prints a login link, or the set-up link if the node is not set up yet.
pub(super) async fn print_link(data_dir: &Path, args: LoginLinkArgs) -> anyhow::Result<()> {
    if let Some(link) = pending_setup_link(data_dir) {
        output::print_note("this node is not set up yet: the link opens its set-up page");
        return Ok(output::line(&link)?);
    }

    let answer = request_link(data_dir, args).await?;
    output::print_note(&format!("the link works once, within {} minutes", answer.minutes));
    if let Some(note) = &answer.note {
        output::print_note(note);
    }
    Ok(output::line(&answer.link)?)
}

/// Returns the set-up link if the node is not set up yet, else an operator's login link.
pub(super) async fn console_link(data_dir: &Path) -> anyhow::Result<String> {
    if let Some(link) = pending_setup_link(data_dir) {
        return Ok(link);
    }

    let args = LoginLinkArgs { user: None, role: TokenRole::Operator, log_out_all: false };
    Ok(request_link(data_dir, args).await?.link)
}

async fn request_link(data_dir: &Path, args: LoginLinkArgs) -> anyhow::Result<LoginLinkReply> {
    let name = args.user.or_else(quire_platform::process::user_name);
    let body =
        LoginLinkOptions { name: name.unwrap_or_default(), role: args.role, log_out_all: args.log_out_all };
    NodeClient::new(data_dir)?.post("control/login-link", &body).await
}

/// The set-up link, if the node is running and waiting to be set up.
pub(super) fn pending_setup_link(data_dir: &Path) -> Option<String> {
    let link = std::fs::read_to_string(data_dir.join(SETUP_LINK_FILE)).ok()?;
    let may_be_running = is_data_dir_locked(data_dir) != Some(false);
    may_be_running.then(|| link.trim().to_owned())
}

/// Tells the admin where to set a new node up.
pub(crate) fn print_setup_link(link: &str, console: SocketAddr) {
    let mut text = format!("This node is not set up yet. Open this link in a browser:\n\n{link}\n");
    if console.ip().is_loopback() {
        let port = console.port();
        text.push_str(&format!(
            "\nThe link works on this machine only. From another one, first run `ssh -L {port}:{console} THIS-HOST` and open \
             it at localhost, or start the node with --console 0.0.0.0:{port}.\n"
        ));
    }

    // Without a standard output, the link is still in its file.
    drop(text.lines().try_for_each(output::line));
}
