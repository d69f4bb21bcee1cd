//! Alert mail over SMTP, through the relay named in the settings.
//!
//! The notifier combines the notifications that are due for one mailbox into one mail.

use std::net::SocketAddr;
use std::time::Duration;

use lettre::Message;
use lettre::message::header::{HeaderName, HeaderValue};
use lettre::message::{Mailbox, SinglePart};
use lettre::transport::smtp::authentication::{Credentials, DEFAULT_MECHANISMS};
use lettre::transport::smtp::client::{AsyncSmtpConnection, TlsParameters};
use lettre::transport::smtp::extension::ClientId;
use quire_coordinator::settings::{MailSettings, MailTls};

use crate::net::{dns, fqdn};

/// Timeout for connecting to one of the relay's addresses.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for a whole mail. `lettre` has no timeout of its own for replies.
const SEND_TIMEOUT: Duration = Duration::from_secs(60);
const QUIT_TIMEOUT: Duration = Duration::from_secs(2);

/// One mail in plain text.
pub(super) struct OutgoingMail {
    pub(super) to: String,
    /// The same whenever the same is said again: receivers tell by it.
    pub(super) id: String,
    pub(super) subject: String,
    pub(super) text: String,
}

/// Hands a mail to the relay, and answers once that has taken it.
///
/// # Errors
/// Says why in words without user and password.
pub(super) async fn send(mail: &MailSettings, letter: OutgoingMail) -> Result<(), String> {
    send_within(SEND_TIMEOUT, mail, letter).await
}

async fn send_within(timeout: Duration, mail: &MailSettings, letter: OutgoingMail) -> Result<(), String> {
    let message = message(mail, letter)?;
    let host = mail.host.trim_start_matches('[').trim_end_matches(']').to_owned();
    let parameters = || TlsParameters::new(host.clone()).map_err(|error| format!("prepare TLS: {error}"));
    let tls = if mail.tls == MailTls::Plain { None } else { Some(parameters()?) };
    let addresses = dns::resolve(&host).await.map_err(|error| error.to_string())?;
    let addresses: Vec<SocketAddr> = addresses.into_iter().map(|ip| SocketAddr::new(ip, mail.port)).collect();
    let sent = match tokio::time::timeout(timeout, deliver(mail, &addresses, tls, &message)).await {
        Ok(sent) => sent.map_err(|error| error.to_string()),
        Err(_) => Err(format!("the relay did not take it within {} s", timeout.as_secs())),
    };
    sent.inspect_err(|_| dns::report_failure(&host))
}

/// One SMTP session. `tls` is given unless the settings say plain text.
async fn deliver(
    mail: &MailSettings,
    addresses: &[SocketAddr],
    tls: Option<TlsParameters>,
    message: &Message,
) -> Result<(), lettre::transport::smtp::Error> {
    // Relays refuse a greeting with a loopback address or a name without a domain.
    let sender_domain = message.envelope().from().map_or("", |from| from.domain());
    let hello = ClientId::Domain(fqdn::of_this_host(sender_domain));
    let (implicit, starttls) = if mail.tls == MailTls::Implicit { (tls, None) } else { (None, tls) };
    let mut relay =
        AsyncSmtpConnection::connect_tokio1(addresses, Some(CONNECT_TIMEOUT), &hello, implicit, None).await?;
    if let Some(tls) = starttls {
        relay.starttls(tls, &hello).await?;
    }
    if let Some((user, password)) = &mail.login {
        relay.auth(DEFAULT_MECHANISMS, &Credentials::new(user.clone(), password.expose().to_owned())).await?;
    }
    relay.send(message.envelope(), &message.formatted()).await?;
    // The relay has the mail, whatever it answers to QUIT.
    drop(tokio::time::timeout(QUIT_TIMEOUT, relay.quit()).await);
    Ok(())
}

