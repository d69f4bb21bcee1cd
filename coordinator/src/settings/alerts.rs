//! The `[[alert]]`, `[[recipient]]`, `[alerts]` and `[mail]` sections: alert rules, their notification targets, and the mail relay.
//!
//! The part of a webhook URL after the host is a secret: it is sealed, redacted, and never quoted.

pub(super) mod monthly_mail;

use quire_proto::input::{HostPort, NotifyKind, UrlRanges};
use quire_proto::message::severity::AlertSeverity;

use self::monthly_mail::MonthlyMailChoice;
use super::builtin_rules::{BUILTIN_ALERTS, DrainExcuse, NO_LEADER, names_rule, severity_or_default};
use super::form::{TomlField, TomlTable};
use super::secrets::{REDACTED, Secret};
use super::{Settings, duration_within, set_if_some};
use crate::condition::AlertCondition;
use crate::version::VERSION_18;

/// One `[[alert]]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AlertRule {
    /// Unique among the rules.
    pub name: String,
    /// When to raise it.
    pub condition: AlertCondition,
    /// How long the condition must hold first, in milliseconds.
    pub for_ms: u64,
    /// `None` means the default for its name.
    pub severity: Option<AlertSeverity>,
    /// Who is notified.
    pub notify: Vec<NotifyTarget>,
    /// `None` for a rule that is written in the settings.
    pub builtin: Option<BuiltinRule>,
}

impl AlertRule {
    /// The severity of its alerts.
    pub fn severity_in_force(&self) -> AlertSeverity {
        self.severity.unwrap_or_else(|| severity_or_default(0, &self.name))
    }
}

/// One `[[recipient]]`: mailboxes and webhooks that choose their alerts, whatever the rules' `notify` says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AlertRecipient {
    /// Unique among the recipients.
    pub name: String,
    pub notify: Vec<NotifyTarget>,
    /// The least severity that it gets.
    pub severity: Option<AlertSeverity>,
    /// The names of the rules that it gets at any severity.
    pub rules: Vec<String>,
    /// Whether its webhooks get several alerts in one request.
    pub grouped: bool,
    /// `None` unless it has asked for that mail.
    pub monthly_mail: Option<MonthlyMailChoice>,
}

impl AlertRecipient {
    /// Whether it gets the alerts of this rule. A recipient that has chosen nothing gets all.
    pub fn gets(&self, rule: &str, severity: AlertSeverity) -> bool {
        if self.monthly_mail == Some(MonthlyMailChoice::Only) {
            return false;
        }

        self.severity.map_or(self.rules.is_empty(), |least| severity >= least)
            || self.rules.iter().any(|name| names_rule(name, rule))
    }
}

/// Where an alert's notifications go.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NotifyTarget {
    /// The Web Admin.
    Upstream,
    /// An HTTP endpoint.
    Webhook {
        /// The host, with its port if the URL has one. Only this part may be shown.
        host: String,
        /// The whole URL.
        url: Secret,
    },
    /// A mailbox.
    Mail(String),
}

/// Section `[mail]`: the relay through which mail leaves the site.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MailSettings {
    /// The relay's host name or address.
    pub host: String,
    pub port: u16,
    pub tls: MailTls,
    /// The sender's address.
    pub from: String,
    /// User and password, if the relay requires a login.
    pub login: Option<(String, Secret)>,
    /// For a login by OAuth. The secret of `login` is then the client secret.
    pub oauth: Option<MailOAuth>,
}

/// Where the access token for the relay comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MailOAuth {
    /// The identity provider's token endpoint.
    pub token_url: String,
    /// The application's id at the identity provider.
    pub client_id: String,
    /// `None` means the scope of Microsoft 365.
    pub scope: Option<String>,
}

/// How the connection to the relay is protected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MailTls {
    /// TLS from the first byte (RFC 8314).
    Implicit,
    /// TLS after STARTTLS (RFC 3207). Nothing is sent without it.
    StartTls,
    /// No TLS, because the relay is on the same machine, or the operator chose that for a relay without a login.
    Plain,
}

