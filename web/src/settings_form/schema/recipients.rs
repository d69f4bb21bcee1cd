//! The card of `[[recipient]]`.

use crate::settings_form::spec::FieldKind::{Choice, Flag, Mailboxes, Names, Text, Webhooks};
use crate::settings_form::spec::{CardGroup, Options, RowsSpec, SectionSpec, field};

const LEAST_SEVERITIES: Options = &[
    ("", "All, or only the named rules"),
    ("critical", "Critical alerts"),
    ("warning", "Warnings and critical alerts"),
    ("info", "All alerts"),
];

const MONTHLY_MAIL: Options =
    &[("", "No"), ("also", "Yes, beside the alerts"), ("only", "Yes, and no alerts")];

pub(super) const RECIPIENTS: SectionSpec = SectionSpec {
    id: "recipients",
    group: CardGroup::Alerts,
    title: "Recipients",
    intro: "Who gets which alerts. Lost printers, lost meters and offline nodes are critical. Low toner is only info.",
    path: "recipient",
    rows: Some(RowsSpec {
        noun: "Recipient",
        add: "Add a recipient",
        empty: "No recipients yet.",
        presets: &[],
    }),
    fields: &[
        field("name", "Recipient name", Text, "Such as: On call.").doc("Required and unique."),
        field("notify", "Mail addresses", Mailboxes, "With commas between them. Needs a mail server below.")
            .doc("Required: mailboxes and webhooks, written as in a rule. With the longest other `notify`, all recipients may have 16."),
        field(
            "notify",
            "Webhook addresses",
            Webhooks,
            "One https:// address on each line. What follows the host is kept secret.",
        )
        .named("webhook"),
        field("severity", "Gets", Choice(LEAST_SEVERITIES), "").doc("The least severity that it gets."),
        field("rules", "And these rules", Names, "Names with commas between them, such as: low toner, toner empty.")
            .doc("The names of rules that it gets at any severity. Without `severity`, it gets only these."),
        field("monthly_mail", "Monthly mail", Choice(MONTHLY_MAIL), "Pages, new and lost printers, and what needs a look.")
            .doc("Its mailboxes get the [monthly mail](console.md#the-monthly-mail), beside its alerts or in their place."),
        field("grouped", "Send a webhook many alerts in one request", Flag, "")
            .doc("Send a [webhook](alerts.md#webhooks) many alerts in one request.")
            .or("true")
            .advanced(),
    ],
};
