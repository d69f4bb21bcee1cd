//! The forms as data: every key of `docs/settings.md` with its label, help text and kind of field.

/// Pairs of a stored value and its label.
pub(super) type Options = &'static [(&'static str, &'static str)];

/// One card of the page.
pub(super) struct SectionSpec {
    pub(super) id: &'static str,
    pub(super) title: &'static str,
    pub(super) intro: &'static str,
    /// The dotted TOML path of the table, or of the list of rows. It begins the name of each field.
    pub(super) path: &'static str,
    pub(super) rows: Option<RowsSpec>,
    pub(super) fields: &'static [FieldSpec],
}

/// The wording of a card whose entries can be added and removed.
pub(super) struct RowsSpec {
    pub(super) noun: &'static str,
    pub(super) add: &'static str,
    pub(super) empty: &'static str,
    /// Buttons that add a filled-in row: the label, and pairs of field name and value.
    pub(super) presets: &'static [(&'static str, Options)],
}

/// One field of a card or a row.
#[derive(Clone, Copy)]
pub(super) struct FieldSpec {
    pub(super) key: &'static str,
    /// The last part of the field's name. It differs from `key` where several fields share one list.
    pub(super) name: &'static str,
    pub(super) label: &'static str,
    pub(super) hint: &'static str,
    pub(super) kind: FieldKind,
    /// What the settings mean without the key.
    pub(super) default: &'static str,
    pub(super) suggestions: Options,
    pub(super) needs: FieldCondition,
    /// Written even if it has its default.
    pub(super) is_required: bool,
    /// Shown under "More options".
    pub(super) is_advanced: bool,
    pub(super) is_wide: bool,
}

/// The control of a field, and the TOML type behind it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FieldKind {
    Text,
    TimeZone,
    Number,
    Secret,
    Flag,
    Choice(Options),
    /// A list of texts, one a line.
    Lines,
    /// A list of texts on one line.
    Names,
    /// A list of numbers on one line.
    Numbers,
    /// The items of a list that are among the options, as checkboxes.
    Set(Options),
    /// The `mailto:` items of a list.
    Mailboxes,
    /// The `webhook:` items of a list.
    Webhooks,
}

