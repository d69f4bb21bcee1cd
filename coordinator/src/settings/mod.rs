//! The cluster's settings: types, parser and validation for the TOML described in `docs/settings.md`.
//!
//! The submodules parse the larger sections, seal and redact secrets, and describe the changes between two
//! settings. [`Settings::parse`] is all or nothing: it returns fully valid settings, or every problem with
//! its line. No message quotes a secret.
//!
//! Decisions that the TOML does not show:
//! - A prefix with host bits set (`10.1.0.5/16`) is refused: in `exclude` it could mean one or 65,536
//!   addresses.
//! - A range is converted to the fewest prefixes that make it up. After parsing, only the sweep cares about
//!   ranges: it treats all their addresses as hosts.
//! - The same prefix twice in one zone is refused. Overlapping prefixes are allowed, because `planner::units`
//!   assigns each address once. A segment without a zone that is entirely covered by segments with a zone is
//!   refused when it is applied ([`Settings::parse_new`]): the operator may have meant another network.
//! - A prefix shorter than /12 needs `{ prefix = "10.0.0.0/8", confirm_large = true }`. IPv6 prefixes shorter
//!   than /116 are too large to sweep, and need `hints`.
//! - Without `[[snmp]]`, the community is `public`, tried with v2c and then v1.
//! - Without `hops`, only the listed segments are swept, not the nodes' own links.
//! - `accept` says which found segments are swept without asking: `private` ones, none (`ask`), or public
//!   ones too (`all`).

use std::fmt;

use ipnet::IpNet;
use quire_proto::CLUSTER_VERSION;
use quire_proto::input::toml_size;
use toml::de::DeTable;

mod alerts;
pub(crate) mod builtin_rules;
mod changes;
mod credentials;
mod form;
mod hints;
pub mod history;
mod import;
mod labels;
mod masked;
mod merge;
mod normalize;
pub(crate) mod origins;
pub mod pause;
mod placement;
pub mod read_scope;
mod remote;
mod revision;
mod secret_sources;
mod secrets;
mod segments;
mod syntax_hint;
mod targets;

use crate::calendar::Schedule;
use crate::calendar::hours::WorkingHours;
use crate::calendar::local_time::SiteTimeZone;
use crate::version::VERSION_18;
pub use alerts::monthly_mail::MonthlyMailChoice;
pub use alerts::{AlertRecipient, AlertRule, BuiltinRule, MailOAuth, MailSettings, MailTls, NotifyTarget};
pub use credentials::{
    HttpLogin, ScopeWarning, SnmpCredential, SnmpEntry, SnmpScope, TriedCredential, V3User,
    credential_numbers, kept_credential_numbers, tried_credentials,
};
pub(crate) use credentials::{assign_credential_numbers, date_credentials};
pub use form::SettingsProblem;
use form::{ProblemCollector, TomlField, TomlTable};
pub use hints::HintSettings;
pub use import::{ImportEffect, NetworkImport, segments_key};
pub use labels::{NetworkLabel, NetworkLabels, written_labels};
pub use masked::{check_masked, scope_warnings_in, show};
pub use merge::{is_blank, merge, without_alert_rule};
pub use normalize::normalize;
pub use origins::{Provenance, SettingsOrigin};
pub use placement::Placement;
pub use quire_proto::input::{format_duration_ms, parse_duration_ms};
pub use quire_proto::usm::{AuthProtocol, KeyExtension, PrivProtocol};
pub use remote::{ExposureSettings, PrivacySettings, RemoteSettings, UpdateSettings};
pub use revision::{
    RevisionError, SettingsFile, SettingsInForce, SettingsRevision, has_site_sections, name_list,
    removal_warnings,
};
pub use secret_sources::{SecretSource, literal_secret_warnings, resolve_secret_sources};
pub use secrets::{Secret, open_secrets, redact, seal_secrets};
pub use segments::rules::{AppliedRules, NetworkRate, NetworkRules};
pub use segments::{AcceptPolicy, Segment};
pub use syntax_hint::syntax_hint;

