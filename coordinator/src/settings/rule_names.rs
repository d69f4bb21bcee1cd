//! The names of the built-in alert rules. A rule in the settings replaces the one with its name.

pub const BUILTIN_RULE_NAMES: [&str; 20] = [
    LOW_TONER,
    TONER_EMPTY,
    WASTE_FULL,
    SERVICE_NEEDED,
    PRINTER_SILENT,
    METERS_LOST,
    CANNOT_PRINT,
    LOGIN_REJECTED,
    PRINTERS_LOST,
    NODE_DOWN,
    NODE_STALLED,
    READINGS_OVERDUE,
    UPLOAD_OVERDUE,
    FREQUENT_TAKEOVERS,
    BACKUP_FAILED,
    TEMPLATE_FAILED,
    JOIN_FAILED,
    PEER_MISSING,
    NODE_WAITING,
    SEARCH_SLOWED,
];

pub(crate) const LOW_TONER: &str = "low toner";
pub(crate) const TONER_EMPTY: &str = "toner empty";
pub(crate) const WASTE_FULL: &str = "waste box full";
pub(crate) const SERVICE_NEEDED: &str = "service needed";
pub(crate) const PRINTER_SILENT: &str = "printer silent";
pub(crate) const METERS_LOST: &str = "meters lost";
pub(crate) const LOGIN_REJECTED: &str = "login rejected";
pub(crate) const PRINTERS_LOST: &str = "printers lost";
pub(crate) const NODE_DOWN: &str = "node down";
pub(crate) const NODE_STALLED: &str = "node stalled";
pub(crate) const READINGS_OVERDUE: &str = "readings overdue";
/// Not sent to the Web Admin, which would receive it only after the outage, and has its own `site overdue` alert.
pub(crate) const UPLOAD_OVERDUE: &str = "upload overdue";

/// Not sent to the Web Admin, because the people at the site clear a jam. It needs `status_every`: with hourly
/// readings, every short jam would raise it.
pub(crate) const CANNOT_PRINT: &str = "cannot print";
pub(crate) const FREQUENT_TAKEOVERS: &str = "frequent takeovers";
pub(crate) const BACKUP_FAILED: &str = "backup failed";
pub(crate) const TEMPLATE_FAILED: &str = "template failed";
pub(crate) const JOIN_FAILED: &str = "join failed";
pub(crate) const PEER_MISSING: &str = "peer missing";
pub(crate) const NODE_WAITING: &str = "node waiting";
pub(crate) const SEARCH_SLOWED: &str = "search slowed";

/// Follows the name of a built-in rule that stays in force beside a site's rule of that name.
pub(crate) const BUILTIN_SUFFIX: &str = " (built-in)";

pub(crate) fn is_builtin_rule_name(name: &str) -> bool {
    BUILTIN_RULE_NAMES.contains(&name.strip_suffix(BUILTIN_SUFFIX).unwrap_or(name))
}