/// When a field applies. Otherwise its key is removed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FieldCondition {
    Always,
    /// For SNMP v1 and v2c.
    Community,
    /// For SNMPv3.
    Usm,
    /// The named field is not empty.
    Filled(&'static str),
    /// The first field is not empty, and the second one is.
    FilledWithout(&'static str, &'static str),
    /// For SNMPv3, if the named field is not empty.
    UsmAndFilled(&'static str),
}

impl SectionSpec {
    /// Whether only the site itself may change it.
    pub(super) fn is_site_only(&self) -> bool {
        matches!(self.path, "remote" | "privacy" | "update")
    }
}

const fn field(key: &'static str, label: &'static str, kind: FieldKind, hint: &'static str) -> FieldSpec {
    FieldSpec {
        key,
        name: key,
        label,
        hint,
        kind,
        default: "",
        suggestions: &[],
        needs: FieldCondition::Always,
        is_required: false,
        is_advanced: false,
        is_wide: matches!(kind, Flag),
    }
}

impl FieldSpec {
    const fn or(self, default: &'static str) -> Self {
        FieldSpec { default, ..self }
    }

    const fn suggest(self, suggestions: Options) -> Self {
        FieldSpec { suggestions, ..self }
    }

    const fn when(self, needs: FieldCondition) -> Self {
        FieldSpec { needs, ..self }
    }

    const fn named(self, name: &'static str) -> Self {
        FieldSpec { name, ..self }
    }

    const fn required(self) -> Self {
        FieldSpec { is_required: true, ..self }
    }

    const fn advanced(self) -> Self {
        FieldSpec { is_advanced: true, ..self }
    }

    const fn wide(self) -> Self {
        FieldSpec { is_wide: true, ..self }
    }
}

use FieldCondition::{Community, Filled, FilledWithout, Usm, UsmAndFilled};
use FieldKind::{
    Choice, Flag, Lines, Mailboxes, Names, Number, Numbers, Secret, Set, Text, TimeZone, Webhooks,
};

const ZONE: FieldSpec =
    field("zone", "Zone", Text, "Only for the nodes that were started in this zone. Empty means all nodes.")
        .advanced();

/// The path of the one list whose rows may be plain texts, which then stand for their first field.
pub(super) const SEGMENTS: &str = "discovery.segments";

pub(super) const NETWORKS: SectionSpec = SectionSpec {
    id: "networks",
    title: "Networks",
    intro: "Where Quire looks for printers: a network such as 10.1.0.0/24, a range such as 10.1.0.5-90, or one address.",
    path: SEGMENTS,
    rows: Some(RowsSpec { noun: "Network", add: "Add a network", empty: "No networks yet.", presets: &[] }),
    fields: &[
        field("prefix", "Network", Text, ""),
        ZONE,
        field("confirm_large", "Search it even if it has more than a million addresses", Flag, "").advanced(),
    ],
};

const EXCLUSIONS: SectionSpec = SectionSpec {
    id: "exclusions",
    title: "Exclusions",
    intro: "One address, range or network on each line.",
    path: "discovery",
    rows: None,
    fields: &[
        field("exclude", "Never contact", Lines, "Quire sends nothing to these addresses."),
        field("hide", "Keep on site", Lines, "These printers are read, but never reported to the Web Admin."),
    ],
};

const SNMP_VERSIONS: Options =
    &[("2c", "v2c (community)"), ("1", "v1 (community)"), ("3", "v3 (user and passwords)")];
const AUTH: Options = &[
    ("", "None"),
    ("md5", "MD5"),
    ("sha", "SHA-1"),
    ("sha224", "SHA-224"),
    ("sha256", "SHA-256"),
    ("sha384", "SHA-384"),
    ("sha512", "SHA-512"),
];
const PRIVACY_PROTOCOLS: Options =
    &[("", "None"), ("des", "DES"), ("aes", "AES-128"), ("aes192", "AES-192"), ("aes256", "AES-256")];
const KEY_EXTENSIONS: Options =
    &[("", "Default"), ("blumenthal", "Blumenthal"), ("reeder", "Reeder (Cisco)")];

pub(super) const SNMP: SectionSpec = SectionSpec {
    id: "snmp",
    title: "SNMP credentials",
    intro: "How Quire identifies itself to printers. It only reads. Once a credential is listed here, the community \
            “public” is tried only if it is listed, too. A community is sent unencrypted to every address that is searched.",
    path: "snmp",
    rows: Some(RowsSpec {
        noun: "Credential",
        add: "Add an SNMP credential",
        empty: "None yet, so Quire tries the community “public”, which most printers accept.",
        presets: &[],
    }),
    fields: &[
        field("version", "SNMP version", Choice(SNMP_VERSIONS), "").or("2c").required(),
        field("community", "Community", Secret, "").when(Community),
        field("user", "User", Text, "").when(Usm),
        field("auth", "Authentication", Choice(AUTH), "").when(Usm),
        field("auth_pass", "Authentication password", Secret, "At least 8 characters.")
            .when(UsmAndFilled("auth")),
        field("priv", "Encryption", Choice(PRIVACY_PROTOCOLS), "Needs authentication.").when(Usm),
        field("priv_pass", "Encryption password", Secret, "At least 8 characters.")
            .when(UsmAndFilled("priv")),
        field(
            "permission",
            "Permitted by",
            Text,
            "Required: who allowed this user. Printers lock it after wrong passwords.",
        )
        .when(Usm),
        field("context", "Context name", Text, "Only if the printer's SNMPv3 page shows one.")
            .when(Usm)
            .advanced(),
        field(
            "priv_extension",
            "Key extension",
            Choice(KEY_EXTENSIONS),
            "For AES-192 and AES-256. Many printers use Reeder.",
        )
        .when(UsmAndFilled("priv"))
        .advanced(),
    ],
};

const SCHEDULES: Options = &[("daily 02:00", ""), ("Mon,Thu 02:00", ""), ("Mon 12:00", ""), ("every 6h", "")];
const ACCEPT: Options =
    &[("private", "Search private ones"), ("ask", "Always ask first"), ("all", "Search public ones, too")];

const SEARCH: SectionSpec = SectionSpec {
    id: "search",
    title: "Search for printers",
    intro: "When and how Quire sweeps the networks for new printers.",
    path: "discovery",
    rows: None,
    fields: &[
        field("schedule", "Schedule", Text, "Such as “daily 02:00”, “Mon,Thu 02:00” or “every 6h”.")
            .or("Mon,Thu 02:00")
            .suggest(SCHEDULES),
        field(
            "time_zone",
            "Time zone",
            TimeZone,
            "Of the schedule and the working hours, such as Europe/Berlin.",
        )
        .or("UTC"),
        field(
            "without_snmp",
            "Also find printers that have SNMP switched off",
            Flag,
            "Asks silent addresses by IPP and HTTP.",
        ),
        field(
            "hops",
            "Also search nearby networks",
            Number,
            "How many routers away, 0 to 32. 0 means the nodes' own networks; empty means none.",
        )
        .advanced(),
        field("accept", "Networks found that way", Choice(ACCEPT), "The others wait until you accept them.")
            .or("private")
            .advanced(),
        field("rate", "Packets a second", Number, "0 means no limit.").or("500").advanced(),
        field(
            "rate_per",
            "That limit holds for",
            Choice(&[("zone", "All nodes of a zone together"), ("node", "Each node")]),
            "",
        )
        .or("zone")
        .advanced(),
        field("port", "SNMP port", Number, "The same UDP port on all printers.").or("161").advanced(),
        field("local", "Report printers on the nodes' own USB and parallel ports", Flag, "")
            .or("true")
            .advanced(),
    ],
};

const INTERVALS: Options = &[("15m", ""), ("1h", ""), ("4h", ""), ("1d", "")];
const HOURS: Options = &[("Mon-Fri 07:00-19:00", ""), ("Mon-Fri 07:00-19:00; Sat 08:00-12:00", "")];

const READINGS: SectionSpec = SectionSpec {
    id: "readings",
    title: "Readings",
    intro: "How often Quire reads meters and supplies. Write times as 15m, 1h or 42d.",
    path: "metering",
    rows: None,
    fields: &[
        field("every", "Read every", Text, "From 10 seconds to 28 days.").or("1h").suggest(INTERVALS),
        field(
            "hours",
            "Working hours",
            Text,
            "Read only then, so that printers can sleep: “Mon-Fri 07:00-19:00”. Empty means always.",
        )
        .suggest(HOURS),
        field(
            "expire_after",
            "Drop a silent printer after",
            Text,
            "It leaves the reports, and returns when it answers again.",
        )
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
    (NODE_DOWN, "A node is down"),
];

const ALERTS: SectionSpec = SectionSpec {
    id: "alerts",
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
            ("Add “Node down”", &[("name", "Node down"), ("when", NODE_DOWN), ("for", "2m")]),
        ],
    }),
    fields: &[
        field("name", "Rule name", Text, ""),
        field(
            "for",
            "Only after",
            Text,
            "How long the condition must hold, such as 10m. Empty means at once.",
        ),
        field(
            "when",
            "Condition",
            Text,
            "Empty the field to see examples. Join conditions with && (and) or || (or).",
        )
        .suggest(CONDITIONS)
        .wide(),
        field("notify", "Notify", Set(&[("upstream", "The Web Admin")]), "").or("upstream").required(),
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
    title: "Built-in alerts",
    intro: "Toner low or empty, waste box full, service needed, printer silent for three days, node down.",
    path: "alerts",
    rows: None,
    fields: &[field(
        "builtin",
        "Use the built-in rules",
        Flag,
        "Their alerts are listed here and at the Web Admin. The site sends no mail or webhook for them.",
    )
    .or("true")],
};

