//! The `quire approvals` commands.

use clap::Subcommand;
use serde_json::Value;

use crate::cli::output::{self, OutputFormat};
use crate::cli::remote::NodeClient;

/// `quire approvals`.
#[derive(Debug, Subcommand)]
pub(crate) enum ApprovalsCommand {
    /// Show the waiting and approved request lists, the open printers and the failed web logins (the default)
    List,
    /// Let profiles send the requests of this list to all printers
    Approve {
        /// The list's id
        id: String,
    },
    /// Withdraw an approval, or dismiss a waiting list
    Withdraw {
        /// The list's id
        id: String,
    },
    /// Let any request list run on one printer for an hour; a mistake can then change that printer
    Open {
        /// The printer's id, address or serial number
        device: String,
    },
    /// End that hour now
    Close {
        /// The printer's id, address or serial number
        device: String,
    },
    /// Allow one more attempt where a web login has failed
    Retry {
        /// The printer's address or serial number; by default all printers
        device: Option<String>,
    },
}

pub(in crate::cli) async fn run(
    node: &NodeClient,
    command: Option<ApprovalsCommand>,
    format: OutputFormat,
) -> anyhow::Result<()> {
    let (verb, subject) = match command {
        None | Some(ApprovalsCommand::List) => {
            let all: Value = node.get("control/approvals").await?;
            return Ok(output::object(format, &all, &describe(&all))?);
        }
        Some(ApprovalsCommand::Approve { id }) => ("approve", id),
        Some(ApprovalsCommand::Withdraw { id }) => ("withdraw", id),
        Some(ApprovalsCommand::Open { device }) => ("open", device),
        Some(ApprovalsCommand::Close { device }) => ("close", device),
        Some(ApprovalsCommand::Retry { device }) => ("retry", device.unwrap_or_default()),
    };
    node.change(&format!("control/approvals/{verb}"), &subject).await
}

fn describe(all: &Value) -> String {
    let items = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let text = |value: &Value| output::strip_control_chars(value.as_str().unwrap_or_default());

    let mut lines = Vec::new();
    for state in ["waiting", "approved"] {
        for list in items(&all[state]) {
            lines.push(format!("{state}: list {} of profile {}", text(&list["id"]), text(&list["profile"])));
            lines.extend(items(&list["lines"]).iter().map(|line| format!("  {}", text(line))));
        }
    }
    for printer in items(&all["open"]) {
        lines.push(format!("open: {} until {}", text(&printer["address"]), text(&printer["until"])));
    }
    for login in items(&all["failed_logins"]) {
        let address = text(&login["address"]);
        lines.push(format!("failed login: {address}: {}", text(&login["what"])));
        lines.push(format!("  correct [[http_login]], or run `quire approvals retry {address}`"));
    }

    if lines.is_empty() {
        "no request lists, open printers or failed web logins".to_owned()
    } else {
        lines.join("\n")
    }
}