/// Everything that an operator sets, with defaults for what the text left out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Where, when and how fast to search for printers.
    pub discovery: DiscoverySettings,
    /// How often to read them.
    pub metering: MeteringSettings,
    /// The entries of `[[snmp]]`. [`tried_credentials`] says what is sent.
    pub snmp: Vec<SnmpEntry>,
    /// Web pages and IPP.
    pub http: HttpSettings,
    /// Logins for devices' web pages.
    pub http_logins: Vec<HttpLogin>,
    /// Alert rules.
    pub alerts: Vec<AlertRule>,
    /// `[alerts] builtin`: whether the built-in rules also apply.
    pub builtin_alerts: bool,
    /// `[alerts] notify`: the targets of the rules that have no mailbox or webhook of their own.
    pub default_targets: Vec<NotifyTarget>,
    /// The mailboxes and webhooks that choose their alerts.
    pub recipients: Vec<AlertRecipient>,
    /// `[alerts] console_url`: the start of the links in notifications, without a final slash.
    pub console_url: Option<String>,
    /// Which nodes should own which units. The first entry that matches a unit applies.
    pub placements: Vec<Placement>,
    /// The mail server. Without it, no mail is sent.
    pub mail: Option<MailSettings>,
    /// How the leader talks to the Web Admin.
    pub upstream: UpstreamSettings,
    /// What the Web Admin may do.
    pub remote: RemoteSettings,
    /// What is masked before it leaves the site.
    pub privacy: PrivacySettings,
    /// When and how fast releases are installed.
    pub update: UpdateSettings,
    /// Whether known printers are checked for the exposure report.
    pub exposure: ExposureSettings,
    /// `[cluster] remove_after`: the milliseconds after which an offline member is removed.
    pub remove_after_ms: Option<u64>,
    /// Whether each part came from the site or the Web Admin. It is stored beside the text; `None` means that all came
    /// from the site.
    pub provenance: Option<Provenance>,
}

/// Section `[discovery]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiscoverySettings {
    /// Prefixes to sweep, without duplicates.
    pub segments: Vec<Segment>,
    /// Their names and locations.
    pub labels: NetworkLabels,
    /// `search_hours`, and the keys that networks and `[[zone]]` have of their own.
    pub rules: NetworkRules,
    /// How many routers away from each node's own links to search. `None` searches only `segments`.
    pub hops: Option<u32>,
    /// Which discovered segments are searched without an operator's approval.
    pub accept: AcceptPolicy,
    /// Addresses that are never contacted.
    pub exclude: Vec<IpNet>,
    /// Addresses that are collected but never reported upstream.
    pub hide: Vec<IpNet>,
    /// Whether all searching is suspended. Known devices are still read.
    pub paused: bool,
    /// When sweeps begin.
    pub schedule: Schedule,
    /// Whether live ranges and gateways also get slow probes at other times of the day.
    pub between_sweeps: bool,
    /// The period in which the silent ranges of networks above a /16 are probed; `None` for every sweep.
    pub silent_every_ms: Option<u64>,
    /// Packets per second; 0 is unlimited. A zone may have its own: see [`DiscoverySettings::rate_in`].
    pub rate: u32,
    /// What `rate` limits.
    pub rate_per: RatePer,
    /// Whether each node looks for printers that are attached to its own machine.
    pub local: bool,
    /// UDP port of the SNMP agents. It needs setting only for fleets behind port mappings.
    pub port: u16,
    /// Whether addresses that do not answer SNMP are probed by IPP and HTTP.
    pub without_snmp: bool,
    /// Whether the first samples of networks above a /16 are also pinged.
    pub ping: bool,
    /// The DSCP of SNMP packets and pings.
    pub dscp: u8,
    /// Where nodes learn of printers between sweeps.
    pub hints: HintSettings,
}

/// Section `[metering]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MeteringSettings {
    /// Milliseconds between two reads of a device; at least 10 s.
    pub every_ms: u64,
    /// Milliseconds without an answer after which a device expires.
    pub expire_after_ms: u64,
    /// When known devices are read without a request.
    pub hours: WorkingHours,
    /// Milliseconds between two status polls of a device. With `None`, only reads update the status.
    pub status_every_ms: Option<u64>,
}

/// Section `[http]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpSettings {
    /// TCP ports that may be contacted, in this order; none of [`PRINTING_PORTS`].
    pub ports: Vec<u16>,
    /// Whether pages that need JavaScript are opened in Chromium.
    pub chromium: bool,
}

/// Section `[upstream]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UpstreamSettings {
    pub mode: UpstreamMode,
    /// Milliseconds between two check-ins in normal mode.
    pub check_in_ms: u64,
}

/// How long the upstream link stays open.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum UpstreamMode {
    /// All the time.
    #[default]
    Service,
    /// Only to check in.
    Normal,
}

impl UpstreamMode {
    /// The mode with this name.
    pub fn parse(name: &str) -> Option<Self> {
        [Self::Service, Self::Normal].into_iter().find(|mode| mode.as_str() == name)
    }

