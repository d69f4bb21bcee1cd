//! Alert mail over SMTP, through the relay named in the settings.
//!
//! The notifier combines the notifications that are due for one mailbox into one mail.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quire_cluster::net::dns;
use quire_coordinator::alert::severity;
use quire_coordinator::settings::{MailSettings, MailTls};
use quire_coordinator::store::alert_keys::subject_rank;
use quire_proto::id::Millis;
use quire_proto::store::AlertRow;
use quire_proto::text::leading_count;
use quire_web::list::percent_encode;
pub(super) use quire_web::outgoing::mail::OutgoingMail;
use quire_web::outgoing::mail::{LOSS_HAS_GROWN, RelaySecurity, SmtpRelay, subject_with_printers};
use quire_web::outgoing::many_alerts::{MAX_IN_FULL, short_list};
use quire_web::outgoing::oauth::ClientCredentials;
use quire_web::outgoing::{SendFailure, catch_panic};
use zeroize::Zeroizing;

use super::notifier::OutgoingAlert;
use super::webhook::{WebhookClient, resolve};

/// Timeout for a whole mail.
const SEND_TIMEOUT: Duration = Duration::from_secs(60);

/// The rules that a subject names for each state. The most urgent come first, and then those of the widest subjects.
const MAX_NAMED_RULES: usize = 2;

/// How the relay and its token endpoint are reached.
pub(super) struct RelayRoute {
    /// The client for the token endpoint, or why there is none.
    pub(super) http: Result<WebhookClient, String>,
    /// The Web Admin named the relay, so it must have a public address.
    pub(super) public_only: bool,
}

/// Sends a mail, and returns once the relay has accepted it. The error text contains neither user nor password.
pub(super) async fn send(
    route: &RelayRoute,
    settings: &MailSettings,
    mail: OutgoingMail,
) -> Result<(), String> {
    let sending =
        async { send_within(SEND_TIMEOUT, route, settings, mail).await.map_err(SendFailure::Refused) };
    catch_panic(sending).await.map_err(|failure| failure.reason().to_owned())
}

/// Returns the password, or fetches an OAuth access token.
async fn login_secret(route: &RelayRoute, settings: &MailSettings) -> Result<Zeroizing<String>, String> {
    let secret = settings.login.as_ref().map_or("", |(_, secret)| secret.expose());
    let Some(oauth) = &settings.oauth else { return Ok(Zeroizing::new(secret.to_owned())) };

    let routed = route.http.as_ref()?.client_for(&oauth.token_url).await?;
    let credentials = ClientCredentials {
        token_url: &oauth.token_url,
        client_id: &oauth.client_id,
        client_secret: secret,
        scope: oauth.scope.as_deref(),
    };
    credentials
        .access_token(&routed.client)
        .await
        .map_err(|failure| routed.explain(failure).reason().to_owned())
}

async fn send_within(
    timeout: Duration,
    route: &RelayRoute,
    settings: &MailSettings,
    mail: OutgoingMail,
) -> Result<(), String> {
    let host = settings.host.trim_matches(['[', ']']);
    let addresses = resolve(host, settings.port, route.public_only).await?;
    let secret = login_secret(route, settings).await?;

    let security = match settings.tls {
        MailTls::Implicit => RelaySecurity::Tls,
        MailTls::StartTls => RelaySecurity::Starttls,
        MailTls::Plain => RelaySecurity::None,
    };
    let login = settings.login.as_ref().map(|(user, _)| (user.as_str(), secret.as_str()));
    let relay = SmtpRelay {
        host,
        addresses: &addresses,
        security,
        how_to_send_plain: "begin the relay's address with smtp+insecure://",
        from: &settings.from,
        from_name: None,
        reply_to: None,
        login,
        is_oauth: settings.oauth.is_some(),
        timeout,
    };

    relay.send(mail, None, &[]).await.map(drop).map_err(|failure| {
        dns::report_failure(host);
        failure.reason().to_owned()
    })
}

pub(super) fn state(row: &AlertRow) -> &'static str {
    if row.open { "open" } else { "cleared" }
}

