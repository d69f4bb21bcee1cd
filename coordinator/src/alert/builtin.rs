//! The built-in alert rules, and how they combine with a site's own.
//!
//! All but two notify the Web Admin. Their webhooks and mailboxes are those of `[alerts] notify`
//! ([`Settings::targets_of`]).
//!
//! The rules are in force from cluster version 9: a leader of an
//! earlier release would clear their alerts as those of a removed rule, and the next leader would raise them again.

use quire_proto::input::same_name;

use crate::calendar::hours::WorkingHours;
use crate::condition::AlertCondition;
use crate::settings::rule_names::{
    BACKUP_FAILED, BUILTIN_SUFFIX, CANNOT_PRINT, FREQUENT_TAKEOVERS, JOIN_FAILED, LOGIN_REJECTED, LOW_TONER,
    METERS_LOST, NODE_DOWN, NODE_STALLED, NODE_WAITING, PEER_MISSING, PRINTER_SILENT, PRINTERS_LOST,
    READINGS_OVERDUE, SEARCH_SLOWED, SERVICE_NEEDED, TEMPLATE_FAILED, TONER_EMPTY, UPLOAD_OVERDUE,
    WASTE_FULL,
};
use crate::settings::{AlertRule, BuiltinRule, NotifyTarget, Settings};
use crate::store::rows::DAY_MS;
use crate::version::{VERSION_9, VERSION_11};

const CANNOT_PRINT_AFTER_MS: u64 = 15 * 60_000;
/// Longer than a search takes to regain its rate after a brief outage.
const SEARCH_SLOWED_AFTER_MS: u64 = 2 * 60_000;

/// A rolling restart of five voters may move the leadership this often.
const MAX_LEADER_CHANGES: u32 = 5;

const SILENT_AFTER_MS: u64 = 3 * DAY_MS;
/// Longer than the restart of a node's service.
const OUTAGE_AFTER_MS: u64 = 60_000;

/// The site's own rules, followed by the built-in ones that are in force.
///
/// A rule's scope is the kind of subject that it is evaluated for, such as each device or each supply. A site's rule
/// replaces the built-in rule with the same name and scope. With another scope, the built-in rule stays under a longer
/// name, because an alert's notification targets are looked up by the name of its rule.
pub fn rules_in_force(settings: &Settings, cluster_version: u32) -> Vec<AlertRule> {
    let mut rules = settings.alerts.clone();
    if !settings.builtin_alerts || cluster_version < VERSION_9 {
        return rules;
    }

    let site_rule = |name: &str| settings.alerts.iter().find(|rule| same_name(&rule.name, name));
    for mut rule in builtin_rules(settings.metering.every_ms, &settings.metering.hours) {
        if rule.condition.field_unknown_at(cluster_version).is_some() {
            continue;
        }
        if rule.name == UPLOAD_OVERDUE && cluster_version < VERSION_11 {
            continue;
        }
        if rule.name == CANNOT_PRINT && settings.metering.status_every_ms.is_none() {
            continue;
        }

        if site_rule(&rule.name).is_some_and(|own| own.condition.scope() != rule.condition.scope()) {
            rule.name += BUILTIN_SUFFIX;
        }
        // This looks up the longer name if the rule was just renamed.
        if site_rule(&rule.name).is_none() {
            rules.push(rule);
        }
    }
    rules
}