/// The most alert rules. Each is evaluated for every reading.
const MAX_RULES: usize = 100;
/// The most targets of one rule.
const MAX_TARGETS: usize = 16;
/// Length limit of a rule's name, which appears in keys, listings and mail subjects.
const MAX_RULE_NAME_BYTES: usize = 100;
/// Length limit of `console_url`, which every alert of a message repeats.
const MAX_CONSOLE_URL_BYTES: usize = 200;
/// The longest `for`: a week.
const MAX_FOR_MS: u64 = 7 * 86_400_000;

pub(super) fn rules(entries: &TomlField<'_>) -> Vec<AlertRule> {
    let mut rules: Vec<AlertRule> = Vec::new();
    for item in entries.list("a list of tables: write [[alert]] with two brackets") {
        let Some(mut table) = item.table() else { continue };
        let name_field = table.require("name", "write name = \"low toner\"");
        let name = name_field.as_ref().and_then(|field| field.parsed("\"low toner\"", parse_rule_name));
        let when = table.require("when", "write the condition, such as 'supply.percent < 15'");
        let condition = when.and_then(|field| read_condition(&field, name.as_deref().unwrap_or_default()));
        let for_ms =
            table.take("for").and_then(|field| field.parsed("\"10m\"", duration_within(0, MAX_FOR_MS)));
        let notify =
            table.require("notify", "write notify = [\"upstream\"]").map(|field| read_targets(&field));
        let severity = table.take_since(VERSION_18, "severity").and_then(|field| read_severity(&field));
        table.finish(&["name", "when", "for", "severity", "notify"]);

        let Some(name_field) = name_field else { continue };
        let Some(name) = name else { continue };
        let Some(condition) = condition else { continue };
        let Some(notify) = notify else { continue };

        if rules.iter().any(|rule| rule.name == name) {
            name_field.reject("is the name of an earlier alert: choose another");
        }
        if rules.len() == MAX_RULES {
            name_field.reject(format_args!("is one rule too many: there may be {MAX_RULES}"));
            break;
        }

        rules.push(AlertRule {
            name,
            condition,
            for_ms: for_ms.unwrap_or(0),
            severity,
            notify,
            builtin: None,
        });
    }
    rules
}

fn read_severity(field: &TomlField<'_>) -> Option<AlertSeverity> {
    field.parsed("\"critical\"", str::parse::<AlertSeverity>)
}

/// Parses a rule's `when`. In new settings, also reports texts that can never match.
fn read_condition(field: &TomlField<'_>, rule_name: &str) -> Option<AlertCondition> {
    let parse =
        |text: &str| AlertCondition::parse(text).map_err(|error| format!("rule `{rule_name}`, {error}"));
    let condition = field.parsed("'supply.percent < 15'", parse)?;

    if field.is_new()
        && let Some(why) = condition.never_matches()
    {
        field.reject(format_args!("rule `{rule_name}`: {why}"));
    }
    Some(condition)
}

