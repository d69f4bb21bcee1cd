//! `quire alerts`: the list, the test message, acknowledgements and snoozes.

use clap::Subcommand;
use quire_web::columns::{Column, Columns};

use super::output::{OutputFormat, columns};
use super::remote::NodeClient;
use crate::console::snoozes::SnoozeRequest;

const ALERTS: Columns = Columns {
    table: &[
        ("SEVERITY", "severity"),
        ("STATE", "state"),
        ("NAME", "name"),
        ("WHAT", "what"),
        ("LOCATION", "location"),
        ("RAISED", "raised_at"),
        ("CLEARED", "cleared_at"),
        ("SNOOZED UNTIL", "snooze.until"),
        ("NOT TOLD YET", "owed.target"),
        ("DEVICE", "device"),
        ("ID", "id"),
    ],
    csv: &[
        ("STATE", "state"),
        ("NAME", "name"),
        ("WHAT", "what"),
        ("RAISED", "raised_at"),
        ("CLEARED", "cleared_at"),
        ("NOT TOLD YET", "owed.target"),
        ("DEVICE", "device"),
        ("ID", "id"),
        ("SEVERITY", "severity"),
        ("LOCATION", "location"),
        ("SNOOZED UNTIL", "snooze.until"),
    ],
};

const SNOOZES: &[Column] = &[
    ("ID", "id"),
    ("KIND", "kind"),
    ("ABOUT", "about"),
    ("UNTIL", "until"),
    ("BY", "by"),
    ("REASON", "reason"),
];

#[derive(Debug, Subcommand)]
pub(crate) enum SiteAlertsCommand {
    /// Send a test message from this node to every mailbox and webhook; exit status 1 if one fails, or there is none
    Test,
    /// Hold back the messages of alerts that are open now, until they clear or grow; those still open at the end are sent
    #[command(visible_alias = "ack")]
    Acknowledge(Box<SnoozeRequest>),
    /// Hold back the messages of open and later alerts; those still open at the end are sent
    Snooze(Box<SnoozeRequest>),
    /// List the snoozes and acknowledgements
    Snoozes,
    /// End a snooze or an acknowledgement now
    Unsnooze {
        /// Its id, from `quire alerts snoozes`
        id: u64,
    },
}

pub(super) async fn run(
    node: &NodeClient,
    command: Option<SiteAlertsCommand>,
    format: OutputFormat,
) -> anyhow::Result<()> {
    match command {
        None => node.list("alerts", columns(ALERTS, format), format).await,
        Some(SiteAlertsCommand::Test) => node.change("control/alerts/test", &()).await,
        Some(SiteAlertsCommand::Acknowledge(request)) => {
            node.change("api/v1/alerts/acknowledge", &request).await
        }
        Some(SiteAlertsCommand::Snooze(request)) => node.change("api/v1/alerts/snooze", &request).await,
        Some(SiteAlertsCommand::Snoozes) => node.list("alerts/snoozes", SNOOZES, format).await,
        Some(SiteAlertsCommand::Unsnooze { id }) => {
            node.change(&format!("api/v1/alerts/snoozes/{id}/end"), &()).await
        }
    }
}