fn builtin_rules(read_every_ms: u64, hours: &WorkingHours) -> Vec<AlertRule> {
    let toner = |state: &str| format!(r#"(supply.kind == "toner" || supply.kind == "ink") && ({state})"#);
    let low = r#"supply.state == "low""#;
    let empty = r#"supply.state == "empty""#;
    let waste = format!(r#"supply.kind == "waste-toner" && {empty}"#);
    let has = |condition: &str| format!(r#"conditions contains "{condition}""#);

    // A device that is read once a week is not silent between two reads.
    let silent_s = SILENT_AFTER_MS.max(2 * read_every_ms) / 1_000;
    // `device.silent_for` counts only working hours, so each 24 hours are scaled down to the longest working day.
    let silent_s = silent_s.saturating_mul(hours.longest_day_ms()) / DAY_MS;

    // Each row has a name, a condition and `covered_by`. A name with two rows has one rule for each supply, and one for
    // the device's own status. The latter raises no alert while `covered_by` holds for one of the device's supplies,
    // because that supply has its own alert.
    let rules = [
        (LOW_TONER, toner(low), None),
        (
            LOW_TONER,
            format!("{} && !({})", has("low-toner"), has("no-toner")),
            Some(toner(&format!("{low} || {empty}"))),
        ),
        (TONER_EMPTY, toner(empty), None),
        (TONER_EMPTY, has("no-toner"), Some(toner(empty))),
        (WASTE_FULL, waste.clone(), None),
        (WASTE_FULL, has("waste-full"), Some(waste)),
        (SERVICE_NEEDED, format!("{} || {}", has("service-requested"), has("overdue-maintenance")), None),
        (PRINTER_SILENT, format!("device.silent_for > {silent_s}s"), None),
        (METERS_LOST, r#"device.lost_meters != """#.to_owned(), None),
        (
            CANNOT_PRINT,
            format!(
                r#"status == "stopped" || (status != "offline" && status != "printing" && ({}))"#,
                ["jammed", "door-open", "no-toner", "marker-supply-missing"].map(has).join(" || ")
            ),
            None,
        ),
        (LOGIN_REJECTED, r#"network.rejected != """#.to_owned(), None),
        (PRINTERS_LOST, r#"network.lost != """#.to_owned(), None),
        (NODE_DOWN, "!node.alive".to_owned(), None),
        (NODE_STALLED, r#"node.stall != """#.to_owned(), None),
        (READINGS_OVERDUE, r#"cluster.overdue != """#.to_owned(), None),
        (
            UPLOAD_OVERDUE,
            r#"cluster.pending > 0 && (cluster.upstream == "connecting" || cluster.upstream == "refused")"#
                .to_owned(),
            None,
        ),
        (FREQUENT_TAKEOVERS, format!("cluster.leader_changes > {MAX_LEADER_CHANGES}"), None),
        (BACKUP_FAILED, r#"node.backup_error != """#.to_owned(), None),
        (TEMPLATE_FAILED, r#"node.template_error != """#.to_owned(), None),
        (JOIN_FAILED, r#"node.join_error != """#.to_owned(), None),
        (PEER_MISSING, r#"node.peer_error != """#.to_owned(), None),
        (NODE_WAITING, r#"node.waiting != """#.to_owned(), None),
        (SEARCH_SLOWED, r#"node.slow_search != """#.to_owned(), None),
    ];

    rules
        .into_iter()
        .filter_map(|(name, when, covered_by)| parse_rule(name, &when, covered_by.as_deref()))
        .collect()
}

fn parse_rule(name: &str, when: &str, covered_by: Option<&str>) -> Option<AlertRule> {
    let covered_by = covered_by.map(AlertCondition::parse).transpose().ok()?;
    Some(AlertRule {
        name: name.to_owned(),
        condition: AlertCondition::parse(when).ok()?,
        for_ms: match name {
            NODE_DOWN | NODE_STALLED | READINGS_OVERDUE | UPLOAD_OVERDUE => OUTAGE_AFTER_MS,
            CANNOT_PRINT => CANNOT_PRINT_AFTER_MS,
            SEARCH_SLOWED => SEARCH_SLOWED_AFTER_MS,
            _ => 0,
        },
        notify: match name {
            UPLOAD_OVERDUE | CANNOT_PRINT => Vec::new(),
            _ => vec![NotifyTarget::Upstream],
        },
        builtin: Some(BuiltinRule { covered_by }),
    })
}

#[cfg(test)]
mod released_tests;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::alert::BUILTIN_RULE_NAMES;
    use crate::condition::field::FieldValue;
    use crate::version::{VERSION_12, VERSION_13, VERSION_14, VERSION_15, VERSION_16};

    fn names(text: &str, cluster_version: u32) -> Vec<String> {
        let rules = rules_in_force(&Settings::parse(text).unwrap(), cluster_version);
        rules.into_iter().map(|rule| rule.name).collect()
    }

    #[test]
    fn builtin_alert_rules_are_on_by_default_from_their_cluster_version() {
        assert_eq!(names("", VERSION_11 - 1).last().unwrap(), NODE_DOWN);
        assert_eq!(names("", VERSION_12).last().unwrap(), UPLOAD_OVERDUE);
        assert!(!names("", VERSION_12).contains(&CANNOT_PRINT.to_owned()));

        assert_eq!(names("", VERSION_13).last().unwrap(), FREQUENT_TAKEOVERS);
        assert_eq!(names("", VERSION_14).last().unwrap(), NODE_WAITING);
        assert!(!names("", VERSION_15).contains(&METERS_LOST.to_owned()));

        let mut all = names("[metering]\nstatus_every = '2m'", VERSION_16);
        assert_eq!(all.len(), 23, "every condition parses");
        all.dedup();
        assert_eq!(all, BUILTIN_RULE_NAMES);

        assert!(names("", VERSION_9 - 1).is_empty());
        assert!(names("[alerts]\nbuiltin = false", VERSION_9).is_empty());

        let refused = Settings::parse_new_at("[alerts]\nbuiltin = false", VERSION_9 - 1).unwrap_err();
        assert!(refused.to_string().contains("alerts: the cluster is at version 8"), "{refused}");
        let refused = Settings::parse("[[alerts]]\nname = \"low\"").unwrap_err();
        assert!(refused.to_string().contains("write [[alert]]"), "{refused}");
    }

    #[test]
    fn site_alert_rule_replaces_the_builtin_rule_with_the_same_name_and_scope() {
        let own = "[[alert]]\nname = \"Low Toner\"\nwhen = 'supply.percent < 20'\nnotify = []\n\
                   [[alert]]\nname = \"node down\"\nwhen = '!node.alive'\nnotify = []";
        let all = names(own, VERSION_9);

        assert_eq!(all[..4], ["Low Toner", "node down", "low toner (built-in)", TONER_EMPTY]);
        assert_eq!((all.len(), all.last().unwrap().as_str()), (9, PRINTER_SILENT));
    }

    #[test]
    fn printer_silent_alert_fires_only_after_three_days_and_two_read_intervals() {
        let is_silent = |every_ms, silent_ms| {
            let rules = builtin_rules(every_ms, &WorkingHours::default());
            let rule = rules.into_iter().find(|rule| rule.name == PRINTER_SILENT).unwrap();
            rule.condition.holds(&|_| FieldValue::Number(silent_ms)).unwrap()
        };

        assert!(!is_silent(3_600_000, 3 * DAY_MS) && is_silent(3_600_000, 3 * DAY_MS + 1));
        assert!(!is_silent(7 * DAY_MS, 8 * DAY_MS) && is_silent(7 * DAY_MS, 15 * DAY_MS));
    }

    #[test]
    fn printer_silent_alert_counts_working_days_when_working_hours_are_set() {
        let text = "[metering]\nevery = \"1h\"\nhours = \"Mon-Fri 08:00-12:00; Mon-Sat 13:00-17:00\"";
        let rules = rules_in_force(&Settings::parse(text).unwrap(), VERSION_9);
        let rule = rules.iter().find(|rule| rule.name == PRINTER_SILENT).unwrap();
        let is_silent = |hours: u64| rule.condition.holds(&|_| FieldValue::Number(hours * 3_600_000));

        assert_eq!([is_silent(24), is_silent(25)], [Some(false), Some(true)]);
    }
}
