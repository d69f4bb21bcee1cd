//! The details that tell the reader of a notification where to go: the printer's name, location and network, and a link.

use quire_coordinator::settings::Settings;
use quire_proto::convert;
use quire_proto::store::DeviceRow;
use quire_proto::text::sanitize;
use quire_web::list::percent_encode;

/// Each value is one line of text. An unknown or withheld one is `None`.
#[derive(Clone, Debug, Default)]
pub(super) struct AlertDetails {
    /// What a mail's subject calls the printer: its name, or else its model and address.
    pub(super) title: Option<String>,
    name: Option<String>,
    location: Option<String>,
    network: Option<String>,
    pub(super) link: Option<String>,
    /// The link for a message with several alerts.
    pub(super) list_link: Option<String>,
}

/// One known detail.
pub(super) struct AlertDetail<'a> {
    /// Its key in a webhook's JSON.
    pub(super) key: &'static str,
    /// Its name in a text.
    pub(super) label: &'static str,
    pub(super) value: &'a str,
}

impl AlertDetails {
    /// Links lead to `own_console`, the URL of this node's console, unless the settings name another.
    pub(super) fn new(settings: &Settings, own_console: &str, device: Option<&DeviceRow>) -> Self {
        let console = settings.console_url.as_deref().unwrap_or(own_console);
        let list_link = Some(format!("{console}/alerts"));
        let Some(device) = device else {
            return AlertDetails { link: list_link.clone(), list_link, ..AlertDetails::default() };
        };

        let facts = convert::facts_of(&device.reading).unwrap_or_default();
        let label = settings.discovery.labels.of_device(device);
        let network = match label {
            Some(label) if label.name.is_empty() => label.network.clone(),
            Some(label) => format!("{} ({})", label.name, label.network),
            None => device.unit.split_once(':').map_or("", |(_, prefix)| prefix).to_owned(),
        };
        let location = typed_or_reported(device, "location", facts.location.as_deref());

        let name = typed_or_reported(device, "name", facts.name.as_deref());
        let model = facts.model.as_deref().unwrap_or("printer");
        let address = device.address.trim_end_matches(":161");

        AlertDetails {
            title: name.clone().or_else(|| one_line(&format!("{model} at {address}"))),
            name,
            location: location.or_else(|| one_line(&label?.location)),
            network: one_line(&network),
            link: Some(format!("{console}/devices/{}", percent_encode(&device.id))),
            list_link,
        }
    }

    /// The details of an alert about a network. *Coverage* has its cause, and the buttons that mend it.
    pub(super) fn of_network(settings: &Settings, own_console: &str) -> Self {
        let console = settings.console_url.as_deref().unwrap_or(own_console);
        AlertDetails {
            link: Some(format!("{console}/coverage")),
            ..AlertDetails::new(settings, own_console, None)
        }
    }

    pub(super) fn known(&self) -> Vec<AlertDetail<'_>> {
        let all = [
            ("device_name", "printer", self.name.as_deref()),
            ("location", "location", self.location.as_deref()),
            ("network", "network", self.network.as_deref()),
            ("link", "link", self.link.as_deref()),
        ];
        all.into_iter()
            .filter_map(|(key, label, value)| Some(AlertDetail { key, label, value: value? }))
            .collect()
    }

    /// The name, location and network in parentheses, for the end of a line. Empty if none is known.
    pub(super) fn suffix(&self) -> String {
        let all = [self.name.as_deref(), self.location.as_deref(), self.network.as_deref()];
        let known: Vec<&str> = all.into_iter().flatten().collect();
        if known.is_empty() { String::new() } else { format!(" ({})", known.join(", ")) }
    }
}

pub(super) fn typed_or_reported(device: &DeviceRow, field: &str, reported: Option<&str>) -> Option<String> {
    let typed = device.typed.iter().find(|typed| typed.field == field);
    typed.and_then(|typed| one_line(&typed.value)).or_else(|| one_line(reported?))
}

fn one_line(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| sanitize(text))
}

#[cfg(test)]
mod tests {
    use quire_proto::store::{AlertRow, Typed};
    use quire_web::outgoing::chat::WebhookPayload;

    use super::*;
    use crate::alerts::mail::{mail_paragraph, subject};
    use crate::alerts::notifier::OutgoingAlert;
    use crate::alerts::webhook::{request_body, slack_message, teams_card};

