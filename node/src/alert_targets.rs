//! The notification targets of the alert rules, under names that are safe to show and store.
//!
//! A webhook's address may contain a secret, so its name is its host and a hash of the address.

use std::collections::{BTreeMap, BTreeSet};

use quire_cluster::Cluster;
use quire_coordinator::alert;
use quire_coordinator::settings::{NotifyTarget, Settings};
use quire_proto::id::Millis;
use quire_proto::store::AlertRow;
use ring::digest::{SHA256, digest};

/// The targets of the rules in force. The Web Admin is not among them: it gets alerts through the outbox.
#[derive(Clone, Debug, Default)]
pub(crate) struct AlertTargets {
    by_rule: BTreeMap<String, Vec<String>>,
    by_name: BTreeMap<String, NotifyTarget>,
    /// The names of the targets that get masked text, and no alerts about hidden devices.
    masked: BTreeSet<String>,
    /// Whether the settings name a mail relay.
    has_relay: bool,
}

impl AlertTargets {
    pub(crate) fn from_settings(settings: &Settings) -> AlertTargets {
        let mut targets = AlertTargets { has_relay: settings.mail.is_some(), ..AlertTargets::default() };

        for target in settings.targets() {
            targets.by_name.extend(target_name(target).map(|name| (name, target.clone())));
        }
        // A rule that the cluster is too old for has no alerts, so its entry is never used.
        for rule in alert::rules_in_force(settings) {
            let chosen = settings.recipient_targets(&rule.name, rule.severity_in_force());
            let mut names =
                Vec::from_iter(settings.targets_of(&rule).iter().chain(chosen).filter_map(target_name));
            let mut seen = BTreeSet::new();
            names.retain(|name| seen.insert(name.clone()));
            targets.by_rule.insert(rule.name, names);
        }

        let masked = targets.by_name.iter().filter(|(_, target)| settings.masks_for(target));
        targets.masked = masked.map(|(name, _)| name.clone()).collect();
        targets
    }

    /// The targets of the current settings; none if those cannot be read.
    pub(crate) fn in_force(cluster: &Cluster) -> AlertTargets {
        AlertTargets::from_settings(&cluster.settings().ok().flatten().unwrap_or_default())
    }

    /// The names of the targets that a rule notifies.
    pub(crate) fn of_rule(&self, rule: &str) -> &[String] {
        self.by_rule.get(rule).map_or(&[], Vec::as_slice)
    }

    /// The targets of an alert: those of its rule and, once it is cleared, all that were notified of it, even
    /// if the rule has been removed or renamed.
    fn recipients<'a>(&'a self, row: &'a AlertRow) -> impl Iterator<Item = &'a str> {
        let of_rule = self.of_rule(&row.rule);
        let notified = row.deliveries.iter().filter(move |delivery| !row.open && delivery.serial > 0);
        let others = notified.map(|delivery| &delivery.target).filter(move |name| !of_rule.contains(name));
        of_rule.iter().chain(others).map(String::as_str)
    }

    /// The targets that have not received the alert's current state, each with its due time.
    pub(crate) fn pending<'a>(&'a self, row: &'a AlertRow) -> impl Iterator<Item = (&'a str, Millis)> {
        let eligible = self
            .recipients(row)
            .filter(move |name| self.get(name).is_some() && !(row.hidden && self.masked.contains(*name)));
        eligible.filter_map(move |name| Some((name, alert::notification_due_at(row, name)?)))
    }

    /// Why no delivery to this target is attempted. `None` if it is.
    pub(crate) fn undeliverable_reason(&self, name: &str) -> Option<&'static str> {
        let is_mail = matches!(self.get(name), Some(NotifyTarget::Mail(_)));
        (is_mail && !self.has_relay).then_some("the settings have no [mail]")
    }

    /// The default targets and those of all rules, by name.
    pub(crate) fn all(&self) -> &BTreeMap<String, NotifyTarget> {
        &self.by_name
    }

    /// The targets of all rules that can be notified, by name.
    pub(crate) fn deliverable(&self) -> impl Iterator<Item = (&String, &NotifyTarget)> {
        self.by_name.iter().filter(|(name, _)| self.undeliverable_reason(name).is_none())
    }

    pub(crate) fn get(&self, name: &str) -> Option<&NotifyTarget> {
        self.by_name.get(name)
    }
}

