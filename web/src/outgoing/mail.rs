//! Sends one mail to an SMTP relay.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error as _;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use lettre::message::header::{self, ContentType, HeaderName, HeaderValue};
use lettre::message::{Attachment, Mailbox, Mailboxes, MultiPart, SinglePart};
use lettre::transport::smtp::Error as SmtpError;
use lettre::transport::smtp::authentication::{Credentials, DEFAULT_MECHANISMS, Mechanism};
use lettre::transport::smtp::client::{AsyncSmtpConnection, TlsParameters};
use lettre::transport::smtp::commands::{Data, Mail, Rcpt};
use lettre::transport::smtp::extension::{ClientId, Extension, MailBodyParameter, MailParameter};
use lettre::transport::smtp::response::{Response, Severity};
use lettre::{Address, Message};
use parking_lot::Mutex;
use quire_proto::text::strip_bidi;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

use super::receipt::{MailReceipt, RefusedRecipient};
use super::{SendFailure, fqdn, oauth};

/// Timeout for connecting to one of the relay's addresses.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
const QUIT_TIMEOUT: Duration = Duration::from_secs(2);
/// Limit on this process's connections to one relay; further mails wait. Microsoft 365 refuses a mailbox's fourth
/// connection.
pub const MAX_RELAY_CONNECTIONS: usize = 3;

/// The permits of each relay that is in use, by host and port.
static RELAY_PERMITS: Mutex<BTreeMap<String, Arc<Semaphore>>> = Mutex::new(BTreeMap::new());

/// How the connection to a relay is encrypted.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum, Serialize, Deserialize, utoipa::ToSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum RelaySecurity {
    /// After STARTTLS, without which nothing is sent
    #[default]
    Starttls,
    /// From the first byte
    Tls,
    /// Not at all
    None,
}

/// An SMTP relay.
pub struct SmtpRelay<'a> {
    /// The name in its certificate.
    pub host: &'a str,
    /// What that name resolves to.
    pub addresses: &'a [SocketAddr],
    pub security: RelaySecurity,
    /// How the program's user turns encryption off, as the end of an error message.
    pub how_to_send_plain: &'a str,
    /// The sender.
    pub from: &'a str,
    /// The sender's display name, unless `from` has one.
    pub from_name: Option<&'a str>,
    /// The address for replies, if it is not the sender's.
    pub reply_to: Option<&'a str>,
    /// User and password.
    pub login: Option<(&'a str, &'a str)>,
    /// The password is an OAuth access token, for XOAUTH2.
    pub is_oauth: bool,
    /// The timeout of the whole mail, including the wait for a connection. `lettre` has no timeout of its own for
    /// replies.
    pub timeout: Duration,
}

/// One mail in plain text.
#[derive(Debug)]
pub struct OutgoingMail {
    /// Mailboxes, separated by commas.
    pub to: String,
    /// Stays the same when the mail is retried, so that receivers can drop duplicates.
    pub id: String,
    /// Control characters become spaces.
    pub subject: String,
    pub text: String,
}

/// Follows the text of an alert that is sent once more.
pub const LOSS_HAS_GROWN: &str = "The loss has grown since the alert opened.";

/// Appends the printers or the titles of alerts that a mail is about to its subject: the first two, and how many more
/// there are. Each comes with a key that tells it from others of the same name.
pub fn subject_with_printers<K: Ord>(subject: String, printers: impl Iterator<Item = (K, String)>) -> String {
    const MAX_NAME_CHARS: usize = 120;

    let mut seen = BTreeSet::new();
    let mut names: Vec<String> = Vec::new();
    for (key, name) in printers {
        if seen.insert(key) {
            names.push(name.chars().take(MAX_NAME_CHARS).collect());
        }
    }

    match names.as_slice() {
        [] => subject,
        [only] => format!("{subject} - {only}"),
        [first, second] => format!("{subject} - {first} and {second}"),
        [first, second, others @ ..] => format!("{subject} - {first}, {second} and {} more", others.len()),
    }
}

/// A file in a mail.
#[derive(Debug)]
pub struct MailAttachment {
    pub name: String,
    pub content_type: &'static str,
    pub bytes: Vec<u8>,
}

