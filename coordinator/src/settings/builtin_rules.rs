//! The table of built-in alerts. A rule in the settings replaces the one with its name.
//!
//! Invariant: the rules of a released cluster version never change, because `apply` keeps stored timers by their hashes.

use quire_proto::input::same_name;
use quire_proto::message::severity::AlertSeverity;

use super::Settings;
use crate::store::rows::DAY_MS;

pub(crate) const PRINTER_SILENT: &str = "printer silent";
pub const METERS_LOST: &str = "meters lost";
/// Each node sends this alert by itself, so it has no rule.
pub const NO_LEADER: &str = "no leader";

/// Follows the name of a built-in rule that stays in force beside a site's rule of that name.
pub(crate) const BUILTIN_SUFFIX: &str = " (built-in)";

const SILENT_AFTER_MS: u64 = 3 * DAY_MS;
/// Longer than the restart of a node's service.
const OUTAGE_AFTER_MS: u64 = 60_000;
/// Longer than a search takes to regain its rate after a brief outage.
pub(crate) const SEARCH_SLOWED_AFTER_MS: u64 = 2 * 60_000;
/// Longer than a search takes to run into the same firewall again, also on another node.
const SEARCH_RECOVERED_AFTER_MS: u64 = 30 * 60_000;

/// One built-in alert.
pub struct BuiltinAlert {
    pub name: &'static str,
    /// What it watches, in the Web Admin's words.
    pub description: &'static str,
    pub severity: AlertSeverity,
    pub(crate) when: When,
    /// How long the condition must hold.
    pub(crate) for_ms: u64,
    /// How long it must have ended before the alert clears. Only for nodes and the cluster, which are evaluated all the time.
    pub(crate) clear_after_ms: u64,
    /// Whether the Web Admin is notified.
    pub(crate) is_upstream: bool,
    pub(crate) drain_excuse: Option<DrainExcuse>,
}

/// How a drained node can be the cause of an alert, which then waits longer (`alert::maintenance`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DrainExcuse {
    /// The alert is about that node.
    OwnNode,
    /// That node is offline, and may be the listed peer: `--peers` may name it by another address than the cluster does.
    AbsentPeer,
    /// No other node can do its work.
    UnassignedWork,
    /// It gets the meters that the others miss.
    OnlyMeters,
}

impl BuiltinAlert {
    /// A warning that opens at once, and notifies the Web Admin.
    const fn new(name: &'static str, description: &'static str, when: When) -> Self {
        BuiltinAlert {
            name,
            description,
            severity: AlertSeverity::Warning,
            when,
            for_ms: 0,
            clear_after_ms: 0,
            is_upstream: true,
            drain_excuse: None,
        }
    }

    const fn critical(self) -> Self {
        BuiltinAlert { severity: AlertSeverity::Critical, ..self }
    }

    const fn info(self) -> Self {
        BuiltinAlert { severity: AlertSeverity::Info, ..self }
    }

    const fn after(self, for_ms: u64) -> Self {
        BuiltinAlert { for_ms, ..self }
    }

    const fn clearing_after(self, clear_after_ms: u64) -> Self {
        BuiltinAlert { clear_after_ms, ..self }
    }

    const fn excused_by(self, excuse: DrainExcuse) -> Self {
        BuiltinAlert { drain_excuse: Some(excuse), ..self }
    }

    const fn only_at_site(self) -> Self {
        BuiltinAlert { is_upstream: false, ..self }
    }
}