fn target_name(notify: &NotifyTarget) -> Option<String> {
    match notify {
        NotifyTarget::Upstream => None,
        NotifyTarget::Webhook { host, url } => {
            let hash = digest(&SHA256, url.expose().as_bytes());
            Some(format!("webhook:{host}#{}", data_encoding::HEXLOWER.encode(&hash.as_ref()[..4])))
        }
        NotifyTarget::Mail(address) => Some(format!("mailto:{address}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alert_target_names_distinguish_webhooks_without_revealing_their_secrets() {
        let rule = |name: &str, path: &str| {
            format!(
                "[[alert]]\nname = \"{name}\"\nwhen = 'supply.percent < 15'\n\
                 notify = [\"upstream\", \"webhook:https://hooks.example/{path}\", \"mailto:it@example.org\"]\n"
            )
        };
        let text = [rule("a", "secret1"), rule("b", "secret2"), rule("c", "secret1")].concat();

        let targets = AlertTargets::from_settings(&Settings::parse(&text).unwrap());

        let [a, b, c] = ["a", "b", "c"].map(|rule| targets.of_rule(rule));
        assert_eq!((a.len(), a), (2, c));
        assert!(a[0] != b[0] && a[1] == b[1] && a[0].starts_with("webhook:hooks.example#"), "{a:?} {b:?}");
        assert!(!format!("{targets:?}").contains("secret"), "{targets:?}");
        assert!(matches!(targets.get(&a[0]), Some(NotifyTarget::Webhook { .. })));
        assert!(targets.of_rule("d").is_empty() && targets.get("webhook:elsewhere#0").is_none());
    }

    #[test]
    fn default_targets_serve_builtin_rules_and_rules_that_name_only_the_web_admin() {
        let mut text = "[alerts]\nnotify = ['mailto:it@x']\n".to_owned();
        for (name, notify) in [("dealer", "'upstream'"), ("own", "'mailto:ann@x'"), ("node down", "")] {
            text += &format!("[[alert]]\nname = '{name}'\nwhen = '!node.alive'\nnotify = [{notify}]\n");
        }

        let targets = AlertTargets::from_settings(&Settings::parse(&text).unwrap());

        for rule in ["low toner", "upload overdue", "dealer"] {
            assert_eq!(targets.of_rule(rule), ["mailto:it@x"], "{rule}");
        }
        assert_eq!(targets.of_rule("own"), ["mailto:ann@x"]);
        assert!(targets.of_rule("node down").is_empty());
    }

    #[test]
    fn recipient_gets_its_least_severity_and_the_rules_that_it_names() {
        let mut text = "[alerts]\nnotify = ['mailto:all@x']\n\
                        [[alert]]\nname = 'ward'\nwhen = '!node.alive'\nseverity = 'Critical'\nnotify = []\n"
            .to_owned();
        for (name, choice) in [
            ("pager", "severity = 'critical'"),
            ("desk", "severity = 'warning'\nrules = ['Low Toner']"),
            ("toner", "rules = ['low toner']"),
            ("all", ""),
        ] {
            text += &format!("[[recipient]]\nname = '{name}'\nnotify = ['mailto:{name}@x']\n{choice}\n");
        }

        let targets = AlertTargets::from_settings(&Settings::parse_new(&text).unwrap());

        let of_rule = |rule| targets.of_rule(rule).join(" ").replace("mailto:", "").replace("@x", "");
        assert_eq!(of_rule("low toner"), "all desk toner");
        assert_eq!(of_rule("toner empty"), "all desk");
        assert_eq!(of_rule("meters lost"), "all pager desk");
        assert_eq!(of_rule("ward"), "pager desk all");
    }
}