/// `[Quire acme] open: low toner - Front desk`, or `[Quire acme] 2 open: printers lost; 30 cleared: printer silent`.
pub(super) fn subject(cluster: &str, alerts: &[OutgoingAlert]) -> String {
    let summary = match alerts {
        [alert] => format!("{}: {}", state(&alert.shown), alert.shown.rule),
        _ => Vec::from_iter([true, false].into_iter().filter_map(|open| summarize(alerts, open))).join("; "),
    };

    let printers =
        alerts.iter().filter_map(|alert| Some((&alert.stored.device, alert.details.title.clone()?)));
    subject_with_printers(format!("[Quire {cluster}] {summary}"), titles(alerts).chain(printers))
}

/// The titles of the alerts, each with its alert's id: open ones first, and then the largest.
pub(super) fn titles(alerts: &[OutgoingAlert]) -> impl Iterator<Item = (&String, String)> {
    let mut rows =
        Vec::from_iter(alerts.iter().map(|alert| &alert.shown).filter(|row| !row.title.is_empty()));
    rows.sort_by_key(|row| (!row.open, Reverse(leading_count(&row.title))));
    rows.into_iter().map(|row| (&row.id, shown_title(row)))
}

fn shown_title(row: &AlertRow) -> String {
    let title = row.title.replace(char::is_control, " ");
    if has_grown(row) { format!("{title}, more than before") } else { title }
}

pub(super) fn has_grown(row: &AlertRow) -> bool {
    row.open && row.repeats > 0 && !row.is_reminder
}

/// `open: printers lost - 26 printers in Office (10.20.1.0/24)`.
pub(super) fn headline(row: &AlertRow) -> String {
    let start = format!("{}: {}", state(row), row.rule);
    if row.title.is_empty() { start } else { format!("{start} - {}", shown_title(row)) }
}

/// The number and the rules of the open or the cleared alerts, if there are any.
fn summarize(alerts: &[OutgoingAlert], open: bool) -> Option<String> {
    let rows = Vec::from_iter(alerts.iter().map(|alert| &alert.shown).filter(|row| row.open == open));
    let state = state(rows.first()?);

    let ranked =
        rows.iter().map(|row| (Reverse(severity(row)), subject_rank(&row.subject), row.rule.as_str()));
    let rules = BTreeSet::from_iter(ranked);
    let named = Vec::from_iter(rules.iter().take(MAX_NAMED_RULES).map(|(.., rule)| *rule)).join(", ");
    let more = if rules.len() > MAX_NAMED_RULES { " and others" } else { "" };
    Some(format!("{} {state}: {named}{more}", rows.len()))
}

/// The text of a mail: open alerts before cleared ones, and the most urgent first. Many of one kind share a paragraph.
pub(super) fn text(alerts: &[OutgoingAlert]) -> String {
    let mut kinds: BTreeMap<_, Vec<&OutgoingAlert>> = BTreeMap::new();
    for alert in alerts {
        let row = &alert.shown;
        let kind = (!row.open, Reverse(severity(row)), subject_rank(&row.subject), &row.rule);
        kinds.entry(kind).or_default().push(alert);
    }

    let mut paragraphs = Vec::new();
    for kind in kinds.into_values() {
        if kind.len() > MAX_IN_FULL {
            paragraphs.push(many_paragraph(&kind));
        } else {
            paragraphs.extend(kind.into_iter().map(mail_paragraph));
        }
    }
    paragraphs.join("\n")
}

fn many_paragraph(alerts: &[&OutgoingAlert]) -> String {
    let OutgoingAlert { shown: row, details, .. } = alerts[0];
    let heading = format!("{} {}: {} ({})", alerts.len(), state(row), row.rule, severity(row));
    let link = details
        .list_link
        .as_ref()
        .map(|list| format!("{list}?rule={}&state={}", percent_encode(&row.rule), state(row)));

    short_list(&heading, alerts.iter().map(|alert| one_line(alert)), link.as_deref())
}

/// An alert's text and its printer's place.
pub(super) fn one_line(alert: &OutgoingAlert) -> String {
    let row = &alert.shown;
    // The text of a loss ends with its remedy, which is of no use once it has ended.
    let text = if row.open || row.title.is_empty() { &row.what } else { &row.why };
    format!("{}{}", quire_web::plain_alert_text(text), alert.details.suffix())
}

