//! The commands `mail-relay`, `destination` and `deliveries`.

use std::io;
use std::path::Path;

use anyhow::{Context as _, bail};
use clap::{ArgAction, Args, Subcommand};
use quire_admin::delivery;
use quire_admin::delivery::destinations::{
    DESTINATION_COLUMNS, DeliveryTopic, DestinationChange, destinations, remove_destination, save_destination,
};
use quire_admin::delivery::feed::send_feed_now;
use quire_admin::delivery::feed_settings::FeedChange;
use quire_admin::delivery::log::{
    DELIVERY_COLUMNS, DeliveryFilter, DeliveryState, deliveries, retry_deliveries, test_destination,
};
use quire_admin::delivery::relay::{RelayChange, RelayOAuth, mail_relay, remove_mail_relay, set_mail_relay};
use quire_admin::export::{CsvDelimiter, ExportFormat};
use quire_admin::list::writer::{ListingFormat, ListingWriter, print_line};
use quire_admin::model::{ActionError, UnknownName};
use quire_admin::store::AdminStore;
use quire_web::outgoing::chat::WebhookPayload;
use quire_web::outgoing::mail::RelaySecurity;

use crate::cli::sites::with_hint;
use crate::cli::{buffered_stdout, print};

const DELIVERIES_PER_QUERY: u32 = 1000;

#[derive(Debug, Subcommand)]
pub(super) enum RelayCommand {
    /// Set the SMTP server through which the Web Admin sends mail
    Set {
        /// Its host name or address
        host: String,
        /// Its port [default: 587 with starttls, 465 with tls, 25 with none]
        #[arg(long)]
        port: Option<u16>,
        /// How the connection is encrypted
        #[arg(long, value_enum, ignore_case = true, default_value_t)]
        security: RelaySecurity,
        /// The sender of all mail
        #[arg(long, value_name = "ADDRESS")]
        from: String,
        /// The login name, if the relay needs a login
        #[arg(long, value_name = "NAME")]
        user: Option<String>,
        /// A file that holds the password, or @- for standard input
        #[arg(long, value_name = "@FILE", requires = "user")]
        password: Option<String>,
        #[command(flatten)]
        oauth: Box<OAuthOptions>,
    },
    /// Print the relay as JSON, without its password
    Show,
    /// Remove the relay; mail then waits in the queue
    Remove,
}

#[derive(Args, Debug)]
pub(super) struct OAuthOptions {
    /// Log in by OAuth as this application; the mailbox is --user, or else --from
    #[arg(long, value_name = "ID", requires = "token_url", conflicts_with = "password")]
    client_id: Option<String>,
    /// A file that holds the application's secret, or @- for standard input
    #[arg(long, value_name = "@FILE", requires = "client_id")]
    client_secret: Option<String>,
    /// The token endpoint, or the ID of a Microsoft 365 tenant
    #[arg(long, visible_alias = "tenant", value_name = "URL", requires = "client_id")]
    token_url: Option<String>,
    /// The token's scope [default: that of Microsoft 365]
    #[arg(long, requires = "client_id")]
    scope: Option<String>,
}

#[derive(Args, Debug)]
pub(super) struct DestinationOptions {
    /// Send mail to this address; may be repeated
    #[arg(long, value_name = "ADDRESS", conflicts_with_all = ["url", "secret"])]
    mail: Vec<String>,
    /// Post to the webhook whose URL is in this file, or @- for standard input
    #[arg(long, value_name = "@FILE")]
    url: Option<String>,
    /// A file that holds the webhook's signing secret, of at least 16 characters
    #[arg(long, value_name = "@FILE")]
    secret: Option<String>,
    /// Write meters into this folder of the server's --feed-dir
    #[arg(long, value_name = "NAME")]
    folder: Option<String>,
    #[command(flatten)]
    feed: FeedChange,
    /// What the webhook expects; Slack and Teams need no secret [default: by its URL]
    #[arg(long, value_enum, ignore_case = true)]
    payload: Option<WebhookPayload>,
    /// Only for this customer; may be repeated
    #[arg(long, value_name = "NAME")]
    customer: Vec<String>,
    /// For all customers, including later ones; the default of a new destination
    #[arg(long, conflicts_with = "customer")]
    all_customers: bool,
    /// Send alerts once a day, at this hour of the server's time zone
    #[arg(long, value_name = "HOUR")]
    digest: Option<u8>,
    /// Send alerts at once; the default of a new destination
    #[arg(long, conflicts_with = "digest")]
    at_once: bool,
    /// Whether alerts that clear are sent, too [default: true]
    #[arg(long, value_name = "BOOL", action = ArgAction::Set, value_parser = clap::builder::BoolishValueParser::new())]
    cleared: Option<bool>,
    /// Send only alerts of this severity and more urgent ones: critical, warning or info; "" removes the limit
    #[arg(long)]
    severity: Option<String>,
    /// Send the alerts of this rule at any severity, and without --severity only those; may be repeated; "" for none
    #[arg(long, value_name = "NAME")]
    rule: Vec<String>,
    /// Whether a webhook gets many alerts in one request [default: true]
    #[arg(long, value_name = "BOOL", action = ArgAction::Set, value_parser = clap::builder::BoolishValueParser::new())]
    grouped: Option<bool>,
    /// The type of a bill's file [default: csv]
    #[arg(long, value_enum, ignore_case = true, value_name = "TYPE")]
    file_type: Option<ExportFormat>,
    /// The saved layout of a bill, or "" for the standard columns
    #[arg(long, value_name = "NAME")]
    layout: Option<String>,
    /// What separates the cells of a bill in CSV [default: that of the layout]
    #[arg(long, value_enum, ignore_case = true)]
    delimiter: Option<CsvDelimiter>,
}