/// Reads `[[recipient]]`. `settings` has the rules and the default targets.
pub(super) fn recipients(entries: &TomlField<'_>, settings: &Settings) -> Vec<AlertRecipient> {
    // An alert's row records the deliveries to this many targets.
    let lists = settings.alerts.iter().map(|rule| &rule.notify).chain([&settings.default_targets]);
    let count =
        |list: &Vec<NotifyTarget>| list.iter().filter(|target| **target != NotifyTarget::Upstream).count();
    let mut most_targets = lists.map(count).max().unwrap_or(0);

    let mut recipients: Vec<AlertRecipient> = Vec::new();
    for item in entries.list("a list of tables: write [[recipient]] with two brackets") {
        let Some(mut table) = item.table() else { continue };
        let name_field = table.require("name", "write name = \"On call\"");
        let name = name_field.as_ref().and_then(|field| field.parsed("\"On call\"", parse_rule_name));
        let notify_field = table.require("notify", "write notify = [\"mailto:NAME@HOST\"]");
        let notify = notify_field.as_ref().map(read_targets).unwrap_or_default();
        let severity = table.take("severity").and_then(|field| read_severity(&field));
        let rules = table.take("rules").map(|field| read_rule_names(&field, settings)).unwrap_or_default();
        let grouped = table.take("grouped").and_then(|field| field.boolean()).unwrap_or(true);
        let has_chosen_alerts = severity.is_some() || !rules.is_empty();
        let monthly_mail = table
            .take("monthly_mail")
            .and_then(|field| monthly_mail::read(&field, &notify, has_chosen_alerts));
        table.finish(&["name", "notify", "severity", "rules", "grouped", "monthly_mail"]);

        let Some((name_field, name)) = name_field.zip(name) else { continue };
        let Some(notify_field) = notify_field else { continue };
        if recipients.iter().any(|recipient| recipient.name == name) {
            name_field.reject("is the name of an earlier recipient: choose another");
        }
        if notify_field.is_empty_list() || notify.contains(&NotifyTarget::Upstream) {
            notify_field.reject("needs a mailbox or a webhook, and takes nothing else");
        }
        most_targets += notify.len().max(1);
        if most_targets > MAX_TARGETS {
            notify_field.reject(format_args!(
                "an alert could have more than {MAX_TARGETS} mailboxes and webhooks: use a mailing list"
            ));
            break;
        }

        recipients.push(AlertRecipient { name, notify, severity, rules, grouped, monthly_mail });
    }
    recipients
}

/// In new settings, also reports the names that no rule has.
fn read_rule_names(field: &TomlField<'_>, settings: &Settings) -> Vec<String> {
    let own = settings.alerts.iter().map(|rule| rule.name.as_str());
    let known = Vec::from_iter(BUILTIN_ALERTS.iter().map(|alert| alert.name).chain([NO_LEADER]).chain(own));

    let mut names = Vec::new();
    for item in field.list("a list such as [\"low toner\"]") {
        let Some(name) = item.parsed("\"low toner\"", parse_rule_name) else { continue };
        // The settings into which this text is merged may have the rule.
        if item.is_new() && !known.iter().any(|rule| names_rule(&name, rule)) {
            item.report_missing("rules", format_args!("no rule is named `{name}`; use {}", known.join(", ")));
        }
        names.push(name);
    }
    names
}

/// Reads `[alerts]`.
pub(super) fn read_section(section: &TomlField<'_>, into: &mut Settings) {
    if !section.is_table() {
        section.reject("is a section with the keys `builtin` and `notify`: for a rule, write [[alert]]");
        return;
    }
    let Some(mut table) = section.table() else { return };

    set_if_some(&mut into.builtin_alerts, table.take("builtin").and_then(|field| field.boolean()));
    if let Some(field) = table.take("notify") {
        into.default_targets = read_targets(&field);
    }
    if let Some(field) = table.take("console_url") {
        into.console_url = field.parsed("\"https://quire.example.org\"", parse_console_url);
    }

    table.finish(&["builtin", "notify", "console_url"]);
}

/// The error does not quote the text, which may be a pasted login link.
fn parse_console_url(text: &str) -> Result<String, &'static str> {
    let url = text.trim().trim_end_matches('/');
    let host = url.strip_prefix("https://").or(url.strip_prefix("http://")).unwrap_or_default();
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || ".-_:[]".contains(c);

    if host.is_empty() || url.len() > MAX_CONSOLE_URL_BYTES || !host.chars().all(is_allowed) {
        return Err(
            "is not the address of a console: write https://HOST or http://HOST:PORT, without a path",
        );
    }
    Ok(url.to_owned())
}