/// The text of one alert in a mail.
pub(super) fn mail_paragraph(alert: &OutgoingAlert) -> String {
    let row = &alert.shown;
    let mut text = format!("{}\n  {}\n", headline(row), quire_web::plain_alert_text(&row.what));
    if has_grown(row) {
        text.push_str(&format!("  {LOSS_HAS_GROWN}\n"));
    }
    if row.is_reminder {
        text.push_str("  It is still open, and no longer acknowledged or snoozed.\n");
    }
    text.push_str(&format!("  severity: {}\n", severity(row)));
    for detail in alert.details.known() {
        text.push_str(&format!("  {}: {}\n", detail.label, detail.value));
    }

    let time = |at_ms| quire_web::exact(&Millis(at_ms).rfc3339());
    text.push_str(&format!("  raised {}\n", time(row.raised_at_ms)));
    if !row.open {
        text.push_str(&format!(
            "  cleared {}: {}\n",
            time(row.cleared_at_ms),
            quire_web::plain_alert_text(&row.why)
        ));
    }
    text.push_str(&format!("  alert {}\n", row.id));
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use quire_coordinator::settings::Secret;
    use quire_test_support::smtp::SmtpMock;
    use tokio::net::TcpListener;

    fn relay(port: u16, tls: MailTls) -> MailSettings {
        let login = Some(("quire".to_owned(), Secret::new("hush")));
        MailSettings {
            host: "127.0.0.1".into(),
            port,
            tls,
            from: "quire@example.org".into(),
            login,
            oauth: None,
        }
    }

    fn route() -> RelayRoute {
        RelayRoute { http: Err("no OAuth".to_owned()), public_only: false }
    }

    fn test_mail() -> OutgoingMail {
        OutgoingMail {
            to: "it@example.org".into(),
            id: "07070707-9-1-20".into(),
            subject: "low toner\r\nBcc: all@example.org".into(),
            text: "Black of M605: 4 % left\n.\nend".into(),
        }
    }

    #[tokio::test]
    async fn alert_mail_reaches_the_smtp_relay_and_its_subject_cannot_inject_headers() {
        let smtp = SmtpMock::start("127.0.0.1:0").unwrap();

        send(&route(), &relay(smtp.port, MailTls::Plain), test_mail()).await.unwrap();

        let mut received = smtp.commands();
        received.extend(smtp.mails()[0].data.lines().map(str::to_owned));
        let has = |start: &str| received.iter().any(|line| line.starts_with(start));
        for start in [
            "MAIL FROM:<quire@example.org>",
            "RCPT TO:<it@example.org>",
            "AUTH PLAIN ",
            "Auto-Submitted: auto-generated",
            "MIME-Version: 1.0",
            "Content-Type: text/plain; charset=utf-8",
        ] {
            assert!(has(start), "{start} in {received:?}");
        }
        assert!(has("Message-ID: <07070707-9-1-20@quire>") && has(".."), "{received:?}");
        assert!(!has("Bcc"), "{received:?}");
    }

    #[tokio::test]
    async fn fourth_concurrent_alert_mail_waits_for_a_free_smtp_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let route = route();
        let relay = relay(listener.local_addr().unwrap().port(), MailTls::Plain);

        let three = futures::future::join_all([(); 3].map(|()| send(&route, &relay, test_mail())));
        let fourth = async {
            let mut open = Vec::new();
            for _ in 0..3 {
                open.push(listener.accept().await.unwrap());
            }
            send_within(Duration::from_millis(100), &route, &relay, test_mail()).await.unwrap_err();
            assert!(tokio::time::timeout(Duration::from_millis(10), listener.accept()).await.is_err());
        };

        tokio::join!(three, fourth);
    }

    #[tokio::test]
    async fn alert_mail_to_a_silent_smtp_relay_times_out() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();

        let sent =
            send_within(Duration::from_millis(10), &route(), &relay(port, MailTls::Plain), test_mail()).await;

        assert!(sent.unwrap_err().contains("did not take it"));
    }

    #[tokio::test]
    async fn smtp_relay_without_starttls_gets_no_login_or_mail() {
        quire_proto::tls::install_provider();
        let smtp = SmtpMock::start("127.0.0.1:0").unwrap();

        let why = send(&route(), &relay(smtp.port, MailTls::StartTls), test_mail()).await.unwrap_err();

        assert!(why.ends_with("A login is never sent unencrypted") && !why.contains("hush"), "{why}");
        let received = smtp.commands();
        assert!(
            !received.iter().any(|line| line.starts_with("AUTH") || line.starts_with("MAIL")),
            "{received:?}"
        );
    }

    #[tokio::test]
    async fn smtp_relay_with_an_untrusted_certificate_gets_no_mail() {
        let (at, received) = crate::alerts::tests::untrusted_tls_server().await;
        let why = send(&route(), &relay(at.port(), MailTls::Implicit), test_mail()).await.unwrap_err();
        assert!(why.to_lowercase().contains("certificate") && !why.contains("hush"), "{why}");
        assert!(!received.await.unwrap());
    }

    #[tokio::test]
    async fn smtp_relay_without_tls_gets_mail_only_after_the_remedy_of_the_error() {
        quire_proto::tls::install_provider();
        let smtp = SmtpMock::start("127.0.0.1:0").unwrap();
        let without_login = |tls| MailSettings { login: None, ..relay(smtp.port, tls) };

        for tls in [MailTls::StartTls, MailTls::Implicit] {
            let why = send(&route(), &without_login(tls), test_mail()).await.unwrap_err();
            assert!(why.ends_with("with smtp+insecure://"), "{why}");
        }
        send(&route(), &without_login(MailTls::Plain), test_mail()).await.unwrap();

        assert_eq!(smtp.mails().len(), 1);
    }

    #[tokio::test]
    async fn smtp_relay_with_a_blank_line_in_its_ehlo_reply_gets_the_mail() {
        let smtp = SmtpMock::start("127.0.0.1:0").unwrap();
        smtp.answer("EHLO", "250-relay\r\n250-   \r\n250 AUTH PLAIN");

        send(&route(), &relay(smtp.port, MailTls::Plain), test_mail()).await.unwrap();

        assert_eq!(smtp.mails().len(), 1);
    }

    #[tokio::test]
    async fn smtp_replies_that_precede_the_tls_handshake_fail_the_mail() {
        quire_proto::tls::install_provider();
        let smtp = SmtpMock::start("127.0.0.1:0").unwrap();
        smtp.answer("EHLO", "250-relay\r\n250 STARTTLS");
        smtp.answer("STARTTLS", "220 go on\r\n250 relay\r\n250 ok\r\n250 ok\r\n354 go on\r\n250 taken");

        let why = send(&route(), &relay(smtp.port, MailTls::StartTls), test_mail()).await.unwrap_err();

        assert!(why.contains("unexpected data after the STARTTLS reply"), "{why}");
    }

    #[tokio::test]
    async fn smtp_relay_may_offer_starttls_in_lower_case() {
        quire_proto::tls::install_provider();
        let smtp = SmtpMock::start("127.0.0.1:0").unwrap();
        smtp.answer("EHLO", "250-relay\r\n250 starttls");
        smtp.answer("STARTTLS", "454 the certificate is missing");

        let why = send(&route(), &relay(smtp.port, MailTls::StartTls), test_mail()).await.unwrap_err();

        assert!(why.contains("the certificate is missing"), "{why}");
    }

    #[tokio::test]
    async fn mail_is_not_sent_if_the_relay_accepts_it_without_asking_for_its_text() {
        let smtp = SmtpMock::start("127.0.0.1:0").unwrap();
        smtp.answer("DATA", "250 ok");

        let why = send(&route(), &relay(smtp.port, MailTls::Plain), test_mail()).await.unwrap_err();

        assert!(why.contains("250"), "{why}");
    }

    #[test]
    fn panic_while_sending_fails_only_that_mail() {
        let smtp = SmtpMock::start("127.0.0.1:0").unwrap();
        let relay = relay(smtp.port, MailTls::Plain);
        // Tokio panics when a runtime without I/O opens a socket.
        let without_io = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();

        // More than the relay has connections, so a permit that was not returned would stop the last mail.
        for _ in 0..4 {
            let why = without_io.block_on(send(&route(), &relay, test_mail())).unwrap_err();
            assert!(why.contains("a fault in Quire"), "{why}");
        }

        tokio::runtime::Runtime::new().unwrap().block_on(send(&route(), &relay, test_mail())).unwrap();
        assert_eq!(smtp.mails().len(), 1);
    }
}