#[derive(Debug, Subcommand)]
pub(super) enum DestinationCommand {
    /// Add a mailbox, a webhook or a folder that receives alerts, bills, meters or statements
    Add {
        /// The destination's name
        name: String,
        /// What it receives
        #[arg(long, value_enum, ignore_case = true, default_value_t)]
        sends: DeliveryTopic,
        #[command(flatten)]
        options: DestinationOptions,
    },
    /// List destinations, without URLs and secrets
    List {
        /// Output format
        #[arg(long, value_enum, default_value_t)]
        format: ListingFormat,
    },
    /// Change a destination; omitted options keep their values
    Change {
        /// The destination's name or id
        destination: String,
        /// Its new name
        #[arg(long, value_name = "NAME")]
        rename: Option<String>,
        #[command(flatten)]
        options: DestinationOptions,
    },
    /// Have the running server send a test message; exit 1 if it is not accepted
    Test {
        /// The destination's name or id
        destination: String,
    },
    /// Have the running server send a meter feed now
    Send {
        /// The destination's name or id
        destination: String,
    },
    /// Send a destination's failed and failing messages again
    Retry {
        /// The destination's name or id
        destination: String,
        /// Only the delivery with this id, from `deliveries`
        #[arg(long, value_name = "ID")]
        delivery: Option<i64>,
    },
    /// Remove a destination with its queue and its log
    Remove {
        /// The destination's name or id
        destination: String,
    },
}

#[derive(Args, Debug)]
pub(super) struct DeliveriesOptions {
    /// Only those of this destination
    #[arg(long, value_name = "NAME")]
    destination: Option<String>,
    /// Only those in this state
    #[arg(long, value_enum, ignore_case = true)]
    state: Option<DeliveryState>,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    format: ListingFormat,
}

/// Reads a secret from the file that an option's value names as `@FILE`. A literal secret is refused.
pub(super) fn read_secret_option(option: &str, value: Option<&str>) -> anyhow::Result<Option<String>> {
    let Some(value) = value else { return Ok(None) };
    let Some(file) = value.strip_prefix('@') else {
        bail!("--{option} takes @FILE, or @- for standard input: other users can see a command's arguments");
    };

    let secret = quire_web::input_file::read_secret(Path::new(file));
    Ok(Some(secret.with_context(|| format!("read the {option} from {file}"))?.to_string()))
}

pub(super) async fn run_relay(store: &AdminStore, command: &RelayCommand) -> anyhow::Result<()> {
    match command {
        RelayCommand::Set { host, port, security, from, user, password, oauth } => {
            let change = RelayChange {
                host: host.clone(),
                port: *port,
                security: *security,
                from: from.clone(),
                user: user.clone(),
                password: read_secret_option("password", password.as_deref())?,
                oauth: oauth.token_url.clone().zip(oauth.client_id.clone()).map(|(token_url, client_id)| {
                    RelayOAuth { token_url, client_id, scope: oauth.scope.clone() }
                }),
                client_secret: read_secret_option("client-secret", oauth.client_secret.as_deref())?,
            };

            set_mail_relay(store, &change).await?;
            print_line(io::stderr(), "set the mail relay: `destination test` tries it");
        }
        RelayCommand::Show => print_line(io::stdout(), &serde_json::to_string(&mail_relay(store).await?)?),
        RelayCommand::Remove => {
            remove_mail_relay(store).await?;
            print_line(io::stderr(), "removed the mail relay");
        }
    }

    Ok(())
}