fn parse_rule_name(text: &str) -> Result<String, String> {
    match text.trim() {
        "" => Err("is empty: write a text".to_owned()),
        text if text.len() > MAX_RULE_NAME_BYTES || text.chars().any(char::is_control) => {
            Err(format!("is longer than {MAX_RULE_NAME_BYTES} bytes, or not plain text"))
        }
        text => Ok(text.to_owned()),
    }
}

fn read_targets(field: &TomlField<'_>) -> Vec<NotifyTarget> {
    let items = field.list("a list such as [\"upstream\"]");
    if items.len() > MAX_TARGETS {
        field.reject(format_args!("names more than {MAX_TARGETS} targets"));
    }

    let mut targets: Vec<NotifyTarget> = Vec::new();
    for item in items.iter().take(MAX_TARGETS) {
        let Some(text) = item.text("\"upstream\"") else { continue };
        match parse_target(text) {
            // A target that is listed twice is notified once.
            Ok(target) if targets.contains(&target) => {}
            Ok(target) => targets.push(target),
            Err(reason) => item.reject_target(reason, NotifyKind::of(text)),
        }
    }
    targets
}

/// Errors never quote the text, because webhook URLs contain secrets.
fn parse_target(text: &str) -> Result<NotifyTarget, &'static str> {
    if text == "upstream" {
        return Ok(NotifyTarget::Upstream);
    }
    if let Some(address) = text.strip_prefix("mailto:") {
        return parse_mailbox(address)
            .map(NotifyTarget::Mail)
            .map_err(|_| "is not a mail address: write \"mailto:NAME@HOST\"");
    }
    let Some(url) = text.strip_prefix("webhook:") else {
        return Err(
            "is not a recipient: write \"upstream\", \"webhook:https://HOST/PATH\" or \"mailto:NAME@HOST\"",
        );
    };
    parse_webhook(url)
}

fn parse_webhook(url: &str) -> Result<NotifyTarget, &'static str> {
    let (is_plain, rest) = match (url.strip_prefix("https://"), url.strip_prefix("http://")) {
        (Some(rest), _) => (false, rest),
        (None, Some(rest)) => (true, rest),
        (None, None) => return Err("is not a webhook: write \"webhook:https://HOST/PATH\""),
    };
    let host = &url[UrlRanges::with_optional_scheme(url).authority];

    let is_forbidden = |c: char| c.is_whitespace() || c.is_control() || matches!(c, '"' | '<' | '>' | '\\');
    if host.is_empty() || url.chars().any(is_forbidden) {
        return Err("is not a webhook: write \"webhook:https://HOST/PATH\"");
    }
    if host.contains('@') {
        return Err(
            "has a login before the host: put the webhook's secrets in the path or query, which are stored encrypted",
        );
    }
    if rest.ends_with(REDACTED) {
        return Err("was blanked by `settings show`: write the webhook's whole address");
    }
    if is_plain && !is_loopback(host) {
        return Err("is not encrypted: write webhook:https:// (http only to this machine, 127.0.0.1)");
    }

    Ok(NotifyTarget::Webhook { host: host.to_owned(), url: Secret::new(url) })
}

/// Whether a host, with or without a port, is a loopback IP address.
fn is_loopback(host: &str) -> bool {
    let with_port = host.parse::<std::net::SocketAddr>().map(|socket| socket.ip());
    let without_port = || host.trim_start_matches('[').trim_end_matches(']').parse::<std::net::IpAddr>();
    with_port.or_else(|_| without_port()).is_ok_and(|ip| ip.is_loopback())
}

fn parse_mailbox(text: &str) -> Result<String, String> {
    let is_valid = |part: &str| {
        !part.is_empty() && part.chars().all(|c| c.is_ascii_graphic() && !"<>,;:\"@\\()[]".contains(c))
    };
    match text.split_once('@') {
        Some((user, host)) if text.len() <= 254 && is_valid(user) && is_valid(host) => Ok(text.to_owned()),
        _ => Err(format!("`{text}` is not a mail address: write NAME@HOST")),
    }
}

