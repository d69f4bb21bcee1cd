//! The `quire ok-to-stop` command.

use std::path::Path;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::output;
use super::remote::NodeClient;
use crate::console::messages::{StopCheckOptions, StopCheckReply};

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Fails unless the node may stop. With `wait`, it repeats the question for that long, also while this machine's node
/// is still starting.
pub(super) async fn run(data_dir: &Path, node: Option<String>, wait: Option<Duration>) -> anyhow::Result<()> {
    let options = StopCheckOptions { node };
    let began = Instant::now();
    let mut reported = String::new();

    loop {
        let error = match ask(data_dir, &options).await {
            Ok(reply) => return print(&reply),
            Err(error) => error,
        };
        if began.elapsed() >= wait.unwrap_or_default() {
            return Err(error);
        }

        let reason = format!("{error:#}");
        if reason != reported {
            output::print_note(&format!("waiting: {reason}"));
            reported = reason;
        }
        sleep(RETRY_INTERVAL).await;
    }
}

async fn ask(data_dir: &Path, options: &StopCheckOptions) -> anyhow::Result<StopCheckReply> {
    NodeClient::new(data_dir)?.post("control/ok-to-stop", options).await
}

fn print(reply: &StopCheckReply) -> anyhow::Result<()> {
    for warning in reply.only_reader.iter().chain(&reply.warning) {
        output::print_note(&format!("warning: {warning}"));
    }
    Ok(output::line(&format!("{} may stop: the site keeps its quorum without it", reply.node))?)
}
