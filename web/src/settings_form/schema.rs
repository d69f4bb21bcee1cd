//! Every key of the settings with its label, help text and kind of field: the source of the forms, the review and
//! `docs/settings.md`.

mod recipients;
mod snmp;

pub(super) use self::snmp::{SCOPE, SNMP};
use super::spec::FieldCondition::{Filled, FilledWithout};
use super::spec::FieldKind::{
    Choice, Duration, Flag, Lines, Mailboxes, Names, Number, Numbers, Secret, Set, Text, TimeZone, Webhooks,
};
use super::spec::{CardGroup, FieldSpec, Options, RowsSpec, SectionSpec, field};

const ZONE: FieldSpec = field("zone", "Zone", Text, "Only for the nodes that were started in this zone.")
    .empty_means("all nodes")
    .if_empty("Any")
    .doc("Only for the nodes of this [zone](cluster.md#zones).")
    .advanced();

const OWN_SEARCH_HOURS: FieldSpec = field(
    "search_hours",
    "Its search hours",
    Text,
    "Such as “Sat 08:00-18:00”. Known printers are read at other times, too.",
)
.doc("Replaces `search_hours` [there](discovery.md#hours-time-zones-and-rates).")
.advanced();

/// A text, because a list of all time zones in each row would make the page large.
const OWN_TIME_ZONE: FieldSpec = field("time_zone", "Its time zone", Text, "Such as America/Chicago.")
    .doc("The time zone of `search_hours`, `schedule` and `metering.hours` there.")
    .advanced();

/// The path of the one list whose rows may be plain texts, which then stand for their first field.
pub(super) const SEGMENTS: &str = "discovery.segments";

pub(super) const NETWORKS: SectionSpec = SectionSpec {
    id: "networks",
    group: CardGroup::Networks,
    title: "Networks",
    intro: "Where Quire looks for printers: a network such as 10.1.0.0/24, a range such as 10.1.0.5-90, or one address.",
    path: SEGMENTS,
    rows: Some(RowsSpec { noun: "Network", add: "Add a network", empty: "No networks yet.", presets: &[] }),
    fields: &[
        field("prefix", "Network", Text, "").doc(
            "Required: an IPv4 network, or an IPv6 prefix of /116 or longer; with `hints`, of /48 or longer.",
        ),
        field("name", "Its name", Text, "").doc("Shown with the network's devices; at most 100 characters."),
        field("location", "Its location", Text, "")
            .doc("Such as a town or a building; at most 100 characters."),
        ZONE,
        field("confirm_large", "Search it even if it has more than a million addresses", Flag, "")
            .doc("Required above the size of a /12. All networks together may have four times a /8.")
            .advanced(),
        OWN_SEARCH_HOURS,
        OWN_TIME_ZONE,
        field("rate", "Its packets a second", Number, "A further limit, for all nodes together.")
            .doc("A [further limit](discovery.md#hours-time-zones-and-rates) of packets a second, for all nodes together.")
            .advanced(),
    ],
};

const EXCLUSIONS: SectionSpec = SectionSpec {
    id: "exclusions",
    group: CardGroup::Networks,
    title: "Exclusions",
    intro: "One address, range or network on each line.",
    path: "discovery",
    rows: None,
    fields: &[
        field("exclude", "Never contact", Lines, "Quire sends nothing to these addresses.")
            .doc("Networks that are never contacted, in any zone. Known devices there become `unknown`."),
        field("hide", "Keep on site", Lines, "These printers are read, but never reported to the Web Admin.")
            .doc(
                "Networks whose devices are read, but [never reported](privacy.md). The Web Admin keeps \
             earlier readings. Pages printed while hidden are billed once the device is reported again.",
            ),
    ],
};

const SCHEDULES: Options = &[("daily 02:00", ""), ("Mon,Thu 02:00", ""), ("Mon 12:00", ""), ("every 6h", "")];
const ACCEPT: Options =
    &[("private", "Search private ones"), ("ask", "Always ask first"), ("all", "Search public ones, too")];