pub(super) fn mail(mut table: TomlTable<'_>) -> Option<MailSettings> {
    let relay = table.require("relay", "write relay = \"smtps://mail.example.org\"");
    let relay = relay.and_then(|field| field.parsed("\"smtps://mail.example.org\"", parse_relay));
    let from = table.require("from", "write from = \"quire@example.org\"");
    let from = from.and_then(|field| field.parsed("\"quire@example.org\"", parse_mailbox));

    let mut user = table.take("user");
    let mut password = table.take("password");
    let mut oauth = None;
    if let Some(client_id) = table.take("client_id") {
        if let Some(password) = password {
            password.reject("is not used with OAuth: remove it, or remove client_id");
        }

        // With OAuth, the login consists of the mailbox and the client secret.
        let mailbox = user.or_else(|| table.require("user", "write the address of the mailbox that sends"));
        let client_secret = table.require("client_secret", "write the application's secret");
        (user, password) = mailbox.zip(client_secret).unzip();
        oauth = read_oauth(&mut table, &client_id);
    }
    let oauth_keys = ["client_secret", "token_url", "scope"].map(|key| table.take(key));
    if let Some(field) = oauth_keys.iter().flatten().next() {
        field.report_missing("client_id", "write it, or remove the other OAuth settings");
    }

    if relay.as_ref().is_some_and(|relay| relay.is_insecure)
        && let Some(field) = user.take().or(password.take())
    {
        field.reject("a login is never sent unencrypted: remove it, or use a relay with smtp:// or smtps://");
    }
    let login = read_login(user, password);
    table.finish(&["relay", "from", "user", "password", "client_id", "client_secret", "token_url", "scope"]);

    let Relay { tls, host, port, .. } = relay?;
    Some(MailSettings { host, port, tls, from: from?, login: login?, oauth })
}

fn read_oauth(table: &mut TomlTable<'_>, client_id: &TomlField<'_>) -> Option<MailOAuth> {
    let token_url = table.require("token_url", TOKEN_URL_FIX);
    let token_url = token_url.and_then(|field| field.parsed("a URL", parse_token_url));
    let scope = table.take("scope").and_then(|field| field.parsed("a scope", parse_login_text));
    let client_id = client_id.parsed("an id", parse_login_text);

    Some(MailOAuth { token_url: token_url?, client_id: client_id?, scope })
}

/// `Some(None)` if there is no login, and `None` after reporting a problem.
fn read_login(
    user: Option<TomlField<'_>>,
    password: Option<TomlField<'_>>,
) -> Option<Option<(String, Secret)>> {
    match (user, password) {
        (None, None) => Some(None),
        (Some(user), Some(password)) => {
            let user = user.parsed("\"quire\"", parse_login_text);
            let password = password.parsed("a password", parse_login_text).map(Secret::new);
            Some(Some((user?, password?)))
        }
        (Some(user), None) => {
            user.report_missing("password", "write both user and password, or neither");
            None
        }
        (None, Some(password)) => {
            password.report_missing("user", "write both user and password, or neither");
            None
        }
    }
}

fn parse_login_text(text: &str) -> Result<String, &'static str> {
    match text {
        "" => Err("is empty: write a text, or leave it out"),
        REDACTED => Err("was blanked by `settings show`: write the secret itself"),
        text => Ok(text.to_owned()),
    }
}

const TOKEN_URL_FIX: &str = "write \"https://login.microsoftonline.com/TENANT/oauth2/v2.0/token\"";

/// A token endpoint follows the same rules as a webhook URL.
fn parse_token_url(text: &str) -> Result<String, String> {
    parse_webhook(text).map(|_| text.to_owned()).map_err(|_| format!("is no HTTPS URL: {TOKEN_URL_FIX}"))
}

/// The parsed `mail.relay`.
struct Relay {
    tls: MailTls,
    host: String,
    port: u16,
    /// Written with `smtp+insecure://`.
    is_insecure: bool,
}