    /// The mode's name in settings and status output.
    pub fn as_str(self) -> &'static str {
        match self {
            UpstreamMode::Service => "service",
            UpstreamMode::Normal => "normal",
        }
    }
}

/// Every problem of a refused text, in the order of its lines.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct BadSettings {
    /// Never empty.
    pub problems: Vec<SettingsProblem>,
}

impl fmt::Display for BadSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (n, problem) in self.problems.iter().take(MAX_LISTED_PROBLEMS).enumerate() {
            write!(f, "{}{problem}", if n == 0 { "" } else { "\n" })?;
        }

        match self.problems.len().saturating_sub(MAX_LISTED_PROBLEMS) {
            0 => Ok(()),
            more => write!(f, "\nand {more} more problems"),
        }
    }
}

/// Checks the size limits of a new text, without parsing it.
pub fn check_size(text: &str) -> Result<(), BadSettings> {
    toml_size::check(text).map_err(|reason| BadSettings {
        problems: vec![SettingsProblem { line: 1, key: String::new(), reason, target: None }],
    })
}

/// The most problems that one message lists.
const MAX_LISTED_PROBLEMS: usize = 100;
/// Size limit of the settings text, all of which goes through the log. A larger text is a mistake.
pub const MAX_SETTINGS_BYTES: usize = toml_size::MAX_BYTES;
/// The upper limit of `discovery.hops`. No one searches further away, and the TTL of a LAN device's reply would not
/// last.
pub const MAX_HOPS: u32 = 32;
/// The upper limit of `discovery.rate`. A higher rate is a typing error.
const MAX_RATE: u32 = 1_000_000;
const SECOND_MS: u64 = 1_000;
const DAY_MS: u64 = 86_400 * SECOND_MS;
/// The minimum of `metering.every` (`docs/settings.md`).
const MIN_EVERY_MS: u64 = 10 * SECOND_MS;
/// LPD and JetDirect, which has one port for each of up to three printers. They print whatever arrives, so nothing may
/// ever connect to them.
pub const PRINTING_PORTS: [u16; 4] = [515, 9100, 9101, 9102];

impl Settings {
    /// Parses the TOML described in `docs/settings.md`. Secrets may be clear or sealed.
    ///
    /// The error names every line with a problem, the key, and what to write instead.
    pub fn parse(text: &str) -> Result<Settings, BadSettings> {
        Settings::read(text, false, CLUSTER_VERSION)
    }

    /// Like [`Settings::parse`], for a text that is about to be applied. It also refuses what earlier releases wrongly
    /// accepted. `parse` cannot refuse that: a cluster may have such settings in force, and a node that cannot parse
    /// its settings stops working.
    pub fn parse_new(text: &str) -> Result<Settings, BadSettings> {
        Settings::parse_new_at(text, CLUSTER_VERSION)
    }

    /// Like [`Settings::parse_new`], for a cluster at this committed version. It also refuses the keys and alert
    /// fields that a node of that version could not read.
    pub fn parse_new_at(text: &str, cluster_version: u32) -> Result<Settings, BadSettings> {
        Settings::read(text, true, cluster_version)
    }

    fn read(text: &str, is_new: bool, cluster_version: u32) -> Result<Settings, BadSettings> {
        if is_new || text.len() > MAX_SETTINGS_BYTES {
            check_size(text)?;
        }

        let text = &*normalize(text);
        let root = DeTable::parse(text).map_err(|error| syntax_error(text, &error))?;
        secret_sources::refuse_unresolved(text, root.get_ref())?;

        let problems = ProblemCollector::of(text, is_new).at_version(cluster_version);
        let settings = read_settings(TomlTable::new("", 0, root.get_ref(), &problems), &problems);

        let problems = problems.into_sorted();
        if problems.is_empty() { Ok(settings) } else { Err(BadSettings { problems }) }
    }
}

