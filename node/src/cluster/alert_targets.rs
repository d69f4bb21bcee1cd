//! Whom rules and alerts tell, by names that may be shown and kept: a webhook's is its host and a hash of its address.

use std::collections::BTreeMap;

use quire_coordinator::alert;
use quire_coordinator::settings::{Notify, Settings};
use quire_proto::id::Millis;
use quire_proto::store::AlertRow;
use ring::digest::{SHA256, digest};

use super::Cluster;

/// The targets of the rules in force; the Web Admin is none, the outbox tells it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Targets {
    by_rule: BTreeMap<String, Vec<String>>,
    by_name: BTreeMap<String, Notify>,
    /// Mail can leave the site.
    relay: bool,
}

impl Targets {
    pub(crate) fn of(settings: &Settings) -> Targets {
        let mut targets = Targets { relay: settings.mail.is_some(), ..Targets::default() };
        for rule in &settings.alerts {
            let named: Vec<(String, &Notify)> =
                rule.notify.iter().filter_map(|notify| Some((name(notify)?, notify))).collect();
            targets.by_name.extend(named.iter().map(|(name, notify)| (name.clone(), (*notify).clone())));
            targets.by_rule.insert(rule.name.clone(), named.into_iter().map(|(name, _)| name).collect());
        }
        targets
    }

    /// Of the settings in force; none where they cannot be read.
    pub(crate) fn in_force(cluster: &Cluster) -> Targets {
        Targets::of(&cluster.settings().ok().flatten().unwrap_or_default())
    }

    /// The names of those that a rule tells.
    pub(crate) fn of_rule(&self, rule: &str) -> &[String] {
        self.by_rule.get(rule).map_or(&[], Vec::as_slice)
    }

    /// The names of those that an alert concerns: whom its rule tells, and once it is cleared all who heard of it, though
    /// the rule may be gone or have another name.
    fn concerned<'a>(&'a self, row: &'a AlertRow) -> impl Iterator<Item = &'a str> {
        let rule = self.of_rule(&row.rule);
        let heard = row.deliveries.iter().filter(move |told| !row.open && told.serial > 0);
        let others = heard.map(|told| &told.target).filter(move |name| !rule.contains(name));
        rule.iter().chain(others).map(String::as_str)
    }

    /// Who has still to be told how an alert is now, and from when on.
    pub(crate) fn owed<'a>(&'a self, row: &'a AlertRow) -> impl Iterator<Item = (&'a str, Millis)> {
        let known = self.concerned(row).filter(move |name| self.get(name).is_some());
        known.filter_map(move |name| Some((name, alert::owed(row, name)?)))
    }

    /// Why nobody tries to tell a target; `None` where that is done.
    pub(crate) fn obstacle(&self, name: &str) -> Option<&'static str> {
        let is_mail = matches!(self.get(name), Some(Notify::Mail(_)));
        (is_mail && !self.relay).then_some("the settings have no [mail]")
    }

    /// Who is behind a name.
    pub(crate) fn get(&self, name: &str) -> Option<&Notify> {
        self.by_name.get(name)
    }
}

fn name(notify: &Notify) -> Option<String> {
    match notify {
        Notify::Upstream => None,
        Notify::Webhook { host, url } => {
            let hash = digest(&SHA256, url.expose().as_bytes());
            Some(format!("webhook:{host}#{}", data_encoding::HEXLOWER.encode(&hash.as_ref()[..4])))
        }
        Notify::Mail(address) => Some(format!("mailto:{address}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_tell_webhooks_apart_and_no_secret() {
        let rule = |name: &str, path: &str| {
            format!(
                "[[alert]]\nname = \"{name}\"\nwhen = 'supply.percent < 15'\n\
                 notify = [\"upstream\", \"webhook:https://hooks.example/{path}\", \"mailto:it@example.org\"]\n"
            )
        };
        let text = [rule("a", "secret1"), rule("b", "secret2"), rule("c", "secret1")].concat();
        let targets = Targets::of(&Settings::parse(&text).unwrap());
        let (a, b, c) = (targets.of_rule("a"), targets.of_rule("b"), targets.of_rule("c"));
        assert_eq!((a.len(), a), (2, c));
        assert!(a[0] != b[0] && a[1] == b[1] && a[0].starts_with("webhook:hooks.example#"), "{a:?} {b:?}");
        assert!(!format!("{targets:?}").contains("secret"), "{targets:?}");
        assert!(matches!(targets.get(&a[0]), Some(Notify::Webhook { .. })));
        assert!(targets.of_rule("d").is_empty() && targets.get("webhook:elsewhere#0").is_none());
    }
}