const SEARCH: SectionSpec = SectionSpec {
    id: "search",
    group: CardGroup::Search,
    title: "Search for printers",
    intro: "When and how Quire sweeps the networks for new printers.",
    path: "discovery",
    rows: None,
    fields: &[
        field("paused", "Pause the search", Flag, "Known printers are still read.")
            .doc("[Stops all searching](discovery.md#pause-the-search). Known printers are still read."),
        field("schedule", "Schedule", Text, "Such as “daily 02:00”, “Mon,Thu 02:00” or “every 6h”.").doc("When sweeps begin; also `\"daily 02:00\"`, or `\"every 6h\"` (1 minute to 28 days).")
            .or("Mon,Thu 02:00")
            .suggest(SCHEDULES),
        field("search_hours", "Search hours", Text, "Such as “20:00-06:00”. At other times, only known printers are read.")
            .doc("When [probes may be sent](discovery.md#hours-time-zones-and-rates), written like [working hours](#working-hours).")
            .or("always"),
        field(
            "between_sweeps",
            "Also probe between searches",
            Choice(&[("", "Only with the default schedule"), ("true", "Yes"), ("false", "No")]),
            "Slow probes at changing hours find the printers that are switched off at night.",
        )
        .doc("`true` sends [slow probes at changing hours](discovery.md#printers-that-are-off-at-night), and `false` none. Without the \
             key, they are sent only while `schedule` is the default."),
        field(
            "time_zone",
            "Time zone",
            TimeZone,
            "Of the schedule and the working hours, such as Europe/Berlin.",
        ).doc("The IANA zone of all times of day. A time that daylight saving skips runs an hour later; a \
             repeated one runs once.")
        .or("UTC"),
        field(
            "without_snmp",
            "Also find printers that have SNMP switched off",
            Flag,
            "Uses IPP and HTTP where SNMP gets no answer.",
        ).doc("Also find and read printers by IPP and HTTP."),
        field(
            "hops",
            "Router hops to search",
            Number,
            "Also searches networks this many routers away, 0 to 32. 0 means the nodes' own networks.",
        )
        .empty_means("none")
        .doc("Also search networks up to this many routers away, 0 (the nodes' own) to 32. Unset, only \
             `segments` are searched.")
        .advanced(),
        field("accept", "Found networks", Choice(ACCEPT), "The others wait until you accept them.")
            .or("private")
            .advanced(),
        field("rate", "Packets a second", Number, "0 means no limit.").doc("Packets a second, up to 1,000,000; 0 is unlimited.").or("500").advanced(),
        field(
            "rate_per",
            "Packet limit applies to",
            Choice(&[("zone", "All nodes of a zone together"), ("node", "Each node")]),
            "",
        ).doc("Who has the whole `rate`. The [limit of a link](search.md#routers-and-firewalls) holds for all nodes together \
             in both cases.")
        .or("zone")
        .advanced(),
        field(
            "silent_every",
            "Search silent ranges every",
            Text,
            "In networks above a /16, ranges without a sign of life are spread over this time. \"sweep\" includes them in every search.",
        )
        .doc("In networks above a /16, the period over which the [silent ranges](discovery.md#later-sweeps-of-large-networks) are \
             probed, up to 366d. `\"sweep\"` probes them in every sweep.")
        .or("28d")
        .advanced(),
        field("ping", "Ping samples of networks", Flag, "Finds the networks in use sooner.")
            .doc("Ping up to seven addresses of each /24 in large networks, and two in any other, to [find those in use](search.md#likely-addresses-first) sooner.")
            .or("true")
            .advanced(),
        field("dscp", "DSCP of SNMP and ping", Number, "0 to 63. Many networks give 8 the lowest priority.")
            .doc("The DSCP of all SNMP packets and pings, 0 to 63. Windows ignores it, and needs a QoS policy.")
            .or("0")
            .advanced(),
        field("port", "SNMP port", Number, "The same UDP port on all printers.").doc("The SNMP port of all devices.").or("161").advanced(),
        field("local", "Report printers on the nodes' own USB and parallel ports", Flag, "")
            .or("true")
            .advanced(),
    ],
};

/// The sources of hints, as values and labels.
pub const HINT_SOURCES: &[(&str, &str)] = &[
    ("routers", "Read the routers' neighbour tables every five minutes"),
    ("traps", "Receive SNMP traps"),
    ("mdns", "Listen for Bonjour (mDNS) on the nodes' own networks"),
    ("wsd", "Listen for WS-Discovery on the nodes' own networks"),
];

