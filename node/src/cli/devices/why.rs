//! `quire why ADDRESS`.

use std::net::IpAddr;
use std::time::Duration;

use quire_cluster::clock;
use quire_web::sweep::why::{AddressAnswer, WhyOutcome};

use crate::cli::output::{self, OutputFormat};
use crate::cli::remote::NodeClient;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// An address that was asked this recently is asked again only with `--ask`.
const FRESH_MS: u64 = 60_000;

/// Prints why a printer at an address is listed or not. With `ask` unset, the nodes ask only if its silence is unexplained.
pub(in crate::cli) async fn run(
    node: &NodeClient,
    address: IpAddr,
    ask: Option<bool>,
    format: OutputFormat,
) -> anyhow::Result<()> {
    let mut answer: AddressAnswer = node.get(&format!("api/v1/why/{address}")).await?;

    if ask.unwrap_or_else(|| is_unexplained(&answer)) {
        match node.post::<AddressAnswer>(&format!("api/v1/why/{address}/ask"), &()).await {
            Ok(_) => {
                output::print_note(&format!(
                    "The nodes are asking {address}, which takes about half a minute, or longer if other addresses come first."
                ));
                answer = await_answer(node, address).await?;
            }
            Err(error) if ask.is_none() => output::warn(&format!("{address} is not asked now: {error:#}")),
            Err(error) => return Err(error),
        }
    }

    let paragraphs = Vec::from_iter(std::iter::once(&answer).chain(&answer.others).map(describe));
    Ok(output::object(format, &answer, &paragraphs.join("\n\n"))?)
}

fn is_unexplained(answer: &AddressAnswer) -> bool {
    let is_stale = answer.asked_at.map_or(answer.cause.is_none(), |at| at.0 + FRESH_MS < clock::now().0);
    answer.outcome == WhyOutcome::Silent && is_stale
}

/// Waits until the nodes have asked an address. The node limits the time of each call that this waits for.
pub(in crate::cli) async fn await_answer(
    node: &NodeClient,
    address: IpAddr,
) -> anyhow::Result<AddressAnswer> {
    loop {
        let answer: AddressAnswer = node.get(&format!("api/v1/why/{address}")).await?;
        if !answer.asking && !answer.others.iter().any(|other| other.asking) {
            return Ok(answer);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn describe(answer: &AddressAnswer) -> String {
    let mut lines = vec![answer.whereabouts(), answer.what.clone()];
    lines.extend(answer.reason.as_ref().map(|reason| format!("Reason: {reason}")));
    lines.extend(answer.device.as_ref().map(|device| format!("Device: {device}")));
    lines.extend(answer.swept_at.map(|at| format!("Last sweep: {at}")));
    lines.extend(answer.asked_at.map(|at| format!("Asked: {at}")));
    lines.extend(answer.nodes.iter().map(|reply| format!("  {}: {}", reply.node, reply.got)));
    lines.push(answer.remedy.clone());

    if answer.sweeping {
        lines.push("A sweep is running there.".to_owned());
    } else if answer.searched && !answer.is_listed() {
        let when = if answer.asked_at.is_some() { "again" } else { "now" };
        lines.push(format!("To ask it {when}, run `quire why {} --ask`.", answer.address));
    }

    Vec::from_iter(lines.iter().map(|line| output::strip_control_chars(line))).join("\n")
}