    #[test]
    fn alert_message_has_the_printers_name_location_network_and_link() {
        let text = "[discovery]\nsegments = [{ prefix = '10.1.0.0/24', name = 'Sales', location = 'Floor 2' }]\n\
                    [alerts]\nconsole_url = 'https://quire.example/'";
        let name = Typed { field: "name".into(), value: "Front\ndesk".into(), ..Typed::default() };
        let device = DeviceRow {
            id: "d1".into(),
            address: "10.1.0.5:161".into(),
            typed: vec![name],
            ..DeviceRow::default()
        };

        let details = AlertDetails::new(&Settings::parse(text).unwrap(), "http://n1:7480", Some(&device));
        let alert = OutgoingAlert { details, ..OutgoingAlert::plain(AlertRow::default()) };

        let lines = "  printer: Front desk\n  location: Floor 2\n  network: Sales (10.1.0.0/24)\n";
        assert!(mail_paragraph(&alert).contains(lines), "{}", mail_paragraph(&alert));
        let body = request_body(WebhookPayload::Json, "demo", &alert);
        assert_eq!(body["device_name"], "Front desk");
        assert_eq!(body["link"], "https://quire.example/devices/d1");

        let of_cluster = AlertDetails::new(&Settings::default(), "http://n1:7480", None);
        assert_eq!(of_cluster.link.as_deref(), Some("http://n1:7480/alerts"));
    }

    #[test]
    fn alert_mail_subject_names_each_printer_once() {
        let row =
            |id: &str| AlertRow { rule: "jam".into(), device: id.into(), open: true, ..AlertRow::default() };
        let alert = |name: &str| {
            let typed = vec![Typed { field: "name".into(), value: name.into(), ..Typed::default() }];
            let device = DeviceRow { address: "10.1.0.5:161".into(), typed, ..DeviceRow::default() };
            let details = AlertDetails::new(&Settings::default(), "", Some(&device));
            OutgoingAlert { details, ..OutgoingAlert::plain(row(name)) }
        };

        assert_eq!(subject("hq", &[alert("Desk")]), "[Quire hq] open: jam - Desk");
        assert_eq!(subject("hq", &[alert("")]), "[Quire hq] open: jam - printer at 10.1.0.5");
        assert_eq!(
            subject("hq", &["B", "B", "A", "C"].map(alert)),
            "[Quire hq] 4 open: jam - B, A and 1 more"
        );
        let cleared = OutgoingAlert::plain(AlertRow { open: false, ..row("D") });
        assert_eq!(subject("hq", &[cleared, alert("A")]), "[Quire hq] 1 open: jam; 1 cleared: jam - A");
        assert_eq!(subject("hq", &[OutgoingAlert::plain(row("masked"))]), "[Quire hq] open: jam");
    }

    #[test]
    fn every_message_about_a_loss_has_its_count_and_network() {
        const OFFICE: &str = "26 printers in Office (10.20.1.0/24)";
        const LAB: &str = "8 printers in 10.20.2.0/24";
        let loss = |title: &str, open, repeats| {
            OutgoingAlert::plain(AlertRow {
                id: title.into(),
                rule: "printers lost".into(),
                title: title.into(),
                what: "Add the community.".into(),
                why: "all answer again".into(),
                open,
                repeats,
                ..AlertRow::default()
            })
        };

        let start = "[Quire acme] open: printers lost";
        assert_eq!(subject("acme", &[loss(OFFICE, true, 0)]), format!("{start} - {OFFICE}"));
        assert_eq!(
            subject("acme", &[loss(OFFICE, true, 1)]),
            format!("{start} - {OFFICE}, more than before")
        );
        assert_eq!(
            subject("acme", &[loss(LAB, false, 1)]),
            format!("[Quire acme] cleared: printers lost - {LAB}")
        );
        let both = [loss(LAB, true, 0), loss(OFFICE, true, 0)];
        assert_eq!(
            subject("acme", &both),
            format!("[Quire acme] 2 open: printers lost - {OFFICE} and {LAB}")
        );

        for (open, repeats, has_grown) in [(true, 0, false), (true, 1, true), (false, 1, false)] {
            let alert = loss(OFFICE, open, repeats);
            assert_eq!(mail_paragraph(&alert).contains("The loss has grown"), has_grown);
            let body = request_body(WebhookPayload::Json, "acme", &alert);
            assert_eq!((body["title"].as_str(), body["grown"] == true), (Some(OFFICE), has_grown));
        }

        let mixed = [loss(OFFICE, false, 0), loss(LAB, true, 0)];
        for chat in [slack_message, teams_card] {
            assert!(chat("acme", &both[1..]).0.to_string().contains(&format!("{start} - {OFFICE}")));
            let text = chat("acme", &mixed).0.to_string();
            assert!(text.contains(&format!("2 alerts - {LAB} and {OFFICE}")), "{text}");
            assert!(text.contains(&format!("cleared: printers lost - {OFFICE}: all answer again")), "{text}");
        }
    }
}