const HINTS: SectionSpec = SectionSpec {
    id: "hints",
    group: CardGroup::Search,
    title: "Follow changes between sweeps",
    intro: "Finds new and moved printers within minutes. Quire contacts only those in the networks that it searches.",
    path: "discovery",
    rows: None,
    fields: &[
        field("hints", "Learn of printers", Set(HINT_SOURCES), "")
            .doc("The sources of [hints](discovery.md#between-sweeps)."),
        field("routers", "Further routers", Lines, "One address on each line. The nodes' gateways are read anyway.")
            .doc("Routers whose neighbour tables are read, besides the nodes' gateways and those that `hops` found."),
        field("trap_port", "Port for traps", Number, "UDP, on every node.").doc("The UDP port for traps.").or("162").advanced(),
    ],
};

const INTERVALS: Options = &[("15m", ""), ("1h", ""), ("4h", ""), ("1d", "")];
const HOURS: Options = &[("Mon-Fri 07:00-19:00", ""), ("Mon-Fri 07:00-19:00; Sat 08:00-12:00", "")];

const READINGS: SectionSpec = SectionSpec {
    id: "readings",
    group: CardGroup::Readings,
    title: "Readings",
    intro: "How often Quire reads meters and supplies. Write times as 15m, 1h or 42d.",
    path: "metering",
    rows: None,
    fields: &[
        field("every", "Read every", Duration, "From 10 seconds to 28 days.")
            .doc("The time between reads, 10 seconds to 28 days.")
            .or("1h")
            .suggest(INTERVALS),
        field("status_every", "Check the status every", Duration, "Such as 2m. Notices a jam between reads, with one small request.")
            .if_empty("Never")
            .doc("The time between two [status requests](discovery.md#status-between-reads), 10 seconds to a day. Unset, there are none."),
        field(
            "hours",
            "Working hours",
            Text,
            "Read only then, so that printers can sleep: “Mon-Fri 07:00-19:00”.",
        )
        .empty_means("always")
        .if_empty("Always")
        .doc(
            "When devices are read: `\"always\"` (the default), or periods such as `\"Mon-Fri \
             07:00-19:00; Sat 22:00-02:00\"`.",
        )
        .suggest(HOURS),
        field(
            "expire_after",
            "Drop a silent printer after",
            Duration,
            "It leaves the reports, and returns when it answers again.",
        )
        .doc("When a silent device leaves the reports: 1 minute to 10 years, and at least `every`.")
        .or("42d"),
    ],
};

