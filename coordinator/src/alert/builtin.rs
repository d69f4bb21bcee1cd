//! The rules that the rows of [`BUILTIN_ALERTS`] stand for, and how they combine with a site's own.
//!
//! Their webhooks and mailboxes are those of `[alerts] notify` ([`Settings::targets_of`]).

use quire_proto::input::same_name;

use crate::condition::AlertCondition;
use crate::condition::field::{ClusterField, Field, RuleScope};
use crate::settings::builtin_rules::{BUILTIN_ALERTS, BUILTIN_SUFFIX, BuiltinAlert, When};
use crate::settings::{AlertRule, BuiltinRule, NotifyTarget, Settings};

/// The site's own rules, followed by the built-in ones that are in force.
///
/// A rule's scope is the kind of subject that it is evaluated for, such as each device or each supply. A site's rule
/// replaces the built-in rule with the same name and scope. With another scope, the built-in rule stays under a longer
/// name, because an alert's notification targets are looked up by the name of its rule.
pub fn rules_in_force(settings: &Settings) -> Vec<AlertRule> {
    let mut rules = settings.alerts.clone();
    if !settings.builtin_alerts {
        return rules;
    }

    let site_rule = |name: &str| settings.alerts.iter().find(|rule| same_name(&rule.name, name));
    for mut rule in BUILTIN_ALERTS.iter().flat_map(|alert| rules_of(alert, settings)) {
        if site_rule(&rule.name).is_some_and(|own| !has_same_subjects(own, &rule)) {
            rule.name += BUILTIN_SUFFIX;
        }
        // This looks up the longer name if the rule was just renamed.
        if site_rule(&rule.name).is_none() {
            rules.push(rule);
        }
    }
    rules
}

/// `search slowed` was about each node before cluster version 17, and a site's rule of that form still replaces it.
fn has_same_subjects(own: &AlertRule, builtin: &AlertRule) -> bool {
    let was_about_nodes = builtin.condition.uses(Field::Cluster(ClusterField::SlowSearch));
    let scope = own.condition.scope();
    scope == builtin.condition.scope() || (was_about_nodes && scope == RuleScope::Node)
}

fn rules_of(alert: &BuiltinAlert, settings: &Settings) -> Vec<AlertRule> {
    let rules = match alert.when {
        When::Fixed(when) => vec![parse_rule(alert, when, None)],
        When::Derived(derive) => {
            vec![derive(settings).and_then(|when| parse_rule(alert, &when, None))]
        }
        When::SupplyOrDevice { supply, device, covered_by } => {
            vec![parse_rule(alert, supply, None), parse_rule(alert, device, Some(covered_by))]
        }
    };
    rules.into_iter().flatten().collect()
}

fn parse_rule(alert: &BuiltinAlert, when: &str, covered_by: Option<&str>) -> Option<AlertRule> {
    let covered_by = covered_by.map(AlertCondition::parse).transpose().ok()?;
    Some(AlertRule {
        name: alert.name.to_owned(),
        condition: AlertCondition::parse(when).ok()?,
        for_ms: alert.for_ms,
        severity: None,
        notify: if alert.is_upstream { vec![NotifyTarget::Upstream] } else { Vec::new() },
        builtin: Some(BuiltinRule {
            covered_by,
            clear_after_ms: alert.clear_after_ms,
            drain_excuse: alert.drain_excuse,
        }),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::condition::field::FieldValue;
    use crate::settings::builtin_rules::PRINTER_SILENT;
    use crate::store::rows::DAY_MS;

    fn names(text: &str) -> Vec<String> {
        let rules = rules_in_force(&Settings::parse(text).unwrap());
        rules.into_iter().map(|rule| rule.name).collect()
    }

    #[test]
    fn every_builtin_alert_is_in_force_unless_switched_off() {
        let mut all = names("[metering]\nstatus_every = '2m'");
        all.dedup();
        let expected = Vec::from_iter(BUILTIN_ALERTS.iter().map(|alert| alert.name));
        assert_eq!(all, expected, "every condition parses");

        assert!(names("[alerts]\nbuiltin = false").is_empty());

        let refused = Settings::parse("[[alerts]]\nname = \"low\"").unwrap_err();
        assert!(refused.to_string().contains("write [[alert]]"), "{refused}");
    }

    #[test]
    fn site_alert_rule_replaces_the_builtin_rule_with_the_same_name_and_scope() {
        let own = "[[alert]]\nname = \"Low Toner\"\nwhen = 'supply.percent < 20'\nnotify = []\n\
                   [[alert]]\nname = \"node down\"\nwhen = '!node.alive'\nnotify = []";
        let all = names(own);

        assert_eq!(all[..4], ["Low Toner", "node down", "low toner (built-in)", "toner empty"]);
        assert_eq!(all.iter().filter(|name| name.starts_with("node down")).count(), 1);
    }

    #[test]
    fn printer_silent_alert_fires_only_after_three_days_and_two_read_intervals() {
        let is_silent = |every_ms, silent_ms| {
            let mut settings = Settings::default();
            settings.metering.every_ms = every_ms;
            let rules = rules_in_force(&settings);
            let rule = rules.into_iter().find(|rule| rule.name == PRINTER_SILENT).unwrap();
            rule.condition.holds(&|_| FieldValue::Number(silent_ms)).unwrap()
        };

        assert!(!is_silent(3_600_000, 3 * DAY_MS) && is_silent(3_600_000, 3 * DAY_MS + 1));
        assert!(!is_silent(7 * DAY_MS, 8 * DAY_MS) && is_silent(7 * DAY_MS, 15 * DAY_MS));
    }

    #[test]
    fn printer_silent_alert_counts_working_days_when_working_hours_are_set() {
        let text = "[metering]\nevery = \"1h\"\nhours = \"Mon-Fri 08:00-12:00; Mon-Sat 13:00-17:00\"";
        let rules = rules_in_force(&Settings::parse(text).unwrap());
        let rule = rules.iter().find(|rule| rule.name == PRINTER_SILENT).unwrap();
        let is_silent = |hours: u64| rule.condition.holds(&|_| FieldValue::Number(hours * 3_600_000));

        assert_eq!([is_silent(24), is_silent(25)], [Some(false), Some(true)]);
    }
}