/// Parses `smtps://HOST[:465]`, `smtp://HOST[:587]` for STARTTLS, or `smtp+insecure://HOST[:25]`. To a loopback
/// address, `smtp://` uses no TLS.
fn parse_relay(text: &str) -> Result<Relay, String> {
    // The other error quotes the text.
    if text.contains('@') {
        return Err("has a login before the host: write user and password separately".to_owned());
    }
    let bad = || {
        format!(
            "`{text}` is not a relay: write smtps://HOST for TLS, smtp://HOST for STARTTLS, or \
             smtp+insecure://HOST for no encryption, each perhaps with :PORT"
        )
    };

    let (scheme, rest) = text.split_once("://").ok_or_else(bad)?;
    let (mut tls, default_port) = match scheme {
        "smtps" => (MailTls::Implicit, 465),
        "smtp" => (MailTls::StartTls, 587),
        "smtp+insecure" => (MailTls::Plain, 25),
        _ => return Err(bad()),
    };
    let is_insecure = tls == MailTls::Plain;

    let (host, port) = match HostPort::split(rest) {
        HostPort { host, port: Some(port) } if !host.ends_with(':') => {
            (host, port.parse().map_err(|_| bad())?)
        }
        _ => (rest, default_port),
    };

    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_' | '[' | ']' | ':');
    if host.is_empty() || port == 0 || !host.chars().all(is_allowed) {
        return Err(bad());
    }

    if tls == MailTls::StartTls && is_loopback(host) {
        tls = MailTls::Plain;
    }
    Ok(Relay { tls, host: host.to_owned(), port, is_insecure })
}