const MAIL: SectionSpec = SectionSpec {
    id: "mail",
    title: "Mail",
    intro: "The server that sends alerts by mail. Leave the fields empty to send none.",
    path: "mail",
    rows: None,
    fields: &[
        field(
            "relay",
            "Mail server",
            Text,
            "smtps://mail.example.org for TLS, or smtp://mail.example.org:587 for STARTTLS.",
        ),
        field("from", "Sender address", Text, "Such as quire@example.org."),
        field("user", "Mail user", Text, "Only if the server asks for a login."),
        field("password", "Mail password", Secret, "").when(FilledWithout("user", "client_id")),
        field(
            "client_id",
            "OAuth client ID",
            Text,
            "To log in by OAuth instead of a password, as at Microsoft 365.",
        )
        .advanced(),
        field("client_secret", "OAuth client secret", Secret, "").when(Filled("client_id")).advanced(),
        field("token_url", "OAuth token URL", Text, "The token endpoint of the app registration.")
            .when(Filled("client_id"))
            .advanced(),
        field("scope", "OAuth scope", Text, "Empty for Microsoft 365.").when(Filled("client_id")).advanced(),
    ],
};

const WEB_PAGES: SectionSpec = SectionSpec {
    id: "web-pages",
    title: "Printers' web pages",
    intro: "Some printers show their detailed meters only on their own web pages.",
    path: "http",
    rows: None,
    fields: &[
        field("ports", "Web ports", Numbers, "Tried in this order. Empty means that no pages are read.")
            .or("80, 443, 8080"),
        field("chromium", "Open pages that need JavaScript in Chromium, on nodes that have it", Flag, "")
            .or("true"),
    ],
};