impl SmtpRelay<'_> {
    /// Sends a mail to each recipient that the relay accepts, except those in `served`, who have it already. It fails if
    /// nobody has the mail afterwards. An error contains the relay's reply.
    pub async fn send(
        &self,
        mail: OutgoingMail,
        file: Option<MailAttachment>,
        served: &[String],
    ) -> Result<MailReceipt, SendFailure> {
        let message = self.build_message(mail, file).map_err(SendFailure::Refused)?;
        let mut seen = BTreeSet::from_iter(served.iter().map(|address| address.to_lowercase()));
        let is_new = |address: &&Address| seen.insert(address.to_string().to_lowercase());
        let recipients = Vec::from_iter(message.envelope().to().iter().filter(is_new));
        if recipients.is_empty() {
            return Ok(MailReceipt::default());
        }

        let permits = self.permits();
        let session = async {
            // The semaphore is never closed.
            let permit = permits.acquire().await;
            let mut relay = self.connect(&message).await.map_err(SendFailure::Unreachable)?;
            let receipt = self.transfer(&mut relay, &message, &recipients).await;
            Ok((permit, relay, receipt))
        };

        let timed_out = |_| format!("the relay did not take it within {} s", self.timeout.as_secs());
        let outcome = tokio::time::timeout(self.timeout, session).await.map_err(timed_out);
        let (_permit, mut relay, receipt) = outcome.map_err(SendFailure::Unreachable)??;

        // The result stands, whatever the relay answers to QUIT.
        drop(tokio::time::timeout(QUIT_TIMEOUT, relay.quit()).await);

        let receipt = receipt?;
        match receipt.refusals().filter(|_| served.is_empty() && receipt.has_reached_nobody()) {
            Some(why) if receipt.needs_retry() => Err(SendFailure::Unreachable(why)),
            Some(why) => Err(SendFailure::Refused(why)),
            None => Ok(receipt),
        }
    }

    /// Runs the mail transaction. That of `lettre` cannot tell which recipients were refused.
    async fn transfer(
        &self,
        relay: &mut AsyncSmtpConnection,
        message: &Message,
        recipients: &[&Address],
    ) -> Result<MailReceipt, SendFailure> {
        let data = message.formatted();
        let sender = message.envelope().from();
        let offers = |extension| relay.server_info().supports_feature(extension);
        let has_utf8 = offers(Extension::SmtpUtfEight);
        let is_ascii = |address: &Address| address.to_string().is_ascii();

        let mut parameters = Vec::new();
        if has_utf8 && !recipients.iter().copied().chain(sender).all(is_ascii) {
            parameters.push(MailParameter::SmtpUtfEight);
        }
        if !data.is_ascii() && offers(Extension::EightBitMime) {
            parameters.push(MailParameter::Body(MailBodyParameter::EightBitMime));
        }
        self.check(
            relay.command(Mail::new(sender.cloned(), parameters)).await,
            Severity::PositiveCompletion,
        )?;

        let mut receipt = MailReceipt::default();
        for &recipient in recipients {
            let address = recipient.to_string();
            if !has_utf8 && !address.is_ascii() {
                let why = "the relay takes only addresses in ASCII".to_owned();
                receipt.refused.push(RefusedRecipient { address, why, is_temporary: false });
                continue;
            }

            match relay.command(Rcpt::new(recipient.clone(), Vec::new())).await {
                Err(error) if error.is_permanent() || error.is_transient() => {
                    let is_temporary = error.is_transient();
                    receipt.refused.push(RefusedRecipient {
                        address,
                        why: self.explain(&error),
                        is_temporary,
                    });
                }
                reply => {
                    self.check(reply, Severity::PositiveCompletion)?;
                    receipt.accepted.push(address);
                }
            }
        }

        if !receipt.accepted.is_empty() {
            self.check(relay.command(Data).await, Severity::PositiveIntermediate)?;
            self.check(relay.message(&data).await, Severity::PositiveCompletion)?;
        }
        Ok(receipt)
    }

    /// Accepts only a reply of the expected class.
    fn check(&self, reply: Result<Response, SmtpError>, expected: Severity) -> Result<(), SendFailure> {
        match reply {
            Ok(reply) if reply.code().severity == expected => Ok(()),
            Ok(reply) => Err(SendFailure::Unreachable(format!("unexpected reply {}", reply.code()))),
            Err(error) if error.is_permanent() => Err(SendFailure::Refused(self.explain(&error))),
            Err(error) => Err(SendFailure::Unreachable(self.explain(&error))),
        }
    }

    /// The semaphore that limits connections to this relay. Drops the semaphores that are no longer in use.
    fn permits(&self) -> Arc<Semaphore> {
        let relay = format!("{}:{}", self.host, self.addresses.first().map_or(0, SocketAddr::port));
        let mut all = RELAY_PERMITS.lock();
        all.retain(|_, permits| Arc::strong_count(permits) > 1);
        Arc::clone(all.entry(relay).or_insert_with(|| Arc::new(Semaphore::new(MAX_RELAY_CONNECTIONS))))
    }

    /// An error's message without the password, which a relay's reply may repeat.
    fn explain(&self, error: &SmtpError) -> String {
        match self.login.filter(|(_, password)| !password.is_empty()) {
            Some((_, password)) => error.to_string().replace(password, "…"),
            None => error.to_string(),
        }
    }

    /// Adds the remedy to an error of the connection or its TLS handshake.
    fn explain_connection(&self, error: SmtpError) -> String {
        let mut causes = std::iter::successors(error.source(), |&cause| cause.source());
        let cause = causes.find_map(|cause| cause.downcast_ref::<io::Error>());
        let why = cause.map_or_else(|| self.explain(&error), ToString::to_string);

        match cause.map(io::Error::kind) {
            // rustls reports every failed handshake so.
            Some(io::ErrorKind::InvalidData) => self.with_plain_option(format!(
                "TLS failed: {why}. Check the relay's name and port, and that this machine trusts its CA"
            )),
            _ => format!("{why}. Check the relay's name and port, and that it accepts this machine"),
        }
    }

    fn with_plain_option(&self, why: String) -> String {
        match self.login {
            Some(_) => format!("{why}. A login is never sent unencrypted"),
            None => format!("{why}. To send unencrypted, {}", self.how_to_send_plain),
        }
    }

    fn explain_login(&self, error: &SmtpError) -> String {
        let remedy = match self.is_oauth {
            true => "Check that the application may send from this mailbox",
            false => "Check the user and the password; with Microsoft 365, use OAuth instead",
        };
        format!("{}. {remedy}", self.explain(error))
    }

    async fn connect(&self, message: &Message) -> Result<AsyncSmtpConnection, String> {
        // Relays refuse a greeting with a loopback address or a name without a domain.
        let sender_domain = message.envelope().from().map_or("", |from| from.domain());
        let hello = ClientId::Domain(fqdn::of_this_host(sender_domain));

        let failed = |error| self.explain_connection(error);
        let tls = || TlsParameters::new(self.host.to_owned()).map_err(|error| self.explain(&error));
        let implicit_tls = (self.security == RelaySecurity::Tls).then(tls).transpose()?;
        let timeout = Some(CONNECT_TIMEOUT);
        let mut relay =
            AsyncSmtpConnection::connect_tokio1(self.addresses, timeout, &hello, implicit_tls, None)
                .await
                .map_err(failed)?;

        if self.security == RelaySecurity::Starttls {
            if !relay.can_starttls() {
                let why = "the relay does not offer STARTTLS: turn it on there, or use another port";
                return Err(self.with_plain_option(why.to_owned()));
            }
            relay.starttls(tls()?, &hello).await.map_err(failed)?;
        }

        if let Some((user, password)) = self.login {
            let mechanisms = if self.is_oauth { &[Mechanism::Xoauth2] } else { DEFAULT_MECHANISMS };
            let credentials = Credentials::new(user.to_owned(), password.to_owned());
            if let Err(error) = relay.auth(mechanisms, &credentials).await {
                oauth::forget_token().await;
                return Err(self.explain_login(&error));
            }
        }
        Ok(relay)
    }

    fn build_message(&self, mail: OutgoingMail, file: Option<MailAttachment>) -> Result<Message, String> {
        let mailbox =
            |text: &str| text.parse::<Mailbox>().map_err(|error| format!("the address {text}: {error}"));
        let mut from = mailbox(self.from)?;
        if from.name.is_none() {
            from.name = self.from_name.map(str::to_owned);
        }
        let to: Mailboxes = mail.to.parse().map_err(|error| format!("the address {}: {error}", mail.to))?;

        // A subject may hold text from a device.
        let control_to_space = |c: char| if c.is_control() { ' ' } else { c };
        // Prevents automatic replies (RFC 3834).
        let submitted = HeaderName::new_from_ascii_str("Auto-Submitted");
        let mut builder = Message::builder()
            .from(from)
            .mailbox(header::To::from(to))
            .message_id(Some(format!("<{}@quire>", mail.id)))
            .subject(strip_bidi(&mail.subject).chars().map(control_to_space).collect::<String>())
            .raw_header(HeaderValue::new(submitted, "auto-generated".to_owned()));
        if let Some(address) = self.reply_to {
            builder = builder.reply_to(mailbox(address)?);
        }

        let text = SinglePart::plain(strip_bidi(&mail.text).into_owned());
        let message = match file {
            None => builder.singlepart(text),
            Some(file) => {
                let kind = ContentType::parse(file.content_type).map_err(|error| error.to_string())?;
                let file = Attachment::new(file.name).body(file.bytes, kind);
                builder.multipart(MultiPart::mixed().singlepart(text).singlepart(file))
            }
        };
        message.map_err(|error| format!("cannot compose the mail: {error}"))
    }
}
