//! The `quire certificates` and `quire rotate` commands: show and rotate the CA and the cluster key.

use std::time::Duration;

use super::args::RotateCommand;
use super::output::{self, Column, OutputFormat};
use super::remote::NodeClient;
use crate::console::messages::{CertificatesReply, ChangesReply, RotateOptions, RotatedSecret};

/// The endpoint that lists certificates, their expiry and any rotation in progress.
const CERTIFICATES_PATH: &str = "control/certificates";

const NODE_COLUMNS: &[Column] = &[
    ("NAME", "name"),
    ("UNTIL", "until"),
    ("DAYS LEFT", "days_left"),
    ("CA", "ca"),
    ("CLUSTER KEY", "cluster_key"),
    ("ALIVE", "alive"),
    ("STATE", "state"),
];

/// How long the command waits. A rotation takes seconds if all members are alive; otherwise it may last as
/// long as a node is down.
const ROTATION_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) async fn list(node: &NodeClient, format: OutputFormat) -> anyhow::Result<()> {
    let certificates: CertificatesReply = node.get(CERTIFICATES_PATH).await?;
    let summary = format!(
        "{}\n{}",
        summary_line(&certificates.cluster_key, "cluster key"),
        summary_line(&certificates.ca, "CA")
    );

    output::object(format, &certificates, &summary)?;
    if format == OutputFormat::Table {
        output::line("")?;
        output::list(format, NODE_COLUMNS, &certificates.nodes)?;
    }
    Ok(())
}

fn summary_line(secret: &RotatedSecret, what: &str) -> String {
    let name = secret.sha256.clone().unwrap_or_else(|| secret.generation.unwrap_or_default().to_string());
    let since = secret.since.map_or_else(|| "the cluster was created".to_owned(), |at| at.to_string());
    let change = match secret.changing.as_ref().and_then(|change| change.asked_at) {
        None => String::new(),
        Some(at) => format!("; a rotation was requested at {at}: {}", describe_pending(secret)),
    };
    format!("{what:<13}{name}, since {since}{change}")
}

fn describe_pending(secret: &RotatedSecret) -> String {
    match secret.changing.as_ref().filter(|change| !change.waits_for.is_empty()) {
        None => "is in progress".to_owned(),
        Some(change) => format!("waits for {}", change.waits_for.join(", ")),
    }
}

pub(super) async fn rotate(node: &NodeClient, command: RotateCommand) -> anyhow::Result<()> {
    let is_key = matches!(command, RotateCommand::Key);
    let fetch = async || {
        node.get(CERTIFICATES_PATH)
            .await
            .map(|all: CertificatesReply| if is_key { all.cluster_key } else { all.ca })
    };

    let before = fetch().await?;
    let what = if is_key { "key" } else { "ca" }.to_owned();
    node.post::<ChangesReply>("control/rotate", &RotateOptions { what }).await?;

    let deadline = tokio::time::Instant::now() + ROTATION_TIMEOUT;
    loop {
        let now = fetch().await?;
        if is_done(&before, &now) {
            return Ok(output::line(&success_message(&now))?);
        }
        if tokio::time::Instant::now() > deadline {
            let hint = "It continues in the background; `quire certificates` shows its progress. If a node is permanently lost, run `quire remove NAME`.";
            return Ok(output::line(&format!(
                "the rotation has started, and {}. {hint}",
                describe_pending(&now)
            ))?);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Whether the rotation is over. `since` must have changed, because a follower may not have applied the request yet.
fn is_done(before: &RotatedSecret, now: &RotatedSecret) -> bool {
    now.changing.is_none() && now.since != before.since
}

fn success_message(secret: &RotatedSecret) -> String {
    match &secret.sha256 {
        Some(pin) => {
            format!("the CA is {pin}, and the old one is no longer trusted; unused join tokens are revoked")
        }
        None => format!(
            "cluster key {} is in force; make a new backup, because earlier ones hold the old key",
            secret.generation.unwrap_or_default()
        ),
    }
}

#[cfg(test)]
mod tests {
    use quire_web::api::ApiTime;

    use super::*;
    use crate::console::messages::PendingRotation;

    #[test]
    fn key_rotation_summary_shows_the_current_key_and_the_rotation_progress() {
        let key = |generation, at_ms, changing| RotatedSecret {
            generation: Some(generation),
            sha256: None,
            since: Some(ApiTime(at_ms)),
            changing,
        };
        let before = key(2, 1_000, None);
        let asked = key(2, 1_000, Some(PendingRotation::default()));
        assert_eq!(summary_line(&before, "cluster key"), "cluster key  2, since 1970-01-01T00:00:01.000Z");

        let asked_at = Some(ApiTime(2_000));
        let waits_for = vec!["n2".to_owned(), "n3".to_owned()];
        let changing = Some(PendingRotation { asked_at, waits_for, ..PendingRotation::default() });
        let ca = RotatedSecret { sha256: Some("sha256:ab".into()), changing, ..RotatedSecret::default() };
        assert_eq!(
            summary_line(&ca, "CA"),
            "CA           sha256:ab, since the cluster was created; a rotation was requested at 1970-01-01T00:00:02.000Z: waits for n2, n3"
        );
        assert_eq!(describe_pending(&asked), "is in progress");

        assert!(!is_done(&before, &before), "the node has not applied the request yet");
        assert!(!is_done(&before, &asked) && is_done(&before, &key(3, 3_000, None)));
    }
}