/// What a built-in rule has beyond the keys of `[[alert]]`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BuiltinRule {
    /// While this holds for one of a device's supplies, the device gets no alert, because the supply has its own.
    pub(crate) covered_by: Option<AlertCondition>,
    pub(crate) clear_after_ms: u64,
    pub(crate) drain_excuse: Option<DrainExcuse>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::{redact, seal_secrets};

    const TEXT: &str = "[[alert]]\nname = \"low\"\nwhen = 'supply.percent < 15'\nfor = \"10m\"\n\
        notify = [\"upstream\", \"webhook:https://hooks.example:8443/T0/secret?x=1\", \"mailto:it@example.org\"]\n\
        [mail]\nrelay = \"smtps://mail.example.org\"\nfrom = \"quire@example.org\"\nuser = \"quire\"\npassword = \"hush\"\n";

    fn refusal(text: &str) -> String {
        Settings::parse(text).expect_err(text).to_string()
    }

    #[test]
    fn alert_rules_and_mail_relay_are_parsed() {
        let settings = Settings::parse(TEXT).unwrap();

        let rule = &settings.alerts[0];
        assert_eq!((rule.name.as_str(), rule.for_ms, rule.notify.len()), ("low", 600_000, 3));
        assert!(
            matches!(&rule.notify[1], NotifyTarget::Webhook { host, .. } if host == "hooks.example:8443")
        );

        let mail = settings.mail.as_ref().unwrap();
        assert_eq!((mail.host.as_str(), mail.port, mail.tls), ("mail.example.org", 465, MailTls::Implicit));
        assert!(!format!("{settings:?}").contains("hush") && !format!("{settings:?}").contains("secret?"));

        for (text, wanted) in [
            ("smtp://mail.example.org", (MailTls::StartTls, "mail.example.org", 587)),
            ("smtp://mail.example.org:25", (MailTls::StartTls, "mail.example.org", 25)),
            ("smtp://127.0.0.1:2525", (MailTls::Plain, "127.0.0.1", 2525)),
            ("smtp+insecure://mail.example.org", (MailTls::Plain, "mail.example.org", 25)),
            ("smtp+insecure://10.1.0.9:2525", (MailTls::Plain, "10.1.0.9", 2525)),
            ("smtps://[::1]:465", (MailTls::Implicit, "[::1]", 465)),
        ] {
            let Relay { tls, host, port, .. } = parse_relay(text).unwrap();
            assert_eq!((tls, host.as_str(), port), wanted, "{text}");
        }
    }

    #[test]
    fn webhook_path_is_sealed_and_redacted_as_a_secret() {
        let sealed = seal_secrets(TEXT, &mut |path, clear| format!("sealed:{path}:{}", clear.len())).unwrap();
        assert!(
            sealed.contains("\"webhook:https://hooks.example:8443/sealed:alert[1].notify[2]:13\""),
            "{sealed}"
        );
        assert!(!sealed.contains("T0") && !sealed.contains("hush"));
        assert_eq!(seal_secrets(&sealed, &mut |_, _| panic!("sealed already")).unwrap(), sealed);
        assert!(Settings::parse(&sealed).is_ok());

        let shown = redact(&sealed);
        assert!(
            shown.contains("\"webhook:https://hooks.example:8443/…\"") && shown.contains("mailto:it@"),
            "{shown}"
        );
        let refused = refusal(&shown);
        assert!(refused.contains("line 5: alert[1].notify[2]: was blanked by `settings show`"), "{refused}");
        assert!(refused.contains("line 10: mail.password: was blanked"), "{refused}");

        let opened =
            crate::settings::open_secrets(&sealed, &mut |_, _| Some("T0/secret?x=1".to_owned())).unwrap();
        assert!(opened.contains("webhook:https://hooks.example:8443/T0/secret?x=1"), "{opened}");
    }

    #[test]
    fn alert_and_mail_errors_give_the_line_the_key_and_the_fix() {
        let alert = |when: &str, more: &str| format!("[[alert]]\nname = \"low\"\nwhen = '{when}'\n{more}");
        let notifying = |target: &str| alert("supply.percent < 15", &format!("notify = [\"{target}\"]"));
        let mail = |more: &str| format!("[mail]\nrelay = \"smtps://h\"\nfrom = \"a@b\"\n{more}");

        for (text, wanted) in [
            (
                alert("supply.precent < 15", "notify = []"),
                "line 3: alert[1].when: rule `low`, character 1: there is no field `supply.precent`: there are supply.index",
            ),
            (
                alert("supply.percent < 15", "notify = []\nfor = \"8d\""),
                "line 5: alert[1].for: `8d` is too long: 7d",
            ),
            (notifying("fax:1"), "line 4: alert[1].notify[1]: is not a recipient"),
            (notifying("mailto:it"), "line 4: alert[1].notify[1]: is not a mail address"),
            (notifying("mailto:a@b,c@d"), "line 4: alert[1].notify[1]: is not a mail address"),
            (notifying("webhook:https://"), "line 4: alert[1].notify[1]: is not a webhook"),
            (notifying("webhook:ftp://x/y"), "line 4: alert[1].notify[1]: is not a webhook"),
            (notifying("webhook:https://u:p@x/y"), "line 4: alert[1].notify[1]: has a login before the host"),
            (notifying("webhook:http://hooks.example/y"), "line 4: alert[1].notify[1]: is not encrypted"),
            (mail("user = \"u\""), "line 4: mail.password: is missing"),
            (mail("user = \"u\"\npassword = \"\""), "line 5: mail.password: is empty"),
            ("[mail]\nfrom = \"a@b\"".to_owned(), "line 1: mail.relay: is missing"),
            ("[mail]\nrelay = \"h\"\nfrom = \"a@b\"".to_owned(), "line 2: mail.relay: `h` is not a relay"),
            (
                "[mail]\nrelay = \"smtps://h\"\nfrom = \"a b\"".to_owned(),
                "line 3: mail.from: `a b` is not a mail",
            ),
        ] {
            let message = refusal(&text);
            assert!(message.starts_with(wanted), "{text}\n  wanted {wanted}\n  got    {message}");
        }

        let twice = Settings::parse(&notifying("mailto:a@b\", \"upstream\", \"mailto:a@b")).unwrap();
        assert_eq!(twice.alerts[0].notify, [NotifyTarget::Mail("a@b".into()), NotifyTarget::Upstream]);

        assert!(Settings::parse(&notifying("webhook:http://127.0.0.9:8080/y")).is_ok());
        assert!(Settings::parse(&notifying("webhook:http://[::1]:8080/y")).is_ok());
    }

    #[test]
    fn wrong_recipient_is_refused_with_its_key_and_a_webhook_of_one_is_sealed() {
        let recipient = |more: &str| format!("[[recipient]]\nname = 'Desk'\n{more}\n");
        let mailboxes = Vec::from_iter((0..16).map(|n| format!("mailto:{n}@x")));

        for (text, wanted) in [
            (recipient("notify = []"), "recipient[1].notify: needs a mailbox"),
            (recipient("notify = ['upstream']"), "recipient[1].notify: needs a mailbox"),
            (recipient("notify = ['mailto:a@x']\nseverity = 'high'"), "`high` is not a severity"),
            (recipient("notify = ['mailto:a@x']\nrules = ['low tonr']"), "no rule is named `low tonr`"),
            (recipient("notify = ['mailto:a@x']").repeat(2), "is the name of an earlier recipient"),
            (
                format!("alerts.notify = {mailboxes:?}\n{}", recipient("notify = ['mailto:a@x']")),
                "more than 16",
            ),
        ] {
            let refused = Settings::parse_new(&text).unwrap_err().to_string();
            assert!(refused.contains(wanted), "{text}: {refused}");
        }

        let hook = recipient("notify = ['webhook:https://hooks.example/hush']");
        assert!(!redact(&hook).contains("hush") && Settings::parse_new_at(&hook, 17).is_err());
    }

    #[test]
    fn every_webhook_error_names_the_kind_of_target() {
        for url in ["ftp://x/y", "https://", "https://u:p@x/y", "https://x/…", "http://x/y"] {
            assert!(parse_webhook(url).is_err_and(|why| why.contains("webhook")), "{url}");
        }
    }

    #[test]
    fn default_alert_targets_are_sealed() {
        let text = "[alerts]\nnotify = [\"webhook:https://hooks.example/hush\"]\n";

        let sealed = seal_secrets(text, &mut |path, _| format!("sealed:{path}")).unwrap();
        assert_eq!(sealed, text.replace("hush", "sealed:alerts[1].notify[1]"));
        assert_eq!(redact(text), text.replace("hush", REDACTED));
    }

    #[test]
    fn console_url_has_only_a_scheme_a_host_and_a_port() {
        assert_eq!(parse_console_url("http://[::1]:7480/").unwrap(), "http://[::1]:7480");
        for bad in ["quire", "https://", "ftp://h", "https://u:p@h", "https://h/login?code=1", "http://a b"] {
            assert!(parse_console_url(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn unencrypted_relay_takes_no_login() {
        let text = "[mail]\nrelay = 'smtp+insecure://relay'\nfrom = 'a@b'\n";
        assert_eq!(Settings::parse_new(text).unwrap().mail.unwrap().tls, MailTls::Plain);

        let oauth = "user = 'u'\nclient_id = 'i'\nclient_secret = 'hush'\ntoken_url = 'https://t/x'";
        for login in ["user = 'u'\npassword = 'hush'", "user = 'u'", "password = 'hush'", oauth] {
            let refused = refusal(&format!("{text}{login}"));
            assert!(refused.contains("never sent unencrypted") && !refused.contains('\n'), "{refused}");
        }
    }

    #[test]
    fn relay_with_a_login_in_its_address_is_refused_without_quoting_it() {
        let refused = refusal("[mail]\nrelay = 'smtps://u:hush@h'\nfrom = 'a@b'");
        assert!(refused.contains("mail.relay: has a login") && !refused.contains("hush"), "{refused}");
    }
}
