//! The `quire certificates` and `quire rotate` commands: show and rotate the CA and the cluster key.

use std::time::Duration;

use serde_json::{Value, json};

use super::args::RotateCommand;
use super::output::{self, Column, OutputFormat};
use super::remote::{NodeClient, items};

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
    let now = node.get(CERTIFICATES_PATH).await?;
    let summary =
        format!("{}\n{}", summary_line(&now["cluster_key"], "cluster key"), summary_line(&now["ca"], "CA"));
    output::object(format, &now, &summary)?;
    if format == OutputFormat::Table {
        output::line("")?;
        output::list(format, NODE_COLUMNS, items(&now["nodes"]))?;
    }
    Ok(())
}

fn summary_line(of: &Value, what: &str) -> String {
    let name = match of["sha256"].as_str() {
        Some(pin) => pin.to_owned(),
        None => of["generation"].to_string(),
    };
    let since = of["since"]
        .as_str()
        .map_or_else(|| "since the cluster was made".to_owned(), |at| format!("since {at}"));
    let change = match of.get("changing") {
        None => String::new(),
        Some(change) => format!(
            "; another was asked for at {}: {}",
            change["asked_at"].as_str().unwrap_or_default(),
            describe_pending(change)
        ),
    };
    format!("{what:<13}{name}, {since}{change}")
}

fn describe_pending(change: &Value) -> String {
    let names: Vec<&str> = items(&change["waits_for"]).iter().filter_map(Value::as_str).collect();
    match names.as_slice() {
        [] => "on its way".to_owned(),
        names => format!("waits for {}", names.join(", ")),
    }
}

pub(super) async fn rotate(node: &NodeClient, command: RotateCommand) -> anyhow::Result<()> {
    let (what, part) = match command {
        RotateCommand::Key => ("key", "cluster_key"),
        RotateCommand::Ca => ("ca", "ca"),
    };
    let before = node.get(CERTIFICATES_PATH).await?;
    node.post("control/rotate", &json!({ "what": what })).await?;
    let deadline = tokio::time::Instant::now() + ROTATION_TIMEOUT;
    loop {
        let now = node.get(CERTIFICATES_PATH).await?;
        if is_done(&before[part], &now[part]) {
            return Ok(output::line(&success_message(&now[part]))?);
        }
        if tokio::time::Instant::now() > deadline {
            let change = &now[part]["changing"];
            let hint = "It goes on by itself. A node that is lost for good: `quire remove NAME`. `quire certificates` shows how far it is.";
            return Ok(output::line(&format!("asked for, and {}. {hint}", describe_pending(change)))?);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// A node that follows may not have heard yet of what was asked for through it.
fn is_done(before: &Value, now: &Value) -> bool {
    now.get("changing").is_none() && now["since"] != before["since"]
}

fn success_message(part: &Value) -> String {
    match part["sha256"].as_str() {
        Some(pin) => format!(
            "the CA is {pin}, and the one before counts no longer; join tokens that were not used are gone with it"
        ),
        None => format!(
            "cluster key {} is in force; make a backup, as it holds the key that opens it",
            part["generation"]
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_says_what_is_in_force_and_what_is_waited_for() {
        let key = json!({ "generation": 2, "since": "2026-11-22T10:00:00Z" });
        assert_eq!(summary_line(&key, "cluster key"), "cluster key  2, since 2026-11-22T10:00:00Z");
        let change = json!({ "asked_at": "2026-11-22T11:00:00Z", "waits_for": ["n2", "n3"] });
        let ca = json!({ "sha256": "sha256:ab", "since": null, "changing": change });
        assert_eq!(
            summary_line(&ca, "CA"),
            "CA           sha256:ab, since the cluster was made; another was asked for at 2026-11-22T11:00:00Z: waits for n2, n3"
        );
        assert_eq!(describe_pending(&json!({ "waits_for": [] })), "on its way");
        let asked = json!({ "generation": 2, "since": key["since"], "changing": {} });
        let other = json!({ "generation": 3, "since": "2026-11-22T11:00:05Z" });
        assert!(!is_done(&key, &key), "nothing was heard of it yet");
        assert!(!is_done(&key, &asked) && is_done(&key, &other));
    }
}
