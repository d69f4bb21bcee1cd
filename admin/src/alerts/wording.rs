//! The wording of alerts on pages and in messages.

use jiff::tz::TimeZone;
use quire_proto::id::ANY_ZONE;
use quire_proto::input::parse_duration_ms;
use quire_proto::message::alert_phrase as phrase;
use quire_proto::reading::{Condition, SupplyKind};
use quire_web::JsonRow;

use crate::alerts::AlertLine;
use crate::alerts::dealer::{BILLING_ON_HOLD, FINDINGS_CAUSE};
use crate::model::href::percent_encode;
use crate::model::period::local_time;

/// How a site's text begins when its subject is not a device, and the words that a dealer sees instead.
const SUBJECT_WORDS: [(&str, &str); 3] =
    [(phrase::NODE, "Collector "), (phrase::UNIT, "Address range "), (phrase::CLUSTER, "Site ")];

/// How a value in a site's text begins, and the words that a dealer sees instead.
const VALUE_WORDS: [(&str, &str); 4] = [
    (phrase::OWNED, "a collector reads it"),
    (phrase::UNOWNED, "no collector reads it"),
    (phrase::LAG, "changes not yet received"),
    (phrase::PENDING, "readings not yet uploaded"),
];

fn replace_prefix(text: &str, words: &[(&str, &str)]) -> String {
    let replaced =
        words.iter().find_map(|(start, word)| Some(format!("{word}{}", text.strip_prefix(start)?)));
    replaced.unwrap_or_else(|| text.to_owned())
}

/// Rewrites one value of an alert's text from the notation of rules into plain words.
fn value_in_words(value: &str) -> String {
    if let Some(ms) = value.strip_prefix(phrase::SILENT_FOR).and_then(|time| parse_duration_ms(time).ok()) {
        let units = [(86_400_000, "day"), (3_600_000, "hour"), (60_000, "minute")];
        let (length, unit) = units.into_iter().find(|(length, _)| ms >= *length).unwrap_or((1000, "second"));
        return format!("no answer for {} or more", quire_web::counted(&(ms / length), unit));
    }

    if Condition::from_word(value).is_some() || SupplyKind::from_word(value).is_some() {
        value.replace('-', " ")
    } else {
        replace_prefix(value, &VALUE_WORDS)
    }
}

fn capitalised(text: &str) -> String {
    let mut letters = text.chars();
    letters.next().into_iter().flat_map(char::to_uppercase).chain(letters).collect()
}

/// A rule's name on a dealer's page.
pub fn rule_label(name: &str) -> String {
    match name {
        "node down" | "node down (built-in)" => name.replace("node down", "Collector offline"),
        "node stalled" => "Collector stalled".to_owned(),
        "node waiting" => "Collector waiting".to_owned(),
        _ => capitalised(name),
    }
}

/// A site's text for a reader at the dealer, who would look for *Settings* among the Web Admin's own pages.
pub(crate) fn for_dealer(text: &str) -> String {
    text.replace("under Settings", "in the site's settings")
}

/// Who must act on an open alert of a built-in rule, and how. `None` for a site's own rule.
pub(crate) fn who_acts(rule: &str) -> Option<&'static str> {
    Some(match rule.strip_suffix(" (built-in)").unwrap_or(rule) {
        "low toner" => "The dealer sends toner.",
        "toner empty" => {
            "The customer's staff replace the toner. The dealer sends one if they have no spare."
        }
        "waste box full" => {
            "The customer's staff replace the waste box. The dealer sends one if they have no spare."
        }
        "service needed" => "The dealer sends a technician.",
        "cannot print" => "The customer's staff look at the printer.",
        "printer silent" => "The customer's staff check that the printer is still there, on and connected.",
        "printers lost" | "login rejected" => {
            "The site's IT. If the site allows it, the dealer can also enter credentials and networks, on the site's page."
        }
        "meters lost" | "search slowed" => {
            "The site's IT checks the network between the collectors and the printers."
        }
        "node down" | "node stalled" | "node waiting" | "readings overdue" | "frequent takeovers"
        | "backup failed" | "template failed" | "join failed" | "peer missing" => {
            "The site's IT checks the machines that run Quire."
        }
        "upload overdue" | "site overdue" => {
            "The site's IT checks that Quire runs there, and reaches the Web Admin."
        }
        "roll-out stopped" | "billing on hold" => "An admin of the dealer.",
        _ => return None,
    })
}

