//! An alert in the words of pages and messages.

use jiff::tz::TimeZone;
use quire_web::JsonRow;

use crate::alerts::AlertLine;
use crate::model::href::percent_encode;
use crate::model::period::local_time;

impl AlertLine {
    /// The rule's name with a capital letter.
    pub fn title(&self) -> String {
        let mut letters = self.name.chars();
        letters.next().into_iter().flat_map(char::to_uppercase).chain(letters).collect()
    }

    /// `what` without the device's model and address, for a place that shows the device beside it.
    pub fn detail(&self) -> String {
        self.without_device(&self.what)
    }

    /// A site words an alert as `[SUPPLY of ]MODEL[ at ADDRESS]: VALUES`.
    fn without_device(&self, text: &str) -> String {
        let shortened = self.model.as_deref().and_then(|model| {
            let (supply, rest) = match text.rsplit_once(&format!(" of {model}")) {
                Some((supply, rest)) => (format!("{supply}: "), rest),
                None => (String::new(), text.strip_prefix(model)?),
            };
            Some(supply + rest.split_once(": ")?.1)
        });
        shortened.unwrap_or_else(|| text.to_owned())
    }

    /// The list of the open alerts of its device, or else of its site.
    pub fn href(&self) -> String {
        let device = if self.device.is_empty() {
            String::new()
        } else {
            format!("&device={}", percent_encode(&self.device))
        };
        format!("/alerts?site={}{device}&state=open", percent_encode(&self.site))
    }

    /// The device's make and model; empty if it is about no device that is known.
    pub(crate) fn device_title(&self) -> String {
        match self.model.is_some() || self.vendor.is_some() {
            true => JsonRow::of(self).title(),
            false => self.device.clone(),
        }
    }

    /// The CSS class and the words of its state.
    pub(crate) fn standing(&self, zone: &TimeZone) -> (&'static str, String) {
        let by = self.handled_by.as_deref().unwrap_or_default();
        let date = |at: &String| local_time(at, zone);
        match (&self.cleared_at, &self.snoozed_until, &self.acknowledged_at) {
            (Some(at), ..) => ("good", format!("Cleared {}: {}", date(at), self.without_device(&self.why))),
            (_, Some(until), _) => ("off", format!("Snoozed until {} by {by}", date(until))),
            (_, _, Some(at)) => ("warn", format!("Acknowledged {} by {by}", date(at))),
            _ => ("bad", String::new()),
        }
    }
}