const LOW_TONER: &str = r#"supply.kind == "toner" && supply.percent < 15"#;
const JAM: &str = r#"conditions contains "jammed""#;
const SILENT: &str = "device.silent_for > 3d";
const NODE_DOWN: &str = "!node.alive";
const CONDITIONS: Options = &[
    (LOW_TONER, "Toner below 15 %"),
    (r#"supply.state == "empty""#, "A supply must be replaced"),
    (JAM, "Paper jam"),
    (r#"conditions contains "service-requested""#, "The printer asks for service"),
    (SILENT, "No answer for 3 days"),
    (NODE_DOWN, "A node is offline"),
];

const SEVERITIES: Options =
    &[("", "Default"), ("critical", "Critical"), ("warning", "Warning"), ("info", "Info")];

const ALERTS: SectionSpec = SectionSpec {
    id: "alerts",
    group: CardGroup::Alerts,
    title: "Alert rules",
    intro: "What else to watch, and whom to notify. A rule with the name of a built-in rule replaces it.",
    path: "alert",
    rows: Some(RowsSpec {
        noun: "Rule",
        add: "Add an alert rule",
        empty: "No alert rules yet.",
        presets: &[
            ("Add “Low toner”", &[("name", "Low toner"), ("when", LOW_TONER)]),
            ("Add “Paper jam”", &[("name", "Paper jam"), ("when", JAM), ("for", "10m")]),
            ("Add “Silent printer”", &[("name", "Silent printer"), ("when", SILENT)]),
            ("Add “Node offline”", &[("name", "Node down"), ("when", NODE_DOWN), ("for", "2m")]),
        ],
    }),
    fields: &[
        field("name", "Rule name", Text, "")
            .doc("Required and unique, at most 100 bytes. A built-in rule's name replaces that rule."),
        field("for", "Only after", Duration, "How long the condition must hold, such as 10m.")
            .empty_means("at once")
            .if_empty("At once")
            .doc("How long the condition must hold, from `\"0s\"` (the default) to 7 days."),
        field(
            "when",
            "Condition",
            Text,
            "Empty the field to see examples. Join conditions with && (and) or || (or).",
        )
        .doc("The required [condition](alerts.md#conditions).")
        .suggest(CONDITIONS)
        .wide(),
        field("severity", "Severity", Choice(SEVERITIES), "")
            .doc("By default that of the built-in rule with this name, or else `\"warning\"`."),
        field(
            "notify",
            "Notify",
            Set(&[("upstream", "The Web Admin")]),
            "Without a mailbox or webhook below, this also notifies the default ones.",
        )
        .doc(
            "A required list of 0 to 16 targets: `\"upstream\"`, `\"webhook:https://HOST/PATH\"`, \
             `\"mailto:NAME@HOST\"`.",
        )
        .or("upstream")
        .required(),
        field(
            "notify",
            "Send mail to",
            Mailboxes,
            "Addresses, with commas between them. Needs a mail server below.",
        )
        .named("mailto"),
        field(
            "notify",
            "Webhooks",
            Webhooks,
            "One https:// address on each line. What follows the host is kept secret.",
        )
        .named("webhook"),
    ],
};

const BUILTIN_ALERTS: SectionSpec = SectionSpec {
    id: "builtin-alerts",
    group: CardGroup::Alerts,
    title: "Built-in alerts",
    intro: "Toner low or empty, waste box full, service needed, printer silent for three days, node offline.",
    path: "alerts",
    rows: None,
    fields: &[
        field(
            "builtin",
            "Use the built-in rules",
            Flag,
            "Their alerts are listed here and at the Web Admin.",
        )
        .doc("Use the [built-in rules](alerts.md#built-in-rules).")
        .or("true"),
        field(
            "notify",
            "Default mailboxes",
            Mailboxes,
            "They get all alerts of built-in rules, and of rules that notify only the Web Admin. A recipient can choose.",
        )
        .doc("Up to 16 [default targets](alerts.md#notify-the-sites-staff), written as in a rule."),
        field(
            "notify",
            "Default webhooks",
            Webhooks,
            "They get one request for each alert, even for hundreds of low cartridges. Prefer a recipient.",
        )
        .named("webhook")
        .advanced(),
        field("console_url", "Console address for links", Text, "Such as https://quire.example.org.")
            .doc("The start of the links in messages. Unset, it is the address of the leader's console."),
    ],
};

const MAIL: SectionSpec = SectionSpec {
    id: "mail",
    group: CardGroup::Alerts,
    title: "Mail",
    intro: "The server that sends alerts by mail. Leave the fields empty to send none.",
    path: "mail",
    rows: None,
    fields: &[
        field(
            "relay",
            "Mail server",
            Text,
            "smtp://HOST for STARTTLS, smtps://HOST for TLS, or smtp+insecure://HOST for port 25 without \
             encryption and login.",
        )
        .doc(
            "Required: `smtps://HOST[:465]`, `smtp://HOST[:587]` with STARTTLS (unencrypted on loopback), or \
             `smtp+insecure://HOST[:25]` without encryption.",
        ),
        field("from", "Sender address", Text, "Such as quire@example.org.")
            .doc("The required sender address."),
        field("user", "Mail user", Text, "Only if the server asks for a login.")
            .doc("Needs `password` or OAuth."),
        field("password", "Mail password", Secret, "For Microsoft 365, use OAuth under More options.")
            .doc("The password of `user`.")
            .when(FilledWithout("user", "client_id")),
        field(
            "client_id",
            "OAuth client ID",
            Text,
            "To log in by OAuth instead of a password, as at Microsoft 365.",
        )
        .doc("Log in by [OAuth](notifications.md#microsoft-365-and-oauth).")
        .advanced(),
        field("client_secret", "OAuth client secret", Secret, "")
            .doc("Required for OAuth.")
            .when(Filled("client_id"))
            .advanced(),
        field("token_url", "OAuth token URL", Text, "The token endpoint of the app registration.")
            .doc("Required for OAuth.")
            .when(Filled("client_id"))
            .advanced(),
        field("scope", "OAuth scope", Text, "Empty for Microsoft 365.")
            .doc("By default that of Microsoft 365.")
            .when(Filled("client_id"))
            .advanced(),
    ],
};

const WEB_PAGES: SectionSpec = SectionSpec {
    id: "web-pages",
    group: CardGroup::Readings,
    title: "Printers' web pages",
    intro: "Some printers show their detailed meters only on their own web pages.",
    path: "http",
    rows: None,
    fields: &[
        field("ports", "Web ports", Numbers, "Tried in this order.")
            .empty_means("that no pages are read")
            .doc(
                "The devices' web ports; `[]` reads no pages. 515 and 9100 to 9102 print what they receive, \
             and are refused.",
            )
            .or("80, 443, 8080"),
        field("chromium", "Open pages that need JavaScript in Chromium, on nodes that have it", Flag, "")
            .or("true"),
    ],
};

const WEB_LOGINS: SectionSpec = SectionSpec {
    id: "web-logins",
    group: CardGroup::Credentials,
    title: "Web logins",
    intro: "For printers whose pages ask for a login. Use an account that can only read. A printer gets the first \
            login that fits, and only over HTTPS if it offers that on one of the web ports.",
    path: "http_login",
    rows: Some(RowsSpec { noun: "Login", add: "Add a web login", empty: "No web logins.", presets: &[] }),
    fields: &[
        field("segment", "For the printers in", Text, "A network or one address.")
            .doc("The required prefix or address."),
        field("user", "Web user", Text, "").doc("Required."),
        field("password", "Web password", Secret, "").doc("Required."),
        ZONE,
    ],
};

const PLACEMENT: SectionSpec = SectionSpec {
    id: "placement",
    group: CardGroup::Nodes,
    title: "Placement",
    intro: "Which node works on which network. The first entry that fits counts.",
    path: "placement",
    rows: Some(RowsSpec {
        noun: "Placement",
        add: "Add a placement",
        empty: "None, so the nodes share the work by themselves.",
        presets: &[],
    }),
    fields: &[
        field("segment", "For the network", Text, "Such as 10.1.8.0/21.").doc("The required prefix."),
        field("pin", "Prefer the node", Text, "Other nodes step in while it is offline.")
            .doc("The preferred node; others step in while it cannot work."),
        field("forbid", "Never use the nodes", Names, "Names, with commas between them.")
            .doc("Nodes that never work there, even if no other can. They still measure their route."),
        ZONE,
    ],
};

const ZONES: SectionSpec = SectionSpec {
    id: "zones",
    group: CardGroup::Nodes,
    title: "Zones",
    intro: "Search hours, time zone and packet rate of a zone. A network's own values go first.",
    path: "zone",
    rows: Some(RowsSpec {
        noun: "Zone",
        add: "Add a zone",
        empty: "None, so all zones are searched alike.",
        presets: &[],
    }),
    fields: &[
        field("name", "Zone name", Text, "As its nodes and networks have it.")
            .doc("Required: a [zone](cluster.md#zones)."),
        field("search_hours", "The zone's search hours", Text, "Such as “20:00-06:00”.")
            .doc("Replaces that of `[discovery]`."),
        field("time_zone", "The zone's time zone", Text, "Such as Europe/Paris.")
            .doc("Replaces that of `[discovery]`."),
        field("rate", "The zone's packets a second", Number, "0 means no limit.")
            .doc("Replaces that of `[discovery]` for the zone's nodes."),
    ],
};

const MODES: Options = &[("service", "Stay connected"), ("normal", "Connect only to check in")];

const UPSTREAM: SectionSpec = SectionSpec {
    id: "upstream",
    group: CardGroup::WebAdmin,
    title: "Web Admin connection",
    intro: "Once ServiceMode was switched on or off at the Web Admin, that choice overrides the one here.",
    path: "upstream",
    rows: None,
    fields: &[
        field("mode", "Connection", Choice(MODES), "While connected (ServiceMode), jobs arrive at once.")
            .or("service"),
        field("check_in", "Check in every", Duration, "While not connected: from 10 seconds to 7 days.")
            .doc("The interval in `normal` mode, 10 seconds to 7 days.")
            .or("5m"),
    ],
};

const JOB_KINDS: Options = &quire_proto::job_type::JobType::DENIABLE_OPTIONS;
const LIFTS: Options = &[("exclude", "Never contact"), ("hide", "Keep on site")];

const REMOTE: SectionSpec = SectionSpec {
    id: "remote",
    group: CardGroup::WebAdmin,
    title: "Remote control",
    intro: "What the Web Admin may do at this site.",
    path: "remote",
    rows: None,
    fields: &[
        field(
            "deny",
            "The site refuses to",
            Set(JOB_KINDS),
            "Refusing reads also refuses the last four. Refusing profiles also refuses learning and trying.",
        ),
        field("may_lift", "The Web Admin may remove the site's entries from", Set(LIFTS), "")
            .doc("The lists from which a job may remove the site's entries; otherwise they are kept."),
        field(
            "private_targets",
            "Webhooks and a mail server that the Web Admin adds may have private addresses",
            Flag,
            "",
        ),
    ],
};

const UPDATE: SectionSpec = SectionSpec {
    id: "update",
    group: CardGroup::WebAdmin,
    title: "Updates",
    intro: "For releases that the Web Admin sends. Nodes restart one at a time, and no reading is lost.",
    path: "update",
    rows: None,
    fields: &[
        field("window", "Install only on", Text, "Such as “Mon-Thu 18:00-22:00”.")
            .empty_means("always")
            .if_empty("Any day")
            .doc(
                "When a node may begin to install, written like `hours`; by default `\"always\"`. Choose a \
             time when some printers are on.",
            ),
        field("rate", "Download limit in kbit/s", Number, "At least 16.")
            .doc("The limit of each download in kbit/s, 16 to 10,000,000. Downloads ignore the window.")
            .or("2000"),
    ],
};

const MASKS: Options = &[
    ("name", "Printer names"),
    ("location", "Locations"),
    ("address", "IP addresses"),
    ("mac", "MAC addresses"),
];

const PRIVACY: SectionSpec = SectionSpec {
    id: "privacy",
    group: CardGroup::Privacy,
    title: "Privacy",
    intro: "Billing works without these, and the Web Admin forgets what it already has of them.",
    path: "privacy",
    rows: None,
    fields: &[
        field("mask", "Never send to the Web Admin", Set(MASKS), "").doc("What [stays on site](privacy.md)."),
        field(
            "send_display",
            "Send the text on printers' panels to the Web Admin",
            Flag,
            "It can name a user or a document.",
        )
        .doc("Send [the text on printers' panels](privacy.md#panel-texts) to the Web Admin."),
        field("send_exposure", "Send the exposure report to the Web Admin", Flag, "")
            .doc("Send the findings of the [exposure report](exposure.md) to the Web Admin."),
    ],
};

const EXPOSURE: SectionSpec = SectionSpec {
    id: "exposure",
    group: CardGroup::Privacy,
    title: "Exposure check",
    intro: "Without it, the exposure report knows only what ordinary reads show.",
    path: "exposure",
    rows: None,
    fields: &[field(
        "check",
        "Check known printers once a week",
        Flag,
        "Tries the web ports, the communities of these settings, and the community “public”. It tries no login.",
    )
    .doc("Try the web ports, the communities and `public` on known printers [once a week](exposure.md#the-weekly-check).")],
};

const CLUSTER: SectionSpec = SectionSpec {
    id: "cluster",
    group: CardGroup::Nodes,
    title: "Offline nodes",
    intro: "A removed node that has the cluster secret joins again when it returns.",
    path: "cluster",
    rows: None,
    fields: &[field("remove_after", "Remove an offline node after", Duration, "Such as 7d.")
        .if_empty("Never")
        .doc("Remove a node that has been offline for this long, from a minute to a year. Time without a quorum does not count. Unset, none is removed.")],
};

/// The cards. Each group shows its own in this order.
pub(super) const SECTIONS: [&SectionSpec; 20] = [
    &NETWORKS,
    &EXCLUSIONS,
    &SNMP,
    &SEARCH,
    &HINTS,
    &READINGS,
    &recipients::RECIPIENTS,
    &BUILTIN_ALERTS,
    &ALERTS,
    &MAIL,
    &WEB_PAGES,
    &WEB_LOGINS,
    &ZONES,
    &PLACEMENT,
    &UPSTREAM,
    &REMOTE,
    &PRIVACY,
    &EXPOSURE,
    &CLUSTER,
    &UPDATE,
];
