//! The key `monthly_mail` of `[[recipient]]`.

use std::collections::BTreeSet;

use crate::settings::form::TomlField;
use crate::settings::{NotifyTarget, Settings};

/// What a recipient of the monthly mail gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MonthlyMailChoice {
    /// That mail, and its alerts.
    Also,
    /// That mail, and no alerts.
    Only,
}

/// Reads the key of a recipient whose targets are `notify`.
pub(super) fn read(
    field: &TomlField<'_>,
    notify: &[NotifyTarget],
    has_chosen_alerts: bool,
) -> Option<MonthlyMailChoice> {
    let has_mailbox = notify.iter().any(|target| matches!(target, NotifyTarget::Mail(_)));

    field.parsed("\"also\" or \"only\"", |text: &str| match text.trim().to_lowercase().as_str() {
        "also" | "only" if !has_mailbox => Err("needs a mail address among the recipient's addresses"),
        "only" if has_chosen_alerts => {
            Err("allows no alerts: remove `severity` and `rules`, or write \"also\"")
        }
        "also" => Ok(MonthlyMailChoice::Also),
        "only" => Ok(MonthlyMailChoice::Only),
        _ => Err("is not a choice: write \"also\" for this mail and alerts, or \"only\" for this mail alone"),
    })
}

impl Settings {
    /// The mailboxes that have asked for the monthly mail, each once.
    pub fn monthly_mailboxes(&self) -> Vec<&str> {
        let asking = self.recipients.iter().filter(|recipient| recipient.monthly_mail.is_some());
        let mailboxes = asking.flat_map(|recipient| &recipient.notify).filter_map(|target| match target {
            NotifyTarget::Mail(address) => Some(address.as_str()),
            NotifyTarget::Upstream | NotifyTarget::Webhook { .. } => None,
        });

        let mut seen = BTreeSet::new();
        mailboxes.filter(|address| seen.insert(address.to_lowercase())).collect()
    }
}

#[cfg(test)]
mod tests {
    use quire_proto::message::severity::AlertSeverity;

    use super::*;

    fn recipient(name: &str, notify: &str, more: &str) -> String {
        format!("[[recipient]]\nname = '{name}'\nnotify = ['{notify}']\n{more}\n")
    }

    #[test]
    fn monthly_mail_goes_only_to_those_who_ask_and_changes_alerts_only_if_told_to() {
        let text = [
            recipient("desk", "mailto:desk@x", ""),
            recipient("it", "mailto:it@x", "monthly_mail = 'also'"),
            recipient("boss", "mailto:boss@x", "monthly_mail = 'only'"),
            recipient("again", "mailto:IT@x", "monthly_mail = 'only'"),
        ];
        let settings = Settings::parse_new(&text.concat()).unwrap();

        assert_eq!(settings.monthly_mailboxes(), ["it@x", "boss@x"]);
        let gets = settings.recipients.iter().map(|one| one.gets("meters lost", AlertSeverity::Critical));
        assert_eq!(Vec::from_iter(gets), [true, true, false, false]);
    }

    #[test]
    fn monthly_mail_is_refused_without_a_mailbox_or_against_chosen_alerts() {
        for (notify, more, fix) in [
            ("webhook:https://hooks.example/a", "monthly_mail = 'also'", "needs a mail address"),
            ("mailto:it@x", "monthly_mail = 'only'\nseverity = 'critical'", "allows no alerts"),
            ("mailto:it@x", "monthly_mail = 'yes'", "is not a choice"),
            ("mailto:it@x", "monthly_mail = true", "\"also\" or \"only\""),
        ] {
            let error = Settings::parse_new(&recipient("it", notify, more)).unwrap_err().to_string();
            assert!(error.contains(fix), "{error}");
        }
    }
}