impl DestinationOptions {
    fn change(&self) -> anyhow::Result<DestinationChange> {
        let non_empty = |values: &Vec<String>| Some(values.clone()).filter(|values| !values.is_empty());
        Ok(DestinationChange {
            mail: non_empty(&self.mail),
            folder: self.folder.clone(),
            feed: self.feed.clone(),
            url: read_secret_option("url", self.url.as_deref())?,
            secret: read_secret_option("secret", self.secret.as_deref())?,
            customers: non_empty(&self.customer),
            all_customers: self.all_customers.then_some(true),
            payload: self.payload,
            cleared: self.cleared,
            severity: self.severity.clone(),
            rules: non_empty(&self.rule)
                .map(|names| names.into_iter().filter(|name| !name.is_empty()).collect()),
            grouped: self.grouped,
            digest: self.at_once.then_some(false),
            digest_hour: self.digest,
            format: self.file_type,
            layout: self.layout.clone(),
            delimiter: self.delimiter,
            ..DestinationChange::default()
        })
    }
}

/// Adds to a "not found" error the command that lists the valid names.
fn explain(error: ActionError) -> anyhow::Error {
    let is_layout = matches!(&error, ActionError::Unknown(UnknownName::Layout, _));
    with_hint(if is_layout { "layout list" } else { "destination list" })(error)
}

pub(super) async fn run_destination(store: &AdminStore, command: &DestinationCommand) -> anyhow::Result<()> {
    let message = match command {
        DestinationCommand::Add { name, sends, options } => {
            let change = DestinationChange {
                name: Some(name.clone()),
                sends: Some(*sends),
                all_customers: Some(options.customer.is_empty()),
                ..options.change()?
            };
            let line = save_destination(store, None, &change).await.map_err(explain)?;
            format!("added {}: {} to {}, for {}", line.name, line.summary(), line.address, line.granted)
        }
        DestinationCommand::List { format } => {
            return print(*format, DESTINATION_COLUMNS, &destinations(store, None).await?);
        }
        DestinationCommand::Change { destination, rename, options } => {
            let change = DestinationChange { name: rename.clone(), ..options.change()? };
            let line = save_destination(store, Some(destination), &change).await.map_err(explain)?;
            format!("changed {}: {} to {}, for {}", line.name, line.summary(), line.address, line.granted)
        }
        DestinationCommand::Test { destination } => {
            let line = test_destination(store, destination).await.map_err(explain)?;
            match line.state {
                DeliveryState::Sent => {
                    let refusals = line.error.map(|why| format!("; {why}")).unwrap_or_default();
                    format!("sent a test message to {}{refusals}", line.destination)
                }
                DeliveryState::Failed => bail!(
                    "the test message to {} failed: {}",
                    line.destination,
                    line.error.unwrap_or_default()
                ),
                DeliveryState::Pending => {
                    bail!(
                        "the test is still queued: check that `serve` runs; `deliveries` will show the result"
                    )
                }
            }
        }
        DestinationCommand::Send { destination } => {
            format!("queued the meters for {}", send_feed_now(store, destination).await.map_err(explain)?)
        }
        DestinationCommand::Retry { destination, delivery } => {
            let count = retry_deliveries(store, destination, *delivery).await.map_err(explain)?;
            format!("queued {} again", quire_web::counted(&count, "message"))
        }
        DestinationCommand::Remove { destination } => {
            format!("removed {}", remove_destination(store, destination).await.map_err(explain)?)
        }
    };

    print_line(io::stderr(), &message);
    Ok(())
}

pub(super) async fn list_deliveries(store: &AdminStore, options: &DeliveriesOptions) -> anyhow::Result<()> {
    let mut filter = DeliveryFilter { state: options.state, ..DeliveryFilter::default() };
    if let Some(wanted) = &options.destination {
        let destination = delivery::destinations::destination(store, wanted).await.map_err(explain)?;
        filter.destination = Some(destination.id);
    }

    let mut writer = ListingWriter::new(options.format, DELIVERY_COLUMNS, buffered_stdout())?;
    loop {
        let lines = deliveries(store, &filter, DELIVERIES_PER_QUERY).await?;
        let Some(last) = lines.last() else { return writer.finish() };
        filter.before = Some(last.id);
        lines.iter().try_for_each(|line| writer.line(line))?;
    }
}