/// The condition of a built-in alert.
pub(crate) enum When {
    Fixed(&'static str),
    /// A function of the settings; `None` where the alert is not in force.
    Derived(fn(&Settings) -> Option<String>),
    /// One rule for each supply, and one for the device's own status. The latter raises no alert while `covered_by` holds
    /// for one of the device's supplies, because that supply has its own alert.
    SupplyOrDevice {
        supply: &'static str,
        device: &'static str,
        covered_by: &'static str,
    },
}

/// In the order in which they are evaluated and listed.
pub const BUILTIN_ALERTS: &[BuiltinAlert] = &[
    BuiltinAlert::new(
        "low toner",
        "Toner or ink is low, by its level or as the printer reports",
        When::SupplyOrDevice {
            supply: r#"(supply.kind == "toner" || supply.kind == "ink") && supply.state == "low""#,
            device: r#"conditions contains "low-toner" && !(conditions contains "no-toner")"#,
            covered_by: r#"(supply.kind == "toner" || supply.kind == "ink") && (supply.state == "low" || supply.state == "empty")"#,
        },
    )
    .info(),
    BuiltinAlert::new(
        "toner empty",
        "Toner or ink is empty, by its level or as the printer reports",
        When::SupplyOrDevice {
            supply: r#"(supply.kind == "toner" || supply.kind == "ink") && supply.state == "empty""#,
            device: r#"conditions contains "no-toner""#,
            covered_by: r#"(supply.kind == "toner" || supply.kind == "ink") && supply.state == "empty""#,
        },
    ),
    BuiltinAlert::new(
        "waste box full",
        "The waste box is full, by its level or as the printer reports",
        When::SupplyOrDevice {
            supply: r#"supply.kind == "waste-toner" && supply.state == "empty""#,
            device: r#"conditions contains "waste-full""#,
            covered_by: r#"supply.kind == "waste-toner" && supply.state == "empty""#,
        },
    ),
    BuiltinAlert::new(
        "service needed",
        "The printer asks for service, or its maintenance is overdue",
        When::Fixed(
            r#"conditions contains "service-requested" || conditions contains "overdue-maintenance""#,
        ),
    ),
    BuiltinAlert::new(
        PRINTER_SILENT,
        "No answer for three days on which it is usually on",
        When::Derived(printer_silent),
    ),
    BuiltinAlert::new(
        METERS_LOST,
        "The printer is read, but without a meter that it had",
        When::Fixed(r#"device.lost_meters != """#),
    )
    .critical()
    .excused_by(DrainExcuse::OnlyMeters),
    // The people at the site clear a jam.
    BuiltinAlert::new(
        "cannot print",
        "With status checks on, it cannot print for 15 minutes; shown only at the site",
        When::Derived(cannot_print),
    )
    .after(15 * 60_000)
    .only_at_site(),
    BuiltinAlert::new(
        "login rejected",
        "Devices reject the SNMPv3 user",
        When::Fixed(r#"network.rejected != """#),
    )
    .critical(),
    BuiltinAlert::new(
        "printers lost",
        "Several printers have stopped answering, against their habit",
        When::Fixed(r#"network.lost != """#),
    )
    .critical(),
    BuiltinAlert::new(
        "node down",
        "A collector has been offline for a minute, or a drained one for four hours",
        When::Fixed("!node.alive"),
    )
    .critical()
    .after(OUTAGE_AFTER_MS)
    .excused_by(DrainExcuse::OwnNode),
    BuiltinAlert::new(
        "node stalled",
        "A collector answers, but has done no work for a minute",
        When::Fixed(r#"node.stall != """#),
    )
    .critical()
    .after(OUTAGE_AFTER_MS)
    .excused_by(DrainExcuse::OwnNode),
    BuiltinAlert::new(
        "readings overdue",
        "Printers were not read for two read intervals, or have no collector",
        When::Fixed(r#"cluster.overdue != """#),
    )
    .critical()
    .after(OUTAGE_AFTER_MS)
    .excused_by(DrainExcuse::UnassignedWork),
    // The Web Admin would receive it only after the outage, and has its own `site overdue`.
    BuiltinAlert::new(
        "upload overdue",
        "Readings have waited a minute for the Web Admin; shown only at the site",
        When::Fixed(
            r#"cluster.pending > 0 && (cluster.upstream == "connecting" || cluster.upstream == "refused")"#,
        ),
    )
    .after(OUTAGE_AFTER_MS)
    .only_at_site(),
    // A rolling restart of five voters may move the leadership five times.
    BuiltinAlert::new(
        "frequent takeovers",
        "The leading collector has changed more than five times in an hour",
        When::Fixed("cluster.leader_changes > 5"),
    ),
    BuiltinAlert::new(
        "backup failed",
        "A collector could not write its daily backup",
        When::Fixed(r#"node.backup_error != """#),
    ),
    BuiltinAlert::new(
        "template failed",
        "A collector's first settings, connection string or shared secret do not work",
        When::Fixed(r#"node.template_error != """#),
    ),
    BuiltinAlert::new(
        "join failed",
        "A new collector was refused, or cannot be reached",
        When::Fixed(r#"node.join_error != """#),
    ),
    BuiltinAlert::new(
        "peer missing",
        "A machine that the collectors' template lists is missing",
        When::Fixed(r#"node.peer_error != """#),
    )
    .excused_by(DrainExcuse::AbsentPeer),
    BuiltinAlert::new(
        "node waiting",
        "A collector keeps its data, and waits for an operator's choice",
        When::Fixed(r#"node.waiting != """#),
    )
    .critical(),
    BuiltinAlert::new(
        "search slowed",
        "A firewall or an outage has slowed the search down for two minutes, or the packet rate is too low",
        When::Fixed(r#"cluster.slow_search != """#),
    )
    .after(SEARCH_SLOWED_AFTER_MS)
    .clearing_after(SEARCH_RECOVERED_AFTER_MS),
];

fn printer_silent(settings: &Settings) -> Option<String> {
    let metering = &settings.metering;

    // A device that is read once a week is not silent between two reads.
    let silent_s = SILENT_AFTER_MS.max(2 * metering.every_ms) / 1_000;
    // `device.silent_for` counts only working hours, so each 24 hours are scaled down to the longest working day.
    let silent_s = silent_s.saturating_mul(metering.hours.longest_day_ms()) / DAY_MS;
    Some(format!("device.silent_for > {silent_s}s"))
}

/// It needs `status_every`: with hourly readings, every short jam would raise it.
fn cannot_print(settings: &Settings) -> Option<String> {
    let problems = ["jammed", "door-open", "no-toner", "marker-supply-missing"];
    let has_problem = problems.map(|word| format!(r#"conditions contains "{word}""#)).join(" || ");

    let when =
        format!(r#"status == "stopped" || (status != "offline" && status != "printing" && ({has_problem}))"#);
    settings.metering.status_every_ms.map(|_| when)
}

pub(crate) fn is_builtin_rule_name(name: &str) -> bool {
    let name = name.strip_suffix(BUILTIN_SUFFIX).unwrap_or(name);
    BUILTIN_ALERTS.iter().any(|alert| alert.name == name)
}

/// Whether `name` means this rule: it is the rule's name in any case, or the name that the rule has as a built-in one.
pub(crate) fn names_rule(name: &str, rule: &str) -> bool {
    same_name(name, rule) || rule.strip_suffix(BUILTIN_SUFFIX).is_some_and(|rule| same_name(name, rule))
}

/// The severity with this stored number. Without one, it is that of the built-in rule with this name, or else a warning.
pub fn severity_or_default(number: u32, rule: &str) -> AlertSeverity {
    AlertSeverity::from_number(number).unwrap_or_else(|| {
        // The exact name comes first, because lists ask this for thousands of alerts.
        let exact = BUILTIN_ALERTS.iter().find(|alert| alert.name == rule);
        let builtin = exact.or_else(|| BUILTIN_ALERTS.iter().find(|alert| names_rule(alert.name, rule)));
        let other = if rule == NO_LEADER { AlertSeverity::Critical } else { AlertSeverity::Warning };
        builtin.map_or(other, |alert| alert.severity)
    })
}