/// The settings of a cluster before any were applied. There are no segments, so it searches nothing.
impl Default for Settings {
    fn default() -> Self {
        let every_ms = 3_600 * SECOND_MS;
        Settings {
            discovery: DiscoverySettings {
                segments: Vec::new(),
                labels: NetworkLabels::default(),
                rules: NetworkRules::default(),
                hops: None,
                accept: AcceptPolicy::default(),
                exclude: Vec::new(),
                hide: Vec::new(),
                schedule: Schedule::default(),
                between_sweeps: true,
                rate: 500,
                rate_per: RatePer::Zone,
                local: true,
                silent_every_ms: Some(28 * DAY_MS),
                port: 161,
                dscp: 0,
                without_snmp: false,
                ping: true,
                paused: false,
                hints: HintSettings::default(),
            },
            metering: MeteringSettings {
                every_ms,
                expire_after_ms: 42 * DAY_MS,
                hours: WorkingHours::default(),
                status_every_ms: None,
            },
            snmp: credentials::defaults(),
            http: HttpSettings { ports: vec![80, 443, 8080], chromium: true },
            http_logins: Vec::new(),
            alerts: Vec::new(),
            builtin_alerts: true,
            default_targets: Vec::new(),
            recipients: Vec::new(),
            console_url: None,
            placements: Vec::new(),
            mail: None,
            upstream: UpstreamSettings { mode: UpstreamMode::default(), check_in_ms: 300 * SECOND_MS },
            remote: RemoteSettings::default(),
            privacy: PrivacySettings::default(),
            update: UpdateSettings::default(),
            exposure: ExposureSettings::default(),
            remove_after_ms: None,
            provenance: None,
        }
    }
}

fn syntax_error(text: &str, error: &toml::de::Error) -> BadSettings {
    let at = error.span().map_or(0, |span| span.start);
    // Use only the message: the error's Display quotes the line, which may hold a secret.
    let reason = syntax_hint(text, at).unwrap_or(error.message());

    let problems = ProblemCollector::of(text, false);
    problems.add(at, "", format_args!("this is not TOML: {reason}"));
    BadSettings { problems: problems.into_sorted() }
}

fn read_settings<'a>(mut root: TomlTable<'a>, problems: &ProblemCollector) -> Settings {
    let mut settings = Settings::default();

    // Discovery comes first, because later sections need its time zone.
    if let Some(table) = root.section("discovery") {
        read_discovery(table, &mut settings.discovery, problems);
    }
    if let Some(entries) = root.take_since(VERSION_18, "zone") {
        settings.discovery.rules.read_zones(&entries);
    }
    if let Some(table) = root.section("metering") {
        read_metering(table, &mut settings.metering, settings.discovery.schedule.time_zone(), problems);
    }

    if let Some(entries) = root.take("snmp") {
        let wanted = "a list of tables: write [[snmp]] with two brackets";
        settings.snmp = entries.list(wanted).iter().filter_map(credentials::snmp).collect();
    }
    if let Some(table) = root.section("http") {
        read_http(table, &mut settings.http);
    }
    if let Some(entries) = root.take("http_login") {
        let wanted = "a list of tables: write [[http_login]] with two brackets";
        settings.http_logins = entries.list(wanted).iter().filter_map(credentials::http_login).collect();
    }

    if let Some(entries) = root.take("alert") {
        settings.alerts = alerts::rules(&entries);
    }
    if let Some(section) = root.take("alerts") {
        alerts::read_section(&section, &mut settings);
    }
    if let Some(entries) = root.take_since(VERSION_18, "recipient") {
        settings.recipients = alerts::recipients(&entries, &settings);
    }
    if let Some(table) = root.section("mail") {
        settings.mail = alerts::mail(table);
    }

    if let Some(entries) = root.take("placement") {
        settings.placements = placement::placements(&entries);
    }

    if let Some(table) = root.section("upstream") {
        read_upstream(table, &mut settings.upstream);
    }
    if let Some(table) = root.section("remote") {
        settings.remote = remote::remote(table);
    }
    if let Some(table) = root.section("privacy") {
        settings.privacy = remote::privacy(table);
    }
    if let Some(table) = root.section("update") {
        settings.update = remote::update(table, settings.discovery.schedule.time_zone());
    }
    if let Some(table) = root.section("exposure") {
        settings.exposure = remote::exposure(table);
    }
    if let Some(mut table) = root.section("cluster") {
        let duration = duration_within(60 * SECOND_MS, 365 * DAY_MS);
        settings.remove_after_ms =
            table.take("remove_after").and_then(|field| field.parsed("\"7d\"", duration));
        table.finish(&["remove_after"]);
    }

    root.finish(&[
        "[discovery]",
        "[[zone]]",
        "[metering]",
        "[[snmp]]",
        "[http]",
        "[[http_login]]",
        "[[alert]]",
        "[alerts]",
        "[[recipient]]",
        "[[placement]]",
        "[mail]",
        "[upstream]",
        "[remote]",
        "[privacy]",
        "[update]",
        "[exposure]",
        "[cluster]",
    ]);
    settings
}