impl AlertLine {
    /// The rule's name, as pages show it.
    pub fn rule_title(&self) -> String {
        rule_label(&self.name)
    }

    /// `what` without the device's model and address, for a place that shows the device beside it.
    pub fn detail(&self) -> String {
        capitalised(&self.in_words(&self.what))
    }

    /// [`Self::detail`], or only the supply's name where its present level is shown beside it.
    pub fn subject_text(&self) -> String {
        self.level.as_ref().map_or_else(|| self.detail(), |level| level.name.clone())
    }

    fn in_words(&self, text: &str) -> String {
        if text.starts_with(phrase::SUBJECT_GONE) {
            return "the rule no longer applies".to_owned();
        }

        let text = &quire_web::plain_alert_text(text);
        let text = if self.device.is_empty() {
            let in_any_zone = format!("{}{ANY_ZONE}:", phrase::UNIT);
            replace_prefix(&for_dealer(text).replacen(&in_any_zone, phrase::UNIT, 1), &SUBJECT_WORDS)
        } else {
            self.without_device(text)
        };
        let values = |part: &str| part.split(", ").map(value_in_words).collect::<Vec<_>>().join(", ");
        text.split(": ").map(values).collect::<Vec<_>>().join(": ")
    }

    /// Removes the device from a site's text, which has the form `[SUPPLY of ]MODEL[ at ADDRESS]: VALUES`. If the
    /// model is unknown, the site writes the make or the id instead.
    fn without_device(&self, text: &str) -> String {
        let model = self.model.as_deref().or(self.vendor.as_deref()).unwrap_or(&self.device);
        let shortened = || {
            let (supply, rest) = match text.rsplit_once(&format!(" of {model}")) {
                Some((supply, rest)) => (format!("{supply}: "), rest),
                None => (String::new(), text.strip_prefix(model)?),
            };
            Some(supply + rest.split_once(": ")?.1)
        };
        shortened().unwrap_or_else(|| text.to_owned())
    }

    /// The link to the open alerts of the same device, or of the site if the alert has no device. For bills on hold, it leads
    /// to their findings.
    pub fn href(&self) -> String {
        if self.name == BILLING_ON_HOLD && self.id.starts_with(FINDINGS_CAUSE) {
            return "/usage/checks".to_owned();
        }

        let device = if self.device.is_empty() {
            String::new()
        } else {
            format!("&device={}", percent_encode(&self.device))
        };
        format!("/alerts?site={}{device}&state=open", percent_encode(&self.site))
    }

    /// The device's make and model.
    pub fn device_title(&self) -> String {
        if self.model.is_some() || self.vendor.is_some() {
            JsonRow::of(self).title()
        } else {
            "Unknown model".to_owned()
        }
    }

    /// The CSS class and the text that show the alert's state.
    pub fn state_label(&self, zone: &TimeZone) -> (&'static str, String) {
        let by = self.handled_by.as_deref().unwrap_or_default();
        let date = |at: &String| local_time(at, zone);
        match (&self.cleared_at, &self.snoozed_until, &self.acknowledged_at) {
            (Some(at), ..) => ("good", format!("Cleared {}: {}", date(at), self.in_words(&self.why))),
            (_, Some(until), _) => ("off", format!("Snoozed until {} by {by}", date(until))),
            (_, _, Some(at)) => ("off", format!("Acknowledged {} by {by}", date(at))),
            _ if self.work == Some("ordered") => {
                ("off", format!("Ordered {}", self.ordered_at.as_ref().map(date).unwrap_or_default()))
            }
            _ => (self.severity.tone(), String::new()),
        }
    }
}

#[cfg(test)]
mod tests {
    use quire_coordinator::alert::BUILTIN_ALERTS;

    use super::*;

    #[test]
    fn every_builtin_rule_says_who_acts() {
        for rule in
            BUILTIN_ALERTS.iter().map(|alert| alert.name).chain(["site overdue", "low toner (built-in)"])
        {
            assert!(who_acts(rule).is_some(), "{rule}");
        }
    }
}