fn message(mail: &MailSettings, letter: OutgoingMail) -> Result<Message, String> {
    let mailbox =
        |text: &str| text.parse::<Mailbox>().map_err(|error| format!("the address {text}: {error}"));
    // What devices say of themselves may hold anything.
    let plain = |c: char| if c.is_control() { ' ' } else { c };
    // Nobody's holiday notice needs to answer (RFC 3834).
    let submitted = HeaderName::new_from_ascii_str("Auto-Submitted");
    Message::builder()
        .from(mailbox(&mail.from)?)
        .to(mailbox(&letter.to)?)
        .message_id(Some(format!("<{}@quire>", letter.id)))
        .subject(letter.subject.chars().map(plain).collect::<String>())
        .raw_header(HeaderValue::new(submitted, "auto-generated".to_owned()))
        .singlepart(SinglePart::plain(letter.text))
        .map_err(|error| format!("write the mail: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quire_coordinator::settings::Secret;
    use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
    use tokio::net::TcpListener;

    fn relay(port: u16, tls: MailTls) -> MailSettings {
        let login = Some(("quire".to_owned(), Secret::new("hush")));
        MailSettings { host: "127.0.0.1".into(), port, tls, from: "quire@example.org".into(), login }
    }

    fn letter() -> OutgoingMail {
        OutgoingMail {
            to: "it@example.org".into(),
            id: "07070707-9-1-20".into(),
            subject: "low toner\r\nBcc: all@example.org".into(),
            text: "Black of M605: 4 % left\n.\nend".into(),
        }
    }

    /// A relay that takes one mail and answers what it heard.
    async fn one_mail(listener: TcpListener, offer: &'static str) -> Vec<String> {
        let (stream, _) = listener.accept().await.unwrap();
        let (read, mut write) = stream.into_split();
        let (mut lines, mut heard, mut data) = (BufReader::new(read).lines(), Vec::new(), false);
        write.write_all(b"220 relay\r\n").await.unwrap();
        while let Ok(Some(line)) = lines.next_line().await {
            let answer = match line.split(' ').next().unwrap_or_default() {
                "." if data => "250 taken",
                _ if data => "",
                "EHLO" => offer,
                "AUTH" => "235 welcome",
                "DATA" => "354 go on",
                "QUIT" => "221 bye",
                _ => "250 ok",
            };
            data = (data || line == "DATA") && line != ".";
            heard.push(line);
            if !answer.is_empty() && write.write_all(format!("{answer}\r\n").as_bytes()).await.is_err() {
                break;
            }
        }
        heard
    }

    #[tokio::test]
    async fn a_relay_takes_a_mail_and_a_subject_is_one_line() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let heard = tokio::spawn(one_mail(listener, "250-relay\r\n250 AUTH PLAIN"));
        send(&relay(port, MailTls::Plain), letter()).await.unwrap();
        let heard = heard.await.unwrap();
        let has = |start: &str| heard.iter().any(|line| line.starts_with(start));
        for start in [
            "MAIL FROM:<quire@example.org>",
            "RCPT TO:<it@example.org>",
            "AUTH PLAIN ",
            "Auto-Submitted: auto-generated",
            "MIME-Version: 1.0",
            "Content-Type: text/plain; charset=utf-8",
        ] {
            assert!(has(start), "{start} in {heard:?}");
        }
        assert!(has("Message-ID: <07070707-9-1-20@quire>") && has(".."), "{heard:?}");
        assert!(!has("Bcc"), "{heard:?}");
    }

    #[tokio::test]
    async fn a_relay_that_says_nothing_is_not_waited_for() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let sent = send_within(Duration::from_millis(10), &relay(port, MailTls::Plain), letter()).await;
        assert!(sent.unwrap_err().contains("did not take it"));
    }

    #[tokio::test]
    async fn without_starttls_nothing_is_sent() {
        drop(rustls::crypto::ring::default_provider().install_default());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let heard = tokio::spawn(one_mail(listener, "250-relay\r\n250 AUTH PLAIN"));
        let why = send(&relay(port, MailTls::StartTls), letter()).await.unwrap_err();
        assert!(!why.contains("hush"), "{why}");
        let heard = heard.await.unwrap();
        assert!(!heard.iter().any(|line| line.starts_with("AUTH") || line.starts_with("MAIL")), "{heard:?}");
    }

    #[tokio::test]
    async fn a_relay_that_cannot_prove_who_it_is_gets_nothing() {
        let (at, heard) = crate::alerts::tests::untrusted_tls_server().await;
        let why = send(&relay(at.port(), MailTls::Implicit), letter()).await.unwrap_err();
        assert!(why.to_lowercase().contains("certificate") && !why.contains("hush"), "{why}");
        assert!(!heard.await.unwrap());
    }
}