/// Stores the value if the key was present and valid. An invalid one has already been reported.
fn set_if_some<T>(target: &mut T, value: Option<T>) {
    if let Some(value) = value {
        *target = value;
    }
}

fn read_discovery(mut table: TomlTable<'_>, into: &mut DiscoverySettings, problems: &ProblemCollector) {
    into.hints = hints::read(&mut table);
    problems.has_hints.set(!into.hints.sources.is_empty());
    if let Some(list) = table.take("segments") {
        (into.segments, into.labels) = segments::read(&list, &mut into.rules, problems);
    }

    into.hops = table.take("hops").and_then(|field| field.number(0..=MAX_HOPS));
    let accept = table.take("accept").and_then(|field| field.parsed("\"private\"", parse_accept));
    set_if_some(&mut into.accept, accept);

    let addresses = |field: TomlField<'_>| -> Vec<IpNet> {
        let items = field.list("a list of prefixes, ranges and addresses");
        items.iter().filter_map(segments::addresses).flatten().collect()
    };
    set_if_some(&mut into.exclude, table.take("exclude").map(addresses));
    set_if_some(&mut into.hide, table.take("hide").map(addresses));

    set_if_some(&mut into.paused, table.take("paused").and_then(|field| field.boolean()));
    let schedule =
        table.take("schedule").and_then(|field| field.parsed("\"Mon,Thu 02:00\"", Schedule::parse));
    set_if_some(&mut into.schedule, schedule);
    // A site that has chosen its times may have promised them to its security staff.
    let between_sweeps = table.take("between_sweeps").and_then(|field| field.boolean());
    into.between_sweeps = between_sweeps.unwrap_or(into.schedule == Schedule::default());
    let zone = table.take("time_zone");
    if let Some(zone) = zone.and_then(|field| field.parsed("\"Europe/Berlin\"", SiteTimeZone::parse)) {
        into.schedule.set_time_zone(zone);
    }
    let search_hours = table.take_since(VERSION_18, "search_hours");
    let search_hours = search_hours.and_then(|field| segments::rules::read_search_hours(&field));
    into.rules.set_defaults(search_hours.unwrap_or_default(), into.schedule.time_zone());

    set_if_some(&mut into.rate, table.take("rate").and_then(|field| field.number(0..=MAX_RATE)));
    let rate_per = table.take("rate_per");
    set_if_some(&mut into.rate_per, rate_per.and_then(|field| field.parsed("\"node\"", RatePer::parse)));
    let dscp = table.take("dscp").and_then(|field| field.number(0..=63));
    set_if_some(&mut into.dscp, dscp.and_then(|dscp| u8::try_from(dscp).ok()));

    set_if_some(&mut into.local, table.take("local").and_then(|field| field.boolean()));
    let port = table.take("port").and_then(|field| field.number(1..=65535));
    set_if_some(&mut into.port, port.and_then(|port| u16::try_from(port).ok()));
    let without_snmp = table.take("without_snmp").and_then(|field| field.boolean());
    set_if_some(&mut into.without_snmp, without_snmp);
    let silent_every = table.take("silent_every");
    set_if_some(
        &mut into.silent_every_ms,
        silent_every.and_then(|field| field.parsed("\"28d\"", parse_silent_every)),
    );
    set_if_some(&mut into.ping, table.take("ping").and_then(|field| field.boolean()));

    table.finish(&[
        "segments",
        "hops",
        "accept",
        "exclude",
        "hide",
        "paused",
        "schedule",
        "search_hours",
        "between_sweeps",
        "silent_every",
        "time_zone",
        "rate",
        "rate_per",
        "local",
        "port",
        "without_snmp",
        "ping",
        "dscp",
        "hints",
        "routers",
        "trap_port",
    ]);
}

/// What `discovery.rate` limits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RatePer {
    /// All nodes of a zone together.
    #[default]
    Zone,
    /// Each node.
    Node,
}

impl RatePer {
    pub fn as_str(self) -> &'static str {
        if self == RatePer::Zone { "zone" } else { "node" }
    }

    fn parse(text: &str) -> Result<RatePer, String> {
        let found = [RatePer::Zone, RatePer::Node].into_iter().find(|per| per.as_str() == text);
        found.ok_or_else(|| format!("`{text}` is not a choice: write \"zone\" or \"node\""))
    }
}