const WEB_LOGINS: SectionSpec = SectionSpec {
    id: "web-logins",
    title: "Web logins",
    intro: "For printers whose pages ask for a login. Use an account that can only read. A printer gets the first \
            login that fits. Put 443 first in the web ports, so that passwords travel encrypted.",
    path: "http_login",
    rows: Some(RowsSpec { noun: "Login", add: "Add a web login", empty: "No web logins.", presets: &[] }),
    fields: &[
        field("segment", "For the printers in", Text, "A network or one address."),
        field("user", "Web user", Text, ""),
        field("password", "Web password", Secret, ""),
        ZONE,
    ],
};

const PLACEMENT: SectionSpec = SectionSpec {
    id: "placement",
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
        field("segment", "For the network", Text, "Such as 10.1.8.0/21."),
        field("pin", "Prefer the node", Text, "Other nodes step in while it is down."),
        field("forbid", "Never use the nodes", Names, "Names, with commas between them."),
        ZONE,
    ],
};

const MODES: Options = &[("service", "Stay connected"), ("normal", "Connect only to check in")];

const UPSTREAM: SectionSpec = SectionSpec {
    id: "upstream",
    title: "Web Admin connection",
    intro: "Once ServiceMode was switched on or off at the Web Admin, that choice overrides the one here.",
    path: "upstream",
    rows: None,
    fields: &[
        field("mode", "Connection", Choice(MODES), "While connected (ServiceMode), jobs arrive at once.")
            .or("service"),
        field("check_in", "Check in every", Text, "While not connected: from 10 seconds to 7 days.").or("5m"),
    ],
};

const JOB_KINDS: Options = &[
    ("sweep", "Sweep the networks"),
    ("read", "Read a printer now"),
    ("settings", "Change settings"),
    ("script", "Upload profiles"),
    ("bundle", "Get a support bundle"),
    ("service-mode", "Switch ServiceMode"),
    ("segment", "Accept or refuse found networks"),
    ("device", "Edit devices"),
    ("identity", "Merge and split devices"),
    ("update", "Install new releases"),
];
const LIFTS: Options = &[("exclude", "Never contact"), ("hide", "Keep on site")];

const REMOTE: SectionSpec = SectionSpec {
    id: "remote",
    title: "Remote control",
    intro: "What the Web Admin may do at this site.",
    path: "remote",
    rows: None,
    fields: &[
        field("deny", "The site refuses to", Set(JOB_KINDS), ""),
        field("may_lift", "The Web Admin may remove the site's entries from", Set(LIFTS), ""),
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
    title: "Updates",
    intro: "For releases that the Web Admin sends. Nodes restart one at a time, and no reading is lost.",
    path: "update",
    rows: None,
    fields: &[
        field("window", "Install only on", Text, "Such as “Mon-Thu 18:00-22:00”. Empty means always."),
        field("rate", "Download limit", Number, "In kbit/s.").or("2000"),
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
    title: "Privacy",
    intro: "Billing works without these, and the Web Admin forgets what it already has of them.",
    path: "privacy",
    rows: None,
    fields: &[field("mask", "Never send to the Web Admin", Set(MASKS), "")],
};

/// The cards, in the order of the page.
pub(super) const SECTIONS: [&SectionSpec; 15] = [
    &NETWORKS,
    &EXCLUSIONS,
    &SNMP,
    &SEARCH,
    &READINGS,
    &BUILTIN_ALERTS,
    &ALERTS,
    &MAIL,
    &WEB_PAGES,
    &WEB_LOGINS,
    &PLACEMENT,
    &UPSTREAM,
    &REMOTE,
    &PRIVACY,
    &UPDATE,
];