fn parse_accept(text: &str) -> Result<AcceptPolicy, String> {
    let all = [AcceptPolicy::Ask, AcceptPolicy::Private, AcceptPolicy::All];
    let wrong = || format!("`{text}` is not a choice: write \"private\", \"ask\" or \"all\"");
    all.into_iter().find(|accept| accept.as_str() == text).ok_or_else(wrong)
}

/// Checks a zone's name. It becomes part of unit ids, so it must not contain colons or spaces.
fn parse_zone(text: &str) -> Result<String, String> {
    let is_allowed = |c: char| c.is_alphanumeric() || matches!(c, '-' | '_' | '.');
    match (1..=64).contains(&text.len()) && text.chars().all(is_allowed) {
        true => Ok(text.to_owned()),
        false => Err(format!("`{text}` is not a zone: use 1 to 64 letters, digits, - _ and .")),
    }
}

/// A parser for a duration within these bounds.
fn duration_within(min_ms: u64, max_ms: u64) -> impl FnOnce(&str) -> Result<u64, String> {
    move |text| match parse_duration_ms(text)? {
        ms if ms < min_ms => {
            Err(format!("`{text}` is too short: {} at the least", format_duration_ms(min_ms)))
        }
        ms if ms > max_ms => Err(format!("`{text}` is too long: {} at the most", format_duration_ms(max_ms))),
        ms => Ok(ms),
    }
}

fn parse_silent_every(text: &str) -> Result<Option<u64>, String> {
    if text.trim().eq_ignore_ascii_case("sweep") {
        return Ok(None);
    }

    let period = duration_within(10_000, 366 * DAY_MS)(text);
    period.map(Some).map_err(|why| format!("{why}; \"sweep\" probes silent ranges in every sweep"))
}

fn read_metering(
    mut table: TomlTable<'_>,
    into: &mut MeteringSettings,
    zone: &SiteTimeZone,
    problems: &ProblemCollector,
) {
    let every = table
        .take("every")
        .and_then(|field| field.parsed("\"1h\"", duration_within(MIN_EVERY_MS, 28 * DAY_MS)));
    set_if_some(&mut into.every_ms, every);

    let expire = table.take("expire_after");
    let at = expire.as_ref().map_or(table.at, |field| field.at);
    let bounds = duration_within(60 * SECOND_MS, 3_650 * DAY_MS);
    set_if_some(&mut into.expire_after_ms, expire.and_then(|field| field.parsed("\"42d\"", bounds)));
    if into.expire_after_ms < into.every_ms {
        problems.add(
            at,
            "metering.expire_after",
            "is shorter than metering.every: devices would expire between two reads",
        );
    }

    let hours = table.take("hours");
    let parse_hours = |text: &str| WorkingHours::parse(text, zone);
    set_if_some(
        &mut into.hours,
        hours.and_then(|field| field.parsed("\"Mon-Fri 07:00-19:00\"", parse_hours)),
    );

    let status = table.take("status_every");
    into.status_every_ms =
        status.and_then(|field| field.parsed("\"2m\"", duration_within(MIN_EVERY_MS, DAY_MS)));

    table.finish(&["every", "expire_after", "hours", "status_every"]);
}

fn read_http(mut table: TomlTable<'_>, into: &mut HttpSettings) {
    if let Some(list) = table.take("ports") {
        into.ports.clear();
        for item in list.list("a list of ports such as [80, 443]") {
            let port = item.number(1..=65535).and_then(|port| u16::try_from(port).ok());
            let Some(port) = port.filter(|port| !into.ports.contains(port)) else { continue };
            if PRINTING_PORTS.contains(&port) {
                item.reject(format_args!("port {port} prints whatever it is sent: remove it"));
            } else {
                into.ports.push(port);
            }
        }
    }

    set_if_some(&mut into.chromium, table.take("chromium").and_then(|field| field.boolean()));
    table.finish(&["ports", "chromium"]);
}

fn read_upstream(mut table: TomlTable<'_>, into: &mut UpstreamSettings) {
    let parse_mode = |text: &str| {
        UpstreamMode::parse(text)
            .ok_or_else(|| format!("`{text}` is not a mode: write \"normal\" or \"service\""))
    };
    set_if_some(&mut into.mode, table.take("mode").and_then(|field| field.parsed("\"normal\"", parse_mode)));

    let check_in = table
        .take("check_in")
        .and_then(|field| field.parsed("\"5m\"", duration_within(MIN_EVERY_MS, 7 * DAY_MS)));
    set_if_some(&mut into.check_in_ms, check_in);

    table.finish(&["mode", "check_in"]);
}

#[cfg(test)]
mod tests;
